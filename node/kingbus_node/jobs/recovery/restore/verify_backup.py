"""Carries out ``backup verify``: a restore into a spare server, which must then equal the next backup."""

import contextlib
import time
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Final

from kingbus_node.archive.backups import BackupStore, new_backup_id, part_names
from kingbus_node.archive.format import KeysError, ObjectError
from kingbus_node.archive.usable_backups import BackupState, ListedBackup
from kingbus_node.archive.verification_records import VerificationOutcome, VerificationRecord
from kingbus_node.config.schema import ServeSettings
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.grant_tables import activate_accounts
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.dba.observer import Observer
from kingbus_node.dbserver.dba.privileges import Job
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.errors import QueryError, Refused
from kingbus_node.dbserver.fingerprints.model import Kind, ObjectName
from kingbus_node.dbserver.fingerprints.snapshot import Snapshot
from kingbus_node.dbserver.fingerprints.take import take_fingerprints
from kingbus_node.dbserver.provider_objects import is_provider_account
from kingbus_node.jobs.context import JobContext
from kingbus_node.jobs.copies.clone import CloneFailedError
from kingbus_node.jobs.copies.journal import Command
from kingbus_node.jobs.copies.logins import log_in
from kingbus_node.jobs.copies.own_accounts import LOCAL_HOSTS, put_back_accounts
from kingbus_node.jobs.copies.own_parts import OwnParts
from kingbus_node.jobs.copies.proof import compare_load
from kingbus_node.jobs.copies.report import CopyDiffersError, FillReport, Proof, summarize
from kingbus_node.jobs.recovery.restore.backup_chain import BackupChain, await_backups, choose_chain
from kingbus_node.jobs.recovery.restore.into import RestoreInto
from kingbus_node.jobs.recovery.restore.plan import RestorePlan, RestoreRequest
from kingbus_node.jobs.recovery.restore.served_log import Restore
from kingbus_node.jobs.recovery.restore.workspace import upload_wait, workspace
from kingbus_node.store.errors import StoreError
from kingbus_node.util.addresses import Address
from kingbus_node.util.problems import Message, Text
from kingbus_node.util.server_text import without_keys
from kingbus_node.util.startup import free_large_buffers
from kingbus_node.util.suggestions import shell_words

_UNLOADABLE: Final = (Reason.LOAD, Reason.BACKUP, Reason.DIFFERS)
_NO_RESULT: Final = (Reason.INTERRUPTED, Reason.NOT_EMPTY)  # no fault of the backup
_BROKEN: Final = (BackupState.DAMAGED, BackupState.DIVERGED, BackupState.NO_BINLOGS)
_READERS: Final = 4  # connections
_SHOWN: Final = 3  # differences in a record, which status shows


@dataclass(frozen=True, slots=True)
class VerifyRequest:
    """Holds the options of ``backup verify``. `server` is the spare, whose data is deleted."""

    server: Address
    backup: str | None = None  # to load; None lets `choose_chain` choose
    connections: int = 0
    listen: Address | None = None
    cache_dir: Path | None = None
    source_defaults_file: Path | None = None


@dataclass(slots=True)
class VerificationResult:
    """Holds the outcome of a verification, and the details that its stored `record` lacks."""

    record: VerificationRecord
    report: FillReport  # of the last comparison
    notes: list[Text] = field(default_factory=list)
    not_recorded: Text = ""  # why the archive does not have the `record`


