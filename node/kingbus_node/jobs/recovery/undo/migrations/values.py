"""Compute the value that ALTER TABLE would have stored, as a row image has it. No I/O.

A value is only ever kept. Where the server would round, cut or reinterpret it, the functions raise UncertainError.
"""

from __future__ import annotations

import re
import struct
from decimal import Decimal
from fractions import Fraction
from typing import Final

from kingbus_node.binlog.table_map import DECIMAL_BYTES, INTEGERS, Column, ColumnType, decimal_size
from kingbus_node.binlog.values import decode_value
from kingbus_node.jobs.recovery.undo.migrations.clauses import Default, NoLiteral
from kingbus_node.jobs.recovery.undo.migrations.types import PACKED, STRINGS, TIMES, DataType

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
    """The table's old definition would tell it."""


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
        (number,) = struct.unpack(_FLOATS[old.kind], data)
        if new.length and (old.kind, old.length, old.scale) != (new.kind, new.length, new.scale):
            raise UnknownDefinitionError("its values may have been rounded")
        _require(number >= 0 or not new.unsigned)
        return struct.pack(_FLOATS[new.kind], number)
    _require(old.kind is new.kind and new.kind is not _T.GEOMETRY, "its values may have another meaning now")
    if new.kind in TIMES:
        width = (old.scale + 1) // 2
        packed = int.from_bytes(data, "big") - _time_offset(old)
        whole, part = divmod(abs(packed), 1 << 8 * width)
        return _time(whole, part * 100 ** (3 - width), new, is_negative=packed < 0)
    if new.kind in (_T.ENUM, _T.SET):
        if old.members is None:
            raise UnknownDefinitionError("neither the binlogs nor a dump show which members it had before")
        # A server shows a character beyond utf8mb3 as a question mark.
        is_kept = old.members == (new.members or ())[: len(old.members)] and "?" not in "".join(old.members)
        _require(is_kept, "its members were reordered, renamed or removed")
        return data.ljust(new.member_bytes, b"\0")
    return _number(int.from_bytes(data, "big"), new) if new.kind is _T.BIT else data


def default_value(default: Default, new: DataType) -> bytes | None:
    """Return what ADD COLUMN gives the rows of a table."""
    if default is None or (default is NoLiteral.IMPLICIT and new.is_nullable):
        return converted(None, new, new)
    if default is NoLiteral.IMPLICIT:
        return _implicit_default(new)
    if default is NoLiteral.COMPUTED:
        raise UncertainError(_NO_CONSTANT)
    if isinstance(default, bytes):
        if new.kind in (*INTEGERS, _T.BIT):
            _require(new.kind is _T.BIT or default < b"\x09", _NO_CONSTANT)  # MariaDB takes X'31' for the text "1"
            return _number(int.from_bytes(default, "big"), new)
        _require(new.kind in STRINGS and new.charset == "binary", _NO_CONSTANT)
        return _string(default, _LITERAL, new)
    if isinstance(default, Decimal):
        if new.kind in _NUMBERS:
            _require(not default.is_signed() or bool(default), _NO_CONSTANT)
            return _number(Fraction(default), new)
        _require(new.kind in STRINGS and str(default).isdecimal(), _NO_CONSTANT)
    return _text_default(str(default), new)


def _implicit_default(new: DataType) -> bytes:
    if new.kind in _NUMBERS:
        return _number(0, new)
    if new.kind in (_T.ENUM, _T.SET):
        return (1 if new.kind is _T.ENUM else 0).to_bytes(new.member_bytes, "little")
    if new.kind in (_T.TIME2, _T.DATETIME2):
        return _time(0, 0, new)
    _require(new.kind in (*STRINGS, _T.DATE, _T.JSON), _NO_CONSTANT)
    return bytes(3) if new.kind is _T.DATE else b""


