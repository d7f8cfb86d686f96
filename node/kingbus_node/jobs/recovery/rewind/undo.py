"""Undo a server's last transactions, in one transaction outside its binlog.

The server applies the inverted row events through BINLOG statements. Before them, the rows must be what the
transactions left behind. After them, the rows must be what the transactions found. Only then is the transaction
committed, so no setting and no fault of the applier can lead to a wrong result in these rows. Whatever else the
transactions may have changed is left to the comparison with the source: see `Undo.affected`.
"""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Final, Self

from kingbus_node.binlog.invert import MappedTable
from kingbus_node.binlog.table_names import TableName
from kingbus_node.dbserver.dba.row_events import CLOSING_STATEMENT
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.errors import QueryError, ServerError
from kingbus_node.dbserver.facts.binlog_status import read_binlog_status
from kingbus_node.dbserver.facts.foreign_keys import read_cascading_keys
from kingbus_node.jobs.recovery.inversion.applier import Inverter, check_applier_settings, check_statement_size
from kingbus_node.jobs.recovery.inversion.cascades import cascades_of, with_descendants
from kingbus_node.jobs.recovery.inversion.obstacles import CannotUndoError, Obstacle
from kingbus_node.jobs.recovery.inversion.tables import MatchedTable
from kingbus_node.jobs.recovery.inversion.transactions import Transaction
from kingbus_node.jobs.recovery.rewind.affected import AffectedTables, Doubt
from kingbus_node.jobs.recovery.rewind.compare import ChangedRows

_END_TIMEOUT: Final = 600.0  # seconds; a rollback takes longer than the changes did
_OTHER_CHANGES: Final = "by a foreign key, by another transaction or outside the binlog"


@dataclass(frozen=True, slots=True)
class Undo:
    """The checked plan for undoing some transactions on one server."""

    rows: int  # the number of row changes
    affected: AffectedTables  # the tables that may be wrong afterwards
    _opening: Sequence[str]  # prepares the session for row events
    _statements: Sequence[str]
    _tables: Sequence[ChangedRows]

    @classmethod
    def plan(cls, session: DbaSession, transactions: Sequence[Transaction]) -> Self:
        """Check that `transactions`, oldest first, can be undone.

        Changes nothing. Raises CannotUndoError and ServerError.
        """
        for transaction in transactions:
            if transaction.refusal is not None:  # its events show that it cannot be undone, as for DDL
                raise transaction.refusal
        affected = _affected_by_filters(session)  # also without changes: a filter leaves empty transactions
        changes = [change for transaction in transactions for change in transaction.changes]
        if not changes:  # the transactions are empty or only maintenance, so the rewind only has to remove their GTIDs
            return cls(0, affected, (), (), ())
        tables = changed_rows(session, transactions)
        check_applier_settings(session, [rows.table.name for rows in tables])
        inverter = Inverter(session.dialect, transactions[-1].format_description)
        opening = inverter.opening
        session.connection.run(opening)  # fails if the account may not run BINLOG statements
        affected |= affected_by_changes(session, transactions, {rows.table.name: rows.table for rows in tables})
        undo = cls(len(changes), affected, opening, list(inverter.statements(changes)), tables)
        check_statement_size(session, max(map(len, undo._statements)))
        undo._check_rows(session, lock=False)
        return undo

    def rehearse(self, session: DbaSession) -> None:
        """Do all that `apply` does, but roll it back. Only this shows whether the server arrives at the former rows."""
        self._run(session, ["ROLLBACK"])

    def apply(self, session: DbaSession, journal: Sequence[str] = ()) -> None:
        """Undo the transactions, and commit the `journal` statements with that. super_read_only must be off.

        Raises CannotUndoError or OperationError after a rollback. After a ServerError, only the journal tells whether
        the server has committed.
        """
        self._run(session, [*journal, "COMMIT"])

    def _run(self, session: DbaSession, ending: Sequence[str]) -> None:
        """Apply the inverse row events in one transaction, check the rows before and after, and run the `ending`."""
        try:
            # Without autocommit, no statement commits even if the applier has rolled back and hidden its error.
            session.run(*self._opening, "SET SESSION autocommit = 0", "START TRANSACTION")
            session.after_changes(partial(self._check_rows, session, lock=True))
            self._run_inverse(session)
            session.after_changes(partial(self._check_result, session))
            session.run(*ending, timeout=_END_TIMEOUT)
        except BaseException:
            with suppress(ServerError):  # a server that loses the connection rolls back by itself
                session.run("ROLLBACK", CLOSING_STATEMENT, timeout=_END_TIMEOUT)
            raise
        session.run(CLOSING_STATEMENT)

    def _check_rows(self, session: DbaSession, *, lock: bool) -> None:
        """Raise CannotUndoError unless the changed rows are still as the transactions have left them."""
        for rows in self._tables:
            if rows.fetch(session, lock=lock) != rows.after:
                raise CannotUndoError(
                    f"rows of {rows.table.name} on {session.address} were changed again, {_OTHER_CHANGES}",
                    Obstacle.ROW_CHANGED,
                )

    def _run_inverse(self, session: DbaSession) -> None:
        for done, statement in enumerate(self._statements, 1):
            try:
                session.run(statement)
            except QueryError as error:  # the server has rejected the row events, for example with a duplicate key
                raise CannotUndoError(
                    f"{session.address} could not undo a change, and has undone none: {error}", Obstacle.NOT_APPLIED
                ) from error
            session.tick()
            report = partial(session.observer.progress, "Undone", done, len(self._statements), "events")
            session.after_changes(report)

    def _check_result(self, session: DbaSession) -> None:
        """Raise CannotUndoError unless the rows are now as they were before the transactions."""
        for rows in self._tables:
            if rows.fetch(session, lock=True) != rows.before:
                raise CannotUndoError(
                    f"undoing the errant transactions on {session.address} did not restore the original rows of "
                    f"{rows.table.name}. The attempt was rolled back, so nothing was undone. The cause may be a "
                    "generated column, a type conversion or a skipped error",
                    Obstacle.NOT_APPLIED,
                )


