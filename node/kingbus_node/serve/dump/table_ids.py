"""Makes sure that a table id never comes to mean another table within one dump.

Each server assigns its own ids, and assigns them again after a restart. A real replica hides that from its readers, so
they may cache what an id means for as long as their connection lasts. After a change of source, a dump therefore adds
an offset to every id, which lifts it above all ids that the dump has sent. Decision 0055 has the reasons.
"""

from collections.abc import Callable, Iterator
from typing import Final

import numpy as np
import numpy.typing as npt

from kingbus_node.binlog.constants import CHECKSUM_LENGTH, MAX_PACKET, EventType
from kingbus_node.binlog.filtering.events import Event, head_of
from kingbus_node.binlog.scan import EVENT_AT, PACKET_HEADER
from kingbus_node.binlog.table_ids import MAX_ID, WITH_TABLE_ID, checksum_change, table_id, with_raised_id
from kingbus_node.binlog.table_map import TABLE_ID
from kingbus_node.serve.dump.compressed_transactions import CompressedTransactions
from kingbus_node.serve.dump.source_changes import begins_with_change
from kingbus_node.store.blockview import BlockView, Bools, Ints
from kingbus_node.store.catalogue import FileInfo
from kingbus_node.store.reader import LogReader

NO_ID: Final = -1
HIGHEST_PACKED_ID: Final = 1 << 40
"""Stands for the ids in a compressed transaction, which would be slow to read. No server opens that many tables."""

# An offset is a multiple of 65,536, so only the upper four bytes of an id change. Ids stay small enough for readers
# that keep 32 bits, and most dumps get the same offset, so that the shared send loop encodes a commit once for them.
_STEP_BITS: Final = 16
_UPPER_AT: Final = EVENT_AT + TABLE_ID.start + _STEP_BITS // 8  # from the start of the event's packet
_SIZE_AT: Final = EVENT_AT + 9
_MIN_SIZE: Final = TABLE_ID.stop + CHECKSUM_LENGTH
_MAX_OFFSET: Final = MAX_ID // 2
_HAS_ID: Final = np.isin(np.arange(256), list(WITH_TABLE_ID))
_PAYLOAD: Final = int(EventType.TRANSACTION_PAYLOAD)
_TABLE_MAP: Final = int(EventType.TABLE_MAP)
type _Words = npt.NDArray[np.uint32]


class FreshTableIds:
    """The table ids of one dump. Used by the dump's thread only."""

    def __init__(self, reader: LogReader) -> None:
        self._reader = reader
        self._compressed = CompressedTransactions(reader)
        self.offset = 0
        self.highest = NO_ID  # that was sent
        self._flips: list[tuple[int, int]] = []  # of checksums that are split or in a later block: `_checksum_flips`

    def enter_file(self, file: FileInfo) -> bool:
        """If the source has changed, go on with ids that the dump has not sent. Return False if none are left."""
        if self.highest >= self.offset and begins_with_change(self._reader, file):
            self.offset = ((self.highest >> _STEP_BITS) + 1) << _STEP_BITS
        return self.offset <= _MAX_OFFSET

    def for_event(self, event: Event, checksum: bool) -> Event:
        """Return an event as it is sent. It must not be a compressed transaction."""
        if (found := table_id(head_of(event))) is not None:
            self.highest = max(self.highest, found + self.offset)
        return with_raised_id(event, self.offset, checksum)

    def for_block(
        self, view: BlockView, keep: Bools | None, checksum: bool, on_progress: Callable[[], None]
    ) -> int | None:
        """Raise the ids of a block's events in its buffer. `keep` marks the events that are sent, if not all are.

        Return the row at which the dump has to end, because the ids of that compressed transaction cannot be raised.
        `on_progress` is called regularly while a large one is compressed.
        """
        types = view.types
        with_id = _HAS_ID.take(types) if self.offset else types == _TABLE_MAP
        is_payload = types == _PAYLOAD
        if keep is not None:
            with_id &= keep
            is_payload &= keep
        self._raise_ids(view, view.starts[with_id], checksum)
        self._flip_checksum_bytes(view)
        if is_payload.any():
            self.highest = max(self.highest, HIGHEST_PACKED_ID + self.offset)
        if not self.offset:
            return None
        return self._compressed.raise_ids(view, keep, self.offset, checksum, on_progress)

    def _raise_ids(self, view: BlockView, packets: Ints, checksum: bool) -> None:
        """`packets`: the offsets at which the events' packets begin. The block holds at least each event's start."""
        if not len(packets):
            return
        words = _words(view)
        sizes = words[packets + _SIZE_AT]
        if sizes.min() < _MIN_SIZE:  # such an event is malformed, and is sent as it is
            self._raise_ids(view, packets[sizes >= _MIN_SIZE], checksum)
            return
        upper_at = packets + _UPPER_AT
        stored = words[upper_at]
        raised = stored + np.uint32(self.offset >> _STEP_BITS)
        self.highest = max(self.highest, ((int(raised.max()) + 1) << _STEP_BITS) - 1)
        if self.offset:
            words[upper_at] = raised
            if checksum:
                self._correct_checksums(view, packets, sizes, _checksum_changes(stored ^ raised, sizes))

    def _correct_checksums(self, view: BlockView, packets: Ints, sizes: _Words, changes: _Words) -> None:
        ends = packets + sizes + EVENT_AT
        is_split = (sizes >= MAX_PACKET) | (ends > len(view.data))
        if is_split.any():
            for row in np.flatnonzero(is_split).tolist():
                self._flips += _checksum_flips(int(packets[row]), int(sizes[row]), int(changes[row]))
            ends, changes = ends[~is_split], changes[~is_split]
        _words(view)[ends - CHECKSUM_LENGTH] ^= changes

    def _flip_checksum_bytes(self, view: BlockView) -> None:
        """Apply the flips that lie in the block, and keep the others for the next one."""
        length = len(view.data)
        for at, bits in self._flips:
            if at < length:
                view.data[at] ^= bits
        self._flips = [(at - length, bits) for at, bits in self._flips if at >= length]


def _words(view: BlockView) -> _Words:
    """View four bytes at every offset of a block, so that one indexing operation reaches all events."""
    return np.ndarray((len(view.data) - 3,), "<u4", view.block.data, strides=(1,))


def _checksum_changes(flipped: _Words, sizes: _Words) -> _Words:
    """Return the change of each event's checksum, if those bits flip in the upper bytes of its id.

    Events of one size share the work. A block cannot hold many different sizes, since most would have to be large.
    """
    kinds, kind_of_event = np.unique(flipped.astype(np.uint64) << np.uint64(32) | sizes, return_inverse=True)
    changes = [checksum_change(kind >> 32 << _STEP_BITS, kind & 0xFFFFFFFF) for kind in kinds.tolist()]
    return np.array(changes, np.uint32)[kind_of_event]


def _checksum_flips(packet: int, size: int, change: int) -> Iterator[tuple[int, int]]:
    """Yield the offset of each byte of an event's checksum, and its bits to flip. A packet header may lie between."""
    for number, bits in enumerate(change.to_bytes(CHECKSUM_LENGTH, "little")):
        in_payload = 1 + size - CHECKSUM_LENGTH + number
        yield packet + PACKET_HEADER * (in_payload // MAX_PACKET + 1) + in_payload, bits
