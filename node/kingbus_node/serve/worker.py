"""A serve process, which runs one thread for each connection that the core process passes to it.

`util.children` runs it. The main thread receives connections over the control socket. When an eventfd signals that the
log has grown, it sends the new events to all dumps that have caught up (`dump.live`).

A node without a quorum may be stale without knowing it. So a worker serves under a read lease, which the core renews
in the watermark file while the node is caught up with a quorum. When the lease expires, dumps end and logins fail with
ER_SERVER_SHUTDOWN, which makes replicas reconnect, possibly to another node. Expiry needs no message, so it also works
when the core hangs or is stopped.
"""

import contextlib
import errno
import logging
import math
import os
import select
import socket
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

from kingbus_node.serve.calls import Backend, Dispatcher, SourceQuery, Storage, WorkerCommands
from kingbus_node.serve.channel import ClientChannel
from kingbus_node.serve.connection_info import ConnectionInfo
from kingbus_node.serve.connections import ConnectionTable, ReplicaReport
from kingbus_node.serve.dump.dump import Dump, StopReason
from kingbus_node.serve.dump.registry import Registry
from kingbus_node.serve.dump.stream import DumpSettings, run_dump
from kingbus_node.serve.keys import RsaPair
from kingbus_node.serve.memory import share_one_heap
from kingbus_node.serve.passthrough.outage import Outage
from kingbus_node.serve.progress_table import ProgressTable, private_cell
from kingbus_node.serve.session import ClientSession, Timeouts, WorkerContext
from kingbus_node.serve.settings import ServedRetention, ServeOptions, WorkerSettings
from kingbus_node.serve.sql.executor import SqlSession
from kingbus_node.serve.sql.logview import LogView
from kingbus_node.serve.sql.view import ConnectedReplica, KillOutcome, Process, PurgeOutcome
from kingbus_node.serve.tls import tls_context
from kingbus_node.serve.users import Users
from kingbus_node.store.catalogue import FileInfo
from kingbus_node.store.errors import CorruptLogError, RetryLaterError, StoreError
from kingbus_node.store.reader import FileFinder, LogReader
from kingbus_node.store.state import LogState
from kingbus_node.util import audit
from kingbus_node.util.children import HEARTBEAT_SECONDS, Child, run_child
from kingbus_node.util.control import CallError, ControlClosedError, ControlSocket, NoReplyError
from kingbus_node.wire.commands import DumpRequest
from kingbus_node.wire.errors import BinlogsPurgedError, ErrorCode, MySQLError, NotServingError, error, shutting_down

if TYPE_CHECKING:
    from kingbus_node.serve.passthrough.relay import PassThrough

logger = logging.getLogger("kingbus_node.serve.worker")

_REMOVED_SECONDS: Final = 3.0  # a users file that is written in place is empty for a moment
_REPORT_SECONDS: Final = 1.0
_SHARED_SECONDS: Final = 5.0  # after which a verified block that dumps could share is freed
_REQUEST_SECONDS: Final = 10.0
_RETENTION_SECONDS: Final = 1.0  # how long the retention is cached, and how long the core may take to tell it
_PURGE_SECONDS: Final = 40.0
_REPAIR_SECONDS: Final = 5.0  # how long a reader waits for a corrupt part of the log to be repaired from another node
_FETCH_SECONDS: Final = 25.0
"""How long a dump waits for archived binlogs. Its replica gets no heartbeat meanwhile, and times out after 60 s."""
_DRAIN_SECONDS: Final = 8.0
_DRAIN_STEP_MS: Final = 20
_POLL_MS: Final = 1000  # the longest wait of the main loop
_MAX_GTID_REPORT: Final = 32 * 1024
_MAX_FILTER_REPORT: Final = 1000  # characters
_STACK_BYTES: Final = 1 << 20
_RACING_ENTRIES: Final = 4096
"""A dump that has passed so many entries since the last report, and has as many ahead, gets an approximate GTID set.
Replaying the log for the exact one would take up to half as long as serving the dump."""


