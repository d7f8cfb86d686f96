"""Reads the archive's events from a MariaDB GTID on."""

import struct
from collections.abc import Generator

from kingbus_node.archive.bucket import ColdObjectError
from kingbus_node.archive.catalog import ArchiveCatalog
from kingbus_node.archive.format import ObjectError, headers_in
from kingbus_node.binlog.mariadb import MariadbGtid, MariadbState
from kingbus_node.binlog.scan import CONTINUATION, event_of
from kingbus_node.binlog.stream import EventBlock
from kingbus_node.store.entry import Flag, Kind, decode
from kingbus_node.store.state import LogState


def archived_events(catalog: ArchiveCatalog, end: LogState, gtid: MariadbGtid) -> Generator[bytes | EventBlock]:
    """Yield the events from a transaction, or a little earlier, to the end of its object; none if that is unreadable.
    Only the history that leads to `end` counts, since GTIDs recur after a reset of the log. Raises BucketError.
    """
    history = end.metadata.reset_file

    def is_later(state: LogState) -> bool:
        if state.metadata.reset_file != history:
            return False
        return isinstance(state.executed, MariadbState) and state.executed.has(gtid)

    newest = catalog.newest()  # a restore's log has entries of its own at the end
    last = min(end.index, 0 if newest is None else newest.last)
    try:
        found = catalog.entries(max(1, catalog.bisect(is_later, 1, last) - 1))
    except ObjectError, ColdObjectError:
        return
    if found is None:
        return
    obj, data = found
    file_id = LogState.from_json(obj.snapshot).file_id
    # An object can have 100,000 entries. Those before the first bytes that look like the GTID need no decoding.
    start = data.find(struct.pack("<QI", gtid.sequence, gtid.domain))
    if start < 0:
        return
    for at, header in headers_in(data):
        # Only DATA entries have binlog events, and the object may go on beyond `end`.
        if header.kind != Kind.DATA or header.index > min(last, obj.last):
            continue
        if header.flags & Flag.FILE_START:
            file_id += 1
        # Files before `history` are from before the last reset of the log.
        if file_id >= history and at + header.size > start:
            entry, _ = decode(data, at)
            # An event that is larger than a packet continues in further ones, which start no event.
            for packet in entry.packets[entry.packets < CONTINUATION].tolist():
                event = bytes(event_of(memoryview(entry.payload), packet))
                yield EventBlock(event, [0, len(event)])
