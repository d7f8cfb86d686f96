"""The job ``kingbus candidates add``.

The nodes learn of an empty server only once it is filled. So status never lists a half-made candidate, and with the
first one, commits do not wait before they can be protected. Each step looks at the server and not at a record, so the
same command continues after a kill.

A standby has no commits, and lists the server first: the leader then records the fill's proof, which a takeover needs.
"""

import contextlib
import math
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from enum import Enum, auto
from pathlib import Path
from typing import Final

from kingbus_node.api.connection import NoResponseError
from kingbus_node.api.failover import Candidate, Primary
from kingbus_node.dbserver.dba.databases import is_empty, list_databases
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.dba.observer import Observer
from kingbus_node.dbserver.dba.position import read_position
from kingbus_node.dbserver.dba.privileges import Job
from kingbus_node.dbserver.dba.session import DbaSession, first_login
from kingbus_node.dbserver.errors import ServerError
from kingbus_node.dbserver.facts.channels import ChannelStatus, ThreadError, read_channels
from kingbus_node.dbserver.facts.identity import read_identity
from kingbus_node.dbserver.managed.upstream import upstream_of
from kingbus_node.dbserver.markers import PROVISION_LOCK, replace_command
from kingbus_node.jobs.changes.candidates.preferences import Preferences, set_preferences
from kingbus_node.jobs.changes.candidates.replacement import Replacement, has_cluster_history
from kingbus_node.jobs.changes.prepare.job import prepare_servers
from kingbus_node.jobs.changes.prepare.preparation import PrepareResult
from kingbus_node.jobs.changes.prepare.request import PrepareRequest
from kingbus_node.jobs.changes.prepare.server_plan import ServerPlan
from kingbus_node.jobs.cluster_files.location import Deployment
from kingbus_node.jobs.context import JobContext
from kingbus_node.jobs.copies.add import backup_or_source
from kingbus_node.jobs.copies.attach import ReplicationAccount, replicates_from
from kingbus_node.jobs.copies.cluster import ClusterView, read_cluster
from kingbus_node.jobs.copies.fill_options import FillOptions
from kingbus_node.jobs.copies.inputs import find_account
from kingbus_node.jobs.copies.journal import Command, unfinished_command, unfinished_error
from kingbus_node.jobs.copies.logins import log_in, read_logins, refuse_external_source
from kingbus_node.jobs.copies.physical_copy import is_being_attached
from kingbus_node.jobs.copies.replica import NewReplica
from kingbus_node.jobs.copies.roles import Use, refuse_if_in_use
from kingbus_node.jobs.recovery.rewind.rejoin import RejoinOutcome, RejoinRequest, refuse_if_unjoinable, rejoin_server
from kingbus_node.util.addresses import Address
from kingbus_node.util.problems import Message, Text
from kingbus_node.util.suggestions import mention, suggest
from kingbus_node.util.waiting import polling

_READY_TIMEOUT: Final = 60.0
_POLL_INTERVAL: Final = 0.2
_AGAIN: Final = "Then run this command again."
_COMMITS_WAIT: Final = (
    "This is the first candidate, so failover will be on: every commit then waits for the cluster, and hangs while it "
    "has no quorum."
)


@dataclass(frozen=True, slots=True)
class AddCandidateRequest:
    """The arguments of ``kingbus candidates add``.

    :ivar fill: where an empty server gets its copy from
    :ivar mode: the new ``source.failover.mode``, or None to keep it. `rejoin` is the same for
        ``source.failover.rejoin``
    :ivar replicas: further servers that turn GTIDs on with the source. `ignored_replicas` are the IDs of those that
        need not
    :ivar user: with `password_file` and `node_ca`, the login with which the server replicates from the nodes
    :ivar replaces_data: ``--replace``, which deletes the data of a server that is no replica
    :ivar reads_only: list the server as a read replica, which is never promoted
    :ivar preferences: its zone, its priority, and whether it is promoted only by name
    """

    server: Address
    fill: FillOptions
    mode: str | None = None
    rejoin: str | None = None
    replicas: Sequence[Address] = ()
    ignored_replicas: Sequence[str] = ()
    user: str | None = None
    password_file: Path | None = None
    node_ca: str = ""
    replaces_data: bool = False
    reads_only: bool = False
    preferences: Preferences = field(default_factory=Preferences)


