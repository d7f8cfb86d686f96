"""Chooses among the archives at one URL. Each cluster that continues another cluster's log adds an archive."""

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
from kingbus_node.util.problems import Message, Text
from kingbus_node.util.suggestions import shell_words, suggest


class NoArchiveError(RestoreError):
    """The store has no such archive: its first upload is still to come, or the URL or the name is wrong."""


class ColdArchiveError(RestoreError):
    """An archive's newest object is in cold storage. Its `catalog` lacks the earlier archives that it may continue.

    :ivar newest: the names of the cold newest objects of all archives that may be the wanted one
    :ivar has_readable: another archive at the URL can be read
    """

    def __init__(self, message: Text, catalog: ArchiveCatalog, newest: Sequence[str], *, has_readable: bool) -> None:
        super().__init__(message)
        self.catalog = catalog
        self.newest = newest
        self.has_readable = has_readable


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


class _Survey(NamedTuple):
    """The archives found at a URL, sorted by whether they can be read. The keys are their names."""

    readable: dict[str, _Archive]
    cold: dict[str, ColdObjectError]  # those whose newest object is in cold storage
    damage: ObjectError | None  # the first unreadable newest object of an archive that may be the wanted one

    def narrowed_to(self, cluster: str) -> _Survey:
        """Return only the archives that a cluster writes, or all if it writes none of them or is unknown ('')."""
        own = {name: archive for name, archive in self.readable.items() if archive.cluster == cluster}
        return _Survey(own, {}, None) if cluster and own else self


def open_archive(
    settings: ArchiveSettings,
    name: str | None = None,
    own_cluster: Callable[[], str] | None = None,
    *,
    latest: bool = False,
) -> ArchiveCatalog:
    """Open the archive called `name`, or else that of the own cluster, or else the only one at ``archive.url`` that no
    later archive supersedes. `own_cluster` returns a cluster id or '', and is called only if there are several. With
    `latest`, a named archive must not be superseded either. Raises RestoreError or BucketError.
    """
    if settings.url is None:
        raise RestoreError("archive.url is not set in this configuration: see docs/tasks/set-up-the-archive.md")
    bucket = PatientBucket(settings)
    keys = Keys.read(settings.encryption.key_file)
    directories = bucket.directories() if name is None or latest else [name]
    catalogs = {part_name: ArchiveCatalog(bucket, keys, [Part(part_name, 1)]) for part_name in directories}
    survey = _survey(catalogs, name)
    if name is None and len(catalogs) > 1 and own_cluster is not None:
        survey = survey.narrowed_to(own_cluster())
    _refuse_damaged(survey)
    _refuse_cold(survey, name, catalogs)
    choices = _choices(survey.readable, name)
    if name is None and len(choices) == 1:
        name = choices[0]
    if name is None or name not in choices:
        raise _no_choice({item: survey.readable[item] for item in choices}, name, bucket.url, latest=latest)
    return ArchiveCatalog(bucket, keys, survey.readable[name].parts, catalogs.values())


def _survey(catalogs: Mapping[str, ArchiveCatalog], wanted: str | None) -> _Survey:
    """Read the newest object of each archive. A directory without objects is left out."""
    readable: dict[str, _Archive] = {}
    cold: dict[str, ColdObjectError] = {}
    damage: ObjectError | None = None
    for name, catalog in catalogs.items():
        try:
            if (archive := _inspect(catalog)) is not None:
                readable[name] = archive
        except ColdObjectError as error:
            cold[name] = error
        except ObjectError as error:
            if damage is None and wanted in (None, name):
                damage = error
    return _Survey(readable, cold, damage)


def _refuse_damaged(survey: _Survey) -> None:
    """Raise RestoreError if the wanted archive may be one whose newest object cannot be read."""
    if survey.damage is not None:
        advice = "Use --archive to choose another archive" if survey.readable else ""
        raise RestoreError(survey.damage.with_advice, advice=advice) from survey.damage


def _refuse_cold(survey: _Survey, wanted: str | None, catalogs: Mapping[str, ArchiveCatalog]) -> None:
    """Raise ColdArchiveError if the wanted archive may be one whose newest object is in cold storage."""
    continued = {part.name for archive in survey.readable.values() for part in archive.parts[:-1]}
    names = [name for name in survey.cold if name == wanted or (wanted is None and name not in continued)]
    if names:
        error = survey.cold[names[0]]
        others = "".join(f", or choose --archive {shell_words(other)}" for other in survey.readable)
        newest = [survey.cold[name].name for name in names]
        raise ColdArchiveError(
            Message(error, others), catalogs[names[0]], newest, has_readable=bool(survey.readable)
        ) from error


def _choices(readable: Mapping[str, _Archive], wanted: str | None) -> list[str]:
    """Return the archives that may be opened: those that no other supersedes."""
    names = _latest(readable)
    if wanted is not None:
        return names
    # A cluster that never reached its source leaves an archive without binlogs.
    return [name for name in names if readable[name].end.file is not None] or names


def _no_choice(choices: Mapping[str, _Archive], wanted: str | None, url: str, *, latest: bool) -> RestoreError:
    """Return the error for `choices` that lack the `wanted` archive, or without a name, that are not just one."""
    if wanted is None:
        expected = "one archive"
    elif latest:
        expected = f"an archive {wanted} that is not superseded"
    else:
        expected = f"an archive {wanted}"
    if not choices:
        advice = Message(
            "If the archive is new, try again once ",
            suggest("archive status"),
            " shows an upload. Otherwise check the prefix in archive.url",
        )
        return NoArchiveError(f"expected {expected} in {url}, found none", advice=advice)
    found = []
    for name, archive in choices.items():
        last_arrival = max((at for _, at in archive.newest.times), default=0)
        found.append(f"{name} up to {format_time(last_arrival)}")
    return RestoreError(f"expected {expected} in {url}, found {', '.join(found)}", advice="choose with --archive")


def with_binlogs(catalog: ArchiveCatalog, names: Sequence[str]) -> list[str]:
    """Return those of the archives beside `catalog` that hold binlogs, or may, and that no other of them supersedes.
    Raises BucketError.
    """
    found: dict[str, _Archive] = {}
    unreadable = []
    for name in names:
        try:
            item = _inspect(ArchiveCatalog(catalog.bucket, catalog.keys, [Part(name, 1)]))
        except ObjectError, ColdObjectError:
            unreadable.append(name)
        else:
            if item is not None and item.end.file is not None:
                found[name] = item
    return sorted([*unreadable, *_latest(found)])


def _latest(found: Mapping[str, _Archive]) -> list[str]:
    return [name for name, old in found.items() if not any(new.supersedes(old) for new in found.values())]


def _inspect(catalog: ArchiveCatalog) -> _Archive | None:
    """Return an archive's parts and its last state; None if it has no objects. Raises StoreError."""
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
