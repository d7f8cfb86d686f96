"""The read lease: a node serves replicas only if it was recently caught up with a quorum.

A partitioned node cannot know what it is missing. Rather than look healthy while stalled, it ends its binlog dumps with
an error that replicas treat as a network error, and refuses new ones until it has quorum contact again.

Contact alone is not enough. A node that returns after an hour hears from the leader long before it has the missing
entries, and would tell a replica that was served elsewhere that its position does not exist. So a node is *caught up*
as of a quorum contact once it has committed every entry that it then knew to be committed.

The lease runs from that contact, not from when this thread noticed it. So despite any network delay or pause, a
partitioned node serves for at most ``raft.isolation`` seconds. The lease is stored in the watermark file, which the
serve processes check by themselves (`serve.worker`). It also decides whether the node is ready.

Simulation: ``serve-while-behind``, seed 6; ``count-from-now``, seed 14.
"""

import logging
import math
import time
from collections import deque
from collections.abc import Callable
from typing import Final

from kingbus_node.cluster.cluster import Cluster
from kingbus_node.store.log import Log
from kingbus_node.util.problems import Problem, Text
from kingbus_node.util.threads import Background

logger = logging.getLogger(__name__)

_RENEWALS_PER_LEASE: Final = 12
_MAX_INTERVAL: Final = 0.25


class ReadLease(Background):
    """A thread that renews the read lease several times per lease period. Start and stop it once.

    :param duration: the length of the lease in seconds
    :param clock: the clock of `Cluster.contact`
    """

    def __init__(
        self,
        consensus: Cluster,
        store: Log,
        duration: float,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._consensus = consensus
        self._store = store
        self._duration = duration
        self._clock = clock
        self._interval = min(_MAX_INTERVAL, duration / _RENEWALS_PER_LEASE)
        self._contacts: deque[tuple[float, int]] = deque()  # (contact time, known commit index at that time)
        self._caught_up_at = -math.inf
        self._serving = False
        super().__init__("read-lease")

    def start(self) -> None:
        self.renew()
        super().start()

    def unready_reason(self) -> Text | None:
        """Return why this node may not serve, as a status message, or None if it may."""
        reason = self.typed_unready_reason()
        return reason.message if isinstance(reason, Problem) else reason

    def typed_unready_reason(self) -> Text | Problem | None:
        blocked = self._consensus.ineligible_reason
        if blocked is not None:
            return blocked
        age = self._clock() - self._caught_up_at
        if age <= self._duration:
            return None
        if age == math.inf or not self._caught_up_at:  # 0 is the host's boot time, long before the node started
            summary = "this node has not caught up with a quorum yet"
        else:
            summary = f"this node was last caught up with a quorum {age:.1f} s ago"
        return Problem("not_caught_up", summary, self._why_behind())

    def _why_behind(self) -> Text:
        waiting = self._consensus.waiting_for
        if waiting is not None:
            return waiting
        missing = self._consensus.known_commit_index - self._consensus.commit_index
        return f"it is {missing} entries behind" if missing > 0 else ""

    def _run(self) -> None:
        while not self._stopping.wait(self._interval):
            self.renew()

    def renew(self) -> None:
        """Renew the lease if this node has caught up as of a newer contact. The thread calls this periodically."""
        consensus = self._consensus
        contacts = self._contacts
        contacts.append((consensus.contact, consensus.known_commit_index))  # the index must be read after the contact
        committed = consensus.commit_index
        caught_up_at = self._caught_up_at
        oldest = self._clock() - self._duration
        while contacts and (contacts[0][1] <= committed or contacts[0][0] < oldest):
            contact, known = contacts.popleft()
            if known <= committed:
                caught_up_at = max(caught_up_at, contact)
        if caught_up_at > self._caught_up_at and self._consensus.ineligible_reason is None:
            self._caught_up_at = caught_up_at
            self._store.publish_contact(int(caught_up_at * 1e9))
        reason = self.unready_reason()
        if (reason is None) != self._serving:
            self._serving = reason is None
            if reason is None:
                logger.info("caught up with a quorum: serving replicas")
            else:
                logger.warning("not serving replicas: %s", reason)
