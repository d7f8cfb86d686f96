"""Fills a server with a dump, under temporary settings, and proves the result. Each step is first recorded in the
server's journal, so that the command can be killed at any point and run again.
"""

import contextlib
from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass, field
from enum import Enum, StrEnum, auto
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
from kingbus_node.jobs.copies.external_accounts import FORGET_UNCOPIED, has_external_accounts, replace_accounts
from kingbus_node.jobs.copies.fill_target import FillTarget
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
from kingbus_node.jobs.copies.sql_dump import PendingGtids
from kingbus_node.jobs.copies.sql_dump import SqlDump as SqlDump
from kingbus_node.jobs.copies.whole_tables import drop_all_but, find_whole_tables
from kingbus_node.util.problems import Message

_SUPER_READ_ONLY: Final = "super_read_only"  # changed first and changed back last: it blocks writes to the journal


class Phase(StrEnum):
    """The progress of a fill, from which the next run continues. The values are stored."""

    LOADING = auto()  # the data is incomplete or unproven, whatever the GTIDs say
    LOADED = auto()  # the GTIDs describe the data, and there is no channel
    REPLAYING = auto()  # the server may have applied binlogs since, through a replication channel


class _RecordedLoad(Enum):
    """How far an earlier run has come with one dump, according to the journal on the server."""

    NONE = auto()  # it has not begun to load this dump, or has finished with it
    PARTIAL = auto()  # it has emptied the server, and has loaded a part of the dump at most
    WHOLE = auto()  # it has loaded the whole dump, and has not compared the result
    DIFFERS = auto()  # it has loaded the whole dump, and the comparison has found differences


class _NoFingerprints(Enum):
    """The reasons why a load cannot be compared with its dump."""

    ABSENT = auto()  # as in a user's file, or in a streamed dump that has not ended
    DAMAGED = auto()  # and the user has given --accept-differences


@dataclass(slots=True)
class FillJournal(CommandRecord):
    """The record of a command that fills a server. The field names are stored."""

    phase: Phase
    backup: str = ""  # the `SqlDump.name`; '' if the server was loaded by other means
    server_id: str = ""  # the one that the command has set. A server that has another has restarted
    settings: dict[str, str] = field(default_factory=dict)  # the original values of those that were changed
    # For a copy that goes by position: see `resume`.
    position: str = field(default="", metadata={"sparse": True})  # FILE:POSITION of the copy, before any replication
    boot: int = field(default=0, metadata={"sparse": True})  # when the server had started, in Unix seconds

    def __post_init__(self) -> None:
        self.phase = Phase(self.phase)


@dataclass(frozen=True, slots=True)
class DumpOrigin:
    """A dump, and its place in the binlog. That is asked for after the load, since a streamed dump has none before.

    :ivar gtids: returns the server's new GTIDs
    :ivar position: returns the dump's binlog file and position, or None if the source has GTIDs
    :ivar only: if given, the dump has just these objects, and no accounts
    :ivar lacks_data: the GTIDs claim more than the dump has, so the server is marked as different from the source
    """

    dump: SqlDump
    gtids: Callable[[], ExecutedSet | PendingGtids]
    position: Callable[[], FilePosition | None] = lambda: None
    only: Scope | None = None
    lacks_data: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class LoadOptions:
    """The program that loads a dump, and the user's choices for the load."""

    client: ClientProgram
    connections: int
    accept_differences: bool


def change_settings(session: DbaSession, record: FillJournal, wanted: Settings) -> None:
    """Save the journal, and give the server the `wanted` settings, whose original values the journal keeps.

    The server also gets the record's server_id. Its event scheduler is turned off, and is not changed back.
    """
    variables = session.variables()
    wanted = dict(wanted)
    changed = list(wanted)
    # A dump changes these itself, and an interrupted load would leave them so.
    if record.phase is Phase.LOADING:
        changed += SET_BY_DUMPS
    # Not every server has all of these variables.
    present = {name: variables[name] for name in changed if name in variables}
    record.settings = present | record.settings  # where an earlier run has recorded a value, that is the original
    # The journal must not have a new server_id before the server does: that would look like a restart.
    first = {"server_id": record.server_id}
    if variables.get("event_scheduler") == "ON":
        first["event_scheduler"] = "OFF"
    if _SUPER_READ_ONLY in wanted:
        first[_SUPER_READ_ONLY] = wanted.pop(_SUPER_READ_ONLY)
    session.run(
        *set_statements(variables, first),
        *journal.create(session),
        record.statement(),
        *set_statements(variables, wanted),
    )
    session.assume(first | wanted)


