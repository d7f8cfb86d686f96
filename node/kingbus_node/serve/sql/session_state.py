"""The state of one SQL session: its variables, its database, and the running statement's limits and diagnostics."""

import math
import time
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from datetime import timedelta, timezone, tzinfo
from typing import Final

from kingbus_node.serve.connection_info import ConnectionInfo, UserValue
from kingbus_node.serve.sql.datetimes import time_zone
from kingbus_node.serve.sql.logview import LogView
from kingbus_node.serve.sql.modes import sql_mode_flags
from kingbus_node.serve.sql.privileges import check
from kingbus_node.serve.sql.statements import to_bytes
from kingbus_node.serve.sql.variables import SystemVariables, format_value
from kingbus_node.serve.sql.view import NodeServices, SourceServices
from kingbus_node.wire import limits
from kingbus_node.wire.capabilities import ServerStatus
from kingbus_node.wire.errors import ErrorCode, MySQLError, error

COUNT_VARIABLES: Final = frozenset(("error_count", "warning_count"))
INTERRUPTED: Final = "Query execution was interrupted"


@dataclass(frozen=True, slots=True)
class Diagnostic:
    """A row of SHOW WARNINGS. level: Error or Warning."""

    level: str
    code: int
    message: str


class SessionState:
    """The state that a connection's statements read and change. Used by its thread only."""

    def __init__(self, info: ConnectionInfo, view: LogView, node: NodeServices) -> None:
        self.info = info
        self.view = view
        self.node = node
        self.variables = SystemVariables(view, info)
        self.database: str | None = None
        self.passes_through = False  # the session's tables and snapshots are the source's
        self.source: SourceServices | None = None  # while the session is connected to the source
        self.diagnostic: Diagnostic | None = None
        self.started = 0.0  # Unix time at which the statement began
        self._bytes_read = 0  # bytes read by the current statement

    def use(self, name: str, *, command: bool = False) -> None:
        """Set the default database, for USE, a login or COM_INIT_DB (`command`). Any valid name is accepted."""
        if len(name) > limits.DATABASE_NAME:
            if command or self.view.mariadb:
                raise error(ErrorCode.WRONG_DB_NAME, f"Incorrect database name '{printable(name)}'")
            raise error(ErrorCode.TOO_LONG_IDENT, f"Identifier name '{printable(name)}' is too long")
        self.database = printable(name)

    @property
    def retained_bytes(self) -> int:
        """The bytes held by the session's variables."""
        return size_of(self.info.user_variables) + self.variables.size

    @property
    def status(self) -> ServerStatus:
        """The status flags that report the session's autocommit and sql_mode."""
        flags = sql_mode_flags(format_value(self.variables.read_or_default("sql_mode")), mariadb=self.view.mariadb)
        return flags | ServerStatus.AUTOCOMMIT if self.variables.read_or_default("autocommit") else flags

    def time_zone(self) -> tzinfo:
        """Return the session's time zone. Raises error 1298 if it is unknown, since PURGE … BEFORE must not guess."""
        name = format_value(self.variables.read("time_zone"))
        source = self.view.source_variables
        if name.upper() == "SYSTEM" and source is not None:
            return timezone(timedelta(seconds=source.utc_offset))
        zone = time_zone(name)
        if zone is None:
            raise error(ErrorCode.UNKNOWN_TIME_ZONE, f"Unknown or incorrect time zone: '{name}'")
        return zone

    def reset(self) -> None:
        """Clear all variables and diagnostics, for COM_RESET_CONNECTION."""
        self.variables.reset()
        self.info.user_variables.clear()
        self.diagnostic = None

    def begin_statement(self) -> None:
        """Record the start time of a new statement, and reset its count of bytes read."""
        self.started = time.time()
        self._bytes_read = 0

    def check_privilege(self, statement: str) -> None:
        """Raise the access-denied error unless the user may run this kind of statement, such as "PURGE"."""
        check(self.info.privileges, statement, mariadb=self.view.mariadb)

    def count_diagnostics(self, *, errors_only: bool) -> int:
        """Return the number of errors, or of errors and warnings, of the previous statement."""
        return int(self.diagnostic is not None and not (errors_only and self.diagnostic.level != "Error"))

    def count_read[T](self, value: T) -> T:
        """Count `value` toward the bytes that a statement may read, and return it."""
        self.reserve(len(value) if isinstance(value, bytes | str) else 0)
        return value

    def reserve(self, size: int) -> None:
        """Count `size` bytes toward the statement's read limit. Raises `MySQLError` above it, or after KILL QUERY."""
        if self.info.interrupted:
            raise interrupted_error()
        self._bytes_read += size
        if self._bytes_read > limits.STATEMENT_READ:
            raise error(ErrorCode.NET_PACKET_TOO_LARGE, "Got a packet bigger than 'max_allowed_packet' bytes")

    def apply_limit[T](self, rows: Sequence[T]) -> Sequence[T]:
        """Apply sql_select_limit."""
        limit = self.variables.read("sql_select_limit")
        return rows[:limit] if isinstance(limit, int) else rows

    def interruptible[T](self, rows: Iterable[T]) -> Iterator[T]:
        """Wrap `rows` so that iterating raises `MySQLError` after KILL QUERY or MariaDB's max_statement_time."""
        seconds = self.variables.read("max_statement_time") if self.view.mariadb else None
        deadline = time.monotonic() + seconds if seconds and isinstance(seconds, float) else math.inf

        def checked() -> Iterator[T]:
            for row in rows:
                if self.info.interrupted:
                    raise interrupted_error()
                if time.monotonic() > deadline:
                    raise self.timeout_error()
                yield row

        return checked()

    def timeout_error(self) -> MySQLError:
        """Return the error for a statement that takes too long."""
        if self.view.mariadb:
            return error(ErrorCode.STATEMENT_TIMEOUT, f"{INTERRUPTED} (max_statement_time exceeded)")
        return error(ErrorCode.QUERY_TIMEOUT, f"{INTERRUPTED}, maximum statement execution time exceeded")


def interrupted_error() -> MySQLError:
    """Return the error for a statement that KILL QUERY has ended."""
    return error(ErrorCode.QUERY_INTERRUPTED, INTERRUPTED)


def size_of(variables: dict[str, UserValue]) -> int:
    """Return the approximate size of user variables in bytes."""
    return sum(len(name) + (len(value) if isinstance(value, bytes) else 16) for name, value in variables.items())


def printable(text: str) -> str:
    """Return statement text with invalid UTF-8 replaced."""
    return to_bytes(text).decode("utf-8", "replace")
