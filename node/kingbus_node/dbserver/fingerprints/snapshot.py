"""A read-only snapshot of a server, on connections whose statements can take long and be interrupted."""

import contextlib
import queue
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent import futures
from concurrent.futures import Future
from functools import partial
from typing import Final, Self

from kingbus_node.dbserver.client.connection import QUERY_TIMEOUT, ServerConnection
from kingbus_node.dbserver.dialect import LONGEST_TIMEOUT, quote
from kingbus_node.dbserver.errors import ServerError, Stopped
from kingbus_node.dbserver.held_tables import HeldTables
from kingbus_node.dbserver.queries import Queries, Row

Tick = Callable[[int, int], None]
"""Takes the number of tables that are done, and of all tables. It may raise an exception to interrupt the work."""

_TICK_INTERVAL: Final = 0.1
_STATEMENT_TIMEOUT: Final = 7 * 86_400.0  # a table without a key is read in one statement
_CLOSE_WAIT: Final = 5.0
_SESSION: Final = "SELECT ID, HOST, @@server_id FROM information_schema.PROCESSLIST WHERE ID"
"""Names a session for KILL, with its client's port. The id alone may be another's, if the address leads elsewhere."""
_NEUTRAL: Final[Mapping[str, str | int | None]] = {
    "autocommit": 1,
    "completion_type": "NO_CHAIN",
    "sql_mode": "ALLOW_INVALID_DATES",  # a key may have such a date
    "time_zone": "+00:00",
    "system_versioning_asof": None,  # DEFAULT, which here means the present, and not the global value
    "sql_auto_is_null": 0,
    "sql_safe_updates": 0,
    "sql_quote_show_create": 1,
    "show_create_table_verbosity": 0,
    "show_gipk_in_create_table_and_information_schema": 1,
    "query_cache_type": "OFF",
    "use_secondary_engine": "OFF",
    "information_schema_stats_expiry": 0,  # otherwise a query of information_schema may write to its cache
    "max_execution_time": 0,
    "max_statement_time": 0,
    "max_session_mem_used": 2**63 - 1,
    "tmp_disk_table_size": 2**64 - 1,
    "group_concat_max_len": 2**30,
    "lock_wait_timeout": 60,
    "wait_timeout": LONGEST_TIMEOUT,
    "net_read_timeout": LONGEST_TIMEOUT,
    "net_write_timeout": LONGEST_TIMEOUT,
    "idle_transaction_timeout": 0,
    "idle_readonly_transaction_timeout": 0,
}
"""Session variables, each of which is set on the servers that have it."""


def neutralize_session(server: Queries) -> None:
    """Undo what global variables and init_connect have done to a session: lift their limits for applications, and make
    it print values and definitions in one way. Raises ServerError.
    """
    server.query("SET NAMES utf8mb4")
    server.query(f"SET SESSION sql_mode = '', sql_select_limit = {2**64 - 1}, sql_big_selects = 1")
    known = server.query(f"SHOW SESSION VARIABLES WHERE Variable_name IN ({', '.join(map(quote, _NEUTRAL))})")
    values = {name: _NEUTRAL[str(name)] for name, _ in known}
    settings = (f"{name} = {_literal(value)}" for name, value in values.items())
    server.query(f"SET SESSION {', '.join(settings)}")


def _literal(value: str | int | None) -> str:
    if value is None:
        return "DEFAULT"
    return quote(value) if isinstance(value, str) else str(value)


