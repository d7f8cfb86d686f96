"""Overwrites the compressed transactions in a dump's blocks with ones that have raised table ids.

The new event is as long as the stored one (`binlog.repacking`). One that spans blocks is overwritten piece by piece.
"""

from collections.abc import Callable
from functools import partial

import numpy as np

from kingbus_node.binlog.constants import GTID_EVENTS, EventType
from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.filtering.events import Event, head_of
from kingbus_node.binlog.repacking import with_raised_ids
from kingbus_node.binlog.scan import EVENT_AT, PACKET_HEADER
from kingbus_node.binlog.stream import Reader
from kingbus_node.store.blockview import BlockView, Bools
from kingbus_node.store.reader import LogReader
from kingbus_node.store.stored_events import events_from


class CompressedTransactions:
    """The compressed transactions of one dump. It must be shown each block, in order."""

    def __init__(self, reader: LogReader) -> None:
        self._reader = reader
        self._rest: Reader | None = None  # of the new event in which the last block has ended
        self._next: Reader | None = None  # the new event with which the next block begins

    def raise_ids(
        self, view: BlockView, keep: Bools | None, offset: int, checksum: bool, on_progress: Callable[[], None]
    ) -> int | None:
        """Overwrite the events that `keep` marks. Return the row of the first transaction for which that fails."""

        def repacked(read_payload: Callable[[], Event]) -> Reader | None:
            try:
                chunks = with_raised_ids(read_payload, offset, checksum, on_progress)
            except BinlogError:
                return None
            return None if chunks is None else Reader(chunks)

        if self._rest is not None:
            self._overwrite(view, self._rest, 0, following_row=0)
        is_sent = np.ones(len(view), np.bool_) if keep is None else keep
        for row in np.flatnonzero((view.types == EventType.TRANSACTION_PAYLOAD) & is_sent).tolist():
            event, self._next = self._next or repacked(self._event_source(view, row)), None
            if event is None:
                return max(0, row - 1)  # the row of its GTID
            self._overwrite(view, event, int(view.starts[row]) + EVENT_AT, following_row=row + 1)
        # A tool may count a GTID as done once it has received it, so the dump must not fail after that.
        last = len(view) - 1
        if last >= 0 and is_sent[last] and int(view.types[last]) in GTID_EVENTS:
            read_next = partial(self._stored_event, view.block.file_id, view.end_position(last))
            if head_of(read_next())[4] == EventType.TRANSACTION_PAYLOAD:
                self._next = repacked(read_next)
                return last if self._next is None else None
        return None

    def _event_source(self, view: BlockView, row: int) -> Callable[[], Event]:
        if view.is_whole(row):
            event = view.event(row)  # a copy, because the block is about to be overwritten
            return lambda: event
        return partial(self._stored_event, view.block.file_id, view.end_position(row) - view.size(row))

    def _stored_event(self, file_id: int, position: int) -> Event:
        events = events_from(self._reader, *self._reader.locate(file_id, position))
        return next(events)

    def _overwrite(self, view: BlockView, event: Reader, start: int, following_row: int) -> None:
        """Write the next bytes of `event` from offset `start` up to the following event, around any packet headers."""
        end = int(view.starts[following_row]) if following_row < len(view) else len(view.data)
        headers = view.packets[np.searchsorted(view.packets, start) : np.searchsorted(view.packets, end)].tolist()
        for low, high in zip([start, *(at + PACKET_HEADER for at in headers)], [*headers, end], strict=True):
            view.block.data[low:high] = event.read(high - low)
        self._rest = None if event.at_end() else event
