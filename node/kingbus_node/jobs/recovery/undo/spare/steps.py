"""Complete a mistake with the differences from a spare server.

A difference is the rows of one table that differ before and after a transaction. It stands in for the row events that
the binlog lacks. The spare keeps a record of its differences, so a second run finds them there and restores nothing.

The spare server is the empty server of --spare, on which a backup is restored. A series is many transactions whose
tables are compared only once. That is possible if the binlog lacks only their cascades.
"""

import threading
from collections.abc import Collection, Iterator, Mapping
from contextlib import closing, contextmanager
from dataclasses import dataclass, replace
from enum import Enum, auto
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
from kingbus_node.jobs.recovery.undo.request import SpareServer, UndoRequest
from kingbus_node.jobs.recovery.undo.selection import Selection
from kingbus_node.jobs.recovery.undo.source import check_own_writes
from kingbus_node.jobs.recovery.undo.spare.images import LoggedRows
from kingbus_node.jobs.recovery.undo.spare.incomplete import find_incomplete
from kingbus_node.jobs.recovery.undo.spare.ordering import ordered_changes, ordered_rows
from kingbus_node.jobs.recovery.undo.spare.record import FORGET_RECORD, SpareRecord
from kingbus_node.jobs.recovery.undo.spare.restore import (
    NothingToCompareError,
    OneByOneRestore,
    SeriesRestore,
    check_kind,
)
from kingbus_node.jobs.recovery.undo.spare.series import NotTraceableError, event_digest
from kingbus_node.jobs.recovery.undo.spare.tracing import Tracer
from kingbus_node.util.addresses import Address
from kingbus_node.util.older_texts import read_message
from kingbus_node.util.problems import Message, Text
from kingbus_node.util.threads import in_thread

MAX_COMPARED: Final = 100
"""Transactions that are compared one by one. Each costs a copy of its tables."""
MIN_SERIES: Final = 5
"""Transactions from which one comparison for all is worth the risk of having to load the spare twice."""

_PING_INTERVAL: Final = 10.0  # seconds

type _Incomplete = Mapping[OriginalTransaction, Collection[TableName]]
"""The transactions that need a spare server, each with the tables whose rows its events do not have whole."""


class _Method(Enum):
    """The ways to compare the tables of several transactions."""

    ONE_BY_ONE = auto()
    AS_SERIES = auto()  # once for all. This may fail with NotTraceableError, even after the restore


@dataclass(frozen=True, slots=True)
class _SpareWork:
    """Gets the differences of the incomplete transactions from a locked spare server.

    :ivar patterns: identifies the options that select tables; empty if all are selected
    :ivar directory: for temporary files
    """

    context: JobContext
    server: SpareServer
    spare: DbaSession
    log: ClusterLog
    mistake: Mistake
    incomplete: _Incomplete
    patterns: list[str]
    directory: Path

    def complete_mistake(self) -> None:
        """Compare many transactions as a series if they allow it, and otherwise one by one."""
        is_series = len(self.incomplete) >= MIN_SERIES and not _series_obstacle(self.incomplete)
        try:
            self._complete(_Method.AS_SERIES if is_series else _Method.ONE_BY_ONE)
        except NotTraceableError as error:
            # The difference of the series cannot be divided, as when a statement has changed its tables meanwhile.
            _check_count(self.incomplete, str(error))
            self.context.observer.note(f"The transactions are compared one by one, because {error}.")
            self._complete(_Method.ONE_BY_ONE)

    def _complete(self, method: _Method) -> None:
        """Give the mistake the differences that an earlier run has left on the spare, or else find them again."""
        record = SpareRecord.read(self.spare)
        if record is not None and self._is_reusable(record):
            self.context.observer.note(
                f"{self.spare.address} has the rows from an earlier run, so nothing is restored."
            )
        else:
            record = self._restore(method)
        _read_record(self.spare, record, self.log, self.mistake, self.incomplete)

    def _is_reusable(self, record: SpareRecord) -> bool:
        """Return whether a record is from the same archive, and covers all the transactions and selected tables."""
        if record.archive != str(self.context.archive_name):
            return False
        # A record without patterns has all tables, and so serves any selection.
        if record.patterns and list(record.patterns) != self.patterns:
            return False
        if record.series is None:  # the earlier run has compared the transactions one by one
            return set(self._events()) <= set(record.events)
        digests = {event_digest(original.event) for original in self.incomplete}
        # The earlier series must have all these transactions, and this run must need no more than their cascades.
        return digests <= record.series.members.keys() and not _series_obstacle(self.incomplete)

    def _events(self) -> list[str]:
        """Return the transactions and their incomplete tables, as `SpareRecord.events` stores them."""
        return [
            f"{original.event.hex()} {name}" for original, names in self.incomplete.items() for name in ("", *names)
        ]

    def _restore(self, method: _Method) -> SpareRecord:
        """Restore the spare, compare the tables, and store the record of the differences there."""
        arguments = self.context, self.spare, self.incomplete, self.mistake.matches, self.server.listen, self.directory
        restore = SeriesRestore(*arguments, self.log) if method is _Method.AS_SERIES else OneByOneRestore(*arguments)
        notes = restore.run()
        record = SpareRecord(
            archive=str(self.context.archive_name),
            # A series names its own transactions. Without `events`, an older release does not mistake its record for
            # one that it can use.
            events=self._events() if restore.series is None else (),
            patterns=self.patterns,
            file=restore.file,
            differences=restore.differences,
            lost=restore.lost,
            notes=[str(note) for note in notes],
            series=restore.series,
        )
        run_while_read_only(self.spare, *record.statements())
        return record


