"""The node process: signals, exit codes and startup errors. The source is unreachable in these tests."""

import json
import os
import signal
import socket
import subprocess
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest
from support.nodes.processes import NodeProcess
from support.nodes.usage import children

from kingbus_node.config.loader import load
from kingbus_node.demo.nodes.node_process import NodeFailed, Settings
from kingbus_node.demo.ports import ReservedPort
from kingbus_node.demo.waiting import wait_until
from kingbus_node.node import Node


@dataclass(frozen=True)
class UnreachableSource:
    """An unreachable source."""

    port: int
    public_key: Path | None = None


Make = Callable[..., NodeProcess]


@pytest.fixture
def make(tmp_path: Path) -> Iterator[Make]:
    """Yield a factory for unstarted nodes with given settings, and kill them after the test."""
    nodes: list[NodeProcess] = []
    unused_port = ReservedPort()

    def make(settings: Settings | None = None) -> NodeProcess:
        name = f"node-{len(nodes) + 1}"
        nodes.append(NodeProcess(UnreachableSource(unused_port.number), tmp_path / name, name=name, settings=settings))
        return nodes[-1]

    yield make
    for node in nodes:
        node.kill()


@pytest.fixture
def node(make: Make) -> NodeProcess:
    return make()


def refuses_to_start(node: NodeProcess) -> str:
    """Assert that the node exits with code 1, and return the end of its log."""
    with pytest.raises(NodeFailed, match="exited with code 1"):
        node.start(ready=False)
    return node.log_tail()


def ready(node: NodeProcess) -> tuple[int, dict[str, object]]:
    try:
        with urllib.request.urlopen(f"http://127.0.0.1:{node.admin_port}/readyz", timeout=5) as response:
            return response.status, json.load(response)
    except urllib.error.HTTPError as error:
        with error:
            return error.code, json.load(error)


def source_state(node: NodeProcess) -> object:
    source = node.status()["source"]
    return source["state"] if isinstance(source, dict) else None


def started(node: NodeProcess) -> int:
    """Start the node, wait until its leadership is persisted, and return its term. The API responds before that."""
    node.start(ready=False)
    wait_until(lambda: source_state(node) == "connecting", 60, "the node to lead", found=node.log_tail)
    return int(str(node.status()["term"]))


def gone(pids: list[int]) -> bool:
    return not any(Path(f"/proc/{pid}").exists() for pid in pids)


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
@pytest.mark.long(but="15")
def test_signal_exits_with_code_0_and_leaves_no_process(node: NodeProcess, number: signal.Signals) -> None:
    node.start(ready=False)
    processes = [node.pid, *children(node.pid)]
    node.stop(signum=number)
    wait_until(lambda: gone(processes), 60, "all processes of the node to end")
    assert "Traceback" not in node.log_tail()


def test_sigterm_to_all_processes_shuts_down_in_order(make: Make) -> None:
    """This is what systemd does. A serve process must not exit before leadership has been transferred."""
    node = make({"serve": {"workers": 1}})
    node.start(ready=False)
    wait_until(lambda: "no serve process is up" not in str(ready(node)[1]["reasons"]), 60, "the serve process")
    (worker,) = children(node.pid)
    processes = [node.pid, worker]
    os.kill(worker, signal.SIGTERM)
    node.stop()
    wait_until(lambda: gone(processes), 60, "all processes of the node to end")
    assert "serve process" not in node.log_tail()


def test_serve_processes_exit_when_node_is_killed(node: NodeProcess) -> None:
    node.start(ready=False)
    workers = wait_until(lambda: children(node.pid), 60, "the serve processes: the node answers a moment before")
    node.kill()
    wait_until(lambda: gone(workers), 60, "the serve processes to end")


def test_node_is_not_ready_before_first_binlog(node: NodeProcess) -> None:
    node.start(ready=False)
    status, body = ready(node)
    assert status == 503
    assert "no binlogs received from the source" in str(body["reasons"])
    wait_until(lambda: source_state(node) == "connecting", 30, "the node to lead, and to look for its source")


