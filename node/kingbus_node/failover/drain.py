"""Carries out drains. A drain is a mark on a server that is about to stop: see `dbserver.facts.drain`.

A drained source is replaced by a switchover if a candidate is ready. Every drained server is then fenced, and stays so
while it has the mark. A source without a successor remains the source: a candidate that becomes ready still replaces
it, a failover does once it has stopped, and otherwise it takes writes again after its restart.
"""

import logging
import math
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from kingbus_node.cluster.leader_term import LeaderTerm
from kingbus_node.dbserver.errors import DeadlineMissedError, Disconnected, QueryError, Refused, ServerError
from kingbus_node.dbserver.managed.base import ManagedServer
from kingbus_node.dbserver.managed.status import PolledServer
from kingbus_node.dbserver.managed.temporary_tables import (
    DRAIN_WAIT,
    OPEN_TABLES_ADVICE,
    describe_open_tables,
    pause_applier,
    resume_applier,
)
from kingbus_node.failover.choice import choose
from kingbus_node.failover.observation import Observation
from kingbus_node.failover.rejoin_decisions import why_not_clean
from kingbus_node.failover.switching.rejoin import rejoin_server
from kingbus_node.failover.topology import Topology, with_drained
from kingbus_node.ingest.switch import SourceSwitcher
from kingbus_node.store.metadata import Metadata, Promotion
from kingbus_node.util import runtime
from kingbus_node.util.addresses import Address
from kingbus_node.util.errors import CommandRejected, Rejection
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import suggest
from kingbus_node.util.waiting import polling

logger = logging.getLogger(__name__)

_CANDIDATE_WAIT: Final = 5.0
"""Seconds that a drained source keeps its clients while no candidate is ready. One may be about to be polled."""
_RETRY_AFTER: Final = 15.0
"""Seconds between a failed switchover and the next attempt. The source is fenced meanwhile."""
_READERS_WAIT: Final = 1.5
"""Seconds between a replica's leaving the route for reads and its fence. kube-proxy applies one change a second."""
_COMMAND_TIMEOUT: Final = 60.0
_UNDO_WAIT: Final = 10.0
_HOOK_TEMPORARY_TABLES_WAIT: Final = 1.0
"""Replaces `DRAIN_WAIT` after the shutdown hook has marked a replica, because that wait holds up the leader's round."""
_POLL_INTERVAL: Final = 0.05


def drain_target(seen: Observation) -> Address | None:
    """Return the candidate that can replace a drained source now, without loss and without a long pause."""
    if seen.metadata.settings.stopped or seen.poll(seen.source).lost_gtids or seen.possible_loss():
        return None  # an administrator must decide
    ready = [endpoint for endpoint in seen.promotable() if not seen.poll(endpoint).is_behind]
    return choose(seen, ready)


@dataclass(slots=True)
class _Drain:
    """This leader's progress with one server. The times are those of `time.monotonic`."""

    since: float  # for a replica, since it was last seen in the route for reads
    next_switchover: float = 0.0  # infinite from a request until the server is fenced
    is_fencing: bool = False  # it may be fenced, and still have clients
    is_done: bool = False
    has_tried_durability: bool = False
    stops_privileged: bool = False  # see `ManagedServer.fence_for_shutdown`


def _may_get_readers(seen: Observation, endpoint: Address, status: PolledServer, drain: _Drain) -> bool:
    """Return whether a load balancer may still send readers to a drained replica, whose fence would refuse them."""
    if status.access.is_fenced or status.upstream is None:
        return False
    if str(endpoint) in seen.metadata.read_route.servers:
        drain.since = runtime.monotonic()
        return True
    return runtime.monotonic() < drain.since + _READERS_WAIT


def _has_late_commits(seen: Observation, endpoint: Address, status: PolledServer) -> bool:
    """Return whether clients have tried to commit on a drained MariaDB source since it was replaced."""
    if endpoint == seen.source or status.upstream is not None or status.dialect.has_super_read_only:
        return False
    return status.semi_sync.is_enabled and (status.commits_waiting or bool(seen.errant_gtids(status)))


