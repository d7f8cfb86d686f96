"""Chooses the dump that ``restore --into`` loads: from the archive, or a file."""

from __future__ import annotations

from collections.abc import Collection
from pathlib import Path

from kingbus_node.archive.backups import Backup, is_backup_id
from kingbus_node.archive.usable_backups import ListedBackup, covers
from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.binlog.position import FilePosition
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.provision.accounts import check_series
from kingbus_node.provision.backups import choose_backup, unusable
from kingbus_node.provision.dump_file import DumpFile
from kingbus_node.provision.fill import SqlDump
from kingbus_node.restore.served_log import Restore
from kingbus_node.restore.start import ReplayStart, find_replay_start, has_passed


def choose_dump(
    restore: Restore, session: DbaSession, wanted: str | None, skipped: Collection[str]
) -> tuple[SqlDump, ReplayStart]:
    """Return the `wanted` backup, or the newest dump that has none of the `skipped` GTIDs and leads to the target, and
    the start of its replay. Raises OperationError and StoreError.
    """
    if wanted is not None and not is_backup_id(wanted):
        if restore.state.metadata.by_position:
            raise OperationError(
                f"the source had no GTIDs at the target, so nothing proves that {wanted} is of the archive's history. "
                "Use a backup that `kingbus backup create` took",
                Reason.BACKUP,
            )
        file = DumpFile.inspect(Path(wanted), session.dialect.flavor, session.tick)
        if () < file.version < (8,):  # an older server may well load a later one's file
            check_series(session, wanted, file.version, Reason.BACKUP)
        dump = SqlDump(file.path.name, file.size, None, file.chunks, file.version)
        return dump, _start(restore, file.gtids, wanted, skipped)

    def find_start(item: ListedBackup, backup: Backup) -> ReplayStart:
        if item.range is None:
            raise unusable(item)
        if backup.anchor is None and restore.state.metadata.by_position:
            raise OperationError(
                f"backup {item.id} has only GTIDs, and the source had none at the target", Reason.BACKUP
            )
        if item.range[0].state.metadata.reset_file < restore.state.metadata.reset_file:
            raise OperationError(
                f"backup {item.id} is from before a reset of the log, and the target is after it. A time that both "
                "histories have means the later one: for the earlier, give a GTID or a position",
                Reason.BACKUP,
            )
        if not covers(item, restore.state):
            raise OperationError(
                f"backup {item.id} is newer than the target, or the binlogs between them have a break", Reason.BACKUP
            )
        return _start(restore, backup.at_most, f"backup {item.id}", skipped, FilePosition.match(backup.position))

    if_none = f"{session.address} is empty, and the archive has no backup from which the target can be reached"
    if not restore.state.metadata.by_position:
        if_none += ". Name a dump with --backup FILE, or if the binlogs go back to an empty source, use --backup none"
    return choose_backup(restore.catalog, session, wanted, find_start, if_none)


def _start(
    restore: Restore, gtids: ExecutedSet, name: str, skipped: Collection[str], at: FilePosition | None = None
) -> ReplayStart:
    start = find_replay_start(restore, gtids, name, skipped, at)
    for gtid in skipped:
        if has_passed(restore, start.position, gtid):
            raise OperationError(
                f"{name} already has {gtid}, so it cannot be left out. Use an older backup", Reason.SKIP
            )
    return start
