"""Takes a backup: streams a dump, a clone or a command's output into the archive, and then writes the manifest."""

import contextlib
import shutil
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import NamedTuple

from kingbus_node.api.client import AdminClient
from kingbus_node.api.connection import DEFAULT_URL, AdminError
from kingbus_node.archive.backups import PART_BYTES, Backup, BackupKind, BackupStore, new_backup_id
from kingbus_node.archive.catalog import ArchiveCatalog
from kingbus_node.archive.patient_bucket import outlasting_outages
from kingbus_node.archive.positions import Anchor
from kingbus_node.archive.ranges import end_state
from kingbus_node.archive.verification_records import VerificationOutcome, VerificationRecord
from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.cluster.filtered_replicas import find_doubt, find_filtered
from kingbus_node.dbserver.comparison.compare import compare
from kingbus_node.dbserver.dba.errors import ContentionError, OperationError, Reason
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.dba.privileges import Job, check_privileges
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.dialect import Dialect
from kingbus_node.dbserver.errors import Refused
from kingbus_node.dbserver.facts.access import AccessMode, read_access
from kingbus_node.dbserver.facts.binlog_status import read_binlog_status
from kingbus_node.dbserver.facts.channels import read_channels
from kingbus_node.dbserver.facts.encryption import find_encrypted
from kingbus_node.dbserver.facts.grants import read_grants
from kingbus_node.dbserver.facts.gtids import ServerGtids, read_gtids
from kingbus_node.dbserver.facts.identity import ServerIdentity, read_identity
from kingbus_node.dbserver.gaps import Gap
from kingbus_node.dbserver.markers import has_unfinished_work
from kingbus_node.dbserver.queries import Queries
from kingbus_node.jobs.context import JobContext
from kingbus_node.jobs.copies.cluster import log_state
from kingbus_node.jobs.copies.donor_profile import read_profile
from kingbus_node.jobs.copies.dump import Dump
from kingbus_node.jobs.copies.dump_source import check_copyable, read_data_position
from kingbus_node.jobs.copies.fill_options import MAX_BLOCKING_TIME
from kingbus_node.jobs.copies.history import History, check_archive_history, describe_unproven
from kingbus_node.jobs.copies.loading.outline import DumpOutline
from kingbus_node.jobs.copies.skipped import refuse_if_skipped
from kingbus_node.jobs.copies.source_binlog import read_anchor, refuse_unless_source
from kingbus_node.jobs.copies.source_setup import read_setup
from kingbus_node.jobs.copies.tool_output import tool_output
from kingbus_node.jobs.recovery.backup.choose_server import choose_server
from kingbus_node.jobs.recovery.backup.clone_checks import check_donor, read_upper_bound
from kingbus_node.jobs.recovery.backup.clone_recorder import CloneRecorder
from kingbus_node.jobs.recovery.backup.first_upload import await_archive
from kingbus_node.source.metadata import source_identity
from kingbus_node.store.behaviour import ServerSetup
from kingbus_node.store.errors import StoreError
from kingbus_node.store.metadata import Metadata
from kingbus_node.store.state import LogState
from kingbus_node.util.addresses import Address
from kingbus_node.util.problems import Message, Text
from kingbus_node.util.suggestions import suggest
from kingbus_node.util.units import format_duration


class _Moment(NamedTuple):
    """GTIDs of a server, and a time by which it had them, in its own Unix seconds."""

    gtids: ExecutedSet
    clock: float


class _Running(NamedTuple):
    """A backup that has started, and the least and the most GTIDs that its output has. Call `after` at the end."""

    chunks: Iterator[bytes | memoryview]
    before: ExecutedSet
    after: Callable[[], _Moment]
    anchor: Anchor | None = None  # the binlog position of a dump, if GTIDs do not say what it has
    dump: Dump | None = None


@dataclass(frozen=True, slots=True)
class BackupRequest:
    """Says which server to back up, and how."""

    server: Address | None = None  # None for a replica that fits, or else the source
    command: str | None = None  # for bash, whose output is stored instead of a dump. It needs a `server`
    connections: int = 0  # that read the rows of a dump; 0 for the default
    clone: bool = False  # record a clone instead of a dump
    max_rate: int = 0  # bytes a second at which a clone's files are read; 0 for no limit
    max_blocking_time: float = MAX_BLOCKING_TIME
    retries: int = 0  # further attempts after a `ContentionError`
    retry_delay: float = 0.0  # seconds before each

    @property
    def kind(self) -> BackupKind:
        if self.command is not None:
            return BackupKind.COMMAND
        return BackupKind.CLONE if self.clone else BackupKind.DUMP


