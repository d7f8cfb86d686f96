"""A replica ahead of a node gets a fatal error only if it is also ahead of the source. Otherwise it retries."""

import re
import urllib.request
from dataclasses import dataclass

import pytest
from support.clients.raw import Dump, dump, file_command, gtid_command
from support.nodes.processes import ClusterProcess, NodeProcess
from support.testbeds.chain import SOURCE, Chain
from support.testbeds.fixtures import Pool
from support.workloads.workload import Workload

from kingbus_node.binlog.constants import Flavor
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.demo.servers.instance import Server, text
from kingbus_node.demo.servers.replication import (
    FilePosition,
    Upstream,
    executed_gtids,
    replicate,
    status,
    wait_caught_up,
)
from kingbus_node.demo.waiting import wait_until

ATTEMPTS = 3
"""The number of connections without an event after which a MySQL replica gives up. The default is 10."""


@dataclass(frozen=True, slots=True)
class Site:
    """A source, and a cluster with a short isolation timeout."""

    pool: Pool
    workload: Workload
    cluster: ClusterProcess

    @property
    def source(self) -> Server:
        return self.workload.source

    def wait_caught_up(self) -> None:
        """Wait until every node has caught up with the source."""
        for node in self.cluster.nodes:
            Chain(self.pool, self.workload, node).wait_node()

    def leader_and_follower(self) -> tuple[NodeProcess, NodeProcess]:
        leader = self.cluster.wait_leader()
        return leader, self.cluster.followers(leader)[0]


@pytest.fixture(scope="module", params=list(Flavor), ids=str)
def site(request: pytest.FixtureRequest, module_pool: Pool) -> Site:
    source = module_pool.server(SOURCE[Flavor(request.param)])
    workload = Workload(source).create()
    workload.small(3)
    return Site(module_pool, workload, module_pool.cluster(source, settings={"raft": {"isolation_timeout": "1s"}}))


def code_of(answer: Dump) -> int:
    """Return the code of the error that ended a dump, or 0."""
    end = b"" if answer.end is None else answer.end.payload
    return int.from_bytes(end[1:3], "little") if end[:1] == b"\xff" else 0


def retryable_errors(node: NodeProcess) -> float:
    """Return how many dumps have ended with error 1053, after which replicas reconnect."""
    with urllib.request.urlopen(f"http://127.0.0.1:{node.admin_port}/metrics", timeout=30) as response:
        found = re.search(rb'kingbus_replica_errors_total{code="1053"} (\S+)', response.read())
    return float(found[1]) if found else 0.0


def dump_ahead(port: int, source: Server) -> Dump:
    """Request a dump as a replica that has one more of the source's own transactions than the source has."""
    if source.flavor is Flavor.MYSQL:
        held = GtidSet.parse(executed_gtids(source))
        uuid = text(source.value("SELECT @@server_uuid"))
        last = int(text(source.value("SELECT @@gtid_executed")).split("-")[-1])
        held |= GtidSet.parse(f"{uuid}:{last + 1}")
        return dump(port, gtid_command(held.encode()), ["SET @source_binlog_checksum = 'CRC32'"])
    domain, server, sequence = executed_gtids(source).split("-")
    state = f"SET @slave_connect_state = '{domain}-{server}-{int(sequence) + 1}'"
    capable = ["SET @master_binlog_checksum = 'CRC32'", "SET @mariadb_slave_capability = 4"]
    return dump(port, file_command("", 4), [*capable, state])


@pytest.mark.long(but="mysql")
def test_replica_ahead_of_source_gets_fatal_error_from_every_node(site: Site) -> None:
    site.wait_caught_up()
    natively = dump_ahead(site.source.port, site.source).end
    assert natively is not None
    for node in site.leader_and_follower():
        answer = dump_ahead(node.port, site.source).end
        assert answer is not None
        assert answer.payload == natively.payload, f"{node.name} answers {answer.payload!r}"


@pytest.mark.long(but="mariadb")
def test_replica_ahead_of_lagging_node_retries_and_resumes(site: Site) -> None:
    """Replicas of the source are repointed to a follower that does not have their transactions yet."""
    source = site.source
    site.wait_caught_up()
    leader, follower = site.leader_and_follower()
    replicas = [site.pool.server(SOURCE[source.flavor]) for _ in range(2)]
    for replica in replicas:
        replicate(replica, Upstream(source.port))
    leader.command("POST", "/v1/source/stop")
    site.workload.small(3)
    for replica, by_gtid in zip(replicas, (True, False), strict=True):
        wait_caught_up(source, replica)
        now = status(replica)
        assert now is not None
        mysql = source.flavor is Flavor.MYSQL
        replica.sql("STOP REPLICA" if mysql else "STOP SLAVE")
        start = None if by_gtid else FilePosition(now.source_file, now.read_position)
        replicate(replica, Upstream(follower.port), start)
        if mysql:
            few = f"CHANGE REPLICATION SOURCE TO SOURCE_RETRY_COUNT = {ATTEMPTS}"
            replica.sql("STOP REPLICA IO_THREAD", few, "START REPLICA IO_THREAD")

    often = 2 * ATTEMPTS if source.flavor is Flavor.MYSQL else 2
    wait_until(lambda: retryable_errors(follower) > often, 90, "the replicas to come again and again")
    leader.command("POST", "/v1/source/start")
    site.workload.small(3)
    for replica in replicas:
        wait_caught_up(source, replica)
