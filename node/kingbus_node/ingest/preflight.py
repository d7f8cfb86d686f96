"""Preflight checks of a server before a source switch. Nothing is written to the log."""

import contextlib
import logging
from collections.abc import Collection
from dataclasses import dataclass

from kingbus_node.binlog.constants import Flavor
from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.config.schema import SourceSettings
from kingbus_node.dbserver.client.connection import ServerConnection
from kingbus_node.dbserver.comparison.base import LogGtids
from kingbus_node.dbserver.comparison.compare import compare
from kingbus_node.dbserver.errors import Disconnected, ServerError
from kingbus_node.source.checks import ReplicaIdentity, SourceInfo, check_and_register
from kingbus_node.source.extra_dump import ExtraDumps, with_purged
from kingbus_node.source.gtid_reuse import find_reused_gtid
from kingbus_node.store.errors import StoreError
from kingbus_node.store.log import Log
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
    `deleted`: see `deleted_domains`. `unlogged`: see `LogState.unlogged`.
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
        comparison = compare(info.gtids, LogGtids(log_gtids, unlogged or GtidSet()))
        missing = str(comparison.missing(deleted_domains=deleted))
        return Preflight(endpoint, info, missing, comparison.describe_purged(), comparison.position_in_log())
    raise Disconnected(failures[0] if len(failures) == 1 else "no endpoint is reachable: " + "; ".join(failures))


def _query_server(
    endpoint: Address, settings: SourceSettings, replica: ReplicaIdentity, flavor: Flavor | None
) -> SourceInfo:
    with contextlib.closing(ServerConnection.open(endpoint, settings, Wakeup())) as connection:
        info = check_and_register(connection, settings, replica, _HEARTBEAT, flavor)
        return with_purged(connection, info, ExtraDumps(endpoint, settings))


def check_gtid_reuse(log: Log, settings: SourceSettings, result: Preflight) -> str:
    """Return a GTID of the log that a MySQL server has reused; '' if none is found."""
    if result.info.flavor is not Flavor.MYSQL:
        return ""
    try:
        return find_reused_gtid(log, result.info, ExtraDumps(result.endpoint, settings))
    except (ServerError, BinlogError, StoreError) as error:
        logger.info("cannot check whether %s has reused GTIDs: %s", result.endpoint, error)
        return ""
