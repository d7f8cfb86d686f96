"""Copies a log between nodes as segment files. This module handles the files, not the network.

Only sealed, fully committed segments are offered: they never change, and all nodes hold the same entries. The receiver
collects them in its directory ``incoming``. Each file is fully verified before it gets its final name, so after a crash
every ``.log`` there is good, and a partial file is resumed. When all have arrived, the directory is opened as a log of
its own. That builds the indexes and the catalogue, and checks that each segment begins with the state in which the
previous one ends. `Log.install` then replaces the local log with it (see `store.install`).

A copy keeps the original's modification time. Otherwise retention by age would start over on each new disk.
"""

import os
import shutil
import time
from collections.abc import Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from pathlib import Path

from kingbus_node.store.durable import FileHandle, fdatasync, fsync_directory, read_at, write_at
from kingbus_node.store.entry import Json
from kingbus_node.store.errors import CorruptLogError, FormatVersionError, LogFullError, PurgedError, StoreError
from kingbus_node.store.install import INCOMING
from kingbus_node.store.log import Log
from kingbus_node.store.recovery import verify_entries
from kingbus_node.store.segment import list_segments, log_path, read_header
from kingbus_node.store.segments import Segments, header_state
from kingbus_node.store.state import LogState
from kingbus_node.util.files import exists

_PART = ".part"


class CopyError(StoreError):
    """The copied data is not what was offered. It was discarded, and nothing else was changed."""


@dataclass(frozen=True, slots=True)
class SegmentOffer:
    first_index: int
    last_index: int
    size: int  # bytes of the .log
    age: int | None = field(default=None, compare=False)  # seconds since the last write, if known; differs per node

    def to_json(self, *, age: bool = False) -> list[Json]:
        """Return the offer as it is sent to a peer. Set `age` only for a peer that supports that field."""
        known = [self.age] if age and self.age is not None else []
        return [self.first_index, self.last_index, self.size, *known]

    @classmethod
    def from_json(cls, value: Json) -> SegmentOffer:
        """Parse the output of `to_json`. Raises ValueError."""
        match value:
            case [int(first), int(last), int(size)] if 0 < first <= last and size > 0:
                return cls(first, last, size)
            case [int(first), int(last), int(size), int(age)] if 0 < first <= last and size > 0 and 0 <= age < 1 << 32:
                return cls(first, last, size, age)
        raise ValueError(f"invalid segment offer: {value!r}")


def segment_offers(log: Log) -> list[SegmentOffer]:
    """Return the segments that may be copied: sealed, fully committed and contiguous, oldest first."""
    commit_index = log.commit_index
    now = time.time()
    return [
        SegmentOffer(file.first_index, file.last_index, file.size, max(0, int(now - file.modified)))
        for file in log.segment_files()
        if file.last_index is not None and file.last_index <= commit_index
    ]


class SegmentReader:
    """Reads a segment file for sending to a peer. Opening may raise PurgedError; a later purge does not affect it."""

    def __init__(self, directory: Path, first_index: int) -> None:
        try:
            self._file = FileHandle(log_path(directory, first_index), os.O_RDONLY)
        except FileNotFoundError as error:
            raise PurgedError(f"the segment of entry {first_index} was purged") from error
        self.size = self._file.size()

    def read(self, offset: int, max_bytes: int) -> bytes:
        """Return `max_bytes` bytes from `offset`; fewer only at the end of the file."""
        return read_at(self._file.fd, max_bytes, offset)


@dataclass(frozen=True, slots=True)
class StagedLog:
    directory: Path
    first_indexes: Sequence[int]  # the segments' first indexes
    state: LogState  # after the last entry


