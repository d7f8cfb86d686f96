"""Narrow a mistake to the kinds of change and the columns that the user has chosen, and that are not yet undone.

An update is replaced by one that has changed only those columns. So what is not chosen looks like later work to the
rest of the undo, and keys need no special case.

A part is the changes of one transaction to one table. A scope is a set of bits that stand for its inserts, its deletes,
and the updates of each column. Savepoints record the progress by scope, so one run can undo what another has left out.

A statement's shape is the list of the tables that it has changed, and how. --table and --type select by shape, because
the rows that a trigger writes count as the type of the statement that fired it. A piece is some rows of one event.
"""

import pickle
from bisect import bisect_right
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass, replace
from itertools import chain, groupby, pairwise
from operator import attrgetter, itemgetter, ne
from typing import Final, NamedTuple

import numpy as np

from kingbus_node.binlog.columns import ImageColumns
from kingbus_node.binlog.invert import MappedTable, RowRun
from kingbus_node.binlog.scan import Bools
from kingbus_node.binlog.table_names import ChangeKind, ColumnPattern, TableName, column_name
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.facts.tables import TableDefinition, read_table
from kingbus_node.dbserver.queries import Queries
from kingbus_node.jobs.recovery.inversion.obstacles import Obstacle
from kingbus_node.jobs.recovery.inversion.transactions import describe_counts
from kingbus_node.jobs.recovery.undo.mistake import Mistake, Piece, TransactionPart
from kingbus_node.jobs.recovery.undo.original import StatementShape
from kingbus_node.jobs.recovery.undo.records import DELETES, INSERTS, WHOLE, column_scope
from kingbus_node.jobs.recovery.undo.tables import UndoTable
from kingbus_node.util.listing import list_some
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import suggest

_ROWS_AT_ONCE: Final = 10_000
_SCOPE_OF_ROWS: Final = {ChangeKind.INSERT: INSERTS, ChangeKind.DELETE: DELETES}


