"""A log without GTIDs is continued: that of the last release in a rolling upgrade, and older ones after a stop."""

import pytest
from support.testbeds.chain import NO_GTIDS, Chain
from support.workloads.workload import Workload

from compatibility.observe import MYSQL, TIMEOUT, binlog_digests, has_copied_log, verify_log
from compatibility.versions import LATEST, WITH_BACKUPS, Version, VersionedNode, cluster_of, earlier_ones_long
from kingbus_node.demo.waiting import wait_until


@pytest.mark.parametrize("release", earlier_ones_long(WITH_BACKUPS))
def test_released_log_without_gtids_is_continued_after_an_upgrade(pool, release):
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
    upgraded = nodes[:1] if release == LATEST else nodes
    for node in upgraded:
        node.kill()
    for node in upgraded:
        node.version = Version.NEW
        node.start(ready=False)
    cluster.wait_ready()
    for leader in nodes[:2]:  # each resumes at the position that the one before it has stored
        wait_until(lambda leader=leader: has_made_leader(leader), TIMEOUT, f"{leader!r} to lead", interval=0.1)
        write_and_compare()
        leader.check_version()
        verify_log(leader)
    assert not has_copied_log(nodes[0])
