"""The preStop hook transfers leadership and waits for the Service to follow. No error keeps the pod from stopping."""

import json
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from kingbus_node.kube import prestop
from kingbus_node.kube.api import ACCOUNT, ApiError, Json, ServiceApi
from kingbus_node.kube.deletion import Deletion
from kingbus_node.kube.leader_service import POD_NAME_LABEL


class Server(ThreadingHTTPServer):
    """A fake of both the admin API and the Kubernetes API server, which records the requests."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.role = "leader"
        self.transfer = 200
        self.service = 200
        self.selected = "orders-0"
        self.requests: list[str] = []
        self.tokens: set[str | None] = set()

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.server_port}"


class Handler(BaseHTTPRequestHandler):
    server: Server

    def answer(self, status: int, body: object) -> None:
        data = json.dumps(body).encode()
        self.send_response(status)
        self.send_header("Content-Length", str(len(data)))
        self.end_headers()
        self.wfile.write(data)

    def do_GET(self) -> None:
        it = self.server
        it.requests.append(f"GET {self.path}")
        it.tokens.add(self.headers.get("Authorization"))
        if self.path == "/v1/status":
            self.answer(200, {"role": it.role})
        else:
            selector = {POD_NAME_LABEL: it.selected}
            it.selected = "orders-1"  # the new leader has patched it by the next poll
            self.answer(it.service, {"spec": {"selector": selector}})

    def do_POST(self) -> None:
        it = self.server
        it.requests.append(f"POST {self.path}")
        it.role = "follower"
        self.answer(it.transfer, {"leader": "orders-1"} if it.transfer == 200 else {"detail": "nobody can take over"})

    def log_message(self, format: str, *args: object) -> None:  # noqa: A002
        pass


@contextmanager
def serving() -> Iterator[Server]:
    server = Server()
    thread = threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.01})
    thread.start()
    try:
        yield server
    finally:
        server.shutdown()
        thread.join()
        server.server_close()


def environment(server: Server, tmp_path: Path) -> dict[str, str]:
    (tmp_path / "token").write_text("secret\n")
    return {
        "KINGBUS_ADMIN": server.url,
        "KINGBUS_ADMIN_TOKEN_FILE": str(tmp_path / "token"),
        "KINGBUS_LEADER_SERVICE": "orders",
        "POD_NAME": "orders-0",
    }


def test_leader_transfers_and_waits_for_the_service_to_follow(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with serving() as server:
        services = ServiceApi(server.url, "shop", tmp_path / "token", None)
        monkeypatch.setattr(ServiceApi, "in_pod", classmethod(lambda *_: services))
        assert prestop.main(environment(server, tmp_path)) == 0
        service = "GET /api/v1/namespaces/shop/services/orders"
        assert server.requests == ["GET /v1/status", "POST /v1/leader/transfer", service, service]
        assert server.tokens == {"Bearer secret"}


def test_leader_of_a_deleted_cluster_stays_leader(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with serving() as server:
        services = ServiceApi(server.url, "shop", tmp_path / "token", None)
        monkeypatch.setattr(ServiceApi, "in_pod", classmethod(lambda *_: services))
        monkeypatch.setattr("socket.getfqdn", lambda: "orders-0.orders-nodes.shop.svc.example")
        variables = environment(server, tmp_path) | {"KINGBUS_SOURCE_SERVICE": "orders-source"}
        assert Deletion.in_pod(variables) == Deletion(services, "orders", "shop.svc.example.")
        for status, role in ((401, "leader"), (503, "follower"), (200, "follower")):
            server.role, server.service = "leader", status
            assert prestop.main(variables) == 0
            assert server.role == role


def test_follower_does_not_transfer_leadership(tmp_path: Path) -> None:
    with serving() as server:
        server.role = "follower"
        assert prestop.main(environment(server, tmp_path)) == 0
        assert server.requests == ["GET /v1/status"]


def test_hook_succeeds_if_the_transfer_is_refused(tmp_path: Path) -> None:
    messages: list[str] = []
    with serving() as server:
        server.transfer = 409
        assert prestop.main(environment(server, tmp_path), messages.append) == 0
    assert "nobody can take over" in messages[0]
    assert "secret" not in messages[0]


def test_hook_succeeds_if_the_node_is_unreachable(tmp_path: Path) -> None:
    messages: list[str] = []
    assert prestop.main({"KINGBUS_ADMIN": "http://127.0.0.1:1"}, messages.append) == 0
    assert "could not transfer leadership" in messages[0]
    assert prestop.main({"KINGBUS_ADMIN_TOKEN_FILE": str(tmp_path / "none")}, messages.append) == 0


def test_service_api_reads_a_service_or_reports_no_response(tmp_path: Path) -> None:
    (tmp_path / "token").write_text("secret")
    gone = ServiceApi("http://127.0.0.1:1", "shop", tmp_path / "token", None)
    with pytest.raises(ApiError, match="does not respond") as caught:
        gone.get("orders")
    assert not caught.value.conflict
    with serving() as server:
        found: Json = ServiceApi(server.url, "shop", tmp_path / "token", None).get("orders")
        assert found["spec"] == {"selector": {POD_NAME_LABEL: "orders-0"}}


def test_service_account_is_found_only_in_a_pod(tmp_path: Path) -> None:
    for name in ("token", "ca.crt"):
        (tmp_path / name).write_text("x")
    (tmp_path / "namespace").write_text("shop")
    found = ServiceApi.in_pod({"KUBERNETES_SERVICE_HOST": "fd00::1", "KUBERNETES_SERVICE_PORT": "443"}, tmp_path)
    assert found is not None
    assert (found.server, found.namespace) == ("https://[fd00::1]:443", "shop")
    assert ServiceApi.in_pod({}, tmp_path) is None
    assert ServiceApi.in_pod({"KUBERNETES_SERVICE_HOST": "a"}, tmp_path / "none") is None
    assert str(ACCOUNT).startswith("/var/run/secrets/")
