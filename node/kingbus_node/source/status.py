"""Tracks a source reader's status: the state of its connection, its lag, and whether the source waits for it."""

import logging
import math
import time
from collections.abc import Callable
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Final

from kingbus_node.api.source import MissingTransactions
from kingbus_node.dbserver.errors import Cause
from kingbus_node.dbserver.facts.binlog_retention import BinlogRetention
from kingbus_node.source.batch import Batcher
from kingbus_node.source.checks import SourceInfo
from kingbus_node.source.commit_progress import CommitProgress
from kingbus_node.source.entry_builder import IngestCounters
from kingbus_node.util.addresses import Address
from kingbus_node.util.problems import Message, Problem, Text
from kingbus_node.wire.compression import UNCOMPRESSED

logger = logging.getLogger(__name__)

_LAG_GRACE: Final = 5.0
"""Seconds after the start of a dump before a nonzero lag is reported."""
_ASYNC_AFTER: Final = 10.0
"""Seconds of transactions without an acknowledgement request, after which the source counts as asynchronous."""


class SourceState(StrEnum):
    """The state of the source connection. REFUSED also retries, but needs an administrator's action to succeed."""

    CONNECTED = "connected"
    CONNECTING = "connecting"
    STOPPED = "stopped"
    REFUSED = "refused"


@dataclass(frozen=True, slots=True)
class SourceStatus:
    """A snapshot of the reader's state. The counters are totals since the reader was created."""

    state: SourceState  # REFUSED if any endpoint is refused
    endpoint: Address
    error: Text | None = None  # the last error of each endpoint; None while connected
    problem: Problem | None = None  # `error` in parts, if it is one failure that was recorded so
    missing: str | None = None  # the GTIDs that caused a refusal
    cause: Cause | None = None
    version: str | None = None
    identity: str | None = None
    tls: str | None = None
    compression: str | None = None
    semi_sync: bool = False
    warnings: tuple[str, ...] = ()
    login_warnings: tuple[str, ...] = ()  # see `SourceInfo`
    group_warnings: tuple[str, ...] = ()
    file: str | None = None  # with `position`: the end of the received events, under the source's file name
    position: int | None = None
    # The newest event's age while catching up, and 0 once caught up. While disconnected, the seconds since the last
    # contact. None if unknown.
    lag_seconds: float | None = None
    clock: float | None = None  # the source's current time; None until it has been queried
    confirmed_age: float | None = None  # all commits that are older than these seconds were received; None if unknown
    relays: bool = False  # it gets transactions from other servers, and may lag behind them
    events: int = 0
    bytes: int = 0
    transactions: int = 0
    reconnects: int = 0
    acks: int = 0
    source_waits: bool = True
    """Whether the source requests acknowledgements. False once transactions have come without any for a while."""
    commits: CommitProgress | None = None  # None if unknown
    is_silent: bool = False  # the source has missed a heartbeat, or has not answered a new reader for as long
    connections: int = 0  # how many dumps have reached a file. While connected, it identifies the current one
    quiet_seconds: float = 0.0  # since the dump began or brought a transaction
    doubt: Text | None = None  # why a dump that is connected may not bring the source's transactions
    source_has_semi_sync: bool = False  # it has semi-sync on, even if Kingbus does not acknowledge
    acknowledgers_missing: int = 0  # how many more semi-sync replicas the source needs, if Kingbus is none of them
    retention: BinlogRetention | None = None  # as last read from the server `identity`
    missing_transactions: MissingTransactions | None = None
    has_reserve: bool | None = None  # see `ReserveKeeper.is_ready`

    @property
    def is_receiving(self) -> bool:
        return self.state is SourceState.CONNECTED and not self.is_silent


@dataclass(frozen=True, slots=True)
class ActiveDump:
    """A dump that has reached a binlog file."""

    number: int
    endpoint: Address
    info: SourceInfo
    batcher: Batcher


@dataclass(frozen=True, slots=True)
class _Health:
    """The fields of `SourceStatus` that change together, in one object so that other threads see them atomically."""

    state: SourceState
    error: Text | None = None
    missing: str | None = None
    cause: Cause | None = None
    missing_transactions: MissingTransactions | None = None
    problem: Problem | None = None
    connection: ActiveDump | None = None  # while CONNECTED


