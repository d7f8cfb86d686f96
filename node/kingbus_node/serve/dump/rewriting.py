"""Sends the transactions of a dump whose user has a table filter, or whose client gets compressed events unpacked.

`binlog.filtering` has the rules. A transaction is sent whole as soon as the dump reaches its first event. If it goes on
after the block, it is read with a cursor of its own, and the dump then passes over its remaining events.
"""

import logging
from collections.abc import Iterable, Iterator
from functools import partial
from itertools import pairwise
from typing import Final, Protocol

import numpy as np

from kingbus_node.binlog.constants import EventType
from kingbus_node.binlog.errors import BinlogError, UnfilterableError
from kingbus_node.binlog.event import gtid_text
from kingbus_node.binlog.filtering.events import Event, head_of, size_of
from kingbus_node.binlog.filtering.transactions import ROLES, Fill, Plan, Rewriter, Role, Source
from kingbus_node.binlog.scan import EVENT_AT
from kingbus_node.binlog.stream import MAX_BUFFERED, LargeEvent
from kingbus_node.serve.dump.artificial import ArtificialEvents
from kingbus_node.serve.dump.dump import Dump, StopReason
from kingbus_node.serve.dump.earlier_definitions import EarlierDefinitions
from kingbus_node.serve.dump.filters import BlockPlan
from kingbus_node.serve.dump.outgoing import Outgoing
from kingbus_node.serve.dump.plain_rows import ROLE_OF_TYPE, plain_rows
from kingbus_node.serve.dump.prepared_xa import PreparedXa
from kingbus_node.serve.dump.refusals import unfilterable_transaction
from kingbus_node.serve.dump.semisync import ENDS_TRANSACTION
from kingbus_node.serve.dump.system_zone import with_system_zone
from kingbus_node.serve.dump.table_ids import FreshTableIds
from kingbus_node.store.blockview import BlockView
from kingbus_node.store.reader import LogReader
from kingbus_node.store.stored_events import enclosing_transaction, events_from, transaction_at
from kingbus_node.wire.errors import MySQLError, shutting_down

logger = logging.getLogger(__name__)

_BATCH_BYTES: Final = 1 << 20


class Pause(Protocol):
    def __call__(self, position: int | None = None) -> None:
        """Send the queued events and obey a stop request. With the client's `position`, send a heartbeat if due."""


