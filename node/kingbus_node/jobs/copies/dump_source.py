"""Reads what decides whether a copy of a server is right: its GTIDs, its filters, and the things that a snapshot of
InnoDB does not hold still.
"""

from typing import Final, NamedTuple

from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.binlog.table_names import TableName
from kingbus_node.dbserver.dba.databases import SYSTEM_SCHEMAS_SQL
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dialect import quote_name
from kingbus_node.dbserver.facts.channels import read_channels
from kingbus_node.dbserver.facts.gtids import read_gtids
from kingbus_node.dbserver.facts.object_names import ObjectNames
from kingbus_node.dbserver.facts.variables import read_variable
from kingbus_node.dbserver.queries import Queries
from kingbus_node.jobs.copies.marking import refuse_if_marked
from kingbus_node.util.addresses import Address

_SKIPPED_SCHEMAS: Final = f"{SYSTEM_SCHEMAS_SQL}, 'ndbinfo'"
_SYSTEM_TABLES: Final = (
    "'global_priv', 'user', 'db', 'tables_priv', 'columns_priv', 'procs_priv', 'proxies_priv', 'roles_mapping', 'proc'"
)
"""The system tables of accounts and routines, which are dumped as rows."""
_NOT_COPIED_OR_TRANSACTIONAL: Final = frozenset({"InnoDB", "ROCKSDB", "BLACKHOLE", "FEDERATED", "MRG_MyISAM"})


def check_copyable(server: Queries, address: Address, *, by_position: bool) -> None:
    """Raise OperationError if the server's GTIDs do not say what data it has. Raises ServerError.

    With `by_position`, the source has no GTIDs and the copy goes by binlog position, so any gtid_mode will do.
    """
    refuse_if_marked(server, address)  # it is drained, half loaded, not compared, or known to differ
    if server.dialect.has_gtid_mode and not by_position and (mode := read_variable(server, "gtid_mode")) != "ON":
        raise OperationError(
            f"{address} has gtid_mode={mode}, so a copy of it has no GTID position to replicate from",
            Reason.NO_GTIDS,
            advice="Use another server",
        )
    if filters := sorted({name for channel in read_channels(server) for name in channel.filters}):
        advice = "Use another server"
        if filters == ["Ignore_Server_Ids"]:  # often left over from circular replication
            advice += ", or if it has never ignored a change, give its channel IGNORE_SERVER_IDS = ()"
        raise OperationError(
            f"{address} has replication filters ({', '.join(f'Replicate_{name}' for name in filters)}), so it may "
            "lack changes that its GTIDs claim",
            Reason.FILTERED,
            advice=advice,
        )


def read_data_position(server: Queries) -> ExecutedSet:
    """Return the GTIDs of the server's data; on MariaDB, a position. Raises ServerError."""
    gtids = read_gtids(server)
    # `applied` is MariaDB's gtid_slave_pos. On a server without a channel, it is left over from earlier times.
    return gtids.data_position(is_replica=bool(gtids.applied and read_channels(server)))


class TableState(NamedTuple):
    """The facts about a table that show whether it has changed outside a snapshot."""

    engine: str | None
    created: str | None
    contents: object = None  # changes with the rows, if no snapshot holds them still


def read_table_states(server: Queries, among: ObjectNames | None = None) -> dict[TableName, TableState]:
    """Return the state of each table, or only of those `among` some names. Raises ServerError.

    This runs CHECKSUM TABLE on the tables that no snapshot holds still, such as those of MyISAM.
    """
    server.query("/*!80003 SET SESSION information_schema_stats_expiry = 0 */ /*M! DO 0 */")
    tables = server.query(
        "SELECT TABLE_SCHEMA, TABLE_NAME, ENGINE, CREATE_TIME, IF(ENGINE = 'MyISAM', UPDATE_TIME, NULL), TABLE_TYPE "
        "FROM information_schema.TABLES WHERE TABLE_TYPE NOT IN ('VIEW', 'SYSTEM VIEW') AND "
        f"(TABLE_SCHEMA NOT IN ({_SKIPPED_SCHEMAS}) OR TABLE_SCHEMA = 'mysql' AND TABLE_NAME IN ({_SYSTEM_TABLES}))"
    )
    found = {}
    for schema, table, engine, created, updated, kind in tables:
        # `among` are the objects of a running dump, to which a table that was created later does not matter.
        if among is not None and not among.may_have("table", str(schema), str(table)):
            continue
        contents = None
        # Only a table that is copied and has no snapshot needs a checksum. A sequence needs none: it may be ahead in
        # the copy, because its binlog events set it, and do not advance it.
        if engine not in _NOT_COPIED_OR_TRANSACTIONAL and kind != "SEQUENCE":
            name = ".".join(quote_name(str(part)) for part in (schema, table))
            contents = (server.query(f"CHECKSUM TABLE {name}")[0][1], updated)
        found[TableName(schema, table)] = TableState(engine, created, contents)
    return found


def table_change(table: TableName, before: TableState | None, after: TableState, *, is_finished: bool) -> str | None:
    """Describe how a table has changed. `is_finished`: its rows have been read, so it may be rebuilt.

    An unknown time equals any other. MariaDB at times reports no CREATE_TIME for a table that has an index on a virtual
    column, while that table is written to.
    """
    name = f"{table.database}.{table.table}"
    before = before or TableState(None, None)  # it was created just before the snapshot
    if before.contents != after.contents:
        return f"the {after.engine} table {name} was written to"
    if not is_finished and before.created and after.created and before.created != after.created:
        return f"the table {name} was altered or replaced"
    return None