class _Reported(NamedTuple):
    """A dump's progress as last reported. The next report is sent when any of it has changed."""

    file: str
    position: int
    entry: int
    acknowledgements: int
    gtids_entry: int  # after which the reported GTID set ends
    racing: bool
    login: tuple[bool, str]  # `has_old_password` and `stale_login`


_Positions = dict[int, _Reported]  # by connection


def _dump_settings(options: ServeOptions) -> DumpSettings:
    """Return the settings for dumps. Their wait for late data grows by the read lease: a node may lag that long."""
    settings = DumpSettings(server_id=options.server_id, finite=options.finite, system_zone=options.system_zone)
    if options.system_zone is not None:  # a statement can be changed only if one block has all of it
        settings = replace(settings, block_bytes=settings.large_block_bytes)
    return replace(settings, late_timeout=settings.late_timeout + (options.read_lease or 0))


class Worker:
    """A serve process. It implements `Child` and `WorkerCommands`."""

    def __init__(self, settings: WorkerSettings, core: ControlSocket) -> None:
        options = settings.options
        self._core = core
        core.serve({Child: self, WorkerCommands: self})
        self._wake_fd = settings.wake_fd
        self._progress = ProgressTable(settings.progress_fd)
        self._progress_slots: dict[int, int] = {}  # by connection
        fetcher = None if options.archive_cache is None else _ArchiveFetcher(options.archive_cache, core)
        self._reader = LogReader(options.log_dir, self._repair, fetcher, fetcher if options.finite else None)
        retention = ServedRetention if options.retention is None else _RetentionCache(options.retention, core).get
        self._view = LogView(self._reader, options, port=settings.port, started=settings.started, retention=retention)
        self._dump_settings = _dump_settings(options)
        self._read_lease = options.read_lease
        self._poll_ms = (
            _POLL_MS if options.read_lease is None else max(10, min(_POLL_MS, int(options.read_lease * 200)))
        )
        self._lease_expired = False
        self._tls = tls_context(options)
        self._registry = Registry(on_add=self._on_dump_start, on_remove=self._on_dump_end)
        self._sessions: dict[int, ClientSession] = {}
        self._sessions_lock = threading.Lock()
        self._removed: dict[str, float] = {}  # since when each user that has a session is gone
        self._unserved: deque[int] = deque()  # connections that could not be started; sent with the next report
        self._stop_deadline: float | None = None
        self._source_outage = Outage()
        self._server = WorkerContext(
            view=self._view,
            users=Users(options.users_file, log_warnings=settings.is_first, tables=options.tables),
            rsa=RsaPair(options.keys_dir),
            tls=self._tls.get,
            node=_NodeServices(self, core, self._view),
            unready_reason=self._unready_reason,
            dump=self._dump,
            timeouts=Timeouts(),
            on_login=self._on_login,
            pass_through=self._pass_through,
        )

    # -- the main loop

    def run(self) -> int:
        """Handle the core's messages. Return 0 when it requests a stop, or 1 if it has exited."""
        poll = select.poll()
        poll.register(self._core.fileno(), select.POLLIN)
        poll.register(self._wake_fd, select.POLLIN)
        threading.Thread(target=self._report_loop, name="reports", daemon=True).start()
        try:
            last_heartbeat = time.monotonic()
            while True:
                for fd, _ in poll.poll(self._poll_timeout() if self._stop_deadline is None else _DRAIN_STEP_MS):
                    if fd == self._wake_fd:
                        os.eventfd_read(fd)
                        self._registry.wake_all()
                    else:
                        self._core.receive()
                if time.monotonic() >= last_heartbeat + HEARTBEAT_SECONDS:
                    self._core.heartbeat()
                    self._reader.close_purged()
                    last_heartbeat = time.monotonic()
                self._enforce_lease()
                if self._stop_deadline is not None and self._drain_sessions(self._stop_deadline):
                    return 0
        except ControlClosedError as exc:
            logger.warning("the core process is gone; this serve process is exiting: %s", exc)
            return 1

    def stop(self) -> None:
        """Start shutting down: ask the dumps to end. The main loop then closes all other connections."""
        if self._stop_deadline is None:
            self._stop_deadline = time.monotonic() + _DRAIN_SECONDS
            self._registry.stop_all(StopReason.SHUTDOWN, closing=True)

    def _drain_sessions(self, deadline: float) -> bool:
        with self._sessions_lock:
            sessions = list(self._sessions.values())
        expired = time.monotonic() >= deadline
        for session in sessions:
            if expired or not session.info.dumping:
                session.abort()
        return not sessions or expired

    # -- connections

    def accept(self, conn_id: int, host: str, port: int, sock: socket.socket | None) -> None:
        """Start a connection's thread, or close it if resources run out. `sock` is None if no descriptor was free."""
        try:
            if sock is None:
                raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))
            session = ClientSession(sock, (host, port), conn_id, self._server)
            with self._sessions_lock:
                self._sessions[conn_id] = session
            threading.Thread(target=self._serve, args=(session,), name=f"connection-{conn_id}", daemon=True).start()
        except (OSError, RuntimeError, MemoryError) as exc:  # RuntimeError: no thread can be started
            text = "connection %d from %s:%d cannot be served: %s"
            self._server.limited_log.log(host, logging.WARNING, text, conn_id, host, port, exc)
            with self._sessions_lock:
                self._sessions.pop(conn_id, None)
            if sock is not None:
                sock.close()
            self._unserved.append(conn_id)  # sending may block on the core, and the main thread must not

    def _serve(self, session: ClientSession) -> None:
        try:
            session.run()
        finally:
            with self._sessions_lock:
                self._sessions.pop(session.info.connection_id, None)
            self._core.notify(ConnectionTable.close, session.info.connection_id)

    def _unready_reason(self) -> str | None:
        return "stopping" if self._stop_deadline is not None else self._lease_error() or self._view.unready_reason()

    def _lease_error(self) -> str | None:
        """Return the reason for not serving if the read lease has expired, otherwise None."""
        return None if self._lease_remaining() >= 0 else "this node has lost contact with the quorum"

    def _lease_remaining(self) -> float:
        """Return the seconds left on the read lease; negative once it has expired."""
        if self._read_lease is None:
            return math.inf
        contact = self._reader.quorum_contact
        return contact / 1e9 + self._read_lease - time.monotonic() if contact else -math.inf

    def _poll_timeout(self) -> int:
        """Return the poll timeout in milliseconds, short enough to wake up when the lease expires."""
        remaining = self._lease_remaining()
        return self._poll_ms if remaining < 0 else int(min(self._poll_ms, remaining * 1000 + 1))

    def _enforce_lease(self) -> None:
        """Stop all dumps while the lease is expired. Repeating this catches dumps that were just starting."""
        reason = self._lease_error()
        if (reason is not None) != self._lease_expired:
            self._lease_expired = reason is not None
            logger.debug("stopped serving: %s", reason) if reason else logger.debug("serving again")
        if reason is not None:
            self._registry.stop_all(StopReason.NOT_SERVING)

    def _on_login(self, info: ConnectionInfo, database: str | None) -> None:
        self._core.notify(ConnectionTable.log_in, info.connection_id, info.user, database, info.source_session)

    def _pass_through(self, sql: SqlSession, channel: ClientChannel) -> PassThrough:
        from kingbus_node.serve.passthrough.relay import PassThrough  # slow to import, and often unused
        from kingbus_node.serve.passthrough.source_link import SourceAccess

        conn_id = sql.info.connection_id
        access = SourceAccess(
            self._reader,
            self._source_outage,
            admit=lambda: self._core.call(_REQUEST_SECONDS, Dispatcher.admit_query, conn_id),
            release=lambda: self._core.notify(ConnectionTable.end_query, conn_id),
            on_connect=lambda: self._on_login(sql.info, sql.database),  # for KILL by the id at the source
        )
        return PassThrough(sql, channel, access)

    def leave_source(self, conn_id: int) -> None:
        with self._sessions_lock:
            session = self._sessions.get(conn_id)
        if session is not None:
            session.leave_source()

    def kill(self, conn_id: int, owner: str | None, *, query_only: bool) -> KillOutcome:
        with self._sessions_lock:
            session = self._sessions.get(conn_id)
        if session is None:
            return KillOutcome.UNKNOWN
        if owner not in (None, session.info.user):
            return KillOutcome.DENIED
        for dump in self._registry.dumps():
            if dump.id == conn_id:
                dump.request_stop(StopReason.INTERRUPTED if query_only else StopReason.KILLED)
        if query_only:
            session.interrupt()
        else:
            session.abort()
        return KillOutcome.ENDED

    def local_processes(self) -> dict[int, Process]:
        """Return the process list rows of this worker, by connection id."""
        with self._sessions_lock:
            sessions = list(self._sessions.values())
        return {session.info.connection_id: session.processlist_row() for session in sessions}

    # -- dumps

    def evict(self, uuid: str, server_id: int) -> None:
        for dump in self._registry.dumps():
            if dump.is_same_replica(uuid, server_id):
                dump.request_stop(StopReason.DUPLICATE)

    def _dump(self, request: DumpRequest, info: ConnectionInfo, channel: ClientChannel) -> None:
        code = 0
        reason = ""
        purged = False
        try:
            if self._stop_deadline is not None or self._lease_error() is not None:
                raise shutting_down()
            may_end = self._dump_end(request, info)
            run_dump(
                request, info, channel, self._reader, self._dump_settings, self._registry, self._ask_source, may_end
            )
        except MySQLError as exc:
            code, reason = exc.code, "" if isinstance(exc, NotServingError) else exc.message
            purged = isinstance(exc, BinlogsPurgedError)
            raise
        finally:
            self._core.notify(ConnectionTable.end_dump, info.connection_id, channel.sent_bytes, code, reason, purged)

    def _dump_end(self, request: DumpRequest, info: ConnectionInfo) -> Callable[[int], bool] | None:
        """Return `DumpEnd.is_reached` for a non-blocking dump of a user that gets the source's positions."""
        if not request.non_block or self._dump_settings.finite:
            return None
        user = self._server.users.find(info.user)
        if user is None or user.query_as is None:
            return None
        from kingbus_node.serve.passthrough.source_end import DumpEnd, SourceEnd, read_source_end  # slow to import

        def read_end() -> SourceEnd:
            return read_source_end(self._core.call(_REQUEST_SECONDS, Backend.query_route))

        return DumpEnd(self._reader.state, read_end).is_reached

    def _ask_source(self, query: SourceQuery, seconds: float) -> int | None:
        try:
            return self._core.call(seconds, Backend.ask_source, query, seconds)
        except CallError:
            return None

    def _repair(self, corruption: CorruptLogError) -> bool:
        """Ask the core to repair a corrupt segment, and return whether it did. Implements `retry.CorruptionHandler`."""
        try:
            return self._core.call(_REPAIR_SECONDS, Storage.wait_repaired, corruption.segment or 0, _REPAIR_SECONDS)
        except CallError:
            return False

    def _on_dump_start(self, dump: Dump) -> None:
        if (slot := self._progress.allocate()) is not None:
            self._progress_slots[dump.id] = slot
            dump.index_cell = self._progress.cell(slot)
        self._core.notify(Dispatcher.dump_started, _report_of(dump), slot)

    def _on_dump_end(self, dump: Dump) -> None:
        """Send a dump's final position, from its own thread. Only the report thread may compute its GTID set."""
        self._core.notify(ConnectionTable.update_dump, _report_of(dump))
        if (slot := self._progress_slots.pop(dump.id, None)) is not None:
            dump.index_cell = private_cell(dump.index)
            self._progress.release(slot)

    def _report_loop(self) -> None:
        """Report progress forever, in a separate thread: reading GTID sets from the log must not delay wake-ups."""
        reported: _Positions = {}
        while True:
            time.sleep(_REPORT_SECONDS)
            reported = self._report(reported)

    def _report(self, reported: _Positions) -> _Positions:
        """Send the core the progress of dumps that have moved since `reported`, and return the new positions."""
        while self._unserved:
            self._core.notify(ConnectionTable.close, self._unserved.popleft())
        # Reload even without logins, so that an invalid edit falls back to the last valid users, not older ones.
        self._server.users.problem()
        with self._sessions_lock:
            sessions = list(self._sessions.values())
        self._end_removed_users(sessions)
        if any((latency := self._registry.live.take_latency()).counts):
            self._core.notify(ConnectionTable.add_latency, latency)
        self._registry.shared_runs.expire(_SHARED_SECONDS)
        dumps = self._registry.dumps()
        if not dumps:
            return {}
        for dump in dumps:
            info = dump.info
            user = self._server.users.find(dump.info.user)
            if user is None or info.credential is None:  # the dump of a removed user is about to end
                continue
            info.has_old_password = user.has_replaced(info.credential)
            info.stale_login = str(user.why_stale(info.credential, has_tls=bool(info.tls)) or "")
            if (user.tables, user.uncompress_events) != (info.tables, info.uncompress_events):
                if dump.stop is None:
                    logger.info("ending dump %d: the filter or uncompress_events of %r changed", dump.id, info.user)
                dump.request_stop(StopReason.USER_CHANGED)
        state = None
        with contextlib.suppress(StoreError, OSError):  # `gtid_sent` meets the same error for each dump
            state = self._reader.state()
        with self._registry.reported.pin(state):
            return self._report_dumps(dumps, reported, state)

    def _end_removed_users(self, sessions: Sequence[ClientSession]) -> None:
        now = time.monotonic()
        users = {session.info.user for session in sessions} - {""}
        self._removed = {user: self._removed.get(user, now) for user in users if self._server.users.find(user) is None}
        for session in sessions:
            if now - self._removed.get(session.info.user, now) >= _REMOVED_SECONDS:
                logger.info(
                    "ending connection %d: %r is no longer a user", session.info.connection_id, session.info.user
                )
                session.abort()

    def _report_dumps(self, dumps: Sequence[Dump], reported: _Positions, state: LogState | None) -> _Positions:
        end = self._reader.visible_index if state is None else state.index
        self._registry.live.advance()  # every dump in the shared loop is now at `end` or past it
        current: _Positions = {}
        failure: Exception | None = None
        for dump in dumps:
            index = dump.index
            last = reported.get(dump.id)
            dump.racing = min(index - (0 if last is None else last.entry), end - index) >= _RACING_ENTRIES
            acks = dump.acknowledged.count
            login = (dump.info.has_old_password, dump.info.stale_login)
            position = current[dump.id] = _Reported(
                dump.file, dump.position, index, acks, min(index, end), dump.racing, login
            )
            if last == position:
                continue
            gtid_sent = ""
            try:
                gtid_sent = dump.gtid_sent()[:_MAX_GTID_REPORT]
            except Exception as exc:  # noqa: BLE001 - this and the other dumps' positions must still be reported
                failure = exc
                del current[dump.id]  # retry at the next report
            self._core.notify(ConnectionTable.update_dump, _report_of(dump, gtid_sent))
        if failure is not None:
            logger.warning("cannot compute a replica's GTID set for the status; will retry", exc_info=failure)
        return current


