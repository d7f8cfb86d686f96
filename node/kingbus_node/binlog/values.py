"""Decode the values of row events for display, as data that JSON can hold.

Numbers stay numbers, but a DECIMAL is a string, to keep its digits. Times are strings as the server prints them, and a
TIMESTAMP is in UTC. Bytes that are not text become ``base64:…``. Where the table map lacks a sign or a character set
that matters, `decode_image` shows the possible readings in an object. Formats: "Data Type Storage Requirements" in
MySQL's manual, and sql-common/json_binary.h and mysys/my_time.cc in its source documentation.
"""

import base64
import codecs
import json
import math
import re
import struct
from collections.abc import Callable, Sequence
from datetime import UTC, datetime
from decimal import Decimal
from functools import lru_cache, partial
from typing import Final

from kingbus_node.binlog.collations import BINARY, codec_of
from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.rows import Cell, Row
from kingbus_node.binlog.stream import MAX_BUFFERED, Reader, unpack_zlib
from kingbus_node.binlog.table_map import DECIMAL_BYTES, INTEGERS, Column, ColumnType, TableMap, decimal_size

type Value = str | int | float | bool | list[Value] | dict[str, Value] | None

_T = ColumnType
_FRACTIONAL: Final = (_T.TIME2, _T.DATETIME2, _T.TIMESTAMP2)
STRINGS: Final = (_T.VARCHAR, _T.VAR_STRING, _T.STRING, _T.BLOB, _T.BLOB_COMPRESSED, _T.VARCHAR_COMPRESSED)
_OPERATIONS: Final = ("replace", "insert", "remove")
_LITERALS: Final = (None, True, False)
_LITERAL, _STRING, _OPAQUE = 0x04, 0x0C, 0x0F  # types in binary JSON; 0 to 3 are small and large objects and arrays
_NUMBERS: Final = {5: "<h", 6: "<H", 7: "<i", 8: "<I", 9: "<q", 10: "<Q", 11: "<d"}
_CONTROL: Final = re.compile(r"[\x00-\x08\x0b\x0c\x0e-\x1f\x7f-\x9f]")
_ADDRESS_WIDTHS: Final = (4, 16)  # INET4; INET6 and UUID


def decode_row(table: TableMap, row: Row) -> dict[str, Value]:
    """Return ``values``, or for an update ``before_values`` and ``after_values``. Raises BinlogError.

    Each has the columns of its image, by name, or as @1, @2 … if the table map has no names.
    """
    if row.before is not None and row.after is not None:
        return {"before_values": decode_image(table, row.before), "after_values": decode_image(table, row.after)}
    return {"values": decode_image(table, row.before or row.after or ())}


def decode_image(table: TableMap, cells: Sequence[Cell]) -> dict[str, Value]:
    """Return the values of one image, by name. Raises BinlogError."""
    out: dict[str, Value] = {}
    for cell in cells:
        column = table.columns[cell.column]
        name = column.name or f"@{cell.column + 1}"
        try:
            out[name] = _with_doubts(column, cell, _decode_cell(column, cell))
        except (ValueError, LookupError, OverflowError, RecursionError, struct.error) as error:
            raise BinlogError(f"expected a {column.type.name} value in {name} of {table.name}: {error}") from error
    return out


def lacks_metadata(column: Column) -> bool:
    """Return whether the table map leaves open how some of a column's values are to be read."""
    if column.type in INTEGERS:
        return not column.has_sign
    if column.type in (_T.ENUM, _T.SET):
        return not column.members
    return column.type in STRINGS and column.collation is None


def _with_doubts(column: Column, cell: Cell, value: Value) -> Value:
    """Return a value, or an object that names the guess on which it rests."""
    if isinstance(value, int) and value < 0 and lacks_metadata(column):
        return {"if_signed": value, "if_unsigned": value + (1 << 8 * cell.size)}
    if isinstance(value, str) and not value.isascii() and lacks_metadata(column):
        return {"if_utf8": value}
    return value


def _decode_cell(column: Column, cell: Cell) -> Value:
    data = cell.data
    if data is None:
        return None
    if len(data) < cell.size:
        return _truncated(data, cell.size, column)
    if cell.partial:
        return {"json_changes": _json_changes(data)}
    if column.type in (_T.BLOB_COMPRESSED, _T.VARCHAR_COMPRESSED) and data[:1] > b"\0":
        size = int.from_bytes(data[1 : 1 + (data[0] & 7)], "big")
        text = Reader(unpack_zlib(Reader([data]))).read_up_to(MAX_BUFFERED)
        return _text(text, column.collation) if len(text) == size else _truncated(text, size, column)
    return decode_value(column, data)


