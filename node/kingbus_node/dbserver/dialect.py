"""The SQL of a flavor and version: how it spells statements, variables and privileges, and what it can do.

This module is pure. It is the only place that compares a server's version, so a new release is added here.
"""

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from functools import cached_property
from typing import Final, Self

from kingbus_node.binlog.constants import Flavor

Options = Mapping[str, str | float]
"""Options of CHANGE REPLICATION SOURCE or CHANGE MASTER, by their names without SOURCE_ or MASTER_."""

LONGEST_TIMEOUT: Final = 31_536_000
"""Seconds; the most that the servers allow for wait_timeout and its like."""

_VERSION: Final = re.compile(r"\d+(?:\.\d+)*")
_OLD_WORDS: Final = {"source": "master", "replica": "slave"}
_NEW_WORDS: Final = {old: new for new, old in _OLD_WORDS.items()}

PLAIN_SESSION: Final = f"SET SESSION autocommit = 1, sql_mode = '', sql_select_limit = {2**64 - 1}, sql_big_selects = 1"
"""Overrides the defaults that are meant for applications, and would cut or change the answers to Kingbus's queries."""


def quote(value: str) -> str:
    """Return a string literal, for a session without NO_BACKSLASH_ESCAPES."""
    return "'" + value.replace("\\", "\\\\").replace("'", "''") + "'"


def quote_name(name: str) -> str:
    return "`" + name.replace("`", "``") + "`"


def quote_table(name: Iterable[str | None]) -> str:
    """Quote a table's database and name."""
    return ".".join(quote_name(part or "") for part in name)


def old_variable(name: str) -> str:
    """Return a variable's name in lower case, with master and slave for source and replica."""
    return "_".join(_OLD_WORDS.get(word, word) for word in name.lower().split("_"))


def new_variable(name: str) -> str:
    """Return a variable's name in lower case, with source and replica for master and slave."""
    return "_".join(_NEW_WORDS.get(word, word) for word in name.lower().split("_"))


def version_number(version: str) -> tuple[int, ...]:
    """Return the numbers that a version string starts with: (8, 4, 2) for ``8.4.2-log``."""
    match = _VERSION.match(version)
    return tuple(int(part) for part in match[0].split(".")) if match else ()


