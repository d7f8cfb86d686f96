"""The order of ``kingbus source prepare``: check all servers, write the files, change the servers, check the result.

Each run compares the servers and the files with what is needed, so it needs no journal to continue after a kill. The
passwords are on disk before an account has them, and the servers are ready before a file turns failover on, which a
node may notice at once.
"""

import contextlib
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from functools import partial
from typing import Final

from kingbus_node.api.client import AdminClient
from kingbus_node.api.connection import DEFAULT_URL, AdminError
from kingbus_node.dbserver.client.connection import read_user
from kingbus_node.dbserver.dba.databases import is_empty
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.dba.parallel_setup import note_option_lines, run_set_up, warning_on_refusal
from kingbus_node.dbserver.dba.settings import change, run_while_read_only
from kingbus_node.dbserver.facts.binlog_retention import Expiry, read_binlog_retention
from kingbus_node.dbserver.facts.variables import read_variable
from kingbus_node.dbserver.managed.requirements import describe_leftover_channel
from kingbus_node.dbserver.standby_accounts import STANDBY_HOST
from kingbus_node.jobs.changes.prepare import (
    auto_position,
    check,
    configuration,
    failover_off,
    foreign_semi_sync,
    row_format,
    standby,
)
from kingbus_node.jobs.changes.prepare.accounts import cluster_host, plan_accounts
from kingbus_node.jobs.changes.prepare.candidates import refuse_unrelated
from kingbus_node.jobs.changes.prepare.console import console_lines, row_format_advice
from kingbus_node.jobs.changes.prepare.external_source import ExternalSource, open_external_source
from kingbus_node.jobs.changes.prepare.failover_advice import account_warnings
from kingbus_node.jobs.changes.prepare.gtid_mode import WITHOUT_GTIDS, GtidChange
from kingbus_node.jobs.changes.prepare.gtid_replicas import find_replicas
from kingbus_node.jobs.changes.prepare.members import Members
from kingbus_node.jobs.changes.prepare.request import PrepareRequest
from kingbus_node.jobs.changes.prepare.running_cluster import RunningCluster, read_running_cluster
from kingbus_node.jobs.changes.prepare.same_behaviour import plan_same_behaviour
from kingbus_node.jobs.changes.prepare.server_plan import ServerPlan, option_file_lines
from kingbus_node.jobs.changes.prepare.sessions import naming, open_replica, open_servers, refuse_second_name
from kingbus_node.jobs.changes.prepare.shared_account import SharedAccount
from kingbus_node.jobs.changes.prepare.short_waits import plan_short_waits
from kingbus_node.jobs.changes.prepare.undo_format import undo_format_note
from kingbus_node.jobs.changes.shutdown_hook import shutdown_hook_advice
from kingbus_node.jobs.cluster_files import kubernetes
from kingbus_node.jobs.cluster_files.files import CONFIGURATION, ClusterFiles, NodeAccount, locked, pins_keys
from kingbus_node.jobs.cluster_files.spec_files import SpecFiles
from kingbus_node.jobs.context import JobContext
from kingbus_node.jobs.copies.cluster import ClusterView
from kingbus_node.jobs.copies.plugin_settings import restore_settings
from kingbus_node.jobs.copies.plugins import SEMI_SYNC, install_risk, install_semi_sync
from kingbus_node.jobs.copies.source_setup import await_behaviour
from kingbus_node.store.behaviour import Behaviour
from kingbus_node.util.addresses import Address
from kingbus_node.util.problems import Message, Text
from kingbus_node.util.suggestions import mention, shell_words, suggest

_DEFAULT_SERVER_ID: Final = 1
_START_FENCED: Final = ("event_scheduler", "read_only", "init_connect")


class Prerequisite(StrEnum):
    """A thing that failover needs, and that the DBA must provide first. The values are shown to the user."""

    GTIDS = "GTIDs"
    SEMI_SYNC_PLUGIN = "the semi-sync plugin"


