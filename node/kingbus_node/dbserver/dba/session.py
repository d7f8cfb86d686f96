"""The DBA's session on a server. Its changes stay out of the binlog, except in `Job.ATTACH` and `Job.UNDO`."""

import contextlib
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Final

from kingbus_node.dbserver.client.connection import QUERY_TIMEOUT
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.locks import StatementLock, get_lock
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.dba.observer import Observer
from kingbus_node.dbserver.dba.privileges import Job, check_privileges, missing_privileges
from kingbus_node.dbserver.errors import Disconnected, Refused
from kingbus_node.dbserver.executor import Executor, RealExecutor, RecordingExecutor
from kingbus_node.dbserver.facts.drain import read_drained, undrain_advice
from kingbus_node.dbserver.facts.grants import read_grants
from kingbus_node.dbserver.facts.management import read_provider
from kingbus_node.dbserver.facts.variables import Variables, read_variables
from kingbus_node.dbserver.markers import PROVISION_LOCK
from kingbus_node.util.addresses import Address
from kingbus_node.util.problems import Message
from kingbus_node.util.waiting import wait_until

LOCK_WAIT_TIMEOUT: Final = 60
"""Seconds that a statement waits for another session's lock. The default is a year, or a day."""

_IDLE_TIMEOUT: Final = 300  # seconds after which the server frees the lock of a machine that has vanished
_PING_INTERVAL: Final = 2.0
_POLL_INTERVAL: Final = 0.1


@contextlib.contextmanager
def first_login() -> Iterator[None]:
    """Raise OperationError if the block cannot log in to a server that the user has named. The errors name it."""
    try:
        yield
    except Disconnected as error:
        advice = "Check the address, and that the server is running"
        raise OperationError(Message(error), Reason.LOGIN, advice=advice) from error
    except Refused as error:
        raise OperationError(Message(error), Reason.LOGIN) from error


