"""Walk through the events of chosen types, each with its transaction, in bounded memory."""

from collections.abc import Collection, Iterable, Iterator
from functools import cached_property
from typing import Final, NamedTuple

from kingbus_node.binlog.checksum import has_valid_crc
from kingbus_node.binlog.constants import CHECKSUM_LENGTH, GTID_EVENTS, EventType, Flavor
from kingbus_node.binlog.event import gtid_text
from kingbus_node.binlog.fragments import Fragments
from kingbus_node.binlog.rows import ROW_EVENTS
from kingbus_node.binlog.stream import EventBlock, LargeEvent, Reader, split_events, unpack_payload

Chunks = Iterable[bytes | EventBlock]
"""Consecutive events, as `split_events` takes them."""

_GTIDS: Final = frozenset(GTID_EVENTS)


class Transaction:
    """A transaction, known by its GTID event. The header of its file need not be known."""

    def __init__(self, event: bytes) -> None:
        self.event = event

    @cached_property
    def has_checksums(self) -> bool:
        return has_valid_crc(self.event)

    @cached_property
    def gtid(self) -> str:
        """Its GTID; '' if it has none."""
        return gtid_text(self.event, self.has_checksums) or ""

    @property
    def flavor(self) -> Flavor:
        return Flavor.MARIADB if self.event[4] == EventType.MARIADB_GTID else Flavor.MYSQL


class LoggedEvent(NamedTuple):
    """An event. `reader` goes from its header up to its checksum, and is valid until the next event."""

    transaction: Transaction
    head: bytes  # its first bytes, with the table id if it has one
    reader: Reader

    @property
    def type(self) -> int:
        return self.head[4]

    @property
    def timestamp(self) -> int:
        return int.from_bytes(self.head[:4], "little")


def walk_events(chunks: Chunks, types: Collection[int]) -> Iterator[LoggedEvent]:
    """Yield the events of these types that follow a GTID event, also those in compressed transactions and in fragments.
    Raises BinlogError.
    """
    wanted = {*types, EventType.TRANSACTION_PAYLOAD}
    if not wanted.isdisjoint(ROW_EVENTS):
        wanted.add(EventType.PARTIAL_ROW_DATA)
    fragments = Fragments()
    try:
        for event in _select(chunks, wanted, None):
            if event.type == EventType.TRANSACTION_PAYLOAD:
                yield from _select(unpack_payload(event.reader), types, event.transaction)
            elif event.type != EventType.PARTIAL_ROW_DATA:
                yield event
            elif whole := fragments.add(event.reader, lambda head: head[4] in types):
                yield LoggedEvent(event.transaction, whole.head, whole.reader)
    finally:
        fragments.clear()


def _select(chunks: Chunks, types: Collection[int], around: Transaction | None) -> Iterator[LoggedEvent]:
    """Yield the events of these types. `around`: they are the payload of this transaction, and have no checksums."""
    current = around

    def trailer(transaction: Transaction) -> int:
        return CHECKSUM_LENGTH if around is None and transaction.has_checksums else 0

    for item in split_events(chunks):
        if isinstance(item, LargeEvent):
            if current is not None and item.head[4] in types:
                yield LoggedEvent(current, item.head, Reader(item.reader.chunks(item.size - trailer(current))))
            continue
        data = item.data
        for start, end in item.spans():
            if data[start + 4] in _GTIDS:
                current = Transaction(data[start:end])
            elif current is not None and data[start + 4] in types:
                event = data[start : end - trailer(current)]
                yield LoggedEvent(current, event, Reader([event]))
