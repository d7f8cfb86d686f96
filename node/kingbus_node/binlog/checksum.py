"""Event checksums: computed for one event, or verified for thousands in one pass.

Every event ends with the CRC32 (zlib's polynomial, little endian) of the bytes before it. The overhead of one `crc32`
call per event would exceed the work itself, so a block is verified with a single call. This relies on two properties of
the CRC register (the value before the final inversion):

1. After any event that ends with its correct CRC, the register holds the same constant, the residue.
2. For any two register values, there are four bytes that take the first to the second.

The five bytes before each event (packet length, sequence, status) are overwritten with a constant that takes the
residue to the start value, 0xffffffff. If all events are correct, the register holds the residue at the end of the
block. If one is corrupt, it does so only by chance (1 in 2**32, as for any CRC32). After a mismatch, the events are
checked one by one to find the corrupt one.
"""

from itertools import pairwise
from typing import Final

import numpy as np
import numpy.typing as npt

from kingbus_node.binlog.constants import CHECKSUM_LENGTH, HEADER_LENGTH, MAX_PACKET, Buffer
from kingbus_node.binlog.scan import CONTINUATION, EVENT_AT, OFFSET_MASK, PACKET_HEADER, Ints, Offsets, packet_lengths
from kingbus_node.util.crc import crc32, crc32_combine

VALID_CRC: Final = 0x2144DF1C
"""`crc32` of any bytes followed by their own CRC32, little endian. (Inverted: the residue, 0xdebb20e3.)"""

_START: Final = 0xFFFFFFFF


def _bytes_to_start(register: int) -> bytes:
    """Return the four bytes that take the CRC register from `register` to its start value (solved over GF(2))."""

    def step(data: bytes) -> int:
        return crc32(data, register ^ _START) ^ _START

    zero = step(bytes(4))
    basis: dict[int, tuple[int, int]] = {}
    for bit in range(32):
        value = step((1 << bit).to_bytes(4, "little")) ^ zero
        combination = 1 << bit
        while value:
            high = value.bit_length()
            if high not in basis:
                basis[high] = (value, combination)
                break
            value ^= basis[high][0]
            combination ^= basis[high][1]
    wanted = zero ^ _START
    solution = 0
    while wanted:
        value, combination = basis[wanted.bit_length()]
        wanted ^= value
        solution ^= combination
    return solution.to_bytes(4, "little")


def bridge(length: int) -> bytes:
    """Return `length` filler bytes (at least 4) that reset the CRC after a valid checksum. Placed between two runs of
    bytes that each end with their own CRC32, they allow one `crc32` call to check both.
    """
    zeros = bytes(length - 4)
    return zeros + _bytes_to_start(crc32(zeros, VALID_CRC) ^ _START)


BRIDGE: Final = bridge(EVENT_AT)
_BRIDGE_ROW: Final = np.frombuffer(BRIDGE, dtype="V5")


def with_checksum(event: Buffer) -> bytes:
    """Append the CRC32 to `event`, whose size field must already include it."""
    return bytes(event) + crc32(event).to_bytes(CHECKSUM_LENGTH, "little")


def has_valid_crc(event: Buffer) -> bool:
    """Return whether `event` ends with its correct CRC32."""
    return len(event) >= HEADER_LENGTH + CHECKSUM_LENGTH and crc32(event) == VALID_CRC


def crc_assuming_valid(
    buf: Buffer, at: Ints, end: int, crc: int = 0, *, min_skip: int = 0, prefix: int = EVENT_AT
) -> int:
    """Return the CRC32 of ``buf[at[0]:end]``, continued from `crc`, assuming that each event's checksum is correct.

    `at` has the ascending offsets of adjacent packets, each with `prefix` bytes followed by one whole event. Events in
    packets of `min_skip` bytes or more are not read. So this computes the CRC of verified events cheaply, or verifies
    them against a known CRC. Raises ValueError if a packet is shorter than `prefix`.
    """
    ends = np.append(at[1:], end)
    sizes = ends - at
    if len(at) and int(sizes.min()) < prefix:
        raise ValueError(f"expected packets of at least {prefix} bytes, found one of {int(sizes.min())}")
    view = memoryview(buf)
    done = int(at[0]) if len(at) else end
    skipped = np.flatnonzero(sizes >= min_skip)
    for start, stop in zip(at[skipped].tolist(), ends[skipped].tolist(), strict=True):
        crc = crc32_combine(crc32(view[done : start + prefix], crc), VALID_CRC, stop - start - prefix)
        done = stop
    return crc32(view[done:end], crc)


