"""Chooses the backup in the archive that a command loads."""

from bisect import bisect_left
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Final, NamedTuple

from kingbus_node.archive.backups import Backup, BackupKind, BackupStore, new_backup_id
from kingbus_node.archive.bucket import ColdObjectError, NoObjectError
from kingbus_node.archive.catalog import ArchiveCatalog
from kingbus_node.archive.format import KeysError, ObjectError, ObjectMetadata
from kingbus_node.archive.usable_backups import BackupState, BackupSurvey, ListedBackup, with_verifications
from kingbus_node.binlog.constants import Flavor
from kingbus_node.cluster.filtered_replicas import Doubt, find_doubt
from kingbus_node.dbserver.comparison.compare import has_reached
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.dialect import version_number
from kingbus_node.dbserver.facts.identity import ServerIdentity
from kingbus_node.dbserver.fingerprints.model import Fingerprints
from kingbus_node.jobs.copies.accounts import check_series
from kingbus_node.jobs.copies.clone import StoredClone, clone_obstacle, damaged_backup
from kingbus_node.jobs.copies.fill import SqlDump
from kingbus_node.store.state import LogState
from kingbus_node.util.problems import Message, Text
from kingbus_node.util.suggestions import suggest

_SHOWN: Final = 3  # backups whose problems an error lists
_LATER: Final = 3  # backups after the time of a target that are tried first: a replica may lag, or a source be idle
_EARLIER: Final = 2  # backups before a dump among which a clone is sought. A schedule takes its dump just after one
_REPLAY_COST: Final = 4  # a rule of thumb: how much longer a stored byte of binlogs takes than one of a dump
_FEW_BINLOGS: Final = 1 << 20  # stored bytes
_SLICE: Final = 1 << 20  # bytes. Several stages of a load each keep a copy of a chunk


class _UnfitCloneError(OperationError):
    """A clone that would serve, but not on this server."""


class ColdBackupError(OperationError):
    """A backup that cannot be judged until its manifest, its first part or its binlogs are thawed."""

    def __init__(self, backup_id: str, problem: object) -> None:
        super().__init__(f"backup {backup_id} cannot be used", Reason.BACKUP, cause=Message(problem))
        self.backup_id = backup_id


class ColdBinlogsError(ColdBackupError):
    """A backup that is followed by cold binlogs, which every older backup needs too."""


class BackupGoal(NamedTuple):
    """The point of the archive to which a backup is to be rolled forward."""

    state: LogState
    time: float | None  # Unix seconds; None at the archive's end
    check: Callable[[Backup], None]  # raises OperationError if the manifest alone rules a backup out


class NoBackup(NamedTuple):
    """What a command says if no backup fits. The reasons for each backup stand between the two."""

    summary: str
    advice: Text = ""


def choose_backup[Start](
    catalog: ArchiveCatalog,
    session: DbaSession,
    wanted: str | None,
    find_start: Callable[[ListedBackup, Backup], Start],
    if_none: NoBackup,
    goal: BackupGoal | None = None,
    clone_login: Login | None = None,
) -> tuple[SqlDump | StoredClone, Start]:
    """Return the backup with the id `wanted`, or else the newest that fits, and the result of `find_start` for it.

    A slightly older clone is preferred to a dump, because it is restored sooner. Any backup is preferred to one whose
    parts are in cold storage, and that to one which a verification could not load.

    Raises OperationError if no backup fits, ColdBackupError if one in cold storage may, and StoreError.

    :param wanted: the id that the user has given with --backup, or that of the dump which an earlier run was loading
    :param find_start: raises OperationError for a backup that does not fit
    :param if_none: what the error says if no backup fits
    :param goal: the target of a restore. A new replica has none, because it goes on to follow the running cluster
    :param clone_login: the login that the server must accept after a clone's restart. Without it, only dumps count
    """
    search = _BackupSearch(catalog, session, wanted, find_start, goal, clone_login)
    choice = search.run()
    if choice is None:
        raise search.explain_failure(if_none)
    return choice.copy, choice.start


@dataclass(frozen=True, slots=True)
class _Choice[Start]:
    """A backup that fits. Its `state` may still be COLD or UNLOADABLE, and then any other is better."""

    backup: Backup
    state: BackupState
    copy: SqlDump | StoredClone
    start: Start  # the result of the caller's `find_start`


