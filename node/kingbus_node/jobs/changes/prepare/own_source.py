"""The steps of ``kingbus source prepare`` for a cluster whose first server is its source."""

import contextlib
from collections.abc import Callable, Sequence
from functools import partial

from kingbus_node.dbserver.facts.binlog_retention import Expiry, read_binlog_retention
from kingbus_node.dbserver.managed.requirements import describe_leftover_channel
from kingbus_node.jobs.changes.prepare import (
    check,
    foreign_semi_sync,
    row_format,
)
from kingbus_node.jobs.changes.prepare.accounts import cluster_host
from kingbus_node.jobs.changes.prepare.candidates import refuse_unrelated
from kingbus_node.jobs.changes.prepare.gtid_mode import WITHOUT_GTIDS, GtidChange
from kingbus_node.jobs.changes.prepare.gtid_replicas import find_replicas
from kingbus_node.jobs.changes.prepare.members import Members
from kingbus_node.jobs.changes.prepare.preparation import FailoverPlan, Preparation, PrepareResult
from kingbus_node.jobs.changes.prepare.request import PrepareRequest
from kingbus_node.jobs.changes.prepare.server_plan import ServerPlan
from kingbus_node.jobs.changes.prepare.shared_account import SharedAccount
from kingbus_node.jobs.cluster_files.files import ClusterFiles, NodeAccount, pins_keys
from kingbus_node.jobs.copies.cluster import ClusterView
from kingbus_node.jobs.copies.source_setup import await_behaviour
from kingbus_node.store.behaviour import Behaviour
from kingbus_node.util.addresses import Address
from kingbus_node.util.problems import Message, Text
from kingbus_node.util.suggestions import shell_words


