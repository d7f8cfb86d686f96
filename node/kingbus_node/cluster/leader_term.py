"""Leader terms: a `LeaderTerm` is this node's time as leader in one term, from its election until it steps down.

All proposals go through a leader term, and only that term knows their outcome. It ends permanently, and re-election
creates a new one. Entries may have been lost in between, so a proposer that simply continued could leave a gap.

`LeaderTermTracker` tracks the Raft core, starts and ends leader terms, and is what other threads read and wait on. It
has no sockets, disk or thread of its own, so the simulator runs it unchanged (`tests/simulation/world.py`).
"""

import math
import threading
import time
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Final, Protocol

from kingbus_node.cluster.journal import Draft
from kingbus_node.cluster.status import RaftStatus
from kingbus_node.raft.configuration import Configuration
from kingbus_node.raft.core import Raft
from kingbus_node.raft.errors import (
    NO_SPACE,
    ChangeRefusedError,
    ConsensusClosedError,
    ConsensusFailedError,
    DeadlineError,
    NoSpaceError,
    NotLeaderError,
    OutcomeUnknownError,
    QuorumLossError,
)
from kingbus_node.raft.leadership import Leadership
from kingbus_node.raft.storage import Proposal
from kingbus_node.store.entry import Entry, Kind
from kingbus_node.store.errors import InvalidEntryError, StoreError
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import suggest

QUORUM_RETRY_SECONDS: Final = 3.0
"""Seconds to retry a membership change that would lose the quorum: a new leader may not have heard from all voters."""
_RETRY_SECONDS: Final = 0.2


class Owner(Protocol):
    """The way to the owner of a Raft core: an `inbox.Inbox`, or a simulated node."""

    def call[T](self, request: Callable[[], T], /) -> T:
        """Have the owner call `request`, and return its result or raise its error."""

    def fail(self, error: Exception, /) -> None:
        """Stop the owner, because the log has failed."""