def test_restart_reuses_log_and_increments_term(node: NodeProcess) -> None:
    term = started(node)
    node.stop()
    assert started(node) == term + 1


def test_second_signal_exits_immediately(node: NodeProcess) -> None:
    node.start(ready=False)
    os.kill(node.pid, signal.SIGSTOP)  # so that both signals are pending before either is handled
    os.kill(node.pid, signal.SIGTERM)
    os.kill(node.pid, signal.SIGINT)
    with pytest.raises(NodeFailed, match=r"exited with code 1(30|43)"):
        node.stop(signum=signal.SIGCONT)


def test_a_second_node_on_the_same_data_is_refused(node: NodeProcess, make: Make) -> None:
    node.start(ready=False)
    assert "another process has the log" in refuses_to_start(make({"node": {"data_dir": str(node.data)}}))


@pytest.mark.parametrize("section", ["serve", "admin"])
@pytest.mark.long(but="serve")
def test_port_in_use_is_reported_without_traceback(section: str, make: Make) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        address = f"127.0.0.1:{taken.getsockname()[1]}"
        output = refuses_to_start(make({section: {"listen": address}}))
    assert f"{section}.listen {address}" in output
    assert "in use" in output
    assert "Traceback" not in output


def test_mid_log_corruption_fails_startup_and_names_segment(node: NodeProcess) -> None:
    started(node)
    node.stop()
    segment = next((node.data / "log").glob("*.log"))
    damaged = bytearray(segment.read_bytes())
    damaged[len(damaged) // 2] ^= 0xFF
    segment.write_bytes(damaged)
    output = refuses_to_start(node)
    assert segment.name in output
    assert "Traceback" not in output


@pytest.mark.parametrize(
    ("settings", "words"),
    [
        ({"source": {"server_id": 900_101}}, "source.server_id and serve.server_id are both 900101"),
        ({"raft": {"advertise": "127.0.0.1:7401"}}, "raft.advertise is set but raft.listen is not"),
        ({"raft": {"listen": "0.0.0.0:7401", "advertise": "node-1:7401"}}, "kingbus certs node-1 OTHER-HOST"),
        ({"serve": {"users_file": "nobody.yaml"}}, "serve.users_file"),
        ({"node": {"data_dir": "/proc/nowhere"}}, "node.data_dir /proc/nowhere cannot be used"),
    ],
)
def test_invalid_setting_fails_startup_and_names_key(settings: Settings, words: str, make: Make) -> None:
    output = refuses_to_start(make(settings))
    assert words in output
    assert "Traceback" not in output


def test_password_is_not_in_log_status_or_arguments(make: Make, tmp_path: Path) -> None:
    password = "xk3-not-a-word"  # the usual one, "replication", is also a word that status uses
    password_file = tmp_path / "source-password"
    password_file.touch(mode=0o600)
    password_file.write_text(password)
    node = make({"source": {"password_file": str(password_file)}}).start(ready=False)
    arguments = subprocess.run(
        ["ps", "-ww", "-o", "args=", "-p", str(node.pid)], capture_output=True, text=True, check=True
    ).stdout
    assert password not in arguments + node.log.read_text() + json.dumps(node.status())


def test_node_with_data_of_another_cluster_does_not_lead(node: NodeProcess, monkeypatch: pytest.MonkeyPatch) -> None:
    """It would serve the other cluster's data, and acknowledge transactions that its own cluster does not have."""
    node.start(ready=False)
    wait_until(lambda: node.status()["role"] == "leader" or None, 60, "it leads, alone")
    node.stop()
    monkeypatch.setenv("KINGBUS_CLUSTER_ID", "ours")
    again = Node(load(node.directory / "kingbus.yaml"), node.directory / "kingbus.yaml")
    again.start()
    try:
        wait_until(lambda: again.backend.status().suspended, 60, "it says why it does not lead")
        status = again.backend.status()
        assert status.role == "candidate"
        assert str(status.suspended).endswith("is assigned to cluster ours")
        assert status.suspended in status.reasons, "nor does it serve"
    finally:
        again.stop()
