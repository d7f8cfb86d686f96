"""Pure functions that decide when the leadership moves to the source's zone, where each commit saves a round trip.

The move is never urgent, and it pauses commits for a moment. So it waits until nothing else is going on, and until the
other node has been fit to lead for a while. That wait grows with each attempt, whatever has undone or failed the last
one. The attempts are counted in the cluster metadata, because the next one is often up to another leader.
"""

from collections.abc import Sequence
from typing import Final

from kingbus_node.api.failover import RejoinState
from kingbus_node.cluster.members import MemberStatus
from kingbus_node.config.schema import Config
from kingbus_node.failover.observation import Observation
from kingbus_node.failover.places import stated_place
from kingbus_node.failover.state import is_primary
from kingbus_node.source.settings import first_endpoint
from kingbus_node.store.metadata import LeaderMoves, Metadata
from kingbus_node.util.addresses import Address

WAIT_AFTER_PROMOTION: Final = 5.0  # seconds, like all below
USUAL_WAIT: Final = 60.0
"""For a leader that was elected outside the zone, or that an administrator has put there."""
MAX_WAIT: Final = 3600.0
_WAIT_FACTOR: Final = 4
_FORGET_AFTER: Final = 2 * MAX_WAIT
_REPAIR_WAIT: Final = 600.0
"""For an administrator's rewind or rebuild. Its mark on the server stays if the command was killed."""


def node_zone(config: Config, metadata: Metadata, address: str) -> str:
    """Return the zone of the node with this Raft address, or ''."""
    try:
        return stated_place(config, metadata, Address.parse(address)).zone
    except ValueError:  # a node that accepts no peers
        return ""


def source_zone(config: Config, metadata: Metadata) -> str:
    return stated_place(config, metadata, first_endpoint(config, metadata)).zone


def is_calm(seen: Observation) -> bool:
    """Return whether the source's commits go through this leader, and no work runs that a new one would restart."""
    metadata = seen.metadata
    if metadata.promotion is not None or not is_primary(seen.config, metadata, str(seen.source)):
        return False
    if not (seen.reader.is_receiving and seen.is_acknowledging(seen.source)) or seen.is_stalled:
        return False
    if (source := seen.poll(seen.source).current) is not None and source.is_drained:
        return False
    rejoins = (metadata.rejoins.get(str(server)) for server in seen.polls)
    return not any(rejoin is not None and rejoin.state is RejoinState.RUNNING for rejoin in rejoins)


def nearer_voters(seen: Observation, members: Sequence[MemberStatus], earlier_index: int) -> list[MemberStatus]:
    """Return the voters in the source's zone that are fit to lead, if the leader is known to be in another zone.

    `earlier_index`: the commit index of a moment ago. Under load, a distant voter never has the very last entry.
    """
    leader = next((member for member in members if member.leader), None)
    if leader is None:
        return []
    fit = [member for member in members if not member.leader and _is_fit(seen, member, earlier_index)]
    if any(member.priority > leader.priority for member in fit):
        return []  # Raft is about to transfer the leadership there
    return preferred_to(leader, fit, seen.config, seen.metadata)


def preferred_to(
    leader: MemberStatus, members: Sequence[MemberStatus], config: Config, metadata: Metadata
) -> list[MemberStatus]:
    """Return the voters of the leader's priority that are in the source's zone, if it is known to be in another."""
    zone = source_zone(config, metadata)
    if not zone or node_zone(config, metadata, leader.address) in ("", zone):
        return []
    equals = (member for member in members if member.role == "voter" and member.priority == leader.priority)
    return [member for member in equals if node_zone(config, metadata, member.address) == zone]


def _is_fit(seen: Observation, member: MemberStatus, earlier_index: int) -> bool:
    if member.role != "voter" or not member.reachable or member.address in seen.metadata.cut_off_nodes:
        return False
    if member.slow is not None or member.avoids_leading:
        return False
    is_responding = member.contact is not None and member.contact < seen.config.raft.election_timeout
    return is_responding and member.match is not None and member.match >= earlier_index


def required_wait(seen: Observation, now: float, *, follows_promotion: bool) -> float:
    """Return the seconds for which a voter must have been among the `nearer_voters`. `now` is the Unix time.

    `follows_promotion`: the last promotion has ended while this node was the leader.
    """
    attempts = _recent_attempts(seen.metadata, now)
    if follows_promotion and not attempts:
        wait = WAIT_AFTER_PROMOTION
    else:
        wait = min(MAX_WAIT, USUAL_WAIT * _WAIT_FACTOR ** min(max(0, attempts - 1), 3))
    is_repairing = any(poll.current is not None and poll.current.unfinished for poll in seen.polls.values())
    return max(wait, _REPAIR_WAIT) if is_repairing else wait


def with_attempt(metadata: Metadata, now: float) -> LeaderMoves:
    """Return the record of the moves, with one more attempt at the Unix time `now`."""
    return LeaderMoves(metadata.promotion_count, _recent_attempts(metadata, now) + 1, int(now))


def _recent_attempts(metadata: Metadata, now: float) -> int:
    moves = metadata.leader_moves
    if moves is None or moves.promotion != metadata.promotion_count or now - moves.time > _FORGET_AFTER:
        return 0
    return moves.attempts
