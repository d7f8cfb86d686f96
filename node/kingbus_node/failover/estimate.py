"""Pure functions that estimate, from one `Observation`, for how long writes would stop if the source crashed now.

The candidate works off its backlog while Kingbus waits for the source. The promotion can finish when both are over.
"""

from typing import Final

from kingbus_node.failover.choice import catch_up_seconds, next_source, only_by_name
from kingbus_node.failover.faults import expected_crash_wait
from kingbus_node.failover.observation import Observation

PROMOTION_SECONDS: Final = 0.8
"""How long it takes to promote a candidate that has caught up, and to route applications to it."""


def failover_seconds(seen: Observation) -> float | None:
    """Return the expected pause in writes. None if no candidate can be promoted, or if its speed is unknown.

    In manual mode, the pause is counted from the command. In automatic mode, a manual-only candidate does not count.
    The estimate is too low if the backlog holds larger transactions than the last ones, and too high if the candidate
    shares its processors with the source.
    """
    if not seen.manages_source or seen.has_stopped_undrained:
        return None
    candidate = next_source(seen)
    if candidate is None and seen.config.source.failover.mode == "manual":
        candidate = only_by_name(seen, seen.promotable())
    if candidate is None:
        return None
    catching_up = catch_up_seconds(seen.poll(candidate))
    if catching_up is None:
        return None
    wait = expected_crash_wait(seen) if seen.config.source.failover.mode == "automatic" else 0.0
    return round(max(wait, catching_up) + PROMOTION_SECONDS, 1)
