"""A node's pace: how long its syncs take, and how long it waits for the CPU. No clocks, threads or disks.

Every commit passes through the leader, so a slow leader slows them all. Each node measures itself with a `PaceMeter`,
and followers report the result with their responses. `Leadership.hand_over_if_slow` compares them.

A needless leader change is worse than a late one. So a node's *best* second is compared with another node's *typical*
one, and a node under high load is never slow: its successor would have the same load.
"""

import enum
import math
from collections import deque
from dataclasses import dataclass
from typing import Final, NamedTuple, Protocol

SLOW_MS: Final = 50
"""A node whose syncs and waits for the CPU are shorter is not slow, however fast the others are."""
SYNC_FACTOR: Final = 8
"""A slow node's syncs or waits take at least this many times as long as another node's syncs."""
DELAY_FACTOR: Final = 20
"""The same for the other node's waits for the CPU. If all nodes are short of CPU time, the leader waits several times
as long as its followers, because its threads also wait for each other.
"""
PERIODS: Final = 8
"""The number of consecutive periods, of about one second each, in which a node must be slow."""
BUSY_CORES: Final = 0.25
"""A process that uses more CPU time per second is under high load."""
BULK_BYTES: Final = 4 << 20
"""A larger sync is a sign of high load."""
TICK_SECONDS: Final = 0.11
"""The meter's timer. A multiple of 100 ms, the period of a cgroup's CPU quota, would miss the throttled times."""

_PERIOD_SECONDS: Final = 0.95
_FEWEST_PERIODS: Final = 3
_FIRST_BACKOFF, _MAX_BACKOFF = 15.0, 3600.0
_BITS: Final = 11
_MAX_MS: Final = (1 << _BITS) - 1


class Slowness(enum.StrEnum):
    """The resource that a slow node waits for."""

    DISK = "disk"
    CPU = "cpu"


class Pace(NamedTuple):
    """One node's measurements, in milliseconds. "Best" and "typical" are the least and the median of the periods'
    means. The best values are 0 under high load.
    """

    best_sync: int
    typical_sync: int
    longest_sync: int  # including one that is still running
    best_delay: int  # how late the node's timer fired
    typical_delay: int
    is_settled: bool  # it has been measured for `PERIODS` periods
    backs_off: bool  # it has recently given up the leadership for being slow

    def encode(self) -> int:
        """Return a positive number of 58 bits, for `AppendReply.hint_term`."""
        code = 4 | self.is_settled << 1 | self.backs_off
        for milliseconds in self[:5]:
            code = code << _BITS | milliseconds
        return code

    @classmethod
    def decode(cls, code: int) -> Pace | None:
        """Return the pace that `encode` has encoded, or None for 0, which stands for none."""
        if not code:
            return None
        best, typical, longest, best_delay, delay = (code >> place * _BITS & _MAX_MS for place in (4, 3, 2, 1, 0))
        flags = code >> 5 * _BITS
        return cls(best, typical, longest, best_delay, delay, bool(flags & 2), bool(flags & 1))

    def slower_than(self, other: Pace) -> Slowness | None:
        """Return why this node is much slower than `other`, or None if it is not."""
        limit = max(SLOW_MS, SYNC_FACTOR * other.typical_sync, DELAY_FACTOR * other.typical_delay)
        if self.best_delay >= limit:  # first, because waiting for the CPU also prolongs syncs
            return Slowness.CPU
        return Slowness.DISK if self.best_sync >= limit else None


class Paced(Protocol):
    """The part of ``core.Raft`` that the meter uses."""

    def record_pace(self, pace: Pace, stall: float, now: float) -> bool: ...


@dataclass(slots=True)
class _Period:
    """The totals of one period. Times are seconds."""

    seconds: float = 0.0
    cpu: float = 0.0
    ticks: int = 0
    delay: float = 0.0
    syncs: int = 0
    syncing: float = 0.0
    longest_sync: float = 0.0
    has_bulk: bool = False


