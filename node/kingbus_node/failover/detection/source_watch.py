"""Keeps a session on the source that shows when it shuts down, when its process dies, and when its host is lost.

A source that shuts down without a drain may report commits that the cluster lacks, so it is no longer protected. Only
one that is known to have crashed (``crashed_after``) or to have lost its host while it was running
(``host_down_after``) is replaced sooner. Every voter watches, because the leader may be lost together with the source.
"""

import logging
import math
from typing import Final

from kingbus_node.cluster.cluster import Cluster
from kingbus_node.config.loader import ConfigError
from kingbus_node.dbserver.errors import Refused, ServerError, Stopped
from kingbus_node.dbserver.managed.crashes import BehindProxy, ShuttingDown, WatchSession
from kingbus_node.failover.topology import Topology
from kingbus_node.source.metadata import source_identity
from kingbus_node.store.metadata import Writable
from kingbus_node.util import runtime
from kingbus_node.util.addresses import Address
from kingbus_node.util.threads import Background

logger = logging.getLogger(__name__)

_INTERVAL: Final = 0.25  # seconds, like all below
_RETRY_AFTER: Final = 1.0
_RETRY_AFTER_REFUSAL: Final = 30.0  # failed logins can lock an account


class SourceWatch(Background):
    """The thread that keeps this node's session, and tells `Topology` how it ends. Its methods are thread-safe."""

    def __init__(self, topology: Topology, cluster: Cluster) -> None:
        super().__init__("source-watch", stop_timeout=0)  # a login to a source that hangs must not delay the stop
        self._topology = topology
        self._cluster = cluster
        self._sessions: dict[Address, WatchSession] = {}  # at most one; likewise below
        self._closed_at: dict[Address, float] = {}  # when a session last ended without a crash
        self._lost_at: dict[Address, float] = {}  # when a session has ended, unless the source has answered since
        self._retry_at: dict[Address, float] = {}

    def host_silence(self, source: Address) -> float | None:
        """Return the seconds for which the source's host has sent no packet; None if this node cannot tell.

        After what may have been a shutdown, the answer is 0 until ``after`` has passed.
        """
        since_closed = runtime.monotonic() - self._closed_at.get(source, -math.inf)
        if since_closed < self._topology.config.source.failover.after:
            return 0.0
        session = self._sessions.get(source)
        return None if session is None else session.host_silence()

    def unreachable_for(self, source: Address) -> float:
        """Return the seconds for which this node knows the source to have been unreachable."""
        if (session := self._sessions.get(source)) is not None:
            return session.host_silence()
        now = runtime.monotonic()
        return now - self._lost_at.get(source, now)

    def _run(self) -> None:
        while not self._stopping.wait(_INTERVAL):
            try:
                self._run_round()
            except ConfigError as error:
                logger.debug("cannot watch the source: %s", error)
            except Exception:
                logger.exception("unexpected error while watching the source")

    def _run_round(self) -> None:
        """Watch the source until its session ends, if that is wanted and the leader has identified the source."""
        state = self._topology.state
        source = self._topology.source()
        identity = source_identity(state)
        is_open = state.metadata.writable == Writable(str(source)) and state.metadata.promotion is None
        is_due = runtime.monotonic() >= self._retry_at.get(source, 0.0)
        if identity is None or not (is_open and is_due and self._is_wanted(source)):
            return
        self._retry_at = {source: runtime.monotonic() + _RETRY_AFTER}
        try:
            with self._topology.connections.as_watcher(source, self._topology.settings(), identity) as session:
                self._watch(source, session)
        except Stopped:
            pass
        except (BehindProxy, Refused) as error:
            if not self._topology.observe().is_behind_proxy:
                logger.warning("cannot watch %s for a crash or a shutdown: %s", source, error)
            if isinstance(error, BehindProxy):
                self._topology.note_proxy(source)
            self._lost_at = {}
            self._retry_at = {source: runtime.monotonic() + _RETRY_AFTER_REFUSAL}
        except ServerError as error:
            logger.debug("the session that watches %s has ended: %s", source, error)

    def _is_wanted(self, source: Address) -> bool:
        if not self._topology.is_managed or self._stopping.is_set():
            return False
        return self._cluster.is_voter and self._topology.source() == source

    def _watch(self, source: Address, session: WatchSession) -> None:
        """Return once the source has crashed. Raises ServerError if the session ends in another way."""
        self._topology.note_running(source, is_behind_proxy=bool(session.proxy))
        self._sessions = {} if session.proxy else {source: session}  # a proxy's host tells nothing of the source's
        self._lost_at = {}
        try:
            session.await_crash(lambda: self._is_wanted(source))
        except Stopped:
            raise
        except ServerError as error:
            if isinstance(error, ShuttingDown):
                self._topology.note_shutdown(source)
                logger.info("%s has ended this node's session: it seems to be shutting down", source)
            if not session.proxy:
                self._closed_at = {source: runtime.monotonic()}
                self._lost_at = {source: runtime.monotonic()}
            raise
        else:
            self._lost_at = {source: runtime.monotonic()}
            self._topology.note_crash(source)
            logger.warning("%s has reset its connection: its process seems to have crashed", source)
        finally:
            self._sessions = {}
