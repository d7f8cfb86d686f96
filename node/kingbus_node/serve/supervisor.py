"""The supervisor, in the core process: runs the serve processes (workers), and passes connections to them.

Each connection goes to the worker with the fewest dumps, because dumps in one worker share a GIL. This also keeps
connection ids, the connection limit and shutdown in one place. A worker that dies loses only its own connections.

One thread accepts, and each worker has a thread that watches it (`util.children`). Any thread may call `wake` on every
commit: it writes to one eventfd per worker and never blocks.
"""

import contextlib
import errno
import logging
import os
import random
import select
import socket
import threading
import time
from typing import Final, NoReturn

from kingbus_node.raft.errors import ConsensusError
from kingbus_node.serve.calls import Backend, Dispatcher, SourceQuery, Storage, WorkerCommands
from kingbus_node.serve.connections import ConnectionTable, ReplicaReport
from kingbus_node.serve.keys import ensure_keys
from kingbus_node.serve.passthrough.route import Route, UnavailableError
from kingbus_node.serve.progress_table import ProgressTable
from kingbus_node.serve.settings import ServeOptions, WorkerSettings
from kingbus_node.serve.sql.view import KillOutcome
from kingbus_node.serve.tls import tls_context
from kingbus_node.serve.users import load_users
from kingbus_node.store.errors import StoreError
from kingbus_node.store.reader import FileFinder
from kingbus_node.util.addresses import listen
from kingbus_node.util.audit import AuditEntry
from kingbus_node.util.children import ChildProcess
from kingbus_node.util.control import CallError, ControlClosedError, ControlSocket
from kingbus_node.util.wakeup import Wakeup
from kingbus_node.wire.errors import ErrorCode, too_many_connections
from kingbus_node.wire.packet import frame
from kingbus_node.wire.resultset import err_packet

logger = logging.getLogger(__name__)

_BACKLOG: Final = 1024
_RESOURCE_ERRNOS: Final = frozenset((errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM))
_CHECK_INTERVAL: Final = 1.0
_SUSPECT_MISSES: Final = 3  # missed heartbeats after which other workers get the new connections
_FIRST_IDS: Final = range(100_000_000, 1_000_000_000)
"""Connection ids start at a random place. A tool that reconnects to a shared address sends KILL for its old id, which
must not be that of another connection on another node, or after a restart.
"""


class NoSource:
    """The `Backend` of a log that is served without a cluster, as in a restore."""

    def source_status(self) -> dict[str, str | int | None]:
        return {}

    def purge(self, _to_file: str | None, _before: float | None, _entry: AuditEntry | None, /) -> NoReturn:
        raise CallError("this server does not support PURGE BINARY LOGS")

    def ask_source(self, _query: SourceQuery, _seconds: float, /) -> None:
        return None

    def query_route(self) -> NoReturn:
        raise UnavailableError("this server has no source")


