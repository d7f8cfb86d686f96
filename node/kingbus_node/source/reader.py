"""The thread that replicates from the source.

Each round waits until all proposed entries are committed, finds the end of the log, connects, checks the source,
requests a dump, and passes its events through framing and batching to the log. After a failure it tries the next
endpoint, with backoff. Source and network errors never end the thread; `stop`, lost leadership and a failed log do.

Semi-sync: an event is acknowledged only after its entry is committed, as reported through `committed`. One packet
acknowledges everything up to a position.

Batching adapts to the load. A full entry is proposed at once. A smaller one is proposed when there is nothing more to
receive and the log is idle, so events that arrive while the log is busy form the next batch. Once the reader has caught
up, the Raft loop does this work instead of the thread: see `live`.
"""

from __future__ import annotations

import contextlib
import logging
import random
import socket
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, replace
from enum import StrEnum
from functools import partial
from typing import Final

from kingbus_node.binlog.constants import Flavor
from kingbus_node.binlog.executed import ExecutedSet, executed_set
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.binlog.mariadb import MariadbState
from kingbus_node.config.schema import SourceSettings
from kingbus_node.raft.errors import ConsensusError, NoSpaceError, NotLeaderError
from kingbus_node.source.acknowledger import Acknowledger
from kingbus_node.source.batch import TARGET, Batcher
from kingbus_node.source.checks import (
    ReplicaIdentity,
    SourceInfo,
    check_and_register,
    flavor_of,
    gtid_position,
    open_extra_dump,
    set_connect_state,
    with_purged,
)
from kingbus_node.source.compression import UNCOMPRESSED
from kingbus_node.source.connection import QueryError, SourceConnection
from kingbus_node.source.entry_builder import IngestCounters
from kingbus_node.source.errors import (
    Disconnected,
    Diverged,
    DumpError,
    LoginRefused,
    PositionGone,
    Refused,
    SourceError,
    Stopped,
    StreamError,
    UnexpectedFile,
)
from kingbus_node.source.extra_dump import OpenDump
from kingbus_node.source.framing import Buffers, Framer
from kingbus_node.source.gtid_gaps import describe_purged
from kingbus_node.source.gtid_reuse import refuse_reused_gtid
from kingbus_node.source.link import DumpSocket
from kingbus_node.source.live import Lender, LiveIngest
from kingbus_node.source.metadata import KEY_SEMI_SYNC, source_identity, source_metadata, unlogged_after_switch
from kingbus_node.source.proposal_queue import ProposalQueue, Proposer
from kingbus_node.source.refusals import classify
from kingbus_node.source.resume import Plan, make_plan
from kingbus_node.source.scalar import SCALAR_BYTES
from kingbus_node.source.settings import Switch
from kingbus_node.source.variables import list_globals, read_variables
from kingbus_node.store.entry import Entry, Json, Kind, Meta
from kingbus_node.store.errors import CorruptLogError
from kingbus_node.store.readable import ReadableLog
from kingbus_node.store.source_variables import SourceVariables, stored_variables
from kingbus_node.store.state import (
    KEY_ACCEPTED_PURGED,
    KEY_DISCARDED,
    KEY_FLAVOR,
    KEY_PURGED,
    KEY_RESET,
    KEY_SETTINGS,
    KEY_SOURCE,
    KEY_UNLOGGED,
    KEY_VARIABLES,
    LogState,
    accepted_purged,
)
from kingbus_node.util.addresses import Address
from kingbus_node.util.backoff import Backoff
from kingbus_node.util.wakeup import Wakeup
from kingbus_node.wire.errors import ErrorCode

logger = logging.getLogger(__name__)

BULK: Final = 256 << 10
"""Receiving this many bytes at once shows that the source has a backlog."""
LINGER: Final = 0.001
MAX_COLLECT_TIME: Final = 0.05
"""The maximum seconds that one read keeps collecting data from a source with a backlog."""
HEARTBEAT: Final = 2.0
"""Seconds of silence after which the source is asked to send a heartbeat."""
MISSED_HEARTBEATS: Final = 4
_WRONG_PASSWORD: Final = (
    ". Check the password in this node's source.password_file. If another node has the correct one, run "
    "`kingbus leader transfer`"
)
_LAG_GRACE: Final = 5.0
"""Seconds after the start of a dump before a nonzero lag is reported."""
_ASYNC_AFTER: Final = 10.0
"""Seconds of transactions without an acknowledgement request, after which the source counts as asynchronous."""
FIRST_EVENT_TIMEOUT: Final = 30.0
"""Seconds that the source may take to find the first binlog file."""
TRICKLE: Final = 1024
"""Bytes of an incomplete packet that count as activity. A large packet may be slow, but must make progress."""
SEARCH_TIMEOUT: Final = 120.0
"""Seconds of silence allowed while MariaDB skips to the start position, as it sends no heartbeats then."""


