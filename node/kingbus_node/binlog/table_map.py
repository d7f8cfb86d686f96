"""The TABLE_MAP event (19), which names a table and describes its columns for the row events that follow it.

After the header: table id (6 bytes), flags (u16), the two names (each a u8 length, the text and a NUL), the number of
columns, their types, their metadata, a bitmap of nullable columns, and optional metadata as (type, length, value).
Layouts: libs/mysql/binlog/event/rows_event.h in MySQL's source documentation, and "TABLE_MAP_EVENT" in MariaDB's
knowledge base; checked against MySQL 5.7 to 9.7 and MariaDB 10.11 and 11.8.
"""

import functools
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import IntEnum
from typing import Final

from kingbus_node.binlog.constants import HEADER_LENGTH, Flavor
from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.stream import Reader
from kingbus_node.binlog.table_names import TableName

TABLE_ID: Final = slice(HEADER_LENGTH, HEADER_LENGTH + 6)
"""Where TABLE_MAP and row events have the table id."""
DEFINITION_AT: Final = TABLE_ID.stop + 2
"""Where a TABLE_MAP event's names start. From there on, its bytes are the same each time that a table is mapped."""


class ColumnType(IntEnum):
    TINY = 1
    SHORT = 2
    LONG = 3
    FLOAT = 4
    DOUBLE = 5
    NULL = 6
    TIMESTAMP = 7
    LONGLONG = 8
    INT24 = 9
    DATE = 10
    TIME = 11
    DATETIME = 12
    YEAR = 13
    NEWDATE = 14
    VARCHAR = 15
    BIT = 16
    TIMESTAMP2 = 17
    DATETIME2 = 18
    TIME2 = 19
    TYPED_ARRAY = 20  # the hidden column of a multi-valued index
    BLOB_COMPRESSED = 140  # MariaDB
    VARCHAR_COMPRESSED = 141  # MariaDB
    VECTOR = 242
    JSON = 245
    DECIMAL = 246
    ENUM = 247
    SET = 248
    BLOB = 252
    VAR_STRING = 253
    STRING = 254
    GEOMETRY = 255


_T = ColumnType
INTEGERS: Final = {_T.TINY: 1, _T.SHORT: 2, _T.INT24: 3, _T.LONG: 4, _T.LONGLONG: 8}
"""The integer types, with their sizes."""
DECIMAL_BYTES: Final = (0, 1, 1, 2, 2, 3, 3, 4, 4, 4)
"""The bytes that hold 0 to 9 digits of a DECIMAL."""

_FIXED: Final = INTEGERS | {
    _T.NULL: 0,
    _T.YEAR: 1,
    _T.DATE: 3,
    _T.NEWDATE: 3,
    _T.TIME: 3,
    _T.TIMESTAMP: 4,
    _T.DATETIME: 8,
}
_WITH_FRACTION: Final = {_T.TIME2: 3, _T.TIMESTAMP2: 4, _T.DATETIME2: 5}
_BLOBS: Final = (_T.BLOB, _T.BLOB_COMPRESSED, _T.JSON, _T.GEOMETRY, _T.VECTOR)
_VARCHARS: Final = (_T.VARCHAR, _T.VARCHAR_COMPRESSED, _T.VAR_STRING)
_ELEMENT_METADATA: Final[Mapping[int, int]] = {_T.VARCHAR: 3, _T.DECIMAL: 2, **dict.fromkeys(_WITH_FRACTION, 1)}

NUMERIC: Final = (*INTEGERS, _T.DECIMAL, _T.FLOAT, _T.DOUBLE, _T.YEAR)
_WITH_CHARSET: Final = {
    Flavor.MYSQL: (*_VARCHARS, _T.STRING, _T.BLOB, _T.VECTOR),
    Flavor.MARIADB: (*_VARCHARS, _T.STRING, _T.BLOB, _T.BLOB_COMPRESSED, _T.GEOMETRY),
}
_SIGNEDNESS, _DEFAULT_CHARSET, _COLUMN_CHARSET, _NAMES, _SET_MEMBERS, _ENUM_MEMBERS = range(1, 7)
_ENUM_DEFAULT_CHARSET, _ENUM_COLUMN_CHARSET = 10, 11


@dataclass(frozen=True, slots=True)
class Column:
    """A column. `unsigned` and `collation` need binlog_row_metadata=MINIMAL, and `name` and `members` need FULL."""

    type: ColumnType
    size: int = 0  # the bytes of a value, if that is fixed
    prefix: int = 0  # or else the bytes of the length that precedes a value
    precision: int = 0  # the digits of a DECIMAL, or the bits of a BIT
    scale: int = 0  # the digits after the point, of a DECIMAL or a time
    unsigned: bool = False
    collation: int | None = None
    name: str | None = None
    members: tuple[bytes, ...] = ()  # of an ENUM or a SET, in the column's character set
    width: int = 0  # the bytes of a CHAR or BINARY, whose values are logged without trailing spaces or zeros
    limit: int = field(default=0, compare=False)  # the most bytes of a VARCHAR or VARBINARY
    has_sign: bool = field(default=False, compare=False)  # or `unsigned` is only a guess


