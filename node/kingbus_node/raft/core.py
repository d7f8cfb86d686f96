"""Raft, as a machine without clocks, threads, sockets or disks of its own.

The rules, in the words of Ongaro's dissertation, and where they are kept:

1. A node votes once in a term, and only for a log at least as good as its own (3.4, 3.6.1): ``_on_vote``,
   ``_up_to_date``.
2. Term and vote are on disk before anybody learns of them (3.8): ``_enter_term``.
3. A follower deletes only entries that conflict with the leader's, never committed ones (3.5): ``_accept``,
   ``_unknown``.
4. It acknowledges only what is equal to the leader's log *and* on its disk (3.8, 10.2.1): ``_acknowledged``.
5. A leader commits only entries of its own term by counting, itself included only once its own disk has them (3.6.2):
   ``Leadership``.
6. A node that lost touch asks before it disturbs (9.6), and nobody helps to depose a leader that is in touch with him
   (4.2.3).
7. A leader that is not in touch with a majority steps down (6.2): ``Leadership.tick``.
8. A configuration is in effect from the moment that it is in the log (4.1): ``_configured``.
9. Answers count only in the term that they were given in: ``step``.
10. Only a disk that remembers its promises takes part, and only as the one that the cluster knows (3.8): ``own_disk``,
    ``_is_known``.

Whoever owns a ``Raft`` feeds it: ``step`` with a peer's message, ``tick`` when ``deadline`` has come, ``connected``
with what the peer said first (``greeting``) and ``disconnected``, ``propose`` and the changes of membership; and the
background sync's ``sync_started`` and ``sync_finished``. After any of them it sends what ``messages`` returns and looks
at ``commit_index``. Times are seconds of a monotonic clock, passed in. The connection between two nodes must lose
nothing without a ``disconnected``; it may be slow for any time, and short messages may overtake those with entries.

Two things are the owner's: nodes of different clusters do not speak with one another, and when ``disk.identity``
changes, all connections end, with what was said on them, so that everybody is greeted anew.

The corrections of pysyncobj 0.3.17 that made this module are listed, with what was measured, in
``docs/decisions/0010-own-raft-core.md``.
"""

