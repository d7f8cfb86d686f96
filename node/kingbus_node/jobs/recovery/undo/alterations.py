"""Tell which tables a statement has altered, and whether they have kept their rows. No I/O.

Column types cannot tell that: two columns of one type may have changed places, or an ENUM may have other members.
Anything that is not recognised counts as a replacement of the table.
"""

from collections.abc import Callable, Collection
from typing import Final

from kingbus_node.binlog.changed_tables import ChangeParser, Statement
from kingbus_node.binlog.table_names import ChangeKind, TableName
from kingbus_node.binlog.tokens import NotUnderstoodError
from kingbus_node.jobs.recovery.inversion.maintenance import changes_no_data
from kingbus_node.jobs.recovery.undo.migrations.clauses import Alter, AlterParser

_DML: Final = ("INSERT", "REPLACE", "UPDATE", "DELETE", "LOAD", "SELECT", "DO")


def altered_tables(
    statement: Statement, tables: Collection[TableName], fold: Callable[[str], str]
) -> dict[TableName, Alter | None]:
    """Return those of `tables` that a statement may have altered, each with what it has done to the columns.

    That is None if the table may have been dropped, emptied or replaced. `fold` returns a name as the server compares
    it.
    """
    altered: dict[TableName, Alter | None] = {}
    # A statement that is not ASCII may have two readings: in the session's character set, and in UTF-8.
    for text in statement.readings:
        parser = None
        try:
            parser = ChangeParser(text, statement)
            named = [change.table for change in parser.changes() if change.kinds[0] is ChangeKind.DDL]
            found = {table for table in tables if any(_covers(name, table, fold) for name in named)}
            # Maintenance such as ANALYZE TABLE is DDL too, but changes no data.
            if found and not changes_no_data(statement) and not _keeps_table(parser):
                altered |= dict.fromkeys(found, _read_alter(parser, statement))
        except NotUnderstoodError, RecursionError:  # then any table counts whose name is in the text
            # DML alters no table, even if it cannot be parsed. Without a parser, not even the verb is known.
            if parser is None or parser.verb not in _DML:
                altered |= {table: None for table in tables if str(table.table).lower() in text.lower()}
    return altered


def _covers(name: TableName, table: TableName, fold: Callable[[str], str]) -> bool:
    """Return whether a name in a statement means `table`. None in the name stands for any database or any table."""
    return all(part is None or fold(part) == fold(own or "") for part, own in zip(name, table, strict=True))


def _keeps_table(parsed: ChangeParser) -> bool:
    """Return whether DDL leaves an existing table's columns and rows as they are."""
    # DDL with TEMPORARY is about a session's own table, even if that has the name of a real one.
    if parsed.kind in ("INDEX", "TRIGGER") or parsed.temporary:
        return True
    # MySQL logs CREATE TABLE IF NOT EXISTS although the table exists. Only OR REPLACE would remove that table.
    return (parsed.verb, parsed.kind) == ("CREATE", "TABLE") and parsed.if_exists and not parsed.replaces


def _read_alter(parsed: ChangeParser, statement: Statement) -> Alter | None:
    """Return what an ALTER TABLE does to the columns. None for other DDL, and if it is not known to keep all rows."""
    if (parsed.verb, parsed.kind) != ("ALTER", "TABLE"):
        return None
    try:
        return AlterParser(statement).read()
    except NotUnderstoodError:
        return None
