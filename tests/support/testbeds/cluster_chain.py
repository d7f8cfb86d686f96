"""A replication chain through a cluster: a source, several nodes, and their replicas."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.nodes.node_process import Settings
from kingbus_node.demo.servers.compare import differences
from kingbus_node.demo.servers.instance import Options, Server
from kingbus_node.demo.servers.replication import Upstream, executed_gtids, replicate, wait_caught_up
from kingbus_node.demo.waiting import wait_until
from support.nodes.processes import ClusterProcess, NodeProcess, Placement
from support.testbeds.chain import SOURCE, Chain
from support.testbeds.compare_files import assert_files_equal
from support.workloads.workload import Workload

if TYPE_CHECKING:
    from support.testbeds.fixtures import Pool


@dataclass(frozen=True, slots=True)
class ClusterChain:
    """A source with its workload, and a cluster; replicas are added by `replica`."""

    pool: Pool
    workload: Workload
    cluster: ClusterProcess

    @classmethod
    def start(
        cls,
        pool: Pool,
        flavor: Flavor,
        *,
        size: int = 3,
        options: Options | None = None,
        settings: Settings | None = None,
        places: Sequence[Placement] = (),
    ) -> ClusterChain:
        """Start a source of the flavour's default release with the workload's tables, and a cluster."""
        source = pool.server(SOURCE[flavor], options)
        return cls(pool, Workload(source).create(), pool.cluster(source, size, settings, places))

    @property
    def source(self) -> Server:
        return self.workload.source

    @property
    def leader(self) -> NodeProcess:
        """The leader; waits until there is one."""
        return self.cluster.wait_leader()

    @property
    def follower(self) -> NodeProcess:
        """Any running follower."""
        return self.cluster.followers(self.leader)[0]

    def replica(self, node: NodeProcess, options: Options | None = None) -> Server:
        """Start a server that replicates from `node` by GTID."""
        replica = self.pool.server(SOURCE[self.source.flavor], options)
        replicate(replica, upstream(node))
        return replica

    def at(self, node: NodeProcess) -> Chain:
        """Return the chain through one node."""
        return Chain(self.pool, self.workload, node)

    def settle(self) -> None:
        """Start any stopped nodes, and wait until all have the source's executed set and binlog position."""
        for node in self.cluster.nodes:
            node.launch()
        self.cluster.wait_ready()
        for node in self.cluster.nodes:
            self.at(node).wait_node()

    def converge(self, *replicas: Server) -> None:
        """Wait until all nodes and the replicas have caught up, and assert that the replicas equal the source."""
        self.settle()
        for replica in replicas:
            wait_caught_up(self.source, replica, 90)
        for replica in replicas:
            assert differences(self.source, replica) == []
            if replica.flavor is Flavor.MYSQL:
                assert executed_gtids(replica) == executed_gtids(self.source), (
                    "promise 5: each GTID once, and none of its own"
                )

    def assert_files_equal(self, since: str = "") -> None:
        """Assert that every node serves the source's files byte for byte, starting with the file `since`."""
        for node in self.cluster.nodes:
            assert_files_equal(self.at(node), since)

    def wait_gtids(self, gtids: str, *nodes: NodeProcess, timeout: float = 90.0) -> None:
        """Wait until the executed set of these nodes is exactly `gtids`."""
        for node in nodes:
            chain = self.at(node)
            wait_until(
                lambda chain=chain: chain.holds(gtids),  # type: ignore[misc]
                timeout,
                f"{node!r} to hold {gtids}",
                interval=0.05,
                found=node.executed_gtids,
            )


def upstream(node: NodeProcess) -> Upstream:
    """Return the address that a replica of the node connects to."""
    return Upstream(node.port, host=node.place.host)