@dataclass(frozen=True, slots=True)
class Choice:
    """The options --type, --column and --keep-column. Without any, everything is chosen."""

    kinds: frozenset[ChangeKind] = frozenset()
    columns: Sequence[ColumnPattern] = ()
    kept: Sequence[ColumnPattern] = ()

    def __str__(self) -> str:
        """Return the options in a fixed order; '' if there are none."""
        options = {"--type": self.kinds, "--column": self.columns, "--keep-column": self.kept}
        return " ".join(sorted(f"{name} {value}" for name, values in options.items() for value in values))

    @property
    def is_everything(self) -> bool:
        return not (self.kinds or self.columns or self.kept)

    def undoes(self, table: TableName, column: str) -> bool:
        """Return whether the updates of a column are to be undone."""
        is_named = not self.columns or any(pattern.matches(table, column) for pattern in self.columns)
        return is_named and not any(pattern.matches(table, column) for pattern in self.kept)

    def kinds_in(self, part: TransactionPart, shape: StatementShape | None = None) -> frozenset[ChangeKind]:
        """Return the kinds of row change to undo in a part's statements of one shape, or by default in any."""
        if self.columns:
            return frozenset([ChangeKind.UPDATE])
        # Nothing in this part is left out by --table or --type.
        if part.selected is None:
            return frozenset(ChangeKind)
        # The caller gives a shape only if the selection differs between the part's statements.
        if shape:
            return part.selected[shape]
        return frozenset(chain.from_iterable(part.selected.values()))

    def select_transactions(self, mistake: Mistake) -> None:
        """Forget the transactions that cannot have changed a chosen column. Raises OperationError if none remains."""
        # Without --column, `Selection` has already removed the transactions that --type leaves out.
        if self.columns:
            # Without --type, any change of rows counts, because even a delete can cascade to a column by SET NULL.
            kinds = self.kinds or frozenset(ChangeKind) - {ChangeKind.DDL}
            mistake.originals[:] = [
                original
                for original in mistake.originals
                # `transaction.kinds` has, for each change to a selected table, the kinds that it may be. A transaction
                # without any has no rows to undo, and stays.
                if not original.transaction.kinds or any(map(kinds.intersection, original.transaction.kinds))
            ]
        if not mistake.originals:
            raise OperationError(
                f"the transactions have no change that matches {self}. The rows that a trigger has written count as "
                "the type of the statement that fired it",
                Reason.REQUEST,
                advice=Message("See ", suggest("binlogs search")),
            )

    def select_tables(self, server: Queries, mistake: Mistake) -> None:
        """Leave nothing to undo in the tables that have no chosen change, so that they cause no refusal. Raises
        OperationError for a name that matches no column, and ServerError.
        """
        if self.is_everything:
            return
        names = {part.table for part in mistake.parts}
        tables = {name: read_table(server, name) for name in names}
        named = {name for pattern in (*self.columns, *self.kept) for name in _tables_with(pattern, tables)}
        for part in mistake.parts:
            has_named_column = part.table in named
            if has_named_column and part.rows_left:
                _check_choice_of_columns(part)
            if not self._has_chosen_change(part, has_named_column=has_named_column):
                part.rows_left = 0

    def _has_chosen_change(self, part: TransactionPart, *, has_named_column: bool) -> bool:
        """Return whether a part has a change of a chosen kind, in a table that --column does not rule out."""
        if self.columns and not has_named_column:
            return False
        counts = part.original.transaction.counts
        return any(counts[part.table, kind] for kind in self.kinds_in(part))

    def keeping(self, columns: Sequence[str]) -> Choice:
        """Return this choice with --keep-column for some further columns."""
        return replace(self, kept=[*self.kept, *map(ColumnPattern.parse, columns)])

    @contextmanager
    def narrowed(
        self, mistake: Mistake, tables: Mapping[TableName, UndoTable], tick: Callable[[], None]
    ) -> Iterator[tuple[Mistake, int]]:
        """Yield the changes to undo, and how many further ones that are chosen were undone by runs with a choice."""
        # A part's `selected` is set if --table or --type selects only some of its changes.
        has_narrowed_part = any(part.is_partly_undone or part.selected is not None for part in mistake.parts)
        # No option and no earlier run has left anything out, so the changes need not be copied.
        if self.is_everything and not has_narrowed_part:
            yield mistake, 0
            return
        with closing(ChosenChanges(mistake, self, tables)) as chosen:
            chosen.fill(tick)
            yield chosen, chosen.undone_before

    def describe(self, chosen: Mistake, tables: Mapping[TableName, UndoTable]) -> Iterator[str]:
        """Yield the plan's lines about what is chosen."""

        def names(*, kept: bool) -> str:
            return ", ".join(
                column_name(table.name, name)
                for table in tables.values()
                for name in table.names(table.kept if kept else set(table.plain) - table.kept)
            )

        if self.columns:
            yield f"Only updates of {names(kept=False)} are undone. Other columns, inserts and deletes stay."
            return
        if self.kinds:
            types = " or ".join(sorted(self.kinds))
            yield f"Only changes of the type {types} are undone, with the effects of their triggers and cascades."
        if others := chosen.left_out:
            # Without --type, these are other changes to a table that --table reaches only by triggers or cascades.
            option = "--type" if self.kinds else "--table"
            yield f"The same transactions also made these changes, which {option} leaves out:"
            yield from (f"  {line}" for line in describe_counts(dict(reversed(others.items()))))
        if kept := names(kept=True):
            yield f"Updated rows keep their current values of {kept}. Inserts and deletes are still undone in full."


def _tables_with(pattern: ColumnPattern, tables: Mapping[TableName, TableDefinition | None]) -> set[TableName]:
    """Return the tables that have a matching column, or that are dropped and may have had one.

    Generated columns do not count. Raises OperationError if there is no such table.
    """
    found = set()
    for name, table in tables.items():
        if not pattern.table.may_match(name):
            continue
        # The definition is None if the table does not exist now. A column with a `formula` is generated.
        if not table or any(pattern.matches(name, column.name) and not column.formula for column in table.columns):
            found.add(name)
    if not found:
        raise OperationError(
            f"the changed tables ({list_some(sorted(map(str, tables)))}) have no column {pattern}, or it is a "
            "generated column",
            Reason.REQUEST,
            advice="Check the name. For a generated column, name the columns in its expression",
        )
    return found


