"""Pending entries: ranges of packets that will become log entries. `batch` decides how they are grouped."""

from bisect import bisect_left
from collections.abc import Sequence
from dataclasses import dataclass, field

import numpy as np

from kingbus_node.binlog.constants import Buffer, Flavor
from kingbus_node.binlog.executed import executed_set
from kingbus_node.binlog.scan import COMPLETE, OFFSET_MASK, PACKET_HEADER, Events, Ints, Offsets
from kingbus_node.dbserver.client.framing import Frame, Framer
from kingbus_node.store.entry import NO_META, WHOLE, Entry, Flag, Kind, Meta, SourceFile


@dataclass(slots=True)
class PendingEntry:
    """Adjacent packets in the framer's buffer, `buffer[start:end]`, that will be all or part of one entry.

    `start_pos`, `end_pos`: their range in the source's file `source_name`. `timestamp`: that of the last event.
    `events`: how many start here. `transactions`: how many end here; `deltas` has their GTIDs.
    `ack`: the end position of the last event that needs a semi-sync acknowledgement.
    `file`: set if a binlog file starts here. `file_id`, `flags`: as in `Entry`. `verified`: as in `Frame`.
    """

    start: int
    end: int
    start_pos: int
    end_pos: int
    timestamp: int = 0
    events: int = 0
    transactions: int = 0
    packets: list[Offsets] = field(default_factory=list)
    deltas: list[bytes] = field(default_factory=list)
    ack: int | None = None
    file: SourceFile | None = None
    file_id: int = 0
    source_name: str = ""
    flags: int = 0
    verified: bool = False

    @property
    def size(self) -> int:
        return self.end - self.start

    def append(self, other: PendingEntry) -> PendingEntry:
        """Append `other`, which must follow directly, and return this entry."""
        if other.start != self.end or other.start_pos != self.end_pos:
            raise AssertionError("pending entries must be adjacent")
        self.end, self.end_pos = other.end, other.end_pos
        self.timestamp = other.timestamp or self.timestamp
        self.events += other.events
        self.transactions += other.transactions
        self.packets += other.packets
        self.deltas += other.deltas
        self.ack = self.ack if other.ack is None else other.ack
        self.verified = self.verified and other.verified
        return self

    def shift(self, shift: int) -> None:
        """Adjust the offsets after the buffer's contents have moved down by `shift` bytes."""
        self.start -= shift
        self.end -= shift
        self.packets = [packets - np.uint32(shift) for packets in self.packets]

    def entry(self, payload: Buffer, flavor: Flavor) -> Entry:
        packets = self.packets[0] if len(self.packets) == 1 else np.concatenate(self.packets)
        packets = packets - np.uint32(self.start)
        return Entry(
            kind=Kind.DATA,
            flags=self.flags,
            file_id=self.file_id,
            timestamp=self.timestamp,
            start_pos=self.start_pos,
            end_pos=self.end_pos,
            meta=Meta(gtids=_merge_deltas(self.deltas, flavor), file=self.file)
            if self.deltas or self.file
            else NO_META,
            packets=packets,
            payload=payload,
            event_count=self.events,
            transaction_count=self.transactions,
            crcs_verified=self.verified,
        )


def _merge_deltas(deltas: list[bytes], flavor: Flavor) -> bytes:
    if len(deltas) <= 1:
        return deltas[0] if deltas else b""
    total = executed_set(flavor)
    for delta in deltas:
        total.apply_delta(delta)
    return total.encode()


class FrameEvents:
    """The events of one frame, with the offsets needed to split them into pending entries.
    `missing`: bytes of the last event that are still to come, or `COMPLETE`. `verified`: as in `Frame`.
    """

    __slots__ = ("_acks", "buffer", "end", "events", "missing", "packets", "verified")

    def __init__(self, buffer: memoryview, frame: Frame, events: Events) -> None:
        self.buffer = buffer
        self.verified = frame.verified
        self.packets = frame.packets
        self.end = frame.end
        self.events = events
        self.missing = COMPLETE if events.missing is None else events.missing
        self._acks: Sequence[int] = frame.acks

    def packet_of(self, event: int) -> int:
        """Return the index of an event's first packet, or the packet count if `event` is past the last event."""
        return int(self.events.packet[event]) if event < len(self.events) else len(self.packets)

    def start_of(self, event: int) -> int:
        """Return the buffer offset of an event's first packet, or the frame's end if `event` is past the last event."""
        packet = self.packet_of(event)
        return int(self.packets[packet]) & OFFSET_MASK if packet < len(self.packets) else self.end

    def ends(self, low: int, high: int) -> Ints:
        """Return the buffer offsets at which events `low` to `high - 1` end."""
        starts = self.events.start[low + 1 : high] - (PACKET_HEADER + 1)
        return np.append(starts, self.start_of(high))

    def is_partial(self, high: int) -> bool:
        return high == len(self.events) and self.missing != COMPLETE

    def last_ack_packet(self, low_packet: int, high_packet: int) -> int | None:
        """Return the last packet from `low_packet` to `high_packet - 1` that needs an acknowledgement, or None."""
        at = bisect_left(self._acks, high_packet)
        return self._acks[at - 1] if at and self._acks[at - 1] >= low_packet else None

    def pending_entry(self, low: int, high: int, ends: Ints, delta: bytes = b"", transactions: int = 0) -> PendingEntry:
        """Return events `low` to `high - 1` as a pending entry. `ends`: their end positions in the source's file."""
        events = self.events
        begin = self.packet_of(low)
        end = self.packet_of(high)
        end_pos = int(ends[-1])
        whole = end
        if self.is_partial(high):
            end_pos -= self.missing
            whole = self.packet_of(high - 1)  # an incomplete event cannot be acknowledged yet
        acked = self.last_ack_packet(begin, whole)
        ack = None if acked is None else int(ends[int(np.searchsorted(events.packet[low:high], acked))])
        return PendingEntry(
            start=self.start_of(low),
            end=self.start_of(high),
            start_pos=int(ends[0]) - int(events.size[low]),
            end_pos=end_pos,
            timestamp=int(events.timestamp[high - 1]),
            events=high - low,
            transactions=transactions,
            packets=[self.packets[begin:end]],
            deltas=[delta] if delta else [],
            ack=ack,
            verified=self.verified,
        )

    def slice(self, low: int, high: int) -> Events:
        events = self.events
        if low == 0 and high == len(events):
            return events
        rows = slice(low, high)
        return Events(
            events.start[rows],
            events.packet[rows],
            events.type[rows],
            events.timestamp[rows],
            events.server_id[rows],
            events.size[rows],
            events.log_pos[rows],
            events.flags[rows],
            events.missing if high == len(events) else COMPLETE,
        )

    def close_gap(self, event: int) -> None:
        """Adjust the offsets after `event` was removed from the buffer."""
        shift = self.start_of(event + 1) - self.start_of(event)
        self.events.start[event + 1 :] -= shift
        self.packets[self.packet_of(event + 1) :] -= np.uint32(shift)
        self.end -= shift


