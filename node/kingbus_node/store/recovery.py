"""Crash recovery: truncates a torn tail, and refuses a log whose durable data is corrupt.

Recovery relies on these rules:

1. A segment is fully synced before the next one is created, so only the newest can have a torn tail.
2. In the newest segment, everything up to the mark was durable (see `marks`). An invalid entry after the mark was not
   yet on disk at the crash. It is truncated with everything after it, even entries that look intact, because unsynced
   pages reach the disk in any order.
3. The exception is a later intact entry which records that the invalid one was already durable (`Header.unsynced`).
   Then the disk has lost synced data, and the log refuses to open.
4. A tail of only zeros after the last good entry is padding (`ActiveSegment.pad`), and is truncated without a warning.
   Zeros before the mark are corruption, and zeros followed by other data fall under rules 2 and 3.

Data that is kept after the mark is rewritten and synced. After a failed fsync, the page cache may hold bytes that the
disk does not, and a later fsync would not write them again.
"""

import errno
import logging
import os
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path

from kingbus_node.store.durable import FileHandle, fdatasync, fsync_directory, read_at, write_at
from kingbus_node.store.entry import HEADER_SIZE, MAGIC, parse_header
from kingbus_node.store.errors import CorruptLogError
from kingbus_node.store.index import RECORD_SIZE, end_offset, is_intact, read_records
from kingbus_node.store.marks import Mark
from kingbus_node.store.segment import index_path, is_padding, list_segments, log_path, read_header, verify_entry
from kingbus_node.store.segments import Segments, rebuild_index
from kingbus_node.util.files import exists

logger = logging.getLogger(__name__)

_MAGIC_BYTES = MAGIC.to_bytes(4, "little")
_BLOCK = 4 << 20


@dataclass(frozen=True, slots=True)
class RecoveredTail:
    first_index: int
    end: int  # byte offset after entry `last_index`
    last_index: int
    clean: bool  # nothing followed the mark, so the writer had finished its work, including the index


def remove_leftovers(directory: Path) -> None:
    """Remove the temporary files and orphaned indexes that a crash left behind."""
    segments = set(list_segments(directory))
    for path in sorted(directory.iterdir()):
        orphan = path.suffix == ".idx" and path.stem.isdigit() and int(path.stem) not in segments
        if orphan or path.suffix == ".tmp":
            path.unlink()


def recover_tail(directory: Path, mark: Mark | None) -> RecoveredTail:
    """Verify the newest segment from the mark on, truncate a torn tail, and make the rest durable."""
    firsts = list_segments(directory)
    newest = firsts[-1]
    path = log_path(directory, newest)
    file = FileHandle(path, os.O_RDWR)
    header = read_header(file, newest)
    size = file.size()
    start = header.data_start
    last = newest - 1
    if mark is not None:
        if mark.segment > newest:
            raise CorruptLogError(log_path(directory, mark.segment), 0, "the segment is missing")
        if mark.segment == newest:
            if size < mark.offset:
                raise CorruptLogError(path, size, f"the file is truncated: {mark.offset} bytes were durable")
            start = mark.offset
            last = mark.index
    end, last, problem = verify_entries(file, start, last, size)
    if problem is not None and is_padding(file, end):
        os.ftruncate(file.fd, end)
    elif problem is not None:
        proof = _find_durability_proof(file, end, last + 1, size)
        if proof is not None:
            raise CorruptLogError(
                path,
                end,
                f"{problem}; not a torn write: entry {proof}, which is intact, was written after it was durable",
            )
        logger.warning(
            "%s: truncating %d bytes of an unfinished write after entry %d (%s)", path, size - end, last, problem
        )
        os.ftruncate(file.fd, end)
    _rewrite(file, start, end)
    return RecoveredTail(newest, end, last, start == size)


def verify_entries(
    file: FileHandle, offset: int, last: int, size: int, until: int | None = None
) -> tuple[int, int, str | None]:
    """Verify the entries after `last`, starting at `offset` and stopping after entry `until` if it is given.

    Returns the end offset of the valid entries, the index of the last one, and the problem found there or None.
    """
    while offset < size and last != until:
        header = verify_entry(file, offset, last + 1, size)
        if isinstance(header, str):
            return offset, last, header
        offset = offset + header.size
        last = header.index
    return offset, last, None


