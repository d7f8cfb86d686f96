"""The transactions that a server has, by their GTIDs."""

import re
from dataclasses import dataclass, field
from typing import Final

from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.binlog.mariadb import MariadbGtid, MariadbState
from kingbus_node.dbserver.queries import Queries

# Each GTID is followed by '#' and a thread id. The server writes no separator between that id and the next UUID, so
# the id ends where exactly eight hex digits and a dash remain.
_THREAD_ID: Final = re.compile(r"#\d+?(?=[:,\s]|$|([0-9a-f]{8}-))")


@dataclass(frozen=True, slots=True)
class ServerGtids:
    executed: ExecutedSet  # MySQL's gtid_executed, or MariaDB's gtid_binlog_state
    committing: GtidSet = field(default_factory=GtidSet)  # MySQL's gtid_owned: about to be committed or applied
    applied: MariadbState = field(default_factory=MariadbState)  # MariaDB's gtid_slave_pos
    purged: ExecutedSet | None = None  # no longer in its binlogs, if read; MariaDB: the position before its oldest file
    first: MariadbGtid | None = None  # the first GTID in MariaDB's binlogs, if it is at the start of the oldest file

    def lacks[G: (GtidSet, MariadbState, ExecutedSet)](self, gtids: G) -> G:
        """Return those of `gtids` that the server has not committed.

        A MariaDB server may have applied a transaction without logging it, or have it from a backup.
        """
        unlogged = gtids.beyond(self.executed)
        if isinstance(unlogged, GtidSet):
            return unlogged
        return MariadbState(gtid for gtid in unlogged if not self.applied.reaches(gtid))

    def data_position(self, *, is_replica: bool) -> ExecutedSet:
        """Return the GTIDs that describe the server's data; on MariaDB, the last of each domain."""
        if isinstance(self.executed, GtidSet):
            return self.executed
        # A replica's binlog lacks what it applied without log_slave_updates, and domains idle since it was loaded.
        # On a source, gtid_slave_pos is left over from earlier times, and may be from before a RESET MASTER.
        position = self.executed.position()
        for gtid in self.applied:
            if gtid.domain not in position or (is_replica and not self.executed.reaches(gtid)):
                position[gtid.domain] = gtid
        return MariadbState(position.values())

    def highest(self) -> MariadbState:
        """Return the GTID with the highest sequence number in each domain of a MariaDB server, logged or applied."""
        gtids = [*MariadbState.expect(self.executed), *self.applied]
        return MariadbState(MariadbState.by_sequence(gtids).position().values())


def read_gtids(server: Queries) -> ServerGtids:
    """Raises BinlogError for values that are not GTIDs."""
    if server.dialect.is_mariadb:
        applied, logged = server.required_values("SELECT @@GLOBAL.gtid_slave_pos", "SELECT @@GLOBAL.gtid_binlog_state")
        return ServerGtids(MariadbState.parse(logged), applied=MariadbState.parse(applied))
    # Read gtid_owned first, so that a transaction that commits in between is not missed.
    owned, executed = server.required_values("SELECT @@GLOBAL.gtid_owned", "SELECT @@GLOBAL.gtid_executed")
    return ServerGtids(GtidSet.parse(executed), parse_gtid_owned(owned))


def parse_gtid_owned(text: str) -> GtidSet:
    """Return the GTIDs in MySQL's gtid_owned without their owners. Raises BinlogError."""
    return GtidSet.parse(_THREAD_ID.sub(lambda found: "," if found[1] else "", text))


def gtid_owners(text: str) -> set[int]:
    """Return the ids of the sessions in MySQL's gtid_owned."""
    return {int(found[0][1:]) for found in _THREAD_ID.finditer(text)}
