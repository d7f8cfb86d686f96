"""Finds the sessions whose locks keep a replica's applier waiting.

Only MySQL's performance_schema tells who holds a table lock, and it may be off, or closed to the admin account. Without
it, PROCESS shows who can be the holder: first a session that has been at work for the whole wait, and if there is none,
an idle one, as after LOCK TABLES. A session that has connected since the wait began is never a suspect. One
that has only asked for an exclusive lock is a suspect too, because the applier queues behind it.

Parallel workers also wait for each other's row locks. So such a wait counts only while no worker changes rows.
"""

import contextlib
import re
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from typing import Final

from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.dbserver.errors import QueryError, Refused
from kingbus_node.dbserver.facts.sessions import ServerSession, name_statement, read_sessions
from kingbus_node.dbserver.managed.base import ManagedServer
from kingbus_node.dbserver.managed.blockers import describe_sessions
from kingbus_node.dbserver.managed.cluster_sessions import is_client
from kingbus_node.dbserver.queries import Queries
from kingbus_node.util import runtime

_BLOCKED_TIMEOUT: Final = 2.0
"""Seconds that the applier must have waited. The locks of ordinary queries end sooner."""
_APPLIER: Final = "system user"
_WAITING: Final = re.compile(r"Waiting for .*(lock|table flush)$")
_QUEUED: Final = re.compile(r"Waiting for .* metadata lock$")
_AWAITS_COMMIT: Final = "Waiting for prior transaction to commit"
_SHARING_VERBS: Final = ("SELECT", "INSERT", "REPLACE", "UPDATE", "DELETE", "SHOW")
"""The statements whose metadata locks never keep the applier waiting."""
_COMPATIBLE: Final = (
    "('INTENTION_EXCLUSIVE', 'SHARED_HIGH_PRIO', 'SHARED_READ', 'SHARED_WRITE', 'SHARED_WRITE_LOW_PRIO')"
)
"""The metadata locks of ordinary reads and writes, which never wait for each other."""


@dataclass(frozen=True, slots=True)
class Blockers:
    """Sessions that hold up the applier. Unless `is_certain`, they are only the likeliest ones."""

    sessions: Sequence[ServerSession]
    is_certain: bool

    def __str__(self) -> str:
        held = "held by" if self.is_certain else "probably held by"
        return f"a lock {held} {describe_sessions(self.sessions, 'and' if self.is_certain else 'or')}"


@dataclass(frozen=True, slots=True)
class _Transaction:
    started: str
    is_waiting: bool  # for one of InnoDB's locks
    has_locks: bool
    changed_rows: int


@dataclass(frozen=True, slots=True)
class _Sighting:
    """A replica's sessions and open transactions at one moment."""

    at: float  # as `time.monotonic`
    executed: ExecutedSet
    sessions: dict[int, ServerSession]
    transactions: dict[int, _Transaction]  # by session

    @property
    def appliers(self) -> list[ServerSession]:
        return [session for session in self.sessions.values() if session.user == _APPLIER]

    @property
    def waiting_for_table(self) -> list[int]:
        """The IDs of the applier's sessions that wait for a metadata lock, a table lock or a flush."""
        return [session.id for session in self.appliers if _WAITING.match(session.state)]

    @property
    def is_waiting_for_row(self) -> bool:
        """Whether one of the applier's transactions waits for one of InnoDB's locks."""
        return any(self.transactions[one.id].is_waiting for one in self.appliers if one.id in self.transactions)

    @property
    def changed_rows(self) -> int:
        """The rows that the applier's open transactions have changed."""
        appliers = {session.id for session in self.appliers}
        return sum(one.changed_rows for session, one in self.transactions.items() if session in appliers)

    @property
    def may_be_deadlocked(self) -> bool:
        """Whether all of MariaDB's workers wait: some for a metadata lock, and some for an earlier commit."""
        workers = [session for session in self.appliers if session.command == "Slave_worker"]
        waiting_for_row = {session for session, one in self.transactions.items() if one.is_waiting}
        return (
            any(_QUEUED.match(one.state) for one in workers)
            and any(one.state == _AWAITS_COMMIT for one in workers)
            and all(one.state.startswith("Waiting for") or one.id in waiting_for_row for one in workers)
        )


