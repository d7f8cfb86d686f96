"""Messages on a stream of bytes: frames, and the buffer in which they arrive. No I/O.

A frame is ``head length u32 | tail length u32 | CRC-32 u32 of the head | head | tail``, little-endian. The head is the
message without the bytes of entries, which are the tail: those carry checksums of their own, which a follower verifies
before it stores them, so nothing is computed twice. Heads that begin with a byte of 0x80 and more are the link's own
(`Ping`, `Pong`).

Nothing is believed before it is checked: lengths have limits, and memory grows with what arrives, not with what is
announced. A byte of a long frame costs no more than one of a short one, however small the pieces are in which it comes:
with TLS they have 16 KiB, and whoever takes them in answers no heartbeat meanwhile.
"""

from __future__ import annotations

import mmap
import struct
from dataclasses import dataclass
from typing import Final, TypeAlias

from kingbus_node.raft.errors import ProtocolError
from kingbus_node.raft.messages import Append, AppendReply, Message, Part, decode, encode
from kingbus_node.raft.own_disk import Standing
from kingbus_node.store.durable import FileSlice
from kingbus_node.util.crc import crc32

FRAME_SIZE: Final = 12
MAX_HEAD: Final = 64 << 20
"""A snapshot's state is the biggest: GTID sets of many servers, and facts."""
MAX_TAIL: Final = 160 << 20
"""One entry may have 64 MiB of events, a packet table and a meta field."""

_FRAME = struct.Struct("<III")
_BEAT = struct.Struct("<BQ")
_TELLING = struct.Struct("<BQQQQ")
_PING, _PONG, _TELLING_PING = 0xF0, 0xF1, 0xF2
_LONG = 64 << 10
_JOINED = 8 << 10  # bytes of entries up to which a frame is copied into one buffer
_KEPT = 17 << 20  # bytes of a buffer that is kept for a while: an entry with a packet of 16 MiB, the longest, fits
_PATIENCE = 256  # pieces that arrive before it goes


@dataclass(frozen=True, slots=True)
class Ping:
    """Are you there? `clock` comes back in the answer: microseconds of the sender's clock.

    :param standing: how far the sender's disk is; None for a peer of version 1, which would not understand it
    """

    clock: int
    standing: Standing | None = None


@dataclass(frozen=True, slots=True)
class Pong:
    """The answer to a `Ping`."""

    clock: int


Framed: TypeAlias = "Message | Ping | Pong"


def encode_frame(message: Framed) -> list[Part]:
    """A message as buffers to be sent one behind the other. A short frame is one buffer, and so one system call and one
    TLS record; the entries of a long one are not copied.
    """
    tail: list[Part] = []
    match message:
        case Append() | AppendReply():
            first, *tail = encode(message)
            head = bytes(first)
        case Ping(clock, standing):
            head = _BEAT.pack(_PING, clock)
            if standing is not None:
                numbers = standing.incarnation, standing.term, standing.committed
                head = _TELLING.pack(_TELLING_PING, clock, *numbers)
        case Pong(clock):
            head = _BEAT.pack(_PONG, clock)
        case _:
            head = b"".join(map(bytes, encode(message)))
    length = sum(map(len, tail))
    head = _FRAME.pack(len(head), length, crc32(head)) + head
    if length <= _JOINED and FileSlice not in map(type, tail):
        return [head + b"".join(tail)]  # type: ignore[arg-type]
    return [head, *tail]


def decode_frame(frame: memoryview, head_length: int) -> Framed:
    """The message of a frame without its first `FRAME_SIZE` bytes; the bytes of entries are views of it.

    :raises ProtocolError: it is not exactly one message
    """
    if head_length and frame[0] >= 0x80:
        try:
            if frame[0] == _TELLING_PING:
                _, clock, *standing = _TELLING.unpack(frame)
                return Ping(clock, Standing(*standing))
            kind, clock = _BEAT.unpack(frame)
        except struct.error as error:
            raise ProtocolError(f"a frame of {len(frame)} bytes cannot be read: {error}") from error
        if kind not in (_PING, _PONG):
            raise ProtocolError(f"a frame of unknown kind {kind:#x}")
        return Ping(clock) if kind == _PING else Pong(clock)
    return decode(frame)


class FrameReader:
    """The bytes that arrive on one connection, cut into frames. ::

        count = socket.recv_into(reader.space())
        reader.received(count)
        while (message := reader.next()) is not None: ...

    What a message refers to is valid until the next call of ``space``.

    :param size: bytes of the buffer. A longer frame gets a longer one, which goes when none has come for a while: where
        there is one there are often more, and fresh memory costs more than what is received into it
    """

    def __init__(self, size: int) -> None:
        self._size = size
        self._whole = _memory(size)
        self._start = self._end = 0
        self._patience = 0

    def space(self) -> memoryview:
        """Where the next bytes belong: at least one byte."""
        held = self._end - self._start
        if not held and not self._patience and len(self._whole) == self._size:  # the rule, with short messages
            self._start = self._end = 0
            return self._whole
        wanted, room = self._wanted(), len(self._whole)
        if wanted > self._size:
            self._patience = _PATIENCE
            room = max(room, wanted)
        elif self._patience and room <= _KEPT:
            self._patience -= 1
        elif held < self._size:
            room = self._size
        if room != len(self._whole):
            self._move(held, _memory(room))
        elif held == 0:
            self._start = self._end = 0
        elif self._start + wanted > room or self._start > room // 2:
            self._move(held, self._whole)
        # A long frame is received to its end and not beyond it, so that what follows need not be moved up.
        end = self._start + wanted
        return self._whole[self._end : end if held >= _LONG and end <= room else None]

    def _move(self, held: int, whole: memoryview) -> None:
        """What has arrived is at the beginning of `whole` from now on."""
        whole[:held] = self._whole[self._start : self._end]
        self._whole, self._start, self._end = whole, 0, held

    def received(self, count: int) -> None:
        """So many bytes were put into ``space``."""
        self._end += count

    def next(self) -> Framed | None:
        """The next message that is there as a whole.

        :raises ProtocolError: the peer does not keep to the protocol
        """
        if self._end - self._start < FRAME_SIZE:
            return None
        wanted = self._wanted()
        if self._end - self._start < wanted:
            return None
        head_length, _, crc = _FRAME.unpack_from(self._whole, self._start)
        frame = self._whole[self._start + FRAME_SIZE : self._start + wanted]
        if crc32(frame[:head_length]) != crc:
            raise ProtocolError("a frame does not match its checksum")
        self._start += wanted
        return decode_frame(frame, head_length)

    def _wanted(self) -> int:
        """Bytes of the next frame, or of its lengths as long as these are not there."""
        if self._end - self._start < FRAME_SIZE:
            return FRAME_SIZE
        head, tail, _ = _FRAME.unpack_from(self._whole, self._start)
        if not 0 < head <= MAX_HEAD or tail > MAX_TAIL:
            raise ProtocolError(f"a frame of {head} and {tail} bytes; expected 1 to {MAX_HEAD}, and 0 to {MAX_TAIL}")
        return FRAME_SIZE + int(head) + int(tail)


def _memory(size: int) -> memoryview:
    """So many bytes, as zeros. They take up memory only where something was written, so there can be room for all that
    was announced.
    """
    return memoryview(mmap.mmap(-1, size, flags=mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS))
