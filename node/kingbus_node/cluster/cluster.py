"""A node's part in its cluster: what the rest of the node holds on to.

`raft.core` decides, `loop` drives it. Whoever leads proposes by a `reign`; what is known of members is `roster`. A
cluster of one is the same, and commits alone.
"""

from __future__ import annotations

import logging
import math
import random
import secrets
import socket
import threading
import time
import uuid
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import partial

from kingbus_node.cluster.copying import (
    STREAM,
    CopyProgress,
    SegmentServer,
    doubt,
    mend,
)
from kingbus_node.cluster.feed import Feed
from kingbus_node.cluster.handshake import CONNECT_SECONDS
from kingbus_node.cluster.hello import (
    Hello,
    Purpose,
)
from kingbus_node.cluster.journal import Journal
from kingbus_node.cluster.loop import Loop
from kingbus_node.cluster.mender import Mender
from kingbus_node.cluster.options import ClusterOptions
from kingbus_node.cluster.reign import CommitListener, Reign, ReignListener, Reigns
from kingbus_node.cluster.roster import MemberKind, MemberStatus, Roster
from kingbus_node.cluster.transport import (
    StreamHandler,
    Transport,
)
from kingbus_node.config import Address
from kingbus_node.raft.configuration import Configuration, Member, MemberRole
from kingbus_node.raft.core import Raft
from kingbus_node.raft.errors import (
    ChangeRefusedError,
    DeadlineError,
    NotLeaderError,
    RaftError,
)
from kingbus_node.raft.own_cluster import check_birth, is_copy, stranger
from kingbus_node.raft.own_disk import successor
from kingbus_node.raft.settings import Settings
from kingbus_node.store.errors import CorruptLogError
from kingbus_node.store.log import Log
from kingbus_node.store.state import FACT_CLUSTER_UUID
from kingbus_node.store.transfer import CopyError, Staged

logger = logging.getLogger(__name__)

CLOSE_SECONDS = 5.0
"""How long `Cluster.close` waits for what was proposed to be committed."""
RECONNECT_SECONDS = 2.0
"""Longer than the longest pause between a peer's attempts to connect."""
CLAIM_SECONDS = CONNECT_SECONDS + RECONNECT_SECONDS
"""How long the members of an existing cluster get to reach a node before a new cluster is initialised on it: the time
for a pending connection attempt to fail, and for the next one to start.
"""
ASK_SECONDS = 5.0
"""How long a node may take to answer that is to become a member."""
NOWHERE = Address("nowhere", 0)
"""The address of a node that nobody can connect to."""


@dataclass(frozen=True, slots=True)
class Born:
    """A cluster was born: its id, and the number of the disk that it was born on."""

    cluster_id: str
    disk: int
    warnings: Sequence[str] = ()


