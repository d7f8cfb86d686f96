"""A source's semi-sync that other replicas serve. Another system may promote one of them, and relies on that replica
having every commit, so the cluster must not acknowledge in its place.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from kingbus_node.config.schema import SourceSettings
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.session import variable_name
from kingbus_node.dbserver.facts.semi_sync import SEMI_SYNC
from kingbus_node.prepare.server import Server
from kingbus_node.source.other_replicas import enough_other_replicas, read_semi_sync

_MANUAL: Final = "docs/configuration.md#other-semi-sync-replicas"


def is_on(source: Server) -> bool:
    return source.variables.get(variable_name(source.variables, f"{SEMI_SYNC}enabled")) == "ON"


def is_served_by_others(source: Server, reader: str | None) -> bool:
    """Return whether the source's commits wait for replicas, and would return without the cluster. `reader` is the
    account with which the cluster reads, or None for a cluster that has never run. Raises ServerError.
    """
    return any(user != reader for user in source.readers()) and enough_other_replicas(source.session.connection) > 0


def describe(source: Server, settings: SourceSettings, *, has_others: bool) -> str:
    """Say what a cluster without failover will do on a source that has semi-sync on."""
    if not has_others:
        if not settings.semi_sync:
            return f"{source.address} has semi-sync on. The cluster will not acknowledge: source.semi_sync is false."
        return (
            f"{source.address} has semi-sync on, and the cluster will acknowledge its commits. If another system's "
            f"failover relies on replicas that are away now, set source.semi_sync to false: see {_MANUAL}."
        )
    others = f"{source.address} has other semi-sync replicas, on which another system's failover may rely"
    if settings.semi_sync and settings.acknowledge == "always":
        return f"{others}. With source.acknowledge: always, a commit can succeed that none of them has: see {_MANUAL}."
    setting = "" if settings.semi_sync else " (source.semi_sync is false)"
    return f"{others}, so the cluster will not acknowledge its commits{setting}. See {_MANUAL}."


def refuse_takeover(source: Server, candidates: Sequence[Server], reader: str | None) -> None:
    """Raise OperationError if failover would take semi-sync away from other replicas, be they candidates or too few.
    For `reader`, see `is_served_by_others`. Raises ServerError.
    """
    if not is_on(source):
        return
    readers = source.readers()
    others = [user for user in readers if user != reader]
    # The source only counts its semi-sync dumps, and that of a cluster of an earlier release looks like any other.
    asynchronous = [one for one in candidates if one.replicates_from(source) and _is_asynchronous(one)]
    has_more_clients = read_semi_sync(source.session.connection).clients > len(readers) - len(others)
    if has_more_clients or (len(others) > len(asynchronous) and is_served_by_others(source, reader)):
        enabled = variable_name(source.variables, f"{SEMI_SYNC}enabled")
        raise OperationError(
            f"{source.address} has semi-sync replicas, on which another system's failover may rely. With failover, "
            "Kingbus would acknowledge commits in their place, so nothing was changed. Leave out --candidate; or turn "
            f"the other system off, run SET GLOBAL {enabled} = OFF there, and run this again",
            Reason.IN_USE,
        )


def _is_asynchronous(replica: Server) -> bool:
    """Return whether a replica is connected, and does not acknowledge."""
    enabled = replica.variables.get(variable_name(replica.variables, "rpl_semi_sync_replica_enabled"))
    return replica.channels[0].connected and enabled != "ON"
