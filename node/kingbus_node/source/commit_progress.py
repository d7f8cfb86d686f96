"""Decides from successive samples of the source whether its commits move. It does no I/O.

1. Commits *wait* from the first sample that shows one in progress, until any of them finishes. So neither an idle
   source nor a slow one has waiting commits.
2. The disk is *stuck* while commits wait for it, and nothing is written for them. A very large commit holds up all
   others, but is written meanwhile. Its sync shows no progress, and gets the time that `SLOWEST_DISK` would need.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from kingbus_node.api.source import WaitsFor
from kingbus_node.dbserver.facts.commits import CommitCounters, WaitingSessions

SLOWEST_DISK: Final = 10 << 20  # bytes per second
_STUCK_AFTER: Final = 3.0  # seconds


STALLED_AFTER: Final = {WaitsFor.ACKNOWLEDGEMENT: 3.0, WaitsFor.DISK: 5.0, WaitsFor.LOCK: 5.0}
"""Seconds after which waiting commits are reported. A leader change takes less, and so does a backup's lock."""


@dataclass(frozen=True, slots=True)
class CommitProgress:
    waits_for: WaitsFor | None = None  # None if commits move, or there are none
    seconds: float = 0.0  # for which they have waited
    stuck_seconds: float = 0.0  # see rule 2

    @property
    def stall(self) -> WaitsFor | None:
        """What commits wait for, once that is to be reported."""
        return self.waits_for if self.waits_for and self.seconds >= STALLED_AFTER[self.waits_for] else None

    @property
    def is_stuck(self) -> bool:
        return self.stall is WaitsFor.DISK and self.stuck_seconds >= _STUCK_AFTER


@dataclass(frozen=True, slots=True)
class Sample:
    time: float  # monotonic
    counters: CommitCounters
    sessions: WaitingSessions
    written: int  # bytes, counted so that a large commit shows while it is written


class ProgressTracker:
    """The history of one server's samples."""

    def __init__(self) -> None:
        self._last: Sample | None = None
        self._waiting_since: float | None = None
        self._written_before = 0  # the wait
        self._written_at = 0.0

    def has_moved(self, counters: CommitCounters) -> bool:
        return self._last is not None and counters.finished != self._last.counters.finished

    def observe(self, sample: Sample) -> CommitProgress:
        has_moved, last = self.has_moved(sample.counters), self._last or sample
        self._last = sample
        has_synced = sample.counters.redo_done != last.counters.redo_done
        keeps_writing = last.counters.is_writing_redo and sample.counters.is_writing_redo
        cause = _cause(sample, is_redo_stuck=keeps_writing and not has_synced)
        # With a full disk, the redo log still takes the changes of new transactions.
        is_past_redo = sample.sessions.in_binlog or sample.sessions.lack_space
        is_working = sample.written != last.written or (has_synced and not is_past_redo)
        if cause is None or has_moved:
            self._waiting_since, self._written_before = None, last.written
        if cause is None:
            return CommitProgress()
        if self._waiting_since is None or is_working or cause is not WaitsFor.DISK:
            self._written_at = sample.time
        if self._waiting_since is None:
            self._waiting_since = sample.time
        if last is sample:
            self._written_before = sample.written
        to_sync = max(0, sample.written - self._written_before) / SLOWEST_DISK
        stuck = max(0.0, sample.time - self._written_at - to_sync)
        return CommitProgress(cause, round(sample.time - self._waiting_since, 1), stuck)


def _cause(sample: Sample, *, is_redo_stuck: bool) -> WaitsFor | None:
    if sample.counters.awaiting_ack:
        return WaitsFor.ACKNOWLEDGEMENT
    sessions = sample.sessions
    if sessions.in_binlog or sessions.in_redo_log or sessions.lack_space or is_redo_stuck:
        return WaitsFor.DISK
    return WaitsFor.LOCK if sessions.locked else None
