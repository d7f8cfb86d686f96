"""Compute the value that ALTER TABLE would have stored, as a row image has it. No I/O.

A conversion may only change how a value is stored. Where the server would round, cut or reinterpret the value, the
functions raise UncertainError. In an old type, None stands for a fact that the binlog does not give.
"""

import re
import struct
from decimal import Decimal
from fractions import Fraction
from typing import Final

from kingbus_node.binlog.table_map import DECIMAL_BYTES, INTEGERS, Column, ColumnType, decimal_size
from kingbus_node.binlog.values import decode_value
from kingbus_node.jobs.recovery.undo.migrations.clauses import Default, NoLiteral
from kingbus_node.jobs.recovery.undo.migrations.types import LOST, PACKED, STRINGS, TIMES, DataType

_T = ColumnType
_EXACT: Final = (*INTEGERS, _T.DECIMAL)
_FLOATS: Final = {_T.FLOAT: "<f", _T.DOUBLE: "<d"}
_NUMBERS: Final = (*_EXACT, *_FLOATS, _T.BIT, _T.YEAR)
_UTF8: Final = ("utf8mb3", "utf8mb4")
_NOT_ASCII: Final = ("ucs2", "utf16", "utf16le", "utf32", "swe7", "sjis", "binary", *PACKED)
_LITERAL: Final = DataType(_T.BLOB, 4, charset="utf8mb4")
_DOCUMENTS: Final = {"{}": b"\0\0\0\4\0", "[]": b"\2\0\0\4\0"}  # in MySQL's binary JSON
_MOMENT: Final = re.compile(r"(?:(\d{4})-(\d\d)-(\d\d))? ?(?:(\d\d):(\d\d):(\d\d)(?:\.(\d{1,6}))?)?")
_UNFIT: Final = "an old value does not fit its new type"
_NO_CONSTANT: Final = "its default is not a plain constant"


class UncertainError(Exception):
    """The value that a column would have is not known. The message says why."""


class UnknownDefinitionError(UncertainError):
    """The value is not known, but the table's definition before the migration would tell it."""


def converted(data: bytes | None, old: DataType, new: DataType) -> bytes | None:
    """Return a value after its column has changed from one type to another."""
    if data is None:
        _require(new.is_nullable, "an old row has NULL there, which it no longer allows")
        return None
    if old.kind in STRINGS and new.kind in STRINGS:
        return _string(data, old, new)
    if old.kind in _EXACT and new.kind in _EXACT:
        return _number(_read_number(data, old), new)
    if old.kind in _FLOATS and new.kind in (old.kind, _T.DOUBLE):
        return _converted_float(data, old, new)
    # Any other change between kinds of type is refused. All spatial types have one kind, and cannot be told apart.
    _require(old.kind is new.kind and new.kind is not _T.GEOMETRY, "its values may have another meaning now")
    if new.kind in TIMES:
        return _converted_time(data, old, new)
    if new.kind in (_T.ENUM, _T.SET):
        return _converted_members(data, old, new)
    if new.kind is _T.BIT:
        return _number(int.from_bytes(data, "big"), new)
    return data


def _converted_float(data: bytes, old: DataType, new: DataType) -> bytes:
    """Return a FLOAT or a DOUBLE in a type that is at least as wide, unless that has a new number of digits."""
    (number,) = struct.unpack(_FLOATS[old.kind], data)
    # Only FLOAT(M,D) and DOUBLE(M,D) have a length. The server rounds their values to D decimals.
    if new.length and (old.kind, old.length, old.scale) != (new.kind, new.length, new.scale):
        raise UnknownDefinitionError("its values may have been rounded")
    _require(number >= 0 or not new.unsigned)
    return struct.pack(_FLOATS[new.kind], number)


def _converted_time(data: bytes, old: DataType, new: DataType) -> bytes:
    """Return a TIME, a DATETIME or a TIMESTAMP with another number of fractional digits."""
    fraction_bytes = (old.scale + 1) // 2
    packed = int.from_bytes(data, "big") - _time_offset(old)
    whole, fraction = divmod(abs(packed), 1 << (8 * fraction_bytes))
    return _time(whole, fraction * 100 ** (3 - fraction_bytes), new, is_negative=packed < 0)


def _converted_members(data: bytes, old: DataType, new: DataType) -> bytes:
    """Return the value of an ENUM or a SET, if its members have only been added to at the end."""
    if old.members is None:  # the table map lacks them, and so do earlier DDL and the backups
        raise UnknownDefinitionError("neither the binlogs nor a dump show which members it had before")
    # Members that have lost characters may look alike although they have changed places.
    is_kept = old.members == (new.members or ())[: len(old.members)] and LOST not in "".join(old.members)
    _require(is_kept, "its members were reordered, renamed or removed")
    return data.ljust(new.member_bytes, b"\0")