class SegmentReceiver:
    """Stores and verifies the segment files that a peer sends, one at a time, in ``incoming``. Not thread-safe."""

    def __init__(self, log_directory: Path, wanted: Sequence[SegmentOffer]) -> None:
        """Prepare to receive `wanted`, keeping the usable files of an earlier attempt.

        Raises OSError, or CopyError if the offers have a gap.
        """
        for previous, following in pairwise(wanted):
            if following.first_index != previous.last_index + 1:
                raise CopyError(f"the offered segments have a gap at entry {previous.last_index + 1}")
        self._offered_at = time.time()  # the time that the offers' ages refer to
        self._directory = log_directory / INCOMING
        self._wanted = {offer.first_index: offer for offer in wanted}
        self._part: FileHandle | None = None
        self._directory.mkdir(exist_ok=True)
        keep = {log_path(self._directory, first): offer for first, offer in self._wanted.items()}
        keep |= {path.with_suffix(_PART): offer for path, offer in keep.items()}
        for path in self._directory.iterdir():
            offer = keep.get(path)
            size = path.stat().st_size
            if offer is None or size > offer.size or (path.suffix != _PART and size != offer.size):
                path.unlink()
        fsync_directory(self._directory)

    @property
    def total_bytes(self) -> int:
        return sum(offer.size for offer in self._wanted.values())

    @property
    def done_bytes(self) -> int:
        return sum(path.stat().st_size for path in self._directory.iterdir() if path.suffix in (".log", _PART))

    def next(self) -> tuple[SegmentOffer, int] | None:
        """Return the next segment to fetch and the offset to resume at, or None when all have arrived."""
        received = set(list_segments(self._directory))
        for first, offer in sorted(self._wanted.items()):
            if first not in received:
                part = log_path(self._directory, first).with_suffix(_PART)
                return offer, part.stat().st_size if exists(part) else 0
        return None

    def write(self, offer: SegmentOffer, offset: int, data: bytes | memoryview) -> None:
        """Write received bytes of a segment. Raises OSError."""
        path = log_path(self._directory, offer.first_index).with_suffix(_PART)
        if self._part is None or self._part.path != path:
            self._part = FileHandle(path, os.O_RDWR | os.O_CREAT)
        if offset + len(data) > offer.size:
            raise CopyError(f"received more than the {offer.size} bytes offered for segment {offer.first_index}")
        write_at(self._part.fd, [data], offset)

    def finish(self, offer: SegmentOffer) -> None:
        """Verify a fully received segment and make it durable. Raises CopyError (the file is removed) or OSError."""
        path = log_path(self._directory, offer.first_index)
        part = path.with_suffix(_PART)
        self._part = None
        file = FileHandle(part, os.O_RDWR)
        try:
            self._verify(file, offer)
        except (CorruptLogError, FormatVersionError, CopyError) as error:
            part.unlink()
            raise CopyError(f"segment {offer.first_index} failed verification: {error}") from error
        if offer.age is not None:
            written = self._offered_at - offer.age
            os.utime(file.fd, (written, written))
        fdatasync(file.fd)
        part.rename(path)
        fsync_directory(self._directory)

    def _verify(self, file: FileHandle, offer: SegmentOffer) -> None:
        header = read_header(file, offer.first_index)
        header_state(header, file.path)
        end, last, problem = verify_entries(file, header.data_start, offer.first_index - 1, file.size())
        if problem is not None or file.size() != offer.size or last != offer.last_index:
            raise CopyError(
                f"{problem or 'the file ends'} at byte {end} of {offer.size}, after entry {last} of {offer.last_index}"
            )

    def complete(self, segment_bytes: int) -> StagedLog:
        """Build a log from the received segments, ready for `Log.install`.

        Raises CopyError (the segments are removed), LogFullError (they are kept) or OSError.
        """
        try:
            return self._complete(segment_bytes)
        except (CorruptLogError, FormatVersionError) as error:
            shutil.rmtree(self._directory)
            raise CopyError(f"the copied segments do not form a valid log: {error}") from error

    def _complete(self, segment_bytes: int) -> StagedLog:
        first_indexes = list_segments(self._directory)
        log = Log.open(self._directory, segment_bytes=segment_bytes)
        try:
            segments = Segments(self._directory, lambda: log.commit_index)
            for first in first_indexes[1:]:
                _commit(log, first - 1)
                if log.state.to_json() != segments.open(first).state_before().to_json():
                    path = log_path(self._directory, first)
                    raise CorruptLogError(path, 64, "its header does not continue the segment before it")
            _commit(log, self._wanted[first_indexes[-1]].last_index)
            return StagedLog(self._directory, first_indexes, log.state.copy())
        finally:
            log.close()


def stage(log: Log) -> StagedLog:
    """Prepare a locally built log for `Log.install`: seal it (so that peers can copy it), commit it and sync it.

    Raises StoreError or OSError.
    """
    log.seal()
    _commit(log, log.last_index)
    for path in log.directory.iterdir():
        with path.open("rb") as file:
            fdatasync(file.fileno())
    return StagedLog(log.directory, list_segments(log.directory), log.state.copy())


def _commit(log: Log, index: int) -> None:
    """Commit up to `index`. Raises LogFullError if the catalogue or index writes do not fit: the copy needs them."""
    log.commit(index)
    if log.commit_index < index:
        raise LogFullError(f"out of disk space while indexing the copied segments in {log.directory}")
