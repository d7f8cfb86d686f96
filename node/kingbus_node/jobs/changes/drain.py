"""Drains a server with the DBA's login, for when the leader cannot do it."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Literal

from kingbus_node.api.client import AdminClient
from kingbus_node.api.connection import AdminError
from kingbus_node.api.failover import Primary
from kingbus_node.dbserver.dba.drain import DirectDrain
from kingbus_node.dbserver.dba.errors import OperationError
from kingbus_node.dbserver.errors import ServerError
from kingbus_node.jobs.context import JobContext
from kingbus_node.util.addresses import Address


@dataclass(frozen=True, slots=True)
class DirectDrainRequest:
    server: Address
    undo: bool
    wait: float  # seconds that a leader which has not responded gets for a switchover
    primary: Primary | None  # the cluster's view, if it has given one
    failure: str  # the error, if the cluster has not responded or the leader has failed to drain the server


@dataclass(frozen=True, slots=True)
class DirectDrainResult:
    """The same fields as in the leader's `DrainResult`."""

    server: str
    state: Literal["drained", "stopped", "undone"]
    source: str | None = None  # after a switchover
    closed_seconds: float | None = None
    warnings: Sequence[str] = ()


def drain_directly(context: JobContext, request: DirectDrainRequest) -> DirectDrainResult:
    """Fence the server, or undo that. Raises OperationError."""
    server = str(request.server)
    primary = request.primary
    is_source = primary is not None and primary.server == server
    is_managed = primary is not None and bool(primary.managed)
    is_off = primary is not None and not is_managed and (primary.managed is False or primary.protected.state == "off")
    why = request.failure or (
        "failover is off" if is_off else "a node runs an earlier release, which may unfence the server"
    )
    result = DirectDrainResult(server, "drained", warnings=[f"the cluster could not do this: {why}"])
    try:
        direct = DirectDrain(context.login, request.server)
        if request.undo:
            direct.undo(unfence=is_off or is_source)  # any leader unfences a replica
            return replace(result, state="undone")
        if primary is not None and is_source and not is_off and not is_managed:
            result = _switch_over(context.client, primary, result)
        direct.drain(request.wait if request.failure else 0)
    except (ServerError, OperationError) as error:
        # The leader cannot reach it either, so this is not a wrong address or this machine's firewall.
        if not request.undo and is_managed and isinstance(error.__cause__, ConnectionRefusedError):
            return replace(result, state="stopped")
        outcome = "may still be drained" if request.undo else "is not fenced"
        raise OperationError(f"{server} {outcome}: {error}\nThe cluster could not do this either: {why}") from error
    return result


def _switch_over(client: AdminClient, primary: Primary, result: DirectDrainResult) -> DirectDrainResult:
    """Ask a leader that knows no drains for a switchover, and add the outcome to `result`."""
    if (target := next((one.server for one in primary.candidates if one.able), None)) is None:
        return result
    try:
        promoted = client.promote(target)
    except AdminError as error:
        return replace(result, warnings=[*result.warnings, f"the switchover failed: {error}"])
    return replace(result, source=promoted.to, closed_seconds=promoted.closed_seconds)
