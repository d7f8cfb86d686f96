"""Translate binlog positions of the source into those that the nodes serve.

Offsets are the same on both sides. File names differ after a source switch (see `source.names.served_name`).
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable
from typing import Final

from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.binlog.mariadb import MariadbState
from kingbus_node.source.metadata import source_identity
from kingbus_node.source.names import comes_after, served_name
from kingbus_node.store.errors import PurgedError
from kingbus_node.store.reader import LogReader
from kingbus_node.store.state import KEY_SOURCE, LogState
from kingbus_node.wire.errors import ErrorCode, error

_CATCH_UP_SECONDS: Final = 0.5
"""The longest wait for the log to reach a position. Short, because the client may hold a global read lock."""
_POLL_SECONDS: Final = 0.002


class Positions:
    """Translates the source's binlog positions into the node's, for one pass-through session."""

    def __init__(self, reader: LogReader, identity: str, source_gtids: Callable[[], str]) -> None:
        """`identity` is the `Route.identity` of the session's source. `source_gtids` queries that server's GTIDs."""
        self._reader = reader
        self._identity = identity
        self._source_gtids = source_gtids
        self.source_names: dict[str, str] = {}
        """Maps the served name of the most recently translated file to its name at the source."""

    def translate(self, name: str, position: int) -> tuple[str, int]:
        """Return the node's file and position for `position` in the source's file `name`. Raises `MySQLError`."""
        self.source_names = {}
        if not self._has_reached(self._reader.state(), name, position) and self._has_all(self._source_gtids()):
            deadline = time.monotonic() + _CATCH_UP_SECONDS
            while not self._has_reached(state := self._reader.state(), name, position):
                if time.monotonic() >= deadline:
                    if state.file is None:
                        break
                    # After a switch, the source's file may end with transactions that the log has in an earlier file.
                    # The log then stays short of the position for as long as the source is idle.
                    return state.file.name, state.end_pos
                time.sleep(_POLL_SECONDS)
        served = self._served_name(self._reader.state(), name)
        self.source_names = {served: name}
        return served, position

    def _has_reached(self, state: LogState, name: str, position: int) -> bool:
        if state.file is None or source_identity(state) != self._identity:
            return False
        current = state.file.source_name
        return position <= state.end_pos if name == current else not comes_after(name, current)

    def _has_all(self, gtids: str) -> bool:
        executed = self._reader.state().executed
        if isinstance(executed, MariadbState):
            return all(map(executed.has, MariadbState.parse(gtids)))
        return executed is not None and executed >= GtidSet.parse(gtids)

    def _served_name(self, state: LogState, name: str) -> str:
        source = state.metadata.get(KEY_SOURCE)
        first = source.get("since_file") if isinstance(source, dict) else None
        if state.file is not None and source_identity(state) == self._identity and isinstance(first, int):
            if comes_after(name, state.file.source_name):
                return served_name(name, state.file.name)
            with contextlib.suppress(PurgedError):
                for file in map(self._reader.file, range(state.file_id, first - 1, -1)):
                    if file.source_name == name:
                        return file.name
        text = f"The source's binlog {name} is not in the Kingbus log. Check `kingbus status`, then try again"
        raise error(ErrorCode.UNKNOWN_ERROR, text)
