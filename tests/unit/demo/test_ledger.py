"""The clients that record which commits were confirmed."""

import socket

from kingbus_node.demo.workload.ledger import Ledger


def test_client_reconnects_when_a_proxy_accepts_and_stays_silent(monkeypatch):
    monkeypatch.setattr("kingbus_node.demo.workload.ledger._CONNECT_SECONDS", 0.1)
    with socket.create_server(("127.0.0.1", 0)) as proxy, Ledger(proxy.getsockname()[1], "app", clients=1):
        proxy.settimeout(30)
        with proxy.accept()[0] as first, proxy.accept()[0]:
            first.settimeout(30)
            assert first.recv(1) == b""
