"""Clients that write to the source and record each result, and a monitor that records arrivals at a replica."""

import random
import threading
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress

import pymysql
from pymysql.connections import Connection
from pymysql.cursors import Cursor
from support.workloads.repeating import repeating

from kingbus_node.demo.servers.instance import Server, text
from stress.chaos.record import Outcome, Row, Transaction

TABLE = "CREATE TABLE chaos.told (client INT, number INT, part INT, t VARCHAR(4000), KEY (client, number))"
"""No unique key, so that duplicates show up as rows."""

_TOO_LONG = "REPEAT('x', 4001)"
_PAUSE = 0.01  # leaves CPU time for the system under test
_CONNECTION_ERRORS = (pymysql.err.OperationalError, pymysql.err.InterfaceError)


class Clients:
    """Concurrent writers, each with its own session and a number that is never reused. They share one record."""

    def __init__(self, source: Server, seed: int, count: int = 3) -> None:
        self.record: list[Transaction] = []
        self._source = source
        self._rngs = [random.Random(seed * 1_000 + client) for client in range(count)]
        self._first = 1
        self._stop = threading.Event()

    def begin(self, first: int) -> None:
        """Start a new record, with client numbers from `first` on."""
        self.record = []
        self._first = first

    @property
    def numbers(self) -> range:
        """The client numbers of the current record."""
        return range(self._first, self._first + len(self._rngs))

    @contextmanager
    def writing(self) -> Iterator[None]:
        """Write during the block. On exit, each client waits for its last response."""
        self._stop.clear()
        threads = [
            threading.Thread(target=self._run, args=(client, rng), name=f"client-{client}")
            for client, rng in zip(self.numbers, self._rngs, strict=True)
        ]
        for thread in threads:
            thread.start()
        try:
            yield
        except BaseException:
            self._source.kill()  # otherwise a commit would wait forever for a cluster that does not recover
            raise
        finally:
            self._stop.set()
            for thread in threads:
                thread.join()

    @property
    def is_writing(self) -> bool:
        """Whether the clients are still writing."""
        return not self._stop.is_set()

    def _run(self, client: int, rng: random.Random) -> None:
        number = 0
        connection: Connection[Cursor] | None = None
        while not self._stop.wait(_PAUSE):
            try:
                connection = connection or self._source.connect(database="chaos")
            except _CONNECTION_ERRORS:
                continue
            number += 1
            self.record.append(_write(connection, client, number, rng))
            if not connection.open:
                connection = None
        if connection is not None:
            connection.close()


def _write(connection: Connection[Cursor], client: int, number: int, rng: random.Random) -> Transaction:
    """Write one transaction of a few rows. After a connection error, `connection` is left closed."""
    size = rng.choice((10, 100, 1_000))
    rows = tuple(Row(client, number, part, rng.randbytes(size).hex()) for part in range(rng.choice((1, 1, 2, 5))))
    outcome, sent = Outcome.REFUSED, time.monotonic()
    try:
        with connection.cursor() as cursor:
            cursor.execute("BEGIN")
            cursor.executemany("INSERT INTO told VALUES (%s, %s, %s, %s)", rows)
            if rng.random() < 0.05:
                with suppress(pymysql.err.DataError):
                    cursor.execute(f"INSERT INTO told VALUES (%s, %s, 9, {_TOO_LONG})", (client, number))
                cursor.execute("ROLLBACK")
            else:
                outcome, sent = Outcome.UNKNOWN, time.monotonic()
                cursor.execute("COMMIT")
                outcome = Outcome.COMMITTED
    except _CONNECTION_ERRORS:
        if connection.open:  # the source returned an error, but kept the connection
            connection.close()
    return Transaction(rows, outcome, sent, time.monotonic())


class Arrivals:
    """The arrival times of transactions at a replica, found by polling each client's latest transaction."""

    def __init__(self, replica: Server, interval: float = 0.02) -> None:
        self._replica = replica
        self._interval = interval
        self._seen: dict[int, list[tuple[int, float]]] = {}

    def newest(self, client: int) -> int:
        """Return the client's latest transaction seen at the replica."""
        seen = self._seen.get(client)
        return seen[-1][0] if seen else 0

    @contextmanager
    def watched(self, clients: range) -> Iterator[None]:
        """Poll for these clients during the block."""
        self._seen = {client: [] for client in clients}
        statement = (
            "SELECT client, MAX(number) FROM chaos.told"
            f" WHERE client BETWEEN {clients.start} AND {clients.stop - 1} GROUP BY client"
        )
        with closing(self._replica.connect()) as connection, connection.cursor() as cursor:

            def poll() -> None:
                cursor.execute(statement)
                now = time.monotonic()
                for client, number in cursor.fetchall():
                    if int(text(number)) > self.newest(int(text(client))):
                        self._seen[int(text(client))].append((int(text(number)), now))

            with repeating(poll, self._interval):
                yield

    def waits(self, record: list[Transaction]) -> list[float]:
        """Return an upper bound of the seconds from COMMIT to the replica, for each acknowledged transaction."""
        waits = []
        positions = dict.fromkeys(self._seen, 0)
        for transaction in record:
            row = transaction.rows[0]
            seen = self._seen[row.client]
            while positions[row.client] < len(seen) and seen[positions[row.client]][0] < row.number:
                positions[row.client] += 1
            if transaction.outcome is Outcome.COMMITTED and positions[row.client] < len(seen):
                waits.append(seen[positions[row.client]][1] - transaction.sent)
        return waits


def rows_of(server: Server, clients: range) -> list[Row]:
    """Return the server's rows of these clients."""
    statement = (
        f"SELECT client, number, part, t FROM chaos.told WHERE client BETWEEN {clients.start} AND {clients.stop - 1}"
    )
    return [Row(int(text(a)), int(text(b)), int(text(c)), text(d)) for a, b, c, d in server.sql(statement)]
