"""Storing what the log has committed, parcel by parcel: by the leader, and by a former one that does not know it yet.

That does no harm: a parcel begins where the one before it ends, and the store takes a name once. Who finds that a
parcel is there already reads what it is. If it holds what this log holds, it is as good as his own, and he goes on
behind it. If not, another cluster writes there, which was made from the same disks: then nothing is stored any more,
and people are told.
"""

from __future__ import annotations

import logging
import threading
import time
from collections import deque
from dataclasses import dataclass, replace
from itertools import islice
from pathlib import Path
from typing import Final

from kingbus_node.archive.bucket import NoObjectError
from kingbus_node.archive.parcel import HEAD_SIZE, About, ParcelError, headers_in, layout_of, name_of, pack
from kingbus_node.archive.parcels import Parcels
from kingbus_node.store.catalogue import FileInfo
from kingbus_node.store.durable import read_at
from kingbus_node.store.entry import HEADER_SIZE, Flag, Header, Kind, Meta, parse_header
from kingbus_node.store.errors import CorruptLogError, StoreError
from kingbus_node.store.index import entry_sizes
from kingbus_node.store.segments import Segment, Segments
from kingbus_node.store.state import LogState
from kingbus_node.store.watermark import Watermark
from kingbus_node.util.crc import crc32

logger = logging.getLogger(__name__)

MOST: Final = 16 << 20
"""Bytes of entries in a parcel, but for one that is longer by itself."""
CHECK: Final = 60
"""Times ``archive.interval`` between two looks for objects that somebody has removed."""
_PATIENCE: Final = 30.0
_LOOK: Final = 0.05
_NOTED: Final = 1 << 17
"""Moments that are kept while nothing is stored: in two hours there may be as many. Then every other one goes."""


class ForeignError(StoreError):
    """What is stored under this log's name is of another history."""


class GapError(StoreError):
    """What is to be stored next is not here any more."""


class Moments:
    """When the cluster had committed up to which entry, for as long as that is needed: as exact as somebody looks."""

    def __init__(self, watermark: Watermark) -> None:
        self._watermark = watermark
        self._seen = watermark.visible_index  # of this it is not known when it came
        self._at = 0
        self._noted: deque[tuple[int, int]] = deque([(self._seen, 0)])
        self._lock = threading.Lock()

    def within(self, first: int, last: int) -> list[tuple[int, int]]:
        """For entries `first` to `last`, rising: up to which, and when, in Unix milliseconds; 0: nobody was there."""
        with self._lock:
            found = [one for one in self._noted if first <= one[0]]
        inside = [one for one in found if one[0] < last]
        following = found[len(inside) : len(inside) + 1]
        return inside + [(last, at) for _, at in following]

    def forget(self, index: int) -> None:
        """Up to that entry nobody will ask any more."""
        with self._lock:
            while self._noted and self._noted[0][0] <= index:
                self._noted.popleft()

    @property
    def oldest(self) -> float | None:
        """When the first of what was not forgotten came, in Unix seconds; None: that is not known."""
        with self._lock:
            return self._noted[0][1] / 1000 if self._noted and self._noted[0][1] else None

    def look(self) -> int:
        """The last entry that is visible; its moment is noted."""
        with self._lock:
            visible = self._watermark.visible_index
            if visible > self._seen:
                before, self._at = self._at, time.time_ns() // 1_000_000 + 1  # never too early
                self._seen = visible
                self._noted.append((visible, self._at if self._at >= before else 0))  # not by a clock that goes back
                if len(self._noted) > _NOTED:
                    self._noted = deque(islice(self._noted, 0, None, 2))
            return visible

    def look_always(self) -> None:
        """Twenty times a second, without an end: for a thread of its own."""
        while True:
            time.sleep(_LOOK)
            self.look()


@dataclass(slots=True)
class _Bundle:
    """Entries on their way into a parcel."""

    data: bytearray
    files: list[FileInfo]


