"""Makes sure that a backup can be read before a server is changed for it."""

from collections.abc import Iterable, Iterator
from functools import partial
from itertools import chain
from typing import Final

from kingbus_node.api.client import AdminClient
from kingbus_node.archive.backups import Backup, BackupStore, new_backup_id, part_names
from kingbus_node.archive.bucket import ColdObjectError, NoObjectError
from kingbus_node.archive.cold import ColdSurvey
from kingbus_node.archive.format import ObjectError
from kingbus_node.archive.positions import file_position, has_position
from kingbus_node.binlog.constants import FIRST_POSITION
from kingbus_node.binlog.position import FilePosition, Position
from kingbus_node.dbserver.comparison.compare import compare
from kingbus_node.dbserver.dba.databases import is_empty
from kingbus_node.dbserver.dba.observer import Observer
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.jobs.copies.backups import as_dump
from kingbus_node.jobs.copies.clone import StoredClone
from kingbus_node.jobs.copies.fill import FillJournal, Phase, SqlDump
from kingbus_node.source.abandoned import with_abandoned
from kingbus_node.store.state import LogState

_FILE_SECONDS: Final = 20 * 3600.0
"""A guess at the longest life of a busy source's binlog file. It is less than the time between two daily backups."""


def read_before_deleting(
    session: DbaSession,
    observer: Observer,
    copy: SqlDump | StoredClone,
    earlier: FillJournal | None,
    *,
    accept_differences: bool,
) -> None:
    """Read and check all of a backup that is to replace a server's data. `earlier` is the journal of an unfinished run.
    Raises OperationError, ServerError and StoreError.
    """
    is_begun = earlier is not None and earlier.phase is Phase.LOADING and earlier.backup == copy.name
    # A dump file or a streamed dump is no backup. In the other two cases, the server has no data to lose.
    if copy.backup is None or is_begun or is_empty(session):
        return
    observer.step(f"Read all of backup {copy.name}, before anything is deleted")
    stored = as_dump(copy.store, copy.backup) if isinstance(copy, StoredClone) else copy
    # This raises OperationError if they are damaged. With --accept-differences, the load does without them.
    if not accept_differences:
        stored.fingerprints()
    done = 0
    for chunk in stored.chunks():
        done += len(chunk)
        observer.progress("Reading the backup", done, stored.size)
        session.keep_alive()


def is_beyond(position: Position, history: int, state: LogState) -> bool:
    """Return whether the log at `state` has more than a copy at `position`.

    `history` is the id of the first file after the log's last reset, as it was when the copy was taken.
    """
    # GTIDs can recur after a reset of the log, so across a reset only the order of the resets counts.
    if state.metadata.reset_file != history:
        return state.metadata.reset_file > history
    if isinstance(position, FilePosition):  # the copy is of a source without GTIDs
        reached = file_position(state)
        return reached is not None and not position.reaches(reached)
    if state.flavor is not position.flavor:
        return False
    return not compare(with_abandoned(position, state), state).has_reached(may_have_deleted_domains=True)


def binlogs_after(survey: ColdSurvey, backup: Backup, last: int) -> Iterator[str]:
    """Return the names of the objects that may be needed to roll a backup forward to entry `last`."""
    # Only the backup of a source without GTIDs has an anchor, which has its binlog position.
    position = backup.at_least if backup.anchor is None else backup.anchor.position
    is_later = partial(is_beyond, position, backup.history)
    guess = _entry_before(survey, backup)
    there = survey.catalog.readable(guess)
    if guess > last or (there is not None and is_later(LogState.from_json(there.snapshot))):
        guess = 1  # it was too late, so search the whole archive
    return survey.binlogs(survey.file_start(is_later, guess, last), last)


def require_thawed(survey: ColdSurvey, backup_id: str, last: int) -> None:
    """Raise ThawNeededError if a backup or its binlogs up to entry `last` have cold objects. Raises StoreError."""
    store = BackupStore(survey.catalog.bucket, survey.catalog.keys)
    try:
        backup = store.get(backup_id)
    except ColdObjectError:
        # The manifest itself is cold. Ask for all manifests, because only they tell which backup fits.
        survey.require_readable(store.manifest_names())
    else:
        survey.require_readable(chain(part_names(backup), binlogs_after(survey, backup, last)))


def require_thawed_for_replica(survey: ColdSurvey, backup_id: str, client: AdminClient) -> None:
    """Like `require_thawed`, with the binlogs that the nodes no longer have on disk. Also raises AdminError."""
    files = client.binlogs()
    oldest_on_disk = next((file for file in files if not file.archived), None)
    last = survey.catalog.newest_start()  # the last entry of the archive that the replica needs
    if oldest_on_disk is not None:
        start = FilePosition(oldest_on_disk.name, FIRST_POSITION)
        first_time = oldest_on_disk.first_time
        is_before_backup = first_time and new_backup_id(first_time) < backup_id  # an id begins with its time
        # The nodes serve no file from the archive, or their disks reach back to before the backup.
        if oldest_on_disk is files[0] or is_before_backup:
            last = 0  # the disks have all that it needs
        elif after := survey.neighbours(lambda state: has_position(state, start), 1, last).after:
            last = after.first  # from this object on, the disks have the binlogs
    require_thawed(survey, backup_id, last)


def own_manifests(survey: ColdSurvey, ids: Iterable[str]) -> Iterator[Backup]:
    """Yield the readable manifests among `ids` that belong to the surveyed archive."""
    catalog = survey.catalog
    store = BackupStore(catalog.bucket, catalog.keys)
    for backup_id in ids:
        try:
            backup = store.get(backup_id)
        except NoObjectError, ObjectError, ColdObjectError:
            continue
        # The store may also have the backups of other archives.
        if any(part.name == backup.archive for part in catalog.parts):
            yield backup


def _entry_before(survey: ColdSurvey, backup: Backup) -> int:
    """Guess an entry before the start of a backup's binlog file, from where the archive was at an earlier backup.

    Otherwise a job would need all older objects wherever none of them is readable. If the guess is too late, the thawed
    objects tell the next run where the file starts.
    """
    ids = BackupStore(survey.catalog.bucket, survey.catalog.keys).ids()
    for earlier in own_manifests(survey, (key for key in reversed(ids) if key < backup.id)):
        # Only a backup that was ahead of the archive records where the archive was at its time.
        if earlier.ahead_from and earlier.finished < backup.started - _FILE_SECONDS:
            return earlier.ahead_from
    return 1
