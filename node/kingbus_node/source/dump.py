"""One dump: passes its events through framing and batching to the log, and acknowledges what is committed.

Batching adapts to the load. A full entry is proposed at once. A smaller one is proposed when the log is idle, so events
that arrive while the log is busy form the next batch. Once the dump has caught up, the Raft loop does this work instead
of the reader's thread: see `live`.
"""

import threading
import time
from collections.abc import Callable, Container
from dataclasses import dataclass, field
from typing import Final, NamedTuple, NoReturn

from kingbus_node.binlog.mariadb import MariadbState
from kingbus_node.dbserver.client.connection import Interrupter
from kingbus_node.dbserver.client.framing import Buffers, Framer
from kingbus_node.dbserver.client.link import DumpSocket
from kingbus_node.dbserver.comparison.base import LogGtids
from kingbus_node.dbserver.comparison.compare import compare
from kingbus_node.dbserver.errors import Disconnected, DumpError, Stopped, StreamError
from kingbus_node.dbserver.facts.gtids import ServerGtids
from kingbus_node.source.acknowledger import Acknowledger
from kingbus_node.source.anonymous import AnonymousMarker
from kingbus_node.source.batch import Batcher
from kingbus_node.source.checks import (
    SourceInfo,
)
from kingbus_node.source.errors import Diverged
from kingbus_node.source.live import Lender, LiveIngest
from kingbus_node.source.proposal_queue import ProposalQueue, Proposer
from kingbus_node.source.refusals import classify
from kingbus_node.source.resume import DumpPlan
from kingbus_node.source.scalar import SCALAR_BYTES
from kingbus_node.source.statement_marker import StatementMarker
from kingbus_node.source.status import StatusTracker
from kingbus_node.store.entry import Entry, Json, Kind, Meta
from kingbus_node.store.log import Log
from kingbus_node.store.metadata import Metadata
from kingbus_node.store.state import (
    KEY_PURGED,
    LogState,
)
from kingbus_node.util.wakeup import Wakeup

BULK: Final = 256 << 10
"""Receiving this many bytes at once shows that the source has a backlog."""
LINGER: Final = 0.001
MAX_COLLECT_TIME: Final = 0.05
"""The maximum seconds that one read keeps collecting data from a source with a backlog."""
MISSED_HEARTBEATS: Final = 4
FIRST_EVENT_TIMEOUT: Final = 30.0
"""Seconds that the source may take to find the first binlog file."""
TRICKLE: Final = 1024
"""Bytes of an incomplete packet that count as activity. A large packet may be slow, but must make progress."""
SEARCH_TIMEOUT: Final = 120.0
"""Seconds of silence allowed while MariaDB skips to the start position, as it sends no heartbeats then."""


@dataclass(slots=True)
class DumpContext:
    """The things that all dumps of one reader share. For the options, see `SourceReader`."""

    log: Log
    consensus: Proposer
    status: StatusTracker
    heartbeat: float
    entry_bytes: int
    lend: Lender | None
    on_ack: Callable[[float], None]
    has_encrypted_volume: Callable[[], bool] = lambda: False
    buffers: Buffers = field(default_factory=Buffers)
    # Set by other threads.
    interrupter: Interrupter = field(default_factory=Interrupter)
    commit_index: int = 0
    wakeup: Wakeup = field(default_factory=Wakeup)  # after each commit, and each proposal by the queue's thread
    returned: threading.Event = field(default_factory=threading.Event)  # to take the connection from the Raft loop


class OpenedDump(NamedTuple):
    """A dump that has been requested. `changes`: the cluster metadata to propose before its first events."""

    link: DumpSocket
    info: SourceInfo
    plan: DumpPlan
    changes: dict[str, Json]


