"""The global settings and filters that the frozen restore script changes for its replay.

They are the script's own, so that it stays the same when ``restore --into`` learns a new one. For the reasons behind
them, see `dbserver.dba.settings`.
"""

import re
from typing import Final

from kingbus_node.binlog.constants import Flavor
from kingbus_node.dbserver.dialect import quote
from kingbus_node.store.source_variables import stored_variables
from kingbus_node.store.state import LogState

FILTERS: Final = (
    *("replicate_do_db", "replicate_ignore_db", "replicate_do_table", "replicate_ignore_table"),
    *("replicate_wild_do_table", "replicate_wild_ignore_table", "replicate_rewrite_db"),
)
# The script checks gtid_mode instead of setting it. It leaves read_only, which would lock out an account without SUPER.
_LITERALS: Final = {
    "super_read_only": "'OFF'",
    "transaction_read_only": "'OFF'",
    "tx_read_only": "'OFF'",
    "rpl_semi_sync_source_enabled": "'OFF'",
    "rpl_semi_sync_replica_enabled": "'OFF'",
    "gtid_strict_mode": "'OFF'",
    "max_allowed_packet": "1073741824",
    "replica_max_allowed_packet": "1073741824",
    "replica_max_statement_time": "0.000000",
    "lock_wait_timeout": "60",
    "log_bin_trust_function_creators": "'ON'",
    "sql_require_primary_key": "'OFF'",
    "innodb_force_primary_key": "'OFF'",
    "restrict_fk_on_non_standard_key": "'OFF'",
    "innodb_strict_mode": "'OFF'",
    "sql_safe_updates": "'OFF'",
    "strict_password_validation": "'OFF'",
    "replica_exec_mode": "'STRICT'",
    "replica_ddl_exec_mode": "'STRICT'",
    "replica_type_conversions": "''",
    "replica_run_triggers_for_rbr": "'NO'",
    "sql_replica_skip_counter": "0",
    "init_replica": "''",
    "replicate_events_marked_for_skip": "'REPLICATE'",
    "gtid_ignore_duplicates": "'OFF'",
    "sql_generate_invisible_primary_key": "'OFF'",
    "enforce_storage_engine": "NULL",
    "default_storage_engine": "'InnoDB'",
}
_FROM_SOURCE: Final = (
    *("default_storage_engine", "default_tmp_storage_engine", "innodb_default_row_format", "old_mode"),
    *("explicit_defaults_for_timestamp", "automatic_sp_privileges", "system_versioning_alter_history"),
    *("div_precision_increment", "group_concat_max_len", "default_week_format", "block_encryption_mode"),
    *("max_sort_length", "max_sp_recursion_depth", "cte_max_recursion_depth"),
)


def wanted_literals(state: LogState) -> dict[str, str]:
    """Return the SQL literal for each global variable, under its new and its old name."""
    wanted = dict(_LITERALS)
    # The archive may lack the source's settings, and a source may lack a variable of another version or flavor.
    if (source := stored_variables(state.metadata)) is not None:
        values = source.global_values
        wanted |= {name: _literal(value) for name in _FROM_SOURCE if (value := values.get(name)) is not None}
    if state.flavor is Flavor.MARIADB:  # its filters are variables
        wanted |= dict.fromkeys(FILTERS, "''")
    return {spelling: literal for name, literal in wanted.items() for spelling in (name, _old_name(name))}


def _old_name(name: str) -> str:
    """Return the name with master and slave. That of a replicate_ variable is no server's, and so has no effect."""
    return name.replace("source", "master").replace("replica", "slave")


def _literal(value: str | float) -> str:
    """Return the SQL for a variable's value. A number gets no quotes, because a numeric variable refuses a string."""
    if isinstance(value, bool):
        return "'ON'" if value else "'OFF'"
    text = str(value)
    return text if re.fullmatch(r"\d+(\.\d+)?", text, re.ASCII) else quote(text)
