"""Semi-sync acknowledgements: a position is acknowledged only after the entry that holds it is committed."""

import time
from collections import deque
from collections.abc import Callable

from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.event import commit_time
from kingbus_node.binlog.scan import EVENT_AT
from kingbus_node.dbserver.client.link import DumpSocket
from kingbus_node.dbserver.client.requests import semi_sync_ack
from kingbus_node.source.entry_builder import Batch, IngestCounters
from kingbus_node.store.entry import Entry, Flag


class Acknowledger:
    """Sends one dump's acknowledgements. It never waits for the socket: the caller drains the link's backlog."""

    def __init__(self, link: DumpSocket, counters: IngestCounters, on_ack: Callable[[float], None]) -> None:
        """`on_ack`: called after acknowledging a commit, with the seconds since the source's own commit."""
        self._link = link
        self._counters = counters
        self._on_ack = on_ack
        self._due: deque[tuple[int, tuple[str, int], Entry, float]] = deque()  # index, position, entry, proposal time
        self.last_proposed = 0
        """The index of this dump's last entry in the log."""

    def proposed(self, batch: Batch, last: int) -> None:
        """Record that `batch` is in the log up to index `last`. Another thread may call `committed` meanwhile."""
        self.last_proposed = last
        if batch.ack_position is not None:
            entry = batch.entries[-1 - batch.after_ack]
            self._due.append((last - batch.after_ack, batch.ack_position, entry, time.time()))

    def committed(self, index: int) -> bool:
        """Acknowledge the entries up to `index` with one packet. Return False if none of them needs one."""
        last = None
        while self._due and self._due[0][0] <= index:
            last = self._due.popleft()
        if last is None:
            return False
        _, position, entry, proposed_at = last
        self.send(position)
        self._on_ack(time.time() - (_commit_time(entry) or proposed_at))
        return True

    def send(self, position: tuple[str, int]) -> None:
        """Acknowledge everything up to a file and position that the committed log holds."""
        self._link.send_nowait(semi_sync_ack(*position))
        self._counters.acks += 1


def _commit_time(entry: Entry) -> float:
    """Return when the source committed the transaction that `entry` begins with, or 0 if the entry does not say."""
    if not entry.flags & Flag.FIRST:
        return 0.0
    try:
        return commit_time(memoryview(entry.payload)[EVENT_AT:])
    except BinlogError:  # a metric is no reason to stop reading
        return 0.0
