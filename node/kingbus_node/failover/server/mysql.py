"""The statements that poll, fence and promote a MySQL server."""

from __future__ import annotations

import time
from collections.abc import Iterable, Mapping
from types import MappingProxyType
from typing import Final

from kingbus_node.binlog.constants import Flavor
from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.binlog.mariadb import MariadbState
from kingbus_node.failover import blockers
from kingbus_node.failover.server.base import (
    PROBE_CHANNEL,
    RESPONSE_TIMEOUT,
    SEMI_SYNC,
    ManagedServer,
    old_variable,
    quote,
)
from kingbus_node.failover.server.status import AccessMode, Upstream
from kingbus_node.source.gtid_owned import parse_gtid_owned
from kingbus_node.util.addresses import Address

_CONNECTION_ERRORS: Final = (2002, 2003, 2005, 2013)
"""CR_CONNECTION_ERROR and related errors: the server is unreachable."""
_POLL_INTERVAL: Final = 0.05


class MysqlServer(ManagedServer):
    flavor = Flavor.MYSQL
    fence_privilege = "CONNECTION_ADMIN"
    privileges = (
        *("REPLICATION SLAVE", "REPLICATION CLIENT", "RELOAD", "PROCESS", "EVENT"),
        *("CONNECTION_ADMIN", "SYSTEM_VARIABLES_ADMIN", "PERSIST_RO_VARIABLES_ADMIN", "REPLICATION_SLAVE_ADMIN"),
        "SYSTEM_USER",
    )
    _show_channels = "SHOW REPLICA STATUS"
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

    def _unproven_boot(self, status: Mapping[str, str]) -> int | None:
        from_files = self._query_value(
            "SELECT COUNT(*) FROM performance_schema.variables_info "
            "WHERE VARIABLE_SOURCE NOT IN ('COMPILED', 'COMMAND_LINE', 'DYNAMIC')"
        )
        return None if from_files != "0" else int(self._query_value("SELECT UNIX_TIMESTAMP()")) - int(status["uptime"])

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
        for name in ("log_bin", "gtid_mode", "log_replica_updates"):
            if variables.get(name) != "ON":
                yield f"has {name} off"
        if f"{SEMI_SYNC}enabled" not in variables:
            yield "lacks semi-sync: INSTALL PLUGIN rpl_semi_sync_source SONAME 'semisync_source.so'"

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
                    return error not in _CONNECTION_ERRORS
                time.sleep(_POLL_INTERVAL)
            return False
        finally:
            self.execute(None, f"STOP REPLICA {channel}", f"RESET REPLICA ALL {channel}")

    def disable_semi_sync(self, deadline: float | None = None) -> None:
        self._set_semi_sync(deadline, {"rpl_semi_sync_source_enabled": "0"})

    def stop_replication(self, deadline: float | None = None) -> None:
        self.execute(deadline, "STOP REPLICA")

    def start_replication(self, deadline: float | None = None) -> None:
        self.execute(deadline, "START REPLICA")

    def reset_replication(self, deadline: float | None = None) -> None:
        self.execute(deadline, "STOP REPLICA", "RESET REPLICA ALL")

    def replicate(self, upstream: Upstream, password: str, deadline: float | None = None) -> None:
        options = {
            "SOURCE_HOST": quote(upstream.host),
            "SOURCE_PORT": str(upstream.port),
            "SOURCE_USER": quote(upstream.user),
            "SOURCE_PASSWORD": quote(password),
            "SOURCE_AUTO_POSITION": "1",
            "SOURCE_CONNECT_RETRY": "1",
            "SOURCE_RETRY_COUNT": "0",  # unlimited
            **({"SOURCE_SSL": "1"} if upstream.tls else {"GET_SOURCE_PUBLIC_KEY": "1"}),
        }
        change = ", ".join(f"{name} = {value}" for name, value in options.items())
        self.execute(deadline, "STOP REPLICA", f"CHANGE REPLICATION SOURCE TO {change}", "START REPLICA")

    def await_applied(self, gtids: ExecutedSet, seconds: int) -> bool:
        return self._query_value(f"SELECT WAIT_FOR_EXECUTED_GTID_SET('{gtids}', {seconds})") == "0"
