"""Heartbeats distinguish idle from dead: a node sends them to idle replicas, and expects them from its source."""

import os
import signal

import pytest
from support.testbeds.chain import Chain

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.instance import Server, text
from kingbus_node.demo.waiting import wait_until


def received(replica: Server) -> int:
    """Return how many heartbeats the replica reports having received."""
    if replica.flavor is Flavor.MARIADB:
        return int(text(replica.sql("SHOW STATUS LIKE 'Slave_received_heartbeats'")[0][1]))
    table = "performance_schema.replication_connection_status"
    return int(text(replica.value(f"SELECT COUNT_RECEIVED_HEARTBEATS FROM {table}")))


@pytest.mark.long(but="mysql")
def test_an_idle_replica_gets_heartbeats_and_stays_connected(chain: Chain) -> None:
    options = {"performance-schema": "ON"} if chain.source.flavor is Flavor.MYSQL else {}
    replica = chain.replica(options=options)
    chain.converge(replica)
    before = received(replica)
    wait_until(lambda: received(replica) >= before + 2, 30, "two heartbeats")
    chain.workload.small()
    chain.converge(replica)


@pytest.mark.long(but="mariadb")
def test_node_detects_hung_source_and_reconnects(chain: Chain) -> None:
    """After SIGSTOP the source's connections stay open, but it sends nothing."""
    chain.workload.small()
    chain.wait_node()
    os.kill(chain.source.pid, signal.SIGSTOP)
    try:
        wait_until(lambda: state(chain) == "connecting", 60, "the node to notice", found=lambda: state(chain))
    finally:
        os.kill(chain.source.pid, signal.SIGCONT)
    chain.workload.small()
    chain.converge(chain.replica())


def state(chain: Chain) -> str:
    source = chain.node.status()["source"]
    assert isinstance(source, dict)
    return str(source["state"])
