"""Clones a running MySQL server, or a backup of one, with the clone plugin. The recipient then restarts."""

import contextlib
import re
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor, wait
from dataclasses import dataclass
from enum import Enum, auto
from typing import Final

from kingbus_node.archive.backups import Backup, BackupStore
from kingbus_node.archive.format import KeysError, ObjectError
from kingbus_node.archive.patient_bucket import LONG_RETRY_TIMEOUT
from kingbus_node.dbserver.comparison.compare import has_reached
from kingbus_node.dbserver.dba.databases import SYSTEM_SCHEMAS_SQL, prepared_xa
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.dba.position import anonymous_binlog, read_position, reset_gtids
from kingbus_node.dbserver.dba.privileges import Job, missing_privileges
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.dba.settings import change
from kingbus_node.dbserver.dialect import Dialect, quote
from kingbus_node.dbserver.errors import Disconnected, QueryError, Refused, ServerError
from kingbus_node.jobs.copies import journal
from kingbus_node.jobs.copies.attach import make_read_only
from kingbus_node.jobs.copies.blocking import CloneGuard
from kingbus_node.jobs.copies.clone_donor import CloneDonor
from kingbus_node.jobs.copies.donor_profile import DonorProfile, read_profile
from kingbus_node.jobs.copies.fill_options import MAX_BLOCKING_TIME
from kingbus_node.jobs.copies.load import LOAD_LOCK, end_earlier_load
from kingbus_node.jobs.copies.own_accounts import put_back_accounts
from kingbus_node.jobs.copies.own_extensions import install_again, option_unknown_after_clone
from kingbus_node.jobs.copies.own_parts import OwnParts
from kingbus_node.jobs.copies.plugins import CLONE, install_plugin, install_risk, loaded_plugins
from kingbus_node.jobs.copies.report import FillReport
from kingbus_node.jobs.copies.stored_clone import read_donor
from kingbus_node.source.abandoned import with_abandoned
from kingbus_node.store.behaviour import ServerSetup
from kingbus_node.store.state import LogState
from kingbus_node.util.addresses import Address
from kingbus_node.util.problems import Message, Problem, Text
from kingbus_node.util.suggestions import suggest
from kingbus_node.util.waiting import polling

_FOR_PLAYBACK: Final = {
    "clone_max_concurrency": "1",
    "clone_enable_compression": "OFF",
    "clone_ssl_ca": "",  # this command's certificate is self-signed
    "net_read_timeout": str(2 * int(LONG_RETRY_TIMEOUT)),  # for an outage of the store
    "max_allowed_packet": str(1 << 30),
}
_PROGRESS: Final = (
    "SELECT SUM(DATA), SUM(ESTIMATE), COALESCE(SUM(STAGE = 'PAGE COPY' AND STATE = 'In Progress'), 1) "
    "FROM performance_schema.clone_progress"
)
"""The bytes copied, all bytes, and whether pages may be being copied. Without performance_schema, there are no rows."""
_ACCESS_DENIED: Final = re.compile(r"Connect failed: 1045\b")  # the recipient has a donor's error code only as text
_ER_NO_SUPERVISOR: Final = 3707  # ER_RESTART_SERVER_FAILED: the copy is complete, and the server shuts down
_CLONE_TIMEOUT: Final = 30 * 86_400.0
_RESTART_WAIT: Final = 900.0  # it includes InnoDB's recovery, and a kubelet's back-off of up to five minutes
_UNSUPERVISED_WAIT: Final = 20.0  # for a container's restart policy, which the server does not know of
_EVENT_MARGIN: Final = 86_400.0  # seconds that a clone is assumed to take at most
_POLL_INTERVAL: Final = 0.2
_RESTART_POLL_INTERVAL: Final = 0.05


class _Restart(Enum):
    """The ways in which a recipient comes back after a clone."""

    BY_ITSELF = auto()  # under a supervisor that MySQL knows of, such as mysqld_safe
    FROM_OUTSIDE = auto()  # it only shuts down


class CloneFailedError(OperationError):
    """A clone that the recipient has refused or given up. It still runs, but may have lost its data and journal."""


