"""Holds up the writes to a server's busiest tables for a moment, so that its position comes to stand still.

These locks prove nothing, and need not all be granted: a writer that waits behind one commits nothing elsewhere either.
The caller watches the position.

If one session locked several tables, an application's transaction could be rolled back as the victim of a deadlock. So
each lock has a session of its own, and of the requests that make writers queue, only one waits at a time.

A table is "starved" if its transactions always overlap, so that LOCK TABLES READ is never granted. MariaDB then gets
FLUSH TABLES WITH READ LOCK, which writers cannot overtake. On MySQL, that flush can hang beside open snapshots. So
MySQL gets row locks that never wait, and a flush request that is never granted.

Those may not stop random updates of large tables. The last resort is LOCK TABLES WRITE, which can deadlock with a
transaction that reads the table before it writes. It extends along foreign keys and triggers, so such tables get none.
"""

import contextlib
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Final

from pymysql.constants import ER

from kingbus_node.dbserver.client.connection import ServerConnection
from kingbus_node.dbserver.dba.databases import SYSTEM_SCHEMAS_SQL
from kingbus_node.dbserver.dialect import quote, quote_name, quote_table
from kingbus_node.dbserver.errors import Disconnected, QueryError, Refused, ServerError
from kingbus_node.dbserver.facts.variables import read_status
from kingbus_node.dbserver.open_tables import await_flushable
from kingbus_node.dbserver.provider_objects import is_provider_object
from kingbus_node.dbserver.queries import Queries
from kingbus_node.dbserver.write_hold import TIME_LIMIT_ERRORS, table_lock, time_limit

_IDLE_LIMIT: Final = 3  # seconds after which the server releases a lock by itself, should this process be stopped
_ANSWER_LIMIT: Final = 5.0  # seconds after which a request is killed, should the server overrun lock_wait_timeout
_FLUSHABLE_WAIT: Final = 0.2
_ROW_LOCKED_TABLES: Final = 8
_LOCKED_ROWS: Final = 100_000  # of each table
_ROW_LOCK_INTERVAL: Final = 0.1  # seconds
_SETUP: Final = "SET SESSION autocommit = 1, lock_wait_timeout = 1"


