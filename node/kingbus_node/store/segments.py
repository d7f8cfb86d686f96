"""Read access to the segments of a directory, shared by the writer, the readers and recovery."""

import contextlib
import logging
import os
import threading
from bisect import bisect_right
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Protocol

import numpy as np

from kingbus_node.store.durable import FileHandle, read_at, read_error
from kingbus_node.store.entry import Entry, Flag, Header, Kind, Meta, decode
from kingbus_node.store.errors import (
    BeingReplacedError,
    CorruptLogError,
    InvalidEntryError,
    PurgedError,
    RetryLaterError,
    StoreError,
)
from kingbus_node.store.index import RECORD, RECORD_SIZE, Records, end_offset, is_intact, read_records, set_checks
from kingbus_node.store.runs import MIN_RUN, find_runs
from kingbus_node.store.segment import (
    Located,
    SegmentHeader,
    index_path,
    list_segments,
    log_path,
    read_header,
    verify_entry,
    walk,
)
from kingbus_node.store.state import LogState
from kingbus_node.util.waiting import polling

logger = logging.getLogger(__name__)

_DATA = int(Kind.DATA)
_CHUNK = 4096  # index records handled at once
_REPLAY_BYTES = 2 << 20  # of a segment, read at once
_MAX_OPEN = 4
_REPLACE_TIMEOUT = 10.0  # timeout for the replacement of the log
_REPLACE_POLL = 0.001


def _no_generation() -> int:
    return 0


class RemoteSegments(Protocol):
    """A provider of retained segments that are not on this disk: in practice, the archive.

    Segments are fetched into `directory` on demand and evicted later. Their boundaries may differ from the local ones.
    """

    @property
    def directory(self) -> Path: ...

    def fetch(self, index: int) -> None:
        """Fetch the segment that holds entry `index` into `directory`. Raises RetryLaterError."""


class Segment:
    """A segment open for reading. It stays readable after a purge for as long as it is referenced."""

    __slots__ = ("end_index", "first_index", "index", "log", "rebuilt", "rebuilt_to")

    def __init__(self, directory: Path, first_index: int) -> None:
        self.end_index: int | None = None  # the index after its last entry; None for a local segment
        self.first_index = first_index
        self.log = FileHandle(log_path(directory, first_index), os.O_RDONLY)
        self.index = FileHandle(index_path(directory, first_index), os.O_RDONLY)
        self.rebuilt: Records | None = None  # in-memory replacement for a corrupt .idx
        self.rebuilt_to = 0  # commit index at the rebuild: the rebuilt records are final up to here

    def header(self) -> SegmentHeader:
        return read_header(self.log, self.first_index)

    def check_entry(self, row: np.void) -> list[int]:
        """Verify the entry that index record `row` locates; return `verify_entry`'s `sums`. Raises CorruptLogError."""
        offset = int(row["offset"])
        sums = list[int]()
        try:
            found = verify_entry(self.log, offset, int(row["index"]), self.log.size(), sums)
        except OSError as error:
            raise read_error(self.log, offset, error) from error
        if isinstance(found, str):
            raise CorruptLogError(self.log.path, offset, found)
        return sums

    def state_before(self) -> LogState:
        return header_state(self.header(), self.log.path)


def header_state(header: SegmentHeader, path: Path) -> LogState:
    """Return the state in a segment's header. Raises CorruptLogError."""
    try:
        state = LogState.from_json(header.snapshot)
    except (ValueError, KeyError, TypeError, IndexError) as error:
        raise CorruptLogError(path, 64, f"the snapshot in the header is invalid: {error!r}") from error
    if state.index != header.first_index - 1:
        raise CorruptLogError(path, 64, f"the snapshot is for entry {state.index}, expected {header.first_index - 1}")
    return state


