"""A cluster replicates from another cluster, and needs no command when that one changes its leader or its source."""

import pytest
from support.nodes.processes import NodeProcess
from support.servers.switching import promote, restart_receiver
from support.testbeds.chain import Chain
from support.testbeds.cluster_chain import ClusterChain
from support.testbeds.fixtures import Pool

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.compare import differences
from kingbus_node.demo.servers.instance import Server
from kingbus_node.demo.servers.replication import FilePosition, wait_caught_up


def assert_equal(source: Server, *replicas: Server) -> None:
    for replica in replicas:
        wait_caught_up(source, replica, 90)
        assert differences(source, replica) == []


def file_names(node: NodeProcess) -> list[str]:
    _, files = node.request("GET", "/v1/binlogs")
    assert isinstance(files, list)
    return [file["name"] for file in files]


@pytest.mark.long
def test_downstream_cluster_follows_leader_change_and_promotion(pool: Pool, flavor: Flavor) -> None:
    upstream = ClusterChain.start(pool, flavor)
    leader = upstream.leader
    # The leader comes first, so that killing it also cuts the downstream cluster's connection.
    endpoints = [f"{node.place.host}:{node.port}" for node in (leader, *upstream.cluster.followers(leader))]
    node = pool.node(upstream.source, {"source": {"endpoints": endpoints, "server_id": 4321}})
    downstream = Chain(pool, upstream.workload, node)
    replicas = downstream.replica(), downstream.replica(FilePosition())
    candidate = upstream.replica(upstream.follower)
    upstream.workload.small(5)
    assert_equal(upstream.source, *replicas)

    leader.kill()
    upstream.workload.small(5)
    assert_equal(upstream.source, *replicas, candidate)

    upstream.source.kill()
    promote(candidate)
    upstream.leader.command("POST", "/v1/source/switch", {"endpoints": [f"127.0.0.1:{candidate.port}"]})
    workload = upstream.workload.at(candidate)
    workload.small(5)
    assert_equal(candidate, *replicas)

    # Positions in the new source's files must also hold for a new connection, at both levels.
    node.stop()
    workload.small(5)
    node.start()
    for replica in replicas:
        restart_receiver(replica)
    assert_equal(candidate, *replicas)
    assert file_names(node) == file_names(upstream.leader)
