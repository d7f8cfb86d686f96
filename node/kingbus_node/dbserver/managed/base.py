"""An admin connection to a managed server: polling, fencing and semi-sync, as far as both flavors share them."""

from __future__ import annotations

import contextlib
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import ClassVar, Final

from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.config.schema import SourceSettings
from kingbus_node.dbserver.client.connection import ServerConnection
from kingbus_node.dbserver.dialect import Options, old_variable
from kingbus_node.dbserver.errors import DeadlineMissedError, Disconnected, QueryError, Refused, StillStopping
from kingbus_node.dbserver.events import REPLICATED, list_events, set_enabled
from kingbus_node.dbserver.executor import Executor
from kingbus_node.dbserver.facts.access import ACCESS_VARIABLES, Access, AccessMode, read_access
from kingbus_node.dbserver.facts.binlog_status import read_binlog_status
from kingbus_node.dbserver.facts.channels import ChannelStatus, read_channels
from kingbus_node.dbserver.facts.grants import read_grants
from kingbus_node.dbserver.facts.gtids import read_gtids
from kingbus_node.dbserver.facts.identity import ServerIdentity
from kingbus_node.dbserver.facts.semi_sync import SEMI_SYNC_STATUS, SEMI_SYNC_VARIABLES, SemiSync, read_semi_sync
from kingbus_node.dbserver.facts.sessions import (
    ServerSession,
    read_binlog_readers,
    read_registered_replicas,
    read_sessions,
)
from kingbus_node.dbserver.facts.variables import Variables, read_status, read_variables
from kingbus_node.dbserver.managed import blockers
from kingbus_node.dbserver.managed.requirements import (
    JUDGED_VARIABLES,
    passes_fence,
    promotion_blockers,
)
from kingbus_node.dbserver.managed.status import FILTERED, PolledServer
from kingbus_node.dbserver.managed.upstream import Upstream, upstream_of
from kingbus_node.dbserver.markers import has_unfinished_work
from kingbus_node.util.addresses import Address
from kingbus_node.util.wakeup import Wakeup

RESPONSE_TIMEOUT: Final = 3.0
"""Timeout in seconds for a server's response. All queries in this module are cheap."""
LOCK_WAIT_TIMEOUT: Final = 2
"""Seconds that setting read_only waits for commits in progress."""
ER_LOCK_WAIT_TIMEOUT: Final = 1205
_RECHECK_DELAY: Final = 0.2
_ER_STARTUP: Final = 1408
"""MariaDB cannot set event_scheduler, because its event table is corrupt."""
_ER_WRONG_VALUE_FOR_VAR: Final = 1231
_LATE: Final = "the change was not made in time, and another node may be the leader by now"

