"""The system variables that a node defines itself. All others are the source's: see `variables`.

Names, types and scopes are those of MySQL 9.7 and MariaDB 10.11.
"""

import time
from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum, auto
from typing import Final

from kingbus_node.serve.sql.logview import LogView
from kingbus_node.store.source_variables import VariableValue

MAX_NET_TIMEOUT: Final = 86400
"""The greatest net_read_timeout and net_write_timeout that a session may set, in seconds."""
MAX_WAIT_TIMEOUT: Final = 28800
_DAY: Final = 86400


class Scope(Enum):
    """Where a variable exists."""

    GLOBAL = auto()
    SESSION = auto()
    BOTH = auto()


class Availability(Enum):
    """Which server flavors have a variable."""

    EITHER = auto()
    MYSQL = auto()
    MARIADB = auto()
    AS_SOURCE = auto()  # the variable exists on a node if the source has it


Getter = Callable[[LogView], VariableValue]


@dataclass(frozen=True, slots=True)
class Variable:
    """A system variable. `value` is fixed or computed from the node's state. SET allows `minimum` to `maximum`."""

    name: str
    scope: Scope
    value: VariableValue | Getter
    only: Availability = Availability.EITHER
    minimum: int = 0
    maximum: int = (1 << 64) - 1

    def read(self, view: LogView) -> VariableValue:
        """Return the current global value, or the value in a new session."""
        return self.value(view) if callable(self.value) else self.value


_SQL_MODE_MYSQL: Final = (
    "ONLY_FULL_GROUP_BY,STRICT_TRANS_TABLES,NO_ZERO_IN_DATE,NO_ZERO_DATE,ERROR_FOR_DIVISION_BY_ZERO,"
    "NO_ENGINE_SUBSTITUTION"
)
_SQL_MODE_MARIADB: Final = "STRICT_TRANS_TABLES,ERROR_FOR_DIVISION_BY_ZERO,NO_AUTO_CREATE_USER,NO_ENGINE_SUBSTITUTION"


def _by_flavor(mysql: VariableValue, mariadb: VariableValue) -> Getter:
    return lambda view: mariadb if view.mariadb else mysql


def _g(name: str, value: VariableValue | Getter, only: Availability = Availability.EITHER) -> Variable:
    return Variable(name, Scope.GLOBAL, value, only)


def _b(name: str, value: VariableValue | Getter, only: Availability = Availability.EITHER) -> Variable:
    return Variable(name, Scope.BOTH, value, only)


def _base_name(view: LogView) -> str:
    current = view.current_file()
    return "binlog" if current is None else current.name.rsplit(".", 1)[0]


