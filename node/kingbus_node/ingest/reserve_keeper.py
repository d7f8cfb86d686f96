"""Keeps a `ReserveSession` on every voter while the source uses semi-sync.

No timeout ends the session while it waits, so it survives a partition and a source that hangs. It is renewed by a new
login, which repeats the checks, and is closed only once its replacement is ready.
"""

import logging
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future, wait
from functools import partial
from typing import Final, NamedTuple

from pymysql.constants import ER

from kingbus_node.config.live import LiveConfig
from kingbus_node.config.schema import SourceSettings
from kingbus_node.dbserver.client.connection import CONNECT_TIMEOUT, Interrupter, ServerConnection
from kingbus_node.dbserver.errors import Disconnected, Refused, ServerError
from kingbus_node.source.checks import ReplicaIdentity
from kingbus_node.source.metadata import source_identity
from kingbus_node.source.other_replicas import may_stop_acknowledging
from kingbus_node.source.reader import HEARTBEAT
from kingbus_node.source.reserve_session import ReserveSession
from kingbus_node.source.settings import effective_settings, reader_must_reconnect
from kingbus_node.store.log import Log
from kingbus_node.store.metadata import Metadata, StoredSource
from kingbus_node.store.source_variables import latest_variable
from kingbus_node.util.addresses import Address
from kingbus_node.util.backoff import Backoff

logger = logging.getLogger(__name__)

RENEW_AFTER: Final = 30.0  # seconds, like all below
_INTERVAL: Final = 0.25
_PING_TIMEOUT: Final = 0.5
_OPEN_TIMEOUT: Final = 2.0
_MAX_RETRY: Final = 4.0
_WARN_AFTER: Final = 30.0
_ACCOUNT_IS_FULL: Final = (ER.TOO_MANY_USER_CONNECTIONS, ER.USER_LIMIT_REACHED)


class _Target(NamedTuple):
    """All that a session depends on. When it changes, the session is renewed at once."""

    settings: SourceSettings
    replica: ReplicaIdentity
    source: StoredSource


