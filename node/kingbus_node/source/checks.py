"""Queries and checks a source before a dump.

The statements and their order match a real replica of the same flavor (captured from MySQL 9.7.4 and MariaDB 10.11.19),
so that a source or a proxy sees nothing unusual. A few extra queries let a refusal say exactly what is missing.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from kingbus_node.binlog.constants import ChecksumAlgorithm, Flavor
from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.binlog.mariadb import MariadbGtid, MariadbState
from kingbus_node.binlog.position import GTIDS_ON
from kingbus_node.config.schema import SourceSettings
from kingbus_node.dbserver.client.connection import ServerConnection
from kingbus_node.dbserver.client.link import DumpSocket
from kingbus_node.dbserver.client.requests import register_slave
from kingbus_node.dbserver.dialect import version_number
from kingbus_node.dbserver.errors import Disconnected, QueryError, Refused
from kingbus_node.dbserver.facts.gtids import parse_gtid_owned
from kingbus_node.dbserver.facts.variables import ER_UNKNOWN_SYSTEM_VARIABLE
from kingbus_node.dbserver.queries import Row
from kingbus_node.source.errors import OwnReplica
from kingbus_node.util.wakeup import Wakeup

MARIADB_CAPABILITY: Final = 4
"""MARIA_SLAVE_CAPABILITY_GTID: send events unchanged, including checkpoints, GTIDs and GTID lists."""

_RUNNING: Final = slice(10, 12)
"""The columns of SHOW REPLICA STATUS that say whether the I/O and SQL threads are running."""
_REPLICA_KEYWORD_SINCE: Final = (8, 0, 22)
OWN_REPLICA: Final = (
    "is a replica of this cluster, so it has no new transactions. To make it the source, first run STOP REPLICA; "
    "RESET REPLICA ALL on it"
)


@dataclass(frozen=True, slots=True)
class ReplicaIdentity:
    """The cluster's identity as a replica. `uuid`: its server_uuid. `host`, `port`: for SHOW REPLICAS on the source."""

    server_id: int
    uuid: str
    host: str = ""
    port: int = 0


@dataclass(frozen=True, slots=True)
class SourceInfo:
    """The properties that a source reported before a dump.

    `version`: as from SELECT VERSION(). `checksum`: the current binlog_checksum; older files may differ.
    `semi_sync`: negotiated, so events carry its prefix. `semi_sync_dormant`: negotiated, but disabled on the source.
    `is_marked`: the connection holds a lock that identifies it as a dump of Kingbus (`source.other_replicas`).
    `clock_offset`: the source's time minus the local monotonic clock, which is immune to local clock changes.
    `executed`: the committed GTIDs (MariaDB: gtid_binlog_state).
    `committing`: GTIDs that are about to commit and may have been sent; with semi-sync they await an acknowledgement.
    `applied`: MariaDB's gtid_slave_pos. Data from a backup or from replication may be missing from the binlog state.
    `purged`: GTIDs no longer in its binlogs. MariaDB: the position before its oldest file, if `with_purged` found it.
    `first`: the first GTID in MariaDB's binlogs, if it is at the start of the oldest file.
    `strict`: gtid_strict_mode.
    `row_metadata`: binlog_row_metadata, which clients of Kingbus query; '' if the server has no such variable.
    `clusters`: if the source is a Kingbus cluster, the chain of clusters that its data passed through, itself first.
    `replicates`: the source is itself a running replica.
    `tls`, `compression`: the protocol version and the algorithm in use, or None.
    `warnings`: messages for the user. `login_warnings` are those among them that no change of a variable outdates.
    """

    flavor: Flavor
    version: str
    server_id: int
    server_uuid: str
    checksum: ChecksumAlgorithm
    semi_sync: bool
    clock_offset: float
    executed: ExecutedSet
    purged: ExecutedSet
    committing: GtidSet = field(default_factory=GtidSet)
    applied: MariadbState = field(default_factory=MariadbState)
    first: MariadbGtid | None = None
    strict: bool = False
    row_metadata: str = ""
    clusters: str = ""
    replicates: bool = False
    tls: str | None = None
    compression: str | None = None
    warnings: tuple[str, ...] = ()
    login_warnings: tuple[str, ...] = ()
    semi_sync_dormant: bool = False
    is_marked: bool = False
    gtid_mode: str = GTIDS_ON

    @property
    def identity(self) -> str:
        """The server's identity, whatever its address: "uuid:…", or "server_id:…" for MariaDB, which has no UUID."""
        return f"uuid:{self.server_uuid}" if self.flavor is Flavor.MYSQL else f"server_id:{self.server_id}"


