"""The changes of a batch, gathered by table and kind, so that they can be handled column by column. No I/O."""

from collections.abc import Iterable, Mapping, Sequence
from functools import cached_property
from itertools import chain, compress, repeat
from operator import ne

from kingbus_node.binlog.columns import ImageColumns
from kingbus_node.binlog.invert import MappedTable, RowRun
from kingbus_node.binlog.table_names import ChangeKind, TableName
from kingbus_node.jobs.recovery.inversion.forms import Forms
from kingbus_node.jobs.recovery.undo.mistake import Piece
from kingbus_node.jobs.recovery.undo.tables import UndoTable


class Images:
    """The rows of a group, either before or after their changes."""

    def __init__(self, table: UndoTable, mapped: MappedTable, images: Sequence[bytes]) -> None:
        self.columns = ImageColumns(mapped, images)
        self._table = table
        self._forms: dict[int, list[str]] = {}

    def forms(self, positions: Iterable[int]) -> list[Forms]:
        """Return some columns of each row, as the texts by which values are compared. Each column is cached."""
        return list(zip(*map(self._column, positions), strict=True))

    def _column(self, position: int) -> list[str]:
        if position not in self._forms:
            self._forms[position] = self._table.fields[position].forms(self.columns.values(position))
        return self._forms[position]


class Group:
    """Changes of one kind to one table. An undo expects the rows `after`, and is to bring back those `before`.

    Inserts have no rows `before`, and deletes have none `after`. `steps` has the number of each change in the undo.
    """

    def __init__(self, table: UndoTable, steps: Sequence[int], run: RowRun) -> None:
        self.table = table
        self.steps = steps
        self.run = run
        self.before = Images(table, run.table, run.before) if run.before else None
        self.after = Images(table, run.table, run.after) if run.after else None

    @property
    def is_update(self) -> bool:
        return self.before is not None and self.after is not None

    @cached_property
    def changed(self) -> frozenset[int]:
        """The columns that an update has changed in any row; for inserts and deletes, all columns.

        Generated columns are never included.
        """
        if self.before is None or self.after is None:
            return frozenset(self.table.plain)
        before = self.before.columns
        after = self.after.columns
        return frozenset(position for position in self.table.plain if before.differs_from(after, position))

    def changes(self) -> Iterable[frozenset[int]]:
        """Return `changed` for each row."""
        # All rows have the same result: every column for inserts and deletes, or none if the updates changed no value.
        if self.before is None or self.after is None or not self.changed:
            return repeat(self.changed)
        positions = list(self.changed)
        before = self.before.columns
        after = self.after.columns
        differences = (map(ne, before.values(position), after.values(position), strict=True) for position in positions)
        return (frozenset(compress(positions, row)) for row in zip(*differences, strict=True))

    def subset(self, rows: Sequence[int]) -> Group:
        """Return the changes with these indexes, which ascend."""
        if len(rows) == len(self.steps):
            return self
        run = self.run
        before = run.before and [run.before[row] for row in rows]
        after = run.after and [run.after[row] for row in rows]
        return Group(self.table, [self.steps[row] for row in rows], RowRun(run.table, before, after))


def group_pieces(pieces: Sequence[Piece], tables: Mapping[TableName, UndoTable]) -> list[Group]:
    """Gather pieces, which are newest first. In each group, the steps ascend."""
    alike: dict[tuple[MappedTable, ChangeKind], list[Piece]] = {}
    for piece in reversed(pieces):
        alike.setdefault((piece.run.table, piece.run.kind), []).append(piece)
    groups = []
    for (mapped, _), members in alike.items():
        before = list(chain.from_iterable(piece.run.before or () for piece in members))
        after = list(chain.from_iterable(piece.run.after or () for piece in members))
        steps = list(chain.from_iterable(piece.steps for piece in members))
        groups.append(Group(tables[mapped.map.name], steps, RowRun(mapped, before or None, after or None)))
    return groups
