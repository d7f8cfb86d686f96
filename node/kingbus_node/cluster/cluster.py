"""The interface between Raft and the rest of the node.

`raft.core` and `driver` make the decisions, and `loop` runs them. The leader proposes through its `leader_term`, and
`members` reports on the members. Only the loop touches the core; other threads read the `status` that it publishes.
A single-node cluster runs the same code, and is its own quorum.
"""

import logging
import random
import secrets
import socket
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from dataclasses import replace
from functools import partial

from kingbus_node import __version__
from kingbus_node.api.cluster import CopyProgress
from kingbus_node.cluster.bootstrap import (
    STANDALONE,
    Bootstrapper,
    migrate_cluster_id,
    run_standalone,
    update_sole_address,
)
from kingbus_node.cluster.driver import Feed
from kingbus_node.cluster.inbox import Inbox
from kingbus_node.cluster.journal import Journal
from kingbus_node.cluster.leader_term import CommitListener, LeaderTerm, LeaderTermTracker, TermListener
from kingbus_node.cluster.log_transfer import STREAM, SegmentServer
from kingbus_node.cluster.loop import Loop
from kingbus_node.cluster.members import MemberStatus, MemberTable
from kingbus_node.cluster.membership import Membership
from kingbus_node.cluster.options import ClusterOptions
from kingbus_node.cluster.repair import Repairer
from kingbus_node.cluster.transport.hello import Hello, Purpose
from kingbus_node.cluster.transport.transport import StreamHandler, Transport
from kingbus_node.cluster.watchdog import BLOCKED
from kingbus_node.raft.core import Raft
from kingbus_node.raft.errors import NotLeaderError, ProtocolError
from kingbus_node.raft.expected_cluster import cluster_mismatch
from kingbus_node.raft.settings import Settings
from kingbus_node.store.log import Log
from kingbus_node.util.addresses import Address, listen
from kingbus_node.util.last_release import UPGRADE_ADVICE, is_too_old, version_in
from kingbus_node.util.problems import Message, Text
from kingbus_node.util.suggestions import suggest

logger = logging.getLogger(__name__)

CLOSE_SECONDS = 5.0
"""Seconds that `Cluster.close` waits for outstanding proposals to commit."""