def check_and_register(
    connection: ServerConnection,
    settings: SourceSettings,
    replica: ReplicaIdentity,
    heartbeat: float,
    log_flavor: Flavor | None,
    *,
    register: bool = True,
) -> SourceInfo:
    """Check the source, register as its replica, and negotiate checksums, heartbeats and semi-sync.
    `heartbeat`: its period in seconds. `log_flavor`: the flavor of the log. Raises Refused or Disconnected.
    `register`: false for a check beside a running dump, whose entry in SHOW REPLICAS would be replaced.
    """
    flavor, version = connection.dialect.flavor, connection.dialect.version_text
    for wanted, why in ((settings.flavor, "source.flavor is"), (log_flavor, "the log holds binlogs of")):
        if wanted not in (None, "auto", flavor):
            raise Refused(f"{connection.endpoint} is {flavor} ({version}), but {why} {wanted}")
    with refusing_bad_replies(connection):
        make_info = partial(  # the queries run in this order
            SourceInfo,
            flavor=flavor,
            version=version,
            clock_offset=clock_offset_of(connection),
            server_id=_check_server(connection, flavor, settings),
            clusters=_check_cluster_chain(connection, replica),
            replicates=_refuse_replica(connection, flavor, replica),
            tls=connection.tls,
            compression=connection.compression,
        )
        registration = register_slave(replica.server_id, replica.host, replica.port) if register else None
        if flavor is Flavor.MYSQL:
            return _negotiate_mysql(connection, settings, replica, int(heartbeat * 1e9), registration, make_info)
        return _negotiate_mariadb(connection, settings, int(heartbeat * 1e9), registration, make_info)


@contextlib.contextmanager
def refusing_bad_replies(connection: ServerConnection) -> Iterator[None]:
    """Raise Refused in place of the errors that an unexpected reply causes."""
    try:
        yield
    except BinlogError as error:
        raise Refused(f"cannot parse the GTIDs of the source at {connection.endpoint}: {error}") from error
    except (QueryError, ValueError, OverflowError) as error:  # includes text where a number is expected
        raise Refused(f"unexpected reply from the source at {connection.endpoint}: {error}") from error


def _check_server(connection: ServerConnection, flavor: Flavor, settings: SourceSettings) -> int:
    """Return the source's server_id. Raises Refused if it is this cluster's, or the source writes no binlog files."""
    if flavor is Flavor.MYSQL:
        server_id = int(_value(connection, "SELECT @@GLOBAL.SERVER_ID"))
    else:
        server_id = int(_show_variable(connection, "SERVER_ID") or 0)
    if server_id == settings.server_id:
        raise Refused(
            f"the source at {connection.endpoint} has server_id {server_id}, the same as this cluster. "
            "Change source.server_id"
        )
    if _variable(connection, "log_bin") == "0":
        raise Refused(f"the source at {connection.endpoint} has binary logging disabled. Enable log_bin")
    if flavor is Flavor.MARIADB and (engine := _variable(connection, "binlog_storage_engine")):
        raise Refused(
            f"the source at {connection.endpoint} has binlog_storage_engine = {engine}, which is not supported: "
            "Kingbus needs binlog files in the traditional format. Remove that option and restart the server"
        )
    return server_id


def clock_offset_of(connection: ServerConnection) -> float:
    """Return the source's time minus the local monotonic clock, in seconds."""
    before = time.monotonic()
    return int(float(_value(connection, "SELECT UNIX_TIMESTAMP()"))) - (before + time.monotonic()) / 2


