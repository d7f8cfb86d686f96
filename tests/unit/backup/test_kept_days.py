"""`backup prune --keep` also keeps days."""

from types import SimpleNamespace

from kingbus_node.archive.backups import BackupKind, new_backup_id
from kingbus_node.archive.usable_backups import BackupState, ListedBackup
from kingbus_node.jobs.recovery.backup.prune import surplus_backups

DAY = 86400


def test_backups_by_hand_do_not_delete_the_week():
    times = [*range(0, 9 * DAY, DAY), *range(8 * DAY + 1, 8 * DAY + 8)]  # nine nightly ones, and seven on the last day
    dump = SimpleNamespace(kind=BackupKind.DUMP)
    listed = [ListedBackup(new_backup_id(time), dump, BackupState.USABLE) for time in times]
    assert surplus_backups(listed, 7) == [listed[0], listed[1], listed[8]]
