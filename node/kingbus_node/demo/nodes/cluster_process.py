"""A Kingbus cluster on this machine, with one process per node."""

from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Self

from kingbus_node.api.cluster import Status
from kingbus_node.demo.nodes.node_process import NodeProcess, Settings, SourceServer
from kingbus_node.demo.waiting import wait_until


class ClusterProcess:
    """The nodes of one cluster. As a context manager, it starts and kills them."""

    def __init__(self, nodes: Sequence[NodeProcess]) -> None:
        self.nodes = list(nodes)

    def __repr__(self) -> str:
        return f"<cluster of {len(self.nodes)}: {', '.join(map(repr, self.nodes))}>"

    @property
    def running(self) -> list[NodeProcess]:
        return [node for node in self.nodes if node.running]

    def start(self, timeout: float = 90.0, *, ready: bool = True) -> Self:
        """Start all nodes and wait until they are ready, or with ``ready=False`` until there is a leader."""
        for node in self.nodes:
            node.launch()
        try:
            first = self.nodes[0]
            wait_until(first.is_alive, timeout, f"{first!r} to respond", found=first.log_tail)
            self._bootstrap(timeout)
            if ready:
                self.wait_ready(timeout)
            else:
                self.wait_leader(timeout)
        except Exception:
            self.kill()
            raise
        return self

    def _bootstrap(self, timeout: float) -> None:
        """Create the cluster, unless it exists, as an administrator would: on the first node, which adds the others."""
        first, *others = self.nodes
        if first.local_status().cluster_id:
            return
        first.command("POST", "/v1/init", {"voters": len(self.nodes)})
        self.wait_leader(timeout)
        for node in others:
            wait_until(node.is_alive, timeout, f"{node!r} to respond", found=node.log_tail)
            first.command("POST", "/v1/members", {"address": node.raft_address})

    def wait_ready(self, timeout: float = 90.0) -> None:
        """Wait until every running node serves committed data."""
        for node in self.running:
            wait_until(node.is_ready, timeout, f"{node!r} to be ready", found=node.log_tail)

    def leader(self, among: Sequence[NodeProcess] | None = None) -> NodeProcess | None:
        """Return the node that claims to be leader in the highest term, or None."""
        states = {node: state_of(node) for node in (self.nodes if among is None else among)}
        terms = {node: state.term for node, state in states.items() if state is not None and state.role == "leader"}
        return max(terms, key=lambda node: terms[node], default=None)

    def wait_leader(
        self,
        timeout: float = 60.0,
        *,
        among: Sequence[NodeProcess] | None = None,
        other_than: NodeProcess | None = None,
    ) -> NodeProcess:
        """Wait for a leader. ``among`` limits which nodes are polled, because a hung node is slow to time out."""
        polled = [node for node in (self.nodes if among is None else among) if node is not other_than]
        what = f"one of {', '.join(node.name for node in polled)} to become leader"
        return wait_until(
            lambda: self.leader(polled), timeout, what, found=lambda: "\n".join(node.log_tail() for node in polled)
        )

    def check(self) -> None:
        """Raise ``NodeFailed`` if a node has exited unexpectedly."""
        for node in self.nodes:
            node.check()

    def stop(self) -> None:
        """Stop all nodes with SIGTERM, followers first. Raises ``NodeFailed`` unless each exits with code 0."""
        leader = self.leader()
        for node in sorted(self.running, key=lambda node: node is leader):
            node.stop()

    def kill(self) -> None:
        """Kill all nodes with SIGKILL."""
        with ExitStack() as stack:
            for node in self.nodes:
                stack.callback(node.kill)

    def __enter__(self) -> Self:
        return self.start()

    def __exit__(self, *_: object) -> None:
        self.kill()


def three_nodes(source: SourceServer, directory: Path, settings: Settings | None = None) -> ClusterProcess:
    """Return a cluster of node-1, node-2 and node-3 that will replicate from `source`. It is not started yet."""
    names = [f"node-{number}" for number in (1, 2, 3)]
    return ClusterProcess([NodeProcess(source, directory / name, name=name, settings=settings) for name in names])


def state_of(node: NodeProcess) -> Status | None:
    """Return a node's local status, or None if it does not respond."""
    if not node.running:
        return None
    try:
        return node.local_status()
    except OSError:
        return None