@dataclass(slots=True)
class IngestCounters:
    """Running totals of what was received from the source, for the status and the metrics."""

    events: int = 0
    bytes: int = 0
    transactions: int = 0
    timestamp: int = 0  # of the newest event, in Unix seconds by the source's clock
    idle_heartbeats: int = 0  # those by which the source has said that it has nothing more to send
    ack_requests: int = 0  # how often the source has requested a semi-sync acknowledgement
    acks: int = 0  # how many were sent


@dataclass(slots=True)
class Batch:
    """Entries to propose together, and the source file and position to acknowledge for semi-sync (`ack_position`).
    The acknowledgement covers all earlier ones, and is due once ``entries[-1 - after_ack]`` is committed.
    """

    entries: Sequence[Entry]
    after_ack: int = 0
    ack_position: tuple[str, int] | None = None


class EntryBuilder:
    """The entries being built. In stream order: `ready` (finished), `whole` (complete transactions), `open` (the
    incomplete transaction, fragmented at `target` bytes). `file_id`, `source_name`: the current binlog file.
    """

    def __init__(self, target: int, counters: IngestCounters) -> None:
        self.file_id = 0
        self.source_name = ""
        self.whole: PendingEntry | None = None
        self.open: PendingEntry | None = None
        self.fragmented = False
        """Whether part of the open transaction has already become an entry."""
        self.ready: list[PendingEntry | Entry] = []
        self._target = target
        self._counters = counters

    @property
    def waiting(self) -> bool:
        return self.whole is not None or bool(self.ready)

    def add_whole(self, pending: PendingEntry) -> None:
        self._count(pending)
        self.whole = pending if self.whole is None else self.whole.append(pending)

    def add_open(self, pending: PendingEntry) -> None:
        self._count(pending)
        self.open = pending if self.open is None else self.open.append(pending)

    def _count(self, pending: PendingEntry) -> None:
        self._counters.transactions += pending.transactions
        self._counters.ack_requests += pending.ack is not None
        self._counters.timestamp = pending.timestamp or self._counters.timestamp

    def complete(self) -> None:
        if self.open is not None:
            self.whole = self.open if self.whole is None else self.whole.append(self.open)
            self.open = None

    def close_whole(self, flags: int = 0) -> None:
        if self.whole is not None:
            self.whole.flags |= WHOLE | flags
            self._finish(self.whole)
            self.whole = None

    def close_open(self, *, last: bool) -> None:
        if self.open is not None:
            self.open.flags = (0 if self.fragmented else Flag.FIRST) | (Flag.LAST if last else 0)
            self._finish(self.open)
            self.open = None
            self.fragmented = not last

    def fragment_if_big(self) -> None:
        if self.open is not None and self.open.size >= self._target:
            self.close_whole()
            self.close_open(last=False)

    def discard_open(self) -> None:
        """Discard the incomplete transaction. If parts of it are already entries, add a CANCEL entry to void them."""
        self.close_whole()
        self.open = None
        if self.fragmented:
            self.ready.append(Entry(Kind.CANCEL))
            self.fragmented = False

    def _finish(self, pending: PendingEntry) -> None:
        pending.file_id, pending.source_name = self.file_id, self.source_name
        self.ready.append(pending)

    def collect(self, framer: Framer, flavor: Flavor, *, everything: bool) -> Batch:
        """Return the finished entries, and release their bytes from `framer`. `everything`: close `whole` first."""
        if everything:
            self.close_whole()
        ready, self.ready = self.ready, []
        rest = self.whole or self.open
        keep = framer.done if rest is None else rest.start
        payloads = iter(
            framer.release(
                [(pending.start, pending.end) for pending in ready if isinstance(pending, PendingEntry)], keep
            )
        )
        for pending in (self.whole, self.open):
            if pending is not None:
                pending.shift(keep)
        entries = [item if isinstance(item, Entry) else item.entry(next(payloads), flavor) for item in ready]
        for after_ack, item in enumerate(reversed(ready)):
            if isinstance(item, PendingEntry) and item.ack is not None:
                return Batch(entries, after_ack, (item.source_name, item.ack))
        return Batch(entries)
