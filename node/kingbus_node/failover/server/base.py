"""An admin connection to a managed server: polling, fencing and semi-sync, as far as both flavors share them."""

from __future__ import annotations

import contextlib
import re
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import ClassVar, Final

from kingbus_node.binlog.constants import Flavor
from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.binlog.mariadb import MariadbState
from kingbus_node.config.schema import SourceSettings
from kingbus_node.failover import blockers
from kingbus_node.failover.server.channel import Row, channel_rows, parse_upstream
from kingbus_node.failover.server.events import REPLICATED, list_events, set_enabled
from kingbus_node.failover.server.statements import Statements
from kingbus_node.failover.server.status import (
    FILTERED,
    JOURNAL_SCHEMA,
    PROVISION_LOCK,
    AccessMode,
    Options,
    ServerStatus,
    Upstream,
)
from kingbus_node.source.checks import version_number
from kingbus_node.source.connection import QueryError, SourceConnection, read_user
from kingbus_node.source.errors import DeadlineMissedError, Disconnected, Refused, StillStopping
from kingbus_node.util.addresses import Address
from kingbus_node.util.wakeup import Wakeup

RESPONSE_TIMEOUT: Final = 3.0
"""Timeout in seconds for a server's response. All queries in this module are cheap."""
LOCK_WAIT_TIMEOUT: Final = 2
"""Seconds that setting read_only waits for commits in progress."""
MIN_SEMI_SYNC_TIMEOUT: Final = 7 * 86_400_000
"""Shortest safe semi-sync timeout, in milliseconds. After the timeout, a partitioned source commits unacknowledged."""
ER_LOCK_WAIT_TIMEOUT: Final = 1205
_RECHECK_DELAY: Final = 0.2
_ER_PARSE_ERROR: Final = 1064
_ER_STARTUP: Final = 1408
"""MariaDB cannot set event_scheduler, because its event table is corrupt."""
_ER_WRONG_VALUE_FOR_VAR: Final = 1231
_LATE: Final = "the change was not made in time, and another node may be the leader by now"

_GRANT: Final = re.compile(r"GRANT (.*?) ON \*\.\* TO ")
_BINLOG_FILTERS: Final = ("Binlog_Do_DB", "Binlog_Ignore_DB")
SEMI_SYNC: Final = "rpl_semi_sync_source_"
FLUSH_AT_COMMIT: Final = "innodb_flush_log_at_trx_commit"
LOSSY_FLUSH: Final = ("0", "2")
"""With these values a crash loses transactions that the binlog keeps, which hides the loss."""
OPTIONAL_GRANT: Final = "SELECT ON performance_schema.*"
"""Lets the admin account on MySQL name the session that holds a lock, and read all settings of a replica."""
_DEFINER_PRIVILEGES: Final = ("SET_USER_ID", "SET_ANY_DEFINER")
"""The privilege to alter another account's event: before MySQL 8.2, and since."""
_SYSTEM_USERS: Final = frozenset({"system user", "event_scheduler"})
_DUMP: Final = "Binlog Dump"
_ACK_WAIT_STATE: Final = "semi-sync ACK"
"""Part of the processlist state of a session that waits for a semi-sync acknowledgement."""
_PROBE: Final = "FOR CHANNEL 'kingbus_"
"""Part of the statements with which Kingbus tests a MySQL server. They do not concern its replication."""
_UNFINISHED: Final = (
    f"SELECT 1 FROM DUAL WHERE IS_USED_LOCK('{PROVISION_LOCK}') "
    f"OR EXISTS (SELECT 1 FROM information_schema.SCHEMATA WHERE SCHEMA_NAME = '{JOURNAL_SCHEMA}')"
)
_KILL_ROUNDS: Final = 20
_STATUS_VARIABLES: Final = (
    "Threads_connected",
    *(f"Rpl_semi_sync_{word}_{name}" for word in ("source", "master") for name in ("status", "wait_sessions", "no_tx")),
)


