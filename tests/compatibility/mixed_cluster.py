"""A cluster of released and working-tree nodes between a real semi-sync source and a real replica."""

import itertools

from support.servers import semi_sync
from support.testbeds.chain import Chain
from support.testbeds.fixtures import Pool
from support.workloads.workload import Workload

from compatibility.observe import MYSQL, TIMEOUT, binlog_digests, call, local_status
from compatibility.versions import Version, VersionedNode, cluster_of
from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.compare import differences
from kingbus_node.demo.servers.instance import Server
from kingbus_node.demo.servers.managed import START_FENCED, accounts, failover_settings
from kingbus_node.demo.servers.replication import Upstream, executed_gtids, replicate, wait_caught_up
from kingbus_node.demo.waiting import wait_until

SEGMENT_BYTES = 256 << 10


class MixedCluster:
    """Three voters that manage a source and one failover candidate, which replicates from the cluster.

    Tests share one instance and run in any order. They may change the leader, the version of a node and which server
    is the source, but they leave all three nodes running and replicating.
    """

    def __init__(self, pool: Pool) -> None:
        """Start the servers and the nodes. The OLD nodes run the last release."""
        self._pool = pool
        self._numbers = itertools.count(1)
        self._servers = [pool.server(MYSQL, START_FENCED[Flavor.MYSQL]) for _ in range(2)]
        source, replica = self._servers
        source.sql(*accounts(source.binaries))
        self.workload = Workload(source).create()
        self._settings: dict[str, dict[str, object]] = {
            "source": failover_settings(pool.directory, self._servers, [source.port, replica.port], "manual"),
            "storage": {"segment_bytes": SEGMENT_BYTES},
            "raft": {"election_timeout": "5s"},  # the tests choose the leader, also on a busy machine
        }
        self.nodes = [self._new_node(version) for version in (Version.OLD, Version.NEW, Version.NEW)]
        self.cluster = cluster_of(pool, source, self.nodes).start()
        replicate(replica, Upstream(self.nodes[0].port))
        self.wait_protected()
        for node in self.nodes:
            node.check_version()

    @property
    def source(self) -> Server:
        return self.workload.source

    @property
    def replica(self) -> Server:
        return next(server for server in self._servers if server is not self.source)

    def node(self, version: Version) -> VersionedNode:
        """Return a voter that runs `version`. If none does, restart one with it."""
        for node in self.nodes:
            if node.version is version:
                return node
        node = self.nodes[-1]
        node.stop()
        node.version = version
        node.start().check_version()
        return node

    def start_outsider(self, version: Version) -> VersionedNode:
        """Start a node with an empty data directory that is not a member. The caller ends it."""
        node = self._new_node(version)
        self._pool._nodes.append(node)
        return node.start(ready=False)

    def make_leader(self, node: VersionedNode) -> None:
        """Transfer leadership to `node`, and wait until all nodes follow it and commits wait for it."""
        self.transfer_leadership(node)
        self.wait_replicating()

    def transfer_leadership(self, node: VersionedNode) -> None:
        """Make all nodes follow `node`. The source may be down."""

        def leads() -> bool:
            if all(local_status(member)["leader"] == node.name for member in self.nodes):
                return True
            if (leader := self.cluster.wait_leader()) is not node:
                leader.request("POST", "/v1/leader/transfer", {"to": node.name})  # refused while `node` is behind
            return False

        wait_until(leads, TIMEOUT, f"{node!r} to lead", interval=0.1)

    def wait_replicating(self) -> None:
        """Wait until the leader is the source's semi-sync replica."""

        def source_status() -> dict[str, object]:
            return dict(local_status(self.cluster.wait_leader())["source"])

        def is_connected() -> bool:
            status = source_status()
            return status["state"] == "connected" and status["semi_sync"] is True

        wait_until(is_connected, TIMEOUT, "the leader to connect", interval=0.1, found=lambda: str(source_status()))
        self.cluster.wait_ready()

    def wait_protected(self) -> None:
        """Wait until the replica could be promoted without loss."""

        def primary() -> dict[str, object]:
            return dict(call(self.cluster.wait_leader(), "GET", "/v1/source/primary")["protected"])

        what = "the source to be protected"
        wait_until(lambda: primary()["state"] == "protected", TIMEOUT, what, interval=0.1, found=lambda: str(primary()))

    def write(self) -> None:
        """Commit small and large transactions into a new binlog, and assert that each was acknowledged."""
        acknowledged = int(semi_sync.variable(self.source, "yes_tx"))
        unacknowledged = semi_sync.variable(self.source, "no_tx")
        self.workload.flush_logs()
        self.workload.blobs((SEGMENT_BYTES,))  # fills a segment, so the rest goes into a new one
        self.workload.many_rows(200)
        self.workload.tagged()
        self.workload.small(20)
        assert int(semi_sync.variable(self.source, "yes_tx")) >= acknowledged + 20
        assert semi_sync.variable(self.source, "no_tx") == unacknowledged

    def check_replication(self, *more_nodes: VersionedNode) -> None:
        """Write to the source, then assert that all nodes serve the same bytes and the replica has the same rows."""
        self.write()
        nodes = [*self.nodes, *more_nodes]
        for node in nodes:
            Chain(self._pool, self.workload, node).wait_node()
        first, *others = (binlog_digests(node.port) for node in nodes)
        assert others == [first] * len(others)
        # After a switchover the source has other file names and other old files, so only the newest is comparable.
        (newest,) = binlog_digests(self.source.port, self.source.binary_logs()[-1:]).values()
        assert first[max(first)] == newest
        wait_caught_up(self.source, self.replica, TIMEOUT)
        assert executed_gtids(self.replica) == executed_gtids(self.source)
        assert differences(self.source, self.replica) == []

    def _new_node(self, version: Version) -> VersionedNode:
        directory = self._pool.directory / f"node-{next(self._numbers)}"
        return VersionedNode(self._servers[0], directory, version, self._settings)
