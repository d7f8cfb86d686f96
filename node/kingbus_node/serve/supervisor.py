"""The supervisor, in the core process: starts, restarts and stops the serve processes (workers).

It accepts connections and passes each to the worker with the fewest dumps, because dumps in one worker share a GIL.
This also keeps connection ids, the connection limit and shutdown in one place. A worker that dies loses only its own
connections, and is restarted with backoff.

A stopped or stuck worker would leave its replicas waiting forever. So each worker sends a heartbeat every second, and
is killed after missing many in a row. Misses are counted in this thread's checks, which are at least a second apart,
and not in elapsed time. A pause of the host or of this process therefore does not count against a worker.

One thread does all of this. Any thread may call `wake` on every commit: it writes to one eventfd per worker and never
blocks.
"""

from __future__ import annotations

import contextlib
import errno
import logging
import os
import random
import selectors
import socket
import subprocess
import sys
import threading
import time
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import Final

from kingbus_node.raft.errors import ConsensusError
from kingbus_node.serve.connections import ConnectionTable, ReplicaReport, process_to_json, replica_to_json
from kingbus_node.serve.keys import ensure_keys
from kingbus_node.serve.latency import LatencyHistogram
from kingbus_node.serve.passthrough.route import Route, UnavailableError
from kingbus_node.serve.progress_table import ProgressTable
from kingbus_node.serve.settings import ServeOptions, WorkerSettings
from kingbus_node.serve.sql.view import ConnectedReplica, KillOutcome, PurgeOutcome
from kingbus_node.serve.tls import tls_context
from kingbus_node.serve.users import load_users
from kingbus_node.store.errors import StoreError, UnknownFileNameError
from kingbus_node.util.backoff import Backoff
from kingbus_node.util.control import ControlClosedError, ControlSocket, Message, int_field, owner_in, str_field
from kingbus_node.wire.errors import too_many_connections
from kingbus_node.wire.packet import frame
from kingbus_node.wire.resultset import err_packet

logger = logging.getLogger(__name__)

_BACKLOG: Final = 1024
_ACCEPT_BATCH: Final = 64
_ACCEPT_PAUSE: Final = 1.0
_RESOURCE_ERRNOS: Final = frozenset((errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM))
_BLOCKING: Final = ("purge", "source", "level", "untold", "repair", "fetch")
"""The requests that wait, often for another node. "level" and "untold" are also names in the peer protocol."""
_MAX_QUEUED: Final = 10_000
_MIN_BACKOFF: Final = 0.1
_MAX_BACKOFF: Final = 10.0
_HEALTHY_SECONDS: Final = 30.0
_CHECK_INTERVAL: Final = 1.0
_SUSPECT_MISSES: Final = 3  # missed heartbeats after which other workers get the new connections
_KILL_MISSES: Final = 20
_STARTUP_MISSES: Final = 300  # the limit until a worker is ready: imports are slow when CPU is scarce
_REAP_SECONDS: Final = 1.0
_FIRST_IDS: Final = range(100_000_000, 1_000_000_000)
"""Connection ids start at a random place. A tool that reconnects to a shared address sends KILL for its old id, which
must not be that of another connection on another node, or after a restart.
"""


@dataclass(slots=True)
class _Worker:
    """A slot for a worker process. The slot and its `wake_fd` outlive restarts of the process."""

    slot: int
    wake_fd: int
    backoff: Backoff
    progress: ProgressTable
    process: subprocess.Popen[bytes] | None = None
    control: ControlSocket | None = None
    ready: bool = False
    missed: int = 0  # checks since the worker's last message
    started: float = 0.0
    restart_at: float = 0.0


