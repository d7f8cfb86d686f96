"""Tell whether a row that is no longer found by its key was deleted. It may have another key, and still be wrong."""

import re
from collections.abc import Collection, Sequence

from kingbus_node.binlog.changed_tables import Statement, changed_tables
from kingbus_node.binlog.position import FilePosition
from kingbus_node.binlog.table_names import ChangeKind, ColumnPattern, TableName, column_name
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.facts.foreign_keys import read_foreign_keys
from kingbus_node.jobs.recovery.search.cluster import ServedBinlogs
from kingbus_node.jobs.recovery.search.columns import ColumnFilter
from kingbus_node.jobs.recovery.search.model import Criteria, Gap, Match
from kingbus_node.jobs.recovery.search.search import Search
from kingbus_node.jobs.recovery.undo.column_names import SourceColumns
from kingbus_node.jobs.recovery.undo.original import OriginalTransaction
from kingbus_node.jobs.recovery.undo.tables import UndoTable


def may_have_new_keys(
    source: DbaSession, log: ServedBinlogs, table: UndoTable, since: OriginalTransaction, ignored: Collection[str]
) -> bool:
    """Return whether a transaction from `since` on, other than the `ignored`, may have updated a key of the table.
    Raises ServerError and the errors of the binlogs.
    """
    # A key also changes with the inputs of its generated columns, and with the columns of its parents.
    inputs = [at for position, sources in table.formulas if position in table.key for at in sources]
    columns = _with_parents(source, table.name, table.names({*table.key, *inputs}))
    patterns = [ColumnPattern.parse(column_name(*column)) for column in columns]
    criteria = Criteria(kinds=frozenset([ChangeKind.UPDATE]), columns=patterns)
    spelt = "|".join(re.escape(name) for _, name in columns)
    assignment = re.compile(
        rf"(\bSET\b|\bUPDATE\b|,|\*/|\n)\s*([\w$`\"]+\.)*[`\"]?({spelt})[`\"]?\s*:?=", re.IGNORECASE
    )
    assigning: set[str] = set()  # the transactions with a statement that may assign one of the columns

    def watch(statement: Statement, name: str, _place: FilePosition) -> None:
        updated = (one for one, kinds in changed_tables(statement) if ChangeKind.UPDATE in kinds)
        for one in filter(criteria.wants_table, updated):
            # None in a name means that the statement's table is not known. A very long statement is truncated.
            if None in one or statement.truncated or assignment.search(statement.text):
                assigning.add(name)

    names = SourceColumns(criteria, lambda: source)
    names.read_ddl(log.read_from(since.start, since.committed), source.tick)
    search = Search(criteria, columns=ColumnFilter(patterns, names), watch=watch, tick=source.tick)
    for found in search.run(log.read_from(since.start, since.committed)):
        if isinstance(found, Gap):  # which may hide such an update
            return True
        if isinstance(found, Match) and found.name not in ignored:
            # A change has a `statement` if it was logged in statement format. If it has row events too, it also has
            # their `columns`, or a `note` that those are not known.
            # Row events match only if they may have changed one of the columns. But any UPDATE statement on the table
            # matches, so that counts only if `watch` has found an assignment in its text.
            has_rows = any(change.statement is None or change.columns or change.note for change in found.changes)
            if has_rows or found.name in assigning:
                return True
    return False


def _with_parents(source: DbaSession, table: TableName, names: Sequence[str]) -> list[tuple[TableName, str]]:
    """Return some columns, and those from which ON UPDATE CASCADE reaches them without being logged."""
    columns = [(table, name.lower()) for name in names]
    for child, name in columns:  # the list grows
        for key in read_foreign_keys(source, [child], may_list=source.grants.has("PROCESS")):
            if key.child == child and key.on_update and name in key.columns:
                parent = key.parent, key.referenced[key.columns.index(name)]
                # Foreign keys can form a cycle.
                if parent not in columns:
                    columns.append(parent)
    return columns