def _truncated(start: bytes, size: int, column: Column) -> Value:
    return {"truncated": _text(start, column.collation, final=False), "bytes": size}


def decode_value(column: Column, data: bytes) -> Value:
    """Decode a whole value that is not compressed."""
    kind = column.type
    if kind in INTEGERS:
        return int.from_bytes(data, "little", signed=not column.unsigned)
    match kind:
        case _T.STRING if _is_binary(column, data):
            return _text(data.ljust(column.width, b"\0"), BINARY)
        case _T.VARCHAR | _T.VAR_STRING | _T.STRING | _T.BLOB:
            return _text(data, column.collation)
        case _T.BLOB_COMPRESSED | _T.VARCHAR_COMPRESSED:  # a first byte of 0: too short to compress
            return _text(data[1:], column.collation)
        case _T.DECIMAL:
            return _decimal(data, column.precision, column.scale)
        case _T.FLOAT:
            return _float(data)
        case _T.DOUBLE:
            return _finite(struct.unpack("<d", data)[0])
        case _T.VECTOR:
            return [_float(data[at : at + 4]) for at in range(0, len(data), 4)]
        case _T.BIT:
            return f"{int.from_bytes(data, 'big'):0{column.precision}b}"
        case _T.ENUM | _T.SET:
            return _members(column, int.from_bytes(data, "little"))
        case _T.JSON | _T.TYPED_ARRAY:
            return _json(data)
        case _T.GEOMETRY:
            return _base64(data)
        case _T.NULL:
            return None
        case _T.YEAR:
            return data[0] and 1900 + data[0]
        case _:
            return _temporal(column, data)


def decoder_of(column: Column) -> Callable[[bytes], Value]:
    """Return `decode_value` for one column. For numbers with a point and for times, it is much faster."""
    if column.type is _T.DECIMAL:
        return partial(_decimal, precision=column.precision, scale=column.scale)
    return partial(_fractional_time if column.type in _FRACTIONAL else decode_value, column)


def is_padding_unknown(column: Column, cell: Cell) -> bool:
    """Return whether a value may have ended in zero bytes, and the table map does not tell BINARY from CHAR."""
    return column.collation is None and cell.data is not None and cell.size < column.width


def _is_binary(column: Column, data: bytes) -> bool:
    """Return whether a string of fixed length is padded with zeros. Without a collation, only its bytes can tell."""
    if column.collation is not None:
        return column.collation == BINARY
    try:
        return bool(_CONTROL.search(data.decode()))
    except UnicodeDecodeError:
        return column.width in _ADDRESS_WIDTHS or bool(_CONTROL.search(data.decode("latin-1")))


def _text(data: bytes, collation: int | None, *, final: bool = True) -> str:
    codec = codec_of(collation)
    try:
        return data.decode(codec) if final else codecs.getincrementaldecoder(codec)().decode(data)
    except UnicodeDecodeError:
        return _base64(data)


def _base64(data: bytes) -> str:
    return "base64:" + base64.b64encode(data).decode()


def _finite(number: float) -> float | str:
    return number if math.isfinite(number) else str(number)


def _float(data: bytes) -> float | str:
    """Return the shortest decimal number that is stored as these four bytes."""
    (number,) = struct.unpack("<f", data)
    for digits in (6, 7, 8):
        short = float(f"{number:.{digits}g}")
        if abs(short) < 3.4e38 and struct.pack("<f", short) == data:  # rounding up may leave the range of a FLOAT
            return short
    return _finite(float(f"{number:.9g}"))


def _members(column: Column, number: int) -> Value:
    if not column.members:
        return number
    if column.type is _T.ENUM:
        return _text(column.members[number - 1], column.collation) if number else ""
    return [_text(member, column.collation) for bit, member in enumerate(column.members) if number >> bit & 1]


def _decimal(data: bytes, precision: int, scale: int) -> str:
    """Decode groups of nine digits, big endian. The first bit is inverted, and all bits if the number is negative."""
    size, groups = _decimal_groups(precision, scale)
    if len(data) != size:
        raise BinlogError(f"expected a DECIMAL of {size} bytes, found {len(data)}")
    negative = not data[0] & 0x80
    bits = int.from_bytes(data, "big") ^ (1 << 8 * size - 1)
    bits = ~bits if negative else bits
    number = 0
    for shift, mask, base in groups:
        number = number * base + (bits >> shift & mask)
    digits = str(number).zfill(scale + 1)
    return ("-" if negative else "") + (f"{digits[:-scale]}.{digits[-scale:]}" if scale else digits)


