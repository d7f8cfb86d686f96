"""``kingbus demo``: a real source, three Kingbus nodes and a real replica on this machine, under a write load.

1. The source and the cluster start. A replica connects to a local port that forwards to the current leader.
2. The workload begins. It writes more slowly whenever the replica falls behind, since all share one machine.
3. Once the replica is current under that load, the leader is killed with SIGKILL. Another node is elected, and the
   replica continues from it without intervention. The killed node restarts and catches up.
4. Finally, all tables of source and replica are compared, and each node's GTID set is compared with the source's.

All files are in a temporary directory. All processes are stopped, however the demo ends.
"""

import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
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
from kingbus_node.demo.workload.writer import CURRENT_SECONDS, Workload

_REFRESH_SECONDS = 0.25
_START_SECONDS = 90.0
_SHARE_BEFORE_KILL = 0.4


class LeaderLossDemo(Scenario):
    """The loss of the Kingbus leader under a write load."""

    if_equal = "The replica has the same data as the source."

    def _start(self, binaries: ServerBinaries, directory: Path, cleanup: ExitStack) -> None:
        self._source = Server(binaries, directory / "source", server_id=1)
        self._replica = Server(binaries, directory / "replica", server_id=2)
        self._cluster = three_nodes(self._source, directory)
        self._workload = Workload(self._source)
        name = f"{binaries.release.flavor.value} {binaries.version}"
        self._view = View(self._console, f"{name} → Kingbus → {name}")
        for part in (self._source, self._replica, self._cluster):
            cleanup.callback(part.kill)
        with self._console.status("starting the servers"), ThreadPoolExecutor(max_workers=1) as background:
            self._report("starting the source and the replica (the first run also initialises their data)")
            replica_started = background.submit(self._replica.start)
            self._source.start()
            self._workload.prepare()
            self._report(f"starting {len(self._cluster.nodes)} Kingbus nodes")
            self._cluster.start()
            replica_started.result()
        self._replica_connection = cleanup.enter_context(closing(self._replica.connect()))
        self._forwarder = Forwarder(self._leader_address)
        cleanup.callback(self._forwarder.close)
        cleanup.callback(self._workload.stop)

    def _play(self) -> list[str]:
        view = self._view
        cluster = self._cluster
        forwarder = self._forwarder
        nodes = ", ".join(f"{node.name} {node.port}" for node in cluster.nodes)
        view.event(
            f"ports: source {self._source.port}, {nodes}, replica {self._replica.port}; "
            f"{forwarder.port} forwards to the leader"
        )
        pages = ", ".join(f"http://127.0.0.1:{node.admin_port}" for node in cluster.nodes)
        view.event(f"status pages (`--seconds 600` leaves time to look): {pages}")
        view.event(f"{cluster.wait_leader().name} is the leader")
        replicate(self._replica, Upstream(forwarder.port))
        wait_caught_up(self._source, self._replica)
        view.event("the replica is now replicating from the Kingbus leader")
        self._workload.start()
        with view.live():
            self._watch(until=self._seconds * _SHARE_BEFORE_KILL)
            killed = self._kill_leader()
            self._refresh()  # shows the node as down
            killed.launch()
            self._watch(until=self._workload.elapsed + _START_SECONDS, stop_when=killed.is_ready)
            killed.start(_START_SECONDS)  # raises if it is still not ready
            view.event(f"{killed.name} has restarted and caught up", "bold green")
            self._watch(until=self._seconds)
        self._workload.stop()
        return self._compare()

    def _report(self, text: str, style: str = "dim") -> None:
        """Print without the time, because the view's events have their own clock."""
        self._console.print(Text(text, style=style), soft_wrap=True)

    def _leader_address(self) -> tuple[str, int] | None:
        leader = self._cluster.leader()
        return None if leader is None else (leader.host, leader.port)

    def _kill_leader(self) -> NodeProcess:
        """Kill the leader, and report how long the election took and when the replica applied new data."""
        # A replica with a backlog would make this measure its own speed, and not the change of leader.
        before = wait_until(
            self._current_snapshot, _START_SECONDS, "the replica to be current", interval=_REFRESH_SECONDS
        )
        self._view.event(
            f"the source commits {before.transactions / before.elapsed:.0f} transactions/s, "
            f"and the replica is {before.lag:.2f} s behind"
        )
        leader = self._cluster.wait_leader()
        leader.kill()
        started = time.monotonic()
        killed_at = time.time()
        self._view.event(f"killed {leader.name}, the leader (SIGKILL)", "bold red")
        new = self._cluster.wait_leader(other_than=leader)
        elected = time.monotonic() - started

        def has_new_data() -> bool:
            return self._replicated_timestamp() > killed_at

        wait_until(has_new_data, _START_SECONDS, "the replica to apply a new transaction", interval=0.02)
        self._view.event(
            f"{new.name} became the leader after {elected:.1f} s; the replica applied a new transaction after "
            f"{time.monotonic() - started:.1f} s",
            "bold green",
        )
        return leader

    def _watch(self, *, until: float, stop_when: Callable[[], bool] = lambda: False) -> None:
        """Refresh the view until the workload has run for ``until`` seconds, or ``stop_when`` returns True."""
        while self._workload.elapsed < until and not stop_when():
            self._refresh()
            time.sleep(_REFRESH_SECONDS)

    def _refresh(self) -> Snapshot:
        """Take a snapshot, show it, and adapt the load to it."""
        self._workload.check()
        self._cluster.check()
        snapshot = self._snapshot()
        self._view.show(snapshot)
        self._workload.adapt(snapshot.lag)
        return snapshot

    def _current_snapshot(self) -> Snapshot | None:
        """Refresh the view, and return its snapshot if the replica is current."""
        snapshot = self._refresh()
        return snapshot if snapshot.transactions and snapshot.lag <= CURRENT_SECONDS else None

    def _snapshot(self) -> Snapshot:
        current = status(self._replica)
        if current is not None and current.broken:
            raise ReplicationBroken(f"{self._replica!r}: {current.broken}")
        replica = Host("replica", self._replica.port, "", None if current is None else current.gtids.replace("\n", ""))
        nodes = [
            Host(node.name, node.port, "", None)
            if (state := state_of(node)) is None
            else Host(node.name, node.port, state.role, state.gtid.executed.replace("\n", ""))
            for node in self._cluster.nodes
        ]
        elapsed = self._workload.elapsed
        return Snapshot(
            elapsed=elapsed,
            seconds=self._seconds,
            rows=self._workload.rows,
            rows_per_second=self._workload.rows / max(elapsed, 0.1),
            transactions=self._workload.transactions,
            source=Host("source", self._source.port, "", executed_gtids(self._source)),
            nodes=nodes,
            replica=replica,
            lag=self._lag(),
        )

    def _lag(self) -> float:
        """Return the age in seconds of the replica's newest timestamp, or 0 if the source has no newer one."""
        written = self._workload.pulse
        replicated = self._replicated_timestamp()
        if replicated >= written:
            return 0.0
        return time.time() - replicated if replicated else self._workload.elapsed

    def _replicated_timestamp(self) -> float:
        """Return the newest time that the workload wrote on the source and that has reached the replica, or 0."""
        with self._replica_connection.cursor() as cursor:
            cursor.execute("SELECT at FROM shop.pulse")
            return float(cursor.fetchall()[0][0])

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
