"""Chooses the backup that ``restore --into`` loads: from the archive, or a file."""

from collections.abc import Collection
from functools import cache, partial
from pathlib import Path

from kingbus_node.archive.backups import Backup, is_backup_id
from kingbus_node.archive.bucket import ColdObjectError
from kingbus_node.archive.cold import ColdSurvey
from kingbus_node.archive.format import ObjectError
from kingbus_node.archive.patient_bucket import has_met_cold
from kingbus_node.archive.positions import has_position
from kingbus_node.archive.ranges import end_state
from kingbus_node.archive.usable_backups import BackupState, ListedBackup, covers
from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.binlog.position import FilePosition
from kingbus_node.dbserver.comparison.compare import compare
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.jobs.copies.accounts import check_series
from kingbus_node.jobs.copies.backups import (
    BackupGoal,
    ColdBinlogsError,
    NoBackup,
    choose_backup,
    is_of_differing_server,
    is_of_replica,
    unusable,
)
from kingbus_node.jobs.copies.clone import StoredClone
from kingbus_node.jobs.copies.dump_file import DumpFile
from kingbus_node.jobs.copies.fill import SqlDump
from kingbus_node.jobs.copies.readable import binlogs_after
from kingbus_node.jobs.recovery.restore.served_log import Restore
from kingbus_node.jobs.recovery.restore.start import (
    NoBinlogsError,
    ReplayStart,
    find_replay_start,
    has_gtid,
    has_passed,
)
from kingbus_node.source.abandoned import with_abandoned
from kingbus_node.store.state import LogState
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import shell_words, suggest


class PartialDump(SqlDump):
    """A dump with only some of the data that its GTIDs claim, which the user has accepted."""


def choose_dump(
    restore: Restore,
    session: DbaSession,
    wanted: str | None,
    skipped: Collection[str],
    *,
    accept_differences: bool,
    clone_login: Login | None,
    offers_files: bool = True,
) -> tuple[SqlDump | StoredClone, ReplayStart]:
    """Return the backup to load, and the start of its replay. For a clone, that is the earliest possible start.

    `wanted` is a backup's id or a file's name. With None, the newest backup is chosen that leads to the target and has
    none of the `skipped` GTIDs. `accept_differences` allows a `wanted` one that is known to lack data. `clone_login` is
    the login for a server that has a clone's accounts; with None, no clone is chosen. `offers_files` says whether the
    command has ``--backup FILE``, which an error may then advise. Raises OperationError and StoreError.
    """
    if wanted is not None and not is_backup_id(wanted):
        return _from_file(restore, session, wanted, skipped, accept_partial=accept_differences)

    newest_state = cache(partial(_newest_state, restore))

    def check_origin(backup: Backup) -> None:
        """Refuse a backup of a replica that differs from the source, unless the user has accepted that."""
        # The backup is of the source, or its manifest does not identify its server.
        if not is_of_replica(backup, restore.state):
            return
        # The cluster's metadata lists the servers in which a comparison has found other rows than in the source.
        if not any(is_of_differing_server(backup, state) for state in (restore.state, newest_state())):
            return
        problem = f"backup {backup.id} is of {backup.server}, which differs from the source, so it may have wrong rows"
        if wanted is None:
            session.observer.note_once(f"Skipping the backups of {backup.server}, which differs from the source.")
        if wanted is None or not accept_differences:
            advice = f"A restore loads it with --backup {shell_words(backup.id)} --accept-differences"
            raise OperationError(problem, Reason.BACKUP, advice=advice)

    def find_start(item: ListedBackup, backup: Backup) -> ReplayStart:
        """Return where the replay starts on a backup, or raise the OperationError that says why it does not fit."""
        if not covers(item, restore.state):
            # The unbroken binlogs that follow the backup do not include the target.
            if not any(has_gtid(backup.at_most, gtid) for gtid in skipped):  # otherwise no thawing would help
                _check_thawed(restore, session, item, backup)
            # Without a `range`, the backup leads to no target at all: it is damaged, say, or no binlogs follow it.
            raise unusable(item) if item.range is None else _does_not_lead_there(backup)
        try:
            return start_after(item, backup)
        except NoBinlogsError:
            # The readable binlogs do not reach back to the backup. Older ones may be in cold storage.
            _check_thawed(restore, session, item, backup)
            raise

    def start_after(item: ListedBackup, backup: Backup) -> ReplayStart:
        """Return the start for a backup. If its GTIDs are known only between two bounds, both must fit."""
        gtids = with_abandoned(backup.at_most, restore.state)
        start = _start(restore, gtids, f"backup {item.id}", skipped, FilePosition.match(backup.position))
        check_origin(backup)
        # A dump has exact GTIDs. A clone has two bounds if the server committed while it was taken.
        if backup.at_least == backup.at_most:
            return start
        return _start(restore, with_abandoned(backup.at_least, restore.state), f"backup {item.id}", skipped)

    if_none = _no_backup(restore, session, offers_files=offers_files)
    target_time = None  # in Unix seconds; None for the end of the archive
    if restore.end is not None:
        # The user's time can be long after the last commit. A target that is a GTID or a position has no timestamp.
        target_time = max(restore.end_time(), (restore.target.timestamp or 0) / 1e6)
    goal = BackupGoal(restore.state, target_time, partial(_check_manifest, restore))
    return choose_backup(restore.catalog, session, wanted, find_start, if_none, goal, clone_login)


