"""A source's semi-sync that other replicas serve. Another system may promote one of them, and relies on that replica
having every commit, so the cluster must not acknowledge in its place.
"""

from collections.abc import Sequence
from typing import Final

from kingbus_node.config.schema import SourceSettings
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.facts.semi_sync import SEMI_SYNC, read_semi_sync
from kingbus_node.dbserver.semi_sync_dumps import enough_other_replicas
from kingbus_node.jobs.changes.prepare.server_plan import ServerPlan

_MANUAL: Final = "docs/reference/sources.md#other-semi-sync-replicas"


def is_on(source: ServerPlan) -> bool:
    """Return whether the source has semi-sync enabled."""
    return source.variables.get(f"{SEMI_SYNC}enabled") == "ON"


def is_served_by_others(source: ServerPlan, reader: str | None) -> bool:
    """Return whether the source's commits wait for replicas, and would return without the cluster. `reader` is the
    account with which the cluster reads, or None for a cluster that has never run. Raises ServerError.
    """
    return any(user != reader for user in source.readers()) and enough_other_replicas(source.session.connection) > 0


def describe(source: ServerPlan, settings: SourceSettings, *, has_others: bool) -> str:
    """Say what a cluster without failover will do on a source that has semi-sync on.

    `has_others`: the source has enough other semi-sync replicas to commit without the cluster.
    """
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


def refuse_takeover(source: ServerPlan, candidates: Sequence[ServerPlan], reader: str | None) -> None:
    """Raise OperationError if the source has semi-sync replicas, in whose place failover would acknowledge commits.

    That holds even if they are the candidates, or are too few to satisfy the source. For `reader`, see
    `is_served_by_others`. Raises ServerError.
    """
    if not is_on(source):
        return
    readers = source.readers()
    others = [user for user in readers if user != reader]
    # The source only counts its semi-sync connections. So there are three signs of a semi-sync replica, which the last
    # condition combines.
    replicas = [one for one in candidates if one.replicates_from(source)]
    asynchronous = [one for one in replicas if one.channels[0].connected and not _acknowledges(one)]
    cluster_dumps = len(readers) - len(others)
    # The source has more semi-sync connections than the cluster's account can explain.
    has_more_clients = read_semi_sync(source.session).clients > cluster_dumps
    # A semi-sync replica that is disconnected now is missing from that count.
    has_absent_client = any(_acknowledges(one) and not one.channels[0].connected for one in replicas)
    has_unnamed = len(others) > len(asynchronous)  # some reader is not known to be asynchronous
    if has_more_clients or has_absent_client or (has_unnamed and is_served_by_others(source, reader)):
        enabled = source.variables.own_name(f"{SEMI_SYNC}enabled")
        raise OperationError(
            f"{source.address} has semi-sync replicas, on which another system's failover may rely. With failover, "
            "Kingbus would acknowledge commits in their place, so nothing was changed",
            Reason.IN_USE,
            advice=f"Leave out --candidate; or turn the other system off, run SET GLOBAL {enabled} = OFF there, and "
            "run this again",
        )


def _acknowledges(replica: ServerPlan) -> bool:
    return replica.variables.get("rpl_semi_sync_replica_enabled") == "ON"
