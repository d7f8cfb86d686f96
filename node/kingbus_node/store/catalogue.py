"""``files.cat``: the catalogue of the source's binlog files. It stays on disk, so that 100,000 files take no memory.

It is derived from the log and written when a FILE_START entry commits. Record n describes file ``first_id + n``. The
last record is the current file's: its end position is in the log state, and is written here when the next file begins.

::

    header (512 bytes): magic 8s | version u32 | crc u32 of the next field | first_id u64 | zero bytes
    record (512 bytes): crc u32 of the rest | id u32 | start_index u64 | end_pos u64 | flags u32 (1: closed)
                        | name length u16 | source name length u16 | names, UTF-8 | zero bytes | skipped u64
"""

import os
import struct
from bisect import bisect_left
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

import numpy as np

from kingbus_node.binlog.constants import FIRST_POSITION
from kingbus_node.store.durable import FileHandle, fdatasync, read_at, write_at, write_atomically
from kingbus_node.store.entry import MAX_NAME, Flag, Kind, Meta
from kingbus_node.store.errors import CorruptLogError
from kingbus_node.store.segments import Segments
from kingbus_node.store.state import LogState
from kingbus_node.util.crc import crc32

CATALOGUE_NAME = "files.cat"
RECORD_SIZE = 512
_MAGIC = b"KINGBUSF"
_HEADER = struct.Struct("<8sIIQ")
_RECORD = struct.Struct("<IIQQIHH")
_SKIPPED = struct.Struct("<Q")
_SKIPPED_AT = RECORD_SIZE - _SKIPPED.size
_CLOSED = 1
_CHUNK = 256
_MIN_PURGED_TO_COMPACT = 1024
if _RECORD.size + 2 * MAX_NAME > _SKIPPED_AT:
    raise AssertionError("two names must fit in a catalogue record")


@dataclass(frozen=True, slots=True)
class FileInfo:
    id: int
    name: str  # as replicas see it
    source_name: str  # as the source calls it
    start_index: int  # its first entry in the log
    end_pos: int  # where its last event ends
    closed: bool  # the source ended it with ROTATE or STOP
    skipped: int = 0  # bytes that the source skipped because the log already had their transactions

    @property
    def size(self) -> int:
        """The number of bytes stored: less than `end_pos` if the source skipped some."""
        return self.end_pos - self.skipped

    @property
    def is_renamed(self) -> bool:
        """Whether replicas see it under another name than its source gave it."""
        return self.name != self.source_name

    def to_row(self) -> list[int | str]:
        """Return the fields as archive objects and RPCs carry them. ``FileInfo(*row)`` must reverse this."""
        return [self.id, self.name, self.source_name, self.start_index, self.end_pos, self.closed, self.skipped]

    def encode(self) -> bytes:
        name = self.name.encode()
        source_name = self.source_name.encode()
        flags = _CLOSED if self.closed else 0
        record = bytearray(RECORD_SIZE)
        _RECORD.pack_into(record, 0, 0, self.id, self.start_index, self.end_pos, flags, len(name), len(source_name))
        names = name + source_name
        record[_RECORD.size : _RECORD.size + len(names)] = names
        _SKIPPED.pack_into(record, _SKIPPED_AT, self.skipped)
        struct.pack_into("<I", record, 0, crc32(memoryview(record)[4:]))
        return bytes(record)

    @classmethod
    def decode(cls, data: bytes) -> FileInfo | None:
        """Decode a record; return None if it is corrupt."""
        if len(data) != RECORD_SIZE:
            return None
        crc, file_id, start_index, end_pos, flags, name_len, source_len = _RECORD.unpack_from(data)
        if crc32(memoryview(data)[4:]) != crc:
            return None
        middle = _RECORD.size + name_len
        name = data[_RECORD.size : middle].decode()
        source_name = data[middle : middle + source_len].decode()
        (skipped,) = _SKIPPED.unpack_from(data, _SKIPPED_AT)
        return cls(file_id, name, source_name, start_index, end_pos, bool(flags & _CLOSED), skipped)


class CatalogueReader:
    """A reader of the catalogue, safe while another process writes it. Create a new one to see a replaced catalogue."""

    def __init__(self, directory: Path) -> None:
        self._file = FileHandle(directory / CATALOGUE_NAME, os.O_RDONLY)
        header = read_at(self._file.fd, _HEADER.size, 0)
        if len(header) < _HEADER.size:
            raise CorruptLogError(self._file.path, 0, "the header is truncated")
        magic, version, crc, self.first_id = _HEADER.unpack(header)
        if magic != _MAGIC or version != 1 or crc != crc32(header[16:]):
            raise CorruptLogError(self._file.path, 0, "the catalogue header is invalid")

    @property
    def last_id(self) -> int:
        """The newest file's number; ``first_id - 1`` if there is none."""
        return int(self.first_id) + (self._file.size() - RECORD_SIZE) // RECORD_SIZE - 1

    def get(self, file_id: int) -> FileInfo:
        """Return a file's record. Raises KeyError if it was purged, CorruptLogError if it is corrupt or missing."""
        for info in self.range(file_id, file_id):
            return info
        raise KeyError(file_id)

    def first_file_from(self, index: int, first: int, last: int) -> FileInfo | None:
        """Return the oldest file with an id from `first` to `last` that starts at or after entry `index`, or None."""
        low = max(first, self.first_id)
        low += bisect_left(range(low, last + 1), index, key=lambda file_id: self.get(file_id).start_index)
        return self.get(low) if low <= last else None

    def range(self, first: int, last: int) -> Iterator[FileInfo]:
        """Yield files `first` to `last`, skipping purged ones. Raises CorruptLogError if `last` was not written."""
        file_id = max(first, self.first_id)
        while file_id <= last:
            offset = RECORD_SIZE * (1 + file_id - self.first_id)
            data = read_at(self._file.fd, RECORD_SIZE * min(_CHUNK, last + 1 - file_id), offset)
            if len(data) < RECORD_SIZE:
                raise CorruptLogError(
                    self._file.path, offset, f"the catalogue ends before the record of file {file_id}"
                )
            for at in range(0, len(data) - RECORD_SIZE + 1, RECORD_SIZE):
                info = FileInfo.decode(data[at : at + RECORD_SIZE])
                if info is None or info.id != file_id:
                    raise CorruptLogError(
                        self._file.path, offset + at, f"the record of file {file_id} does not match its checksum"
                    )
                yield info
                file_id += 1


