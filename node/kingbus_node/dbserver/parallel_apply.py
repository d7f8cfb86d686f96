"""The settings with which a replica applies transactions in parallel, and commits them in the source's order.

A busy source commits many transactions with one sync. A replica with the default settings applies one or four at a
time and syncs as often, so it falls behind, and a failover has to wait for that backlog. More workers let it commit in
groups too. They mostly wait for the disk, so their number does not depend on the processors.

This module is pure. No setting here relaxes durability. `replica_pending_jobs_size_max` can stay, because MySQL 8
applies a larger event as soon as the workers are idle, and `max_connections` too, because workers do not count.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final, NamedTuple

from kingbus_node.dbserver.dialect import Dialect, new_variable
from kingbus_node.dbserver.facts.variables import Variables

MYSQL_WORKERS: Final = 32
MARIADB_THREADS: Final = 16

WORKERS: Final = "replica_parallel_workers"
THREADS: Final = "slave_parallel_threads"
DEPENDENCY_TRACKING: Final = "binlog_transaction_dependency_tracking"
_TYPE: Final = "replica_parallel_type"
_COMMIT_ORDER: Final = "replica_preserve_commit_order"
_MODE: Final = "slave_parallel_mode"
_WRITE_SETS: Final = "transaction_write_set_extraction"
PARALLEL_VARIABLES: Final = (WORKERS, THREADS, DEPENDENCY_TRACKING, _TYPE, _COMMIT_ORDER, _MODE, _WRITE_SETS)
"""The variables that the functions here read. No server has them all."""


class _Setting(NamedTuple):
    default: str
    wanted: str


def parallel_settings(dialect: Dialect, variables: Variables, chosen: Collection[str] = ()) -> dict[str, str]:
    """Return the changes that make a server apply in parallel, by its own names and as SHOW VARIABLES prints values.

    Only a variable that has its default is changed, and not if it is among those that the DBA has `chosen`. The number
    of workers stays if one of the DBA's values would let them commit out of order, or would leave them idle.
    """
    kept = {new_variable(name) for name in chosen}
    changes = {
        name: setting.wanted
        for name, setting in _settings(dialect).items()
        if variables.get(name) == setting.default and new_variable(name) not in kept
    }
    if variables.get(_WRITE_SETS) == "OFF":  # the server would refuse
        changes.pop(DEPENDENCY_TRACKING, None)
    planned = variables.updated(changes)
    if not _is_ordered(dialect, planned) or _count_workers(dialect, planned) <= 1:
        changes = {name: value for name, value in changes.items() if name == DEPENDENCY_TRACKING}
    return {variables.own_name(name): value for name, value in changes.items()}


def default_settings(dialect: Dialect, variables: Variables) -> dict[str, str]:
    """Return the server's defaults for the variables that `parallel_settings` can change, by its own names."""
    settings = _settings(dialect).items()
    return {variables.own_name(name): setting.default for name, setting in settings if name in variables}


def _settings(dialect: Dialect) -> dict[str, _Setting]:
    if dialect.is_mariadb:  # each slave_parallel_mode commits in order, and the default is the fastest that is safe
        return {THREADS: _Setting("0", str(MARIADB_THREADS))}
    # By commit order, a replica runs together only what has committed together. Write sets also help a single client,
    # and a replica of a replica. MySQL 8.4 always uses them, and lacks the variable.
    tracking = {DEPENDENCY_TRACKING: _Setting("COMMIT_ORDER", "WRITESET")}
    if dialect.keeps_commit_order:
        return {WORKERS: _Setting("4", str(MYSQL_WORKERS)), **tracking}
    return {  # the workers come last, so that an interrupted change leaves none that commit out of order
        _TYPE: _Setting("DATABASE", "LOGICAL_CLOCK"),
        _COMMIT_ORDER: _Setting("OFF", "ON"),
        WORKERS: _Setting("0", str(MYSQL_WORKERS)),
        **tracking,
    }


def _is_ordered(dialect: Dialect, variables: Variables) -> bool:
    """Return whether workers would share the transactions of a database, and commit them in order."""
    if dialect.is_mariadb:
        return variables.get(_MODE) in ("optimistic", "aggressive", "conservative", "minimal")
    return variables.get(_TYPE, "LOGICAL_CLOCK") == "LOGICAL_CLOCK" and variables.get(_COMMIT_ORDER) == "ON"


def _count_workers(dialect: Dialect, variables: Variables) -> int:
    return int(variables[THREADS if dialect.is_mariadb else WORKERS])