@dataclass(frozen=True, slots=True)
class BackupResult:
    """Holds the manifest of a stored backup, the warnings for the user, and what the backup lacks."""

    backup: Backup
    warnings: Sequence[Text]
    gaps: Sequence[Gap]


class _Checked(NamedTuple):
    """A server that can be backed up."""

    end: LogState  # of the archive
    dialect: Dialect
    identity: ServerIdentity
    filters: str  # see `_binlog_filters`
    warnings: list[Text]
    is_encrypted: bool  # a clone of it has encryption keys
    setup: ServerSetup


def create_backup(
    context: JobContext, request: BackupRequest, progress: Callable[[Address, int], None]
) -> BackupResult:
    """Store a backup. `progress` gets the server, and the bytes read so far. Raises OperationError, ConfigError,
    ServerError, StoreError or OSError, and then leaves no backup.
    """
    for _ in range(request.retries):
        try:
            return _attempt_backup(context, request, progress)
        except ContentionError as error:
            delay = format_duration(request.retry_delay)
            context.observer.note(Message(f"The backup starts again in {delay}: ", error))
            context.observer.check_interrupt(request.retry_delay)
    return _attempt_backup(context, request, progress)


def _attempt_backup(
    context: JobContext, request: BackupRequest, progress: Callable[[Address, int], None]
) -> BackupResult:
    """Check a server, stream its backup into the archive, and write the manifest. A failure deletes what was stored."""
    login = context.login
    catalog = await_archive(context, request.server)
    kind = request.kind
    # A backup of a named server needs no cluster. Unless the user has also named a node, one at the default address may
    # be unrelated, and is not asked.
    client = context.client if request.server is None or context.client.url != DEFAULT_URL else None
    if request.server:
        address = request.server
    else:
        address, login = _choose_server(context, catalog, kind)
    end, dialect, identity, filters, warnings, is_encrypted, setup = _check_server(
        catalog, client, login, address, kind
    )
    recorder: CloneRecorder | None = None
    outline = DumpOutline()

    def tick() -> None:
        context.observer.check_interrupt()
        if recorder is not None:
            recorder.check()

    if request.command is not None:
        running = _command(request.command, login, address)
    elif kind is BackupKind.CLONE:
        recorder = CloneRecorder(login, address, request.max_rate, request.max_blocking_time)
        running = _clone(catalog, recorder, login, address, encrypted=is_encrypted)
    else:
        running = _dump(catalog, end, login, address, request, outline)
    store = BackupStore(catalog.bucket, catalog.keys)
    backup_id = new_backup_id(time.time())
    with outlasting_outages(catalog.bucket, tick), _deleted_on_failure(store, backup_id):
        with running as output:
            started = time.time()
            parts = store.write_parts(backup_id, _counted(output.chunks, partial(progress, address)))
            after = output.after()
        if not parts.bytes:
            raise OperationError(
                "the command wrote nothing", Reason.PROGRAM, advice="it must write the backup to its standard output"
            )
        fingerprint_parts = outline_parts = 0
        gaps: Sequence[Gap] = ()
        if output.dump is not None:
            assert output.dump.fingerprints is not None
            gaps = output.dump.fingerprints.gaps
            fingerprint_parts = store.write_fingerprints(backup_id, output.dump.fingerprints).parts
            # An outline lets a restore skip parts, so one part needs none. With `unread_at`, it is incomplete, because
            # some statement could not be assigned to a table.
            if parts.parts > 1 and outline.unread_at is None:
                outline_parts = store.write_outline(backup_id, outline.encode()).parts
            warnings += [*output.dump.warnings, *output.dump.omissions]
        # The server may have had transactions that were not archived yet when the backup began.
        is_ahead = not end.metadata.by_position and bool(compare(after.gtids, end).errant())
        backup = Backup(
            id=backup_id,
            kind=kind,
            flavor=dialect.flavor,
            server=str(address),
            server_version=dialect.version_text,
            gtids_before=output.before.to_json(),
            gtids_after=after.gtids.to_json(),
            started=started,
            finished=time.time(),
            archive=catalog.parts[-1].name,
            history=end.metadata.reset_file,
            position="" if output.anchor is None else str(output.anchor.position),
            file_created=0 if output.anchor is None else output.anchor.created,
            fingerprint_parts=fingerprint_parts,
            outline_parts=outline_parts,
            binlog_filters=filters,
            ahead_from=end.index + 1 if is_ahead else 0,
            server_name=identity.name,
            server_clock=after.clock,
            **parts._asdict(),
        )
        if gaps:  # first, so that it never counts as usable
            store.add_verification(_failed_verification(backup, gaps))
        store.commit(backup, setup)
    return BackupResult(backup, warnings, gaps)


