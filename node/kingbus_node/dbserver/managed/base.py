"""An admin connection to a managed server: fencing, semi-sync and replication, as far as both flavors share them."""

import contextlib
import math
from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Iterable, Mapping
from typing import ClassVar, Final

from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.config.schema import SourceSettings
from kingbus_node.dbserver.behaviour.read import read_behaviour
from kingbus_node.dbserver.cascades import LOAD_CASCADES, CascadeReader
from kingbus_node.dbserver.client.connection import ServerConnection, read_password, read_user
from kingbus_node.dbserver.dialect import old_variable
from kingbus_node.dbserver.errors import DeadlineMissedError, Disconnected, QueryError, Refused, StillStopping
from kingbus_node.dbserver.events import REPLICATED, list_events, set_enabled
from kingbus_node.dbserver.executor import Executor
from kingbus_node.dbserver.facts.access import AccessMode, read_access
from kingbus_node.dbserver.facts.binlog_status import read_binlog_status
from kingbus_node.dbserver.facts.channels import ChannelStatus, read_channels
from kingbus_node.dbserver.facts.drain import drained_sql, mark_sql, read_drained, read_shutdown_hook
from kingbus_node.dbserver.facts.grants import read_grants
from kingbus_node.dbserver.facts.gtids import ServerGtids, read_gtids
from kingbus_node.dbserver.facts.semi_sync import has_old_semi_sync_names, read_semi_sync
from kingbus_node.dbserver.facts.sessions import ServerSession, read_sessions
from kingbus_node.dbserver.facts.variables import read_variables
from kingbus_node.dbserver.managed import blockers
from kingbus_node.dbserver.managed.cluster_sessions import ClusterIdentity, describe_running_stop, read_clients
from kingbus_node.dbserver.managed.lost_accounts import (
    RESTORE_ACCOUNTS,
    VisibleAccounts,
    read_lost_accounts,
    read_lost_admin,
)
from kingbus_node.dbserver.managed.polling import poll_server, read_upstream
from kingbus_node.dbserver.managed.privileged_clients import (
    read_applications,
    read_privileged_applications,
    watch_for_applications,
)
from kingbus_node.dbserver.managed.quick_skips import SkipReader
from kingbus_node.dbserver.managed.repeated_transactions import RepeatReader
from kingbus_node.dbserver.managed.requirements import (
    FLUSH_AT_COMMIT,
    passes_fence,
)
from kingbus_node.dbserver.managed.status import FILTERED, PolledServer
from kingbus_node.dbserver.managed.upstream import Upstream
from kingbus_node.dbserver.managed.variable_origins import OriginReader
from kingbus_node.dbserver.queries import Queries
from kingbus_node.store.behaviour import Behaviour
from kingbus_node.util import runtime
from kingbus_node.util.addresses import Address
from kingbus_node.util.problems import Message, Text
from kingbus_node.util.waiting import wait_until
from kingbus_node.util.wakeup import Wakeup

RESPONSE_TIMEOUT: Final = 3.0
"""Timeout in seconds for a server's response. All queries in this module are cheap."""
START_TIMEOUT: Final = 20.0
"""Timeout in seconds for START REPLICA. MySQL starts its workers one after the other, and each syncs a table."""
LOCK_WAIT_TIMEOUT: Final = 2
"""Seconds that setting read_only waits for commits in progress."""
ER_LOCK_WAIT_TIMEOUT: Final = 1205
_ER_STARTUP: Final = 1408
"""MariaDB cannot set event_scheduler, because its event table is corrupt."""
_ER_WRONG_VALUE_FOR_VAR: Final = 1231
_LATE: Final = "the change was not made in time, and another node may be the leader by now"
_CLOCK_LIFETIME: Final = 0.25
"""Seconds for which a reading of the server's clock is used. It is short, because that clock may be set back."""

KILL_ROUNDS: Final = 20  # a client that was logging in shows up in a later round
_KILLED_WAIT: Final = 1.0  # seconds
_KILLED_POLL_INTERVAL: Final = 0.005


class ServerDrained(Refused):
    """A server that is about to stop, and so must not be unfenced."""


