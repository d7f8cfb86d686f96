"""A cluster of real processes loses its leader in every possible way, under load and while replicas read.

After each test, every node holds exactly what the source has executed, and every replica has the source's tables and no
errant transactions. At the end, the binlogs of all nodes equal the source's byte for byte.
"""

import pytest
from support.nodes.processes import NodeProcess
from support.testbeds.cluster_chain import ClusterChain
from support.testbeds.fixtures import Pool

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.instance import Server
from kingbus_node.demo.servers.replication import FilePosition, Upstream, replicate, status
from kingbus_node.demo.waiting import wait_until

ROUNDS = 3
# Avoids spurious elections and lost quorums on a busy machine. A killed leader is still detected at once.
SETTINGS = {"raft": {"election_timeout": "4s"}}


@pytest.fixture(scope="module", params=list(Flavor), ids=str)
def shared(request: pytest.FixtureRequest, module_pool: Pool) -> ClusterChain:
    """Start a source and three nodes per flavor, shared by all tests."""
    return ClusterChain.start(module_pool, Flavor(request.param), settings=SETTINGS)


@pytest.fixture(scope="module")
def replicas(shared: ClusterChain) -> list[Server]:
    """Start one replica on each node."""
    return [shared.replica(node) for node in shared.cluster.nodes]


@pytest.mark.long(but="mysql")
def test_replicas_converge_after_leader_kill(shared: ClusterChain, replicas: list[Server]) -> None:
    with shared.workload.in_background():
        for round_ in range(ROUNDS):
            shared.workload.random_transactions(seed=round_, count=20)
            leader = shared.leader
            leader.kill()
            shared.cluster.wait_leader(other_than=leader)
            shared.workload.everything()
            leader.start()
    shared.converge(*replicas)


@pytest.mark.long
def test_replicas_converge_after_follower_kill(shared: ClusterChain, replicas: list[Server]) -> None:
    with shared.workload.in_background():
        for round_ in range(2):
            follower = shared.follower
            follower.kill()
            shared.workload.random_transactions(seed=round_, count=40)
            follower.start()
    shared.converge(*replicas)


@pytest.mark.long(but="mysql")
def test_replicas_converge_after_all_nodes_are_killed(shared: ClusterChain, replicas: list[Server]) -> None:
    with shared.workload.in_background():
        for round_ in range(2):
            shared.workload.random_transactions(seed=round_, count=20)
            shared.cluster.kill()
            shared.workload.small()
            shared.cluster.start()
    shared.converge(*replicas)


@pytest.mark.parametrize("all_processes", [True, False], ids=["all-processes", "core-only"])
@pytest.mark.long(but="mysql-core-only")
def test_replicas_converge_after_leader_pause(
    all_processes: bool, shared: ClusterChain, replicas: list[Server]
) -> None:
    with shared.workload.in_background():
        leader = shared.leader
        if all_processes:
            leader.pause()
        else:
            leader.pause_core()
        try:
            others = [node for node in shared.cluster.nodes if node is not leader]
            shared.cluster.wait_leader(among=others)
            shared.workload.random_transactions(seed=1, count=20)
        finally:
            leader.resume()
        shared.workload.random_transactions(seed=2, count=20)
    shared.converge(*replicas)


@pytest.mark.long(but="mariadb")
def test_leader_transfers_leadership_on_shutdown(shared: ClusterChain, replicas: list[Server]) -> None:
    """It also exits with code 0."""
    with shared.workload.in_background():
        leader = shared.leader
        log_size = leader.log.stat().st_size
        leader.stop()
        assert b"transferred leadership to" in leader.log.read_bytes()[log_size:]
        shared.workload.random_transactions(seed=1, count=20)
        leader.start()
    shared.converge(*replicas)


@pytest.mark.long(but="mariadb")
def test_leadership_transfer_keeps_replicas_connected(shared: ClusterChain, replicas: list[Server]) -> None:
    shared.converge(*replicas)

    def one_each() -> list[list[object]] | None:
        """A node learns of connects and disconnects with a short delay."""
        now = [connections(node) for node in shared.cluster.nodes]
        return now if [len(ids) for ids in now] == [1, 1, 1] else None

    connected = wait_until(
        one_each, 60, "a replica on each node", found=lambda: str([*map(connections, shared.cluster.nodes)])
    )
    leader = shared.leader
    with shared.workload.in_background():
        leader.command("POST", "/v1/leader/transfer", {})
        shared.cluster.wait_leader(other_than=leader)
        shared.workload.random_transactions(seed=1, count=20)
    shared.converge(*replicas)
    assert [connections(node) for node in shared.cluster.nodes] == connected


def connections(node: NodeProcess) -> list[object]:
    """Return the connection IDs of the node's replicas."""
    replicas = node.status(local=True)["replicas"]
    assert isinstance(replicas, list)
    return sorted(replica["connection"] for replica in replicas)


@pytest.mark.long(but="mariadb")
def test_replica_moves_between_nodes_under_load(shared: ClusterChain, replicas: list[Server]) -> None:
    replica = replicas[0]
    with shared.workload.in_background():
        for round_ in range(2):
            for node in shared.cluster.nodes:
                shared.workload.random_transactions(seed=round_, count=5)
                replicate(replica, Upstream(node.port))
    shared.converge(*replicas)
    word = "REPLICA" if replica.flavor is Flavor.MYSQL else "SLAVE"
    for node in shared.cluster.nodes:  # file names and positions are the same on all nodes
        replica.sql(f"STOP {word}")
        reached = status(replica)
        assert reached is not None
        shared.workload.small()
        replicate(replica, Upstream(node.port), FilePosition(reached.executed_file, reached.executed_position))
        shared.converge(*replicas)


def test_binlogs_of_all_nodes_equal_the_source(shared: ClusterChain) -> None:
    shared.settle()
    shared.assert_files_equal()
