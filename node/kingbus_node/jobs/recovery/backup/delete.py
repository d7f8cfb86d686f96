"""The job of ``kingbus backup delete``."""

from collections.abc import Callable
from dataclasses import dataclass

from kingbus_node.archive.backups import BackupStore
from kingbus_node.archive.usable_backups import ListedBackup
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.jobs.context import JobContext
from kingbus_node.jobs.recovery.backup.last_backups import find_objection, list_with_parts, lost_period
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import suggest


@dataclass(frozen=True, slots=True)
class Deletion:
    """A backup to delete, and the consequences."""

    id: str
    listed: ListedBackup | None  # None if it has no manifest: it is unfinished, or half deleted
    objection: str | None = None  # which --force overrides
    lost: tuple[float, float] | None = None  # the times that no other backup restores, in Unix seconds


def delete_backup(context: JobContext, backup_id: str, show: Callable[[Deletion], None], *, force: bool) -> Deletion:
    """Delete one backup after `show` and a question. Raises OperationError, ConfigError, StoreError and OSError."""
    deletion = _plan(context, backup_id, force=force)
    show(deletion)
    if context.dry_run:
        return deletion
    if not context.confirm(f"Delete backup {backup_id}?"):
        raise OperationError(
            f"backup {backup_id} was not deleted",
            Reason.NOT_CONFIRMED,
            advice="To delete it without a question, add --yes",
        )
    deletion = _plan(context, backup_id, force=force)  # another backup may have been deleted during the question
    catalog = context.open_archive()
    BackupStore(catalog.bucket, catalog.keys).delete(backup_id)
    return deletion


def _plan(context: JobContext, backup_id: str, *, force: bool) -> Deletion:
    """Return what the deletion would mean. Refuse an unknown id, and without `force` a backup that is needed."""
    catalog = context.open_archive()
    listed, parts = list_with_parts(catalog)
    item = next((item for item in listed if item.id == backup_id), None)
    if item is None:
        if backup_id not in parts:
            raise OperationError(
                f"there is no backup {backup_id} in {catalog.bucket.url}",
                Reason.BACKUP,
                advice=Message("see ", suggest("backup list")),
            )
        return Deletion(backup_id, None)
    objection = find_objection(catalog, item, listed)
    if objection is not None and not force:
        raise OperationError(
            f"backup {backup_id} was not deleted, because {objection}",
            Reason.BACKUP,
            advice=Message("See ", suggest("backup list"), ". To delete it anyway, add --force"),
        )
    return Deletion(backup_id, item, objection, lost_period(item, listed))
