"""Reads now and then what could keep a server's fence from holding when it stops or is replaced."""

import contextlib
from dataclasses import dataclass
from typing import Final

from kingbus_node.dbserver.errors import QueryError, Refused
from kingbus_node.dbserver.managed.base import ManagedServer
from kingbus_node.dbserver.managed.status import PolledServer
from kingbus_node.util import runtime

_INTERVAL: Final = 2.0  # seconds


@dataclass(frozen=True, slots=True)
class FencePoll:
    has_shutdown_hook: bool | None = None  # None until it has been read
    applications: tuple[str, ...] = ()  # those of a source that pass the fence, as user@host


class FenceWatch:
    """Follows one server over one connection, for the thread that polls it."""

    def __init__(self, server: ManagedServer, last: FencePoll) -> None:
        self._server = server
        self._poll = last
        self._sessions: dict[int, str] = {}
        self._due_at = runtime.monotonic() + _INTERVAL  # a failover may be waiting for the first poll

    def check(self, status: PolledServer, *, is_source: bool) -> FencePoll:
        """A client counts once two readings in a row have found it, so that a DBA's single command does not."""
        if runtime.monotonic() < self._due_at or status.unfinished:
            return self._poll
        self._due_at = runtime.monotonic() + _INTERVAL
        earlier = {*self._sessions.values(), *self._poll.applications}
        with contextlib.suppress(QueryError, Refused):  # the grant tables are locked, or not readable yet
            is_exposed = is_source and not status.dialect.has_super_read_only
            self._sessions = self._server.privileged_applications(self._sessions) if is_exposed else {}
        lasting = earlier.intersection(self._sessions.values())
        self._poll = FencePoll(self._server.has_shutdown_hook(), tuple(sorted(lasting)))
        return self._poll