def verify_backup(
    context: JobContext, request: VerifyRequest, show_plan: Callable[[BackupChain, RestorePlan], None]
) -> VerificationResult | None:
    """Verify a backup on a spare server. Nothing changes before `show_plan`, and a dry run then returns None. Raises
    OperationError, ConfigError, StoreError and OSError.
    """
    free_large_buffers()  # several threads download parts of the backup, and then others the binlogs
    config = context.archive_config
    observer = context.observer
    logins = [context.login]
    if request.source_defaults_file is not None:
        logins.append(Login.read(request.source_defaults_file))
    with workspace("verify", request.cache_dir, request.server, request.listen) as directory:
        catalog = context.open_archive()
        listed = await_backups(catalog, upload_wait(config.archive), observer.check_interrupt, request.backup)
        open_restore = partial(Restore, catalog, directory / "binlogs", config.archive.cache)
        chain = choose_chain(catalog, listed, request.backup, open_restore)
        with (
            contextlib.closing(chain.restore),
            contextlib.closing(log_in(logins, request.server, observer, "--defaults-file", Job.FILL)) as session,
        ):
            if request.backup is None:
                _check_newer_backups(listed, chain, observer)
            verifier = _Verifier(chain, session, context.cluster.managed_servers(), logins[-1], request.connections)
            show_plan(chain, verifier.plan)
            return None if context.dry_run else verifier.run(config.serve, request.listen, directory)


def _check_newer_backups(listed: Sequence[ListedBackup], chain: BackupChain, observer: Observer) -> None:
    """Refuse to verify an older backup in place of a newer one that is damaged, or that no binlogs continue."""
    for item in listed:
        if item.id <= chain.last.id or not item.problem:
            continue
        if item.state in _BROKEN:
            advice = f"Take a new backup. To verify the older one, add --backup {shell_words(chain.first.id)}"
            raise OperationError(f"backup {item.id} is unusable", Reason.BACKUP, cause=item.problem, advice=advice)
        observer.note(Message(f"The newer backup {item.id} is left out: ", item.problem, "."))


