"""Compares the settings that sessions start with. No copy of the data brings them to a candidate."""

from collections.abc import Mapping
from typing import Final

from kingbus_node.dbserver.facts.variables import read_variables
from kingbus_node.dbserver.init_connect import own_statements
from kingbus_node.dbserver.queries import Queries

_NAMES: Final = (
    *("init_connect", "time_zone", "sql_mode", "character_set_server", "collation_server", "autocommit"),
    *("transaction_isolation", "tx_isolation", "explicit_defaults_for_timestamp"),
)


def read_session_defaults(server: Queries) -> Mapping[str, str]:
    """Raises ServerError."""
    return read_variables(server, (*_NAMES, "system_time_zone"))


def differing_session_defaults(source: Mapping[str, str], candidate: Mapping[str, str]) -> list[str]:
    """Return the global variables that differ between two servers, and change what an application's statements do."""
    shared = (name for name in _NAMES if name in source and name in candidate)
    return [name for name in shared if _effective(source, name) != _effective(candidate, name)]


def _effective(variables: Mapping[str, str], name: str) -> str:
    """Return a variable's value in a form that is equal on two servers if it has the same effect there."""
    value = variables[name]
    if name == "init_connect":
        return own_statements(value)
    if name == "time_zone" and value == "SYSTEM":
        return variables["system_time_zone"]
    return "UTC" if name == "time_zone" and value == "+00:00" else value
