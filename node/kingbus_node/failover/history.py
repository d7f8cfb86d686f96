"""The last failover and the last promotion, as the cluster metadata stores them and as status reports them.

A failover is announced before the switch, because only the leader that began it knows why. It has happened once the
metadata names its target as the source, whichever leader finishes it. Nodes of earlier releases ignore both keys.
"""

from __future__ import annotations

import time
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from kingbus_node.failover.state import KEY_LAST_PROMOTION, Promotion
from kingbus_node.failover.topology import Topology
from kingbus_node.store.entry import Json

KEY_LAST_FAILOVER: Final = "last_failover"
KEY_NEXT_FAILOVER: Final = "next_failover"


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


def announce_failover(
    topology: Topology, request: Promotion, *, is_switchover: bool, was_reached: bool
) -> dict[str, Json]:
    """Return the metadata change to commit just before the source is switched to the target of `request`.
    `was_reached`: the promotion could begin to stop writes on the old source.
    """
    if is_switchover and not request.automatic:
        return {KEY_NEXT_FAILOVER: None}
    former = topology.source()
    poll = topology.polls.get(former)
    if is_switchover:
        reason = "the source was unreachable, and came back during the promotion"
    elif poll is not None and poll.failed:
        reason = f"the source {'refused the admin account' if poll.refused else 'was unreachable'}: {poll.error}"
    elif was_reached:
        reason = "the source did not hand over its last transactions"
    else:  # it failed less than a poll ago
        reason = "the source was unreachable"
    failover: dict[str, Json] = {
        "number": request.number,
        "time": int(time.time()),
        "former": str(former),
        "to": request.to,
        "reason": reason,
        "automatic": request.automatic,
        "protected": is_switchover or topology.is_protected(),
    }
    return {KEY_NEXT_FAILOVER: failover}


def settle_failover(metadata: Mapping[str, Json], source: str) -> dict[str, Json]:
    """Return the metadata change that keeps an announced failover if it has happened, and drops one that cannot."""
    dropped: dict[str, Json] = {KEY_NEXT_FAILOVER: None} if Promotion.current(metadata) is None else {}
    return {KEY_LAST_FAILOVER: _stored_failover(metadata, source), **dropped}


def last_failover(metadata: Mapping[str, Json], source: str) -> LastFailover | None:
    match _stored_failover(metadata, source):
        case {"time": int(at), "former": str(former), "to": str(to), "reason": str(reason), **rest}:
            return LastFailover(at, former, to, reason, rest.get("automatic") is True, rest.get("protected") is True)
        case _:
            return None


def later_promotion(metadata: Mapping[str, Json], source: str) -> LastPromotion | None:
    """Return the last promotion if it followed the last failover: a switchover, or any by an earlier release."""
    match metadata.get(KEY_LAST_PROMOTION), _stored_failover(metadata, source):
        case [int(number), *_], {"number": int(failover)} if number <= failover:
            return None
        case [int(), str(to), str(former), int(at)], _:
            return LastPromotion(at, former, to)
        case _:
            return None


def _stored_failover(metadata: Mapping[str, Json], source: str) -> Json:
    announced = metadata.get(KEY_NEXT_FAILOVER)
    has_happened = isinstance(announced, dict) and announced.get("to") == source
    return announced if has_happened else metadata.get(KEY_LAST_FAILOVER)
