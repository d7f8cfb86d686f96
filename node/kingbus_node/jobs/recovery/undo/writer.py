"""Change rows on the source so that it logs them like any others: whole, with its own server_id and the present time.

Row events in BINLOG statements are exact, and run no triggers. The server does not pass them on, but logs what they do.
An account that may not run them, as on a provider's server, uses SQL instead, in tables without triggers.
"""

import time
from abc import ABC, abstractmethod
from bisect import bisect_left
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import groupby
from typing import ClassVar, Final

from kingbus_node.binlog.invert import RowChange, RowRun
from kingbus_node.binlog.table_names import TableName
from kingbus_node.dbserver.dba.row_events import log_whole_rows
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.errors import QueryError, Refused
from kingbus_node.jobs.recovery.inversion.applier import (
    EVENT_BYTES,
    Inverter,
    check_applier_settings,
    check_statement_size,
)
from kingbus_node.jobs.recovery.inversion.lookup import in_groups
from kingbus_node.jobs.recovery.inversion.obstacles import CannotUndoError, Obstacle
from kingbus_node.jobs.recovery.undo.groups import Group
from kingbus_node.jobs.recovery.undo.mistake import Mistake, Piece
from kingbus_node.jobs.recovery.undo.row_check import Assignment
from kingbus_node.jobs.recovery.undo.sql import SQL_SESSION, check_spelling, inverse_sql
from kingbus_node.jobs.recovery.undo.tables import UndoTable
from kingbus_node.util.suggestions import shell_words

type _Write = RowRun | RowChange | str
"""Changes to invert with row events, or an SQL statement that undoes one."""

_RESET_TIME: Final = "SET SESSION timestamp = DEFAULT"
_STATEMENTS_AT_ONCE: Final = 500
_STATEMENT_OVERHEAD: Final = 64 << 10  # bytes, for a table map or the columns' names
_LOCK_WAIT: Final = 10  # seconds, during which the rows that are locked already keep others waiting


def prepare_session(session: DbaSession, mistake: Mistake) -> Inverter | None:
    """Make the session log whole rows, and open it for BINLOG statements. This changes nothing outside the session.

    Return the builder of those statements, or None if the account may not run them. Raises CannotUndoError and
    ServerError.
    """
    if denied := log_whole_rows(session):
        raise CannotUndoError(
            f"{session.login.user} may not set {denied} for its session, without which the undo would not be logged "
            "as whole rows",
            Obstacle.SETTINGS,
            advice=f"Make that the default of {session.address}, or use another account",
        )
    session.connection.run([
        SQL_SESSION,
        f"SET SESSION innodb_lock_wait_timeout = {_LOCK_WAIT}",
        "SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED",  # locks no gaps, in which applications insert
    ])  # fmt: skip
    inverter = Inverter(session.dialect, mistake.originals[-1].transaction.format_description)
    # On MySQL, the first opening statement leaves gtid_next waiting for a GTID event, and the second resets it. The
    # second is tried beforehand too, so that an account that may run only the first does not leave the session stuck.
    return inverter if _may_run(session, [*inverter.opening[1:], *inverter.opening]) else None


def _may_run(session: DbaSession, statements: Sequence[str]) -> bool:
    """Run statements that change only the session, and return whether the server has accepted them."""
    # The server rejects them if the account lacks a privilege, as on a managed service.
    with suppress(Refused, QueryError):
        session.connection.run(statements)
        return True
    return False


