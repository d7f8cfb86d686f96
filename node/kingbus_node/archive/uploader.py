"""Uploads committed entries as archive objects. The leader does this, and so may a deposed one that has not noticed.

That is harmless, because each object starts where the previous one ends, and the store accepts each name only once. A
writer that finds an object already there compares it with its own log, and continues after it if they match. If they
differ, a cluster that was copied from the same disks writes there too: archiving stops, and the conflict is reported.
"""

import threading
import time
from collections import deque
from dataclasses import replace
from itertools import islice
from pathlib import Path
from typing import Final

from kingbus_node.archive.bucket import NoObjectError
from kingbus_node.archive.catalog import ArchiveCatalog
from kingbus_node.archive.format import (
    HEAD_SIZE,
    KeysError,
    ObjectError,
    ObjectMetadata,
    headers_in,
    object_name,
    pack,
    parse_layout,
)
from kingbus_node.store.catalogue import FileInfo
from kingbus_node.store.durable import read_at
from kingbus_node.store.entry import HEADER_SIZE, Flag, Header, Kind, Meta, parse_header
from kingbus_node.store.errors import CorruptLogError, StoreError
from kingbus_node.store.index import entry_sizes
from kingbus_node.store.segments import Segment, Segments
from kingbus_node.store.source_variables import encrypts_binlog
from kingbus_node.store.state import LogState
from kingbus_node.store.watermark import Watermark
from kingbus_node.util.crc import crc32
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import suggest

MAX_OBJECT_BYTES: Final = 16 << 20  # the most bytes of entries in one object, unless a single entry is larger
CHECK_INTERVALS: Final = 60  # interval between checks for deleted objects, in multiples of ``archive.interval``
_CATCH_UP_TIMEOUT: Final = 30.0
_SAMPLE_INTERVAL: Final = 0.05
_MAX_SAMPLES: Final = 1 << 17
"""The most samples to keep while nothing is uploaded, about two hours' worth. Then every other one is dropped."""


class ConflictError(StoreError):
    """The archive under this log's name holds a different history."""


class GapError(StoreError):
    """The archive and the local log do not join up, so archiving cannot continue."""


class CommitTimes:
    """The times at which entries were committed, to within the sampling interval, kept until they are archived."""

    def __init__(self, watermark: Watermark) -> None:
        self._watermark = watermark
        self._seen = watermark.visible_index
        self._at = time.time_ns() // 1_000_000 + 1
        # When these entries were committed is unknown, but it was by now, which is enough for any later target.
        self._samples: deque[tuple[int, int]] = deque([(self._seen, 0), (self._seen, self._at)])
        self._lock = threading.Lock()

    def samples_between(self, first: int, last: int) -> list[tuple[int, int]]:
        """Return the (index, Unix milliseconds) samples for these entries, ascending. The time is 0 if unknown."""
        with self._lock:
            found = [sample for sample in self._samples if first <= sample[0]]
        inside = [sample for sample in found if sample[0] <= last]
        following = [] if inside and inside[-1][0] == last else found[len(inside) : len(inside) + 1]
        return inside + [(last, at) for _, at in following]

    def discard(self, index: int) -> None:
        with self._lock:
            while self._samples and self._samples[0][0] <= index:
                self._samples.popleft()

    @property
    def oldest(self) -> float | None:
        """The time of the oldest remaining sample, in Unix seconds; None if unknown."""
        with self._lock:
            return self._samples[0][1] / 1000 if self._samples and self._samples[0][1] else None

    def sample(self) -> int:
        """Record the time if more entries have become visible, and return the index of the last visible one."""
        with self._lock:
            visible = self._watermark.visible_index
            if visible > self._seen:
                before, self._at = self._at, time.time_ns() // 1_000_000 + 1  # never too early
                self._seen = visible
                self._samples.append((visible, self._at if self._at >= before else 0))  # unknown if the clock went back
                if len(self._samples) > _MAX_SAMPLES:
                    self._samples = deque(islice(self._samples, 0, None, 2))
            return visible

    def sample_forever(self) -> None:
        while True:
            time.sleep(_SAMPLE_INTERVAL)
            self.sample()


