"""Compare the ways to get past conflicts, by the values that each leaves unrestored.

Numbers cannot tell which column holds the damage: it may have been written again in one row, or in all. So
--keep-column is recommended only for the timestamps and counters that applications write with every save.
"""

import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Final

from kingbus_node.binlog.table_map import INTEGERS
from kingbus_node.binlog.table_names import ChangeKind, TableName, column_name
from kingbus_node.jobs.recovery.inversion.forms import NULL
from kingbus_node.jobs.recovery.undo.groups import Group, group_pieces
from kingbus_node.jobs.recovery.undo.plan import UndoPlan
from kingbus_node.util.listing import counted, list_some

# Of names in lower case and without underscores
_SAVE_TIME: Final = re.compile(r"(date|time|gmt)?(last)?(updated?|modified|changed|write)(at|on|time|date|ts)?|mtime")
_SAVE_COUNTER: Final = re.compile(r"(lock|row|record|entity)?(version|revision)|optlock")


class Unrestored:
    """Counts the values and rows that stay wrong with --keep-column, and those that do with --skip-conflicts.

    It covers the changes that a checked plan has yet to undo. Columns are named DATABASE.TABLE.COLUMN.
    """

    def __init__(self, plan: UndoPlan, tick: Callable[[], None]) -> None:
        self._updated: Counter[str] = Counter()  # the values of each column that updates have changed
        self._skipped: Counter[str] = Counter()  # those of them in conflicting rows
        self._rows: Counter[ChangeKind] = Counter()  # the conflicting inserts and deletes
        self._tables: dict[str, TableName] = {}
        self._data: set[str] = set()  # the columns that are not bookkeeping
        for batch in plan.batches():
            if batch.steps.start >= plan.pending:  # it is already committed
                continue
            skipped = plan.ledger.skipped(batch.steps)
            for group in group_pieces(batch.without(plan.ledger.needless(batch.steps)), plan.tables):
                self._count(group, skipped)
            tick()

    def _count(self, group: Group, skipped: Mapping[int, object]) -> None:
        """Add a group of changes to the counts. `skipped` has the steps of the conflicting rows."""
        table = group.table
        is_skipped = map(skipped.__contains__, group.steps)
        if group.run.kind is not ChangeKind.UPDATE:
            self._rows[group.run.kind] += sum(is_skipped)
            return
        names = {at: column_name(table.name, table.fields[at].name) for at in group.changed}
        self._tables |= dict.fromkeys(names.values(), table.name)
        self._data.update(name for at, name in names.items() if not _is_bookkeeping(group, at))
        for (changed, has_conflict), rows in Counter(zip(group.changes(), is_skipped, strict=False)).items():
            values = {names[at]: rows for at in sorted(changed)}
            self._updated.update(values)
            if has_conflict:
                self._skipped.update(values)

    def harmless(self, columns: Iterable[str]) -> list[str]:
        """Return those columns that only record a save, in tables where the mistake has also changed data.

        If the mistake has changed nothing else in a table, such a column is the damage itself.
        """
        damaged = {self._tables[name] for name in self._data}
        return sorted(name for name in columns if name not in self._data and self._tables.get(name) in damaged)

    def if_kept(self, columns: Iterable[str]) -> str:
        """Describe the values that --keep-column leaves; '' if there are none."""
        return list_some(list(_values({name: self._updated[name] for name in columns})))

    def if_skipped(self) -> str:
        """Describe the values and the rows that --skip-conflicts leaves."""
        nouns = {ChangeKind.INSERT: "inserted row", ChangeKind.DELETE: "deleted row"}
        rows = (counted(count, nouns[kind]) for kind, count in self._rows.items() if count)
        return list_some([*rows, *_values(self._skipped)])


def _values(counts: Mapping[str, int]) -> Iterator[str]:
    return (f"{counted(count, 'value')} of {name}" for name, count in counts.items() if count)


def _is_bookkeeping(group: Group, position: int) -> bool:
    """Return whether a column is named like the time or the counter of a save, and the updates have advanced it."""
    assert group.before is not None
    assert group.after is not None
    table = group.table
    field = group.table.fields[position]
    if position in table.auto_updated:  # by ON UPDATE CURRENT_TIMESTAMP
        return True
    name = field.name.lower().replace("_", "")
    is_number = field.column.type in INTEGERS
    # An integer may hold a Unix time.
    is_time = is_number or table.matched.definition.columns[position].type in ("datetime", "timestamp")
    is_counter = is_number and bool(_SAVE_COUNTER.fullmatch(name))
    if not is_counter and not (is_time and _SAVE_TIME.fullmatch(name)):
        return False

    def advances(old: str, new: str) -> bool:
        # A first value after NULL counts as an advance, but clearing the column does not.
        if NULL in (old, new):
            return old == NULL
        if is_counter:
            # A save adds 1. A row in which the update has left the counter alone is no evidence against that.
            return int(new) - int(old) in (0, 1)
        return (len(new), new) >= (len(old), old)  # this orders both dates and numbers, which are text here

    pairs = zip(group.before.forms([position]), group.after.forms([position]), strict=True)
    return all(advances(old, new) for (old,), (new,) in pairs)
