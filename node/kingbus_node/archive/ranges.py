"""Finds the archive's unbroken ranges of binlogs quickly: it downloads only the objects in which one may begin or end.

The others are known from listings. Objects are numbered, so a deleted one shows in the count, and each starts with the
log's state, so a break shows in every later one. Only `verify.Verification` without `skip` notices a corrupt object.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import deque
from typing import Final

from kingbus_node.archive.bucket import PAGE
from kingbus_node.archive.catalog import ArchiveCatalog
from kingbus_node.archive.format import ObjectError, ObjectMetadata
from kingbus_node.archive.timeline import oldest_file_object
from kingbus_node.archive.verify import Range, Verification, replay
from kingbus_node.store.entry import Json
from kingbus_node.store.metadata import Metadata
from kingbus_node.store.state import LogState

_BREAK_KEYS: Final = (
    Metadata.reset_file,
    Metadata.accepted_purged,
    Metadata.source,
    Metadata.unlogged,
    Metadata.imports,
)
"""The cluster metadata of which every break changes at least one."""


def restorable_ranges(catalog: ArchiveCatalog) -> list[Range]:
    """Return the ranges, oldest first. Raises BucketError, ObjectError."""
    last_gap = end_state(catalog).metadata.archive_gap

    def skip(obj: ObjectMetadata, is_open: bool) -> int:
        # Objects are numbered without a hole where binlogs were purged before their upload. That is recorded later.
        careful = LogState.from_json(obj.snapshot).metadata.archive_gap != last_gap
        last = obj
        while (following := _last_alike(catalog, last, is_open, 1 if careful else PAGE)) is not None:
            last = following
        return obj.last + 1 if last is obj else last.first

    first, cold = oldest_file_object(catalog)
    check = Verification(skip)
    deque(check.run(catalog, first if cold and first else 1), maxlen=0)
    return check.ranges


def end_state(catalog: ArchiveCatalog) -> LogState:
    """Return the log's state at the end of the archive. Raises BucketError, ObjectError."""
    newest = catalog.newest()
    found = None if newest is None else catalog.entries(newest.first)
    state, problem = (None, f"the newest object in {catalog.bucket.url} is gone") if found is None else replay(*found)
    if state is None:
        raise ObjectError(problem)
    return state


def _last_alike(catalog: ArchiveCatalog, obj: ObjectMetadata, is_open: bool, count: int) -> ObjectMetadata | None:
    """Return the last of the next `count` objects before which nothing is missing and no range begins or ends."""
    if not (firsts := catalog.next_objects(obj, count)):
        catalog.first_from(obj.first)  # lists the next page
        firsts = catalog.next_objects(obj, count)
    wanted = _signature(obj, is_open)

    def alike(place: int) -> ObjectMetadata | None:
        other = catalog.readable(firsts[place])
        if other is None or other.number != obj.number + place + 1 or (not place and other.first != obj.last + 1):
            return None
        return other if _signature(other, is_open) == wanted else None

    if firsts and (last := alike(len(firsts) - 1)) is not None:
        return last
    differs = bisect_left(range(len(firsts)), True, key=lambda place: alike(place) is None)
    return alike(differs - 1) if differs else None


def _signature(obj: ObjectMetadata, is_open: bool) -> list[Json]:
    """Return the part of an object's initial state that changes where a range ends or, if none is open, begins."""
    state = LogState.from_json(obj.snapshot)
    return [0 if is_open else state.file_id, *(state.metadata.get(key.name) for key in _BREAK_KEYS)]
