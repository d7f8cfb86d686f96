"""Find what a statement's text refers to: tables, functions and tablespaces. Raises `NotUnderstoodError`."""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from kingbus_node.binlog.changed_tables import Statement
from kingbus_node.binlog.statement_kind import read_kind
from kingbus_node.binlog.table_names import TableName
from kingbus_node.binlog.tokens import Tokens

_BEFORE_NAME: Final = frozenset(
    ("LOW_PRIORITY", "HIGH_PRIORITY", "DELAYED", "IGNORE", "INTO", "IF", "NOT", "EXISTS", "LATERAL", "TABLE")
)
_NO_NAME: Final = frozenset(("SELECT", "WITH", "VALUES", "DUAL", "JSON_TABLE"))
_ENDS_TABLE_LIST: Final = frozenset(("WHERE", "GROUP", "HAVING", "ORDER", "LIMIT", "UNION", "SET", "UPDATE", ";"))
_NO_TABLE_OPTIONS: Final = frozenset(
    ("ADD", "ALTER", "CHANGE", "MODIFY", "DROP", "RENAME", "ORDER", "DISCARD", "IMPORT", "PARTITION", "SELECT", "LIKE")
)
"""The words that begin a clause in which a column may be named like a table option."""


def tokens_of(text: str, statement: Statement) -> Tokens:
    return Tokens(text, statement.database, statement.sql_mode, truncated=statement.truncated)


def called_functions(text: str, statement: Statement) -> Iterator[TableName]:
    """Yield each name before a parenthesis, which includes all functions that a statement calls."""
    tokens = tokens_of(text, statement)
    while tokens.token:
        if tokens.at_name and tokens.token != ".":
            name = tokens.name()
            if tokens.token == "(":
                yield name
        else:
            tokens.advance()


def merged_tables(text: str, statement: Statement) -> list[TableName]:
    """Return the tables that a CREATE or ALTER TABLE puts into a MERGE table."""
    tables = []
    for tokens, table in _table_options("UNION", text, statement):
        tokens.advance()
        tokens.skip("=")
        if tokens.skip("("):
            while tokens.at_name:
                tables.append(tokens.name(table.database))
                tokens.skip(",")
    return tables


def without_tablespace(text: str, statement: Statement) -> str:
    """Return a CREATE or ALTER TABLE of the same length that names no general tablespace.

    An option without effect takes its place, because the commas around it may need one.
    """
    for tokens, _ in _table_options("TABLESPACE", text, statement):
        spans = [tokens.span]
        tokens.advance()
        if tokens.token == "=":
            spans.append(tokens.span)
            tokens.advance()
        spans.append(tokens.span)
        if not tokens.identifier_or_string().startswith("innodb_"):  # every server has those
            for (start, end), new in zip(spans, ("MIN_ROWS=0", "", ""), strict=False):
                text = text[:start] + new.ljust(end - start) + text[end:]
    return text


def _table_options(option: str, text: str, statement: Statement) -> Iterator[tuple[Tokens, TableName]]:
    """Stop at each use of a table option in a CREATE or ALTER TABLE, and yield the table. The caller moves past it."""
    if option not in text.upper():
        return
    tokens = tokens_of(text, statement)
    verb = read_kind(tokens).verb
    tokens.skip("IF", "NOT", "EXISTS")
    table = tokens.name()
    while tokens.token:
        if tokens.token == option:
            yield tokens, table
        elif tokens.token not in _NO_TABLE_OPTIONS:
            tokens.skip_one()
        elif verb == "CREATE" or tokens.token == "ORDER":
            return
        else:
            tokens.find(",")


@dataclass(slots=True)
class _Level:
    """The state of `named_tables` within one pair of parentheses."""

    in_table_list: bool = False
    in_query: bool = False  # so FROM is not that of EXTRACT, TRIM or SUBSTRING


def named_tables(text: str, statement: Statement) -> Iterator[TableName]:
    """Yield the tables that a statement's queries and changes name, at any depth. A CTE counts as a table."""
    if text[:7].upper() in ("INSERT ", "REPLACE") and not statement.truncated:
        upper = text.upper()
        if "SELECT" not in upper and "TABLE" not in upper:  # much faster than reading all the values
            return
    tokens = tokens_of(text, statement)
    levels = [_Level()]
    expected = False
    previous = ""
    while tokens.token:
        if expected and tokens.at_name and tokens.token not in _NO_NAME:
            if tokens.token in _BEFORE_NAME:
                tokens.advance()
            else:
                yield tokens.name()
                expected = False
                previous = ""
            continue
        word = tokens.advance()
        level = levels[-1]
        if word == "(":
            levels.append(_Level(in_table_list=expected))
        elif word in ("{", "FOR"):  # { OJ … }, FOR UPDATE, and the index hints FOR JOIN and FOR ORDER BY
            if tokens.token in ("OJ", "UPDATE", "JOIN", "ORDER", "GROUP"):
                tokens.advance()
        elif word == ")":
            levels = levels[:-1] or levels
            expected = False
        else:
            expected = _starts_name(word, previous, tokens.token, level)
        previous = word


def _starts_name(word: str, previous: str, following: str, level: _Level) -> bool:
    """Return whether a table's name follows `word`, and note in `level` what the word begins or ends."""
    if word in ("SELECT", "DELETE"):
        level.in_query = True
        level.in_table_list = False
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
