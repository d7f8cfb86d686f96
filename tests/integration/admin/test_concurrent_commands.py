"""Several orders at once, by HTTP, to a real node: each is carried out or refused, and none undoes another one."""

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
    """A source that takes connections, at every address of this machine, and never says a word."""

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
    """The status, and what a refusal says."""
    try:
        node.command("POST", path, body)
    except urllib.error.HTTPError as error:
        with error:
            return error.code, str(json.load(error)["detail"])
    return 200, ""


def test_of_two_orders_at_once_none_is_lost(node: NodeProcess) -> None:
    """Each replaces all settings by those that it has read and changed."""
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


def test_while_the_source_is_being_switched_others_are_told_so_and_other_orders_are_carried_out(
    node: NodeProcess, source: Silent
) -> None:
    """There are threads for eight orders at a time."""
    with ThreadPoolExecutor(32) as clients:
        silent = [f"127.0.0.{host}:{source.port}" for host in range(1, 20)]  # the node waits for each in turn
        switch = clients.submit(answer, node, "/v1/source/switch", {"endpoints": silent})
        wait_until(lambda: "being switched" in answer(node, "/v1/source/stop")[1], 60, "the switch to be under way")
        orders = [clients.submit(answer, node, "/v1/source/stop") for _ in range(20)]
        assert answer(node, "/v1/binlogs/purge", {"to": "binlog.7"}) == (404, "there is no binlog binlog.7")
        assert {order.result()[0] for order in orders} == {503}
        node.kill()
        wait([switch])
