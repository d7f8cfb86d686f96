"""Find the data that somebody else has added to a server since a restore loaded it."""

import re
import tempfile
from collections.abc import Collection, Iterator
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
from kingbus_node.dbserver.dba.databases import list_databases
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.fingerprints.model import ObjectName
from kingbus_node.jobs.copies.fill import Phase
from kingbus_node.jobs.copies.inventory import Inventory, list_objects
from kingbus_node.jobs.recovery.restore.record import RestoreJournal
from kingbus_node.jobs.recovery.restore.schema_changes import SchemaChange, schema_changes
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
        foreign = replace(inventory, databases=databases).find_foreign(session)
    if inventory.objects is None and not journal.spare:
        foreign = sorted({*foreign, *_unexplained_objects(restore, session, journal)})
    return foreign


def _unexplained_objects(restore: Restore, session: DbaSession, journal: RestoreJournal) -> set[TableName]:
    """Return the objects that the killed run's backup lacks, and that no statement since then names."""
    if (in_backup := _objects_of_backup(restore, journal.backup)) is None:
        return set()
    known = {(name.database.lower(), name.name.lower()) for name in in_backup}
    found = list_objects(session, list_databases(session))
    left = {name for name in found if (str(name.database).lower(), str(name.table).lower()) not in known}
    if left and journal.phase is not Phase.LOADING:
        for change in _changes_since_backup(restore, session, journal):
            text = change.text.replace("``", "`").lower()
            left = {name for name in left if not re.search(rf"(?<!\w){re.escape(str(name.table).lower())}(?!\w)", text)}
    return left


def _inventory_of_backup(restore: Restore, backup_id: str) -> Inventory | None:
    """Return the databases that a backup's fingerprints name; None if there are none to read."""
    names = _objects_of_backup(restore, backup_id)
    return None if names is None else Inventory(sorted({name.database for name in names}))


def _objects_of_backup(restore: Restore, backup_id: str) -> Collection[ObjectName] | None:
    store = BackupStore(restore.catalog.bucket, restore.catalog.keys)
    # The backup may have been deleted, be in cold storage, or be damaged.
    with suppress(NoObjectError, ColdObjectError, ObjectError):
        if is_backup_id(backup_id) and (fingerprints := store.read_fingerprints(store.get(backup_id))) is not None:
            return fingerprints.objects.keys()
    return None


def _created_databases(restore: Restore, session: DbaSession, journal: RestoreJournal) -> Iterator[str]:
    """Yield the databases that the source has created since the backup. A statement that cannot be parsed has none."""
    for change in _changes_since_backup(restore, session, journal):
        with suppress(NotUnderstoodError):
            tokens = change.tokens()
            if tokens.skip("CREATE", "OR", "REPLACE") and tokens.skip("DATABASE", "SCHEMA"):
                tokens.skip("IF", "NOT", "EXISTS")
                yield tokens.identifier()


def _changes_since_backup(restore: Restore, session: DbaSession, journal: RestoreJournal) -> Iterator[SchemaChange]:
    """Yield the statements that the killed run may have replayed. It may have had a later target than this one.

    So the log is read up to the archive's end, or if that is out of reach from the backup, up to this run's target. If
    no log can be built up to the archive's end, nothing is yielded.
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
                yield from schema_changes(reader, first, session.tick)
            return
