"""``kingbus source restore-accounts``: repairs the servers after a dump has replaced the database ``mysql``.

It needs no node, because the nodes may be locked out. Each server is changed by itself, outside its binlog, as
``source prepare`` does. The servers can have different administrators by then: one that has restarted has the dump's,
while a MySQL candidate stops applying the dump before it reaches mysql.user.
"""

import contextlib
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from kingbus_node.api.connection import AdminError
from kingbus_node.config.schema import SourceSettings
from kingbus_node.dbserver.dba.credentials import allowing_hashes
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.grant_tables import activate_accounts
from kingbus_node.dbserver.dba.login import Login, UnknownLogin
from kingbus_node.dbserver.dba.privileges import Job
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.dba.settings import run_while_read_only, without_super_read_only
from kingbus_node.dbserver.dialect import quote
from kingbus_node.dbserver.errors import Disconnected, Refused
from kingbus_node.dbserver.facts.access import read_access
from kingbus_node.dbserver.facts.credentials import read_credentials
from kingbus_node.dbserver.facts.stored_accounts import SOCKET_PLUGINS, is_in_effect, is_stored, read_unstored_accounts
from kingbus_node.dbserver.managed.base import node_passwords
from kingbus_node.dbserver.managed.lost_accounts import read_lost_accounts
from kingbus_node.dbserver.managed.variable_origins import read_origins
from kingbus_node.dbserver.standby_accounts import STANDBY_HOST
from kingbus_node.jobs.changes.node_accounts import set_up_node_accounts
from kingbus_node.jobs.changes.prepare.accounts import check_may_grant
from kingbus_node.jobs.changes.prepare.sessions import naming
from kingbus_node.jobs.context import JobContext
from kingbus_node.jobs.copies.logins import node_account_host
from kingbus_node.jobs.copies.plugins import semi_sync_plugin, settle_semi_sync
from kingbus_node.util.addresses import Address
from kingbus_node.util.problems import Message, Text
from kingbus_node.util.suggestions import mention
from kingbus_node.util.waiting import polling
from kingbus_node.wire.auth import Plugin, native_hash

_LEADER_WAIT: Final = 60.0  # seconds. The leader tries a refused login only now and then
_OPENING_WAIT: Final = 5.0  # seconds in which it opens a source by itself, if that was drained before its restart
_POLL_INTERVAL: Final = 0.5
_DRAIN_TIMEOUT: Final = 90.0
_USE_FALLBACK: Final = (
    "Put the user and password of an administrator from the dump into the [client] group of a file, and run this "
    "command again with --fallback-defaults-file FILE"
)


@dataclass(frozen=True, slots=True)
class RestoreAccountsRequest:
    """:ivar fallback_file: the option file with the login for a server that refuses the DBA's
    :ivar login_hosts: the host parts of the DBA's accounts. By default, that of the account that the command logs in as
    """

    fallback_file: Path | None = None
    login_hosts: Sequence[str] = ()


@dataclass(frozen=True, slots=True)
class RestoreAccountsResult:
    """:ivar servers: those that have the accounts now
    :ivar work_left: a sentence for each server at which the command could not log in
    """

    servers: Sequence[Address]
    work_left: Sequence[Text]


def restore_accounts(context: JobContext, request: RestoreAccountsRequest) -> RestoreAccountsResult:
    """Give the source and the candidates the nodes' accounts and the DBA's own. Raises OperationError."""
    fallback = None if request.fallback_file is None else Login.read(request.fallback_file)
    with context.cluster.settings() as files, contextlib.ExitStack() as stack:
        if not files.exists:
            raise OperationError(
                f"{files.directory} has no cluster", Reason.CONFIGURATION, advice="Run `. cluster/env`, or give --to"
            )
        settings = files.config.source
        if settings.failover.mode == "off":
            advice = Message("Run FLUSH PRIVILEGES on the source, and then ", mention("source prepare"))
            raise OperationError("this command is for a cluster with failover", Reason.CONFIGURATION, advice=advice)
        repairs = []
        work_left: list[Text] = []
        for address in settings.servers:
            try:
                session = stack.enter_context(contextlib.closing(_log_in(context, address, fallback)))
            except UnknownLogin as error:
                work_left.append(f"{address}: {error.refusal}. {_USE_FALLBACK}.")
            except (Disconnected, Refused) as error:
                work_left.append(Message(error, f". Run this command again when {address} admits you."))
            else:
                with naming(address):
                    repairs.append(_Repair(session, settings, context.login, request.login_hosts))
        if not repairs:
            raise OperationError(Message.join("\n", work_left), Reason.LOGIN)
        _confirm(context, repairs)
        if any(repair.has_standby_accounts for repair in repairs):
            node_host = STANDBY_HOST
        else:  # after a restart, no server may show any more that the accounts were a standby's
            node_host = node_account_host(context.client, settings)
        for repair in repairs:
            with naming(repair.session.address):
                repair.run(node_host)
        if not context.dry_run:
            _open_source(context, [str(repair.session.address) for repair in repairs if repair.has_started_fenced])
        return RestoreAccountsResult([repair.session.address for repair in repairs], work_left)


