"""The time range and GTIDs of each binlog file, and the search for a transaction by time or GTID.

There may be thousands of files, so only one index record and the header events of each are read. A file's GTIDs are the
difference between its header and the next; after a source switch or skipped transactions, the log's state is used
instead. For files that have left the disk, see `archived_files`.

The search by time scans the files' end times in order, because ``SET TIMESTAMP`` would mislead a binary search. If the
source's clock was set back, a time occurs twice, and the search may return the later occurrence.
"""

from __future__ import annotations

import datetime
import logging
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass, replace
from http import HTTPStatus
from typing import Final, NamedTuple

import numpy as np

from kingbus_node.admin import status as admin_status
from kingbus_node.admin.archived_files import FileStarts
from kingbus_node.admin.views import Binlog, BinlogPosition
from kingbus_node.binlog.checksum import has_valid_crc
from kingbus_node.binlog.constants import GTID_EVENTS, HEADER_LENGTH, ChecksumAlgorithm, EventType
from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.event import EventHeader, FormatDescription, GtidList, PreviousGtids, gtid_text
from kingbus_node.binlog.executed import ExecutedSet, parse_single_gtid
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.binlog.mariadb import MariadbState
from kingbus_node.binlog.scan import EVENT_AT
from kingbus_node.serve.dump.blockview import BlockView
from kingbus_node.serve.sql.logevents import file_checksum
from kingbus_node.store.catalogue import FileInfo
from kingbus_node.store.entry import Flag, Kind
from kingbus_node.store.errors import PurgedError, StoreError
from kingbus_node.store.reader import LogReader
from kingbus_node.store.state import LogState, accepted_purged
from kingbus_node.util.errors import CommandRejected

logger = logging.getLogger(__name__)

_HEADER_BYTES: Final = 16 << 10  # bytes read per header; a GTID set with a thousand gaps does not fit
_LIST_TIMEOUT: Final = 3.0  # seconds that one listing may take
_MAX_TIMESTAMP: Final = 2**32 - 1  # the largest event timestamp
_BLOCK: Final = 64 << 10


@dataclass(frozen=True, slots=True)
class _Head:
    """A file's header: its start time, the server that wrote it, and the GTIDs executed before it."""

    time: int
    server_id: int
    executed: ExecutedSet | None


class _Summary(NamedTuple):
    """The fields of `Binlog` that describe a file's content."""

    first_time: int | None = None
    last_time: int | None = None
    gtids: str | None = None


class BinlogIndex:
    """Lists binlog files with their times and GTIDs. Thread-safe. A listing that runs out of time omits some of these
    details; those of closed files are cached, so the next listing gets further.
    """

    def __init__(self, reader: LogReader, archived: FileStarts | None = None) -> None:
        self._reader = reader
        self._archived = archived
        self._cache: dict[int, _Summary] = {}  # keyed by the index of a file's first entry

    def list_files(self) -> list[Binlog]:
        """Return the served files, oldest first."""
        reader = self._reader
        state, since, deadline = reader.state(), admin_status.since_file(reader), time.monotonic() + _LIST_TIMEOUT
        kept: dict[int, _Summary] = {}
        out: list[tuple[FileInfo, _Summary | None]] = []
        following: FileInfo | None = None
        after: _Head | None = None
        files = [file for file in reader.files() if file.id <= state.file_id]
        for file in reversed(files):  # the newest matter most
            summary, head = self._cache.get(file.start_index), None
            if summary is None and time.monotonic() < deadline and file.start_index >= reader.first_local_index:
                try:
                    head = _read_head(reader, file)
                    if following is not None and after is None:
                        after = _read_head(reader, following)
                    summary = _summarize(reader, state, file, head, following, after)
                except PurgedError:
                    break  # this file and all older ones have just been purged
                except StoreError as error:
                    logger.warning("cannot read the times and GTIDs of %s: %s", file.name, error)
            if summary is not None and following is not None:
                kept[file.start_index] = summary
            out.append((file, summary))
            following, after = file, head
        archived = self._from_archive(state, out, deadline)
        kept |= {index: summary for index, summary in archived.items() if index != files[-1].start_index}
        self._cache = kept
        return [
            replace(
                admin_status.binlog(file, since),
                archived=file.start_index < reader.first_local_index,
                **(summary or archived.get(file.start_index) or _Summary())._asdict(),
            )
            for file, summary in reversed(out)
        ]

    def _from_archive(
        self, state: LogState, files: Sequence[tuple[FileInfo, _Summary | None]], deadline: float
    ) -> dict[int, _Summary]:
        """Return the missing summaries of archived files, keyed by start index. `files` is newest first."""
        if self._archived is None:
            return {}
        local = self._reader.first_local_index
        wanted = [
            (file, files[at - 1][0].start_index if at else None)
            for at, (file, summary) in enumerate(files)
            if summary is None and file.start_index < local
        ]
        indexes = {index for file, end in wanted for index in (file.start_index, end) if index and index < local}
        starts = self._archived.get(sorted(indexes, reverse=True), max(0.0, deadline - time.monotonic()))
        found: dict[int, _Summary] = {}
        for file, end in wanted:
            start = starts.get(file.start_index)
            if start is None or (end is not None and end < local and end not in starts):
                continue
            after = state
            try:
                if end is not None:
                    after = starts[end].before if end < local else self._reader.state_after(end - 1)
            except StoreError as error:
                logger.warning("cannot read the times and GTIDs of %s: %s", file.name, error)
                continue
            gtids = None if _precedes_gap(state, file) else _gtids_between(start.before.executed, after.executed)
            found[file.start_index] = _Summary(start.time, after.timestamp, gtids)
        return found


