"""The tables whose engine has no transactions."""

from __future__ import annotations

from kingbus_node.binlog.table_names import TableName
from kingbus_node.dbserver.dba.databases import SYSTEM_SCHEMAS_SQL
from kingbus_node.dbserver.queries import Queries


def read_non_transactional_tables(server: Queries) -> frozenset[TableName]:
    """Return those that keep rows on the server's disk. A MEMORY table is empty after each restart."""
    rows = server.query(
        "SELECT TABLE_SCHEMA, TABLE_NAME FROM information_schema.TABLES "
        f"WHERE TABLE_SCHEMA NOT IN ({SYSTEM_SCHEMAS_SQL}) AND ENGINE IN ('MyISAM', 'Aria', 'ARCHIVE', 'CSV')"
    )
    return frozenset(TableName(*row) for row in rows)
