"""A reign: one leadership of this node, from its election to its loss.

Only a reign proposes, and only it knows what became of what it proposed. Its end is for good: when this node leads
again, that is another reign. Entries may have been lost between the two, and what came behind them would leave a hole.

`Reigns` follows the core of Raft: it begins and ends reigns, and is what other threads look at and wait for. It needs
no socket, no disk and no thread of its own, so the simulator plays it as it is (`tests/simulation/world.py`).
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
    NO_ROOM,
    ChangeRefusedError,
    ConsensusClosedError,
    ConsensusFailedError,
    DeadlineError,
    MajorityError,
    NoRoomError,
    NotLeaderError,
    UndecidedError,
)
from kingbus_node.raft.leadership import Leadership
from kingbus_node.raft.storage import Proposal
from kingbus_node.store.entry import Entry, Kind
from kingbus_node.store.errors import InvalidEntryError, StoreError

MAJORITY_SECONDS: Final = 3.0
"""How long a change of the members is tried that would leave too few voters: a new leader has not heard of all yet."""
_LOOK_SECONDS: Final = 0.2
_SENT_AT_ONCE: Final = 64 << 10
"""Bytes of a proposal up to which its proposer sends it to the followers."""


class Driver(Protocol):
    """Who owns a core: a `loop.Loop`, or a node of the simulator."""

    @property
    def raft(self) -> Raft:
        """The core, to be used while `lock` is held."""

    @property
    def lock(self) -> AbstractContextManager[None]: ...

    def now(self) -> float:
        """The core's time."""

    def push(self) -> None:
        """Sends what the core has to say, in this thread if it can."""

    def wake(self) -> None:
        """The core has something to say."""

    def fail(self, error: Exception) -> None:
        """Nothing can be stored any more."""


@dataclass(slots=True)
class _Proposed:
    """What is not committed yet: its last index, its size, how many entries it has, when it was proposed."""

    index: int
    cost: int
    count: int
    time: float


