"""Newly committed events, encoded once for each stream format and renumbered for each replica."""

from collections.abc import Sequence
from functools import cached_property
from itertools import pairwise
from typing import Final, NamedTuple

import numpy as np

from kingbus_node.binlog.constants import CHECKSUM_LENGTH, EventType
from kingbus_node.binlog.errors import BinlogError, UnfilterableError
from kingbus_node.binlog.event import MariadbGtidEvent, commit_time, mysql_gtid
from kingbus_node.binlog.filtering.events import head_of
from kingbus_node.binlog.filtering.transactions import Rewriter, starts_transaction
from kingbus_node.binlog.mariadb import MariadbGtid
from kingbus_node.binlog.scan import EVENT_AT
from kingbus_node.binlog.table_ids import ID_BYTES, WITH_TABLE_ID, with_raised_id
from kingbus_node.binlog.table_map import TABLE_ID
from kingbus_node.serve.dump.outgoing import as_packets
from kingbus_node.serve.dump.semisync import ENDS_TRANSACTION, PREFIX
from kingbus_node.serve.dump.table_ids import HIGHEST_PACKED_ID, NO_ID
from kingbus_node.store.tail import MAX_BYTES, TailEntry

_SEQUENCE_AT: Final = 3
_STATUS_AT: Final = 4
_TYPE_AT: Final = EVENT_AT + 4
_TABLE_ID_AT: Final = EVENT_AT + TABLE_ID.start
_ACK_FLAG_AT: Final = EVENT_AT + 1
_VECTORIZE_FROM: Final = 24  # packets
_SEQUENCES: Final = np.arange(1 << 16).astype(np.uint8)  # longer than any block, plus the first sequence number
_ANONYMOUS_GTID: Final = int(EventType.ANONYMOUS_GTID)
_TABLE_MAP: Final = int(EventType.TABLE_MAP)
_PAYLOAD: Final = int(EventType.TRANSACTION_PAYLOAD)
_CHECKPOINT: Final = int(EventType.BINLOG_CHECKPOINT)
_MYSQL_GTIDS: Final = frozenset((EventType.GTID, EventType.GTID_TAGGED))
_MYSQL_BEGINS: Final = _MYSQL_GTIDS | {EventType.ANONYMOUS_GTID}


class StreamFormat(NamedTuple):
    """The options of a dump that change the bytes of its stream."""

    semi_sync: bool = False
    omit_annotations: bool = False
    rewriter: Rewriter | None = None
    table_id_offset: int | None = None  # None for a client that always gets the stored ids


class Packets:
    """A `LiveBlock` encoded as MySQL packets. All dumps with one `StreamFormat` share it, and `renumber` it in turn."""

    __slots__ = ("_offsets", "_vectors", "data", "highest_table_id", "requests_ack", "rewritten")

    def __init__(self, data: bytearray, offsets: Sequence[int], *, requests_ack: bool = False) -> None:
        self.data = data
        self.requests_ack = requests_ack
        self.rewritten: tuple[int, int, bool] | None = None  # the arguments of `Dump.count_rewritten`
        self.highest_table_id = NO_ID
        self._offsets = offsets
        self._vectors = None
        if len(offsets) >= _VECTORIZE_FROM:
            self._vectors = np.frombuffer(data, np.uint8), np.array(offsets) + _SEQUENCE_AT

    def renumber(self, sequence: int) -> int:
        """Number the packets from `sequence` on and return the sequence number of the packet after them."""
        if self._vectors is None:
            data = self.data
            for offset in self._offsets:
                data[offset + _SEQUENCE_AT] = sequence & 0xFF
                sequence += 1
        else:
            array, indexes = self._vectors
            array[indexes] = _SEQUENCES[sequence : sequence + len(indexes)]
            sequence += len(indexes)
        return 1 if self.requests_ack else sequence & 0xFF


