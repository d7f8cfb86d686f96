"""Reconciles the managed servers while no promotion is running. `failover.controller` has the rules.
Enforces each server's access mode, saves short-lived observations in the cluster metadata, and starts an automatic
failover when no node can reach the source. That also applies to a new source that is not writable yet.
"""

from __future__ import annotations

import contextlib
import logging
import time
from collections.abc import Callable
from typing import Final

from kingbus_node.binlog.constants import Flavor
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.cluster import rpc
from kingbus_node.cluster.cluster import Cluster
from kingbus_node.cluster.leader_term import LeaderTerm
from kingbus_node.failover.monitor import LastPoll
from kingbus_node.failover.promotion import Progress, PromotionRunner
from kingbus_node.failover.protection import is_repointing, why_starts_unfenced
from kingbus_node.failover.repoint import Repointer
from kingbus_node.failover.server.status import AccessMode, ServerStatus
from kingbus_node.failover.state import event_metadata
from kingbus_node.failover.topology import Topology
from kingbus_node.ingest.manager import IngestManager
from kingbus_node.source.errors import Refused, SourceError
from kingbus_node.source.metadata import source_identity
from kingbus_node.source.status import SourceState
from kingbus_node.store.metadata import Metadata, Promotion, Writable
from kingbus_node.util.addresses import Address
from kingbus_node.util.errors import CommandRejected

logger = logging.getLogger(__name__)

_COMMIT_DELAY: Final = 0.02
"""Seconds that this node may need to learn of the commit of a transaction that a replica has already received."""
_TRANSFER_TIMEOUT: Final = 10.0
_REACH_RPC: Final = "reach"
_REACH_TIMEOUT: Final = 5.0


