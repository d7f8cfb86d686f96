"""Helps a tool that connects again, and still has the table ids of its last dump.

Those ids may be an earlier source's, or may have been raised (`table_ids`), while a new dump begins with the stored
ones. Most tools replace what an id means at each TABLE_MAP event, so they only need those of a statement that they
resume in the middle. python-mysql-replication skips the TABLE_MAP of a table that it does not report, and would take
that table's rows for another's. It clears its cache at a ROTATE that has a timestamp.
"""

from kingbus_node.binlog.constants import EventType
from kingbus_node.binlog.filtering.events import FLAGS_AT, Event, head_of, size_of, with_start
from kingbus_node.binlog.rows import ROW_EVENTS, STATEMENT_END
from kingbus_node.serve.dump.client_kind import ClientKind
from kingbus_node.serve.dump.source_changes import begins_with_change, may_follow_change
from kingbus_node.store.catalogue import FileInfo
from kingbus_node.store.reader import LogReader
from kingbus_node.store.stored_events import enclosing_transaction, transaction_at


def needs_timed_rotate(reader: LogReader, file: FileInfo, client: ClientKind, *, by_gtid: bool, is_first: bool) -> bool:
    """Return whether the ROTATE to `file` needs a timestamp. `is_first`: the dump starts in that file."""
    if client is not ClientKind.PYTHON_MYSQL_REPLICATION:
        return False
    if not is_first:  # the dump raises ids only above those that it has sent itself, which may be none
        return begins_with_change(reader, file)
    # By GTID, it goes back to the set that it was started with, so its cache may come from any later file.
    return may_follow_change(reader, (reader.current_file() or file) if by_gtid else file)


def table_maps_before(reader: LogReader, file: FileInfo, position: int, checksum: bool) -> list[bytes]:
    """Return the TABLE_MAP events to send again, if `position` is at an event within a statement.

    They end at `position`, so that the client's own position does not go back.
    """
    at = enclosing_transaction(reader, file.id, position)
    if at == position or not may_follow_change(reader, file):
        return []
    maps: list[Event] = []
    for event in transaction_at(reader, file.id, at, on_block=lambda: None):
        if at >= position:
            break
        at += size_of(event)
        head = head_of(event)
        if head[4] == EventType.TABLE_MAP:
            maps.append(with_start(event, head[:13] + (position & 0xFFFFFFFF).to_bytes(4, "little"), checksum))
        elif head[4] in ROW_EVENTS and head[FLAGS_AT] & STATEMENT_END:
            maps.clear()
    return [event for event in maps if isinstance(event, bytes)]  # none is too large for that
