"""Finds corruption in the log and repairs it in place with entries from a peer.

All nodes hold the same committed entries, so corrupt or truncated ones are fetched from a peer and overwritten. This
does not need the peer's segments to have the same boundaries, works in the active segment, and keeps readers' open
files valid. Until an entry is repaired, its checksum stops readers from serving it.
"""

import errno
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Final, Protocol

from kingbus_node.store.durable import FileHandle, fdatasync, write_at
from kingbus_node.store.entry import Encoded, Header, Json, parse
from kingbus_node.store.errors import CorruptLogError, FormatVersionError, InvalidEntryError, StoreError
from kingbus_node.store.index import is_intact, read_records
from kingbus_node.store.log import Log
from kingbus_node.store.segment import SegmentHeader, index_path, log_path, read_header, verify_entry
from kingbus_node.store.segments import header_state
from kingbus_node.store.transfer import CopyError

_MAX_UNSYNCED: Final = 0xFFFFFFFF


class RepairSource(Protocol):
    """A peer that holds the same entries. Both methods may raise StoreError or OSError."""

    def entries(self, first: int, last: int, /) -> bytes:
        """Return committed entries as stored, starting at `first`: at least one, and none after `last`."""

    def state(self, index: int, /) -> dict[str, Json]:
        """Return `LogState.to_json` of the state after entry `index`."""


class _Segment:
    """The committed part of a segment, open for checking or repair. Raises StoreError if there is no such segment."""

    def __init__(self, log: Log, first_index: int, flags: int) -> None:
        found = next((file for file in log.segment_files() if file.first_index == first_index), None)
        if found is None:
            raise StoreError(f"no segment begins with entry {first_index}")
        self.sealed = found.last_index is not None and found.last_index <= log.commit_index
        self.last = log.commit_index if found.last_index is None else min(found.last_index, log.commit_index)
        self.first = first_index
        self.file = FileHandle(log_path(log.directory, first_index), flags)

    def data_start(self) -> int:
        """Return the offset of the first entry. Raises CorruptLogError if the header block is corrupt."""
        header = read_header(self.file, self.first)
        header_state(header, self.file.path)
        return header.data_start

    def indexed_start(self) -> int:
        """Return the offset of the first entry according to the index, or 0 if the index has no intact record of it."""
        records = read_records(FileHandle(index_path(self.file.path.parent, self.first), os.O_RDONLY), 0, 1)
        return int(records[0]["offset"]) if len(records) and is_intact(records, self.first) else 0

    def check(self, offset: int, index: int) -> Header | str:
        """Verify an entry as `verify_entry` does, but treat EIO as corruption too."""
        try:
            return verify_entry(self.file, offset, index, self.file.size())
        except OSError as error:
            if error.errno != errno.EIO:
                raise
            return f"entry {index} cannot be read: {error}"


def find_corruption(log: Log, first_index: int) -> CorruptLogError | None:
    """Return the first corruption in a segment's committed entries, or None. Raises StoreError or OSError."""
    segment = _Segment(log, first_index, os.O_RDONLY)
    try:
        at = segment.data_start()
    except CorruptLogError as corruption:
        return corruption
    except OSError as error:
        if error.errno != errno.EIO:
            raise
        return CorruptLogError(segment.file.path, 0, f"read failed: {error}")
    for index in range(first_index, segment.last + 1):
        found = segment.check(at, index)
        if isinstance(found, str):
            return CorruptLogError(segment.file.path, at, found)
        at += found.size
    if segment.sealed and segment.file.size() != at:
        return CorruptLogError(segment.file.path, at, "unexpected data after the last entry")
    return None


def find_corrupt_tail(log: Log) -> int | None:
    """Return the index of the first corrupt uncommitted entry, or None. Raises StoreError or OSError."""
    for index in range(log.commit_index + 1, log.last_index + 1):
        try:
            log.read(index)
        except CorruptLogError:
            return index
    return None


def repair_segment(log: Log, first_index: int, peer: RepairSource) -> None:
    """Durably overwrite the corrupt parts of a segment. Repairs made before a failure are kept.

    :raises CopyError: the peer's data is corrupt or does not match
    :raises StoreError: there is no such segment, or `peer` failed
    """
    segment = _Segment(log, first_index, os.O_RDWR)
    file = segment.file
    before = os.fstat(segment.file.fd)
    at = _repair_header(segment, peer)
    index = first_index
    while index <= segment.last:
        found = segment.check(at, index)
        if not isinstance(found, str):
            at = at + found.size
            index = index + 1
            continue
        for stored in _fetch(peer, index, segment.last):
            # The peer's `unsynced` count is about the peer's disk. Store one that claims nothing was durable.
            header = stored.header._replace(unsynced=min(index - 1, _MAX_UNSYNCED))
            at = write_at(file.fd, (header.encode(), *stored.body), at)
            index = index + 1
    if segment.sealed:
        if file.size() > at:
            os.ftruncate(file.fd, at)
        os.utime(file.fd, ns=(before.st_atime_ns, before.st_mtime_ns))  # retention by age uses the mtime
    fdatasync(file.fd)
    log.reload_segment(first_index)


def _repair_header(segment: _Segment, peer: RepairSource) -> int:
    """Rebuild a segment's header block if it is corrupt, and return the offset of its first entry."""
    try:
        return segment.data_start()
    except CorruptLogError, FormatVersionError:
        state = peer.state(segment.first - 1)
    term = state.get("term")
    header = SegmentHeader(segment.first, term if isinstance(term, int) else 0, state)
    path: Path = segment.file.path
    try:
        header_state(header, path)
    except CorruptLogError as error:
        raise CopyError(f"the peer's state after entry {segment.first - 1} is invalid: {error}") from error
    block = header.encode()
    if not segment.sealed and segment.indexed_start() != len(block):
        raise CopyError(f"cannot rebuild the header of the active segment {path.name} at its original length")
    return write_at(segment.file.fd, [block], 0)


def _fetch(peer: RepairSource, index: int, last: int) -> Iterator[Encoded]:
    data = peer.entries(index, last)
    at = 0
    while at < len(data):
        try:
            stored = parse(data, at)
        except InvalidEntryError as error:
            raise CopyError(f"the peer has no intact entry {index} either: {error}") from error
        if stored.header.index != index or index > last:
            raise CopyError(f"the peer sent entry {stored.header.index}, expected entries {index} to {last}")
        yield stored
        at = at + stored.header.size
        index = index + 1
    if not at:
        raise CopyError(f"the peer sent no data for entry {index}")
