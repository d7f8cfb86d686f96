"""Gets the replicas to which this node sends filtered dumps into the cluster metadata: see `filtered_replicas`."""

import logging
from collections.abc import Callable, Mapping
from typing import Final

from kingbus_node.cluster import rpc
from kingbus_node.cluster.cluster import Cluster
from kingbus_node.cluster.filtered_replicas import MAX_RECORDED, bounded, unrecorded, with_filtered
from kingbus_node.cluster.metadata import MetadataWriter
from kingbus_node.raft.errors import ConsensusError
from kingbus_node.store.errors import StoreError
from kingbus_node.store.log import Log
from kingbus_node.util.threads import Background

logger = logging.getLogger(__name__)

_RPC: Final = "filtered-replicas"
_RPC_TIMEOUT: Final = 3.0
_INTERVAL: Final = 0.25
_RETRY_INTERVAL: Final = 1.0
_STOP_TIMEOUT: Final = 5.0

TakeFiltered = Callable[[bool], dict[str, str]]  # `serve.connections.ConnectionTable.take_filtered`


class FilteredRecorder(Background):
    """A thread that tells the leader of each filtered replica until that is committed."""

    def __init__(self, log: Log, cluster: Cluster, metadata: MetadataWriter, take: TakeFiltered) -> None:
        self._log = log
        self._cluster = cluster
        self._metadata = metadata
        self._take = take
        self._pending: dict[str, str] = {}  # the user of each replica
        super().__init__("filtered-replicas", _STOP_TIMEOUT)
        rpc.register(cluster, _RPC, self._handle)

    def _run(self) -> None:
        interval = _INTERVAL
        while not self._stopping.wait(interval):
            interval = _INTERVAL if self.report() else _RETRY_INTERVAL

    def report(self) -> bool:
        """Record the filtered replicas that the metadata lacks. Return False if that must be tried again."""
        metadata = self._log.state.metadata
        # One that was forgotten while it is connected returns to the list, unless that would displace another.
        has_room = len(metadata.filtered_replicas) < MAX_RECORDED
        found = self._take(has_room)
        self._pending = bounded(unrecorded(metadata, self._pending | found))
        if self._pending and self._send(self._pending):
            self._pending = {}
        return not self._pending

    def _send(self, replicas: Mapping[str, str]) -> bool:
        if self._cluster.is_leader:
            return self._record(replicas)
        try:
            return rpc.call_leader(self._cluster, _RPC, replicas, _RPC_TIMEOUT) is True
        except rpc.RpcError as error:
            logger.debug("cannot report filtered replicas to the leader: %s", error)
            return False

    def _handle(self, request: object) -> bool:
        if not isinstance(request, dict) or not all(isinstance(user, str) for user in request.values()):
            return False
        return self._record(request)

    def _record(self, replicas: Mapping[str, str]) -> bool:
        try:
            leader_term = self._cluster.leader_term()
            self._metadata.commit(leader_term, lambda now: with_filtered(now, replicas), "a filtered replica")
        except (ConsensusError, StoreError) as error:
            logger.debug("cannot record filtered replicas: %s", error)
            return False
        return True