def changed_rows(session: DbaSession, transactions: Sequence[Transaction]) -> list[ChangedRows]:
    """Check each change against its table and against the changes before it, and return the rows of each table."""
    maps: dict[TableName, dict[MappedTable, Transaction]] = {}
    for transaction in transactions:
        for change in transaction.changes:
            maps.setdefault(change.table.map.name, {}).setdefault(change.table, transaction)
    tables = {name: ChangedRows(_keyed_table(session, described)) for name, described in maps.items()}
    for transaction in transactions:
        for change in transaction.changes:
            rows = tables[change.table.map.name]
            if not rows.add(change):
                raise transaction.cannot_undo(
                    Obstacle.ROW_CHANGED, f"changed a row of {rows.table.name} that was also changed {_OTHER_CHANGES}"
                )
            session.keep_alive()
    return list(tables.values())


def _keyed_table(session: DbaSession, maps: Mapping[MappedTable, Transaction]) -> MatchedTable:
    """Read the table that some table maps describe. Raises CannotUndoError if it has no key to find a row by."""
    table = MatchedTable.read(session, maps)
    if not table.key:
        reason = f"changed {table.name}, which has no primary key and no unique key of NOT NULL columns"
        raise next(iter(maps.values())).cannot_undo(Obstacle.NO_KEY, reason)
    return table


def affected_by_changes(
    session: DbaSession, transactions: Sequence[Transaction], tables: Mapping[TableName, MatchedTable]
) -> AffectedTables:
    """Return the changed `tables`, and those in which the transactions may have changed more than their events show."""
    doubt: Doubt | None = None
    children: set[TableName | None] = set()
    cascades = {name: cascades_of(read_cascading_keys(session, name), table) for name, table in tables.items()}
    for transaction in transactions:
        for change in transaction.changes:
            table = tables[change.table.map.name]
            # The undo of an update or a delete makes the server compute that column again. An insert is only deleted.
            if table.depends_on_time_zone and change.before is not None:
                text = f"a stored generated column of {table.name} depends on the time zone of its writer"
                doubt = doubt or Doubt(Obstacle.GENERATED_COLUMN, text)
            # A change hides no cascades if foreign_key_checks was off, or if MySQL has logged them as row events.
            unlogged_cascades = cascades[table.name] if change.hides_cascades else ()
            for cascade in unlogged_cascades:
                # `child` is None if the table with the foreign key is unknown. Then all tables are compared.
                if cascade.child not in children and cascade.acts_on(change):
                    children.add(cascade.child)
                    text = f"a change of {table.name} may have cascaded to {cascade.child or 'other tables'}"
                    doubt = doubt or Doubt(Obstacle.CASCADE, text)
            session.keep_alive()
    return AffectedTables(frozenset(tables), doubt) | AffectedTables(with_descendants(session, children))


def _affected_by_filters(session: DbaSession) -> AffectedTables:
    """Return all tables if the server has a binlog filter, and otherwise none."""
    status = read_binlog_status(session)
    if status is None or not status.filters:  # there is no status if the server writes no binlog
        return AffectedTables()
    return AffectedTables.everything(
        Obstacle.BINLOG_FILTER,
        f"{session.address} has binlog-do-db or binlog-ignore-db, so its binlog may lack a part of a transaction",
    )
