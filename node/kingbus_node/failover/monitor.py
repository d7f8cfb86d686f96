"""Polls the source and the candidates. Each server has its own thread, so that one that hangs delays no other."""

from __future__ import annotations

import contextlib
import logging
import threading
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from typing import Final

from kingbus_node.config.schema import SourceSettings
from kingbus_node.failover.server.base import ManagedServer
from kingbus_node.failover.server.connect import connect_admin
from kingbus_node.failover.server.status import ServerStatus
from kingbus_node.source.connection import Interrupter, QueryError
from kingbus_node.source.errors import Disconnected, Refused, SourceError
from kingbus_node.util.addresses import Address

logger = logging.getLogger(__name__)

_INTERVAL: Final = 1.0
_PRIVILEGE_CHECK_INTERVAL: Final = 20.0
_STALE_AFTER: Final = 10.0
"""Seconds after which a poll is stale. This allows for a slow poll in progress."""


@dataclass(frozen=True, slots=True)
class LastPoll:
    status: ServerStatus | None = None  # None until a poll has succeeded
    error: str | None = None  # why polling has failed since then
    at: float = 0.0  # when the poll began, as `time.monotonic`
    refused: bool = False  # `error` is a refusal, such as of the login, so the server is running

    @property
    def current(self) -> ServerStatus | None:
        """The server's status, if the last poll succeeded and is not stale."""
        return self.status if self.error is None and not self.is_stale else None

    @property
    def is_stale(self) -> bool:
        return self.age >= _STALE_AFTER

    @property
    def failed(self) -> bool:
        return self.error is not None

    @property
    def age(self) -> float:
        """Seconds since the last successful poll began."""
        return time.monotonic() - self.at


MayChange = Callable[[Address, ServerStatus], bool]
"""Returns whether Kingbus may change a server: make it start fenced, and raise its max_connections."""


class _Poller:
    def __init__(self, endpoint: Address, settings: SourceSettings, uuid: str, may_change: MayChange) -> None:
        self.last_poll = LastPoll(at=time.monotonic())
        self._may_change = may_change
        self._endpoint = endpoint
        self._settings = settings
        self._uuid = uuid
        self._interrupter = Interrupter()
        self._thread = threading.Thread(target=self._run, name=f"poll-{endpoint}", daemon=True)
        self._thread.start()

    def close(self) -> None:
        """Stop polling without blocking, even if the server hangs."""
        self._interrupter.stop()

    def _run(self) -> None:
        server: ManagedServer | None = None
        problem: str | None = None
        filters: tuple[str, ...] | None = None
        check_at = 0.0  # when the replication account is next checked
        while not self._interrupter.stopped.is_set():
            try:
                if server is None:
                    server = connect_admin(
                        self._endpoint, self._settings, self._uuid, self._interrupter.wakeup, self._interrupter.track
                    )
                    check_at, filters = 0.0, None
                started = time.monotonic()
                if started >= check_at:
                    problem, valid_for = _check_account(server, self._endpoint, self._settings)
                    check_at = started + valid_for
                status = server.poll(is_routine=True)
                if filters is None:
                    filters = self._filters(status)
                if filters:
                    risks, blockers = (*status.risks, *filters), (*status.blockers, *filters)
                    status = replace(status, is_filtered=True, risks=risks, blockers=blockers)
                if problem:
                    status = replace(status, blockers=(*status.blockers, problem))
                if status.starts_fenced is False and self._may_change(self._endpoint, status):
                    with contextlib.suppress(QueryError):  # the poll's result reports missing privileges
                        server.persist_fencing()
                if status.out_of_connections and self._may_change(self._endpoint, status):
                    logger.warning(
                        "%s is out of connections while commits wait for semi-sync; raising max_connections",
                        self._endpoint,
                    )
                    server.raise_max_connections()
            except SourceError as error:
                self._fail(str(error), refused=isinstance(error, Refused))
                if server is not None:
                    server.close()
                    server = None
            except Exception as error:
                logger.exception("unexpected error while polling %s", self._endpoint)
                self._fail(str(error))
            else:
                self.last_poll = LastPoll(status, None, started)
            self._interrupter.stopped.wait(_INTERVAL)
        if server is not None:
            server.close()
        self._interrupter.close()

    def _filters(self, status: ServerStatus) -> tuple[str, ...] | None:
        """Describe the server's binlog filters; None to retry later. Uses its own connection, as it may hang."""
        if status.commits_waiting and status.executed == (self.last_poll.status or status).executed:
            return None
        with contextlib.suppress(SourceError), connect_admin(self._endpoint, self._settings, self._uuid) as server:
            return server.binlog_filters()
        return None

    def _fail(self, error: str, *, refused: bool = False) -> None:
        poll = self.last_poll
        if error != poll.error and not self._interrupter.stopped.is_set():
            logger.info("cannot poll %s: %s", self._endpoint, error)
        self.last_poll = replace(poll, error=error, refused=refused)


def _check_account(server: ManagedServer, endpoint: Address, settings: SourceSettings) -> tuple[str | None, float]:
    """Return the replication account's problem on a server, if any, and the seconds until it is checked again."""
    try:
        return server.check_replication_user(endpoint, settings), _PRIVILEGE_CHECK_INTERVAL
    except Disconnected as error:  # says nothing about the account, so the next poll tries again
        return f"did not complete the last login of the replication account: {error}", 0.0
    except SourceError as error:  # although the admin account can log in
        return f"refuses the replication account: {error}", _PRIVILEGE_CHECK_INTERVAL


class ServerMonitor:
    """The pollers of all managed servers. Thread-safe. Call `close` once."""

    def __init__(self, settings: SourceSettings, uuid: str, may_change: MayChange) -> None:
        """Start polling ``settings.servers``. `uuid` is the cluster's UUID as a replica."""
        self._pollers = {server: _Poller(server, settings, uuid, may_change) for server in settings.servers}

    @property
    def polls(self) -> Mapping[Address, LastPoll]:
        return {endpoint: poller.last_poll for endpoint, poller in self._pollers.items()}

    def close(self) -> None:
        for poller in self._pollers.values():
            poller.close()
