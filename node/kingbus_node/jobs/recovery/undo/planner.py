"""Read the tables and keys of a mistake from the source, and build its plan."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from dataclasses import replace
from functools import cache, partial

from kingbus_node.binlog.invert import MappedTable
from kingbus_node.binlog.table_names import ChangeKind, TableName
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.facts.foreign_keys import ForeignKey, read_foreign_keys
from kingbus_node.jobs.recovery.inversion.cascades import cascades_of
from kingbus_node.jobs.recovery.inversion.obstacles import Obstacle
from kingbus_node.jobs.recovery.inversion.tables import MatchedTable
from kingbus_node.jobs.recovery.inversion.transactions import Transaction
from kingbus_node.jobs.recovery.undo.choice import Choice
from kingbus_node.jobs.recovery.undo.constraints import Constraints
from kingbus_node.jobs.recovery.undo.key_updates import may_have_new_keys
from kingbus_node.jobs.recovery.undo.log import ClusterLog
from kingbus_node.jobs.recovery.undo.mistake import Mistake
from kingbus_node.jobs.recovery.undo.plan import UndoPlan
from kingbus_node.jobs.recovery.undo.request import UndoRequest
from kingbus_node.jobs.recovery.undo.tables import UndoTable
from kingbus_node.jobs.recovery.undo.writer import Writer, prepare_session


class Planner:
    """Methods raise CannotUndoError, other OperationErrors and ServerError."""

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
        """`staged`: the names under which dropped tables are filled. `needs_sql`: row events will not do."""
        self._session = session
        self._request = request
        self._fold = fold
        self._log = log
        self._staged = staged
        self._needs_sql = needs_sql

    @contextmanager
    def plan(self, mistake: Mistake, choice: Choice) -> Iterator[tuple[UndoPlan, Mistake, int]]:
        """Yield the plan, with the results of `Choice.narrowed`."""
        session = self._session
        maps: dict[TableName, dict[MappedTable, Transaction]] = {}
        for original in mistake.originals:
            for mapped in original.transaction.maps:
                if original.parts[mapped.map.name].rows_left:
                    maps.setdefault(mapped.map.name, {}).setdefault(mapped, original.transaction)
        keys = read_foreign_keys(session, maps, may_list=session.grants.has("PROCESS"))
        keys = [replace(key, parent=self._staged.get(key.parent, key.parent)) for key in keys]
        inverter = prepare_session(session, mistake)
        inverter = None if self._needs_sql else inverter
        tables: dict[TableName, UndoTable] = {}
        for name, described in maps.items():
            searched = [column for key in keys if self._is_same(key.parent, name) for column in key.referenced]
            searched += [column for key in keys if self._is_same(key.child, name) for column in key.columns]
            # SQL, also a backup's, stores a JSON document without the free space that updates in place have left in it.
            has_sizes = inverter is not None and self._request.spare is None
            matched = MatchedTable.read(
                session, described, searched, compares_json_sizes=has_sizes, computes_columns=self._needs_sql
            )
            tables[name] = UndoTable(session, matched)
        with choice.narrowed(mistake, tables, session.tick) as (chosen, undone_before):
            self._check_unlogged_changes(chosen, tables, keys)
            constraints = self._constraints(chosen, tables, keys)
            writer = Writer(session, inverter, tables, mistake.largest_row)
            rows = self._request.batch_rows
            keeps_keys = cache(partial(self._keeps_keys, mistake, chosen))
            with closing(UndoPlan(session, chosen, tables, constraints, writer, rows, keeps_keys)) as plan:
                yield plan, chosen, undone_before

    def _keeps_keys(self, mistake: Mistake, chosen: Mistake, table: UndoTable) -> bool:
        """Return whether a row that its key no longer finds must have been deleted by later work."""
        if table.lookup.is_scan or chosen.left_out[table.name, ChangeKind.DELETE]:
            return False
        if any(part.may_split_updates for part in mistake.parts if part.table == table.name):
            return False
        undone = {original.name for original in mistake.originals} if chosen is mistake else set()
        return not may_have_new_keys(self._session, self._log, table, mistake.originals[0], undone)

    def _constraints(
        self, mistake: Mistake, tables: Mapping[TableName, UndoTable], keys: Sequence[ForeignKey]
    ) -> Constraints:
        constraints = Constraints(self._session, mistake, tables)
        for key in keys:
            parent, child = (
                next((table for name, table in tables.items() if self._is_same(name, end)), None)
                for end in (key.parent, key.child)
            )
            constraints.add_foreign_key(key, parent, child)
        return constraints

    def _check_unlogged_changes(
        self, mistake: Mistake, tables: Mapping[TableName, UndoTable], keys: Sequence[ForeignKey]
    ) -> None:
        """Refuse changes of which the binlog has only a part."""
        acting = [] if self._request.accept_cascades else [key for key in keys if key.on_delete or key.on_update]
        cascades = {
            name: cascades_of([key for key in acting if self._is_same(key.parent, name)], table.matched)
            for name, table in tables.items()
        }
        if not any(cascades.values()) and not any(table.matched.depends_on_time_zone for table in tables.values()):
            return
        for batch in mistake.batches(self._request.batch_rows):
            self._session.tick()
            for part, _, _, run in batch.pieces:
                refuse = part.original.transaction.cannot_undo
                name = part.table
                if run.before and run.table.absent and tables[name].matched.depends_on_time_zone:
                    raise refuse(
                        Obstacle.GENERATED_COLUMN,
                        f"changed {name}, which has a stored column that is generated from a TIMESTAMP. The binlog "
                        "does not contain its old values, and they may depend on the time zone of their writer",
                    )
                for cascade in cascades[name] if run.hides_cascades and not part.original.is_completed_by_spare else ():
                    if any(map(cascade.acts_on, run.changes())):
                        part.original.transaction.tables[cascade.child or name] = None
                        raise refuse(
                            Obstacle.CASCADE,
                            f"changed {name}, and a foreign key may have cascaded that to {cascade.child}. The binlog "
                            "does not contain cascaded changes, so --accept-cascades would leave them unrestored",
                        )

    def _is_same(self, one: TableName, other: TableName) -> bool:
        return all(self._fold(a or "") == self._fold(b or "") for a, b in zip(one, other, strict=True))
