"""Convert a table's old row images to its present columns.

A migration is an ALTER TABLE that has kept the rows. A column's lineage has a step for each migration that has added or
redefined it. A step has the column's new declaration, or none for CONVERT TO CHARACTER SET.
"""

import re
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import cache

import numpy as np

from kingbus_node.binlog.columns import ImageColumns
from kingbus_node.binlog.invert import MappedTable, RowRun
from kingbus_node.binlog.table_map import INTEGERS, Column, ColumnType, TableMap
from kingbus_node.binlog.table_names import TableName
from kingbus_node.binlog.tokens import NotUnderstoodError
from kingbus_node.dbserver.columns import TableColumn
from kingbus_node.dbserver.dialect import quote
from kingbus_node.dbserver.facts.tables import read_table
from kingbus_node.dbserver.queries import Queries
from kingbus_node.jobs.recovery.inversion.tables import local_times
from kingbus_node.jobs.recovery.undo.migrations.clauses import NoLiteral
from kingbus_node.jobs.recovery.undo.migrations.lineage import UNLOGGED, Lineage, Migration, locate, trace
from kingbus_node.jobs.recovery.undo.migrations.members import Members
from kingbus_node.jobs.recovery.undo.migrations.types import (
    LOST,
    STRINGS,
    Charsets,
    DataType,
    charset_of,
    defined_type,
    logged_type,
    map_definition,
)
from kingbus_node.jobs.recovery.undo.migrations.values import UncertainError, converted, default_value

type _Values = list[bytes | None]


class PresentTable:
    """A table as a server has it now. Raises UncertainError and ServerError.

    :ivar charset: its default character set
    :ivar hidden: the number of hidden columns that MariaDB logs after the others, one for each unique hash
    :ivar mapped: the table map that the server would log for it
    :ivar layouts: for each logged column, the facts that decide how its values are stored in a row image
    """

    def __init__(self, server: Queries, name: TableName) -> None:
        definition = read_table(server, name)
        if definition is None:
            raise UncertainError("it does not exist now")
        self.columns = definition.columns
        self.charsets = _read_charsets(server)
        self.is_mariadb = server.dialect.is_mariadb
        where = f"TABLE_SCHEMA = {quote(name.database or '')} AND TABLE_NAME = {quote(name.table or '')}"
        self.charset = charset_of(server.value(f"SELECT TABLE_COLLATION FROM information_schema.TABLES WHERE {where}"))
        self.types = self.types_of(self.columns)
        self.hidden = sum(index.is_hash for index in definition.unique_indexes)  # columns, after the others
        mapped = map_definition(name, self.types + [DataType(ColumnType.LONGLONG)] * self.hidden)
        self.mapped = MappedTable(mapped, TableMap.parse(mapped, server.dialect.flavor))
        self.layouts = [_layout(column) for column in self.mapped.map.columns]
        plain = {column.name.lower() for column in self.columns if not column.formula}
        # Without a unique key on NOT NULL columns, or if that has a generated column, any plain column may be needed.
        key = next((set(index.columns) for index in definition.unique_indexes if index.finds_rows), plain)
        self.key = key if key <= plain else plain  # the columns by which an undo may look for a row

    def types_of(self, columns: Sequence[TableColumn]) -> list[DataType]:
        """Return the types of some columns. Raises UncertainError for a type that is not known."""
        types = []
        for column in columns:
            try:
                types.append(defined_type(column, self.charsets))
            except NotUnderstoodError:
                raise UncertainError(f"Kingbus cannot convert rows with the type of {column.name}") from None
        return types