def complete_from_spare(
    context: JobContext,
    request: UndoRequest,
    source: DbaSession,
    log: ClusterLog,
    mistake: Mistake,
    selection: Selection,
    *,
    compares_all: bool,
) -> None:
    """Give the mistake the row changes that the binlog lacks. With `compares_all`, replace the logged ones too.

    This changes the spare, even in a dry run. Raises OperationError, ServerError, ConfigError, StoreError,
    sqlite3.Error and OSError.
    """
    server = request.spare
    assert server is not None
    incomplete = find_incomplete(source, mistake, with_cascades=not request.accept_cascades, compares_all=compares_all)
    if not incomplete:
        return
    _check_transactions(source, incomplete)
    selection.follow_cascades(incomplete)
    # With --type, --column or --keep-column, a table may turn out to have no chosen change. It must not cause a refusal
    # then, so the tables are checked only after the restore.
    if request.choice.is_everything:
        _check_tables(source, log, incomplete)
    if context.dry_run:
        context.observer.note(f"A dry run leaves the source alone, but does its work on {server.address}.")
    logins = [Login.read(server.defaults_file)] if server.defaults_file else []
    logins.append(context.login)
    context = replace(context, observer=_WithoutDryRun(context.observer), archive_name=log.archive.parts[-1].name)
    with (
        _kept_alive(source),
        workspace("undo", request.cache_dir, server.address, server.listen) as directory,
        closing(_log_in(logins, server.address, context.observer)) as spare,
    ):
        _check_binlog(spare)
        spare.lock()
        try:
            _SpareWork(context, server, spare, log, mistake, incomplete, selection.key, directory).complete_mistake()
        except NothingToCompareError:
            # By the schema of their time, the transactions have no unlogged change in a selected table. So keep all
            # their row events, and withdraw their refusals.
            for original in incomplete:
                mistake.drop_events(original, tables=())


def _series_obstacle(incomplete: _Incomplete) -> str:
    """Return why the transactions' own events rule a `Series` out, or ''."""
    for original, tables in incomplete.items():
        if original.transaction.refusal is not None:
            return str(original.transaction.refusal)
        if tables:
            return f"the binlog lacks old values or the old definition of {min(tables)} for {original.name}"
    return ""


def _check_count(incomplete: Collection[OriginalTransaction], obstacle: str) -> None:
    """Refuse too many transactions if they have to be compared one by one. `obstacle` says why they do, or is ''."""
    if obstacle and len(incomplete) > MAX_COMPARED:
        raise CannotUndoError(
            f"the spare server has to compare {len(incomplete):,} transactions one by one, because {obstacle}. One "
            f"command does that for at most {MAX_COMPARED}",
            Obstacle.TOO_LARGE,
            advice="Undo them in parts, newest first",
        )


def _check_transactions(source: DbaSession, incomplete: _Incomplete) -> None:
    """Refuse before the restore what would be refused after it."""
    for original in incomplete:
        transaction = original.transaction
        # A spare helps with missing rows and with a DROP or a TRUNCATE, but not with other DDL.
        if transaction.refusal is not None and not spare_helps(transaction):
            raise transaction.refusal
        # The spare would show no difference after an XA PREPARE, whose rows change only with the later XA COMMIT.
        if transaction.is_prepared:
            raise transaction.cannot_undo(Obstacle.XA, "is an XA transaction of which the binlog has only a part")
    _check_count(incomplete, _series_obstacle(incomplete))
    check_own_writes(source, incomplete)


def _check_tables(source: DbaSession, log: ClusterLog, incomplete: Collection[OriginalTransaction]) -> None:
    """Refuse before the restore if a table that the transactions name can no longer take their rows."""
    named = {name: original for original in reversed([*incomplete]) for name in original.transaction.tables}
    # A table that does not exist now may be one that the mistake has dropped, and is judged later.
    present = {name: table for name in named if (table := read_table(source, name))}
    for name, table in present.items():
        check_kind(named[name], name, table)
    # After a DROP or a TRUNCATE, only the table's old definition tells which later DDL is harmless.
    if any(original.transaction.removal for original in incomplete):
        return
    # Look for later DDL on those tables. For that, a mistake with one change to each of them will do.
    with closing(Mistake()) as sketch:
        for original in incomplete:
            parts = {
                name: TransactionPart(original, name, rows=1, rows_left=1)
                for name in original.transaction.tables
                if name in present
            }
            sketch.originals.append(replace(original, parts=parts))
        later_log = LaterLog(sketch, log, fold=str)
        later_log.catch_up(source)
        later_log.take_migrations()  # which are no reason to refuse yet
        later_log.check()


