"""The time range and GTIDs of each binlog file, and the search for a transaction by time or GTID.

A file's GTIDs are the difference between the log's states at its start and at the next file's. `local_files` and
`archived_files` read those.

The search by time scans the files' end times in order, because ``SET TIMESTAMP`` would mislead a binary search. Those
are the times of statements. Where commit times are logged (`binlog.commit_time`), the search goes on from there by
them. If the source's clock was set back, a time occurs twice, and the search may return the later occurrence.
"""

import datetime
import logging
import time
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import replace
from itertools import dropwhile, takewhile
from operator import attrgetter
from typing import Final, NamedTuple

import numpy as np

from kingbus_node.admin import status as admin_status
from kingbus_node.admin.archived_files import FileStarts
from kingbus_node.admin.local_files import Boundary, LocalFiles, time_before
from kingbus_node.api.binlogs import Binlog, BinlogPosition
from kingbus_node.binlog.commit_time import SECOND, CommitTime, application_commit_time
from kingbus_node.binlog.constants import GTID_EVENTS, Flavor
from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.event import gtid_text
from kingbus_node.binlog.executed import ExecutedSet, executed_set, parse_single_gtid
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.binlog.mariadb import MariadbRange, MariadbState
from kingbus_node.binlog.wanted import WantedRanges, WantedSet
from kingbus_node.source.imports import Import, imports_in
from kingbus_node.source.names import split
from kingbus_node.store.blockview import BlockView
from kingbus_node.store.catalogue import FileInfo
from kingbus_node.store.entry import Flag, Kind
from kingbus_node.store.errors import PurgedError, RetryLaterError, StoreError
from kingbus_node.store.reader import LogReader
from kingbus_node.store.state import LogState, accepted_purged
from kingbus_node.store.stored_events import file_checksum
from kingbus_node.util.errors import CommandRejected, Rejection
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import suggest

logger = logging.getLogger(__name__)

_LIST_TIMEOUT: Final = 3.0  # seconds that one listing may take
_MAX_TIMESTAMP: Final = 2**32 - 1  # the largest event timestamp
_MAX_UNNOTICED: Final = 30  # seconds from a poll of the source to the next, which notices an import, with a margin
_BLOCK: Final = 64 << 10
_GALLOP_FACTOR: Final = 4


class FileSelection(NamedTuple):
    """Consecutive files. They begin with the oldest, unless one of the first three fields is set."""

    first: str | None = None  # begin with this file; none is selected if it does not exist
    since: int | None = None  # begin with the last file that ends before this Unix time
    gtids: str | None = None  # leave out the files before the first that can have one of these
    limit: int | None = None


_ALL_FILES: Final = FileSelection()


class _Summary(NamedTuple):
    """The fields of `Binlog` that describe a file's content."""

    first_time: int | None = None
    last_time: int | None = None
    gtids: str | None = None


class _Found(NamedTuple):
    """A transaction that a search has looked at."""

    entry: int  # the index of the entry in which it starts
    position: BinlogPosition
    commit: CommitTime


