"""Compare three nodes catching up with a real MySQL against ``mysqlbinlog --raw`` to the same disk, in the same run.

The leader of three new nodes reads the source's whole binlog. The time ends when everything is committed, that is,
fsynced on a majority; mysqlbinlog does not sync. The workloads are those of `bench.ingest`, and each round starts with
an empty log. Memory is the peak of each process, which runs the log's three threads, Raft and the source reader.
"""

import tempfile
from dataclasses import dataclass
from pathlib import Path

from bench.figures import figure, settle
from bench.ingest import _OPTIONS, WORKLOADS, end_of, tool_seconds
from bench.nodes import Nodes

from kingbus_node.demo.servers.instance import Server
from kingbus_node.demo.servers.releases import ensure

ROUNDS = 3
TARGETS = {"small": 0.6, "rows": 0.5}
MEMORY = 200.0
"""The memory target of the core process, in MB."""


@dataclass(frozen=True, slots=True)
class _Round:
    """Elapsed seconds, each node's CPU seconds and peak bytes (the leader first), and the number of events."""

    took: float
    cpu: list[float]
    memory: list[int]
    events: int


def _catch_up(server: Server, directory: Path) -> _Round:
    last, end = end_of(server)
    nodes = Nodes(directory)
    try:
        settle()  # after the nodes have started, because a VM host soon reclaims free memory
        response, cpu = nodes.command("fetch", port=server.port, last=last, end=end)
        return _Round(response["took"], cpu, [memory for _, memory in nodes.stats()], response["events"])
    finally:
        nodes.stop()


def report(workload: str, megabytes: int, directory: Path) -> None:
    """Measure and print one workload."""
    with (
        tempfile.TemporaryDirectory(dir=directory) as work,
        Server(ensure("mysql-9.7"), Path(work) / "server", server_id=1, options=_OPTIONS) as server,
    ):
        WORKLOADS[workload](server, megabytes)
        size = sum(int(str(row["File_size"])) for row in server.table("SHOW BINARY LOGS"))
        tool, rounds = [], []
        for _ in range(ROUNDS):
            with tempfile.TemporaryDirectory(dir=work) as target:
                settle()
                tool.append(tool_seconds(server, Path(target))[:2])
            with tempfile.TemporaryDirectory(dir=work) as target:
                rounds.append(_catch_up(server, Path(target)))
    _print_result(workload, size, min(tool), rounds)


def _print_result(workload: str, size: int, tool: tuple[float, float], rounds: list[_Round]) -> None:
    best = min(rounds, key=lambda result: result.took)
    gigabytes = size / 1e9
    speed = size / 1e6 / best.took
    print(f"\ncatching up, {workload}, {size / 1e6:.0f} MB, three nodes, committed by a majority of disks")
    print(f"  three nodes     {speed:8.1f} MB/s {best.events / best.took / 1e6:10.2f} M events/s")
    print(f"  mysqlbinlog     {size / 1e6 / tool[0]:8.1f} MB/s, processor time {tool[1] / gigabytes:.1f} s a GB")
    each = ", ".join(f"{seconds / gigabytes:.1f}" for seconds in best.cpu)
    print(f"  processor time  {each} s a GB on the leader and the followers, beside the source's")
    peak = max(memory for result in rounds for memory in result.memory) / 1e6
    print(f"  memory at most  {', '.join(f'{memory / 1e6:.0f}' for memory in best.memory)} MB, the leader first")
    name = f"catching up with {workload}, three nodes"
    figure(
        f"{name}, beside mysqlbinlog --raw",
        f"{speed:.0f} MB/s",
        tool[0] / best.took,
        TARGETS[workload],
        "x",
        at_least=True,
    )
    figure(f"{name}, memory of a core at most", f"{len(rounds)} rounds", peak, MEMORY, "MB", at_least=False)
