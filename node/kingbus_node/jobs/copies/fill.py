"""Fills a server with a dump, under temporary settings, and proves the result. Each step is first recorded in the
server's journal, so that the command can be killed at any point and run again.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass, field
from enum import StrEnum, auto
from typing import Final

from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.binlog.position import FilePosition
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.login import ClientProgram
from kingbus_node.dbserver.dba.managed_copy import FORGET_MANAGED_COPY, ManagedCopy
from kingbus_node.dbserver.dba.position import reset_gtids
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.dba.settings import Settings, set_statements
from kingbus_node.dbserver.errors import QueryError, Refused, ServerError
from kingbus_node.dbserver.fingerprints.model import Fingerprints, Kind, ObjectName, Scope, everything
from kingbus_node.dbserver.markers import Mark
from kingbus_node.jobs.copies import journal
from kingbus_node.jobs.copies.accounts import account_warnings
from kingbus_node.jobs.copies.dump_contents import DumpContents
from kingbus_node.jobs.copies.histograms import Histograms
from kingbus_node.jobs.copies.inventory import LoadRecorder
from kingbus_node.jobs.copies.journal import CommandRecord
from kingbus_node.jobs.copies.load import SET_BY_DUMPS, load_dump
from kingbus_node.jobs.copies.loading.pieces import DumpPiece
from kingbus_node.jobs.copies.marking import remove_marks, set_mark
from kingbus_node.jobs.copies.own_accounts import FORGET_KEPT, put_back_accounts
from kingbus_node.jobs.copies.own_extensions import register_again
from kingbus_node.jobs.copies.own_parts import OwnParts
from kingbus_node.jobs.copies.proof import compare_load, conclude, leave_unproven
from kingbus_node.jobs.copies.report import FillReport, Proof
from kingbus_node.jobs.copies.skipped import FORGET_SKIPPED
from kingbus_node.jobs.copies.sql_dump import SqlDump as SqlDump
from kingbus_node.jobs.copies.whole_tables import drop_all_but, find_whole_tables

_FAILED: Final = "The load has failed."  # stored
_LAST: Final = "super_read_only"  # changed back last, because it keeps the journal from being written


class Phase(StrEnum):
    LOADING = auto()  # the data is incomplete or unproven, whatever the GTIDs say
    LOADED = auto()  # the GTIDs describe the data, and there is no channel
    REPLAYING = auto()


@dataclass(slots=True)
class FillJournal(CommandRecord):
    """The record of a command that fills a server. The field names are stored."""

    phase: Phase
    backup: str = ""  # the `SqlDump.name`; '' if the server was loaded by other means
    server_id: str = ""  # the one that the command has set. A server that has another has restarted
    settings: dict[str, str] = field(default_factory=dict)  # the original values of those that were changed
    # For a copy that goes by position: see `resume`. Older releases refuse a journal with these.
    position: str = field(default="", metadata={"sparse": True})  # FILE:POSITION of the copy, before any replication
    boot: int = field(default=0, metadata={"sparse": True})  # when the server had started, in Unix seconds

    def __post_init__(self) -> None:
        self.phase = Phase(self.phase)


def change_settings(session: DbaSession, record: FillJournal, wanted: Settings) -> None:
    """Write the journal, and change the settings. The event scheduler is turned off, and is not changed back."""
    variables = session.variables()
    wanted = dict(wanted)
    changed = [*wanted, *(SET_BY_DUMPS if record.phase is Phase.LOADING else ())]
    record.settings = {name: variables[name] for name in changed if name in variables} | record.settings
    # The journal must not have a new server_id before the server does: that would look like a restart.
    first = {"server_id": record.server_id}
    if variables.get("event_scheduler") == "ON":
        first["event_scheduler"] = "OFF"
    if _LAST in wanted:
        first[_LAST] = wanted.pop(_LAST)
    session.run(
        *set_statements(variables, first),
        *journal.create(session),
        record.statement(),
        *set_statements(variables, wanted),
    )
    session.assume(first | wanted)


def change_back(session: DbaSession, originals: Settings, save: str | Sequence[str], *last: str) -> None:
    """Restore the settings, in one batch with `save`, which updates or deletes the journal, and with `last`."""
    variables = session.variables()
    originals = dict(originals)
    after: Settings = {name: originals.pop(name) for name in (_LAST, "server_id") if name in originals}
    saving = [save] if isinstance(save, str) else save
    session.run(*set_statements(variables, originals), *saving, *set_statements(variables, after), *last)
    session.assume(originals | after)


def replace_data(
    session: DbaSession,
    client: ClientProgram,
    dump: SqlDump,
    gtids: Callable[[], ExecutedSet | str],
    record: FillJournal,
    *,
    connections: int = 0,
    accept_differences: bool = False,
    position: Callable[[], FilePosition | None] = lambda: None,
    users: Collection[str] = (),
    keep_login: bool = False,
    only: Scope | None = None,
    lacks_data: bool = False,
) -> FillReport:
    """Empty a server that does not replicate, load the dump, compare the two, and then give the server the `gtids`. A
    load that an earlier run has completed is kept, unless it has failed its comparison and that is not accepted. One
    that was interrupted continues.

    `position` returns the dump's, if GTIDs will not do. `users`: those that the command may log in as, besides the
    session's. `keep_login`: the session's account stays as it is. `only`: the dump has just these objects, and no
    accounts. `lacks_data`: the `gtids` claim more than it has, so the server is marked. Raises OperationError, such as
    CopyDiffersError, and ServerError.
    """
    report = FillReport.read(session)
    expected, unreadable = _read_fingerprints(dump, accept_differences=accept_differences)
    if not has_whole_load(session, dump, accept_differences=accept_differences):
        own = None if only else OwnParts.remember(session, record.command, users, keep_login=keep_login)
        kept, rest = _divide(session, dump, expected, only)
        with _noting_failure(session, dump):
            report = _load(session, client, rest, own, connections, kept)
        report.gtids, report.position = str(gtids()), str(position() or "")
        session.run(report.statement())
        if expected is None and not unreadable:
            expected = dump.fingerprints()
    elif report.proof is Proof.DIFFERS:
        session.observer.note(f"{session.address} has the copy of an earlier run, whose differences are accepted.")
        report.proof = Proof.ACCEPTED
    else:
        session.observer.note(f"{session.address} has the whole copy of an earlier run, so it is not loaded again.")
    if lacks_data:
        set_mark(session, Mark.DIFFERS)
    if report.proof is Proof.LOADED:
        report.proof = Proof.NOT_COMPARED
        if unreadable:
            leave_unproven(session, report, unreadable)
        elif expected is not None:
            session.observer.step(f"Compare {session.address} with {dump.name}")
            session.after_changes(
                lambda: compare_load(
                    session, report, expected, accept_differences=accept_differences, scope=only or everything
                )
            )
        if report.proof is Proof.NOT_COMPARED and report.differences:
            conclude(session, report, (), accept_differences=accept_differences)
    reset_gtids(session, report.gtids)  # only now: until here, the server must not look like a whole copy
    record.phase = Phase.LOADED
    session.run(report.statement(), record.statement())
    managed = session.after_changes(lambda: ManagedCopy.read(session)) or ManagedCopy()
    for warning in () if only else (*managed.notes(), *account_warnings(session, dump.version)):
        session.observer.note(warning)
    return report


def has_whole_load(session: DbaSession, dump: SqlDump, *, accept_differences: bool) -> bool:
    """Return whether `replace_data` keeps what an earlier run has loaded. Raises OperationError and ServerError."""
    report = FillReport.read(session)
    earlier = report.proof if report.origin == dump.name and report.gtids is not None else None
    if earlier is Proof.LOADED:  # only a comparison can tell that nothing has changed it since
        return _read_fingerprints(dump, accept_differences=accept_differences)[0] is not None
    return earlier is Proof.DIFFERS and accept_differences


def has_partial_load(session: DbaSession, dump: SqlDump) -> bool:
    """Return whether an earlier run has emptied the server for this dump, and has not finished loading it. Raises
    OperationError and ServerError.
    """
    report = FillReport.read(session)
    return report.origin == dump.name and _is_partial(report)


def preferred_dump(session: DbaSession, *, accept_differences: bool) -> str:
    """Return the name of the dump whose load a newer backup is no reason to give up, or ''. Raises as above."""
    report = FillReport.read(session)
    is_loaded = report.proof is Proof.LOADED or (report.proof is Proof.DIFFERS and accept_differences)
    return report.origin if is_loaded or (_is_partial(report) and _FAILED not in report.remarks) else ""


def _is_partial(report: FillReport) -> bool:
    return report.proof is Proof.NOT_COMPARED and report.gtids is None


def _divide(
    session: DbaSession, dump: SqlDump, expected: Fingerprints | None, only: Scope | None
) -> tuple[Collection[ObjectName], SqlDump]:
    """Return the tables that an interrupted load has completed, and the dump of all else."""
    if expected is None or not has_partial_load(session, dump):
        return (), dump
    expected = expected.within(only or everything)
    try:
        kept = find_whole_tables(session, expected)
        rest = DumpContents(dump, session.tick).without(kept, only) if kept else dump
    except (QueryError, Refused, OperationError) as error:
        if isinstance(error, OperationError) and error.reason is not Reason.BACKUP:
            raise
        session.observer.note(f"The interrupted load cannot continue, so it starts again: {error}.")
        return (), dump
    total = sum(name.kind is Kind.TABLE for name in expected.objects)
    tables = "table is" if total == 1 else "tables is" if len(kept) == 1 else "tables are"
    session.observer.note(
        f"Continuing the interrupted load: {len(kept):,} of {total:,} {tables} complete, and will not be loaded again."
    )
    return kept, rest


@contextlib.contextmanager
def _noting_failure(session: DbaSession, dump: SqlDump) -> Iterator[None]:
    """Record a failure that this dump may meet again, so that the next run takes a newer backup if there is one."""
    try:
        yield
    except OperationError as error:
        if error.reason in (Reason.LOAD, Reason.BACKUP, Reason.NOT_EMPTY):
            session.observer.check_interrupt()  # Ctrl-C makes the client fail too
            with contextlib.suppress(ServerError):  # and so does the loss of the server
                if has_partial_load(session, dump):
                    session.run(FillReport(origin=dump.name, remarks=[_FAILED]).statement())
        raise


def _read_fingerprints(dump: SqlDump, *, accept_differences: bool) -> tuple[Fingerprints | None, str]:
    """Return the dump's fingerprints, if it has any, or else why they are missing, if the user has to accept that."""
    try:
        return dump.fingerprints(), ""
    except OperationError as error:
        if not accept_differences or error.reason is not Reason.BACKUP:
            raise
        return None, f"the fingerprints of {dump.name} cannot be read"


