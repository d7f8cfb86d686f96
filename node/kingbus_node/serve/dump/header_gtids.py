"""Completes the GTID set in the header of a new source's first files.

In a real binlog, PREVIOUS_GTIDS (MariaDB: GTID_LIST) and the transactions after it add up to all that the server has
executed, and tools compute their checkpoints that way. A new source leaves out the transactions of its file that the
log already has, so a tool gets those in the header. The event grows, but keeps its end position.
"""

from collections.abc import Iterator
from typing import Final

from kingbus_node.binlog.build import make_event
from kingbus_node.binlog.constants import EventType
from kingbus_node.binlog.event import EventHeader, parse_gtid_list, parse_previous_gtids
from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.serve.dump.file_series import recent_series_start
from kingbus_node.store.blockview import BlockView
from kingbus_node.store.catalogue import FileInfo
from kingbus_node.store.reader import LogReader

_HEADER_EVENTS: Final = 3  # MariaDB may have START_ENCRYPTION between the FORMAT_DESCRIPTION and the list
_TYPES: Final = (EventType.PREVIOUS_GTIDS, EventType.GTID_LIST)


def completed_gtids(reader: LogReader, view: BlockView, checksum: bool) -> Iterator[tuple[int, bytes]]:
    """Yield the row of a block's event with a file's GTID set and the event to send instead, if the set lacks any."""
    for row, event_type in enumerate(view.types[:_HEADER_EVENTS].tolist()):
        # `old_replicas` may have overwritten the event with a substitute of another type.
        if event_type in _TYPES and view.is_whole(row) and view.event(row)[4] == event_type:
            event = _completed(reader, reader.file(view.block.file_id), view.event(row), checksum)
            if event is not None:
                yield row, event


def _completed(reader: LogReader, file: FileInfo, event: bytes, checksum: bool) -> bytes | None:
    # A dump at the end of the log gets the header before the source has skipped anything. A source that is behind the
    # log may also skip transactions in its next few files.
    if not file.skipped and recent_series_start(reader, file) is None:
        return None
    header = EventHeader.parse(event)
    is_mariadb = header.type == EventType.GTID_LIST
    stored: ExecutedSet = parse_gtid_list(event, checksum) if is_mariadb else parse_previous_gtids(event, checksum)
    executed = reader.executed_at_file_start(file.id)
    if executed is None or stored.covers(executed):
        return None
    return make_event(
        EventType(header.type),
        executed.union(stored).encode(),
        server_id=header.server_id,
        checksum=checksum,
        timestamp=header.timestamp,
        log_pos=header.log_pos,
        flags=header.flags,
    )
