"""Clients that append to lists and record evidence of each commit, to detect lost transactions.

Each client appends 1, 2, 3, … to its own list, one number per transaction. It moves on only once the last number is
confirmed: by an OK, or by a duplicate-key error when it retries after a lost connection. Any row that a client reads,
on any server, is evidence too. In the end every confirmed number must exist, and no list may have a gap.
"""

import socket
import threading
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from contextlib import ExitStack, closing

import pymysql
from pymysql.connections import Connection
from pymysql.cursors import Cursor

from kingbus_node.demo.servers.instance import Server

TABLE = "ledger.entries"
_RETRY_SECONDS = 0.05
_CONNECT_SECONDS = 5.0
_DUPLICATE = 1062


class Ledger:
    """Client threads that write inside the context and record their commits, so that `lost_commits` can find lost ones.

    `app_port`: the port through which applications reach the current source.
    `direct`: ports of individual servers; one more client keeps writing to each, whatever that server's role.
    """

    def __init__(
        self,
        app_port: int,
        user: str,
        *,
        clients: int = 8,
        direct: Sequence[int] = (),
        host: str = "127.0.0.1",
        pause: float = 0.005,
        timeout: float = 120.0,
    ) -> None:
        """`pause` is the seconds between two appends of a client. After `timeout` seconds of silence, it reconnects."""
        self.pause = pause
        self._timeout = timeout
        self._user = user
        self._host = host
        self._ports = [app_port] * clients + list(direct)
        self._clients = clients
        self._stopping = threading.Event()
        self._lock = threading.Lock()
        self._confirmed: Counter[int] = Counter()  # the highest confirmed number of each list
        self.evidence: Counter[str] = Counter()
        """The number of confirmations, by kind of evidence."""
        self._threads = [threading.Thread(target=self._run, args=(n,), daemon=True) for n in range(len(self._ports))]

    @staticmethod
    def create(source: Server) -> None:
        source.sql(
            "CREATE DATABASE ledger", f"CREATE TABLE {TABLE} (list INT, entry BIGINT, PRIMARY KEY (list, entry))"
        )

    def __enter__(self) -> Ledger:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stopping.set()
        for thread in self._threads:
            thread.join(30)

    @property
    def confirmed(self) -> dict[int, int]:
        """The highest confirmed number of each list."""
        with self._lock:
            return dict(self._confirmed)

    @property
    def progress(self) -> int:
        """The highest confirmed number of the slowest client that writes through `app_port`."""
        known = self.confirmed
        return min(known.get(number, 0) for number in range(self._clients))

    def lost_commits(self, source: Server) -> list[str]:
        """Describe the confirmed entries that `source` lacks, and any gaps in its lists."""
        known = self.confirmed  # before the query, because the clients may still be writing
        rows = source.sql(f"SELECT list, MAX(entry), COUNT(*) FROM {TABLE} GROUP BY list")
        return self.compare(known, [tuple(int(str(value)) for value in row) for row in rows])

    @staticmethod
    def compare(known: Mapping[int, int], rows: Iterable[Sequence[int]]) -> list[str]:
        """Describe gaps, and entries confirmed in `known` that later `rows` of (list, last entry, count) lack."""
        found = {list_id: (last, count) for list_id, last, count in rows}
        gaps = {list_id: last - count for list_id, (last, count) in found.items() if count < last}
        problems = [f"list {list_id} has a gap: {count} missing" for list_id, count in gaps.items()]
        for list_id, confirmed in known.items():
            last, _ = found.get(list_id, (0, 0))
            if last < confirmed:
                problems.append(
                    f"list {list_id}: entry {confirmed} was confirmed, but the source's last entry is {last}"
                )
        return problems

    def _record(self, list_id: int, entry: int, kind: str) -> None:
        with self._lock:
            self._confirmed[list_id] = max(self._confirmed[list_id], entry)
            self.evidence[kind] += 1

    def _run(self, list_id: int) -> None:
        entry = 1
        in_doubt = False
        while not self._stopping.is_set():
            try:
                with closing(self._connect(self._ports[list_id])) as connection, connection.cursor() as cursor:
                    while not self._stopping.is_set():
                        self._append(cursor, list_id, entry, in_doubt=in_doubt)
                        entry = entry + 1
                        in_doubt = False
                        if entry % 5 == 0:
                            self._read(cursor)
                        self._stopping.wait(self.pause)
            except pymysql.MySQLError, OSError:  # the server is fenced, down or read-only: retry
                in_doubt = True
                self._stopping.wait(_RETRY_SECONDS)

    def _append(self, cursor: Cursor, list_id: int, entry: int, *, in_doubt: bool) -> None:
        try:
            cursor.execute(f"INSERT INTO {TABLE} VALUES ({list_id}, {entry})")
        except pymysql.err.IntegrityError as error:
            if error.args[0] != _DUPLICATE or not in_doubt:
                raise
            self._record(list_id, entry, "duplicate")
        else:
            self._record(list_id, entry, "OK")

    def _read(self, cursor: Cursor) -> None:
        cursor.execute(f"SELECT list, MAX(entry) FROM {TABLE} GROUP BY list")
        for list_id, entry in cursor.fetchall():
            self._record(int(list_id), int(entry), "read")

    def _connect(self, port: int) -> Connection[Cursor]:
        with ExitStack() as on_failure:
            timeout = min(self._timeout, _CONNECT_SECONDS)
            sock = on_failure.enter_context(socket.create_connection((self._host, port), timeout))
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            # A proxy may accept a connection and never connect it. PyMySQL's own connect_timeout does not cover the
            # wait for the server's greeting.
            sock.recv(1, socket.MSG_PEEK)
            on_failure.pop_all()
        connection = pymysql.connect(
            user=self._user,
            password="",
            autocommit=True,
            read_timeout=self._timeout,
            ssl_disabled=True,
            defer_connect=True,
        )
        connection.connect(sock)
        return connection
