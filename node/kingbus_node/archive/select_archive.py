"""Chooses among the archives at one URL. Each cluster that continues another cluster's log adds an archive."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple

from kingbus_node.archive.bucket import ColdObjectError
from kingbus_node.archive.catalog import ArchiveCatalog
from kingbus_node.archive.format import Keys, ObjectError, ObjectMetadata
from kingbus_node.archive.patient_bucket import PatientBucket
from kingbus_node.archive.positions import has_position
from kingbus_node.archive.verify import format_time, replay
from kingbus_node.binlog.position import FilePosition
from kingbus_node.config.schema import ArchiveSettings
from kingbus_node.store.errors import RestoreError
from kingbus_node.store.metadata import Part
from kingbus_node.store.state import LogState
from kingbus_node.util.suggestions import shell_words


class NoArchiveError(RestoreError):
    """The store has no such archive: its first upload is still to come, or the URL or the name is wrong."""


class ColdArchiveError(RestoreError):
    """An archive's newest object is in cold storage. Its `catalog` lacks the earlier archives that it may continue."""

    def __init__(self, message: str, catalog: ArchiveCatalog) -> None:
        super().__init__(message)
        self.catalog = catalog


class _Archive(NamedTuple):
    """An archive, and the log's state at its end."""

    parts: list[Part]
    newest: ObjectMetadata
    end: LogState

    @property
    def cluster(self) -> str | None:
        """The id of the cluster that writes it; None until it has uploaded the metadata that names this archive."""
        stored = self.end.metadata.archive
        return stored.cluster if stored is not None and self.parts[-1] in stored.parts else None

    def supersedes(self, other: _Archive) -> bool:
        """Return whether this archive continues `other` and has all its transactions, even those added later."""
        if other.parts[-1] not in self.parts[:-1]:
            return False
        if other.newest.last < self.parts[self.parts.index(other.parts[-1]) + 1].first:
            return True
        ours = self.end.executed
        theirs = other.end.position
        if isinstance(theirs, FilePosition):
            return self.end.metadata.reset_file == other.end.metadata.reset_file and has_position(self.end, theirs)
        return ours is not None and theirs is not None and ours.flavor is theirs.flavor and ours.covers(theirs)


def open_archive(
    settings: ArchiveSettings, name: str | None = None, own_cluster: Callable[[], str] = str, *, latest: bool = False
) -> ArchiveCatalog:
    """Open the archive called `name`, or else that of the own cluster, or else the only one at ``archive.url`` that no
    later archive supersedes. `own_cluster` returns a cluster id or '', and is called only if there are several. With
    `latest`, a named archive must not be superseded either. Raises RestoreError or BucketError.
    """
    if settings.url is None:
        raise RestoreError("archive.url is not set in this configuration: see docs/tasks/set-up-the-archive.md")
    bucket = PatientBucket(settings)
    keys = Keys.read(settings.encryption.key_file)
    found: dict[str, _Archive] = {}
    cold: dict[str, ColdObjectError] = {}
    damage: ObjectError | None = None
    directories = bucket.directories() if name is None or latest else [name]
    catalogs = {part_name: ArchiveCatalog(bucket, keys, [Part(part_name, 1)]) for part_name in directories}
    for part_name, catalog in catalogs.items():
        try:
            if (item := _inspect(catalog)) is not None:
                found[part_name] = item
        except ColdObjectError as error:
            cold[part_name] = error
        except ObjectError as error:
            if name in (None, part_name):
                damage = damage or error
    cluster = own_cluster() if name is None and len(catalogs) > 1 else ""
    if cluster and (own := {part_name: item for part_name, item in found.items() if item.cluster == cluster}):
        found = own
        cold = {}
        damage = None
    if damage is not None:
        advice = ". Use --archive to choose another archive" if found else ""
        raise RestoreError(damage.with_advice + advice) from damage
    continued = {part.name for item in found.values() for part in item.parts[:-1]}
    for part_name, cold_error in cold.items():
        if part_name == name or (name is None and part_name not in continued):
            if not found:
                raise ColdArchiveError(str(cold_error), catalogs[part_name]) from cold_error
            others = "".join(f", or choose --archive {shell_words(item)}" for item in found)
            raise RestoreError(f"{cold_error}{others}") from cold_error
    names = _latest(found)
    if name is None:  # a cluster that never reached its source leaves an archive without binlogs
        names = [item for item in names if found[item].end.file is not None] or names
    if name is None and len(names) == 1:
        name = names[0]
    if name is None or name not in names:
        ends = (
            f"{item} up to {format_time(max((at for _, at in found[item].newest.times), default=0))}" for item in names
        )
        wanted = "one archive" if name is None else f"an archive {name}"
        if name is not None and latest:
            wanted += " that is not superseded"
        if not names:
            raise NoArchiveError(
                f"expected {wanted} in {bucket.url}, found none. If the archive is new, try again once `kingbus "
                "archive status` shows an upload. Otherwise check the prefix in archive.url"
            )
        raise RestoreError(f"expected {wanted} in {bucket.url}, found {', '.join(ends)}: choose with --archive")
    return ArchiveCatalog(bucket, keys, found[name].parts, catalogs.values())


def with_binlogs(catalog: ArchiveCatalog, names: Sequence[str]) -> list[str]:
    """Return those of the archives beside `catalog` that hold binlogs, or may, and that no other of them supersedes.
    Raises BucketError.
    """
    found: dict[str, _Archive] = {}
    unreadable = []
    for name in names:
        try:
            item = _inspect(ArchiveCatalog(catalog.bucket, catalog.keys, [Part(name, 1)]))
        except (ObjectError, ColdObjectError):
            unreadable.append(name)
        else:
            if item is not None and item.end.file is not None:
                found[name] = item
    return sorted([*unreadable, *_latest(found)])


def _latest(found: Mapping[str, _Archive]) -> list[str]:
    return [name for name, old in found.items() if not any(new.supersedes(old) for new in found.values())]


def _inspect(catalog: ArchiveCatalog) -> _Archive | None:
    name = catalog.parts[0].name
    newest = catalog.newest()
    if newest is None:
        return None
    end = None
    with suppress(ObjectError):  # reported later, when the object is read
        if (last := catalog.entries(newest.first)) is not None:
            end, _ = replay(*last)
    end = end or LogState.from_json(newest.snapshot)
    parts = [*end.metadata.archive.parts] if end.metadata.archive else []
    if not parts or parts[-1].name != name:
        parts = [Part(name, catalog.first_from(1) or 1)]
    return _Archive(parts, newest, end)
