"""Concurrent HTTP commands to a real node: each is run or rejected, and none overwrites another."""

import json
import socket
import urllib.error
import urllib.request
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor, wait
from dataclasses import dataclass
from pathlib import Path

import pytest
from support.nodes.processes import NodeProcess

from kingbus_node.demo.waiting import wait_until


@dataclass(frozen=True)
class UnresponsiveSource:
    """A source that accepts connections on every local address and never responds."""

    listener: socket.socket
    public_key: Path | None = None

    @property
    def port(self) -> int:
        return int(self.listener.getsockname()[1])


@pytest.fixture
def source() -> Iterator[UnresponsiveSource]:
    with socket.create_server(("0.0.0.0", 0), backlog=100) as listener:
        listener.settimeout(60)
        yield UnresponsiveSource(listener)


@pytest.fixture
def node(source: UnresponsiveSource, tmp_path: Path) -> Iterator[NodeProcess]:
    node = NodeProcess(source, tmp_path).start(ready=False)
    try:
        wait_until(lambda: node.status()["role"] == "leader", 60, "the node to lead", found=node.log_tail)
        yield node
    finally:
        node.kill()


def settings(node: NodeProcess) -> dict[str, object]:
    with urllib.request.urlopen(f"http://127.0.0.1:{node.admin_port}/v1/source", timeout=60) as answer:
        current = json.load(answer)["settings"]
    assert isinstance(current, dict)
    return current


def post(node: NodeProcess, path: str, body: Mapping[str, object] | None = None) -> tuple[int, str]:
    """Return the HTTP status and the error detail of a POST request."""
    try:
        node.command("POST", path, body)
    except urllib.error.HTTPError as error:
        with error:
            return error.code, str(json.load(error)["detail"])
    return 200, ""


def test_concurrent_settings_commands_lose_no_update(node: NodeProcess) -> None:
    """Each command reads, modifies and writes the whole settings object."""
    with ThreadPoolExecutor(2) as clients:
        for number in range(20):
            stopped = number % 2 == 0
            commands = [
                clients.submit(node.command, "PUT", "/v1/source", {"server_id": 1000 + number}),
                clients.submit(node.command, "POST", f"/v1/source/{'stop' if stopped else 'start'}"),
            ]
            for command in commands:
                command.result()
            current = settings(node)
            assert (current["server_id"], current["stopped"]) == (1000 + number, stopped)


def test_source_switch_rejects_conflicting_commands_and_allows_others(
    node: NodeProcess, source: UnresponsiveSource
) -> None:
    """The node has eight command threads, which the conflicting commands must not exhaust."""
    with ThreadPoolExecutor(32) as clients:
        silent = [f"127.0.0.{host}:{source.port}" for host in range(1, 20)]  # the node waits for each in turn
        switch = clients.submit(post, node, "/v1/source/switch", {"endpoints": silent})
        wait_until(lambda: "being switched" in post(node, "/v1/source/stop")[1], 60, "the switch to be under way")
        commands = [clients.submit(post, node, "/v1/source/stop") for _ in range(20)]
        assert post(node, "/v1/binlogs/purge", {"to": "binlog.7"}) == (404, "there is no binlog binlog.7")
        assert {command.result()[0] for command in commands} == {503}
        node.kill()
        wait([switch])
