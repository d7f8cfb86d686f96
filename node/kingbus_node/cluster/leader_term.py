"""Leader terms: a `LeaderTerm` is this node's time as leader in one term, from its election until it steps down.

All proposals go through a leader term, and only that term knows their outcome. It ends permanently, and re-election
creates a new one. Entries may have been lost in between, so a proposer that simply continued could leave a gap.

`LeaderTermTracker` tracks the Raft core, starts and ends leader terms, and is what other threads read and wait on. It
has no sockets, disk or thread of its own, so the simulator runs it unchanged (`tests/simulation/world.py`).
"""

from __future__ import annotations

import threading
import time
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass
from typing import Final, Protocol

from kingbus_node.cluster.journal import Draft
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

QUORUM_RETRY_SECONDS: Final = 3.0
"""Seconds to retry a membership change that would lose the quorum: a new leader may not have heard from all voters."""
_RETRY_SECONDS: Final = 0.2
_MAX_INLINE_SEND: Final = 64 << 10
"""A lone proposal of up to this many bytes is sent to the followers from the proposer's thread."""


class Driver(Protocol):
    """The driver of a Raft core: a `loop.Loop`, or a simulated node."""

    @property
    def raft(self) -> Raft:
        """The core, to be used while `lock` is held."""

    @property
    def lock(self) -> AbstractContextManager[None]: ...

    def now(self) -> float:
        """Return the time on the core's clock."""

    def push(self) -> None:
        """Send the core's messages, from this thread if possible."""

    def wake(self) -> None:
        """Have the driver's own thread send the core's messages."""

    def fail(self, error: Exception) -> None:
        """Stop the driver, because the log has failed."""


@dataclass(slots=True)
class _Proposed:
    """An uncommitted proposal: its last index, its size in bytes, its number of entries, and when it was made."""

    index: int
    cost: int
    count: int
    time: float


