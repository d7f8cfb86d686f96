"""Finds how much log fits on a majority of the disks, so that one full disk causes no purge. Each node reports the log
size at which it would run low, which stays valid while it lags or has not deleted purged segments yet.
"""

from __future__ import annotations

import contextlib
from typing import Final

from kingbus_node.cluster import rpc
from kingbus_node.cluster.cluster import Cluster
from kingbus_node.retention.controller import LOW_SPACE_FACTOR
from kingbus_node.store.log import Log

_RPC: Final = "room"
_TIMEOUT: Final = 2.0


class ClusterCapacity:
    """A callable that returns how many bytes of log fit on a majority of the voters' disks; None if too few respond."""

    def __init__(self, cluster: Cluster, log: Log, min_free_bytes: int) -> None:
        self._cluster = cluster
        self._log = log
        self._spare = int(LOW_SPACE_FACTOR * min_free_bytes)
        rpc.register(cluster, _RPC, lambda _: self._own_capacity())

    def __call__(self) -> int | None:
        voters = [item for item in self._cluster.members() if item.role != "learner"]
        responses: list[object] = [self._own_capacity()]
        for member in voters:
            if member.address != self._cluster.address and member.reachable:
                with contextlib.suppress(rpc.RpcError):
                    responses.append(rpc.call(self._cluster, member, _RPC, None, _TIMEOUT))
        sizes = sorted((item for item in responses if isinstance(item, int)), reverse=True)
        return next(iter(sizes[len(voters) // 2 :]), None)

    def _own_capacity(self) -> int:
        stats = self._log.stats()
        return stats.bytes + stats.free_bytes - self._spare
