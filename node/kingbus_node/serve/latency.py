"""A latency histogram that is cheap to fill, and that a serve process can send to the core process."""

from bisect import bisect_left
from dataclasses import dataclass, field
from typing import Final

BUCKETS: Final = (
    0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0,
)  # fmt: skip
"""Upper bounds in seconds, from memory and fast flash to a disk that hangs."""


@dataclass(slots=True)
class LatencyHistogram:
    """The number of latency samples in each of `BUCKETS`, and their sum. Not thread-safe."""

    counts: list[int] = field(default_factory=lambda: [0] * (len(BUCKETS) + 1))
    """One count for each of `BUCKETS`, not cumulative, and a last one for all larger samples."""
    seconds: float = 0.0
    """The sum of the samples."""

    def observe(self, seconds: float) -> None:
        """Add a sample. A negative one, which a source's clock that is ahead can cause, counts as 0."""
        seconds = max(seconds, 0.0)
        self.counts[bisect_left(BUCKETS, seconds)] += 1
        self.seconds += seconds

    def __add__(self, other: LatencyHistogram) -> LatencyHistogram:
        counts = [ours + theirs for ours, theirs in zip(self.counts, other.counts, strict=True)]
        return LatencyHistogram(counts, self.seconds + other.seconds)