class ApplierWatch:
    """Follows one replica's applier from poll to poll. Methods raise ServerError."""

    def __init__(self, server: ManagedServer) -> None:
        self._server = server
        self._first: _Sighting | None = None  # of the current wait
        self._last: _Sighting | None = None  # once that wait has lasted long enough

    def forget(self) -> None:
        """End the current wait, because the applier has made progress."""
        self._first = None
        self._last = None

    def blockers(self, executed: ExecutedSet) -> Blockers | None:
        """Return who keeps the applier waiting, if anybody does. `executed`: the server's GTIDs now."""
        queries = self._server.queries
        sessions = {session.id: session for session in read_sessions(queries)}
        now = _Sighting(runtime.monotonic(), executed, sessions, _read_transactions(queries))
        self._last = None
        waits_for_table = bool(now.waiting_for_table)
        if not waits_for_table and not now.is_waiting_for_row:
            self._first = None
            return None
        # The wait starts again whenever the applier has made progress.
        if self._first is None or self._first.executed != executed:
            self._first = now
        if not waits_for_table and now.changed_rows != self._first.changed_rows:
            self._first = now
        if now.at - self._first.at < _BLOCKED_TIMEOUT:
            return None
        self._last = now
        return self._identify(self._first, now)

    def deadlocked_clients(self) -> list[ServerSession]:
        """Return the clients that the last `blockers` has seen in what may be a deadlock: see `worker_deadlocks`."""
        if self._last is None or not self._last.may_be_deadlocked:
            return []
        sessions = self._last.sessions.values()
        return [one for one in sessions if is_client(one, self._server.cluster) and _requests_exclusive_lock(one)]

    def _identify(self, first: _Sighting, now: _Sighting) -> Blockers | None:
        """Return the holders of the lock that the applier has awaited since `first`, or else the likeliest ones."""
        waiters = now.waiting_for_table
        holders = _read_lock_holders(self._server.queries, waiters)
        is_certain = any(holders.values())
        if is_certain:
            found = [one for one in now.sessions.values() if holders.get(one.id) and one.user != _APPLIER]
        else:
            found = self._suspects(first, now, holders or now.sessions, waits_for_table=bool(waiters))
        return Blockers(found, is_certain) if found else None

    def end(self, blockers: Blockers, deadline: float) -> list[ServerSession]:
        """Kill those of the blockers that are clients, and return them."""
        ended = []
        for session in blockers.sessions:
            if is_client(session, self._server.cluster):
                with contextlib.suppress(QueryError, Refused):  # it has just ended, or has more privileges than ours
                    self._server.execute(deadline, f"KILL {session.id}")
                    ended.append(session)
        return ended

    def _suspects(
        self, first: _Sighting, now: _Sighting, among: Collection[int], *, waits_for_table: bool
    ) -> list[ServerSession]:
        earlier = [
            session
            for session in now.sessions.values()
            # As it was then, so that one that has been killed since stays a suspect until it has rolled back.
            if session.id in among
            and session.id in first.sessions
            and is_client(first.sessions[session.id], self._server.cluster)
        ]
        if not waits_for_table:
            return [one for one in earlier if one.id in now.transactions and now.transactions[one.id].has_locks]
        not_queued = [one for one in earlier if not _WAITING.match(one.state)]
        if working := [one for one in not_queued if _has_kept_working(one, first, now)]:
            return working
        return [*filter(_requests_exclusive_lock, earlier), *not_queued] or earlier


def _requests_exclusive_lock(session: ServerSession) -> bool:
    return bool(_QUEUED.match(session.state)) and name_statement(session.statement) not in _SHARING_VERBS


def _has_kept_working(session: ServerSession, first: _Sighting, now: _Sighting) -> bool:
    """Return whether a session is in the same transaction or statement as at the first sighting."""
    before = first.transactions.get(session.id)
    after = now.transactions.get(session.id)
    if before is not None and after is not None and before.started == after.started:
        return True
    return session.command != "Sleep" and session.seconds >= int(now.at - first.at)


def _read_transactions(server: Queries) -> dict[int, _Transaction]:
    rows = server.query(
        "SELECT trx_mysql_thread_id, trx_started, trx_state, trx_lock_structs, trx_rows_modified "
        "FROM information_schema.INNODB_TRX"
    )
    return {
        int(session or 0): _Transaction(
            str(started), is_waiting=state == "LOCK WAIT", has_locks=locks != "0", changed_rows=int(changed or 0)
        )
        for session, started, state, locks, changed in rows
    }


def _read_lock_holders(server: Queries, waiters: Collection[int]) -> dict[int, bool]:
    """Return the sessions with a metadata lock on an object that the `waiters` wait for, if the server tells, and
    whether their lock is seen to conflict. One that was upgraded, as by LOCK TABLES READ LOCAL, shows its first type.
    """
    if server.dialect.is_mariadb or not waiters:
        return {}
    try:
        rows = server.query(
            # An ordinary write also queues behind a stronger lock that has only been requested.
            f"SELECT holder.PROCESSLIST_ID, MAX(IF(wanted.LOCK_TYPE IN {_COMPATIBLE}, "
            f"held.LOCK_TYPE NOT IN {_COMPATIBLE}, held.LOCK_STATUS = 'GRANTED')) "
            "FROM performance_schema.metadata_locks wanted "
            "JOIN performance_schema.threads waiter ON waiter.THREAD_ID = wanted.OWNER_THREAD_ID "
            "JOIN performance_schema.metadata_locks held ON held.OBJECT_TYPE = wanted.OBJECT_TYPE "
            "AND held.OBJECT_SCHEMA <=> wanted.OBJECT_SCHEMA AND held.OBJECT_NAME <=> wanted.OBJECT_NAME "
            "JOIN performance_schema.threads holder ON holder.THREAD_ID = held.OWNER_THREAD_ID "
            f"WHERE waiter.PROCESSLIST_ID IN ({', '.join(map(str, waiters))}) AND wanted.LOCK_STATUS = 'PENDING' "
            "AND holder.THREAD_ID <> waiter.THREAD_ID GROUP BY holder.PROCESSLIST_ID"
        )
    except QueryError, Refused:
        return {}
    return {int(number): conflicts == "1" for number, conflicts in rows if number}
