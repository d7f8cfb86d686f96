"""Runs of small entries that one cursor has verified, kept briefly for the cursors close behind it.

After an outage, all replicas catch up on the same part of the log. Separating small entries' events from their headers
costs several times as much as copying the result, so only the first reader does it.
"""

from __future__ import annotations

import threading
import time
from collections import deque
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
    """The most recently verified runs of one log, up to `max_bytes` of memory. Thread-safe.

    `wanted` returns whether other cursors are reading now. Runs under `min_run_bytes` are not kept, which keeps the
    search short. A run's `origin` identifies the file that it was read from.
    """

    def __init__(self, wanted: Callable[[], bool], max_bytes: int = 12 << 20, min_run_bytes: int = 128 << 10) -> None:
        self._wanted = wanted
        self._max_bytes = max_bytes
        self._min_run_bytes = min_run_bytes
        self._lock = threading.Lock()
        self._kept: deque[_Kept] = deque()  # oldest first
        self.size = 0  # the memory in use, in bytes

    def add(self, origin: object, run: VerifiedRun) -> None:
        """Keep a copy of `run`, whose data the caller may then change."""
        if len(run.data) < self._min_run_bytes or not self._wanted():
            return
        records = np.frombuffer(run.records.tobytes(), run.records.dtype)  # a view would keep all prefetched records
        run = run._replace(data=memoryview(bytes(run.data)), records=records)
        for shared in (run.bounds, run.packets, run.continuation):
            shared.flags.writeable = False
        first, size = int(records[0]["index"]), sum(part.nbytes for part in run)
        if size > self._max_bytes:
            return
        with self._lock:
            while self.size + size > self._max_bytes:
                self.size -= self._kept.popleft().size
            self._kept.append(_Kept(run, origin, range(first, first + len(records)), size, time.monotonic()))
            self.size += size

    def find(self, origin: object, index: int, max_bytes: int) -> VerifiedRun | None:
        """Return up to `max_bytes` of entries from entry `index` on, or None if that entry is not here or is larger."""
        with self._lock:
            kept = next((one for one in reversed(self._kept) if index in one.entries and one.origin == origin), None)
        return None if kept is None else kept.run.part(index - kept.entries.start, max_bytes)

    def expire(self, seconds: float) -> None:
        """Drop the runs that are older than `seconds`."""
        with self._lock:
            while self._kept and self._kept[0].added <= time.monotonic() - seconds:
                self.size -= self._kept.popleft().size
