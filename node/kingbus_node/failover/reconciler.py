"""Reconciles the managed servers while no promotion is running, by carrying out `failover.decisions`.

The routine polls only tell that a server needs attention. Before it is changed, it is polled again, and the decision is
made again from that observation.
"""

import contextlib
import logging

from kingbus_node.cluster.leader_term import LeaderTerm
from kingbus_node.dbserver.errors import ServerError
from kingbus_node.dbserver.managed.base import ManagedServer
from kingbus_node.dbserver.managed.status import PolledServer
from kingbus_node.failover.decisions import (
    SourceAction,
    SourceDecision,
    decide_source,
    protected_servers,
    skipping_replicas,
)
from kingbus_node.failover.fenced_writes import FencedWrites
from kingbus_node.failover.observation import Observation
from kingbus_node.failover.protection import is_repointing
from kingbus_node.failover.replica_decisions import ReplicaAction, decide_replica
from kingbus_node.failover.restarts import start_changes
from kingbus_node.failover.state import event_metadata
from kingbus_node.failover.switching.promotion import Progress, PromotionRunner
from kingbus_node.failover.switching.repoint import Repointer, holds_up_failover
from kingbus_node.failover.topology import Topology, with_known_source
from kingbus_node.ingest.manager import IngestManager
from kingbus_node.store.metadata import Metadata, Writable
from kingbus_node.util import runtime
from kingbus_node.util.addresses import Address
from kingbus_node.util.errors import CommandRejected

logger = logging.getLogger(__name__)


