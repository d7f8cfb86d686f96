"""Reads every backup for ``kingbus archive verify``, and reports the times that can be restored from them."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator

from kingbus_node.archive.backups import BackupStore
from kingbus_node.archive.bucket import ColdObjectError
from kingbus_node.archive.catalog import ArchiveCatalog
from kingbus_node.archive.format import ObjectError
from kingbus_node.archive.usable_backups import BackupState, list_backups
from kingbus_node.archive.verify import Verification, format_time


def verify_backups(catalog: ArchiveCatalog, check: Verification) -> Iterator[str]:
    """Yield a line for each backup, and add to the counts of `check`, which has run. A backup that has only outlived
    its binlogs is no problem. Raises BucketError.
    """
    store = BackupStore(catalog.bucket, catalog.keys)
    for item in list_backups(catalog, check.ranges):
        damage = item.problem if item.state is BackupState.DAMAGED else ""
        try:
            if item.backup is not None and item.state not in (BackupState.DAMAGED, BackupState.OTHER_ARCHIVE):
                deque(store.read(item.backup), maxlen=0)
                deque(store.read_outline(item.backup), maxlen=0)
                store.read_fingerprints(item.backup)
        except ColdObjectError as error:
            check.cold += 1
            yield f"Not checked: backup {item.id}: {error}"
            continue
        except ObjectError as error:
            if item.id not in store.ids():
                continue  # pruned meanwhile
            damage = str(error)
        if damage:
            check.problems += 1
            yield f"Problem: backup {item.id} is damaged: {damage}"
        elif item.state is BackupState.UNLOADABLE:
            yield f"Backup {item.id} is intact, but failed its last verification: {item.problem}"
        elif item.restorable is None:
            yield f"Backup {item.id} cannot be rolled forward: {item.problem}"
        else:
            since, until = (format_time(round(1000 * at)) for at in item.restorable)
            yield f"Backup {item.id} restores any time from {since} to {until}"
