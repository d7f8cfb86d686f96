"""Decide whether a filtered user gets a statement, by the objects that it changes.

The text does not show what triggers, stored functions and views read or change in turn. With row format that does not
matter, because those changes are row events.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final, TypeAlias

from kingbus_node.binlog.changed_tables import MAX_STATEMENT, ChangeParser, Statement
from kingbus_node.binlog.filtering.tables import AllowedTables, shadowed_tables
from kingbus_node.binlog.table_names import TableName
from kingbus_node.binlog.tokens import NotUnderstoodError, Tokens

Verdict: TypeAlias = bool | str
"""True to send a statement, False to hide it, or the text to send in its place."""

_DML: Final = ("INSERT", "REPLACE", "LOAD", "UPDATE", "DELETE")
_MAINTENANCE: Final = ("OPTIMIZE", "REPAIR", "ANALYZE")
_TRANSACTION_CONTROL: Final = ("BEGIN", "COMMIT", "ROLLBACK", "SAVEPOINT", "RELEASE", "XA")
_BEFORE_NAME: Final = frozenset(
    ("LOW_PRIORITY", "HIGH_PRIORITY", "DELAYED", "IGNORE", "INTO", "IF", "NOT", "EXISTS", "LATERAL", "TABLE")
)
_NO_NAME: Final = frozenset(("SELECT", "WITH", "VALUES", "DUAL", "JSON_TABLE"))
_ENDS_TABLE_LIST: Final = frozenset(("WHERE", "GROUP", "HAVING", "ORDER", "LIMIT", "UNION", "SET", "UPDATE", ";"))


class UnfilterableError(Exception):
    """A transaction that can be neither sent nor hidden. The message completes "it …", and quotes nothing of it."""


def judge_statement(statement: Statement, allowed: AllowedTables) -> Verdict:
    """Judge any statement but the server's own BEGIN, COMMIT, SAVEPOINT and XA. Raises `UnfilterableError`."""
    try:
        verdicts = [_judge(text, statement, allowed) for text in statement.readings]
    except (NotUnderstoodError, RecursionError):
        problem = f"is over {MAX_STATEMENT >> 20} MiB long" if statement.truncated else "is not understood"
        raise UnfilterableError(f"has a statement that {problem}, and may use hidden tables") from None
    if len(set(verdicts)) > 1:
        raise UnfilterableError("has a statement whose table names depend on the character set")
    return verdicts[0]


def _judge(text: str, statement: Statement, allowed: AllowedTables) -> Verdict:
    parser = ChangeParser(text, statement)
    changed = [change.table for change in parser.changes()]
    verb, kind = parser.verb, "TABLE" if parser.kind == "TABLES" else parser.kind
    if verb in _TRANSACTION_CONTROL:
        raise NotUnderstoodError
    if kind in ("DATABASE", "SCHEMA"):
        return allowed.allows_part_of(parser.subject.database or "")
    if kind in ("VIEW", "TRIGGER") and verb != "DROP" and not allowed.views_and_triggers:
        return False
    if (verb, kind) == ("DROP", "TRIGGER"):  # it does not name its table, so the user may not have the trigger
        visible = allowed.allows_part_of(parser.subject.database or "")
        return visible and f"DROP TRIGGER IF EXISTS {_sql_names([parser.subject], statement)}"
    if verb == "RENAME" or (verb == "ALTER" and len(changed) > 1):
        return _judge_rename(parser, changed, statement, allowed)
    kept = [table for table in changed if allowed.allows(table)]
    if not kept:
        return False  # accounts, routines, scheduled events and FLUSH too: they change no table
    if (verb, kind) == ("DROP", "VIEW"):  # a view of hidden tables was not sent
        return f"DROP VIEW IF EXISTS {_sql_names(kept, statement)}"
    if verb in _MAINTENANCE or verb == "DROP":
        start = f"{verb}{' TEMPORARY' * parser.temporary} {kind or 'TABLE'}{' IF EXISTS' * parser.if_exists}"
        return kept == changed or f"{start} {_sql_names(kept, statement)}"
    used = [*changed, *filter(None, [parser.like])]
    if verb in _DML or verb == "CREATE" or kind == "VIEW":
        used += _named_tables(text, statement)
    if all(map(allowed.allows, used)):
        return True
    if kind in ("VIEW", "TRIGGER"):
        return False  # it holds no rows
    if verb in _DML:
        raise UnfilterableError("has a change in statement format that uses both allowed and hidden tables")
    raise UnfilterableError("creates an allowed table from a hidden one")


