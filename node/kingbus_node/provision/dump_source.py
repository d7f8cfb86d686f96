"""Reads what decides whether a copy of a server is right: its GTIDs, its filters and the account's privileges, and
the things that a snapshot of InnoDB does not hold still.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from kingbus_node.binlog.constants import Flavor
from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.binlog.mariadb import MariadbState
from kingbus_node.dbserver.client.connection import ServerConnection
from kingbus_node.dbserver.dba.errors import OperationError
from kingbus_node.dbserver.dialect import quote_name, version_number
from kingbus_node.provision.floats import SYSTEM_SCHEMAS, read_float_tables

_FILTER: Final = re.compile(r"Replicate_(Wild_)?(Do|Ignore|Rewrite)_(DB|Table|Domain_Ids)")
_GLOBAL_GRANT: Final = re.compile(r"GRANT ([A-Z_ ,]+) ON \*\.\* TO ")
_PRIVILEGES: Final = ("SELECT", "SHOW VIEW", "TRIGGER", "EVENT", "RELOAD")
"""Without any of the first four, the tools leave objects out and still exit with 0."""
_DDL_COUNTER: Final = re.compile(
    r"Com_((alter|rename)_(table|db|sequence)|(create|alter|drop)_(index|view|trigger|procedure|function|event|package.*))"
)
"""CREATE and DROP TABLE show in the list of tables instead, because MySQL counts temporary tables with them."""
_GRANT_TABLES: Final = (
    "'global_priv', 'user', 'db', 'tables_priv', 'columns_priv', 'procs_priv', 'proxies_priv', 'roles_mapping'"
)
_MAY_HAVE_EMOJI: Final = "DATA_TYPE IN ('enum', 'set') AND CHARACTER_SET_NAME = 'utf8mb4' AND COLUMN_TYPE LIKE '%?%'"
"""Servers print definitions in utf8mb3, so a real question mark cannot be told from a lost character."""
_NOT_COPIED_OR_TRANSACTIONAL: Final = frozenset({"InnoDB", "ROCKSDB", "BLACKHOLE", "FEDERATED", "MRG_MyISAM"})


@dataclass(frozen=True, slots=True)
class DumpSource:
    """A server that is about to be copied."""

    flavor: Flavor
    version: str
    series: tuple[int, ...]  # such as (8, 4)
    identity: str  # what its own GTIDs are named by: server_uuid, or MariaDB's server_id
    is_replica: bool


def inspect_dump_source(connection: ServerConnection, *, by_position: bool = False) -> DumpSource:
    """Raise OperationError if the server's GTIDs, or its binlog position, do not say what data it has. Raises
    ServerError.
    """
    where = connection.endpoint
    flavor, version = connection.dialect.flavor, connection.dialect.version_text
    series = version_number(version)
    if flavor is Flavor.MARIADB:
        identity, mode = connection.query("SELECT @@server_id, 'ON'")[0]
        channels = connection.table("SHOW ALL SLAVES STATUS")
    else:
        identity, mode = connection.query("SELECT @@server_uuid, @@GLOBAL.gtid_mode")[0]
        channels = connection.table("SHOW REPLICA STATUS" if series >= (8, 0, 22) else "SHOW SLAVE STATUS")
    if mode != "ON" and not by_position:
        raise OperationError(f"{where} has gtid_mode={mode}, so a copy of it has no position. Use another server")
    if filters := sorted({name for row in channels for name in row if row[name] and _FILTER.fullmatch(name)}):
        raise OperationError(
            f"{where} has replication filters ({', '.join(filters)}), so it lacks changes that its GTIDs claim. "
            "Use another server"
        )
    return DumpSource(flavor, version, series[:2], str(identity), bool(channels))


def read_gtids(connection: ServerConnection, flavor: Flavor) -> ExecutedSet:
    """Return the GTIDs of the server's data; on MariaDB, a position. Raises ServerError."""
    if flavor is Flavor.MYSQL:
        return GtidSet.parse(str(connection.query("SELECT @@GLOBAL.gtid_executed")[0][0]))
    logged, applied, channels = (
        *connection.query("SELECT @@GLOBAL.gtid_binlog_pos, @@GLOBAL.gtid_slave_pos")[0],
        connection.query("SHOW ALL SLAVES STATUS"),
    )
    # A replica's binlog lacks what it applied without log_slave_updates, and domains idle since it was loaded.
    # On a source, gtid_slave_pos is left over from earlier times, and may be from before a RESET MASTER.
    position = MariadbState.parse(logged or "").position()
    for gtid in MariadbState.parse(applied or ""):
        known = position.get(gtid.domain)
        if known is None or (channels and gtid.sequence > known.sequence):
            position[gtid.domain] = gtid
    return MariadbState(position.values())


