"""The global settings under which a server loads a dump and applies a log exactly as the source wrote them."""

import contextlib
import re
from collections.abc import Iterator, Mapping
from typing import Final

from kingbus_node.dbserver.behaviour.variables import LENIENT
from kingbus_node.dbserver.cascades import CASCADE_LOADERS, INIT_REPLICA
from kingbus_node.dbserver.chosen_settings import read_chosen, signature_variable
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.session import LOCK_WAIT_TIMEOUT, DbaSession
from kingbus_node.dbserver.dialect import quote
from kingbus_node.dbserver.errors import QueryError, Refused
from kingbus_node.dbserver.facts.variables import Variables
from kingbus_node.dbserver.parallel_apply import ONE_WORKER, THREADS, WORKERS
from kingbus_node.store.source_variables import SourceVariables

Settings = dict[str, str]
"""Global variables by name, with values as SHOW VARIABLES prints them."""

_GIB: Final = str(1 << 30)
_WORKERS: Final = 4
_ER_SLAVE_CONFIGURATION: Final = 1794
_LIFT_SUPER_READ_ONLY: Final = "SET GLOBAL super_read_only = 'OFF'"
_RESTORE_SUPER_READ_ONLY: Final = "SET GLOBAL super_read_only = 'ON'"
GTID_MODES: Final = ("OFF", "OFF_PERMISSIVE", "ON_PERMISSIVE", "ON")

_EXACT: Final = {
    "replica_exec_mode": "STRICT",
    # MariaDB's default lets a CREATE TABLE replace the table whose DROP was left out.
    "replica_ddl_exec_mode": "STRICT",
    "replica_type_conversions": "",
    "replica_run_triggers_for_rbr": "NO",
    "sql_replica_skip_counter": "0",
    INIT_REPLICA: "",
    "replicate_events_marked_for_skip": "REPLICATE",
    "gtid_ignore_duplicates": "OFF",
    "sql_generate_invisible_primary_key": "OFF",
    "enforce_storage_engine": "",
    "default_storage_engine": "InnoDB",
}
"""Settings with which a server would silently end up with other data."""
_FROM_SOURCE: Final = (
    *("default_storage_engine", "default_tmp_storage_engine", "innodb_default_row_format", "old_mode"),
    *("explicit_defaults_for_timestamp", "automatic_sp_privileges", "system_versioning_alter_history"),
    *("div_precision_increment", "group_concat_max_len", "default_week_format", "block_encryption_mode"),
    *("max_sort_length", "max_sp_recursion_depth", "cte_max_recursion_depth"),
)
"""Settings that change a statement's result and are not logged with it, so they must be the source's."""
PERMISSIVE: Final = {
    "super_read_only": "OFF",
    "read_only": "ON",  # the dump brings the application's accounts
    "transaction_read_only": "OFF",
    "tx_read_only": "OFF",
    "rpl_semi_sync_source_enabled": "OFF",
    "rpl_semi_sync_replica_enabled": "OFF",
    "enforce_gtid_consistency": "ON",
    "gtid_mode": "ON",
    "gtid_strict_mode": "OFF",
    "max_allowed_packet": _GIB,
    "replica_max_allowed_packet": _GIB,
    "replica_max_statement_time": "0.000000",
    "lock_wait_timeout": str(LOCK_WAIT_TIMEOUT),
    **LENIENT,
}
"""Settings with which a server would refuse, or wait for ever for, something that the source has done."""
_ANY_TRANSACTION: Final = {"gtid_mode": "ON_PERMISSIVE", "enforce_gtid_consistency": "OFF"}
"""A server then applies transactions with and without GTIDs, while those of its own clients get GTIDs, and so show."""


def exact_settings(variables: Variables, source: SourceVariables | None) -> Settings:
    """Return the changes without which the server's data could silently differ from the source's."""
    return _changes(variables, exact_values(source))


def exact_values(source: SourceVariables | None) -> Settings:
    """Return the values that `exact_settings` wants, for all flavours and versions."""
    values = {} if source is None else source.global_values
    copied = {
        name: ("ON" if value else "OFF") if isinstance(value, bool) else str(value)
        for name in _FROM_SOURCE
        if (value := values.get(name)) is not None
    }
    return _EXACT | copied


