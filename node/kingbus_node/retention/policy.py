"""The retention policy: a pure function that decides which segments to purge.

1. Whole segments are purged, oldest first, together with the binlog files that begin in them. The log then starts at
   the first binlog file that begins in the oldest remaining segment. A file that spans segments is kept or purged as a
   whole, and so are those segments.
2. By age: a segment expires when neither it nor any segment that its files extend into was written for `max_age`. As
   with MySQL's ``binlog_expire_logs_seconds``, the file's modification time counts: clients control event timestamps
   (``SET TIMESTAMP``), and an old binlog that arrives today must not vanish at once. If the last event is newer than
   the modification time, the machine's clock was behind, and the event's time counts. If the modification time is in
   the future, the clock was ahead, and the segment is as old as the next one.
3. By size: as many segments expire as needed to leave at most `max_bytes`, or as many as possible.
4. Nothing that a connected replica still needs is purged, unless free disk space is below `min_free_bytes`.
5. Low disk space never purges a segment that has not expired by age or size.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class RetentionPolicy:
    """The settings ``storage.retention`` and ``storage.min_free_bytes``, in seconds and bytes. None is no limit."""

    max_age: float | None = None
    max_bytes: int | None = None
    keep_for_replicas: bool = True
    min_free_bytes: int = 0
    keep_for_replicas_for: float = 0.0


@dataclass(frozen=True, slots=True)
class SegmentUse:
    """The properties of a segment that the policy uses."""

    first_index: int
    bytes: int  # size on disk, including the index
    age: float  # seconds since the last write
    file_start: int | None  # the first entry in the segment that begins a binlog file, if any


@dataclass(frozen=True, slots=True)
class Decision:
    cut: int | None  # the first entry to keep, which begins a binlog file; None if nothing is purged
    reason: str = ""  # for the node's log
    segments: int = 0  # the number of segments to purge
    bytes: int = 0  # their size
    held: int | None = None  # the position of a replica that prevents purging more
    forced: int | None = None  # the position of a replica that loses entries it still needs


NOTHING = Decision(None)


def decide(
    segments: Sequence[SegmentUse], policy: RetentionPolicy, free_bytes: int, replicas: Iterable[int]
) -> Decision:
    """Decide what to purge. `segments` are oldest first, and end with the one being written. `replicas` has the oldest
    entry that each connected replica still needs.
    """
    aged = _expired_by_age(segments, policy.max_age)
    sized = _expired_by_size(segments, policy.max_bytes)
    expired = max(aged, sized)
    if not expired:
        return NOTHING
    position = min(replicas, default=None) if policy.keep_for_replicas else None
    allowed = expired if position is None else _last_cut(segments, expired, position)
    low = free_bytes < policy.min_free_bytes
    held = position if allowed < expired else None
    chosen = expired if low else allowed
    if not chosen:
        return Decision(None, held=held)
    purged = segments[:chosen]
    return Decision(
        cut=segments[chosen].file_start,
        reason=_reason(policy, by_age=aged >= chosen, by_size=sized >= chosen),
        segments=len(purged),
        bytes=sum(segment.bytes for segment in purged),
        held=None if low else held,
        forced=held if low else None,
    )


def _expired_by_age(segments: Sequence[SegmentUse], max_age: float | None) -> int:
    """Return how many segments have expired by age, together with the files that begin in them."""
    if max_age is None:
        return 0
    best = 0
    for number in range(1, len(segments)):
        if segments[number - 1].age <= max_age:
            break
        segment = segments[number]
        # The file before the cut ends in this segment, unless the cut is where the segment begins.
        if segment.file_start is not None and (segment.file_start == segment.first_index or segment.age > max_age):
            best = number
    return best


def _expired_by_size(segments: Sequence[SegmentUse], max_bytes: int | None) -> int:
    """Return how many segments must be purged for the rest to fit, or as many as possible if that is not enough."""
    if max_bytes is None:
        return 0
    left = sum(segment.bytes for segment in segments)
    best = 0
    for number, segment in enumerate(segments):
        if number and segment.file_start is not None:
            best = number
        if left <= max_bytes and best == number:
            break
        left -= segment.bytes
    return best


def _last_cut(segments: Sequence[SegmentUse], most: int, position: int) -> int:
    """Return how many segments, at most `most`, can be purged while keeping everything from entry `position` on."""
    for number in range(most, 0, -1):
        start = segments[number].file_start
        if start is not None and start <= position:
            return number
    return 0


def _reason(policy: RetentionPolicy, *, by_age: bool, by_size: bool) -> str:
    reasons = []
    if by_age:
        reasons.append(f"older than storage.retention.max_age ({policy.max_age:g} s)")
    if by_size:
        reasons.append(f"more than storage.retention.max_bytes ({policy.max_bytes} bytes)")
    return " and ".join(reasons)
