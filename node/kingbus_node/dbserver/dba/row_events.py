"""Applies row events in a client's session, through BINLOG statements."""

import base64
from dataclasses import dataclass
from typing import Final

from kingbus_node.dbserver.dialect import Dialect, quote
from kingbus_node.dbserver.errors import Refused
from kingbus_node.dbserver.facts.variables import read_variables
from kingbus_node.dbserver.queries import Queries

CLOSING_STATEMENT: Final = "SET SESSION autocommit = 1, foreign_key_checks = 1, timestamp = DEFAULT"
"""Resets the session variables that events have set."""

_WHOLE_ROWS: Final = {
    "sql_log_bin": "ON",
    "binlog_format": "ROW",
    "binlog_row_image": "FULL",
    "skip_replication": "OFF",
}
_PREFERRED: Final = {
    "binlog_annotate_row_events": "OFF",  # these two would log each BINLOG statement beside its rows
    "binlog_rows_query_log_events": "OFF",
    "range_optimizer_max_mem_size": "0",  # beyond this limit, a query for many keys reads the whole table
}


@dataclass(frozen=True, slots=True)
class RowEventSettings:
    """The global settings with which a BINLOG statement does more than its events say."""

    rewrites_databases: bool  # replicate_rewrite_db, with the value that it had at startup
    overwrites_rows: bool  # slave_exec_mode
    runs_triggers: bool  # slave_run_triggers_for_rbr
    skips_errors: bool  # slave_skip_errors


def read_row_event_settings(server: Queries) -> RowEventSettings:
    if not server.dialect.is_mariadb:  # MySQL's BINLOG statements use none of the applier's settings
        return RowEventSettings(
            rewrites_databases=False, overwrites_rows=False, runs_triggers=False, skips_errors=False
        )
    names = ("replicate_rewrite_db", "slave_exec_mode", "slave_run_triggers_for_rbr", "slave_skip_errors")
    variables = read_variables(server, names)
    return RowEventSettings(
        rewrites_databases=bool(variables.get("replicate_rewrite_db")),
        overwrites_rows=variables["slave_exec_mode"] != "STRICT",
        runs_triggers=variables["slave_run_triggers_for_rbr"] == "ENFORCE",
        skips_errors=variables["slave_skip_errors"] != "OFF",
    )


def log_whole_rows(server: Queries) -> str:
    """Make the session log its changes as whole rows, for all replicas, whatever its defaults are. Return a setting
    that is needed for that and that the account may not make, or ''.
    """
    names = ", ".join(map(quote, _WHOLE_ROWS | _PREFERRED))
    for name, value in server.query(f"SHOW SESSION VARIABLES WHERE Variable_name IN ({names})"):
        wanted = (_WHOLE_ROWS | _PREFERRED)[str(name)]
        try:
            if value != wanted:
                server.query(f"SET SESSION {name} = {wanted}")
        except Refused:
            if name in _WHOLE_ROWS:
                return f"{name} = {wanted}"
    return ""


def opening_statements(dialect: Dialect, format_description: bytes) -> list[str]:
    """Return the statements that prepare a session for the row events that follow a FORMAT_DESCRIPTION event."""
    statements = [binlog_statement(format_description)]
    if not dialect.is_mariadb:  # the description leaves gtid_next waiting for a GTID event
        statements.append("SET SESSION gtid_next = AUTOMATIC, rbr_exec_mode = STRICT")
    return statements


def binlog_statement(events: bytes) -> str:
    return f"BINLOG '{base64.b64encode(events).decode()}'"
