"""``kingbus source errant apply``: commit the changes that a rewind has saved on the present source.

They become one new transaction, through the row events that an undo uses too. The source has moved on since, so every
row must still be as the changes found it, and foreign keys are checked. Otherwise nothing is applied.
"""

import time
from collections.abc import Iterable, Sequence
from contextlib import closing
from dataclasses import replace
from typing import Final

from kingbus_node.binlog.constants import BINLOG_MAGIC
from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.invert import RowChange
from kingbus_node.binlog.stream import Reader
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.row_events import log_whole_rows
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.errors import QueryError
from kingbus_node.jobs.context import JobContext
from kingbus_node.jobs.copies.cluster import read_cluster
from kingbus_node.jobs.recovery.inversion.applier import Inverter, check_applier_settings, check_statement_size
from kingbus_node.jobs.recovery.inversion.obstacles import CannotUndoError, Obstacle
from kingbus_node.jobs.recovery.inversion.transactions import Transaction
from kingbus_node.jobs.recovery.rewind.compare import ChangedRows
from kingbus_node.jobs.recovery.rewind.transactions import read_transactions
from kingbus_node.jobs.recovery.rewind.undo import affected_by_changes, changed_rows
from kingbus_node.jobs.recovery.undo.source import check_source, log_in
from kingbus_node.util.addresses import Address
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import suggest

_MAX_LISTED: Final = 20


def apply_saved(context: JobContext, file_id: str, chunks: Iterable[bytes], source: Address | None) -> int:
    """Apply a saved file, and return the number of row changes: 0 if the source already has their result.

    Raises OperationError, AdminError and ServerError.
    """
    file = Reader(chunks)
    try:
        file.read(len(BINLOG_MAGIC))
        transactions = read_transactions(file.rest())
    except BinlogError as error:
        raise OperationError(f"cannot read the errant transactions {file_id}", Reason.FILE, cause=error) from error
    cluster = read_cluster(context.client)
    own = cluster.source_kind.own_server(instead=_by_hand(file_id))
    with closing(log_in(context.login, source or own, context.observer)) as session:
        check_source(session, cluster)
        try:
            return _apply(context, session, transactions)
        except CannotUndoError as error:
            cause = error.problem.summary
            advice = error.problem.advice if error.has_remedy else _by_hand(file_id)
            raise OperationError("nothing was applied", Reason.CANNOT_UNDO, cause=cause, advice=advice) from error


def _by_hand(file_id: str) -> Message:
    fetch, dismiss = suggest("source errant fetch", file_id), suggest("source errant dismiss", file_id)
    return Message("Read them with ", fetch, ", make the changes that you want by hand, and run ", dismiss)


def _apply(context: JobContext, session: DbaSession, transactions: Sequence[Transaction]) -> int:
    """A failure leaves the transaction open, and the server rolls it back when the session ends."""
    tables = _check(session, transactions)
    if _have_result(session, tables):
        return 0
    _check_rows(session, tables, lock=False)
    for transaction in transactions[:_MAX_LISTED]:
        context.observer.note(f"  {transaction.gtid}  {transaction.describe()}")
    if len(transactions) > _MAX_LISTED:
        context.observer.note(f"  and {len(transactions) - _MAX_LISTED:,} more")
    question = f"A client that saw no success may have repeated its change. Apply all of these on {session.address}?"
    if not context.confirm(question):
        raise OperationError("nothing was applied", Reason.NOT_CONFIRMED, advice="To skip the question, add --yes")
    changes = [change for transaction in transactions for change in transaction.changes]
    inverter = Inverter(session.dialect, transactions[-1].format_description, checks_foreign_keys=True)
    statements = list(inverter.statements([_inverse(change) for change in reversed(changes)], int(time.time())))
    check_statement_size(session, max(map(len, statements)))
    # Without autocommit, no statement commits even if the applier has rolled back and hidden its error.
    session.run(*inverter.opening, "SET SESSION autocommit = 0", "START TRANSACTION")
    _check_rows(session, tables, lock=True)
    for statement in statements:
        try:
            session.run(statement)
        except QueryError as error:  # such as a duplicate key, or a parent row that has been deleted since
            raise CannotUndoError(f"{session.address} has rejected a change: {error}", Obstacle.NOT_APPLIED) from error
        session.tick()
    if not _have_result(session, tables):
        raise CannotUndoError(f"the changes have given other rows on {session.address}", Obstacle.NOT_APPLIED)
    session.run("COMMIT")
    return len(changes)


def _check(session: DbaSession, transactions: Sequence[Transaction]) -> list[ChangedRows]:
    """Return the changed rows of each table. Raises CannotUndoError if the changes could do more than they show."""
    for transaction in transactions:
        if transaction.refusal is not None:
            raise transaction.refusal
    has_super = session.dialect.super_implies_others and session.grants.has("SUPER")
    if not has_super and (missing := session.grants.missing(session.dialect.replay_session_privileges)):
        advice = f"Use another account, or as an administrator run: {session.grants.statement(missing)};"
        raise CannotUndoError(f"{session.login.user} may not run BINLOG statements", Obstacle.SETTINGS, advice=advice)
    if denied := log_whole_rows(session):
        problem = f"{session.login.user} may not set {denied} for its session"
        raise CannotUndoError(problem, Obstacle.SETTINGS, advice="Use another account")
    tables = changed_rows(session, transactions)
    check_applier_settings(session, [rows.table.name for rows in tables])
    # A cascade would also reach the rows that were added since, whatever the original did.
    checked = [replace(one, changes=[c._replace(hides_cascades=True) for c in one.changes]) for one in transactions]
    if doubt := affected_by_changes(session, checked, {rows.table.name: rows.table for rows in tables}).doubt:
        raise CannotUndoError(doubt.text, doubt.obstacle)
    return tables


def _check_rows(session: DbaSession, tables: Sequence[ChangedRows], *, lock: bool) -> None:
    for rows in tables:
        if rows.fetch(session, lock=lock) != rows.before:
            problem = f"rows of {rows.table.name} with the same keys were inserted, changed or deleted since"
            raise CannotUndoError(problem, Obstacle.ROW_CHANGED)


def _have_result(session: DbaSession, tables: Sequence[ChangedRows]) -> bool:
    return all(rows.fetch(session, lock=False) == rows.after for rows in tables)


def _inverse(change: RowChange) -> RowChange:
    return change._replace(before=change.after, after=change.before)