def _precedes_gap(state: LogState, file: FileInfo) -> bool:
    """Return whether a switch after `file` skipped GTIDs that the new source had purged, which are in no file."""
    return state.flavor is not None and file.id + 1 in accepted_purged(state.flavor, state.metadata)


def _summarize(
    reader: LogReader,
    state: LogState,
    file: FileInfo,
    head: _Head | None,
    following: FileInfo | None,
    after: _Head | None,
) -> _Summary:
    """Return a file's times and GTIDs. `head` is its header, and `after` that of the `following` file."""
    ended = state.timestamp if following is None else _time_before(reader, following)
    gtids = None
    if _precedes_gap(state, file):
        pass
    elif head and after and head.server_id == after.server_id and not file.skipped:
        gtids = _gtids_between(head.executed, after.executed)
    else:
        executed = state.executed if following is None else reader.executed_at_file_start(following.id)
        gtids = _gtids_between(reader.executed_at_file_start(file.id), executed)
    return _Summary(head.time if head else None, ended, gtids)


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
                executed = PreviousGtids.parse(event, checksum).gtids
            elif event[4] == EventType.GTID_LIST:
                executed = GtidList.parse(event, checksum).state
    except (BinlogError, ValueError):
        return None
    return _Head(description.header.timestamp, description.header.server_id, executed)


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


def _time_before(reader: LogReader, file: FileInfo) -> int:
    """Return the end time of the file that precedes `file`."""
    (record,) = next(reader.records(file.start_index - 1, file.start_index - 1))
    return int(record["timestamp"])


def _gtids_between(before: ExecutedSet | None, after: ExecutedSet | None) -> str | None:
    """Return the GTIDs executed between two states, or None if either is unknown."""
    if isinstance(before, GtidSet) and isinstance(after, GtidSet):
        return str(after - before)
    if not isinstance(before, MariadbState) or not isinstance(after, MariadbState):
        return None
    out: list[str] = []
    for domain, server, last in after:
        if before.last_sequence(domain, server) != last:
            newest = before.newest(domain)  # sequence numbers increase within a domain, across servers
            first = 1 if newest is None else newest.sequence + 1
            out.append(f"{domain}-{server}-" + (f"{first}..{last}" if first < last else str(last)))
    return ",".join(out)


def find(reader: LogReader, when: int | None, gtid: str | None) -> BinlogPosition:
    try:
        return _find_gtid(reader, gtid or "") if when is None else _find_time(reader, min(when, _MAX_TIMESTAMP))
    except PurgedError as error:
        raise _not_found(f"binlogs were purged during the search, try again: {error}") from error
    except StoreError as error:
        raise CommandRejected(HTTPStatus.SERVICE_UNAVAILABLE, f"cannot read the log: {error}") from error


