"""Translates binlog positions of the source into those that the nodes serve, or fails the statement.

Offsets are the same on both sides. File names differ after a change of source (`source.names.served_name`).

1. The log must be reading the session's server, with no switch since the session began.
2. That server's binlog must be the one that the log copies. A log that advances to the position within a moment shows
   that. Otherwise the log's last event is fetched from the server and compared: equal names, offsets and GTIDs prove
   nothing, because a restored server repeats them.
3. A position that the log has not reached is safe too: either this server's bytes arrive there, or nothing ever does,
   because the files of any later source get higher names.
"""

import contextlib
import re
import time
from collections.abc import Callable, Mapping
from typing import Final

from kingbus_node.binlog.position import FilePosition
from kingbus_node.dbserver.errors import UNKNOWN_LOGIN, QueryError, Refused, ServerError
from kingbus_node.dbserver.facts.binlog_files import read_binlog_end, read_binlog_files
from kingbus_node.serve.passthrough.relay_connection import RelayConnection
from kingbus_node.serve.passthrough.source_end import follows_route, has_gtids, own_connection, read_logged_gtids
from kingbus_node.serve.sql.view import LogFile
from kingbus_node.source.errors import Diverged
from kingbus_node.source.history import Fingerprint, check_fingerprint
from kingbus_node.source.names import follows_closely, served_name
from kingbus_node.store.blockview import BlockView
from kingbus_node.store.errors import NoEventError, PositionInsideEventError, PositionPastEndError, PurgedError
from kingbus_node.store.reader import LogReader
from kingbus_node.store.state import CurrentFile, LogState
from kingbus_node.util.suggestions import suggest
from kingbus_node.wire.errors import GENERAL_SQLSTATE, ErrorCode, MySQLError

_CATCH_UP_SECONDS: Final = 0.5
"""The longest wait for the log to reach a position. Short, because the client may hold a global read lock."""
_POLL_SECONDS: Final = 0.002
_DENIED: Final = (*UNKNOWN_LOGIN, ErrorCode.SPECIFIC_ACCESS_DENIED)
_BLOCK: Final = 65536
_GTID_VARIABLE: Final = re.compile(rb"(?i)gtid_(?:executed|binlog_pos|binlog_state|current_pos)\b")


class SourceAwayError(MySQLError):
    """A position cannot be given while the source changes or does not answer. A later attempt may succeed."""