@dataclass(frozen=True, slots=True)
class CandidateFill:
    """The step that `JobContext.delegate` may carry out, as ``replicas add`` does."""

    fill: FillOptions
    account: ReplicationAccount
    logins: Sequence[Login]
    only_checks: bool = False
    keeps_data: bool = False  # so it needs no backup and no donor


@dataclass(frozen=True, slots=True)
class AddCandidateResult:
    work_left: Sequence[Text]
    is_ready: bool = False  # the leader says that the server can be promoted
    protected_source: str | None = None
    rejoin: RejoinOutcome | None = None  # if the server had to be pointed at the cluster; a refusal ends the job
    takes_reads: bool = False  # the leader says so of a read replica


def add_candidate(context: JobContext, request: AddCandidateRequest) -> AddCandidateResult:
    """Make a server a candidate, and wait until it can be promoted. Raises what `_Addition` does."""
    with context.cluster.change(context.client, context.observer) as deployment:
        return _Addition(context, request, deployment).run()


class _Contents(Enum):
    """The server's contents when the job begins, which decide the steps."""

    EMPTY = auto()
    HALF_FILLED = auto()  # an earlier fill was interrupted, so its accounts and tables tell nothing yet
    DATA = auto()  # the cluster's data, as on a replica or a former source; it needs no fill
    PHYSICAL_COPY = auto()  # data that has yet to be attached and compared
    UNWANTED = auto()  # data that the user wants replaced


