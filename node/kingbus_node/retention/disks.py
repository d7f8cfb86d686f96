"""Asks the other nodes about their disks: how much log fits on them, and what the leader has deleted."""

import contextlib
import logging
import time
from typing import Final

from kingbus_node.cluster import rpc
from kingbus_node.cluster.cluster import Cluster
from kingbus_node.store.log import Log

logger = logging.getLogger(__name__)

LOW_SPACE_FACTOR: Final = 1.5
"""Multiple of ``storage.min_free_bytes`` below which binlogs are kept only for connected replicas."""
_CAPACITY_RPC: Final = "room"
_CAPACITY_TIMEOUT: Final = 2.0
_START_RPC: Final = "first-entry"
_START_TIMEOUT: Final = 3.0
_START_INTERVAL: Final = 10.0


class ClusterDisks:
    """The disks of all nodes. It also answers the other nodes' questions."""

    def __init__(self, cluster: Cluster, log: Log, min_free_bytes: int, *, has_archive: bool) -> None:
        self._cluster = cluster
        self._log = log
        self._spare = int(LOW_SPACE_FACTOR * min_free_bytes)
        self._has_archive = has_archive
        self._next_poll = 0.0
        rpc.register(cluster, _CAPACITY_RPC, lambda _: self._own_capacity())
        rpc.register(cluster, _START_RPC, lambda _: log.first_index)

    def capacity(self) -> int | None:
        """Return how many bytes of log fit on a majority of the disks, so that one full disk causes no purge. Return
        None if too few nodes respond.
        """
        voters = [item for item in self._cluster.members() if item.role != "learner"]
        responses: list[object] = [self._own_capacity()]
        for member in voters:
            if member.address != self._cluster.address and member.reachable:
                with contextlib.suppress(rpc.RpcError):
                    responses.append(rpc.call(self._cluster, member, _CAPACITY_RPC, None, _CAPACITY_TIMEOUT))
        sizes = sorted((item for item in responses if isinstance(item, int)), reverse=True)
        return next(iter(sizes[len(voters) // 2 :]), None)

    def _own_capacity(self) -> int:
        """Return the log size at which this disk runs low. That stays valid while the node lags or has not purged."""
        stats = self._log.stats()
        return stats.bytes + stats.free_bytes - self._spare

    def leader_start(self) -> int:
        """Return the leader's first entry if this follower should keep nothing older; otherwise 0. It asks while this
        node's disk is full, and periodically if there is an archive.
        """
        if not self._cluster.lacks_space and (not self._has_archive or time.monotonic() < self._next_poll):
            return 0
        self._next_poll = time.monotonic() + _START_INTERVAL
        try:
            first = rpc.call_leader(self._cluster, _START_RPC, None, _START_TIMEOUT)
        except rpc.RpcError as error:
            logger.debug("cannot get the first log index from the leader: %s", error)
            return 0
        return first if isinstance(first, int) else 0
