"""The statements that poll, fence and promote a MySQL server."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Mapping
from types import MappingProxyType
from typing import Final

from kingbus_node.binlog.constants import Flavor
from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.binlog.mariadb import MariadbState
from kingbus_node.failover import blockers
from kingbus_node.failover.server.base import RESPONSE_TIMEOUT, SEMI_SYNC, ManagedServer, old_variable
from kingbus_node.failover.server.channel import (
    CONNECTION_ERRORS,
    PROBE_CHANNEL,
    TLS_FILES,
    Row,
    assignments,
    quote,
    read_options,
    retries_briefly,
)
from kingbus_node.failover.server.status import AccessMode, Options, Upstream
from kingbus_node.source.connection import QueryError
from kingbus_node.source.errors import Refused
from kingbus_node.source.gtid_owned import parse_gtid_owned
from kingbus_node.util.addresses import Address

_TEXT_OPTIONS: Final = {
    **TLS_FILES,
    "SSL_CRL": "Master_SSL_Crl",
    "SSL_CRLPATH": "Master_SSL_Crlpath",
    "TLS_VERSION": "Master_TLS_Version",
    "PUBLIC_KEY_PATH": "Master_public_key_path",
    "BIND": "Master_Bind",
    "COMPRESSION_ALGORITHMS": "COMPRESSION_ALGORITHM",
}
_NUMBER_OPTIONS: Final = {
    "CONNECT_RETRY": "Connect_Retry",
    "RETRY_COUNT": "Master_Retry_Count",
    "SSL_VERIFY_SERVER_CERT": "Master_SSL_Verify_Server_Cert",
    "CONNECTION_AUTO_FAILOVER": "SOURCE_CONNECTION_AUTO_FAILOVER",
    "HEARTBEAT_PERIOD": "HEARTBEAT_INTERVAL",
    "ZSTD_COMPRESSION_LEVEL": "ZSTD_COMPRESSION_LEVEL",
}
"""The column of each option: in SHOW REPLICA STATUS, or in upper case, in replication_connection_configuration."""
_POLL_INTERVAL: Final = 0.05
SEMI_SYNC_PLUGIN: Final = "rpl_semi_sync_source"
SEMI_SYNC_LIBRARY: Final = "semisync_source.so"
BOOT_TIME: Final = (
    "SELECT UNIX_TIMESTAMP() - CAST(CAST(VARIABLE_VALUE AS UNSIGNED) AS SIGNED) "
    "FROM performance_schema.global_status WHERE VARIABLE_NAME = 'Uptime'"
)
"""The query for when a server started, in Unix seconds.

