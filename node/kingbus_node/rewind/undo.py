"""Undo a server's last transactions, in one transaction outside its binlog.

The server applies the inverted row events through BINLOG statements. Before them, the rows must be what the
transactions left behind. After them, the rows must be what the transactions found. Only then is the transaction
committed, so no setting and no fault of the applier can lead to a wrong result in these rows. Whatever else the
transactions may have changed is left to the comparison with the source: see `Undo.affected`.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Final, Self

from kingbus_node.binlog.build import fix_format_description
from kingbus_node.binlog.constants import ChecksumAlgorithm
from kingbus_node.binlog.event import FormatDescription
from kingbus_node.binlog.invert import MappedTable, inverse_events
from kingbus_node.binlog.table_names import TableName
from kingbus_node.dbserver.dba.row_events import (
    CLOSING_STATEMENT,
    binlog_statement,
    opening_statements,
    read_row_event_settings,
)
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.errors import QueryError, ServerError
from kingbus_node.dbserver.facts.binlog_status import read_binlog_status
from kingbus_node.dbserver.facts.tables import has_triggers
from kingbus_node.rewind.affected import AffectedTables, Doubt
from kingbus_node.rewind.cascades import with_descendants
from kingbus_node.rewind.compare import ChangedRows
from kingbus_node.rewind.obstacles import CannotRewindError, Obstacle
from kingbus_node.rewind.tables import RewindableTable
from kingbus_node.rewind.transactions import Transaction

_EVENT_BYTES: Final = 256 << 10
_PACKET_OVERHEAD: Final = 64  # bytes for a packet's header, and for the command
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

        Changes nothing. Raises CannotRewindError and ServerError.
        """
        for transaction in transactions:
            if transaction.refusal is not None:
                raise transaction.refusal
        affected = _affected_by_filters(session)  # also without changes: a filter leaves empty transactions
        changes = [change for transaction in transactions for change in transaction.changes]
        if not changes:
            return cls(0, affected, (), (), ())
        tables = _changed_rows(session, transactions)
        _check_settings(session, tables)
        description = fix_format_description(transactions[-1].format_description, zero_create_timestamp=True)
        checksum = FormatDescription.parse(description).checksum is ChecksumAlgorithm.CRC32
        events = inverse_events(changes, session.dialect.flavor, checksum=checksum, size=_EVENT_BYTES)
        opening = opening_statements(session.dialect, description)
        session.connection.run(opening)  # fails if the account may not run BINLOG statements
        affected |= _affected_by_changes(session, transactions, {rows.table.name: rows.table for rows in tables})
        undo = cls(len(changes), affected, opening, list(map(binlog_statement, events)), tables)
        undo._check_size(session)
        undo._check_rows(session, lock=False)
        return undo

    def rehearse(self, session: DbaSession) -> None:
        """Do all that `apply` does, but roll it back. Only this shows whether the server arrives at the former rows."""
        self._run(session, ["ROLLBACK"])

    def apply(self, session: DbaSession, journal: Sequence[str] = ()) -> None:
        """Undo the transactions, and commit the `journal` statements with that. super_read_only must be off.

        Raises CannotRewindError or OperationError after a rollback. After a ServerError, only the journal tells whether
        the server has committed.
        """
        self._run(session, [*journal, "COMMIT"])

    def _run(self, session: DbaSession, ending: Sequence[str]) -> None:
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

    def _check_size(self, session: DbaSession) -> None:
        needed = max(map(len, self._statements)) + _PACKET_OVERHEAD
        if needed > int(session.value("SELECT @@SESSION.max_allowed_packet")):
            raise CannotRewindError(
                f"a row is too large for the max_allowed_packet of {session.address}. Set that to at least "
                f"{-(-needed // 1024) * 1024}",
                Obstacle.SETTINGS,
            )

    def _check_rows(self, session: DbaSession, *, lock: bool) -> None:
        for rows in self._tables:
            if rows.fetch(session, lock=lock) != rows.after:
                raise CannotRewindError(
                    f"rows of {rows.table.name} on {session.address} were changed again, {_OTHER_CHANGES}",
                    Obstacle.ROW_CHANGED,
                )

    def _run_inverse(self, session: DbaSession) -> None:
        for done, statement in enumerate(self._statements, 1):
            try:
                session.run(statement)
            except QueryError as error:
                raise CannotRewindError(
                    f"{session.address} could not undo a change, and has undone none: {error}", Obstacle.NOT_APPLIED
                ) from error
            session.tick()
            report = partial(session.observer.progress, "Undone", done, len(self._statements), "events")
            session.after_changes(report)

    def _check_result(self, session: DbaSession) -> None:
        for rows in self._tables:
            if rows.fetch(session, lock=True) != rows.before:
                raise CannotRewindError(
                    f"{session.address} did not arrive at the former rows of {rows.table.name}, so nothing was undone. "
                    "The cause may be a generated column, a type conversion or a skipped error",
                    Obstacle.NOT_APPLIED,
                )


