"""Watches the things that a dump reads, but that its snapshot does not hold still: definitions, and tables outside
InnoDB. Locking them for hours would stall the server.

A dump has only the objects that existed at its snapshot, so new ones do not matter. The binlog shows the DDL on the
others, and the tables show writes and unlogged changes. The tables alone would not show that two have swapped names. So
where the binlog cannot be read, or lacks changes, the server's counts of such statements stand in for it.
The counts also spare a server on which no DDL runs from sending its binlog.
"""

import contextlib
import re
import time
from collections.abc import Callable, Mapping
from collections.abc import Set as AbstractSet
from typing import Final

from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.position import FilePosition
from kingbus_node.binlog.table_names import TableName
from kingbus_node.dbserver.client.connection import ServerConnection
from kingbus_node.dbserver.errors import Disconnected, ServerError
from kingbus_node.dbserver.facts.binlog_files import read_binlog_end
from kingbus_node.dbserver.facts.binlog_status import read_binlog_status
from kingbus_node.dbserver.facts.channels import read_channels
from kingbus_node.dbserver.facts.grants import Grants
from kingbus_node.dbserver.facts.logged_statements import read_logged_statements
from kingbus_node.dbserver.facts.object_names import read_object_names
from kingbus_node.dbserver.facts.sessions import name_statement
from kingbus_node.dbserver.facts.variables import read_variables
from kingbus_node.dbserver.facts.work_in_progress import read_ddl_sessions
from kingbus_node.dbserver.queries import Queries
from kingbus_node.jobs.copies.dump_ddl import spoils_dump
from kingbus_node.jobs.copies.dump_source import read_table_states, table_change
from kingbus_node.util.waiting import polling

_DDL: Final = re.compile(r"Com_((create|alter|drop|rename)_(?!temporary|user|role).*|truncate|optimize|repair)")
_NEEDS_BINLOG: Final = re.compile(
    r"(ALTER|RENAME) (TABLE|DB|SEQUENCE)|(CREATE|ALTER) (VIEW|TRIGGER|PROCEDURE|FUNCTION)|\w+ (INDEX|EVENT|PACKAGE.*)"
)
"""The kinds of DDL that the tables may not show."""
_REREAD: Final = 30.0  # seconds, while no further DDL starts. Some servers write each request to their error log
_REST: Final = 50  # times as long as reading the tables took, before they are read again
_BINLOG_WAIT: Final = 3.0  # seconds. MySQL shows the end of its binlog before it has synced it, and sends it only then


