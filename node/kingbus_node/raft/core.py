"""The Raft state machine. It has no clocks, threads, sockets or disks of its own.

The rules, with their sections in Ongaro's dissertation and the code that enforces them:

1. A node votes once per term, and only for a log that is at least as up-to-date as its own (3.4, 3.6.1): ``_on_vote``,
   ``_is_up_to_date``.
2. The term and vote are persisted before any message reveals them (3.8): ``_enter_term``.
3. A follower deletes only entries that conflict with the leader's, and never committed ones (3.5): ``_accept``,
   ``_from_first_conflict``.
4. A follower acknowledges only entries that match the leader's log *and* are durable (3.8, 10.2.1):
  ``_index_to_acknowledge``.
5. A leader commits only entries of its own term by counting replicas, and counts itself only once its own copy is
   durable (3.6.2): ``Leadership``.
6. A node runs a Pre-Vote before it increments its term (9.6), and ignores vote requests while it hears from a leader
   (4.2.3): ``_start_pre_vote``, ``_has_leader``.
7. A leader without quorum contact steps down (6.2; CheckQuorum in etcd): ``Leadership.tick``.
8. A configuration takes effect as soon as it is in the log (4.1): ``_apply_configurations``.
9. A response counts only in the term in which it was sent (3.3): ``step``.
10. A node takes part only if its persistent state is intact, and only with the incarnation that the configuration
    records for it (3.8): ``incarnation``, ``_has_right_incarnation``.

The driver (``cluster.driver`` and its host) supplies every input: ``step`` for a message, ``tick`` at ``deadline``,
``connected`` and ``disconnected``, ``propose``, ``propose_configuration``, and ``sync_started`` and ``sync_finished``
around a sync. After each input it sends what ``messages`` returns and reads ``commit_index``. Times are monotonic
seconds.

The driver must guarantee that:

- A connection loses no message without a call to ``disconnected``. It may delay messages for any time, and short
  messages may overtake those with entries.
- Nodes of different clusters never exchange messages.
- When ``disk.label`` changes, all connections are closed and their pending messages dropped, so that every peer gets a
  new ``greeting``.

"Simulation" in a docstring names the mutation in ``tests/simulation`` that disables the rule, and the seed or case that
then fails. ``docs/decisions/0010-own-raft-core.md`` lists them all, and explains why no library is used.
"""

import enum
import logging
import random
from collections.abc import Callable, Sequence
from dataclasses import replace

from kingbus_node.raft.configuration import Configuration, Member
from kingbus_node.raft.errors import (
    ChangeRefusedError,
    ConsensusError,
    DivergedError,
    NotLeaderError,
    OutdatedLogError,
    ProtocolError,
)
from kingbus_node.raft.incarnation import (
    EMPTY_GREETING,
    MAX_INCARNATIONS,
    DataDirectory,
    DurableProgress,
    Greeting,
    PeerHistory,
)
from kingbus_node.raft.leadership import Leadership
from kingbus_node.raft.messages import (
    FROM_LEADER,
    Append,
    AppendReply,
    Entry,
    Install,
    Kind,
    Message,
    PreVote,
    PreVoteReply,
    TimeoutNow,
    Vote,
    VoteReply,
)
from kingbus_node.raft.pace import Pace
from kingbus_node.raft.settings import Settings
from kingbus_node.raft.storage import Identity, Proposal, Snapshot, Storage
from kingbus_node.store.durable import HardState
from kingbus_node.store.errors import LogFullError
from kingbus_node.util import problems
from kingbus_node.util.standalone import node_label
from kingbus_node.util.suggestions import suggest

logger = logging.getLogger(__name__)


STARTUP_DELAY = 4.0
"""Seconds that a starting node waits for the other voters before it votes, and that a sole voter waits before it
campaigns. A peer that knows this data directory to be an old copy connects within that time.
"""


class Role(enum.Enum):
    """A node's state in its current term."""

    FOLLOWER = "follower"
    PRE_CANDIDATE = "pre-candidate"
    CANDIDATE = "candidate"
    LEADER = "leader"


