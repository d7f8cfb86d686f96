"""Chooses the error for a dump position that lies inside an event.

A real server reads an event header at any requested position and reports the invalid length that it finds. The error
therefore depends on the bytes at that position. A node sends the same errors, which DBAs know from replica logs.
"""

from contextlib import closing
from functools import partial
from itertools import takewhile
from typing import Final

from kingbus_node.binlog.constants import HEADER_LENGTH, Flavor
from kingbus_node.binlog.stream import Reader
from kingbus_node.serve.dump.refusals import Coordinates, bogus_event, oversized_event, truncated_event
from kingbus_node.store.catalogue import FileInfo
from kingbus_node.store.reader import LogReader
from kingbus_node.store.stored_events import strip_framing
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
    with closing(reader.cursor(*reader.locate(file.id, event_start))) as cursor:
        blocks = takewhile(lambda block: block.file_id == file.id, iter(partial(cursor.read, _BLOCK), None))
        data = Reader(map(strip_framing, blocks))
        data.skip(position - event_start)
        return data.read_up_to(HEADER_LENGTH)
