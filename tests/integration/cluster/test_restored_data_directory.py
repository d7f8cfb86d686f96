"""A node whose data directory is restored from a copy, as people do it with snapshots of machines."""

from __future__ import annotations

import shutil

import pytest
from support.servers.cluster_chain import ClusterChain
from support.servers.fixtures import Pool

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.nodes.node_process import NodeProcess
from kingbus_node.demo.waiting import wait_until
from kingbus_node.node import SET_ASIDE
from kingbus_node.store.install import IDENTITY_NAME


@pytest.mark.timeout(600)
def test_a_restored_node_begins_anew_by_itself_and_cleans_up(pool: Pool) -> None:
    ensemble = ClusterChain.start(pool, Flavor.MYSQL)
    ensemble.workload.small()
    ensemble.settle()
    node = ensemble.follower
    node.stop()
    copy = node.directory / "copy"
    shutil.copytree(node.data, copy)
    node.start()
    ensemble.workload.small()
    ensemble.settle()
    disk = str(node.status(local=True)["disk"])
    node.kill()
    shutil.rmtree(node.data)
    shutil.copytree(copy, node.data)
    begins_anew(ensemble, node, disk)


@pytest.mark.timeout(600)
def test_so_does_one_that_has_lost_its_identity(pool: Pool) -> None:
    ensemble = ClusterChain.start(pool, Flavor.MYSQL)
    ensemble.workload.small()
    ensemble.settle()
    node = ensemble.follower
    disk = str(node.status(local=True)["disk"])
    node.kill()
    (node.data / "log" / IDENTITY_NAME).unlink()
    begins_anew(ensemble, node, disk)


def begins_anew(ensemble: ClusterChain, node: NodeProcess, disk: str) -> None:
    """The node, whose disk had that number, gets another one and the log, and keeps up."""
    node.launch()

    def anew() -> bool:
        try:
            return str(node.status(local=True)["disk"]) != disk and node.is_ready()
        except OSError:
            return False

    wait_until(anew, 120, f"{node!r} to have begun anew", found=node.log_tail)
    wait_until(lambda: not (node.data / SET_ASIDE).exists(), 120, "what was set aside to be deleted")
    assert "moved the old log to" in node.log_tail()
    ensemble.workload.small()
    ensemble.settle()
    ensemble.assert_files_equal()
