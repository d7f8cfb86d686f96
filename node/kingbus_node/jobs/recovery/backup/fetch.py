"""The job of ``kingbus backup fetch``."""

from __future__ import annotations

from collections.abc import Iterator

from kingbus_node.archive.backups import BackupKind, BackupStore
from kingbus_node.archive.format import Keys
from kingbus_node.archive.patient_bucket import PatientBucket
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.jobs.context import JobContext


def fetch_backup(context: JobContext, backup_id: str) -> Iterator[bytes]:
    """Return a backup's bytes. This and the reading raise OperationError, ConfigError, StoreError and OSError."""
    settings = context.archive_config.archive  # no catalog: a backup is of use even if the binlogs are unreadable
    if settings.url is None:
        raise OperationError("archive.url is not set in this configuration", Reason.BACKUP)
    store = BackupStore(PatientBucket(settings), Keys.read(settings.encryption.key_file))
    backup = store.get(backup_id)
    if backup.kind is BackupKind.CLONE:
        raise OperationError(
            f"backup {backup_id} is a clone, which no other tool can read. Use `kingbus restore --into`", Reason.BACKUP
        )
    return store.read(backup)
