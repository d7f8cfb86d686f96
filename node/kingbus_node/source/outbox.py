"""Proposing while receiving goes on: what a source sends in bulk is proposed by a thread of its own.

A proposal encodes entries and writes them to the log before it returns. For entries of some kilobytes that is quick,
and handing them to another thread would take longer; with megabytes a reader that catches up would spend half of its
time there, while the source waits. So small proposals are made by whoever puts them in, bulk by the outbox's thread.
The order is that of `put`, always.

What is in the outbox is bounded (`DEPTH`), besides what the consensus itself takes before it blocks.
"""

from __future__ import annotations

import threading
import time
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from types import TracebackType
from typing import Final, Protocol, Self

from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.event import commit_time
from kingbus_node.binlog.scan import EVENT_AT
from kingbus_node.source.piles import Batch
from kingbus_node.store.entry import Entry, Flag

INLINE: Final = 256 << 10
"""Bytes of entries below which they are proposed at once."""
DEPTH: Final = 8 << 20
"""Bytes of entries that wait for the thread, at most, unless one batch is bigger."""


class Proposer(Protocol):
    """What reading a source needs of a reign (`cluster.reign.Reign`), which is above this layer."""

    def propose(self, entries: Sequence[Entry]) -> int:
        """Puts entries into the log, and gives the index of the last."""

    def check_room(self) -> None:
        """NoRoomError where nothing of a source would be taken."""

    def wait_committed(self, index: int, deadline: float, /) -> bool:
        """Waits until an entry is committed."""

    @property
    def commit_index(self) -> int:
        """The last committed entry."""

    @property
    def last_index(self) -> int:
        """The last proposed entry."""


@dataclass(slots=True)
class Acknowledgement:
    """A place in the source's binlog that is acknowledged once entry `index` is committed."""

    index: int
    place: tuple[str, int]
    committed_at: float
    """When the source committed the entry's first transaction, or else when the entry was proposed; Unix seconds."""


class Outbox:
    """The proposals of one dump. A context manager: its end waits until all that was put in is proposed.

    One thread puts in; what fails in the outbox's thread is raised there, by the next call.
    """

    def __init__(self, consensus: Proposer, wake: Callable[[], None]) -> None:
        """`wake`: called in the outbox's thread when it has proposed something or failed to, so that what `idle`,
        `committed` and `check` say may have changed. Quick.
        """
        self._consensus = consensus
        self._wake = wake
        self._changed = threading.Condition()
        self._waiting: deque[Batch] = deque()  # the first one stays in while it is proposed
        self._cost = 0
        self._failure: Exception | None = None
        self._closing = False
        self._thread: threading.Thread | None = None
        self._last = consensus.last_index
        self.committed_at = 0.0
        """`Acknowledgement.committed_at` of the place that `committed` returned last."""
        self._acks: deque[Acknowledgement] = deque()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        with self._changed:
            self._closing = True
            self._changed.notify_all()
        if self._thread is not None:
            self._thread.join()

    @property
    def empty(self) -> bool:
        """Whether all that was put in is proposed."""
        return not self._waiting and self._failure is None

    @property
    def idle(self) -> bool:
        """Whether all that was put in is committed."""
        return not self._waiting and self._consensus.commit_index >= self._last

    def put(self, batch: Batch) -> None:
        """Propose a batch. Raises what `propose` does, now or with a later call."""
        cost = _cost(batch)
        if cost < INLINE and not self._waiting:
            self.check()  # not before: it is also empty because something has failed
            self._propose(batch)
            return
        if self._thread is None and not self._begin():
            self._propose(batch)
            return
        with self._changed:
            self._changed.wait_for(lambda: self._failure or not self._cost or self._cost + cost <= DEPTH)
            self._raise()
            self._waiting.append(batch)
            self._cost += cost
            self._changed.notify_all()

    def _begin(self) -> bool:
        thread = threading.Thread(target=self._run, name="source-outbox", daemon=True)
        try:
            thread.start()
        except RuntimeError:  # the limit of threads is reached: it goes without
            return False
        self._thread = thread
        return True

    def check(self) -> None:
        """Raises what failed in the thread."""
        if self._failure is not None:
            self._raise()

    def drain(self) -> None:
        """Waits until all that was put in is proposed. Raises what failed in the thread."""
        with self._changed:
            self._changed.wait_for(lambda: self._failure or not self._waiting)
            self._raise()

    def committed(self, index: int) -> tuple[str, int] | None:
        """The last place (file, position) that may be acknowledged once entries up to `index` are committed.

        None if there is no new one.
        """
        due = None
        while self._acks and self._acks[0].index <= index:
            due = self._acks.popleft()
        if due is None:
            return None
        self.committed_at = due.committed_at
        return due.place

    def _raise(self) -> None:
        if self._failure is not None:
            raise self._failure

    def _propose(self, batch: Batch) -> None:
        self.proposed(batch, self._consensus.propose(batch.entries))

    def proposed(self, batch: Batch, last: int) -> None:
        """Record that `batch` is in the log, and ends with entry `last`. Others may call it only while `empty`."""
        self._last = last
        if batch.place is not None:
            committed_at = _commit_time(batch.entries[-1 - batch.ahead]) or time.time()
            self._acks.append(Acknowledgement(last - batch.ahead, batch.place, committed_at))

    def _run(self) -> None:
        while True:
            with self._changed:
                self._changed.wait_for(lambda: self._waiting or self._closing)
                if not self._waiting:
                    return
                batch = self._waiting[0]
            try:
                self._propose(batch)
            except Exception as error:  # noqa: BLE001 - raised again by the thread that puts in
                with self._changed:
                    self._failure = error
                    self._waiting.clear()
                    self._changed.notify_all()
                self._wake()
                return
            with self._changed:
                self._waiting.popleft()
                self._cost -= _cost(batch)
                self._changed.notify_all()
            self._wake()


def _commit_time(entry: Entry) -> float:
    """Return when the source committed the transaction that `entry` begins with, or 0 if the entry does not say."""
    if not entry.flags & Flag.FIRST:
        return 0.0
    try:
        return commit_time(memoryview(entry.payload)[EVENT_AT:])
    except BinlogError:  # a metric is no reason to stop reading
        return 0.0


def _cost(batch: Batch) -> int:
    return sum(entry.cost for entry in batch.entries)
