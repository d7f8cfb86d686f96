"""``kingbus demo --restore``: makes two mistakes on a source, and recovers from each.

1. A source starts, with one node that archives to a directory. A workload writes to it.
2. A DELETE without a WHERE clause empties a table, and another order arrives. ``kingbus binlogs search`` finds the
   DELETE, and ``kingbus binlogs undo`` takes it back. The source must then have the old orders and the new one.
3. ``kingbus backup create`` stores a backup. A table is changed, and then dropped. ``kingbus restore --table`` brings
   it back on an empty server, where it must be as it was before the DROP.
"""

import re
import time
from collections.abc import Mapping
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

from kingbus_node.demo.dba import Dba, backup_arguments, restore_arguments, search_arguments, undo_arguments
from kingbus_node.demo.nodes.node_process import NodeFailed, NodeProcess
from kingbus_node.demo.scenario import Scenario
from kingbus_node.demo.servers.compare import TableSum, table_sums
from kingbus_node.demo.servers.instance import Server
from kingbus_node.demo.servers.releases import ServerBinaries
from kingbus_node.demo.servers.replication import executed_gtids
from kingbus_node.demo.waiting import wait_until
from kingbus_node.demo.workload.writer import Workload

_TIMEOUT = 120.0
_EMPTIED = "shop.orders"
_DROPPED = "shop.customers"
_GTID = re.compile(r"(?<=\s)(?:[-0-9a-f]{36}:\d+|\d+-\d+-\d+)(?=\s)")


class RecoveryDemo(Scenario):
    """The recovery from a mistaken DELETE, and from a DROP TABLE."""

    if_equal = "The source has its orders back, and the new server has the dropped table."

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
        """Make both mistakes, and return one sentence for each table that did not come back as it was."""
        workload = self._workload
        self._report(f"writing to the source for {self._seconds:g} s")
        workload.start()
        time.sleep(self._seconds)
        workload.stop()
        self._report(f"wrote {workload.rows} rows in {workload.transactions} transactions")
        return self._undo_delete() or self._restore_dropped_table()

    def _undo_delete(self) -> list[str]:
        source = self._source
        expected = table_sums(source)
        source.sql(f"DELETE FROM {_EMPTIED}", f"INSERT INTO {_EMPTIED} (customer, total) VALUES (1, 1)")
        old = expected[_EMPTIED]
        new = table_sums(source)[_EMPTIED]
        expected[_EMPTIED] = replace(old, rows=old.rows + new.rows, checksum=old.checksum + new.checksum)
        self._report(f"a mistake: DELETE FROM {_EMPTIED} has removed {old.rows} orders; another arrives", "bold red")
        gtid = self._search(_EMPTIED, "delete")
        self._dba.show(self._console, undo_arguments(self._node, gtid, "--yes"))
        self._report(f"comparing the source's tables by checksum: it must have all {old.rows + new.rows} orders")
        return _differences("the source", expected, table_sums(source))

    def _restore_dropped_table(self) -> list[str]:
        source = self._source
        self._wait_archived()
        self._dba.show(self._console, backup_arguments(source))
        source.sql(f"UPDATE {_DROPPED} SET balance = balance + 10")
        self._report(f"changed all rows of {_DROPPED} after the backup")
        expected = {_DROPPED: table_sums(source)[_DROPPED]}
        source.sql(f"DROP TABLE {_DROPPED}")
        self._report(f"a mistake that the binlog cannot give back: DROP TABLE {_DROPPED}", "bold red")
        gtid = self._search(_DROPPED, "ddl")
        self._dba.show(self._console, restore_arguments(self._new, "--table", _DROPPED, "--before-gtid", gtid))
        self._report(f"comparing the new server by checksum with {_DROPPED} before the DROP")
        restored = {name: table for name, table in table_sums(self._new).items() if name.startswith("shop.")}
        return _differences("the new server", expected, restored)

    def _search(self, table: str, kind: str) -> str:
        """Search for that kind of change to a table, and return the GTID of the last one."""
        self._wait_archived()
        output = self._dba.show(self._console, search_arguments(table, "--type", kind, "--time", "2h"))
        found: list[str] = _GTID.findall(output)
        if not found:
            raise NodeFailed(f"the search did not find the mistake in {table}")
        return found[-1]

    def _wait_archived(self) -> None:
        """Wait until the archive has everything that the source has written."""
        node = self._node
        gtids = executed_gtids(self._source)
        wait_until(lambda: node.executed_gtids() == gtids, _TIMEOUT, "the node to catch up", found=node.log_tail)
        now = time.time()

        def is_archived() -> bool:
            _, status = node.request("GET", "/v1/archive")
            return isinstance(status, dict) and (status.get("recoverable") or 0) > now

        wait_until(is_archived, _TIMEOUT, "the binlogs to be archived", found=node.log_tail)


def _differences(server: str, expected: Mapping[str, TableSum], found: Mapping[str, TableSum]) -> list[str]:
    names = sorted(expected.keys() | found.keys())
    return [f"the table {name} on {server}" for name in names if expected.get(name) != found.get(name)]
