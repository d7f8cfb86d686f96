"""``make bench-sites`` (root only): three sites with round trips of 60 and 150 ms, and 0.1 % packet loss.

Measure how long the cluster takes to replicate a backlog to the second site, which completes the majority, and to the
third. The baseline is one TCP connection that carries as many bytes over the same link. Its two ends run in the
namespaces as ``python -m bench.sites --receive`` and ``--send HOST:PORT BYTES``.

With ``--commits``, measure instead what a commit costs at several distances; see `bench.site_commits`.
"""

import argparse
import os
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path

from bench.site_commits import print_commit_costs
from support.nodes.processes import NodeProcess, Placement
from support.servers.semi_sync import OPTIONS, variable, wait_without_replicas
from support.sites.router import Link
from support.sites.sites import Sites
from support.testbeds.cluster_chain import ClusterChain
from support.testbeds.fixtures import Pool

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.instance import text
from kingbus_node.demo.servers.replication import executed_gtids
from kingbus_node.demo.waiting import wait_until

NAMES = ("near", "next", "far")
PRIORITIES = {"near": 10, "next": 5, "far": -1}
"""The far one is a witness."""
ROUND_TRIPS = {("near", "next"): 0.060, ("near", "far"): 0.150, ("next", "far"): 0.150}
LINE = Link(jitter=0.002, loss=0.001, rate=12.5e6)
"""100 Mbit/s; the delay is half a round trip."""
_BLOB = 1_000_000
_PORT = 5000
_TIMEOUT = 300.0
_NEED_NOT_WAIT = "SET GLOBAL rpl_semi_sync_source_wait_no_replica = OFF"


@contextmanager
def distant_sites() -> Iterator[Sites]:
    """Create the three sites and the links between them."""
    with Sites(NAMES) as sites:
        for (one, other), seconds in ROUND_TRIPS.items():
            sites.line(one, other, replace(LINE, delay=seconds / 2))
        yield sites


def ensemble(pool: Pool, sites: Sites) -> ClusterChain:
    """Start a semi-sync source and a node in each site. The election timeout is too short for these distances, so the
    nodes must raise it themselves.
    """
    places: list[Placement] = [replace(sites.places[name], priority=PRIORITIES[name]) for name in NAMES]
    options = {**OPTIONS[Flavor.MYSQL], "bind-address": f"127.0.0.1,{sites.source_address}"}
    settings: Mapping[str, Mapping[str, object]] = {
        "raft": {"election_timeout": "300ms"},
        "source": {"semi_sync": True},
    }
    made = ClusterChain.start(pool, Flavor.MYSQL, options=options, settings=settings, places=places)
    near = made.cluster.nodes[0]
    wait_until(lambda: made.cluster.leader() is near, _TIMEOUT, "the preferred site to lead", found=near.log_tail)
    return made


def commit_seconds(ensemble: ClusterChain, count: int = 20) -> list[float]:
    """Return the durations of consecutive semi-sync commits. This also works during a change of leader."""
    took = []
    source = ensemble.source
    wait_without_replicas(source)
    wait_until(lambda: variable(source, "status") == "ON", _TIMEOUT, "the source to wait for its cluster")
    source.sql("CREATE TABLE IF NOT EXISTS w.commits (id BIGINT PRIMARY KEY AUTO_INCREMENT)")
    with source.connect(database="w") as connection, connection.cursor() as cursor:
        for _ in range(count):
            started = time.monotonic()
            cursor.execute("INSERT INTO commits VALUES ()")
            took.append(time.monotonic() - started)
    source.sql(_NEED_NOT_WAIT)
    return took


@dataclass(frozen=True, slots=True)
class Speed:
    """Bytes per second to a site, of the cluster and of plain TCP, and the peak bytes in flight."""

    site: str
    cluster: float
    plain: float
    in_flight: int

    @property
    def ratio(self) -> float:
        return self.cluster / self.plain


