"""A Kingbus node that runs as a child process with its own directory."""

import json
import os
import signal
import subprocess
import sys
import urllib.error
import urllib.request
from collections.abc import Mapping
from pathlib import Path
from typing import Protocol, Self

import yaml

from kingbus_node.api.cluster import Status
from kingbus_node.demo.child import Child, Process
from kingbus_node.demo.ports import ReservedPort
from kingbus_node.demo.servers.instance import REPLICATION_PASSWORD, REPLICATION_USER
from kingbus_node.util.typed_json import decode

Settings = Mapping[str, Mapping[str, object]]
"""Node configuration by section, merged over the defaults key by key."""


class SourceServer(Protocol):
    """The part of a source server that a node's configuration needs."""

    @property
    def port(self) -> int: ...

    @property
    def public_key(self) -> Path | None:
        """The file with the server's RSA public key, if it has one."""


def execute(command: list[str], environment: Mapping[str, str], log: Path) -> Process:
    """Start a command in a session of its own, appending its output to `log`."""
    with log.open("ab") as output:
        return subprocess.Popen(
            command, stdin=subprocess.DEVNULL, stdout=output, stderr=output, env=environment, start_new_session=True
        )


class NodeFailed(Exception):
    """A node failed to start, respond or stop. The message includes the tail of its log."""


class NodeProcess(Child):
    """A node that replicates from ``source``.

    Its ports stay the same across restarts. Replicas log in as ``REPLICATION_USER``, as they would on the source.
    """

    failure = NodeFailed

    def __init__(
        self,
        source: SourceServer,
        directory: Path,
        *,
        name: str = "node-1",
        settings: Settings | None = None,
    ) -> None:
        super().__init__(directory / "node.log")
        self.name = name
        self.directory = directory
        self._reserved = ReservedPort(), ReservedPort(), ReservedPort()
        self.port, self.admin_port, self.raft_port = (port.number for port in self._reserved)
        self._source = source
        self._settings = settings or {}

    def __repr__(self) -> str:
        return f"<{self.name} port={self.port} admin={self.admin_port} {self.directory}>"

    @property
    def host(self) -> str:
        """The address at which the caller and replicas reach the node."""
        return "127.0.0.1"

    @property
    def raft_address(self) -> str:
        """The address at which peers reach the node."""
        return f"{self.host}:{self.raft_port}"

    def configuration(self) -> dict[str, dict[str, object]]:
        """Return the content of the node's configuration file."""
        result = self._defaults()
        for section, values in self._settings.items():
            result[section] = result.get(section, {}) | dict(values)
        return result

    def _defaults(self) -> dict[str, dict[str, object]]:
        result: dict[str, dict[str, object]] = {
            "node": {"name": self.name, "data_dir": "data"},
            "raft": {"listen": self.raft_address},
            "serve": {"listen": f"{self.host}:{self.port}", "users_file": "users.yaml", "server_id": 900_101},
            "source": {
                "endpoints": [f"127.0.0.1:{self._source.port}"],
                "user": REPLICATION_USER,
                "password_file": "password",
                "server_id": 900_100,
                "retry": {"initial": "50ms", "max": "500ms"},
            },
            "storage": {"min_free_bytes": 0},
            "admin": {"listen": f"{self.host}:{self.admin_port}"},
        }
        if self._source.public_key is not None:
            result["source"]["public_key_file"] = str(self._source.public_key)
        return result

    def start(self, timeout: float = 90.0, *, ready: bool = True) -> Self:
        """Start the node and wait until it serves committed data, or with ``ready=False`` until it responds."""
        self.launch()
        return self._await_start(self.is_ready if ready else self.is_alive, timeout)

    def launch(self) -> None:
        """Start the node without waiting. Does nothing if it is already running."""
        if self.running:
            return
        self.directory.mkdir(parents=True, exist_ok=True)
        config = self.directory / "kingbus.yaml"
        config.write_text(yaml.safe_dump(self.configuration(), sort_keys=False))
        self._write_secret("password", REPLICATION_PASSWORD)
        user = {"user": REPLICATION_USER, "password_file": "password", "privileges": ["ALL"]}
        self._write_secret("users.yaml", yaml.safe_dump([user]))
        environment = {name: value for name, value in os.environ.items() if not name.startswith("KINGBUS_")}
        command = [sys.executable, "-m", "kingbus_node.cli", "node", "--config", str(config)]
        self._process = self._spawn(command, environment)

    def _write_secret(self, name: str, content: str) -> None:
        path = self.directory / name
        path.touch(mode=0o600)
        path.write_text(content)

    def _spawn(self, command: list[str], environment: Mapping[str, str]) -> Process:
        return execute(command, environment, self.log)

    def is_alive(self) -> bool:
        """Return whether the admin API responds. Raises ``NodeFailed`` if the process has exited unexpectedly."""
        self.check()
        return self.http_status("/livez") is not None

    def is_ready(self) -> bool:
        """Return whether the node serves committed data. Raises ``NodeFailed`` if it has exited unexpectedly."""
        self.check()
        return self.http_status("/readyz") == 200

    def http_status(self, path: str) -> int | None:
        """Return the HTTP status of ``GET path``, or None if the node does not respond within 5 s."""
        try:
            with urllib.request.urlopen(self._build_request(path), timeout=5) as response:
                return int(response.status)
        except urllib.error.HTTPError as error:
            error.close()
            return error.code
        except OSError:
            return None

    def status(self, *, local: bool = False) -> dict[str, object]:
        """Return ``GET /v1/status``; with ``local``, without querying peers. Raises OSError without a response."""
        query = "?local=true" if local else ""
        with urllib.request.urlopen(self._build_request(f"/v1/status{query}"), timeout=10) as response:
            value: object = json.load(response)
        if not isinstance(value, dict):
            raise NodeFailed(f"{self!r}: /v1/status is not an object")
        return value

    def command(self, method: str, path: str, body: Mapping[str, object] | None = None) -> None:
        """Send a command to the admin API. Raises OSError if the node rejects it or does not respond."""
        data = None if body is None else json.dumps(body).encode()
        urllib.request.urlopen(self._build_request(path, method, data), timeout=60).close()

    def request(self, method: str, path: str, body: Mapping[str, object] | None = None) -> tuple[int, object]:
        """Send a request and return the response's status and body, or ``(0, None)`` if there is no response."""
        data = None if body is None else json.dumps(body).encode()
        try:
            with urllib.request.urlopen(self._build_request(path, method, data), timeout=200) as response:
                text, status = response.read(), int(response.status)
        except urllib.error.HTTPError as error:
            with error:
                text, status = error.read(), error.code
        except OSError:
            return 0, None
        return status, json.loads(text) if text else None

    def _build_request(self, path: str, method: str = "GET", data: bytes | None = None) -> urllib.request.Request:
        headers = {"Content-Type": "application/json"}
        url = f"http://{self.host}:{self.admin_port}{path}"
        return urllib.request.Request(url, data=data, headers=headers, method=method)

    def local_status(self) -> Status:
        """Return the node's own view of the cluster. Raises OSError if the node does not respond."""
        status: Status = decode(Status, self.status(local=True), new_names=True)
        return status

    def executed_gtids(self) -> str:
        """Return the node's executed GTID set on one line. Raises OSError if the node does not respond."""
        return self.local_status().gtid.executed.replace("\n", "")

    def stop(self, timeout: float = 60.0, signum: signal.Signals = signal.SIGTERM) -> None:
        """Stop the node with `signum`. Raises ``NodeFailed`` unless it exits with code 0 within `timeout`."""
        if code := self._end(timeout, signum):
            raise self._failed(f"exited with code {code}")
