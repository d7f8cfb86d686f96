"""Samples the source's commits for `commit_progress`, without writing to it.

The binlog stream cannot tell a source whose commits hang from an idle one. So the monitor has a connection of its own.
"""

import logging
import threading
import time
from collections.abc import Callable
from typing import Final, NamedTuple

from kingbus_node.api.source import WaitsFor
from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.config.schema import SourceSettings
from kingbus_node.dbserver.client.connection import Interrupter, ServerConnection
from kingbus_node.dbserver.errors import QueryError, Refused, ServerError
from kingbus_node.dbserver.facts.binlog_status import read_binlog_status
from kingbus_node.dbserver.facts.commits import (
    CommitCounters,
    Stage,
    WaitingSessions,
    is_status_blocked,
    read_binlog_bytes,
    read_commit_counters,
    read_transaction_age,
    read_waiting_sessions,
)
from kingbus_node.dbserver.facts.grants import read_grants
from kingbus_node.dbserver.facts.variables import read_variable
from kingbus_node.dbserver.managed.base import admin_settings
from kingbus_node.dbserver.same_server import check_identity
from kingbus_node.source.commit_progress import CommitProgress, ProgressTracker, Sample
from kingbus_node.util.addresses import Address

logger = logging.getLogger(__name__)

_INTERVAL: Final = 1.0
_AFTER_REFUSAL: Final = 30.0  # failed logins can lock an account
_TIMEOUT: Final = 3.0
_FORGET_AFTER: Final = 5.0  # seconds without a sample; one that is lost does not end a wait
_BINLOG_TIMEOUT: Final = 3600.0  # a statement that is given up keeps its session until the disk works again


class Target(NamedTuple):
    """The server to poll: the first endpoint of `settings`. `identity`: the server that it must lead to, if known."""

    settings: SourceSettings
    identity: str | None


class _Result(NamedTuple):
    endpoint: Address
    progress: CommitProgress
    time: float
    awaits_binlog: bool = False  # see `_await_binlog`


