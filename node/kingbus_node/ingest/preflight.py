"""Preflight checks of a server before a source switch. Nothing is written to the log."""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Collection
from dataclasses import dataclass

from kingbus_node.binlog.constants import Flavor
from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.binlog.mariadb import MariadbState
from kingbus_node.config.schema import SourceSettings
from kingbus_node.dbserver.client.connection import ServerConnection
from kingbus_node.dbserver.errors import Disconnected, ServerError
from kingbus_node.source.checks import ReplicaIdentity, SourceInfo, check_and_register
from kingbus_node.source.extra_dump import ExtraDumps, with_purged
from kingbus_node.source.gtid_gaps import describe_purged, missing_gtids, position_in, purged_position
from kingbus_node.source.gtid_reuse import find_reused_gtid
from kingbus_node.store.errors import StoreError
from kingbus_node.store.readable import ReadableLog
from kingbus_node.util.addresses import Address
from kingbus_node.util.wakeup import Wakeup

logger = logging.getLogger(__name__)

_HEARTBEAT = 30.0  # only negotiated; no dump runs long enough to need it


@dataclass(frozen=True, slots=True)
class Preflight:
    """The result of checking a candidate source."""

    endpoint: Address
    info: SourceInfo
    missing: str  # GTIDs that the log has and the server lacks
    purged: str  # GTIDs that the server has purged and the log lacks; '' if there are none or it is unknown
    position: str = ""  # the server's position in the log, for MariaDB


def run_preflight(
    settings: SourceSettings,
    replica: ReplicaIdentity,
    flavor: Flavor | None,
    log_gtids: ExecutedSet | None,
    deleted: Collection[int] = (),
    unlogged: GtidSet | None = None,
) -> Preflight:
    """Check the first endpoint that responds. `flavor`, `log_gtids`: the log's flavor and GTIDs; None if it is empty.
    `deleted`: see `missing_gtids`. `unlogged`: see `unlogged_gtids`.
    Raises Disconnected if none responds, or Refused if the server cannot be a source for this log at all.
    """
    failures: list[str] = []
    for endpoint in settings.endpoints:
        try:
            info = _query_server(endpoint, settings, replica, flavor)
        except Disconnected as error:
            failures.append(f"{endpoint}: {error}")
            continue
        if log_gtids is None:
            return Preflight(endpoint, info, "", "")
        purged = _purged_gtids(log_gtids, info, unlogged or GtidSet())
        missing = missing_gtids(log_gtids, info, deleted=deleted)
        return Preflight(endpoint, info, missing, purged, position_in(log_gtids, info))
    raise Disconnected(failures[0] if len(failures) == 1 else "no endpoint is reachable: " + "; ".join(failures))


def _query_server(
    endpoint: Address, settings: SourceSettings, replica: ReplicaIdentity, flavor: Flavor | None
) -> SourceInfo:
    with contextlib.closing(ServerConnection.open(endpoint, settings, Wakeup())) as connection:
        info = check_and_register(connection, settings, replica, _HEARTBEAT, flavor)
        return with_purged(connection, info, ExtraDumps(endpoint, settings, replica, info.flavor))


def check_gtid_reuse(log: ReadableLog, settings: SourceSettings, replica: ReplicaIdentity, result: Preflight) -> str:
    if result.info.flavor is not Flavor.MYSQL:
        return ""
    try:
        return find_reused_gtid(log, result.info, ExtraDumps(result.endpoint, settings, replica, Flavor.MYSQL))
    except (ServerError, BinlogError, StoreError) as error:
        logger.info("cannot check whether %s has reused GTIDs: %s", result.endpoint, error)
        return ""


def _purged_gtids(log_gtids: ExecutedSet, info: SourceInfo, unlogged: GtidSet) -> str:
    if isinstance(log_gtids, GtidSet) and isinstance(info.purged, GtidSet):
        return str(info.purged - log_gtids - unlogged)
    if isinstance(log_gtids, MariadbState) and isinstance(info.purged, MariadbState):
        return describe_purged(log_gtids, purged_position(log_gtids, info))
    return ""
