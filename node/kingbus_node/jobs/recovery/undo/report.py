"""Tell the user about the conflicts of a plan."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from itertools import islice
from pathlib import Path
from typing import Final

from kingbus_node.binlog.table_names import ChangeKind, TableName
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.facts.foreign_keys import read_foreign_keys
from kingbus_node.jobs.context import JobContext
from kingbus_node.jobs.recovery.undo.conflicts import (
    ConflictFile,
    SkippedChange,
    count_by_column,
    skipped_changes,
)
from kingbus_node.jobs.recovery.undo.ledger import ConflictKind, Needless
from kingbus_node.jobs.recovery.undo.plan import UndoPlan
from kingbus_node.jobs.recovery.undo.request import ConflictsError, SkippableConflictsError, UndoResult
from kingbus_node.util.listing import list_some
from kingbus_node.util.suggestions import shell_words

_LISTED: Final = 100  # conflicts


def report_conflicts(
    context: JobContext,
    session: DbaSession,
    plan: UndoPlan,
    file: ConflictFile,
    staged: Mapping[TableName, TableName],
    result: UndoResult,
    *,
    skips: bool,
) -> None:
    """Show and save the conflicts, if there are any. Raises ConflictsError unless they are to be skipped."""
    result.conflicts = plan.ledger.count()
    if not result.conflicts:
        return
    unpaired = _unpaired_table(plan)
    skips = skips and unpaired is None

    def changes() -> Iterator[SkippedChange]:
        names = {str(staging): str(name) for name, staging in staged.items()}
        for change in skipped_changes(plan.batches(), plan.ledger, plan.tables):
            session.tick()
            name = names.get(change.table, change.table)
            yield change._replace(table=name, detail=change.detail.replace(change.table, name))

    def save() -> None:
        file.save(changes())
        result.saved_to = Path(context.keep_file(file.path))

    causes = (change for change in changes() if change.is_cause)
    shown, result.conflict_rows = result.conflict_rows, list(islice(causes, _LISTED))
    rows = "1 row conflicts" if result.conflicts == 1 else f"{result.conflicts:,} rows conflict"
    session.observer.note(f"{rows} with later work{', and will be skipped' if skips else ''}:")
    for change in result.conflict_rows:
        if change not in shown:
            session.observer.note(f"  {change.describe()}")
    if result.conflicts > _LISTED:
        session.observer.note(f"  and {result.conflicts - _LISTED:,} more")
    result.conflict_columns = count_by_column(plan.ledger)
    if counts := ", ".join(f"{name} in {count:,}" for name, count in result.conflict_columns.items()):
        session.observer.note(f"Changed again, by column: {counts}")
    for line in _describe_reused_keys(session, plan, result.conflict_rows):
        session.observer.note(line)
    if skips or result.conflicts > _LISTED:
        session.perform(save, lambda: None)
    if not skips:
        done = f"the undo has stopped after {result.rows:,} rows" if result.rows else "nothing was changed"
        saved = f" The whole list is in {result.saved_to}." if result.saved_to else ""
        problem = f"{rows} with later work, so {done}.{saved}"
        if unpaired is None:
            raise SkippableConflictsError(problem)
        raise ConflictsError(
            f"{problem} The rows of {unpaired} cannot be skipped: a spare server shows an update as a delete and an "
            "insert if the key has changed or the table has none, so skipping could lose or double a row. Revert the "
            f"later changes of those rows first, or add --keep-table {shell_words(unpaired)} to leave that table as "
            "it is"
        )


def report_needless(session: DbaSession, plan: UndoPlan, result: UndoResult) -> None:
    """Count and show the changes that need no undo."""
    counts = plan.ledger.count_needless(range(plan.steps))
    result.rows_already_restored, result.rows_deleted_since = counts[Needless.RESTORED], counts[Needless.DELETED]
    reasons = {Needless.RESTORED: "already has its old values", Needless.DELETED: "was deleted after the mistake"}
    for reason, count in counts.items():
        changes = "1 row change needs" if count == 1 else f"{count:,} row changes need"
        session.observer.note(f"{changes} no undo, because the row {reasons[reason]}.")


def _describe_reused_keys(session: DbaSession, plan: UndoPlan, conflicts: Sequence[SkippedChange]) -> Iterator[str]:
    """Warn that a new row inherits the children of the lost row whose key it has. Only the user knows if it should."""
    names = {conflict.table for conflict in conflicts if conflict.kind is ConflictKind.KEY_EXISTS}
    for parent in (table for table in plan.tables if str(table) in names):
        keys = read_foreign_keys(session, [parent], may_list=session.grants.has("PROCESS"))
        if children := sorted({str(key.child) for key in keys if key.parent == parent}):
            yield (
                f"Warning: where a new row of {parent} has the key of a lost one, the old rows of "
                f"{list_some(children)} refer to that new row. Check them."
            )


def _unpaired_table(plan: UndoPlan) -> TableName | None:
    """Return a table with a conflict in what may be half of an update, which a difference has as two changes."""
    for batch in plan.batches():
        halves = [one for one in batch.pieces if one.run.kind is not ChangeKind.UPDATE and one.part.may_split_updates]
        skipped = plan.ledger.skipped(batch.steps) if halves else {}
        for piece in halves:
            if any(step in skipped for step in piece.steps):
                return piece.part.table
    return None
