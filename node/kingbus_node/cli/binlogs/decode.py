"""Decodes binlog files for ``kingbus binlogs events``.

Event names and descriptions match SHOW BINLOG EVENTS. Rows are decoded by mysql-replication, which expects a live
connection, so it is given a packet and a minimal stand-in. Column names are available if the source has
binlog_row_metadata=FULL.
"""

from __future__ import annotations

import base64
import datetime
import inspect
import logging
import re
import struct
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Final

import click
from pymysql.protocol import MysqlPacket
from pymysqlreplication import event as library_events
from pymysqlreplication import row_event as library_rows
from pymysqlreplication.event import BinLogEvent
from pymysqlreplication.exceptions import MalformedBinLogEvent, TableMetadataUnavailableError
from pymysqlreplication.packet import BinLogPacketWrapper

from kingbus_node.binlog.constants import FIRST_POSITION, HEADER_LENGTH, ChecksumAlgorithm, EventType, Flavor
from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.event import FormatDescription
from kingbus_node.cli.output import printable
from kingbus_node.serve.sql.logevents import describe, event_type_name
from kingbus_node.store.entry import Json

Read = Callable[[int], bytes]

MAX_DECODED: Final = 64 << 20
"""The size in bytes above which an event is listed but not decoded, so that it is never held in memory."""

HEADING: Final = f"{'POSITION':>10}  {'TIME (UTC)':<20}  {'TYPE':<24}  {'SERVER':>10}  {'END':>10}  INFO"

_UNNAMED: Final = re.compile(r"UNKNOWN_COL(\d+)")
_MAGIC: Final = b"\xfebin"
_HEADER: Final = struct.Struct("<IBIIIH")
_CHUNK: Final = 1 << 20
_ROWS: Final = frozenset(
    {
        EventType.WRITE_ROWS_V1, EventType.UPDATE_ROWS_V1, EventType.DELETE_ROWS_V1, EventType.WRITE_ROWS,
        EventType.UPDATE_ROWS, EventType.DELETE_ROWS, EventType.PARTIAL_UPDATE_ROWS,
    }
)  # fmt: skip


_LIBRARY_ERRORS: Final = (
    ArithmeticError, AssertionError, AttributeError, LookupError, NotImplementedError, TypeError, ValueError,
    struct.error, MalformedBinLogEvent, TableMetadataUnavailableError,
)  # fmt: skip
"""The library raises these for events that it cannot parse. The error is shown, and decoding continues."""


@dataclass(frozen=True, slots=True)
class DecodedEvent:
    """A decoded event. Positions are byte offsets in the file; `rows` comes from mysql-replication, ready for JSON."""

    position: int
    timestamp: int
    type: str
    server_id: int
    size: int
    end: int
    flags: int
    info: str
    rows: list[Json] = field(default_factory=list)

    def line(self) -> str:
        info = printable(self.info.replace("\n", " ").replace("\t", " "))
        rows = f" [{len(self.rows)} row{'' if len(self.rows) == 1 else 's'}]" if self.rows else ""
        columns = f"{self.position:>10}  {self._time():<20}  {self.type:<24}  {self.server_id:>10}  {self.end:>10}"
        return f"{columns}  {info}{rows}".rstrip()

    def as_json(self, *, rows: bool) -> dict[str, Json]:
        fields: dict[str, Json] = {
            "position": self.position,
            "end": self.end,
            "timestamp": self.timestamp,
            "type": self.type,
            "server_id": self.server_id,
            "size": self.size,
            "flags": self.flags,
            "info": self.info,
        }
        return fields | ({"rows": self.rows} if rows else {})

    def _time(self) -> str:
        moment = datetime.datetime.fromtimestamp(self.timestamp, datetime.UTC)
        return moment.strftime("%Y-%m-%d %H:%M:%SZ") if self.timestamp else "-"


def events(read: Read, start: int = FIRST_POSITION) -> Iterator[DecodedEvent]:
    """Yield the events of the binlog stream that `read` returns, which skips from the file's header to `start`."""
    if _read_exactly(read, len(_MAGIC)) != _MAGIC:
        raise click.ClickException("expected a binlog file, found something else: is --admin a Kingbus node?")
    decoder = _Decoder()
    position = FIRST_POSITION
    while header := _read_exactly(read, HEADER_LENGTH, may_end=True):
        size = _HEADER.unpack(header)[3]
        if size < HEADER_LENGTH:
            raise click.ClickException(f"the event at {position} has an invalid size of {size}: the file is corrupt")
        if size > MAX_DECODED:
            _skip(read, size - HEADER_LENGTH)
            event = header
        else:
            event = header + _read_exactly(read, size - HEADER_LENGTH)
        decoded = decoder.decode(event, position)
        if position != FIRST_POSITION or start == FIRST_POSITION:
            yield decoded
        position = max(decoded.end, start) if position == FIRST_POSITION else decoded.end


class _Connection:
    """A stand-in for the parts of a connection that mysql-replication uses."""

    charset = "utf8mb4"

    def __init__(self, flavor: Flavor) -> None:
        self._flavor = flavor

    def _get_dbms(self) -> str:
        return self._flavor.value


