"""Complete a mistake with the differences from a spare server."""

from __future__ import annotations

import threading
from collections.abc import Collection, Iterator, Mapping
from contextlib import closing, contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Final

from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.table_names import TableName
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.dba.observer import Observer
from kingbus_node.dbserver.dba.privileges import Job
from kingbus_node.dbserver.dba.session import DbaSession, first_login
from kingbus_node.dbserver.dba.settings import run_while_read_only
from kingbus_node.dbserver.errors import Refused
from kingbus_node.dbserver.facts.binlog_status import read_binlog_status
from kingbus_node.dbserver.facts.tables import read_table
from kingbus_node.jobs.context import JobContext
from kingbus_node.jobs.copies.logins import log_in
from kingbus_node.jobs.recovery.inversion.obstacles import CannotUndoError, Obstacle
from kingbus_node.jobs.recovery.restore.workspace import workspace
from kingbus_node.jobs.recovery.undo.advice import spare_helps
from kingbus_node.jobs.recovery.undo.later_log import LaterLog
from kingbus_node.jobs.recovery.undo.log import ClusterLog
from kingbus_node.jobs.recovery.undo.mistake import Mistake, OriginalTransaction, TransactionPart
from kingbus_node.jobs.recovery.undo.request import UndoRequest
from kingbus_node.jobs.recovery.undo.selection import Selection
from kingbus_node.jobs.recovery.undo.source import check_own_writes
from kingbus_node.jobs.recovery.undo.spare.images import LoggedRows
from kingbus_node.jobs.recovery.undo.spare.incomplete import find_incomplete
from kingbus_node.jobs.recovery.undo.spare.ordering import ordered_changes, ordered_rows
from kingbus_node.jobs.recovery.undo.spare.record import FORGET_RECORD, SpareRecord
from kingbus_node.jobs.recovery.undo.spare.restore import NothingToCompareError, SpareRestore, check_kind
from kingbus_node.jobs.recovery.undo.spare.series import NotTraceableError, event_digest
from kingbus_node.jobs.recovery.undo.spare.tracing import Tracer
from kingbus_node.util.addresses import Address
from kingbus_node.util.problems import Text
from kingbus_node.util.threads import in_thread

MAX_COMPARED: Final = 100
"""Transactions that are compared one by one. Each costs a copy of its tables."""
MIN_SERIES: Final = 5
"""Transactions from which one comparison for all is worth the risk of having to load the spare twice."""

_PING_INTERVAL: Final = 10.0  # seconds


def complete_from_spare(
    context: JobContext,
    request: UndoRequest,
    source: DbaSession,
    log: ClusterLog,
    mistake: Mistake,
    selection: Selection,
    *,
    whole: bool,
) -> None:
    """Give the mistake the row changes that the binlog lacks, or with `whole`, all. This changes the spare, even in a
    dry run. Raises OperationError, ServerError, ConfigError, StoreError, sqlite3.Error and OSError.
    """
    assert request.spare is not None
    incomplete = find_incomplete(source, mistake, with_cascades=not request.accept_cascades, whole=whole)
    if not incomplete:
        return
    _check_transactions(source, incomplete)
    selection.follow_cascades(incomplete)
    if not str(request.choice):  # which may leave out any table
        _check_tables(source, log, incomplete)
    if context.dry_run:
        context.observer.note(f"A dry run leaves the source alone, but does its work on {request.spare}.")
    logins = [*map(Login.read, filter(None, [request.spare_defaults_file])), context.login]
    context = replace(context, observer=_WithoutDryRun(context.observer), archive_name=log.archive.parts[-1].name)
    with (
        _kept_alive(source),
        workspace("undo", request.cache_dir, request.spare, request.listen) as directory,
        closing(_log_in(logins, request.spare, context.observer)) as spare,
    ):
        _check_binlog(spare)
        spare.lock()

        def complete(series_log: ClusterLog | None) -> None:
            record = _find_differences(
                context, request, spare, mistake, incomplete, directory, series_log, selection.key
            )
            _read_record(spare, record, log, mistake, incomplete)

        try:
            try:
                complete(log if len(incomplete) >= MIN_SERIES and not _series_obstacle(incomplete) else None)
            except NotTraceableError as error:
                _check_count(incomplete, str(error))
                context.observer.note(f"The transactions are compared one by one, because {error}.")
                complete(None)
        except NothingToCompareError:
            for original in incomplete:
                mistake.drop_events(original, ())


