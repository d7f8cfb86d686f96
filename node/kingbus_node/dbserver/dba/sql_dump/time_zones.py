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