def default_value(default: Default, new: DataType) -> bytes | None:
    """Return what ADD COLUMN gives the rows of a table."""
    # None is DEFAULT NULL, and IMPLICIT means that there is no DEFAULT clause.
    if default is None or (default is NoLiteral.IMPLICIT and new.is_nullable):
        return converted(None, new, new)
    if default is NoLiteral.IMPLICIT:
        return _implicit_default(new)
    if default is NoLiteral.COMPUTED:
        raise UncertainError(_NO_CONSTANT)
    if isinstance(default, bytes):  # the default is a hexadecimal or a bit literal
        if new.kind in (*INTEGERS, _T.BIT):
            _require(new.kind is _T.BIT or default < b"\x09", _NO_CONSTANT)  # MariaDB takes X'31' for the text "1"
            return _number(int.from_bytes(default, "big"), new)
        _require(new.kind in STRINGS and new.charset == "binary", _NO_CONSTANT)
        return _string(default, _LITERAL, new)
    if isinstance(default, Decimal):
        if new.kind in _NUMBERS:
            # This refuses a negative zero.
            _require(not default.is_signed() or bool(default), _NO_CONSTANT)
            return _number(Fraction(default), new)
        # In a string column, only plain digits are sure to be stored as they were written.
        _require(new.kind in STRINGS and str(default).isdecimal(), _NO_CONSTANT)
    # The default is quoted text, or a number for a string column.
    return _text_default(str(default), new)


def _implicit_default(new: DataType) -> bytes:
    """Return the value of a NOT NULL column without a DEFAULT: zero, an empty value, or the first member of an ENUM."""
    if new.kind in _NUMBERS:
        return _number(0, new)
    if new.kind in (_T.ENUM, _T.SET):
        return (1 if new.kind is _T.ENUM else 0).to_bytes(new.member_bytes, "little")
    if new.kind in (_T.TIME2, _T.DATETIME2):
        return _time(0, 0, new)
    # This refuses a TIMESTAMP and the spatial types. A DATE gets 0000-00-00, and the others an empty value.
    _require(new.kind in (*STRINGS, _T.DATE, _T.JSON), _NO_CONSTANT)
    return bytes(3) if new.kind is _T.DATE else b""


def _text_default(text: str, new: DataType) -> bytes:
    """Return the value that a quoted default has in a column's type."""
    if new.kind in STRINGS:
        return _string(text.encode(), _LITERAL, new)
    # The text is a plain decimal number, other than a negative zero.
    if new.kind in (*_EXACT, *_FLOATS) and re.fullmatch(r"(-(?=.*[1-9]))?[0-9]+(\.[0-9]+)?", text):
        return _number(Fraction(text), new)
    if new.members is not None:  # the column is an ENUM or a SET
        return _member_number(text, new.kind, new.members).to_bytes(new.member_bytes, "little")
    if new.kind is _T.JSON and text in _DOCUMENTS:
        return _DOCUMENTS[text]
    return _time_default(text, new)


def _member_number(text: str, kind: ColumnType, members: tuple[str, ...]) -> int:
    """Return the stored number for a value of an ENUM, which counts from 1, or of a SET, which has a bit for each."""
    if kind is _T.ENUM:
        _require(text in members, _NO_CONSTANT)
        return members.index(text) + 1
    chosen = set(filter(None, text.split(",")))
    _require(chosen <= set(members), _NO_CONSTANT)
    return sum(1 << members.index(member) for member in chosen)


def _time_default(text: str, new: DataType) -> bytes:
    """Return the value of a quoted default of a DATE, a DATETIME or a TIME. Refuse any other type."""
    _require(new.kind is not _T.TIMESTAMP2, "its default depends on the time zone")
    moment = _MOMENT.fullmatch(text)
    if moment is None:
        raise UncertainError(_NO_CONSTANT)
    has_date = bool(moment[1])
    _require(new.kind in ((_T.DATE, _T.DATETIME2) if has_date else (_T.TIME2,)), _NO_CONSTANT)
    year, month, day, hour, minute, second = map(int, moment.groups("0")[:6])
    if new.kind is _T.DATE:
        # Group 7 is the fraction of a second.
        _require(not moment[7], _NO_CONSTANT)
        return (year << 9 | month << 5 | day).to_bytes(3, "little")
    whole = (year * 13 + month) << 22 | day << 17 | hour << 12 | minute << 6 | second
    return _time(whole, int((moment[7] or "").ljust(6, "0")), new)


def _string(data: bytes, old: DataType, new: DataType) -> bytes:
    """Return a string in another string type, if the server would have kept its bytes."""
    if old.kind is _T.STRING:  # an image lacks the padding, which is a part of the value only in a BINARY
        # Without the character set, the two cannot be told apart. That does not matter if the type has stayed.
        if old.charset is None and (new.kind, new.width) != (old.kind, old.width):
            raise UnknownDefinitionError("the binlog does not say whether it was CHAR or BINARY")
        if old.charset == "binary":
            data = data.ljust(old.width, b"\0")
    if not _keeps_bytes(data, old, new):
        if old.charset is None:
            raise UnknownDefinitionError("the binlog does not say which character set it had")
        raise UncertainError("its character set may have changed")
    _require(_fits_length(data, old, new))
    becomes_char = new.kind is _T.STRING and old.kind is not _T.STRING and new.is_text
    _require(not (becomes_char and data.endswith(b" ")))  # a CHAR loses trailing spaces
    return data


