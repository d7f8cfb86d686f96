"""The steps of ``kingbus source prepare`` for a standby. All its servers are candidates, and none is the source."""

from collections.abc import Sequence
from dataclasses import replace

from kingbus_node.dbserver.dba.settings import change
from kingbus_node.dbserver.standby_accounts import STANDBY_HOST
from kingbus_node.jobs.changes.prepare import (
    row_format,
    standby,
)
from kingbus_node.jobs.changes.prepare.external_source import ExternalSource
from kingbus_node.jobs.changes.prepare.gtid_mode import GtidChange
from kingbus_node.jobs.changes.prepare.preparation import FailoverPlan, Preparation, PrepareResult
from kingbus_node.jobs.changes.prepare.request import PrepareRequest
from kingbus_node.jobs.changes.prepare.server_plan import ServerPlan
from kingbus_node.jobs.changes.prepare.sessions import naming
from kingbus_node.jobs.cluster_files.files import ClusterFiles, NodeAccount
from kingbus_node.jobs.copies.cluster import ClusterView
from kingbus_node.store.behaviour import Behaviour
from kingbus_node.util.problems import Text


class StandbyPreparation(Preparation):
    """The `external` source is given only if the user has named it in this run."""

    def __init__(
        self,
        request: PrepareRequest,
        files: ClusterFiles,
        servers: Sequence[ServerPlan],
        external: ExternalSource | None,
    ) -> None:
        super().__init__(request, files, servers, servers)
        self._external = external
        self._taken |= external.server_ids if external else set()
        self._is_new = not files.exists or not files.config.source.standby.endpoints  # this run makes it a standby

    def run(self) -> PrepareResult:
        files = self._files
        reader, admin = self._plan_files(listed=() if self._is_new else files.config.source.servers)
        assert admin is not None  # a standby has failover
        if (external := self._external) is not None:
            external.plan_section(files)
            external.check(files.config.source, self._servers, is_read=not self._is_new)
        result = self._finished(self._with_failover(reader, admin))
        return replace(result, is_standby=True, follows_cluster=external is not None and external.is_cluster)

    def _is_own(self, cluster: ClusterView) -> bool:
        return self._request.only_candidates or cluster.manages(self._first.address)

    def _refuse_candidate(self, server: ServerPlan, *, is_listed: bool) -> None:
        if not is_listed and not self._points_at_nodes(server):
            standby.refuse_used(server)

    def _points_at_nodes(self, server: ServerPlan) -> bool:
        """Return whether the server's only channel has a node's address, even if it is not connected now."""
        nodes = () if self._cluster is None else self._cluster.view.nodes
        return len(server.channels) == 1 and server.channels[0].address in nodes

    def _source_behaviour(self) -> Behaviour | None:
        if self._external is not None:
            return self._external.behaviour()
        return None if self._cluster is None else self._cluster.view.state.metadata.behaviour

    def _source_ids(self, server: ServerPlan) -> set[int]:
        if (external := self._external) is not None:
            may_clash = external.hides_writer and not server.has_generated_id
            return external.server_ids | ({server.server_id} if may_clash else set())
        return set() if self._cluster is None else {self._cluster.view.source_identity.server_id}

    def _account_host(self, reader: NodeAccount) -> str:  # noqa: ARG002
        return STANDBY_HOST

    def _plan_gtids(self) -> GtidChange | None:
        """Only empty servers can lack GTIDs, and none of them may write a transaction."""
        first, *others = [server for server in self._servers if server.lacks_gtids] or [self._first]
        alone = GtidChange(first, others, None)
        return alone if alone.plan(()) else None

    def _plan_replication(self, reader: NodeAccount) -> None:  # noqa: ARG002
        row_format.plan_standby_apply(self._servers, None if self._cluster is None else self._cluster.view)

    def _set_up(self, plan: FailoverPlan, empty: Sequence[ServerPlan]) -> list[Text]:
        files = self._files
        # A server that failover manages gets its access mode from the leader.
        unguarded = [server for server in empty if not server.is_managed(plan.admin.user)]
        # ``source.standby`` is not valid without failover, and no node is running that could notice it too early.
        left = self._carry_out(plan, files.write if self._is_new else files.write_without_failover)
        for server in unguarded:
            self._make_read_only(server)
        if (external := self._external) is not None:
            self._first.session.after_changes(lambda: external.check_login(files.config.source))
            left += external.work_left()
            if empty:
                external.warn_if_undumpable()
        return left

    def _make_read_only(self, server: ServerPlan) -> None:
        """Keep writes away from a standby's empty server. MariaDB stays so by its lines in my.cnf."""
        if not server.access.is_read_only:
            self._observer.step(f"Make {server.address} read-only")
            name = "super_read_only" if "super_read_only" in server.variables else "read_only"
            with naming(server.address):
                change(server.session, {name: "ON"}, persist=True)