class Uploader:
    """The uploader of archive objects. One thread calls `step` in a loop while this node is the leader."""

    def __init__(
        self, log: Path, watermark: Watermark, catalog: ArchiveCatalog, times: CommitTimes, interval: float
    ) -> None:
        self._watermark = watermark
        self._catalog = catalog
        self._times = times
        self._interval = interval
        self._segments = Segments(log, lambda: watermark.commit_index, lambda: watermark.generation)
        self._changes = watermark.generation
        self._state: LogState | None = None  # after the last archived entry; None if not known yet
        self.newest: ObjectMetadata | None = None  # the object that holds the last archived entry
        self.skipped: int | None = None  # the first entry of the latest gap: purged before it was archived
        self._checked = time.monotonic()
        self._behind_since: float | None = None  # waiting for this log to catch up with the archive

    @property
    def stored(self) -> int | None:
        """The index up to which the archive is complete; None if not known yet."""
        return None if self._state is None else self._state.index

    def step(self) -> bool:
        """Upload an object if one is due. Return False if there is nothing to do now. Raises StoreError, OSError."""
        if self._watermark.generation != self._changes:  # the log was replaced
            self._state, self._changes = None, self._watermark.generation
        if self._state is not None and self._state.index + 1 < self._watermark.first_index:  # purged unarchived
            self._state = None
        state = self._state or self._find_end()
        if state is None:
            return False
        self._state = state
        self._times.discard(state.index)
        visible = self._times.sample()
        is_due = visible > state.index and self._is_due(state, visible)
        if (is_due or time.monotonic() - self._checked > CHECK_INTERVALS * self._interval) and not self._is_unchanged():
            self._state = None
            self._catalog.clear_cache()
            return True
        if not is_due:
            return False
        self._state = None  # mutated below; after a failure it is read from the archive again
        was_encrypted = encrypts_binlog(state.metadata)
        obj, entries = self._gather(state, visible)
        if not self._catalog.keys.newest and (was_encrypted or encrypts_binlog(state.metadata)):
            raise KeysError(
                "the source encrypts its binlog, and the archive has no key, so nothing is uploaded. Set "
                "archive.encryption.key_file (docs/reference/archive.md#encryption)"
            )
        name = object_name(self._catalog.parts[-1].name, obj.first)
        if self.newest is not None:
            obj = replace(obj, number=self.newest.number + 1, offset=self.newest.offset + self.newest.length)
            if obj.first > self.newest.last + 1:
                self.skipped = self.newest.last + 1
        data = pack(obj, entries, self._catalog.keys, name)
        if not self._catalog.bucket.create(name, data):
            self._state = self._find_end()
            return (self.stored or 0) >= obj.first  # otherwise two uploads conflicted, and neither succeeded
        self._state, self.newest = state, replace(obj, length=len(data))
        return True

    def _is_unchanged(self) -> bool:
        """Return whether the last uploaded object is still ours: some stores accept two simultaneous uploads and keep
        the later. Raises GapError if it is missing, so that uploads to the wrong file system or bucket do not cause
        local binlogs to be deleted.
        """
        if self.newest is None:
            return True
        name = object_name(self._catalog.parts[-1].name, self.newest.first)
        try:
            head = self._catalog.bucket.read(name, HEAD_SIZE)
        except NoObjectError as error:
            self._state = None
            advice = Message(
                "Check archive.url. If it is right, run ",
                suggest("leader transfer"),
                " or restart this node, to upload the binlogs on the disk again",
            )
            raise GapError("the last uploaded object is missing", cause=error, advice=advice) from error
        self._checked = time.monotonic()
        return parse_layout(head, name).end == self.newest.length

    def _is_due(self, state: LogState, visible: int) -> bool:
        if state.index < self._catalog.parts[-1].first or state.file is None:
            return True  # no backup can start until the archive exists and has a binlog
        since = self._times.oldest
        if since is None or abs(time.time() - since) >= self._interval:
            return True
        segment, first = self._segments.record(state.index + 1)
        _, last = self._segments.record(visible)
        return (
            self._segments.newest != segment.first_index
            or int(last[0]["offset"]) - int(first[0]["offset"]) >= MAX_OBJECT_BYTES
        )

    def _find_end(self) -> LogState | None:
        """Return the log's state after the last archived entry; None while this log is behind the archive."""
        try:
            newest = self._catalog.newest()
            return self._state_before(self._catalog.parts[-1].first) if newest is None else self._resume_after(newest)
        except ObjectError as error:
            raise ObjectError(error.with_advice) from error

    def _resume_after(self, obj: ObjectMetadata) -> LogState | None:
        """Check an existing object against this log, and return the state after it; None while this log is behind."""
        visible = self._watermark.visible_index
        now = time.monotonic()
        if obj.last > visible:
            self._behind_since = self._behind_since or now
            if now - self._behind_since > _CATCH_UP_TIMEOUT:
                raise GapError(
                    f"{self._catalog.bucket.url} holds binlogs up to entry {obj.last}, but this log ends at entry "
                    f"{visible}. If the cluster was restored to an earlier state, give it another archive.url"
                )
            return None
        self._behind_since = None
        self._segments.refresh()
        if obj.last >= self._segments.oldest and not self._matches_log(obj):
            raise ConflictError(
                f"{self._catalog.bucket.url} holds binlogs that differ from this log, so another cluster may be "
                "writing there. Give each cluster its own archive.url"
            )
        self.newest = obj
        return self._state_before(obj.last + 1)

    def _matches_log(self, obj: ObjectMetadata) -> bool:
        """Return whether an object matches this log, for the entries that are still on the disk."""
        first = max(obj.first, self._segments.oldest)
        local = [self._fingerprint(entry.header) for entry, _ in self._segments.entries(first, obj.last)]
        found = self._catalog.entries(obj.first)  # download all of it: the local copies will be deleted
        if found is None:
            raise NoObjectError(f"the object that held entry {obj.first} was just deleted")
        return [self._fingerprint(entry) for _, entry in headers_in(found[1])][first - obj.first :] == local

    @staticmethod
    def _fingerprint(header: Header) -> tuple[int, int, int]:
        return header.index, header.term, header.body_crc

    def _state_before(self, index: int) -> LogState:
        """Return the log's state before entry `index`, or before the first unpurged entry if `index` left the disk."""
        self._segments.refresh()
        if index < self._segments.oldest:
            index = max(index, self._segments.state_at(self._watermark.visible_index).first_index)
        if index < self._segments.oldest:
            raise GapError(
                f"{self._catalog.bucket.url} has a gap from entry {index}, and the disk starts only at entry "
                f"{self._segments.oldest}. Check archive.url: while the archive is being moved, keep the old one until "
                "the copy is complete. If the archive is lost, run PURGE BINARY LOGS TO the oldest file on the disk"
            )
        return self._segments.state_at(index - 1)

    def _gather(self, state: LogState, last: int) -> tuple[ObjectMetadata, bytearray]:
        """Collect the entries and metadata of the next object, and advance `state` past them."""
        first = state.index + 1
        term = state.term
        snapshot = state.to_json()
        data = bytearray()
        files = list[FileInfo]()
        while state.index < last:  # each round adds entries from one segment
            segment, record = self._segments.record(state.index + 1)
            offset = int(record[0]["offset"])
            size = int(entry_sizes(record)[0])
            space = MAX_OBJECT_BYTES - len(data)
            if size > space and data:
                break  # the object is full
            read = memoryview(read_at(segment.log.fd, max(size, space), offset))
            data += read[: self._apply(segment, offset, read, state, last, files)]
        cancelled = False
        if state.open_index is not None:
            _, record = self._segments.record(state.index)
            cancelled = bool(record[0]["flags"] & Flag.CANCELLED)
        times = self._times.samples_between(first, state.index)
        return ObjectMetadata(first, state.index, len(data), term, times, snapshot, files, cancelled), data

    def _apply(
        self, segment: Segment, offset: int, data: memoryview, state: LogState, last: int, files: list[FileInfo]
    ) -> int:
        """Verify the complete entries in `data` and apply them to `state` and `files`. Return their size in bytes."""
        at = 0
        while state.index < last and at + HEADER_SIZE <= len(data):
            header = parse_header(data, at)
            if isinstance(header, str):
                raise CorruptLogError(segment.log.path, offset + at, header)
            end = at + header.size
            if end > len(data):
                break
            body = data[at + HEADER_SIZE : end]
            if crc32(body) != header.body_crc:
                problem = f"the body of entry {header.index} does not match its checksum"
                raise CorruptLogError(segment.log.path, offset + at, problem)
            if header.kind == Kind.DATA and header.flags & Flag.FILE_START and state.file is not None:
                files.append(FileInfo(*state.file))
            state.apply(header, Meta.decode(body[: header.meta_len]))
            at = end
        return at