def _report_of(dump: Dump, gtid_sent: str = "") -> ReplicaReport:
    info = dump.info
    registration = dump.info.registration
    tables = "" if info.tables is None else str(info.tables)
    return ReplicaReport(
        connection_id=dump.id,
        server_id=dump.request.server_id,
        uuid=info.replica_uuid or "",
        host=info.host,
        port=info.port,
        user=info.user,
        version=info.client_version,
        registered=registration is not None,
        report_host=registration.host if registration else "",
        report_port=registration.port if registration else 0,
        file=dump.file,
        position=dump.position,
        index=dump.index,
        timestamp=dump.timestamp,
        gtid_sent=gtid_sent,
        sent_bytes=dump.channel.sent_bytes,
        started=dump.started,
        semi_sync=dump.semi_sync,
        acks=dump.acknowledged.count,
        acked_file=dump.acknowledged.file,
        acked_position=dump.acknowledged.position,
        once=dump.request.non_block,
        by_gtid=dump.by_gtid,
        tables=tables if len(tables) <= _MAX_FILTER_REPORT else f"{tables[: _MAX_FILTER_REPORT - 1]}…",
        saved_bytes=dump.saved_bytes,
        old_password=info.has_old_password,
        stale_login=info.stale_login,
    )


class _RetentionCache:
    """The retention that the core process last told this worker. A reload can change it. Thread-safe."""

    def __init__(self, initial: ServedRetention, core: ControlSocket) -> None:
        self._retention = initial
        self._core = core
        self._expires = -math.inf

    def get(self) -> ServedRetention:
        if time.monotonic() >= self._expires:
            with contextlib.suppress(CallError):  # replicas list the variables, and a busy core must not stop them
                self._retention = self._core.call(_RETENTION_SECONDS, ConnectionTable.retention) or self._retention
            self._expires = time.monotonic() + _RETENTION_SECONDS
        return self._retention


