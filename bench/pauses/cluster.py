"""Kingbus as a new user sets it up: `source prepare`, `setup`, `replicas add`, and the generated HAProxy file.

The region has a network namespace of its own, so the nodes and HAProxy keep their default ports.
"""

import json
import os
import re
import signal
import ssl
import subprocess
import sys
import urllib.request
from contextlib import ExitStack, suppress
from datetime import datetime
from pathlib import Path
from typing import Final

import yaml
from bench.live.errors import BenchmarkError
from bench.pauses.clients import await_commit, create_schema
from bench.pauses.rows import KingbusSettings, Row
from bench.pauses.servers import start_servers
from bench.pauses.site import Site
from support.tools import haproxy

from kingbus_node.dbserver.cascades import INIT_REPLICA
from kingbus_node.dbserver.dialect import Dialect
from kingbus_node.dbserver.facts.variables import Variables
from kingbus_node.dbserver.parallel_apply import default_settings
from kingbus_node.demo.servers.instance import Server, text
from kingbus_node.demo.servers.managed import FailoverTopology
from kingbus_node.demo.servers.releases import ServerBinaries
from kingbus_node.demo.waiting import wait_until

_HOSTS: Final = ("127.0.0.2", "127.0.0.3", "127.0.0.4")
_ADMIN_PORT: Final = 8080
_RAFT_PORT: Final = 7401
_APPLICATION_PORT: Final = 3306
_KINGBUS: Final = Path(sys.executable).with_name("kingbus")
_TIMEOUT: Final = 180.0

_WORK_LEFT: Final = 3
"""The exit code with which `prepare` asks for lines in my.cnf."""
_OPTION_LINES: Final = re.compile(r"^Add these lines to the end of my.cnf on (\S+),.*\n((?: {4}.*\n)+)", re.MULTILINE)
_LOG_LINE: Final = re.compile(r"^(\d{4}-\S+Z) \w+ +(.*)$", re.MULTILINE)

_address = FailoverTopology.name


