"""Inspects a server for ``replicas add``, and decides how to fill it or refuses it. Nothing here changes a server."""

from __future__ import annotations

import contextlib
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

from kingbus_node.archive.backups import Backup, BackupKind, part_names
from kingbus_node.archive.bucket import NoObjectError
from kingbus_node.archive.catalog import ArchiveCatalog
from kingbus_node.archive.cold import ColdSurvey
from kingbus_node.archive.format import ObjectError
from kingbus_node.archive.patient_bucket import has_met_cold, outlasting_outages
from kingbus_node.archive.usable_backups import BackupState, BackupSurvey, ListedBackup
from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.binlog.position import FilePosition
from kingbus_node.dbserver.comparison.compare import compare
from kingbus_node.dbserver.dba.channel import ReplicaChannel, configured_filters
from kingbus_node.dbserver.dba.databases import is_empty
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.position import read_position
from kingbus_node.dbserver.dba.privileges import Job
from kingbus_node.dbserver.dba.session import DbaSession, first_login
from kingbus_node.dbserver.dba.settings import check_fixed_settings
from kingbus_node.dbserver.facts.identity import read_identity
from kingbus_node.dbserver.facts.variables import Variables
from kingbus_node.jobs.context import JobContext
from kingbus_node.jobs.copies.backups import ColdBackupError, choose_backup, is_of_differing_server, unusable
from kingbus_node.jobs.copies.clone import StoredClone, bounds_problem, clone_obstacle
from kingbus_node.jobs.copies.cluster import ClusterView
from kingbus_node.jobs.copies.donor import StreamedDump, check_donor, check_gtids
from kingbus_node.jobs.copies.fill import FillJournal, Phase, SqlDump, preferred_dump
from kingbus_node.jobs.copies.fill_options import FillOptions
from kingbus_node.jobs.copies.inputs import open_backups
from kingbus_node.jobs.copies.inventory import Inventory, refuse_foreign
from kingbus_node.jobs.copies.journal import Command, restart_mark, restart_note, unfinished_command
from kingbus_node.jobs.copies.load import find_client
from kingbus_node.jobs.copies.logins import source_login
from kingbus_node.jobs.copies.own_parts import OwnParts
from kingbus_node.jobs.copies.physical_copy import (
    ReplicaJournal,
    check_physical_copy,
    not_empty_error,
)
from kingbus_node.jobs.copies.plugins import CLONE, install_risk
from kingbus_node.jobs.copies.readable import read_before_deleting, require_thawed_for_replica
from kingbus_node.jobs.copies.report import FillReport, Proof
from kingbus_node.jobs.copies.resume import resume_position
from kingbus_node.jobs.copies.roles import Use, refuse_if_in_use
from kingbus_node.jobs.copies.server_ids import choose_server_id, refuse_source, refuse_taken_uuid
from kingbus_node.jobs.copies.time_zone import check_replica_time_zone
from kingbus_node.store.source_variables import stored_variables
from kingbus_node.util.suggestions import shell_words

_FROM_THIS_LOG: Final = (BackupState.USABLE, BackupState.AHEAD, BackupState.NO_BINLOGS, BackupState.UNLOADABLE)
"""A replica needs the binlogs of the nodes, whatever the archive has."""


@dataclass(frozen=True, slots=True)
class ReplicaPlan:
    """The way to fill one server. With neither `dump` nor `clones`, it already has its copy."""

    record: ReplicaJournal  # with which this run begins
    position: ExecutedSet  # the least that the copy has
    dump: SqlDump | StreamedDump | None = None
    donor: DbaSession | None = None
    clones: DbaSession | StoredClone | None = None
    why_not_clone: str = ""
    at: FilePosition | None = None  # the least position of a new copy, if GTIDs will not do
    own_parts: OwnParts | None = None  # those that a clone has just deleted
    own_persisted: Mapping[str, str] = field(default_factory=dict)  # the settings that a clone's mark has replaced


