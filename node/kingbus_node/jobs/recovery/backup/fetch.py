"""The job of ``kingbus backup fetch``."""

from collections.abc import Iterator
from itertools import islice

from kingbus_node.archive.backups import BackupKind, BackupStore, part_names
from kingbus_node.archive.bucket import ColdObjectError
from kingbus_node.archive.cold import ThawNeededError, find_cold
from kingbus_node.archive.format import Keys
from kingbus_node.archive.patient_bucket import PatientBucket
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.jobs.context import JobContext
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import suggest


def fetch_backup(context: JobContext, backup_id: str) -> Iterator[bytes]:
    """Return a backup's bytes. This and the reading raise OperationError, ConfigError, StoreError and OSError."""
    settings = context.archive_config.archive  # no catalog: a backup is of use even if the binlogs are unreadable
    if settings.url is None:
        raise OperationError("archive.url is not set in this configuration", Reason.BACKUP)
    bucket = PatientBucket(settings)
    store = BackupStore(bucket, Keys.read(settings.encryption.key_file))
    try:
        backup = store.get(backup_id)
    except ColdObjectError as error:  # the manifest is cold, so only a listing can name the parts
        raise ThawNeededError(bucket.url, [*find_cold(bucket, store.listed_parts(backup_id)), error.name]) from error
    if backup.kind is BackupKind.CLONE:
        raise OperationError(
            f"backup {backup_id} is a clone, which no other tool can read",
            Reason.BACKUP,
            advice=Message("Use ", suggest("restore --into", "HOST:PORT", "--backup", backup_id)),
        )
    # Name all parts in cold storage, such as S3 Glacier, before any output, so that one thaw is enough.
    if cold := find_cold(bucket, islice(part_names(backup), backup.parts)):
        raise ThawNeededError(bucket.url, cold)
    return store.read(backup)