class Conversion:
    """The way from one old form of a table to the present one. Methods raise UncertainError."""

    def __init__(
        self,
        table: PresentTable,
        migrations: Sequence[Migration],
        old: TableMap,
        old_columns: Sequence[TableColumn] | None = None,
        find_members: Callable[[str], Members | None] = lambda _column: None,
    ) -> None:
        """Match the columns of the table map `old` with the present ones.

        `migrations` are all those since `old`, in order. `old_columns` is the table's definition at that time, if it is
        known. `find_members` returns the members of an ENUM or a SET by the column's old name. It is called only if
        they are needed, and neither `old` nor `old_columns` has them.
        """
        self._table = table
        self._old = old
        self._find_members = cache(find_members)
        self._keeps_nulls = not any(alter.adds_primary_key for _, alter in migrations)
        # Only a spare server gives the old definition. Without one, the table map is all that is known.
        if old_columns is None:
            names = [column.name for column in old.columns[: len(old.columns) - table.hidden]]
            self._old_types = [logged_type(old, place, table.charsets) for place in range(len(names))]
        else:
            names = [column.name for column in old_columns]
            self._old_types = table.types_of(old_columns)
        lineages = trace([column.name for column in table.columns], table.types, table.charset, migrations)
        places = locate(lineages, names, self._fits)
        present = lineages[: len(table.columns)]
        self.sources = [places.get(lineage) for lineage in present]  # the old position of each column that has one
        self.dropped = [lineage.old_name for lineage in lineages[len(present) :] if lineage.old_name]
        changed = [column for column, lineage in zip(table.columns, present, strict=True) if lineage.steps]
        self.computed = _stale(table, changed)  # the positions of the values that the server must compute again
        self._stages = [self._stages_of(at, lineage) for at, lineage in enumerate(present)]
        self._lineages = present

    @property
    def added(self) -> list[str]:
        """The new columns that get a default."""
        pairs = zip(self._table.columns, self.sources, strict=True)
        return [column.name for column, source in pairs if source is None and not column.formula]

    @property
    def unchanged(self) -> dict[int, int]:
        """The present position of each old column that no migration has redefined, by its old position."""
        pairs = enumerate(zip(self.sources, self._lineages, strict=True))
        return {source: at for at, (source, lineage) in pairs if source is not None and not lineage.steps}

    def convert(self, run: RowRun) -> RowRun:
        """Return changes with the images that they would have in the present table."""
        table = self._table
        # The server has to compute the generated columns again. One that is stored and depends on a TIMESTAMP could
        # then get another value than it had, because its writer's time zone is not known.
        if self.computed and any(one.formula and not one.is_virtual for one in local_times(table.columns)):
            raise UncertainError("a generated column depends on the time zone")
        end = len(self._old.columns)
        sources = [*self.sources, *range(end - table.hidden, end)]  # the hidden columns stay at the end
        absent = self.computed.union(at for at, source in enumerate(sources) if source in run.table.absent)
        mapped = replace(table.mapped, absent=absent)
        images = [*(run.before or ()), *(run.after or ())]
        old = ImageColumns(run.table, images)
        columns = []
        for at, _ in mapped.columns:
            source = sources[at]
            # A column without a source was added by a migration. `_convert_column` gives it its default.
            values: _Values = [None] * len(images) if source is None else old.values(source)
            if at < len(self._stages) and self._stages[at]:  # a migration has added or redefined it
                values = self._convert_column(at, values, run.rows)
            columns.append(values)
        # With binlog_row_image = MINIMAL, the two images of an update may have no column in common.
        images = _images(mapped, columns) if columns else [b""] * len(images)
        return run._replace(
            table=mapped, before=run.before and images[: run.rows], after=run.after and images[-run.rows :]
        )

    def _convert_column(self, at: int, values: _Values, rows: int) -> _Values:
        """Return the old `values` of a column in its present type. One that an undo does not need may become NULL.

        There is a value for each of the `rows`, or for updates, all those before them and then all those after them.
        """
        needed = set(values)
        if len(values) > rows and self._table.columns[at].name.lower() not in self._table.key:
            # An undo neither compares nor writes what an update has left alone, so NULL can stand in for that.
            needed = {one for pair in zip(values, values[rows:], strict=False) if pair[0] != pair[1] for one in pair}
        source = self.sources[at]
        results = {}
        # The search for old members may take long, so it is made only if a needed value is not NULL.
        if source is not None and needed - {None}:
            old = self._old_types[source]
            if old.kind in (ColumnType.ENUM, ColumnType.SET) and old.members is None:
                self._old_types[source] = replace(old, members=self._find_members(self._lineages[at].old_name))
        for value in set(values):
            try:
                results[value] = self._convert_value(at, value)
            except UncertainError:
                # A value that is not needed has no result, and becomes NULL.
                if value in needed:
                    raise
        return [results.get(value) for value in values]

    def _convert_value(self, at: int, value: bytes | None) -> bytes | None:
        """Take one value through each migration of its column.

        If a migration has added the column, `value` is None, and that migration gives it the default.
        """
        source = self.sources[at]
        old = None if source is None else self._old_types[source]
        for (transaction, declaration, _), new in zip(self._lineages[at].steps, self._stages[at], strict=True):
            try:
                # There is no old type if this migration has added the column.
                if old is not None:
                    value = converted(value, old, new)
                else:
                    value = default_value(declaration.default if declaration else NoLiteral.COMPUTED, new)
                # The server fills a generated column, and replaces NULL or 0 in an AUTO_INCREMENT column.
                if declaration and (declaration.is_generated or (declaration.is_counter and not any(value or b""))):
                    raise UncertainError("the server has computed its values")
            except UncertainError as error:
                done = f"{'added' if old is None else 'changed'} the column {self._table.columns[at].name}"
                raise type(error)(f"{transaction} has {done}, and {error}") from None
            old = new
        return value

    def _stages_of(self, at: int, lineage: Lineage) -> list[DataType]:
        """Return the type of a column after each of its steps."""
        table = self._table
        source = self.sources[at]
        present = self._table.types[at]
        stages = []
        stage = present if source is None else self._old_types[source]
        for _, declaration, charset in lineage.steps:
            # CONVERT TO CHARACTER SET has no declaration, and changes only the character set.
            stage = declaration.type if declaration else stage
            # In MariaDB, JSON is another name for LONGTEXT in utf8mb4.
            if stage.kind is ColumnType.JSON and table.is_mariadb:
                stage = replace(stage, kind=ColumnType.BLOB, length=4, charset="utf8mb4")
            elif stage.is_text:
                stage = table.charsets.applied(stage, charset)
            stages.append(stage)
        if not stages:
            return []
        # The last migration must lead to the present type, or else some DDL is not in the binlog. Two string types may
        # differ, because the server may have chosen a larger one.
        if {stage.kind, present.kind}.difference(STRINGS) and _meaning(stage) != _meaning(present):
            raise UncertainError(f"{UNLOGGED}, such as {table.columns[at].name}")
        return [*stages[:-1], present]

    def _fits(self, lineage: Lineage, place: int) -> bool:
        """Return whether a present column can have been the one at an old position, as far as the old type shows."""
        assert lineage.position is not None
        old = self._old_types[place]
        new = self._table.types[lineage.position]
        # MODIFY or CHANGE may have replaced any type, but CONVERT TO CHARACTER SET changes only strings.
        if lineage.steps:
            return old.kind in STRINGS or any(step.declaration for step in lineage.steps)
        return (
            # The column must be unchanged. None is a fact that the table map lacks, and a new primary key makes its
            # columns NOT NULL.
            _layout(self._old.columns[place]) == self._table.layouts[lineage.position]
            and (old.is_nullable == new.is_nullable or not self._keeps_nulls)
            and (new.kind not in INTEGERS or old.unsigned in (None, new.unsigned))
            and (not new.is_text or old.charset in (None, new.charset))
            and _may_be_same_members(old.members, new.members)
        )


