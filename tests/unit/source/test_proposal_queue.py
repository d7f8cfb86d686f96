"""The proposal queue keeps the order, proposes large batches in its own thread, and loses nothing."""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Sequence

import pytest

from kingbus_node.demo.waiting import wait_until
from kingbus_node.raft.errors import NoSpaceError, NotLeaderError
from kingbus_node.source.entry_builder import Batch
from kingbus_node.source.proposal_queue import DEPTH, INLINE, ProposalQueue
from kingbus_node.store.entry import Entry, Kind

TIMEOUT = 60.0


class Consensus:
    """A fake log that accepts proposals on demand, and records the proposing thread."""

    def __init__(self) -> None:
        self.commit_index = 0
        self.entries: list[Entry] = []
        self.threads: list[str] = []
        self.recorded: list[int] = []
        self.open = threading.Event()
        self.open.set()
        self.refusal: Exception | None = None

    @property
    def last_index(self) -> int:
        return len(self.entries)

    def propose(self, entries: Sequence[Entry]) -> int:
        assert self.open.wait(TIMEOUT)
        if self.refusal is not None:
            raise self.refusal
        self.entries += entries
        self.threads.append(threading.current_thread().name)
        return len(self.entries)

    def record(self, _batch: Batch, last: int) -> None:
        self.recorded.append(last)

    def check_free_space(self) -> None:
        raise AssertionError("nobody asks")

    def wait_committed(self, _index: int, _deadline: float, /) -> bool:
        raise AssertionError("nobody waits")


def batch(size: int, position: int | None = None, *first: Entry) -> Batch:
    entry = Entry(Kind.DATA, payload=bytes(size), timestamp=position or 0)
    return Batch([*first, entry], 0, None if position is None else ("file", position))


def test_small_batches_are_proposed_inline_and_large_in_thread() -> None:
    consensus = Consensus()
    me = threading.current_thread().name
    with ProposalQueue(consensus, consensus.record, lambda: None) as queue:
        queue.put(batch(100))
        assert consensus.threads == [me]
        queue.put(batch(INLINE, None, Entry(Kind.STATE)))
        queue.drain()
        assert consensus.threads == [me, "proposal-queue"]
    assert [entry.kind for entry in consensus.entries] == [Kind.DATA, Kind.STATE, Kind.DATA]
    assert consensus.recorded == [1, 3]


def test_small_batch_waits_for_earlier_large_batch() -> None:
    consensus = Consensus()
    consensus.open.clear()
    with ProposalQueue(consensus, consensus.record, lambda: None) as queue:
        queue.put(batch(INLINE, 1))
        for position in range(2, 9):
            queue.put(batch(10, position))
        assert not queue.empty
        consensus.open.set()
    assert [entry.timestamp for entry in consensus.entries] == [1, 2, 3, 4, 5, 6, 7, 8]


def test_exit_waits_until_all_batches_are_proposed() -> None:
    consensus = Consensus()
    consensus.open.clear()
    with ProposalQueue(consensus, consensus.record, lambda: None) as queue:
        for _ in range(5):
            queue.put(batch(INLINE))
        threading.Timer(0.01, consensus.open.set).start()
    assert len(consensus.entries) == 5


def test_put_blocks_while_queue_is_full() -> None:
    consensus = Consensus()
    consensus.open.clear()
    done = threading.Event()
    with ProposalQueue(consensus, consensus.record, lambda: None) as queue:

        def fill() -> None:
            for _ in range(4):
                queue.put(batch(DEPTH // 3))
            done.set()

        filler = threading.Thread(target=fill)
        filler.start()
        assert not done.wait(0.05)
        consensus.open.set()
        assert done.wait(TIMEOUT)
        filler.join()
    assert len(consensus.entries) == 4


def test_wakes_reader_when_commit_precedes_propose_return() -> None:
    consensus = Consensus()
    woken = threading.Event()
    with ProposalQueue(consensus, consensus.record, woken.set) as queue:
        consensus.commit_index = 1  # before the queue knows that entry 1 is its own
        queue.put(batch(INLINE, 100))
        assert woken.wait(TIMEOUT)
        assert queue.empty
        assert consensus.recorded == [1]


def test_background_error_is_raised_by_every_later_call() -> None:
    consensus = Consensus()
    consensus.refusal = NotLeaderError("another")
    woken = threading.Event()
    with ProposalQueue(consensus, consensus.record, woken.set) as queue:
        queue.put(batch(INLINE))
        assert woken.wait(TIMEOUT)
        for call in (queue.check, queue.drain, lambda: queue.put(batch(1))):
            with pytest.raises(NotLeaderError):
                call()
    assert consensus.entries == []


def test_queue_emptied_by_failure_rejects_next_batch() -> None:
    """Free space may return soon, and a later entry would then hide the gap before it."""
    consensus = Consensus()
    consensus.open.clear()

    class Emptied(deque[Batch]):
        def __bool__(self) -> bool:
            """Make the queue's thread fail exactly while the caller checks the queue."""
            if threading.current_thread().name != "proposal-queue" and len(self):
                consensus.refusal = NoSpaceError("full")
                consensus.open.set()
                wait_until(lambda: not len(self), TIMEOUT, "the outbox to be empty")
                consensus.refusal = None
            return len(self) > 0

    with ProposalQueue(consensus, consensus.record, lambda: None) as queue:
        queue._waiting = Emptied()
        queue.put(batch(INLINE, 1))
        with pytest.raises(NoSpaceError):
            queue.put(batch(100, 2))
    assert consensus.entries == []


def test_large_batch_is_proposed_inline_if_thread_cannot_start(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(_: threading.Thread) -> None:
        raise RuntimeError("can't start new thread")

    consensus = Consensus()
    with ProposalQueue(consensus, consensus.record, lambda: None) as queue:
        monkeypatch.setattr(threading.Thread, "start", refuse)
        queue.put(batch(INLINE, 1))
        assert consensus.threads == [threading.current_thread().name]
