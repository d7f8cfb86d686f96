"""Find the transactions of which the binlog has only a part. Functions raise ServerError.

A spare server, on which a backup is restored, has to give the rest of their changes.
"""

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

type _Columns = Callable[[TableName], Sequence[TableColumn]]
"""Returns the columns that a table has on the source; none if it does not exist."""


def find_incomplete(
    source: DbaSession, mistake: Mistake, *, with_cascades: bool, compares_all: bool
) -> dict[OriginalTransaction, Collection[TableName]]:
    """Return the transactions that need a spare server, oldest first.

    Each has the tables that it names and whose rows its events do not have whole. That list is empty if the binlog
    lacks only cascades, which count only `with_cascades`. With `compares_all`, all row events count as incomplete.
    """
    cascading_keys = _read_cascading_keys(source, mistake) if with_cascades else []
    columns = cache(partial(_read_columns, source))
    found: dict[OriginalTransaction, Collection[TableName]] = {}
    has_lost_keys = False  # a later transaction drops a table, whose foreign keys the source can no longer show
    for original in reversed(mistake.originals):
        source.tick()
        transaction = original.transaction
        if with_cascades and transaction.removal is not None:
            has_lost_keys |= transaction.removal.drops
        # A refusal means that the transaction's events are not enough, as for DDL or the statement format. The undo
        # sets `compares_all` in a second attempt, if it needs the definition of a table before a later migration.
        if transaction.refusal is not None or (compares_all and original.parts):
            # A name with None in it stands for a whole database. Its tables are found later, from the backup.
            found[original] = [name for name in transaction.tables if None not in name]
            continue
        lacking = _tables_with_partial_rows(source, original, columns)
        if lacking or has_lost_keys or _may_cascade(mistake, original, cascading_keys, columns):
            found[original] = lacking
    return dict(reversed(found.items()))


def _read_cascading_keys(source: DbaSession, mistake: Mistake) -> list[ForeignKey]:
    """Return the foreign keys of the changed tables, selected or not, that pass deletes or updates on."""
    names = {*mistake.other_tables, *(part.table for part in mistake.parts)}
    # No row event was read, as when the mistake is only DDL or is in statement format.
    if not names:
        return []
    keys = read_foreign_keys(source, names, may_list=source.grants.has("PROCESS"))
    return [key for key in keys if key.on_delete or key.on_update]


def _tables_with_partial_rows(source: DbaSession, original: OriginalTransaction, columns: _Columns) -> set[TableName]:
    """Return the tables of which a transaction has logged only some columns, as with binlog_row_image = MINIMAL.

    MariaDB may leave generated columns out even with FULL, so there only other `absent` columns count.
    """
    return {
        mapped.map.name
        for mapped in original.transaction.maps
        if mapped.absent and (not source.dialect.is_mariadb or _lacks(mapped, columns(mapped.map.name)))
    }


def _read_columns(source: DbaSession, name: TableName) -> Sequence[TableColumn]:
    table = read_table(source, name)
    return () if table is None else table.columns


def _lacks(mapped: MappedTable, columns: Sequence[TableColumn]) -> bool:
    """Return whether images lack more than the generated and hidden columns that MariaDB may always leave out."""
    # A table that no longer exists has no columns, so nothing shows that the absent ones were generated.
    return not columns or any(at in mapped.absent and not column.formula for at, column in enumerate(columns))


def _may_cascade(
    mistake: Mistake, original: OriginalTransaction, keys: Sequence[ForeignKey], columns: _Columns
) -> bool:
    """Return whether one of the cascading `keys` may have changed rows that a transaction's events do not show."""
    if not keys:
        return False
    # The transaction has changed a parent that --table leaves out, so its rows were not kept and cannot be examined. It
    # may have cascaded to a selected child.
    if any(any(_keys_to(name, keys)) for name in original.other_tables):
        return True
    for run in mistake.runs(original):
        if not run.hides_cascades:  # foreign_key_checks was off, or MySQL has logged the cascades as row events
            continue
        for key in _keys_to(run.table.map.name, keys):
            cascade = _locate(key, run.table, columns(key.parent))
            if any(map(cascade.acts_on, run.changes())):
                return True
    return False


def _locate(key: ForeignKey, parent: MappedTable, columns: Sequence[TableColumn]) -> Cascade:
    """Find the columns to which a key refers in the parent's rows. They are unknown if the table has others now."""
    names = [column.name.lower() for column in columns]
    is_known = len(names) == len(parent.map.columns) and set(key.referenced) <= set(names)
    positions = list(map(names.index, key.referenced)) if is_known else []
    return Cascade(key.child, positions, key.on_delete, key.on_update)


def _keys_to(parent: TableName, keys: Sequence[ForeignKey]) -> Iterator[ForeignKey]:
    return (key for key in keys if str(key.parent).lower() == str(parent).lower())