class Segments:
    """The list of a log's segments, with a cache of open ones. Thread-safe.

    `committed` returns the last entry known to be committed; a later CANCEL is ignored.
    `generation` lets readers detect that the writer has replaced the log; see `Watermark.generation`.
    """

    def __init__(
        self,
        directory: Path,
        committed: Callable[[], int],
        generation: Callable[[], int] = _no_generation,
        remote: RemoteSegments | None = None,
    ) -> None:
        self.directory = directory
        self.remote = remote
        self.committed = committed
        self._generation = generation
        self._seen_generation = generation()
        self._lock = threading.Lock()
        self._first_indexes = list_segments(directory)
        self._opened: dict[int, Segment] = {}  # least recently used first
        self._fetched: list[Segment] = []  # newest first

    @property
    def first_indexes(self) -> list[int]:
        """The segments' first indexes, in ascending order."""
        with self._lock:
            return list(self._first_indexes)

    @property
    def oldest(self) -> int:
        """The first entry of the oldest segment; 1 while there is none."""
        first = self._first_indexes[:1]  # one atomic read, so no lock; this is called for every entry
        return first[0] if first else 1

    @property
    def newest(self) -> int:
        """The first index of the newest segment; 0 while there is none."""
        with self._lock:
            return self._first_indexes[-1] if self._first_indexes else 0

    def reload_if_replaced(self) -> None:
        """Drop the cache if the log was replaced, waiting for that to finish. Raises BeingReplacedError on timeout."""
        generation = self._generation()
        if generation == self._seen_generation:
            return
        for _ in polling(_REPLACE_TIMEOUT, _REPLACE_POLL):
            if (generation := self._generation()) % 2 == 0:
                break
        else:
            raise BeingReplacedError("the log is being replaced; try again")
        first_indexes = list_segments(self.directory)
        with self._lock:
            self._first_indexes = first_indexes
            self._opened.clear()
            self._seen_generation = generation

    def evict_all(self) -> None:
        """Drop the cache and list the directory again, after the log's files were replaced."""
        first_indexes = list_segments(self.directory)
        with self._lock:
            self._first_indexes = first_indexes
            self._opened.clear()

    def refresh(self) -> None:
        first_indexes = list_segments(self.directory)
        with self._lock:
            self._first_indexes = first_indexes
            for gone in self._opened.keys() - set(first_indexes):
                del self._opened[gone]

    def close_purged(self, oldest: int) -> None:
        """Close the purged segments that begin before entry `oldest`, so that their disk space can be freed."""
        replaced = self._generation() != self._seen_generation  # then every open segment is stale
        with self._lock:
            for first in [first for first in self._opened if replaced or first < oldest]:
                del self._opened[first]

    def add(self, first_index: int) -> None:
        with self._lock:
            self._first_indexes.append(first_index)

    def remove(self, first_index: int) -> None:
        """Unregister a segment that is about to be deleted."""
        with self._lock:
            self._first_indexes.remove(first_index)
            self._opened.pop(first_index, None)

    def evict(self, first_index: int) -> None:
        """Drop a segment from the cache after it was truncated or repaired."""
        with self._lock:
            self._opened.pop(first_index, None)

    def segment_of(self, index: int) -> int:
        """Return the first index of the segment that holds or would hold entry `index`. Raises PurgedError."""
        with self._lock:
            at = bisect_right(self._first_indexes, index)
            if at == 0:
                oldest = self._first_indexes[0] if self._first_indexes else 1
                raise PurgedError(f"entry {index} was purged: the oldest retained is {oldest}")
            return self._first_indexes[at - 1]

    def after(self, first_index: int) -> int | None:
        """Return the first index of the segment after the one at `first_index`, or None if that is the newest."""
        with self._lock:
            at = bisect_right(self._first_indexes, first_index)
            return self._first_indexes[at] if at < len(self._first_indexes) else None

    def open(self, first_index: int) -> Segment:
        """Return a segment, open for reading. Raises PurgedError if it was removed."""
        self.reload_if_replaced()
        with self._lock:
            segment = self._opened.pop(first_index, None)
            if segment is not None:
                self._opened[first_index] = segment
                return segment
        try:
            segment = Segment(self.directory, first_index)
        except FileNotFoundError as error:
            raise PurgedError(f"the segment of entry {first_index} was purged") from error
        with self._lock:
            while len(self._opened) >= _MAX_OPEN:
                del self._opened[next(iter(self._opened))]
            self._opened[first_index] = segment
        return segment

    def check_retained(self, index: int, oldest: int) -> None:
        """Raise PurgedError for an entry before `oldest`, the first local one, unless there is an archive."""
        if index < oldest and self.remote is None:
            raise PurgedError(f"entry {index} was purged: the oldest retained is {oldest}")

    def end_index(self, segment: Segment) -> int | None:
        """Return the index after a segment's last entry, or None for the active segment."""
        return segment.end_index or self.after(segment.first_index)

    def find(self, index: int) -> Segment:
        """Return the local or archived segment for entry `index`, even an unwritten one.

        Raises PurgedError or RetryLaterError.
        """
        self.reload_if_replaced()
        try:
            return self._find_local(index)
        except PurgedError:
            if self.remote is None:
                raise
            return self._find_remote(self.remote, index)

    def _find_remote(self, remote: RemoteSegments, index: int) -> Segment:
        for may_fetch in (True, False):
            with self._lock:
                self._fetched = [cached for cached in self._fetched if cached.log.link_count()]
                for segment in self._fetched:
                    if segment.end_index is not None and segment.first_index <= index < segment.end_index:
                        return segment
            first_indexes = [first for first in list_segments(remote.directory) if first <= index]
            with contextlib.suppress(FileNotFoundError, IndexError):  # not fetched yet, or evicted just now
                segment = Segment(remote.directory, first_indexes[-1])
                segment.end_index = segment.first_index + segment.index.size() // RECORD_SIZE
                if index < segment.end_index:
                    os.utime(segment.log.fd)  # the cache evicts the least recently used segment
                    with self._lock:
                        self._fetched = [segment, *self._fetched[: _MAX_OPEN - 1]]
                    return segment
            if may_fetch:
                remote.fetch(index)
        raise RetryLaterError(
            f"entry {index} was fetched from the archive, but evicted from the cache before it was read"
        )

    def _find_local(self, index: int) -> Segment:
        first = self.segment_of(index)
        newest = self.after(first) is None
        try:
            segment = self.open(first)
        except PurgedError:
            if not newest:
                raise
        else:
            if not newest or (index - first) * RECORD_SIZE < segment.index.size():
                return segment
        # Since the last listing, the newest segment may have been followed by others, or even purged.
        self.refresh()
        return self.open(self.segment_of(index))

    def records(self, segment: Segment, index: int, count: int, limit: int) -> Records:
        """Return `count` index records of a segment from entry `index`; fewer at entry `limit` or the segment's end.

        A corrupt ``.idx`` is detected and rebuilt in memory from the ``.log``.
        """
        count = min(count, limit - index + 1)
        if count <= 0:
            return np.empty(0, RECORD)
        if segment.rebuilt is None:
            found = read_records(segment.index, index - segment.first_index, count)
            if is_intact(found, index) and (len(found) == count or self._ends_before(segment, index + len(found))):
                return found
            if segment.end_index is not None:
                raise CorruptLogError(segment.log.path, 0, f"the index has no intact record of entry {index}")
            if index < self.oldest:
                raise PurgedError(f"entry {index} was purged: the oldest retained is {self.oldest}")
            logger.warning(
                "%s is corrupt; using an index in memory until a restart of the node rebuilds it", segment.index.path
            )
        rebuilt = segment.rebuilt
        start = index - segment.first_index
        if rebuilt is None or segment.rebuilt_to < index + count - 1:
            segment.rebuilt_to = self.committed()
            rebuilt = segment.rebuilt = rebuild_index(self, segment)
        return rebuilt[start : start + count]

    def _ends_before(self, segment: Segment, index: int) -> bool:
        """Return whether the segment ends before entry `index`: the next one begins there, or did before a purge."""
        if segment.end_index is not None:
            return segment.end_index == index
        if self.after(segment.first_index) is None:
            self.refresh()
        return self.after(segment.first_index) == index or segment.first_index < self.oldest

    def record(self, index: int) -> tuple[Segment, Records]:
        """Return the segment and the index record (an array of one) of an existing entry."""
        segment = self.find(index)
        found = self.records(segment, index, 1, index)
        if not len(found):
            raise StoreError(f"entry {index} does not exist")
        return segment, found

    def entry(self, index: int) -> Entry:
        """Read and verify one entry. Raises CorruptLogError or PurgedError."""
        segment, record = self.record(index)
        offset = int(record[0]["offset"])
        try:
            entry, _ = decode(read_at(segment.log.fd, end_offset(record) - offset, offset))
        except InvalidEntryError as error:
            raise CorruptLogError(segment.log.path, offset, str(error)) from error
        if entry.index != index:
            raise CorruptLogError(segment.log.path, offset, f"expected entry {index}, found entry {entry.index}")
        return entry

    def entries(self, first: int, last: int) -> Iterator[tuple[Located, Segment]]:
        """Yield the headers and metas of entries `first` to `last`, which must exist. Raises CorruptLogError."""
        index = first
        while index <= last:
            segment, record = self.record(index)
            following = self.end_index(segment)
            stop = last + 1 if following is None else min(following, last + 1)
            for located in walk(segment.log, int(record[0]["offset"]), index, segment.log.size()):
                if isinstance(located, str):
                    raise CorruptLogError(
                        segment.log.path, int(record[0]["offset"]), f"at or after entry {index}: {located}"
                    )
                yield located, segment
                index += 1
                if index == stop:
                    break
            if index < stop:
                raise CorruptLogError(segment.log.path, segment.log.size(), f"the file ends before entry {index}")

    def state_at(self, index: int) -> LogState:
        """Return the state after entry `index`, replayed from the snapshot of the segment that holds the next entry."""
        segment = self.find(index + 1)
        state = segment.state_before()
        self.replay(state, index)
        return state

    def replay(self, state: LogState, index: int) -> None:
        """Advance `state` to entry `index`. Raises CorruptLogError if an entry is inconsistent with it."""
        while index - state.index >= MIN_RUN:
            segment = self.find(state.index + 1)
            first = state.index + 1
            records = read_records(segment.index, first - segment.first_index, min(_CHUNK, index - state.index))
            if not len(records) or not is_intact(records, first):
                break
            records = records[: np.searchsorted(records["offset"], records["offset"][0] + _REPLAY_BYTES)]
            for run in find_runs(segment.log, records):
                self._apply_each(state, run.first)
                assert state.executed is not None  # an entry with events was applied
                assert state.file is not None
                state.executed.apply_delta(run.gtids)
                state.index, state.file = run.last - 1, state.file._replace(end_pos=run.position)
                self._apply_each(state, run.last)
            self._apply_each(state, first + len(records) - 1)
        self._apply_each(state, index)

    def _apply_each(self, state: LogState, index: int) -> None:
        for located, segment in self.entries(state.index + 1, index):
            apply_stored(state, located, segment)