class _Decoder:
    """A decoder that keeps the state which later events need: the file's format and the tables' columns."""

    _classes: Final = frozenset(
        found
        for module in (library_events, library_rows)
        for _, found in inspect.getmembers(module, inspect.isclass)
        if issubclass(found, BinLogEvent)
    )

    def __init__(self) -> None:
        self._checksum = False
        self._lengths: tuple[int, ...] = ()
        self._version: tuple[int, ...] = (8, 0, 0)
        self._tables: dict[int, object] = {}
        self._connection = _Connection(Flavor.MYSQL)
        logging.getLogger("pymysqlreplication").disabled = True  # it warns about features that are not used here

    def decode(self, event: bytes, position: int) -> DecodedEvent:
        """Decode one event. If the event is too large, `event` holds only its header."""
        timestamp, kind, server_id, size, log_pos, flags = _HEADER.unpack_from(event)
        running = position + size
        # log_pos is 32 bits wide, and MariaDB since 11.8 leaves it out within transactions.
        end = running + (log_pos - running + (1 << 31)) % (1 << 32) - (1 << 31) if log_pos else running
        info, rows = "", list[Json]()
        if len(event) < size:
            info = f"({size} bytes, not decoded)"
        else:
            try:
                self._read_format(kind, event)
                info = describe(kind, event, self._checksum)
                if kind == EventType.TABLE_MAP:
                    self._parse(event)
                elif kind in _ROWS:
                    info, rows = self._rows(event, info)
            except BinlogError as error:
                info = f"({error})"
        return DecodedEvent(end - size, timestamp, event_type_name(kind), server_id, size, end, flags, info, rows)

    def _read_format(self, kind: int, event: bytes) -> None:
        if kind != EventType.FORMAT_DESCRIPTION:
            return
        found = FormatDescription.parse(event)
        self._checksum = found.checksum is ChecksumAlgorithm.CRC32
        self._lengths = tuple(found.post_header_lengths)
        numbers = found.server_version.split("-")[0].split(".")
        self._version = tuple(int(number) for number in numbers if number.isdecimal())
        self._connection = _Connection(found.flavor)
        self._tables = {}

    def _parse(self, event: bytes) -> object:
        wrapper = BinLogPacketWrapper(
            MysqlPacket(b"\0" + event, "utf8mb4"),
            self._tables,
            self._connection,
            self._version,
            self._checksum,
            self._classes,
            None, None, None, None,  # all tables of all schemas
            False,
            True,  # ignore text that is invalid in its column's character set
            False,
            True,
            False,
            post_header_lengths=self._lengths,
        )  # fmt: skip
        return wrapper.event

    def _rows(self, event: bytes, info: str) -> tuple[str, list[Json]]:
        try:
            found = self._parse(event)
            if found is None:
                return f"{info} (its Table_map event is before the first event shown)", []
            table = f"{getattr(found, 'schema', '?')}.{getattr(found, 'table', '?')}"
            rows: object = getattr(found, "rows", [])
        except _LIBRARY_ERRORS as error:
            return f"{info} (cannot be decoded: {error})", []
        return f"{info} ({table})", [_row(row) for row in rows] if isinstance(rows, list) else []


def _row(row: object) -> Json:
    """Convert a row to JSON: ``values``, or ``before_values`` and ``after_values``, by column name or @number."""
    if not isinstance(row, Mapping):
        return _to_json(row)
    names = ("values", "before_values", "after_values")
    return {name: {_column(key): _to_json(value) for key, value in row[name].items()} for name in names if name in row}


def _column(name: object) -> str:
    """Return a column's name, with the library's UNKNOWN_COL0 converted to mysqlbinlog's @1."""
    unnamed = _UNNAMED.fullmatch(_text(name))
    return f"@{int(unnamed[1]) + 1}" if unnamed else _text(name)


def _to_json(value: object) -> Json:
    """Convert a value to JSON. Binary data becomes base64, and other types such as decimals become strings."""
    if value is None or isinstance(value, bool | int | float | str):
        return value
    if isinstance(value, bytes | bytearray):
        try:
            return bytes(value).decode()
        except UnicodeDecodeError:
            return "base64:" + base64.b64encode(value).decode()
    if isinstance(value, Mapping):
        return {_text(key): _to_json(inner) for key, inner in value.items()}
    if isinstance(value, list | tuple | set | frozenset):
        return [_to_json(inner) for inner in value]
    return str(value)


def _text(key: object) -> str:
    return key.decode("utf-8", "replace") if isinstance(key, bytes) else str(key)


def _read_exactly(read: Read, count: int, *, may_end: bool = False) -> bytes:
    """Read exactly `count` bytes. With `may_end`, return b"" at the end of the file."""
    parts: list[bytes] = []
    missing = count
    while missing:
        chunk = read(min(missing, _CHUNK))
        if not chunk:
            if may_end and missing == count:
                return b""
            raise click.ClickException("the file ends in the middle of an event: the connection may have been lost")
        parts.append(chunk)
        missing -= len(chunk)
    return b"".join(parts)


def _skip(read: Read, count: int) -> None:
    while count:
        count -= len(_read_exactly(read, min(count, _CHUNK)))
