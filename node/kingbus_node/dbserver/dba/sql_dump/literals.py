"""The SQL with which a server spells a value as a literal that loads as the very same bits. Pure."""

from __future__ import annotations

from typing import Final

from kingbus_node.dbserver.dba.sql_dump.tables import Column
from kingbus_node.dbserver.dialect import Dialect

GEOMETRIES: Final = frozenset(
    {"geometry", "point", "linestring", "polygon", "multipoint", "multilinestring", "multipolygon"}
    | {"geometrycollection", "geomcollection"}
)
_NUMBERS: Final = frozenset({"tinyint", "smallint", "mediumint", "int", "bigint", "decimal", "year"})
_BY_NUMBER: Final = frozenset({"bit", "enum", "set"})  # two members of an ENUM can compare as equal
_TIMES: Final = frozenset({"date", "time", "datetime", "timestamp"})
_OWN_TEXT_FORM: Final = frozenset({"uuid", "inet4", "inet6"})  # MariaDB would take bytes for their stored form
_UTF8: Final = frozenset({"utf8", "utf8mb3", "utf8mb4"})


def literal(column: Column, dialect: Dialect, value: str = "") -> str:
    """Return an expression for the literal of a column's value, or of the expression `value` of the same type.

    The literal is valid UTF-8 without a zero byte, but may have line breaks. It is NULL, rather than the word, if it
    would exceed max_allowed_packet. MySQL's JSON is not handled here: see `json_values`.
    """
    value, kind = value or column.name, column.kind
    if kind in _TIMES:
        return f"QUOTE({value})"
    if kind in _OWN_TEXT_FORM:
        return f"QUOTE(CAST({value} AS CHAR))"
    if kind == "double":
        # Quoted, because the number -0 is 0. MySQL 8 cuts a DOUBLE to 22 characters, except as JSON.
        return f"QUOTE({value} * 1e0)" if dialect.is_mariadb else f"QUOTE(CAST({value} * 1e0 AS JSON))"
    if kind in _NUMBERS:
        spelled = value
    elif kind in _BY_NUMBER:
        spelled = f"CAST({value} AS UNSIGNED)"
    elif kind == "float":
        # A FLOAT itself is printed with six digits. Only an underflow gives MariaDB a negative zero.
        spelled = f"IF({value} = 0 AND ATAN2({value}, -1) < 0, '-1e-50', CONCAT({value} * 1e0))"
    elif column.charset in _UTF8:
        return _quoted(value)
    elif column.charset == "latin1":  # each of its bytes has a character of its own
        return _quoted(f"CONVERT({value} USING utf8mb4)")
    elif column.charset and column.charset != "binary":
        text = f"CONVERT({value} USING utf8mb4)"
        survives = f"CAST(CONVERT({text} USING {column.charset}) AS BINARY) = CAST({value} AS BINARY)"
        spelled = f"IF({survives}, {_quoted(text)}, {hex_literal(value)})"
    else:
        spelled = hex_literal(value)
    return f"IF({value} IS NULL, 'NULL', CONCAT({spelled}))" if column.is_nullable else spelled


def hex_literal(value: str) -> str:
    return f"CONCAT('X''', HEX(CAST({value} AS BINARY)), '''')"


def quote_bytes(text: bytes) -> bytes:
    """Return the literal for UTF-8 text, as the server's QUOTE does."""
    escaped = text.replace(b"\\", b"\\\\").replace(b"'", b"\\'").replace(b"\0", b"\\0").replace(b"\x1a", b"\\Z")
    return b"'" + escaped + b"'"


def _quoted(text: str) -> str:
    return f"QUOTE(CAST({text} AS BINARY))"
