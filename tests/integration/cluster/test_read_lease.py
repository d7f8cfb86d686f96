"""A node without quorum contact closes its dumps, and refuses new ones until contact is restored.

The other nodes are paused (SIGSTOP), so they stop responding while their connections stay open.
"""

from collections.abc import Iterator
from contextlib import contextmanager

import pymysql
import pytest
from support.nodes.processes import NodeProcess
from support.testbeds.cluster_chain import ClusterChain
from support.testbeds.fixtures import Pool

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.instance import REPLICATION_PASSWORD, REPLICATION_USER, Server, connect
from kingbus_node.demo.servers.replication import Upstream, executed_gtids, replicate, status
from kingbus_node.demo.waiting import wait_until

SERVER_SHUTDOWN = 1053


@pytest.fixture(scope="module", params=list(Flavor), ids=str)
def shared(request: pytest.FixtureRequest, module_pool: Pool) -> ClusterChain:
    """Start a source and three nodes per flavor."""
    return ClusterChain.start(module_pool, Flavor(request.param), settings={"raft": {"election_timeout": "500ms"}})


@contextmanager
def paused(*nodes: NodeProcess) -> Iterator[None]:
    """Pause the nodes for the duration of the block."""
    try:
        for node in nodes:
            node.pause()
        yield
    finally:
        for node in nodes:
            node.resume()


def login_error(node: NodeProcess) -> int:
    """Return the error number of a login attempt, or 0 if it succeeds."""
    try:
        connect(node.port, user=REPLICATION_USER, password=REPLICATION_PASSWORD).close()
    except pymysql.err.MySQLError as error:
        return int(error.args[0])
    return 0


def receives(replica: Server) -> bool:
    now = status(replica)
    return now is not None and now.io_running == "Yes"


@pytest.mark.long(but="mariadb")
def test_isolated_follower_closes_dumps_until_quorum_returns(shared: ClusterChain) -> None:
    node = shared.follower
    replica = shared.replica(node)
    shared.converge(replica)
    others = [one for one in shared.cluster.nodes if one is not node]
    with paused(*others):
        wait_until(lambda: "quorum" in node.unready_reasons(), 60, "the node to say that it is not ready")
        wait_until(lambda: login_error(node) == SERVER_SHUTDOWN, 60, "logins to be refused with 1053")
        wait_until(lambda: not receives(replica), 60, "the replica to be told", found=lambda: str(status(replica)))
        now = status(replica)
        assert now is not None
        assert not now.broken, "it has to try again by itself"
    shared.workload.small()
    shared.converge(replica)
    wait_until(lambda: node.unready_reasons() == "", 60, "the node to be ready", found=node.unready_reasons)


def test_isolated_leader_steps_down_and_commits_nothing(shared: ClusterChain) -> None:
    shared.settle()
    leader = shared.leader
    others = shared.cluster.followers(leader)
    held = leader.executed_gtids()
    with paused(*others):
        wait_until(lambda: leader.status(local=True)["role"] != "leader", 60, "the leader to step down")
        shared.workload.small(3)
        assert leader.executed_gtids() == held
        wait_until(lambda: "quorum" in leader.unready_reasons(), 60, "the node to say that it is not ready")
    shared.settle()


def test_serve_processes_disconnect_replicas_when_core_hangs(shared: ClusterChain) -> None:
    node = shared.follower
    replica = shared.replica(node)
    shared.converge(replica)
    node.pause_core()
    try:
        wait_until(lambda: not receives(replica), 60, "the replica to be told", found=lambda: str(status(replica)))
    finally:
        node.resume()
    shared.workload.small()
    shared.converge(replica)


@pytest.mark.long(but="mysql")
def test_restarted_node_serves_after_catching_up(shared: ClusterChain) -> None:
    """The replica is ahead of the node, and must be kept waiting instead of being refused."""
    node = shared.follower
    replica = shared.replica(shared.leader)
    node.kill()
    shared.workload.blobs((8 << 20, 8 << 20))
    shared.workload.small()
    others = [one for one in shared.cluster.nodes if one is not node]
    shared.wait_gtids(executed_gtids(shared.source), *others)
    node.launch()
    replicate(replica, Upstream(node.port))
    shared.workload.small()
    shared.converge(replica)