def _failed_verification(backup: Backup, gaps: Sequence[Gap]) -> VerificationRecord:
    """Return what ``backup verify`` would record. Restores then prefer other backups, and a prune keeps those."""
    problem = "; ".join(gap.text for gap in gaps)
    outcome = VerificationOutcome.UNLOADABLE
    return VerificationRecord(
        new_backup_id(backup.finished), backup.id, backup.id, outcome, backup.finished, "", backup.archive, problem
    )


def _choose_server(context: JobContext, catalog: ArchiveCatalog, kind: BackupKind) -> tuple[Address, Login]:
    """Return a replica that can be backed up in this way, or else the source, which is not checked, and its login."""

    def check(server: Address, login: Login) -> None:
        _check_server(catalog, context.client, login, server, kind)
        if kind is BackupKind.DUMP:
            Dump(login, server)  # checks the account

    assert kind is not BackupKind.COMMAND  # only the user knows which server a command backs up
    # A replica is passed over if the login lacks this job's privileges there.
    job = Job.DUMP if kind is BackupKind.DUMP else Job.INSPECT
    return choose_server(context, check, job)


@contextlib.contextmanager
def _deleted_on_failure(store: BackupStore, backup_id: str) -> Iterator[None]:
    try:
        yield
    except BaseException:
        with contextlib.suppress(StoreError, OSError):  # the account may not be allowed to; `prune` then does it
            store.delete(backup_id)
        raise


def _check_server(
    catalog: ArchiveCatalog, client: AdminClient | None, login: Login, address: Address, kind: BackupKind
) -> _Checked:
    """Raise OperationError unless the archive's binlogs can roll a backup of the server forward."""
    end = end_state(catalog)  # before the server's GTIDs, so that its source is never behind it
    by_position = end.metadata.by_position  # the cluster follows its source by file and position, not by GTID
    if by_position:
        _require_dump(kind)
    with contextlib.closing(login.connect(address)) as connection:
        dialect = connection.dialect
        is_encrypted = False
        if kind is BackupKind.CLONE:
            is_encrypted = check_donor(connection, address, archive_is_encrypted=bool(catalog.keys.newest))
        elif kind is BackupKind.DUMP:  # first, so that one refusal names all that is missing
            check_privileges(
                read_grants(connection), dialect, Job.dumping(by_position=by_position), login.user, address
            )
        if not catalog.keys.newest and (encrypted := find_encrypted(connection)):
            raise OperationError(
                f"{address} encrypts {encrypted}, and the archive has no key, so the backup would be readable",
                Reason.BACKUP,
                advice="Set archive.encryption.key_file (docs/reference/archive.md#encryption)",
            )
        check_copyable(connection, address, by_position=by_position)
        refuse_if_skipped(connection, address, end)
        identity = read_identity(connection)
        # A command that has not finished may have left any other server than the source with only part of the data.
        if identity.key != source_identity(end) and has_unfinished_work(connection):
            raise OperationError(
                f"a Kingbus command has not finished on {address}", Reason.UNFINISHED, advice="Use another server"
            )
        gtids = read_gtids(connection)
        is_replica = bool(read_channels(connection))
        is_writable = read_access(connection).mode is AccessMode.READ_WRITE
        # Only the source's filters keep changes out of the archive.
        is_source = identity.key == source_identity(end)
        filters = _binlog_filters(connection) if is_source else ""
        setup = read_setup(connection, end.metadata, is_source=is_source, with_passwords=False)
    if by_position:
        refuse_unless_source(address, identity, end)
    else:
        # There is no `client` if the user has named the server with --from, and has named no node.
        known = _with_current_marks(end, client) if client is not None and is_replica else end
        check_gtids(address, identity, gtids, known, is_replica=is_replica, is_writable=is_writable)
    warnings: list[Text] = []
    # UNPROVEN means that nothing could be compared with the archive, as on a replica that was just filled. That is
    # worth a warning only if the archive has transactions.
    if check_archive_history(catalog, end, login, address) is History.UNPROVEN and end.executed:
        warnings.append(describe_unproven(address))
    if filters:
        warnings.append(
            f"{address} has the binlog filter {filters}. A restore leaves what that keeps out of the binlog as it is "
            "in the backup. Remove the filter, and take a new backup."
        )
    return _Checked(end, dialect, identity, filters, warnings, is_encrypted, setup)


