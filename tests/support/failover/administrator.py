"""A DBA who has the cluster's directory, runs commands as Kingbus prints them, and follows the advice of status."""

import os
import re
import shlex
import time
from collections.abc import Sequence
from contextlib import nullcontext
from functools import partial
from pathlib import Path
from subprocess import CompletedProcess
from typing import NamedTuple

import yaml

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.instance import REPLICATION_PASSWORD, REPLICATION_USER, Server
from kingbus_node.demo.waiting import wait_until
from kingbus_node.jobs.cluster_files.files import write_private
from support.commands import run
from support.failover.testbed import FailoverEnv, supervised
from support.forking.client import KINGBUS
from support.nodes.processes import ClusterProcess

_NOT_FOLLOWED = re.compile(
    r"^(status|source (primary|show))|\blist\b"  # these only show something
    r"|^source errant (fetch|apply)"  # the ledger checks that no successful commit was undone
    r"|--accept-|--discard-|--force"  # these give up data
    r"|\b[A-Z]{2,}\b|^(source rejoin|replicas (add|verify)|candidates add)( --|$)"  # these lack an argument
)
_READING_TIME = 2.0
"""Seconds for which status must give the same advice. A person does not act on a state that passes at once."""
_TIMEOUT = 90.0
"""Seconds for which status may be unhealthy without naming a command."""
_MAX_COMMANDS = 12


def start_from_directory(pool, directory: Path, source, size: int, settings) -> ClusterProcess:
    """Start nodes that all read the configuration in `directory`, so that commands can change it without SSH."""
    cluster = ClusterProcess(source, pool.directory / "nodes", size=size, settings=settings)
    files = {
        "kingbus.yaml": yaml.safe_dump(cluster.nodes[0].configuration()),
        "users.yaml": yaml.safe_dump([{"user": REPLICATION_USER, "password_file": "repl.password"}]),
        "password": REPLICATION_PASSWORD,
        "repl.password": REPLICATION_PASSWORD,
    }
    for name, content in files.items():
        write_private(directory / name, content.encode())

    def execute(node, start, command, environment, log):
        own = {"KINGBUS_NODE__NAME": node.name, "KINGBUS_NODE__DATA_DIR": str(node.data)}
        for section in ("raft", "serve", "admin"):
            own[f"KINGBUS_{section.upper()}__LISTEN"] = node.configuration()[section]["listen"]
        return start([*command[:-1], str(directory / "kingbus.yaml")], {**environment, **own}, log)

    for node in cluster.nodes:
        pool.own(node)
        node.execute = partial(execute, node, node.execute)
    return cluster.start()


def advised_commands(text: str) -> list[str]:
    """Return the complete commands in backticks that repair something and give up no data, without `kingbus`."""
    commands = (" ".join(found.split()) for found in re.findall(r"`kingbus\s([^`]+)`", text))
    return [command for command in dict.fromkeys(commands) if not _NOT_FOLLOWED.search(command)]


class Verdict(NamedTuple):
    """What status says."""

    is_healthy: bool
    is_protected: bool
    text: str