class Raft:
    """The Raft state of the node at `address`. `rng` draws the election timeouts and new incarnations."""

    leadership_class: type[Leadership] = Leadership
    data_dir_class: type[DataDirectory] = DataDirectory

    configuration: Configuration
    """The configuration in effect: the last one in the log, committed or not."""
    configuration_index: int
    """The index of the entry that holds `configuration`; 0 for the bootstrap configuration."""

    def __init__(self, address: str, storage: Storage, settings: Settings, rng: random.Random, now: float) -> None:
        self.address = address
        self.storage = storage
        self.settings = settings
        self.now = now
        self.role = Role.FOLLOWER
        self.leader: str | None = None
        self.leadership: Leadership | None = None
        state = storage.hard_state()
        self.term = state.term
        self.vote = state.vote
        self.commit_index = storage.commit_floor
        self.durable_index = self._last_index_at_start = storage.last_index
        self.peers: set[str] = set()
        self.data_dir = self.data_dir_class(address, storage)
        self.suspended: str | None = None
        self.pace = 0  # encoded, because every response carries it
        self._rng = rng
        self._syncing: int | None = None
        self._votes: dict[str, bool] = {}
        self._greetings: dict[str, Greeting] = {}
        self._peer_progress: dict[str, dict[int, DurableProgress]] = {}  # by peer and incarnation, most recent last
        self._transferred = False
        self._received = self.commit_index
        self._reported = 0
        self._leader_clock = 0
        self._leader_commit = 0
        self._leader_contact = float("-inf")
        self._quorum_contact = float("-inf")
        self._startup_delay_end = now + STARTUP_DELAY
        self._seen_peers: set[str] = set()  # peers that have connected since this node started
        self._notified_retired: set[int] = set()  # retired incarnations that `take_retired_peers` has already returned
        self.campaign_start = now
        self._outbox: list[tuple[str, Message]] = []
        self._set_configurations([(0, self.data_dir.initial_members), *storage.configurations()])
        self._election_deadline = self._random_deadline()
        if self.configuration.voters == (address,):
            self._election_deadline += STARTUP_DELAY

    # State that the driver reads

    @property
    def has_unsynced_growth(self) -> bool:
        """Whether the newest configuration adds several voters and is unsynced: see ``Leadership._check_change``."""
        if self.configuration_index <= self.durable_index or len(self._configurations) < 2:
            return False
        return len(self.configuration.voters) > len(self._configurations[-2][1].voters) + 1

    @property
    def is_leader(self) -> bool:
        return self.leadership is not None

    @property
    def readable_index(self) -> int:
        """The last entry that is both committed and durable on this node, and so may be served."""
        return min(self.commit_index, self.durable_index)

    @property
    def known_commit_index(self) -> int:
        """The last entry that may be committed, as far as this node knows; never below ``commit_index``.

        A new leader does not know the commit index until its no-op entry is committed. A restarted sole voter has no
        peer to learn it from. Both must assume that everything already in their log is committed.

        Simulation: ``serve-before-commit``, seed 5.
        """
        if self.leadership is not None:
            return max(self.commit_index, self.leadership.noop_index)
        if self._is_sole_voter:
            return max(self.commit_index, self._last_index_at_start)
        return max(self.commit_index, self._leader_commit)

    @property
    def deadline(self) -> float:
        """The time at which ``tick`` is due."""
        return self._election_deadline if self.leadership is None else self.leadership.deadline

    @property
    def quorum_contact(self) -> float:
        """A lower bound on the last time that this node had quorum contact, despite any message delay or pause.

        A leader derives it from responses, and a follower from heartbeats (``_record_quorum_contact``). It is minus
        infinity while there is no leader. A sole voter is its own quorum, even while it may not lead.
        """
        if self._is_sole_voter:
            return self.now
        if self.leadership is not None:
            return self.leadership.quorum_contact()
        return min(self._leader_contact, self._quorum_contact) if self.leader is not None else float("-inf")

    @property
    def _is_sole_voter(self) -> bool:
        """Whether this node is the only voter now, and not a follower replaying a time when it was.

        Simulation: ``stale-sole-voter``, case slow-copy.
        """
        is_sole = self.data_dir.admitted and self.configuration.voters == (self.address,)
        return is_sole and self.leader in (None, self.address)

    # Incarnations: see ``incarnation``

    def durable_progress(self) -> DurableProgress:
        """Return this node's durable progress. The driver sends it periodically to all peers, which remember it."""
        return DurableProgress(self.data_dir.identity.incarnation, self.term, self.readable_index)

    def is_outdated(self, peer: str, greeting: Greeting) -> bool:
        """Return whether the peer's greeting shows that this node's state is rolled back, retired or diverged."""
        history = greeting.history
        return (
            self.data_dir.is_rolled_back(history, self.term)
            or self.data_dir.is_retired(history)
            or self._has_diverged(peer, greeting)
        )

    def _has_diverged(self, peer: str, greeting: Greeting) -> bool:
        """Return whether this log has diverged from the log in which `peer` and this node are both voters.

        A data directory restored from the time when its node was the sole voter can lead alone, and may write a second
        history before it meets its peers. That history reuses their indexes and terms, so only membership can expose
        it: a log that is committed up to `both_voters_index` must list the peer as a current or retired voter. A sole
        voter commits without limit, so its log is tested whatever its length.
        Simulation: ``diverge-by-index``, case diverged-log.
        """
        index = greeting.history.both_voters_index
        members = self.configuration
        if not index or self.data_dir.identity.outdated or members.is_or_was_voter(peer, greeting.incarnation):
            return False
        if 0 in members.retired:  # the list is incomplete, so the peer may have been a voter
            return self._is_sole_voter and self.configuration_index < index
        return self._is_sole_voter or self.commit_index >= index

    def record_progress(self, peer: str, progress: DurableProgress) -> None:
        """Record the durable progress of one of a peer's incarnations."""
        known = self._peer_progress.setdefault(peer, {})
        before = known.pop(progress.incarnation, progress)
        known[progress.incarnation] = before.merge(progress)
        if len(known) > MAX_INCARNATIONS:
            del known[next(iter(known))]

    def greeting(self, peer: str) -> Greeting:
        """Return the greeting to send first on a new connection to `peer`.

        It covers all remembered incarnations of the peer, which may have been restored from a backup of an earlier one.
        Simulation: ``report-last-disk-only``, case backup-of-previous-disk.
        """
        if self.leadership is not None and (progress := self.leadership.durable_progress(peer)) is not None:
            self.record_progress(peer, progress)
        # Clamp to what is possible, so that inflated progress reported in the peer's name cannot cost it its vote.
        incarnations = tuple(
            replace(known, term=min(known.term, self.term), committed=min(known.committed, self.known_commit_index))
            for known in self._peer_progress.get(peer, {}).values()
        )
        index, members = self._stable_configuration
        identity = self.data_dir.identity
        both = identity.admitted and members.is_voter(peer) and members.is_voter(self.address)
        both = both and members.has_incarnation(self.address, identity.incarnation)
        return Greeting(
            identity.incarnation, identity.cluster, PeerHistory(incarnations, members.retired, index if both else 0)
        )

    @property
    def _stable_configuration(self) -> tuple[int, Configuration]:
        """The last configuration that is certain to stay in the log, with its index.

        Peers may be told only of this one. Otherwise the leader of two voters could remove the other, announce that,
        and then lose the unsynced entry in a power failure.
        """
        certain = max(self.commit_index, self.durable_index if self._is_sole_voter else 0)
        return next((known for known in reversed(self._configurations) if known[0] <= certain), self._configurations[0])

    def take_retired_peers(self) -> list[str]:
        """Return the connected peers whose incarnation is retired, once each. The driver must reconnect them.

        The new greeting tells them so. Otherwise removed nodes could return with their old data directories, and form a
        majority of the configuration stored there.
        """
        retired = set(self._stable_configuration[1].retired) - self._notified_retired - {0}
        peers = sorted(peer for peer, greeting in self._greetings.items() if greeting.incarnation in retired)
        self._notified_retired |= {self._greetings[peer].incarnation for peer in peers}
        return peers

    def _has_right_incarnation(self, peer: str) -> bool:
        """Return whether the connected peer has the incarnation that the configuration records for its address.

        A replaced data directory may come back, or two may be swapped, and one does not remember the other's votes and
        acknowledgements. A node that is asked for its vote skips this check: its own configuration may be the older
        one, and then no candidate could win.

        Simulation: ``any-disk-vote``, case exchanged-disk.
        """
        greeting = self._greetings.get(peer)
        return greeting is not None and self.configuration.has_incarnation(peer, greeting.incarnation)

    def _is_connected(self, voter: str) -> bool:
        """Return whether a voter is connected, with the incarnation that the configuration records."""
        if voter == self.address:
            return self.data_dir.admitted
        greeting = self._greetings.get(voter)
        return greeting is not None and bool(greeting.cluster) and self._has_right_incarnation(voter)

    def _adopt_cluster_id(self, peer: str) -> bool:
        """Persist the leader's cluster id if this node has none, before any other state. Return whether it did so."""
        greeting = self._greetings.get(peer)
        if self.data_dir.identity.cluster or greeting is None or not greeting.cluster:
            return False
        self.data_dir.set_cluster_id(greeting.cluster)
        return True

    # Inputs

    def tick(self, now: float) -> None:
        """Advance the clock, and act on the heartbeat or election timeout if it is due."""
        self.now = max(self.now, now)
        if self.leadership is not None:
            self.leadership.tick()
        elif self.now >= self._election_deadline:
            self._on_election_timeout()

    def step(self, peer: str, message: Message, now: float) -> None:
        """Process a message from `peer`.

        Responses from older terms are ignored (3.3). Otherwise a node that leads again could count an acknowledgement
        from its earlier term, for entries that the follower has since truncated.

        Simulation: ``count-old-responses``, case old-answer.

        :raises ProtocolError: the peer violated the protocol
        :raises DivergedError: the logs conflict at or below the commit index
        :raises OutdatedLogError: the peer is a leader, and this node must discard its outdated log
        """
        self.now = max(self.now, now)
        from_leader = isinstance(message, FROM_LEADER)
        if from_leader and self.data_dir.identity.outdated:
            raise OutdatedLogError(f"this data directory is an old copy, and leader {peer} has the current log")
        if from_leader and not self.data_dir.identity.cluster and self._adopt_cluster_id(peer):
            logger.debug("%s joined the cluster of %s, and drops its message until they reconnect", self.address, peer)
        elif isinstance(message, PreVote):
            self._on_pre_vote(peer, message)
        elif isinstance(message, Vote) and not message.transfer and self._has_leader():
            logger.debug("ignored the vote request of %s for term %d: %s is leader", peer, message.term, self.leader)
        else:
            granted = isinstance(message, PreVoteReply) and message.granted
            if message.term > self.term and not granted:
                self._become_follower(message.term, None)
            if self._is_current(message):
                self._dispatch(peer, message)
            elif from_leader:
                self._reply(peer)  # the newer term makes a stale leader step down
            elif isinstance(message, Vote):
                self._on_vote(peer, message)

    def connected(self, peer: str, now: float, greeting: Greeting = EMPTY_GREETING) -> None:
        """Register a new connection to `peer`, which began with `greeting`.

        If the greeting shows that this node has lost persistent state, the node continues as a new incarnation (3.8).
        Otherwise a node restored from a backup could vote twice in a term, or be counted for entries that it no longer
        has, or make its leader probe forever for an entry that it once acknowledged.
        """
        self.now = max(self.now, now)
        if self.is_outdated(peer, greeting):
            logger.warning("peer %s reports that this data directory is an old copy or is no longer a voter", peer)
            self.data_dir.reincarnate(self._rng.getrandbits(63) | 1)
            self._become_follower(self.term, None)
        self.peers.add(peer)
        self._seen_peers.add(peer)
        self._greetings[peer] = greeting
        if self.leadership is not None:
            self.leadership.connected(peer, greeting.incarnation)
        elif self.role is not Role.FOLLOWER and self.configuration.is_voter(peer) and peer not in self._votes:
            self._request_vote(peer)

    def disconnected(self, peer: str, now: float) -> None:
        """Register that the connection to `peer` is closed, and that messages in flight are lost."""
        self.now = max(self.now, now)
        self.peers.discard(peer)
        self._greetings.pop(peer, None)
        if self.leadership is not None:
            self.leadership.disconnected(peer)
        elif peer == self.leader:
            # A crashed process closes its connections at once, so campaign early. If only this connection broke, the
            # nodes that still hear the leader reject the Pre-Vote, and the leader is not disrupted.
            self._leader_contact = float("-inf")
            early = now + self.settings.election_timeout * self._rng.uniform(0.05, 0.35)
            self._election_deadline = min(self._election_deadline, early)

    def sync_started(self) -> int:
        """Record that the driver is starting to sync the log. Return the last index that the sync covers."""
        self._syncing = self.storage.last_index
        return self._syncing

    def sync_finished(self, now: float) -> None:
        """Record that the sync has finished, and acknowledge or commit the entries that it covered."""
        self.now = max(self.now, now)
        reached, self._syncing = self._syncing, None
        if reached is None or reached <= self.durable_index:
            return
        self.durable_index = reached
        if self.leadership is not None:
            self.leadership.maybe_commit()
        elif self.leader is not None and self._index_to_acknowledge() > self._reported:
            self._reply(self.leader)

    @property
    def needs_sync(self) -> bool:
        """Whether there are entries to sync, and no sync is running."""
        return self._syncing is None and self.storage.last_index > self.durable_index

    def propose(self, proposals: Sequence[Proposal], now: float) -> int:
        """Append `proposals`, and return the index of the last. Raises NotLeaderError or ChangeRefusedError."""
        self.now = max(self.now, now)
        try:
            return self._require_leadership().propose(proposals)
        except LogFullError as error:
            raise ChangeRefusedError(f"the leader cannot write: {error}") from error

    def propose_configuration(self, wanted: Configuration, now: float) -> int:
        """Append a new configuration and return its index. See ``Leadership.propose_configuration``."""
        self.now = max(self.now, now)
        try:
            return self._require_leadership().propose_configuration(wanted)
        except LogFullError as error:
            raise ChangeRefusedError(f"the leader cannot write: {error}") from error

    def transfer(self, target: str | None, now: float) -> str:
        """Start a leadership transfer to `target`, or to the best voter, and return the target's address."""
        self.now = max(self.now, now)
        return self._require_leadership().transfer(target)

    def suspend(self, reason: str | None, now: float) -> None:
        """Give up the leadership and stop campaigning for `reason`, such as a full disk. None lifts the suspension."""
        self.now = max(self.now, now)
        self.suspended = reason

    def record_pace(self, pace: Pace, stall: float, now: float) -> bool:
        """Record this node's pace. Return whether it starts to hand over: see ``Leadership.hand_over_if_slow``."""
        self.now = max(self.now, now)
        self.pace = pace.encode()
        return self.leadership is not None and self.leadership.hand_over_if_slow(pace, stall)

    def messages(self, now: float, *, announce: bool = True) -> list[tuple[str, Message]]:
        """Return and clear the queued (peer, message) pairs, to send in order. `announce`: see ``Leadership.flush``.

        The term, vote and acknowledgements that they reveal are already durable.
        """
        self.now = max(self.now, now)
        if self.leadership is not None:
            self.leadership.flush(announce=announce)
        out, self._outbox = self._outbox, []
        return out

    # Bootstrap

    def bootstrap(self, cluster: str, name: str, expected_voters: int, now: float) -> None:
        """Bootstrap `cluster` with this node as its sole voter. Durable on return; the node campaigns at once.

        `expected_voters`: see `Configuration`. Raises the errors of `check_new`. An empty log never triggers this; only
        a command does. Simulation: ``auto-bootstrap``, seed 3.
        """
        self.now = max(self.now, now)
        self.check_new()
        self.data_dir.bootstrap(cluster, name, expected_voters)
        self._set_configurations([(0, self.data_dir.initial_members)])
        self.skip_election_delay()

    def bootstrap_staged(
        self, cluster: str, term: int, install: Callable[[Identity], tuple[int, Configuration | None]], now: float
    ) -> None:
        """Bootstrap from a prepared log whose last entry, of `term`, makes this incarnation the sole voter.

        `install` atomically installs that log and the given identity, and returns the arguments for `log_installed`.
        """
        self.now = max(self.now, now)
        self.check_new()
        self._become_follower(term, None)
        members = install(replace(self.data_dir.identity, admitted=True, cluster=cluster))
        self.data_dir.identity = self.storage.identity()
        self.log_installed(*members, now)
        self.skip_election_delay()

    def check_new(self) -> None:
        """Raise ChangeRefusedError unless a cluster may be bootstrapped on this data directory."""
        if not self.data_dir.is_new:
            if self.leader is not None:
                raise ChangeRefusedError("this node already belongs to a running cluster: no bootstrap is needed")
            raise ChangeRefusedError(
                "cannot bootstrap: the data directory is not empty",
                advice=problems.Message("To bootstrap from its log, run ", suggest("init --force-new-cluster")),
            )
        self._check_unclaimed()

    def _check_unclaimed(self) -> None:
        """Raise ChangeRefusedError if a node of an existing cluster is connected: it lists this node as a member.

        Otherwise a member that has lost its disk could create a second cluster when the bootstrap command is repeated.
        The caller has given the members time to connect. Simulation: ``bootstrap-when-claimed``, seed 6.
        """
        for peer, greeting in sorted(self._greetings.items()):
            if greeting.cluster:
                raise ChangeRefusedError(
                    f"cannot bootstrap: {peer} lists this node as a member of cluster {greeting.cluster}, whose leader "
                    "will send it the log",
                    advice=problems.Message(
                        "If that cluster has no leader, run ", suggest("status"), " there to see why"
                    ),
                )

    def force_new_cluster(self, cluster: str, name: str, now: float) -> None:
        """Force a new single-node cluster from this node's log, after the permanent loss of a majority.

        Entries that only the others held are lost, and the new id `cluster` keeps those nodes out. Raises
        ChangeRefusedError if there is a leader or a quorum, or this node has no log or cannot write.
        """
        self.now = max(self.now, now)
        if self._has_leader():
            raise ChangeRefusedError(f"no new cluster is needed: {self.leader or 'another node'} is the leader")
        if not self.storage.last_index:
            raise ChangeRefusedError("this node has no log: run the command on a node that has one")
        connected = [voter for voter in self.configuration.voters if self._is_connected(voter)]
        if self.configuration.voters and len(connected) >= self.configuration.quorum:
            raise ChangeRefusedError(
                f"no new cluster is needed: a majority of the voters is connected ({', '.join(connected)}), and will "
                "elect a leader soon"
            )
        if not self.storage.writable:
            raise ChangeRefusedError("this node cannot write: its disk is full, or it is copying another node's log")
        self.data_dir.set_cluster_id(cluster)
        self._leader_commit = 0
        self._become_follower(self.term + 1, None)
        member = Member(self.address, incarnation=self.data_dir.identity.incarnation, name=name)
        index = self.storage.last_index + 1
        body = Configuration((member,)).encode()
        self.append_own([self.storage.control_entry(Kind.CONFIGURATION, body, index, self.term)])
        self.skip_election_delay()

    def skip_election_delay(self) -> None:
        """Skip `STARTUP_DELAY`, and campaign at the next tick. Simulation: ``lead-at-once``, case solo-disk.

        An ordinary start must wait, and a sole voter waits longest. Its data directory may be a backup from before the
        cluster grew: needing no other vote, it would start a second history before any peer could object.
        """
        self._election_deadline = self._startup_delay_end = self.now

    # Terms and elections

    def _enter_term(self, term: int, vote: str | None) -> None:
        """Persist a term and vote before any message reveals them, or a power failure could allow a second vote (3.8).

        Simulation: ``forget-vote``, seed 3; ``vote-twice``, case rival-candidates.
        """
        self.storage.save_hard_state(HardState(term, vote))
        if term != self.term:
            self._received = self.commit_index
            self._reported = 0
            self._leader_clock = 0
        self.term = term
        self.vote = vote

    def _become_follower(self, term: int, leader: str | None) -> None:
        if term > self.term:
            self._enter_term(term, None)
        if self.role is not Role.FOLLOWER:
            logger.info("%s in term %d: %s -> follower", node_label(self.address), self.term, self.role.value)
            self._election_deadline = self._random_deadline()
        self.role = Role.FOLLOWER
        self.leadership = None
        self.leader = leader

    def discard_from(self, index: int, now: float) -> bool:
        """Step down, and durably remove the unreadable entries from `index` on. Return False if that is unsafe.

        It is safe only for uncommitted entries of this leader's own term. While it leads, no other node can commit
        them, so no client was told of them, even if followers hold them. An entry of an older term may have been
        committed and acknowledged by an earlier leader.
        """
        self.now = max(self.now, now)
        if self.leadership is None or index <= self.commit_index or self.storage.term_at(index) != self.term:
            return False
        self.step_down()
        self._truncate_from(index)
        return True

    def step_down(self) -> None:
        self._become_follower(self.term, None)

    def _on_election_timeout(self) -> None:
        self._election_deadline = self._random_deadline()
        if self.leader is not None:
            logger.info("%s lost contact with leader %s: election timeout", node_label(self.address), self.leader)
        self.leader = None
        if self._may_campaign():
            self._start_pre_vote()

    @property
    def _may_vote(self) -> bool:
        """Whether this node may vote. Simulation: ``vote-at-once``, case late-report.

        After a start it waits up to `STARTUP_DELAY` for the other voters, who may know this directory to be an old
        copy.
        """
        others = (voter for voter in self.configuration.voters if voter != self.address)
        return self.data_dir.admitted and (
            self.now >= self._startup_delay_end or all(voter in self._seen_peers for voter in others)
        )

    def _may_campaign(self) -> bool:
        """Return whether this node may campaign: it is a voter, or its removal may be uncommitted.

        A server that is not in its latest configuration still starts elections until that is committed, without
        counting its own vote (4.2.2). Otherwise a cluster of two can stay leaderless forever: the leader appends its
        own removal and crashes, the other node cannot win against the longer log, and the old leader never campaigns.

        Simulation: ``sit-out-when-removed``, case removed-leader.
        """
        if not self._may_vote or self.suspended is not None:
            return False
        *earlier, (index, latest) = self._configurations
        return latest.is_voter(self.address) or (
            index > self.commit_index and any(known.is_voter(self.address) for _, known in earlier)
        )

    def _start_pre_vote(self) -> None:
        """Start a Pre-Vote (9.6): ask whether this node could win, without incrementing its term.

        Otherwise a node back from a partition would depose a healthy leader. Simulation: ``skip-pre-vote``, seed 2.
        """
        self._campaign(Role.PRE_CANDIDATE)

    def _become_candidate(self, transferred: bool) -> None:
        self._transferred = transferred
        self._enter_term(self.term + 1, self.address)
        self._campaign(Role.CANDIDATE)

    def _campaign(self, role: Role) -> None:
        self.role = role
        self.leader = None
        self.campaign_start = self.now
        self._votes = {self.address: True}
        for peer in self.configuration.voters:
            if peer != self.address and peer in self.peers:
                self._request_vote(peer)
        self._count_votes()

    def _request_vote(self, peer: str) -> None:
        last = self.storage.last_index
        last_term = self._term_at(last)
        if self.role is Role.PRE_CANDIDATE:
            self.send(peer, PreVote(self.term + 1, last, last_term))
        else:
            self.send(peer, Vote(self.term, last, last_term, self._transferred))

    def _count_votes(self) -> None:
        voters = self.configuration.voters
        granted = sum(self._votes.get(v, False) for v in voters)
        refused = sum(not self._votes.get(v, True) for v in voters)
        if granted >= self.configuration.quorum:
            if self.role is Role.PRE_CANDIDATE:
                self._become_candidate(transferred=False)
            else:
                self._become_leader()
        elif refused >= self.configuration.quorum:
            self._become_follower(self.term, None)

    def _become_leader(self) -> None:
        self.role = Role.LEADER
        self.leader = self.address
        logger.info("%s became leader in term %d", node_label(self.address), self.term)
        self.leadership = self.leadership_class(self)
        try:
            self.leadership.start()
        except LogFullError as error:
            logger.warning("%s cannot become leader: %s", node_label(self.address), error)
            self.step_down()

    def _has_leader(self) -> bool:
        """Return whether a live leader is known (4.2.3). Simulation: ``always-vote``, seed 4."""
        if self.leadership is not None:
            return not self.leadership.quorum_lost()
        return self.now - self._leader_contact < self.settings.election_timeout

    def _is_up_to_date(self, last_index: int, last_term: int) -> bool:
        """Return whether a candidate's log is at least as up-to-date as this node's (3.6.1).

        Simulation: ``vote-for-any-log``, seed 1.
        """
        own = self.storage.last_index
        return (last_term, last_index) >= (self._term_at(own), own)

    def _on_pre_vote(self, peer: str, message: PreVote) -> None:
        granted = (
            message.term > self.term
            and self._may_vote
            and not self._has_leader()
            and self._is_up_to_date(message.last_index, message.last_term)
        )
        self.send(peer, PreVoteReply(message.term if granted else self.term, granted))

    def _on_vote(self, peer: str, message: Vote) -> None:
        granted = (
            message.term == self.term
            and self.vote in (None, peer)
            and self.leader is None
            and self._may_vote
            and self._is_up_to_date(message.last_index, message.last_term)
        )
        if granted:
            self._enter_term(self.term, peer)
            self._become_follower(self.term, None)
            self._election_deadline = self._random_deadline()
        self.send(peer, VoteReply(self.term, granted))

    def _on_pre_vote_reply(self, peer: str, message: PreVoteReply) -> None:
        if self.role is Role.PRE_CANDIDATE and (message.term == self.term + 1 or not message.granted):
            self._record_vote(peer, message.granted)

    def _on_vote_reply(self, peer: str, message: VoteReply) -> None:
        if self.role is Role.CANDIDATE:
            self._record_vote(peer, message.granted)

    def _record_vote(self, peer: str, granted: bool) -> None:
        """Record a vote. The voter's incarnation is checked on arrival: later it may be disconnected or replaced.

        Simulation: ``count-disconnected``, case replaced-disk-vote.
        """
        if self._has_right_incarnation(peer):
            self._votes[peer] = granted
            self._count_votes()

    def _on_timeout_now(self, peer: str) -> None:
        """Campaign without a Pre-Vote, at the leader's request (3.10). Simulation: ``transfer-prevote``, seed 0."""
        if peer == self.leader and self._may_campaign():
            self._become_candidate(transferred=True)

    # Follower

    def _on_append(self, peer: str, message: Append) -> None:
        self._on_leader_message(peer, message.clock)
        # Keep the commit index: it may arrive ahead of the entries, and it stays valid under any later leader.
        self._leader_commit = max(self._leader_commit, message.commit)
        if not message.prev_index and not message.entries:  # no consistency check
            self.commit_to(min(self._leader_commit, self._received))
            if message.clock:  # a heartbeat, and not only a commit notification
                self._record_quorum_contact(message.prev_term)
                self._reply(peer)
            return
        if not self._matches(message.prev_index, message.prev_term):
            self._reply(peer, rejected=message.prev_index, rejected_term=message.prev_term)
            return
        new = self._from_first_conflict(message.entries)
        if new and not self.storage.writable:
            self._reply(peer)
            return
        try:
            self._accept(new)
        except LogFullError:  # another process can fill the disk at any time
            self._reply(peer)
            return
        self._received = max(self._received, message.prev_index + len(message.entries))
        self.commit_to(min(self._leader_commit, self._received))
        if not new or self.durable_index >= self._received:
            self._reply(peer)

    def _on_install(self, peer: str, message: Install) -> None:
        self._on_leader_message(peer, message.clock)
        if message.index > self.commit_index and self.storage.term_at(message.index) != message.entry_term:
            configuration = Configuration.decode(message.configuration)
            self.storage.reset(Snapshot(message.index, message.entry_term, configuration, message.state))
            self._on_log_replaced(message.index, message.index, configuration)
        self._received = max(self._received, message.index)
        self.commit_to(message.index)
        self._reply(peer)

    def _on_log_replaced(self, last_index: int, configured_at: int, configuration: Configuration) -> None:
        """Reset the in-memory state after the log in storage was durably replaced."""
        self._syncing = None if self._syncing is None else last_index
        self.durable_index = last_index
        self._set_configurations([(configured_at, configuration)])

    def log_installed(self, configured_at: int, configuration: Configuration | None, now: float) -> None:
        """Continue from a log that the driver has copied from a member, outside Raft, and durably installed.

        That log must hold only committed entries, and be no shorter than the old one. This node must not be the leader.
        `configured_at` is the index of `configuration`; they are 0 and None for the bootstrap configuration.
        """
        self.now = max(self.now, now)
        last = self.storage.last_index
        self._on_log_replaced(last, configured_at, configuration or self.data_dir.initial_members)
        self._received = max(self._received, last)
        self.commit_to(last)
        if self.leader is not None:
            self._reply(self.leader)

    def _on_leader_message(self, leader: str, clock: int) -> None:
        if self.leadership is not None:
            raise ProtocolError(f"{leader} and this node are both leader in term {self.term}")
        if self.leader != leader:
            self._become_follower(self.term, leader)
            logger.info("%s follows leader %s in term %d", node_label(self.address), leader, self.term)
        self.role = Role.FOLLOWER
        self._leader_clock = max(self._leader_clock, clock)
        self._leader_contact = self.now
        self._election_deadline = self._random_deadline()

    def _record_quorum_contact(self, contact: int) -> None:
        """Record when the leader last had quorum contact. `contact` is from a heartbeat: see `Append.prev_term`.

        The heartbeat alone proves no quorum: a leader that is partitioned together with this node keeps sending until
        it steps down. Nor does its arrival time: it may have been delayed, or queued while this process was paused.
        """
        self._quorum_contact = max(self._quorum_contact, contact / 1e6)

    def _matches(self, index: int, term: int) -> bool:
        """Return whether this log matches the leader's at `index`. Committed entries always must (3.6.3)."""
        if not index:
            return True  # the start of the log
        own = self.storage.term_at(index)
        if index <= self.commit_index and own is not None and own != term:
            raise self._conflict_error(
                f"leader {self.leader} has entry {index} with term {term}, but this node committed it with term {own}"
            )
        return index <= self.commit_index or own == term

    def _conflict_error(self, text: str) -> ConsensusError:
        """Return the error for a leader's entry that conflicts with a committed one.

        Either side may be stale: this data directory, or a leader that does not know of its own removal.
        """
        if not self.data_dir.admitted:
            return OutdatedLogError(text)
        knows_members = self._stable_configuration[0] == self.configuration_index
        if knows_members and self.leader is not None and self.configuration.get(self.leader) is None:
            return ProtocolError(f"{text}; that leader is no longer a member")
        return DivergedError(text)

    def _from_first_conflict(self, entries: Sequence[Entry]) -> Sequence[Entry]:
        """Return `entries` from the first one that is missing here or conflicts (3.5).

        Deleting everything after `prev_index` would let a heartbeat or a late duplicate remove acknowledged entries.
        Simulation: ``truncate-what-matches``, seed 1.
        """
        for number, entry in enumerate(entries):
            if not self._matches(entry.index, entry.term):
                return entries[number:]
        return ()

    def _accept(self, new: Sequence[Entry]) -> None:
        if not new:
            return
        first = new[0].index
        if first <= self.storage.last_index:
            self._truncate_from(first)
        self.storage.append(new)
        self._apply_configurations(new)

    def _truncate_from(self, index: int) -> None:
        """Remove the entries from `index` on, and the state that depends on them (3.5, 4.1).

        Their configurations are reverted. A running sync is cut back too, or its completion would mark the replacement
        entries as durable.

        Simulation: ``sync-covers-replaced``, seed 133; ``keep-truncated-configuration``, seed 30.
        """
        if index <= self.commit_index:
            raise self._conflict_error(f"entry {index} of leader {self.leader} conflicts with the one committed here")
        self.storage.truncate_from(index)
        self.durable_index = min(self.durable_index, index - 1)
        if self._syncing is not None:
            self._syncing = min(self._syncing, index - 1)
        self._set_configurations([known for known in self._configurations if known[0] < index])

    def _apply_configurations(self, entries: Sequence[Entry]) -> None:
        """Put the configurations among `entries` into effect, committed or not (4.1).

        A server that waited for the commit could decide by an older one, for example after a restart, and majorities
        might not overlap. Simulation: ``configure-when-committed``, seed 1.
        """
        for entry in entries:
            if entry.kind is Kind.CONFIGURATION:
                configuration = Configuration.decode(self.storage.control_body(entry))
                self._set_configurations([*self._configurations, (entry.index, configuration)])

    def _set_configurations(self, known: list[tuple[int, Configuration]]) -> None:
        """Put the last of `known`, the log's configurations with their indexes, into effect."""
        self._configurations = known
        self._prune_configurations()
        self.configuration_index, self.configuration = known[-1]
        self.data_dir.update_admission(self.configuration)

    def append_own(self, entries: Sequence[Entry]) -> None:
        """Append entries created on this node, and put their configurations into effect as a follower would."""
        self.storage.append(entries)
        self._apply_configurations(entries)

    def _index_to_acknowledge(self) -> int:
        """Return the index to acknowledge: the last entry that matches the leader's log and is durable (3.8).

        Otherwise a power failure could remove committed entries. Simulation: ``acknowledge-unsynced``, seed 0.
        """
        return min(self._received, self.durable_index)

    def _reply(self, leader: str, rejected: int = 0, rejected_term: int = 0) -> None:
        hint = self.storage.last_at_most(rejected, rejected_term) if rejected else 0
        self._reported = self._index_to_acknowledge()
        identity = self.data_dir.identity
        reply = AppendReply(
            term=self.term,
            clock=self._leader_clock,
            match=self._reported,
            received=self._received,
            rejected=rejected,
            hint_index=hint if rejected else int(self.now * 1e6),
            hint_term=(self._term_at(hint) if hint else 0) if rejected else self.pace,
            incarnation=identity.incarnation,
            admitted=identity.admitted,
            full=self.storage.low_on_space or not self.storage.writable,
        )
        self.send(leader, reply)

    def commit_to(self, index: int) -> None:
        """Advance the commit index to `index`, which the leader has found to be durable on a majority."""
        if index > self.commit_index:
            self.commit_index = index
            if len(self._configurations) > 1:
                self._prune_configurations()

    def _prune_configurations(self) -> None:
        """Keep only the last committed configuration, which a truncation may restore, and the later ones."""
        while len(self._configurations) > 1 and self._configurations[1][0] <= self.commit_index:
            self._configurations.pop(0)

    # Helpers

    def _is_current(self, message: Message) -> bool:
        return isinstance(message, PreVoteReply) or getattr(message, "term", 0) == self.term

    def _dispatch(self, peer: str, message: Message) -> None:
        match message:
            case Append():
                self._on_append(peer, message)
            case AppendReply():
                if self.leadership is not None:
                    self.leadership.on_reply(peer, message)
            case Install():
                self._on_install(peer, message)
            case Vote():
                self._on_vote(peer, message)
            case VoteReply():
                self._on_vote_reply(peer, message)
            case PreVoteReply():
                self._on_pre_vote_reply(peer, message)
            case TimeoutNow():
                self._on_timeout_now(peer)
            case _:
                raise ProtocolError(f"unexpected {type(message).__name__} message from {peer}")

    def send(self, peer: str, message: Message) -> None:
        """Queue a message for the next call to `messages`. It is dropped if the peer is not connected."""
        if peer in self.peers:
            self._outbox.append((peer, message))

    def _require_leadership(self) -> Leadership:
        if self.leadership is None:
            raise NotLeaderError(self.leader)
        return self.leadership

    def _term_at(self, index: int) -> int:
        return self.storage.term_at(index) or 0

    def _random_deadline(self) -> float:
        return self.now + self.settings.election_timeout * (1 + self._rng.random())