@dataclass(frozen=True, slots=True)
class StoredClone:
    """A backup to clone. `login` is one of the accounts in it, which are the recipient's after the restart."""

    store: BackupStore
    backup: Backup
    login: Login

    @property
    def name(self) -> str:
        return self.backup.id

    @property
    def size(self) -> int:
        return self.backup.bytes

    def setup(self) -> ServerSetup | None:
        return self.store.read_setup(self.backup.id)

    @property
    def taken(self) -> float:
        return self.backup.finished


def clone_obstacle(donor: DbaSession | StoredClone, recipient: DbaSession) -> Text:
    """Return why the recipient cannot clone the donor, or ''. Raises ServerError and StoreError.

    This does not check that the recipient has the libraries of the donor's plugins. CLONE INSTANCE checks that itself,
    before it drops any data.
    """
    dialect = Dialect.of(donor.backup.server_version) if isinstance(donor, StoredClone) else donor.dialect
    if not (dialect.can_clone and recipient.dialect.can_clone):
        return "the clone plugin needs MySQL 8.0.24 or newer"
    if not recipient.dialect.can_clone_from(dialect):
        return f"the servers have different versions, {dialect.version_text} and {recipient.dialect.version_text}"
    if isinstance(donor, StoredClone):
        return next(_stored_obstacles(donor, recipient), "")
    return next(_live_obstacles(donor, recipient), "")


def _differences(profile: DonorProfile, donor: object, recipient: DbaSession) -> Iterator[str]:
    """Yield the differences in settings and plugins that rule out a clone. `donor` is only its name for messages."""
    ours = recipient.variables()
    for name, value in profile.settings.items():
        if value != ours.get(name):
            yield f"the servers differ in {name}, which is {value} on {donor}"
    if option := option_unknown_after_clone(recipient, profile.extensions, profile.variables):
        yield f"{recipient.address} would not restart, because its options set {option}, which {donor} lacks"


def _stored_obstacles(stored: StoredClone, recipient: DbaSession) -> Iterator[Text]:
    """Yield the reasons why the recipient cannot clone a backup. Each is checked only when it is asked for."""
    facts = read_donor(stored.store, stored.backup)
    name = recipient.address
    profile = facts.profile
    yield from _differences(profile, stored.backup.server, recipient)
    # `at_least` are the GTIDs that the donor had when the backup began.
    if not stored.backup.at_least:
        yield "it has no GTIDs, which tell a finished clone from a failed one"
    if missing := facts.collations - {str(row[0]) for row in recipient.query("SHOW COLLATION")}:
        yield f"{name} lacks the collation {min(missing)}"
    if facts.encrypted and not _has_keyring(recipient):
        yield f"it has encrypted tablespaces, and {name} has no keyring, or no performance_schema that shows it"
    if not any(account.may_accept(stored.login) for account in profile.administrators):
        yield (
            f"{name} would restart with the source's accounts, which have no administrator {stored.login.user} with "
            "this password. Give --source-defaults-file a login that the source had at the time of the backup"
        )
    yield from _restart_obstacles(profile, recipient)
    if risk := install_risk(recipient, CLONE):
        yield risk.message


def _restart_obstacles(profile: DonorProfile, recipient: DbaSession) -> Iterator[str]:
    """Yield the ways in which the recipient could change the copied data by itself as soon as it has restarted."""
    name = recipient.address
    # A server starts its scheduler just before it applies the persisted super_read_only, so an overdue event runs.
    is_due = profile.event_ends is not None and profile.event_ends < time.time() + _EVENT_MARGIN
    # A server that ignores persisted settings restarts without that super_read_only, and then any event may run.
    may_run = is_due or (profile.has_events and not recipient.can_persist)
    if may_run and _start_value(recipient, "event_scheduler") not in ("OFF", "DISABLED"):
        yield f"{name} could run scheduled events when it restarts. Start it with --event-scheduler=OFF"
    if profile.has_channels and not recipient.can_persist and _start_value(recipient, "skip_replica_start") != "ON":
        yield f"{name} ignores persisted settings, so it would restart as a replica. Start it with --skip-replica-start"


def _has_keyring(server: DbaSession) -> bool:
    return bool(
        server.query(
            "SELECT 1 FROM information_schema.PLUGINS WHERE PLUGIN_TYPE = 'KEYRING' AND PLUGIN_STATUS = 'ACTIVE' UNION "
            "SELECT 1 FROM performance_schema.keyring_component_status "
            "WHERE STATUS_KEY = 'Component_status' AND STATUS_VALUE = 'Active'"
        )
    )


