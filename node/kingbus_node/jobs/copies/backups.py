"""Finds the newest dump in the archive that a command can load."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from typing import Final, TypeVar

from kingbus_node.archive.backups import Backup, BackupKind, BackupStore
from kingbus_node.archive.catalog import ArchiveCatalog
from kingbus_node.archive.format import KeysError, ObjectError
from kingbus_node.archive.usable_backups import BackupState, ListedBackup, list_backups
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.dialect import version_number
from kingbus_node.dbserver.fingerprints.model import Fingerprints
from kingbus_node.jobs.copies.accounts import check_series
from kingbus_node.jobs.copies.fill import SqlDump

_SHOWN: Final = 3
_SLICE: Final = 1 << 20  # bytes. Several stages of a load each keep a copy of a chunk
_Start = TypeVar("_Start")
_Part = TypeVar("_Part")


def choose_backup(
    catalog: ArchiveCatalog,
    session: DbaSession,
    wanted: str | None,
    find_start: Callable[[ListedBackup, Backup], _Start],
    if_none: str,
) -> tuple[SqlDump, _Start]:
    """Return the backup with the id `wanted`, or else the newest for which `find_start` raises no OperationError, and
    that function's result. Raises OperationError, with the message `if_none` if no backup fits, and StoreError.
    """
    problems = []
    # One that has failed its verification is the last resort.
    newest_first = list_backups(catalog)[::-1]
    for item in sorted(newest_first, key=lambda item: item.state is BackupState.UNLOADABLE):
        if wanted in (None, item.id):
            try:
                backup = _loadable(item)
                check_series(session, f"backup {item.id}", version_number(backup.server_version), Reason.BACKUP)
                return as_dump(BackupStore(catalog.bucket, catalog.keys), backup), find_start(item, backup)
            except OperationError as error:
                if wanted is not None:
                    raise
                problems.append(str(error))
    if wanted is not None:
        raise OperationError(f"there is no backup {wanted}: see `kingbus backup list`", Reason.BACKUP)
    raise OperationError(if_none + "".join(f"\n  {problem}" for problem in problems[:_SHOWN]), Reason.BACKUP)


def unusable(item: ListedBackup) -> OperationError:
    return OperationError(f"backup {item.id} cannot be used: {item.problem}", Reason.BACKUP)


def _loadable(item: ListedBackup) -> Backup:
    backup, name = item.backup, f"backup {item.id}"
    if backup is None:
        raise unusable(item)
    if backup.kind is not BackupKind.DUMP:
        raise OperationError(
            f"{name} is not an SQL dump. Write it out with `kingbus backup fetch`, start a server on it with its own "
            "tool, and restore into that server",
            Reason.BACKUP,
        )
    return backup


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
    )


def _sliced(parts: Iterator[bytes]) -> Iterator[bytes]:
    for part in parts:
        yield from (part[at : at + _SLICE] for at in range(0, len(part), _SLICE))


def _read(parts: Iterator[_Part]) -> Iterator[_Part]:
    try:
        yield from parts
    except KeysError:
        raise
    except ObjectError as error:  # only reading finds this, so the next run would choose the same backup
        raise OperationError(
            f"{error}. Run this again with --backup and the id of an older one from `kingbus backup list`",
            Reason.BACKUP,
        ) from error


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