class _BackupSearch[Start]:
    """Tries the backups one by one for `choose_backup`, and remembers why it has passed over each."""

    def __init__(
        self,
        catalog: ArchiveCatalog,
        session: DbaSession,
        wanted: str | None,
        find_start: Callable[[ListedBackup, Backup], Start],
        goal: BackupGoal | None,
        clone_login: Login | None,
    ) -> None:
        self._catalog = catalog
        self._session = session
        self._wanted = wanted
        self._find_start = find_start
        self._goal = goal
        self._clone_login = clone_login
        self._survey = BackupSurvey(catalog, target=None if goal is None else goal.state, tick=session.tick)
        self._store = self._survey.store
        self._refusals: list[Message] = []
        self._why_older: Text = ""  # the note for a user who may expect a newer backup than the chosen one
        self._cold: _Choice[Start] | None = None  # the first that fits, but has parts in cold storage
        self._unloadable: _Choice[Start] | None = None  # the first that fits, but that a verification could not load
        self._unjudged: ColdBackupError | None = None  # for a backup that may fit once it is thawed

    def run(self) -> _Choice[Start] | None:
        """Return the best backup, or None if none fits."""
        ids = self._store.ids() if self._wanted is None else [self._wanted]
        for backup_id in _likeliest_first(ids, self._goal):
            self._session.tick()
            try:
                choice = self._try(backup_id)
            except OperationError as error:
                # A backup that the caller has named is never replaced with another, and Ctrl-C ends the search.
                if self._wanted is not None or error.reason is Reason.INTERRUPTED:
                    raise
                self._remember_refusal(error)
                if isinstance(error, ColdBinlogsError):  # every older backup needs those binlogs too
                    break
                continue
            if choice is not None:
                return self._finish(choice, ids)
        return self._cold or self._unloadable

    def explain_failure(self, if_none: NoBackup) -> OperationError:
        """Return the error for a search that has found no backup."""
        # Thawing may make that backup usable, which is better advice than that none fits.
        if self._unjudged is not None:
            return self._unjudged
        # `run` raises any other refusal of a named backup, so this one was not found in the archive.
        if self._wanted is not None:
            advice = Message("see ", suggest("backup list"))
            return OperationError(f"there is no backup {self._wanted}", Reason.BACKUP, advice=advice)
        summary = Message.join("\n  ", [if_none.summary, *self._refusals[:_SHOWN]])
        return OperationError(summary, Reason.BACKUP, advice=if_none.advice)

    def _try(self, backup_id: str) -> _Choice[Start] | None:
        """Return a backup if it is good enough to end the search. Raises OperationError if it does not fit at all.

        The first that is cold, and the first that a verification could not load, are only kept as a last resort.
        """
        try:
            backup = _loadable(self._store, backup_id, takes_clones=self._clone_login is not None)
            if self._cold is not None and self._store.seems_cold(backup, self._session.tick):
                return None  # it is no better than the cold one that was found before
            choice = self._examine(backup)
        except NoObjectError:  # pruned meanwhile
            return None
        if choice.state is BackupState.COLD:
            self._cold = self._cold or choice
            note = f"An older backup is used, because backup {backup_id} has parts in cold storage."
            self._why_older = self._why_older or note
            return None
        if choice.state is BackupState.UNLOADABLE:
            self._unloadable = self._unloadable or choice
            return None
        return choice

    def _examine(self, backup: Backup) -> _Choice[Start]:
        """Run all checks on a backup, the cheap ones first. Raises OperationError if it does not fit."""
        session = self._session
        check_series(session, f"backup {backup.id}", version_number(backup.server_version), Reason.BACKUP)
        if self._goal is not None:
            self._goal.check(backup)
        item = self._survey.judge(backup)
        start = self._find_start(item, backup)
        copy = _as_input(self._store, backup, session, self._clone_login)
        if not session.observer.dry_run:
            item = self._survey.with_parts(item)  # the load would notice a missing part too, but hours later
            if item.state is BackupState.DAMAGED:
                raise unusable(item)
        # A failed ``backup verify`` counts against a backup only if there is a choice.
        if self._wanted is None:
            item = with_verifications(item, self._store.verifications(near=[backup.id]))
        state = item.state
        if state is not BackupState.UNLOADABLE and self._store.seems_cold(backup, session.tick):
            state = BackupState.COLD
        return _Choice(backup, state, copy, start)

    def _remember_refusal(self, error: OperationError) -> None:
        self._refusals.append(Message(error))
        if isinstance(error, _UnfitCloneError):
            self._why_older = self._why_older or Message("An older backup is used, because ", error, ".")
        elif isinstance(error, ColdBinlogsError):
            self._unjudged = error  # unlike a backup with a cold manifest, this one is known to precede the target
        elif isinstance(error, ColdBackupError):
            self._unjudged = self._unjudged or error

    def _finish(self, choice: _Choice[Start], ids: list[str]) -> _Choice[Start]:
        """Return the backup that was found, or a slightly older clone that is restored sooner."""
        # A newer backup was passed over already, so no still older one is sought.
        if self._why_older:
            self._session.observer.note_once(self._why_older)
            return choice
        if self._clone_login is None:
            return choice
        clone = _faster_clone(self._catalog, self._store, ids, choice.backup)
        if clone is None:
            return choice
        return self._try_faster_clone(clone) or choice

    def _try_faster_clone(self, clone: Backup) -> _Choice[Start] | None:
        """Return the choice of this clone, or None if anything speaks against it."""
        try:
            choice = self._examine(clone)
        except NoObjectError:  # pruned meanwhile
            return None
        except OperationError as error:
            if error.reason is Reason.INTERRUPTED:
                raise
            if isinstance(error, _UnfitCloneError):
                self._session.observer.note_once(Message("A dump is used, because ", error, "."))
            return None
        return None if choice.state in (BackupState.UNLOADABLE, BackupState.COLD) else choice


