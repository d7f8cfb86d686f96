"""The driver of the Raft core: it decides when to acknowledge, read the source, publish, send and sync.

It has no clock, thread, socket or disk of its own. Events come in through its methods. Writes go out to the core's
storage, acknowledgements to the `Feed`, and the rest to the `Host`. `loop` runs it on real ones, and the simulator on
simulated ones (``tests/simulation/world.py``).

At the end of the log, the leader's source reader lends its connection to the driver as a feed (`source.live`), so that
a small commit needs no second thread. The driver reads it only while everything in the log is committed. What arrives
during a commit waits in the socket and becomes the next entry, so batches grow with the load.
"""

import math
from collections.abc import Callable, Sequence
from typing import Final, Protocol

from kingbus_node.cluster.leader_term import LeaderTerm, LeaderTermTracker
from kingbus_node.raft.core import Raft
from kingbus_node.raft.errors import ConsensusError
from kingbus_node.raft.messages import Message
from kingbus_node.raft.storage import Proposal
from kingbus_node.store.entry import Entry
from kingbus_node.store.errors import InvalidEntryError

BUSY_SECONDS: Final = 0.002
"""If entries follow commits within this many seconds, the next entry carries the commit index to the followers. A
separate message would wake each follower twice per commit. It is also the longest added delay for their replicas.
"""
_PUBLISH_SLICE: Final = 512  # entries per round, so that a long backlog does not delay heartbeats


class Feed(Protocol):
    """A connection that produces entries. No method may block or raise; False asks the driver to drop the feed."""

    def fileno(self) -> int:
        """Return the descriptor to poll for reading."""

    def committed(self, index: int, /) -> bool:
        """Record that this leader's entries up to `index` are committed and durable on this node."""

    def pull(self, offer: Callable[[Entry], int | None], /) -> bool:
        """Read what has arrived, and pass at most one entry to `offer`, which returns its index or refuses it."""

    def dropped(self) -> None:
        """Record that the driver will make no further calls."""


class Host(Protocol):
    """The network and the readers of the node that runs a `Driver`."""

    def send(self, messages: Sequence[tuple[str, Message]], /) -> None:
        """Send (peer, message) pairs in order, without waiting."""

    def publish(self, index: int, /) -> int:
        """Show readers the entries up to `index`. Return the last one that they see, which is lower on a full disk."""


