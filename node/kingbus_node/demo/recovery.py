"""``kingbus demo --restore``: deletes all orders by mistake, and recovers them with three commands.

1. A source starts, with one node that archives to a directory. ``kingbus backup create`` stores a backup.
2. A workload writes to the source. Then a DELETE without a WHERE clause empties a table, and another order arrives.
3. ``kingbus binlogs search`` finds the DELETE, and ``kingbus restore --into`` brings an empty server to just before it.
4. All tables and the GTIDs of that server are compared with those that the source had before the DELETE.
"""

from __future__ import annotations

import re
import time
from contextlib import ExitStack
from pathlib import Path

from kingbus_node.demo.dba import Dba, backup_arguments, restore_arguments, search_arguments
from kingbus_node.demo.nodes.node_process import NodeProcess
from kingbus_node.demo.scenario import Scenario
from kingbus_node.demo.servers.compare import table_sums
from kingbus_node.demo.servers.instance import Server
from kingbus_node.demo.servers.releases import ServerBinaries
from kingbus_node.demo.servers.replication import executed_gtids
from kingbus_node.demo.waiting import wait_until
from kingbus_node.demo.workload.writer import Workload

_TIMEOUT = 120.0
_TABLE = "shop.orders"
_GTID = re.compile(r"(?<=\s)(?:[-0-9a-f]{36}:\d+|\d+-\d+-\d+)(?=\s)")


class RecoveryDemo(Scenario):
    """The recovery from a mistaken DELETE."""

    if_equal = "The new server has the data from just before the DELETE."

    def _start(self, binaries: ServerBinaries, directory: Path, cleanup: ExitStack) -> None:
        (directory / "archive").mkdir()
        archive = {"url": f"file://{directory}/archive", "interval": "200ms"}
        self._dba = Dba(directory / "dba", binaries, archive)
        with self._console.status("starting a source, an empty server and a Kingbus node"):
            self._source = cleanup.enter_context(Server(binaries, directory / "source", server_id=1))
            self._new = cleanup.enter_context(Server(binaries, directory / "new", server_id=2))
            self._workload = Workload(self._source)
            self._workload.prepare()
            cleanup.callback(self._workload.stop)
            self._node = NodeProcess(
                self._source, directory / "node", settings={"raft": {"listen": None}, "archive": archive}
            )
            cleanup.enter_context(self._node)
        self._wait_archived()
        self._report(f"a node archives the binlogs of {binaries.flavor.value} {binaries.version}")

    def _play(self) -> list[str]:
        """Run the recovery, and return one sentence per difference between the new server and the source's past."""
        source, new, workload = self._source, self._new, self._workload
        self._dba.show(self._console, backup_arguments(source))
        self._report(f"writing to the source for {self._seconds:g} s")
        workload.start()
        time.sleep(self._seconds)
        workload.stop()
        self._report(f"wrote {workload.rows} rows in {workload.transactions} transactions that the backup lacks")
        tables, gtids = table_sums(source), executed_gtids(source)
        source.sql(f"DELETE FROM {_TABLE}", f"INSERT INTO {_TABLE} (customer, total) VALUES (1, 1)")
        self._report(f"the mistake: DELETE FROM {_TABLE} has removed {tables[_TABLE].rows} orders", "bold red")
        self._wait_archived()
        found = _GTID.findall(
            self._dba.show(self._console, search_arguments(_TABLE, "--type", "delete", "--time", "2h"))
        )
        if len(found) != 1:
            return [f"the search found {len(found)} transactions, but only one deleted orders"]
        self._dba.show(self._console, restore_arguments(new, "--before-gtid", found[0]))
        restored = table_sums(new)
        rows = sum(table.rows for table in restored.values())
        self._report(f"compared {len(restored)} tables ({rows} rows) by checksum with the source before the DELETE")
        names = sorted(tables.keys() | restored.keys())
        differences = [f"the table {name}" for name in names if tables.get(name) != restored.get(name)]
        if (reached := executed_gtids(new)) != gtids:
            differences.append(f"the new server has the GTIDs {reached}, but the source had {gtids}")
        return differences

    def _wait_archived(self) -> None:
        """Wait until the archive has everything that the source has written."""
        node, gtids = self._node, executed_gtids(self._source)
        wait_until(lambda: node.executed_gtids() == gtids, _TIMEOUT, "the node to catch up", found=node.log_tail)
        now = time.time()

        def is_archived() -> bool:
            _, status = node.request("GET", "/v1/archive")
            return isinstance(status, dict) and (status.get("recoverable") or 0) > now

        wait_until(is_archived, _TIMEOUT, "the binlogs to be archived", found=node.log_tail)
