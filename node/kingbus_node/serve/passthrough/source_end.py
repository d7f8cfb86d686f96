"""Reads where the source's binlog ends, and keeps a non-blocking dump open until the log has come that far.

A pass-through session gets the source's position, which may be ahead of the log. A batch reader then reads up to that
position with a dump that ends by itself, often on another connection and perhaps at another node. If that dump ended
where the log does, the reader would take a short batch for a whole one.

So when such a dump first reaches the end of the log, the node asks the source for its end. That is at or after every
position that any node has reported before. The dump ends normally only after it has sent that much.
"""

import contextlib
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Final

from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.binlog.position import FilePosition
from kingbus_node.dbserver.client.connection import ServerConnection, brief_connection
from kingbus_node.dbserver.errors import ServerError
from kingbus_node.dbserver.facts.binlog_files import read_binlog_end
from kingbus_node.dbserver.queries import Queries
from kingbus_node.dbserver.same_server import check_identity
from kingbus_node.serve.passthrough.route import Route, UnavailableError
from kingbus_node.source.metadata import source_identity
from kingbus_node.store.state import LogState
from kingbus_node.util.addresses import Address
from kingbus_node.util.control import CallError
from kingbus_node.util.suggestions import suggest
from kingbus_node.wire.errors import ErrorCode, MySQLError, error

_QUERY_SECONDS: Final = 10.0
_IDLE_SECONDS: Final = 1.0
"""How long the log must stand still before GTIDs alone count. MySQL logs a transaction before it lists its GTID."""
_STALL_SECONDS: Final = 30.0
"""How long a dump waits for a log that does not grow. Clients commonly give up after 60 seconds of silence."""


@dataclass(frozen=True, slots=True)
class SourceEnd:
    """The end of the source's binlog at one moment."""

    route: Route
    position: FilePosition  # with the source's name for the file
    gtids: str  # read after the position


@contextlib.contextmanager
def own_connection(route: Route, endpoint: Address) -> Iterator[ServerConnection]:
    """Log in to the source as ``source.user``, for one block. Raises `ServerError`."""
    with brief_connection(endpoint, route.settings, _QUERY_SECONDS) as connection:
        check_identity(connection, route.identity)
        yield connection


def read_logged_gtids(source: Queries) -> str:
    """Return the source's GTID set, or MariaDB's GTID position."""
    return source.required_value(f"SELECT @@GLOBAL.{source.dialect.logged_gtids_variable}")


def read_source_end(route: Route) -> SourceEnd:
    """Ask the first endpoint that leads to the source. Raises `UnavailableError`."""
    errors = []
    for endpoint in route.settings.endpoints:
        try:
            with own_connection(route, endpoint) as source:
                position = read_binlog_end(source)
                return SourceEnd(route, position, read_logged_gtids(source))
        except ServerError as exc:
            errors.append(str(exc))
    raise UnavailableError("; ".join(errors))


def follows_route(state: LogState, route: Route) -> bool:
    """Return whether the log's last file is from the route's server, with no switch since the route was made."""
    return source_identity(state) == route.identity and state.metadata.source.since_file == route.since_file


def has_gtids(state: LogState, gtids: str) -> bool:
    """Return whether the log has every transaction in `read_logged_gtids`. False if transactions have no GTIDs.

    After a switch, the source's file may end with transactions that the log has in an earlier file. The log then stays
    short of the source's position for as long as the source is idle, and only GTIDs show that nothing is missing.
    """
    executed = state.position
    if executed is None or isinstance(executed, FilePosition):
        return False
    if isinstance(executed, GtidSet):
        return executed.covers(GtidSet.parse(gtids) - state.unlogged)
    return executed.covers(executed.parse(gtids))


class DumpEnd:
    """Decides when one non-blocking dump of a pass-through user is complete."""

    def __init__(
        self,
        read_state: Callable[[], LogState],
        read_end: Callable[[], SourceEnd],
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        """`read_end` raises `UnavailableError` or `CallError` if the source cannot be asked."""
        self._read_state = read_state
        self._read_end = read_end
        self._clock = clock
        self._end: SourceEnd | None = None
        self._last_index: int | None = None  # the entry after which the dump may end, once the log has it
        self._log_end: tuple[int, int] | None = None  # the file's id and the offset, at the last call
        self._grew_at = 0.0

    def is_reached(self, sent_index: int) -> bool:
        """Return whether the dump may end after this entry. Raises `MySQLError` if it cannot be completed now."""
        if self._end is None:
            try:
                self._end = self._read_end()
            except (UnavailableError, CallError) as exc:
                raise _incomplete(f"the source cannot be asked where its binlog ends: {exc}") from exc
        if self._last_index is None:
            self._last_index = self._find_last_index(self._end)
        return self._last_index is not None and sent_index >= self._last_index

    def _find_last_index(self, end: SourceEnd) -> int | None:
        """Return the log's last entry if the log has come as far as `end`, otherwise None."""
        state = self._read_state()
        if follows_route(state, end.route) and state.file is not None and state.file.source_end.reaches(end.position):
            return state.visible_index
        idle_seconds = self._idle_seconds(state)
        if idle_seconds >= _IDLE_SECONDS and has_gtids(state, end.gtids):
            return state.visible_index
        if not follows_route(state, end.route):
            raise _incomplete("the source has changed")
        if idle_seconds >= _STALL_SECONDS:
            raise _incomplete(f"the log is behind the source, and has not grown for {_STALL_SECONDS:g} s")
        return None

    def _idle_seconds(self, state: LogState) -> float:
        """Return for how long this dump has seen the log end at the same position."""
        log_end = (state.file_id, state.end_pos)
        if log_end != self._log_end:
            self._log_end = log_end
            self._grew_at = self._clock()
        return self._clock() - self._grew_at


def _incomplete(reason: str) -> MySQLError:
    text = f"This dump may lack the newest transactions, because {reason}. Check {suggest('status')}, then try again"
    return error(ErrorCode.SERVER_SHUTDOWN, text)
