"""A column's type, from SQL or from a table map, and the table map for such types. No I/O.

Changed columns are always refused in a table with a VECTOR or COMPRESSED column. So is a redefined ENUM or SET whose
members the server cannot show, such as emoji, and on MySQL 5.7 a binary member that is not text.
"""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final, NamedTuple

from kingbus_node.binlog.build import lenenc_int
from kingbus_node.binlog.collations import codec_of
from kingbus_node.binlog.table_map import INTEGERS, NUMERIC, ColumnType, TableMap
from kingbus_node.binlog.table_names import TableName
from kingbus_node.binlog.tokens import NotUnderstoodError, Tokens
from kingbus_node.dbserver.columns import TableColumn
from kingbus_node.dbserver.sql_words import canonical_word
from kingbus_node.util.sql_syntax import STRING, unquote

_T = ColumnType
STRINGS: Final = (_T.STRING, _T.VARCHAR, _T.BLOB)
TIMES: Final = {_T.TIME2: 3, _T.TIMESTAMP2: 4, _T.DATETIME2: 5}
"""The types with fractional seconds, and the bytes before the fraction."""
PACKED: Final = {"uuid": 16, "inet6": 16, "inet4": 4}
"""MariaDB's types that are logged like BINARY. Each counts as a character set of its own."""
LOST: Final = "?"
"""The placeholder that a server shows in a member of an ENUM or a SET, for a character that utf8mb3 lacks."""


@dataclass(frozen=True, slots=True)
class DataType:
    """The type of a column. None stands for what is not known."""

    kind: ColumnType
    length: int = 0  # characters, digits or bits; for a TEXT or a BLOB, the bytes of its length
    scale: int = 0
    charset: str | None = None
    character_bytes: int = 1  # at most
    unsigned: bool | None = False
    members: tuple[str, ...] | None = None
    is_nullable: bool = True

    @property
    def width(self) -> int:
        """The most bytes of a CHAR or a VARCHAR."""
        return self.length * self.character_bytes

    @property
    def member_bytes(self) -> int:
        """The bytes of a value of an ENUM or a SET."""
        count = len(self.members or ())
        if self.kind is _T.ENUM:
            return 1 if count < 256 else 2
        # A SET takes 1, 2, 3, 4 or 8 bytes.
        return (count + 7) // 8 if count <= 32 else 8

    @property
    def is_text(self) -> bool:
        return self.kind in STRINGS and self.charset not in ("binary", *PACKED)


class Charsets(NamedTuple):
    """The character sets of a server."""

    sizes: Mapping[str, int]  # the most bytes of a character
    of_collation: Mapping[int, str]

    def applied(self, data_type: DataType, charset: str | None) -> DataType:
        """Return a string type with another character set."""
        return replace(data_type, charset=charset, character_bytes=self.sizes.get(charset or "", 1))


_SIZES: Final = {"TINY": 1, "": 2, "MEDIUM": 3, "LONG": 4}
_SHAPES: Final = ("POINT", "LINESTRING", "POLYGON")
_NAMED: Final = {
    **dict.fromkeys(("TINYINT", "BOOL", "BOOLEAN"), DataType(_T.TINY)),
    "SMALLINT": DataType(_T.SHORT),
    "MEDIUMINT": DataType(_T.INT24),
    **dict.fromkeys(("INT", "INTEGER"), DataType(_T.LONG)),
    "BIGINT": DataType(_T.LONGLONG),
    **dict.fromkeys(("DECIMAL", "NUMERIC", "DEC", "FIXED"), DataType(_T.DECIMAL, 10)),
    **{kind.name: DataType(kind) for kind in (_T.FLOAT, _T.DOUBLE, _T.DATE, _T.YEAR, _T.ENUM, _T.SET, _T.JSON)},
    **{kind.name.removesuffix("2"): DataType(kind) for kind in TIMES},
    "BIT": DataType(_T.BIT, 1),
    **dict.fromkeys(("CHAR", "CHARACTER"), DataType(_T.STRING, 1)),
    "VARCHAR": DataType(_T.VARCHAR),
    "NVARCHAR": DataType(_T.VARCHAR, charset="utf8mb3"),
    "BINARY": DataType(_T.STRING, 1, charset="binary"),
    "VARBINARY": DataType(_T.VARCHAR, charset="binary"),
    **{f"{size}TEXT": DataType(_T.BLOB, prefix) for size, prefix in _SIZES.items()},
    **{f"{size}BLOB": DataType(_T.BLOB, prefix, charset="binary") for size, prefix in _SIZES.items()},
    **{name.upper(): DataType(_T.STRING, size, charset=name) for name, size in PACKED.items()},
    **{multi + shape: DataType(_T.GEOMETRY) for shape in _SHAPES for multi in ("", "MULTI")},
    **dict.fromkeys(("GEOMETRY", "GEOMETRYCOLLECTION", "GEOMCOLLECTION"), DataType(_T.GEOMETRY)),
}
_FLOAT_BITS: Final = 24  # above this precision, FLOAT(p) is a DOUBLE
_MEMBER: Final = re.compile(rf"(?P<text>{STRING})|x'[0-9a-f]*'", re.DOTALL)


