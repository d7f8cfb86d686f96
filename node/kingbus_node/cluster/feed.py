"""A source of entries that the Raft loop polls itself, so that a small commit needs no second thread.

The leader's source reader lends its connection to the loop at the end of the log (`source.live`). The loop reads from
it only while everything in the log is committed. What arrives during a commit waits in the socket and becomes the next
entry, so batches grow with the load.
"""

from __future__ import annotations

import select
import threading
import time
from typing import Final, Protocol

from kingbus_node.cluster.journal import Draft
from kingbus_node.cluster.leader_term import LeaderTerm
from kingbus_node.raft.errors import ConsensusError
from kingbus_node.store.entry import Entry
from kingbus_node.store.errors import InvalidEntryError

BUSY_SECONDS: Final = 0.002
"""If entries follow commits within this many seconds, the next entry carries the commit index to the followers. A
separate message would wake each follower twice per commit. It is also the longest added delay for their replicas.
"""


class Offer(Protocol):
    """A callable that appends an entry without waiting. It returns the index, or None if the log cannot take it now."""

    def __call__(self, entry: Entry, /) -> int | None: ...


class Feed(Protocol):
    """A connection that produces entries. No method may block or raise; False asks the loop to drop the feed."""

    def fileno(self) -> int:
        """Return the descriptor to poll for reading."""

    def committed(self, index: int, /) -> bool:
        """Record that this leader's entries up to `index` are committed and durable on this node."""

    def pull(self, offer: Offer, /) -> bool:
        """Read what has arrived, and pass at most one entry to `offer`."""

    def dropped(self) -> None:
        """Record that the loop will make no further calls."""


class FeedSlot:
    """Holds and drives the Raft loop's one `Feed`. Only `attach` and `detach` may be called from other threads."""

    def __init__(self, poll: select.epoll) -> None:
        self._poll = poll
        self._lock = threading.Lock()  # held during every call to the feed, so that `detach` waits for its end
        self._attached: tuple[Feed, LeaderTerm] | None = None
        self._closed = False
        self._polled = False
        self._notified = 0
        self._committed_at = 0.0
        self._busy = False  # whether the last entry followed a commit within BUSY_SECONDS
        self.next_entry_due = 0.0
        """The `time.monotonic` by which the next entry is expected, or 0. No commit notification is sent before it."""
        self.fd = -1
        self.readable = False
        """Whether the feed has data. The loop sets it."""

    def attach(self, feed: Feed, leader_term: LeaderTerm) -> None:
        """Drive `feed` until it is detached, asks to be dropped, or the leader term ends. The caller wakes the loop."""
        with self._lock:
            self._drop()
            if self._closed:
                feed.dropped()
                return
            self._poll.register(feed.fileno(), select.EPOLLIN)
            self.fd, self._polled, self._notified = feed.fileno(), True, 0
            self.readable = True  # TLS and compression may hold data that the socket does not show
            self._attached = feed, leader_term

    def detach(self, feed: Feed) -> None:
        """Stop driving `feed`. No call to it is running when this returns."""
        with self._lock:
            if self._attached is not None and self._attached[0] is feed:
                self._drop()

    def close(self) -> None:
        """Drop the feed and every later one: the loop has ended."""
        with self._lock:
            self._closed = True
            self._drop()

    def acknowledge(self) -> None:
        if self._attached is not None:
            with self._lock:
                self._acknowledge()

    def pull(self) -> bool:
        """Report new commits to the feed, then read it if the whole log is committed. Return whether it was read."""
        if self.next_entry_due and time.monotonic() >= self.next_entry_due:
            self.next_entry_due = 0.0
        if self._attached is None:
            return False
        with self._lock:
            attached = self._acknowledge()
            if attached is None or not self.readable:
                return False
            feed, leader_term = attached
            idle = self._notified >= leader_term.last_index
            if idle != self._polled:  # a socket that is not read would end every poll at once
                self._polled = idle
                self._set_polled(idle)
            if idle:
                self.readable = False
                self._busy, self.next_entry_due = time.monotonic() - self._committed_at < BUSY_SECONDS, 0.0
                if not feed.pull(self._offer):
                    self._drop()
            return idle

    def _acknowledge(self) -> tuple[Feed, LeaderTerm] | None:
        """Report new commits to the feed. Return the feed and its leader term, or None if none is attached any more."""
        if self._attached is None:
            return None
        feed, leader_term = self._attached
        index = leader_term.acknowledgeable_index()
        if index is None or (index > self._notified and not feed.committed(index)):
            self._drop()
        elif index > self._notified:
            self._notified, self._committed_at = index, time.monotonic()
            self.next_entry_due = self._committed_at + BUSY_SECONDS if self._busy else 0.0
        return self._attached

    def _set_polled(self, polled: bool) -> None:
        # Not `modify`: epoll reports a closed connection even for an empty event mask.
        if polled:
            self._poll.register(self.fd, select.EPOLLIN)
        else:
            self._poll.unregister(self.fd)

    def _offer(self, entry: Entry) -> int | None:
        assert self._attached is not None
        try:
            return self._attached[1].offer((Draft(entry),), from_source=True)[0]
        except (ConsensusError, InvalidEntryError):
            return None  # the feed's own thread proposes it again, and may wait or report the error

    def _drop(self) -> None:
        if self._attached is None:
            return
        if self._polled:
            self._poll.unregister(self.fd)
        feed = self._attached[0]
        self._attached, self.fd, self._polled = None, -1, False
        feed.dropped()
