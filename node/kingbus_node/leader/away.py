"""Readers that are away: which of them retention waits for, and when it will not any more. Pure functions.

A server registers at its source, and comes back under the same id. Tools for change data capture mostly do not, and
draw another id each time: all that stays of them is their user. So of those only the latest of each user counts.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Final

from kingbus_node.leader.retention import RetentionPolicy, SegmentUse
from kingbus_node.serve.connections import ReplicaReport

MARGIN: Final = 64 << 20
"""Bytes that a reader may have been sent, and has lost with its buffers."""
_SOON: Final = 86400.0
_MOVING: Final = 120.0
"""Seconds in which a reader may only have moved to another node, of which this one has not heard yet."""


@dataclass(frozen=True, slots=True)
class Away:
    """A reader that has left. index: the last entry that it was sent. seconds: for how long it has been away."""

    id: str
    user: str
    index: int
    seconds: float


@dataclass(frozen=True, slots=True)
class Losing:
    """A reader that is away, and whose binlogs will be purged in about so many ``seconds``."""

    id: str
    user: str
    seconds: float


def away(left: Iterable[ReplicaReport], connected: Iterable[ReplicaReport], first: int, now: float) -> list[Away]:
    """Those of `left` that could go on, with a log that begins with entry `first`. `now`: Unix seconds."""
    here = {one.user for one in connected if not one.registered and not one.once}
    latest = {
        (one.user, one.identity if one.registered else ""): one
        for one in sorted(left, key=lambda one: one.last_seen)
        if one.file and (one.registered or one.user not in here)
    }
    return [
        Away(one.identity, one.user, max(one.index, first), max(0.0, now - one.last_seen))
        for one in latest.values()
        if one.index + 1 >= first
    ]


def floors(readers: Iterable[Away], segments: Sequence[SegmentUse], policy: RetentionPolicy) -> list[int]:
    """The oldest entry that those may need who are waited for, if there are any."""
    sent = [one.index for one in readers if one.seconds < policy.keep_for_replicas_for]
    if not sent:
        return []
    floor, left = min(sent), MARGIN
    for segment in reversed([one for one in segments if one.first_index <= floor][:-1]):
        if left > 0:
            floor, left = segment.first_index, left - segment.bytes
    return [floor]


def losing(readers: Iterable[Away], segments: Sequence[SegmentUse], policy: RetentionPolicy) -> list[Losing]:
    """Those who have less than a day, if binlogs go on to come as they did; who has least comes first."""
    kept = policy.keep_for_replicas_for if policy.keep_for_replicas else 0.0
    found = (
        Losing(one.id, one.user, max(0.0, kept - one.seconds, _lasts(one.index, segments, policy)))
        for one in readers
        if one.seconds > min(_MOVING, kept / 2 or _MOVING)
    )
    return sorted((one for one in found if one.seconds < _SOON), key=lambda one: one.seconds)


def _lasts(index: int, segments: Sequence[SegmentUse], policy: RetentionPolicy) -> float:
    """Seconds until age or size condemn the source file with an entry. The one that is being written stays."""
    if not any((one.file_start or 0) > index for one in segments):
        return math.inf
    begins = max((at for at, one in enumerate(segments) if (one.file_start or math.inf) <= index), default=0)
    own, since = segments[begins], sum(one.bytes for one in segments[begins + 1 :])
    by_age = math.inf if policy.max_age is None else policy.max_age - own.age
    if policy.max_bytes is None or not since:
        return by_age
    return min(by_age, (policy.max_bytes - own.bytes - since) * own.age / since)