from __future__ import annotations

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
    ProtocolError,
    RestoredError,
)
from kingbus_node.raft.leadership import Leadership
from kingbus_node.raft.messages import (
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
from kingbus_node.raft.own_disk import MAX_DISKS, NOTHING_SAID, Greeting, OwnDisk, Remembered, Standing
from kingbus_node.raft.settings import Settings
from kingbus_node.raft.storage import Identity, Proposal, Snapshot, Storage
from kingbus_node.store.durable import HardState
from kingbus_node.store.errors import LogFullError

logger = logging.getLogger(__name__)


ALONE_SECONDS = 4.0
"""How long a node that starts waits for voters that are silent before it votes, and the only voter for anybody. Others
may know more of its disk than it does, and connect within that time.
"""

_FROM_LEADER = (Append, Install)


class Role(enum.Enum):
    """What a node is in its term."""

    FOLLOWER = "follower"
    PRE_CANDIDATE = "pre-candidate"
    CANDIDATE = "candidate"
    LEADER = "leader"


class Raft:
    """One node of a cluster.

    :param address: this node's, as in the configuration
    :param storage: its disk
    :param dice: where election timeouts get their randomness from, and disks their numbers
    :param now: the time, in seconds
    """

    leadership_class: type[Leadership] = Leadership
    disk_class: type[OwnDisk] = OwnDisk

    def __init__(
        self,
        address: str,
        storage: Storage,
        settings: Settings,
        dice: random.Random,
        now: float,
    ) -> None:
        self.address = address
        self.storage = storage
        self.settings = settings
        self.now = now
        self.role = Role.FOLLOWER
        self.leader: str | None = None
        self.leadership: Leadership | None = None
        state = storage.hard_state()
        self.term, self.vote = state.term, state.vote
        self.commit_index = storage.commit_floor
        self.durable_index = self._found_here = storage.last_index
        self.peers: set[str] = set()
        self.disk = self.disk_class(address, storage)
        self.suspended: str | None = None
        self._dice = dice
        self._syncing: int | None = None
        self._configurations: list[tuple[int, Configuration]] = [(0, self.disk.founders), *storage.configurations()]
        self._votes: dict[str, bool] = {}
        self._greetings: dict[str, Greeting] = {}
        self._standings: dict[str, dict[int, Standing]] = {}  # of each peer's disks, by number, the last heard of last
        self._transferred = False
        self._received = self.commit_index
        self._reported = 0
        self._leader_clock = 0
        self._leader_commit = 0
        self._leader_contact = float("-inf")
        self._majority_contact = float("-inf")
        self._listens_until = now + ALONE_SECONDS
        self._met: set[str] = set()  # who has greeted this node since it was started
        self._dismissed: set[int] = set()  # disks that were told that they have lost their vote
        self.stood_at = now
        self._outbox: list[tuple[str, Message]] = []
        self._forget_old_configurations()
        self.disk.configured(self.configuration)
        self._election_deadline = self._draw_deadline()
        if self.configuration.voters == (address,):
            self._election_deadline += ALONE_SECONDS

    # What the owner looks at

    @property
    def configuration(self) -> Configuration:
        """The configuration in effect: the last one in the log, committed or not."""
        return self._configurations[-1][1]

    @property
    def configuration_index(self) -> int:
        """Where in the log it stands, 0 for the first one."""
        return self._configurations[-1][0]

    @property
    def leaps(self) -> bool:
        """Whether the configuration in effect moves more than one voter, and is not on this disk yet: then nobody else
        may hear of it. See ``Leadership._check_change``.
        """
        if self.configuration_index <= self.durable_index or len(self._configurations) < 2:
            return False
        return len(self.configuration.voters) > len(self._configurations[-2][1].voters) + 1

    @property
    def is_leader(self) -> bool:
        """Whether this node believes to be the leader."""
        return self.leadership is not None

    @property
    def readable_index(self) -> int:
        """Up to here entries are committed, and on this node's disk too: safe to show to anybody."""
        return min(self.commit_index, self.durable_index)

    @property
    def known_commit_index(self) -> int:
        """The last entry that may be committed, as far as this node has heard: never below ``commit_index``. A new
        leader does not know until its first entry is committed, nor does an only voter that was started: there is
        nobody whom it could hear it from.

        Simulation: ``serve-what-is-known``, seed 5.
        """
        if self.leadership is not None:
            return max(self.commit_index, self.leadership.noop_index)
        if self._is_alone:
            return max(self.commit_index, self._found_here)
        return max(self.commit_index, self._leader_commit)

    @property
    def deadline(self) -> float:
        """When ``tick`` should be called next, if nothing else happens. Any thread."""
        leadership = self.leadership
        return self._election_deadline if leadership is None else leadership.deadline

    @property
    def contact(self) -> float:
        """When this node was last part of a majority with a leader. Perhaps that was a little later, but never earlier:
        however long messages were under way, and whoever was stopped meanwhile. A leader knows it by the answers, a
        follower by its leader (``_told_of_majority``). Minus infinity: not since it last changed sides. The only voter
        is its own majority, also while it may not lead.
        """
        if self._is_alone:
            return self.now
        if self.leadership is not None:
            return self.leadership.contact()
        return min(self._leader_contact, self._majority_contact) if self.leader is not None else float("-inf")

    @property
    def _is_alone(self) -> bool:
        """Whether this node is the only voter. One that copies an old log passes a time when it was, and knows better.

        Simulation: ``alone-in-the-past``, plot copied-past.
        """
        alone = self.disk.belongs and self.configuration.voters == (self.address,)
        return alone and self.leader in (None, self.address)

    # Disks

    def standing(self) -> Standing:
        """How far this node's disk is: to be told to all peers now and then, who remember it."""
        return Standing(self.disk.identity.incarnation, self.term, self.readable_index)

    def is_behind(self, peer: str, greeting: Greeting) -> bool:
        """Whether a peer knows that this node's disk is of the past: it was further, or has lost its vote, or its log
        went on in another way.
        """
        told = greeting.remembered
        return self.disk.is_behind(told, self.term) or self.disk.is_retired(told) or self._is_beside(peer, greeting)

    def _is_beside(self, peer: str, greeting: Greeting) -> bool:
        """Whether the log here is another one than that by which `peer` and this node both vote.

        The fault: a disk from the time when its node was the only voter needs nobody to lead, and writes a history of
        its own before it meets the others. Indexes and terms say nothing then, for it has used the same ones. But a log
        that goes that far, and an only voter's goes as far as any, would have heard of the other voter.

        Simulation: ``believe-in-length``, plot second-history.
        """
        by, known = greeting.remembered.both_vote_by, self.configuration
        if not by or self.disk.identity.outdated or known.has_heard_of(peer, greeting.incarnation):
            return False
        if 0 in known.retired:  # perhaps it has
            return self._is_alone and self.configuration_index < by
        return self._is_alone or self.commit_index >= by

    def heard_of(self, peer: str, standing: Standing) -> None:
        """A peer has told how far its disk is."""
        known = self._standings.setdefault(peer, {})
        before = known.pop(standing.incarnation, standing)
        known[standing.incarnation] = before.later(standing)
        if len(known) > MAX_DISKS:
            del known[next(iter(known))]

    def greeting(self, peer: str) -> Greeting:
        """What to say first on a new connection to `peer`.

        The fault: a node tells of the last disk that it has heard of there, and what comes back is the one before. So
        it tells of all of them.

        Simulation: ``tell-of-the-last-disk``, plot backup-of-the-disk-before.
        """
        if self.leadership is not None and (standing := self.leadership.standing(peer)) is not None:
            self.heard_of(peer, standing)
        # Not more than can be: whoever said too much in another one's name does him no harm.
        disks = tuple(
            replace(disk, term=min(disk.term, self.term), committed=min(disk.committed, self.known_commit_index))
            for disk in self._standings.get(peer, {}).values()
        )
        by, members = self._settled
        identity = self.disk.identity
        both = identity.belongs and members.is_voter(peer) and members.is_voter(self.address)
        both = both and members.names(self.address, identity.incarnation)
        return Greeting(identity.incarnation, identity.cluster, Remembered(disks, members.retired, by if both else 0))

    @property
    def _settled(self) -> tuple[int, Configuration]:
        """The last configuration that is certain to stay in the log, and where it stands.

        The fault: a leader removes the other one of two, tells him so, and loses power before that is on his disk.
        """
        certain = max(self.commit_index, self.durable_index if self._is_alone else 0)
        return next((known for known in reversed(self._configurations) if known[0] <= certain), self._configurations[0])

    def dismiss(self) -> list[str]:
        """Peers whose disks have lost their vote, and may not know it: they are to be greeted anew, once.

        The fault: machines that were removed come back with their old disks, and are a majority by what those say.
        """
        retired = set(self._settled[1].retired) - self._dismissed - {0}
        gone = sorted(peer for peer, greeting in self._greetings.items() if greeting.incarnation in retired)
        self._dismissed |= {self._greetings[peer].incarnation for peer in gone}
        return gone

    def _is_known(self, peer: str) -> bool:
        """Whether the disk that is connected there is the one that the cluster knows at that address.

        The fault: a disk that was replaced comes back in the place of its successor, or two change places. What the one
        promised the other does not remember. (Who is asked for a vote does not look at that: his own configuration may
        be the older one, and nobody could be elected.)

        Simulation: ``take-any-disk``, plot exchanged-disk.
        """
        greeting = self._greetings.get(peer)
        return greeting is not None and self.configuration.names(peer, greeting.incarnation)

    def _is_there(self, voter: str) -> bool:
        """Whether a voter is connected, with the disk that the cluster knows."""
        if voter == self.address:
            return self.disk.belongs
        greeting = self._greetings.get(voter)
        return greeting is not None and bool(greeting.cluster) and self._is_known(voter)

    def _enters(self, peer: str) -> bool:
        """Whether this node's disk has come into a cluster just now: the one of a leader that speaks to it. It is on
        disk before anything of that cluster is.
        """
        greeting = self._greetings.get(peer)
        if self.disk.identity.cluster or greeting is None or not greeting.cluster:
            return False
        self.disk.enter(greeting.cluster)
        return True

    # Inputs

    def tick(self, now: float) -> None:
        """Time has passed."""
        self._advance(now)
        if self.leadership is not None:
            self.leadership.tick()
        elif self.now >= self._election_deadline:
            self._lost_leader()

    def step(self, peer: str, message: Message, now: float) -> None:
        """A message of `peer` arrived.

        The fault of a core whose replies carry no term (pysyncobj 0.3.17's ``next_node_idx``): what a follower
        acknowledged to a leader and then truncated is counted by that same node when it leads again. The rule (3.3):
        an answer of an older term is not one.

        Simulation: ``believe-old-answers``, plot old-answer.

        :raises ProtocolError: the peer broke the protocol
        :raises DivergedError: the logs contradict each other below the commit index
        :raises RestoredError: the peer leads, and this node's disk is of no use any more
        """
        self._advance(now)
        from_leader = isinstance(message, _FROM_LEADER)
        if from_leader and self.disk.identity.outdated:
            raise RestoredError(f"this disk was restored from a copy, and {peer} has the log")
        if from_leader and not self.disk.identity.cluster and self._enters(peer):
            logger.debug("%s is asked again by %s when both know of one another", self.address, peer)
        elif isinstance(message, PreVote):
            self._on_pre_vote(peer, message)
        elif isinstance(message, Vote) and not message.transfer and self._has_leader():
            logger.debug("%s asks for votes in term %d while %s leads", peer, message.term, self.leader)
        else:
            granted = isinstance(message, PreVoteReply) and message.granted
            if message.term > self.term and not granted:
                self._follow(message.term, None)
            if self._is_current(message):
                self._dispatch(peer, message)
            elif from_leader:
                self._reply(peer)  # tells a leader of the past that it is one
            elif isinstance(message, Vote):
                self._on_vote(peer, message)

    def connected(self, peer: str, now: float, greeting: Greeting = NOTHING_SAID) -> None:
        """The connection to `peer` came up, and `greeting` is the first that it said.

        The fault: a disk that was restored from a snapshot votes a second time, and is counted on for entries that it
        does not hold any more; or its leader asks for ever for what both believe to be there. The rule (3.8): who does
        not remember is another one.
        """
        self._advance(now)
        if self.is_behind(peer, greeting):
            logger.warning("%s knows that this disk is of the past, or that it has lost its vote", peer)
            self.disk.forget(self._dice.getrandbits(63) | 1)
            self._follow(self.term, None)
        self.peers.add(peer)
        self._met.add(peer)
        self._greetings[peer] = greeting
        if self.leadership is not None:
            self.leadership.connected(peer, greeting.incarnation)
        elif self.role is not Role.FOLLOWER and self.configuration.is_voter(peer) and peer not in self._votes:
            self._ask_for_vote(peer)

    def disconnected(self, peer: str, now: float) -> None:
        """The connection to `peer` is gone, with what was under way on it."""
        self._advance(now)
        self.peers.discard(peer)
        self._greetings.pop(peer, None)
        if self.leadership is not None:
            self.leadership.disconnected(peer)
        elif peer == self.leader:
            # A process that dies closes its connections at once: no need to wait for the whole timeout. Others who
            # still hear the leader will not grant their pre-vote, so a broken cable disturbs nobody.
            self._leader_contact = float("-inf")
            hurry = now + self.settings.election_timeout * self._dice.uniform(0.05, 0.35)
            self._election_deadline = min(self._election_deadline, hurry)

    def sync_started(self) -> int:
        """The owner begins to make everything durable that ``storage`` has been given so far; returns how far that
        reaches.
        """
        self._syncing = self.storage.last_index
        return self._syncing

    def sync_finished(self, now: float) -> None:
        """What ``sync_started`` began is done: followers' answers that waited for it can go."""
        self._advance(now)
        reached, self._syncing = self._syncing, None
        if reached is None or reached <= self.durable_index:
            return
        self.durable_index = reached
        if self.leadership is not None:
            self.leadership.count()
        elif self.leader is not None and self._acknowledged() > self._reported:
            self._reply(self.leader)

    @property
    def unsynced(self) -> bool:
        """Whether there is something to make durable, and no sync under way."""
        return self._syncing is None and self.storage.last_index > self.durable_index

    def propose(self, proposals: Sequence[Proposal], now: float) -> int:
        """Appends `proposals` to the log and returns the index of the last one. Whether they get committed shows later.

        :raises NotLeaderError: another node leads, or nobody
        :raises ChangeRefusedError: the leader is handing over, or cannot write
        """
        self._advance(now)
        try:
            return self._leading().propose(proposals)
        except LogFullError as error:
            raise ChangeRefusedError(f"the leader cannot write: {error}") from error

    def change(self, wanted: Configuration, now: float) -> int:
        """Puts a new configuration into the log and returns its index. See ``Leadership.change``."""
        self._advance(now)
        try:
            return self._leading().change(wanted)
        except LogFullError as error:
            raise ChangeRefusedError(f"the leader cannot write: {error}") from error

    def transfer(self, target: str | None, now: float) -> str:
        """Begins to hand the leadership to `target`, or to the best voter; returns whom (``Leadership.transfer``)."""
        self._advance(now)
        return self._leading().transfer(target)

    def suspend(self, reason: str | None, now: float) -> None:
        """With a `reason` (a full disk), this node hands over and stands for no election until called with None."""
        self._advance(now)
        self.suspended = reason

    def messages(self, now: float, *, announce: bool = True) -> list[tuple[str, Message]]:
        """Return the messages to send, in order. Call it after any input; the state that they reveal is durable.

        `announce`: see ``Leadership.flush``.
        """
        self._advance(now)
        if self.leadership is not None:
            self.leadership.flush(announce=announce)
        out, self._outbox = self._outbox, []
        return out

    # Birth

    def begin_cluster(self, cluster: str, name: str, awaited: int, now: float) -> None:
        """A cluster is born here, of this node alone; it leads a moment later. Durable on return. Nothing but an order
        leads here. Simulation: ``found-when-empty``, seed 3.

        :param cluster: its id
        :param name: this node's, for people
        :param awaited: how many voters there are to be before the cluster begins its work
        :raises ChangeRefusedError: this disk is not new, or a cluster waits for it
        """
        self._advance(now)
        self.check_new()
        self.disk.begin_cluster(cluster, name, awaited)
        self._configurations = [(0, self.disk.founders)]
        self.hurry()

    def begin_with(
        self, cluster: str, term: int, adopt: Callable[[Identity], tuple[int, Configuration | None]], now: float
    ) -> None:
        """As `begin_cluster`, with a log whose last entry, of `term`, names this disk as the only voter.

        :param adopt: puts that log and an identity into the storage, both or neither; gives what `adopted` is told
        """
        self._advance(now)
        self.check_new()
        self._follow(term, None)
        members = adopt(replace(self.disk.identity, belongs=True, cluster=cluster))
        self.disk.identity = self.storage.identity()
        self.adopted(*members, now)
        self.hurry()

    def check_new(self) -> None:
        """ChangeRefusedError unless a cluster may be born on this disk."""
        if not self.disk.is_new:
            if self.leader is not None:
                raise ChangeRefusedError("this node belongs to a cluster already, and that works: nothing is to begin")
            raise ChangeRefusedError(
                "this disk is not new, and a cluster begins on an empty one: `kingbus init --from-this-log` goes on "
                "with the log that is here"
            )
        self._check_unclaimed()

    def _check_unclaimed(self) -> None:
        """Members connect to all members: one that counts this node among them has connected by now.

        The fault: a member has lost its disk, and is told to begin a cluster, as it was on its first day.

        Simulation: ``found-although-claimed``, seed 6.
        """
        for peer, greeting in sorted(self._greetings.items()):
            if greeting.cluster:
                raise ChangeRefusedError(
                    f"{peer} of cluster {greeting.cluster} counts this node among its members, and brings it the log "
                    "when it has a leader: no new cluster is needed. Has it none? `kingbus status` says why there"
                )

    def begin_from_log(self, cluster: str, name: str, now: float) -> None:
        """This node's log, as it is, becomes that of a new cluster, of this node alone: the way out when the majority
        of the old one is gone for good. What only the others held is given up.

        :param cluster: the new id, by which members of the old cluster that come back are told apart
        :raises ChangeRefusedError: there is a leader, or no log
        """
        self._advance(now)
        if self._has_leader():
            raise ChangeRefusedError(f"{self.leader or 'a leader'} leads this cluster: nothing has to be given up")
        if not self.storage.last_index:
            raise ChangeRefusedError("this disk holds no log: begin with a node that has one")
        there = [voter for voter in self.configuration.voters if self._is_there(voter)]
        if self.configuration.voters and len(there) >= self.configuration.quorum:
            raise ChangeRefusedError(
                f"a majority of the voters is there ({', '.join(there)}), and elects a leader soon: nothing has to be "
                "given up"
            )
        if not self.storage.writable:
            raise ChangeRefusedError("this node cannot write: its disk is full, or it copies another node's log")
        self.disk.enter(cluster)
        self._leader_commit = 0
        self._follow(self.term + 1, None)
        only = Member(self.address, incarnation=self.disk.identity.incarnation, name=name)
        index = self.storage.last_index + 1
        body = Configuration((only,)).encode()
        self.append_own([self.storage.seal_control(Kind.CONFIGURATION, body, index, self.term)])
        self.hurry()

    def hurry(self) -> None:
        """This node waits for nobody before it stands for election.

        The fault: the disk of a node that was alone once, and has others now, is restored from that time. It needs no
        vote but its own, and leads a second history before anybody can say so. So who merely starts waits, and longest
        if he knows of no other voter.

        Simulation: ``lead-at-once``, plot first-days.
        """
        self._election_deadline = self._listens_until = self.now

    # Terms and elections

    def _enter_term(self, term: int, vote: str | None) -> None:
        """Takes over a term and a vote, on disk before anything is said in it.

        The fault (correction 5): pysyncobj 0.3.17 writes both into a mapped file that is not synced; after a power
        failure a node votes again in the same term, and two leaders share it. The rule: section 3.8.

        Simulation: ``forget-vote``, seed 3; ``vote-twice``, seed 145.
        """
        self.storage.save_hard_state(HardState(term, vote))
        if term != self.term:
            self._received, self._reported, self._leader_clock = self.commit_index, 0, 0
        self.term, self.vote = term, vote

    def _follow(self, term: int, leader: str | None) -> None:
        if term > self.term:
            self._enter_term(term, None)
        if self.role is not Role.FOLLOWER:
            logger.info("%s in term %d: %s -> follower", self.address, self.term, self.role.value)
            self._election_deadline = self._draw_deadline()
        self.role = Role.FOLLOWER
        self.leadership = None
        self.leader = leader

    def give_up(self, index: int, now: float) -> bool:
        """Removes the entries from `index` on, which this leader can't read any more, and leads no more; False where
        that may not be. Durable on return.

        An entry of its own term is committed by this leader or not at all, as long as it leads: so what it has not
        committed may go, whoever else holds it. Of an older one it can't know what its leader had promised.
        """
        self._advance(now)
        if self.leadership is None or index <= self.commit_index or self.storage.term_at(index) != self.term:
            return False
        self.step_down()
        self._truncate_from(index)
        return True

    def step_down(self) -> None:
        """Stops leading in this term."""
        self._follow(self.term, None)

    def _lost_leader(self) -> None:
        self._election_deadline = self._draw_deadline()
        if self.leader is not None:
            logger.info("%s has not heard from the leader %s in time", self.address, self.leader)
        self.leader = None
        if self._may_stand():
            self._before_election()

    @property
    def _may_vote(self) -> bool:
        """Whether this node may help to elect a leader. Who has just been started hears all other voters first, or
        waits a little for them: one may remember more of this disk than it holds.

        Simulation: ``vote-at-once``, plot told-too-late.
        """
        others = (voter for voter in self.configuration.voters if voter != self.address)
        return self.disk.belongs and (self.now >= self._listens_until or all(voter in self._met for voter in others))

    def _may_stand(self) -> bool:
        """Whether this node could lead: it votes, or did so before a configuration that may not be committed.

        The fault: a leader of two that was being removed is killed when only its own log says so. Its log is the
        longer one, so the other cannot be elected, and it does not stand itself: nobody leads ever again. The rule
        (section 4.2.2): a server that is not part of its latest configuration still starts elections, for it may be
        needed until that is committed; its own vote does not count then.

        Simulation: ``sit-out-when-removed``, plot removed-leader.
        """
        if not self._may_vote or self.suspended is not None:
            return False
        *earlier, (index, latest) = self._configurations
        return latest.is_voter(self.address) or (
            index > self.commit_index and any(known.is_voter(self.address) for _, known in earlier)
        )

    def _before_election(self) -> None:
        """Asks whether an election could be won before starting one.

        The fault (correction 6): a node of pysyncobj 0.3.17 that was cut off comes back with a higher term and
        deposes a healthy leader. The rule: section 9.6 (Pre-Vote); a node grants it only when it has not heard from a
        leader for an election timeout.

        Simulation: ``stand-at-once``, seed 2.
        """
        self._campaign(Role.PRE_CANDIDATE)

    def _stand(self, transferred: bool) -> None:
        self._transferred = transferred
        self._enter_term(self.term + 1, self.address)
        self._campaign(Role.CANDIDATE)

    def _campaign(self, role: Role) -> None:
        self.role = role
        self.leader = None
        self.stood_at = self.now
        self._votes = {self.address: True}
        for peer in self.configuration.voters:
            if peer != self.address and peer in self.peers:
                self._ask_for_vote(peer)
        self._count_votes()

    def _ask_for_vote(self, peer: str) -> None:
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
                self._stand(transferred=False)
            else:
                self._lead()
        elif refused >= self.configuration.quorum:
            self._follow(self.term, None)

    def _lead(self) -> None:
        self.role = Role.LEADER
        self.leader = self.address
        logger.info("%s leads in term %d", self.address, self.term)
        self.leadership = self.leadership_class(self)
        try:
            self.leadership.begin()
        except LogFullError as error:
            logger.warning("%s cannot lead: %s", self.address, error)
            self.step_down()

    def _has_leader(self) -> bool:
        """Whether this node has no reason to help deposing the leader (section 4.2.3).

        Simulation: ``help-anybody``, seed 3.
        """
        if self.leadership is not None:
            return not self.leadership.quorum_lost()
        return self.now - self._leader_contact < self.settings.election_timeout

    def _up_to_date(self, last_index: int, last_term: int) -> bool:
        """Whether a log that ends so is at least as good as this node's (section 3.6.1).

        Simulation: ``vote-for-any-log``, seed 1.
        """
        mine = self.storage.last_index
        return (last_term, last_index) >= (self._term_at(mine), mine)

    def _on_pre_vote(self, peer: str, message: PreVote) -> None:
        granted = (
            message.term > self.term
            and self._may_vote
            and not self._has_leader()
            and self._up_to_date(message.last_index, message.last_term)
        )
        self.send(peer, PreVoteReply(message.term if granted else self.term, granted))

    def _on_vote(self, peer: str, message: Vote) -> None:
        granted = (
            message.term == self.term
            and self.vote in (None, peer)
            and self.leader is None
            and self._may_vote
            and self._up_to_date(message.last_index, message.last_term)
        )
        if granted:
            self._enter_term(self.term, peer)
            self._follow(self.term, None)
            self._election_deadline = self._draw_deadline()
        self.send(peer, VoteReply(self.term, granted))

    def _on_pre_vote_reply(self, peer: str, message: PreVoteReply) -> None:
        if self.role is Role.PRE_CANDIDATE and (message.term == self.term + 1 or not message.granted):
            self._on_any_vote(peer, message.granted)

    def _on_vote_reply(self, peer: str, message: VoteReply) -> None:
        if self.role is Role.CANDIDATE:
            self._on_any_vote(peer, message.granted)

    def _on_any_vote(self, peer: str, granted: bool) -> None:
        """Who has voted is looked at when the vote comes: a moment later another disk may be there, or none.

        Simulation: ``count-whoever-left``, plot vote-of-a-stranger.
        """
        if self._is_known(peer):
            self._votes[peer] = granted
            self._count_votes()

    def _on_timeout_now(self, peer: str) -> None:
        """Stands for election at once: the leader wishes it, so nobody need be asked first (section 3.10).

        Simulation: ``ask-to-take-over``, seed 0.
        """
        if peer == self.leader and self._may_stand():
            self._stand(transferred=True)

    # Following

    def _on_append(self, peer: str, message: Append) -> None:
        self._heard(peer, message.clock)
        # It may have overtaken the entries, and stays true whoever leads: what is committed does not change.
        self._leader_commit = max(self._leader_commit, message.commit)
        if message.is_heartbeat:
            self._told_of_majority(message.prev_term)
        if not self._holds(message.prev_index, message.prev_term):
            self._reply(peer, rejected=message.prev_index, rejected_term=message.prev_term)
            return
        new = self._unknown(message.entries)
        if new and not self.storage.writable:
            self._reply(peer)
            return
        try:
            self._accept(new)
        except LogFullError:  # the end of the room comes without a warning when somebody else takes it
            self._reply(peer)
            return
        self._received = max(self._received, message.prev_index + len(message.entries))
        self.commit_to(min(self._leader_commit, self._received))
        is_news = not message.clock and not message.prev_index and not message.entries
        if not is_news and (not new or self.durable_index >= self._received):
            self._reply(peer)

    def _on_install(self, peer: str, message: Install) -> None:
        self._heard(peer, message.clock)
        if message.index > self.commit_index and self.storage.term_at(message.index) != message.entry_term:
            configuration = Configuration.decode(message.configuration)
            self.storage.reset(Snapshot(message.index, message.entry_term, configuration, message.state))
            self._replaced(message.index, message.index, configuration)
        self._received = max(self._received, message.index)
        self.commit_to(message.index)
        self._reply(peer)

    def _replaced(self, last_index: int, configured_at: int, configuration: Configuration) -> None:
        """The storage holds another log, durably."""
        self._syncing = None if self._syncing is None else last_index
        self.durable_index = last_index
        self._configurations = [(configured_at, configuration)]
        self.disk.configured(configuration)

    def adopted(self, configured_at: int, configuration: Configuration | None, now: float) -> None:
        """The owner has put a log into the storage, durably, which was copied from a member beside Raft and holds
        nothing but committed entries, and not fewer than the one before. This node does not lead.

        :param configured_at: which entry set the members, with what it set; 0 and None if they are still the first ones
        """
        self._advance(now)
        last = self.storage.last_index
        self._replaced(last, configured_at, configuration or self.disk.founders)
        self._received = max(self._received, last)
        self.commit_to(last)
        if self.leader is not None:
            self._reply(self.leader)

    def _heard(self, leader: str, clock: int) -> None:
        if self.leadership is not None:
            raise ProtocolError(f"{leader} and this node both lead in term {self.term}")
        if self.leader != leader:
            self._follow(self.term, leader)
            logger.info("%s follows %s in term %d", self.address, leader, self.term)
        self.role = Role.FOLLOWER
        self._leader_clock = max(self._leader_clock, clock)
        self._leader_contact = self.now
        self._election_deadline = self._draw_deadline()

    def _told_of_majority(self, contact: int) -> None:
        """The leader says when a majority heard it last, by this node's clock.

        That a leader speaks is not enough: one that is cut off together with this node does so until it steps down. And
        when its word arrives says nothing: it may have been under way for long, or have waited while this node was
        stopped.

        :param contact: see `Append`
        """
        heard = contact / 1e6 if contact else self.now  # release 0.1.0 does not say
        self._majority_contact = max(self._majority_contact, heard)

    def _holds(self, index: int, term: int) -> bool:
        """Whether the entry at `index` is the leader's. What is committed here is: every leader has it (section
        3.6.3).
        """
        if not index:
            return True  # heartbeats claim nothing; where a log begins is read from a file
        mine = self.storage.term_at(index)
        if index <= self.commit_index and mine is not None and mine != term:
            raise self._contradiction(
                f"the leader {self.leader} holds entry {index} of term {term}, this node committed one of term {mine}"
            )
        return index <= self.commit_index or mine == term

    def _contradiction(self, text: str) -> ConsensusError:
        """What it means that a leader has another entry where one is committed here. Either side may be of the past: a
        disk that does not belong, or a leader who was removed and does not know it.
        """
        if not self.disk.belongs:
            return RestoredError(text)
        knows_members = self._settled[0] == self.configuration_index
        if knows_members and self.leader is not None and self.configuration.get(self.leader) is None:
            return ProtocolError(f"{text}, and that leader is no member any more")
        return DivergedError(text)

    def _unknown(self, entries: Sequence[Entry]) -> Sequence[Entry]:
        """The part of `entries` from the first one on that this node does not hold, or holds differently.

        The fault (correction 2): pysyncobj 0.3.17 deletes everything behind `prev_index` before it looks at what it
        was sent, also for heartbeats and late duplicates, and so entries that it has acknowledged. The rule (3.5):
        delete only from the first entry that conflicts.

        Simulation: ``truncate-what-matches``, seed 1.
        """
        for number, entry in enumerate(entries):
            if not self._holds(entry.index, entry.term):
                return entries[number:]
        return ()

    def _accept(self, new: Sequence[Entry]) -> None:
        if not new:
            return
        first = new[0].index
        if first <= self.storage.last_index:
            self._truncate_from(first)
        self.storage.append(new)
        self._configured(new)

    def _truncate_from(self, index: int) -> None:
        """Removes a conflicting tail, and with it what rested on it: configurations, and the promise of a sync under
        way.

        The fault of a core with background syncs: it takes the end of a sync to cover the entries that came in the
        place of removed ones meanwhile. The rule (3.5, 4.1): neither an entry nor a configuration outlives its removal.

        Simulation: ``sync-covers-replaced``, seed 133; ``keep-truncated-configuration``, seed 30.
        """
        if index <= self.commit_index:
            raise self._contradiction(
                f"the leader {self.leader} holds another entry {index} than this node, where it is committed"
            )
        self.storage.truncate_from(index)
        self.durable_index = min(self.durable_index, index - 1)
        if self._syncing is not None:
            self._syncing = min(self._syncing, index - 1)
        while self.configuration_index >= index:
            self._configurations.pop()
        self.disk.configured(self.configuration)

    def _configured(self, entries: Sequence[Entry]) -> None:
        """Puts configurations among `entries` into effect.

        The fault of pysyncobj 0.3.17: after a restart a configuration counts again only once it is applied, so a node
        decides by an older one than the log holds. The rule (4.1): a server always uses the latest configuration in
        its log.

        Simulation: ``configure-when-committed``, seed 1.
        """
        for entry in entries:
            if entry.kind is Kind.CONFIGURATION:
                configuration = Configuration.decode(self.storage.control_body(entry))
                self._configurations.append((entry.index, configuration))
                self.disk.configured(configuration)

    def append_own(self, entries: Sequence[Entry]) -> None:
        """The leader's own entries go the same way as a follower's."""
        self.storage.append(entries)
        self._configured(entries)

    def _acknowledged(self) -> int:
        """How far the leader may count on this node: equal to the leader's log, and on disk.

        The fault (correction 4): pysyncobj 0.3.17 acknowledges what is in memory. After a power failure committed
        entries are gone from a majority. The rule (3.8): a server persists new entries before it acknowledges them.

        Simulation: ``acknowledge-unsynced``, seed 0.
        """
        return min(self._received, self.durable_index)

    def _reply(self, leader: str, rejected: int = 0, rejected_term: int = 0) -> None:
        hint = self.storage.last_at_most(rejected, rejected_term) if rejected else 0
        self._reported = self._acknowledged()
        identity = self.disk.identity
        reply = AppendReply(
            term=self.term,
            clock=self._leader_clock,
            match=self._reported,
            received=self._received,
            rejected=rejected,
            hint_index=hint if rejected else int(self.now * 1e6),
            hint_term=self._term_at(hint) if hint else 0,
            incarnation=identity.incarnation,
            belongs=identity.belongs,
            full=self.storage.low or not self.storage.writable,
        )
        self.send(leader, reply)

    def commit_to(self, index: int) -> None:
        """A majority has `index` on disk: the leader counted, and tells the others."""
        if index > self.commit_index:
            self.commit_index = index
            self._forget_old_configurations()

    def _forget_old_configurations(self) -> None:
        """Keeps the last committed one, to which a truncation may lead back, and those after it."""
        while len(self._configurations) > 1 and self._configurations[1][0] <= self.commit_index:
            self._configurations.pop(0)

    # Plumbing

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
                raise ProtocolError(f"{peer} sent a {type(message).__name__}, which is not expected here")

    def send(self, peer: str, message: Message) -> None:
        """For the next `take_messages`, if the peer is connected."""
        if peer in self.peers:
            self._outbox.append((peer, message))

    def _leading(self) -> Leadership:
        if self.leadership is None:
            raise NotLeaderError(self.leader)
        return self.leadership

    def _term_at(self, index: int) -> int:
        term = self.storage.term_at(index)
        if term is None:
            return 0
        return term

    def _advance(self, now: float) -> None:
        if now > self.now:
            self.now = now

    def _draw_deadline(self) -> float:
        return self.now + self.settings.election_timeout * (1 + self._dice.random())
