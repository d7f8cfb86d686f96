"""The DBA's session on a server. Nothing that it does enters the server's binlog, unless it sets sql_log_bin."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Final

from kingbus_node.binlog.constants import Flavor
from kingbus_node.binlog.executed import ExecutedSet, executed_from_json
from kingbus_node.binlog.mariadb import MariadbState
from kingbus_node.dbserver.client.connection import QUERY_TIMEOUT
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.dba.observer import Observer
from kingbus_node.dbserver.dialect import old_variable, quote, quote_name
from kingbus_node.dbserver.errors import Disconnected, Refused
from kingbus_node.dbserver.executor import Executor, RealExecutor, RecordingExecutor
from kingbus_node.dbserver.facts.grants import read_grants
from kingbus_node.dbserver.facts.identity import read_identity
from kingbus_node.dbserver.managed.status import JOURNAL_SCHEMA, PROVISION_LOCK
from kingbus_node.util.addresses import Address

FLUSH_PRIVILEGES: Final = "FLUSH LOCAL PRIVILEGES"
LOCK_WAIT_TIMEOUT: Final = 60
"""Seconds that a statement waits for another session's lock. The default is a year, or a day."""

_PRIVILEGES: Final = ("SELECT", "INSERT", "CREATE", "DROP", "EVENT", "PROCESS", "RELOAD")
SYSTEM_SCHEMAS: Final = ("mysql", "sys", "information_schema", "performance_schema", JOURNAL_SCHEMA)
_IDLE_TIMEOUT: Final = 300  # seconds after which the server frees the lock of a machine that has vanished
_PING_INTERVAL: Final = 2.0
_POLL_INTERVAL: Final = 0.1
_DROP_TIMEOUT: Final = 3600.0
_SHOWN_LENGTH: Final = 1024  # SHOW VARIABLES cuts longer values


@contextlib.contextmanager
def first_login() -> Iterator[None]:
    """Raise OperationError if the block cannot log in to a server that the user has named. The errors name it."""
    try:
        yield
    except Disconnected as error:
        raise OperationError(f"{error}. Check the address, and that the server is running", Reason.LOGIN) from error
    except Refused as error:
        raise OperationError(str(error), Reason.LOGIN) from error


