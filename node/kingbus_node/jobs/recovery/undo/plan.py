"""The checked plan of an undo, and the transaction that carries out one of its batches.

A step is one change of one row, and a chain is all the steps of one row. `UndoPlan.check` goes through all steps
without locks, and enters the conflicts in a ledger. `UndoPlan.carry_out` then undoes a batch of steps in each
transaction, newest first. Applications keep writing, so each transaction locks its rows and checks them once more.

A step is skipped if its row has a conflict. It is needless if the row was repaired or deleted after the mistake.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from itertools import chain, islice
from typing import Final, NamedTuple

from pymysql.constants import ER

from kingbus_node.binlog.table_names import ChangeKind, TableName
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.row_events import read_row_event_settings
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.dialect import quote_table
from kingbus_node.dbserver.errors import QueryError, ServerError
from kingbus_node.dbserver.facts.tables import has_triggers, read_table
from kingbus_node.jobs.recovery.inversion.lookup import in_groups
from kingbus_node.jobs.recovery.inversion.obstacles import CannotUndoError, Obstacle
from kingbus_node.jobs.recovery.undo.constraints import Constraints
from kingbus_node.jobs.recovery.undo.groups import Group, group_pieces
from kingbus_node.jobs.recovery.undo.ledger import Conflict, ConflictKind, Ledger
from kingbus_node.jobs.recovery.undo.mistake import Batch, Mistake, Piece, TransactionPart
from kingbus_node.jobs.recovery.undo.repeated import RepeatedKeys
from kingbus_node.jobs.recovery.undo.row_check import Assignment, FirstCheck, Recheck
from kingbus_node.jobs.recovery.undo.source import check_writable
from kingbus_node.jobs.recovery.undo.sql import SQL_SESSION
from kingbus_node.jobs.recovery.undo.tables import UndoTable
from kingbus_node.jobs.recovery.undo.writer import Writer
from kingbus_node.util.overlap import Overlapped

_ATTEMPTS: Final = 5
_FORMS_AHEAD: Final = 100_000  # of the next batch, which is in memory beside the current one
_PAUSE: Final = 0.2  # seconds
_END_TIMEOUT: Final = 600.0  # seconds
_LOCK_ERRORS: Final = (ER.LOCK_WAIT_TIMEOUT, ER.LOCK_DEADLOCK)
_REJECTIONS: Final = {
    **dict.fromkeys((ER.DUP_ENTRY, ER.DUP_KEY, ER.DUP_UNIQUE, 1586), ConflictKind.KEY_EXISTS),
    **dict.fromkeys((1526, 3819, 4025), ConflictKind.REJECTED),  # no partition; CHECK on MySQL and on MariaDB
}
# An applier may roll back the whole transaction, and hide its error. This savepoint is then gone. It is not logged,
# because it precedes the first change.
_GUARD: Final = "SAVEPOINT kingbus_start"
_CHECK_GUARD: Final = f"RELEASE {_GUARD}"
_ROLLBACK: Final = "ROLLBACK AND NO CHAIN NO RELEASE"  # whatever completion_type says
_COMMIT: Final = "COMMIT AND NO CHAIN NO RELEASE"


class _Prepared(NamedTuple):
    """A batch, and all its changes grouped by table and kind."""

    batch: Batch
    groups: Sequence[Group]


class UndoPlan:
    """The steps that are left of a mistake. Methods raise ServerError and OperationError. Call `close` once.

    :ivar steps: their number
    :ivar pending: the steps below this number have yet to be carried out
    :ivar ledger: after `check`, the steps that conflict with later work, and those that need no undo
    """

    def __init__(
        self,
        session: DbaSession,
        mistake: Mistake,
        tables: Mapping[TableName, UndoTable],
        constraints: Constraints,
        writer: Writer,
        batch_rows: int,
        keeps_keys: Callable[[UndoTable], bool],
    ) -> None:
        """Set up an unchecked plan. `keeps_keys` tells whether a table's missing rows must have been deleted."""
        self.tables = tables
        self.steps = mistake.rows_left
        self.pending = self.steps
        self.writer = writer
        self._keeps_keys = keeps_keys
        self._session = session
        self._mistake = mistake
        self._constraints = constraints
        self._batch_rows = batch_rows
        self._repeated = RepeatedKeys(())  # until `check` has found them
        self._unrecorded: dict[TransactionPart, int] = {}  # what is left of each part, if no savepoint has said so yet
        # Tracing predicts each whole row, so that it can be compared after the write, but is ten times slower. Every
        # batch needs it if the result can depend on the values: with SQL statements, with MariaDB's slave_skip_errors,
        # which hides a row that has failed, and with a column that is generated from a TIMESTAMP. Otherwise the first
        # batch is enough to show that the server writes rows exactly.
        self._must_trace = (
            not self.writer.uses_events
            or read_row_event_settings(session).skips_errors
            or any(table.uses_time_zone for table in tables.values())
        )
        self._has_traced = False
        self.ledger = Ledger(constraints.rules)

    def close(self) -> None:
        self.ledger.close()

    def batches(self) -> Iterator[Batch]:
        return self._mistake.batches(self._batch_rows)

    def _prepare(self, batch: Batch) -> _Prepared:
        """Do the work on a batch that needs neither the session nor the ledger. Any thread may call this."""
        groups = group_pieces(batch.pieces, self.tables)
        for group in groups:
            # Compute the texts by which rows are compared ahead of their use. A delete has left no row to compare.
            if group.after is not None:
                compared = group.changed.union(group.table.key)
                group.after.forms(islice(compared, _FORMS_AHEAD // len(batch.steps)))  # the group caches the result
        return _Prepared(batch, groups)

    def check(self) -> None:
        """Find the conflicts of all steps, without locking a row. Also raises CannotUndoError."""
        counts = self._mistake.counts()
        # Steps with the same key can depend on each other only in a table that has inserts or updates.
        names = {name for name, kind in counts if kind is not ChangeKind.DELETE}
        # The check must know which keys several steps have. A single statement rarely has a key twice, so for that
        # case one pass both checks the rows on that assumption, and tests the assumption.
        is_simple = self._has_one_change_per_table(len(counts))
        groups = self._checked_groups() if is_simple else self._groups_of(names)
        self._repeated = RepeatedKeys(filter(lambda group: group.table.name in names, groups))
        # The assumption was wrong, or the first pass has only collected the keys.
        if self._repeated or not is_simple:
            self._check_again(finds_reinserted=False)
        self._wait_for(self.ledger.judge())
        # The row that has a deleted row's key may be that very row, which someone has already put back.
        has_deletes = any(kind is ChangeKind.DELETE for _, kind in counts)
        if has_deletes and self.ledger.has_conflict(ConflictKind.KEY_EXISTS):
            self._check_again(finds_reinserted=True)
            self._wait_for(self.ledger.judge())

    def _has_one_change_per_table(self, kinds: int) -> bool:
        """Return whether each table has a key, and one kind of change by one transaction.

        `kinds` is the number of kinds of change, summed over the tables.
        """
        parts = sum(1 for part in self._mistake.parts if part.rows_left)
        return kinds == len(self.tables) == parts and all(table.has_key for table in self.tables.values())

    def _check_again(self, *, finds_reinserted: bool) -> None:
        """Enter all steps in a new ledger. `finds_reinserted`: also look for deleted rows that are back unchanged."""
        self.ledger.close()
        self.ledger = Ledger(self._constraints.rules)
        self._wait_for(self._checked_groups(finds_reinserted=finds_reinserted))

    def _groups_of(self, names: Collection[TableName]) -> Iterator[Group]:
        """Yield the changes to some tables, without checking them."""
        if not names:
            return
        for batch in self.batches():
            yield from group_pieces([piece for piece in batch.pieces if piece.part.table in names], self.tables)
            self._session.tick()

    def _checked_groups(self, *, finds_reinserted: bool = False) -> Iterator[Group]:
        """Enter each batch in the ledger, and then yield its groups."""
        row_check = FirstCheck(
            self._session,
            self._constraints,
            self._repeated,
            self.ledger,
            keeps_keys=self._keeps_keys,
            finds_reinserted=finds_reinserted,
        )
        batches = Overlapped(map(self._prepare, self.batches()))
        for batch, groups in batches:
            self.writer.check_values(batch.pieces)
            with batches.computing_next():
                row_check.add(groups)
            self.report("Checked", batch)
            yield from groups

    def report(self, what: str, batch: Batch) -> None:
        """Show the progress after a batch, unless it is the only one."""
        if len(batch.steps) < self.steps:
            self._session.observer.progress(what, self.steps - batch.steps.start, self.steps, "rows")

    def show(self) -> None:
        """Show the SQL that has the effect of the undo."""
        observer = self._session.observer
        address = self._session.address
        observer.show(address, ["SET NAMES utf8mb4", SQL_SESSION])
        with closing(Ledger(self._constraints.rules)) as ledger:
            row_check = self._recheck(ledger, lock=False)
            for batch in self.batches():
                pieces = batch.without(self.ledger.omitted(batch.steps))
                assignments = row_check.add(group_pieces(pieces, self.tables))
                statements = self.writer.readable(pieces, assignments)
                for some in in_groups(chain(["START TRANSACTION"], statements, ["COMMIT"]), self._batch_rows):
                    observer.show(address, some)

    def carry_out(self, accept_conflicts: Callable[[], None]) -> Iterator[int]:
        """Undo the steps that are not skipped, and yield their number after each transaction. Rows may have changed
        since the check: `accept_conflicts` is called for further conflicts, before their batch changes anything.
        """
        batches = Overlapped(map(self._prepare, self.batches()))
        for prepared in batches:
            # There are no rows, and no transaction, if every step of the batch is skipped or needless.
            if rows := self._undo(prepared, batches, accept_conflicts):
                yield rows
            self.pending = prepared.batch.steps.start
            self.report("Undone", prepared.batch)

    def _undo(self, prepared: _Prepared, following: Overlapped[_Prepared], accept_conflicts: Callable[[], None]) -> int:
        """Commit the undo of one batch, and return the number of its steps that were neither skipped nor needless.

        The batch is tried again after a lock timeout or a deadlock, and without any new conflicts if `accept_conflicts`
        does not raise. `following` prepares the next batch while the server works.
        """
        batch = prepared.batch
        attempts = 0
        while True:
            omitted = self.ledger.omitted(batch.steps)
            pieces = batch.without(omitted)
            groups = group_pieces(pieces, self.tables) if omitted else prepared.groups
            try:
                conflicts = self._attempt(batch, pieces, groups, following)
            except QueryError as error:
                attempts += 1
                self._check_retry(error, attempts)
                continue
            if not conflicts:
                return sum(piece.run.rows for piece in pieces)
            for conflict in conflicts:
                self.ledger.add_conflict(conflict._replace(chain=self.ledger.chain_of(conflict.step)))
            self._wait_for(self.ledger.settle())
            accept_conflicts()

    def _check_retry(self, error: QueryError, attempts: int) -> None:
        """Pause before another attempt at a batch that has failed on a lock. Otherwise raise OperationError."""
        address = self._session.address
        if error.code not in _LOCK_ERRORS:
            raise OperationError(f"{address} has rolled back a batch", Reason.STATEMENT, cause=error) from error
        if attempts == _ATTEMPTS:
            raise OperationError(
                f"other transactions on {address} keep the rows locked",
                Reason.BUSY,
                cause=error,
                advice="Run the same command again to continue, perhaps with a smaller --batch-rows",
            ) from error
        self._session.tick(_PAUSE * attempts)

    def _attempt(
        self, batch: Batch, pieces: Sequence[Piece], groups: Sequence[Group], following: Overlapped[_Prepared]
    ) -> Iterable[Conflict]:
        """Lock and check the rows, and commit their undo. Or else roll back, and return the conflicts."""
        self._unrecorded |= {piece.part: piece.row for piece in batch.pieces}
        # Every step of the batch is skipped or needless. A later transaction records that.
        if not pieces:
            return ()
        with ExitStack() as overlap, self._transaction(groups), closing(Ledger(self._constraints.rules)) as ledger:
            row_check = self._recheck(ledger, lock=True)
            assignments = row_check.add(groups, trace_all=self._must_trace or not self._has_traced)
            self._wait_for(ledger.judge(self.ledger, batch.steps.start))
            # Applications have changed some of the rows, or their keys, since the first check.
            if conflicts := set(ledger.skipped(batch.steps).values()):
                return conflicts
            packets = self.writer.packets(pieces, groups, assignments)
            first = list(islice(packets, 1))  # the server is idle until it has that one
            overlap.enter_context(following.computing_next())
            try:
                has_written = self.writer.write(chain(first, packets))
            except QueryError as error:
                # Only a duplicate key, a missing partition or a CHECK constraint is the fault of a single row.
                if error.code not in _REJECTIONS:
                    raise
                # The error does not name the row. Find it in a new transaction, which is rolled back too.
                self._session.run(_ROLLBACK, "START TRANSACTION", _GUARD, timeout=_END_TIMEOUT)
                if rejected := list(self._rejected(pieces, assignments)):
                    return rejected
                # The search has not found the row, so there is none to skip, and the batch fails.
                raise
            if table := row_check.unexpected_table():
                raise CannotUndoError(
                    f"the rows written to {table.name} on {self._session.address} differed from the old rows, "
                    "so that batch was rolled back. A generated column that depends on the time zone can cause this",
                    Obstacle.NOT_APPLIED,
                )
            self._commit(batch, has_written=has_written)
        return ()

    def _commit(self, batch: Batch, *, has_written: bool) -> None:
        """Record the progress in the names of savepoints, which the server logs with the rows, and commit."""
        older_steps = range(batch.steps.start)
        # If all the remaining steps are skipped or needless, no transaction will follow. So this one records every part
        # as finished.
        if older_steps and not self.ledger.count_to_undo(older_steps):
            self._unrecorded = {part: 0 for part in self._mistake.parts if part.rows_left}
        names = self._mistake.savepoint_names(self._unrecorded)
        self._session.run(_CHECK_GUARD)
        for statements in in_groups((f"SAVEPOINT {name}; RELEASE SAVEPOINT {name}" for name in names), 500):
            self._session.run(*statements)
        self._session.run_locked(_COMMIT, _END_TIMEOUT)
        self._has_traced = True
        # If the batch had only updates that changed no value, the server has logged nothing, not even the savepoints.
        # The next batch then records this progress too.
        if has_written:
            self._unrecorded = {}

    def _rejected(self, pieces: Sequence[Piece], assignments: Mapping[int, Assignment]) -> Iterator[Conflict]:
        """Undo one row at a time, and yield the conflicts of those that the server rejects."""
        failed_chains: set[int] = set()
        for piece in pieces:
            for row in reversed(range(piece.run.rows)):
                single = piece.take(row, row + 1)
                row_chain = self.ledger.chain_of(single.step)
                # The server has rejected a newer step of this row, so the whole row is skipped already.
                if row_chain in failed_chains:
                    continue
                try:
                    groups = group_pieces([single], self.tables)
                    self.writer.write(self.writer.packets([single], groups, assignments))
                except QueryError as error:
                    # Any other error, such as a lock timeout, says nothing about the row.
                    if error.code not in _REJECTIONS:
                        return
                    failed_chains.add(row_chain)
                    yield Conflict(row_chain, single.step, _REJECTIONS[error.code], error.whole_text)
                    try:
                        self._session.run(_CHECK_GUARD, _GUARD)
                    except QueryError:  # the server has rolled the whole transaction back, so later rows prove nothing
                        return

    @contextmanager
    def _transaction(self, groups: Sequence[Group]) -> Iterator[None]:
        """Run the block in a transaction in which the tables are as planned, and roll back what it leaves open."""
        session = self._session
        try:
            # Without autocommit, no statement commits even if the applier has rolled back.
            session.run(SQL_SESSION, "SET SESSION autocommit = 0", "START TRANSACTION", _GUARD)
            for table in {group.table for group in groups}:
                session.query(f"SELECT 1 FROM {quote_table(table.name)} LIMIT 0 FOR UPDATE")  # keeps DDL away
                # Triggers matter only if the plan has assumed that the table has none.
                has_new_triggers = not table.may_have_triggers and has_triggers(session, table.name)
                if has_new_triggers or read_table(session, table.name) != table.matched.definition:
                    raise OperationError(
                        f"{table.name} was altered during the undo", Reason.CHANGED, advice="Run the same command again"
                    )
            check_writable(session)
            yield
        finally:
            with suppress(ServerError):  # a server that loses the connection rolls back by itself
                session.run(_ROLLBACK, "SET SESSION autocommit = 1", timeout=_END_TIMEOUT)

    def _recheck(self, ledger: Ledger, *, lock: bool) -> Recheck:
        """Return a check that enters its findings in `ledger`, and follows the decisions of the first check."""
        return Recheck(self._session, self._constraints, self._repeated, ledger, plan=self.ledger, lock=lock)

    def _wait_for(self, work: Iterable[object]) -> None:
        """Run a generator to its end, and meanwhile keep the session alive and let the user interrupt."""
        for _ in work:
            self._session.tick()