def _start_value(server: DbaSession, name: str) -> str:
    """Return the value that the server's options give a variable, or '' if SET has changed it or that is unknown."""
    variables = server.variables()
    source = server.value(
        "SELECT VARIABLE_SOURCE FROM performance_schema.variables_info "
        f"WHERE VARIABLE_NAME = {quote(variables.own_name(name))}"
    )
    return "" if source in ("", "DYNAMIC", "PERSISTED") else variables[name]


def _live_obstacles(donor: DbaSession, recipient: DbaSession) -> Iterator[str]:
    """Yield the reasons why the recipient cannot clone a running server. Each is checked only when it is asked for."""
    if missing := missing_privileges(donor.grants, donor.dialect, Job.CLONE):
        yield f"{donor.login.user} lacks {', '.join(missing)} on {donor.address}"
    profile = read_profile(donor)
    theirs = donor.variables()
    ours = recipient.variables()
    yield from _differences(profile, donor.address, recipient)
    if not recipient.can_persist:
        yield f"{recipient.address} would restart without its persisted settings"
    if donor.login.tls.mode.startswith("verify") and not ours.get("clone_ssl_ca"):
        yield f"without clone_ssl_ca, {recipient.address} would not verify the certificate of {donor.address}"
    if not read_position(donor):  # they are what tells a finished clone from a failed one
        yield f"{donor.address} has no GTIDs yet"
    # The donor's scheduler is on, and only super_read_only keeps its events from running.
    has_suspended_events = (theirs["super_read_only"], theirs["event_scheduler"]) == ("ON", "ON")
    if has_suspended_events and CLONE.name not in loaded_plugins(donor) and profile.has_events:
        yield f"{donor.address} could run its scheduled events while super_read_only is lifted to install the plugin"
    if table := donor.value(
        "SELECT CONCAT_WS('.', TABLE_SCHEMA, TABLE_NAME) FROM information_schema.TABLES WHERE ENGINE NOT IN ('InnoDB', "
        f"'BLACKHOLE') AND TABLE_SCHEMA NOT IN ({SYSTEM_SCHEMAS_SQL}) LIMIT 1"
    ):
        yield f"a clone would lack the rows of {table}, which is not an InnoDB table"


def clone(
    donor: DbaSession | StoredClone,
    recipient: DbaSession,
    command: journal.Command,
    listen: Address | None = None,
    note: str = "",
    max_blocking_time: float = MAX_BLOCKING_TIME,
) -> None:
    """Replace the recipient's data, and reconnect its session after the restart, with the donor's login.

    A backup is served at `listen`, and the caller must then check its copy with `bounds_problem`. The clone deletes the
    journal, so a persisted setting records the `command` across the restart. For a backup, it also records the `note`
    of a restore, or else the backup's id.

    Raises CloneFailedError, OperationError, ServerError, StoreError and OSError.
    """
    try:
        if isinstance(donor, StoredClone):
            mark = journal.mark_restart(command, note or donor.name)
            restart = _copy_stored(donor, recipient, mark, listen)
        else:
            mark = journal.mark_restart(command)
            restart = _copy_live(donor, recipient, mark, max_blocking_time)
    except (QueryError, Refused) as error:
        # The recipient or a running donor has failed a statement, such as CLONE INSTANCE itself.
        name = f"backup {donor.name}" if isinstance(donor, StoredClone) else donor.address
        raise CloneFailedError(f"{recipient.address} cannot clone {name}", Reason.LOAD, cause=error) from error
    recipient.observer.step(f"Wait for {recipient.address} to restart")
    recipient.assume({"super_read_only": "ON", "event_scheduler": "ON"})
    if restart is _Restart.FROM_OUTSIDE:
        recipient.observer.note(f"{recipient.address} shuts down. Start it, unless Kubernetes or systemd does.")
    seconds = _RESTART_WAIT if restart is _Restart.BY_ITSELF or isinstance(donor, StoredClone) else _UNSUPERVISED_WAIT
    recipient.after_changes(lambda: _await_restart(donor.login, recipient, seconds))


