"""Runs the manual's tasks "Switch the source" and "Replay missing transactions"."""

import os
import re
import subprocess
from dataclasses import dataclass

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.instance import REPLICATION_PASSWORD, Server
from support import outputs
from support.forking.client import program_directories
from support.manual.documents import blocks
from support.testbeds.chain import Chain

SWITCH_PAGE, REPLAY_PAGE = "docs/tasks/switch-the-source.md", "docs/tasks/replay-missing-transactions.md"
(SWITCH,) = blocks(SWITCH_PAGE, "## Run it")
REPLAY_MISSING = dict(zip(Flavor, blocks(REPLAY_PAGE, "## Run it"), strict=True))


@dataclass
class Runbook:
    """A chain with a replica, on which the runbook's commands are run."""

    chain: Chain
    replica: Server
    quiet: bool = False
    """Whether to write to a long-idle GTID domain after each switch."""

    def run(self, command: str, source: Server) -> subprocess.CompletedProcess[str]:
        """Run a command, with `source` in place of the host `db2` and the chain's node in place of `node`."""
        node = self.chain.node
        command = command.replace("db2:3306", f"127.0.0.1:{source.port}")
        command = command.replace("--host=db2", f"--host=127.0.0.1 --port={source.port} --user=root")
        command = command.replace("--host=node", f"--host=127.0.0.1 --port={node.port}")
        command = command.replace("--password ", f"--password={REPLICATION_PASSWORD} ")
        directories = [*program_directories(), source.binaries.server.parent, os.environ["PATH"]]
        environment = {
            "PATH": os.pathsep.join(map(str, directories)),
            "HOME": str(source.directory),  # ignore the user's own option files
            "KINGBUS_ADMIN": f"http://127.0.0.1:{node.admin_port}",
        }
        return subprocess.run(
            ["bash", "-o", "pipefail", "-c", command], env=environment, capture_output=True, text=True, timeout=240,
            check=False,
        )  # fmt: skip

    def switch(self, source: Server) -> None:
        """Run the switch command, and assert that the node connects and the replica converges."""
        done = self.run(SWITCH, source)
        assert done.returncode == 0, done.stderr
        outputs.check(SWITCH_PAGE, "## Run it", done.stdout, {f"127.0.0.1:{source.port}": "db2:3306"})
        shown = dict(line.split(maxsplit=1) for line in done.stdout.splitlines() if line.startswith(("State", "End")))
        assert shown == {"State": "connected", "Endpoints": f"127.0.0.1:{source.port}"}
        self.chain = Chain(self.chain.pool, self.chain.workload.at(source), self.chain.node)
        if self.quiet:
            source.sql("SET SESSION gtid_domain_id = 9", "INSERT INTO w.quiet VALUES (1)")
        self.chain.workload.small(5)
        self.chain.converge(self.replica)

    def replay_missing(self, source: Server) -> None:
        """Assert that the switch is refused because `source` lacks transactions, and replay them there."""
        refused = self.run(SWITCH, source)
        assert refused.returncode == 1
        assert ", which the log holds" in refused.stderr
        names = {f"127.0.0.1:{source.port}": "db2:3306"}
        outputs.check(REPLAY_PAGE, "# Replay missing transactions", refused.stderr, names)
        position = re.search(r"It is at (\S+)\. ", refused.stderr)
        done = self.run(REPLAY_MISSING[source.flavor].replace("0-1-10", position[1] if position else "?"), source)
        assert done.returncode == 0, done.stderr
