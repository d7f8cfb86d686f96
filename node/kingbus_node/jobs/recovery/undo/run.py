"""The steps of ``kingbus binlogs undo``. Everything is checked before the first row changes."""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from dataclasses import replace
from functools import partial
from typing import Final

from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.position import FilePosition
from kingbus_node.binlog.wanted import WantedGtids
from kingbus_node.dbserver.dba.errors import OperationError
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.facts.binlog_status import read_binlog_status
from kingbus_node.dbserver.facts.variables import read_variable
from kingbus_node.jobs.context import JobContext
from kingbus_node.jobs.copies.cluster import ClusterView
from kingbus_node.jobs.recovery.inversion.obstacles import CannotUndoError, Obstacle
from kingbus_node.jobs.recovery.inversion.transactions import describe_counts
from kingbus_node.jobs.recovery.undo.advice import with_advice
from kingbus_node.jobs.recovery.undo.conflicts import (
    ConflictFile,
)
from kingbus_node.jobs.recovery.undo.former_keys import check_former_keys
from kingbus_node.jobs.recovery.undo.later_log import LaterLog
from kingbus_node.jobs.recovery.undo.log import ClusterLog
from kingbus_node.jobs.recovery.undo.matches import Matches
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
from kingbus_node.util.listing import list_some
from kingbus_node.util.startup import collecting_rarely
from kingbus_node.util.suggestions import shell_words, suggest

_LOCK: Final = "kingbus_undo"
_LOCK_WAIT: Final = 30  # seconds; the server may still be committing or rolling back for a command that was killed