@dataclass(frozen=True, slots=True, eq=False)
class TableMap:
    """A table's name and columns."""

    name: TableName
    columns: tuple[Column, ...]
    nullable: int = 0  # a bit for each column

    @classmethod
    @functools.lru_cache(maxsize=16)
    def parse(cls, definition: bytes, flavor: Flavor) -> TableMap:
        """Parse an event's bytes from `DEFINITION_AT` up to the checksum. Raises BinlogError."""
        body = Reader([definition])
        name = _read_name(body)
        types = body.lenenc_bytes()
        metadata = Reader([body.lenenc_bytes()])
        columns = [_column(code, metadata) for code in types]
        nullable = body.integer((len(types) + 7) // 8)
        optional: dict[int, bytes] = {}
        while not body.at_end():
            tag = body.integer(1)
            optional[tag] = body.lenenc_bytes()
        _add_optional(columns, optional, flavor)
        return cls(name, tuple(columns), nullable)


def mapped_name(definition: bytes) -> TableName:
    """Return only the name from the bytes that `TableMap.parse` takes. Raises BinlogError."""
    return _read_name(Reader([definition]))


def _read_name(body: Reader) -> TableName:
    database, table = (body.read(body.integer(1) + 1)[:-1].decode("utf-8", "replace") for _ in range(2))
    return TableName(database, table)


def decimal_size(precision: int, scale: int) -> int:
    """Return the bytes of a DECIMAL value."""
    return sum(digits // 9 * 4 + DECIMAL_BYTES[digits % 9] for digits in (precision - scale, scale))


def _column(code: int, metadata: Reader) -> Column:
    try:
        kind = ColumnType(code)
    except ValueError:
        raise BinlogError(f"TABLE_MAP: expected a known column type, found {code}") from None
    if kind in _FIXED:
        return Column(kind, size=_FIXED[kind])
    first = metadata.integer(1)
    if kind in (_T.FLOAT, _T.DOUBLE):
        return Column(kind, size=4 if kind is _T.FLOAT else 8)
    if kind in _WITH_FRACTION and first <= 6:
        return Column(kind, size=_WITH_FRACTION[kind] + (first + 1) // 2, scale=first)
    if kind in _BLOBS and 1 <= first <= 4:
        return Column(kind, prefix=first)
    if kind is _T.TYPED_ARRAY:
        metadata.read(_ELEMENT_METADATA.get(first, 0))
        return Column(kind, prefix=4)
    second = metadata.integer(1)
    if kind in _VARCHARS:
        return Column(kind, prefix=2 if second else 1, limit=second << 8 | first)
    if kind is _T.BIT:
        return Column(kind, size=second + bool(first), precision=8 * second + first)
    if kind is _T.DECIMAL and 0 < first >= second:
        return Column(kind, size=decimal_size(first, second), precision=first, scale=second)
    if kind is _T.STRING and first in (_T.ENUM, _T.SET):
        return Column(ColumnType(first), size=second)
    if kind is _T.STRING:  # two inverted bits of the first byte extend the length beyond 255
        width = (~first & 0x30) << 4 | second
        return Column(kind, prefix=1 if width < 256 else 2, width=width)
    raise BinlogError(f"TABLE_MAP: expected the metadata of a {kind.name} column, found {first} and {second}")


def _add_optional(columns: list[Column], optional: Mapping[int, bytes], flavor: Flavor) -> None:
    """Add the optional metadata to `columns`. Most fields list only the columns of certain types."""

    def of_types(*types: ColumnType) -> list[int]:
        return [index for index, column in enumerate(columns) if column.type in types]

    signs = "".join(f"{byte:08b}" for byte in optional.get(_SIGNEDNESS, b""))
    for index, sign in zip(of_types(*NUMERIC), signs, strict=False):
        columns[index] = replace(columns[index], unsigned=sign == "1", has_sign=True)
    for indexes, default, listed in (
        (of_types(*_WITH_CHARSET[flavor]), _DEFAULT_CHARSET, _COLUMN_CHARSET),
        (of_types(_T.ENUM, _T.SET), _ENUM_DEFAULT_CHARSET, _ENUM_COLUMN_CHARSET),
    ):
        collations = _collations(len(indexes), optional.get(default), optional.get(listed, b""))
        for index, collation in zip(indexes, collations, strict=False):
            columns[index] = replace(columns[index], collation=collation)
    if _NAMES in optional:
        names = Reader([optional[_NAMES]])
        columns[:] = [replace(column, name=names.lenenc_bytes().decode("utf-8", "replace")) for column in columns]
    for kind, tag in ((_T.ENUM, _ENUM_MEMBERS), (_T.SET, _SET_MEMBERS)):
        lists = Reader([optional.get(tag, b"")])
        for index in of_types(kind) if tag in optional else ():
            members = tuple(lists.lenenc_bytes() for _ in range(lists.lenenc_int()))
            columns[index] = replace(columns[index], members=members)


def _collations(count: int, default: bytes | None, listed: bytes) -> Sequence[int]:
    """Return the collation ids of `count` columns: from a `default` and its (column, id) exceptions, or as `listed`."""
    if not default:
        return list(_integers(listed))
    common, *pairs = _integers(default)
    exceptions = dict(zip(pairs[::2], pairs[1::2], strict=False))
    return [exceptions.get(number, common) for number in range(count)]


def _integers(data: bytes) -> Iterator[int]:
    reader = Reader([data])
    while not reader.at_end():
        yield reader.lenenc_int()
