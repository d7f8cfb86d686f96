"""Compare the rows of a table with row images, exactly.

A server's applier finds a row by its key, and does not look at the other columns. SQL's ``=`` is not exact either: it
ignores case and trailing spaces, and takes -0 for 0. So the rows are fetched by their keys, each value in a form that
keeps every bit of it, and are compared here. Strings are fetched as their SHA-256. Virtual columns store nothing.
"""

from __future__ import annotations

import hashlib
import struct
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from decimal import Decimal
from typing import Final, TypeAlias

from kingbus_node.binlog.invert import RowChange
from kingbus_node.binlog.stream import Reader, unpack_zlib
from kingbus_node.binlog.table_map import INTEGERS, ColumnType
from kingbus_node.binlog.values import decode_value, json_text
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.dialect import quote, quote_name
from kingbus_node.rewind.tables import Field, RewindableTable

_T = ColumnType
_NUMBERS: Final = (*INTEGERS, _T.YEAR, _T.DECIMAL)
_BITS: Final = (_T.BIT, _T.ENUM, _T.SET)
_FLOATS: Final = {_T.FLOAT: "<f", _T.DOUBLE: "<d"}
_TIMES: Final = (_T.DATE, _T.TIME2, _T.DATETIME2, _T.TIMESTAMP2)
_COMPRESSED: Final = (_T.BLOB_COMPRESSED, _T.VARCHAR_COMPRESSED)
_KEYS_PER_QUERY: Final = 100
_QUERY_BYTES: Final = 256 << 10

_Form: TypeAlias = tuple[str | None, ...]
"""A row's stored values as text that is equal only for equal values."""


class ChangedRows:
    """The rows of one table that some changes have touched: as they were before the first, and are after the last."""

    def __init__(self, table: RewindableTable) -> None:
        self.table = table
        self.before: set[bytes] = set()  # the digests of the rows' forms
        self.after: set[bytes] = set()
        self._keys: dict[str, None] = {}  # a condition for each key that a row had at any time

    def add(self, change: RowChange) -> bool:
        """Add the next change. Return False if it cannot follow the others, which means that one was not logged."""
        if change.before is not None:
            row = self._take(change.table.values(change.before))
            if row in self.after:
                self.after.remove(row)
            elif row in self.before:
                return False
            else:
                self.before.add(row)
        if change.after is not None:
            row = self._take(change.table.values(change.after))
            if row in self.after:
                return False
            self.after.add(row)
        return True

    def _take(self, values: Mapping[int, bytes | None]) -> bytes:
        key = (f"{quote_name(field.name)} = {_literal(field, values[field.position])}" for field in self.table.key)
        self._keys[" AND ".join(key)] = None
        return _digest(tuple(_form_of_image(field, values[field.position]) for field in self.table.fields))

    def fetch(self, session: DbaSession, *, lock: bool) -> set[bytes]:
        """Return the rows that have any of the keys now, for comparison with `before` or `after`."""
        table, rows = self.table, set()
        columns = ", ".join(map(_expression, table.fields))
        name = ".".join(quote_name(part or "") for part in table.name)
        select = f"SELECT {columns} FROM {name} FORCE INDEX ({quote_name(table.index)})"
        locking = " FOR UPDATE" if lock else ""
        with _reading_keys_exactly(session):
            for keys in _batches(self._keys):
                for row in session.query(f"{select} WHERE {' OR '.join(keys)}{locking}"):
                    rows.add(_digest(tuple(map(_form_of_result, table.fields, row))))
                session.tick()
        return rows


@contextmanager
def _reading_keys_exactly(session: DbaSession) -> Iterator[None]:
    """Use UTC, in which no hour occurs twice, and accept every date that a column can hold."""
    ((zone, mode),) = session.query("SELECT @@SESSION.time_zone, @@SESSION.sql_mode")
    session.connection.run(["SET SESSION time_zone = '+00:00', sql_mode = 'ALLOW_INVALID_DATES'"])
    try:
        yield
    finally:
        session.connection.run([f"SET SESSION time_zone = {quote(zone or '')}, sql_mode = {quote(mode or '')}"])


def _batches(keys: Iterable[str]) -> Iterator[list[str]]:
    batch: list[str] = []
    size = 0
    for key in keys:
        if len(batch) == _KEYS_PER_QUERY or size > _QUERY_BYTES:
            yield batch
            batch, size = [], 0
        batch.append(key)
        size += len(key)
    yield batch


def _digest(form: _Form) -> bytes:
    return hashlib.sha256(repr(form).encode()).digest()


def _expression(field: Field) -> str:
    """Return the SQL for a column's value in the form that `_form_of_result` takes."""
    name, kind = quote_name(field.name), field.column.type
    if kind in _NUMBERS or kind in _TIMES:
        return name
    if kind in _BITS:
        return f"CAST({name} AS UNSIGNED)"
    if kind in _FLOATS:
        return f"{name} * 1e0"  # by itself, a FLOAT is printed with six digits
    digest = f"SHA2(CAST({name} AS BINARY), 256)"
    # The size tells apart values that print alike, such as a date and a string.
    return f"CONCAT(JSON_STORAGE_SIZE({name}), ' ', {digest})" if kind is _T.JSON else digest


def _form_of_result(field: Field, text: str | None) -> str | None:
    kind = field.column.type
    if text is not None and kind in _NUMBERS:
        return str(Decimal(text))  # without the zeros of ZEROFILL
    return repr(float(text)) if text is not None and kind in _FLOATS else text


def _form_of_image(field: Field, data: bytes | None) -> str | None:
    kind = field.column.type
    if data is None:
        return None
    if kind in _FLOATS:
        return repr(struct.unpack(_FLOATS[kind], data)[0])
    if kind in _BITS:
        return str(int.from_bytes(data, "big" if kind is _T.BIT else "little"))
    if kind in _NUMBERS or kind in _TIMES:
        return _form_of_result(field, str(decode_value(field.column, data)))
    if kind is _T.JSON:
        return f"{len(data)} {hashlib.sha256(json_text(data).encode()).hexdigest()}"
    return hashlib.sha256(_string(field, data)).hexdigest()


def _string(field: Field, data: bytes) -> bytes:
    if field.column.type in _COMPRESSED:  # a first byte of 0: too short to compress
        return b"".join(unpack_zlib(Reader([data]))) if data[:1] > b"\0" else data[1:]
    return data.ljust(field.padded_to, b"\0")


def _literal(field: Field, data: bytes | None) -> str:
    """Return the SQL for a value of a key, with a type that lets the server use the index."""
    kind = field.column.type
    if data is None:
        return "NULL"
    if kind in _NUMBERS:
        return str(decode_value(field.column, data))
    if kind in _FLOATS:
        return f"{struct.unpack(_FLOATS[kind], data)[0]:.17e}"
    if kind is _T.SET and len(data) == 8:  # = takes the 64th member for a sign
        return str(int.from_bytes(data, "little", signed=True))
    if kind in _BITS:
        return str(_form_of_image(field, data))
    if kind in _TIMES:
        return f"'{_form_of_image(field, data)}'"
    return f"_{field.charset} X'{_string(field, data).hex()}'"