class Reign:
    """See the module. For any thread, but not for listeners.

    NotLeaderError from whatever it can't do any more; ConsensusClosedError and ConsensusFailedError, too.
    """

    def __init__(self, reigns: Reigns, leadership: Leadership, term: int) -> None:
        self.term = term
        self.over = False
        self._reigns = reigns
        self._driver = reigns.driver
        self._leadership = leadership
        self._in_flight = 0
        self._proposed: deque[_Proposed] = deque()

    def is_of(self, leadership: Leadership | None) -> bool:
        """Whether that is what the core calls this reign."""
        return self._leadership is leadership

    # Proposing

    def propose(self, entries: Sequence[Entry]) -> int:
        """Puts entries, in order, behind everything proposed before, and gives the index that the last of them has.

        Returns before they are durable or committed. Blocks while too many bytes are in flight, so a slow disk or
        quorum slows the source down instead of filling the memory. Payloads must not change before they are committed.
        NoRoomError (only for events of the source), InvalidEntryError for what may not follow; after any error none of
        them is taken. What was taken can still be lost with the reign: ask `wait_committed` before promising anything.
        """
        drafts = [Draft(entry) for entry in entries]
        cost = sum(draft.size for draft in drafts)
        from_source = any(entry.kind is Kind.DATA for entry in entries)
        self._reserve(cost)
        try:
            index, alone = self._propose(drafts, cost, from_source=from_source)
        except BaseException:
            with self._reigns.changed:
                self._in_flight -= cost
                self._reigns.changed.notify_all()
            raise
        if alone and cost <= _SENT_AT_ONCE:
            self._driver.push()
        else:
            self._driver.wake()
        return index

    def _reserve(self, cost: int) -> None:
        """Waits for room for so many bytes."""
        reigns = self._reigns
        with reigns.changed:
            # A single proposal may be bigger than the limit: it then goes alone.
            self.check()
            while self._in_flight and self._in_flight + cost > reigns.max_in_flight:
                reigns.changed.wait()
                self.check()
            self._in_flight += cost

    def check(self) -> None:
        """Raises why nothing can be proposed any more."""
        self._reigns.check(proposing=True)
        if self.over:
            raise self._reigns.refusal()

    def _propose(self, drafts: Sequence[Proposal], cost: int, *, from_source: bool) -> tuple[int, bool]:
        while True:
            version = self._reigns.version
            try:
                return self.offer(drafts, cost, from_source=from_source)
            except ChangeRefusedError:  # it hands over, or its disk is full: soon it leads no more, or goes on
                self._reigns.wait_for_change(version, 1.0)

    def offer(self, drafts: Sequence[Proposal], cost: int = 0, *, from_source: bool = False) -> tuple[int, bool]:
        """Puts `drafts` into the log, and waits for nothing. The index, and whether everything before is committed:
        then nothing will come that they could wait for. ChangeRefusedError when it can't be now.
        """
        with self._driver.lock:
            self._check()
            if from_source:
                self._check_room()
            raft, now = self._driver.raft, self._driver.now()
            try:
                index = raft.propose(drafts, now)
            except InvalidEntryError:
                raise
            except StoreError as error:
                raise self._failed(error) from error
            with self._reigns.changed:
                self._proposed.append(_Proposed(index, cost, len(drafts), now))
            return index, index - len(drafts) <= raft.commit_index

    def check_room(self) -> None:
        """NoRoomError where `propose` would take nothing that comes from the source."""
        with self._driver.lock:
            self._check()
            self._check_room()

    def _check_room(self) -> None:
        """The core's lock is held."""
        if self._driver.raft.storage.low:
            raise NoRoomError(f"{NO_ROOM}: this node's disk is full")
        if self._leadership.crowded():
            raise NoRoomError(f"{NO_ROOM}: the disks of too many other nodes are full")

    def _failed(self, error: StoreError) -> ConsensusFailedError:
        """The log takes nothing more: this node shall not lead on."""
        self._driver.fail(error)
        return ConsensusFailedError(f"nothing can be committed any more: {error}")

    def _check(self) -> None:
        """The core's lock is held: it knows first."""
        if not self.is_of(self._driver.raft.leadership):
            self._reigns.refresh()
        self.check()

    # What becomes of it

    @property
    def commit_index(self) -> int:
        """The last entry that is committed, and folded into the state of the log here."""
        return self._reigns.commit_index

    @property
    def last_index(self) -> int:
        """The last entry in the log."""
        return self._driver.raft.storage.last_index

    def acknowledgeable_index(self) -> int | None:
        """Return the last entry that is committed and on this disk, or None once this node has lost the leadership.

        For the Raft loop's thread. It may be ahead of `commit_index`, which also waits for the state of the log.
        """
        raft = self._driver.raft
        index = raft.readable_index  # read first: only a later leader can commit other entries at this leader's indexes
        return index if raft.leadership is self._leadership and not self.over else None

    def is_committed(self, index: int) -> bool:
        """Whether entry `index` of this reign is committed, and can be read. UndecidedError if it can be lost.

        What the core had committed when it was deposed is not to be asked: the next leader may have put something else
        there by then, and committed that. Simulation: ``believe-the-index``, seed 7.
        """
        is_certain = not self.over or index <= self._leadership.committed
        if is_certain and self._reigns.commit_index >= index:
            return True
        self._reigns.check()
        if not is_certain:
            raise UndecidedError(self._reigns.refusal().leader)
        return False

    def wait_committed(self, index: int, deadline: float) -> bool:
        """Waits for `is_committed`; False when `deadline` (a `time.monotonic` value) comes first."""
        return self._reigns.wait(lambda: self.is_committed(index), deadline)

    def catch_up(self, deadline: float) -> None:
        """Waits until all that is in the log by now is committed and readable: whoever reads something then, changes it
        and proposes it in this reign has read the latest, unless somebody else here changes it too. DeadlineError.
        """
        with self._driver.lock:
            self._check()
            last = self.last_index
        try:
            is_committed = self.wait_committed(last, deadline)
        except UndecidedError as error:  # nothing that hangs on this was proposed
            raise self._reigns.refusal() from error
        if not is_committed:
            raise DeadlineError("what the leader has in its log is not committed yet: has the cluster a quorum?")
        self.check()

    def committed(self, index: int) -> list[_Proposed]:
        """Readers can see entries up to `index`; gives what was proposed here of them. ``changed`` is held."""
        done: list[_Proposed] = []
        while self._proposed and self._proposed[0].index <= index:
            done.append(self._proposed.popleft())
            self._in_flight -= done[-1].cost
        return done

    @property
    def is_settled(self) -> bool:
        """Whether nothing that was proposed waits for its commit. ``changed`` is held."""
        return not self._proposed

    # Members

    def change_members(self, make: Callable[[Configuration], Configuration], deadline: float) -> None:
        """Puts into effect what `make` makes of the present members, once that is committed, and waits for its commit.
        ChangeRefusedError, DeadlineError; what `make` raises.
        """
        index, patience = 0, min(deadline, time.monotonic() + MAJORITY_SECONDS)
        while not index:
            version, refusal = self._reigns.version, None
            with self._driver.lock:
                self._check()
                raft = self._driver.raft
                wanted = make(raft.configuration)
                try:
                    index = raft.change(wanted, self._driver.now())
                except ChangeRefusedError as error:
                    refusal = error
                except StoreError as error:
                    raise self._failed(error) from error
            if refusal is not None:
                self._await_change(version, patience if isinstance(refusal, MajorityError) else deadline, refusal)
        self._driver.wake()
        if not self.wait_committed(index, deadline):
            raise DeadlineError("the change of membership was not committed in time; it may still be")

    def _await_change(self, version: int, deadline: float, refusal: ChangeRefusedError) -> None:
        """Until something may be different from what it was at `version`."""
        left = deadline - time.monotonic()
        if left > 0 and (self._reigns.wait_for_change(version, min(left, _LOOK_SECONDS)) or left > _LOOK_SECONDS):
            return
        if isinstance(refusal, MajorityError):
            raise refusal
        raise DeadlineError(f"the membership could not be changed in time: {refusal}") from refusal


