"""Pure functions that decide which disconnected readers hold back retention, and for how long. A replica registers and
keeps its id. Most CDC tools do not, and use a new id each time, so only each user's latest connection counts.
"""

import math
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Final

from kingbus_node.api.replicas import ReaderAtRisk
from kingbus_node.retention.policy import RetentionPolicy, SegmentUse
from kingbus_node.serve.connections import ReplicaReport

MARGIN: Final = 64 << 20  # bytes that a reader may have received but lost with its buffers
_WARNING_PERIOD: Final = 86400.0
_RECONNECT_GRACE: Final = 120.0
"""Seconds for which a reader may just have moved to another node, without this node knowing yet."""


@dataclass(frozen=True, slots=True)
class DisconnectedReader:
    id: str
    user: str
    index: int  # the last entry that was sent to it
    seconds: float  # time since it disconnected


def resumable_readers(
    disconnected: Iterable[ReplicaReport], connected: Iterable[ReplicaReport], first: int, now: float
) -> list[DisconnectedReader]:
    """Return the readers in `disconnected` that could resume from a log starting at `first`. `now` is Unix time."""
    online = {r.user for r in connected if not r.registered and not r.once}
    latest = {
        (r.user, r.identity if r.registered else ""): r
        for r in sorted(disconnected, key=lambda r: r.last_seen)
        if r.file and (r.registered or r.user not in online)
    }
    return [
        DisconnectedReader(r.identity, r.user, max(r.index, first), max(0.0, now - r.last_seen))
        for r in latest.values()
        if r.index + 1 >= first
    ]


def required_indexes(
    readers: Iterable[DisconnectedReader], segments: Sequence[SegmentUse], policy: RetentionPolicy
) -> list[int]:
    """Return the oldest entry to keep for disconnected readers, as a list that is empty if there is none."""
    sent = [r.index for r in readers if r.seconds < policy.keep_for_replicas_for]
    if not sent:
        return []
    position = min(sent)
    left = MARGIN
    for segment in reversed([r for r in segments if r.first_index <= position][:-1]):
        if left > 0:
            position = segment.first_index
            left = left - segment.bytes
    return [position]


def readers_at_risk(
    readers: Iterable[DisconnectedReader], segments: Sequence[SegmentUse], policy: RetentionPolicy
) -> list[ReaderAtRisk]:
    """Return the disconnected readers whose binlogs will be purged within a day, soonest first.

    Assumes the current write rate. Readers that have only just disconnected are skipped.
    """
    kept = policy.keep_for_replicas_for if policy.keep_for_replicas else 0.0
    found = (
        ReaderAtRisk(r.id, r.user, max(0.0, kept - r.seconds, _time_to_expiry(r.index, segments, policy)))
        for r in readers
        if r.seconds > min(_RECONNECT_GRACE, kept / 2 or _RECONNECT_GRACE)
    )
    return sorted((r for r in found if r.seconds < _WARNING_PERIOD), key=lambda r: r.seconds)


def _time_to_expiry(index: int, segments: Sequence[SegmentUse], policy: RetentionPolicy) -> float:
    """Return the seconds until the binlog file with this entry expires by age or size. The active file never does."""
    if not any((seg.file_start or 0) > index for seg in segments):
        return math.inf
    begins = max((at for at, seg in enumerate(segments) if (seg.file_start or math.inf) <= index), default=0)
    own = segments[begins]
    since = sum(seg.bytes for seg in segments[begins + 1 :])
    by_age = math.inf if policy.max_age is None else policy.max_age - own.age
    if policy.max_bytes is None or not since:
        return by_age
    return min(by_age, (policy.max_bytes - own.bytes - since) * own.age / since)