class BusyTables:
    """A server's tables, the most recently written first. `connect` opens a session on it. Raises ServerError."""

    def __init__(self, server: Queries, connect: Callable[[], ServerConnection], *, write_locks: bool = False) -> None:
        """`server` must not read cached statistics. `write_locks` selects MySQL's last resort for starved tables."""
        self._connect = connect
        self._write_locks = write_locks
        self._uses_row_locks = not (write_locks or server.dialect.is_mariadb)
        rows = server.query(
            "SELECT TABLE_SCHEMA, TABLE_NAME FROM information_schema.TABLES WHERE TABLE_TYPE NOT LIKE '%VIEW' "
            f"AND (TABLE_SCHEMA NOT IN ({SYSTEM_SCHEMAS_SQL}) OR TABLE_SCHEMA = 'mysql') ORDER BY UPDATE_TIME DESC"
        )
        names = ((str(database), str(table)) for database, table in rows)
        used = int(read_status(server, ["threads_connected"])["threads_connected"])
        free = int(server.value("SELECT @@GLOBAL.max_connections")) - used
        spare = free // (3 if self._uses_row_locks else 2)  # applications need the others
        self._tables = [name for name in names if name[0] != "mysql" or is_provider_object(*name)][: max(1, spare)]
        self._starved: set[tuple[str, str]] = set()
        self._rounds = 0
        self._queued: tuple[str, str] | None = None  # on MySQL, the table that gets the flush request
        self._turn = threading.Lock()

    def write_locks_may_help(self, server: Queries) -> bool:
        """Return whether a table was starved that a further attempt with `write_locks` could lock."""
        return self._uses_row_locks and not all(_has_related_tables(server, name) for name in self._starved)

    @contextlib.contextmanager
    def hold(self, count: int) -> Iterator[None]:
        """Request locks on the first `count` tables, and yield without waiting for them. They end with the block, and a
        request that is still waiting ends within a second.
        """
        is_over = threading.Event()
        starved = [name for name in self._tables[:count] if name in self._starved and self._uses_row_locks]
        if starved:
            self._queued = starved[self._rounds % len(starved)]
            self._rounds += 1
        with contextlib.ExitStack() as stack:
            sessions = {name: stack.enter_context(contextlib.closing(self._connect())) for name in self._tables[:count]}
            for session in sessions.values():
                session.query(_SETUP)
            threads = stack.enter_context(ThreadPoolExecutor(len(sessions) + _ROW_LOCKED_TABLES, "table lock"))
            stack.callback(is_over.set)
            for name, session in sessions.items():
                threads.submit(self._hold_table, session, name, is_over)
            for name in starved[:_ROW_LOCKED_TABLES]:
                threads.submit(self._hold_rows, name, is_over)
            yield

    @contextlib.contextmanager
    def _transaction(self) -> Iterator[ServerConnection]:
        with contextlib.closing(self._connect()) as session:
            session.set_timeout(_ANSWER_LIMIT)
            session.query(f"{_SETUP}, wait_timeout = {_IDLE_LIMIT}")
            session.query("SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ")  # which also locks gaps
            session.query("BEGIN")
            yield session

    def _hold_rows(self, name: tuple[str, str], is_over: threading.Event) -> None:
        """Lock a table's last rows and the gap after them, where most writes go. MySQL 5.7 refuses the statement."""
        with contextlib.suppress(ServerError), self._transaction() as session:
            rows = quote_table(name)
            if key := session.table(f"SHOW KEYS FROM {rows} WHERE Key_name = 'PRIMARY' AND Seq_in_index = 1"):
                rows += f" FORCE INDEX (PRIMARY) ORDER BY {quote_name(str(key[0]['Column_name']))} DESC"
            session.query(time_limit(session.dialect, _ROW_LOCK_INTERVAL))
            while not is_over.is_set():  # again, for the rows that were skipped
                try:
                    session.query(f"SELECT 1 FROM {rows} LIMIT {_LOCKED_ROWS}, 1 FOR SHARE SKIP LOCKED")
                except QueryError as error:
                    if error.code not in TIME_LIMIT_ERRORS:  # after those, the locks so far remain
                        raise
                is_over.wait(_ROW_LOCK_INTERVAL)

    def _hold_table(self, session: ServerConnection, name: tuple[str, str], is_over: threading.Event) -> None:
        with contextlib.suppress(ServerError):  # then the position keeps moving, which the caller sees
            session.set_timeout(_ANSWER_LIMIT)
            session.query(f"SET SESSION wait_timeout = {_IDLE_LIMIT}")
            own = int(session.required_value("SELECT CONNECTION_ID()"))
            try:
                self._request(session, name, is_over)
            except Disconnected:  # the request may live on, with writers queued behind it
                with contextlib.closing(self._connect()) as other:
                    other.set_timeout(_ANSWER_LIMIT)
                    other.query(f"KILL {own}")
                return
            is_over.wait()
            session.query("UNLOCK TABLES")

    def _request(self, session: ServerConnection, name: tuple[str, str], is_over: threading.Event) -> None:
        if not (name in self._starved and self._lock_in_turn(session, name, is_over)):
            try:
                session.query(table_lock(*name))
            finally:
                if is_over.is_set():  # writers have kept overtaking the request
                    self._starved.add(name)

    def _lock_in_turn(self, session: ServerConnection, name: tuple[str, str], is_over: threading.Event) -> bool:
        """Request the lock that new writers cannot overtake. Return False if it is another table's turn, if the account
        may not, if the lock would extend to other tables, or if a long statement uses the table.
        """
        if self._uses_row_locks and name != self._queued:
            return False
        if self._write_locks and _has_related_tables(session, name):
            return False
        table = quote_table(name)
        request = f"LOCK TABLES {table} WRITE" if self._write_locks else f"FLUSH LOCAL TABLES {table} WITH READ LOCK"
        with self._turn, contextlib.ExitStack() as stack:
            try:
                if self._uses_row_locks:  # this counts as a writer, so the request waits until its timeout
                    writer = stack.enter_context(self._transaction())
                    writer.query(f"SELECT 1 FROM {table} LIMIT 0 FOR UPDATE")
                elif not is_over.is_set() and await_flushable(session, _FLUSHABLE_WAIT, name):
                    return False
                if not is_over.is_set():
                    session.query(request)
            except (QueryError, Refused) as error:
                return error.code == ER.LOCK_WAIT_TIMEOUT
        return True


def _has_related_tables(server: Queries, name: tuple[str, str]) -> bool:
    schema, table = map(quote, name)
    return bool(
        server.query(
            f"SELECT 1 FROM information_schema.TRIGGERS WHERE EVENT_OBJECT_SCHEMA = {schema} "
            f"AND EVENT_OBJECT_TABLE = {table} UNION SELECT 1 FROM information_schema.REFERENTIAL_CONSTRAINTS "
            f"WHERE CONSTRAINT_SCHEMA = {schema} AND TABLE_NAME = {table} "
            f"OR UNIQUE_CONSTRAINT_SCHEMA = {schema} AND REFERENCED_TABLE_NAME = {table}"
        )
    )
