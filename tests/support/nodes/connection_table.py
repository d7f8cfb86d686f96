"""Enters dumps into a supervisor's connection table, without any connection."""

from dataclasses import replace
from typing import Any

from kingbus_node.serve.connections import ConnectionTable, ReplicaReport

NEW_DUMP = ReplicaReport(0, 0, "", "10.0.0.1", 5000, "repl", "", True, "", 0, "", 0, 0, 0, "", 0, 1.0)


def start_dump(table: ConnectionTable, worker: int, **fields: Any) -> tuple[int, set[int]]:
    """Open a connection on `worker` and start a dump on it. Return its ID, and the workers with the same replica."""
    report = replace(NEW_DUMP, **fields)
    number = table.open(worker, report.host, report.port)
    table.log_in(number, report.user, None)
    return number, table.start_dump(replace(report, connection_id=number), None)


def open_dump(table: ConnectionTable, worker: int, **fields: Any) -> int:
    return start_dump(table, worker, **fields)[0]
