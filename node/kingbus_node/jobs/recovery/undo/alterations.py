"""Tell the DDL after which a table's old row events no longer fit it. No I/O.

Column types cannot tell that: two columns of one type may have changed places, or an ENUM may have other members.
Anything that is not recognised counts as an alteration.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Final

from kingbus_node.binlog.changed_tables import ChangeParser, Statement
from kingbus_node.binlog.filtering.references import tokens_of
from kingbus_node.binlog.table_names import ChangeKind, TableName
from kingbus_node.binlog.tokens import NotUnderstoodError, Tokens
from kingbus_node.jobs.recovery.inversion.maintenance import changes_no_data

_KEYS: Final = ("INDEX", "KEY", "UNIQUE", "FULLTEXT", "SPATIAL", "CONSTRAINT", "FOREIGN", "CHECK")
_OPTIONS: Final = (
    "ALGORITHM", "LOCK", "AUTO_INCREMENT", "COMMENT", "FORCE", "ROW_FORMAT", "KEY_BLOCK_SIZE", "STATS_AUTO_RECALC",
    "STATS_PERSISTENT", "STATS_SAMPLE_PAGES", "ENGINE",
)  # fmt: skip
_DML: Final = ("INSERT", "REPLACE", "UPDATE", "DELETE", "LOAD", "SELECT", "DO")


def altered_tables(statement: Statement, tables: Collection[TableName], fold: Callable[[str], str]) -> set[TableName]:
    """Return those of `tables` that a statement may have dropped, emptied, replaced or given other columns. `fold`
    returns a name as the server compares it.
    """
    altered: set[TableName] = set()
    for text in statement.readings:
        parser = None
        try:
            parser = ChangeParser(text, statement)
            named = [change.table for change in parser.changes() if change.kinds[0] is ChangeKind.DDL]
            found = {table for table in tables if any(_covers(name, table, fold) for name in named)}
            if found and not changes_no_data(statement) and not _keeps_columns(parser, text, statement):
                altered |= found
        except (NotUnderstoodError, RecursionError):
            if parser is None or parser.verb not in _DML:
                altered |= {table for table in tables if str(table.table).lower() in text.lower()}
    return altered


def _covers(name: TableName, table: TableName, fold: Callable[[str], str]) -> bool:
    return all(part is None or fold(part) == fold(own or "") for part, own in zip(name, table, strict=True))


def _keeps_columns(parsed: ChangeParser, text: str, statement: Statement) -> bool:
    if parsed.kind in ("INDEX", "TRIGGER") or parsed.temporary:
        return True
    if parsed.kind != "TABLE":
        return False
    if parsed.verb == "CREATE":  # MySQL logs it although the table exists
        return parsed.if_exists and not parsed.replaces
    if parsed.verb != "ALTER":
        return False
    tokens = tokens_of(text, statement)
    if tokens.find("IGNORE", "TABLE") != "TABLE":  # IGNORE deletes rows that violate a new key
        return False
    tokens.skip("IF", "EXISTS")
    tokens.name()
    while tokens.token not in ("", ";"):
        if not _skip_harmless_clause(tokens):
            return False
        tokens.skip(",")
    return True


def _skip_harmless_clause(tokens: Tokens) -> bool:
    """Move past a clause of ALTER TABLE, and return whether it leaves all columns and rows as they are."""
    first = tokens.advance()
    if first in _OPTIONS:  # options need no commas between them
        tokens.skip("=")
        if first != "FORCE":
            value = tokens.advance()
            return first != "ENGINE" or value.strip("'\"`").upper() == "INNODB"
        return True
    is_harmless = (
        (first in ("ADD", "DROP", "RENAME") and tokens.token in _KEYS)
        or (first == "ADD" and tokens.token == "PARTITION")
        or first in ("ALTER", "ENABLE", "DISABLE")  # a default, a visibility, or the keys of MyISAM
    )
    tokens.find(",", consume=False)
    return is_harmless
