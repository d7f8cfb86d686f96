"""The job of ``kingbus backup prune``."""

import time
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from kingbus_node.archive.backups import BackupKind, BackupStore, StoredParts
from kingbus_node.archive.catalog import ArchiveCatalog
from kingbus_node.archive.usable_backups import BackupState, ListedBackup
from kingbus_node.archive.verification_records import outdated_records
from kingbus_node.jobs.context import JobContext
from kingbus_node.jobs.copies.clauses import as_clause
from kingbus_node.jobs.recovery.backup.expiry import Expiry, expire_binlogs
from kingbus_node.jobs.recovery.backup.last_backups import find_objection, list_with_parts
from kingbus_node.util.problems import Message, Text
from kingbus_node.util.suggestions import suggest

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

    def to_json(self) -> dict[str, object]:
        """Return the fields of ``-o json``."""
        fields: dict[str, object] = {
            "deleted": list(self.deleted),
            "deleted_unfinished": list(self.deleted_unfinished),
            "kept": self.kept,
            "usable": self.usable,
        }
        if self.binlogs is not None:
            fields["binlogs"] = self.binlogs.to_json()
        return fields


def prune_backups(context: JobContext, keep: int, deleted: Callable[[str], None], *, binlogs: bool) -> PruneResult:
    """Delete all but `keep` backups, what killed runs have left, and with `binlogs` those that nothing needs then.
    `deleted` gets a phrase for each backup as it goes. Raises OperationError, ConfigError, StoreError and OSError.
    """
    catalog = context.open_archive()
    store = BackupStore(catalog.bucket, catalog.keys)
    listed, parts = list_with_parts(catalog)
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
    expiry = None
    if binlogs:
        expiry = expire_binlogs(context, catalog, kept, unfinished, _advice(catalog, kept, keep))
    usable = sum(item.state is BackupState.USABLE for item in kept)
    return PruneResult(surplus, abandoned, len(kept), usable, expiry)


def _advice(catalog: ArchiveCatalog, kept: Sequence[ListedBackup], keep: int) -> dict[str, Text]:
    """Explain, by id, the backups that can hold older binlogs than the newest `keep` usable ones do."""
    usable = [item for item in kept if item.state is BackupState.USABLE]
    beyond_keep = {item.id for item in usable[:-keep]}.difference(_last_of_each_day(usable)[-keep:])
    advice: dict[str, Text] = {}
    for item in kept:
        text: Text
        # Beyond `keep` backups and days, `surplus_backups` spares a usable one only if it is the newest of its kind.
        if item.id in beyond_keep and item.backup is not None:
            kind = item.backup.kind
            text = f"It is the newest usable {kind} backup, so it stays until you take another {kind} backup."
        elif item.state not in (BackupState.USABLE, BackupState.AHEAD):
            text = Message("It is not usable: ", as_clause(item.problem) or item.state, ".")
        else:  # one of the newest `keep`, or one so new that the archive has yet to reach it (AHEAD)
            continue
        # Suggest the deletion only if it would be accepted without --force.
        if find_objection(catalog, item, kept) is None:
            delete = suggest("backup delete", item.id)
            advice[item.id] = Message(text, " If you do not need it, run ", delete, ", and prune again.")
        else:
            advice[item.id] = text
    return advice


def surplus_backups(listed: Sequence[ListedBackup], keep: int) -> list[ListedBackup]:
    """Return the backups to delete, from a list that is oldest first.

    The newest `keep` usable ones stay, or if there are fewer, the newest without binlogs as well. Others do not count:
    one that is ahead may be of another server, and never become usable. The newest usable one of each kind stays too,
    because a clone is the fastest, and a dump fits any server. So does that of each of the last `keep` days that have
    any, or a few backups by hand would delete the week. If none is usable, nothing is deleted. Backups of other
    archives, and those whose manifest cannot be read, are not ours to judge: the key may just be missing here.
    """
    own = [item for item in listed if item.backup is not None and item.state is not BackupState.OTHER_ARCHIVE]
    usable = [item for item in own if item.state is BackupState.USABLE]
    if not usable:
        return []
    without_binlogs = [item for item in own if item.state is BackupState.NO_BINLOGS]
    oldest_kept = min(item.id for item in [*without_binlogs, *usable][-keep:])
    newest: dict[BackupKind, str] = {item.backup.kind: item.id for item in usable if item.backup is not None}
    spared = {*newest.values(), *_last_of_each_day(usable)[-keep:]}
    return [item for item in own if item.id < oldest_kept and item.id not in spared]


def _last_of_each_day(backups: Sequence[ListedBackup]) -> list[str]:
    """Return their ids, oldest first. An id begins with its day in UTC."""
    return [*{item.id.partition("T")[0]: item.id for item in backups}.values()]


def abandoned_backups(parts: Mapping[str, StoredParts], finished: Collection[str], now: float) -> list[str]:
    """Return the ids of the parts that killed runs left. List `parts` before `finished`, the ids of the manifests."""
    return sorted(key for key, item in parts.items() if key not in finished and now - item.modified > ABANDONED_AFTER)
