"""Chooses the backup in the archive that a command loads."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Final, NamedTuple, TypeVar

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

_SHOWN: Final = 3
_LATER: Final = 3  # backups after the time of a target that are tried first: a replica may lag, or a source be idle
_EARLIER: Final = 2  # backups before a dump among which a clone is sought. A schedule takes its dump just after one
_REPLAY_COST: Final = 4  # a rule of thumb: how much longer a stored byte of binlogs takes than one of a dump
_FEW_BINLOGS: Final = 1 << 20  # stored bytes
_SLICE: Final = 1 << 20  # bytes. Several stages of a load each keep a copy of a chunk
_Start = TypeVar("_Start")
_Chosen = TypeVar("_Chosen")
_Part = TypeVar("_Part")


class _UnfitCloneError(OperationError):
    """A clone that would serve, but not on this server."""


class ColdBackupError(OperationError):
    """A backup that cannot be judged until its manifest, its first part or its binlogs are thawed."""

    def __init__(self, backup_id: str, problem: object) -> None:
        super().__init__(f"backup {backup_id} cannot be used: {problem}", Reason.BACKUP)
        self.backup_id = backup_id


class ColdBinlogsError(ColdBackupError):
    """A backup that is followed by cold binlogs, which every older backup needs too."""


class BackupGoal(NamedTuple):
    """The point of the archive to which a backup is to be rolled forward."""

    state: LogState
    time: float | None  # Unix seconds; None at the archive's end
    check: Callable[[Backup], None]  # raises OperationError if the manifest alone rules a backup out


def choose_backup(
    catalog: ArchiveCatalog,
    session: DbaSession,
    wanted: str | None,
    find_start: Callable[[ListedBackup, Backup], _Start],
    if_none: str,
    goal: BackupGoal | None = None,
    clone_login: Login | None = None,
) -> tuple[SqlDump | StoredClone, _Start]:
    """Return the backup with the id `wanted`, or else the newest for which `find_start` raises no OperationError, and
    that function's result. Clones count only with a `clone_login`, which the server must accept after its restart.
    A slightly older clone is preferred to a dump, because it is restored sooner. So is any backup to one whose parts
    are in cold storage.

    Raises OperationError, with the message `if_none` if no backup fits, ColdBackupError if one may, and StoreError.
    """
    survey = BackupSurvey(catalog, target=None if goal is None else goal.state, tick=session.tick)

    def examine(backup: Backup) -> tuple[ListedBackup, tuple[SqlDump | StoredClone, _Start]]:
        check_series(session, f"backup {backup.id}", version_number(backup.server_version), Reason.BACKUP)
        if goal is not None:
            goal.check(backup)
        item = survey.judge(backup)
        start = find_start(item, backup)
        chosen = _as_input(survey.store, backup, session, clone_login), start
        # The load would notice a missing part too, but hours later.
        if not session.observer.dry_run and (item := survey.with_parts(item)).state is BackupState.DAMAGED:
            raise unusable(item)
        if wanted is None:
            item = with_verifications(item, survey.store.verifications(near=[backup.id]))
        if item.state is not BackupState.UNLOADABLE and survey.store.seems_cold(backup, session.tick):
            item = replace(item, state=BackupState.COLD)
        return item, chosen

    problems = []
    last_resort = None
    unfit = ""
    with_cold_parts = None
    unjudged: ColdBackupError | None = None
    ids = survey.store.ids() if wanted is None else [wanted]
    for backup_id in _likeliest_first(ids, goal):
        session.tick()
        try:
            backup = _loadable(survey.store, backup_id, takes_clones=clone_login is not None)
            if with_cold_parts is not None and survey.store.seems_cold(backup, session.tick):
                continue
            item, chosen = examine(backup)
        except NoObjectError:
            continue  # pruned meanwhile
        except OperationError as error:
            if wanted is not None or error.reason is Reason.INTERRUPTED:
                raise
            problems.append(str(error))
            if isinstance(error, _UnfitCloneError):
                unfit = unfit or f"An older backup is used, because {error}."
            if isinstance(error, ColdBackupError):
                unjudged = unjudged or error
            if isinstance(error, ColdBinlogsError):
                unjudged = error  # unlike a backup with a cold manifest, this one is known to precede the target
                break
            continue
        if item.state is BackupState.COLD:
            with_cold_parts = with_cold_parts or chosen
            unfit = unfit or f"An older backup is used, because backup {backup_id} has parts in cold storage."
            continue
        if item.state is not BackupState.UNLOADABLE:
            if unfit:
                session.observer.note_once(unfit)
            elif clone_login is not None and (clone := _faster_clone(catalog, survey.store, ids, backup)):
                return _if_usable(partial(examine, clone), session) or chosen
            return chosen
        last_resort = last_resort or chosen
    if (fallback := with_cold_parts or last_resort) is not None:
        return fallback
    if unjudged is not None:
        raise unjudged
    if wanted is not None:
        raise OperationError(f"there is no backup {wanted}: see `kingbus backup list`", Reason.BACKUP)
    raise OperationError(if_none + "".join(f"\n  {problem}" for problem in problems[:_SHOWN]), Reason.BACKUP)


def _faster_clone(catalog: ArchiveCatalog, store: BackupStore, ids: list[str], dump: Backup) -> Backup | None:
    """Return the clone before a dump, if replaying the binlogs between the two should take less time than its load."""
    if dump.kind is not BackupKind.DUMP or dump.flavor is not Flavor.MYSQL or dump.position:
        return None
    with suppress(NoObjectError, ObjectError, ColdObjectError):
        earlier = map(store.get, reversed(ids[: ids.index(dump.id)][-_EARLIER:]))
        clone = next((one for one in earlier if one.kind is BackupKind.CLONE), None)
        if clone is not None and (clone.archive, clone.history) == (dump.archive, dump.history):
            first, last = (_object_that_reaches(catalog, one) for one in (clone, dump))
            limit = max(_FEW_BINLOGS, dump.stored_bytes // _REPLAY_COST)
            if first is not None and last is not None and last.offset - first.offset <= limit:
                return clone
    return None


def _object_that_reaches(catalog: ArchiveCatalog, backup: Backup) -> ObjectMetadata | None:
    def is_later(state: LogState) -> bool:
        if state.metadata.reset_file != backup.history:
            return state.metadata.reset_file > backup.history
        return state.executed is not None and not has_reached(backup.at_least, state.executed)

    newest = catalog.newest()
    return newest and catalog.readable(max(1, catalog.bisect(is_later, 1, newest.last) - 1))


def _if_usable(examine: Callable[[], tuple[ListedBackup, _Chosen]], session: DbaSession) -> _Chosen | None:
    try:
        item, chosen = examine()
    except NoObjectError:  # pruned meanwhile
        return None
    except OperationError as error:
        if error.reason is Reason.INTERRUPTED:
            raise
        if isinstance(error, _UnfitCloneError):
            session.observer.note_once(f"A dump is used, because {error}.")
        return None
    return None if item.state in (BackupState.UNLOADABLE, BackupState.COLD) else chosen


def is_of_differing_server(backup: Backup, state: LogState) -> bool:
    """Return whether the server that was backed up differs from the source. Nothing tells since when it does."""
    return is_of_replica(backup, state) and find_doubt(state.metadata, _identity_key(backup)) is Doubt.DIFFERS


def is_of_replica(backup: Backup, state: LogState) -> bool:
    """Return whether a backup is known to be of another server than the source of `state`."""
    return bool(backup.server_name) and _identity_key(backup) != state.metadata.source.identity


def _identity_key(backup: Backup) -> str:
    name = backup.server_name
    identity = ServerIdentity(int(name), "") if backup.flavor is Flavor.MARIADB else ServerIdentity(0, name)
    return identity.key


def unusable(item: ListedBackup) -> OperationError:
    return OperationError(f"backup {item.id} cannot be used: {item.problem}", Reason.BACKUP)


def _likeliest_first(ids: list[str], goal: BackupGoal | None) -> list[str]:
    """Order ids from the newest to the oldest, but those that were taken well after the `goal` last."""
    end = len(ids) if goal is None or goal.time is None else bisect_left(ids, new_backup_id(goal.time)) + _LATER
    return [*reversed(ids[:end]), *reversed(ids[end:])]


def _loadable(store: BackupStore, backup_id: str, *, takes_clones: bool) -> Backup:
    try:
        backup, name = store.get(backup_id), f"backup {backup_id}"
    except ColdObjectError as error:
        raise ColdBackupError(backup_id, error) from error
    except ObjectError as error:
        raise unusable(ListedBackup(backup_id, None, BackupState.DAMAGED, str(error))) from error
    if backup.kind is BackupKind.CLONE and not takes_clones:
        raise OperationError(
            f"{name} is a clone, not an SQL dump. Choose a dump from `kingbus backup list`", Reason.BACKUP
        )
    if backup.kind is BackupKind.COMMAND:
        raise OperationError(
            f"{name} is not an SQL dump. Write it out with `kingbus backup fetch`, start a server on it with its own "
            "tool, and restore into that server",
            Reason.BACKUP,
        )
    return backup


def _as_input(store: BackupStore, backup: Backup, session: DbaSession, login: Login | None) -> SqlDump | StoredClone:
    if backup.kind is BackupKind.DUMP:
        return as_dump(store, backup)
    assert login is not None
    stored = StoredClone(store, backup, login)
    try:
        obstacle = clone_obstacle(stored, session)
    except KeysError:
        raise
    except ColdObjectError as error:
        raise ColdBackupError(backup.id, error) from error
    except ObjectError as error:
        raise _UnfitCloneError(f"backup {backup.id} cannot be used: {error}", Reason.BACKUP) from error
    if obstacle:
        raise _UnfitCloneError(f"backup {backup.id} cannot be cloned: {obstacle}", Reason.SETTINGS)
    return stored


def as_dump(store: BackupStore, backup: Backup) -> SqlDump:
    return SqlDump(
        backup.id,
        backup.bytes,
        backup.started,
        chunks=lambda: _sliced(_read(store.read(backup))),
        version=version_number(backup.server_version),
        fingerprints=partial(_read_fingerprints, store, backup),
        outline=lambda: _read(store.read_outline(backup)),
        parts=(lambda ranges: _read(store.read_ranges(backup, ranges))) if backup.outline_parts else None,
        backup=backup,
    )


def _sliced(parts: Iterator[bytes]) -> Iterator[bytes]:
    for part in parts:
        yield from (part[at : at + _SLICE] for at in range(0, len(part), _SLICE))


def _read(parts: Iterator[_Part]) -> Iterator[_Part]:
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
        raise
    except ObjectError as error:
        raise OperationError(
            f"{error}. Run this again with --backup and the id of an older one, or with --accept-differences to load "
            "this one without a comparison",
            Reason.BACKUP,
        ) from error
