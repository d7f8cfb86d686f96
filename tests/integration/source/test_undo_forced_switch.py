"""A forced switch to the wrong server can be undone with one command, which resets the log."""

import urllib.error

import pytest
from support.servers.switching import purge, replica_keyword, wait_replica_refused
from support.testbeds.chain import SOURCE, Chain

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.instance import Server, text
from kingbus_node.demo.servers.replication import FilePosition, executed_gtids, status
from kingbus_node.demo.waiting import wait_until


def switch(chain: Chain, to: Server, **options: bool) -> None:
    chain.node.command("POST", "/v1/source/switch", {"endpoints": [f"127.0.0.1:{to.port}"], **options})


def restart(replica: Server) -> None:
    replica.sql(f"STOP {replica_keyword(replica)}", f"START {replica_keyword(replica)}")


def accept(replica: Server, gtids: str) -> None:
    """Make the replica treat these GTIDs as applied."""
    if replica.flavor is Flavor.MYSQL:
        replica.sql("STOP REPLICA", f"SET GLOBAL gtid_purged = '+{gtids}'", "START REPLICA")
    else:
        replica.sql("STOP SLAVE", f"SET GLOBAL gtid_slave_pos = '{gtids}'", "START SLAVE")


@pytest.mark.long(but="mysql")
def test_log_reset_undoes_switch_to_wrong_server(chain: Chain) -> None:
    right, wrong = chain.source, chain.pool.server(SOURCE[chain.source.flavor])
    careful, careless, by_position = chain.replica(), chain.replica(), chain.replica(FilePosition())
    chain.workload.small(3)
    chain.converge(careful, careless, by_position)
    wrong.sql(*(f"CREATE DATABASE wrong_{number}" for number in range(30)))
    old = executed_gtids(wrong)
    purge(wrong)
    switch(chain, wrong, force=True, accept_purged=True)
    wrong.sql("CREATE DATABASE wrong")
    for replica in (careful, careless, by_position):
        wait_replica_refused(replica)
    accept(careless, old)
    wait_until(
        lambda: careless.sql("SHOW DATABASES LIKE 'wrong'"), 60, "the wrong data", found=lambda: str(status(careless))
    )

    with pytest.raises(urllib.error.HTTPError):
        switch(chain, right)
    switch(chain, right, begin_anew=True)
    restart(careful)
    chain.workload.small(3)
    chain.converge(careful, chain.replica())
    assert chain.node.executed_gtids() == executed_gtids(right)
    restart(careless)
    error = wait_replica_refused(careless)
    if right.flavor is Flavor.MYSQL:
        assert f"this server discarded in a log reset: '{text(wrong.value('SELECT @@server_uuid'))}:1-31'" in error
    restart(by_position)
    assert "Could not find first log file name" in wait_replica_refused(by_position)
    chain.node.kill()
    chain.node.start()
    chain.workload.small(3)
    chain.converge(careful)
