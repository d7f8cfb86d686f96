"""The operator's Kubernetes client: authentication, and the handling of errors and bad responses."""

import asyncio
import datetime
import itertools
import json
import threading
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from http.server import HTTPServer
from pathlib import Path
from types import SimpleNamespace

import pytest
from kubernetes.aio.client import Configuration
from kubernetes.aio.config import incluster_config
from unit.operator.fake_api import FixedHandler, RequestLog

from kingbus_operator.api.types import Json
from kingbus_operator.kube import client
from kingbus_operator.kube.client import Api, ApiError, LoginError, login

SECRET = "a-secret-token"


@contextmanager
def fixed_server(body: bytes, status: int = 200, **headers: str) -> Iterator[tuple[str, RequestLog]]:
    """Run an API server with one fixed response. Yield its URL and a log of request paths and credentials."""
    requests: RequestLog = []
    sent = {name.replace("_", "-"): value for name, value in headers.items()}
    handler = type("_", (FixedHandler,), {"status": status, "headers_sent": sent, "body": body, "asked": requests})
    with HTTPServer(("127.0.0.1", 0), handler) as server:
        thread = threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.01})
        thread.start()
        try:
            yield f"http://127.0.0.1:{server.server_port}", requests
        finally:
            server.shutdown()
            thread.join()


def call_api(configuration: Configuration, call: Callable[[Api], Awaitable[object]]) -> object:
    async def main() -> object:
        async with Api(configuration) as api:
            return await call(api)

    return asyncio.run(main())


def fails(configuration: Configuration) -> ApiError:
    with pytest.raises(ApiError) as caught:
        call_api(configuration, lambda api: api.list("Pod", "shop"))
    return caught.value


def kubeconfig(directory: Path, **user: str) -> str:
    named: Json = {"name": "x", "user": user, "context": {"cluster": "x", "user": "x"}}
    named["cluster"] = {"server": "http://there"}
    text = json.dumps({"clusters": [named], "users": [named], "contexts": [named], "current-context": "x"})
    (directory / "config").write_text(text)
    return str(directory / "config")


@pytest.fixture
def pod(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Simulate a pod in an IPv6 cluster, and return its service account directory."""
    for name in ("token", "ca.crt"):
        (tmp_path / name).write_text(f"first {name}")
    monkeypatch.setattr(incluster_config, "SERVICE_TOKEN_FILENAME", str(tmp_path / "token"))
    monkeypatch.setattr(incluster_config, "SERVICE_CERT_FILENAME", str(tmp_path / "ca.crt"))
    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "fd00::1")
    monkeypatch.setenv("KUBERNETES_SERVICE_PORT", "443")
    return tmp_path


def test_in_cluster_token_is_reloaded(pod: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The kubelet rotates the token. A client that read it only once would be unauthenticated after an hour."""
    found = asyncio.run(login())
    assert found.host == "https://[fd00::1]:443"

    def sent() -> str | None:
        return asyncio.run(found.get_api_key_with_prefix("BearerToken"))

    assert sent() == "bearer first token"
    (pod / "token").write_text("second token")
    hours = itertools.count(1)
    later = SimpleNamespace(now=lambda: datetime.datetime.now() + datetime.timedelta(hours=next(hours)))
    monkeypatch.setattr(incluster_config, "datetime", SimpleNamespace(datetime=later))
    assert sent() == "bearer second token"
    (pod / "token").write_text("")
    found.ssl_ca_cert = None
    assert fails(found).status == 0, "and is tried again, as if the API server were away"


def test_kubeconfig_credentials_are_used_outside_cluster(tmp_path: Path) -> None:
    with fixed_server(b'{"items": []}') as (url, requests):
        found = asyncio.run(login(kubeconfig(tmp_path, token=SECRET)))
        found.host = url
        assert call_api(found, lambda api: api.list("Pod", "shop", {"a/b": "c", "d": "e"})) == []
    assert requests == [("/api/v1/namespaces/shop/pods?limit=50&labelSelector=a/b%3Dc,d%3De", f"Bearer {SECRET}")]


@pytest.mark.parametrize("text", ["", "{", f'{{"users": [{{"token": "{SECRET}"}}], "current-context": "x"}}'])
def test_invalid_kubeconfig_error_does_not_leak_token(tmp_path: Path, text: str) -> None:
    (tmp_path / "config").write_text(text)
    with pytest.raises(LoginError, match="kubeconfig") as caught:
        asyncio.run(login(str(tmp_path / "config")))
    assert SECRET not in str(caught.value)


def test_api_error_has_reason_and_retry_after() -> None:
    status = {"kind": "Status", "reason": "TooManyRequests", "message": "later"}
    with fixed_server(json.dumps(status).encode(), 429, Retry_After="7") as (url, _):
        error = fails(Configuration(url, api_key={"BearerToken": f"Bearer {SECRET}"}))
    assert (error.status, error.reason, error.message, error.retry_after) == (429, "TooManyRequests", "later", 7.0)
    assert SECRET not in repr(error)


def test_oversized_response_is_rejected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(client, "_MAX_RESPONSE_BYTES", 1 << 20)
    with fixed_server(b" " * (2 << 20)) as (url, _):
        error = fails(Configuration(url))
    assert (error.status, error.message) == (0, "GET /api/v1/namespaces/shop/pods: the response has more than 1 MiB")


def test_connection_failure_raises_api_error() -> None:
    assert fails(Configuration("http://127.0.0.1:1")).status == 0


def test_clock_follows_api_server_date_header(monkeypatch: pytest.MonkeyPatch) -> None:
    """An operator with a slow clock would see the certificates as not yet valid, and reissue them all."""
    monkeypatch.setattr(FixedHandler, "date_time_string", lambda *_: "Fri, 01 Jan 2100 00:00:00 GMT")

    async def later(api: Api) -> datetime.datetime:
        await api.get("Pod", "shop", "a")
        return api.now()

    with fixed_server(b"{}") as (address, _):
        found = call_api(Configuration(host=address), later)
    assert isinstance(found, datetime.datetime)
    assert abs(found - datetime.datetime(2100, 1, 1, tzinfo=datetime.UTC)) < datetime.timedelta(minutes=1)