class Cluster:
    """See the module. For any thread, but not for listeners, unless it says so. Owns the writing side of the log while
    it is open.
    """

    def __init__(
        self,
        log: Log,
        name: str,
        options: ClusterOptions,
        *,
        on_sync: Callable[[float], None] | None = None,
        on_commit: Callable[[float], None] | None = None,
        on_damage: Callable[[], None] = lambda: None,
        listener: socket.socket | None = None,
    ) -> None:
        """Listens, connects to its peers and takes part, from the moment that it is made.

        For metrics, and called in threads of its own: `on_sync` with the seconds that a sync took, `on_commit` with
        those from an entry being proposed here to its commit, `on_damage` for each damaged segment. `listener`: a
        socket that listens already, in the place of ``options.listen``. OSError: that cannot be used; PeerTlsError;
        StoreError.
        """
        tls = None
        if options.tls is not None:
            from kingbus_node.cluster.tls import PeerTls  # slow to import

            tls = PeerTls(options.tls)
        journal = Journal(log, min_free_bytes=options.min_free_bytes)
        _know_cluster(log, journal)
        listening = listener or (_listen(options.listen) if options.listen is not None else None)
        self.listens_at = NOWHERE if listening is None else Address(*listening.getsockname()[:2])
        """Where peers really arrive, the port known."""
        self._log = log
        self._name = name
        self._address = options.address or str(self.listens_at)
        self._options = options
        self._on_commit = on_commit
        self.new_disk_advice: Callable[[], str] = lambda: ""
        """Returns a text that replaces the suggestion to run `kingbus init`, or an empty string."""
        _move(journal, self._address, name, listens=listening is not None)
        settings = Settings(options.election_timeout)
        settings.append_bytes, settings.window_bytes = options.append_bytes, options.window_bytes
        dice = random.Random(secrets.randbits(64))
        raft = Raft(self._address, journal, settings, dice, time.monotonic())
        raft.suspended = stranger(raft.disk.identity.cluster, options.own_cluster)
        if raft.suspended is not None:
            logger.warning("this node does not lead: %s", raft.suspended)
        if listening is None:
            _be_alone(raft, name)
        self._raft = raft
        self._journal = journal

        self._contact = -math.inf
        self._loop = Loop(log, journal, raft, name, options, self, on_sync)
        self._reigns = Reigns(self._loop, log.commit_index, options.max_in_flight, self._not_leader)
        self._roster = Roster(raft, self._loop, name, options)
        self._transport = Transport(
            listening,
            self._address,
            self._greeting,
            self._loop.offer,
            tls=tls,
            patience=max(5.0, 3 * options.election_timeout),
            serves=self._is_peer,
        )
        self.mender = Mender(log, self.mend, self._doubt_tail, on_damage)
        journal.on_damage = self.mender.look
        log.heal = self._tell_of_damage
        self._segments = SegmentServer(log, options.copy_rate, self.mender.look)
        self._transport.serve_streams(STREAM, self._segments.serve)
        self._loop.start(self._transport)
        self.mender.start()
        if raft.disk.is_new:
            logger.info("%s", self._roster.waiting_for())

    # Birth

    def begin_cluster(
        self, *, cluster_id: str | None = None, disk: int | None = None, voters: int = 1, deadline: float
    ) -> Born:
        """A new cluster begins on this node's disk, which must be new. Returns when it leads, alone; the others are
        added. May wait for seconds: members of a cluster that count this node among them are heard of by then.

        ChangeRefusedError; DeadlineError; OSError if the disk fails. With a `cluster_id`, the new one's, the order can
        be given again; to the leader also with fewer `voters`.

        :param disk: the disk that is meant; refused when it is another one by now
        :param voters: how many there are to be before the cluster begins its work
        """
        known = self._raft.disk.identity
        self._check_disk(disk)
        if known.belongs and (cluster_id == known.cluster or (cluster_id is None and self.awaited_voters > voters)):
            self._await_fewer(voters, deadline)
            return Born(known.cluster, known.incarnation)
        check_birth(cluster_id, self._options.own_cluster)
        self._await_peers(deadline)
        with self._loop.lock:
            self._raft.begin_cluster(cluster_id or str(uuid.uuid4()), self._name, voters, time.monotonic())
        return self._founded(deadline)

    def _check_disk(self, disk: int | None) -> None:
        if disk not in (None, self.disk):
            raise ChangeRefusedError(
                f"this node has disk {self.disk}, not {disk}: that one was replaced, and with it what it held"
            )

    def check_new(self, cluster_id: str | None, disk: int | None) -> None:
        """ChangeRefusedError if that cluster could not begin here now. See `begin_cluster`."""
        self._check_disk(disk)
        check_birth(cluster_id, self._options.own_cluster)
        with self._loop.lock:
            self._raft.check_new()

    def begin_with(self, staged: Staged, cluster_id: str, deadline: float) -> Born:
        """As `begin_cluster`, with a log that names this node as the only member at its end. The caller has asked
        `check_new`, at least `CLAIM_SECONDS` ago. StoreError, too.
        """
        adopt = partial(self._journal.adopt_as, staged)
        with self._loop.lock:
            self._raft.begin_with(cluster_id, staged.state.term, adopt, time.monotonic())
        return self._founded(deadline)

    def _await_peers(self, deadline: float) -> None:
        """Give the nodes that count this one as a member time to connect: the network may have been down until now."""
        # On loopback no attempt is left pending: a connection is accepted or refused at once.
        direct = self.listens_at.is_loopback and self._address == str(self.listens_at)
        time.sleep(max(0.0, min(RECONNECT_SECONDS if direct else CLAIM_SECONDS, deadline - time.monotonic())))

    def _await_fewer(self, voters: int, deadline: float) -> None:
        """Whoever has changed his mind about how many there are to be need not wait for all that he wanted first."""
        if self.awaited_voters > voters:
            if not self.is_leader:
                raise ChangeRefusedError(
                    f"only the leader can go on with {voters} voters: it is {self.leader or 'away'}"
                )
            self.reign().change_members(lambda members: replace(members, awaited=voters), deadline)

    def begin_from_log(self, deadline: float) -> Born:
        """This node's log, as it is, becomes that of a new cluster of this node alone: for when the majority of the old
        one is gone for good. What only the others held is given up. Errors as `begin_cluster`; ChangeRefusedError
        while there is a leader, too.
        """
        if self.barred is not None:
            raise ChangeRefusedError(f"{self.barred}: it would not lead here")
        self._await_peers(deadline)
        with self._loop.lock:
            raft, now = self._raft, time.monotonic()
            members = [member.address for member in raft.configuration.members]
            if self._options.own_cluster is not None and is_copy(self._address, members):
                for peer in sorted(raft.peers):  # the loop ends these links, as the disk is of another cluster then
                    raft.disconnected(peer, now)
            raft.begin_from_log(successor(self.cluster_id), self._name, now)
        return self._founded(deadline)

    def _founded(self, deadline: float) -> Born:
        """What came of it, when this node leads: the next order may be for the leader."""
        self._loop.wake()
        reigns = self._reigns
        if not reigns.wait(lambda: reigns.current is not None or reigns.failure is not None, deadline):
            why = self.suspended or "is its disk full?"
            raise DeadlineError(f"the cluster has begun, but this node does not lead it yet: {why}")
        identity = self._raft.disk.identity
        return Born(identity.cluster, identity.incarnation)

    @property
    def cluster_id(self) -> str:
        """Which cluster this node's disk belongs to, empty for a new disk."""
        return self._raft.disk.identity.cluster

    @property
    def disk(self) -> int:
        """The number of this node's disk: another one, another number."""
        return self._raft.disk.identity.incarnation

    @property
    def votes(self) -> bool:
        """Whether this node has a vote, with the disk that it has."""
        raft = self._raft
        return raft.disk.belongs and raft.configuration.is_voter(raft.address)

    @property
    def awaited_voters(self) -> int:
        """How many voters there are to be before the cluster begins its work; 0 once there were so many."""
        return self._raft.configuration.awaited

    @property
    def members_change(self) -> bool:
        """Whether a change of the members is in the log, and not committed yet: it may still come to nothing."""
        return self._raft.configuration_index > self._raft.commit_index

    @property
    def waiting_for(self) -> str | None:
        """While this node is not in touch with a quorum: what it waits for, and what can be done; a sentence for
        people.
        """
        if not self.in_touch:
            return self._advice_for_new_disk() or self._roster.waiting_for()
        if not self.awaited_voters:
            return None
        now = f"the source is read when {self.awaited_voters} nodes vote, {len(self._raft.configuration.voters)} do"
        if self._options.own_cluster is not None:
            return now
        return f"{now}: add others, or say that fewer will do: `kingbus init --voters 1`"

    @property
    def is_new(self) -> bool:
        """Whether this node's disk is empty and belongs to no cluster."""
        return self._raft.disk.is_new

    def _advice_for_new_disk(self) -> str:
        with self._loop.lock:
            claimed = any(greeting.cluster for greeting in self._loop.greetings.values())
        return self.new_disk_advice() if self.is_new and not claimed and self._options.own_cluster is None else ""

    # Reigns

    def reign(self) -> Reign:
        """This node's reign, by which it proposes. NotLeaderError, ConsensusClosedError, ConsensusFailedError."""
        with self._loop.lock:
            self._reigns.refresh()
        return self._reigns.reign()

    def add_reign_listener(self, listener: ReignListener) -> None:
        """Calls ``listener(reign)`` now and from now on: with a reign when it can begin its work, for all that was ever
        committed is known here, and the voters are there that the cluster awaited; with None when it is over.

        Like all listeners it is called in Raft's thread, must be quick, and neither raise nor wait. Nothing else is
        committed before it has heard of the end of a reign.
        """
        self._reigns.add_reign_listener(listener)

    def add_commit_listener(self, listener: CommitListener) -> None:
        """Calls ``listener(commit_index)`` after each advance, when readers can see it already."""
        self._reigns.add_commit_listener(listener)

    @contextmanager
    def lend(self, reign: Reign, feed: Feed) -> Iterator[None]:
        """Have the Raft loop drive `feed` for the length of the block, or until it calls `Feed.dropped`."""
        self._loop.feed.attach(feed, reign)
        try:
            self._loop.wake()
            yield
        finally:
            self._loop.feed.detach(feed)

    def _not_leader(self) -> NotLeaderError:
        leader = self.leader
        return NotLeaderError(None if leader == self._name else leader)

    def wait_readable(self, index: int, deadline: float) -> bool:
        """Waits until readers of this node can see entry `index`, which another node says to be committed; False when
        `deadline` comes first. ConsensusClosedError, ConsensusFailedError.
        """
        return self._reigns.wait(lambda: self._reigns.is_readable(index), deadline)

    @property
    def commit_index(self) -> int:
        """The last committed entry that readers can see."""
        return self._reigns.commit_index

    @property
    def known_commit_index(self) -> int:
        """The last entry that may be committed as far as this node has heard: of a follower, what the leader has told;
        of a leader, the first entry of its term until that is committed. Not below ``commit_index``.
        """
        with self._loop.lock:
            return self._raft.known_commit_index

    @property
    def last_index(self) -> int:
        """The last entry in the log of this node."""
        return self._journal.last_index

    # What the node is

    @property
    def name(self) -> str:
        """This node's."""
        return self._name

    @property
    def address(self) -> str:
        """What it advertises."""
        return self._address

    @property
    def failure(self) -> Exception | None:
        """Why nothing is committed any more."""
        return self._reigns.failure

    @property
    def is_leader(self) -> bool:
        """Whether `reign` gives one."""
        return self._reigns.current is not None

    @property
    def term(self) -> int:
        """Raft's current term."""
        return self._raft.term

    @property
    def leader(self) -> str | None:
        """The name of the leader, None while there is none."""
        address = self._reigns.leader
        return None if address is None else self._roster.name_of(address)

    @property
    def leader_changes(self) -> int:
        """How many leaderships this node has heard of since it was started, its own included."""
        return self._reigns.leader_changes

    @property
    def in_touch(self) -> bool:
        """Whether this node was in touch with a majority within the last election timeout: as the leader, heard by it;
        as a follower, by a leader that was.
        """
        return time.monotonic() - self._contact <= self._raft.settings.election_timeout

    @property
    def contact(self) -> float:
        """When it was last (a `time.monotonic` value), or a little earlier, but never later; minus infinity for never,
        and while there is no leader. For listeners too.
        """
        return self._contact

    @property
    def suspended(self) -> str | None:
        """Why this node would not lead (its disk is full or hangs, it is being stopped), None while all is well. A full
        one leads if all are full, and takes nothing from the source.
        """
        return self._raft.suspended or self._journal.low_reason

    @property
    def barred(self) -> str | None:
        """Why this node, with the disk that it has now, may neither lead nor serve anybody: see ``own_cluster``."""
        return stranger(self.cluster_id, self._options.own_cluster)

    def suspend(self, reason: str | None) -> None:
        """With a `reason` this node hands over when it leads, and does not lead again until told None. What it finds
        out by itself (a full disk, a hanging one) it does and undoes by itself.
        """
        self._loop.suspend(reason)

    # Membership

    def members(self) -> list[MemberStatus]:
        """The members, sorted by address, learners included."""
        return self._roster.members()

    def add_member(
        self, name: str, address: str, *, role: MemberKind = "voter", priority: int = 0, deadline: float
    ) -> None:
        """Takes in a node, and returns when that is committed. A voter is a learner first, and votes by itself when it
        has caught up (`MemberStatus.joining`); a second voter does so together with a third. The node's own configured
        name and priority count once it has connected.

        NotLeaderError; ChangeRefusedError: the node does not answer, belongs to another cluster, or is a member
        already; DeadlineError, when that came first: the change may still be made. ValueError for an address that is
        none.
        """
        address, reign = str(Address.parse(address)), self.reign()
        name = self._candidate(name, address, deadline)
        if role == "witness":
            priority = min(priority, -1)
        member = Member(address, MemberRole.LEARNER if role == "learner" else MemberRole.JOINING, priority, name=name)

        def added(configuration: Configuration) -> Configuration:
            for known in configuration.members:
                if known.address == address:
                    raise ChangeRefusedError(f"{known.name or address} ({address}) is a member already")
                if known.name == name:
                    raise ChangeRefusedError(
                        f"the node at {address} is called {name}, and so is the member at {known.address}: "
                        "give it another node.name in its configuration, and start it again"
                    )
            return configuration.with_member(member)

        reign.change_members(added, deadline)

    def _candidate(self, name: str, address: str, deadline: float) -> str:
        """The name of the node at an address, which may become a member. ChangeRefusedError says why it may not."""
        if self.listens_at is NOWHERE:
            raise ChangeRefusedError(
                "nobody can connect to this node: set raft.listen (and raft.advertise, where the others reach it), and "
                "start it again"
            )
        if address == self._address:
            raise ChangeRefusedError(f"{address} is this node itself")
        patience = min(deadline, time.monotonic() + ASK_SECONDS)
        try:
            there = self._transport.ask_who(address, patience)
            self._transport.check_way_back(address, patience)
        except (OSError, RaftError) as error:
            raise ChangeRefusedError(
                f"{address} cannot join: {str(error) or type(error).__name__}. A node is started first, and added then"
            ) from error
        with self._loop.lock:
            members = self._raft.configuration.members
        disks = {self.disk: self._name} | {m.incarnation: m.name for m in members if m.address != address}
        if there.incarnation in disks:
            raise ChangeRefusedError(
                f"{address} has a copy of the disk of {disks[there.incarnation]}: give it an empty one, and start it"
            )
        return there.name if name in ("", address) else name

    def remove_member(self, name: str, deadline: float) -> None:
        """Removes the member of that name or address, and returns when that is committed. The leader may be removed: it
        hands over then. Errors as `add_member`; ChangeRefusedError for one that is no member, the last voter, or one
        without which too few of the others would be there.
        """

        def removed(configuration: Configuration) -> Configuration:
            address = self._roster.find(name)
            if address is None:
                raise ChangeRefusedError(f"there is no member {name}: {self._roster.names()} are")
            return configuration.without(address)

        self.reign().change_members(removed, deadline)

    def transfer(self, name: str | None, deadline: float) -> str:
        """Hands leadership to the member of that name or address (None: to the voter that is best placed), and returns
        the name of the leader that came of it. NotLeaderError, ChangeRefusedError, DeadlineError.
        """
        reign, reigns = self.reign(), self._reigns
        with self._loop.lock:
            target = None if name is None else self._roster.find(name)
            if name is not None and target is None:
                raise ChangeRefusedError(f"there is no member {name}: {self._roster.names()} are")
            chosen = self._raft.transfer(target, time.monotonic())
            reigns.refresh()
        self._loop.wake()

        def is_settled() -> bool:
            if not reign.over:
                return reigns.successor is None
            return reigns.leader is not None or reigns.failure is not None or reigns.closed

        chosen_name = self._roster.name_of(chosen)
        if not reigns.wait(is_settled, deadline):
            raise DeadlineError(f"{chosen_name} did not take over in time; it may still")
        leader = self.leader
        if not reign.over or leader is None:
            raise ChangeRefusedError(f"{chosen_name} did not take over")
        return leader

    def address_of(self, name: str) -> str | None:
        """The address of the member of that name, None for a name that is not known."""
        return self._roster.address_of(name)

    def info_of(self, name: str) -> Mapping[str, str]:
        """What the member of that name (or address) told of itself when it connected last, see `ClusterOptions.info`;
        empty as long as nothing was heard of it.
        """
        return self._roster.info_of(name)

    @property
    def copying(self) -> CopyProgress | None:
        """How far this node is with copying the log from another one; None when it does not do so."""
        progress = self._loop.copier.progress
        return None if progress is None else replace(progress, peer=self._roster.name_of(progress.peer))

    @property
    def lacks_room(self) -> bool:
        """Whether the disk is full, or will be soon: with the rest of the copy that is under way."""
        progress = self._loop.copier.progress
        return self._journal.lacks_room(0 if progress is None else progress.total_bytes - progress.done_bytes)

    def mend(self, first_index: int) -> str:
        """Writes what another member holds over what is damaged in the segment that begins with that entry; gives the
        member's name. Waits; not from a listener.

        CopyError if nobody has it; StoreError if there is no such segment here.
        """
        if len(self.members()) < 2:
            raise CopyError(
                "this cluster has no other node that could have a copy. Purge the binlogs that lie in it, or begin "
                "again from the source with an empty data directory"
            )
        problems = []
        for member in self.members():
            if member.address == self.address or not member.reachable:
                continue
            try:
                mend(self._log, first_index, member.address, self.open_stream)
            except (CopyError, OSError, RaftError) as error:
                problems.append(f"{member.name}: {error}")
            else:
                self._journal.forget_reads()
                return member.name
        raise CopyError(f"nobody has an intact copy: {'; '.join(problems) or 'no other member is connected'}")

    def _doubt_tail(self, index: int | None) -> bool:
        """See `Mender`. Who can't read his own tail can't give it to others: he gives it up, or does not lead."""
        with self._loop.lock:
            self._journal.forget_reads()
            given_up = index is None or self._raft.give_up(index, time.monotonic())
            self._journal.spoiled = 0 if given_up or index is None else index
            self._reigns.refresh()
        self._loop.wake()
        return given_up

    def _tell_of_damage(self, damage: CorruptLogError) -> bool:
        """See `Log.heal`: whoever has met it tries again by himself."""
        self.mender.look(damage.segment or 0)
        return False

    def doubted(self, address: str, entry: int) -> None:
        """See `loop.Observer.doubted`."""

        def tell() -> None:
            try:
                doubt(entry, address, self.open_stream)
            except (OSError, RaftError) as error:
                logger.info("%s was not told that its entry %d is damaged: %s", address, entry, error)

        try:
            threading.Thread(target=tell, name="doubt", daemon=True).start()
        except RuntimeError as error:  # the limit of threads is reached: it finds out by itself
            logger.info("%s was not told that its entry %d is damaged: %s", address, entry, error)

    # Streams beside Raft

    def serve_streams(self, kind: str, handler: StreamHandler) -> None:
        """See `Transport.serve_streams`."""
        self._transport.serve_streams(kind, handler)

    @contextmanager
    def open_stream(
        self, address: str, kind: str, deadline: float, info: Mapping[str, str] | None = None
    ) -> Iterator[socket.socket]:
        """See `Transport.open_stream`."""
        with self._transport.open_stream(address, kind, deadline, info) as connection:
            yield connection

    def _is_peer(self, address: str) -> bool:
        """Whether a node may have this one's log, and order purges: who was removed still has his certificate.

        A node that is behind may not know yet that its leader is a member.
        """
        raft = self._raft
        return address == raft.leader or raft.configuration.get(address) is not None

    def _greeting(self, purpose: Purpose, link: int, receiver: str) -> Hello:
        with self._loop.lock:
            greeting = self._raft.greeting(receiver)
        return Hello(
            purpose=purpose,
            link=link,
            incarnation=greeting.incarnation,
            sender=self._address,
            receiver=receiver,
            name=self._name,
            priority=self._options.priority,
            cluster=greeting.cluster,
            info=self._options.info,
            remembered=greeting.remembered,
        )

    # The loop's observer

    def changed(self, raft: Raft) -> None:
        """See `loop.Observer.changed`."""
        self._contact = raft.contact
        self._reigns.refresh()

    def committed(self, index: int) -> None:
        """See `loop.Observer.committed`."""
        done = self._reigns.committed(index)
        if self._on_commit is not None:
            now = time.monotonic()
            for proposal in done:
                for _ in range(proposal.count):
                    self._on_commit(now - proposal.time)

    def tell(self) -> None:
        """See `loop.Observer.tell`."""
        self._reigns.tell()

    def failed(self, error: Exception) -> None:
        """See `loop.Observer.failed`."""
        self._contact = -math.inf
        self._reigns.abdicate(error)

    # The end

    def close(self) -> None:
        """Commits what was proposed, if it can, and stops. The log stays open: it belongs to the caller."""
        if not self._reigns.close(CLOSE_SECONDS):
            return
        self._segments.close()
        self._transport.close()
        self.mender.close()
        self._loop.close()
        self._contact = -math.inf
        self._reigns.abdicate()


