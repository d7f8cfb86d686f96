"""The global variables that need special treatment. Any other must be equal on all servers."""

import fnmatch
import functools
import re
from typing import Final

from kingbus_node.dbserver.dialect import Dialect, new_variable
from kingbus_node.dbserver.init_connect import own_statements

_IDENTITY: Final = """
    build_id hostname license protocol_version server_id server_id_bits server_uid server_uuid version version_*
    innodb_version have_* report_* character_set_system large_files_support lower_case_file_system date_format
    datetime_format time_format system_time_zone
"""
_PATHS: Final = """
    *dir *_dirs *_directory *_directories *_path *_file *_filename socket secure_file_priv plugin_maturity
    allow_suspicious_udfs keep_files_on_create
"""
_NETWORK: Final = """
    port extra_* bind_address admin_* create_admin_listener_thread back_log connect_timeout host_cache_size mysqlx_*
    max_connections max_connect_errors net_buffer_length net_retry_count tcp_* skip_networking proxy_protocol_networks
    protocol_compression_algorithms redirect_url named_pipe* shared_memory*
"""
_TLS_AND_KEYS: Final = """
    ssl_* tls_* auto_generate_certs require_secure_transport caching_sha2_password_* sha256_password_* keyring_*
    *_key_management* encrypt_* innodb_encrypt_log innodb_encrypt_temporary_tables innodb_encryption_*
    innodb_*_log_encrypt persist_* persisted_globals_load
"""
_SECRETS: Final = "*_password *_pwd *secret* *_token *_access_key"
_LOGINS: Final = """
    authentication_* default_authentication_plugin mysql_native_password_proxy_users secure_auth pam_*
    gssapi_*
"""
"""The comparison asks instead whether the existing accounts can log in."""
_LOGGING: Final = """
    log_* general_log slow_* long_query_time min_examined_row_limit sql_log_off performance_schema* max_digest_length
    profiling* userstat audit_log* server_audit_* sql_error_log_* query_response_time_* syseventlog.* dragnet.*
    telemetry.* core_file debug* innodb_monitor_* innodb_print_* innodb_status_output* innodb_cmp_per_index_enabled
    innodb_deadlock_report innodb_ft_aux_table innodb_ft_enable_diag_print progress_report_time feedback_*
"""
_REPLICATION: Final = """
    binlog_* max_binlog_* expire_logs_days sync_* gtid_* enforce_gtid_consistency relay_* max_relay_log_size replica_*
    replicate_* replication_* rpl_* source_* init_replica skip_replica_start sql_replica_skip_counter sql_log_bin
    rbr_exec_mode read_binlog_speed_limit transaction_write_set_extraction group_replication_* wsrep_* clone_*
    innodb_replication_delay terminology_use_previous
"""
_ROLE: Final = """
    read_only super_read_only offline_mode transaction_read_only tx_read_only event_scheduler innodb_read_only
    innodb_force_recovery innodb_force_load_corrupted
"""
_DERIVED: Final = """
    character_set_client character_set_connection character_set_results collation_connection character_set_database
    collation_database storage_engine
"""
"""Each session gets these from its client or its database, or they repeat another variable."""
_TUNING: Final = """
    *_buffer_size *_buff_size *_cache_size *_block_size *_prealloc_size *_definition_cache *_stats_method *_threads
    *memory_* *_mem_size max_session_mem_used max_tmp_* tmp_*table_size temptable_* internal_tmp_* big_tables
    sql_buffer_result server_memory container_aware large_page* locked_in_memory open_files_limit table_open_cache*
    stored_program_cache thread_* key_cache_* query_cache_* metadata_locks_* myisam_* aria_* delay_key_write delayed_*
    concurrent_insert flush flush_time skip_external_locking deadlock_* optimizer_* join_* analyze_* histogram_*
    use_stat_tables eq_range_index_dive_limit expensive_subquery_limit in_predicate_conversion_threshold
    max_length_for_sort_data max_rowid_filter_size max_seeks_for_key max_write_lock_count multi_range_count
    select_into_disk_* *secondary_engine_* column_compression_* old_alter_table avoid_temporal_upgrade
    show_old_temporals ignore_builtin_innodb new_mode
    innodb_adaptive_* innodb_alter_copy_bulk innodb_api_* innodb_autoextend_increment innodb_autoinc_lock_mode
    innodb_buf* innodb_change_buffer* innodb_checksum* innodb_*concurrency* innodb_compression_* innodb_data_file_*
    innodb_dedicated_server innodb_defragment* innodb_disable_sort_file_cache innodb_doublewrite*
    innodb_extend_and_initialize innodb_fast_shutdown innodb_fatal_semaphore_wait_threshold innodb_file_*
    innodb_fill_factor innodb_*flush* innodb_fsync_threshold innodb_ft_num_word_optimize innodb_ft_sort_pll_degree
    innodb_immediate_scrub_data_uncompressed innodb_index_shrink innodb_io_capacity* innodb_large_prefix
    innodb_linux_aio innodb_log_* innodb_lru_* innodb_max_* innodb_numa_interleave innodb_old_blocks_*
    innodb_online_alter_log_max_size innodb_open_files innodb_optimize_fulltext_only innodb_page_cleaners
    innodb_prefix_index_cluster_optimization innodb_purge_* innodb_*read_ahead* innodb_redo_log_*
    innodb_rollback_segments innodb_segment_reserve_factor innodb_spin_* innodb_stats_* innodb_support_xa innodb_sync_*
    innodb_thread_sleep_delay innodb_truncate_temporary_tablespace_now innodb_undo_* innodb_use_*
    innodb_validate_tablespace_paths
"""
_PROVIDERS: Final = "aurora_* aws_* rds_* rds.* cloudsql_* azure_* aad_*"
_MAY_DIFFER: Final = (
    *(_IDENTITY, _PATHS, _NETWORK, _TLS_AND_KEYS, _SECRETS, _LOGINS, _LOGGING),
    *(_REPLICATION, _ROLE, _DERIVED, _TUNING, _PROVIDERS),
)
"""Shell patterns for names that say source and replica, not master and slave."""
_MATCH_ALL_THE_SAME: Final = (
    "ft_stopword_file",
    "disconnect_on_expired_password",
    "log_bin_trust_function_creators",
    "optimizer_switch",
)
_PATTERN: Final = re.compile("|".join(fnmatch.translate(word) for group in _MAY_DIFFER for word in group.split()))

