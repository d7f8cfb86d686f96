"""Translates binlog positions of the source into those that the nodes serve, or fails the statement.

Offsets are the same on both sides. File names differ after a change of source (`source.names.served_name`).

1. The log must be reading the session's server, with no switch since the session began.
2. That server's binlog must be the one that the log copies. A log that advances to the position within a moment shows
   that. Otherwise the log's last event is fetched from the server and compared: equal names, offsets and GTIDs prove
   nothing, because a restored server repeats them.
3. A position that the log has not reached is safe too: either this server's bytes arrive there, or nothing ever does,
   because the files of any later source get higher names.
"""

from __future__ import annotations

import contextlib
import re
import time
from collections.abc import Callable, Mapping
from typing import Final

from kingbus_node.binlog.position import FilePosition
from kingbus_node.dbserver.client.connection import ServerConnection
from kingbus_node.dbserver.errors import ServerError
from kingbus_node.dbserver.same_server import check_identity
from kingbus_node.serve.passthrough.relay_connection import RelayConnection
from kingbus_node.source.errors import Diverged
from kingbus_node.source.history import Fingerprint, check_fingerprint
from kingbus_node.source.metadata import source_identity
from kingbus_node.source.names import follows_closely, served_name
from kingbus_node.store.blockview import BlockView
from kingbus_node.store.errors import NoEventError, PositionInsideEventError, PositionPastEndError, PurgedError
from kingbus_node.store.reader import LogReader
from kingbus_node.store.state import CurrentFile, LogState
from kingbus_node.util.wakeup import Wakeup
from kingbus_node.wire.errors import ErrorCode, MySQLError, error

_CATCH_UP_SECONDS: Final = 0.5
"""The longest wait for the log to reach a position. Short, because the client may hold a global read lock."""
_POLL_SECONDS: Final = 0.002
_STATUS_SECONDS: Final = 10.0
_BLOCK: Final = 65536
_GTID_VARIABLE: Final = re.compile(rb"(?i)gtid_(?:executed|binlog_pos|binlog_state|current_pos)\b")


class Positions:
    """Translates the source's binlog positions into the node's, for one pass-through session."""

    def __init__(self, reader: LogReader, upstream: RelayConnection) -> None:
        self._reader = reader
        self._upstream = upstream
        self.source_names: dict[str, str] = {}
        """Maps the served name of the most recently translated file to its name at the source."""

    def translate(self, name: str, position: int) -> tuple[str, int]:
        """Return the node's file and position for `position` in the source's file `name`. Raises `MySQLError`."""
        self.source_names = {}
        wanted = FilePosition(name, position)
        _, before = self._await_log(lambda _: True)
        state, last = self._await_log(lambda file: file.source_end.reaches(wanted))
        reached = last.source_end.reaches(wanted)
        if not reached or before.source_end.reaches(wanted):
            self._compare(last)
        if reached:
            served = self._stored_name(last, wanted)
        elif self._has_all(state):
            # After a switch, the source's file may end with transactions that the log has in an earlier file.
            # The log then stays short of the position for as long as the source is idle.
            return last.name, last.end_pos
        elif name == last.source_name:
            served = last.name
        elif follows_closely(name, last.source_name):
            served = served_name(name, last.name, last.source_name)
        else:
            raise _no_position(f"the source's {name} does not follow the log's last file")
        self.source_names = {served: name}
        return served, position

    def source_status(self) -> Mapping[str, str | None]:
        """Return the source's row of SHOW MASTER STATUS, read with Kingbus's own account. Raises `MySQLError`."""
        endpoint, route = self._upstream.endpoint, self._upstream.route
        try:
            with (
                contextlib.closing(Wakeup()) as wakeup,
                contextlib.closing(ServerConnection.open(endpoint, route.settings, wakeup)) as connection,
            ):
                connection.set_timeout(_STATUS_SECONDS)
                check_identity(connection, route.identity)
                rows = connection.table(connection.dialect.show_binlog_status)
        except ServerError as exc:
            raise _no_position(f"source.user cannot read the source's: {exc}") from exc
        if not rows:
            raise _no_position("the source has binary logging disabled")
        return rows[0]

    def check_statement(self, statement: bytes) -> None:
        """Raise `MySQLError` if `statement` may read the source's GTIDs, and those may not be the log's."""
        if _GTID_VARIABLE.search(statement, 0, _BLOCK):
            self._compare(self._await_log(lambda _: True)[1])

    def _await_log(self, is_far_enough: Callable[[CurrentFile], bool]) -> tuple[LogState, CurrentFile]:
        """Return the log's state and last file once that is far enough, or after a moment. Raises under rule 1."""
        route, deadline = self._upstream.route, time.monotonic() + _CATCH_UP_SECONDS
        while True:
            state, late = self._reader.state(), time.monotonic() >= deadline
            is_same = (source_identity(state), state.metadata.source.since_file) == (route.identity, route.since_file)
            if is_same and state.file is not None and (late or is_far_enough(state.file)):
                return state, state.file
            if late:
                raise _no_position("the source is changing")
            time.sleep(_POLL_SECONDS)

    def _has_all(self, state: LogState) -> bool:
        """Return whether GTIDs show that the log has all of the source's transactions."""
        executed = state.position
        if executed is None or isinstance(executed, FilePosition):
            return False
        return executed.covers(executed.parse(self._upstream.logged_gtids()))

    def _compare(self, last: CurrentFile) -> None:
        route = self._upstream.route
        try:
            check_fingerprint(self._upstream.endpoint, route.settings, route.identity, self._fingerprint(last))
        except Diverged as exc:
            raise _no_position(f"the source was reset or restored, or has purged binlogs: {exc}") from exc
        except (ServerError, PurgedError) as exc:
            raise _no_position(f"the source's binlog cannot be compared with the log: {exc}") from exc

    def _fingerprint(self, file: CurrentFile) -> Fingerprint:
        """Return the first and the last event of a file."""
        start = file.end_pos - 1
        try:
            self._reader.locate(file.id, start)
        except PositionInsideEventError as inside:
            start = inside.event_start
        event = self._event(*self._reader.locate(file.id, start))
        return Fingerprint(file.source_name, self._event(file.start_index, 0), start, event)

    def _event(self, index: int, offset: int) -> bytes:
        with contextlib.closing(self._reader.cursor(index, offset)) as cursor:
            block = cursor.read(_BLOCK)
            assert block is not None  # the entry is visible
            return BlockView.of(block).event(0)

    def _stored_name(self, last: CurrentFile, wanted: FilePosition) -> str:
        """Return the served name of a position's file, if a dump can start at that position."""
        name, position = wanted
        with contextlib.suppress(PurgedError, NoEventError, PositionPastEndError):
            for file in map(self._reader.file, range(last.id, self._upstream.route.since_file - 1, -1)):
                if file.source_name == name:
                    self._reader.locate(file.id, position)
                    return file.name
        raise _no_position(f"position {position} of the source's {name} is not in the log")


def _no_position(reason: str) -> MySQLError:
    text = f"Kingbus cannot give a binlog position, because {reason}. Check `kingbus status`, then try again"
    return error(ErrorCode.UNKNOWN_ERROR, text)
