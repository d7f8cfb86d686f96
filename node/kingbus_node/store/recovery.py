"""Opening a log after anything: find the damage, tell a torn tail from damage in the middle, cut the one, refuse the
other.

What is relied on:

1. A segment is synced as a whole before the next one gets its name, so only the newest can have a torn tail.
2. In the newest one, everything up to the mark was durable (`marks`). Behind the mark an entry whose header or body
   does not check was being written, or had not reached the disk, when the machine stopped - and so had everything
   behind it, whatever of it reads well: unsynced pages reach the disk in any order. It is cut.
3. Unless an intact entry behind the bad one says that the bad one was durable when it was written (`Header.unsynced`):
   then the disk lost what it had promised to keep, and the log refuses to open.
4. Nothing but zeros behind the last good entry is padding (`ActiveSegment.pad`), and is cut without a warning. Zeros
   before the mark are damage like any other, and zeros with anything behind them fall under 2 and 3.

What is behind the mark and kept is written once more and synced: after an fsync that failed, the page cache may show
bytes that the disk does not have, and which a later fsync would not write again.
"""

from __future__ import annotations

import errno
import logging
import os
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path

from kingbus_node.store.durable import FileHandle, fdatasync, fsync_directory, read_at, write_at
from kingbus_node.store.entry import HEADER_SIZE, MAGIC, parse_header
from kingbus_node.store.errors import CorruptLogError
from kingbus_node.store.index import RECORD_SIZE, end_of, intact, read_records
from kingbus_node.store.marks import Mark
from kingbus_node.store.segment import checked_entry, index_path, is_padding, list_segments, log_path, read_header
from kingbus_node.store.segments import Segments, rebuild_index

logger = logging.getLogger(__name__)

_MAGIC_BYTES = MAGIC.to_bytes(4, "little")
_BLOCK = 4 << 20


@dataclass(frozen=True, slots=True)
class Tail:
    """Where the newest segment ends after recovery: byte `end`, behind entry `last_index`.

    `clean`: nothing was behind the mark, so the writer had come to an end of its work there, index included.
    """

    first_index: int
    end: int
    last_index: int
    clean: bool


def remove_leftovers(directory: Path) -> None:
    """Removes files that a crash left half made, and indexes without their segment."""
    segments = set(list_segments(directory))
    for path in sorted(directory.iterdir()):
        orphan = path.suffix == ".idx" and path.stem.isdigit() and int(path.stem) not in segments
        if orphan or path.suffix == ".tmp":
            path.unlink()


def recover_tail(directory: Path, mark: Mark | None) -> Tail:
    """Checks the newest segment from the last known-good point on, cuts a torn tail, and makes what remains durable."""
    firsts = list_segments(directory)
    newest = firsts[-1]
    path = log_path(directory, newest)
    file = FileHandle(path, os.O_RDWR)
    header = read_header(file, newest)
    size = file.size()
    start, last = header.data_start, newest - 1
    if mark is not None:
        if mark.segment > newest:
            raise CorruptLogError(log_path(directory, mark.segment), 0, "the segment is gone")
        if mark.segment == newest:
            if size < mark.offset:
                raise CorruptLogError(path, size, f"it ends here, but {mark.offset} bytes of it were durable")
            start, last = mark.offset, mark.index
    end, last, problem = verify_entries(file, start, last, size)
    if problem is not None and is_padding(file, end):
        os.ftruncate(file.fd, end)
    elif problem is not None:
        witness = _find_witness(file, end, last + 1, size)
        if witness is not None:
            raise CorruptLogError(
                path, end, f"{problem}; entry {witness}, which is intact, was written after it was durable"
            )
        logger.warning(
            "%s: cutting %d bytes of an unfinished write behind entry %d (%s)", path, size - end, last, problem
        )
        os.ftruncate(file.fd, end)
    _write_again(file, start, end)
    return Tail(newest, end, last, start == size)


