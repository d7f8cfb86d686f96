"""The proposal queue: a separate thread proposes large batches while the reader keeps receiving.

A proposal encodes its entries and writes them to the log before it returns. For a few kilobytes that is faster than a
handoff to another thread. For megabytes it would take half the time of a reader that is catching up. So the caller
proposes small batches itself, and the queue's thread proposes large ones, always in the order of `put`.

The queue holds at most `DEPTH` bytes, in addition to what Raft accepts before it blocks.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable, Sequence
from types import TracebackType
from typing import Final, Protocol, Self

from kingbus_node.source.entry_builder import Batch
from kingbus_node.store.entry import Entry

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


class ProposalQueue:
    """Proposes one dump's batches to Raft in order. As a context manager, it waits on exit until all are proposed.

    Only one thread may call `put`. An error in the queue's thread is raised by the next `put`, `check` or `drain`.
    """

    def __init__(
        self, consensus: Proposer, on_proposed: Callable[[Batch, int], None], wake: Callable[[], None]
    ) -> None:
        """`on_proposed`: called with each batch and its last index, before the batch leaves the queue.
        `wake`: called in the queue's thread after each proposal or failure. Neither may block.
        """
        self._consensus = consensus
        self._on_proposed = on_proposed
        self._wake = wake
        self._changed = threading.Condition()
        self._waiting: deque[Batch] = deque()  # a batch stays queued while it is being proposed
        self._cost = 0
        self._failure: Exception | None = None
        self._closing = False
        self._thread: threading.Thread | None = None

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

    def _propose(self, batch: Batch) -> None:
        self._on_proposed(batch, self._consensus.propose(batch.entries))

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


def _cost(batch: Batch) -> int:
    return sum(entry.approx_size for entry in batch.entries)