def _find_time(reader: LogReader, when: int) -> BinlogPosition:
    files = list(reader.files())
    if not files:
        raise _not_found("there is no binlog file yet")
    state, oldest = reader.state(), _read_head(reader, files[0])
    if oldest is not None and when < oldest.time and str(state.purged or ""):
        detail = f"{files[0].name} is the oldest file, from {_utc(oldest.time)}"
        raise _not_found(f"{_utc(when)} is before the oldest binlog: {detail}")
    at = _last_archived_before(reader, files, when)
    while at + 1 < len(files) and _time_before(reader, files[at + 1]) < when:
        at += 1
    for records in reader.records(files[at].start_index, state.index):
        ends = (records["kind"] == Kind.DATA) & (records["flags"] & (Flag.LAST | Flag.CANCELLED) == Flag.LAST)
        for record in records[ends & (records["timestamp"] >= when)]:
            found = _transaction(reader, int(record["index"]), lambda txn: txn.time >= when)
            if found is not None:
                return found
    newest = f"the last event, in {files[-1].name}, is from {_utc(state.timestamp)}"
    raise _not_found(f"there is no transaction from {_utc(when)} or later: {newest}")


def _last_archived_before(reader: LogReader, files: Sequence[FileInfo], when: int) -> int:
    """Return the index in `files` of the last archive-only file that starts before `when`, or 0, by bisection."""
    low, high = 0, sum(file.start_index < reader.first_local_index for file in files)
    while low < high:
        middle = (low + high) // 2
        head = _read_head(reader, files[middle])
        if head is not None and head.time >= when:
            high = middle
        else:
            low = middle + 1
    return max(0, low - 1)


def _find_gtid(reader: LogReader, text: str) -> BinlogPosition:
    state = reader.state()
    if state.flavor is None or state.executed is None or state.purged is None:
        raise _not_found("there is no binlog file yet")
    try:
        wanted, holds = parse_single_gtid(state.flavor, text)
    except BinlogError as error:
        raise CommandRejected(HTTPStatus.BAD_REQUEST, f"gtid={error}") from error
    if not holds(state.executed):
        raise _not_found(f"{wanted} has not been received from the source: see `kingbus gtid executed`")
    index = None if holds(state.purged) else reader.first_entry_where(holds)
    found = None if index is None else _transaction(reader, index, lambda txn: txn.gtid == wanted)
    if found is None:
        oldest = reader.oldest_file()
        left = "" if oldest is None else f": the oldest file is {oldest.name}"
        raise _not_found(f"{wanted} was executed, but is in none of the remaining binlog files{left}")
    return found


def _transaction(reader: LogReader, index: int, wanted: Callable[[BinlogPosition], bool]) -> BinlogPosition | None:
    """Return the first `wanted` transaction in entry `index`, or in the entry that starts it if it spans several."""
    while True:
        (record,) = next(reader.records(index, index))
        if record["kind"] == Kind.DATA and record["flags"] & Flag.FIRST:
            break
        index -= 1
    return next(filter(wanted, _transactions(reader, reader.file(int(record["file_id"])), index)), None)


def _transactions(reader: LogReader, file: FileInfo, index: int) -> Iterator[BinlogPosition]:
    """Yield the transactions that start in an entry, and possibly some later ones."""
    checksum = file_checksum(reader, file)
    with closing(reader.cursor(index)) as cursor:
        while (block := cursor.read(_BLOCK)) is not None and int(block.records[0]["index"]) == index:
            view = BlockView.of(block)
            for row in np.flatnonzero(np.isin(view.types, GTID_EVENTS)).tolist():
                event = view.event(row)
                at = view.end_position(row) - len(event)
                yield BinlogPosition(file.name, at, gtid_text(event, checksum), EventHeader.parse(event).timestamp)


def _not_found(reason: str) -> CommandRejected:
    return CommandRejected(HTTPStatus.NOT_FOUND, reason)


def _utc(when: float) -> str:
    return f"{datetime.datetime.fromtimestamp(when, datetime.UTC):%Y-%m-%dT%H:%M:%SZ}"
