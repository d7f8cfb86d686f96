"""`source.start`: at the source's oldest file, at its current position, or after a GTID set."""

import pytest
from support.manual.compatibility import Reads
from support.testbeds.chain import SOURCE, Chain
from support.testbeds.compare_files import assert_files_equal
from support.testbeds.fixtures import Pool
from support.workloads.workload import Workload

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.instance import text
from kingbus_node.demo.servers.replication import Upstream, executed_gtids, replicate, wait_caught_up
from kingbus_node.demo.waiting import wait_until


@pytest.mark.parametrize("start", ["earliest", "current", "a GTID set"])
@pytest.mark.long(but="mysql-earliest")
def test_up_to_date_replica_converges_for_each_start_position(
    start: str, pool: Pool, flavor: Flavor, reads: Reads
) -> None:
    """The source has purged its first files, and the replica followed the source directly until the node started."""
    source = pool.server(SOURCE[flavor])
    workload = Workload(source).create()
    replica = pool.server(SOURCE[flavor])
    replicate(replica, Upstream(source.port))
    workload.everything()
    workload.flush_logs()
    source.sql(f"PURGE BINARY LOGS TO '{source.binary_logs()[-1]}'")
    workload.everything()
    wait_caught_up(source, replica)
    replica.sql("STOP REPLICA" if flavor is Flavor.MYSQL else "STOP SLAVE")
    before = executed_gtids(source)
    node = pool.node(source, {"source": {"start": before if start == "a GTID set" else start}})
    chain = Chain(pool, workload, node)
    wait_until(lambda: chain.holds(before), 60, "the node to begin")
    workload.everything()
    replicate(replica, chain.upstream)
    chain.converge(replica)
    gtid = node.status()["gtid"]
    assert isinstance(gtid, dict)
    if start == "earliest":
        assert_files_equal(chain)
        first = source.binary_logs()[0]
        purged = text(
            source.value("SELECT @@GLOBAL.gtid_purged")
            if flavor is Flavor.MYSQL
            else source.value(f"SELECT BINLOG_GTID_POS('{first}', 4)")
        )
        assert sorted(gtid["purged"].replace("\n", "").split(",")) == sorted(purged.replace("\n", "").split(","))
    else:
        assert gtid["purged"].replace("\n", "") == before
    reads(source, f"start: {start}, the first files purged")


def test_start_on_empty_source_leaves_gtid_purged_empty(chain: Chain) -> None:
    chain.workload.small()
    chain.wait_node()
    gtid = chain.node.status()["gtid"]
    assert isinstance(gtid, dict)
    assert gtid["purged"] == ""