@dataclass(frozen=True)
class Dialect:
    """A server's flavor, and its version as SELECT VERSION() prints it."""

    flavor: Flavor
    version_text: str

    @classmethod
    def of(cls, greeting: str) -> Self:
        """Return the dialect of a handshake's version. MariaDB before 11 adds the prefix "5.5.5-" for old replicas."""
        if "mariadb" in greeting.lower():
            return cls(Flavor.MARIADB, greeting.removeprefix("5.5.5-"))
        return cls(Flavor.MYSQL, greeting)

    @cached_property
    def version(self) -> tuple[int, ...]:
        return version_number(self.version_text)

    @property
    def series(self) -> tuple[int, ...]:
        """The first two numbers of the version, such as (8, 4)."""
        return self.version[:2]

    @property
    def is_mariadb(self) -> bool:
        return self.flavor is Flavor.MARIADB

    @property
    def product(self) -> str:
        return "MariaDB" if self.is_mariadb else "MySQL"

    def _mysql_since(self, *version: int) -> bool:
        return not self.is_mariadb and self.version >= version

    def _mariadb_since(self, *version: int) -> bool:
        return self.is_mariadb and self.version >= version

    # What it can do

    @property
    def has_server_uuid(self) -> bool:
        """Whether a server and its GTIDs are named by server_uuid. Otherwise only server_id tells servers apart."""
        return not self.is_mariadb

    @property
    def has_gtid_mode(self) -> bool:
        """Whether GTIDs can be turned off."""
        return not self.is_mariadb

    @property
    def has_super_read_only(self) -> bool:
        return not self.is_mariadb

    @property
    def has_offline_mode(self) -> bool:
        """Whether offline_mode fences it. Otherwise `init_connect` does."""
        return not self.is_mariadb

    @property
    def has_set_persist(self) -> bool:
        return self._mysql_since(8)

    @property
    def has_dynamic_privileges(self) -> bool:
        return self._mysql_since(8)

    @property
    def has_channel_filters(self) -> bool:
        """Whether each replication channel has filters of its own."""
        return self.is_mariadb or self._mysql_since(8)

    @property
    def has_source_list(self) -> bool:
        """Whether a replica can have a list of sources to fail over to."""
        return self._mysql_since(8, 0, 23)

    @property
    def has_two_semi_sync_plugins(self) -> bool:
        """Whether rpl_semi_sync_source exists beside rpl_semi_sync_master. MariaDB has semi-sync built in."""
        return self._mysql_since(8, 0, 26)

    @property
    def has_replica_variables(self) -> bool:
        """Whether the names of its variables say replica and source. Otherwise they say slave and master."""
        return self._mysql_since(8, 0, 26)

    @property
    def may_skip_cascades(self) -> bool:
        """Whether it has the fault that `cascades` describes. Since 9.6, MySQL runs cascades outside InnoDB."""
        return self._mysql_since(8, 0, 0) and not self._mysql_since(9, 6, 0)

    @property
    def keeps_commit_order(self) -> bool:
        """Whether parallel appliers commit in the source's order."""
        return self.is_mariadb or self._mysql_since(8, 0, 27)

    @property
    def oldest_managed(self) -> tuple[int, ...]:
        """The flavor's oldest version that failover can manage. MariaDB's is the first with SLAVE MONITOR."""
        return (10, 5, 9) if self.is_mariadb else (8, 0, 26)

    @property
    def can_be_managed(self) -> bool:
        return self.version >= self.oldest_managed

    @property
    def max_channel_password(self) -> int:
        """The bytes that it stores of a replication channel's password."""
        return 96 if self.is_mariadb else 32

    @property
    def keeps_relay_logs(self) -> bool:
        """Whether a replica by GTID applies its old relay logs after a restart. MariaDB discards them."""
        return not self.is_mariadb

    @property
    def has_separate_position(self) -> bool:
        """Whether replication starts from a position that can be set at will, whatever the server's binlog has."""
        return self.is_mariadb

    @property
    def commits_gtids_with_rows(self) -> bool:
        """Whether InnoDB records each commit's GTID. Otherwise a crash can leave changes whose GTIDs are lost."""
        return not self.is_mariadb

    @property
    def generates_primary_keys(self) -> bool:
        """Whether a table can have a generated invisible primary key, which a setting hides from information_schema."""
        return self._mysql_since(8, 0, 30)

    @property
    def has_atomic_create_select(self) -> bool:
        """Whether CREATE TABLE … SELECT is one transaction, as enforce_gtid_consistency requires."""
        return self._mysql_since(8, 0, 21)

    @property
    def relies_on_performance_schema(self) -> bool:
        """Whether only performance_schema shows who holds a lock, and all settings of a replica."""
        return not self.is_mariadb

    @property
    def takes_password_hash(self) -> bool:
        """Whether IDENTIFIED BY PASSWORD sets the password of its default authentication plugin."""
        return self.is_mariadb

    @property
    def alters_passwords(self) -> bool:
        """Whether ALTER USER IF EXISTS sets a password."""
        return self._mariadb_since(10, 2) or self._mysql_since(5, 7, 8)

    @property
    def has_second_password(self) -> bool:
        """Whether an account can have two passwords: a secondary one, or on MariaDB a second authentication method."""
        return self._mariadb_since(10, 4, 3) or self._mysql_since(8, 0, 14)

    @property
    def changes_receiver_alone(self) -> bool:
        """Whether a channel's login can be changed while its applier runs, which keeps its relay logs."""
        return self._mysql_since(5, 7)

    @property
    def logs_existing_accounts(self) -> bool:
        """Whether it logs a CREATE USER IF NOT EXISTS that finds the account."""
        return self.is_mariadb or self._mysql_since(8)

    @property
    def has_roles(self) -> bool:
        return self.is_mariadb or self._mysql_since(8)

    @property
    def has_one_active_role(self) -> bool:
        """Whether SET ROLE takes one role at a time, and SHOW GRANTS lists a role's privileges under its own name."""
        return self.is_mariadb

    @property
    def can_be_provisioned(self) -> bool:
        """Whether a command can make it a replica."""
        return self.is_mariadb or self._mysql_since(5, 7)

    @property
    def can_clone(self) -> bool:
        """Whether it has the clone plugin, and can persist skip_replica_start for the restart after a clone."""
        return self._mysql_since(8, 0, 24)

    def can_clone_from(self, donor: Dialect) -> bool:
        """Return whether the versions match for a clone. Since 8.0.37, all releases of a series do."""
        oldest = min(self.version, donor.version)
        return self.version == donor.version or (self.series == donor.series and oldest >= (8, 0, 37))

    def can_use_system_tables(self, version: tuple[int, ...]) -> bool:
        """Return whether its accounts work with the system tables of an older version, if only after an upgrade."""
        return version >= (8,) or not self._mysql_since(8)

    @property
    def has_worker_table(self) -> bool:
        """Whether mysql.slave_worker_info has the positions of the parallel appliers by default."""
        return self._mysql_since(8)

    @property
    def needs_server_id_at_start(self) -> bool:
        """Whether it cannot replicate if it was started without a server_id, as it is by default."""
        return not (self.is_mariadb or self._mysql_since(8))

    @property
    def may_lack_tls_1_2(self) -> bool:
        """Whether it can be built with yaSSL, which ends at TLS 1.1."""
        return not (self.is_mariadb or self._mysql_since(8))

    @property
    def has_json_table(self) -> bool:
        """Whether JSON_TABLE can list the values in a document of the binary JSON type."""
        return self._mysql_since(8)

    @property
    def loads_in_bulk(self) -> bool:
        """Whether one transaction fills an empty InnoDB table faster, by sorting its rows."""
        return self._mariadb_since(11, 8)

    @property
    def has_column_statistics(self) -> bool:
        """Whether it has histograms in information_schema.COLUMN_STATISTICS."""
        return self._mysql_since(8)

    @property
    def can_load_history(self) -> bool:
        """Whether a dump can bring the history of system-versioned tables."""
        return self._mariadb_since(10, 11)

    @property
    def marks_json_doubles(self) -> bool:
        """Whether it is sure to print the double 1.0 in JSON with its point, and not like the integer 1."""
        return self.is_mariadb or self._mysql_since(8)

    @property
    def defaults_to_caching_sha2(self) -> bool:
        """Whether its greeting names caching_sha2_password. The drivers of other servers may not know that plugin."""
        return self._mysql_since(8)

    @property
    def has_query_attributes(self) -> bool:
        return self._mysql_since(8, 0, 23)

    @property
    def reports_idle_timeout(self) -> bool:
        """Whether the server sends error 4031 before it closes an idle connection."""
        return self._mysql_since(8, 0, 24)

    @property
    def truncates_crashed_binlog(self) -> bool:
        """Whether recovery cuts off the incomplete event that a crash has left at the end of a binlog file."""
        return not self.is_mariadb

    @property
    def has_tagged_gtids(self) -> bool:
        return self._mysql_since(8, 3)

    @property
    def read_lock_waits_for_readers(self) -> bool:
        """Whether FLUSH TABLES WITH READ LOCK waits for running queries too, and not only for writes."""
        return not self._mariadb_since(10, 4)

    @property
    def blocks_binlog_queries(self) -> bool:
        """Whether SHOW BINARY LOGS and its like hang while commits wait for a semi-sync acknowledgement."""
        return self.is_mariadb

    @property
    def keeps_locks_after_savepoint(self) -> bool:
        """Whether ROLLBACK TO SAVEPOINT keeps the metadata locks of a session that may write to the binlog."""
        return self.is_mariadb

    @property
    def has_data_dictionary(self) -> bool:
        """Whether InnoDB's catalogue has tables by their own names. Otherwise its INNODB_SYS views have file names."""
        return self._mysql_since(8)

    @property
    def derives_columns_of_row_events(self) -> bool:
        """Whether it is sure to compute the generated columns that an update event leaves out. Others keep them."""
        return self._mysql_since(8, 0, 33) or self._mariadb_since(11, 8)

    @property
    def ignores_checks_in_row_events(self) -> bool:
        """Whether it has CHECK constraints, and applies a row event that violates one."""
        return self._mariadb_since(10, 3, 10)

    @property
    def removed_plugins(self) -> tuple[str, ...]:
        """The plugins that earlier releases have built in, and that it cannot turn on."""
        return ("mysql_native_password",) if self._mysql_since(9) else ()

    # Variables

    @property
    def isolation_variable(self) -> str:
        return "transaction_isolation" if self._mysql_since(5, 7, 20) or self._mariadb_since(11, 1) else "tx_isolation"

    @property
    def identity_variable(self) -> str:
        return "server_uuid" if self.has_server_uuid else "server_id"

    @property
    def position_variable(self) -> str:
        """The variable to set to the GTIDs after which replication is to start."""
        return "gtid_slave_pos" if self.is_mariadb else "gtid_purged"

    @property
    def time_limit_variable(self) -> str:
        """The limit on the duration of a session's statements. 0 lifts it."""
        return "max_statement_time" if self.is_mariadb else "max_execution_time"

    @property
    def no_limits(self) -> str:
        """The assignments for SET SESSION that lift the limits on a statement's time, memory and disk space."""
        space = [f"tmp_disk_table_size = {2**64 - 1}", f"max_session_mem_used = {2**63 - 1}"] if self.is_mariadb else []
        return ", ".join([f"{self.time_limit_variable} = 0", *space])

    @property
    def required_for_failover(self) -> tuple[str, ...]:
        """The variables that must be ON on the source and its candidates."""
        return ("log_bin", "log_slave_updates") if self.is_mariadb else ("log_bin", "gtid_mode", "log_replica_updates")

    @property
    def semi_sync_settings(self) -> Mapping[str, str]:
        """The settings, as SQL, with which every commit waits for one acknowledgement. The switch comes last."""
        if self.is_mariadb:
            return {
                "rpl_semi_sync_master_timeout": "18446744073709551615",
                "rpl_semi_sync_master_wait_point": "'AFTER_SYNC'",
                "rpl_semi_sync_master_wait_no_slave": "1",
                "rpl_semi_sync_master_enabled": "1",
            }
        return {
            "rpl_semi_sync_source_timeout": "4294967295",
            "rpl_semi_sync_source_wait_point": "'AFTER_SYNC'",
            "rpl_semi_sync_source_wait_no_replica": "1",
            "rpl_semi_sync_source_wait_for_replica_count": "1",
            "rpl_semi_sync_source_enabled": "1",
        }

    @property
    def logged_gtids_variable(self) -> str:
        """The variable with the GTID set, or on MariaDB the GTID position, at the end of its binlog."""
        return "gtid_binlog_pos" if self.is_mariadb else "gtid_executed"

    # Privileges, as SHOW GRANTS names them

    @property
    def binlog_monitor_privilege(self) -> str:
        """The privilege to list the binlogs."""
        return "BINLOG MONITOR" if self._mariadb_since(10, 5, 2) else "REPLICATION CLIENT"

    @property
    def replica_monitor_privilege(self) -> str:
        """The privilege for `show_channels`."""
        if self._mariadb_since(10, 5, 9):
            return "SLAVE MONITOR"
        return "REPLICATION SLAVE ADMIN" if self._mariadb_since(10, 5, 2) else "REPLICATION CLIENT"

    @property
    def fence_privilege(self) -> str:
        """The privilege to log in while the server is fenced."""
        return "CONNECTION ADMIN" if self.is_mariadb else "CONNECTION_ADMIN"

    @property
    def definer_privilege(self) -> str:
        """The privilege to create or alter an object of another definer."""
        if self.is_mariadb:
            return "SET USER"
        return "SET_ANY_DEFINER" if self._mysql_since(8, 2) else "SET_USER_ID"

    @property
    def admin_privileges(self) -> tuple[str, ...]:
        """The global privileges of the account that fences and promotes servers."""
        if self.is_mariadb:
            return (
                *("REPLICATION SLAVE", "BINLOG MONITOR", "RELOAD", "PROCESS", "EVENT", "SET USER", "SLAVE MONITOR"),
                *("CONNECTION ADMIN", "READ_ONLY ADMIN", "REPLICATION SLAVE ADMIN", "REPLICATION MASTER ADMIN"),
                "SUPER",
            )
        return (
            *("REPLICATION SLAVE", "REPLICATION CLIENT", "RELOAD", "PROCESS", "EVENT"),
            *("CONNECTION_ADMIN", "SYSTEM_VARIABLES_ADMIN", "PERSIST_RO_VARIABLES_ADMIN", "REPLICATION_SLAVE_ADMIN"),
            *("SYSTEM_USER", self.definer_privilege),
        )

    @property
    def binlog_reading_privileges(self) -> frozenset[str]:
        """The global privileges that read binlogs or relay logs, or that let a session act as another account."""
        both = frozenset(("ALL PRIVILEGES", "SUPER", "REPLICATION SLAVE", "REPLICATION REPLICA", "FILE"))
        if self.is_mariadb:
            return both | {"BINLOG MONITOR", "REPLICATION CLIENT", "SLAVE MONITOR", "REPLICA MONITOR", "SET USER"}
        return both | {"ROLE_ADMIN", "SET_USER_ID", "SET_ANY_DEFINER"}

    @property
    def super_implies_others(self) -> bool:
        """Whether SUPER allows what the privileges do that were split off from it."""
        return not self._mariadb_since(11, 0, 1)

    @property
    def replica_admin_privilege(self) -> str:
        """The privilege to change, start and stop a channel."""
        if self._mariadb_since(10, 5, 2):
            return "REPLICATION SLAVE ADMIN"
        return "REPLICATION_SLAVE_ADMIN" if self.has_dynamic_privileges else "SUPER"

    @property
    def skip_binlog_privilege(self) -> str:
        """The privilege to set sql_log_bin."""
        if self._mariadb_since(10, 5, 2):
            return "BINLOG ADMIN"
        return "SYSTEM_VARIABLES_ADMIN" if self.has_dynamic_privileges else "SUPER"

    @property
    def purge_privilege(self) -> str:
        """The privilege to run PURGE BINARY LOGS."""
        if self._mariadb_since(10, 5, 2):
            return "BINLOG ADMIN"
        return "BINLOG_ADMIN" if self.has_dynamic_privileges else "SUPER"

    @property
    def replay_privilege(self) -> str:
        """The privilege to run BINLOG statements."""
        if self._mariadb_since(10, 5, 2):
            return "BINLOG REPLAY"
        return "BINLOG_ADMIN" if self.has_dynamic_privileges else "SUPER"

    @property
    def replay_session_privileges(self) -> tuple[str, ...]:
        """The privileges to run BINLOG statements, and to set the session variables that go with them."""
        return (self.replay_privilege, *(["SESSION_VARIABLES_ADMIN"] if self.has_dynamic_privileges else []))

    # Statements. A `channel` of None names none, which means all channels on MySQL, and the default one on MariaDB.

    @property
    def replica_keyword(self) -> str:
        return "REPLICA" if self._mysql_since(8, 0, 23) else "SLAVE"

    @property
    def _source_keyword(self) -> str:
        return "SOURCE" if self._mysql_since(8, 0, 23) else "MASTER"

    @property
    def show_channels(self) -> str:
        return "SHOW ALL SLAVES STATUS" if self.is_mariadb else f"SHOW {self.replica_keyword} STATUS"

    @property
    def show_replicas(self) -> str:
        return "SHOW REPLICAS" if self._mysql_since(8, 0, 23) else "SHOW SLAVE HOSTS"

    @property
    def show_binlog_status(self) -> str:
        return "SHOW BINARY LOG STATUS" if self._mysql_since(8, 2) else "SHOW MASTER STATUS"

    @property
    def reset_binlogs(self) -> str:
        return "RESET BINARY LOGS AND GTIDS" if self._mysql_since(8, 2) else "RESET MASTER"

    @property
    def disable_on_replica(self) -> str:
        """The clause that gives an event the status of a replicated one."""
        return "DISABLE ON REPLICA" if self._mysql_since(8, 2) else "DISABLE ON SLAVE"

    @property
    def brief_query_prefix(self) -> str:
        """The SQL in front of a query that must not wait long for a lock."""
        return "SET STATEMENT max_statement_time = 0.5 FOR " if self.is_mariadb else ""

    def brief_select(self, rest: str) -> str:
        """Return a SELECT that soon fails if a load or a waiting commit has locked its table."""
        if self.is_mariadb:
            return f"{self.brief_query_prefix}SELECT {rest}"
        return f"SELECT /*+ MAX_EXECUTION_TIME(500) */ {rest}"

    @property
    def all_channels(self) -> str:
        """The words after START and STOP that mean every channel."""
        return "ALL SLAVES" if self.is_mariadb else self.replica_keyword

    @property
    def usable_index_condition(self) -> str:
        """The condition on information_schema.STATISTICS for an index that queries may use."""
        if self._mariadb_since(10, 6):
            return "IGNORED = 'NO'"
        return "IS_VISIBLE = 'YES'" if self._mysql_since(8) else "TRUE"

    def set_gtids(self, executed: str, applied: str) -> tuple[str, ...]:
        """Return the statements that give a server its GTIDs after `reset_binlogs`. See `has_separate_position`."""
        if self.is_mariadb:
            return (
                f"SET GLOBAL gtid_binlog_state = {quote(executed)}",
                f"SET GLOBAL gtid_slave_pos = {quote(applied)}",
            )
        return (f"SET GLOBAL gtid_purged = {quote(executed)}",)

    def change_source(self, options: Options, channel: str | None = None) -> str:
        """Return the statement that sets a channel's options. MariaDB takes AUTO_POSITION for MASTER_USE_GTID."""
        change = "CHANGE REPLICATION SOURCE" if self._source_keyword == "SOURCE" else "CHANGE MASTER"
        assignments = ", ".join(self._source_option(name, value) for name, value in options.items())
        return self._for_channel(change, f"TO {assignments}", channel)

    def start_replica(self, channel: str | None = None, clause: str = "") -> str:
        """Return the statement that starts a channel. `clause` names a thread, or where to stop."""
        return self._for_channel(f"START {self.replica_keyword}", clause, channel)

    def stop_replica(self, channel: str | None = None, thread: str = "") -> str:
        return self._for_channel(f"STOP {self.replica_keyword}", thread, channel)

    def delete_channel(self, channel: str | None = None) -> str:
        return self._for_channel(f"RESET {self.replica_keyword}", "ALL", channel)

    def _for_channel(self, verb: str, clause: str, channel: str | None) -> str:
        if channel is None:
            words = [verb, clause]
        elif self.is_mariadb:
            words = [verb, quote(channel), clause]
        else:
            words = [verb, clause, f"FOR CHANNEL {quote(channel)}"]
        return " ".join(filter(None, words))

    def _source_option(self, name: str, value: str | float) -> str:
        if name == "AUTO_POSITION" and self.is_mariadb:
            return f"MASTER_USE_GTID = {'slave_pos' if value else 'no'}"
        keyword = self._source_keyword
        option = f"GET_{keyword}_PUBLIC_KEY" if name == "GET_PUBLIC_KEY" else f"{keyword}_{name}"
        return f"{option} = {quote(value) if isinstance(value, str) else value}"

    # Its own programs. Of several names, the first is preferred.

    @property
    def client_programs(self) -> tuple[str, ...]:
        return ("mariadb", "mysql") if self.is_mariadb else ("mysql",)

    @property
    def binlog_program(self) -> str:
        return "mariadb-binlog" if self.is_mariadb else "mysqlbinlog"

    # Advice for a DBA, to follow "then" or "or"

    @property
    def how_to_upgrade(self) -> str:
        """How to bring the system tables of an earlier version up to date."""
        return "run mariadb-upgrade on it" if self.is_mariadb else "restart it once with --upgrade=FORCE"

    @property
    def how_to_unfence(self) -> str:
        return "clear offline_mode" if self.has_offline_mode else "remove the SIGNAL from init_connect"
