"""Run the commands of docs/tutorials/one-machine.md and docs/tasks/turn-on-semi-sync.md against a real source."""

from __future__ import annotations

import signal

import pytest
from support.jobs.adding_replicas import supervised
from support.manual.documents import blocks
from support.manual.reader import Reader
from support.manual.shell import Shell
from support.servers.stock import StockServer
from support.testbeds.fixtures import Pool

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.compare import differences
from kingbus_node.demo.servers.releases import ensure
from kingbus_node.demo.servers.replication import executed_gtids, wait_caught_up
from kingbus_node.demo.waiting import wait_until

TUTORIAL = "docs/tutorials/one-machine.md"
SEMI_SYNC = "docs/tasks/turn-on-semi-sync.md"


def start_one_node(shell: Shell) -> Reader:
    """Start the tutorial's node, with its default addresses moved to the test's own network."""
    reader = Reader(shell)
    reader.words = {
        f"127.0.0.{n}:{port}": f"{shell.network}{n}:{port}" for n in (1, 2, 3) for port in (3308, 7401, 8080)
    }
    reader.preamble = (
        f"export KINGBUS_ADMIN__LISTEN={shell.network}1:8080 KINGBUS_SERVE__LISTEN={shell.network}1:3308\n"
    )
    (setup,) = blocks(TUTORIAL, "## One node")
    shell.run(f"{reader.preamble}{setup.rstrip()} &")
    shell.wait("the node to serve", ready=True)
    return reader


def test_tutorial_from_one_node_to_three(shell: Shell, pool: Pool) -> None:
    source, replica = shell.source, pool.add(StockServer(ensure("mysql-8.4"), pool.directory / "replica"))
    source.sql("CREATE DATABASE shop", "CREATE TABLE shop.t (a INT PRIMARY KEY)", "INSERT INTO shop.t VALUES (1)")
    reader = start_one_node(shell)
    reader.words |= {"127.0.0.1:3306": f"127.0.0.1:{source.port}", "127.0.0.1:3307": f"127.0.0.1:{replica.port}"}
    reader.watch(TUTORIAL, "## Look at the node", 0, until=f"Healthy(?s:.*){executed_gtids(source)}")
    reader.watch(TUTORIAL, "## Look at the node", 1, until=r"binlog\.\d+")

    with supervised(replica):
        reader.follow(TUTORIAL, "## Connect a replica")
    source.sql("INSERT INTO shop.t VALUES (2)")
    wait_caught_up(source, replica)
    assert differences(source, replica) == []
    replica.stop()

    shell.end(signal.SIGTERM)
    grow, add, _ = blocks(TUTORIAL, "## Grow to three nodes")
    shell.run(reader.preamble + grow)
    for number in (1, 2, 3):
        shell.wait(f"node {number} to answer", number, node=f"node-{number}")
    assert "kingbus init" in str(shell.status(2)["waiting_for"])
    shell.run(add)
    assert "node-3" in shell.run(add)  # must be idempotent: some nodes may not have been running the first time
    shell.wait_voters(3)
    for number in (1, 2, 3):
        shell.wait(f"node {number} to serve", number, ready=True)
    reader.watch(TUTORIAL, "## Look at the cluster", until=r"(?s)follower.*follower")


@pytest.mark.parametrize("shell", Flavor, ids=str, indirect=True)
@pytest.mark.long(but="mysql")
def test_semi_sync_is_turned_on(shell: Shell) -> None:
    reader, source = start_one_node(shell), shell.source
    reader.servers["db1"] = source
    reader.follow(SEMI_SYNC, "## Run it")

    def is_acknowledged() -> bool:
        source.sql("CREATE DATABASE shop", "DROP DATABASE shop")
        return any(int(str(count)) for _, count in source.sql("SHOW GLOBAL STATUS LIKE 'Rpl_semi_sync_%_yes_tx'"))

    wait_until(is_acknowledged, 120, "an acknowledged commit")
    reader.watch(SEMI_SYNC, "## Check the result")
