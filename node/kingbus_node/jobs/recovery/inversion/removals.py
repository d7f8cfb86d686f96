"""Recognise the DDL that only removes rows, with or without their tables. A backup can give those back. No I/O."""

from contextlib import suppress
from typing import NamedTuple

from kingbus_node.binlog.changed_tables import ChangeParser, Statement, changed_tables
from kingbus_node.binlog.filtering.references import tokens_of
from kingbus_node.binlog.table_names import TableName
from kingbus_node.binlog.tokens import NotUnderstoodError


class Removal(NamedTuple):
    """A TRUNCATE or a DROP of tables, of a database or of partitions."""

    tables: tuple[TableName, ...]  # as it names them, so some may not have existed; a database has no `table`
    drops: bool = False  # the tables themselves are gone
    partitions: tuple[str, ...] = ()  # only these have lost their rows
    drops_partitions: bool = False


def read_removal(statement: Statement) -> Removal | None:
    """Return what a TRUNCATE or a DROP removes, or None for any other statement."""
    # A statement that the parser cannot read, or that is nested too deeply for it, counts as other DDL.
    with suppress(NotUnderstoodError, RecursionError):
        parser = ChangeParser(statement.text, statement)
        parser.changes()
        tables = tuple(change.table for change in changed_tables(statement))
        match parser.verb, parser.kind:
            case "TRUNCATE", _:
                return Removal(tables)
            case "DROP", "TABLE" | "TABLES" | "DATABASE" | "SCHEMA" if not parser.temporary:
                return Removal(tables, drops=True)
            case "ALTER", "TABLE":
                return _of_partitions(statement, tables)
    return None


def _of_partitions(statement: Statement, tables: tuple[TableName, ...]) -> Removal | None:
    """Return what an ALTER TABLE removes with TRUNCATE PARTITION or DROP PARTITION, or None if it has neither."""
    tokens = tokens_of(statement.text, statement)
    verb = tokens.find("TRUNCATE", "DROP")  # with PARTITION, either is the statement's only change
    if not tokens.skip("PARTITION"):
        return None
    tokens.skip("IF", "EXISTS")
    # TRUNCATE PARTITION ALL empties the whole table.
    names = () if tokens.token == "ALL" else tuple(str(name.table) for name in tokens.names())
    return Removal(tables, partitions=names, drops_partitions=verb == "DROP")
