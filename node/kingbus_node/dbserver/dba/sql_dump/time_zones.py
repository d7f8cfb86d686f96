"""Finds out under which time zone a row's stored generated columns get the values that they have.

A statement cannot set such a column. If its formula depends on the time zone, as DATE(created) does, the value is that
of the session which wrote the row. So each row is loaded under a time zone that gives the same value again.
"""

from __future__ import annotations

import re
from typing import Final

from kingbus_node.dbserver.dba.sql_dump.tables import NAME, STRING, Column, Table

_FORMULA: Final = re.compile(rf"{NAME} (?:{STRING}|[^'])*? GENERATED ALWAYS AS \(", re.DOTALL)
_TOKEN: Final = re.compile(rf"{STRING}|{NAME}|[()]", re.DOTALL)
_USES_ZONE: Final = re.compile(r"\b(from_unixtime|unix_timestamp)\(")
_WEST, _EAST, _HOUR = -12 * 60, 13 * 60, 60  # minutes; all releases take these offsets


def candidate_zones(server_offset: int) -> list[str]:
    """Return the offsets that clients may have used, the likely ones first. Between them, the two extremes give any
    date that a time can have.
    """
    likely = [server_offset, 0, server_offset + _HOUR, server_offset - _HOUR, _EAST, _WEST]
    offsets = dict.fromkeys([*likely, *range(_WEST, _EAST, _HOUR), *range(_WEST, _EAST, 15)])
    return [
        f"{'-' if minutes < 0 else '+'}{abs(minutes) // _HOUR:02}:{abs(minutes) % _HOUR:02}"
        for minutes in offsets
        if _WEST <= minutes <= _EAST or minutes == server_offset
    ]


def zone_condition(table: Table, lines: list[str]) -> str:
    """Return the condition that the session's time zone gives a row its stored values; '' if every zone does.
    `lines` are those of the table's exact definition.
    """
    formulas = {column: formula for column in table.columns if (formula := _formula(lines[column.line]))}
    dependent = {column.name for column in table.columns if column.kind == "timestamp"}
    for _ in formulas:  # one formula may use another
        for column, formula in formulas.items():
            if _USES_ZONE.search(formula) or not dependent.isdisjoint(_TOKEN.findall(formula)):
                dependent.add(column.name)
    return " AND ".join(
        _is_stored_value(column, formula)
        for column, formula in formulas.items()
        if column.name in dependent and ") STORED" in table.keywords(column)
    )


def _formula(line: str) -> str:
    """Return the expression of a generated column with its parentheses; '' for another column."""
    found = _FORMULA.match(line.lstrip())
    if found is None:
        return ""
    rest, depth = found.string[found.end() - 1 :], 0
    for token in _TOKEN.finditer(rest):
        depth += {"(": 1, ")": -1}.get(token[0], 0)
        if not depth:
            return rest[: token.end()]
    return ""


def _is_stored_value(column: Column, formula: str) -> str:
    """Return the condition that a column has the formula's value, after the conversion to its type."""
    kind, exact_type = column.kind, column.type.partition(" ")[0].replace("timestamp", "datetime")
    if kind in ("date", "time", "datetime", "timestamp", "decimal"):
        return f"{column.name} <=> CAST({formula} AS {exact_type})"
    if kind.endswith("int"):
        return f"{column.name} <=> CAST({formula} AS DECIMAL(65))"
    if column.charset and kind not in ("enum", "set"):
        return f"CAST({column.name} AS BINARY) <=> CAST(CONVERT({formula} USING {column.charset}) AS BINARY)"
    return f"{column.name} <=> {formula}"