def loading_settings(variables: Variables, source: SourceVariables | None) -> Settings:
    """Return the changes with which the server loads any dump of the source, exactly. Its gtid_mode stays."""
    wanted = PERMISSIVE | exact_values(source)
    return _changes(variables, {name: value for name, value in wanted.items() if name not in _ANY_TRANSACTION})


def working_settings(
    session: DbaSession, variables: Variables, *, parallel: bool, by_position: bool = False
) -> Settings:
    """Return the changes with which the server accepts all that the source has done, and applies it quickly."""
    wanted = PERMISSIVE | (_ANY_TRANSACTION if by_position else {})
    if variables.get("binlog_format") == "STATEMENT":
        wanted["binlog_format"] = "MIXED"
    workers = variables.own_name("replica_parallel_workers")
    if not parallel or (by_position and not session.dialect.keeps_commit_order):  # a position cannot describe gaps
        wanted[workers] = "0" if session.dialect.is_mariadb or not session.dialect.keeps_commit_order else ONE_WORKER
    elif session.dialect.keeps_commit_order:
        wanted[workers] = str(max(_WORKERS, int(variables[workers])))
        wanted |= {"replica_parallel_type": "LOGICAL_CLOCK", "replica_preserve_commit_order": "ON"}
    else:
        wanted["replica_pending_jobs_size_max"] = _GIB
    changes = _changes(variables, wanted)
    return changes | _signature(session, variables) if workers in changes else changes


def _signature(session: DbaSession, variables: Variables) -> Settings:
    """Return the change after which workers that were changed back do not count as chosen: see `chosen_settings`."""
    if not session.dialect.can_be_managed or not read_chosen(session).isdisjoint((WORKERS, THREADS)):
        return {}
    name = signature_variable(session.dialect)
    return {name: str(2 * int(variables[name]))}  # both limit how much is queued for the workers


def check_fixed_settings(session: DbaSession, variables: Variables, source: SourceVariables | None, at: int) -> None:
    """Raise OperationError for a setting that only a restart can change. `at`: when `source` was read, in Unix time."""
    if refusal := next(_fixed_setting_refusals(session, variables, source, at), None):
        raise refusal


def has_system_zone_of(session: DbaSession, source: SourceVariables, at: int) -> bool:
    """Return whether the server seems to have the source's system time zone. `at`: as in `check_fixed_settings`."""
    # Abbreviations change with daylight saving time. But London in winter has UTC's offset, and is not UTC.
    names = {session.value("SELECT @@system_time_zone"), source.global_values.get("system_time_zone")} - {None}
    return not ("UTC" in names and len(names) > 1) and _has_offset_of(session, source, at)


def change(session: DbaSession, wanted: Mapping[str, str], *, persist: bool = False) -> None:
    """Change the settings that have other values. With `persist`, permanently if the server can."""
    variables = session.variables()
    session.run(*set_statements(variables, wanted, "PERSIST" if persist and session.can_persist else "GLOBAL"))
    session.assume(_changes(variables, wanted))


def run_while_read_only(session: DbaSession, *statements: str) -> None:
    """Run statements that write, lifting super_read_only for just that long.

    All is sent as one batch, which the server finishes even if this process is killed.
    """
    if session.variables().get("super_read_only") != "ON":
        session.run(*statements)
        return
    try:
        session.run(_LIFT_SUPER_READ_ONLY, *statements, _RESTORE_SUPER_READ_ONLY)
    except QueryError, Refused:
        session.run(_RESTORE_SUPER_READ_ONLY)
        raise


@contextlib.contextmanager
def without_super_read_only(session: DbaSession) -> Iterator[None]:
    """Lift super_read_only for a block that must read between its writes.

    A kill inside the block leaves it lifted, so prefer `run_while_read_only`.
    """
    if session.variables().get("super_read_only") != "ON":
        yield
        return
    session.run(_LIFT_SUPER_READ_ONLY)
    try:
        yield
    finally:
        session.run(_RESTORE_SUPER_READ_ONLY)


