"""A second connection to the source, for information that is not in the binlog stream.

1. *The current end of its binlog.* A replica that requests a transaction that the log lacks is either ahead of the log,
   or has an errant transaction. Once the log reaches the position at which the source's binlog ended *after* the
   request, anything still missing will never arrive. Clocks, idle time and heartbeats cannot prove that.
2. *Unlogged GTID changes.* MySQL: ``SET GLOBAL gtid_purged = '+…'``, as in a dump file, marks transactions as executed
   that are in no binlog file, nor in any PREVIOUS_GTIDS (9.7.4). MariaDB: ``FLUSH BINARY LOGS DELETE_DOMAIN_ID``
   removes a domain from the state, and a server built from a backup never logs the domains that have been idle since.
3. *Its current time.* A clock may be changed during a dump that lasts for weeks.

It connects on first use (a replica starts a dump, a poll suspects an import, or binlogs seem old enough to purge), and
stays connected.
"""

import contextlib
import logging
import math
import threading
import time
from collections.abc import Callable
from functools import partial
from typing import Final

from kingbus_node.binlog.constants import FIRST_POSITION
from kingbus_node.binlog.mariadb import MariadbState
from kingbus_node.binlog.position import FilePosition
from kingbus_node.config.schema import SourceSettings
from kingbus_node.dbserver.client.connection import Interrupter, ServerConnection
from kingbus_node.dbserver.errors import ServerError
from kingbus_node.dbserver.facts.binlog_files import (
    read_binlog_end,
    read_binlog_files,
    read_gtid_position,
    read_gtid_purged,
)
from kingbus_node.dbserver.facts.gtids import read_gtids
from kingbus_node.dbserver.negotiation import read_clock_offset
from kingbus_node.dbserver.same_server import check_identity
from kingbus_node.source.metadata import source_identity
from kingbus_node.source.status import SourceState, SourceStatus, StatusTracker
from kingbus_node.store.log import Log
from kingbus_node.store.metadata import ForgottenDomain
from kingbus_node.store.state import LogState
from kingbus_node.util.addresses import Address
from kingbus_node.util.waiting import polling

logger = logging.getLogger(__name__)

_Unlogged = str | dict[str, ForgottenDomain] | None
_POLL_INTERVAL: Final = 0.01