def _keeps_bytes(data: bytes, old: DataType, new: DataType) -> bool:
    """Return whether a string is sure to have the same bytes in the new character set as in the old one."""
    # A binary column takes any bytes as they are. The exceptions are MariaDB's UUID and INET types, and a CHAR value
    # that is shorter than its column, which might get its padding.
    if new.charset == "binary":
        return old.charset not in PACKED and (old.kind is not _T.STRING or len(data) == old.width)
    if old.charset is not None and old.charset == new.charset:
        return True
    if old.charset in _UTF8 and new.charset in _UTF8:  # utf8mb3 lacks the characters of four bytes
        return new.charset == "utf8mb4" or max(data, default=0) < 0xF0
    # The character sets differ or are unknown. ASCII is the same in most, and a zero byte suggests UTF-16 or the like.
    return data.isascii() and b"\0" not in data and {old.charset, new.charset}.isdisjoint(_NOT_ASCII)


def _fits_length(data: bytes, old: DataType, new: DataType) -> bool:
    """Return whether a string is sure not to be too long for the new type."""
    # The `length` of a BLOB or a TEXT is the number of bytes that store the length of a value.
    if new.kind is _T.BLOB:
        return len(data) < 1 << (8 * new.length)
    if len(data) <= new.length:  # it has no more characters than bytes
        return True
    # The column has not become narrower, so every old value fits.
    if (old.kind, old.charset) == (new.kind, new.charset) and old.width <= new.width:
        return True
    # Otherwise the characters have to be counted, which is done only for UTF-8.
    return new.charset in _UTF8 and len(data.decode(errors="replace")) <= new.length


def _read_number(data: bytes, old: DataType) -> Fraction | int:
    """Return the value of an integer or a DECIMAL. Refuse an integer whose sign depends on an unknown UNSIGNED."""
    if old.kind is _T.DECIMAL:
        return Fraction(str(decode_value(Column(old.kind, precision=old.length, scale=old.scale), data)))
    if old.unsigned is None and data[-1] & 0x80:
        raise UnknownDefinitionError("the binlog does not say whether it was UNSIGNED")
    return int.from_bytes(data, "little", signed=not old.unsigned)


def _number(number: Fraction | int, new: DataType) -> bytes:
    """Encode a number in a numeric type. Refuse one that is out of range, or that has too many decimals."""
    _require(number >= 0 or not new.unsigned)
    # Only FLOAT(M,D) and DOUBLE(M,D) have a length. The server rounds their values in binary, so a number is sure to
    # stay only if it is exact in binary and has at most D decimals.
    if new.kind in _FLOATS:
        _require(not new.length or (float(number) == number and (number * 10**new.scale).denominator == 1))
        return struct.pack(_FLOATS[new.kind], float(number))
    scaled = number * 10**new.scale
    _require(scaled.denominator == 1)
    whole = int(scaled)
    if new.kind is _T.DECIMAL:
        return _decimal(whole, new)
    if new.kind is _T.YEAR:
        _require(whole == 0 or 1900 < whole < 2156)
        return bytes([whole and whole - 1900])
    if new.kind is _T.BIT:
        _require(0 <= whole < 1 << new.length)
        return whole.to_bytes((new.length + 7) // 8, "big")
    try:
        return whole.to_bytes(INTEGERS[new.kind], "little", signed=not new.unsigned)
    except OverflowError:
        raise UncertainError(_UNFIT) from None


def _decimal(scaled: int, new: DataType) -> bytes:
    """Encode the digits of a DECIMAL in groups of nine, counted from its point."""
    rest = abs(scaled)
    before = new.length - new.scale
    bits = 0
    shift = 0
    for digits in (new.scale % 9, *[9] * (new.scale // 9 + before // 9), before % 9):
        rest, group = divmod(rest, 10**digits)
        bits = bits | group << shift
        shift = shift + 8 * DECIMAL_BYTES[digits]
    _require(not rest)
    # The highest bit is set in a number that is not negative. A negative one has all its other bits inverted.
    inverted = (1 << shift - 1) - 1 if scaled < 0 else 1 << shift - 1
    return (bits ^ inverted).to_bytes(decimal_size(new.length, new.scale), "big")


def _time(whole: int, microseconds: int, new: DataType, *, is_negative: bool = False) -> bytes:
    """Encode a TIME, a DATETIME or a TIMESTAMP. `whole` is its packed value without the fraction of a second."""
    _require(not microseconds % 10 ** (6 - new.scale))
    width = (new.scale + 1) // 2
    packed: int = whole << 8 * width | microseconds // 100 ** (3 - width)
    return (_time_offset(new) + (-packed if is_negative else packed)).to_bytes(TIMES[new.kind] + width, "big")


def _time_offset(one: DataType) -> int:
    """Return what is added to a packed time for storage. It sets the highest bit, except in a TIMESTAMP."""
    if one.kind is _T.TIMESTAMP2:
        return 0
    size = TIMES[one.kind] + (one.scale + 1) // 2
    return 1 << (8 * size - 1)


def _require(condition: bool, problem: str = _UNFIT) -> None:
    if not condition:
        raise UncertainError(problem)
