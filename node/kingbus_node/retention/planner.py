"""Inspects the log for the retention policy, and builds the entries that purge it."""

import time
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from kingbus_node.retention.policy import SegmentUse
from kingbus_node.store.catalogue import CatalogueReader, FileInfo
from kingbus_node.store.entry import Entry
from kingbus_node.store.errors import CorruptLogError, StoreError, UnknownFileNameError
from kingbus_node.store.log import Log
from kingbus_node.store.retry import retry_after_repair
from kingbus_node.store.segment import SegmentFile
from kingbus_node.store.state import LogState

_DAY: Final = 86400


@dataclass(frozen=True, slots=True)
class PurgePlan:
    oldest: FileInfo  # the first binlog file to keep
    entry: Entry  # performs the purge when it is committed
    files: int  # the number of files to purge
    held: int = 0  # the number of further files that are kept only because a connected replica needs them
    readers: int = 0  # the number of replicas known to need the first of those


@dataclass(frozen=True, slots=True)
class PurgeBlocked:
    """The result when replicas need even the oldest binlog file. `held` and `readers` are as in `PurgePlan`."""

    oldest: FileInfo
    held: int
    readers: int


class PurgePlanner:
    """Works out which binlog files a purge removes, and builds its log entry. Not thread-safe."""

    def __init__(self, log: Log) -> None:
        self._log = log
        self._cache: dict[
            int, tuple[int | None, int]
        ] = {}  # per committed, finished segment: file start, last event time

    def on_corruption(self, error: CorruptLogError) -> bool:
        """Repair a corrupt segment, or rebuild a corrupt catalogue of binlog files. This is a `CorruptionHandler`."""
        if error.segment is not None:
            return self._log.on_corruption(error)
        self._log.rebuild_catalogue()
        return True

    @retry_after_repair
    def segments(self, now: float | None = None) -> list[SegmentUse]:
        """Return each segment's size and age, oldest first. `now` is in Unix seconds; by default the current time."""
        now = time.time() if now is None else now
        settled = self._log.commit_index  # the catalogue has every file up to this index
        state = self._log.state
        files = self._log.segment_files()
        known, self._cache = self._cache, {}
        found: list[SegmentUse] = []
        written = now
        for file in reversed(files):
            first = file.first_index
            start, last_event = known.get(first) or self._inspect(state, file)
            if file.last_index is not None and file.last_index <= settled:
                self._cache[first] = start, last_event
            if first <= state.index or file is files[0]:
                if file.modified <= now:  # otherwise the clock was ahead: use the next segment's time
                    written = max(file.modified, last_event if last_event <= now else 0)
                found.append(SegmentUse(first, file.size + file.index_size, now - written, start))
        return found[::-1]

    def _inspect(self, state: LogState, file: SegmentFile) -> tuple[int | None, int]:
        last = file.last_index
        last_event = 0 if last is None else int(self._log.records_from(last, last)[0]["timestamp"])
        return self._file_start(state, file.first_index, last), last_event

    def _file_start(self, state: LogState, first: int, last: int | None) -> int | None:
        catalogue, newest = self._catalogue(state)
        if newest < state.oldest_file:
            return None
        file = catalogue.first_file_from(first, state.oldest_file, newest)
        return None if file is None or (last is not None and file.start_index > last) else file.start_index

    @retry_after_repair
    def plan_at(self, index: int) -> PurgePlan:
        """Plan a purge up to the binlog file that begins at entry `index`. Raises StoreError if there is none."""
        state = self._log.state
        file = None
        catalogue, newest = self._catalogue(state)
        if state.oldest_file <= newest:
            file = catalogue.first_file_from(index, state.oldest_file, newest)
        if file is None or file.start_index != index:
            raise StoreError(f"no binlog file begins at entry {index}")
        return self._plan(state, file)

    @retry_after_repair
    def plan_to_file(self, name: str, replicas: Iterable[int] = ()) -> PurgePlan | PurgeBlocked | None:
        """Plan a purge up to the named file, or up to an older one that a replica needs; None if it is the oldest.
        `replicas` has the oldest entry that each connected replica needs. Raises UnknownFileNameError.
        """
        state = self._log.state
        catalogue, newest = self._catalogue(state)
        file = next((info for info in catalogue.range(state.oldest_file, newest) if info.name == name), None)
        if file is None:
            raise UnknownFileNameError(f"there is no binlog {name}")
        return self._plan_up_to(state, file.id, replicas)

    @retry_after_repair
    def plan_before(self, timestamp: float, replicas: Iterable[int] = ()) -> PurgePlan | PurgeBlocked | None:
        """Plan a purge of the oldest files that ended before `timestamp` (Unix seconds); None if there are none.

        Clients control event timestamps, so an event counts as no older than those before it. Files that are only in
        the archive are not inspected: they are purged together with local files, or not at all.
        """
        state = self._log.state
        written = 0
        catalogue, newest = self._catalogue(state)
        if state.oldest_file >= newest:
            return None
        start = local = self._log.first_index
        older = max(state.oldest_file, catalogue.first_id)
        for following in catalogue.range(older + 1, newest):
            if following.start_index <= local:
                continue
            written = max(written, self._newest_event(start, following.start_index - 1))
            if written >= timestamp:
                is_first = start == local and catalogue.get(older).start_index < local
                return None if is_first else self._plan_up_to(state, following.id - 1, replicas)
            start = following.start_index
        return self._plan_up_to(state, newest, replicas)

    def _newest_event(self, first: int, last: int) -> int:
        """Return the newest event time in entries `first` to `last`, ignoring any over a day ahead (SET TIMESTAMP)."""
        latest = int(time.time()) + _DAY
        found = 0
        while first <= last:
            stamps = self._log.records_from(first, last)["timestamp"]
            found = max(found, int(stamps[stamps <= latest].max(initial=0)))
            first += len(stamps)
        return found

    def _plan_up_to(self, state: LogState, file_id: int, replicas: Iterable[int]) -> PurgePlan | PurgeBlocked | None:
        positions = sorted(replicas)
        wanted = file_id
        readers = 0
        catalogue, newest = self._catalogue(state)
        if positions:
            after = catalogue.first_file_from(positions[0] + 1, state.oldest_file, newest)
            file_id = min(file_id, (newest if after is None else after.id - 1))
            readers = sum(after is None or position + 1 < after.start_index for position in positions)
        held = wanted - file_id
        if file_id > state.oldest_file:
            return self._plan(state, catalogue.get(file_id), held, readers)
        return PurgeBlocked(catalogue.get(state.oldest_file), wanted - state.oldest_file, readers) if held else None

    def _catalogue(self, state: LogState) -> tuple[CatalogueReader, int]:
        """Return the catalogue of binlog files and its newest file id, which on a full disk may lag behind `state`."""
        settled = state.index <= self._log.commit_index
        catalogue = CatalogueReader(self._log.directory)
        return catalogue, state.file_id if settled else min(state.file_id, catalogue.last_id)

    def _plan(self, state: LogState, file: FileInfo, held: int = 0, readers: int = 0) -> PurgePlan:
        return PurgePlan(file, self._log.purge_entry(file.id), file.id - state.oldest_file, held, readers)