@lru_cache(maxsize=256)
def _decimal_groups(precision: int, scale: int) -> tuple[int, Sequence[tuple[int, int, int]]]:
    """Return the bytes of a DECIMAL, and for each group of digits its shift, its mask and its power of ten."""
    size = left = decimal_size(precision, scale)
    groups = []
    for digits in filter(None, ((precision - scale) % 9, *[9] * ((precision - scale) // 9 + scale // 9), scale % 9)):
        left -= DECIMAL_BYTES[digits]
        groups.append((8 * left, (1 << 8 * DECIMAL_BYTES[digits]) - 1, 10**digits))
    return size, groups


def _temporal(column: Column, data: bytes) -> str:
    kind = column.type
    if kind in (_T.DATE, _T.NEWDATE):
        number = int.from_bytes(data, "little")
        return f"{number >> 9:04}-{number >> 5 & 15:02}-{number & 31:02}"
    if kind is _T.TIMESTAMP:
        return _timestamp(int.from_bytes(data, "little"))
    if kind is _T.DATETIME:  # the old formats are decimal numbers: YYYYMMDDhhmmss and hhmmss
        d = f"{int.from_bytes(data, 'little'):014}"
        return f"{d[:4]}-{d[4:6]}-{d[6:8]} {d[8:10]}:{d[10:12]}:{d[12:]}"
    if kind is _T.TIME:
        number = int.from_bytes(data, "little", signed=True)
        return f"{_sign(number)}{abs(number) // 10000:02}:{abs(number) // 100 % 100:02}:{abs(number) % 100:02}"
    return _fractional_time(column, data)


def _fractional_time(column: Column, data: bytes) -> str:
    """Decode the current formats, which are big endian, and end with one byte for every two digits of the fraction."""
    kind = column.type
    width = (column.scale + 1) // 2
    number = int.from_bytes(data, "big") - (0 if kind is _T.TIMESTAMP2 else 1 << 8 * len(data) - 1)
    whole, part = divmod(abs(number), 1 << 8 * width)
    fraction = f".{part:0{2 * width}}"[: 1 + column.scale] if width else ""
    if kind is _T.TIMESTAMP2:
        is_first_second = part and not whole  # MariaDB can store that
        return ("1970-01-01 00:00:00" if is_first_second else _timestamp(whole)) + fraction
    return (_datetime(whole) if kind is _T.DATETIME2 else _sign(number) + _time(whole)) + fraction


def _timestamp(seconds: int) -> str:
    return f"{datetime.fromtimestamp(seconds, UTC):%Y-%m-%d %H:%M:%S}" if seconds else "0000-00-00 00:00:00"


def _datetime(packed: int) -> str:
    return f"{_minute(packed >> 6)}:{packed & 63:02}"


@lru_cache(maxsize=4096)  # the rows of a table tend to be close in time
def _minute(packed: int) -> str:
    year, month = divmod(packed >> 16, 13)
    return f"{year:04}-{month:02}-{packed >> 11 & 31:02} {packed >> 6 & 31:02}:{packed & 63:02}"


def _sign(number: int) -> str:
    return "-" if number < 0 else ""


def _time(packed: int) -> str:
    return f"{packed >> 12:02}:{packed >> 6 & 63:02}:{packed & 63:02}"


def _json_changes(data: bytes) -> list[Value]:
    """Decode a partial update: each change is an operation, a path, and except for a removal a document."""
    changes: list[Value] = []
    reader = Reader([data])
    while not reader.at_end():
        operation = _OPERATIONS[reader.integer(1)]
        change: dict[str, Value] = {"operation": operation, "path": reader.lenenc_bytes().decode()}
        changes.append(change if operation == "remove" else change | {"value": _json(reader.lenenc_bytes())})
    return changes


def _json(data: bytes) -> Value:
    return _JsonDocument(data).value(data[0], 1) if data else None


class _JsonDocument:
    """A decoder of MySQL's binary JSON."""

    def __init__(self, data: bytes) -> None:
        self._data = data
        self._budget = len(data)  # in a corrupt document, offsets could lead to the same values over and over

    def value(self, kind: int, at: int) -> Value:
        """Decode the value of type `kind` at an offset."""
        self._budget -= 1
        if self._budget < 0:
            raise ValueError("the document has more values than bytes")
        if kind < _LITERAL:
            return self._container(at, 4 if kind & 1 else 2, has_keys=kind < 2)
        if kind == _LITERAL:
            return _LITERALS[self._data[at]]
        if kind == _STRING:
            return _text(self._bytes(at), None)
        if kind == _OPAQUE:
            return self._opaque(self._data[at], self._bytes(at + 1))
        number: float = struct.unpack_from(_NUMBERS[kind], self._data, at)[0]
        return _finite(number)

    def _opaque(self, kind: int, data: bytes) -> str:
        """Decode a value of an SQL type that JSON lacks."""
        if kind == _T.DECIMAL:
            return _decimal(data[2 : 2 + decimal_size(data[0], data[1])], data[0], data[1])
        if kind not in (_T.DATE, _T.DATETIME, _T.TIMESTAMP, _T.TIME):
            return _base64(data)
        number = int.from_bytes(data, "little", signed=True)
        whole, microseconds = divmod(abs(number), 1 << 24)
        if kind == _T.DATE:
            return _datetime(whole)[:10]
        return f"{_sign(number) + _time(whole) if kind == _T.TIME else _datetime(whole)}.{microseconds:06}"

    def _container(self, start: int, width: int, *, has_keys: bool) -> Value:
        """Decode: the count, the size, an (offset, u16 length) for each key, and a (type, offset) for each value."""
        count = self._integer(start, width)
        keys = start + 2 * width
        entries = keys + count * (width + 2) if has_keys else keys
        values = []
        for at in range(entries, entries + count * (1 + width), 1 + width):
            kind = self._data[at]
            inlined = kind == _LITERAL or (kind in _NUMBERS and struct.calcsize(_NUMBERS[kind]) <= width)
            values.append(self.value(kind, at + 1 if inlined else start + self._integer(at + 1, width)))
        if not has_keys:
            return values
        spans = (
            (start + self._integer(at, width), self._integer(at + width, 2)) for at in range(keys, entries, width + 2)
        )
        return dict(zip((_text(self._data[at : at + length], None) for at, length in spans), values, strict=True))

    def _integer(self, at: int, width: int) -> int:
        return int.from_bytes(self._data[at : at + width], "little")

    def _bytes(self, at: int) -> bytes:
        """Return the bytes after a length that has seven bits in each byte, the lowest first."""
        length = 0
        for number, byte in enumerate(self._data[at : at + 5]):
            length |= (byte & 0x7F) << 7 * number
            if byte < 0x80:
                self._budget -= length
                return self._data[at + number + 1 : at + number + 1 + length]
        raise ValueError("a length in the document does not end")


def json_text(data: bytes, *, marks_doubles: bool = True) -> str:
    """Return a binary JSON document exactly as MySQL prints it. Early releases of 5.7 print the double 1.0 as 1."""
    return _printed(_PrintableDocument(data).value(data[0], 1) if data else None, ".0" if marks_doubles else "")


def has_sql_types(data: bytes) -> bool:
    """Return whether a binary JSON document has a value that its text cannot bring back, such as a date."""
    document = _PrintableDocument(data)
    if data:
        document.value(data[0], 1)
    return document.has_opaque


class _Digits(str):
    """A DECIMAL in a document, which is printed without quotes."""

    __slots__ = ()


class _PrintableDocument(_JsonDocument):
    has_opaque = False

    def _opaque(self, kind: int, data: bytes) -> str:
        self.has_opaque = True
        if kind == _T.DECIMAL:
            return _Digits(super()._opaque(kind, data))
        if kind in (_T.DATE, _T.DATETIME, _T.TIMESTAMP, _T.TIME):
            return super()._opaque(kind, data)
        if kind == _T.VAR_STRING:
            return _text(data, None)
        return f"base64:type{kind}:{base64.encodebytes(data).decode().strip()}"


def _printed(value: Value, point: str) -> str:
    match value:
        case _Digits():
            return value
        case float():
            return _printed_double(value, point)
        case list():
            return f"[{', '.join(_printed(item, point) for item in value)}]"
        case dict():
            members = (f"{_printed(key, point)}: {_printed(item, point)}" for key, item in value.items())
            return "{" + ", ".join(members) + "}"
        case _:
            return json.dumps(value, ensure_ascii=False)


def _printed_double(number: float, point: str) -> str:
    """Print the shortest digits, with an exponent only beyond 15 leading zeros, or for whole numbers from 1e15."""
    digits = Decimal(repr(number)).normalize()
    if digits.adjusted() < -15 or (digits.adjusted() >= 15 and number.is_integer()):
        return f"{digits:e}".replace("+", "")
    return f"{digits:f}{point}" if number.is_integer() else f"{digits:f}"
