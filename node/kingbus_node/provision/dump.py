"""Runs ``mysqldump`` or ``mariadb-dump`` so that the dump is exactly the server's data at known GTIDs, or fails.

The tools do not ensure that by themselves. Some read the GTIDs apart from their snapshot, none gives a running MariaDB
replica's position, and all ignore prepared XA transactions, DDL and tables outside InnoDB. So:

1. Our own connection blocks commits, reads the GTIDs, and checks that no XA transaction is prepared.
2. The tool starts. Once it has its snapshot, which its output shows, commits go on.
3. When it has ended, nothing outside the snapshot may have changed. Locking all that for hours would stall the server.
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
from kingbus_node.provision.dump_source import (
    DumpSource,
    check_privileges,
    has_prepared_xa,
    inspect_dump_source,
    read_gtids,
    read_unversioned,
)
from kingbus_node.provision.errors import ProvisionError
from kingbus_node.provision.login import ClientProgram, Login
from kingbus_node.provision.tool_output import ToolOutput
from kingbus_node.source.connection import QueryError, SourceConnection
from kingbus_node.util.addresses import Address

_OPTIONS: Final = (
    *("--all-databases", "--single-transaction", "--routines", "--events", "--triggers", "--hex-blob"),
    *("--default-character-set=utf8mb4", "--max-allowed-packet=1G"),
    "--no-tablespaces",  # those of NDB, whose query is slow and would run while commits are blocked
)
_NEW_SYNTAX: Final = (8, 4)  # up to this series, MySQL has removed things that the dump tool of the one before needs
_LOCK_WAIT: Final = 5  # seconds for which writes may queue behind our request for the lock
_START_WAIT: Final = 15.0  # seconds for which the tool may take to start, while commits are blocked
_IDLE_LIMIT: Final = 30  # seconds after which the server releases the lock by itself, should this process be stopped
_QUERY_TIMEOUT: Final = 86_400.0  # CHECKSUM TABLE reads a whole table
_ATTEMPTS: Final = 20
_RETRY_DELAY: Final = 0.2
_FIRST_DATABASE: Final = b"\n-- Current Database: "
_LAST_LINE: Final = b"\n-- Dump completed"
_GTID_PURGED: Final = re.compile(rb"^SET @@GLOBAL.GTID_PURGED=(?:/\*!80000 '\+'\*/ )?'([^']*)';", re.MULTILINE)


class Dump:
    """A dump of a whole server, which starts on entering the context. Raises ProvisionError, SourceError, OSError."""

    def __init__(self, login: Login, address: Address) -> None:
        """Check the server, the account and the tool. This locks nothing."""
        self._login = login
        self._address = address
        with contextlib.closing(login.connect(address)) as connection:
            self.server = inspect_dump_source(connection)
            check_privileges(connection)
        self._program = _find_program(self.server)
        self._name = Path(self._program.path).name

    def __enter__(self) -> Self:
        with contextlib.closing(self._connect()) as connection:
            self._unversioned = read_unversioned(connection)
            connection.set_timeout(_IDLE_LIMIT)
            connection.query(f"SET SESSION lock_wait_timeout = {_LOCK_WAIT}, wait_timeout = {_IDLE_LIMIT}")
            problem = ""
            for _ in range(_ATTEMPTS):
                if not (problem := self._start(connection)):
                    return self
                time.sleep(_RETRY_DELAY)
        raise ProvisionError(f"{self._address} {problem}")

    def __exit__(self, *_: object) -> None:
        self._output.close()

    def chunks(self, size: int) -> Iterator[bytes]:
        """Yield the SQL in chunks of up to `size` bytes. It is right only if the iterator ends without an error."""
        tail = b""
        for chunk in self._output.chunks(size):
            tail = (tail + chunk[-100:])[-100:]
            yield chunk
        if _LAST_LINE not in tail:
            raise ProvisionError(f"{self._name} exited with 0, but its output is cut off")
        with contextlib.closing(self._connect()) as connection:
            if read_gtids(connection, self.server.flavor) == self.gtids:
                return
            before, after = self._unversioned, read_unversioned(connection)
        if changes := [change for change in {**before, **after} if before.get(change, ()) != after.get(change, ())]:
            raise ProvisionError(
                f"the dump of {self._address} may not match its GTIDs, because meanwhile {changes[0]}. Try again, or "
                "use a replica whose replication is stopped"
            )

    def _connect(self) -> SourceConnection:
        connection = self._login.connect(self._address)
        connection.set_timeout(_QUERY_TIMEOUT)
        return connection

    def _start(self, connection: SourceConnection) -> str:
        """Start the tool while commits are blocked. Return '', or a problem that may pass."""
        _block_commits(connection)
        self.gtids: ExecutedSet = read_gtids(connection, self.server.flavor)
        if has_prepared_xa(connection):
            connection.query("UNLOCK TABLES")
            return (
                "has a prepared XA transaction, whose rows would be missing from the dump. Commit "
                "it or roll it back (see XA RECOVER), and try again"
            )
        process = self._login.start(self._program, self._address, self._options(connection), stdout=subprocess.PIPE)
        with contextlib.ExitStack() as stack:
            self._output = stack.enter_context(ToolOutput(self._name, process))
            head = self._output.peek(_FIRST_DATABASE, _START_WAIT)
            # The lock does not stop XA PREPARE on every release, and MariaDB updates its position after the commit.
            moved = read_gtids(connection, self.server.flavor) != self.gtids
            connection.query("UNLOCK TABLES")
            if moved:
                return "kept committing in spite of FLUSH TABLES WITH READ LOCK. Stop its replication, and try again"
            self._check_head(head)
            stack.pop_all()
        return ""

    def _options(self, connection: SourceConnection) -> list[str]:
        server, tool = self.server, self._program.version
        has_binlog = connection.query("SELECT @@log_bin")[0][0] == "1"
        if server.flavor is Flavor.MYSQL:
            # Without --source-data, some releases log their FLUSH TABLES: an errant transaction on a replica.
            same_syntax = (tool < _NEW_SYNTAX) == (server.series < _NEW_SYNTAX)
            unlogged = ["--source-data=2"] * (has_binlog and same_syntax and tool >= (8, 0, 32))
            statistics = ["--column-statistics=0"] * (server.series < (8,) <= tool)
            return [*_OPTIONS, "--set-gtid-purged=ON", *unlogged, *statistics]
        # The position becomes a comment, for a person who loads the dump. The tool knows only that of the binlog.
        logged = has_binlog and connection.query("SELECT @@GLOBAL.gtid_binlog_pos")[0][0] == str(self.gtids)
        history = min(server.series, tool) >= (10, 11)  # of system-versioned tables
        # Under the dump's LOCK TABLES, a table whose default is a sequence's next value cannot be loaded.
        return [*_OPTIONS, "--skip-add-locks", *["--master-data=2", "--gtid"] * logged, *["--dump-history"] * history]

    def _check_head(self, head: bytes) -> None:
        """Check the GTIDs that the dump will set on a MySQL server."""
        if self.server.flavor is Flavor.MYSQL:
            found = _GTID_PURGED.search(head.partition(_FIRST_DATABASE)[0])
            if GtidSet.parse(found[1].decode(errors="replace") if found else "") != self.gtids:
                raise ProvisionError(
                    f"{self._program.path} does not begin the dump with the GTIDs of its snapshot. Put the mysqldump "
                    "of MySQL 8.0 or later first in PATH"
                )


def _find_program(server: DumpSource) -> ClientProgram:
    is_mariadb = server.flavor is Flavor.MARIADB
    program = ClientProgram.find(*["mariadb-dump"] * is_mariadb, "mysqldump")
    if program.flavor is not server.flavor or program.version < min(server.series, _NEW_SYNTAX):
        raise ProvisionError(
            f"{program.path} is from {program.flavor} {'.'.join(map(str, program.version))}, and cannot dump a server "
            f"of version {server.version}. Put that server's client programs first in PATH"
        )
    return program


def _block_commits(connection: SourceConnection) -> None:
    try:
        connection.query("FLUSH LOCAL TABLES WITH READ LOCK")
    except QueryError as error:
        if error.code != ER.LOCK_WAIT_TIMEOUT:
            raise
        raise ProvisionError(
            f"a long statement on {connection.endpoint} kept the dump from starting for {_LOCK_WAIT} s. Try again "
            "when it has ended (see SHOW PROCESSLIST), or use a replica"
        ) from error