Both values derive from the time at which the statement began, so no delay or clock step changes the result. Uptime
wraps around if the clock is set to before the start, which the cast undoes.
"""


class MysqlServer(ManagedServer):
    flavor = Flavor.MYSQL
    fence_privilege = "CONNECTION_ADMIN"
    oldest = (8, 0, 26)
    required_on = ("log_bin", "gtid_mode", "log_replica_updates")
    privileges = (
        *("REPLICATION SLAVE", "REPLICATION CLIENT", "RELOAD", "PROCESS", "EVENT"),
        *("CONNECTION_ADMIN", "SYSTEM_VARIABLES_ADMIN", "PERSIST_RO_VARIABLES_ADMIN", "REPLICATION_SLAVE_ADMIN"),
        "SYSTEM_USER",
    )
    _show_channels = "SHOW REPLICA STATUS"
    _all_channels = "REPLICA"
    _max_readers = 1  # a new dump thread ends the previous one
    _read_only = MappingProxyType({"super_read_only": "1"})
    _writable = MappingProxyType({"read_only": "0"})  # also clears super_read_only
    _fenced = MappingProxyType({"offline_mode": "1"})
    _unfenced = MappingProxyType({"offline_mode": "0"})
    _semi_sync = MappingProxyType(
        {
            "rpl_semi_sync_source_timeout": "4294967295",
            "rpl_semi_sync_source_wait_point": "'AFTER_SYNC'",
            "rpl_semi_sync_source_wait_no_replica": "1",
            "rpl_semi_sync_source_wait_for_replica_count": "1",
            "rpl_semi_sync_source_enabled": "1",
        }
    )

    def _variables(self) -> tuple[str, ...]:
        return (
            *("read_only", "super_read_only", "offline_mode", "max_connections", "server_id", "server_uuid"),
            *("log_bin", "gtid_mode", "log_replica_updates", "replica_skip_errors", "replica_exec_mode"),
            *("event_scheduler", "persisted_globals_load", *self._semi_sync, *map(old_variable, self._semi_sync)),
        )

    def _has_old_plugin(self) -> bool:
        shown = self._statements.table("SHOW GLOBAL VARIABLES LIKE 'rpl_semi_sync_master_enabled'")
        return self._old_plugin or bool(shown)

    def _backup_blocker(self) -> str:
        holder = blockers.backup_lock_holder(self._statements.table)
        return holder and f"cannot stop replication while {holder} holds LOCK INSTANCE FOR BACKUP: end the backup first"

    def _performance_schema(self, table: str, channel: str) -> list[Row] | None:
        """Return a channel's rows of a replication table, or None if the account lacks the optional SELECT."""
        try:
            rows = self._statements.table(
                f"SELECT * FROM performance_schema.{table} WHERE CHANNEL_NAME = {quote(channel)}"
            )
        except (QueryError, Refused):
            return None
        return [{name: value or "" for name, value in row.items()} for row in rows]

    def _has_list(self) -> bool | None:
        rows = self._performance_schema("replication_asynchronous_connection_failover", "")
        return None if rows is None else bool(rows)

    def _options(self, channel: Row) -> Options:
        rows = self._performance_schema("replication_connection_configuration", channel["Channel_Name"])
        options = read_options({**channel, **rows[0]} if rows else channel, _TEXT_OPTIONS, _NUMBER_OPTIONS)
        # SHOW REPLICA STATUS does not tell whether the list is in use, but nothing else needs so few retries.
        options.setdefault("CONNECTION_AUTO_FAILOVER", int(retries_briefly(options)))
        return options

    def _unproven_boot(self) -> int | None:
        from_files = self._query_value(
            "SELECT COUNT(*) FROM performance_schema.variables_info "
            "WHERE VARIABLE_SOURCE NOT IN ('COMPILED', 'COMMAND_LINE', 'DYNAMIC')"
        )
        if from_files != "0":
            return None
        return int(self._query_value(BOOT_TIME))

    def _identity(self, variables: Mapping[str, str]) -> str:
        return f"uuid:{variables.get('server_uuid', '').lower()}"

    def _access_mode(self, variables: Mapping[str, str]) -> AccessMode:
        if variables.get("offline_mode") == "ON":
            return AccessMode.FENCED
        return AccessMode.READ_ONLY if variables.get("read_only") == "ON" else AccessMode.READ_WRITE

    def _read_gtids(self) -> tuple[GtidSet, ExecutedSet, MariadbState]:
        # Must be read first: see `checks`.
        committing = parse_gtid_owned(self._query_value("SELECT @@GLOBAL.gtid_owned"))
        return committing, GtidSet.parse(self._query_value("SELECT @@GLOBAL.gtid_executed")), MariadbState()

    def _registered_replicas(self) -> list[tuple[str, bool]]:
        rows = self._statements.table("SHOW REPLICAS")
        known = [((row["Replica_UUID"] or "").lower(), row["Server_Id"]) for row in rows]
        return [(uuid or f"server_id {server_id}", uuid == self._cluster.uuid.lower()) for uuid, server_id in known]

    def _startup_state(self, variables: Mapping[str, str]) -> tuple[bool, bool | None]:
        rows = self._statements.table("SELECT * FROM performance_schema.persisted_variables")
        persisted = {row["VARIABLE_NAME"]: row["VARIABLE_VALUE"] for row in rows}
        fenced = all(persisted.get(name) == "ON" for name in ("super_read_only", "offline_mode"))
        changed = self._query_value(
            "SELECT COUNT(*) FROM performance_schema.variables_info WHERE VARIABLE_SOURCE = 'DYNAMIC' "
            "AND VARIABLE_NAME IN ('read_only', 'super_read_only', 'offline_mode')"
        )
        return changed != "0", fenced and variables.get("persisted_globals_load") == "ON"

    def _blockers(self, variables: Mapping[str, str]) -> Iterable[str]:
        if f"{SEMI_SYNC}enabled" not in variables:
            yield f"lacks semi-sync: INSTALL PLUGIN {SEMI_SYNC_PLUGIN} SONAME '{SEMI_SYNC_LIBRARY}'"

    def persist_fencing(self) -> None:
        self.execute(None, "SET PERSIST_ONLY super_read_only = ON, PERSIST_ONLY offline_mode = ON")

    def reaches(self, endpoint: Address) -> bool:
        """Return whether this server reaches `endpoint`, using a temporary replication channel. The channel's user does
        not exist, so a refused login counts as reachable.
        """
        channel = f"FOR CHANNEL '{PROBE_CHANNEL}'"
        target = f"SOURCE_HOST = {quote(endpoint.host)}, SOURCE_PORT = {endpoint.port}, SOURCE_USER = '{PROBE_CHANNEL}'"
        self.execute(
            None,
            f"CHANGE REPLICATION SOURCE TO {target}, SOURCE_CONNECT_RETRY = 1, SOURCE_RETRY_COUNT = 1 {channel}",
            f"START REPLICA IO_THREAD {channel}",
        )
        try:
            deadline = time.monotonic() + RESPONSE_TIMEOUT
            while time.monotonic() < deadline:
                (row,) = self._statements.table(f"SHOW REPLICA STATUS {channel}")
                if error := int(row["Last_IO_Errno"] or 0):
                    return error not in CONNECTION_ERRORS
                time.sleep(_POLL_INTERVAL)
            return False
        finally:
            self.execute(None, f"STOP REPLICA {channel}", f"RESET REPLICA ALL {channel}")

    def reset_replication(self, deadline: float | None = None) -> None:
        self.stop_replication(deadline)
        self.execute(deadline, "RESET REPLICA ALL")

    def replicate(self, upstream: Upstream, password: str, deadline: Callable[[], float | None]) -> None:
        account: Options = {"HOST": upstream.host, "PORT": upstream.port, "USER": upstream.user, "PASSWORD": password}
        parts = (
            assignments("SOURCE", {**account, "AUTO_POSITION": 1}),
            "SOURCE_SSL = 1" if upstream.tls else "GET_SOURCE_PUBLIC_KEY = 1",
            assignments("SOURCE", upstream.options, {*_TEXT_OPTIONS, *_NUMBER_OPTIONS}),
        )
        change = ", ".join(filter(None, parts))
        self.stop_replication(deadline())
        self.execute(deadline(), f"CHANGE REPLICATION SOURCE TO {change}", "START REPLICA")

    def repoint(self, node: Address, deadline: Callable[[], float]) -> None:
        # The applier keeps running, so the relay log is kept, and a long transaction delays nothing.
        name = f"FOR CHANNEL {quote(self._first_channel()['Channel_Name'])}"
        self._control_replication(deadline(), f"STOP REPLICA IO_THREAD {name}")
        channel = self._first_channel()
        options: dict[str, str | float] = {"HOST": node.host, "PORT": node.port}
        if channel["Auto_Position"] != "1" and channel["Master_Log_File"]:  # a new address would reset the position
            options |= {"LOG_FILE": channel["Master_Log_File"], "LOG_POS": int(channel["Read_Master_Log_Pos"])}
        change = f"CHANGE REPLICATION SOURCE TO {assignments('SOURCE', options)} {name}"
        self.execute(deadline(), change, f"START REPLICA {name}")  # a promotion may have stopped the applier too

    def await_applied(self, gtids: ExecutedSet, seconds: int) -> bool:
        return self._query_value(f"SELECT WAIT_FOR_EXECUTED_GTID_SET('{gtids}', {seconds})") == "0"