class DbaSession:
    """A connection with the DBA's account. Methods raise ServerError. Not thread-safe. Call `close` once.

    Every change goes through `run` or `executor`, which in a dry run only show it. Queries go through `value` or
    `connection`, and are always sent.
    """

    def __init__(self, login: Login, address: Address, observer: Observer | None = None) -> None:
        """Log in. Also raises OperationError, for an account that could not see or change the whole server."""
        self.address = address
        self.observer = observer or Observer()
        self._unshown = ["SET SESSION sql_mode = '', sql_log_bin = 0"]  # what the shown statements depend on
        self._assumed: dict[str, str] = {}
        self._connect(login)

    def reconnect(self, login: Login) -> None:
        """Log in again, as after a restart of the server. The new connection has no lock."""
        self.close()
        self._connect(login)

    def _connect(self, login: Login) -> None:
        self.login, address = login, self.address
        self.connection = login.connect(address)
        self.dialect = self.connection.dialect
        self.flavor, self.version = self.dialect.flavor, self.dialect.version
        self.executor: Executor = (
            RecordingExecutor(self.connection, self._show) if self.dry_run else RealExecutor(self.connection)
        )
        self._pinged = time.monotonic()
        try:
            granted = read_grants(self.connection).global_privileges
            missing = [name for name in _PRIVILEGES if name not in granted]
            missing += ["SUPER"] * granted.isdisjoint(("SUPER", "SYSTEM_VARIABLES_ADMIN"))
            if missing and "ALL PRIVILEGES" not in granted:
                raise OperationError(
                    f"{login.user} lacks {', '.join(missing)} on {address}. Use an account with all privileges",
                    Reason.PRIVILEGES,
                )
            self._dynamic_privileges = set() if self.is_mariadb else {name for name in granted if "_" in name}
            self.connection.enable_multi_statements()
            setup = (
                "SET SESSION autocommit = 1, sql_mode = '', sql_safe_updates = 0, time_zone = 'SYSTEM'",
                f"SET SESSION sql_select_limit = {2**64 - 1}, sql_big_selects = 1, sql_log_bin = 0",
                f"SET SESSION lock_wait_timeout = {LOCK_WAIT_TIMEOUT}, wait_timeout = {_IDLE_TIMEOUT}",
                f"SET SESSION {self.no_time_limit}",
                "SET SESSION TRANSACTION READ WRITE",
            )
            self.connection.run(setup)
            self.id = int(self.value("SELECT CONNECTION_ID()"))
        except BaseException:
            self.close()
            raise

    def close(self) -> None:
        self.connection.close()

    @property
    def is_mariadb(self) -> bool:
        return self.flavor is Flavor.MARIADB

    @property
    def replica_keyword(self) -> str:
        return "REPLICA" if not self.is_mariadb and self.version >= (8, 0, 23) else "SLAVE"

    @property
    def no_time_limit(self) -> str:
        """The assignment that lifts a session's limit on the duration of statements."""
        return "max_statement_time = 0" if self.is_mariadb else "max_execution_time = 0"

    @property
    def dry_run(self) -> bool:
        return self.observer.dry_run

    def run(self, *statements: str, timeout: float = QUERY_TIMEOUT) -> None:
        """Run the statements as one batch, which the server finishes even if this process is killed. A dry run only
        shows them. `timeout`: the seconds to wait for each.
        """
        self.executor.run(*statements, timeout=timeout)

    def _show(self, statements: Sequence[str]) -> None:
        self.observer.show(self.address, [*self._unshown, *statements])
        self._unshown = []

    def secret(self, value: str, name: str = "password") -> str:
        """Return a password or its hash for use in a statement; in a dry run, a placeholder."""
        return f"<{name}>" if self.dry_run else value

    def value(self, query: str) -> str:
        """Return the first value of a query's result; '' for NULL, or if there is no row."""
        rows = self.connection.query(query)
        return (rows[0][0] or "") if rows else ""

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
        deadline = time.monotonic() + seconds
        while not condition():
            if time.monotonic() > deadline:
                return False
            self.tick(_POLL_INTERVAL)
        return True

    def lock(self, seconds: int = 5, name: str = PROVISION_LOCK) -> None:
        """Become the only Kingbus command that works on this server. Raises OperationError.

        No server with `PROVISION_LOCK` is promoted, so a command that leaves the data alone names another lock.
        """
        is_free = f"(IS_FREE_LOCK('{PROVISION_LOCK}') OR IS_USED_LOCK('{PROVISION_LOCK}') = CONNECTION_ID())"
        if self.value(f"SELECT GET_LOCK('{name}', {seconds})") != "1" or self.value(f"SELECT {is_free}") != "1":
            holder = self.value(f"SELECT COALESCE(IS_USED_LOCK('{PROVISION_LOCK}'), IS_USED_LOCK('{name}'))")
            raise OperationError(
                f"another Kingbus command is working on {self.address}, as connection {holder}. Wait for it, or if "
                f"its machine is gone, run KILL {holder}",
                Reason.BUSY,
            )

    def variables(self) -> dict[str, str]:
        """Return the global variables; in a dry run, as if the `assume`d changes had been made."""
        shown = {str(name).lower(): value or "" for name, value in self.connection.query("SHOW GLOBAL VARIABLES")}
        long = (name for name, value in shown.items() if len(value) >= _SHOWN_LENGTH and name.startswith("init_"))
        return shown | {name: self.value(f"SELECT @@GLOBAL.{name}") for name in long} | self._assumed

    def assume(self, values: Mapping[str, str]) -> None:
        """Tell a dry run what global variables the shown statements have set, so that later ones build on that."""
        if self.dry_run:
            self._assumed |= values

    @property
    def can_persist(self) -> bool:
        """Whether SET PERSIST outlasts a restart."""
        return self.value("SHOW GLOBAL VARIABLES WHERE Variable_name = 'persisted_globals_load' AND Value = 'ON'") != ""

    @property
    def has_tls(self) -> bool:
        """Whether the server can replicate over TLS 1.2, which Kingbus requires. MySQL 5.7 with yaSSL cannot."""
        return self.version >= (8,) or "TLSv1.2" in self.value("SELECT @@GLOBAL.tls_version")

    def status(self, *names: str) -> int:
        """Return the first of these status variables that the server has, or 0."""
        rows = self.connection.query(f"SHOW GLOBAL STATUS WHERE Variable_name IN ({', '.join(map(quote, names))})")
        return int(rows[0][1] or 0) if rows else 0

    def activate_accounts(self) -> None:
        """Put the accounts in the grant tables into effect. This session keeps its privileges until the next
        `FLUSH_PRIVILEGES`, even if its account is gone.
        """
        # MySQL looks up a session's dynamic privileges by its account at each use. So they go into the tables just for
        # the flush, which leaves them only in the server's memory.
        user, _, host = self.value("SELECT CURRENT_USER()").rpartition("@")
        own = f"mysql.global_grants WHERE USER = {quote(user)} AND HOST = {quote(host)}"
        missing = set(self._dynamic_privileges)
        if missing:
            missing -= {name for (name,) in self.connection.query(f"SELECT PRIV FROM {own}")}
        if not missing:
            self.run(FLUSH_PRIVILEGES)
            return
        rows = ", ".join(f"({quote(user)}, {quote(host)}, {quote(name)}, 'N')" for name in missing)
        self.run(
            f"INSERT INTO mysql.global_grants VALUES {rows}",
            FLUSH_PRIVILEGES,
            f"DELETE FROM {own} AND PRIV IN ({', '.join(map(quote, missing))})",
        )

    # GTIDs

    def identity(self) -> str:
        """Return the server's identity, in the form of `SourceInfo.identity`."""
        return read_identity(self.connection).key

    def position(self) -> ExecutedSet:
        """Return the GTIDs after which replication would start."""
        name = "gtid_slave_pos" if self.is_mariadb else "gtid_executed"
        return executed_from_json(self.flavor, self.value(f"SELECT @@GLOBAL.{name}"))

    def binlog_state(self) -> MariadbState:
        """Return the GTIDs in a MariaDB server's own binlog. MySQL has them in its `position`."""
        return MariadbState.parse(self.value("SELECT @@GLOBAL.gtid_binlog_state") if self.is_mariadb else "")

    def anonymous_binlog(self) -> str:
        """Return a MySQL server's binlog with transactions that have no GTID, and follow all that have one; or ''."""
        if self.is_mariadb or self.value("SELECT @@GLOBAL.log_bin") != "1":
            return ""
        # A change of gtid_mode starts a new file, so the event after a file's two header events stands for all.
        for name, *_ in reversed(self.connection.query("SHOW BINARY LOGS")):
            for event in self.connection.table(f"SHOW BINLOG EVENTS IN {quote(str(name))} LIMIT 2, 1"):
                if event["Event_type"] not in ("Rotate", "Stop"):
                    return str(name) if event["Event_type"] == "Anonymous_Gtid" else ""
        return ""

    @property
    def reset_statement(self) -> str:
        return "RESET BINARY LOGS AND GTIDS" if not self.is_mariadb and self.version >= (8, 2) else "RESET MASTER"

    def reset_gtids(self, position: ExecutedSet | str | None = None) -> None:
        """Delete the server's binlogs and GTIDs, and then give it `position`."""
        if self.value("SELECT @@GLOBAL.log_bin") == "1" or not self.is_mariadb:
            self.run(self.reset_statement)
        if position is not None or (self.is_mariadb and self.position()):
            self.run(f"SET GLOBAL {'gtid_slave_pos' if self.is_mariadb else 'gtid_purged'} = '{position or ''}'")

    # Data

    def databases(self) -> list[str]:
        """Return the databases other than the server's own. A directory such as lost+found is none."""
        names = (str(name) for (name,) in self.connection.query("SHOW DATABASES"))
        return [name for name in names if name not in SYSTEM_SCHEMAS and not name.startswith("#mysql50#")]

    def has_table(self, table: str) -> bool:
        """Return whether a table exists. Its name is ``schema.table``, without quotes."""
        schema, name = map(quote, table.split("."))
        where = f"TABLE_SCHEMA = {schema} AND TABLE_NAME = {name}"
        return bool(self.value(f"SELECT 1 FROM information_schema.TABLES WHERE {where}"))

    def is_empty(self) -> bool:
        """Return whether `databases` have no table, view, routine or event."""
        names = ", ".join(map(quote, self.databases()))
        return not names or not any(
            self.value(f"SELECT 1 FROM information_schema.{kind}S WHERE {kind}_SCHEMA IN ({names}) LIMIT 1")
            for kind in ("TABLE", "ROUTINE", "EVENT")
        )

    def drop_databases(self) -> None:
        """Drop all `databases`, after rolling back the prepared XA transactions that would block that."""
        self.run(
            *(f"XA ROLLBACK {xid}" for xid in self.prepared_xa()),
            "SET SESSION foreign_key_checks = 0",
            *(f"DROP DATABASE {quote_name(name)}" for name in self.databases()),
            timeout=_DROP_TIMEOUT,
        )

    def prepared_xa(self) -> list[str]:
        """Return the ids of the prepared XA transactions, as XA COMMIT takes them."""
        if self.is_mariadb:
            return [str(row["data"]) for row in self.connection.table("XA RECOVER FORMAT = 'SQL'")]
        return [_xid(row) for row in self.connection.table("XA RECOVER CONVERT XID")]


def variable_name(variables: Mapping[str, object], name: str) -> str:
    """Return a variable's name on a server that may still say MASTER and SLAVE."""
    return name if name in variables else old_variable(name)


def _xid(row: Mapping[str, str | None]) -> str:
    data, length = bytes.fromhex(str(row["data"]).removeprefix("0x")), int(row["gtrid_length"] or 0)
    parts = (
        quote(part.decode()) if part.isascii() and part.decode().isprintable() else f"X'{part.hex()}'"
        for part in (data[:length], data[length:])
    )
    return f"{','.join(parts)},{row['formatID']}"