ReignListener = Callable[[Reign | None], None]
CommitListener = Callable[[int], None]


class Reigns:
    """What is known outside the core's lock: who leads, whether that is this node, what is committed. ``changed``
    guards it, and is notified of everything that somebody may wait for; it is taken after the core's lock.

    :param commit_index: of the log
    :param max_in_flight: bytes that are proposed and not committed, beyond which `Reign.propose` waits
    :param refusal: makes the error for a node that does not lead
    """

    reign_class: type[Reign] = Reign

    def __init__(
        self, driver: Driver, commit_index: int, max_in_flight: int, refusal: Callable[[], NotLeaderError]
    ) -> None:
        self.driver = driver
        self.max_in_flight = max_in_flight
        self.refusal = refusal
        self.changed = threading.Condition()
        self.commit_index = commit_index
        self.current: Reign | None = None
        """This node's, while it leads."""
        self.leader: str | None = None
        """The leader's address."""
        self.successor: str | None = None
        """To whom this leader hands over."""
        self.leader_changes = 0
        self.version = 0
        """Changes with everything that a change of membership may wait for."""
        self.failure: Exception | None = None
        self.closing = self.closed = False
        self._seen: tuple[object, ...] = ()
        self._elected = (0, "")  # the term and the address of the last leader that was heard of
        self._telling = threading.RLock()  # one at a time, and in order
        self._commit_listeners: list[CommitListener] = []
        self._reign_listeners: list[ReignListener] = []
        self._to_tell: deque[Reign | None] = deque()
        self._last: Reign | None = None  # the last that was put there
        self._told: Reign | None = None

    # What the core has done

    def refresh(self) -> None:
        """The core may have changed. Its lock is held: quick."""
        raft = self.driver.raft
        leadership = raft.leadership
        if self.failure is not None or self.closed:
            return  # whatever it believes
        successor = None if leadership is None else leadership.successor
        knows_all = leadership is not None and self.commit_index >= leadership.noop_index
        configured = raft.configuration_index, raft.configuration_index <= raft.commit_index
        seen = (leadership, knows_all, raft.term, raft.leader, successor, raft.suspended, configured)
        if seen == self._seen:
            return
        with self.changed:
            self._seen = seen
            self.version += 1
            self.leader, self.successor = raft.leader, successor
            if raft.leader is not None and (raft.term, raft.leader) != self._elected:
                self._elected = (raft.term, raft.leader)
                self.leader_changes += 1
            if self.current is not None and not self.current.is_of(leadership):
                self._end()
            if leadership is not None and self.current is None:
                self.current = self.reign_class(self, leadership, raft.term)
            if knows_all and not raft.configuration.awaited:
                self._tell_later(self.current)
            self.changed.notify_all()

    def _end(self) -> None:
        """``changed`` is held."""
        if self.current is not None:
            self.current.over = True
            self.current = None
        self._tell_later(None)

    def committed(self, index: int) -> list[_Proposed]:
        """Readers can see entries up to `index`; gives what this reign has proposed of them. Tells the listeners."""
        with self.changed:
            self.commit_index = index
            done = [] if self.current is None else self.current.committed(index)
            self.changed.notify_all()
        with self._telling:
            for listener in self._commit_listeners:
                listener(index)
        return done

    def abdicate(self, failure: Exception | None = None) -> None:
        """The core has ended, by a `failure` or because it was closed."""
        with self.changed:
            self.failure = self.failure or failure
            self.closed = self.closed or failure is None
            self.version += 1
            self.leader = None
            self._end()
            self.changed.notify_all()
        self.tell()

    def close(self, patience: float) -> bool:
        """Nothing more is to be proposed, and what was has so many seconds to be committed. False: it is closed
        already.
        """
        with self.changed:
            if self.closing:
                return False
            self.closing = True
            self.changed.notify_all()
            self.changed.wait_for(lambda: self.current is None or self.current.is_settled, patience)
        return True

    # Who waits

    def reign(self) -> Reign:
        """The present one. Errors as `check`, NotLeaderError."""
        with self.changed:
            self.check(proposing=True)
            if self.current is None:
                raise self.refusal()
            return self.current

    def check(self, *, proposing: bool = False) -> None:
        """ConsensusFailedError, ConsensusClosedError when nothing more is committed here, or can be proposed."""
        if self.failure is not None:
            raise ConsensusFailedError(f"nothing can be committed any more: {self.failure}") from self.failure
        if self.closed or (proposing and self.closing):
            raise ConsensusClosedError("the consensus was closed")

    def is_readable(self, index: int) -> bool:
        """Whether readers can see entry `index`, whoever has proposed it. Errors as `check`."""
        if self.commit_index < index:
            self.check()
        return self.commit_index >= index

    def wait(self, condition: Callable[[], bool], deadline: float) -> bool:
        """Waits for a `condition` that ``changed`` guards; False when `deadline` comes first. What it raises."""
        with self.changed:
            return self.changed.wait_for(condition, max(0.0, deadline - time.monotonic()))

    def wait_for_change(self, version: int, seconds: float) -> bool:
        """Waits until something is different from what it was at `version`, or nothing can be proposed any more."""
        with self.changed:
            return self.changed.wait_for(
                lambda: self.version != version or self.failure is not None or self.closing or self.current is None,
                seconds,
            )

    # Who is told

    def add_commit_listener(self, listener: CommitListener) -> None:
        """See `Cluster.add_commit_listener`."""
        with self._telling:
            self._commit_listeners.append(listener)

    def add_reign_listener(self, listener: ReignListener) -> None:
        """See `Cluster.add_reign_listener`."""
        with self._telling:
            self._reign_listeners.append(listener)
            listener(self._told)

    def _tell_later(self, reign: Reign | None) -> None:
        """``changed`` is held."""
        if reign is not self._last:
            self._last = reign
            self._to_tell.append(reign)

    def tell(self) -> None:
        """Tells the listeners what is new. Without the core's lock, and before anything else is committed."""
        if not self._to_tell:
            return
        with self._telling:
            while self._to_tell:
                self._told = self._to_tell.popleft()
                for listener in self._reign_listeners:
                    listener(self._told)
