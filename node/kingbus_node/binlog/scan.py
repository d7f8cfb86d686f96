"""Split a buffer into packets and events, without creating a Python object for each.

A binlog stream is a sequence of MySQL packets: a 3-byte length (little endian), a sequence byte, and the payload, which
is a status byte 0x00 and one event. A payload of 0xffffff bytes or more spans several packets: each packet of exactly
0xffffff bytes is continued, and the last is shorter, possibly empty. `packet_offsets` finds the packets; `Events`
gathers the event headers into numpy columns.

An item of a packet array is a u32. Bit 31 (`CONTINUATION`) marks a packet that continues the previous packet's event.
The other bits are the offset of the packet's header, so a buffer is at most 2 GiB.
"""

import re
from dataclasses import dataclass
from struct import Struct
from typing import Final

import numpy as np
import numpy.typing as npt

from kingbus_node.binlog.constants import (
    CHECKSUM_LENGTH,
    HEADER_LENGTH,
    MAX_PACKET,
    Buffer,
    ChecksumAlgorithm,
    EventType,
)
from kingbus_node.binlog.errors import BinlogError

type Offsets = npt.NDArray[np.uint32]
type Ints = npt.NDArray[np.int64]
type Bools = npt.NDArray[np.bool_]

CONTINUATION: Final = 0x80000000
"""Bit of a packet offset: the packet continues the event of the packet before it."""
OFFSET_MASK: Final = 0x7FFFFFFF
PACKET_HEADER: Final = 4
EVENT_AT: Final = 5
"""The offset from a packet's header to its event: 3 bytes of length, 1 of sequence, 1 of status."""

_U32 = Struct("<I")
_FEW_RANGES: Final = 64  # up to this many, or from `_LONG_RANGE` bytes on average, slicing is faster than a mask
_LONG_RANGE: Final = 256

COMPLETE: Final = -1
"""The value of `Events.missing` when the block's last event is complete."""

_FORMAT_DESCRIPTION: Final = int(EventType.FORMAT_DESCRIPTION)
_MIN_FORMAT_SIZE: Final = HEADER_LENGTH + 2 + 50 + 4 + 1 + 1 + CHECKSUM_LENGTH
_VERSION = re.compile(r"(\d{1,9})\.(\d{1,9})(?:\.(\d{1,9}))?")

_STATUS_AND_HEADER = np.dtype(
    [
        ("status", "u1"),
        ("timestamp", "<u4"),
        ("type", "u1"),
        ("server_id", "<u4"),
        ("size", "<u4"),
        ("log_pos", "<u4"),
        ("flags", "<u2"),
    ]
)


def event_of(packets: memoryview, packet: int) -> memoryview:
    """Return the event that starts in `packet`, an item of a packet array; only its first part if it is continued."""
    at = packet & OFFSET_MASK
    return packets[at + EVENT_AT : at + PACKET_HEADER + int.from_bytes(packets[at : at + 3], "little")]


def packet_offsets(buf: Buffer, start: int, end: int, continued: bool = False) -> tuple[Offsets, int]:
    """Find the packets that lie wholly within `buf[start:end]`.

    `continued` means that the first packet continues an event that began before `start`. Return the packet array, with
    offsets from the beginning of `buf`, and the offset of the first incomplete packet (`end` if there is none).
    `is_continued` tells whether that packet is a continuation.
    """
    if not 0 <= start <= end <= len(buf):
        raise ValueError(f"expected 0 <= start <= end <= {len(buf)}, found start {start}, end {end}")
    if end > OFFSET_MASK:
        raise ValueError(f"a buffer of packets holds at most {OFFSET_MASK} bytes, found {end}")
    # Each packet's offset depends on the previous one, so this loop cannot be vectorised. About 7 M packets/s.
    unpack = _U32.unpack_from
    out: list[int] = []
    append = out.append
    at = start
    last = end - PACKET_HEADER
    full: list[int] = [0] if continued else []
    while at <= last:
        length = unpack(buf, at)[0] & MAX_PACKET
        following = at + PACKET_HEADER + length
        if following > end:
            break
        append(at)
        at = following
        if length == MAX_PACKET:
            full.append(len(out))
    offsets = np.array(out, dtype=np.uint32)
    if full:
        marked = [i for i in full if i < len(out)]
        offsets[marked] |= np.uint32(CONTINUATION)
    return offsets, at


def is_continued(buf: Buffer, packets: Offsets, continued: bool = False) -> bool:
    """Return whether the packet after `packets` is a continuation; `continued` if `packets` is empty."""
    if not len(packets):
        return continued
    return bool(_U32.unpack_from(buf, int(packets[-1]) & OFFSET_MASK)[0] & MAX_PACKET == MAX_PACKET)