def _changed_rows(session: DbaSession, transactions: Sequence[Transaction]) -> list[ChangedRows]:
    """Check each change against its table and against the changes before it, and return the rows of each table."""
    maps: dict[TableName, dict[MappedTable, Transaction]] = {}
    for transaction in transactions:
        for change in transaction.changes:
            maps.setdefault(change.table.map.name, {}).setdefault(change.table, transaction)
    tables = {name: ChangedRows(RewindableTable.read(session, described)) for name, described in maps.items()}
    for transaction in transactions:
        for change in transaction.changes:
            rows = tables[change.table.map.name]
            if not rows.add(change):
                raise transaction.cannot_undo(
                    Obstacle.ROW_CHANGED, f"changed a row of {rows.table.name} that was also changed {_OTHER_CHANGES}"
                )
            session.keep_alive()
    return list(tables.values())


def _affected_by_changes(
    session: DbaSession, transactions: Sequence[Transaction], tables: Mapping[TableName, RewindableTable]
) -> AffectedTables:
    """Return the changed `tables`, and those in which the transactions may have changed more than their events show."""
    doubt: Doubt | None = None
    children: set[TableName | None] = set()
    for transaction in transactions:
        for change in transaction.changes:
            table = tables[change.table.map.name]
            if table.depends_on_time_zone and change.before is not None:
                text = f"a stored generated column of {table.name} depends on the time zone of its writer"
                doubt = doubt or Doubt(Obstacle.GENERATED_COLUMN, text)
            for cascade in table.cascades if change.hides_cascades else ():
                if cascade.child not in children and cascade.acts_on(change):
                    children.add(cascade.child)
                    text = f"a change of {table.name} may have cascaded to {cascade.child or 'other tables'}"
                    doubt = doubt or Doubt(Obstacle.CASCADE, text)
            session.keep_alive()
    return AffectedTables(frozenset(tables), doubt) | AffectedTables(with_descendants(session, children))


def _affected_by_filters(session: DbaSession) -> AffectedTables:
    status = read_binlog_status(session)
    if status is None or not status.filters:
        return AffectedTables()
    return AffectedTables.everything(
        Obstacle.BINLOG_FILTER,
        f"{session.address} has binlog-do-db or binlog-ignore-db, so its binlog may lack a part of a transaction",
    )


def _check_settings(session: DbaSession, tables: Sequence[ChangedRows]) -> None:
    """Refuse the settings whose effects reach beyond the rows that are compared."""
    settings = read_row_event_settings(session)
    if settings.rewrites_databases:
        raise CannotRewindError(
            f"replicate_rewrite_db on {session.address} could send the rewind to another database. Restart the server "
            "without that option",
            Obstacle.SETTINGS,
        )
    if settings.overwrites_rows:
        raise CannotRewindError(
            f"slave_exec_mode on {session.address} lets an undone delete overwrite another row. Set it to STRICT",
            Obstacle.SETTINGS,
        )
    if settings.runs_triggers and any(has_triggers(session, rows.table.name) for rows in tables):
        raise CannotRewindError(
            f"slave_run_triggers_for_rbr on {session.address} would run triggers during the rewind. Set it to NO",
            Obstacle.SETTINGS,
        )
