"""For how much log the cluster has room: it goes on for as long as a majority of the disks take more.

Each node tells the bytes of log with which its disk would begin to be tight. That stays true while it is behind, or has
not dropped yet what was purged. One disk that something else has filled is no reason to give up binlogs.
"""

from __future__ import annotations

import contextlib
from typing import Final

from kingbus_node.cluster import asking
from kingbus_node.cluster.cluster import Cluster
from kingbus_node.leader.keeper import TIGHT
from kingbus_node.store.log import Log

_STREAM: Final = "room"
_SECONDS: Final = 2.0


class Room:
    """Call it for those bytes; None if too few say. Waits some seconds at most for each other node."""

    def __init__(self, cluster: Cluster, log: Log, min_free_bytes: int) -> None:
        self._cluster = cluster
        self._log = log
        self._spare = int(TIGHT * min_free_bytes)
        asking.answer(cluster, _STREAM, lambda _: self._own())

    def __call__(self) -> int | None:
        voters = [one for one in self._cluster.members() if one.role != "learner"]
        told: list[object] = [self._own()]
        for member in voters:
            if member.address != self._cluster.address and member.reachable:
                with contextlib.suppress(asking.UnansweredError):
                    told.append(asking.ask(self._cluster, member, _STREAM, None, _SECONDS))
        sizes = sorted((one for one in told if isinstance(one, int)), reverse=True)
        return next(iter(sizes[len(voters) // 2 :]), None)

    def _own(self) -> int:
        stats = self._log.stats()
        return stats.bytes + stats.free_bytes - self._spare