class LeaderTerm:
    """The handle for proposing entries during one term as leader. Once it has ended, its methods raise ConsensusError.

    Thread-safe, except for `offer`, `committed` and `end`, which are for the core's owner. Term and commit listeners
    must not call it.
    """

    def __init__(self, terms: LeaderTermTracker, owner: Owner, raft: Raft, leadership: Leadership) -> None:
        self.term = raft.term
        self.ended = False
        self._terms = terms
        self._owner = owner
        self._raft, self._leadership = raft, leadership  # only for code that runs in the owner
        self._committed_at_end = 0
        self._in_flight = 0
        self._proposed: deque[tuple[int, int, int, float]] = deque()  # uncommitted: last index, bytes, entries, time

    # Proposing

    def propose(self, entries: Sequence[Entry]) -> int:
        """Append `entries` after all earlier proposals, all or none, and return the index of the last one.

        They are not yet durable or committed, and may be lost with the leadership: call `wait_committed` before
        acknowledging them, and do not modify their payloads until then. Blocks while too many bytes are in flight, so
        that a slow disk or quorum slows the source instead of filling memory.

        Raises NoSpaceError (only for source events), or InvalidEntryError for an entry that may not come next.
        """
        drafts = [Draft(entry) for entry in entries]
        cost = sum(draft.size for draft in drafts)
        from_source = any(entry.kind is Kind.DATA for entry in entries)
        self._reserve(cost)
        try:
            while True:
                version = self._terms.version
                try:
                    return self._owner.call(lambda: self.offer(drafts, time.monotonic(), cost, from_source=from_source))
                except ChangeRefusedError:  # a transfer or a full disk: soon the node either steps down or resumes
                    self._terms.wait_for_change(version, 1.0)
        except BaseException:
            with self._terms.changed:
                self._in_flight -= cost
                self._terms.changed.notify_all()
            raise

    def _reserve(self, cost: int) -> None:
        """Wait until `cost` more bytes fit within `max_in_flight`, and reserve them."""

        def reserve() -> bool:
            self.check()
            if self._in_flight and self._in_flight + cost > self._terms.max_in_flight:  # one alone may be larger
                return False
            self._in_flight += cost
            return True

        self._terms.wait(reserve, math.inf)

    def check(self) -> None:
        """Raise an error if this leader term accepts no more proposals."""
        self._terms.check(proposing=True)
        if self.ended:
            raise self._terms.not_leader_error()

    def offer(self, drafts: Sequence[Proposal], now: float, cost: int = 0, *, from_source: bool = False) -> int:
        """Append `drafts` and return their last index, in the core's owner. Raises ChangeRefusedError if not now."""
        self._check(from_source)
        try:
            index = self._raft.propose(drafts, now)
        except InvalidEntryError:
            raise
        except StoreError as error:
            raise self._fail_owner(error) from error
        self._proposed.append((index, cost, len(drafts), now))
        return index

    def check_free_space(self) -> None:
        """Raise NoSpaceError if `propose` would refuse entries from the source."""
        self._owner.call(lambda: self._check(needs_space=True))

    def _check(self, needs_space: bool = False) -> None:
        """Like `check`, in the core's owner. With `needs_space`, refuse if this disk or too many others are full."""
        if self._raft.leadership is not self._leadership:
            self._terms.refresh()
        self.check()
        if needs_space and self._raft.storage.low_on_space:
            raise NoSpaceError(NO_SPACE, cause="this node's disk is full")
        if needs_space and self._leadership.quorum_lacks_space():
            raise NoSpaceError(NO_SPACE, cause="the disks of too many other nodes are full")

    def _fail_owner(self, error: StoreError) -> ConsensusFailedError:
        """Stop the Raft loop after a log failure, so that this node stops leading. Return the error to raise."""
        self._owner.fail(error)
        return ConsensusFailedError(f"this node can no longer commit: {error}")

    # The outcome of proposals

    @property
    def commit_index(self) -> int:
        """The last entry that is committed, and applied to this node's log state."""
        return self._terms.commit_index

    @property
    def last_index(self) -> int:
        """The last entry in the log, committed or not. It waits for the core's owner."""
        return self._owner.call(lambda: self._raft.storage.last_index)

    def is_committed(self, index: int) -> bool:
        """Return whether this term's entry `index` is committed and readable; OutcomeUnknownError if it may be lost.

        After the term has ended, the core's commit index proves nothing: the next leader may have committed a different
        entry at that index. Simulation: ``commit-by-index``, seed 7.
        """
        is_certain = not self.ended or index <= self._committed_at_end
        if is_certain and self._terms.commit_index >= index:
            return True
        self._terms.check()
        if not is_certain:
            raise OutcomeUnknownError(self._terms.not_leader_error().leader)
        return False

    def wait_committed(self, index: int, deadline: float) -> bool:
        """Wait for `is_committed`. Return False at `deadline`, a `time.monotonic` value."""
        return self._terms.wait(lambda: self.is_committed(index), deadline)

    def barrier(self, deadline: float) -> None:
        """Wait until every entry now in the log is committed and readable. Raises DeadlineError.

        A read-modify-write in this term then starts from the latest state, unless another local thread also writes.
        """
        self._owner.call(self._check)
        last = self.last_index
        try:
            is_committed = self.wait_committed(last, deadline)
        except OutcomeUnknownError as error:  # the caller has proposed nothing yet, so nothing is undecided
            raise self._terms.not_leader_error() from error
        if not is_committed:
            raise DeadlineError("the leader's log was not committed in time: check that the cluster has a quorum")
        self.check()

    def committed(self, index: int) -> None:
        """Release the proposals that are committed up to `index`. The caller holds ``changed``."""
        while self._proposed and self._proposed[0][0] <= index:
            _, cost, count, proposed_at = self._proposed.popleft()
            self._in_flight -= cost
            self._terms.commit_seconds += [self._raft.now - proposed_at] * count

    def end(self) -> None:
        """End this leader term, and keep how far it has committed. The caller holds ``changed``."""
        self._committed_at_end = self._leadership.committed
        self.ended = True

    @property
    def all_committed(self) -> bool:
        """Whether all proposals are committed. The caller holds ``changed``."""
        return not self._proposed

    # Membership

    def change_members(self, make: Callable[[Configuration], Configuration], deadline: float) -> None:
        """Commit the result of `make(current configuration)`. Raises ChangeRefusedError or DeadlineError."""

        def propose() -> int | ChangeRefusedError:
            self._check()
            wanted = make(self._raft.configuration)  # a refusal by `make` is final
            try:
                index = self._raft.propose_configuration(wanted, time.monotonic())
            except ChangeRefusedError as refusal:
                return refusal
            except StoreError as error:
                raise self._fail_owner(error) from error
            self._terms.refresh()  # the next request may look up a member in the status
            return index

        retry_until = min(deadline, time.monotonic() + QUORUM_RETRY_SECONDS)
        version = self._terms.version
        while not isinstance(index := self._owner.call(propose), int):
            self._await_change(version, retry_until if isinstance(index, QuorumLossError) else deadline, index)
            version = self._terms.version
        if not self.wait_committed(index, deadline):
            raise DeadlineError(
                "the membership change was not committed in time; it may still take effect",
                advice=Message("Check with ", suggest("members list")),
            )

    def _await_change(self, version: int, deadline: float, refusal: ChangeRefusedError) -> None:
        """Wait until a refused change is worth retrying. Raise an error at `deadline`."""
        left = deadline - time.monotonic()
        if left > 0 and (self._terms.wait_for_change(version, min(left, _RETRY_SECONDS)) or left > _RETRY_SECONDS):
            return
        if isinstance(refusal, QuorumLossError):
            raise refusal
        raise DeadlineError("the membership could not be changed in time", cause=refusal) from refusal


