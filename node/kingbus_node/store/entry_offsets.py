"""Locates entries in their segment files: recent entries from memory, older ones from the index.

Recent entries are the next to be committed and replicated. Looking them up in the ``.idx`` would take a quarter of the
interpreter's time (``docs/decisions/0015-send-large-entries-from-the-page-cache.md``).
"""

from collections.abc import Sequence
from typing import NamedTuple

import numpy as np

from kingbus_node.store.entry import Header, Meta
from kingbus_node.store.index import end_offset, entry_sizes
from kingbus_node.store.segments import Segment, Segments

_CAPACITY = 1024  # size of the cache, in entries
_MAX_META = 4096  # entries with a larger meta (in bytes) are not cached


class EntryLocation(NamedTuple):
    """The location of an entry in its segment file: `size` bytes at `offset`."""

    index: int  # type: ignore[assignment]  # shadows the unused tuple.index
    term: int
    kind: int
    offset: int
    size: int


class RecentEntry(NamedTuple):
    """A recently appended entry, with enough detail to commit and locate it without a read."""

    header: Header
    meta: Meta
    segment: int  # first index of its segment
    offset: int


class RecentEntries:
    """A cache of the newest entries. Only the appending thread changes it; any thread may call `find` or `locate`."""

    def __init__(self) -> None:
        self._ring: list[RecentEntry | None] = [None] * _CAPACITY  # a ring, keyed by entry index

    def add(self, entries: Sequence[RecentEntry]) -> None:
        for entry in entries:
            self._ring[entry.header.index % _CAPACITY] = entry if entry.header.meta_len <= _MAX_META else None

    def evict_from(self, index: int) -> None:
        """Evict entry `index` and all later ones, before they are truncated."""
        self._ring = [None if entry is None or entry.header.index >= index else entry for entry in self._ring]

    def find(self, index: int) -> RecentEntry | None:
        """Return the cached entry `index`, or None. A cached entry is always completely written."""
        entry = self._ring[index % _CAPACITY]
        return entry if entry is not None and entry.header.index == index else None

    def locate(self, first: int, last: int, max_bytes: int) -> tuple[int, list[EntryLocation]] | None:
        """Like `locate_in_index`, but from the cache, and naming the segment by its first index. None on a miss."""
        entry = self.find(first)
        if entry is None:
            return None
        segment = entry.segment
        left = max_bytes
        locations = list[EntryLocation]()
        while entry is not None and entry.segment == segment and first <= last:
            header = entry.header
            left -= header.size
            if left < 0 and locations:
                break
            locations.append(EntryLocation(first, header.term, header.kind, entry.offset, header.size))
            first += 1
            entry = self.find(first)
        return segment, locations


def locate_in_index(segments: Segments, first: int, last: int, max_bytes: int) -> tuple[Segment, list[EntryLocation]]:
    """Return the segment of entry `first` and the locations of consecutive entries from there. Raises PurgedError.

    There is at least one location. They stop at entry `last`, at `max_bytes` or at the segment's end.
    """
    segment, record = segments.record(first)
    records = segments.records(segment, first, min(last - first + 1, 4096), last)
    start = int(record[0]["offset"])
    count = int(np.searchsorted(records["offset"], np.uint64(start + max_bytes)))
    while count > 1 and end_offset(records[:count]) - start > max_bytes:
        count -= 1
    records = records[: max(1, count)]
    columns = (records["index"], records["term"], records["kind"], records["offset"], entry_sizes(records))
    return segment, list(map(EntryLocation._make, zip(*(column.tolist() for column in columns), strict=True)))