def apply_stored(state: LogState, located: Located, segment: Segment) -> Meta:
    """Apply an entry from disk to `state` and return its meta. It was valid once, so failure raises CorruptLogError."""
    try:
        meta = Meta.decode(located.meta)
        state.apply(located.header, meta)
    except InvalidEntryError as error:
        raise CorruptLogError(segment.log.path, located.offset, str(error)) from error
    return meta


def derive_record(offset: int, h: Header, state: LogState) -> tuple[int, ...]:
    """Return an entry's index record as a tuple, with a check word of 0. `state` is the state after the entry."""
    position = (h.file_id, h.start_pos, h.end_pos, h.timestamp)
    if h.kind != _DATA:
        position = (state.file_id, state.end_pos, state.end_pos, state.timestamp)
    file_id, start_pos, end_pos, timestamp = position
    flags = h.flags & ~Flag.CANCELLED
    lengths = (h.meta_len, h.packet_count, h.payload_len)
    return (h.index, h.term, offset, *lengths, file_id, start_pos, end_pos, timestamp, h.kind, flags, 0)


def mark_cancelled(records: Records, first: int, last: int, position: int) -> None:
    """Flag the index records of entries `first` to `last` as cancelled, and set their positions to `position`."""
    if not len(records):
        return
    start = int(records[0]["index"])
    part = records[max(0, first - start) : max(0, last + 1 - start)]
    part["flags"] |= np.uint8(Flag.CANCELLED)
    part["start_pos"] = position
    part["end_pos"] = position
    set_checks(part)


