"""Semi-sync replication to a replica: the prefix on each event, and the replica's acknowledgements.

The protocol is the same in MySQL 9.7.4 and MariaDB 10.11.19:

1. A replica enables it with ``SET @rpl_semi_sync_replica = 1`` (or ``_slave``). Every event, even an artificial one,
   then has two bytes after the packet's status byte: 0xef and a flag. EOF and ERR packets do not.
2. A flag of 1 requests an acknowledgement: a packet with sequence number 0 that holds 0xef, the event's end position
   (u64) and the file name. The next packet to the replica has number 1, whether or not the replica has replied yet.
3. The prefix counts toward the packet size, so an event one byte below the limit needs two packets.

A node sends only committed events, so it never waits for an acknowledgement. It uses them only to report how much the
replica has on disk, and requests one for the last transaction of each block.
"""

from typing import Final

import numpy as np

from kingbus_node.binlog.constants import MAX_PACKET, EventType
from kingbus_node.serve.channel import ClientChannel
from kingbus_node.serve.dump.outgoing import Bytes, Offsets, Outgoing, Selection
from kingbus_node.wire.errors import malformed

PREFIX: Final = b"\xef\x00"
_MAGIC: Final = 0xEF
_ACK_REQUESTED: Final = 1
_HEADER: Final = 4
_STATUS: Final = 1
_PREFIX_AT: Final = _HEADER + _STATUS
_SIZE_AT: Final = _PREFIX_AT + 9  # of the event's size, in a packet without prefix
_SPLIT_LENGTH: Final = MAX_PACKET - len(PREFIX)  # an event whose first packet is at least this long must be split again
_POSITION_BYTES: Final = 8
_MAX_ACK: Final = 1 + _POSITION_BYTES + 512

ENDS_TRANSACTION: Final = frozenset(
    (EventType.XID, EventType.QUERY, EventType.XA_PREPARE, EventType.TRANSACTION_PAYLOAD, EventType.QUERY_COMPRESSED)
)
"""The event types that can end a transaction."""


