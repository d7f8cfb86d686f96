"""The steps of ``kingbus binlogs undo``. Everything is checked before the first row changes."""

from __future__ import annotations

import shlex
import sqlite3
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field, replace
from itertools import islice
from pathlib import Path
from typing import Final

from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.invert import MappedTable
from kingbus_node.binlog.position import FilePosition
from kingbus_node.binlog.table_names import TableName
from kingbus_node.binlog.wanted import WantedGtids
from kingbus_node.dbserver.dba.errors import OperationError
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.facts.binlog_status import read_binlog_status
from kingbus_node.dbserver.facts.foreign_keys import ForeignKey, read_foreign_keys
from kingbus_node.dbserver.facts.variables import read_variable
from kingbus_node.jobs.context import JobContext
from kingbus_node.jobs.copies.cluster import ClusterView
from kingbus_node.jobs.recovery.inversion.cascades import cascades_of
from kingbus_node.jobs.recovery.inversion.obstacles import CannotUndoError, Obstacle
from kingbus_node.jobs.recovery.inversion.tables import MatchedTable
from kingbus_node.jobs.recovery.inversion.transactions import Transaction, describe_counts
from kingbus_node.jobs.recovery.undo.advice import with_advice
from kingbus_node.jobs.recovery.undo.choice import Choice
from kingbus_node.jobs.recovery.undo.conflicts import (
    ConflictFile,
    SkippedChange,
    columns_to_keep,
    count_by_column,
    skipped_changes,
)
from kingbus_node.jobs.recovery.undo.constraints import Constraints
from kingbus_node.jobs.recovery.undo.log import ClusterLog
from kingbus_node.jobs.recovery.undo.matches import Matches
from kingbus_node.jobs.recovery.undo.migrations.follow import NeedsOldDefinitionError, follow_migrations
from kingbus_node.jobs.recovery.undo.migrations.lineage import Migration
from kingbus_node.jobs.recovery.undo.mistake import Mistake, Origin, Part
from kingbus_node.jobs.recovery.undo.plan import UndoPlan
from kingbus_node.jobs.recovery.undo.request import UndoRequest as UndoRequest
from kingbus_node.jobs.recovery.undo.returning import Returning
from kingbus_node.jobs.recovery.undo.since import LogSince
from kingbus_node.jobs.recovery.undo.source import check_own_writes, check_source, wait_for_log
from kingbus_node.jobs.recovery.undo.tables import UndoTable
from kingbus_node.jobs.recovery.undo.writer import Writer, prepare_session
from kingbus_node.util.addresses import Address
from kingbus_node.util.listing import list_some
from kingbus_node.util.startup import collecting_rarely

_LOCK: Final = "kingbus_undo"
_LOCK_WAIT: Final = 30  # seconds; the server may still be committing or rolling back for a command that was killed
_LISTED: Final = 100  # conflicts


@dataclass(slots=True)
class UndoResult:
    """The outcome so far. Rows are counted once for each of their changes, but `conflicts` counts each row once."""

    source: Address
    transactions: int = 0
    rows: int = 0
    rows_undone_before: int = 0
    undone_by: str = ""  # the last transaction of an earlier run
    taken_back_by: list[str] = field(default_factory=list)  # the transactions that have undone earlier runs
    tables: Sequence[str] = ()  # that have got their definition or their AUTO_INCREMENT counter back
    batches: int = 0
    conflicts: int = 0
    conflict_rows: list[SkippedChange] = field(default_factory=list)  # the first ones
    conflict_columns: dict[str, int] = field(default_factory=dict)  # the rows in which each was changed again
    suggested_options: list[str] = field(default_factory=list)  # with which fewer rows conflict
    saved_to: Path | None = None
    is_finished: bool = True  # nothing was left to undo
    failure: CannotUndoError | ConflictsError | None = None


class ConflictsError(OperationError):
    """Later work is in the way, and the user has not agreed to skip those rows."""