def _require_dump(kind: BackupKind) -> None:
    """Refuse any other kind of backup for a source without GTIDs. Only a dump has an exact binlog position."""
    if kind is BackupKind.CLONE:
        raise OperationError(
            "the source has no GTIDs, so nothing would tell where a clone is in the binlogs",
            Reason.NO_GTIDS,
            advice="Use --method dump",
        )
    if kind is BackupKind.COMMAND:
        raise OperationError(
            "the source has no GTIDs, so nothing would tell where the output of --command is in the binlogs",
            Reason.NO_GTIDS,
            advice="Leave out --command, to take a dump",
        )


def _with_current_marks(end: LogState, client: AdminClient) -> LogState:
    """Return the archive's end with the cluster's list of servers that may lack rows, which can be an upload ahead."""
    # If the cluster does not answer, the archive's list has to do.
    with contextlib.suppress(AdminError):
        current = log_state(client.serving()).metadata
        if current.cluster_uuid == end.metadata.cluster_uuid:  # the node may belong to another cluster
            return replace(end, metadata=end.metadata | Metadata.filtered_replicas.to(current.filtered_replicas))
    return end


def check_gtids(
    address: Address,
    identity: ServerIdentity,
    server: ServerGtids,
    end: LogState,
    *,
    is_replica: bool,
    is_writable: bool,
) -> None:
    """Raise OperationError if the archive, which ends at `end`, will never reach a server's GTIDs, or knows it as a
    server that may lack rows. A writable server that is only ahead passes: it may have been promoted a moment ago.
    """
    gtids = server.data_position(is_replica=is_replica)
    if gtids.flavor is not end.flavor:
        raise OperationError(
            f"{address} runs {gtids.flavor}, but the archive has {end.flavor or 'no'} binlogs",
            Reason.WRONG_SERVER,
            advice="Check --from and archive.url",
        )
    if filtered := find_filtered(end.metadata, identity.key):
        raise OperationError(
            f"{address} {filtered.reason}", Reason.FILTERED, advice=filtered.advice("Use another server")
        )
    may_be_source = is_writable and not is_replica  # the archive may not have its promotion yet
    if not may_be_source and find_doubt(end.metadata, identity.key):
        raise OperationError(
            f"{address} may lack rows of the source, so it must not be backed up",
            Reason.DIFFERS,
            advice=Message("Use another server. ", suggest("status"), " gives the reason and the remedy"),
        )
    source = ServerIdentity(end.metadata.source.server_id, end.metadata.source.server_uuid)
    # MariaDB's position hides an errant transaction as soon as the next one of that domain is applied.
    errant = compare(server.executed, end).errant().written_by(identity.name)
    if errant and identity.name != source.name and not may_be_source:
        raise OperationError(
            f"{address} has the errant transactions {errant}, which the archive lacks, so a restore from its backup "
            "may differ from the source",
            Reason.ERRANT,
            advice="Use another server, or see docs/reference/backups.md#when-a-dump-fails",
        )
    comparison = compare(gtids, end)
    beyond = comparison.errant()
    if comparison.has_diverged() and beyond.writers() != {source.name}:
        # The server and the archive each have transactions that the other lacks. The server's are not just the source's
        # own.
        raise OperationError(
            f"{address} has {beyond}, which the archive went on without",
            Reason.WRONG_SERVER,
            cause="it is not the source of this archive or one of its replicas",
            advice="Check --from and archive.url",
        )
    if not gtids and end.executed:
        raise OperationError(
            f"{address} has no GTIDs, so it has none of this archive's transactions",
            Reason.NO_GTIDS,
            advice="Check --from",
        )
    # The source once ran without GTIDs. Only a GTID from after that time shows that a server has those transactions.
    if end.metadata.may_lack_anonymous(gtids):
        raise OperationError(
            f"{address} has no GTID that follows the source's transactions without one, so it may lack them",
            Reason.POSITION,
            advice="Use the source, or wait until this server has caught up",
        )


