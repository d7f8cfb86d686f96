"""The source connection, or a replica's connection to the node, is cut repeatedly at random bytes."""

import itertools
import math
from collections.abc import Iterator
from random import Random

import pytest
from support.testbeds.chain import SOURCE, Chain
from support.testbeds.compare_files import assert_files_equal
from support.testbeds.fixtures import Pool
from support.testbeds.proxy import CuttingProxy
from support.workloads.workload import Workload

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.replication import Upstream, replicate
from kingbus_node.demo.waiting import wait_until

SOURCE_CUTS = 60
REPLICA_CUTS = 8
HANDSHAKE = 800
"""A server sends at least this many bytes before the first event, so most cuts fall after the handshake."""


def random_cuts(seed: int, count: int, most: int) -> Iterator[int]:
    """Return byte counts that are log-uniformly distributed between the handshake size and `most`."""
    random = Random(seed)
    return (HANDSHAKE + int(math.exp(random.uniform(math.log(100), math.log(most)))) for _ in range(count))


@pytest.mark.long(but="mysql")
def test_cut_source_connection_loses_and_duplicates_nothing(pool: Pool, flavor: Flavor) -> None:
    source = pool.server(SOURCE[flavor])
    proxy = pool.proxy(source.port)
    workload = Workload(source).create()
    node = pool.node(
        source,
        {"source": {"endpoints": [f"127.0.0.1:{proxy.port}"], "retry": {"initial": "5ms", "max": "50ms"}}},
    )
    chain = Chain(pool, workload, node)
    replica = chain.replica()
    proxy.cut_after(random_cuts(seed=1, count=SOURCE_CUTS, most=3_000_000))
    proxy.cut_now()
    with workload.in_background(pause=0.005):
        for seed in itertools.count():
            workload.random_transactions(seed, count=20)
            workload.many_rows()
            if seed % 5 == 0:
                workload.everything()
                workload.blobs((3_000_000,))
            if proxy.cut_count >= SOURCE_CUTS:
                break
    chain.converge(replica)
    assert_files_equal(chain)


@pytest.mark.long(but="mariadb")
def test_huge_transaction_survives_repeated_source_cuts(pool: Pool, flavor: Flavor) -> None:
    """Each time the connection is cut, fragments of the transaction are already in the node's log."""
    source = pool.server(SOURCE[flavor])
    proxy = pool.proxy(source.port)
    workload = Workload(source).create()
    node = pool.node(source, {"source": {"endpoints": [f"127.0.0.1:{proxy.port}"]}})
    chain = Chain(pool, workload, node)
    replica = chain.replica()
    chain.converge(replica)
    proxy.cut_after([2_000_000, 10_000_000, 16_779_000, 20_000_000, 39_999_999])
    proxy.cut_now()
    workload.blobs((40_000_000, 10))
    chain.converge(replica)
    assert proxy.cut_count == 5
    assert_files_equal(chain)


@pytest.mark.long(but="mariadb")
def test_cut_replica_connection_loses_and_duplicates_nothing(chain: Chain) -> None:
    proxy = chain.pool.proxy(chain.node.port)
    replica = chain.pool.server(SOURCE[chain.source.flavor])
    proxy.cut_after(random_cuts(seed=2, count=REPLICA_CUTS, most=1_000_000))
    replicate(replica, Upstream(proxy.port))
    chain.workload.everything()
    with chain.workload.in_background(pause=0.005):
        wait_until(lambda: _write_more(chain, proxy), 120, "all cuts")
    chain.converge(replica)


def _write_more(chain: Chain, proxy: CuttingProxy) -> bool:
    chain.workload.random_transactions(proxy.cut_count, count=5)
    chain.workload.blobs((200_000,))
    return proxy.cut_count >= REPLICA_CUTS
