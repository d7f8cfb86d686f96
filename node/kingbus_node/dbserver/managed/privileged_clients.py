"""Finds applications that pass the fence of a former source, because their accounts have an administrator's privileges.

MariaDB's read_only does not stop them, and a rewind must lift MySQL's super_read_only. Only semi-sync keeps their
commits from succeeding, so it stays on while they come. A replica cannot have it on, so the server cannot rejoin.

DBAs and monitoring pass the fence too. So an application is recognised by what it does: it commits or selects a
database with user data, and on a fenced server it comes back after a kill.
"""

import contextlib
from collections.abc import Collection
from typing import Final

from kingbus_node.dbserver.errors import QueryError, Refused
from kingbus_node.dbserver.facts.fence_privileges import read_privileged_writers
from kingbus_node.dbserver.facts.sessions import ServerSession
from kingbus_node.dbserver.managed.cluster_sessions import ClusterIdentity, read_clients
from kingbus_node.dbserver.queries import Queries
from kingbus_node.util.waiting import polling

_RECONNECT_WAIT: Final = 1.0  # seconds
_POLL_INTERVAL: Final = 0.1
_NO_USER_DATA: Final = ("", "mysql", "sys", "information_schema", "performance_schema")
_MAX_NAMED: Final = 5


class FencePassed(Refused):
    """Applications use a fenced server, so its semi-sync must stay on."""

    def __init__(self, server: object, clients: Collection[str]) -> None:
        names = ", ".join(sorted(clients)[:_MAX_NAMED])
        super().__init__(
            f"clients with an administrator's privileges keep using {server} although it is fenced ({names}), and "
            "their commits would be lost if it rejoined. Stop them, or point them at the source"
        )


def watch_for_applications(server: Queries, cluster: ClusterIdentity) -> set[str]:
    """Watch a fenced server for a moment, and return its applications as user@host."""
    earlier: set[int] = set()
    for _ in polling(_RECONNECT_WAIT, _POLL_INTERVAL):
        sessions = [session for session in read_clients(server, cluster) if _uses_data(session)]
        # A client that the fence refuses is listed too, but only for an instant.
        if lasting := [session for session in sessions if session.id in earlier]:
            return {session.client for session in lasting}
        earlier = {session.id for session in sessions}
    return set()


def read_privileged_applications(server: Queries, cluster: ClusterIdentity, known: Collection[int]) -> dict[int, str]:
    """Return user@host by session id, for the applications that would pass the fence. Those on the socket cannot fail
    over. The `known` sessions count whatever was revoked since, because a session keeps its global privileges.
    """
    sessions = [one for one in read_clients(server, cluster) if _has_user_data(one) and ":" in one.host]
    privileged = read_privileged_writers(server) if sessions else set()
    return {one.id: one.client for one in sessions if one.user in privileged or one.id in known}


def read_applications(server: Queries, cluster: ClusterIdentity) -> list[ServerSession]:
    """Return the sessions that use a database with user data. An account with RELOAD takes backups, or is a DBA's."""
    administrators = set()
    with contextlib.suppress(QueryError):  # an upgrade does not grant the admin account SELECT on mysql.user
        administrators = {user for (user,) in server.query("SELECT User FROM mysql.user WHERE Reload_priv = 'Y'")}
    return [one for one in read_clients(server, cluster) if _has_user_data(one) and one.user not in administrators]


def _has_user_data(session: ServerSession) -> bool:
    return session.database not in _NO_USER_DATA or _uses_data(session)


def _uses_data(session: ServerSession) -> bool:
    if session.command == "Sleep":
        return session.database not in _NO_USER_DATA
    return session.awaits_acknowledgement or "commit" in session.state.lower()
