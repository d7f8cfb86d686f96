"""The core process's side of an automatic rewind: it runs the child process, and answers its requests."""

from collections.abc import Callable
from pathlib import Path
from typing import Final

from kingbus_node.api.failover import RejoinCheck, SavedErrant
from kingbus_node.cluster import rpc
from kingbus_node.cluster.cluster import Cluster
from kingbus_node.cluster.leader_term import LeaderTerm
from kingbus_node.dbserver.facts.identity import ServerIdentity
from kingbus_node.dbserver.managed.base import admin_settings
from kingbus_node.failover.history import may_have_seen_errant
from kingbus_node.failover.rejoin_decisions import RejoinDecision, after_failure, is_taken_over
from kingbus_node.failover.switching.rejoin import check_rejoin, refuse_source, rejoin_server
from kingbus_node.failover.topology import Topology
from kingbus_node.healing.abandoned_sessions import rewind_tag
from kingbus_node.healing.calls import RewindRequests, RewindTask
from kingbus_node.healing.errant_files import ErrantFiles, with_saved
from kingbus_node.healing.job_runner import JobRunner
from kingbus_node.serve.connections import ConnectionTable
from kingbus_node.store.entry import Json
from kingbus_node.util import runtime
from kingbus_node.util.addresses import Address
from kingbus_node.util.errors import CommandRejected

_FORGET_RPC: Final = "forget-replica"
_RPC_TIMEOUT: Final = 2.0
_BARRIER_TIMEOUT: Final = 10.0

FindGtid = Callable[[str], tuple[str, int]]
"""Returns the file and the position of a transaction in the cluster's binlogs. Raises CommandRejected."""


class NodeServices:
    """The parts of the node that a rewind needs. Thread-safe."""

    def __init__(self, cluster: Cluster, replicas: ConnectionTable, files: ErrantFiles, find: FindGtid) -> None:
        self.replicas = replicas
        self.files = files
        self.find = find
        self._cluster = cluster
        rpc.register(cluster, _FORGET_RPC, lambda replica: replicas.forget(str(replica)))

    def forget(self, replica: str) -> bool:
        """Forget a disconnected replica on every node. Return whether any of them knew it."""
        # A node that does not respond forgets it after keep_for_replicas_for.
        return True in [
            self.replicas.forget(replica),
            *rpc.call_others(self._cluster, _FORGET_RPC, replica, _RPC_TIMEOUT),
        ]


class RewindProcess(JobRunner):
    """One attempt to rewind a server. It implements `RewindRequests`."""

    def __init__(
        self, topology: Topology, node: NodeServices, term: LeaderTerm, server: Address, is_over: Callable[[], bool]
    ) -> None:
        """`is_over` returns whether this node has stopped leading."""
        super().__init__(RewindRequests)
        self._topology = topology
        self._node = node
        self._term = term
        self._server = server
        self._is_over = is_over
        self._promotion = topology.metadata.rejoins[str(server)].promotion
        self._is_cancelled = False
        self._failure: RejoinDecision | None = after_failure(
            server, "its process has ended early: see the leader's log"
        )

    def run(self) -> RejoinDecision | None:
        """Run the rewind until it ends or must end. Return how it failed, if it did. Raises OSError and ConfigError."""
        topology = self._topology
        task = RewindTask(
            server=self._server,
            source=topology.source(),
            admin=admin_settings(topology.settings()),
            tag=rewind_tag(topology.metadata.cluster_uuid),
            server_id=topology.config.serve.server_id,
            replicas={one.identity: one.server_id for one in self._node.replicas.replicas()},
            filtered_users=topology.observe().filtered_users,
            directory=self._node.files.empty_workspace(),
        )
        self._run_process("rewind", "kingbus_node.jobs.recovery.rewind.automatic", task)
        return None if self._must_end() else self._failure

    def _must_end(self) -> bool:
        """A promotion ends a rewind, whose comparison takes locks on the source. The journal lets it continue later."""
        topology = self._topology
        is_allowed = topology.is_managed and topology.config.source.failover.rejoin == "rewind"
        is_listed = self._server in topology.config.source.servers
        if self._is_over() or topology.metadata.promotion is not None or not (is_allowed and is_listed):
            self._is_cancelled = True
        return self._is_cancelled

    def confirm(self) -> None:
        super().confirm()
        status = self._topology.observe().poll(self._server).current
        if status is not None and status.is_drained:
            self._is_cancelled = True

    def state(self) -> dict[str, Json]:
        self.confirm()
        self._term.barrier(
            runtime.monotonic() + _BARRIER_TIMEOUT
        )  # a follower may have served the server more than this
        return self._topology.state.to_json()

    def keep(self, path: Path, gtids: str, transactions: int) -> str:
        self.confirm()
        size = path.stat().st_size
        file_id, archive, nodes = self._node.files.keep(path)
        saved = SavedErrant(
            id=file_id,
            server=str(self._server),
            promotion=self._promotion,
            time=int(runtime.time()),
            transactions=transactions,
            gtids=gtids,
            bytes=size,
            archive=archive,
            nodes=nodes,
            may_be_seen=may_have_seen_errant(self._topology.state, self._promotion),
        )
        self._topology.record(self._term, lambda metadata: with_saved(metadata, saved))
        return file_id

    def finish(self, failure: RejoinDecision | None) -> None:
        self._failure = failure

    def check(self, identity: ServerIdentity) -> RejoinCheck:
        self.confirm()
        refuse_source(self._topology, self._server, identity.key)
        return check_rejoin(self._topology, self._server, identity.key, str(identity.server_id))

    def rejoin(self, *, provisioning: bool) -> None:
        self.confirm()
        with self._topology.connect_for_changes(self._server) as server:
            # A comparison can take hours, and `rejoin_server` would restart replication that was stopped meanwhile.
            upstream = server.upstream()
            if upstream is not None and is_taken_over(self._topology.observe(), self._server, upstream):
                raise CommandRejected("its replication was stopped or repointed")
            rejoin_server(self._topology, self._term, self._server, server, provisioning=provisioning, yields=True)

    def locate(self, gtid: str) -> tuple[int, int] | None:
        try:
            file, position = self._node.find(gtid)
        except CommandRejected:
            return None
        return int(file.rpartition(".")[2]), position

    def forget(self, replica: str) -> bool:
        return self._node.forget(replica)
