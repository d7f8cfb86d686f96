"""A new MariaDB source lacks a GTID domain: either it has missed transactions, or the domain was deleted."""

import pytest
from support.commands import kingbus
from support.servers.backups import backup, from_backup
from support.servers.domains import try_delete_domain, write_in_domain
from support.servers.switching import caught_up_replica, promote
from support.testbeds.chain import Chain
from support.testbeds.fixtures import Pool

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.instance import text
from kingbus_node.demo.servers.replication import executed_gtids
from kingbus_node.demo.waiting import wait_until


@pytest.fixture
def chain(pool: Pool) -> Chain:
    return Chain.start(pool, Flavor.MARIADB)


def test_switch_to_server_without_a_domain_needs_force(chain: Chain) -> None:
    chain.workload.small(2)
    chain.wait_node()
    second = caught_up_replica(chain.source, chain.pool)
    promote(second)
    write_in_domain(chain.source, 7, ["CREATE TABLE w.seven (id INT PRIMARY KEY)", "INSERT INTO w.seven VALUES (1)"])
    chain.wait_node()
    refused = kingbus(chain.node, "source", "switch", f"127.0.0.1:{second.port}", check=False)
    assert refused.returncode == 1, refused.stdout
    assert f" lacks 7-{chain.source.server_id}-2, which the log holds. " in refused.stderr
    assert "With --force, the new source never gets them" in refused.stderr
    done = kingbus(chain.node, "source", "switch", f"127.0.0.1:{second.port}", "--force", check=False)
    assert done.returncode == 0, done.stderr


def test_new_source_need_not_know_a_deleted_domain(chain: Chain) -> None:
    source = chain.source
    write_in_domain(source, 7, ["CREATE TABLE w.seven (id INT PRIMARY KEY)", "INSERT INTO w.seven VALUES (1)"])
    chain.workload.small(2)
    chain.wait_node()
    wait_until(lambda: try_delete_domain(source, 7), 60, "the source to forget domain 7")
    chain.workload.small(1)
    held = executed_gtids(source)
    wait_until(
        lambda: held in chain.node.executed_gtids(), 60, f"the node to have {held}", found=chain.node.executed_gtids
    )
    host = from_backup(backup(source), Flavor.MARIADB, chain.pool)
    assert "7-" not in text(host.value("SELECT @@gtid_slave_pos"))
    chain.node.stop()
    chain.node.start()  # it resumes from the source that has deleted the domain
    done = kingbus(chain.node, "source", "switch", f"127.0.0.1:{host.port}", check=False)
    assert done.returncode == 0, done.stderr
