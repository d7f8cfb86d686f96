"""The runbook "Source moved" of docs/operations.md, typed as it stands there: whatever has happened to the source, its
command ends in "connected", and the replica of the cluster, which nobody touches, in the same tables.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

import pytest
from support.servers.chain import SOURCE, Chain
from support.servers.documents import blocks
from support.servers.fixtures import Pool
from support.servers.switching import begin_binlogs_anew, restore, snapshot

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.instance import REPLICATION_PASSWORD, Server
from kingbus_node.demo.servers.replication import Upstream, replicate, wait_caught_up

RUNBOOK = "docs/operations.md"
(SWITCH,) = blocks(RUNBOOK, "### Source moved")[:1]
GIVE_BACK = dict(zip(Flavor, blocks(RUNBOOK, "#### Replay missing transactions"), strict=True))


@dataclass
class Runbook:
    """A cluster with a replica, and the server that its source is now."""

    chain: Chain
    replica: Server
    quiet: bool = False
    """There is a domain in which nothing has come for long, and something comes after the next switch."""

    def type(self, command: str, source: Server) -> subprocess.CompletedProcess[str]:
        """With `source` as db2, and the cluster's node as node."""
        node = self.chain.node
        command = command.replace("db2:3306", f"127.0.0.1:{source.port}")
        command = command.replace("--host=db2", f"--host=127.0.0.1 --port={source.port} --user=root")
        command = command.replace("--host=node", f"--host=127.0.0.1 --port={node.port}")
        command = command.replace("--password ", f"--password={REPLICATION_PASSWORD} ")
        places = [Path(sys.executable).parent, source.binaries.server.parent, os.environ["PATH"]]
        environment = {
            "PATH": os.pathsep.join(map(str, places)),
            "HOME": str(source.folder),  # no options of whoever runs the tests
            "KINGBUS_ADMIN": f"http://127.0.0.1:{node.admin_port}",
        }
        return subprocess.run(
            ["bash", "-o", "pipefail", "-c", command], env=environment, capture_output=True, text=True, timeout=240,
            check=False,
        )  # fmt: skip

    def switch(self, source: Server) -> None:
        """The command, and what it promises."""
        done = self.type(SWITCH, source)
        assert done.returncode == 0, done.stderr
        shown = dict(line.split(maxsplit=1) for line in done.stdout.splitlines() if line.startswith(("State", "End")))
        assert shown == {"State": "connected", "Endpoints": f"127.0.0.1:{source.port}"}
        self.chain = Chain(self.chain.pool, self.chain.workload.at(source), self.chain.node)
        if self.quiet:
            source.sql("SET SESSION gtid_domain_id = 9", "INSERT INTO w.quiet VALUES (1)")
        self.chain.workload.small(5)
        self.chain.converge(self.replica)

    def give_back(self, source: Server) -> None:
        """To one that is refused for what it lacks."""
        refused = self.type(SWITCH, source)
        assert refused.returncode == 1
        assert ", which the log holds" in refused.stderr
        position = re.search(r"It is at (\S+)\. ", refused.stderr)
        done = self.type(GIVE_BACK[source.flavor].replace("0-1-10", position[1] if position else "?"), source)
        assert done.returncode == 0, done.stderr


def from_backup(dump: bytes, flavor: Flavor, pool: Pool) -> Server:
    """A new host."""
    host = pool.server(SOURCE[flavor])
    client = host.binaries.server.parent / ("mysql" if flavor is Flavor.MYSQL else "mariadb")
    command: list[str | Path] = [client, "--no-defaults", "--host=127.0.0.1", f"--port={host.port}", "--user=root"]
    subprocess.run(command, input=dump, check=True, timeout=240)
    if flavor is Flavor.MARIADB:
        host.sql("RESET MASTER")  # the dump itself is no history
    return host


def backup(source: Server) -> bytes:
    gtid = "--set-gtid-purged=ON" if source.flavor is Flavor.MYSQL else "--gtid"
    position = "--source-data=2" if source.flavor is Flavor.MYSQL else "--master-data=1"
    command: list[str | Path] = [
        source.binaries.dump,
        "--no-defaults",
        "--host=127.0.0.1",
        f"--port={source.port}",
        "--user=root",
    ]
    command += ["--single-transaction", "--routines", gtid, position, "--databases", "w"]
    return subprocess.run(command, stdout=subprocess.PIPE, check=True, timeout=240).stdout


@pytest.mark.long(but="mariadb")
def test_whatever_has_happened_to_the_source_one_command_goes_on(pool: Pool, flavor: Flavor) -> None:
    chain = Chain.start(pool, flavor)
    runbook = Runbook(chain, chain.replica())
    first, word = chain.source, "REPLICA" if flavor is Flavor.MYSQL else "SLAVE"
    chain.workload.everything()
    if flavor is Flavor.MARIADB:
        first.sql("SET SESSION gtid_domain_id = 9", "CREATE TABLE w.quiet (a INT)")
    promoted = pool.server(SOURCE[flavor])
    replicate(promoted, Upstream(first.port))
    chain.wait_node()
    wait_caught_up(first, promoted)

    # a replica is promoted, and takes over the number of the old one
    first.kill()
    promoted.sql(f"STOP {word}", f"RESET {word} ALL", f"SET GLOBAL server_id = {first.server_id}")
    runbook.switch(promoted)

    # it is restored from a snapshot that is older than what the cluster holds
    before = snapshot(promoted)
    saved = backup(promoted)
    runbook.chain.workload.everything()
    runbook.chain.converge(runbook.replica)
    restore(promoted, before)
    runbook.give_back(promoted)
    runbook.switch(promoted)

    # its binlogs begin anew
    begin_binlogs_anew(promoted)
    runbook.switch(promoted)

    # it is gone, and there is only a backup
    promoted.kill()
    host = from_backup(saved, flavor, pool)
    runbook.give_back(host)
    runbook.quiet = flavor is Flavor.MARIADB  # it has that one in no binlog of its own
    runbook.switch(host)
