"""Tell the user about the conflicts of a plan."""

from collections.abc import Iterator, Mapping, Sequence
from itertools import islice
from pathlib import Path
from typing import Final

from kingbus_node.binlog.table_names import ChangeKind, TableName
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.facts.foreign_keys import read_foreign_keys
from kingbus_node.jobs.context import JobContext
from kingbus_node.jobs.recovery.undo.conflicts import ConflictFile, SkippedChange, count_by_column, skipped_changes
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
    skip_conflicts: bool,
) -> None:
    """Show the conflicts and enter them in `result`, if there are any. Save them if they are skipped, or too many.

    Raises ConflictsError unless they are to be skipped, and can be. `staged` has the names under which dropped tables
    are being filled.

    This is called after the first check, and again whenever a batch meets new conflicts.
    """
    result.conflicts = plan.ledger.count()
    if not result.conflicts:
        return
    unpaired = _unpaired_table(plan)
    will_skip = skip_conflicts and unpaired is None

    def save() -> None:
        file.save(_skipped_changes(session, plan, staged))
        result.saved_to = Path(context.keep_file(file.path))

    shown_before = result.conflict_rows
    # A row may have several skipped changes. List only the one that has the conflict.
    causes = (change for change in _skipped_changes(session, plan, staged) if change.is_cause)
    result.conflict_rows = list(islice(causes, _LISTED))
    session.observer.note(f"{_count_rows(result)} with later work{', and will be skipped' if will_skip else ''}:")
    if not context.is_remote:
        _show_rows(session, result, shown_before)
    result.conflict_columns = count_by_column(plan.ledger)
    # There are no counts if all conflicts are about keys or missing rows.
    if counts := ", ".join(f"{name} in {count:,}" for name, count in result.conflict_columns.items()):
        session.observer.note(f"Changed again, by column: {counts}")
    for line in _describe_reused_keys(session, plan, result.conflict_rows):
        session.observer.note(line)
    if context.is_remote:  # more people can read a pod's log than the tables, so the rows go only into the file
        result.conflict_rows = []
        save()
        session.observer.note(f"  see {result.saved_to}")
    elif will_skip or result.conflicts > _LISTED:
        session.perform(save, preview=lambda: None)
    if not will_skip:
        raise _conflicts_error(result, unpaired)


def _skipped_changes(
    session: DbaSession, plan: UndoPlan, staged: Mapping[TableName, TableName]
) -> Iterator[SkippedChange]:
    """Yield the changes of the conflicting rows, with each staging table under the name that the user knows."""
    names = {str(staging): str(name) for name, staging in staged.items()}
    for change in skipped_changes(plan.batches(), plan.ledger, plan.tables):
        session.tick()
        name = names.get(change.table, change.table)
        yield change._replace(table=name, detail=change.detail.replace(change.table, name))


def _count_rows(result: UndoResult) -> str:
    return "1 row conflicts" if result.conflicts == 1 else f"{result.conflicts:,} rows conflict"


def _show_rows(session: DbaSession, result: UndoResult, shown_before: Sequence[SkippedChange]) -> None:
    """List the first conflicting rows, without those that an earlier report of this run has listed."""
    for change in result.conflict_rows:
        if change not in shown_before:
            session.observer.note(f"  {change.describe()}")
    if result.conflicts > _LISTED:
        session.observer.note(f"  and {result.conflicts - _LISTED:,} more")


def _conflicts_error(result: UndoResult, unpaired: TableName | None) -> ConflictsError:
    """Return the error that stops the undo. `unpaired` is a table whose conflicts cannot be skipped, if any."""
    # Rows have been undone if the conflict arose after the first check, and was found in a later batch.
    done = f"the undo has stopped after {result.rows:,} rows" if result.rows else "nothing was changed"
    problem = f"{_count_rows(result)} with later work, so {done}"
    # The list was too long to show, or an earlier run has saved the rows that it skipped.
    if result.saved_to:
        problem += f". The whole list is in {result.saved_to}"
    if unpaired is None:
        return SkippableConflictsError(problem)
    return ConflictsError(
        f"{problem}. The rows of {unpaired} cannot be skipped: a spare server shows an update as a delete and an "
        "insert if the key has changed or the table has none, so skipping could lose or double a row",
        advice=f"Revert the later changes of those rows first, or add --keep-table {shell_words(unpaired)} to leave "
        "that table as it is",
    )


def report_needless(session: DbaSession, plan: UndoPlan, result: UndoResult) -> None:
    """Count and show the changes that need no undo."""
    counts = plan.ledger.count_needless(range(plan.steps))
    result.rows_already_restored = counts[Needless.RESTORED]
    result.rows_deleted_since = counts[Needless.DELETED]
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
    """Return a table with a conflict in a delete or an insert that may be one half of an update, or None.

    A spare server shows an update as these two changes if it finds no key that the old and the new row share.
    """
    for batch in plan.batches():
        halves = [one for one in batch.pieces if one.run.kind is not ChangeKind.UPDATE and one.part.may_split_updates]
        skipped = plan.ledger.skipped(batch.steps) if halves else {}
        for piece in halves:
            if any(step in skipped for step in piece.steps):
                return piece.part.table
    return None
