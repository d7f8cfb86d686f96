"""Chooses the dump that ``restore --into`` loads: from the archive, or a file."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from kingbus_node.archive.backups import Backup, BackupKind, BackupStore, is_backup_id
from kingbus_node.archive.format import KeysError, ObjectError
from kingbus_node.archive.usable_backups import ListedBackup, covers, list_backups
from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.provision.dump_file import DumpFile
from kingbus_node.provision.errors import ProvisionError, Reason
from kingbus_node.provision.session import Session
from kingbus_node.restore.server import Restore
from kingbus_node.restore.start import Start, find_replay_start, has_passed
from kingbus_node.source.checks import version_number

_SHOWN = 3


@dataclass(frozen=True, slots=True)
class Dump:
    """A dump from which the target can be reached. `name` is its id or its file's name."""

    name: str
    start: Start
    size: int
    taken: float | None  # Unix seconds
    chunks: Callable[[], Iterator[bytes]]


def choose_dump(
    restore: Restore, session: Session, wanted: str | None, skipped: Collection[str], tick: Callable[[], None]
) -> Dump:
    """Return the `wanted` backup, or the newest dump that has none of the `skipped` GTIDs and leads to the target.
    Raises ProvisionError and StoreError.
    """
    if wanted is not None and not is_backup_id(wanted):
        file = DumpFile.inspect(Path(wanted), session.flavor, tick)
        return Dump(file.path.name, _start(restore, file.gtids, wanted, skipped), file.size, None, file.chunks)
    problems = []
    for item in reversed(list_backups(restore.catalog)):
        if wanted in (None, item.id):
            try:
                return _stored(restore, session, item, skipped)
            except ProvisionError as error:
                if wanted is not None:
                    raise
                problems.append(str(error))
    if wanted is not None:
        raise ProvisionError(f"there is no backup {wanted}: see `kingbus backup list`", Reason.BACKUP)
    details = "".join(f"\n  {problem}" for problem in problems[:_SHOWN])
    raise ProvisionError(
        f"{session.address} is empty, and the archive has no backup from which the target can be reached. Name a dump "
        f"with --backup FILE, or if the binlogs go back to an empty source, use --backup none{details}",
        Reason.BACKUP,
    )


def _stored(restore: Restore, session: Session, item: ListedBackup, skipped: Collection[str]) -> Dump:
    backup, name = item.backup, f"backup {item.id}"
    if backup is None or item.range is None:
        raise ProvisionError(f"{name} cannot be used: {item.problem}", Reason.BACKUP)
    if backup.kind is not BackupKind.DUMP:
        raise ProvisionError(
            f"{name} is not an SQL dump. Write it out with `kingbus backup fetch`, start a server on it with its own "
            "tool, and restore into that server",
            Reason.BACKUP,
        )
    if not covers(item, restore.state):
        raise ProvisionError(
            f"{name} is newer than the target, or the binlogs between them have a break", Reason.BACKUP
        )
    if session.version[:2] < version_number(backup.server_version)[:2]:
        raise ProvisionError(
            f"{name} is from version {backup.server_version}: use a server that is not older", Reason.BACKUP
        )
    chunks = partial(_read, restore, backup)
    return Dump(backup.id, _start(restore, backup.at_most, name, skipped), backup.bytes, backup.started, chunks)


def _read(restore: Restore, backup: Backup) -> Iterator[bytes]:
    try:
        yield from BackupStore(restore.catalog.bucket, restore.catalog.keys).read(backup)
    except KeysError:
        raise
    except ObjectError as error:  # only reading finds this, so the next run would choose the same backup
        raise ProvisionError(
            f"{error}. Run this again with --backup and the id of an older one from `kingbus backup list`",
            Reason.BACKUP,
        ) from error


def _start(restore: Restore, gtids: ExecutedSet, name: str, skipped: Collection[str]) -> Start:
    start = find_replay_start(restore, gtids, name, skipped)
    for gtid in skipped:
        if has_passed(restore, start.position, gtid):
            raise ProvisionError(
                f"{name} already has {gtid}, so it cannot be left out. Use an older backup", Reason.SKIP
            )
    return start