class DumpWatch:
    """Finds the changes that spoil a running dump. Create it before the snapshot. Methods raise ServerError.

    `binlog_obstacle` is the reason why the server's binlog cannot be read, or ''.
    """

    def __init__(self, server: Queries, binlog_obstacle: str) -> None:
        self._binlog_obstacle = binlog_obstacle
        self._position: FilePosition | None = None  # up to which the binlog was checked
        self.finished: AbstractSet[TableName] = frozenset()
        """The tables whose rows had all been read before any statement that is still to be checked."""
        began = time.monotonic()
        self._counts = _read_counts(server)  # of each kind of DDL, before the snapshot
        self._last_counts = self._counts  # the same when the binlog was last read
        self._has_seen_ddl = bool(read_ddl_sessions(server))  # it is counted when it starts, and logged when it ends
        self._binlog_due = began
        self._tables = read_table_states(server)
        self.names = read_object_names(server)
        """The objects of the dump."""
        self._rest_after(began)

    def mark_snapshot(self, server: Queries, *, list_names: bool) -> None:
        """Record where the binlog is to be read from. Call this while the server's position is that of the snapshot.

        The caller sets `list_names` if DDL may have made the list of objects out of date.
        """
        self._position = None if self._binlog_obstacle else read_binlog_end(server)
        if list_names:
            self.names = read_object_names(server)

    def names_stood_still(self, server: Queries) -> bool:
        """Return whether `names` are sure to be those of a snapshot that was marked without `list_names`."""
        return read_object_names(server).exact == self.names.exact and _read_counts(server) == self._counts

    def find_change(
        self, connect: Callable[[], ServerConnection], finished: AbstractSet[TableName], *, is_last: bool
    ) -> str | None:
        """Describe a change that has spoilt the dump. `finished`: the tables whose rows have all been read.

        Only with `is_last` does None mean that there is none.
        """
        change = None
        if is_last or time.monotonic() >= self._tables_due:
            with contextlib.closing(connect()) as connection:
                change = self._find_in_tables(connection)
        if statement := self._find_in_binlog(connect, finished, is_last=is_last or bool(change)):  # to name the cause
            return statement
        # Only without the binlog do the counts of DDL have to stand in for it.
        if change or not self._binlog_obstacle:
            return change
        with contextlib.closing(connect()) as connection:
            for kind, count in _read_counts(connection).items():
                if count != self._counts.get(kind) and _NEEDS_BINLOG.fullmatch(kind):
                    return f"{kind} was run, and the binlog cannot tell on what: {self._binlog_obstacle}"
        return None

    def _find_in_tables(self, server: Queries) -> str | None:
        """Describe an object of the dump that has been created, dropped, altered, or written to outside InnoDB."""
        began = time.monotonic()
        names = read_object_names(server)
        tables = read_table_states(server, self.names)
        self._rest_after(began)
        for kind, database, name in sorted(names.exact ^ self.names.exact):
            # A server drops an event after its last run, and MySQL 5.7 may list a routine by the name of its last call.
            is_respelled = kind in ("procedure", "function") and names.may_have(kind, database, name)
            if kind != "event" and not is_respelled and self.names.may_have(kind, database, name):
                return f"the {kind} {'.'.join(filter(None, (database, name)))} was created, dropped or renamed"
        for table, state in tables.items():
            if change := table_change(table, self._tables.get(table), state, is_finished=table in self.finished):
                return change
        return None

    def _rest_after(self, began: float) -> None:
        """Put off the next reading of the tables, so that these readings take only a small share of the time."""
        self._tables_due = began + (time.monotonic() - began) * _REST

    def _find_in_binlog(
        self, connect: Callable[[], ServerConnection], finished: AbstractSet[TableName], *, is_last: bool
    ) -> str | None:
        """Describe a statement that was logged since the last check, and that spoils the dump.

        If the binlog turns out to be unreadable, stop using it, so that the counts of DDL decide from then on.
        """
        # The binlog is not used: it is off, has filters, or cannot be read.
        if self._position is None:
            return None
        problem = "it cannot be read"
        for _ in polling(_BINLOG_WAIT, 0.1):
            try:
                with contextlib.closing(connect()) as connection:
                    end = read_binlog_end(connection)
                    counts = _read_counts(connection)
                    self._has_seen_ddl |= counts != self._counts
                    # Without any DDL since the snapshot, or without new events, the binlog need not be read.
                    if self._has_seen_ddl and end != self._position:
                        if not is_last and self._can_put_off_binlog(counts):
                            return None
                        self._last_counts = counts
                        self._binlog_due = time.monotonic() + _REREAD
                        if change := self._find_statement(connection, self._position, end):
                            return change
            except (ServerError, BinlogError) as error:
                problem = str(error) or problem
                if not isinstance(error, Disconnected):
                    break
                if not is_last:  # a later check reads the same part again
                    return None
            else:
                self._position = end
                self.finished = finished
                return None
        self._position = None
        self._binlog_obstacle = problem
        return None

    def _can_put_off_binlog(self, counts: Mapping[str, str | None]) -> bool:
        """Return whether the binlog was read a short while ago, and no DDL has started since."""
        return counts == self._last_counts and time.monotonic() < self._binlog_due

    def _find_statement(self, connection: ServerConnection, start: FilePosition, end: FilePosition) -> str | None:
        for statement in read_logged_statements(connection, start, end):
            if spoils_dump(statement, self.names, self.finished):
                return f"this statement was run: {name_statement(statement.text)}"
        return None


def find_binlog_obstacle(server: Queries, grants: Grants) -> str:
    """Return why the account cannot read all of the server's changes in its binlog, or ''. Raises ServerError."""
    if missing := grants.missing(("REPLICATION SLAVE", server.dialect.binlog_monitor_privilege)):
        return f"the account lacks {', '.join(missing)}"
    status = read_binlog_status(server)
    if status is None:
        return "it is off"
    if status.filters:
        return "it has filters"
    settings = read_variables(server, ("log_replica_updates", "wsrep_on"))
    # The changes that arrive through Galera or a replication channel would be missing from the binlog.
    if settings.get("log_replica_updates") != "ON" and (settings.get("wsrep_on") == "ON" or read_channels(server)):
        return f"{settings.own_name('log_replica_updates')} is off"
    return ""


def _read_counts(server: Queries) -> Mapping[str, str | None]:
    """Return how many statements of each kind of DDL, such as ALTER TABLE, have started."""
    rows = server.query("SHOW GLOBAL STATUS LIKE 'Com%'")
    return {str(name)[4:].upper().replace("_", " "): count for name, count in rows if _DDL.fullmatch(str(name))}
