"""Writes the notes with which a restore ends. Functions raise ServerError and StoreError."""

from collections.abc import Iterator

from kingbus_node.dbserver.dba.databases import prepared_xa
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.jobs.copies.skipped import skipped_earlier
from kingbus_node.jobs.recovery.restore.caveats import binlog_filter_warnings
from kingbus_node.jobs.recovery.restore.plan import RestorePlan
from kingbus_node.jobs.recovery.restore.served_log import Restore
from kingbus_node.store.source_variables import stored_variables
from kingbus_node.util.problems import Text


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