def plan_replica(
    context: JobContext,
    session: DbaSession,
    cluster: ClusterView,
    options: FillOptions,
    command: Command,
    stack: contextlib.ExitStack,
    *,
    is_early: bool = False,
) -> ReplicaPlan:
    """Return the plan. Its donor or backup can be used until `stack` is closed. `is_early`: the server may yet be
    emptied, and get another server_id. Raises OperationError, ServerError and StoreError.
    """
    variables = session.variables()
    record = _read_record(session, command)
    is_new = record is None and command is Command.ADD and not is_early
    keeps_data = (is_new if record is None else record.keeps_data) and not is_empty(session)
    _check_server(session, variables, cluster, command, is_new=is_new and not keeps_data)
    if keeps_data:
        return _plan_physical_copy(session, cluster, options, record)
    if options.gtid_position is not None:
        raise OperationError(f"{session.address} has no data of its own. Leave out --gtid-position", Reason.POSITION)
    if record is None and command is Command.ADD:
        refuse_taken_uuid(session, variables, cluster)
    if record is not None and not record.keeps_data and _can_continue(context, session, cluster, options, record):
        position, at = read_position(session), resume_position(session, ReplicaChannel(session, default=True), record)
        check_replica_time_zone(session, cluster, position, at)
        return ReplicaPlan(record, position)
    if record is not None and command is Command.ADD and not is_early:  # a rebuild is meant to delete everything
        _refuse_added_data(session, cluster, record)

    server_id = choose_server_id(session, variables, cluster) if is_new else variables["server_id"]
    settings = {} if record is None else record.settings

    def next_record(name: str) -> ReplicaJournal:
        return ReplicaJournal(Phase.LOADING, name, server_id, settings, command=command)

    if options.donor is None:
        copy, backup = _readable_backup(context, session, cluster, options, command, record, stack, is_early=is_early)
        if isinstance(copy, StoredClone):
            return ReplicaPlan(next_record(copy.name), backup.at_least, clones=copy)
        return ReplicaPlan(next_record(copy.name), backup.at_most, copy, at=FilePosition.match(backup.position))
    login = source_login(session, options)
    with first_login():
        donor = DbaSession(login, options.donor, session.observer, job=_donor_job(options, cluster, command))
    stack.callback(donor.close)
    position, at = check_donor(donor, session, cluster)
    check_replica_time_zone(session, cluster, position, at)
    record = next_record(str(options.donor))

    def plan_dump(why_not_clone: str) -> ReplicaPlan:
        find_client(session)
        streamed = StreamedDump(donor, cluster, options, by_position=at is not None)
        return ReplicaPlan(record, position, streamed, donor, why_not_clone=why_not_clone, at=at)

    if options.method == "dump":
        return plan_dump("")
    if obstacle := clone_obstacle(donor, session) if at is None else "the source has no GTIDs":
        if options.method == "clone":
            raise OperationError(f"cannot clone {options.donor}: {obstacle}. Use --method dump", Reason.SETTINGS)
        return plan_dump("" if session.dialect.is_mariadb else obstacle)  # nobody expects a clone of MariaDB
    if risk := install_risk(donor, CLONE) or install_risk(session, CLONE):
        if options.method != "clone":
            with contextlib.suppress(OperationError):  # only a clone is possible
                return plan_dump(risk)
        raise OperationError(risk, Reason.PLUGIN)
    return ReplicaPlan(record, position, donor=donor, clones=donor)


def _refuse_added_data(session: DbaSession, cluster: ClusterView, record: FillJournal) -> None:
    """Refuse to fill a server again if somebody has created a database on it since the interrupted fill."""
    if record.phase is Phase.REPLAYING and not cluster.errant_gtids(session, read_position(session)):
        return  # its new databases have come through replication
    if (inventory := Inventory.read(session)) is not None:
        refuse_foreign(session, inventory.find_foreign(session))


def _plan_physical_copy(
    session: DbaSession, cluster: ClusterView, options: FillOptions, record: ReplicaJournal | None
) -> ReplicaPlan:
    """Return the plan for a server whose data the user has put there."""
    if cluster.by_position:
        raise not_empty_error(session, cluster, "but only a copy of a source with GTIDs can be attached")
    if options.chooses_copy:
        remedy = "To attach it with that data, leave out --from, --backup, --archive and --method"
        raise not_empty_error(session, cluster, f"so nothing is copied into it. {remedy}")
    if record is not None and record.phase is Phase.REPLAYING:
        position = read_position(session)
        check_gtids(session, cluster, position)
    else:
        variables = session.variables()
        if cluster.was_source(read_identity(session)):
            name = session.dialect.identity_variable
            raise not_empty_error(
                session,
                cluster,
                f"and a former source's {name}. If it is a copy of that server, give it another {name}",
            )
        refuse_taken_uuid(session, variables, cluster)
        position = check_physical_copy(session, cluster, options.gtid_position)
        server_id = choose_server_id(session, variables, cluster)
        record = ReplicaJournal(Phase.LOADED, server_id=server_id, keeps_data=True, command=Command.ADD)
    check_replica_time_zone(session, cluster, position, None)
    return ReplicaPlan(record, position)


