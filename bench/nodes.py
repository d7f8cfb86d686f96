"""Three local nodes for benchmarks. Each is a process with its own log that takes commands on standard input.

``PYTHONPATH=tests python -m bench.nodes --node I --ports P P P --directory D`` runs one of them; `Nodes` starts all
three.
"""

import argparse
import json
import logging
import os
import queue
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

from bench.ingest import fetch, source_settings
from bench.store import make_entry

from kingbus_node.cluster.cluster import Cluster
from kingbus_node.cluster.leader_term import LeaderTerm
from kingbus_node.cluster.options import ClusterOptions
from kingbus_node.raft.errors import ConsensusError
from kingbus_node.store.entry import WHOLE, Entry, Flag, Kind, Meta, SourceFile
from kingbus_node.store.log import Log

NODES = 3
TIMEOUT = 600.0


def cpu_seconds(pid: int) -> float:
    """Return the CPU seconds that a process has used so far."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def peak_memory() -> int:
    """Return this process's peak resident memory in bytes."""
    status = Path("/proc/self/status").read_text()
    return int(status.partition("VmHWM:")[2].split()[0]) << 10


class EntryFactory:
    """A generator of the consecutive entries of one source file."""

    def __init__(self) -> None:
        self.position = 4
        self.number = 0

    def begin(self) -> list[Entry]:
        """Return the entries that a log must start with."""
        first = make_entry(4, 1, 1, 100)
        self.position = first.end_pos
        names = SourceFile("binlog.000001", "binlog.000001")
        header = Entry(
            Kind.DATA, WHOLE | Flag.FILE_START, 1, 1, 4, first.end_pos, Meta(file=names), first.packets, first.payload
        )
        return [Entry(Kind.STATE, meta=Meta(json={"flavor": "mysql"})), header]

    def entries(self, size: int) -> Callable[[], Entry]:
        """Return a factory for entries of about `size` bytes. They share one payload buffer, to avoid copies."""
        shape = make_entry(4, 1, 1, size - 200)

        def make() -> Entry:
            self.number += 1
            start, self.position = self.position, self.position + size - 200
            return replace(shape, start_pos=start, end_pos=self.position, meta=Meta())

        return make


def _bootstrap(cluster: Cluster, others: Sequence[str]) -> None:
    """Bootstrap the cluster and add the other nodes, which may not be listening yet."""
    deadline = time.monotonic() + TIMEOUT
    cluster.bootstrapper.bootstrap(voters=1 + len(others), deadline=deadline)
    for address in others:
        while True:
            try:
                cluster.membership.add(address, address, deadline=deadline)
                break
            except ConsensusError:
                if time.monotonic() > deadline:
                    raise
                time.sleep(0.1)


def run_node(directory: Path, number: int, ports: Sequence[int]) -> None:
    """Run one node: report when it becomes leader, and execute the JSON commands on standard input."""
    addresses = [f"127.0.0.1:{port}" for port in ports]
    commits: list[float] = []
    seen: dict[int, float] = {}
    log = Log.open(directory / f"node-{number}")
    listener = socket.create_server(("127.0.0.1", ports[number]))
    options = ClusterOptions(address=addresses[number], priority=0, min_free_bytes=1 << 20)
    cluster = Cluster(log, f"node-{number}", options, listener=listener, on_commit=commits.append)

    def report_leader(leader_term: LeaderTerm | None) -> None:
        if leader_term is not None:
            print(json.dumps({"leads": number}), flush=True)

    cluster.add_term_listener(report_leader)
    if number == 0:
        _bootstrap(cluster, addresses[1:])
    cluster.add_commit_listener(lambda index: seen.__setitem__(index, time.monotonic()))
    sys.setswitchinterval(0.0005)  # as a node does
    factory = EntryFactory()
    for line in sys.stdin:
        request = json.loads(line)
        if request["do"] == "stop":
            break
        if request["do"] == "tell":
            print(json.dumps({"seen": seen, "memory": peak_memory()}), flush=True)
            continue
        commits.clear()
        if request["do"] == "fetch":
            settings = source_settings(request["port"], directory)
            took, events = fetch(log, cluster, settings, request["last"], request["end"])
            print(json.dumps({"took": took, "events": events}), flush=True)
            continue
        leader_term = cluster.leader_term()
        if factory.number == 0 and factory.position == 4:
            leader_term.wait_committed(leader_term.propose(factory.begin()), time.monotonic() + TIMEOUT)
        make = factory.entries(request["size"])
        started = time.perf_counter()
        index = 0
        for _ in range(request["count"]):
            index = leader_term.propose([make()])
            if request["do"] == "one by one":
                leader_term.wait_committed(index, time.monotonic() + TIMEOUT)
        leader_term.wait_committed(index, time.monotonic() + TIMEOUT)
        took = time.perf_counter() - started
        print(json.dumps({"took": took, "commits": commits}), flush=True)
    cluster.close()
    log.close()