def _refuse_replica(connection: ServerConnection, flavor: Flavor, replica: ReplicaIdentity) -> bool:
    """Return whether the source is a running replica. Refuse a replica of this cluster, and one that does not log
    replicated transactions: those would never arrive, and no GTID would reveal the gap.
    """
    sources = _running_channels(connection, flavor)
    if flavor is Flavor.MYSQL and replica.uuid and any(replica.uuid in status for status in sources):
        raise OwnReplica(f"the source at {connection.endpoint} {OWN_REPLICA}")
    if sources and "0" in (_variable(connection, "log_replica_updates"), _variable(connection, "log_slave_updates")):
        raise Refused(
            f"the source at {connection.endpoint} is a replica that does not log what it replicates, so Kingbus "
            "would miss those transactions. Enable log_replica_updates (log_slave_updates) on it, promote it "
            "(STOP REPLICA; RESET REPLICA ALL), or replicate from its source"
        )
    return bool(sources)


def _running_channels(connection: ServerConnection, flavor: Flavor) -> Sequence[Row]:
    try:
        if flavor is Flavor.MARIADB:  # SHOW SLAVE STATUS would name its source, but needs another privilege
            return [row for row in connection.query("SHOW GLOBAL STATUS LIKE 'Slaves_running'") if row[1] != "0"]
        keyword = "REPLICA" if version_number(connection.server_version) >= _REPLICA_KEYWORD_SINCE else "SLAVE"
        return [row for row in connection.query(f"SHOW {keyword} STATUS") if "Yes" in row[_RUNNING]]
    except (QueryError, Refused):  # the account may lack REPLICATION CLIENT
        return ()


def _check_cluster_chain(connection: ServerConnection, replica: ReplicaIdentity) -> str:
    """Return the chain of Kingbus clusters that feed the source, or ''. Raises Refused if it includes this cluster."""
    clusters = _variable(connection, "kingbus_clusters") or ""
    if not clusters:
        return ""
    first, *others = clusters.split(",")
    if replica.uuid in (first, *others):
        problem = "is this cluster itself" if first == replica.uuid else "replicates from this cluster"
        raise Refused(
            f"the source at {connection.endpoint} {problem}, so it has no new transactions. Run `kingbus source "
            "switch` with the server that clients write to"
        )
    # The source ends the dump when its chain changes, forcing a new check: two clusters may close a circle at once.
    connection.query(f"SET @kingbus_clusters = '{escaped(clusters)}'")
    return clusters


def _negotiate_mysql(
    connection: ServerConnection,
    settings: SourceSettings,
    replica: ReplicaIdentity,
    heartbeat: int,
    registration: bytes | None,
    make_info: partial[SourceInfo],
) -> SourceInfo:
    connection.query(f"SET @master_heartbeat_period = {heartbeat}, @source_heartbeat_period = {heartbeat}")
    connection.query(
        "SET @master_binlog_checksum = @@global.binlog_checksum, @source_binlog_checksum = @@global.binlog_checksum"
    )
    checksum = _checksum(_value(connection, "SELECT @source_binlog_checksum"))
    mode = _variable(connection, "GTID_MODE") or "OFF"
    server_uuid = _value(connection, "SELECT @@GLOBAL.SERVER_UUID").lower()
    if server_uuid == replica.uuid.lower():
        raise Refused(
            f"the source at {connection.endpoint} has server_uuid {server_uuid}, the same as this cluster. "
            "Check that it is not a node of this cluster, and that no data directory was copied"
        )
    connection.query(f"SET @slave_uuid = '{replica.uuid}', @replica_uuid = '{replica.uuid}'")
    if registration is not None:
        connection.execute(registration)
    warnings = connection.warnings + _format_warnings(_variable(connection, "binlog_format"))
    # Read gtid_owned before gtid_executed, so that a transaction that commits in between is not missed.
    owned = parse_gtid_owned(_value(connection, "SELECT @@GLOBAL.GTID_OWNED"))
    executed = GtidSet.parse(_value(connection, "SELECT @@GLOBAL.GTID_EXECUTED"))
    purged = GtidSet.parse(_value(connection, "SELECT @@GLOBAL.GTID_PURGED"))
    # As a MySQL replica does, negotiate whenever the plugin is installed: it may be enabled during the dump.
    enabled = _variable(connection, "rpl_semi_sync_source_enabled") if settings.semi_sync else None
    if settings.semi_sync and enabled is None:
        enabled = _variable(connection, "rpl_semi_sync_master_enabled")
    semi_sync = enabled is not None
    if semi_sync:
        connection.query("SET @rpl_semi_sync_replica = 1, @rpl_semi_sync_slave = 1")
    return make_info(
        server_uuid=server_uuid,
        checksum=checksum,
        semi_sync=semi_sync,
        executed=executed,
        purged=purged,
        committing=owned,
        gtid_mode=mode,
        semi_sync_dormant=enabled == "0",
        row_metadata=_variable(connection, "binlog_row_metadata") or "",
        warnings=warnings,
        login_warnings=connection.warnings,
    )


