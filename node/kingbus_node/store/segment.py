"""A segment's files: the authoritative ``<20-digit first index>.log``, and the ``.idx`` derived from it.

A ``.log`` holds a header block, then entries back to back. Only the newest segment may end in zeros, while it is open
or after a crash (`active.ActiveSegment.pad`). The header block carries a snapshot of the state before the first entry,
so a segment is usable after earlier ones are purged. The block is written atomically, so a bad header always means
corruption.
"""

import json
import struct
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from kingbus_node.store.durable import FileHandle, read_at
from kingbus_node.store.entry import HEADER_SIZE, Header, Json, parse_header
from kingbus_node.store.errors import CorruptLogError, FormatVersionError
from kingbus_node.util.crc import crc32

MAGIC = b"KINGBUSL"
VERSION = 1
_FIXED = struct.Struct("<8sIIQQII24x")  # magic, version, crc, first index, term before it, block length, JSON length
_CRC_START = 16  # the checksum covers everything from the first index on
_READ_AHEAD = 16 << 10
CRC_STRIDE = 256 << 10  # body bytes between two of the running checksums that `verify_entry` records
MAX_BLOCK = 256 << 20


def log_path(directory: Path, first_index: int) -> Path:
    return directory / f"{first_index:020d}.log"


def index_path(directory: Path, first_index: int) -> Path:
    return directory / f"{first_index:020d}.idx"


def list_segments(directory: Path) -> list[int]:
    """Return the first indexes of the segments in a directory, in ascending order."""
    paths = (path for path in directory.iterdir() if path.suffix == ".log" and len(path.stem) == 20)
    return sorted(int(path.stem) for path in paths if path.stem.isdigit())


@dataclass(frozen=True, slots=True)
class SegmentFile:
    first_index: int
    last_index: int | None  # None for the active segment
    size: int  # bytes of the .log
    index_size: int  # bytes of the .idx
    modified: float  # time of the last write, in Unix seconds


@dataclass(frozen=True, slots=True)
class SegmentHeader:
    """A segment's header block. `previous_term` is the term of entry ``first_index - 1``, for Raft's log matching."""

    first_index: int
    previous_term: int
    snapshot: dict[str, Json]
    data_start: int = 0  # byte offset of the first entry; set when decoded

    def encode(self) -> bytes:
        """Return the header block: 64 fixed bytes and the snapshot as JSON, zero-padded to a multiple of 64."""
        text = json.dumps(self.snapshot, separators=(",", ":"), sort_keys=True).encode()
        length = (_FIXED.size + len(text) + 63) // 64 * 64
        block = bytearray(length)
        _FIXED.pack_into(block, 0, MAGIC, VERSION, 0, self.first_index, self.previous_term, length, len(text))
        block[_FIXED.size : _FIXED.size + len(text)] = text
        struct.pack_into("<I", block, 12, crc32(memoryview(block)[_CRC_START:]))
        return bytes(block)


def read_header(file: FileHandle, first_index: int) -> SegmentHeader:
    """Read a header block and verify its checksum and first index. Raises CorruptLogError or FormatVersionError."""
    fixed = read_at(file.fd, _FIXED.size, 0)
    if len(fixed) < _FIXED.size or not fixed.startswith(MAGIC):
        raise CorruptLogError(file.path, 0, "the file does not begin with a segment header")
    _, version, crc, first, term, length, text_length = _FIXED.unpack(fixed)
    if version != VERSION:
        raise FormatVersionError(f"{file.path} has format version {version}, this release reads version {VERSION}")
    if not _FIXED.size + text_length <= length <= MAX_BLOCK:
        raise CorruptLogError(file.path, 0, f"impossible header lengths {length} and {text_length}")
    block = fixed + read_at(file.fd, length - _FIXED.size, _FIXED.size)
    if len(block) < length or crc32(memoryview(block)[_CRC_START:]) != crc:
        raise CorruptLogError(file.path, 0, "the segment header's checksum does not match")
    if first != first_index:
        raise CorruptLogError(
            file.path, 16, f"the header's first entry is {first}, but the file name says {first_index}"
        )
    snapshot = json.loads(block[_FIXED.size : _FIXED.size + text_length])
    return SegmentHeader(first, term, snapshot, length)


class Located(NamedTuple):
    """An entry's header and meta, with the entry's offset in its segment's ``.log``."""

    offset: int
    header: Header
    meta: bytes


def verify_entry(file: FileHandle, offset: int, index: int, end: int, sums: list[int] | None = None) -> Header | str:
    """Verify that entry `index` is intact at `offset` and ends by `end`. Return its header, or the problem as text.

    `sums` receives the body's running checksum after every `CRC_STRIDE` bytes. Raises OSError.
    """
    header = parse_header(read_at(file.fd, HEADER_SIZE, offset))
    if isinstance(header, str):
        return header
    if header.index != index:
        return f"expected entry {index}, found entry {header.index}"
    stop = offset + header.size
    at = offset + HEADER_SIZE
    crc = 0
    if stop > end:
        return f"entry {index} is truncated"
    while at < stop and (block := read_at(file.fd, min(CRC_STRIDE, stop - at), at)):
        crc = crc32(block, crc)
        at += len(block)
        if sums is not None:
            sums.append(crc)
    return header if crc == header.body_crc else f"the body of entry {index} does not match its checksum"


def is_padding(file: FileHandle, offset: int) -> bool:
    """Return whether the file holds nothing but zeros from `offset` to its end."""
    while block := read_at(file.fd, CRC_STRIDE, offset):
        if block.count(0) != len(block):
            return False
        offset += len(block)
    return True


def walk(file: FileHandle, offset: int, index: int, end: int) -> Iterator[Located | str]:
    """Yield the entries from `offset` to `end`, starting with entry `index`, without reading payloads.

    At an entry that is invalid, out of sequence or extends past `end`, yield the problem as text and stop.
    """
    window = b""
    window_start = 0
    while offset < end:
        at = offset - window_start
        if not 0 <= at <= len(window) - HEADER_SIZE:
            window = read_at(file.fd, min(_READ_AHEAD, end - offset), offset)
            window_start = offset
            at = 0
        header = parse_header(window, at)
        if isinstance(header, str):
            yield header
            return
        if header.index != index:
            yield f"expected entry {index}, found entry {header.index}"
            return
        if offset + header.size > end:
            yield f"entry {index} is truncated by {offset + header.size - end} bytes"
            return
        at += HEADER_SIZE
        meta = window[at : at + header.meta_len]
        if len(meta) < header.meta_len:
            meta = read_at(file.fd, header.meta_len, offset + HEADER_SIZE)
        yield Located(offset, header, meta)
        offset += header.size
        index += 1