class Snapshot(Queries):
    """Connections that all see the same rows after `begin`. Methods raise ServerError, and what `tick` raises.

    Each connection has a thread, so that the caller's thread is free to call `tick`. Only `close` is thread-safe.
    """

    def __init__(
        self, connect: Callable[[], ServerConnection], *, connections: int = 1, tick: Tick | None = None
    ) -> None:
        self._connect = connect
        self._tick = tick
        self._jobs: queue.SimpleQueue[Callable[[ServerConnection], None] | None] = queue.SimpleQueue()
        self._unfinished: set[object] = set()
        self._closed = threading.Event()
        self._ticked = 0.0
        self._has_begun = False
        self.progress = (0, 0)
        """The arguments for `tick`."""
        self._sessions: list[Row] = []
        self.held: dict[ServerConnection, HeldTables] = {}
        with contextlib.ExitStack() as stack:
            self._connections = [stack.enter_context(contextlib.closing(connect())) for _ in range(connections)]
            for connection in self._connections:
                neutralize_session(connection)
                self.held[connection] = HeldTables(connection)
                connection.query("SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ")
                self._sessions += connection.query(f"{_SESSION} = CONNECTION_ID()")
                connection.set_timeout(_STATEMENT_TIMEOUT)
            stack.pop_all()
        self.dialect = self._connections[0].dialect
        self._threads = [
            threading.Thread(target=self._work, args=(connection,), name="snapshot", daemon=True)
            for connection in self._connections
        ]
        for thread in self._threads:
            thread.start()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    @property
    def connections(self) -> int:
        return len(self._connections)

    def begin(self) -> None:
        """Take the snapshot, in place of any earlier one. With several connections, nothing may commit meanwhile."""
        while self._unfinished:  # left by a comparison that ended with an error
            self._pulse()
            time.sleep(0.005)
        for connection in self._connections:
            connection.set_timeout(QUERY_TIMEOUT)  # there is no tick meanwhile
            connection.query("ROLLBACK")  # at a commit, MariaDB would log the savepoint, as an errant transaction
            self.held[connection].note_end()
            connection.query("START TRANSACTION WITH CONSISTENT SNAPSHOT, READ ONLY")
            connection.query("SAVEPOINT unlocked")
            connection.set_timeout(_STATEMENT_TIMEOUT)
        self._has_begun = True

    def query(self, sql: str) -> Sequence[Row]:
        return self.wait(self.start(lambda server: server.query(sql)))

    def table(self, sql: str) -> Sequence[Mapping[str, str | None]]:
        return self.wait(self.start(lambda server: server.table(sql)))

    def start[T](self, read: Callable[[Queries], T], table: str = "") -> Future[T]:
        """Let the next free connection run `read`, and then release its locks. `table`: the one that it reads."""
        future: Future[T] = Future()
        self._unfinished.add(future)
        self._jobs.put(partial(self._run, read, table, future))
        return future

    def wait[T](self, future: Future[T]) -> T:
        """Return the result of `start`."""
        while True:
            self._pulse()
            if futures.wait([future], _TICK_INTERVAL).done:
                return future.result()

    @contextlib.contextmanager
    def separate_session(self) -> Iterator[Queries]:
        """Open a session outside the snapshot, for a read that a read-only transaction does not allow."""
        with contextlib.closing(self._connect()) as connection:
            neutralize_session(connection)
            connection.query("SET SESSION TRANSACTION READ WRITE")
            yield connection

    def close(self) -> None:
        """End the snapshot, and any statement that the server is still running for it."""
        if self._closed.is_set():
            return
        self._closed.set()
        for _ in self._threads:
            self._jobs.put(None)
        if self._unfinished:
            with contextlib.suppress(ServerError), contextlib.closing(self._connect()) as connection:
                connection.set_timeout(_CLOSE_WAIT)
                for session in self._sessions:
                    number = int(session[0] or 0)
                    if session in connection.query(f"{_SESSION} = {number} LIMIT 1"):
                        with contextlib.suppress(ServerError):  # it has just ended
                            connection.query(f"KILL {number}")
        deadline = time.monotonic() + _CLOSE_WAIT
        for thread in self._threads:
            thread.join(max(0.0, deadline - time.monotonic()))

    def _pulse(self) -> None:
        if self._closed.is_set():
            raise Stopped("the snapshot was closed")
        if self._tick is not None and time.monotonic() - self._ticked >= _TICK_INTERVAL:
            self._ticked = time.monotonic()
            self._tick(*self.progress)

    def _work(self, connection: ServerConnection) -> None:
        with contextlib.closing(connection):
            while (job := self._jobs.get()) and not self._closed.is_set():
                job(connection)

    def _run[T](
        self, read: Callable[[Queries], T], table: str, future: Future[T], connection: ServerConnection
    ) -> None:
        self.held[connection].current = table
        try:
            result = read(connection)
            self._unlock(connection)
        except Exception as error:  # noqa: BLE001 (`wait` raises it)
            with contextlib.suppress(ServerError):
                self._unlock(connection)
            self._unfinished.discard(future)
            future.set_exception(error)
        else:
            self._unfinished.discard(future)
            future.set_result(result)

    def _unlock(self, connection: ServerConnection) -> None:
        """Release the metadata locks, behind which DDL would queue, and behind that all writes to the table.

        This also fails if the server has rolled the transaction back, so that no later read is outside the snapshot.
        """
        if self._has_begun:
            connection.query("ROLLBACK TO SAVEPOINT unlocked")
        self.held[connection].note_release()
