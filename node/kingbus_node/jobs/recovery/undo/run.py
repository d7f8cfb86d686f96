"""The steps of ``kingbus binlogs undo``. Everything is checked before the first row changes.

1. Check and lock the source, and find the transactions to undo, which are called the mistake.
2. Read their row changes from the binlogs. A spare server gives those that the binlogs lack.
3. Read the log since then, to learn what earlier runs have already undone. `WorkLeft` says what remains.
4. Check the remaining changes against the source's rows, ask the user, and undo them in batches.

A part is the changes of one transaction to one table. A spare server is the empty server of --spare, on which a backup
is restored. `DbaSession.perform` calls its action, or in a dry run its `preview`.
"""

import sqlite3
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, replace
from enum import Enum, auto
from functools import partial
from typing import Final, NamedTuple

from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.position import FilePosition
from kingbus_node.binlog.wanted import WantedGtids, WantedSet
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.facts.binlog_status import read_binlog_status
from kingbus_node.dbserver.facts.variables import read_variable
from kingbus_node.jobs.context import JobContext
from kingbus_node.jobs.copies.cluster import ClusterView
from kingbus_node.jobs.recovery.inversion.obstacles import CannotUndoError, Obstacle
from kingbus_node.jobs.recovery.inversion.transactions import describe_counts
from kingbus_node.jobs.recovery.undo.advice import with_advice
from kingbus_node.jobs.recovery.undo.conflicts import ConflictFile
from kingbus_node.jobs.recovery.undo.former_keys import check_former_keys
from kingbus_node.jobs.recovery.undo.later_log import LaterLog
from kingbus_node.jobs.recovery.undo.log import ClusterLog
from kingbus_node.jobs.recovery.undo.matches import Matches, UndoSearch
from kingbus_node.jobs.recovery.undo.migrations.follow import NeedsOldDefinitionError, follow_migrations
from kingbus_node.jobs.recovery.undo.migrations.lineage import Migration
from kingbus_node.jobs.recovery.undo.migrations.old_members import OldMembers
from kingbus_node.jobs.recovery.undo.mistake import Mistake, OriginalTransaction, TransactionPart
from kingbus_node.jobs.recovery.undo.plan import UndoPlan
from kingbus_node.jobs.recovery.undo.planner import Planner
from kingbus_node.jobs.recovery.undo.remedies import Unrestored
from kingbus_node.jobs.recovery.undo.report import report_conflicts, report_needless
from kingbus_node.jobs.recovery.undo.request import ConflictsError, SkippableConflictsError, UndoRequest, UndoResult
from kingbus_node.jobs.recovery.undo.selection import Selection
from kingbus_node.jobs.recovery.undo.source import check_own_writes, check_source, wait_for_log
from kingbus_node.jobs.recovery.undo.table_restorer import TableRestorer
from kingbus_node.util.files import exists
from kingbus_node.util.listing import list_some
from kingbus_node.util.problems import Message
from kingbus_node.util.startup import collecting_rarely
from kingbus_node.util.suggestions import shell_words, suggest

_LOCK: Final = "kingbus_undo"
_LOCK_WAIT: Final = 30  # seconds; the server may still be committing or rolling back for a command that was killed


class NamedTransactions(NamedTuple):
    """The transactions to undo, by GTID and by the binlog positions at which they start."""

    gtids: WantedGtids
    places: Sequence[FilePosition]


class WorkLeft(Enum):
    """The work that is left for a run, after any earlier runs that were interrupted."""

    NOTHING = auto()
    DEFINITIONS = auto()  # no rows, but dropped tables to create or AUTO_INCREMENT counters to raise
    ROWS = auto()  # rows of tables that exist, and perhaps their counters
    DROPPED_TABLES_AND_ROWS = auto()  # the tables have to be created before the rows can be checked


@dataclass(frozen=True, slots=True)
class _Work:
    """A mistake whose counts of remaining rows are up to date, and the objects that serve its undo."""

    mistake: Mistake
    later_log: LaterLog
    restorer: TableRestorer
    conflict_file: ConflictFile

    @property
    def state(self) -> WorkLeft:
        if not self.mistake.rows_left:
            return WorkLeft.DEFINITIONS if self.restorer.tables else WorkLeft.NOTHING
        return WorkLeft.DROPPED_TABLES_AND_ROWS if self.restorer.staged else WorkLeft.ROWS