class SemiSyncOutgoing(Outgoing):
    """An `Outgoing` that adds the semi-sync prefix to every event."""

    _before_event = b"\0" + PREFIX

    def __init__(self, channel: ClientChannel) -> None:
        super().__init__(channel)
        self._event_left = 0  # remaining payload bytes of the event that is being split again
        self._packet_left = 0  # how many of them fit in the current packet
        self._full = False  # the current packet has the maximum length
        self._ack_requested = False  # an acknowledgement was requested since the last flush
        self._last: tuple[Bytes, int] | None = None  # the buffer and packet offset of the last event

    def add_event(self, event: bytes) -> None:
        self._last = None
        super().add_event(event)

    def add_stored(self, parts: Selection, *, request_ack: bool = False) -> None:
        events = parts.packets[np.isin(parts.packets, parts.events, assume_unique=True)]
        long = events[_lengths(parts.data, events) >= _SPLIT_LENGTH]
        for start, end in zip(parts.starts, parts.ends, strict=True):
            at = start
            if self._event_left:
                at = _next_event(events, start, end)
                self._add_split(parts, start, at)
            for cut in long[(long >= at) & (long < end)].tolist():
                self._add_short(parts, events, at, cut)
                at = _next_event(events, cut + 1, end)
                self._begin_split(parts, cut, at)
            self._add_short(parts, events, at, end)
        if request_ack and self._last is not None:
            buffer, packet = self._last
            buffer[packet + _PREFIX_AT + 1] = _ACK_REQUESTED
            self._channel.sequence = 1
            self._ack_requested = True

    def flush(self) -> bool:
        sent = super().flush()
        if self._ack_requested:
            self._ack_requested = False
            self._channel.reset_compressed_sequence()
        return sent

    def _add_short(self, parts: Selection, events: Offsets, start: int, end: int) -> None:
        """Add a range of events that each fit in one packet, including the prefix."""
        if start == end:
            return
        offsets = events[np.searchsorted(events, start) : np.searchsorted(events, end)] - start
        insert_at = np.repeat(offsets + _PREFIX_AT, len(PREFIX))
        out = np.insert(parts.data[start:end], insert_at, np.tile(np.frombuffer(PREFIX, np.uint8), len(offsets)))
        at = offsets + len(PREFIX) * np.arange(len(offsets))
        lengths = _lengths(out, at) + len(PREFIX)
        for byte in range(3):
            out[at + byte] = lengths >> 8 * byte & 0xFF
        self.renumber(out, at)
        self._last = (out, int(at[-1])) if len(at) else None
        self._pending.append(out.data)

    def _begin_split(self, parts: Selection, start: int, end: int) -> None:
        """Add the first part of an event that needs several packets once it has the prefix."""
        size = int.from_bytes(parts.view[start + _SIZE_AT : start + _SIZE_AT + 4], "little")
        self._event_left = _STATUS + len(PREFIX) + size
        self._packet_left = 0
        self._add_payload(memoryview(self._before_event))
        self._add_split(parts, start, end, skip=_PREFIX_AT)

    def _add_split(self, parts: Selection, start: int, end: int, skip: int = 0) -> None:
        """Queue part of an event that is too long for one packet with the prefix, replacing its packet headers."""
        inside = parts.packets[(parts.packets >= start + (skip > 0)) & (parts.packets < end)]
        at = start + skip
        for header in inside.tolist():
            self._add_payload(parts.view[at:header])
            at = header + _HEADER
        self._add_payload(parts.view[at:end])

    def _add_payload(self, data: memoryview) -> None:
        self._last = None
        while len(data):
            if not self._packet_left:
                self._add_header(min(self._event_left, MAX_PACKET))
            part = data[: self._packet_left]
            self._pending.append(part)
            self._packet_left -= len(part)
            self._event_left -= len(part)
            data = data[len(part) :]
            if not self._event_left and self._full:
                self._add_header(0)  # a full packet is always followed by another, even an empty one

    def _add_header(self, length: int) -> None:
        super()._add_header(length)
        self._packet_left, self._full = length, length == MAX_PACKET


def _lengths(data: Bytes, packets: Offsets) -> Offsets:
    """Return the payload lengths from the packets' headers."""
    low, middle, high = (data[packets + byte].astype(np.int64) for byte in range(3))
    return low | middle << 8 | high << 16


def _next_event(events: Offsets, start: int, end: int) -> int:
    """Return the offset of the first event at or after `start`, or `end` if there is none before it."""
    at = int(np.searchsorted(events, start))
    return min(int(events[at]), end) if at < len(events) else end


class Acknowledgements:
    """A parser of a replica's acknowledgements. It keeps their count and the latest position."""

    def __init__(self) -> None:
        self.count = 0
        self.file = ""
        self.position = 0
        self._data = bytearray()

    def feed(self, data: bytes) -> None:
        """Parse received bytes. Raises `ProtocolError` for a packet that is not an acknowledgement."""
        self._data += data
        while len(self._data) >= _HEADER:
            length = int.from_bytes(self._data[:3], "little")
            if length > _MAX_ACK:
                raise malformed(f"expected a semi-sync acknowledgement, got a packet of {length} bytes")
            if len(self._data) < _HEADER + length:
                return
            packet = bytes(self._data[_HEADER : _HEADER + length])
            del self._data[: _HEADER + length]
            self._parse(packet)

    def _parse(self, packet: bytes) -> None:
        if len(packet) == 1:
            return  # COM_QUIT; the end of the connection follows
        if len(packet) < 1 + _POSITION_BYTES or packet[0] != _MAGIC:
            raise malformed("expected a semi-sync acknowledgement, got another packet")
        self.count += 1
        self.position = int.from_bytes(packet[1 : 1 + _POSITION_BYTES], "little")
        self.file = packet[1 + _POSITION_BYTES :].split(b"\0", 1)[0].decode("utf-8", "replace")
