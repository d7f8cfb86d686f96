"""A server's binlog files, each with the GTIDs that precede it."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

from kingbus_node.binlog.executed import ExecutedSet, executed_from_json
from kingbus_node.dbserver.facts.binlog_files import read_binlog_files, read_listed_events
from kingbus_node.dbserver.queries import Queries


@dataclass(frozen=True, slots=True)
class BinlogHead:
    name: str
    size: int
    before: ExecutedSet  # the server's GTIDs at the start of the file


def read_binlog_heads(server: Queries) -> Iterator[BinlogHead]:
    """Yield the files, newest first, with a query for each. Raises BinlogError. On MariaDB this hangs while commits
    wait for an acknowledgement.
    """
    dialect = server.dialect
    count = 3 if dialect.is_mariadb else 2  # MariaDB may have START_ENCRYPTION before its GTID_LIST
    for name, size in reversed(read_binlog_files(server)):
        events = read_listed_events(server, name, count)
        gtids = next((event.info for event in events if event.type in ("Previous_gtids", "Gtid_list")), "")
        yield BinlogHead(name, size, executed_from_json(dialect.flavor, gtids.strip("[]")))
