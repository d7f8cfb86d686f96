"""Binlogs of the archive that end at a moment, served to who restores a server: no cluster has to be there for that.

The end is a fact of what is served, not an option of who reads: a server that is restarted, or asked to go on, can't
get past it. Whatever is before the end is fetched when somebody reads there, so there is no need of room for all of it.
"""

from __future__ import annotations

import shutil
from dataclasses import replace
from pathlib import Path

import numpy as np

from kingbus_node.archive.bucket import Bucket
from kingbus_node.archive.checking import folded
from kingbus_node.archive.ending import End, Finder, RestoreError, Until
from kingbus_node.archive.parcel import About, Keys, ParcelError
from kingbus_node.archive.parcels import Parcels, Part, unlisted
from kingbus_node.archive.shelf import Shelf, unpack
from kingbus_node.config import ArchiveSettings
from kingbus_node.leader.archiving import FACT_ARCHIVE
from kingbus_node.serve.connections import ReplicaReport
from kingbus_node.serve.settings import ServeOptions
from kingbus_node.serve.supervisor import Supervisor
from kingbus_node.store.catalogue import CatalogueReader
from kingbus_node.store.durable import fsync_directory
from kingbus_node.store.entry import Kind, prepare
from kingbus_node.store.log import Log
from kingbus_node.store.state import LogState

__all__ = ["Restore", "RestoreError", "Until", "fill", "parcels_of"]


def parcels_of(settings: ArchiveSettings, name: str | None = None) -> Parcels:
    """The archive at ``archive.url``, if there is one, or the one that is called so. RestoreError, BucketError."""
    if settings.url is None:
        raise RestoreError("archive.url is not set in this configuration")
    bucket, keys = Bucket(settings), Keys.read(settings.encryption.key_file)
    found: dict[str, tuple[About, list[Part]]] = {}
    for folder in bucket.folders() if name is None else [name]:
        parcels = Parcels(bucket, keys, [Part(folder, 1)])
        try:
            newest, first = parcels.newest(), parcels.first_behind(1)
        except ParcelError as error:
            raise RestoreError(f"{error}. With --archive another one can be read") from error
        if newest is not None and first is not None:
            facts = newest.snapshot.get("facts")
            fact = facts.get(FACT_ARCHIVE) if isinstance(facts, dict) else None
            parts = Part.all_of(fact.get("parts")) if isinstance(fact, dict) else []
            found[folder] = newest, parts if parts and parts[-1].name == folder else [Part(folder, first)]
    earlier = {part.name for _, parts in found.values() for part in parts[:-1]}
    names = [one for one in found if one not in earlier]
    if name is None and len(names) != 1:
        told = ", ".join(f"{one} up to {_when(found[one][0])}" for one in names) or "none"
        raise RestoreError(
            f"expected one archive in {bucket.url}, found {told}" + (": choose with --archive" * bool(names))
        )
    chosen = names[0] if name is None else name
    if chosen not in found:
        raise RestoreError(f"there is no archive {chosen} in {bucket.url}: it has {', '.join(found) or 'none'}")
    return Parcels(bucket, keys, found[chosen][1])


def fill(parcels: Parcels, data: Path) -> About:
    """Puts the end of the archive onto a new disk, whose folder `data` is: a node has a log then, with the same files,
    positions and GTIDs, and finds what is before in the archive. RestoreError, StoreError, OSError.
    """
    log = data / "log"
    if log.exists() and any(log.iterdir()):
        raise RestoreError(f"{log} holds something: expected an empty disk")
    newest = parcels.newest()
    if newest is None:
        raise RestoreError("the archive is empty")
    log.mkdir(parents=True, exist_ok=True)
    file = LogState.from_json(newest.snapshot).file
    index = newest.first if file is None else file.start_index  # who goes on in a file needs all of it
    while index <= newest.last:
        found = parcels.entries(index)
        if found is None:
            raise RestoreError(f"the archive lacks entry {index}")
        unpack(log, *found)
        index = found[0].last + 1
    fsync_directory(log)
    return newest


def _when(about: About) -> str:
    moment = about.times[-1][1] / 1000 if about.times else 0
    return str(np.datetime64(int(moment), "s")) + "Z"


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
        """The first transaction that is not served; None: there is none."""
        try:
            self._log = self._ending(until, newest)
        except BaseException:
            self._shelf.close()
            raise
        self.state: LogState = self._log.state
        """What is served, as a whole."""
        self._last = self._last_events()

    def serve(self, options: ServeOptions) -> Supervisor:
        """Serves it; `options` says where, and to whom."""
        options = replace(
            options, log_dir=self._log.directory, archived=self._shelf.directory, isolation=None, ends=True
        )
        self._supervisor = Supervisor(options, fetch=self._shelf.fetch)
        self._supervisor.start()
        return self._supervisor

    @property
    def last(self) -> int:
        """The last entry that has something for a replica."""
        return self._last

    def readers(self) -> list[ReplicaReport]:
        """The servers that read, or did."""
        served = self._supervisor
        return [] if served is None else [*served.replicas(), *served.remembered()]

    def close(self) -> None:
        """Serves no more, and removes what was fetched."""
        if self._supervisor is not None:
            self._supervisor.stop()
        self._log.close()
        self._shelf.close()
        shutil.rmtree(self._folder, ignore_errors=True)

    def _last_events(self) -> int:
        last = self._log.last_index
        while last > self._log.first_index and self._log.read(last).kind is not Kind.DATA:
            last -= 1
        return last

    def _ending(self, until: Until, newest: About) -> Log:
        """The log up to there."""
        last = self._parcels.entries(newest.first)
        state = None if last is None else folded(*last)[0]
        flavor = None if state is None else state.flavor
        if flavor is None:
            raise RestoreError(f"the newest object of the archive, from entry {newest.first} on, holds no binlog")
        self.end = end = Finder(self._parcels, flavor).find(until)
        index, rest = (newest.last + 1, None) if end is None else end
        about = self._parcels.about(index if rest is not None else index - 1)
        found = None if about is None else self._parcels.entries(about.first)
        if about is None or found is None:
            raise RestoreError("the archive holds nothing from before that")
        directory = self._folder / "log"
        unpack(directory, about if about.last < index else about.up_to(index - 1), found[1])
        log = Log.open(directory)
        if rest is not None:
            log.append([prepare(rest).at(rest.index, rest.term)])
        _commit(log)
        self._begin(log)
        return log

    def _begin(self, log: Log) -> None:
        """What is served begins with the oldest source file that the bucket has as a whole."""
        log.look_elsewhere(self._shelf)
        state = log.state
        files = unlisted(log.directory, state, self._parcels.files_before)
        while files and self._parcels.about(files[0].start_index) is None:
            del files[0]
        log.add_files(files)
        oldest = CatalogueReader(log.directory).first_id
        if oldest > state.file_id:
            raise RestoreError("what begins the source file of that moment is gone from the archive")
        if oldest > state.oldest_file:
            log.append([prepare(log.purge_entry(oldest)).at(log.last_index + 1, state.term)])
            _commit(log)


def _commit(log: Log) -> None:
    log.sync()
    log.commit(log.last_index)