def _open_source(context: JobContext, started_fenced: Sequence[str]) -> None:
    """Have the leader open the source, if it is among the servers that were fenced only because they had restarted.

    The repair has lifted super_read_only, so the leader takes that fence for an administrator's and leaves it. The end
    of a drain tells it that the fence is its own.
    """
    if not started_fenced:
        return
    context.observer.step("Wait for the leader to log in to the source")
    fenced_since = None
    for waited in polling(_LEADER_WAIT, _POLL_INTERVAL, context.observer.check_interrupt):
        try:
            primary = context.client.primary()
        except AdminError:
            continue
        if primary.open or primary.server not in started_fenced:
            return
        if primary.open is None:
            continue
        fenced_since = waited if fenced_since is None else fenced_since
        if waited - fenced_since >= _OPENING_WAIT:
            context.observer.step(f"Let the cluster open the source {primary.server}")
            context.client.drain(primary.server, _DRAIN_TIMEOUT)
            context.client.drain(primary.server, _DRAIN_TIMEOUT, undo=True)
            return


def _has_started_fenced(session: DbaSession) -> bool:
    """Return whether a MySQL is fenced, and nobody has changed its access mode since it started."""
    if not session.dialect.has_set_persist or not read_access(session).is_fenced:
        return False
    return not read_origins(session).mode_changed


def _log_in(context: JobContext, address: Address, fallback: Login | None) -> DbaSession:
    try:
        return DbaSession(context.login, address, context.observer, job=Job.PREPARE)
    except Refused, OperationError:  # the account is unknown, or has lost its privileges
        if fallback is None:
            raise
        return DbaSession(fallback, address, context.observer, job=Job.PREPARE)


def _confirm(context: JobContext, repairs: Sequence[_Repair]) -> None:
    """Ask before accounts stop working that the server still has in memory, such as the application's."""
    if ending := sorted({account for repair in repairs for account in repair.ending_accounts}):
        context.observer.note(
            f"These accounts are no longer in the grant tables either, and will stop working: {', '.join(ending)}. "
            "Until then, SHOW CREATE USER and SHOW GRANTS print the statements that create them again."
        )
        if not context.confirm("Put the grant tables into effect?"):
            raise OperationError(
                "nothing was changed", Reason.NOT_CONFIRMED, advice="To go on without this question, add --yes"
            )


class _Repair:
    """The repair of one server. Creating it changes nothing. Methods raise OperationError and ServerError.

    :ivar ending_accounts: the other accounts that stop working when the grant tables take effect
    :ivar has_started_fenced: see `_has_started_fenced`
    :ivar has_standby_accounts: the nodes log in with accounts that have `STANDBY_HOST`
    """

    def __init__(self, session: DbaSession, settings: SourceSettings, dba: Login, dba_hosts: Sequence[str]) -> None:
        self.session = session
        self._settings = settings
        self._dba = dba
        check_may_grant(session, session.dialect.admin_privileges)
        self.has_started_fenced = _has_started_fenced(session)
        hosts = dba_hosts or [session.value("SELECT CURRENT_USER()").rpartition("@")[2]]
        is_refused = session.login is not dba
        self._lost_hosts = [
            host for host in hosts if is_refused or not is_stored(session, dba.user, dba.password, host)
        ]
        passwords = node_passwords(settings)
        self.has_standby_accounts = any(is_in_effect(session, user, STANDBY_HOST) for user in passwords)
        self._needs_flush = bool(self._lost_hosts or read_lost_accounts(session, passwords))
        restored = (*(f"'{user}'@" for user in passwords), *(f"'{dba.user}'@'{host}'" for host in self._lost_hosts))
        unstored = read_unstored_accounts(session) if self._needs_flush else ()
        self.ending_accounts = [account for account in unstored if not account.startswith(restored)]

    def run(self, node_host: str) -> None:
        """`node_host` is the host part of the nodes' accounts. Any others of their names are left alone."""
        session = self.session
        if self._needs_flush:  # CREATE USER refuses an account that is still in memory
            session.observer.step(f"Put the grant tables into effect on {session.address}")
            with without_super_read_only(session):
                activate_accounts(session)
        plugin = semi_sync_plugin(session)
        if not session.dialect.is_mariadb and (self._needs_flush or plugin is None):
            with without_super_read_only(session):  # the dump has replaced mysql.plugin too
                settle_semi_sync(session, plugin, session, is_needed=True)
        for host in self._lost_hosts:
            session.observer.step(f"Set up the account {self._dba.user}@{host} on {session.address}")
            run_while_read_only(session, *allowing_hashes(session.variables(), [*self._dba_statements(host)]))
        # Last, because the nodes then open a fenced source.
        set_up_node_accounts(session, self._settings, node_host)

    def _dba_statements(self, host: str) -> Iterator[str]:
        """Yield the statements that give the DBA's account its password, and the global privileges of this session."""
        name = f"{quote(self._dba.user)}@{quote(host)}"
        identified = self._identified(host)
        yield f"CREATE USER IF NOT EXISTS {name} {identified}"
        yield f"ALTER USER {name} {identified} PASSWORD EXPIRE NEVER ACCOUNT UNLOCK"
        yield f"GRANT {', '.join(sorted(self.session.grants.global_privileges))} ON *.* TO {name} WITH GRANT OPTION"

    def _identified(self, host: str) -> str:
        session = self.session
        password = self._dba.password
        if not session.dialect.takes_password_hash:  # the dump's plugin may be one that this server does not load
            text = session.secret(password.decode(errors="surrogateescape"))
            return f"IDENTIFIED WITH {Plugin.CACHING_SHA2} BY {quote(text)}"
        digest = session.secret(f"*{native_hash(password).hex().upper()}", "hash") if password else ""
        accounts = (one for one in read_credentials(session, self._dba.user) if one.host == host)
        by_socket = (plugin for account in accounts for plugin in account.plugins if plugin in SOCKET_PLUGINS)
        return " OR ".join((f"IDENTIFIED VIA {Plugin.NATIVE} USING {quote(digest)}", *by_socket))