class Supervisor:
    """The manager of a node's serve processes. Thread-safe. It must run only while the log is open."""

    def __init__(self, options: ServeOptions) -> None:
        self.connections = ConnectionTable(random.choice(_FIRST_IDS))
        self._options = options
        self._port = options.port
        self._backend: Backend
        self._storage: Storage
        self._finder: FileFinder | None
        self._listener: socket.socket
        self._workers: list[ChildProcess] = []  # by slot
        self._ready: dict[int, ControlSocket] = {}  # by slot; changed with the lock of `connections`
        self._wakeup = Wakeup()
        self._stopping = False
        self._thread = threading.Thread(target=self._run, name="serve-supervisor", daemon=True)
        self._wake_fds: tuple[int, ...] = ()
        self._wake_lock = threading.Lock()

    def start(self, backend: Backend, storage: Storage, finder: FileFinder | None = None) -> None:
        """Validate the settings, listen, and start the workers. A `ServeOptions.finite` log needs a `finder`.

        Raises UsersError, TlsError or OSError if the settings are unusable, and then leaves nothing running.
        """
        options = self._options
        self._backend = backend
        self._storage = storage
        self._finder = finder
        ensure_keys(options.keys_dir, certificate=options.tls_certificate is None)
        if not load_users(options.users_file)[0]:
            logger.warning("no client can log in: serve.users_file %s has no users", options.users_file)
        tls_context(options)
        self._listener = listen(options.host, options.port, _BACKLOG)
        self._listener.setblocking(False)
        self._port = int(self._listener.getsockname()[1])
        self._wake_fds = tuple(os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC) for _ in range(options.workers))
        for wake_fd in self._wake_fds:  # it and the progress table outlive restarts of the process
            progress = ProgressTable.create(2 * options.max_connections)
            self.connections.progress.append(progress)
            settings = WorkerSettings(options, wake_fd, progress.fd, self._port, time.monotonic(), not self._workers)
            self._workers.append(
                ChildProcess("serve", "kingbus_node.serve.worker", settings, self, (wake_fd, progress.fd))
            )
        self._thread.start()
        for worker in self._workers:
            worker.start()
        logger.info("listening for replicas on %s:%d", *self.address)

    @property
    def address(self) -> tuple[str, int]:
        """The configured host and the bound port."""
        return self._options.host, self._port

    def wake(self) -> None:
        """Notify the workers that the log has grown. This is cheap and never blocks."""
        if not len(self.connections):  # a connection is in the table before its worker gets it
            return
        with self._wake_lock:  # `stop` closes the descriptors, and their numbers may then be reused
            for fd in self._wake_fds:
                os.eventfd_write(fd, 1)  # the counter holds 2**64 - 2 wake-ups, so this cannot block or fail

    def workers_ready(self) -> int:
        return len(self._ready)

    def stop(self, timeout: float = 10.0) -> None:
        """Stop accepting, end the dumps with EOF as a MySQL source does at shutdown, and wait for the workers to exit.

        Workers still running after `timeout` are killed. Safe to call twice, or without `start`.
        """
        if self._stopping or self._thread.ident is None:
            return
        self._stopping = True
        self._wakeup.set()
        self._thread.join()
        self._listener.close()
        deadline = time.monotonic() + timeout
        for worker in self._workers:
            worker.stop()
        for worker in self._workers:
            worker.join(deadline)
        with self._wake_lock:
            fds, self._wake_fds = self._wake_fds, ()
        for fd in (*fds, *(progress.fd for progress in self.connections.progress)):
            os.close(fd)

    # -- `Parent`

    def child_ready(self, child: ChildProcess, control: ControlSocket) -> None:
        services = {
            ConnectionTable: self.connections,
            Dispatcher: self,
            Backend: self._backend,
            Storage: self._storage,
            FileFinder: self._finder,
        }
        control.serve(services, (StoreError, ConsensusError, OSError, UnavailableError), (ConnectionTable, Dispatcher))
        with self.connections.lock:
            self._ready[self._workers.index(child)] = control
        self._wakeup.set()

    def child_exited(self, child: ChildProcess) -> None:
        slot = self._workers.index(child)
        with self.connections.lock:
            self._ready.pop(slot, None)
            self.connections.remove_worker(slot)

    # -- `Dispatcher`

    def kill(self, conn_id: int, owner: str | None, *, query_only: bool = False) -> KillOutcome:
        with self.connections.lock:
            connection = self.connections.get(conn_id)
            if connection is None:
                return KillOutcome.UNKNOWN
            if owner not in (None, connection.user):
                return KillOutcome.DENIED
            self._ready[connection.worker].notify(WorkerCommands.kill, conn_id, owner, query_only=query_only)
        return KillOutcome.ENDED

    def dump_started(self, report: ReplicaReport, cell: int | None) -> None:
        with self.connections.lock:
            for slot in self.connections.start_dump(report, cell):
                self._ready[slot].notify(WorkerCommands.evict, report.uuid, report.server_id)

    def admit_query(self, conn_id: int) -> Route:
        route = self._backend.query_route()
        limit = self._options.max_query_connections
        with self.connections.lock:
            if len(self.connections.query_routes) >= limit:
                raise CallError(f"this node has reached serve.max_query_connections ({limit})", ErrorCode.CON_COUNT)
            if self.connections.get(conn_id) is not None:
                self.connections.query_routes[conn_id] = route.destination
        return route

    # -- the thread

    def _run(self) -> None:
        """Accept while a worker is ready and resources are available. Otherwise clients wait in the backlog."""
        next_check = next_accept = 0.0
        while not self._stopping:
            now = time.monotonic()
            if now >= next_check:
                next_check = now + _CHECK_INTERVAL
                self._redirect_queries()
            poll = select.poll()
            poll.register(self._wakeup, select.POLLIN)
            if self._ready and now >= next_accept:
                poll.register(self._listener, select.POLLIN)
            if self._listener.fileno() not in dict(poll.poll(1000 * (next_check - now))):
                self._wakeup.clear()
                continue
            try:
                self._accept()
            except BlockingIOError:
                pass
            except OSError as exc:  # out of descriptors, or the client is gone already
                logger.warning("cannot accept a connection: %s", exc)
                if exc.errno in _RESOURCE_ERRNOS:  # the client stays in the backlog, so an immediate retry would spin
                    next_accept = next_check = time.monotonic() + _CHECK_INTERVAL

    def _accept(self) -> None:
        table = self.connections
        limit = self._options.max_connections
        if len(table) >= limit:
            for control in self._ready.copy().values():  # first process pending logins and disconnects
                with contextlib.suppress(ControlClosedError):
                    while control.receive():
                        pass
        with table.lock:
            ready = [slot for slot in self._ready if self._workers[slot].missed < _SUSPECT_MISSES] or [*self._ready]
            if not ready:
                return
            sock, (host, port, *_) = self._listener.accept()
            if len(table) >= limit:
                # Evict an unauthenticated connection, so that idle or password-guessing clients lock nobody out.
                evicted = table.choose_eviction(host, limit)
                if evicted is None:
                    _reject(sock)
                    return
                self.kill(evicted, "")
            sock.setblocking(True)
            slot = table.least_loaded_worker(ready)
            self._ready[slot].notify(WorkerCommands.accept, table.open(slot, host, port), host, port, sock)

    def _redirect_queries(self) -> None:
        """Make pass-through sessions leave a fenced or former source."""
        routes = self.connections.query_routes.copy()
        if not routes:
            return
        try:
            destination = self._backend.query_route().destination
            reason = "the source has changed"
        except UnavailableError as exc:
            destination, reason = None, str(exc)
        for conn_id in (conn_id for conn_id, known in routes.items() if known != destination):
            with self.connections.lock:
                connection = self.connections.get(conn_id)
                if connection is None or self.connections.query_routes.get(conn_id) != routes[conn_id]:
                    continue  # it has left by itself
                logger.info("pass-through connection %d must leave its server: %s", conn_id, reason)
                self.connections.end_query(conn_id)
                self._ready[connection.worker].notify(WorkerCommands.leave_source, conn_id)


def _reject(sock: socket.socket) -> None:
    buffers, _ = frame(err_packet(too_many_connections(), sqlstate=False), 0)
    with sock, contextlib.suppress(OSError):  # the client may have disconnected already
        sock.send(b"".join(buffers), socket.MSG_DONTWAIT)
