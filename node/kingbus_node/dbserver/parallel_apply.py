"""The settings with which a replica applies transactions in parallel, and commits them in the source's order.

A busy source commits many transactions with one sync. A replica with the default settings applies one or four at a
time and syncs as often, so it falls behind, and a failover has to wait for that backlog. More workers let it commit in
groups too. They mostly wait for the disk, so their number does not depend on the processors.

`parallel_safety` says where that gives the same rows.

This module is pure. No setting here relaxes durability. `replica_pending_jobs_size_max` can stay, because MySQL 8
applies a larger event as soon as the workers are idle, and `max_connections` too, because workers do not count.
"""

from collections.abc import Collection
from typing import Final, NamedTuple

from kingbus_node.dbserver.cascades import INIT_REPLICA, LOAD_CASCADES_IN_APPLIER
from kingbus_node.dbserver.dialect import Dialect
from kingbus_node.dbserver.facts.variables import Variables
from kingbus_node.dbserver.parallel_safety import BACKLOG, DEPENDENCY_TRACKING, DOMAIN, FORMAT, Hazard
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import suggest

MYSQL_WORKERS: Final = 32
ONE_WORKER: Final = "1"
"""MySQL's setting for a serial applier. With 0, it would not name a transaction that fails, and 9.3 has no 0."""
MARIADB_THREADS: Final = 32
MARIADB_QUEUE: Final = 1_000_000
"""Bytes of events that may wait for each thread. By this number, Kingbus also recognizes its own setting."""

WORKERS: Final = "replica_parallel_workers"
PARALLEL_TYPE: Final = "replica_parallel_type"
COMMIT_ORDER: Final = "replica_preserve_commit_order"
THREADS: Final = "slave_parallel_threads"
QUEUE: Final = "slave_parallel_max_queued"
_MODE: Final = "slave_parallel_mode"
PARALLEL_VARIABLES: Final = (
    *(WORKERS, PARALLEL_TYPE, COMMIT_ORDER, DEPENDENCY_TRACKING, INIT_REPLICA),
    *(THREADS, QUEUE, _MODE, FORMAT, DOMAIN),
)
"""The variables that the functions here read. No server has them all."""

_FEW_WORKERS: Final = 4  # MySQL's default


class Setting(NamedTuple):
    """The values of one variable, as SHOW VARIABLES prints them."""

    default: str
    wanted: str


def known_settings(dialect: Dialect) -> dict[str, Setting]:
    """Return the variables that Kingbus may change, in the order in which to set them. A release may lack some."""
    if dialect.is_mariadb:  # every slave_parallel_mode commits in order, and the default suits most loads
        return {THREADS: Setting("0", str(MARIADB_THREADS)), QUEUE: Setting("131072", str(MARIADB_QUEUE))}
    has_new_defaults = dialect.keeps_commit_order
    return {
        PARALLEL_TYPE: Setting("LOGICAL_CLOCK" if has_new_defaults else "DATABASE", "LOGICAL_CLOCK"),
        COMMIT_ORDER: Setting("ON" if has_new_defaults else "OFF", "ON"),
        WORKERS: Setting("4" if has_new_defaults else "0", str(MYSQL_WORKERS)),
        # Only release 0.5.0 has set this, so it is only ever taken back. MySQL 8.4 lacks the variable.
        DEPENDENCY_TRACKING: Setting("COMMIT_ORDER", "WRITESET"),
        INIT_REPLICA: Setting("", LOAD_CASCADES_IN_APPLIER),
    }


def default_settings(dialect: Dialect, variables: Variables) -> dict[str, str]:
    """Return the defaults of those `known_settings` that the server has."""
    return {name: setting.default for name, setting in known_settings(dialect).items() if name in variables}


def parallel_settings(
    dialect: Dialect, variables: Variables, chosen: Collection[str] = (), *, overrides: bool = False
) -> dict[str, str]:
    """Return the changes that make a server apply in parallel.

    Only a variable that has its default is changed, and not if the DBA has `chosen` that value. The number of workers
    stays if one of the DBA's values would let them commit out of order, or would leave them idle. With `overrides`, a
    server with few workers gets more, even if that was the DBA's choice. Whether MariaDB's threads are safe depends on
    the source, so the caller checks that.
    """
    settings = {name: setting for name, setting in known_settings(dialect).items() if name in variables}
    replaceable = {name for name in settings if variables[name] == settings[name].default and name not in chosen}
    if overrides and has_few_workers(dialect, variables):
        replaceable |= {THREADS} if dialect.is_mariadb else {PARALLEL_TYPE, COMMIT_ORDER, WORKERS}
    replaceable.discard(DEPENDENCY_TRACKING)
    if not dialect.may_skip_cascades:
        replaceable.discard(INIT_REPLICA)
    changes = {
        name: setting.wanted
        for name, setting in settings.items()
        if name in replaceable and variables[name] != setting.wanted
    }
    if _needs_applier_changes(dialect, variables.updated(changes), changes):
        return changes
    return {name: value for name, value in changes.items() if name == INIT_REPLICA}


def _needs_applier_changes(dialect: Dialect, planned: Variables, changes: Collection[str]) -> bool:
    """Return whether the changes lead to workers that share the transactions of a database, and commit in order."""
    if dialect.is_mariadb:
        return THREADS in changes and planned[_MODE] != "none"
    is_ordered = planned.get(PARALLEL_TYPE, "LOGICAL_CLOCK") == "LOGICAL_CLOCK" and planned.get(COMMIT_ORDER) == "ON"
    return is_ordered and int(planned[WORKERS]) > 1


def has_few_workers(dialect: Dialect, variables: Variables) -> bool:
    """Return whether the server applies serially or with MySQL's small default, and more workers would change that."""
    if dialect.is_mariadb:
        return variables.get(THREADS) == "0" and variables[_MODE] != "none"
    return WORKERS in variables and int(variables[WORKERS]) <= _FEW_WORKERS


def has_workers(dialect: Dialect, variables: Variables) -> bool:
    """Return whether the server, as a replica, can work on several transactions at once."""
    if dialect.is_mariadb:
        return int(variables.get(THREADS, "0")) > 1 and variables[_MODE] != "none"
    return int(variables.get(WORKERS, "0")) > 1


def describe_few_workers(server: object) -> Message:
    """Return the phrase that follows the address of a replica that lags, and `has_few_workers`."""
    tune = suggest("candidates tune", server)
    return Message("has too few applier threads to keep pace with a busy source: run ", tune)


def describe_serial(server: object, dialect: Dialect, hazard: Hazard) -> Message:
    """Return the phrase that follows the address of a replica that must do without parallel apply."""
    remedy = Message(f"For fast failovers, {hazard.remedy}. Then run ", suggest("candidates tune", server))
    caution = f". Until then, keep {THREADS} out of its my.cnf" if dialect.is_mariadb and hazard is not BACKLOG else ""
    return Message(f"must apply one transaction at a time, because {hazard.cause}. ", remedy, caution)
