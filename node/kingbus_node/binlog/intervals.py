"""Sets of integers stored as intervals: the numbers of one source in a GTID set.

1. An interval is half open, [start, end), as in MySQL's binary form.
2. The set is one sorted list of boundaries (start, end, start, end, ...), with adjacent intervals merged. So a number
   is in the set if an odd number of boundaries is at or below it, and an operation on two sets is one pass over the
   boundaries of both.
3. A single change costs a binary search and a memmove. Operations on whole sets are vectorised.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Iterator
from struct import pack

import numpy as np
import numpy.typing as npt

type _Bools = npt.NDArray[np.bool_]


class Intervals:
    """A set of integers in 0 .. 2**63 - 1, as disjoint half-open intervals in ascending order."""

    __slots__ = ("_array", "_bounds")

    def __init__(self, intervals: Iterable[tuple[int, int]] = ()) -> None:
        """`intervals` are (start, end) pairs, end exclusive, in any order. They may overlap or be empty."""
        self._bounds: list[int] = []
        self._array: npt.NDArray[np.int64] | None = None
        if not intervals:
            return
        bounds = self._bounds
        for start, end in sorted(pair for pair in intervals if pair[0] < pair[1]):
            if bounds and start <= bounds[-1]:
                bounds[-1] = max(bounds[-1], end)
            else:
                bounds += (start, end)

    @classmethod
    def from_sorted(cls, bounds: list[int]) -> Intervals:
        """Wrap `bounds` (start, end, start, ...) without copying. The list must be strictly ascending, in pairs."""
        out = cls()
        out._bounds = bounds
        return out

    @classmethod
    def from_numbers(cls, numbers: npt.NDArray[np.int64]) -> Intervals:
        """Return the set of `numbers`, which may be unordered and contain duplicates."""
        if not len(numbers):
            return cls()
        ascending = numbers if (np.diff(numbers) > 0).all() else np.unique(numbers)
        gaps = np.flatnonzero(np.diff(ascending) != 1) + 1
        starts = ascending[np.concatenate(([0], gaps))]
        ends = ascending[np.concatenate((gaps, [len(ascending)])) - 1] + 1
        return cls.from_sorted(np.stack((starts, ends), axis=1).ravel().tolist())

    def copy(self) -> Intervals:
        return Intervals.from_sorted(self._bounds.copy())

    def __iter__(self) -> Iterator[tuple[int, int]]:
        """Iterate over the intervals in ascending order, as (start, end) with end exclusive."""
        bounds = self._bounds
        return zip(bounds[::2], bounds[1::2], strict=True)

    def __len__(self) -> int:
        """Return the number of intervals."""
        return len(self._bounds) // 2

    def __bool__(self) -> bool:
        return bool(self._bounds)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Intervals) and self._bounds == other._bounds

    def __contains__(self, number: int) -> bool:
        return bool(bisect_right(self._bounds, number) & 1)

    @property
    def count(self) -> int:
        """The number of integers in the set."""
        return sum(self._bounds[1::2]) - sum(self._bounds[::2])

    def add(self, start: int, end: int) -> None:
        """Add the numbers of [start, end)."""
        bounds = self._bounds
        if start >= end:
            return
        self._array = None
        if bounds and start == bounds[-1]:  # the next transaction of the same source
            bounds[-1] = end
            return
        low = bisect_left(bounds, start)
        high = bisect_right(bounds, end)
        bounds[low:high] = ([] if low & 1 else [start]) + ([] if high & 1 else [end])

    def update(self, other: Intervals) -> None:
        if len(other) <= 8:
            for start, end in other:
                self.add(start, end)
        else:
            self._bounds = (self | other).bounds().tolist()
            self._array = None

    def contains_range(self, start: int, end: int) -> bool:
        """Return whether all numbers of [start, end) are in the set."""
        if start >= end:
            return True
        at = bisect_right(self._bounds, start)
        return bool(at & 1) and self._bounds[at] >= end

    def contains_each(self, numbers: npt.NDArray[np.int64]) -> _Bools:
        """Return for each number whether it is in the set."""
        return (np.searchsorted(self.bounds(), numbers, side="right") & 1).astype(np.bool_)

    def __ge__(self, other: Intervals) -> bool:
        """Return whether all numbers of `other` are in this set."""
        return all(self.contains_range(start, end) for start, end in other)

    def __or__(self, other: Intervals) -> Intervals:
        return self._combine(other, np.logical_or)

    def __and__(self, other: Intervals) -> Intervals:
        return self._combine(other, np.logical_and)

    def __sub__(self, other: Intervals) -> Intervals:
        if len(self._bounds) == len(other._bounds) == 2:  # as in every poll of a server. numpy would be much slower
            (start, end), (other_start, other_end) = self._bounds, other._bounds
            return Intervals([(start, min(end, other_start)), (max(start, other_end), end)])
        return self._combine(other, np.greater)

    def encode(self) -> bytes:
        """Return MySQL's binary form: the number of intervals, then start and end of each, as 64-bit integers."""
        bounds = self._bounds
        return pack(f"<{len(bounds) + 1}q", len(bounds) // 2, *bounds)

    def bounds(self) -> npt.NDArray[np.int64]:
        """Return the ascending boundaries (start, end, start, ...). The caller must not modify them."""
        if self._array is None:
            self._array = np.array(self._bounds, dtype=np.int64)
        return self._array

    def _combine(self, other: Intervals, operation: Callable[[_Bools, _Bools], _Bools]) -> Intervals:
        """Return the numbers x with operation(x in self, x in other). `operation(False, False)` must be False."""
        points = np.union1d(self.bounds(), other.bounds())
        inside = operation(self.contains_each(points), other.contains_each(points))
        # A point is a boundary of the result if membership changes there.
        changes = np.diff(inside, prepend=np.False_)
        return Intervals.from_sorted(points[changes].tolist())
