"""Concurrent HTTP commands to a real node: each is run or rejected, and none overwrites another."""

from __future__ import annotations

import json
import socket
import urllib.error
import urllib.request
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor, wait
from dataclasses import dataclass
from pathlib import Path

import pytest

from kingbus_node.demo.nodes.node_process import NodeProcess
from kingbus_node.demo.waiting import wait_until


@dataclass(frozen=True)
class Silent:
    """A source that accepts connections on every local address and never responds."""

    listener: socket.socket
    public_key: Path | None = None

    @property
    def port(self) -> int:
        return int(self.listener.getsockname()[1])


@pytest.fixture
def source() -> Iterator[Silent]:
    with socket.create_server(("0.0.0.0", 0), backlog=100) as listener:
        listener.settimeout(60)
        yield Silent(listener)


@pytest.fixture
def node(source: Silent, tmp_path: Path) -> Iterator[NodeProcess]:
    node = NodeProcess(source, tmp_path).start(ready=False)
    try:
        wait_until(lambda: node.status()["role"] == "leader", 60, "the node to lead", found=node.log_tail)
        yield node
    finally:
        node.kill()


def settings(node: NodeProcess) -> dict[str, object]:
    with urllib.request.urlopen(f"http://127.0.0.1:{node.admin_port}/v1/source", timeout=60) as answer:
        held = json.load(answer)["settings"]
    assert isinstance(held, dict)
    return held


def answer(node: NodeProcess, path: str, body: Mapping[str, object] | None = None) -> tuple[int, str]:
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
            orders = [
                clients.submit(node.command, "PUT", "/v1/source", {"server_id": 1000 + number}),
                clients.submit(node.command, "POST", f"/v1/source/{'stop' if stopped else 'start'}"),
            ]
            for order in orders:
                order.result()
            held = settings(node)
            assert (held["server_id"], held["stopped"]) == (1000 + number, stopped)


def test_source_switch_rejects_conflicting_commands_and_allows_others(node: NodeProcess, source: Silent) -> None:
    """The node has eight command threads, which the conflicting commands must not exhaust."""
    with ThreadPoolExecutor(32) as clients:
        silent = [f"127.0.0.{host}:{source.port}" for host in range(1, 20)]  # the node waits for each in turn
        switch = clients.submit(answer, node, "/v1/source/switch", {"endpoints": silent})
        wait_until(lambda: "being switched" in answer(node, "/v1/source/stop")[1], 60, "the switch to be under way")
        orders = [clients.submit(answer, node, "/v1/source/stop") for _ in range(20)]
        assert answer(node, "/v1/binlogs/purge", {"to": "binlog.7"}) == (404, "there is no binlog binlog.7")
        assert {order.result()[0] for order in orders} == {503}
        node.kill()
        wait([switch])
