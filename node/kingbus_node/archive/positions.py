"""Finds a file and position in the archive.

Files have the names under which the cluster serves them. Unlike the source's own, those never recur, and always ascend.
"""

from typing import Final, NamedTuple

import numpy as np

from kingbus_node.archive.catalog import ArchiveCatalog
from kingbus_node.archive.format import ObjectMetadata, headers_in
from kingbus_node.binlog.constants import FIRST_POSITION, GTID_EVENTS, EventType
from kingbus_node.binlog.position import FilePosition
from kingbus_node.binlog.scan import Events, Ints
from kingbus_node.store.entry import Entry, Flag, Kind, decode
from kingbus_node.store.state import LogState

_AFTER_BOUNDARY: Final = (
    *GTID_EVENTS,
    *(EventType.FORMAT_DESCRIPTION, EventType.PREVIOUS_GTIDS, EventType.ROTATE, EventType.STOP),
)
"""The events before which no transaction is open."""


class Anchor(NamedTuple):
    """A position, and the evidence of the history to which it belongs.

    A server only appends to a file, and begins a new one at each start. So after a reset or a restore, a file of the
    same name either ends where it did, or was created at another time.
    """

    position: FilePosition
    created: int  # the time of the file's FORMAT_DESCRIPTION event, in Unix seconds


def file_position(state: LogState) -> FilePosition | None:
    """Return where a log ends without its open transaction, also if it has GTIDs; None before its first file."""
    if state.file is None:
        return None
    return FilePosition(state.file.name, state.file.end_pos if state.open_index is None else state.open_pos)


def has_position(state: LogState, position: FilePosition) -> bool:
    """Return whether a log has come as far as `position`."""
    end = file_position(state)
    return end is not None and end.reaches(position)


def starts_before(position: FilePosition, obj: ObjectMetadata) -> bool:
    return not has_position(LogState.from_json(obj.snapshot), position)


def event_starts(entry: Entry, events: Events) -> Ints:
    """Return the position of each event of an entry that begins a transaction."""
    sizes = events.size.astype(np.int64)
    return entry.start_pos + np.cumsum(sizes) - sizes


def boundary_row(entry: Entry, offset: int) -> int | None:
    """Return the number of an entry's event that starts at `offset`, outside any transaction; None if there is none."""
    if not entry.flags & Flag.FIRST:
        return None
    events = Events.gather(entry.payload, entry.packets)
    rows = np.flatnonzero((event_starts(entry, events) == offset) & np.isin(events.type, _AFTER_BOUNDARY))
    return int(rows[0]) if len(rows) else None


def entry_in(obj: ObjectMetadata, entries: bytes, position: FilePosition) -> Entry | None:
    """Return an object's first entry that ends a transaction at or after `position` and has that position, or that
    begins one there.
    """
    current = LogState.from_json(obj.snapshot).file
    name = "" if current is None else current.name
    offset = position.offset
    for at, header in headers_in(entries):
        if header.kind != Kind.DATA or header.index > obj.last:
            continue
        if header.flags & Flag.FILE_START and (file := decode(entries, at)[0].meta.file) is not None:
            name = file.name
        ends = header.flags & Flag.LAST and header.start_pos < offset <= header.end_pos
        if name == position.file and (ends or (header.flags & Flag.FIRST and header.start_pos == offset)):
            return decode(entries, at)[0]
    return None


def find_entry(catalog: ArchiveCatalog, position: FilePosition, first: int, last: int) -> Entry | None:
    """Like `entry_in`, among the entries `first` to `last`. A gap after the position may hide it. Raises StoreError."""
    later = catalog.bisect(lambda state: has_position(state, position), first, last)
    found = catalog.entries(max(first, later - 1))
    return None if found is None else entry_in(*found, position)


def has_anchor(catalog: ArchiveCatalog, anchor: Anchor, since: LogState, until: LogState) -> bool:
    """Return whether the unbroken binlogs between two states are of an anchor's history. Raises StoreError."""
    position = anchor.position
    file = since.file
    first = file.start_index if file is not None and file.name == position.file else since.index + 1
    head = find_entry(catalog, FilePosition(position.file, FIRST_POSITION), first, until.index)
    if head is None or int(Events.gather(head.payload, head.packets).timestamp[0]) != anchor.created:
        return False
    entry = find_entry(catalog, position, first, until.index)
    return entry is not None and (entry.end_pos == position.offset or boundary_row(entry, position.offset) is not None)
