"""Tell from the log which dropped tables are back, and which DDL belongs to the mistake or its undo. No I/O."""

from __future__ import annotations

from collections.abc import Callable

from kingbus_node.binlog.changed_tables import Statement, changed_tables
from kingbus_node.binlog.table_names import ChangeKind, TableName
from kingbus_node.jobs.recovery.inversion.removals import read_removal
from kingbus_node.jobs.recovery.undo.lost_tables import LostTable
from kingbus_node.jobs.recovery.undo.mistake import Mistake, TransactionPart, part_digest
from kingbus_node.jobs.recovery.undo.records import WHOLE, ProgressRecord


class DroppedTableHistory:
    """The state of a mistake's lost tables, as far as the log has been read."""

    def __init__(self, mistake: Mistake, fold: Callable[[str], str]) -> None:
        self.returned: dict[LostTable, str] = {}  # with the transaction that renamed it
        self._lost = mistake.lost
        self._fold = fold
        self._own = {lost.original.name for lost in self._lost}
        self._passed: set[str] = set()  # those of them that have been read
        self._dropped = {lost.name: lost for lost in self._lost if lost.removal.drops}
        self._tables = {part.table for part in mistake.parts} | set(self._dropped)
        self._staged_parts = {
            part_digest(part.original.name, self._dropped[part.table].staging): part
            for part in mistake.parts
            if part.table in self._dropped
        }
        self._written: set[TransactionPart] = set()  # to the staging tables that exist

    @property
    def pending(self) -> list[LostTable]:
        """The tables that no earlier run has finished."""
        parts = ((lost, lost.original.parts.get(lost.name)) for lost in self._lost if lost not in self.returned)
        return [lost for lost, part in parts if part is None or part.rows_left]

    def explains(self, statement: Statement, transaction: str) -> bool:
        """Take account of a statement, and return whether it is no later alteration of the mistake's tables."""
        if transaction in self._own:
            self._passed.add(transaction)
            return True
        if not self._dropped:
            return False
        if record := ProgressRecord.parse(statement.data):
            if record.scope == WHOLE and record.digest in self._staged_parts:
                self._written.add(self._staged_parts[record.digest])
            return False
        named = [table for table, kinds in changed_tables(statement) if kinds[0] is ChangeKind.DDL]
        removal = read_removal(statement)
        hit = {table for table in self._tables if self._names(named, table)}
        staged = [lost for lost in self._dropped.values() if self._names(named, lost.staging)]
        for lost in staged:
            written = {part for part in self._written if part.table == lost.name}
            if removal is not None:
                self._written -= written
            elif lost.name in hit:
                self.returned[lost] = transaction
                for part in filter(None, (*written, lost.original.parts.get(lost.name))):
                    part.rows_left = 0
        if staged and removal is None:
            return True
        # A new table of the same name is judged by its present columns.
        return bool(hit) and (removal is None or removal.drops) and all(map(self._is_gone, hit))

    def _is_gone(self, table: TableName) -> bool:
        """Return whether a table has been dropped at this place in the log, and none of its rows are back."""
        lost = self._dropped.get(table)
        if lost is None or lost in self.returned or lost.original.name not in self._passed:
            return False
        part = lost.original.parts.get(table)
        return part is None or (part.rows_left == part.rows and not part.rows_left_by_scope)

    def _names(self, names: list[TableName], table: TableName) -> bool:
        return any(
            all(one is None or self._fold(one) == self._fold(str(own)) for one, own in zip(name, table, strict=True))
            for name in names
        )
