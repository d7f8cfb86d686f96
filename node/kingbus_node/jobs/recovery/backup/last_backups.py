"""Decides whether the other backups can take the place of one that is to be deleted."""

from collections.abc import Mapping, Sequence
from dataclasses import replace

from kingbus_node.archive.backups import BackupKind, BackupStore, StoredParts
from kingbus_node.archive.catalog import ArchiveCatalog
from kingbus_node.archive.usable_backups import BackupState, ListedBackup, list_backups


def list_with_parts(catalog: ArchiveCatalog) -> tuple[list[ListedBackup], Mapping[str, StoredParts]]:
    """Return the backups and the stored parts. Every part of a usable backup is counted, because others are deleted in
    its favour. Raises StoreError and OSError.
    """
    listed = list_backups(catalog)
    parts = BackupStore(catalog.bucket, catalog.keys).stored_parts()
    return [_with_all_parts(item, parts) for item in listed], parts


def _with_all_parts(item: ListedBackup, parts: Mapping[str, StoredParts]) -> ListedBackup:
    """Return the backup, as damaged if it seemed usable but the store has fewer parts than its manifest lists."""
    if item.state is not BackupState.USABLE:
        return item
    is_whole = item.backup is not None and item.id in parts and parts[item.id].number >= item.backup.objects
    return item if is_whole else replace(item, state=BackupState.DAMAGED)


def find_objection(catalog: ArchiveCatalog, item: ListedBackup, listed: Sequence[ListedBackup]) -> str | None:
    """Return the reason to keep a backup, as a clause that can follow "because"; None if it can be deleted."""
    if item.backup is None:
        return f"its manifest cannot be read, so it may still be needed: {item.problem}"
    # A bucket can hold several archives. Ours has a part for each cluster that has written to it.
    if all(part.name != item.backup.archive for part in catalog.parts):
        return f"it belongs to the archive {item.backup.archive}, whose cluster may need it"
    others = [other for other in listed if other.id != item.id and other.state is BackupState.USABLE]
    if not others:
        return "no other backup is usable"
    if item.state is not BackupState.USABLE:
        # It restores nothing, and another backup does.
        return None
    # The kinds of those backups whose binlogs reach at least as far as this one's.
    kinds = {other.backup.kind for other in others if other.backup and _last_entry(other) >= _last_entry(item)}
    if not kinds:
        return "no other backup can restore the newest data"
    if item.backup.kind is BackupKind.DUMP and BackupKind.DUMP not in kinds:
        return "it is the last usable dump. Only a dump fits another server version, and clones are verified against it"
    return None


def lost_period(item: ListedBackup, listed: Sequence[ListedBackup]) -> tuple[float, float] | None:
    """Return the first and the last time that no backup but this one can restore, in Unix seconds."""
    if item.restorable is None:
        return None
    since, until = item.restorable
    others = (other for other in listed if other.id != item.id and _last_entry(other) == _last_entry(item))
    starts = [other.restorable[0] for other in others if other.restorable is not None]
    if not starts:
        return since, until
    # The others restore everything from the earliest of their starts, so only the time before that is lost.
    return (since, min(starts)) if since < min(starts) else None


def _last_entry(item: ListedBackup) -> int:
    """Return the last log entry up to which the binlogs after a backup are unbroken; 0 if none roll it forward."""
    return 0 if item.range is None else item.range.until.state.index
