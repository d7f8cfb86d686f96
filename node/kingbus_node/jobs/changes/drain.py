"""Drains a server with the DBA's login, for when the leader cannot do it.

To drain a server is to mark and fence it before it stops, after a switchover if it is the source. The CLI calls this
module if failover is off, or if the cluster does not respond or sends a 5xx status.
"""

import contextlib
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Literal

from kingbus_node.api.connection import AdminError
from kingbus_node.api.failover import Primary
from kingbus_node.config.loader import ConfigError
from kingbus_node.dbserver.dba.drain import DirectDrain
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.errors import ServerError
from kingbus_node.jobs.context import JobContext
from kingbus_node.util.addresses import Address
from kingbus_node.util.problems import Message, Text


@dataclass(frozen=True, slots=True)
class DirectDrainRequest:
    server: Address
    undo: bool
    wait: float  # seconds that a leader which has not responded gets for a switchover
    primary: Primary | None  # the cluster's view, if it has given one
    failure: Text  # the error if the cluster has not responded, or the leader has failed to drain the server; else ''


@dataclass(frozen=True, slots=True)
class DirectDrainResult:
    """The same fields as in the leader's `DrainResult`."""

    server: str
    state: Literal["drained", "stopped", "undone"]
    source: str | None = None  # after a switchover
    closed_seconds: float | None = None
    warnings: Sequence[Text] = ()


def drain_directly(context: JobContext, request: DirectDrainRequest) -> DirectDrainResult:
    """Fence the server, or undo that. Raises OperationError."""
    server = str(request.server)
    primary = request.primary
    is_managed = primary is not None and primary.managed
    is_off = primary is not None and not primary.managed
    is_source = primary is not None and primary.server == server
    _refuse_external(context, request.server, is_source=is_source)
    why = request.failure or "failover is off"
    result = DirectDrainResult(server, "drained", warnings=[Message("the cluster could not do this: ", why)])
    try:
        direct = DirectDrain(context.login, request.server)
        if request.undo:
            # With failover, the fence of a replica is left to the leader.
            direct.undo(unfence=is_off or is_source)
            return replace(result, state="undone")
        # After a failed request, a leader may still notice the drain and switch over. Otherwise none will.
        direct.drain(request.wait if request.failure else 0)
    except (ServerError, OperationError) as error:
        # A refused connection counts as a server that has already stopped, but only if the leader has failed to drain
        # it too. Otherwise the cause could be a wrong address or this machine's firewall.
        if not request.undo and is_managed and isinstance(error.__cause__, ConnectionRefusedError):
            return replace(result, state="stopped")
        outcome = "may still be drained" if request.undo else "is not fenced"
        cause = Message(error, "\nThe cluster could not do this either: ", why)
        raise OperationError(f"{server} {outcome}", Reason.STATEMENT, cause=cause) from error
    return result


def _refuse_external(context: JobContext, server: Address, *, is_source: bool) -> None:
    """Refuse a standby's source, as far as the cluster or its directory tells. A drain must not depend on either."""
    is_external = False
    with contextlib.suppress(AdminError):
        is_external = is_source and context.client.status(local=True).is_standby
    with contextlib.suppress(OperationError, ConfigError, OSError):
        settings = context.cluster.source_settings()
        is_external |= settings is not None and server in settings.standby.endpoints
    if is_external:
        raise OperationError(
            f"{server} is the external source of a standby, which Kingbus never changes",
            Reason.IN_USE,
            advice="Name one of the cluster's own servers",
        )