def _log_in(logins: list[Login], address: Address, observer: Observer) -> DbaSession:
    """Log in to the spare server with the first of the `logins` that it accepts."""
    with first_login():
        try:
            return log_in(logins, address, observer, "--spare-defaults-file", Job.FILL | Job.READ_BINLOG)
        except OperationError as error:
            if not isinstance(error.__cause__, Refused):  # only a refused login gets this advice
                raise
            advice = "Give --spare-defaults-file the login of an administrator of the spare server"
            raise OperationError(Message(error.__cause__), Reason.LOGIN, advice=advice) from error


def _check_binlog(spare: DbaSession) -> None:
    """Refuse a spare server whose binlog is off or has filters."""
    status = read_binlog_status(spare)
    if status is None or status.filters:  # there is no status if the server writes no binlog
        remedy = "with --log-bin" if status is None else f"without {' and '.join(status.filters)}"
        raise OperationError(
            f"{spare.address} must log all changes, because the old rows are read from its binlog",
            Reason.SETTINGS,
            advice=f"Restart it {remedy}",
        )


def _read_record(
    spare: DbaSession,
    record: SpareRecord,
    log: ClusterLog,
    mistake: Mistake,
    originals: Collection[OriginalTransaction],
) -> None:
    """Read the rows of a record's differences into the mistake. Drop the record if they prove unusable."""
    try:
        if record.series is None:
            _read_differences(spare, record, mistake, originals)
        else:
            _trace_series(spare, record, log, mistake, originals)
    except NotTraceableError:  # the caller then restores the spare again, and compares the transactions one by one
        run_while_read_only(spare, FORGET_RECORD)
        raise
    except BinlogError as error:
        run_while_read_only(spare, FORGET_RECORD)
        advice = "Run the command again"
        raise OperationError(
            f"cannot read the binlog of {spare.address}", Reason.BINLOGS, cause=error, advice=advice
        ) from error
    for note in record.notes:
        spare.observer.note(Message("From the restore: ", read_message(note)))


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
                # `rows` is None if the table has not changed during the whole series.
                if rows := tracer.rows(digest, one.table):
                    for run in ordered_rows(one, *rows, spare.tick):
                        mistake.add_difference(original, run, one.columns)


def _read_differences(
    spare: DbaSession, record: SpareRecord, mistake: Mistake, originals: Collection[OriginalTransaction]
) -> None:
    """Replace each transaction's events with its own differences, and add the tables that it has dropped or emptied."""
    named = {original.name: original for original in originals}
    for original in originals:
        mistake.drop_events(original, {one.table for one in record.differences if one.transaction == original.name})
    with closing(LoggedRows(spare, record.file)) as rows:
        for difference in record.differences:  # also those of other transactions, whose rows have to be passed
            old = rows.take(difference.table, difference.old_rows)
            new = rows.take(difference.table, difference.new_rows)
            for run in ordered_changes(difference, old, new, spare.tick):
                if difference.transaction in named:
                    mistake.add_difference(named[difference.transaction], run, difference.columns)
    for stored in record.lost:
        # The record may be from an earlier run that had more transactions, or selected more tables.
        if stored.transaction in named and mistake.matches(stored.name, named[stored.transaction]):
            mistake.lost.append(stored.lost_by(named[stored.transaction]))
    _warn_of_missing_tables(spare.observer, mistake, originals)


def _warn_of_missing_tables(observer: Observer, mistake: Mistake, originals: Collection[OriginalTransaction]) -> None:
    """Warn of each table that a DROP or a TRUNCATE names, and that the restored server did not have.

    The statement may have had IF EXISTS, or the table was created outside the binlog.
    """
    found = {(lost.original, str(lost.name).lower()) for lost in mistake.lost}
    for original in originals:
        if not original.transaction.removal:
            continue
        for name in original.transaction.tables:
            # The name in a DROP DATABASE has None for its table.
            if None not in name and (original, str(name).lower()) not in found:
                observer.note(f"Warning: the restore has no {name} before {original.name}, so it does not return.")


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
    """Passes everything on to the user's observer, but lets sessions change their server even in a dry run."""

    def __init__(self, observer: Observer) -> None:
        super().__init__()
        self._observer = observer

    def step(self, text: Text) -> None:
        self._observer.step(text)

    def note(self, text: Text) -> None:
        self._observer.note(text)

    def progress(self, what: str, done: int, total: int, unit: str = "") -> None:
        self._observer.progress(what, done, total, unit)

    def check_interrupt(self, seconds: float = 0.0) -> None:
        self._observer.check_interrupt(seconds)
