"""The archive cache: downloaded objects, unpacked into local segments for all readers, with read-ahead. When space runs
out, the least recently opened are evicted; a reader that has one open can finish it.
"""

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
from kingbus_node.archive.catalog import ArchiveCatalog
from kingbus_node.archive.format import ObjectError, ObjectMetadata
from kingbus_node.archive.uploader import MAX_OBJECT_BYTES
from kingbus_node.store.durable import FileHandle, write_at
from kingbus_node.store.errors import CorruptLogError, RetryLaterError, StoreError
from kingbus_node.store.recovery import verify_entries
from kingbus_node.store.segment import SegmentHeader, index_path, list_segments, log_path
from kingbus_node.store.segments import Segment, derive_index
from kingbus_node.util.files import exists

logger = logging.getLogger(__name__)

_DOWNLOAD_THREADS: Final = 4
_READ_AHEAD: Final = 16  # objects, and at most a quarter of the cache
_MAX_OBJECTS: Final = 1000  # the most objects in the cache, however small, because readers list the directory
_ERROR_PERIOD: Final = 600.0  # seconds for which a failed read is reported, unless a retry succeeds
_RECHECK: Final = 2.0
_RECHECK_CORRUPT: Final = 30.0  # longer, because each retry downloads the corrupt object
_PART: Final = ".part"