def _may_be_same_members(logged: Members | None, shown: Members | None) -> bool:
    """Return whether the members in a table map agree with those that a server shows, as far as both are known."""
    if logged is None:  # the table map lacks them, or the column has another type
        return True
    if shown is None or len(logged) != len(shown):
        return False
    return all(old == new or LOST in new for old, new in zip(logged, shown, strict=True))


def _read_charsets(server: Queries) -> Charsets:
    """Read the server's character sets, with their sizes and the ids of their collations."""
    sizes = server.query("SELECT CHARACTER_SET_NAME, MAXLEN FROM information_schema.CHARACTER_SETS")
    views = ("COLLATIONS", "COLLATION_CHARACTER_SET_APPLICABILITY")  # MariaDB has its newer ids only in the second
    rows = [row for view in views for row in server.table(f"SELECT * FROM information_schema.{view}")]
    return Charsets(
        {charset_of(str(name)): int(str(size)) for name, size in sizes},
        {int(number): charset_of(str(row["CHARACTER_SET_NAME"])) for row in rows if (number := row.get("ID"))},
    )


def _layout(column: Column) -> tuple[int, ...]:
    """Return the facts of a table map that decide how a column's values are stored in a row image."""
    return column.type, column.size, column.prefix, column.precision, column.scale, column.width, column.limit


def _meaning(one: DataType) -> tuple[object, ...]:
    """Return the facts of a type that decide what its stored values mean."""
    return one.kind, one.length, one.scale, one.unsigned, one.members


def _stale(table: PresentTable, changed: Sequence[TableColumn]) -> frozenset[int]:
    """Return the positions of all generated and hidden columns, or none if their old values still hold.

    They may not hold if one of the `changed` columns is generated, or may be an input of a generated column. In a table
    with MariaDB's hidden hashes, any changed column counts.
    """
    words = {word for column in table.columns for word in re.findall(r"\w+", column.formula.lower())}

    def may_be_input(name: str) -> bool:  # servers escape or garble other characters when they show an expression
        return name.lower() in words or not re.fullmatch(r"\w+", name, re.ASCII)

    if not any(column.formula or table.hidden or may_be_input(column.name) for column in changed):
        return frozenset()
    plain = (at for at, column in enumerate(table.columns) if not column.formula)
    return frozenset(range(len(table.layouts))).difference(plain)


def _images(mapped: MappedTable, columns: Sequence[_Values]) -> list[bytes]:
    """Return `mapped.image` for each row, given the values column by column."""
    nulls = np.packbits([[value is None for value in values] for values in columns], axis=0, bitorder="little")
    parts = [[bitmap.tobytes() for bitmap in nulls.T]]
    for (_, column), values in zip(mapped.columns, columns, strict=True):
        # A value of variable size is preceded by its length. A NULL takes no bytes beside its bit in the bitmap.
        if prefix := column.prefix:
            parts.append([b"" if one is None else len(one).to_bytes(prefix, "little") + one for one in values])
        else:
            parts.append([one or b"" for one in values])
    return list(map(b"".join, zip(*parts, strict=True)))
