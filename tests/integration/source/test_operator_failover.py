"""Another system promotes the servers, under writes. Kingbus follows it, and does not weaken its semi-sync."""

import pytest
from support.servers.operators import MariadbOperator, Moco

from kingbus_node.demo.servers.compare import differences
from kingbus_node.demo.servers.replication import Upstream, caught_up, executed_gtids, replicate, status, wait_caught_up
from kingbus_node.demo.waiting import wait_until

LOGGING = {"log-slave-updates": "ON"}


def attach(pool, operator):
    """Start a node with the default semi-sync settings behind the Service, and a replica of the node."""
    source = {"endpoints": [f"127.0.0.1:{operator.service.port}"]}
    if operator.primary.public_key:
        keys = pool.directory / "keys.pem"
        keys.write_text("".join(server.public_key.read_text() for server in (operator.primary, *operator.replicas)))
        source["public_key_file"] = str(keys)
    for replica in operator.replicas:
        wait_caught_up(operator.primary, replica)
    node = pool.node(operator.primary, {"source": source})
    replica = pool.server(operator.release)
    replicate(replica, Upstream(node.port))
    wait_for_source(node, lambda source: source["other_acknowledgers"] and not source["semi_sync"], "no semi-sync")
    return node, replica


def wait_for_source(node, holds, what):
    wait_until(lambda: holds(node.status()["source"]), 90, what, found=lambda: str(node.status()["source"]))


def wait_until_followed(operator, node, replica):
    operator.wait_for_commits()
    wanted = executed_gtids(operator.primary)
    wait_until(
        lambda: caught_up(replica, wanted),
        90,
        "the cluster to follow",
        found=lambda: f"{node.status()['source']}, {status(replica)}",
    )


def assert_replica_equals_primary(operator, replica):
    operator.primary.sql("SET GLOBAL read_only = ON")
    wait_caught_up(operator.primary, replica)
    assert differences(operator.primary, replica) == []
    assert operator.lost_commits() == set()


@pytest.mark.parametrize(
    ("kind", "options"), [pytest.param(Moco, {}, id="moco"), pytest.param(MariadbOperator, LOGGING, id="mariadb")]
)
def test_cluster_follows_a_switchover_and_a_failover_and_acknowledges_for_no_replica(pool, kind, options):
    operator = kind(pool, options)
    node, replica = attach(pool, operator)
    with operator.writing():
        operator.wait_for_commits()
        operator.switch_over()
        wait_until_followed(operator, node, replica)

        # The cluster loses the primary first, so that its log cannot be ahead of the replicas.
        operator.service.admits = b"no client sends this"
        operator.service.cut_now()
        operator.wait_for_commits()
        operator.primary.kill()
        operator.fail_over()
        operator.service.admits = b""
        wait_until_followed(operator, node, replica)
        assert_replica_equals_primary(operator, replica)

        # Now the operator replaces a primary that lives, and that the cluster reads.
        operator.primary.sql("SET GLOBAL read_only = OFF")
        operator.wait_for_commits()
        operator.stop_receivers()
        wait_for_source(node, lambda source: (source["commit_wait_seconds"] or 0) >= 1, "commits to wait")

    operator.primary.kill()
    operator.fail_over()
    assert operator.lost_commits() == set()


def test_cluster_follows_a_mariadb_primary_that_has_logged_nothing_and_cleared_its_position(pool):
    """These are mariadb-operator's defaults. Only the number of its first GTID shows what the new primary has."""
    operator = MariadbOperator(pool)
    node, replica = attach(pool, operator)

    def wait_for_last_transactions():
        wait_until(lambda: node.executed_gtids() == executed_gtids(operator.primary), 90, "the node to have all")

    operator.before_reset = wait_for_last_transactions
    with operator.writing():
        operator.wait_for_commits()
        operator.switch_over()
        wait_until_followed(operator, node, replica)
        assert_replica_equals_primary(operator, replica)

        # Transactions that the cluster has not read by the switchover are in no binlog afterwards.
        operator.before_reset = lambda: None
        node.stop()
        operator.primary.sql("SET GLOBAL read_only = OFF")
        operator.wait_for_commits()
        operator.switch_over()
    node.start(ready=False)
    wait_until(lambda: "purged binary logs that Kingbus needs" in node.log_tail(), 90, "the gap", found=node.log_tail)
    wait_for_source(node, lambda source: source["state"] == "refused", "a refusal")
