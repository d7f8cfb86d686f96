"""Two small files beside the segments: the durability mark, and Raft's term and vote.

``mark`` distinguishes a torn tail from corruption of durable data. After an fsync of the log (under load, a few
milliseconds later) the writer records how far it reached. The mark itself is not synced, because an older mark is still
valid. Two slots are written alternately, so a torn write leaves the previous one intact. The mark is synced *before*
the log is truncated, because it must never point past the end.

``hardstate`` is replaced atomically and durably, so a vote is on disk before it is sent.
"""

import os
import struct
import threading
from pathlib import Path
from typing import NamedTuple

from kingbus_node.store.durable import (
    FileHandle,
    HardState,
    fdatasync,
    fsync_directory,
    read_at,
    write_at,
    write_atomically,
)
from kingbus_node.store.errors import CorruptLogError
from kingbus_node.util.crc import crc32
from kingbus_node.util.files import exists

MARK_NAME = "mark"
HARD_STATE_NAME = "hardstate"
_SLOT = struct.Struct("<IIQQQQQQ8x")  # magic, crc, sequence, segment, offset, index, term, commit index
_SLOT_MAGIC = 0x6D42424B  # "KBBm"
_SLOT_STRIDE = 4096  # one page per slot, so that a torn page cannot destroy both
_HARD = struct.Struct("<8sIIQI")  # magic, version, crc of what follows, term, length of the vote
_HARD_MAGIC = b"KINGBUSH"


class Mark(NamedTuple):
    """The durability mark: the point up to which the log is known to be synced."""

    segment: int  # first index of the segment
    offset: int  # where the last durable entry ends in that segment
    index: int  # type: ignore[assignment]  # the last durable entry; shadows the unused tuple.index
    term: int  # that entry's term
    commit_index: int  # when the mark was written; it may have advanced since


class MarkFile:
    """The ``mark`` file, open for writing. Thread-safe."""

    def __init__(self, directory: Path) -> None:
        path = directory / MARK_NAME
        created = not exists(path)
        self._file = FileHandle(path, os.O_RDWR | os.O_CREAT)
        if created:
            write_at(self._file.fd, [bytes(2 * _SLOT_STRIDE)], 0)  # preallocate, so that writing a mark needs no space
            fsync_directory(directory)
        self._lock = threading.Lock()
        self._sequence = 0
        self._deferred: Mark | None = None
        self.mark: Mark | None = None
        for slot in range(2):
            found = _parse(read_at(self._file.fd, _SLOT.size, slot * _SLOT_STRIDE))
            if found is not None and found[0] > self._sequence:
                self._sequence, self.mark = found

    def write(self, mark: Mark, *, durable: bool = False) -> None:
        """Overwrite the older slot; with `durable`, also sync it."""
        with self._lock:
            self._write(mark)
            if durable:
                fdatasync(self._file.fd)

    def defer(self, mark: Mark) -> None:
        """Keep `mark` in memory, so that the next `record_commit` stores it and the commit index in one write."""
        with self._lock:
            self._deferred = mark

    def record_commit(self, index: int) -> None:
        """Record that the entries up to `index` are committed, but no further than the durable index."""
        with self._lock:
            mark = self._deferred or self.mark
            if mark is not None and (self._deferred or min(index, mark.index) > mark.commit_index):
                self._write(Mark(*mark[:4], max(min(index, mark.index), mark.commit_index)))

    def _write(self, mark: Mark) -> None:
        self._sequence += 1
        rest = _SLOT.pack(0, 0, self._sequence, *mark)[8:]
        slot = struct.pack("<II", _SLOT_MAGIC, crc32(rest)) + rest
        write_at(self._file.fd, [slot], self._sequence % 2 * _SLOT_STRIDE)
        self.mark = mark
        self._deferred = None


def _parse(slot: bytes) -> tuple[int, Mark] | None:
    if len(slot) < _SLOT.size:
        return None
    magic, crc, sequence, *fields = _SLOT.unpack(slot)
    if magic != _SLOT_MAGIC or crc != crc32(slot[8:]):
        return None
    return sequence, Mark(*fields)


def read_hard_state(directory: Path) -> HardState:
    """Return the stored term and vote; term 0 and no vote if there is no file. Raises CorruptLogError."""
    path = directory / HARD_STATE_NAME
    try:
        data = path.read_bytes()
    except FileNotFoundError:
        return HardState()
    if len(data) < _HARD.size:
        raise CorruptLogError(path, 0, f"the file has {len(data)} bytes, expected at least {_HARD.size}")
    magic, version, crc, term, length = _HARD.unpack_from(data)
    if magic != _HARD_MAGIC or version != 1 or crc32(data[16:]) != crc or len(data) != _HARD.size + length:
        raise CorruptLogError(path, 0, "term and vote do not match their checksum")
    return HardState(term, data[_HARD.size :].decode() or None)


def write_hard_state(directory: Path, state: HardState) -> None:
    vote = (state.vote or "").encode()
    rest = struct.pack("<QI", state.term, len(vote)) + vote
    write_atomically(directory / HARD_STATE_NAME, struct.pack("<8sII", _HARD_MAGIC, 1, crc32(rest)) + rest)
