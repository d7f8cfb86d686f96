"""The interface between Raft and the rest of the node.

`raft.core` makes the decisions and `loop` drives it. The leader proposes through its `leader_term`, and `members`
reports on the members. A single-node cluster runs the same code, and is its own quorum.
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

from kingbus_node.cluster.feed import Feed
from kingbus_node.cluster.journal import Journal
from kingbus_node.cluster.leader_term import CommitListener, Reign, ReignListener, Reigns
from kingbus_node.cluster.log_transfer import STREAM, CopyProgress, SegmentServer, doubt, mend
from kingbus_node.cluster.loop import Loop
from kingbus_node.cluster.members import MemberKind, MemberStatus, Roster
from kingbus_node.cluster.options import ClusterOptions
from kingbus_node.cluster.repair import Mender
from kingbus_node.cluster.transport.handshake import CONNECT_SECONDS
from kingbus_node.cluster.transport.hello import Hello, Purpose
from kingbus_node.cluster.transport.transport import StreamHandler, Transport
from kingbus_node.raft.configuration import Configuration, Member, MemberRole
from kingbus_node.raft.core import Raft
from kingbus_node.raft.errors import (
    ChangeRefusedError,
    DeadlineError,
    NotLeaderError,
    RaftError,
)
from kingbus_node.raft.expected_cluster import check_birth, is_copy, stranger
from kingbus_node.raft.incarnation import successor
from kingbus_node.raft.settings import Settings
from kingbus_node.store.errors import CorruptLogError
from kingbus_node.store.log import Log
from kingbus_node.store.state import FACT_CLUSTER_UUID
from kingbus_node.store.transfer import CopyError, Staged
from kingbus_node.util.addresses import Address
from kingbus_node.util.standalone import NO_ADDRESS

logger = logging.getLogger(__name__)

CLOSE_SECONDS = 5.0
"""Seconds that `Cluster.close` waits for outstanding proposals to commit."""
RECONNECT_SECONDS = 2.0
"""Longer than the longest pause between a peer's attempts to connect."""
CLAIM_SECONDS = CONNECT_SECONDS + RECONNECT_SECONDS
"""How long the members of an existing cluster get to reach a node before a new cluster is initialised on it: the time
for a pending connection attempt to fail, and for the next one to start.
"""
ASK_SECONDS = 5.0
"""Seconds that a prospective member has to respond."""
NOWHERE = Address(NO_ADDRESS.partition(":")[0], 0)
"""The address of a node without ``raft.listen``."""


@dataclass(frozen=True, slots=True)
class Born:
    """The result of a bootstrap: the cluster id, and in `disk` the incarnation of the bootstrapping node."""

    cluster_id: str
    disk: int
    warnings: Sequence[str] = ()


