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
import re
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final, Self

from pymysql.constants import ER

from kingbus_node.binlog.constants import Flavor
from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.binlog.position import FilePosition
from kingbus_node.dbserver.client.connection import ServerConnection
from kingbus_node.dbserver.dba.errors import OperationError
from kingbus_node.dbserver.dba.login import ClientProgram, Login
from kingbus_node.dbserver.errors import QueryError
from kingbus_node.provision.dump_source import (
    DumpSource,
    check_privileges,
    has_prepared_xa,
    inspect_dump_source,
    read_gtids,
    read_unversioned,
    schemas_with_triggers,
    unversioned_changes,
)
from kingbus_node.provision.floats import corrections, read_float_tables
from kingbus_node.provision.tool_output import ToolOutput
from kingbus_node.source.history import binlog_end
from kingbus_node.util.addresses import Address

_OPTIONS: Final = (
    *("--all-databases", "--single-transaction", "--routines", "--events", "--hex-blob"),
    "--max-allowed-packet=1G",
)
_ONLY_TRIGGERS: Final = ("--no-create-db", "--no-create-info", "--no-data", "--skip-lock-tables")
_ALWAYS: Final = (
    "--default-character-set=utf8mb4",
    "--no-tablespaces",  # those of NDB, whose query is slow and would run while commits are blocked
)
_NEW_SYNTAX: Final = (8, 4)  # up to this series, MySQL has removed things that the dump tool of the one before needs
_LOCK_WAIT: Final = 5  # seconds for which writes may queue behind our request for the lock
_START_WAIT: Final = 15.0  # seconds for which the tool may take to start, while commits are blocked
_IDLE_LIMIT: Final = 30  # seconds after which the server releases the lock by itself, should this process be stopped
_QUERY_TIMEOUT: Final = 86_400.0  # CHECKSUM TABLE reads a whole table
_YEAR: Final = 31_536_000  # seconds; the longest timeout that the servers allow
_ATTEMPTS: Final = 20
_RETRY_DELAY: Final = 0.2
_FIRST_DATABASE: Final = b"\n-- Current Database: "
_LAST_LINE: Final = b"\n-- Dump completed"
_GTID_PURGED: Final = re.compile(rb"^SET @@GLOBAL.GTID_PURGED=(?:/\*!80000 '\+'\*/ )?'([^']*)';", re.MULTILINE)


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
            self.server = inspect_dump_source(connection, by_position=by_position)
            check_privileges(connection)
        self._program = _find_program(self.server)
        self._name = Path(self._program.path).name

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
            raise OperationError(
                f"the dump of {self._address} may not match its {'position' if self._by_position else 'GTIDs'}, "
                f"because meanwhile {changes[0]}. Try again"
                + ", or use a replica whose replication is stopped"
                * (not self._by_position)
            )

    def _read_position(self, connection: ServerConnection) -> FilePosition | None:
        return binlog_end(connection) if self._by_position else None

    def _has_moved(self, connection: ServerConnection) -> bool:
        """Return whether the server has committed anything since the snapshot."""
        gtids = read_gtids(connection, self.server.flavor)
        return gtids != self.gtids or self._read_position(connection) != self.position

    def _whole(self, output: ToolOutput, size: int) -> Iterator[bytes]:
        tail = b""
        for chunk in output.chunks(size):
            tail = (tail + chunk[-100:])[-100:]
            yield chunk
        if _LAST_LINE not in tail:
            raise OperationError(f"{self._name} exited with 0, but its output is cut off")

    def _ending(self, size: int) -> Iterator[bytes]:
        """Yield the corrections of FLOAT values, the triggers, and the lines that a reader expects at the end."""
        is_mysql = self.server.flavor is Flavor.MYSQL
        if is_mysql:
            yield b"SET sql_log_bin = 0;\n"  # as the tool does for the rows
        yield from corrections(self._snapshot, self._floats, can_cast=self.server.series >= (8,))
        if schemas := schemas_with_triggers(self._snapshot):
            mysql = ["--set-gtid-purged=OFF", *self._statistics_options()] * is_mysql
            with self._run([*_ONLY_TRIGGERS, *mysql, "--databases", "--", *schemas]) as output:
                yield from self._whole(output, size)
        if not is_mysql:
            yield f"-- SET GLOBAL gtid_slave_pos='{self.gtids}';\n".encode()
        yield _LAST_LINE + b"\n"

    def _run(self, options: list[str]) -> ToolOutput:
        process = self._login.start(self._program, self._address, [*_ALWAYS, *options], stdout=subprocess.PIPE)
        return ToolOutput(self._name, process)

    def _connect(self) -> ServerConnection:
        connection = self._login.connect(self._address)
        connection.set_timeout(_QUERY_TIMEOUT)
        return connection

    def _start(self, connection: ServerConnection) -> str:
        """Start the tool while commits are blocked. Return '', or a problem that may pass."""
        _block_commits(connection)
        self.gtids: ExecutedSet = read_gtids(connection, self.server.flavor)
        self.position = self._read_position(connection)
        if has_prepared_xa(connection):
            connection.query("UNLOCK TABLES")
            return (
                "has a prepared XA transaction, whose rows would be missing from the dump. Commit "
                "it or roll it back (see XA RECOVER), and try again"
            )
        with contextlib.ExitStack() as stack:
            triggers = "--skip-triggers" if self._floats else "--triggers"
            self._output = stack.enter_context(self._run([*self._options(connection), triggers]))
            if self._floats:
                self._snapshot = stack.enter_context(contextlib.closing(self._connect()))
                _begin_snapshot(self._snapshot, self.server.flavor)
            head = self._output.peek(_FIRST_DATABASE, _START_WAIT)
            # The lock does not stop XA PREPARE on every release, and MariaDB updates its position after the commit.
            moved = self._has_moved(connection)
            connection.query("UNLOCK TABLES")
            if moved:
                return "kept committing in spite of FLUSH TABLES WITH READ LOCK. Stop its replication, and try again"
            self._check_head(head)
            self._running = stack.pop_all()
        return ""

    def _options(self, connection: ServerConnection) -> list[str]:
        server, tool = self.server, self._program.version
        has_binlog = connection.query("SELECT @@log_bin")[0][0] == "1"
        if server.flavor is Flavor.MYSQL:
            # Without --source-data, some releases log their FLUSH TABLES: an errant transaction on a replica.
            same_syntax = (tool < _NEW_SYNTAX) == (server.series < _NEW_SYNTAX)
            if self._by_position:  # the position becomes a comment, for a person who loads the dump
                comment = ["--source-data=2" if tool >= (8, 0, 26) else "--master-data=2"] * same_syntax
                return [*_OPTIONS, "--set-gtid-purged=OFF", *comment, *self._statistics_options()]
            unlogged = ["--source-data=2"] * (has_binlog and same_syntax and tool >= (8, 0, 32))
            return [*_OPTIONS, "--set-gtid-purged=ON", *unlogged, *self._statistics_options()]
        # The position becomes a comment, for a person who loads the dump. The tool knows only that of the binlog.
        logged = has_binlog and connection.query("SELECT @@GLOBAL.gtid_binlog_pos")[0][0] == str(self.gtids)
        history = min(server.series, tool) >= (10, 11)  # of system-versioned tables
        # Under the dump's LOCK TABLES, a table whose default is a sequence's next value cannot be loaded.
        return [*_OPTIONS, "--skip-add-locks", *["--master-data=2", "--gtid"] * logged, *["--dump-history"] * history]

    def _statistics_options(self) -> list[str]:
        return ["--column-statistics=0"] * (self.server.series < (8,) <= self._program.version)

    def _check_head(self, head: bytes) -> None:
        """Check the GTIDs that the dump will set on a MySQL server."""
        if self.server.flavor is Flavor.MYSQL and not self._by_position:
            found = _GTID_PURGED.search(head.partition(_FIRST_DATABASE)[0])
            if GtidSet.parse(found[1].decode(errors="replace") if found else "") != self.gtids:
                raise OperationError(
                    f"{self._program.path} does not begin the dump with the GTIDs of its snapshot. Put the mysqldump "
                    "of MySQL 8.0 or later first in PATH"
                )


def _find_program(server: DumpSource) -> ClientProgram:
    is_mariadb = server.flavor is Flavor.MARIADB
    program = ClientProgram.find(*["mariadb-dump"] * is_mariadb, "mysqldump")
    if program.flavor is not server.flavor or program.version < min(server.series, _NEW_SYNTAX):
        raise OperationError(
            f"{program.path} is from {program.flavor} {'.'.join(map(str, program.version))}, and cannot dump a server "
            f"of version {server.version}. Put that server's client programs first in PATH"
        )
    return program


def _begin_snapshot(connection: ServerConnection, flavor: Flavor) -> None:
    """Start a transaction that lasts as long as a dump may, and whose queries the server's settings do not limit."""
    time_limit = "max_statement_time" if flavor is Flavor.MARIADB else "max_execution_time"
    connection.query(
        f"SET SESSION sql_mode = '', time_zone = '+00:00', sql_select_limit = {2**64 - 1}, sql_big_selects = 1, "
        f"{time_limit} = 0, wait_timeout = {_YEAR}, net_write_timeout = {_YEAR}"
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