class Positions:
    """Translates the source's binlog positions into the node's, for one pass-through session."""

    def __init__(self, reader: LogReader, upstream: RelayConnection) -> None:
        self._reader = reader
        self._upstream = upstream
        self.source_names: dict[str, str] = {}
        """Maps the served name of the most recently translated file to its name at the source."""
        self.gtids_ahead = ""
        """The source's GTIDs when it last reported a position that the log had not reached."""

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
        elif has_gtids(state, gtids := read_logged_gtids(self._upstream)):
            return last.name, last.end_pos
        elif (coming := _coming_name(last, name)) is not None:
            served = coming
            self.gtids_ahead = gtids
        else:
            raise _no_position(f"the source's {name} does not follow the log's last file")
        self.source_names = {served: name}
        return served, position

    def files_ahead(self) -> list[LogFile]:
        """Return the source's files from the log's last one on, under their served names, if the log is behind.

        Every position that any node has reported is in the log or in one of them. Raises `MySQLError`.
        """
        try:
            with own_connection(self._upstream.route, self._upstream.endpoint) as source:
                end = read_binlog_end(source)
                state, last = self._await_log(lambda file: file.source_end.reaches(end))
                if last.source_end.reaches(end):
                    return []
                if end.file == last.source_name and has_gtids(state, read_logged_gtids(source)):
                    return []
                files = read_binlog_files(source)
            self._check_fingerprint(last)
        except Diverged:  # its files will never arrive
            return []
        except QueryError, Refused:  # source.user lacks the privilege; the log's own files must remain visible
            return []
        except (ServerError, PurgedError) as exc:
            raise _no_position(f"the source's files cannot be listed: {exc}") from exc
        ahead = []
        for name, size in files:
            if (served := _coming_name(last, name)) is not None:
                # The size of an encrypted file includes a header, and is no position.
                ahead.append(LogFile(served, end.offset if name == end.file else size))
            if name == end.file:
                break
        return ahead

    def source_status(self) -> Mapping[str, str | None]:
        """Return the source's row of SHOW MASTER STATUS, read with Kingbus's own account. Raises `MySQLError`."""
        try:
            with own_connection(self._upstream.route, self._upstream.endpoint) as connection:
                rows = connection.table(connection.dialect.show_binlog_status)
        except ServerError as exc:
            raise _no_position(f"source.user cannot read the source's: {exc}", _error_for(exc)) from exc
        if not rows:
            raise _no_position("the source has binary logging disabled")
        return rows[0]

    def check_statement(self, statement: bytes) -> None:
        """Raise `MySQLError` if `statement` may read the source's GTIDs, and those may not be the log's."""
        if _GTID_VARIABLE.search(statement, 0, _BLOCK):
            self._compare(self._await_log(lambda _: True)[1])

    def continue_from(self, earlier: Positions) -> None:
        """Raise `MySQLError` unless this source has the whole log, and every position that `earlier` has reported."""
        state, last = self._await_log(lambda _: True)
        self._compare(last)
        self.gtids_ahead = earlier.gtids_ahead
        if self.gtids_ahead and state.executed is not None:
            parse = state.executed.parse
            if not parse(read_logged_gtids(self._upstream)).covers(parse(self.gtids_ahead)):
                raise _no_position("the source lacks transactions that this session has seen")

    def _await_log(self, is_far_enough: Callable[[CurrentFile], bool]) -> tuple[LogState, CurrentFile]:
        """Return the log's state and last file once that is far enough, or after a moment. Raises under rule 1."""
        route = self._upstream.route
        deadline = time.monotonic() + _CATCH_UP_SECONDS
        while True:
            state = self._reader.state()
            late = time.monotonic() >= deadline
            if follows_route(state, route) and state.file is not None and (late or is_far_enough(state.file)):
                return state, state.file
            if late:
                raise _no_position("the source is changing", SourceAwayError)
            time.sleep(_POLL_SECONDS)

    def _check_fingerprint(self, last: CurrentFile) -> None:
        route = self._upstream.route
        check_fingerprint(self._upstream.endpoint, route.settings, route.identity, self._fingerprint(last))

    def _compare(self, last: CurrentFile) -> None:
        try:
            self._check_fingerprint(last)
        except Diverged as exc:
            raise _no_position(f"the source was reset or restored, or has purged binlogs: {exc}") from exc
        except (ServerError, PurgedError) as exc:
            raise _no_position(f"the source's binlog cannot be compared with the log: {exc}", _error_for(exc)) from exc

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


def _coming_name(last: CurrentFile, source_name: str) -> str | None:
    """Return the served name of a file of the source, if that is the log's last file or follows it."""
    if source_name == last.source_name:
        return last.name
    if follows_closely(source_name, last.source_name):
        return served_name(source_name, last.name, last.source_name)
    return None


def _error_for(cause: Exception) -> type[MySQLError]:
    """Return `SourceAwayError` unless an administrator must act. A fenced source refuses logins too."""
    is_denied = isinstance(cause, Refused | QueryError) and cause.code in _DENIED
    return MySQLError if is_denied or isinstance(cause, PurgedError) else SourceAwayError


def _no_position(reason: str, kind: type[MySQLError] = MySQLError) -> MySQLError:
    text = f"Kingbus cannot give a binlog position, because {reason}. Check {suggest('status')}, then try again"
    return kind(ErrorCode.UNKNOWN_ERROR, GENERAL_SQLSTATE, text)