def _check_choice_of_columns(part: TransactionPart) -> None:
    """Refuse to choose columns where a spare server, which has only the rows before and after, may hide updates."""
    if part.may_split_updates:
        raise part.original.transaction.cannot_undo(
            Obstacle.STATEMENT,
            f"may have updated rows of {part.table} that a spare server shows as deleted and inserted, because "
            "they have another key or none",
            advice="Leave out --column and --keep-column for that table",
        )


class _Columns(NamedTuple):
    """The columns of some updates, by position."""

    chosen: frozenset[int]
    done: frozenset[int]  # by earlier runs


class ChosenChanges(Mistake):
    """The chosen changes of a mistake that have yet to be undone, in a temporary file of their own. Call `fill` first.

    The steps are numbered again. But each change keeps its number within its part, because savepoints record those.
    """

    def __init__(self, whole: Mistake, choice: Choice, tables: Mapping[TableName, UndoTable]) -> None:
        """Set up the parts that record the progress of this choice, and tell the `tables` which columns are kept."""
        super().__init__()
        self.originals = whole.originals
        self.largest_row = whole.largest_row
        self.savepoints = whole.savepoints
        self.undone_before = 0  # the chosen changes that runs with a choice have undone or skipped
        self._complete = whole
        self._tables_by_name = tables
        self._counts: Counter[tuple[TableName, ChangeKind]] = Counter()
        self._scopes: dict[tuple[TableName, tuple[int | None, ...]], dict[int, int]] = {}
        self._offsets: list[int] = []  # where the file has the pieces of each batch, newest first
        for table in tables.values():
            table.kept = frozenset(at for at in table.plain if not choice.undoes(table.name, table.fields[at].name))
            table.is_narrowed = bool(table.kept)
            table.mixed = frozenset()
        self._parts: list[TransactionPart] = []
        self._numbers: dict[tuple[TransactionPart, StatementShape | None], int] = {}  # indexes in `_parts`
        for part in whole.parts:
            # A part has no rows left if an earlier run has finished it, or `select_tables` has found nothing chosen.
            if part.rows_left:
                self._add_part(part, choice)
            else:
                counts = part.original.transaction.counts
                kinds = frozenset(ChangeKind) - choice.kinds_in(part)
                self.left_out += Counter({(part.table, kind): counts[part.table, kind] for kind in sorted(kinds)})

    def _add_part(self, part: TransactionPart, choice: Choice) -> None:
        """Add an empty part for the chosen changes of `part`, or one for each shape if the choice differs by shape."""
        # A part whose statements have several shapes has a share for each of them.
        shapes = [share.shape for share in part.shares] if _differs_by_shape(part) else [None]
        for shape in shapes:
            scope = self._scope(part, choice.kinds_in(part, shape))
            self._numbers[part, shape] = len(self._parts)
            self._parts.append(
                TransactionPart(part.original, part.table, columns=part.columns, scope=scope, shape=shape)
            )

    def _number(self, piece: Piece) -> int:
        """Return the index of the part that records the progress of a piece."""
        # This key is missing if `_add_part` has added one part for each shape.
        number = self._numbers.get((piece.part, None))
        return self._numbers[piece.part, _shape_of(piece)] if number is None else number

    def _scope(self, part: TransactionPart, kinds: frozenset[ChangeKind]) -> int:
        """Return the scope that has these kinds of change, with the updates of only the chosen columns."""
        table = self._tables_by_name[part.table]
        if not table.kept and len(kinds) == len(ChangeKind):
            return WHOLE
        columns = sum(scope for at, scope in self._column_scopes(part).items() if at not in table.kept)
        scopes = {ChangeKind.INSERT: INSERTS, ChangeKind.DELETE: DELETES, ChangeKind.UPDATE: columns}
        return sum(scope for kind, scope in scopes.items() if kind in kinds)

    def _column_scopes(self, part: TransactionPart) -> dict[int, int]:
        """Return the scope of each column that a part has logged, by its present position."""
        key = (part.table, part.sources)
        plain = self._tables_by_name[part.table].plain
        if key not in self._scopes:
            # `sources` is empty unless a migration has followed the part, and has None for a column added since.
            logged = {at: part.sources[at] if part.sources else at for at in plain}
            self._scopes[key] = {at: column_scope(old) for at, old in logged.items() if old is not None}
        return self._scopes[key]

    def fill(self, tick: Callable[[], None]) -> None:
        """Go through the whole mistake once, and write its chosen changes to the file."""
        for batch in self._complete.batches(_ROWS_AT_ONCE):
            records = []
            for piece in sorted(self._narrow(batch.pieces), key=attrgetter("step"), reverse=True):
                part, row, _, run = piece
                index = self._number(piece)
                own = self._parts[index]
                own.rows_left += run.rows
                own.rows = own.rows_left
                self._counts[part.table, run.kind] += run.rows
                size = sum(sum(map(len, images)) for images in (run.before, run.after) if images)
                number = self.maps.setdefault(run.table, len(self.maps))
                records.append((index, row, size, number, run.before, run.after, run.hides_cascades))
            self._offsets.append(self._file.tell())
            pickle.dump(records, self._file)
            tick()

    @property
    def parts(self) -> list[TransactionPart]:
        return self._parts

    def counts(self) -> Counter[tuple[TableName, ChangeKind]]:
        return Counter(dict(reversed(self._counts.items())))

    def _pieces(self) -> Iterator[tuple[Piece, int]]:
        """Yield the pieces that `fill` has stored, newest first, and about how many bytes each has."""
        maps = list(self.maps)
        step = self._counts.total()
        for offset in self._offsets:
            self._file.seek(offset)
            for part, row, size, number, *fields in pickle.load(self._file):  # noqa: S301 - our own file
                run = RowRun(maps[number], *fields)
                step -= run.rows
                yield Piece(self._parts[part], row, step, run), size

    def _narrow(self, pieces: Sequence[Piece]) -> Iterator[Piece]:
        """Yield the changes that are chosen and not yet undone, in any order. Count the others."""
        updates: dict[tuple[MappedTable, _Columns], list[Piece]] = defaultdict(list)
        for piece, done in chain.from_iterable(map(_split_by_progress, pieces)):
            scope = self._parts[self._number(piece)].scope
            kind = piece.run.kind
            has_columns = bool(scope & ~(INSERTS | DELETES))
            chosen_rows = scope & _SCOPE_OF_ROWS.get(kind, 0)  # nonzero for a chosen insert or delete
            # `done` is the scope that earlier runs have undone or skipped in these rows; 0 if they have done nothing.
            if scope == WHOLE and not done:
                yield piece
            elif kind is ChangeKind.UPDATE and has_columns:
                columns = _Columns(chosen=self._columns_in(piece.part, scope), done=self._columns_in(piece.part, done))
                updates[piece.run.table, columns].append(piece)
            elif chosen_rows & done:
                # These inserts or deletes are chosen, but an earlier run has dealt with them.
                self.undone_before += piece.run.rows
            elif chosen_rows:
                yield piece
            elif kind is not ChangeKind.UPDATE or piece.part.selected is not None:
                # These changes are not chosen, and the plan lists them as left out. It does not list the updates of a
                # table in which the options for columns have left no column to undo.
                self.left_out[piece.part.table, kind] += piece.run.rows
        for (_, columns), alike in updates.items():
            yield from self._narrow_updates(alike, columns)

    def _columns_in(self, part: TransactionPart, scope: int) -> frozenset[int]:
        """Return the present positions of the columns whose updates are in a scope."""
        return frozenset(position for position, bit in self._column_scopes(part).items() if bit & scope)

    def _narrow_updates(self, pieces: Sequence[Piece], columns: _Columns) -> Iterator[Piece]:
        """Yield updates of one table that change only the chosen columns, and leave out those with nothing to undo.

        The new row of each is as earlier runs have left it, and the old row also has the old values of the chosen
        columns.
        """
        table = self._tables_by_name[pieces[0].part.table]
        table.is_narrowed |= bool(columns.done)
        updates = _Updates(table, pieces)
        restored = columns.chosen | columns.done
        is_left = updates.change(columns.chosen - columns.done)
        self.undone_before += int((updates.change(columns.chosen) & ~is_left).sum())
        # None of these updates has changed a chosen column, other than those that earlier runs have undone.
        if not is_left.any():
            return
        # If only some changed inputs of a generated column or a CHECK are restored, no image has the right result.
        for _, inputs in table.formulas:
            if (is_left & updates.change(inputs & restored) & updates.change(inputs - restored)).any():
                table.mixed |= inputs - restored
        before = updates.undone_in(restored)
        after = updates.undone_in(columns.done)
        start = 0
        flags = is_left.tolist()
        for part, row, step, run in pieces:
            first = start
            for is_wanted, alike in groupby(flags[first : first + run.rows]):
                end = start + len(list(alike))
                # A piece has consecutive rows, so it is cut around the updates that have nothing left to undo.
                if is_wanted:
                    narrowed = RowRun(run.table, before[start:end], after[start:end], run.hides_cascades)
                    yield Piece(part, row + start - first, step + start - first, narrowed)
                start = end


