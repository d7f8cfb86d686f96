"""The proposal queue keeps the order, proposes large batches in its own thread, and loses nothing."""

import threading
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor

import pytest

from kingbus_node.raft.errors import NoSpaceError, NotLeaderError
from kingbus_node.source.entry_builder import Batch
from kingbus_node.source.proposal_queue import INLINE, ProposalQueue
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


def queue_of(consensus: Consensus) -> ProposalQueue:
    return ProposalQueue(consensus, consensus.record, lambda: None)


def test_small_batches_are_proposed_inline_and_large_in_thread() -> None:
    consensus = Consensus()
    me, queue = threading.current_thread().name, queue_of(consensus)
    queue.put(batch(100))
    assert consensus.threads == [me]
    queue.put(batch(INLINE, None, Entry(Kind.STATE)))
    queue.drain()
    assert consensus.threads == [me, "proposal-queue"]
    assert [entry.kind for entry in consensus.entries] == [Kind.DATA, Kind.STATE, Kind.DATA]
    assert consensus.recorded == [1, 3]


@pytest.mark.parametrize("size", [10, INLINE], ids=["small", "large"])
def test_put_waits_for_earlier_large_batch(size: int) -> None:
    consensus = Consensus()
    consensus.open.clear()
    queue = queue_of(consensus)
    queue.put(batch(INLINE, 1))
    with ThreadPoolExecutor(1) as pool:
        second = pool.submit(queue.put, batch(size, 2))
        with pytest.raises(TimeoutError):
            second.result(0.05)
        assert not queue.empty
        consensus.open.set()
    queue.join()
    assert [entry.timestamp for entry in consensus.entries] == [1, 2]


def test_reader_is_woken_after_the_batch_is_recorded() -> None:
    """The commit may precede the return of `propose`, and then wakes the reader too early."""
    consensus, seen = Consensus(), list[tuple[bool, list[int]]]()
    queue = ProposalQueue(consensus, consensus.record, lambda: seen.append((queue.empty, [*consensus.recorded])))
    queue.put(batch(INLINE, 100))
    queue.drain()
    assert seen == [(True, [1])]


@pytest.mark.parametrize("refusal", [NotLeaderError("another"), NoSpaceError("full")], ids=["deposed", "full"])
def test_background_error_is_raised_by_every_later_call(refusal: Exception) -> None:
    """Free space may return soon, and a later entry would then hide the gap before it."""
    consensus, woken = Consensus(), threading.Event()
    consensus.refusal = refusal
    queue = ProposalQueue(consensus, consensus.record, woken.set)
    queue.put(batch(INLINE))
    assert woken.wait(TIMEOUT)
    consensus.refusal = None
    for call in (queue.check, queue.drain, lambda: queue.put(batch(1)), lambda: queue.put(batch(INLINE))):
        with pytest.raises(type(refusal)):
            call()
    assert not queue.empty
    assert consensus.entries == []


def test_large_batch_is_proposed_inline_if_thread_cannot_start(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(_: threading.Thread) -> None:
        raise RuntimeError("can't start new thread")

    consensus = Consensus()
    queue = queue_of(consensus)
    monkeypatch.setattr(threading.Thread, "start", refuse)
    queue.put(batch(INLINE, 1))
    queue.drain()
    assert consensus.threads == [threading.current_thread().name]
    assert queue.empty