class UndoRun:
    """One run of the command. It fills `result` as it goes, so that is also valid after an error."""

    def __init__(self, context: JobContext, request: UndoRequest, session: DbaSession, cluster: ClusterView) -> None:
        self.result = UndoResult(session.address)
        self._context = context
        self._request = request
        self._session = session
        self._cluster = cluster
        self._log = ClusterLog(context, cluster)
        self._savepoints: Sequence[str] = ()  # in which each batch records the time range of a search
        self._is_confirmed = False
        self._ignores_case = read_variable(session, "lower_case_table_names") != "0"

    @collecting_rarely()
    def run(self, wanted: NamedTransactions | UndoSearch) -> None:
        """Lock the source against other undos, and undo the transactions.

        Raises ConflictsError, CannotUndoError with advice, other OperationErrors, ServerError and OSError.
        """
        session = self._session
        check_source(session, self._cluster)
        session.perform(lambda: session.lock(_LOCK_WAIT, _LOCK), preview=lambda: None)  # a dry run takes no lock
        wait_for_log(session, self._cluster)
        named = self._search(wanted) if isinstance(wanted, UndoSearch) else wanted
        self._attempt(named, compares_all=False)

    def _search(self, search: UndoSearch) -> NamedTransactions:
        """Find the matching transactions, and fix the time range for later runs and for suggested commands."""
        matches = Matches(search, self._log, self._session, self._cluster)
        places = matches.find()
        self._savepoints = matches.savepoints
        self._request = replace(self._request, arguments=matches.with_fixed_range(self._request.arguments))
        return NamedTransactions(WantedSet(""), places)

    def _attempt(self, named: NamedTransactions, *, compares_all: bool) -> None:
        """Read the transactions and undo them. Add advice to a refusal.

        A spare server normally gives only the rows that the binlog lacks. If the undo turns out to need a table's old
        definition, there is a second attempt with `compares_all`, in which it gives all rows and their definitions.
        """
        session = self._session
        request = self._request
        choice = request.choice
        selection = Selection(
            session, request.tables, request.kept_tables, choice.kinds, with_effects=not choice.columns
        )
        with closing(Mistake(selection)) as mistake:
            try:
                mistake.read(self._log, named.gtids, named.places, session.tick)
                mistake.savepoints = self._savepoints
                choice.select_transactions(mistake)
                self.result.transactions = len(mistake.originals)
                self._complete_from_spare(mistake, selection, compares_all=compares_all)
                self._undo(mistake)
            except CannotUndoError as error:
                has_spare = request.spare is not None
                # The error comes from a later migration whose conversion needs the old definition, from a foreign key
                # that was dropped since, or from an earlier run that got its rows from a spare server.
                if isinstance(error, NeedsOldDefinitionError) and has_spare and not compares_all:
                    places = [original.start for original in mistake.originals]
                    self._attempt(named._replace(places=places), compares_all=True)
                    return
                raise with_advice(
                    error, mistake.originals, session, request.arguments, was_spare_given=has_spare
                ) from error
            except BinlogError as error:
                raise OperationError("cannot read the cluster's binlogs", Reason.BINLOGS, cause=error) from error
            except sqlite3.Error as error:
                # The ledger of conflicts is a temporary SQLite database.
                advice = "Check the space in TMPDIR"
                raise OperationError(
                    "cannot write a temporary file", Reason.FILE, cause=error, advice=advice
                ) from error

    def _complete_from_spare(self, mistake: Mistake, selection: Selection, *, compares_all: bool) -> None:
        """Add the rows that the binlog lacks to the mistake, if the user has given a spare server."""
        if self._request.spare is None:
            return
        from kingbus_node.jobs.recovery.undo.spare.steps import complete_from_spare

        complete_from_spare(
            self._context, self._request, self._session, self._log, mistake, selection, compares_all=compares_all
        )
        wait_for_log(self._session, self._cluster)  # the restore may have taken long

    def _undo(self, mistake: Mistake) -> None:
        """Undo whatever earlier runs have left of a mistake that has been read."""
        _check_events(mistake.originals)
        # The transactions have changed no row of a selected table, and have dropped or emptied none.
        if not mistake.parts and not mistake.lost:
            self._check_table_option(mistake)
            return
        check_own_writes(self._session, mistake.originals)
        work = self._find_work(mistake)
        state = work.state
        if state is WorkLeft.NOTHING:
            return
        self.result.is_finished = False
        _check_numbering(mistake, work.later_log)
        migrations = work.later_log.take_migrations()
        work.later_log.check()
        if others := _list_other_tables(mistake):
            note = f"The transactions have also changed {others}. Your options leave those changes out."
            self._session.observer.note(note)
        match state:
            case WorkLeft.DEFINITIONS:
                self._undo_definitions(work)
            case WorkLeft.ROWS:
                self._undo_in_existing_tables(work, migrations)
            case WorkLeft.DROPPED_TABLES_AND_ROWS:
                self._undo_with_dropped_tables(work, migrations)
        self.result.tables = work.restorer.tables
        # `_undo_rows` may have found no row to undo. But a table or a counter that has come back is work too.
        if work.restorer.tables:
            self.result.is_finished = False

    def _check_table_option(self, mistake: Mistake) -> None:
        """Refuse a mistake without any changes if --table was given, because its pattern is probably wrong."""
        if self._request.tables:
            others = _list_other_tables(mistake)
            only = f", only {others}" if others else ""
            problem = f"the transactions changed no table that --table names{only}"
            raise OperationError(problem, Reason.REQUEST, advice="Check the pattern")

    def _find_work(self, mistake: Mistake) -> _Work:
        """Take from the mistake the changes that earlier runs have undone, and the tables without a chosen change."""
        session = self._session
        request = self._request
        result = self.result
        later_log = LaterLog(mistake, self._log, self._fold)
        later_log.catch_up(session)
        result.rows_undone_before = sum(part.rows - part.rows_left for part in mistake.parts)
        result.undone_by = later_log.undone_by
        result.taken_back_by = later_log.taken_back_by
        conflict_file = ConflictFile(request.save_dir, mistake, str(request.choice))
        request.choice.select_tables(session, mistake)
        # An earlier run has saved the rows that it skipped, so the summary names that file again.
        if result.undone_by and exists(conflict_file.path):
            result.saved_to = conflict_file.path
        # A foreign key that was dropped after the mistake may have cascaded its deletes. --accept-cascades says that
        # the user does without such rows.
        if not request.accept_cascades:
            # With a spare server, a parent counts even if it is undone: its children may still be left to undo.
            parts = [part for part in mistake.parts if part.rows_left or request.spare is not None]
            check_former_keys(session, mistake, parts, later_log.dropped_keys)
        restorer = TableRestorer(session, mistake, later_log.dropped_tables.pending, request.choice)
        if not request.tables:
            restorer.refuse_dropped_database()
        return _Work(mistake, later_log, restorer, conflict_file)

    def _undo_definitions(self, work: _Work) -> None:
        """Create the dropped tables and raise the AUTO_INCREMENT counters, when there are no rows to undo."""
        self._describe(work.mistake, work.restorer)
        self._confirm(work.later_log)
        with work.restorer.staging():
            work.restorer.finish()

    def _undo_in_existing_tables(self, work: _Work, migrations: Mapping[TransactionPart, list[Migration]]) -> None:
        """Undo rows, and raise the AUTO_INCREMENT counters even if no row has had to be written."""
        self._undo_rows(work, migrations)
        if work.restorer.tables:
            self._confirm(work.later_log)
            work.restorer.finish()

    def _undo_with_dropped_tables(self, work: _Work, migrations: Mapping[TransactionPart, list[Migration]]) -> None:
        """Create the dropped tables under staging names, undo all rows, and then give the tables their names."""
        # Rows are checked against their table. So the question comes before the check, and a dry run cannot check them.
        self._describe(work.mistake, work.restorer)
        self._confirm(work.later_log)
        with work.restorer.staging():
            if self._session.observer.dry_run:
                self.result.rows = work.mistake.rows_left
            else:
                self._undo_rows(work, migrations)
            work.restorer.finish()

    def _undo_rows(self, work: _Work, migrations: Mapping[TransactionPart, list[Migration]]) -> None:
        """Convert the rows to their tables' present columns, plan and check their undo, and carry it out."""
        session = self._session
        choice = self._request.choice
        staged = work.restorer.staged
        members = OldMembers(self._context, session, self._log, self._fold, self._request.cache_dir)
        migrated = follow_migrations(session, work.mistake, migrations, members)
        planner = Planner(session, self._request, self._log, self._fold, staged, needs_sql=migrated.needs_sql)
        with planner.plan(work.mistake, choice) as planned:
            plan = planned.plan
            self.result.rows_undone_before += planned.undone_before
            # No change that is left matches the options, or earlier runs with such options have undone them all.
            if not plan.steps:
                self.result.is_finished = True
                return
            if not staged:  # otherwise it was described before the tables were created
                self._describe(planned.chosen, work.restorer)
            self._warn_of_triggers(plan)
            for line in [*choice.describe(planned.chosen, plan.tables), *migrated.notes]:
                session.observer.note(line)
            plan.check()
            report_needless(session, plan, self.result)
            try:
                self._report_conflicts(work, plan)
                session.perform(lambda: self._carry_out(work, plan), preview=plan.show)
            except SkippableConflictsError as error:
                advice = self._advise_on_conflicts(work, planner, plan)
                raise ConflictsError(error.problem.summary, advice=advice) from error
            if session.observer.dry_run:
                # Nothing was committed, so report the rows that a real run would undo.
                self.result.rows = plan.ledger.count_to_undo(range(plan.steps))

    def _warn_of_triggers(self, plan: UndoPlan) -> None:
        """Say in a dry run that its SQL, unlike the undo itself, would run triggers."""
        observer = self._session.observer
        if observer.dry_run and any(table.may_have_triggers for table in plan.tables.values()):
            observer.note(
                "Kingbus applies these changes as row events, which run no triggers. This SQL would run them."
            )

    def _report_conflicts(self, work: _Work, plan: UndoPlan) -> None:
        """Show the plan's conflicts, if it has any. Raises ConflictsError unless they are to be skipped."""
        staged = work.restorer.staged
        skip = self._request.skip_conflicts
        report_conflicts(
            self._context, self._session, plan, work.conflict_file, staged, self.result, skip_conflicts=skip
        )

    def _advise_on_conflicts(self, work: _Work, planner: Planner, plan: UndoPlan) -> Message:
        """Return the command that gets past the conflicts: with --keep-column if that helps, or else by skipping."""
        options = self._compare_options(plan, partial(self._count_conflicts, work, planner))
        self.result.suggested_options = options
        arguments = self._request.arguments
        if options:
            return Message("To restore the other columns: ", suggest("binlogs undo", *arguments, *options))
        return Message("To undo the other rows: ", suggest("binlogs undo", *arguments, "--skip-conflicts"))

    def _compare_options(self, plan: UndoPlan, count_conflicts: Callable[[Sequence[str]], int]) -> list[str]:
        """Show what each way past the conflicts leaves unrestored. Return the options that are better than skipping.

        `count_conflicts` returns how many conflicts would remain if the given columns were kept.
        """
        result = self.result
        note = self._session.observer.note
        unrestored = Unrestored(plan, self._session.tick)
        # These conflicting columns only record each save, like updated_at. Keeping them leaves no damage.
        harmless = unrestored.harmless(result.conflict_columns)
        options = []
        remaining = count_conflicts(harmless) if harmless else result.conflicts
        note("What each option would leave unrestored:")
        if remaining < result.conflicts:
            options = [word for column in harmless for word in ("--keep-column", column)]
            resolved = f"{result.conflicts - remaining:,} of {result.conflicts:,}"
            note(f"  {shell_words(*options)} (recommended, resolves {resolved}): {unrestored.if_kept(harmless)}")
        note(f"  --skip-conflicts: {unrestored.if_skipped()}")
        if values := unrestored.if_kept(column for column in result.conflict_columns if column not in harmless):
            note(f"  --keep-column (not recommended, because these may be the damaged values): {values}")
        return options

    def _count_conflicts(self, work: _Work, planner: Planner, kept: Sequence[str]) -> int:
        """Check the remaining changes once more with some columns kept, and return the number of conflicts."""
        session = self._session
        choice = self._request.choice.keeping(kept)
        # If the undo would be refused with these columns kept, the option resolves no conflict.
        with suppress(OperationError):
            # The conflicts arose after some batches were committed. Reading their savepoints from the log keeps those
            # batches out of the count.
            if self.result.rows:
                wait_for_log(session, self._cluster)
                work.later_log.catch_up(session)
            choice.select_tables(session, work.mistake)
            with planner.plan(work.mistake, choice) as trial:
                trial.plan.check()
                return trial.plan.ledger.count()
        return self.result.conflicts

    def _describe(self, mistake: Mistake, restorer: TableRestorer) -> None:
        """Show the user what is about to be undone."""
        session = self._session
        originals = mistake.originals
        note = session.observer.note
        named = originals[0].name if len(originals) == 1 else f"{len(originals):,} transactions"
        note(f"To undo on {session.address}: {named}")
        for counts in describe_counts(mistake.counts()):
            note(f"  {counts}")
        if done := self.result.rows_undone_before:
            note(f"An earlier run has undone or skipped {done:,} of {done + mistake.rows_left:,} row changes.")
        status = read_binlog_status(session)
        # The filters are binlog_do_db and binlog_ignore_db. There is no status if the server writes no binlog.
        if status is not None and status.filters:
            note(f"The source has {' and '.join(status.filters)}: changes that it has not logged are not undone.")
        for line in restorer.describe():
            note(line)

    def _carry_out(self, work: _Work, plan: UndoPlan) -> None:
        """Ask the user and commit the batches, unless every change is skipped or needs no undo."""
        if not plan.ledger.count_to_undo(range(plan.steps)):
            return
        self._confirm(work.later_log)
        work.restorer.raise_counters()
        for rows in plan.carry_out(lambda: self._report_conflicts(work, plan)):
            self.result.rows += rows
            self.result.batches += 1

    def _confirm(self, later_log: LaterLog) -> None:
        """Ask the user once, before the first change. Then check the transactions that were committed meanwhile."""
        if self._is_confirmed or self._session.observer.dry_run:
            return
        if not self._context.confirm("Undo these changes?"):
            raise OperationError(
                "nothing was changed", Reason.NOT_CONFIRMED, advice="To undo without a question, add --yes"
            )
        wait_for_log(self._session, self._cluster)  # the check and the question may have taken long
        later_log.catch_up(self._session)
        # Another undo of the same transactions has committed since this run first read the log.
        if later_log.undone_by != self.result.undone_by:
            problem = f"{later_log.undone_by} has undone some of the rows meanwhile"
            raise OperationError(problem, Reason.CHANGED, advice="Run the command again")
        later_log.check()
        self._is_confirmed = True

    def _fold(self, name: str) -> str:
        """Return the name of a database or a table as the source compares it, by lower_case_table_names."""
        return name.lower() if self._ignores_case else name