def _differs_by_shape(part: TransactionPart) -> bool:
    """Return whether a type of change is selected in one statement and not in another, as in a trigger's table."""
    # `selected` has the selected kinds of change by shape. It is None if all are selected.
    selected = part.selected or {}
    kinds = set(chain.from_iterable(selected.values()))
    return any((part.table, kind) in shape.changes for shape, own in selected.items() for kind in kinds - own)


def _shape_of(piece: Piece) -> StatementShape:
    """Return the shape of the statement that has made the changes of a piece."""
    statements = piece.part.statements
    return statements[bisect_right(statements, piece.row, key=itemgetter(0))][1]


def _split_by_progress(piece: Piece) -> Iterator[tuple[Piece, int]]:
    """Cut a piece where earlier runs have stopped, and yield each portion with the scope that is done in it."""
    records = list(piece.part.rows_left_by_scope.items())
    rows = piece.run.rows
    # A share has the progress of earlier runs that have selected only the statements of one shape.
    for share in piece.part.shares:
        if share.shape is _shape_of(piece):
            records += [*share.rows_left_by_scope.items(), (WHOLE, share.rows_left)]
    if not records:
        yield piece, 0
        return
    cuts = {left - piece.row for _, left in records if 0 < left - piece.row < rows}
    for start, end in pairwise([0, *sorted(cuts), rows]):
        done = 0
        for scope, left in records:
            # An undo works from the last change backwards, so the rows from `left` on are done in this scope.
            if left <= piece.row + start:
                done |= scope
        yield piece.take(start, end), done


