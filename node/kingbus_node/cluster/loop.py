"""The thread that drives the Raft core: it waits for sockets, syncs and timers, and passes the events to the core.

DNS lookups and handshakes run in the threads of `transport`, and long syncs in `syncer`. The loop itself syncs the term
and vote, the end of a segment, and the catalogue of source files, all of which are rare.

A round takes its input (control messages before entries, then timers), and acts: it acknowledges commits to the feed,
reads the feed, publishes commits to readers, sends the core's messages, and starts a sync if one is due. Other threads
propose under ``lock`` and wake the loop, which sends all accumulated proposals in one round.

Waking a thread costs more than the work for a small entry, so hand-offs are avoided:

- At the end of the log the loop reads the source itself (`feed`).
- It does a short sync itself, with `standby` to cover for it if the disk hangs.
- A lone proposal is sent by its proposer (``push``), and the sync thread sends the response after a long sync.

A sender holds ``_sending``, which is taken before ``lock`` and guards the queues of all links, so messages leave in the
order in which the core made them. Links are added, removed and read only in rounds.
"""

from __future__ import annotations

import logging
import os
import select
import threading
import time
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from types import TracebackType
from typing import Final, Protocol

from kingbus_node.cluster.feed import FeedSlot
from kingbus_node.cluster.journal import Journal
from kingbus_node.cluster.log_transfer import Copier
from kingbus_node.cluster.options import ClusterOptions
from kingbus_node.cluster.standby import SHORT_SYNC_SECONDS, Standby
from kingbus_node.cluster.syncer import Syncer
from kingbus_node.cluster.transport.frames import MAX_TAIL, Framed, Ping, Pong, encode_frame
from kingbus_node.cluster.transport.hello import Hello
from kingbus_node.cluster.transport.links import Lane, Link, LinkError
from kingbus_node.cluster.transport.transport import NewLink, Transport
from kingbus_node.raft.core import Raft
from kingbus_node.raft.errors import ChangeRefusedError, CorruptEntryError, ProtocolError, RaftError
from kingbus_node.raft.expected_cluster import cluster_mismatch
from kingbus_node.raft.incarnation import Greeting
from kingbus_node.raft.messages import Append, Message, Part
from kingbus_node.store.errors import CorruptLogError, LogFailedError, LogFullError, StoreError
from kingbus_node.store.log import Log

logger = logging.getLogger(__name__)

ROUND_TRIPS: Final = 10
"""The minimum election timeout, in round trips to a majority. A vote takes one, and a lost packet a few."""
MAX_SCALING: Final = 20
"""The maximum election timeout, as a multiple of the configured one."""
_HEARTBEATS: Final = 8
_CHECK_SECONDS: Final = 0.5
_PEER_TIMEOUT: Final = 3.0
_COMMIT_SLICE: Final = 512
_INLINE_BYTES: Final = 128 << 10
"""More unsynced bytes go to the sync thread, so that the loop receives the next ones meanwhile."""
_OBSERVE_SECONDS: Final = 0.01
"""While short syncs follow one another, the seconds between updates of the observer and calls of `Log.flush_mark`.

A new term and new commits reach the observer at once.
"""
_KEEPALIVES: Final = (Ping, Pong)


class FairLock:
    """A fair lock: a thread that takes it repeatedly cannot starve the others."""

    def __init__(self) -> None:
        self._next = threading.Lock()
        self._lock = threading.Lock()

    def __enter__(self) -> None:
        with self._next:
            self._lock.acquire()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self._lock.release()


class Observer(Protocol):
    """The receiver of the core's state changes. All methods are called in the loop's thread."""

    def changed(self, raft: Raft) -> None:
        """Read the core's state, which may have changed. ``Loop.lock`` is held, so this must be quick."""

    def committed(self, index: int) -> None:
        """Record that entries up to `index` are committed, and applied to this node's log state."""

    def notify_listeners(self) -> None:
        """Notify listeners. Called after ``changed``, without the lock."""

    def on_corrupt_entries(self, address: str, entry: int) -> None:
        """Notify a peer that its entries from `entry` on arrived corrupt, which only this node has seen."""

    def failed(self, error: Exception) -> None:
        """Record that the loop has ended with `error`."""


