"""A node's data directory is restored from an old copy, such as a VM snapshot."""

import shutil

import pytest
from support.nodes.processes import NodeProcess
from support.testbeds.cluster_chain import ClusterChain
from support.testbeds.fixtures import Pool

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.waiting import wait_until
from kingbus_node.node import SET_ASIDE
from kingbus_node.store.install import IDENTITY_NAME


@pytest.mark.timeout(600)
def test_restored_node_resets_its_log_and_deletes_the_old_one(pool: Pool) -> None:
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
    incarnation = str(node.status(local=True)["disk"])
    node.kill()
    shutil.rmtree(node.data)
    shutil.copytree(copy, node.data)
    assert_resets_log(ensemble, node, incarnation)


@pytest.mark.timeout(600)
def test_node_without_identity_file_resets_its_log(pool: Pool) -> None:
    ensemble = ClusterChain.start(pool, Flavor.MYSQL)
    ensemble.workload.small()
    ensemble.settle()
    node = ensemble.follower
    incarnation = str(node.status(local=True)["disk"])
    node.kill()
    (node.data / "log" / IDENTITY_NAME).unlink()
    assert_resets_log(ensemble, node, incarnation)


@pytest.mark.timeout(600)
def test_removed_node_that_is_added_again_resets_its_log_without_an_error(pool: Pool) -> None:
    ensemble = ClusterChain.start(pool, Flavor.MYSQL)
    ensemble.settle()
    leader, node = ensemble.leader, ensemble.follower
    leader.command("DELETE", f"/v1/members/{node.name}")
    wait_until(lambda: "this node was removed" in str(node.status(local=True)["waiting_for"]), 120, "it to say so")
    ensemble.cluster.wait_leader().command("POST", "/v1/members", {"address": node.raft_address})
    wait_until(lambda: "moved the old log to" in node.log.read_text(), 120, "the reset", found=node.log_tail)
    wait_until(lambda: not (node.data / SET_ASIDE).exists(), 120, "it to vote again", found=node.log_tail)
    ensemble.workload.small()
    ensemble.settle()
    ensemble.assert_files_equal()
    assert "Traceback" not in node.log.read_text()


def assert_resets_log(ensemble: ClusterChain, node: NodeProcess, incarnation: str) -> None:
    """Start the node, and assert that it gets a new incarnation, copies the log and keeps up."""
    node.launch()

    def has_reset() -> bool:
        try:
            return str(node.status(local=True)["disk"]) != incarnation and node.is_ready()
        except OSError:
            return False

    wait_until(has_reset, 120, f"{node!r} to have begun anew", found=node.log_tail)
    wait_until(lambda: not (node.data / SET_ASIDE).exists(), 120, "what was set aside to be deleted")
    assert "moved the old log to" in node.log_tail()
    ensemble.workload.small()
    ensemble.settle()
    ensemble.assert_files_equal()