FIXED_AT_INITIALIZATION: Final = ("lower_case_table_names", "innodb_page_size")
_READ_ONLY: Final = (
    *FIXED_AT_INITIALIZATION,
    *("disabled_storage_engines", "secure_timestamp", "skip_grant_tables"),
    *("skip_name_resolve", "skip_show_database", "ft_max_word_len", "ft_min_word_len", "ft_query_expansion_limit"),
    *("ft_stopword_file", "innodb_ft_max_token_size", "innodb_ft_min_token_size", "ngram_token_size"),
    *("innodb_locks_unsafe_for_binlog", "innodb_native_foreign_keys", "innodb_rollback_on_timeout"),
)
_READ_ONLY_IN_MYSQL: Final = ("disconnect_on_expired_password", "old")

IMPLIED: Final = {
    # MySQL 5.7 has these, and a later release has dropped them.
    "innodb_locks_unsafe_for_binlog": "OFF",
    "new": "OFF",
    "old": "OFF",
    "old_passwords": "0",
    "show_compatibility_56": "OFF",
    # MySQL 8.0
    "activate_all_roles_on_login": "OFF",
    "default_collation_for_utf8mb4": "utf8mb4_general_ci",
    "default_table_encryption": "OFF",
    "explain_format": "TRADITIONAL",
    "information_schema_stats_expiry": "0",
    "mandatory_roles": "",
    "partial_revokes": "OFF",
    "password_history": "0",
    "password_require_current": "OFF",
    "password_reuse_interval": "0",
    "print_identified_with_as_hex": "OFF",
    "show_create_table_verbosity": "OFF",
    "sql_generate_invisible_primary_key": "OFF",
    "sql_require_primary_key": "OFF",
    "table_encryption_privilege_check": "OFF",
    "xa_detach_on_prepare": "OFF",
    # MySQL 8.4
    "explain_json_format_version": "1",
    "restrict_fk_on_non_standard_key": "OFF",
    # MySQL 9.7
    "activate_mandatory_roles": "OFF",
    "enable_cascade_triggers": "OFF",
    # MariaDB
    "alter_algorithm": "DEFAULT",
    "block_encryption_mode": "aes-128-ecb",
    "character_set_collations": "",
    "innodb_snapshot_isolation": "OFF",
    "system_versioning_insert_history": "OFF",
}
"""For a variable that some releases lack, the value with which the others behave as those do."""
LENIENT: Final = {
    "log_bin_trust_function_creators": "ON",
    "sql_require_primary_key": "OFF",
    "innodb_force_primary_key": "OFF",
    "restrict_fk_on_non_standard_key": "OFF",
    "innodb_strict_mode": "OFF",
    "sql_safe_updates": "OFF",
    "strict_password_validation": "OFF",
}
"""The switches that make a server refuse statements, each with the value with which it does not."""
OF_NEW_FEATURES: Final = (
    *("cte_max_recursion_depth", "generated_random_password_length", "regexp_stack_limit", "regexp_time_limit"),
    *("show_gipk_in_create_table_and_information_schema", "windowing_use_high_precision", "innodb_native_foreign_keys"),
    *("external_table_secondary_storage_engine", "external_table_storage_engine", "note_verbosity"),
    *("mhnsw_default_distance", "mhnsw_default_m", "mhnsw_ef_search"),
)
"""Variables that change nothing for an application that comes from a release without them."""

