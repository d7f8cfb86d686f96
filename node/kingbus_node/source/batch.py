"""Builds log entries from packets: whole transactions, split at binlog file boundaries.

A `Batcher` lasts for one dump. It takes the frames of a `Framer` and produces entries (`store.entry`) that have no
index or term yet.

- *An entry holds whole transactions*, about `TARGET` bytes, or one fragment of a larger transaction. An incomplete
  transaction waits in the framer's buffer.
- *Positions are checked.* Each event must start where the previous one ended (tracked in 64 bits, although events carry
  32) or, between transactions, where the source has skipped to. Anything else is an error.
- *Events that are in no binlog file are not stored*: artificial ROTATE and GTID_LIST events, and heartbeats. Events
  that the log already holds are compared with it and dropped.
- *There is no Python object per event.* Thousands of events are processed at once in numpy columns. Only events that
  change the state (the start or end of a file, a skip) are handled individually.
"""

import logging
import math
import time
from collections.abc import Container
from dataclasses import dataclass
from itertools import pairwise
from typing import Final

import numpy as np

from kingbus_node.binlog.checksum import BlockVerifier, with_checksum
from kingbus_node.binlog.constants import (
    CHECKSUM_LENGTH,
    FIRST_POSITION,
    GTID_EVENTS,
    ChecksumAlgorithm,
    EventFlag,
    EventType,
    Flavor,
    type_name,
)
from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.event import Heartbeat, Rotate, parse_gtid_list, parse_previous_gtids
from kingbus_node.binlog.executed import ExecutedSet, executed_set
from kingbus_node.binlog.format_event import FORMAT_CREATED, LOG_POS, is_same_format
from kingbus_node.binlog.groups import Groups, MysqlGroups
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.binlog.position import FilePosition
from kingbus_node.binlog.scan import COMPLETE, OFFSET_MASK, Bools, Events, Ints, format_checksum, packet_lengths
from kingbus_node.binlog.statement_changes import last_statement_change
from kingbus_node.binlog.transactions import TransactionTracker
from kingbus_node.dbserver.client.framing import Frame, Framer
from kingbus_node.dbserver.errors import StreamError
from kingbus_node.source.alteration_marker import AlterationMarker
from kingbus_node.source.checks import SourceInfo
from kingbus_node.source.entry_builder import Batch, EntryBuilder, FrameEvents, IngestCounters, PendingEntry
from kingbus_node.source.errors import Diverged, UnexpectedFile
from kingbus_node.source.gtid_reuse import duplicate_error, reappeared_error
from kingbus_node.source.names import comes_after, served_name
from kingbus_node.source.resume import DumpPlan
from kingbus_node.source.scalar import ScalarParser
from kingbus_node.source.statement_marker import StatementMarker
from kingbus_node.store.entry import MAX_NAME, WHOLE, Entry, Flag, Kind, Meta, SourceFile
from kingbus_node.store.log import Log

logger = logging.getLogger(__name__)

TARGET: Final = 1 << 20
"""The size in bytes at which an entry is closed at the next transaction boundary, or a transaction is fragmented."""

_FRAGMENTS: Final = 4
"""The maximum fragment size as a multiple of `TARGET`, unless a single packet is larger."""
_IN_EARLIER_BLOCK: Final = -1
_WRAP: Final = 1 << 32
_CLOCK_SLACK: Final = 2
"""Seconds by which two timestamps of the same moment on the source may differ."""
_CRC32: Final = ChecksumAlgorithm.CRC32
_DATA: Final = Kind.DATA

_BEFORE_FILE: Final = (EventType.PREVIOUS_GTIDS, EventType.GTID_LIST)
_HEARTBEATS: Final = (EventType.HEARTBEAT, EventType.HEARTBEAT_V2)
_FILE_ENDS: Final = (EventType.ROTATE, EventType.STOP)
_SPECIAL: Final = np.zeros(256, dtype=np.bool_)
_SPECIAL[[*_FILE_ENDS, *_HEARTBEATS, *_BEFORE_FILE, EventType.FORMAT_DESCRIPTION, EventType.START_ENCRYPTION]] = True


