"""Read the tables and keys of a mistake from the source, and build its plan.

The mistake is the transactions to undo, and a part is the changes of one of them to one table. A part has no
`rows_left` if an earlier run has finished it, or if the user's options leave it out. A spare server is one on which a
backup is restored, to get the rows that the binlog lacks.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from dataclasses import replace
from functools import cache, partial
from typing import NamedTuple

from kingbus_node.binlog.invert import MappedTable
from kingbus_node.binlog.table_names import ChangeKind, TableName
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.facts.foreign_keys import ForeignKey, read_foreign_keys
from kingbus_node.jobs.recovery.inversion.cascades import Cascade, cascades_of
from kingbus_node.jobs.recovery.inversion.obstacles import Obstacle
from kingbus_node.jobs.recovery.inversion.tables import MatchedTable
from kingbus_node.jobs.recovery.inversion.transactions import Transaction
from kingbus_node.jobs.recovery.undo.choice import Choice
from kingbus_node.jobs.recovery.undo.constraints import Constraints
from kingbus_node.jobs.recovery.undo.key_updates import may_have_new_keys
from kingbus_node.jobs.recovery.undo.log import ClusterLog
from kingbus_node.jobs.recovery.undo.mistake import Mistake, Piece
from kingbus_node.jobs.recovery.undo.plan import UndoPlan
from kingbus_node.jobs.recovery.undo.request import UndoRequest
from kingbus_node.jobs.recovery.undo.tables import UndoTable
from kingbus_node.jobs.recovery.undo.writer import EventWriter, SqlWriter, Writer, prepare_session


class PlannedUndo(NamedTuple):
    """A plan that has not been checked yet, and the changes for which it was made.

    :ivar chosen: the mistake, narrowed to the kinds of change and the columns that the user has chosen
    :ivar undone_before: the chosen changes that it lacks because earlier runs with such a choice have undone them
    """

    plan: UndoPlan
    chosen: Mistake
    undone_before: int


class Planner:
    """Builds plans for the source. Methods raise CannotUndoError, other OperationErrors and ServerError."""

    def __init__(
        self,
        session: DbaSession,
        request: UndoRequest,
        log: ClusterLog,
        fold: Callable[[str], str],
        staged: Mapping[TableName, TableName],
        *,
        needs_sql: bool,
    ) -> None:
        """Keep the facts that all plans of one run share.

        :param fold: returns the name of a database or a table as the source compares it
        :param staged: for each dropped table, the name under which it is being filled
        :param needs_sql: the server must compute generated columns again, which row events may not make it do
        """
        self._session = session
        self._request = request
        self._fold = fold
        self._log = log
        self._staged = staged
        self._needs_sql = needs_sql

    @contextmanager
    def plan(self, mistake: Mistake, choice: Choice) -> Iterator[PlannedUndo]:
        """Yield the plan for the chosen changes that are left. It is valid until the block ends."""
        session = self._session
        maps = _table_maps(mistake)
        keys = read_foreign_keys(session, maps, may_list=session.grants.has("PROCESS"))
        # The children of a dropped table still refer to its old name, but its rows go to its staging table.
        keys = [replace(key, parent=self._staged.get(key.parent, key.parent)) for key in keys]
        # Without an inverter, the undo uses SQL. That is so if the account may not run BINLOG statements.
        inverter = prepare_session(session, mistake)
        if self._needs_sql:
            inverter = None
        tables = {
            name: self._read_table(name, described, keys, writes_events=inverter is not None)
            for name, described in maps.items()
        }
        with choice.narrowed(mistake, tables, session.tick) as (chosen, undone_before):
            self._check_unlogged_changes(chosen, tables, keys)
            constraints = self._constraints(chosen, tables, keys)
            writer: Writer
            if inverter is None:
                writer = SqlWriter(session, tables, mistake.largest_row)
            else:
                writer = EventWriter(session, inverter, tables, mistake.largest_row)
            rows = self._request.batch_rows
            keeps_keys = cache(partial(self._keeps_keys, mistake, chosen))
            with closing(UndoPlan(session, chosen, tables, constraints, writer, rows, keeps_keys)) as plan:
                yield PlannedUndo(plan, chosen, undone_before)

    def _read_table(
        self,
        name: TableName,
        maps: Mapping[MappedTable, Transaction],
        keys: Sequence[ForeignKey],
        *,
        writes_events: bool,
    ) -> UndoTable:
        """Read a table's definition, and check that it fits the table `maps` of the mistake's row events."""
        searched = [column for key in keys if self._is_same(key.parent, name) for column in key.referenced]
        searched += [column for key in keys if self._is_same(key.child, name) for column in key.columns]
        # SQL stores a JSON document without the free space that updates in place have left in it. So sizes can be
        # compared only if the undo writes row events, and no rows come from a backup on a spare server.
        keeps_json_sizes = writes_events and self._request.spare is None
        matched = MatchedTable.read(
            self._session, maps, searched, compares_json_sizes=keeps_json_sizes, computes_columns=self._needs_sql
        )
        return UndoTable(self._session, matched)

    def _keeps_keys(self, mistake: Mistake, chosen: Mistake, table: UndoTable) -> bool:
        """Return whether a row that its key no longer finds must have been deleted after the mistake.

        Otherwise it may exist under another key, and still have the wrong values. `chosen` is the very object `mistake`
        unless the options or an earlier run have left some changes out.
        """
        if not table.has_key:  # any update hides a row
            return False
        # The options leave out some of the mistake's own deletes, and one of those may have removed the row.
        if chosen.left_out[table.name, ChangeKind.DELETE]:
            return False
        # A spare server has found deletes and inserts, which may really be updates of the key.
        if any(part.may_split_updates for part in mistake.parts if part.table == table.name):
            return False
        # The mistake's own updates of keys do no harm if they are all undone, which a choice may prevent.
        undone = {original.name for original in mistake.originals} if chosen is mistake else set()
        return not may_have_new_keys(self._session, self._log, table, mistake.originals[0], undone)

    def _constraints(
        self, mistake: Mistake, tables: Mapping[TableName, UndoTable], keys: Sequence[ForeignKey]
    ) -> Constraints:
        """Collect the unique and foreign keys that the undo could break."""
        constraints = Constraints(self._session, mistake, tables)
        for key in keys:
            parent = self._find_table(tables, key.parent)
            child = self._find_table(tables, key.child)
            constraints.add_foreign_key(key, parent, child)
        return constraints

    def _find_table(self, tables: Mapping[TableName, UndoTable], wanted: TableName) -> UndoTable | None:
        return next((table for name, table in tables.items() if self._is_same(name, wanted)), None)

    def _check_unlogged_changes(
        self, mistake: Mistake, tables: Mapping[TableName, UndoTable], keys: Sequence[ForeignKey]
    ) -> None:
        """Refuse changes of which the binlog has only a part: it lacks cascades, and some generated columns."""
        cascades = {name: self._cascades_from(table, keys) for name, table in tables.items()}
        # Without cascading keys and without columns that depend on the time zone, the rows need not be read.
        if not any(cascades.values()) and not any(table.matched.depends_on_time_zone for table in tables.values()):
            return
        for batch in mistake.batches(self._request.batch_rows):
            self._session.tick()
            for piece in batch.pieces:
                _check_generated_columns(piece, tables[piece.part.table])
                _check_cascades(piece, cascades[piece.part.table])

    def _cascades_from(self, parent: UndoTable, keys: Sequence[ForeignKey]) -> list[Cascade]:
        """Return the foreign keys that pass a table's deletes or updates on, unless the user has accepted those."""
        if self._request.accept_cascades:
            return []
        cascading = [key for key in keys if key.on_delete or key.on_update]
        return cascades_of([key for key in cascading if self._is_same(key.parent, parent.name)], parent.matched)

    def _is_same(self, one: TableName, other: TableName) -> bool:
        """Return whether the source takes two names for the same table."""
        return all(self._fold(a or "") == self._fold(b or "") for a, b in zip(one, other, strict=True))


