"""Restarts and crashes of source and node under load lose, duplicate and alter nothing.

The node's executed set and binlog files must equal the source's. The replica, which rejects a duplicate transaction or
one that does not match its rows, must converge.
"""

import pytest
from support.testbeds.chain import Chain
from support.testbeds.compare_files import assert_files_equal

ROUNDS = 3


@pytest.mark.long(but="mariadb")
def test_replication_survives_source_restart(chain: Chain) -> None:
    replica = chain.replica()
    with chain.workload.in_background():
        for round_ in range(ROUNDS):
            chain.source.stop()
            chain.source.start()
            chain.workload.random_transactions(seed=round_, count=20)
    chain.converge(replica)
    assert_files_equal(chain)


@pytest.mark.long(but="mysql")
def test_replication_survives_source_kill(pool, flavor) -> None:
    """The source's current file then ends at an arbitrary point, without a ROTATE or STOP event."""
    chain = Chain.start(pool, flavor)
    replica = chain.replica()
    with chain.workload.in_background():
        for round_ in range(ROUNDS):
            chain.workload.random_transactions(seed=round_, count=20)
            chain.source.kill()
            chain.source.start()
    chain.converge(replica)
    assert_files_equal(chain)


@pytest.mark.long
def test_replication_survives_node_restart(chain: Chain) -> None:
    replica = chain.replica()
    with chain.workload.in_background():
        for round_ in range(ROUNDS):
            chain.workload.random_transactions(seed=round_, count=20)
            chain.node.stop()
            chain.workload.everything()
            chain.node.start()
    chain.converge(replica)
    assert_files_equal(chain)


@pytest.mark.long(but="mysql")
def test_replication_survives_node_kill(chain: Chain) -> None:
    replica = chain.replica()
    with chain.workload.in_background():
        for round_ in range(ROUNDS):
            chain.workload.random_transactions(seed=round_, count=50)
            chain.node.kill()
            chain.workload.everything()
            chain.node.start()
    chain.converge(replica)
    chain.converge(chain.replica())
    assert_files_equal(chain)


@pytest.mark.long(but="mariadb")
def test_replication_survives_node_kill_during_huge_transaction(chain: Chain) -> None:
    replica = chain.replica()
    chain.workload.blobs((64 * 2**20,))
    chain.node.kill()
    chain.node.start()
    chain.workload.blobs((64 * 2**20, 1))
    chain.node.kill()
    chain.node.start()
    chain.converge(replica)
    assert_files_equal(chain)


@pytest.mark.long(but="mariadb")
def test_replication_survives_kill_of_source_and_node(chain: Chain) -> None:
    replica = chain.replica()
    with chain.workload.in_background():
        for round_ in range(ROUNDS):
            chain.workload.random_transactions(seed=round_, count=20)
            chain.source.kill()
            chain.node.kill()
            chain.node.start(ready=False)
            chain.source.start()
    chain.converge(replica)
    assert_files_equal(chain)


@pytest.mark.long(but="mariadb")
def test_each_file_of_quick_restarts_costs_the_source_one_more_dump(pool, flavor) -> None:
    """The node's sessions see a clock in the past, so every file seems to have been created during the current dump."""
    chain = Chain.start(pool, flavor, options={"init-connect": "SET timestamp = 1000000000"})
    chain.wait_node()
    chain.node.kill()
    for _ in range(2):
        chain.source.kill()
        chain.source.start()
    chain.workload.small(1)
    chain.node.start()
    chain.wait_node()
    assert chain.node.log.read_text().count("without rotating") == 2


@pytest.mark.long(but="mariadb")
def test_node_restarts_and_accepts_replica_while_source_is_down(chain: Chain) -> None:
    chain.workload.everything()
    chain.wait_node()
    gtids = chain.node.executed_gtids()
    chain.source.stop()
    late = chain.replica()
    chain.node.stop()
    chain.node.start()
    assert chain.node.executed_gtids() == gtids
    chain.source.start()
    chain.workload.small()
    chain.converge(late)
    assert_files_equal(chain)
