"""Binlogs of the archive that end at a moment, served to who restores a server: no cluster has to be there for that.

The end is a fact of what is served, not an option of who reads: a server that is restarted, or asked to go on, can't
get past it. Whatever is before the end is fetched when somebody reads there, so there is no need of room for all of it.
"""

from __future__ import annotations

import contextlib
import shutil
import threading
from bisect import bisect_left
from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final

from kingbus_node.archive.bucket import ColdObjectError
from kingbus_node.archive.checking import folded, history_of, noted, when
from kingbus_node.archive.ending import End, Finder, RestoreError, Until
from kingbus_node.archive.parcel import About, ParcelError, headers_in
from kingbus_node.archive.parcels import Parcels, unlisted
from kingbus_node.archive.shelf import Shelf, unpack
from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.binlog.mariadb import MariadbGtid, MariadbState
from kingbus_node.serve.connections import ReplicaReport
from kingbus_node.serve.dump.mysql_start import FACT_WRITERS, writers
from kingbus_node.serve.settings import ServeOptions
from kingbus_node.serve.supervisor import Supervisor
from kingbus_node.source.resume import gtid_list
from kingbus_node.store.catalogue import CatalogueReader, FileInfo
from kingbus_node.store.entry import Entry, Kind, Meta, encode, prepare
from kingbus_node.store.errors import CorruptLogError, LaterError, PurgedError
from kingbus_node.store.log import Log
from kingbus_node.store.reader import LogReader
from kingbus_node.store.state import LogState

__all__ = ["Restore", "RestoreError", "Until"]

_BEHIND: Final = 10_000
"""Milliseconds from the time of an event to its arrival, from which on that says little of how far it gets."""


