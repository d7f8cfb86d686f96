"""The order of ``kingbus source prepare``: check all servers, write the files, change the servers, check the result.

Each run compares the servers and the files with what is needed, so it needs no journal to continue after a kill. The
passwords are on disk before an account has them, and the servers are ready before a file turns failover on, which a
node may notice at once.
"""

from abc import ABC, abstractmethod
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
from kingbus_node.dbserver.dba.parallel_setup import note_option_lines, run_set_up, warning_on_refusal
from kingbus_node.dbserver.dba.settings import change, run_while_read_only
from kingbus_node.dbserver.facts.variables import read_variable
from kingbus_node.jobs.changes.prepare import (
    auto_position,
    check,
    configuration,
    failover_off,
    row_format,
)
from kingbus_node.jobs.changes.prepare.accounts import plan_accounts
from kingbus_node.jobs.changes.prepare.console import console_lines, row_format_advice
from kingbus_node.jobs.changes.prepare.encryption import plan_encryption
from kingbus_node.jobs.changes.prepare.failover_advice import account_warnings
from kingbus_node.jobs.changes.prepare.gtid_mode import GtidChange
from kingbus_node.jobs.changes.prepare.request import PrepareRequest
from kingbus_node.jobs.changes.prepare.running_cluster import RunningCluster, read_running_cluster
from kingbus_node.jobs.changes.prepare.same_behaviour import plan_same_behaviour
from kingbus_node.jobs.changes.prepare.server_plan import ServerPlan, option_file_lines
from kingbus_node.jobs.changes.prepare.sessions import naming
from kingbus_node.jobs.changes.prepare.short_waits import plan_short_waits
from kingbus_node.jobs.changes.prepare.undo_format import undo_format_note
from kingbus_node.jobs.changes.shutdown_hook import shutdown_hook_advice
from kingbus_node.jobs.cluster_files import kubernetes
from kingbus_node.jobs.cluster_files.files import CONFIGURATION, ClusterFiles, NodeAccount
from kingbus_node.jobs.cluster_files.spec_files import SpecFiles
from kingbus_node.jobs.copies.cluster import ClusterView
from kingbus_node.jobs.copies.plugin_settings import restore_settings
from kingbus_node.jobs.copies.plugins import SEMI_SYNC, install_risk, install_semi_sync
from kingbus_node.store.behaviour import Behaviour
from kingbus_node.util.addresses import Address
from kingbus_node.util.files import exists
from kingbus_node.util.problems import Message, Text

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


@dataclass(frozen=True, slots=True)
class FailoverPlan:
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


