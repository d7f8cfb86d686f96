"""Changes the password of an account on the source and the other servers that the nodes log in to.

The change goes through the source's binlog. So it reaches every replica, also one that is away or is later filled from
an older backup, and a failover cannot lose it. Only a server that the binlog does not reach is changed directly.

A standby's servers are all changed directly, and so are accounts with `STANDBY_HOST` after its takeover. Through the
binlog, the change would hit the accounts of another cluster that is a standby of this one.

Each step compares the stored hashes with the passwords, so it can be repeated, and needs no login that would fail.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

from kingbus_node.dbserver.dba.credentials import (
    SET_STRICT,
    add_password,
    allowing_hashes,
    can_accept_both,
    check_may_alter,
    discard_password,
    insists_on_text,
)
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.settings import run_while_read_only
from kingbus_node.dbserver.dialect import quote
from kingbus_node.dbserver.errors import UNKNOWN_LOGIN, Disconnected, QueryError, Refused, ServerError
from kingbus_node.dbserver.executor import Executor
from kingbus_node.dbserver.facts.channels import LOGIN_ERRORS
from kingbus_node.dbserver.facts.credentials import Credentials, read_own_credentials
from kingbus_node.dbserver.standby_accounts import STANDBY_HOST
from kingbus_node.jobs.changes.prepare.account_log import LOGGED, UNLOGGED, AccountLog
from kingbus_node.jobs.changes.prepare.server_plan import ServerPlan
from kingbus_node.jobs.changes.prepare.sessions import naming
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import suggest

REPLICATION_TIMEOUT: Final = 60.0
"""Seconds that a change may take to reach a server that replicates."""

_LOCK: Final = "kingbus_passwords"
_POLICY_ERRORS: Final = (1819, 3638)  # ER_NOT_VALID_PASSWORD, ER_CREDENTIALS_CONTRADICT_TO_HISTORY_POLICY
_TRIAL_ACCOUNT: Final = "kingbus_password_check@localhost"

_Statements = Callable[[Executor, Credentials, bytes, bytes], list[str]]
"""Returns the statements for one account on a server, given the old and the new password."""


class PasswordRejectedError(OperationError):
    """The source's policy forbids the new password, which no server has got."""


