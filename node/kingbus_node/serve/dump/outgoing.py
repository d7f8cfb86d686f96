"""Numbers and batches the outgoing packets of one dump.

Stored packets have no sequence numbers: each connection numbers them from 1, modulo 256. For a block of thousands of
packets, that is one numpy assignment into the read buffer.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from itertools import accumulate, chain
from typing import Final

import numpy as np
import numpy.typing as npt

from kingbus_node.binlog.constants import MAX_PACKET
from kingbus_node.binlog.scan import EVENT_AT
from kingbus_node.binlog.stream import Reader
from kingbus_node.serve.channel import ClientChannel
from kingbus_node.wire.compression import Buffer
from kingbus_node.wire.packet import frame

Bytes = npt.NDArray[np.uint8]
Offsets = npt.NDArray[np.int64]

_SEQUENCE_AT: Final = 3
_NUMBERS: Final = bytes(range(256))
_JOIN_MIN_PARTS: Final = 64
_JOIN_MAX_SPAN: Final = 16384


@dataclass(frozen=True, slots=True)
class Selection:
    """The parts of a log block to send."""

    view: memoryview  # the block's bytes
    data: Bytes  # the same bytes, writable
    events: Offsets  # of the packets that begin an event
    packets: Offsets  # of the packets to send
    starts: list[int]  # with `ends`: the byte ranges to send, ordered and not overlapping
    ends: list[int]


def as_packets(events: Sequence[bytes]) -> tuple[bytes, list[int]]:
    """Return events that each fit in a packet as the log stores them, and the offsets of those packets."""
    data = b"".join([part for event in events for part in ((len(event) + 1).to_bytes(EVENT_AT, "little"), event)])
    return data, list(accumulate([len(event) + EVENT_AT for event in events[:-1]], initial=0))


class Outgoing:
    """An ordered queue of packets to send. Buffers that were added must not change before `flush`."""

    _before_event = b"\0"  # in a packet's payload

    def __init__(self, channel: ClientChannel) -> None:
        self._channel = channel
        self._pending: list[Buffer] = []

    def add_packet(self, payload: Buffer) -> None:
        """Queue a packet that does not come from the log, splitting it if necessary."""
        buffers, self._channel.sequence = frame(payload, self._channel.sequence)
        self._pending += buffers

    def add_event(self, event: bytes) -> None:
        """Queue an event that is not sent straight from a log block, such as an artificial one."""
        self.add_packet(self._before_event + event)

    def add_events(self, events: Sequence[bytes], *, request_ack: bool) -> None:
        """Queue one or more events that each fit in a packet. For `request_ack`, see `add_stored`."""
        packed, offsets = as_packets(events)
        data = bytearray(packed)
        packets = np.array(offsets, np.int64)
        whole = Selection(memoryview(data), np.frombuffer(data, np.uint8), packets, packets, [0], [len(data)])
        self.add_stored(whole, request_ack=request_ack)

    def send_large(self, size: int, chunks: Iterable[bytes]) -> None:
        """Send the queue, and then an event of any size. If `chunks` fails, abort the connection: the client would take
        an error packet for part of the event.
        """
        payload = Reader(chain([self._before_event], chunks))
        left = len(self._before_event) + size
        length = MAX_PACKET
        try:
            while length == MAX_PACKET:  # a full packet is always followed by another, even an empty one
                length = min(left, MAX_PACKET)
                left -= length
                self._add_header(length)
                for chunk in payload.chunks(length):
                    self._pending.append(chunk)
                    self.flush()
            self.flush()
        except Exception:
            self._channel.abort()
            raise

    def _add_header(self, length: int) -> None:
        self._pending.append(length.to_bytes(3, "little") + bytes((self._channel.sequence,)))
        self._channel.sequence = (self._channel.sequence + 1) & 0xFF

    def renumber(self, data: Bytes, packets: Offsets) -> None:
        """Give the packets whose headers begin at `packets` in `data` the next sequence numbers. Does not add them."""
        first = self._channel.sequence
        data[_SEQUENCE_AT:][packets] = np.frombuffer(
            _NUMBERS * (len(packets) // 256 + 2), np.uint8, len(packets), first
        )
        self._channel.sequence = (first + len(packets)) & 0xFF

    def add_stored(self, parts: Selection, *, request_ack: bool = False) -> None:
        """Add parts of a block. Many short parts are joined, so that each does not need its own I/O vector.
        `request_ack`: ask a semi-sync replica to acknowledge the last event.
        """
        del request_ack  # for semi-synchronous replication
        self.renumber(parts.data, parts.packets)
        starts = parts.starts
        ends = parts.ends
        ranges = map(parts.view.__getitem__, map(slice, starts, ends, strict=False))
        if len(starts) >= _JOIN_MIN_PARTS and ends[-1] - starts[0] <= len(starts) * _JOIN_MAX_SPAN:
            self._pending.append(b"".join(ranges))
        else:
            self._pending += ranges

    def flush(self) -> bool:
        """Send the queue, blocking until the client takes it. Return False if the queue was empty."""
        if not self._pending:
            return False
        pending, self._pending = self._pending, []
        self._channel.send(pending)
        return True
