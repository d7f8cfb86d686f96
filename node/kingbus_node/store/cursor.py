"""Reads events sequentially, in blocks that are ready to send.

A block is a run of DATA entries from one source file, with their payloads back to back in one buffer. Except for the
sequence bytes, these are the bytes that a replica receives. Entries are read in bulk, and numpy computes the offsets.
No Python runs per small entry.

Every block is verified when it is read from the log, against the checksums that were computed when its entries arrived.
Cursors that are close to each other can share the result (`shared_runs`).
"""

import math
import os
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from itertools import pairwise
from typing import NamedTuple
from weakref import WeakValueDictionary

import numpy as np
import numpy.typing as npt

from kingbus_node.binlog.checksum import bridge
from kingbus_node.binlog.scan import PACKET_HEADER
from kingbus_node.store.durable import read_error
from kingbus_node.store.entry import CONTINUATION, HEADER_SIZE, MAGIC, OFFSET_MASK, Flag, Kind
from kingbus_node.store.errors import CorruptLogError, LogClosedError
from kingbus_node.store.index import Records
from kingbus_node.store.retry import CorruptionHandler, no_repair, retry_after_repair
from kingbus_node.store.segment import CRC_STRIDE
from kingbus_node.store.segments import Segment, Segments
from kingbus_node.store.shared_runs import SharedRuns, VerifiedRun
from kingbus_node.store.watermark import Watermark
from kingbus_node.util.crc import crc32

type Offsets = npt.NDArray[np.int64]

_MIN_RECORDS = 256  # to prefetch at once
_MAX_RECORDS = 4096
_TINY_ENTRY = 256  # bytes; about the size of the smallest transaction
_IOVECS = 1024
_MAX_IDLE_BUFFER = 65536  # largest buffer that an idle cursor keeps, in bytes
_MAX_RECYCLED_BUFFER = 2 << 20  # a larger one would waste memory in a cursor that reads ordinary blocks
_FAR_BEHIND = 1024  # entries
_SMALL = 4096  # average entry size below which copying is cheaper than a scattered read
_CHUNK = 1 << 20  # bytes; the most that stays in a core's L2 cache
type _Read = tuple[memoryview, npt.NDArray[np.uint32]]  # payloads, and packet tables
_HEADER_START = np.dtype([("magic", "<u4"), ("crc", "<u4"), ("body_crc", "<u4"), ("kind", "V4"), ("index", "<u8")])
_BRIDGE = np.frombuffer(bytes(4) + bridge(HEADER_SIZE - 4), f"V{HEADER_SIZE}")  # see `_ChunkVerifier`
type _Buffer = npt.NDArray[np.uint8]


class _BufferPool:
    """Buffers that no cursor is using. Thread-safe.

    Cursors that take turns get the same few, which stay in the CPU's cache and cost no page faults. The references are
    weak: a buffer lives only as long as a cursor that has used it keeps a reference.
    """

    def __init__(self) -> None:
        self._free: WeakValueDictionary[int, _Buffer] = WeakValueDictionary()

    def take(self, size: int) -> _Buffer:
        """Remove and return the most recently used buffer. If there is none or it is under `size` bytes, allocate."""
        with suppress(KeyError):
            _, free = self._free.popitem()
            if len(free) >= size:
                return free
        return _allocate(size)

    def put(self, buffer: _Buffer) -> None:
        self._free[id(buffer)] = buffer


_SCRATCH_BUFFERS = _BufferPool()  # for entries as they are stored
_BLOCK_BUFFERS = _BufferPool()


