"""``kingbus demo --failover``: kills the source while clients are writing.

1. A source starts, with one ordinary asynchronous replica of the cluster as its failover candidate. Eight clients
   append to lists and record every commit that they see.
2. The source is killed (SIGKILL).
3. The cluster sees that it has crashed, and promotes the replica with a new cluster's settings. Writes resume.
4. The new source is checked for every recorded commit.
5. The old source restarts fenced. The cluster undoes its errant transactions, if it has any, and makes it a
   replica. Its tables are compared with those of the new source.
"""

import time
from contextlib import ExitStack
from pathlib import Path

from kingbus_node.demo.scenario import Scenario
from kingbus_node.demo.servers.compare import differences
from kingbus_node.demo.servers.managed import APPLICATION, FailoverTopology
from kingbus_node.demo.servers.releases import ServerBinaries
from kingbus_node.demo.servers.replication import wait_caught_up
from kingbus_node.demo.waiting import wait_until
from kingbus_node.demo.workload.ledger import Ledger

_TIMEOUT = 120.0
_EVIDENCE = {"OK": "successful commits", "duplicate": "commits confirmed by a retry", "read": "rows read"}


class FailoverDemo(Scenario):
    """The loss of the source. Clients write before and after the failover."""

    if_equal = "The old source is a replica, with the same data as the new source."

    def _start(self, binaries: ServerBinaries, directory: Path, cleanup: ExitStack) -> None:
        with self._console.status(
            "starting a source, a replica and 3 Kingbus nodes (a minute or two on a busy machine)"
        ):
            self._topology = FailoverTopology(binaries, directory, "automatic", cleanup)
        self._report("the source is protected: it can fail without losing an acknowledged commit")

    def _play(self) -> list[str]:
        """Run the failover, and return a sentence for each lost commit and each difference between the servers."""
        topology = self._topology
        source, replica = topology.servers
        Ledger.create(source)
        with Ledger(topology.app_port, APPLICATION) as ledger:
            self._report(f"8 clients are writing to the source, {topology.name(source)}")
            time.sleep(self._seconds)
            killed_at = time.monotonic()
            source.kill()
            written = ledger.progress
            self._report("killed the source (SIGKILL)", "bold red")
            wait_until(lambda: ledger.progress > written + 1, _TIMEOUT, "the clients to write again")
            took = time.monotonic() - killed_at
            self._report(
                f"promoted the replica {topology.name(replica)}; all clients were writing again after {took:.1f} s",
                "bold green",
            )
            time.sleep(self._seconds)
        missing = ledger.lost_commits(replica)
        summary = ", ".join(f"{count} {_EVIDENCE[kind]}" for kind, count in sorted(ledger.evidence.items()))
        self._report(f"checked the new source against what the clients saw: {summary}")
        self._report(f"Acknowledged commits missing: {len(missing)}", "bold red" if missing else "bold green")
        source.start()
        self._report(f"the old source {topology.name(source)} has restarted, and is fenced")
        topology.wait_rejoined(source)
        self._report("the cluster has made it a replica by itself, and the new source is protected", "bold green")
        wait_caught_up(replica, source, _TIMEOUT)
        return missing + differences(replica, source)