class Cluster:
    """This node's part in its cluster, and the log's only writer. Thread-safe; listeners may use only what says so."""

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
        """Start listening, connect to the peers and run Raft. Raises OSError, PeerTlsError or StoreError.

        :param on_sync: receives the seconds that each sync took. All three callbacks are for metrics, and run in
            background threads
        :param on_commit: receives the seconds from proposal to commit of each entry proposed here
        :param on_damage: is called once for each corrupt segment
        :param listener: a listening socket to use instead of ``options.listen``
        """
        tls = None
        if options.tls is not None:
            from kingbus_node.cluster.transport.tls import PeerTls  # slow to import

            tls = PeerTls(options.tls)
        journal = Journal(log, min_free_bytes=options.min_free_bytes)
        _know_cluster(log, journal)
        listening = listener or (_listen(options.listen) if options.listen is not None else None)
        self.listens_at = NOWHERE if listening is None else Address(*listening.getsockname()[:2])
        """The bound address, with the actual port."""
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
            logger.warning("this node cannot be leader: %s", raft.suspended)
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

    # Bootstrap

    def begin_cluster(
        self, *, cluster_id: str | None = None, disk: int | None = None, voters: int = 1, deadline: float
    ) -> Born:
        """Bootstrap a cluster on this node's new data directory, and return once the node is its leader.

        It first waits a few seconds for any cluster that lists this node as a member to connect. The command may be
        repeated with the same `cluster_id`; on the leader, a repeat may also lower `voters`. Raises ChangeRefusedError,
        DeadlineError, or OSError if the disk fails.

        :param disk: the expected incarnation; the command is refused if the node has another
        :param voters: the number of voters to wait for before reading from the source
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
                f"this node's data directory was replaced: its incarnation (disk) is {self.disk}, not {disk}"
            )

    def check_new(self, cluster_id: str | None, disk: int | None) -> None:
        """Raise ChangeRefusedError if that cluster could not be bootstrapped here now. See `begin_cluster`."""
        self._check_disk(disk)
        check_birth(cluster_id, self._options.own_cluster)
        with self._loop.lock:
            self._raft.check_new()

    def begin_with(self, staged: Staged, cluster_id: str, deadline: float) -> Born:
        """Like `begin_cluster`, from a staged log whose last configuration has only this node. May raise StoreError.

        The caller must have called `check_new` at least `CLAIM_SECONDS` ago.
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
        """Lower the number of voters that the cluster waits for, if it is above `voters`."""
        if self.awaited_voters > voters:
            if not self.is_leader:
                raise ChangeRefusedError(
                    f"only the leader can lower the number of voters to {voters}: it is {self.leader or 'unknown'}"
                )
            self.reign().change_members(lambda members: replace(members, awaited=voters), deadline)

    def begin_from_log(self, deadline: float) -> Born:
        """Force a new single-node cluster from this node's log: see ``Raft.begin_from_log``.

        Raises the same errors as `begin_cluster`.
        """
        if self.barred is not None:
            raise ChangeRefusedError(f"cannot bootstrap: {self.barred}")
        self._await_peers(deadline)
        with self._loop.lock:
            raft, now = self._raft, time.monotonic()
            members = [member.address for member in raft.configuration.members]
            if self._options.own_cluster is not None and is_copy(self._address, members):
                for peer in sorted(raft.peers):  # the loop closes these links, because the cluster id changes
                    raft.disconnected(peer, now)
            raft.begin_from_log(successor(self.cluster_id), self._name, now)
        return self._founded(deadline)

    def _founded(self, deadline: float) -> Born:
        """Wait until this node is the leader, which the next command may require, and return the result."""
        self._loop.wake()
        reigns = self._reigns
        if not reigns.wait(lambda: reigns.current is not None or reigns.failure is not None, deadline):
            why = self.suspended or "check whether its disk is full"
            raise DeadlineError(f"the cluster was bootstrapped, but this node is not its leader yet: {why}")
        identity = self._raft.disk.identity
        return Born(identity.cluster, identity.incarnation)

    @property
    def cluster_id(self) -> str:
        """The cluster id of this node's data directory; empty if it is new."""
        return self._raft.disk.identity.cluster

    @property
    def disk(self) -> int:
        """The incarnation of this node's data directory."""
        return self._raft.disk.identity.incarnation

    @property
    def votes(self) -> bool:
        """Whether this node is a voter and its incarnation is admitted."""
        raft = self._raft
        return raft.disk.belongs and raft.configuration.is_voter(raft.address)

    @property
    def awaited_voters(self) -> int:
        """The number of voters to wait for before reading from the source; 0 once it was reached."""
        return self._raft.configuration.awaited

    @property
    def members_change(self) -> bool:
        """Whether the log holds an uncommitted membership change, which may still be discarded."""
        return self._raft.configuration_index > self._raft.commit_index

    @property
    def waiting_for(self) -> str | None:
        """A status message with advice, while this node lacks quorum contact or the cluster waits for voters."""
        if not self.in_touch:
            return self._advice_for_new_disk() or self._roster.waiting_for()
        if not self.awaited_voters:
            return None
        now = (
            f"waiting for {self.awaited_voters} voters (now {len(self._raft.configuration.voters)}) to read the source"
        )
        if self._options.own_cluster is not None:
            return now
        return f"{now}: run `kingbus members add`, or `kingbus init --voters 1` to start with fewer"

    @property
    def is_new(self) -> bool:
        """Whether this node's data directory is empty and belongs to no cluster."""
        return self._raft.disk.is_new

    def _advice_for_new_disk(self) -> str:
        with self._loop.lock:
            claimed = any(greeting.cluster for greeting in self._loop.greetings.values())
        return self.new_disk_advice() if self.is_new and not claimed and self._options.own_cluster is None else ""

    # Leader terms

    def reign(self) -> Reign:
        """Return the current leader term. Raises NotLeaderError, ConsensusClosedError or ConsensusFailedError."""
        with self._loop.lock:
            self._reigns.refresh()
        return self._reigns.reign()

    def add_reign_listener(self, listener: ReignListener) -> None:
        """Call `listener` now and on every change: with a leader term when it is ready, and with None when it ends.

        A term is ready once all earlier commits are applied here and the awaited voters have joined. Nothing more is
        committed until the listener has heard of its end. All listeners run in Raft's thread, and must not block or
        raise.
        """
        self._reigns.add_reign_listener(listener)

    def add_commit_listener(self, listener: CommitListener) -> None:
        """Call ``listener(commit_index)`` after each advance, once readers can see the entries."""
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
        """Wait until entry `index`, which another node reports as committed, is readable on this node.

        Returns False at `deadline`. Raises ConsensusClosedError or ConsensusFailedError.
        """
        return self._reigns.wait(lambda: self._reigns.is_readable(index), deadline)

    @property
    def commit_index(self) -> int:
        """The last committed entry that readers can see."""
        return self._reigns.commit_index

    @property
    def known_commit_index(self) -> int:
        """The last entry that may be committed; never below ``commit_index``. See ``Raft.known_commit_index``."""
        with self._loop.lock:
            return self._raft.known_commit_index

    @property
    def last_index(self) -> int:
        return self._journal.last_index

    # Node status

    @property
    def name(self) -> str:
        return self._name

    @property
    def address(self) -> str:
        return self._address

    @property
    def failure(self) -> Exception | None:
        """The error that stopped Raft on this node, or None."""
        return self._reigns.failure

    @property
    def is_leader(self) -> bool:
        return self._reigns.current is not None

    @property
    def term(self) -> int:
        return self._raft.term

    @property
    def leader(self) -> str | None:
        """The name of the leader, None while there is none."""
        address = self._reigns.leader
        return None if address is None else self._roster.name_of(address)

    @property
    def leader_changes(self) -> int:
        """The number of leader terms that this node has seen since it started, including its own."""
        return self._reigns.leader_changes

    @property
    def in_touch(self) -> bool:
        """Whether this node had quorum contact within the last election timeout, as leader or through its leader."""
        return time.monotonic() - self._contact <= self._raft.settings.election_timeout

    @property
    def contact(self) -> float:
        """A lower bound on the `time.monotonic` of the last quorum contact: see ``Raft.contact``. For listeners too."""
        return self._contact

    @property
    def suspended(self) -> str | None:
        """Why this node avoids being leader (a full or hanging disk, shutdown), or None.

        If all nodes are low on space, one still leads, but accepts nothing from the source.
        """
        return self._raft.suspended or self._journal.low_reason

    @property
    def barred(self) -> str | None:
        """Why this node may neither lead nor serve with its data directory, or None: see ``raft.expected_cluster``."""
        return stranger(self.cluster_id, self._options.own_cluster)

    def suspend(self, reason: str | None) -> None:
        """Transfer the leadership and stop campaigning, until called with None. A bad disk does this by itself."""
        self._loop.suspend(reason)

    # Membership

    def members(self) -> list[MemberStatus]:
        """Return the members, including learners, sorted by address."""
        return self._roster.members()

    def add_member(
        self, name: str, address: str, *, role: MemberKind = "voter", priority: int = 0, deadline: float
    ) -> None:
        """Add a member, and return once the change is committed.

        A voter joins as a learner, and is promoted when it has caught up (`MemberStatus.joining`). The second voter is
        promoted only together with a third. Once the node connects, its own configured name and priority apply.

        :raises ChangeRefusedError: the node does not respond, belongs to another cluster, or is already a member
        :raises DeadlineError: the change may still take effect
        :raises NotLeaderError, ValueError: this node is not the leader, or `address` is invalid
        """
        address, reign = str(Address.parse(address)), self.reign()
        name = self._candidate(name, address, deadline)
        if role == "witness":
            priority = min(priority, -1)
        member = Member(address, MemberRole.LEARNER if role == "learner" else MemberRole.JOINING, priority, name=name)

        def added(configuration: Configuration) -> Configuration:
            for known in configuration.members:
                if known.address == address:
                    raise ChangeRefusedError(f"{known.name or address} ({address}) is already a member")
                if known.name == name:
                    raise ChangeRefusedError(
                        f"the node at {address} has the same name, {name}, as the member at {known.address}: "
                        "change its node.name and restart it"
                    )
            return configuration.with_member(member)

        reign.change_members(added, deadline)

    def _candidate(self, name: str, address: str, deadline: float) -> str:
        """Check that the node at `address` may join, and return its name. Raises ChangeRefusedError if it may not."""
        if self.listens_at is NOWHERE:
            raise ChangeRefusedError(
                "this node does not accept connections from other nodes: set raft.listen (and raft.advertise, if they "
                "reach it at another address) and restart it"
            )
        if address == self._address:
            raise ChangeRefusedError(f"{address} is this node's own address")
        patience = min(deadline, time.monotonic() + ASK_SECONDS)
        try:
            there = self._transport.ask_who(address, patience)
            self._transport.check_way_back(address, patience)
        except (OSError, RaftError) as error:
            raise ChangeRefusedError(
                f"cannot add {address}: {str(error) or type(error).__name__}. "
                "Check that the node is running, and that this is its Raft address (raft.listen or raft.advertise)"
            ) from error
        with self._loop.lock:
            members = self._raft.configuration.members
        disks = {self.disk: self._name} | {m.incarnation: m.name for m in members if m.address != address}
        if there.incarnation in disks:
            raise ChangeRefusedError(
                f"{address} has a copy of the data directory of {disks[there.incarnation]}: empty it and restart"
            )
        return there.name if name in ("", address) else name

    def remove_member(self, name: str, deadline: float) -> None:
        """Remove the member with this name or address, and return once the change is committed.

        A removed leader transfers its leadership. Raises the errors of `add_member`; ChangeRefusedError means an
        unknown member, the last voter, or a removal that would lose the quorum.
        """

        def removed(configuration: Configuration) -> Configuration:
            address = self._roster.find(name)
            if address is None:
                raise ChangeRefusedError(f"there is no member {name}: the members are {self._roster.names()}")
            return configuration.without(address)

        self.reign().change_members(removed, deadline)

    def transfer(self, name: str | None, deadline: float) -> str:
        """Transfer leadership to the member with this name or address, or to the best voter if `name` is None.

        Returns the new leader's name. Raises NotLeaderError, ChangeRefusedError or DeadlineError.
        """
        reign, reigns = self.reign(), self._reigns
        with self._loop.lock:
            target = None if name is None else self._roster.find(name)
            if name is not None and target is None:
                raise ChangeRefusedError(f"there is no member {name}: the members are {self._roster.names()}")
            chosen = self._raft.transfer(target, time.monotonic())
            reigns.refresh()
        self._loop.wake()

        def is_settled() -> bool:
            if not reign.over:
                return reigns.successor is None
            return reigns.leader is not None or reigns.failure is not None or reigns.closed

        chosen_name = self._roster.name_of(chosen)
        if not reigns.wait(is_settled, deadline):
            raise DeadlineError(f"leadership transfer to {chosen_name} timed out; it may still complete")
        leader = self.leader
        if not reign.over or leader is None:
            raise ChangeRefusedError(f"leadership transfer to {chosen_name} failed")
        return leader

    def address_of(self, name: str) -> str | None:
        """Return the address of the member with this name, or None."""
        return self._roster.address_of(name)

    def info_of(self, name: str) -> Mapping[str, str]:
        """Return the `ClusterOptions.info` from the last greeting of this member (name or address); empty if none."""
        return self._roster.info_of(name)

    @property
    def copying(self) -> CopyProgress | None:
        """The progress of copying the log from another node, or None if no copy is running."""
        progress = self._loop.copier.progress
        return None if progress is None else replace(progress, peer=self._roster.name_of(progress.peer))

    @property
    def lacks_room(self) -> bool:
        """Whether the disk is full or nearly full, counting the remainder of a running copy."""
        progress = self._loop.copier.progress
        return self._journal.lacks_room(0 if progress is None else progress.total_bytes - progress.done_bytes)

    def mend(self, first_index: int) -> str:
        """Repair the segment that starts at `first_index` from another member, and return that member's name.

        Blocks. Raises CopyError if no member has an intact copy, or StoreError if there is no such segment here.
        """
        if len(self.members()) < 2:
            raise CopyError(
                "this cluster has no other node to repair from. Purge the binlogs in the corrupt segment, or read them "
                "from the source again with an empty data directory"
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
        raise CopyError(f"no member has an intact copy: {'; '.join(problems) or 'no other member is connected'}")

    def _doubt_tail(self, index: int | None) -> bool:
        """Discard the corrupt uncommitted tail from `index` on if that is safe, and return whether it is gone.

        Otherwise this node must not lead, because it could not replicate those entries. None: the tail is intact.
        """
        with self._loop.lock:
            self._journal.forget_reads()
            given_up = index is None or self._raft.give_up(index, time.monotonic())
            self._journal.spoiled = 0 if given_up or index is None else index
            self._reigns.refresh()
        self._loop.wake()
        return given_up

    def _tell_of_damage(self, damage: CorruptLogError) -> bool:
        """Schedule a repair, as `Log.heal`. Returns False: the reader that hit the corruption retries by itself."""
        self.mender.look(damage.segment or 0)
        return False

    def doubted(self, address: str, entry: int) -> None:

        def tell() -> None:
            try:
                doubt(entry, address, self.open_stream)
            except (OSError, RaftError) as error:
                logger.info("cannot notify %s that its entry %d is corrupt: %s", address, entry, error)

        try:
            threading.Thread(target=tell, name="doubt", daemon=True).start()
        except RuntimeError as error:  # thread limit; the peer will detect the corruption by itself
            logger.info("cannot notify %s that its entry %d is corrupt: %s", address, entry, error)

    # Streams outside Raft: see `Transport`

    def serve_streams(self, kind: str, handler: StreamHandler) -> None:
        self._transport.serve_streams(kind, handler)

    @contextmanager
    def open_stream(
        self, address: str, kind: str, deadline: float, info: Mapping[str, str] | None = None
    ) -> Iterator[socket.socket]:
        with self._transport.open_stream(address, kind, deadline, info) as connection:
            yield connection

    def _is_peer(self, address: str) -> bool:
        """Return whether a node may copy the log and send commands. A removed node still has a valid certificate.

        The leader always may, because a lagging node may not know yet that its leader is a member.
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

    # The methods of `loop.Observer`

    def changed(self, raft: Raft) -> None:
        self._contact = raft.contact
        self._reigns.refresh()

    def committed(self, index: int) -> None:
        done = self._reigns.committed(index)
        if self._on_commit is not None:
            now = time.monotonic()
            for proposal in done:
                for _ in range(proposal.count):
                    self._on_commit(now - proposal.time)

    def tell(self) -> None:
        self._reigns.tell()

    def failed(self, error: Exception) -> None:
        self._contact = -math.inf
        self._reigns.abdicate(error)

    # Shutdown

    def close(self) -> None:
        """Wait briefly for outstanding proposals to commit, and stop. The caller still owns the open log."""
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
        raise OSError(error.errno, f"cannot listen on raft.listen {address}: {error.strerror}") from error
    return listening


def _know_cluster(log: Log, journal: Journal) -> None:
    """Copy the cluster id into the identity file. Release 0.1.0 kept it only in the log."""
    identity, known = journal.identity(), log.state.facts.get(FACT_CLUSTER_UUID)
    if not identity.cluster and not identity.outdated and isinstance(known, str):
        journal.save_identity(replace(identity, cluster=known))


def _move(journal: Journal, address: str, name: str, *, listens: bool) -> None:
    """Update the address of a single-node cluster to its node's current one. No peer depends on the old address.

    If both the address *and* the name have changed, the host may be a clone that is meant to become a second node. It
    would be a second leader, so it is left as a non-member that waits for a command.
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
    """Run a node without ``raft.listen`` as a single-node cluster. Raises RaftError if it belongs to a larger one."""
    if raft.disk.is_new:
        raft.begin_cluster(str(uuid.uuid4()), name, 1, time.monotonic())
    members, identity = raft.configuration.members, raft.disk.identity
    if identity.outdated and not identity.cluster and {member.address for member in members} <= {raft.address}:
        # The identity file was lost, but the log has never had another member.
        raft.begin_from_log(str(uuid.uuid4()), name, time.monotonic())
    if not raft.configuration.is_voter(raft.address):
        addresses = ", ".join(member.address for member in members) or "members unknown"
        raise RaftError(
            f"this data directory belongs to a networked cluster ({addresses}): set raft.listen, and set "
            "raft.advertise to its previous value"
        )
    raft.hurry()
