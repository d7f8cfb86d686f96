"""Read access to a log that this or another process writes: state, source files, positions and cursors.

A reader never looks past the watermark's visible index, so it sees only committed, whole transactions.
"""

import re
import threading
import time
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Protocol

import numpy as np
import numpy.typing as npt

from kingbus_node.binlog.constants import FIRST_POSITION
from kingbus_node.binlog.executed import ExecutedSet, executed_set
from kingbus_node.binlog.scan import PACKET_HEADER
from kingbus_node.store.catalogue import CatalogueReader, FileInfo
from kingbus_node.store.cursor import Cursor
from kingbus_node.store.durable import read_at
from kingbus_node.store.entry import CONTINUATION, HEADER_SIZE, OFFSET_MASK, Entry, Flag, Kind
from kingbus_node.store.errors import (
    CorruptLogError,
    LogClosedError,
    PositionInsideEventError,
    PositionPastEndError,
    PositionSkippedError,
    PurgedError,
    RetryLaterError,
    StoreError,
    UnknownFileError,
)
from kingbus_node.store.index import Records
from kingbus_node.store.metadata import Metadata
from kingbus_node.store.retry import CorruptionHandler, no_repair, retry_after_repair
from kingbus_node.store.segment import list_segments
from kingbus_node.store.segments import RemoteSegments, Segment, Segments, apply_stored
from kingbus_node.store.state import LogState
from kingbus_node.store.tail import Tail
from kingbus_node.store.watermark import Watermark

_NUMBER = re.compile(r"\d{1,18}\Z")
_CACHED_SETS = 16
_RECORD_BATCH = 4096
_SKIP_SECONDS = 10.0  # how long a search keeps skipping unreadable archived segments, after its first tries


class FileFinder(Protocol):
    """The source files of a log whose catalogue lists only the newest, as a restore's does."""

    def find_file(self, wanted: int | str, /) -> FileInfo | None:
        """Return a file other than the current one, by its id or name. Raises RetryLaterError."""


