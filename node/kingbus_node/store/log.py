"""The log's single writer: append, sync, commit, truncate and purge.

An entry is appended (in the files, but not durable), synced (durable on this node), committed (Raft says so: the state
is updated, cancelled entries are flagged, the catalogue is written) and then published to readers through the
watermark. `append`, `sync` and `commit` may each run in a different thread, so that one fsync covers many appends.

Two states are kept. `state` covers the committed entries. `tail_state` covers all entries: it validates each entry
before it is written, and becomes the snapshot in the next segment's header.
"""

import contextlib
import fcntl
import logging
import os
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path

from kingbus_node.binlog.constants import Buffer
from kingbus_node.store import durable
from kingbus_node.store.active import ActiveSegment
from kingbus_node.store.catalogue import Catalogue, CatalogueReader, FileInfo
from kingbus_node.store.commits import CommitApplier
from kingbus_node.store.durable import FileHandle, FileSlice, HardState, fsync_directory
from kingbus_node.store.entry import Encoded, Entry, Flag, Kind, Meta
from kingbus_node.store.entry_offsets import EntryLocation, RecentEntries, RecentEntry, locate_in_index
from kingbus_node.store.errors import (
    CorruptLogError,
    InvalidEntryError,
    LogClosedError,
    LogFailedError,
    LogFullError,
    LogLockedError,
    PurgedError,
    StoreError,
)
from kingbus_node.store.index import Records
from kingbus_node.store.install import begin_install, finish_install
from kingbus_node.store.marks import Mark, MarkFile, read_hard_state, write_hard_state
from kingbus_node.store.recovery import index_matches, recover_tail, remove_leftovers, repair_indexes, write_index
from kingbus_node.store.reset import begin_reset, finish_reset
from kingbus_node.store.retry import CorruptionHandler, no_repair, retry_after_repair
from kingbus_node.store.segment import SegmentFile, SegmentHeader, index_path, list_segments, log_path
from kingbus_node.store.segments import RemoteSegments, Segments, derive_record
from kingbus_node.store.state import LogState
from kingbus_node.store.watermark import Watermark
from kingbus_node.util.files import exists

logger = logging.getLogger(__name__)

DEFAULT_SEGMENT_BYTES = 128 << 20
SEGMENT_ENTRIES = 32768  # bounds the work of replaying a segment when a slow source produces tiny entries
LOCK_NAME = "lock"
_WARN_INTERVAL = 60.0  # minimum interval between warnings about a full disk


@dataclass(frozen=True, slots=True)
class StoreStats:
    segments: int
    bytes: int  # of all segments, including their indexes
    free_bytes: int
    oldest_timestamp: int  # as the source wrote it; 0 if there are no events or they cannot be read


class _Pending:
    """Entries of one append that are validated but not yet written."""

    def __init__(self, active: ActiveSegment) -> None:
        self.end = active.end
        self.buffers: list[Buffer] = []
        self.rows: list[tuple[int, ...]] = []
        self.recent: list[RecentEntry] = []
        self.last_index = 0