class StatusTracker:
    """Records a reader's progress and failures. Only the thread that has the connection writes; any may read."""

    def __init__(
        self,
        endpoints: tuple[Address, ...],
        heartbeat: float,
        on_file: Callable[[], None],
        silence_timeout: float = math.inf,
    ) -> None:
        """`silence_timeout`: the seconds after which the source counts as silent, at the latest."""
        self._endpoints = endpoints
        self._heartbeat = heartbeat
        self._silent_after = min(1.5 * heartbeat, silence_timeout)
        self._on_file = on_file
        self._file = ""
        self._health = _Health(SourceState.STOPPED)
        self._failures: dict[Address, _Health] = {}  # each endpoint's last one since any of them was connected
        self.endpoint = endpoints[0]
        self.connections = 0
        self.info: SourceInfo | None = None
        self.clock_offset = 0.0
        """See `dbserver.negotiation.read_clock_offset`. Measured at login, and updated by later queries."""
        self.batcher: Batcher | None = None
        self.counters = IngestCounters()
        self._at_start = IngestCounters()  # the counters when the current dump started
        self._seen = (0, 0, 0)  # transactions, timestamp and ack_requests, as `record_progress` last saw them
        self._idle_heartbeats = 0  # likewise
        self._confirmed_at: float | None = None
        self.drained = False
        """Whether the last read found nothing more to receive."""
        self.last_contact = time.monotonic()
        self._started_at = self._last_event_at = self._last_commit_at = 0.0
        self._async_since: float | None = None

    @property
    def connection(self) -> ActiveDump | None:
        """The current dump; None unless connected."""
        return self._health.connection

    def set_state(self, state: SourceState, error: str | None = None) -> None:
        self._health = _Health(state, error)

    def record_failure(
        self,
        state: SourceState,
        error: Text | Problem,
        missing: str | None,
        cause: Cause | None,
        missing_transactions: MissingTransactions | None = None,
    ) -> None:
        """Record why the current endpoint failed, and log it unless it failed in the same way before."""
        text = error.message if isinstance(error, Problem) else error
        failure = _Health(state, text, missing, cause, missing_transactions)
        before = self._failures.get(self.endpoint)
        if before is None or (before.state, before.error) != (state, text):
            level = logging.WARNING if state is SourceState.CONNECTING else logging.ERROR
            logger.log(level, "source %s: %s", self.endpoint, text)
        self._failures[self.endpoint] = failure
        known = [(item, self._failures[item]) for item in self._endpoints if item in self._failures]
        refused = [item for _, item in known if item.state is SourceState.REFUSED]
        errors = [Message(item, ": ", failed.error) for item, failed in known]
        self._health = _Health(
            SourceState.REFUSED if refused else state,
            Message.join("; ", errors) if len(errors) > 1 else text,
            next((item.missing for item in refused if item.missing), None),
            next((item.cause for item in refused if item.cause), cause),
            next((item.missing_transactions for item in refused if item.missing_transactions), None),
            error if isinstance(error, Problem) and len(errors) <= 1 else None,
        )

    def record_source(self, info: SourceInfo) -> None:
        if self.info is None or info.warnings != self.info.warnings:  # log them once, not on every connection
            for warning in info.warnings:
                logger.warning("%s", warning)
        self.info, self.clock_offset = info, info.clock_offset

    def record_dump(self, batcher: Batcher) -> None:
        self.last_contact = self._started_at = time.monotonic()
        self.batcher, self._at_start = batcher, replace(self.counters)
        self._confirmed_at = None
        if self._health.state is SourceState.CONNECTED:  # the previous dump ended without a failure
            self._health = _Health(SourceState.CONNECTING)

    def record_connected(self, info: SourceInfo, batcher: Batcher) -> None:
        """Record that the dump has reached a binlog file. A further call for the same file has no effect."""
        position = batcher.position
        previous, self._file = self._file, position[0]
        if self._health.state is SourceState.CONNECTED:
            if previous != self._file:
                self._on_file()
            return
        self.connections += 1
        self._failures.clear()
        self._health = _Health(
            SourceState.CONNECTED, connection=ActiveDump(self.connections, self.endpoint, info, batcher)
        )
        self._on_file()
        logger.info(
            "source %s: connected to %s, %s, %s, semi-sync %s, reading %s from %d",
            self.endpoint,
            f"{info.flavor} {info.dialect.version_text} ({info.identity})",
            info.tls or "no TLS",
            info.compression or UNCOMPRESSED,
            "on" if self._uses_semi_sync(info) else "off",
            *position,
        )

    def record_progress(self) -> None:
        """Update what the status says about lag and semi-sync, after the batcher has taken events."""
        counters = self.counters
        (transactions, timestamp, ack_requests) = self._seen
        if counters.transactions != transactions:  # only the end of a transaction is ever acknowledged
            self._last_commit_at = self._last_event_at = self.last_contact = time.monotonic()
            if counters.ack_requests > ack_requests:
                self._async_since = None
            elif self._async_since is None and self._is_fresh():  # a source never asks for old transactions
                self._async_since = self._last_event_at
        elif counters.timestamp != timestamp:
            self._last_event_at = time.monotonic()
        if counters.idle_heartbeats != self._idle_heartbeats:
            self._idle_heartbeats = counters.idle_heartbeats
            # One period is allowed for the heartbeat's transit, and for a commit that was still being synced.
            self._confirmed_at = time.monotonic() - self._heartbeat
        self._seen = counters.transactions, counters.timestamp, counters.ack_requests

    def snapshot(self) -> SourceStatus:
        """Return the status. While connected, all that it says about the server is from one connection."""
        health = self._health
        counters = self.counters
        async_since = self._async_since
        confirmed_at = self._confirmed_at
        if (dump := health.connection) is None:
            connections = self.connections
            endpoint = self.endpoint
            info = self.info
            batcher = self.batcher
        else:
            connections = dump.number
            endpoint = dump.endpoint
            info = dump.info
            batcher = dump.batcher
        file, position = batcher.position if batcher is not None else (None, None)
        connected = health.state is SourceState.CONNECTED
        return SourceStatus(
            state=health.state,
            error=health.error,
            problem=health.problem,
            missing=health.missing,
            cause=health.cause,
            missing_transactions=health.missing_transactions,
            endpoint=endpoint,
            version=None if info is None else info.dialect.version_text,
            identity=None if info is None else info.identity,
            tls=info.tls if info is not None and connected else None,
            compression=info.compression if info is not None and connected else None,
            semi_sync=info is not None and connected and self._uses_semi_sync(info),
            source_waits=async_since is None or self._last_commit_at - async_since < _ASYNC_AFTER,
            warnings=() if info is None else info.warnings,
            login_warnings=() if info is None else info.login_warnings,
            group_warnings=() if info is None else info.group_warnings,
            file=file or None,
            position=position if file else None,
            lag_seconds=self._lag(batcher, connected),
            clock=None if info is None else time.monotonic() + self.clock_offset,
            confirmed_age=None if confirmed_at is None or not connected else time.monotonic() - confirmed_at,
            relays=info is not None and (info.replicates or bool(info.clusters) or info.group is not None),
            events=counters.events,
            bytes=counters.bytes,
            transactions=counters.transactions,
            reconnects=max(0, connections - 1),
            connections=connections,
            quiet_seconds=time.monotonic() - max(self._started_at, self._last_commit_at),
            is_silent=time.monotonic() - self.last_contact > self._silent_after,
            acks=counters.acks,
        )

    def _uses_semi_sync(self, info: SourceInfo) -> bool:
        """Return whether the source has had semi-sync enabled at some time during this connection."""
        return info.semi_sync and (
            not info.semi_sync_dormant or self.counters.ack_requests > self._at_start.ack_requests
        )

    def _lag(self, batcher: Batcher | None, connected: bool) -> float | None:
        if batcher is None:
            return None
        if not connected:
            return time.monotonic() - self.last_contact
        if not batcher.positioned:
            return None  # the source is still searching for the start position, and the backlog may be hours
        if not self.counters.timestamp:
            return 0.0
        now = time.monotonic()
        # On a slow link the socket may be empty although hours of backlog remain. So an event that was old on arrival
        # counts as the last one only after a period of silence.
        if self.drained and (self._is_fresh() or now - self._last_event_at > self._heartbeat):
            return 0.0
        if self.counters.transactions == self._at_start.transactions or now - self._started_at < _LAG_GRACE:
            return None  # the first events may be old even though there is no backlog
        return max(0.0, now + self.clock_offset - self.counters.timestamp)

    def _is_fresh(self) -> bool:
        """Return whether the newest event arrived within a heartbeat period of being written."""
        return self._last_event_at + self.clock_offset - self.counters.timestamp <= self._heartbeat