class LeaderTerm:
    """The handle for proposing entries during one term as leader. Once it has ended, its methods raise ConsensusError.

    Thread-safe, but term and commit listeners must not call it.
    """

    def __init__(self, terms: LeaderTermTracker, leadership: Leadership, term: int) -> None:
        self.term = term
        self.ended = False
        self._terms = terms
        self._driver = terms.driver
        self._leadership = leadership
        self._in_flight = 0
        self._proposed: deque[_Proposed] = deque()

    def is_of(self, leadership: Leadership | None) -> bool:
        """Return whether `leadership` is the core's state for this leader term."""
        return self._leadership is leadership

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
            index, is_idle = self._propose(drafts, cost, from_source=from_source)
        except BaseException:
            with self._terms.changed:
                self._in_flight -= cost
                self._terms.changed.notify_all()
            raise
        if is_idle and cost <= _MAX_INLINE_SEND:
            self._driver.push()
        else:
            self._driver.wake()
        return index

    def _reserve(self, cost: int) -> None:
        """Wait until `cost` more bytes fit within `max_in_flight`, and reserve them."""
        terms = self._terms
        with terms.changed:
            # A proposal larger than the limit is admitted when nothing else is in flight.
            self.check()
            while self._in_flight and self._in_flight + cost > terms.max_in_flight:
                terms.changed.wait()
                self.check()
            self._in_flight += cost

    def check(self) -> None:
        """Raise an error if this leader term accepts no more proposals."""
        self._terms.check(proposing=True)
        if self.ended:
            raise self._terms.not_leader_error()

    def _propose(self, drafts: Sequence[Proposal], cost: int, *, from_source: bool) -> tuple[int, bool]:
        while True:
            version = self._terms.version
            try:
                return self.offer(drafts, cost, from_source=from_source)
            except ChangeRefusedError:  # a transfer or a full disk: soon the node either steps down or resumes
                self._terms.wait_for_change(version, 1.0)

    def offer(self, drafts: Sequence[Proposal], cost: int = 0, *, from_source: bool = False) -> tuple[int, bool]:
        """Append `drafts` without waiting. Raises ChangeRefusedError if the leader cannot accept them now.

        Returns their last index, and whether all earlier entries are committed, so that batching would gain nothing.
        """
        with self._driver.lock:
            self._check()
            if from_source:
                self._check_free_space()
            raft, now = self._driver.raft, self._driver.now()
            try:
                index = raft.propose(drafts, now)
            except InvalidEntryError:
                raise
            except StoreError as error:
                raise self._fail_driver(error) from error
            with self._terms.changed:
                self._proposed.append(_Proposed(index, cost, len(drafts), now))
            return index, index - len(drafts) <= raft.commit_index

    def check_free_space(self) -> None:
        """Raise NoSpaceError if `propose` would refuse entries from the source."""
        with self._driver.lock:
            self._check()
            self._check_free_space()

    def _check_free_space(self) -> None:
        """Raise NoSpaceError if this disk, or too many others, are nearly full. The caller holds the core's lock."""
        if self._driver.raft.storage.low_on_space:
            raise NoSpaceError(f"{NO_SPACE}: this node's disk is full")
        if self._leadership.quorum_lacks_space():
            raise NoSpaceError(f"{NO_SPACE}: the disks of too many other nodes are full")

    def _fail_driver(self, error: StoreError) -> ConsensusFailedError:
        """Stop the driver after a log failure, so that this node stops leading. Return the error to raise."""
        self._driver.fail(error)
        return ConsensusFailedError(f"this node can no longer commit: {error}")

    def _check(self) -> None:
        """Like `check`, but consult the core, which is the first to know. The caller holds the core's lock."""
        if not self.is_of(self._driver.raft.leadership):
            self._terms.refresh()
        self.check()

    # The outcome of proposals

    @property
    def commit_index(self) -> int:
        """The last entry that is committed, and applied to this node's log state."""
        return self._terms.commit_index

    @property
    def last_index(self) -> int:
        return self._driver.raft.storage.last_index

    def acknowledgeable_index(self) -> int | None:
        """Return the last entry that is committed and on this disk, or None once this node has lost the leadership.

        For the Raft loop's thread. It may be ahead of `commit_index`, which also waits for the state of the log.
        """
        raft = self._driver.raft
        index = raft.readable_index  # read first: only a later leader can commit other entries at this leader's indexes
        return index if raft.leadership is self._leadership and not self.ended else None

    def is_committed(self, index: int) -> bool:
        """Return whether this term's entry `index` is committed and readable; OutcomeUnknownError if it may be lost.

        After the term has ended, the core's commit index proves nothing: the next leader may have committed a different
        entry at that index. Simulation: ``commit-by-index``, seed 7.
        """
        is_certain = not self.ended or index <= self._leadership.committed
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
        with self._driver.lock:
            self._check()
            last = self.last_index
        try:
            is_committed = self.wait_committed(last, deadline)
        except OutcomeUnknownError as error:  # the caller has proposed nothing yet, so nothing is undecided
            raise self._terms.not_leader_error() from error
        if not is_committed:
            raise DeadlineError("the leader's log was not committed in time: check that the cluster has a quorum")
        self.check()

    def committed(self, index: int) -> list[_Proposed]:
        """Release and return the proposals that are committed up to `index`. The caller holds ``changed``."""
        done: list[_Proposed] = []
        while self._proposed and self._proposed[0].index <= index:
            done.append(self._proposed.popleft())
            self._in_flight -= done[-1].cost
        return done

    @property
    def all_committed(self) -> bool:
        """Whether all proposals are committed. The caller holds ``changed``."""
        return not self._proposed

    # Membership

    def change_members(self, make: Callable[[Configuration], Configuration], deadline: float) -> None:
        """Commit the result of `make(current configuration)`. Raises ChangeRefusedError or DeadlineError."""
        index, retry_until = 0, min(deadline, time.monotonic() + QUORUM_RETRY_SECONDS)
        while not index:
            version, refusal = self._terms.version, None
            with self._driver.lock:
                self._check()
                raft = self._driver.raft
                wanted = make(raft.configuration)
                try:
                    index = raft.propose_configuration(wanted, self._driver.now())
                except ChangeRefusedError as error:
                    refusal = error
                except StoreError as error:
                    raise self._fail_driver(error) from error
            if refusal is not None:
                self._await_change(version, retry_until if isinstance(refusal, QuorumLossError) else deadline, refusal)
        self._driver.wake()
        if not self.wait_committed(index, deadline):
            raise DeadlineError("the membership change was not committed in time; it may still take effect")

    def _await_change(self, version: int, deadline: float, refusal: ChangeRefusedError) -> None:
        """Wait until a refused change is worth retrying. Raise an error at `deadline`."""
        left = deadline - time.monotonic()
        if left > 0 and (self._terms.wait_for_change(version, min(left, _RETRY_SECONDS)) or left > _RETRY_SECONDS):
            return
        if isinstance(refusal, QuorumLossError):
            raise refusal
        raise DeadlineError(f"the membership could not be changed in time: {refusal}") from refusal


TermListener = Callable[[LeaderTerm | None], None]
CommitListener = Callable[[int], None]


