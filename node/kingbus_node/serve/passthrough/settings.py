"""Keeps the settings of a pass-through session the same at the source and on the node.

Any query of the node's own resets the session's warnings, ROW_COUNT() and FOUND_ROWS() at the source. So a setting is
read from there only when the node needs it and cannot take it from the client's statement.
"""

import re
from collections.abc import Mapping, Sequence
from typing import Final

from kingbus_node.serve.passthrough.relay_connection import RelayConnection
from kingbus_node.serve.sql.executor import SqlSession
from kingbus_node.serve.sql.lexer import Grammar
from kingbus_node.serve.sql.modes import greeting_flags
from kingbus_node.wire.capabilities import ServerStatus
from kingbus_node.wire.errors import ErrorCode, MySQLError, error, fatal_error
from kingbus_node.wire.resultset import Value

_DUMP_VARIABLE: Final = re.compile(
    rb"""(?i)@(?<!@@)[`'"]?((?:master|source|slave|replica|mariadb_slave|rpl_semi_sync|kingbus)_\w{0,50}+)\b"""
)
"""The user variables with which replicas configure a dump. A match in a string only adds one that is NULL."""
_MAX_DUMP_VARIABLES: Final = 128
# fmt: off
_DEFAULTS: Final = (
    "autocommit", "binlog_checksum", "character_set_client", "character_set_results", "collation_connection",
    "default_week_format", "div_precision_increment", "group_concat_max_len", "lc_time_names",
    "lower_case_table_names", "sql_mode", "sql_select_limit", "system_time_zone", "time_zone",
)
# fmt: on


class SessionSettings:
    """The settings of one session. Methods raise `ServerError` if the connection fails."""

    def __init__(self, sql: SqlSession, upstream: RelayConnection) -> None:
        self._sql = sql
        self._upstream = upstream
        self._dump_variables: set[str] = set()
        self._collation: int | None = None

    def start(self, collation: int | None) -> None:
        """Set up a new session. `collation` is the client's, if the login could not carry it."""
        self._collation = collation
        self._set_up(collation)

    def reset(self) -> None:
        """Set up the session again after COM_RESET_CONNECTION. Only MariaDB returns to the login's collation."""
        self._dump_variables.clear()
        self._set_up(self._collation if self._sql.view.mariadb else None)

    def _set_up(self, collation: int | None) -> None:
        if collation is not None:
            self._set_collation(collation)
        self.apply_timeouts({"net_write_timeout": None})  # the value that the client will read

    def _set_collation(self, number: int) -> None:
        try:
            self._upstream.fetch(f"SET collation_connection = {number}")  # the only variable that takes every id
        except MySQLError:  # a server ignores an unknown id in a login too
            return
        charset, name = self._upstream.values("@@SESSION.character_set_connection", "@@SESSION.collation_connection")
        self._upstream.fetch(f"SET NAMES '{(charset or b'').decode()}' COLLATE '{(name or b'').decode()}'")

    def keep_greeted_modes(self, greeted: int) -> None:
        """Give the session the modes of the node's greeting, if a SET GLOBAL has not reached the log yet.

        Drivers trust the greeting. The session is then like one that began just before the change.
        """
        autocommit, sql_mode = self._upstream.values("@@GLOBAL.autocommit + 0", "@@GLOBAL.sql_mode")
        mariadb = self._sql.view.mariadb
        stale = greeted ^ greeting_flags((sql_mode or b"").decode(), autocommit=autocommit == b"1", mariadb=mariadb)
        if stale & ServerStatus.AUTOCOMMIT:
            self._upstream.fetch(f"SET autocommit = {int(bool(greeted & ServerStatus.AUTOCOMMIT))}")
        if stale & ServerStatus.NO_BACKSLASH_ESCAPES:
            (sql_mode,) = self._upstream.values("@@SESSION.sql_mode")
            modes = set((sql_mode or b"").split(b",")) - {b"", b"NO_BACKSLASH_ESCAPES"}
            if greeted & ServerStatus.NO_BACKSLASH_ESCAPES:
                modes.add(b"NO_BACKSLASH_ESCAPES")
            self._upstream.fetch(f"SET sql_mode = X'{b','.join(modes).hex()}'")

    def read_defaults(self, grammar: Grammar) -> list[Value]:
        """Return the release series, and the variables on which results depend. Another source may have others."""
        has_new_name = grammar.version >= (110100 if grammar.mariadb else 50720)
        names = [*_DEFAULTS, "transaction_isolation" if has_new_name else "tx_isolation"]
        return self._upstream.values("SUBSTRING_INDEX(@@version, '.', 2)", *(f"@@{name}" for name in names))

    def notice(self, statement: bytes) -> None:
        """Remember the variables for a dump that a statement for the source may assign."""
        for found in _DUMP_VARIABLE.finditer(statement):
            if len(self._dump_variables) > _MAX_DUMP_VARIABLES:
                return
            self._dump_variables.add("@" + found[1].decode().lower())

    def apply_timeouts(self, timeouts: Mapping[str, int | None]) -> None:
        """Apply timeouts that the session has set at the source. For None, ask the source for the value."""
        try:
            for name, known in timeouts.items():
                value = int(self._upstream.values(f"@@SESSION.{name}")[0] or 0) if known is None else known
                self._sql.execute(f"SET SESSION {name} = {value}".encode())
        except MySQLError as exc:  # the client has its OK already, so only a closed connection can tell it
            raise fatal_error(ErrorCode.SERVER_SHUTDOWN, f"Kingbus cannot apply a timeout: {exc.message}") from exc

    def copy_time_zone(self) -> None:
        """Give the node the session's time zone. Raises `MySQLError`."""
        self._copy(("@@SESSION.time_zone",))

    def copy_dump_variables(self) -> None:
        """Give the node the variables that `notice` has found. Raises `MySQLError`."""
        if len(self._dump_variables) > _MAX_DUMP_VARIABLES:
            text = f"The session has more than {_MAX_DUMP_VARIABLES} variables for a dump. Start it on a new connection"
            raise error(ErrorCode.OUT_OF_RESOURCES, text)
        if self._dump_variables:
            self._copy(sorted(self._dump_variables))

    def _copy(self, names: Sequence[str]) -> None:
        for name, value in zip(names, self._upstream.values(*names), strict=True):
            if value is not None:
                self._sql.execute(f"SET {name} = X'{value.hex()}'".encode())
