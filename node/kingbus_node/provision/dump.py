"""Takes a dump that is exactly a server's data at a known position, with its fingerprints, or fails.

1. One connection blocks commits, reads the position, and checks that no XA transaction is prepared.
2. Two more take a snapshot each, and commits go on.
3. One of them is read for the dump, and the other for the fingerprints, at the same time.
4. At the end, nothing outside the snapshot may have changed. Locking all that for hours would stall the server.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Final, Self

from pymysql.constants import ER

from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.binlog.position import FilePosition
from kingbus_node.dbserver.client.connection import ServerConnection
from kingbus_node.dbserver.dba.databases import has_prepared_xa
from kingbus_node.dbserver.dba.errors import OperationError
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.dba.privileges import Job, check_privileges
from kingbus_node.dbserver.dba.sql_dump.script import DumpScript
from kingbus_node.dbserver.dba.sql_dump.session import DumpSession
from kingbus_node.dbserver.errors import QueryError
from kingbus_node.dbserver.facts.binlog_files import read_binlog_end
from kingbus_node.dbserver.facts.grants import read_grants
from kingbus_node.dbserver.fingerprints import Fingerprints, Snapshot, take_fingerprints
from kingbus_node.provision.dump_source import check_copyable, read_data_position, read_unversioned, unversioned_changes
from kingbus_node.util.addresses import Address

_LOCK_WAIT: Final = 5  # seconds for which writes may queue behind our request for the lock
_IDLE_LIMIT: Final = 30  # seconds after which the server releases the lock by itself, should this process be stopped
_QUERY_TIMEOUT: Final = 86_400.0  # CHECKSUM TABLE reads a whole table
_ATTEMPTS: Final = 20
_RETRY_DELAY: Final = 0.2


class Dump:
    """A dump of a whole server, which starts on entering the context. Raises OperationError and ServerError."""

    def __init__(self, login: Login, address: Address, *, by_position: bool = False) -> None:
        """Check the server and the account. This locks nothing. `by_position`: GTIDs will not do."""
        self._by_position = by_position
        self.position: FilePosition | None = None
        """With `by_position`, the snapshot's position in the server's own binlog."""
        self.fingerprints: Fingerprints | None = None
        """Those of the snapshot, once `chunks` has ended."""
        self.warnings: list[str] = []
        """The warnings for the user, once `chunks` has ended."""
        self._login = login
        self._address = address
        with contextlib.closing(login.connect(address)) as connection:
            job = Job.dumping(by_position=by_position)
            check_privileges(read_grants(connection), connection.dialect, job, login.user, address)
            check_copyable(connection, address, by_position=by_position)

    def __enter__(self) -> Self:
        with contextlib.ExitStack() as stack, contextlib.closing(self._connect()) as connection:
            self._unversioned = read_unversioned(connection)
            worker = stack.enter_context(ThreadPoolExecutor(1, "fingerprints"))  # ends once its snapshot is closed
            self._snapshot = stack.enter_context(Snapshot(self._connect))
            self._session = stack.enter_context(contextlib.closing(self._open_session()))
            connection.set_timeout(_IDLE_LIMIT)
            connection.query(f"SET SESSION lock_wait_timeout = {_LOCK_WAIT}, wait_timeout = {_IDLE_LIMIT}")
            problem = ""
            for _ in range(_ATTEMPTS):
                if not (problem := self._take_snapshots(connection)):
                    self._fingerprinting = worker.submit(self._take_fingerprints)
                    self._running = stack.pop_all()
                    return self
                time.sleep(_RETRY_DELAY)
        raise OperationError(f"{self._address} {problem}")

    def __exit__(self, *_: object) -> None:
        self._running.close()

    def chunks(self, size: int) -> Iterator[bytes]:
        """Yield the SQL in chunks of up to `size` bytes. It is right only if the iterator ends without an error."""
        try:
            script = DumpScript(self._session, self._open_session)
            for chunk in _in_chunks(script.pieces(self.gtids, self.position), size):
                if self._fingerprinting.done():
                    self._fingerprinting.result()  # fail now, and not hours later
                yield chunk
            fingerprints = self._fingerprinting.result()
        except (OperationError, QueryError):
            self._check_unversioned()  # DDL is the usual cause, and the better message
            raise
        self._check_unversioned()
        for (database, table), expected in fingerprints.row_counts().items():
            if (written := script.row_counts.get((database, table), 0)) != expected:
                raise OperationError(
                    f"the dump of {self._address} has {written} rows of {database}.{table}, but the server counts "
                    f"{expected} in the same snapshot. Run CHECK TABLE on it, and try again"
                )
        self.fingerprints, self.warnings = fingerprints, script.warnings

    def _take_fingerprints(self) -> Fingerprints:
        with self._snapshot:  # an open snapshot keeps the server from purging old rows
            return take_fingerprints(self._snapshot)

    def _check_unversioned(self) -> None:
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

    def _connect(self) -> ServerConnection:
        connection = self._login.connect(self._address)
        connection.set_timeout(_QUERY_TIMEOUT)
        return connection

    def _open_session(self) -> DumpSession:
        with contextlib.ExitStack() as stack:
            session = DumpSession(stack.enter_context(contextlib.closing(self._connect())))
            stack.pop_all()
        return session

    def _take_snapshots(self, connection: ServerConnection) -> str:
        """Take both snapshots while commits are blocked. Return '', or a problem that may pass."""
        _block_commits(connection)
        self.gtids: ExecutedSet = read_data_position(connection)
        self.position = self._read_position(connection)
        self._session.begin()
        self._snapshot.begin()
        # The lock does not stop XA PREPARE on every release, and MariaDB updates its position after the commit.
        has_xa, has_moved = has_prepared_xa(connection), self._has_moved(connection)
        connection.query("UNLOCK TABLES")
        if has_xa:
            return (
                "has a prepared XA transaction, whose rows would be missing from the dump. Commit "
                "it or roll it back (see XA RECOVER), and try again"
            )
        if has_moved:
            return "kept committing in spite of FLUSH TABLES WITH READ LOCK. Stop its replication, and try again"
        return ""


def _in_chunks(pieces: Iterator[bytes], size: int) -> Iterator[bytes]:
    buffer = bytearray()
    for piece in pieces:
        buffer += piece
        while len(buffer) >= size:
            yield bytes(memoryview(buffer)[:size])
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