_TRIES: Final = 8
_FREE_SPACE_INTERVAL: Final = 1.0  # seconds between checks for free space
_MAX_RETRY_DELAY: Final = 3600.0
"""The maximum retry delay in seconds. Each retry of a large transaction that is corrupt near its end writes its first
part to disk again, so after `_TRIES` such attempts in a row the delay doubles each time.
"""
STRIDE: Final = 1_000_000
"""Each MariaDB connection uses the configured server_id plus a random multiple of this number."""
_STRIDES: Final = 4_000
_IDS: Final = 1 << 32
"""The number of possible server_ids: see `SourceReader._replica_identity`. With id 0, a dump stops at the binlog's end.
"""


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
    error: str | None = None  # the last error of each endpoint; None while connected
    missing: str | None = None  # the GTIDs that caused a refusal
    version: str | None = None
    identity: str | None = None
    tls: str | None = None
    compression: str | None = None
    semi_sync: bool = False
    warnings: tuple[str, ...] = ()
    login_warnings: tuple[str, ...] = ()  # see `SourceInfo`
    file: str | None = None  # with `position`: the end of the received events, under the source's file name
    position: int | None = None
    # The newest event's age while catching up, and 0 once caught up. While disconnected, the seconds since the last
    # contact. None if unknown.
    lag_seconds: float | None = None
    clock: float | None = None  # the source's current time; None until it has been queried
    events: int = 0
    bytes: int = 0
    transactions: int = 0
    reconnects: int = 0
    acks: int = 0
    source_waits: bool = True
    """Whether the source requests acknowledgements. False once transactions have come without any for a while."""
    commit_wait_seconds: float | None = None


@dataclass(frozen=True, slots=True)
class _Health:
    """The fields of `SourceStatus` that change together, in one object so that other threads see them atomically."""

    state: SourceState
    error: str | None = None
    missing: str | None = None


@dataclass(frozen=True, slots=True)
class _Failure:
    """An endpoint's last error since the last successful connection to any endpoint."""

    state: SourceState
    text: str
    missing: str | None