class PaceMeter:
    """Measures one node's `Pace`. The core's owner reports each sync, and calls `tick` at `deadline`.

    :param cpu: the CPU seconds that the process has used so far
    """

    def __init__(self, raft: Paced, now: float, cpu: float) -> None:
        self.deadline = now + TICK_SECONDS
        self._raft = raft
        self._period = _Period()
        self._period_start = now
        self._cpu = cpu
        self._recent: deque[_Period] = deque(maxlen=PERIODS)
        self._with_syncs: deque[_Period] = deque(maxlen=PERIODS)  # an idle second says nothing about the disk
        self._summary = self._summarize()
        self._sync_start: float | None = None
        self._stall = 0.0
        self._backoff = 0.0
        self._backoff_end = -math.inf

    def record_size(self, size: int) -> None:
        """Record that a sync of `size` bytes is starting. Small ones need not be reported."""
        if size > BULK_BYTES:
            self._period.has_bulk = True

    def record_sync(self, seconds: float) -> None:
        period = self._period
        period.syncs += 1
        period.syncing += seconds
        period.longest_sync = max(period.longest_sync, seconds)

    def tick(self, now: float, cpu: float, sync_start: float | None) -> None:
        """Measure how late this call is, and pass the pace to the core. `sync_start` is that of a running sync."""
        period = self._period
        period.ticks += 1
        period.delay += max(0.0, now - self.deadline)
        self.deadline = now + TICK_SECONDS
        if now - self._period_start >= _PERIOD_SECONDS:
            self._end_period(now, cpu)
        # Ticks are counted, so that a pause of the whole process is not taken for a hung disk.
        self._stall = self._stall + TICK_SECONDS if sync_start is not None and sync_start == self._sync_start else 0.0
        self._sync_start = sync_start
        longest = max(self._summary.longest_sync, _milliseconds(max(period.longest_sync, self._stall)))
        pace = self._summary._replace(longest_sync=longest, backs_off=now < self._backoff_end)
        is_stalled = self._stall and not any(each.has_bulk for each in (period, *self._recent))
        if self._raft.record_pace(pace, self._stall if is_stalled else 0.0, now):
            self._back_off(now)

    def _end_period(self, now: float, cpu: float) -> None:
        period = self._period
        period.seconds, period.cpu = now - self._period_start, cpu - self._cpu
        self._recent.append(period)
        if period.syncs:
            self._with_syncs.append(period)
        self._period = _Period()
        self._period_start = now
        self._cpu = cpu
        self._summary = self._summarize()

    def _summarize(self) -> Pace:
        recent = self._recent
        with_syncs = self._with_syncs
        best_sync, sync = self._best_and_typical(with_syncs, [each.syncing / each.syncs for each in with_syncs])
        best_delay, delay = self._best_and_typical(recent, [each.delay / each.ticks for each in recent])
        longest = _milliseconds(max((each.longest_sync for each in recent), default=0.0))
        is_settled = len(recent if best_delay >= SLOW_MS else with_syncs) == PERIODS
        return Pace(best_sync, sync, longest, best_delay, delay, is_settled, backs_off=False)

    def _best_and_typical(self, periods: deque[_Period], means: list[float]) -> tuple[int, int]:
        """Return the least and the median of `means`. Without any, a node is neither slow nor fast.

        Simulation: ``judge-one-second``, case short-stalls.
        """
        if not means:
            return 0, _MAX_MS
        best = 0.0 if len(means) < _FEWEST_PERIODS or self._is_loaded(periods) else min(means)
        return _milliseconds(best), _milliseconds(sorted(means)[len(means) // 2])

    def _is_loaded(self, periods: deque[_Period]) -> bool:
        """Return whether the node was under high load. Simulation: ``ignore-load``, case busy-leader."""
        cpu = sum(each.cpu for each in periods)
        seconds = sum(each.seconds for each in periods)
        return cpu > BUSY_CORES * seconds or any(each.has_bulk for each in periods)

    def _back_off(self, now: float) -> None:
        """Avoid the leadership for a while, and four times as long after each relapse.

        A node with a small CPU quota may be slow only while it leads. Simulation: ``no-backoff``, case small-quota.
        """
        is_relapse = now < self._backoff_end + _MAX_BACKOFF
        self._backoff = min(4 * self._backoff, _MAX_BACKOFF) if is_relapse else _FIRST_BACKOFF
        self._backoff_end = now + self._backoff


def _milliseconds(seconds: float) -> int:
    return min(round(seconds * 1000), _MAX_MS)