class Drainer:
    """One thread calls `reset`, `rejoin_returned` and `reconcile`. The commands are thread-safe."""

    def __init__(
        self, topology: Topology, switcher: SourceSwitcher, request_promotion: Callable[[LeaderTerm, Promotion], object]
    ) -> None:
        self._topology = topology
        self._switcher = switcher
        self._request_promotion = request_promotion
        self._drains: dict[Address, _Drain] = {}

    # Commands

    def drain(self, leader_term: LeaderTerm, endpoint: Address) -> None:
        """Mark a server, and wait until it can be stopped. Raises CommandRejected or ConsensusError."""
        self._mark(leader_term, endpoint, drained=True)

        def is_done(status: PolledServer) -> bool:
            drain = self._drains.get(endpoint)
            if not status.is_drained:
                raise CommandRejected(f"{endpoint} has restarted, or its drain was undone. To drain it, try again")
            return status.access.is_fenced and drain is not None and drain.is_done

        if not self._await(leader_term, endpoint, is_done, _COMMAND_TIMEOUT):
            raise CommandRejected(
                f"{endpoint} is not fenced yet, so applications may still be using it",
                Rejection.TIMED_OUT,
                advice=Message("Before you stop it, see ", suggest("source primary")),
            )

    def undo(self, leader_term: LeaderTerm, endpoint: Address) -> bool:
        """Remove a server's mark, and return whether it is unfenced in time. Raises as `drain` does."""
        self._mark(leader_term, endpoint, drained=False)
        return self._await(leader_term, endpoint, lambda status: not status.access.is_fenced, _UNDO_WAIT)

    def _mark(self, leader_term: LeaderTerm, endpoint: Address, *, drained: bool) -> None:
        try:
            with self._topology.connect_for_changes(endpoint) as server:
                if not drained and endpoint == self._topology.source():
                    status = server.poll()
                    if status.is_drained and status.access.is_fenced:  # perhaps by the hook, and unseen so far
                        self._topology.record(leader_term, Metadata.writable.to(False))
                if endpoint != self._topology.source():
                    self._prepare_applier(endpoint, server, drained=drained)
                server.set_drained(self._topology.deadline(), drained=drained)
        except ServerError as error:
            raise CommandRejected(f"the leader cannot change {endpoint}", Rejection.UNAVAILABLE, cause=error) from error

    def _prepare_applier(self, endpoint: Address, server: ManagedServer, *, drained: bool) -> None:
        """Get a replica's applier ready for a restart, or undo that. Raises CommandRejected."""
        if not drained:
            if server.is_drained():
                resume_applier(server, self._topology.deadline)
        elif not pause_applier(server, self._topology.deadline, DRAIN_WAIT):
            raise CommandRejected(describe_open_tables(endpoint), advice=OPEN_TABLES_ADVICE)

    def _await(
        self, leader_term: LeaderTerm, endpoint: Address, condition: Callable[[PolledServer], bool], seconds: float
    ) -> bool:
        for _ in polling(seconds, _POLL_INTERVAL):
            leader_term.check()
            status = self._topology.observe().status(endpoint)
            if status is not None and condition(status):
                return True
        return False

    # The leader's rounds, while no promotion is running

    def reset(self) -> None:
        """Forget all progress, because other leaders may have acted since."""
        self._drains = {}

    def reconcile(self, leader_term: LeaderTerm) -> None:
        """Take the next step for each drained server. Raises CommandRejected."""
        seen = self._topology.observe()
        problems = []
        for endpoint in seen.polls:
            if (status := seen.status(endpoint)) is None:
                continue
            if not status.is_drained:
                self._drains.pop(endpoint, None)
                continue
            drain = self._drains.setdefault(endpoint, _Drain(runtime.monotonic()))
            try:
                if not drain.has_tried_durability:
                    self._make_durable(endpoint, status)
                    drain.has_tried_durability = True
                if endpoint == seen.source:
                    must_wait = self._hand_over(leader_term, seen, status, drain)
                else:
                    must_wait = _may_get_readers(seen, endpoint, status, drain)
                if not must_wait:
                    self._fence(leader_term, endpoint, status, drain)
            except ServerError as error:  # continue with the remaining servers
                problems.append(f"cannot fence {endpoint}, which is drained: {error}")
        if problems:
            raise CommandRejected("; ".join(problems))

    def _make_durable(self, endpoint: Address, status: PolledServer) -> None:
        """Let a drained server survive a crash, because its next restart raises no doubt: see `doubts.lossy_boots`."""
        # A source that loses the end of its binlog is noticed by its GTIDs.
        must_sync_binlog = not status.syncs_binlog and status.upstream is not None and not status.commits_waiting
        if not status.has_lossy_flush and not must_sync_binlog:
            return
        with self._topology.connect(endpoint) as server:
            try:
                if status.has_lossy_flush:
                    server.flush_commits(self._topology.deadline(), persist=False)
                if must_sync_binlog:  # last, because MariaDB refuses it without BINLOG ADMIN
                    server.sync_binlog(self._topology.deadline())
            except (QueryError, Refused) as error:
                logger.warning("cannot make %s durable for its shutdown: %s", endpoint, error)

    def _hand_over(self, leader_term: LeaderTerm, seen: Observation, status: PolledServer, drain: _Drain) -> bool:
        """Request a switchover from the drained source, if possible. Return whether fencing should wait for that."""
        source = seen.source
        now = runtime.monotonic()
        if str(source) not in seen.metadata.drained:
            self._topology.record(leader_term, lambda metadata: with_drained(metadata, source))
        if now < drain.next_switchover:
            return False
        if (target := drain_target(seen)) is None:
            return bool(seen.candidates()) and not status.access.is_fenced and now < drain.since + _CANDIDATE_WAIT
        logger.warning("%s is drained: switching over to %s", source, target)
        drain.is_done = False
        self._request_promotion(leader_term, Promotion(0, str(target), str(source)))
        drain.next_switchover = math.inf
        return True

    def _fence(self, leader_term: LeaderTerm, endpoint: Address, status: PolledServer, drain: _Drain) -> None:
        is_routed = endpoint == self._topology.source() and self._topology.metadata.writable is not False
        is_passed = not drain.stops_privileged and _has_late_commits(self._topology.observe(), endpoint, status)
        is_new_replica = status.upstream is not None and not drain.is_done  # it may have been fenced before
        if is_routed or is_passed or is_new_replica or drain.is_fencing or not status.access.is_fenced:
            with self._topology.connect(endpoint) as server:
                seen, status = self._topology.observe_again(leader_term, endpoint, server)
                if not status.is_drained:
                    return
                self._topology.record_startup(leader_term, endpoint, status)
                if endpoint == seen.source:
                    self._topology.record(leader_term, Metadata.writable.to(False))
                logger.warning("fencing %s: it is drained", endpoint)
                with self._topology.changing(endpoint):
                    drain.is_fencing = True
                    if status.upstream is not None:  # first, because the hook takes the fence as leave to stop
                        self._prepare_replica(endpoint, server)
                    if _has_late_commits(seen, endpoint, status):
                        server.fence_for_shutdown(self._topology.deadline())
                        drain.stops_privileged = True
                    else:
                        server.fence(self._topology.deadline())
        drain.is_fencing = False
        drain.is_done = True
        drain.next_switchover = min(drain.next_switchover, runtime.monotonic() + _RETRY_AFTER)

    def _prepare_replica(self, endpoint: Address, server: ManagedServer) -> None:
        """Keep a drained replica from losing temporary tables when it stops. A refusal does not delay its fence."""
        try:
            if not pause_applier(server, self._topology.deadline, _HOOK_TEMPORARY_TABLES_WAIT):
                logger.warning("%s is about to stop with replicated temporary tables, and may need a rebuild", endpoint)
        except (QueryError, Refused) as error:
            logger.warning("cannot prepare %s for its shutdown: %s", endpoint, error)

    def rejoin_returned(self, leader_term: LeaderTerm) -> None:
        """Make a source that was drained and replaced a replica, once its mark is gone. A refusal is not retried."""
        for name in self._topology.metadata.drained:
            seen = self._topology.observe()
            endpoint = Address.parse(name)
            if endpoint in self._topology.settings().servers:  # otherwise it is retired
                status = seen.status(endpoint)
                if status is None or status.is_drained:
                    continue
                if seen.is_handed_over_source(endpoint, status):
                    continue  # the cluster has handed over, and the other one has not taken over yet
                if endpoint != seen.source and status.upstream is None and seen.needs_fencing(endpoint, status):
                    if why := why_not_clean(seen, endpoint, status):  # it may have come back with another disk
                        logger.warning("the drain of %s has ended, but it needs a rewind: %s", endpoint, why)
                    else:
                        self._rejoin(leader_term, endpoint)
            others = [other for other in self._topology.metadata.drained if other != name]
            self._topology.record(leader_term, Metadata.drained.to(others))

    def _rejoin(self, leader_term: LeaderTerm, endpoint: Address) -> None:
        logger.info("the drain of %s has ended: making it a replica", endpoint)
        with self._switcher.lock.hold(f"{endpoint} is being made a replica"):
            try:
                with self._topology.connect_for_changes(endpoint) as server:
                    rejoin_server(self._topology, leader_term, endpoint, server)
            except Disconnected, DeadlineMissedError:
                raise
            except (ServerError, CommandRejected) as error:
                logger.warning("%s remains to be done: %s", suggest("source rejoin", endpoint), error)
