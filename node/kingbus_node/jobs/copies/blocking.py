"""Stops a dump, a clone or a comparison that keeps another session waiting for too long, and names that session.

MySQL shows in the process list who waits for a clone. Nothing like that exists for a dump on every server and for every
account. But a request that waits for the dump's lock on a table also blocks new readers, so the guard tries to read the
tables that the dump holds.
"""

import contextlib
import time
from collections.abc import Callable, Collection, Iterable, Sequence
from typing import Final

from pymysql.constants import ER

from kingbus_node.dbserver.client.connection import QUERY_TIMEOUT, ServerConnection
from kingbus_node.dbserver.dba.errors import ContentionError, Reason
from kingbus_node.dbserver.dialect import LONGEST_TIMEOUT
from kingbus_node.dbserver.errors import QueryError, ServerError
from kingbus_node.dbserver.facts.grants import Grants
from kingbus_node.dbserver.facts.sessions import ServerSession, name_statement, read_sessions
from kingbus_node.dbserver.facts.variables import read_variables
from kingbus_node.dbserver.held_tables import HeldTables
from kingbus_node.dbserver.queries import Queries
from kingbus_node.util.addresses import Address
from kingbus_node.util.threads import Background

_INTERVAL: Final = 0.5  # seconds
_REST: Final = 5  # times as long as a check that found nothing took, before the next one
_PROBED_AT_ONCE: Final = 50  # tables
_KEPT_SHARE: Final = 0.2  # of the limit, for a lock that lasts until the dump ends: waiting for that rarely helps
_FOR_TABLE: Final = "Waiting for table"  # a metadata lock, a flush or a table-level lock
_ADVICE: Final = "Try again when that statement has finished, or allow a longer wait with --max-blocking-time"


def _gave_way(
    work: str, blocked: str, seconds: float, advice: str = _ADVICE, reason: Reason = Reason.COPY
) -> ContentionError:
    """Return the error for `work`, such as "the dump of db1", that was stopped for the sake of another session."""
    summary = f"{work} was stopped, because it blocked {blocked} for more than {seconds:g} s"
    return ContentionError(summary, reason, advice=advice)


def _describe(session: ServerSession) -> str:
    client = "@".join(filter(None, (session.user, session.host)))
    return f"session {session.id} of {client} ({name_statement(session.statement) or session.state})"


class CloneGuard:
    """Times the sessions that wait for a clone on its donor. The account needs PROCESS. Methods raise ServerError."""

    def __init__(self, donor: Queries, address: Address, limit: float) -> None:
        self._donor = donor
        self._address = address
        self._limit = limit
        self._states: tuple[str, ...] = ("Waiting for clone",)
        # Before 8.0.27, which added the setting, a clone always holds the backup lock, and so blocks DDL.
        if read_variables(donor, ["clone_block_ddl"]).get("clone_block_ddl") != "OFF":
            self._states += ("Waiting for backup lock",)
        self._since: dict[tuple[int, str], float] = {}

    def check(self, *, copies_pages: bool = False) -> None:
        """Raise ContentionError if the caller must end the clone. Call this at least once a second.

        While the clone `copies_pages`, an index build may wait in a worker thread, which its session does not show.
        """
        states = (*self._states, "altering table") if copies_pages else self._states
        waiting = {
            (one.id, one.statement): one
            for one in read_sessions(self._donor)
            if one.state.startswith(states) and one.command != "clone"
        }
        now = time.monotonic()  # the server's own time is that of the whole statement
        self._since = {key: self._since.get(key, now) for key in waiting}
        for key, since in self._since.items():
            if now - since >= self._limit:
                raise _gave_way(f"the clone of {self._address}", _describe(waiting[key]), self._limit)


