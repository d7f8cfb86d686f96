"""Tell the user about the conflicts of a plan."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from itertools import islice
from pathlib import Path
from typing import Final

from kingbus_node.binlog.table_names import ChangeKind, TableName
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.jobs.context import JobContext
from kingbus_node.jobs.recovery.undo.conflicts import (
    ConflictFile,
    SkippedChange,
    count_by_column,
    skipped_changes,
)
from kingbus_node.jobs.recovery.undo.plan import UndoPlan
from kingbus_node.jobs.recovery.undo.request import ConflictsError, UndoResult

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
            yield change._replace(table=names.get(change.table, change.table))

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
    if skips or result.conflicts > _LISTED:
        session.perform(save, lambda: None)
    if not skips:
        done = f"the undo has stopped after {result.rows:,} rows" if result.rows else "nothing was changed"
        saved = f" The whole list is in {result.saved_to}." if result.saved_to else ""
        remedy = "To undo the rest, add --skip-conflicts"
        if unpaired is not None:
            remedy = (
                f"In {unpaired}, updated rows may have another key or none, so skipping could lose or double them. "
                "Take the later changes of those rows back, or leave the table out with --table"
            )
        raise ConflictsError(f"{rows} with later work, so {done}.{saved} {remedy}")


def _unpaired_table(plan: UndoPlan) -> TableName | None:
    """Return a table with a conflict in what may be half of an update, which a difference has as two changes."""
    for batch in plan.batches():
        halves = [one for one in batch.pieces if one.run.kind is not ChangeKind.UPDATE and one.part.may_split_updates]
        skipped = plan.ledger.skipped(batch.steps) if halves else {}
        for piece in halves:
            if any(step in skipped for step in piece.steps):
                return piece.part.table
    return None
