"""Draws a place in the history, and names it for a node and for the replica, whose files and positions differ."""

import re
from collections import defaultdict
from contextlib import closing
from dataclasses import dataclass

from clients.followers import By, Start
from support.clients.passthrough import rows

from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.demo.servers.instance import REPLICATION_PASSWORD, REPLICATION_USER, connect

_MYSQL_GTID = re.compile(r"GTID_NEXT= '(.+)'")
_MARIADB_GTID = re.compile(r"GTID (\d+-\d+-\d+)")


@dataclass(frozen=True)
class Listing:
    """What `SHOW BINLOG EVENTS` says about all files of a server or node.

    `commits` has the position after each commit, by the GTID state at that point. `tables` has the names that each
    table number has had. `gaps` has the files that lack a range of positions.
    """

    first_file: str
    commits: dict[str, Start]
    tables: dict[str, set[str]]
    gaps: set[str]

    @classmethod
    def read(cls, port):
        with closing(connect(port, user=REPLICATION_USER, password=REPLICATION_PASSWORD)) as connection:
            files = [row[0] for row in rows(connection, "SHOW BINARY LOGS")]
            events = [event for file in files for event in rows(connection, f"SHOW BINLOG EVENTS IN '{file}'")]
        listing = cls(files[0], {}, defaultdict(set), set())
        state = GtidSet()
        reached = {}
        for file, start, kind, _, end, info in events:
            if start > reached.get(file, start):
                listing.gaps.add(file)
            reached[file] = end
            if kind == "Gtid":
                mariadb = _MARIADB_GTID.search(info)
                state = mariadb[1] if mariadb else state | GtidSet.parse(_MYSQL_GTID.search(info)[1])
            elif kind in ("Xid", "Transaction_payload"):
                listing.commits[str(state).replace("\n", "")] = Start(file, position=end)
            elif kind == "Table_map":
                _, number, name = info.split()
                listing.tables[number].add(name)
        return listing

    def count_reused_numbers(self):
        return sum(len(names) > 1 for names in self.tables.values())


def draw_starts(random, by, node: Listing, replica: Listing, times: range):
    """Return the same start for the node and for the replica. `times` has the Unix times to choose from."""
    if by is By.TIME:
        time = _choose(random, times)
        return Start(node.first_file, time=time), Start(replica.first_file, time=time)
    states = [state for state in node.commits if state in replica.commits]
    if random.random() < 0.5:  # a file's last commit is where a reader resumes after a change
        last_by_file = {node.commits[state].file: state for state in states}
        states = list(last_by_file.values())
    state = _choose(random, states)
    if by is By.GTID:
        return Start(node.first_file, gtids=state), Start(replica.first_file, gtids=state)
    return node.commits[state], replica.commits[state]


def _choose(random, choices):
    """Choose with exactly one draw, so that later draws do not depend on the length, which varies with the timing."""
    return choices[int(random.random() * len(choices))]
