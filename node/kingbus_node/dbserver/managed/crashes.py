"""A session that tells a server's crash from its shutdown, and both from a host that is down.

A server that shuts down ends each session in order, so the client gets a reply or a TCP FIN. When a process dies, the
kernel closes its sockets, and resets those that have unread data (RFC 2525, section 2.17). So this session keeps the
server busy with a sleep, while one byte waits in its socket. A reset of it means a crash.

Nothing else shows the difference on both flavors: MariaDB closes its port, its sessions and its dumps within two
milliseconds of a shutdown, and sends no message.

The same session shows a host that sends no packet (`util.keepalive`). An idle one would not do for that: MySQL keeps
those open for seconds into a shutdown, so a shutdown that a power-off cuts short would go unseen.

A proxy ends the TCP connection itself. It may hide the server's reset, or send its own when it stops. So through one,
only the reply with which MySQL begins a shutdown proves anything.
"""

import contextlib
from collections.abc import Callable, Iterator
from typing import Final

from kingbus_node.config.schema import SourceSettings
from kingbus_node.dbserver.client.connection import Ending, ServerConnection, brief_connection
from kingbus_node.dbserver.errors import Disconnected, ServerError
from kingbus_node.dbserver.managed.base import RESPONSE_TIMEOUT, admin_settings
from kingbus_node.dbserver.reserved_connection import check_room
from kingbus_node.dbserver.same_server import check_identity
from kingbus_node.util.addresses import Address

_SLEEP: Final = 5
"""Seconds. Short enough not to pass for a stuck query. Between two sleeps, a crash is not recognized."""
WATCH_STATEMENT: Final = f"DO /* kingbus: watching for a crash */ SLEEP({_SLEEP}) + ~0"
"""An interrupted SLEEP returns 1 and no error. Added to the largest integer, that overflows, which is an error."""


class BehindProxy(ServerError):
    """A server of which neither a crash nor a shutdown can be seen, because the connection may end at a proxy."""


class ShuttingDown(ServerError):
    """The server has ended the session's statement. That is a shutdown, unless someone has used KILL."""


class WatchSession:
    """`proxy`: the sign that the connection passes through a proxy, or ''."""

    def __init__(self, connection: ServerConnection, proxy: str) -> None:
        self._connection = connection
        self.proxy = proxy

    def await_crash(self, keep_waiting: Callable[[], bool]) -> None:
        """Return once the server's process has died. Raises ShuttingDown, another ServerError if the session ends in
        any other way, and Stopped soon after `keep_waiting` has returned False.
        """
        while (ending := self._connection.watch_statement(WATCH_STATEMENT, keep_waiting)) is Ending.SUCCESS:
            pass
        if ending is Ending.ERROR or (ending is Ending.CLOSE and self._connection.dialect.is_mariadb):
            raise ShuttingDown("the server has ended the statement")
        if ending is Ending.CLOSE or self.proxy:
            raise Disconnected("the connection is lost")

    def host_silence(self) -> float:
        """Return the seconds for which the server's host has left packets unanswered, or 0. Thread-safe."""
        return self._connection.host_silence()


@contextlib.contextmanager
def watch_session(endpoint: Address, settings: SourceSettings, identity: str) -> Iterator[WatchSession]:
    """Log in to the server with this `ServerIdentity.key` for one block. Raises BehindProxy, or another ServerError."""
    with brief_connection(endpoint, admin_settings(settings), RESPONSE_TIMEOUT) as connection:
        check_identity(connection, identity)
        check_room(connection)
        proxy = _sign_of_proxy(connection)
        if proxy and connection.dialect.is_mariadb:
            raise BehindProxy(proxy)
        connection.query(f"SET SESSION long_query_time = {100 * _SLEEP}")  # keeps it out of the slow query log
        if connection.dialect.is_mariadb:
            connection.query("SET SESSION max_statement_time = 0")
        connection.probe_host()
        yield WatchSession(connection, proxy)


def _sign_of_proxy(connection: ServerConnection) -> str:
    """Return '' if the server sees our own TCP port. NAT usually keeps that, unlike the address."""
    client = connection.value("SELECT HOST FROM information_schema.PROCESSLIST WHERE ID = CONNECTION_ID()")
    if client.rpartition(":")[2] == str(connection.local_port):
        return ""
    return f"it sees this node's port {connection.local_port} as {client}, so a proxy may be in between"