def _donor_job(options: FillOptions, cluster: ClusterView, command: Command) -> Job:
    """Return the work that the donor's account must be able to do, as far as it is known before the login."""
    if options.method == "dump" or cluster.by_position:
        job = Job.dumping(by_position=cluster.by_position)
    else:
        job = Job.CLONE if options.method == "clone" else Job.INSPECT
    # A rebuild logs in again after the copy has replaced the server's accounts.
    return job | Job.FILL if command is Command.REBUILD else job


def _read_record(session: DbaSession, command: Command) -> ReplicaJournal | None:
    """Return the record of the command's earlier run. A rebuild discards the work of any other command."""
    if command is Command.REBUILD and unfinished_command(session) is not command:
        return None
    record = ReplicaJournal.read(session, command)
    if record is None and restart_mark(session):
        # A clone has deleted the journal. The GTIDs were deleted before it began, so any that exist are the copy's.
        phase = Phase.LOADED if read_position(session) else Phase.LOADING
        return ReplicaJournal(phase, restart_note(session), str(read_identity(session).server_id), command=command)
    return record


def _check_server(
    session: DbaSession, variables: Variables, cluster: ClusterView, command: Command, *, is_new: bool
) -> None:
    """Refuse a server that must not be filled, or could not replicate. One that `is_new` must have no channel."""
    name = session.address
    if session.dialect.flavor is not cluster.flavor:
        raise OperationError(f"{name} runs {session.dialect.flavor}, but the source {cluster.flavor}", Reason.SETTINGS)
    if not session.dialect.can_be_provisioned:
        raise OperationError(f"{name} is older than MySQL 5.7. Use a newer server", Reason.SETTINGS)
    refuse_source(session, variables, cluster)
    allowed = Use.FENCED if is_new else Use.FENCED | Use.REPLICA  # a candidate starts fenced
    if command is Command.REBUILD:
        allowed |= Use.SOURCE  # a former source may not have noticed that its readers are gone
    refuse_if_in_use(session, variables, [cluster.source], allowed)
    check_fixed_settings(session, variables, stored_variables(cluster.state.metadata), cluster.state.timestamp)
    if filters := configured_filters(session, variables):
        raise OperationError(
            f"{name} has the replication filters {', '.join(filters)}, so a part of its copy would go out of date. "
            "Remove them until this command has finished",
            Reason.SETTINGS,
        )


def _can_continue(
    context: JobContext, session: DbaSession, cluster: ClusterView, options: FillOptions, record: FillJournal
) -> bool:
    """Return whether the copy that an earlier run has made is whole, is the wanted one, and can still catch up."""
    wanted = options.backup or (options.donor and str(options.donor))
    at = resume_position(session, ReplicaChannel(session, default=True), record)
    return (
        record.phase is not Phase.LOADING
        and (options.accept_differences or FillReport.read(session).proof is not Proof.DIFFERS)
        and (not record.position or (at is not None and cluster.by_position))
        and (not wanted or record.backup in ("", wanted))
        and not (record.phase is Phase.REPLAYING and cluster.find_filtered(session))
        and cluster.can_continue(read_position(session), at)
        and not cluster.errant_gtids(session, read_position(session))
        and not _is_wrong_clone(context, session, cluster, options)
    )


def _is_wrong_clone(context: JobContext, session: DbaSession, cluster: ClusterView, options: FillOptions) -> bool:
    """Return whether an earlier run has cloned a backup, and the copy fails the check that follows the restart."""
    if not (backup_id := restart_note(session)):
        return False
    try:
        backup = BackupSurvey(open_backups(context, cluster, options)).store.get(backup_id)
    except NoObjectError:  # pruned meanwhile
        return True
    return bool(bounds_problem(backup, session, cluster.state))


