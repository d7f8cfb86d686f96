"""The transactions that a server has, by their GTIDs."""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from typing import Final

from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.binlog.mariadb import MariadbState
from kingbus_node.dbserver.queries import Queries

# Each GTID is followed by '#' and a thread id. The server writes no separator between that id and the next UUID, so
# the id ends where exactly eight hex digits and a dash remain.
_THREAD_ID: Final = re.compile(r"#\d+?(?=[:,\s]|$|([0-9a-f]{8}-))")


@dataclass(frozen=True, slots=True)
class ServerGtids:
    executed: ExecutedSet  # MySQL's gtid_executed, or MariaDB's gtid_binlog_state
    committing: GtidSet = field(default_factory=GtidSet)  # MySQL's gtid_owned: about to be committed or applied
    applied: MariadbState = field(default_factory=MariadbState)  # MariaDB's gtid_slave_pos


def read_gtids(server: Queries) -> ServerGtids:
    """Raises BinlogError for values that are not GTIDs."""
    if server.dialect.is_mariadb:
        applied = MariadbState.parse(server.required_value("SELECT @@GLOBAL.gtid_slave_pos"))
        return ServerGtids(
            MariadbState.parse(server.required_value("SELECT @@GLOBAL.gtid_binlog_state")), applied=applied
        )
    # Read gtid_owned first, so that a transaction that commits in between is not missed.
    committing = parse_gtid_owned(server.required_value("SELECT @@GLOBAL.gtid_owned"))
    return ServerGtids(GtidSet.parse(server.required_value("SELECT @@GLOBAL.gtid_executed")), committing)


def parse_gtid_owned(text: str) -> GtidSet:
    """Return the GTIDs in MySQL's gtid_owned without their owners. Raises BinlogError."""
    return GtidSet.parse(_THREAD_ID.sub(lambda found: "," if found[1] else "", text))