@dataclass(frozen=True, slots=True)
class Block:
    """Binlog events of one source file, as MySQL packets ready to send. Only a large entry's piece may split a packet.

    `data` is a writable view of the cursor's buffer: set the sequence bytes in place. The next read overwrites it.
    """

    data: memoryview
    records: Records  # index records of the entries, in order
    bounds: Offsets  # n + 1 numbers: the bytes of entry k are data[bounds[k]:bounds[k + 1]]
    packets: Offsets  # offsets of the packet headers in `data`, ascending
    continuation: npt.NDArray[np.bool_]  # per packet: it continues the previous packet's event
    payload_start: int  # offset of `data` in the first entry's payload; nonzero for an entry's later pieces
    position: int  # where the event bytes in `data` begin in the source file
    complete: bool  # `data` ends where the last entry ends

    @property
    def file_id(self) -> int:
        return int(self.records[0]["file_id"])

    @property
    def starts_file(self) -> bool:
        """Whether `data` begins with the source file's first event, its FORMAT_DESCRIPTION."""
        return bool(self.records[0]["flags"] & Flag.FILE_START) and self.payload_start == 0

    @property
    def last_index(self) -> int:
        """The last entry that is wholly or partly in `data`."""
        return int(self.records[-1]["index"])


class _LargeEntry:
    """An entry too large for one block, or read from its middle. `sums`: see `segment.verify_entry`."""

    def __init__(
        self, record: Records, table: npt.NDArray[np.uint32], data_offset: int, start: int, sums: list[int]
    ) -> None:
        self.sums = sums
        self.record = record
        self.offsets = (table & OFFSET_MASK).astype(np.int64)
        self.continuation = table >= CONTINUATION
        self.data_offset = data_offset  # of the payload in the .log
        self.length = int(record[0]["payload_len"])
        self.position = start


class _RunLayout:
    """The sizes of the parts of a run's n entries, and the n + 1 bounds of each kind of part when laid back to back."""

    def __init__(self, run: Records) -> None:
        self.payload_sizes = run["payload_len"].astype(np.int64)
        self.packet_counts = run["packet_count"].astype(np.int64)
        self.table_sizes = 4 * self.packet_counts
        self.side_sizes = self.table_sizes + run["meta_len"] + HEADER_SIZE  # everything before the payload
        self.payloads = _bounds(self.payload_sizes)
        self.tables = _bounds(self.table_sizes)
        self.stored = _bounds(self.side_sizes + self.payload_sizes)  # whole entries

    def chunk_cuts(self) -> Offsets:
        """Return the rows at which chunks of about `_CHUNK` stored bytes begin, followed by n."""
        count = len(self.payload_sizes)
        chunks = math.ceil(int(self.stored[-1]) / _CHUNK)
        return np.array([*range(0, count, math.ceil(count / chunks)), count], np.int64)


class _Pieces(NamedTuple):
    """Byte ranges of one width, to be copied from the offsets `origins` in `source` to the offsets `to` in `target`."""

    source: npt.NDArray[np.void]  # from `_rows`, like `target`
    origins: Offsets
    target: npt.NDArray[np.void]
    to: Offsets
    cuts: list[int]  # chunk k has the pieces from cuts[k] up to cuts[k + 1]

    def copy(self, chunk: int) -> None:
        """Copy the pieces of the chunk that is now in `source`."""
        pieces = slice(self.cuts[chunk], self.cuts[chunk + 1])
        self.target[self.to[pieces]] = self.source[self.origins[pieces]]