class Rewriting:
    """The rewriting of one dump. Used by the dump's thread only."""

    def __init__(
        self,
        rewriter: Rewriter,
        dump: Dump,
        reader: LogReader,
        out: Outgoing,
        artificial: ArtificialEvents,
        pause: Pause,
        system_zone: str | None,
        table_ids: FreshTableIds | None,
    ) -> None:
        """`system_zone`: see `DumpSettings`. `table_ids`: None if the client gets the stored ones."""
        self._table_ids = table_ids
        self._system_zone = system_zone
        self.rewriter = rewriter
        self._dump = dump
        self._reader = reader
        self._out = out
        self._artificial = artificial
        self._pause = pause
        self._prepared = PreparedXa(reader, rewriter, self._on_block)
        self._definitions = EarlierDefinitions(reader, rewriter, self._on_block)
        self._is_first = True  # no transaction has been sent
        self._judging = False  # nothing of the current transaction has been sent
        self._position: int | None = None  # of the client meanwhile, if it is between two transactions
        self._spans: list[tuple[int, int]] = []  # the rows of the block's transactions that `send` has to rewrite
        self._batch: list[bytes] = []
        self._batch_bytes = 0

    @property
    def shareable(self) -> bool:
        """Whether the next transaction is rewritten as for any other dump with the same options."""
        return not self._is_first or self.rewriter.options.fill is Fill.NOTHING

    def may_start_inside(self, file_id: int, event_start: int) -> bool:
        """Return whether this stored event may be sent as several, so that a position inside it can be valid."""
        if self.rewriter.allowed is not None:
            return True
        stored = next(events_from(self._reader, *self._reader.locate(file_id, event_start)))
        return head_of(stored)[4] == EventType.TRANSACTION_PAYLOAD

    def resume(self, file_id: int, position: int, event_start: int) -> bool:
        """If `position`, in the event at `event_start`, is within a transaction, send the rest of it and return True.

        Raises `NoSuchPlaceError`.
        """
        start = enclosing_transaction(self._reader, file_id, event_start)
        if start == position:
            return False
        source = partial(self._read_transaction, file_id, start)
        self._send_transaction(source, file_id, start, resume=(position, position == event_start))
        self._queue_batch()
        return True

    def narrow(self, view: BlockView, plan: BlockPlan, *, in_transaction: bool) -> None:
        """Leave in `plan` only the events to send as they are stored. `send` must follow for the others.

        `in_transaction`: the block begins within a transaction, which was sent or skipped already.
        """
        roles = ROLE_OF_TYPE[view.types]
        begins = (roles == Role.GTID) | (roles == Role.FILE)
        begins[:1] |= not in_transaction
        rows = np.append(np.flatnonzero(begins), len(view))
        whole = max(0, len(rows) - 1 - view.ends_in_transaction)
        first = int(rows[0])
        stop = int(rows[whole])
        try:
            plain = plain_rows(view, first, stop, self.rewriter, self._artificial.checksum)
        except BinlogError:  # `send` names the transaction
            plain = None
        spans = pairwise((rows if plain is None else rows[whole:]).tolist())
        self._spans = [(row, end) for row, end in spans if plan.keep[row]]
        kept = np.zeros(len(view), np.bool_)
        if plain is not None:
            kept[first:stop] = plan.keep[first:stop] & plain
            sizes = np.diff(view.starts, append=len(view.data))[first:stop]
            self._dump.saved_bytes += int(sizes[plan.keep[first:stop] & ~plain].sum())
        plan.keep = kept
        plan.carried = False

    def send(self, view: BlockView, first: int, stop: int) -> None:
        """Send the rewritten transactions that begin in rows `first` to `stop`. They follow the stored ones."""
        spans = [span for span in self._spans if first <= span[0] < stop]
        if not spans:
            return
        data = view.block.data
        file_id = view.block.file_id
        bounds = [*view.starts.tolist(), len(data)]
        position = previous_end = -1
        for row, end in spans:
            if row != previous_end:
                position = view.end_position(row) - view.size(row)
            source: Source
            in_block = end < len(view) or not view.ends_in_transaction
            if in_block and bounds[end] - bounds[row] <= MAX_BUFFERED:
                source = [bytes(data[at + EVENT_AT : to]) for at, to in pairwise(bounds[row : end + 1])].copy
            else:
                source = partial(self._read_transaction, file_id, position)
            position = self._send_transaction(source, file_id, position)
            previous_end = end
        self._queue_batch()

    def _read_transaction(self, file_id: int, start: int) -> Iterator[Event]:
        """Read a transaction with a cursor of its own. The dump has changed the time zone only in its own block."""
        events = transaction_at(self._reader, file_id, start, self._on_block)
        zone = self._system_zone
        if zone is None:
            return events
        return (with_system_zone(event, zone) if isinstance(event, bytes) else event for event in events)

    def _send_transaction(
        self, source: Source, file_id: int, start: int, resume: tuple[int, bool] | None = None
    ) -> int:
        """Send a transaction, or its part from a position that is a stored one or not. Return where it ends."""
        try:
            self._judging, self._position = True, None if resume else start
            earlier = partial(self._definitions.withheld_before, file_id, start)
            plan = self.rewriter.plan(source, start, self._artificial.checksum, earlier=earlier)
            self._prepared.match(plan, file_id)
            self._judging = False
            if resume is None:
                self._send_events(plan, self.rewriter.events(plan, is_first=self._is_first))
            else:
                self._send_events(plan, self.rewriter.events_from(plan, resume[0], is_stored=resume[1]))
        except UnfilterableError as exc:
            raise self._refusal(source, start, str(exc), skippable=True) from None
        except BinlogError as exc:
            logger.warning("cannot rewrite the transaction at %s:%d: %s", self._artificial.file, start, exc)
            raise self._refusal(source, start, "is malformed, or does not expand to its declared size") from None
        return plan.end

    def _send_events(self, plan: Plan, events: Iterable[Event]) -> None:
        sent = 0
        if (table_ids := self._table_ids) is not None:
            events = (table_ids.for_event(event, plan.checksum) for event in events)
        for event in events:
            size = size_of(event)
            sent += size
            if isinstance(event, bytes):
                self._batch.append(event)
                self._batch_bytes += size
            if isinstance(event, LargeEvent) or self._batch_bytes >= _BATCH_BYTES:
                self._queue_batch(ends_transaction=False)
                self._pause()
            if isinstance(event, LargeEvent):
                self._out.send_large(size, self._while_serving(event.reader.rest()))
        self._is_first &= plan.gtid is None
        self._dump.count_rewritten(plan.end - plan.start, sent, plan.has_longer_event)

    def _while_serving(self, chunks: Iterable[bytes]) -> Iterator[bytes]:
        for chunk in chunks:
            if self._dump.stop is StopReason.NOT_SERVING:
                raise shutting_down()
            yield chunk

    def _queue_batch(self, *, ends_transaction: bool = True) -> None:
        if self._batch:
            request_ack = ends_transaction and self._batch[-1][4] in ENDS_TRANSACTION
            self._out.add_events(self._batch, request_ack=request_ack)
            self._batch = []
            self._batch_bytes = 0

    def _on_block(self) -> None:
        """Keep the connection alive while a large transaction is judged. Later, an event may be half sent."""
        if self._judging:
            self._queue_batch()
            self._pause(self._position)

    def _refusal(self, source: Source, start: int, reason: str, *, skippable: bool = False) -> MySQLError:
        """Send what precedes a transaction, and return the error that names it."""
        self._queue_batch()
        self._pause()
        self._judging = False
        first = head_of(next(iter(source())))
        gtid = gtid_text(first, self._artificial.checksum) if ROLES[first[4]] is Role.GTID else None
        place = f"{self._artificial.file}:{start}"
        return unfilterable_transaction(self._dump.info, gtid, place, reason, skippable=skippable)