def packet_lengths(buf: Buffer, packets: Offsets) -> Ints:
    """Return each packet's payload length in bytes, without the 4-byte header."""
    if not len(packets):
        return np.zeros(0, dtype=np.int64)
    if int(packets[-1] & np.uint32(OFFSET_MASK)) + PACKET_HEADER > len(buf):
        raise ValueError(f"expected packets within a buffer of {len(buf)} bytes")
    # Every byte offset is a possible u32: a view with a stride of one byte lets one gather fetch them all.
    words: npt.NDArray[np.uint32] = np.ndarray((len(buf) - 3,), dtype="<u4", buffer=buf, strides=(1,))
    lengths: npt.NDArray[np.uint32] = words[packets & np.uint32(OFFSET_MASK)] & np.uint32(MAX_PACKET)
    return lengths.astype(np.int64)


def gather(buf: Buffer, at: Ints, dtype: np.dtype[np.void]) -> npt.NDArray[np.void]:
    """Copy one packed record of `dtype` from each offset in `at`; ValueError if one does not lie within `buf`."""
    if not len(at):
        return np.zeros(0, dtype=dtype)
    last = int(at.max())
    if last + dtype.itemsize > len(buf):
        raise ValueError(f"expected {dtype.itemsize} bytes at {last} in a buffer of {len(buf)}")
    records: npt.NDArray[np.void] = np.ndarray(
        (len(buf) - dtype.itemsize + 1,), dtype=f"V{dtype.itemsize}", buffer=buf, strides=(1,)
    )
    return records[at].view(dtype)


def join_ranges(buf: Buffer, starts: Ints, ends: Ints) -> bytes:
    """Concatenate one or more ascending ranges of `buf`, such as the events between the headers of packets."""
    if len(starts) <= _FEW_RANGES or ends[-1] - starts[0] >= _LONG_RANGE * len(starts):
        view = memoryview(buf)
        return b"".join([view[start:end] for start, end in zip(starts.tolist(), ends.tolist(), strict=True)])
    lengths = np.empty(2 * len(starts) - 1, np.int64)
    lengths[::2], lengths[1::2] = ends - starts, starts[1:] - ends[:-1]
    inside = np.zeros(len(lengths), np.bool_)
    inside[::2] = True
    keep = np.repeat(inside, lengths)
    return np.frombuffer(buf, np.uint8, len(keep), int(starts[0]))[keep].tobytes()


@dataclass(frozen=True, slots=True)
class Events:
    """The headers of the events that begin in a block of packets, one row per event, in order.

    All columns have the same length. The last event may extend past the block (`missing`).
    """

    start: Ints
    """The offset of the event's header in the buffer, 5 bytes after its packet's header."""
    packet: Ints
    """Index, in the packet array, of the packet that the event begins in."""
    type: npt.NDArray[np.uint8]
    timestamp: npt.NDArray[np.uint32]
    server_id: npt.NDArray[np.uint32]
    size: npt.NDArray[np.uint32]
    """Bytes of the event: header, body and checksum, however many packets it takes."""
    log_pos: npt.NDArray[np.uint32]
    """Where the next event begins in the source's file, modulo 2**32. 0: not in a file."""
    flags: npt.NDArray[np.uint16]
    missing: int | None
    """The bytes of the last event that follow in later packets (0: an empty packet follows), or `COMPLETE`. None if
    unknown, which happens only if None was passed to `gather`.
    """

    def __len__(self) -> int:
        return len(self.start)

    @classmethod
    def gather(cls, buf: Buffer, packets: Offsets, missing: int | None = COMPLETE) -> Events:
        """Read the event headers of `packets` (see `packet_offsets`). The last packet may extend past `buf`.

        `missing` is the previous block's value. If it is None (unknown), leading continuation packets are skipped
        unchecked. Raises BinlogError with the offset for a nonzero status byte, an incomplete header, event type 0,
        a size field that does not match the packets, or a missing or unexpected continuation packet.
        """
        lengths = packet_lengths(buf, packets)
        at = (packets & np.uint32(OFFSET_MASK)).astype(np.int64)
        first = (packets < CONTINUATION).nonzero()[0]
        starts = at[first]
        short = lengths[first] < 1 + HEADER_LENGTH
        if short.any():
            i = int(np.argmax(short))
            found = max(int(lengths[first[i]]) - 1, 0)
            raise BinlogError(f"expected an event of at least {HEADER_LENGTH} bytes, found {found}", int(starts[i]))
        header = gather(buf, starts + PACKET_HEADER, _STATUS_AND_HEADER)
        status = header["status"]
        if status.any():
            i = int(np.argmax(status != 0))
            where = int(starts[i]) + PACKET_HEADER
            raise BinlogError(f"expected status byte 0x00 before an event, found 0x{int(status[i]):02x}", where)
        kind = np.ascontiguousarray(header["type"])
        if not kind.all():
            where = int(starts[int(np.argmax(kind == 0))]) + EVENT_AT
            raise BinlogError("expected a binlog event, found type 0", where)
        size = np.ascontiguousarray(header["size"])
        return cls(
            start=starts + EVENT_AT,
            packet=first,
            type=kind,
            timestamp=np.ascontiguousarray(header["timestamp"]),
            server_id=np.ascontiguousarray(header["server_id"]),
            size=size,
            log_pos=np.ascontiguousarray(header["log_pos"]),
            flags=np.ascontiguousarray(header["flags"]),
            missing=_check_sizes(starts, first, lengths, size, missing),
        )

    def checksummed(self, buf: Buffer, algorithm: ChecksumAlgorithm) -> tuple[Bools, ChecksumAlgorithm]:
        """Return which events end with a CRC32, and the algorithm after the block, given the `algorithm` before it.

        A FORMAT_DESCRIPTION sets the algorithm for the following events. It always has a checksum itself, unless its
        server predates checksums.
        """
        out = np.full(len(self), algorithm is ChecksumAlgorithm.CRC32)
        for i in (self.type == _FORMAT_DESCRIPTION).nonzero()[0].tolist():
            start = int(self.start[i])
            algorithm = format_checksum(memoryview(buf)[start : start + int(self.size[i])])
            out[i] = algorithm is not ChecksumAlgorithm.UNDEFINED
            out[i + 1 :] = algorithm is ChecksumAlgorithm.CRC32
        return out, algorithm


