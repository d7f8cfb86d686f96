"""The servers of a comparison, and their snapshots at a position of the source.

Methods raise ServerError and OperationError.
"""

import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass
from typing import Final

from kingbus_node.binlog.position import GTIDS_ON, FilePosition, Position
from kingbus_node.dbserver.client.connection import ServerConnection
from kingbus_node.dbserver.comparison.compare import has_committed, logged_gtids, new_foreign_gtids
from kingbus_node.dbserver.dba.account_rows import can_read_accounts
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.observer import Observer
from kingbus_node.dbserver.dba.privileges import Job
from kingbus_node.dbserver.dba.session import first_login
from kingbus_node.dbserver.facts.binlog_files import read_binlog_end
from kingbus_node.dbserver.facts.channels import ChannelStatus, read_channels
from kingbus_node.dbserver.facts.gtids import read_gtids
from kingbus_node.dbserver.facts.identity import read_identity
from kingbus_node.dbserver.facts.variables import read_variable
from kingbus_node.dbserver.fingerprints.snapshot import Snapshot
from kingbus_node.dbserver.same_server import check_identity
from kingbus_node.dbserver.write_hold import Hold, WriteHolder
from kingbus_node.jobs.copies.blocking import ComparisonGuard
from kingbus_node.jobs.copies.fill_options import MAX_BLOCKING_TIME
from kingbus_node.jobs.copies.logins import Endpoint
from kingbus_node.jobs.copies.source_binlog import other_history, served_position
from kingbus_node.store.state import LogState
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import suggest

_POLL_INTERVALS: Final = (0.001, 0.02)  # at first and at most. The closer the snapshots, the fewer suspects
_STOP_GRACE: Final = 3.0  # seconds for which replication may be stopped, as it is when a replica is repointed


class Server:
    """A server, and the session that reads its position."""

    def __init__(self, endpoint: Endpoint, job: Job, cleanup: ExitStack) -> None:
        self.address = endpoint.address
        with first_login():
            self.session = cleanup.enter_context(closing(endpoint.log_in(job)))
        self.identity = read_identity(self.session)
        self.first_gtids = read_gtids(self.session)
        self.hides_accounts = endpoint.is_external and not can_read_accounts(self.session)

    def connect(self) -> ServerConnection:
        """Open another connection, and check that the address still leads to this server."""
        with ExitStack() as cleanup:
            connection = cleanup.enter_context(closing(self.session.login.connect(self.address)))
            check_identity(connection, self.identity.key)
            cleanup.pop_all()
        return connection


@dataclass(frozen=True, slots=True)
class Side:
    """One of the two servers that are compared."""

    server: Server
    snapshot: Snapshot
    is_source: bool
    keeps_locks: bool  # its snapshot holds up DDL on every table that it has read, and not only during the reading


