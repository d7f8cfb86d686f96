"""Say beforehand when the source's binlog will lack the old values that ``kingbus binlogs undo`` needs."""

from __future__ import annotations

from typing import Final

from kingbus_node.jobs.changes.prepare.server_plan import ServerPlan

_WHOLE_ROWS: Final = {"binlog_format": "ROW", "binlog_row_image": "FULL", "binlog_row_value_options": ""}


def undo_format_note(source: ServerPlan) -> str:
    """Return '' if the source logs whole rows, or will once it has the planned settings."""
    values = {**source.variables, **source.option_lines}
    lacking = {name: value for name, value in _WHOLE_ROWS.items() if values.get(name, value) != value}
    if not lacking:
        return ""
    has = " and ".join(f"{name} = {values[name]}" for name in lacking)
    wanted = " and ".join(f"{name} = '{value}'" for name, value in lacking.items())
    return (
        f"{source.address} has {has}, so `kingbus binlogs undo` will need a backup and --spare, an empty server. To "
        f"undo from the binlog alone, set {wanted}."
    )
