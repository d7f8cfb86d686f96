"""Which parcels there are in one part of an archive, without a list of them all: a year has three million.

A store tells the names behind any name, a page at a time. So the parcel with an entry is found by bisecting, and the
few pages that are kept serve whoever reads on from there.
"""

from __future__ import annotations

from array import array
from bisect import bisect_right
from collections.abc import Sequence
from typing import Final

from kingbus_node.archive.bucket import PAGE, Bucket

_KEPT: Final = 32
_LEAP: Final = 4
"""By how much a search goes on at a time while it does not know where the names end."""


class Names:
    """Parcels by their first entries. For any thread. BucketError from what has to ask the store."""

    def __init__(self, bucket: Bucket, folder: str) -> None:
        self._bucket = bucket
        self._folder = folder
        self._pages: tuple[array[int], ...] = ()  # the newest comes first

    def behind(self, index: int) -> Sequence[int]:
        """Those that begin behind entry `index`, as they are there now; fewer than `PAGE` only at the end."""
        page = array("Q", self._bucket.numbers(self._folder, index))
        if page:
            self._pages = (page, *self._pages[: _KEPT - 1])
        return page

    def known_from(self, index: int) -> Sequence[int]:
        """The last that begins with entry `index` or before, and some that follow, if the store need not be asked."""
        for page in self._pages:
            if page[0] <= index <= page[-1]:
                return page[bisect_right(page, index) - 1 :]
        return ()

    def up_to(self, index: int) -> int | None:
        """The last that begins with entry `index` or before, as it is there now."""
        found, high = 0, index  # none lies between `high` and `index`
        start = max((page[-1] - 1 for page in self._pages if page[-1] <= index), default=0)
        while found < high:
            page = self.behind(start)
            at = bisect_right(page, index)
            if not at:
                high = start
            elif at < PAGE:
                return page[at - 1]
            else:
                found = page[-1]
            start = min(_LEAP * found, (found + high) // 2)
        return found or None

    def forget(self) -> None:
        """Some may have gone."""
        self._pages = ()