class _Addition:
    """Makes one server a candidate. Methods raise OperationError, ServerError, AdminError, ConfigError and OSError."""

    def __init__(self, context: JobContext, request: AddCandidateRequest, deployment: Deployment) -> None:
        self._context = context
        self._client = context.client
        self._observer = context.observer
        self._request = request
        self._server = request.server
        self._deployment = deployment
        self._files = deployment.files
        self._logins = read_logins(context, request.fill)
        self._is_standby = self._client.status().is_standby

    def run(self) -> AddCandidateResult:
        """Inspect the server, and take the steps that its contents need."""
        refuse_external_source(self._context, self._server)
        if self._request.reads_only:
            self._check_reads_only()
        self._check_preferences()
        if self._request.preferences != Preferences() and self._is_managed_source():
            return self._set_preferences_of_source()
        contents = self._inspect()
        if self._files.config.source.failover.mode == "off":
            self._observer.note(_COMMITS_WAIT)
        if contents is _Contents.DATA:
            return self._add_with_data()
        if self._context.dry_run:
            return self._preview_with_fill(contents)
        return self._add_with_fill(contents)

    def _is_managed_source(self) -> bool:
        return self._files.config.source.failover.mode != "off" and self._server == read_cluster(self._client).source

    def _set_preferences_of_source(self) -> AddCandidateResult:
        """Change only the settings. The source's zone counts now, and the others once it is a candidate again."""
        self._observer.note(f"{self._server} is the source, so only its zone, priority and --manual-only change.")
        self._set_preferences()
        return AddCandidateResult([_AGAIN] if self._deployment.apply() else [])

    def _set_preferences(self) -> None:
        self._files.change_configuration(
            lambda document: set_preferences(document, self._server, self._request.preferences)
        )

    def _add_with_data(self) -> AddCandidateResult:
        """Add a server that already has the cluster's data, but may replicate from elsewhere or not at all."""
        prepared = self._prepare(lists_candidates=True, replaces_data=False)
        if _is_unlisted(prepared):
            return _stopped(prepared)
        return self._put_into_effect(prepared, may_need_rejoin=True)

    def _add_with_fill(self, contents: _Contents) -> AddCandidateResult:
        """Make the server a replica with the cluster's data, and then add it."""
        if contents is _Contents.PHYSICAL_COPY:
            self._fill(self._options_without_copy(), keeps_data=True)
        elif contents is _Contents.HALF_FILLED:
            # The early check may leave the choice open. Nothing is prepared before this fill, so choose at once.
            fill = self._check_copy_early() or self._choose_copy()
            self._fill(fill, keeps_data=False)
        elif (stopped := self._prepare_and_fill(is_replaced=contents is _Contents.UNWANTED)) is not None:
            return stopped
        # Even if it was prepared before: the fill has replaced the server's accounts with those of a copy.
        prepared = self._prepare(lists_candidates=True, replaces_data=False)
        if _is_unlisted(prepared):
            return _stopped(prepared)
        return self._put_into_effect(prepared, may_need_rejoin=False)

    def _prepare_and_fill(self, *, is_replaced: bool) -> AddCandidateResult | None:
        """Prepare the server without listing it, delete its data if it `is_replaced`, and fill it.

        Return None once it is filled. If the DBA has to act first, return the job's result, and delete nothing.
        """
        with self._replacing() if is_replaced else contextlib.nullcontext() as replacement:
            fill = self._check_copy_early()
            if replacement is not None:
                replacement.confirm(self._context, self._request.fill)
            prepared = self._prepare(lists_candidates=self._is_standby, replaces_data=self._request.replaces_data)
            if not self._is_standby:
                self._files.reread()
            if prepared.awaits or _candidate(prepared).has_work:
                return _stopped(prepared)
            if fill is None:
                fill = self._choose_copy()
            if replacement is not None:
                replacement.empty()
        if self._is_standby and not self._await_listing():
            return AddCandidateResult([_AGAIN])
        self._fill(fill, keeps_data=False)
        return None

    def _await_listing(self) -> bool:
        """Give the nodes the files that list the server. Return False if the user must first restart some node."""
        restarts_left = self._deployment.apply()
        for _ in polling(_READY_TIMEOUT, _POLL_INTERVAL, self._observer.check_interrupt):
            if read_cluster(self._client).manages(self._server):
                return True
            if restarts_left:
                return False
        raise OperationError(
            f"the leader does not list {self._server} yet", Reason.BUSY, advice=Message("See ", suggest("status"))
        )

    def _preview_with_fill(self, contents: _Contents) -> AddCandidateResult:
        """Show the steps of `_add_with_fill` in a dry run, whose script prepares the server only once."""
        fill: FillOptions | None = None
        if contents is _Contents.PHYSICAL_COPY:
            fill = self._options_without_copy()
        elif contents is _Contents.UNWANTED:  # it keeps its data in a dry run, so its fill can only be named
            with self._replacing() as replacement:
                self._check_copy_early()
                replacement.confirm(self._context, self._request.fill)
                replacement.empty()
        else:
            fill = self._check_copy_early()
        prepared = self._prepare(lists_candidates=True, replaces_data=self._request.replaces_data)
        if _is_unlisted(prepared):
            return _stopped(prepared)
        if fill is None:  # the server still has its unwanted data, or the copy can be chosen only once it is prepared
            self._observer.step(
                Message(f"Fill {self._server}, as ", mention("replicas add"), " would once it is prepared")
            )
        else:
            self._fill(fill, keeps_data=contents is _Contents.PHYSICAL_COPY)
        return self._put_into_effect(prepared, may_need_rejoin=False)

    def _put_into_effect(self, prepared: PrepareResult, *, may_need_rejoin: bool) -> AddCandidateResult:
        """Give the nodes the files that list the server, and wait until the leader accepts it."""
        restarts_left = self._deployment.apply()
        # Go on if the leader already lists the server, even if some node has yet to be restarted.
        if self._find_listed(self._await_leader()) is None and restarts_left:
            return AddCandidateResult([_AGAIN])
        # Only a server that came with its data may need this. A fill has already pointed any other at the cluster.
        rejoin = self._rejoin() if may_need_rejoin else None
        if rejoin is not None and rejoin.refusal is not None:
            return AddCandidateResult([], rejoin=rejoin)
        left = list(prepared.work_left())
        # Waiting is pointless in a dry run, or while the DBA still has to change something on the server.
        if self._context.dry_run or _candidate(prepared).has_work:
            result = AddCandidateResult(left)
        elif self._server in self._files.config.source.failover.read_replicas:
            result = self._await_reads(left)
        else:
            result = self._await_ready(left)
        return replace(result, rejoin=rejoin)

    def _check_reads_only(self) -> None:
        """Refuse ``--reads-only`` in a cluster without failover."""
        if self._files.config.source.failover.mode == "off":
            raise OperationError(
                "Kingbus routes reads only with failover turned on, which needs a candidate",
                Reason.SETTINGS,
                advice="Add the first server without --reads-only",
            )

    def _check_preferences(self) -> None:
        """Refuse preferences that would have no effect."""
        preferences = self._request.preferences
        is_reader = self._request.reads_only or self._server in self._files.config.source.failover.read_replicas
        if is_reader and (preferences.priority or preferences.manual_only):
            raise OperationError(
                f"a read replica is never promoted, so {self._server} needs neither --priority nor --manual-only",
                Reason.SETTINGS,
                advice="Leave those options out",
            )
        zones = self._files.config.placement.zones
        if preferences.zone and zones and preferences.zone not in zones:
            self._observer.note(f"Warning: {preferences.zone} is a new zone. The others are {', '.join(zones)}.")

    def _find_account(self) -> ReplicationAccount:
        return find_account(self._files, self._request.user, self._request.password_file, self._request.node_ca)

    @contextlib.contextmanager
    def _session(self, job: Job, observer: Observer) -> Iterator[DbaSession]:
        """Log in to the new server with the first login that works there, and release its lock afterwards."""
        with first_login():
            session = log_in(self._logins, self._server, observer, "--source-defaults-file", job)
        with contextlib.closing(session):
            try:
                yield session
            finally:  # a server frees the locks of a closed connection only a moment later
                with contextlib.suppress(ServerError):
                    session.value(f"SELECT RELEASE_LOCK('{PROVISION_LOCK}')")

    def _inspect(self) -> _Contents:
        """Find out what the server holds, and refuse one that cannot become a candidate. This changes nothing."""
        cluster = read_cluster(self._client)
        # Such a cluster was bootstrapped from an archive, and no administrator has named its source since.
        if cluster.state.metadata.awaits_source:
            raise OperationError("the cluster has no source yet", Reason.BUSY, advice=self._client.archive().choices)
        # This compares only addresses. ``source prepare`` later refuses the source under any other name.
        if self._server == cluster.source:
            advice = Message(
                "Name a replica or an empty server as the candidate. If the source has lost its data, run ",
                suggest("source promote"),
                " first",
            )
            raise OperationError(f"{self._server} is the source", Reason.IN_USE, advice=advice)
        with self._session(Job.INSPECT, self._observer) as session:
            command = unfinished_command(session)
            # An earlier run, or ``replicas add``, was interrupted, and this job continues it. `is_being_attached`: that
            # run found data on the server, and was keeping it instead of loading a copy.
            if command is Command.ADD:
                return _Contents.PHYSICAL_COPY if is_being_attached(session) else _Contents.HALF_FILLED
            if command is not None:  # an interrupted restore, rewind or rebuild
                raise unfinished_error(command, self._server, advice="Run that command again")
            channels = read_channels(session)
            if not channels and is_empty(session):
                # Refuse a source or a member of a group. A fence is allowed, because a prepared candidate may have one.
                refuse_if_in_use(session, session.variables(), (), Use.FENCED)
                return _Contents.EMPTY
            return self._inspect_data(session, cluster, channels)

    def _inspect_data(self, session: DbaSession, cluster: ClusterView, channels: Sequence[ChannelStatus]) -> _Contents:
        """Continue `_inspect` for a server that has data or replication `channels`."""
        replaces_data = self._request.replaces_data
        if self._request.fill.gtid_position is not None and not replicates_from(session, cluster):
            return _Contents.PHYSICAL_COPY  # the user has given the position of a restored backup
        if not channels and replaces_data:  # ``--replace`` never deletes a replica's data
            return _Contents.UNWANTED
        # A server that has replicated through a table filter may lack data, so it must not become the source.
        if filtered := cluster.find_filtered(session):
            raise OperationError(
                f"{self._server} {filtered.reason}", Reason.FILTERED, advice=filtered.advice("Empty it first")
            )
        if channels:
            self._refuse_unpromotable(channels)
        # The GTIDs of MySQL and MariaDB cannot be compared. ``source prepare`` later refuses the other flavor.
        if session.dialect.flavor is cluster.flavor:
            self._refuse_unjoinable(session, cluster, channels)
            if not replaces_data and self._is_physical_copy(session, cluster, channels):
                return _Contents.PHYSICAL_COPY
        if replaces_data:
            self._observer.note(f"{self._server} is a replica, so it keeps its data.")
        return _Contents.DATA

    def _is_physical_copy(self, session: DbaSession, cluster: ClusterView, channels: Sequence[ChannelStatus]) -> bool:
        """Return whether the server seems to be restored from a physical backup, so that its data must be compared.

        Such a server is no running replica, was never the source, is not managed, and has no errant transactions. Only
        its GTIDs speak for its data, so a cluster without GTIDs knows no such copies.
        """
        return not (
            cluster.by_position
            or any(one.receiving or one.applying for one in channels)
            or cluster.was_source(read_identity(session))
            or any(one.server == str(self._server) for one in self._client.status().servers)
            or cluster.errant_gtids(session, read_position(session))
        )

    def _refuse_unjoinable(self, session: DbaSession, cluster: ClusterView, channels: Sequence[ChannelStatus]) -> None:
        """Refuse now what `_rejoin` would refuse after the server and the settings were changed."""
        if not channels and not has_cluster_history(session, cluster):
            # Only MariaDB lets the user set the position from which a restored backup replicates.
            hint = ", or after mariadb-backup, give --gtid-position" if session.dialect.has_separate_position else ""
            raise OperationError(
                f"{self._server} has data, in {', '.join(list_databases(session)[:3])}, but none of this cluster's "
                "transactions. Nothing was changed",
                Reason.NOT_EMPTY,
                advice=Message(f"Check its address{hint}. To delete that data, run ", replace_command(self._server)),
            )
        # Without GTIDs there is nothing to compare yet, and a replica of the cluster has already joined it.
        if cluster.by_position or replicates_from(session, cluster):
            return
        if not cluster.errant_gtids(session, read_position(session)):  # with errant ones, `_rejoin` leaves it alone
            refuse_if_unjoinable(session, cluster)

    @contextlib.contextmanager
    def _replacing(self) -> Iterator[Replacement]:
        """Yield the replacement of the server's data, which keeps one connection from its checks to the deletion."""
        with self._session(Job.FILL, self._observer) as session:
            cluster = read_cluster(self._client)
            if session.dialect.flavor is not cluster.flavor:
                raise OperationError(
                    f"{self._server} is not of the source's flavor: MySQL and MariaDB cannot replace each other",
                    Reason.SETTINGS,
                    advice="Name another server",
                )
            yield Replacement(session, cluster)

    def _refuse_unpromotable(self, channels: Sequence[ChannelStatus]) -> None:
        """Refuse a replica with a delay, filters or several sources, which only its administrator may remove."""
        # An error of the applier is ignored here, because a rewind can repair it.
        settings = [replace(one, applier_error=ThreadError()) for one in channels]
        if problem := upstream_of(settings, {}, has_list=False).lasting_problem:
            raise OperationError(
                f"{self._server} {problem}, so it could not be promoted. Nothing was changed",
                Reason.SETTINGS,
                advice="Name another server",
            )

    def _prepare(self, *, lists_candidates: bool, replaces_data: bool) -> PrepareResult:
        """Run ``source prepare`` on the current source and the new server.

        `lists_candidates`: also list the server in the cluster's files. `replaces_data`: treat it as empty, because its
        data will be deleted.
        """
        options = self._request
        with self._session(Job.INSPECT, self._observer) as session:
            own_login = session.login
        if lists_candidates:  # in the same write, so that the nodes never see the server without --manual-only
            self._set_preferences()
        request = PrepareRequest(
            read_cluster(self._client).source,
            [self._server],
            options.mode,
            options.rejoin,
            replicas=options.replicas,
            ignored_replicas=options.ignored_replicas,
            accepted_differences=options.fill.accepted_differences,
            logins={self._server: own_login},
            lists_candidates=lists_candidates,
            replaces_data=replaces_data,
            awaits_restarts=True,
            reads_only=options.reads_only,
            only_candidates=self._is_standby,
        )
        return prepare_servers(self._context, request, self._files, own_login if self._is_standby else self._logins[-1])

    # An empty server

    def _check_copy_early(self) -> FillOptions | None:
        """Refuse, before any change, what would keep the server from being filled. Return the options that fill it, or
        None if that can be decided only once it is prepared.
        """
        self._find_account()
        # The source has no GTIDs yet. `_prepare` turns them on, and a backup from before that is then of no use.
        if read_cluster(self._client).by_position:
            return None
        try:
            return self._choose_copy()
        except OperationError as error:
            # `_prepare` may remove a cause of IN_USE, such as the server having the source's server_id.
            if error.reason is not Reason.IN_USE:
                raise
            return None

    def _options_without_copy(self) -> FillOptions:
        """Return the options that attach the data which the server has, and so name no backup and no donor."""
        return replace(self._request.fill, donor=None, backup=None, archive=None, method="auto")

    def _choose_copy(self) -> FillOptions:
        """Return the options that fill the server: the user's, or else a usable backup, or else the source."""
        return backup_or_source(self._context, self._server, self._request.fill, self._check_fill)

    def _check_fill(self, fill: FillOptions) -> None:
        """Raise OperationError if these options could not fill the server. The check runs where the fill will."""
        account = self._find_account()
        cluster = read_cluster(self._client, fill.nodes)
        # On Kubernetes, a pod does the check.
        if self._context.delegate(CandidateFill(fill, account, self._logins, only_checks=True)):
            return
        with self._session(Job.FILL, Observer(dry_run=True)) as session:
            NewReplica(self._context, session, cluster, fill).check(account)

    def _fill(self, fill: FillOptions, *, keeps_data: bool) -> None:
        """Make the server a replica, as ``replicas add`` does. On Kubernetes, the context delegates that to a pod."""
        account = self._find_account()
        cluster = read_cluster(self._client, fill.nodes)
        observer = self._observer
        if self._context.delegate(CandidateFill(fill, account, self._logins, keeps_data=keeps_data)):
            return
        with self._session(Job.FILL, observer) as session:
            report = NewReplica(self._context, session, cluster, fill).add(account)
        if report is not None and not observer.dry_run:
            for line in report.lines():
                observer.note(line)

    # A server with data

    def _rejoin(self) -> RejoinOutcome | None:
        """Point the server at the cluster, unless it reads from there already, or would lose errant transactions."""
        options = self._request
        cluster = read_cluster(self._client)
        with self._session(Job.INSPECT, self._observer) as session:
            # A replica that reads the cluster by file and position must still be switched to GTIDs.
            is_replica = replicates_from(session, cluster) and all(one.by_gtid for one in read_channels(session))
            if is_replica or cluster.errant_gtids(session, read_position(session)):
                return None
        if self._observer.dry_run:  # the leader answers only for a server that it manages
            self._observer.step(f"Make sure that {self._server} replicates from the cluster by GTID")
            return None
        fill = FillOptions(source_defaults_file=options.fill.source_defaults_file, nodes=options.fill.nodes)
        return rejoin_server(self._context, RejoinRequest(self._server, fill, self._find_account()))

    def _await_leader(self) -> Primary:
        """Return the leader's view. Turning failover on restarts the pods, which are ready before they have elected."""
        for _ in polling(_READY_TIMEOUT, _POLL_INTERVAL, self._observer.check_interrupt):
            with contextlib.suppress(NoResponseError):
                return self._client.primary()
        return self._client.primary()  # the time is up, so this attempt may raise

    def _await_ready(self, left: Sequence[Text]) -> AddCandidateResult:
        """Wait until the leader could promote the server. With work `left`, or in a standby, no source is protected."""
        self._observer.step(f"Wait until {self._server} can be promoted")
        protects = not left and not self._is_standby
        problems: list[Text] = []
        give_up_at = _READY_TIMEOUT
        for waited in polling(math.inf, _POLL_INTERVAL, self._observer.check_interrupt):
            primary = self._await_leader()
            if not (problems := self._problems(primary, expects_protection=protects)):
                return AddCandidateResult(left, is_ready=True, protected_source=primary.server if protects else None)
            own = next((one for one in self._client.status().servers if one.server == str(self._server)), None)
            if own is not None and own.comparing and not own.comparison_error:  # it takes as long as the data needs
                give_up_at = waited + _READY_TIMEOUT
            # No wait removes errant transactions, or a difference that the comparison has found.
            has_failed = own is not None and (own.errant_gtids or (own.differs and not own.comparing))
            if has_failed or waited >= give_up_at:
                problems = self._problems(self._await_leader(), expects_protection=protects) or problems
                break
        return AddCandidateResult([*left, *problems])

    def _await_reads(self, left: Sequence[Text]) -> AddCandidateResult:
        """Wait until the leader routes reads to the server. If it does not in time, add why to the work `left`."""
        self._observer.step(f"Wait until {self._server} takes reads")
        obstacle: Text = ""
        for _ in polling(_READY_TIMEOUT, _POLL_INTERVAL, self._observer.check_interrupt):
            for one in self._client.status().servers:
                # `reads_only` is true once the leader has the settings that list the server as a read replica.
                if one.server == str(self._server) and one.reads_only:
                    if one.takes_reads:
                        return AddCandidateResult(left, takes_reads=True)
                    obstacle = one.read_obstacle
        problem = Message(
            f"{self._server} is listed, but ", obstacle or "takes no reads yet", ". See ", suggest("status"), "."
        )
        return AddCandidateResult([*left, problem])

    def _find_listed(self, primary: Primary) -> Candidate | None:
        return next((one for one in primary.candidates if one.server == str(self._server)), None)

    def _problems(self, primary: Primary, *, expects_protection: bool) -> list[Text]:
        """Return why the server cannot be promoted, or else, with `expects_protection`, why the source lacks that."""
        name = self._server
        if (listed := self._find_listed(primary)) is None:
            return [Message(f"The leader does not list {name} yet. See ", suggest("status"), ".")]
        wanted = self._request.preferences
        if wanted.priority not in (None, listed.priority) or wanted.manual_only not in (None, listed.manual_only):
            return [Message(f"The leader does not have the new settings for {name} yet. See ", suggest("status"), ".")]
        if not listed.able:
            return [Message(f"{name} is listed, but ", reason, ".") for reason in listed.reasons]
        reasons = primary.protected.reasons if expects_protection else ()
        unprotected = f"{name} can be promoted, but {primary.server} is not protected: "
        return [Message(unprotected, reason, ".") for reason in reasons]


def _candidate(prepared: PrepareResult) -> ServerPlan:
    """Return the plan of the new server, which follows that of the source. A standby's source has none."""
    return prepared.servers[0 if prepared.is_standby else 1]


def _is_unlisted(prepared: PrepareResult) -> bool:
    """Return whether the server cannot be listed yet: failover lacks a prerequisite, or the server needs a restart."""
    return prepared.awaits is not None or bool(_candidate(prepared).option_lines)


def _stopped(result: PrepareResult) -> AddCandidateResult:
    """Return the result of a run that ends early, with the work that the DBA must do before the next one."""
    # Failover lacks GTIDs or the semi-sync plugin. The source may need work for that, so its lines are shown too.
    if result.awaits:
        return AddCandidateResult(list(result.work_left()))
    # The source's own lines would shut its applications out, as long as no cluster manages it.
    return AddCandidateResult([*result.work_left(on_source=False), _AGAIN])
