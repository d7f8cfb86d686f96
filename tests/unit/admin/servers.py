"""Real admin servers on fake nodes, and an HTTP client for them."""

import json
import urllib.error
import urllib.request
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from unit.admin.fakes import REPLICA, STATUS, FakeCommands, FakeNode

from kingbus_node.admin.metrics import Metrics
from kingbus_node.admin.server import AdminServer
from kingbus_node.api.cluster import Member, Role
from kingbus_node.api.source import Source
from kingbus_node.config.schema import AdminSettings, AdminTls
from kingbus_node.util.addresses import Address


@dataclass(frozen=True)
class Response:
    status: int
    content_type: str
    body: bytes
    headers: dict[str, str]

    @property
    def json(self) -> dict[str, object]:
        value = json.loads(self.body)
        assert isinstance(value, dict)
        return value


NO_COMMANDS: Any = None
"""A placeholder for `AdminCommands`, for tests that send no commands."""


@contextmanager
def serving(
    node: FakeNode,
    token_file: Path | None = None,
    commands: FakeCommands | None = None,
    name: str = "node-1",
    tls: AdminTls | None = None,
    advertise: str | None = None,
) -> Iterator[AdminServer]:
    metrics = Metrics("1.2.3")
    metrics.attach(node)
    listen = Address("127.0.0.1", 0)
    settings = AdminSettings(listen=listen, token_file=token_file, tls=tls or AdminTls(), advertise=advertise)
    fake: Any = commands or FakeCommands()
    server = AdminServer(settings, name, node, fake, metrics)
    server.start()
    try:
        yield server
    finally:
        server.stop()


def ask(
    server: AdminServer,
    path: str,
    token: str | None = None,
    method: str = "GET",
    body: object = None,
    headers: Mapping[str, str] | None = None,
) -> Response:
    sent = {"Authorization": f"Bearer {token}"} if token is not None else {}
    data = None if body is None else json.dumps(body).encode()
    if data is not None:
        sent["Content-Type"] = "application/json"
    url = f"http://{server.address}{path}"
    request = urllib.request.Request(url, data, {**sent, **(headers or {})}, method=method)
    try:
        with urllib.request.urlopen(request, timeout=60) as response:
            return Response(
                response.status, response.headers["Content-Type"] or "", response.read(), dict(response.headers)
            )
    except urllib.error.HTTPError as error:
        with error:
            return Response(error.code, error.headers["Content-Type"], error.read(), dict(error.headers))


NAMES = ("node-1", "node-2", "node-3")


@dataclass
class Trio:
    """Three admin servers, with ``node-1`` as the leader."""

    servers: dict[str, AdminServer]
    nodes: dict[str, FakeNode]
    commands: dict[str, FakeCommands]

    def ask(self, node: str, path: str, token: str | None = None, method: str = "GET", body: object = None) -> Response:
        return ask(self.servers[node], path, token, method, body)

    def set_view(self, node: str, urls: dict[str, str | None], leader: str | None = "node-1") -> None:
        """Set a node's view of the members and the leader."""
        members = [
            Member(name, f"10.0.0.{at}:7401", "leader" if name == leader else "follower", None, True, 0, urls[name])
            for at, name in enumerate(NAMES, 1)
        ]
        role: Role = "leader" if node == leader else "follower"
        now = self.nodes[node].now
        self.nodes[node].now = replace(now, node=node, role=role, leader=leader, members=members)


@contextmanager
def trio(token: Path | None = None) -> Iterator[Trio]:
    with ExitStack() as stack:
        nodes = {name: FakeNode() for name in NAMES}
        commands = {name: FakeCommands() for name in NAMES}
        servers = {name: stack.enter_context(serving(nodes[name], token, commands[name], name)) for name in NAMES}
        made = Trio(servers, nodes, commands)
        urls: dict[str, str | None] = {name: f"http://{server.address}" for name, server in servers.items()}
        for number, name in enumerate(NAMES, 1):
            made.nodes[name].now = replace(
                STATUS,
                version=f"0.{number}",
                replicas=[replace(REPLICA, id=f"replica-{number}", node=name)],
                source=replace(STATUS.source, state="connected")
                if number == 1
                else Source("db", "stopped", None, False, None, "binlog.000002", 900),
            )
            made.set_view(name, urls)
        yield made
