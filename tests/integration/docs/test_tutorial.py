"""Run docs/tutorials/one-machine.md and docs/tasks/turn-on-semi-sync.md, and grow a node that was started by hand."""

import os
import signal
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest
from support.manual.documents import blocks
from support.manual.reader import Reader
from support.manual.shell import Shell

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.ports import ReservedPort
from kingbus_node.demo.servers.instance import Server
from kingbus_node.demo.servers.releases import ensure
from kingbus_node.demo.waiting import wait_until

TUTORIAL = "docs/tutorials/one-machine.md"
SEMI_SYNC = "docs/tasks/turn-on-semi-sync.md"
PREPARE = "kingbus source prepare 127.0.0.1:3306"
START_THREE = """
KINGBUS_RAFT__LISTEN=127.0.0.1:7401 kingbus node --config cluster/kingbus.yaml &
for n in 2 3; do
  KINGBUS_NODE__NAME=node-$n KINGBUS_NODE__DATA_DIR=data-$n KINGBUS_RAFT__LISTEN=127.0.0.$n:7401 \\
  KINGBUS_SERVE__LISTEN=127.0.0.$n:3308 KINGBUS_ADMIN__LISTEN=127.0.0.$n:8080 \\
  kingbus node --config cluster/kingbus.yaml &
done
"""
ADD_MEMBERS = "kingbus members add 127.0.0.2:7401 127.0.0.3:7401"


def reader_with_own_addresses(shell: Shell) -> Reader:
    """Return a reader whose first node has its default addresses moved to the test's own network."""
    reader = Reader(shell)
    reader.preamble = (
        f"export KINGBUS_ADMIN__LISTEN={shell.network}1:8080 KINGBUS_SERVE__LISTEN={shell.network}1:3308\n"
    )
    return reader


@pytest.fixture
def newcomer(tmp_path: Path) -> Iterator[Reader]:
    """A reader without ~/.my.cnf. The servers that the tutorial starts are daemons, so they are killed here."""
    # This server never starts. It only gives the shell MySQL's programs and a loopback subnet.
    shell = Shell(tmp_path, Server(ensure("mysql-8.4"), tmp_path / "unused", server_id=1))
    (shell.directory / ".my.cnf").unlink()
    # The words are replaced one after the other, so a real port must not contain a port of the page.
    free = (port for port in iter(ReservedPort, None) if "331" not in str(port.number))
    ports = dict(zip(("3311", "3312"), free, strict=False))
    reader = reader_with_own_addresses(shell)
    reader.words = {shown: str(port.number) for shown, port in ports.items()}
    yield reader
    shell.end()
    for file in shell.directory.glob("data-*/*.pid"):
        with suppress(FileNotFoundError, ProcessLookupError):
            os.kill(int(file.read_text()), signal.SIGKILL)


def test_tutorial_carries_a_row_to_the_replica(newcomer: Reader) -> None:
    shell = newcomer.shell
    programs = shell.source.binaries.server.parent
    assert f"/{'/'.join(programs.parts[-3:])}:" in blocks(TUTORIAL, "## Install Kingbus and MySQL")[0]
    newcomer.follow(TUTORIAL, "## Start two servers")
    newcomer.follow(TUTORIAL, "## Start a node", 0)
    newcomer.watch(TUTORIAL, "## Start a node", 1, until=r"Healthy(?s:.*)^Executed +\S+:1-")
    newcomer.follow(TUTORIAL, "## Connect a replica")
    newcomer.follow(TUTORIAL, "## Write a row", 0)
    wait_until(lambda: "tea" in newcomer.follow(TUTORIAL, "## Write a row", 1), 120, "the row to reach the replica")
    assert "binlog.0" in newcomer.type("kingbus binlogs list")

    shell.end(signal.SIGTERM)
    grow_to_three_nodes(newcomer)

    # Each block has a shell of its own here, so the page's `kill` needs a job in that shell.
    (clean_up,) = blocks(TUTORIAL, "## Clean up")
    shell.end(signal.SIGTERM)
    newcomer.type(f"kingbus node --config cluster/kingbus.yaml &\n{clean_up}wait")
    wait_until(lambda: not list(shell.directory.glob("data-*/*.pid")), 120, "the servers to stop")


def grow_to_three_nodes(reader: Reader) -> None:
    shell = reader.shell
    start_three_nodes(reader)
    assert "kingbus init" in str(shell.status(2)["waiting_for"])
    shell.run(ADD_MEMBERS)
    assert "node-3" in shell.run(ADD_MEMBERS)  # must be idempotent: some nodes may not have been running the first time
    wait_for_three_nodes(shell)


def start_three_nodes(reader: Reader) -> None:
    reader.shell.run(reader.preamble + START_THREE)
    for number in (1, 2, 3):
        reader.shell.wait(f"node {number} to answer", number, node=f"node-{number}")


def wait_for_three_nodes(shell: Shell) -> None:
    shell.wait_voters(3)
    for number in (1, 2, 3):
        shell.wait(f"node {number} to serve", number, ready=True)


@pytest.mark.long
def test_bootstrap_three_nodes(shell: Shell) -> None:
    shell.run(PREPARE)
    start_three_nodes(reader_with_own_addresses(shell))
    shell.run(f"kingbus init --voters 3\n{ADD_MEMBERS}")
    wait_for_three_nodes(shell)


@pytest.mark.parametrize("shell", Flavor, ids=str, indirect=True)
@pytest.mark.long(but="mysql")
def test_semi_sync_is_turned_on(shell: Shell) -> None:
    reader, source = reader_with_own_addresses(shell), shell.source
    reader.type(f"{PREPARE}\nkingbus node --config cluster/kingbus.yaml &")
    shell.wait("the node to serve", ready=True)
    reader.servers["db1"] = source
    reader.follow(SEMI_SYNC, "## Run it")

    def is_acknowledged() -> bool:
        source.sql("CREATE DATABASE shop", "DROP DATABASE shop")
        return any(int(str(count)) for _, count in source.sql("SHOW GLOBAL STATUS LIKE 'Rpl_semi_sync_%_yes_tx'"))

    wait_until(is_acknowledged, 120, "an acknowledged commit")
    reader.watch(SEMI_SYNC, "## Check the result")
