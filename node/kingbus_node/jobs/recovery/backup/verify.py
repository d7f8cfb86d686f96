"""The job of ``kingbus archive verify``: reads binlogs and backups, and reports the times that can be restored."""

import math
from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from datetime import datetime
from functools import partial

from kingbus_node.archive.backups import BackupStore, manifest_name, part_names
from kingbus_node.archive.bucket import ColdObjectError
from kingbus_node.archive.catalog import ArchiveCatalog
from kingbus_node.archive.cold import ThawNeededError, find_cold
from kingbus_node.archive.format import ObjectError, ObjectMetadata
from kingbus_node.archive.select_archive import ColdArchiveError
from kingbus_node.archive.usable_backups import BackupState, ListedBackup, list_backups
from kingbus_node.archive.verify import ColdRun, Verification, format_time
from kingbus_node.jobs.context import JobContext
from kingbus_node.store.state import LogState
from kingbus_node.util.problems import Message, Text


def open_to_verify(context: JobContext, check: Verification) -> ArchiveCatalog:
    """Open the archive, even if its newest object is in cold storage. Raises like `JobContext.open_archive`."""
    try:
        return context.open_archive()
    except ColdArchiveError as error:
        if len(error.newest) == 1 and not error.has_readable:
            return error.catalog
        # Only their newest objects tell which of several archives is the latest.
        if check.on_cold is not None:
            raise ThawNeededError(error.catalog.bucket.url, error.newest) from error
        raise


def verify_archive(
    catalog: ArchiveCatalog, check: Verification, since: float | None, until: float | None
) -> Iterator[Text]:
    """Yield the report on the whole archive, or on the range between two Unix times. Raises BucketError."""
    if since is None and until is None:
        yield from check.run(catalog)
        yield from _verify_backups(catalog, check, list_backups(catalog, check.ranges), is_whole=True)
        return
    stop = math.inf if until is None else until
    yield from check.run(catalog, 1 if since is None else _first_entry(catalog, since), stop)
    # `check.ranges` are the unbroken ranges of binlogs that were found, oldest first. Their times are in milliseconds.
    begins = check.ranges[0].since if check.ranges else None
    if begins is None or (begins.at > 1000 * stop):
        check.problems += 1
        yield "Problem: the archive has no usable binlogs of that time"
    elif since is not None and begins.at > 1000 * since:  # the binlogs cover only the later part of that time
        yield f"Not checked: the time before {format_time(begins.at)}, of which no usable binlogs were found"
    ids = [key for key in BackupStore(catalog.bucket, catalog.keys).ids() if (since or 0) <= _started(key) < stop]
    yield from _verify_backups(catalog, check, list_backups(catalog, check.ranges, ids=ids), is_whole=False)


def _started(backup_id: str) -> float:
    """Return the Unix time with which a backup's id begins."""
    return datetime.fromisoformat(backup_id.partition("-")[0]).timestamp()


def _first_entry(catalog: ArchiveCatalog, since: float) -> int:
    """Return where to begin for a Unix time: a restore needs that time's binlog file from its start."""

    def has_arrived(obj: ObjectMetadata) -> bool | None:
        """Return whether all of an object had reached the cluster before that time; None if it has no times."""
        latest = max((at for _, at in obj.times), default=0)
        return latest < 1000 * since if latest else None

    earlier = catalog.last_object(has_arrived, 1, catalog.newest_start())
    if earlier is None:
        return 1
    # The next object has that time. If it is missing, corrupt or cold, the file of the `earlier` one has to do.
    file = LogState.from_json((catalog.readable(earlier.last + 1) or earlier).snapshot).file
    start = 1 if file is None else file.start_index
    # If the start of that file cannot be read, begin at the object before it, so that the gap is reported.
    holder = catalog.readable(start) or catalog.last_object(lambda _: True, 1, start)
    return 1 if holder is None else holder.first


def _skip_cold(catalog: ArchiveCatalog, check: Verification, backup_id: str, names: Sequence[str]) -> str:
    """Count the cold objects of a backup, and return its line of the report."""
    cold = partial(ColdObjectError, catalog.bucket.url)
    check.cold += len(names)
    if check.on_cold is not None:  # the user has given --list-cold
        for name in names:
            check.on_cold(cold(name).location)
    return f"Not checked: backup {backup_id}: {ColdRun(cold(names[0]), cold(names[-1]), len(names))}"


def _verify_backups(
    catalog: ArchiveCatalog, check: Verification, listed: Iterable[ListedBackup], *, is_whole: bool
) -> Iterator[Text]:
    """Yield a line for each backup, and add to the counts of `check`, which has run. A backup that has only outlived
    its binlogs is no problem. Raises BucketError.
    """
    store = BackupStore(catalog.bucket, catalog.keys)
    for item in listed:
        if item.state is BackupState.COLD:
            yield _skip_cold(catalog, check, item.id, [manifest_name(item.id)])
            continue
        damage = item.problem if item.state is BackupState.DAMAGED else ""
        try:
            # A backup that is known to be damaged is not read, nor is one of another archive in the same bucket.
            if item.backup is not None and item.state not in (BackupState.DAMAGED, BackupState.OTHER_ARCHIVE):
                deque(store.read(item.backup), maxlen=0)  # reads and checks each part, and keeps none
                deque(store.read_outline(item.backup), maxlen=0)
                store.read_fingerprints(item.backup)
        except ColdObjectError as error:
            # A part is in cold storage, though the manifest is not.
            assert item.backup is not None
            cold = find_cold(catalog.bucket, part_names(item.backup))
            yield _skip_cold(catalog, check, item.id, cold or [error.name])
            continue
        except ObjectError as error:
            if item.id not in store.ids():
                continue  # pruned meanwhile
            damage = str(error)
        if damage:
            check.problems += 1
            yield f"Problem: backup {item.id} is damaged: {damage}"
        else:
            yield _describe_intact(item, is_whole=is_whole)


def _describe_intact(item: ListedBackup, *, is_whole: bool) -> Text:
    """Return the line for a backup without damage. `is_whole` says that all of the archive's binlogs were read."""
    if item.state is BackupState.UNLOADABLE:  # the test restore of ``backup verify`` has failed
        return Message(f"Backup {item.id} is intact, but failed its last verification: ", item.problem)
    if item.restorable is not None:
        since, until = (format_time(round(1000 * at)) for at in item.restorable)
        return f"Backup {item.id} restores any time from {since} to {until}"
    # The binlogs that it needs may be among those that were not read.
    if not is_whole and item.state is not BackupState.OTHER_ARCHIVE:
        return f"Backup {item.id} is intact, but the binlogs of this range alone do not roll it forward"
    return Message(f"Backup {item.id} cannot be rolled forward: ", item.problem)
