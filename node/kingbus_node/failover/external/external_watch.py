"""Polls the source of ``source.standby``: while the cluster is its standby, and for late commits after the takeover."""

import contextlib
import logging
from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from textwrap import shorten
from typing import Final

from kingbus_node.api.standby import Takeover
from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.cluster.leader_term import LeaderTerm
from kingbus_node.config.schema import SourceSettings
from kingbus_node.dbserver.client.connection import ServerConnection
from kingbus_node.dbserver.comparison.compare import compare
from kingbus_node.dbserver.errors import QueryError, Refused, ServerError
from kingbus_node.dbserver.external_source import (
    External,
    ExternalServer,
    has_commits_after,
    read_external,
    read_external_behaviour,
)
from kingbus_node.dbserver.external_writers import Replication
from kingbus_node.dbserver.queries import Queries
from kingbus_node.failover.external.standby import event_changes, may_take_source_back, standby_status
from kingbus_node.failover.polling.applied_lag import LagMeter
from kingbus_node.failover.polling.behaviour_watch import READ_INTERVAL
from kingbus_node.failover.polling.external_poll import ExternalPoll
from kingbus_node.failover.polling.monitor import log_lacks
from kingbus_node.failover.rounds import repeating
from kingbus_node.failover.topology import Topology
from kingbus_node.store.metadata import Changes, Metadata
from kingbus_node.util import runtime
from kingbus_node.util.addresses import Address

logger = logging.getLogger(__name__)

_INTERVAL: Final = 0.5  # seconds, like the next three
_INTERVAL_AFTER_TAKEOVER: Final = 3.0
_RETRY_AFTER_REFUSAL: Final = 10.0  # failed logins can lock an account
_TIMEOUT: Final = 2.0
_MAX_GTIDS: Final = 500  # characters


def connect_external(topology: Topology, endpoint: Address) -> contextlib.AbstractContextManager[ServerConnection]:
    return topology.connections.as_reader(endpoint, topology.config.source.for_external_source(), _TIMEOUT)


@contextlib.contextmanager
def first_external(topology: Topology) -> Iterator[ServerConnection]:
    """Log in at the first endpoint that answers, beginning with the one that is being read. Raises ServerError."""
    endpoints = topology.config.source.standby.endpoints
    current = topology.observe().reader.endpoint
    errors: list[ServerError] = []
    for endpoint in sorted(endpoints, key=lambda one: one != current):
        with contextlib.ExitStack() as stack:
            try:
                connection = stack.enter_context(connect_external(topology, endpoint))
            except ServerError as error:
                errors.append(error)
                continue
            yield connection
            return
    raise errors[0] if errors else Refused("source.standby.endpoints is not set")


def poll_external(connection: ServerConnection, *, in_takeover: bool = False) -> External:
    try:
        return read_external(connection, in_takeover=in_takeover)
    except (BinlogError, LookupError, ValueError) as error:
        raise Refused(f"unexpected reply from {connection.endpoint}: {error}") from error


def ask_external(topology: Topology) -> External:
    """Poll the source over a new connection. Raises ServerError."""
    with first_external(topology) as connection:
        return poll_external(connection)


def record_external_behaviour(topology: Topology, leader_term: LeaderTerm, server: Queries, found: External) -> None:
    """Record how the source of a standby behaves now. Raises ServerError."""
    # After a hand-over, the other side is a replica until it takes over, and the cluster may take its own source back.
    if not may_take_source_back(topology.observe()) and (behaviour := read_external_behaviour(server, found)):
        topology.record(leader_term, lambda old: Metadata.behaviour.to(behaviour) if old.settings.standby else {})