class TopologyReconciler:
    """Keeps the source writable and the other servers read-only or fenced. One thread calls its methods in a loop."""

    def __init__(self, topology: Topology, ingest: IngestManager, runner: PromotionRunner) -> None:
        self._topology = topology
        self._ingest = ingest
        self._runner = runner
        self._repointer = Repointer(topology)
        self._unacknowledged = "", 0  # the source, and its count of unacknowledged commits at the last poll
        self._fencing: set[Address] = set()  # servers that were fenced, but may still have clients
        self._fenced_writes = FencedWrites()

    def reconcile_source(self, leader_term: LeaderTerm) -> None:
        """Keep the source writable, or fence it. Raises CommandRejected for what an administrator must solve."""
        seen = self._topology.observe()
        source = seen.source
        decision = decide_source(seen)
        if (status := seen.status(source)) is None:
            return
        self._topology.record_startup(leader_term, source, status)
        if decision.takes_writes:
            changes = Metadata.writable.to(Writable(str(source))) | event_metadata(status)
            if (poll := seen.poll(source).behaviour) is not None:
                changes |= Metadata.behaviour.to(poll.behaviour)
            known = seen.metadata.writable  # the route may be withdrawn meanwhile
            self._topology.record(
                leader_term,
                lambda old: changes | with_known_source(old, source, status) if old.writable == known else {},
            )
        if decision.action is not None:
            with self._topology.connect(source) as server:
                decision = self._correct_source(leader_term, source, server)
        if decision.problem:
            raise CommandRejected(decision.problem)

    def _correct_source(self, leader_term: LeaderTerm, source: Address, server: ManagedServer) -> SourceDecision:
        seen, status = self._topology.observe_again(leader_term, source, server)
        decision = decide_source(seen) if seen.source == source else SourceDecision()
        if decision.action is None:
            logger.info("leaving %s as it is: a second poll shows that it needs no change", source)
            return decision
        self._topology.record_startup(leader_term, source, status)
        with self._topology.changing(source):
            if decision.action is SourceAction.WITHDRAW_ROUTE:
                self._topology.withdraw_route(leader_term, source)
            elif decision.action is SourceAction.FENCE:
                self._topology.record(leader_term, Metadata.writable.to(False))
                server.fence(self._topology.deadline())
                server.stop_writes(self._topology.deadline())
            elif decision.action is SourceAction.ENFORCE_SEMI_SYNC:
                logger.info("enabling semi-sync on %s: its commits will wait for this cluster", source)
                self._end_protection(leader_term, seen)  # until the log has the earlier, unacknowledged commits
                server.enable_semi_sync(self._topology.deadline())
                self._ingest.resume()  # reconnect as a semi-sync replica
            else:
                logger.info("%s is not writable; making it writable once the cluster has all its transactions", source)
                if not status.commits_waiting:  # they could hold a table's lock
                    _load_cascades(source, server)
                self._runner.make_writable(leader_term, source, Progress())
        return decision

    def reconcile_replicas(self, leader_term: LeaderTerm) -> None:
        """Keep the other servers read-only and on a working node, and fence former sources that are not replicas."""
        seen = self._topology.observe()
        problems = []
        for endpoint in seen.polls:
            try:
                if decide_replica(seen, endpoint, may_have_clients=endpoint in self._fencing) is not None:
                    with self._topology.connect(endpoint) as server:
                        self._correct_replica(leader_term, endpoint, server)
                elif self._fenced_writes.keep_coming(seen, endpoint, runtime.monotonic()):
                    self._hold_commits(leader_term, endpoint)
            except ServerError as error:  # continue with the remaining servers
                problems.append((endpoint, f"{endpoint}: {error}"))
        seen = self._topology.observe()
        for endpoint in seen.polls:
            if (status := seen.status(endpoint)) is not None:
                with contextlib.suppress(CommandRejected):  # the failure is reported until it is over
                    self._repointer.check(
                        leader_term, seen, endpoint, status, urgent=seen.poll(seen.source).failed or seen.is_stalled
                    )
            if failure := self._topology.repoint_failure(endpoint):
                problems.append((endpoint, failure))
        # These problems end the protection, for which a read replica does not count. Its own status shows its state.
        if texts := [text for endpoint, text in problems if not seen.is_reads_only(endpoint)]:
            raise CommandRejected("; ".join(texts))

    def repoint_for_failover(self, leader_term: LeaderTerm) -> None:
        """Repoint the candidates that have lost their node together with the source. Raises CommandRejected.

        A new leader may do this at once. It changes no access mode, and a former leader records a promotion or a
        repointing before it sends a statement for it.
        """
        seen = self._topology.observe()
        if not seen.is_managed or seen.metadata.promotion is not None or seen.metadata.awaits_source:
            return
        for endpoint in seen.polls:
            if (status := seen.status(endpoint)) is None or is_repointing(endpoint, seen.state):
                continue
            if seen.is_stranded(endpoint, status) and holds_up_failover(seen, endpoint):
                self._repointer.check(leader_term, seen, endpoint, status, urgent=False)

    def _correct_replica(self, leader_term: LeaderTerm, endpoint: Address, server: ManagedServer) -> None:
        seen, status = self._topology.observe_again(leader_term, endpoint, server)
        decision = decide_replica(seen, endpoint, may_have_clients=endpoint in self._fencing)
        if decision is None:
            return
        self._topology.record_startup(leader_term, endpoint, status)
        with self._topology.changing(endpoint):
            if decision.disable_semi_sync:
                logger.info("restoring %s as a replica after an unfinished promotion", endpoint)
                server.disable_semi_sync(self._topology.deadline())
            if decision.start_replication:
                server.start_replication(self._topology.deadline())
            if decision.action is ReplicaAction.FENCE:
                logger.warning("fencing %s: it is neither the source nor a replica of the cluster", endpoint)
                self._fencing.add(endpoint)
                server.fence(self._topology.deadline())
            self._fencing.discard(endpoint)
            if decision.action is ReplicaAction.MAKE_READ_ONLY:
                server.set_read_only(self._topology.deadline())
                if not seen.awaits_xa(endpoint):
                    server.unfence(self._topology.deadline())
            else:
                server.stop_writes(self._topology.deadline())

    def _hold_commits(self, leader_term: LeaderTerm, endpoint: Address) -> None:
        """Make the commits on a fenced server wait for an acknowledgement, which never comes."""
        with self._topology.connect_for_changes(endpoint) as server:
            seen, status = self._topology.observe_again(leader_term, endpoint, server)
            if not self._fenced_writes.keep_coming(seen, endpoint, runtime.monotonic()):
                return
            logger.warning("enabling semi-sync on %s: privileged clients keep writing to it, past its fence", endpoint)
            if status.upstream is not None:  # its applier would wait too
                server.stop_replication(self._topology.deadline())
            server.enable_semi_sync(self._topology.deadline())

    def record_polls(self, leader_term: LeaderTerm) -> None:
        """Save in the cluster metadata what later polls may not show, such as a server's startup settings."""
        seen = self._topology.observe()
        for endpoint, poll in seen.polls.items():
            if poll.current is not None:
                self._topology.record_startup(leader_term, endpoint, poll.current)
        if (status := seen.status(seen.source)) is not None and not seen.why_not_source():
            self._record_start(leader_term, seen, status)
        if skipping := skipping_replicas(seen):
            self._topology.record(
                leader_term, lambda old: Metadata.skipped.to([*dict.fromkeys([*old.skipped, *skipping])])
            )
        if not seen.metadata.awaits_source:  # a restore's channel has this cluster's server_uuid
            self._topology.record_upstreams(leader_term, seen.working_upstreams())

    def _record_start(self, leader_term: LeaderTerm, seen: Observation, status: PolledServer) -> None:
        if changes := seen.metadata.difference(start_changes(seen.source, status, seen.metadata)):
            self._topology.record(leader_term, changes)

    def _end_protection(self, leader_term: LeaderTerm, seen: Observation) -> None:
        others = [name for name in seen.metadata.protected if name != str(seen.source)]
        self._topology.record(leader_term, Metadata.protected.to(others))

    def record_protection(self, leader_term: LeaderTerm) -> None:
        seen = self._topology.observe()
        if seen.was_last_seen_at_risk and str(seen.source) in seen.metadata.protected:
            self._end_protection(leader_term, seen)
        status = seen.status(seen.source)
        if status is None or seen.why_not_source():
            return  # keep the state from when it was last reachable
        last_source, last_count = self._unacknowledged
        self._unacknowledged = str(seen.source), status.semi_sync.unacknowledged
        has_lapsed = last_source == str(seen.source) and status.semi_sync.unacknowledged > last_count
        protected = protected_servers(seen, status, has_lapsed=has_lapsed)
        self._topology.record(leader_term, Metadata.protected.to(protected))


def _load_cascades(source: Address, server: ManagedServer) -> None:
    """Load the foreign keys of a source that may have restarted, since its clients will all write at once.

    A source with too many tables for the timeout must not stay closed, so a failure is only logged.
    """
    try:
        server.load_cascades()
    except ServerError as error:
        logger.warning("opening %s before it has loaded all its foreign keys: %s", source, error)
