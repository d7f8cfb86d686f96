"""Reads the archive as runs of binlog events.

An object may hold a hundred thousand entries of one transaction each, so their headers are read as numpy columns.
Their checksums are not computed again: the uploader did that, and an object's own checksum covers it from then on.
"""

import struct
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import pairwise
from typing import Final, NamedTuple

import numpy as np
import numpy.typing as npt

from kingbus_node.archive.catalog import ArchiveCatalog
from kingbus_node.archive.format import ObjectError, ObjectMetadata
from kingbus_node.archive.verify import ArchiveGap, ColdRun, describe_break, replay, walk_past_cold
from kingbus_node.binlog.constants import Flavor
from kingbus_node.binlog.scan import EVENT_AT, PACKET_HEADER, Ints, gather, join_ranges
from kingbus_node.binlog.stream import CHUNK, MAX_BUFFERED, EventBlock
from kingbus_node.jobs.recovery.restore.target import TargetResolver
from kingbus_node.jobs.recovery.search.model import Gap, IncompleteError, Run
from kingbus_node.store.entry import CONTINUATION, HEADER_SIZE, MAGIC, OFFSET_MASK, Flag, Kind, decode
from kingbus_node.store.errors import InvalidEntryError, RestoreError
from kingbus_node.store.state import LogState

_HEADER: Final = np.dtype(
    {
        "names": ["magic", "kind", "flags", "start_pos", "meta_len", "packet_count", "payload_len"],
        "formats": ["<u4", "u1", "u1", "<u8", "<u4", "<u4", "<u4"],
        "offsets": [0, 12, 13, 40, 56, 60, 64],
        "itemsize": HEADER_SIZE,
    }
)
"""The fields of `store.entry.Header` that are needed here."""
_LENGTHS: Final = struct.Struct("<56xIII")
_PACKET: Final = np.dtype([("packet", "<u4")])


class _Events(NamedTuple):
    """The events of consecutive entries of one file."""

    file: str
    position: int
    chunks: Iterator[bytes | EventBlock]
    is_open: bool  # the last entry leaves a transaction open


class _Cancel:
    """The end of a transaction that will never be completed. The log has only its first entries."""


class ArchivedBinlogs:
    """The binlogs of an archive. Raises BucketError, ObjectError and RestoreError.

    :ivar starts_at_oldest: the last `read` has begun with the oldest binlog that the archive has
    """

    def __init__(self, catalog: ArchiveCatalog) -> None:
        self._catalog = catalog
        newest = catalog.newest()
        if newest is None:
            raise RestoreError("the archive is empty")
        self._newest = newest
        self.starts_at_oldest = False
        self._next: _Events | _Cancel | Gap | None = None

    def read(self, since: int | None) -> Iterator[Run | Gap]:
        """Yield the binlogs from a little before `since` (Unix microseconds) to the archive's end."""
        oldest = self._catalog.first_from(1) or 1
        start = oldest
        # Without a time, or without the flavor that is needed to find one, the reading begins with the oldest entry.
        if since is not None and (flavor := self._flavor()) is not None:
            start = TargetResolver(self._catalog, flavor, self._newest.last).scan_start(since)
        self.starts_at_oldest = start <= oldest
        yield from self.read_entries(start)

    def read_entries(self, start: int) -> Iterator[Run | Gap]:
        """Yield the binlogs from the log entry `start` to the archive's end. Only one reading can go on at a time.

        `_run` reads on from the same parts, and leaves the first one that it has not used in `_next`. A `_Cancel` is
        passed over here: it has only ended the run of its transaction.
        """
        parts = self._parts(start)
        self._next = next(parts, None)
        while (part := self._next) is not None:
            if isinstance(part, _Events):
                chunks = self._run(part, parts)
                yield Run(part.file, part.position, chunks)
                with suppress(IncompleteError):
                    for _ in chunks:  # the rest, if an event could not be decoded
                        pass
            else:
                self._next = next(parts, None)
                if isinstance(part, Gap):
                    yield part

    def _flavor(self) -> Flavor | None:
        """Return whether the archive has MySQL's or MariaDB's binlogs, or None if its newest object does not tell."""
        state: LogState | None = LogState.from_json(self._newest.snapshot)
        # The snapshot is the state before the object's entries, so the first event may be among those.
        if state is not None and state.flavor is None and (found := self._catalog.entries(self._newest.first)):
            state, _ = replay(*found)
        return None if state is None else state.flavor

    def _run(self, part: _Events, parts: Iterator[_Events | _Cancel | Gap]) -> Iterator[bytes | EventBlock]:
        """Yield the events of `part`, and those of the following parts while a transaction is open."""
        while True:
            yield from part.chunks
            self._next = next(parts, None)
            if not part.is_open:
                return
            # The open transaction is cancelled, or a gap or the end of the archive cuts it off.
            if not isinstance(self._next, _Events):
                raise IncompleteError
            part = self._next

    def _parts(self, start: int) -> Iterator[_Events | _Cancel | Gap]:
        """Yield what the entries from `start` on hold, without the rest of a transaction that began unseen."""
        is_open = False
        # A break in the history can be recorded between the entries of one transaction. It is held back until that
        # has ended, because it would otherwise cut the run off.
        breaks: list[Gap] = []
        # There is no holder if the object with that entry is missing, corrupt or in cold storage.
        holder = self._catalog.readable(start)
        for found in _read_ahead(walk_past_cold(self._catalog, start if holder is None else holder.first)):
            try:
                if isinstance(found, ArchiveGap | ColdRun):
                    raise ObjectError(str(found))
                for part in _parts_of(*found, start=start, is_open=is_open):
                    if isinstance(part, Gap):
                        breaks.append(part)
                    else:
                        is_open = isinstance(part, _Events) and part.is_open
                        yield part
                    while breaks and not is_open:
                        yield breaks.pop(0)
            except (ObjectError, InvalidEntryError) as error:
                is_open = False
                yield Gap(str(error))
        yield from breaks