class Restore:
    """A log that ends where it shall, and who serves it. `close` once."""

    def __init__(self, parcels: Parcels, folder: Path, cache: int, until: Until) -> None:
        """`folder`: for what is fetched, up to `cache` bytes. RestoreError, StoreError, OSError."""
        self._parcels = parcels
        self._folder = folder
        shutil.rmtree(folder, ignore_errors=True)
        (folder / "log").mkdir(parents=True)
        self._shelf = Shelf(folder / "log" / "archived", parcels, cache)
        self._supervisor: Supervisor | None = None
        newest = parcels.newest()
        if newest is None:
            raise RestoreError("the archive is empty")
        self.end: End | None = None
        """Where what is served ends; None: where the archive does."""
        self.trouble = ""
        """Why a server has not got something of the archive, the last time."""
        self.cold: ColdObjectError | None = None
        """The cold object that keeps older binlogs from being served, if there is one."""
        self._lock = threading.Lock()
        try:
            self._log = self._ending(until, newest)
        except BaseException:
            self._shelf.close(wait=True)
            raise
        self.state: LogState = self._log.state
        """What is served, as a whole."""
        self._last = self._last_events()

    def serve(self, options: ServeOptions) -> Supervisor:
        """Serves it; `options` says where, and to whom."""
        options = replace(
            options, log_dir=self._log.directory, archived=self._shelf.directory, isolation=None, ends=True
        )
        self._supervisor = Supervisor(options, fetch=self._fetch)
        self._supervisor.start()
        return self._supervisor

    @property
    def last(self) -> int:
        """The last entry that has something for a replica."""
        return self._last

    def reaches(self) -> str:
        """When the cluster had that; if it may have been behind its source, first when that wrote it. StoreError."""
        about = self._parcels.about(self._last)
        came, written = 0 if about is None else noted(about, self._last), 1000 * self.state.timestamp
        return when(came) if came - written < _BEHIND else f"{when(written)} (the cluster got that at {when(came)})"

    def readers(self) -> list[ReplicaReport]:
        """The servers that read, or did."""
        served = self._supervisor
        return [] if served is None else [*served.replicas(), *served.remembered()]

    def deleted_domains(self) -> Iterator[tuple[MariadbGtid, MariadbState]]:
        """Of each domain that a MariaDB did not know any more in the end: its last GTID, and what was executed before
        the first file whose GTID_LIST is without it. StoreError.
        """

        def without(last: MariadbGtid, file: FileInfo) -> MariadbState | None:
            try:
                listed = gtid_list(filter(None, map(reader.entry, range(file.start_index, self._last + 1))))
                if listed is None or listed.newest(last.domain):
                    return None
                before = reader.executed_at_file_start(file.id)
            except LaterError as error:
                if not _is_unreadable(error):
                    raise
                return None
            return before if isinstance(before, MariadbState) and before.newest(last.domain) == last else None

        assert isinstance(self.state.executed, MariadbState)
        with contextlib.closing(LogReader(self._log.directory, elsewhere=self._shelf)) as reader:
            files = [*reader.files()]
            for last in self.state.executed.position().values():
                if newest := without(last, files[-1]):
                    first = bisect_left(files, True, key=lambda file: bool(without(last, file)))
                    yield last, without(last, files[first]) or newest

    def domains(self) -> Iterator[tuple[int, MariadbState]]:
        """Where a MariaDB has several: each that begins in the archive, and what was executed then. StoreError."""

        def has(domain: int, executed: ExecutedSet) -> bool:
            return isinstance(executed, MariadbState) and executed.newest(domain) is not None

        assert isinstance(self.state.executed, MariadbState)
        known = self.state.executed.position()
        with contextlib.closing(LogReader(self._log.directory, elsewhere=self._shelf)) as reader:
            for domain in known if len(known) > 1 else ():
                try:
                    index = reader.first_entry_where(partial(has, domain))
                    if index is not None and isinstance(then := reader.state_after(index).executed, MariadbState):
                        yield domain, then
                except LaterError as error:
                    if not _is_unreadable(error):
                        raise

    def close(self) -> None:
        """Serves no more, and removes what was fetched."""
        if self._supervisor is not None:
            self._supervisor.stop()
        self._log.close()
        self._shelf.close(wait=True)
        shutil.rmtree(self._folder, ignore_errors=True)

    def _last_events(self) -> int:
        last = self._log.last_index
        while last > self._log.first_index and self._log.read(last).kind is not Kind.DATA:
            last -= 1
        return last

    def _fetch(self, index: int, seconds: float) -> None:
        """What is missing or damaged counts as purged, with all before it: who needs it is refused, and does not wait
        for ever; who does not need it is served.
        """
        try:
            self._shelf.fetch(index, seconds)
        except LaterError as error:
            if not _is_lost(error):
                self.trouble = f"{error}. A server that needs them waits and tries again"
                raise
            with self._lock:
                state = self._log.state
                file = CatalogueReader(self._log.directory).starting_from(index + 1, state.oldest_file, state.file_id)
                if file is None:
                    self.trouble = f"{error}. No server gets to this end: see `kingbus archive verify`"
                    raise
                self.trouble = f"{error}. Backups from before {file.name} are refused: see `kingbus archive verify`"
                _append(self._log, self._log.purge_entry(file.id))
            raise PurgedError(str(error)) from error

    def _ending(self, until: Until, newest: About) -> Log:
        """The log up to there."""
        state = LogState.from_json(newest.snapshot)
        try:
            state = self._state_behind(newest)
        except ParcelError:
            if until == Until() or state.flavor is None:
                raise
        if state.flavor is None:
            raise RestoreError("the archive holds no binlog yet")
        self.end = Finder(self._parcels, state.flavor, newest.last, history_of(state)).find(until)
        index, rest = self.end or (state.visible_index + 1, None)
        found = self._parcels.entries(index if rest is not None else index - 1)
        if found is None:
            raise RestoreError("what comes before that is not in the archive: see `kingbus archive verify`")
        about, entries = _not_purged(*found)
        directory = self._folder / "log"
        unpack(directory, about if about.last < index else about.up_to(index - 1), entries)
        log = Log.open(directory)
        try:
            if rest is not None:
                _append(log, rest)
            _append(log, Entry(Kind.STATE, meta=Meta(json={FACT_WRITERS: [*sorted(writers(state))]})))
            self._begin(log)
        except BaseException:
            log.close()
            raise
        return log

    def _state_behind(self, about: About) -> LogState:
        found = self._parcels.entries(about.first)
        state, problem = (None, f"what held entry {about.first} is gone") if found is None else folded(*found)
        if state is None:
            raise ParcelError(problem)
        return state

    def _begin(self, log: Log) -> None:
        """Start serving at the oldest source file of this history whose start can be read."""
        log.look_elsewhere(self._shelf)
        state = log.state
        first = history_of(state) or 1

        def before(index: int, _: int) -> Iterator[FileInfo]:
            try:
                yield from self._parcels.files_before(index, first)
            except ColdObjectError as cold:
                self.cold = cold
            except ParcelError:
                return

        log.add_files(unlisted(log.directory, state, before))
        for file in CatalogueReader(log.directory).range(first, state.file_id):
            try:
                self._shelf.fetch(file.start_index)
            except LaterError as error:
                if not _is_unreadable(error):
                    raise
                self.cold = error.__cause__ if isinstance(error.__cause__, ColdObjectError) else None
            else:
                _append(log, log.purge_entry(file.id))
                return
        if self.cold is not None:
            raise RestoreError(f"cannot read the start of the last binlog file of the restore: {self.cold}")
        raise RestoreError("what begins the source file of that moment is gone from the archive")


def _is_lost(error: LaterError) -> bool:
    """Whether it is the object that is missing or damaged, and not the store that fails."""
    return isinstance(error.__cause__, ParcelError | CorruptLogError)


def _is_unreadable(error: LaterError) -> bool:
    """Return whether one object is missing, damaged or in cold storage, while the store itself works."""
    return _is_lost(error) or isinstance(error.__cause__, ColdObjectError)


def _not_purged(about: About, entries: bytes) -> tuple[About, bytes]:
    """A parcel as if nothing was ever purged, and where the log begins was still to be said."""
    kept, at = bytearray(), 0
    for header in headers_in(entries):
        if header.kind == Kind.PURGE:
            kept += encode(Entry(Kind.NOOP), header.index, header.term, 0)[1]
        else:
            kept += entries[at : at + header.size]
        at += header.size
    return replace(about, snapshot={**about.snapshot, "oldest_file": 0, "first_index": 1}), bytes(kept)


def _append(log: Log, entry: Entry) -> None:
    log.append([prepare(entry).at(log.last_index + 1, log.last_term)])
    log.sync()
    log.commit(log.last_index)