def _series_obstacle(incomplete: Mapping[OriginalTransaction, Collection[TableName]]) -> str:
    """Return why the transactions' own events rule a `Series` out, or ''."""
    for original, tables in incomplete.items():
        if original.transaction.refusal is not None:
            return str(original.transaction.refusal)
        if tables:
            return f"the binlog lacks old values or the old definition of {min(tables)} for {original.name}"
    return ""


def _check_count(incomplete: Collection[OriginalTransaction], obstacle: str) -> None:
    if obstacle and len(incomplete) > MAX_COMPARED:
        raise CannotUndoError(
            f"the spare server has to compare {len(incomplete):,} transactions one by one, because {obstacle}. One "
            f"command does that for at most {MAX_COMPARED}. Undo them in parts, newest first",
            Obstacle.TOO_LARGE,
        )


def _check_transactions(source: DbaSession, incomplete: Mapping[OriginalTransaction, Collection[TableName]]) -> None:
    """Refuse before the restore what would be refused after it."""
    for original in incomplete:
        transaction = original.transaction
        if transaction.refusal is not None and not spare_helps(transaction):
            raise transaction.refusal
        if transaction.is_prepared:  # its rows change only with a later transaction
            raise transaction.cannot_undo(Obstacle.XA, "is an XA transaction of which the binlog has only a part")
    _check_count(incomplete, _series_obstacle(incomplete))
    check_own_writes(source, incomplete)


def _check_tables(source: DbaSession, log: ClusterLog, incomplete: Collection[OriginalTransaction]) -> None:
    """Refuse before the restore if a table that the transactions name can no longer take their rows."""
    named = {name: original for original in reversed([*incomplete]) for name in original.transaction.tables}
    present = {name: table for name in named if (table := read_table(source, name))}
    for name, table in present.items():
        check_kind(named[name], name, table)
    if any(
        original.transaction.removal for original in incomplete
    ):  # only its old definition tells what may follow that
        return
    with closing(Mistake()) as sketch:
        for original in incomplete:
            parts = {
                name: TransactionPart(original, name, 1, 1) for name in original.transaction.tables if name in present
            }
            sketch.originals.append(replace(original, parts=parts))
        since = LaterLog(sketch, log, str)
        since.catch_up(source)
        since.take_migrations()
        since.check()


def _log_in(logins: list[Login], address: Address, observer: Observer) -> DbaSession:
    with first_login():
        try:
            return log_in(logins, address, observer, "--spare-defaults-file", Job.FILL | Job.READ_BINLOG)
        except OperationError as error:
            if not isinstance(error.__cause__, Refused):
                raise
            advice = "Give --spare-defaults-file the login of an administrator of the spare server"
            raise OperationError(f"{error.__cause__}. {advice}", Reason.LOGIN) from error


def _check_binlog(spare: DbaSession) -> None:
    status = read_binlog_status(spare)
    if status is None or status.filters:
        remedy = "with --log-bin" if status is None else f"without {' and '.join(status.filters)}"
        raise OperationError(
            f"{spare.address} must log all changes, because the old rows are read from its binlog. Restart it {remedy}",
            Reason.SETTINGS,
        )


def _find_differences(
    context: JobContext,
    request: UndoRequest,
    spare: DbaSession,
    mistake: Mistake,
    incomplete: Mapping[OriginalTransaction, Collection[TableName]],
    directory: Path,
    series_log: ClusterLog | None,
    patterns: list[str],
) -> SpareRecord:
    archive = str(context.archive_name)
    events = [f"{original.event.hex()} {name}" for original, names in incomplete.items() for name in ("", *names)]
    record = SpareRecord.read(spare)
    if record and record.series is not None:
        digests = {event_digest(original.event) for original in incomplete}
        has_all = digests <= record.series.members.keys() and not _series_obstacle(incomplete)
    else:
        has_all = record is not None and {*events} <= {*record.events}
    if record and record.archive == archive and has_all and [*record.patterns] in ([], patterns):
        context.observer.note(f"{spare.address} has the rows from an earlier run, so nothing is restored.")
        return record
    rehearsal = SpareRestore(context, spare, incomplete, mistake.matches, request.listen, directory, series_log)
    notes = rehearsal.run()
    record = SpareRecord(archive, events, patterns, rehearsal.file, rehearsal.differences, rehearsal.lost, notes)
    if rehearsal.series is not None:
        record = replace(record, events=(), series=rehearsal.series)
    run_while_read_only(spare, *record.statements())
    return record