def verify_entries(
    file: FileHandle, offset: int, last: int, size: int, until: int | None = None
) -> tuple[int, int, str | None]:
    """Checks entries behind `last` from `offset` on, up to entry `until` if it is given: where the good ones end, the
    last of them, what is wrong there.
    """
    while offset < size and last != until:
        header = checked_entry(file, offset, last + 1, size)
        if isinstance(header, str):
            return offset, last, header
        offset, last = offset + header.size, header.index
    return offset, last, None


def _find_witness(file: FileHandle, offset: int, bad: int, size: int) -> int | None:
    """An intact entry behind `offset` that says that entry `bad`, which is damaged, was durable before."""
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


def write_again(file: FileHandle, start: int, end: int, last: int) -> None:
    """Writes the entries behind entry `last` once more, from byte `start` to `end`, and syncs them.

    OSError, also if the page cache does not have them any more.
    """
    stop, _, problem = verify_entries(file, start, last, end)
    if problem is not None:
        raise OSError(errno.EIO, f"lost at byte {stop} before it was durable: {problem}", str(file.path))
    _write_again(file, start, end)


def _write_again(file: FileHandle, start: int, end: int) -> None:
    offset = start
    while offset < end:
        block = read_at(file.fd, min(_BLOCK, end - offset), offset)
        write_at(file.fd, [block], offset)
        offset += len(block)
    fdatasync(file.fd)


def repair_indexes(segments: Segments, tail: Tail) -> list[int]:
    """Writes the ``.idx`` of every segment that lacks records, and makes sure that the segments follow one another.

    Of an older segment's index, which was synced with its segment, only the size and the last record are looked at
    (`Segments.records` checks what it reads); the newest one's was not, so all of it is.

    Gives the first entries of older segments that are damaged, but have a good index: another node may have what they
    lack, and until then nobody is shown it.
    """
    firsts = segments.firsts
    damaged: list[int] = []
    # Newest first: whether a transaction that is open at a segment's end was cancelled stands in the segments behind.
    for first, following in reversed(list(pairwise([*firsts, tail.last_index + 1]))):
        newest = first == tail.first_index
        if (tail.clean or not newest) and index_fits(segments.directory, first, following - first, every=newest):
            continue
        try:
            make_index(segments, first, following - first)
        except CorruptLogError as damage:
            if newest or _indexed_end(segments.directory, first, following - first, every=True) is None:
                raise
            logger.error("%s", damage)
            damaged.append(first)
    fsync_directory(segments.directory)
    return damaged


def make_index(segments: Segments, first: int, count: int) -> None:
    """Makes the ``.idx`` of a segment of `count` entries from the ``.log``. CorruptLogError, with the index as it was,
    if that is damaged.
    """
    path = index_path(segments.directory, first)
    newest = segments.after(first) is None
    if not newest and path.exists():
        logger.warning("%s does not fit its segment: making it again", path)
    elif not newest:
        logger.info("making %s, which is missing", path)
    file = FileHandle(path, os.O_RDWR | os.O_CREAT)
    segment = segments.open(first)
    records = rebuild_index(segments, segment)
    if len(records) != count:
        problem = f"it holds {len(records)} entries, expected {count}"
        raise CorruptLogError(segment.log.path, segment.log.size(), problem)
    write_at(file.fd, [records.tobytes()], 0)
    os.ftruncate(file.fd, RECORD_SIZE * len(records))
    fdatasync(file.fd)


def index_fits(directory: Path, first_index: int, count: int, *, every: bool) -> bool:
    """Whether a segment's index is complete (see `_indexed_end`), and its entries end where the file does."""
    end = _indexed_end(directory, first_index, count, every=every)
    return end is not None and (not count or end == log_path(directory, first_index).stat().st_size)


def _indexed_end(directory: Path, first_index: int, count: int, *, every: bool) -> int | None:
    """Where the last entry of a segment ends, by its index (0 without entries); None unless that has `count` records,
    intact: the last one, or all.
    """
    try:
        file = FileHandle(index_path(directory, first_index), os.O_RDONLY)
    except FileNotFoundError:
        return None
    if file.size() != count * RECORD_SIZE:
        return None
    if not count:
        return 0
    looked_at = count if every else 1
    records = read_records(file, count - looked_at, looked_at)
    return end_of(records) if intact(records, first_index + count - looked_at) else None
