"""Pure functions that choose the next source among the candidates. Every promotion, and status, uses this order:

1. A candidate that is not behind (`monitor.MAX_LAG`).
2. The oldest release series, because a server cannot be relied on to replicate from a newer one.
3. A candidate that needs less than `_SAME_DELAY` longer to catch up than the quickest one.
4. The highest of ``source.failover.priorities``.
5. The source's zone.
6. Once the log has stopped growing, the fewest missing transactions. Then the order of the configuration.

A server in ``source.failover.manual_only`` is never chosen.
"""

from collections.abc import Iterable
from typing import Final

from kingbus_node.failover.observation import Observation
from kingbus_node.failover.places import stated_place
from kingbus_node.failover.polling.monitor import LastPoll
from kingbus_node.util.addresses import Address
from kingbus_node.util.suggestions import Suggestion, suggest

ONLY_MANUAL: Final = "only manual-only candidates can be promoted"

_SAME_DELAY: Final = 1.0
"""Seconds. The servers are polled once a second, each at its own moment, so a smaller difference is noise."""
_ASSUMED_RATE: Final = 100.0
"""Transactions per second, for a candidate whose speed is not known yet. It is low, so that a long backlog loses."""


def choose(seen: Observation, candidates: Iterable[Address]) -> Address | None:
    """Return the best of the `candidates` that may be promoted without being named; None if there is none."""
    return _best(seen, [at for at in candidates if not seen.is_manual_only(at)])


def next_source(seen: Observation) -> Address | None:
    """Return the candidate that would replace the source now, if nobody named one."""
    return choose(seen, seen.promotable())


def only_by_name(seen: Observation, candidates: Iterable[Address]) -> Address | None:
    """Return the best of the `candidates` if all of them are manual-only, and otherwise None."""
    listed = list(candidates)
    return _best(seen, listed) if all(map(seen.is_manual_only, listed)) else None


def promote_command(seen: Observation, *options: str) -> Suggestion:
    """Return the command that replaces the source. It names the candidate if it would be refused without that."""
    if (candidate := only_by_name(seen, seen.promotable())) is None:
        return suggest("source promote", *options)
    return suggest("source promote", candidate, *options)


def _best(seen: Observation, candidates: list[Address]) -> Address | None:
    if not candidates:
        return None
    best_class = min(_safety_class(seen.poll(at)) for at in candidates)
    delays = {at: _delay(seen.poll(at)) for at in candidates if _safety_class(seen.poll(at)) == best_class}
    shortest = min(delays.values())
    up_to_date = [at for at, delay in delays.items() if delay < shortest + _SAME_DELAY]
    source_zone = _zone(seen, seen.source)

    def rank(candidate: Address) -> tuple[int, bool, int]:
        is_near = bool(source_zone) and _zone(seen, candidate) == source_zone
        # While the log grows, this count mostly tells which server was polled last.
        missing = 0 if seen.reader.is_receiving else seen.missing_count(candidate)
        return -seen.priority(candidate), not is_near, missing

    return min(up_to_date, key=rank)


def _safety_class(poll: LastPoll) -> tuple[bool, tuple[int, ...]]:
    """Return a key for the first two rules, which sorts the better candidate first."""
    return poll.is_behind, () if poll.status is None else poll.status.dialect.series


def _zone(seen: Observation, server: Address) -> str:
    return stated_place(seen.config, seen.metadata, server).zone


def _delay(poll: LastPoll) -> float:
    """Return the seconds by which a candidate's backlog would delay its promotion."""
    seconds = catch_up_seconds(poll)
    return max(poll.lag.at_least, poll.backlog.transactions / _ASSUMED_RATE) if seconds is None else seconds


def catch_up_seconds(poll: LastPoll) -> float | None:
    """Return how long a server would need for its backlog if the log stopped growing; None if that is unknown."""
    backlog = poll.backlog
    if not backlog.transactions:
        return 0.0
    if backlog.rate is not None:
        # Nothing tells when a long transaction or a lock will end, so expect it to last as long again.
        return backlog.standstill + backlog.transactions / backlog.rate
    # It keeps pace, has just fallen behind, or stands still. Expect it to need as long as the source did. A new leader
    # does not know how long that was, and its lower bound must not pass for a short time.
    if poll.lag.is_bounded or poll.is_behind:
        return poll.lag.at_least
    return None
