"""Parcels that were fetched, as segments in a folder of this disk, where readers open them as they do those of the log.

Each is fetched once, whoever wants it, and the next ones with it, for who reads on. What nobody has opened for the
longest time goes when there is no room; who still reads it can go on.
"""

from __future__ import annotations

import contextlib
import logging
import os
import shutil
import threading
import time
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from typing import Final

from kingbus_node.archive.bucket import BucketError
from kingbus_node.archive.parcel import About, ParcelError
from kingbus_node.archive.parcels import Parcels
from kingbus_node.archive.writing import MOST
from kingbus_node.store.durable import FileHandle, write_at
from kingbus_node.store.errors import CorruptLogError, LaterError, StoreError
from kingbus_node.store.recovery import verify_entries
from kingbus_node.store.segment import SegmentHeader, index_path, list_segments, log_path
from kingbus_node.store.segments import Segment, derive_index

logger = logging.getLogger(__name__)

_AT_ONCE: Final = 4
_AHEAD: Final = 16
"""Parcels that are fetched behind the one that a reader has come to, if they take up to a quarter of the room."""
_FILES: Final = 1000
"""Parcels in the folder, however small they are: readers list it."""
_TOLD: Final = 600.0
"""Seconds for which a failure is told, unless what was wanted is read after all."""
_RECHECK: Final = 2.0
_RECHECK_DAMAGED: Final = 30.0
"""Seconds until a failed read is tried again; longer where each try downloads a damaged object."""
_PART: Final = ".part"


