"""Measures how far a server's applied transactions are behind the log, by the leader's clock alone.

Seconds_Behind_Source would not do: it is NULL for a stopped applier, and 0 for a replica that receives nothing.
"""

import bisect
import math
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final, NamedTuple

from kingbus_node.binlog.executed import ExecutedSet

_MAX_SAMPLES: Final = 256


@dataclass(frozen=True, slots=True)
class AppliedLag:
    """Bounds, in seconds, on how long the log has had the oldest transaction that a server has not applied.

    They are one poll apart, unless that transaction is older than this leader's first poll.
    """

    at_least: float = 0.0
    at_most: float = math.inf

    @property
    def is_bounded(self) -> bool:
        return self.at_most < math.inf


class _Sample(NamedTuple):
    at: float
    gtids: ExecutedSet


class LagMeter:
    """Remembers the log's GTIDs at each poll of one server, back to the last ones that the server has applied.

    With the two roles swapped, it measures how far the log is behind the source.
    """

    def __init__(self) -> None:
        self._samples: list[_Sample] = []

    def sample(self, now: float, log_gtids: ExecutedSet | None) -> None:
        samples = self._samples
        if log_gtids is not None:
            samples.append(_Sample(now, log_gtids))
        if len(samples) > _MAX_SAMPLES:  # the first two give the bounds for a server that stands still
            del samples[min(range(2, _MAX_SAMPLES), key=lambda index: samples[index + 1].at - samples[index - 1].at)]

    def measure(self, lacks: Callable[[ExecutedSet], bool]) -> AppliedLag:
        """Return the lag at the last sample. `lacks` tells whether the server, polled after it, lacks some GTIDs."""
        samples = self._samples
        if not samples:
            return AppliedLag()
        if not lacks(samples[-1].gtids):
            del samples[:-1]
            return AppliedLag(0.0, 0.0)
        now = samples[-1].at
        applied = bisect.bisect_left(samples, True, hi=len(samples) - 1, key=lambda sample: lacks(sample.gtids))
        if not applied:
            return AppliedLag(now - samples[0].at)
        del samples[: applied - 1]
        return AppliedLag(now - samples[1].at, now - samples[0].at)
