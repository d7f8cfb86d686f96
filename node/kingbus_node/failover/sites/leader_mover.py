"""Transfers the leadership to the source's zone when `failover.sites.leader_zone` says so, in every failover mode."""

import contextlib
import logging
from dataclasses import dataclass, field
from typing import Final

from kingbus_node.cluster import rpc
from kingbus_node.cluster.cluster import Cluster
from kingbus_node.cluster.leader_term import LeaderTerm
from kingbus_node.cluster.members import MemberStatus
from kingbus_node.dbserver.errors import ServerError
from kingbus_node.failover.rounds import repeating
from kingbus_node.failover.sites.leader_zone import (
    is_calm,
    nearer_voters,
    node_zone,
    required_wait,
    source_zone,
    with_attempt,
)
from kingbus_node.failover.topology import Topology
from kingbus_node.ingest.manager import IngestManager
from kingbus_node.ingest.switch import CommandLock
from kingbus_node.raft.errors import ChangeRefusedError, DeadlineError
from kingbus_node.store.metadata import Metadata
from kingbus_node.util import runtime
from kingbus_node.util.addresses import Address
from kingbus_node.util.errors import CommandRejected

logger = logging.getLogger(__name__)

_WOULD_LEAD_RPC: Final = "would_lead"
_INTERVAL: Final = 1.0
_LOGIN_TIMEOUT: Final = 2.0
_ANSWER_TIMEOUT: Final = 3.0
_ASK_AGAIN: Final = 30.0  # failed logins can lock an account
_TRANSFER_TIMEOUT: Final = 10.0


@dataclass(slots=True)
class _Watch:
    """A leader's observations in its term. The times are those of `time.monotonic`, by the nodes' addresses."""

    settled_promotions: int  # the number of the last promotion that had ended when the term began
    earlier_index: int = 0  # the commit index in the previous round
    fit_since: dict[str, float] = field(default_factory=dict)
    ask_at: dict[str, float] = field(default_factory=dict)


class LeaderMover:
    """Moves the leadership. On a follower, it answers whether that node would keep the leadership."""

    def __init__(self, topology: Topology, cluster: Cluster, ingest: IngestManager, commands: CommandLock) -> None:
        self._topology = topology
        self._cluster = cluster
        self._ingest = ingest
        self._commands = commands
        topology.connections.answer_nodes(cluster, _WOULD_LEAD_RPC, self._would_lead)

    def running(self, leader_term: LeaderTerm) -> contextlib.AbstractContextManager[None]:
        """Watch the zones for the duration of the block."""
        metadata = self._topology.metadata
        watch = _Watch(metadata.promotion_count if metadata.promotion is None else metadata.promotion_count - 1)
        return repeating("leader-mover", _INTERVAL, lambda: self._run_round(leader_term, watch))

    def _run_round(self, leader_term: LeaderTerm, watch: _Watch) -> None:
        if not source_zone(self._topology.config, self._topology.metadata):
            watch.fit_since.clear()
            return
        seen = self._topology.observe()
        voters = nearer_voters(seen, self._cluster.members(), watch.earlier_index) if is_calm(seen) else []
        now = runtime.monotonic()
        watch.earlier_index = seen.state.index
        watch.fit_since = {voter.address: watch.fit_since.get(voter.address, now) for voter in voters}
        follows_promotion = seen.metadata.promotion_count > watch.settled_promotions
        wait = required_wait(seen, runtime.time(), follows_promotion=follows_promotion)
        for voter in voters:
            if now - watch.fit_since[voter.address] < wait or now < watch.ask_at.get(voter.address, now):
                continue
            if self._is_willing(voter, seen.source):
                watch.fit_since.clear()
                self._move(leader_term, voter, seen.source)
                return
            watch.ask_at[voter.address] = now + _ASK_AGAIN

    def _is_willing(self, voter: MemberStatus, source: Address) -> bool:
        """Ask a voter whether it would lead."""
        call = self._topology.connections.call_node
        try:
            return call(self._cluster, voter, _WOULD_LEAD_RPC, str(source), _ANSWER_TIMEOUT) is True
        except rpc.RpcError as error:
            logger.debug("cannot ask node %s whether it would lead: %s", voter.name, error)
            return False

    def _move(self, leader_term: LeaderTerm, voter: MemberStatus, source: Address) -> None:
        """Count an attempt, and make it. The lock keeps it from interrupting a rejoin or a switch of the source."""
        try:
            with self._commands.hold(f"the leadership is moving to {voter.name}"):
                seen = self._topology.observe()  # the question and the lock have taken time
                if seen.source != source or not is_calm(seen):
                    return
                now = runtime.time()
                self._topology.record(leader_term, lambda old: Metadata.leader_moves.to(with_attempt(old, now)))
                logger.info("node %s is in the zone of the source %s: transferring the leadership", voter.name, source)
                self._cluster.membership.transfer(voter.name, runtime.monotonic() + _TRANSFER_TIMEOUT)
        except (CommandRejected, ChangeRefusedError, DeadlineError) as error:
            logger.info("the leadership stays outside the source's zone for now: %s", error)

    def _would_lead(self, request: object) -> bool:
        """Tell the leader whether this node reaches the source that it names, and would not hand the leadership back.
        This node's file may have other zones than the leader's.
        """
        config = self._topology.config
        metadata = self._topology.metadata
        source = self._topology.source()
        zone = source_zone(config, metadata)
        if request != str(source) or not zone or node_zone(config, metadata, self._cluster.address) != zone:
            return False
        if self._cluster.suspended or self._ingest.reserve.is_ready is False:
            return False
        try:  # a reserve session outlasts a partition, so it proves nothing
            with self._topology.connections.as_reader(source, self._topology.source_settings(), _LOGIN_TIMEOUT):
                return True
        except ServerError:
            return False
