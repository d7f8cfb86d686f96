"""The facts about a table that decide which of its columns an undo compares and writes."""

import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import replace
from typing import NamedTuple

from kingbus_node.binlog.invert import MappedTable
from kingbus_node.binlog.rows import read_image
from kingbus_node.binlog.table_map import ColumnType, TableMap
from kingbus_node.binlog.values import Value, decode_image
from kingbus_node.dbserver.columns import TableColumn
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.facts.tables import has_triggers, read_unenforced_checks
from kingbus_node.jobs.recovery.inversion.forms import Field
from kingbus_node.jobs.recovery.inversion.lookup import RowLookup
from kingbus_node.jobs.recovery.inversion.tables import MatchedTable


class Formula(NamedTuple):
    """Something that the server computes from a row: a generated column, a hidden hash, or a CHECK constraint."""

    position: int | None  # in a row image; None for a constraint
    inputs: frozenset[int]  # the plain columns that it depends on; in doubt, a column is included

    @property
    def is_check(self) -> bool:
        return self.position is None


class UndoTable:
    """A table whose changes are to be undone. Columns are named by their positions in a row image.

    :ivar fields: the columns that are both stored and logged
    :ivar plain: those of them that are not generated
    :ivar auto_updated: those with ON UPDATE CURRENT_TIMESTAMP
    :ivar key: the columns by which a row is found: those of a unique key, or else all plain ones
    :ivar uses_time_zone: a generated column is computed from a TIMESTAMP, and so depends on the session's time zone
    :ivar is_narrowed: its updates may have changed more columns than their images show, because of a choice of columns
    :ivar kept: the columns that the user has not chosen
    :ivar mixed: the kept columns that an update has changed together with a chosen input of the same formula
    """

    def __init__(self, session: DbaSession, matched: MatchedTable) -> None:
        self.name = matched.name
        self.matched = matched
        columns = matched.definition.columns
        self.fields: Mapping[int, Field] = {field.position: field for field in matched.fields}
        self.plain = [position for position in self.fields if not columns[position].formula]
        self.auto_updated = frozenset(position for position in self.plain if columns[position].is_stamped)
        self.json_columns = [
            position for position in self.plain if self.fields[position].column.type is ColumnType.JSON
        ]
        self.key = [field.position for field in matched.key] or self.plain
        self.has_key = bool(matched.key)
        self.lookup = RowLookup(self.name, self.fields_at(self.key), matched.index, is_scan=not self.has_key)
        self.formulas = _formulas(matched, read_unenforced_checks(session, self.name))
        self.uses_time_zone = any(
            not formula.is_check and columns[position].type == "timestamp"
            for formula in self.formulas
            for position in formula.inputs
        )
        # Without the privilege, a server hides triggers and reports no error.
        self.sees_triggers = session.grants.has("TRIGGER", f"{self.name.database}.*")
        self.may_have_triggers = not self.sees_triggers or has_triggers(session, self.name)
        # `choice.ChosenChanges` sets these.
        self.is_narrowed = False
        self.kept: frozenset[int] = frozenset()
        self.mixed: frozenset[int] = frozenset()

    def fields_at(self, positions: Iterable[int]) -> list[Field]:
        return [self.fields[position] for position in positions]

    def names(self, positions: Iterable[int]) -> list[str]:
        return [self.fields[position].name for position in sorted(positions)]

    def formulas_of(self, positions: Collection[int]) -> list[Formula]:
        """Return the formulas whose results depend on some columns."""
        return [formula for formula in self.formulas if not formula.inputs.isdisjoint(positions)]

    def with_results(self, positions: Collection[int], mapped: MappedTable) -> frozenset[int]:
        """Return some columns, and the logged ones that are computed from them."""
        results = (formula.position for formula in self.formulas_of(positions) if formula.position is not None)
        return frozenset(positions).union(results) - mapped.absent

    def decode(self, mapped: MappedTable, image: bytes) -> dict[str, Value]:
        """Return a row's values by their columns' names, for display."""
        named = zip(mapped.map.columns, self.matched.definition.columns, strict=False)  # without hidden columns
        columns = tuple(replace(own.complete(logged), name=own.name) for logged, own in named)
        # MariaDB logs a hidden column after the others for each unique key on long values.
        cells = [cell for cell in read_image(mapped.columns, image) if cell.column < len(columns)]
        return decode_image(TableMap(self.name, columns), cells)


def _formulas(table: MatchedTable, checks: Sequence[str]) -> list[Formula]:
    """Return a table's generated columns, the hidden columns of MariaDB's unique hashes, and the given `checks`."""
    columns = table.definition.columns
    formulas = [Formula(at, _inputs(column.formula, columns)) for at, column in enumerate(columns) if column.formula]
    hashed = [index for index in table.definition.unique_indexes if index.is_hash]
    inputs = _inputs(" ".join(column for index in hashed for column in index.columns), columns)
    formulas += (Formula(len(columns) + number, inputs) for number in range(len(hashed)))
    return formulas + [Formula(None, _inputs(check, columns)) for check in checks]


def _inputs(expression: str, columns: Sequence[TableColumn]) -> frozenset[int]:
    """Return the columns that an expression may name, directly or through generated ones, but without those."""
    found: set[int] = set()
    waiting = [expression]
    while waiting:
        text = waiting.pop()
        for position, column in enumerate(columns):
            # Servers escape or garble a name with other characters when they show an expression. Such a name cannot be
            # searched for, so its column always counts as an input.
            is_plain = re.fullmatch(r"\w+", column.name, re.ASCII)
            is_named = not is_plain or re.search(rf"\b{column.name}\b", text, re.IGNORECASE)
            if is_named and position not in found:
                found.add(position)
                if column.formula:
                    waiting.append(column.formula)
    return frozenset(position for position in found if not columns[position].formula)