def _list_other_tables(mistake: Mistake) -> str:
    """List the tables that the transactions have changed, but that the options leave out; '' if there are none."""
    return list_some(sorted(map(str, mistake.other_tables)))


def _check_events(originals: Sequence[OriginalTransaction]) -> None:
    """Refuse a transaction whose events are not enough to undo it, and the end of an XA transaction by itself."""
    prepared = {original.xid for original in originals if original.transaction.is_prepared}
    for original in originals:
        # The refusal was noted while the events were read, as for DDL or the statement format, and no spare server has
        # made up for it.
        if original.transaction.refusal is not None:
            raise original.transaction.refusal
        # The user has named an XA COMMIT or XA ROLLBACK, but not the XA PREPARE that has the rows.
        if original.ends_xa and original.xid not in prepared:
            advice = Message("Name its XA PREPARE, which ", suggest("binlogs search"), " lists")
            raise original.transaction.cannot_undo(Obstacle.XA, "only ends an XA transaction", advice=advice)


def _check_numbering(mistake: Mistake, later_log: LaterLog) -> None:
    """Refuse to continue without a spare server an undo that began with one, or the other way round.

    The two number a transaction's changes differently, so the earlier run's savepoints do not say which ones are left.
    """
    # The user has undone an earlier run, as the advice below says. Its savepoints are then no obstacle.
    if later_log.taken_back_by:
        return
    for part in mistake.parts:
        if not part.rows_left or not part.has_other_numbering:
            continue
        earlier_run = f"an earlier run, up to {later_log.undone_by}"
        problem = f"{earlier_run}, has undone changes of {part.original.name} to {part.table}"
        # The earlier run had this part's rows from a spare server, and this one has them from the binlog. If --spare is
        # given, `_attempt` answers this error by getting all rows from the spare server.
        if not part.is_from_spare:
            raise NeedsOldDefinitionError(f"{problem} with --spare", Obstacle.TABLE_CHANGED)
        advice = f"Undo that run's transactions first, or add --keep-table {shell_words(part.table)}"
        raise OperationError(f"{problem} without --spare", Reason.CANNOT_UNDO, advice=advice)
