"""The SQL that undoes a change of one row: for a dry run, and where row events cannot be used. No I/O.

It is exact under `SQL_SESSION`, except for the JSON documents that `check_spelling` refuses.
"""

import re
from collections.abc import Collection, Mapping
from contextlib import suppress
from typing import Final

from kingbus_node.binlog.invert import RowChange
from kingbus_node.binlog.table_map import ColumnType
from kingbus_node.binlog.values import has_sql_types, json_text
from kingbus_node.dbserver.dialect import quote, quote_name, quote_table
from kingbus_node.jobs.recovery.inversion.forms import EXACT_SESSION, Field
from kingbus_node.jobs.recovery.inversion.obstacles import CannotUndoError, Obstacle
from kingbus_node.jobs.recovery.undo.tables import UndoTable

SQL_SESSION: Final = f"{EXACT_SESSION}, foreign_key_checks = 0, unique_checks = 1"
"""Foreign keys are checked beforehand, on the final state. The server would also cascade to rows of later work."""

_CODECS: Final = {"utf8mb4": "utf-8", "utf8mb3": "utf-8", "utf8": "utf-8", "latin1": "cp1252", "ascii": "ascii"}
_ESCAPES: Final = str.maketrans({"\n": "\\n", "\r": "\\r", "\t": "\\t"})
_MEMBER: Final = re.compile(r"'((?:[^']|'')*)'")


def inverse_sql(table: UndoTable, change: RowChange, columns: Collection[int] | None = None) -> str:
    """Return the statement that undoes a change, or '' for an update that has changed none of the columns to undo.

    Those are `columns`, or by default all that are not generated.
    """
    before = None if change.before is None else change.table.values(change.before)
    after = None if change.after is None else change.table.values(change.after)
    if before is None:
        return f"DELETE FROM {quote_table(table.name)} WHERE {_condition(table, after or {})}"
    if after is None:
        return _insert(table, before)
    undone = [at for at in table.plain if before[at] != after[at] and (columns is None or at in columns)]
    return _update(table, before, after, undone) if undone else ""


def _insert(table: UndoTable, row: Mapping[int, bytes | None]) -> str:
    """Return the INSERT that brings a deleted row back."""
    names = ", ".join(map(quote_name, table.names(table.plain)))
    values = ", ".join(_literal(table, field, row[field.position]) for field in table.fields_at(table.plain))
    return f"INSERT INTO {quote_table(table.name)} ({names}) VALUES ({values})"


def _update(
    table: UndoTable, before: Mapping[int, bytes | None], after: Mapping[int, bytes | None], undone: Collection[int]
) -> str:
    """Return the UPDATE that gives the `undone` columns of the row `after` their values from `before`."""
    assignments = [
        f"{quote_name(field.name)} = {_literal(table, field, before[field.position])}"
        for field in table.fields_at(undone)
    ]
    # The server would set a column with ON UPDATE CURRENT_TIMESTAMP to the present time, unless it is assigned.
    unchanged_times = map(quote_name, table.names(table.auto_updated.difference(undone)))
    assignments += [f"{column} = {column}" for column in unchanged_times]
    return f"UPDATE {quote_table(table.name)} SET {', '.join(assignments)} WHERE {_condition(table, after)}"


def check_spelling(table: UndoTable, change: RowChange) -> None:
    """Raise CannotUndoError if SQL cannot spell an old value of a row."""
    before = change.table.values(change.before) if change.before else {}
    after = change.table.values(change.after) if change.after else {}
    for position in table.json_columns:
        # A NULL has no type to lose, and a value that an update has left unchanged is not written.
        if (data := before.get(position)) and data != after.get(position) and has_sql_types(data):
            raise CannotUndoError(
                f"a JSON value in {table.name} holds a DECIMAL, a time or bytes, which SQL would turn into another "
                "type",
                Obstacle.NOT_APPLIED,
                advice="Only an account that may run BINLOG statements can bring it back",
            )


def _condition(table: UndoTable, row: Mapping[int, bytes | None]) -> str:
    """Return the WHERE condition that finds a row. Without a key, it compares all columns exactly, and has LIMIT 1."""
    conditions = []
    for field in table.fields_at(table.key):
        name = quote_name(field.name)
        data = row[field.position]
        if data is None:
            conditions.append(f"{name} IS NULL")
        elif field.column.type is ColumnType.JSON:
            # Only a table without a key is searched by JSON. A digest is compared, because = is not exact for it.
            conditions.append(f"{field.expression} = '{field.form(data)}'")
        elif field.is_string and not table.has_key:
            # A collation could match a row that differs in case.
            conditions.append(f"CAST({name} AS BINARY) = {_string(field.string(data), 'binary')}")
        else:
            conditions.append(field.equals(_literal(table, field, data)))
    return " AND ".join(conditions) + ("" if table.has_key else " LIMIT 1")


def _literal(table: UndoTable, field: Field, data: bytes | None) -> str:
    """Return the SQL for a value from a row image. An ENUM or a SET is a number, with its members in a comment."""
    if data is None:
        return "NULL"
    if field.is_string:
        return _string(field.string(data), field.charset)
    if field.column.type is ColumnType.JSON:
        return f"CAST({_string(json_text(data).encode(), 'utf8mb4')} AS JSON)"
    form = field.form(data)
    if field.column.type not in (ColumnType.ENUM, ColumnType.SET):
        return field.literal(form)
    # The number is exact, whereas the server's list of members may have lost characters.
    members = enumerate(_MEMBER.findall(table.matched.definition.columns[field.position].declaration))
    number = int(form)
    if field.column.type is ColumnType.ENUM:
        names = [name for at, name in members if number == at + 1]
    else:
        names = [name for at, name in members if number >> at & 1]  # a SET has a bit for each member
    shown = re.sub(r"[^\w ,.+-]", "?", ",".join(names))
    return f"{field.literal(form)} /* {shown} */"


def _string(data: bytes, charset: str) -> str:
    """Return text as text if it survives the conversion from UTF-8 and a terminal, and anything else in hex."""
    # KeyError means a character set that is not in `_CODECS`.
    with suppress(UnicodeDecodeError, KeyError):
        literal = quote(data.decode("ascii" if charset == "binary" else _CODECS[charset])).translate(_ESCAPES)
        if literal.isprintable():
            return f"_binary {literal}" if charset == "binary" else literal
    return f"_{charset} X'{data.hex()}'"
