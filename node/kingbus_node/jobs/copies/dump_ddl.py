"""Decides whether a statement that ran after a dump's snapshot changes what the dump reads. Pure."""

from collections.abc import Container
from typing import Final

from kingbus_node.binlog.changed_tables import ChangeParser, Statement
from kingbus_node.binlog.statement_kind import DEFINING, TABLES, statement_kind
from kingbus_node.binlog.table_names import TableName
from kingbus_node.binlog.tokens import NotUnderstoodError
from kingbus_node.dbserver.facts.object_names import ObjectNames

_DEFINE_NOTHING: Final = ("INSERT", "REPLACE", "UPDATE", "DELETE", "LOAD", "SELECT", "DO", "ANALYZE")
_REBUILD: Final = ("TRUNCATE", "OPTIMIZE", "REPAIR")
_PROGRAMS: Final = ("PROCEDURE", "FUNCTION", "EVENT")
_NOT_DEFINITIONS: Final = ("USER", "ROLE", "INSTANCE", "RESOURCE")  # accounts are dumped as rows, the others not at all


def spoils_dump(statement: Statement, names: ObjectNames, finished: Container[TableName]) -> bool:
    """Return whether a statement may have changed one of the dump's objects, or is not understood. Changes to rows do
    not count. `finished`: the tables whose rows had all been read before it ran.
    """
    if statement_kind(statement.text, statement.sql_mode, truncated=statement.truncated).verb in _DEFINE_NOTHING:
        return False
    try:
        return any(_spoils(ChangeParser(text, statement), names, finished) for text in statement.readings)
    except NotUnderstoodError, RecursionError:
        return True


def _spoils(parser: ChangeParser, names: ObjectNames, finished: Container[TableName]) -> bool:
    """Decide for one reading of a statement's text. Raises NotUnderstoodError."""
    tables = [change.table for change in parser.changes() if _is_dumped(names, "table", change.table)]
    if parser.verb in _REBUILD:  # the definition stays, but the snapshot can no longer read the rows
        return any(table not in finished for table in tables)
    # The statement defines nothing, as with GRANT or FLUSH, or only something of which a dump has no definition.
    if parser.verb not in DEFINING or parser.temporary or parser.kind in _NOT_DEFINITIONS:
        return False
    return _changes_definition(parser, names, names_dumped_table=bool(tables))


def _changes_definition(parser: ChangeParser, names: ObjectNames, *, names_dumped_table: bool) -> bool:
    """Return whether a statement such as CREATE, ALTER or DROP may change an object that the dump has."""
    verb = parser.verb
    kind = parser.kind
    only_adds = verb == "CREATE" and parser.if_exists  # IF NOT EXISTS
    if kind in TABLES:
        return names_dumped_table and not only_adds
    if kind in ("DATABASE", "SCHEMA"):
        return _is_dumped(names, "database", parser.subject) and not only_adds
    if kind == "INDEX":
        return names_dumped_table
    if kind == "TRIGGER":
        if names_dumped_table:
            return True
        # DROP TRIGGER names no table, and OR REPLACE may remove a dumped trigger. A plain CREATE on a table that is not
        # dumped is harmless, even if the trigger's name has no database: it is then in that of its table.
        return _is_dumped(names, kind, parser.subject) and (verb != "CREATE" or parser.replaces)
    if kind in _PROGRAMS:
        return _is_dumped(names, kind, parser.name()) and not only_adds
    return True  # a kind of object that is not known here


def _is_dumped(names: ObjectNames, kind: str, name: TableName) -> bool:
    """Return whether the dump may have an object. It may, if the name is incomplete or could not be decoded."""
    is_unknown = not name.database or "\N{REPLACEMENT CHARACTER}" in str(name)
    return is_unknown or names.may_have(kind, name.database or "", name.table or "")
