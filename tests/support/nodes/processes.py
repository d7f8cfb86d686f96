"""The demo's nodes and clusters, with what only tests and benchmarks need: placement, a token, any size, and faults."""

import json
import os
import signal
import urllib.error
import urllib.request
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from kingbus_node.demo.child import Process
from kingbus_node.demo.nodes import cluster_process, node_process
from kingbus_node.demo.nodes.node_process import Settings, SourceServer, execute

TOKEN = "only for nodes that are not on loopback"
"""The admin token of nodes that need one."""


@dataclass(frozen=True, slots=True)
class Placement:
    """Where a node runs: usually on loopback, or for some tests in its own network namespace.

    :param address: the node's address for its peers
    :param host: the node's address for the caller and for replicas
    :param source: the source's address for the node
    :param command: a prefix for the node's command line
    :param priority: the node's ``raft.priority``
    """

    address: str = "127.0.0.1"
    host: str = "127.0.0.1"
    source: str = "127.0.0.1"
    command: tuple[str, ...] = ()
    priority: int = 0


LOOPBACK = Placement()


class NodeProcess(node_process.NodeProcess):
    """A node at `place`. While ``standalone`` is set, it opens no Raft port and bootstraps a cluster by itself."""

    def __init__(
        self,
        source: SourceServer,
        directory: Path,
        *,
        name: str = "node-1",
        settings: Settings | None = None,
        place: Placement = LOOPBACK,
    ) -> None:
        super().__init__(source, directory, name=name, settings=settings)
        self.place = place
        self.standalone = True
        self.execute = execute
        """Starts the node's process; tests may replace it."""

    @property
    def host(self) -> str:
        return self.place.host

    @property
    def raft_address(self) -> str:
        return f"{self.place.address}:{self.raft_port}"

    @property
    def data(self) -> Path:
        return self.directory / "data"

    def unready_reasons(self) -> str:
        """Return the node's reasons for not being ready, or '' if it is. Raises OSError if it does not respond."""
        try:
            with urllib.request.urlopen(self._build_request("/readyz"), timeout=30):
                return ""
        except urllib.error.HTTPError as error:
            with error:
                return "; ".join(json.load(error)["reasons"])

    def pause(self) -> None:
        """Send SIGSTOP to all of the node's processes, which looks like a hung machine to its peers."""
        os.killpg(self.pid, signal.SIGSTOP)

    def pause_core(self) -> None:
        os.kill(self.pid, signal.SIGSTOP)

    def resume(self) -> None:
        """Send SIGCONT to all of the node's processes."""
        os.killpg(self.pid, signal.SIGCONT)

    def _defaults(self) -> dict[str, dict[str, object]]:
        result = super()._defaults()
        result["raft"] = {"priority": self.place.priority} | ({} if self.standalone else result["raft"])
        result["source"]["endpoints"] = [f"{self.place.source}:{self._source.port}"]
        if self.place is not LOOPBACK:  # both the caller and the peers must reach its admin API
            result["raft"]["insecure"] = True
            result["admin"] = {
                "listen": f"0.0.0.0:{self.admin_port}",
                "advertise": f"http://{self.place.address}:{self.admin_port}",
                "token_file": "token",
            }
        return result

    def _spawn(self, command: list[str], environment: Mapping[str, str]) -> Process:
        self._write_secret("token", TOKEN)
        return self.execute([*self.place.command, *command], environment, self.log)

    def _build_request(self, path: str, method: str = "GET", data: bytes | None = None) -> urllib.request.Request:
        request = super()._build_request(path, method, data)
        request.add_header("Authorization", f"Bearer {TOKEN}")
        return request


class ClusterProcess(cluster_process.ClusterProcess):
    """Nodes node-1, node-2, ... that replicate from ``source``. A single node on loopback is standalone."""

    def __init__(
        self,
        source: SourceServer,
        directory: Path,
        *,
        size: int = 3,
        settings: Settings | None = None,
        places: Sequence[Placement] = (),
    ) -> None:
        """``settings`` apply to all nodes. ``places`` has one item per node; the default is loopback."""
        nodes = [
            NodeProcess(source, directory / (name := f"node-{number}"), name=name, settings=settings, place=place)
            for number, place in enumerate(places or [LOOPBACK] * size, 1)
        ]
        for node in nodes:
            node.standalone = size == 1 and not places
        super().__init__(nodes)

    def followers(self, leader: NodeProcess) -> list[NodeProcess]:
        return [node for node in self.running if node is not leader]

    def _bootstrap(self, timeout: float) -> None:
        if not self.nodes[0].standalone:
            super()._bootstrap(timeout)