class Shelf:
    """An `Elsewhere` for this process, and the folder of that of others. For any thread."""

    def __init__(self, directory: Path, parcels: Parcels, limit: int, least: int = 0) -> None:
        """`limit`: bytes in the folder. `least`: bytes that are to stay free on the disk. What an earlier process has
        left in the folder is removed: it may be another log's.
        """
        self.directory = directory
        self.parcels = parcels
        self.missing: int | None = None
        """The last entry that somebody has asked for, and that no parcel holds."""
        self._trouble = ""
        self._failed = (0, -_TOLD)  # the entry, and when
        self._recheck_at = 0.0
        self._finding = threading.Lock()
        self._limit = limit
        self._least = least
        self._lock = threading.Lock()
        self._coming: dict[int, Future[None]] = {}
        self._pool = ThreadPoolExecutor(_AT_ONCE, "fetch")
        shutil.rmtree(directory, ignore_errors=True)
        directory.mkdir()

    def close(self, *, wait: bool = False) -> None:
        """Fetches nothing more. `wait`: for what is on its way into the folder."""
        self._pool.shutdown(wait=wait, cancel_futures=True)

    def fetch(self, index: int, seconds: float = 60.0) -> None:
        """Waits until the parcel with entry `index` lies in the folder. LaterError."""
        try:
            about = self._fetch(index, seconds, read_ahead=True)
        except (StoreError, OSError) as error:
            self._failed = (index, time.monotonic())
            raise LaterError(f"cannot read binlogs from the archive: {self._note_failure(error)}") from error
        self._note_success(about)

    def recheck(self, seconds: float = 25.0) -> None:
        """Try the last failed read again if that is due, so that `trouble` ends even if the reader has left."""
        if self.trouble() and time.monotonic() >= self._recheck_at:
            try:
                self._note_success(self._fetch(self._failed[0], seconds, read_ahead=False))
            except (StoreError, OSError) as error:
                self._note_failure(error)

    def _fetch(self, index: int, seconds: float, *, read_ahead: bool) -> About:
        ends = time.monotonic() + seconds
        about = self._find(index, seconds)
        coming = self._coming_with(about.first)
        if read_ahead and index == about.first:  # else somebody searches, and does not read on
            for first in self.parcels.following(about, min(_AHEAD, self._limit // (4 * MOST))):
                self._coming_with(first)
        coming.result(max(0.0, ends - time.monotonic()))
        return about

    def _note_failure(self, error: Exception) -> str:
        why = str(error) or f"{self.parcels.bucket.url} did not answer in time"
        if why != self._trouble:
            logger.warning("cannot read binlogs from the archive: %s", why)
        pause = _RECHECK if isinstance(error, BucketError | TimeoutError) else _RECHECK_DAMAGED
        self._trouble, self._recheck_at = why, time.monotonic() + pause
        return why

    def _note_success(self, about: About) -> None:
        if self._trouble and about.first <= self._failed[0] <= about.last:
            logger.info("binlogs can be read from the archive again")
            self._trouble = ""

    def trouble(self) -> str:
        """Why a reader has lately not got what it wanted; empty if all have."""
        return self._trouble if time.monotonic() - self._failed[1] < _TOLD else ""

    def forget(self, index: int) -> None:
        """What lies in the folder with entry `index` is damaged: it is fetched again when somebody wants it."""
        firsts = [first for first in list_segments(self.directory) if first <= index]
        if firsts:
            self._remove(firsts[-1])

    def _find(self, index: int, seconds: float) -> About:
        """One at a time: mostly they all want the same."""
        if not self._finding.acquire(timeout=seconds):
            raise TimeoutError
        try:
            about = self.parcels.about(index)
        finally:
            self._finding.release()
        if about is None:  # what is gone for good is said by the log alone
            self.missing = index
            raise ParcelError(f"no object holds entry {index}")
        return about

    def _coming_with(self, first: int) -> Future[None]:
        with self._lock:
            known = self._coming.get(first)
            if known is None:
                known = self._coming[first] = self._pool.submit(self._bring, first)
                known.add_done_callback(lambda _: self._coming.pop(first, None))
        return known

    def _bring(self, first: int) -> None:
        if log_path(self.directory, first).exists():
            return
        found = self.parcels.entries(first)
        if found is None:
            raise ParcelError(f"what held entry {first} is gone")
        if not self._make_room(2 * found[0].size):
            raise LaterError("the disk has no room for them")
        unpack(self.directory, *found)

    def give_way(self) -> None:
        """To the log, where that has grown into the room that is to stay free."""
        if self._lacking(0) > 0:
            self._make_room(0)

    def _lacking(self, wanted: int) -> int:
        return self._least + wanted - shutil.disk_usage(self.directory).free

    def _make_room(self, wanted: int) -> bool:
        """Removes what nobody has opened for the longest time. False: the disk is too full all the same."""
        used, files = wanted, []
        for first in list_segments(self.directory):
            with contextlib.suppress(FileNotFoundError):
                found = log_path(self.directory, first).stat()
                files.append((found.st_mtime, first, found.st_size))
                used += found.st_size
        lacking = self._lacking(wanted)
        for removed, (_, first, size) in enumerate(sorted(files)):
            if used <= self._limit and lacking <= 0 and len(files) - removed < _FILES:
                break
            self._remove(first)
            used, lacking = used - size, lacking - size
        return lacking <= 0

    def _remove(self, first: int) -> None:
        log_path(self.directory, first).unlink(missing_ok=True)
        index_path(self.directory, first).unlink(missing_ok=True)


def unpack(directory: Path, about: About, entries: bytes) -> None:
    """Makes a segment of a parcel: readers see it when all of it is there. CorruptLogError if an entry is not as it was
    written; OSError.
    """
    work = directory / f"{about.first}{_PART}"
    shutil.rmtree(work, ignore_errors=True)
    work.mkdir()
    try:
        header = SegmentHeader(about.first, about.previous_term, about.snapshot).encode()
        log = FileHandle(log_path(work, about.first), os.O_RDWR | os.O_CREAT)
        size = write_at(log.fd, [header, entries], 0)
        end, last, problem = verify_entries(log, len(header), about.first - 1, size, about.last)
        if problem is not None or last != about.last:
            raise CorruptLogError(log.path, end, f"{problem or 'it ends'} behind entry {last} of {about.last}")
        os.ftruncate(log.fd, end)
        index = FileHandle(index_path(work, about.first), os.O_RDWR | os.O_CREAT)
        cancel = about.last if about.cancelled else None
        records = derive_index(Segment(work, about.first), about.last, lambda _: cancel)
        write_at(index.fd, [records.tobytes()], 0)
        for path in (index_path, log_path):  # who sees the one finds the other
            path(work, about.first).rename(path(directory, about.first))
    finally:
        shutil.rmtree(work, ignore_errors=True)