def change_back(session: DbaSession, originals: Settings, save: str, *last: str) -> None:
    """Give the settings their original values, in one batch with the statement `save` and then `last`.

    `save` updates or deletes the journal, so it runs before super_read_only and the server_id are changed back.
    """
    variables = session.variables()
    originals = dict(originals)
    after: Settings = {name: originals.pop(name) for name in (_SUPER_READ_ONLY, "server_id") if name in originals}
    session.run(*set_statements(variables, originals), save, *set_statements(variables, after), *last)
    session.assume(originals | after)


def replace_data(target: FillTarget, origin: DumpOrigin, record: FillJournal, options: LoadOptions) -> FillReport:
    """Empty a server that does not replicate, load the dump, compare the two, and then give the server its GTIDs.

    A load that an earlier run has completed is kept, unless it has failed its comparison and that is not accepted. One
    that was interrupted continues. Raises OperationError, such as CopyDiffersError, and ServerError.
    """
    session = target.session
    dump = origin.dump
    only = origin.only
    accept_differences = options.accept_differences
    report = FillReport.read(session)
    expected = _read_fingerprints(dump, accept_differences=accept_differences)
    if has_whole_load(session, dump, accept_differences=accept_differences):
        _keep_earlier_load(session, report)
    else:
        own = None if only else target.remember_own_parts()
        kept, rest = _split_off_loaded_tables(session, dump, expected, only)
        with _noting_failure(session, dump):
            report = _load(session, options.client, rest, own, options.connections, kept)
        report.gtids = str(origin.gtids())
        report.position = str(origin.position() or "")
        session.run(report.statement())
        if expected is _NoFingerprints.ABSENT:  # a streamed dump has its fingerprints only now
            expected = _read_fingerprints(dump, accept_differences=False)
    if origin.lacks_data:
        set_mark(session, Mark.DIFFERS)
    # The only other state here is ACCEPTED: an earlier run has compared this load, and has found differences.
    if report.proof is Proof.LOADED:
        _prove_load(session, dump, report, expected, only or everything, accept_differences=accept_differences)
    reset_gtids(session, report.gtids)  # only now: until here, the server must not look like a whole copy
    record.phase = Phase.LOADED
    session.run(report.statement(), record.statement())
    managed = session.after_changes(lambda: ManagedCopy.read(session)) or ManagedCopy()
    # A dump of single tables brings no accounts and no system tables.
    if not only:
        # The accounts of an external server get a report of their own, once the fill is complete.
        warnings = () if dump.external_accounts else account_warnings(session, dump.version)
        for warning in (*managed.notes(), *warnings):
            session.observer.note(warning)
    return report


def has_whole_load(session: DbaSession, dump: SqlDump, *, accept_differences: bool) -> bool:
    """Return whether `replace_data` keeps what an earlier run has loaded. Raises OperationError and ServerError."""
    match _read_recorded_load(session, dump):
        case _RecordedLoad.WHOLE:  # only a comparison can tell that nothing has changed it since
            return isinstance(_read_fingerprints(dump, accept_differences=accept_differences), Fingerprints)
        case _RecordedLoad.DIFFERS:
            return accept_differences
        case _RecordedLoad.NONE | _RecordedLoad.PARTIAL:
            return False


def has_partial_load(session: DbaSession, dump: SqlDump) -> bool:
    """Return whether an earlier run has emptied the server for this dump, and has not finished loading it. Raises
    OperationError and ServerError.
    """
    return _read_recorded_load(session, dump) is _RecordedLoad.PARTIAL


def preferred_dump(session: DbaSession, *, accept_differences: bool) -> str:
    """Return the name of the dump that an earlier run was loading, if going on with it is better than taking a newer
    backup; otherwise ''. Raises OperationError and ServerError.
    """
    report = FillReport.read(session)
    is_loaded = report.proof is Proof.LOADED or (report.proof is Proof.DIFFERS and accept_differences)
    # A load that has failed, unlike one that was interrupted, would probably fail again with the same dump.
    is_interrupted = _is_partial(report) and not report.has_load_failed
    return report.origin if is_loaded or is_interrupted else ""


def _read_recorded_load(session: DbaSession, dump: SqlDump) -> _RecordedLoad:
    """Return how far an earlier run has come with this dump, according to the report in the server's journal."""
    report = FillReport.read(session)
    if report.origin != dump.name:
        return _RecordedLoad.NONE
    if _is_partial(report):
        return _RecordedLoad.PARTIAL
    if report.gtids is None:  # the report is on a clone
        return _RecordedLoad.NONE
    if report.proof is Proof.LOADED:
        return _RecordedLoad.WHOLE
    # Any other proof means that the earlier run has finished with this load.
    return _RecordedLoad.DIFFERS if report.proof is Proof.DIFFERS else _RecordedLoad.NONE


def _is_partial(report: FillReport) -> bool:
    """Return whether a report was saved before the end of its load, which is when it gets its GTIDs."""
    return report.proof is Proof.NOT_COMPARED and report.gtids is None


