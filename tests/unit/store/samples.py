"""Builds realistic entries: events of chosen sizes, with packets, positions and GTIDs."""

import struct
import tempfile
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import numpy as np
from hypothesis import settings

from kingbus_node.binlog.constants import Buffer
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.store.entry import (
    CONTINUATION,
    WHOLE,
    Entry,
    Flag,
    Kind,
    Meta,
    SourceFile,
    parse,
    prepare,
)
from kingbus_node.store.log import Log
from kingbus_node.store.reader import LogReader

UUID = "11111111-2222-3333-4444-555555555555"
MAX_PACKET = 0xFFFFFF


def event(position: int, size: int, fill: bytes = b"x") -> bytes:
    """Return an event of `size` bytes that begins at `position` of its file."""
    header = struct.pack("<IBIIIH", 1_700_000_000, 30, 1, size, (position + size) & 0xFFFFFFFF, 0)
    return header + fill * (size - len(header))


def packets_of(body: bytes) -> list[bytes]:
    """Split an event into MySQL packets, as the protocol does."""
    payload = b"\0" + body
    pieces = [payload[at : at + MAX_PACKET] for at in range(0, len(payload) + 1, MAX_PACKET)]
    if len(pieces) > 1 and len(pieces[-2]) < MAX_PACKET:
        pieces.pop()
    return [struct.pack("<I", len(piece))[:3] + b"\0" + piece for piece in pieces]


class Source:
    """A builder of one source's entries, which tracks the file, position and transaction number."""

    def __init__(self) -> None:
        self.file_id = 0
        self.position = 4
        self.number = 0

    def flavor(self) -> Entry:
        """Return the STATE entry that every log begins with."""
        return Entry(Kind.STATE, meta=Meta(json={"flavor": "mysql", "source_version": "9.7.4"}))

    def file(self, name: str | None = None) -> Entry:
        """Return the entry that starts the next file, with its header events."""
        self.file_id += 1
        self.position = 4
        name = f"binlog.{self.file_id:06}" if name is None else name
        return self._data([123, 71], WHOLE | Flag.FILE_START, file=SourceFile(name, name))

    def transaction(self, sizes: Sequence[int] = (79, 60, 31)) -> Entry:
        """Return a whole transaction."""
        self.number += 1
        return self._data(sizes, WHOLE, gtids=f"{UUID}:{self.number}")

    def fragment(self, sizes: Sequence[int] = (100, 200), *, first: bool = False, last: bool = False) -> Entry:
        """Return a fragment of a transaction."""
        if last:
            self.number += 1
        flags = (Flag.FIRST if first else 0) | (Flag.LAST if last else 0)
        return self._data(sizes, flags, gtids=f"{UUID}:{self.number}" if last else "")

    def end_of_file(self) -> Entry:
        """Return the entry with the ROTATE event that closes the file."""
        return self._data([48], WHOLE | Flag.FILE_END)

    def _data(self, sizes: Sequence[int], flags: int, *, gtids: str = "", file: SourceFile | None = None) -> Entry:
        start = self.position
        payload = bytearray()
        packets: list[int] = []
        for size in sizes:
            fill = bytes([97 + (self.position + size) % 26])
            for number, packet in enumerate(packets_of(event(self.position, size, fill))):
                packets.append(len(payload) | (CONTINUATION if number else 0))
                payload += packet
            self.position += size
        meta = Meta(GtidSet.parse(gtids).encode() if gtids else b"", file)
        table = np.array(packets, np.uint32)
        ended = 1 if gtids else 0
        stamp = 1_700_000_000 + self.number
        return Entry(
            Kind.DATA,
            flags,
            self.file_id,
            stamp,
            start,
            self.position,
            meta,
            table,
            bytes(payload),
            len(sizes),
            ended,
        )


CANCEL = Entry(Kind.CANCEL)
NOOP = Entry(Kind.NOOP)


def append(log: Log, entries: Iterable[Entry], term: int = 1) -> int:
    """Append entries in `term`, without syncing."""
    return log.append(prepare(entry).at(index, term) for index, entry in enumerate(entries, log.last_index + 1))


def append_bytes(log: Log, data: Buffer) -> int:
    """Append the bytes that another node's `Log.entry_bytes` returned."""
    entries, at = [], 0
    while at < len(data):
        entries.append(parse(data, at))
        at += entries[-1].header.size
    return log.append(entries)


def write(log: Log, *entries: Entry, term: int = 1) -> int:
    """Append, sync and commit."""
    last = append(log, entries, term)
    log.sync()
    log.commit(last)
    return last


def new_log(directory: Path, *, segment_bytes: int = 1 << 20, transactions: int = 0) -> tuple[Log, Source]:
    """Create a log with one source file that holds `transactions` transactions, one per entry."""
    log, source = Log.open(directory, segment_bytes=segment_bytes), Source()
    write(log, source.flavor(), source.file(), *(source.transaction() for _ in range(transactions)))
    return log, source


def executed(last: int) -> str:
    """Return the GTID set of the first `last` transactions, as text."""
    return "" if last == 0 else f"{UUID}:1" if last == 1 else f"{UUID}:1-{last}"


def examples(share: int) -> settings:
    """Return settings with fewer examples, for property tests that build a whole log per example."""
    return settings(max_examples=max(1, settings().max_examples // share))


@contextmanager
def scratch() -> Iterator[Path]:
    """Yield a new directory for each example of a property test."""
    with tempfile.TemporaryDirectory() as name:
        yield Path(name)


def read_all(directory: Path) -> bytes:
    cursor, data = LogReader(directory).cursor(LogReader(directory)._watermark.first_index), bytearray()
    while (block := cursor.read(1 << 20)) is not None:
        data += block.data
    return bytes(data)


@contextmanager
def reading(log: Log) -> Iterator[LogReader]:
    reader = LogReader(log.directory)
    try:
        yield reader
    finally:
        reader.close()
        log.close()