class KingbusSite(Site):
    """A source, a candidate, three nodes and HAProxy."""

    def __init__(self, binaries: ServerBinaries, directory: Path, stack: ExitStack) -> None:
        self._directory = directory
        self._stack = stack
        self._files = directory / "cluster"
        self._nodes: dict[str, subprocess.Popen[bytes]] = {}  # the running ones, by host
        self._doomed = ""  # the host of the leader that is lost with the source
        self._environment = {name: value for name, value in os.environ.items() if not name.startswith("KINGBUS_")}
        self._environment |= {"HOME": str(directory), "PATH": f"{binaries.dump.parent}:{os.environ['PATH']}"}
        (directory / ".my.cnf").write_text("[client]\nuser = root\n")
        self._stock_servers = self.servers = start_servers(binaries, directory, 2, stack)
        source, candidate = self.servers
        create_schema(source)
        self._prepare()
        self._run("setup", *_HOSTS)
        self._prepared_failover = self._read_configuration(_HOSTS[0])["source"]["failover"]
        self._start_nodes()
        self._run("replicas", "add", _address(candidate), "--from", _address(source), "--method", "dump")
        self._start_haproxy(stack)

    def source(self) -> Server:
        name = self._request("/v1/source/primary")["server"]
        return next(server for server in self.servers if _address(server) == name)

    def application_ports(self) -> list[int]:
        return [_APPLICATION_PORT]

    def configure(self, row: Row) -> None:
        assert isinstance(row.settings, KingbusSettings)
        merged = {**self._prepared_failover, **row.settings.failover}
        failover = {name: value for name, value in merged.items() if value is not None}
        for host in _HOSTS:
            configuration = self._read_configuration(host)
            if configuration["source"]["failover"] != failover:
                configuration["source"]["failover"] = failover
                (self._files / host / "kingbus.yaml").write_text(yaml.safe_dump(configuration))
                self._request("/v1/config/reload", host=host, method="POST")
        if row.settings.default_appliers:
            for server in self.servers:
                _restore_default_appliers(server, is_replica=server is not self.source())

    def wait_ready(self) -> None:
        def is_ready() -> bool:
            primary = self._request("/v1/source/primary")
            return primary["open"] and primary["protected"]["state"] == "protected" and not primary["promotion"]

        wait_until(is_ready, _TIMEOUT, "the source to be protected", found=lambda: self._run("status", check=False))
        await_commit([_APPLICATION_PORT])

    def bring_back(self, failed: Server) -> None:
        failed.start()  # a new cluster rewinds it, and so it becomes the candidate of the next run
        for host in set(_HOSTS) - self._nodes.keys():
            self._start_node(host)
            wait_until(self._is_healthy, _TIMEOUT, "the lost site to be back", found=self._log_of(host).read_text)
        self.wait_ready()

    def leader_groups(self) -> list[int]:
        self._doomed = self._request("/v1/status")["leader"]
        return [self._nodes[self._doomed].pid]

    def kill_leader(self) -> None:
        _kill_with_workers(self._nodes.pop(self._doomed))

    def estimate(self) -> float | None:
        return self._request("/v1/status")["protected"].get("failover_seconds")

    def events(self) -> list[tuple[float, str]]:
        leader = self._request("/v1/status")["leader"]
        lines = _LOG_LINE.findall(self._log_of(leader).read_text())
        return [(datetime.fromisoformat(moment).timestamp(), message) for moment, message in lines]

    def _prepare(self) -> None:
        source, candidate = map(_address, self.servers)
        command = ("source", "prepare", source, "--candidate", candidate, "--failover", "automatic")
        done = self._run(*command, check=False)
        if done.returncode == _WORK_LEFT:
            lines = dict(_OPTION_LINES.findall(done.stdout))
            for server in self._stock_servers:
                server.configure(line.strip() for line in lines.get(_address(server), "").splitlines())
                server.stop()
                server.start()
        if done.returncode:
            self._run(*command)

    def _is_healthy(self) -> bool:
        return self._run("status", "--check", check=False).returncode == 0

    def _start_node(self, host: str) -> None:
        home = self._files / host
        with self._log_of(host).open("ab") as log:
            node = subprocess.Popen(
                [_KINGBUS, "node", "--config", home / "kingbus.yaml"],
                env={**self._environment, "KINGBUS_NODE__DATA_DIR": str(home / "data")},
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        self._stack.callback(_kill_with_workers, node)
        self._nodes[host] = node

    def _start_nodes(self) -> None:
        for host in _HOSTS:
            self._start_node(host)
        for log_file in map(self._log_of, _HOSTS):
            _await_listening(log_file)
        self._run("init", "--voters", str(len(_HOSTS)))
        self._run("members", "add", *(f"{host}:{_RAFT_PORT}" for host in _HOSTS[1:]))
        wait_until(lambda: self._request("/v1/source/primary")["open"], _TIMEOUT, "the source to take writes")

    def _start_haproxy(self, stack: ExitStack) -> None:
        generated = (self._files / "haproxy.cfg").read_text()
        installed = self._directory / "haproxy.cfg"
        installed.write_text(generated.replace("/etc/haproxy/kingbus.crt", str(self._files / "certs/ca.crt")))
        # Without a limit, HAProxy would size its tables for all the file descriptors that root may have.
        stack.enter_context(haproxy.running(installed, "-n", "500"))

    def _run(self, *arguments: str, check: bool = True) -> subprocess.CompletedProcess[str]:
        """Run `kingbus` as in the user's shell, which has read cluster/env once that exists."""
        shell = ["bash", "-c", '[ ! -f cluster/env ] || . cluster/env; exec "$@"', "bash"]
        done = subprocess.run(
            [*shell, _KINGBUS, *arguments],
            cwd=self._directory,
            env=self._environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=_TIMEOUT,
            check=False,
        )
        if check and done.returncode:
            raise BenchmarkError(f"`kingbus {' '.join(arguments)}` exited with code {done.returncode}:\n{done.stdout}")
        return done

    def _request(self, path: str, *, host: str = "", method: str = "GET") -> dict:
        """Call the admin API. Unlike a command, that takes no processor time from the measurement."""
        host = host or next(iter(self._nodes))
        headers = {
            "Authorization": f"Bearer {(self._files / 'token').read_text().strip()}",
            "Content-Type": "application/json",
        }
        request = urllib.request.Request(f"https://{host}:{_ADMIN_PORT}{path}", headers=headers, method=method)
        tls = urllib.request.HTTPSHandler(context=ssl.create_default_context(cafile=self._files / "certs/ca.crt"))
        with urllib.request.build_opener(urllib.request.ProxyHandler({}), tls).open(request, timeout=30) as response:
            return json.load(response)

    def _read_configuration(self, host: str) -> dict:
        return yaml.safe_load((self._files / host / "kingbus.yaml").read_text())

    def _log_of(self, host: str) -> Path:
        return self._directory / f"node-{host}.log"


def _await_listening(log: Path) -> None:
    wait_until(lambda: "admin API is listening" in log.read_text(), _TIMEOUT, "a node to start", found=log.read_text)


def _kill_with_workers(node: subprocess.Popen[bytes]) -> None:
    if node.returncode is not None:  # its id may be another process's by now
        return
    with suppress(ProcessLookupError):
        os.killpg(node.pid, signal.SIGKILL)
    node.wait()


def _restore_default_appliers(server: Server, *, is_replica: bool) -> None:
    variables = Variables({text(name): text(value) for name, value in server.sql("SHOW GLOBAL VARIABLES")})
    defaults = default_settings(Dialect(server.flavor, server.binaries.version), variables)
    defaults.pop(INIT_REPLICA, None)  # it has no effect on the rate
    changes = [f"SET GLOBAL {name} = {value}" for name, value in defaults.items() if variables[name] != value]
    if changes and is_replica:
        server.sql("STOP REPLICA", *changes, "START REPLICA")
    elif changes:
        server.sql(*changes)
