"""Find the data that somebody else has added to a server since a restore loaded it."""

import tempfile
from collections.abc import Iterator
from contextlib import closing, suppress
from dataclasses import replace
from pathlib import Path
from typing import Final

from kingbus_node.archive.backups import BackupStore, is_backup_id
from kingbus_node.archive.bucket import ColdObjectError, NoObjectError
from kingbus_node.archive.format import ObjectError
from kingbus_node.binlog.executed import executed_from_json
from kingbus_node.binlog.position import FilePosition
from kingbus_node.binlog.table_names import TableName
from kingbus_node.binlog.tokens import NotUnderstoodError
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.jobs.copies.fill import Phase
from kingbus_node.jobs.copies.inventory import Inventory
from kingbus_node.jobs.recovery.restore.record import RestoreJournal
from kingbus_node.jobs.recovery.restore.schema_changes import schema_changes
from kingbus_node.jobs.recovery.restore.served_log import Restore
from kingbus_node.jobs.recovery.restore.start import find_replay_start
from kingbus_node.jobs.recovery.restore.target import RestoreTarget
from kingbus_node.store.errors import RestoreError

_CACHE: Final = 256 << 20  # bytes of downloaded binlogs


def find_foreign_data(
    restore: Restore, session: DbaSession, journal: RestoreJournal, next_backup: str
) -> list[TableName]:
    """Return the objects that no run of the restore has created. Raises OperationError, ServerError and StoreError.

    A run stores an inventory of its objects on the server. Earlier releases stored none, so the databases of their
    backup stand in for it. `next_backup` is the one that this run would load.
    """
    inventory = Inventory.read(session) or _inventory_of_backup(restore, journal.backup)
    if inventory is None and journal.spare:  # a spare often outlasts its backup
        inventory = _inventory_of_backup(restore, next_backup)
    if inventory is None:
        # The backup is gone, is a file, or has no fingerprints. So nothing tells the restore's objects from others.
        return []
    foreign = inventory.find_foreign(session)
    if inventory.objects is None and journal.phase is not Phase.LOADING and set(foreign).difference(inventory.foreign):
        # An inventory without `objects` lists only databases, as when the run was killed during its replay. The server
        # has objects outside them that were not known to be foreign, but the replay may have created those databases.
        databases = [*inventory.databases, *_created_databases(restore, session, journal)]
        return replace(inventory, databases=databases).find_foreign(session)
    return foreign


def _inventory_of_backup(restore: Restore, backup_id: str) -> Inventory | None:
    """Return the databases that a backup's fingerprints name; None if there are none to read."""
    store = BackupStore(restore.catalog.bucket, restore.catalog.keys)
    # The backup may have been deleted, be in cold storage, or be damaged.
    with suppress(NoObjectError, ColdObjectError, ObjectError):
        if is_backup_id(backup_id) and (fingerprints := store.read_fingerprints(store.get(backup_id))) is not None:
            return Inventory(sorted({name.database for name in fingerprints.objects}))
    return None


def _created_databases(restore: Restore, session: DbaSession, journal: RestoreJournal) -> Iterator[str]:
    """Yield the databases that the source has created since the backup. The killed run may have had a later target.

    So the log is read up to the archive's end, or if that is out of reach from the backup, up to this run's target. If
    no log can be built up to the archive's end, nothing is yielded. A statement that cannot be parsed is passed over.
    """
    with (
        suppress(RestoreError),
        tempfile.TemporaryDirectory(prefix="kingbus-restore-") as directory,
        closing(Restore(restore.catalog, Path(directory) / "binlogs", _CACHE, RestoreTarget())) as whole,
    ):
        position = executed_from_json(session.dialect.flavor, journal.start)
        at = FilePosition.match(journal.position)
        for log in (whole, restore):  # a break may separate the backup from the archive's end
            try:
                first = find_replay_start(log, position, "the backup", journal.skipped, at).file.start_index
            except OperationError as error:
                # Unless the user has stopped the command, the error says that this log does not continue the backup.
                if error.reason is Reason.INTERRUPTED:
                    raise
                continue
            with log.open_reader() as reader:
                for change in schema_changes(reader, first, session.tick):
                    with suppress(NotUnderstoodError):
                        tokens = change.tokens()
                        if tokens.skip("CREATE", "OR", "REPLACE") and tokens.skip("DATABASE", "SCHEMA"):
                            tokens.skip("IF", "NOT", "EXISTS")
                            yield tokens.identifier()
            return
