"""The one connection beyond max_connections, which a server keeps for administrators.

With failover on, both accounts of Kingbus may use it, but only the leader's poller can free it again, by raising the
limit. So the poller must get in first. It shows by a named lock that it has.
"""

import functools
import secrets
from typing import Final

from kingbus_node.dbserver.client.connection import ServerConnection
from kingbus_node.dbserver.errors import Disconnected, Refused
from kingbus_node.dbserver.facts.sessions import read_sessions
from kingbus_node.dbserver.facts.variables import read_status_like, read_variable
from kingbus_node.dbserver.queries import Queries

SPARE_CONNECTIONS: Final = 4
"""How many of an account's connections the optional sessions leave to the dump, the polls and commands."""


@functools.cache
def _poller_lock() -> str:
    """Return a name of this process's own: a dead leader's lock must not count."""
    return f"kingbus.poller.{secrets.token_hex(8)}"


def is_reserved_in_use(server: Queries) -> bool:
    connected = read_status_like(server, "threads_connected").get("threads_connected")
    return int(connected or 0) > int(read_variable(server, "max_connections") or 0)


def mark_poller(server: Queries) -> None:
    server.query(f"DO IS_FREE_LOCK('{_poller_lock()}') AND GET_LOCK('{_poller_lock()}', 0)")


def shuts_out_poller(server: Queries) -> bool:
    """Return whether this process's poller cannot log in for as long as this connection stays open."""
    return is_reserved_in_use(server) and server.value(f"SELECT IS_FREE_LOCK('{_poller_lock()}')") == "1"


def check_room(connection: ServerConnection, freed: int = 0) -> None:
    """Raise an error if others need this connection more. `freed`: how many are closed if it is kept."""
    if is_reserved_in_use(connection):
        raise Disconnected("the source has reached max_connections")
    if limit := int(connection.required_value("SELECT @@max_user_connections")):
        used = sum(session.user == connection.user for session in read_sessions(connection)) - freed
        if used + SPARE_CONNECTIONS > limit:
            raise Refused(f"the account {connection.user!r} may have only {limit} connections (MAX_USER_CONNECTIONS)")
