"""Chooses what ``backup verify`` proves: the backup to load, and the one to whose position it is replayed."""

import time
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from kingbus_node.archive.backups import Backup, BackupKind, BackupStore
from kingbus_node.archive.catalog import ArchiveCatalog
from kingbus_node.archive.usable_backups import BackupState, ListedBackup, covers, list_backups, position_of
from kingbus_node.archive.verification_records import VerificationOutcome
from kingbus_node.archive.verify import Range
from kingbus_node.dbserver.comparison.compare import compare
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.jobs.recovery.restore.served_log import Restore
from kingbus_node.jobs.recovery.restore.target import RestoreTarget
from kingbus_node.source.abandoned import with_abandoned
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import suggest
from kingbus_node.util.waiting import polling

# UNLOADABLE means that a backup's last verification could not load it. Only another verification clears that state.
_TO_TRY: Final = (BackupState.USABLE, BackupState.UNLOADABLE)
# A chain needs two dumps. A third is listed because the backup of a replica that lags may be behind the previous one.
_ENOUGH: Final = 3
_POLL_INTERVAL: Final = 1.0


class BackupChain(NamedTuple):
    """A backup and a later dump, or one backup twice, and the log up to the second. The receiver closes `restore`."""

    first: Backup
    last: Backup
    restore: Restore

    @property
    def is_single(self) -> bool:
        return self.first.id == self.last.id


class _Candidate(NamedTuple):
    """A backup that can be loaded, with the unbroken `binlogs` that follow it."""

    backup: Backup
    binlogs: Range
    listed: ListedBackup

    @property
    def end(self) -> int:
        """The last entry of its binlogs."""
        return self.binlogs.until.state.index

    @property
    def is_verified(self) -> bool:
        """Whether the last verification that loaded it, or compared with it, has found all equal."""
        return any(record.outcome is VerificationOutcome.VERIFIED for record in self.listed.verifications[-1:])


def await_backups(
    catalog: ArchiveCatalog, timeout: float, wait: Callable[[float], None], wanted: str | None = None
) -> list[ListedBackup]:
    """List the backups among which `choose_chain` finds its two, oldest first. Raises StoreError.

    If the archive still lacks transactions of the newest one, wait for their upload, but only until that backup is
    `timeout` seconds old. `wait` takes seconds. `wanted` is the id of the backup that the user has named, if any.
    """
    listed: list[ListedBackup] = []
    for _ in polling(timeout, _POLL_INTERVAL, wait):
        listed = _list_enough(catalog, wanted)
        # A backup is ahead if it has transactions that are not archived yet, as is normal just after it was taken.
        if not listed or listed[-1].state is not BackupState.AHEAD:
            break
        # `backup` is None only if its manifest cannot be read.
        newest = listed[-1].backup
        if newest is None or time.time() > newest.finished + timeout:
            break
    return listed


def _list_enough(catalog: ArchiveCatalog, wanted: str | None) -> list[ListedBackup]:
    """List the newest backups, or those from `wanted` on, until there are `_ENOUGH` dumps with fingerprints.

    Ids sort by time. Fingerprints are the checksums of a dump's tables, with which a restored server is compared.
    """
    ids = [key for key in BackupStore(catalog.bucket, catalog.keys).ids() if key >= (wanted or "")]
    count = _ENOUGH
    while True:
        listed = list_backups(catalog, ids=ids[-count:] if wanted is None else ids[:count])
        dumps = [item for item in listed if item.state in _TO_TRY and item.backup and item.backup.has_fingerprints]
        if len(dumps) >= _ENOUGH or count >= len(ids):
            return listed
        count *= 2


