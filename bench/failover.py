"""Measure how long a replica waits when the leader is killed or transfers leadership.

Three nodes and a real source and replica run on this machine. The replica is connected to a surviving node. The time
runs from the loss until the replica has a row that the source wrote right after it. The idle CPU and memory use of each
node is also reported, from proc(5).
"""

import argparse
import os
import statistics
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

from bench.figures import figure
from support.nodes.processes import ClusterProcess, NodeProcess

from kingbus_node.demo.servers.instance import Server
from kingbus_node.demo.servers.releases import ensure
from kingbus_node.demo.servers.replication import Upstream, replicate, wait_caught_up
from kingbus_node.demo.waiting import wait_until

_POLL = 0.002
_TIMEOUT = 60.0
_TICKS = os.sysconf("SC_CLK_TCK")


@dataclass(frozen=True, slots=True)
class Usage:
    """The totals of a node's processes: CPU seconds since they started, and resident bytes."""

    cpu: float
    resident: int


def usage(node: NodeProcess) -> Usage:
    """Sum the usage of a node's processes, which form their own session."""
    cpu, resident = 0.0, 0
    for process in Path("/proc").glob("[0-9]*"):
        try:
            fields = (process / "stat").read_text().rpartition(") ")[2].split()
            status = (process / "status").read_text()
        except FileNotFoundError, ProcessLookupError:
            continue  # it has exited meanwhile
        if int(fields[3]) != node.pid:
            continue
        cpu += (int(fields[11]) + int(fields[12])) / _TICKS
        resident += sum(int(line.split()[1]) * 1024 for line in status.splitlines() if line.startswith("VmRSS:"))
    return Usage(cpu, resident)


class Failover:
    """A running cluster with its source and a replica."""

    def __init__(self, source: Server, replica: Server, cluster: ClusterProcess) -> None:
        self._source = source
        self._replica = replica
        self._cluster = cluster
        self._row = 0
        source.sql("CREATE DATABASE f", "CREATE TABLE f.t (id INT PRIMARY KEY)")

    def measure(self, lose: Callable[[NodeProcess], None]) -> float:
        """Return the seconds from the loss of the leader until the next row reaches a replica of another node."""
        leader = self._cluster.wait_leader()
        replicate(self._replica, Upstream(self._cluster.followers(leader)[0].port))
        self._write()
        wait_caught_up(self._source, self._replica)
        with closing(self._replica.connect()) as connection, connection.cursor() as cursor:

            def arrived() -> bool:
                cursor.execute("SELECT COUNT(*) FROM f.t WHERE id = %s", (self._row,))
                ((count,),) = cursor.fetchall()
                return bool(count)

            started = time.monotonic()
            lose(leader)
            self._write()
            wait_until(arrived, _TIMEOUT, "the next row at the replica", interval=_POLL)
            took = time.monotonic() - started
        leader.launch()
        self._cluster.wait_ready()
        return took

    def _write(self) -> None:
        self._row += 1
        self._source.sql(f"INSERT INTO f.t VALUES ({self._row})")


def transfer_leadership(leader: NodeProcess) -> None:
    """Transfer leadership to a node that the leader chooses."""
    leader.command("POST", "/v1/leader/transfer", {})


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=9)
    rounds = parser.parse_args().rounds
    binaries = ensure("mysql-9.7")
    with tempfile.TemporaryDirectory(prefix="kingbus-failover-") as work:
        directory = Path(work)
        with (
            Server(binaries, directory / "source", server_id=1) as source,
            Server(binaries, directory / "replica", server_id=2) as replica,
            ClusterProcess(source, directory) as cluster,
        ):
            failover = Failover(source, replica, cluster)
            for name, lose, target in (
                ("killed (SIGKILL)", NodeProcess.kill, 2.0),
                ("handed over", transfer_leadership, 0.3),
            ):
                times = sorted(failover.measure(lose) for _ in range(rounds))
                median = statistics.median(times)
                spread = f"{rounds} rounds, {times[0] * 1000:.0f} to {times[-1] * 1000:.0f} ms"
                figure(f"next row at a replica, leader {name}, median", spread, median, target, "s", at_least=False)
            before, started = [usage(node) for node in cluster.nodes], time.monotonic()
            time.sleep(10.0)
            leader = cluster.wait_leader()
            for node, then in zip(cluster.nodes, before, strict=True):
                now = usage(node)
                role = "leader" if node is leader else "follower"
                share = (now.cpu - then.cpu) / (time.monotonic() - started)
                sys.stdout.write(
                    f"{node.name} ({role}), idle: {share * 100:.1f} % of a processor, "
                    f"{now.resident / 2**20:.0f} MiB resident in all its processes\n"
                )


if __name__ == "__main__":
    main()