def _read_record(
    spare: DbaSession,
    record: SpareRecord,
    log: ClusterLog,
    mistake: Mistake,
    originals: Collection[OriginalTransaction],
) -> None:
    try:
        if record.series is None:
            _read_differences(spare, record, mistake, originals)
        else:
            _trace_series(spare, record, log, mistake, originals)
    except NotTraceableError:
        run_while_read_only(spare, FORGET_RECORD)
        raise
    except BinlogError as error:
        run_while_read_only(spare, FORGET_RECORD)
        raise OperationError(f"cannot read the binlog of {spare.address}: {error}. Run the command again") from error
    for note in record.notes:
        spare.observer.note(f"From the restore: {note}")


def _trace_series(
    spare: DbaSession,
    record: SpareRecord,
    log: ClusterLog,
    mistake: Mistake,
    originals: Collection[OriginalTransaction],
) -> None:
    """Give each transaction the difference that its own comparison would have found."""
    series = record.series
    assert series is not None
    with closing(Tracer(record.differences, series.references)) as tracer:
        with closing(LoggedRows(spare, record.file)) as logged:
            for one in record.differences:
                tracer.load(logged.take(one.table, one.old_rows), logged.take(one.table, one.new_rows))
        series.read(log, {one.parent for one in series.references}, tracer.apply, spare.tick)
        tracer.finish()
        for original in originals:
            spare.tick()
            digest = event_digest(original.event)
            differences = [record.differences[at] for at in series.members[digest]]
            mistake.drop_events(original, {one.table for one in differences})
            for one in differences:
                if rows := tracer.rows(digest, one.table):
                    for run in ordered_rows(one, *rows, spare.tick):
                        mistake.add_difference(original, run, one.columns)


def _read_differences(
    spare: DbaSession, record: SpareRecord, mistake: Mistake, originals: Collection[OriginalTransaction]
) -> None:
    named = {original.name: original for original in originals}
    for original in originals:
        mistake.drop_events(original, {one.table for one in record.differences if one.transaction == original.name})
    with closing(LoggedRows(spare, record.file)) as rows:
        for one in record.differences:
            old = rows.take(one.table, one.old_rows)
            new = rows.take(one.table, one.new_rows)
            for run in ordered_changes(one, old, new, spare.tick):
                if one.transaction in named:
                    mistake.add_difference(named[one.transaction], run, one.columns)
    stored = (
        one for one in record.lost if one.transaction in named and mistake.matches(one.name, named[one.transaction])
    )
    mistake.lost += (table.lost_by(named[table.transaction]) for table in stored)
    found = {(lost.original, str(lost.name).lower()) for lost in mistake.lost}
    for original in (original for original in originals if original.transaction.removal):
        for name in original.transaction.tables:  # named with IF EXISTS, or created outside the binlog
            if None not in name and (original, str(name).lower()) not in found:
                spare.observer.note(
                    f"Warning: the restore has no {name} before {original.name}, so it does not return."
                )


@contextmanager
def _kept_alive(session: DbaSession) -> Iterator[None]:
    """Keep a session, and so its lock, during a block that does not use it."""

    def ping() -> None:
        while not done.wait(_PING_INTERVAL):
            session.keep_alive()

    done = threading.Event()
    pings = in_thread("kingbus-ping", ping)
    try:
        yield
    finally:
        done.set()
        pings.exception()
    pings.result()


class _WithoutDryRun(Observer):
    def __init__(self, observer: Observer) -> None:
        super().__init__()
        self._observer = observer

    def step(self, text: str) -> None:
        self._observer.step(text)

    def note(self, text: Text) -> None:
        self._observer.note(text)

    def progress(self, what: str, done: int, total: int, unit: str = "") -> None:
        self._observer.progress(what, done, total, unit)

    def check_interrupt(self, seconds: float = 0.0) -> None:
        self._observer.check_interrupt(seconds)
