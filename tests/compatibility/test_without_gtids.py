"""A log without GTIDs is shared with the releases that can read it, and never with those that assume GTIDs."""

import pytest
from support.testbeds.chain import NO_GTIDS, Chain
from support.workloads.workload import Workload

from compatibility.observe import MYSQL, TIMEOUT, binlog_digests, has_copied_log, local_status, verify_log
from compatibility.versions import BEFORE_BACKUPS, WITH_BACKUPS, Version, VersionedNode, cluster_of, earlier_ones_long
from kingbus_node.demo.waiting import wait_until


def test_source_is_refused_until_all_nodes_are_upgraded_and_none_can_go_back(pool):
    source = pool.server(MYSQL)
    workload = Workload(source).create()
    versions = Version.NEW, Version.NEW, Version.OLD
    nodes = [
        VersionedNode(source, pool.directory / f"node-{number}", version, {}, BEFORE_BACKUPS[-1])
        for number, version in enumerate(versions, 1)
    ]
    cluster, old = cluster_of(pool, source, nodes).start(), nodes[-1]

    source.stop()
    source.options = {**source.options, "gtid-mode": "OFF_PERMISSIVE"}
    source.start()
    workload.small(3)

    def new_leaders_error():
        if (leader := cluster.wait_leader()) is old:
            leader.request("POST", "/v1/leader/transfer", {"to": nodes[0].name})
        return str(local_status(leader)["source"]["error"])

    refusal = f"a release that needs GTIDs, or cannot be reached: {old.name}"
    wait_until(lambda: refusal in new_leaders_error(), TIMEOUT, "the refusal", found=new_leaders_error)

    old.stop()
    old.version = Version.NEW
    old.start()
    for node in nodes:
        Chain(pool, workload, node).wait_node()

    old.stop()
    old.version = Version.OLD
    old.start(ready=False)
    wait_until(lambda: "upgrade it" in old.log_tail(), TIMEOUT, "the others to refuse it", found=old.log_tail)
    assert not old.is_ready()


@pytest.mark.parametrize("release", earlier_ones_long(WITH_BACKUPS))
def test_released_log_without_gtids_is_continued_through_a_rolling_upgrade(pool, release):
    source = pool.server(MYSQL, NO_GTIDS)
    workload = Workload(source).create()
    nodes = [VersionedNode(source, pool.directory / f"node-{n}", Version.OLD, {}, release) for n in (1, 2, 3)]
    cluster = cluster_of(pool, source, nodes).start()

    def write_and_compare():
        workload.flush_logs()
        workload.small(5)
        for node in nodes:
            Chain(pool, workload, node).wait_node()
        expected = binlog_digests(source.port)
        assert [binlog_digests(node.port) for node in nodes] == [expected] * len(nodes)

    def has_made_leader(node):
        if (leader := cluster.wait_leader()) is not node:
            leader.request("POST", "/v1/leader/transfer", {"to": node.name})  # refused while `node` is behind
        return leader is node

    write_and_compare()
    upgraded, old, _ = nodes
    upgraded.kill()
    upgraded.version = Version.NEW
    upgraded.start()
    for leader in (upgraded, old):  # each resumes at the position that the other version has stored
        wait_until(lambda leader=leader: has_made_leader(leader), TIMEOUT, f"{leader!r} to lead", interval=0.1)
        write_and_compare()
        leader.check_version()
        verify_log(leader)
    assert not has_copied_log(upgraded)