@dataclass(frozen=True, slots=True)
class Session:
    id: int
    user: str
    command: str
    state: str
    statement: str


@dataclass(frozen=True, slots=True)
class ClusterIdentity:
    """How this cluster appears on a server, to tell its own sessions from those of clients and other replicas."""

    connection_id: int = 0  # the id of the admin connection
    accounts: frozenset[str] = frozenset()  # the replication and admin users
    uuid: str = ""  # the UUID and server_id with which the cluster registers as a replica
    server_id: int = 0


class ManagedServer(ABC):
    """An admin connection to a managed server. Not thread-safe. Call `close` once.

    Methods raise Disconnected, Refused or QueryError. Those that take `deadline`, a `time.monotonic` deadline or None
    for no deadline, also raise DeadlineMissedError. Those that stop or start replication also raise StillStopping,
    after which the connection remains usable.
    """

    flavor: ClassVar[Flavor]
    privileges: ClassVar[tuple[str, ...]]
    """The global privileges that the admin account needs on every version."""
    fence_privilege: ClassVar[str]
    """The privilege that allows logging in while the server is fenced."""
    oldest: ClassVar[tuple[int, ...]]
    """The oldest version that can be managed."""
    required_on: ClassVar[tuple[str, ...]]
    """The variables that must be ON."""

    @classmethod
    def admin_privileges(cls, version: str) -> tuple[str, ...]:
        """Return the global privileges that the admin account needs on a server of this version."""
        return (*cls.privileges, definer_privilege(version)) if cls.flavor is Flavor.MYSQL else cls.privileges

    @classmethod
    def semi_sync_variables(cls) -> tuple[str, ...]:
        """Return the variables that `enable_semi_sync` sets. The one that enables semi-sync comes last."""
        return tuple(cls._semi_sync)

    def __init__(
        self,
        statements: Statements,
        version: str = "",
        cluster: ClusterIdentity | None = None,
        *,
        old_plugin: bool = False,
        reconnect: Callable[[], tuple[Statements, ClusterIdentity]] | None = None,
    ) -> None:
        self._reconnect = reconnect
        self.version = version
        self._old_plugin = old_plugin
        self._statements = statements
        self._cluster = cluster or ClusterIdentity()

    def close(self) -> None:
        if isinstance(self._statements, SourceConnection):
            self._statements.close()

    def __enter__(self) -> ManagedServer:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def execute(self, deadline: float | None, *statements: str) -> None:
        """Run the statements as one batch, or none of them if `deadline` has passed when the server receives it."""
        batch = list(statements)
        if deadline is not None:
            clock = float(self._query_value("SELECT UNIX_TIMESTAMP(NOW(6))"))
            # read after the server's clock, so that the deadline errs on the early side
            left = deadline - time.monotonic()
            if left <= 0:
                raise DeadlineMissedError(_LATE)
            condition = f"UNIX_TIMESTAMP(NOW(6)) < {clock + left:.6f}"
            batch.insert(0, f"SET SESSION sql_mode = IF({condition}, @@SESSION.sql_mode, 'too late')")
        try:
            self._statements.run(batch)
        except QueryError as error:
            if error.code == _ER_WRONG_VALUE_FOR_VAR and "too late" in error.text:
                raise DeadlineMissedError(_LATE) from error
            raise

    def _set(self, deadline: float | None, values: Mapping[str, str]) -> None:
        self.execute(deadline, "SET " + ", ".join(f"GLOBAL {name} = {value}" for name, value in values.items()))

    def _set_semi_sync(self, deadline: float | None, values: Mapping[str, str]) -> None:
        old = self._has_old_plugin()
        self._set(deadline, {old_variable(name) if old else name: value for name, value in values.items()})

    def _has_old_plugin(self) -> bool:
        return False

    def _query_value(self, sql: str) -> str:
        rows = self._statements.table(sql)
        if not rows:
            raise Disconnected(f"expected a row in the answer to {sql!r}, found none")
        return next(iter(rows[0].values())) or ""

    # Polling

    def poll(self, *, is_routine: bool = False) -> ServerStatus:
        """Return the server's state. `is_routine`: nobody asked for this poll, so a dump may be loading there."""
        variables = self._show_global("VARIABLES")
        status = self._show_global("STATUS")
        risks = tuple(self._semi_sync_risks(variables, status))
        readers = self._other_readers()
        mode_changed, starts_fenced = self._startup_state(variables)
        problems = [f"has {name} off" for name in self.required_on if variables.get(_new_terms(name)) != "ON"]
        problems += [*self._blockers(variables), *self._missing_privileges()]
        lenient = (
            variables.get("replica_skip_errors", "OFF") != "OFF",
            variables.get("replica_exec_mode") == "IDEMPOTENT",
        )
        if any(lenient):
            problems.append("ignores replication errors: check slave_skip_errors and replica_exec_mode")
        if variables.get(FLUSH_AT_COMMIT) in LOSSY_FLUSH:
            problems.append(
                f"may lose rows in a crash but keep their GTIDs: SET GLOBAL {FLUSH_AT_COMMIT} = 1, also in my.cnf"
            )
        # MySQL (seen on 8.4.2) crashes if its list of sources is read while a dump has dropped that table. A server
        # that is being loaded is not a replica, and gets its GTIDs from Kingbus only afterwards.
        channels = self._channels()
        may_be_loading = not channels and ((is_routine and is_read_only(variables)) or not self._read_gtids()[1])
        has_list = None if may_be_loading else self._has_list()
        upstream, waits = self._upstream(channels, has_list), int(status.get(f"{SEMI_SYNC}wait_sessions", "0"))
        disabled = None
        with contextlib.suppress(QueryError):  # MariaDB's event table may be locked, corrupt or disabled
            events = list_events(self._statements, "STATUS <> 'ENABLED'", self._short_timeout)
            disabled = tuple(sorted(event.name for event in events))
        # Read the GTIDs last, so that they include every commit made before the semi-sync state was read.
        committing, executed, applied = self._read_gtids()
        return ServerStatus(
            flavor=self.flavor,
            version=self.version,
            server_id=variables.get("server_id", ""),
            identity=self._identity(variables),
            access_mode=self._access_mode(variables),
            mode_changed=mode_changed,
            starts_fenced=starts_fenced,
            scheduler_on=variables.get("event_scheduler", "ON") == "ON",
            executed=executed,
            committing=committing,
            applied=applied,
            unacknowledged=int(status.get(f"{SEMI_SYNC}no_tx", "0")),
            commits_waiting=waits > 0,
            out_of_connections=waits > 0
            and int(status.get("threads_connected", "0")) >= int(variables.get("max_connections", "0")),
            semi_sync_enforced=not risks,
            semi_sync=variables.get(f"{SEMI_SYNC}enabled") == "ON",
            risks=(*risks, *readers),
            other_readers=readers,
            blockers=tuple(problems),
            upstream=upstream,
            has_list=has_list,
            disabled_events=disabled,
            read_only=is_read_only(variables),
            backup="" if upstream is None else self._backup_blocker(),
            stopping="" if upstream is None else self._stopping(),
            old_plugin=self._has_old_plugin(),
            unproven_boot=self._unproven_boot(),
            unfinished=bool(self._statements.table(_UNFINISHED)),
        )

    def _backup_blocker(self) -> str:
        return ""

    def _unproven_boot(self) -> int | None:
        return None

    def long_writes(self) -> str:
        """Describe the write statements that have run for longer than `set_read_only` waits, or return ''."""
        return blockers.long_writes(self._statements.table, LOCK_WAIT_TIMEOUT)

    def read_only_blockers(self) -> str:
        return blockers.read_only_blockers(self._statements.table)

    def binlog_filters(self) -> tuple[str, ...]:
        """Describe the binlog filters, which change only on a restart. Hangs on MariaDB while commits are stuck."""
        try:
            rows = self._statements.table("SHOW MASTER STATUS")
        except QueryError as error:
            if error.code != _ER_PARSE_ERROR:
                raise
            rows = self._statements.table("SHOW BINARY LOG STATUS")  # since MySQL 8.4
        filters = [f"{name.lower()} = {row[name]}" for row in rows for name in _BINLOG_FILTERS if row[name]]
        return (f"{FILTERED} ({', '.join(filters)}): remove the filter and restart it",) if filters else ()

    def _show_global(self, kind: str) -> dict[str, str]:
        """Return global VARIABLES or STATUS values by lower-case name, with source/replica for master/slave."""
        names = "', '".join((*self._variables(), FLUSH_AT_COMMIT) if kind == "VARIABLES" else _STATUS_VARIABLES)
        rows = self._statements.table(f"SHOW GLOBAL {kind} WHERE Variable_name IN ('{names}')")
        return {_new_terms(str(row["Variable_name"])): str(row["Value"]) for row in rows}

    def _semi_sync_risks(self, variables: Mapping[str, str], status: Mapping[str, str]) -> Iterable[str]:
        values = {name.removeprefix(SEMI_SYNC): value for name, value in (*variables.items(), *status.items())}
        if "enabled" not in values:
            yield "has no semi-sync plugin"
            return
        if values["enabled"] != "ON":
            yield "has semi-sync off"
        elif values.get("status") != "ON":
            yield "has fallen back from semi-sync to asynchronous replication"
        if int(values["timeout"]) < MIN_SEMI_SYNC_TIMEOUT:
            yield f"has a semi-sync timeout of only {int(values['timeout']) / 1000:g} s"
        if values["wait_point"] != "AFTER_SYNC":
            yield f"shows transactions before they are acknowledged (semi-sync's wait point is {values['wait_point']})"
        if values["wait_no_replica"] != "ON":
            yield "skips semi-sync while no replica is connected (wait_no_replica or wait_no_slave is OFF)"

    def _other_readers(self) -> tuple[str, ...]:
        """Return one message that names the binlog readers outside this cluster, or () if there are none.

        Such readers receive unacknowledged transactions, and may acknowledge them.
        """
        readers = self._readers()
        others = sorted({*readers} - self._cluster.accounts) or [
            name for name, is_ours in self._registered_replicas() if not is_ours
        ]
        if not others and len(readers) > self._max_readers:
            time.sleep(_RECHECK_DELAY)  # one of them may be disconnecting
            others = ["an unregistered reader"] if len(self._readers()) > self._max_readers else []
        if not others:
            return ()
        advice = "point them at this cluster. One that has just left can stay listed for a minute"
        return (f"has other readers of its binlog ({', '.join(others)}): {advice}",)

    def _readers(self) -> list[str]:
        return [s.user for s in self.binlog_readers()]

    def _missing_privileges(self) -> Iterable[str]:
        granted = global_privileges(self._statements)
        if "ALL PRIVILEGES" in granted:
            return
        if missing := [name for name in self.privileges if name not in granted]:
            yield f"lacks privileges for the admin account: GRANT {', '.join(missing)} ON *.* is missing"
        if self.flavor is Flavor.MYSQL and granted.isdisjoint(_DEFINER_PRIVILEGES):
            yield (
                f"lacks privileges for the admin account: GRANT {definer_privilege(self.version)} ON *.* is "
                "missing. Run it there with sql_log_bin = 0: in the binlog, it would stop replicas of other versions"
            )

    def check_replication_user(self, endpoint: Address, settings: SourceSettings) -> str | None:
        """Return a message if the replication account could not log in while this server is fenced."""
        if admin_settings(settings) is settings:
            return None
        with contextlib.closing(
            SourceConnection.open(endpoint, settings, Wakeup(), None, RESPONSE_TIMEOUT)
        ) as connection:
            granted = global_privileges(connection)
        super_admits = self.flavor is Flavor.MYSQL or version_number(self.version) < (11, 0, 1)
        if granted & {self.fence_privilege, "ALL PRIVILEGES"} or (super_admits and "SUPER" in granted):
            return None
        return (
            f"would refuse the replication account while fenced, as after a crash: GRANT {self.fence_privilege} ON *.* "
            f"TO {read_user(settings)}"
        )

    def _sessions(self) -> list[Session]:
        rows = self._statements.table("SHOW PROCESSLIST")
        return [
            Session(int(row["Id"] or 0), *(row[name] or "" for name in ("User", "Command", "State", "Info")))
            for row in rows
        ]

    def _stopping(self) -> str:
        """Describe what a STOP REPLICA from any of this cluster's leaders is waiting for; '' if none is running."""
        if not any(
            s.user in self._cluster.accounts and s.statement.startswith("STOP ") and _PROBE not in s.statement
            for s in self._sessions()
        ):
            return ""
        return f"its replication is still stopping, and waits for {self._stop_waits_for()}"

    def _stop_waits_for(self) -> str:
        return "its current transaction or connection attempt to end"

    def upstream(self) -> Upstream | None:
        """Return the state of replication, or None if the server is no replica. This is cheaper than `poll`."""
        channels = self._channels()
        return self._upstream(channels, self._has_list()) if channels else None

    def _upstream(self, rows: Sequence[Row], has_list: bool | None) -> Upstream | None:
        return parse_upstream(rows, self._options(rows[0]), has_list=bool(has_list)) if rows else None

    def _channels(self) -> list[Row]:
        return channel_rows(self._statements.table(self._show_channels))

    def _first_channel(self) -> Row:
        rows = self._channels()
        if not rows:
            raise Refused("its replication settings were deleted meanwhile")
        return rows[0]

    def _has_list(self) -> bool | None:
        return False

    # Changes

    def set_read_only(self, deadline: float | None = None) -> None:
        """Make the server read-only. Raises QueryError (`ER_LOCK_WAIT_TIMEOUT`) if running commits take over
        `LOCK_WAIT_TIMEOUT` seconds.
        """
        self._set(deadline, self._read_only)

    def fence(self, deadline: float | None = None) -> None:
        """Admit only administrators, and kill all clients, so that no client sees a waiting commit succeed."""
        self._set(deadline, self._fenced)
        for _ in range(_KILL_ROUNDS):  # a client that was logging in shows up in a later round
            others = [s for s in self._clients() if _ACK_WAIT_STATE not in s.state]
            if not others:
                break
            self._kill(others, deadline)
        # Kill the semi-sync waiter last: MariaDB then reports success to all commits queued behind it.
        self._kill(self._clients(), deadline)

    def stop_writes(self, deadline: float | None = None) -> None:
        """Stop the event scheduler and set read_only. `fence` alone keeps neither events nor administrators out.
        read_only is skipped while commits wait for an acknowledgement: it cannot be set, and they block later ones.
        """
        variables = self._show_global("VARIABLES")
        if variables.get("event_scheduler") == "ON":
            self._set(deadline, {"event_scheduler": "0"})
        if not is_read_only(variables) and not int(self._show_global("STATUS").get(f"{SEMI_SYNC}wait_sessions", "0")):
            self.set_read_only(deadline)

    def has_active_clients(self) -> bool:
        """Return whether a client that has not been killed is running a statement, which may be a commit."""
        return any(s.command != "Sleep" for s in self._clients())

    def binlog_readers(self) -> list[Session]:
        return [s for s in self._sessions() if s.command.startswith(_DUMP)]

    def _clients(self) -> list[Session]:
        """Return the client sessions: all except this cluster's and the server's own."""
        return [
            s
            for s in self._sessions()
            if s.id != self._cluster.connection_id
            and s.user not in self._cluster.accounts | _SYSTEM_USERS
            and not s.command.startswith((_DUMP, "Daemon", "Killed"))
        ]

    def _kill(self, sessions: Sequence[Session], deadline: float | None) -> None:
        for session in sessions:
            with contextlib.suppress(QueryError, Refused):  # it has already ended, or has more privileges than ours
                self.execute(deadline, f"KILL {session.id}")

    def unfence(self, deadline: float | None = None) -> None:
        """Unfence the server, leaving read_only as it is."""
        self._set(deadline, self._unfenced)

    def make_writable(self, deadline: float | None = None, *, events: bool = False) -> None:
        """Unfence the server and make it writable. With `events`, also start the event scheduler."""
        writable = {**self._writable, **self._unfenced}
        running = {"event_scheduler": "1"} if events and self._scheduler_state() != "DISABLED" else {}
        try:
            self._set(deadline, {**running, **writable})
        except QueryError as error:
            if error.code != _ER_STARTUP:
                raise
            self._set(deadline, writable)
        if deadline is not None and self._access_mode(self._show_global("VARIABLES")) is not AccessMode.READ_WRITE:
            raise DeadlineMissedError(
                "the server was not made writable in time, and another node may be the leader by now"
            )

    def _scheduler_state(self) -> str | None:
        """Return event_scheduler: ON, OFF, or DISABLED, which cannot be changed at run time."""
        return self._show_global("VARIABLES").get("event_scheduler")

    def enable_semi_sync(self, deadline: float | None = None) -> None:
        """Enable semi-sync without a timeout. On a replica this blocks the applier, whose commits wait too."""
        self._set_semi_sync(deadline, self._semi_sync)

    def disable_semi_sync(self, deadline: float | None = None) -> None:
        self._set_semi_sync(deadline, {[*self._semi_sync][-1]: "0"})

    def max_connections(self) -> int:
        return int(self._query_value("SELECT @@GLOBAL.max_connections"))

    def replace_max_connections(self, old: int, new: int) -> None:
        """Set max_connections to `new`, unless the DBA or a restart has changed it from `old`."""
        value = f"IF(@@GLOBAL.max_connections = {old}, {new}, @@GLOBAL.max_connections)"
        self._set(None, {"max_connections": f"CAST({value} AS UNSIGNED)"})  # MySQL would make it a DECIMAL

    def persist_fencing(self) -> None:
        """Make the server start fenced. This does nothing on MariaDB, which needs the settings in my.cnf."""
        return

    def reaches(self, endpoint: Address) -> bool:  # noqa: ARG002
        """Return whether this server can reach another one. Always False on MariaDB, which has no way to test that."""
        return False

    def _control_replication(self, deadline: float | None, statement: str) -> None:
        """Run a statement that stops or starts replication, unless it would queue up behind an earlier stop."""
        if waiting := self._stopping():
            raise StillStopping(waiting)
        try:
            self.execute(deadline, statement)
        except Disconnected as error:
            if self._reconnect is None:
                raise
            # The server goes on with a statement whose client has timed out.
            self.close()
            self._statements, self._cluster = self._reconnect()
            if waiting := self._stopping():
                raise StillStopping(waiting) from error
            self.execute(deadline, statement)

    def stop_replication(self, deadline: float | None = None) -> None:
        self._control_replication(deadline, f"STOP {self._all_channels}")

    def start_replication(self, deadline: float | None = None) -> None:
        self._control_replication(deadline, f"START {self._all_channels}")

    @abstractmethod
    def reset_replication(self, deadline: float | None = None) -> None:
        """Stop replication and delete its configuration, so that it does not resume after a restart."""

    @abstractmethod
    def replicate(self, upstream: Upstream, password: str, deadline: Callable[[], float | None]) -> None:
        """Start replicating from `upstream`, after the server's own last transaction. Options that `upstream` does not
        name keep their values. Stopping can take long, so `deadline` is asked for each batch of statements.
        """

    @abstractmethod
    def repoint(self, node: Address, deadline: Callable[[], float]) -> None:
        """Restart replication at `node`, with all other settings and the position unchanged. For `deadline`, see
        `replicate`.
        """

    @abstractmethod
    def await_applied(self, gtids: ExecutedSet, seconds: int) -> bool:
        """Wait up to `seconds` (less than `RESPONSE_TIMEOUT`) for the server to apply `gtids`, and return whether it
        did.
        """

    def enable_events(self, disabled: Collection[str]) -> tuple[list[str], list[str]]:
        """Enable the events that were replicated from the old source. Returns the enabled names, and the errors.
        `disabled` names the events that were disabled there: a replica gives all events the same status.
        """
        enabled, errors = [], []
        for event in list_events(self._statements, REPLICATED):
            if event.name not in disabled:
                try:
                    set_enabled(self._statements, event, enabled=True)
                    enabled.append(event.name)
                except (QueryError, Refused) as error:
                    errors.append(f"{event.name}: {error}")
        return enabled, errors

    # Differences between MySQL and MariaDB

    _short_timeout: ClassVar[str] = ""  # SQL that precedes a statement which must not wait long for a lock
    _show_channels: ClassVar[str]
    _all_channels: ClassVar[str]  # what follows START and STOP
    _max_readers: ClassVar[int]
    """The most binlog dump threads that this cluster can have on a server, including those of former leaders."""
    _read_only: ClassVar[Mapping[str, str]]
    _writable: ClassVar[Mapping[str, str]]
    _fenced: ClassVar[Mapping[str, str]]
    _unfenced: ClassVar[Mapping[str, str]]
    _semi_sync: ClassVar[Mapping[str, str]]
    """The semi-sync settings that make commits wait. The one that enables semi-sync comes last."""

    @abstractmethod
    def _variables(self) -> tuple[str, ...]: ...

    @abstractmethod
    def _options(self, channel: Row) -> Options:
        """Return the connection options of a replication channel."""

    @abstractmethod
    def _identity(self, variables: Mapping[str, str]) -> str: ...

    @abstractmethod
    def _access_mode(self, variables: Mapping[str, str]) -> AccessMode: ...

    @abstractmethod
    def _read_gtids(self) -> tuple[GtidSet, ExecutedSet, MariadbState]:
        """Return the server's GTIDs, as the `ServerStatus` fields `committing`, `executed` and `applied`."""

    @abstractmethod
    def _registered_replicas(self) -> list[tuple[str, bool]]:
        """Return the name of each registered replica, and whether it is this cluster."""

    @abstractmethod
    def _startup_state(self, variables: Mapping[str, str]) -> tuple[bool, bool | None]:
        """Return whether the access mode has changed since startup, and whether the server starts fenced (or None)."""

    @abstractmethod
    def _blockers(self, variables: Mapping[str, str]) -> Iterable[str]: ...