def choose_chain(
    catalog: ArchiveCatalog,
    listed: Sequence[ListedBackup],
    wanted: str | None,
    open_restore: Callable[[RestoreTarget], Restore],
) -> BackupChain:
    """Return the chain that ends at the newest dump with fingerprints, or that begins with the backup `wanted`. A
    backup stands alone if the binlogs connect it with no such dump. So does a clone that is newer than that dump, once
    the dump has been verified. Raises OperationError and StoreError.
    """

    def restore_to(dump: _Candidate) -> Restore:
        return open_restore(RestoreTarget(position=position_of(catalog, dump.backup, dump.binlogs)))

    loadable = _loadable(listed)
    firsts = [one for one in loadable if wanted in (None, one.backup.id)]  # those with which a chain may begin
    if not firsts:
        raise _nothing_to_verify(listed, wanted)
    if wanted is None:
        last = _newest_to_verify(loadable)
        alone = last  # what is verified by itself if there is no chain
    else:
        # The named backup is replayed up to the next dump. If none follows it, it is verified by itself.
        (alone,) = firsts
        last = _next_dump(alone, loadable) or alone
    restore = restore_to(last)
    if last.backup.kind is BackupKind.CLONE:  # it has nothing that an earlier backup could be compared with
        return BackupChain(last.backup, last.backup, restore)
    first = _newest_leading_to(last, firsts, restore)
    if first is not None:
        return BackupChain(first.backup, last.backup, restore)
    # No backup leads to `last`. If that is the dump after a named backup, the log must end at the named one instead.
    if alone is not last:
        restore.close()
        restore = restore_to(alone)
    return BackupChain(alone.backup, alone.backup, restore)


def _loadable(listed: Sequence[ListedBackup]) -> list[_Candidate]:
    """Return the dumps and clones that the archived binlogs continue, oldest first.

    An item has no `backup` if its manifest is unreadable, and no `range` if no binlogs follow it. A COMMAND backup is
    the output of the user's own tool, which Kingbus cannot load.
    """
    return [
        _Candidate(item.backup, item.range, item)
        for item in listed
        if item.state in _TO_TRY and item.backup and item.range and item.backup.kind is not BackupKind.COMMAND
    ]


def _newest_to_verify(loadable: Sequence[_Candidate]) -> _Candidate:
    """Return the newest dump with fingerprints. Return the newest backup instead if there is no such dump, or if that
    backup is a clone and the dump has been verified already.
    """
    newest = loadable[-1]
    with_fingerprints = [one for one in loadable if one.backup.has_fingerprints]
    if not with_fingerprints:
        return newest
    dump = with_fingerprints[-1]
    return newest if newest.backup.kind is BackupKind.CLONE and dump.is_verified else dump


def _next_dump(first: _Candidate, loadable: Sequence[_Candidate]) -> _Candidate | None:
    """Return the first dump with fingerprints that follows a backup in the same unbroken binlogs, if there is one."""
    for one in loadable:
        if one.backup.has_fingerprints and one.backup.id > first.backup.id and one.end == first.end:
            return one
    return None


def _newest_leading_to(last: _Candidate, firsts: Sequence[_Candidate], restore: Restore) -> _Candidate | None:
    """Return the newest of `firsts` from which `restore`, the log up to `last`, gives just the data of `last`."""
    # A replica that commits in another order than the log can have GTIDs that no position of the log has.
    gtids = with_abandoned(last.backup.at_most, restore.state)
    # A backup with an anchor has an exact binlog position, so its GTIDs do not matter.
    if last.backup.anchor is None and not compare(gtids, restore.state).has_reached():
        return None
    for first in reversed(firsts):
        if first.backup.id < last.backup.id and covers(first.listed, restore.state):
            return first
    return None


def _nothing_to_verify(listed: Sequence[ListedBackup], wanted: str | None) -> OperationError:
    """Return the error that says why the `wanted` backup, or with None every backup, cannot be loaded."""
    named = [item for item in listed if wanted in (None, item.id)]
    if not named and wanted is None:
        advice = Message("take one with ", suggest("backup create"))
        return OperationError("the archive has no backup", Reason.BACKUP, advice=advice)
    if not named:
        advice = Message("see ", suggest("backup list"))
        return OperationError(f"there is no backup {wanted}", Reason.BACKUP, advice=advice)
    others = ", nor can an older one" if len(named) > 1 else ""
    return OperationError(
        f"backup {named[-1].id} cannot be verified{others}",
        Reason.BACKUP,
        # A backup without a problem is usable, but is the output of the user's own tool.
        cause=named[-1].problem or "it is not an SQL dump or a clone",
        advice=Message("See ", suggest("backup list")),
    )