class Supervisor:
    """The manager of a node's serve processes. It must run only while the log is open."""

    def __init__(
        self,
        options: ServeOptions,
        source_status: Callable[[], Mapping[str, str | int | None]] | None = None,
        purge: Callable[[str | None, float | None], PurgeOutcome | None] | None = None,
        ask_source: Callable[[str, float], int | None] | None = None,
        wait_repaired: Callable[[int, float], bool] = lambda _entry, _seconds: False,
        fetch: Callable[[int, float], None] = lambda _entry, _seconds: None,
        query_route: Callable[[], Route] | None = None,
    ) -> None:
        """Take the callbacks that answer the workers' requests.

        source_status: returns the row of SHOW REPLICA STATUS; see `admin.status.replica_status`.
        purge: runs PURGE BINARY LOGS TO a file or BEFORE a Unix time. It may block; its errors go to the client.
        ask_source: runs a `replica_ahead.SourceQueries` query: "level" (catch-up index) or "untold" (unlogged GTIDs).
        wait_repaired: waits for a corrupt log entry to be repaired; see `cluster.repair.Repairer.wait_repaired`.
        fetch: downloads an entry's binlogs to `ServeOptions.archive_cache` within a timeout, or raises RetryLaterError.
        query_route: returns how pass-through queries reach the source; see `route.current_route`.
        """
        self._options = options
        self._purge = purge
        self._source_status = source_status
        self._ask_source = ask_source
        self._wait_repaired = wait_repaired
        self._fetch = fetch
        self._query_route = query_route
        self._listener: socket.socket | None = None
        self._port = options.port
        self._started = time.monotonic()
        self._selector = selectors.DefaultSelector()
        self._workers: list[_Worker] = []
        self._table = ConnectionTable(random.choice(_FIRST_IDS))
        self._send_latency = LatencyHistogram()
        self._lock = threading.Lock()
        self._call_fd = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        self._calls: deque[Callable[[], object]] = deque()
        self._accepting = False
        self._next_accept = 0.0
        self._next_check = 0.0
        self._stop_deadline: float | None = None
        self._killed = False
        self._thread = threading.Thread(target=self._run, name="serve-supervisor", daemon=True)
        self._wake_fds: tuple[int, ...] = ()
        self._wake_lock = threading.Lock()

    # -- public methods, callable from any thread

    def start(self) -> None:
        """Validate the settings, listen, and start the workers.

        Raises UsersError, TlsError or OSError if the settings are unusable, and then leaves nothing running.
        """
        options = self._options
        ensure_keys(options.keys_dir, certificate=options.tls_certificate is None)
        if not load_users(options.users_file)[0]:
            logger.warning("no client can log in: serve.users_file %s has no users", options.users_file)
        tls_context(options)
        self._listener = _listen(options.host, options.port)
        self._port = int(self._listener.getsockname()[1])
        for slot in range(options.workers):
            fd = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
            progress = ProgressTable.create(2 * options.max_connections)
            self._workers.append(_Worker(slot, fd, Backoff(_MIN_BACKOFF, _MAX_BACKOFF), progress))
        self._wake_fds = tuple(worker.wake_fd for worker in self._workers)
        self._selector.register(self._call_fd, selectors.EVENT_READ, None)
        self._thread.start()
        logger.info("listening for replicas on %s:%d", *self.address)

    @property
    def address(self) -> tuple[str, int]:
        """The configured host and the bound port."""
        return self._options.host, self._port

    def wake(self) -> None:
        """Notify the workers that the log has grown. This is cheap and never blocks."""
        if not len(self._table):  # a connection is in the table before its worker gets it
            return
        with self._wake_lock:  # `stop` closes the descriptors, and their numbers may then be reused
            for fd in self._wake_fds:
                os.eventfd_write(fd, 1)  # the counter holds 2**64 - 2 wake-ups, so this cannot block or fail

    def replicas(self) -> list[ReplicaReport]:
        """Return a report for each connected replica. Only `current_index` is current; the rest is a second old."""
        with self._lock:
            return self._table.reports([worker.progress for worker in self._workers])

    def send_latency(self) -> LatencyHistogram:
        """Return the histogram of times from a commit until it was sent to all caught-up replicas; a second old."""
        return self._send_latency

    def disconnected_replicas(self, *, forgotten: bool = False) -> list[ReplicaReport]:
        """Return the last known state of the disconnected replicas."""
        with self._lock:
            return self._table.disconnected_replicas(forgotten=forgotten)

    def merge_disconnected(self, replicas: Iterable[ReplicaReport]) -> None:
        """Merge records of replicas from before a restart or from another node."""
        with self._lock:
            self._table.merge_disconnected(replicas)

    def forget(self, identity: str) -> bool:
        """Hide a disconnected replica from the status, at an administrator's request. Return False if it is unknown."""
        with self._lock:
            return self._table.forget(identity)

    def connection_count(self) -> int:
        with self._lock:
            return len(self._table)

    def query_connection_count(self) -> int:
        with self._lock:
            return len(self._table.query_routes)

    def dump_errors(self) -> dict[int, int]:
        """Return the number of dumps that ended with an error, by error number."""
        with self._lock:
            return dict(self._table.dump_errors)

    def sent_bytes(self) -> int:
        """Return the bytes sent by all dumps, including those that have ended."""
        with self._lock:
            return self._table.sent_bytes()

    @property
    def alive(self) -> bool:
        """True between `start` and `stop`, unless the supervisor's thread has failed (the error is logged)."""
        return self._thread.is_alive()

    def workers_ready(self) -> int:
        with self._lock:
            return sum(worker.ready for worker in self._workers)

    def kill(self, connection_id: int) -> bool:
        """Close a connection. Return False if the id is unknown."""
        with self._lock:
            found = self._table.worker_of(connection_id) is not None
        if found:
            self._call_soon(lambda: self._kill_connection(connection_id, None))
        return found

    def stop(self, timeout: float = 10.0) -> None:
        """Stop accepting, end the dumps with EOF as a MySQL source does at shutdown, and wait for the workers to exit.

        Workers still running after `timeout` are killed. Safe to call twice, or without `start`.
        """
        if not self._thread.is_alive():
            return

        def begin() -> None:
            if self._stop_deadline is None:
                self._stop_deadline = time.monotonic() + timeout
                self._pause_accepting()
                for worker in self._workers:
                    worker.restart_at = float("inf")
                    if worker.control is not None:
                        self._send(worker, {"op": "stop"})

        self._call_soon(begin)
        self._thread.join()
        self._selector.close()
        if self._listener is not None:
            self._listener.close()
        with self._wake_lock:
            fds, self._wake_fds = self._wake_fds, ()
        for fd in (*fds, self._call_fd, *(worker.progress.fd for worker in self._workers)):
            os.close(fd)

    def _call_soon(self, call: Callable[[], object]) -> None:
        """Run a function on the supervisor's thread."""
        self._calls.append(call)
        with contextlib.suppress(BlockingIOError):
            os.eventfd_write(self._call_fd, 1)

    # -- the thread

    def _run(self) -> None:
        try:
            self._supervise()
        except Exception:
            logger.critical("the supervisor of the serve processes has failed", exc_info=True)
            for worker in self._workers:
                if worker.control is not None:
                    worker.control.close()  # the worker then exits
            raise

    def _supervise(self) -> None:
        while True:
            self._start_due_workers()
            self._update_accepting()
            for key, events in self._selector.select(self._timeout()):
                if key.fileobj is self._listener:
                    self._accept()
                elif key.data is None:
                    self._run_calls()
                else:
                    self._handle_io(key.data, events)
            self._check_workers()
            if self._stop_deadline is not None and self._all_exited(self._stop_deadline):
                return

    def _check_workers(self) -> None:
        """Once a second, kill unresponsive workers, and end pass-through sessions to a fenced or former source."""
        if time.monotonic() < self._next_check:
            return
        self._next_check = time.monotonic() + _CHECK_INTERVAL
        self._end_misrouted_queries()
        for worker in self._workers:
            worker.missed += 1
            if worker.process is not None and worker.missed == (_KILL_MISSES if worker.ready else _STARTUP_MISSES):
                logger.error("serve process %d is not responding; killing it", worker.process.pid)
                worker.process.kill()

    def _route(self) -> Route:
        if self._query_route is None:
            raise UnavailableError("this server has no source")
        return self._query_route()

    def _admit_query(self, conn_id: int) -> Message:
        """Admit a connection to query pass-through. Return the route to the source, or the reason for refusing."""
        try:
            route = self._route()
        except UnavailableError as exc:
            return {"problem": str(exc)}
        limit = self._options.max_query_connections
        with self._lock:
            if len(self._table.query_routes) >= limit:
                return {"problem": f"this node has reached serve.max_query_connections ({limit})"}
            if self._table.worker_of(conn_id) is not None:
                self._table.query_routes[conn_id] = route.destination
        return route.to_message()

    def _end_misrouted_queries(self) -> None:
        """End the pass-through sessions that lead to a fenced or former source."""
        with self._lock:
            routes = dict(self._table.query_routes)
        if not routes:
            return
        try:
            destination, reason = self._route().destination, "the source has changed"
        except UnavailableError as exc:
            destination, reason = None, str(exc)
        for conn_id in (conn_id for conn_id, known in routes.items() if known != destination):
            logger.info("closing pass-through connection %d: %s", conn_id, reason)
            with self._lock:
                self._table.query_routes.pop(conn_id, None)
            self._kill_connection(conn_id, None)

    def _timeout(self) -> float:
        now = time.monotonic()
        times = [self._next_check, *(worker.restart_at for worker in self._workers if worker.process is None)]
        if self._stop_deadline is not None:
            times.append(self._stop_deadline if not self._killed else now + 0.05)
        elif self._next_accept > now:
            times.append(self._next_accept)
        return max(0.0, min(times) - now)

    def _run_calls(self) -> None:
        os.eventfd_read(self._call_fd)
        while self._calls:
            self._calls.popleft()()

    def _all_exited(self, deadline: float) -> bool:
        """Return whether all workers have exited. After the deadline, kill the remaining ones."""
        running = [worker.process for worker in self._workers if worker.process is not None]
        if running and not self._killed and time.monotonic() >= deadline:
            self._killed = True
            for process in running:
                logger.warning("serve process %d did not stop in time; killing it", process.pid)
                process.kill()
        return not running

    # -- accepting

    def _update_accepting(self) -> None:
        """Accept only while a worker is ready and resources are available. Otherwise clients wait in the backlog."""
        wanted = self._stop_deadline is None and any(worker.ready for worker in self._workers)
        wanted = wanted and time.monotonic() >= self._next_accept
        if wanted and not self._accepting and self._listener is not None:
            self._selector.register(self._listener, selectors.EVENT_READ, None)
            self._accepting = True
        elif not wanted:
            self._pause_accepting()

    def _pause_accepting(self) -> None:
        if self._accepting and self._listener is not None:
            self._selector.unregister(self._listener)
            self._accepting = False
        if self._stop_deadline is not None and self._listener is not None:
            self._listener.close()

    def _accept(self) -> None:
        listener = self._listener
        for _ in range(_ACCEPT_BATCH):
            if self._is_full():
                for worker in self._workers:  # first process pending logins and disconnects
                    self._handle_io(worker, selectors.EVENT_READ)
            ready = [worker for worker in self._workers if worker.ready]
            ready = [worker for worker in ready if worker.missed < _SUSPECT_MISSES] or ready
            if listener is None or not ready or not self._accepting:
                return
            try:
                sock, peer = listener.accept()
            except BlockingIOError:
                return
            except OSError as exc:
                # Out of descriptors, or the client is gone already; the next one is not affected.
                logger.warning("cannot accept a connection: %s", exc)
                if exc.errno in _RESOURCE_ERRNOS:  # the client stays in the backlog, so an immediate retry would spin
                    self._next_accept = time.monotonic() + _ACCEPT_PAUSE
                    self._pause_accepting()
                return
            host, port = str(peer[0]), int(peer[1])
            if self._is_full() and not self._evict_unauthenticated(host):
                self._reject(sock)
                continue
            sock.setblocking(True)
            with self._lock:
                slot = self._table.least_loaded_worker(worker.slot for worker in ready)
                conn_id = self._table.open(slot, host, port)
            self._send(self._workers[slot], {"op": "accept", "id": conn_id, "host": host, "port": port}, sock)

    def _is_full(self) -> bool:
        return len(self._table) >= self._options.max_connections

    def _evict_unauthenticated(self, host: str) -> bool:
        """Evict an unauthenticated connection, so that idle or password-guessing clients cannot lock others out."""
        with self._lock:
            evicted = self._table.choose_eviction(host, self._options.max_connections)
        if evicted is None:
            return False
        self._kill_connection(evicted, "")
        return True

    def _reject(self, sock: socket.socket) -> None:
        buffers, _ = frame(err_packet(too_many_connections(), sqlstate=False), 0)
        with contextlib.suppress(OSError):  # the client may have disconnected already
            sock.setblocking(False)
            sock.send(b"".join(buffers))
        sock.close()

    # -- workers

    def _start_due_workers(self) -> None:
        for worker in self._workers:
            if worker.process is None and worker.restart_at <= time.monotonic() and self._stop_deadline is None:
                self._spawn(worker)

    def _spawn(self, worker: _Worker) -> None:
        with contextlib.ExitStack() as undo:
            try:
                parent, child = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
                undo.callback(parent.close)
                with child:
                    settings = WorkerSettings(
                        self._options,
                        child.fileno(),
                        worker.wake_fd,
                        self.address[1],
                        self._started,
                        worker.progress.fd,
                    )
                    process = subprocess.Popen(
                        [sys.executable, "-m", "kingbus_node.serve.worker"],
                        stdin=subprocess.PIPE,
                        pass_fds=(child.fileno(), worker.wake_fd, worker.progress.fd),
                    )
            except OSError as exc:
                logger.error("cannot start a serve process: %s", exc)
                worker.restart_at = time.monotonic() + worker.backoff.next()
                return
            undo.pop_all()
        if process.stdin is not None:
            with contextlib.suppress(BrokenPipeError):  # the worker has died; its control socket will report that
                process.stdin.write(settings.encode())
                process.stdin.close()
        parent.setblocking(False)
        worker.process, worker.control, worker.started = process, ControlSocket(parent), time.monotonic()
        worker.missed = 0
        self._selector.register(worker.control, selectors.EVENT_READ, worker)
        logger.debug("serve process %d started in slot %d", process.pid, worker.slot)

    def _handle_io(self, worker: _Worker, events: int) -> None:
        control = worker.control
        if control is None:
            return
        try:
            if events & selectors.EVENT_WRITE:
                control.flush()
                self._update_selector(worker)
            if events & selectors.EVENT_READ:
                while (received := control.receive()) is not None:
                    self._handle_message(worker, received[0])
        except ControlClosedError:
            self._reap(worker)

    def _handle_message(self, worker: _Worker, message: Message) -> None:
        worker.missed = 0
        match str_field(message, "op"):
            case "alive":
                pass
            case "latency":
                self._send_latency += LatencyHistogram.from_message(message)  # a new object, so readers need no lock
            case "ready":
                worker.ready = True
                self._send(worker, {"op": "serving"})
                if self._stop_deadline is not None:
                    self._send(worker, {"op": "stop"})
            case "ask":
                kind = str_field(message, "what")
                if kind in _BLOCKING:
                    arguments = (worker, kind, message)
                    try:
                        threading.Thread(target=self._handle_blocking, args=arguments, name=kind, daemon=True).start()
                    except RuntimeError as exc:  # thread limit: fail the request, not the node
                        logger.warning("cannot handle a client's request (%s): %s", kind, exc)
                        self._send(worker, {"op": "answer", "n": int_field(message, "n"), "problem": str(exc)})
                    return
                self._send(
                    worker, {"op": "answer", "n": int_field(message, "n"), **self._handle_request(kind, message)}
                )
            case "dump":
                uuid, server_id = str_field(message, "uuid"), int_field(message, "server_id")
                conn_id = int_field(message, "id")
                with self._lock:
                    self._table.apply_message(worker.slot, message)
                    others = self._table.workers_with_replica(uuid, server_id, conn_id)
                for slot in others - {worker.slot}:  # the worker has already evicted its own duplicates
                    evict: Message = {"op": "evict", "uuid": uuid, "server_id": server_id, "besides": conn_id}
                    self._send(self._workers[slot], evict)
            case _:
                with self._lock:
                    self._table.apply_message(worker.slot, message)

    def _handle_blocking(self, worker: _Worker, kind: str, message: Message) -> None:
        response = self._handle_request(kind, message)
        with self._wake_lock:  # excludes `stop`, as in `wake`
            if self._wake_fds:
                self._call_soon(lambda: self._send(worker, {"op": "answer", "n": int_field(message, "n"), **response}))

    def _handle_purge(self, message: Message) -> Message:
        to, before = message.get("to"), message.get("before")
        if self._purge is None:
            return {"problem": "this server does not support PURGE BINARY LOGS"}
        try:
            outcome = self._purge(
                to if isinstance(to, str) else None, float(before) if isinstance(before, int | float) else None
            )
        except UnknownFileNameError:
            return {"unknown": True}
        except (StoreError, ConsensusError, OSError) as exc:
            logger.warning("cannot purge binary logs: %s", exc)
            return {"problem": str(exc)}
        return {} if outcome is None else {"done": [outcome.oldest, outcome.purged, outcome.held, outcome.readers]}

    def _handle_source_status(self) -> Message:
        try:
            return {"status": dict(self._source_status()) if self._source_status is not None else {}}
        except (StoreError, ConsensusError, OSError) as exc:
            logger.warning("cannot get the source's status for SHOW REPLICA STATUS: %s", exc)
            return {"problem": str(exc)}

    def _handle_request(self, kind: str, message: Message) -> Message:
        match kind:
            case "replicas":
                registered = (
                    ConnectedReplica(
                        report.connection_id, report.server_id, report.report_host, report.report_port, report.uuid
                    )
                    for report in self.replicas()
                    if report.registered
                )
                return {"rows": [replica_to_json(replica) for replica in registered]}
            case "processes":
                with self._lock:
                    return {"rows": [process_to_json(process) for process in self._table.processes()]}
            case "kill":
                conn_id, query_only = int_field(message, "id"), bool(message.get("query"))
                return {"end": self._kill_connection(conn_id, owner_in(message), query_only=query_only)}
            case "query":
                return self._admit_query(int_field(message, "id"))
            case "purge":
                return self._handle_purge(message)
            case "source":
                return self._handle_source_status()
            case "level" | "untold":
                seconds = message.get("within")
                if self._ask_source is None or not isinstance(seconds, int | float):
                    return {}
                return {"index": self._ask_source(kind, seconds)}
            case "repair":
                return {"repaired": self._wait_repaired(int_field(message, "entry"), _timeout_of(message))}
            case "fetch":
                return self._handle_fetch(message)
            case _:
                return {}

    def _handle_fetch(self, message: Message) -> Message:
        try:
            self._fetch(int_field(message, "entry"), _timeout_of(message))
        except StoreError as exc:
            return {"later": str(exc)}
        return {}

    def _kill_connection(self, conn_id: int, owner: str | None, *, query_only: bool = False) -> KillOutcome:
        with self._lock:
            slot = self._table.worker_of(conn_id)
            user = self._table.user_of(conn_id)
        if slot is None:
            return KillOutcome.UNKNOWN
        if owner not in (None, user):
            return KillOutcome.DENIED
        self._send(self._workers[slot], {"op": "kill", "id": conn_id, "owner": owner, "query": query_only})
        return KillOutcome.ENDED

    def _send(self, worker: _Worker, message: Message, sock: socket.socket | None = None) -> None:
        control = worker.control
        if control is None:
            if sock is not None:
                sock.close()
            return
        try:
            control.send(message, sock)
        except ControlClosedError:
            self._reap(worker)
            return
        if control.queued > _MAX_QUEUED and worker.process is not None:
            logger.error("serve process %d is not reading its control socket; killing it", worker.process.pid)
            worker.process.kill()
        self._update_selector(worker)

    def _update_selector(self, worker: _Worker) -> None:
        """Poll for writability only while messages are queued."""
        if worker.control is not None:
            events = selectors.EVENT_READ | (selectors.EVENT_WRITE if worker.control.queued else 0)
            self._selector.modify(worker.control, events, worker)

    def _reap(self, worker: _Worker) -> None:
        """Clean up after a worker whose control socket has closed, and schedule its restart."""
        control, process = worker.control, worker.process
        if control is None or process is None:
            return
        self._selector.unregister(control)
        control.close()
        try:
            code: int | None = process.wait(_REAP_SECONDS)
        except subprocess.TimeoutExpired:
            process.kill()
            code = _wait_killed(process)
        worker.process = worker.control = None
        worker.ready = False
        with self._lock:
            self._table.remove_worker(worker.slot)
        if self._stop_deadline is not None:
            worker.restart_at = float("inf")
            return
        if time.monotonic() - worker.started >= _HEALTHY_SECONDS:
            worker.backoff.reset()
        wait = worker.backoff.next()
        worker.restart_at = time.monotonic() + wait
        logger.error("serve process %d exited (%s); restarting it in %.1f s", process.pid, _describe_exit(code), wait)


def _timeout_of(message: Message) -> float:
    seconds = message.get("within")
    return seconds if isinstance(seconds, int | float) else 0.0


def _wait_killed(process: subprocess.Popen[bytes]) -> int | None:
    """Return a killed process's exit code. If it is stuck in disk I/O, return None and reap it in the background."""
    try:
        return process.wait(_REAP_SECONDS)
    except subprocess.TimeoutExpired:
        with contextlib.suppress(RuntimeError):  # thread limit: it stays a zombie until this process exits
            threading.Thread(target=process.wait, name="reap-worker", daemon=True).start()
        return None


def _describe_exit(code: int | None) -> str:
    if code is None:
        return "killed, but stuck in disk I/O"
    return f"signal {-code}" if code < 0 else f"exit code {code}"


def _listen(host: str, port: int) -> socket.socket:
    family, _, _, _, address = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)[0]
    listener = socket.socket(family, socket.SOCK_STREAM)
    try:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listener.bind(address)
        listener.listen(_BACKLOG)
        listener.setblocking(False)
    except OSError:
        listener.close()
        raise
    return listener
