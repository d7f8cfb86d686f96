"""Decides whether, and up to where, a backup can be rolled forward with the archive's binlogs."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from functools import cached_property
from typing import Final

from kingbus_node.archive.arrival import find_arrival
from kingbus_node.archive.backups import Backup, BackupKind, BackupStore
from kingbus_node.archive.bucket import PAGE, ColdObjectError, NoObjectError
from kingbus_node.archive.catalog import ArchiveCatalog
from kingbus_node.archive.format import ObjectError
from kingbus_node.archive.listing import NO_END
from kingbus_node.archive.positions import file_position, has_anchor, has_position
from kingbus_node.archive.ranges import end_state, restorable_ranges
from kingbus_node.archive.timeline import file_start
from kingbus_node.archive.verification_records import VerificationOutcome, VerificationRecord
from kingbus_node.archive.verify import Range, format_time
from kingbus_node.binlog.constants import FIRST_POSITION, Flavor
from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.binlog.position import FilePosition
from kingbus_node.dbserver.comparison.compare import compare
from kingbus_node.source.abandoned import with_abandoned
from kingbus_node.store.state import LogState
from kingbus_node.util.older_texts import read_message
from kingbus_node.util.problems import Message, Text

_NO_BINLOGS: Final = "the binlogs that follow it are missing, or in cold storage"
_MAX_SKEW: Final = 60.0  # seconds by which the clocks of two machines may differ
_MAX_STEP: Final = 1.0  # seconds by which one machine's clock may be set back


class BackupState(StrEnum):
    """The values are those of ``backup list -o json``."""

    USABLE = "usable"
    AHEAD = "ahead"  # it has everything in the archive and more, as is normal just after it was taken
    NO_BINLOGS = "no_binlogs"  # the binlogs that follow it have expired, are in cold storage, or are in a gap
    DIVERGED = "diverged"  # it has transactions that the log has not: errant ones, or those of another history
    OTHER_ARCHIVE = "other_archive"
    DAMAGED = "damaged"  # a part is missing, or the manifest cannot be read
    COLD = "cold"  # the manifest is in cold storage, or by `with_cold_parts` a part is
    UNLOADABLE = "unloadable"  # by its last verification. The spare server may be to blame, so it keeps its `range`


@dataclass(frozen=True, slots=True)
class ListedBackup:
    """A backup, and what it can restore."""

    id: str
    backup: Backup | None  # None if the manifest cannot be read
    state: BackupState
    problem: Text = ""  # why it is not usable
    range: Range | None = None  # the binlogs that roll it forward, if it is usable for at least a part of them
    verifications: Sequence[VerificationRecord] = ()  # that loaded it or compared with it, oldest first

    @property
    def restorable(self) -> tuple[float, float] | None:
        """The first and the last time that it can restore, in Unix seconds; None if it is not usable."""
        if self.backup is None or self.range is None or self.state is not BackupState.USABLE:
            return None
        since = self.backup.started if self.backup.kind is BackupKind.DUMP else self.backup.finished
        return since, max(since, self.range.until.at / 1000)  # the source may have been idle since before the backup


class BackupSurvey:
    """Judges backups, and reads the archive only from the oldest of them on. Methods raise StoreError and OSError."""

    def __init__(
        self,
        catalog: ArchiveCatalog,
        ranges: Sequence[Range] | None = None,
        target: LogState | None = None,
        tick: Callable[[], None] = lambda: None,
    ) -> None:
        """`ranges` saves the search for them. With a `target`, the archive is taken to end with the object that has
        this state of the log. `tick` is called between requests.
        """
        self.store = BackupStore(catalog.bucket, catalog.keys)
        self._catalog = catalog
        self._target = target
        self._tick = tick
        self._archives = [part.name for part in catalog.parts]
        self._ranges = ranges or []
        self._first = NO_END if ranges is None else 1  # the entry from which `_ranges` are known

    def judge(self, backup: Backup) -> ListedBackup:
        """Return the state of a backup without its verifications, after a quick check of its parts."""
        self._tick()
        self._extend_ranges(backup)
        listed = _with_proof(self._catalog, roll_forward(backup, self._ranges, self._archives))
        return listed if listed.state is BackupState.OTHER_ARCHIVE else self.with_parts(listed, quick=True)

    def with_parts(self, listed: ListedBackup, *, quick: bool = False) -> ListedBackup:
        """Return `listed`, as damaged if the bucket lacks some of its parts."""
        backup = listed.backup
        if backup is None or not (missing := self.store.missing_parts(backup, self._tick, quick=quick)):
            return listed
        problem = f"the bucket has only {backup.objects - missing} of its {backup.objects} parts"
        if quick and backup.objects > 2 * PAGE:
            problem = f"the bucket lacks at least {missing} of its {backup.objects} parts"
        return ListedBackup(backup.id, backup, BackupState.DAMAGED, problem)

    @cached_property
    def _end(self) -> LogState:
        return end_state(self._catalog)

    @cached_property
    def _last(self) -> int:
        """The last entry that matters."""
        target = self._target
        end = self._end.index
        if target is None or target.index >= end:
            return end
        if not (imported := target.unlogged):
            return target.index
        # An import is recorded a little after it has happened.
        return min(
            end, self._catalog.bisect(lambda state: _includes(state, imported), target.index, end, near_low=True)
        )

    def _extend_ranges(self, backup: Backup) -> None:
        """Make the known ranges reach back to a backup, unless a break is known to separate it from the target."""
        if self._first == 1:
            return
        if self._ranges:
            since, until = self._ranges[0]
            is_proven_here = not backup.ahead_from or backup.ahead_from > since.state.index
            if is_proven_here and self._has(backup, since.state):
                return
            if self._target is not None and _is_cut_off(backup, until.state, self._target):
                return
        if (first := self._file_start(backup)) < self._first:
            # Doubling the distance keeps the cost linear if one backup after the other is refused.
            doubled = max(1, 2 * self._first - self._last)
            self._first = doubled if doubled < first and self._catalog.readable(doubled) else first
            self._ranges = restorable_ranges(self._catalog, self._first, self._last, self._tick)

    def _file_start(self, backup: Backup) -> int:
        """Return the first entry of the binlog file in which the log reaches a backup, or an earlier entry."""
        catalog = self._catalog
        last = self._last
        if backup.ahead_from and backup.archive in self._archives:  # `_other_transactions` searches from there
            last = min(last, backup.ahead_from)
        catalog.readable(last)  # it is often the one, and a bisection begins with the objects that were read
        later = catalog.bisect(lambda state: not self._has(backup, state), 1, last)
        if (obj := catalog.readable(later - 1)) is not None:
            file = LogState.from_json(obj.snapshot).file
            if catalog.readable(start := obj.first if file is None else file.start_index) is not None:
                return start
        # It may be usable up to the unreadable object, which is of no use for a target after that.
        return 1 if self._target is None else max(1, later - 1)

    def _has(self, backup: Backup, state: LogState) -> bool:
        """Return whether a backup needs nothing of the log before `state`."""
        history = backup.history
        if backup.archive not in self._archives:
            end = self._target or self._end
            if not _is_portable(backup) or end.flavor is not backup.flavor or not _includes(end, backup.at_most):
                return True
            history = end.metadata.reset_file
        if state.flavor is not backup.flavor or state.metadata.reset_file != history:
            return state.metadata.reset_file <= history
        if not _has_imports(backup.at_least, state):
            return False
        if backup.anchor is not None:
            return (position := file_position(state)) is None or backup.anchor.position.reaches(position)
        return _has_reached(backup.at_least, state, state)


def _is_cut_off(backup: Backup, end: LogState, target: LogState) -> bool:
    """Return whether a backup is in or before a range whose `end` is short of the `target`."""
    if end.flavor is not backup.flavor or end.metadata.reset_file != target.metadata.reset_file:
        return False
    if backup.anchor is not None and (position := file_position(target)) is not None:
        return has_position(end, backup.anchor.position) and not has_position(end, position)
    return _includes(end, backup.at_most) and not _includes(end, target.executed)


def _is_portable(backup: Backup) -> bool:
    """Return whether a backup may fit another archive than its own. Only MySQL's GTIDs are unique in the world."""
    return backup.flavor is Flavor.MYSQL and bool(backup.at_least) and not backup.position


