"""Runs ``mysqldump`` or ``mariadb-dump`` so that the dump is exactly the server's data at a known position, or fails.

The tools do not ensure that by themselves. Some read the GTIDs apart from their snapshot, none gives a running MariaDB
replica's position, and all ignore prepared XA transactions, DDL and tables outside InnoDB. So:

1. Our own connection blocks commits, reads the position, and checks that no XA transaction is prepared.
2. The tool starts. Once it has its snapshot, which its output shows, commits go on.
3. If it has rounded FLOAT values, their corrections follow, and only then the triggers, which these must not fire.
4. When it has ended, nothing outside the snapshot may have changed. Locking all that for hours would stall the server.
"""

from __future__ import annotations

import contextlib
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final, Self

from pymysql.constants import ER

from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.binlog.position import FilePosition
from kingbus_node.dbserver.client.connection import ServerConnection
from kingbus_node.dbserver.dba.databases import has_prepared_xa
from kingbus_node.dbserver.dba.dump_tool import FIRST_DATABASE, LAST_LINE, DumpTool
from kingbus_node.dbserver.dba.errors import OperationError
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.dba.privileges import Job, check_privileges
from kingbus_node.dbserver.errors import QueryError
from kingbus_node.dbserver.facts.binlog_files import read_binlog_end
from kingbus_node.dbserver.facts.grants import read_grants
from kingbus_node.provision.dump_source import (
    check_copyable,
    read_data_position,
    read_unversioned,
    schemas_with_triggers,
    unversioned_changes,
)
from kingbus_node.provision.floats import corrections, read_float_tables
from kingbus_node.provision.tool_output import ToolOutput
from kingbus_node.util.addresses import Address

_LOCK_WAIT: Final = 5  # seconds for which writes may queue behind our request for the lock
_START_WAIT: Final = 15.0  # seconds for which the tool may take to start, while commits are blocked
_IDLE_LIMIT: Final = 30  # seconds after which the server releases the lock by itself, should this process be stopped
_QUERY_TIMEOUT: Final = 86_400.0  # CHECKSUM TABLE reads a whole table
_YEAR: Final = 31_536_000  # seconds; the longest timeout that the servers allow
_ATTEMPTS: Final = 20
_RETRY_DELAY: Final = 0.2