class LiveBlock:
    """Newly committed events for the shared send loop: whole transactions of one source file, one packet per event."""

    def __init__(self, entries: Sequence[TailEntry], *, checksum: bool) -> None:
        """`entries`: at least one, each with events. `checksum`: the events end in a CRC32."""
        last = entries[-1]
        self.start_pos = entries[0].start_pos
        self.end_pos = last.end_pos
        self.timestamp = last.timestamp
        self.last_event_size = len(last.payload) - last.packets[-1] - EVENT_AT
        self._checksum = checksum
        offsets: Sequence[int]
        if len(entries) == 1:
            data = last.payload
            offsets = last.packets
        else:
            data = b"".join([entry.payload for entry in entries])
            offsets = []
            base = 0
            for entry in entries:
                offsets += [base + offset for offset in entry.packets]
                base += len(entry.payload)
        self._data = data
        self._offsets = offsets
        self._types = [data[offset + _TYPE_AT] for offset in offsets]
        self.size = len(data)
        self.has_anonymous_gtid = _ANONYMOUS_GTID in self._types

    def encode(self, stream_format: StreamFormat) -> Packets | None:
        """Return the packets that a dump with this format receives, or None if its own thread has to rewrite them."""
        semi_sync, omit_annotations, rewriter, id_offset = stream_format
        data, offsets, types = self._data, self._offsets, self._types
        if id_offset is not None and _CHECKPOINT in types:  # it may need another name: `checkpoint_names`
            return None
        rewritten = None
        if rewriter is not None:
            events, has_longer_event = self._rewritten(rewriter)
            if not events:
                return None
            data, offsets = as_packets(events)
            types = [event[4] for event in events]
            omit_annotations = False
            rewritten = self.end_pos - self.start_pos, sum(map(len, events)), has_longer_event
        if id_offset:
            if _PAYLOAD in types:  # compressing it again would delay the other dumps
                return None
            data = _with_raised_ids(data, offsets, types, id_offset, self._checksum)
        packets = _packets(data, offsets, types, semi_sync, omit_annotations)
        packets.rewritten = rewritten
        if id_offset is not None:
            packets.highest_table_id = _highest_table_id(data, offsets, types)
        return packets

    def _rewritten(self, rewriter: Rewriter) -> tuple[list[bytes], bool]:
        """Return the rewritten events, and whether one is longer than the stored one.

        There are none if they are large, depend on earlier transactions, or stop a dump.
        """
        events: list[bytes] = []
        position = self.start_pos
        room = MAX_BYTES
        has_longer_event = False
        for transaction in self._transactions:
            try:
                plan = rewriter.plan(transaction.copy, position, self._checksum, limit=room)
                if plan.prepares or plan.completes:
                    return [], False
                events += map(head_of, rewriter.events(plan))
            except UnfilterableError, BinlogError:
                return [], False
            position = plan.end
            room = room - plan.size
            has_longer_event |= plan.has_longer_event
        return events, has_longer_event

    @cached_property
    def _transactions(self) -> list[list[bytes]]:
        rows = [row for row, event_type in enumerate(self._types) if not row or starts_transaction(event_type)]
        return [list(map(self._event, range(first, stop))) for first, stop in pairwise([*rows, len(self._types)])]

    @cached_property
    def mysql_gtids(self) -> list[tuple[bytes, int, str]]:
        """The GTIDs of a MySQL source: uuid, number and tag."""
        trailer = CHECKSUM_LENGTH if self._checksum else 0
        return [
            mysql_gtid(self._event(row), trailer)
            for row, event_type in enumerate(self._types)
            if event_type in _MYSQL_GTIDS
        ]

    @cached_property
    def mariadb_gtids(self) -> list[MariadbGtid]:
        """The GTIDs of a MariaDB source."""
        rows = (row for row, event_type in enumerate(self._types) if event_type == EventType.MARIADB_GTID)
        return [MariadbGtidEvent.parse(self._event(row), self._checksum).gtid for row in rows]

    def first_commit_time(self) -> float | None:
        """Return when the source committed the first transaction, in Unix seconds.

        Return 0 if the source does not log it (MariaDB, MySQL before 8.0), and None if there is no transaction.
        """
        for row, event_type in enumerate(self._types):
            if event_type in _MYSQL_BEGINS:
                return commit_time(self._event(row))
            if event_type == EventType.MARIADB_GTID:
                return 0.0
        return None

    def _event(self, row: int) -> bytes:
        end = self._offsets[row + 1] if row + 1 < len(self._offsets) else self.size
        return self._data[self._offsets[row] + EVENT_AT : end]


def _highest_table_id(data: bytes, starts: Sequence[int], types: list[int]) -> int:
    """Return the highest id in packets as the log stores them, which start at `starts` and hold events of `types`."""
    if _PAYLOAD in types:
        return HIGHEST_PACKED_ID
    places = [start + _TABLE_ID_AT for start, event_type in zip(starts, types, strict=True) if event_type == _TABLE_MAP]
    return max([int.from_bytes(data[at : at + ID_BYTES], "little") for at in places], default=NO_ID)


def _with_raised_ids(stored: bytes, starts: Sequence[int], types: list[int], offset: int, checksum: bool) -> bytes:
    """Return such packets with `offset` added to their table ids."""
    data = bytearray(stored)
    for event_type, start, end in zip(types, starts, [*starts[1:], len(stored)], strict=True):
        if event_type in WITH_TABLE_ID:
            data[start + EVENT_AT : end] = head_of(with_raised_id(stored[start + EVENT_AT : end], offset, checksum))
    return bytes(data)


def _packets(
    stored: bytes, starts: Sequence[int], types: list[int], semi_sync: bool, omit_annotations: bool
) -> Packets:
    """Encode packets as the log stores them, which start at `starts` and hold events of `types`."""
    if not semi_sync and not omit_annotations:
        return Packets(bytearray(stored), starts)
    data = bytearray()
    offsets = []
    for event_type, start, end in zip(types, starts, [*starts[1:], len(stored)], strict=True):
        if omit_annotations and event_type == EventType.ANNOTATE_ROWS:
            continue
        offsets.append(len(data))
        if semi_sync:
            data += (end - start - _STATUS_AT + len(PREFIX)).to_bytes(3, "little") + b"\0\0" + PREFIX
            data += stored[start + EVENT_AT : end]
        else:
            data += stored[start:end]
    requests_ack = semi_sync and types[-1] in ENDS_TRANSACTION
    if requests_ack:
        data[offsets[-1] + _ACK_FLAG_AT] = 1
    return Packets(data, offsets, requests_ack=requests_ack)