TermListener = Callable[[LeaderTerm | None], None]
CommitListener = Callable[[int], None]


class LeaderTermTracker:
    """The leadership and commit state that any thread can read and wait for. Only the core's owner updates it.

    ``changed`` guards it, and is notified of every change.

    :param commit_index: the log's commit index at start-up
    :param max_in_flight: the uncommitted bytes beyond which `LeaderTerm.propose` blocks
    :param not_leader_error: creates the error to raise when this node is not the leader
    """

    leader_term_class: type[LeaderTerm] = LeaderTerm

    def __init__(
        self,
        raft: Raft,
        owner: Owner,
        commit_index: int,
        max_in_flight: int,
        not_leader_error: Callable[[], NotLeaderError],
    ) -> None:
        self._raft = raft
        self._owner = owner
        self.status = RaftStatus.of(raft)
        self.max_in_flight = max_in_flight
        self.not_leader_error = not_leader_error
        self._lock = threading.RLock()
        self.changed = threading.Condition(self._lock)
        self._waiters = 0
        self.contact = -math.inf
        """A lower bound on the time of the last `Raft.quorum_contact`."""
        self.commit_seconds: deque[float] = deque()
        """The seconds from proposal to commit of each entry, until the owner takes them for the metrics."""
        self.commit_index = commit_index
        self.current: LeaderTerm | None = None
        self.leader_changes = 0
        self.version = 0
        """A counter that advances on every event that a membership change may be waiting for."""
        self.failure: Exception | None = None
        self.closing = self.closed = False
        self._seen: tuple[object, ...] = ()
        self._elected = (0, "")  # the term and address of the last known leader
        self._commit_listeners: list[CommitListener] = []
        self._term_listeners: list[TermListener] = []
        self._notified: LeaderTerm | None = None  # as the term listeners last heard

    # Updates from the core, by its owner

    def refresh(self) -> None:
        """Update this state from the core, and notify the term listeners."""
        raft = self._raft
        leadership = raft.leadership
        configured_at = raft.configuration_index
        target = None if leadership is None else leadership.transfer_target
        is_ready = leadership is not None and self.commit_index >= leadership.noop_index
        # The inputs of `RaftStatus` too. This runs for every commit, so it reads attributes and calls nothing.
        leading = leadership, is_ready, raft.term, raft.leader, target, raft.suspended, raft.settings.election_timeout
        members = raft.configuration, configured_at, configured_at <= raft.commit_index
        seen = leading, members, raft.data_dir.identity, raft.storage.last_index > 0
        if seen == self._seen or self.failure is not None or self.closed:  # a stopped core's state is stale
            return
        with self.changed:
            self._seen, self.status = seen, RaftStatus.of(raft)
            self.contact = raft.quorum_contact  # after the status: the read lease must see whose quorum this is
            self.version += 1
            if raft.leader is not None and (raft.term, raft.leader) != self._elected:
                self._elected = (raft.term, raft.leader)
                self.leader_changes += 1
            if self.current is not None and (leadership is None or self.current.term != raft.term):
                self.current.end()
                self.current = None
            if leadership is not None and self.current is None:
                self.current = self.leader_term_class(self, self._owner, raft, leadership)
            self.changed.notify_all()
        if self._notified is not self.current:
            self._notify(None)
            self._notify(self.current if is_ready and not raft.configuration.expected_voters else None)

    def _notify(self, leader_term: LeaderTerm | None) -> None:
        if leader_term is not self._notified:
            self._notified = leader_term
            for listener in self._term_listeners:
                listener(leader_term)

    def committed(self, index: int) -> None:
        """Publish the commit index, and notify the listeners."""
        with self._lock:
            self.commit_index = index
            if self.current is not None:
                self.current.committed(index)
            if self._waiters:
                self.changed.notify_all()
        for listener in self._commit_listeners:
            listener(index)
        if self._notified is not self.current:
            self.refresh()  # the leader term may be ready

    def shut_down(self, failure: Exception | None = None) -> None:
        """Record that the core has stopped, because of `failure` or because it was closed."""
        with self.changed:
            self.failure = self.failure or failure
            self.closed = self.closed or failure is None
            self.version += 1
            self.status, self.contact = replace(self.status, leader=None), -math.inf
            if self.current is not None:
                self.current.end()
                self.current = None
            self.changed.notify_all()
        self._notify(None)

    # For any thread

    def close(self, timeout: float) -> bool:
        """Refuse new proposals, and give pending ones `timeout` seconds to commit. Return False if already closing."""
        with self.changed:
            if self.closing:
                return False
            self.closing = True
            self.changed.notify_all()
        self.wait(lambda: self.current is None or self.current.all_committed, time.monotonic() + timeout)
        return True

    def leader_term(self) -> LeaderTerm:
        """Return the current leader term. Raises NotLeaderError, or the errors of `check`."""
        with self.changed:
            self.check(proposing=True)
            if self.current is None:
                raise self.not_leader_error()
            return self.current

    def check(self, *, proposing: bool = False) -> None:
        """Raise ConsensusFailedError or ConsensusClosedError if Raft has stopped or, with `proposing`, is closing."""
        if self.failure is not None:
            raise ConsensusFailedError(f"this node can no longer commit: {self.failure}") from self.failure
        if self.closed or (proposing and self.closing):
            raise ConsensusClosedError("Raft is shut down on this node")

    def is_readable(self, index: int) -> bool:
        """Return whether readers can see entry `index`, whichever leader proposed it. Raises the errors of `check`."""
        if self.commit_index < index:
            self.check()
        return self.commit_index >= index

    def wait(self, condition: Callable[[], bool], deadline: float) -> bool:
        """Wait for a `condition` that ``changed`` guards, and which may raise. Return False at `deadline`."""
        with self.changed:
            self._waiters += 1
            try:
                return self.changed.wait_for(condition, min(deadline - time.monotonic(), threading.TIMEOUT_MAX))
            finally:
                self._waiters -= 1

    def wait_for_change(self, version: int, seconds: float) -> bool:
        """Wait until the state is newer than `version`, or proposals are no longer accepted. False on a timeout."""
        return self.wait(
            lambda: self.version != version or self.failure is not None or self.closing or self.current is None,
            time.monotonic() + seconds,
        )

    # Listeners: see `Cluster`

    def add_commit_listener(self, listener: CommitListener) -> None:
        self._commit_listeners.append(listener)

    def add_term_listener(self, listener: TermListener) -> None:
        def add() -> None:
            self._term_listeners.append(listener)
            listener(self._notified)

        self._owner.call(add)
