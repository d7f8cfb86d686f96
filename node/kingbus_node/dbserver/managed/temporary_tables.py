"""Keeps the restart of a replica from losing the temporary tables of the source's sessions.

Unless binlog_format is ROW, the source logs statements on temporary tables, and the applier keeps a copy of each. A
restart deletes the copies. The next statement that uses one then stops replication, and only a rebuild helps. So a
drain stops the applier at a moment when it has none.
"""

from collections.abc import Callable
from typing import Final

from kingbus_node.dbserver.facts.channels import read_channels
from kingbus_node.dbserver.facts.variables import read_status, read_variables
from kingbus_node.dbserver.managed.base import ManagedServer
from kingbus_node.dbserver.queries import Queries
from kingbus_node.util.waiting import polling

DRAIN_WAIT: Final = 10.0
"""Seconds that `source drain` waits for such a moment."""
OPEN_TABLES_ADVICE: Final = (
    "Run SET GLOBAL binlog_format = 'ROW' on the source, let the applications reconnect, and try again. "
    "If it still holds some then, they are left from a crash, and you can restart it without a drain"
)
_OPEN: Final = "replica_open_temp_tables"
_CREATED: Final = "com_create_temporary_table"  # only MariaDB counts them
_POLL_INTERVAL: Final = 0.05


def pause_applier(server: ManagedServer, deadline: Callable[[], float | None], seconds: float) -> bool:
    """Stop an applier that gets temporary tables, once it has none open. Return False if it still has some after
    `seconds`, and leave it as it was.
    """
    queries = server.queries
    if not _count(queries, _OPEN) and not _may_get_temporary_tables(queries):
        return True
    channels = read_channels(queries)
    if not channels:
        return True
    applying = [channel.name for channel in channels if channel.applying]
    for _ in polling(seconds, _POLL_INTERVAL):
        if _count(queries, _OPEN):
            continue
        if not _may_get_temporary_tables(queries):
            return True
        for name in applying:
            server.stop_applier(name, deadline())
        if not _count(queries, _OPEN):
            return True
        for name in applying:  # it has opened one meanwhile
            server.start_applier(name, deadline())
    return False


def resume_applier(server: ManagedServer, deadline: Callable[[], float | None]) -> None:
    """Undo `pause_applier`."""
    if not _may_get_temporary_tables(server.queries):
        return
    for channel in read_channels(server.queries):
        if channel.receiving and not channel.applying and not channel.applier_error.code:
            server.start_applier(channel.name, deadline())


def describe_open_tables(server: object) -> str:
    return (
        f"{server} holds temporary tables of sessions on the source. A restart would lose them, and break its "
        "replication"
    )


def _may_get_temporary_tables(server: Queries) -> bool:
    """Guess from the server's own binlog_format, which is usually the source's. MySQL's MIXED logs no such tables."""
    binlog_format = read_variables(server, ["binlog_format"]).get("binlog_format")
    if server.dialect.is_mariadb:
        return binlog_format != "ROW" and _count(server, _CREATED) > 0
    return binlog_format == "STATEMENT"


def _count(server: Queries, name: str) -> int:
    return int(read_status(server, [name]).get(name, "0"))