class Driver:
    """Turns the core's state into actions. Only the core's owner may call it. `draft` encodes an entry of the feed.

    The host passes in the events of one round, and then calls `act`. It starts the next round by `deadline`,
    which is 0 if there is more to do at once.
    """

    def __init__(self, raft: Raft, terms: LeaderTermTracker, host: Host, draft: Callable[[Entry], Proposal]) -> None:
        self.raft = raft
        self.deadline = 0.0
        self.feed: Feed | None = None
        self.feed_readable = False
        """Whether the feed has data. The host sets it, and need not poll the feed while it is set."""
        self._terms = terms
        self._host = host
        self._draft = draft
        self._feed_term: LeaderTerm
        self._acknowledged = 0
        self._acknowledged_at = 0.0
        self._busy = False  # whether the last entry followed a commit within BUSY_SECONDS
        self._announce_at = 0.0  # the next entry is expected by then, so no commit notification is sent before
        self._published = terms.commit_index  # the last index that the host was asked to publish

    # Events

    def receive(self, peer: str, message: Message, now: float) -> None:
        """Process a peer's message, and acknowledge as soon as it completes a majority. Raises as `Raft.step` does."""
        self.raft.step(peer, message, now)
        if self.feed is not None and self.raft.durable_index > self._acknowledged:
            self._acknowledge(self.feed, now)

    def synced(self, now: float) -> None:
        """Act on the end of the sync that `act` has asked for. The next one waits for a round, so for new messages."""
        self.raft.sync_finished(now)
        if self.feed is not None:
            self._acknowledge(self.feed, now)
        self._terms.refresh()
        self._send(now)
        if self.raft.commit_index > self._terms.commit_index:
            self._publish()
        self._set_deadline()
        if self.raft.needs_sync:
            self.deadline = 0.0

    def attach(self, feed: Feed, leader_term: LeaderTerm) -> None:
        """Drive `feed` until it is detached, asks to be dropped, or the leader term ends."""
        self.detach(self.feed)
        self.feed = feed
        self._feed_term = leader_term
        self._acknowledged = 0
        self.feed_readable = True  # TLS and compression may hold data that the socket does not show

    def detach(self, feed: Feed | None) -> None:
        """Drop `feed`, unless it was dropped already."""
        if feed is not None and feed is self.feed:
            self.feed = None
            self.feed_readable = False
            self._announce_at = 0.0
            feed.dropped()

    # Actions

    def act(self, now: float) -> bool:
        """Act on the round's events, most urgent first. Return True if the host must sync the log and call `synced`."""
        raft = self.raft
        if self.feed is not None and (raft.durable_index > self._acknowledged or raft.leadership is None):
            self._acknowledge(self.feed, now)
        if self.feed is not None and self.feed_readable and self._acknowledged >= raft.storage.last_index:
            self.feed_readable = False
            self._announce_at = 0.0
            self._busy = now - self._acknowledged_at < BUSY_SECONDS
            if not self.feed.pull(self._offer):
                self.detach(self.feed)
        self._terms.refresh()  # listeners hear of a lost leadership before another leader's entries are published
        must_sync = raft.needs_sync
        must_publish = raft.commit_index > self._terms.commit_index
        if must_sync:  # the new entries come before the readers of the old ones
            self._send(now)
            raft.sync_started()
            if must_publish and raft.leadership is not None:  # it has time while its followers receive and sync
                self._publish()
        else:
            if must_publish:
                self._publish()
            self._send(now)
        self._set_deadline()
        return must_sync

    def _acknowledge(self, feed: Feed, now: float) -> None:
        index = self._acknowledgeable_index()
        if index is None or (index > self._acknowledged and not feed.committed(index)):
            self.detach(feed)
        elif index > self._acknowledged:
            self._acknowledged = index
            self._acknowledged_at = now
            self._announce_at = now + BUSY_SECONDS if self._busy else 0.0

    def _acknowledgeable_index(self) -> int | None:
        """Return the last entry that is committed and on this disk, or None once the feed's leader term is over.

        A later leader may commit other entries at this leader's indexes.

        Simulation: ``acknowledge-own-sync``, seed 3; ``acknowledge-when-deposed``, case deposed-feed.
        """
        raft = self.raft
        return raft.readable_index if raft.leadership is not None and raft.term == self._feed_term.term else None

    def _offer(self, entry: Entry) -> int | None:
        try:
            return self._feed_term.offer((self._draft(entry),), self.raft.now, from_source=True)
        except ConsensusError, InvalidEntryError:
            return None  # the feed's own thread proposes it again, and may wait or report the error

    def _send(self, now: float) -> None:
        if now >= self._announce_at:
            self._announce_at = 0.0
        if messages := self.raft.messages(now, announce=not self._announce_at):
            self._host.send(messages)

    def _publish(self) -> None:
        readable = min(self.raft.commit_index, self.raft.durable_index)
        visible = self._terms.commit_index
        if readable > visible:
            self._published = min(readable, max(self._published, visible) + _PUBLISH_SLICE)
            index = min(readable, self._host.publish(self._published))  # an installed snapshot is visible as a whole
            if index > visible:
                self._published = max(self._published, index)
                self._terms.committed(index)

    def _set_deadline(self) -> None:
        raft = self.raft
        can_pull = self.feed_readable and self._acknowledged >= raft.storage.last_index
        if can_pull or self._published < min(raft.commit_index, raft.durable_index):
            self.deadline = 0.0
        else:
            self.deadline = min(raft.deadline, self._announce_at or math.inf)
