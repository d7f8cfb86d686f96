"""The replicas of all nodes. Nodes share the disconnected ones, so that any leader can keep their binlogs."""

import time
from pathlib import Path

from kingbus_node.cluster import rpc
from kingbus_node.cluster.cluster import Cluster
from kingbus_node.cluster.filtered_replicas import replica_id
from kingbus_node.retention.connected_replicas import RequiredIndexes
from kingbus_node.retention.disconnected_replicas import DisconnectedReader, resumable_readers
from kingbus_node.serve.connections import ConnectionTable, ReplicaReport
from kingbus_node.serve.replica_history import ReplicaHistory
from kingbus_node.source.metadata import source_identity
from kingbus_node.store.log import Log

_RPC = "replicas"
_RPC_TIMEOUT = 3.0


class KnownReplicas:
    """The replicas and CDC tools of all nodes, as far as this node knows them. The caller starts and stops `file`."""

    def __init__(self, path: Path, log: Log, cluster: Cluster, connections: ConnectionTable) -> None:
        self._log = log
        self._connections = connections
        self.file = ReplicaHistory(path, connections, lambda: rpc.call_others(cluster, _RPC, None, _RPC_TIMEOUT))
        self.required_indexes = RequiredIndexes(cluster, self._connected_indexes)
        rpc.register(cluster, _RPC, lambda _: self.file.export())

    def _connected_indexes(self) -> list[int]:
        """Return the positions that status shows: a command that has read them there expects a purge to agree."""
        return [max(report.index, report.current_index) for report in self._connections.replicas()]

    def fetch_disconnected(self) -> None:
        """Fetch the other nodes' lists of disconnected readers."""
        self.file.sync_from_peers()

    def disconnected_replicas(self) -> list[ReplicaReport]:
        """Return the disconnected replicas, except one that has been promoted to source."""
        source = replica_id(source_identity(self._log.state) or "")
        return [replica for replica in self._connections.disconnected_replicas() if replica.identity != source]

    def resumable_readers(self) -> list[DisconnectedReader]:
        """Return the disconnected readers that could resume from this log."""
        return resumable_readers(
            self.disconnected_replicas(), self._connections.replicas(), self._log.state.first_index, time.time()
        )