class Writer(ABC):
    """A prepared session's way to undo changes. Methods raise ServerError and OperationError.

    Their `assignments` say for some updates, by step, which columns to write. Others get all that they have changed.
    """

    uses_events: ClassVar[bool]

    def __init__(self, session: DbaSession, tables: Mapping[TableName, UndoTable]) -> None:
        self._session = session
        self._tables = tables
        self._resets_time = _may_run(session, [_RESET_TIME])  # secure_timestamp can forbid it
        self._clock_offset = float(session.value("SELECT UNIX_TIMESTAMP(NOW(6))")) - time.monotonic()

    @abstractmethod
    def check_values(self, pieces: Sequence[Piece]) -> None:
        """Raise CannotUndoError unless the old values of these rows can be written exactly."""

    @abstractmethod
    def packets(
        self, pieces: Sequence[Piece], groups: Sequence[Group], assignments: Mapping[int, Assignment]
    ) -> Iterator[list[str]]:
        """Yield the statements that undo pieces, newest first, in lists that can be sent together."""

    def write(self, packets: Iterable[Sequence[str]]) -> bool:
        """Run `packets` in the open transaction. Return whether that has changed a row.

        There are no packets if the batch has only updates that have changed no value.
        """
        has_written = False
        for statements in packets:
            self._session.run(*statements)
            self._session.tick()
            has_written = True
        # Row events set the session's timestamp to their own.
        if self._resets_time:
            self._session.run(_RESET_TIME)
        return has_written

    def readable(self, pieces: Sequence[Piece], assignments: Mapping[int, Assignment]) -> Iterator[str]:
        """Yield SQL that has the effect of `packets`, except that it runs triggers."""
        for piece in pieces:
            for step, change in reversed(list(zip(piece.steps, piece.run.changes(), strict=True))):
                columns = assignments[step].columns if step in assignments else None
                # There is no statement for an update that has no column to undo.
                if statement := inverse_sql(self._tables[piece.part.table], change, columns):
                    yield statement


class SqlWriter(Writer):
    """Undoes changes with INSERT, UPDATE and DELETE statements."""

    uses_events = False

    def __init__(self, session: DbaSession, tables: Mapping[TableName, UndoTable], largest_row: int) -> None:
        """Raise CannotUndoError if a table may have triggers, or `largest_row` bytes would not fit into a packet."""
        super().__init__(session, tables)
        for table in tables.values():
            if table.may_have_triggers:
                raise self._refusal_of_triggers(table)
        in_hex = max(largest_row, EVENT_BYTES) * 2
        check_statement_size(session, in_hex + _STATEMENT_OVERHEAD)

    def _refusal_of_triggers(self, table: UndoTable) -> CannotUndoError:
        user = self._session.login.user
        privileges = " and ".join(self._session.dialect.replay_session_privileges)
        problem = "has triggers" if table.sees_triggers else f"may have triggers ({user} lacks TRIGGER to see them)"
        return CannotUndoError(
            f"{table.name} {problem}, which SQL would run again, and {user} may not run BINLOG statements",
            Obstacle.TRIGGERS,
            advice=f"Use an account with {privileges}, or add --keep-table {shell_words(table.name)} to leave that "
            "table as it is",
        )

    def check_values(self, pieces: Sequence[Piece]) -> None:
        """Raise CannotUndoError if an old JSON value has a type that SQL cannot spell."""
        for piece in pieces:
            table = self._tables[piece.part.table]
            if table.json_columns:
                for change in piece.run.changes():
                    check_spelling(table, change)

    def packets(
        self,
        pieces: Sequence[Piece],
        groups: Sequence[Group],  # noqa: ARG002
        assignments: Mapping[int, Assignment],
    ) -> Iterator[list[str]]:
        return in_groups(self.readable(pieces, assignments), _STATEMENTS_AT_ONCE)