@dataclass(slots=True)
class _Unfinished:
    """An event that continues in the next frame, and what to record when it is complete."""

    repeated: bool
    position: int  # the binlog position at which the received part ends
    ack: bool
    ends_transaction: bool = False
    transactions: int = 0
    delta: bytes = b""


class Batcher:
    """Turns one dump into log entries. Raises StreamError for an invalid stream, Diverged if it contradicts the log."""

    def __init__(
        self,
        framer: Framer,
        info: SourceInfo,
        plan: DumpPlan,
        log: Log,
        counters: IngestCounters,
        target: int,
        rechecked: Container[str],
    ) -> None:
        """`log`: the log that the dump continues. `rechecked`: the files of recent `UnexpectedFile`s, now accepted."""
        self._framer = framer
        self._info = info
        self._flavor = info.flavor
        self._plan = plan
        self._target = target
        self._tracker = TransactionTracker(info.flavor, info.checksum)
        self._scalar = ScalarParser(info.flavor, plan.forbidden, semi_sync=info.semi_sync)
        self._verifier = BlockVerifier()
        self._algorithm = info.checksum
        resumed = plan.last_file if plan.position is not None else None  # may predate binlog_checksum
        written = info.checksum if resumed is None else format_checksum(resumed.format)
        self._without_checksums = ChecksumAlgorithm.NONE in (info.checksum, written)
        self._last_has_checksum = False
        self._missing: int | None = COMPLETE
        self._unfinished: _Unfinished | None = None
        # The stream's position in the source's files.
        self._announced: tuple[str, int] | None = None
        self._file = ""
        self._pos = 0
        self._skip_to: int | None = None
        self._closed = False
        self._rotated_at = 0  # the timestamp of the ROTATE that ended the file
        # Another cluster never reuses a name, and omits the ROTATE of a renamed file.
        self._started_at = math.inf if info.clusters else time.monotonic() + info.clock_offset - _CLOCK_SLACK
        self._rechecked = rechecked
        # The log's last file.
        file = log.state.file
        self._served = None if file is None else file.name  # the name that replicas see
        self._known_name = plan.last_file.file.source_name if plan.last_file is not None and plan.same_source else None
        self._log_end = 0
        self._repeated = None if resumed is None else resumed.overlap.chunks(log)  # what the source sends again
        self._chunk = memoryview(b"")
        self._counters = counters
        self._builder = EntryBuilder(target, self._counters)
        self._builder.file_id = 0 if file is None else file.id
        self._pending_ack: tuple[str, int] | None = None
        self._acks_skips = info.semi_sync and plan.connect_state is not None
        self._acked_skip: tuple[str, int] | None = None
        self._awaits_base = plan.base_in_file
        self._base: ExecutedSet | None = None
        self.positioned = False
        """Whether the source has found the start position: it has sent new events or a heartbeat."""
        self.statement_marker: StatementMarker | None = None
        """For MariaDB: learns of each change in statement format before its entry is collected."""
        self.alteration_marker = AlterationMarker(log.state.metadata.altered_tables)
        """Learns of each DDL statement before its entry is collected."""
        self._got_transaction = False  # whether this dump has delivered a transaction

    # Public interface

    @property
    def position(self) -> tuple[str, int]:
        """The source's file and the position up to which events were received."""
        return self._file, self._pos

    @property
    def skipped_to(self) -> FilePosition:
        """Like `position`, but including any range that the source has reported as skipped."""
        return FilePosition(self._file, max(self._pos, self._skip_to or 0))

    @property
    def has_confirmed(self) -> bool:
        """Whether a dump by position has repeated the end of the log exactly."""
        return (
            self._plan.position is not None and bool(self._file) and self._pos >= self._log_end and not self._unfinished
        )

    def expect_anonymous(self, anonymous: bool) -> None:
        """Say which kind of transaction `take_small` accepts. A change of kind must pass the `AnonymousMarker`."""
        self._scalar.anonymous = anonymous

    def take_base(self) -> ExecutedSet | None:
        """Return, once, the GTIDs that precede the first file, or None. The caller logs them before the events."""
        base, self._base = self._base, None
        return base

    def take_pending_ack(self) -> tuple[str, int] | None:
        """Return, once, a position that can be acknowledged now because the log already holds it."""
        position, self._pending_ack = self._pending_ack, None
        return position

    def acknowledge_skip(self) -> None:
        """Make the end of the transactions that MariaDB has skipped the pending acknowledgement. Call this only when
        all collected entries are committed. MariaDB asks for none, although their commits may be waiting for one.
        """
        unlogged = self._awaits_base or self._tracker.open or self._builder.waiting
        if self._acks_skips and self._skip_to is not None and self.skipped_to != self._acked_skip and not unlogged:
            self._pending_ack = self._acked_skip = self.skipped_to

    def collect(self, *, everything: bool) -> Batch:
        """Return the finished entries, if any. `everything`: also close the entry that is still being filled."""
        if self._awaits_base or not (self._builder.waiting if everything else self._builder.ready):
            return Batch(())
        return self._builder.collect(self._framer, self._flavor, everything=everything)

    # Small batches

    @property
    def is_idle(self) -> bool:
        """Whether the stream is between transactions, past all that the log holds, and all received is collected."""
        return (
            self.positioned
            and self._pos >= self._log_end
            and bool(self._file)
            and not (self._closed or self._awaits_base or self._tracker.open or self._builder.waiting)
            and self._announced is None
            and self._unfinished is None
            and self._builder.open is None
            and self._framer.is_empty
        )

    def take_small(self, data: bytes) -> tuple[Batch, bytes] | None:
        """Make one entry of the whole transactions at the start of `data`, and return it with the remaining bytes.

        Valid only while `is_idle`, which stays true. The batch is empty if no transaction is whole yet. Returns None,
        with nothing changed, if the bytes need the framer and `feed`.
        """
        if len(data) >= self._target:
            return None
        found = self._scalar.parse(data, self._pos, checksums=self._algorithm is _CRC32)
        if found is None:
            return None
        if (marker := self.statement_marker) is not None:
            if found.last_statement is not None:
                marker.note(found.last_statement)
            if marker.is_due:
                return None
        if not found.consumed:
            return Batch(()), data
        entry = Entry(
            _DATA,
            WHOLE,
            self._builder.file_id,
            found.timestamp,
            self._pos,
            found.end_pos,
            Meta(found.gtids),
            np.array(found.packets, np.uint32),
            found.payload,
            len(found.packets),
            found.transactions,
        )
        self._pos = found.end_pos
        self._skip_to = None
        self._got_transaction = True
        counters = self._counters
        counters.events += len(found.packets)
        counters.bytes += len(found.payload)
        counters.transactions += found.transactions
        counters.ack_requests += found.ack is not None
        counters.timestamp = found.timestamp or counters.timestamp
        return Batch((entry,), 0, None if found.ack is None else (self._file, found.ack)), data[found.consumed :]

    # Parsing a frame

    def feed(self, frame: Frame) -> None:
        if not len(frame.packets):
            return
        try:
            self._feed(frame)
        except BinlogError as error:
            raise StreamError(f"invalid binlog data from the source after {self._file} {self._pos}: {error}") from error

    def _feed(self, frame: Frame) -> None:
        buffer = self._framer.buffer
        events = Events.gather(buffer, frame.packets, self._missing)
        block = FrameEvents(buffer, frame, events)
        has_checksum, wrong = self._verify(block)
        self._missing = events.missing
        leading = block.packet_of(0)
        if leading and wrong != _IN_EARLIER_BLOCK:
            self._continue_event(block, leading)
        # Process the events before a corrupt one first: they may show that the source has diverged.
        good = len(events) if wrong is None else max(wrong, 0)
        special = _SPECIAL[events.type] | ((events.flags & EventFlag.ARTIFICIAL) != 0)
        at = 0
        for i in np.flatnonzero(special[:good]).tolist():
            self._process(block, at, i)
            self._process_special(block, i, bool(has_checksum[i]))
            at = i + 1
        self._process(block, at, good)
        if wrong is not None:
            raise StreamError(
                f"an event after {self._file} {self._pos} does not match its checksum. Run mysqlbinlog "
                "--verify-binlog-checksum on the source to see whether the file or the network corrupted it"
            )
        self._counters.events += len(events)
        self._counters.bytes += frame.end - (int(frame.packets[0]) & OFFSET_MASK)

    def _verify(self, block: FrameEvents) -> tuple[Bools, int | None]:
        """Verify the block's checksums. Returns which events have one, and the index of the first corrupt event: None
        if there is none, `_IN_EARLIER_BLOCK` if it started in an earlier block.
        """
        events = block.events
        packets = block.packets
        self._fix_edited_checksums(block)
        has_checksum, self._algorithm = events.checksummed(block.buffer, self._algorithm)
        if not has_checksum[events.type == EventType.FORMAT_DESCRIPTION].all():
            # Every supported source has checksums. A corrupt version field must not turn verification off.
            raise StreamError(
                f"the FORMAT_DESCRIPTION event after {self._file} {self._pos} is corrupt, or comes from a server "
                "without checksums (before MySQL 5.6.1 or MariaDB 5.3)"
            )
        if block.verified and has_checksum.all():
            self._verifier.reset()
            self._last_has_checksum = True
            return has_checksum, None
        block.verified = False
        leading = block.packet_of(0)
        mask = np.empty(len(packets), dtype=np.bool_)
        mask[:leading] = self._last_has_checksum
        mask[leading:] = np.repeat(has_checksum, np.diff(np.append(events.packet, len(packets))))
        if len(has_checksum):
            self._last_has_checksum = bool(has_checksum[-1])
        edges = [0, *(np.flatnonzero(np.diff(mask)) + 1).tolist(), len(packets)]
        for low, high in pairwise(edges):
            wrong = self._verifier.verify(block.buffer, packets[low:high]) if mask[low] else None
            if wrong is not None:
                return has_checksum, int(np.searchsorted(events.start, wrong, side="right")) - 1
        return has_checksum, None

    def _fix_edited_checksums(self, block: FrameEvents) -> None:
        """Recompute the checksum of an edited FORMAT_DESCRIPTION. When a dump starts in mid-file, the source clears
        that event's position and creation time. If it writes no checksums, it leaves the stale one in place (MySQL
        9.7.4, MariaDB 10.11.18). A source that writes checksums gets no such allowance.
        """
        if not self._without_checksums:
            return
        for i in np.flatnonzero(block.events.type == EventType.FORMAT_DESCRIPTION).tolist():
            start = int(block.events.start[i])
            event = bytes(block.buffer[start : start + int(block.events.size[i])])
            edited = not (int(block.events.log_pos[i]) and any(event[FORMAT_CREATED]))
            if edited and format_checksum(event) is ChecksumAlgorithm.NONE:
                block.buffer[start : start + len(event)] = with_checksum(event[:-CHECKSUM_LENGTH])

    def _process(self, block: FrameEvents, low: int, high: int) -> None:
        while low < high:
            if not self._file or self._announced is not None:
                name = type_name(int(block.events.type[low]))
                raise StreamError(f"expected the beginning of a file (ROTATE, FORMAT_DESCRIPTION), found {name}")
            low = self._process_run(block, low, high)

    def _process_run(self, block: FrameEvents, low: int, high: int) -> int:
        """Process the longest run of events from `low` that are all new or all in the log. Return the next index."""
        sizes = block.events.size[low:high].astype(np.int64)
        ends = np.cumsum(sizes) + self._pos
        # Since 11.4 MariaDB leaves log_pos at 0 within a transaction (MDEV-31273, binlog_legacy_event_pos).
        claimed = block.events.log_pos[low:high]
        wrong = ((ends & (_WRAP - 1)) != claimed) & (claimed != 0)
        count = int(np.argmax(wrong)) if wrong.any() else high - low
        if not count:
            self._jump(block.events, low)
            return low
        ends = ends[:count]
        if self._pos >= self._log_end:
            self._append(block, low, low + count, ends)
        else:
            repeated = int(np.searchsorted(ends, self._log_end, side="right"))
            if repeated < count and int(ends[repeated] - sizes[repeated]) < self._log_end:
                raise self._diverged(f"an event ends at {int(ends[repeated])}, in the log one ends at {self._log_end}")
            count = repeated
            self._repeat(block, low, low + count, int(ends[count - 1]))
        self._pos = int(ends[count - 1])
        return low + count

    def _jump(self, events: Events, i: int) -> None:
        """Move to event `i`, which does not follow the previous one. Raises Diverged if no skip explains the gap."""
        begin = (int(events.log_pos[i]) - int(events.size[i])) % _WRAP
        where = f"{type_name(int(events.type[i]))} begins at {begin} of {self._file}, expected {self._pos}"
        if not self._plan.skips or self._tracker.open or self._builder.fragmented:
            raise self._diverged(f"the source skipped bytes: {where}")
        if self._flavor is Flavor.MYSQL:
            # MySQL reports a skip with a heartbeat before it sends the next event.
            if self._skip_to is None or self._skip_to % _WRAP != begin:
                raise self._diverged(f"the source skipped bytes without a heartbeat: {where}")
            target = self._skip_to
        elif self._log_end >= _WRAP and events.type[i] != EventType.MARIADB_GTID:
            # A repeated event outside transactions: it lies within the log's part of the file, or right after it.
            before = (self._log_end - begin) % _WRAP
            target = self._log_end - before - (_WRAP if 0 < before < int(events.size[i]) else 0)
        else:
            # MariaDB reports neither skips nor positions beyond 32 bits, but it skips only what the log holds.
            known = max(self._pos, self._log_end if events.type[i] == EventType.MARIADB_GTID else 0)
            ahead = (begin - known) % _WRAP
            if ahead >= _WRAP // 2 and (self._got_transaction or self._log_end):
                raise self._diverged(f"the source went back: {where}")
            target = known + ahead
        self._skip_to = None
        self._builder.close_whole()
        self._pos = target

    # Events that the log already holds

    def _repeat(self, block: FrameEvents, low: int, high: int, end_pos: int) -> None:
        events = block.events
        if self._repeated is None and np.isin(events.type[low:high], GTID_EVENTS).any():
            raise self._diverged(
                "the source sends new transactions at binlog positions where Kingbus has stored different ones"
            )
        self._compare(block.buffer[block.start_of(low) : block.start_of(high)])
        acked = block.last_ack_packet(block.packet_of(low), block.packet_of(high)) is not None
        if block.is_partial(high):
            self._unfinished = _Unfinished(repeated=True, position=end_pos - block.missing, ack=acked)
        elif acked:
            self._pending_ack = (self._file, end_pos)

    def _compare(self, data: memoryview) -> None:
        if self._repeated is None:
            return
        while data:
            if not self._chunk:
                chunk = next(self._repeated, None)
                if chunk is None:
                    raise AssertionError("the source repeated more bytes than the log holds")
                self._chunk = chunk
                continue
            count = min(len(data), len(self._chunk))
            if not np.array_equal(np.frombuffer(data[:count], np.uint8), np.frombuffer(self._chunk[:count], np.uint8)):
                raise self._diverged("the source's bytes differ from those in the log at the same position")
            data = data[count:]
            self._chunk = self._chunk[count:]

    def _diverged(self, what: str) -> Diverged:
        where = f" (after position {self._pos})" if self._pos else ""
        return Diverged(
            f"{self._file} on the source does not continue the log: {what}{where}. The source "
            "may have been reset or restored from a backup, or lost its newest transactions in a crash"
        )

    # New events

    def _append(self, block: FrameEvents, low: int, high: int, ends: Ints) -> None:
        """Add new events to the pending entries, and close the full ones. `ends`: the events' end positions."""
        if self._closed:
            raise StreamError(f"the source sent events after the end of {self._file}")
        part = block.slice(low, high)
        found = self._tracker.feed(block.buffer, part)
        if self._plan.forbidden:
            self._refuse_duplicates(found.groups)
        if self.statement_marker is not None and (gtid := last_statement_change(block.buffer, part, found)):
            self.statement_marker.note(gtid)
        self.alteration_marker.read(block.buffer, part, found)
        self._skip_to = None
        self.positioned = True
        self._got_transaction = self._got_transaction or self._tracker.open or len(found) > 0
        if self._awaits_base and (self._tracker.open or len(found)):
            self._set_base(executed_set(self._flavor))  # the file has no PREVIOUS_GTIDS or GTID_LIST
        cut = block.is_partial(high)
        safe = found.safe
        if cut:
            completes = len(found) > 0 and int(found.ends[-1]) == high - low - 1
            delta = found.delta(len(found) - 1, len(found)) if completes else b""
            acked = block.last_ack_packet(block.packet_of(high - 1), block.packet_of(high)) is not None
            ended = bool(safe[-1])
            self._unfinished = _Unfinished(False, int(ends[-1]) - block.missing, acked, ended, int(completes), delta)
            safe = safe.copy()
            safe[-1] = False
        at = done = 0
        stops = np.flatnonzero(safe)
        if len(stops) and self._builder.fragmented:
            at = int(stops[0]) + 1
            done = int(np.searchsorted(found.ends, at))
            self._builder.add_open(block.pending_entry(low, low + at, ends[:at], found.delta(0, done), done))
            self._builder.close_open(last=True)
        elif len(stops):
            self._builder.complete()
        limits = block.ends(low, high)[stops] if len(stops) else stops
        while len(stops) and at <= stops[-1]:
            start = self._builder.whole.start if self._builder.whole is not None else block.start_of(low + at)
            full = int(np.searchsorted(limits, start + self._target))
            stop = int(stops[min(full, len(stops) - 1)]) + 1
            known = int(np.searchsorted(found.ends, stop))
            delta = found.delta(done, known) if known > done else b""
            self._builder.add_whole(block.pending_entry(low + at, low + stop, ends[at:stop], delta, known - done))
            if full < len(stops):
                self._builder.close_whole()
            at = stop
            done = known
        if at < high - low:
            self._append_open(block, low + at, high, ends[at:])

    def _refuse_duplicates(self, groups: Groups) -> None:
        """Refuse a GTID that the log already holds: a reconnecting replica would resume after its first occurrence."""
        forbidden = self._plan.forbidden
        if isinstance(groups, MysqlGroups):
            assert isinstance(forbidden, GtidSet)
            duplicates = groups.contained_in(forbidden)
            if duplicates.any():
                raise reappeared_error(groups.take(duplicates.nonzero()[0]).gtids(), self._info)
            return
        assert isinstance(forbidden, tuple)
        for last in forbidden:
            same_origin = (groups.domain == last.domain) & (groups.server == last.server)
            sequences = groups.sequence[same_origin & (groups.sequence <= last.sequence)]
            if len(sequences):
                raise duplicate_error(last._replace(sequence=int(sequences[0])), self._info)

    def _append_open(self, block: FrameEvents, low: int, high: int, ends: Ints) -> None:
        """Add the events of an incomplete transaction at the end of the frame. A large one is fragmented."""
        limits = block.ends(low, high)
        at = 0
        while at < len(ends):
            start = self._builder.open.start if self._builder.open is not None else block.start_of(low + at)
            stop = min(int(np.searchsorted(limits, start + _FRAGMENTS * self._target)) + 1, len(ends))
            stop = max(stop, at + 1)
            self._builder.add_open(block.pending_entry(low + at, low + stop, ends[at:stop]))
            self._builder.fragment_if_big()
            at = stop

    def _continue_event(self, block: FrameEvents, packets: int) -> None:
        """Process the block's first `packets` packets, which continue an event from the previous block."""
        event = self._unfinished
        if event is None:
            raise AssertionError("a continuation packet has no unfinished event")
        whole = bool(len(block.events)) or block.missing == COMPLETE
        stop = block.start_of(0) if len(block.events) else block.end
        start = int(block.packets[0]) & OFFSET_MASK
        lengths = int(packet_lengths(block.buffer, block.packets[:packets]).sum())
        event.position += lengths
        acked = event.position if whole and event.ack else None
        if event.repeated:
            self._compare(block.buffer[start:stop])
            if acked is not None:
                self._pending_ack = (self._file, acked)
        else:
            more = PendingEntry(
                start, stop, event.position - lengths, event.position, packets=[block.packets[:packets]], ack=acked
            )
            if whole:
                more.transactions = event.transactions
                more.deltas = [event.delta] if event.delta else []
            self._builder.add_open(more)
            if whole and event.ends_transaction:
                if self._builder.fragmented:
                    self._builder.close_open(last=True)
                else:
                    self._builder.complete()
            else:
                self._builder.fragment_if_big()
        if whole:
            self._unfinished = None

    def _drop(self, block: FrameEvents, i: int) -> None:
        """Discard event `i`. Inside a transaction, close the gap that this leaves in the buffer."""
        if self._builder.open is None:
            self._builder.close_whole()
        else:
            self._framer.drop(block.start_of(i), block.start_of(i + 1))
            block.close_gap(i)

    def _discard_incomplete(self, why: str) -> None:
        """Discard an incomplete transaction at the end of a file: the source crashed and never committed it."""
        if self._builder.open is None and not self._builder.fragmented:
            return
        logger.warning("%s: discarding the incomplete transaction at position %d", why, self._pos)
        self._builder.discard_open()

    # Special events

    def _process_special(self, block: FrameEvents, i: int, has_checksum: bool) -> None:
        events = block.events
        kind = int(events.type[i])
        log_pos = int(events.log_pos[i])
        artificial = bool(events.flags[i] & EventFlag.ARTIFICIAL)
        if block.is_partial(i + 1):
            raise StreamError(f"expected {type_name(kind)} in one packet, found one of {int(events.size[i])} bytes")
        start = int(events.start[i])
        event = block.buffer[start : start + int(events.size[i])]
        if kind == EventType.ROTATE and (artificial or not log_pos):
            self._announce(Rotate.parse(event, has_checksum))
            self._drop(block, i)
        elif kind == EventType.FORMAT_DESCRIPTION:
            self._process_format(block, i, bytes(event))
        elif kind in _HEARTBEATS:
            self._process_heartbeat(Heartbeat.parse(event, has_checksum))
            self._drop(block, i)
        elif artificial or (kind == EventType.START_ENCRYPTION and not log_pos):
            self._drop(block, i)
        elif kind in _FILE_ENDS:
            self._discard_incomplete(f"{self._file} ends within a transaction")
            self._process(block, i, i + 1)
            self._builder.close_whole(Flag.FILE_END)
            self._closed = True
            self._rotated_at = int(events.timestamp[i]) if kind == EventType.ROTATE else 0
        else:
            if kind in _BEFORE_FILE and self._awaits_base:
                self._set_base(_executed_before(event, has_checksum))
            self._process(block, i, i + 1)

    def _announce(self, rotate: Rotate) -> None:
        """Record the file and position at which the stream continues, as given by an artificial ROTATE."""
        name = rotate.name
        if not name.isprintable() or "/" in name or len(name.encode()) > MAX_NAME:
            raise StreamError(f"expected the name of a binlog file in an artificial ROTATE, found {name[:100]!r}")
        if rotate.position < FIRST_POSITION:
            raise StreamError(f"{rotate.name}: expected a position of at least 4, found {rotate.position}")
        self._announced = (rotate.name, rotate.position)

    def _process_format(self, block: FrameEvents, i: int, event: bytes) -> None:
        """Process a FORMAT_DESCRIPTION, which starts a new file or repeats the start of the log's last one."""
        if self._announced is None:
            raise StreamError(f"expected events of {self._file}, found another FORMAT_DESCRIPTION at {self._pos}")
        (name, position), self._announced = self._announced, None
        head = FIRST_POSITION + len(event)
        last_file = self._plan.last_file
        wanted = self._plan.position
        if name == self._file and position >= self._pos and not (self._tracker.open or self._builder.fragmented):
            # The source is another Kingbus cluster, and reports a range that its own source skipped.
            self._drop(block, i)
            self._pos = position
            self._skip_to = None
            return
        if self._file == "" and last_file is not None and name == self._known_name:
            self._file = self._builder.source_name = name
            if not is_same_format(event, last_file.format):
                raise self._diverged("its FORMAT_DESCRIPTION event, which holds the file's creation time, differs")
            if wanted is not None and position != wanted:
                raise self._diverged(f"asked for position {wanted}, the source begins at {position}")
            self._log_end = last_file.file.end_pos
            self._closed = False
            self._pos = max(head, position)
            self._tracker.feed(block.buffer, block.slice(i, i + 1))
            self._drop(block, i)
            return
        if self._file == "" and wanted is not None:
            raise Diverged(f"asked for {self._known_name} at {wanted}, the source sends {name}")
        if self._known_name is not None and not comes_after(name, self._known_name):
            raise Diverged(
                f"the source's file {name} follows {self._known_name}, but its number is not higher. The source may "
                "have been reset (RESET BINARY LOGS, RESET MASTER)"
            )
        self._check_rotation(name, int(block.events.timestamp[i]))
        if position != FIRST_POSITION or int(block.events.log_pos[i]) != head:
            self._start_mid_file(block, i, event, name, position)
        if wanted is not None and self._pos < self._log_end:
            raise self._diverged(f"it ends before position {self._log_end}, where the log ends")
        self._discard_incomplete(f"{self._file} ends within a transaction")
        self._builder.close_whole()
        self._served = served_name(name, self._served, self._known_name)
        # Other threads read the name and then the position. They must not get the new name with the old position.
        self._pos = head
        self._skip_to = None
        self._file = self._builder.source_name = self._known_name = name
        self._builder.file_id += 1
        self._log_end = 0
        self._closed = False
        self._repeated = None
        self._tracker.feed(block.buffer, block.slice(i, i + 1))
        pending = block.pending_entry(i, i + 1, np.array([head]))
        pending.flags, pending.file = Flag.FILE_START, SourceFile(self._served, name)
        self._builder.add_whole(pending)

    def _check_rotation(self, name: str, created: int) -> None:
        """Raise UnexpectedFile for a file that was created during this dump, but not by a rotation of the previous one.
        After a reset, a dump finishes the deleted file and goes on with the new binlog's file of the next number.
        """
        rotated = self._closed and abs(created - self._rotated_at) <= _CLOCK_SLACK
        if self._file and created >= self._started_at and not rotated and name not in self._rechecked:
            raise UnexpectedFile(name, self._file)

    def _start_mid_file(self, block: FrameEvents, i: int, event: bytes, name: str, position: int) -> None:
        """Accept a file without its beginning: MariaDB 11.4 and later seek with the GTID index (MDEV-4991).
        The FORMAT_DESCRIPTION then arrives without its position, which is restored in the buffer.
        """
        if self._plan.connect_state is None or self._file:
            raise StreamError(f"expected {name} from its beginning, found it from position {position}")
        head = with_checksum(_with_log_pos(event[:-CHECKSUM_LENGTH], FIRST_POSITION + len(event)))
        start = int(block.events.start[i])
        block.buffer[start : start + len(head)] = head

    def _process_heartbeat(self, heartbeat: Heartbeat) -> None:
        """Process a heartbeat: the source is idle, or has skipped transactions up to a position."""
        self.positioned = True
        if heartbeat.name == self._file and heartbeat.position > self._pos:
            has_skipped_more = heartbeat.position != self._skip_to
            self._skip_to = heartbeat.position
            if has_skipped_more:
                return
        if not self._tracker.open:
            self._counters.idle_heartbeats += 1

    def _set_base(self, before: ExecutedSet) -> None:
        base = self._plan.base
        if isinstance(base, GtidSet) and isinstance(before, GtidSet):
            before = base | before
        self._base = before
        self._awaits_base = False


def _with_log_pos(event: bytes, log_pos: int) -> bytes:
    """Return `event` with a new log_pos. The checksum is not updated."""
    return event[:LOG_POS] + log_pos.to_bytes(4, "little") + event[LOG_POS + 4 :]


def _executed_before(event: memoryview, has_checksum: bool) -> ExecutedSet:
    if event[4] == EventType.GTID_LIST:
        return parse_gtid_list(event, has_checksum)
    return parse_previous_gtids(event, has_checksum)
