"""Restore the affected tables on the spare server, and compare them before and after each incomplete transaction."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import closing, nullcontext
from dataclasses import replace
from functools import partial
from itertools import count
from pathlib import Path

from kingbus_node.archive.positions import file_position
from kingbus_node.binlog.changed_tables import Statement
from kingbus_node.binlog.filtering.tables import AllowedTables, ReplayFilter
from kingbus_node.binlog.table_names import TableName
from kingbus_node.dbserver.dba.errors import OperationError
from kingbus_node.dbserver.dba.position import read_position
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.dba.settings import run_while_read_only
from kingbus_node.dbserver.dialect import quote_table
from kingbus_node.dbserver.facts.binlog_files import read_binlog_files
from kingbus_node.dbserver.facts.tables import TableDefinition, read_table
from kingbus_node.dbserver.facts.variables import read_variable
from kingbus_node.jobs.context import JobContext
from kingbus_node.jobs.copies.clone import StoredClone
from kingbus_node.jobs.recovery.inversion.obstacles import Obstacle
from kingbus_node.jobs.recovery.restore.into import RestoreInto
from kingbus_node.jobs.recovery.restore.job import await_target
from kingbus_node.jobs.recovery.restore.plan import Onward, RestorePlan, RestoreRequest
from kingbus_node.jobs.recovery.restore.served_log import Restore
from kingbus_node.jobs.recovery.restore.start import ReplayStart, find_replay_start
from kingbus_node.jobs.recovery.restore.tables.selection import (
    WHOLE_SERVER,
    TableSelection,
    parse_patterns,
    select_tables,
)
from kingbus_node.jobs.recovery.restore.tables.survey import check_filtering, follow_schema
from kingbus_node.jobs.recovery.restore.target import RestoreTarget
from kingbus_node.jobs.recovery.undo.log import ClusterLog
from kingbus_node.jobs.recovery.undo.lost_tables import read_lost_tables
from kingbus_node.jobs.recovery.undo.mistake import OriginalTransaction
from kingbus_node.jobs.recovery.undo.spare.affected_tables import AffectedTableFinder, read_definitions
from kingbus_node.jobs.recovery.undo.spare.comparison import Comparison
from kingbus_node.jobs.recovery.undo.spare.definers import standing_in
from kingbus_node.jobs.recovery.undo.spare.record import FORGET_RECORD, Difference, StoredTable
from kingbus_node.jobs.recovery.undo.spare.series import NotTraceableError, Series, event_digest, read_references
from kingbus_node.jobs.recovery.undo.spare.sessions import ComparisonSessions, end_comparison
from kingbus_node.util.addresses import Address
from kingbus_node.util.listing import list_some
from kingbus_node.util.startup import free_large_buffers
from kingbus_node.util.suggestions import shell_words


class NothingToCompareError(Exception):
    """By the schema of their time, the binlog has all that the transactions did to the wanted tables."""


class SpareRestore:
    """One restore of the spare. Methods raise OperationError, ServerError, StoreError and OSError."""

    def __init__(
        self,
        context: JobContext,
        spare: DbaSession,
        incomplete: Mapping[OriginalTransaction, Collection[TableName]],
        wants: Callable[[TableName], bool],
        listen: Address | None,
        directory: Path,
        series_log: ClusterLog | None,
    ) -> None:
        """With a `series_log`, the tables are compared only once, and `run` also raises NotTraceableError."""
        self.series: Series | None = None
        self._series_log = series_log
        self.file = ""  # the spare's binlog in which the rows begin
        self.differences: list[Difference] = []
        self.lost: list[StoredTable] = []
        self._context = context
        self._spare = spare
        self._originals = list(incomplete)
        self._serve = context.archive_config.serve
        self._listen = listen
        self._directory = directory
        self._ignores_case = read_variable(spare, "lower_case_table_names") != "0"
        self._affected = AffectedTableFinder(
            incomplete, wants, AllowedTables(ReplayFilter(("*.*",)), ignore_case=self._ignores_case).fold
        )
        self._numbers = count()

    def run(self) -> list[str]:
        """Find and log the differences, and return the restore's notes. Also raises NothingToCompareError."""
        spare = self._spare
        context = self._context
        originals = self._originals
        free_large_buffers()  # several threads download parts of the backup, and then others the binlogs
        with self._open(originals[-1], before=False) as last, self._open(originals[0], before=True) as first:
            into = RestoreInto(first, spare)
            onward = Onward(last, lambda definitions, start: self._select(last, definitions, start))
            managed = context.cluster.managed_servers()
            plan = into.plan(RestoreRequest(managed=managed, spare=True, source_login=context.login, onward=onward))
            assert plan.dump is not None
            what = "the whole server" if plan.tables is None else list_some(list(map(str, self._all_tables())))
            spare.observer.step(f"Restore {what} on {spare.address} from backup {plan.dump.name}")
            end_comparison(spare)
            run_while_read_only(spare, FORGET_RECORD)

            def at_target() -> None:
                if isinstance(plan.dump, StoredClone):
                    at = plan.start.at and file_position(first.state)
                    start = find_replay_start(last, read_position(spare), str(spare.address), at=at)
                    self._survey(last, read_definitions(spare), start)
                self._compare_all(into, plan, last)

            loaded = () if plan.tables is None else (*self._all_tables(), *plan.tables.added)
            with standing_in(spare, self._affected.definers if loaded else (), {str(name.database) for name in loaded}):
                notes = into.run(plan, self._serve, self._listen, self._directory, at_target)
        if others := list_some(list(map(str, self._affected.left_out()))):
            notes.append(f"The transactions may also have changed {others}. Your options leave those changes out.")
        return notes

    def _open(self, original: OriginalTransaction, *, before: bool) -> closing[Restore]:
        if original.has_gtid:
            target = RestoreTarget(gtid=original.name, before=before)
        else:
            target = RestoreTarget(position=original.start if before else original.end)
        return closing(await_target(self._context, target, self._directory / str(next(self._numbers))))

    def _all_tables(self) -> list[TableName]:
        if self.series is not None:
            return list(self.series.tables)
        return sorted({name for original in self._originals for name in self._affected.tables(original)})

    def _survey(self, last: Restore, definitions: Iterable[Statement], start: ReplayStart) -> None:
        definitions = map(self._affected.note_definer, definitions)
        follow_schema(self._affected.schema, last, definitions, start, (), self._spare.tick, self._affected.watch)
        if self._series_log is not None:
            self._plan_series(self._series_log)

    def _plan_series(self, log: ClusterLog) -> None:
        tables, parents = self._affected.series_tables()
        if tables:
            members = {
                event_digest(one.event): [*map(tables.index, self._affected.tables(one))] for one in self._originals
            }
            first = next(filter(self._affected.tables, self._originals))
            last = self._originals[-1]
            self.series = Series(first.start, first.committed, event_digest(last.event), tables, members)
            self.series.read(log, parents, lambda _transaction, _run: None, self._spare.tick)  # only for its refusals

    def _select(self, last: Restore, definitions: Iterable[Statement], start: ReplayStart) -> TableSelection | None:
        """Return the tables to restore, or None if it has to be the whole server."""
        self._survey(last, definitions, start)
        if not (tables := self._all_tables()):
            raise NothingToCompareError
        try:
            check_filtering(last, start)
            wanted = parse_patterns(list(map(quote_table, tables)))
            return select_tables(wanted, self._affected.schema, ignore_case=self._ignores_case, must_exist=False)
        except (OperationError, ValueError) as error:
            self._spare.observer.note(f"The whole server is needed: {str(error).partition(f'. {WHOLE_SERVER}')[0]}.")
            return None

    def _compare_all(self, into: RestoreInto, plan: RestorePlan, last: Restore) -> None:
        """Begin on a server that is just before the first transaction."""

        def advance(original: OriginalTransaction, *, before: bool) -> None:
            is_last = original is self._originals[-1] and not before
            with nullcontext(last) if is_last else self._open(original, before=before) as later:
                into.advance(plan, later, self._serve, self._listen, self._directory)

        with closing(ComparisonSessions(self._spare)) as sessions:
            comparisons: list[Comparison] = []
            for original in filter(self._affected.tables, self._originals):
                if original is not self._originals[0]:
                    advance(original, before=True)
                if self.series is not None:
                    comparisons = self._compare_series(
                        sessions, original, partial(advance, self._originals[-1], before=False)
                    )
                    break
                self._spare.observer.step(f"Find the rows that {original.name} has changed")
                removal = original.transaction.removal
                is_emptied = removal is not None and not removal.partitions
                in_place = is_emptied and original is self._originals[-1]
                own = self._begin(sessions, original, _read_tables(sessions, self._affected.tables(original)))
                for comparison in own:
                    comparison.keep_rows(in_place=in_place)
                if not in_place:
                    advance(original, before=False)
                for comparison in own:
                    comparison.compare(is_emptied=is_emptied)
                comparisons += own
            sessions.run("FLUSH LOCAL BINARY LOGS")
            self.file = read_binlog_files(self._spare)[-1][0]
            self.differences = [comparison.log() for comparison in comparisons]

    def _compare_series(
        self, sessions: ComparisonSessions, first: OriginalTransaction, replay: Callable[[], None]
    ) -> list[Comparison]:
        assert self.series is not None
        self._spare.observer.step(f"Find the rows that {len(self._originals):,} transactions have changed")
        tables = _read_tables(sessions, self.series.tables)
        if missing := sorted(set(self.series.tables).difference(tables)):
            raise NotTraceableError(f"{missing[0]} did not exist yet at the first of them")
        self.series = replace(self.series, references=list(read_references(self._spare, tables)))
        comparisons = self._begin(sessions, first, tables)
        for comparison in comparisons:
            comparison.keep_rows(in_place=False)
        replay()
        for comparison in comparisons:
            comparison.compare(is_emptied=False)
        return comparisons

    def _begin(
        self, sessions: ComparisonSessions, original: OriginalTransaction, tables: Mapping[TableName, TableDefinition]
    ) -> list[Comparison]:
        comparisons = []
        for name, table in tables.items():
            if table.kind != "BASE TABLE":  # another engine is refused only if its rows differ
                check_kind(original, name, table)
            comparisons.append(Comparison(sessions, next(self._numbers), original, name, table))
            # With a key, other rows than the source's would show as conflicts.
            if original in self._affected.depends_on_order and not comparisons[-1].key:
                reason = f"has LIMIT or RAND() in statement format, and no key of {name} tells which rows that chose"
                raise original.transaction.cannot_undo(Obstacle.STATEMENT, reason)
        if original.transaction.removal is not None:
            self.lost += map(StoredTable.of, read_lost_tables(self._spare, original, tables))
        return comparisons


def _read_tables(sessions: ComparisonSessions, names: Iterable[TableName]) -> dict[TableName, TableDefinition]:
    return {name: table for name in names if (table := read_table(sessions.session, name))}


def check_kind(original: OriginalTransaction, name: TableName, table: TableDefinition) -> None:
    """Raise CannotUndoError for a table whose changes no undo takes back."""
    refuse = original.transaction.cannot_undo
    others = f"To undo the other tables, add --keep-table {shell_words(name)}"
    if table.kind != "BASE TABLE":
        raise refuse(Obstacle.TABLE_TYPE, f"may have changed {name}, whose type is {table.kind}. {others}")
    if table.engine != "InnoDB":
        raise refuse(Obstacle.NON_TRANSACTIONAL, f"may have changed {name}, which is {table.engine}. {others}")