class Writer:
    """For one thread, which calls `step` again and again while this node leads."""

    def __init__(self, log: Path, watermark: Watermark, parcels: Parcels, moments: Moments, interval: float) -> None:
        self._watermark = watermark
        self._parcels = parcels
        self._moments = moments
        self._interval = interval
        self._segments = Segments(log, lambda: watermark.commit_index, lambda: watermark.changes)
        self._changes = watermark.changes
        self._state: LogState | None = None  # after the last entry that is stored; None: not known yet
        self.newest: About | None = None
        """The parcel that holds it."""
        self.skipped: int | None = None
        """The first of the entries that were purged before they were stored, when that last happened."""
        self._checked = time.monotonic()
        self._waits_since: float | None = None  # for this log to get as far as the archive

    @property
    def stored(self) -> int | None:
        """The last entry that is stored, with all before it; None as long as that was not found out."""
        return None if self._state is None else self._state.index

    def step(self) -> bool:
        """Stores a parcel if one is due. False: there is nothing to do for a moment. ForeignError, GapError, and what
        else keeps it from that: StoreError, OSError.
        """
        if self._watermark.changes != self._changes:  # another log has taken the place of this one
            self._state, self._changes = None, self._watermark.changes
        if self._state is not None and self._state.index + 1 < self._watermark.first_index:  # it was given up
            self._state = None
        state = self._state or self._found_end()
        if state is None:
            return False
        self._state = state
        self._moments.forget(state.index)
        visible = self._moments.look()
        is_due = visible > state.index and self._is_due(state, visible)
        if (is_due or time.monotonic() - self._checked > CHECK * self._interval) and not self._is_as_left():
            self._state = None
            self._parcels.forget()
            return True
        if not is_due:
            return False
        self._state = None  # for it changes now; whatever fails, it is found out again
        about, entries = self._gather(state, visible)
        name = name_of(self._parcels.parts[-1].name, about.first)
        if self.newest is not None:
            about = replace(about, number=self.newest.number + 1, offset=self.newest.offset + self.newest.length)
            if about.first > self.newest.last + 1:
                self.skipped = self.newest.last + 1
        data = pack(about, entries, self._parcels.keys, name)
        if not self._parcels.bucket.create(name, data):
            self._state = self._found_end()
            return (self.stored or 0) >= about.first  # else two were about to store it, and neither has
        self._state, self.newest = state, replace(about, length=len(data))
        return True

    def _is_as_left(self) -> bool:
        """Whether the last parcel is. Some stores take both of two that come at the same instant, and keep the later.

        GapError: another file system, or bucket, may be in the place of the right one, and nothing is to be given up
        for what is stored there.
        """
        if self.newest is None:
            return True
        name = name_of(self._parcels.parts[-1].name, self.newest.first)
        try:
            head = self._parcels.bucket.read(name, HEAD_SIZE)
        except NoObjectError as error:
            self._state = None
            raise GapError(
                f"what was stored last is gone: {error}. Is it the right place? If so, let another node lead, or "
                "restart this one: then what the disk has is stored anew"
            ) from error
        self._checked = time.monotonic()
        return layout_of(head, name).end == self.newest.length

    def _is_due(self, state: LogState, visible: int) -> bool:
        since = self._moments.oldest
        if since is None or abs(time.time() - since) >= self._interval:
            return True
        segment, first = self._segments.record(state.index + 1)
        _, last = self._segments.record(visible)
        return self._segments.newest != segment.first_index or int(last[0]["offset"]) - int(first[0]["offset"]) >= MOST

    def _found_end(self) -> LogState | None:
        """The state after the last entry that is stored."""
        try:
            newest = self._parcels.newest()
            return self._state_before(self._parcels.parts[-1].first) if newest is None else self._beside(newest)
        except ParcelError as error:
            raise ParcelError(error.advised) from error

    def _beside(self, there: About) -> LogState | None:
        """The state after the entries of a parcel that somebody has stored; None while this log has not got so far."""
        visible, now = self._watermark.visible_index, time.monotonic()
        if there.last > visible:
            self._waits_since = self._waits_since or now
            if now - self._waits_since > _PATIENCE:
                raise GapError(
                    f"{self._parcels.bucket.url} holds binlogs up to entry {there.last}, and this log ends with entry "
                    f"{visible}: was it put back to an earlier state? Then give it another archive.url"
                )
            return None
        self._waits_since = None
        self._segments.refresh()
        if there.last >= self._segments.oldest and not self._is_same(there):
            raise ForeignError(f"{self._parcels.bucket.url} holds other binlogs than this log")
        self.newest = there
        return self._state_before(there.last + 1)

    def _is_same(self, there: About) -> bool:
        """Whether a parcel holds what this log holds, as far as that is here."""
        first = max(there.first, self._segments.oldest)
        ours = [self._said(one.header) for one, _ in self._segments.entries(first, there.last)]
        found = self._parcels.entries(there.first)  # all of it: the disks give up what it holds
        if found is None:
            raise NoObjectError(f"what held entry {there.first} has just been deleted")
        return [self._said(one) for one in headers_in(found[1])][first - there.first :] == ours

    @staticmethod
    def _said(header: Header) -> tuple[int, int, int]:
        return header.index, header.term, header.body_crc

    def _state_before(self, index: int) -> LogState:
        """Where to go on: with that entry, or if that has left the disk, with the first one that was not purged."""
        self._segments.refresh()
        if index < self._segments.oldest:
            index = max(index, self._segments.state_at(self._watermark.visible_index).first_index)
        if index < self._segments.oldest:
            raise GapError(
                f"{self._parcels.bucket.url} lacks what this log held from entry {index} on, and it is not here any "
                f"more, up to entry {self._segments.oldest}. Is it the right place? If it is being moved, name the "
                "former place until all is copied. If it is lost, PURGE BINARY LOGS TO the oldest file that is left"
            )
        return self._segments.state_at(index - 1)

    def _gather(self, state: LogState, last: int) -> tuple[About, bytearray]:
        """The next entries, with what a parcel says of them. `state` moves on behind them."""
        first, term, snapshot = state.index + 1, state.term, state.to_json()
        bundle = _Bundle(bytearray(), [])
        while state.index < last and self._take(state, last, bundle):
            pass
        cancelled = False
        if state.open_index is not None:
            _, record = self._segments.record(state.index)
            cancelled = bool(record[0]["flags"] & Flag.CANCELLED)
        times = self._moments.within(first, state.index)
        size = len(bundle.data)
        return About(first, state.index, size, term, times, snapshot, bundle.files, cancelled), bundle.data

    def _take(self, state: LogState, last: int, bundle: _Bundle) -> bool:
        """Some more entries, of one segment, up to entry `last`. False: the parcel is full."""
        segment, record = self._segments.record(state.index + 1)
        offset, size = int(record[0]["offset"]), int(entry_sizes(record)[0])
        room = MOST - len(bundle.data)
        if size > room and bundle.data:
            return False
        data = read_at(segment.log.fd, max(size, room), offset)
        taken = self._fold(segment, offset, memoryview(data), state, last, bundle)
        bundle.data += data[:taken] if taken < len(data) else data
        return True

    def _fold(
        self, segment: Segment, offset: int, data: memoryview, state: LogState, last: int, bundle: _Bundle
    ) -> int:
        """Folds the whole entries in `data`, each checked. How many bytes they have."""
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
                bundle.files.append(FileInfo(*state.file))
            state.fold(header, Meta.decode(body[: header.meta_len]))
            at = end
        return at
