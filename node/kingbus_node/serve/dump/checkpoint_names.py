"""Corrects the file name in MariaDB's BINLOG_CHECKPOINT events, for tools.

The event has the source's own name for a file. Alibaba canal takes that for the name of the file that it is reading,
and saves it with its position. In a file that the log has renamed, canal would resume in another file, or in none.
"""

import struct
from collections.abc import Iterator

import numpy as np

from kingbus_node.binlog.build import make_event
from kingbus_node.binlog.constants import EventType
from kingbus_node.binlog.event import EventHeader
from kingbus_node.store.blockview import BlockView
from kingbus_node.store.catalogue import FileInfo


def renamed_checkpoints(file: FileInfo, view: BlockView, checksum: bool) -> Iterator[tuple[int, bytes]]:
    """Yield the row of each such event in a block of `file`, and an event that names `file` to send instead."""
    if file.name == file.source_name:
        return
    for row in np.flatnonzero(view.types == EventType.BINLOG_CHECKPOINT).tolist():
        # `old_replicas` may have overwritten the event with a substitute of another type.
        if not view.is_whole(row) or (header := EventHeader.parse(view.event(row))).type != EventType.BINLOG_CHECKPOINT:
            continue
        name = file.name.encode()
        event = make_event(
            EventType.BINLOG_CHECKPOINT,
            struct.pack("<I", len(name)) + name,
            server_id=header.server_id,
            checksum=checksum,
            timestamp=header.timestamp,
            log_pos=header.log_pos,
            flags=header.flags,
        )
        yield row, event