class Nodes:
    """The three processes."""

    def __init__(self, directory: Path) -> None:
        self._processes: list[subprocess.Popen[str]] = []
        reserved = [socket.create_server(("127.0.0.1", 0)) for _ in range(NODES)]
        ports = [str(item.getsockname()[1]) for item in reserved]
        for item in reserved:
            item.close()
        for number in range(NODES):
            command = [sys.executable, "-m", "bench.nodes", "--node", str(number), "--ports", *ports]
            self._processes.append(
                subprocess.Popen(
                    [*command, "--directory", str(directory)],
                    stdin=subprocess.PIPE,
                    stdout=subprocess.PIPE,
                    text=True,
                )
            )
        self._responses: list[queue.SimpleQueue[dict[str, Any]]] = [queue.SimpleQueue() for _ in self._processes]
        self._leader = -1
        self._has_leader = threading.Event()
        for number in range(NODES):
            threading.Thread(target=self._read, args=(number,), daemon=True).start()
        if not self._has_leader.wait(60):
            raise RuntimeError("no node leads after a minute")

    def _read(self, number: int) -> None:
        for line in self._processes[number].stdout or ():
            response = json.loads(line)
            if "leads" in response:
                self._leader = number
                self._has_leader.set()
            else:
                self._responses[number].put(response)

    def _call(self, number: int, request: dict[str, Any]) -> dict[str, Any]:
        print(json.dumps(request), file=self._processes[number].stdin, flush=True)
        return self._responses[number].get(timeout=TIMEOUT)

    def command(self, do: str, **options: int | str) -> tuple[dict[str, Any], list[float]]:
        """Send the leader a command. Return its response and each node's CPU seconds, the leader's first."""
        before = [cpu_seconds(item.pid) for item in self._processes]
        response = self._call(self._leader, {"do": do, **options})
        spent = [cpu_seconds(item.pid) - was for item, was in zip(self._processes, before, strict=True)]
        spent.insert(0, spent.pop(self._leader))
        return response, spent

    def stats(self) -> list[tuple[dict[int, float], int]]:
        """Return each node's commit times by index (on one clock) and peak memory in bytes, the leader's first."""
        others = [number for number in range(NODES) if number != self._leader]
        responses = [self._call(number, {"do": "tell"}) for number in (self._leader, *others)]
        return [({int(index): at for index, at in item["seen"].items()}, item["memory"]) for item in responses]

    def stop(self) -> None:
        """Stop all nodes."""
        for run in self._processes:
            assert run.stdin is not None
            print(json.dumps({"do": "stop"}), file=run.stdin, flush=True)
        for run in self._processes:
            run.wait(60)


def main() -> None:
    """Run one node."""
    parser = argparse.ArgumentParser(description="One node of a measurement.")
    parser.add_argument("--directory", type=Path, required=True)
    parser.add_argument("--node", type=int, required=True)
    parser.add_argument("--ports", type=int, nargs="*", required=True)
    args = parser.parse_args()
    logging.getLogger("kingbus_node.raft").setLevel(logging.ERROR)  # peers that are not listening yet are expected
    run_node(args.directory, args.node, args.ports)


if __name__ == "__main__":
    main()
