"""Reads the time and the log's state at the start of binlog files that are on this node's disk.

Replaying a segment up to a file gives the exact state, but can take a second. The file's header (PREVIOUS_GTIDS or
GTID_LIST) is quick to read, but describes the source and not the log: it is empty after the source's binlog was reset
or renamed, lacks what a new source skipped, and may count transactions that are in no binlog. So a header only decides
which of a segment's own transactions precede the file, and only if one series of files wrote the whole segment.
"""

from collections.abc import Iterator
from dataclasses import replace
from typing import Final, NamedTuple

from kingbus_node.binlog.checksum import has_valid_crc
from kingbus_node.binlog.constants import HEADER_LENGTH, ChecksumAlgorithm, EventType
from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.event import EventHeader, FormatDescription, parse_gtid_list, parse_previous_gtids
from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.binlog.mariadb import MariadbState
from kingbus_node.binlog.scan import EVENT_AT
from kingbus_node.source import names
from kingbus_node.store.catalogue import FileInfo
from kingbus_node.store.entry import Entry
from kingbus_node.store.file_time import start_time
from kingbus_node.store.reader import LogReader
from kingbus_node.store.state import LogState

_HEADER_BYTES: Final = 16 << 10  # bytes read per header; a GTID set with a thousand gaps does not fit


class Boundary(NamedTuple):
    """The point between two binlog files. Times are Unix seconds, by the source's clock."""

    executed: ExecutedSet | None  # the log's GTIDs at that point
    ends: int  # the last time in the file before it
    starts: int | None = None  # the first time in the file after it; None if that file's header is corrupt


class _Head(NamedTuple):
    """A file's header: when the source created the file, and the GTIDs that its binlog had before."""

    time: int
    executed: ExecutedSet | None


class LocalFiles:
    """Reads the starts of files for one request. Reading a segment's files in ascending order replays it only once."""

    def __init__(self, reader: LogReader) -> None:
        self._reader = reader
        self._segment: tuple[LogState, LogState] | None = None
        self._replayed: LogState | None = None

    def segment_of(self, file: FileInfo) -> tuple[LogState, LogState]:
        """Return the states before and after the segment in which a file starts. Raises StoreError."""
        if self._segment is None or not self._segment[0].index < file.start_index <= self._segment[1].index:
            self._segment = self._reader.states_around(file.start_index)
        return self._segment

    def start_of(self, file: FileInfo) -> Boundary:
        """Return the boundary before a file. Raises StoreError."""
        head = _read_head(self._reader, file)
        before = None if head is None else self._state_from_header(file, head)
        if before is None:
            before = self._replayed = self._reader.state_after(file.start_index - 1, self._take_replayed())
        starts = None if head is None else start_time(head.time, before, self._entries_from(file.start_index))
        return Boundary(None if before.executed is None else before.executed.copy(), before.timestamp, starts)

    def _take_replayed(self) -> LogState | None:
        """Hand over the last replayed state, so that a replay that fails halfway does not leave it behind."""
        replayed, self._replayed = self._replayed, None
        return replayed

    def _state_from_header(self, file: FileInfo, head: _Head) -> LogState | None:
        """Return a state with the GTIDs, time and file id before `file`, or None if only a replay can tell them."""
        first, last = self.segment_of(file)
        if file.start_index == first.index + 1:
            return first
        if first.file is None or not _is_one_series(first, last):
            return None
        executed = _executed_before(head.executed, first.executed, last.executed)
        if executed is None:
            return None
        previous = first.file._replace(id=file.id - 1)
        return replace(first, executed=executed, timestamp=time_before(self._reader, file), file=previous)

    def _entries_from(self, first: int) -> Iterator[Entry]:
        return filter(None, map(self._reader.entry, range(first, self._reader.visible_index + 1)))


def time_before(reader: LogReader, file: FileInfo) -> int:
    """Return the end time of the file that precedes `file`."""
    (record,) = next(reader.records(file.start_index - 1, file.start_index - 1))
    return int(record["timestamp"])


def _is_one_series(first: LogState, last: LogState) -> bool:
    """Return whether one source wrote everything between two states, in consecutively numbered files."""
    if first.file is None or last.file is None or first.metadata.source != last.metadata.source:
        return False
    base, number = names.split(first.file.source_name)
    return number is not None and names.split(last.file.source_name) == (base, number + last.file.id - first.file.id)


def _executed_before(
    header: ExecutedSet | None, first: ExecutedSet | None, last: ExecutedSet | None
) -> ExecutedSet | None:
    """Return `first` plus the GTIDs of `last` that are in a file's `header`, or None if that cannot be told."""
    if header is None or first is None or last is None:
        return None
    if isinstance(header, GtidSet):
        return first.union(header.common(last))
    first = MariadbState.expect(first)
    last = MariadbState.expect(last)
    executed = first.copy()
    for gtid in header:
        known = first.last_sequence(gtid.domain, gtid.server)
        if gtid.sequence == known or last.last_sequence(gtid.domain, gtid.server) is None:
            continue
        if first.has(gtid) or not last.has(gtid):
            return None  # sequence numbers went backwards, or the source's state is not the log's
        executed.update(*gtid)
    return executed


def _read_head(reader: LogReader, file: FileInfo) -> _Head | None:
    """Read a file's header. Return None if it is corrupt; the next read of the file triggers the repair."""
    try:
        first, *more = _events(reader.peek_payload(file.start_index, _HEADER_BYTES))
        if not more and file.start_index < reader.visible_index:  # the entry holds only this event
            more = _events(reader.peek_payload(file.start_index + 1, _HEADER_BYTES))
        description = FormatDescription.parse(first)
        checksum = description.checksum is ChecksumAlgorithm.CRC32
        if checksum and not has_valid_crc(first):
            return None
        executed: ExecutedSet | None = None
        for event in more[:1]:
            if checksum and not has_valid_crc(event):
                break
            if event[4] == EventType.PREVIOUS_GTIDS:
                executed = parse_previous_gtids(event, checksum)
            elif event[4] == EventType.GTID_LIST:
                executed = parse_gtid_list(event, checksum)
    except BinlogError, ValueError:
        return None
    return _Head(description.header.timestamp, executed)


def _events(payload: bytes) -> list[bytes]:
    """Return the first two events of an entry, as far as `payload` contains them completely."""
    out: list[bytes] = []
    at = EVENT_AT
    while len(out) < 2 and at + HEADER_LENGTH <= len(payload):
        end = at + EventHeader.parse(payload[at : at + HEADER_LENGTH]).size
        if not at + HEADER_LENGTH <= end <= len(payload):
            break
        out.append(payload[at:end])
        at = end + EVENT_AT
    return out
