"""Reads the few small entries that a commit adds to the log, without numpy.

`Cursor` is built for bulk: its numpy calls cost more than a small entry is worth. `Tail` handles only the common case,
whole transactions that continue the current source file, and never waits. It leaves everything else, including errors,
to a cursor.
"""

import os
import struct
from pathlib import Path
from typing import Final, NamedTuple

from kingbus_node.store.entry import HEADER_SIZE, WHOLE, Kind, parse_header
from kingbus_node.store.index import RECORD_SIZE
from kingbus_node.store.segments import Segment
from kingbus_node.store.watermark import Watermark
from kingbus_node.util.crc import crc32

MAX_ENTRIES: Final = 256  # most entries that one `Tail.read` returns
MAX_BYTES: Final = 256 * 1024  # most bytes that one `Tail.read` takes from a segment

_LOCATION: Final = struct.Struct("<16xQIII")  # of an index record: offset, meta_len, packet_count, payload_len
_DATA: Final = int(Kind.DATA)


class TailEntry(NamedTuple):
    """A verified entry. A control entry has no payload and no packets."""

    payload: bytes
    packets: tuple[int, ...]
    """Offsets of the packet headers in `payload`. Each packet holds one whole event."""
    start_pos: int
    end_pos: int
    timestamp: int


class Tail:
    """A fast reader of newly committed entries, for caught-up dumps; see `LogReader.tail`. Not thread-safe."""

    def __init__(
        self, directory: Path, watermark: Watermark, generation: int, segment: Segment | None, index: int, position: int
    ) -> None:
        """Start before entry `index`, at `position` of the source file.

        `segment` holds entry ``index - 1``; `generation` is `Watermark.generation` from before it was opened.
        """
        self.next_index = index
        self._directory = directory
        self._watermark = watermark
        self._generation = generation
        self._segment = segment
        self._position = position

    def read(self) -> list[TailEntry] | None:
        """Return all visible entries from `next_index` on, verified against their checksums.

        Return None if they need a cursor: a new source file, a gap, a transaction in fragments, too much data, a
        replaced log, corruption or an I/O error. The tail must not be used after that.
        """
        count = self._watermark.visible_index + 1 - self.next_index
        if count <= 0:
            return []
        if count > MAX_ENTRIES or self._watermark.generation != self._generation:
            return None
        entries: list[TailEntry] = []
        try:
            if self._segment is not None and not self._read_segment(self._segment, count, entries):
                return None
            while (before := len(entries)) < count:
                # A segment is named after its first entry, so the directory need not be listed.
                self._segment = Segment(self._directory, self.next_index)
                if not self._read_segment(self._segment, count - before, entries) or len(entries) == before:
                    return None
        except OSError:
            return None
        return entries

    def seconds_visible(self, index: int) -> float | None:
        return self._watermark.seconds_visible(index)

    def _read_segment(self, segment: Segment, count: int, entries: list[TailEntry]) -> bool:
        """Append up to `count` entries, fewer at the end of the segment. Return False if they need a cursor."""
        index = self.next_index
        records = os.pread(segment.index.fd, count * RECORD_SIZE, (index - segment.first_index) * RECORD_SIZE)
        count = len(records) // RECORD_SIZE
        if not count:
            return True
        # The index only locates the bytes. If it is corrupt, the entries' own headers and checksums do not match.
        start = _LOCATION.unpack_from(records)[0]
        last, meta_len, packet_count, payload_len = _LOCATION.unpack_from(records, (count - 1) * RECORD_SIZE)
        size = last + HEADER_SIZE + meta_len + 4 * packet_count + payload_len - start
        if not 0 < size <= MAX_BYTES or start >> 62:
            return False
        data = os.pread(segment.log.fd, size, start)
        end = 0
        for expected in range(index, index + count):
            header = parse_header(data, end)
            if isinstance(header, str) or header.index != expected:
                return False
            body = end + HEADER_SIZE
            table = body + header.meta_len
            payload = table + 4 * header.packet_count
            end = payload + header.payload_len
            if end > len(data) or crc32(data[body:end]) != header.body_crc:
                return False
            if header.kind != _DATA:
                entries.append(TailEntry(b"", (), self._position, self._position, 0))
                continue
            # A CANCEL only ever covers fragments, so a whole entry needs no look at the index record's flags.
            if header.flags != WHOLE or header.start_pos != self._position or not header.payload_len:
                return False
            packets = struct.unpack_from(f"<{header.packet_count}I", data, table)
            entries.append(TailEntry(data[payload:end], packets, header.start_pos, header.end_pos, header.timestamp))
            self._position = header.end_pos
        self.next_index += count
        return True
