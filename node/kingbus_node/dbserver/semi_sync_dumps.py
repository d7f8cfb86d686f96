"""Tells the semi-sync dumps of Kingbus from those of a source's other replicas.

The source counts its semi-sync dumps, but does not tell this account whose they are. A dump of Kingbus can outlast its
reader by hours, and to take it for another replica would make commits hang. So each one holds a named lock, which needs
no privilege and ends with the session. While a dump may lack its lock, no dump of the same account counts as another
replica.
"""

import logging
from typing import Final

from kingbus_node.dbserver.client.connection import ServerConnection
from kingbus_node.dbserver.dialect import quote
from kingbus_node.dbserver.errors import QueryError, Refused
from kingbus_node.dbserver.facts.semi_sync import read_semi_sync
from kingbus_node.dbserver.facts.sessions import read_binlog_readers, read_sessions
from kingbus_node.dbserver.queries import Queries

logger = logging.getLogger(__name__)

SHARED_LOCKS: Final = "auto"
"""The group of locks of all clusters that may stop acknowledging. Two of them must not leave it to each other."""
_LOCKS: Final = 32


def mark_dump(connection: ServerConnection, group: str) -> str | None:
    """Take the first free lock of `group`, and return its name; None if there is none, or no named locks."""
    names = _lock_names(group)
    attempts = " ".join(f"WHEN GET_LOCK({quote(name)}, 0) THEN {number}" for number, name in enumerate(names))
    try:
        taken = connection.value(f"SELECT CASE {attempts} END")
    except QueryError as error:  # Galera may refuse them
        logger.debug("source %s: cannot take a named lock: %s", connection.endpoint, error)
        return None
    return names[int(taken)] if taken else None


def read_lock_holders(server: Queries, *groups: str) -> dict[int, str]:
    """Return the sessions that hold a lock of these groups, by id, each with its lock."""
    names = [name for group in groups if group for name in _lock_names(group)]
    holders = server.query("SELECT " + ", ".join(f"IS_USED_LOCK({quote(name)})" for name in names))[0] if names else ()
    return {int(holder): name for holder, name in zip(holders, names, strict=True) if holder}


def end_earlier_dumps(connection: ServerConnection, cluster_uuid: str, current_lock: str) -> None:
    """Kill this cluster's dumps except the one with `current_lock`. Those of the same account need no privilege.

    The dump of a leader whose host has gone silent can last for hours. MySQL only asks it to end, which it does not
    notice while it is blocked in a write, and MariaDB sees another server_id.
    """
    holders = read_lock_holders(connection, cluster_uuid)
    for holder in (reader.id for reader in read_binlog_readers(connection)):
        if holders.get(holder) in (None, current_lock):
            continue
        try:
            connection.query(f"KILL {holder}")
            logger.info("source %s: killed session %s, an earlier dump of this cluster", connection.endpoint, holder)
        except (QueryError, Refused) as error:  # usually it has just ended
            logger.debug("source %s: cannot kill the earlier dump %s: %s", connection.endpoint, holder, error)


def withdraw_semi_sync(connection: ServerConnection, lock: str | None) -> None:
    """Take back a connection's request for semi-sync before its dump starts, and release the lock from `mark_dump`."""
    connection.query("SET @rpl_semi_sync_replica = 0, @rpl_semi_sync_slave = 0")
    if lock is not None:
        connection.query(f"DO RELEASE_LOCK({quote(lock)})")


def enough_other_replicas(connection: ServerConnection, cluster_uuid: str = "", *, all_marked: bool = False) -> int:
    """Return the number of the source's other semi-sync replicas if they alone satisfy it, and otherwise 0.

    `connection` must use the nodes' account. `all_marked`: each dump of the cluster holds a lock. Raises ServerError.
    """
    try:
        # A dump holds its lock for longer than the source counts it. Look before and after, as one may begin or end.
        own = _own_dumps(connection, cluster_uuid, all_marked=all_marked)
        source = read_semi_sync(connection)
        if not 0 < source.needed <= source.clients - own:
            return 0
        others = source.clients - max(own, _own_dumps(connection, cluster_uuid, all_marked=all_marked))
    except QueryError as error:
        logger.warning("source %s: cannot count its other semi-sync replicas: %s", connection.endpoint, error)
        return 0
    return others if others >= source.needed else 0


def _own_dumps(connection: ServerConnection, cluster_uuid: str, *, all_marked: bool) -> int:
    """Return how many dumps may be those of Kingbus. `connection` or a reserve session may hold a lock without one."""
    sessions = read_sessions(connection)
    idle = {session.id for session in sessions if session.command in ("Sleep", "Query")}
    marked = len(read_lock_holders(connection, SHARED_LOCKS, cluster_uuid).keys() - idle)
    if all_marked:
        return marked
    return max(marked, sum(session.reads_binlog and session.user == connection.user for session in sessions))


def _lock_names(group: str) -> list[str]:
    return [f"kingbus.dump.{group}.{number}" for number in range(_LOCKS)]
