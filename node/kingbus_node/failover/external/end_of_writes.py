"""The steps of a takeover that stand in for fencing the old source. `failover.external.standby` has the rules."""

from dataclasses import dataclass
from typing import Final

from kingbus_node.cluster.leader_term import LeaderTerm
from kingbus_node.dbserver.client.connection import ServerConnection
from kingbus_node.dbserver.errors import ServerError, Unanswered
from kingbus_node.dbserver.external_source import External, ExternalServer, has_commits_after
from kingbus_node.failover.external.external_watch import first_external, poll_external, record_external_behaviour
from kingbus_node.failover.external.standby import (
    QUIET_SECONDS,
    describe_unreachable,
    event_changes,
    may_take_source_back,
    read_only_statement,
    refuses_all_writes,
    why_writes_go_on,
)
from kingbus_node.failover.topology import Topology
from kingbus_node.store.metadata import Promotion
from kingbus_node.util import runtime
from kingbus_node.util.errors import CommandRejected
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import suggest
from kingbus_node.util.waiting import polling, wait_until

_ARRIVAL_TIMEOUT: Final = 10.0
_POLL_INTERVAL: Final = 0.005
_FRESH_TIMEOUT: Final = 5.0
_FRESH_INTERVAL: Final = 0.05


@dataclass(frozen=True, slots=True)
class EndOfWrites:
    """The old source as it was found without writes. Methods raise CommandRejected."""

    topology: Topology
    request: Promotion
    found: External
    quiet_since: float
    started: float  # the log had the promotion by then. Like `quiet_since`, it is a `time.monotonic`

    @classmethod
    def find(cls, topology: Topology, leader_term: LeaderTerm, request: Promotion) -> EndOfWrites | None:
        """Ask the old source now. Return None if it cannot be reached, and the user has accepted the loss."""
        started = runtime.monotonic()
        watched = topology.observe().external
        try:
            with first_external(topology) as connection:
                found = poll_external(connection, in_takeover=True)
                record_external_behaviour(topology, leader_term, connection, found)
        except ServerError as error:
            _refuse_unless_lost(topology, request, error)
            return None
        seen = topology.observe()
        if why := why_writes_go_on(seen, found, application_stopped=request.application_stopped):
            raise CommandRejected(why)
        topology.record(leader_term, event_changes(seen, found))
        is_unchanged = watched.found is not None and watched.found.gtids == found.gtids
        return cls(topology, request, found, watched.quiet_since if is_unchanged else runtime.monotonic(), started)

    def await_last_commit(self) -> None:
        """Wait until the log has all of the old source's commits, and that has been quiet for long enough."""
        topology = self.topology
        wait_until(lambda: not topology.observe().errant_among(self.found.gtids), _ARRIVAL_TIMEOUT, _POLL_INTERVAL)
        seen = topology.observe()
        if (missing := seen.errant_among(self.found.gtids)) and (
            seen.reader.is_receiving or not self.request.accept_loss
        ):
            advice = Message("If the cluster is behind, try again. Otherwise, ", suggest("source show"), " says why")
            raise CommandRejected(f"the last commits of {seen.source} have not arrived", cause=missing, advice=advice)
        if not refuses_all_writes(seen, self.found):
            runtime.sleep(max(0.0, self.quiet_since + QUIET_SECONDS - runtime.monotonic()))

    def confirm(self) -> bool:
        """Ask the old source again, just before the switch, whether it has stayed without writes.

        Return False if the user has accepted a loss, and there may be one.
        """
        topology = self.topology
        seen = topology.observe()
        try:
            with first_external(topology) as connection:
                now = self._poll_afresh(connection)
                if why := why_writes_go_on(seen, now, application_stopped=self.request.application_stopped):
                    raise CommandRejected(why)
                before = self.found.gtids.executed
                if may_take_source_back(seen):  # it may still be applying the log
                    has_written = seen.errant_among(now.gtids) != seen.errant_among(self.found.gtids)
                else:
                    has_written = now.gtids.executed != before and has_commits_after(connection, before)
        except ServerError as error:
            if self.request.accept_loss:
                return False
            raise CommandRejected(describe_unreachable(seen, error)) from error
        if has_written:
            raise CommandRejected(
                f"{seen.source} still takes writes",
                cause=f"it has just committed {now.gtids.executed.beyond(before)}",
                advice="Stop the clients that write there, also those of administrators, and run SET GLOBAL "
                f"event_scheduler = OFF and {read_only_statement(seen)} there. Then try again",
            )
        return not seen.errant_among(self.found.gtids)

    def _poll_afresh(self, connection: ServerConnection) -> External:
        """Poll until the answer is from after the takeover began. A cluster's node may be behind its quorum.

        Raises Unanswered if it stays behind.
        """
        for _ in polling(_FRESH_TIMEOUT, _FRESH_INTERVAL):
            asked = runtime.monotonic()
            found = poll_external(connection, in_takeover=True)
            if isinstance(found, ExternalServer) or self.request.application_stopped:
                return found
            if found.role.age is not None and asked - found.role.age >= self.started:
                return found
        raise Unanswered(f"the node {connection.endpoint} does not show that it is caught up with its cluster")


def _refuse_unless_lost(topology: Topology, request: Promotion, error: ServerError) -> None:
    seen = topology.observe()
    if not request.accept_loss:
        raise CommandRejected(describe_unreachable(seen, error)) from error
    if seen.reader.is_receiving:
        raise CommandRejected(
            f"{seen.source} still sends its binlog, so it may be taking writes",
            cause=f"a new login fails: {error}",
            advice=Message("Repair the login. If you have stopped all writes there, run ", suggest("source stop")),
        ) from error
