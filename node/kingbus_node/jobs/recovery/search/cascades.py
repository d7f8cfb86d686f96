"""Finds the searched tables that a foreign key may have changed with another table. The binlog has no such rows."""

from collections.abc import Iterator, Sequence
from functools import lru_cache
from typing import Final, NamedTuple, Protocol

from kingbus_node.binlog.table_map import TableMap
from kingbus_node.binlog.table_names import ANY_TABLE, ChangeKind, TableName
from kingbus_node.dbserver.facts.foreign_keys import CascadingKey
from kingbus_node.jobs.recovery.search.model import Criteria

_CACHED_TABLES: Final = 4096

type _Step = tuple[TableName, ChangeKind]


class ForeignKeys(Protocol):
    """The source's present foreign keys."""

    def referring_to(self, parent: TableName) -> Sequence[CascadingKey]:
        """Return the known keys that change other rows with those of `parent`."""

    def column_names(self, table: TableName) -> Sequence[str]:
        """Return a table's columns in order, or none if they are unknown."""


class Cascade(NamedTuple):
    """A change that meets the criteria, and that a change of another table may cause."""

    table: TableName
    kind: ChangeKind
    referenced: Sequence[str]  # an update causes it only through these columns; none if they are unknown


class CascadeFinder:
    """Follows foreign keys from a changed table, through any others, to the searched ones."""

    def __init__(self, criteria: Criteria, keys: ForeignKeys) -> None:
        self._criteria = criteria
        self._keys = keys
        self.caused_by = lru_cache(_CACHED_TABLES)(self._find)

    def positions(self, table: TableMap, cascade: Cascade) -> list[int] | None:
        """Return where the parent's rows have the referenced columns, or None if that is not certain."""
        logged = [column.name for column in table.columns if column.name is not None]
        names = [name.lower() for name in logged or self._keys.column_names(table.name)]
        if len(names) != len(table.columns) or not cascade.referenced or not set(cascade.referenced) <= set(names):
            return None
        return list(map(names.index, cascade.referenced))

    def _find(self, parent: TableName, kind: ChangeKind) -> list[Cascade]:
        """Return the cascades that a change of one kind to `parent` may cause."""
        return [
            Cascade(*step, key.referenced)
            for key, first in self._steps(parent, kind)
            for step in self._reach(first)
            if step[1] in self._criteria.kinds and self._criteria.wants_table(step[0])
        ]

    def _reach(self, first: _Step) -> list[_Step]:
        found = [first]
        for step in found:  # the list grows
            found += dict.fromkeys(later for _, later in self._steps(*step) if later not in found)
        return found

    def _steps(self, parent: TableName, kind: ChangeKind) -> Iterator[tuple[CascadingKey, _Step]]:
        """Yield each key that passes a change on, and what it does to its own table."""
        if kind not in (ChangeKind.DELETE, ChangeKind.UPDATE) or None in parent:
            return
        for key in self._keys.referring_to(parent):
            if key.on_delete if kind is ChangeKind.DELETE else key.on_update:
                deletes = kind is ChangeKind.DELETE and not key.delete_sets_null
                yield key, (key.child or ANY_TABLE, ChangeKind.DELETE if deletes else ChangeKind.UPDATE)