class Servers:
    """The `expected` and the `actual` server, and the `source` whose writes both follow. It is often the first."""

    def __init__(
        self,
        cleanup: ExitStack,
        source: Server,
        compared: tuple[Server, Server],
        observer: Observer,
        *,
        log: LogState | None,
        timeout: float,
        on_wait: Callable[[], None],
    ) -> None:
        self.source = source
        self.observer = observer
        self.timeout = timeout
        self._log = log
        self._on_wait = on_wait
        self._all = {source, *compared}
        # Only a MySQL source can be without GTIDs. Then its binlog file and offset are the position.
        self._by_position = source.session.dialect.has_gtid_mode and (
            read_variable(source.session, "gtid_mode") != GTIDS_ON
        )
        self.holder = cleanup.enter_context(closing(WriteHolder(source.connect)))
        self._guards: list[ComparisonGuard] = []
        self.sides = [self._open_side(server, cleanup) for server in compared]
        self.expected, self.actual = self.sides

    def _open_side(self, server: Server, cleanup: ExitStack) -> Side:
        snapshot = cleanup.enter_context(Snapshot(server.connect, tick=lambda *_: self.tick()))
        sessions = list(snapshot.held.values())
        guard = ComparisonGuard(
            server.connect, server.address, server.session.grants, sessions, MAX_BLOCKING_TIME, stays_connected=True
        )
        guard.start()
        cleanup.callback(guard.stop)
        self._guards.append(guard)
        keeps_locks = any(held.keeps_locks for held in sessions)
        return Side(server, snapshot, server.identity.key == self.source.identity.key, keeps_locks)

    def check_guards(self) -> None:
        """Raise ContentionError if a snapshot was killed because it blocked another session."""
        for guard in self._guards:
            guard.check()

    def pause(self, seconds: float) -> None:
        """Give up the snapshots, so that they hold up no DDL, and wait."""
        for side in self.sides:
            # Beginning a new snapshot ends the old one, and releases its metadata locks.
            if side.keeps_locks:
                side.snapshot.begin()
        self.tick(seconds)

    def tick(self, seconds: float = 0.0) -> None:
        """Wait for `seconds`, let the user interrupt the command, and keep the sessions alive."""
        self.observer.check_interrupt(seconds)
        self.check_guards()
        self._on_wait()
        for server in self._all:
            server.session.keep_alive()

    def begin(self) -> float:
        """Begin both snapshots at or just after the source's present position. Return the seconds that this took."""
        self.pause(0)
        started = time.monotonic()
        behind = self._begin_source()
        goal = read_binlog_end(self.source.session) if self._by_position else read_gtids(self.source.session).executed
        stopped: list[Side] = []  # a side is given up when it is found stopped for the second time
        while behind := self._begin_at(behind, goal, time.monotonic() + min(_STOP_GRACE, self.timeout)):
            is_over = time.monotonic() - started >= self.timeout
            for side in behind:
                if obstacle := self._find_obstacle(side.server):
                    if is_over or side in stopped:
                        raise obstacle
                    stopped.append(side)
            if is_over:
                raise OperationError(
                    f"{behind[0].server.address} has not reached the position of {self.source.address} in "
                    f"{self.timeout:g} s",
                    Reason.REPLICATION,
                    advice="Check that it follows that server, and try again when it has caught up",
                )
        return time.monotonic() - started

    def begin_held(self, hold: Hold) -> bool:
        """Begin both snapshots with every change of the locked rows, and return whether that succeeded in time."""
        session = self.source.session
        goal = read_binlog_end(session) if self._by_position else logged_gtids(read_gtids(session))
        return not self._begin_at(self._begin_source(), goal, hold.deadline)

    def check_one_source(self) -> None:
        """Raise OperationError if a server has had writes that no lock on the source could hold up."""
        for side in self.sides:
            server = side.server
            gtids = read_gtids(server.session)
            if foreign := new_foreign_gtids(server.first_gtids, gtids, read_gtids(self.source.session)):
                raise OperationError(
                    f"during the comparison, {server.address} has executed {foreign}, which {self.source.address} "
                    "lacks",
                    Reason.REPLICATION,
                    cause="the source has changed, or a client writes to this server",
                    advice=Message("See ", suggest("status"), ", and try again"),
                )

    def _begin_source(self) -> list[Side]:
        """Begin the source's snapshot, if it has one, and return the other sides."""
        for side in self.sides:
            if side.is_source:
                side.snapshot.begin()
        return [side for side in self.sides if not side.is_source]

    def _begin_at(self, sides: Sequence[Side], goal: Position, deadline: float) -> list[Side]:
        """Begin each snapshot as soon as its server has reached `goal`. Return the sides that have not by then."""
        behind = list(sides)
        interval, longest = _POLL_INTERVALS
        while True:
            for side in [side for side in behind if self._has_reached(side.server, goal)]:
                side.snapshot.begin()
                behind.remove(side)
            if not behind or time.monotonic() >= deadline:
                return behind
            self.tick(interval)
            interval = min(1.5 * interval, longest)

    def _has_reached(self, server: Server, goal: Position) -> bool:
        """Return whether a server has applied a position of the source: its GTIDs, or its binlog file and offset."""
        if not isinstance(goal, FilePosition):
            return has_committed(read_gtids(server.session), server.identity, goal)
        for channel in read_channels(server.session):
            if channel.source.name == self.source.identity.name:
                return channel.applied.reaches(goal)
            # The log is None if the caller compares without a cluster.
            if self._log is not None and channel.source.name == self._log.metadata.cluster_uuid:
                # The server reads from the cluster, which may have its own name for the source's binlog file.
                # It has none if the source's binlog does not continue the log, as after a reset.
                if (served := served_position(goal, self._log)) is None:
                    raise other_history(self.source.address)
                return channel.applied.reaches(served)
        raise OperationError(
            f"{self.source.address} has no GTIDs, and {server.address} replicates neither from it nor from its "
            "cluster, so their positions cannot be compared",
            Reason.REPLICATION,
        )

    def _find_obstacle(self, server: Server) -> OperationError | None:
        """Return the error for a server that is behind, if it is not going to catch up."""
        channels = read_channels(server.session)
        running = [channel for channel in channels if channel.applying and channel.receiving]
        behind = f"{server.address} is behind {self.source.address}"
        if not channels:
            return OperationError(f"{behind}, and is no replica", Reason.REPLICATION)
        if not running:
            return OperationError(
                f"{behind}, and its replication is stopped{_error(channels[0])}",
                Reason.REPLICATION,
                advice="Start it, and try again",
            )
        if (delay := min(channel.delay for channel in running)) >= self.timeout:
            return OperationError(
                f"{behind}, and applies each transaction {delay} s late",
                Reason.REPLICATION,
                advice="Remove that delay for the comparison",
            )
        return None


def _error(channel: ChannelStatus) -> str:
    code = channel.applier_error.code or channel.receiver_error.code
    return f" with error {code}" if code else ""
