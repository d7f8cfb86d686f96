"""Reads what decides whether a copy of a server is right: its GTIDs, its filters, and the things that a snapshot of
InnoDB does not hold still.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.dbserver.dba.databases import SYSTEM_SCHEMAS_SQL
from kingbus_node.dbserver.dba.errors import OperationError
from kingbus_node.dbserver.dialect import quote_name
from kingbus_node.dbserver.facts.channels import read_channels
from kingbus_node.dbserver.facts.gtids import read_gtids
from kingbus_node.dbserver.facts.variables import read_variable
from kingbus_node.dbserver.queries import Queries
from kingbus_node.jobs.copies.marking import refuse_if_marked
from kingbus_node.util.addresses import Address

_SKIPPED_SCHEMAS: Final = f"{SYSTEM_SCHEMAS_SQL}, 'ndbinfo'"
_DDL_COUNTER: Final = re.compile(
    r"Com_((alter|rename)_(table|db|sequence)|(create|alter|drop)_(index|view|trigger|procedure|function|event|package.*))"
)
"""CREATE and DROP TABLE show in the list of tables instead, because MySQL counts temporary tables with them."""
_GRANT_TABLES: Final = (
    "'global_priv', 'user', 'db', 'tables_priv', 'columns_priv', 'procs_priv', 'proxies_priv', 'roles_mapping'"
)
_NOT_COPIED_OR_TRANSACTIONAL: Final = frozenset({"InnoDB", "ROCKSDB", "BLACKHOLE", "FEDERATED", "MRG_MyISAM"})


def check_copyable(server: Queries, address: Address, *, by_position: bool) -> None:
    """Raise OperationError if the server's GTIDs, or `by_position` its binlog position, do not say what data it has.
    Raises ServerError.
    """
    refuse_if_marked(server, address)
    if server.dialect.has_gtid_mode and not by_position and (mode := read_variable(server, "gtid_mode")) != "ON":
        raise OperationError(f"{address} has gtid_mode={mode}, so a copy of it has no position. Use another server")
    if filters := sorted({name for channel in read_channels(server) for name in channel.filters}):
        advice = "Use another server"
        if filters == ["Ignore_Server_Ids"]:  # often left over from circular replication
            advice += ", or if it has never ignored a change, give its channel IGNORE_SERVER_IDS = ()"
        raise OperationError(
            f"{address} has replication filters ({', '.join(f'Replicate_{name}' for name in filters)}), so it may lack "
            f"changes that its GTIDs claim. {advice}"
        )


def read_data_position(server: Queries) -> ExecutedSet:
    """Return the GTIDs of the server's data; on MariaDB, a position. Raises ServerError."""
    gtids = read_gtids(server)
    return gtids.data_position(is_replica=bool(gtids.applied and read_channels(server)))


def read_unversioned(server: Queries) -> Mapping[str, object]:
    """Return values that change with anything that a transaction's snapshot does not cover: definitions, and tables
    outside InnoDB. Each key describes its change. Raises ServerError.
    """
    server.query("/*!80003 SET SESSION information_schema_stats_expiry = 0 */ /*M! DO 0 */")
    found: dict[str, object] = {
        f"{str(name)[4:].upper().replace('_', ' ')} was run": count
        for name, count in server.query("SHOW GLOBAL STATUS LIKE 'Com%'")
        if _DDL_COUNTER.fullmatch(str(name))
    }
    for (schema,) in server.query("SELECT SCHEMA_NAME FROM information_schema.SCHEMATA"):
        found[f"the database {schema} was created or dropped"] = True
    tables = server.query(
        "SELECT TABLE_SCHEMA, TABLE_NAME, ENGINE, CREATE_TIME, IF(ENGINE = 'MyISAM', UPDATE_TIME, NULL), TABLE_TYPE "
        "FROM information_schema.TABLES WHERE TABLE_TYPE NOT IN ('VIEW', 'SYSTEM VIEW') AND "
        f"(TABLE_SCHEMA NOT IN ({_SKIPPED_SCHEMAS}) OR TABLE_SCHEMA = 'mysql' AND TABLE_NAME IN ({_GRANT_TABLES}))"
    )
    for schema, table, engine, created, updated, kind in tables:
        found[f"the table {schema}.{table} was created or dropped"] = created
        # A sequence may be ahead in the copy: its binlog events set it, and do not advance it.
        if engine not in _NOT_COPIED_OR_TRANSACTIONAL and kind != "SEQUENCE":
            name = ".".join(quote_name(str(part)) for part in (schema, table))
            checksum = server.query(f"CHECKSUM TABLE {name}")[0][1]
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
