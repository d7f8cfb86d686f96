"""The last failover and the last promotion, as the cluster metadata stores them and as status reports them.

A failover is announced before the switch, because only the leader that began it knows why. It has happened once the
metadata names its target as the source, whichever leader finishes it. Nodes of earlier releases ignore both keys.
"""

from __future__ import annotations

import time
from dataclasses import dataclass

from kingbus_node.failover.observation import Observation
from kingbus_node.store.metadata import Changes, Metadata, Promotion, StoredFailover


@dataclass(frozen=True, slots=True)
class LastFailover:
    """The replacement of a source that had failed."""

    time: int
    former: str
    to: str
    reason: str
    automatic: bool
    protected: bool


@dataclass(frozen=True, slots=True)
class LastPromotion:
    """A promotion that has finished."""

    time: int
    former: str
    to: str


def announce_failover(seen: Observation, request: Promotion, *, is_switchover: bool, was_reached: bool) -> Changes:
    """Return the metadata change to commit just before the source is switched to the target of `request`.
    `was_reached`: the promotion could begin to stop writes on the old source.
    """
    if is_switchover and not request.automatic:
        return Metadata.next_failover.to(None)
    former, poll = seen.source, seen.poll(seen.source)
    if is_switchover:
        reason = "the source was unreachable, and came back during the promotion"
    elif poll.failed:
        reason = f"the source {'refused the admin account' if poll.refused else 'was unreachable'}: {poll.error}"
    elif was_reached:
        reason = "the source did not hand over its last transactions"
    else:  # it failed less than a poll ago
        reason = "the source was unreachable"
    protected = is_switchover or seen.is_protected
    failover = StoredFailover(
        request.number, int(time.time()), str(former), request.to, reason, request.automatic, protected
    )
    return Metadata.next_failover.to(failover)


def settle_failover(metadata: Metadata, source: str) -> Changes:
    """Return the metadata change that keeps an announced failover if it has happened, and drops one that cannot."""
    dropped = Metadata.next_failover.to(None) if metadata.promotion is None else {}
    return Metadata.last_failover.to(_stored_failover(metadata, source)) | dropped


def last_failover(metadata: Metadata, source: str) -> LastFailover | None:
    if (last := _stored_failover(metadata, source)) is None:
        return None
    return LastFailover(last.time, last.former, last.to, last.reason, last.automatic, last.protected)


def later_promotion(metadata: Metadata, source: str) -> LastPromotion | None:
    """Return the last promotion if it followed the last failover: a switchover, or any by an earlier release."""
    last, failover = metadata.last_promotion, _stored_failover(metadata, source)
    if last is None or (failover is not None and last.number <= failover.number):
        return None
    return LastPromotion(last.time, last.former, last.to)


def _stored_failover(metadata: Metadata, source: str) -> StoredFailover | None:
    announced = metadata.next_failover
    return announced if announced is not None and announced.to == source else metadata.last_failover
