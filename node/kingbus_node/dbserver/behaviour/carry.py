"""Spells the change that gives a server one of the source's settings. This module is pure."""

import re
from typing import Final

from kingbus_node.dbserver.dialect import Dialect, quote, quote_name
from kingbus_node.dbserver.init_connect import behind_fence_sql

_NUMBER: Final = re.compile(r"-?\d+(\.\d+)?", re.ASCII)
_WORD: Final = re.compile(r"[\w,.-]+", re.ASCII)
_NULL_IF_EMPTY: Final = (
    *("default_tmp_storage_engine", "enforce_storage_engine"),
    *("external_table_secondary_storage_engine", "external_table_storage_engine"),
    *("innodb_ft_server_stopword_table", "innodb_ft_user_stopword_table"),
)
_NOT_PERSISTENT: Final = ("restrict_fk_on_non_standard_key",)


def outlasts_restart(dialect: Dialect, name: str) -> bool:
    """Return whether a value from `carry_statement` does. Otherwise my.cnf needs the `option_line`."""
    return dialect.has_set_persist and name not in _NOT_PERSISTENT


def carry_statement(dialect: Dialect, name: str, value: str, *, persist: bool = True) -> str:
    """Return the statement that sets a variable, permanently if the server can. It keeps a fence in init_connect.

    The server may still refuse it: mandatory_roles needs ROLE_ADMIN, and a named time zone or a stopword table must
    exist. The difference is then an obstacle.
    """
    scope = "PERSIST" if persist and outlasts_restart(dialect, name) else "GLOBAL"
    own_name = dialect.isolation_variable if name == "transaction_isolation" else name
    if not re.fullmatch(r"\w+(\.\w+)?", own_name, re.ASCII):
        own_name = quote_name(own_name)
    return f"SET {scope} {own_name} = {_literal(dialect, name, value)}"


def option_line(name: str, value: str) -> str:
    """Return the line for my.cnf with which a server starts with this value."""
    option = "default_time_zone" if name == "time_zone" else name
    if _WORD.fullmatch(value):
        return f"{option} = {value}"
    escaped = value.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n")
    return f'{option} = "{escaped}"'


def _literal(dialect: Dialect, name: str, value: str) -> str:
    if name == "init_connect":
        return quote(value) if dialect.has_offline_mode else behind_fence_sql(value)
    if not value and name in _NULL_IF_EMPTY:
        return "NULL"
    if (name, value) == ("system_versioning_asof", "DEFAULT"):
        return value
    return value if _NUMBER.fullmatch(value) else quote(value)
