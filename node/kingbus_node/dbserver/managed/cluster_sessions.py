"""Tells this cluster's sessions on a managed server from those of clients and of other replicas."""

from dataclasses import dataclass
from typing import Final

from kingbus_node.dbserver.dialect import quote
from kingbus_node.dbserver.facts.channels import read_channels
from kingbus_node.dbserver.facts.identity import STRIDE, ServerIdentity
from kingbus_node.dbserver.facts.sessions import (
    WATCH_DATABASE,
    ServerSession,
    read_binlog_readers,
    read_registered_replicas,
    read_sessions,
)
from kingbus_node.dbserver.queries import Queries
from kingbus_node.dbserver.semi_sync_dumps import read_lock_holders
from kingbus_node.util import runtime

_RECHECK_DELAY: Final = 0.2
_MAX_MARIADB_READERS: Final = 3
"""The most binlog dump threads that this cluster can have on MariaDB, including those of former leaders."""
_SYSTEM_USERS: Final = frozenset({"system user", "event_scheduler"})
_PROBE: Final = "FOR CHANNEL 'kingbus_"
"""Part of the statements with which Kingbus tests a MySQL server. They do not concern its replication."""


@dataclass(frozen=True, slots=True)
class ClusterIdentity:
    """How this cluster appears on a server, to tell its own sessions from those of clients and other replicas."""

    connection_id: int = 0  # the id of the admin connection
    accounts: frozenset[str] = frozenset()  # the replication and admin users
    uuid: str = ""  # the UUID and server_id with which the cluster registers as a replica
    server_id: int = 0


def read_clients(server: Queries, cluster: ClusterIdentity) -> list[ServerSession]:
    """Return the client sessions: all except this cluster's and the server's own."""
    return [session for session in read_sessions(server) if is_client(session, cluster)]


def is_client(session: ServerSession, cluster: ClusterIdentity) -> bool:
    return is_or_was_client(session, cluster) and session.command != "Killed"


def is_or_was_client(session: ServerSession, cluster: ClusterIdentity) -> bool:
    return (
        session.id != cluster.connection_id
        and session.user not in cluster.accounts | _SYSTEM_USERS
        and not session.reads_binlog
        and session.command != "Daemon"
    )


def later_clients_sql(cluster: ClusterIdentity, last_id: int) -> str:
    """Return the query for the ids of the clients that have connected after the session `last_id`."""
    users = ", ".join(map(quote, sorted(cluster.accounts | _SYSTEM_USERS)))
    return (
        f"SELECT ID FROM information_schema.PROCESSLIST WHERE ID > {last_id} AND USER NOT IN ({users}) "
        "AND COMMAND NOT IN ('Daemon', 'Binlog Dump')"
    )


def read_connections(server: Queries) -> list[ServerSession]:
    """Return the sessions that count toward max_connections, except logins in progress, which may yet be refused."""
    return [
        session
        for session in read_sessions(server)
        if session.user not in (*_SYSTEM_USERS, "unauthenticated user") and session.command not in ("Daemon", "Connect")
    ]


def describe_other_readers(server: Queries, cluster: ClusterIdentity) -> tuple[str, ...]:
    """Return one message that names the binlog readers outside this cluster, or () if there are none.

    Such readers receive unacknowledged transactions, and may acknowledge them.
    """
    readers = _read_consumers(server)
    others = sorted({reader.user for reader in readers} - cluster.accounts) or [
        replica.uuid or f"server_id {replica.server_id}"
        for replica in read_registered_replicas(server)
        if not _is_this_cluster(server, cluster, replica)
    ]
    most = 1 if server.dialect.has_server_uuid else _MAX_MARIADB_READERS  # a dump ends the one with the same UUID
    if not others and len(readers) > most:
        runtime.sleep(_RECHECK_DELAY)  # one of them may be disconnecting
        marked = read_lock_holders(server, cluster.uuid)  # a new leader ends the earlier ones after its own has begun
        remaining = {None if reader.id in marked else reader.id for reader in _read_consumers(server)}
        others = ["an unregistered reader"] if len(remaining) > most else []
    if not others:
        return ()
    advice = "point them at this cluster. One that has just left can stay listed for a minute"
    return (f"has other readers of its binlog ({', '.join(others)}): {advice}",)


def _read_consumers(server: Queries) -> list[ServerSession]:
    """Return the binlog readers except those of backups, which keep nothing and acknowledge nothing."""
    return [reader for reader in read_binlog_readers(server) if reader.database != WATCH_DATABASE]


def _is_this_cluster(server: Queries, cluster: ClusterIdentity, replica: ServerIdentity) -> bool:
    if server.dialect.has_server_uuid:
        return replica.uuid == cluster.uuid.lower()
    return (replica.server_id - cluster.server_id) % STRIDE == 0


def describe_running_stop(server: Queries, cluster: ClusterIdentity) -> str:
    """Describe what a STOP REPLICA from any of this cluster's leaders is waiting for; '' if none is running."""
    own = (session.statement for session in read_sessions(server) if session.user in cluster.accounts)
    if not any(statement.startswith("STOP ") and _PROBE not in statement for statement in own):
        return ""
    return f"its replication is still stopping, and waits for {_stop_waits_for(server)}"


def _stop_waits_for(server: Queries) -> str:
    if server.dialect.is_mariadb:
        # On 11.8, neither STOP SLAVE nor KILL interrupts a receiver that waits for a greeting.
        for channel in read_channels(server):
            if channel.receiving and not channel.applying:
                seconds = server.required_value("SELECT @@GLOBAL.slave_net_timeout")
                return f"its connection attempt to {channel.address} to time out (slave_net_timeout is {seconds} s)"
    return "its current transaction or connection attempt to end"