_SYSTEM_USERS: Final = frozenset({"system user", "event_scheduler"})
_ACK_WAIT_STATE: Final = "semi-sync ACK"
"""Part of the processlist state of a session that waits for a semi-sync acknowledgement."""
_PROBE: Final = "FOR CHANNEL 'kingbus_"
"""Part of the statements with which Kingbus tests a MySQL server. They do not concern its replication."""
_KILL_ROUNDS: Final = 20
_POLLED_VARIABLES: Final = (
    *("server_id", "server_uuid", "max_connections", "event_scheduler", "persisted_globals_load"),
    *ACCESS_VARIABLES,
    *SEMI_SYNC_VARIABLES,
    *JUDGED_VARIABLES,
)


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

    def __init__(
        self,
        server: Executor,
        cluster: ClusterIdentity,
        *,
        old_plugin: bool = False,
        reconnect: Callable[[], tuple[Executor, ClusterIdentity]] | None = None,
    ) -> None:
        """`old_plugin`: MySQL has rpl_semi_sync_master. Only for a dry run, which may not be able to ask."""
        self._server, self._cluster = server, cluster
        self.dialect = server.dialect
        self._reconnect = reconnect
        self._old_plugin = old_plugin

    def close(self) -> None:
        self._server.close()

    def __enter__(self) -> ManagedServer:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def execute(self, deadline: float | None, *statements: str) -> None:
        """Run the statements as one batch, or none of them if `deadline` has passed when the server receives it."""
        batch = list(statements)
        if deadline is not None:
            clock = float(self._server.required_value("SELECT UNIX_TIMESTAMP(NOW(6))"))
            # read after the server's clock, so that the deadline errs on the early side
            left = deadline - time.monotonic()
            if left <= 0:
                raise DeadlineMissedError(_LATE)
            condition = f"UNIX_TIMESTAMP(NOW(6)) < {clock + left:.6f}"
            batch.insert(0, f"SET SESSION sql_mode = IF({condition}, @@SESSION.sql_mode, 'too late')")
        try:
            self._server.run(*batch)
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
        return self.dialect.has_two_semi_sync_plugins and (
            self._old_plugin or read_semi_sync(self._server).has_old_names
        )

    # Polling

    def poll(self, *, is_routine: bool = False) -> PolledServer:
        """Return the server's state. `is_routine`: nobody asked for this poll, so a dump may be loading there."""
        server, dialect = self._server, self.dialect
        variables = read_variables(server, (*_POLLED_VARIABLES, *dialect.required_for_failover))
        status = read_status(server, ("threads_connected", *SEMI_SYNC_STATUS))
        identity, access = ServerIdentity.of(variables), Access.of(dialect, variables)
        semi_sync = SemiSync.of(variables, status)
        readers = self._other_readers()
        mode_changed, starts_fenced = self._startup_state(variables)
        problems = tuple(promotion_blockers(dialect, variables, semi_sync, read_grants(server)))
        # MySQL (seen on 8.4.2) crashes if its list of sources is read while a dump has dropped that table. A server
        # that is being loaded is not a replica, and gets its GTIDs from Kingbus only afterwards.
        channels = read_channels(server)
        may_be_loading = not channels and ((is_routine and access.is_read_only) or not read_gtids(server).executed)
        has_list = None if may_be_loading else self._has_list()
        upstream = self._upstream(channels, has_list)
        disabled = None
        with contextlib.suppress(QueryError):  # MariaDB's event table may be locked, corrupt or disabled
            events = list_events(server, "STATUS <> 'ENABLED'", dialect.brief_query_prefix)
            disabled = tuple(sorted(event.name for event in events))
        # Read the GTIDs last, so that they include every commit made before the semi-sync state was read.
        gtids = read_gtids(server)
        is_full = int(status["threads_connected"]) >= int(variables["max_connections"])
        return PolledServer(
            dialect=dialect,
            identity=identity,
            access=access,
            semi_sync=semi_sync,
            gtids=gtids,
            upstream=upstream,
            has_list=has_list,
            mode_changed=mode_changed,
            starts_fenced=starts_fenced,
            scheduler_on=variables.get("event_scheduler", "ON") == "ON",
            disabled_events=disabled,
            is_full=is_full,
            blockers=problems,
            other_readers=readers,
            binlog_filters=(),
            backup="" if upstream is None else self._backup_blocker(),
            stopping="" if upstream is None else self._stopping(),
            unproven_boot=self._unproven_boot(),
            unfinished=has_unfinished_work(server),
        )

    def _backup_blocker(self) -> str:
        return ""

    def _unproven_boot(self) -> int | None:
        return None

    def long_writes(self) -> str:
        """Describe the write statements that have run for longer than `set_read_only` waits, or return ''."""
        return blockers.long_writes(read_sessions(self._server), LOCK_WAIT_TIMEOUT)

    def read_only_blockers(self) -> str:
        return blockers.read_only_blockers(self._server)

    def binlog_filters(self) -> tuple[str, ...]:
        """Describe the binlog filters, which change only on a restart. Hangs on MariaDB while commits are stuck."""
        status = read_binlog_status(self._server)
        if status is None or not status.filters:
            return ()
        filters = ", ".join(f"{name} = {value}" for name, value in status.filters.items())
        return (f"{FILTERED} ({filters}): remove the filter and restart it",)

    def _other_readers(self) -> tuple[str, ...]:
        """Return one message that names the binlog readers outside this cluster, or () if there are none.

        Such readers receive unacknowledged transactions, and may acknowledge them.
        """
        readers = self._readers()
        others = sorted({*readers} - self._cluster.accounts) or [
            replica.uuid or f"server_id {replica.server_id}"
            for replica in read_registered_replicas(self._server)
            if not self._is_this_cluster(replica)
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

    def check_replication_user(self, endpoint: Address, settings: SourceSettings) -> str | None:
        """Return a message if the replication account could not log in while this server is fenced."""
        if admin_settings(settings) is settings:
            return None
        with contextlib.closing(
            ServerConnection.open(endpoint, settings, Wakeup(), None, RESPONSE_TIMEOUT)
        ) as connection:
            grants = read_grants(connection)
        if passes_fence(self.dialect, grants):
            return None
        grant = grants.statement([self.dialect.fence_privilege])
        return f"would refuse the replication account while fenced, as after a crash: {grant}"

    def _stopping(self) -> str:
        """Describe what a STOP REPLICA from any of this cluster's leaders is waiting for; '' if none is running."""
        if not any(
            s.user in self._cluster.accounts and s.statement.startswith("STOP ") and _PROBE not in s.statement
            for s in read_sessions(self._server)
        ):
            return ""
        return f"its replication is still stopping, and waits for {self._stop_waits_for()}"

    def _stop_waits_for(self) -> str:
        return "its current transaction or connection attempt to end"

    def upstream(self) -> Upstream | None:
        """Return the state of replication, or None if the server is no replica. This is cheaper than `poll`."""
        channels = read_channels(self._server)
        return self._upstream(channels, self._has_list()) if channels else None

    def _upstream(self, channels: Sequence[ChannelStatus], has_list: bool | None) -> Upstream | None:
        return upstream_of(channels, self._options(channels[0]), has_list=bool(has_list)) if channels else None

    def _options(self, channel: ChannelStatus) -> Options:
        return channel.options

    def _first_channel(self) -> ChannelStatus:
        channels = read_channels(self._server)
        if not channels:
            raise Refused("its replication settings were deleted meanwhile")
        return channels[0]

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
        if self._scheduler_state() == "ON":
            self._set(deadline, {"event_scheduler": "0"})
        if not read_access(self._server).is_read_only and not read_semi_sync(self._server).waiting:
            self.set_read_only(deadline)

    def has_active_clients(self) -> bool:
        """Return whether a client that has not been killed is running a statement, which may be a commit."""
        return any(s.command != "Sleep" for s in self._clients())

    def binlog_readers(self) -> Sequence[ServerSession]:
        return read_binlog_readers(self._server)

    def _clients(self) -> list[ServerSession]:
        """Return the client sessions: all except this cluster's and the server's own."""
        return [
            s
            for s in read_sessions(self._server)
            if s.id != self._cluster.connection_id
            and s.user not in self._cluster.accounts | _SYSTEM_USERS
            and not s.reads_binlog
            and s.command not in ("Daemon", "Killed")
        ]

    def _kill(self, sessions: Sequence[ServerSession], deadline: float | None) -> None:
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

    def max_connections(self) -> int:
        return int(self._server.required_value("SELECT @@GLOBAL.max_connections"))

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
            self._server, self._cluster = self._reconnect()
            if waiting := self._stopping():
                raise StillStopping(waiting) from error
            self.execute(deadline, statement)

    def stop_replication(self, deadline: float | None = None) -> None:
        self._control_replication(deadline, f"STOP {self.dialect.all_channels}")

    def start_replication(self, deadline: float | None = None) -> None:
        self._control_replication(deadline, f"START {self.dialect.all_channels}")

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
        for event in list_events(self._server, REPLICATED):
            if event.name not in disabled:
                try:
                    set_enabled(self._server, event, enabled=True)
                    enabled.append(event.name)
                except (QueryError, Refused) as error:
                    errors.append(f"{event.name}: {error}")
        return enabled, errors

    # Differences between MySQL and MariaDB

    _max_readers: ClassVar[int]
    """The most binlog dump threads that this cluster can have on a server, including those of former leaders."""
    _read_only: ClassVar[Mapping[str, str]]
    _writable: ClassVar[Mapping[str, str]]
    _fenced: ClassVar[Mapping[str, str]]
    _unfenced: ClassVar[Mapping[str, str]]

    @abstractmethod
    def _is_this_cluster(self, replica: ServerIdentity) -> bool: ...

    @abstractmethod
    def _startup_state(self, variables: Variables) -> tuple[bool, bool | None]:
        """Return whether the access mode has changed since startup, and whether the server starts fenced (or None)."""


def admin_settings(settings: SourceSettings) -> SourceSettings:
    """Return the settings with the admin account's credentials, if a separate admin account is configured."""
    failover = settings.failover
    files = {"user_file": failover.admin_user_file, "password_file": failover.admin_password_file}
    return settings if failover.admin_user_file is None else settings.model_copy(update=files)