def set_statements(current: Variables, wanted: Mapping[str, str], scope: str = "GLOBAL") -> list[str]:
    """Return the statements that change the `current` settings to the `wanted` ones."""
    changes = _changes(current, wanted)
    steps = [(name, value) for name, value in changes.items() if name != "gtid_mode"]
    if "gtid_mode" in changes:  # it changes one step at a time, and is ON only under enforce_gtid_consistency
        old = GTID_MODES.index(current["gtid_mode"])
        new = GTID_MODES.index(changes["gtid_mode"])
        if old < new:
            steps += [("gtid_mode", mode) for mode in GTID_MODES[old + 1 : new + 1]]
        else:
            steps[:0] = [("gtid_mode", mode) for mode in reversed(GTID_MODES[new:old])]
    return [f"SET {scope} {name} = {literal(name, value)}" for name, value in steps]


def missing_options(variables: Variables, wanted: Mapping[str, str]) -> str:
    """Return the wanted settings that the server lacks, as a phrase of lines for my.cnf; '' if it has them all."""
    return " and ".join(f"{name} = {value}" for name, value in _changes(variables, wanted).items())


def _changes(variables: Variables, wanted: Mapping[str, str]) -> Settings:
    """Return the wanted settings that the server has, with another value."""
    named = {variables.own_name(name): value for name, value in wanted.items()}
    if variables.get(INIT_REPLICA) in CASCADE_LOADERS:  # Kingbus's own statement changes no data
        named.pop(INIT_REPLICA, None)
    return {name: value for name, value in named.items() if variables.get(name, value) != value}


def literal(name: str, value: str) -> str:
    if name == "enforce_storage_engine" and not value:
        return "NULL"
    return value if re.fullmatch(r"\d+(\.\d+)?", value, re.ASCII) else quote(value)


def _can_replicate(session: DbaSession) -> bool:
    """Return False for MySQL 5.7 that was started without a server_id, as it is by default. SET GLOBAL is too late."""
    if not session.dialect.needs_server_id_at_start:
        return True
    try:
        session.value("SHOW RELAYLOG EVENTS LIMIT 0")
    except QueryError as error:
        return error.code != _ER_SLAVE_CONFIGURATION
    return True


def _fixed_setting_refusals(
    session: DbaSession, variables: Variables, source: SourceVariables | None, at: int
) -> Iterator[OperationError]:
    def refusal(fact: str, advice: str) -> OperationError:
        return OperationError(f"{session.address} {fact}", Reason.SETTINGS, advice=advice)

    if not _can_replicate(session):
        yield refusal(
            "was started without a server_id, or could not set up replication", "Restart it with --server-id=1"
        )
    skip_errors = variables.own_name("replica_skip_errors")
    if variables.get(skip_errors, "OFF") not in ("OFF", ""):
        yield refusal(
            f"has {skip_errors}={variables[skip_errors]}, which hides lost changes", "Restart it without that option"
        )
    if variables.get("secure_timestamp") == "YES":
        yield refusal(
            "has secure_timestamp=YES, so it ignores the times of replayed statements", "Restart it without that option"
        )
    if source is None:
        return
    values = source.global_values
    names = values.get("lower_case_table_names")
    if names is not None and (names == 0) != (variables["lower_case_table_names"] == "0"):
        yield refusal(
            "treats the case of table names differently", f"Initialize a server with lower_case_table_names={names}"
        )
    logs_statements = values.get("time_zone") == "SYSTEM" and values.get("binlog_format", "ROW") != "ROW"
    if logs_statements and not _has_offset_of(session, source, at):
        yield refusal(
            f"has the system time zone {variables['system_time_zone']}, so replayed statements would store other "
            f"times than on the source, which has {values.get('system_time_zone')}",
            "Restart it with that zone in TZ",
        )


def _has_offset_of(session: DbaSession, source: SourceVariables, at: int) -> bool:
    offset = "TIMESTAMPDIFF(SECOND, CONVERT_TZ({0}, 'SYSTEM', '+00:00'), {0})"
    times = f"{offset.format('NOW()')}, {offset.format(f'FROM_UNIXTIME({at})')}"
    return session.value(f"SELECT {source.utc_offset} IN ({times})") == "1"
