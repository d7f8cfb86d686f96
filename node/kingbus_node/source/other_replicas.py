"""Decides whether Kingbus leaves semi-sync acknowledgements to the source's other replicas.

A source counts any reader's acknowledgement. A system that waits for a replica's, and then promotes a replica, would
lose the commits that only Kingbus has acknowledged. So, unless its own failover is on, Kingbus stops acknowledging once
the other replicas alone satisfy the source. The log remembers that (`Metadata.other_acknowledgers`), because those
replicas are away just when it matters: while the other system fences or replaces the source.
"""

import logging
from dataclasses import replace
from typing import Final

from kingbus_node.config.schema import SourceSettings
from kingbus_node.dbserver.client.connection import ServerConnection
from kingbus_node.dbserver.semi_sync_dumps import (
    SHARED_LOCKS,
    enough_other_replicas,
    mark_dump,
    withdraw_semi_sync,
)
from kingbus_node.source.checks import SourceInfo
from kingbus_node.store.metadata import Changes, Metadata
from kingbus_node.util.addresses import Address
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import suggest

logger = logging.getLogger(__name__)

HOW_TO_ACKNOWLEDGE_AGAIN: Final = Message(
    "If no other system fails this source over, run ",
    suggest("source set --forget-other-replicas"),
    ", or set source.acknowledge to always",
)


def may_stop_acknowledging(settings: SourceSettings) -> bool:
    return settings.semi_sync and settings.acknowledge == "auto" and settings.failover.mode == "off"


def lock_group(settings: SourceSettings, cluster_uuid: str) -> str:
    """Return the group of the locks that mark this cluster's dumps."""
    return SHARED_LOCKS if may_stop_acknowledging(settings) else cluster_uuid


def settle_semi_sync(
    connection: ServerConnection, info: SourceInfo, settings: SourceSettings, metadata: Metadata
) -> tuple[SourceInfo, Changes]:
    """Mark a connection that has negotiated semi-sync, or withdraw it if other replicas are to acknowledge.
    Return the connection's properties afterwards, and what the log must remember. Raises ServerError.
    """
    is_optional = may_stop_acknowledging(settings)
    others = metadata.other_acknowledgers if is_optional or not settings.semi_sync else 0
    if info.semi_sync and not info.clusters:  # a Kingbus cluster waits for nobody
        info = replace(info, lock=mark_dump(connection, lock_group(settings, metadata.cluster_uuid)))
        if is_optional and not others and not info.semi_sync_dormant:
            others = enough_other_replicas(connection, metadata.cluster_uuid, all_marked=info.is_marked)
        if others:
            withdraw_semi_sync(connection, info.lock)
            info = replace(info, semi_sync=False, lock=None)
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
