"""A single node grows into a three-node cluster under load.

Its replica stays connected, the purged start of the log is not needed, and the log transfers to the new nodes are
reported and rate-limited.
"""

import time
from contextlib import ExitStack

import pytest
from support.nodes.processes import NodeProcess
from support.testbeds.cluster_chain import ClusterChain
from support.testbeds.fixtures import Pool

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.waiting import wait_until

RATE = 1 << 18
BLOCK = 1 << 20
"""Bytes sent at once. The rate limiter pauses after each block except the last."""
# A long election timeout: a leader change or lost quorum on a busy machine would rightly make the replica reconnect.
RAFT: dict[str, object] = {"copy_rate": RATE, "election_timeout": "4s"}
STORAGE: dict[str, object] = {"segment_bytes": "1MiB", "min_free_bytes": 0}


@pytest.mark.timeout(600)
def test_growing_to_three_nodes_keeps_replica_connected(pool: Pool) -> None:
    ensemble = ClusterChain.start(pool, Flavor.MYSQL, size=1, settings={"raft": RAFT, "storage": STORAGE})
    (first,) = ensemble.cluster.nodes
    first.stop()
    first.standalone = False  # accept connections from peers
    first.start()
    replica = ensemble.replica(first)
    for _ in range(3):
        ensemble.workload.blobs((1_000_000, 1_000_000))
        ensemble.workload.flush_logs()
    ensemble.converge(replica)
    wait_until(lambda: try_purge(ensemble, first), 60, "a purge: a new node cannot be sent all that ever was")
    connection = wait_until(lambda: connections(first), 60, "the node to know its replica")
    with ExitStack() as joined:
        with ensemble.workload.in_background():
            for number in (2, 3):
                join(ensemble, number, joined)
            for name in ("node-2", "node-3"):
                wait_until(lambda name=name: is_voter(first, name), 120, f"{name} to vote", found=first.log_tail)  # type: ignore[misc]
        ensemble.converge(replica)
        assert connections(first) == connection, "the replica has connected again"


def join(ensemble: ClusterChain, number: int, joined: ExitStack) -> None:
    """Add a node, and watch its log transfer until it completes. The node is killed when `joined` closes."""
    first = ensemble.cluster.nodes[0]
    name = f"node-{number}"
    settings = {"raft": RAFT, "storage": STORAGE}
    node = NodeProcess(ensemble.source, first.directory.parent / name, name=name, settings=settings)
    node.standalone = False
    ensemble.cluster.nodes.append(node)
    joined.callback(node.kill)
    node.start(ready=False)  # before it is a member, so that the transfer is observed from its start
    first.command("POST", "/v1/members", {"name": name, "address": f"127.0.0.1:{node.raft_port}"})

    def seen_from() -> tuple[float, dict[str, object]] | None:
        """Return the progress, with a time at which no more than that had been copied."""
        now = time.monotonic()
        seen = copying(node)
        return None if seen is None else (now, seen)

    start_time, seen = wait_until(seen_from, 60, f"{name} to copy the log", found=node.log_tail)
    assert seen["peer"] == "node-1"
    copied, total = int(str(seen["done_bytes"])), int(str(seen["total_bytes"]))
    assert 0 < copied < total
    wait_until(lambda: copying(node) is None, 120, f"{name} to have copied the log", found=node.log_tail)
    assert time.monotonic() - start_time > (total - copied - BLOCK) / RATE, "copying keeps to its pace"


def copying(node: NodeProcess) -> dict[str, object] | None:
    """Return the node's log transfer progress, once the total is known and some bytes have arrived."""
    try:
        now = node.status(local=True)["copying"]
    except OSError:
        node.check()
        return None
    return now if isinstance(now, dict) and now["done_bytes"] else None


def is_voter(node: NodeProcess, name: str) -> bool:
    members = node.status(local=True)["members"]
    assert isinstance(members, list)
    return any(member["name"] == name and member["role"] == "follower" for member in members)


def try_purge(ensemble: ClusterChain, node: NodeProcess) -> bool:
    """Request a purge and return whether it worked. The node keeps binlogs until it knows the replica has them."""
    node.command("POST", "/v1/binlogs/purge", {"to": ensemble.source.binary_logs()[2]})
    gtid = node.status(local=True)["gtid"]
    return isinstance(gtid, dict) and bool(gtid["purged"])


def connections(node: NodeProcess) -> list[object]:
    replicas = node.status(local=True)["replicas"]
    assert isinstance(replicas, list)
    return sorted(replica["connection"] for replica in replicas)