class LeaderTermTracker:
    """The leadership and commit state that other threads can read without the core's lock.

    ``changed`` guards it and is notified of every change. Lock order: the core's lock first, then ``changed``.

    :param commit_index: the log's commit index at start-up
    :param max_in_flight: the uncommitted bytes beyond which `LeaderTerm.propose` blocks
    :param not_leader_error: creates the error to raise when this node is not the leader
    """

    leader_term_class: type[LeaderTerm] = LeaderTerm

    def __init__(
        self, driver: Driver, commit_index: int, max_in_flight: int, not_leader_error: Callable[[], NotLeaderError]
    ) -> None:
        self.driver = driver
        self.max_in_flight = max_in_flight
        self.not_leader_error = not_leader_error
        self.changed = threading.Condition()
        self.commit_index = commit_index
        self.current: LeaderTerm | None = None
        self.leader: str | None = None
        """The leader's address."""
        self.transfer_target: str | None = None
        """The target of this leader's running leadership transfer."""
        self.leader_changes = 0
        self.version = 0
        """A counter that advances on every event that a membership change may be waiting for."""
        self.failure: Exception | None = None
        self.closing = self.closed = False
        self._seen: tuple[object, ...] = ()
        self._elected = (0, "")  # the term and address of the last known leader
        self._notify_lock = threading.RLock()  # serializes listener calls, and keeps them in order
        self._commit_listeners: list[CommitListener] = []
        self._term_listeners: list[TermListener] = []
        self._notifications: deque[LeaderTerm | None] = deque()
        self._last_queued: LeaderTerm | None = None  # the last value appended to _notifications
        self._notified: LeaderTerm | None = None

    # Updates from the core

    def refresh(self) -> None:
        """Update this state from the core. The caller holds the core's lock, so this must be quick."""
        raft = self.driver.raft
        leadership = raft.leadership
        if self.failure is not None or self.closed:
            return  # the stopped core's state is stale
        target = None if leadership is None else leadership.transfer_target
        is_ready = leadership is not None and self.commit_index >= leadership.noop_index
        configured = raft.configuration_index, raft.configuration_index <= raft.commit_index
        seen = (leadership, is_ready, raft.term, raft.leader, target, raft.suspended, configured)
        if seen == self._seen:
            return
        with self.changed:
            self._seen = seen
            self.version += 1
            self.leader, self.transfer_target = raft.leader, target
            if raft.leader is not None and (raft.term, raft.leader) != self._elected:
                self._elected = (raft.term, raft.leader)
                self.leader_changes += 1
            if self.current is not None and not self.current.is_of(leadership):
                self._end()
            if leadership is not None and self.current is None:
                self.current = self.leader_term_class(self, leadership, raft.term)
            if is_ready and not raft.configuration.expected_voters:
                self._queue_notification(self.current)
            self.changed.notify_all()

    def _end(self) -> None:
        """End the current leader term. The caller holds ``changed``."""
        if self.current is not None:
            self.current.ended = True
            self.current = None
        self._queue_notification(None)

    def committed(self, index: int) -> list[_Proposed]:
        """Publish the commit index, notify the listeners, and return this term's newly committed proposals."""
        with self.changed:
            self.commit_index = index
            done = [] if self.current is None else self.current.committed(index)
            self.changed.notify_all()
        with self._notify_lock:
            for listener in self._commit_listeners:
                listener(index)
        return done

    def shut_down(self, failure: Exception | None = None) -> None:
        """Record that the core has stopped, because of `failure` or because it was closed."""
        with self.changed:
            self.failure = self.failure or failure
            self.closed = self.closed or failure is None
            self.version += 1
            self.leader = None
            self._end()
            self.changed.notify_all()
        self.notify_listeners()

    def close(self, timeout: float) -> bool:
        """Refuse new proposals, and give pending ones `timeout` seconds to commit. Return False if already closing."""
        with self.changed:
            if self.closing:
                return False
            self.closing = True
            self.changed.notify_all()
            self.changed.wait_for(lambda: self.current is None or self.current.all_committed, timeout)
        return True

    # Queries and waiting

    def fresh_leader_term(self) -> LeaderTerm:
        """Refresh from the core, and return the current leader term. The caller must not hold the core's lock."""
        with self.driver.lock:
            self.refresh()
        return self.leader_term()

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
            return self.changed.wait_for(condition, max(0.0, deadline - time.monotonic()))

    def wait_for_change(self, version: int, seconds: float) -> bool:
        """Wait until the state is newer than `version`, or proposals are no longer accepted. False on a timeout."""
        with self.changed:
            return self.changed.wait_for(
                lambda: self.version != version or self.failure is not None or self.closing or self.current is None,
                seconds,
            )

    # Listeners: see `Cluster`

    def add_commit_listener(self, listener: CommitListener) -> None:
        with self._notify_lock:
            self._commit_listeners.append(listener)

    def add_term_listener(self, listener: TermListener) -> None:
        with self._notify_lock:
            self._term_listeners.append(listener)
            listener(self._notified)

    def _queue_notification(self, leader_term: LeaderTerm | None) -> None:
        """Queue a notification for the listeners. The caller holds ``changed``."""
        if leader_term is not self._last_queued:
            self._last_queued = leader_term
            self._notifications.append(leader_term)

    def notify_listeners(self) -> None:
        """Deliver queued notifications. Call it without the core's lock, and before anything more is committed."""
        if not self._notifications:
            return
        with self._notify_lock:
            while self._notifications:
                self._notified = self._notifications.popleft()
                for listener in self._term_listeners:
                    listener(self._notified)
