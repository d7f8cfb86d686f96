"""Finds a place in the archive from which it is safe to go on: an object that cannot be read only makes it earlier."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from kingbus_node.archive.catalog import ArchiveCatalog
from kingbus_node.archive.format import ObjectMetadata

_PROBES: Final = 8  # unreadable objects in a row, after which they are taken for old ones in cold storage


def last_object(
    catalog: ArchiveCatalog, is_before: Callable[[ObjectMetadata], bool | None], low: int, high: int
) -> ObjectMetadata | None:
    """Return the last object among the entries `low` to `high` that was seen to be before a place. `is_before` returns
    None if an object does not tell. Raises BucketError.
    """
    found = None
    while low <= high:
        middle = index = (low + high) // 2
        obj, verdict = None, None
        for _ in range(_PROBES):
            obj = catalog.readable(index)
            verdict = None if obj is None else is_before(obj)
            if verdict is not None or (index := catalog.first_from(index + 1) or high + 1) > high:
                break
        if obj is not None and verdict:
            found, low = obj, obj.last + 1
        elif verdict is None and index <= high:
            low = index
        else:
            high = (middle if obj is None else min(middle, obj.first)) - 1
    return found
