"""Kingbus does not acknowledge commits in place of the semi-sync replicas that another system's failover relies on."""

import itertools
import threading
from contextlib import closing

import pytest
from support.commands import kingbus
from support.nodes.ingest import Ingest
from support.servers import semi_sync
from support.servers.switching import replica_keyword
from support.testbeds.chain import SOURCE

from kingbus_node.binlog.constants import Flavor
from kingbus_node.config.schema import SourceSettings
from kingbus_node.dbserver.client.connection import ServerConnection
from kingbus_node.dbserver.semi_sync_dumps import enough_other_replicas
from kingbus_node.demo.servers.instance import Options
from kingbus_node.demo.servers.replication import Upstream, executed_gtids, replicate
from kingbus_node.demo.waiting import wait_until
from kingbus_node.util.addresses import Address
from kingbus_node.util.wakeup import Wakeup

REPLICA: dict[Flavor, Options] = {
    Flavor.MYSQL: {"plugin-load-add": "semisync_replica.so", "loose-rpl-semi-sync-replica-enabled": "ON"},
    Flavor.MARIADB: {"rpl-semi-sync-slave-enabled": "ON"},
}
NUMBERS = itertools.count()


def start_replica(pool, source):
    """Start a semi-sync replica. It shares the nodes' account, so only their marks tell the dumps apart."""
    replica = pool.server(SOURCE[source.flavor], REPLICA[source.flavor])
    replicate(replica, Upstream(source.port))
    return replica


def start_commit(source):
    writer = threading.Thread(target=source.sql, args=(f"CREATE DATABASE d{next(NUMBERS)}",), daemon=True)
    writer.start()
    return writer


def assert_acknowledged(source, writer=None):
    writer = writer or start_commit(source)
    writer.join(60)
    assert not writer.is_alive(), "nobody acknowledges the commit"
    assert semi_sync.variable(source, "status") == "ON"


def wait_for_source(node, **wanted):
    def found():
        source = node.status()["source"]
        return {name: source[name] for name in wanted}

    wait_until(lambda: found() == wanted, 90, f"the source's status to be {wanted}", found=lambda: str(found()))


def others_seen_by_prepare(source, directory):
    settings = SourceSettings.model_validate(Ingest(directory, source).settings)
    address = Address("127.0.0.1", source.port)
    with closing(Wakeup()) as wakeup, closing(ServerConnection.open(address, settings, wakeup)) as connection:
        return enough_other_replicas(connection)


@pytest.mark.long(but="mysql")
def test_commit_waits_for_the_other_replica_until_it_is_forgotten(pool, flavor):
    source = pool.server(SOURCE[flavor], semi_sync.OPTIONS[flavor])
    node = pool.node(source)
    semi_sync.wait_for_node(source)
    semi_sync.wait_without_replicas(source)
    assert_acknowledged(source)

    replica = start_replica(pool, source)
    wait_for_source(node, state="connected", semi_sync=False, other_acknowledgers=1, acknowledgers_missing=0)
    assert_acknowledged(source)
    assert "semi-sync left to other replicas" in kingbus(node, "status").stdout
    assert "--forget-other-replicas" in node.log_tail()
    assert node.status()["verdict"]["state"] == "healthy"
    refused = kingbus(node, "source", "set", "--forget-other-replicas", check=False)
    assert (refused.returncode, "still counts other semi-sync replicas (1)" in refused.stderr) == (1, True)

    # The other system fences the source. A restart must not end that.
    replica.sql(f"STOP {replica_keyword(replica)} IO_THREAD")
    before = node.executed_gtids()
    writer = start_commit(source)
    wait_until(lambda: node.executed_gtids() != before, 60, "the node to have the transaction")
    node.stop()
    node.start()
    wait_for_source(node, state="connected", semi_sync=False, other_acknowledgers=1, acknowledgers_missing=1)
    wait_until(lambda: (node.status()["source"]["commit_wait_seconds"] or 0) >= 3, 60, "status to show the wait")
    assert writer.is_alive()
    assert "--forget-other-replicas" in node.status()["verdict"]["text"]

    assert kingbus(node, "source", "set", "--forget-other-replicas").returncode == 0
    wait_for_source(node, state="connected", semi_sync=True, other_acknowledgers=0)
    assert_acknowledged(source, writer)