def _find_durability_proof(file: FileHandle, offset: int, bad: int, size: int) -> int | None:
    """Return the index of an intact later entry that was written after entry `bad` was synced, or None."""
    limit = bad + (size - offset) // HEADER_SIZE
    while offset < size:
        block = read_at(file.fd, min(_BLOCK, size - offset), offset)
        at = block.find(_MAGIC_BYTES)
        while at >= 0:
            candidate = read_at(file.fd, HEADER_SIZE, offset + at)
            header = parse_header(candidate)
            if (
                not isinstance(header, str)
                and bad < header.index <= limit
                and header.index - 1 - header.unsynced >= bad
            ):
                body_end = offset + at + header.size
                if body_end <= size and verify_entries(file, offset + at, header.index - 1, body_end)[2] is None:
                    return header.index
            at = block.find(_MAGIC_BYTES, at + 1)
        if offset + len(block) >= size:
            return None
        offset += len(block) - len(_MAGIC_BYTES) + 1
    return None


def rewrite_entries(file: FileHandle, start: int, end: int, last: int) -> None:
    """Verify, rewrite and sync bytes `start` to `end` (the entries after `last`), as is needed after a failed fsync.

    Raises OSError, also if the entries are no longer intact.
    """
    stop, _, problem = verify_entries(file, start, last, end)
    if problem is not None:
        raise OSError(errno.EIO, f"data at byte {stop} was lost before it was durable: {problem}", str(file.path))
    _rewrite(file, start, end)


def _rewrite(file: FileHandle, start: int, end: int) -> None:
    offset = start
    while offset < end:
        block = read_at(file.fd, min(_BLOCK, end - offset), offset)
        write_at(file.fd, [block], offset)
        offset += len(block)
    fdatasync(file.fd)


def repair_indexes(segments: Segments, tail: RecoveredTail) -> list[int]:
    """Rebuild every incomplete ``.idx``, and check that the segments are contiguous.

    An older index was synced with its segment, so only its size and last record are checked here (`Segments.records`
    checks what it reads). The newest index was not, so it is checked in full.

    Returns the first indexes of older segments that are corrupt but have an intact index. A peer may be able to repair
    them; until then the corrupt entries are not served.
    """
    firsts = segments.first_indexes
    corrupt: list[int] = []
    # Newest first: only later segments show whether a transaction that is open at a segment's end was cancelled.
    for first, following in reversed(list(pairwise([*firsts, tail.last_index + 1]))):
        newest = first == tail.first_index
        if (tail.clean or not newest) and index_matches(segments.directory, first, following - first, full=newest):
            continue
        try:
            write_index(segments, first, following - first)
        except CorruptLogError as corruption:
            if newest or _indexed_end(segments.directory, first, following - first, full=True) is None:
                raise
            logger.error("%s", corruption)
            corrupt.append(first)
    fsync_directory(segments.directory)
    return corrupt


def write_index(segments: Segments, first: int, count: int) -> None:
    """Rebuild the ``.idx`` of `count` entries. Raises CorruptLogError, changing nothing, for a corrupt ``.log``."""
    path = index_path(segments.directory, first)
    newest = segments.after(first) is None
    if not newest and exists(path):
        logger.warning("index %s does not match its segment; rebuilding it", path)
    elif not newest:
        logger.info("index %s is missing; rebuilding it", path)
    file = FileHandle(path, os.O_RDWR | os.O_CREAT)
    segment = segments.open(first)
    records = rebuild_index(segments, segment)
    if len(records) != count:
        problem = f"the segment has {len(records)} entries, expected {count}"
        raise CorruptLogError(segment.log.path, segment.log.size(), problem)
    write_at(file.fd, [records.tobytes()], 0)
    os.ftruncate(file.fd, RECORD_SIZE * len(records))
    fdatasync(file.fd)


def index_matches(directory: Path, first_index: int, count: int, *, full: bool) -> bool:
    """Return whether a segment's index is complete (see `_indexed_end`) and ends where the ``.log`` does."""
    end = _indexed_end(directory, first_index, count, full=full)
    return end is not None and (not count or end == log_path(directory, first_index).stat().st_size)


def _indexed_end(directory: Path, first_index: int, count: int, *, full: bool) -> int | None:
    """Return the end offset of a segment's last entry according to its index, or 0 if it has no entries.

    Returns None unless the index has `count` records and the last one is intact (with `full`, all of them).
    """
    try:
        file = FileHandle(index_path(directory, first_index), os.O_RDONLY)
    except FileNotFoundError:
        return None
    if file.size() != count * RECORD_SIZE:
        return None
    if not count:
        return 0
    checked = count if full else 1
    records = read_records(file, count - checked, checked)
    return end_offset(records) if is_intact(records, first_index + count - checked) else None
