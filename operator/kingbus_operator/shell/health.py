"""The operator's ``/healthz``, ``/readyz`` and ``/metrics`` endpoints.

Any pod can reach this port, and web frameworks buffer an unfinished request indefinitely. This server instead closes
requests that are large or slow. At the connection limit, it drops the oldest connection from the address that has the
most, so that probes get through.
"""

import asyncio
import logging
from collections import Counter
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from http import HTTPStatus

from kingbus_operator.shell.metrics import Metrics

log = logging.getLogger(__name__)

MAX_CONNECTIONS = 64
REQUEST_TIMEOUT = 5.0  # seconds allowed from accepting a connection to the end of the response
MAX_HEADER_BYTES = 8 * 1024  # maximum size of a request's headers, in bytes


class HealthServer:
    """The health and metrics server. `alive` returns a description of the failure, or None if healthy."""

    def __init__(self, metrics: Metrics, alive: Callable[[], str | None], ready: Callable[[], bool]) -> None:
        self._metrics = metrics
        self._alive = alive
        self._ready = ready
        self._clients: dict[asyncio.StreamWriter, str] = {}  # peer addresses, oldest connection first

    @asynccontextmanager
    async def serve(self, port: int, host: str | None = None) -> AsyncIterator[int]:
        """Serve while the context is open, and yield the port. Without `host`, listen on all addresses."""
        server = await asyncio.start_server(self._handle, host, port, limit=MAX_HEADER_BYTES)
        try:
            yield int(server.sockets[0].getsockname()[1])
        finally:
            server.close()
            for client in self._clients:
                client.transport.abort()

    async def _handle(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._evict_if_full()
        self._clients[writer] = str((writer.get_extra_info("peername") or [None])[0])
        try:
            async with asyncio.timeout(REQUEST_TIMEOUT):
                status, text = self._respond(await reader.readuntil(b"\r\n\r\n"))
                head = (
                    f"HTTP/1.1 {status.value} {status.phrase}\r\n"
                    "Content-Type: text/plain; version=0.0.4; charset=utf-8\r\n"
                    f"Content-Length: {len(text)}\r\nConnection: close\r\n\r\n"
                )
                writer.write(head.encode() + text)
                writer.close()
                await writer.wait_closed()
        except (OSError, EOFError, asyncio.LimitOverrunError) as error:
            log.debug("closed a connection without a response: %r", error)
        finally:
            self._clients.pop(writer, None)
            writer.transport.abort()

    def _evict_if_full(self) -> None:
        if len(self._clients) < MAX_CONNECTIONS:
            return
        (busiest, _), *_ = Counter(self._clients.values()).most_common(1)
        oldest = next(client for client, address in self._clients.items() if address == busiest)
        del self._clients[oldest]
        oldest.transport.abort()

    def _respond(self, head: bytes) -> tuple[HTTPStatus, bytes]:
        match head.partition(b"?")[0].split()[:2]:
            case b"GET", b"/healthz":
                error = self._alive()
                return (HTTPStatus.OK, b"ok") if error is None else (HTTPStatus.INTERNAL_SERVER_ERROR, error.encode())
            case b"GET", b"/readyz":
                if self._ready():
                    return HTTPStatus.OK, b"ok"
                return HTTPStatus.SERVICE_UNAVAILABLE, b"the watches have not started yet"
            case b"GET", b"/metrics":
                return HTTPStatus.OK, self._metrics.exposition()
        return HTTPStatus.NOT_FOUND, b"not found: use /healthz, /readyz or /metrics"