def test_cluster_with_semi_sync_off_reports_commits_that_wait_for_other_replicas(pool):
    source = pool.server(SOURCE[Flavor.MARIADB], semi_sync.OPTIONS[Flavor.MARIADB])
    node = pool.node(source, {"source": {"semi_sync": False}})
    wait_for_source(node, state="connected", semi_sync=False)
    semi_sync.wait_without_replicas(source)
    writer = start_commit(source)
    wait_until(lambda: "Kingbus does not acknowledge them" in node.status()["verdict"]["text"], 60, "status to say so")
    refused = kingbus(node, "source", "set", "--forget-other-replicas", check=False)
    assert (refused.returncode, "add --semi-sync" in refused.stderr) == (1, True)
    assert kingbus(node, "source", "set", "--semi-sync", "--forget-other-replicas").returncode == 0
    assert_acknowledged(source, writer)


@pytest.mark.long
def test_always_acknowledges_beside_another_replica(pool, flavor):
    source = pool.server(SOURCE[flavor], semi_sync.OPTIONS[flavor])
    replica = start_replica(pool, source)
    semi_sync.wait_for_node(source)
    node = pool.node(source, {"source": {"acknowledge": "always"}})
    semi_sync.wait_without_replicas(source)
    wait_for_source(node, state="connected", semi_sync=True, other_acknowledgers=0)
    replica.sql(f"STOP {replica_keyword(replica)} IO_THREAD")
    assert_acknowledged(source)


def test_dumps_of_a_hung_leader_and_of_a_second_cluster_are_no_other_replicas(pool):
    """MariaDB keeps the dump of a hung leader, and counts it."""
    source = pool.server(SOURCE[Flavor.MARIADB], semi_sync.OPTIONS[Flavor.MARIADB])
    cluster = pool.cluster(source)
    semi_sync.wait_for_node(source)
    semi_sync.wait_without_replicas(source)
    hung = cluster.wait_leader()
    hung.pause()
    try:
        second = pool.node(source, {"source": {"server_id": 300}, "serve": {"server_id": 301}})
        wait_until(lambda: semi_sync.clients(source) >= 3, 60, "the source to count all three dumps")
        wait_for_source(second, state="connected", semi_sync=True)
        wait_until(
            lambda: any(node.status(local=True)["source"]["semi_sync"] for node in cluster.followers(hung)),
            60,
            "the next leader to acknowledge",
        )
        assert_acknowledged(source)

        start_replica(pool, source)
        wait_for_source(second, state="connected", semi_sync=False, other_acknowledgers=1)
    finally:
        hung.resume()
    wait_for_source(hung, state="connected", semi_sync=False, other_acknowledgers=1)
    assert_acknowledged(source)
    wait_until(lambda: hung.executed_gtids() == executed_gtids(source), 60, "the cluster to go on reading")


def test_kingbus_acknowledges_while_the_source_needs_it_as_well(pool, tmp_path):
    """Before a cluster exists, the replicas of another account count."""
    source = pool.server(SOURCE[Flavor.MYSQL], semi_sync.OPTIONS[Flavor.MYSQL])
    source.sql("CREATE USER other IDENTIFIED BY 'secret'", "GRANT REPLICATION SLAVE ON *.* TO other")
    replica = pool.server(SOURCE[Flavor.MYSQL], REPLICA[Flavor.MYSQL])
    replicate(replica, Upstream(source.port, "other", "secret"))
    semi_sync.wait_for_node(source)
    assert others_seen_by_prepare(source, tmp_path / "prepare") == 1

    source.sql("SET GLOBAL rpl_semi_sync_source_wait_for_replica_count = 2")
    semi_sync.wait_without_replicas(source)
    assert others_seen_by_prepare(source, tmp_path / "prepare") == 0
    node = pool.node(source)
    wait_for_source(node, state="connected", semi_sync=True, other_acknowledgers=0)
    wait_until(lambda: semi_sync.variable(source, "status") == "ON", 60, "the source to wait for both")
    assert_acknowledged(source)
    assert others_seen_by_prepare(source, tmp_path / "prepare") == 0
