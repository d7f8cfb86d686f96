"""Pure functions that tell from one `Observation` how far the log may be behind the commits that clients have seen.

A replica's applied lag is measured against the log. That is its lag behind the source only while the log has the
source's commits. But an administrator can turn semi-sync off, and does so when the nodes cannot reach the source.
"""

from typing import Final

from kingbus_node.failover.observation import Observation
from kingbus_node.failover.polling.applied_lag import AppliedLag

_NO_LAG: Final = AppliedLag(0.0, 0.0)
_UNKNOWN: Final = AppliedLag()
_BRIEF_SILENCE: Final = 5.0
"""Seconds for which a busy or restarting source may not answer."""
_FAILOVER_WAIT: Final = 60.0
"""Seconds for which reads go on while an automatic failover is expected. Its default delays are 10 s and 30 s."""


def log_lag(seen: Observation) -> AppliedLag:
    """Return bounds on the age of the oldest commit that a client may have seen, and that the log lacks."""
    if _is_log_final(seen):
        return _NO_LAG
    if (polled := seen.origin.log_lag(is_protected=seen.is_protected)) is not None:
        return polled
    if seen.reader.is_receiving and seen.reader.lag_seconds is not None:
        return AppliedLag(0.0, seen.reader.lag_seconds)  # no lower bound: a long statement's events look old
    return _UNKNOWN


def is_source_silent_too_long(seen: Observation) -> bool:
    """Return whether the source may have been committing without the cluster for longer than readers accept."""
    if seen.outage is None or not seen.origin.is_overdue or _is_log_final(seen):
        return False
    failover = seen.config.source.failover
    # A host that has lost power is silent too, and its failover must not interrupt the reads.
    expects_failover = failover.mode == "automatic" and seen.is_protected and seen.has_other_voter
    timeout = _FAILOVER_WAIT if expects_failover else _BRIEF_SILENCE
    return seen.outage.silence > max(failover.max_read_lag, timeout)


def has_watched_source(seen: Observation) -> bool:
    """Return whether this leader would have noticed if semi-sync had been turned off before the source failed."""
    poll = seen.poll(seen.source)
    if poll.status is None:
        return False
    if not poll.is_overdue:
        return True
    outage = seen.outage
    return outage is not None and outage.is_dead and outage.longest_silence <= _BRIEF_SILENCE


def _is_log_final(seen: Observation) -> bool:
    """Return whether the source is being replaced, is drained or is gone, so that no server has newer data to read."""
    metadata = seen.metadata
    if metadata.promotion is not None or seen.why_not_source():
        return True
    last_status = seen.poll(seen.source).status
    if last_status is not None and last_status.is_drained and seen.is_protected:
        return True
    return seen.outage is not None and seen.outage.is_dead
