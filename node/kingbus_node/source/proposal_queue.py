"""The proposal queue: a separate thread proposes large batches while the reader keeps receiving.

A proposal encodes its entries and writes them to the log before it returns. For a few kilobytes that is faster than a
handoff to another thread. For megabytes it would take half the time of a reader that is catching up. So the caller
proposes small batches itself, and another thread proposes each large one, always in the order of `put`.

The queue holds one batch, in addition to what Raft accepts before it blocks.
"""

import threading
from collections.abc import Callable, Sequence
from typing import Final, Protocol

from kingbus_node.source.entry_builder import Batch
from kingbus_node.store.entry import Entry

INLINE: Final = 256 << 10
"""Batches with fewer bytes than this are proposed by the caller."""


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
    """Proposes one dump's batches to Raft in order. Only one thread may use it.

    An error in the queue's thread is raised by every later `put`, `check` or `drain`, so that the log gets no gap.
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
        self._failure: Exception | None = None
        self._thread: threading.Thread | None = None
        self.empty = True
        """Whether every batch has been proposed."""

    def put(self, batch: Batch) -> None:
        """Propose a batch, after waiting for the previous one. An error is raised by this call or a later one."""
        self.drain()
        if sum(entry.approx_size for entry in batch.entries) < INLINE:
            self._propose(batch)
            return
        self.empty = False
        thread = threading.Thread(target=self._run, args=(batch,), name="proposal-queue", daemon=True)
        try:
            thread.start()
            self._thread = thread
        except RuntimeError:  # at the thread limit, the caller proposes the batch itself
            self._run(batch)

    def check(self) -> None:
        if self._failure is not None:
            raise self._failure

    def join(self) -> None:
        """Wait until no proposal is in progress."""
        if self._thread is not None:
            self._thread.join()

    def drain(self) -> None:
        """Wait until every batch has been proposed. Raises the error of the queue's thread."""
        self.join()
        self.check()

    def _propose(self, batch: Batch) -> None:
        self._on_proposed(batch, self._consensus.propose(batch.entries))

    def _run(self, batch: Batch) -> None:
        try:
            self._propose(batch)
            self.empty = True
        except Exception as error:  # noqa: BLE001 - raised again in the caller's thread
            self._failure = error
        self._wake()
