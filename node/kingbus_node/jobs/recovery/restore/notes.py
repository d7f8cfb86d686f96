"""Writes the notes with which a restore ends. Functions raise ServerError and StoreError."""

from collections.abc import Iterator
from functools import partial

from kingbus_node.archive.backups import is_backup_id
from kingbus_node.binlog.executed import executed_from_json
from kingbus_node.binlog.position import FilePosition
from kingbus_node.dbserver.dba.databases import prepared_xa
from kingbus_node.dbserver.dba.errors import OperationError
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.jobs.copies.skipped import skipped_earlier
from kingbus_node.jobs.recovery.restore.caveats import binlog_filter_warnings, float_warnings, numbering_warnings
from kingbus_node.jobs.recovery.restore.plan import RestorePlan, is_restored
from kingbus_node.jobs.recovery.restore.record import RestoreJournal
from kingbus_node.jobs.recovery.restore.schema_changes import SchemaChange, schema_changes
from kingbus_node.jobs.recovery.restore.served_log import Restore
from kingbus_node.jobs.recovery.restore.start import find_replay_start, has_gtid
from kingbus_node.store.source_variables import stored_variables
from kingbus_node.util.problems import Text


def replay_warnings(restore: Restore, session: DbaSession, plan: RestorePlan, record: RestoreJournal) -> Iterator[Text]:
    """Yield a warning for each way in which the load and the replay may have given other rows than the source had."""
    if record.backup and not is_backup_id(record.backup):
        yield from float_warnings(session)
    # The journal has the position of the backup, whereas the plan of a resumed run starts later.
    skipped = plan.replay.skipped
    backup_gtids = executed_from_json(plan.replay.end.flavor, record.start)
    backup_position = FilePosition.match(record.position)

    def is_replayed(change: SchemaChange) -> bool:
        if backup_position is not None:
            return not backup_position.reaches(change.end)
        # A replay by GTID starts after all transactions that have none.
        return bool(change.gtid) and not has_gtid(backup_gtids, change.gtid) and change.gtid not in skipped

    try:
        first_file = find_replay_start(restore, backup_gtids, "the backup", skipped, backup_position).file
    except OperationError:  # an earlier run began there, and the archive has lost those binlogs since
        first_file = plan.start.file
    with restore.open_reader() as reader:
        changes = filter(is_replayed, schema_changes(reader, first_file.start_index, session.tick))
        yield from numbering_warnings(changes, partial(is_restored, plan))


def server_notes(restore: Restore, session: DbaSession, plan: RestorePlan) -> Iterator[Text]:
    """Yield what a DBA must know before using a restored server, whichever run has taken it to the target."""
    yield from binlog_filter_warnings(stored_variables(restore.state.metadata))
    for xid in prepared_xa(session):
        yield f"The XA transaction {xid} was prepared at the target, and still is: run XA COMMIT or XA ROLLBACK."
    for gtid in sorted(skipped_earlier(session).union(plan.replay.skipped)):
        yield f"The transaction {gtid} is left out."
    # ``binlogs undo`` also restores only some tables, but on a scratch server, which nobody goes on to use.
    if plan.tables is not None and not plan.request.spare:
        yield from plan.tables.notes()
        yield "The server has only some tables, so it is marked: no candidate, no donor and no source of backups."