class _ArchiveFetcher:
    """Asks the core process to download archived binlogs for this worker's log reader. A `RemoteSegments`, and
    in a restore a `FileFinder`.
    """

    def __init__(self, directory: Path, core: ControlSocket) -> None:
        self.directory = directory
        self._core = core

    def fetch(self, index: int) -> None:
        try:
            self._core.call(_FETCH_SECONDS, Storage.fetch, index, _FETCH_SECONDS)
        except CallError as exc:
            raise RetryLaterError(str(exc)) from exc

    def find_file(self, wanted: int | str, /) -> FileInfo | None:
        try:
            return self._core.call(_FETCH_SECONDS, FileFinder.find_file, wanted)
        except CallError as exc:
            raise RetryLaterError(str(exc)) from exc


@contextlib.contextmanager
def _client_errors(advice: str = "try again") -> Iterator[None]:
    """Turn a failed call into a `MySQLError`, so that it is not mistaken for an empty result."""
    try:
        yield
    except NoReplyError as exc:
        raise error(ErrorCode.UNKNOWN_ERROR, f"{exc}: {advice}") from exc
    except CallError as exc:
        raise error(exc.code or ErrorCode.UNKNOWN_ERROR, str(exc)) from exc


class _NodeServices:
    """Answers node-wide statements such as SHOW PROCESSLIST, KILL and PURGE through the core process."""

    def __init__(self, worker: Worker, core: ControlSocket, view: LogView) -> None:
        self._view = view
        self._worker = worker
        self._core = core

    @_client_errors()
    def replicas(self) -> Sequence[ConnectedReplica]:
        return self._core.call(_REQUEST_SECONDS, ConnectionTable.registered_replicas)

    @_client_errors()
    def processes(self) -> Sequence[Process]:
        found = self._worker.local_processes()
        for process in self._core.call(_REQUEST_SECONDS, ConnectionTable.processes, self._view.mariadb):
            found.setdefault(process.connection_id, process)
        return [found[conn_id] for conn_id in sorted(found)]

    @_client_errors("the connection may still be ended")
    def kill(self, connection_id: int, owner: str | None, *, query_only: bool) -> KillOutcome:
        outcome = self._worker.kill(connection_id, owner, query_only=query_only)
        if outcome is KillOutcome.UNKNOWN:
            return self._core.call(_REQUEST_SECONDS, Dispatcher.kill, connection_id, owner, query_only=query_only)
        return outcome

    @_client_errors("the purge continues, but has not been committed yet")
    def purge(self, to_file: str | None, before: float | None) -> PurgeOutcome | None:
        return self._core.call(_PURGE_SECONDS, Backend.purge, to_file, before, audit.current())

    @_client_errors()
    def source_status(self) -> dict[str, str | int | None]:
        return self._core.call(_REQUEST_SECONDS, Backend.source_status)


def _create_worker(settings: WorkerSettings, core: ControlSocket) -> Worker:
    if not settings.options.finite:  # a restore's log is the user's terminal
        audit.ignore_log_level()
    return Worker(settings, core)


if __name__ == "__main__":
    threading.stack_size(_STACK_BYTES)
    share_one_heap()
    run_child(_create_worker)