def _no_backup(restore: Restore, session: DbaSession, *, offers_files: bool) -> NoBackup:
    if not offers_files:
        return NoBackup("the archive has no backup from before the mistake that its binlogs continue")
    summary = f"{session.address} is empty, and the archive has no backup from which the target can be reached"
    if restore.state.metadata.by_position:  # both alternatives need GTIDs
        return NoBackup(summary)
    advice = "Name a dump with --backup FILE, or if the binlogs go back to an empty source, use --backup none"
    return NoBackup(summary, advice)


def _from_file(
    restore: Restore, session: DbaSession, name: str, skipped: Collection[str], *, accept_partial: bool
) -> tuple[SqlDump, ReplayStart]:
    """Check the user's own dump file, and return it with the start of its replay."""
    if restore.state.metadata.by_position:
        raise OperationError(
            f"the source had no GTIDs at the target, so Kingbus cannot check that {name} matches the archived binlogs",
            Reason.BACKUP,
            advice=Message("Use a backup that ", suggest("backup create"), " took"),
        )
    file = DumpFile.inspect(Path(name), session.dialect.flavor, session.tick)
    # The system tables of MySQL 5.7 would break the accounts of a later server. A later file is not checked, because an
    # older server may well load it. The version is empty if the file lacks the database mysql, or does not name its
    # server's version.
    if () < file.version < (8,):
        check_series(session, name, file.version, Reason.BACKUP)
    start = _start(restore, file.gtids, name, skipped)
    lack = _find_lack(session, file)
    if lack and not accept_partial:
        raise OperationError(
            f"{file.path} is a partial dump: it {lack}. The server would have all of the source's GTIDs, but only some "
            "of its data",
            Reason.BACKUP,
            advice="Use a full dump, or to restore only that part, add --accept-differences",
        )
    kind = PartialDump if lack else SqlDump
    return kind(file.path.name, file.size, None, file.chunks, file.version), start


def _check_thawed(restore: Restore, session: DbaSession, item: ListedBackup, backup: Backup) -> None:
    """Raise ColdBinlogsError if cold binlogs may be all that separates a backup from the target."""
    # No read has met an object in cold storage, or the backup is unusable whatever is thawed.
    if not has_met_cold(restore.catalog.bucket) or item.state in (BackupState.DAMAGED, BackupState.OTHER_ARCHIVE):
        return
    # The backup is of the other kind of server, MySQL or MariaDB, or has transactions that the target lacks.
    if backup.flavor is not restore.state.flavor or compare(backup.at_most, restore.state).errant():
        return
    survey = ColdSurvey(restore.catalog, session.tick)
    if survey.has_cold(binlogs_after(survey, backup, restore.last)):
        raise ColdBinlogsError(backup.id, "the binlogs that follow it are in cold storage")


def _newest_state(restore: Restore) -> LogState:
    """Return the archive's last state. A difference is often found long after it arose, and so after the target."""
    try:
        return end_state(restore.catalog)
    except ObjectError, ColdObjectError:  # an object after the target must not prevent a restore
        return restore.state


def _check_manifest(restore: Restore, backup: Backup) -> None:
    """Refuse a backup that cannot lead to the target, whatever binlogs the archive has.

    A backup has an `anchor`, a binlog position, if its GTIDs do not say what it has. Its `history` is the id of the
    first binlog file after the last reset of the log at its time, as `reset_file` is at the target.
    """
    state = restore.state
    if backup.anchor is None and state.metadata.by_position:
        raise OperationError(f"backup {backup.id} has only GTIDs, and the source had none at the target", Reason.BACKUP)
    if backup.flavor is not state.flavor or all(part.name != backup.archive for part in restore.catalog.parts):
        return  # the checks below hold only for a backup of this archive
    if backup.history < state.metadata.reset_file:
        raise OperationError(
            f"backup {backup.id} is from before a reset of the log, and the target is after it",
            Reason.BACKUP,
            advice="A time that both histories have means the later one: for the earlier, give a GTID or a position",
        )
    if restore.end is None:  # no backup is too new for the end of the archive
        return
    # The backup is from after the target: by a later reset of the log, by its GTIDs, or by its position.
    if (
        backup.history > state.metadata.reset_file
        or compare(backup.at_most, state).errant()
        or (backup.anchor is not None and not has_position(state, backup.anchor.position))
    ):
        raise _does_not_lead_there(backup)


def _does_not_lead_there(backup: Backup) -> OperationError:
    return OperationError(
        f"backup {backup.id} is newer than the target, or the binlogs between them have a break", Reason.BACKUP
    )


def _find_lack(session: DbaSession, file: DumpFile) -> str:
    """Return a phrase that says what a dump lacks, although its GTIDs claim all of its server's data, or ''."""
    # Older servers keep stored programs in tables of the database mysql, which every full dump has.
    if not file.partial and file.omitted_options and session.dialect.has_data_dictionary:
        return f"was taken without {' and '.join(file.omitted_options)}"
    return file.partial


def _start(
    restore: Restore, gtids: ExecutedSet, name: str, skipped: Collection[str], at: FilePosition | None = None
) -> ReplayStart:
    """Return the start of the replay on a backup, or refuse it if it has one of the `skipped` transactions."""
    start = find_replay_start(restore, gtids, name, skipped, at)
    for gtid in skipped:
        if has_passed(restore, start.position, gtid):
            raise OperationError(
                f"{name} already has {gtid}, so it cannot be left out", Reason.SKIP, advice="Use an older backup"
            )
    return start