class BinlogIndex:
    """Lists binlog files with their times and GTIDs. Thread-safe. A listing that runs out of time omits some of these
    details; those of closed files are cached, so the next listing gets further.
    """

    def __init__(self, reader: LogReader, archived: FileStarts | None = None) -> None:
        self._reader = reader
        self._archived = archived
        self._cache: dict[int, _Summary] = {}  # keyed by the index of a file's first entry
        self._known_start: dict[int, Boundary] = {}  # of the current file, keyed likewise

    def list_files(self, selection: FileSelection = _ALL_FILES) -> list[Binlog]:
        """Return the selected files, oldest first. Raises CommandRejected."""
        reader = self._reader
        state = reader.state()
        since = reader.metadata().source.since_file
        deadline = time.monotonic() + _LIST_TIMEOUT
        first = _first_selected(reader, selection)
        if first is None:
            return []
        last = state.file_id if selection.limit is None else min(state.file_id, first.id + selection.limit - 1)
        # One more is read, because a file ends where the next one starts.
        files = _files_between(reader, first, min(last + 1, state.file_id))
        local = reader.first_local_index
        cache = self._cache  # read once, because another listing may replace it
        uncached = {file.id for file in files if file.start_index not in cache}
        starts = self._read_starts(files, uncached, local, deadline)
        starts[state.file_id + 1] = Boundary(state.executed, state.timestamp)
        gaps = {} if state.flavor is None else accepted_purged(state.flavor, state.metadata)
        summaries = {file.start_index: cache[file.start_index] for file in files if file.id not in uncached}
        summaries |= self._summarize([file for file in files if file.id in uncached], starts, gaps, state.file_id)
        # A job reads an archived file only once, and must not leave memory behind for each.
        self._cache = _updated_cache(cache, summaries, state, from_index=0 if selection == _ALL_FILES else local)

        oldest = reader.state().oldest_file  # a purge may have run meanwhile
        listed = {}
        for file, summary in zip(files, _in_order(summaries.get(file.start_index) for file in files), strict=True):
            if oldest <= file.id <= last:
                view = admin_status.binlog(file, since, state.file_id)
                listed[file.id] = replace(view, archived=file.start_index < local, **summary._asdict())
        imports = imports_in(state.metadata)
        if files and (following := files[-1]).id > last:
            imports = _imports_before(imports, starts.get(following.id), summaries.get(following.start_index))
        return _with_gaps(listed, gaps, imports)

    def _read_starts(
        self, files: Sequence[FileInfo], uncached: set[int], first_local_index: int, deadline: float
    ) -> dict[int, Boundary]:
        """Return where the files with the ids `uncached`, and the files after them, start. The result is keyed by file
        id, and lacks those that cannot be read by the deadline.
        """
        known = self._known_start
        starts = {file.id: known[file.start_index] for file in files if file.start_index in known}
        wanted = [file for file in files if uncached & {file.id, file.id - 1} and file.id not in starts]
        starts |= self._read_local([file for file in wanted if file.start_index >= first_local_index], deadline)
        starts |= self._read_archived([file for file in wanted if file.start_index < first_local_index], deadline)
        return starts

    def _summarize(
        self, files: Sequence[FileInfo], starts: Mapping[int, Boundary], gaps: Mapping[int, ExecutedSet], current: int
    ) -> dict[int, _Summary]:
        """Return the summaries, keyed like the cache, of the files whose start and end are known. Remember the start of
        the file with the id `current`. `starts` and `gaps` are keyed by file id.
        """
        summaries = {}
        for file in files:
            start = starts.get(file.id)
            end = starts.get(file.id + 1)
            if start and end:
                gtids = _gtids_between(start.executed, end.executed, gaps.get(file.id + 1))
                summaries[file.start_index] = _Summary(start.starts, end.ends, gtids)
                if gtids and file.id == current:  # until its first transaction, its start time can change
                    self._known_start = {file.start_index: start}
        return summaries

    def _read_local(self, files: Sequence[FileInfo], deadline: float) -> dict[int, Boundary]:
        """Return the starts of `files` that can be read by the deadline, keyed by file id. Newer segments go first."""
        local = LocalFiles(self._reader)
        starts = {}
        end = len(files)
        while end and time.monotonic() < deadline:
            begin = end - 1
            with _logging_errors(files[begin]):
                begin = bisect_right(files, local.segment_of(files[begin])[0].index, key=attrgetter("start_index"))
            for file in files[begin:end]:
                if time.monotonic() < deadline:
                    with _logging_errors(file):
                        starts[file.id] = local.start_of(file)
            end = begin
        return starts

    def _read_archived(self, files: Sequence[FileInfo], deadline: float) -> dict[int, Boundary]:
        """Return the starts of archived `files` that are known by the deadline, keyed by file id."""
        if self._archived is None:
            return {}
        indexes = [file.start_index for file in reversed(files)]
        found = self._archived.get(indexes, max(0.0, deadline - time.monotonic()))
        return {file.id: found[file.start_index] for file in files if file.start_index in found}


def _files_between(reader: LogReader, first: FileInfo, last_id: int) -> list[FileInfo]:
    later = dropwhile(lambda file: file.id < first.id, reader.files(first.start_index))
    return list(takewhile(lambda file: file.id <= last_id, later))


