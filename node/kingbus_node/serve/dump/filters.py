"""The interface of dump filters, which skip transactions that a replica has and events that it did not ask for.

For each block, a filter decides which events to skip and which artificial events to insert. A dump without a filter
sends its blocks unchanged.
"""

from bisect import insort
from dataclasses import dataclass, field
from operator import itemgetter
from typing import Protocol

import numpy as np

from kingbus_node.serve.dump.live_block import LiveBlock
from kingbus_node.store.blockview import BlockView, Bools
from kingbus_node.wire.errors import MySQLError


@dataclass(slots=True)
class BlockPlan:
    """A filter's plan for one block.

    keep: for each event, whether to send it.
    carried: whether to send the remainder of an event that began in an earlier block.
    inserts: ordered (row, event) pairs; each artificial event goes before `row`, which may be the end of the block.
    error: (row, error); fail before that event. An error given as text gets the event's coordinates appended.
    stop: the row before which the stream ends, at the client's request.
    """

    keep: Bools
    carried: bool
    inserts: list[tuple[int, bytes]] = field(default_factory=list)
    error: tuple[int, MySQLError | str] | None = None
    stop: int | None = None

    @classmethod
    def for_all(cls, view: BlockView) -> BlockPlan:
        """Return a plan that sends the block unchanged."""
        return cls(np.ones(len(view), np.bool_), carried=True)

    def replace(self, row: int, event: bytes) -> None:
        """Send `event` in place of the stored one."""
        self.keep[row] = False
        insort(self.inserts, (row, event), key=itemgetter(0))

    def fail_at(self, row: int, error: MySQLError | str) -> None:
        """Fail before `row`, unless the plan fails earlier."""
        if self.error is None or row < self.error[0]:
            self.error = row, error

    @property
    def sends_all(self) -> bool:
        """Whether the block is sent unchanged."""
        return self.carried and not self.inserts and self.error is None and self.stop is None and bool(self.keep.all())


class Filter(Protocol):
    """Decides which events one dump skips and which it inserts. It sees each block once, in order."""

    @property
    def done(self) -> bool:
        """Whether all further blocks are sent unchanged, so that the filter can be dropped."""

    @property
    def clears_created(self) -> bool:
        """Whether FORMAT_DESCRIPTION events are currently sent with a creation time of 0.

        A nonzero creation time makes a replica assume that the source restarted, and drop its temporary tables. That
        must not happen if the replica already has later transactions.
        """

    @property
    def shareable(self) -> bool:
        """Whether the dump may join the shared send loop: the filter is not skipping and has no event to insert."""

    @property
    def omits_annotations(self) -> bool:
        """Whether ANNOTATE_ROWS events are left out."""

    def admit(self, block: LiveBlock) -> bool:
        """Return whether the shared send loop may send `block` without a `plan`. If so, record the block as sent.

        Called only while `shareable`. After False the filter is unchanged, and `plan` is shown the same events.
        """

    def start_file(self) -> None:
        """Record that the next block begins a binlog file."""

    def plan(self, view: BlockView) -> BlockPlan | None:
        """Return the plan for a block, or None to send it unchanged."""

    def at_end(self) -> bytes | None:
        """At the end of the log, return an event that updates the replica's position, if one is needed."""

    def overdue_event(self) -> bytes | None:
        """Return an event that updates the replica's position during a skip longer than a heartbeat period, or None."""