def _faster_clone(catalog: ArchiveCatalog, store: BackupStore, ids: list[str], dump: Backup) -> Backup | None:
    """Return the clone before a dump, if replaying the binlogs between the two should take less time than its load."""
    # Only MySQL has clones. A dump has a `position` if its source had no GTIDs, which a clone needs.
    if dump.kind is not BackupKind.DUMP or dump.flavor is not Flavor.MYSQL or dump.position:
        return None
    # An earlier backup may be pruned, damaged or in cold storage. Then the dump is used.
    with suppress(NoObjectError, ObjectError, ColdObjectError):
        earlier_ids = ids[: ids.index(dump.id)][-_EARLIER:]
        earlier = map(store.get, reversed(earlier_ids))
        clone = next((one for one in earlier if one.kind is BackupKind.CLONE), None)
        # If the two belong to different archives, or the log was reset between them, their distance is unknown.
        if clone is None or (clone.archive, clone.history) != (dump.archive, dump.history):
            return None
        first = _object_that_reaches(catalog, clone)
        last = _object_that_reaches(catalog, dump)
        most_bytes = max(_FEW_BINLOGS, dump.stored_bytes // _REPLAY_COST)
        if first is not None and last is not None and last.offset - first.offset <= most_bytes:
            return clone
    return None


def _object_that_reaches(catalog: ArchiveCatalog, backup: Backup) -> ObjectMetadata | None:
    """Return the archive's binlog object in which the log reaches a backup's GTIDs, or None if that is unreadable."""

    def is_later(state: LogState) -> bool:
        # GTIDs can recur after a reset of the log, so across a reset only the order of the resets counts.
        if state.metadata.reset_file != backup.history:
            return state.metadata.reset_file > backup.history
        return state.executed is not None and not has_reached(backup.at_least, state.executed)

    newest = catalog.newest()
    # `newest` is None if the archive has no binlogs.
    return newest and catalog.readable(max(1, catalog.bisect(is_later, 1, newest.last) - 1))


def is_of_differing_server(backup: Backup, state: LogState) -> bool:
    """Return whether the cluster has recorded that the server which was backed up differs from the source.

    The record does not say since when, so this holds for all backups of that server.
    """
    return is_of_replica(backup, state) and find_doubt(state.metadata, _identity_key(backup)) is Doubt.DIFFERS


def is_of_replica(backup: Backup, state: LogState) -> bool:
    """Return whether a backup is known to be of another server than the source of `state`."""
    return bool(backup.server_name) and _identity_key(backup) != state.metadata.source.identity


def _identity_key(backup: Backup) -> str:
    """Return the `ServerIdentity.key` of the server that was backed up."""
    # The manifest has the server_id of a MariaDB server, and the server_uuid of a MySQL server.
    name = backup.server_name
    identity = ServerIdentity(int(name), "") if backup.flavor is Flavor.MARIADB else ServerIdentity(0, name)
    return identity.key


def unusable(item: ListedBackup) -> OperationError:
    """Return the error for a backup whose state rules it out."""
    return OperationError(f"backup {item.id} cannot be used", Reason.BACKUP, cause=item.problem)


def _likeliest_first(ids: list[str], goal: BackupGoal | None) -> list[str]:
    """Order ids from the newest to the oldest, but those that were taken well after the `goal` last.

    Without a goal, or with one at the archive's end, no backup is too late.
    """
    end = len(ids)
    if goal is not None and goal.time is not None:
        end = bisect_left(ids, new_backup_id(goal.time)) + _LATER
    return [*reversed(ids[:end]), *reversed(ids[end:])]


def _loadable(store: BackupStore, backup_id: str, *, takes_clones: bool) -> Backup:
    """Read a backup's manifest. Raises OperationError if that is cold or damaged, or the backup is of another kind."""
    try:
        backup = store.get(backup_id)
    except ColdObjectError as error:
        raise ColdBackupError(backup_id, error) from error
    except ObjectError as error:
        raise OperationError(f"backup {backup_id} cannot be used", Reason.BACKUP, cause=error) from error
    if backup.kind is BackupKind.CLONE and not takes_clones:
        advice = Message("Choose a dump from ", suggest("backup list"))
        raise OperationError(f"backup {backup_id} is a clone, not an SQL dump", Reason.BACKUP, advice=advice)
    # ``backup create --command`` has stored the output of the user's own tool, whose format Kingbus does not know.
    if backup.kind is BackupKind.COMMAND:
        advice = Message(
            "Write it out with ",
            suggest("backup fetch", backup_id),
            ", start a server on it with its own tool, and restore into that server",
        )
        raise OperationError(f"backup {backup_id} is not an SQL dump", Reason.BACKUP, advice=advice)
    return backup


def _as_input(store: BackupStore, backup: Backup, session: DbaSession, login: Login | None) -> SqlDump | StoredClone:
    """Return a backup in the form in which it is loaded. Raises OperationError for a clone that is unfit here."""
    if backup.kind is BackupKind.DUMP:
        return as_dump(store, backup)
    assert login is not None  # without one, `_loadable` has refused the clone
    stored = StoredClone(store, backup, login)
    try:
        obstacle = clone_obstacle(stored, session)
    except KeysError:
        # The encryption keys are missing or wrong, which is no fault of this backup.
        raise
    except ColdObjectError as error:
        raise ColdBackupError(backup.id, error) from error
    except ObjectError as error:
        raise _UnfitCloneError(f"backup {backup.id} cannot be used", Reason.BACKUP, cause=error) from error
    if obstacle:
        raise _UnfitCloneError(f"backup {backup.id} cannot be cloned", Reason.SETTINGS, cause=obstacle)
    return stored


def as_dump(store: BackupStore, backup: Backup) -> SqlDump:
    """Return the functions that read a backup from the store. They raise OperationError if it is damaged."""
    return SqlDump(
        backup.id,
        backup.bytes,
        backup.started,
        chunks=lambda: _sliced(_reporting_damage(store.read(backup))),
        version=version_number(backup.server_version),
        fingerprints=partial(_read_fingerprints, store, backup),
        outline=lambda: _reporting_damage(store.read_outline(backup)),
        parts=(lambda ranges: _reporting_damage(store.read_ranges(backup, ranges))) if backup.outline_parts else None,
        backup=backup,
        setup=partial(store.read_setup, backup.id),
    )


def _sliced(parts: Iterator[bytes]) -> Iterator[bytes]:
    for part in parts:
        yield from (part[at : at + _SLICE] for at in range(0, len(part), _SLICE))


def _reporting_damage[Part](parts: Iterator[Part]) -> Iterator[Part]:
    """Yield the parts of a backup, and turn the error for a damaged one into advice. A wrong key is no damage."""
    try:
        yield from parts
    except KeysError:
        raise
    except ObjectError as error:
        raise damaged_backup(error) from error


def _read_fingerprints(store: BackupStore, backup: Backup) -> Fingerprints | None:
    try:
        return store.read_fingerprints(backup)
    except KeysError:
        # The encryption keys are missing or wrong, so the fingerprints may be intact.
        raise
    except ObjectError as error:
        advice = (
            "Run this again with --backup and the id of an older one, or with --accept-differences to load this one "
            "without a comparison"
        )
        raise OperationError(Message(error), Reason.BACKUP, advice=advice) from error
