"""Finds a restore's target among cold objects, or else names all that the restore is likely to need.

If the target itself is in cold storage, there is no plan yet. The backup is then chosen by the manifests alone, so that
its parts and its binlogs are thawed together with the target.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from itertools import chain
from pathlib import Path
from typing import Final

from kingbus_node.archive.backups import Backup, BackupKind, BackupStore, is_backup_id, part_names
from kingbus_node.archive.catalog import ArchiveCatalog
from kingbus_node.archive.cold import ColdSurvey, cold_cause
from kingbus_node.archive.positions import file_position
from kingbus_node.archive.select_archive import ColdArchiveError
from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.jobs.copies.readable import binlogs_after, own_manifests
from kingbus_node.jobs.recovery.restore.plan import RestoreRequest
from kingbus_node.jobs.recovery.restore.served_log import NotArchivedError, Restore
from kingbus_node.jobs.recovery.restore.start import has_gtid
from kingbus_node.jobs.recovery.restore.target import RestoreTarget
from kingbus_node.store.errors import StoreError
from kingbus_node.store.state import LogState

_SECOND: Final = 1_000_000  # in the unit of `RestoreTarget.timestamp`


def open_restore(
    open_archive: Callable[[], ArchiveCatalog],
    directory: Path,
    cache: int,
    target: RestoreTarget,
    choices: RestoreRequest,
    tick: Callable[[], None],
) -> Restore:
    """Return the `Restore` for a target. Raises ThawNeededError, any other StoreError, and OSError."""
    try:
        catalog = open_archive()
    except ColdArchiveError as error:
        # Even the archive's newest object is in cold storage.
        if not error.has_readable:  # otherwise the user may choose the readable archive
            ColdTarget(ColdSurvey(error.catalog, tick), target, choices).require_thawed(error)
        raise
    try:
        return Restore(catalog, directory, cache, target)
    except StoreError as error:
        # Thawing cannot help with another kind of failure, or with a target after the archive's end.
        if cold_cause(error) is None or isinstance(error, NotArchivedError):
            raise
    cold = ColdTarget(ColdSurvey(catalog, tick), target, choices)
    try:
        # The search gives up among many cold objects, even if all of them follow the target.
        return Restore(catalog, directory, cache, target, search_until=cold.last)
    except StoreError as error:
        # Cold objects still hide the target, so name all that the restore is likely to need.
        if cold_cause(error) is not None:
            cold.require_thawed(error)
        raise


class ColdTarget:
    """Estimates where the log has a target, from the backups' manifests and the objects that are readable.

    :ivar last: the target is no later than this log entry
    """

    def __init__(self, survey: ColdSurvey, target: RestoreTarget, choices: RestoreRequest) -> None:
        self._survey = survey
        self._target = target
        self._choices = choices
        self._store = BackupStore(survey.catalog.bucket, survey.catalog.keys)
        self._backups = [*own_manifests(survey, self._store.ids())]
        self._is_later = partial(_follows, target)
        self._end = survey.catalog.newest_start()  # the first entry of the archive's newest object
        self._first, limit = self._likely_entries()
        self._before, after = survey.neighbours(self._is_later, self._first, limit)
        # `after` is the nearest readable object that begins after the target. There is none if all those are cold.
        self.last = limit if after is None else after.last

    def require_thawed(self, failure: Exception) -> None:
        """Raise ThawNeededError with the restore's cold objects, or else with the one that has caused the `failure`."""
        survey = self._survey
        newest = survey.binlogs(self._end, self._end)  # every restore reads it
        wanted = self._choices.backup
        # Nothing is loaded from the archive if the user has given ``--backup none`` or a dump file.
        loads_backup = wanted is None or is_backup_id(wanted)
        backup = self._likely_backup() if loads_backup else None
        if backup is not None:
            survey.require_readable(chain(part_names(backup), binlogs_after(survey, backup, self.last), newest))
        else:
            if loads_backup:
                # The backup that fits may be one whose manifest is cold.
                survey.require_readable(self._store.manifest_names())
            start = survey.file_start(self._is_later, self._first, self.last)
            survey.require_readable(chain(survey.binlogs(start, self.last), newest))
        if (cause := cold_cause(failure)) is not None:
            survey.require_readable([cause.name])

    def _likely_entries(self) -> tuple[int, int]:
        """Return the entries between which the backups place the target.

        A backup that had transactions which were not archived yet records the archive's next entry in `ahead_from`.
        Other backups have 0 there. Uploads and replicas lag, so this goes by the second backup on each side of the
        target, or if there is none, by that end of the archive.
        """
        placed = [backup for backup in self._backups if backup.ahead_from]
        earlier = [backup.ahead_from for backup in placed if _precedes(backup, self._target)]
        later = [backup.ahead_from for backup in placed if _precedes(backup, self._target) is False]
        first = earlier[-2] if len(earlier) > 1 else 1
        last = later[1] if len(later) > 1 else self._end
        # If a readable object contradicts the manifests, take the whole archive.
        if first > last or self._is_seen(first, later=True) or self._is_seen(last, later=False):
            return 1, self._end
        return first, last

    def _is_seen(self, index: int, *, later: bool) -> bool:
        """Return whether an entry's object is readable, and begins after the target if `later`, or else before it."""
        obj = self._survey.catalog.readable(index)
        return obj is not None and self._is_later(LogState.from_json(obj.snapshot)) == later

    def _likely_backup(self) -> Backup | None:
        """Return the backup that the planner will probably choose once the target is readable, if there is one."""
        choices = self._choices
        # The user has named a backup. It is not listed if its manifest is missing, unreadable or of another archive.
        if choices.backup is not None:
            return next((backup for backup in self._backups if backup.id == choices.backup), None)
        fitting = [backup for backup in self._backups if self._fits(backup)]
        dumps = [backup for backup in fitting if backup.kind is BackupKind.DUMP]
        # With --table, the planner prefers a dump to a clone, which has no single tables.
        if dumps and (choices.tables or not choices.takes_clones):
            return dumps[-1]
        return fitting[-1] if fitting else None

    def _fits(self, backup: Backup) -> bool:
        """Return whether a backup can be loaded, lacks the transactions to skip, and seems to precede the target."""
        # A COMMAND backup is the output of the user's own tool, which Kingbus cannot load.
        if backup.kind is BackupKind.COMMAND or _has_any(backup.at_most, self._choices.skip):
            return False
        if (precedes := _precedes(backup, self._target)) is not None:
            return precedes
        # The target is a position, and the backup has none. So compare its time with that of the nearest readable
        # object before the target.
        return self._before is not None and backup.finished <= LogState.from_json(self._before.snapshot).timestamp