def _check_sizes(
    starts: Ints, first: Ints, lengths: Ints, size: npt.NDArray[np.uint32], missing: int | None
) -> int | None:
    """Check the size fields against the packets, and return how many bytes of the last event are still missing."""
    if not len(lengths):
        return missing
    continues = int(lengths[-1]) == MAX_PACKET
    if len(first) == len(lengths) and not continues and missing in (COMPLETE, None):
        # The common case: each event is in one packet.
        wrong = size.astype(np.int64) + 1 != lengths
        if wrong.any():
            i = int(np.argmax(wrong))
            raise _wrong_size(int(size[i]), int(lengths[i]) - 1, int(starts[i]) + EVENT_AT)
        return COMPLETE
    total = np.concatenate(([0], np.cumsum(lengths)))
    leading = int(first[0]) if len(first) else len(lengths)
    if missing is not None:
        found = int(total[leading])
        unfinished = continues and not len(first)
        if missing == COMPLETE and leading:
            raise BinlogError("expected the beginning of an event, found a packet that continues one")
        if missing != COMPLETE and (not leading or found > missing or (found < missing and not unfinished)):
            raise BinlogError(f"expected {missing} more bytes of an event that began earlier, found {found}")
        if unfinished:
            return missing - found
    if not len(first):
        return None if missing is None and continues else COMPLETE
    # The packets of an event run from its first to the one before the next event's.
    actual = np.diff(total[np.append(first, len(lengths))]) - 1
    declared = size.astype(np.int64)
    wrong = actual != declared
    if continues and actual[-1] <= declared[-1]:
        wrong[-1] = False
    if wrong.any():
        i = int(np.argmax(wrong))
        raise _wrong_size(int(declared[i]), int(actual[i]), int(starts[i]) + EVENT_AT)
    return int(declared[-1] - actual[-1]) if continues else COMPLETE


def _wrong_size(field: int, actual: int, offset: int) -> BinlogError:
    return BinlogError(f"expected an event of {actual} bytes, as long as its packets, found size field {field}", offset)


def format_checksum(event: Buffer) -> ChecksumAlgorithm:
    """Return the checksum algorithm that a FORMAT_DESCRIPTION announces; UNDEFINED if its server predates checksums.

    Since MySQL 5.6.1 and MariaDB 5.3, the event always ends with the algorithm (u8) and four checksum bytes (WL#2540).
    Older servers are recognized by their version. Raises BinlogError if the version or the algorithm is invalid.
    """
    view = memoryview(event)
    if len(view) < _MIN_FORMAT_SIZE:
        raise BinlogError(
            f"expected a FORMAT_DESCRIPTION event of at least {_MIN_FORMAT_SIZE} bytes, found {len(view)}"
        )
    version = bytes(view[HEADER_LENGTH + 2 : HEADER_LENGTH + 52]).split(b"\0", 1)[0]
    if not has_checksums(version.decode("latin-1")):
        return ChecksumAlgorithm.UNDEFINED
    where = len(view) - CHECKSUM_LENGTH - 1
    byte = view[where]
    if byte not in (ChecksumAlgorithm.NONE, ChecksumAlgorithm.CRC32):
        raise BinlogError(f"expected checksum algorithm 0 (none) or 1 (CRC32), found {byte}", where)
    return ChecksumAlgorithm(byte)


def has_checksums(server_version: str) -> bool:
    """Return whether this server version supports event checksums: MySQL since 5.6.1, MariaDB since 5.3."""
    match = _VERSION.match(server_version)
    if match is None:
        raise BinlogError(f"expected a server version like 8.4.0, found {server_version!r}")
    number = tuple(int(part or 0) for part in match.groups())
    return number >= ((5, 3, 0) if "mariadb" in server_version.lower() else (5, 6, 1))
