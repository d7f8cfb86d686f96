"""Releases the source before the whole cluster goes away, so that its commits no longer wait for an acknowledgement.

The log first records that no server is protected. A cluster that returns on the same disks thus promotes no candidate
until it has read what the source committed alone. It then manages the source again, as when failover is turned on.
"""

import logging
from collections.abc import Sequence
from typing import Final

from kingbus_node.cluster.cluster import Cluster
from kingbus_node.cluster.leader_term import LeaderTerm
from kingbus_node.cluster.leader_thread import LeaderThread
from kingbus_node.dbserver.errors import ServerError
from kingbus_node.failover.decisions import decide_source
from kingbus_node.failover.observation import Observation
from kingbus_node.failover.topology import Topology, without_servers
from kingbus_node.raft.errors import ConsensusError
from kingbus_node.store.metadata import Metadata
from kingbus_node.util import runtime
from kingbus_node.util.errors import CommandRejected
from kingbus_node.util.suggestions import mention

logger = logging.getLogger(__name__)

_RETRY_INTERVAL: Final = 0.2


def release_source(topology: Topology, cluster: Cluster, managers: Sequence[LeaderThread], deadline: float) -> None:
    """Release the source if this node leads, or else keep the leader's quorum until it has done so. Logs a failure.

    `managers`: the threads that change servers. The leader stops them for good.
    `deadline`: the `time.monotonic` at which to give up.
    """
    if not topology.is_managed or topology.is_standby or cluster.is_new or topology.metadata.awaits_source:
        return
    term = cluster.term

    def is_released() -> bool:  # a release in an earlier term does not count: the next leader has undone it
        return topology.metadata.released_term >= term

    # This node may be elected when the leader exits. It must not undo the release, because it is about to lose its
    # quorum and could not repeat it.
    for thread in managers:
        thread.stop_when(is_released)
    while not is_released():
        try:
            leader_term = cluster.leader_term()
            _stop_managing(topology, managers)
            _release(topology, leader_term)
        except (ConsensusError, ServerError, CommandRejected) as error:
            if runtime.monotonic() >= deadline:
                logger.error(
                    "cannot release %s: %s. If its commits hang, see docs/tasks/take-writes-without-the-cluster.md",
                    topology.source(),
                    error,
                )
                return
            runtime.sleep(_RETRY_INTERVAL)


def _stop_managing(topology: Topology, managers: Sequence[LeaderThread]) -> None:
    """Stop the threads, once they have finished a promotion or unfenced a restarted source. Raises CommandRejected."""
    if not any(thread.is_stopping for thread in managers):
        _require_working_source(topology.observe())
    for thread in managers:
        thread.stop(_RETRY_INTERVAL)
    if topology.observe().polls:  # its last round could still record the source as protected
        raise CommandRejected("the leader is still changing a server: try again in a moment")


def _require_working_source(seen: Observation) -> None:
    if seen.metadata.promotion is not None:
        raise CommandRejected("a promotion is in progress")
    if not decide_source(seen).takes_writes:
        raise CommandRejected(seen.poll(seen.source).error or "it takes no writes")


def _release(topology: Topology, leader_term: LeaderTerm) -> None:
    source = topology.source()
    with topology.connect_for_changes(source) as server:
        seen, _ = topology.observe_again(leader_term, source, server)
        _require_working_source(seen)
        # Also forget its last start, or an unfenced restart would look as if it ignored its persisted settings.
        topology.record(leader_term, lambda old: without_servers(old, [str(source)]) | Metadata.protected.to(()))
        server.disable_semi_sync(topology.deadline())
        server.unpersist_fencing(topology.deadline())
        logger.warning("released %s: its commits no longer wait for this cluster, and it is not protected", source)
        if not server.dialect.has_set_persist:
            prepare = mention("source prepare")
            logger.warning("%s still starts fenced: remove the lines of %s from my.cnf", source, prepare)
    topology.record(leader_term, Metadata.released_term.to(leader_term.term))
