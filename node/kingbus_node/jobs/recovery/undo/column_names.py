"""Name the columns of old row events, from the source's present tables and the DDL in the log since."""

from collections.abc import Callable, Iterable
from dataclasses import replace
from functools import cache, lru_cache
from typing import Final

from kingbus_node.binlog.changed_tables import Statement, changed_tables
from kingbus_node.binlog.collations import COLLATION_OF
from kingbus_node.binlog.position import FilePosition
from kingbus_node.binlog.table_map import TableMap
from kingbus_node.binlog.table_names import ChangeKind, TableName
from kingbus_node.dbserver.facts.tables import read_table
from kingbus_node.dbserver.queries import Queries
from kingbus_node.jobs.recovery.search.model import Criteria, Gap, Run
from kingbus_node.jobs.recovery.search.search import Search
from kingbus_node.jobs.recovery.undo.alterations import altered_tables
from kingbus_node.jobs.recovery.undo.migrations.lineage import Migration
from kingbus_node.jobs.recovery.undo.migrations.table import Conversion, PresentTable
from kingbus_node.jobs.recovery.undo.migrations.types import LOST
from kingbus_node.jobs.recovery.undo.migrations.values import UncertainError

_CACHED_TABLES: Final = 256


class SourceColumns:
    """Names the columns of a cluster's row events for a search. Call `read_ddl` first. Methods raise ServerError.

    A migration is an ALTER TABLE whose effect on the columns is known. This implements `search.columns.ColumnNames`.
    """

    def __init__(self, criteria: Criteria, log_in: Callable[[], Queries]) -> None:
        """Prepare to name columns. `log_in` connects to the source.

        It is called at most once, and only if the log alone cannot name a column. It may call `read_ddl` again.
        """
        self._criteria = criteria
        self._server = cache(log_in)
        self._ddl: dict[FilePosition, Statement] = {}
        self._has_gap = False
        self._history = lru_cache(_CACHED_TABLES)(self._find_history)
        self._present = lru_cache(_CACHED_TABLES)(self._read_present)
        self._described = lru_cache(_CACHED_TABLES)(self._find_described)
        self._logged = lru_cache(_CACHED_TABLES)(self._find_logged)

    def read_ddl(self, binlogs: Iterable[Run | Gap], tick: Callable[[], None] = lambda: None) -> None:
        """Read the log from the start of the search to its end."""
        criteria = replace(self._criteria, kinds=frozenset(), until=None)
        for found in Search(criteria, watch=self._watch, tick=tick).run(binlogs):
            self._has_gap |= isinstance(found, Gap)
        self._history.cache_clear()

    def present(self, table: TableName, place: FilePosition) -> tuple[str, ...] | None:
        """Return a table's present columns, or None if it may have been replaced since `place`."""
        names = self._present(table)
        # A gap in the binlogs may hide DDL.
        if self._has_gap or None in self._later(table, place):
            return None
        return names

    def logged(self, table: TableMap, place: FilePosition) -> tuple[str, ...] | None:
        """Return the present names of the columns in a row event at `place`, or None if they are not certain.

        The source is asked only if the event has no names of its own, or a migration has followed it.
        """
        # A table map has the names of its columns only with binlog_row_metadata = FULL. They are used as they are
        # unless a known migration follows, which may have renamed them.
        if table.columns[0].name is not None and not any(self._later(table.name, place)):
            return tuple(column.name or "" for column in table.columns)
        if self.present(table.name, place) is None:
            return None
        return self._logged(table, len(self._later(table.name, place)))

    def described(self, table: TableMap, place: FilePosition) -> TableMap:
        """Return a table map with the signs, character sets and members of the columns that are the same now."""
        if self.present(table.name, place) is None:
            return table
        return self._described(table, len(self._later(table.name, place)))

    def _watch(self, statement: Statement, _name: str, place: FilePosition) -> None:
        """Keep a statement if it is DDL on a table that the search wants."""
        changes = changed_tables(statement)
        if any(kinds[0] is ChangeKind.DDL and self._criteria.wants_table(table) for table, kinds in changes):
            self._ddl[place] = statement

    def _later(self, table: TableName, place: FilePosition) -> list[Migration | None]:
        """Return the DDL that may have changed a table's columns from `place` on. None stands for an unknown change."""
        return [migration for at, migration in self._history(table) if at.reaches(place)]

    def _find_history(self, table: TableName) -> list[tuple[FilePosition, Migration | None]]:
        """Return the DDL that may have changed a table's columns, in order. None stands for an unknown change."""
        history: list[tuple[FilePosition, Migration | None]] = []
        for place in sorted(self._ddl, key=lambda place: place.order):
            statement = self._ddl[place]
            # DDL that spells the name in another letter case may mean this table or another one. It is found by the
            # first call but not by the second, and so counts as an unknown change.
            if altered_tables(statement, [table], str.lower):
                alter = altered_tables(statement, [table], str).get(table)
                history.append((place, None if alter is None else Migration(str(place), alter)))
        return history

    def _read_present(self, table: TableName) -> tuple[str, ...] | None:
        definition = read_table(self._server(), table)
        # There is no definition if the table no longer exists, or is a view.
        return None if definition is None else tuple(column.name for column in definition.columns)

    def _migrations(self, table: TableName, later: int) -> list[Migration]:
        history = self._history(table)
        return [migration for _, migration in history[len(history) - later :] if migration]

    def _find_described(self, table: TableMap, later: int) -> TableMap:
        try:
            present = PresentTable(self._server(), table.name)
            unchanged = Conversion(present, self._migrations(table.name, later), table).unchanged
        except UncertainError:
            return table
        columns = list(table.columns)
        for old, now in unchanged.items():
            column = present.columns[now].complete(columns[old])
            members = present.types[now].members
            if members and not column.members and not any(LOST in member for member in members):
                column = replace(column, members=tuple(map(str.encode, members)), collation=COLLATION_OF["utf8mb4"])
            columns[old] = column
        return replace(table, columns=tuple(columns))

    def _find_logged(self, table: TableMap, later: int) -> tuple[str, ...] | None:
        """Name the columns of a table map by tracing the present ones back through the last `later` migrations.

        A column that those have dropped gets ''. Return None if the result is not certain.
        """
        try:
            present = PresentTable(self._server(), table.name)
        except UncertainError:
            # The table has a type that cannot be converted. If no migration has followed, the present names still fit
            # the event, provided that it has as many columns.
            unaltered = None if later else self._present(table.name)
            return unaltered if unaltered and len(unaltered) == len(table.columns) else None
        try:
            sources = Conversion(present, self._migrations(table.name, later), table).sources
        except UncertainError:
            return None
        # `sources` has the old position of each present column, or None for one that was added since.
        names = {source: column.name for source, column in zip(sources, present.columns, strict=True)}
        return tuple(names.get(position, "") for position in range(len(table.columns)))