class TopologyReconciler:
    """Keeps the source writable and the other servers read-only or fenced. One thread calls its methods in a loop."""

    def __init__(
        self,
        topology: Topology,
        cluster: Cluster,
        ingest: IngestManager,
        runner: PromotionRunner,
        request_promotion: Callable[[LeaderTerm, Promotion], object],
    ) -> None:
        self._topology = topology
        self._cluster = cluster
        self._ingest = ingest
        self._runner = runner
        self._repointer = Repointer(topology)
        self._request_promotion = request_promotion
        self._unacknowledged = "", 0  # the source, and its count of unacknowledged commits at the last poll
        self._fencing: set[Address] = set()  # servers that were fenced, but may still have clients
        rpc.register(cluster, _REACH_RPC, self._handle_reach)

    def reconcile_source(self, leader_term: LeaderTerm) -> None:
        """Reconcile the source. After a restart it is fenced: make it writable once the log has caught up with it."""
        source = self._topology.source()
        status = self._topology.status(source)
        if status is None:
            return
        self._topology.record_startup(leader_term, source, status)
        writable = self._topology.metadata.writable
        if writable is False and self._topology.metadata.settings.stopped:
            text = f"applications are not routed to {source} while replication from it is stopped"
            raise CommandRejected(f"{text}. If it is still the source, run `kingbus source start`")
        was_writable = writable == Writable(str(source))  # and not marked as closing by a switchover
        if lost := self._lost_gtids(source, status):
            if status.access_mode is not AccessMode.FENCED:
                self._topology.record(leader_term, Metadata.writable.to(False))
                with self._topology.connect_for_changes(source) as connection:
                    connection.fence(self._topology.deadline())
                    connection.stop_writes(self._topology.deadline())
            text = f"{source} has lost transactions that it sent to the cluster (restored from a backup?): {lost}"
            raise CommandRejected(f"{text}. It is fenced: run `kingbus source promote`")
        if status.access_mode is AccessMode.READ_WRITE:
            changes = Metadata.writable.to(Writable(str(source))) | self._topology.server_ids_with(status)
            self._topology.record(leader_term, changes | event_metadata(status))
            if not status.semi_sync_enforced and self._ingest.status().state is SourceState.CONNECTED:
                logger.info("enabling semi-sync on %s: its commits will wait for this cluster", source)
                unprotected = Metadata.protected.to(
                    [at for at in self._topology.metadata.protected if at != str(source)]
                )
                self._topology.record(leader_term, unprotected)  # until the log has the earlier, unacknowledged commits
                with self._topology.connect_for_changes(source) as connection:
                    connection.enable_semi_sync(self._topology.deadline())
                self._ingest.resume()  # reconnect as a semi-sync replica
        elif status.upstream is not None and str(source) not in self._topology.metadata.next_sources:
            raise CommandRejected(f"not making the source {source} writable, because it is configured as a replica")
        elif was_writable and status.mode_changed:
            raise CommandRejected(f"{source} was fenced or made read-only outside Kingbus: undo that, or restart it")
        else:
            logger.info("%s is not writable; making it writable once the cluster has all its transactions", source)
            self._runner.make_writable(leader_term, source, Progress())

    def _lost_gtids(self, source: Address, status: ServerStatus) -> str:
        """Return the GTIDs that the source has lost, as text: those it lacks that the log had before its last poll."""
        poll = self._topology.polls.get(source)
        log_gtids = None if poll is None else self._topology.gtids_before(poll.at)
        accepted = self._topology.metadata.settings.accept_missing
        if log_gtids is None or accepted:  # an administrator has accepted the missing transactions
            return ""
        return status.lost_gtids(log_gtids)

    def reconcile_replicas(self, leader_term: LeaderTerm) -> None:
        """Keep the other servers read-only and on a working node, and fence former sources that are not replicas."""
        source, problems = self._topology.source(), []
        for endpoint, poll in self._topology.polls.items():
            status = poll.current
            if endpoint != source and status is not None and not self._has_correct_mode(endpoint, status):
                try:
                    self._correct_access_mode(leader_term, endpoint)
                except SourceError as error:  # continue with the remaining servers
                    problems.append(f"{endpoint}: {error}")
        is_source_down = self._topology.polls.get(source, LastPoll()).failed
        for endpoint in self._topology.polls:
            if (status := self._topology.status(endpoint)) is not None:
                with contextlib.suppress(CommandRejected):  # the failure is reported until it is over
                    self._repointer.check(leader_term, endpoint, status, urgent=is_source_down)
            if failure := self._topology.repoint_failures.get(endpoint):
                problems.append(failure)
        if problems:
            raise CommandRejected("; ".join(problems))

    def _correct_access_mode(self, leader_term: LeaderTerm, endpoint: Address) -> None:
        with self._topology.connect_for_changes(endpoint) as server:
            status = server.poll()
            self._topology.record_startup(leader_term, endpoint, status)
            time.sleep(_COMMIT_DELAY)  # a replica may have a transaction that is about to commit here
            leader_term.check()
            if self._has_correct_mode(endpoint, status):
                return
            if self._is_left_over(endpoint, status):
                logger.info("restoring %s as a replica after an unfinished promotion", endpoint)
                server.disable_semi_sync(self._topology.deadline())
                if self._needs_restart(endpoint):
                    server.start_replication(self._topology.deadline())
            if self._topology.needs_fencing(endpoint, status):
                if status.access_mode is not AccessMode.FENCED or endpoint in self._fencing:
                    logger.warning("fencing %s: it is neither the source nor a replica of the cluster", endpoint)
                    self._fencing.add(endpoint)
                    server.fence(self._topology.deadline())
                    self._fencing.discard(endpoint)
                server.stop_writes(self._topology.deadline())
                return
            self._fencing.discard(endpoint)
            server.set_read_only(self._topology.deadline())
            server.unfence(self._topology.deadline())

    def _has_correct_mode(self, endpoint: Address, status: ServerStatus) -> bool:
        if endpoint in self._fencing:
            return False
        if status.identity == source_identity(self._topology.state):
            return True  # it may be the source under another name
        if status.unfinished and status.read_only:
            return True  # fencing would kill the command's session, and unfencing would show half of its work
        if self._topology.needs_fencing(endpoint, status):
            return (
                status.access_mode is AccessMode.FENCED
                and not status.scheduler_on
                and (status.read_only or status.commits_waiting)
            )
        if status.upstream is None or not self._topology.may_change(endpoint, status):
            return True
        if self._is_left_over(endpoint, status):
            return False
        stays_fenced = self._topology.is_detached(status) or bool(status.upstream.problem)
        return status.access_mode is AccessMode.READ_ONLY or (status.access_mode is AccessMode.FENCED and stays_fenced)

    def _is_left_over(self, endpoint: Address, status: ServerStatus) -> bool:
        """Return whether a replica is left over from an unfinished promotion, rather than stopped by hand."""
        if status.upstream is None:
            return False
        return status.semi_sync or (not status.upstream.running and self._needs_restart(endpoint))

    def _needs_restart(self, endpoint: Address) -> bool:
        """Return whether a promotion may have stopped this replica, and has not left it to the `Repointer`."""
        return str(endpoint) in self._topology.metadata.protected and not is_repointing(endpoint, self._topology.state)

    def record_polls(self, leader_term: LeaderTerm) -> None:
        """Save in the cluster metadata what later polls may not show, such as a server's startup settings."""
        source, skipped = self._topology.source(), [*self._topology.metadata.skipped]
        source_status = self._topology.status(source)
        for endpoint, poll in self._topology.polls.items():
            status = poll.current
            if status is None:
                continue
            self._topology.record_startup(leader_term, endpoint, status)
            if (
                status.flavor is Flavor.MARIADB
                and endpoint != source
                and status.upstream is not None
                and source_status is not None
                and status.server_id == source_status.server_id
                and str(endpoint) not in skipped
            ):
                skipped.append(str(endpoint))
        self._topology.record(leader_term, Metadata.skipped.to(skipped))
        self._topology.record_upstreams(leader_term, self._topology.working_upstreams())

    def record_protection(self, leader_term: LeaderTerm) -> None:
        source = self._topology.source()
        status = self._topology.status(source)
        protected = self._topology.metadata.protected
        if status is None:
            return  # keep the state from when it was last reachable
        last_source, last_count = self._unacknowledged
        self._unacknowledged = str(source), status.unacknowledged
        has_lapsed = last_source == str(source) and status.unacknowledged > last_count  # between two polls
        was_protected = str(source) in protected and not has_lapsed
        unfenced = why_starts_unfenced(source, status, self._topology.state)
        safe = (
            not status.risks
            and not unfenced
            and (was_protected or (self._topology.is_acknowledging(source) and not self._topology.errant_gtids(status)))
        )
        kept = [name for name in protected if name != str(source) and self._is_stopped(Address.parse(name))]
        self._topology.record(leader_term, Metadata.protected.to([str(source), *kept] if safe else kept))

    def _is_stopped(self, endpoint: Address) -> bool:
        """Return whether a candidate's replication may still be stopped by an unfinished promotion."""
        status = self._topology.status(endpoint)
        return status is None or (status.upstream is not None and not status.upstream.running)

    def fail_over_if_down(self, leader_term: LeaderTerm) -> None:
        """Start an automatic failover if neither the nodes nor the best candidate can reach the source."""
        source, failover = self._topology.source(), self._topology.config.source.failover
        poll = self._topology.polls.get(source)
        if poll is None or poll.age < failover.after or self._ingest.status().state is SourceState.CONNECTED:
            return
        down = f"{source} has been unreachable for {poll.age:.0f} s"
        if self._topology.state.flavor is not Flavor.MYSQL:
            raise CommandRejected(f"{down}. Automatic failover needs MySQL: run `kingbus source promote`")
        self._topology.require_gtids()
        if not self._topology.is_protected():
            text = f"{down}, and was not protected: to fail over anyway, run `kingbus source promote --accept-loss`"
            raise CommandRejected(text)
        target = self._best_candidate()
        if target is None and self._topology.awaits_repointing():
            return
        if target is None:
            raise CommandRejected(f"{down}, and no candidate can be promoted")
        reached, unanswered = self._ask_voters(source)
        if reached is not None:
            logger.warning("%s, but node %s reaches it: transferring the leadership there", down, reached)
            self._cluster.transfer(reached, time.monotonic() + _TRANSFER_TIMEOUT)
            return
        if unanswered:
            raise CommandRejected(f"{down}, but no other node confirms that: not failing over")
        with self._topology.connect(target) as server:
            if server.reaches(source):
                raise CommandRejected(f"{down} from the cluster, but {target} reaches it: check the network")
        logger.warning("%s from all nodes and from %s: starting automatic failover to that candidate", down, target)
        self._request_promotion(leader_term, Promotion(0, str(target), str(source), automatic=True))

    def _best_candidate(self) -> Address | None:
        """Return the promotable candidate that has applied the most of the log."""
        promotable = [Address.parse(c.server) for c in self._topology.candidates() if c.able]
        log_gtids = self._topology.state.executed

        def missing_count(endpoint: Address) -> int:
            status = self._topology.status(endpoint)
            if status is None or not isinstance(log_gtids, GtidSet) or not isinstance(status.executed, GtidSet):
                return 0
            return (log_gtids - status.executed).count

        return min(promotable, key=missing_count, default=None)

    def _ask_voters(self, source: Address) -> tuple[str | None, bool]:
        """Ask the other voters whether they reach the source. Return the name of one that does, if any, and whether
        none of them answered. Raises CommandRejected if the server responds but refuses the login.
        """
        unanswered, address = True, self._cluster.address
        for member in (m for m in self._cluster.members() if m.address != address and m.role == "voter"):
            with contextlib.suppress(rpc.RpcError):
                response = rpc.call(self._cluster, member, _REACH_RPC, str(source), _REACH_TIMEOUT)
                if response is True:
                    return member.name, False
                if isinstance(response, str):
                    text = f"{source} refuses the login: {response}. If it was replaced, run `kingbus source promote`"
                    raise CommandRejected(text)
                unanswered = unanswered and response is not False
        return None, unanswered

    def _handle_reach(self, request: object) -> object:
        """Tell the leader whether this node reaches the source: a bool, a login error, or None if it is unmanaged."""
        servers = {str(address): address for address in self._topology.settings().servers}
        endpoint = servers.get(str(request))
        if endpoint is None:
            return None
        try:
            with self._topology.connect(endpoint) as server:
                return server.poll().identity == source_identity(self._topology.state)
        except Refused as error:
            return str(error)
        except SourceError:
            return False
