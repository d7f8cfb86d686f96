"""The thread that owns the Raft core and the end of the log. It runs the `driver` on real sockets, clocks and disks.

A round waits for input, takes it (requests from other threads, short messages, entries, timers), and lets the driver
act. Waking another thread costs more than the work for a small entry, so the loop does a short sync itself, with
`stand_in` to take its place if the disk hangs. Long syncs run in `syncer`, and handshakes in `transport`. The loop also
syncs the term and vote, the end of a segment, and the catalogue of source files, all of which are rare.

The durability mark, the check of free space and the metrics are not on a commit's path: they follow once for many.
"""

import logging
import math
import select
import threading
import time
from collections.abc import Callable
from functools import partial
from typing import Final

from kingbus_node.cluster import upkeep
from kingbus_node.cluster.driver import Driver, Feed
from kingbus_node.cluster.inbox import Inbox
from kingbus_node.cluster.journal import Draft, Journal
from kingbus_node.cluster.leader_term import LeaderTerm, LeaderTermTracker
from kingbus_node.cluster.log_transfer import Copier
from kingbus_node.cluster.options import ClusterOptions
from kingbus_node.cluster.peers import Peers
from kingbus_node.cluster.stand_in import SHORT_SYNC_SECONDS, StandIn
from kingbus_node.cluster.syncer import Syncer
from kingbus_node.cluster.transport.frames import Ping, Pong
from kingbus_node.cluster.transport.links import Lane, Link
from kingbus_node.cluster.transport.transport import Transport
from kingbus_node.cluster.watchdog import Watchdog
from kingbus_node.raft.core import Raft
from kingbus_node.raft.errors import CorruptEntryError, OutdatedLogError, ProtocolError
from kingbus_node.raft.expected_cluster import cluster_mismatch
from kingbus_node.raft.messages import FROM_LEADER, Message
from kingbus_node.raft.pace import PaceMeter
from kingbus_node.store.errors import LogFailedError, LogFullError, StoreError
from kingbus_node.store.log import Log

logger = logging.getLogger(__name__)

_INLINE_BYTES: Final = 128 << 10
"""More unsynced bytes go to the sync thread, so that the loop receives the next ones meanwhile."""
_BOOKKEEPING_SECONDS: Final = 0.02
"""How long after a sync the mark, the free space, the quorum contact and the metrics are brought up to date."""
_OVERDUE_SECONDS: Final = 2.0
_KEEPALIVES: Final = (Ping, Pong)