class CommitMonitor:
    """A thread that watches the source's commits. Call `start` and `stop` once each."""

    def __init__(
        self,
        target: Callable[[], Target | None],
        on_replicas: Callable[[], None],
        received: Callable[[], ExecutedSet | None],
    ) -> None:
        """`target` returns the server to poll now, or None for no polling.
        `on_replicas` is called when the number of its semi-sync replicas changes.
        `received` returns the transactions in the log.
        """
        self._target = target
        self._on_replicas = on_replicas
        self._received = received
        self._has_unanswered_status = False
        self._reads_tables = True  # see `_sample`
        self._identity: str | None = None  # of the connected server, if it was checked
        self._login: tuple[object, ...] = ()  # its address, and the account
        self._replicas: int | None = None
        self._interrupter = Interrupter()
        self._connection: ServerConnection | None = None
        self._sees_sessions = self._sees_binlog = self._sees_bytes = False  # with the account's privileges
        self._tracker = ProgressTracker()
        self._result: _Result | None = None
        self._refused: tuple[Target | None, float] = None, 0.0  # and until when it is left alone
        self._thread = threading.Thread(target=self._run, name="commit-monitor", daemon=True)

    def start(self) -> None:
        self._thread.start()

    def stop(self) -> None:
        """Stop polling. Does not wait for a source that hangs."""
        self._interrupter.stop()

    def look_again(self) -> None:
        """Give up a question that hangs: the reader has begun a dump or a file, perhaps on another server."""
        if (result := self._result) is not None and result.awaits_binlog:
            self._interrupter.interrupt()

    def progress(self, source: Address) -> CommitProgress | None:
        """Return the state of the commits on `source`, or None if it is not known."""
        result = self._result
        if result is None or result.endpoint != source:
            return None
        age = time.monotonic() - result.time
        if result.awaits_binlog and age > _INTERVAL:
            return CommitProgress(WaitsFor.DISK, round(age, 1))
        return result.progress if age < _FORGET_AFTER else None

    def _run(self) -> None:
        while not self._interrupter.stopped.is_set():
            target = None
            (refused, until) = self._refused
            try:
                target = self._target()
                if target is None or (target == refused and time.monotonic() < until):
                    self._disconnect()
                    self._result = None
                else:
                    self._poll(target)
            except Exception as error:  # noqa: BLE001 - whatever the source answers, the node must go on
                logger.debug("cannot check whether commits are waiting on the source: %s", error)
                self._disconnect()
                if isinstance(error, Refused) and error.code:
                    self._refused = target, time.monotonic() + _AFTER_REFUSAL
            self._interrupter.stopped.wait(_INTERVAL)
        self._disconnect()

    def _poll(self, target: Target) -> None:
        server = self._connect(*target)
        if self._has_unanswered_status and is_status_blocked(server):  # asking again would leave one more session
            self._observe(
                server, Sample(time.monotonic(), CommitCounters(), self._sessions(server), 0, is_blocked=True)
            )
            return
        self._has_unanswered_status = True
        counters = read_commit_counters(server)
        self._has_unanswered_status = False
        if counters is None:
            self._refused = target, time.monotonic() + _AFTER_REFUSAL
            return
        if counters.semi_sync_replicas != self._replicas:
            self._replicas = counters.semi_sync_replicas
            self._on_replicas()
        is_quiet = not self._tracker.has_moved(counters) and not counters.awaiting_ack
        sample = self._sample(server, counters, is_quiet=is_quiet)
        result = self._observe(server, sample)
        is_over = result.progress.waits_for is None and not (sample.sessions and sample.sessions.are_busy)
        if is_over and not self._reads_tables:
            self._reads_tables, self._tracker = True, ProgressTracker()  # `Sample.written` may count other bytes now
        if counters.connections > int(read_variable(server, "max_connections") or 0):
            self._disconnect()  # this may be the one connection that is reserved for administrators
        elif is_quiet and self._sees_binlog and not self._sees_sessions and result.progress.waits_for is None:
            self._await_binlog(server, result)

    def _sample(self, server: ServerConnection, counters: CommitCounters, *, is_quiet: bool) -> Sample:
        """Add the details to the counters. If a system table hangs, do without those tables until the stall is over."""
        started = time.monotonic()
        written = None
        age = 0
        try:
            sessions = self._sessions(server) if is_quiet else WaitingSessions()
            if self._reads_tables:
                written = read_binlog_bytes(server) if self._sees_bytes else None
                self._sees_bytes = written is not None
                if written is None and sessions is not None and sessions.commit is Stage.IN_BINLOG:
                    age = read_transaction_age(server, sessions.committing)
        except ServerError:
            if time.monotonic() - started >= _TIMEOUT:
                self._reads_tables, self._tracker = False, ProgressTracker()
            raise
        return Sample(time.monotonic(), counters, sessions, written or counters.data_bytes, age)

    def _sessions(self, server: ServerConnection) -> WaitingSessions | None:
        if not self._sees_sessions:
            return None
        return read_waiting_sessions(server, self._received(), reads_tables=self._reads_tables)

    def _observe(self, server: ServerConnection, sample: Sample) -> _Result:
        if self.progress(server.endpoint) is None:
            self._tracker = ProgressTracker()
        self._result = result = _Result(server.endpoint, self._tracker.observe(sample), sample.time)
        return result

    def _await_binlog(self, server: ServerConnection, result: _Result) -> None:
        """Ask for the binlog's end, which hangs while a commit cannot be written. Without PROCESS, nothing else shows
        a full disk.
        """
        self._result = result._replace(awaits_binlog=True)
        server.set_timeout(_BINLOG_TIMEOUT)
        try:
            read_binlog_status(server)
        except QueryError, Refused:
            self._sees_binlog = False
        finally:
            self._result = result
            server.set_timeout(_TIMEOUT)

    def _connect(self, settings: SourceSettings, identity: str | None) -> ServerConnection:
        endpoint = settings.endpoints[0]
        account = admin_settings(settings)
        login = endpoint, account.user, account.user_file
        if self._connection is None or self._login != login or identity not in (None, self._identity):
            self._disconnect()
            self._connection = ServerConnection.open(
                endpoint, account, self._interrupter.wakeup, self._interrupter.track, _TIMEOUT
            )
            self._connection.set_timeout(_TIMEOUT)
            if identity is not None:
                check_identity(self._connection, identity)
            self._login = login
            self._identity = identity
            self._sees_binlog = True
            self._sees_sessions = self._sees_bytes = read_grants(self._connection).has("PROCESS")
        return self._connection

    def _disconnect(self) -> None:
        if self._connection is not None:
            self._connection.close()
            self._connection = None
        self._interrupter.close()
