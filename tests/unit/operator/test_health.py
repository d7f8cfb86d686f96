"""The operator's health and metrics port answers probes, whatever other clients do."""

import asyncio
from collections.abc import Awaitable, Callable

import pytest

from kingbus_operator.shell import health
from kingbus_operator.shell.health import MAX_CONNECTIONS, HealthServer
from kingbus_operator.shell.metrics import Metrics

_DEADLINE = 60.0
_HOST = "127.0.0.1"


def run(scenario: Callable[[], Awaitable[None]]) -> None:
    async def main() -> None:
        async with asyncio.timeout(_DEADLINE):
            await scenario()

    asyncio.run(main())


async def fetch(port: int, request: bytes) -> bytes:
    """Send a request and return the whole response, or no bytes if the connection is reset."""
    reader, writer = await asyncio.open_connection(_HOST, port)
    try:
        writer.write(request)
        return await reader.read()
    except ConnectionError:
        return b""
    finally:
        writer.transport.abort()


def test_health_readiness_and_metrics_endpoints() -> None:
    errors: list[str] = []

    async def scenario() -> None:
        served = HealthServer(Metrics(), lambda: errors[0] if errors else None, lambda: not errors).serve(0, _HOST)
        async with served as port:
            head = b" HTTP/1.1\r\nHost: operator\r\nReferer: /?a\r\n\r\n"
            for path in (b"/healthz", b"/readyz"):
                assert (await fetch(port, b"GET " + path + head)).startswith(b"HTTP/1.1 200 OK\r\n")
            response = await fetch(port, b"GET /metrics?for=me" + head)
            assert response.startswith(b"HTTP/1.1 200 OK\r\n")
            assert b"\nkingbus_operator_is_leader 0.0\n" in response
            for request in (b"GET /" + head, b"POST /healthz" + head, b"\r\n\r\n", b"\xff \xff\r\n\r\n"):
                assert (await fetch(port, request)).startswith(b"HTTP/1.1 404 ")
            errors.append("ended: lease")
            response = await fetch(port, b"GET /healthz" + head)
            assert response.startswith(b"HTTP/1.1 500 ")
            assert response.endswith(b"\r\n\r\nended: lease")
            assert (await fetch(port, b"GET /readyz" + head)).startswith(b"HTTP/1.1 503 ")

    run(scenario)


def test_oldest_idle_connections_are_evicted_for_probe(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(health, "REQUEST_TIMEOUT", _DEADLINE)

    async def scenario() -> None:
        async with HealthServer(Metrics(), lambda: None, lambda: True).serve(0, _HOST) as port:
            idle = [await asyncio.open_connection(_HOST, port) for _ in range(MAX_CONNECTIONS + 10)]
            for reader, _ in idle[:10]:
                assert await reader.read() == b"", "the oldest went"
            assert (await fetch(port, b"GET /healthz HTTP/1.1\r\n\r\n")).endswith(b"ok")
            idle[-1][1].write(b"GET /healthz HTTP/1.1\r\n\r\n")
            assert (await idle[-1][0].read()).endswith(b"ok"), "the others may still ask"
            for _, writer in idle:
                writer.transport.abort()

    run(scenario)


def test_oversized_or_slow_request_is_dropped(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario() -> None:
        async with HealthServer(Metrics(), lambda: None, lambda: True).serve(0, _HOST) as port:
            long = b"GET /healthz HTTP/1.1\r\nX: " + b"y" * health.MAX_HEADER_BYTES
            assert await fetch(port, long) == b""
            assert await fetch(port, long + b"\r\n\r\n") == b""
            monkeypatch.setattr(health, "REQUEST_TIMEOUT", 0.1)
            assert await fetch(port, b"GET /healthz HTTP/1.1\r\n") == b""

    run(scenario)