class Dump:
    """A dump of a whole server, which starts on entering the context. Raises OperationError, ServerError, OSError."""

    def __init__(self, login: Login, address: Address, *, by_position: bool = False) -> None:
        """Check the server, the account and the tool. This locks nothing. `by_position`: GTIDs will not do."""
        self._by_position = by_position
        self.position: FilePosition | None = None
        """With `by_position`, the snapshot's position in the server's own binlog."""
        self._login = login
        self._address = address
        with contextlib.closing(login.connect(address)) as connection:
            self._dialect = connection.dialect
            job = Job.dumping(by_position=by_position)
            check_privileges(read_grants(connection), self._dialect, job, login.user, address)
            check_copyable(connection, address, by_position=by_position)
        self._tool = DumpTool(self._dialect, by_position=by_position)
        self._name = Path(self._tool.program.path).name

    def __enter__(self) -> Self:
        with contextlib.closing(self._connect()) as connection:
            self._unversioned = read_unversioned(connection)
            self._floats = [table for table in read_float_tables(connection) if table.key]
            connection.set_timeout(_IDLE_LIMIT)
            connection.query(f"SET SESSION lock_wait_timeout = {_LOCK_WAIT}, wait_timeout = {_IDLE_LIMIT}")
            problem = ""
            for _ in range(_ATTEMPTS):
                if not (problem := self._start(connection)):
                    return self
                time.sleep(_RETRY_DELAY)
        raise OperationError(f"{self._address} {problem}")

    def __exit__(self, *_: object) -> None:
        self._running.close()

    def chunks(self, size: int) -> Iterator[bytes]:
        """Yield the SQL in chunks of up to `size` bytes. It is right only if the iterator ends without an error."""
        yield from self._whole(self._output, size)
        if self._floats:
            yield from _in_chunks(self._ending(size), size)
        with contextlib.closing(self._connect()) as connection:
            if not self._has_moved(connection):
                return
            changes = unversioned_changes(self._unversioned, read_unversioned(connection))
        if changes:
            advice = "" if self._by_position else ", or use a replica whose replication is stopped"
            raise OperationError(
                f"the dump of {self._address} may not match its {'position' if self._by_position else 'GTIDs'}, "
                f"because meanwhile {changes[0]}. Try again{advice}"
            )

    def _read_position(self, connection: ServerConnection) -> FilePosition | None:
        return read_binlog_end(connection) if self._by_position else None

    def _has_moved(self, connection: ServerConnection) -> bool:
        """Return whether the server has committed anything since the snapshot."""
        return read_data_position(connection) != self.gtids or self._read_position(connection) != self.position

    def _whole(self, output: ToolOutput, size: int) -> Iterator[bytes]:
        tail = b""
        for chunk in output.chunks(size):
            tail = (tail + chunk[-100:])[-100:]
            yield chunk
        if LAST_LINE not in tail:
            raise OperationError(f"{self._name} exited with 0, but its output is cut off")

    def _ending(self, size: int) -> Iterator[bytes]:
        """Yield the corrections of FLOAT values, the triggers, and the lines that a reader expects at the end."""
        yield self._tool.appendix_start()
        yield from corrections(self._snapshot, self._floats, can_cast=self._dialect.can_cast_to_float)
        if schemas := schemas_with_triggers(self._snapshot):
            with self._run(self._tool.trigger_options(schemas)) as output:
                yield from self._whole(output, size)
        yield self._tool.appendix_end(self.gtids)

    def _run(self, options: list[str]) -> ToolOutput:
        process = self._login.start(self._tool.program, self._address, options, stdout=subprocess.PIPE)
        return ToolOutput(self._name, process)

    def _connect(self) -> ServerConnection:
        connection = self._login.connect(self._address)
        connection.set_timeout(_QUERY_TIMEOUT)
        return connection

    def _start(self, connection: ServerConnection) -> str:
        """Start the tool while commits are blocked. Return '', or a problem that may pass."""
        _block_commits(connection)
        self.gtids: ExecutedSet = read_data_position(connection)
        self.position = self._read_position(connection)
        if has_prepared_xa(connection):
            connection.query("UNLOCK TABLES")
            return (
                "has a prepared XA transaction, whose rows would be missing from the dump. Commit "
                "it or roll it back (see XA RECOVER), and try again"
            )
        with contextlib.ExitStack() as stack:
            options = self._tool.options(connection, self.gtids, triggers=not self._floats)
            self._output = stack.enter_context(self._run(options))
            if self._floats:
                self._snapshot = stack.enter_context(contextlib.closing(self._connect()))
                _begin_snapshot(self._snapshot)
            head = self._output.peek(FIRST_DATABASE, _START_WAIT)
            # The lock does not stop XA PREPARE on every release, and MariaDB updates its position after the commit.
            moved = self._has_moved(connection)
            connection.query("UNLOCK TABLES")
            if moved:
                return "kept committing in spite of FLUSH TABLES WITH READ LOCK. Stop its replication, and try again"
            self._tool.check_head(head, self.gtids)
            self._running = stack.pop_all()
        return ""


def _begin_snapshot(connection: ServerConnection) -> None:
    """Start a transaction that lasts as long as a dump may, and whose queries the server's settings do not limit."""
    connection.query(
        f"SET SESSION sql_mode = '', time_zone = '+00:00', sql_select_limit = {2**64 - 1}, sql_big_selects = 1, "
        f"{connection.dialect.time_limit_variable} = 0, wait_timeout = {_YEAR}, net_write_timeout = {_YEAR}"
    )
    connection.query("SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ")
    connection.query("START TRANSACTION WITH CONSISTENT SNAPSHOT")


def _in_chunks(pieces: Iterator[bytes], size: int) -> Iterator[bytes]:
    buffer = bytearray()
    for piece in pieces:
        buffer += piece
        while len(buffer) >= size:
            yield bytes(buffer[:size])
            del buffer[:size]
    if buffer:
        yield bytes(buffer)


def _block_commits(connection: ServerConnection) -> None:
    try:
        connection.query("FLUSH LOCAL TABLES WITH READ LOCK")
    except QueryError as error:
        if error.code != ER.LOCK_WAIT_TIMEOUT:
            raise
        raise OperationError(
            f"a long statement on {connection.endpoint} kept the dump from starting for {_LOCK_WAIT} s. Try again "
            "when it has ended (see SHOW PROCESSLIST), or use a replica"
        ) from error
