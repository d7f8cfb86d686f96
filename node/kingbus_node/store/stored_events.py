"""Reads events from the log one by one, for the work that needs a whole transaction and not a block."""

from collections.abc import Callable, Iterator
from contextlib import closing
from typing import Final

import numpy as np

from kingbus_node.binlog.constants import ChecksumAlgorithm
from kingbus_node.binlog.event import FormatDescription
from kingbus_node.binlog.filtering.events import Event, each_event, head_of, size_of
from kingbus_node.binlog.filtering.transactions import starts_transaction
from kingbus_node.binlog.scan import EVENT_AT, PACKET_HEADER, join_ranges
from kingbus_node.store.blockview import BlockView
from kingbus_node.store.catalogue import FileInfo
from kingbus_node.store.cursor import Block
from kingbus_node.store.entry import Flag, Kind
from kingbus_node.store.reader import LogReader

_BLOCK: Final = 256 * 1024
_FIRST_BLOCK: Final = 64 * 1024


def strip_framing(block: Block, end: int | None = None) -> bytes:
    """Return a block, or its first `end` bytes, without packet headers and the 0x00 before each event."""
    end = len(block.data) if end is None else end
    count = int(np.searchsorted(block.packets, end))
    packets = block.packets[:count]
    starts = np.append(0, packets + np.where(block.continuation[:count], PACKET_HEADER, EVENT_AT))
    return join_ranges(block.data, starts, np.append(packets, end))


def file_checksum(reader: LogReader, info: FileInfo) -> bool:
    """Return whether a binlog file's events have checksums, according to its FORMAT_DESCRIPTION."""
    with closing(reader.cursor(info.start_index)) as cursor:
        block = cursor.read(_FIRST_BLOCK)
    if block is None:
        return False
    return FormatDescription.parse(BlockView.of(block).event(0)).checksum is ChecksumAlgorithm.CRC32


def events_from(
    reader: LogReader, index: int, offset: int = 0, on_block: Callable[[], None] = lambda: None
) -> Iterator[Event]:
    """Yield the events from an entry's `offset` on, at least to the end of that transaction, and all of one file."""

    def chunks() -> Iterator[bytes]:
        with closing(reader.cursor(index, offset)) as cursor:
            while (block := cursor.read(_BLOCK)) is not None:
                yield strip_framing(block)
                if block.complete and block.records[-1]["flags"] & Flag.LAST:
                    return
                on_block()

    return each_event(chunks())


def transaction_at(reader: LogReader, file_id: int, position: int, on_block: Callable[[], None]) -> Iterator[Event]:
    """Yield the events of the transaction that starts at a position."""
    for number, event in enumerate(events_from(reader, *reader.locate(file_id, position), on_block)):
        if number and starts_transaction(head_of(event)[4]):
            return
        yield event


def enclosing_transaction(reader: LogReader, file_id: int, position: int) -> int:
    """Return the start of the transaction with the event at `position`, or `position` if no event is there."""
    index, offset = reader.locate(file_id, position)
    if index > reader.visible_index:
        return position
    record = _record(reader, index)
    if not offset and (record["kind"] != Kind.DATA or record["flags"] & (Flag.FIRST | Flag.CANCELLED)):
        return position
    while not begins_transactions(record):
        index -= 1
        record = _record(reader, index)
    start = at = int(record["start_pos"])
    for event in events_from(reader, index):
        if at > position:
            break
        start = at if starts_transaction(head_of(event)[4]) else start
        at += size_of(event)
    return start


def begins_transactions(record: np.void) -> bool:
    """Return whether an entry has events, of which the first is outside a transaction or begins one."""
    flags = record["flags"] & (Flag.FIRST | Flag.CANCELLED)
    return bool(record["kind"] == Kind.DATA and flags == Flag.FIRST and record["payload_len"])


def _record(reader: LogReader, index: int) -> np.void:
    record: np.void = next(reader.records(index, index))[0]
    return record