class SourceProbe:
    """A second connection to the source of a `SourceReader`, for queries. Thread-safe; call `close` once."""

    def __init__(self, settings: SourceSettings, tracker: StatusTracker, log: Log) -> None:
        """`tracker`: that of the reader that replicates into `log` with `settings`. The first query connects."""
        self._settings = settings
        self._tracker = tracker
        self._log = log
        self._lock = threading.Lock()
        self._interrupter = Interrupter()
        self._connection: ServerConnection | None = None
        self._server: tuple[Address, str | None] | None = None  # the connected server's address and identity
        self._unlogged_lock = threading.Lock()
        self._unlogged: tuple[float, _Unlogged] = -math.inf, None  # when the last query started, and its result

    def close(self) -> None:
        """Stop answering queries. Does not block, even if the source hangs."""
        self._interrupter.stop()
        self._disconnect_if_closed()

    def _disconnect_if_closed(self) -> None:
        """Disconnect after `close`. If another thread is using the connection, that thread does so when it finishes."""
        if self._interrupter.stopped.is_set() and self._lock.acquire(blocking=False):
            try:
                self._disconnect()
            finally:
                self._lock.release()

    def source_catch_up_index(self, seconds: float) -> int | None:
        """Wait up to `seconds` for the log to reach the source's current binlog end. Return that index, or None."""
        deadline = time.monotonic() + seconds
        tracker = self._tracker
        dump = tracker.connection
        status = tracker.snapshot()
        if dump is None or dump.number != status.connections:
            return None
        end = self._query(status, read_binlog_end, seconds)
        if end is None:
            return None
        received: FilePosition | None = None
        for _ in polling(deadline - time.monotonic(), _POLL_INTERVAL):
            if tracker.connection is not dump:
                break
            if received is None and dump.batcher.skipped_to.reaches(end):
                received = FilePosition(*dump.batcher.position)
            state = self._log.state
            is_current = source_identity(state) == status.identity
            if (
                state.file is not None
                and received is not None
                and is_current
                and state.file.source_end.reaches(received)
            ):
                return state.visible_index
        return None

    def unlogged_changes(self, seconds: float) -> _Unlogged:
        """Return the source's GTID changes that are in no binlog, as `Metadata.unlogged` for MySQL and as
        `Metadata.forgotten_domains` for MariaDB; None if unknown.
        """
        asked_at = time.monotonic()
        deadline = asked_at + seconds
        if not self._unlogged_lock.acquire(timeout=seconds):
            return None
        try:
            # Otherwise share a newer result: after a failover, all replicas ask at once.
            if self._unlogged[0] < asked_at:
                started = time.monotonic()
                self._unlogged = started, self._query_unlogged(deadline)
            return self._unlogged[1]
        finally:
            self._unlogged_lock.release()

    def clock(self, seconds: float) -> float | None:
        """Return the source's current time in Unix seconds, or None if it does not respond."""
        offset = self._query(self._tracker.snapshot(), read_clock_offset, seconds)
        if offset is None:
            return None
        self._tracker.clock_offset = offset
        return time.monotonic() + offset

    def _query_unlogged(self, deadline: float) -> _Unlogged:
        state = self._log.state
        status = self._tracker.snapshot()
        if source_identity(state) != status.identity:
            return None  # the log has nothing from this source yet
        if isinstance(state.executed, MariadbState):
            return self._query(status, partial(_missing_domains, state), deadline - time.monotonic())
        return self._query_mysql_unlogged(status, deadline)

    def _query_mysql_unlogged(self, status: SourceStatus, deadline: float) -> str | None:
        purged = self._query(status, read_gtid_purged, deadline - time.monotonic())
        if purged is None:
            return None
        if purged.beyond(self._log.state.executed) and self.source_catch_up_index(deadline - time.monotonic()) is None:
            return None  # some of them may still arrive
        return str(purged.beyond(self._log.state.executed))

    def _query[T](self, status: SourceStatus, query: Callable[[ServerConnection], T], seconds: float) -> T | None:
        """Run `query` on the source. Returns None if the reader is not connected, or on an error or timeout."""
        if status.state is not SourceState.CONNECTED or not self._lock.acquire(timeout=max(0.0, seconds)):
            return None
        deadline = time.monotonic() + seconds
        reused = self._connection is not None
        timer = threading.Timer(seconds, self._interrupter.interrupt)
        try:
            timer.start()
            try:
                return query(self._ensure_connection(status))
            except ServerError:
                if not reused or time.monotonic() >= deadline:
                    raise
                self._disconnect()  # the source may have closed an idle connection
                return query(self._ensure_connection(status))
        except Exception as error:  # noqa: BLE001 - dumps can start without the result
            logger.debug("cannot query the source on the second connection: %s", error)
            self._disconnect()
            return None
        finally:
            timer.cancel()
            self._lock.release()
            self._disconnect_if_closed()

    def _ensure_connection(self, status: SourceStatus) -> ServerConnection:
        """Return the connection, opening it if needed. Raises ServerError, also if a different server responds."""
        server = status.endpoint, status.identity
        if self._connection is None or self._server != server:
            self._disconnect()
            self._connection = ServerConnection.open(
                status.endpoint, self._settings, self._interrupter.wakeup, self._interrupter.track
            )
            check_identity(self._connection, str(status.identity))
            self._server = server
        return self._connection

    def _disconnect(self) -> None:
        if self._connection is not None:
            with contextlib.suppress(ServerError):
                self._connection.close()
            self._connection = None
        self._interrupter.close()


def _missing_domains(state: LogState, connection: ServerConnection) -> dict[str, ForgottenDomain]:
    """Return the forgotten domains, plus the MariaDB domains that the log has and the source now lacks. None is
    removed, except by `source.metadata_changes`: a replica that may omit a domain may also do so after a switch.
    """
    missing = dict(state.metadata.forgotten_domains)
    known = {domain.last_gtid for domain in missing.values()}
    source_gtids = MariadbState.expect(read_gtids(connection).executed)
    log_gtids = MariadbState.expect(state.executed).position()
    lost = {domain: gtid for domain, gtid in log_gtids.items() if source_gtids.newest(domain) is None}
    new = [gtid for gtid in lost.values() if str(gtid) not in known]
    if new:
        # The source has written nothing in these domains since its oldest file. If that file starts with an empty
        # position, it is the log's first file from this source.
        files = read_binlog_files(connection)
        oldest = read_gtid_position(connection, files[0].file, FIRST_POSITION) if files else None
        since = () if oldest is None else (gtid for gtid in oldest.position().values() if gtid.domain not in lost)
        position = ",".join(map(str, since))
        file = state.metadata.source.since_file
        abandoned = MariadbState.parse(state.metadata.settings.accept_missing)
        missing |= {str(gtid.domain): ForgottenDomain(str(gtid), position, file, abandoned.has(gtid)) for gtid in new}
    return missing
