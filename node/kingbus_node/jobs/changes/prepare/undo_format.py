"""Say beforehand when the source's binlog will lack the old values that ``kingbus binlogs undo`` needs."""

from typing import Final

from kingbus_node.jobs.changes.prepare.server_plan import ServerPlan
from kingbus_node.util.problems import Message, Text
from kingbus_node.util.suggestions import mention

_WHOLE_ROWS: Final = {"binlog_format": "ROW", "binlog_row_image": "FULL", "binlog_row_value_options": ""}


def lacking_for_whole_rows(server: ServerPlan) -> dict[str, str]:
    """Return the settings that a server needs to log whole rows, besides the planned ones."""
    values = {**server.variables, **server.persist, **server.option_lines}
    # A server that lacks a variable, as MariaDB does binlog_row_value_options, has no problem with it.
    return {name: value for name, value in _WHOLE_ROWS.items() if values.get(name, value) != value}


def undo_format_note(source: ServerPlan) -> Text:
    """Name the settings that undo needs. Return '' if the source logs whole rows, or will with its planned settings."""
    lacking = lacking_for_whole_rows(source)
    if not lacking:
        return ""
    has = " and ".join(f"{name} = {source.variables[name]}" for name in lacking)
    wanted = " and ".join(f"{name} = '{value}'" for name, value in lacking.items())
    return Message(
        f"{source.address} has {has}, so ",
        mention("binlogs undo"),
        f" will need a backup and --spare, an empty server. To undo from the binlog alone, set {wanted}.",
    )
