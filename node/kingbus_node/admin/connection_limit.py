"""The connection limit of the admin API.

The API runs in the process that holds the log, and each connection uses one of its file descriptors. A client needs no
token to open connections, and need not finish the TLS handshake or send a request, so connections count from the time
they are accepted. At the limit, the address with the most connections loses one, preferably its oldest idle one. No
client can lock others out, and probes always get in.
"""

import asyncio
import contextlib
import socket
import ssl
from collections import Counter
from dataclasses import dataclass
from typing import Final

from aiohttp import web
from aiohttp.web_protocol import RequestHandler

from kingbus_node.admin.problems import Handler
from kingbus_node.util.addresses import listen

MAX_CONNECTIONS: Final = 200
HANDSHAKE_SECONDS: Final = 5.0
_ACCEPT_RETRY: Final = 1.0  # seconds to pause when there are no file descriptors left
_BACKLOG: Final = 100


@dataclass(slots=True, eq=False)
class _Client:
    """An accepted connection. `handler` is set once the TLS handshake, if any, is complete."""

    connection: socket.socket
    host: str
    handler: RequestHandler | None = None

    @property
    def is_closed(self) -> bool:
        return self.handler is not None and self.handler.transport is None

    def close(self) -> None:
        if self.handler is not None:
            self.handler.force_close()
        else:
            with contextlib.suppress(OSError):
                self.connection.shutdown(socket.SHUT_RDWR)


class ConnectionLimiter:
    """Accepts the admin API's connections, and evicts one at the limit. It runs in the server's event loop."""

    def __init__(self) -> None:
        self._clients: dict[_Client, None] = {}  # the oldest first
        self._busy: set[object] = set()  # handlers with a request in progress
        self._handshakes: set[asyncio.Task[None]] = set()
        self._listeners: list[socket.socket] = []

    def open(self, server: web.Server, tls: ssl.SSLContext | None, host: str, port: int) -> int:
        """Accept connections for `server` on every address of `host`, and return the port. Raises OSError."""
        for *_, address in socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE):
            try:
                listener = listen(str(address[0]), port, _BACKLOG)
            except OSError:
                if self._listeners:
                    continue  # the name has IPv4 and IPv6 addresses, but this machine supports only one
                raise
            listener.setblocking(False)
            self._listeners.append(listener)
            port = int(listener.getsockname()[1])
            self._accept(listener, server, tls)
        return port

    async def close(self) -> None:
        """Stop accepting connections. Established ones stay open."""
        for listener in self._listeners:
            asyncio.get_running_loop().remove_reader(listener)
            listener.close()
        await asyncio.sleep(0)  # cancelling a task before it starts would leak its connection
        handshakes = list(self._handshakes)
        for task in handshakes:
            task.cancel()
        await asyncio.gather(*handshakes, return_exceptions=True)

    @web.middleware
    async def track_request(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        self._busy.add(request.protocol)
        try:
            return await handler(request)
        finally:
            self._busy.discard(request.protocol)

    def _accept(self, listener: socket.socket, server: web.Server, tls: ssl.SSLContext | None) -> None:
        """Accept the pending connections, and watch the listener for more."""
        loop = asyncio.get_running_loop()
        if listener.fileno() < 0:
            return  # closed meanwhile
        loop.add_reader(listener, self._accept, listener, server, tls)
        for _ in range(_BACKLOG):
            try:
                connection, address = listener.accept()
            except BlockingIOError, ConnectionAbortedError:
                return
            except OSError:  # no descriptors are left
                loop.remove_reader(listener)
                loop.call_later(_ACCEPT_RETRY, self._accept, listener, server, tls)
                return
            if not self._evict_if_full(address[0]):
                connection.close()
                continue
            connection.setblocking(False)
            client = _Client(connection, address[0])
            self._clients[client] = None
            task = loop.create_task(self._establish(client, server, tls))
            self._handshakes.add(task)
            task.add_done_callback(self._handshakes.discard)

    async def _establish(self, client: _Client, server: web.Server, tls: ssl.SSLContext | None) -> None:
        try:
            _, client.handler = await asyncio.get_running_loop().connect_accepted_socket(
                server, client.connection, ssl=tls, ssl_handshake_timeout=None if tls is None else HANDSHAKE_SECONDS
            )
        except OSError:
            self._clients.pop(client, None)

    def _evict_if_full(self, host: str) -> bool:
        """Make room for a connection from `host`, evicting another if needed. Return False to reject the new one."""
        if len(self._clients) < MAX_CONNECTIONS:
            return True
        for client in [client for client in self._clients if client.is_closed]:
            del self._clients[client]
        if len(self._clients) < MAX_CONNECTIONS:
            return True
        ((busiest, _),) = Counter(client.host for client in self._clients).most_common(1)
        clients = [client for client in self._clients if client.host == busiest]
        idle = [client for client in clients if client.handler not in self._busy]
        if not idle and busiest == host:
            return False
        oldest = (idle or clients)[0]
        del self._clients[oldest]
        oldest.close()
        return True
