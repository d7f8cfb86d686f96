"""The Raft loop's periodic adjustments to the core: its election timeout, its suspension, and the members' names."""

import logging
from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import Final

from kingbus_node.cluster.transport.hello import Hello
from kingbus_node.cluster.transport.links import Link
from kingbus_node.raft.core import Raft
from kingbus_node.raft.errors import ChangeRefusedError

logger = logging.getLogger(__name__)

HEARTBEATS: Final = 8
"""Heartbeats per configured election timeout."""
ROUND_TRIPS: Final = 10
"""The minimum election timeout, in round trips to a majority. A vote takes one, and a lost packet a few."""
MAX_SCALING: Final = 20
"""The maximum election timeout, as a multiple of the configured one."""


def scale_timeout(raft: Raft, links: Mapping[str, Link], base: float) -> None:
    """Scale the configured election timeout `base` with the round trip to a majority and to the leader.

    The heartbeat interval stays the same, because heartbeats renew the read lease, which does not grow.
    """
    trips = {address: link.round_trip for address, link in links.items() if link.round_trip is not None}
    trips[raft.address] = 0.0
    voters = [trips[v] for v in raft.configuration.voters if v in trips]
    scaled = election_timeout(base, voters, raft.configuration.quorum, trips.get(raft.leader or "", 0.0))
    raft.settings.election_timeout, raft.settings.heartbeats = scaled, round(HEARTBEATS * scaled / base)


def election_timeout(base: float, round_trips: Iterable[float], quorum: int, to_leader: float) -> float:
    """Return the election timeout in seconds, between `base` and `MAX_SCALING` times that.

    It covers `ROUND_TRIPS` round trips to a majority or to the leader, whichever is longer. `round_trips` has those of
    the voters that are known, with 0 for this node.
    """
    nearest = sorted(round_trips)[:quorum]
    needed = max([to_leader, *nearest[-1:]])
    return min(max(base, ROUND_TRIPS * needed), base * MAX_SCALING)


def suspend(raft: Raft, reason: str | None, now: float, *, requested: bool) -> None:
    """Keep this node from leading for `reason`, or lift its suspension with None. A `requested` one is no fault."""
    if (reason is None) != (raft.suspended is None):
        level = logging.WARNING if reason and not requested else logging.INFO
        logger.log(level, "this node %s", f"cannot be leader: {reason}" if reason else "can be leader again")
    raft.suspend(reason, now)


def record_names(raft: Raft, greetings: Mapping[str, Hello], own: tuple[str, int], now: float) -> None:
    """On the leader, write the name and priority from each member's greeting, and its `own`, into the configuration.

    A witness stays one unless its own settings give it a priority. A cluster that has only ever had one member records
    nothing, so that the member can still change its address.
    """
    leadership = raft.leadership
    members = raft.configuration.members
    if leadership is None or not leadership.ready or raft.configuration_index > raft.commit_index:
        return
    if len(members) == 1 and not raft.configuration_index:
        return
    reported = {address: (hello.name, hello.priority) for address, hello in greetings.items()} | {raft.address: own}
    wanted = raft.configuration
    for member in members:
        if member.address in reported:
            name, priority = reported[member.address]
            wanted = wanted.with_member(replace(member, name=name, priority=priority or min(member.priority, 0)))
    if wanted != raft.configuration:
        try:
            raft.propose_configuration(wanted, now)
        except ChangeRefusedError as error:
            logger.debug("cannot record member names and priorities yet: %s", error)
