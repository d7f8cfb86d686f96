"""Clients that write to the source and note what they are told, and a watcher that notes when it is at a replica."""

from __future__ import annotations

import random
import threading
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress

import pymysql
from pymysql.connections import Connection
from pymysql.cursors import Cursor
from support.servers.repeating import repeating

from kingbus_node.demo.servers.instance import Server, text
from stress.chaos.record import Row, Told, Transaction

TABLE = "CREATE TABLE chaos.told (client INT, number INT, part INT, t VARCHAR(4000), KEY (client, number))"
"""Without a unique key: what comes twice is to be seen."""

_TOO_LONG = "REPEAT('x', 4001)"
_PAUSE = 0.01  # leaves the processors to what is tested
_GONE = (pymysql.err.OperationalError, pymysql.err.InterfaceError)


class Clients:
    """Each has a session of its own, and a number that no client had before; the record is that of all."""

    def __init__(self, source: Server, seed: int, count: int = 3) -> None:
        self.record: list[Transaction] = []
        self._source = source
        self._dice = [random.Random(seed * 1_000 + client) for client in range(count)]
        self._first = 1
        self._stop = threading.Event()

    def begin(self, first: int) -> None:
        """A new record, of clients with the numbers from `first` on."""
        self.record = []
        self._first = first

    @property
    def numbers(self) -> range:
        """The clients of the present record."""
        return range(self._first, self._first + len(self._dice))

    @contextmanager
    def writing(self) -> Iterator[None]:
        """They write meanwhile. At the end each waits for its last answer."""
        self._stop.clear()
        threads = [
            threading.Thread(target=self._run, args=(client, dice), name=f"client-{client}")
            for client, dice in zip(self.numbers, self._dice, strict=True)
        ]
        for thread in threads:
            thread.start()
        try:
            yield
        except BaseException:
            self._source.kill()  # who waits for a cluster that does not come back would wait for ever
            raise
        finally:
            self._stop.set()
            for thread in threads:
                thread.join()

    @property
    def write(self) -> bool:
        """Whether they do."""
        return not self._stop.is_set()

    def _run(self, client: int, dice: random.Random) -> None:
        number = 0
        connection: Connection[Cursor] | None = None
        while not self._stop.wait(_PAUSE):
            try:
                connection = connection or self._source.connect(database="chaos")
            except _GONE:
                continue
            number += 1
            self.record.append(_write(connection, client, number, dice))
            if not connection.open:
                connection = None
        if connection is not None:
            connection.close()


def _write(connection: Connection[Cursor], client: int, number: int, dice: random.Random) -> Transaction:
    """One transaction of some rows; the connection is not open any more when it has ended on the way."""
    size = dice.choice((10, 100, 1_000))
    rows = tuple(Row(client, number, part, dice.randbytes(size).hex()) for part in range(dice.choice((1, 1, 2, 5))))
    told, sent = Told.REFUSED, time.monotonic()
    try:
        with connection.cursor() as cursor:
            cursor.execute("BEGIN")
            cursor.executemany("INSERT INTO told VALUES (%s, %s, %s, %s)", rows)
            if dice.random() < 0.05:
                with suppress(pymysql.err.DataError):
                    cursor.execute(f"INSERT INTO told VALUES (%s, %s, 9, {_TOO_LONG})", (client, number))
                cursor.execute("ROLLBACK")
            else:
                told, sent = Told.UNKNOWN, time.monotonic()
                cursor.execute("COMMIT")
                told = Told.COMMITTED
    except _GONE:
        if connection.open:  # an error that the source has told, while it goes on
            connection.close()
    return Transaction(rows, told, sent, time.monotonic())


class Arrivals:
    """When a replica had what: it is asked again and again how far each client's transactions have come."""

    def __init__(self, replica: Server, interval: float = 0.02) -> None:
        self._replica = replica
        self._interval = interval
        self._seen: dict[int, list[tuple[int, float]]] = {}

    def newest(self, client: int) -> int:
        """The last transaction of that client that the replica was seen to have."""
        seen = self._seen.get(client)
        return seen[-1][0] if seen else 0

    @contextmanager
    def watched(self, clients: range) -> Iterator[None]:
        """Of these clients, from now on."""
        self._seen = {client: [] for client in clients}
        statement = (
            "SELECT client, MAX(number) FROM chaos.told"
            f" WHERE client BETWEEN {clients.start} AND {clients.stop - 1} GROUP BY client"
        )
        with closing(self._replica.connect()) as connection, connection.cursor() as cursor:

            def look() -> None:
                cursor.execute(statement)
                now = time.monotonic()
                for client, number in cursor.fetchall():
                    if int(text(number)) > self.newest(int(text(client))):
                        self._seen[int(text(client))].append((int(text(number)), now))

            with repeating(look, self._interval):
                yield

    def waits(self, record: list[Transaction]) -> list[float]:
        """For each acknowledged transaction the seconds from its COMMIT to the replica; the time is an upper bound."""
        waits = []
        places = dict.fromkeys(self._seen, 0)
        for transaction in record:
            row = transaction.rows[0]
            seen = self._seen[row.client]
            while places[row.client] < len(seen) and seen[places[row.client]][0] < row.number:
                places[row.client] += 1
            if transaction.told is Told.COMMITTED and places[row.client] < len(seen):
                waits.append(seen[places[row.client]][1] - transaction.sent)
        return waits


def rows_of(server: Server, clients: range) -> list[Row]:
    """What a server has of these clients."""
    statement = (
        f"SELECT client, number, part, t FROM chaos.told WHERE client BETWEEN {clients.start} AND {clients.stop - 1}"
    )
    return [Row(int(text(a)), int(text(b)), int(text(c)), text(d)) for a, b, c, d in server.sql(statement)]
