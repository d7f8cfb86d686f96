"""A cluster that is deleted releases its source, and returns unprotected. `e2e` has the deletion on Kubernetes."""

import os
import signal
from contextlib import closing

import pytest
from support.failover.testbed import MYSQL, CommandRefused

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.nodes.node_process import execute
from kingbus_node.demo.servers.managed import APPLICATION
from kingbus_node.demo.waiting import wait_until
from kingbus_node.demo.workload.ledger import TABLE, Ledger

DELETED_WHEN_STOPPED = """
import runpy, types
from kingbus_node.kube.deletion import Deletion
Deletion.in_pod = lambda: types.SimpleNamespace(confirm=lambda deadline: True)
runpy.run_module("kingbus_node.cli", run_name="__main__")
"""


def execute_in_doomed_pod(command, environment, log):
    return execute([command[0], "-c", DELETED_WHEN_STOPPED, *command[3:]], environment, log)


def waits_for_cluster(server):
    rows = server.sql("SHOW GLOBAL VARIABLES WHERE Variable_name RLIKE 'semi_sync_(source|master)_enabled'")
    return rows[0][1] == "ON"


@pytest.mark.long(but=MYSQL)
def test_deleted_cluster_releases_source_and_returns_unprotected(begin, release):
    stage = begin(release)
    source, candidate = stage.servers
    nodes = stage.cluster.nodes
    ordinary = nodes[0].execute
    for node in nodes:
        node.stop()
    assert waits_for_cluster(source), "an ordinary stop releases nothing"
    for node in nodes:
        node.execute = execute_in_doomed_pod
        node.launch()
    for node in nodes:
        node.start()
    stage.wait_protected()

    with Ledger(source.port, APPLICATION, clients=2, pause=0.05) as ledger:
        leader = stage.cluster.wait_leader()
        for node in (*stage.cluster.followers(leader), leader):  # the followers must wait for the leader
            os.kill(node.pid, signal.SIGTERM)
            wait_until(lambda node=node: "is being deleted" in node.log.read_text(), 60, "the node to notice")
        wait_until(lambda: not stage.cluster.running, 90, "the nodes to stop")
        assert not waits_for_cluster(source)
        before = ledger.progress
        wait_until(lambda: ledger.progress > before + 3, 60, "commits without the cluster")
    if source.binaries.flavor is Flavor.MYSQL:
        source.stop()
        source.start()
        with closing(source.connect(user=APPLICATION)) as application:
            application.query(f"INSERT INTO {TABLE} VALUES (99, 1)")

    stage.cut_off(source)
    for node in nodes:
        node.execute = ordinary
        node.launch()
    stage.cluster.wait_leader()
    wait_until(lambda: "'able': True" in str(stage.view()), 90, "the candidate", found=lambda: str(stage.view()))
    with pytest.raises(CommandRefused, match="--accept-loss"):
        stage.promote(candidate)

    stage.heal()
    stage.wait_protected()
    assert waits_for_cluster(source)
    stage.promote(candidate)
    assert ledger.lost_commits(candidate) == []
