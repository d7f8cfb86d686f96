"""A zero-copy view of a log block: the offsets and types of its events.

Unlike `binlog.scan.Events`, which validates data from a source, it reads bytes that were validated when they were
stored. It also handles parts of events that are larger than a block.
"""

from dataclasses import dataclass

import numpy as np
import numpy.typing as npt

from kingbus_node.binlog.constants import MAX_PACKET, EventType
from kingbus_node.binlog.groups import MariadbGroups, MysqlGroups, mariadb_groups, mysql_groups
from kingbus_node.binlog.scan import EVENT_AT, PACKET_HEADER, Events
from kingbus_node.store.cursor import Block
from kingbus_node.store.entry import Flag

Bools = npt.NDArray[np.bool_]
Ints = npt.NDArray[np.int64]

_TYPE_AT = EVENT_AT + 4
_SERVER_AT = EVENT_AT + 5
_SIZE_AT = EVENT_AT + 9


@dataclass(slots=True)
class BlockView:
    """The events that begin in a block, one per row. Bytes before the first belong to an earlier block's event."""

    block: Block  # from `Cursor.read`
    data: npt.NDArray[np.uint8]  # the block's bytes
    packets: Ints  # the offsets of all packets
    starts: Ints  # the offsets of the packets that begin an event
    _types: npt.NDArray[np.uint8] | None = None

    @classmethod
    def of(cls, block: Block) -> BlockView:
        data = np.frombuffer(block.data, np.uint8)
        packets = block.packets
        starts = packets[~block.continuation] if block.continuation.any() else packets
        return cls(block, data, packets, starts)

    def __len__(self) -> int:
        return len(self.starts)

    @property
    def types(self) -> npt.NDArray[np.uint8]:
        """The events' types. They are read at first use, because a dump without a filter does not need them."""
        return self._read_types()

    def _read_types(self) -> npt.NDArray[np.uint8]:
        if self._types is None:
            self._types = self.data[_TYPE_AT:].take(self.starts)
        return self._types

    @property
    def ends_in_transaction(self) -> bool:
        """Whether a transaction continues after the block."""
        return not self.block.complete or not self.block.records[-1]["flags"] & Flag.LAST

    @property
    def ends_file(self) -> bool:
        """Whether the block ends with the event that closed the binlog file."""
        return self.block.complete and bool(self.block.records[-1]["flags"] & Flag.FILE_END)

    @property
    def ends_with_rotate(self) -> bool:
        """Whether the block ends with the ROTATE that closed the binlog file."""
        return self.ends_file and bool(self.types[-1] == EventType.ROTATE)

    def size(self, row: int) -> int:
        """Return the full size of event `row`, even if the block has only part of it."""
        start = int(self.starts[row])
        return int.from_bytes(self.block.data[start + _SIZE_AT : start + _SIZE_AT + 4], "little")

    def server_ids(self) -> Ints:
        at = self.starts + _SERVER_AT
        return sum(
            (self.data[at + byte].astype(np.int64) << 8 * byte for byte in range(4)), np.zeros(len(self), np.int64)
        )

    def remaining_bytes(self, previous: int) -> int:
        """Return how many bytes of the last event, including packet headers, come after the block.
        `previous` is the result for the previous block.
        """
        if not len(self.starts):
            return previous - len(self.data)
        start = int(self.starts[-1])
        payload = 1 + self.size(len(self) - 1)
        return start + payload + PACKET_HEADER * (payload // MAX_PACKET + 1) - len(self.data)

    def end_position(self, row: int) -> int:
        """Return the binlog position at which event `row` ends.

        It is computed from the preceding bytes of the log entry, because the event's log_pos has only 32 bits, and
        newer MariaDB versions write 0 there within a transaction.
        """
        start = int(self.starts[row])
        entry = int(np.searchsorted(self.block.bounds, start, side="right")) - 1
        base = int(self.block.bounds[entry])
        position = int(self.block.records[entry]["start_pos"]) if entry else self.block.position
        first_packet, packet = map(int, np.searchsorted(self.packets, (base, start)))
        framing = PACKET_HEADER * (packet - first_packet) + row - int(np.searchsorted(self.starts, base))
        return position + start - base - framing + self.size(row)

    def event(self, row: int) -> bytes:
        """Return event `row`. The result is complete only if `is_whole(row)`."""
        start = int(self.starts[row])
        length = int.from_bytes(self.block.data[start : start + 3], "little")
        return bytes(self.block.data[start + EVENT_AT : start + PACKET_HEADER + length])

    def is_whole(self, row: int) -> bool:
        """Return whether event `row` is a single packet that lies entirely in this block."""
        start = int(self.starts[row])
        length = int.from_bytes(self.block.data[start : start + 3], "little")
        return length < MAX_PACKET and start + PACKET_HEADER + length <= len(self.block.data)

    def overwrite(self, row: int, event: bytes) -> None:
        """Replace event `row`, for which `is_whole` holds, with one of the same size. `types` is not updated."""
        self._read_types()
        start = int(self.starts[row]) + EVENT_AT
        self.block.data[start : start + len(event)] = event

    def mysql_groups(self, rows: Ints, checksum: bool) -> MysqlGroups:
        """Return the GTIDs of the MySQL GTID events `rows`. The result's `index` is relative to `rows`."""
        events = self._events(rows)
        return mysql_groups(self.block.data, events, np.full(len(events), checksum))

    def mariadb_groups(self, rows: Ints, checksum: bool) -> MariadbGroups:
        """Return the GTIDs of the MariaDB GTID events `rows`. The result's `index` is relative to `rows`."""
        events = self._events(rows)
        return mariadb_groups(self.block.data, events, np.full(len(events), checksum))

    def _events(self, rows: Ints) -> Events:
        return Events.gather(self.block.data, self.starts[rows].astype(np.uint32))

    def select(self, keep: Bools, first: int, stop: int, *, carried: bool) -> tuple[Ints, Ints, Ints]:
        """Locate the bytes to send for the events that `keep` marks, from row `first` up to, but excluding, `stop`.

        Return the offsets of their packets, and the starts and ends of their byte ranges. If `carried` is set and
        `first` is 0, include the bytes before the first event.
        """
        kept = np.concatenate(([carried and not first], keep[first:stop]))
        bounds = np.concatenate(([0], self.starts[first : stop + 1]))
        if stop == len(self):
            bounds = np.append(bounds, len(self.data))
        edge = np.diff(kept.astype(np.int8), prepend=0, append=0)
        starts = bounds[np.flatnonzero(edge == 1)]
        ends = bounds[np.flatnonzero(edge == -1)]
        if len(self.starts) == len(self.packets):
            packets = self.starts[first:stop][kept[1:]]
        else:
            begin = 0 if not first else int(bounds[1])
            end = int(bounds[-1])
            candidates = self.packets[np.searchsorted(self.packets, begin) : np.searchsorted(self.packets, end)]
            packets = candidates[kept[np.searchsorted(self.starts[first:stop], candidates, side="right")]]
        nonempty = starts < ends
        return packets, starts[nonempty], ends[nonempty]
