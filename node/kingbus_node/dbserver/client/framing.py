"""Splits received bytes into packets in their stored form.

Without semi-sync, the source's packets are stored unchanged except for their sequence numbers. So they are received
directly into the buffer whose slices become the payloads of log entries, without a copy.

A `Framer` owns that buffer. The caller receives into `free_space()`, reports the count with `received()`, takes the new
packets with `frame()`, and passes the ranges that became entries to `release()`; the rest is carried over. Memory is
bounded by the unreleased bytes, one packet and one block.
"""

import contextlib
import mmap
import weakref
from collections.abc import Sequence
from dataclasses import dataclass
from struct import Struct
from typing import Final

import numpy as np

from kingbus_node.binlog.checksum import crc_assuming_valid
from kingbus_node.binlog.constants import MAX_PACKET
from kingbus_node.binlog.scan import (
    CONTINUATION,
    EVENT_AT,
    OFFSET_MASK,
    PACKET_HEADER,
    Offsets,
    is_continued,
    packet_offsets,
)
from kingbus_node.dbserver.client.semisync import PREFIX as SEMI_SYNC_PREFIX
from kingbus_node.dbserver.client.semisync import PrefixStripper
from kingbus_node.dbserver.errors import Disconnected, DumpError, ServerError, StreamError
from kingbus_node.util.crc import crc32, crc32_combine

BLOCK: Final = 10 << 20
"""The usual buffer size in bytes: the largest read, plus unfinished data from earlier reads."""
READ_SIZE: Final = 4 << 20
"""Maximum bytes per read, unless a packet is longer: as many small events as fit the CPU caches."""
MAX_READ_SIZE: Final = 8 << 20
"""Maximum bytes per read for large events. Each read costs a millisecond of Python, whatever its size."""
_EVENTS_PER_READ: Final = 40_000
"""The target number of events per read, within the limits `READ_SIZE` and `MAX_READ_SIZE`."""
MAX_SPARE: Final = 8
MIN_FREE: Final = 256 << 10
EARLY_CRC_FROM: Final = 16 << 10
"""The average event size in bytes from which checksums are computed on arrival (`Framer.received`)."""
COPY_BELOW: Final = 128 << 10
"""Released ranges with fewer bytes than this in total are copied, instead of giving the whole buffer away."""

_HEADER = Struct("<I")
_ERR: Final = 0xFF
_EOF: Final = 0xFE


@dataclass(frozen=True, slots=True)
class Frame:
    """The packets received since the last frame. They are contiguous in `Framer.buffer`, and end at `end`.

    `acks`: ascending indexes of the packets whose events need a semi-sync acknowledgement.
    `verified`: every packet is known to be one event with a correct CRC32.
    """

    packets: Offsets
    end: int
    acks: Sequence[int]
    verified: bool = False


class Buffers:
    """A pool of buffers, to which each returns when its last view is gone. Fresh memory costs a page fault per 4 KiB,
    which is a large part of the reader's CPU time while it catches up.
    """

    def __init__(self, size: int = BLOCK) -> None:
        self.size = size
        self._free: list[mmap.mmap] = []

    def get(self, size: int) -> memoryview:
        if size > self.size:
            return np.empty(size, dtype=np.uint8).data
        memory = self._free.pop() if self._free else self._map()
        array = np.frombuffer(memory, dtype=np.uint8)
        # The array is freed with its last view, which may happen in any thread.
        weakref.finalize(array, _keep, self._free, memory).atexit = False
        return array.data

    def _map(self) -> mmap.mmap:
        memory = mmap.mmap(-1, self.size, flags=mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS)
        with contextlib.suppress(OSError, AttributeError):  # a kernel without huge pages, or not Linux
            memory.madvise(mmap.MADV_HUGEPAGE)
        return memory


def _keep(free: list[mmap.mmap], memory: mmap.mmap) -> None:
    if len(free) < MAX_SPARE:
        free.append(memory)


