"""Applies row events in a client's session, through BINLOG statements."""

from __future__ import annotations

import base64
from dataclasses import dataclass
from typing import Final

from kingbus_node.dbserver.dialect import Dialect
from kingbus_node.dbserver.facts.variables import read_variables
from kingbus_node.dbserver.queries import Queries

CLOSING_STATEMENT: Final = "SET SESSION autocommit = 1, foreign_key_checks = 1, timestamp = DEFAULT"
"""Resets the session variables that events have set."""


@dataclass(frozen=True, slots=True)
class RowEventSettings:
    """The global settings with which a BINLOG statement does more than its events say."""

    rewrites_databases: bool  # replicate_rewrite_db, with the value that it had at startup
    overwrites_rows: bool  # slave_exec_mode
    runs_triggers: bool  # slave_run_triggers_for_rbr


def read_row_event_settings(server: Queries) -> RowEventSettings:
    if not server.dialect.is_mariadb:  # MySQL's BINLOG statements use none of the applier's settings
        return RowEventSettings(rewrites_databases=False, overwrites_rows=False, runs_triggers=False)
    variables = read_variables(server, ("replicate_rewrite_db", "slave_exec_mode", "slave_run_triggers_for_rbr"))
    return RowEventSettings(
        rewrites_databases=bool(variables.get("replicate_rewrite_db")),
        overwrites_rows=variables["slave_exec_mode"] != "STRICT",
        runs_triggers=variables["slave_run_triggers_for_rbr"] == "ENFORCE",
    )


def opening_statements(dialect: Dialect, format_description: bytes) -> list[str]:
    """Return the statements that prepare a session for the row events that follow a FORMAT_DESCRIPTION event."""
    statements = [binlog_statement(format_description)]
    if not dialect.is_mariadb:  # the description leaves gtid_next waiting for a GTID event
        statements.append("SET SESSION gtid_next = AUTOMATIC, rbr_exec_mode = STRICT")
    return statements


def binlog_statement(events: bytes) -> str:
    return f"BINLOG '{base64.b64encode(events).decode()}'"