class Loop:
    """The owner of the Raft core. Start and close it once. Implements `driver.Host`.

    Other threads read the last `status.RaftStatus`, and reach the core only through `call`.

    :param on_sync: receives each sync's seconds, for metrics
    :param on_commit: receives each entry's seconds from proposal to commit, for metrics
    """

    def __init__(
        self,
        raft: Raft,
        log: Log,
        journal: Journal,
        terms: LeaderTermTracker,
        inbox: Inbox,
        transport: Transport,
        name: str,
        options: ClusterOptions,
        *,
        on_sync: Callable[[float], None],
        on_commit: Callable[[float], None],
    ) -> None:
        self._raft = raft
        self.address = raft.address
        self.inbox = inbox
        self.name = name
        self.options = options
        self.peers = Peers(self._raft, transport, journal.report_corruption)
        self.send = self.peers.send
        self.publish = journal.commit
        self.watchdog = Watchdog(inbox, self._is_overdue)
        on_copied = partial(inbox.post, self._end_copy)
        self.copier = Copier(log, journal, transport.open_stream, on_copied, min_entries=options.copy_behind)
        self.on_corrupt_entries: Callable[[str, int], None]
        """Notifies a peer that its entries from an index on arrived corrupt, which only this node has seen."""
        self._log = log
        self._journal = journal
        self._terms = terms
        self._on_sync = on_sync
        self._on_commit = on_commit
        self._driver = Driver(self._raft, terms, self, Draft)
        self._suspend_reason: str | None = None
        self._running = True
        self._feed_fd = self._polled_feed = -1
        self._sync_start: float | None = None
        self._ping_interval = min(1.0, options.election_timeout / upkeep.HEARTBEATS)
        self._last_poll = self._next_ping = time.monotonic()
        self._next_bookkeeping = 0.0  # 0: nothing is waiting for it
        self._meter = PaceMeter(raft, time.monotonic(), time.process_time())
        self._syncer = Syncer(log, partial(inbox.post, self._end_sync), inbox.fail)
        self._stand_in = StandIn(self._stand_in_round, inbox, self._ping_interval / 2)
        self._thread = threading.Thread(target=self._run, name="raft", daemon=True)

    def start(self) -> None:
        self.inbox.owners |= {self._thread, self._stand_in.thread}
        self.peers.poll.register(self.inbox.fd, select.POLLIN)
        self._stand_in.start()
        self._thread.start()

    def close(self) -> None:
        self._running = False
        self.inbox.wake()
        self._thread.join()
        self.copier.close()
        self._syncer.close()

    def call[T](self, request: Callable[[Raft], T]) -> T:
        """Have the loop call `request` with the core, as `Inbox.call` does. The result must not refer to the core.

        On return, the status shows the request's changes.
        """

        def run() -> T:
            result = request(self._raft)
            self._terms.refresh()
            return result

        return self.inbox.call(run)

    def _is_overdue(self) -> bool:
        """Return whether this round has lasted so long that the other voters go on without this node. Thread-safe."""
        status = self._terms.status
        sync_start = self._sync_start
        now = time.monotonic()
        limit = max(_OVERDUE_SECONDS, status.election_timeout)
        if status.transfer_target is not None and sync_start is not None and now - sync_start > _OVERDUE_SECONDS / 2:
            limit = _OVERDUE_SECONDS / 4  # it hands over with a hung disk, and cannot store its successor's term
        return self._running and len(status.configuration.voters) > 1 and now - self._last_poll > limit

    # Requests: see `Inbox`

    def attach(self, feed: Feed, leader_term: LeaderTerm) -> None:
        if self._running:
            self._driver.attach(feed, leader_term)
            self._feed_fd = feed.fileno()
        else:
            feed.dropped()

    def detach(self, feed: Feed) -> None:
        self._driver.detach(feed)

    def suspend(self, reason: str | None) -> None:
        """See ``Cluster.suspend``."""
        self._suspend_reason = reason
        self._next_ping = 0.0

    def _end_sync(self) -> None:
        self._sync_start = None
        if self._running and self.inbox.failure is None:
            self._reconnect_if_changed()
            self._driver.synced(time.monotonic())

    def _end_copy(self) -> None:
        """Install the copied log. If the copy failed, pass the snapshot that was held back to the core."""
        staged, held = self.copier.result()
        if not self._running:
            return
        if staged is not None and self._raft.leadership is None:
            try:
                members = self._journal.install(staged)
            except LogFailedError:
                raise
            except StoreError as error:
                logger.warning("cannot install the copied log: %s", error)
            else:
                self._raft.log_installed(*members, time.monotonic())
                return
        if held is not None and (link := self.peers.links.get(held[0])) is not None:
            self._step(link, held[1])

    # The thread

    def _run(self) -> None:
        try:
            while self._running:
                self._round(may_block=True)
        except Exception as error:
            if not isinstance(error, OutdatedLogError):  # expected: the node reports it, and copies the leader's log
                logger.exception("Raft stopped: %s", error)
            self._terms.shut_down(error)
        finally:
            self._running = False
            self._stand_in.stop()
            self._driver.detach(self._driver.feed)
            self.peers.close()
            self.inbox.close()

    def _stand_in_round(self) -> bool:
        if self._running:
            self._round(may_block=False)
        return self._running

    def _round(self, *, may_block: bool) -> None:
        """Take one round's input and act on it. With `may_block`, a short sync is done in this thread."""
        if self.inbox.failure is not None:
            raise self.inbox.failure
        self._take_input()
        now = time.monotonic()
        if self._driver.act(now):
            self._sync_start = now
            self._next_bookkeeping = self._next_bookkeeping or now + _BOOKKEEPING_SECONDS
            syncer = self._syncer
            if not may_block or syncer.last_seconds >= SHORT_SYNC_SECONDS or self._log.unsynced_bytes > _INLINE_BYTES:
                self._meter.record_size(self._log.unsynced_bytes)
                syncer.request()
            elif self._stand_in.cover(syncer.sync_inline):
                self._end_sync()
        if now >= self._next_bookkeeping and self.inbox.failure is None:
            self._do_bookkeeping()

    def _take_input(self) -> None:
        """Wait for sockets or the next deadline, and pass what has happened to the driver."""
        driver = self._driver
        peers = self.peers
        poll = self.peers.poll
        wanted = -1 if driver.feed is None or driver.feed_readable else self._feed_fd
        if wanted != self._polled_feed:  # a socket that is not read would end every poll at once
            if self._polled_feed >= 0:
                poll.unregister(self._polled_feed)
            if wanted >= 0:
                poll.register(wanted, select.POLLIN)
            self._polled_feed = wanted
        deadline = min(driver.deadline, self._next_ping, self._meter.deadline, self._next_bookkeeping or math.inf)
        ready = poll.poll(0 if peers.unread else max(0.0, deadline - time.monotonic()) * 1000)
        now = time.monotonic()
        if now - self._last_poll > self._ping_interval * 4:
            peers.discount(now - self._last_poll)
        self._last_poll = now
        if peers.unread:
            ready += [(fd, select.POLLIN) for fd in peers.unread]
            peers.unread.clear()
        lanes: list[tuple[Link, Lane, int]] = []
        has_requests = False
        for fd, events in ready:
            if (known := peers.lanes.get(fd)) is not None:
                lanes.insert(0 if known[1] is known[0].control else len(lanes), (*known, events))  # short ones first
            elif fd == wanted:
                driver.feed_readable = True
            else:
                has_requests = True
        if has_requests:
            self._journal.check_space()
            self.inbox.run()
            self._reconnect_if_changed()
        for link, lane, events in lanes:
            if events & select.POLLOUT and not link.closed:
                peers.flush(link, lane)
            if events & ~select.POLLOUT and not link.closed:
                link.last_received = now
                self._receive(link, lane)
        if now >= driver.deadline:
            try:
                self._raft.tick(time.monotonic())
            except LogFullError as error:
                logger.debug("cannot start an election: %s", error)
        if now >= self._next_ping:
            self._next_ping = now + self._ping_interval
            self._keep_up(now)
        if now >= self._meter.deadline:
            self._meter.tick(now, time.process_time(), self._sync_start)

    def _receive(self, link: Link, lane: Lane) -> None:
        for message in self.peers.receive(link, lane):
            identity = self._raft.data_dir.identity
            may_copy = identity.cluster and not identity.outdated
            if isinstance(message, _KEEPALIVES):
                self.peers.on_keepalive(link, message)
            elif not (may_copy and isinstance(message, FROM_LEADER) and self.copier.intercept(link.address, message)):
                self._step(link, message)
            if link.closed:
                return

    def _step(self, link: Link, message: Message) -> None:
        try:
            self._driver.receive(link.address, message, time.monotonic())
        except (ProtocolError, LogFullError) as error:  # LogFullError: no vote was saved, so none was sent
            self.peers.drop(link, error)
            if isinstance(error, CorruptEntryError):
                self.on_corrupt_entries(link.address, error.entry)
        if self._raft.data_dir.identity is not self.peers.greeted_as:
            self._reconnect_if_changed()

    def _reconnect_if_changed(self) -> None:
        if self._raft.data_dir.identity is not self.peers.greeted_as:
            self.peers.reconnect_if_changed()
            self._next_ping = 0.0  # a new cluster id may make this node ineligible to lead

    # Off the path of a commit

    def _do_bookkeeping(self) -> None:
        self._next_bookkeeping = 0.0
        self._terms.contact = self._raft.quorum_contact
        self.peers.dial_members()
        self._log.flush_mark()
        self._journal.check_space()
        syncs = self._syncer.seconds
        commits = self._terms.commit_seconds
        while syncs:
            self._on_sync(seconds := syncs.popleft())
            self._meter.record_sync(seconds)
        while commits:
            self._on_commit(commits.popleft())

    def _keep_up(self, now: float) -> None:
        self.peers.ping(now)
        upkeep.scale_timeout(self._raft, self.peers.links, self.options.election_timeout)
        upkeep.suspend(self._raft, self._reason_not_to_lead(now), now, requested=self._suspend_reason is not None)
        upkeep.record_names(self._raft, self.peers.greetings, (self.name, self.options.priority), now)

    def _reason_not_to_lead(self, now: float) -> str | None:
        """Return a reason if the disk is full or hangs, or its data is corrupt or belongs to another cluster."""
        raft = self._raft
        journal = self._journal
        reason = cluster_mismatch(raft.data_dir.identity.cluster, self.options.own_cluster) or self._suspend_reason
        reason = reason or journal.unwritable_reason or journal.corrupt_tail_reason
        if reason is None and self._sync_start is not None and len(raft.configuration.voters) > 1:
            limit = max(self.options.slow_sync, raft.settings.election_timeout)
            if now - self._sync_start > limit:
                return f"an fsync has been running for more than {limit:g} s"
        return reason