class ExternalWatch:
    """Tells `Topology` of each poll. One thread calls `running` and, inside it, `start_if_needed`."""

    def __init__(self, topology: Topology) -> None:
        self._topology = topology
        self._thread: contextlib.ExitStack | None = None
        self._session = contextlib.ExitStack()
        self._connection: ServerConnection | None = None
        self._settings: SourceSettings | None = None  # those of the connection
        self._lag = LagMeter()
        self._due_at = 0.0
        self._behaviour_at = 0.0  # when it is next read
        self._harmless: ExecutedSet | None = None  # the old source's GTIDs when it last had only heartbeats to add

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        try:
            yield
        finally:
            if self._thread is not None:
                self._thread.close()
            self._thread = None
            self._disconnect()
            self._topology.note_external(ExternalPoll())

    def start_if_needed(self, leader_term: LeaderTerm) -> None:
        if self._thread is None and self._topology.config.source.standby.endpoints:
            self._due_at = 0.0
            self._thread = contextlib.ExitStack()
            self._thread.enter_context(repeating("external-watch", _INTERVAL, partial(self._run_round, leader_term)))

    def _run_round(self, leader_term: LeaderTerm) -> None:
        topology = self._topology
        is_standby = topology.is_standby
        if not topology.config.source.standby.endpoints or not (is_standby or topology.metadata.takeover):
            self._disconnect()
            return
        started = runtime.monotonic()
        if started < self._due_at:
            return
        self._due_at = 0.0 if is_standby else started + _INTERVAL_AFTER_TAKEOVER
        try:
            connection = self._connect()
            found = poll_external(connection)
            self._note(found, started)
            if is_standby:
                self._record_state(leader_term, found)
                if started >= self._behaviour_at and topology.metadata.promotion is None:
                    self._behaviour_at = started + READ_INTERVAL
                    with contextlib.suppress(QueryError):  # a system table is locked
                        record_external_behaviour(topology, leader_term, connection, found)
                    if _lacks_privileges(found, topology.metadata):
                        self._disconnect()  # only a new session gets those that were granted meanwhile
            else:
                self._record_late_commits(leader_term, connection.endpoint, found)
        except ServerError as error:
            self._disconnect()
            topology.note_external(ExternalPoll(error=str(error)))
            if is_standby:
                self._record_state(leader_term, None)
            if isinstance(error, Refused):
                self._due_at = started + _RETRY_AFTER_REFUSAL

    def _connect(self) -> ServerConnection:
        """Return the connection. Open a new one if the settings have changed, or the reader has reached another server,
        as after a provider's failover.
        """
        seen = self._topology.observe()
        last = seen.external.found
        has_moved = seen.is_standby and last is not None and seen.reader.identity not in (None, last.identity.key)
        if seen.config.source is not self._settings or (has_moved and seen.reader.is_receiving):
            self._disconnect()
        if self._connection is None:
            self._settings = seen.config.source
            self._connection = self._session.enter_context(first_external(self._topology))
        return self._connection

    def _disconnect(self) -> None:
        self._session.close()
        self._connection = None

    def _note(self, found: External, started: float) -> None:
        last = self._topology.observe().external
        is_unchanged = last.found is not None and last.found.gtids == found.gtids
        self._lag.sample(started, found.gtids.executed)
        lag = self._lag.measure(partial(log_lacks, self._topology.state))
        quiet_since = last.quiet_since if is_unchanged else runtime.monotonic()
        self._topology.note_external(ExternalPoll(found, quiet_since=quiet_since, log_lag=lag))

    def _record_state(self, leader_term: LeaderTerm, found: External | None) -> None:
        """Record whether the cluster could take over, and the scheduled events of a source that has answered."""
        seen = self._topology.observe()
        changes = Metadata.is_ready_standby.to(standby_status(seen).ready)
        if found is not None:
            changes |= event_changes(seen, found)

        def change(old: Metadata) -> Changes:
            return changes if old.settings.standby and old.promotion is None else {}

        if self._topology.metadata.difference(change(self._topology.metadata)):
            self._topology.record(leader_term, change)

    def _record_late_commits(self, leader_term: LeaderTerm, endpoint: Address, found: External) -> None:
        """Record what the old source has and the log lacks. If it is a replica of the cluster now, that is nothing."""
        state = self._topology.state  # after the poll, so it has all that a replica can have got from it
        takeover = state.metadata.takeover
        if (
            takeover is None
            or found.gtids.executed.flavor is not state.flavor
            or found.gtids.executed == self._harmless
        ):
            return
        comparison = compare(found.gtids, state)
        late = comparison.describe_errant()
        if late and not takeover.late_gtids:
            # A follower may have served a transaction before this node has applied its commit.
            leader_term.barrier(runtime.monotonic() + _TIMEOUT)
            comparison = compare(found.gtids, self._topology.state)
            late = comparison.describe_errant()
            if late and not self._has_commits(endpoint, comparison.without_errant().executed):
                self._harmless = found.gtids.executed
                return
        late = shorten(late.replace(",", ", "), _MAX_GTIDS)
        if late == takeover.late_gtids:
            return
        if not takeover.late_gtids:
            logger.error("the old source %s has commits that the cluster lacks: %s", endpoint, late)
        self._topology.record(leader_term, partial(_with_late_commits, takeover, late))

    def _has_commits(self, endpoint: Address, common: ExecutedSet) -> bool:
        """Return whether the old source has committed more than heartbeats. Those that were read once are skipped, as
        it may have purged them by now.
        """
        since = common if self._harmless is None else common.union(self._harmless)
        try:
            with connect_external(self._topology, endpoint) as connection:
                return has_commits_after(connection, since)
        except ServerError as error:
            logger.info("cannot read the last transactions of %s: %s", endpoint, error)
            return True


def _lacks_privileges(found: External, metadata: Metadata) -> bool:
    """Return whether the standby's account cannot see all that a takeover needs to know of a plain server."""
    if not isinstance(found, ExternalServer):
        return False
    has_unread_tables = metadata.behaviour is not None and bool(metadata.behaviour.unread)
    hides_writers = found.is_read_only and found.writers is None
    return has_unread_tables or hides_writers or found.replication is Replication.UNKNOWN


def _with_late_commits(takeover: Takeover, late: str, old: Metadata) -> Changes:
    return Metadata.takeover.to(replace(takeover, late_gtids=late)) if old.takeover == takeover else {}
