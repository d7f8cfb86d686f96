"""The active segment: the newest segment of a log, and the only one that is appended to.

After an fsync fails for lack of space, the page cache may hold data that the disk does not, so everything that is not
durable is rewritten before the next fsync. Any other fsync error is permanent.

The kernel reports a writeback error once per open file (errseq_t): of two concurrent fsyncs, one fails and the other
succeeds without the data. Fsyncs are therefore serialized, and each checks the outcome of the previous one.
"""

import os
import threading
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from kingbus_node.binlog.constants import Buffer
from kingbus_node.store import durable
from kingbus_node.store.durable import FileHandle, write_at, write_atomically
from kingbus_node.store.index import RECORD_SIZE, end_offset, pack_record, read_records
from kingbus_node.store.recovery import rewrite_entries
from kingbus_node.store.segment import SegmentHeader, index_path, log_path, read_header

PADDING: Final = 256 << 10  # maximum bytes of zeros after the last entry
_SMALL_SYNC: Final = 32 << 10
"""Maximum bytes that a sync may cover for padding to pay off; padding writes every byte twice."""
_PAD_AFTER: Final = 128  # consecutive small syncs after which a segment is padded


class ActiveSegment:
    """A segment open for appending. `end` is the byte offset of the next entry.

    `make_durable` may run in any thread, even during a write. The owner must serialize all other calls.
    """

    def __init__(self, directory: Path, first_index: int, end: int | None = None) -> None:
        """Open the segment. `end` defaults to the file's size."""
        self.first_index = first_index
        self.log = FileHandle(log_path(directory, first_index), os.O_RDWR)
        self.index = FileHandle(index_path(directory, first_index), os.O_RDWR)
        self.end = self.log.size() if end is None else end
        self.synced_end = self.end  # offset up to which the file is synced
        self._padded_to = 0  # end of the padding, if beyond `end`
        self._small_syncs = 0  # consecutive
        self._sync_lock = threading.Lock()
        self._needs_rewrite = False  # a sync ran out of space: rewrite everything that is not durable
        self._failure: OSError | None = None  # a failed sync, which must not be retried

    @classmethod
    def create(cls, directory: Path, header: SegmentHeader) -> ActiveSegment:
        """Create a segment durably, index first so that every ``.log`` has one. A full disk leaves no file behind."""
        paths = log_path(directory, header.first_index), index_path(directory, header.first_index)
        try:
            FileHandle(paths[1], os.O_RDWR | os.O_CREAT | os.O_TRUNC)
            write_atomically(paths[0], header.encode())
        except OSError as error:
            if error.errno in durable.NO_SPACE:
                for path in paths:
                    path.unlink(missing_ok=True)
            raise
        return cls(directory, header.first_index)

    def write(self, buffers: Sequence[Buffer], rows: Sequence[tuple[int, ...]], end: int) -> None:
        """Append entries that end at byte `end`, and write their index records."""
        write_at(self.log.fd, buffers, self.end)
        position = rows[0][0] - self.first_index
        write_at(self.index.fd, [b"".join(map(pack_record, rows))], position * RECORD_SIZE)
        self.end = end

    def pad(self, limit: int) -> None:
        """Write zeros ahead of the entries, up to byte `limit`, if this segment is being synced in small steps.

        A sync of a file that has grown also commits the file system's journal, which takes several times as long as
        overwriting. `fallocate` does not help: the first write to each reserved block changes metadata too.
        """
        if self._small_syncs < _PAD_AFTER or self._padded_to - self.end >= _SMALL_SYNC:
            return
        start = max(self.end, self._padded_to)
        stop = min(self.end + PADDING, limit)
        if start >= stop:
            return
        try:
            self._padded_to = write_at(self.log.fd, [bytes(stop - start)], start)
        except OSError as error:
            if error.errno not in durable.NO_SPACE:
                raise
            self.trim()  # the remaining space is for entries

    def trim(self) -> None:
        """Truncate the file after the last entry, removing padding or the remains of a failed append."""
        self._padded_to = self._small_syncs = 0
        if self.log.size() > self.end:
            os.ftruncate(self.log.fd, self.end)

    def truncate(self, index: int, offset: int) -> None:
        """Truncate durably, so that `index` is the next entry and starts at byte `offset`."""
        with self._sync_lock:
            self._check_usable()
            os.ftruncate(self.index.fd, (index - self.first_index) * RECORD_SIZE)
            os.ftruncate(self.log.fd, offset)
            try:
                durable.fdatasync(self.log.fd)
            except OSError as error:
                self._failure = error
                raise
        self.end = self.synced_end = offset
        self._padded_to = 0

    def make_durable(self, end: int, durable_index: int) -> None:
        """Sync the file up to byte `end`. `durable_index` is the last entry that was durable before this call.

        Raises OSError; retry only if the disk was full.
        """
        with self._sync_lock:
            self._check_usable()
            try:
                if self._needs_rewrite:
                    start, last = self._durable_end(durable_index)
                    rewrite_entries(self.log, start, end, last)
                    self._needs_rewrite = False
                else:
                    durable.fdatasync(self.log.fd)
            except OSError as error:
                if error.errno in durable.NO_SPACE:
                    self._needs_rewrite = True
                else:
                    self._failure = error
                raise
            self._small_syncs = self._small_syncs + 1 if end - self.synced_end <= _SMALL_SYNC else 0
            self.synced_end = end

    def seal(self, durable_index: int) -> None:
        """Sync the whole segment and its index, before the next segment is created."""
        self.trim()
        self.make_durable(self.end, durable_index)
        durable.fdatasync(self.index.fd)

    def end_and_term_of(self, index: int) -> tuple[int, int]:
        record = read_records(self.index, index - self.first_index, 1)
        return end_offset(record), int(record[0]["term"])

    def _check_usable(self) -> None:
        if self._failure is not None:
            raise OSError(self._failure.errno, self._failure.strerror, str(self.log.path)) from self._failure

    def _durable_end(self, durable_index: int) -> tuple[int, int]:
        """Return the offset at which the durable data ends, and the index of its last entry."""
        if durable_index < self.first_index:
            return read_header(self.log, self.first_index).data_start, self.first_index - 1
        return self.end_and_term_of(durable_index)[0], durable_index