@dataclass(frozen=True, slots=True)
class Traffic:
    """The number of links to one peer so far, and the bytes sent and received on them."""

    connections: int = 0
    sent: int = 0
    received: int = 0

    def plus(self, link: Link) -> Traffic:
        """Return these totals plus the traffic of `link`."""
        sent = sum(lane.sent_bytes for lane in link.lanes)
        received = sum(lane.received_bytes for lane in link.lanes)
        return Traffic(self.connections + 1, self.sent + sent, self.received + received)


class Loop:
    """The driver of the Raft core. Start and close it once. `on_sync` receives each sync's seconds, for metrics."""

    def __init__(
        self,
        log: Log,
        journal: Journal,
        raft: Raft,
        name: str,
        options: ClusterOptions,
        observer: Observer,
        on_sync: Callable[[float], None] | None,
    ) -> None:
        self.lock = FairLock()
        self.raft = raft
        self.now = time.monotonic
        self.links: dict[str, Link] = {}
        self.greetings: dict[str, Hello] = {}
        """The last greeting from each connected node, and from each member that was connected, by address."""
        self._suspend_reason: str | None = None
        self._log = log
        self._journal = journal
        self.name = name
        self.options = options
        self._observer = observer
        self._on_sync = on_sync
        self._syncer: Syncer
        self.copier: Copier
        self._transport: Transport
        self._poll = select.epoll()
        self._event = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        self._poll.register(self._event, select.EPOLLIN)
        self._waking = threading.Lock()
        self._awake = False
        self._arrivals: deque[NewLink] = deque()
        self._traffic: dict[str, Traffic] = {}
        self._lanes: dict[int, tuple[Link, Lane]] = {}  # by file descriptor
        self._unread: set[tuple[Link, Lane]] = set()
        self._sending = threading.Lock()
        self._filled: set[Lane] = set()  # lanes that have queued data and are not blocked
        self._broken: deque[tuple[Link, Exception]] = deque()
        self._closing = False
        self._ended = False
        self._error: Exception | None = None
        self._committed = log.commit_index  # the last index passed to `Journal.commit`
        self._notified_index = log.commit_index  # the last index passed to the observer
        self._sync_start: float | None = None
        self._last_poll = time.monotonic()
        self._next_ping = self._next_check = self._last_poll
        self._ping_interval = min(1.0, options.election_timeout / _HEARTBEATS)
        self._dialed_members: object = None
        self._notified_term = (0, False)  # (term, is leader) as last reported to listeners
        self._greeted_as = raft.data_dir.label
        self.feed = FeedSlot(self._poll)
        self._observe_due = False  # whether the observer has yet to see the result of the last round
        self._next_observe = 0.0
        self._thread = threading.Thread(target=self._run, name="raft", daemon=True)
        self._standby = Standby(self._standby_round, self.wake, self.fail, self._ping_interval / 2)

    def start(self, transport: Transport) -> None:
        self._transport = transport
        self.copier = Copier(
            self._log, self._journal, transport.open_stream, self.wake, min_entries=self.options.copy_behind
        )
        self._syncer = Syncer(self._log, self._on_synced, self.fail, self._on_sync)
        self._standby.start()
        self._thread.start()

    def wake(self) -> None:
        """Wake the loop. Thread-safe."""
        with self._waking:
            if not self._awake:
                self._awake = True
                os.eventfd_write(self._event, 1)

    def push(self) -> None:
        """Send the core's messages from this thread, unless another is sending. Thread-safe; do not hold ``lock``."""
        if not self._sending.acquire(blocking=False):
            self.wake()
            return
        try:
            self._send()
        except Exception as error:
            logger.exception("cannot send Raft messages: %s", error)
            self.fail(error)
        finally:
            self._sending.release()
        if self._broken:
            self.wake()

    def offer(self, connected: NewLink) -> None:
        """Hand a new link to the loop. Thread-safe."""
        self._arrivals.append(connected)
        self.wake()
        if self._ended:
            self._close_arrivals()

    def suspend(self, reason: str | None) -> None:
        """See ``Cluster.suspend``. Thread-safe."""
        self._suspend_reason = reason
        self._next_check = self._next_ping = 0.0
        self.wake()

    def fail(self, error: Exception) -> None:
        """End the loop with an error from another thread."""
        self._error = error
        self.wake()

    def close(self) -> None:
        self._closing = True
        self.wake()
        self._thread.join()
        self.copier.close()
        self._syncer.close()
        self._close_arrivals()
        self._poll.close()
        with self._waking:
            self._awake = True  # permanently, so that `wake` never writes to the closed descriptor
            os.close(self._event)

    def traffic(self, address: str) -> Traffic:
        """Return the total traffic with a peer. The caller holds ``lock``."""
        traffic = self._traffic.get(address, Traffic())
        link = self.links.get(address)
        return traffic if link is None else traffic.plus(link)

    # The thread

    def _run(self) -> None:
        try:
            try:
                self._run_rounds()
            finally:
                self._standby.stop()
        except Exception as error:
            logger.exception("Raft stopped: %s", error)
            self._observer.failed(error)
        finally:
            self._ended = True
            self.feed.close()
            for link in list(self.links.values()):
                self._remove_link(link)
            self._close_arrivals()

    def _run_rounds(self) -> None:
        """Run rounds, and the short syncs between them, until the loop is closed."""
        while not self._closing:
            self._take_input()
            if self._act(may_sync=True) and self._standby.cover(self._syncer.sync_inline):
                self._raise_pending_error()
                self._finish_sync()
                self._act(may_sync=False)  # input is taken between any two syncs in this thread
            self._raise_pending_error()

    def _raise_pending_error(self) -> None:
        if self._error is not None:
            raise self._error

    def _standby_round(self) -> bool:
        if self._closing or self._error is not None:
            return False
        self._take_input()
        self._act(may_sync=False)
        return True

    def _take_input(self) -> None:
        """Wait for sockets or the next deadline, and pass what has happened to the core."""
        ready = self._poll.poll(self._poll_timeout())
        now = time.monotonic()
        self._discount_pause(now)
        self._reconnect_if_changed()
        while self._arrivals:
            self._add_link(self._arrivals.popleft(), now)
        self._handle_events(ready, now)
        self._reconnect_if_changed()
        if self.copier.ended:
            self._end_copy()
        if now >= self.raft.deadline:
            self._tick()
        if now >= self._next_ping:
            self._send_keepalives(now)

    def _act(self, *, may_sync: bool) -> bool:
        """Act on the core's state, most urgent first. Returns whether the caller must now sync the log."""
        self._notify_term_change()
        is_leader = self.raft.is_leader
        proposed = self.feed.pull()
        if is_leader and not proposed:
            self._commit()  # local readers are waiting for it; followers get only a commit notification
        with self._sending:
            must_sync = self._send(may_sync=may_sync)
        if is_leader or not must_sync:  # the leader is waiting for a follower's sync, so that comes first
            self._commit()
        while self._broken:
            link, error = self._broken.popleft()
            if self.links.get(link.address) is link:
                self._drop(link, error)
        self._observe_due = must_sync or self._last_poll < self._next_observe
        if not self._observe_due:
            with self.lock:
                self._update_peers()
                self._observer.changed(self.raft)
            self._observer.notify_listeners()
            self._log.flush_mark()
            if not may_sync:  # the round after a sync
                self._next_observe = self._last_poll + _OBSERVE_SECONDS
        return must_sync

    def _notify_term_change(self) -> None:
        """Report a change of term or role to the listeners, before anything more is committed.

        After a lost leadership, another leader's entry may commit at an index that this node proposed. That requires a
        later term, so comparing terms is enough, however often the leader has changed in between.
        """
        term = self.raft.term, self.raft.is_leader
        if term != self._notified_term:
            with self.lock:
                self._observer.changed(self.raft)
            self._observer.notify_listeners()
            self._notified_term = term

    def _tick(self) -> None:
        with self.lock:
            try:
                self.raft.tick(time.monotonic())
            except LogFullError as error:
                logger.debug("cannot start an election: %s", error)

    def _poll_timeout(self) -> float:
        if self._unread or self._committed < self.raft.readable_index:
            return 0.0
        now, deadline = time.monotonic(), min(self.raft.deadline, self._next_ping)
        if self._observe_due:
            deadline = min(deadline, self._next_observe)
        if self.feed.next_entry_due:
            deadline = min(deadline, self.feed.next_entry_due)
        return max(0.0, deadline - now)

    def _discount_pause(self, now: float) -> None:
        """Do not count a pause of this process or its host toward peer timeouts."""
        pause = now - self._last_poll
        if pause > self._ping_interval * 4:
            for link in self.links.values():
                link.last_received += pause
        self._last_poll = now

    # Receiving

    def _reconnect_if_changed(self) -> None:
        """Close all links if this node's incarnation or cluster id differs from the one in their greetings."""
        if self.raft.data_dir.label != self._greeted_as:
            self._greeted_as = self.raft.data_dir.label
            self._next_check = self._next_ping = 0.0  # the new cluster id may make this node ineligible to lead
            for link in list(self.links.values()):
                self._drop(link, LinkError("reconnecting with this node's new cluster id or incarnation"))

    def _add_link(self, connected: NewLink, now: float) -> None:
        address = connected.peer.sender
        if (connected.local.incarnation, connected.local.cluster) != self._greeted_as:
            connected.close()
            self._transport.link_closed(address, connected.number)
            return
        if address in self.links:
            self._drop(self.links[address], LinkError("the peer has reconnected"))
        link = Link(connected, self.options.window_bytes + MAX_TAIL, now)
        for lane in link.lanes:
            self._lanes[lane.fd] = link, lane
            self._poll.register(lane.fd, select.EPOLLIN)
        with self.lock:
            self.links[address] = link
            self.greetings[address] = connected.peer
            hello = connected.peer
            self.raft.connected(address, now, Greeting(hello.incarnation, hello.cluster, hello.history))
        logger.info("connected to %s (%s)", connected.peer.name, address)

    def _handle_events(self, ready: Sequence[tuple[int, int]], now: float) -> None:
        control: list[tuple[Link, Lane]] = []
        bulk: list[tuple[Link, Lane]] = []
        for fd, events in ready:
            if fd == self._event:
                with self._waking:
                    os.eventfd_read(self._event)
                    self._awake = False  # before checking for work, so that no wake-up is lost
                continue
            known = self._lanes.get(fd)
            if known is None:  # the feed, or a link that was dropped in this round for a newer one
                self.feed.readable |= fd == self.feed.fd
                continue
            link, lane = known
            if events & select.EPOLLOUT:
                with self._sending:
                    lane.blocked = False
                    self._filled.add(lane)
            if events & ~select.EPOLLOUT:
                self._unread.discard((link, lane))
                (control if lane is link.control else bulk).append((link, lane))
        for link, lane in self._unread:
            (control if lane is link.control else bulk).append((link, lane))
        self._unread.clear()
        for link, lane in control + bulk:
            if self.links.get(link.address) is link:
                self._receive(link, lane, now)
                self.feed.acknowledge()  # as soon as one reply completes the majority

    def _receive(self, link: Link, lane: Lane, now: float) -> None:
        link.last_received = now
        messages = lane.receive()
        while True:
            try:
                message = next(messages, None)
            except (OSError, RaftError) as error:
                self._drop(link, error)
                return
            if message is None:
                break
            if isinstance(message, _KEEPALIVES):
                self._on_keepalive(link, message)
                continue
            try:
                self._step(link, message)
            except (ProtocolError, LogFullError) as error:  # LogFullError: no vote was saved, so none was sent
                self._drop(link, error)
                if isinstance(error, CorruptEntryError):
                    self._observer.on_corrupt_entries(link.address, error.entry)
                return
        if lane.unread:
            self._unread.add((link, lane))

    def _step(self, link: Link, message: Message) -> None:
        with self.lock:
            raft = self.raft
            if raft.data_dir.label != self._greeted_as:
                return  # the link is about to end
            identity = raft.data_dir.identity
            if not identity.cluster or identity.outdated or not self.copier.intercept(link.address, message):
                raft.step(link.address, message, time.monotonic())

    def _end_copy(self) -> None:
        """Install the copied log. If the copy failed, pass the snapshot that was held back to the core."""
        staged, held = self.copier.result()
        with self.lock:
            if staged is not None and self.raft.leadership is None:
                try:
                    members = self._journal.install(staged)
                except LogFailedError:
                    raise
                except StoreError as error:
                    logger.warning("cannot install the copied log: %s", error)
                else:
                    self.raft.log_installed(*members, time.monotonic())
                    return
        if held is not None and (link := self.links.get(held[0])) is not None:
            try:
                with self.lock:
                    self.raft.step(*held, time.monotonic())
            except (ProtocolError, LogFullError) as error:
                self._drop(link, error)

    def _on_keepalive(self, link: Link, message: Ping | Pong) -> None:
        if isinstance(message, Ping):
            if message.progress is not None:
                with self.lock:
                    self.raft.record_progress(link.address, message.progress)
            with self._sending:
                self._queue(link.address, Pong(message.clock))
        else:
            link.add_round_trip(max(0.0, time.monotonic() - message.clock / 1e6))

    def _drop(self, link: Link, error: Exception) -> None:
        severe = isinstance(error, ProtocolError)
        reason = str(error) or type(error).__name__
        logger.log(
            logging.WARNING if severe else logging.INFO,
            "closed the connection to %s (%s): %s",
            link.peer.name,
            link.address,
            reason,
        )
        self._remove_link(link)
        with self.lock:
            self.raft.disconnected(link.address, time.monotonic())
        self.wake()

    def _remove_link(self, link: Link) -> None:
        with self._sending:  # so that no other thread is sending on the link
            for lane in link.lanes:
                self._poll.unregister(lane.fd)
                self._unread.discard((link, lane))
                self._filled.discard(lane)
                del self._lanes[lane.fd]
            with self.lock:
                self._traffic[link.address] = self.traffic(link.address)
                del self.links[link.address]
                if self.raft.configuration.get(link.address) is None:  # keep no state for arbitrary non-members
                    del self._traffic[link.address]
                    self.greetings.pop(link.address, None)
            link.close()
        self._transport.link_closed(link.address, link.number)

    def _close_arrivals(self) -> None:
        while self._arrivals:
            connected = self._arrivals.popleft()
            connected.close()
            self._transport.link_closed(connected.peer.sender, connected.number)

    # Sending

    def _send(self, *, may_sync: bool = False) -> bool:
        """Send the core's messages, and then start a sync if one is due. The caller holds ``_sending``, not ``lock``.

        With `may_sync`, a short sync is left to the caller: the result is then True.
        """
        with self.lock:
            now = time.monotonic()
            sync_due = self._claim_sync(now)
            messages = self.raft.messages(now, announce=now >= self.feed.next_entry_due)
        encoded: Framed | None = None
        frame: list[Part] = []
        for address, message in messages:
            if type(message) is not Append or message != encoded:  # followers that keep up get the same bytes
                encoded, frame = message, encode_frame(message)
            self._queue(address, message, frame)
        while self._filled:
            self._flush(self._filled.pop())
        if not sync_due:
            return False
        if may_sync and self._syncer.last_seconds < SHORT_SYNC_SECONDS and self._log.unsynced_bytes <= _INLINE_BYTES:
            return True
        self._syncer.request()
        return False

    def _queue(self, address: str, message: Framed, frame: list[Part] | None = None) -> None:
        """Send or queue a message. The caller holds ``_sending``."""
        link = self.links.get(address)
        if link is None:
            return
        lane = link.lane_for(message)
        rest = lane.send_now(frame or encode_frame(message))
        if not rest:
            return
        try:
            lane.queue(rest)
        except LinkError as error:
            self._broken.append((link, error))
        else:
            if not lane.blocked:
                self._filled.add(lane)

    def _flush(self, lane: Lane) -> None:
        """Send a lane's queued data. The caller holds ``_sending``."""
        try:
            lane.flush()
        except CorruptLogError as corruption:
            self._broken.append((self._lanes[lane.fd][0], corruption))
            self._journal.on_corruption(corruption.segment or 0)
            return
        except OSError as error:
            self._broken.append((self._lanes[lane.fd][0], error))
            return
        if lane.blocked != lane.polling_writable:
            lane.polling_writable = lane.blocked
            self._poll.modify(lane.fd, select.EPOLLIN | select.EPOLLOUT if lane.blocked else select.EPOLLIN)

    # Syncing and committing

    def _claim_sync(self, now: float) -> bool:
        """Register a sync with the core if one is due. Return whether it was due. The caller holds ``lock``."""
        if not self.raft.needs_sync:
            return False
        self.raft.sync_started()
        self._sync_start = now
        return True

    def _finish_sync(self) -> None:
        """Tell the core that the sync in the loop's own thread is done."""
        with self.lock:
            self._sync_start = None
            self.raft.sync_finished(time.monotonic())
        self.feed.acknowledge()

    def _on_synced(self) -> bool:
        """Finish a sync, in the sync thread. Return whether to start the next one at once.

        A leader leaves that to the loop: a later sync covers more proposals, and fewer syncs cost less.
        """
        with self.lock:
            raft, now = self.raft, time.monotonic()
            committed = raft.commit_index
            self._sync_start = None
            raft.sync_finished(now)
            is_leader = raft.is_leader
            again = not is_leader and self._claim_sync(now)
            changed = raft.commit_index != committed or raft.readable_index > self._committed or raft.needs_sync
        if not is_leader:
            self.push()  # the acknowledgement that was waiting for the sync
        if changed:
            self.wake()
        return again

    def _commit(self) -> None:
        """Publish committed entries to readers, in slices, so that a long backlog does not delay heartbeats.

        No lock is needed, because this touches nothing that proposals do.
        """
        target = self.raft.readable_index
        if target <= self._committed <= self._log.commit_index:
            return
        begin = max(self._committed, self._log.commit_index)  # installing a snapshot also advances the commit index
        self._committed = min(target, begin + _COMMIT_SLICE)
        self._journal.commit(self._committed, defer_mark=True)
        applied = min(self._committed, self._log.commit_index)  # lower if the disk is too full to apply the rest
        if applied > self._notified_index:
            self._notified_index = applied
            self._observer.committed(applied)

    # Timers

    def _send_keepalives(self, now: float) -> None:
        self._next_ping = now + self._ping_interval
        timeout = max(_PEER_TIMEOUT, 3 * self.raft.settings.election_timeout)
        with self.lock:
            progress = self.raft.durable_progress()
        for link in list(self.links.values()):
            if now - link.last_received > timeout:
                self._drop(link, LinkError(f"the peer has not responded for {now - link.last_received:.1f} s"))
            else:
                with self._sending:
                    self._queue(link.address, Ping(int(now * 1e6), progress if link.peer.newest > 1 else None))
        check = now >= self._next_check
        if check:
            self._next_check = now + _CHECK_SECONDS
            self._transport.maintain()
            with self.lock:
                retired = self.raft.take_retired_peers()
            for address in retired:
                self._drop(self.links[address], LinkError("the peer is no longer a voter; reconnecting to notify it"))
        with self.lock:
            self._scale_timeout()
            if check:
                self._check_disk(now)
                self._record_names(now)

    def _scale_timeout(self) -> None:
        """Scale the election timeout with the round trip to a majority and to the leader.

        The heartbeat interval stays the same, because heartbeats renew the read lease, which does not grow.
        """
        raft = self.raft
        trips = {a: link.round_trip for a, link in self.links.items() if link.round_trip is not None}
        trips[raft.address] = 0.0
        voters = [trips[v] for v in raft.configuration.voters if v in trips]
        base = self.options.election_timeout
        scaled = election_timeout(base, voters, raft.configuration.quorum, trips.get(raft.leader or "", 0.0))
        raft.settings.election_timeout, raft.settings.heartbeats = scaled, round(_HEARTBEATS * scaled / base)

    def _check_disk(self, now: float) -> None:
        """Suspend this node while its disk is full or hangs, or its data is corrupt or belongs to another cluster."""
        raft = self.raft
        reason = cluster_mismatch(raft.data_dir.identity.cluster, self.options.own_cluster) or self._suspend_reason
        if reason is None:
            reason = self._journal.unwritable_reason or self._journal.corrupt_tail_reason
        started = self._sync_start
        if reason is None and started is not None and len(raft.configuration.voters) > 1:
            limit = max(self.options.slow_sync, raft.settings.election_timeout)
            if now - started > limit:
                reason = f"an fsync has been running for more than {limit:g} s"
        if (reason is None) != (raft.suspended is None):
            logger.warning("this node %s", f"cannot be leader: {reason}" if reason else "can be leader again")
        if reason != raft.suspended:
            raft.suspend(reason, now)

    def _record_names(self, now: float) -> None:
        """On the leader, write the name and priority from each member's greeting into the configuration.

        A witness stays one unless its own settings give it a priority. A cluster that has only ever had one member
        records nothing, so that the member can still change its address.
        """
        raft = self.raft
        leadership = raft.leadership
        members = raft.configuration.members
        if leadership is None or not leadership.ready or raft.configuration_index > raft.commit_index:
            return
        if len(members) == 1 and not raft.configuration_index:
            return
        wanted = raft.configuration
        for member in members:
            name, priority = member.name, member.priority
            if member.address == raft.address:
                name, reported = self.name, self.options.priority
            elif member.address in self.greetings:
                name, reported = self.greetings[member.address].name, self.greetings[member.address].priority
            else:
                continue
            if reported or priority > 0:
                priority = reported
            wanted = wanted.with_member(replace(member, name=name, priority=priority))
        if wanted != raft.configuration:
            try:
                raft.propose_configuration(wanted, now)
            except ChangeRefusedError as error:
                logger.debug("cannot record member names and priorities yet: %s", error)

    def _update_peers(self) -> None:
        raft = self.raft
        if self._dialed_members is not raft.configuration and self._dialed_members != raft.configuration:
            self._dialed_members = raft.configuration
            self._transport.connect_to(member.address for member in raft.configuration.members)


def election_timeout(base: float, round_trips: Iterable[float], quorum: int, to_leader: float) -> float:
    """Return the election timeout in seconds, between `base` and `MAX_SCALING` times that.

    It covers `ROUND_TRIPS` round trips to a majority or to the leader, whichever is longer. `round_trips` has those of
    the voters that are known, with 0 for this node.
    """
    nearest = sorted(round_trips)[:quorum]
    needed = max([to_leader, *nearest[-1:]])
    return min(max(base, ROUND_TRIPS * needed), base * MAX_SCALING)
