"""List the rows that cannot be undone, and save the list as JSON lines."""

import hashlib
import json
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from kingbus_node.binlog.table_names import TableName
from kingbus_node.binlog.values import Value
from kingbus_node.jobs.recovery.undo.ledger import Conflict, ConflictKind, Ledger
from kingbus_node.jobs.recovery.undo.mistake import Batch, Mistake, Piece, TransactionPart
from kingbus_node.jobs.recovery.undo.tables import UndoTable
from kingbus_node.util.files import whole_file

_PHRASES: Final = {
    ConflictKind.CHANGED: "changed again: {}",
    ConflictKind.ROW_GONE: "not found: it was deleted, or its key has changed",
    ConflictKind.KEY_EXISTS: "another row now has its value of the key {}",
    ConflictKind.PARENT_GONE: "its parent row is missing (foreign key {})",
    ConflictKind.HAS_CHILDREN: "other rows now refer to it (foreign key {})",
    ConflictKind.REJECTED: "the server rejects it: {}",
}


class SkippedChange(NamedTuple):
    """A change of a row that has a conflict. The fields are those of a line in the saved list."""

    transaction: str
    table: str
    kind: ConflictKind
    key: dict[str, Value]  # the whole row, if the table has no key
    detail: str
    number: int  # among the transaction's changes to the table, from 0
    is_cause: bool  # otherwise another change of the same row has the conflict
    before: Value
    after: Value

    def describe(self) -> str:
        key = ", ".join(f"{name} = {json.dumps(value, ensure_ascii=False)[:80]}" for name, value in self.key.items())
        return f"{self.table} ({key}): {_PHRASES[self.kind].format(self.detail)}"


def skipped_changes(
    batches: Iterable[Batch], ledger: Ledger, tables: Mapping[TableName, UndoTable]
) -> Iterator[SkippedChange]:
    """Yield the changes of the rows that have a conflict, newest first."""
    for batch in batches:
        skipped = ledger.skipped(batch.steps)
        if not skipped:
            continue
        for piece in batch.pieces:
            table = tables[piece.part.table]
            for step in filter(skipped.__contains__, reversed(piece.steps)):
                yield _skipped_change(table, piece, step, skipped[step])


def _skipped_change(table: UndoTable, piece: Piece, step: int, conflict: Conflict) -> SkippedChange:
    """Decode the change with the number `step`, which is among those of `piece`."""
    run = piece.run
    row = step - piece.step
    before = table.decode(run.table, run.before[row]) if run.before else None
    after = table.decode(run.table, run.after[row]) if run.after else None
    values = after or before or {}
    return SkippedChange(
        transaction=piece.part.original.name,
        table=str(table.name),
        kind=conflict.kind,
        key={name: values[name] for name in table.names(table.key)},
        detail=conflict.detail,
        number=piece.row + row,
        is_cause=step == conflict.step,
        before=before,
        after=after,
    )


def count_by_column(ledger: Ledger) -> dict[str, int]:
    """Return in how many conflicting rows each column was changed again, the most frequent first."""
    counts: Counter[str] = Counter()
    for columns, rows in ledger.clashes():
        counts.update(dict.fromkeys(columns, rows))
    return dict(counts.most_common())


class ConflictFile:
    """The saved list. Its name depends only on what is to be undone, so a run that continues adds to it."""

    def __init__(self, directory: Path, mistake: Mistake, choice: str = "") -> None:
        """Choose the file's name. `choice` has the options that narrow the mistake, in a fixed order."""
        subject = "".join(part.digest for part in mistake.parts) + choice
        digest = hashlib.sha256(subject.encode(errors="surrogateescape")).hexdigest()[:12]
        self.path = (directory / f"undo-conflicts-{digest}.jsonl").absolute()
        self._first_done = {(part.original.name, str(part.table)): _first_done(part) for part in mistake.parts}

    def save(self, changes: Iterable[SkippedChange]) -> None:
        """Write a private file with the changes that earlier runs have skipped, and with these. Raises OSError."""
        with whole_file(self.path, temporary=f".{self.path.name}.part") as file:
            file.writelines(self._earlier_lines())
            file.writelines(json.dumps(change._asdict(), ensure_ascii=False).encode() + b"\n" for change in changes)

    def _earlier_lines(self) -> Iterator[bytes]:
        """Yield the saved lines about changes that earlier runs have got past. This run judges the others again."""
        # There is no file unless this run or an earlier one has saved conflicts.
        with suppress(FileNotFoundError), self.path.open("rb") as file:
            for line in file:
                with suppress(ValueError, LookupError, TypeError):  # not a line of ours
                    fields = json.loads(line)
                    if fields["number"] >= self._first_done[fields["transaction"], fields["table"]]:
                        yield line


def _first_done(part: TransactionPart) -> int:
    """Return the number of the oldest change that an earlier run has undone or skipped, with whatever options."""
    return min(left for one in (part, *part.shares) for left in (one.rows_left, *one.rows_left_by_scope.values()))