class IngestDump:
    """Reads one dump into the log, in the reader's thread."""

    def __init__(self, context: DumpContext, opened: OpenedDump, rechecked: Container[str] = ()) -> None:
        """`rechecked`: as for `Batcher`."""
        self._context = context
        self._status = status = context.status
        self._link, self._info, self._plan, self._changes = opened
        self._may_be_anonymous = self._info.dialect.has_gtid_mode
        self._framer = Framer(semi_sync=self._info.semi_sync, buffers=context.buffers)
        self._batcher = Batcher(
            self._framer, self._info, self._plan, context.log, status.counters, context.entry_bytes, rechecked
        )
        state = context.log.state
        metadata = state.metadata | self._changes
        self._marker = AnonymousMarker(is_anonymous=metadata.gtids_after_anonymous == "")
        if isinstance(source_gtids := self._info.gtids.executed, MariadbState):
            continues_log = isinstance(state.executed, MariadbState) and Metadata.reset_file.name not in self._changes
            log_gtids = MariadbState.expect(state.executed if continues_log else None)
            self._batcher.statement_marker = StatementMarker(metadata.rows_only, log_gtids, source_gtids)
        self._batcher.expect_anonymous(self._marker.is_anonymous)
        self._acks = Acknowledger(self._link, status.counters, context.on_ack)
        self._queue = ProposalQueue(context.consensus, self._acks.proposed, context.wakeup.set)
        self._lend = context.lend
        self._timeout = FIRST_EVENT_TIMEOUT if self._plan.connect_state is None else SEARCH_TIMEOUT
        self._trickled = 0  # bytes received since the last contact

    def run(self) -> NoReturn:
        """Receive events until an exception ends the dump. No proposal is in progress afterwards."""
        plan = self._plan
        state = self._context.log.state
        self._status.record_dump(self._batcher)
        try:
            self._receive()
        except StreamError as error:
            if plan.last_file is None or not self._is_start_unconfirmed():
                raise
            raise Diverged(
                f"the log has an event at position {plan.position} of {plan.last_file.file.source_name}, but the "
                "source does not: its file is different or corrupt. Was the source reset, or restored from a "
                f"backup? ({error})"
            ) from error
        except (DumpError, Disconnected, Stopped) as end:
            self._propose(everything=True)  # keep the complete transactions: the source may never return
            self._queue.drain()
            if not isinstance(end, DumpError):
                raise
            purged = _describe_purged_gap(state, self._info, plan)
            raise classify(end, by_position=self._is_start_unconfirmed(), purged=purged) from end
        finally:
            self._queue.join()

    def _is_start_unconfirmed(self) -> bool:
        """Return whether a dump by position has yet to deliver an event that confirms its start position."""
        start = self._plan.position
        return start is not None and not self._batcher.positioned and self._batcher.position[1] <= start

    def _receive(self) -> NoReturn:
        while not self._context.interrupter.stopped.is_set():
            count = receive_available(self._link, self._framer)
            if count:
                self._parse(count)
            self._status.drained = count == 0
            self._forward()
            left = self._time_left()
            caught_up = count < SCALAR_BYTES and not self._changes and self._queue.empty and self._batcher.is_idle
            if self._lend is not None and caught_up and left > 0:
                self._go_live(self._lend)
            elif left <= 0 and (self._trickled or not count):
                raise Disconnected(
                    f"no data from the source for {self._timeout - left:.0f} s, although heartbeats were requested: "
                    "the source is hung or the network is down"
                )
            elif not count:
                self._link.wait(left)
        raise Stopped("stopped")

    def _time_left(self) -> float:
        """Return for how many more seconds the source may stay silent."""
        return self._status.last_contact + self._timeout - time.monotonic()

    def _parse(self, count: int) -> None:
        """Pass the whole packets to the batcher, after the framer has received `count` more bytes."""
        batcher = self._batcher
        frame = self._framer.frame()
        self._trickled += count
        if len(frame.packets) or self._trickled >= TRICKLE:
            self._status.last_contact, self._trickled = time.monotonic(), 0
        batcher.feed(frame)
        self._status.record_progress()
        if batcher.position[0]:
            self._status.record_connected(self._info, batcher)
        if batcher.positioned or (batcher.position[0] and self._plan.connect_state is None):
            self._timeout = self._context.heartbeat * MISSED_HEARTBEATS

    def _forward(self) -> None:
        """Propose the entries that are due. Acknowledge events that are now committed, or that the log already had."""
        self._queue.check()
        self._propose(everything=self._is_committed())
        if self._is_committed() and not self._changes:
            self._batcher.acknowledge_skip()
        repeated = self._batcher.take_pending_ack()
        if not self._acks.committed(self._context.commit_index) and repeated is not None:
            self._acks.send(repeated)
        self._link.drain()
        self._framer.check_end()

    def _is_committed(self) -> bool:
        """Return whether every batch that was collected is committed."""
        return self._queue.empty and self._context.consensus.commit_index >= self._acks.last_proposed

    def _propose(self, *, everything: bool) -> None:
        """Propose the finished entries, preceded by any pending changes to the metadata."""
        base = self._batcher.take_base()
        if base is not None:
            self._changes[KEY_PURGED] = base.to_json()
        batch = self._batcher.collect(everything=everything)
        is_ready = bool(batch.entries or (self._changes and self._batcher.has_confirmed))
        marker = self._batcher.statement_marker
        # Its record may also go alone, but not ahead of the changes that name this source.
        if marker is not None and marker.is_due and (is_ready or (self._batcher.positioned and not self._changes)):
            self._changes |= marker.take_changes()
        elif not is_ready:
            return
        self._changes |= self._batcher.alteration_marker.take_changes()
        if self._may_be_anonymous:  # an entry that this adds can only delay an acknowledgement
            batch.entries = list(self._marker.mark(batch.entries))
            self._batcher.expect_anonymous(self._marker.is_anonymous)
        if self._changes:
            batch.entries = [Entry(Kind.STATE, meta=Meta(json=self._changes)), *batch.entries]
            self._changes = {}
        self._queue.put(batch)

    def _go_live(self, lend: Lender) -> None:
        """Lend the connection to the Raft loop until the loop returns it or the source stays silent for too long."""
        returned = self._context.returned
        stopped = self._context.interrupter.stopped
        returned.clear()
        live = LiveIngest(self._link, self._batcher, self._acks, self._status.record_progress, returned)
        self._status.drained = True
        with lend(live):
            while not stopped.is_set() and (left := self._time_left()) > 0 and not returned.wait(left):
                pass
            if returned.is_set() and not live.handed_back:
                self._lend = None  # the loop dropped it of its own accord, as when this node has lost the leadership
        if live.unproposed is not None:
            self._queue.put(live.unproposed)
        self._framer.append(live.unparsed)
        self._parse(len(live.unparsed))
        self._framer.check_end()
        if live.error is not None:
            raise live.error
        self._forward()


def receive_available(link: DumpSocket, framer: Framer) -> int:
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


def _describe_purged_gap(state: LogState, info: SourceInfo, plan: DumpPlan) -> str:
    log_gtids = state.executed if state.file is not None else plan.base
    # The source refuses a dump only for its purged files, whatever else is missing from its binlogs.
    gtids = ServerGtids(info.gtids.executed, purged=info.gtids.purged)
    return compare(gtids, LogGtids(log_gtids, state.unlogged)).describe_purged()