class BlockVerifier:
    """Verifies event checksums one block of packets at a time. Keeps the CRC of an event that spans blocks."""

    __slots__ = ("_partial_crc",)

    def __init__(self) -> None:
        self._partial_crc: int | None = None

    def reset(self) -> None:
        """Discard the event that the last block left incomplete, after a disconnect."""
        self._partial_crc = None

    def verify(self, buf: bytearray | memoryview, packets: Offsets) -> int | None:
        """Verify the events of `packets` in one pass. The packets must be adjacent in `buf` and carry CRC32s.

        Return None if all are correct. Otherwise return the offset of the first corrupt event's header, or of its last
        packet if it spans several. An incomplete event at the end of the block is verified with its last packet.
        The five bytes before each event are overwritten and then restored, so the buffer must be writable, and no other
        thread may read it during the call.
        """
        if not len(packets):
            return None
        at = (packets & np.uint32(OFFSET_MASK)).astype(np.int64)
        lengths = packet_lengths(buf, packets)
        if (np.diff(at) != lengths[:-1] + PACKET_HEADER).any():
            raise ValueError("expected adjacent packets")
        if int(at[-1] + lengths[-1]) + PACKET_HEADER > len(buf):
            raise ValueError(f"expected whole packets, found the end of the buffer at {len(buf)}")
        view = memoryview(buf)
        whole = (packets < CONTINUATION) & (lengths != MAX_PACKET)
        if whole.all():
            self._partial_crc = None
            return _verify_run(view, at, int(at[-1] + PACKET_HEADER + lengths[-1]))
        return self._verify_mixed(view, packets, at, lengths, whole)

    def _verify_mixed(
        self,
        view: memoryview,
        packets: Offsets,
        at: npt.NDArray[np.int64],
        lengths: npt.NDArray[np.int64],
        whole: npt.NDArray[np.bool_],
    ) -> int | None:
        """Verify each run of single-packet events in one pass, and multi-packet events with a running CRC."""
        edges = np.flatnonzero(np.diff(whole)) + 1
        bounds = [0, *(int(e) for e in edges), len(packets)]
        for low, high in pairwise(bounds):
            if whole[low]:
                self._partial_crc = None
                corrupt_at = _verify_run(view, at[low:high], int(at[high - 1] + PACKET_HEADER + lengths[high - 1]))
                if corrupt_at is not None:
                    return corrupt_at
                continue
            for i in range(low, high):
                packet = int(at[i])
                length = int(lengths[i])
                continues = int(packets[i]) >= CONTINUATION
                body = view[packet + (PACKET_HEADER if continues else EVENT_AT) : packet + PACKET_HEADER + length]
                if continues and self._partial_crc is None:
                    continue  # the start of the event was not seen, so it cannot be verified
                crc = crc32(body, self._partial_crc if continues and self._partial_crc is not None else 0)
                self._partial_crc = crc if length == MAX_PACKET else None
                if self._partial_crc is None and crc != VALID_CRC:
                    return packet if continues else packet + EVENT_AT
        return None


def _verify_run(view: memoryview, at: npt.NDArray[np.int64], end: int) -> int | None:
    """Verify adjacent single-packet events. `at` has the packets' offsets, and `end` is the end of the last one."""
    if view.readonly:
        raise ValueError("expected a writable buffer: the bytes between events are overwritten while checking")
    # Five bytes at every offset, so that one assignment reaches them all.
    rows: npt.NDArray[np.void] = np.ndarray((len(view) - EVENT_AT + 1,), dtype="V5", buffer=view, strides=(1,))
    saved = rows[at]
    rows[at] = _BRIDGE_ROW
    try:
        # Starting from the residue makes the first event's bridge work like all others.
        valid = crc32(view[int(at[0]) : end], VALID_CRC) == VALID_CRC
    finally:
        rows[at] = saved
    if valid:
        return None
    ends = np.append(at[1:], end)
    for start, stop in zip(at, ends, strict=True):
        if not has_valid_crc(view[int(start) + EVENT_AT : int(stop)]):
            return int(start) + EVENT_AT
    raise AssertionError("unreachable: correct events leave the residue in the register")
