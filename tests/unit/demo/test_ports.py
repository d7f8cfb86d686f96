import gc
import random
import socket
from contextlib import closing, suppress

import pytest

from kingbus_node.demo import ports
from kingbus_node.demo.ports import NoFreePort, ReservedPort


@pytest.fixture
def few(monkeypatch: pytest.MonkeyPatch) -> range:
    """Limit reservations to a short range of ports.

    Nothing else looks for a free port there: neither the kernel (for port 0 and outgoing connections) nor other tests.
    """
    for first in random.sample(range(5_000, ports._RANGE.start), 1_000):
        with closing(socket.socket()) as probe, suppress(OSError):
            probe.bind(("127.0.0.1", first))
            break
    else:
        pytest.fail("a thousand ports are taken")
    found = range(first, first + 1)
    monkeypatch.setattr(ports, "_RANGE", found)
    return found


def test_reserved_port_is_not_reused_until_released(few: range) -> None:
    reserved = ReservedPort()
    assert reserved.number == few[0]
    with pytest.raises(NoFreePort, match="stop some of the programs"):
        ReservedPort()
    del reserved
    gc.collect()
    assert ReservedPort().number == few[0]


def test_port_in_use_is_not_reserved(few: range) -> None:
    with socket.create_server(("127.0.0.1", few[0])), pytest.raises(NoFreePort):
        ReservedPort()


def test_reserved_port_can_be_bound_repeatedly() -> None:
    reserved = ReservedPort()
    address = "127.0.0.1", reserved.number
    for _ in range(2):
        with socket.create_server(address) as server, socket.create_connection(address) as client:
            accepted, _ = server.accept()
            with accepted:
                accepted.sendall(b"x")
            assert client.recv(1) == b"x"
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection(address)
