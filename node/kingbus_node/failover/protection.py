"""Pure functions that decide from the polls whether the source is protected.

There are two separate conditions. Every commit that a client saw succeed must be in the log: the source needs semi-sync
without a timeout, and no other replica that acknowledges. And some candidate must be ready for promotion.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final, Literal

from kingbus_node.binlog.constants import Flavor
from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.failover.monitor import LastPoll
from kingbus_node.failover.server.status import BEGINS_CLOSED, AccessMode, ServerStatus, Upstream
from kingbus_node.source.metadata import never_logged
from kingbus_node.store.state import KEY_CLUSTER_UUID, LogState
from kingbus_node.util.addresses import Address

State = Literal["off", "protected", "unprotected"]

NOT_YET: Final = "this leader has not looked at the servers yet"
"""A transient reason. Other nodes compare this text, so it must not change."""

WAS_PROTECTED: Final = "the source was protected when it was last seen, so a failover loses no acknowledged commit"

COMMITS_WAIT: Final = (
    "commits are waiting on the source for an acknowledgement (docs/operations.md#kingbussourcecommitswaiting)"
)

WRITABLE: Final = "is writable, but is not the source: SET GLOBAL read_only = ON"
"""Writes to a candidate would be errant transactions, which block its promotion."""

KEY_SERVER_IDS: Final = "server_ids"
"""For the server_id of each past or present source: its `ServerStatus.identity` and address."""
KEY_STARTS_FENCED: Final = "begin_closed"
"""Servers that were seen to start fenced, before their access mode was changed."""
KEY_BOOTS: Final = "unproven_boots"
"""For each server with a `ServerStatus.unproven_boot`: that time, and whether it then ignored its persisted settings."""
KEY_SKIPPED: Final = "lack"
"""MariaDB servers that have run with the source's server_id, and so have permanently skipped its transactions."""


@dataclass(frozen=True, slots=True)
class Protection:
    """Whether the source could fail now without losing a commit that a client saw succeed, and be replaced quickly.

    ``state``: ``off`` if ``source.failover`` is not configured, so that Kingbus does not poll the servers.
    ``reasons``: why the source is not protected.
    """

    state: State
    reasons: Sequence[str] = ()


@dataclass(frozen=True, slots=True)
class Candidate:
    """A server that is configured as a possible next source.

    ``reasons``: why it cannot be promoted now. ``able`` is true if there are none.
    ``door``: its access mode: closed (fenced), readable (read-only) or open (writable); null if it is unreachable.
    """

    server: str
    able: bool
    reasons: Sequence[str]
    door: str | None = None


def candidate_problems(
    endpoint: Address, poll: LastPoll, state: LogState, behind: ExecutedSet | None, server_id: int
) -> Iterator[str]:
    """Yield why a server cannot be promoted. `behind`: the log's earlier GTIDs. `server_id`: as replicas see it."""
    status = poll.present
    if status is None:
        yield f"cannot be polled: {poll.error}" if poll.failed else poll.error or "is not responding"
        return
    yield from filter(None, (*status.unfit, *status.readers, status.backup))
    if opens := why_open(endpoint, status, state):
        yield opens
    if str(endpoint) in listed(state, KEY_SKIPPED):
        yield (
            "has run with the source's server_id, and so has skipped the source's transactions: rebuild it, then run "
            f"`kingbus source rejoin {endpoint}`"
        )
    if lost := why_not_replica(status, state):
        yield lost
        return
    if status.upstream is not None or (state.executed is not None and status.lacking(state.executed)):
        yield from _replication(status, state, server_id)
    if status.access_mode is AccessMode.OPEN:
        yield WRITABLE
    ours = state.executed
    if ours is None:
        return
    if own := status.own(ours, never_logged(state)):
        yield f"has errant transactions: {own}"
    elif behind and status.lacking(behind):
        yield "is behind the cluster by more than 10 s"


