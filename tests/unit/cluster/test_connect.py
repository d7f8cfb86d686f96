"""Connections to other nodes."""

import socket
import threading
import time

import pytest
from unit.source.sockets import without_ipv6

from kingbus_node.cluster.transport import handshake


def test_unsupported_address_family_is_skipped(monkeypatch: pytest.MonkeyPatch) -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = listener.getsockname()[1]
        without_ipv6(monkeypatch, port)
        opened: list[socket.socket] = []
        with handshake.connect(f"node-2.example:{port}", time.monotonic() + 30, opened.append) as connection:
            assert connection.getpeername() == ("127.0.0.1", port)
        assert opened == [connection]


def test_dns_lookup_times_out_at_the_deadline(monkeypatch: pytest.MonkeyPatch) -> None:
    """A member must retry soon, to reach a restarted node before another cluster is bootstrapped there."""
    asked, over = threading.Event(), threading.Event()

    def silent(*_: object, **__: object) -> list[object]:
        asked.set()
        over.wait(60)
        return []

    monkeypatch.setattr(socket, "getaddrinfo", silent)
    with pytest.raises(TimeoutError, match=r"DNS lookup for node-2\.example timed out"):
        handshake.connect("node-2.example:1", time.monotonic() + 0.5, lambda _: None)
    assert asked.is_set()
    over.set()


def test_dns_lookup_that_hangs_gives_way_to_the_last_result(monkeypatch: pytest.MonkeyPatch) -> None:
    over = threading.Event()
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = listener.getsockname()[1]
        found = socket.getaddrinfo("127.0.0.1", port, type=socket.SOCK_STREAM)
        for lookup in (lambda *_, **__: found, lambda *_, **__: over.wait(60) and []):
            monkeypatch.setattr(socket, "getaddrinfo", lookup)
            with handshake.connect(f"node-3.example:{port}", time.monotonic() + 30, lambda _: None) as connection:
                assert connection.getpeername() == ("127.0.0.1", port)
    over.set()