def _updated_cache(
    cache: dict[int, _Summary], summaries: Mapping[int, _Summary], state: LogState, *, from_index: int
) -> dict[int, _Summary]:
    """Return the cache with the `summaries` from an entry index on, and without the current and the purged files."""
    added = {index: summary for index, summary in summaries.items() if index >= from_index}
    closed = range(state.first_index, 0 if state.file is None else state.file.start_index)
    return {index: summary for index, summary in (cache | added).items() if index in closed}


def _imports_before(imports: Sequence[Import], start: Boundary | None, summary: _Summary | None) -> list[Import]:
    """Return the imports that began before a file, given its start or else its summary; all if its time is unknown."""
    until = (summary or _Summary()).first_time if start is None else start.starts
    return [each for each in imports if until is None or each.since.at // 1000 < until]


def _first_selected(reader: LogReader, selection: FileSelection) -> FileInfo | None:
    if selection.first is not None:
        try:
            return reader.file_by_name(selection.first)
        except RetryLaterError as error:
            raise CommandRejected(Message(error), Rejection.UNAVAILABLE) from error
    oldest = next(reader.files(), None)
    with suppress(StoreError):  # then nothing is left out, and the reader of the files learns which one is unreadable
        if oldest is not None and selection.since is not None:
            near = _file_near(reader, oldest, selection.since)
            return reader.file(max(oldest.id, _first_ending_since(reader, near, selection.since).id - 1))
        if selection.gtids is not None:
            return _first_with_gtids(reader, selection.gtids) or oldest
    return oldest


def _first_with_gtids(reader: LogReader, text: str) -> FileInfo | None:
    """Return the newest file before which the log has none of some GTIDs, written as in `Binlog.gtids`."""
    try:
        wanted = WantedRanges(text) if reader.state().flavor is Flavor.MARIADB else WantedSet(text)
    except BinlogError as error:
        raise CommandRejected(f"gtids={error}", Rejection.MALFORMED) from error
    return reader.newest_file_where(
        lambda before: not wanted.may_be_in(_gtids_between(executed_set(before.flavor), before, None) or "")
    )


@contextmanager
def _logging_errors(file: FileInfo) -> Iterator[None]:
    """Let a listing continue without a file that is unreadable or has just been purged."""
    try:
        yield
    except PurgedError:
        pass
    except StoreError as error:
        logger.warning("cannot read the times and GTIDs of %s: %s", file.name, error)


def _in_order(summaries: Iterable[_Summary | None]) -> Iterator[_Summary]:
    """Yield the summaries, moving a file without known GTIDs so that it does not start before the previous one ends.
    Its only time may be that of its header, which a new source may have written long before the switch.
    """
    ended = 0
    for known in summaries:
        summary = known or _Summary()
        if not summary.gtids and summary.first_time is not None:
            first = max(summary.first_time, ended)
            summary = _Summary(first, max(first, summary.last_time or 0), summary.gtids)
        ended = summary.last_time or ended
        yield summary


def _with_gaps(
    files: Mapping[int, Binlog], purged: Mapping[int, ExecutedSet], imports: Sequence[Import]
) -> list[Binlog]:
    """Return the `files`, which are keyed by id, with the changes that a new source had `purged`, and the `imports`."""
    out = dict(files)

    def add(file_id: int, gap: str, by: int | None) -> None:
        file = out[file_id]
        out[file_id] = replace(file, gap=f"{file.gap}, and {gap}" if file.gap else gap, gap_time=by)

    for file_id in purged.keys() & files.keys():
        gap = f"a source switch skipped {purged[file_id]}, which the new source had purged"
        add(file_id, gap, files[file_id].first_time)
    for each in imports:
        second = each.since.at // 1000
        begun = [file_id for file_id, file in files.items() if (file.first_time or 0) <= second]
        if begun and each.before != each.after:
            add(begun[-1], str(each), second + _MAX_UNNOTICED)
    return list(out.values())


def _gtids_between(before: ExecutedSet | None, after: ExecutedSet | None, gap: ExecutedSet | None) -> str | None:
    """Return the GTIDs logged between two states, or None if they are unknown. `gap`: those that `after` counts only
    because a new source had purged them.
    """
    if before is None or after is None:
        return None
    if isinstance(after, GtidSet):
        return str(after.beyond(before).beyond(gap))
    if gap is not None:
        return None  # MariaDB's state keeps only each server's last GTID, which a gap has overwritten
    before = MariadbState.expect(before)
    out: list[str] = []
    for domain, server, last in after:
        if before.last_sequence(domain, server) != last:
            newest = before.newest(domain)  # sequence numbers increase within a domain, across servers
            first = 1 if newest is None else newest.sequence + 1
            out.append(str(MariadbRange(domain, server, first, last)))
    return ",".join(out)


def find(reader: LogReader, when: float | None, gtid: str | None) -> BinlogPosition:
    """Return the first transaction committed at or after Unix time `when`, or else the one with this GTID."""
    try:
        return _find_gtid(reader, gtid or "") if when is None else _find_time(reader, min(when, _MAX_TIMESTAMP))
    except PurgedError as error:
        summary = "binlogs were purged during the search, try again"
        raise CommandRejected(summary, Rejection.NOT_FOUND, cause=error) from error
    except StoreError as error:
        raise CommandRejected("cannot read the log", Rejection.UNAVAILABLE, cause=error) from error


def _find_time(reader: LogReader, when: float) -> BinlogPosition:
    oldest = next(reader.files(), None)
    if oldest is None:
        raise _not_found("there is no binlog file yet")
    state = reader.state()
    second = int(when)
    begin = oldest.start_index
    file = _file_near(reader, oldest, second)
    # Transactions without GTIDs leave no trace in the purged set.
    follows_anonymous = state.metadata.gtids_after_anonymous is not None and split(oldest.source_name)[1] != 1
    if (
        file.id == oldest.id
        and (state.purged or follows_anonymous)
        and ((first := _first_since(reader, begin, 0)) is None or second < first.position.time)
    ):
        starts = LocalFiles(reader).start_of(oldest).starts
        if starts is not None and second < starts:
            detail = f"{oldest.name} is the oldest file, from {_utc(starts)}"
            raise _not_found(f"{_utc(when)} is before the oldest binlog: {detail}")
    found = _first_since(reader, _first_ending_since(reader, file, second).start_index, second)
    near = found or _last_transaction(reader, begin)
    if near is not None and near.commit.is_exact:
        found = _first_committed(reader, begin, near.entry, round(when * SECOND))
    if found is None:
        newest = f"the last event, in {reader.file(state.file_id).name}, is from {_utc(state.timestamp)}"
        raise _not_found(f"there is no transaction from {_utc(when)} or later: {newest}")
    return found.position


def _first_since(reader: LogReader, index: int, second: int, commit: int = 0) -> _Found | None:
    """Return the first transaction, from entry `index` on, that is from `second` or later, and `commit` or later.
    Entries whose last statement began before `second` are not read.
    """
    time = max(second * SECOND, commit)
    for records in reader.records(index, reader.visible_index):
        ends = (records["kind"] == Kind.DATA) & (records["flags"] & (Flag.LAST | Flag.CANCELLED) == Flag.LAST)
        for record in records[ends & (records["timestamp"] >= second)]:
            if found := _transaction(reader, int(record["index"]), lambda txn: txn.commit.reaches(time)):
                return found
    return None


def _last_transaction(reader: LogReader, begin: int) -> _Found | None:
    """Return one of the log's last transactions, or None if it has none from entry `begin` on."""
    index = reader.visible_index
    step = 1
    while (found := _first_since(reader, index, 0)) is None and index > begin:
        index = max(begin, index - step)
        step = 2 * step
    return found


def _first_committed(reader: LogReader, begin: int, near: int, commit: int) -> _Found | None:
    """Return the first transaction committed at or after `commit`, in microseconds. The search widens from entry
    `near`, back to `begin` at most, so that it fetches no distant entries from the archive.
    """

    def is_late(index: int) -> bool:
        found = _first_since(reader, index, 0)
        return found is None or found.commit.reaches(commit)

    low = near
    high = near
    step = 1
    end = reader.visible_index
    while low > begin and is_late(low):
        low, high, step = max(begin, low - step), low, 2 * step
    while high < end and not is_late(high):
        low, high, step = high, min(end, high + step), 2 * step
    late = low + bisect_left(range(low, high), True, key=is_late)
    return _first_since(reader, max(begin, late - 1), 0, commit)


def _file_near(reader: LogReader, oldest: FileInfo, second: int) -> FileInfo:
    """Return the last file that starts before `second`, up to the first one on this disk; `oldest` if there is none.

    The search widens backwards from the disk, so that it fetches no distant files from the archive. It compares first
    transactions, because the times in the files' headers go back at a source switch.
    """

    def is_late(file_id: int) -> bool:
        first = _first_since(reader, reader.file(file_id).start_index, 0)
        return first is None or first.position.time >= second

    closed = range(oldest.id, reader.state().file_id)
    low = oldest.id + bisect_left(
        closed, reader.first_local_index, key=lambda file_id: reader.file(file_id).start_index
    )
    high = low
    step = 1
    while low > oldest.id and is_late(low):
        low, high, step = max(oldest.id, low - step), low, _GALLOP_FACTOR * step
    return reader.file(low + bisect_left(range(low + 1, high), True, key=is_late))


def _first_ending_since(reader: LogReader, file: FileInfo, second: int) -> FileInfo:
    """Return the first file from `file` on that ends at `second` or later, or else the newest."""
    for following in map(reader.file, range(file.id + 1, reader.state().file_id + 1)):
        if time_before(reader, following) >= second:
            break
        file = following
    return file


def _find_gtid(reader: LogReader, text: str) -> BinlogPosition:
    state = reader.state()
    if state.flavor is None or state.executed is None or state.purged is None:
        raise _not_found("there is no binlog file yet")
    try:
        wanted, holds = parse_single_gtid(state.flavor, text)
    except BinlogError as error:
        raise CommandRejected(f"gtid={error}", Rejection.MALFORMED) from error
    if not holds(state.executed):
        advice = Message("see ", suggest("gtid executed"))
        raise CommandRejected(f"{wanted} has not been received from the source", Rejection.NOT_FOUND, advice=advice)
    index = None if holds(state.purged) else reader.first_entry_where(holds)
    found = None if index is None else _transaction(reader, index, lambda txn: txn.position.gtid == wanted)
    if found is None:
        oldest = reader.oldest_file()
        left = "" if oldest is None else f": the oldest file is {oldest.name}"
        raise _not_found(
            f"{wanted} was executed, but is in none of the remaining binlog files{left}: it was purged, or is older "
            "than the cluster's first binlog"
        )
    return found.position


def _transaction(reader: LogReader, index: int, wanted: Callable[[_Found], bool]) -> _Found | None:
    """Return the first `wanted` transaction in entry `index`, or in the entry that starts it if it spans several."""
    while True:
        (record,) = next(reader.records(index, index))
        if record["kind"] == Kind.DATA and record["flags"] & Flag.FIRST:
            break
        index -= 1
    return next(filter(wanted, _transactions(reader, reader.file(int(record["file_id"])), index)), None)


def _transactions(reader: LogReader, file: FileInfo, index: int) -> Iterator[_Found]:
    """Yield the transactions that start in an entry, and possibly some later ones."""
    checksum = file_checksum(reader, file)
    with closing(reader.cursor(index)) as cursor:
        while (block := cursor.read(_BLOCK)) is not None and int(block.records[0]["index"]) == index:
            view = BlockView.of(block)
            for row in np.flatnonzero(np.isin(view.types, GTID_EVENTS)).tolist():
                event = view.event(row)
                at = view.end_position(row) - len(event)
                commit = application_commit_time(event, checksum)
                seconds, microseconds = divmod(commit.time, SECOND)
                position = BinlogPosition(file.name, at, gtid_text(event, checksum), seconds, microseconds=microseconds)
                yield _Found(index, position, commit)


def _not_found(reason: str) -> CommandRejected:
    return CommandRejected(reason, Rejection.NOT_FOUND)


def _utc(when: float) -> str:
    return f"{datetime.datetime.fromtimestamp(when, datetime.UTC):%Y-%m-%dT%H:%M:%SZ}"
