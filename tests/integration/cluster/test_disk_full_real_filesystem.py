"""Nodes on a real file system that fills up. Mounting it requires root.

A full node transfers leadership, reports why, loses nothing, and resumes by itself once there is space. If all nodes
are full, they still serve replicas, and a purge frees space.
"""

import shutil
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest
from support.nodes.processes import NodeProcess
from support.testbeds.cluster_chain import ClusterChain
from support.testbeds.fixtures import Pool

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.nodes.node_process import Settings
from kingbus_node.demo.servers.replication import executed_gtids
from kingbus_node.demo.waiting import wait_until
from kingbus_node.node import SET_ASIDE

pytestmark = [pytest.mark.namespaces, pytest.mark.timeout(600)]

SMALL, LARGE = 24 << 20, 400 << 20
TIMEOUT = 120.0
SETTINGS: Settings = {
    "storage": {"segment_bytes": "1MiB", "min_free_bytes": 0},
    "raft": {"election_timeout": "5s"},  # no unrequested leader change on a busy machine
}


@contextmanager
def on_a_small_disk(node: NodeProcess, copy: Path | None = None, size: int = SMALL) -> Iterator[None]:
    """Restart the node on its own small file system, with the data in `copy` if that is given."""
    node.kill()
    aside = node.directory / "aside"
    node.data.rename(aside)
    node.data.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={size}", "tmpfs", str(node.data)], check=True)
    try:
        shutil.copytree(copy or aside, node.data, dirs_exist_ok=True)
        node.launch()
        wait_until(node.is_ready, TIMEOUT, f"{node!r} to be ready", found=node.log_tail)
        yield
    finally:
        node.kill()
        # The serve processes have files open there, and exit shortly after the node.
        wait_until(lambda: _unmount(node.data), TIMEOUT, f"{node.data} to be unmounted")


def _unmount(path: Path) -> bool:
    return subprocess.run(["umount", str(path)], check=False).returncode == 0


def suspended(node: NodeProcess) -> str:
    """Return the reason for which the node may not lead, or ''."""
    return str(node.status(local=True)["suspended"] or "")


def test_full_leader_transfers_leadership_and_recovers(pool: Pool) -> None:
    ensemble = ClusterChain.start(pool, Flavor.MYSQL, settings=SETTINGS)
    node = ensemble.follower
    replicas = [ensemble.replica(one) for one in ensemble.cluster.nodes]
    with on_a_small_disk(node):
        ensemble.leader.command("POST", "/v1/leader/transfer", {"to": node.name})
        ensemble.cluster.wait_leader(TIMEOUT, among=[node])
        others = [one for one in ensemble.cluster.nodes if one is not node]
        ensemble.workload.blobs((4 << 20,) * 8)
        wait_until(lambda: "full" in suspended(node), TIMEOUT, "it to say that it has no room", found=node.log_tail)
        leader = ensemble.cluster.wait_leader(TIMEOUT, among=others)
        ensemble.workload.small()
        ensemble.wait_gtids(executed_gtids(ensemble.source), *others)
        assert node.executed_gtids() != leader.executed_gtids(), "there is no room for it"
        node.check()
        subprocess.run(["mount", "-o", f"remount,size={LARGE}", str(node.data)], check=True)
        wait_until(lambda: not suspended(node), TIMEOUT, "it to find room", found=node.log_tail)
        ensemble.workload.small()
        ensemble.converge(*replicas)
        ensemble.assert_files_equal()


def test_full_follower_applies_cluster_purge(pool: Pool) -> None:
    """The purge entry comes after entries that the follower has no space for."""
    ensemble = ClusterChain.start(pool, Flavor.MYSQL, settings=SETTINGS)
    node, source = ensemble.follower, ensemble.source
    with on_a_small_disk(node):
        ensemble.workload.blobs((4 << 20,) * 3)
        ensemble.wait_gtids(executed_gtids(source), *ensemble.cluster.nodes)
        source.sql("FLUSH BINARY LOGS")
        newest = source.binary_logs()[-1]
        ensemble.workload.blobs((4 << 20,) * 3)
        wait_until(lambda: "full" in suspended(node), TIMEOUT, "it to say that it has no room", found=node.log_tail)
        others = [one for one in ensemble.cluster.nodes if one is not node]
        leader = ensemble.cluster.wait_leader(TIMEOUT, among=others)
        ensemble.wait_gtids(executed_gtids(source), leader)
        assert node.executed_gtids() != executed_gtids(source)
        leader.command("POST", "/v1/binlogs/purge", {"to": newest})
        wait_until(lambda: not suspended(node), TIMEOUT, "it to make room", found=node.log_tail)
        ensemble.workload.small()
        ensemble.wait_gtids(executed_gtids(source), node)
        node.check()
        node.kill()
        node.start()
        ensemble.settle()


def test_full_cluster_serves_replicas_and_purge_frees_space(pool: Pool) -> None:
    """The usual case, since all volumes have the same size and the same log. The steps follow the runbook."""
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
            lambda: all("full" in suspended(node) for node in nodes), TIMEOUT, "all to say that they have no room"
        )
        leader = ensemble.cluster.wait_leader(TIMEOUT)
        assert leader.executed_gtids() != executed_gtids(source)
        replica = ensemble.replica(ensemble.follower)
        wait_until(
            lambda: executed_gtids(replica) == leader.executed_gtids(), TIMEOUT, "a new replica to get what there is"
        )

        def purged() -> bool:
            """Retry the purge, because the leader keeps binlogs until it learns that the replica has them."""
            ensemble.follower.command("POST", "/v1/binlogs/purge", {"to": newest})
            return not suspended(leader)

        wait_until(purged, TIMEOUT, "the purge to make room", found=lambda: suspended(leader))
        ensemble.wait_gtids(executed_gtids(source), *nodes)
        ensemble.converge(replica)


def test_set_aside_log_is_deleted_to_fit_the_current_log(pool: Pool) -> None:
    """An outdated data directory, such as a retained volume, has space for the current log but not for both."""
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
