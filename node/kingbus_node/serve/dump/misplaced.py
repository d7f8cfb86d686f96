"""Chooses the error for a dump position that lies inside an event.

A real server reads an event header at any requested position and reports the invalid length that it finds. The error
therefore depends on the bytes at that position. A node sends the same errors, which DBAs know from replica logs.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from kingbus_node.binlog.constants import HEADER_LENGTH, MAX_PACKET, Flavor
from kingbus_node.binlog.scan import EVENT_AT, PACKET_HEADER
from kingbus_node.serve.dump.refusals import Coordinates, bogus_event, oversized_event, truncated_event
from kingbus_node.store.catalogue import FileInfo
from kingbus_node.store.cursor import Cursor
from kingbus_node.store.reader import LogReader
from kingbus_node.wire.errors import MySQLError

_MAX_EVENT_SIZE: Final = 1 << 30
"""Longer events count as corrupt (the dump thread's max_allowed_packet)."""
_BLOCK: Final = 1 << 20


def misplaced_position(
    reader: LogReader, file: FileInfo, event_start: int, position: int, at: Coordinates
) -> MySQLError:
    """Return the error for `position`, which lies inside the event at `event_start` of `file`."""
    mariadb = at.flavor is Flavor.MARIADB
    header = _bytes_at(reader, file, event_start, position)
    length = int.from_bytes(header[9:13], "little")
    at.last = position + HEADER_LENGTH
    if mariadb:
        at.before = position
    if len(header) < HEADER_LENGTH:
        at.last = position if mariadb else file.end_pos
        return truncated_event(at)
    if length > _MAX_EVENT_SIZE:
        return oversized_event(at)
    if length > HEADER_LENGTH and position + length > file.end_pos:
        if not mariadb:
            at.last = file.end_pos
        return truncated_event(at)
    return bogus_event(at)


def _bytes_at(reader: LogReader, file: FileInfo, event_start: int, position: int) -> bytes:
    """Return one event header's worth of bytes from `position` of the binlog file, or fewer at its end."""
    cursor = reader.cursor(*reader.locate(file.id, event_start))
    out = bytearray()
    skip = position - event_start
    try:
        for chunk in _file_chunks(cursor, file.id):
            out += chunk[skip : skip + HEADER_LENGTH - len(out)]
            skip = max(0, skip - len(chunk))
            if len(out) == HEADER_LENGTH:
                break
    finally:
        cursor.close()
    return bytes(out)


def _file_chunks(cursor: Cursor, file_id: int) -> Iterator[memoryview]:
    """Yield the bytes of a binlog file: its packets' payloads without headers and status bytes."""
    remaining = 0
    continued = False
    while (block := cursor.read(_BLOCK)) is not None and block.file_id == file_id:
        data = block.data
        at = 0
        while at < len(data):
            if not remaining:
                remaining = int.from_bytes(data[at : at + 3], "little")
                at += PACKET_HEADER
                status = 0 if continued else EVENT_AT - PACKET_HEADER
                continued = remaining == MAX_PACKET
                at += status
                remaining -= status
            count = min(remaining, len(data) - at)
            yield data[at : at + count]
            at += count
            remaining -= count