class ManagedServer(ABC):
    """An admin connection to a managed server. Not thread-safe. Call `close` once.

    Methods raise Disconnected, Refused or QueryError. Those that take `deadline`, a `time.monotonic` deadline or None
    for no deadline, also raise DeadlineMissedError. Those that stop or start replication also raise StillStopping,
    after which the connection remains usable.
    """

    def __init__(
        self,
        server: Executor,
        cluster: ClusterIdentity,
        *,
        old_plugin: bool = False,
        reconnect: Callable[[], tuple[Executor, ClusterIdentity]] | None = None,
    ) -> None:
        """`old_plugin`: MySQL has rpl_semi_sync_master. Only for a dry run, which may not be able to ask."""
        self._server = server
        self.cluster = cluster
        self.dialect = server.dialect
        self._reconnect = reconnect
        self._old_plugin = old_plugin
        self._last_clock_offset = 0.0
        self._clock_expires_at = -math.inf
        self._origins = OriginReader()
        self._repeats = RepeatReader()
        self._skips = SkipReader()
        self._cascades = CascadeReader()

    def close(self) -> None:
        self._server.close()

    def __enter__(self) -> ManagedServer:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def execute(self, deadline: float | None, *statements: str, timeout: float | None = None) -> None:
        """Run the statements as one batch, or none of them if `deadline` has passed when the server receives it."""
        batch = list(statements)
        if deadline is not None:
            offset = self._clock_offset()
            if deadline <= runtime.monotonic():
                raise DeadlineMissedError(_LATE)
            condition = f"UNIX_TIMESTAMP(NOW(6)) < {deadline + offset:.6f}"
            batch.insert(0, f"SET SESSION sql_mode = IF({condition}, @@SESSION.sql_mode, 'too late')")
        try:
            self._server.run(*batch, timeout=timeout)
        except QueryError as error:
            if error.code == _ER_WRONG_VALUE_FOR_VAR and "too late" in error.whole_text:
                raise DeadlineMissedError(_LATE) from error
            raise

    def _clock_offset(self) -> float:
        """Return a lower bound on the server's Unix time minus `time.monotonic`, so that deadlines err on the early
        side. Changes that directly follow each other share one reading.
        """
        asked_at = runtime.monotonic()
        if asked_at >= self._clock_expires_at:
            clock = float(self._server.required_value("SELECT UNIX_TIMESTAMP(NOW(6))"))
            self._last_clock_offset = clock - runtime.monotonic()
            self._clock_expires_at = asked_at + _CLOCK_LIFETIME
        return self._last_clock_offset

    def _set(self, deadline: float | None, values: Mapping[str, str]) -> None:
        self.execute(deadline, _set_globals(values))

    def _open(self, deadline: float | None, values: Mapping[str, str]) -> None:
        """Set variables that let clients in. Raises ServerDrained, also if the drain began after the last poll."""
        # The server checks the mark itself, because a hook that has fenced it may return before our statement arrives.
        guard = f"SET SESSION sql_mode = IF({drained_sql(self.dialect)}, 'drained', @@SESSION.sql_mode)"
        try:
            if deadline is not None:
                self.execute(deadline, guard, _set_globals(values))
                return
            if not read_drained(self._server):  # a command, whose SQL may be shown to a person
                self._set(None, values)
                return
        except QueryError as error:
            if error.code != _ER_WRONG_VALUE_FOR_VAR or not read_drained(self._server):
                raise
        raise ServerDrained("the server is drained for shutdown, and stays closed to applications until it restarts")

    def _set_semi_sync(self, deadline: float | None, values: Mapping[str, str]) -> None:
        old = self._has_old_plugin()
        self._set(deadline, {old_variable(name) if old else name: value for name, value in values.items()})

    def _has_old_plugin(self) -> bool:
        return self.dialect.has_two_semi_sync_plugins and (self._old_plugin or has_old_semi_sync_names(self._server))

    # Reading

    @property
    def queries(self) -> Queries:
        """The connection, for the readers of facts."""
        return self._server

    def behaviour(self) -> Behaviour:
        return read_behaviour(self._server)

    def volatile_variables(self) -> frozenset[str]:
        """Return the variables that a restart would reset, on a server that can persist none."""
        if self.dialect.has_set_persist:
            return frozenset()
        rows = self._server.query(
            "SELECT LOWER(VARIABLE_NAME) FROM information_schema.SYSTEM_VARIABLES WHERE GLOBAL_VALUE_ORIGIN = 'SQL'"
        )
        return frozenset(str(name) for (name,) in rows)

    def poll(self, *, is_routine: bool = False) -> PolledServer:
        """Return the server's state: see `poll_server`."""
        return poll_server(
            self._server, self.cluster, self._origins, self._repeats, self._skips, self._cascades, is_routine=is_routine
        )

    def upstream(self) -> Upstream | None:
        return read_upstream(self._server)

    def gtids(self) -> ServerGtids:
        return read_gtids(self._server)

    def is_drained(self) -> bool:
        return read_drained(self._server)

    def long_writes(self) -> str:
        """Describe the write statements that have run for longer than `set_read_only` waits, or return ''."""
        return blockers.long_writes(self._server, LOCK_WAIT_TIMEOUT)

    def read_only_blockers(self) -> str:
        return blockers.read_only_blockers(self._server)

    def binlog_filters(self) -> tuple[str, ...]:
        """Describe the binlog filters, which change only on a restart. Hangs on MariaDB while commits are stuck."""
        status = read_binlog_status(self._server)
        if status is None or not status.filters:
            return ()
        filters = ", ".join(f"{name} = {value}" for name, value in status.filters.items())
        return (f"{FILTERED} ({filters}): remove the filter and restart it",)

    def check_replication_user(self, endpoint: Address, settings: SourceSettings) -> Text | None:
        """Return a message if the replication account could not read the binlog while this server is fenced."""
        if admin_settings(settings) is settings:
            return None
        with contextlib.closing(
            ServerConnection.open(endpoint, settings, Wakeup(), None, RESPONSE_TIMEOUT)
        ) as connection:
            grants = read_grants(connection)
        if not grants.has("REPLICATION SLAVE"):
            return Message("has lost REPLICATION SLAVE for the replication account: run ", RESTORE_ACCOUNTS)
        if passes_fence(self.dialect, grants):
            return None
        grant = grants.statement([self.dialect.fence_privilege])
        return f"would refuse the replication account while fenced, as after a crash: {grant}"

    def lost_accounts(self, settings: SourceSettings, visible: VisibleAccounts) -> list[str]:
        """Return the nodes' users that the grant tables have lost, as far as they are `visible`."""
        if visible is VisibleAccounts.ALL:
            return read_lost_accounts(self._server, node_passwords(settings))
        return read_lost_admin(self._server, read_user(admin_settings(settings)))

    def _first_channel(self) -> ChannelStatus:
        channels = read_channels(self._server)
        if not channels:
            raise Refused("its replication settings were deleted meanwhile, as by RESET REPLICA ALL")
        return channels[0]

    # Changes

    def set_read_only(self, deadline: float | None = None) -> None:
        """Make the server read-only. Raises QueryError (`ER_LOCK_WAIT_TIMEOUT`) if running commits take over
        `LOCK_WAIT_TIMEOUT` seconds.
        """
        self._set(deadline, self._read_only)

    def fence(self, deadline: float | None = None) -> None:
        """Admit only administrators, and kill all clients, so that no client sees a waiting commit succeed."""
        self._set(deadline, self._fenced)
        self._kill_clients(deadline)

    def await_killed(self) -> None:
        """Wait for the sessions that `fence` has killed, for as long as they keep ending. They can still log
        transactions: a commit that had begun, and the DROP of their temporary tables.
        """
        remaining = self._killed_sessions()  # only these: MariaDB also lists each client that its fence refuses

        def ended() -> set[int]:
            return remaining - self._killed_sessions()

        while remaining and (gone := wait_until(ended, _KILLED_WAIT, _KILLED_POLL_INTERVAL)):
            remaining -= gone

    def _killed_sessions(self) -> set[int]:
        return {session.id for session in read_sessions(self._server) if session.command == "Killed"}

    def fence_for_shutdown(self, deadline: float | None = None) -> None:
        """Fence a drained source also against privileged clients, until it restarts or its drain is undone."""
        self.fence(deadline)

    def _undo_fence_for_shutdown(self) -> list[str]:
        return []

    def has_clients(self) -> bool:
        return bool(read_clients(self._server, self.cluster))

    def watch_for_applications(self) -> set[str]:
        """Return the applications that pass the fence: see `privileged_clients`. A dry run finds none."""
        return self._server.after_changes(lambda: watch_for_applications(self._server, self.cluster), set[str]())

    def privileged_applications(self, known: Collection[int]) -> dict[int, str]:
        return read_privileged_applications(self._server, self.cluster, known)

    def has_shutdown_hook(self) -> bool:
        return read_shutdown_hook(self._server)

    def stop_writes(self, deadline: float | None = None) -> None:
        """Stop the event scheduler and set read_only. `fence` alone keeps neither events nor administrators out.
        read_only is skipped while commits wait for an acknowledgement: it cannot be set, and they block later ones.
        """
        if self._scheduler_state() == "ON":
            self._set(deadline, {"event_scheduler": "0"})
        if not read_access(self._server).is_read_only and not read_semi_sync(self._server).waiting:
            self.set_read_only(deadline)

    def has_active_clients(self) -> bool:
        """Return whether a client that has not been killed is running a statement, which may be a commit."""
        return any(s.command != "Sleep" for s in read_clients(self._server, self.cluster))

    def end_applications(self, deadline: float) -> None:
        """Kill the clients that use a database with user data, except backups and administrators."""
        self._kill_sessions(read_applications(self._server, self.cluster), deadline)

    def _kill_sessions(self, sessions: Iterable[ServerSession], deadline: float | None) -> None:
        for session in sessions:
            with contextlib.suppress(QueryError, Refused):  # it has already ended, or has more privileges than ours
                self.execute(deadline, f"KILL {session.id}")

    def _kill_clients(self, deadline: float | None) -> None:
        for _ in range(KILL_ROUNDS):
            if not (clients := read_clients(self._server, self.cluster)):
                return
            self._kill_sessions(clients, deadline)

    def unfence(self, deadline: float | None = None) -> None:
        """Unfence the server unless it is drained, leaving read_only as it is."""
        with contextlib.suppress(ServerDrained):
            self._open(deadline, self._unfenced)

    def set_drained(self, deadline: float | None = None, *, drained: bool) -> None:
        """Add or remove the mark of a drained server."""
        undo = [] if drained else self._undo_fence_for_shutdown()
        self.execute(deadline, *undo, mark_sql(self.dialect, drained=drained))

    def undo_drain(self, *, unfence: bool) -> None:
        """Remove the mark where no leader acts on it. One batch, so that an interruption leaves no stray fence."""
        statements = [*self._undo_fence_for_shutdown(), mark_sql(self.dialect, drained=False)]
        if unfence:
            statements.append(_set_globals(self._unfenced))
        self.execute(None, *statements)

    def load_cascades(self) -> None:
        """Keep the first writes after a restart from skipping the cascades of foreign keys."""
        if self.dialect.may_skip_cascades:
            self.execute(None, LOAD_CASCADES, timeout=START_TIMEOUT)

    def make_writable(self, deadline: float | None = None, *, events: bool = False) -> None:
        """Unfence the server and make it writable. With `events`, also start the event scheduler.
        Raises ServerDrained.
        """
        writable = {**self._writable, **self._unfenced}
        running = {"event_scheduler": "1"} if events and self._scheduler_state() != "DISABLED" else {}
        try:
            self._open(deadline, {**running, **writable})
        except QueryError as error:
            if error.code != _ER_STARTUP:
                raise
            self._open(deadline, writable)
        if deadline is not None and read_access(self._server).mode is not AccessMode.READ_WRITE:
            raise DeadlineMissedError(
                "the server was not made writable in time, and another node may be the leader by now"
            )

    def _scheduler_state(self) -> str | None:
        """Return event_scheduler: ON, OFF, or DISABLED, which cannot be changed at run time."""
        return read_variables(self._server, ["event_scheduler"]).get("event_scheduler")

    def enable_semi_sync(self, deadline: float | None = None) -> None:
        """Enable semi-sync without a timeout. On a replica this blocks the applier, whose commits wait too."""
        self._set_semi_sync(deadline, self.dialect.semi_sync_settings)

    def disable_semi_sync(self, deadline: float | None = None) -> None:
        self._set_semi_sync(deadline, {[*self.dialect.semi_sync_settings][-1]: "0"})

    def flush_commits(self, deadline: float | None = None, *, persist: bool = True) -> None:
        """Make InnoDB flush its log at each commit until the next restart, or with `persist` on MySQL permanently."""
        scope = "PERSIST" if persist and self.dialect.has_set_persist else "GLOBAL"
        self.execute(deadline, f"SET {scope} {FLUSH_AT_COMMIT} = 1")

    def sync_binlog(self, deadline: float | None = None) -> None:
        """Sync the binlog at each commit, until the next restart."""
        self._set(deadline, {"sync_binlog": "1"})

    def rotate_binlog(self, deadline: float | None = None) -> None:
        """Begin a new binlog file."""
        self.execute(deadline, "FLUSH LOCAL BINARY LOGS")

    def log_harmless_statement(self, deadline: float | None = None) -> None:
        """Write a transaction to the binlog that changes no data, even while the server is read-only."""
        self.execute(deadline, "FLUSH ENGINE LOGS")

    def max_connections(self) -> int:
        return int(self._server.required_value("SELECT @@GLOBAL.max_connections"))

    def replace_max_connections(self, old: int, new: int) -> None:
        """Set max_connections to `new`, unless the DBA or a restart has changed it from `old`."""
        value = f"IF(@@GLOBAL.max_connections = {old}, {new}, @@GLOBAL.max_connections)"
        self._set(None, {"max_connections": f"CAST({value} AS UNSIGNED)"})  # MySQL would make it a DECIMAL

    def persist_fencing(self) -> None:
        """Make the server start fenced. This does nothing on MariaDB, which needs the settings in my.cnf."""
        return

    def unpersist_fencing(self, deadline: float | None = None) -> None:  # noqa: ARG002
        """Undo `persist_fencing`."""
        return

    def reaches(self, endpoint: Address, timeout: int | None = None) -> bool:  # noqa: ARG002
        """Return whether this server can reach another one. Always False on MariaDB, which has no way to test that.
        `timeout`: the seconds after which the server itself is to give up.
        """
        return False

    def _control_replication(self, deadline: float | None, statement: str, timeout: float | None = None) -> None:
        """Run a statement that stops or starts replication, unless it would queue up behind an earlier stop."""
        if waiting := describe_running_stop(self._server, self.cluster):
            raise StillStopping(waiting)
        try:
            self.execute(deadline, statement, timeout=timeout)
        except Disconnected as error:
            if self._reconnect is None:
                raise
            # The server goes on with a statement whose client has timed out.
            self.close()
            self._server, self.cluster = self._reconnect()
            self._clock_expires_at = -math.inf
            if waiting := describe_running_stop(self._server, self.cluster):
                raise StillStopping(waiting) from error
            self.execute(deadline, statement, timeout=timeout)

    def stop_replication(self, deadline: float | None = None) -> None:
        self._control_replication(deadline, f"STOP {self.dialect.all_channels}")

    def start_replication(self, deadline: float | None = None) -> None:
        self._control_replication(deadline, f"START {self.dialect.all_channels}", START_TIMEOUT)

    def stop_applier(self, channel: str, deadline: float | None = None) -> None:
        self._control_replication(deadline, self.dialect.stop_replica(channel, "SQL_THREAD"))

    def start_applier(self, channel: str, deadline: float | None = None) -> None:
        self._control_replication(deadline, self.dialect.start_replica(channel, "SQL_THREAD"), START_TIMEOUT)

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
        enabled = []
        errors = []
        for event in list_events(self._server, REPLICATED):
            if event.name not in disabled:
                try:
                    set_enabled(self._server, event, enabled=True)
                    enabled.append(event.name)
                except (QueryError, Refused) as error:
                    errors.append(f"{event.name}: {error}")
        return enabled, errors

    # Differences between MySQL and MariaDB

    _read_only: ClassVar[Mapping[str, str]]
    _writable: ClassVar[Mapping[str, str]]
    _fenced: ClassVar[Mapping[str, str]]
    _unfenced: ClassVar[Mapping[str, str]]


def _set_globals(values: Mapping[str, str]) -> str:
    return "SET " + ", ".join(f"GLOBAL {name} = {value}" for name, value in values.items())


def node_passwords(settings: SourceSettings) -> dict[str, bytes]:
    """Return the passwords of the replication account and the admin account, by user. Raises Refused."""
    return {read_user(one): read_password(one.password_file) for one in (settings, admin_settings(settings))}


def admin_settings(settings: SourceSettings) -> SourceSettings:
    """Return the settings with the admin account's credentials, if a separate admin account is configured."""
    failover = settings.failover
    files = {"user_file": failover.admin_user_file, "password_file": failover.admin_password_file}
    return settings if failover.admin_user_file is None else settings.model_copy(update=files)
