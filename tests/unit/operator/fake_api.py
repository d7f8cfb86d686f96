"""Fake Kubernetes API servers."""

import asyncio
import base64
from collections.abc import Mapping
from datetime import UTC, datetime
from http.server import BaseHTTPRequestHandler

from kubernetes.aio.client import Configuration
from unit.operator.model import desired

from kingbus_operator.api.types import Cluster, Json
from kingbus_operator.kube.client import Api
from kingbus_operator.kube.nodes import HttpNodes
from kingbus_operator.shell.observe import Observation, observe

NOW = datetime(2026, 1, 1, tzinfo=UTC)


class FakeApi(Api):
    """An API client that serves a fixed set of objects."""

    def __init__(self, objects: Mapping[tuple[str, str], Json]) -> None:
        super().__init__(Configuration("http://nowhere"))
        self.objects = objects

    async def get(self, kind: str, namespace: str | None, name: str) -> Json | None:  # noqa: ARG002
        return self.objects.get((kind, name))

    async def list(
        self,
        kind: str,
        namespace: str | None,  # noqa: ARG002
        selector: Mapping[str, str] | None = None,  # noqa: ARG002
        prefix: str = "",
        *,
        fields: Mapping[str, str] | None = None,  # noqa: ARG002
    ) -> list[Json]:
        return [body for (stored, name), body in self.objects.items() if stored == kind and name.startswith(prefix)]


def observe_objects(objects: Mapping[tuple[str, str], Json], cluster: Cluster | None = None) -> Observation:
    return asyncio.run(observe(FakeApi(objects), HttpNodes(), cluster or desired().cluster, frozenset(), NOW))


def secret(texts: Mapping[str, str]) -> Json:
    data = {key: base64.b64encode(text.encode()).decode() for key, text in texts.items()}
    return {"metadata": {"ownerReferences": [{"kind": "BinlogCluster", "uid": desired().cluster.uid}]}, "data": data}


RequestLog = list[tuple[str, str | None]]
"""The path and the Authorization header of each request."""


class FixedHandler(BaseHTTPRequestHandler):
    """An HTTP handler that sends the same response to every request."""

    status: int
    headers_sent: dict[str, str]
    body: bytes
    asked: RequestLog

    def do_GET(self) -> None:
        self.asked.append((self.path, self.headers["Authorization"]))
        self.send_response(self.status)
        for name, value in {"Content-Length": str(len(self.body)), **self.headers_sent}.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(self.body)

    def log_message(self, format: str, *args: object) -> None:  # noqa: A002
        pass