def charset_of(name: str) -> str:
    """Return the character set in the name of a character set or of a collation."""
    return canonical_word(name).partition("_")[0]


def read_type(tokens: Tokens, *, escapes: bool) -> DataType:
    """Read a type's name, its arguments, and SIGNED, UNSIGNED or ZEROFILL. Raises NotUnderstoodError.

    `escapes` says that a backslash is an escape character in strings.
    """
    found = _NAMED.get(tokens.advance())
    if found is None:
        raise NotUnderstoodError
    tokens.skip("PRECISION")
    arguments = []
    if tokens.skip("("):
        arguments.append(tokens.advance())
        while tokens.skip(","):
            arguments.append(tokens.advance())
        if tokens.advance() != ")":
            raise NotUnderstoodError
    tokens.skip("SIGNED")
    found = replace(found, unsigned=tokens.skip("UNSIGNED", "ZEROFILL"))
    # Members in another notation than quoted text, such as hex, are not understood.
    if found.kind in (_T.ENUM, _T.SET) and all(argument[0] in "'\"" for argument in arguments):
        return replace(found, members=tuple(unquote(member, escapes=escapes).rstrip(" ") for member in arguments))
    if not all(map(str.isdecimal, arguments)):
        raise NotUnderstoodError
    return _sized(found, *map(int, arguments)) if arguments else found


def _sized(found: DataType, length: int, scale: int | None = None) -> DataType:
    """Return a type with the numbers from its parentheses, whose meaning depends on the type."""
    if found.kind in (*INTEGERS, _T.YEAR):  # only a width for display
        return found
    if found.kind in TIMES:
        return replace(found, scale=length)
    # BLOB(n) is the smallest type that holds n bytes. TEXT(n) counts characters, so the server may choose a larger one.
    if found.kind is _T.BLOB:
        return replace(found, length=(length.bit_length() + 7) // 8)
    # The one number of FLOAT(p) is a precision in bits, which only chooses between FLOAT and DOUBLE.
    if found.kind is _T.FLOAT and scale is None:
        return replace(found, kind=_T.DOUBLE if length > _FLOAT_BITS else _T.FLOAT)
    return replace(found, length=length, scale=scale or 0)


def defined_type(column: TableColumn, charsets: Charsets) -> DataType:
    """Return the type of a column that a server has described. Raises NotUnderstoodError."""
    # MySQL shows a binary member that is not text in hex, but without each byte's leading zero. So it is lost too.
    declaration = _MEMBER.sub(lambda member: member["text"] or f"'{LOST}'", column.declaration)
    tokens = Tokens(declaration, None, 0, truncated=False)
    found = replace(read_type(tokens, escapes=True), is_nullable=column.is_nullable)
    if tokens.token:  # such as COMPRESSED
        raise NotUnderstoodError
    # Only a column with text has a collation.
    return charsets.applied(found, charset_of(column.collation)) if column.collation else found


def logged_type(table: TableMap, position: int, charsets: Charsets) -> DataType:
    """Return what a table map tells of a type. The length of a string is in bytes.

    Character sets, signs and members are optional metadata, which depends on binlog_row_metadata. They are None if the
    map lacks them.
    """
    column = table.columns[position]
    return DataType(
        column.type,
        column.prefix if column.type is _T.BLOB else column.width or column.limit or column.precision,
        column.scale,
        charsets.of_collation.get(column.collation or 0),
        unsigned=column.unsigned if column.has_sign or column.type not in NUMERIC else None,
        members=tuple(member.decode(codec_of(column.collation), "replace") for member in column.members) or None,
        is_nullable=bool(table.nullable >> position & 1),
    )


def map_definition(name: TableName, types: Sequence[DataType]) -> bytes:
    """Return the `MappedTable.definition` that a server would log, without the optional metadata."""
    names = b"".join(bytes([len(part)]) + part + b"\0" for part in (str(part).encode() for part in name))
    codes = bytes(_T.STRING if one.kind in (_T.ENUM, _T.SET) else one.kind for one in types)
    metadata = b"".join(bytes(_metadata(one)) for one in types)
    nullable = sum(one.is_nullable << at for at, one in enumerate(types)).to_bytes((len(types) + 7) // 8, "little")
    return names + lenenc_int(len(codes)) + codes + lenenc_int(len(metadata)) + metadata + nullable


def _metadata(one: DataType) -> Sequence[int]:
    """Return the bytes with which a table map describes a column's size; none for most types."""
    by_kind: dict[ColumnType, Sequence[int]] = {
        **dict.fromkeys((_T.FLOAT, _T.JSON, _T.GEOMETRY), (4,)),
        **dict.fromkeys(TIMES, (one.scale,)),
        **dict.fromkeys((_T.ENUM, _T.SET), (one.kind, one.member_bytes)),
        _T.DOUBLE: (8,),
        _T.DECIMAL: (one.length, one.scale),
        _T.BIT: (one.length % 8, one.length // 8),
        _T.BLOB: (one.length,),
        _T.VARCHAR: (one.width & 0xFF, one.width >> 8),
        _T.STRING: (_T.STRING ^ (one.width & 0x300) >> 4, one.width & 0xFF),
    }
    return by_kind.get(one.kind, ())
