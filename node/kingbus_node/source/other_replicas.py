"""Decides whether Kingbus leaves semi-sync acknowledgements to the source's other replicas.

A source counts any reader's acknowledgement. A system that waits for a replica's, and then promotes a replica, would
lose the commits that only Kingbus has acknowledged. So, unless its own failover is on, Kingbus stops acknowledging once
the other replicas alone satisfy the source. The log remembers that (`Metadata.other_acknowledgers`), because those
replicas are away just when it matters: while the other system fences or replaces the source.

The source counts its semi-sync dumps, but does not tell this account whose they are. A dump of Kingbus can outlast its
reader by hours, and to take it for another replica would make commits hang. So each one holds a named lock, which needs
no privilege and ends with the session. The dumps of earlier releases hold none: while one of those may be left, no dump
of the same account counts as another replica.
"""

from __future__ import annotations

import logging
from dataclasses import dataclass, replace
from typing import Final

from kingbus_node.config.schema import SourceSettings
from kingbus_node.dbserver.client.connection import ServerConnection
from kingbus_node.dbserver.errors import QueryError
from kingbus_node.source.checks import SourceInfo, escaped
from kingbus_node.store.metadata import Changes, Metadata
from kingbus_node.util.addresses import Address

logger = logging.getLogger(__name__)

HOW_TO_ACKNOWLEDGE_AGAIN: Final = (
    "If no other system fails this source over, run `kingbus source set --forget-other-replicas`, or set "
    "source.acknowledge to always"
)
_SHARED: Final = "auto"
"""Names the locks of all clusters that may stop acknowledging. Two of them must not leave it to each other."""
_LOCKS: Final = 32
_DUMPS_OF_THIS_ACCOUNT: Final = (
    "SELECT COUNT(*) FROM information_schema.PROCESSLIST "
    "WHERE COMMAND LIKE 'Binlog Dump%' AND USER = SUBSTRING_INDEX(USER(), '@', 1)"
)


@dataclass(frozen=True, slots=True)
class SemiSync:
    """One observation of a source's semi-sync."""

    needed: int = 0  # acknowledgements for each commit; 0 if semi-sync is off
    clients: int = 0  # semi-sync dumps, including those of Kingbus
    commits_wait: bool = False

    @property
    def shortfall(self) -> int:
        """How many more semi-sync replicas the source needs."""
        return max(0, self.needed - self.clients)


def read_semi_sync(connection: ServerConnection) -> SemiSync:
    """Observe the source's semi-sync. A server that cannot show it, such as a Kingbus node, never waits."""
    try:
        variables = _show_semi_sync(connection, "VARIABLES")
        status = _show_semi_sync(connection, "STATUS") if variables.get("enabled") == "ON" else {}
    except QueryError as error:
        logger.debug("source %s: cannot read its semi-sync state: %s", connection.endpoint, error)
        return SemiSync()
    if "clients" not in status:
        return SemiSync()
    # MariaDB has no such variable, and waits for one replica.
    needed = variables.get("wait_for_replica_count") or variables.get("wait_for_slave_count") or 1
    return SemiSync(int(needed), int(status["clients"]), int(status.get("wait_sessions", 0)) > 0)


def _show_semi_sync(connection: ServerConnection, what: str) -> dict[str, str]:
    """Return the source-side variables or status, by the part of the name that both of MySQL's plugins share."""
    rows = connection.query(f"SHOW GLOBAL {what} LIKE 'rpl_semi_sync_%'")
    names = ((str(name).lower().replace("_master_", "_source_"), value or "") for name, value in rows)
    return {name.removeprefix("rpl_semi_sync_source_"): value for name, value in names}