class UndoRun:
    """One run of the command."""

    def __init__(self, context: JobContext, request: UndoRequest, session: DbaSession, cluster: ClusterView) -> None:
        self.result = UndoResult(session.address)
        self._context, self._request, self._session, self._cluster = context, request, session, cluster
        self._log = ClusterLog(context, cluster)
        self._savepoints: Sequence[str] = ()
        self._staged: Mapping[TableName, TableName] = {}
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
            places, self._savepoints = matches.find(), matches.savepoints
        self._attempt(gtids, places, compares_all=False)

    def _attempt(self, gtids: WantedGtids, places: Sequence[FilePosition], *, compares_all: bool) -> None:
        """`compares_all`: the spare server also gives the rows that the binlog has, with their old definitions."""
        session = self._session
        with closing(Mistake(self._request.tables)) as mistake:
            try:
                mistake.read(self._log, gtids, places, session.tick)
                mistake.savepoints = self._savepoints
                self._request.choice.select_transactions(mistake)
                self._complete(mistake, compares_all=compares_all)
                self._undo(mistake)
            except CannotUndoError as error:
                arguments, has_spare = self._request.arguments, self._request.spare is not None
                if isinstance(error, NeedsOldDefinitionError) and has_spare and not compares_all:
                    self._attempt(gtids, [origin.start for origin in mistake.origins], compares_all=True)
                    return
                raise with_advice(error, mistake.origins, session, arguments, has_spare=has_spare) from error
            except BinlogError as error:
                raise OperationError(f"cannot read the cluster's binlogs: {error}") from error
            except sqlite3.Error as error:
                raise OperationError(f"cannot write a temporary file: {error}. Check the space in TMPDIR") from error

    def _complete(self, mistake: Mistake, *, compares_all: bool) -> None:
        self.result.transactions = len(mistake.origins)
        if self._request.spare is not None:
            from kingbus_node.jobs.recovery.undo.spare.steps import complete_from_spare

            complete_from_spare(self._context, self._request, self._session, self._log, mistake, whole=compares_all)
            wait_for_log(self._session, self._cluster)

    def _undo(self, mistake: Mistake) -> None:
        session, result = self._session, self.result
        _check_events(mistake.origins)
        if not mistake.parts and not mistake.lost:
            if self._request.tables:
                others = list_some(sorted(map(str, mistake.other_tables)))
                only = f", only {others}" if others else ""
                raise OperationError(f"the transactions changed no table that --table names{only}. Check the pattern")
            return
        check_own_writes(session, mistake.origins)
        since = LogSince(mistake, self._log, self._fold)
        since.catch_up(session)
        result.rows_undone_before = sum(part.rows - part.left for part in mistake.parts)
        result.undone_by, result.taken_back_by = since.undone_by, since.taken_back_by
        choice = self._request.choice
        file = ConflictFile(self._request.save_dir, mistake, str(choice))
        choice.select_tables(session, mistake)
        if result.undone_by and file.path.exists():
            result.saved_to = file.path
        returning = Returning(session, mistake, since.returns.pending, choice)
        left = sum(part.left for part in mistake.parts)
        if not left and not returning.tables:
            return
        result.is_finished = False
        _check_numbering(mistake, since)
        migrations = since.hand_over()
        since.check()
        self._staged = returning.staged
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
        migrations: dict[Part, list[Migration]],
        since: LogSince,
        returning: Returning,
        file: ConflictFile,
    ) -> None:
        session, result, choice = self._session, self.result, self._request.choice
        migrated = follow_migrations(session, mistake, migrations)
        with self._plan(mistake, choice, needs_sql=migrated.needs_sql) as (plan, chosen, undone_before):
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
            for line in [*choice.describe(plan.tables), *migrated.notes]:
                session.observer.note(line)
            plan.check()
            try:
                self._list_conflicts(plan, file)
                session.perform(lambda: self._carry_out(plan, since, returning, file), plan.show)
            except ConflictsError:
                with suppress(OperationError):  # then the option would not help
                    self._suggest(columns_to_keep(plan.ledger), mistake, since, needs_sql=migrated.needs_sql)
                raise
            if session.observer.dry_run:
                result.rows = plan.steps - plan.ledger.count_skipped(range(plan.steps))

    def _suggest(self, columns: Sequence[str], mistake: Mistake, since: LogSince, *, needs_sql: bool) -> None:
        """Check what is left once more with these columns kept, and name the option if fewer rows conflict then."""
        if not columns:
            return
        session, result, choice = self._session, self.result, self._request.choice.keeping(columns)
        if result.rows:
            wait_for_log(session, self._cluster)
            since.catch_up(session)
        choice.select_tables(session, mistake)
        with self._plan(mistake, choice, needs_sql=needs_sql) as (trial, _, _):
            trial.check()
            left = trial.ledger.count()
        if left < result.conflicts:
            result.suggested_options = [word for column in columns for word in ("--keep-column", column)]
            session.observer.note(
                f"To resolve {f'all but {left:,}' if left else 'all'} of the conflicts, and leave "
                f"{', '.join(columns)} unchanged in every row, add "
                f"{shlex.join(result.suggested_options)}"
            )

    @contextmanager
    def _plan(self, mistake: Mistake, choice: Choice, *, needs_sql: bool) -> Iterator[tuple[UndoPlan, Mistake, int]]:
        """Yield the plan, with the results of `Choice.narrowed`."""
        session = self._session
        maps: dict[TableName, dict[MappedTable, Transaction]] = {}
        for origin in mistake.origins:
            for mapped in origin.transaction.maps:
                if origin.parts[mapped.map.name].left:
                    maps.setdefault(mapped.map.name, {}).setdefault(mapped, origin.transaction)
        keys = read_foreign_keys(session, maps, may_list=session.grants.has("PROCESS"))
        keys = [replace(key, parent=self._staged.get(key.parent, key.parent)) for key in keys]
        inverter = prepare_session(session, mistake)
        inverter = None if needs_sql else inverter
        tables: dict[TableName, UndoTable] = {}
        for name, described in maps.items():
            searched = [column for key in keys if self._is_same(key.parent, name) for column in key.referenced]
            searched += [column for key in keys if self._is_same(key.child, name) for column in key.columns]
            # SQL, also a backup's, stores a JSON document without the free space that updates in place have left in it.
            has_sizes = inverter is not None and self._request.spare is None
            matched = MatchedTable.read(
                session, described, searched, compares_json_sizes=has_sizes, computes_columns=needs_sql
            )
            tables[name] = UndoTable(session, matched)
        with choice.narrowed(mistake, tables, session.tick) as (chosen, undone_before):
            self._check_unlogged_changes(chosen, tables, keys)
            constraints = self._constraints(chosen, tables, keys)
            writer = Writer(session, inverter, tables, mistake.largest_row)
            with closing(UndoPlan(session, chosen, tables, constraints, writer, self._request.batch_rows)) as plan:
                yield plan, chosen, undone_before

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
                refuse, name = part.origin.transaction.cannot_undo, part.table
                if run.before and run.table.absent and tables[name].matched.depends_on_time_zone:
                    reason = f"changed {name}, in which a stored column depends on the time zone, and was not logged"
                    raise refuse(Obstacle.GENERATED_COLUMN, reason)
                for cascade in cascades[name] if run.hides_cascades and not part.origin.is_complete else ():
                    if any(map(cascade.acts_on, run.changes())):
                        part.origin.transaction.tables[cascade.child or name] = None
                        raise refuse(
                            Obstacle.CASCADE,
                            f"changed {name}, from where a foreign key may have cascaded to {cascade.child}. The "
                            "binlog lacks those rows. To undo only what was logged, add --accept-cascades",
                        )

    def _describe(self, mistake: Mistake, returning: Returning) -> None:
        session, origins, note = self._session, mistake.origins, self._session.observer.note
        named = origins[0].name if len(origins) == 1 else f"{len(origins):,} transactions"
        note(f"To undo on {session.address}: {named}")
        for line in describe_counts(mistake.counts()):
            note(f"  {line}")
        if done := self.result.rows_undone_before:
            left = sum(part.left for part in mistake.parts)
            note(f"An earlier run has undone or skipped {done:,} of {done + left:,} row changes.")
        status = read_binlog_status(session)
        if status is not None and status.filters:
            note(f"The source has {' and '.join(status.filters)}: changes that it has not logged are not undone.")
        for line in returning.describe():
            note(line)

    def _list_conflicts(self, plan: UndoPlan, file: ConflictFile) -> None:
        """Show and save the conflicts, if there are any. Raises ConflictsError unless they are to be skipped."""
        session, result, skips = self._session, self.result, self._request.skip_conflicts
        result.conflicts = plan.ledger.count()
        if not result.conflicts:
            return

        def changes() -> Iterator[SkippedChange]:
            names = {str(staging): str(name) for name, staging in self._staged.items()}
            for change in skipped_changes(plan.batches(), plan.ledger, plan.tables):
                session.tick()
                yield change._replace(table=names.get(change.table, change.table))

        def save() -> None:
            file.save(changes())
            result.saved_to = Path(self._context.keep_file(file.path))

        causes = (change for change in changes() if change.is_cause)
        shown, result.conflict_rows = result.conflict_rows, list(islice(causes, _LISTED))
        rows = "1 row conflicts" if result.conflicts == 1 else f"{result.conflicts:,} rows conflict"
        session.observer.note(f"{rows} with later work{', and will be skipped' if skips else ''}:")
        for change in result.conflict_rows:
            if change not in shown:
                session.observer.note(f"  {change.describe()}")
        if result.conflicts > _LISTED:
            session.observer.note(f"  and {result.conflicts - _LISTED:,} more")
        result.conflict_columns = count_by_column(plan.ledger)
        if counts := ", ".join(f"{name} in {count:,}" for name, count in result.conflict_columns.items()):
            session.observer.note(f"Changed again, by column: {counts}")
        if skips or result.conflicts > _LISTED:
            session.perform(save, lambda: None)
        if not skips:
            done = f"the undo has stopped after {result.rows:,} rows" if result.rows else "nothing was changed"
            saved = f" The whole list is in {result.saved_to}." if result.saved_to else ""
            raise ConflictsError(f"{rows} with later work, so {done}.{saved} To undo the rest, add --skip-conflicts")

    def _carry_out(self, plan: UndoPlan, since: LogSince, returning: Returning, file: ConflictFile) -> None:
        if plan.ledger.count_skipped(range(plan.steps)) == plan.steps:
            return
        self._confirm(since)
        returning.before_rows()
        for rows in plan.carry_out(lambda: self._list_conflicts(plan, file)):
            self.result.rows += rows
            self.result.batches += 1

    def _confirm(self, since: LogSince) -> None:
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

    def _is_same(self, one: TableName, other: TableName) -> bool:
        return all(self._fold(a or "") == self._fold(b or "") for a, b in zip(one, other, strict=True))


def _check_events(origins: Sequence[Origin]) -> None:
    prepared = {origin.xid for origin in origins if origin.transaction.is_prepared}
    for origin in origins:
        if origin.transaction.refusal is not None:
            raise origin.transaction.refusal
        if origin.ends_xa and origin.xid not in prepared:
            reason = "only ends an XA transaction. Name its XA PREPARE, which `kingbus binlogs search` lists"
            raise origin.transaction.cannot_undo(Obstacle.XA, reason)


def _check_numbering(mistake: Mistake, since: LogSince) -> None:
    """Refuse to continue an undo whose savepoints count other changes."""
    for part in mistake.parts:
        if part.left and part.is_begun_otherwise and not since.taken_back_by:
            problem = (
                f"an earlier run, up to {since.undone_by}, has undone changes of {part.origin.name} to {part.table}"
            )
            if part.columns is None:
                raise NeedsOldDefinitionError(f"{problem} with --spare", Obstacle.TABLE_CHANGED)
            raise OperationError(
                f"{problem} without --spare. Undo that run's transactions first, or leave the table out with --table"
            )
