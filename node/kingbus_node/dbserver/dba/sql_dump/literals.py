"""The SQL with which a server spells a value as a literal that loads as the very same bits.

The server's QUOTE would take longer than all else in a dump. So the server leaves text as it is and puts a random mark
for each quotation mark, and `finish` escapes many rows at once.
"""

import codecs
import secrets
from typing import Final

from kingbus_node.dbserver.columns import TableColumn
from kingbus_node.dbserver.dialect import Dialect

GEOMETRIES: Final = frozenset(
    {"geometry", "point", "linestring", "polygon", "multipoint", "multilinestring", "multipolygon"}
    | {"geometrycollection", "geomcollection"}
)
_RANDOM: Final = secrets.token_urlsafe(8)
GAP: Final = f"\x02{_RANDOM}"
"""A mark that no data has, for the place of a value that is sent apart."""
_MARK: Final = f"\x01{_RANDOM}"
_ESCAPES: Final = (
    (b"\\", b"\\\\"),
    (b"'", b"\\'"),
    (b"\0", b"\\0"),
    (b"\x1a", b"\\Z"),
    (b"\n", b"\\n"),
    (b"\r", b"\\r"),
)
"""The client drops a carriage return before a line feed, and no value may look like a line of the dump."""
_NUMBERS: Final = frozenset({"tinyint", "smallint", "mediumint", "int", "bigint", "decimal", "year"})
_BY_NUMBER: Final = frozenset({"bit", "enum", "set"})  # two members of an ENUM can compare as equal
_TIMES: Final = frozenset({"date", "time", "datetime", "timestamp"})
_OWN_TEXT_FORM: Final = frozenset({"uuid", "inet4", "inet6"})  # MariaDB would take bytes for their stored form
_UTF8: Final = frozenset({"utf8", "utf8mb3", "utf8mb4"})
_LATIN1: Final = "".join(bytes([byte]).decode("cp1252", "ignore") or chr(byte) for byte in range(256))
"""The servers' latin1 is cp1252, with control characters in its five gaps."""


def literal(column: TableColumn, dialect: Dialect, value: str = "", *, keep_latin1: bool = False) -> str:
    """Return an expression for the literal of a column's value, or of the expression `value` of the same type.

    Its result needs `finish`. It is NULL, rather than the word, if it would exceed max_allowed_packet. MySQL's JSON is
    not handled here: see `json_values`. With `keep_latin1`, such text also needs `from_latin1`.
    """
    value = value or column.quoted_name
    kind = column.type
    if kind in _NUMBERS:
        spelled = f"CONCAT({value})"
    elif kind in _BY_NUMBER:
        spelled = f"CONCAT(CAST({value} AS UNSIGNED))"
    elif kind in _TIMES or column.charset in _UTF8 or (keep_latin1 and column.charset == "latin1"):
        spelled = _quoted(value)
    elif kind == "double":
        # Quoted, because the number -0 is 0. MySQL 8 cuts a DOUBLE to 22 characters, except as JSON.
        spelled = _quoted(f"{value} * 1e0" if dialect.is_mariadb else f"CAST({value} * 1e0 AS JSON)")
    elif kind == "float":
        # A FLOAT itself is printed with six digits. Only an underflow gives MariaDB a negative zero.
        spelled = f"IF({value} = 0 AND ATAN2({value}, -1) < 0, '-1e-50', CONCAT({value} * 1e0))"
    elif kind in _OWN_TEXT_FORM or column.charset == "latin1":  # each byte of latin1 has a character of its own
        spelled = _quoted(f"CONVERT({value} USING utf8mb4)")
    elif column.charset != "binary":
        text = f"CONVERT({value} USING utf8mb4)"
        survives = f"CAST(CONVERT({text} USING {column.charset}) AS BINARY) = CAST({value} AS BINARY)"
        spelled = f"IF({survives}, CAST({_quoted(text)} AS BINARY), {hex_literal(value)})"
    else:
        spelled = hex_literal(value)
    return f"IF({value} IS NULL, 'NULL', {spelled})" if column.is_nullable else spelled


def hex_literal(value: str) -> str:
    """Return an expression like `literal`, for a value's bytes."""
    return f"CONCAT('X{_MARK}', HEX(CAST({value} AS BINARY)), '{_MARK}')"


def finish(literals: bytes) -> bytes:
    """Turn results of `literal`, with any punctuation between them, into SQL."""
    return _escape(literals).replace(_MARK.encode(), b"'")


def from_latin1(text: bytes) -> bytes:
    """Convert text to UTF-8. A server takes longer for that than for reading and spelling the rows."""
    return text if text.isascii() else codecs.charmap_decode(text, "strict", _LATIN1)[0].encode()


def quote_bytes(text: bytes) -> bytes:
    """Return the literal for UTF-8 text."""
    return b"'%b'" % _escape(text)


def _escape(text: bytes) -> bytes:
    for character, escaped in _ESCAPES:
        if character[0] in text:  # several times faster than a replacement that finds nothing
            text = text.replace(character, escaped)
    return text


def _quoted(text: str) -> str:
    return f"CONCAT('{_MARK}', {text}, '{_MARK}')"
