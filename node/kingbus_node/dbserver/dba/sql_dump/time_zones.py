"""Finds out under which time zone a row's stored generated columns get the values that they have.

A statement cannot set such a column. If its formula depends on the time zone, as DATE(created) does, the value is that
of the session which wrote the row. So each row is loaded under a time zone that gives the same value again.
"""

import re
from dataclasses import replace
from typing import Final

from kingbus_node.dbserver.columns import TableColumn
from kingbus_node.dbserver.create_table import CreateTable
from kingbus_node.dbserver.dba.sql_dump.tables import Table
from kingbus_node.dbserver.sql_words import printed_tokens

_USES_ZONE: Final = re.compile(r"\b(from_unixtime|unix_timestamp)\(")
_HOUR: Final = 60
_WEST, _EAST = -14 * _HOUR + 1, 14 * _HOUR  # minutes; only MySQL 8 takes the last hour at each end
_FEW_ROWS: Final = 1000


def candidate_zones(server_offset: int, rows: int) -> list[str]:
    """Return the offsets that clients may have used, the likely ones first. Each costs a scan of the table, so those
    that no country has are only for a table of few `rows`.
    """
    # Between them, the two extremes give nearly any date that a time can have.
    likely = [server_offset, 0, server_offset + _HOUR, server_offset - _HOUR, 13 * _HOUR, -12 * _HOUR]
    steps = (_HOUR, 15, 1) if rows <= _FEW_ROWS else (_HOUR, 15)
    offsets = dict.fromkeys([*likely, *(minutes for step in steps for minutes in range(_EAST, _WEST - 1, -step))])
    return [zone_name(minutes) for minutes in offsets]


def zone_name(minutes: int) -> str:
    return f"{'-' if minutes < 0 else '+'}{abs(minutes) // _HOUR:02}:{abs(minutes) % _HOUR:02}"


def zone_condition(table: Table, statement: str) -> str:
    """Return the condition that the session's time zone gives a row its stored values; '' if every zone does.
    `statement` is the table's exact definition.
    """
    generated = [column for column in table.columns if column.formula and not column.is_period]
    if generated and statement != table.definition.text:
        exact = {column.name: column.formula for column in CreateTable(statement, {}).columns}
        generated = [replace(column, formula=exact[column.name]) for column in generated]
    dependent = {column.quoted_name for column in table.columns if column.type == "timestamp"}
    for _ in generated:  # one formula may use another
        for column in generated:
            if _USES_ZONE.search(column.formula) or not dependent.isdisjoint(printed_tokens(column.formula)):
                dependent.add(column.quoted_name)
    return " AND ".join(
        _is_stored_value(column) for column in generated if column.quoted_name in dependent and not column.is_virtual
    )


def _is_stored_value(column: TableColumn) -> str:
    """Return the condition that a column has the formula's value, after the conversion to its type."""
    name = column.quoted_name
    formula = column.formula
    kind = column.type
    exact_type = column.declaration.partition(" ")[0].replace("timestamp", "datetime")
    if kind in ("date", "time", "datetime", "timestamp", "decimal"):
        return f"{name} <=> CAST({formula} AS {exact_type})"
    if kind.endswith("int"):
        return f"{name} <=> CAST({formula} AS DECIMAL(65))"
    if column.collation and kind not in ("enum", "set"):
        return f"CAST({name} AS BINARY) <=> CAST(CONVERT({formula} USING {column.charset}) AS BINARY)"
    return f"{name} <=> {formula}"
