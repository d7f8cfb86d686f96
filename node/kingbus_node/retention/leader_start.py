"""Finds where the leader's log starts on its disk, so that a follower can delete what the leader has deleted."""

from __future__ import annotations

import logging
import time

from kingbus_node.cluster import rpc
from kingbus_node.cluster.cluster import Cluster
from kingbus_node.store.log import Log

logger = logging.getLogger(__name__)

_RPC = "first-entry"
_RPC_TIMEOUT = 3.0
_POLL_INTERVAL = 10.0


class LeaderStart:
    """A callable that returns the first log index on the leader's disk, or 0 if it did not ask or got no response. It
    asks only while this node's disk is full, and periodically if there is an archive.
    """

    def __init__(self, cluster: Cluster, log: Log, *, has_archive: bool) -> None:
        self._cluster = cluster
        self._has_archive = has_archive
        self._next_poll = 0.0
        rpc.register(cluster, _RPC, lambda _: log.first_index)

    def __call__(self) -> int:
        if not self._cluster.lacks_space and (not self._has_archive or time.monotonic() < self._next_poll):
            return 0
        self._next_poll = time.monotonic() + _POLL_INTERVAL
        try:
            first = rpc.call_leader(self._cluster, _RPC, None, _RPC_TIMEOUT)
        except rpc.RpcError as error:
            logger.debug("cannot get the first log index from the leader: %s", error)
            return 0
        return first if isinstance(first, int) else 0
