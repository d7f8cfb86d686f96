"""Takes a dump that is exactly a server's data at a known position, with its fingerprints, or fails.

1. One connection blocks commits, reads the position, and checks that no XA transaction is prepared.
2. Two more take a snapshot each, and commits go on.
3. One of them is read for the dump, and the other for the fingerprints, at the same time.
4. At the end, nothing outside the snapshot may have changed. Locking all that for hours would stall the server.

Providers refuse the global read lock of step 1. Then the snapshots count only if the position has stood still
while they were taken, with no commit under way. A stopped replica does that by itself; on a source, table locks help.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from enum import StrEnum
from typing import Final, Self

from pymysql.constants import ER

from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.binlog.position import FilePosition
from kingbus_node.dbserver.busy_tables import BusyTables
from kingbus_node.dbserver.client.connection import ServerConnection
from kingbus_node.dbserver.dba.databases import has_prepared_xa
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.dba.managed_copy import ManagedCopy
from kingbus_node.dbserver.dba.privileges import Job, check_privileges
from kingbus_node.dbserver.dba.sql_dump.script import DumpScript
from kingbus_node.dbserver.dba.sql_dump.session import DumpSession
from kingbus_node.dbserver.errors import QueryError, Refused
from kingbus_node.dbserver.facts.binlog_files import read_binlog_end
from kingbus_node.dbserver.facts.channels import read_channels
from kingbus_node.dbserver.facts.grants import read_grants
from kingbus_node.dbserver.facts.management import read_provider
from kingbus_node.dbserver.facts.work_in_progress import may_be_committing, read_ddl_sessions
from kingbus_node.dbserver.fingerprints.model import Fingerprints
from kingbus_node.dbserver.fingerprints.snapshot import Snapshot
from kingbus_node.dbserver.fingerprints.take import take_fingerprints
from kingbus_node.dbserver.open_tables import await_flushable
from kingbus_node.jobs.copies.dump_source import (
    check_copyable,
    read_data_position,
    read_unversioned,
    unversioned_changes,
)
from kingbus_node.util.addresses import Address
from kingbus_node.util.waiting import polling

_LOCK_WAIT: Final = 5  # seconds for which writes may queue behind our request for the lock
_FLUSHABLE_WAIT: Final = 10.0  # seconds for long statements to end before that request; nobody queues meanwhile
_IDLE_LIMIT: Final = 30  # seconds after which the server releases the lock by itself, should this process be stopped
_QUERY_TIMEOUT: Final = 86_400.0  # CHECKSUM TABLE reads a whole table
_ATTEMPTS: Final = 20
_RETRY_DELAY: Final = 0.2
_DENIED: Final = (ER.ACCESS_DENIED_ERROR, ER.SPECIFIC_ACCESS_DENIED_ERROR)  # RDS sends the first, in spite of RELOAD
_ROUNDS: Final = (
    (0, 0.1),
    (4, 0.3),
    (0, 0.3),
    (16, 0.5),
    (0, 1.0),
    (64, 0.7),
    (0, 1.0),
    (64, 0.7),
    (0, 1.0),
    (64, 0.7),
)
"""Without the global read lock: how many tables to lock, and for how many seconds to try. Writers rest in between."""
_POLL_INTERVAL: Final = 0.005


class _Obstacle(StrEnum):
    """The reasons why a snapshot has no position, which may pass. The values follow the server's address."""

    XA = (
        "has a prepared XA transaction, whose rows would be missing from the dump. Commit it or roll it back (see XA "
        "RECOVER), and try again"
    )
    LOCK_IGNORED = "kept committing in spite of FLUSH TABLES WITH READ LOCK. Stop its replication, and try again"
    BUSY = (
        "refuses the global read lock, and kept committing in spite of table locks. Try again at a quieter time, or "
        "with GTIDs, use a replica whose replication is stopped"
    )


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
        self.omissions: list[str] = []
        """Likewise, the sentences about a provider's objects that it lacks. Loading the dump shows them too."""
        self._login = login
        self._address = address
        with contextlib.closing(login.connect(address)) as connection:
            job = Job.dumping(by_position=by_position)
            self._grants = read_grants(connection)
            check_privileges(self._grants, connection.dialect, job, login.user, address)
            if not self._grants.has("RELOAD"):
                self._check_privileges_without_lock(connection)
            check_copyable(connection, address, by_position=by_position)
            ignored = {pattern for channel in read_channels(connection) for pattern in channel.ignored_provider_tables}
            self._managed = ManagedCopy(ignored=ignored) if ignored or read_provider(connection) else None

    def __enter__(self) -> Self:
        with contextlib.ExitStack() as stack, contextlib.closing(self._connect()) as connection:
            self._unversioned = read_unversioned(connection)
            worker = stack.enter_context(ThreadPoolExecutor(1, "fingerprints"))  # ends once its snapshot is closed
            self._snapshot = stack.enter_context(Snapshot(self._connect))
            self._session = stack.enter_context(contextlib.closing(self._open_session()))
            connection.set_timeout(_IDLE_LIMIT)
            connection.query(f"SET SESSION lock_wait_timeout = {_LOCK_WAIT}, wait_timeout = {_IDLE_LIMIT}")
            if obstacle := self._start(connection):
                raise OperationError(f"{self._address} {obstacle}")
            self._fingerprinting = worker.submit(self._take_fingerprints)
            self._running = stack.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self._running.close()

    def chunks(self, size: int) -> Iterator[bytes]:
        """Yield the SQL in chunks of up to `size` bytes. It is right only if the iterator ends without an error."""
        try:
            script = DumpScript(self._session, self._open_session, self._managed)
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
        self.fingerprints, self.warnings, self.omissions = fingerprints, script.warnings, script.omissions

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

    def _start(self, connection: ServerConnection) -> _Obstacle | None:
        """Take both snapshots at a known position, or return the last obstacle to that."""
        obstacle = None
        for _ in range(_ATTEMPTS):
            if not self._block_commits(connection):
                return self._start_without_lock(connection)
            obstacle = self._take_snapshots(connection, is_locked=True)
            connection.query("UNLOCK TABLES")
            if obstacle is None:
                break
            time.sleep(_RETRY_DELAY)
        return obstacle

    def _block_commits(self, connection: ServerConnection) -> bool:
        """Take the global read lock. Return False to do without it."""
        waits_for_readers = connection.dialect.read_lock_waits_for_readers
        if waits_for_readers and (use := await_flushable(connection, _FLUSHABLE_WAIT)):
            if read_provider(connection) or not self._grants.has("RELOAD"):  # it is likely to be refused anyway
                return False
            raise OperationError(
                f"a long statement or a lock on {use} kept the dump of {self._address} from starting for "
                f"{_FLUSHABLE_WAIT:g} s. Try again when it has ended (see SHOW PROCESSLIST), or use a replica"
            )
        try:
            connection.query("FLUSH LOCAL TABLES WITH READ LOCK")
        except (QueryError, Refused) as error:
            if error.code in _DENIED:
                return False
            if error.code != ER.LOCK_WAIT_TIMEOUT:
                raise
            harm = ", and others may be unable to use its tables until it ends" if waits_for_readers else ""
            raise OperationError(
                f"a long statement on {self._address} kept the dump from starting for {_LOCK_WAIT} s{harm}. Wait for "
                "it or KILL it (see SHOW PROCESSLIST) and try again, or use a replica"
            ) from error
        return True

    def _start_without_lock(self, connection: ServerConnection) -> _Obstacle | None:
        self._check_privileges_without_lock(connection)
        self._managed = self._managed or ManagedCopy()
        # DDL is counted when it starts, so the check at the end of the dump would miss one that is running already.
        if sessions := read_ddl_sessions(connection):
            raise OperationError(
                f"DDL on {self._address}, in connection {sessions[0]}, kept the dump from starting. Try again when it "
                "has ended (see SHOW PROCESSLIST)"
            )
        tables, obstacle = BusyTables(connection, self._connect), None
        for count, seconds in _ROUNDS:
            # No lock ends a prepared transaction, so the applications are not held up for one.
            with tables.hold(0 if obstacle is _Obstacle.XA else count):
                for _ in polling(seconds, _POLL_INTERVAL):
                    if not (obstacle := self._take_snapshots(connection, is_locked=False)):
                        break
            if obstacle is None:
                break
        return obstacle

    def _check_privileges_without_lock(self, connection: ServerConnection) -> None:
        needed = ("PROCESS", connection.dialect.binlog_monitor_privilege)
        if missing := self._grants.missing(needed):
            raise OperationError(
                f"{self._login.user} may not take the global read lock on {self._address}, and lacks "
                f"{', '.join(missing)} to do without it. Use another account, or as an administrator run on the "
                f"source: {self._grants.statement(self._grants.missing([*needed, 'LOCK TABLES']))};",
                Reason.PRIVILEGES,
            )

    def _take_snapshots(self, connection: ServerConnection, *, is_locked: bool) -> _Obstacle | None:
        """Take both snapshots between two readings of the position, which must be equal.

        Without the global read lock, a transaction could be in the position and not yet in the snapshots, or the other
        way round. So no commit may be under way just after the first reading, nor just before the second.
        """
        moved = _Obstacle.LOCK_IGNORED if is_locked else _Obstacle.BUSY
        self.gtids: ExecutedSet = read_data_position(connection)
        self.position = self._read_position(connection)
        if not is_locked and may_be_committing(connection):
            return moved
        self._session.begin()
        self._snapshot.begin()
        # The lock does not stop XA PREPARE on every release, and MariaDB updates its position after the commit.
        if has_prepared_xa(connection):
            return _Obstacle.XA
        is_committing = not is_locked and may_be_committing(connection)
        return moved if is_committing or self._has_moved(connection) else None


def _in_chunks(pieces: Iterator[bytes], size: int) -> Iterator[bytes]:
    buffer = bytearray()
    for piece in pieces:
        buffer += piece
        while len(buffer) >= size:
            yield bytes(memoryview(buffer)[:size])
            del buffer[:size]
    if buffer:
        yield bytes(buffer)