class LogReader:
    """A thread-safe reader of the log. Returned values do not change afterwards."""

    def __init__(
        self,
        directory: Path,
        on_corruption: CorruptionHandler = no_repair,
        remote: RemoteSegments | None = None,
        finder: FileFinder | None = None,
    ) -> None:
        """Open the log in `directory` for reading. `Log.open` must have opened it at least once."""
        self.on_corruption = on_corruption
        self._directory = directory
        self._finder = finder
        self._watermark = Watermark.open(directory)
        self._segments = Segments(directory, lambda: self.visible_index, lambda: self._watermark.generation, remote)
        self._lock = threading.Lock()
        self._state = LogState()  # as of the last call of `state`
        self._snapshot: LogState | None = None
        self._sets: dict[int, ExecutedSet | None] = {}  # executed sets by file id, least recently used first
        self._closed = False

    def close(self) -> None:
        """Close this reader. Its cursors remain usable until they are closed."""
        with self._lock:
            self._closed = True

    def close_purged(self) -> None:
        """Close purged segments. Call this periodically, even when idle: a deleted file takes space until closed."""
        self._segments.close_purged(self._watermark.first_index)

    @property
    def visible_index(self) -> int:
        """The last entry that may be read; cheap, for polling."""
        return self._watermark.visible_index

    @property
    def first_local_index(self) -> int:
        """The oldest entry on this disk. Older entries are fetched from the archive on demand, if there is one."""
        return self._watermark.first_index

    @property
    def has_remote_entries(self) -> bool:
        """Whether some retained entries are not on this disk. A client that needs them should retry."""
        return self.state().first_index < self.first_local_index

    @property
    def quorum_contact(self) -> int:
        """When this node was last caught up with a quorum (`time.monotonic_ns`); 0 if never."""
        return self._watermark.quorum_contact

    @retry_after_repair
    def state(self) -> LogState:
        """Return the state after the visible entries. It is shared: callers must not modify it."""
        with self._lock:
            self._check_open()
            visible = self._watermark.visible_index
            if self._snapshot is None or self._snapshot.index < visible:
                self._advance_to(visible)
                self._snapshot = self._state.copy()
            return self._snapshot

    def metadata(self) -> Metadata:
        return self.state().metadata

    def purged(self) -> ExecutedSet | None:
        """Return the GTIDs executed before the oldest retained file, or None while the flavour is unknown."""
        return self.state().purged

    # Source files

    def files(self, index: int = 0) -> Iterator[FileInfo]:
        """Yield the retained, visible source files, oldest first. Those ending before entry `index` may be omitted."""
        state = self.state()
        first = None
        with suppress(RetryLaterError):
            first = self._last_file_before(state, index + 1) if index else None
        return self._files(state, 0 if first is None else first.id)

    def oldest_file(self) -> FileInfo | None:
        """Return the oldest retained source file, or None if there is none yet."""
        state = self.state()
        self._check_listed(state)
        return next(self._files(state), None)

    def current_file(self) -> FileInfo | None:
        """Return the visible part of the newest source file, or None if there is none yet."""
        return _current_file(self.state())

    def file(self, file_id: int) -> FileInfo:
        """Return a source file by id. Raises PurgedError if it is too old, UnknownFileError if it is too new."""
        return self._file(self.state(), file_id)

    def file_by_name(self, name: str) -> FileInfo | None:
        """Return the retained source file that replicas know as `name`, or None."""
        state = self.state()
        if self._finder is not None and state.file is not None and name != state.file.name:
            named = self._finder.find_file(name)
            return named if named is not None and state.oldest_file <= named.id < state.file_id else None
        guess = _guess_file_id(state, name)
        if state.oldest_file <= guess <= state.file_id and (found := self._file(state, guess)).name == name:
            return found
        known = next((info for info in self._files(state) if info.name == name), None)
        if known is None:
            self._check_listed(state)
        return known

    # GTIDs

    @retry_after_repair
    def executed_at_file_start(self, file_id: int) -> ExecutedSet | None:
        """Return the GTIDs executed before a source file's first event, or None while the flavour is unknown.

        The set is computed from the log: exactly the GTIDs of earlier files plus the purged base. The file's own
        PREVIOUS_GTIDS or GTID_LIST can hold more (transactions that the source never sent) or, after a source switch,
        fewer. The result is shared: callers must not modify it.
        """
        info = self.file(file_id)
        with self._lock:
            self._check_open()
            if file_id in self._sets:
                self._sets[file_id] = self._sets.pop(file_id)
                return self._sets[file_id]
        executed = self._segments.state_at(info.start_index - 1).executed
        self._cache_set(file_id, executed)
        return executed

    @retry_after_repair
    def state_after(self, index: int, earlier: LogState | None = None) -> LogState:
        """Return a private copy of the state after entry `index`. Raises PurgedError.

        `earlier` is this method's result for an earlier entry; it is consumed, and the replay continues from it.
        Without it the replay starts at the segment's beginning.
        """
        self._check_open()
        self._segments.check_retained(index + 1, self._watermark.first_index)
        segment = self._segments.find(index + 1)
        if earlier is None or not segment.first_index <= earlier.index + 1 <= index + 1:
            earlier = segment.state_before()
        self._segments.replay(earlier, index)
        return earlier

    @retry_after_repair
    def segment_start(self, index: int) -> int:
        """Return the first entry of the segment that holds entry `index`. Raises PurgedError."""
        self._check_open()
        self._segments.check_retained(index, self._watermark.first_index)
        return self._segments.find(index).first_index

    @retry_after_repair
    def states_around(self, index: int) -> tuple[LogState, LogState]:
        """Return the states before and after the visible part of the segment that holds entry `index`, without a
        replay. Callers must not modify them. Raises PurgedError.
        """
        state = self.state()
        segment = self._segments.find(index)
        stop = self._segments.end_index(segment)
        after = state if stop is None or stop > state.index else self._segments.find(stop).state_before()
        return segment.state_before(), after

    @retry_after_repair
    def newest_file_where(self, accepts: Callable[[ExecutedSet], bool]) -> FileInfo | None:
        """Return the newest retained source file whose executed set at its start satisfies `accepts`, or None.

        If `accepts` holds for a file, it must hold for all earlier ones, as a subset test against a replica's set does.
        That allows a binary search over the segments, and then over the files that start in one segment.
        """
        state = self.state()
        if state.flavor is None or _current_file(state) is None:
            return None
        oldest = state.first_index if self.has_remote_entries else self._file(state, state.oldest_file).start_index
        # Every file that starts before this segment is accepted, and none that starts after it.
        segment = self._last_segment_where(accepts, oldest, state.index) or self._segments.find(oldest)
        stop = min(self._segments.end_index(segment) or state.index + 1, state.index + 1)
        first = max(segment.state_before().file_id + 1, state.oldest_file)
        ids = range(first, int(self._segments.record(stop - 1)[1][0]["file_id"]) + 1)
        empty = executed_set(state.flavor)
        best = first - 1 + bisect_left(ids, True, key=lambda at: not accepts(self.executed_at_file_start(at) or empty))
        return self._file(state, best) if best >= state.oldest_file else None

    @retry_after_repair
    def first_entry_where(self, predicate: Callable[[ExecutedSet], bool]) -> int | None:
        """Return the index of the visible entry that made `predicate` true for the executed GTID set.

        Return None if it was never or always true. Once true it must stay true, which allows a binary search over the
        segments, then a scan of one.
        """
        state = self.state()
        oldest = self._segments.oldest if self._segments.remote is None else state.first_index
        segment = self._last_segment_where(lambda executed: not predicate(executed), oldest, state.index)
        if segment is None:
            return None
        replayed = segment.state_before()
        stop = self._segments.end_index(segment)
        end = state.index if stop is None else min(stop - 1, state.index)
        for located, source in self._segments.entries(segment.first_index, end):
            apply_stored(replayed, located, source)
            if located.header.transaction_count and replayed.executed is not None and predicate(replayed.executed):
                return located.header.index
        return None

    def _last_segment_where(
        self, accepts: Callable[[ExecutedSet], bool], first: int, last: int, tries: int = 2, deadline: float = 0.0
    ) -> Segment | None:
        """Return the last segment of entries `first` to `last` whose starting GTID set satisfies `accepts`, or None.

        `accepts` must also hold for all earlier segments. Local segments are searched first, so a replica that this
        disk can serve never waits for the archive.
        """
        if first < (local := self.first_local_index) <= last:
            found_local = self._last_segment_where(accepts, local, last)
            return found_local or self._last_segment_where(accepts, first, local - 1)
        found: Segment | None = None
        deadline = deadline or time.monotonic() + _SKIP_SECONDS
        while first <= last:
            middle = self._midpoint(first, last)
            try:
                segment = self._segments.find(middle)
            except RetryLaterError:  # a corrupt or cold object stops only the readers that need it
                skips = tries > 0 or time.monotonic() < deadline
                found = self._last_segment_where(accepts, middle + 1, last, tries - 1, deadline) if skips else None
                if found is None:
                    raise
                return found
            executed = segment.state_before().executed
            if executed is None or accepts(executed):
                found = segment
                first = self._segments.end_index(segment) or last + 1
            else:
                last = segment.first_index - 1
        return found

    def _midpoint(self, first: int, last: int) -> int:
        """Return the entry that a search tries next. Archived segments that need no download come first."""
        remote = self._segments.remote
        fetched = []
        if remote is not None and first < self.first_local_index:
            with suppress(FileNotFoundError):
                fetched = [index for index in list_segments(remote.directory) if first <= index <= last]
        return fetched[len(fetched) // 2] if fetched else (first + last) // 2

    # Entries

    def records(self, first: int, last: int) -> Iterator[Records]:
        """Yield the index records of the visible entries `first` to `last`, in batches. Raises PurgedError."""
        while first <= last:
            segment, found = self._segments.record(first)
            if first < last:
                found = self._segments.records(segment, first, _RECORD_BATCH, last)
            yield found
            first += len(found)

    @retry_after_repair
    def entry(self, index: int) -> Entry | None:
        """Return a visible entry, verified, or None if it was cancelled. Raises PurgedError."""
        _, record = self._segments.record(index)
        return None if record[0]["flags"] & Flag.CANCELLED else self._segments.entry(index)

    def peek_payload(self, index: int, size: int) -> bytes:
        """Return up to `size` leading bytes of an entry's payload, unverified, for cheap scans. Raises PurgedError."""
        segment, record = self._segments.record(index)
        row = record[0]
        before = HEADER_SIZE + int(row["meta_len"]) + 4 * int(row["packet_count"])
        return read_at(segment.log.fd, min(size, int(row["payload_len"])), int(row["offset"]) + before)

    # Positions

    @retry_after_repair
    def locate(self, file_id: int, position: int) -> tuple[int, int]:
        """Return the entry index and payload offset of the event at `position` of a source file.

        At the start of a range that the source skipped, return the next event: a client that counts received bytes asks
        for that position. At the file's end, return the entry after its last one, with offset 0. Raises PurgedError,
        UnknownFileError, PositionPastEndError, PositionInsideEventError or PositionSkippedError.
        """
        state = self.state()
        info = self._file(state, file_id)
        if position > info.end_pos:
            raise PositionPastEndError(info.name, position, info.end_pos)
        following = None if file_id >= state.file_id else self._file(state, file_id + 1)
        stop = state.index + 1 if following is None else following.start_index
        if position == info.end_pos:
            return stop, 0
        if position < FIRST_POSITION:
            raise PositionInsideEventError(info.name, position, 0)
        index = self._entry_at(info.start_index, stop, position)
        end = int(self._segments.record(index)[1][0]["end_pos"])
        if position == end:
            return index + 1, 0
        if position > end:
            raise PositionSkippedError(info.name, position, end)
        starts, offsets = self._event_positions(index)
        at = int(np.searchsorted(starts, position, side="right")) - 1
        if at >= 0 and int(starts[at]) == position:
            return index, int(offsets[at])
        while at < 0:  # the enclosing event has several packets and begins in an earlier entry
            index = self._entry_at(info.start_index, index, position)
            starts, _ = self._event_positions(index)
            at = len(starts) - 1
        raise PositionInsideEventError(info.name, position, int(starts[at]))

    def cursor(self, index: int, payload_start: int = 0) -> Cursor:
        """Return a cursor at an entry and payload offset, as `locate` gives them. Raises PurgedError."""
        self._check_open()
        self._segments.check_retained(index, self._watermark.first_index)
        return Cursor(self._segments, self._watermark, index, payload_start, self.on_corruption)

    def tail(self, index: int, position: int) -> Tail:
        """Return a fast reader of newly committed entries, from entry `index` at `position` of its source file."""
        self._check_open()
        generation = self._watermark.generation
        segment = None
        if index > self._watermark.first_index:
            with suppress(StoreError, OSError):  # without the segment, `Tail.read` leaves the entries to a cursor
                # Entry `index` may not be committed yet, and a segment that begins with it may still be replaced.
                segment = self._segments.find(index - 1)
        return Tail(self._directory, self._watermark, generation, segment, index, position)

    # Internals

    def _check_open(self) -> None:
        if self._closed:
            raise LogClosedError("the reader was closed")

    def _advance_to(self, index: int) -> None:
        """Advance the state to `index`, starting from the newest segment's snapshot if that is closer."""
        newest = self._segments.find(index + 1)
        if newest.first_index - 1 > self._state.index:
            self._state = newest.state_before()
        self._segments.replay(self._state, index)

    def _cache_set(self, file_id: int, executed: ExecutedSet | None) -> None:
        with self._lock:
            while len(self._sets) >= _CACHED_SETS:
                del self._sets[next(iter(self._sets))]
            self._sets[file_id] = executed

    def _files(self, state: LogState, first: int = 0) -> Iterator[FileInfo]:
        current = _current_file(state)
        if current is None:
            return
        following = max(first, state.oldest_file)
        if self._finder is not None:
            yield from map(self._from_catalogue, range(following, current.id))
        elif following < current.id:
            try:
                for info in CatalogueReader(self._directory).range(following, current.id - 1):
                    yield info
                    following = info.id + 1
            except CorruptLogError as corruption:
                if not self.on_corruption(corruption):
                    raise
                yield from CatalogueReader(self._directory).range(following, current.id - 1)
        yield current

    @retry_after_repair
    def _from_catalogue(self, file_id: int) -> FileInfo:
        try:
            return CatalogueReader(self._directory).get(file_id)
        except KeyError:
            if self._finder is not None and (found := self._finder.find_file(file_id)) is not None:
                return found
            raise RetryLaterError(
                f"this node has not loaded binlog id {file_id} from the archive's file list yet"
            ) from None

    def _check_listed(self, state: LogState) -> None:
        """Raise RetryLaterError until this node's catalogue lists all archived files."""
        if self._segments.remote is not None and state.oldest_file <= state.file_id:
            self._file(state, state.oldest_file)

    def _file(self, state: LogState, file_id: int) -> FileInfo:
        if 0 < file_id < state.oldest_file:
            raise PurgedError(f"binlog id {file_id} was purged: the oldest retained is {state.oldest_file}")
        current = _current_file(state)
        if current is None or not 0 < file_id <= current.id:
            raise UnknownFileError(f"binlog id {file_id} does not exist: the newest is {state.file_id}")
        return current if file_id == current.id else self._from_catalogue(file_id)

    def _last_file_before(self, state: LogState, index: int) -> FileInfo | None:
        """Return the newest retained file that starts before entry `index`."""
        ids = range(state.oldest_file, state.file_id + 1)
        count = bisect_left(ids, index, key=lambda file_id: self._file(state, file_id).start_index)
        return self._file(state, ids[count - 1]) if count else None

    def _entry_at(self, first: int, stop: int, position: int) -> int:
        """Return the last entry with events in ``range(first, stop)`` that starts at or before `position`."""
        indexes = range(first, stop)
        count = bisect_right(indexes, position, key=lambda at: int(self._segments.record(at)[1][0]["start_pos"]))
        for index in reversed(indexes[:count]):
            record = self._segments.record(index)[1][0]
            if record["kind"] == Kind.DATA and not record["flags"] & Flag.CANCELLED and record["payload_len"]:
                return index
        return first

    def _event_positions(self, index: int) -> tuple[npt.NDArray[np.int64], npt.NDArray[np.int64]]:
        """Return the binlog positions and the payload offsets of the events that begin in an entry.

        Positions are computed from byte counts. An event's own log_pos has only 32 bits, and newer MariaDB releases
        leave it at 0 inside transactions (binlog_legacy_event_pos).
        """
        segment, record = self._segments.record(index)
        row = record[0]
        segment.check_entry(row)
        table_at = int(row["offset"]) + HEADER_SIZE + int(row["meta_len"])
        count = int(row["packet_count"])
        table = np.frombuffer(read_at(segment.log.fd, 4 * count, table_at), np.uint8)
        packets = table.view("<u4")
        offsets = (packets & OFFSET_MASK).astype(np.int64)
        begins = packets < CONTINUATION
        events = np.flatnonzero(begins)
        # Subtract the framing: a header per packet, and a 0x00 before each event.
        positions = int(row["start_pos"]) + offsets[events] - PACKET_HEADER * events - np.arange(len(events))
        return positions, offsets[events]


def _current_file(state: LogState) -> FileInfo | None:
    """Return the current source file, or None if there is none yet or it was purged."""
    file = state.file
    if file is None or file.id < state.oldest_file:
        return None
    return FileInfo(*file)


def _guess_file_id(state: LogState, name: str) -> int:
    """Guess the id of the file called `name`, assuming that the numeric suffixes of names have no gaps."""
    file = state.file
    suffix = _NUMBER.search(name)
    last = None if file is None else _NUMBER.search(file.name)
    return 0 if suffix is None or last is None else state.file_id - (int(last[0]) - int(suffix[0]))
