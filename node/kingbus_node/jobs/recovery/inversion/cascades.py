"""Find the tables in which a foreign key may have changed rows. The binlog does not show such changes."""

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from kingbus_node.binlog.invert import MappedTable, RowChange
from kingbus_node.binlog.table_names import TableName
from kingbus_node.dbserver.facts.foreign_keys import CascadingKey, read_cascading_keys
from kingbus_node.dbserver.queries import Queries
from kingbus_node.jobs.recovery.inversion.tables import MatchedTable


class Cascade(NamedTuple):
    """A foreign key that changes other rows when a row that it refers to changes."""

    child: TableName | None  # None if it is unknown
    positions: Sequence[int]  # of the columns that it refers to; none if they are unknown
    on_delete: bool
    on_update: bool

    def acts_on(self, change: RowChange) -> bool:
        """Return whether the foreign key may have changed rows."""
        if change.before is None:  # an insert
            return False
        is_passed_on = self.on_delete if change.after is None else self.on_update
        if not is_passed_on:
            return False
        # The key's columns are unknown, or the row images lack one of them. So its value cannot be compared.
        if not self.positions or change.table.absent.intersection(self.positions):
            return True
        before = self._key(change.table, change.before)
        if None in before:  # no row can refer to a key with a NULL
            return False
        # A delete always cascades, and an update only if it has changed the referenced columns.
        return change.after is None or before != self._key(change.table, change.after)

    def _key(self, table: MappedTable, image: bytes) -> list[bytes | None]:
        values = table.values(image)
        return [values[position] for position in self.positions]


def cascades_of(keys: Sequence[CascadingKey] | None, table: MatchedTable) -> list[Cascade]:
    """Locate the keys that refer to a table among its columns. None stands for keys that are unknown."""
    if keys is None:
        return [Cascade(None, (), on_delete=True, on_update=True)]
    cascades = []
    columns = [column.name.lower() for column in table.definition.columns]
    for key in keys:
        # The keys may include one to another table with a similar name. Without positions, it counts for any change.
        is_known = set(key.referenced) <= set(columns)
        positions = list(map(columns.index, key.referenced)) if is_known else []
        cascades.append(Cascade(key.child, positions, key.on_delete, key.on_update))
    return cascades


def with_descendants(server: Queries, children: Iterable[TableName | None]) -> frozenset[TableName] | None:
    """Return `children`, and the tables to which their changes may cascade in turn; None if any of them is unknown."""
    found: set[TableName] = set()
    waiting = list(children)
    while waiting:
        table = waiting.pop()
        if table in found:
            continue
        # The keys are unknown if the table is not found in InnoDB's catalogue, which is always so on MySQL 5.7.
        if table is None or (keys := read_cascading_keys(server, table)) is None:
            return None
        found.add(table)
        waiting += (key.child for key in keys)
    return frozenset(found)