def _read_ahead[T](items: Iterator[T]) -> Iterator[T]:
    """Yield `items`, while another thread downloads and unpacks the next one."""
    pool = ThreadPoolExecutor(1, "read-ahead")
    try:
        following = pool.submit(next, items, None)
        while (item := following.result()) is not None:
            following = pool.submit(next, items, None)
            yield item
    finally:
        pool.shutdown(wait=False)


def _parts_of(obj: ObjectMetadata, data: bytes, *, start: int, is_open: bool) -> Iterator[_Events | _Cancel | Gap]:
    """Yield the parts of an object from entry `start` on. `is_open`: a transaction that was read continues."""
    offsets, headers = _headers(obj, data)
    current = LogState.from_json(obj.snapshot).file
    file = "" if current is None else current.name
    is_data = headers["kind"] == Kind.DATA
    flags = headers["flags"]
    begins = np.flatnonzero(is_data & (flags & Flag.FIRST != 0))
    begins = begins[begins >= start - obj.first]
    # `first` is the first entry whose events are wanted. Unless a transaction continues, that is the first in which one
    # begins. There is none if the object has only the rest of a transaction that began unseen, or no events.
    if is_open:
        first = 0
    elif len(begins):
        first = int(begins[0])
    else:
        first = len(offsets)
    # Plain DATA entries are read together. Only the others, and those that start a file, are decoded one by one.
    special = np.flatnonzero(~is_data | (flags & Flag.FILE_START != 0)).tolist()
    for low, high in pairwise(sorted({0, first, *special, len(offsets)})):
        entry, _ = decode(data, int(offsets[low]))
        if entry.meta.file is not None:
            file = entry.meta.file.name
        if entry.kind is Kind.CANCEL:
            yield _Cancel()
        elif entry.index >= start and (reason := describe_break(entry.meta)):
            # The entry records a break in the history, such as a source switch that has skipped transactions.
            yield Gap(reason)
        if entry.kind is not Kind.DATA:  # it has no events
            low += 1
        if first <= low < high:
            chunks = _events(data, offsets[low:high], headers[low:high])
            yield _Events(file, int(headers["start_pos"][low]), chunks, not flags[high - 1] & Flag.LAST)
    if obj.cancelled:  # the transaction that is open at the end of the object was cancelled
        yield _Cancel()


def _headers(obj: ObjectMetadata, data: bytes) -> tuple[Ints, npt.NDArray[np.void]]:
    """Return the offsets and headers of an object's entries. Raises ObjectError."""
    unpack = _LENGTHS.unpack_from
    at = 0
    found = []
    # The data may end before the last header. The count below then fails.
    with suppress(struct.error):
        for _ in range(obj.first, obj.last + 1):
            meta, packets, payload = unpack(data, at)
            found.append(at)
            at += HEADER_SIZE + meta + 4 * packets + payload
    if len(found) == obj.last + 1 - obj.first and at <= len(data):
        offsets = np.array(found, np.int64)
        headers = gather(data, offsets, _HEADER)
        if (headers["magic"] == MAGIC).all():
            return offsets, headers
    raise ObjectError(f"the object that starts at entry {obj.first} does not hold the entries up to {obj.last}")


def _events(data: bytes, offsets: Ints, headers: npt.NDArray[np.void]) -> Iterator[bytes | EventBlock]:
    """Yield the payloads of DATA entries without the packets' framing, in chunks."""
    counts = headers["packet_count"].astype(np.int64)
    tables = offsets + HEADER_SIZE + headers["meta_len"]
    payloads = tables + 4 * counts
    cuts = np.searchsorted(offsets, range(int(offsets[0]), int(offsets[-1]) + 1, CHUNK)).tolist()
    for entries in (slice(*pair) for pair in pairwise(sorted({*cuts, len(offsets)}))):
        count = counts[entries]
        after = np.cumsum(count)
        numbers = np.arange(after[-1]) - np.repeat(after - count, count)  # of each packet within its entry
        items = gather(data, np.repeat(tables[entries], count) + 4 * numbers, _PACKET)["packet"]
        packets = np.repeat(payloads[entries], count) + (items & OFFSET_MASK)
        starts = packets + np.where(items < CONTINUATION, EVENT_AT, PACKET_HEADER)
        ends = np.append(packets[1:], 0)
        ends[after - 1] = payloads[entries] + headers["payload_len"][entries]
        events = join_ranges(data, starts, ends)
        if (ends - starts).max() <= MAX_BUFFERED and (items < CONTINUATION).all():  # each packet is a whole event
            yield EventBlock(events, np.append(0, np.cumsum(ends - starts)))
        else:
            # An event is very large, or spans several packets. The reader finds the boundaries in the plain bytes.
            yield events