def enough_other_replicas(connection: ServerConnection, cluster_uuid: str = "", *, all_marked: bool = False) -> int:
    """Return the number of the source's other semi-sync replicas if they alone satisfy it, and otherwise 0.

    `connection` must use the nodes' account. `all_marked`: each dump of the cluster holds a lock. Raises ServerError.
    """
    try:
        # A dump holds its lock for longer than the source counts it. Look before and after, as one may begin or end.
        own = _own_dumps(connection, cluster_uuid, all_marked=all_marked)
        source = read_semi_sync(connection)
        if not 0 < source.needed <= source.clients - own:
            return 0
        others = source.clients - max(own, _own_dumps(connection, cluster_uuid, all_marked=all_marked))
    except QueryError as error:
        logger.warning("source %s: cannot count its other semi-sync replicas: %s", connection.endpoint, error)
        return 0
    return others if others >= source.needed else 0


def _own_dumps(connection: ServerConnection, cluster_uuid: str, *, all_marked: bool) -> int:
    """Return how many dumps may be those of Kingbus. A lock of `connection` itself has no dump yet."""
    names = [*_lock_names(_SHARED), *(_lock_names(cluster_uuid) if cluster_uuid else ())]
    held = " + ".join(f"IFNULL(IS_USED_LOCK({name}) <> CONNECTION_ID(), 0)" for name in names)
    marked = int(connection.query(f"SELECT {held}")[0][0] or 0)
    return marked if all_marked else max(marked, int(connection.query(_DUMPS_OF_THIS_ACCOUNT)[0][0] or 0))


def _lock_names(group: str) -> list[str]:
    return [f"'kingbus.dump.{escaped(group)}.{number}'" for number in range(_LOCKS)]


def _mark(connection: ServerConnection, group: str) -> str | None:
    """Take the first free lock of `group`, and return its name as SQL; None if there is none, or no named locks."""
    names = _lock_names(group)
    attempts = " ".join(f"WHEN GET_LOCK({name}, 0) THEN {number}" for number, name in enumerate(names))
    try:
        taken = connection.query(f"SELECT CASE {attempts} END")[0][0]
    except QueryError as error:  # Galera may refuse them
        logger.debug("source %s: cannot take a named lock: %s", connection.endpoint, error)
        return None
    return None if taken is None else names[int(taken)]


def may_stop_acknowledging(settings: SourceSettings) -> bool:
    return settings.semi_sync and settings.acknowledge == "auto" and settings.failover.mode == "off"


def settle_semi_sync(
    connection: ServerConnection, info: SourceInfo, settings: SourceSettings, metadata: Metadata, *, all_marked: bool
) -> tuple[SourceInfo, Changes]:
    """Mark a connection that has negotiated semi-sync, or withdraw it if other replicas are to acknowledge.
    Return the connection's properties afterwards, and what the log must remember. Raises ServerError.
    """
    is_optional = may_stop_acknowledging(settings)
    others = metadata.other_acknowledgers if is_optional or not settings.semi_sync else 0
    if info.semi_sync and not info.clusters:  # a Kingbus cluster waits for nobody
        lock = _mark(connection, _SHARED if is_optional else metadata.cluster_uuid)
        info = replace(info, is_marked=lock is not None)
        if is_optional and not others and not info.semi_sync_dormant:
            others = enough_other_replicas(connection, metadata.cluster_uuid, all_marked=all_marked and info.is_marked)
        if others:
            connection.query("SET @rpl_semi_sync_replica = 0, @rpl_semi_sync_slave = 0")
            if lock is not None:
                connection.query(f"DO RELEASE_LOCK({lock})")
            info = replace(info, semi_sync=False, is_marked=False)
            log_not_acknowledging(connection.endpoint, others)
    return info, metadata.difference(Metadata.other_acknowledgers.to(others))


def log_not_acknowledging(endpoint: Address, others: int) -> None:
    logger.warning(
        "source %s: not acknowledging its commits, because another system's failover may rely on its other semi-sync "
        "replicas (%d seen). %s",
        endpoint,
        others,
        HOW_TO_ACKNOWLEDGE_AGAIN,
    )
