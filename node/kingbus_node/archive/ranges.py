"""Finds the archive's unbroken ranges of binlogs quickly: it downloads only the objects in which one may begin or end.

The others are known from listings. Objects are numbered, so a deleted one shows in the count, and each starts with the
log's state, so a break shows in every later one. Only `verify.Verification` without `skip` notices a corrupt object.
"""

from bisect import bisect_left
from collections import deque
from collections.abc import Callable, Iterator
from itertools import islice, takewhile
from typing import Final

from kingbus_node.archive.bucket import PAGE
from kingbus_node.archive.catalog import ArchiveCatalog
from kingbus_node.archive.format import ObjectError, ObjectMetadata
from kingbus_node.archive.listing import NO_END
from kingbus_node.archive.timeline import oldest_file_object
from kingbus_node.archive.verify import Range, Verification, replay
from kingbus_node.store.entry import Json
from kingbus_node.store.metadata import Metadata
from kingbus_node.store.state import LogState

_STRIDE: Final = 10 * PAGE  # objects that are only listed, between two that are read
_NEAR_GAP: Final = 16  # objects that may have been uploaded and purged between a gap and its record
_BREAK_KEYS: Final = (
    Metadata.reset_file,
    Metadata.accepted_purged,
    Metadata.source,
    Metadata.unlogged,
    Metadata.imports,
)
"""The cluster metadata of which every break changes at least one."""


def restorable_ranges(
    catalog: ArchiveCatalog, first: int = 1, last: int = NO_END, tick: Callable[[], None] = lambda: None
) -> list[Range]:
    """Return the ranges in the objects that hold the entries `first` to `last`, oldest first. `tick` is called between
    requests. Raises BucketError, ObjectError.
    """
    stops = [last + 1, *_unnumbered_gaps(catalog, first, last)]

    def skip(obj: ObjectMetadata, is_open: bool) -> int:
        tick()
        if obj.last >= last:
            return NO_END
        reached = obj
        stop = min(index for index in stops if index > obj.first)
        while (following := _last_alike(catalog, reached, is_open, stop)) is not None:
            reached = following
            tick()
        return obj.last + 1 if reached is obj else reached.first

    if (holder := catalog.readable(first)) is not None:
        first = holder.first
    elif first == 1:
        oldest, cold = oldest_file_object(catalog)
        first = oldest if cold and oldest else 1
    check = Verification(skip)
    deque(check.run(catalog, first), maxlen=0)
    return check.ranges


def end_state(catalog: ArchiveCatalog) -> LogState:
    """Return the log's state at the end of the archive. Raises BucketError, ObjectError."""
    newest = catalog.newest()
    found = None if newest is None else catalog.entries(newest.first)
    state, problem = (None, f"the newest object in {catalog.bucket.url} is gone") if found is None else replay(*found)
    if state is None:
        raise ObjectError(problem)
    return state


def _unnumbered_gaps(catalog: ArchiveCatalog, first: int, last: int) -> Iterator[int]:
    """Yield the entry after each gap that the objects' numbers do not show: binlogs were purged before their upload.

    The leader records such a gap, and goes on at the oldest binlog that it has, which the state at the record names.
    """

    def has_other_record(state: LogState) -> bool:
        return state.metadata.archive_gap != known

    end = end_state(catalog)
    obj = catalog.readable(first)
    known = None if obj is None else LogState.from_json(obj.snapshot).metadata.archive_gap
    while has_other_record(end):
        first = catalog.bisect(has_other_record, first, end.index)
        obj = catalog.readable(first) if first <= end.index else None
        state = end if obj is None else LogState.from_json(obj.snapshot)
        known, index = state.metadata.archive_gap, state.first_index
        for _ in range(_NEAR_GAP):
            if (obj := catalog.readable(index)) is None:
                yield index + 1
                break
            index = obj.first - 1
        if index > last:
            return


def _last_alike(catalog: ArchiveCatalog, obj: ObjectMetadata, is_open: bool, stop: int) -> ObjectMetadata | None:
    """Return a later object, before entry `stop`, up to which nothing is missing and no range begins or ends."""
    later = takewhile(lambda first: first < stop, catalog.starts_after(obj.first))
    firsts = [*islice(later, _STRIDE if is_open else PAGE)]
    wanted = _signature(obj, is_open)

    def alike(place: int) -> ObjectMetadata | None:
        other = catalog.readable(firsts[place])
        if other is None or other.number != obj.number + place + 1 or (not place and other.first != obj.last + 1):
            return None
        return other if _signature(other, is_open) == wanted else None

    if firsts and (last := alike(len(firsts) - 1)) is not None:
        return last
    if not firsts or alike(0) is None:
        return None
    differs = bisect_left(range(len(firsts)), True, key=lambda place: alike(place) is None)
    return alike(differs - 1) if differs else None


def _signature(obj: ObjectMetadata, is_open: bool) -> list[Json]:
    """Return the part of an object's initial state that changes where a range ends or, if none is open, begins."""
    state = LogState.from_json(obj.snapshot)
    return [0 if is_open else state.file_id, *(state.metadata.get(key.name) for key in _BREAK_KEYS)]
