"""A log without GTIDs is continued: that of the last release in a rolling upgrade, and older ones after a stop."""

import shutil
from contextlib import closing

import pytest
from support.testbeds.chain import NO_GTIDS, Chain
from support.tools import cache_directory
from support.workloads.workload import Workload

from compatibility.observe import MYSQL, TIMEOUT, binlog_digests, has_copied_log, verify_log
from compatibility.recording import SOURCE_PORT, extract, nodes_without_gtids
from compatibility.versions import LATEST, WITH_BACKUPS, Version, cluster_of, earlier_ones_long
from kingbus_node.demo.servers.instance import data_template
from kingbus_node.demo.servers.releases import locked
from kingbus_node.demo.waiting import wait_until


@pytest.fixture(autouse=True)
def _fixed_addresses(pool):
    with locked(cache_directory() / "released-cluster.lock"), closing(pool):
        yield


@pytest.mark.parametrize("release", earlier_ones_long(WITH_BACKUPS))
def test_released_log_without_gtids_is_continued_after_an_upgrade(pool, release):
    extract(release, pool.directory, "without-gtids")
    source = pool.new_server(MYSQL, NO_GTIDS, SOURCE_PORT)
    shutil.copytree(data_template(source.binaries), source.data)
    shutil.copytree(pool.directory / "source", source.data, dirs_exist_ok=True)
    workload = Workload(source.start()).create()
    others = Version.OLD if release == LATEST else Version.NEW
    nodes = nodes_without_gtids(source, pool.directory, [Version.NEW, others, others])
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

    for leader in nodes[:2]:  # each resumes at the position that the one before it has stored
        wait_until(lambda leader=leader: has_made_leader(leader), TIMEOUT, f"{leader!r} to lead", interval=0.1)
        write_and_compare()
        leader.check_version()
        verify_log(leader)
    assert not has_copied_log(nodes[0])