def rebuild_index(segments: Segments, segment: Segment) -> Records:
    """Derive a segment's index records from its ``.log``, including committed cancellations.

    In the active segment, stop at the first invalid entry, which may still be being written.
    """
    limit = segments.committed()
    following = segments.after(segment.first_index)

    def cancel_of(state: LogState) -> int | None:
        if following is not None and state.index != following - 1:
            raise CorruptLogError(
                segment.log.path, segment.log.size(), f"the last entry is {state.index}, expected {following - 1}"
            )
        return _find_cancel(segments, state, limit) if state.index < limit else None

    return derive_index(segment, limit, cancel_of)


def derive_index(segment: Segment, limit: int, cancel_of: Callable[[LogState], int | None]) -> Records:
    """Derive the records of a segment's entries, up to the first invalid one. `limit` is the commit index.

    `cancel_of` receives the state at the segment's end, and returns the index of the CANCEL for the transaction that is
    open there, or None.
    """
    header = segment.header()
    state = header_state(header, segment.log.path)
    chunks: list[Records] = []
    rows: list[tuple[int, ...]] = []
    cancels: list[tuple[int, int, int]] = []
    for located in walk(segment.log, header.data_start, segment.first_index, segment.log.size()):
        if isinstance(located, str):
            break
        before = (state.open_index, state.open_pos)
        apply_stored(state, located, segment)
        rows.append(derive_record(located.offset, located.header, state))
        if located.header.kind == Kind.CANCEL and before[0] is not None and located.header.index <= limit:
            cancels.append((before[0], located.header.index, before[1]))
        if len(rows) == _CHUNK:
            chunks.append(np.array(rows, RECORD))
            rows.clear()
    chunks.append(np.array(rows, RECORD))
    records = set_checks(np.concatenate(chunks))
    end = cancel_of(state)
    if state.open_index is not None and end is not None:
        cancels.append((state.open_index, end, state.open_pos))
    for first, last, position in cancels:
        mark_cancelled(records, first, last, position)
    return records


def _find_cancel(segments: Segments, state: LogState, limit: int) -> int | None:
    """Return the index of the CANCEL, at most `limit`, for the transaction that is open in `state`; or None."""
    for located, _ in segments.entries(state.index + 1, limit):
        if located.header.kind == Kind.CANCEL:
            return located.header.index
        if located.header.kind == Kind.DATA and located.header.flags & Flag.LAST:
            return None
    return None
