"""The job of ``kingbus backup prune``."""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final

from kingbus_node.archive.backups import BackupKind, BackupStore, StoredParts
from kingbus_node.archive.usable_backups import BackupState, ListedBackup, list_backups
from kingbus_node.archive.verification_records import outdated_records
from kingbus_node.jobs.context import JobContext
from kingbus_node.jobs.recovery.backup.expiry import Expiry, expire_binlogs

ABANDONED_AFTER: Final = 86_400.0
"""Seconds without a new part, after which a backup without a manifest counts as killed. A run that was only slow
notices the loss before it writes its manifest.
"""


@dataclass(frozen=True, slots=True)
class PruneResult:
    """The ids that were deleted, or in a dry run would be, and the numbers of backups that stay."""

    deleted: Sequence[str]
    deleted_unfinished: Sequence[str]
    kept: int
    usable: int
    binlogs: Expiry | None  # if their expiry was requested


def prune_backups(context: JobContext, keep: int, deleted: Callable[[str], None], *, binlogs: bool) -> PruneResult:
    """Delete all but `keep` backups, what killed runs have left, and with `binlogs` those that nothing needs then.
    `deleted` gets a phrase for each backup as it goes. Raises OperationError, ConfigError, StoreError and OSError.
    """
    catalog = context.open_archive()
    store, listed = BackupStore(catalog.bucket, catalog.keys), list_backups(catalog)
    parts = store.stored_parts()
    listed = [_with_all_parts(item, parts) for item in listed]
    surplus = [item.id for item in surplus_backups(listed, keep)]
    abandoned = abandoned_backups(parts, store.ids(), time.time())
    for what, ids in (("backup", surplus), ("the unfinished backup", abandoned)):
        for backup_id in ids:
            if not context.dry_run:
                store.delete(backup_id)
            deleted(f"{what} {backup_id}")
    if not context.dry_run:
        for record in outdated_records(store.verifications(), store.ids()):
            store.delete_verification(record.id)
    kept = [item for item in listed if item.id not in surplus]
    unfinished = parts.keys() - {*abandoned, *(item.id for item in listed)}
    expiry = expire_binlogs(context, catalog, kept, unfinished) if binlogs else None
    return PruneResult(surplus, abandoned, len(kept), sum(item.state is BackupState.USABLE for item in kept), expiry)


def _with_all_parts(item: ListedBackup, parts: Mapping[str, StoredParts]) -> ListedBackup:
    """Count every part of a usable backup, because others are deleted in its favour."""
    is_whole = item.backup is not None and item.id in parts and parts[item.id].number >= item.backup.objects
    return item if is_whole or item.state is not BackupState.USABLE else replace(item, state=BackupState.DAMAGED)


def surplus_backups(listed: Sequence[ListedBackup], keep: int) -> list[ListedBackup]:
    """Return the backups to delete, from a list that is oldest first.

    The newest `keep` usable ones stay, or if there are fewer, the newest without binlogs as well. Others do not count:
    one that is ahead may be of another server, and never become usable. The newest usable one of each kind stays too,
    because a clone is the fastest, and a dump fits any server. If none is usable, nothing is deleted. Backups of other
    archives, and those whose manifest cannot be read, are not ours to judge: the key may just be missing here.
    """
    own = [item for item in listed if item.backup is not None and item.state is not BackupState.OTHER_ARCHIVE]
    usable = [item for item in own if item.state is BackupState.USABLE]
    if not usable:
        return []
    without_binlogs = [item for item in own if item.state is BackupState.NO_BINLOGS]
    oldest_kept = min(item.id for item in [*without_binlogs, *usable][-keep:])
    newest: dict[BackupKind, str] = {item.backup.kind: item.id for item in usable if item.backup is not None}
    return [item for item in own if item.id < oldest_kept and item.id not in newest.values()]


def abandoned_backups(parts: Mapping[str, StoredParts], finished: Collection[str], now: float) -> list[str]:
    """Return the ids of the parts that killed runs left. List `parts` before `finished`, the ids of the manifests."""
    return sorted(key for key, item in parts.items() if key not in finished and now - item.modified > ABANDONED_AFTER)