@dataclass(frozen=True, slots=True)
class AccountChange:
    """The change of one user's password. `servers` begins with the source. Methods raise OperationError."""

    servers: Sequence[ServerPlan]
    user: str
    old: bytes = field(repr=False)
    new: bytes = field(repr=False)
    has_failover: bool
    shares_accounts: bool  # see `OwnSource`. Otherwise the first of the `servers` is a candidate like the others

    def check(self) -> None:
        """Refuse unless the source has the account, and the DBA's account can change it wherever that is needed."""
        source = self.servers[0]
        with naming(source.address):
            if not source.dialect.alters_passwords:
                raise OperationError(
                    f"{source.address} is too old",
                    Reason.UNSUPPORTED,
                    advice=f"change the password of {self.user} by hand",
                )
            if not self._accounts(source):
                raise OperationError(
                    f"{source.address} has no account {self.user} with the password that the cluster's files hold",
                    Reason.ACCOUNT,
                    advice=Message(
                        "If it was changed by hand, write it into its file, and run ", suggest("config apply")
                    ),
                )
            is_logged = self._is_logged()
            # MariaDB with strict_password_validation refuses a hash, and must be given the password outside its binlog.
            if insists_on_text(source.variables):
                AccountLog(source).check_may_take_text()
        for server in self.servers:
            with naming(server.address):
                # A server that the binlog does not reach is changed directly, with sql_log_bin = 0.
                is_direct = not is_logged or (server is not source and not self._replicates(server))
                if is_direct or server is source:  # on the others, replication makes the change
                    check_may_alter(server.session, self._accounts(server))
                if is_direct and not AccountLog(server).may_skip_binlog:
                    raise OperationError(
                        f"the password of {self.user} cannot reach {server.address} through a binlog, and "
                        f"{server.session.login.user} may not change it there with sql_log_bin = 0",
                        Reason.PRIVILEGES,
                        advice="Give --defaults-file an account that may set sql_log_bin",
                    )
        if not is_logged and not self.is_per_server():
            source.session.observer.note(
                f"Warning: the change of {self.user} stays out of the binlog, because {self._why_unlogged()}. Servers "
                "that the nodes do not know, and earlier backups, keep the old password."
            )

    def is_per_server(self) -> bool:
        """Return whether each server has an account of its own, which no binlog changes."""
        source = self.servers[0]
        with naming(source.address):
            return not self.shares_accounts or any(account.host == STANDBY_HOST for account in self._accounts(source))

    def with_one_password(self) -> list[ServerPlan]:
        """Return the servers on which the new password replaces the old one at once."""
        found = []
        for server in self.servers:
            with naming(server.address):
                if not all(can_accept_both(server.dialect, account, self.old) for account in self._accounts(server)):
                    found.append(server)
        return found

    def accept_both(self) -> None:
        """Make each server accept the new password too. Also raises PasswordRejectedError."""
        self._change(f"Add a new password for {self.user}", add_password, self._lacks_new)

    def discard_old(self) -> None:
        """Make each server accept only the new password."""
        self._change(f"Discard the old password of {self.user}", discard_password, self._has_old)

    def _lacks_new(self, account: Credentials) -> bool:
        return account.method_for(self.new) is None

    def _has_old(self, account: Credentials) -> bool:
        return account.method_for(self.old) is not None

    def _change(self, step: str, statements: _Statements, is_due: Callable[[Credentials], bool]) -> None:
        """Run the `statements` for each account that `is_due` on each server, the source first, under this `step`."""
        source = self.servers[0]
        with naming(source.address):
            is_logged = self._is_logged()
        for server in self.servers:
            with naming(server.address):
                self._change_server(server, step, statements, is_due, is_logged=is_logged)

    def _change_server(
        self,
        server: ServerPlan,
        step: str,
        statements: _Statements,
        is_due: Callable[[Credentials], bool],
        *,
        is_logged: bool,
    ) -> None:
        """Change the accounts that are still due on one server, and prove the passwords there.

        If the change `is_logged`, a replica gets it from the source, and only its other accounts are changed directly.
        """
        session = server.session
        source = self.servers[0]

        def due() -> list[Credentials]:
            return list(filter(is_due, self._accounts(server)))

        if is_logged and server is not source and self._replicates(server):
            accounts = self._await_replication(server, due)
        else:
            accounts = due()
        if batch := [line for account in accounts for line in statements(session, account, self.old, self.new)]:
            is_direct = not is_logged or server is not source
            session.observer.step(f"{step} on {server.address}{', outside its binlog' if is_direct else ''}")
            self._run(server, batch, is_direct=is_direct, is_new=statements is add_password)
            if session.after_changes(due):  # MariaDB turns each error of ALTER USER IF EXISTS into a warning
                raise OperationError(
                    f"{server.address} has not changed the account {self.user}",
                    Reason.ACCOUNT,
                    advice="see its error log",
                )
        session.after_changes(lambda: self._log_in(server))

    def _await_replication(self, server: ServerPlan, due: Callable[[], list[Credentials]]) -> list[Credentials]:
        """Wait until a replica has applied the source's change. Return its `due` accounts that the source lacks."""
        source_hosts = {account.host for account in self._accounts(self.servers[0])}

        def has_arrived() -> bool:
            return all(account.host not in source_hosts for account in due())

        if not server.session.wait_for_changes(has_arrived, REPLICATION_TIMEOUT):
            raise OperationError(
                f"{server.address} has not applied the change of {self.user} within {REPLICATION_TIMEOUT:.0f} s. "
                "Logins work as before",
                Reason.REPLICATION,
                advice="Run the same command again when it has caught up",
            )
        return [account for account in due() if account.host not in source_hosts]

    def _run(self, server: ServerPlan, statements: Sequence[str], *, is_direct: bool, is_new: bool) -> None:
        """Run the statements on a server: outside its binlog if `is_direct`. `is_new`: they add the new password.

        Raises PasswordRejectedError if the source's policy refuses that password before any account has it.
        """
        session = server.session
        is_strict = insists_on_text(server.variables)
        statements = allowing_hashes(server.variables, statements)
        if is_strict and is_new:
            # MariaDB with strict_password_validation cannot validate a hash, and would log the password as text. So it
            # validates the text on a temporary account, outside the binlog, and the real account gets the hash.
            trial = f"{_TRIAL_ACCOUNT} IDENTIFIED BY {quote(session.secret(self.new.decode()))} ACCOUNT LOCK"
            checks = (f"CREATE OR REPLACE USER {trial}", f"DROP USER {_TRIAL_ACCOUNT}")
            statements = [*checks, *statements] if is_direct else [UNLOGGED, *checks, LOGGED, *statements]
        try:
            if is_direct:
                session.perform(lambda: session.lock(name=_LOCK), lambda: None)  # not during a rewind or a load
                run_while_read_only(session, UNLOGGED, *statements, LOGGED)
            else:
                session.run(*statements)  # a server that was demoted meanwhile must refuse this
        except (QueryError, Refused) as error:
            if is_strict:  # the batch may have ended while the validation was turned off
                session.run(SET_STRICT.format("ON"))
            is_unused = server is self.servers[0] and all(map(self._lacks_new, self._accounts(server)))
            if error.code in _POLICY_ERRORS and is_unused:
                summary = f"{server.address} refuses the new password of {self.user}, so it keeps the old one"
                raise PasswordRejectedError(summary, Reason.ACCOUNT, cause=error) from error
            raise

    def _log_in(self, server: ServerPlan) -> None:
        """Log in with each password that should be valid now, and raise ServerError if the server denies it.

        That also fills the cache of caching_sha2_password, which every change empties, and which nodes cannot fill
        over TLS if they know the server only by its public key.
        """
        # Only an account that applies to this machine, and needs no client certificate, can be tried from here.
        accounts = [one for one in read_own_credentials(server.session, self.user) if one.admits_here]
        for password in (self.old, self.new):
            # Skip a password that is not valid at this step, such as the old one after its discard.
            if not accounts or not all(account.method_for(password) for account in accounts):
                continue
            try:
                login = replace(server.session.login, user=self.user, password=password, origin="")
                login.connect(server.address).close()
            except ServerError as error:
                # A fence, a locked account or a limit refuses a login only after the password was accepted, so that is
                # no failure. A fence may do so by closing the connection.
                is_denied = isinstance(error, Refused) and error.code in UNKNOWN_LOGIN
                if is_denied or (isinstance(error, Disconnected) and not server.access.is_fenced):
                    raise

    def _accounts(self, server: ServerPlan) -> list[Credentials]:
        """Return the user's accounts that have one of the passwords. Those for other hosts are not the cluster's.

        A server that has missed an earlier change has neither, but under the same names as the source.
        """
        found = read_own_credentials(server.session, self.user)
        source = self.servers[0]
        own = [one for one in found if one.method_for(self.old) or one.method_for(self.new)]
        if own or server is source:
            return own
        hosts = {account.host for account in self._accounts(source)}
        return [one for one in found if one.host in hosts and any(method.is_password for method in one.methods)]

    def _is_logged(self) -> bool:
        """Return whether the change goes through the source's binlog.

        If the source cannot log it, go on only if that is how it is meant to run: without failover, as a replica or
        read-only. Otherwise raise OperationError.
        """
        if self.is_per_server():
            return False
        source = self.servers[0]
        obstacle = AccountLog(source).obstacle
        if obstacle and (self.has_failover or not (source.channels or source.access.is_read_only)):
            raise OperationError(
                f"{source.address} {obstacle}, so the password of {self.user} cannot be changed now",
                Reason.IN_USE,
                advice="Run the same command again when the source takes writes",
            )
        return not self._why_unlogged()

    def _why_unlogged(self) -> str:
        """Return why each server must be changed by itself; '' if the binlog will do."""
        source = self.servers[0]
        if obstacle := AccountLog(source).obstacle:
            return f"{source.address} {obstacle}"
        plugins = {account.host: account.plugins for account in self._accounts(source)}
        for server in self.servers[1:]:
            for account in self._accounts(server):
                # The statements depend on the authentication plugin, so those of the source would not suit this server.
                if plugins.get(account.host, account.plugins) != account.plugins:
                    return f"it has another authentication plugin on {server.address}"
        return ""

    @staticmethod
    def _replicates(server: ServerPlan) -> bool:
        """Return whether the source's changes soon arrive on a server.

        They do not if its replication is stopped or delayed, or if its login as a replica is refused.
        """
        # A member of a group gets the changes through Group Replication or Galera.
        return server.group is not None or any(
            channel.receiving
            and channel.applying
            and not channel.delay
            and channel.receiver_error.code not in LOGIN_ERRORS
            for channel in server.channels
        )
