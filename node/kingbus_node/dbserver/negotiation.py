"""The statements that a replica sends before the dump that it replicates from.

They and their order match a real replica of the same flavor (captured from MySQL 9.7.4 and MariaDB 10.11.19), so that a
source or a proxy sees nothing unusual. That is why the server's identity is read here in two places, and not by
`read_identity`. They need only REPLICATION SLAVE, and a Kingbus node of any release answers them.
"""

import time
from collections.abc import Sequence
from dataclasses import dataclass
from enum import Enum, auto

from kingbus_node.binlog.constants import ChecksumAlgorithm
from kingbus_node.binlog.position import GTIDS_ON
from kingbus_node.dbserver.client.requests import MARIADB_CAPABILITY
from kingbus_node.dbserver.errors import Refused
from kingbus_node.dbserver.facts.variables import read_variable
from kingbus_node.dbserver.queries import Queries, Row, only_value


@dataclass(frozen=True, slots=True)
class DumpTerms:
    """The server's side of a negotiation."""

    checksum: ChecksumAlgorithm  # the current binlog_checksum; older files may differ
    server_uuid: str = ""
    gtid_mode: str = GTIDS_ON
    is_strict: bool = False  # MariaDB's gtid_strict_mode


class SemiSyncRequest(Enum):
    """The outcome of asking for semi-sync."""

    UNAVAILABLE = auto()
    DORMANT = auto()  # events carry its prefix, but the server has it disabled
    ACTIVE = auto()


def read_clock_offset(server: Queries) -> float:
    """Return the server's time minus the local monotonic clock, in seconds."""
    before = time.monotonic()
    return int(float(server.required_value("SELECT UNIX_TIMESTAMP()"))) - (before + time.monotonic()) / 2


def read_server_id(server: Queries) -> int:
    if server.dialect.is_mariadb:
        return int(_show_variable(server, "SERVER_ID") or 0)
    return int(server.required_value("SELECT @@GLOBAL.SERVER_ID"))


def negotiate(server: Queries, replica_uuid: str, heartbeat: float) -> DumpTerms:
    """Agree on checksums, and on a heartbeat period in seconds. Registration comes next. Raises ServerError."""
    period = int(heartbeat * 1e9)
    if server.dialect.is_mariadb:
        _, _, checksum, _ = server.query_all(
            f"SET @master_heartbeat_period= {period}",
            "SET @master_binlog_checksum= @@global.binlog_checksum",
            "SELECT @master_binlog_checksum",
            f"SET @mariadb_slave_capability={MARIADB_CAPABILITY}",
        )
        return DumpTerms(_checksum(checksum), is_strict=read_variable(server, "gtid_strict_mode") == "1")
    _, _, checksum = server.query_all(
        f"SET @master_heartbeat_period = {period}, @source_heartbeat_period = {period}",
        "SET @master_binlog_checksum = @@global.binlog_checksum, @source_binlog_checksum = @@global.binlog_checksum",
        "SELECT @source_binlog_checksum",
    )
    algorithm = _checksum(checksum)
    gtid_mode = read_variable(server, "GTID_MODE") or "OFF"
    server_uuid, _ = server.query_all(
        "SELECT @@GLOBAL.SERVER_UUID", f"SET @slave_uuid = '{replica_uuid}', @replica_uuid = '{replica_uuid}'"
    )
    return DumpTerms(algorithm, only_value(server_uuid, "@@GLOBAL.SERVER_UUID").lower(), gtid_mode)


def request_semi_sync(server: Queries) -> SemiSyncRequest:
    """Ask for a semi-sync dump, if the server offers one."""
    if server.dialect.is_mariadb:
        if _show_variable(server, "rpl_semi_sync_master_enabled") != "ON":
            return SemiSyncRequest.UNAVAILABLE
        server.query("SET @rpl_semi_sync_slave= 1")
        return SemiSyncRequest.ACTIVE
    # As a MySQL replica does, ask whenever the plugin is installed: it may be enabled during the dump.
    enabled = read_variable(server, "rpl_semi_sync_source_enabled")
    if enabled is None:
        enabled = read_variable(server, "rpl_semi_sync_master_enabled")
    if enabled is None:
        return SemiSyncRequest.UNAVAILABLE
    server.query("SET @rpl_semi_sync_replica = 1, @rpl_semi_sync_slave = 1")
    return SemiSyncRequest.DORMANT if enabled == "0" else SemiSyncRequest.ACTIVE


def _show_variable(server: Queries, name: str) -> str | None:
    rows = server.query(f"SHOW VARIABLES LIKE '{name}'")
    return rows[0][1] if rows and len(rows[0]) > 1 else None


def _checksum(rows: Sequence[Row]) -> ChecksumAlgorithm:
    name = only_value(rows, "binlog_checksum")
    try:
        return ChecksumAlgorithm[name.upper()]
    except KeyError:
        raise Refused(f"the source's binlog_checksum is {name!r}: expected CRC32 or NONE") from None
