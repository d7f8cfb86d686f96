"""Holds up the writes to a server's busiest tables for a moment, so that its position comes to stand still.

These locks prove nothing, and need not all be granted: a writer that waits behind one commits nothing elsewhere either.
The caller watches the position.

No application's transaction can be rolled back as the victim of a deadlock, as it could if one session locked several
tables. Each lock has a session of its own, and of the requests that make writers queue, only one waits at a time.
"""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Final

from pymysql.constants import ER

from kingbus_node.dbserver.client.connection import ServerConnection
from kingbus_node.dbserver.dba.databases import SYSTEM_SCHEMAS_SQL
from kingbus_node.dbserver.dialect import quote, quote_table
from kingbus_node.dbserver.errors import Disconnected, QueryError, Refused, ServerError
from kingbus_node.dbserver.facts.variables import read_status
from kingbus_node.dbserver.open_tables import await_flushable
from kingbus_node.dbserver.provider_objects import is_provider_object
from kingbus_node.dbserver.queries import Queries
from kingbus_node.dbserver.write_hold import table_lock

_IDLE_LIMIT: Final = 3  # seconds after which the server releases a lock by itself, should this process be stopped
_ANSWER_LIMIT: Final = 5.0  # seconds after which a request is killed, should the server overrun lock_wait_timeout
_FLUSHABLE_WAIT: Final = 0.2
_SETUP: Final = "SET SESSION autocommit = 1, lock_wait_timeout = 1"


class BusyTables:
    """A server's tables, the most recently written first. `connect` opens a session on it. Raises ServerError."""

    def __init__(self, server: Queries, connect: Callable[[], ServerConnection]) -> None:
        """`server` must not read cached statistics."""
        self._connect = connect
        rows = server.query(
            "SELECT TABLE_SCHEMA, TABLE_NAME FROM information_schema.TABLES WHERE TABLE_TYPE NOT LIKE '%VIEW' "
            f"AND (TABLE_SCHEMA NOT IN ({SYSTEM_SCHEMAS_SQL}) OR TABLE_SCHEMA = 'mysql') ORDER BY UPDATE_TIME DESC"
        )
        names = ((str(database), str(table)) for database, table in rows)
        used = int(read_status(server, ["threads_connected"])["threads_connected"])
        spare = (int(server.value("SELECT @@GLOBAL.max_connections")) - used) // 2  # applications need the others
        self._tables = [name for name in names if name[0] != "mysql" or is_provider_object(*name)][: max(1, spare)]
        self._starved: set[tuple[str, str]] = set()
        self._turn = threading.Lock()

    @contextlib.contextmanager
    def hold(self, count: int) -> Iterator[None]:
        """Request locks on the first `count` tables, and yield without waiting for them. They end with the block, and a
        request that is still waiting ends within a second.
        """
        is_over = threading.Event()
        with contextlib.ExitStack() as stack:
            sessions = {name: stack.enter_context(contextlib.closing(self._connect())) for name in self._tables[:count]}
            for session in sessions.values():
                session.query(_SETUP)
            threads = stack.enter_context(ThreadPoolExecutor(max(1, len(sessions)), "table lock"))
            stack.callback(is_over.set)
            for name, session in sessions.items():
                threads.submit(self._hold_table, session, name, is_over)
            yield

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
        """Request the lock that new writers cannot overtake. Return False if there is none, if the account may not, or
        if a long statement uses the table.
        """
        if (request := _priority_lock(session, name)) is None:
            return False
        with self._turn:
            try:
                if not is_over.is_set() and await_flushable(session, _FLUSHABLE_WAIT, name):
                    return False
                if not is_over.is_set():
                    session.query(request)
            except (QueryError, Refused) as error:
                return error.code == ER.LOCK_WAIT_TIMEOUT
        return True


def _priority_lock(server: Queries, name: tuple[str, str]) -> str | None:
    """Return the statement that locks this table alone ahead of new writers, if there is one."""
    if server.dialect.is_mariadb:
        return f"FLUSH LOCAL TABLES {quote_table(name)} WITH READ LOCK"
    # On MySQL, that flush can hang beyond its timeout beside open snapshots. A write lock extends to related tables.
    schema, table = map(quote, name)
    is_related = server.query(
        f"SELECT 1 FROM information_schema.TRIGGERS WHERE EVENT_OBJECT_SCHEMA = {schema} "
        f"AND EVENT_OBJECT_TABLE = {table} UNION SELECT 1 FROM information_schema.REFERENTIAL_CONSTRAINTS "
        f"WHERE CONSTRAINT_SCHEMA = {schema} AND TABLE_NAME = {table} "
        f"OR UNIQUE_CONSTRAINT_SCHEMA = {schema} AND REFERENCED_TABLE_NAME = {table}"
    )
    return None if is_related else f"LOCK TABLES {quote_table(name)} WRITE"
