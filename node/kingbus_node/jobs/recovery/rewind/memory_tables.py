"""Opens a server's MEMORY tables, so that they can be compared.

A restart empties them, but the server logs that only when it first opens each. On a former source, that is an errant
transaction, which must come before the rewind and not at some time after it.
"""

from kingbus_node.binlog.table_names import TableName
from kingbus_node.dbserver.dba.databases import SYSTEM_SCHEMAS_SQL
from kingbus_node.dbserver.dialect import quote_name
from kingbus_node.dbserver.queries import Queries


def open_memory_tables(server: Queries) -> frozenset[TableName]:
    """Open the MEMORY tables, and return their names. Raises ServerError."""
    rows = server.query(
        "SELECT TABLE_SCHEMA, TABLE_NAME FROM information_schema.TABLES "
        f"WHERE TABLE_SCHEMA NOT IN ({SYSTEM_SCHEMAS_SQL}) AND ENGINE = 'MEMORY'"
    )
    for schema, name in rows:
        server.query(f"SELECT 1 FROM {quote_name(str(schema))}.{quote_name(str(name))} LIMIT 0")
    return frozenset(TableName(*row) for row in rows)