_DROPPED_SQL_MODES: Final = (
    *("DB2", "MAXDB", "MSSQL", "MYSQL323", "MYSQL40", "ORACLE", "POSTGRESQL"),
    *("NO_AUTO_CREATE_USER", "NO_FIELD_OPTIONS", "NO_KEY_OPTIONS", "NO_TABLE_OPTIONS"),
)
"""MySQL 8 refuses these. MySQL 5.7 also lists the modes that a combination such as ORACLE stands for."""


@functools.cache  # the leader asks about some 700 names every few seconds
def may_differ(name: str) -> bool:
    """Return whether an application gets the same answers whatever the variable's value is."""
    return name not in _MATCH_ALL_THE_SAME and _PATTERN.match(new_variable(name)) is not None


def needs_restart(dialect: Dialect, name: str, own_value: str) -> bool:
    """Return whether SET GLOBAL cannot change a variable that must match, and that now has `own_value`."""
    if dialect.is_mariadb:
        return name in _READ_ONLY or (name, own_value) == ("max_user_connections", "0")
    return name in _READ_ONLY or name in _READ_ONLY_IN_MYSQL


def common_name(name: str) -> str:
    """Return the one name of a variable, whichever release, option file or user has spelled it."""
    name = name.lower().replace("-", "_").removeprefix("loose_")
    return {"tx_isolation": "transaction_isolation", "default_time_zone": "time_zone"}.get(name, name)


def common_value(dialect: Dialect, name: str, value: str) -> str:
    """Return a value in a form that all releases of the flavor take, and that is equal if its effect is."""
    match name:
        case "init_connect":
            return own_statements(value)
        case "sql_mode" if not dialect.is_mariadb:
            return ",".join(mode for mode in value.split(",") if mode not in _DROPPED_SQL_MODES)
        case "optimizer_switch":  # without this flag, no view can be updated. The others only choose among plans
            return ",".join(flag for flag in value.split(",") if flag.startswith("derived_merge="))
        case "session_track_system_variables":
            return ",".join(sorted(tracked for tracked in value.split(",") if tracked != "redirect_url"))
        case "character_set_server" | "character_set_filesystem" | "collation_server":
            return re.sub(r"^utf8(?=_|$)", "utf8mb3", value)
        case _:
            return value