class Administrator:
    """Works on a test bed whose nodes were started by `start_from_directory`. `diary` has all that was seen and run."""

    def __init__(self, testbed: FailoverEnv) -> None:
        self._testbed, self._last_text = testbed, ""
        self.diary: list[str] = []
        self.unfinished: list[str] = []
        """The commands that a fault has interrupted."""
        write_private(testbed.dba.directory / ".my.cnf", b"[client]\nuser = root\n")

    def note(self, text: str) -> None:
        self.diary.append(f"{time.strftime('%H:%M:%S')} {text}")

    def _read_status(self) -> dict:
        def ask():
            responses = (node.request("GET", "/v1/status") for node in self._testbed.cluster.running)
            return next((body for code, body in responses if code == 200), None)

        return wait_until(ask, 60, "a node to give its status")

    def is_trusted(self, server: Server) -> bool:
        """Return whether Kingbus would promote a candidate, or sends readers to it."""
        name = self._testbed.name(server)
        if any(one["server"] == name and one["able"] for one in self._testbed.view().get("candidates", ())):
            return True
        return any(one["server"] == name and one["takes_reads"] for one in self._read_status()["servers"])

    def status(self) -> Verdict:
        status = self._read_status()
        health, protection = status["verdict"], status["protected"] or {}
        if (text := re.sub(r"\d+ s\b", "", health["text"])) != self._last_text:
            self._last_text = text
            self.note(f"status: {health['text']}")
        return Verdict(health["state"] == "healthy", protection.get("state") == "protected", health["text"])

    def run(self, command: str) -> CompletedProcess:
        """Run ``kingbus COMMAND``, which may fail."""
        testbed, home = self._testbed, self._testbed.dba.directory
        environment = {name: value for name, value in os.environ.items() if not name.startswith("KINGBUS_ADMIN")} | {
            "HOME": str(home),
            "TMPDIR": str(home),
            "PATH": os.pathsep.join([str(testbed.servers[-1].binaries.dump.parent), *os.get_exec_path()]),
            "KINGBUS_ADMIN": ",".join(f"http://{node.host}:{node.admin_port}" for node in testbed.cluster.nodes),
            "KINGBUS_CLUSTER_DIR": str(testbed.directory),
        }
        self.note(f"$ kingbus {command}")
        done = run(*KINGBUS, *shlex.split(command), check=False, cwd=home, env=environment, timeout=400)
        self.note(f"`{command}` exited with {done.returncode}:\n{done.stderr}{done.stdout}".rstrip())
        assert "Traceback (most recent" not in done.stderr, f"`kingbus {command}` has crashed"
        return done

    def finish_commands(self) -> None:
        """Repeat the `unfinished` commands, which must succeed on a healthy cluster."""
        while self.unfinished:
            done = self.run(command := self.unfinished.pop())
            assert done.returncode == 0, f"`kingbus {command}` fails on a healthy cluster: {done.stderr}"

    def follow_advice(self) -> list[str]:
        """Run the commands that status and their refusals name, until the cluster is healthy. Return those."""
        followed: list[str] = []
        while advice := self._await_advice():
            chain: list[str] = []
            while advice:
                assert len(followed) < _MAX_COMMANDS, f"the advice leads to no healthy cluster: {self.status().text}"
                chain.append(command := min(advice, key=followed.count))
                followed.append(command)
                advice = [one for one in self._follow(command) if one not in chain]
        return followed

    def _follow(self, command: str) -> Sequence[str]:
        """Run a command, answering its question and naming a donor if it asks for one. Return its own advice."""
        if copies := re.search("--rebuild|--replace", command):
            command += " --yes"
        testbed = self._testbed
        server = next((one for one in testbed.servers if testbed.name(one) in command.split()[:3]), None)
        with supervised(server) if copies else nullcontext():
            done = self.run(command)
            if (
                copies
                and done.returncode
                and "--from" in done.stderr
                and "--from" not in command
                and (source := testbed.source())
            ):
                done = self.run(f"{command} --from {testbed.name(source)} --method dump")
        if copies and "has not restarted" in done.stderr:  # after a clone, on a busy machine
            server.start()
            done = self.run(command)
        if re.search("--upgrade=FORCE|use a server that is not older", output := done.stderr + done.stdout):
            self._upgrade(server)
        return advised_commands(output) if done.returncode else ()

    def _upgrade(self, server: Server) -> None:
        """Restart a server with the newest release of the test bed, and with that release's system tables."""
        self.note(f"upgrade {self._testbed.name(server)}")
        server.stop()
        server.binaries = self._testbed.servers[-1].binaries
        if server.flavor is Flavor.MYSQL:
            server.options["upgrade"] = "FORCE"
        server.start(timeout=400)
        server.options.pop("upgrade", None)

    def _await_advice(self) -> list[str]:
        """Return the commands that status keeps naming, or none once it is healthy and protected."""
        advice, since = [], time.monotonic()

        def is_decided() -> bool:
            nonlocal advice, since
            verdict = self.status()
            if (current := advised_commands(verdict.text)) != advice:
                advice, since = current, time.monotonic()
            if advice:
                return time.monotonic() - since > _READING_TIME
            return verdict.is_healthy and verdict.is_protected

        what = "status to be healthy or to name a command"
        wait_until(is_decided, _TIMEOUT, what, interval=0.5, found=lambda: self.status().text)
        return advice
