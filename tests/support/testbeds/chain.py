"""The replication chain of most integration tests: a source, one node, and the node's replicas."""

from dataclasses import dataclass
from typing import TYPE_CHECKING

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.nodes.node_process import Settings
from kingbus_node.demo.servers.compare import differences
from kingbus_node.demo.servers.instance import Options, Server, text
from kingbus_node.demo.servers.replication import FilePosition, Upstream, executed_gtids, replicate, wait_caught_up
from kingbus_node.demo.waiting import wait_until
from support.nodes.processes import NodeProcess
from support.workloads.workload import Workload

if TYPE_CHECKING:
    from support.testbeds.fixtures import Pool

SOURCE = {Flavor.MYSQL: "mysql-8.4", Flavor.MARIADB: "mariadb-10.11"}
NO_GTIDS: Options = {"gtid-mode": "OFF", "enforce-gtid-consistency": "OFF"}
"""MySQL's own defaults."""
_ENCRYPTION_HEADER = 512
"""The header size of an encrypted MySQL binlog, which positions do not count."""
REPLICAS = {Flavor.MYSQL: ("mysql-8.4", "mysql-9.7"), Flavor.MARIADB: ("mariadb-10.11", "mariadb-11.8")}


@dataclass(frozen=True, slots=True)
class Chain:
    """A source with its workload, and a node; replicas are added by `replica`."""

    pool: Pool
    workload: Workload
    node: NodeProcess

    @classmethod
    def start(
        cls, pool: Pool, flavor: Flavor, *, options: Options | None = None, settings: Settings | None = None
    ) -> Chain:
        """Start a source of the flavour's default release with the workload's tables, and a node."""
        source = pool.server(SOURCE[flavor], options)
        return cls(pool, Workload(source).create(), pool.node(source, settings))

    @property
    def source(self) -> Server:
        return self.workload.source

    @property
    def upstream(self) -> Upstream:
        """The address that a replica of the node connects to."""
        return Upstream(self.node.port, host=self.node.place.host)

    @property
    def releases(self) -> tuple[str, ...]:
        """The releases that replicas of this flavour are tested with."""
        return REPLICAS[self.source.flavor]

    def replica(self, start: FilePosition | None = None, release: str = "", options: Options | None = None) -> Server:
        """Start a server that replicates from the node, by GTID or from the file position `start`."""
        replica = self.pool.server(release or SOURCE[self.source.flavor], options)
        replicate(replica, self.upstream, start)
        return replica

    def holds(self, gtids: str) -> bool:
        """Return whether the node's executed set is exactly `gtids`; False if it does not respond."""
        try:
            return self.node.executed_gtids() == gtids
        except OSError:
            self.node.check()
            return False

    def at_end(self) -> bool:
        """Return whether this node (not its leader) has reached the end of the source's last binlog.

        GTIDs cannot show that, because a new file may have none yet. False if the node does not respond.
        """
        name, size, *more = self.source.sql("SHOW BINARY LOGS")[-1]
        end = int(text(size)) - (_ENCRYPTION_HEADER if more == ["Yes"] else 0)
        try:
            source_status = self.node.status(local=True)["source"]
        except OSError:
            self.node.check()
            return False
        return isinstance(source_status, dict) and (source_status["file"], source_status["position"]) == (
            text(name),
            end,
        )

    def is_quiet(self) -> bool:
        """Return whether the source has stopped writing by itself.

        After a rotation, a background thread of MariaDB writes a BINLOG_CHECKPOINT into the new file.
        """
        if self.source.flavor is Flavor.MYSQL:
            return True
        file = text(self.source.sql("SHOW BINARY LOGS")[-1][0])
        events = self.source.sql(f"SHOW BINLOG EVENTS IN '{file}'")
        return any((text(event[2]), text(event[5])) == ("Binlog_checkpoint", file) for event in events)

    def wait_node(self, timeout: float = 90.0) -> None:
        """Wait until the node has the source's executed set and binlog position, which hold until the next write."""
        wait_until(self.is_quiet, timeout, f"{self.source!r} to write the checkpoint of its last file")
        target = executed_gtids(self.source)
        what = f"{self.node!r} to hold {target}"
        wait_until(lambda: self.holds(target), timeout, what, interval=0.05, found=self.node.executed_gtids)
        what = f"{self.node!r} to come to the end of the source's binlog"
        wait_until(self.at_end, timeout, what, interval=0.05, found=lambda: str(self.node.status(local=True)))

    def converge(self, *replicas: Server) -> None:
        """Wait until the node and the replicas have caught up, and assert that the replicas have the source's rows."""
        self.wait_node()
        for replica in replicas:
            wait_caught_up(self.source, replica, 90)
        for replica in replicas:
            assert differences(self.source, replica) == []