def global_privileges(statements: Statements, account: str = "") -> set[str]:
    """Return the privileges on ``*.*`` of the session's own account, or of `account`, which is SQL."""
    granted: set[str] = set()
    for row in statements.table(f"SHOW GRANTS FOR {account}" if account else "SHOW GRANTS"):
        match = _GRANT.match(next(iter(row.values())) or "")
        granted |= {name.strip() for name in match[1].split(",")} if match else set()
    return granted


def _new_terms(name: str) -> str:
    return name.lower().replace("master", "source").replace("slave", "replica")


def old_variable(name: str) -> str:
    return name.replace("source", "master").replace("replica", "slave")


def is_read_only(variables: Mapping[str, str]) -> bool:
    """Return whether read_only is set. Since MariaDB 12.0 it can also be NO_LOCK or NO_LOCK_NO_ADMIN."""
    return variables.get("read_only", "OFF") != "OFF"


def definer_privilege(version: str) -> str:
    return _DEFINER_PRIVILEGES[version_number(version) >= (8, 2)]


def admin_settings(settings: SourceSettings) -> SourceSettings:
    """Return the settings with the admin account's credentials, if a separate admin account is configured."""
    failover = settings.failover
    files = {"user_file": failover.admin_user_file, "password_file": failover.admin_password_file}
    return settings if failover.admin_user_file is None else settings.model_copy(update=files)
