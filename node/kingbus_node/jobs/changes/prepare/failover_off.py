"""The script that gives a server its own settings back once failover is turned off.

It is written before failover changes anything. A restart would restore most of them too, but not the persisted ones.
"""

import re
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final

from kingbus_node.dbserver.dba.settings import literal
from kingbus_node.dbserver.facts.semi_sync import read_semi_sync
from kingbus_node.dbserver.facts.variables import read_persisted, read_variables
from kingbus_node.dbserver.init_connect import UNFENCED_SQL
from kingbus_node.dbserver.parallel_change import restoring_script
from kingbus_node.dbserver.queries import Queries
from kingbus_node.jobs.changes.prepare.server_plan import ServerPlan
from kingbus_node.util.addresses import Address

_TUNED: Final = ("innodb_flush_log_at_trx_commit", "sync_binlog", "slave_net_timeout")
"""Settings that `prepare` changes only for failover. The binlog, GTIDs and server_id stay: replicas rely on them."""
_ENDLESS: Final = 2**32 - 1  # milliseconds; MariaDB's maximum is higher
_IS_WRITABLE: Final = "CONCAT(@@GLOBAL.read_only) IN ('0', 'OFF')"  # a number, or a word since MariaDB 12.0
_PARALLEL_APPLY: Final = (
    "-- Parallel apply. `kingbus failover off` skips the rest, and keeps what you have changed since."
)


def file_name(address: Address) -> str:
    return "failover-off-" + re.sub(r"[^\w.-]", "_", f"{address.host}-{address.port}") + ".sql"


def script(server: ServerPlan) -> bytes:
    """Return the script for a server whose settings are planned, but not changed yet. Raises ServerError."""
    header = f"-- The settings of {server.address} before failover. See docs/tasks/turn-failover-off.md.\n"
    text = header + _as_lines(_statements(server))
    if parallel := restoring_script(server.dialect, server.parallel.originals):
        text += f"{_PARALLEL_APPLY}\n{_as_lines(parallel)}"
    return text.encode()


def _as_lines(statements: Iterable[str]) -> str:
    return "".join(f"{statement};\n" for statement in statements)


def read_statements(path: Path) -> list[str]:
    """Return the statements of a `script`, except for those that `restore_parallel_apply` replaces. Raises OSError."""
    text, _, _ = path.read_text().partition(_PARALLEL_APPLY)
    lines = (line.strip() for line in text.splitlines())
    return [line.removesuffix(";") for line in lines if line and not line.startswith("--")]


def default_statements(server: Queries) -> list[str]:
    """Return what stands in for a lost script: semi-sync gets its defaults, if it has the nodes' endless timeout.
    Raises ServerError.
    """
    if read_semi_sync(server).timeout < _ENDLESS:
        return []
    *options, enabled = map(read_variables(server).own_name, server.dialect.semi_sync_settings)
    return [f"SET GLOBAL {enabled} = OFF", *(f"SET GLOBAL {name} = DEFAULT" for name in options)]


def _statements(server: ServerPlan) -> Iterator[str]:
    """Yield the statements that restore semi-sync and the tuned settings, start the event scheduler, and lift the
    fence.

    Each setting gets its running value back, and a persisted one also the value that it had in mysqld-auto.cnf.
    """
    variables = server.variables
    persisted = read_persisted(server.session)
    yield "SET SESSION sql_mode = ''"
    yield from _semi_sync_statements(server)
    to_persist: list[str] = [name for name in _TUNED if name in server.persist]
    if server.dialect.has_set_persist:
        to_persist.append("replica_net_timeout")  # `replicas add` and `rejoin` lower it later
    for name in (*to_persist, *(name for name in _TUNED if name in server.option_lines)):
        yield f"SET GLOBAL {name} = {literal(name, variables[name])}"
    for name in to_persist:
        if name in persisted:
            yield f"SET PERSIST_ONLY {name} = {literal(name, persisted[name])}"
        else:
            yield f"RESET PERSIST IF EXISTS {name}"
    # Turn the scheduler on again only if the server is read-only when the script runs. A writable one is the source,
    # whose scheduler is still as the DBA last set it.
    if variables["event_scheduler"] == "ON":
        yield f"SET GLOBAL event_scheduler = IF({_IS_WRITABLE}, @@GLOBAL.event_scheduler, 'ON')"
    # MySQL is fenced by offline_mode, and MariaDB by init_connect.
    if server.dialect.has_offline_mode:
        yield "RESET PERSIST IF EXISTS offline_mode"
        yield "SET GLOBAL offline_mode = OFF"
    else:
        yield f"SET GLOBAL init_connect = {UNFENCED_SQL}"


def _semi_sync_statements(server: ServerPlan) -> Iterator[str]:
    """Yield the statements that turn semi-sync off, restore its options, and turn it on again if it is on now."""
    variables = server.variables
    *options, enabled = map(variables.own_name, server.dialect.semi_sync_settings)
    yield f"SET GLOBAL {enabled} = OFF"  # in any case: a commit that is waiting would keep its endless timeout
    # A variable is missing if the server has no semi-sync plugin yet.
    for name in options:
        yield f"SET GLOBAL {name} = {literal(name, variables[name]) if name in variables else 'DEFAULT'}"
    # It is turned on only if the server is writable when the script runs. A replica's applier would wait for an
    # acknowledgement.
    if variables.get(enabled) == "ON":
        yield f"SET GLOBAL {enabled} = {_IS_WRITABLE}"
