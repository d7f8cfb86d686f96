"""The last hour of throughput and lag, which each leader keeps in memory for the status page's plots."""

import time
from collections import deque
from collections.abc import Callable, Iterable
from typing import Final

from kingbus_node.admin.backend import Counters
from kingbus_node.api.cluster import HistorySample, Status

SAMPLE_INTERVAL: Final = 10.0  # seconds between samples
_PERIOD: Final = 3600.0


class History:
    """The samples that this node recorded as leader. Not thread-safe."""

    def __init__(self, clock: Callable[[], float] = time.time) -> None:
        self._clock = clock
        self._samples: deque[HistorySample] = deque(maxlen=int(_PERIOD / SAMPLE_INTERVAL))
        self._previous: tuple[float, Counters, int, float] | None = None

    def record(self, status: Status, counters: Counters, commits: tuple[int, float]) -> None:
        """Record a sample. `commits` is the number of commits since the node started, and their total seconds."""
        if status.role != "leader":
            self._previous = None
            return
        now = self._clock()
        before = self._previous
        self._previous = (now, counters, *commits)
        if before is None or now <= before[0]:
            return
        seconds = now - before[0]
        committed = commits[0] - before[2]
        self._samples.append(
            HistorySample(
                time=round(now),
                node=status.node,
                source_bytes=(counters.source_bytes - before[1].source_bytes) / seconds,
                transactions=(counters.source_transactions - before[1].source_transactions) / seconds,
                lag_seconds=status.source.lag_seconds,
                commit_seconds=(commits[1] - before[3]) / committed if committed else None,
            )
        )

    def samples(self) -> list[HistorySample]:
        return list(self._samples)


def merge_samples(responses: Iterable[object]) -> list[dict[str, object]]:
    """Merge the nodes' samples into the cluster's last hour. Drop future samples from a clock that was ahead."""
    found = [sample for body in responses if isinstance(body, list) for sample in body if isinstance(sample, dict)]
    now = time.time()
    return sorted((sample for sample in found if now - _PERIOD < _time(sample) < now + SAMPLE_INTERVAL), key=_time)


def _time(sample: dict[str, object]) -> float:
    at = sample.get("time")
    return at if isinstance(at, int) else 0
