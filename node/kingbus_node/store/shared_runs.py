"""Runs of small entries that one cursor has verified, kept briefly for the cursors close behind it.

After an outage, all replicas catch up on the same part of the log. Separating small entries' events from their headers
costs several times as much as copying the result, so only the first reader does it.

When the memory is full, the runs that a cursor will reach soonest stay. If the newest stayed instead, cursors in many
places would push out each other's runs before any was used, and pay for the copies too.
"""

import math
import threading
import time
from bisect import bisect_left
from collections.abc import Callable
from typing import NamedTuple

import numpy as np
import numpy.typing as npt

from kingbus_node.store.index import Records


class VerifiedRun(NamedTuple):
    """Consecutive whole entries, with the fields of a `cursor.Block`. Nothing in it may be changed."""

    data: memoryview
    records: Records
    bounds: npt.NDArray[np.int64]
    packets: npt.NDArray[np.int64]
    continuation: npt.NDArray[np.bool_]

    def copy(self) -> VerifiedRun:
        """Return a read-only copy. Its offsets are the same arrays, which become read-only here too."""
        for shared in (self.bounds, self.packets, self.continuation):
            shared.flags.writeable = False
        records = np.frombuffer(self.records.tobytes(), self.records.dtype)  # a view would keep all prefetched records
        return self._replace(data=memoryview(bytes(self.data)), records=records)

    def part(self, first: int, max_bytes: int) -> VerifiedRun | None:
        """Return the entries from row `first` on that fit in `max_bytes`, or None if not even one does."""
        if not first and len(self.data) <= max_bytes:
            return self
        start = int(self.bounds[first])
        stop = int(np.searchsorted(self.bounds, start + max_bytes, side="right")) - 1
        if stop == first:
            return None
        end = int(self.bounds[stop])
        packets = slice(*np.searchsorted(self.packets, (start, end)))
        return VerifiedRun(
            self.data[start:end],
            self.records[first:stop],
            self.bounds[first : stop + 1] - start,
            self.packets[packets] - start,
            self.continuation[packets],
        )


class _Kept(NamedTuple):
    run: VerifiedRun
    origin: object
    entries: range
    size: int  # in memory, in bytes
    added: float  # by time.monotonic


class SharedRuns:
    """Recently verified runs of one log, up to `max_bytes` of memory. Thread-safe.

    `wanted` returns whether other cursors are reading now. Runs under `min_run_bytes` are not kept, which keeps the
    search short. A run's `origin` identifies the file that it was read from.
    """

    def __init__(self, wanted: Callable[[], bool], max_bytes: int = 20 << 20, min_run_bytes: int = 128 << 10) -> None:
        self._wanted = wanted
        self._max_bytes = max_bytes
        self._min_run_bytes = min_run_bytes
        self._lock = threading.Lock()
        self._kept: list[_Kept] = []  # oldest first
        self._positions: dict[object, int] = {}  # by cursor, the entry that it reads next
        self.size = 0  # the memory in use, in bytes

    def move(self, cursor: object, index: int) -> None:
        """Note that `cursor` reads entry `index` next."""
        with self._lock:
            self._positions[cursor] = index

    def leave(self, cursor: object) -> None:
        """Forget the position of a cursor that has stopped reading."""
        with self._lock:
            self._positions.pop(cursor, None)

    def add(self, origin: object, run: VerifiedRun) -> None:
        """Keep a copy of `run`, unless the memory is full of more useful ones. The caller may then change its data."""
        if len(run.data) < self._min_run_bytes or not self._wanted():
            return
        first = int(run.records[0]["index"])
        entries = range(first, first + len(run.records))
        size = sum(part.nbytes for part in run)
        with self._lock:
            if size <= self._max_bytes and self._make_room(entries, size):
                self._kept.append(_Kept(run.copy(), origin, entries, size, time.monotonic()))
                self.size += size

    def _make_room(self, entries: range, size: int) -> bool:
        """Drop runs that are needed later than `entries` until `size` more bytes fit. Return whether they do."""
        positions = sorted(self._positions.values())
        while self.size + size > self._max_bytes:
            distances = [_distance(positions, kept.entries) for kept in self._kept]
            farthest = max(distances)
            if farthest <= _distance(positions, entries):
                return False
            self.size -= self._kept.pop(distances.index(farthest)).size
        return True

    def has(self, index: int) -> bool:
        """Return whether a run of any origin has entry `index`."""
        with self._lock:
            return any(index in kept.entries for kept in self._kept)

    def find(self, origin: object, index: int, max_bytes: int) -> VerifiedRun | None:
        """Return up to `max_bytes` of entries from entry `index` on, or None if that entry is not here or is larger."""
        with self._lock:
            kept = next((one for one in reversed(self._kept) if index in one.entries and one.origin == origin), None)
        return None if kept is None else kept.run.part(index - kept.entries.start, max_bytes)

    def expire(self, seconds: float) -> None:
        """Drop the runs that are older than `seconds`."""
        with self._lock:
            while self._kept and self._kept[0].added <= time.monotonic() - seconds:
                self.size -= self._kept.pop(0).size


def _distance(positions: list[int], entries: range) -> float:
    """Return how many entries the nearest cursor has to read until it is past `entries`. `positions` ascend."""
    behind = bisect_left(positions, entries.stop)
    return entries.stop - positions[behind - 1] if behind else math.inf
