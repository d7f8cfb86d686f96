"""Server responses: OK, ERR and EOF packets, and result sets of the text protocol.

A result set has the column count, one definition per column, EOF, one packet per row, and EOF. With DEPRECATE_EOF, the
first EOF is omitted and the last is an OK packet that starts with 0xfe. A value is a length-encoded string, or 0xfb for
NULL. Dumps always end with the old EOF ("Protocol::EOF_Packet"; captured). Column types match those of the real servers
(captured), because clients convert values by type.
"""

import struct
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from enum import IntEnum, IntFlag
from typing import Final

from kingbus_node.wire import limits
from kingbus_node.wire.capabilities import Capability, ServerStatus
from kingbus_node.wire.errors import MySQLError
from kingbus_node.wire.fields import lenenc_bytes, lenenc_int

BINARY_CHARSET: Final = 63
"""The charset of numbers and binary strings."""
_NULL: Final = b"\xfb"


class ColumnType(IntEnum):
    """Types in column definitions that a node sends."""

    LONG = 0x03
    DOUBLE = 0x05
    NULL = 0x06
    LONGLONG = 0x08
    TIME = 0x0B
    DATETIME = 0x0C
    NEWDECIMAL = 0xF6
    MEDIUM_BLOB = 0xFA
    LONG_BLOB = 0xFB
    VAR_STRING = 0xFD


class ColumnFlag(IntFlag):
    NOT_NULL = 0x0001
    UNSIGNED = 0x0020
    BINARY = 0x0080


Value = bytes | None
"""A value in a row: its text, or NULL."""


@dataclass(frozen=True, slots=True)
class Column:
    """A column definition. `length` is the maximum in bytes; a `charset` of None means the connection's."""

    name: bytes
    type: ColumnType
    length: int
    flags: int = 0
    decimals: int = 0
    charset: int | None = None

    def encode(self, connection_charset: int) -> bytes:
        """Encode as Protocol::ColumnDefinition41, with empty schema and table names."""
        charset = connection_charset if self.charset is None else self.charset
        return b"".join(
            (
                b"\x03def\0\0\0",
                lenenc_bytes(self.name),
                b"\0\x0c",
                struct.pack("<HIBHBxx", charset, self.length, self.type, self.flags, self.decimals),
            )
        )


def text_column(name: str, length: int = 1020, *, nullable: bool = False) -> Column:
    """Return a VAR_STRING column of at most `length` bytes."""
    return Column(name.encode(), ColumnType.VAR_STRING, length, 0 if nullable else ColumnFlag.NOT_NULL, 31)


def integer_column(
    name: str, length: int = 21, *, unsigned: bool = True, nullable: bool = False, wide: bool = True
) -> Column:
    """Return an integer column: LONGLONG if `wide`, otherwise LONG."""
    flags = ColumnFlag.BINARY
    if unsigned:
        flags |= ColumnFlag.UNSIGNED
    if not nullable:
        flags |= ColumnFlag.NOT_NULL
    kind = ColumnType.LONGLONG if wide else ColumnType.LONG
    return Column(name.encode(), kind, length, flags, 0, BINARY_CHARSET)


@dataclass(frozen=True, slots=True)
class ResultSet:
    """Columns and rows. `rows` may be a generator; it is consumed while sending."""

    columns: Sequence[Column]
    rows: Iterable[Sequence[Value]]


@dataclass(frozen=True, slots=True)
class Ok:
    """The outcome of a statement that returns no rows."""

    warnings: int = 0


def ok_packet(
    *, status: int = ServerStatus.AUTOCOMMIT, warnings: int = 0, info: bytes = b"", eof: bool = False
) -> bytes:
    """Build an OK packet with no affected rows or insert id. `eof`: the form that ends a result set (DEPRECATE_EOF)."""
    return (b"\xfe" if eof else b"\x00") + b"\0\0" + struct.pack("<HH", status, warnings) + info


def eof_packet(*, status: int = ServerStatus.AUTOCOMMIT) -> bytes:
    """Build the EOF packet that is used without DEPRECATE_EOF, and at the end of every dump."""
    return b"\xfe" + struct.pack("<HH", 0, status)  # no warnings


def err_packet(error: MySQLError, *, sqlstate: bool = True) -> bytes:
    """Build an ERR packet, its message cut to 512 bytes as in MySQL. `sqlstate`: the client uses protocol 4.1."""
    message = error.message.encode("utf-8", "replace")
    if len(message) > limits.ERROR_TEXT:
        message = message[: limits.ERROR_TEXT].decode("utf-8", "ignore").encode()
    state = b"#" + error.sqlstate.encode("ascii") if sqlstate else b""
    return b"\xff" + struct.pack("<H", error.code) + state + (error.encoded or message)


def row_packet(values: Sequence[Value]) -> bytes:
    return b"".join(_NULL if value is None else lenenc_bytes(value) for value in values)


def result_set_packets(
    result: ResultSet, agreed: Capability, *, charset: int, status: int = ServerStatus.AUTOCOMMIT
) -> Iterator[bytes]:
    """Yield the payloads of a result set. `charset` is the connection's collation id, for text columns."""
    deprecate_eof = bool(agreed & Capability.DEPRECATE_EOF)
    yield lenenc_int(len(result.columns))
    for column in result.columns:
        yield column.encode(charset)
    if not deprecate_eof:
        yield eof_packet(status=status)
    for row in result.rows:
        yield row_packet(row)
    if deprecate_eof:
        yield ok_packet(status=status, eof=True)
    else:
        yield eof_packet(status=status)