class SourceReader:
    """A thread that replicates from the source in `settings` by proposing log entries to `consensus`."""

    def __init__(
        self,
        settings: SourceSettings,
        log: ReadableLog,
        consensus: Proposer,
        replica: ReplicaIdentity,
        *,
        heartbeat: float = HEARTBEAT,
        entry_bytes: int = TARGET,
        on_end: Callable[[], None] = lambda: None,
        switch: Switch | None = None,
        lend: Lender | None = None,
        on_ack: Callable[[float], None] = lambda _seconds: None,
        on_connect: Callable[[], None] = lambda: None,
    ) -> None:
        """Create the reader. Nothing runs before `start`.

        log: the log that `consensus` writes.
        entry_bytes: the target size of entries.
        switch: the source switch that `settings` come from, if the log has other settings.
        lend: hands the connection to the Raft loop once caught up (`live`). Without it, this thread does all reading.
        on_ack: called after each acknowledgement with the seconds since the source's commit.
        on_connect: called in the thread whenever a dump starts.
        on_end: called in the thread when it ends, after `stop` or when nothing more can be proposed.

        The owner must pass only commits of this reader's own leader term to `committed`. Another leader may have
        written a different entry at the same index, which must not be acknowledged.
        """
        self._settings = settings
        self._log = log
        self._consensus = consensus
        self._replica = replica
        self._heartbeat = heartbeat
        self._entry_bytes = entry_bytes
        self._on_end = on_end
        self._switch = switch
        self._lend = lend
        self._on_ack = on_ack
        self._on_connect = on_connect
        self._returned = threading.Event()  # ends the sleep of this thread while the Raft loop has the connection
        self._lock = threading.Lock()
        self._thread: threading.Thread | None = None
        self._stopping = threading.Event()
        self._stop_signal = Wakeup()
        self._wakeup = Wakeup()
        self._socket: socket.socket | None = None
        # For `status`; written by the thread.
        self._counters = IngestCounters()
        self._health = _Health(SourceState.STOPPED)
        self._endpoint = settings.endpoints[0]
        self._info: SourceInfo | None = None
        self.clock_offset = 0.0
        """See `checks.clock_offset_of`. Measured at login, and updated by later queries."""
        self._batcher: Batcher | None = None
        self._connections = 0
        self._last_contact: float | None = None
        self._drained = False
        self._last_event_at = 0.0
        self._earlier_transactions = 0  # transactions received on earlier connections
        self._earlier_ack_requests = 0  # acknowledgements that were requested on former connections
        self._started_at = 0.0
        self._async_since: float | None = None
        self._last_commit_at = 0.0
        self._counted = IngestCounters()  # the counters as `_record_progress` last saw them
        # Used only by the thread.
        self._failures: dict[Address, _Failure] = {}
        self._purged_file: tuple[str, int] | None = None
        self._rechecked = ""
        self._corrupt = False  # the last connection ended on corrupt data
        self._wasted_attempts = 0  # consecutive failed attempts that left part of a large transaction in the log
        self._skip_variables = False
        self._commit_index = 0
        self._buffers = Buffers()

    # From other threads

    def start(self) -> None:
        """Start the thread, unless it is already running."""
        with self._lock:
            if self._thread is not None and self._thread.is_alive():
                return
            self._stopping.clear()
            self._stop_signal.clear()
            self._health = replace(self._health, state=SourceState.CONNECTING)
            thread = threading.Thread(target=self._run, name="source-reader", daemon=True)
            thread.start()
            self._thread = thread

    def stop(self, timeout: float = 30.0) -> bool:
        """Propose the complete transactions received, and end the thread. Return False if it outlasts `timeout`."""
        with self._lock:
            thread = self._thread
            self._stopping.set()
            self._stop_signal.set()
            self._wakeup.set()
            self._returned.set()
            self._shut_down_socket()
        if thread is None:
            return True
        thread.join(timeout)
        return not thread.is_alive()

    def reconnect(self) -> None:
        """End the current connection. The next one checks again that the source continues the log."""
        with self._lock:
            self._shut_down_socket()

    def _shut_down_socket(self) -> None:
        if self._socket is not None:
            with contextlib.suppress(OSError):
                self._socket.shutdown(socket.SHUT_RDWR)

    def committed(self, index: int) -> None:
        """Report that entries up to `index` are committed and may be acknowledged. Fast and thread-safe."""
        self._commit_index = index
        self._wakeup.set()

    @property
    def connections(self) -> int:
        return self._connections

    @property
    def position(self) -> tuple[str, int]:
        return ("", 0) if self._batcher is None else self._batcher.position

    @property
    def skipped_to(self) -> tuple[str, int]:
        return ("", 0) if self._batcher is None else self._batcher.skipped_to

    def status(self) -> SourceStatus:
        """Return the current status. Thread-safe."""
        health, info, batcher, counters = self._health, self._info, self._batcher, self._counters
        file, position = batcher.position if batcher is not None else (None, None)
        connected = health.state is SourceState.CONNECTED
        return SourceStatus(
            state=health.state,
            error=health.error,
            missing=health.missing,
            endpoint=self._endpoint,
            version=None if info is None else info.version,
            identity=None if info is None else info.identity,
            tls=info.tls if info is not None and connected else None,
            compression=info.compression if info is not None and connected else None,
            semi_sync=info is not None and connected and self._uses_semi_sync(info),
            source_waits=self._async_since is None or self._last_commit_at - self._async_since < _ASYNC_AFTER,
            warnings=() if info is None else info.warnings,
            login_warnings=() if info is None else info.login_warnings,
            file=file or None,
            position=position if file else None,
            lag_seconds=self._lag(connected),
            clock=None if info is None else time.monotonic() + self.clock_offset,
            events=counters.events,
            bytes=counters.bytes,
            transactions=counters.transactions,
            reconnects=max(0, self._connections - 1),
            acks=counters.acks,
        )

    def _uses_semi_sync(self, info: SourceInfo) -> bool:
        """Return whether the source has had semi-sync enabled at some time during this connection."""
        return info.semi_sync and (
            not info.semi_sync_dormant or self._counters.ack_requests > self._earlier_ack_requests
        )

    def _lag(self, connected: bool) -> float | None:
        info, last_contact = self._info, self._last_contact
        if info is None or last_contact is None:
            return None
        if not connected:
            return time.monotonic() - last_contact
        if self._batcher is None or not self._batcher.positioned:
            return None  # the source is still searching for the start position, and the backlog may be hours
        if not self._counters.timestamp:
            return 0.0
        now = time.monotonic()
        # On a slow link the socket may be empty although hours of backlog remain. So an event that was old on arrival
        # counts as the last one only after a period of silence.
        if self._drained and (self._is_fresh() or now - self._last_event_at > self._heartbeat):
            return 0.0
        if self._counters.transactions == self._earlier_transactions or now - self._started_at < _LAG_GRACE:
            return None  # the first events may be old even though there is no backlog
        return max(0.0, now + self.clock_offset - self._counters.timestamp)

    def _is_fresh(self) -> bool:
        """Return whether the newest event arrived within a heartbeat period of being written."""
        return self._last_event_at + self.clock_offset - self._counters.timestamp <= self._heartbeat

    # The thread

    def _run(self) -> None:
        backoff = Backoff(self._settings.retry.initial, self._settings.retry.max)
        index = 0 if self._switch is None else self._settings.endpoints.index(self._switch.endpoint)
        error: str | None = None
        try:
            while not self._stopping.is_set():
                self._endpoint = self._settings.endpoints[index]
                if not self._has_free_space():
                    self._stop_signal.wait(_FREE_SPACE_INTERVAL)
                    continue
                started, connections, transactions = time.monotonic(), self._connections, self._counters.transactions
                retry = self._attempt()
                if retry or self._stopping.is_set():
                    continue
                index = (index + 1) % len(self._settings.endpoints)
                if self._connections > connections:
                    lasted = time.monotonic() - started > self._settings.retry.max
                    if lasted or self._counters.transactions > transactions:
                        index = 0
                        backoff.reset()
                if self._counters.transactions > transactions:
                    self._wasted_attempts = 0
                if index == 0:
                    self._stop_signal.wait(
                        min(backoff.next() * (1 << max(0, self._wasted_attempts - _TRIES)), _MAX_RETRY_DELAY)
                    )
        except NotLeaderError:
            logger.info("replication from the source stopped: this node is no longer the leader")
        except ConsensusError as failure:
            logger.info("replication from the source stopped: %s", failure)
            error = str(failure)
        finally:
            self._health = replace(self._health, state=SourceState.STOPPED, error=error)
            self._on_end()

    def _has_free_space(self) -> bool:
        try:
            self._consensus.check_free_space()
        except NoSpaceError as error:
            self._fail(SourceState.CONNECTING, error, None)
            return False
        return True

    def _attempt(self) -> bool:
        """Run one connection until it ends. Return True to retry at once. `ConsensusError` ends the thread."""
        try:
            self._session(self._endpoint)
        except Stopped:
            pass
        except PositionGone as error:
            logger.info("%s; resuming by GTID", error)
            state = self._log.state
            self._purged_file = (self._info.identity, state.file_id) if self._info is not None else None
            return True
        except UnexpectedFile as error:
            logger.info("%s; reconnecting to compare it with the log", error)
            self._rechecked = error.file
            return True
        except Diverged as error:
            self._fail(SourceState.REFUSED, error if error.missing else self._with_advice(error), error.missing)
        except Refused as error:
            hint = _WRONG_PASSWORD if isinstance(error, LoginRefused) and error.code == ErrorCode.ACCESS_DENIED else ""
            self._fail(SourceState.REFUSED, Refused(f"{error}{hint}"), error.missing)
        except SourceError as error:
            self._corrupt = isinstance(error, StreamError)
            self._fail(SourceState.CONNECTING, error, None)
        except CorruptLogError as error:  # another node may have an intact copy
            self._fail(SourceState.CONNECTING, error, None)
        except NoSpaceError:
            return True  # retry as soon as there is free space
        except ConsensusError:
            raise
        except Exception as error:
            logger.exception("unexpected error while replicating from the source")
            self._fail(SourceState.REFUSED, error, None)
        finally:
            with self._lock:
                if self._socket is not None:
                    self._socket.close()
                    self._socket = None
        return False

    def _with_advice(self, error: Diverged) -> Diverged:
        """Add advice to an error about binlog files and positions that differ from the log's.
        The GTIDs may still match, but only an administrator can tell whether they denote the same transactions.
        """
        return Diverged(
            f"{error} (If this is the correct server and it has lost no data, run "
            f"`kingbus source switch {self._endpoint}` to resume by GTID.)"
        )

    def _fail(self, state: SourceState, error: Exception, missing: str | None) -> None:
        if self._stopping.is_set():
            return
        failure = _Failure(state, str(error) or type(error).__name__, missing)
        if failure != self._failures.get(self._endpoint):
            level = logging.WARNING if state is SourceState.CONNECTING else logging.ERROR
            logger.log(level, "source %s: %s", self._endpoint, failure.text)
        self._failures[self._endpoint] = failure
        known = [(item, self._failures[item]) for item in self._settings.endpoints if item in self._failures]
        refused = [item for _, item in known if item.state is SourceState.REFUSED]
        self._health = _Health(
            SourceState.REFUSED if refused else state,
            "; ".join(f"{item}: {failed.text}" if len(known) > 1 else failed.text for item, failed in known),
            next((item.missing for item in refused if item.missing), None),
        )

    def _session(self, endpoint: Address) -> None:
        """Connect, check the source and run a dump. Always ends by raising an exception."""
        self._commit_pending()
        connection = SourceConnection.open(endpoint, self._settings, self._stop_signal, self._track_socket)
        link: DumpSocket | None = None
        try:
            replica = self._replica_identity(flavor_of(connection.server_version)[0])
            known = self._log.state.flavor
            info = check_and_register(connection, self._settings, replica, self._heartbeat, known)
            same = source_identity(self._log.state) == info.identity and self._pending_switch() is None
            open_dump = self._extra_dumps(self._replica_identity(info.flavor))
            if not same:
                info = with_purged(connection, info, open_dump, self._stopping)
            plan = self._plan(connection, info, replica.server_id)
            if same and plan.position is None:  # the source has purged a file; a refusal must name the missing GTIDs
                info = with_purged(connection, info, open_dump, self._stopping)
            self._check_gtid_reuse(info, plan)
            variables = self._new_variables(connection, info, same=same)
            if plan.connect_state is not None:
                set_connect_state(connection, plan.connect_state)
            link = connection.start_dump(plan.command, self._wakeup)
            self._dump(link, info, plan, variables)
        finally:
            if link is not None:
                link.close()
            connection.close()

    def _new_variables(self, connection: SourceConnection, info: SourceInfo, *, same: bool) -> SourceVariables | None:
        """Read the variables of a new or changed source, so that the log has them before that source's first event."""
        state = self._log.state
        if same and state.metadata.get(KEY_SOURCE) == source_metadata(info, state):
            return None
        # Replication must not depend on them: if reading them breaks this connection, the next one does without.
        self._skip_variables = not self._skip_variables
        if not self._skip_variables:
            return None
        variables = None
        try:
            variables = read_variables(connection, list_globals(connection))
        except (QueryError, Refused) as error:
            logger.warning("source %s: cannot read its variables: %s", self._endpoint, error)
        self._skip_variables = False
        return variables

    def _replica_identity(self, flavor: Flavor) -> ReplicaIdentity:
        """Return the replica identity to present to the source.
        MariaDB first ends any dump with the same server_id, and blocks logins until it has ended. A hung leader or a
        half-open connection could block them for a long time, so each MariaDB connection uses a new server_id.
        """
        if flavor is Flavor.MYSQL:
            return self._replica
        server_id = self._replica.server_id + STRIDE * random.randrange(1, _STRIDES)
        return replace(self._replica, server_id=server_id % _IDS or STRIDE)

    def _track_socket(self, sock: socket.socket) -> None:
        with self._lock:
            if self._socket is not None:
                self._socket.close()
            self._socket = sock.dup()
            if self._stopping.is_set():
                raise Stopped("stopped while connecting")

    def _commit_pending(self) -> None:
        """Wait for all proposals to commit and cancel any open transaction, so that the end of the log is known."""
        self._wait_committed(self._consensus.last_index)
        if self._log.state.open_index is not None:
            self._wait_committed(self._consensus.propose([Entry(Kind.CANCEL)]))
            self._wasted_attempts = min(self._wasted_attempts + self._corrupt, _TRIES + 16)

    def _wait_committed(self, index: int) -> None:
        while not self._consensus.wait_committed(index, time.monotonic() + 0.5):
            if self._stopping.is_set():
                raise Stopped("stopped while waiting for the log")

    def _plan(self, connection: SourceConnection, info: SourceInfo, server_id: int) -> Plan:
        if self._info is None or info.warnings != self._info.warnings:  # log them once, not on every connection
            for warning in info.warnings:
                logger.warning("%s", warning)
        self._info, self.clock_offset = info, info.clock_offset
        return make_plan(
            self._log,
            info,
            server_id,
            self._settings.start,
            file_is_gone=self._purged_file == (info.identity, self._log.state.file_id),
            gtid_position=partial(gtid_position, connection),
            switch=self._pending_switch(),
        )

    def _check_gtid_reuse(self, info: SourceInfo, plan: Plan) -> None:
        """Before a dump by GTID alone, refuse a source that has reused the log's GTIDs for other transactions."""
        switch = self._pending_switch()
        if plan.last_file is not None and plan.position is None and not (switch is not None and switch.forced):
            replica = self._replica_identity(info.flavor)
            open_dump = self._extra_dumps(replica)
            refuse_reused_gtid(self._log, plan.last_file.format, info, replica.server_id, open_dump, self._stopping)

    def _extra_dumps(self, replica: ReplicaIdentity) -> OpenDump:
        wakeups, flavor = (self._stop_signal, self._wakeup), self._log.state.flavor
        return partial(open_extra_dump, self._endpoint, self._settings, replica, self._heartbeat, flavor, wakeups)

    def _pending_switch(self) -> Switch | None:
        """Return this reader's source switch, unless the log already records it."""
        return None if self._switch is None or self._switch.is_committed(self._log.state.metadata) else self._switch

    # The dump

    def _dump(self, link: DumpSocket, info: SourceInfo, plan: Plan, variables: SourceVariables | None = None) -> None:
        state = self._log.state
        framer = Framer(semi_sync=info.semi_sync, buffers=self._buffers)
        repeated = (
            plan.last_file.overlap.chunks(self._log)
            if plan.last_file is not None and plan.position is not None
            else None
        )
        file_id, served = (0, None) if state.file is None else (state.file.id, state.file.name)
        batcher = Batcher(
            framer,
            info,
            plan,
            repeated,
            file_id=file_id,
            served=served,
            counters=self._counters,
            target=self._entry_bytes,
            rechecked=self._rechecked,
        )
        changes = _metadata_changes(state, info, plan, self._pending_switch())
        if variables is not None and (KEY_SOURCE in changes or variables != stored_variables(state.metadata)):
            changes[KEY_VARIABLES] = variables.to_metadata(info.identity)
        self._batcher = batcher
        self._earlier_transactions, self._started_at = self._counters.transactions, time.monotonic()
        self._earlier_ack_requests = self._counters.ack_requests
        acks = Acknowledger(link, self._counters, self._on_ack)
        with ProposalQueue(self._consensus, acks.proposed, self._wakeup.set) as queue:
            try:
                self._receive(link, framer, batcher, queue, acks, changes, searching=plan.connect_state is not None)
            except DumpError as end:
                self._propose(batcher, queue, changes, everything=True)
                queue.drain()
                by_position = _is_start_unconfirmed(plan, batcher)
                raise classify(end, by_position=by_position, purged=_describe_purged_gap(state, info, plan)) from end
            except StreamError as error:
                if plan.last_file is None or not _is_start_unconfirmed(plan, batcher):
                    raise
                raise Diverged(
                    f"the log has an event at position {plan.position} of {plan.last_file.file.source_name}, but the "
                    "source does not: its file is different or corrupt. Was the source reset, or restored from a "
                    f"backup? ({error})"
                ) from error
            except (Disconnected, Stopped):
                # Keep the complete transactions received so far: the source may never return.
                self._propose(batcher, queue, changes, everything=True)
                queue.drain()
                raise

    def _receive(
        self,
        link: DumpSocket,
        framer: Framer,
        batcher: Batcher,
        queue: ProposalQueue,
        acks: Acknowledger,
        changes: dict[str, Json],
        *,
        searching: bool,
    ) -> None:
        """Receive events until an exception ends the dump. `searching`: the source skips without heartbeats."""
        self._last_contact = time.monotonic()
        timeout = SEARCH_TIMEOUT if searching else FIRST_EVENT_TIMEOUT
        trickled, lend = 0, self._lend

        def is_committed() -> bool:
            return queue.empty and self._consensus.commit_index >= acks.last_proposed

        while True:
            if self._stopping.is_set():
                raise Stopped("stopped")
            count = self._read(link, framer)
            if count:
                frame = framer.frame()
                trickled += count
                if len(frame.packets) or trickled >= TRICKLE:
                    self._last_contact = time.monotonic()
                    trickled = 0
                batcher.feed(frame)
                self._record_progress()
                if batcher.position[0]:
                    self._mark_connected(batcher)
                if batcher.positioned or (batcher.position[0] and not searching):
                    timeout = self._heartbeat * MISSED_HEARTBEATS
            self._drained = count == 0
            queue.check()
            self._propose(batcher, queue, changes, everything=is_committed())
            if is_committed() and not changes:
                batcher.acknowledge_skip()
            self._acknowledge(link, batcher, acks)
            framer.check_end()
            caught_up = count < SCALAR_BYTES and not changes
            if lend is not None and caught_up and queue.empty and batcher.is_idle and self._silence() < timeout:
                if not self._go_live(lend, link, framer, batcher, queue, acks, timeout):
                    lend = None
                self._propose(batcher, queue, changes, everything=is_committed())
                self._acknowledge(link, batcher, acks)
                continue
            if count and not trickled:
                continue
            silence = self._silence()
            if silence >= timeout:
                raise Disconnected(
                    f"no data from the source for {silence:.0f} s, although heartbeats were requested every "
                    f"{self._heartbeat:g} s: the source is hung or the network is down"
                )
            if not count:
                link.wait(timeout - silence)

    def _silence(self) -> float:
        return time.monotonic() - (self._last_contact or 0.0)

    def _record_progress(self) -> None:
        """Update what the status says about lag and semi-sync, after the batcher has taken events."""
        counters, counted = self._counters, self._counted
        if counters.transactions != counted.transactions:  # only the end of a transaction is ever acknowledged
            self._last_commit_at = self._last_event_at = self._last_contact = time.monotonic()
            if counters.ack_requests > counted.ack_requests:
                self._async_since = None
            elif self._async_since is None and self._is_fresh():  # a source never asks for old transactions
                self._async_since = self._last_event_at
        elif counters.timestamp != counted.timestamp:
            self._last_event_at = time.monotonic()
        counted.transactions, counted.timestamp, counted.ack_requests = (
            counters.transactions,
            counters.timestamp,
            counters.ack_requests,
        )

    def _go_live(
        self,
        lend: Lender,
        link: DumpSocket,
        framer: Framer,
        batcher: Batcher,
        queue: ProposalQueue,
        acks: Acknowledger,
        timeout: float,
    ) -> bool:
        """Lend the connection to the Raft loop until the loop returns it or no data comes for `timeout` seconds.

        Afterwards the batcher has been fed all received bytes. Returns False if the loop dropped the connection of its
        own accord, as it does when this node has lost the leadership.
        """
        returned = self._returned
        returned.clear()
        live = LiveIngest(link, batcher, acks, self._record_progress, returned)
        self._drained = True
        with lend(live):
            while not self._stopping.is_set() and (left := timeout - self._silence()) > 0 and not returned.wait(left):
                pass
            rejected = returned.is_set() and not live.handed_back
        if live.unproposed is not None:
            queue.put(live.unproposed)
        framer.append(live.unparsed)
        frame = framer.frame()
        if len(frame.packets) or framer.waiting >= TRICKLE:
            self._last_contact = time.monotonic()
        batcher.feed(frame)
        self._record_progress()
        framer.check_end()
        if live.error is not None:
            raise live.error
        link.drain()
        return not rejected

    @staticmethod
    def _read(link: DumpSocket, framer: Framer) -> int:
        """Receive the available data, up to about `Framer.read_size`, and return the byte count. During catch-up small
        reads would be too costly, so bulk data is collected until none has come for `LINGER` seconds, and for at most
        `MAX_COLLECT_TIME` in total, because an endless trickle may follow a burst.
        """
        total = 0
        read_size = framer.read_size
        deadline: float | None = None
        while total < read_size:
            try:
                count = link.receive_into(framer.free_space())
            except Disconnected:
                if total:  # deliver the received data first; the next call raises again
                    break
                raise
            if not count:
                if total < BULK:
                    break
                now = time.monotonic()
                deadline = now + MAX_COLLECT_TIME if deadline is None else deadline
                if now >= deadline or not link.has_data(LINGER):
                    break
                continue
            framer.received(count)
            total += count
        return total

    def _mark_connected(self, batcher: Batcher) -> None:
        if self._health.state is SourceState.CONNECTED:
            return
        self._connections += 1
        self._failures.clear()
        self._health = _Health(SourceState.CONNECTED)
        self._on_connect()
        info = self._info
        if info is not None:
            logger.info(
                "source %s: connected to %s %s (%s), %s, %s, semi-sync %s, reading %s from %d",
                self._endpoint,
                info.flavor,
                info.version,
                info.identity,
                info.tls or "no TLS",
                info.compression or UNCOMPRESSED,
                "on" if self._uses_semi_sync(info) else "off",
                *batcher.position,
            )

    def _propose(self, batcher: Batcher, queue: ProposalQueue, changes: dict[str, Json], *, everything: bool) -> None:
        """Propose the finished entries, preceded by the metadata `changes`, which are then cleared."""
        base = batcher.take_base()
        if base is not None:
            changes[KEY_PURGED] = base.to_json()
        if not batcher.ready and not (everything and batcher.waiting):
            return
        batch = batcher.collect(everything=everything)
        if not batch.entries:
            return
        if changes:
            first = Entry(Kind.STATE, meta=Meta(json=dict(changes)))
            batch = replace(batch, entries=[first, *batch.entries])
            changes.clear()
        queue.put(batch)

    def _acknowledge(self, link: DumpSocket, batcher: Batcher, acks: Acknowledger) -> None:
        """Acknowledge events that are now committed, or that the log already had."""
        repeated = batcher.take_pending_ack()
        if not acks.committed(self._commit_index) and repeated is not None:
            acks.send(repeated)
        link.drain()


