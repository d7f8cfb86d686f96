"""Failovers and automatic rewinds in a cluster in which two of three nodes run the last release."""

from contextlib import closing

import pytest
from support.commands import kingbus
from support.failover.healing import decoded, wait_rejoin, with_table
from support.failover.rejoining import CHANGE, assert_equal_replica, crash, roles
from support.failover.testbed import MYSQL, FailoverEnv

from compatibility.observe import TIMEOUT
from compatibility.versions import Version, VersionedNode, cluster_of
from kingbus_node.demo.waiting import wait_until

pytestmark = pytest.mark.timeout(600)


@pytest.fixture
def stage(pool, tmp_path, monkeypatch):
    def start_cluster(source, _size, settings):
        settings = settings | {"raft": {"election_timeout": "5s"}}  # the test chooses the leader
        versions = {"node-1": Version.NEW, "node-2": Version.OLD, "node-3": Version.OLD}
        nodes = [VersionedNode(source, pool.directory / name, version, settings) for name, version in versions.items()]
        return cluster_of(pool, source, nodes).start()

    monkeypatch.setattr(pool, "cluster", start_cluster)
    with closing(FailoverEnv.start(pool, MYSQL, tmp_path / "stage", rejoin="rewind")) as started:
        yield with_table(started)


def command(node, *arguments):
    return kingbus(node, *arguments, "--token-file", str(node.directory / "token")).stdout


def make_leader(stage, node):
    def leads():
        if (leader := stage.cluster.wait_leader()) is not node:
            leader.request("POST", "/v1/leader/transfer", {"to": node.name})  # refused while `node` is behind
        return leader is node

    wait_until(leads, TIMEOUT, f"{node!r} to lead", interval=0.1)


def test_each_version_fails_over_and_reads_the_errant_transactions_that_the_other_saved(stage, tmp_path):
    new, upgraded, old = stage.cluster.nodes

    def saved(node):
        return {record["id"] for record in node.status(local=True)["saved_errant"]}

    def heal(leader):
        make_leader(stage, leader)
        (server, _), before = roles(stage), saved(leader)
        crash(stage, server, CHANGE)
        server.start()
        wait_rejoin(stage, server, "rewound", timeout=240)
        assert_equal_replica(stage, server)
        (record,) = saved(leader) - before
        return record

    def assert_serves(node, record):
        wait_until(lambda: record in saved(node), TIMEOUT, f"{node!r} to list {record}")
        command(node, "source", "errant", "fetch", record, "--file", str(file := tmp_path / record))
        assert "'unseen'" in decoded(stage.servers[0], file.read_bytes())

    first = heal(upgraded)
    make_leader(stage, new)
    upgraded.stop()
    upgraded.version = Version.NEW
    assert_serves(upgraded.start(), first)
    assert_serves(old, heal(new))
    old.check_version()
