"""Decodes binlog files for ``kingbus binlogs events``. Event names and descriptions match SHOW BINLOG EVENTS."""

import datetime
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Final

import click

from kingbus_node.binlog.constants import (
    BINLOG_MAGIC,
    CHECKSUM_LENGTH,
    FIRST_POSITION,
    ChecksumAlgorithm,
    EventType,
    Flavor,
)
from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.event import EventHeader, FormatDescription
from kingbus_node.binlog.rows import ROW_EVENTS, read_rows
from kingbus_node.binlog.stream import LargeEvent, Reader, end_position, split_events
from kingbus_node.binlog.table_map import DEFINITION_AT, TABLE_ID, TableMap
from kingbus_node.binlog.values import Value, decode_row
from kingbus_node.cli.output import escaped
from kingbus_node.serve.sql.logevents import describe, event_type_name

Read = Callable[[int], bytes]

MAX_DECODED: Final = 64 << 20
"""The size in bytes above which an event is listed but not decoded, so that it is never held in memory."""

HEADING: Final = f"{'POSITION':>10}  {'TIME (UTC)':<20}  {'TYPE':<24}  {'SERVER':>10}  {'END':>10}  INFO"

_CHUNK: Final = 64 << 10


@dataclass(frozen=True, slots=True)
class DecodedEvent:
    """A decoded event. Positions are byte offsets in the file; `rows` is ready for JSON."""

    position: int
    timestamp: int
    type: str
    server_id: int
    size: int
    end: int
    flags: int
    info: str
    rows: list[Value] = field(default_factory=list)

    def line(self) -> str:
        info = escaped(self.info.replace("\n", " ").replace("\t", " "))
        rows = f" [{len(self.rows)} row{'' if len(self.rows) == 1 else 's'}]" if self.rows else ""
        columns = f"{self.position:>10}  {self._time():<20}  {self.type:<24}  {self.server_id:>10}  {self.end:>10}"
        return f"{columns}  {info}{rows}".rstrip()

    def as_json(self, *, rows: bool) -> dict[str, Value]:
        fields: dict[str, Value] = {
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
    stream = Reader(iter(lambda: read(_CHUNK), b""))
    if stream.read_up_to(len(BINLOG_MAGIC)) != BINLOG_MAGIC:
        raise click.ClickException("expected a binlog file, found something else: is --admin a Kingbus node?")
    decoder = _Decoder()
    position = FIRST_POSITION
    try:
        for event in _split(stream):
            decoded = decoder.decode(event, position)
            if position != FIRST_POSITION or start == FIRST_POSITION:
                yield decoded
            position = max(decoded.end, start) if position == FIRST_POSITION else decoded.end
    except BinlogError as error:
        raise click.ClickException(
            f"the file is corrupt at position {position}, or the connection was lost: {error}"
        ) from error


def _split(stream: Reader) -> Iterator[bytes]:
    """Yield each event, or only its start if it is too large."""
    for item in split_events(stream.rest()):
        if isinstance(item, LargeEvent):
            yield item.head if item.size > MAX_DECODED else item.reader.read(item.size)
        else:
            yield from (item.data[start:end] for start, end in item.spans())


class _Decoder:
    """A decoder that keeps the state which later events need: the file's format and the tables' columns."""

    def __init__(self) -> None:
        self._checksum = False
        self._flavor = Flavor.MYSQL
        self._definitions: dict[bytes, bytes] = {}  # by table id

    def decode(self, event: bytes, position: int) -> DecodedEvent:
        header = EventHeader.parse(event)
        kind = header.type
        size = header.size
        end = end_position(event, position + size)
        info = f"({size} bytes, not decoded)"
        rows = list[Value]()
        if len(event) == size:
            try:
                info, rows = self._content(kind, event)
            except BinlogError as error:
                info = f"({error})"
        name = event_type_name(kind)
        return DecodedEvent(end - size, header.timestamp, name, header.server_id, size, end, header.flags, info, rows)

    def _content(self, kind: int, event: bytes) -> tuple[str, list[Value]]:
        if kind == EventType.FORMAT_DESCRIPTION:
            found = FormatDescription.parse(event)
            self._checksum = found.checksum is ChecksumAlgorithm.CRC32
            self._flavor = found.flavor
        info = describe(kind, event, self._checksum)
        body = event[: len(event) - (CHECKSUM_LENGTH if self._checksum else 0)]
        if kind == EventType.TABLE_MAP:
            self._definitions[body[TABLE_ID]] = body[DEFINITION_AT:]
        if kind not in ROW_EVENTS:
            return info, []
        definition = self._definitions.get(body[TABLE_ID])
        if definition is None:
            return f"{info} (its Table_map event is before the first event shown)", []
        try:
            table = TableMap.parse(definition, self._flavor)
            rows: list[Value] = [decode_row(table, row) for row in read_rows(table, Reader([body]), MAX_DECODED)]
        except BinlogError as error:
            return f"{info} (cannot be decoded: {error})", []
        return f"{info} ({table.name.database}.{table.name.table})", rows