class DumpGuard(Background):
    """Kills a dump's sessions if they block others. It has a thread, because the dump may be stuck in its output.

    Each of the `sessions` records its own locks. Its `current` table is the one that it reads, or waits to read. Its
    `kept` tables are those that it has read and could not release, as on MariaDB without BINLOG ADMIN.
    """

    _kept_share = _KEPT_SHARE

    def __init__(
        self,
        connect: Callable[[], ServerConnection],
        address: Address,
        grants: Grants,
        sessions: Sequence[HeldTables],
        limit: float,
        *,
        stays_connected: bool,
    ) -> None:
        """`stays_connected` reserves a connection: blocked clients may use up all others. Raises ServerError."""
        super().__init__("dump-guard", stop_timeout=2.0)
        self._connect = connect
        self._address = address
        self._grants = grants
        self._sessions = sessions
        self._limit = limit
        self._stays_connected = stays_connected
        self._since: dict[str, float] = {}  # for each table that is blocked, the `time.monotonic` since when it is
        self._error: ContentionError | None = None
        self._server = self._open() if stays_connected else None

    def check(self) -> None:
        """Raise ContentionError if the dump was stopped."""
        if self._error is not None:
            raise self._error

    def _open(self) -> ServerConnection:
        """Open the guard's own connection, on which a read gives up as soon as it can when it meets a lock."""
        with contextlib.ExitStack() as stack:
            server = stack.enter_context(contextlib.closing(self._connect()))
            server.set_timeout(QUERY_TIMEOUT)
            # MySQL's shortest lock_wait_timeout is one second.
            least = 0 if server.dialect.is_mariadb else 1
            server.query(f"SET SESSION autocommit = 1, lock_wait_timeout = {least}, wait_timeout = {LONGEST_TIMEOUT}")
            stack.pop_all()
        return server

    def _disconnect(self) -> None:
        if self._server is not None:
            self._server.close()
            self._server = None

    def _run(self) -> None:
        """Inspect the server twice a second while the dump holds tables, or less often if that takes long."""
        pause = _INTERVAL
        while not self._stopping.wait(pause):
            pause = _INTERVAL
            if not any(held.current or held.kept for held in self._sessions):
                self._since = {}
                continue
            try:
                self._server = self._server or self._open()
                began = time.monotonic()
                self._inspect(self._server)
                if not self._since:
                    pause = max(_INTERVAL, min((time.monotonic() - began) * _REST, self._limit))
            except ServerError:
                self._disconnect()  # the next turn connects again
            # A dump on one connection has to be sparing with connections, so its guard connects only for each check.
            if not self._stays_connected:
                self._disconnect()
        self._disconnect()

    def _inspect(self, server: Queries) -> None:
        """Find the dump's tables that another session waits for. Kill the dump if one has waited for too long."""
        began = time.monotonic()
        others = {(one.id, one.host): one for one in read_sessions(server)}
        own = {held: others.pop(held.session) for held in self._sessions if held.session in others}
        waiters = [one for one in others.values() if one.state.startswith(_FOR_TABLE)]
        if self._grants.has("PROCESS") and not waiters:  # without PROCESS, the list lacks other users' sessions
            self._since = {}
            return
        kept = set[str]().union(*(held.kept.copy() for held in own))  # locked until the dump ends
        # A session of the dump that is itself waiting for its table has no lock on it yet.
        being_read = {
            held.current for held, one in own.items() if held.current and not one.state.startswith(_FOR_TABLE)
        }
        tables = kept | being_read
        # Try the tables that were blocked at the previous check first, and the others only if those are free again.
        blocked = _find_blocked(server, tables & self._since.keys()) or _find_blocked(server, tables)
        earlier = self._since
        self._since = {table: earlier.get(table, began) for table in blocked}
        # A table counts only if the previous check has found it blocked too.
        for table in earlier.keys() & blocked:
            limit = self._limit * self._kept_share if table in kept else self._limit
            if time.monotonic() - earlier[table] >= limit:
                self._error = self._explain(server, _describe_wait(table, waiters), limit, is_kept=table in kept)
                _kill(server, own.values())
                return

    def _explain(self, server: Queries, blocked: str, limit: float, *, is_kept: bool) -> ContentionError:
        """Return the error for the stopped dump. `is_kept`: the dump had read the table, and could not release it."""
        advice = _ADVICE
        if is_kept:
            advice += f". {kept_locks_advice(server.dialect.skip_binlog_privilege, self._grants)}"
        elif not self._grants.has("PROCESS"):
            advice += ". With the PROCESS privilege, this message would name the session"
        return _gave_way(f"the dump of {self._address}", blocked, limit, advice)


class ComparisonGuard(DumpGuard):
    """Kills a comparison's session if it blocks others, as it can while it reads a large table without a key."""

    _kept_share = 1.0  # a comparison renews its snapshot often, which releases the locks

    def _explain(self, server: Queries, blocked: str, limit: float, *, is_kept: bool) -> ContentionError:
        advice = "Try again when that statement has finished"
        if is_kept:
            advice += f". With {server.dialect.skip_binlog_privilege}, a comparison locks only the table that it reads"
        return _gave_way(f"the comparison on {self._address}", blocked, limit, advice, Reason.NOT_COMPARED)


def _kill(server: Queries, sessions: Iterable[ServerSession]) -> None:
    for session in sessions:
        with contextlib.suppress(QueryError):  # it has just ended
            server.query(f"KILL {session.id}")


def _describe_wait(table: str, waiters: Sequence[ServerSession]) -> str:
    """Name the session that is most likely the first to wait for a table, and that table."""
    name = table.rpartition("`.`")[2][:-1].lower()
    # The others queue behind the first. It may use the table without naming it, as DROP DATABASE does.
    first = max(waiters, key=lambda one: (name in one.statement.lower(), one.seconds), default=None)
    # Without PROCESS, the process list may not show any of the waiting sessions.
    return f"{'another session' if first is None else _describe(first)} on the table {table}"


def kept_locks_advice(privilege: str, grants: Grants) -> str:
    """Return the remedy for an account that cannot release its locks, because it lacks the `privilege`."""
    return (
        f"Without {privilege}, a dump of MariaDB keeps its metadata locks until it ends, so a TRUNCATE or LOCK TABLES "
        f"can stop it. As an administrator, run on the source: {grants.statement([privilege, 'PROCESS'])};"
    )


def _find_blocked(server: Queries, tables: Collection[str]) -> list[str]:
    """Return the tables that a new reader would have to wait for."""
    names = sorted(tables)
    blocked = []
    for start in range(0, len(names), _PROBED_AT_ONCE):
        batch = names[start : start + _PROBED_AT_ONCE]
        try:
            server.query(" UNION ALL ".join(f"(SELECT 1 FROM {table} LIMIT 0)" for table in batch))
        except QueryError as error:
            # The error does not say which table has caused it, so each is tried alone.
            if len(batch) > 1:
                blocked += [table for table in batch if _find_blocked(server, [table])]
            elif error.code == ER.LOCK_WAIT_TIMEOUT:
                # Any other error, as for a table that was dropped, does not show a waiting session.
                blocked += batch
    return blocked
