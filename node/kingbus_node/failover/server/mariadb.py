"""The statements that poll, fence and promote a MariaDB server."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from types import MappingProxyType
from typing import Final

from kingbus_node.binlog.constants import Flavor
from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.binlog.mariadb import MariadbGtid, MariadbState
from kingbus_node.failover.server import init_connect
from kingbus_node.failover.server.base import ManagedServer, Session, is_read_only
from kingbus_node.failover.server.channel import TLS_FILES, Row, assignments, quote, read_options
from kingbus_node.failover.server.status import AccessMode, Options, Upstream
from kingbus_node.source.checks import version_number
from kingbus_node.source.connector import STRIDE
from kingbus_node.util.addresses import Address

_IGNORED_KILL_ERRORS: Final = "1094, 1095"
"""ER_NO_SUCH_THREAD, ER_KILL_DENIED_ERROR: the session has already ended, or has more privileges than ours."""
_NUMBER_OPTIONS: Final = {
    "CONNECT_RETRY": "Connect_Retry",
    "SSL_VERIFY_SERVER_CERT": "Master_SSL_Verify_Server_Cert",
    "HEARTBEAT_PERIOD": "Slave_heartbeat_period",
}
"""The column of each option in SHOW ALL SLAVES STATUS."""


class MariadbServer(ManagedServer):
    flavor = Flavor.MARIADB
    fence_privilege = "CONNECTION ADMIN"
    oldest = (10, 5, 9)  # the first with the SLAVE MONITOR privilege
    required_on = ("log_bin", "log_slave_updates")
    privileges = (
        *("REPLICATION SLAVE", "BINLOG MONITOR", "RELOAD", "PROCESS", "EVENT", "SET USER", "SLAVE MONITOR"),
        *("CONNECTION ADMIN", "READ_ONLY ADMIN", "REPLICATION SLAVE ADMIN", "REPLICATION MASTER ADMIN"),
        "SUPER",
    )
    _short_timeout = "SET STATEMENT max_statement_time = 0.5 FOR "
    _show_channels = "SHOW ALL SLAVES STATUS"
    _all_channels = "ALL SLAVES"
    _max_readers = 3
    _read_only = MappingProxyType({"read_only": "1"})
    _writable = MappingProxyType({"read_only": "0"})
    _fenced = MappingProxyType({"init_connect": init_connect.FENCED_SQL})
    _unfenced = MappingProxyType({"init_connect": init_connect.UNFENCED_SQL})
    _semi_sync = MappingProxyType(
        {
            "rpl_semi_sync_master_timeout": "18446744073709551615",
            "rpl_semi_sync_master_wait_point": "'AFTER_SYNC'",
            "rpl_semi_sync_master_wait_no_slave": "1",
            "rpl_semi_sync_master_enabled": "1",
        }
    )

    def _variables(self) -> tuple[str, ...]:
        return (
            *("read_only", "init_connect", "max_connections", "server_id", "log_bin", "log_slave_updates"),
            *("slave_skip_errors", "slave_exec_mode", "event_scheduler"),
            *self._semi_sync,
        )

    def _options(self, channel: Row) -> Options:
        return read_options(channel, TLS_FILES, _NUMBER_OPTIONS)

    def _identity(self, variables: Mapping[str, str]) -> str:
        return f"server_id:{variables.get('server_id')}"

    def _access_mode(self, variables: Mapping[str, str]) -> AccessMode:
        if init_connect.is_fenced(variables.get("init_connect", "")):
            return AccessMode.FENCED
        return AccessMode.READ_ONLY if is_read_only(variables) else AccessMode.READ_WRITE

    def _read_gtids(self) -> tuple[GtidSet, ExecutedSet, MariadbState]:
        applied = MariadbState.parse(self._query_value("SELECT @@GLOBAL.gtid_slave_pos"))
        return GtidSet(), MariadbState.parse(self._query_value("SELECT @@GLOBAL.gtid_binlog_state")), applied

    def _registered_replicas(self) -> list[tuple[str, bool]]:
        ids = [int(row["Server_id"] or 0) for row in self._statements.table("SHOW SLAVE HOSTS")]
        return [(f"server_id {id_}", (id_ - self._cluster.server_id) % STRIDE == 0) for id_ in ids]

    def _blockers(self, variables: Mapping[str, str]) -> Iterable[str]:  # noqa: ARG002
        if version_number(self.version) < self.oldest:
            yield f"runs MariaDB {self.version}: expected 10.5.9 or newer"

    def _startup_state(self, variables: Mapping[str, str]) -> tuple[bool, bool | None]:
        changed = self._query_value(
            "SELECT COUNT(*) FROM information_schema.SYSTEM_VARIABLES "
            "WHERE VARIABLE_NAME IN ('READ_ONLY', 'INIT_CONNECT') AND GLOBAL_VALUE_ORIGIN = 'SQL'"
        )
        if changed != "0":
            return True, None
        return False, self._access_mode(variables) is AccessMode.FENCED and is_read_only(variables)

    def _kill(self, sessions: Sequence[Session], deadline: float | None) -> None:
        # One batch: a thousand round trips would be slow.
        kills = " ".join(f"KILL {session.id};" for session in sessions)
        if kills:
            self.execute(
                deadline, f"BEGIN NOT ATOMIC DECLARE CONTINUE HANDLER FOR {_IGNORED_KILL_ERRORS} BEGIN END; {kills} END"
            )

    def set_read_only(self, deadline: float | None = None) -> None:
        super().set_read_only(deadline)
        if self._scheduler_state() == "ON":
            self._set(deadline, {"event_scheduler": "0"})  # read_only does not stop events that are defined by root

    def make_writable(self, deadline: float | None = None, *, events: bool = False) -> None:
        wanted = init_connect.wants_scheduler(self._show_global("VARIABLES").get("init_connect", ""))
        super().make_writable(deadline, events=events or wanted)

    def _stop_waits_for(self) -> str:
        # On 11.8, neither STOP SLAVE nor KILL interrupts a receiver that waits for a greeting.
        for row in self._channels():
            if row["Slave_SQL_Running"] == "No" and row["Slave_IO_Running"] != "No":
                seconds = self._query_value("SELECT @@GLOBAL.slave_net_timeout")
                node = f"{row['Master_Host']}:{row['Master_Port']}"
                return f"its connection attempt to {node} to time out (slave_net_timeout is {seconds} s)"
        return super()._stop_waits_for()

    def reset_replication(self, deadline: float | None = None) -> None:
        names = [quote(row["Connection_name"] or "") for row in self._statements.table(self._show_channels)] or ["''"]
        self.stop_replication(deadline)
        self.execute(deadline, *(f"RESET SLAVE {name} ALL" for name in names))

    def replicate(self, upstream: Upstream, password: str, deadline: Callable[[], float | None]) -> None:
        account: Options = {"HOST": upstream.host, "PORT": upstream.port, "USER": upstream.user, "PASSWORD": password}
        parts = (
            assignments("MASTER", {**account, "SSL": int(upstream.tls)}),
            "MASTER_USE_GTID = slave_pos",
            assignments("MASTER", upstream.options, {*TLS_FILES, *_NUMBER_OPTIONS}),
        )
        self._control_replication(deadline(), "STOP SLAVE")  # first: a running applier would move the position
        self.execute(
            deadline(),
            self.position_statement(),
            f"CHANGE MASTER TO {', '.join(filter(None, parts))}",
            "START SLAVE",
        )

    def position_statement(self) -> str:
        """Return the statement after which a stopped replica continues behind its last transaction."""
        return f"SET GLOBAL gtid_slave_pos = {self._last_position()}"

    def _last_position(self) -> str:
        """Return the position after the server's last transaction, as SQL."""
        if not self._cluster.connection_id:  # a dry run, for a source: all that it has is in its binlog
            return "@@GLOBAL.gtid_binlog_pos"
        # Its own writes are only in its binlog, and gtid_current_pos finds them only under its current server_id.
        _, executed, applied = self._read_gtids()
        assert isinstance(executed, MariadbState)
        newest: dict[int, MariadbGtid] = {}
        for gtid in (*executed, *applied):
            newest[gtid.domain] = max(gtid, newest.get(gtid.domain, gtid), key=lambda g: g.sequence)
        return quote(",".join(map(str, newest.values())))

    def repoint(self, node: Address, deadline: Callable[[], float]) -> None:
        name = quote(self._first_channel()["Connection_name"])
        self._control_replication(deadline(), f"STOP SLAVE {name}")
        channel = self._first_channel()
        options: dict[str, str | float] = {"HOST": node.host, "PORT": node.port}
        if channel["Using_Gtid"] == "No" and channel["Relay_Master_Log_File"]:  # a new address would reset the position
            options |= {"LOG_FILE": channel["Relay_Master_Log_File"], "LOG_POS": int(channel["Exec_Master_Log_Pos"])}
        self.execute(deadline(), f"CHANGE MASTER {name} TO {assignments('MASTER', options)}", f"START SLAVE {name}")

    def await_applied(self, gtids: ExecutedSet, seconds: int) -> bool:
        assert isinstance(gtids, MariadbState)
        position = ",".join(map(str, gtids.position().values()))
        return self._query_value(f"SELECT MASTER_GTID_WAIT('{position}', {seconds})") == "0"