def _listen(address: Address) -> socket.socket:
    family, kind, protocol, _, where = socket.getaddrinfo(
        address.host, address.port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
    )[0]
    listening = socket.socket(family, kind, protocol)
    try:
        listening.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listening.bind(where)
        listening.listen(64)
    except OSError as error:
        listening.close()
        raise OSError(error.errno, f"raft.listen {address} cannot be used: {error.strerror}") from error
    return listening


def _know_cluster(log: Log, journal: Journal) -> None:
    """Release 0.1.0 kept the cluster's id in the log alone."""
    identity, known = journal.identity(), log.state.facts.get(FACT_CLUSTER_UUID)
    if not identity.cluster and not identity.outdated and isinstance(known, str):
        journal.save_identity(replace(identity, cluster=known))


def _move(journal: Journal, address: str, name: str, *, listens: bool) -> None:
    """A cluster of one goes where its node goes: nobody else knows its address.

    But a node with another address *and* another name may be a copy of the first one's machine, made to be the second
    node, and would lead beside it. It is no member then, and does nothing without an order.
    """
    identity = journal.identity()
    founders = identity.founders
    if len(founders.members) != 1 or founders.members[0].address == address:
        return
    (first,) = founders.members
    if listens and first.address != str(NOWHERE) and first.name not in ("", name):
        return
    moved = replace(founders, members=(replace(first, address=address, name=name),))
    journal.save_identity(replace(identity, founders=moved))


def _be_alone(raft: Raft, name: str) -> None:
    """A node that nobody can connect to is a cluster of its own. RaftError if its disk belongs to a greater one."""
    if raft.disk.is_new:
        raft.begin_cluster(str(uuid.uuid4()), name, 1, time.monotonic())
    members, identity = raft.configuration.members, raft.disk.identity
    if identity.outdated and not identity.cluster and {member.address for member in members} <= {raft.address}:
        raft.begin_from_log(
            str(uuid.uuid4()), name, time.monotonic()
        )  # its identity was lost, and it never knew others
    if not raft.configuration.is_voter(raft.address):
        told = ", ".join(member.address for member in members) or "others"
        raise RaftError(
            f"this disk belongs to a cluster of nodes that reach one another ({told}): expected raft.listen, and "
            "raft.advertise as it was"
        )
    raft.hurry()
