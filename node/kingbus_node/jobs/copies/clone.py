"""Copies a MySQL server's files to another with the clone plugin. The recipient then restarts."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Final

from kingbus_node.dbserver.dba.databases import SYSTEM_SCHEMAS_SQL
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.position import read_position, reset_gtids
from kingbus_node.dbserver.dba.privileges import Job, missing_privileges
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.dialect import quote
from kingbus_node.dbserver.errors import Disconnected, QueryError, Refused, ServerError
from kingbus_node.dbserver.events import list_events
from kingbus_node.jobs.copies import journal
from kingbus_node.jobs.copies.attach import make_read_only
from kingbus_node.jobs.copies.load import LOAD_LOCK, end_earlier_load
from kingbus_node.jobs.copies.own_extensions import option_unknown_after_clone
from kingbus_node.jobs.copies.plugins import install_plugin, loaded_plugins
from kingbus_node.util.waiting import polling

_PLUGIN: Final = ("clone", "mysql_clone.so")
_SAME: Final = (
    *("version_compile_os", "version_compile_machine", "innodb_page_size", "innodb_data_file_path"),
    *("lower_case_table_names", "character_set_server", "collation_server", "character_set_filesystem"),
)
_ER_NO_SUPERVISOR: Final = 3707  # ER_RESTART_SERVER_FAILED: the copy is complete, and the server shuts down
_CLONE_TIMEOUT: Final = 30 * 86_400.0
_RESTART_WAIT: Final = 900.0  # it includes InnoDB's recovery
_UNSUPERVISED_WAIT: Final = 20.0  # for a container's restart policy, which the server does not know of
_POLL_INTERVAL: Final = 0.2


class CloneFailedError(OperationError):
    """A clone that has left the recipient running, without GTIDs."""


def clone_obstacle(donor: DbaSession, recipient: DbaSession) -> str:
    """Return why the recipient cannot clone the donor, or ''. A missing library shows only when it is installed."""
    return next(_obstacles(donor, recipient), "")


def _obstacles(donor: DbaSession, recipient: DbaSession) -> Iterator[str]:
    if not (donor.dialect.can_clone and recipient.dialect.can_clone):
        yield "the clone plugin needs MySQL 8.0.24 or newer"
    if not recipient.dialect.can_clone_from(donor.dialect):
        yield "the servers have different versions"
    theirs, ours = donor.variables(), recipient.variables()
    for name in _SAME:
        if theirs.get(name) != ours.get(name):
            yield f"the servers differ in {name}"
    if not recipient.can_persist:
        yield f"{recipient.address} would restart without its persisted settings"
    if donor.login.tls.mode.startswith("verify") and not ours.get("clone_ssl_ca"):
        yield f"without clone_ssl_ca, {recipient.address} would not verify the certificate of {donor.address}"
    if not read_position(donor):  # they are what tells a finished clone from a failed one
        yield f"{donor.address} has no GTIDs yet"
    if missing := missing_privileges(donor.grants, donor.dialect, Job.CLONE):
        yield f"{donor.login.user} lacks {', '.join(missing)} on {donor.address}"
    is_held = (theirs["super_read_only"], theirs["event_scheduler"]) == ("ON", "ON")
    if is_held and _PLUGIN[0] not in loaded_plugins(donor) and list_events(donor, "STATUS = 'ENABLED'"):
        yield f"{donor.address} could run its scheduled events while super_read_only is lifted to install the plugin"
    if option := option_unknown_after_clone(recipient, donor):
        yield f"{recipient.address} would not restart, because its options set {option}, which {donor.address} lacks"
    if table := donor.value(
        "SELECT CONCAT_WS('.', TABLE_SCHEMA, TABLE_NAME) FROM information_schema.TABLES WHERE ENGINE NOT IN ('InnoDB', "
        f"'BLACKHOLE') AND TABLE_SCHEMA NOT IN ({SYSTEM_SCHEMAS_SQL}) LIMIT 1"
    ):
        yield f"a clone would lack the rows of {table}, which is not an InnoDB table"


def clone(donor: DbaSession, recipient: DbaSession, command: journal.Command) -> None:
    """Replace the recipient's data, and reconnect its session after the restart, with the donor's login. Raises
    CloneFailedError, OperationError and ServerError.
    """
    donor.take_on(Job.CLONE)
    try:
        for server in (donor, recipient):
            if _PLUGIN[0] not in loaded_plugins(server):
                install_plugin(server, *_PLUGIN)
        reset_gtids(recipient)
        make_read_only(recipient)  # for the restart: the donor's scheduled events must not run
        recipient.run(
            "SET GLOBAL super_read_only = 'OFF'",
            *journal.mark_restart(command),
            f"SET GLOBAL clone_valid_donor_list = {quote(str(donor.address))}",
        )
        recipient.assume({"super_read_only": "OFF"})
        is_supervised = _copy(donor, recipient)
    except (QueryError, Refused) as error:
        raise CloneFailedError(f"{recipient.address} cannot clone {donor.address}: {error}", Reason.LOAD) from error
    recipient.observer.step(f"Wait for {recipient.address} to restart")
    recipient.assume({"super_read_only": "ON", "event_scheduler": "ON"})
    if not is_supervised:
        recipient.observer.note(f"{recipient.address} has no supervisor such as systemd, so it shuts down. Start it.")
    seconds = _RESTART_WAIT if is_supervised else _UNSUPERVISED_WAIT
    recipient.after_changes(lambda: _await_restart(donor, recipient, seconds))


def _copy(donor: DbaSession, recipient: DbaSession) -> bool:
    """Run the clone, and return whether the recipient restarts by itself."""
    login, address = donor.login, donor.address
    password = recipient.secret(login.password.decode(errors="surrogateescape"))
    tls = {"preferred": "", "disabled": " REQUIRE NO SSL"}.get(login.tls.mode, " REQUIRE SSL")
    statement = (
        f"CLONE INSTANCE FROM {quote(login.user)}@{quote(address.host)}:{address.port} "
        f"IDENTIFIED BY {quote(password)}{tls}"
    )

    def show() -> bool:
        recipient.run(statement)
        return True

    return recipient.perform(lambda: _run_clone(recipient, statement), show)


def _run_clone(recipient: DbaSession, statement: str) -> bool:
    # On a connection of its own, which the next run can end if this process is killed.
    cloner = DbaSession(recipient.login, recipient.address, job=Job.FILL)
    with contextlib.closing(cloner), ThreadPoolExecutor(1) as thread:
        cloner.run(f"DO GET_LOCK('{LOAD_LOCK}', 0)")
        copy = thread.submit(cloner.run, statement, timeout=_CLONE_TIMEOUT)
        try:
            while not copy.done():
                recipient.tick(_POLL_INTERVAL)
                sizes = "SELECT SUM(DATA), SUM(ESTIMATE) FROM performance_schema.clone_progress"
                done, total = (int(size or 0) for size in recipient.query(sizes)[0])
                if total:
                    recipient.observer.progress("Cloning", min(done, total), total)
        except ServerError:
            pass  # it is shutting down. The clone's own result tells why
        except BaseException:
            with contextlib.suppress(ServerError):
                end_earlier_load(recipient, recipient.keep_alive)
            raise
        try:
            copy.result()
        except QueryError as error:
            if error.code != _ER_NO_SUPERVISOR:
                raise
            return False
    return True


def _await_restart(donor: DbaSession, recipient: DbaSession, seconds: float) -> None:
    turns = polling(seconds, _POLL_INTERVAL, recipient.observer.check_interrupt)
    with contextlib.suppress(ServerError):
        for _ in turns:
            recipient.value("SELECT 1")
    for _ in turns:
        with contextlib.suppress(Disconnected):
            recipient.reconnect(donor.login)
            recipient.lock()
            return
    raise OperationError(
        f"{recipient.address} has the copy, but has not restarted within {seconds:.0f} s. Start it, and run the same "
        "command again to finish",
        Reason.INTERRUPTED,
    )