class OwnSourcePreparation(Preparation):
    """`open_server` logs in to a further replica."""

    def __init__(
        self,
        request: PrepareRequest,
        files: ClusterFiles,
        servers: Sequence[ServerPlan],
        open_server: Callable[[Address], ServerPlan],
    ) -> None:
        super().__init__(request, files, servers, servers[1:])
        self._source = servers[0]
        self._open_server = open_server

    def run(self) -> PrepareResult:
        files = self._files
        is_new = not files.exists
        listed = () if is_new else files.config.source.servers
        reader, admin = self._plan_files(listed)
        self._plan_semi_sync(reader, admin, is_new=is_new)
        return self._finished(self._without_failover(reader) if admin is None else self._with_failover(reader, admin))

    def _is_own(self, cluster: ClusterView) -> bool:
        return cluster.source_identity.name == self._source.identity.name

    def _refuse_candidate(self, server: ServerPlan, *, is_listed: bool) -> None:
        refuse_unrelated(server, self._source, is_listed=is_listed)

    def _source_behaviour(self) -> Behaviour | None:
        return await_behaviour(self._source.session)

    def _source_ids(self, server: ServerPlan) -> set[int]:  # noqa: ARG002
        return set()  # the source is among the servers

    def _account_host(self, reader: NodeAccount) -> str:
        return cluster_host(self._source.session, reader.user)

    def _plan_replication(self, reader: NodeAccount) -> None:
        source = self._source
        self._check_source(reader)
        row_format.plan_parallel_apply(self._servers, None if self._cluster is None else self._cluster.view)
        # The nodes cannot tell a source with a channel from a demoted one, so it stays unwritable after a restart.
        for channel in source.channels:
            problem = describe_leftover_channel(source.dialect, channel.name, channel.address)
            self._observer.note_once(f"Warning: {source.address} {problem};")

    def _set_up(self, plan: FailoverPlan, empty: Sequence[ServerPlan]) -> list[Text]:  # noqa: ARG002
        left = self._carry_out(plan, self._files.write_without_failover)
        self._check_retention()
        return left

    def _without_failover(self, reader: NodeAccount) -> PrepareResult:
        """Prepare a source that Kingbus only reads from. Its account reaches the other members through the binlog."""
        request = self._request
        files = self._files
        source = self._source
        members = Members(source, request.members, reader, files.config.source.server_id)
        members.check_galera()
        self._plan_settings(None, ())
        gtids = self._gtid_change() if request.gtids else None
        if source.lacks_gtids and not request.gtids:
            self._observer.note(WITHOUT_GTIDS)
        self._check_source(reader)
        account = SharedAccount(source, reader, members)
        self._plan_keys(files, {source.address: check.public_key(source.session)}, reader, None)

        self._write(files, files.write)
        account.create()
        self._change_settings(source)
        on_replicas = gtids.run() if gtids else []
        source.session.after_changes(partial(self._check, source, reader, None))
        left = source.session.after_changes(partial(self._record_members, members, account, reader))
        self._check_retention()
        return PrepareResult(files, self._servers, elsewhere=[*on_replicas, *(left or ())])

    def _plan_gtids(self) -> GtidChange | None:
        source = self._source
        cluster = self._cluster
        found = find_replicas(self._servers, self._request, cluster, self._open_server)
        if self._no_answer and source.lacks_gtids:
            found.obstacles.clear()  # without the cluster's answer, it would count as an unknown replica itself
            found.obstacles.append(
                Message(
                    "the cluster reads from it, and could not be asked for its replicas (",
                    self._no_answer,
                    f"). Run `. {shell_words(self._files.directory)}/env`, or give --admin",
                )
            )
        elif source.lacks_gtids and cluster is None and self._files.hosts:
            # ``setup`` has written files for nodes, so the cluster may have replicas that cannot be listed now.
            self._observer.note("No node is running, so only the replicas that you name with --replica get GTIDs.")
        gtids = GtidChange(source, [*self._candidates, *found.servers], None if cluster is None else cluster.view)
        return gtids if gtids.plan(found.obstacles) else None

    def _plan_semi_sync(self, reader: NodeAccount, admin: NodeAccount | None, *, is_new: bool) -> None:
        """Leave the source's semi-sync to the other replicas that serve it.

        Failover, for which there is an `admin` account, would take it over. So failover is refused if the source has
        semi-sync replicas, even if they are the candidates, unless it already manages the source.

        Without failover, a new cluster is set not to acknowledge. A running one keeps its settings, because it stops
        acknowledging by itself once it has seen enough other replicas. The user learns what the cluster will do.
        """
        source = self._source
        user = None if is_new else reader.user
        if admin is not None:
            if not source.is_managed(admin.user):
                foreign_semi_sync.refuse_takeover(source, self._candidates, user)
        elif foreign_semi_sync.is_on(source):
            has_others = foreign_semi_sync.is_served_by_others(source, user)
            if has_others and is_new:  # the nodes may first connect while those replicas are away
                self._files.change_source(lambda settings: settings.update(semi_sync=False))
            self._observer.note(foreign_semi_sync.describe(source, self._files.config.source, has_others=has_others))

    def _check_source(self, reader: NodeAccount) -> None:
        """Run the nodes' checks with the DBA's account, so that a refusal comes before the first change.

        Skip them if the source would fail them until it has its planned settings, or if a running cluster has passed
        them.
        """
        source = self._source
        if not source.option_lines and "server_id" not in source.persist and reader.user not in source.readers():
            with contextlib.closing(source.session.login.connect(source.address)) as connection:
                check.check_source(connection, self._files.config.source)

    def _record_members(self, members: Members, account: SharedAccount, reader: NodeAccount) -> list[str]:
        """Add the members' keys, which only a login with the new account shows. Return the work that is left."""
        members.await_account(is_coming=account.is_logged)
        files = ClusterFiles(self._files.directory)
        self._plan_keys(files, members.keys, reader, None)
        self._write(files, files.write)
        needs_keys = pins_keys(files.config.source) and account.is_sent_by_key()
        if needs_keys and self._source.provider is not None:
            self._observer.note(
                f"Warning: {self._source.provider} can move {self._source.address} to a server with another public "
                "key, which the nodes would refuse. To verify its certificate instead, set source.tls.mode: "
                "verify-identity and source.tls.ca, and remove source.public_key_file."
            )
        left = members.report(needs_keys=needs_keys)
        members.warn_of_unlisted(files.config.source.endpoints)
        return left

    def _check_retention(self) -> None:
        """Say how long the source keeps its binlogs, and so how long the cluster may be away.

        If the source keeps none, the DBA must change that, so it is added to the source's work.
        """
        source = self._source
        # The source writes no binlog until the DBA has added this line to my.cnf.
        if "log_bin" in source.option_lines:
            return
        retention = read_binlog_retention(source.session)
        fact = f"keeps its binlogs {retention.describe()}"
        if retention.seconds == 0:
            source.todo.append(f"{fact}, so even a short outage of the cluster can leave a gap. {retention.remedy}")
            return
        # Without any limit, `fact` says "until an administrator purges them", to which "until then" refers.
        limit = "for that long at most" if retention.max_bytes or retention.expiry is not Expiry.NEVER else "until then"
        text = f"{source.address} {fact}. The cluster may be away {limit}."
        self._observer.note_once(f"Warning: {text} {retention.remedy}." if retention.remedy else text)