@dataclass(frozen=True, slots=True)
class PrepareResult:
    """The servers with the work that is left on each, the source first, and what the candidates need next."""

    files: ClusterFiles
    servers: Sequence[ServerPlan]
    empty: Sequence[Address] = ()  # candidates to fill
    direct: Sequence[Address] = ()  # candidates that replicate from the source instead of the cluster
    awaits: Prerequisite | None = None  # if one is missing, nothing was changed
    elsewhere: Sequence[Text] = ()  # the work that is left on members and replicas, in sentences
    is_running: bool = False  # whether the cluster of these files runs
    is_standby: bool = False  # all `servers` are candidates
    follows_cluster: bool = False  # its source is another Kingbus cluster
    hands_over_to: Sequence[Address] = ()  # the run has only written these to ``source.standby``

    def work_left(self, *, on_source: bool = True) -> Iterator[Text]:
        """Yield the instructions for the DBA, line by line. Without `on_source`, leave out those for the source."""
        for server in self.servers:
            is_source = server is self.servers[0] and not self.is_standby
            if on_source or not is_source:
                yield from _work_on(server, is_source=is_source)
        yield from self.elsewhere
        if self.awaits:
            yield (
                f"Failover needs {self.awaits}, so no server and no file was changed. Run this command again after "
                "that."
            )


def _work_on(server: ServerPlan, *, is_source: bool) -> Iterator[Text]:
    """Yield the lines that say which settings a server still needs, and then its other work."""
    if server.provider is not None:
        yield from console_lines(server.provider, server.address, server.option_lines)
    elif server.option_lines:
        yield f"Add these lines to the end of my.cnf on {server.address}, and restart it:"
        yield from (f"    {line}" for line in option_file_lines(server.option_lines))
    if is_source and "init_connect" in server.option_lines:
        names = ", ".join(name for name in _START_FENCED if name in server.option_lines)
        yield (
            f"With the lines for {names}, {server.address} admits applications only while it has a cluster "
            "with failover, which lifts the SIGNAL and starts the event scheduler if it was on. If the server "
            "is in use, add these lines once the nodes run."
        )
    for work in (*server.differences, *server.todo):
        yield Message(f"{server.address} ", work, ".")


def prepare_source(context: JobContext, request: PrepareRequest) -> PrepareResult:
    """Prepare the servers, and write the cluster's files. Raises OperationError, ConfigError and OSError."""
    with locked(request.directory):
        return prepare_servers(context, request, ClusterFiles(request.directory), context.login)


def prepare_servers(context: JobContext, request: PrepareRequest, files: ClusterFiles, login: Login) -> PrepareResult:
    """Do the work of `prepare_source` on files that the caller has locked."""
    failover = configuration.has_failover(files, request)
    observer = context.observer
    if failover and request.members:
        raise OperationError(
            "--member is for a source that another system fails over, but this cluster uses Kingbus's own failover",
            Reason.REQUEST,
            advice="Name the server with --candidate instead",
        )
    if request.standby_of:
        standby.refuse_options(files, request)
    addresses = configuration.servers_to_prepare(files, request)
    with (
        open_servers(addresses, login, observer, failover=failover, logins=request.logins) as servers,
        contextlib.ExitStack() as stack,
        naming(addresses[0]),
    ):
        listed = files.config.source.servers if files.exists else ()
        for server in servers if request.only_candidates else servers[1:]:
            if server.address not in listed:
                refuse_second_name(server, [address for address in listed if address not in addresses], login)
        external = None
        if request.standby_of:
            external_login = Login.read(request.standby_defaults_file)
            external = stack.enter_context(open_external_source(request.standby_of, external_login, observer))
            external.refuse_own(servers)
        is_standby = standby.is_standby(context.client, files, request, servers)
        if external is not None and not is_standby:
            return _add_standby_section(request, files, servers, external)
        open_server = partial(open_replica, login=login, observer=observer, stack=stack)
        preparation = _Preparation(request, files, servers, open_server, is_standby=is_standby, external=external)
        if failover or request.gtids:
            preparation.find_cluster(context.client)
        return preparation.run()


