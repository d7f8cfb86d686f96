"""Gives a dump the exact values of FLOAT columns, which servers send as text with only six digits.

A second snapshot, at the same GTIDs as the tool's, yields an UPDATE for each row that would load with another value.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import Final, NamedTuple

from kingbus_node.dbserver.client.connection import ServerConnection
from kingbus_node.dbserver.dba.databases import SYSTEM_SCHEMAS_SQL
from kingbus_node.dbserver.dialect import quote_name
from kingbus_node.dbserver.queries import Queries

SKIPPED_SCHEMAS: Final = f"{SYSTEM_SCHEMAS_SQL}, 'ndbinfo'"
"""The databases without a user's objects, as a list for SQL."""
_IS_ROUNDED: Final = "DATA_TYPE = 'float' AND NUMERIC_SCALE IS NULL AND COALESCE(GENERATION_EXPRESSION, '') = ''"
_ENGINES: Final = ("InnoDB", "ROCKSDB", "MyISAM", "Aria", "MEMORY")
_NUMBERS: Final = ("decimal", "double", "float", "bit", "year", "enum", "set")
_TEXT_FORMS: Final = ("date", "time", "datetime", "timestamp", "uuid", "inet4", "inet6")
_BATCH: Final = 250  # statements in a transaction; with the longest keys, they fit the smallest max_allowed_packet


class _Literal(NamedTuple):
    """How to write a column's exact value: `selected` gives the text for the ``{}`` in `template`."""

    selected: str
    template: str


@dataclass(frozen=True, slots=True)
class FloatTable:
    """A table with FLOAT columns. Without a `key`, its rows cannot be corrected."""

    schema: str
    name: str
    floats: Sequence[str]
    key: dict[str, _Literal]
    self_updating: Sequence[str]  # columns with ON UPDATE CURRENT_TIMESTAMP


def read_float_tables(server: Queries) -> list[FloatTable]:
    """Return the tables whose values a dump tool rounds. Raises ServerError."""
    names = server.query(
        "SELECT TABLE_SCHEMA, TABLE_NAME FROM information_schema.COLUMNS "
        f"WHERE {_IS_ROUNDED} AND TABLE_SCHEMA NOT IN ({SKIPPED_SCHEMAS})"
    )
    found = (_read_table(server, str(schema), str(name)) for schema, name in sorted(set(names), key=str))
    return [table for table in found if table is not None]


def _read_table(server: Queries, schema: str, name: str) -> FloatTable | None:
    table = f"TABLE_SCHEMA = _utf8mb4 X'{schema.encode().hex()}' AND TABLE_NAME = _utf8mb4 X'{name.encode().hex()}'"
    kinds = server.query(f"SELECT TABLE_TYPE, ENGINE FROM information_schema.TABLES WHERE {table}")
    if not kinds or kinds[0][0] == "VIEW":
        return None
    columns = server.table(
        "SELECT COLUMN_NAME name, DATA_TYPE type, CHARACTER_SET_NAME charset, COLUMN_KEY role, EXTRA extra, "
        f"COALESCE(GENERATION_EXPRESSION, '') expression, {_IS_ROUNDED} rounded FROM information_schema.COLUMNS "
        f"WHERE {table} ORDER BY ORDINAL_POSITION"
    )
    key = [column for column in columns if column["role"] == "PRI"]
    # In a system-versioned table, an update would add to the history.
    can_update = kinds[0][0] == "BASE TABLE" and kinds[0][1] in _ENGINES
    if not can_update or any(column["type"] == "float" or column["expression"] for column in key):
        key = []
    return FloatTable(
        schema,
        name,
        [str(column["name"]) for column in columns if column["rounded"] == "1"],
        {str(c["name"]): _literal(quote_name(str(c["name"])), str(c["type"]), c["charset"]) for c in key},
        [str(column["name"]) for column in columns if "on update" in str(column["extra"]).lower()],
    )


def _literal(column: str, kind: str, charset: str | None) -> _Literal:
    if kind in _NUMBERS or (kind.endswith("int") and not kind.endswith("point")):
        return _Literal(f"{column} + 0", "{}")
    if kind in _TEXT_FORMS:
        return _Literal(column, "'{}'")
    return _Literal(f"HEX({column})", f"_{charset or 'binary'} X'{{}}'")


def corrections(snapshot: ServerConnection, tables: Sequence[FloatTable], *, can_cast: bool) -> Iterator[bytes]:
    """Yield SQL for a client program, to run after the dump's rows and before its triggers. Raises ServerError.

    `snapshot` is in the time zone +00:00. Without `can_cast` (to FLOAT), rows that need no correction get one too.
    """
    yield (
        b"\n--\n-- Exact values of FLOAT columns\n--\n\n"
        b"SET NAMES utf8mb4, time_zone = '+00:00', sql_mode = '', foreign_key_checks = 0;\nDELIMITER ;;\n"
    )
    for table in tables:
        statements = _updates(snapshot, table, can_cast)
        while batch := "".join(islice(statements, _BATCH)):
            yield f"BEGIN;\n{batch}COMMIT;;\n".encode()
    yield b"DELIMITER ;\n"


def _updates(snapshot: ServerConnection, table: FloatTable, can_cast: bool) -> Iterator[str]:
    name, floats = f"{quote_name(table.schema)}.{quote_name(table.name)}", list(map(quote_name, table.floats))
    loaded = "CAST(CONCAT({0}) AS FLOAT)" if can_cast else "CONCAT({0})"
    selected = [*(f"IFNULL({column} + 0e0, 'NULL')" for column in floats), *(k.selected for k in table.key.values())]
    changed = " OR ".join(f"{column} <> {loaded.format(column)}" for column in floats)
    kept = [f"{column} = {column}" for column in map(quote_name, table.self_updating)]
    key = [(quote_name(column), literal.template) for column, literal in table.key.items()]
    for row in snapshot.stream(f"SELECT {', '.join(selected)} FROM {name} WHERE {changed}"):
        values = ", ".join([*(f"{column} = {value}" for column, value in zip(floats, row, strict=False)), *kept])
        where = zip(key, row[len(floats) :], strict=True)
        found = " AND ".join(f"{column} = {template.format(value)}" for (column, template), value in where)
        yield f"UPDATE {name} SET {values} WHERE {found};\n"
