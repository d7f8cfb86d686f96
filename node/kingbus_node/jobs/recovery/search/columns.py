"""Select the updates that have changed some columns. Where that cannot be told, an update is selected."""

from collections.abc import Collection, Sequence
from functools import lru_cache
from typing import Final, Protocol

from kingbus_node.binlog.position import FilePosition
from kingbus_node.binlog.rows import Row
from kingbus_node.binlog.table_map import TableMap
from kingbus_node.binlog.table_names import ColumnPattern, TableName
from kingbus_node.dbserver.dba.errors import OperationError, Reason

MAX_COMPARED: Final = 1 << 20  # bytes of a value; a longer one counts as changed


class ColumnNames(Protocol):
    """The names that a binlog lacks. None means that they are not certain."""

    def present(self, table: TableName, place: FilePosition) -> tuple[str, ...] | None:
        """Return the present names of the columns of a table that a statement has changed at `place`."""

    def logged(self, table: TableMap, place: FilePosition) -> tuple[str, ...] | None:
        """Return the present names of the columns in a row event at `place`."""


class ColumnFilter:
    """Finds the columns of --column in the tables of events. Methods raise what `ColumnNames` does."""

    def __init__(self, patterns: Sequence[ColumnPattern], source: ColumnNames) -> None:
        self._patterns = patterns
        self._source = source
        self._tried: set[ColumnPattern] = set()
        self._matched: set[ColumnPattern] = set()
        self._find = lru_cache(256)(self._match)

    def positions(self, table: TableMap, place: FilePosition) -> frozenset[int] | None:
        """Return where the rows at `place` have the columns, or None if that is not certain."""
        return self._find(table.name, self._source.logged(table, place))

    def may_have(self, table: TableName, place: FilePosition) -> bool:
        """Return whether an update that was logged as a statement may have changed one of the columns. Its text does
        not tell, because of triggers and generated columns.
        """
        is_single_table = all(table)  # a name can also stand for a whole database, or for any table
        names = self._source.present(table, place) if is_single_table else None
        positions = self._find(table, names)
        # None means that the table's columns are unknown, and an empty set that it has none of the wanted ones.
        return positions is None or bool(positions)

    def check_names(self) -> None:
        """After a search, raise OperationError for a name that none of the updated tables has."""
        if unknown := self._tried - self._matched:
            names = ", ".join(sorted(map(str, unknown)))
            raise OperationError(
                f"no table that was updated in that range has the column {names}",
                Reason.REQUEST,
                advice="Check the name",
            )

    def _match(self, table: TableName, names: tuple[str, ...] | None) -> frozenset[int] | None:
        """Return the positions of the matching `names`, or None if those are unknown. Note the patterns that match."""
        patterns = [pattern for pattern in self._patterns if pattern.table.may_match(table)]
        self._tried.update(patterns)
        if names is None:  # the table may have had any column, so `check_names` must not refuse these patterns
            self._matched.update(patterns)
            return None
        found = [(one, at) for one in patterns for at, name in enumerate(names) if one.matches(table, name)]
        self._matched.update(pattern for pattern, _ in found)
        return frozenset(at for _, at in found)


def changes_columns(row: Row, positions: Collection[int]) -> bool:
    """Return whether an update may have changed one of these columns. A partial image lacks those it has not set."""
    return any(
        cell.column in positions and (cell.size > MAX_COMPARED or cell not in (row.before or ()))
        for cell in row.after or ()
    )
