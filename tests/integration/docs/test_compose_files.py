"""Run three real nodes and a real source with the files and environment of deploy/compose, at other addresses.

Docker is not used: its own settings (names, ports, volumes) are only checked statically.
"""

import json
import os
import re
import subprocess
import sys
from collections.abc import Iterator, Mapping
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

import pytest
import yaml
from support.commands import KINGBUS, run
from support.paths import ROOT
from support.testbeds.fixtures import Pool

from kingbus_node.demo.ports import ReservedPort
from kingbus_node.demo.servers.compare import differences
from kingbus_node.demo.servers.instance import Server
from kingbus_node.demo.servers.replication import Upstream, replicate, wait_caught_up
from kingbus_node.demo.waiting import wait_until

COMPOSE = ROOT / "deploy" / "compose"
NODES = ("node-1", "node-2", "node-3")


def services() -> dict[str, dict[str, object]]:
    document = yaml.safe_load((COMPOSE / "compose.yaml").read_text())
    found = document["services"]
    assert isinstance(found, dict)
    return found


def mapping(value: object) -> dict[str, str]:
    assert isinstance(value, dict)
    return value


def strings(value: object) -> list[str]:
    assert isinstance(value, list)
    return [str(item) for item in value]


@dataclass(frozen=True, slots=True)
class Status:
    """A subset of a node's status."""

    node: str
    role: str
    leader: str | None
    source: str
    ready: bool


@dataclass(frozen=True, slots=True)
class Running:
    """The three node processes, their ports and their source."""

    source: Server
    raft: Mapping[str, ReservedPort]
    ports: Mapping[str, ReservedPort]
    admin: Mapping[str, ReservedPort]
    processes: Mapping[str, subprocess.Popen[bytes]]

    def kingbus(self, node: str, *arguments: str) -> subprocess.CompletedProcess[str]:
        """Run the CLI with the container's environment, as `docker compose exec` would."""
        environment = {**os.environ, **mapping(services()[node]["environment"])}
        environment |= {
            "KINGBUS_ADMIN": f"http://127.0.0.1:{self.admin[node].number}",
            "KINGBUS_ADMIN_TOKEN_FILE": str(COMPOSE / "node" / "admin-token"),
        }
        return run(*KINGBUS, *arguments, env=environment, check=False)

    def bootstrap(self) -> None:
        """Bootstrap the cluster with the commands in README.md."""
        for node in NODES:
            wait_until(lambda node=node: self.status(node), 90, f"{node} to answer", interval=0.1)  # type: ignore[misc]
        commands = re.findall(
            r"docker compose exec (\S+) kingbus ((?:init|members) .*)", (COMPOSE / "README.md").read_text()
        )
        assert len(commands) == 2
        for node, command in commands:
            for other in NODES:
                command = command.replace(f"{other}:7401", f"127.0.0.1:{self.raft[other].number}")
            done = self.kingbus(node, *command.split())
            assert done.returncode == 0, done.stderr

    def status(self, node: str) -> Status | None:
        """Return the node's status, or None if it does not respond."""
        done = self.kingbus(node, "status", "-o", "json")
        if done.returncode != 0:
            return None
        now = json.loads(done.stdout)
        return Status(now["node"], now["role"], now["leader"], now["source"]["state"], now["ready"])

    def ready(self, node: str) -> bool:
        status = self.status(node)
        return status is not None and status.ready

    def leader(self) -> str | None:
        """Return the leader according to the first node, or None during an election."""
        status = self.status(NODES[0])
        return None if status is None else status.leader


