"""Failovers and automatic rewinds in a cluster in which two of three nodes run a release."""

from contextlib import closing

import pytest
from support.commands import kingbus
from support.failover.healing import UNSEEN, decoded, leader_status, wait_rejoin, with_table
from support.failover.rejoining import CHANGE, assert_equal_replica, crash, roles
from support.failover.testbed import MYSQL, FailoverEnv

from compatibility.observe import TIMEOUT
from compatibility.versions import BEFORE_UNDO, WITH_UNDO, Version, VersionedNode, cluster_of, earlier_ones_long
from kingbus_node.demo.waiting import wait_until

pytestmark = pytest.mark.timeout(600)


class HealingNode(VersionedNode):
    """A node that has ``source.failover.rejoin`` only while its code accepts that key."""

    def configuration(self):
        result = super().configuration()
        if self.version is Version.OLD and self.release in BEFORE_UNDO:
            failover = result["source"]["failover"]
            result["source"]["failover"] = {key: value for key, value in failover.items() if key != "rejoin"}
        return result


@pytest.fixture
def stage(pool, tmp_path, monkeypatch, release):
    def start_cluster(source, _size, settings):
        settings = settings | {"raft": {"election_timeout": "5s"}}  # the test chooses the leader
        versions = {"node-1": Version.NEW, "node-2": Version.OLD, "node-3": Version.OLD}
        nodes = [
            HealingNode(source, pool.directory / name, version, settings, release) for name, version in versions.items()
        ]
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


@pytest.mark.parametrize("release", earlier_ones_long(WITH_UNDO))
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


@pytest.mark.long
@pytest.mark.parametrize("release", BEFORE_UNDO[-1:])
def test_rewind_waits_until_a_majority_is_upgraded(stage, tmp_path):
    new, upgraded, old = stage.cluster.nodes
    make_leader(stage, new)
    server, _ = roles(stage)
    crash(stage, server, CHANGE)
    server.start()
    failure = wait_rejoin(stage, server, "failed", reason="so none was undone")
    assert "node-2: it must be upgraded first; node-3: it must be upgraded first" in failure["reason"]
    assert (int(server.value(UNSEEN)), leader_status(stage)["saved_errant"]) == (1, [])
    old.check_version()
    assert f"the former source {stage.name(server)}" in command(old, "status")

    make_leader(stage, old)
    upgraded.stop()
    upgraded.version = Version.NEW
    upgraded.start()
    assert int(server.value(UNSEEN)) == 1
    make_leader(stage, new)
    wait_rejoin(stage, server, "rewound")
    assert_equal_replica(stage, server)

    make_leader(stage, old)
    assert_equal_replica(stage, server)
    (saved,) = upgraded.status(local=True)["saved_errant"]
    assert saved["nodes"] == [new.name, upgraded.name]
    command(upgraded, "source", "errant", "fetch", saved["id"], "--file", str(file := tmp_path / "errant.binlog"))
    assert "'unseen'" in decoded(server, file.read_bytes())