class EventWriter(Writer):
    """Undoes changes with inverted row events in BINLOG statements."""

    uses_events = True

    def __init__(
        self, session: DbaSession, inverter: Inverter, tables: Mapping[TableName, UndoTable], largest_row: int
    ) -> None:
        """Raise CannotUndoError if the server would not apply the events as they are, or one of `largest_row` bytes."""
        super().__init__(session, tables)
        self._inverter = inverter
        check_applier_settings(session, tables)
        in_base64 = max(largest_row, EVENT_BYTES) * 4 // 3
        check_statement_size(session, in_base64 + _STATEMENT_OVERHEAD)

    def check_values(self, pieces: Sequence[Piece]) -> None:
        """Accept all rows, because a row event can hold any value."""

    def packets(
        self, pieces: Sequence[Piece], groups: Sequence[Group], assignments: Mapping[int, Assignment]
    ) -> Iterator[list[str]]:
        """Yield BINLOG statements, and between them SQL for the updates whose assignment asks for that.

        An assignment does so if a row event would leave a generated column stale, or would bypass a CHECK constraint.
        """
        # The session is in UTC. But a column that is generated from a TIMESTAMP must be computed in the time zone that
        # its writer most likely had, which is the server's default.
        needs_global_zone = any(group.table.uses_time_zone for group in groups)
        for is_sql, writes in groupby(_writes(pieces, groups, assignments), lambda write: isinstance(write, str)):
            if is_sql:
                yield from in_groups(map(str, writes), _STATEMENTS_AT_ONCE)
                continue
            oldest_first = [write for write in writes if not isinstance(write, str)][::-1]
            server_time = int(self._clock_offset + time.monotonic())
            for statement in self._inverter.statements(oldest_first, server_time):
                if needs_global_zone:
                    yield ["SET SESSION time_zone = @@GLOBAL.time_zone", statement]
                    yield [SQL_SESSION]
                else:
                    yield [statement]


def _writes(
    pieces: Sequence[Piece], groups: Sequence[Group], assignments: Mapping[int, Assignment]
) -> Iterator[_Write]:
    """Yield the changes to invert, newest first. An update has only its key and the columns that are undone."""
    updates = {group.run.table: _Updates(group) for group in groups if group.before and group.after}
    for piece in pieces:
        # Inserts and deletes are inverted whole.
        if piece.run.before is None or piece.run.after is None:
            yield piece.run
        else:
            yield from updates[piece.run.table].writes(piece, assignments)


class _Updates:
    """The updates of a group, with images that have only the columns that find a row, or those that are written."""

    def __init__(self, group: Group) -> None:
        assert group.before is not None
        assert group.after is not None
        self._table = group.table
        mapped = group.run.table
        self._steps = group.steps
        # In a table without a key, the server needs the whole row to find it.
        self._finder = mapped.only(self._table.key) if self._table.has_key else mapped
        self._keys = group.after.columns.images(position for position, _ in self._finder.columns)
        # A row that needs no tracing has all of these as its update left them, whether that changed them or not.
        self._columns = self._table.with_results(group.changed, mapped)
        self._written = mapped.only(self._columns)
        self._values = group.before.columns.images(self._columns) if self._columns else []

    def writes(self, piece: Piece, assignments: Mapping[int, Assignment]) -> Iterator[_Write]:
        """Yield the writes for a piece of the group: one for all its rows, unless some have their own assignment."""
        first = bisect_left(self._steps, piece.step)
        usual = Assignment(self._columns)
        # The row check gives a row other columns than the usual ones if its update has changed fewer, or if some were
        # written again after the mistake.
        if not assignments or all(assignments.get(step, usual) == usual for step in piece.steps):
            rows = slice(first, first + piece.run.rows)
            # There are no columns if the updates have changed no value.
            if self._columns:
                yield RowRun(self._written, self._values[rows], self._keys[rows], after_table=self._finder)
            return
        for number, change in reversed(list(enumerate(piece.run.changes()))):
            columns, is_sql = assignments.get(piece.step + number, usual)
            if is_sql:
                check_spelling(self._table, change)
                yield inverse_sql(self._table, change, columns)
            elif columns:  # otherwise this row has nothing left to write
                written = change.table.only(columns)
                image = written.image(change.table.values(change.before or b""))
                yield RowChange(written, image, self._keys[first + number], after_table=self._finder)
