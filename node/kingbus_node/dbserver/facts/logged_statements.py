"""The statements in a stretch of a server's binlog."""

from collections.abc import Iterator
from typing import Final

from kingbus_node.binlog.changed_tables import STATEMENT_EVENTS, Statement
from kingbus_node.binlog.constants import GTID_EVENTS, HEADER_LENGTH, EventType
from kingbus_node.binlog.position import FilePosition
from kingbus_node.binlog.stream import EventBlock
from kingbus_node.binlog.walk import walk_events
from kingbus_node.dbserver.client.connection import ServerConnection
from kingbus_node.dbserver.client.short_dump import ShortDump, short_dump
from kingbus_node.dbserver.errors import Disconnected, Refused
from kingbus_node.dbserver.facts.sessions import WATCH_DATABASE

_MAX_OFFSET: Final = 2**32 - 1  # that a dump can ask for, and that an event's header can hold
_MAX_PAYLOAD: Final = 8 << 20  # bytes. A larger compressed transaction has rows, and the dump may have cut it
_ROTATE_NAME: Final = HEADER_LENGTH + 8
_BEGIN: Final = b"\0BEGIN"


def read_logged_statements(connection: ServerConnection, start: FilePosition, end: FilePosition) -> Iterator[Statement]:
    """Yield the statements between two ends that the binlog has had, and close the connection. The account needs
    REPLICATION SLAVE. Raises BinlogError and ServerError, also if the binlog stops short of `end`.
    """
    if not end.reaches(start) or max(start.offset, end.offset) > _MAX_OFFSET:
        raise Refused(f"cannot read the binlog from {start} to {end}")
    connection.query(f"USE {WATCH_DATABASE}")
    with short_dump(connection, start) as dump:
        for event in walk_events(_statement_events(dump, end), STATEMENT_EVENTS):
            yield Statement.read(event.reader)


def _statement_events(dump: ShortDump, end: FilePosition) -> Iterator[EventBlock]:
    """Yield the events that may hold a statement other than BEGIN, each after its GTID event."""
    gtid = b""
    is_last_file = False
    for event, has_checksum in dump.events():
        kind = event[4]
        if kind == EventType.ROTATE:
            is_last_file = bytes(event[_ROTATE_NAME:]).startswith(end.file.encode())
            continue
        if kind in GTID_EVENTS:
            gtid = bytes(event)
        elif kind in STATEMENT_EVENTS or (kind == EventType.TRANSACTION_PAYLOAD and len(event) <= _MAX_PAYLOAD):
            data = bytes(event)
            if not data.endswith(_BEGIN, 0, -4 if has_checksum else None):
                if not gtid:
                    raise Refused("the binlog has a statement outside a transaction")
                yield EventBlock(gtid + data, [0, len(gtid), len(gtid) + len(data)])
        if is_last_file and int.from_bytes(event[13:17], "little") >= end.offset:
            return
    raise Disconnected(f"the binlog stopped before {end}")