def _negotiate_mariadb(
    connection: ServerConnection,
    settings: SourceSettings,
    heartbeat: int,
    registration: bytes | None,
    make_info: partial[SourceInfo],
) -> SourceInfo:
    connection.query(f"SET @master_heartbeat_period= {heartbeat}")
    connection.query("SET @master_binlog_checksum= @@global.binlog_checksum")
    checksum = _checksum(_value(connection, "SELECT @master_binlog_checksum"))
    connection.query(f"SET @mariadb_slave_capability={MARIADB_CAPABILITY}")
    state = MariadbState.parse(_value(connection, "SELECT @@GLOBAL.gtid_binlog_state"))
    warnings = _format_warnings(_variable(connection, "binlog_format"))
    if registration is not None:
        connection.execute(registration)
    semi_sync = settings.semi_sync and _show_variable(connection, "rpl_semi_sync_master_enabled") == "ON"
    if semi_sync:
        connection.query("SET @rpl_semi_sync_slave= 1")
    return make_info(
        server_uuid="",
        checksum=checksum,
        semi_sync=semi_sync,
        executed=state,
        applied=MariadbState.parse(_variable(connection, "gtid_slave_pos") or ""),
        purged=MariadbState(),
        strict=_variable(connection, "gtid_strict_mode") == "1",
        row_metadata=_variable(connection, "binlog_row_metadata") or "",
        warnings=warnings,
    )


def start_dump(connection: ServerConnection, command: bytes, connect_state: str | None, wakeup: Wakeup) -> DumpSocket:
    """Request a dump. `connect_state`: where a MariaDB dump by GTID starts, like a replica's gtid_slave_pos."""
    if connect_state is not None:
        connection.query(f"SET @slave_connect_state='{connect_state}'")
        connection.query("SET @slave_gtid_strict_mode=0")
        connection.query("SET @slave_gtid_ignore_duplicates=0")
    return connection.start_dump(command, wakeup)


def gtid_position(connection: ServerConnection, file: str, position: int) -> MariadbState | None:
    """Return MariaDB's GTID position at a binlog position; None if the file or the event boundary does not exist."""
    answer = connection.query(f"SELECT binlog_gtid_pos('{escaped(file)}',{position})")[0][0]
    return None if answer is None else MariadbState.parse(answer)


def escaped(text: str) -> str:
    return text.replace("\\", "\\\\").replace("'", "\\'")


def _value(connection: ServerConnection, sql: str) -> str:
    """Return the first column of the first row, or '' for NULL. Raises Disconnected if there is no row."""
    rows = connection.query(sql)
    if not rows or not rows[0]:
        raise Disconnected(f"expected a row in the answer to {sql!r}, found none")
    return rows[0][0] or ""


def _variable(connection: ServerConnection, name: str) -> str | None:
    try:
        return _value(connection, f"SELECT @@GLOBAL.{name}")
    except QueryError as error:
        if error.code == ER_UNKNOWN_SYSTEM_VARIABLE:
            return None
        raise


def _show_variable(connection: ServerConnection, name: str) -> str | None:
    rows = connection.query(f"SHOW VARIABLES LIKE '{name}'")
    return rows[0][1] if rows and len(rows[0]) > 1 else None


def _checksum(name: str) -> ChecksumAlgorithm:
    try:
        return ChecksumAlgorithm[name.upper()]
    except KeyError:
        raise Refused(f"the source's binlog_checksum is {name!r}: expected CRC32 or NONE") from None


def _format_warnings(binlog_format: str | None) -> tuple[str, ...]:
    if binlog_format in (None, "ROW"):
        return ()
    warning = (
        f"the source has binlog_format = {binlog_format}, expected ROW: replicas may get different results from "
        "statements, and CDC clients get no row events for them"
    )
    return (warning,)
