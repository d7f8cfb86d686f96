"""A node of three has no room left on its disk, a file system of its own: it hands over and says why, the others go on,
nothing is lost, and it goes on by itself when there is room. Where all are full, replicas are served, and a purge makes
room. Mounting file systems takes root.
"""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest
from support.servers.cluster_chain import ClusterChain
from support.servers.fixtures import Pool

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.nodes.node_process import NodeProcess, Settings
from kingbus_node.demo.servers.replication import executed
from kingbus_node.demo.waiting import wait_until
from kingbus_node.node import SET_ASIDE

pytestmark = [pytest.mark.namespaces, pytest.mark.timeout(600)]

SMALL, ROOMY = 24 << 20, 400 << 20
PATIENCE = 120.0
SETTINGS: Settings = {
    "storage": {"segment_bytes": "1MiB", "min_free_bytes": 0},
    "raft": {"election_timeout": "5s"},  # no other leader than the one that is asked for, on a busy machine
}


@contextmanager
def on_a_small_disk(node: NodeProcess, copy: Path | None = None, size: int = SMALL) -> Iterator[None]:
    """The node, started again on a file system of its own with little room; with what is in `copy`, if it is given."""
    assert os.geteuid() == 0, "file systems can be mounted by root only: run as root, or leave out -m 'not namespaces'"
    node.kill()
    aside = node.directory / "aside"
    node.data.rename(aside)
    node.data.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={size}", "tmpfs", str(node.data)], check=True)
    try:
        shutil.copytree(copy or aside, node.data, dirs_exist_ok=True)
        node.launch()
        wait_until(node.is_ready, PATIENCE, f"{node!r} to be ready", found=node.log_tail)
        yield
    finally:
        node.kill()
        # Its serve processes, which have files open there, end a moment after it.
        wait_until(lambda: _unmount(node.data), PATIENCE, f"{node.data} to be unmounted")


def _unmount(path: Path) -> bool:
    return subprocess.run(["umount", str(path)], check=False).returncode == 0


def suspended(node: NodeProcess) -> str:
    """Why it would not lead."""
    return str(node.status(local=True)["suspended"] or "")


def test_a_leader_without_room_hands_over_and_comes_back_by_itself(pool: Pool) -> None:
    ensemble = ClusterChain.start(pool, Flavor.MYSQL, settings=SETTINGS)
    node = ensemble.follower
    replicas = [ensemble.replica(one) for one in ensemble.cluster.nodes]
    with on_a_small_disk(node):
        ensemble.leader.command("POST", "/v1/leader/transfer", {"to": node.name})
        ensemble.cluster.wait_leader(PATIENCE, among=[node])
        others = [one for one in ensemble.cluster.nodes if one is not node]
        ensemble.workload.blobs((4 << 20,) * 8)
        wait_until(lambda: "full" in suspended(node), PATIENCE, "it to say that it has no room", found=node.log_tail)
        leader = ensemble.cluster.wait_leader(PATIENCE, among=others)
        ensemble.workload.small()
        ensemble.wait_gtids(executed(ensemble.source), *others)
        assert node.executed() != leader.executed(), "there is no room for it"
        node.check()
        subprocess.run(["mount", "-o", f"remount,size={ROOMY}", str(node.data)], check=True)
        wait_until(lambda: not suspended(node), PATIENCE, "it to find room", found=node.log_tail)
        ensemble.workload.small()
        ensemble.converge(*replicas)
        ensemble.assert_files_equal()


def test_a_follower_without_room_drops_what_the_cluster_has_purged(pool: Pool) -> None:
    """The order to purge lies behind entries that it has no room for."""
    ensemble = ClusterChain.start(pool, Flavor.MYSQL, settings=SETTINGS)
    node, source = ensemble.follower, ensemble.source
    with on_a_small_disk(node):
        ensemble.workload.blobs((4 << 20,) * 3)
        ensemble.wait_gtids(executed(source), *ensemble.cluster.nodes)
        source.sql("FLUSH BINARY LOGS")
        newest = source.binary_logs()[-1]
        ensemble.workload.blobs((4 << 20,) * 3)
        wait_until(lambda: "full" in suspended(node), PATIENCE, "it to say that it has no room", found=node.log_tail)
        others = [one for one in ensemble.cluster.nodes if one is not node]
        leader = ensemble.cluster.wait_leader(PATIENCE, among=others)
        ensemble.wait_gtids(executed(source), leader)
        assert node.executed() != executed(source)
        leader.command("POST", "/v1/binlogs/purge", {"to": newest})
        wait_until(lambda: not suspended(node), PATIENCE, "it to make room", found=node.log_tail)
        ensemble.workload.small()
        ensemble.wait_gtids(executed(source), node)
        node.check()
        node.kill()
        node.start()
        ensemble.settle()


def test_where_all_are_full_replicas_are_served_and_a_purge_makes_room(pool: Pool) -> None:
    """The rule, not the exception: volumes of one size, and the same log on each. As the runbook says it."""
    storage = {"storage": {"segment_bytes": "1MiB", "min_free_bytes": 8 << 20}}
    ensemble = ClusterChain.start(pool, Flavor.MYSQL, settings={**SETTINGS, **storage})
    nodes, source = ensemble.cluster.nodes, ensemble.source
    with ExitStack() as disks:
        for node in nodes:
            disks.enter_context(on_a_small_disk(node, size=40 << 20))
        ensemble.workload.blobs((4 << 20,) * 5)
        source.sql("FLUSH BINARY LOGS")
        newest = source.binary_logs()[-1]
        ensemble.workload.blobs((4 << 20,) * 5)
        wait_until(
            lambda: all("full" in suspended(node) for node in nodes), PATIENCE, "all to say that they have no room"
        )
        leader = ensemble.cluster.wait_leader(PATIENCE)
        assert leader.executed() != executed(source)
        replica = ensemble.replica(ensemble.follower)
        wait_until(lambda: executed(replica) == leader.executed(), PATIENCE, "a new replica to get what there is")

        def purged() -> bool:
            """The leader keeps what it does not know yet that the replica has got."""
            ensemble.follower.command("POST", "/v1/binlogs/purge", {"to": newest})
            return not suspended(leader)

        wait_until(purged, PATIENCE, "the purge to make room", found=lambda: suspended(leader))
        ensemble.wait_gtids(executed(source), *nodes)
        ensemble.converge(replica)


def test_a_log_that_was_set_aside_makes_room_for_that_of_the_cluster(pool: Pool) -> None:
    """A disk from an earlier time, a kept volume, say. It has room for the log as it is now, but not beside its own."""
    ensemble = ClusterChain.start(pool, Flavor.MYSQL, settings=SETTINGS)
    node = ensemble.follower
    ensemble.workload.blobs((4 << 20,) * 3)
    ensemble.settle()
    node.stop()
    copy = node.directory / "copy"
    shutil.copytree(node.data, copy)
    node.start()
    ensemble.workload.blobs((4 << 20,) * 3)
    ensemble.settle()
    with on_a_small_disk(node, copy, size=32 << 20):
        assert "moved the old log to" in node.log_tail()
        assert not (node.data / SET_ASIDE).exists()
        ensemble.settle()