def _add_standby_section(
    request: PrepareRequest, files: ClusterFiles, servers: Sequence[ServerPlan], external: ExternalSource
) -> PrepareResult:
    """Write only ``source.standby``, for a running cluster that has its own source."""
    if files.config.source.failover.mode == "off":
        raise OperationError(
            "the cluster has its own source, and can hand over only with failover. Nothing was changed",
            Reason.SETTINGS,
            advice=Message("First run ", suggest("candidates add", "HOST:PORT")),
        )
    session = servers[0].session
    external.plan_section(files)
    external.check(files.config.source, servers, is_read=True)
    if files.changes:
        session.observer.step(f"Write {', '.join(map(str, files.changes))}")
        session.perform(files.write, preview=lambda: None)
    session.after_changes(lambda: external.check_login(files.config.source))
    return PrepareResult(files, servers, is_running=True, hands_over_to=request.standby_of)


@dataclass(frozen=True, slots=True)
class _FailoverPlan:
    """The changes for failover that have passed all checks. Each server's settings are in its own `ServerPlan`.

    :ivar reader: the account that reads the binlog
    :ivar admin: the account that manages the servers
    :ivar account_statements: for each server in its order, the statements that set up those accounts, by user
    :ivar gtids: the change that turns GTIDs on, or None if the source has them, but another server cannot get them
    """

    reader: NodeAccount
    admin: NodeAccount
    account_statements: Sequence[Mapping[str, Sequence[str]]]
    gtids: GtidChange | None