class Framer:
    """The receive buffer of one dump. Splits the received bytes into whole packets, without semi-sync prefixes."""

    def __init__(self, *, semi_sync: bool, buffers: Buffers | None = None) -> None:
        self._buffers = buffers or Buffers()
        self.buffer = self._buffers.get(self._buffers.size)
        """The packets of the frames. `free_space` may replace the buffer; only `release` and `drop` shift offsets."""
        self._stripper = PrefixStripper() if semi_sync else None
        self.done = 0  # end of the finished packets
        self._raw = 0  # start of the unprocessed bytes: `done` plus the stripper's unfinished packet
        self._fill = 0
        self._continued = False
        self._crc: int | None = None  # CRC-32 of the bytes from `_raw` on, while events are large
        self._before = EVENT_AT + (SEMI_SYNC_PREFIX if semi_sync else 0)
        self._end: ServerError | None = None
        self.read_size = READ_SIZE
        """The number of bytes to read at once, based on the size of recent events."""

    @property
    def is_empty(self) -> bool:
        """Whether the buffer is empty, and the stream continues with a new event."""
        return not self._fill and not self._continued and self._end is None

    def append(self, data: bytes) -> None:
        """Add bytes that were received elsewhere."""
        for start in range(0, len(data), MIN_FREE):
            part = data[start : start + MIN_FREE]
            self.free_space()[: len(part)] = part
            self.received(len(part))

    def free_space(self) -> memoryview:
        """Return the space to receive into. It is large enough for the rest of the current packet."""
        wanted = self._fill + MIN_FREE
        if self._fill - self._raw >= PACKET_HEADER:
            length = _HEADER.unpack_from(self.buffer, self._raw)[0] & MAX_PACKET
            wanted = max(wanted, self._raw + PACKET_HEADER + length)
        if wanted > len(self.buffer):
            grown = self._buffers.get(max(wanted + MIN_FREE, self._buffers.size))
            grown[: self._fill] = self.buffer[: self._fill]
            self.buffer = grown
        return self.buffer[self._fill : self._fill + max(wanted - self._fill, self.read_size)]

    def received(self, count: int) -> None:
        """Record that `count` bytes were received into `free_space()`.

        Large events are checksummed here, while the bytes are in the CPU cache, which is three times as fast as doing
        it later. One CRC covers all of them, because its expected value follows from their lengths.
        """
        if self._crc is not None:
            self._crc = crc32(self.buffer[self._fill : self._fill + count], self._crc)
        self._fill += count

    def frame(self) -> Frame:
        """Return the complete packets, if any. If a non-event packet follows them, `check_end` raises its error."""
        begin = self.done
        packets, end = packet_offsets(self.buffer, self._raw, self._fill, self._continued)
        if not len(packets):
            return Frame(packets, begin, ())
        cut = self._find_end(packets)
        if cut is not None:
            end = int(packets[cut]) & OFFSET_MASK
            packets = packets[:cut]
            self._fill = end
            if not len(packets):
                return Frame(packets, begin, ())
        verified = self._check_crc(packets, end)
        self._continued = is_continued(self.buffer, packets, self._continued)
        self.read_size = min(MAX_READ_SIZE, max(READ_SIZE, (end - begin) // len(packets) * _EVENTS_PER_READ))
        acks: Sequence[int] = ()
        if self._stripper is None:
            self.done = self._raw = end
        else:
            write = self.done + self._stripper.pending
            packets, acks, written = self._stripper.strip(self.buffer, packets, end, write)
            self._move(end, written)
            self.done = written - self._stripper.pending
            self._raw = written
        bytes_ = np.frombuffer(self.buffer, dtype=np.uint8)
        bytes_[(packets & np.uint32(OFFSET_MASK)).astype(np.int64) + 3] = 0  # sequence numbers
        return Frame(packets, self.done, acks, verified)

    def _check_crc(self, packets: Offsets, end: int) -> bool:
        """Return whether the CRC computed on arrival proves that every one of `packets` is an intact event. If not,
        they are verified later. If events are large, start the CRC of the bytes after `end`.
        """
        crc = self._crc
        self._crc = None
        if (end - self._raw) // len(packets) < EARLY_CRC_FROM:
            return False
        rest = self._crc = crc32(self.buffer[end : self._fill])
        if crc is None or int(packets.max()) >= CONTINUATION or is_continued(self.buffer, packets):
            return False
        at = packets.astype(np.int64)
        if int(np.diff(at, append=end).min()) <= self._before:
            return False
        expected = crc_assuming_valid(self.buffer, at, end, prefix=self._before)
        return crc32_combine(expected, rest, self._fill - end) == crc

    def check_end(self) -> None:
        """Raise the error that ended the stream, if any: an ERR packet, EOF (at shutdown), or another non-event."""
        if self._end is not None:
            raise self._end

    def _move(self, source: int, target: int) -> None:
        if source != target:
            self.buffer[target : target + self._fill - source] = self.buffer[source : self._fill]
            self._fill -= source - target

    def _find_end(self, packets: Offsets) -> int | None:
        """Return the index of the first packet that is not part of an event, and set `_end` to its error."""
        first = np.flatnonzero(packets < CONTINUATION)
        status = packets[first].astype(np.int64) + PACKET_HEADER
        # An empty packet has no status byte, so this may read past the received bytes. Such a packet is invalid anyway.
        status_bytes = np.frombuffer(self.buffer, dtype=np.uint8)[np.minimum(status, len(self.buffer) - 1)]
        if not status_bytes.any():
            return None
        i = int(np.argmax(status_bytes != 0))
        start = int(status[i])
        length = _HEADER.unpack_from(self.buffer, start - PACKET_HEADER)[0] & MAX_PACKET
        self._end = _error_of(bytes(self.buffer[start : start + min(length, 4096)]))
        return int(first[i])

    def drop(self, start: int, end: int) -> None:
        """Remove the finished packets in `buffer[start:end]`. Later offsets decrease by `end - start`."""
        self.buffer[start : start + self._fill - end] = self.buffer[end : self._fill]
        count = end - start
        self.done -= count
        self._raw -= count
        self._fill -= count

    def release(self, ranges: Sequence[tuple[int, int]], keep: int) -> list[memoryview]:
        """Hand out the ascending `(start, end)` ranges of the buffer as views that never change, for entry payloads.

        Everything before `keep`, which is at or after the end of the last range, is discarded, and `keep` becomes
        offset 0.
        """
        total = sum(end - start for start, end in ranges)
        old = self.buffer
        if total < COPY_BELOW:
            views = [memoryview(bytes(old[start:end])) for start, end in ranges]
            self.drop(0, keep)
            return views
        views = [old[start:end].toreadonly() for start, end in ranges]
        rest = self._fill - keep
        self.buffer = self._buffers.get(max(self._buffers.size, rest + MIN_FREE))
        self.buffer[:rest] = old[keep : self._fill]
        self.done -= keep
        self._raw -= keep
        self._fill = rest
        return views


def _error_of(payload: bytes) -> ServerError:
    if payload[:1] == bytes([_ERR]) and len(payload) >= 3:
        code = int.from_bytes(payload[1:3], "little")
        text = payload[3:]
        state = "HY000"
        if text[:1] == b"#" and len(text) >= 6:
            state = text[1:6].decode("ascii", "replace")
            text = text[6:]
        return DumpError(code, state, text.decode("utf-8", "replace"))
    if payload[:1] == bytes([_EOF]) and len(payload) <= 5:
        return Disconnected("the source ended the stream; it may be shutting down")
    if not payload:
        return StreamError("expected an event, found an empty packet")
    return StreamError(f"expected an event (status byte 0x00), found a packet that begins with 0x{payload[0]:02x}")
