"""Find the tables in which the binlog lacks a transaction's changes, by the triggers and foreign keys of its time.

Such a transaction is called incomplete. A series is many of them whose tables are compared only once, before the first
and after the last. That needs row events for every change to those tables in between.
"""

from collections.abc import Callable, Collection, Iterator, Mapping
from typing import Final

from kingbus_node.binlog.changed_tables import Statement
from kingbus_node.binlog.filtering.withheld import Account
from kingbus_node.binlog.made_up_values import UNREPEATABLE
from kingbus_node.binlog.table_names import ChangeKind, TableName
from kingbus_node.binlog.walk import Transaction
from kingbus_node.dbserver.dba.databases import SYSTEM_SCHEMAS, SYSTEM_SCHEMAS_SQL
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.dialect import quote_table
from kingbus_node.jobs.recovery.inversion.obstacles import Obstacle
from kingbus_node.jobs.recovery.restore.tables.clauses import SqlText
from kingbus_node.jobs.recovery.restore.tables.dependencies import Dependencies
from kingbus_node.jobs.recovery.restore.tables.server import list_tables
from kingbus_node.jobs.recovery.restore.tables.survey import Change
from kingbus_node.jobs.recovery.undo.mistake import OriginalTransaction
from kingbus_node.jobs.recovery.undo.spare.definers import trigger_definer
from kingbus_node.jobs.recovery.undo.spare.series import NotTraceableError
from kingbus_node.util.sql_syntax import ANSI_QUOTES

_PROGRAMS: Final = (
    "SELECT ROUTINE_TYPE, ROUTINE_SCHEMA, ROUTINE_NAME FROM information_schema.ROUTINES WHERE ROUTINE_SCHEMA",
    "SELECT 'TRIGGER', TRIGGER_SCHEMA, TRIGGER_NAME FROM information_schema.TRIGGERS WHERE TRIGGER_SCHEMA",
)


