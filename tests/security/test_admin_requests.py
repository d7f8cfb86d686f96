"""The admin API under requests that match or violate its OpenAPI document, and under malformed HTTP."""

import contextlib
import itertools
import socket
from collections.abc import Callable, Iterable, Iterator
from typing import Any

import pytest
import requests
import schemathesis
from hypothesis import given, settings
from hypothesis import strategies as st
from schemathesis import Case, GenerationMode
from schemathesis.specs.openapi.checks import (
    content_type_conformance,
    response_schema_conformance,
    status_code_conformance,
)
from support.nodes.processes import NodeProcess
from support.nodes.usage import peak_memory, reset_peak_memory
from support.testbeds.chain import SOURCE
from support.testbeds.fixtures import Pool

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.instance import REPLICATION_USER
from kingbus_node.demo.waiting import wait_until

pytestmark = pytest.mark.exec_nodes

TOKEN = "canary-of-the-admin-token"
PASSWORD = "canary-of-the-source-password"
Operation = schemathesis.schemas.APIOperation[Any, Any, Any, Any]
AUTH_HEADERS = {"Authorization": f"Bearer {TOKEN}"}
MAX_MEMORY = 250 << 20
"""The limit on the process's peak memory under any request, in bytes."""
_CHECKS = [content_type_conformance, response_schema_conformance, status_code_conformance]
UNAVAILABLE = 501, 502, 503, 504
"""The statuses that report an unavailable node, leader or feature. A 500 is always a bug."""
STOP_REQUEST = b"POST /v1/source/stop HTTP/1.1\r\nHost: localhost\r\nContent-Length: 0\r\n\r\n"


@pytest.fixture(scope="module")
def node(module_pool: Pool, module_directory) -> NodeProcess:
    """Start a node with an admin token and a source."""
    token = module_directory("token") / "token"
    token.write_text(TOKEN)
    source = module_pool.server(SOURCE[Flavor.MARIADB])
    source.sql(f"ALTER USER {REPLICATION_USER} IDENTIFIED BY '{PASSWORD}'")
    password = token.with_name("password")
    password.write_text(PASSWORD)
    return module_pool.node(source, {"admin": {"token_file": str(token)}, "source": {"password_file": str(password)}})


def url(node: NodeProcess) -> str:
    return f"http://127.0.0.1:{node.admin_port}"


def state(node: NodeProcess) -> object:
    """Return the state that only admin commands change."""
    status = requests.get(f"{url(node)}/v1/status?local=true", headers=AUTH_HEADERS, timeout=60).json()
    source = requests.get(f"{url(node)}/v1/source", headers=AUTH_HEADERS, timeout=60).json()
    return (
        status["cluster_id"],
        status["members"][0]["name"],
        source["settings"],
        status["source"]["state"] == "stopped",
    )


def operations(node: NodeProcess) -> Iterator[Operation]:
    """Yield every operation in the node's OpenAPI document except verify, which reads the whole log."""
    document = requests.get(f"{url(node)}/openapi.json", timeout=60).json()
    for found in schemathesis.openapi.from_dict(document).get_all_operations():
        operation = found.ok()  # type: ignore[union-attr]
        if operation.path != "/v1/verify":
            yield operation


