"""Decides from successive samples of the source whether its commits move. It does no I/O.

1. Commits *wait* from the first sample that shows one in progress, until any of them finishes. So neither an idle
   source nor a slow one has waiting commits.
2. They wait for the *disk* only on evidence of I/O that does not finish: a commit is in the middle of its write to the
   binlog, a table cannot grow, or requests to the redo log or the tables' files are pending and none of their kind
   ends. Each of these is judged alone, because the files may be on different volumes. A commit that computes, or that
   waits for a lock, is reported with another cause.
3. The disk is *stuck* while one piece of evidence lasts, and nothing is written for the commits. A very large commit
   holds up all others, but is written meanwhile. Its sync shows no progress, and gets the time that `SLOWEST_DISK`
   would need. Where its writing does not show either, it gets as long as its transaction took to produce the events.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from kingbus_node.api.source import WaitsFor
from kingbus_node.dbserver.facts.commits import CommitCounters, IoQueue, Stage, WaitingSessions

SLOWEST_DISK: Final = 10 << 20  # bytes per second
_STUCK_AFTER: Final = 3.0  # seconds
_LONGEST_UNSEEN_WRITE: Final = 300.0  # seconds; a transaction may also be old because its client was idle
_BINLOG: Final = "binlog"

STALLED_AFTER: Final = {
    WaitsFor.ACKNOWLEDGEMENT: 3.0,
    WaitsFor.DISK: 5.0,
    WaitsFor.LOCK: 5.0,
    WaitsFor.SERVER: 5.0,
    WaitsFor.TRANSACTION: 15.0,
}
"""Seconds after which waiting commits are reported. A leader change takes less, and so does a backup's lock."""


@dataclass(frozen=True, slots=True)
class CommitProgress:
    waits_for: WaitsFor | None = None  # None if commits move, or there are none
    seconds: float = 0.0  # for which they have waited
    stuck_seconds: float = 0.0  # see rule 3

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
    sessions: WaitingSessions | None  # None if the account cannot see them
    written: int  # bytes, counted so that a large commit shows while it is written
    transaction_age: int = 0  # seconds, of a commit in the binlog whose bytes `written` does not count
    is_blocked: bool = False  # a commit keeps the server from showing its counters


class ProgressTracker:
    """The history of one server's samples."""

    def __init__(self) -> None:
        self._last: Sample | None = None
        self._waiting_since: float | None = None
        self._unfinished: dict[str, float] = {}  # the evidence of rule 2, and when each piece was first seen
        self._written_before = 0  # the wait
        self._written_at = 0.0

    def has_moved(self, counters: CommitCounters) -> bool:
        return self._last is not None and counters.finished != self._last.counters.finished

    def observe(self, sample: Sample) -> CommitProgress:
        if self._last is not None and self._last.is_blocked != sample.is_blocked:
            self._last = None  # their counters cannot be compared
        has_moved = self.has_moved(sample.counters)
        last = self._last or sample
        now = sample.time
        self._last = sample
        known = {} if has_moved else self._unfinished
        self._unfinished = {name: known.get(name, now) for name in _unfinished_io(last, sample)}
        cause = self._cause(last, sample)
        if cause is None or has_moved or last is sample:
            self._waiting_since, self._written_before = None, last.written
        if cause is None:
            return CommitProgress()
        if self._waiting_since is None or sample.written != last.written or cause is WaitsFor.ACKNOWLEDGEMENT:
            self._written_at = now
        if self._waiting_since is None:
            self._waiting_since = now
        stuck = self._stuck_seconds(sample) if cause is WaitsFor.DISK else 0.0
        return CommitProgress(cause, round(now - self._waiting_since, 1), stuck)

    def _cause(self, last: Sample, sample: Sample) -> WaitsFor | None:
        if sample.counters.awaiting_ack:
            return WaitsFor.ACKNOWLEDGEMENT
        other = _cause_in_server(last, sample)
        if not self._unfinished:
            return other
        # On a sound disk, too, a request can last from one sample to the next.
        is_lasting = sample.time - min(self._unfinished.values()) >= _STUCK_AFTER
        return WaitsFor.DISK if is_lasting or other is None else other

    def _stuck_seconds(self, sample: Sample) -> float:
        seconds = {name: sample.time - since for name, since in self._unfinished.items()}
        if _BINLOG in seconds:
            ran_before = max(0.0, sample.transaction_age - seconds[_BINLOG] - _STUCK_AFTER)  # it was seen late
            seconds[_BINLOG] -= min(ran_before, _LONGEST_UNSEEN_WRITE)
        to_sync = max(0, sample.written - self._written_before) / SLOWEST_DISK
        return max(0.0, min(max(seconds.values()), sample.time - self._written_at - to_sync))


def _unfinished_io(last: Sample, sample: Sample) -> Iterator[str]:
    """Yield a name for each piece of evidence that rule 2 lists."""
    if sample.sessions is not None and sample.sessions.commit is Stage.IN_BINLOG:
        yield _BINLOG
    if sample.sessions is not None and sample.sessions.lack_space:
        yield "space"
    before = dict(_queues(last))
    yield from (name for name, queue in _queues(sample) if queue.is_pending and queue == before.get(name))


def _queues(sample: Sample) -> Iterator[tuple[str, IoQueue]]:
    counters = sample.counters
    sessions = sample.sessions or WaitingSessions(are_busy=True)
    awaits_redo = counters.has_unflushed_redo and sessions.commit is Stage.BEFORE_BINLOG
    yield "redo", IoQueue(counters.redo.is_pending or awaits_redo, counters.redo.done)
    if sessions.are_busy:  # or the long sync at the end of an ALTER TABLE would count, although it holds up nobody
        yield from ((f"data {index}", queue) for index, queue in enumerate(counters.data))
        yield from ((f"pages {index}", queue) for index, queue in enumerate(sessions.page_io))


def _cause_in_server(last: Sample, sample: Sample) -> WaitsFor | None:
    counters = sample.counters
    sessions = sample.sessions or WaitingSessions()
    if sessions.commit is not None or sample.is_blocked:
        return WaitsFor.SERVER
    if sessions.locked:
        return WaitsFor.LOCK
    if sessions.table_locked or (sessions.writers and counters.has_row_lock_waits):
        return WaitsFor.TRANSACTION
    # A single statement that changes nothing may be searching for its rows.
    is_jammed = sessions.writers > 1 and counters.redo_position == last.counters.redo_position
    return WaitsFor.SERVER if is_jammed else None
