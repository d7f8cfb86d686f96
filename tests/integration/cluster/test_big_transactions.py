"""A 1 GiB transaction passes through a three-node cluster in bounded memory: ``make test-big``. It needs 12 GB of disk
and several minutes, so `make test` leaves it out.
"""

import pytest
from support.nodes.usage import peak_memory
from support.testbeds.cluster_chain import ClusterChain
from support.testbeds.fixtures import Pool

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.replication import wait_caught_up
from kingbus_node.demo.waiting import wait_until

pytestmark = [pytest.mark.exec_nodes, pytest.mark.on_request]

ROW = 8 << 20
ROWS = 128
CORE_MEMORY = 300 << 20
TIMEOUT = 1500.0


@pytest.mark.timeout(3600)
@pytest.mark.parametrize("flavor", list(Flavor), ids=str)
def test_1_gib_transaction_replicates_in_bounded_memory(pool: Pool, flavor: Flavor) -> None:
    ensemble = ClusterChain.start(pool, flavor)
    leader = ensemble.leader
    replica = ensemble.replica(ensemble.follower)
    ensemble.converge(replica)
    before = {node.name: node.executed_gtids() for node in ensemble.cluster.nodes}
    source = ensemble.source
    rows = [f"INSERT INTO w.blobs VALUES ({-key}, REPEAT(X'{key:02x}c3a9', {ROW // 3}))" for key in range(1, ROWS + 1)]
    source.sql("BEGIN", *rows, "COMMIT")
    size = sum(int(str(row[1])) for row in source.sql("SHOW BINARY LOGS"))
    assert size > ROW * ROWS
    for node in ensemble.cluster.nodes:
        wait_until(
            lambda node=node: node.executed_gtids() != before[node.name],  # type: ignore[misc]
            TIMEOUT,
            f"{node!r} to hold the transaction",
            interval=0.5,
            found=node.log_tail,
        )
    wait_caught_up(source, replica, TIMEOUT)
    ensemble.converge(replica)
    for node in ensemble.cluster.nodes:
        peak = peak_memory(node)
        print(f"{flavor}: {node.name}{' (leader)' if node is leader else ''}: core {peak[node.pid] >> 20} MiB, "
              f"serve {sorted(size >> 20 for pid, size in peak.items() if pid != node.pid)} MiB")  # fmt: skip
        assert peak[node.pid] < CORE_MEMORY, f"the core of {node!r} had {peak[node.pid] >> 20} MiB resident"