class _Verifier:
    """Verifies one chain on one server. Methods raise OperationError, ServerError, StoreError and OSError."""

    def __init__(
        self,
        chain: BackupChain,
        session: DbaSession,
        managed: Collection[Address],
        source_login: Login,
        connections: int,
    ) -> None:
        """Check the server as a restore does, and refuse it if it is one of the cluster's own, `managed`."""
        self._chain = chain
        self._session = session
        self._store = BackupStore(chain.restore.catalog.bucket, chain.restore.catalog.keys)
        self._into = RestoreInto(chain.restore, session)
        self._report = FillReport(origin=chain.first.id)
        self._is_loaded = False  # once it is true, a failure no longer marks the first backup as unloadable
        self._tables_read = 0  # without a comparison
        self.plan = self._into.plan(
            RestoreRequest(
                chain.first.id,
                managed=managed,
                spare=True,
                connections=connections,
                source_login=source_login,
                also_reads=[*part_names(chain.last, ranges=())],
            )
        )

    def run(self, serve: ServeSettings, listen: Address | None, directory: Path) -> VerificationResult:
        """Verify the chain, and record the result in the archive, if the account may write there. A failure of the
        backups or the binlogs is a result. An interruption or a lost server is raised, and is not recorded.
        """
        notes: list[Text] = []
        problem = ""
        try:
            notes = self._into.run(self.plan, serve, listen, directory, self._compare_at_target)
            # Nothing was compared if the backup has no fingerprints, as a clone has none.
            is_equal = self._report.proof is Proof.EQUAL
            outcome = VerificationOutcome.VERIFIED if is_equal else VerificationOutcome.NOT_COMPARED
        except OperationError as error:
            # A clone that the spare server has refused says nothing about the backup either.
            if error.reason in _NO_RESULT or isinstance(error, CloneFailedError):
                raise
            outcome = self._take_failure(error)
            problem = self._describe(error)
        result = VerificationResult(self._record(outcome, problem), self._report, notes)
        try:
            self._store.add_verification(result.record)
        except (StoreError, OSError) as error:
            # The account may be allowed only to read the archive.
            result.not_recorded = Message(error)
        return result

    def _take_failure(self, error: OperationError) -> VerificationOutcome:
        """Return the outcome for a failed restore or comparison, and put its differences into the report."""
        # Ctrl-C and the loss of the server make the client fail too. These two lines raise in those cases.
        self._session.observer.check_interrupt()
        self._session.value("SELECT 1")
        if error.reason is Reason.REPLICATION:
            # The replay has stopped part way, and may have changed the account that the next run logs in with.
            with contextlib.suppress(QueryError, Refused):  # the server is read-only again
                self._keep_login()
        if isinstance(error, CopyDiffersError):
            self._report.proof = Proof.DIFFERS
            self._report.differences = error.differences
        # Only a failure of the load itself marks the first backup as one that restores should avoid.
        if not self._is_loaded and error.reason in _UNLOADABLE:
            return VerificationOutcome.UNLOADABLE
        return VerificationOutcome.FAILED

    def _compare_at_target(self) -> None:
        """Compare the restored server with the last backup's fingerprints, or without any, read all its tables."""
        session = self._session
        last = self._chain.last
        self._report = FillReport.read(session)
        self._is_loaded = True
        kept = [*self._report.kept_accounts, *self._keep_login()]
        if not last.has_fingerprints:
            self._read_tables()
        if self._chain.is_single:  # the restore has compared it after the load, if that is possible
            return
        self._report = FillReport(origin=last.id, kept_accounts=kept)
        try:
            expected = self._store.read_fingerprints(last)
        except KeysError:  # the key is missing here, which is no fault of the backup
            raise
        except ObjectError as error:
            raise OperationError(
                f"cannot read the fingerprints of backup {last.id}", Reason.BACKUP, cause=error
            ) from error
        if expected is not None:
            session.observer.step(f"Compare {session.address} with {last.id}")
            # Backups of two different servers may differ in their local accounts.
            scope = _is_logged if last.server == self._chain.first.server else _is_shared
            compare_load(session, self._report, expected, accept_differences=False, scope=scope)

    def _read_tables(self) -> None:
        """Read every row, as a comparison would. The server checks each page that it reads."""
        session = self._session

        def tick(done: int, total: int) -> None:
            session.observer.progress("Reading", done, total, "tables")
            session.keep_alive()

        session.observer.step(f"Read every table of {session.address}")
        try:
            with Snapshot(partial(session.login.connect, session.address), connections=_READERS, tick=tick) as snapshot:
                snapshot.begin()
                self._tables_read = len(take_fingerprints(snapshot, lambda name: name.kind is Kind.TABLE).objects)
        except (QueryError, Refused) as error:
            # Unreadable tables count as a failure to load the backup.
            self._is_loaded = False
            raise OperationError(f"cannot read the tables of {session.address}", Reason.LOAD, cause=error) from error

    def _keep_login(self) -> list[str]:
        """Undo what the replay has done to the server's own accounts, such as the one that the next run logs in with.
        Return the names of those that it had changed.
        """
        own = OwnParts.remember(self._session, Command.RESTORE, (), keep_login=True)
        if changed := put_back_accounts(self._session, own.accounts):
            activate_accounts(self._session)
        return list(map(str, changed))

    def _describe(self, error: OperationError) -> str:
        """Return the text of a failure for the stored record. For differences, that is a summary without advice."""
        if not isinstance(error, CopyDiffersError):
            return str(error)
        tables = [without_keys(one) for one in error.differences]  # status shows the record
        return f"after the {'replay' if self._is_loaded else 'load'}, {summarize(tables, _SHOWN)}"

    def _record(self, outcome: VerificationOutcome, problem: str) -> VerificationRecord:
        """Return the record for the archive. A backup that could not be loaded says nothing about the later one."""
        now = time.time()
        chain = self._chain
        return VerificationRecord(
            id=new_backup_id(now),
            backup=chain.first.id,
            compared_with=chain.first.id if outcome is VerificationOutcome.UNLOADABLE else chain.last.id,
            outcome=outcome,
            finished=now,
            server=str(self._session.address),
            archive=chain.restore.catalog.parts[-1].name,
            problem=problem,
            tables_read=self._tables_read or self._report.tables,
        )


def _is_logged(name: ObjectName) -> bool:
    """Return whether the binlog has the changes of an object. A provider changes its own accounts outside it."""
    return not (name.kind is Kind.ACCOUNT and is_provider_account(name.name))


def _is_shared(name: ObjectName) -> bool:
    """Return whether two servers of a cluster must agree on an object. Each machine has local accounts of its own."""
    return _is_logged(name) and not (name.kind is Kind.ACCOUNT and name.host in LOCAL_HOSTS)
