"""A simulated source whose connections break inside transactions, and the reader that each leader runs for it.

The source has an endless sequence of transactions. Each has one or more parts, and each part is one entry. The reader
is a reduced `kingbus_node.ingest.manager` on the real `LeaderTerm`. It starts when the leader term is ready, cancels
what an earlier leader left open, resumes after the last complete committed transaction, and ends with the term. The
ledger checks the result: complete transactions, each once, in the source's order.

For a transaction of one part, a reader that keeps up lends its connection to the real `Driver`, as
`kingbus_node.source.live` does.
"""

import random
from typing import TYPE_CHECKING

from kingbus_node.store.entry import Entry, Kind

if TYPE_CHECKING:
    from kingbus_node.cluster.leader_term import LeaderTerm

    from .world import Node, World

_POLL_SECONDS = 0.01


def part(number: int, at: int, parts: int, serial: int) -> bytes:
    """Return the entry for part `at` (from 1) of a transaction. `serial` makes the entry unique."""
    return b"t %d %d %d %d" % (number, at, parts, serial)


def cancel(serial: int) -> bytes:
    """Return the entry that cancels the open transaction."""
    return b"c %d" % serial


class Transactions:
    """The source transactions in the committed entries.

    :ivar done: the last complete transaction
    :ivar open: how many parts of the next one are committed
    """

    def __init__(self) -> None:
        self.done = self.open = self.cancelled = 0

    def add(self, data: bytes) -> str | None:
        """Apply the next committed entry, and return the violation that it causes, if any."""
        kind, *numbers = data.split(b" ")
        if kind == b"c":
            if not self.open:
                return f"half transactions: transaction {self.done} is whole, and then something is cancelled"
            self.open, self.cancelled = 0, self.cancelled + 1
        elif kind == b"t":
            number, at, parts = map(int, numbers[:3])
            if at == 1 and self.open:
                return f"half transactions: {number} begins while {self.done + 1} is open"
            if number != self.done + 1:
                return f"exactly once: transaction {number} is committed after {self.done}"
            if at != self.open + 1:
                return f"half transactions: part {at} of transaction {number} follows part {self.open}"
            self.open = 0 if at == parts else at
            self.done += at == parts
        return None


class Source:
    """The simulated source.

    :param pace: the mean time between two parts, in seconds
    """

    def __init__(self, world: World, pace: float) -> None:
        self.world = world
        self.pace = pace
        self.running = True
        self.rng = random.Random(f"source {world.seed}")
        self._written = 0

    def parts(self, number: int) -> int:
        """Return the number of parts of a transaction, which is the same for every reader."""
        return random.Random(f"source {self.world.seed} {number}").choice([1, 1, 2, 5])

    def start_reader(self, leader: Node) -> None:
        """Start a reader for a new leader."""
        self.world.rules.reader_class(self, leader, leader.terms.leader_term()).poll()

    def next_serial(self) -> int:
        """Return a number that no other entry has."""
        self._written += 1
        return self._written


class Reader:
    """The reader of one leader term. Each rule of `kingbus_node.ingest.manager` is a method, for mutations."""

    def __init__(self, source: Source, node: Node, leader_term: LeaderTerm) -> None:
        self.source = source
        self.node = node
        self.leader_term = leader_term
        self._next: tuple[int, int] | None = None  # a transaction, and the part that comes next
        self._unacknowledged: list[tuple[int, bytes]] = []  # the entries that the driver has pulled

    def poll(self) -> None:
        """Take one step if possible, and schedule the next."""
        if not self.source.running or not self.node.alive or self._has_ended():
            return
        pause = _POLL_SECONDS
        if self.node.paused_until <= self.source.world.now and self._may_begin():
            self._step()
            pause = self.source.rng.expovariate(1 / self.source.pace)
        self.source.world.after(pause, self.poll)

    def _has_ended(self) -> bool:
        """Rule 2: stop when the leader term ends, even if this node leads again."""
        return self.leader_term.ended

    def _may_begin(self) -> bool:
        """Rule 1: start only when this node knows everything that was ever committed."""
        return self.node.work is self.leader_term

    def _step(self) -> None:
        source = self.source
        if self._next is None:
            known = source.world.ledger.transactions_at(self.node.raft.commit_index)
            if known.open and not self._cancel():
                return
            self._next = known.done + 1, 1
        number, at = self._next
        parts = source.parts(number)
        driver = self.node.driver
        is_behind = driver.feed_readable or (driver.feed is None and not self.leader_term.all_committed)
        if parts == 1 and self.leader_term is self.node.terms.current and not is_behind:
            if driver.feed is not self:
                driver.attach(self, self.leader_term)
            source.world.act(self.node, lambda: setattr(driver, "feed_readable", True))
            return
        driver.detach(self)
        if at > 1 and source.rng.random() < 0.15:
            source.world.log(f"the source's connection is cut inside transaction {number}")
            if self._cancel():
                self._next = number, 1
        elif self._write(part(number, at, parts, source.next_serial())):
            self._next = (number, at + 1) if at < parts else (number + 1, 1)

    def _cancel(self) -> bool:
        """Rule 1: cancel an open transaction before writing anything else."""
        return self._write(cancel(self.source.next_serial()))

    def _write(self, data: bytes) -> bool:
        world = self.source.world
        return world.act(self.node, lambda: world.offer(self.node, self.leader_term, data)) is not None

    # `cluster.driver.Feed`

    def pull(self, offer) -> bool:
        number, _ = self._next
        if self.source.parts(number) > 1:
            return False
        data = part(number, 1, 1, self.source.next_serial())
        index = offer(Entry(Kind.DATA, payload=data))
        if index is not None:
            self._unacknowledged.append((index, data))
            self._next = number + 1, 1
        return index is not None

    def committed(self, index: int) -> bool:
        while self._unacknowledged and self._unacknowledged[0][0] <= index:
            self.source.world.check_acknowledged(self.node, self.leader_term.term, *self._unacknowledged.pop(0))
        return True

    def dropped(self) -> None:
        self._unacknowledged.clear()