@pytest.mark.fuzz
def test_responses_match_openapi_and_leak_no_secret(node: NodeProcess) -> None:
    for operation in operations(node):
        cases = operation.as_strategy(GenerationMode.POSITIVE) | operation.as_strategy(GenerationMode.NEGATIVE)

        @settings(max_examples=settings().max_examples // 10)
        @given(case=cases)
        def ask(case: Case[Operation]) -> None:
            answer = case.call(base_url=url(node), headers=AUTH_HEADERS, timeout=60)
            assert answer.status_code < 500 or answer.status_code in UNAVAILABLE, answer.text
            assert TOKEN not in answer.text
            assert PASSWORD not in answer.text
            if answer.status_code < 500:
                case.validate_response(answer, checks=_CHECKS)

        ask()


@pytest.mark.fuzz
def test_requests_without_valid_token_are_rejected(node: NodeProcess) -> None:
    before = state(node)
    wrong = [{}, *({"Authorization": value} for value in ("Bearer", f"Basic {TOKEN}", f"Bearer {TOKEN}x", TOKEN))]
    for operation in operations(node):
        if not operation.path.startswith("/v1/") or operation.path == "/v1/source/primary/{server}":
            continue

        @settings(max_examples=max(5, settings().max_examples // 50))
        @given(case=operation.as_strategy(), headers=st.sampled_from(wrong))
        def ask(case: Case[Operation], headers: dict[str, str]) -> None:
            case.headers.pop("Authorization", None)
            answer = case.call(base_url=url(node), headers=headers, timeout=60)
            assert answer.status_code in (400, 401, 404), answer.text

        ask()
    assert state(node) == before


def connected(node: NodeProcess) -> socket.socket:
    return socket.create_connection(("127.0.0.1", node.admin_port), timeout=10)


def send(sock: socket.socket, pieces: Iterable[bytes]) -> bytes:
    """Send `pieces` until the node stops reading. Return the start of the response, or b"" if none arrives in time."""
    with contextlib.suppress(OSError):
        for piece in pieces:
            sock.sendall(piece)
    with contextlib.suppress(OSError):
        return sock.recv(4096)
    return b""


def flood(sock: socket.socket, begin: bytes, piece: bytes) -> None:
    """Send up to 200 MB, which the node would buffer unless it rejects the request first."""
    answer = send(sock, itertools.chain([begin], itertools.repeat(piece, (200 << 20) // len(piece))))
    assert not answer or answer[9:10] == b"4", answer


def headers_without_end(node: NodeProcess) -> None:
    with connected(node) as sock:
        flood(sock, b"GET /livez HTTP/1.1\r\n", b"".join(b"X-%d: %s\r\n" % (i, b"y" * 1000) for i in range(64)))


def a_header_without_end(node: NodeProcess) -> None:
    with connected(node) as sock:
        flood(sock, b"GET /livez HTTP/1.1\r\nX: ", b"x" * 65536)


def a_body_without_end(node: NodeProcess) -> None:
    head = b"PUT /v1/source HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n%s"
    chunked = b"Transfer-Encoding: chunked\r\n\r\n"
    for allowed in (b"", f"Authorization: Bearer {TOKEN}\r\n".encode()):
        with connected(node) as sock:
            flood(sock, head % allowed + chunked, b"10000\r\n" + b" " * 65536 + b"\r\n")


def a_token_of_a_megabyte(node: NodeProcess) -> None:
    with connected(node) as sock:
        answer = send(sock, [b"GET /v1/status HTTP/1.1\r\nAuthorization: Bearer ", b"x" * (1 << 20), b"\r\n\r\n"])
        assert not answer or answer[9:10] == b"4", answer


def a_header_that_is_none(node: NodeProcess) -> None:
    """Send the token followed by an invalid byte, a hundred times. This must not flood the log or leak into it."""
    size = node.log.stat().st_size
    for _ in range(100):
        with connected(node) as sock:
            send(sock, [f"GET /v1/status HTTP/1.1\r\nAuthorization: Bearer {TOKEN}\x01\r\n\r\n".encode()])
    assert node.log.stat().st_size < size + 10_000
    assert TOKEN not in node.log.read_text()


def requests_without_waiting(node: NodeProcess) -> None:
    """Pipeline thousands of requests without reading a response."""
    with connected(node) as sock, contextlib.suppress(OSError):
        sock.settimeout(2)
        for _ in range(500):
            sock.sendall(b"GET /metrics HTTP/1.1\r\nHost: localhost\r\n\r\n" * 100)


def smuggled_orders(node: NodeProcess) -> None:
    """Hide a command in the body of a harmless request, for a parser that computes the body length differently."""
    length = b"Content-Length: %d\r\n" % len(STOP_REQUEST)
    for headers in (
        length + b"Transfer-Encoding: chunked\r\n",
        b"Content-Length: 0\r\n" + length,
        b"Transfer-Encoding: xchunked\r\n" + length,
        b"Transfer-Encoding : chunked\r\n",
        b"Transfer-Encoding:\x0bchunked\r\n",
        b"Content-Length: +0\r\n",
        b"X: y\n" + length + b"\n",
        b"X: y\r\n folded\r\nContent-Length: 0\r\n",
    ):
        with connected(node) as sock:
            sock.settimeout(1)
            send(sock, [b"POST /livez HTTP/1.1\r\nHost: localhost\r\n" + headers + b"\r\n0\r\n\r\n" + STOP_REQUEST])


def slow_requests(node: NodeProcess) -> None:
    """Open more connections than the limit allows, and send one byte at a time on each."""
    with contextlib.ExitStack() as held:
        slow = [held.enter_context(connected(node)) for _ in range(400)]
        for byte in b"GET /livez":
            for sock in slow:
                with contextlib.suppress(OSError):
                    sock.sendall(bytes((byte,)))
        assert requests.get(f"{url(node)}/livez", timeout=60).status_code == 200


ABUSES = (
    headers_without_end,
    a_header_without_end,
    a_body_without_end,
    a_token_of_a_megabyte,
    a_header_that_is_none,
    requests_without_waiting,
    smuggled_orders,
    slow_requests,
)


@pytest.mark.parametrize("harm", ABUSES, ids=lambda harm: harm.__name__)
def test_malformed_http_leaves_node_responsive_and_unchanged(
    node: NodeProcess, harm: Callable[[NodeProcess], None]
) -> None:
    before = state(node)
    reset_peak_memory(node)
    harm(node)
    assert requests.get(f"{url(node)}/livez", timeout=60).status_code == 200
    assert state(node) == before
    assert peak_memory(node)[node.pid] < MAX_MEMORY


def test_command_with_valid_token_takes_effect(node: NodeProcess) -> None:
    """Positive control: shows that the tests above can fail."""
    before = state(node)
    assert requests.post(f"{url(node)}/v1/source/stop", headers=AUTH_HEADERS, timeout=60).status_code == 204
    wait_until(lambda: state(node) != before, 60, "the source to be stopped")