def _readable_backup(
    context: JobContext,
    session: DbaSession,
    cluster: ClusterView,
    options: FillOptions,
    command: Command,
    record: FillJournal | None,
    stack: contextlib.ExitStack,
    *,
    is_early: bool,
) -> tuple[SqlDump | StoredClone, Backup]:
    """Choose a backup for `plan_replica`, and make sure that it can be loaded."""
    catalog = open_backups(context, cluster, options)
    survey = ColdSurvey(catalog, session.tick)
    try:
        copy, backup = _choose_backup(catalog, session, cluster, options, command)
    except ColdBackupError as error:
        require_thawed_for_replica(survey, error.backup_id, cluster.client)
        raise
    # On Kubernetes, the check before `candidates add --replace` deletes the data is a dry run of its own.
    is_preview = context.dry_run and not (is_early and context.is_remote)
    if has_met_cold(catalog.bucket) or (not is_preview and survey.has_cold(part_names(backup))):
        require_thawed_for_replica(survey, backup.id, cluster.client)
    stack.enter_context(outlasting_outages(catalog.bucket, session.tick))
    at = FilePosition.match(backup.position)
    check_replica_time_zone(session, cluster, backup.at_least, at)
    if isinstance(copy, SqlDump):
        find_client(session)
    if is_preview:
        return copy, backup
    try:
        read_before_deleting(session, context.observer, copy, record, accept_differences=options.accept_differences)
    except OperationError as error:
        if not isinstance(error.__cause__, ObjectError):
            raise
        raise OperationError(
            f"{error}. Or copy a running server, as with --from {shell_words(cluster.source)}. "
            f"This run has deleted nothing on {session.address}",
            error.reason,
        ) from error
    return copy, backup


def _choose_backup(
    catalog: ArchiveCatalog, session: DbaSession, cluster: ClusterView, options: FillOptions, command: Command
) -> tuple[SqlDump | StoredClone, Backup]:
    state = cluster.state
    login = None if options.method == "dump" else source_login(session, options)
    archives = [part.name for part in state.metadata.archive.parts] if state.metadata.archive else []

    def find_start(item: ListedBackup, backup: Backup) -> Backup:
        if item.state not in _FROM_THIS_LOG:
            raise unusable(item)
        problem = ""
        anchor = backup.anchor
        is_same_history = backup.archive in archives and backup.history == state.metadata.reset_file
        if not is_same_history or backup.at_most.flavor is not cluster.flavor:
            problem = "is from another cluster, or from before this one's log was reset"
        elif beyond := compare(backup.at_most, state).errant():
            problem = f"has {beyond}, which the cluster lacks"
        elif options.backup is None and is_of_differing_server(backup, state):
            problem = f"was taken of {backup.server}, which differs from the source"
        elif (anchor is not None) != cluster.by_position:
            problem = f"is from before the source turned GTIDs {'off' if anchor is None else 'on'}"
        elif anchor is not None and not cluster.has_anchor(anchor, session.tick):
            problem = f"is at {anchor.position}, which the cluster has purged, or does not have as it was then"
        elif not cluster.can_continue(backup.at_least, None if anchor is None else anchor.position):
            problem = "is older than the cluster's oldest binlog"
        elif options.method == "clone" and backup.kind is not BackupKind.CLONE:
            problem = "is an SQL dump, not a clone"
        elif backup.kind is BackupKind.CLONE and command is Command.REBUILD and not session.can_persist:
            problem = f"is a clone, and {session.address} would restart without the persisted settings that fence it"
        if problem:
            raise OperationError(f"backup {item.id} {problem}", Reason.BACKUP)
        return backup

    if_none = (
        "the archive has no backup from which the cluster can still serve a replica. Take one with `kingbus backup "
        f"create`, or copy a running server, as with --from {shell_words(cluster.source)}"
    )
    earlier = preferred_dump(session, accept_differences=options.accept_differences)
    if earlier and options.backup is None:
        with contextlib.suppress(OperationError):
            return choose_backup(catalog, session, earlier, find_start, if_none, clone_login=login)
    return choose_backup(catalog, session, options.backup, find_start, if_none, clone_login=login)