def _expire_logs_days(view: LogView) -> int | float:
    seconds = view.retention().seconds
    if view.mariadb:
        return seconds / _DAY
    if seconds and view.version.startswith("5."):
        return max(1, seconds // _DAY)  # it has only whole days, and 0 is no limit
    return 0  # as in MySQL 8.0, when binlog_expire_logs_seconds is set


_COLLATION: Final = _by_flavor("utf8mb4_0900_ai_ci", "utf8mb4_general_ci")

SERVED_FILES: Final = (
    _g("log_bin_basename", _base_name),
    _g("log_bin_index", lambda view: f"{_base_name(view)}.index", Availability.AS_SOURCE),
    _g("binlog_expire_logs_seconds", lambda view: view.retention().seconds),
    _g("expire_logs_days", _expire_logs_days, Availability.AS_SOURCE),
    _g("binlog_expire_logs_auto_purge", True, Availability.AS_SOURCE),
    _g("max_binlog_total_size", lambda view: view.retention().max_bytes, Availability.AS_SOURCE),
    _g("binlog_space_limit", lambda view: view.retention().max_bytes, Availability.AS_SOURCE),
    _g("slave_connections_needed_for_purge", 0, Availability.AS_SOURCE),
)
"""The variables that say how binlog files are named, stored and purged. Those about their content are the source's."""

OWN: Final = (
    *SERVED_FILES,
    # Identity
    _g("server_id", lambda view: view.server_id),
    _g("server_uuid", lambda view: view.server_uuid, Availability.MYSQL),
    _g("server_uid", None, Availability.AS_SOURCE),
    _g("version", lambda view: view.version),
    _g("version_comment", "Kingbus binlog server"),
    _g("license", "Apache-2.0"),
    _g("hostname", lambda view: view.hostname),
    _g("port", lambda view: view.port),
    _g("report_host", None),
    _g("report_port", lambda view: view.port, Availability.AS_SOURCE),
    _g("protocol_version", 10),
    # Kingbus only: see `LogView.clusters` and `LogView.role`.
    _g("kingbus_clusters", lambda view: view.clusters),
    _g("kingbus_role", lambda view: view.role),
    # Role
    _g("log_bin", True),
    _g("log_replica_updates", True, Availability.MYSQL),
    _g("log_slave_updates", True),
    _g("read_only", True),
    _g("super_read_only", True, Availability.MYSQL),
    _g("offline_mode", False, Availability.AS_SOURCE),
    _g("performance_schema", False),
    # Both flavors have the old name, because MySQL 5.6 and MariaDB replicas look for it. A MariaDB 10.11 replica treats
    # any row of SHOW VARIABLES LIKE 'rpl_semi_sync_master_enabled' as ON, whatever its value.
    _g("rpl_semi_sync_source_enabled", True, Availability.MYSQL),
    _g("rpl_semi_sync_master_enabled", True),
    # TLS and compression
    _g("have_ssl", "YES", Availability.MARIADB),
    _g("have_openssl", "YES", Availability.AS_SOURCE),
    _g("require_secure_transport", lambda view: view.tls_required),
    _g("ssl_cipher", None, Availability.AS_SOURCE),
    _g("tls_ciphersuites", None, Availability.AS_SOURCE),
    _g("tls_version", "TLSv1.2,TLSv1.3", Availability.AS_SOURCE),
    _g("protocol_compression_algorithms", lambda view: ",".join(view.compression_algorithms), Availability.MYSQL),
    # GTID state
    _g("gtid_mode", lambda view: view.gtid_mode, Availability.MYSQL),
    _g("gtid_executed", lambda view: view.executed(), Availability.MYSQL),
    _g("gtid_purged", lambda view: view.purged(), Availability.MYSQL),
    _b("gtid_owned", "", Availability.MYSQL),
    Variable("gtid_next", Scope.SESSION, "AUTOMATIC", Availability.MYSQL),
    _g("gtid_binlog_pos", lambda view: view.executed(), Availability.MARIADB),
    _g("gtid_binlog_state", lambda view: view.binlog_state(), Availability.MARIADB),
    _g("gtid_current_pos", lambda view: view.executed(), Availability.MARIADB),
    _g("gtid_slave_pos", "", Availability.MARIADB),
    _g("wsrep_start_position", None, Availability.AS_SOURCE),
    # Limits
    _g("max_connections", lambda view: view.max_connections),
    _g("max_user_connections", 0, Availability.AS_SOURCE),
    _g("connect_timeout", 10, Availability.AS_SOURCE),
    Variable("net_read_timeout", Scope.BOTH, 60, minimum=1, maximum=MAX_NET_TIMEOUT),
    Variable("net_write_timeout", Scope.BOTH, 60, minimum=1, maximum=MAX_NET_TIMEOUT),
    Variable("wait_timeout", Scope.BOTH, MAX_WAIT_TIMEOUT, minimum=1, maximum=MAX_WAIT_TIMEOUT),
    Variable("interactive_timeout", Scope.BOTH, MAX_WAIT_TIMEOUT, minimum=1),
    # State of one session
    Variable("timestamp", Scope.SESSION, lambda _: time.time(), Availability.AS_SOURCE),
    Variable(
        "pseudo_thread_id", Scope.SESSION, None, Availability.AS_SOURCE
    ),  # `variables` puts in the connection's id
    Variable("rand_seed1", Scope.SESSION, 0, Availability.AS_SOURCE),
    Variable("rand_seed2", Scope.SESSION, 0, Availability.AS_SOURCE),
    Variable("statement_id", Scope.SESSION, None, Availability.AS_SOURCE),
)
"""The variables that describe the node. They include all `store.source_variables.NODE_VARIABLES`. For the others, the
log keeps the source's values, which nodes of older releases report.
"""

DEFAULTS: Final = (
    _g("enforce_gtid_consistency", "ON", Availability.MYSQL),
    _g("binlog_checksum", lambda view: view.checksum),
    _b("binlog_format", "ROW"),
    _b("binlog_row_image", "FULL"),
    _g("binlog_row_metadata", lambda view: view.row_metadata),
    _b("binlog_rows_query_log_events", False, Availability.MYSQL),
    _b("binlog_transaction_compression", False, Availability.MYSQL),
    _g("sync_binlog", 1),
    _g("max_binlog_size", 1073741824),
    _g("gtid_executed_compression_period", 0, Availability.MYSQL),
    _b("gtid_domain_id", 0, Availability.MARIADB),
    _g("gtid_strict_mode", False, Availability.MARIADB),
    _g("gtid_ignore_duplicates", False, Availability.MARIADB),
    _g("version_compile_machine", "x86_64"),
    _g("version_compile_os", "Linux"),
    _b("auto_increment_increment", 1),
    _b("auto_increment_offset", 1),
    _b("autocommit", True),
    _b("character_set_client", "utf8mb4"),
    _b("character_set_connection", "utf8mb4"),
    _b("character_set_database", "utf8mb4"),
    _g("character_set_system", "utf8mb3"),
    _b("character_set_results", "utf8mb4"),
    _b("character_set_server", "utf8mb4"),
    _b("collation_connection", _COLLATION),
    _b("collation_database", _COLLATION),
    _b("collation_server", _COLLATION),
    _b("default_storage_engine", "InnoDB"),
    _b("foreign_key_checks", True),
    _g("init_connect", ""),
    _b("information_schema_stats_expiry", 86400, Availability.MYSQL),
    _b("lock_wait_timeout", 31536000),
    _g("lower_case_table_names", 0),
    _b("max_allowed_packet", _by_flavor(67108864, 16777216)),
    _b("max_execution_time", 0, Availability.MYSQL),
    _b("max_statement_time", 0.0, Availability.MARIADB),
    _b("net_buffer_length", 16384),
    _b("optimizer_switch", ""),
    _b("query_cache_size", 0, Availability.MARIADB),
    _b("query_cache_type", "OFF", Availability.MARIADB),
    _b("sql_auto_is_null", False),
    _b("sql_log_bin", True),
    _b("sql_mode", _by_flavor(_SQL_MODE_MYSQL, _SQL_MODE_MARIADB)),
    _b("sql_notes", True),
    _b("sql_quote_show_create", True),
    _b("sql_select_limit", 18446744073709551615),
    _b("sql_warnings", False),
    _g("system_time_zone", "UTC"),
    _b("time_zone", "SYSTEM"),
    _b("transaction_isolation", "REPEATABLE-READ"),
    _b("transaction_read_only", False),
    _b("tx_isolation", "REPEATABLE-READ", Availability.MARIADB),
    _b("tx_read_only", False, Availability.MARIADB),
    _b("unique_checks", True),
    _b("session_track_system_variables", ""),
)
"""The variables that replicas and drivers need to connect. The values are used only while the log lacks the source's,
as in a log or archive of an older release. The scopes are always used, because SHOW VARIABLES omits them.
"""
