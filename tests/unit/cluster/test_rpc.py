"""RPCs between nodes: large responses, and missing or malformed ones."""

import contextlib
import socket
import threading
from collections.abc import Callable, Iterator
from types import SimpleNamespace
from typing import Any

import pytest

from kingbus_node.cluster import rpc
from kingbus_node.cluster.members import MemberStatus
from kingbus_node.cluster.transport.hello import Hello, Purpose

LEADER = MemberStatus("node-1", "a:1", "voter", joining=False, priority=0, leader=True, reachable=True)
SECONDS = 60.0


class Pair:
    """Two nodes joined by a socket pair: one calls, and the other serves in a thread."""

    def __init__(self) -> None:
        self.handler: Callable[[socket.socket, Hello], None] = lambda _, __: None
        self.failures: list[BaseException] = []

    def serve_streams(self, kind: str, handler: Callable[[socket.socket, Hello], None], /) -> None:
        assert kind == "weather"
        self.handler = handler

    @contextlib.contextmanager
    def open_stream(self, address: str, kind: str, deadline: float, /) -> Iterator[socket.socket]:
        assert (address, kind) == ("a:1", "weather")
        assert deadline
        client, answerer = socket.socketpair()
        thread = threading.Thread(target=self._serve, args=(answerer,))
        thread.start()
        with client:
            yield client
        thread.join(SECONDS)

    def _serve(self, connection: socket.socket) -> None:
        with connection:
            try:
                self.handler(connection, Hello(Purpose.STREAM, 1, 1, "b:1", "a:1", "node-2"))
            except Exception as error:  # noqa: BLE001 - it would stop a real node
                self.failures.append(error)

    def call(self, request: object) -> object:
        cluster: Any = self
        return rpc.call(cluster, LEADER, "weather", request, SECONDS)

    def register(self, answerer: Callable[[object], object]) -> None:
        cluster: Any = self
        rpc.register(cluster, "weather", answerer)


@pytest.fixture
def pair() -> Iterator[Pair]:
    made = Pair()
    yield made
    assert not made.failures


@pytest.mark.parametrize("size", [1, 16 << 10, 1 << 20])
def test_large_response_arrives(pair: Pair, size: int) -> None:
    """The executed GTIDs of a cluster with many sources take more than some kilobytes."""
    pair.register(lambda request: [request, "x" * size])
    assert pair.call("?") == ["?", "x" * size]


def test_close_without_response_raises_no_response_error(pair: Pair) -> None:
    def leave(connection: socket.socket, _: Hello) -> None:
        connection.recv(1000)

    pair.handler = leave
    with pytest.raises(rpc.NoResponseError, match="node-1"):
        pair.call("?")


def test_partial_response_raises_no_response_error(pair: Pair) -> None:
    def stammer(connection: socket.socket, _: Hello) -> None:
        connection.recv(1000)
        connection.sendall(b"[1, 2")

    pair.handler = stammer
    with pytest.raises(rpc.NoResponseError, match="node-1"):
        pair.call("?")


@pytest.mark.parametrize("line", [b"[" * 16_000, b"{", b"\xff", b""])
def test_malformed_request_or_response_fails_only_the_call(pair: Pair, line: bytes) -> None:
    pair.register(lambda _: 1)
    with pair.open_stream("a:1", "weather", 1.0) as connection:
        connection.sendall(line + b"\n")
        connection.settimeout(SECONDS)
        assert not connection.recv(1)

    def nonsense(connection: socket.socket, _: Hello) -> None:
        connection.recv(1000)
        connection.sendall(line + b"\n")

    pair.handler = nonsense
    with pytest.raises(rpc.RpcError, match="node-1"):
        pair.call("?")


def test_node_that_has_become_the_leader_does_not_call_itself() -> None:
    cluster: Any = SimpleNamespace(leader=LEADER.name, address=LEADER.address, members=lambda: [LEADER])
    with pytest.raises(rpc.RpcError, match="this node has just become the leader"):
        rpc.call_leader(cluster, "weather", "?", SECONDS)