class DbaSession(Executor):
    """A connection with the DBA's account, which in a dry run only shows its changes to the observer. Methods raise
    ServerError. Not thread-safe. Call `close` once.
    """

    def __init__(self, login: Login, address: Address, observer: Observer | None = None, *, job: Job) -> None:
        """Log in. Also raises OperationError, for an account that lacks privileges for the `job`."""
        self.address = address
        self.job = job
        self.observer = observer or Observer()
        unlogged = "" if job & (Job.ATTACH | Job.UNDO) else ", sql_log_bin = 0"
        self._unshown = [f"SET SESSION sql_mode = ''{unlogged}"]  # what the shown statements depend on
        self._assumed: dict[str, str] = {}
        self._statement_locks: dict[str, StatementLock] = {}
        self._connect(login)

    def close(self) -> None:
        while self._statement_locks:
            self._statement_locks.popitem()[1].release()
        super().close()

    def reconnect(self, login: Login) -> None:
        """Log in again, as after a restart of the server. The new connection has no lock."""
        self.close()
        self._connect(login)

    def _connect(self, login: Login) -> None:
        self.login = login
        self.connection = login.connect(self.address)
        super().__init__(self.connection)
        self._executor: Executor = (
            RecordingExecutor(self.connection, self._show) if self.observer.dry_run else RealExecutor(self.connection)
        )
        self._pinged = time.monotonic()
        try:
            self.grants = read_grants(self.connection)
            """The account's privileges at the login."""
            self.connection.enable_multi_statements()
            setup = (
                "SET SESSION autocommit = 1, sql_mode = '', sql_safe_updates = 0, time_zone = 'SYSTEM'",
                f"SET SESSION lock_wait_timeout = {LOCK_WAIT_TIMEOUT}, wait_timeout = {_IDLE_TIMEOUT}",
                "SET SESSION TRANSACTION READ WRITE",
            )
            self.connection.run(setup)
            self.take_on(self.job)
            self.id = int(self.value("SELECT CONNECTION_ID()"))
        except BaseException:
            self.close()
            raise

    def take_on(self, job: Job) -> None:
        """Extend the session to another job. Raises OperationError if the account lacks privileges for it."""
        is_refused = Job.FILL in job and missing_privileges(self.grants, self.dialect, job)
        if is_refused and (provider := read_provider(self.connection)):  # no GRANT would help
            raise OperationError(
                f"{self.address} is run by {provider}, which lets no account replace a server's accounts, set its "
                "GTIDs or change its replication",
                Reason.PRIVILEGES,
                advice="Use a server of your own, and copy what you need from there",
            )
        check_privileges(self.grants, self.dialect, job, self.login.user, self.address)
        if job & (Job.FILL | Job.REWIND) and read_drained(self.connection):
            raise OperationError(f"{self.address} is drained", Reason.IN_USE, advice=undrain_advice(self.address))
        if job.changes_server:
            self.connection.run(["SET SESSION sql_log_bin = 0"])
        self.job |= job

    def run(self, *statements: str, timeout: float | None = None) -> None:
        assert self.job.runs_statements  # any other session would write to the binlog by mistake
        self._executor.run(*statements, timeout=timeout or QUERY_TIMEOUT)

    def secret(self, value: str, name: str = "password") -> str:
        return self._executor.secret(value, name)

    def perform[T](self, action: Callable[[], T], preview: Callable[[], T]) -> T:
        return self._executor.perform(action, preview)

    def _show(self, statements: Sequence[str]) -> None:
        self.observer.show(self.address, [*self._unshown, *statements])
        self._unshown = []

    def keep_alive(self) -> None:
        """Keep the connection and its lock, and notice a lost server. Call this often during other work."""
        if time.monotonic() - self._pinged > _PING_INTERVAL:
            self.connection.run(["DO 0"])
            self._pinged = time.monotonic()

    def tick(self, seconds: float = 0.0) -> None:
        """Wait for `seconds`, let the user interrupt the command, and `keep_alive`. Raises OperationError."""
        self.observer.check_interrupt(seconds)
        self.keep_alive()

    def wait_until(self, condition: Callable[[], object], seconds: float) -> bool:
        """`tick` until `condition` holds, and return whether it did within `seconds`."""
        return bool(wait_until(condition, seconds, _POLL_INTERVAL, self.tick))

    def wait_for_changes(self, condition: Callable[[], object], seconds: float) -> bool:
        """`wait_until` the changes so far have had an effect. A dry run assumes that they have."""
        return self.after_changes(lambda: self.wait_until(condition, seconds), assumed=True)

    def lock(self, seconds: int = 5, name: str = PROVISION_LOCK) -> None:
        """Become the only Kingbus command that works on this server. Raises OperationError.

        No server with `PROVISION_LOCK` is promoted, so a command that leaves the data alone names another lock.
        """
        is_free = f"(IS_FREE_LOCK('{PROVISION_LOCK}') OR IS_USED_LOCK('{PROVISION_LOCK}') = CONNECTION_ID())"
        is_locked = get_lock(self, name, seconds)
        others = []
        if is_locked is None:
            substitute = self._statement_lock(name)
            is_locked = substitute.acquire(seconds, self.tick)
            others = substitute.holders()
        if not is_locked or self.value(f"SELECT {is_free}") != "1":
            holder = self.value(f"SELECT COALESCE(IS_USED_LOCK('{PROVISION_LOCK}'), IS_USED_LOCK('{name}'))")
            holder = holder or str(min(others, default=""))
            raise OperationError(
                f"another Kingbus command is working on {self.address}, as connection {holder}",
                Reason.BUSY,
                advice=f"Wait for it, or if its machine is gone, run KILL {holder}",
            )

    def _statement_lock(self, name: str) -> StatementLock:
        if name == PROVISION_LOCK:  # the nodes and the connections of a load look for the named lock itself
            raise OperationError(
                f"{self.address} forbids GET_LOCK, as a member of a Galera cluster may, and this command needs it on "
                "the server that it changes",
                Reason.IN_USE,
                advice="Use a server outside the group",
            )
        if not self.grants.has("PROCESS"):
            raise OperationError(
                f"{self.address} forbids GET_LOCK, so {self.login.user} needs PROCESS to see other Kingbus commands",
                Reason.PRIVILEGES,
                advice=f"Use another account, or as an administrator run: {self.grants.statement(['PROCESS'])};",
            )
        new = StatementLock(self.connection, lambda: self.login.connect(self.address), name)
        return self._statement_locks.setdefault(name, new)

    def run_locked(self, statement: str, timeout: float) -> None:
        """Run a statement that must not outlast the session's `lock`, such as a commit. Also raises OperationError."""
        for lock in self._statement_locks.values():  # a named lock ends only with the session
            if not lock.is_held():
                raise OperationError(
                    f"the connection that held this command's lock on {self.address} was ended",
                    Reason.BUSY,
                    advice="Run the same command again to continue",
                )
            statement = lock.prefix + statement
        self.run(statement, timeout=timeout)

    def lock_for_changes(self) -> None:
        """`lock` the server, except in a dry run, which must not keep it from being promoted."""
        self.perform(self.lock, lambda: None)

    def variables(self) -> Variables:
        """Return the global variables; in a dry run, as if the `assume`d changes had been made."""
        return read_variables(self).updated(self._assumed)

    def assume(self, values: Mapping[str, str]) -> None:
        """Tell a dry run what global variables the shown statements have set, so that later ones build on that."""
        if self.observer.dry_run:
            self._assumed |= values

    @property
    def can_persist(self) -> bool:
        """Whether SET PERSIST outlasts a restart."""
        return self.value("SHOW GLOBAL VARIABLES WHERE Variable_name = 'persisted_globals_load' AND Value = 'ON'") != ""

    @property
    def has_tls(self) -> bool:
        """Whether the server can replicate over TLS 1.2, which Kingbus requires. MySQL 5.7 with yaSSL cannot."""
        return not self.dialect.may_lack_tls_1_2 or "TLSv1.2" in self.value("SELECT @@GLOBAL.tls_version")
