"""Clients that append to lists, and remember what they were told: the evidence.

Each has a list of its own, and appends the numbers 1, 2, 3, … to it, one in a transaction. It goes on to the next one
only when it has evidence of the last: an OK; or, after a connection was lost in the middle, that the same number is
refused as a duplicate. What anybody reads in any list, on any server, is evidence, too. Whatever there was evidence of
must be there in the end, and no list may have a hole.
"""

from __future__ import annotations

import socket
import threading
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from contextlib import ExitStack, closing

import pymysql
from pymysql.connections import Connection
from pymysql.cursors import Cursor

from kingbus_node.demo.instance import Server

TABLE = "ledger.entries"
_AGAIN = 0.05
_CONNECT_SECONDS = 5.0
_DUPLICATE = 1062


class Ledger:
    """`way`: the port by which applications reach the source. `direct`: ports at which others write all the time,
    whatever that server is by now. A context manager: the clients write while it is open.
    """

    def __init__(
        self,
        way: int,
        user: str,
        *,
        clients: int = 8,
        direct: Sequence[int] = (),
        host: str = "127.0.0.1",
        pause: float = 0.005,
    ) -> None:
        """`pause`: seconds between two appends of a client."""
        self.pause = pause
        self._user = user
        self._host = host
        self._ports = [way] * clients + list(direct)
        self._clients = clients
        self._end = threading.Event()
        self._lock = threading.Lock()
        self._known: Counter[int] = Counter()  # by list, the highest number that there is evidence of
        self.told: Counter[str] = Counter()
        """How often by which kind of evidence."""
        self._threads = [threading.Thread(target=self._run, args=(n,), daemon=True) for n in range(len(self._ports))]

    @staticmethod
    def create(source: Server) -> None:
        """The table, on the source."""
        source.sql(
            "CREATE DATABASE ledger",
            f"CREATE TABLE {TABLE} (list INT, entry BIGINT, PRIMARY KEY (list, entry))",
        )

    def __enter__(self) -> Ledger:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._end.set()
        for thread in self._threads:
            thread.join(30)

    @property
    def known(self) -> dict[int, int]:
        """By list, the highest number that there is evidence of."""
        with self._lock:
            return dict(self._known)

    @property
    def progress(self) -> int:
        """How far the client of the way is that has appended least."""
        known = self.known
        return min(known.get(number, 0) for number in range(self._clients))

    def missing(self, source: Server) -> list[str]:
        """What there is evidence of and the source does not have, or has only a part of."""
        known = self.known  # first: they go on
        rows = source.sql(f"SELECT list, MAX(entry), COUNT(*) FROM {TABLE} GROUP BY list")
        return self.compared(known, [tuple(int(str(value)) for value in row) for row in rows])

    @staticmethod
    def compared(known: Mapping[int, int], rows: Iterable[Sequence[int]]) -> list[str]:
        """The same: what was `known` before there were these rows, with each list's number, last entry and count."""
        found = {one: (last, count) for one, last, count in rows}
        holes = {one: last - count for one, (last, count) in found.items() if count < last}
        wrong = [f"list {one} lacks {count} in the middle" for one, count in holes.items()]
        for one, confirmed in known.items():
            last, _ = found.get(one, (0, 0))
            if last < confirmed:
                wrong.append(f"list {one}: {confirmed} was confirmed, and the source ends with {last}")
        return wrong

    def _note(self, one: int, entry: int, kind: str) -> None:
        with self._lock:
            self._known[one] = max(self._known[one], entry)
            self.told[kind] += 1

    def _run(self, one: int) -> None:
        entry, doubtful = 1, False
        while not self._end.is_set():
            try:
                with closing(self._connect(self._ports[one])) as connection, connection.cursor() as cursor:
                    while not self._end.is_set():
                        self._append(cursor, one, entry, doubtful=doubtful)
                        entry, doubtful = entry + 1, False
                        if entry % 5 == 0:
                            self._read(cursor)
                        self._end.wait(self.pause)
            except (pymysql.MySQLError, OSError):  # the server is closed, gone, or read-only: it comes again
                doubtful = True
                self._end.wait(_AGAIN)

    def _append(self, cursor: Cursor, one: int, entry: int, *, doubtful: bool) -> None:
        try:
            cursor.execute(f"INSERT INTO {TABLE} VALUES ({one}, {entry})")
        except pymysql.err.IntegrityError as error:
            if error.args[0] != _DUPLICATE or not doubtful:
                raise
            self._note(one, entry, "duplicate")
        else:
            self._note(one, entry, "OK")

    def _read(self, cursor: Cursor) -> None:
        cursor.execute(f"SELECT list, MAX(entry) FROM {TABLE} GROUP BY list")
        for one, entry in cursor.fetchall():
            self._note(int(one), int(entry), "read")

    def _connect(self, port: int) -> Connection[Cursor]:
        with ExitStack() as on_failure:
            sock = on_failure.enter_context(socket.create_connection((self._host, port), _CONNECT_SECONDS))
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            # A proxy may accept a connection and never connect it. PyMySQL's own connect_timeout does not cover the
            # wait for the server's greeting.
            sock.recv(1, socket.MSG_PEEK)
            on_failure.pop_all()
        connection = pymysql.connect(
            user=self._user, password="", autocommit=True, read_timeout=120, ssl_disabled=True, defer_connect=True
        )
        connection.connect(sock)
        return connection
