"""Applies committed entries: updates the state, adds source files to the catalogue, and flags cancelled entries.

All of this is derived from the entries and is redone after a crash, but only for entries after the durability mark
(see `marks`). These writes must therefore be durable before the mark records the commit. A write that fails because
the disk is full stays pending, and the commit is not published until that write succeeds.
"""

import logging
import os
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path

from kingbus_node.store import durable
from kingbus_node.store.catalogue import CATALOGUE_NAME, Catalogue, CatalogueReader, FileInfo, scan_files
from kingbus_node.store.durable import FileHandle, write_at
from kingbus_node.store.entry import Flag, Header, Kind
from kingbus_node.store.entry_offsets import RecentEntries
from kingbus_node.store.errors import CorruptLogError
from kingbus_node.store.index import RECORD_SIZE
from kingbus_node.store.segments import Segments, apply_stored, mark_cancelled
from kingbus_node.store.state import LogState

logger = logging.getLogger(__name__)

_DATA = int(Kind.DATA)


class CommitApplier:
    """Applies committed entries to `state`, the catalogue and the index files. The owner must serialize calls."""

    def __init__(self, directory: Path, segments: Segments, state: LogState) -> None:
        self.state = state
        self.purged = False
        """Whether a committed PURGE has made segments obsolete that the owner has not removed yet."""
        self._directory = directory
        self._segments = segments
        self._snapshot: LogState | None = None
        self._pending: list[Callable[[], None]] = []  # pending writes for committed entries
        self._catalogue = self._open_catalogue()

    def snapshot(self) -> LogState:
        """Return a shared copy of the state. Callers must not modify it."""
        if self._snapshot is None:
            self._snapshot = self.state.copy()
        return self._snapshot

    def apply(self, index: int, recent: RecentEntries) -> bool:
        """Apply the committed entries up to `index`, and return whether `flush_pending` has work. Raises OSError."""
        self._snapshot, file = None, self.state.file
        while self.state.index < index and (entry := recent.find(self.state.index + 1)) is not None:
            header = entry.header
            if header.kind == _DATA and not header.flags & Flag.FILE_START:  # changes nothing but the state
                self.state.apply(header, entry.meta)
            else:
                self._apply(header, partial(self.state.apply, header, entry.meta))
        if self.state.index < index:
            for located, segment in self._segments.entries(self.state.index + 1, index):
                self._apply(located.header, partial(apply_stored, self.state, located, segment))
        if self.state.file is not None and (file is None or self.state.file.id != file.id):
            # Sync before the mark records this commit, because `Log.open` trusts any intact record.
            self._pending.append(self._catalogue.sync)
        return bool(self._pending)

    def flush_pending(self) -> None:
        """Do the catalogue and index writes that `apply` has queued. Raises OSError; retry if the disk was full."""
        while self._pending:
            self._pending[0]()
            del self._pending[0]

    def rebuild_catalogue(self) -> None:
        """Rebuild the catalogue if it is corrupt. Raises OSError."""
        self._catalogue = self._open_catalogue()

    def compact_catalogue(self) -> None:
        """Compact the catalogue after a purge. Raises OSError."""
        try:
            self._catalogue = self._catalogue.compact(self.state.oldest_file)
        except OSError as error:
            if error.errno not in durable.NO_SPACE:
                raise
            logger.warning("cannot compact %s; will retry after the next purge: %s", CATALOGUE_NAME, error)

    def add_files(self, files: Sequence[FileInfo]) -> None:
        """Prepend archived files to the catalogue; see `Log.add_files`. Raises OSError."""
        if files and files[-1].id == self._catalogue.first_id - 1:
            self._catalogue = self._catalogue.prepend(files)

    def reset(self, state: LogState) -> None:
        """Switch to the state and catalogue of the log that has replaced this one."""
        self.state = state
        self._snapshot = None
        self.purged = False
        self._pending.clear()
        self._catalogue = Catalogue(self._directory)

    def _apply(self, header: Header, apply: Callable[[], object]) -> None:
        state = self.state
        open_index = state.open_index
        position = state.open_pos
        file = state.file
        first = state.first_index
        apply()
        self.purged = self.purged or state.first_index != first
        if header.kind == Kind.CANCEL and open_index is not None:
            self._pending.append(partial(self._mark_cancelled, open_index, header.index, position))
        if state.file is not None and state.file_id != (0 if file is None else file.id):
            files = [FileInfo(*f) for f in (file, state.file) if f is not None]
            self._pending.append(partial(self._put_files, files))

    def _put_files(self, files: Sequence[FileInfo]) -> None:
        for info in files:
            self._catalogue.put(info)

    def _mark_cancelled(self, first: int, last: int, position: int) -> None:
        """Flag the index records of entries `first` to `last` as cancelled. A copied log may lack the purged ones."""
        index = max(first, self._segments.oldest)
        while index <= last:
            segment = self._segments.open(self._segments.segment_of(index))
            following = self._segments.after(segment.first_index)
            stop = last if following is None else min(last, following - 1)
            records = self._segments.records(segment, index, min(4096, stop - index + 1), stop).copy()
            mark_cancelled(records, index, last, position)
            file = FileHandle(segment.index.path, os.O_RDWR)
            write_at(file.fd, [records.tobytes()], (index - segment.first_index) * RECORD_SIZE)
            durable.fdatasync(file.fd)  # before the mark records the commit: recovery will not redo this
            index += len(records)

    def _open_catalogue(self) -> Catalogue:
        """Open the catalogue of committed files, rebuilding it from the index if it is missing or corrupt."""
        state = self.state
        try:
            reader = CatalogueReader(self._directory)
            known = sum(1 for _ in reader.range(reader.first_id, state.file_id))
            if reader.first_id <= state.oldest_file and reader.first_id + known == state.file_id + 1:
                catalogue = Catalogue(self._directory)
                catalogue.truncate_after(state.file_id)
                return catalogue
            logger.warning("%s is missing binlog files; rebuilding it", CATALOGUE_NAME)
        except FileNotFoundError:
            pass
        except CorruptLogError as error:
            logger.warning("%s is corrupt at byte %d; rebuilding it", error.path, error.offset)
        return Catalogue.create(self._directory, *scan_files(self._segments, state))
