"""Whether the source may be lost without a loss: what its servers say, weighed. Pure.

Two questions are apart. *Is a transaction here whose commit a client has seen?* That depends on the source alone: on
semi-sync that never gives up, and on nobody else who acknowledges. *Can another server go on?* That is about them.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final, Literal

from kingbus_node.binlog.constants import Flavor
from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.config import Address
from kingbus_node.leader.watching import Seen
from kingbus_node.source.managed import BEGINS_CLOSED, Door, Look, Upstream
from kingbus_node.source.resume import never_logged
from kingbus_node.store.state import FACT_CLUSTER_UUID, LogState

State = Literal["off", "protected", "unprotected"]

NOT_YET: Final = "this leader has not looked at the servers yet"
"""A reason that goes by itself."""

COMMITS_WAIT: Final = (
    "commits are waiting on the source for an acknowledgement (docs/operations.md#kingbussourcecommitswaiting)"
)

WRITABLE: Final = "can be written to, though it is not the source: SET GLOBAL read_only = ON"
"""What only it has keeps a server from becoming the source."""

FACT_SERVER_IDS: Final = "server_ids"
"""Of all that were the source: whose they are, as `Look.identity`, and where."""
FACT_BEGIN_CLOSED: Final = "begin_closed"
"""Servers that were seen to begin closed, before anybody touched them."""
FACT_BOOTS: Final = "unproven_boots"
"""For each server with a `Look.unproven_boot`: that time, and whether it then ignored its persisted settings."""
FACT_LACK: Final = "lack"
"""MariaDB servers that have run with the source's server_id: what it wrote then they have left out for good."""


@dataclass(frozen=True, slots=True)
class Protection:
    """Whether the source's end would cost nothing: no transaction whose commit a client has seen, and no long wait for
    another source. ``reasons``: why not; ``off``: Kingbus does not look (``source.failover``).
    """

    state: State
    reasons: Sequence[str] = ()


@dataclass(frozen=True, slots=True)
class Candidate:
    """A server that may take the source's place. ``reasons``: why not now. ``door``: closed, readable (its clients
    can't write) or open; null while it does not answer.
    """

    server: str
    able: bool
    reasons: Sequence[str]
    door: str | None = None


def troubles_of_candidate(
    endpoint: Address, seen: Seen, state: LogState, behind: ExecutedSet | None, server_id: int
) -> Iterator[str]:
    """Why a server can't take the source's place now. `behind`: what the log held a while ago. `server_id`: that
    replicas see.
    """
    look = seen.present
    if look is None:
        yield seen.error or "it does not answer"
        return
    yield from filter(None, (*look.unfit, *look.readers, look.backup))
    if opens := why_open(endpoint, look, state):
        yield opens
    if str(endpoint) in listed(state, FACT_LACK):
        yield (
            "has run with the source's server_id, and so has left out what that has written: make it anew, and then "
            f"`kingbus source readmit {endpoint}`"
        )
    if lost := why_not_replica(look, state):
        yield lost
        return
    if look.upstream is not None or (state.executed is not None and look.lacking(state.executed)):
        yield from _replication(look, state, server_id)
    if look.door is Door.OPEN:
        yield WRITABLE
    ours = state.executed
    if ours is None:
        return
    if own := look.own(ours, never_logged(state)):
        yield f"has transactions that the cluster does not: {own}"
    elif behind and look.lacking(behind):
        yield "is behind: it has not applied what the cluster held ten seconds ago"


def why_not_replica(look: Look, state: LogState) -> str | None:
    """A replica leaves out whatever has its own server_id, without a word."""
    sources = state.facts.get(FACT_SERVER_IDS)
    known = sources.get(look.server_id) if isinstance(sources, dict) else None
    former = known[0] if isinstance(known, list) else None
    if former is not None and former != look.identity:
        return (
            f"has server_id {look.server_id}, as a former source had ({former}): whatever that has written would be "
            "left out without a word. Give it another server_id, and make it anew"
        )
    if state.executed is not None and (lost := look.forgotten(state.executed)):
        return (
            f"has lost transactions that it has written itself, and would not take them back: {lost}. Give it another "
            "server_id, and make it anew"
        )
    return None


def why_open(endpoint: Address, look: Look, state: LogState) -> str | None:
    """Why a server might let clients see what nobody has acknowledged, after a crash."""
    if ignores_persisted_settings(endpoint, look, state):
        return "restarted writable, because it ignores mysqld-auto.cnf: restart it without --no-defaults"
    if look.begins_closed or (look.begins_closed is None and str(endpoint) in listed(state, FACT_BEGIN_CLOSED)):
        return None
    return f"{'may' if look.begins_closed is None else 'would'} start open after a crash: {BEGINS_CLOSED[look.flavor]}"


def ignores_persisted_settings(endpoint: Address, look: Look, state: LogState) -> bool:
    """Return whether a MySQL has come up unfenced from a restart, although its persisted settings fence it."""
    boots = state.facts.get(FACT_BOOTS)
    match boots.get(str(endpoint)) if isinstance(boots, dict) else None:
        case [int(boot), bool(ignored)] if look.unproven_boot is not None and look.begins_closed:
            if is_same_boot(boot, look.unproven_boot) or look.touched:
                return ignored
            return look.door is not Door.CLOSED
        case _:
            return False


def is_same_boot(one: int, other: int) -> bool:
    """Return whether two values of `Look.unproven_boot` are equal within their rounding and the time of a poll."""
    return abs(one - other) <= 2


def listed(state: LogState, name: str) -> list[str]:
    """A fact that is a list of servers."""
    found = state.facts.get(name)
    return [str(one) for one in found] if isinstance(found, list) else []


def _replication(look: Look, state: LogState, server_id: int) -> Iterator[str]:
    upstream = look.upstream
    if upstream is None:
        yield "does not replicate from this cluster: kingbus source readmit makes it a replica"
        return
    if not is_ours(upstream, state, server_id):
        yield f"replicates from {upstream.host}:{upstream.port}, which is not this cluster"
    if upstream.trouble:
        yield upstream.trouble


def is_ours(upstream: Upstream, state: LogState, server_id: int) -> bool:
    """Whether it is this cluster that a server replicates from, whose replicas see `server_id`."""
    if state.flavor is Flavor.MARIADB:
        return upstream.server_id in (0, server_id)
    return upstream.uuid in ("", state.facts.get(FACT_CLUSTER_UUID))


def troubles_of_source(source: Address, seen: Seen, state: LogState) -> Iterator[str]:
    """Why clients of the source may be told of commits that only it has, and what else is wrong with it."""
    look = seen.present
    if look is None:
        yield f"{source} does not answer the administrator: {seen.error or 'it is slow'}"
        return
    for trouble in filter(None, dict.fromkeys((*look.lapses, *look.unfit, why_open(source, look, state)))):
        yield f"{source} {trouble}"


def troubles(
    source: Address, servers: Mapping[Address, Seen], candidates: Sequence[Candidate], state: LogState
) -> Iterator[str]:
    """All reasons why the source is not protected."""
    yield from troubles_of_source(source, servers.get(source, Seen()), state)
    if not candidates:
        yield "no other server can take its place: name some as source.failover.candidates"
    elif not any(one.able for one in candidates):
        told = "; ".join(f"{one.server} {one.reasons[0]}" for one in candidates)
        yield f"no other server can take its place: {told}"
