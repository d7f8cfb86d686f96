"""Polls the source for what its binlog stream does not show: changed variables, imports, and a binlog reset."""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, contextmanager
from dataclasses import replace
from typing import Final

from kingbus_node.binlog.position import GTIDS_ON, FilePosition
from kingbus_node.config.schema import SourceSettings
from kingbus_node.raft.errors import ConsensusError
from kingbus_node.source.connection import Interrupter, QueryError, SourceConnection
from kingbus_node.source.errors import Refused
from kingbus_node.source.history import binlog_end, check_identity
from kingbus_node.source.reader import SourceReader
from kingbus_node.source.status import SourceState, SourceStatus
from kingbus_node.source.variables import Listing, is_withheld, list_globals, read_variables, utc_offset
from kingbus_node.store.metadata import Changes, Metadata
from kingbus_node.store.readable import ReadableLog
from kingbus_node.store.source_variables import SourceVariables, stored_variables
from kingbus_node.wire.errors import ErrorCode

logger = logging.getLogger(__name__)

INTERVAL: Final = 10.0
_AFTER_DENIED_LOGIN: Final = 300.0  # failed logins can lock an account
_TIMEOUT: Final = 5.0
_VOLATILE_AFTER: Final = 3

Change = Callable[[Metadata], Changes]


class ChangeDetector:
    """A filter that keeps variables that change all the time, such as a plugin's counter, from filling the log."""

    def __init__(self) -> None:
        self._last: Mapping[str, str | None] = {}
        self._streaks: dict[str, int] = {}  # in how many polls in a row each variable has changed

    def has_changed(self, listing: Listing) -> bool:
        """Record a poll. Return whether a stable variable has changed, or a volatile one has come to rest."""
        now = {name: None if is_withheld(name, text) else text for name, text in listing.items()}
        changed = {name for name, _ in now.items() ^ self._last.items()}
        settled = any(count > _VOLATILE_AFTER and name not in changed for name, count in self._streaks.items())
        self._last, self._streaks = now, {name: self._streaks.get(name, 0) + 1 for name in changed}
        return settled or any(count <= _VOLATILE_AFTER for count in self._streaks.values())


class SourcePoll:
    """A thread that polls the source while a reader is connected to it. Call `start` and `stop` once."""

    def __init__(self, settings: SourceSettings, log: ReadableLog, propose: Callable[[Change, float], object]) -> None:
        """`propose` is `MetadataWriter.update` for the current term."""
        self._settings = settings
        self._log = log
        self._propose = propose
        self._due = threading.Event()
        self._interrupter = Interrupter()
        self._detector = ChangeDetector()
        self._latest: SourceVariables | None = None

    def start(self, reader: SourceReader, find_imports: Callable[[SourceConnection], None]) -> None:
        threading.Thread(target=self._run, args=(reader, find_imports), name="source-poll", daemon=True).start()

    def poll_now(self) -> None:
        """Poll at once. Called for each file that the reader begins, as after a restart or a change of gtid_mode."""
        self._due.set()

    def stop(self) -> None:
        """Stop polling. Does not wait for a source that hangs."""
        self._interrupter.stop()
        self._due.set()

    def _run(self, reader: SourceReader, find_imports: Callable[[SourceConnection], None]) -> None:
        pause, failing = INTERVAL, False
        while self._sleep(pause):
            pause, current = INTERVAL, reader.status()
            if current.state is not SourceState.CONNECTED:
                continue
            try:
                with self._connect(current) as connection:
                    check_identity(connection, str(current.identity))
                    listing = list_globals(connection)
                    self._store_gtid_mode(reader, str(current.identity), listing.get("gtid_mode", GTIDS_ON))
                    variables = self._read_variables(connection, listing)
                    if _was_reset(connection, current):
                        logger.warning("the source's binlog ends before %s %s", current.file, current.position)
                        reader.reconnect()  # which compares the source with the log, and refuses it with the reason
                    else:
                        find_imports(connection)
                self._store_variables(str(current.identity), variables)
                failing = False
            except ConsensusError as error:
                logger.debug("cannot store the source's variables now: %s", error)
            except Exception as error:  # noqa: BLE001 - whatever the source answers, the node must go on
                if not failing and not self._interrupter.stopped.is_set():
                    logger.warning("cannot poll the source; clients get its last known variables: %s", error)
                failing = True
                if isinstance(error, Refused) and error.code == ErrorCode.ACCESS_DENIED:
                    pause = _AFTER_DENIED_LOGIN

    def _sleep(self, seconds: float) -> bool:
        """Wait until the next poll is due. Return False once stopped."""
        if not self._interrupter.stopped.is_set():
            self._due.wait(seconds)
            self._due.clear()
        return not self._interrupter.stopped.is_set()

    @contextmanager
    def _connect(self, status: SourceStatus) -> Iterator[SourceConnection]:
        """Open a brief connection, so as not to block the slot that the source keeps for administrators."""
        try:
            opened = SourceConnection.open(
                status.endpoint, self._settings, self._interrupter.wakeup, self._interrupter.track, _TIMEOUT
            )
            with closing(opened) as connection:
                connection.set_timeout(_TIMEOUT)
                yield connection
        finally:
            self._interrupter.close()

    def _read_variables(self, connection: SourceConnection, listing: Listing) -> SourceVariables:
        if self._detector.has_changed(listing) or self._latest is None:
            self._latest = None  # so that a failed read is repeated
            self._latest = read_variables(connection, listing)
            return self._latest
        # Daylight saving time changes the offset without changing any variable of MariaDB.
        return replace(self._latest, utc_offset=utc_offset(connection))

    def _store_gtid_mode(self, reader: SourceReader, identity: str, mode: str) -> None:
        at_login = reader.tracker.info
        is_checked = self._log.state.metadata.by_position or (at_login is not None and at_login.gtid_mode != GTIDS_ON)
        if mode != GTIDS_ON and not is_checked:
            reader.reconnect()  # which checks that all nodes can do without GTIDs, and records the mode
        else:
            self._store(identity, lambda metadata: metadata.difference(Metadata.gtid_mode.to(mode)))

    def _store_variables(self, identity: str, variables: SourceVariables) -> None:
        self._store(
            identity, lambda known: {} if stored_variables(known) == variables else variables.to_metadata(identity)
        )

    def _store(self, identity: str, make_change: Change) -> None:
        """Propose a change, if there is one and the log's source is still the server `identity`."""

        def change(metadata: Metadata) -> Changes:
            is_current = metadata.source.identity == identity and not self._interrupter.stopped.is_set()
            return make_change(metadata) if is_current else {}

        if change(self._log.state.metadata):
            self._propose(change, time.monotonic() + _TIMEOUT)


def _was_reset(connection: SourceConnection, earlier: SourceStatus) -> bool:
    """Return whether the source's binlog ends before what it has sent. Its dump only waits then, with heartbeats."""
    try:
        end = binlog_end(connection)
    except (QueryError, Refused):  # without REPLICATION CLIENT, the dump fails once the source has written enough
        return False
    return not end.reaches(FilePosition(earlier.file or "", earlier.position or 0))
