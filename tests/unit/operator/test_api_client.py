"""How the operator reaches the API server, and what it makes of answers that are none."""

from __future__ import annotations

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
def answering(body: bytes, status: int = 200, **headers: str) -> Iterator[tuple[str, RequestLog]]:
    """An API server with one answer: its address, and what it was asked, by whom."""
    asked: RequestLog = []
    sent = {name.replace("_", "-"): value for name, value in headers.items()}
    handler = type("_", (FixedHandler,), {"status": status, "headers_sent": sent, "body": body, "asked": asked})
    with HTTPServer(("127.0.0.1", 0), handler) as server:
        thread = threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.01})
        thread.start()
        try:
            yield f"http://127.0.0.1:{server.server_port}", asked
        finally:
            server.shutdown()
            thread.join()


def ask(configuration: Configuration, question: Callable[[Api], Awaitable[object]]) -> object:
    async def main() -> object:
        async with Api(configuration) as api:
            return await question(api)

    return asyncio.run(main())


def fails(configuration: Configuration) -> ApiError:
    with pytest.raises(ApiError) as caught:
        ask(configuration, lambda api: api.list("Pod", "shop"))
    return caught.value


def kubeconfig(directory: Path, **user: str) -> str:
    named: Json = {"name": "x", "user": user, "context": {"cluster": "x", "user": "x"}}
    named["cluster"] = {"server": "http://there"}
    text = json.dumps({"clusters": [named], "users": [named], "contexts": [named], "current-context": "x"})
    (directory / "config").write_text(text)
    return str(directory / "config")


@pytest.fixture
def pod(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """We run in a pod of an IPv6 cluster: the folder of its account."""
    for name in ("token", "ca.crt"):
        (tmp_path / name).write_text(f"first {name}")
    monkeypatch.setattr(incluster_config, "SERVICE_TOKEN_FILENAME", str(tmp_path / "token"))
    monkeypatch.setattr(incluster_config, "SERVICE_CERT_FILENAME", str(tmp_path / "ca.crt"))
    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "fd00::1")
    monkeypatch.setenv("KUBERNETES_SERVICE_PORT", "443")
    return tmp_path


def test_in_a_pod_the_token_is_read_anew(pod: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Kubelets replace it long before it expires; who read it once would be nobody after an hour."""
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


def test_elsewhere_a_kubeconfig_says_who_we_are(tmp_path: Path) -> None:
    with answering(b'{"items": []}') as (url, asked):
        found = asyncio.run(login(kubeconfig(tmp_path, token=SECRET)))
        found.host = url
        assert ask(found, lambda api: api.list("Pod", "shop", {"a/b": "c", "d": "e"})) == []
    assert asked == [("/api/v1/namespaces/shop/pods?limit=50&labelSelector=a/b%3Dc,d%3De", f"Bearer {SECRET}")]


@pytest.mark.parametrize("text", ["", "{", f'{{"users": [{{"token": "{SECRET}"}}], "current-context": "x"}}'])
def test_a_wrong_kubeconfig_is_told_without_what_is_in_it(tmp_path: Path, text: str) -> None:
    (tmp_path / "config").write_text(text)
    with pytest.raises(LoginError, match="kubeconfig") as caught:
        asyncio.run(login(str(tmp_path / "config")))
    assert SECRET not in str(caught.value)


def test_a_refusal_has_a_reason_and_says_when_to_come_back() -> None:
    status = {"kind": "Status", "reason": "TooManyRequests", "message": "later"}
    with answering(json.dumps(status).encode(), 429, Retry_After="7") as (url, _):
        error = fails(Configuration(url, api_key={"BearerToken": f"Bearer {SECRET}"}))
    assert (error.status, error.reason, error.message, error.retry_after) == (429, "TooManyRequests", "later", 7.0)
    assert SECRET not in repr(error)


def test_an_answer_without_an_end_is_not_kept(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(client, "_MAX_RESPONSE_BYTES", 1 << 20)
    with answering(b" " * (2 << 20)) as (url, _):
        error = fails(Configuration(url))
    assert (error.status, error.message) == (0, "GET /api/v1/namespaces/shop/pods: the response has more than 1 MiB")


def test_nobody_there_is_an_error_of_the_same_kind() -> None:
    assert fails(Configuration("http://127.0.0.1:1")).status == 0


def test_the_api_server_says_what_time_it_is(monkeypatch: pytest.MonkeyPatch) -> None:
    """An operator whose clock is late would find certificates that are not valid yet, and make all anew."""
    monkeypatch.setattr(FixedHandler, "date_time_string", lambda *_: "Fri, 01 Jan 2100 00:00:00 GMT")

    async def later(api: Api) -> datetime.datetime:
        await api.get("Pod", "shop", "a")
        return api.now()

    with answering(b"{}") as (address, _):
        found = ask(Configuration(host=address), later)
    assert isinstance(found, datetime.datetime)
    assert abs(found - datetime.datetime(2100, 1, 1, tzinfo=datetime.UTC)) < datetime.timedelta(minutes=1)