class Catalogue:
    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._file = FileHandle(directory / CATALOGUE_NAME, os.O_RDWR)
        reader = CatalogueReader(directory)
        self.first_id = reader.first_id

    @classmethod
    def create(cls, directory: Path, first_id: int, files: Iterable[FileInfo]) -> Catalogue:
        """Replace the catalogue with one that lists `files`, numbered from `first_id` without gaps."""
        write_atomically(directory / CATALOGUE_NAME, _header_block(first_id))
        catalogue = cls(directory)
        for info in files:
            catalogue.put(info)
        catalogue.sync()
        return catalogue

    def put(self, info: FileInfo) -> None:
        """Add or replace a file's record. Files before `first_id` are purged, and are ignored."""
        if info.id < self.first_id:
            return
        write_at(self._file.fd, [info.encode()], RECORD_SIZE * (1 + info.id - self.first_id))

    def compact(self, oldest_id: int) -> Catalogue:
        """Drop the records before `oldest_id` once they fill most of the file. Return the catalogue to use."""
        dead = oldest_id - self.first_id
        live = self._file.size() // RECORD_SIZE - 1 - dead
        if dead < max(live, _MIN_PURGED_TO_COMPACT):
            return self
        write_atomically(self._directory / CATALOGUE_NAME, _header_block(oldest_id), self._chunks_from(oldest_id))
        return Catalogue(self._directory)

    def prepend(self, files: Sequence[FileInfo]) -> Catalogue:
        """Prepend `files` (oldest first, ending just before `first_id`) and return the new catalogue."""
        head = b"".join([_header_block(files[0].id), *(file.encode() for file in files)])
        write_atomically(self._directory / CATALOGUE_NAME, head, self._chunks_from(self.first_id))
        return Catalogue(self._directory)

    def _chunks_from(self, file_id: int) -> Iterator[bytes]:
        """Yield the records from a file's on, in chunks: those of a year can have 50 MB."""
        size = RECORD_SIZE * _CHUNK
        for offset in range(RECORD_SIZE * (1 + file_id - self.first_id), self._file.size(), size):
            yield read_at(self._file.fd, size, offset)

    def truncate_after(self, last_id: int) -> None:
        size = RECORD_SIZE * (1 + last_id + 1 - self.first_id)
        if self._file.size() > size:
            os.ftruncate(self._file.fd, size)

    def sync(self) -> None:
        """Make the catalogue durable. This only saves rebuilding it after a crash."""
        fdatasync(self._file.fd)


def _header_block(first_id: int) -> bytes:
    header = _HEADER.pack(_MAGIC, 1, crc32(struct.pack("<Q", first_id)), first_id)
    return header.ljust(RECORD_SIZE, b"\0")


def scan_files(segments: Segments, state: LogState) -> tuple[int, Sequence[FileInfo]]:
    """Return the id of the first source file that starts in `segments`, and all files from there up to `state`."""
    files: list[FileInfo] = []
    end_pos = 0
    closed = False
    total = file_start = 0  # event bytes so far, and before the last file
    index = segments.oldest
    while index <= state.index:
        segment = segments.open(segments.segment_of(index))
        records = segments.records(segment, index, 4096, state.index)
        live = (records["kind"] == Kind.DATA) & (records["flags"] & Flag.CANCELLED == 0)
        sizes = np.where(live, records["end_pos"] - records["start_pos"], 0).astype(np.int64)
        sums = total + np.cumsum(sizes) - sizes
        for at in np.flatnonzero(live & (records["flags"] & (Flag.FILE_START | Flag.FILE_END) != 0)):
            record = records[at]
            if record["flags"] & Flag.FILE_START:
                if files:
                    end_pos = int(records[at - 1]["end_pos"]) if at else end_pos
                    skipped = end_pos - FIRST_POSITION - (int(sums[at]) - file_start)
                    files[-1] = replace(files[-1], end_pos=end_pos, closed=closed, skipped=skipped)
                file_start = int(sums[at])
                located, _ = next(segments.entries(int(record["index"]), int(record["index"])))
                names = Meta.decode(located.meta).file
                if names is None:
                    raise CorruptLogError(segment.log.path, located.offset, "a FILE_START entry has no file name")
                file_id = int(record["file_id"])
                files.append(
                    FileInfo(
                        file_id, names.name, names.source_name, located.header.index, located.header.end_pos, False
                    )
                )
            closed = bool(record["flags"] & Flag.FILE_END)
        end_pos = int(records[-1]["end_pos"])
        total += int(sizes.sum())
        index += len(records)
    return (files[0].id if files else state.file_id + 1), files
