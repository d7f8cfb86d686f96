"""Answers the requests of the serve processes that need the leader, on any node."""

from __future__ import annotations

import logging

from kingbus_node.admin import status as admin_status
from kingbus_node.admin.commands import AdminCommands
from kingbus_node.cluster import rpc
from kingbus_node.cluster.cluster import Cluster
from kingbus_node.config.schema import Config
from kingbus_node.ingest.manager import IngestManager
from kingbus_node.raft.errors import ConsensusError
from kingbus_node.serve.sql.view import PurgeOutcome
from kingbus_node.store.errors import UnknownFileNameError
from kingbus_node.store.log import Log
from kingbus_node.util.errors import CommandRejected, Rejection

logger = logging.getLogger(__name__)

_QUERY_RPC = "ask-source"
_STATUS_RPC = "source-status"
_MAX_QUERY_TIMEOUT = 60.0
_STATUS_TIMEOUT = 3.0
_MAX_NAME = 512  # of a binlog, including its directory


class ServeBackend:
    """Passes the serve processes' requests (purge, source query, source status) to the leader. Thread-safe."""

    def __init__(
        self, config: Config, log: Log, cluster: Cluster, ingest: IngestManager, commands: AdminCommands
    ) -> None:
        self._config = config
        self._log = log
        self._cluster = cluster
        self._ingest = ingest
        self._commands = commands
        rpc.register(cluster, _STATUS_RPC, lambda _: admin_status.leader_fields(self._local_status()))
        rpc.register(cluster, _QUERY_RPC, self._handle_query)

    def purge(self, to_file: str | None, before: float | None) -> PurgeOutcome | None:
        if to_file is not None and len(to_file) > _MAX_NAME:
            raise UnknownFileNameError(f"no binlog has a name of {len(to_file)} characters")
        try:
            return self._commands.purge_for_client(to_file, before)
        except CommandRejected as error:
            kind = UnknownFileNameError if error.kind is Rejection.NOT_FOUND else ConsensusError
            raise kind(str(error)) from error

    def ask_source(self, what: str, seconds: float) -> int | None:
        """Run `IngestManager.ask_source` on the leader, the only node that is connected to the source."""
        if self._cluster.is_leader:
            return self._ingest.ask_source(what, seconds)
        try:
            response = rpc.call_leader(self._cluster, _QUERY_RPC, [what, seconds], seconds)
        except rpc.RpcError as error:
            logger.debug("cannot query the source through the leader: %s", error)
            return None
        return response if isinstance(response, int) else None

    def _handle_query(self, request: object) -> int | None:
        match request:
            case [str(what), int() | float() as seconds]:
                return self._ingest.ask_source(what, min(seconds, _MAX_QUERY_TIMEOUT))
            case _:
                return None

    def source_status(self) -> dict[str, str | int | None]:
        """Return the values for SHOW REPLICA STATUS. A follower asks the leader for the state of the source."""
        local = self._local_status()
        if self._cluster.is_leader:
            return local
        try:
            response = rpc.call_leader(self._cluster, _STATUS_RPC, None, _STATUS_TIMEOUT)
        except rpc.RpcError as error:
            return admin_status.status_without_leader(local, str(error))
        return admin_status.merge_leader_fields(local, response)

    def _local_status(self) -> dict[str, str | int | None]:
        return admin_status.replica_status(self._config, self._log, self._ingest.status())