def list_backups(
    catalog: ArchiveCatalog,
    ranges: Sequence[Range] | None = None,
    ids: Sequence[str] | None = None,
) -> list[ListedBackup]:
    """Return all backups, oldest first, or those with the ascending `ids`, with only their likeliest verifications.
    `ranges` saves the search for them. Raises StoreError, OSError.
    """
    survey = BackupSurvey(catalog, ranges)
    found = []
    for backup_id in survey.store.ids() if ids is None else ids:
        try:
            backup = survey.store.get(backup_id)
        except NoObjectError:
            continue  # pruned meanwhile
        except (ObjectError, ColdObjectError) as error:
            state = BackupState.COLD if isinstance(error, ColdObjectError) else BackupState.DAMAGED
            found.append(ListedBackup(backup_id, None, state, str(error)))
            continue
        found.append(survey.judge(backup))
    records = survey.store.verifications(near=ids) if found else []
    return [item if item.backup is None else with_verifications(item, records) for item in found]


def with_cold_parts(catalog: ArchiveCatalog, listed: ListedBackup) -> ListedBackup:
    """Return `listed`, as cold if a sample of its parts says so. Raises BucketError.

    `list_backups` leaves this out, because pruning must keep a cold backup like any other.
    """
    if listed.backup is None or listed.state not in (BackupState.USABLE, BackupState.AHEAD, BackupState.NO_BINLOGS):
        return listed
    if not BackupStore(catalog.bucket, catalog.keys).seems_cold(listed.backup):
        return listed
    problem = Message.join("; ", filter(None, ("it has parts in cold storage", listed.problem)))
    return replace(listed, state=BackupState.COLD, problem=problem)


