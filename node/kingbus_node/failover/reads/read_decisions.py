"""Pure functions that decide from one `Observation` which replicas take reads.

A replica joins the route only on proof that it is good, and leaves it only on proof that it is not. So neither an
election, nor one failed poll, nor the loss of its node removes it, and a lag near the limit does not make it flap.
The exception is a source that stays silent, because nothing then bounds the lag: see `failover.reads.log_lag`.
"""

from typing import Final

from kingbus_node.dbserver.managed.status import PolledServer
from kingbus_node.dbserver.managed.upstream import STOPPED, Receiver
from kingbus_node.failover.observation import Observation, may_change
from kingbus_node.failover.polling.monitor import LastPoll
from kingbus_node.failover.protection import UNFINISHED, is_repointing, why_marked, why_not_replica
from kingbus_node.failover.reads.log_lag import is_source_silent_too_long, log_lag
from kingbus_node.source.metadata import source_identity
from kingbus_node.store.metadata import ReadServer
from kingbus_node.util.addresses import Address
from kingbus_node.util.problems import Text

_SILENT_AFTER: Final = 5.0
"""Seconds after its last good poll at which a server whose next poll hangs leaves the route."""
_FEW_SERVERS: Final = 3
"""Whole polls of this many servers cost the leader little."""
_UNKNOWN_LAG: Final = "has an unknown lag: the source may have commits that the cluster has not received"


def decide_readers(seen: Observation) -> dict[str, ReadServer] | None:
    """Return the replicas that should take reads, or None while a new leader awaits its first poll of one that does."""
    readers = {}
    for endpoint, poll in seen.polls.items():
        if poll.status is None:
            if str(endpoint) in seen.metadata.read_route.servers and not _is_lost(poll):
                return None
        elif not why_no_reads(seen, endpoint):
            readers[str(endpoint)] = _identify(poll, poll.status)
    return readers


def briefly_polled(seen: Observation) -> list[Address]:
    """Return the replicas for which brief polls suffice. Those show all that reads need, but not every obstacle to a
    promotion. So one candidate, on which the protection rests, gets whole polls, and all do once a promotion is likely.
    """
    is_calm = seen.metadata.promotion is None and not (seen.poll(seen.source).is_overdue or seen.is_stalled)
    if len(seen.polls) <= _FEW_SERVERS or not is_calm or (first := seen.first_promotable()) is None:
        return []
    return [at for at in seen.polls if at not in (seen.source, first) and str(at) in seen.metadata.read_route.servers]


def why_no_reads(seen: Observation, endpoint: Address) -> Text | None:
    """Return why a server should not be among the replicas that take reads, as a phrase after its address, or None."""
    poll = seen.poll(endpoint)
    promotion = seen.metadata.promotion
    if seen.metadata.awaits_source:
        return "is not used until the cluster has a source"
    if _is_lost(poll):
        return "cannot be polled"
    if (status := poll.status) is None:
        return "has not been polled yet"
    if status.is_drained:
        return "is drained for shutdown, until it restarts"
    is_routed = seen.metadata.read_route.servers.get(str(endpoint)) == _identify(poll, status)
    if is_routed and promotion is not None and promotion.to == str(endpoint) and not status.access.is_fenced:
        return _why_behind(seen, poll)  # the promotion stops its replication, and no source could take its reads
    if endpoint == seen.source:
        return "is the source"
    return (
        _why_untrusted(seen, endpoint, status)
        or _why_not_replicating(seen, endpoint, status)
        or _why_behind(seen, poll)
        or (None if is_routed else _why_unproven(seen, endpoint, status))
    )


def _identify(poll: LastPoll, status: PolledServer) -> ReadServer:
    return ReadServer(status.identity.key, status.boot, poll.ip or "")


def _is_lost(poll: LastPoll) -> bool:
    return poll.failures > 1 or poll.age > _SILENT_AFTER


def _why_untrusted(seen: Observation, endpoint: Address, status: PolledServer) -> Text | None:
    """Return why a server's data may differ from what the source had at the same GTIDs."""
    if status.unfinished or status.is_held:
        return UNFINISHED
    if status.dialect.flavor is not seen.state.flavor or seen.metadata.by_position:
        return "cannot be compared with the source by GTIDs: they are off, or one server is MySQL and the other MariaDB"
    if seen.is_handed_over_source(endpoint, status):
        return "is fenced until the cluster has read from the other one's source"
    if status.identity.key == source_identity(seen.state) or str(endpoint) in seen.metadata.skipped:
        return (
            "has run with the source's server_uuid or server_id, so it may have skipped transactions: give it its "
            "own, and rebuild it"
        )
    if seen.errant_gtids(status):
        return "has errant transactions"
    marked = why_marked(endpoint, status, seen.state)
    return marked or seen.why_filtered(endpoint, status) or seen.why_doubted(endpoint, status)


def _why_not_replicating(seen: Observation, endpoint: Address, status: PolledServer) -> str | None:
    if (upstream := status.upstream) is None:
        return "is not a replica"
    if upstream.lasting_problem:
        return f"does not replicate normally: {upstream.lasting_problem}"
    # Kingbus stops a replica for a moment to move it to another node.
    if not (is_repointing(endpoint, seen.state) or seen.poll(endpoint).outdated):
        if upstream.receiver is Receiver.STOPPED:
            return STOPPED
        if upstream.receiver is Receiver.REFUSED:
            return "cannot log in to replicate: see Last_IO_Error in SHOW REPLICA STATUS there"
        if not seen.points_here(endpoint, upstream):
            return "does not replicate from this cluster"
    if status.access.is_fenced:
        return "is fenced (closed to applications)"
    return None if status.access.is_read_only else ("is writable: run SET GLOBAL read_only = ON there")


def _why_behind(seen: Observation, poll: LastPoll) -> str | None:
    limit = seen.config.source.failover.max_read_lag
    if poll.lag.at_least > limit:
        return f"is more than {limit:g} s behind"
    if log_lag(seen).at_least > limit:
        return f"is more than {limit:g} s behind, because the cluster is that far behind the source"
    return _UNKNOWN_LAG if is_source_silent_too_long(seen) else None


def _may_lack_backlog(seen: Observation, poll: LastPoll) -> bool:
    """Return whether a replica may lack transactions that reached the log late, and so are older than its lag says."""
    source = seen.poll(seen.source)
    if source.is_overdue:
        return poll.lag.at_most > 0
    # It has all that the log had at this time.
    complete_at = poll.at - poll.lag.at_most
    return complete_at < source.backlog_at


def _why_unproven(seen: Observation, endpoint: Address, status: PolledServer) -> Text | None:
    """Return why a replica may not join the route, although it could stay there."""
    poll = seen.poll(endpoint)
    limit = seen.config.source.failover.max_read_lag / 2
    if poll.failed or poll.outdated:
        return "is waiting for Kingbus's next health check"
    is_connected = status.upstream is not None and status.upstream.receiver is Receiver.CONNECTED
    if not (is_connected and may_change(seen.config, seen.state, endpoint, status)):
        return "is not connected to this cluster: see SHOW REPLICA STATUS there"
    lag_of_log = log_lag(seen)
    if not lag_of_log.is_bounded:
        return _UNKNOWN_LAG
    if poll.lag.at_most + lag_of_log.at_most > limit or _may_lack_backlog(seen, poll):
        return f"has not caught up to within {limit:g} s of the source yet"
    return why_not_replica(endpoint, status, seen.state)