class _ChunkVerifier:
    """Verifies a run whose chunks pass through `scratch`, with one CRC call for each. This destroys their headers.

    The header after each body is overwritten with that body's checksum, followed by bytes that reset the CRC register.
    All bodies are then correct if the final CRC is the last body's; see `binlog.checksum`.

    As much as possible is done once for the run, because each call of numpy may hand the GIL to another thread.
    """

    def __init__(self, segment: Segment, run: Records, scratch: memoryview, starts: Offsets) -> None:
        """`starts`: where each entry will be in `scratch`."""
        self._segment = segment
        self._run = run
        self._scratch = scratch
        self._starts = starts
        self._stored_starts = _rows(scratch, _HEADER_START.itemsize)
        self._stored_headers = _rows(scratch, HEADER_SIZE)
        self._saved = np.empty(len(run), self._stored_starts.dtype)
        self._headers = self._saved.view(_HEADER_START)
        self._sums = self._headers["body_crc"]
        self._bridges = _BRIDGE.repeat(0)

    def check_bodies(self, first: int, stop: int, length: int) -> None:
        """Verify the bodies of rows `first` up to `stop`, which are now the first `length` bytes of `scratch`."""
        starts = self._starts[first:stop]
        self._saved[first:stop] = self._stored_starts[starts]
        count = stop - first - 1
        if len(self._bridges) < count:
            self._bridges = _BRIDGE.repeat(count)
        bridges = self._bridges[:count]
        bridges.view("<u4")[:: HEADER_SIZE // 4] = self._sums[first : stop - 1]
        self._stored_headers[starts[1:]] = bridges
        if crc32(self._scratch[HEADER_SIZE:length]) == int(self._sums[stop - 1]):
            return
        self.check_headers(stop)
        for row, (start, end) in enumerate(pairwise([*starts.tolist(), length]), first):
            if crc32(self._scratch[start + HEADER_SIZE : end]) != int(self._sums[row]):
                raise _corrupt_body(self._segment, self._run[row])
        raise AssertionError("unreachable: the combined checksum is wrong, but every body is correct")

    def check_headers(self, stop: int) -> None:
        """Check that the rows before `stop`, whose bodies were checked, are the entries that the index expects."""
        _check_headers(self._segment, self._run[:stop], self._headers[:stop])


class _Prefetched:
    """Prefetched index records, with the possible block boundaries computed once."""

    def __init__(self, records: Records) -> None:
        self.records = records
        flags = records["flags"].copy()  # numpy is several times as fast on contiguous values
        sizes = records["payload_len"].astype(np.int64)
        self._has_events = (records["kind"] == Kind.DATA.value) & (flags & Flag.CANCELLED == 0) & (sizes > 0)
        self._stops = np.ones(len(records) + 1, np.bool_)  # a block ends before these records
        self._stops[:-1] = ~self._has_events | (flags & Flag.FILE_START != 0)
        self._stops[1:-1] |= records["start_pos"][1:] != records["end_pos"][:-1]  # the source skipped bytes here
        self._ends = sizes.cumsum()

    @property
    def average_bytes(self) -> int:
        """The average size of the entries' payloads."""
        return int(self._ends[-1]) // len(self.records)

    def is_nearly_used(self, at: int, max_bytes: int) -> bool:
        """Return whether most records are before `at`, and the rest would not fill a block. Short blocks are slow."""
        if 2 * at <= len(self.records):
            return False
        return int(self._ends[-1] - self._ends[at - 1]) < max_bytes

    def count_to_skip(self, at: int) -> int:
        """Return the number of consecutive records from `at` that hold no events."""
        rest = self._has_events[at:]
        found = int(rest.argmax())
        return found if rest[found] else len(rest)

    def block_records(self, at: int, max_bytes: int) -> Records:
        """Return the records of the block that starts at record `at`, which must hold events."""
        end = at + 1 + int(self._stops[at + 1 :].argmax())
        before = int(self._ends[at - 1]) if at else 0
        fits = int(self._ends.searchsorted(before + max_bytes, side="right"))
        return self.records[at : max(at + 1, min(end, fits))]


class Cursor:
    """A sequential reader of events, from `LogReader.cursor`. It can finish a purged segment. Not thread-safe."""

    def __init__(
        self,
        segments: Segments,
        watermark: Watermark,
        index: int,
        payload_start: int,
        on_corruption: CorruptionHandler = no_repair,
    ) -> None:
        self.on_corruption = on_corruption
        self.shared: SharedRuns | None = None
        """Set this to exchange verified runs with other cursors of the same log."""
        self._segments = segments
        self._watermark = watermark
        self.next_index = index
        """The entry at which the next `read` starts. That read skips it if it holds no events."""
        self._skip = payload_start  # bytes to skip in the first entry's payload
        self._segment: Segment | None = None
        self._generation = watermark.generation
        self._prefetched: _Prefetched | None = None  # records before self._at are consumed
        self._at = 0
        self._entry_bytes = _TINY_ENTRY  # the expected size of the next entries' payloads
        self._large: _LargeEntry | None = None
        self._buffer = np.empty(0, np.uint8)
        self._side = np.empty(0, np.uint8)
        self._scratch: _Buffer | None = None  # only keeps it in `_SCRATCH_BUFFERS`
        self._recycled: _Buffer | None = None  # only keeps it in `_BLOCK_BUFFERS`
        self._closed = False

    def close(self) -> None:
        self._closed = True
        self.seek(self.next_index)

    def seek(self, index: int) -> None:
        """Move to the start of entry `index` and release the segment and the buffers until the next `read`."""
        self.next_index = index
        self._skip = 0
        self._segment = self._prefetched = self._large = self._scratch = self._recycled = None
        self._buffer = self._side = np.empty(0, np.uint8)
        if self.shared is not None:
            self.shared.leave(self)

    @property
    def is_far_behind(self) -> bool:
        """Whether so many entries are left to read that they fill a large block, however small they are."""
        return self._watermark.visible_index - self.next_index >= _FAR_BEHIND

    @property
    def is_next_shared(self) -> bool:
        """Whether the next `read` will probably only copy a run that another cursor has verified."""
        return self.shared is not None and self.shared.has(self.next_index)

    def recycle_block(self) -> None:
        """Let any cursor of this process reuse the last block's buffer. The block's `data` must not be used again."""
        if _MAX_IDLE_BUFFER < len(self._buffer) <= _MAX_RECYCLED_BUFFER:
            self._recycled = self._buffer
            self._buffer = np.empty(0, np.uint8)
            _BLOCK_BUFFERS.put(self._recycled)

    def release_buffers(self) -> None:
        """Release large buffers until the next `read`. This invalidates the last block."""
        self._scratch = self._recycled = None
        if len(self._buffer) > _MAX_IDLE_BUFFER:
            self._buffer = np.empty(0, np.uint8)
        if len(self._side) > _MAX_IDLE_BUFFER:
            self._side = np.empty(0, np.uint8)

    @retry_after_repair
    def read(self, max_bytes: int) -> Block | None:
        """Return up to `max_bytes` of whole entries, or None at the end of the visible log.

        A larger entry is returned in pieces. A piece ends between packets if a packet ends within `max_bytes`, and
        otherwise at least 64 KiB into the packet. Raises PurgedError or CorruptLogError.
        """
        if max_bytes < 65536:
            raise ValueError(f"max_bytes is {max_bytes}, expected at least 65536")
        if self._closed:
            raise LogClosedError("the cursor was closed")
        if self._large is None:
            if (block := self._copy_shared(max_bytes)) is not None:
                return block
            run = self._next_run(max_bytes)
            if run is None:
                return None
            if not self._skip and int(run[0]["payload_len"]) <= max_bytes:
                return self._copy_shared(max_bytes) or self._read_run(run)  # the segment may have changed
            self._large = self._begin_pieces(run[:1])
        return self._read_piece(self._large, max_bytes)

    def _copy_shared(self, max_bytes: int) -> Block | None:
        """Return a block from `shared`, if it has the next entry. Only `_next_run` may move to another segment."""
        if self.shared is None or not self.shared.size or self._segment is None or self._skip:
            return None
        if self._generation != self._watermark.generation:
            return None
        run = self.shared.find((self._generation, self._segment.first_index), self.next_index, max_bytes)
        if run is None:
            return None
        self._reserve(len(run.data), 0)
        data = self._buffer.data[: len(run.data)]
        np.copyto(self._buffer[: len(data)], np.frombuffer(run.data, np.uint8))  # releases the GIL
        self._prefetched = None
        return self._pass(run._replace(data=data))

    def _pass(self, run: VerifiedRun) -> Block:
        """Move past a run, and return it as a block."""
        self._advance(len(run.records))
        return Block(*run, 0, int(run.records[0]["start_pos"]), True)

    def _next_run(self, max_bytes: int) -> Records | None:
        """Return the records of the next block (at least one), or None at the end of the visible log."""
        while True:
            ahead = self._prefetched
            if ahead is None or ahead.is_nearly_used(self._at, max_bytes):
                ahead = self._read_ahead(max_bytes)
                if ahead is None:
                    return None
            skipped = ahead.count_to_skip(self._at)
            if not skipped:
                return ahead.block_records(self._at, max_bytes)
            self._advance(skipped)

    def _advance(self, count: int) -> None:
        self._at += count
        self.next_index += count
        self._skip = 0
        if self.shared is not None:
            self.shared.move(self, self.next_index)

    def _read_ahead(self, max_bytes: int) -> _Prefetched | None:
        """Prefetch the index records for about `max_bytes`, moving to the next segment at the end of this one."""
        self._prefetched = None
        limit = self._watermark.visible_index
        if self.next_index > limit:
            return None
        if self._generation != self._watermark.generation:  # log replaced: the open segment's tail may be uncommitted
            self._segments.reload_if_replaced()
            self._segment, self._generation = None, self._watermark.generation
        count = min(max(max_bytes // self._entry_bytes, _MIN_RECORDS), _MAX_RECORDS)
        segment = self._segment
        records = None if segment is None else self._segments.records(segment, self.next_index, count, limit)
        if segment is None or records is None or not len(records):
            # No segment is open yet, or entry _next begins the following segment.
            segment = self._segment = self._open(self.next_index)
            records = self._segments.records(segment, self.next_index, count, limit)
        if not len(records):
            raise CorruptLogError(segment.log.path, segment.log.size(), f"entry {self.next_index} is missing")
        self._prefetched = _Prefetched(records)
        self._at = 0
        self._entry_bytes = max(self._prefetched.average_bytes, _TINY_ENTRY)
        return self._prefetched

    def _open(self, index: int) -> Segment:
        self._segments.check_retained(index, self._watermark.first_index)
        return self._segments.find(index)

    def _read_run(self, run: Records) -> Block:
        """Read and verify a run of entries, and put their payloads back to back in the main buffer."""
        segment = self._segment
        if segment is None:
            raise LogClosedError("the cursor was closed")
        layout = _RunLayout(run)
        small = layout.stored[-1] < _SMALL * len(run)
        data, table = self._read_and_copy(segment, run, layout) if small else self._read_in_place(segment, run, layout)
        packets = layout.payloads[:-1].repeat(layout.packet_counts)
        packets += table & OFFSET_MASK
        verified = VerifiedRun(data, run, layout.payloads, packets, table >= CONTINUATION)
        block = self._pass(verified)
        if small and self.shared is not None:  # reading larger entries again costs little more than a copy
            self.shared.add((self._generation, segment.first_index), verified)
        return block

    def _read_in_place(self, segment: Segment, run: Records, layout: _RunLayout) -> _Read:
        """Read every part into place with one ``preadv``. This avoids a copy, but costs 0.5 µs per part."""
        side_bounds = layout.stored - layout.payloads
        ends = layout.payloads.tolist()
        side_ends = side_bounds.tolist()
        self._reserve(ends[-1], side_ends[-1])
        data = self._buffer.data
        side = self._side.data
        sides = list(map(side.__getitem__, map(slice, side_ends, side_ends[1:], strict=False)))
        payloads = list(map(data.__getitem__, map(slice, ends, ends[1:], strict=False)))
        vectors = [part for pair in zip(sides, payloads, strict=True) for part in pair]
        _read_into(segment, vectors, int(run[0]["offset"]), int(layout.stored[-1]))
        headers = _rows(side, _HEADER_START.itemsize)[side_bounds[:-1]].view(_HEADER_START)
        _check_headers(segment, run, headers)
        for k, expected in enumerate(headers["body_crc"].tolist()):
            if crc32(payloads[k], crc32(sides[k][HEADER_SIZE:])) != expected:
                raise _corrupt_body(segment, run[k])
        where = ((side_bounds[1:] - layout.tables[1:]) >> 2).repeat(layout.packet_counts)
        return data[: ends[-1]], self._side.view("<u4")[where + np.arange(len(where))]

    def _read_and_copy(self, segment: Segment, run: Records, layout: _RunLayout) -> _Read:
        """Read a run through a scratch buffer, and copy its parts out. For small entries, it beats `_read_in_place`.

        The run is divided into chunks of whole entries, each of which stays in the CPU's cache until it is copied.
        """
        stored = layout.stored
        self._reserve(int(layout.payloads[-1]), int(layout.tables[-1]))
        data = self._buffer.data[: layout.payloads[-1]]
        table = self._side.data[: layout.tables[-1]]
        cuts = layout.chunk_cuts()
        chunk_starts = stored[cuts[:-1]]
        scratch = self._scratch = _SCRATCH_BUFFERS.take(int((stored[cuts[1:]] - chunk_starts).max()))
        starts = stored[:-1] - chunk_starts.repeat(cuts[1:] - cuts[:-1])  # in `scratch`
        payload_starts = starts + layout.side_sizes
        copies = [
            *_plan_copy(scratch.data, payload_starts - layout.table_sizes, table, layout.tables, cuts),
            *_plan_copy(scratch.data, payload_starts, data, layout.payloads, cuts),
        ]
        offset = int(run[0]["offset"])
        verifier = _ChunkVerifier(segment, run, scratch.data, starts)
        for chunk, (first, stop) in enumerate(pairwise(cuts.tolist())):
            length = int(stored[stop] - stored[first])
            _read_into(segment, [scratch.data[:length]], offset, length)
            verifier.check_bodies(first, stop, length)
            for pieces in copies:
                pieces.copy(chunk)
            offset += length
        verifier.check_headers(len(run))
        _SCRATCH_BUFFERS.put(scratch)
        return data, np.frombuffer(table, "<u4")

    def _begin_pieces(self, record: Records) -> _LargeEntry:
        """Verify a large entry before reading it in pieces.

        Each piece is verified again, because a slow replica may read it hours later.
        """
        segment = self._segment
        if segment is None:
            raise LogClosedError("the cursor was closed")
        row = record[0]
        sums = segment.check_entry(row)
        length = HEADER_SIZE + int(row["meta_len"]) + 4 * int(row["packet_count"])
        self._reserve(0, length)
        offset = int(row["offset"])
        _read_into(segment, [self._side.data[:length]], offset, length)
        words = self._side[:length].view("<u4")
        table = words[len(words) - int(row["packet_count"]) :].copy()
        return _LargeEntry(record, table, offset + length, self._skip, sums)

    def _read_piece(self, large: _LargeEntry, max_bytes: int) -> Block:
        segment = self._segment
        if segment is None:
            raise LogClosedError("the cursor was closed")
        start = large.position
        end = min(start + max_bytes, large.length)
        first = int(np.searchsorted(large.offsets, start))
        stop = int(np.searchsorted(large.offsets, end))  # packets first … stop - 1 begin in this piece
        whole = end == large.length or (stop < len(large.offsets) and int(large.offsets[stop]) == end)
        if not whole and stop > first and int(large.offsets[stop - 1]) > start:
            stop -= 1  # the last packet does not fit, so it begins the next piece
            end = int(large.offsets[stop])
        data = self._read_range(segment, large, start, end)
        large.position = end
        complete = end == large.length
        if complete:
            self._large = None
            self._advance(1)
        bounds = np.array([0, end - start], np.int64)
        packets = large.offsets[first:stop] - start
        # Subtract the framing before this piece: a header per packet, and a 0x00 before each event.
        framing = PACKET_HEADER * first + int(np.count_nonzero(~large.continuation[:first]))
        position = int(large.record[0]["start_pos"]) + start - framing
        return Block(data, large.record, bounds, packets, large.continuation[first:stop], start, position, complete)

    def _read_range(self, segment: Segment, large: _LargeEntry, start: int, end: int) -> memoryview:
        """Return a large entry's ``payload[start:end]``, reading out to `CRC_STRIDE` boundaries to verify it."""
        body = int(large.record[0]["offset"]) + HEADER_SIZE
        before = large.data_offset - body
        low = (before + start) // CRC_STRIDE * CRC_STRIDE
        high = min(-(-(before + end) // CRC_STRIDE) * CRC_STRIDE, before + large.length)
        self._reserve(high - low, 0)
        data = self._buffer.data[: high - low]
        _read_into(segment, [data], body + low, high - low)
        first = low // CRC_STRIDE
        last = -(-high // CRC_STRIDE)
        if crc32(data, large.sums[first - 1] if first else 0) != large.sums[last - 1]:
            raise _corrupt_body(segment, large.record[0])
        return data[before + start - low : before + end - low]

    def _reserve(self, data: int, side: int) -> None:
        if len(self._buffer) < data:
            self._buffer = _BLOCK_BUFFERS.take(data) if data > _MAX_IDLE_BUFFER else _allocate(data)
            self._recycled = None
        if len(self._side) < side:
            self._side = _allocate(side)


def _bounds(sizes: Offsets) -> Offsets:
    bounds = np.zeros(len(sizes) + 1, np.int64)
    sizes.cumsum(out=bounds[1:])
    return bounds


def _allocate(size: int) -> _Buffer:
    """Allocate at least `size` bytes. Blocks differ a little in size, and each new buffer costs page faults."""
    step = 4096 if size <= _MAX_IDLE_BUFFER else 65536
    return np.empty(-(-size // step) * step, np.uint8)


def _rows(data: memoryview, width: int) -> npt.NDArray[np.void]:
    """View `width` bytes at every byte offset, so that one indexing operation reaches many places."""
    return np.ndarray((len(data) - width + 1,), f"V{width}", data, strides=(1,))


def _plan_copy(
    source: memoryview, starts: Offsets, target: memoryview, bounds: Offsets, cuts: Offsets
) -> Iterator[_Pieces]:
    """Yield the pieces that copy each part k from ``starts[k]`` in `source` to ``target[bounds[k]:bounds[k + 1]]``.

    numpy copies many pieces at once only if they have one width, so that of the shortest part is used. The rest of a
    longer part is cut into pieces from its end, and the foremost may overlap the bytes that are already copied.
    """
    sizes = bounds[1:] - bounds[:-1]
    width = int(sizes.min())
    yield _Pieces(_rows(source, width), starts, _rows(target, width), bounds[:-1], cuts.tolist())
    longer = (sizes > width).nonzero()[0]
    if not len(longer):
        return
    remaining = sizes[longer] - width
    width = min(width, int(remaining.max()))
    counts = (remaining + (width - 1)) // width
    ends = counts.cumsum()
    to = (bounds[1:][longer] - width * ends).repeat(counts)
    to += np.arange(0, width * len(to), width)
    origins = (starts[longer] - bounds[longer]).repeat(counts)
    origins += to
    yield _Pieces(_rows(source, width), origins, _rows(target, width), to, to.searchsorted(bounds[cuts]).tolist())


def _check_headers(segment: Segment, run: Records, headers: npt.NDArray[np.void]) -> None:
    """Check that the `headers` of a run, as `_HEADER_START`, match the index."""
    wrong = (headers["magic"] != MAGIC) | (headers["index"] != run["index"])
    if wrong.any():
        row = run[int(np.argmax(wrong))]
        raise CorruptLogError(segment.log.path, int(row["offset"]), f"expected the header of entry {int(row['index'])}")


def _corrupt_body(segment: Segment, row: np.void) -> CorruptLogError:
    problem = f"the body of entry {int(row['index'])} does not match its checksum"
    return CorruptLogError(segment.log.path, int(row["offset"]), problem)


def _read_into(segment: Segment, vectors: list[memoryview], offset: int, total: int) -> None:
    """Fill `vectors` from the ``.log``. Raises CorruptLogError if the file is too short."""
    end = offset + total
    for at in range(0, len(vectors), _IOVECS):
        part = vectors[at : at + _IOVECS]
        while part:
            try:
                got = os.preadv(segment.log.fd, part, offset)
            except OSError as error:
                raise read_error(segment.log, offset, error) from error
            if not got:
                raise CorruptLogError(
                    segment.log.path, offset, f"the file is truncated by {end - offset} bytes or more"
                )
            offset += got
            while part and got >= len(part[0]):
                got -= len(part.pop(0))
            if got:
                part[0] = part[0][got:]