def check_privileges(connection: ServerConnection) -> None:
    """Raise OperationError unless the account can see every object. Raises ServerError."""
    lines = [str(row[0]) for row in connection.query("SHOW GRANTS")]  # never shown: MariaDB's have password hashes
    granted = {name for line in lines if (found := _GLOBAL_GRANT.match(line)) for name in found[1].split(", ")}
    missing = [] if "ALL PRIVILEGES" in granted else [name for name in _PRIVILEGES if name not in granted]
    revoked = {name for line in lines if line.startswith("REVOKE ") for name in line[7:].split(" ON ")[0].split(", ")}
    if missing := missing or [name for name in _PRIVILEGES if name in revoked]:
        raise OperationError(
            f"the account lacks {', '.join(missing)} on some or all databases of {connection.endpoint}, so the dump "
            "would be incomplete. Grant that ON *.*"
        )


def has_prepared_xa(connection: ServerConnection) -> bool:
    """Return whether an XA transaction is prepared. Raises ServerError."""
    return bool(connection.query("XA RECOVER /*!50705 CONVERT XID */"))  # MySQL would send binary ids as text


def inexact_column_warnings(connection: ServerConnection, *, foreign: bool = False) -> list[str]:
    """Return a warning for each kind of column that the server has and a dump changes. A `foreign` dump is one that
    Kingbus did not take. Raises ServerError.
    """
    rounded = [table for table in read_float_tables(connection) if foreign or not table.key]
    enums = connection.query(
        "SELECT CONCAT_WS('.', TABLE_SCHEMA, TABLE_NAME, COLUMN_NAME) FROM information_schema.COLUMNS "
        f"WHERE {_MAY_HAVE_EMOJI} AND TABLE_SCHEMA NOT IN ({SYSTEM_SCHEMAS}) ORDER BY 1"
    )
    losses = {
        "rounds these FLOAT columns to six digits": [f"{t.schema}.{t.name}.{c}" for t in rounded for c in t.floats],
        "loses ENUM and SET values with four-byte characters such as emoji, which these columns may have": [
            str(name) for (name,) in enums
        ],
    }
    return [
        f"A dump {loss}: {columns[0]}{f' and {len(columns) - 1} more' if columns[1:] else ''}. To keep every bit, use "
        "a physical tool with `kingbus backup create --command`."
        for loss, columns in losses.items()
        if columns
    ]


def schemas_with_triggers(connection: ServerConnection) -> list[str]:
    """Return the databases, other than the server's own, that have a trigger. Raises ServerError."""
    query = f"SELECT TRIGGER_SCHEMA FROM information_schema.TRIGGERS WHERE TRIGGER_SCHEMA NOT IN ({SYSTEM_SCHEMAS})"
    return sorted({str(name) for (name,) in connection.query(query)})


def read_unversioned(connection: ServerConnection) -> Mapping[str, object]:
    """Return values that change with anything that a transaction's snapshot does not cover: definitions, and tables
    outside InnoDB. Each key describes its change. Raises ServerError.
    """
    connection.query("/*!80003 SET SESSION information_schema_stats_expiry = 0 */ /*M! DO 0 */")
    found: dict[str, object] = {
        f"{str(name)[4:].upper().replace('_', ' ')} was run": count
        for name, count in connection.query("SHOW GLOBAL STATUS LIKE 'Com%'")
        if _DDL_COUNTER.fullmatch(str(name))
    }
    for (schema,) in connection.query("SELECT SCHEMA_NAME FROM information_schema.SCHEMATA"):
        found[f"the database {schema} was created or dropped"] = True
    tables = connection.query(
        "SELECT TABLE_SCHEMA, TABLE_NAME, ENGINE, CREATE_TIME, IF(ENGINE = 'MyISAM', UPDATE_TIME, NULL), TABLE_TYPE "
        "FROM information_schema.TABLES WHERE TABLE_TYPE NOT IN ('VIEW', 'SYSTEM VIEW') AND "
        f"(TABLE_SCHEMA NOT IN ({SYSTEM_SCHEMAS}) OR TABLE_SCHEMA = 'mysql' AND TABLE_NAME IN ({_GRANT_TABLES}))"
    )
    for schema, table, engine, created, updated, kind in tables:
        found[f"the table {schema}.{table} was created or dropped"] = created
        # A sequence may be ahead in the copy: its binlog events set it, and do not advance it.
        if engine not in _NOT_COPIED_OR_TRANSACTIONAL and kind != "SEQUENCE":
            name = ".".join(quote_name(str(part)) for part in (schema, table))
            checksum = connection.query(f"CHECKSUM TABLE {name}")[0][1]
            found[f"the {engine} table {schema}.{table} was written to"] = (checksum, updated)
    return found


def unversioned_changes(before: Mapping[str, object], after: Mapping[str, object]) -> list[str]:
    """Describe what has changed between two results of `read_unversioned`.

    A value of None is unknown, and equals any other. MariaDB at times reports no CREATE_TIME for a table that has an
    index on a virtual column, while that table is written to.
    """

    def is_same(change: str) -> bool:
        if change not in before or change not in after:
            return False
        return before[change] == after[change] or None in (before[change], after[change])

    return [change for change in {**before, **after} if not is_same(change)]
