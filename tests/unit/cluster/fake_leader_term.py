"""A leader term on a fake Raft layer that the test controls."""

from collections.abc import Sequence
from typing import Protocol

from kingbus_node.cluster.leader_term import LeaderTerm
from kingbus_node.raft.errors import DeadlineError, NotLeaderError
from kingbus_node.store.entry import Entry


class Consensus(Protocol):
    """The Raft operations that a test must provide."""

    @property
    def commit_index(self) -> int: ...

    @property
    def last_index(self) -> int: ...

    def propose(self, entries: Sequence[Entry], /) -> int: ...

    def wait_committed(self, index: int, deadline: float, /) -> bool: ...


class FakeLeaderTerm(LeaderTerm):
    """A leader term that ends when the test sets `ended`."""

    def __init__(self, consensus: Consensus, term: int = 1) -> None:
        self.consensus = consensus
        self.term = term
        self.ended = False

    def check(self) -> None:
        if self.ended:
            raise NotLeaderError(None)

    def check_free_space(self) -> None:
        self.check()

    def propose(self, entries: Sequence[Entry]) -> int:
        self.check()
        return self.consensus.propose(entries)

    @property
    def commit_index(self) -> int:
        return self.consensus.commit_index

    @property
    def last_index(self) -> int:
        return self.consensus.last_index

    def wait_committed(self, index: int, deadline: float) -> bool:
        self.check()
        return self.consensus.wait_committed(index, deadline)

    def barrier(self, deadline: float) -> None:
        self.check()
        if not self.wait_committed(self.last_index, deadline):
            raise DeadlineError("it is not committed yet")
