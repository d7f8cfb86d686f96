"""A server's binlog files: where they end, and which transactions they begin with.

While two commits wait for a semi-sync acknowledgement, MariaDB blocks SHOW BINARY LOGS, SHOW BINLOG EVENTS and
SHOW MASTER STATUS, even past max_statement_time. A short dump still works then.
"""

import re
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from kingbus_node.binlog.executed import ExecutedSet, executed_from_json
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.binlog.mariadb import MariadbState
from kingbus_node.binlog.position import FilePosition
from kingbus_node.dbserver.dialect import quote
from kingbus_node.dbserver.errors import Refused
from kingbus_node.dbserver.facts.binlog_status import read_binlog_status
from kingbus_node.dbserver.facts.variables import read_variable
from kingbus_node.dbserver.queries import Queries

_LISTED_GTID: Final = re.compile(r"GTID(?:_NEXT= ')?\s*([-:\w]+)")
"""Matches MySQL's ``SET @@SESSION.GTID_NEXT= 'uuid:5'`` and MariaDB's ``BEGIN GTID 0-1-5``."""


@dataclass(frozen=True, slots=True)
class ListedEvent:
    """A row of SHOW BINLOG EVENTS."""

    type: str
    info: str
    server_id: int  # of the server that first wrote it

    @property
    def gtid(self) -> str:
        """The GTID of an event that begins a transaction; '' for any other."""
        found = _LISTED_GTID.search(self.info) if self.type == "Gtid" else None
        return "" if found is None else found[1]


def read_binlog_end(server: Queries) -> FilePosition:
    """Return the position at which the binlog ends. Raises Refused without a binlog, or without REPLICATION CLIENT."""
    status = read_binlog_status(server)
    if status is None:
        raise Refused("the source has binary logging disabled")
    return status.end


def read_binlog_files(server: Queries) -> list[FilePosition]:
    """Return the name and size of each file, oldest first. The account needs REPLICATION CLIENT."""
    return [FilePosition(name or "", int(size or 0)) for name, size, *_ in server.query("SHOW BINARY LOGS")]


def read_gtid_purged(server: Queries) -> GtidSet | None:
    """Return the GTIDs that are in none of the files. None for MariaDB, where only its oldest file can tell."""
    if server.dialect.is_mariadb:
        return None
    return GtidSet.parse(server.required_value("SELECT @@GLOBAL.gtid_purged"))


def read_binlog_engine(server: Queries) -> str:
    """Return the storage engine in which MariaDB keeps its binlog; '' for files in the traditional format."""
    if not server.dialect.is_mariadb:
        return ""
    return read_variable(server, "binlog_storage_engine") or ""


def read_listed_events(server: Queries, file: str, limit: int, offset: int | None = None) -> list[ListedEvent]:
    """Return the first events of a file, or those from `offset`."""
    start = "" if offset is None else f" FROM {offset}"
    rows = server.table(f"SHOW BINLOG EVENTS IN {quote(file)}{start} LIMIT {limit}")
    return [ListedEvent(row["Event_type"] or "", row["Info"] or "", int(row["Server_id"] or 0)) for row in rows]


def read_gtid_position(server: Queries, file: str, offset: int) -> MariadbState | None:
    """Return MariaDB's GTID position at a binlog position; None if the file or the event boundary does not exist."""
    answer = server.query(f"SELECT binlog_gtid_pos({quote(file)},{offset})")[0][0]
    return None if answer is None else MariadbState.parse(answer)


@dataclass(frozen=True, slots=True)
class BinlogHead:
    """A binlog file, with the GTIDs that precede it."""

    name: str
    size: int
    before: ExecutedSet


def read_binlog_heads(server: Queries) -> Iterator[BinlogHead]:
    """Yield the files, newest first, with a query for each. Raises BinlogError. On MariaDB this hangs while commits
    wait for an acknowledgement.
    """
    for name, size in reversed(read_binlog_files(server)):
        before = read_gtids_before(server, name)
        yield BinlogHead(name, size, executed_from_json(server.dialect.flavor, "") if before is None else before)


def read_gtids_before(server: Queries, file: str) -> ExecutedSet | None:
    """Return the GTIDs that precede a file; None if it does not list them. Raises BinlogError."""
    dialect = server.dialect
    count = 3 if dialect.is_mariadb else 2  # MariaDB may have START_ENCRYPTION before its GTID_LIST
    for event in read_listed_events(server, file, count):
        if event.type in ("Previous_gtids", "Gtid_list"):
            return executed_from_json(dialect.flavor, event.info.strip("[]"))
    return None
