"""A server's binlog files, each with the GTIDs that precede it."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

from kingbus_node.binlog.executed import ExecutedSet, executed_from_json
from kingbus_node.dbserver.dialect import quote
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
    for name, size, *_ in reversed(server.query("SHOW BINARY LOGS")):
        events = server.table(f"SHOW BINLOG EVENTS IN {quote(str(name))} LIMIT {count}")
        lists = (event["Info"] or "" for event in events if event["Event_type"] in ("Previous_gtids", "Gtid_list"))
        yield BinlogHead(str(name), int(size or 0), executed_from_json(dialect.flavor, next(lists, "").strip("[]")))
