"""Looks up the objects of one archive part without listing them all: a year produces three million. It bisects with
listings that start after a given name, and caches a few pages for the sequential reads that follow.
"""

from __future__ import annotations

from array import array
from bisect import bisect_right
from collections.abc import Sequence
from typing import Final

from kingbus_node.archive.bucket import PAGE, Bucket

_CACHED_PAGES: Final = 32
_GALLOP_FACTOR: Final = 4  # the factor by which the search advances while the end of the names is unknown


class ObjectListing:
    """The objects of one part, identified by their first entries. Thread-safe. Listing raises BucketError."""

    def __init__(self, bucket: Bucket, directory: str) -> None:
        self._bucket = bucket
        self._directory = directory
        self._pages: tuple[array[int], ...] = ()  # most recently listed first

    def list_after(self, index: int) -> Sequence[int]:
        """List one page of the objects that start after entry `index`. Only the last page has fewer than `PAGE`."""
        page = array("Q", self._bucket.list_indexes(self._directory, index))
        if page:
            self._pages = (page, *self._pages[: _CACHED_PAGES - 1])
        return page

    def cached_from(self, index: int) -> Sequence[int]:
        """Return the first indexes of the object at or before entry `index` and of some later ones, from the cache."""
        for page in self._pages:
            if page[0] <= index <= page[-1]:
                return page[bisect_right(page, index) - 1 :]
        return ()

    def up_to(self, index: int) -> int | None:
        """Return the first index of the last object that starts at or before entry `index`, by asking the store."""
        found, high = 0, index  # no object starts between `high` and `index`
        start = max((page[-1] - 1 for page in self._pages if page[-1] <= index), default=0)
        while found < high:
            page = self.list_after(start)
            at = bisect_right(page, index)
            if not at:
                high = start
            elif at < PAGE:
                return page[at - 1]
            else:
                found = page[-1]
            start = min(_GALLOP_FACTOR * found, (found + high) // 2)
        return found or None

    def clear_cache(self) -> None:
        self._pages = ()
