"""The MEMORY tables that cannot be read without a write to the binlog."""

from __future__ import annotations

from kingbus_node.dbserver.dialect import quote, quote_name
from kingbus_node.dbserver.queries import Queries


def read_unopened_memory_tables(server: Queries, database: str) -> list[str]:
    """Return those that are not in the table cache. A server logs that such a table is empty when it first opens it
    after a restart, which on a replica is an errant transaction.
    """
    # First: on MariaDB and MySQL 5.7, the next query puts the definitions into the cache, so the tables look open.
    opened = {str(name) for _, name, *_ in server.query(f"SHOW OPEN TABLES FROM {quote_name(database)}")}
    where = f"TABLE_SCHEMA = {quote(database)} AND ENGINE = 'MEMORY'"
    names = {str(name) for (name,) in server.query(f"SELECT TABLE_NAME FROM information_schema.TABLES WHERE {where}")}
    return sorted(names - opened)