def _binlog_filters(server: Queries) -> str:
    """Return the server's binlog filters as text; '' if it has none, or the account may not see them."""
    try:
        status = read_binlog_status(server)
    except Refused:  # on MariaDB, BINLOG MONITOR is only advised
        return ""
    return "" if status is None else ", ".join(f"{name}={value}" for name, value in status.filters.items())


def _read_clock(server: Queries) -> float:
    """Return the server's time, in Unix seconds."""
    # NOW() would be ambiguous in the hour that a change from summer time repeats.
    return int(server.required_value("SELECT TIMESTAMPDIFF(MICROSECOND, '1970-01-01', UTC_TIMESTAMP(6))")) / 1e6


@contextlib.contextmanager
def _dump(
    catalog: ArchiveCatalog, end: LogState, login: Login, address: Address, request: BackupRequest, outline: DumpOutline
) -> Iterator[_Running]:
    """Start a dump, whose GTIDs are exact. `outline` collects where each object is in it, as it is read."""
    with Dump(
        login,
        address,
        by_position=end.metadata.by_position,
        connections=request.connections,
        max_blocking_time=request.max_blocking_time,
    ) as dump:
        with contextlib.closing(login.connect(address)) as connection:
            moment = _Moment(dump.gtids, _read_clock(connection))
        # A dump has a binlog position if its GTIDs do not say what it has, as when the source has none.
        anchor = None if dump.position is None else read_anchor(login, address, dump.position, end)
        if anchor is not None:
            check_archive_history(catalog, end, login, address)  # again: the server may have been reset since
        yield _Running(outline.collect(dump.chunks(PART_BYTES)), dump.gtids, lambda: moment, anchor, dump)


@contextlib.contextmanager
def _clone(
    catalog: ArchiveCatalog, recorder: CloneRecorder, login: Login, address: Address, *, encrypted: bool
) -> Iterator[_Running]:
    """Start a clone. Its GTIDs lie between those that the server has at its start and at its end."""

    def connect() -> contextlib.closing[DbaSession]:
        return contextlib.closing(DbaSession(login, address, job=Job.RECORD_CLONE))

    def after() -> _Moment:
        with connect() as server:
            moment = _Moment(read_upper_bound(server), _read_clock(server))
            if read_identity(server) != identity or not moment.gtids.covers(before):
                raise OperationError(
                    f"{address} was reset or replaced during the clone", Reason.CHANGED, advice="Try again"
                )
            # Again, because a clone has the state of its end.
            check_donor(server.connection, address, archive_is_encrypted=bool(catalog.keys.newest))
            check_copyable(server, address, by_position=False)
            if not profile.covers(read_profile(server)):
                raise ContentionError(
                    f"the plugins, settings, channels or scheduled events of {address} changed during the clone, so a "
                    "restore could not check its server first",
                    Reason.CHANGED,
                    advice="Try again",
                )
        return moment

    with connect() as server:
        identity = read_identity(server)
        profile = read_profile(server)
        before = read_data_position(server)
    with recorder.recording(identity, profile, encrypted=encrypted) as parts:
        yield _Running(parts, before, after)


@contextlib.contextmanager
def _command(command: str, login: Login, address: Address) -> Iterator[_Running]:
    """Start the user's backup command. Its GTIDs lie between those that the server has before and after it."""

    def now() -> _Moment:
        with contextlib.closing(login.connect(address)) as connection:
            return _Moment(read_data_position(connection), _read_clock(connection))

    if (bash := shutil.which("bash")) is None:
        raise OperationError(
            "--command needs bash in PATH, to notice a failure in any stage of a pipeline", Reason.PROGRAM
        )
    before = now().gtids
    process = subprocess.Popen(
        [bash, "-e", "-o", "pipefail", "-c", command], stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, process_group=0
    )
    with tool_output(process, PART_BYTES) as chunks:
        yield _Running(chunks, before, now)


def _counted(chunks: Iterator[bytes | memoryview], progress: Callable[[int], None]) -> Iterator[bytes | memoryview]:
    """Yield the chunks, and tell `progress` how many bytes they have had so far."""
    total = 0
    for chunk in chunks:
        total += len(chunk)
        progress(total)
        yield chunk