class ArchiveCache:
    """The local cache of archive objects. It implements `RemoteSegments` for the archive process, and the other
    processes read the directory that it fills. Thread-safe.
    """

    def __init__(self, directory: Path, catalog: ArchiveCatalog, limit: int, min_free: int = 0) -> None:
        """`limit` is the cache's size, and `min_free` the disk space to leave free, in bytes. Files from an earlier
        process are deleted: they may belong to another log.
        """
        self.directory = directory
        self.catalog = catalog
        self.missing: int | None = None  # the last requested entry that no object holds
        self._error = ""
        self._failed = (0, -_ERROR_PERIOD)  # the entry, and when
        self._recheck_at = 0.0
        self._lookup_lock = threading.Lock()
        self._limit = limit
        self._min_free = min_free
        self._lock = threading.Lock()
        self._downloads: dict[int, Future[None]] = {}
        self._pool = ThreadPoolExecutor(_DOWNLOAD_THREADS, "fetch")
        shutil.rmtree(directory, ignore_errors=True)
        directory.mkdir()

    def close(self, *, wait: bool = False) -> None:
        """Stop downloading. With `wait`, let the downloads in progress finish."""
        self._pool.shutdown(wait=wait, cancel_futures=True)

    def fetch(self, index: int, seconds: float = 60.0, *, read_ahead: bool = True) -> None:
        """Wait until the object that holds entry `index` is in the cache. Raises RetryLaterError."""
        try:
            obj = self._fetch(index, seconds, read_ahead=read_ahead)
        except (StoreError, OSError) as error:
            self._failed = (index, time.monotonic())
            raise RetryLaterError(f"cannot read binlogs from the archive: {self._record_failure(error)}") from error
        self._record_success(obj)

    def recheck(self, seconds: float = 25.0) -> None:
        """Retry the last failed read when that is due, so that `last_error` clears even if no reader asks again."""
        if self.last_error() and time.monotonic() >= self._recheck_at:
            try:
                self._record_success(self._fetch(self._failed[0], seconds, read_ahead=False))
            except (StoreError, OSError) as error:
                self._record_failure(error)

    def _fetch(self, index: int, seconds: float, *, read_ahead: bool) -> ObjectMetadata:
        deadline = time.monotonic() + seconds
        obj = self._find(index, seconds)
        download = self._start_download(obj.first)
        if read_ahead and index == obj.first:  # otherwise this is a lookup, not a sequential read
            for first in self.catalog.next_objects(obj, min(_READ_AHEAD, self._limit // (4 * MAX_OBJECT_BYTES))):
                self._start_download(first)
        download.result(max(0.0, deadline - time.monotonic()))
        return obj

    def _record_failure(self, error: Exception) -> str:
        reason = str(error) or f"{self.catalog.bucket.url} did not answer in time"
        if reason != self._error:
            logger.warning("cannot read binlogs from the archive: %s", reason)
        pause = _RECHECK if isinstance(error, BucketError | TimeoutError) else _RECHECK_CORRUPT
        self._error, self._recheck_at = reason, time.monotonic() + pause
        return reason

    def _record_success(self, obj: ObjectMetadata) -> None:
        if self._error and obj.first <= self._failed[0] <= obj.last:
            logger.info("binlogs can be read from the archive again")
            self._error = ""

    def last_error(self) -> str:
        """Return why a recent read failed; empty if none did."""
        return self._error if time.monotonic() - self._failed[1] < _ERROR_PERIOD else ""

    def evict(self, index: int) -> None:
        """Evict the corrupt object that holds entry `index`, so that the next read downloads it again."""
        firsts = [first for first in list_segments(self.directory) if first <= index]
        if firsts:
            self._remove(firsts[-1])

    def _find(self, index: int, seconds: float) -> ObjectMetadata:
        """Return the object that holds entry `index`. Lookups take turns, as readers usually want the same one."""
        if not self._lookup_lock.acquire(timeout=seconds):
            raise TimeoutError
        try:
            obj = self.catalog.lookup(index)
        finally:
            self._lookup_lock.release()
        if obj is None:  # only the log decides that an entry is permanently lost
            self.missing = index
            raise ObjectError(f"no object holds entry {index}")
        return obj

    def _start_download(self, first: int) -> Future[None]:
        with self._lock:
            known = self._downloads.get(first)
            if known is None:
                known = self._downloads[first] = self._pool.submit(self._download, first)
                known.add_done_callback(lambda _: self._downloads.pop(first, None))
        return known

    def _download(self, first: int) -> None:
        if exists(log_path(self.directory, first)):
            return
        found = self.catalog.entries(first)
        if found is None:
            raise ObjectError(
                f"the object that held entry {first} was deleted from the archive, by a prune or by a lifecycle rule "
                "of the bucket"
            )
        if not self._free_space(2 * found[0].size):
            raise RetryLaterError("not enough free disk space to download the archived binlogs")
        unpack(self.directory, *found)

    def evict_for_log(self) -> None:
        """Evict objects if the log has grown into the disk space that must stay free."""
        if self._shortfall(0) > 0:
            self._free_space(0)

    def _shortfall(self, wanted: int) -> int:
        return self._min_free + wanted - shutil.disk_usage(self.directory).free

    def _free_space(self, wanted: int) -> bool:
        """Evict the least recently opened objects until `wanted` bytes fit. Return False if the disk is too full."""
        used = wanted
        files = []
        for first in list_segments(self.directory):
            with contextlib.suppress(FileNotFoundError):
                found = log_path(self.directory, first).stat()
                files.append((found.st_mtime, first, found.st_size))
                used += found.st_size
        shortfall = self._shortfall(wanted)
        for removed, (_, first, size) in enumerate(sorted(files)):
            if used <= self._limit and shortfall <= 0 and len(files) - removed < _MAX_OBJECTS:
                break
            self._remove(first)
            used = used - size
            shortfall = shortfall - size
        return shortfall <= 0

    def _remove(self, first: int) -> None:
        log_path(self.directory, first).unlink(missing_ok=True)
        index_path(self.directory, first).unlink(missing_ok=True)


def unpack(directory: Path, obj: ObjectMetadata, entries: bytes) -> None:
    """Write an object as a segment, which readers see only once it is complete. Raises CorruptLogError, OSError."""
    temp = directory / f"{obj.first}{_PART}"
    shutil.rmtree(temp, ignore_errors=True)
    temp.mkdir()
    try:
        header = SegmentHeader(obj.first, obj.previous_term, obj.snapshot).encode()
        log = FileHandle(log_path(temp, obj.first), os.O_RDWR | os.O_CREAT)
        size = write_at(log.fd, [header, entries], 0)
        end, last, problem = verify_entries(log, len(header), obj.first - 1, size, obj.last)
        if problem is not None or last != obj.last:
            raise CorruptLogError(log.path, end, f"{problem or 'the data ends'} after entry {last} of {obj.last}")
        os.ftruncate(log.fd, end)
        index = FileHandle(index_path(temp, obj.first), os.O_RDWR | os.O_CREAT)
        cancel = obj.last if obj.cancelled else None
        records = derive_index(Segment(temp, obj.first), obj.last, lambda _: cancel)
        write_at(index.fd, [records.tobytes()], 0)
        for path in (index_path, log_path):  # the index first: a reader that sees the segment needs it
            path(temp, obj.first).rename(path(directory, obj.first))
    finally:
        shutil.rmtree(temp, ignore_errors=True)
