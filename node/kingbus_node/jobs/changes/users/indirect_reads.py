"""Finds the views and MERGE tables that a filter allows, but through which a query may read a hidden table.

A view reads with its definer's privileges, and a MERGE table needs none on its parts. This module is pure.
"""

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from typing import Final

from kingbus_node.binlog.changed_tables import Statement
from kingbus_node.binlog.filtering.references import called_functions, merged_tables, named_tables
from kingbus_node.binlog.filtering.tables import AllowedTables
from kingbus_node.binlog.table_names import TableName
from kingbus_node.binlog.tokens import NotUnderstoodError

_READING_FUNCTIONS: Final = ("load_file", "nextval", "lastval", "setval")  # built in; they read a file or a sequence


@dataclass(frozen=True, slots=True)
class Definitions:
    """The views, MERGE tables and stored functions of some databases. A text is '' if the server does not show it."""

    views: Mapping[TableName, str] = field(default_factory=dict)  # each with its query
    merge_tables: Mapping[TableName, str] = field(default_factory=dict)  # each with its CREATE TABLE
    functions: Collection[TableName] = ()


def find_indirect_readers(
    definitions: Definitions, databases: Collection[str], allowed: AllowedTables
) -> list[TableName]:
    """Return the views and MERGE tables that may read a hidden table, or any outside `databases`."""
    known = {allowed.fold(TableName(database, None)).database for database in databases}
    reads = {view: _read_by_view(view, text, definitions.functions) for view, text in definitions.views.items()}
    reads |= {table: _parts_of(table, text) for table, text in definitions.merge_tables.items()}
    found: dict[TableName, TableName] = {}  # by folded name

    def is_hidden(name: TableName) -> bool:
        return name in found or name.database not in known or not allowed.allows(name)

    while True:  # a reader that is found counts as hidden itself, so repeat until no further one turns up
        # `names` is None if the definition does not tell what is read, which counts as reading a hidden table.
        more = {
            allowed.fold(reader): reader
            for reader, names in reads.items()
            if allowed.fold(reader) not in found and (names is None or any(map(is_hidden, map(allowed.fold, names))))
        }
        if not more:
            return sorted(found.values())
        found |= more


def _read_by_view(view: TableName, text: str, functions: Collection[TableName]) -> list[TableName] | None:
    """Return the tables that a view reads, or None if its query does not tell."""
    # The server quotes the name of a function that is not built in, which the parser's names do not show. A view that
    # was created with sql_quote_show_create = 0 prints a stored function like a built-in one.
    own = (str(name.table).lower() for name in functions if name.database == view.database)
    reading = {*_READING_FUNCTIONS, *own}
    try:
        calls = called_functions(text, Statement(b""))
        # The server hides the query, or the view calls a function that may read data: one with a quoted name, one
        # with a database before its name, or one of `reading`.
        if not text or "`(" in text or any(name.database or str(name.table).lower() in reading for name in calls):
            return None
        return list(named_tables(text, Statement(b"", view.database)))
    except NotUnderstoodError:
        return None


def _parts_of(table: TableName, text: str) -> list[TableName] | None:
    """Return the tables of which a MERGE table consists, or None if its definition does not tell."""
    try:
        return merged_tables(text, Statement(b"", table.database)) if text else None
    except NotUnderstoodError:
        return None
