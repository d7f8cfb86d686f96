"""The framing of messages on a byte stream, and the receive buffer. No I/O.

A frame is ``head length u32 | tail length u32 | CRC-32 u32 of the head | head | tail``, little-endian. The tail is the
bytes of the entries, and the head is the rest of the message. The CRC omits the tail because entries have their own
checksums, which a follower verifies before storing them. A head whose first byte is 0x80 or more is a `Ping` or `Pong`.

Input is untrusted: lengths are limited, and memory grows with the bytes received, not with the length announced.
Receiving takes linear time however small the pieces are. That matters with TLS, whose records have 16 KiB, because the
receiving thread answers no heartbeats meanwhile.
"""

import mmap
import struct
from dataclasses import dataclass
from typing import Final

from kingbus_node.raft.errors import ProtocolError
from kingbus_node.raft.incarnation import DurableProgress
from kingbus_node.raft.messages import Append, AppendReply, Message, Part, decode, encode
from kingbus_node.store.durable import FileSlice
from kingbus_node.util.crc import crc32

FRAME_SIZE: Final = 12
MAX_HEAD: Final = 64 << 20
"""The size limit of a frame's head. The largest is a snapshot's state: many GTID sets, and the cluster metadata."""
MAX_TAIL: Final = 160 << 20
"""The size limit of a frame's tail. One entry may have 64 MiB of events, a packet table and a meta field."""

_FRAME = struct.Struct("<III")
_KEEPALIVE = struct.Struct("<BQ")
_PROGRESS = struct.Struct("<BQQQQ")
_PING, _PONG, _PROGRESS_PING = 0xF0, 0xF1, 0xF2
_LONG = 64 << 10
_MAX_JOINED = 8 << 10  # a frame with at most this many bytes of entries is copied into one buffer
_MAX_KEPT = 17 << 20  # the largest buffer to keep for reuse; it fits an entry with a maximum packet of 16 MiB
_KEEP_READS = 256  # the number of reads without a long frame after which that buffer is freed


@dataclass(frozen=True, slots=True)
class Ping:
    """A keepalive whose `Pong` echoes `clock` (microseconds). A peer of protocol version 1 gets no `progress`."""

    clock: int
    progress: DurableProgress | None = None


@dataclass(frozen=True, slots=True)
class Pong:
    clock: int


type Framed = Message | Ping | Pong


def encode_frame(message: Framed) -> list[Part]:
    """Encode a message as buffers to send in order.

    A short frame is one buffer, and so one system call and one TLS record. The entries of a long one are not copied.
    """
    tail: list[Part] = []
    match message:
        case Append() | AppendReply():
            first, *tail = encode(message)
            head = bytes(first)
        case Ping(clock, progress):
            head = _KEEPALIVE.pack(_PING, clock)
            if progress is not None:
                numbers = progress.incarnation, progress.term, progress.committed
                head = _PROGRESS.pack(_PROGRESS_PING, clock, *numbers)
        case Pong(clock):
            head = _KEEPALIVE.pack(_PONG, clock)
        case _:
            head = b"".join(map(bytes, encode(message)))
    length = sum(map(len, tail))
    head = _FRAME.pack(len(head), length, crc32(head)) + head
    if length <= _MAX_JOINED and FileSlice not in map(type, tail):
        return [head + b"".join(tail)]  # type: ignore[arg-type]
    return [head, *tail]


def _decode_keepalive(frame: memoryview) -> Ping | Pong:
    try:
        if frame[0] == _PROGRESS_PING:
            _, clock, *progress = _PROGRESS.unpack(frame)
            return Ping(clock, DurableProgress(*progress))
        kind, clock = _KEEPALIVE.unpack(frame)
    except struct.error as error:
        raise ProtocolError(f"cannot decode a frame of {len(frame)} bytes: {error}") from error
    if kind not in (_PING, _PONG):
        raise ProtocolError(f"unknown frame type {kind:#x}")
    return Ping(clock) if kind == _PING else Pong(clock)


class FrameReader:
    """The receive buffer of one connection, which splits the bytes into frames. ::

        messages = reader.received(socket.recv_into(reader.space()))

    A message's buffers are valid until the next call to ``space``.

    :param size: the normal buffer size in bytes. A longer frame gets a larger buffer, which is kept for a while: long
        frames often come in runs, and faulting in new memory costs more than receiving into it
    """

    def __init__(self, size: int) -> None:
        self._size = size
        self._buffer = _allocate(size)
        self._start = self._end = 0
        self._wanted = FRAME_SIZE  # the size of the next frame, once its lengths have arrived
        self._reads_left = 0

    def space(self) -> memoryview:
        """Return the buffer to receive into. It is never empty."""
        pending = self._end - self._start
        if not pending and not self._reads_left and len(self._buffer) == self._size:  # the common case: short messages
            self._start = self._end = 0
            return self._buffer
        wanted = self._wanted
        size = len(self._buffer)
        if wanted > self._size:
            self._reads_left = _KEEP_READS
            size = max(size, wanted)
        elif self._reads_left and size <= _MAX_KEPT:
            self._reads_left -= 1
        elif pending < self._size:
            size = self._size
        if size != len(self._buffer):
            self._move(pending, _allocate(size))
        elif pending == 0:
            self._start = self._end = 0
        elif self._start + wanted > size or self._start > size // 2:
            self._move(pending, self._buffer)
        # Stop at the end of a long frame, so that the following bytes need not be moved.
        end = self._start + wanted
        return self._buffer[self._end : end if pending >= _LONG and end <= size else None]

    def _move(self, pending: int, buffer: memoryview) -> None:
        """Move the `pending` undecoded bytes to the start of `buffer`, and receive into that from now on."""
        buffer[:pending] = self._buffer[self._start : self._end]
        self._buffer = buffer
        self._start = 0
        self._end = pending

    def received(self, count: int) -> list[Framed]:
        """Take `count` bytes written to ``space``, and return the completed messages. Raises ProtocolError."""
        self._end += count
        messages: list[Framed] = []
        while self._end - self._start >= FRAME_SIZE:
            head, tail, crc = _FRAME.unpack_from(self._buffer, self._start)
            if not 0 < head <= MAX_HEAD or tail > MAX_TAIL:
                raise ProtocolError(
                    f"invalid frame lengths {head} and {tail}: expected 1 to {MAX_HEAD} and 0 to {MAX_TAIL}"
                )
            self._wanted = FRAME_SIZE + head + tail
            if self._end - self._start < self._wanted:
                break
            frame = self._buffer[self._start + FRAME_SIZE : self._start + self._wanted]
            if crc32(frame[:head]) != crc:
                raise ProtocolError("a frame does not match its checksum")
            self._start = self._start + self._wanted
            self._wanted = FRAME_SIZE
            messages.append(decode(frame) if frame[0] < 0x80 else _decode_keepalive(frame))
        return messages


def _allocate(size: int) -> memoryview:
    """Allocate a zeroed buffer. Only written pages use memory, so it is safe to allocate an announced length."""
    return memoryview(mmap.mmap(-1, size, flags=mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS))