def _follows(target: RestoreTarget, state: LogState) -> bool:
    """Return whether the log at `state` has all that the search for a target reads.

    A target is a time, a position or a GTID. With none of them it is the archive's end, which no state follows. A state
    has neither a position nor GTIDs before the log's first binlog file.
    """
    if target.timestamp is not None:
        return state.timestamp * _SECOND > target.timestamp
    if target.position is not None:
        reached = file_position(state)
        return reached is not None and not target.position.reaches(reached)
    return bool(target.gtid) and state.executed is not None and _has_any(state.executed, [target.gtid])


def _precedes(backup: Backup, target: RestoreTarget) -> bool | None:
    """Return whether a backup is from before a target; None if its manifest does not tell."""
    if target.timestamp is not None:
        # A dump has its snapshot at its start, whereas another backup may have commits up to its end.
        taken = backup.started if backup.kind is BackupKind.DUMP else backup.finished
        return taken * _SECOND <= target.timestamp
    if target.position is not None:
        # Only a backup whose GTIDs do not say what it has records a binlog position, its `anchor`.
        return None if backup.anchor is None else target.position.reaches(backup.anchor.position)
    # Without a GTID, the target is the archive's end, and every backup counts as earlier.
    return not (target.gtid and _has_any(backup.at_most, [target.gtid]))


def _has_any(executed: ExecutedSet, gtids: Sequence[str]) -> bool:
    with suppress(BinlogError):  # the plan reports a malformed GTID
        return any(has_gtid(executed, gtid) for gtid in gtids)
    return False