class UndoRun:
    """One run of the command."""

    def __init__(self, context: JobContext, request: UndoRequest, session: DbaSession, cluster: ClusterView) -> None:
        self.result = UndoResult(session.address)
        self._context = context
        self._request = request
        self._session = session
        self._cluster = cluster
        self._log = ClusterLog(context, cluster)
        self._savepoints: Sequence[str] = ()
        self._is_confirmed = False
        self._ignores_case = read_variable(session, "lower_case_table_names") != "0"

    @collecting_rarely()
    def run(self, gtids: WantedGtids, places: Sequence[FilePosition]) -> None:
        """Raises ConflictsError, CannotUndoError with the way out, other OperationErrors, ServerError and OSError."""
        session = self._session
        check_source(session, self._cluster)
        session.perform(lambda: session.lock(_LOCK_WAIT, _LOCK), lambda: None)
        wait_for_log(session, self._cluster)
        if self._request.search is not None:
            matches = Matches(self._request.search, self._log, session, self._cluster)
            places = matches.find()
            self._savepoints = matches.savepoints
            self._request = replace(self._request, arguments=matches.with_fixed_range(self._request.arguments))
        self._attempt(gtids, places, compares_all=False)

    def _attempt(self, gtids: WantedGtids, places: Sequence[FilePosition], *, compares_all: bool) -> None:
        """`compares_all`: the spare server also gives the rows that the binlog has, with their old definitions."""
        session = self._session
        request = self._request
        choice = self._request.choice
        selection = Selection(
            session, request.tables, request.kept_tables, choice.kinds, with_effects=not choice.columns
        )
        with closing(Mistake(selection)) as mistake:
            try:
                mistake.read(self._log, gtids, places, session.tick)
                mistake.savepoints = self._savepoints
                choice.select_transactions(mistake)
                self._complete(mistake, selection, compares_all=compares_all)
                self._undo(mistake)
            except CannotUndoError as error:
                arguments, has_spare = self._request.arguments, self._request.spare is not None
                if isinstance(error, NeedsOldDefinitionError) and has_spare and not compares_all:
                    self._attempt(gtids, [original.start for original in mistake.originals], compares_all=True)
                    return
                raise with_advice(error, mistake.originals, session, arguments, has_spare=has_spare) from error
            except BinlogError as error:
                raise OperationError(f"cannot read the cluster's binlogs: {error}") from error
            except sqlite3.Error as error:
                raise OperationError(f"cannot write a temporary file: {error}. Check the space in TMPDIR") from error

    def _complete(self, mistake: Mistake, selection: Selection, *, compares_all: bool) -> None:
        self.result.transactions = len(mistake.originals)
        if self._request.spare is not None:
            from kingbus_node.jobs.recovery.undo.spare.steps import complete_from_spare

            complete_from_spare(
                self._context, self._request, self._session, self._log, mistake, selection, whole=compares_all
            )
            wait_for_log(self._session, self._cluster)

    def _undo(self, mistake: Mistake) -> None:
        session = self._session
        result = self.result
        _check_events(mistake.originals)
        if not mistake.parts and not mistake.lost:
            if self._request.tables:
                others = list_some(sorted(map(str, mistake.other_tables)))
                only = f", only {others}" if others else ""
                raise OperationError(f"the transactions changed no table that --table names{only}. Check the pattern")
            return
        check_own_writes(session, mistake.originals)
        since = LaterLog(mistake, self._log, self._fold)
        since.catch_up(session)
        result.rows_undone_before = sum(part.rows - part.rows_left for part in mistake.parts)
        result.undone_by, result.taken_back_by = since.undone_by, since.taken_back_by
        choice = self._request.choice
        file = ConflictFile(self._request.save_dir, mistake, str(choice))
        choice.select_tables(session, mistake)
        if result.undone_by and file.path.exists():
            result.saved_to = file.path
        if not self._request.accept_cascades:  # with a spare server, only the children may be left to undo
            parts = [part for part in mistake.parts if part.rows_left or self._request.spare is not None]
            check_former_keys(session, mistake, parts, since.dropped_keys)
        returning = TableRestorer(session, mistake, since.returns.pending, choice)
        left = sum(part.rows_left for part in mistake.parts)
        if not left and not returning.tables:
            return
        result.is_finished = False
        _check_numbering(mistake, since)
        migrations = since.take_migrations()
        since.check()
        if others := list_some(sorted(map(str, mistake.other_tables))):
            session.observer.note(f"The transactions have also changed {others}. Your options leave those changes out.")
        if returning.staged or not left:  # rows are checked against their table, so the question comes first
            self._describe(mistake, returning)
            self._confirm(since)
        with returning.staging():
            if returning.staged and session.observer.dry_run:
                result.rows = left
            elif left:
                self._undo_rows(mistake, migrations, since, returning, file)
            if returning.tables:
                self._confirm(since)
                returning.finish()
        result.tables, result.is_finished = returning.tables, result.is_finished and not returning.tables

    def _undo_rows(
        self,
        mistake: Mistake,
        migrations: dict[TransactionPart, list[Migration]],
        since: LaterLog,
        returning: TableRestorer,
        file: ConflictFile,
    ) -> None:
        session = self._session
        result = self.result
        choice = self._request.choice
        members = OldMembers(self._context, session, self._log, self._fold, self._request.cache_dir)
        migrated = follow_migrations(session, mistake, migrations, members)
        planner = Planner(session, self._request, self._log, self._fold, returning.staged, needs_sql=migrated.needs_sql)

        def report() -> None:
            skips = self._request.skip_conflicts
            report_conflicts(self._context, session, plan, file, returning.staged, result, skips=skips)

        with planner.plan(mistake, choice) as (plan, chosen, undone_before):
            result.rows_undone_before += undone_before
            if not plan.steps:
                result.is_finished = True
                return
            if not returning.staged:
                self._describe(chosen, returning)
            if session.observer.dry_run and any(table.may_have_triggers for table in plan.tables.values()):
                session.observer.note(
                    "Kingbus applies these changes as row events, which run no triggers. This SQL would run them."
                )
            for line in [*choice.describe(chosen, plan.tables), *migrated.notes]:
                session.observer.note(line)
            plan.check()
            report_needless(session, plan, result)
            try:
                report()
                session.perform(lambda: self._carry_out(plan, since, returning, report), plan.show)
            except SkippableConflictsError as error:
                options = self._compare_options(plan, partial(self._count_conflicts, mistake, since, planner))
                purpose = "To restore the other columns" if options else "To undo the other rows"
                command = suggest("binlogs undo", *self._request.arguments, *options or ["--skip-conflicts"])
                result.suggested_options = options
                raise ConflictsError(f"{error} {purpose}: {command}") from error
            if session.observer.dry_run:
                result.rows = plan.ledger.count_to_undo(range(plan.steps))

    def _compare_options(self, plan: UndoPlan, count_conflicts: Callable[[Sequence[str]], int]) -> list[str]:
        """Show what each way past the conflicts leaves unrestored. Return the options that are better than skipping."""
        result = self.result
        note = self._session.observer.note
        unrestored = Unrestored(plan, self._session.tick)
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

    def _count_conflicts(self, mistake: Mistake, since: LaterLog, planner: Planner, kept: Sequence[str]) -> int:
        """Check the remaining changes once more with some columns kept, and return the number of conflicts."""
        session = self._session
        choice = self._request.choice.keeping(kept)
        with suppress(OperationError):  # then the option would not help
            if self.result.rows:
                wait_for_log(session, self._cluster)
                since.catch_up(session)
            choice.select_tables(session, mistake)
            with planner.plan(mistake, choice) as (trial, _, _):
                trial.check()
                return trial.ledger.count()
        return self.result.conflicts

    def _describe(self, mistake: Mistake, returning: TableRestorer) -> None:
        session = self._session
        originals = mistake.originals
        note = self._session.observer.note
        named = originals[0].name if len(originals) == 1 else f"{len(originals):,} transactions"
        note(f"To undo on {session.address}: {named}")
        for line in describe_counts(mistake.counts()):
            note(f"  {line}")
        if done := self.result.rows_undone_before:
            left = sum(part.rows_left for part in mistake.parts)
            note(f"An earlier run has undone or skipped {done:,} of {done + left:,} row changes.")
        status = read_binlog_status(session)
        if status is not None and status.filters:
            note(f"The source has {' and '.join(status.filters)}: changes that it has not logged are not undone.")
        for line in returning.describe():
            note(line)

    def _carry_out(self, plan: UndoPlan, since: LaterLog, returning: TableRestorer, report: Callable[[], None]) -> None:
        if not plan.ledger.count_to_undo(range(plan.steps)):
            return
        self._confirm(since)
        returning.before_rows()
        for rows in plan.carry_out(report):
            self.result.rows += rows
            self.result.batches += 1

    def _confirm(self, since: LaterLog) -> None:
        """Ask once, before the first change."""
        if self._is_confirmed or self._session.observer.dry_run:
            return
        if not self._context.confirm("Undo these changes?"):
            raise OperationError("nothing was changed. To undo without a question, add --yes")
        wait_for_log(self._session, self._cluster)  # the check and the question may have taken long
        since.catch_up(self._session)
        if since.undone_by != self.result.undone_by:
            raise OperationError(f"{since.undone_by} has undone some of the rows meanwhile. Run the command again")
        since.check()
        self._is_confirmed = True

    def _fold(self, name: str) -> str:
        return name.lower() if self._ignores_case else name


def _check_events(originals: Sequence[OriginalTransaction]) -> None:
    prepared = {original.xid for original in originals if original.transaction.is_prepared}
    for original in originals:
        if original.transaction.refusal is not None:
            raise original.transaction.refusal
        if original.ends_xa and original.xid not in prepared:
            reason = "only ends an XA transaction. Name its XA PREPARE, which `kingbus binlogs search` lists"
            raise original.transaction.cannot_undo(Obstacle.XA, reason)


def _check_numbering(mistake: Mistake, since: LaterLog) -> None:
    """Refuse to continue an undo whose savepoints count other changes."""
    for part in mistake.parts:
        if part.rows_left and part.has_other_numbering and not since.taken_back_by:
            problem = (
                f"an earlier run, up to {since.undone_by}, has undone changes of {part.original.name} to {part.table}"
            )
            if part.columns is None:
                raise NeedsOldDefinitionError(f"{problem} with --spare", Obstacle.TABLE_CHANGED)
            raise OperationError(
                f"{problem} without --spare. Undo that run's transactions first, or add "
                f"--keep-table {shell_words(part.table)}"
            )
