"""Tells which settings for parallel apply the DBA has set explicitly, even to their default.

The server knows where each value comes from. But it also counts a variable as set once Kingbus has changed it and
changed it back, as a restore and `kingbus failover off` do. So Kingbus then sets a second variable, its *signature*,
which a DBA has no reason to set to the value that it already has. A restart clears both.
"""

import contextlib
from collections.abc import Iterator
from typing import Final

from kingbus_node.dbserver.cascades import INIT_REPLICA
from kingbus_node.dbserver.dialect import Dialect, new_variable, quote
from kingbus_node.dbserver.errors import Disconnected, Refused
from kingbus_node.dbserver.facts.variables import read_persisted
from kingbus_node.dbserver.markers import INSTALL_LOCK
from kingbus_node.dbserver.parallel_apply import QUEUE, THREADS, known_settings
from kingbus_node.dbserver.queries import Queries

_CHECKPOINT_GROUP: Final = "replica_checkpoint_group"
_SIGNED_WITHIN: Final = 2.0  # seconds between the change of a variable and the signature
_LOCK_WAIT: Final = 2  # seconds; less than the nodes wait for an answer


def signature_variable(dialect: Dialect) -> str:
    """Return the variable to set right after a setting that the DBA had not chosen has got its default back."""
    return QUEUE if dialect.is_mariadb else _CHECKPOINT_GROUP


def read_chosen(server: Queries) -> frozenset[str]:
    """Return those of the `known_settings` that come from my.cnf, the command line, SET GLOBAL or SET PERSIST. Call it
    rarely: see `managed.variable_origins`. Raises ServerError.
    """
    chosen = _read_mariadb(server) if server.dialect.is_mariadb else _read_mysql(server)
    chosen.discard(INIT_REPLICA)  # a drain sets it too, so only its value shows the DBA's choice
    return frozenset(chosen & known_settings(server.dialect).keys())


def _read_mariadb(server: Queries) -> set[str]:
    rows = server.query(
        "SELECT LOWER(VARIABLE_NAME), GLOBAL_VALUE_ORIGIN, GLOBAL_VALUE = DEFAULT_VALUE "
        "FROM information_schema.SYSTEM_VARIABLES "
        "WHERE VARIABLE_NAME LIKE 'SLAVE_PARALLEL%' AND GLOBAL_VALUE_ORIGIN NOT IN ('COMPILE-TIME', 'AUTO')"
    )
    is_signed = (QUEUE, "SQL", "1") in rows
    names = {str(name) for name, origin, _ in rows if not (is_signed and origin == "SQL")}
    return {THREADS if name == "slave_parallel_workers" else name for name in names}  # two names of one variable


def _read_mysql(server: Queries) -> set[str]:
    with _without_installations(server):
        rows = server.query(
            "SELECT VARIABLE_NAME, VARIABLE_SOURCE, UNIX_TIMESTAMP(SET_TIME) FROM performance_schema.variables_info "
            "WHERE VARIABLE_SOURCE <> 'COMPILED'"
        )
    # Each name with "replica" has an alias with "slave".
    origins = [(new_variable(str(name)), source, float(time or 0)) for name, source, time in rows]
    signatures = [time for name, source, time in origins if name == _CHECKPOINT_GROUP and source == "DYNAMIC"]
    chosen = set(map(new_variable, read_persisted(server)))
    for name, source, time in origins:
        is_signed = any(0 <= signed_at - time <= _SIGNED_WITHIN for signed_at in signatures)
        if not (source == "DYNAMIC" and is_signed):
            chosen.add(name)
    return chosen


@contextlib.contextmanager
def _without_installations(server: Queries) -> Iterator[None]:
    """Keep Kingbus's commands from installing a plugin, which could deadlock with a query of variables_info."""
    if server.value(f"SELECT GET_LOCK({quote(INSTALL_LOCK)}, {_LOCK_WAIT})") != "1":
        raise Refused("another Kingbus command is installing a plugin there")
    try:
        yield
    finally:
        with contextlib.suppress(Disconnected):
            server.value(f"SELECT RELEASE_LOCK({quote(INSTALL_LOCK)})")
