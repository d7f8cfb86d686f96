"""``kingbus demo``: a real source, three Kingbus nodes and a real replica on this machine, under a write load.

1. The source and the cluster start, the workload begins, and all nodes store its binlog.
2. Under load, a replica connects to a local port that forwards to the current leader, and catches up.
3. Halfway through, the leader is killed with SIGKILL. Another node is elected, and the replica continues from it
   without intervention. The killed node restarts and catches up.
4. Finally, all tables of source and replica are compared, and each node's GTID set is compared with the source's.

All files are in a temporary directory. All processes are stopped, however the demo ends.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path

from rich.text import Text

from kingbus_node.demo.nodes.cluster_process import state_of, three_nodes
from kingbus_node.demo.nodes.forwarder import Forwarder
from kingbus_node.demo.nodes.node_process import NodeProcess
from kingbus_node.demo.scenario import Scenario
from kingbus_node.demo.servers.compare import differences, table_sums
from kingbus_node.demo.servers.instance import Server
from kingbus_node.demo.servers.releases import ServerBinaries
from kingbus_node.demo.servers.replication import (
    ReplicationBroken,
    Upstream,
    executed_gtids,
    replicate,
    status,
    wait_caught_up,
)
from kingbus_node.demo.view import Host, Snapshot, View
from kingbus_node.demo.waiting import Timeout, wait_until
from kingbus_node.demo.workload.writer import Workload

_REFRESH_SECONDS = 0.25
_START_SECONDS = 90.0


class LeaderLossDemo(Scenario):
    """The loss of the Kingbus leader under a write load."""

    if_equal = "The replica has the same data as the source."

    def _start(self, binaries: ServerBinaries, directory: Path, cleanup: ExitStack) -> None:
        self._source = Server(binaries, directory / "source", server_id=1)
        self._replica = Server(binaries, directory / "replica", server_id=2)
        self._cluster = three_nodes(self._source, directory)
        self._workload = Workload(self._source)
        self._replicating = False
        name = f"{binaries.release.flavor.value} {binaries.version}"
        self._view = View(self._console, f"{name} → Kingbus → {name}")
        with self._console.status("starting the servers (a minute or two on a busy machine)"):
            for name, server in (("source", self._source), ("replica", self._replica)):
                self._report(f"starting the {name}")
                cleanup.enter_context(server)
            self._workload.prepare()
            self._report(f"starting {len(self._cluster.nodes)} Kingbus nodes")
            cleanup.enter_context(self._cluster)
        self._forwarder = Forwarder(self._leader_address)
        cleanup.callback(self._forwarder.close)
        cleanup.callback(self._workload.stop)

    def _play(self) -> list[str]:
        view, cluster, forwarder = self._view, self._cluster, self._forwarder
        nodes = ", ".join(f"{node.name} {node.port}" for node in cluster.nodes)
        view.event(
            f"ports: source {self._source.port}, {nodes}, replica {self._replica.port}; "
            f"{forwarder.port} forwards to the leader"
        )
        pages = ", ".join(f"http://127.0.0.1:{node.admin_port}" for node in cluster.nodes)
        view.event(f"status pages (while the demo runs): {pages}")
        view.event(f"{cluster.wait_leader().name} is the leader")
        self._workload.start()
        with view.live():
            self._watch(until=self._seconds * 0.25)
            replicate(self._replica, Upstream(forwarder.port))
            self._replicating = True
            view.event("the replica is now replicating from the Kingbus leader")
            self._watch(until=self._seconds * 0.5)
            killed = self._kill_leader()
            self._watch(until=self._seconds * 0.65)
            killed.launch()
            self._watch(until=self._seconds * 0.65 + _START_SECONDS, stop_when=killed.is_ready)
            killed.start(_START_SECONDS)  # raises if it is still not ready
            view.event(f"{killed.name} has restarted and caught up", "bold green")
            self._watch(until=max(self._seconds, self._workload.elapsed + self._seconds * 0.1))
        self._workload.stop()
        return self._compare()

    def _report(self, text: str, style: str = "dim") -> None:
        """Print without the time, because the view's events have their own clock."""
        self._console.print(Text(text, style=style), soft_wrap=True)

    def _leader_address(self) -> tuple[str, int] | None:
        leader = self._cluster.leader()
        return None if leader is None else (leader.host, leader.port)

    def _kill_leader(self) -> NodeProcess:
        """Kill the leader, and report how long the election took and when the replica received new data."""
        leader = self._cluster.wait_leader()
        before = self._replicated_timestamp() or 0.0
        leader.kill()
        started, killed_at = time.monotonic(), time.time()
        self._view.event(f"killed {leader.name}, the leader (SIGKILL)", "bold red")
        new = self._cluster.wait_leader(other_than=leader)
        elected = time.monotonic() - started

        def has_new_data() -> bool:
            pulse = self._replicated_timestamp() or 0.0
            return pulse > max(before, killed_at)

        wait_until(has_new_data, _START_SECONDS, "the replica to receive a new transaction", interval=0.02)
        self._view.event(
            f"{new.name} became the leader after {elected:.1f} s; the replica received its next transaction after "
            f"{time.monotonic() - started:.1f} s",
            "bold green",
        )
        return leader

    def _watch(self, *, until: float, stop_when: Callable[[], bool] = lambda: False) -> None:
        """Refresh the view until the workload has run for ``until`` seconds, or ``stop_when`` returns True."""
        while (elapsed := self._workload.elapsed) < until and not stop_when():
            self._workload.check()
            self._cluster.check()
            self._view.show(self._snapshot(elapsed))
            time.sleep(_REFRESH_SECONDS)

    def _snapshot(self, elapsed: float) -> Snapshot:
        lag = None
        replica = Host("replica", self._replica.port, "", "")
        if self._replicating:
            current = status(self._replica)
            if current is not None and current.broken:
                raise ReplicationBroken(f"{self._replica!r}: {current.broken}")
            replica = Host(
                "replica", self._replica.port, "", current.gtids.replace("\n", "") if current is not None else None
            )
            pulse = self._replicated_timestamp()
            lag = None if not pulse else time.time() - pulse
        nodes = [
            Host(node.name, node.port, "", None)
            if (state := state_of(node)) is None
            else Host(node.name, node.port, state.role, state.gtid.executed.replace("\n", ""))
            for node in self._cluster.nodes
        ]
        return Snapshot(
            elapsed=elapsed,
            seconds=self._seconds,
            rows=self._workload.rows,
            rows_per_second=self._workload.rows / max(elapsed, 0.1),
            transactions=self._workload.transactions,
            source=Host("source", self._source.port, "", executed_gtids(self._source)),
            nodes=nodes,
            replica=replica,
            lag=lag,
        )

    def _replicated_timestamp(self) -> float | None:
        """Return the newest time that the workload wrote on the source and that has reached the replica, or None."""
        if not self._replica.value("SELECT COUNT(*) FROM information_schema.tables WHERE table_schema = 'shop'"):
            return None
        value = self._replica.value("SELECT MAX(at) FROM shop.pulse")
        return float(value) if isinstance(value, float | int) else None

    def _compare(self) -> list[str]:
        load = self._workload
        self._view.event(
            f"wrote {load.rows} rows in {load.transactions} transactions; waiting for the replica to catch up"
        )
        wait_caught_up(self._source, self._replica)
        found = differences(self._source, self._replica)
        sums = table_sums(self._replica)
        rows = sum(table.rows for table in sums.values())
        self._view.event(f"compared {len(sums)} tables ({rows} rows) on source and replica by checksum")
        wanted = executed_gtids(self._source)
        self._view.event(f"GTIDs on source: {wanted}")
        for node in self._cluster.nodes:
            actual = self._wait_for_gtids(node, wanted)
            self._view.event(f"GTIDs on {node.name}: {actual}")
            if wanted != actual:
                found.append(f"{node.name} has {actual or 'no GTIDs'}, but the source has executed {wanted}")
        self._cluster.stop()
        self._view.event("all nodes shut down cleanly")
        return found

    def _wait_for_gtids(self, node: NodeProcess, wanted: str) -> str:
        """Return a node's GTID set once it equals `wanted`, or after a timeout."""
        with suppress(Timeout):
            wait_until(lambda: node.executed_gtids() == wanted, _START_SECONDS, f"{node.name} to catch up")
        return node.executed_gtids()
