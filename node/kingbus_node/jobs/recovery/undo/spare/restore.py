"""Restore the affected tables on the spare server, and compare them before and after each incomplete transaction.

A transaction is incomplete if the binlog lacks some of its row changes. The backup is a dump, of which single tables
can be loaded, or a clone, which is a copy of a whole server's data files.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import closing, nullcontext
from dataclasses import replace
from itertools import count
from pathlib import Path
from typing import Protocol

from kingbus_node.archive.positions import file_position
from kingbus_node.binlog.changed_tables import Statement
from kingbus_node.binlog.filtering.tables import AllowedTables, ReplayFilter
from kingbus_node.binlog.made_up_values import is_same_table
from kingbus_node.binlog.table_names import TableName
from kingbus_node.dbserver.dba.errors import OperationError, Reason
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
from kingbus_node.jobs.recovery.restore.made_up_rows import describe, find_made_up_rows
from kingbus_node.jobs.recovery.restore.plan import Onward, RestorePlan, RestoreRequest
from kingbus_node.jobs.recovery.restore.served_log import Restore
from kingbus_node.jobs.recovery.restore.start import ReplayStart, find_replay_start
from kingbus_node.jobs.recovery.restore.tables.selection import TableSelection, parse_patterns, select_tables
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
from kingbus_node.util.problems import Message, ProblemError, Text
from kingbus_node.util.startup import free_large_buffers
from kingbus_node.util.suggestions import mention, shell_words


class NothingToCompareError(Exception):
    """By the schema of their time, the binlog has all that the transactions did to the wanted tables."""


class _Replay(Protocol):
    def __call__(self, original: OriginalTransaction, *, before: bool) -> None:
        """Replay the binlogs on the spare up to just before a transaction, or just after it."""


class SpareRestore(ABC):
    """One restore of the spare server. Methods raise OperationError, ServerError, StoreError and OSError.

    It loads a backup, and replays the binlogs up to the first incomplete transaction. A subclass then compares.

    :ivar file: after `run`, the spare's binlog file in which the rows of the `differences` begin
    :ivar lost: the tables that the transactions have dropped or emptied, as they were before that
    :ivar series: the transactions, if they were compared together
    """

    def __init__(
        self,
        context: JobContext,
        spare: DbaSession,
        incomplete: Mapping[OriginalTransaction, Collection[TableName]],
        wants: Callable[[TableName], bool],
        listen: Address | None,
        directory: Path,
    ) -> None:
        """Set up the restore, and change nothing yet.

        :param incomplete: the transactions, oldest first, each with the tables whose rows its events do not have whole
        :param wants: tells whether the user has selected a table
        :param listen: where the spare fetches binlogs from this command; None for a free port
        :param directory: for temporary files
        """
        self.file = ""
        self.differences: list[Difference] = []
        self.lost: list[StoredTable] = []
        self.series: Series | None = None
        self._context = context
        self._spare = spare
        self._originals = list(incomplete)
        self._serve = context.archive_config.serve
        self._listen = listen
        self._directory = directory
        self._ignores_case = read_variable(spare, "lower_case_table_names") != "0"
        fold = AllowedTables(ReplayFilter(("*.*",)), ignore_case=self._ignores_case).fold
        self._affected = AffectedTableFinder(incomplete, wants, fold)
        self._numbers = count()  # for the names of directories and of work tables

    @abstractmethod
    def _all_tables(self) -> list[TableName]:
        """Return the tables that are compared for any of the transactions, once `_find_tables` has run."""

    @abstractmethod
    def _compare(self, sessions: ComparisonSessions, replay: _Replay) -> list[Comparison]:
        """Replay the transactions and compare their tables, on a server that is just before the first of them."""

    def run(self) -> list[Text]:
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
            if not isinstance(plan.dump, StoredClone):
                self._refuse_made_up_rows(last, plan.start)
            what = "the whole server" if plan.tables is None else list_some(list(map(str, self._all_tables())))
            spare.observer.step(f"Restore {what} on {spare.address} from backup {plan.dump.name}")
            end_comparison(spare)
            run_while_read_only(spare, FORGET_RECORD)

            def at_target() -> None:
                # For a dump, `_select` has found the tables before the load. A clone has no CREATE statements, so the
                # tables can only be found now, from the restored server.
                if isinstance(plan.dump, StoredClone):
                    at = file_position(first.state) if plan.start.is_by_position else None
                    start = find_replay_start(last, read_position(spare), str(spare.address), at=at)
                    self._find_tables(last, read_definitions(spare), start)
                    self._refuse_made_up_rows(last, plan.start)
                self._log_differences(into, plan, last)

            loaded = () if plan.tables is None else (*self._all_tables(), *plan.tables.added)
            definers = self._affected.definers if loaded else ()  # a whole server has its own accounts
            with standing_in(spare, definers, {str(name.database) for name in loaded}):
                notes = into.run(plan, self._serve, self._listen, self._directory, at_target)
        if others := list_some(list(map(str, self._affected.left_out()))):
            notes.append(f"The transactions may also have changed {others}. Your options leave those changes out.")
        return notes

    def _open(self, original: OriginalTransaction, *, before: bool) -> closing[Restore]:
        """Wait until the archive has a transaction, and open its binlogs up to just before it, or just after it."""
        if original.has_gtid:  # a source without GTIDs has only positions
            target = RestoreTarget(gtid=original.name, before=before)
        else:
            target = RestoreTarget(position=original.start if before else original.end)
        return closing(await_target(self._context, target, self._directory / str(next(self._numbers))))

    def _find_tables(self, last: Restore, definitions: Iterable[Statement], start: ReplayStart) -> None:
        """Follow the schema from the backup's `definitions` through the log, to find each transaction's tables."""
        definitions = map(self._affected.note_definer, definitions)
        follow_schema(self._affected.schema, last, definitions, start, (), self._spare.tick, self._affected.watch)

    def _refuse_made_up_rows(self, last: Restore, start: ReplayStart) -> None:
        """Raise OperationError if the spare may get other values than the source had in a table that is compared."""
        # The last transaction comes after all the rows that are read back.
        found = find_made_up_rows(last, start, [self._originals[-1].name], self._spare.tick)
        compared = self._all_tables()
        if doubtful := {
            table: statement
            for table, statement in found.items()
            if None in table or any(is_same_table(table, other) for other in compared)
        }:
            raise OperationError(
                f"the spare server may get other rows than the source had in {describe(doubtful)}",
                Reason.DIFFERS,
                cause="the backup is older than that statement, for which each server makes up its own values",
                advice=Message(
                    "Restore the table with ",
                    mention("restore"),
                    " and its options --table and --accept-differences, check the values, and copy the rows back",
                ),
            )

    def _select(self, last: Restore, definitions: Iterable[Statement], start: ReplayStart) -> TableSelection | None:
        """Return the tables to restore, or None if it has to be the whole server.

        The restore calls this once it has chosen a dump. Raises NothingToCompareError if no selected table is affected.
        """
        self._find_tables(last, definitions, start)
        if not (tables := self._all_tables()):
            raise NothingToCompareError
        try:
            check_filtering(last, start)
            wanted = parse_patterns(list(map(quote_table, tables)))
            return select_tables(wanted, self._affected.schema, ignore_case=self._ignores_case, must_exist=False)
        except (OperationError, ValueError) as error:
            # The replay cannot be filtered to these tables, or one of them is in a system database.
            self._spare.observer.note(Message("The whole server is needed: ", _without_advice(error), "."))
            return None

    def _log_differences(self, into: RestoreInto, plan: RestorePlan, last: Restore) -> None:
        """Compare the tables, and write the rows that differ to a new binlog file of the spare."""

        def replay(original: OriginalTransaction, *, before: bool) -> None:
            # `last` is open already, up to just after the last transaction.
            is_last = original is self._originals[-1] and not before
            with nullcontext(last) if is_last else self._open(original, before=before) as later:
                into.advance(plan, later, self._serve, self._listen, self._directory)

        with closing(ComparisonSessions(self._spare)) as sessions:
            comparisons = self._compare(sessions, replay)
            sessions.run("FLUSH LOCAL BINARY LOGS")
            self.file = read_binlog_files(self._spare)[-1][0]
            self.differences = [comparison.log() for comparison in comparisons]

    def _begin(
        self, sessions: ComparisonSessions, original: OriginalTransaction, tables: Mapping[TableName, TableDefinition]
    ) -> list[Comparison]:
        """Set up a comparison of each table, just before a transaction. Keep the definitions that it will remove."""
        comparisons = []
        for name, table in tables.items():
            # A sequence or a system-versioned table is refused at once. A table of another engine than InnoDB is
            # refused later, and only if its rows differ.
            if table.kind != "BASE TABLE":
                check_kind(original, name, table)
            comparison = Comparison(sessions, next(self._numbers), original, name, table)
            # With LIMIT or RAND(), the spare may change other rows than the source did. In a table with a key, the undo
            # would report those as conflicts. Without a key, it could not notice.
            if original in self._affected.depends_on_order and not comparison.key:
                reason = f"has LIMIT or RAND() in statement format, and no key of {name} tells which rows that chose"
                raise original.transaction.cannot_undo(Obstacle.STATEMENT, reason)
            comparisons.append(comparison)
        if original.transaction.removal is not None:
            self.lost += map(StoredTable.of, read_lost_tables(self._spare, original, tables))
        return comparisons


class OneByOneRestore(SpareRestore):
    """Compares the tables before and after each transaction. That always works, but copies them each time."""

    def _all_tables(self) -> list[TableName]:
        return sorted({name for original in self._originals for name in self._affected.tables(original)})

    def _compare(self, sessions: ComparisonSessions, replay: _Replay) -> list[Comparison]:
        comparisons = []
        # A transaction that reaches no selected table needs no comparison.
        for original in filter(self._affected.tables, self._originals):
            if original is not self._originals[0]:  # the restore itself has stopped just before the first transaction
                replay(original, before=True)
            comparisons += self._compare_one(sessions, replay, original)
        return comparisons

    def _compare_one(
        self, sessions: ComparisonSessions, replay: _Replay, original: OriginalTransaction
    ) -> list[Comparison]:
        """Compare the tables of one transaction, on a server that is just before it."""
        self._spare.observer.step(f"Find the rows that {original.name} has changed")
        removal = original.transaction.removal
        # A removal that names partitions leaves the table its other rows.
        is_emptied = removal is not None and not removal.partitions
        # If the last transaction removes all rows, it need not run: the tables themselves are the difference.
        in_place = is_emptied and original is self._originals[-1]
        comparisons = self._begin(sessions, original, _read_tables(sessions, self._affected.tables(original)))
        for comparison in comparisons:
            comparison.keep_rows(in_place=in_place)
        if not in_place:
            replay(original, before=False)
        for comparison in comparisons:
            comparison.compare(is_emptied=is_emptied)
        return comparisons


class SeriesRestore(SpareRestore):
    """Compares the tables only before the first transaction and after the last. `run` also raises NotTraceableError.

    That is for transactions whose binlog lacks only cascades, so that `tracing` can divide the difference between them.
    """

    def __init__(
        self,
        context: JobContext,
        spare: DbaSession,
        incomplete: Mapping[OriginalTransaction, Collection[TableName]],
        wants: Callable[[TableName], bool],
        listen: Address | None,
        directory: Path,
        log: ClusterLog,
    ) -> None:
        super().__init__(context, spare, incomplete, wants, listen, directory)
        self._log = log

    def _find_tables(self, last: Restore, definitions: Iterable[Statement], start: ReplayStart) -> None:
        """Also describe the `series`, unless no wanted table is affected, and check that its log can be traced."""
        super()._find_tables(last, definitions, start)
        tables, parents = self._affected.series_tables()
        if not tables:
            return
        members = {
            event_digest(original.event): [tables.index(name) for name in self._affected.tables(original)]
            for original in self._originals
        }
        first = next(filter(self._affected.tables, self._originals))
        self.series = Series(first.start, first.committed, event_digest(self._originals[-1].event), tables, members)
        self.series.read(self._log, parents, lambda _transaction, _run: None, self._spare.tick)  # only for its refusals

    def _all_tables(self) -> list[TableName]:
        return [] if self.series is None else list(self.series.tables)

    def _compare(self, sessions: ComparisonSessions, replay: _Replay) -> list[Comparison]:
        if self.series is None:  # no wanted table is affected
            return []
        first = next(filter(self._affected.tables, self._originals))
        # The earlier transactions reach no wanted table, so they are only replayed.
        if first is not self._originals[0]:
            replay(first, before=True)
        self._spare.observer.step(f"Find the rows that {len(self._originals):,} transactions have changed")
        tables = _read_tables(sessions, self.series.tables)
        if missing := sorted(set(self.series.tables).difference(tables)):
            raise NotTraceableError(f"{missing[0]} did not exist yet at the first of them")
        self.series = replace(self.series, references=list(read_references(self._spare, tables)))
        comparisons = self._begin(sessions, first, tables)
        for comparison in comparisons:
            comparison.keep_rows(in_place=False)
        replay(self._originals[-1], before=False)
        for comparison in comparisons:
            comparison.compare(is_emptied=False)
        return comparisons


def _without_advice(error: Exception) -> Message:
    """Return why single tables cannot be restored, without the advice that is meant for a user of the restore."""
    if isinstance(error, ProblemError):  # a plain ValueError has no advice
        return replace(error.problem, advice="").message
    return Message(error)


def _read_tables(sessions: ComparisonSessions, names: Iterable[TableName]) -> dict[TableName, TableDefinition]:
    """Return the definitions of those tables that the spare has at this moment."""
    return {name: table for name in names if (table := read_table(sessions.session, name))}


def check_kind(original: OriginalTransaction, name: TableName, table: TableDefinition) -> None:
    """Raise CannotUndoError for a table whose changes no undo takes back: any but an InnoDB base table."""
    refuse = original.transaction.cannot_undo
    advice = f"To undo the other tables, add --keep-table {shell_words(name)}"
    if table.kind != "BASE TABLE":
        raise refuse(Obstacle.TABLE_TYPE, f"may have changed {name}, whose type is {table.kind}", advice=advice)
    if table.engine != "InnoDB":
        raise refuse(Obstacle.NON_TRANSACTIONAL, f"may have changed {name}, which is {table.engine}", advice=advice)
