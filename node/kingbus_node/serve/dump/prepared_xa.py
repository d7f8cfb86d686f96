"""Tells whether a filtered user got the first half of an XA transaction, and so needs its XA COMMIT."""

from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Final

import numpy as np

from kingbus_node.binlog.checksum import has_valid_crc
from kingbus_node.binlog.constants import EventType
from kingbus_node.binlog.errors import UnfilterableError
from kingbus_node.binlog.filtering.events import Event, head_of, payload_events, prepared_xa_id, size_of
from kingbus_node.binlog.filtering.transactions import ROLES, Plan, Rewriter, Role, control_statement
from kingbus_node.store.errors import PurgedError
from kingbus_node.store.reader import LogReader
from kingbus_node.store.stored_events import begins_transactions, events_from, transaction_at

_MAX_REMEMBERED: Final = 10_000  # open transactions; older ones are looked up again
_MAX_SEARCH: Final = 1 << 30  # bytes of the log that are searched for an XA START
_BATCH: Final = 256  # entries


class PreparedXa:
    """The XA transactions that are open at a dump's position. Those from before its start are looked up in the log."""

    def __init__(self, reader: LogReader, rewriter: Rewriter, on_block: Callable[[], None]) -> None:
        self._reader = reader
        self._rewriter = rewriter
        self._on_block = on_block
        self._emptied: dict[bytes, bool] = {}  # by XA id

    def match(self, plan: Plan, file_id: int) -> None:
        """Remember an XA PREPARE, or make an XA COMMIT or XA ROLLBACK empty if its XA PREPARE was."""
        if plan.prepares is not None:
            self._emptied[plan.prepares] = plan.empty
            if len(self._emptied) > _MAX_REMEMBERED:
                del self._emptied[next(iter(self._emptied))]
        elif plan.completes is not None:
            emptied = self._emptied.pop(plan.completes, None)
            plan.empty |= self._look_up(plan.completes, file_id, plan.start) if emptied is None else emptied

    def _look_up(self, xid: bytes, file_id: int, position: int) -> bool:
        """Return whether the last XA PREPARE of `xid` before a position is emptied.

        If it is not found, the XA COMMIT is sent as it is: a replica that lacks the transaction then stops, whereas
        one that has it would never commit it otherwise.
        """
        with suppress(PurgedError, UnfilterableError):
            for record in self._entries_before(self._reader.locate(file_id, position)[0]):
                found = [place for place in self._starts(xid, record) if place[:2] < (file_id, position)]
                if found:
                    return self._is_emptied(*found[-1])
                self._on_block()
        return False

    def _is_emptied(self, file_id: int, start: int, checksum: bool) -> bool:
        def source() -> Iterator[Event]:
            return transaction_at(self._reader, file_id, start, self._on_block)

        return self._rewriter.plan(source, start, checksum).empty

    def _entries_before(self, index: int) -> Iterator[np.void]:
        """Yield the entries that begin transactions, from `index` backwards."""
        oldest = self._reader.oldest_file()
        searched = 0
        while oldest is not None and index >= oldest.start_index and searched < _MAX_SEARCH:
            first = max(oldest.start_index, index + 1 - _BATCH)
            for record in np.concatenate(list(self._reader.records(first, index)))[::-1]:
                if begins_transactions(record) and searched < _MAX_SEARCH:
                    yield record
                searched += int(record["payload_len"])
            index = first - 1

    def _starts(self, xid: bytes, record: np.void) -> Iterator[tuple[int, int, bool]]:
        """Yield file, position and use of checksums for each transaction that begins in an entry and starts `xid`."""
        at = int(record["start_pos"])
        end = int(record["end_pos"])
        gtid: bytes | None = None
        for event in events_from(self._reader, int(record["index"])):
            head = head_of(event)
            if gtid is not None:
                checksum = has_valid_crc(gtid)
                first = event
                if head[4] == EventType.TRANSACTION_PAYLOAD:
                    first = next(payload_events(event, at, checksum), (at, event))[1]
                control = control_statement(first, checksum)
                if prepared_xa_id(gtid) == xid or (control and control.groups() == (b"START", xid)):
                    yield int(record["file_id"]), at - len(gtid), checksum
            if at >= end:
                return
            gtid = head if ROLES[head[4]] is Role.GTID else None
            at += size_of(event)
