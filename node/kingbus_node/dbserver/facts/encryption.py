"""Reads what a server encrypts on its disk."""

from typing import Final

from kingbus_node.dbserver.facts.variables import read_variables
from kingbus_node.dbserver.queries import Queries
from kingbus_node.store.source_variables import BINLOG_ENCRYPTION

_ALL_TABLES: Final = ("default_table_encryption", "innodb_encrypt_tables", "aria_encrypt_tables")
_TABLE: Final = (
    "SELECT CONCAT(TABLE_SCHEMA, '.', TABLE_NAME) FROM information_schema.TABLES "
    "WHERE CREATE_OPTIONS REGEXP 'ENCRYPTION=.Y|ENCRYPTED.?=.?(YES|ON)' LIMIT 1"
)


def encrypts_binlog(server: Queries) -> bool:
    return "ON" in read_variables(server, BINLOG_ENCRYPTION).values()


def find_encrypted(server: Queries) -> str:
    """Return something that the server encrypts, as a phrase; '' if there is nothing. Raises ServerError."""
    if encrypts_binlog(server):
        return "its binlog"
    if {"ON", "FORCE"}.intersection(read_variables(server, _ALL_TABLES).values()):
        return "its tables"
    return next((f"the table {name}" for (name,) in server.query(_TABLE)), "")
