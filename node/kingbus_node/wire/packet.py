"""Packet framing: a 3-byte little-endian length, a sequence byte, and the payload.

A payload of 16 MiB - 1 bytes or more is split. A full packet (length 0xffffff) means that another follows, so the last
one is shorter, and empty if the payload's length is a multiple of 0xffffff. Sequence numbers count packets, wrap from
255 to 0, and restart at 0 with every command. ("MySQL Packets" in the protocol documentation.)
"""

from collections.abc import Callable
from typing import Final

from kingbus_node.wire.errors import out_of_order, too_large

MAX_PACKET: Final = 0xFFFFFF
"""The most payload bytes that one packet can carry."""
HEADER: Final = 4


def frame(payload: bytes | bytearray | memoryview, sequence: int) -> tuple[list[bytes | memoryview], int]:
    """Frame `payload`. Returns the buffers to send (headers and uncopied slices), and the next sequence number."""
    view = memoryview(payload).cast("B")
    out: list[bytes | memoryview] = []
    at = 0
    while True:
        size = min(len(view) - at, MAX_PACKET)
        out.append(size.to_bytes(3, "little") + bytes((sequence,)))
        if size:
            out.append(view[at : at + size])
        sequence = (sequence + 1) & 0xFF
        at += size
        if size < MAX_PACKET:
            return out, sequence


class PacketAssembler:
    """Reassembles a payload from its packets. Pass `feed` at most `wanted` bytes at a time, until it returns one.

    `limit`: the largest payload in bytes, or a function that returns it for the first byte (the command). It is checked
    against the declared lengths before any data is buffered.
    `sequence`: the expected number of the next packet.
    """

    __slots__ = ("_body", "_expected", "_header", "_last", "_limit", "sequence")

    def __init__(self, limit: int | Callable[[int], int], sequence: int) -> None:
        self._limit = limit
        self.sequence = sequence
        self._header = bytearray()
        self._body = bytearray()
        self._expected = 0
        self._last = False

    @property
    def wanted(self) -> int:
        """The most bytes that may be fed next; at least 1 until the payload is complete."""
        if len(self._header) < HEADER:
            return HEADER - len(self._header)
        return self._expected - len(self._body)

    @property
    def buffered(self) -> int:
        return len(self._body)

    def feed(self, data: bytes) -> bytes | None:
        """Add `data`, and return the payload once complete. Raises `MalformedError` (too large, or out of order)."""
        if len(data) > self.wanted:
            raise ValueError(f"{len(data)} bytes fed where {self.wanted} were wanted")
        if len(self._header) < HEADER:
            self._header += data
            if len(self._header) < HEADER:
                return None
            self._start_packet()
        else:
            if callable(self._limit):
                self._limit = self._limit(data[0])
                self._check_size()
            self._body += data
        if len(self._body) < self._expected:
            return None
        if self._last:
            return bytes(self._body)
        self._header.clear()
        return None

    def _start_packet(self) -> None:
        size = int.from_bytes(self._header[:3], "little")
        expected, self.sequence = self.sequence, (self._header[3] + 1) & 0xFF
        if self._header[3] != expected:
            raise out_of_order()
        self._expected += size
        self._last = size < MAX_PACKET
        self._check_size()

    def _check_size(self) -> None:
        if not callable(self._limit) and self._expected > self._limit:
            raise too_large()
