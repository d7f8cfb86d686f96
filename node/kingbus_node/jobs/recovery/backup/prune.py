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

    The newest `keep` usable ones stay, or if there are fewer, the newest without binlogs as well. Others do not count:
    one that is ahead may be of another server, and never become usable. The newest usable one of each kind stays too,
    because only a dump can be loaded by ``kingbus restore``. If none is usable, nothing is deleted. Backups of other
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