class ReserveKeeper:
    """A thread that keeps this node's reserve session. Call `start` and `stop` once each; the rest is thread-safe."""

    def __init__(self, live: LiveConfig, log: Log) -> None:
        self._live = live
        self._log = log
        self.is_voter: Callable[[], bool] = lambda: True
        """The node sets this once Raft runs."""
        self._lock = threading.Lock()
        self._session: ReserveSession | None = None
        self._target: _Target | None = None
        self._request: Future[bool] | None = None
        self._due = 0.0
        self._backoff = Backoff(_INTERVAL, _MAX_RETRY)
        self._endpoint = 0  # counts through the endpoints until one leads to the source
        self._warn_at: float | None = None
        self._interrupter = Interrupter()

    def start(self) -> None:
        """Start, and wait briefly for the first session. A restarted node may become the leader at once."""
        self._request = request = Future[bool]()
        threading.Thread(target=self._run, name="reserve-keeper", daemon=True).start()
        wait([request], _OPEN_TIMEOUT)

    def stop(self) -> None:
        """Close the session. Does not wait for a source that hangs."""
        self._interrupter.stop()
        self._replace(None)

    @property
    def is_ready(self) -> bool | None:
        """Whether this node has a reserve session; None if it needs none."""
        return None if self._target is None else self._session is not None

    def peek(self, settings: SourceSettings) -> ReserveSession | None:
        """Return the session if a dump with these settings can start on it. The caller must not use its connections."""
        session = self._session
        target = self._wanted()
        if session is None or target is None or reader_must_reconnect(session.settings, settings):
            return None
        is_same = (session.info.identity, session.replica.uuid) == (target.source.key, target.replica.uuid)
        return session if is_same else None

    def take(self, settings: SourceSettings) -> ReserveSession | None:
        """Like `peek`, but the caller now owns the session. The next one is opened shortly afterwards.
        A session on which the source does not answer is kept for the time when it does.
        """
        with self._lock:
            session = self.peek(settings)
            if session is None or not (session.reserves_threads or session.connection.ping(_PING_TIMEOUT)):
                return None
            self._session, self._due = None, time.monotonic() + _INTERVAL
            return session

    def is_answered(self, timeout: float) -> bool:
        """Return whether the source answers on the session. That tells blocked logins from a server that hangs."""
        with self._lock:
            session = self._session
            return session is not None and not session.reserves_threads and session.connection.ping(timeout)

    def renew(self) -> bool:
        """Open a session with the current settings, and return whether that succeeded soon enough."""
        self._request = request = Future[bool]()
        try:
            return self._wanted() is not None and request.result(_OPEN_TIMEOUT)
        except TimeoutError:
            return False

    def _run(self) -> None:
        while not self._interrupter.stopped.is_set():
            request, self._request, is_renewed = self._request, None, False
            try:
                is_renewed = self._keep(is_urgent=request is not None)
            except Exception as error:  # noqa: BLE001 - whatever the source answers, the node must go on
                self._record_failure(error)
            if request is not None:
                request.set_result(is_renewed)
            self._interrupter.stopped.wait(_INTERVAL)
        self._replace(None)

    def _keep(self, *, is_urgent: bool) -> bool:
        """Drop a session that is of no use, and open one if that is due. Return whether one was opened."""
        target = self._wanted()
        with self._lock:
            session = self._session
            is_useless = session is not None and (
                target is None
                or session.info.identity != target.source.key
                or any(connection.has_ended() for connection in session.connections)
            )
        if is_useless:
            self._replace(None)
        if is_urgent or is_useless or target != self._target:
            self._target = target
            self._due = 0.0
            self._backoff.reset()
        if target is None or time.monotonic() < self._due:
            return False
        settings = target.settings
        connect = partial(self._connect, settings.endpoints[self._endpoint % len(settings.endpoints)], settings)
        try:
            session = ReserveSession.open(
                connect, settings, target.replica, HEARTBEAT, self._log.state.metadata, self._session
            )
        finally:
            self._interrupter.close()
        self._backoff.reset()
        self._warn_at = None
        self._replace(session)
        return True

    def _connect(self, endpoint: Address, settings: SourceSettings) -> ServerConnection:
        connection = ServerConnection.open(endpoint, settings, self._interrupter.wakeup, self._interrupter.track)
        connection.set_timeout(CONNECT_TIMEOUT)
        return connection

    def _replace(self, session: ReserveSession | None) -> None:
        with self._lock:
            old, self._session, self._due = self._session, session, time.monotonic() + RENEW_AFTER
        if old is not None:
            old.close()

    def _record_failure(self, error: Exception) -> None:
        now = time.monotonic()
        if self._session is None:
            self._endpoint += 1
        if isinstance(error, Refused) or (isinstance(error, Disconnected) and error.code in _ACCOUNT_IS_FULL):
            self._replace(None)  # and wait until the next renewal, because failed logins can lock an account
        else:
            self._due = now + self._backoff.next()
        logger.debug("cannot open a reserve session: %s", error, exc_info=not isinstance(error, ServerError))
        if self._session is None and self._warn_at is None:
            self._warn_at = now + _WARN_AFTER
        elif self._warn_at is not None and now >= self._warn_at:
            self._warn_at = float("inf")
            logger.warning("no reserve session on the source, so this node would be slower to take over: %s", error)

    def _wanted(self) -> _Target | None:
        config = self._live.current
        state = self._log.state
        metadata = state.metadata
        if source_identity(state) is None or metadata.source.clusters or not self.is_voter():
            return None
        settings = effective_settings(config, metadata)
        if not _acknowledges(settings, metadata):
            return None
        replica = ReplicaIdentity(settings.server_id, metadata.cluster_uuid, port=config.serve.listen.port)
        return _Target(settings, replica, metadata.source)


def _acknowledges(settings: SourceSettings, metadata: Metadata) -> bool:
    """Return whether the source's commits wait for this cluster, as far as the log knows."""
    if not settings.semi_sync or (may_stop_acknowledging(settings) and metadata.other_acknowledgers):
        return False
    enabled = (latest_variable(metadata, f"rpl_semi_sync_{word}_enabled") for word in ("source", "master"))
    return settings.failover.mode != "off" or any(value is True for value in enabled)
