"""Detects commits that hang on the source because they wait for a semi-sync acknowledgement.

The binlog stream cannot show this: commits hang mostly when there is no stream. So the monitor polls the source's
status variables over a connection of its own, with the replication account.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable
from typing import Final, NamedTuple

from kingbus_node.config.schema import SourceSettings
from kingbus_node.dbserver.client.connection import Interrupter, ServerConnection
from kingbus_node.dbserver.dialect import new_variable
from kingbus_node.dbserver.errors import Refused, ServerError
from kingbus_node.dbserver.facts.semi_sync import SEMI_SYNC
from kingbus_node.dbserver.facts.variables import read_status, read_variable
from kingbus_node.dbserver.same_server import check_identity

logger = logging.getLogger(__name__)

STALLED_AFTER: Final = 3.0
"""Seconds without an acknowledgement after which waiting commits are reported. A leader change takes less."""
_INTERVAL: Final = 1.0
_AFTER_REFUSAL: Final = 30.0  # failed logins can lock an account
_TIMEOUT: Final = 3.0
_STATUS: Final = ("threads_connected", *(SEMI_SYNC + name for name in ("wait_sessions", "yes_tx", "no_tx", "clients")))


class Target(NamedTuple):
    """The server to poll: the first endpoint of `settings`. `identity`: the server that it must lead to, if known."""

    settings: SourceSettings
    identity: str | None


class CommitMonitor:
    """A thread that measures how long commits on the source wait for semi-sync. Call `start` and `stop` once each."""

    def __init__(self, target: Callable[[], Target | None], on_replicas: Callable[[], None]) -> None:
        """`target` returns the server to poll now, or None for no polling.
        `on_replicas` is called when the number of its semi-sync replicas changes.
        """
        self._target = target
        self._on_replicas = on_replicas
        self._identity: str | None = None  # of the connected server, if it was checked
        self._replicas: int | None = None
        self._interrupter = Interrupter()
        self._connection: ServerConnection | None = None
        self._finished: tuple[int, int] | None = None  # the source's commit counters when a commit was last waiting
        self._since = 0.0
        self._thread = threading.Thread(target=self._run, name="commit-monitor", daemon=True)
        self.waiting_seconds: float | None = None
        """How long commits have waited without any of them finishing. 0: none waits. None: unknown."""

    def start(self) -> None:
        self._thread.start()

    def stop(self) -> None:
        """Stop polling. Does not wait for a source that hangs."""
        self._interrupter.stop()

    def _run(self) -> None:
        while not self._interrupter.stopped.is_set():
            pause = _INTERVAL
            try:
                target = self._target()
                if target is None:
                    self._reset()
                else:
                    self._poll(*target)
            except Exception as error:  # noqa: BLE001 - whatever the source answers, the node must go on
                logger.debug("cannot check whether commits are waiting on the source: %s", error)
                self._reset()
                pause = _AFTER_REFUSAL if isinstance(error, Refused) and error.code else _INTERVAL
            self._interrupter.stopped.wait(pause)
        self._reset()

    def _poll(self, settings: SourceSettings, identity: str | None) -> None:
        endpoint = settings.endpoints[0]
        if self._connection is None or self._connection.endpoint != endpoint or identity not in (None, self._identity):
            self._disconnect()
            self._connection = ServerConnection.open(
                endpoint, settings, self._interrupter.wakeup, self._interrupter.track, _TIMEOUT
            )
            self._connection.set_timeout(_TIMEOUT)
            if identity is not None:
                check_identity(self._connection, identity)
            self._identity = identity
        status = {new_variable(name): int(value or 0) for name, value in read_status(self._connection, _STATUS).items()}
        if "threads_connected" not in status:
            raise ServerError("the source reports no status variables")
        if (replicas := status.get("rpl_semi_sync_source_clients")) != self._replicas:
            self._replicas = replicas
            self._on_replicas()
        if not status.get("rpl_semi_sync_source_wait_sessions"):
            self._record(None)
            return
        self._record((status["rpl_semi_sync_source_yes_tx"], status["rpl_semi_sync_source_no_tx"]))
        limit = int(read_variable(self._connection, "max_connections") or 0)
        if status["threads_connected"] > limit:
            self._disconnect()  # the one connection reserved for administrators is needed to end the wait

    def _record(self, finished: tuple[int, int] | None) -> None:
        now = time.monotonic()
        if finished is None or finished != self._finished:
            self._finished, self._since = finished, now
        self.waiting_seconds = round(now - self._since, 1)

    def _reset(self) -> None:
        self._disconnect()
        self.waiting_seconds = self._finished = None

    def _disconnect(self) -> None:
        if self._connection is not None:
            self._connection.close()
            self._connection = None
        self._interrupter.close()