@pytest.fixture(scope="module")
def running(module_pool: Pool, module_directory) -> Iterator[Running]:
    command = [option.removeprefix("--").partition("=") for option in strings(services()["source"]["command"])]
    source = module_pool.server("mysql-8.4", {name: value for name, _, value in command if name != "server-id"})
    accounts = (COMPOSE / "source" / "accounts.sql").read_text()
    lines = [line for line in accounts.splitlines() if not line.startswith("--")]
    source.sql(*(statement for part in "\n".join(lines).split(";") if (statement := part.strip())))
    raft, serve, admin = ({node: ReservedPort() for node in NODES} for _ in range(3))
    mounted = Path(yaml.safe_load((COMPOSE / "node" / "kingbus.yaml").read_text())["source"]["public_key_file"])
    directory = module_directory("compose")
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("KINGBUS_")}
    with ExitStack() as stack:
        processes = {}
        for node in NODES:
            overrides = {
                "KINGBUS_NODE__DATA_DIR": str(directory / node),
                "KINGBUS_RAFT__LISTEN": f"127.0.0.1:{raft[node].number}",
                "KINGBUS_RAFT__ADVERTISE": f"127.0.0.1:{raft[node].number}",
                "KINGBUS_SERVE__LISTEN": f"127.0.0.1:{serve[node].number}",
                "KINGBUS_SOURCE__ENDPOINTS": f"127.0.0.1:{source.port}",
                "KINGBUS_SOURCE__PUBLIC_KEY_FILE": str(source.data / mounted.relative_to("/var/lib/source")),
                "KINGBUS_ADMIN__LISTEN": f"127.0.0.1:{admin[node].number}",
            }
            environment = inherited | mapping(services()[node]["environment"]) | overrides
            log = stack.enter_context((directory / f"{node}.log").open("wb"))
            processes[node] = subprocess.Popen(
                [sys.executable, "-m", "kingbus_node.cli", "node", "--config", str(COMPOSE / "node" / "kingbus.yaml")],
                env=environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log,
            )  # fmt: skip
            stack.callback(processes[node].wait)
            stack.callback(processes[node].kill)
        running = Running(source, raft, serve, admin, processes)
        running.bootstrap()
        for node in NODES:
            what = f"{node} to be ready"
            wait_until(
                lambda node=node: running.ready(node),  # type: ignore[misc]
                180, what, interval=0.1, found=lambda node=node: (directory / f"{node}.log").read_text(),  # type: ignore[misc]
            )  # fmt: skip
        yield running


def test_three_nodes_agree_on_a_leader_and_read_from_the_source(running: Running) -> None:
    def statuses() -> list[Status]:
        """Poll the nodes in turn. An election in between makes the results inconsistent."""
        return [status for node in NODES if (status := running.status(node)) is not None]

    def agreed() -> bool:
        now = statuses()
        sources = [status.source for status in now if status.role == "leader"]
        return [status.node for status in now] == [*NODES] and (
            len({status.leader for status in now}) == 1 and sources == ["connected"]
        )

    wait_until(agreed, 90, "three nodes to agree on a leader that reads from the source", found=lambda: str(statuses()))


def test_replica_account_replicates_through_leader_loss(running: Running, module_pool: Pool) -> None:
    leader = wait_until(running.leader, 90, "a leader", interval=0.1)
    other = next(node for node in NODES if node != leader)
    (user,) = yaml.safe_load((COMPOSE / "node" / "users.yaml").read_text())
    replica = module_pool.server("mysql-8.4")
    replicate(replica, Upstream(running.ports[other].number, user["user"], user["password"]))
    running.source.sql(
        "CREATE DATABASE shop", "CREATE TABLE shop.t (id INT PRIMARY KEY)", "INSERT INTO shop.t VALUES (1)"
    )
    running.processes[leader].kill()
    running.source.sql("INSERT INTO shop.t VALUES (2)")
    wait_caught_up(running.source, replica, 90)
    assert differences(running.source, replica) == []


def test_admin_api_requires_token(running: Running) -> None:
    alive = next(node for node in NODES if running.processes[node].poll() is None)
    environment = {**os.environ, "KINGBUS_ADMIN": f"http://127.0.0.1:{running.admin[alive].number}"}
    command = [sys.executable, "-m", "kingbus_node.cli", "status"]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 1
    assert "token" in done.stderr


def test_service_names_and_ports_are_consistent() -> None:
    config = yaml.safe_load((COMPOSE / "node" / "kingbus.yaml").read_text())
    advertised = [mapping(services()[node]["environment"])["KINGBUS_RAFT__ADVERTISE"] for node in NODES]
    assert advertised == [f"{node}:7401" for node in NODES]
    assert config["source"]["endpoints"] == ["source:3306"]
    inside = {"3306": config["serve"]["listen"], "8080": config["admin"]["listen"]}
    published = []
    for node in NODES:
        for mapped in strings(services()[node]["ports"]):
            address, outside, port = mapped.split(":")
            assert address == "127.0.0.1"
            assert inside[port].endswith(f":{port}")
            published.append(outside)
    assert len(set(published)) == len(published)


def test_one_service_builds_the_image_and_none_pulls_it() -> None:
    nodes = [services()[node] for node in NODES]
    (build,) = [mapping(node["build"]) for node in nodes if "build" in node]
    assert (COMPOSE / build["context"] / "Dockerfile").is_file()
    assert {(node["image"], node["pull_policy"]) for node in nodes} == {(nodes[0]["image"], "never")}


def test_mounts_exist_and_volumes_are_declared() -> None:
    document = yaml.safe_load((COMPOSE / "compose.yaml").read_text())
    for service in services().values():
        for mount in strings(service["volumes"]):
            name, path = mount.split(":")[:2]
            assert path.startswith("/")
            assert (COMPOSE / name).is_dir() if name.startswith(".") else name in document["volumes"]
    assert all(mapping(services()[node])["read_only"] and services()[node]["cap_drop"] == ["ALL"] for node in NODES)
