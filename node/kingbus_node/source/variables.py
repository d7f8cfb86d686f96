"""Reads a source's system variables, without secrets and paths, and checks how the source logs changes."""

import re
from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Final

from kingbus_node.dbserver.client.connection import ServerConnection
from kingbus_node.dbserver.errors import QueryError, Refused
from kingbus_node.store.source_variables import NODE_VARIABLES, SourceVariables, VariableValue

Listing = dict[str, str]
"""The result of SHOW VARIABLES, by lower-case name."""

_MAX_VARIABLES: Final = 4000
_MAX_VALUE: Final = 4096
_NAME: Final = re.compile(r"[a-z0-9_.]{1,128}")
_INTEGER: Final = re.compile(r"0|-?[1-9][0-9]{0,19}")
_DOUBLE: Final = re.compile(r"-?[0-9]{1,10}\.[0-9]{6}")
_SWITCH: Final = ("ON", "OFF")
_ZONE_STEP: Final = 900  # every UTC offset is a multiple of 15 minutes

# Plugins add variables that cannot be listed in advance, so these go by the words in a name.
_SECRET_EVEN_IF_NUMERIC: Final = re.compile(r"(password|passphrase|pwd|secret|token|(?<!_for_)key|auth|pin)(_id)?$")
_PRIVATE_NAME: Final = re.compile(
    r"pass|pwd|secret|token|key|auth|credential"  # secrets
    r"|^init_|provider|_options$|_conf|_cmd$"  # free text, which can contain secrets
    r"|(dir|dirs|directory|file|filename|path|basename|socket)$|_index$|^(log_error|relay_log)$|ssl_(ca|cert|crl)"
    r"|(user|host|address|addresses|_dn|seeds|list|networks)$"  # accounts and addresses
)
_PRIVATE_VALUE: Final = re.compile(r"[/\\@]")
_PUBLIC: Final = frozenset(
    {
        *("aria_recover_options", "myisam_recover_options", "delay_key_write", "have_rtree_keys"),
        *("authentication_policy", "default_authentication_plugin"),
        *("validate_password.policy", "validate_password_policy"),
        *("binlog_row_value_options", "system_time_zone", "time_zone"),
    }
)
"""The settings that the patterns above would withhold by mistake."""


def list_globals(connection: ServerConnection) -> Listing:
    """Return SHOW GLOBAL VARIABLES. Raises ServerError."""
    # A global sql_select_limit would cut the list short. `read_source_variables` needs the time zone.
    connection.query("SET SESSION sql_select_limit = 18446744073709551615, SESSION time_zone = 'SYSTEM'")
    return _list(connection, "GLOBAL")


def read_source_variables(connection: ServerConnection, listing: Listing) -> SourceVariables:
    """Return the source's variables as the log stores them. `listing`: from `list_globals`. Raises ServerError."""
    session_only = {name: text for name, text in _list(connection, "SESSION").items() if name not in listing}
    return SourceVariables(
        _typed_values(connection, "GLOBAL", listing),
        _typed_values(connection, "SESSION", session_only),
        utc_offset(connection),
    )


def is_withheld(name: str, text: str) -> bool:
    """Return whether a variable's value must stay out of the log."""
    if name in NODE_VARIABLES:
        return True
    if name in _PUBLIC or text in ("", *_SWITCH):
        return False
    if _INTEGER.fullmatch(text) or _DOUBLE.fullmatch(text):
        return bool(_SECRET_EVEN_IF_NUMERIC.search(name))
    return len(text) > _MAX_VALUE or bool(_PRIVATE_NAME.search(name) or _PRIVATE_VALUE.search(text))


def row_logging_warnings(variables: SourceVariables | None) -> tuple[str, ...]:
    """Return a warning for each setting with which the source does not log full rows."""
    values = {} if variables is None else variables.global_values
    checks = (
        ("binlog_format", "ROW", "CDC tools miss changes that are logged as statements, and table filters can stop"),
        ("binlog_row_image", "FULL", "CDC tools get incomplete rows"),
        ("binlog_row_value_options", "", "CDC tools get only the changed parts of JSON values"),
    )
    return tuple(
        f"the source has {name} = {values[name]}, so {effect}. If you use such tools, set it to {wanted or 'empty'}"
        for name, wanted, effect in checks
        if values.get(name) not in (None, wanted, "FULL_NODUP")  # MariaDB's: only repeated values are left out
    )


def _list(connection: ServerConnection, scope: str) -> Listing:
    rows = connection.query(f"SHOW {scope} VARIABLES")
    if not 0 < len(rows) <= _MAX_VARIABLES or len(rows[0]) != 2:
        raise Refused(f"the source at {connection.endpoint} gave an invalid answer to SHOW {scope} VARIABLES")
    listing = {str(name).lower(): text or "" for name, text in rows}
    return {name: text for name, text in listing.items() if _NAME.fullmatch(name)}


def _typed_values(connection: ServerConnection, scope: str, listing: Listing) -> dict[str, VariableValue]:
    """Convert a listing to typed values. SHOW cannot tell NULL from '' or a Boolean from an enumeration; SELECT can."""
    kept = {name: text for name, text in listing.items() if not is_withheld(name, text)}
    selected = _select(connection, scope, [name for name, text in kept.items() if text in ("", *_SWITCH)])
    return dict.fromkeys(listing) | {name: _value(text, selected.get(name, text)) for name, text in kept.items()}


def _value(shown: str, selected: str | None) -> VariableValue:
    if selected is None:
        return None
    if shown in _SWITCH:
        return shown == "ON" if selected in ("0", "1") else shown
    if _INTEGER.fullmatch(shown):
        return int(shown)
    return float(shown) if _DOUBLE.fullmatch(shown) else shown


def _select(connection: ServerConnection, scope: str, names: Sequence[str]) -> Mapping[str, str | None]:
    """Select variables in as few statements as possible. Those that the account may not read are left out."""
    if not names:
        return {}
    try:
        rows = connection.query("SELECT " + ", ".join(f"@@{scope}.{name}" for name in names))
    except QueryError, Refused:
        if len(names) == 1:
            return {}
        half = len(names) // 2
        return {**_select(connection, scope, names[:half]), **_select(connection, scope, names[half:])}
    return dict(zip(names, rows[0], strict=False)) if rows else {}


def utc_offset(connection: ServerConnection) -> int:
    """Return by how many seconds the source's SYSTEM time zone is ahead of UTC. Call `list_globals` first."""
    rows = connection.query("SELECT NOW(), UTC_TIMESTAMP()")
    try:
        local, utc = (datetime.fromisoformat(str(text)) for text in rows[0])
        seconds = (local - utc).total_seconds()
    except (IndexError, TypeError, ValueError) as error:
        raise Refused(f"the source at {connection.endpoint} gave an invalid answer to SELECT NOW(): {error}") from error
    return round(seconds / _ZONE_STEP) * _ZONE_STEP
