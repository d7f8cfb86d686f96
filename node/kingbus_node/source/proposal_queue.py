"""The proposal queue: a separate thread proposes large batches while the reader keeps receiving.

A proposal encodes its entries and writes them to the log before it returns. For a few kilobytes that is faster than a
handoff to another thread. For megabytes it would take half the time of a reader that is catching up. So the caller
proposes small batches itself, and the queue's thread proposes large ones, always in the order of `put`.

The queue holds at most `DEPTH` bytes, in addition to what Raft accepts before it blocks.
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
from kingbus_node.source.entry_builder import Batch
from kingbus_node.store.entry import Entry, Flag

INLINE: Final = 256 << 10
"""Batches with fewer bytes than this are proposed by the caller."""
DEPTH: Final = 8 << 20
"""The maximum number of queued bytes, unless a single batch is larger."""


class Proposer(Protocol):
    """The part of a leader term (`cluster.leader_term.LeaderTerm`, in a higher layer) that the source reader needs."""

    def propose(self, entries: Sequence[Entry]) -> int:
        """Append entries to the log, and return the index of the last."""

    def check_free_space(self) -> None:
        """Raise NoSpaceError if there is not enough free space for binlogs."""

    def wait_committed(self, index: int, deadline: float, /) -> bool: ...

    @property
    def commit_index(self) -> int: ...

    @property
    def last_index(self) -> int: ...


@dataclass(slots=True)
class Acknowledgement:
    """A position in the source's binlog to acknowledge once entry `index` is committed."""

    index: int
    position: tuple[str, int]
    committed_at: float
    """When the source committed the entry's first transaction, or else when the entry was proposed; Unix seconds."""


class ProposalQueue:
    """Proposes one dump's batches to Raft in order. As a context manager, it waits on exit until all are proposed.

    Only one thread may call `put`. An error in the queue's thread is raised by the next `put`, `check` or `drain`.
    """

    def __init__(self, consensus: Proposer, wake: Callable[[], None]) -> None:
        """`wake`: called in the queue's thread after each proposal or failure. It must not block."""
        self._consensus = consensus
        self._wake = wake
        self._changed = threading.Condition()
        self._waiting: deque[Batch] = deque()  # a batch stays queued while it is being proposed
        self._cost = 0
        self._failure: Exception | None = None
        self._closing = False
        self._thread: threading.Thread | None = None
        self._last = consensus.last_index
        self.committed_at = 0.0
        """When the source committed the position that `take_ack_position` returned last, in Unix seconds."""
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
        """Whether every batch has been proposed."""
        return not self._waiting and self._failure is None

    @property
    def idle(self) -> bool:
        """Whether every batch has been committed."""
        return not self._waiting and self._consensus.commit_index >= self._last

    def put(self, batch: Batch) -> None:
        """Propose a batch. An error from `propose` is raised by this call or a later one."""
        cost = _cost(batch)
        if cost < INLINE and not self._waiting:
            self.check()  # only after the test above: a failure also empties the queue
            self._propose(batch)
            return
        if self._thread is None and not self._start_thread():
            self._propose(batch)
            return
        with self._changed:
            self._changed.wait_for(lambda: self._failure or not self._cost or self._cost + cost <= DEPTH)
            self.check()
            self._waiting.append(batch)
            self._cost += cost
            self._changed.notify_all()

    def _start_thread(self) -> bool:
        thread = threading.Thread(target=self._run, name="proposal-queue", daemon=True)
        try:
            thread.start()
        except RuntimeError:  # at the thread limit, the caller proposes the batch itself
            return False
        self._thread = thread
        return True

    def check(self) -> None:
        if self._failure is not None:
            raise self._failure

    def drain(self) -> None:
        """Wait until every batch has been proposed. Raises the error of the queue's thread."""
        with self._changed:
            self._changed.wait_for(lambda: self._failure or not self._waiting)
            self.check()

    def take_ack_position(self, index: int) -> tuple[str, int] | None:
        """Return the last new position, if any, to acknowledge now that entries up to `index` are committed."""
        due = None
        while self._acks and self._acks[0].index <= index:
            due = self._acks.popleft()
        if due is None:
            return None
        self.committed_at = due.committed_at
        return due.position

    def _propose(self, batch: Batch) -> None:
        self.record_proposal(batch, self._consensus.propose(batch.entries))

    def record_proposal(self, batch: Batch, last: int) -> None:
        """Record that `batch` is in the log up to index `last`. From outside the queue, call it only while `empty`."""
        self._last = last
        if batch.ack_position is not None:
            committed_at = _commit_time(batch.entries[-1 - batch.after_ack]) or time.time()
            self._acks.append(Acknowledgement(last - batch.after_ack, batch.ack_position, committed_at))

    def _run(self) -> None:
        while True:
            with self._changed:
                self._changed.wait_for(lambda: self._waiting or self._closing)
                if not self._waiting:
                    return
                batch = self._waiting[0]
            try:
                self._propose(batch)
            except Exception as error:  # noqa: BLE001 - raised again in the caller's thread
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
    return sum(entry.approx_size for entry in batch.entries)
