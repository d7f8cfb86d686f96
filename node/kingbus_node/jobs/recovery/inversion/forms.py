"""The form of a value: text that is equal only for equal values, whether it comes from a row image or from a query.

SQL's ``=`` is not exact: it ignores case and trailing spaces, and takes -0 for 0. So rows are fetched as forms, and are
compared by the client. A long string's form is its SHA-256, unless rows are looked up by it. No form has a comma.
"""

import struct
from collections.abc import Sequence
from hashlib import sha256
from typing import Final, NamedTuple

from kingbus_node.binlog.stream import Reader, unpack_zlib
from kingbus_node.binlog.table_map import INTEGERS, Column, ColumnType
from kingbus_node.binlog.values import decode_value, decoder_of, json_text
from kingbus_node.dbserver.dialect import quote_name
from kingbus_node.dbserver.facts.tables import JsonFormat

EXACT_SESSION: Final = "SET SESSION time_zone = '+00:00', sql_mode = 'ALLOW_INVALID_DATES,NO_AUTO_VALUE_ON_ZERO'"
"""Forms and literals need UTC, in which no hour occurs twice, and every value that a column can hold."""
NULL: Final = "N"

type Forms = tuple[str, ...]

_T = ColumnType
_NUMBERS: Final = (*INTEGERS, _T.YEAR, _T.DECIMAL)
_BITS: Final = (_T.BIT, _T.ENUM, _T.SET)
_FLOATS: Final = {_T.FLOAT: "<f", _T.DOUBLE: "<d"}
_PACKED: Final = {1: "b", 2: "h", 4: "i", 8: "q"}  # signed integers, by size
_TIMES: Final = (_T.DATE, _T.TIME2, _T.DATETIME2, _T.TIMESTAMP2)
_COMPRESSED: Final = (_T.BLOB_COMPRESSED, _T.VARCHAR_COMPRESSED)
_NO_STRINGS: Final = frozenset((*_NUMBERS, *_BITS, *_FLOATS, *_TIMES, _T.JSON))
_SHORT: Final = 64  # the bytes of a string up to which its hex digits cost less than its digest


class Field(NamedTuple):
    """A column whose values are stored in the table and logged."""

    position: int  # in a row image
    name: str
    column: Column  # with its sign, and without the members of an ENUM or a SET
    charset: str
    padded_to: int  # the bytes of a BINARY, UUID or INET value, whose trailing zeros an image leaves out
    is_searched: bool  # its forms have the whole value, so that `literal` can take them
    json: JsonFormat
    largest: float | None = None  # the end of the declared range of a FLOAT(M,D) or a DOUBLE(M,D)

    @property
    def is_string(self) -> bool:
        """Whether its values are compared as bytes, like those of CHAR, BLOB and the spatial types."""
        return self.column.type not in _NO_STRINGS

    @property
    def expression(self) -> str:
        """The SQL for the column's form."""
        name = quote_name(self.name)
        kind = self.column.type
        data = f"CAST({name} AS BINARY)"
        if kind in _TIMES:
            form = name
        elif kind in _NUMBERS:
            form = f"{name} + 0"  # without the zeros of ZEROFILL
        elif kind in _BITS:
            form = f"CAST({name} AS UNSIGNED)"
        elif kind in _FLOATS:  # a point has the bits, whereas text may lack digits, or the sign of a zero
            form = f"HEX(SUBSTRING(POINT({name}, 0), 10, 8))"
        elif kind is _T.JSON:  # the size tells apart values that print alike, such as a date and a string
            size = f"JSON_STORAGE_SIZE({name})" if self.json.has_size else "0"
            form = f"CONCAT({size}, '#', SHA2({data}, 256))"
        elif self.is_searched:
            form = f"HEX({data})"
        else:
            form = f"IF(LENGTH({data}) <= {_SHORT}, HEX({data}), CONCAT('#', SHA2({data}, 256)))"
        return f"IFNULL(CONCAT({form}), '{NULL}')"

    def form(self, data: bytes | None) -> str:
        """Return the form of a value in a row image."""
        kind = self.column.type
        if data is None:
            return NULL
        if self.is_string:
            data = self.string(data)
            return data.hex().upper() if self.is_searched or len(data) <= _SHORT else f"#{sha256(data).hexdigest()}"
        if kind in _FLOATS:  # as a double, because the query's POINT widens a FLOAT too
            return struct.pack("<d", *struct.unpack(_FLOATS[kind], data)).hex().upper()
        if kind in _BITS:
            return str(int.from_bytes(data, "big" if kind is _T.BIT else "little"))
        if kind is _T.JSON:
            text = json_text(data, marks_doubles=self.json.marks_doubles)
            return f"{len(data) if self.json.has_size else 0}#{sha256(text.encode()).hexdigest()}"
        return str(decode_value(self.column, data))

    def forms(self, values: Sequence[bytes | None]) -> list[str]:
        """Return the `form` of each value, several times as fast for the common types."""
        kind = self.column.type
        if kind in INTEGERS:
            return self._integer_forms(values)
        # Such an image has the string's bytes as they are, so a short one needs no call of `form`.
        if self.is_string and not self.padded_to and kind not in _COMPRESSED:
            return [data.hex().upper() if data and len(data) <= _SHORT else self.form(data) for data in values]
        form = decoder_of(self.column) if kind in _NUMBERS or kind in _TIMES else self.form
        known = {data: NULL if data is None else str(form(data)) for data in set(values)}
        return [known[data] for data in values]

    def _integer_forms(self, values: Sequence[bytes | None]) -> list[str]:
        """Return the forms of integers. Without NULLs, and in a size that `struct` knows, one call decodes them all."""
        signed = not self.column.unsigned
        if (code := _PACKED.get(self.column.size)) and None not in values:
            layout = f"<{len(values)}{code if signed else code.upper()}"
            return list(map(repr, struct.unpack(layout, b"".join(filter(None, values)))))
        number = int.from_bytes
        return [NULL if data is None else str(number(data, "little", signed=signed)) for data in values]

    def string(self, data: bytes) -> bytes:
        """Return the bytes that a string in a row image stands for."""
        # MariaDB's COMPRESSED columns begin with a header byte, which is 0 if the value is stored uncompressed.
        if self.column.type in _COMPRESSED:
            return b"".join(unpack_zlib(Reader([data]))) if data[:1] > b"\0" else data[1:]
        return data.ljust(self.padded_to, b"\0")

    def literal(self, form: str) -> str:
        """Return the SQL for a value, with a type that lets the server use an index. A string must be `is_searched`."""
        kind = self.column.type
        if form == NULL:
            return "NULL"
        if self.is_string:
            return f"_{self.charset} X'{form}'"
        if kind in _FLOATS:
            text = repr(struct.unpack("<d", bytes.fromhex(form))[0])
            # Without an exponent, the server would read the number as a DECIMAL.
            return text if "e" in text else f"{text}e0"
        # The server compares a SET as a signed number, so one with its 64th member equals only a negative literal.
        if kind is _T.SET and int(form) >> 63:
            return str(int(form) - (1 << 64))
        return f"'{form}'" if kind in _TIMES else form

    def equals(self, literal: str) -> str:
        """Return the condition that the column has a value, which is not NULL."""
        name = quote_name(self.name)
        # Rounding can store a value just beyond the range of a FLOAT(M,D), such as 1e8 for 99999999 in FLOAT(12,4).
        # A server finds no row if the column itself is compared with such a constant. The sum cannot use an index.
        if self.largest is not None and abs(float(literal)) >= self.largest:
            return f"{name} + 0e0 = {literal}"
        return f"{name} = {literal}"