class AffectedTableFinder:
    """Finds the tables that the spare server has to compare. Give `watch` each change of the replayed log, in order.

    :ivar schema: the tables, triggers and foreign keys at the place up to which the log has been read
    :ivar depends_on_order: the transactions that would change other rows on a server that reads them in another order
    :ivar definers: the accounts under which triggers run
    """

    def __init__(
        self,
        incomplete: Mapping[OriginalTransaction, Collection[TableName]],
        wants: Callable[[TableName], bool],
        fold: Callable[[TableName], TableName],
    ) -> None:
        """Begin with the tables that each `incomplete` transaction names.

        `wants` tells whether the user has selected a table, and `fold` returns a name as the spare compares it.
        """
        self.schema = Dependencies(fold)
        self.depends_on_order: set[OriginalTransaction] = set()
        self.definers: set[Account] = set()
        self._tables = {original: set(map(fold, names)) for original, names in incomplete.items()}
        self._originals = {original.event: original for original in incomplete}
        self._wants = wants
        self._fold = fold
        # What any transaction has done from the first incomplete one on:
        self._has_begun = False
        self._changed_rows: set[tuple[TableName, ChangeKind]] = set()
        self._changed_by_statement: dict[TableName, str] = {}  # with the first such transaction

    def tables(self, original: OriginalTransaction) -> list[TableName]:
        """Return the tables to compare. Children come first, so that an undo brings parents back before them."""
        remaining = set(filter(self._wants, self._tables[original]))
        ordered: list[TableName] = []
        while remaining:
            childless = {name for name in remaining if not self._has_child_among(name, remaining)}
            ordered += sorted(childless or remaining)  # in a cycle of foreign keys, every table has a child
            remaining.difference_update(ordered)
        return ordered

    def _has_child_among(self, parent: TableName, names: Collection[TableName]) -> bool:
        return any(child != parent and child in names for child, _ in self.schema.keys_to(parent))

    def series_tables(self) -> tuple[list[TableName], set[TableName]]:
        """Return the tables to compare for all transactions together, and their parents. They include the tables
        through which any other transaction may have cascaded to the wanted ones. Raises NotTraceableError.
        """
        schema = self.schema
        wanted = set(filter(self._wants, set().union(*self._tables.values())))
        reached = {name for change in self._changed_rows for name in self._cascaded(*change)}
        compared = wanted | {
            name for name in reached if any(wanted & self._cascaded(name, kind) for kind in ChangeKind)
        }
        keys = (key for name in compared & schema.relations.keys() for key in schema.relations[name].keys)
        parents = {key.parent for key in keys if key.cascades}
        self._check_only_row_events(compared | parents)
        return sorted(compared), parents

    def _check_only_row_events(self, tables: Collection[TableName]) -> None:
        """Raise NotTraceableError if a statement may have changed one of the tables during the series."""
        for name, gtid in self._changed_by_statement.items():
            if None in name or name in tables:  # a name with None in it stands for a whole database, or for any table
                what = "their tables" if None in name else name
                raise NotTraceableError(
                    f"{gtid or 'a transaction'} may have changed {what} by DDL or in statement format"
                )

    def left_out(self) -> list[TableName]:
        """Return the tables that the transactions reach, and that are not wanted."""
        return sorted({name for names in self._tables.values() for name in names if not self._wants(name)})

    def note_definer(self, statement: Statement) -> Statement:
        """Note the definer if a statement creates a trigger, and return the statement."""
        if definer := trigger_definer(statement):
            self.definers.add(definer)
        return statement

    def watch(self, transaction: Transaction, change: Change) -> None:
        """Take account of a statement, or of a table and a kind of row change. Raises CannotUndoError."""
        original = self._originals.get(transaction.event)  # None for the application's other transactions
        if original is not None:
            self._has_begun = True
        if isinstance(change, Statement):
            self._watch_statement(change, transaction.gtid, original)
            return
        if self._has_begun:
            self._changed_rows.add(change)  # for `series_tables`
        if original is not None:
            self._tables[original].update(self._cascaded(*change))

    def _watch_statement(self, statement: Statement, gtid: str, original: OriginalTransaction | None) -> None:
        """Note the tables that a statement can reach. `original` is its transaction, if that is an incomplete one."""
        schema = self.schema
        self.note_definer(statement)
        if self._has_begun:
            for name in schema.affected_by(statement):
                self._changed_by_statement.setdefault(name, gtid)
        if original is None:
            return
        self._check_repeatable(original, statement)
        found = schema.affected_by(statement)
        if any(None in name for name in found):  # it may have changed any table
            found = {name for name in schema.relations if name.database not in SYSTEM_SCHEMAS}
        self._tables[original].update(found)

    def _cascaded(self, parent: TableName, kind: ChangeKind) -> set[TableName]:
        """Return the tables that foreign keys can change when rows of `parent` are deleted or updated."""
        schema = self.schema
        tables = set[TableName]()
        for child, key in schema.keys_to(self._fold(parent)):
            if kind in key.cascades:  # the child's rows get the same kind of change, or with SET NULL an update
                tables.update(schema.affected_by_rows(child, kind), schema.affected_by_rows(child, ChangeKind.UPDATE))
        return tables

    def _check_repeatable(self, original: OriginalTransaction, statement: Statement) -> None:
        """Refuse a statement whose result a replay would not repeat. Note one whose result depends on the order of
        rows.
        """
        sql = SqlText(statement.text, statement)
        if function := next((name for name in UNREPEATABLE if sql.shows(name, "(")), None):
            reason = f"calls {function}() in statement format, so a spare server would not repeat what it did"
            raise original.transaction.cannot_undo(Obstacle.STATEMENT, reason)
        # RAND() repeats its numbers, because the binlog has its seed. But the rows may get them in another order.
        # A LIMIT comes last, so a statement that was too long to be read to its end counts as having one.
        if sql.mentions("LIMIT") or sql.mentions("RAND", "("):
            self.depends_on_order.add(original)


def read_definitions(server: DbaSession) -> Iterator[Statement]:
    """Yield the CREATE statements of a server's tables, routines and triggers. Raises ServerError.

    A dump has these statements, but a clone has only data files. So they are read from the server once it is restored.
    """
    for name in list_tables(server):
        yield Statement(str(server.query(f"SHOW CREATE TABLE {quote_table(name)}")[0][1]).encode(), name.database)
    for listing in _PROGRAMS:
        for kind, database, program in server.query(f"{listing} NOT IN ({SYSTEM_SCHEMAS_SQL})"):
            _, modes, text, *_ = server.query(f"SHOW CREATE {kind} {quote_table(TableName(database, program))}")[0]
            yield Statement(str(text).encode(), database, sql_mode=ANSI_QUOTES if "ANSI_QUOTES" in str(modes) else 0)
