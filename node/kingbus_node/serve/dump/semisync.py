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

from __future__ import annotations

from typing import Final

import numpy as np

from kingbus_node.binlog.constants import MAX_PACKET, EventType
from kingbus_node.serve.channel import Channel
from kingbus_node.serve.dump.outgoing import Bytes, Offsets, Outgoing, Selection
from kingbus_node.wire.errors import malformed

PREFIX: Final = b"\xef\x00"
_MAGIC: Final = 0xEF
_WANTED: Final = 1
_HEADER: Final = 4
_STATUS: Final = 1
_PREFIX_AT: Final = _HEADER + _STATUS
_SIZE_AT: Final = _PREFIX_AT + 9  # of the event's size, in a packet without prefix
_LONG: Final = MAX_PACKET - len(PREFIX)  # an event whose first packet is at least this long must be split again
_POSITION: Final = 8
_MAX_ACK: Final = 1 + _POSITION + 512

ENDS_TRANSACTION: Final = frozenset(
    (EventType.XID, EventType.QUERY, EventType.XA_PREPARE, EventType.TRANSACTION_PAYLOAD, EventType.QUERY_COMPRESSED)
)
"""The event types that can end a transaction."""


class SemiSyncOutgoing(Outgoing):
    """An `Outgoing` that adds the semi-sync prefix to every event."""

    def __init__(self, channel: Channel) -> None:
        super().__init__(channel)
        self._left = 0  # remaining payload bytes of the event that is being split again
        self._packet_left = 0  # how many of them fit in the current packet
        self._full = False  # the current packet has the maximum length
        self._ack_requested = False  # an acknowledgement was requested since the last flush
        self._last: tuple[Bytes, int] | None = None  # the buffer and packet offset of the last event

    def event(self, event: bytes) -> None:
        self._last = None
        self.packet(b"\0" + PREFIX + event)

    def stored(self, stored: Selection, *, acknowledge: bool = False) -> None:
        firsts = stored.packets[np.isin(stored.packets, stored.events, assume_unique=True)]
        long = firsts[_lengths(stored.data, firsts) >= _LONG]
        for start, end in zip(stored.starts, stored.ends, strict=True):
            at = start
            if self._left:
                at = _next(firsts, start, end)
                self._split(stored, start, at)
            for cut in long[(long >= at) & (long < end)].tolist():
                self._short(stored, firsts, at, cut)
                at = _next(firsts, cut + 1, end)
                self._begin(stored, cut, at)
            self._short(stored, firsts, at, end)
        if acknowledge and self._last is not None:
            buffer, packet = self._last
            buffer[packet + _PREFIX_AT + 1] = _WANTED
            self._channel.sequence = 1
            self._ack_requested = True

    def flush(self) -> bool:
        sent = super().flush()
        if self._ack_requested:
            self._ack_requested = False
            self._channel.restart_pieces()
        return sent

    def _short(self, stored: Selection, firsts: Offsets, start: int, end: int) -> None:
        """Add a range of events that each fit in one packet, including the prefix."""
        if start == end:
            return
        these = firsts[np.searchsorted(firsts, start) : np.searchsorted(firsts, end)] - start
        places = np.repeat(these + _PREFIX_AT, len(PREFIX))
        out = np.insert(stored.data[start:end], places, np.tile(np.frombuffer(PREFIX, np.uint8), len(these)))
        at = these + len(PREFIX) * np.arange(len(these))
        lengths = _lengths(out, at) + len(PREFIX)
        for byte in range(3):
            out[at + byte] = lengths >> 8 * byte & 0xFF
        self.number(out, at)
        self._last = (out, int(at[-1])) if len(at) else None
        self._pending.append(out.data)

    def _begin(self, stored: Selection, start: int, end: int) -> None:
        """Add the first part of an event that needs several packets once it has the prefix."""
        size = int.from_bytes(stored.view[start + _SIZE_AT : start + _SIZE_AT + 4], "little")
        self._left, self._packet_left = _STATUS + len(PREFIX) + size, 0
        self._payload(memoryview(b"\0" + PREFIX))
        self._split(stored, start, end, skip=_PREFIX_AT)

    def _split(self, stored: Selection, start: int, end: int, skip: int = 0) -> None:
        """Add a range of an event that is being split again, without its original packet headers."""
        inside = stored.packets[(stored.packets >= start + (skip > 0)) & (stored.packets < end)]
        at = start + skip
        for header in inside.tolist():
            self._payload(stored.view[at:header])
            at = header + _HEADER
        self._payload(stored.view[at:end])

    def _payload(self, data: memoryview) -> None:
        self._last = None
        while len(data):
            if not self._packet_left:
                self._header(min(self._left, MAX_PACKET))
            part = data[: self._packet_left]
            self._pending.append(part)
            self._packet_left -= len(part)
            self._left -= len(part)
            data = data[len(part) :]
            if not self._left and self._full:
                self._header(0)  # a full packet is always followed by another, even an empty one

    def _header(self, length: int) -> None:
        self._pending.append(length.to_bytes(3, "little") + bytes((self._channel.sequence,)))
        self._channel.sequence = (self._channel.sequence + 1) & 0xFF
        self._packet_left, self._full = length, length == MAX_PACKET


def _lengths(data: Bytes, packets: Offsets) -> Offsets:
    """Return the payload lengths from the packets' headers."""
    low, middle, high = (data[packets + byte].astype(np.int64) for byte in range(3))
    return low | middle << 8 | high << 16


def _next(firsts: Offsets, start: int, end: int) -> int:
    """Return the offset of the first event at or after `start`, or `end` if there is none before it."""
    at = int(np.searchsorted(firsts, start))
    return min(int(firsts[at]), end) if at < len(firsts) else end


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
            self._take(packet)

    def _take(self, packet: bytes) -> None:
        if len(packet) == 1:
            return  # COM_QUIT; the end of the connection follows
        if len(packet) < 1 + _POSITION or packet[0] != _MAGIC:
            raise malformed("expected a semi-sync acknowledgement, got another packet")
        self.count += 1
        self.position = int.from_bytes(packet[1 : 1 + _POSITION], "little")
        self.file = packet[1 + _POSITION :].split(b"\0", 1)[0].decode("utf-8", "replace")