def _load(
    session: DbaSession,
    client: ClientProgram,
    dump: SqlDump,
    own: OwnParts | None,
    connections: int,
    kept: Collection[ObjectName],
) -> FillReport:
    """Replace the server's data, except the `kept` tables, with the dump's. Replace its accounts too if it has `own`
    parts, except for those.
    """
    report = FillReport(Proof.LOADED, dump.name)
    histograms = Histograms()

    def tick(sent: int) -> None:
        session.observer.progress("Loading", sent, dump.size)
        session.keep_alive()

    def load() -> None:
        def watch(piece: DumpPiece) -> None:
            recorder.watch(piece)
            histograms.read(piece.text)

        recorder = LoadRecorder(session)
        report.differences = load_dump(session, client, dump.chunks(), dump.taken, tick, connections, watch)
        if own is not None:
            report.kept_extensions = register_again(session, own.extensions)
            # On a provider's server, the accounts that may change settings and replication are all its own.
            administrator = None if ManagedCopy.read(session) is None else own.login
            report.kept_accounts = list(map(str, put_back_accounts(session, own.accounts, administrator)))
        histograms.build(session)

    def show() -> None:
        session.observer.note(f"Here the dump is piped into {client.path}, after SET sql_log_bin = 0.")
        if own is not None and (names := [*map(str, own.accounts), *own.extensions.names]):
            session.observer.note(f"Then the server gets back its own {', '.join(names)}.")

    # Fingerprints lack counters and storage options, so a report names the dump only while all tables are from it.
    begun = FillReport(origin=dump.name)
    session.run((begun if kept else FillReport()).statement(), FORGET_KEPT, FORGET_MANAGED_COPY, FORGET_SKIPPED)
    reset_gtids(session)
    drop_all_but(session, kept)
    session.run(begun.statement())
    remove_marks(session, *Mark)  # before the load, because a dump of a marked server brings that mark
    session.perform(load, show)
    # A dump that was taken with --master-data sets up the default channel.
    session.run(session.dialect.delete_channel())
    return report
