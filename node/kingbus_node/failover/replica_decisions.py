"""Pure functions that decide from one `Observation` whether a server other than the source is fenced or read-only."""

from dataclasses import dataclass
from enum import Enum, auto

from kingbus_node.dbserver.facts.access import AccessMode
from kingbus_node.dbserver.managed.status import PolledServer
from kingbus_node.failover.observation import Observation, may_change
from kingbus_node.failover.protection import is_repointing
from kingbus_node.source.metadata import source_identity
from kingbus_node.util.addresses import Address


class ReplicaAction(Enum):
    FENCE = auto()  # and stop its writes
    STOP_WRITES = auto()  # it is fenced already
    MAKE_READ_ONLY = auto()  # and unfence it


@dataclass(frozen=True, slots=True)
class ReplicaDecision:
    action: ReplicaAction
    disable_semi_sync: bool  # an unfinished promotion has enabled it
    start_replication: bool  # an unfinished promotion has stopped it


def decide_replica(seen: Observation, endpoint: Address, *, may_have_clients: bool) -> ReplicaDecision | None:
    """Decide about a server other than the source; None if it is as it should be.
    `may_have_clients`: fencing it was interrupted.
    """
    status = seen.status(endpoint)
    if status is None or endpoint == seen.source:
        return None
    if status.identity.key == source_identity(seen.state) and not seen.is_handed_over_source(endpoint, status):
        return None  # it may be the source under another name
    if status.is_drained and not seen.needs_fencing(endpoint, status):
        return None  # see `failover.drain`
    if not may_have_clients and _has_correct_mode(seen, endpoint, status):
        return None
    if not seen.needs_fencing(endpoint, status):
        action = ReplicaAction.MAKE_READ_ONLY
    elif may_have_clients or status.access.mode is not AccessMode.FENCED:
        action = ReplicaAction.FENCE
    else:
        action = ReplicaAction.STOP_WRITES
    is_left_over = _is_left_over(seen, endpoint, status)
    return ReplicaDecision(action, is_left_over, is_left_over and _needs_restart(seen, endpoint))


def _has_correct_mode(seen: Observation, endpoint: Address, status: PolledServer) -> bool:
    if status.unfinished and status.access.is_read_only:
        return True  # fencing would kill the command's session, and unfencing would show half of its work
    if seen.needs_fencing(endpoint, status):
        return (
            status.access.mode is AccessMode.FENCED
            and not status.scheduler_on
            and (status.access.is_read_only or status.commits_waiting)
        )
    if status.upstream is None or not may_change(seen.config, seen.state, endpoint, status):
        return True
    if _is_left_over(seen, endpoint, status):
        return False
    if status.access.mode is AccessMode.FENCED:
        return seen.is_detached(status) or bool(status.upstream.problem) or seen.awaits_xa(endpoint)
    return status.access.mode is AccessMode.READ_ONLY


def _is_left_over(seen: Observation, endpoint: Address, status: PolledServer) -> bool:
    """Return whether a replica is left over from an unfinished promotion, rather than stopped by hand."""
    if status.upstream is None:
        return False
    if status.access.is_fenced and seen.needs_fencing(endpoint, status):
        return False  # semi-sync may be holding the commits of its clients: see `fenced_writes`
    return status.semi_sync.is_enabled or (not status.upstream.running and _needs_restart(seen, endpoint))


def _needs_restart(seen: Observation, endpoint: Address) -> bool:
    """Return whether a promotion may have stopped this replica, and has not left it to the `Repointer`."""
    return str(endpoint) in seen.metadata.protected and not is_repointing(endpoint, seen.state)