def _table_maps(mistake: Mistake) -> dict[TableName, dict[MappedTable, Transaction]]:
    """Return for each table with changes left its distinct table maps, each with the first transaction to use it."""
    maps: dict[TableName, dict[MappedTable, Transaction]] = {}
    for original in mistake.originals:
        for mapped in original.transaction.maps:
            name = mapped.map.name
            if original.parts[name].rows_left:
                maps.setdefault(name, {}).setdefault(mapped, original.transaction)
    return maps


def _check_generated_columns(piece: Piece, table: UndoTable) -> None:
    """Refuse updates and deletes whose old rows lack a stored column that cannot be computed again with certainty."""
    # Only updates and deletes have rows `before`. MariaDB may leave generated columns `absent` from them.
    if piece.run.before and piece.run.table.absent and table.matched.depends_on_time_zone:
        raise piece.part.original.transaction.cannot_undo(
            Obstacle.GENERATED_COLUMN,
            f"changed {piece.part.table}, which has a stored column that is generated from a TIMESTAMP. The binlog "
            "does not contain its old values, and they may depend on the time zone of their writer",
        )


def _check_cascades(piece: Piece, cascades: Sequence[Cascade]) -> None:
    """Refuse changes that a foreign key may have passed on to rows that neither the binlog nor a spare has given."""
    original = piece.part.original
    # An event hides no cascades if foreign_key_checks was off, or if the server logs cascaded changes. If a spare
    # server has completed the transaction, the cascaded rows are among its changes already.
    if not piece.run.hides_cascades or original.is_completed_by_spare:
        return
    name = piece.part.table
    for cascade in cascades:
        if any(map(cascade.acts_on, piece.run.changes())):
            original.transaction.tables[cascade.child or name] = None  # so that the advice names the child too
            raise original.transaction.cannot_undo(
                Obstacle.CASCADE,
                f"changed {name}, and a foreign key may have cascaded that to {cascade.child}. The binlog "
                "does not contain cascaded changes, so --accept-cascades would leave them unrestored",
            )