def why_not_replica(status: ServerStatus, state: LogState) -> str | None:
    """Return why a server cannot be a replica, if so. A replica silently skips events with its own server_id."""
    sources = state.metadata.get(KEY_SERVER_IDS)
    known = sources.get(status.server_id) if isinstance(sources, dict) else None
    former = known[0] if isinstance(known, list) else None
    if former is not None and former != status.identity:
        return (
            f"has the same server_id {status.server_id} as a former source ({former}), and would silently skip that "
            "server's transactions. Give it another server_id and rebuild it"
        )
    if state.executed is not None and (lost := status.forgotten(state.executed)):
        return (
            f"has lost transactions that it wrote itself, and would skip them as a replica: {lost}. Give it another "
            "server_id and rebuild it"
        )
    return None


def why_open(endpoint: Address, status: ServerStatus, state: LogState) -> str | None:
    """Return why a server might restart unfenced after a crash, and show clients unacknowledged commits."""
    if ignores_persisted_settings(endpoint, status, state):
        return "restarted writable, because it ignores mysqld-auto.cnf: restart it without --no-defaults"
    if status.begins_closed or (status.begins_closed is None and str(endpoint) in listed(state, KEY_STARTS_FENCED)):
        return None
    verb = "may" if status.begins_closed is None else "would"
    return f"{verb} start unfenced after a crash: {BEGINS_CLOSED[status.flavor]}"


def ignores_persisted_settings(endpoint: Address, status: ServerStatus, state: LogState) -> bool:
    """Return whether a MySQL has come up unfenced from a restart, although its persisted settings fence it."""
    boots = state.metadata.get(KEY_BOOTS)
    match boots.get(str(endpoint)) if isinstance(boots, dict) else None:
        case [int(boot), bool(ignored)] if status.unproven_boot is not None and status.begins_closed:
            if is_same_boot(boot, status.unproven_boot) or status.touched:
                return ignored
            return status.access_mode is not AccessMode.CLOSED
        case _:
            return False


def is_same_boot(boot: int, other: int) -> bool:
    """Return whether two values of `ServerStatus.unproven_boot` are equal within their rounding and the time of a poll."""
    return abs(boot - other) <= 2


def listed(state: LogState, name: str) -> list[str]:
    value = state.metadata.get(name)
    return [str(item) for item in value] if isinstance(value, list) else []


def _replication(status: ServerStatus, state: LogState, server_id: int) -> Iterator[str]:
    upstream = status.upstream
    if upstream is None:
        yield "does not replicate from this cluster: make it a replica with `kingbus source rejoin`"
        return
    if not is_ours(upstream, state, server_id):
        yield f"replicates from {upstream.host}:{upstream.port}, which is not this cluster"
    if upstream.problem:
        yield upstream.problem


def is_ours(upstream: Upstream, state: LogState, server_id: int) -> bool:
    """Return whether `upstream` is this cluster, or is unidentified. `server_id` is the one that replicas see."""
    if state.flavor is Flavor.MARIADB:
        return upstream.server_id in (0, server_id)
    return upstream.uuid in ("", state.metadata.get(KEY_CLUSTER_UUID))


def source_problems(source: Address, poll: LastPoll, state: LogState) -> Iterator[str]:
    """Yield why clients may see commits that exist only on the source, and the source's other problems."""
    status = poll.present
    if status is None:
        yield f"cannot poll {source} with the admin account: {poll.error or 'it responds too slowly'}"
        return
    for problem in filter(None, dict.fromkeys((*status.lapses, *status.unfit, why_open(source, status, state)))):
        yield f"{source} {problem}"


def unprotected_reasons(
    source: Address, servers: Mapping[Address, LastPoll], candidates: Sequence[Candidate], state: LogState
) -> Iterator[str]:
    yield from source_problems(source, servers.get(source, LastPoll()), state)
    if not candidates:
        yield "no candidate can be promoted: add one to source.failover.candidates"
    elif not any(c.able for c in candidates):
        reasons = "; ".join(f"{c.server} {c.reasons[0]}" for c in candidates)
        yield f"no candidate can be promoted: {reasons}"
