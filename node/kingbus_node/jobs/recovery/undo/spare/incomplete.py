"""Find the transactions of which the binlog has only a part. Functions raise ServerError."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Sequence
from functools import cache, partial

from kingbus_node.binlog.invert import MappedTable
from kingbus_node.binlog.table_names import TableName
from kingbus_node.dbserver.columns import TableColumn
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.facts.foreign_keys import ForeignKey, read_foreign_keys
from kingbus_node.dbserver.facts.tables import read_table
from kingbus_node.jobs.recovery.inversion.cascades import Cascade
from kingbus_node.jobs.recovery.undo.mistake import Mistake, OriginalTransaction


def find_incomplete(
    source: DbaSession, mistake: Mistake, *, with_cascades: bool, whole: bool
) -> dict[OriginalTransaction, Collection[TableName]]:
    """Return those transactions, each with the tables that it names and whose rows its events do not have whole."""
    names = {*mistake.other_tables, *(part.table for part in mistake.parts)} if with_cascades else set()
    keys = read_foreign_keys(source, names, may_list=source.grants.has("PROCESS")) if names else []
    acting = [key for key in keys if key.on_delete or key.on_update]
    columns = cache(partial(_read_columns, source))
    found: dict[OriginalTransaction, Collection[TableName]] = {}
    has_lost_keys = False  # with a table that a later one of the transactions drops
    for original in reversed(mistake.originals):
        source.tick()
        if with_cascades and original.transaction.removal is not None:
            has_lost_keys |= original.transaction.removal.drops
        if original.transaction.refusal is not None or (whole and original.parts):
            found[original] = [name for name in original.transaction.tables if None not in name]
            continue
        maps = (mapped for mapped in original.transaction.maps if mapped.absent)
        lacking = {one.map.name for one in maps if not source.dialect.is_mariadb or _lacks(one, columns(one.map.name))}
        if lacking or has_lost_keys or (acting and _may_cascade(mistake, original, acting, columns)):
            found[original] = lacking
    return dict(reversed(found.items()))


def _read_columns(source: DbaSession, name: TableName) -> Sequence[TableColumn]:
    table = read_table(source, name)
    return () if table is None else table.columns


def _lacks(mapped: MappedTable, columns: Sequence[TableColumn]) -> bool:
    """Return whether images lack more than the generated and hidden columns that MariaDB may always leave out."""
    return not columns or any(at in mapped.absent and not column.formula for at, column in enumerate(columns))


def _may_cascade(
    mistake: Mistake,
    original: OriginalTransaction,
    keys: Sequence[ForeignKey],
    columns: Callable[[TableName], Sequence[TableColumn]],
) -> bool:
    if any(any(_keys_to(name, keys)) for name in original.other_tables):  # --table may name only the child
        return True
    for run in mistake.runs(original):
        for key in _keys_to(run.table.map.name, keys) if run.hides_cascades else ():
            names = [column.name.lower() for column in columns(key.parent)]
            is_known = len(names) == len(run.table.map.columns) and set(key.referenced) <= set(names)
            positions = list(map(names.index, key.referenced)) if is_known else []
            if any(map(Cascade(key.child, positions, key.on_delete, key.on_update).acts_on, run.changes())):
                return True
    return False


def _keys_to(parent: TableName, keys: Sequence[ForeignKey]) -> Iterator[ForeignKey]:
    return (key for key in keys if str(key.parent).lower() == str(parent).lower())