class Preparation(ABC):
    """The steps that are the same for a cluster with its own source, and for a standby.

    They take no server for the source. `own_source` and `standby_servers` have the steps that need one.
    """

    def __init__(
        self,
        request: PrepareRequest,
        files: ClusterFiles,
        servers: Sequence[ServerPlan],
        candidates: Sequence[ServerPlan],
    ) -> None:
        self._request = request
        self._files = files
        self._servers = servers
        self._candidates = candidates
        self._first = servers[0]  # the one that ``source.endpoints`` names
        self._observer = self._first.session.observer
        self._taken = {number for server in servers for number in check.used_server_ids(server.session)}
        self._is_running = files.exists and read_user(files.config.source) in self._first.readers()
        self._starts_with_failover = False  # this run turns failover on, for a cluster that is not installed yet
        self._cluster: RunningCluster | None = None
        self._no_answer: Text = ""  # why a cluster that runs could not be asked

    @abstractmethod
    def run(self) -> PrepareResult:
        """Plan the configuration and the accounts, refuse unsuitable servers, and prepare the others."""

    @abstractmethod
    def _is_own(self, cluster: ClusterView) -> bool:
        """Return whether a running cluster is the one whose servers are being prepared."""

    @abstractmethod
    def _refuse_candidate(self, server: ServerPlan, *, is_listed: bool) -> None:
        """Raise OperationError if a candidate may belong to another topology."""

    @abstractmethod
    def _source_behaviour(self) -> Behaviour | None:
        """Return None if it is not known yet. The fill then asks the server that it copies."""

    @abstractmethod
    def _source_ids(self, server: ServerPlan) -> set[int]:
        """Return further ids that an empty server must not have: it would skip the transactions with its own."""

    @abstractmethod
    def _account_host(self, reader: NodeAccount) -> str:
        """Return the host part of the nodes' accounts."""

    @abstractmethod
    def _plan_gtids(self) -> GtidChange | None:
        """Return the change that turns MySQL's GTIDs on where they are off, or None if the DBA has to act first."""

    @abstractmethod
    def _plan_replication(self, reader: NodeAccount) -> None:
        """Check that the nodes can read the source, and plan the parallel apply that its binlog allows."""

    @abstractmethod
    def _set_up(self, plan: FailoverPlan, empty: Sequence[ServerPlan]) -> list[Text]:
        """Call `_carry_out`, and return all work that is left elsewhere."""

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

    def _plan_files(self, listed: Sequence[Address]) -> tuple[NodeAccount, NodeAccount | None]:
        """Plan the configuration, and refuse unsuitable servers. Return the reader's account, and with failover the
        admin account. `listed`: the servers that the nodes know.
        """
        request = self._request
        files = self._files
        is_new = not files.exists
        self._starts_with_failover = configuration.plan_configuration(files, request, self._first, self._taken)
        configuration.plan_tls(files, [server.session for server in self._servers], is_new=is_new)
        configuration.add_first_user(files)
        plan_encryption(files, self._first.session, is_new=is_new, has_encrypted_volumes=request.encrypted_volumes)
        reader, admin = configuration.name_accounts(files, request, self._servers)
        self._refuse_unsuitable(failover=admin is not None)
        self._refuse_unrelated(listed)
        return reader, admin

    def _finished(self, result: PrepareResult) -> PrepareResult:
        if note := undo_format_note(self._first):
            self._observer.note_once(note)
        return replace(result, is_running=self._is_running)

    def _with_failover(self, reader: NodeAccount, admin: NodeAccount) -> PrepareResult:
        """Prepare all servers. If failover lacks a prerequisite, change nothing."""
        files = self._files
        first = self._first
        detached = [server for server in self._candidates if not server.channels]
        empty = [server for server in detached if self._is_replaced(server) or is_empty(server.session)]
        self._plan_settings(admin, empty)
        self._plan_same_behaviour(empty)
        gtids = self._gtid_change()
        risks = list(self._plugin_risks())
        # The DBA must act before GTIDs can be turned on. `_plan_gtids` has added the steps to the servers' work.
        if first.lacks_gtids and gtids is None:
            return PrepareResult(files, self._servers, awaits=Prerequisite.GTIDS, elsewhere=risks)
        if risks:
            return PrepareResult(files, self._servers, awaits=Prerequisite.SEMI_SYNC_PLUGIN, elsewhere=risks)
        elsewhere = self._set_up(self._plan_failover(reader, admin, gtids), empty)
        self._advise_on_failover(reader, admin)
        direct = [server.address for server in self._candidates if server.replicates_from(first)]
        return PrepareResult(files, self._servers, [server.address for server in empty], direct, elsewhere=elsewhere)

    def _plan_failover(self, reader: NodeAccount, admin: NodeAccount, gtids: GtidChange | None) -> FailoverPlan:
        """Plan the accounts, keys and parallel apply, and warn of what weakens a failover. This changes nothing."""
        self._plan_replication(reader)
        account_statements = [self._plan_account_statements(server, reader, admin) for server in self._servers]
        keys = {server.address: check.public_key(server.session) for server in self._servers}
        if note := plan_short_waits(self._files, self._servers, is_new=self._starts_with_failover):
            self._observer.note_once(note)
        self._plan_keys(self._files, keys, reader, admin)
        self._plan_failover_off(admin)
        self._describe_rewind(admin)
        return FailoverPlan(reader, admin, account_statements, gtids)

    def _carry_out(self, plan: FailoverPlan, write: Callable[[], None]) -> list[Text]:
        """Store the passwords, change the servers, list the candidates in the files, and log in as the nodes will.

        `write` stores the files before the first change. Return the work that turning GTIDs on has left.
        """
        files = self._files
        self._write(files, write)
        for server, statements in zip(self._servers, plan.account_statements, strict=True):
            with naming(server.address):
                self._set_up_failover(server, statements)
        left: list[Text] = [] if plan.gtids is None else [*plan.gtids.run()]
        self._switch_to_auto_position(has_gtids=plan.gtids is not None)
        # ``source prepare`` always writes the files here. ``candidates add`` holds them back until its server is
        # filled, and while that server still lacks lines in my.cnf.
        awaits_restart = self._request.awaits_restarts and self._candidates[0].option_lines
        if files.changes and self._request.lists_candidates and not awaits_restart:
            self._first.session.after_changes(files.write)
        for server in self._servers:
            with naming(server.address):
                server.session.after_changes(partial(self._check, server, plan.reader, plan.admin))
        return left

    # Plans, which change nothing

    def _refuse_unsuitable(self, *, failover: bool) -> None:
        """Refuse a server of another flavor than the first, and with `failover` one that is too old for that."""
        first = self._first
        for server in self._servers:
            dialect = server.dialect
            if dialect.flavor is not first.dialect.flavor:
                raise OperationError(
                    f"{server.address} is {dialect.flavor}, and {first.address} is {first.dialect.flavor}: they "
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
                self._refuse_candidate(server, is_listed=server.address in listed or self._reads_cluster(server))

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

    def _gtid_change(self) -> GtidChange | None:
        if not self._first.dialect.has_gtid_mode:  # MariaDB always has GTIDs, so this change does nothing
            return GtidChange(self._first, (), None)
        return self._plan_gtids()

    def _plugin_risks(self) -> Iterator[Text]:
        """Yield a sentence for each server that lacks the semi-sync plugin, and could hang while it installs it."""
        for server in self._servers:
            with naming(server.address):
                if not server.has_semi_sync and (risk := install_risk(server.session, SEMI_SYNC)):
                    yield Message(risk, ".")

    def _plan_failover_off(self, admin: NodeAccount) -> None:
        """Add the script that restores each server's settings, unless it exists, or failover has changed them."""
        for server in self._servers:
            path = self._files.directory / failover_off.file_name(server.address)
            with naming(server.address):
                if not exists(path) and not server.is_managed(admin.user):
                    self._files.changes[path] = failover_off.script(server)

    def _plan_same_behaviour(self, empty: Sequence[ServerPlan]) -> None:
        """Add to each candidate's work the differences from the source that need a restart or a decision."""
        failover = self._files.config.source.failover
        candidates = [server for server in self._candidates if server.address not in failover.read_replicas]
        if candidates and (source := self._source_behaviour()) is not None:
            for server in candidates:
                with naming(server.address):
                    plan_same_behaviour(server, source, failover.accept_differences, is_empty=server in empty)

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
            unwanted = clashing | {_DEFAULT_SERVER_ID} | self._source_ids(server) if server in empty else clashing
            server.plan_server_id(unwanted, self._taken | clashing)
            clashing.add(server.server_id)
            if (uuid := server.identity.uuid) and uuid in uuids:
                server.todo.append(
                    "has another server's server_uuid: delete auto.cnf in its data directory, and restart it"
                )
            uuids.add(uuid)
        if admin is not None:
            row_format.plan_format(self._servers)

    def _plan_account_statements(
        self, server: ServerPlan, reader: NodeAccount, admin: NodeAccount
    ) -> dict[str, list[str]]:
        with naming(server.address):
            accounts = dict.fromkeys((reader, admin))
            host = self._account_host(reader)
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
            self._first.session.perform(write, preview=lambda: None)  # the step has named the files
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