def _text_default(text: str, new: DataType) -> bytes:
    if new.kind in STRINGS:
        return _string(text.encode(), _LITERAL, new)
    if new.kind in (*_EXACT, *_FLOATS) and re.fullmatch(r"(-(?=.*[1-9]))?[0-9]+(\.[0-9]+)?", text):
        return _number(Fraction(text), new)
    if new.members is not None:
        chosen = {text} if new.kind is _T.ENUM else set(filter(None, text.split(",")))
        _require(chosen <= set(new.members), _NO_CONSTANT)
        bits = sum(1 << new.members.index(member) for member in chosen)
        return (bits.bit_length() if new.kind is _T.ENUM else bits).to_bytes(new.member_bytes, "little")
    if new.kind is _T.JSON and text in _DOCUMENTS:
        return _DOCUMENTS[text]
    _require(new.kind is not _T.TIMESTAMP2, "its default depends on the time zone")
    moment = _MOMENT.fullmatch(text)
    if moment is None or new.kind not in ((_T.DATE, _T.DATETIME2) if moment[1] else (_T.TIME2,)):
        raise UncertainError(_NO_CONSTANT)
    year, month, day, hour, minute, second = map(int, moment.groups("0")[:6])
    if new.kind is _T.DATE:
        _require(not moment[7], _NO_CONSTANT)
        return (year << 9 | month << 5 | day).to_bytes(3, "little")
    whole = (year * 13 + month) << 22 | day << 17 | hour << 12 | minute << 6 | second
    return _time(whole, int((moment[7] or "").ljust(6, "0")), new)


def _string(data: bytes, old: DataType, new: DataType) -> bytes:
    if old.kind is _T.STRING:  # an image lacks the padding, which is a part of the value only in a BINARY
        if old.charset is None and (new.kind, new.width) != (old.kind, old.width):
            raise UnknownDefinitionError("the binlog does not say whether it was CHAR or BINARY")
        data = data.ljust(old.width, b"\0") if old.charset == "binary" else data
    if new.charset == "binary":
        is_same = old.charset not in PACKED and (old.kind is not _T.STRING or len(data) == old.width)
    elif old.charset == new.charset is not None:
        is_same = True
    elif old.charset in _UTF8 and new.charset in _UTF8:
        is_same = new.charset == "utf8mb4" or max(data, default=0) < 0xF0
    else:
        is_same = data.isascii() and b"\0" not in data and {old.charset, new.charset}.isdisjoint(_NOT_ASCII)
    if not is_same and old.charset is None:
        raise UnknownDefinitionError("the binlog does not say which character set it had")
    _require(is_same, "its character set may have changed")
    if new.kind is _T.BLOB:
        _require(len(data) < 1 << 8 * new.length)
    elif len(data) > new.length:
        is_wider = (old.kind, old.charset) == (new.kind, new.charset) and old.width <= new.width
        _require(is_wider or (new.charset in _UTF8 and len(data.decode(errors="replace")) <= new.length))
    _require(new.kind is not _T.STRING or old.kind is _T.STRING or not new.is_text or not data.endswith(b" "))
    return data


def _read_number(data: bytes, old: DataType) -> Fraction | int:
    if old.kind is _T.DECIMAL:
        return Fraction(str(decode_value(Column(old.kind, precision=old.length, scale=old.scale), data)))
    if old.unsigned is None and data[-1] & 0x80:
        raise UnknownDefinitionError("the binlog does not say whether it was UNSIGNED")
    return int.from_bytes(data, "little", signed=not old.unsigned)


def _number(number: Fraction | int, new: DataType) -> bytes:
    _require(number >= 0 or not new.unsigned)
    if new.kind in _FLOATS:  # with a scale, the server rounds in binary, which keeps only what is exact there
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
    inverted = (1 << shift - 1) - 1 if scaled < 0 else 1 << shift - 1
    return (bits ^ inverted).to_bytes(decimal_size(new.length, new.scale), "big")


def _time(whole: int, microseconds: int, new: DataType, *, is_negative: bool = False) -> bytes:
    _require(not microseconds % 10 ** (6 - new.scale))
    width = (new.scale + 1) // 2
    packed: int = whole << 8 * width | microseconds // 100 ** (3 - width)
    return (_time_offset(new) + (-packed if is_negative else packed)).to_bytes(TIMES[new.kind] + width, "big")


def _time_offset(one: DataType) -> int:
    return 0 if one.kind is _T.TIMESTAMP2 else 1 << 8 * (TIMES[one.kind] + (one.scale + 1) // 2) - 1


def _require(condition: bool, problem: str = _UNFIT) -> None:
    if not condition:
        raise UncertainError(problem)