class _Preparation:
    """Prepares the `servers`, of which the first is the source. `open_server` logs in to a further replica.

    If the cluster `is_standby`, the first server is a candidate like the others. The `external` source is given only if
    the user has named it in this run.
    """

    def __init__(
        self,
        request: PrepareRequest,
        files: ClusterFiles,
        servers: Sequence[ServerPlan],
        open_server: Callable[[Address], ServerPlan],
        *,
        is_standby: bool,
        external: ExternalSource | None,
    ) -> None:
        self._request = request
        self._files = files
        self._servers = servers
        self._open_server = open_server
        self._is_standby = is_standby
        self._external = external
        self._source = servers[0]
        self._candidates = servers if is_standby else servers[1:]
        self._observer = self._source.session.observer
        self._taken = {number for server in servers for number in check.used_server_ids(server.session)}
        self._taken |= external.server_ids if external else set()
        self._is_running = files.exists and read_user(files.config.source) in self._source.readers()
        self._starts_with_failover = False  # this run turns failover on, for a cluster that is not installed yet
        self._becomes_standby = False  # this run gives such a cluster the section ``source.standby``
        self._cluster: RunningCluster | None = None
        self._no_answer: Text = ""  # why a cluster that runs could not be asked

    def find_cluster(self, client: AdminClient) -> None:
        """Ask the admin API, if there is a sign that the cluster runs."""
        is_known_to_run = self._request.only_candidates
        names_nodes = client.url != DEFAULT_URL
        if not (self._is_running or is_known_to_run or names_nodes):
            return
        try:
            cluster = read_running_cluster(client)
            if not self._is_own(cluster.view):
                raise OperationError(
                    f"the cluster at --admin has the source {cluster.view.source}, which is not the server being "
                    "prepared",
                    Reason.WRONG_SERVER,
                )
        except (OperationError, AdminError) as error:
            if is_known_to_run or (isinstance(error, OperationError) and error.reason is Reason.INTERRUPTED):
                raise
            # A missing or unrelated answer matters only if this cluster is known to read from the source.
            self._no_answer = Message(error) if self._is_running else ""
        else:
            self._cluster = cluster
            self._is_running = self._files.exists
            self._taken |= set(cluster.view.replicas.values())

    def _is_own(self, cluster: ClusterView) -> bool:
        if self._is_standby:
            return self._request.only_candidates or cluster.manages(self._source.address)
        return cluster.source_identity.name == self._source.identity.name

    def run(self) -> PrepareResult:
        """Plan the configuration and the accounts, refuse unsuitable servers, and prepare with or without failover."""
        request = self._request
        files = self._files
        source = self._source
        is_new = not files.exists
        listed = () if is_new else files.config.source.servers
        had_failover = not is_new and files.config.source.failover.mode != "off"
        self._becomes_standby = self._is_standby and (is_new or not files.config.source.standby.endpoints)
        if self._cluster is not None:
            knows_rejoin = self._cluster.knows_rejoin
        else:  # nodes that cannot be asked may be of any release
            knows_rejoin = self._is_standby or not (files.hosts or self._is_running)
        self._starts_with_failover = configuration.plan_configuration(
            files, request, source, self._taken, knows_rejoin=knows_rejoin
        )
        if not knows_rejoin:
            self._warn_of_earlier_nodes(had_failover=had_failover)
        configuration.plan_tls(files, source.session, is_new=is_new)
        reader, admin = configuration.name_accounts(files, request, self._servers)
        self._refuse_unsuitable(failover=admin is not None)
        self._refuse_unrelated(() if self._becomes_standby else listed)
        if (external := self._external) is not None:
            external.plan_section(files)
            external.check(files.config.source, self._servers, is_read=not self._becomes_standby)
        self._plan_semi_sync(reader, admin, is_new=is_new)
        # There is an admin account exactly if failover will be on.
        result = self._without_failover(reader) if admin is None else self._with_failover(reader, admin)
        if note := undo_format_note(source):
            self._observer.note_once(note)
        follows = external is not None and external.is_cluster
        return replace(result, is_running=self._is_running, is_standby=self._is_standby, follows_cluster=follows)

    def _without_failover(self, reader: NodeAccount) -> PrepareResult:
        """Prepare a source that Kingbus only reads from. Its account reaches the other members through the binlog."""
        request = self._request
        files = self._files
        source = self._source
        members = Members(source, request.members, reader, files.config.source.server_id)
        members.check_galera()
        self._plan_settings(None, ())
        gtids = self._plan_gtids() if request.gtids else None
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

    def _with_failover(self, reader: NodeAccount, admin: NodeAccount) -> PrepareResult:
        """Prepare the source and its candidates. If failover lacks a prerequisite, change nothing."""
        files = self._files
        source = self._source
        detached = [server for server in self._candidates if not server.channels]
        empty = [server for server in detached if self._is_replaced(server) or is_empty(server.session)]
        # A server that failover manages gets its access mode from the leader.
        unguarded = [server for server in empty if self._is_standby and not server.is_managed(admin.user)]
        self._plan_settings(admin, empty)
        self._plan_same_behaviour(empty)
        gtids = self._plan_gtids()
        risks = list(self._plugin_risks())
        # The DBA must act before GTIDs can be turned on. `_plan_gtids` has added the steps to the servers' work.
        if source.lacks_gtids and gtids is None:
            return PrepareResult(files, self._servers, awaits=Prerequisite.GTIDS, elsewhere=risks)
        if risks:
            return PrepareResult(files, self._servers, awaits=Prerequisite.SEMI_SYNC_PLUGIN, elsewhere=risks)
        plan = self._plan_failover(reader, admin, gtids)
        on_replicas = self._carry_out(plan)
        for server in unguarded:
            self._make_read_only(server)
        elsewhere: list[Text] = [*on_replicas]
        if (external := self._external) is not None:
            source.session.after_changes(lambda: external.check_login(files.config.source))
            elsewhere += external.work_left()
            if empty:
                external.warn_if_undumpable()
        elif not self._is_standby:
            self._check_retention()
        self._advise_on_failover(reader, admin)
        direct = [server.address for server in self._candidates if server.replicates_from(source)]
        return PrepareResult(files, self._servers, [server.address for server in empty], direct, elsewhere=elsewhere)

    def _plan_failover(self, reader: NodeAccount, admin: NodeAccount, gtids: GtidChange | None) -> _FailoverPlan:
        """Plan the accounts, keys and parallel apply, and warn of what weakens a failover. This changes nothing."""
        source = self._source
        self._check_source(reader)
        account_statements = [self._plan_account_statements(server, reader, admin) for server in self._servers]
        keys = {server.address: check.public_key(server.session) for server in self._servers}
        if note := plan_short_waits(self._files, self._servers, is_new=self._starts_with_failover):
            self._observer.note_once(note)
        self._plan_keys(self._files, keys, reader, admin)
        plan_workers = row_format.plan_standby_apply if self._is_standby else row_format.plan_parallel_apply
        plan_workers(self._servers, None if self._cluster is None else self._cluster.view)
        self._plan_failover_off(admin)
        self._describe_rewind(admin)
        # The nodes cannot tell a source with a channel from a demoted one, so it stays unwritable after a restart.
        for channel in () if self._is_standby else source.channels:
            problem = describe_leftover_channel(source.dialect, channel.name, channel.address)
            self._observer.note_once(f"Warning: {source.address} {problem};")
        return _FailoverPlan(reader, admin, account_statements, gtids)

    def _carry_out(self, plan: _FailoverPlan) -> list[str]:
        """Store the passwords, change the servers, list the candidates in the files, and log in as the nodes will.

        Return the work that turning GTIDs on has left.
        """
        files = self._files
        # ``source.standby`` is not valid without failover, and no node is running that could notice it too early.
        self._write(files, files.write if self._becomes_standby else files.write_without_failover)
        for server, statements in zip(self._servers, plan.account_statements, strict=True):
            with naming(server.address):
                self._set_up_failover(server, statements)
        left = [] if plan.gtids is None else plan.gtids.run()
        self._switch_to_auto_position(has_gtids=plan.gtids is not None)
        # ``source prepare`` always writes the files here. ``candidates add`` holds them back until its server is
        # filled, and while that server still lacks lines in my.cnf.
        awaits_restart = self._request.awaits_restarts and self._candidates[0].option_lines
        if files.changes and self._request.lists_candidates and not awaits_restart:
            self._source.session.after_changes(files.write)
        for server in self._servers:
            with naming(server.address):
                server.session.after_changes(partial(self._check, server, plan.reader, plan.admin))
        return left

    # Plans, which change nothing

    def _refuse_unsuitable(self, *, failover: bool) -> None:
        """Refuse a server of another flavor than the source's, and with `failover` one that is too old for that."""
        source = self._source
        for server in self._servers:
            dialect = server.dialect
            if dialect.flavor is not source.dialect.flavor:
                raise OperationError(
                    f"{server.address} is {dialect.flavor}, and {source.address} is {source.dialect.flavor}: they "
                    "cannot replace each other",
                    Reason.SETTINGS,
                )
            if failover and not dialect.can_be_managed:
                advice = f"upgrade it to {'.'.join(map(str, dialect.oldest_managed))} or newer"
                raise OperationError(f"{server.address} is too old for failover", Reason.SETTINGS, advice=advice)

    def _refuse_unrelated(self, listed: Sequence[Address]) -> None:
        """Refuse a candidate that may belong to another topology. `listed` are the servers that the cluster knows."""
        for server in self._candidates:
            if self._is_replaced(server):
                continue
            with naming(server.address):
                is_listed = server.address in listed or self._reads_cluster(server)
                if not self._is_standby:
                    refuse_unrelated(server, self._source, is_listed=is_listed)
                elif not is_listed and not self._points_at_nodes(server):
                    standby.refuse_used(server)

    def _is_replaced(self, server: ServerPlan) -> bool:
        """Return whether the caller will delete this server's data, so that it counts as empty."""
        return self._request.replaces_data and server.address in self._request.candidates

    def _reads_cluster(self, server: ServerPlan) -> bool:
        """Return whether the server and the cluster both say so. On MariaDB, all clusters may have one server_id."""
        if self._cluster is None:
            return False
        view = self._cluster.view
        names = [channel.source.name for channel in server.channels]
        return names == [view.name_for(server.dialect)] and server.identity.server_id in view.replicas.values()

    def _points_at_nodes(self, server: ServerPlan) -> bool:
        """Return whether the server's only channel has a node's address, even if it is not connected now."""
        nodes = () if self._cluster is None else self._cluster.view.nodes
        return len(server.channels) == 1 and server.channels[0].address in nodes

    def _warn_of_earlier_nodes(self, *, had_failover: bool) -> None:
        """Warn that the nodes may not know ``source.failover.rejoin``: if the user asks for it, or failover starts
        without it.
        """
        failover = self._files.config.source.failover
        if self._request.rejoin not in (None, "manual"):
            self._observer.note_once(
                "Warning: nodes of earlier releases reject source.failover.rejoin. Upgrade them first."
            )
        elif not had_failover and failover.mode != "off" and failover.rejoin == "manual" and not self._request.rejoin:
            self._observer.note_once(
                Message(
                    "A former source will not rejoin by itself, because a node may be of an earlier release. If none "
                    "is, run ",
                    mention("source prepare"),
                    " with --rejoin clean.",
                )
            )

    def _plan_gtids(self) -> GtidChange | None:
        """Return the change that turns GTIDs on where they are off, or None if the DBA has to act first."""
        source = self._source
        cluster = self._cluster
        if not source.dialect.has_gtid_mode:  # MariaDB always has GTIDs, so this change does nothing
            return GtidChange(source, (), None)
        if self._is_standby:  # only its empty servers can lack GTIDs, and none of them may write a transaction
            first, *others = [server for server in self._servers if server.lacks_gtids] or [source]
            alone = GtidChange(first, others, None)
            return alone if alone.plan(()) else None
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
            if not self._is_standby and not source.is_managed(admin.user):
                foreign_semi_sync.refuse_takeover(source, self._candidates, user)
        elif foreign_semi_sync.is_on(source):
            has_others = foreign_semi_sync.is_served_by_others(source, user)
            if has_others and is_new:  # the nodes may first connect while those replicas are away
                self._files.change_source(lambda settings: settings.update(semi_sync=False))
            self._observer.note(foreign_semi_sync.describe(source, self._files.config.source, has_others=has_others))

    def _plugin_risks(self) -> Iterator[Text]:
        """Yield a sentence for each server that lacks the semi-sync plugin, and could hang while it installs it."""
        for server in self._servers:
            with naming(server.address):
                if not server.has_semi_sync and (risk := install_risk(server.session, SEMI_SYNC)):
                    yield Message(risk, ".")

    def _check_source(self, reader: NodeAccount) -> None:
        """Run the nodes' checks with the DBA's account, so that a refusal comes before the first change.

        Skip them if the source would fail them until it has its planned settings, or if a running cluster has passed
        them.
        """
        source = self._source
        if self._is_standby:
            return
        if not source.option_lines and "server_id" not in source.persist and reader.user not in source.readers():
            with contextlib.closing(source.session.login.connect(source.address)) as connection:
                check.check_source(connection, self._files.config.source)

    def _plan_failover_off(self, admin: NodeAccount) -> None:
        """Add the script that restores each server's settings, unless it exists, or failover has changed them."""
        for server in self._servers:
            path = self._files.directory / failover_off.file_name(server.address)
            with naming(server.address):
                if not path.exists() and not server.is_managed(admin.user):
                    self._files.changes[path] = failover_off.script(server)

    def _plan_same_behaviour(self, empty: Sequence[ServerPlan]) -> None:
        """Add to each candidate's work the differences from the source that need a restart or a decision."""
        failover = self._files.config.source.failover
        candidates = [server for server in self._candidates if server.address not in failover.read_replicas]
        if candidates and (source := self._source_behaviour()) is not None:
            for server in candidates:
                with naming(server.address):
                    plan_same_behaviour(server, source, failover.accept_differences, is_empty=server in empty)

    def _source_behaviour(self) -> Behaviour | None:
        """Return None for a standby that does not know it yet. The fill then asks the server that it copies."""
        if not self._is_standby:
            return await_behaviour(self._source.session)
        if self._external is not None:
            return self._external.behaviour()
        return None if self._cluster is None else self._cluster.view.state.metadata.behaviour

    def _describe_rewind(self, admin: NodeAccount) -> None:
        is_chosen_now = self._starts_with_failover or self._request.rejoin is not None
        if is_chosen_now and self._files.config.source.failover.rejoin == "rewind":
            self._observer.note_once(
                f"With rejoin: rewind, {admin.user} may read, change and drop every table on these servers, also "
                "outside the binlog. So can anyone who can read its password file on a node."
            )

    def _plan_settings(self, admin: NodeAccount | None, empty: Sequence[ServerPlan]) -> None:
        """Plan each server's settings, and a new server_id for one that has the cluster's or an earlier server's.

        `admin` is None without failover. The `empty` servers also give up the default id.
        """
        config = self._files.config
        clashing = {config.source.server_id, config.serve.server_id}
        uuids = set()
        for server in self._servers:
            with naming(server.address):
                server.plan_settings(None if admin is None else admin.user)
            # A server that this run does not name may have the default id.
            unwanted = clashing | {_DEFAULT_SERVER_ID} | self._external_ids(server) if server in empty else clashing
            server.plan_server_id(unwanted, self._taken | clashing)
            clashing.add(server.server_id)
            if (uuid := server.identity.uuid) and uuid in uuids:
                server.todo.append(
                    "has another server's server_uuid: delete auto.cnf in its data directory, and restart it"
                )
            uuids.add(uuid)
        if admin is not None:
            row_format.plan_format(self._servers)

    def _external_ids(self, server: ServerPlan) -> set[int]:
        """Return the ids that a standby's empty server must not have: it would skip the transactions with its own."""
        if (external := self._external) is not None:
            may_clash = external.hides_writer and not server.has_generated_id
            return external.server_ids | ({server.server_id} if may_clash else set())
        if self._is_standby and self._cluster is not None:
            return {self._cluster.view.source_identity.server_id}
        return set()

    def _plan_account_statements(
        self, server: ServerPlan, reader: NodeAccount, admin: NodeAccount
    ) -> dict[str, list[str]]:
        with naming(server.address):
            accounts = dict.fromkeys((reader, admin))
            host = STANDBY_HOST if self._is_standby else cluster_host(self._source.session, reader.user)
            return plan_accounts(server, accounts, failover=True, resets_passwords=self._is_replaced(server), host=host)

    def _plan_keys(
        self, files: ClusterFiles, keys: Mapping[Address, str], reader: NodeAccount, admin: NodeAccount | None
    ) -> None:
        """Add the keys, and then the manifests, whose Secret has a copy of them."""
        configuration.plan_keys(files, keys, self._observer)
        if self._request.kubernetes or kubernetes.has_manifests(files.directory):
            kubernetes.add_manifests(files, self._request.kubernetes, reader, admin)

    # Changes

    def _write(self, files: ClusterFiles, write: Callable[[], None]) -> None:
        """Announce the changed files, and store them with `write`, except in a dry run."""
        # Without `lists_candidates`, the configuration's new failover settings are not stored, so it is not named.
        named: list[object] = [
            one for one in files.changes if self._request.lists_candidates or one.name != CONFIGURATION
        ]
        if isinstance(files, SpecFiles):  # its paths are temporary, and only the Secrets are stored yet
            named = list(filter(None, map(files.key_of, files.changes)))
        if named:
            self._observer.step(f"Write {', '.join(map(str, named))}")
        if files.changes:
            self._source.session.perform(write, preview=lambda: None)  # the step has named the files
        for note in files.notes:
            self._observer.note_once(note)

    def _set_up_failover(self, server: ServerPlan, account_statements: Mapping[str, Sequence[str]]) -> None:
        """Give one server the accounts, the semi-sync plugin, the planned settings and parallel apply."""
        restore_settings(server.session)
        for user, statements in account_statements.items():
            self._observer.check_interrupt()
            self._observer.step(f"Set up the account {user} on {server.address}")
            run_while_read_only(server.session, *statements)
        if not server.has_semi_sync:
            self._observer.step(f"Install the semi-sync plugin on {server.address}")
            install_semi_sync(server.session)
        self._change_settings(server)
        with warning_on_refusal(server.session):
            run_set_up(server.session, server.parallel)
            note_option_lines(server.session, server.parallel_lines)

    def _make_read_only(self, server: ServerPlan) -> None:
        """Keep writes away from a standby's empty server. MariaDB stays so by its lines in my.cnf."""
        if not server.access.is_read_only:
            self._observer.step(f"Make {server.address} read-only")
            name = "super_read_only" if "super_read_only" in server.variables else "read_only"
            with naming(server.address):
                change(server.session, {name: "ON"}, persist=True)

    def _change_settings(self, server: ServerPlan) -> None:
        if server.persist:
            self._observer.step(f"Set {' and '.join(server.persist)} on {server.address}")
            change(server.session, server.persist, persist=True)

    def _switch_to_auto_position(self, *, has_gtids: bool) -> None:
        """Let the candidates that read the cluster by position go by GTID. `has_gtids`: all servers have GTIDs now."""
        for server in self._candidates:
            if self._cluster is not None and (has_gtids or not server.lacks_gtids):
                if auto_position.can_switch(server, self._cluster.view):
                    with naming(server.address):
                        auto_position.switch(server, self._cluster.view)
            elif self._no_answer and any(not channel.by_gtid for channel in server.channels):
                self._observer.note(
                    Message(
                        f"Warning: {server.address} still replicates by position, because the cluster could not be "
                        "asked (",
                        self._no_answer,
                        ").",
                    )
                )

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

    # Checks of the result

    def _advise_on_failover(self, reader: NodeAccount, admin: NodeAccount) -> None:
        """Warn of accounts that pass the fence and of other formats than ROW, and recommend the shutdown hook."""
        if not self._request.lists_candidates:  # the caller prepares them again, once a fill has replaced the accounts
            return
        for line in account_warnings(self._servers, (reader.user, admin.user)):
            self._observer.note(line)
        if note := row_format.recommendation(self._servers):
            self._observer.note(note)
        files = self._files
        has_manifests = bool(self._request.kubernetes) or kubernetes.has_manifests(files.directory)
        self._observer.note(shutdown_hook_advice(on_kubernetes=has_manifests or isinstance(files, SpecFiles)))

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

    def _check(self, server: ServerPlan, reader: NodeAccount, admin: NodeAccount | None) -> None:
        """Log in as the nodes will, and add what their checks find to the server's work."""
        self._observer.step(f"Check {server.address} as the nodes will")
        route = server.session.login.route_by_name
        settings = self._files.config.source.for_listed_servers()
        gtid_mode = read_variable(server.session, "gtid_mode")  # this run may have changed it
        lacks_gtids = admin is not None and gtid_mode not in (None, "ON")
        # While the server awaits a restart or GTIDs, the checks would only repeat what is already left to do.
        is_pending = bool(server.option_lines) or lacks_gtids
        with check.log_in(route(server.address), settings) as connection:
            # A running cluster has passed these checks, and would take a second registration for another reader.
            if server not in self._candidates and not is_pending and reader.user not in server.readers():
                for warning in check.check_source(connection, settings).warnings:
                    self._observer.note(f"Warning: {warning}.")
                if server.provider is not None and server.variables["binlog_format"] != "ROW":
                    self._observer.note(row_format_advice(server.provider))
        if admin is not None:
            blockers = check.failover_blockers(route(server.address), settings)
            if not is_pending:
                server.todo += blockers