def bounds_problem(backup: Backup, recipient: DbaSession, log: LogState) -> Problem | None:
    """Return why a restarted recipient is not just a clone of the backup, if it is not. Raises ServerError."""
    position = read_position(recipient)
    name = recipient.address
    # `at_least` and `at_most` are the donor's GTIDs when the backup began and when it ended.
    if not has_reached(position, backup.at_least):
        summary = f"{name} has restarted without the data of backup {backup.id}"
        return Problem(Reason.LOAD, summary, advice="See its error log")
    # A client has written since the restart, with a GTID or without. The GTIDs that a forced source switch has
    # abandoned do not count, because Kingbus itself adds them to a copy.
    if not has_reached(with_abandoned(backup.at_most, log), position) or anonymous_binlog(recipient):
        summary = f"{name} has transactions that backup {backup.id} lacks"
        return Problem(Reason.LOAD, summary, advice="Keep all clients away from it")
    return None


def stored_report(backup_id: str) -> FillReport:
    """Return the report on a backup's clone that has passed `bounds_problem`."""
    remark = "The clone itself has no fingerprints, so it was checked by its checksums and GTIDs, not by its rows."
    return FillReport(origin=backup_id, remarks=[remark])


def put_back(recipient: DbaSession, own: OwnParts | None, report: FillReport) -> None:
    """Give a clone back its `own` parts, if they are known, and name them in the `report`. Raises ServerError."""
    # `own` is None if an earlier run has made the clone, which deleted the journal that had those parts.
    if own is not None:
        report.kept_extensions = recipient.after_changes(lambda: install_again(recipient, own.extensions)) or []
        kept = recipient.after_changes(lambda: put_back_accounts(recipient, own.accounts)) or []
        report.kept_accounts = list(map(str, kept))


def _copy_live(donor: DbaSession, recipient: DbaSession, mark: Sequence[str], max_blocking_time: float) -> _Restart:
    """Clone a running server. `mark` is from `mark_restart`."""
    donor.take_on(Job.CLONE)
    install_plugin(donor, CLONE)
    install_plugin(recipient, CLONE)
    login = donor.login
    _prepare(recipient, mark)
    password = login.password.decode(errors="surrogateescape")
    guard = CloneGuard(donor, donor.address, max_blocking_time)
    return _copy(recipient, donor.address, login.user, password, login.tls.mode, guard)


def _copy_stored(stored: StoredClone, recipient: DbaSession, mark: Sequence[str], listen: Address | None) -> _Restart:
    """Clone a backup, with this process as the donor."""

    def play() -> _Restart:
        with CloneDonor(stored.store, stored.backup, listen, recipient.connection.local_host) as donor:
            _try_connection(recipient, donor)
            _prepare(recipient, mark)
            try:
                return _copy(recipient, donor.address, donor.user, donor.password, "required")
            except QueryError, Refused:
                # If this process has ended the clone, as for a damaged backup, its own error says more.
                donor.check()
                raise

    def show() -> _Restart:
        _prepare(recipient, mark)
        recipient.observer.note(f"Here the server runs CLONE INSTANCE, and this command sends it backup {stored.name}.")
        return _Restart.BY_ITSELF

    install_plugin(recipient, CLONE)
    originals = {name: value for name, value in recipient.variables().items() if name in _FOR_PLAYBACK}
    change(recipient, _FOR_PLAYBACK)
    try:
        return recipient.perform(play, show)
    except BaseException as error:
        with contextlib.suppress(ServerError):  # after a success, the restart does this
            change(recipient, originals)
        if isinstance(error, ObjectError) and not isinstance(error, KeysError):
            raise damaged_backup(error) from error
        raise


def damaged_backup(error: ObjectError) -> OperationError:
    """Return the error for damage that only reading finds, so that the next run would choose the same backup."""
    advice = Message("Run this again with --backup and the id of an older one from ", suggest("backup list"))
    return OperationError(Message(error), Reason.BACKUP, advice=advice)


def _try_connection(recipient: DbaSession, donor: CloneDonor) -> None:
    """Make the recipient connect with a wrong password, so that a firewall shows while it still has its GTIDs."""
    try:
        _copy(recipient, donor.address, donor.user, "connection test", "required")
    except QueryError as error:
        # "Access denied" is the expected answer, and proves that the recipient has reached this process.
        if not _ACCESS_DENIED.search(error.whole_text):
            raise CloneFailedError(
                f"{recipient.address} cannot clone from this command at {donor.address}",
                Reason.REPLICATION,
                cause=error,
                advice="If it cannot reach that address, name another with --listen, and open its port in firewalls "
                "and NetworkPolicies",
            ) from error