def _keep_earlier_load(session: DbaSession, report: FillReport) -> None:
    """Tell the user that the dump is not loaded again. If that load differs, record that this is now accepted."""
    if report.proof is Proof.DIFFERS:
        session.observer.note(f"{session.address} has the copy of an earlier run, whose differences are accepted.")
        report.proof = Proof.ACCEPTED
    else:
        session.observer.note(f"{session.address} has the whole copy of an earlier run, so it is not loaded again.")


def _prove_load(
    session: DbaSession,
    dump: SqlDump,
    report: FillReport,
    expected: Fingerprints | _NoFingerprints,
    scope: Scope,
    *,
    accept_differences: bool,
) -> None:
    """Compare the server with the dump's `expected` fingerprints, and put the result into `report`."""
    report.proof = Proof.NOT_COMPARED
    if expected is _NoFingerprints.DAMAGED:
        leave_unproven(session, report, f"the fingerprints of {dump.name} cannot be read")
    elif isinstance(expected, Fingerprints):
        session.observer.step(f"Compare {session.address} with {dump.name}")
        session.after_changes(
            lambda: compare_load(session, report, expected, accept_differences=accept_differences, scope=scope)
        )
    # Even without a comparison, each object or row that the server has refused is a difference.
    if report.proof is Proof.NOT_COMPARED and report.differences:
        conclude(session, report, (), accept_differences=accept_differences)


def _split_off_loaded_tables(
    session: DbaSession, dump: SqlDump, expected: Fingerprints | _NoFingerprints, only: Scope | None
) -> tuple[Collection[ObjectName], SqlDump]:
    """Return the tables that an interrupted load has completed, and the dump of all else."""
    # Without fingerprints, nothing can show that a table is complete.
    if isinstance(expected, _NoFingerprints) or not has_partial_load(session, dump):
        return (), dump
    expected = expected.within(only or everything)
    try:
        kept = find_whole_tables(session, expected)
        rest = DumpContents(dump, session.tick).without(kept, only) if kept else dump
    except (QueryError, Refused, OperationError) as error:
        # A failed query, or a dump that cannot be taken apart by tables, only means that all is loaded again.
        if isinstance(error, OperationError) and error.reason is not Reason.BACKUP:
            raise
        session.observer.note(Message("The interrupted load cannot continue, so it starts again: ", error, "."))
        return (), dump
    total = sum(name.kind is Kind.TABLE for name in expected.objects)
    if total == 1:
        tables = "table is"
    elif len(kept) == 1:
        tables = "tables is"
    else:
        tables = "tables are"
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
        # The server has refused the dump, the backup is damaged, or leftover files are in the dump's way.
        if error.reason in (Reason.LOAD, Reason.BACKUP, Reason.NOT_EMPTY):
            session.observer.check_interrupt()  # Ctrl-C makes the client fail too
            with contextlib.suppress(ServerError):  # and so does the loss of the server
                if has_partial_load(session, dump):
                    session.run(FillReport(origin=dump.name, has_load_failed=True).statement())
        raise


def _read_fingerprints(dump: SqlDump, *, accept_differences: bool) -> Fingerprints | _NoFingerprints:
    """Return the dump's fingerprints. Raises OperationError if they are damaged, unless `accept_differences`."""
    try:
        fingerprints = dump.fingerprints()
    except OperationError as error:
        if not accept_differences or error.reason is not Reason.BACKUP:
            raise
        return _NoFingerprints.DAMAGED
    return _NoFingerprints.ABSENT if fingerprints is None else fingerprints


def _load(
    session: DbaSession,
    client: ClientProgram,
    dump: SqlDump,
    own: OwnParts | None,
    connections: int,
    kept: Collection[ObjectName],
) -> FillReport:
    """Replace the server's data, except the `kept` tables, with the dump's, and return the report on that load.

    `own` are the accounts and plugins that the server gets back afterwards. It is None for a dump without accounts.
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
        if own is not None and dump.external_accounts is not None:
            kept_accounts = replace_accounts(session, dump.external_accounts(), own.accounts)
            report.kept_accounts = [str(ObjectName.of_account(*account)) for account in sorted(kept_accounts)]
        elif own is not None:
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
    while_emptying = begun if kept else FillReport()
    session.run(while_emptying.statement(), FORGET_KEPT, FORGET_MANAGED_COPY, FORGET_SKIPPED)
    if has_external_accounts(session):
        session.run(FORGET_UNCOPIED)
    reset_gtids(session)
    drop_all_but(session, kept)
    session.run(begun.statement())
    remove_marks(session, *Mark)  # before the load, because a dump of a marked server brings that mark
    session.perform(load, show)
    # A dump that was taken with --master-data sets up the default channel.
    session.run(session.dialect.delete_channel())
    return report
