"""Chooses the backups to delete."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import Final

from kingbus_node.archive.backups import BackupKind, StoredParts
from kingbus_node.archive.usable_backups import BackupState, ListedBackup

ABANDONED_AFTER: Final = 86_400.0
"""Seconds without a new part, after which a backup without a manifest counts as killed. A run that was only slow
notices the loss before it writes its manifest.
"""


def surplus_backups(listed: Sequence[ListedBackup], keep: int) -> list[ListedBackup]:
    """Return the backups to delete, from a list that is oldest first.

    The newest `keep` stay, not counting those that can never be rolled forward. So does the newest usable one of each
    kind, because only a dump can be loaded by ``kingbus restore``. If none is usable, nothing is deleted. Backups of
    other archives, and those whose manifest cannot be read, are not ours to judge: the key may just be missing here.
    """
    own = [item for item in listed if item.backup is not None and item.state is not BackupState.OTHER_ARCHIVE]
    usable = [item for item in own if item.state is BackupState.USABLE]
    if not usable:
        return []
    good = [item for item in own if item.state not in (BackupState.DAMAGED, BackupState.DIVERGED)]
    newest: dict[BackupKind, str] = {item.backup.kind: item.id for item in usable if item.backup is not None}
    oldest_kept = good[-keep:][0].id
    return [item for item in own if item.id < oldest_kept and item.id not in newest.values()]


def abandoned_backups(parts: Mapping[str, StoredParts], finished: Collection[str], now: float) -> list[str]:
    """Return the ids of the parts that killed runs left. List `parts` before `finished`, the ids of the manifests."""
    return sorted(key for key, item in parts.items() if key not in finished and now - item.modified > ABANDONED_AFTER)