def with_verifications(listed: ListedBackup, records: Sequence[VerificationRecord]) -> ListedBackup:
    listed = replace(listed, verifications=[item for item in records if listed.id in (item.backup, item.compared_with)])
    last = next((item for item in reversed(records) if item.backup == listed.id), None)
    if listed.state is BackupState.USABLE and last is not None and last.outcome is VerificationOutcome.UNLOADABLE:
        return replace(listed, state=BackupState.UNLOADABLE, problem=read_message(last.problem))
    return listed


def _with_proof(catalog: ArchiveCatalog, listed: ListedBackup) -> ListedBackup:
    """Return `listed`, unless its position or its GTIDs mean something else in the archive."""
    backup = listed.backup
    binlogs = listed.range
    if backup is None or binlogs is None:
        return listed
    try:
        problem = _other_position(catalog, backup, binlogs) or _other_transactions(catalog, backup, binlogs)
    except (ObjectError, ColdObjectError) as error:
        return ListedBackup(listed.id, backup, BackupState.NO_BINLOGS, Message(error))
    return ListedBackup(listed.id, backup, BackupState.DIVERGED, problem) if problem else listed


def _other_position(catalog: ArchiveCatalog, backup: Backup, binlogs: Range) -> str:
    if backup.anchor is None or has_anchor(catalog, backup.anchor, binlogs.since.state, binlogs.until.state):
        return ""
    return f"the archive's {backup.position} is of another history: the source was reset or restored"


def _other_transactions(catalog: ArchiveCatalog, backup: Backup, binlogs: Range) -> str:
    """Return the evidence, if there is any, that the GTIDs which the archive lacked went to other transactions.

    A server that has lost or undone its last transactions numbers new ones like them. A backup cannot have a
    transaction that was committed after it was taken.
    """
    since = binlogs.since.state
    gtids = backup.at_most
    if not backup.ahead_from or all(part.name != backup.archive for part in catalog.parts):
        return ""  # the entries of another archive have other numbers
    first = backup.ahead_from
    if first <= since.index:  # the binlogs from the time of the backup have expired, or precede a break
        if _includes(since, gtids):
            return ""
        first = since.index + 1
    _, last, committed = find_arrival(catalog, gtids, first, binlogs.until.state.index)
    if last is None:
        return ""
    if not gtids.covers(last):
        return f"it has {gtids}, which the archive went on without"
    if last.writers() == {backup.server_name}:
        latest = backup.server_clock + _MAX_STEP
    else:
        latest = max(backup.server_clock, backup.finished) + _MAX_SKEW
    if committed <= latest:
        return ""
    return f"it has an errant {last}: the archive's was committed later, at {format_time(round(1000 * committed))}"


def position_of(catalog: ArchiveCatalog, backup: Backup, binlogs: Range) -> FilePosition | None:
    """Return the first position in a backup's `binlogs` at which the log has all that it has. Raises StoreError."""
    since = binlogs.since.state
    if backup.anchor is not None:
        return backup.anchor.position
    if not _includes(since, backup.at_most):
        return find_arrival(catalog, backup.at_most, since.index + 1, binlogs.until.state.index).position
    start = file_start(catalog, since.index + 1)
    if start is not None and start.before.index == since.index:  # the end of the previous file may have expired
        return FilePosition(start.name, FIRST_POSITION)
    return file_position(since)