def catch_up(ensemble: ClusterChain, sites: Sites, megabytes: int) -> list[Speed]:
    """Measure the catch-up speed from the preferred site, which leads, to the other two."""
    near = ensemble.cluster.nodes[0]
    source = ensemble.source
    source.sql(_NEED_NOT_WAIT)
    near.command("POST", "/v1/source/stop")
    before = size(ensemble)
    ensemble.workload.blobs((_BLOB,) * megabytes)
    count, goal = size(ensemble) - before, executed_gtids(source)
    near.command("POST", "/v1/source/start")
    started = time.monotonic()
    took: dict[str, float] = {}
    in_flight = dict.fromkeys(NAMES, 0)

    def arrived() -> bool:
        for name, member in members(near).items():
            in_flight[name] = max(in_flight[name], int(str(member["in_flight_bytes"] or 0)))
        for name, node in zip(NAMES[1:], ensemble.cluster.nodes[1:], strict=True):
            if name not in took and ensemble.at(node).holds(goal):
                took[name] = time.monotonic() - started
        return len(took) == len(NAMES) - 1

    wait_until(arrived, _TIMEOUT, "the other sites to have it all", interval=0.05, found=lambda: str(took))
    return [
        Speed(name, count / seconds, tcp_speed(sites, NAMES[0], name, count), in_flight[name])
        for name, seconds in took.items()
    ]


def members(node: NodeProcess) -> dict[str, dict[str, object]]:
    """Return the members that a node knows by name so far, keyed by site."""
    found = node.status(local=True)["members"]
    assert isinstance(found, list)
    sites = {f"node-{number}": name for number, name in enumerate(NAMES, 1)}
    return {sites[member["name"]]: member for member in found if member["name"] in sites}


def size(ensemble: ClusterChain) -> int:
    """Return the total size of the source's binary logs in bytes."""
    return sum(int(text(row[1])) for row in ensemble.source.sql("SHOW BINARY LOGS"))


def tcp_speed(sites: Sites, source: str, target: str, count: int) -> float:
    """Return the bytes per second of one TCP connection that carries `count` bytes."""

    def command(site: str, *arguments: str) -> list[str]:
        return [*sites.places[site].command, sys.executable, "-m", "bench.sites", *arguments]

    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(filter(None, sys.path))}
    with subprocess.Popen(command(target, "--receive"), stdout=subprocess.PIPE, text=True, env=environment) as receiver:
        assert receiver.stdout is not None
        assert receiver.stdout.readline() == "listening\n"
        where = f"{sites.places[target].address}:{_PORT}"
        subprocess.run(command(source, "--send", where, str(count)), check=True, env=environment)
        return float(receiver.stdout.readline())


def _receive() -> None:
    with socket.create_server(("0.0.0.0", _PORT)) as listener:
        print("listening", flush=True)
        connection, _ = listener.accept()
        started, count = time.monotonic(), 0
        with connection:
            while data := connection.recv(1 << 20):
                count += len(data)
        print(count / (time.monotonic() - started), flush=True)


def _send(where: str, count: int) -> None:
    host, _, port = where.partition(":")
    with socket.create_connection((host, int(port))) as connection:
        piece = bytes(1 << 20)
        while count > 0:
            connection.sendall(piece[: min(count, len(piece))])
            count -= len(piece)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--megabytes", type=int, default=100)
    parser.add_argument("--commits", action="store_true", help="measure commits, compared with a semi-sync replica")
    parser.add_argument("--round-trips", type=float, nargs="+", default=[2, 20, 60], metavar="MS", help="for --commits")
    parser.add_argument("--receive", action="store_true")
    parser.add_argument("--send", nargs=2, metavar=("WHERE", "BYTES"))
    args = parser.parse_args()
    if args.receive:
        _receive()
        return
    if args.send:
        _send(args.send[0], int(args.send[1]))
        return
    if args.commits:
        print_commit_costs(args.round_trips)
        return
    control = Path("/proc/sys/net/ipv4/tcp_congestion_control").read_text().strip()
    print(f"100 Mbit/s, round trips of 60 ms (next) and 150 ms (far), 0.1 % loss, 2 ms jitter, TCP with {control}")
    with tempfile.TemporaryDirectory(prefix="kingbus-sites-") as directory, distant_sites() as sites:
        pool = Pool(Path(directory))
        try:
            made = ensemble(pool, sites)
            took = sorted(commit_seconds(made, 50))
            print(f"a commit that waits for the cluster: median {statistics.median(took) * 1000:.0f} ms, "
                  f"at most {took[-1] * 1000:.0f} ms")  # fmt: skip
            for speed in catch_up(made, sites, args.megabytes):
                print(f"{args.megabytes} MB to {speed.site}: {speed.cluster / 1e6:.1f} MB/s, "
                      f"a plain connection {speed.plain / 1e6:.1f} MB/s, {speed.ratio:.2f} of it")  # fmt: skip
        finally:
            pool.close()


if __name__ == "__main__":
    main()