def _prepare(recipient: DbaSession, mark: Sequence[str]) -> None:
    """Delete the recipient's GTIDs, and keep it from running the donor's channels and events after the restart."""
    for xid in prepared_xa(recipient):  # its locks would keep the clone from dropping the tables
        recipient.run(f"XA ROLLBACK {xid}")
    reset_gtids(recipient)
    # Only a backup is cloned into a server that ignores persisted settings, and `_restart_obstacles` has checked that.
    if recipient.can_persist:
        recipient.run(*mark)  # first, because its note may say how to undo the rest
        make_read_only(recipient)
    recipient.run("SET GLOBAL super_read_only = 'OFF'")
    recipient.assume({"super_read_only": "OFF"})


def _copy(
    recipient: DbaSession, donor: Address, user: str, password: str, tls_mode: str, guard: CloneGuard | None = None
) -> _Restart:
    """Run the clone, or in a dry run, show its statements."""
    tls = {"preferred": "", "disabled": " REQUIRE NO SSL"}.get(tls_mode, " REQUIRE SSL")
    statement = (
        f"CLONE INSTANCE FROM {quote(user)}@{quote(donor.host)}:{donor.port} "
        f"IDENTIFIED BY {quote(recipient.secret(password))}{tls}"
    )

    def show() -> _Restart:
        recipient.run(statement)
        return _Restart.BY_ITSELF

    recipient.run(f"SET GLOBAL clone_valid_donor_list = {quote(str(donor))}")
    return recipient.perform(lambda: _run_clone(recipient, statement, guard), show)


def _run_clone(recipient: DbaSession, statement: str, guard: CloneGuard | None) -> _Restart:
    """Run CLONE INSTANCE, and show its progress.

    It runs on a connection of its own, which the next run can end if this process is killed.
    """
    cloner = DbaSession(recipient.login, recipient.address, job=Job.FILL)
    with contextlib.closing(cloner), ThreadPoolExecutor(1) as thread:
        cloner.run(f"DO GET_LOCK('{LOAD_LOCK}', 10)")  # the connection test may not have freed it yet
        copy = thread.submit(cloner.run, statement, timeout=_CLONE_TIMEOUT)
        try:
            while not wait([copy], _POLL_INTERVAL).done:
                recipient.tick()
                done, total, copies_pages = (int(number or 0) for number in recipient.query(_PROGRESS)[0])
                if guard is not None:
                    with contextlib.suppress(ServerError):  # the clone itself reports a lost donor
                        guard.check(copies_pages=bool(copies_pages))
                if total:  # 0 until the server has estimated the size, and without performance_schema
                    recipient.observer.progress("Cloning", min(done, total), total)
        except ServerError:
            pass  # it is shutting down. The clone's own result tells why
        except BaseException:
            # Ctrl-C or the guard has ended the wait. The server would go on cloning, so kill that connection.
            with contextlib.suppress(ServerError):
                end_earlier_load(recipient, recipient.keep_alive)
            raise
        try:
            copy.result()
        except QueryError as error:
            if error.code != _ER_NO_SUPERVISOR:
                raise
            return _Restart.FROM_OUTSIDE
    return _Restart.BY_ITSELF


def _await_restart(login: Login, recipient: DbaSession, seconds: float) -> None:
    """Wait until the recipient has gone down and is up again. Then log in with `login`, and lock it again."""
    turns = polling(seconds, _RESTART_POLL_INTERVAL, recipient.observer.check_interrupt)  # one limit for both waits
    with contextlib.suppress(ServerError):  # it has gone down
        for _ in turns:
            recipient.value("SELECT 1")
    for _ in turns:
        try:
            recipient.reconnect(login)
        except Disconnected:
            continue
        except (Refused, OperationError) as error:
            # The server is up, but the copied accounts refuse the login, or lack a privilege.
            raise OperationError(
                f"{recipient.address} has restarted with the copy and its accounts",
                Reason.PRIVILEGES,
                cause=error,
                advice="To finish, run the same command again, and give --source-defaults-file the login of one of "
                "the source's administrators",
            ) from error
        recipient.lock()
        return
    raise OperationError(
        f"{recipient.address} has the copy, but has not restarted within {seconds:.0f} s",
        Reason.INTERRUPTED,
        advice="Start it, and run the same command again to finish",
    )
