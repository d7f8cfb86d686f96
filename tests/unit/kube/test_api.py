"""The nodes' Kubernetes client does not wait for an API server that has lost power."""

import socket
import threading
from http.server import HTTPServer

from unit.operator.fake_api import FixedHandler

from kingbus_node.kube.api import ServiceApi


def test_request_connects_again_after_attempts_without_an_answer(monkeypatch, tmp_path):
    (tmp_path / "token").write_text("token")
    handler = type("Handler", (FixedHandler,), {"status": 200, "headers_sent": {}, "body": b"{}", "asked": []})
    connect = socket.create_connection
    timeouts = []

    def connect_at_third_attempt(address, timeout):
        timeouts.append(timeout)
        if len(timeouts) < 3:
            raise TimeoutError
        return connect(address)

    monkeypatch.setattr(socket, "create_connection", connect_at_third_attempt)
    with HTTPServer(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.handle_request, daemon=True).start()
        services = ServiceApi(f"http://127.0.0.1:{server.server_port}", "shop", tmp_path / "token", None)
        assert services.get("orders") == {}
    assert sum(timeouts) < 1