class Cluster:
    """This node's interface to its Raft cluster, and the log's only writer.

    Thread-safe. A term or commit listener may use only the methods and properties that say so.
    """

    def __init__(
        self,
        log: Log,
        name: str,
        options: ClusterOptions,
        *,
        on_sync: Callable[[float], None] = lambda _: None,
        on_commit: Callable[[float], None] = lambda _: None,
        on_corruption: Callable[[], None] = lambda: None,
        listener: socket.socket | None = None,
    ) -> None:
        """Start listening, connect to the peers and run Raft. Raises OSError, PeerTlsError or StoreError.

        The callbacks are for metrics, and run in background threads: for the seconds of each sync, for those from
        proposal to commit, and once for each corrupt segment. `listener` replaces ``options.listen``.
        """
        tls = None
        if options.tls is not None:
            from kingbus_node.cluster.transport.tls import PeerTls  # slow to import

            tls = PeerTls(options.tls)
        journal = Journal(log, min_free_bytes=options.min_free_bytes)
        migrate_cluster_id(log, journal)
        listening = listener or (_listen(options.listen) if options.listen is not None else None)
        self.listens_at = STANDALONE if listening is None else Address(*listening.getsockname()[:2])
        """The bound address, with the actual port."""
        self.name = name
        self.address = options.address or str(self.listens_at)
        self._options = options
        self.bootstrap_advice: Callable[[], Text] = lambda: ""
        """Returns advice for a new node's status to show instead of suggesting `kingbus init`; empty for none."""
        update_sole_address(journal, self.address, name, listens=listening is not None)
        settings = Settings(options.election_timeout)
        settings.append_bytes, settings.window_bytes = options.append_bytes, options.window_bytes
        rng = random.Random(secrets.randbits(64))
        raft = Raft(self.address, journal, settings, rng, time.monotonic())
        raft.suspended = cluster_mismatch(raft.data_dir.identity.cluster, options.own_cluster)
        if raft.suspended is not None:
            logger.warning("this node cannot be leader: %s", raft.suspended)
        if listening is None:
            run_standalone(raft, name)
        self._journal = journal
        self._settings = settings

        self._inbox = inbox = Inbox()
        self._terms = terms = LeaderTermTracker(raft, inbox, log.commit_index, options.max_in_flight, self._not_leader)
        self._transport = Transport(
            listening,
            self.address,
            partial(self._greeting, raft),  # a peer may connect before there is a loop
            lambda link: inbox.post(lambda: self._loop.peers.add(link)),
            tls=tls,
            timeout=max(5.0, 3 * options.election_timeout),
            is_member=self._is_peer,
            check_peer=_check_peer,
        )
        self._loop: Loop = Loop(
            raft, log, journal, terms, inbox, self._transport, name, options, on_sync=on_sync, on_commit=on_commit
        )
        self._table = MemberTable(self._loop, terms)
        listens = listening is not None
        self.membership = Membership(self._loop, self._terms, self._table, self._transport, listens=listens)
        self.bootstrapper = Bootstrapper(self._loop, journal, self._terms, self.membership, self.listens_at)
        self.repairer = Repairer(log, journal, self._loop, self._table, self.open_stream, on_corruption)
        journal.on_corruption = self.repairer.report
        log.on_corruption = self.repairer.on_read_error
        self._segments = SegmentServer(log, options.copy_rate, self.repairer.report)
        self._transport.serve_streams(STREAM, self._segments.serve)
        self._loop.on_corrupt_entries = self.repairer.notify_peer
        self._loop.start()
        self.repairer.start()
        if self.is_new:
            logger.info("%s", self._table.waiting_for())

    # Identity and admission

    @property
    def cluster_id(self) -> str:
        """The cluster id of this node's data directory; empty if it is new."""
        return self._terms.status.identity.cluster

    @property
    def incarnation(self) -> int:
        return self._terms.status.identity.incarnation

    @property
    def is_voter(self) -> bool:
        """Whether this node is a voter and its incarnation is admitted."""
        status = self._terms.status
        return status.identity.admitted and status.configuration.is_voter(self.address)

    @property
    def expected_voters(self) -> int:
        """The number of voters to wait for before reading from the source; 0 once it was reached."""
        return self._terms.status.configuration.expected_voters

    @property
    def is_changing_members(self) -> bool:
        """Whether the log holds an uncommitted membership change, which may still be discarded."""
        return self._terms.status.is_changing_members

    @property
    def waiting_for(self) -> Text | None:
        """A status message with advice while this node waits for a quorum or for more voters; else None."""
        if not self._loop.watchdog.await_round():
            return BLOCKED
        if not self.has_quorum_contact:
            return self._advice_if_new() or self._table.waiting_for()
        configuration = self._terms.status.configuration
        if not configuration.expected_voters:
            return None
        text = f"the cluster has {len(configuration.voters)} of {configuration.expected_voters} expected voters"
        if self._options.own_cluster is not None:
            return text
        advice = Message(
            "run ", suggest("members add", "ADDRESS"), ", or ", suggest("init --voters 1"), " to start with fewer"
        )
        return Message(text, ": ", advice)

    @property
    def is_new(self) -> bool:
        """Whether this node's data directory is empty and belongs to no cluster."""
        return self._terms.status.is_new

    def _advice_if_new(self) -> Text:
        claimed = any(greeting.cluster for greeting in self._table.greetings())
        return self.bootstrap_advice() if self.is_new and not claimed and self._options.own_cluster is None else ""

    # Leader terms

    def leader_term(self) -> LeaderTerm:
        """Return the current leader term. Raises NotLeaderError, ConsensusClosedError or ConsensusFailedError."""
        return self._terms.leader_term()

    def add_term_listener(self, listener: TermListener) -> None:
        """Call `listener` now and on every change: with a leader term when it is ready, and with None when it ends.

        A term is ready once all earlier commits are applied here and the expected voters have joined. Nothing more is
        committed until the listener learns of its end. Listeners run in Raft's thread, and must not block or raise.
        """
        self._terms.add_term_listener(listener)

    def add_commit_listener(self, listener: CommitListener) -> None:
        """Call ``listener(commit_index)`` after each advance, once readers can see the entries."""
        self._terms.add_commit_listener(listener)

    @contextmanager
    def attach_feed(self, leader_term: LeaderTerm, feed: Feed) -> Iterator[None]:
        """Have the Raft loop drive `feed` for the length of the block, or until it calls `Feed.dropped`."""
        self._inbox.post(lambda: self._loop.attach(feed, leader_term))
        try:
            yield
        finally:
            self._inbox.call(lambda: self._loop.detach(feed))

    def _not_leader(self) -> NotLeaderError:
        leader = self.leader
        return NotLeaderError(None if leader == self.name else leader)

    def wait_readable(self, index: int, deadline: float) -> bool:
        """Wait until the committed entry `index` is readable here; False at `deadline`. Raises if Raft has stopped."""
        return self._terms.wait(lambda: self._terms.is_readable(index), deadline)

    @property
    def commit_index(self) -> int:
        """The last committed entry that readers can see."""
        return self._terms.commit_index

    @property
    def known_commit_index(self) -> int:
        """The last entry that may be committed; never below ``commit_index``. See ``Raft.known_commit_index``."""
        return self._loop.call(lambda raft: raft.known_commit_index)

    @property
    def last_index(self) -> int:
        return self._journal.last_index

    # Node status

    @property
    def failure(self) -> Exception | None:
        """The error that stopped Raft on this node, or None."""
        return self._terms.failure

    @property
    def is_blocked(self) -> bool:
        """Whether Raft's thread is stuck. Whatever needs that thread or the disk may then wait forever."""
        return self._loop.watchdog.is_blocked()

    @property
    def is_leader(self) -> bool:
        return self._terms.current is not None

    @property
    def term(self) -> int:
        return self._terms.status.term

    @property
    def leader(self) -> str | None:
        """The name of the leader, None while there is none."""
        return self._table.leader

    @property
    def leader_changes(self) -> int:
        """The number of leader terms that this node has seen since it started, including its own."""
        return self._terms.leader_changes

    @property
    def has_quorum_contact(self) -> bool:
        """Whether this node had quorum contact within the last election timeout, as leader or through its leader."""
        return time.monotonic() - self._terms.contact <= self._terms.status.election_timeout

    @property
    def contact(self) -> float:
        """A lower bound on the `time.monotonic` of the last ``Raft.quorum_contact``. Listeners may read it."""
        return self._terms.contact

    @property
    def suspended(self) -> str | None:
        """Why this node avoids being leader (a full or hanging disk, shutdown), or None.

        If all nodes are low on space, one still leads, but accepts nothing from the source.
        """
        return self._terms.status.suspended or self._journal.low_space_reason

    @property
    def ineligible_reason(self) -> str | None:
        """Why this node may neither lead nor serve with its data directory, or None: see ``raft.expected_cluster``."""
        return cluster_mismatch(self.cluster_id, self._options.own_cluster)

    def suspend(self, reason: str | None) -> None:
        """Transfer the leadership and stop campaigning, until called with None. A bad disk does this by itself."""
        self._inbox.post(lambda: self._loop.suspend(reason))

    def ignore_priorities(self, addresses: frozenset[str]) -> None:
        """Transfer the leadership to none of these members for the sake of its priority."""
        if addresses != self._settings.not_preferred:
            self._inbox.post(lambda: setattr(self._settings, "not_preferred", addresses))

    # The members. `membership` has the commands

    def members(self) -> list[MemberStatus]:
        """Return the members, including learners, sorted by address."""
        return self._table.members()

    def info_of(self, name: str) -> Mapping[str, str]:
        """Return the `ClusterOptions.info` from the last greeting of this member (name or address); empty if none."""
        return self._table.info_of(name)

    @property
    def copying(self) -> CopyProgress | None:
        """The progress of copying the log from another node, or None if no copy is running."""
        progress = self._loop.copier.progress
        return None if progress is None else replace(progress, peer=self._table.name_of(progress.peer))

    @property
    def lacks_space(self) -> bool:
        """Whether the disk is full or nearly full, counting the remainder of a running copy."""
        progress = self._loop.copier.progress
        return self._journal.lacks_space(0 if progress is None else progress.total_bytes - progress.done_bytes)

    # Streams outside Raft: see `Transport`

    def serve_streams(self, kind: str, handler: StreamHandler) -> None:
        self._transport.serve_streams(kind, handler)

    def open_stream(
        self, address: str, kind: str, deadline: float, info: Mapping[str, str] | None = None
    ) -> AbstractContextManager[socket.socket]:
        return self._transport.open_stream(address, kind, deadline, info)

    def _is_peer(self, address: str) -> bool:
        """Return whether a node may copy the log and send commands. A removed node still has a valid certificate.

        The leader always may, because a lagging node may not know yet that its leader is a member.
        """
        status = self._terms.status
        return address == status.leader or status.configuration.get(address) is not None

    def _greeting(self, raft: Raft, purpose: Purpose, link: int, receiver: str) -> Hello:
        greeting = self._inbox.call(lambda: raft.greeting(receiver))
        return Hello(
            purpose=purpose,
            link=link,
            incarnation=greeting.incarnation,
            sender=self.address,
            receiver=receiver,
            name=self.name,
            priority=self._options.priority,
            cluster=greeting.cluster,
            info={**self._options.info, "version": __version__},
            history=greeting.history,
        )

    # Shutdown

    def close(self) -> None:
        """Wait briefly for outstanding proposals to commit, and stop. The caller still owns the open log."""
        if not self._terms.close(CLOSE_SECONDS):
            return
        self._segments.close()
        self._transport.close()
        self.repairer.close()
        self._loop.close()
        self._terms.shut_down()


def _check_peer(peer: Hello) -> None:
    """Refuse a node whose release is too old. The greeting of a stream has only the stream's parameters."""
    if peer.purpose is not Purpose.STREAM and is_too_old(version := version_in(peer.info)):
        raise ProtocolError(
            f"{peer.name} runs Kingbus {version}, which cannot share a cluster with {__version__}. {UPGRADE_ADVICE}"
        )


def _listen(address: Address) -> socket.socket:
    try:
        return listen(address.host, address.port, 64)
    except OSError as error:
        raise OSError(error.errno, f"cannot listen on raft.listen {address}: {error.strerror}") from error
