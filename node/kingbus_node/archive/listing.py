"""Looks up the objects of one archive part without listing them all: a year produces three million. It bisects with
listings that start after a given name, and caches a few pages for the sequential reads that follow.
"""

import threading
import time
from array import array
from bisect import bisect_right
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

import numpy as np

from kingbus_node.archive.bucket import PAGE, Bucket
from kingbus_node.archive.format import object_name
from kingbus_node.util.files import exists

NO_END: Final = 1 << 62  # beyond every entry
_RESCAN_INTERVAL: Final = 3600.0  # seconds for which a large directory is taken to change only at its end
_CACHED_PAGES: Final = 64
_GALLOP_FACTOR: Final = 4  # the factor by which the search advances while the end of the names is unknown


class ObjectListing:
    """The objects of one part, identified by their first entries. Thread-safe. Listing raises BucketError."""

    def __init__(self, bucket: Bucket, directory: str) -> None:
        self._bucket = bucket
        self.directory = directory
        self._pages: tuple[array[int], ...] = ()  # most recently listed first

    def list_after(self, index: int) -> Sequence[int]:
        """List one page of the objects that start after entry `index`. Only the last page has fewer than `PAGE`."""
        page = array("Q", self._list(index))
        if page:
            self._pages = (page, *(other for other in self._pages if other[0] != page[0]))[:_CACHED_PAGES]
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
        start = self._guess_start(index)
        while found < high:
            page = self.list_after(start)
            at = bisect_right(page, index)
            if not at:
                high = start
            elif at < PAGE:
                return page[at - 1]
            else:
                found = page[-1]
            if found:
                start = min(_GALLOP_FACTOR * found, (found + high) // 2)
            else:
                start = max(0, index - _GALLOP_FACTOR * (index - start))
        return found or None

    def clear_cache(self) -> None:
        self._pages = ()

    def _list(self, index: int) -> Sequence[int]:
        return self._bucket.list_indexes(self.directory, index)

    def _guess_start(self, index: int) -> int:
        """Return an entry before `index` from which one page probably reaches it."""
        pages = self._pages
        known = max((page[-1] - 1 for page in pages if page[-1] <= index), default=0)
        full = [page for page in pages if len(page) == PAGE]
        if not full or index >= NO_END:
            return known
        nearest = min(full, key=lambda page: abs(page[0] - index))
        return max(known, index - 1 - (nearest[-1] - nearest[0]) // 2)


class DirectoryListing(ObjectListing):
    """The objects of one part of a ``file://`` archive. A file system cannot list from a given name on, so a large
    directory is read once, into 8 bytes for each object. Later uploads are found by following one object to the next.
    """

    def __init__(self, bucket: Bucket, directory: str, root: Path, following: Callable[[str], int | None]) -> None:
        """`following` returns the entry after the named object; None if that is unreadable."""
        super().__init__(bucket, directory)
        self._root = root
        self._following = following
        self._lock = threading.Lock()
        self._firsts = array("Q")
        self._modified = 0  # the directory's, before the last scan
        self._expires = 0.0

    def clear_cache(self) -> None:
        super().clear_cache()
        self._expires = 0.0

    def _list(self, index: int) -> Sequence[int]:
        with self._lock:
            if not self._is_current(index):
                self._scan()
            at = bisect_right(self._firsts, index)
            return self._firsts[at : at + PAGE]

    def _is_current(self, index: int) -> bool:
        """Add the latest uploads, and return whether the page after `index` is then known."""
        if len(self._firsts) < PAGE:
            return False
        with suppress(FileNotFoundError):
            modified = (self._root / self.directory).stat().st_mtime_ns
            if modified != self._modified and time.monotonic() > self._expires:
                return False
            if index < self._firsts[-PAGE]:
                oldest = self._firsts[bisect_right(self._firsts, index)]  # the oldest objects expire first
                return exists(self._root / object_name(self.directory, oldest))
            newest = object_name(self.directory, self._firsts[-1])
            while (first := self._following(newest)) and exists(self._root / object_name(self.directory, first)):
                self._firsts.append(first)
                newest = object_name(self.directory, first)
            # A change after the creation of that object may be an upload that follows a gap.
            return modified <= (self._root / newest).stat().st_ctime_ns or modified == self._modified
        return False

    def _scan(self) -> None:
        self._firsts, self._expires = array("Q"), time.monotonic() + _RESCAN_INTERVAL
        with suppress(FileNotFoundError):
            self._modified = (self._root / self.directory).stat().st_mtime_ns
            self._firsts = array("Q", self._bucket.scan_indexes(self.directory))
            np.frombuffer(self._firsts, np.uint64).sort()  # in place: `sorted` takes five times the memory
