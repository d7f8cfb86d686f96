"""``make bench-sites ARGS=--commits``: the cost of a commit in the layout of "Survive the loss of a site".

Three sites are equally far apart, and each has a node. One client beside the source inserts single rows, with the
leader in the source's site and then in another. The baseline is a second source in the same site, with a semi-sync
replica in another site. Both sources sync their redo log and binlog for each commit.
"""

import itertools
import statistics
import time
from collections.abc import Sequence
from contextlib import closing
from dataclasses import replace

from bench.live import semi_sync
from support.nodes.processes import ClusterProcess, NodeProcess
from support.servers.semi_sync import OPTIONS, wait_for_node
from support.sites.namespaces import inside_namespace
from support.sites.router import Link
from support.sites.sites import Sites
from support.testbeds.chain import SOURCE
from support.testbeds.long_runs import temporary_pool

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.instance import Server
from kingbus_node.demo.servers.replication import Upstream, replicate
from kingbus_node.demo.waiting import wait_until

_SITES = ("east", "west", "north")
_WITNESS = "north"
_RELEASE = SOURCE[Flavor.MYSQL]
_DURABLE = {"sync-binlog": 1, "innodb-flush-log-at-trx-commit": 1}
_SEMI_SYNC_REPLICA = {"plugin-load-add": "semisync_replica.so", "loose-rpl-semi-sync-replica-enabled": "ON"}
_WARM_UP, _COMMITS = 10, 100


def print_commit_costs(round_trips: Sequence[float]) -> None:
    """Print a table with one row for each of these round trips, in milliseconds."""
    with Sites(_SITES) as sites, inside_namespace(sites.namespaces["east"]), temporary_pool("site-commits") as pool:
        east = sites.places["east"].address
        options = {**OPTIONS[Flavor.MYSQL], **_DURABLE, "bind-address": f"127.0.0.1,{east}"}
        source, baseline = pool.server(_RELEASE, options), pool.server(_RELEASE, options)
        for server in (source, baseline):
            server.sql("CREATE DATABASE shop", "CREATE TABLE shop.orders (id SERIAL PRIMARY KEY)")
        with inside_namespace(sites.namespaces["west"]):
            replicate(pool.server(_RELEASE, _SEMI_SYNC_REPLICA), Upstream(baseline.port, host=east))
        places = [
            replace(place, host=place.address, source=east, priority=-1 if site == _WITNESS else 0)
            for site, place in sites.places.items()
        ]
        cluster = pool.cluster(source, settings={"source": {"semi_sync": True}}, places=places)
        print(f"The median of {_COMMITS} commits on {_RELEASE}, and its ratio to the baseline:\n")
        print("| round trip | semi-sync replica in the other site | leader in the source's site | leader elsewhere |")
        print("|---:|---:|---:|---:|")
        for milliseconds in round_trips:
            for one, other in itertools.combinations(_SITES, 2):
                sites.line(one, other, Link(delay=milliseconds / 2000))
            plain = _commit_milliseconds(baseline)
            costs = [_commit_milliseconds_under(leader, cluster, source) for leader in cluster.nodes[:2]]
            cells = " | ".join(f"{cost:.1f} ms ({cost / plain:.2f})" for cost in costs)
            print(f"| {milliseconds:g} ms | {plain:.1f} ms | {cells} |", flush=True)


def _commit_milliseconds_under(leader: NodeProcess, cluster: ClusterProcess, source: Server) -> float:
    """Make a node the leader, and measure. The figure is valid only if the node still leads afterwards."""
    if cluster.wait_leader() is not leader:
        leader.command("POST", "/v1/leader/transfer", {"to": leader.name})

    def replicates() -> bool:
        return cluster.leader() is leader and leader.local_status().source.state == "connected"

    wait_until(replicates, 60, f"{leader.name} to replicate from the source")
    milliseconds = _commit_milliseconds(source)
    assert cluster.leader() is leader, f"{leader.name} has stopped leading during the measurement"
    return milliseconds


def _commit_milliseconds(source: Server) -> float:
    """Return the median time of a commit. Raises BenchmarkError unless each one was acknowledged."""
    wait_for_node(source)
    before, took = semi_sync.Counters.read(source), []
    with closing(source.connect(database="shop")) as connection:
        for _ in range(_WARM_UP + _COMMITS):
            started = time.monotonic()
            connection.query("INSERT INTO orders VALUES ()")
            took.append(time.monotonic() - started)
    semi_sync.verify(before, semi_sync.Counters.read(source), commits=len(took), clients=1)
    return statistics.median(took[_WARM_UP:]) * 1000