def _judge_rename(
    parser: ChangeParser, tables: Sequence[TableName], statement: Statement, allowed: AllowedTables
) -> Verdict:
    """Judge RENAME, and ALTER TABLE with a new name or another table's partition."""
    # The swap of an online schema change is sent even to a user whose filter excludes the shadow tables.
    visible = [any(map(allowed.allows, (table, *shadowed_tables(table)))) for table in tables]
    if all(visible) or not any(visible):
        return any(visible)
    if parser.verb != "RENAME" or visible[::2] != visible[1::2]:
        raise UnfilterableError("moves rows between an allowed and a hidden table, by a rename or an exchange")
    names = [_sql_names([table], statement) for table, keep in zip(tables, visible, strict=True) if keep]
    pairs = ",".join(f"{old} TO {new}" for old, new in zip(names[::2], names[1::2], strict=True))
    return f"RENAME TABLE{' IF EXISTS' * parser.if_exists} {pairs}"


def _sql_names(tables: Iterable[TableName], statement: Statement) -> str:
    """Return the names for a statement with the same default database, as short as they can safely be."""
    parts = ((table[1:] if table.database == statement.database else table) for table in tables)
    return ",".join(".".join(f"`{(part or '').replace('`', '``')}`" for part in name) for name in parts)


@dataclass(slots=True)
class _Level:
    """The state of `_named_tables` within one pair of parentheses."""

    in_table_list: bool = False
    in_query: bool = False  # so FROM is not that of EXTRACT, TRIM or SUBSTRING


def _named_tables(text: str, statement: Statement) -> Iterator[TableName]:
    """Yield the tables that a statement's queries and changes name, at any depth. A CTE counts as a table."""
    if text[:7].upper() in ("INSERT ", "REPLACE") and not statement.truncated:
        upper = text.upper()
        if "SELECT" not in upper and "TABLE" not in upper:  # much faster than reading all the values
            return
    tokens = Tokens(text, statement.database, statement.sql_mode, truncated=statement.truncated)
    levels, expected, previous = [_Level()], False, ""
    while tokens.token:
        if expected and tokens.at_name and tokens.token not in _NO_NAME:
            if tokens.token in _BEFORE_NAME:
                tokens.advance()
            else:
                yield tokens.name()
                expected, previous = False, ""
            continue
        word, level = tokens.advance(), levels[-1]
        if word == "(":
            levels.append(_Level(in_table_list=expected))
        elif word in ("{", "FOR"):  # { OJ … }, FOR UPDATE, and the index hints FOR JOIN and FOR ORDER BY
            if tokens.token in ("OJ", "UPDATE", "JOIN", "ORDER", "GROUP"):
                tokens.advance()
        elif word == ")":
            levels, expected = levels[:-1] or levels, False
        else:
            expected = _starts_name(word, previous, tokens.token, level)
        previous = word


def _starts_name(word: str, previous: str, following: str, level: _Level) -> bool:
    """Return whether a table's name follows `word`, and note in `level` what the word begins or ends."""
    if word in ("SELECT", "DELETE"):
        level.in_query, level.in_table_list = True, False
        return False
    # Not ON UPDATE, ON DUPLICATE KEY UPDATE, OR REPLACE, a trigger's event, or the functions INSERT() and REPLACE().
    is_verb = previous not in ("ON", "KEY", "OR", "BEFORE", "AFTER")
    if word in ("INSERT", "REPLACE"):
        return is_verb and following != "("
    if word == "JOIN" or (word == "UPDATE" and is_verb) or (word == "FROM" and level.in_query):
        level.in_table_list = True
        return True
    level.in_table_list &= word not in _ENDS_TABLE_LIST
    if word == "USING":
        return level.in_table_list and following != "("
    return word == "TABLE" or (level.in_table_list and word in (",", "STRAIGHT_JOIN"))