class _Updates:
    """Updates of one table, column by column."""

    def __init__(self, table: UndoTable, pieces: Sequence[Piece]) -> None:
        self._mapped = pieces[0].run.table
        self._inputs = dict(table.formulas)
        self._after = [image for piece in pieces for image in piece.run.after or ()]
        before = [image for piece in pieces for image in piece.run.before or ()]
        self._both = ImageColumns(self._mapped, self._after + before)
        self._changes: dict[int, Bools] = {}

    def change(self, positions: frozenset[int]) -> Bools:
        """Return for each update whether it changes one of these columns."""
        rows = len(self._after)
        found = np.zeros(rows, np.bool_)
        for at in positions:
            if at not in self._changes:
                values = self._both.values(at)
                self._changes[at] = np.fromiter(map(ne, values[:rows], values[rows:], strict=True), np.bool_, rows)
            found |= self._changes[at]
        return found

    def undone_in(self, positions: frozenset[int]) -> list[bytes]:
        """Return the updated rows with the old values of these columns, and of those that are computed from them."""
        if not positions:
            return self._after
        new = np.arange(len(self._after))
        # A generated column gets its old value in the rows in which one of its changed inputs does.
        is_old = {at: self.change(positions & self._inputs.get(at, {at})) for at, _ in self._mapped.columns}
        return self._both.blend({at: np.where(old, new + len(new), new) for at, old in is_old.items()})
