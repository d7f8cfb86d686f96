"""The record of an undo stays in the binlogs, where later releases must find it."""

from __future__ import annotations

from kingbus_node.binlog.position import FilePosition
from kingbus_node.binlog.table_names import TableName
from kingbus_node.jobs.recovery.inversion.transactions import Transaction
from kingbus_node.jobs.recovery.undo.mistake import Origin, Part
from kingbus_node.jobs.recovery.undo.since import savepoint_name


def test_savepoint_keeps_its_name():
    origin = Origin(Transaction("0-1-5", b""), FilePosition("binlog.000001", 4), True, 0, 1)
    assert savepoint_name(Part(origin, TableName("shop", "orders")), 17) == "kingbus_undo_ce632ef8d4467f433e646863_17"
