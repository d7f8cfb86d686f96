"""MySQL 5.7 as a source and as a replica."""

import pytest
from support.manual.compatibility import name_of
from support.servers.semi_sync import NEVER, variable, wait_for_node
from support.servers.switching import switch_to
from support.testbeds.chain import Chain
from support.testbeds.compare_files import assert_files_equal
from support.workloads.workload import Workload

from kingbus_node.demo.servers.replication import FilePosition, Upstream, replicate
from kingbus_node.demo.waiting import wait_until

RELEASE = "mysql-5.7"
SEMI_SYNC = {
    "plugin-load-add": "semisync_master.so",
    "loose-rpl-semi-sync-master-enabled": "ON",
    "loose-rpl-semi-sync-master-timeout": NEVER,
    "loose-rpl-semi-sync-master-wait-no-slave": "OFF",
}


def wait_for_text(node, command, words):
    wait_until(lambda: words in str(command()), 60, f"{node!r} to report {words!r}", found=lambda: str(command()))


def test_mysql_5_7_is_a_semi_sync_source_and_a_replica(pool):
    source = pool.server(RELEASE, SEMI_SYNC)
    chain = Chain(pool, Workload(source).create(), pool.node(source, {"source": {"semi_sync": True}}))
    wait_for_node(source)
    unacknowledged = variable(source, "no_tx")  # the commits before the node connected
    replica = chain.replica(release=RELEASE)
    chain.workload.everything()
    chain.converge(replica)
    assert variable(source, "no_tx") == unacknowledged
    assert_files_equal(chain)


@pytest.mark.long
def test_replicas_of_5_7_survive_kills_of_source_and_node(pool, reads, works):
    source = pool.server(RELEASE)
    chain = Chain(pool, Workload(source).create(), pool.node(source, {"source": {"compression": ["zlib"]}}))
    by_gtid, by_file = chain.replica(release=RELEASE), chain.replica(FilePosition(), RELEASE)
    newer = chain.replica(release="mysql-8.0")
    for process in (source, chain.node):
        chain.workload.everything()
        process.kill()
        process.start()
    chain.workload.everything()
    chain.converge(by_gtid, by_file, newer)
    assert_files_equal(chain)
    reads(source, "compression: zlib")
    for replica, mode in ((by_gtid, "auto-position"), (by_file, "file and position"), (newer, "auto-position")):
        works(f"{name_of(replica)} replica", mode, name_of(source))


@pytest.mark.long
@pytest.mark.parametrize("successor", [RELEASE, "mysql-8.0"])
def test_a_5_7_source_is_replaced_by_its_replica(pool, reads, successor):
    source, second = pool.server(RELEASE), pool.server(successor)
    replicate(second, Upstream(source.port))
    settings = {"source": {"get_public_key": True, "public_key_file": second.public_key and str(second.public_key)}}
    chain = Chain(pool, Workload(source).create(), pool.node(source, settings))
    replica = chain.replica(release=successor)
    chain.workload.everything()
    chain = switch_to(chain, second)
    chain.workload.everything()
    chain.converge(replica)
    reads(second, "a switch from MySQL 5.7")


@pytest.mark.long
def test_a_5_7_replica_without_log_slave_updates_is_refused_as_source(pool):
    source, replica = pool.server(RELEASE), pool.server(RELEASE, {"log-slave-updates": "OFF"})
    replicate(replica, Upstream(source.port))
    node = pool.node(replica, ready=False)
    wait_for_text(node, node.status, "is a replica that does not log what it replicates")


@pytest.mark.long
def test_failover_is_refused_on_5_7_and_replication_continues(pool):
    source, candidate = pool.server(RELEASE, SEMI_SYNC), pool.server(RELEASE)
    for server in (source, candidate):
        server.sql("SET sql_log_bin = 0", "GRANT ALL ON *.* TO repl@'%'")
    failover = {"mode": "manual", "candidates": [f"127.0.0.1:{candidate.port}"]}
    node = pool.node(source, {"source": {"semi_sync": True, "failover": failover}})
    chain = Chain(pool, Workload(source).create(), node)
    replicate(candidate, chain.upstream)
    wait_for_text(node, node.status, "failover needs MySQL 8.0.26 or newer")
    status, answer = node.request("POST", "/v1/source/promote", {"to": f"127.0.0.1:{candidate.port}"})
    assert status == 409
    assert "failover needs MySQL 8.0.26 or newer" in str(answer)
    chain.workload.small()
    chain.converge(candidate)
