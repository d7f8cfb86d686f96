"""Takes a dump that is exactly a server's data at a known position, with its fingerprints, or fails.

1. One connection blocks commits, reads the position, and checks that no XA transaction is prepared.
2. The others take a snapshot each, and commits go on.
3. Some of them are read for the dump, and the rest for the fingerprints, at the same time.
4. Meanwhile and at the end, `dump_watch` checks that nothing in the dump has changed outside the snapshot.
5. `blocking` stops the dump if its locks keep another session waiting.

Providers refuse the global read lock of step 1. Then the snapshots count only if the position has stood still
while they were taken, with no commit under way. A stopped replica does that by itself; on a source, table locks help.
"""

import contextlib
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from dataclasses import replace
from enum import Enum
from functools import partial
from typing import Final, Self

from pymysql.constants import ER

from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.binlog.position import FilePosition
from kingbus_node.binlog.table_names import TableName
from kingbus_node.dbserver.busy_tables import BusyTables
from kingbus_node.dbserver.client.connection import ServerConnection
from kingbus_node.dbserver.dba.account_rows import can_read_accounts, read_account_rows, read_visible_users
from kingbus_node.dbserver.dba.databases import has_prepared_xa
from kingbus_node.dbserver.dba.errors import ContentionError, OperationError, Reason
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.dba.managed_copy import ManagedCopy
from kingbus_node.dbserver.dba.privileges import Job, check_privileges
from kingbus_node.dbserver.dba.sql_dump.readers import Readers
from kingbus_node.dbserver.dba.sql_dump.script import DumpScript, SystemTables
from kingbus_node.dbserver.dba.sql_dump.session import DumpSession
from kingbus_node.dbserver.errors import Disconnected, QueryError, Refused, ServerError
from kingbus_node.dbserver.facts.binlog_files import read_binlog_end
from kingbus_node.dbserver.facts.channels import read_channels
from kingbus_node.dbserver.facts.grants import read_grants
from kingbus_node.dbserver.facts.management import read_provider
from kingbus_node.dbserver.facts.work_in_progress import may_be_committing, read_ddl_sessions
from kingbus_node.dbserver.fingerprints.model import Fingerprint, Fingerprints, ObjectName
from kingbus_node.dbserver.fingerprints.snapshot import Snapshot
from kingbus_node.dbserver.fingerprints.take import take_fingerprints
from kingbus_node.dbserver.open_tables import await_flushable
from kingbus_node.dbserver.provider_objects import ANY_PROVIDER_TABLE
from kingbus_node.jobs.copies.blocking import DumpGuard, kept_locks_advice
from kingbus_node.jobs.copies.dump_gaps import has_replicated_temporary_tables, sys_gaps, temporary_tables_gap
from kingbus_node.jobs.copies.dump_ranges import split_table
from kingbus_node.jobs.copies.dump_source import check_copyable, read_data_position
from kingbus_node.jobs.copies.dump_watch import DumpWatch, find_binlog_obstacle
from kingbus_node.jobs.copies.external_accounts import ExternalAccounts
from kingbus_node.jobs.copies.fill_options import MAX_BLOCKING_TIME
from kingbus_node.jobs.copies.loading import DEFAULT_CONNECTIONS
from kingbus_node.util.addresses import Address
from kingbus_node.util.problems import Text
from kingbus_node.util.waiting import polling, wait_until

_LOCK_WAIT: Final = 5  # seconds for which writes may queue behind our request for the lock
_FLUSHABLE_WAIT: Final = 10.0  # seconds for long statements to end before that request; nobody queues meanwhile
_TEMPORARY_WAIT: Final = 5.0  # likewise, for a replica's applier to drop its temporary tables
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
_WATCH_INTERVAL: Final = 2.0  # seconds
_TOO_MANY: Final = (ER.CON_COUNT_ERROR, ER.TOO_MANY_USER_CONNECTIONS, ER.USER_LIMIT_REACHED)
_CLOSE_WAIT: Final = 1.0  # seconds for which a server may still count a connection that we have closed