def _is_start_unconfirmed(plan: Plan, batcher: Batcher) -> bool:
    """Return whether a dump by position has yet to deliver an event that confirms its start position."""
    return plan.position is not None and not batcher.positioned and batcher.position[1] <= plan.position


def _describe_purged_gap(state: LogState, info: SourceInfo, plan: Plan) -> str:
    log_gtids = state.executed if state.file is not None else plan.base
    if not isinstance(info.purged, MariadbState):
        return ""
    return describe_purged(log_gtids if isinstance(log_gtids, MariadbState) else MariadbState(), info.purged)


def _metadata_changes(state: LogState, info: SourceInfo, plan: Plan, switch: Switch | None) -> dict[str, Json]:
    """Return the changes to the cluster metadata that describe this source."""
    changes: dict[str, Json] = {}
    if state.flavor is None:
        changes[KEY_FLAVOR] = info.flavor.value
    if switch is not None:
        changes[KEY_SETTINGS] = dict(switch.settings)
    if info.semi_sync and not info.semi_sync_dormant and state.metadata.get(KEY_SEMI_SYNC) is not True:
        changes[KEY_SEMI_SYNC] = True
    reset_log = switch is not None and switch.reset_log
    stored = source_metadata(info, state, switched=switch is not None, reset_log=reset_log)
    if state.metadata.get(KEY_SOURCE) != stored:
        changes[KEY_SOURCE] = dict(stored)
        unlogged = state.metadata.get(KEY_UNLOGGED)
        if isinstance(unlogged, str) and source_identity(state) != info.identity:
            changes[KEY_UNLOGGED] = None  # they belonged to the previous source
        elif isinstance(unlogged, dict) and (left := unlogged_after_switch(unlogged, info)) != unlogged:
            changes[KEY_UNLOGGED] = dict(left) or None
    if switch is not None and (switch.reset_log or KEY_DISCARDED in state.metadata):
        changes[KEY_DISCARDED] = _discarded_gtids(state, info, switch)
    if reset_log:
        logger.warning("resetting the log, as requested with --reset-log: all its transactions are discarded")
        changes |= {KEY_RESET: state.file_id + 1, KEY_ACCEPTED_PURGED: None, KEY_UNLOGGED: None}
    if plan.base is not None and not plan.base_in_file:
        changes[KEY_PURGED] = plan.base.to_json()
        if plan.last_file is not None:
            logger.warning("marking %s as executed and purged, as requested with --accept-purged", plan.base)
            changes[KEY_ACCEPTED_PURGED] = _with_gap(state, plan.base)
    return changes


def _discarded_gtids(state: LogState, info: SourceInfo, switch: Switch) -> str | None:
    """Return the GTIDs that log resets discarded and the source lacks. None for MariaDB, which needs no such record."""
    if not isinstance(state.executed, GtidSet) or not isinstance(info.executed, GtidSet):
        return None
    before = GtidSet.parse(str(state.metadata.get(KEY_DISCARDED) or ""))
    return str((before | state.executed if switch.reset_log else before) - info.executed)


def _with_gap(state: LogState, base: ExecutedSet) -> dict[str, Json]:
    """Return the GTID gaps accepted with --accept-purged, by file id, with `base` as the gap before the next file."""
    gaps = accepted_purged(base.flavor, state.metadata)
    gap = gaps.setdefault(state.file_id + 1, executed_set(base.flavor))  # a switch may end before its first file
    gap.apply_delta(base.encode())
    return {str(file): gtids.to_json() for file, gtids in gaps.items()}
