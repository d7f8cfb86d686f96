"""Reports the state of each managed server, and the next step for a source that has failed."""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import Final, Literal

from kingbus_node.binlog.constants import Flavor
from kingbus_node.failover.monitor import LastPoll
from kingbus_node.failover.protection import why_no_failover, why_not_replica
from kingbus_node.failover.topology import Topology
from kingbus_node.source.metadata import source_identity
from kingbus_node.source.status import SourceState, SourceStatus
from kingbus_node.util.addresses import Address

_OVERDUE: Final = 3.0
"""Seconds without an answer after which a server, which is polled every second, has missed a poll."""

ServerState = Literal["up", "detached", "down", "refused", "unknown"]


@dataclass(frozen=True, slots=True)
class ServerHealth:
    """The state of a managed server."""

    server: str
    role: Literal["source", "former source", "candidate"]
    state: ServerState
    error: str = ""
    errant_gtids: str = ""
    obstacle: str = ""


@dataclass(frozen=True, slots=True)
class NextFailover:
    """The next step for a source that has failed."""

    state: Literal["waiting", "running", "blocked"]
    text: str
    seconds: float | None = None
    reason: str = ""


def server_health(topology: Topology) -> list[ServerHealth]:
    """Return the state of each managed server; an empty list while this node does not poll them."""
    polls = topology.polls
    source = topology.source()  # after the polls: a new source's own commits must not count as errant
    obstacles = {candidate.server: candidate.reasons[0] for candidate in topology.candidates() if candidate.reasons}
    return [_server_health(topology, at, poll, source, obstacles.get(str(at), "")) for at, poll in polls.items()]


def _server_health(
    topology: Topology, endpoint: Address, poll: LastPoll, source: Address, obstacle: str
) -> ServerHealth:
    name, status, state = str(endpoint), poll.current, topology.state
    is_former = any(known.address == name for known in state.metadata.known_sources.values())
    role: Literal["source", "former source", "candidate"] = (
        "source" if endpoint == source else "former source" if is_former else "candidate"
    )
    if poll.failed:
        return ServerHealth(name, role, "refused" if poll.refused else "down", str(poll.error))
    if poll.is_stale:
        return ServerHealth(name, role, "down", f"{name} has not answered for {poll.age:.0f} s")
    if status is None:
        return ServerHealth(name, role, "unknown")
    if endpoint == source:
        return ServerHealth(name, role, "up")
    if status.identity == source_identity(state):  # it may be the source under another name
        return ServerHealth(name, role, "up", obstacle=obstacle)
    is_comparable = status.flavor is state.flavor
    errant = topology.errant_gtids(status) if is_comparable else ""
    if status.upstream is not None:
        return ServerHealth(name, role, "up", errant_gtids=errant, obstacle=obstacle)
    refusal = why_not_replica(endpoint, status, state) if is_comparable else None
    refusal = topology.why_filtered(endpoint, status) or refusal
    return ServerHealth(name, role, "detached", errant_gtids=errant, obstacle=refusal or "")


def next_failover(topology: Topology, reader: SourceStatus, voters: int, refusal: str | None) -> NextFailover | None:
    """Return what will happen to a failing source; None if it works, or if it is left to an administrator.
    `refusal`: why the last attempt to start an automatic failover gave up.
    """
    source, failover = topology.source(), topology.config.source.failover
    poll = topology.polls.get(source, LastPoll())
    is_silent = source in topology.polls and (poll.failed or poll.age > _OVERDUE)
    if not topology.is_managed or not (is_silent or reader.error is not None):
        return None
    promotion = topology.metadata.promotion
    if promotion is not None and not (is_silent and promotion.to == str(source)):  # a new source may fail, too
        how = " automatically" if promotion.automatic else ""
        return NextFailover("running", f"Kingbus is promoting {promotion.to}{how}")
    if failover.mode != "automatic":
        return None
    why, advice = (refusal, "") if refusal else _obstacle(topology, voters)
    if why:
        why = f"{why}. {advice}" if advice and is_silent else why  # do not advise replacing a source that answers
        return NextFailover("blocked", f"Kingbus will not fail over automatically: {why}", reason=why)
    will = "Kingbus will fail over automatically"
    if reader.state is SourceState.CONNECTED:
        return NextFailover("waiting", f"{will} if the binlog connection to the source fails too")
    if not is_silent:
        return NextFailover("waiting", f"{will} if the source answers no poll for {failover.after:g} s")
    left = max(0.0, failover.after - poll.age)
    when = f"in {math.ceil(left)} s" if left else "now"
    return NextFailover("waiting", f"{will} {when}, unless a node or the candidate reaches the source", round(left, 1))


def _obstacle(topology: Topology, voters: int) -> tuple[str, str]:
    """Return why `TopologyReconciler.fail_over_if_down` will refuse, as far as that is known before it tries, and what
    to do instead. Either may be empty.
    """
    if topology.state.flavor is Flavor.MARIADB:
        return "that needs MySQL", "Run `kingbus source promote`"
    if why := why_no_failover(topology.state):
        return why, ""
    if voters < 2:
        return "a single node cannot tell a failed source from a failed network", "Run `kingbus source promote`"
    if not topology.is_protected():
        return "the source was not protected", "To fail over anyway, run `kingbus source promote --accept-loss`"
    is_known = all(poll.failed or poll.is_stale or poll.current is not None for poll in topology.polls.values())
    has_candidate = any(candidate.able for candidate in topology.candidates()) or topology.awaits_repointing()
    if topology.polls and is_known and not has_candidate:
        return "no candidate can be promoted", ""
    return "", ""
