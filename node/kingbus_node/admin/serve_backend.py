"""Answers the requests of the serve processes, on any node."""

import logging

from kingbus_node.admin import status as admin_status
from kingbus_node.admin.commands import AdminCommands
from kingbus_node.cluster import rpc
from kingbus_node.cluster.cluster import Cluster
from kingbus_node.config.live import LiveConfig
from kingbus_node.failover.state import is_primary
from kingbus_node.ingest.manager import IngestManager
from kingbus_node.serve.passthrough.route import Route, UnavailableError, current_route
from kingbus_node.serve.read_lease import ReadLease
from kingbus_node.serve.sql.view import PurgeOutcome
from kingbus_node.source.settings import first_endpoint
from kingbus_node.store.log import Log
from kingbus_node.util import audit
from kingbus_node.util.audit import AuditEntry
from kingbus_node.util.control import CallError
from kingbus_node.util.errors import CommandRejected, Rejection
from kingbus_node.wire.errors import ErrorCode

logger = logging.getLogger(__name__)

_QUERY_RPC = "ask-source"
_STATUS_RPC = "source-status"
_MAX_QUERY_TIMEOUT = 60.0
_STATUS_TIMEOUT = 3.0
_MAX_NAME = 512  # of a binlog, including its directory


class ServeBackend:
    """A node's `serve.calls.Backend`, which asks the leader where needed. Thread-safe."""

    def __init__(
        self,
        live: LiveConfig,
        log: Log,
        cluster: Cluster,
        ingest: IngestManager,
        commands: AdminCommands,
        lease: ReadLease,
    ) -> None:
        self._live = live
        self._log = log
        self._cluster = cluster
        self._ingest = ingest
        self._commands = commands
        self._lease = lease
        rpc.register(cluster, _STATUS_RPC, lambda _: admin_status.leader_fields(self._local_status()))
        rpc.register(cluster, _QUERY_RPC, self._handle_query)

    def purge(self, to_file: str | None, before: float | None, entry: AuditEntry | None) -> PurgeOutcome | None:
        unknown = CallError("Target log not found in binlog index", ErrorCode.UNKNOWN_TARGET_BINLOG)
        if to_file is not None and len(to_file) > _MAX_NAME:
            raise unknown
        try:
            with audit.on_behalf_of(entry):  # the serve process writes its line
                return self._commands.purge_for_client(to_file, before)
        except CommandRejected as error:
            if error.kind is Rejection.NOT_FOUND:
                raise unknown from error
            logger.warning("cannot purge binary logs: %s", error)
            raise CallError(str(error)) from error

    def query_route(self) -> Route:
        """Return where pass-through sessions connect. Raises UnavailableError if a promotion may have been missed."""
        if (reason := self._lease.unready_reason()) is not None:
            raise UnavailableError(reason)
        config = self._live.current
        metadata = self._log.state.metadata
        writable = is_primary(config, metadata, str(first_endpoint(config, metadata)))
        return current_route(config, metadata, writable=writable)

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
        return admin_status.replica_status(self._live.current, self._log, self._ingest.status())