def covers(listed: ListedBackup, target: LogState) -> bool:
    """Return whether a backup is usable, is not past the log's state `target`, and has unbroken binlogs up to it."""
    if listed.backup is None or listed.range is None:
        return False
    since, until = listed.range
    if (anchor := listed.backup.anchor) is None:
        least = listed.backup.at_least
        leads_there = _has_reached(least, since.state, target) and not target.metadata.may_lack_anonymous(least)
    else:
        end = file_position(target)
        leads_there = end is not None and end.reaches(anchor.position) and has_position(until.state, end)
    return (
        leads_there
        and target.metadata.reset_file == since.state.metadata.reset_file
        and _includes(until.state, target.executed)
        and _includes(target, listed.backup.at_most)
        and _has_imports(listed.backup.at_least, target)
    )


def roll_forward(backup: Backup, ranges: Sequence[Range], archives: Sequence[str]) -> ListedBackup:
    """Find the last of `ranges` that begins at or before a backup and reaches it. `archives` names the archive, and the
    earlier ones that it continues.
    """

    def unusable(state: BackupState, problem: str) -> ListedBackup:
        return ListedBackup(backup.id, backup, state, problem)

    least = backup.at_least
    most = backup.at_most
    candidates = [item for item in ranges if item.until.state.flavor is backup.flavor]
    if is_own := backup.archive in archives:
        candidates = [item for item in candidates if item.since.state.metadata.reset_file == backup.history]
    elif not _is_portable(backup):
        candidates = []
    if is_own and backup.anchor is not None:
        return _roll_from(backup.anchor.position, backup, candidates, ranges)
    for item in reversed(candidates):
        start = item.since.state
        if _has_reached(least, start, start) and _has_imports(least, start) and _includes(item.until.state, most):
            if item.until.state.metadata.may_lack_anonymous(least):
                problem = "it has only GTIDs, so it restores no later than to when the source turned them off"
                return ListedBackup(backup.id, backup, BackupState.NO_BINLOGS, problem, item)
            return ListedBackup(backup.id, backup, BackupState.USABLE, range=item)
    if not is_own:
        return unusable(BackupState.OTHER_ARCHIVE, f"it belongs to the archive {backup.archive}")
    end = candidates[-1].until.state if candidates else None
    if end is None or _includes(end, most):
        return unusable(BackupState.NO_BINLOGS, _NO_BINLOGS)
    comparison = compare(most, end)
    beyond = comparison.errant()
    if comparison.has_diverged():
        return unusable(BackupState.DIVERGED, f"it has {beyond}, which the archive went on without")
    if candidates[-1] is not ranges[-1]:
        return unusable(BackupState.NO_BINLOGS, f"the log was reset before it had {beyond}")
    return unusable(BackupState.AHEAD, f"the archive does not have {beyond} yet")


def _roll_from(
    position: FilePosition, backup: Backup, candidates: Sequence[Range], ranges: Sequence[Range]
) -> ListedBackup:
    """Like `roll_forward`, for a backup at `position`. `candidates` are the `ranges` of its history."""
    for item in reversed(candidates):
        start = file_position(item.since.state)
        is_inside = (start is None or position.reaches(start)) and has_position(item.until.state, position)
        if is_inside and _has_imports(backup.at_least, item.since.state):
            return ListedBackup(backup.id, backup, BackupState.USABLE, range=item)
    if not candidates or has_position(candidates[-1].until.state, position):
        return ListedBackup(backup.id, backup, BackupState.NO_BINLOGS, _NO_BINLOGS)
    if candidates[-1] is not ranges[-1]:
        return ListedBackup(backup.id, backup, BackupState.NO_BINLOGS, f"the log was reset before it had {position}")
    return ListedBackup(backup.id, backup, BackupState.AHEAD, f"the archive does not have {position} yet")


def _has_reached(gtids: ExecutedSet, start: LogState, target: LogState) -> bool:
    """Return whether a copy with `gtids` has all of the log up to `start` that the source had at `target`."""
    return compare(with_abandoned(gtids, target), start).has_reached(may_have_deleted_domains=True)


def _includes(state: LogState, gtids: ExecutedSet | None) -> bool:
    return gtids is None or not compare(gtids, state).errant()


def _has_imports(gtids: ExecutedSet, state: LogState) -> bool:
    """Return whether a server with `gtids` has what the source had gained without a binlog at `state`."""
    return gtids.covers(state.unlogged)
