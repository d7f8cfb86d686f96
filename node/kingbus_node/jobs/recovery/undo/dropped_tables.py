"""Tell from the log which dropped tables are back, and which DDL belongs to the mistake or its undo. No I/O.

An undo fills a dropped table under a staging name, and then renames it. Only that RENAME counts: the next run drops a
staging table that an interrupted run has left, and starts over.

A part is the changes of one transaction to one table, and `rows_left` counts those that have yet to be undone. The rows
that a DROP or a TRUNCATE has removed are a part too. An undo logs its progress in each part as the name of a savepoint.
"""

from collections.abc import Callable, Sequence
from enum import Enum, auto

from kingbus_node.binlog.changed_tables import Statement, changed_tables
from kingbus_node.binlog.table_names import ChangeKind, TableName
from kingbus_node.jobs.recovery.inversion.removals import read_removal
from kingbus_node.jobs.recovery.undo.lost_tables import LostTable
from kingbus_node.jobs.recovery.undo.mistake import Mistake, TransactionPart, part_digest
from kingbus_node.jobs.recovery.undo.records import WHOLE, ProgressRecord


class _State(Enum):
    """The state of a table that the mistake drops or empties, at the place up to which the log has been read."""

    INTACT = auto()  # the DROP or TRUNCATE has not been read yet
    LOST = auto()
    RESTORED = auto()  # an earlier run has given its staging table the old name


class DroppedTableHistory:
    """Follows a mistake's lost tables through the log. Give `explains` every statement, in order.

    :ivar restoring_transactions: the RENAME transactions with which earlier runs have brought tables back
    """

    def __init__(self, mistake: Mistake, fold: Callable[[str], str]) -> None:
        """Begin before the mistake. `fold` returns the name of a database or a table as the source compares it."""
        self.restoring_transactions: set[str] = set()
        self._fold = fold
        self._states = dict.fromkeys(mistake.lost, _State.INTACT)
        self._lost_by: dict[str, list[LostTable]] = {}  # by the transaction with the DROP or TRUNCATE
        for lost in mistake.lost:
            self._lost_by.setdefault(lost.original.name, []).append(lost)
        self._dropped = {lost.name: lost for lost in mistake.lost if lost.removal.drops}
        self._tables = {part.table for part in mistake.parts} | set(self._dropped)
        self._staged_parts = {  # by the digest that they have in savepoints while they go to a staging table
            part_digest(part.original.name, self._dropped[part.table].staging): part
            for part in mistake.parts
            if part.table in self._dropped
        }
        self._written: set[TransactionPart] = set()  # to the staging tables that exist

    @property
    def pending(self) -> list[LostTable]:
        """The tables that no earlier run has finished."""
        pending = []
        for lost, state in self._states.items():
            part = lost.original.parts.get(lost.name)  # None if the table had no rows
            # Only a table that an undo has created again becomes RESTORED. Any other is finished once all its rows are
            # back. If it had none, it stays pending, because its AUTO_INCREMENT counter may be too low.
            if state is not _State.RESTORED and (part is None or part.rows_left):
                pending.append(lost)
        return pending

    def explains(self, statement: Statement, transaction: str) -> bool:
        """Take account of a statement, and return whether it is DDL that does not stand in the way of the undo.

        That is the mistake's own DROP or TRUNCATE, the DDL of an earlier undo, and DDL on a new table that has taken
        the name of a dropped one. The caller has to judge any other statement.
        """
        if transaction in self._lost_by:
            for lost in self._lost_by[transaction]:
                # A table never goes back from RESTORED, even if its DROP is read again.
                if self._states[lost] is _State.INTACT:
                    self._states[lost] = _State.LOST
            return True
        # The mistake has dropped no table, so no undo has had a staging table.
        if not self._dropped:
            return False
        # A savepoint is no DDL. But it may show that an earlier undo has written rows to a staging table.
        if record := ProgressRecord.parse(statement.data):
            # A narrower scope covers only some columns or kinds of change, so the part would not be finished.
            if record.scope == WHOLE and record.digest in self._staged_parts:
                self._written.add(self._staged_parts[record.digest])
            return False
        return self._explains_ddl(statement, transaction)

    def _explains_ddl(self, statement: Statement, transaction: str) -> bool:
        """Follow DDL on the staging tables, and return whether a statement is harmless DDL, as in `explains`."""
        named = [table for table, kinds in changed_tables(statement) if kinds[0] is ChangeKind.DDL]
        removal = read_removal(statement)
        named_tables = {table for table in self._tables if self._is_among(table, named)}
        with_named_staging = [lost for lost in self._dropped.values() if self._is_among(lost.staging, named)]
        # An earlier undo has created, altered or renamed a staging table. `removal` is set for DROP and TRUNCATE.
        if removal is None and with_named_staging:
            for lost in with_named_staging:
                if lost.name in named_tables:  # only the RENAME names both
                    self._mark_restored(lost, transaction)
            return True
        for lost in with_named_staging:  # the staging table is removed, and its rows with it
            self._written -= self._written_to(lost)
        # A later TRUNCATE, or a removal of partitions, is left to the caller.
        if removal is not None and not removal.drops:
            return False
        # Someone has created, altered or dropped a new table with the name of a dropped one. That is harmless while it
        # has none of the old rows, because its present columns are compared with the old ones later.
        return bool(named_tables) and all(map(self._is_gone, named_tables))

    def _written_to(self, lost: LostTable) -> set[TransactionPart]:
        """Return the parts that an earlier run has undone in the staging table of a dropped table."""
        return {part for part in self._written if part.table == lost.name}

    def _mark_restored(self, lost: LostTable, transaction: str) -> None:
        """Count a dropped table as back, with its rows and the other changes that were undone in its staging table."""
        self._states[lost] = _State.RESTORED
        self.restoring_transactions.add(transaction)
        for part in self._written_to(lost):
            part.rows_left = 0
        if (dropped_rows := lost.original.parts.get(lost.name)) is not None:
            dropped_rows.rows_left = 0

    def _is_gone(self, table: TableName) -> bool:
        """Return whether a table has been dropped at this place in the log, and none of its rows are back."""
        lost = self._dropped.get(table)
        if lost is None or self._states[lost] is not _State.LOST:
            return False
        part = lost.original.parts.get(table)
        # The table was empty, or no run has undone any of its rows, not even for only some columns or kinds of change.
        return part is None or (part.rows_left == part.rows and not part.rows_left_by_scope)

    def _is_among(self, table: TableName, names: Sequence[TableName]) -> bool:
        """Return whether a table is one of `names`. In those, None stands for any database or any table."""
        return any(
            all(one is None or self._fold(one) == self._fold(str(own)) for one, own in zip(name, table, strict=True))
            for name in names
        )
