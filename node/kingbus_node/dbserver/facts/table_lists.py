"""The names of the tables and functions that an account can see, and the text of views and MERGE tables."""

import contextlib

from kingbus_node.binlog.table_names import TableName
from kingbus_node.dbserver.dialect import quote, quote_name, quote_table
from kingbus_node.dbserver.errors import QueryError
from kingbus_node.dbserver.queries import Queries


def read_table_names(server: Queries, database: str, condition: str = "TRUE") -> list[TableName]:
    """Return a database's tables and views. `condition` is SQL about a row of information_schema.TABLES."""
    where = f"TABLE_SCHEMA = {quote(database)} AND {condition}"  # which may ignore case
    rows = server.query(f"SELECT TABLE_SCHEMA, TABLE_NAME FROM information_schema.TABLES WHERE {where}")
    return [TableName(*row) for row in rows if row[0] == database]


def read_view_texts(server: Queries, database: str) -> dict[TableName, str]:
    """Return the query of each view in a database, which is '' for an account without SHOW VIEW."""
    columns = "TABLE_SCHEMA, TABLE_NAME, VIEW_DEFINITION"
    where = f"TABLE_SCHEMA = {quote(database)}"
    rows = (row.values() for row in server.table(f"SELECT {columns} FROM information_schema.VIEWS WHERE {where}"))
    return {TableName(schema, name): text or "" for schema, name, text in rows if schema == database}


def read_merge_tables(server: Queries, database: str) -> dict[TableName, str]:
    """Return the CREATE TABLE of each MERGE table in a database, which is '' for one that cannot be opened."""
    found = dict.fromkeys(read_table_names(server, database, "UPPER(ENGINE) = 'MRG_MYISAM'"), "")
    for name in found:
        with contextlib.suppress(QueryError):
            found[name] = server.table(f"SHOW CREATE TABLE {quote_table(name)}")[0]["Create Table"] or ""
    return found


def read_function_names(server: Queries, database: str) -> list[TableName]:
    """Return a database's stored functions."""
    where = f"ROUTINE_SCHEMA = {quote(database)} AND ROUTINE_TYPE = 'FUNCTION'"
    rows = server.query(f"SELECT ROUTINE_NAME FROM information_schema.ROUTINES WHERE {where}")
    return [TableName(database, name) for (name,) in rows]


def read_unopened_memory_tables(server: Queries, database: str) -> list[str]:
    """Return the MEMORY tables that are not in the table cache. A server logs that such a table is empty when it first
    opens it after a restart, which on a replica is an errant transaction.
    """
    # First: on MariaDB and MySQL 5.7, the next query puts the definitions into the cache, so the tables look open.
    opened = {str(name) for _, name, *_ in server.query(f"SHOW OPEN TABLES FROM {quote_name(database)}")}
    where = f"TABLE_SCHEMA = {quote(database)} AND ENGINE = 'MEMORY'"
    names = {str(name) for (name,) in server.query(f"SELECT TABLE_NAME FROM information_schema.TABLES WHERE {where}")}
    return sorted(names - opened)