class _Obstacle(Enum):
    """The reasons why a snapshot has no position, which may pass."""

    XA = (
        "has a prepared XA transaction, whose rows would be missing from the dump",
        "Commit it or roll it back (see XA RECOVER), and try again",
    )
    LOCK_IGNORED = ("kept committing in spite of FLUSH TABLES WITH READ LOCK", "Stop its replication, and try again")
    BUSY = (
        "refuses the global read lock, and kept committing in spite of table locks",
        "Try again at a quieter time, or with GTIDs, use a replica whose replication is stopped",
    )

    def error(self, server: Address) -> ContentionError:
        predicate, advice = self.value
        return ContentionError(f"{server} {predicate}", Reason.COPY, advice=advice)


class Dump:
    """A dump of a whole server, which starts on entering the context. Raises OperationError and ServerError."""

    def __init__(
        self,
        login: Login,
        address: Address,
        *,
        by_position: bool = False,
        connections: int = 0,
        max_blocking_time: float = MAX_BLOCKING_TIME,
        is_external: bool = False,
    ) -> None:
        """Check the server and the account. This locks nothing.

        :param by_position: the source has no GTIDs, so the dump records a binlog file and position
        :param connections: how many read rows at once; 0 for the default
        :param is_external: the server belongs to someone else. Its `accounts` are then no part of the SQL
        """
        self._connections = connections or DEFAULT_CONNECTIONS
        self._by_position = by_position
        self._max_blocking_time = max_blocking_time
        self._lock_wait = max(1, int(min(_LOCK_WAIT, max_blocking_time)))
        # Without the global read lock, `BusyTables` locks tables for reading. Write locks are the last resort.
        self._write_locks = False
        self._write_locks_may_help = False
        self.position: FilePosition | None = None
        """With `by_position`, the snapshot's position in the server's own binlog."""
        self.fingerprints: Fingerprints | None = None
        """Those of the snapshot, with the dump's gaps, once `chunks` has ended."""
        self.warnings: list[Text] = []
        """The warnings for the user, once `chunks` has ended."""
        self.omissions: list[str] = []
        """Likewise, the sentences about a provider's objects that it lacks. Loading the dump shows them too."""
        self.accounts = ExternalAccounts({})
        """Those of the snapshot of an external server, once `chunks` has ended."""
        self._system_tables = SystemTables.ALL
        self._lacks_temporary_tables = False
        self._login = login
        self._address = address
        with contextlib.closing(login.connect(address)) as connection:
            job = Job.dumping(by_position=by_position)
            if is_external:
                job |= Job.EXTERNAL
                self._system_tables = SystemTables.DATA if can_read_accounts(connection) else SystemTables.NONE
            self._grants = read_grants(connection)
            check_privileges(self._grants, connection.dialect, job, login.user, address)
            if not self._grants.has("RELOAD"):
                self._check_privileges_without_lock(connection)
            check_copyable(connection, address, by_position=by_position)
            # A provider puts objects of its own into sys.
            self._sys_gaps = [] if read_provider(connection) else list(sys_gaps(connection))
            self._binlog_obstacle = find_binlog_obstacle(connection, self._grants)
            channels = read_channels(connection)
            self._is_replica = bool(channels)
            ignored = {pattern for channel in channels for pattern in channel.ignored_provider_tables}
            if self._system_tables is SystemTables.NONE:  # the copy lacks whatever tables a provider has there
                ignored.update(ANY_PROVIDER_TABLE)
            # The server is a cloud provider's, such as one of Amazon RDS, or a replica that skips a provider's tables.
            # Then the dump records what its copies lack, and which tables they must not replicate.
            self._managed = ManagedCopy(ignored=ignored) if ignored or read_provider(connection) else None

    def __enter__(self) -> Self:
        obstacle = self._open_with_most_connections()
        if obstacle is _Obstacle.BUSY and self._write_locks_may_help:
            self._write_locks = True
            self.warnings = []
            obstacle = self._open_with_most_connections()
            self.warnings.append(
                f"The writes on {self._address} paused only with LOCK TABLES ... WRITE, which can give an application "
                "a deadlock error. To avoid that, run this command at a quieter time"
            )
        if obstacle is not None:
            raise obstacle.error(self._address)
        return self

    def _open_with_most_connections(self) -> _Obstacle | None:
        """Start the dump, with fewer connections than wanted if the server refuses them or is too busy.

        Return None once it has started, or else the obstacle.
        """
        count = self._connections
        while True:
            try:
                obstacle = self._open(count)
                if obstacle is not _Obstacle.BUSY or count == 1:
                    return obstacle
                count = 1  # fewer snapshots fit into a shorter pause
                why = "its commits did not pause for long enough"
            except Disconnected as error:
                # Fewer connections help only against max_connections, or a limit of the account.
                if error.code not in _TOO_MANY or count == 1:
                    raise
                count //= 2
                why = str(error)
            self.warnings = [f"Read {self._address} with {count} of {self._connections} connections: {why}"]

    def _open(self, count: int) -> _Obstacle | None:
        """Start the dump with `count` connections for rows, or else return the obstacle and leave none open."""
        with contextlib.ExitStack() as stack, contextlib.closing(self._connect()) as connection:
            # With several connections for rows, a further one plans the dump. A single one does both.
            sessions = count + 1 if count > 1 else 1
            # These end once the snapshot is closed.
            self._threads = stack.enter_context(ThreadPoolExecutor(sessions + 1, "snapshots"))
            self._snapshot = stack.enter_context(Snapshot(self._connect, connections=max(1, count // 2)))
            self._sessions = [stack.enter_context(contextlib.closing(self._open_session())) for _ in range(sessions)]
            self._session = self._sessions[0]
            self._readers = stack.enter_context(contextlib.closing(Readers(self._sessions)))
            held = [*self._snapshot.held.values(), *(session.held for session in self._sessions)]
            self._guard = DumpGuard(
                self._connect, self._address, self._grants, held, self._max_blocking_time, stays_connected=count > 1
            )
            self._guard.start()
            stack.callback(self._guard.stop)
            wait_until(lambda: not self._has_temporary_tables(connection), _TEMPORARY_WAIT, _RETRY_DELAY)
            self._watch = DumpWatch(connection, self._binlog_obstacle)
            connection.set_timeout(_IDLE_LIMIT)
            connection.query(f"SET SESSION lock_wait_timeout = {self._lock_wait}, wait_timeout = {_IDLE_LIMIT}")
            # The watch has listed the server's objects before the lock. Only if DDL has run since does a second attempt
            # list them under the lock, which holds up commits for longer.
            obstacle = self._start(connection, list_names=False)
            if obstacle is None and not self._watch.names_stood_still(connection):
                obstacle = self._start(connection, list_names=True)
            if obstacle is None:
                self._counted: dict[tuple[str, str], int] = {}  # the rows of the tables with a fingerprint so far
                self._fingerprinting = self._threads.submit(self._take_fingerprints)
                self._running = stack.pop_all()
        return obstacle

    def __exit__(self, *_: object) -> None:
        self._running.close()

    def chunks(self, size: int) -> Iterator[bytes]:
        """Yield the SQL in chunks of up to `size` bytes. It is right only if the iterator ends without an error."""
        try:
            split = partial(split_table, self._session, size=self._readers.range_bytes)
            names = self._watch.names
            script = DumpScript(self._session, self._open_session, self._managed, names, split, self._system_tables)
            self._read_accounts()
            yield from _in_chunks(self._watched(script), size)
            fingerprints = self._fingerprinting.result()
        except ContentionError:
            # If the guard has killed the dump, the waiting DDL has run and spoilt it. The guard's error is the cause.
            self._guard.check()
            raise
        except OperationError, QueryError:
            # A statement has failed. If the guard has killed the dump, report that instead.
            self._guard.check()
            self._readers.close()  # their locks could keep the check waiting behind DDL
            self._check_unchanged(set(), is_last=True)  # DDL is the usual cause, and the better message
            raise
        except ServerError:
            # The connection is lost, which is also what the guard's KILL looks like.
            self._guard.check()
            raise
        self._check_unchanged(set(), is_last=True)
        self._check_row_counts(script, fingerprints)
        gaps = [*script.gaps, *self._sys_gaps]
        if self._lacks_temporary_tables:
            gaps.append(temporary_tables_gap(self._address))
        self.fingerprints = replace(fingerprints, gaps=tuple(gaps))
        self.omissions = script.omissions
        self._collect_warnings(script)

    def _read_accounts(self) -> None:
        if self._system_tables is SystemTables.DATA:
            self.accounts = ExternalAccounts(read_account_rows(self._session))
            self._session.release_tables()
        elif self._system_tables is SystemTables.NONE:
            self.accounts = ExternalAccounts({}, read_visible_users(self._session))
            self._session.release_tables()

    def _check_row_counts(self, script: DumpScript, fingerprints: Fingerprints) -> None:
        """Raise OperationError unless the dump has as many rows of each table as its fingerprint has counted."""
        for (database, table), expected in fingerprints.row_counts().items():
            written = script.row_counts.get((database, table), 0)
            if written != expected:
                raise OperationError(
                    f"the dump of {self._address} has {written} rows of {database}.{table}, but the server counts "
                    f"{expected} in the same snapshot",
                    Reason.COPY,
                    advice="Run CHECK TABLE on it, and try again with --connections 1",
                )

    def _collect_warnings(self, script: DumpScript) -> None:
        self.warnings += script.warnings
        # On MariaDB, the account lacked the privilege to release its table locks. A provider would not grant it anyway.
        if self._session.held.keeps_locks and self._managed is None:
            self.warnings.append(kept_locks_advice(self._session.dialect.skip_binlog_privilege, self._grants))

    def _watched(self, script: DumpScript) -> Iterator[bytes]:
        """Yield the SQL, and wait for the fingerprints. Raise as soon as the dump cannot succeed, not hours later."""

        def pieces() -> Iterator[bytes]:
            yield from self._readers.run(script.pieces(self.gtids, self.position))
            for session in self._sessions:
                session.end()
            while not wait([self._fingerprinting], _RETRY_DELAY).done:
                yield b""

        checked = time.monotonic()
        for piece in pieces():
            self._guard.check()
            # This raises the error of the thread that takes the fingerprints, if it has had one.
            if self._fingerprinting.done():
                self._fingerprinting.result()
            if time.monotonic() - checked >= _WATCH_INTERVAL:
                counted = self._counted.copy().items()
                # A table is finished once the dump has as many of its rows as its fingerprint has counted.
                finished = {TableName(*name) for name, rows in counted if script.row_counts.get(name) == rows}
                with contextlib.suppress(ServerError):  # the last check makes up for this one
                    self._check_unchanged(finished, is_last=False)
                checked = time.monotonic()
            yield piece

    def _take_fingerprints(self) -> Fingerprints:
        def existed(name: ObjectName) -> bool:
            return self._watch.names.may_have(name.kind, name.database, name.name)

        def count(name: ObjectName, fingerprint: Fingerprint) -> None:
            self._counted[name.database, name.name] = fingerprint.total.rows

        with self._snapshot:  # an open snapshot keeps the server from purging old rows
            with_accounts = self._system_tables is not SystemTables.NONE
            return take_fingerprints(self._snapshot, existed, count, with_accounts=with_accounts)

    def _check_unchanged(self, finished: set[TableName], *, is_last: bool) -> None:
        """Raise ContentionError if something that the snapshot does not hold still, such as a definition, has changed.

        `finished` are the tables whose rows have all been read. Only the check that `is_last` is sure to find a change.
        """

        def connect() -> ServerConnection:
            connection = self._connect()
            if not is_last:  # the dump stands still meanwhile, and DDL may be waiting for it
                connection.query("SET SESSION lock_wait_timeout = 1")
            return connection

        with contextlib.closing(self._connect()) as connection:
            # The server has committed nothing since the snapshot, as on a stopped replica.
            if not self._has_moved(connection):
                self._watch.finished = finished
                return
        if change := self._watch.find_change(connect, finished, is_last=is_last):
            alternative = "" if self._by_position else ", or use a replica whose replication is stopped"
            raise ContentionError(
                f"the dump of {self._address} may not match its {'position' if self._by_position else 'GTIDs'}, "
                f"because meanwhile {change}",
                Reason.COPY,
                advice=f"Try again while that does not happen{alternative}",
            )

    def _read_position(self, connection: ServerConnection) -> FilePosition | None:
        return read_binlog_end(connection) if self._by_position else None

    def _has_moved(self, connection: ServerConnection) -> bool:
        """Return whether the server has committed anything since the snapshot."""
        return read_data_position(connection) != self.gtids or self._read_position(connection) != self.position

    def _connect(self) -> ServerConnection:
        """Open a connection. If the server has too many, wait a moment: it may still count some that we closed."""
        refusal = Disconnected()
        for _ in polling(_CLOSE_WAIT, _RETRY_DELAY):
            try:
                connection = self._login.connect(self._address)
            except Disconnected as error:
                if error.code not in _TOO_MANY:
                    raise
                refusal = error
            else:
                connection.set_timeout(_QUERY_TIMEOUT)
                return connection
        raise refusal

    def _open_session(self) -> DumpSession:
        with contextlib.ExitStack() as stack:
            session = DumpSession(stack.enter_context(contextlib.closing(self._connect())))
            stack.pop_all()
        return session

    def _start(self, connection: ServerConnection, *, list_names: bool) -> _Obstacle | None:
        """Take all snapshots at a known position, or return the last obstacle to that.

        With `list_names`, the server's objects are also listed at that position.
        """
        obstacle = None
        for _ in range(_ATTEMPTS):
            if not self._block_commits(connection):
                return self._start_without_lock(connection, list_names=list_names)
            obstacle = self._take_snapshots(connection, is_locked=True, list_names=list_names)
            connection.query("UNLOCK TABLES")
            if obstacle is None:
                break
            time.sleep(_RETRY_DELAY)
        return obstacle

    def _has_temporary_tables(self, connection: ServerConnection) -> bool:
        return self._is_replica and has_replicated_temporary_tables(connection)

    def _block_commits(self, connection: ServerConnection) -> bool:
        """Take the global read lock. Return False to do without it."""
        waits_for_readers = connection.dialect.read_lock_waits_for_readers
        # On MySQL, and on MariaDB before 10.4, the lock would wait for a long query, and writers would queue behind it.
        # `use` names a table that is still in such use after the wait.
        if waits_for_readers and (use := await_flushable(connection, _FLUSHABLE_WAIT)):
            if read_provider(connection) or not self._grants.has("RELOAD"):  # it is likely to be refused anyway
                return False
            raise ContentionError(
                f"a long statement or a lock on {use} kept the dump of {self._address} from starting for "
                f"{_FLUSHABLE_WAIT:g} s",
                Reason.COPY,
                advice="Try again when it has ended (see SHOW PROCESSLIST), or use a replica",
            )
        try:
            connection.query("FLUSH LOCAL TABLES WITH READ LOCK")
        except (QueryError, Refused) as error:
            # The account lacks RELOAD, or a provider such as Amazon RDS refuses the global read lock.
            if error.code in _DENIED:
                return False
            if error.code != ER.LOCK_WAIT_TIMEOUT:
                raise
            harm = ", and others may be unable to use its tables until it ends" if waits_for_readers else ""
            raise ContentionError(
                f"a long statement on {self._address} kept the dump from starting for {self._lock_wait} s{harm}",
                Reason.COPY,
                advice="Wait for it or KILL it (see SHOW PROCESSLIST) and try again, or use a replica",
            ) from error
        return True

    def _start_without_lock(self, connection: ServerConnection, *, list_names: bool) -> _Obstacle | None:
        """Try to take all snapshots in a pause between commits, with ever more tables locked to cause such a pause.

        Return None if that has worked, or else the last obstacle.
        """
        self._check_privileges_without_lock(connection)
        # A server that is dumped without the global read lock is treated as a provider's.
        self._managed = self._managed or ManagedCopy()
        # DDL is counted when it starts, so the check at the end of the dump would miss one that is running already.
        if sessions := read_ddl_sessions(connection):
            raise ContentionError(
                f"DDL on {self._address}, in connection {sessions[0]}, kept the dump from starting",
                Reason.COPY,
                advice="Try again when it has ended (see SHOW PROCESSLIST)",
            )
        tables = BusyTables(connection, self._connect, write_locks=self._write_locks)
        obstacle = None
        for count, seconds in _ROUNDS:
            # No lock ends a prepared transaction, so the applications are not held up for one.
            with tables.hold(0 if obstacle is _Obstacle.XA else count):
                for _ in polling(seconds, _POLL_INTERVAL):
                    if not (obstacle := self._take_snapshots(connection, is_locked=False, list_names=list_names)):
                        break
            if obstacle is None:
                return None
        self._write_locks_may_help = tables.write_locks_may_help(connection)
        return obstacle

    def _check_privileges_without_lock(self, connection: ServerConnection) -> None:
        """Raise OperationError if the account cannot see whether a commit is under way, and the binlog's position."""
        needed = ("PROCESS", connection.dialect.binlog_monitor_privilege)
        if missing := self._grants.missing(needed):
            raise OperationError(
                f"{self._login.user} may not take the global read lock on {self._address}, and lacks "
                f"{', '.join(missing)} to do without it",
                Reason.PRIVILEGES,
                advice="Use another account, or as an administrator run on the source: "
                f"{self._grants.statement(self._grants.missing([*needed, 'LOCK TABLES']))};",
            )

    def _take_snapshots(self, connection: ServerConnection, *, is_locked: bool, list_names: bool) -> _Obstacle | None:
        """Take all snapshots between two readings of the position, which must be equal.

        Without the global read lock, a transaction could be in the position and not yet in the snapshots, or the other
        way round. So no commit may be under way just after the first reading, nor just before the second.
        """
        moved = _Obstacle.LOCK_IGNORED if is_locked else _Obstacle.BUSY
        self.gtids: ExecutedSet = read_data_position(connection)
        self.position = self._read_position(connection)
        if not is_locked and may_be_committing(connection):
            return moved
        beginnings = [self._snapshot.begin, *(session.begin for session in self._sessions)]
        for begun in wait([self._threads.submit(begin) for begin in beginnings]).done:
            begun.result()
        self._watch.mark_snapshot(connection, list_names=list_names)
        if list_names and not is_locked and read_ddl_sessions(connection):  # a name changes before that is logged
            return moved
        # The lock does not stop XA PREPARE on every release, and MariaDB updates its position after the commit.
        if has_prepared_xa(connection):
            return _Obstacle.XA
        self._lacks_temporary_tables = self._has_temporary_tables(connection)
        is_committing = not is_locked and may_be_committing(connection)
        return moved if is_committing or self._has_moved(connection) else None


def _in_chunks(pieces: Iterator[bytes], size: int) -> Iterator[bytes]:
    """Yield the same bytes in chunks of exactly `size`, and a shorter last one."""
    held: list[memoryview] = []
    room = size
    for piece in pieces:
        rest = memoryview(piece)
        while len(rest) >= room:
            yield b"".join([*held, rest[:room]])
            held = []
            rest = rest[room:]
            room = size
        if rest:
            held.append(rest)
            room -= len(rest)
    if held:
        yield b"".join(held)