class Log:
    """The log of one node, created by `open`. Thread-safe.

    `last_index`, `durable_index` and `commit_index` are the last entries appended, synced and published; 0 for none.
    """

    def __init__(self, directory: Path, segment_bytes: int, lock: FileHandle) -> None:
        self.directory = directory
        self.segment_bytes = segment_bytes
        self._lock_file = lock
        self._sync_lock = threading.Lock()  # these three are always taken in this order
        self._append_lock = threading.Lock()
        self._commit_lock = threading.Lock()
        self.on_corruption: CorruptionHandler = no_repair
        """Called when a read hits corruption. It must not block, because the Raft thread reads here too."""
        self.on_drop: Callable[[], None] = lambda: None
        """Called after segments are removed. Their space is not freed while a process has them open."""
        self.failure: OSError | None = None
        """The disk error that made the log unusable until it is reopened. For a full disk, see `disk_full_at`."""
        self.disk_full_at = float("-inf")
        """When a write last failed because the disk was full (`time.monotonic`); minus infinity if never."""
        self._closed = False
        self._last_read_error = ""
        self._recent = RecentEntries()  # changed under the append lock
        self.hard_state = read_hard_state(directory)
        finish_install(directory)
        remove_leftovers(directory)
        finish_reset(directory)
        self._marks = MarkFile(directory)
        mark = self._marks.mark
        if not list_segments(directory):
            if mark is not None and mark.index > 0:
                raise CorruptLogError(
                    log_path(directory, mark.segment),
                    0,
                    f"all segments are missing; the log had reached entry {mark.index}",
                )
            ActiveSegment.create(directory, SegmentHeader(1, 0, LogState().to_json()))
        tail = recover_tail(directory, mark)
        self.commit_index = 0  # lags the state's index until the commit's derived writes are done
        self._segments = Segments(directory, lambda: self.commit_index)
        oldest = self._segments.oldest
        marked = 0 if mark is None else min(tail.last_index, mark.commit_index)
        self.commit_index = commit_index = max(oldest - 1, marked)
        self.corrupt_segments = repair_indexes(self._segments, tail)
        """First indexes of the segments that were found truncated or corrupt when the log was opened."""
        self._active = ActiveSegment(directory, tail.first_index, tail.end)
        self.last_index = self.durable_index = tail.last_index
        state = self._segments.state_at(commit_index)
        self._applier = CommitApplier(directory, self._segments, state)
        self.visible_index = state.visible_index
        """The last entry that readers may see: committed, and no transaction is open after it."""
        self._tail = state.copy() if commit_index == tail.last_index else self._segments.state_at(tail.last_index)
        self._watermark = Watermark.create(directory)
        self._write_mark(durably=True)
        self._drop_before(state.first_index)
        self._watermark.publish_first(self._segments.oldest)
        self._watermark.publish(state.visible_index, state.index)

    @classmethod
    def open(cls, directory: Path, *, segment_bytes: int = DEFAULT_SEGMENT_BYTES) -> Log:
        """Open the log in `directory`, creating it if necessary, and recover from any crash.

        `commit_index` then is the last commit that was recorded, which may be lower than the real one. On a single node
        every stored entry counts as committed, and the caller must commit them. Raises LogLockedError, CorruptLogError,
        FormatVersionError or OSError.
        """
        if segment_bytes < 4096:
            raise ValueError(f"segment_bytes is {segment_bytes}, expected at least 4096")
        if not exists(directory):
            directory.mkdir(parents=True)
            fsync_directory(directory.parent)
        lock = FileHandle(directory / LOCK_NAME, os.O_RDWR | os.O_CREAT)
        try:
            fcntl.flock(lock.fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            lock.close()
            raise LogLockedError(f"another process has the log in {directory} open; stop it first") from None
        try:
            return cls(directory, segment_bytes, lock)
        except BaseException:
            lock.close()
            raise

    def close(self) -> None:
        """Sync the log and release its files. Does not raise if the log has already failed."""
        if self._closed:
            return
        with contextlib.suppress(LogFailedError, LogFullError):
            self.sync()
        with self._sync_lock, self._append_lock, self._commit_lock:
            self._closed = True
            if self.failure is None:
                with contextlib.suppress(OSError):
                    self._write_mark(durably=True)
                    self._active.trim()
            self._watermark.close()
            self._lock_file.close()

    # Properties

    @property
    def first_index(self) -> int:
        """The oldest entry on this disk."""
        return self._segments.oldest

    @property
    def retained_index(self) -> int:
        """The first entry on this disk that is not purged. Purged entries stay until their whole segment is removed."""
        return max(self._applier.state.first_index, self._segments.oldest)

    @property
    def last_term(self) -> int:
        """The term of the last entry; 0 for an empty log."""
        return self._tail.term

    @property
    def unsynced_bytes(self) -> int:
        active = self._active
        return active.end - active.synced_end

    @property
    def state(self) -> LogState:
        """The state after the committed entries. The copy is shared: callers must not modify it."""
        with self._commit_lock:
            return self._applier.snapshot()

    @property
    def tail_state(self) -> LogState:
        """A copy of the state after all entries, committed or not. The next entry must be consistent with it."""
        with self._append_lock:
            return self._tail.copy()

    def set_hard_state(self, state: HardState) -> None:
        """Store term and vote durably. Raises LogFullError (the old values remain) or LogFailedError."""
        self._check_usable()
        try:
            write_hard_state(self.directory, state)
        except OSError as error:
            raise self._write_error(error, "storing term and vote") from error
        self.hard_state = state

    def stats(self) -> StoreStats:
        disk = os.statvfs(self.directory)
        with self._commit_lock:
            first = self._applier.state.first_index
        oldest = self._oldest_timestamp(first)
        segments = self.segment_files()
        size = sum(segment.size + segment.index_size for segment in segments)
        return StoreStats(len(segments), size, disk.f_bavail * disk.f_frsize, oldest)

    def _oldest_timestamp(self, first: int) -> int:
        """Return the first nonzero timestamp from entry `first`, or 0. Errors are logged: status must still work."""
        try:
            for located, _ in self._segments.entries(max(first, self.first_index), min(first + 16, self.commit_index)):
                if located.header.timestamp:
                    return located.header.timestamp
        except PurgedError:
            pass  # purged just now
        except (CorruptLogError, OSError) as error:
            if str(error) != self._last_read_error:
                logger.warning("the oldest events cannot be read: %s", error)
            self._last_read_error = str(error)
        return 0

    def segment_files(self) -> list[SegmentFile]:
        """Return the segments, oldest first."""
        found: list[SegmentFile] = []
        active = self._active
        firsts = self._segments.first_indexes
        for first, following in pairwise([*firsts, 0]):
            with contextlib.suppress(FileNotFoundError):  # purged just now
                log, index = log_path(self.directory, first).stat(), index_path(self.directory, first).stat()
                last = following - 1 if following else None
                size = min(log.st_size, active.end) if first == active.first_index else log.st_size  # without padding
                found.append(SegmentFile(first, last, size, index.st_size, log.st_mtime))
        return found

    # Reading

    @retry_after_repair
    def read(self, index: int) -> Entry:
        """Return a verified entry, committed or not. Raises PurgedError, CorruptLogError, or StoreError if absent."""
        self._check_usable()
        return self._segments.entry(self._check_exists(index))

    def term_of(self, index: int) -> int:
        """Return the term of an entry, or of the one just before the oldest. Raises PurgedError for older ones."""
        oldest = self.first_index
        if index == oldest - 1:
            return self._segments.open(oldest).header().previous_term
        return int(self._segments.record(self._check_exists(index))[1][0]["term"])

    def entry_bytes(self, first: int, last: int, max_bytes: int) -> bytes:
        """Return the stored bytes of the entries that `locate_entries` selects, without verifying their checksums."""
        file, locations = self.locate_entries(first, last, max_bytes)
        start = locations[0].offset
        return bytes(FileSlice(file, start, locations[-1].offset + locations[-1].size - start))

    def locate_entries(self, first: int, last: int, max_bytes: int) -> tuple[FileHandle, list[EntryLocation]]:
        """Locate consecutive entries from `first`: at least one, and up to `last`, `max_bytes` or the segment's end.

        Raises PurgedError, StoreError if there is no such entry, or CorruptLogError if the file is too short.
        """
        self._check_exists(last)
        self._check_exists(first)
        cached = self._recent.locate(first, last, max_bytes)
        if cached is None:
            segment, locations = locate_in_index(self._segments, first, last, max_bytes)
        else:
            segment = self._segments.open(cached[0])
            locations = cached[1]
        end = locations[-1].offset + locations[-1].size
        if segment.log.size() < end:
            raise CorruptLogError(segment.log.path, segment.log.size(), "the file ends inside an entry")
        return segment.log, locations

    def records_from(self, index: int, last: int) -> Records:
        """Return 1 to 4096 index records from `index`, up to `last` or the segment's end. Raises StoreError."""
        self._check_exists(last)
        segment, _ = self._segments.record(self._check_exists(index))
        return self._segments.records(segment, index, 4096, last)

    @retry_after_repair
    def state_at(self, index: int) -> LogState:
        """Return the state after entry `index` (at least ``first_index - 1``). Raises PurgedError or StoreError."""
        self._check_usable()
        if index > self.last_index:
            raise StoreError(f"entry {index} does not exist: the last entry is {self.last_index}")
        return self._segments.state_at(index)

    # Writing

    def append(self, entries: Iterable[Encoded]) -> int:
        """Append all entries or none, and return the new last index. Neither syncs nor verifies their checksums.

        Raises InvalidEntryError if an entry cannot follow its predecessor, LogFullError if the disk is full, or
        LogFailedError if it fails.
        """
        with self._append_lock:
            self._check_usable()
            before = self.last_index
            pending = _Pending(self._active)
            try:
                for entry in entries:
                    index, header = self._tail.index + 1, entry.header
                    if header.index != index:
                        raise InvalidEntryError(f"expected entry {index}, found entry {header.index}")
                    unsynced = index - 1 - self.durable_index
                    if header.unsynced != unsynced:
                        header = header._replace(unsynced=unsynced)
                    count, size = index - self._active.first_index, header.size
                    if count and (pending.end + size > self.segment_bytes or count >= SEGMENT_ENTRIES):
                        self._flush(pending)
                        self._roll()
                        pending = _Pending(self._active)
                    self._tail.apply(header, entry.meta)
                    pending.rows.append(derive_record(pending.end, header, self._tail))
                    pending.buffers += (header.encode(), *entry.body)
                    pending.recent.append(RecentEntry(header, entry.meta, self._active.first_index, pending.end))
                    pending.end += size
                    pending.last_index = index
                self._flush(pending)
            except OSError as error:
                if error.errno in durable.NO_SPACE:
                    self._undo(before + 1)
                else:
                    with contextlib.suppress(OSError):  # hide the partial entry; reopening would truncate it anyway
                        self._active.trim()
                raise self._write_error(error, "appending to the log") from error
            except BaseException:
                self._undo(before + 1)
                raise
            return self.last_index

    def _flush(self, pending: _Pending) -> None:
        if pending.rows:
            self._active.write(pending.buffers, pending.rows, pending.end)
            self.last_index = pending.last_index
            self._recent.add(pending.recent)

    def seal(self) -> None:
        """Finish the active segment before it is full. It must hold at least one entry. Raises OSError."""
        with self._append_lock:
            self._roll()

    def _roll(self) -> None:
        """Sync and finish the active segment, then start the next one."""
        self._active.seal(self.durable_index)
        self.durable_index = self.last_index
        first = self.last_index + 1
        header = SegmentHeader(first, self._tail.term, self._tail.to_json())
        self._active = ActiveSegment.create(self.directory, header)
        self._segments.add(first)

    def sync(self, *, defer_mark: bool = False) -> int:
        """Make everything appended before this call durable, and return the last durable index.

        With `defer_mark`, updating the mark is left to `flush_mark`. Raises LogFullError (retry later) or
        LogFailedError.
        """
        with self._sync_lock:
            with self._append_lock:
                self._check_usable()
                target = self.last_index
                active = self._active
                end = self._active.end
                if target <= self.durable_index:
                    return self.durable_index
                try:
                    active.pad(self.segment_bytes)
                except OSError as error:
                    raise self._fail(error, "preallocating the log") from error
            try:
                active.make_durable(end, self.durable_index)
                with self._append_lock:
                    # The tail may have been truncated during the sync.
                    self.durable_index = max(self.durable_index, min(target, self.last_index))
                    if defer_mark and self.durable_index == self.last_index:
                        active, last = self._active, self.last_index
                        self._marks.defer(
                            Mark(active.first_index, active.end, last, self._tail.term, self.commit_index)
                        )
                    else:
                        self._try_write_mark(self._write_mark)
            except OSError as error:
                with self._append_lock, contextlib.suppress(OSError):
                    active.trim()  # the padding may be what did not fit
                raise self._write_error(error, "syncing the log") from error
            return self.durable_index

    def flush_mark(self) -> None:
        """Write the durability mark that `sync` or `commit` has deferred, if any. Raises LogFailedError."""
        with self._commit_lock:
            self._check_usable()
            try:
                self._try_write_mark(lambda: self._marks.record_commit(self.commit_index))
            except OSError as error:
                raise self._fail(error, "writing the durability mark") from error

    def commit(self, index: int, *, defer_mark: bool = False) -> int:
        """Apply the entries up to `index`, publish whole transactions to readers, and return `visible_index`.

        The commit index never decreases. If the disk is too full for the derived writes, nothing is published and
        `commit_index` does not advance: retry later. Raises StoreError if the entry does not exist.

        With `defer_mark`, recording the commit is left to `flush_mark`; an older mark is still valid.
        """
        with self._commit_lock:
            self._check_usable()
            if index <= self.commit_index:
                return self.visible_index
            if index > self.last_index:
                raise StoreError(f"cannot commit entry {index}: the last entry is {self.last_index}")
            try:
                if not self._applier.apply(index, self._recent) or self._flush_pending():
                    self._publish(defer_mark)
            except OSError as error:
                raise self._fail(error, "committing entries") from error
            return self.visible_index

    def _flush_pending(self) -> bool:
        """Do the catalogue and index writes that committed entries still need. Return False if the disk is full."""
        try:
            self._applier.flush_pending()
        except OSError as error:
            if error.errno not in durable.NO_SPACE:
                raise
            self._write_error(error, "committing entries")
            return False
        return True

    def _publish(self, defer_mark: bool) -> None:
        state = self._applier.state
        visible = state.visible_index
        self._watermark.publish(visible, state.index)
        self.commit_index = state.index
        self.visible_index = visible
        if not defer_mark or self._applier.purged:
            self._try_write_mark(lambda: self._marks.record_commit(state.index))
        if self._applier.purged:
            self._drop_before(state.first_index)
            self._applier.compact_catalogue()
            self._applier.purged = False

    def publish_contact(self, nanoseconds: int) -> None:
        """Renew the serve processes' read lease with the `time.monotonic_ns` at which this node was last caught up."""
        with self._commit_lock:
            if not self._closed:
                self._watermark.publish_contact(nanoseconds)

    def truncate_from(self, index: int) -> None:
        """Durably remove entry `index` and all later ones. Raises StoreError if any of them is committed."""
        with self._sync_lock, self._append_lock:
            self._check_usable()
            if index > self.last_index:
                return
            if index <= self._applier.state.index:
                raise StoreError(
                    f"cannot remove entry {index}: everything up to {self._applier.state.index} is committed"
                )
            try:
                self._truncate(index)
            except OSError as error:
                raise self._fail(error, "truncating the log") from error

    def _undo(self, index: int) -> None:
        try:
            self._truncate(index)
        except OSError as error:
            raise self._fail(error, "rolling back an append") from error

    def _truncate(self, index: int) -> None:
        """Truncate so that `index` is the next entry. The caller holds the append lock."""
        tail = self._segments.state_at(index - 1)  # first, so that nothing is truncated if this hits corruption
        self._recent.evict_from(index)
        self._active.trim()
        if index <= self.last_index:
            segment, record = self._segments.record(index)
            keep = segment.first_index
            offset = int(record[0]["offset"])
            if self.durable_index >= index:
                self.durable_index = index - 1
                # Move the mark back first, durably: it must never point past the end of the log.
                term = self.term_of(index - 1)
                self._marks.write(Mark(keep, offset, index - 1, term, min(self.commit_index, index - 1)), durable=True)
            dropped = [first for first in self._segments.first_indexes if first > keep]
            for first in reversed(dropped):
                self._unlink(first)
            self._segments.evict(keep)
            if dropped:
                fsync_directory(self.directory)
                self._active = ActiveSegment(self.directory, keep, offset)
            self._active.truncate(index, offset)
            self.last_index = index - 1
        self._tail = tail

    def reset(self, state: LogState) -> None:
        """Durably replace the whole log with `state`, a peer's snapshot after entry ``state.index``.

        Everything up to that entry counts as committed, and appends continue after it. Readers at older entries get
        PurgedError. Any earlier entries that the state retains are in the archive. Raises StoreError if the entry is
        already committed here, in which case the peer should send entries instead.
        """
        with self._sync_lock, self._append_lock, self._commit_lock:
            self._check_usable()
            committed = self._applier.state.index
            if state.index <= committed:
                raise StoreError(f"cannot reset the log to entry {state.index}: entry {committed} is already committed")
            try:
                self._replace(state.copy())
            except OSError as error:
                raise self._fail(error, "replacing the log") from error

    def _replace(self, state: LogState) -> None:
        first = state.index + 1
        begin_reset(self.directory, SegmentHeader(first, state.term, state.to_json()))
        self._watermark.bump_generation()
        self._watermark.publish_first(first)
        finish_reset(self.directory)
        self._watermark.bump_generation()
        Catalogue.create(self.directory, state.file_id + 1, ())
        self._switch_files(first, state)

    def _switch_files(self, newest: int, state: LogState) -> None:
        """Start using the files of a replacement log. `newest` is its active segment, and `state` its final state."""
        self._segments.evict_all()  # an uncommitted entry may have started a segment of the same name
        self._recent.evict_from(0)
        self._marks = MarkFile(self.directory)
        self._active = ActiveSegment(self.directory, newest)
        self.last_index = self.durable_index = self.commit_index = state.index
        self._tail, self.visible_index = state.copy(), state.visible_index
        self._applier.reset(state)
        self._write_mark(durably=True)
        self._watermark.publish(state.visible_index, state.index)
        self.on_drop()

    def install(self, first_indexes: Sequence[int], state: LogState) -> None:
        """Durably replace this log with the one in the directory ``incoming``; see `transfer.SegmentReceiver.complete`.

        `first_indexes` are the new segments' first indexes, and `state` is the state after their last entry. All of it
        counts as committed. Readers at older entries get PurgedError. Raises StoreError if this log is longer, or has
        committed as much, because none of its entries may be lost.
        """
        with self._sync_lock, self._append_lock, self._commit_lock:
            self._check_usable()
            if state.index < self.last_index or state.index <= self._applier.state.index:
                raise StoreError(
                    f"a copy that ends at entry {state.index} cannot replace this log, which ends at {self.last_index}"
                )
            try:
                begin_install(self.directory, first_indexes)
                self._watermark.bump_generation()
                self._watermark.publish_first(first_indexes[0])
                finish_install(self.directory)
                self._watermark.bump_generation()
                self._switch_files(first_indexes[-1], state.copy())
            except OSError as error:
                raise self._fail(error, "replacing the log") from error

    def reload_segment(self, first_index: int) -> None:
        """Reload a segment after its ``.log`` was repaired, and rebuild its index if that no longer matches."""
        with self._commit_lock:
            self._check_usable()
            self._segments.evict(first_index)
            following = self._segments.after(first_index)
            if following is not None and not index_matches(
                self.directory, first_index, following - first_index, full=True
            ):
                write_index(self._segments, first_index, following - first_index)

    def rebuild_catalogue(self) -> None:
        """Rebuild the catalogue of source files if it is corrupt. Raises OSError."""
        with self._commit_lock:
            self._check_usable()
            self._applier.rebuild_catalogue()

    def add_files(self, files: Sequence[FileInfo]) -> None:
        """Prepend archived source files to the catalogue: oldest first, ending just before the oldest one listed."""
        with self._commit_lock:
            self._check_usable()
            try:
                self._applier.add_files(files)
            except OSError as error:
                raise self._write_error(error, "updating the list of binlog files") from error

    def set_remote(self, remote: RemoteSegments) -> None:
        """Set where `state_at` and `purge_entry` fetch segments that are no longer on this disk."""
        self._segments.remote = remote

    def segment_of(self, index: int) -> int:
        """Return the first index of the segment that holds entry `index`. Raises PurgedError."""
        return self._segments.segment_of(index)

    # Retention

    def purge_entry(self, file_id: int) -> Entry:
        """Return an entry that, once committed, purges everything before source file `file_id` on every node.

        Only whole segments are removed. Raises PurgedError or StoreError if there is no such file.
        """
        state = self.state
        if state.file is None or not state.oldest_file <= file_id <= state.file_id:
            raise StoreError(f"the log has no binlog with id {file_id}, only {state.oldest_file} to {state.file_id}")
        start = CatalogueReader(self.directory).get(file_id).start_index
        purged = self._segments.state_at(start - 1).executed
        if purged is None:
            raise StoreError("the flavor of the log is not known yet")
        return Entry(Kind.PURGE, meta=Meta(json={"first_index": start, "file_id": file_id, "purged": purged.to_json()}))

    def drop_segments_before(self, index: int) -> None:
        """Remove the segments before entry `index`, which the cluster has purged or archived.

        This cannot wait for the PURGE entry: with a full disk, this node could never store the entries leading to it.
        """
        with self._commit_lock:
            self._check_usable()
            try:
                self._drop_before(min(index, self.commit_index + 1))
            except OSError as error:
                raise self._fail(error, "removing purged segments") from error

    def _drop_before(self, index: int) -> None:
        """Remove the segments that hold only entries before `index`. A reader that has one open can still read it."""
        firsts = self._segments.first_indexes
        dropped = [first for first, following in pairwise(firsts) if following <= index]
        if not dropped:
            return
        self._watermark.publish_first(firsts[len(dropped)])
        for first in dropped:
            self._unlink(first)
        self.on_drop()
        fsync_directory(self.directory)
        logger.info("removed %d segment(s); the local log now starts at entry %d", len(dropped), firsts[len(dropped)])

    # Internals

    def _unlink(self, first: int) -> None:
        self._segments.remove(first)
        log_path(self.directory, first).unlink()
        index_path(self.directory, first).unlink(missing_ok=True)

    def _write_mark(self, *, durably: bool = False) -> None:
        """Record how far the log is durable. The caller holds the append lock, or the log is still being opened."""
        index = self.durable_index
        active = self._active
        if index == self.last_index:
            offset = active.end
            term = self._tail.term
        elif index >= active.first_index:
            offset, term = active.end_and_term_of(index)
        else:
            return  # a newer segment exists, which already proves that this one is durable
        commit_index = min(index, self.commit_index)
        self._marks.write(Mark(active.first_index, offset, index, term, commit_index), durable=durably)

    def _try_write_mark(self, write: Callable[[], None]) -> None:
        """Write the mark, tolerating a full disk: an older mark is still valid."""
        try:
            write()
        except OSError as error:
            if error.errno not in durable.NO_SPACE:
                raise
            self._write_error(error, "writing the durability mark")

    def _check_exists(self, index: int) -> int:
        if index < self.first_index:
            raise PurgedError(f"entry {index} was purged: the oldest retained is {self.first_index}")
        if index > self.last_index:
            raise StoreError(f"entry {index} does not exist: the last entry is {self.last_index}")
        return index

    def _check_usable(self) -> None:
        if self.failure is not None:
            raise LogFailedError(f"the log is unusable after a disk error: {self.failure}") from self.failure
        if self._closed:
            raise LogClosedError("the log was closed")

    def _write_error(self, error: OSError, action: str) -> StoreError:
        """Convert an OSError to LogFullError, which is temporary, or mark the log as failed."""
        if error.errno not in durable.NO_SPACE:
            return self._fail(error, action)
        now = time.monotonic()
        if now - self.disk_full_at > _WARN_INTERVAL:
            logger.warning("out of disk space while %s in %s: %s", action, self.directory, error)
        self.disk_full_at = now
        return LogFullError(f"out of disk space while {action} in {self.directory}: {error}")

    def _fail(self, error: OSError, action: str) -> LogFailedError:
        self.failure = error
        logger.error(
            "%s in %s failed: %s; writes have stopped: check the disk and restart the node",
            action,
            self.directory,
            error,
        )
        return LogFailedError(
            f"{action} in {self.directory} failed: {error}; writes have stopped: check the disk and restart the node"
        )


def data_entries(log: Log, state: LogState) -> Iterator[tuple[int, Entry]]:
    """Yield the DATA entries with their indexes, newest first, except those of cancelled transactions."""
    cancelled = False
    for index in range(state.index, log.first_index - 1, -1):
        entry = log.read(index)
        if entry.kind == Kind.CANCEL:
            cancelled = True
        if entry.kind != Kind.DATA:
            continue
        if cancelled and not entry.flags & Flag.LAST:  # skip the cancelled fragments, back to the first one
            cancelled = not entry.flags & Flag.FIRST
            continue
        cancelled = False
        yield index, entry
