"""The proxy with which tests cut connections at a chosen byte."""

import socket
from contextlib import ExitStack, closing

import pytest
from support.testbeds.proxy import CuttingProxy


@pytest.fixture
def listener():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(30)
        yield listener


@pytest.fixture
def proxy(listener):
    with closing(CuttingProxy(listener.getsockname()[1])) as proxy:
        yield proxy


@pytest.fixture
def connect(listener, proxy):
    """Return a function that opens a connection through the proxy, and returns the client's and the server's end."""
    with ExitStack() as stack:

        def connect():
            client = stack.enter_context(socket.create_connection(("127.0.0.1", proxy.port), timeout=30))
            return stack.enter_context(client.makefile("rb")), stack.enter_context(listener.accept()[0])

        yield connect


def delivered(connection, data):
    client, server = connection
    server.sendall(data)
    return client.read(len(data))


def test_idle_connections_do_not_keep_a_cut_from_a_busy_one(proxy, connect):
    proxy.cut_after([4, 6])
    assert [delivered(connect(), b"ok") for _ in range(2)] == [b"ok", b"ok"]
    assert [delivered(connect(), b"0123456789") for _ in range(3)] == [b"0123", b"012345", b"0123456789"]
    assert proxy.cut_count == 2


def test_connection_that_is_past_the_next_limit_is_cut_before_its_next_byte(proxy, connect):
    proxy.cut_after([8, 2])
    early = connect()
    assert delivered(early, b"01234") == b"01234"
    assert delivered(connect(), b"0123456789") == b"01234567"
    assert delivered(early, b"56789") == b""
