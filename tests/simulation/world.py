"""A cluster in virtual time: nodes, disks, the network and an event queue.

The seed decides everything. Nothing depends on the real clock, string hashes or set order, so a seed replays exactly.
"""

import heapq
import random
from bisect import bisect_left
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field

from kingbus_node.cluster.driver import Driver
from kingbus_node.cluster.leader_term import LeaderTerm, LeaderTermTracker
from kingbus_node.raft.configuration import Configuration, Member, MemberRole
from kingbus_node.raft.core import Raft
from kingbus_node.raft.errors import ConsensusError, NotLeaderError, OutdatedLogError, ProtocolError
from kingbus_node.raft.incarnation import DurableProgress
from kingbus_node.raft.leadership import Leadership
from kingbus_node.raft.messages import Append, Message
from kingbus_node.raft.pace import PaceMeter
from kingbus_node.raft.settings import Settings
from kingbus_node.raft.storage import Identity
from kingbus_node.serve.read_lease import ReadLease

from .checks import Ledger, ViolationError
from .disk import Disk, Text
from .disk_faults import DiskFaults
from .network import Network, Profile
from .source import Reader

MAX_STEPS = 100_000
"""Several times what any seed needs."""
ISOLATION = 3
"""Election timeouts without quorum contact after which a node stops serving."""
REPORT_SECONDS = 0.25
"""The interval at which nodes report their durable progress to each other."""


@dataclass(slots=True)
class Rules:
    """The classes under test. A mutation replaces one of them.

    :param disk_class: the simulated disk, which a mutation may make lose more than it should
    :param reader_class: the leader's reader of the source
    """

    raft_class: type[Raft] = Raft
    disk_class: type[Disk] = Disk
    reader_class: type[Reader] = Reader
    lease_class: type[ReadLease] = ReadLease
    tracker_class: type[LeaderTermTracker] = LeaderTermTracker
    driver_class: type[Driver] = Driver
    meter_class: type[PaceMeter] = PaceMeter


@dataclass(slots=True)
class DiskProfile:
    """The timing of a sync: its mean duration in seconds, and the probability that it takes 100 times as long."""

    usual: float = 0.004
    slow: float = 0.01


@dataclass(slots=True)
class Node:
    """One running process."""

    address: str
    disk: Disk
    raft: Raft
    rng: random.Random
    clock_ahead: float
    checked_commit: int = 0
    paused_until: float = 0.0
    alive: bool = True
    armed: float = float("inf")
    peers: set[str] = field(default_factory=set)
    greeted_as: tuple[int, str] = (0, "")
    peer_progress: dict[tuple[str, int], DurableProgress] = field(default_factory=dict)
    """The durable progress that peers have reported since this node started, by address and incarnation."""
    work: LeaderTerm | None = None
    """The leader term that is ready for leader work."""
    proposed: list[tuple[LeaderTerm, int, bytes]] = field(default_factory=list)
    """Proposals whose outcome is still unknown: the leader term, the index and the data."""
    terms: LeaderTermTracker = field(init=False)

    driver: Driver = field(init=False)
    meter: PaceMeter = field(init=False)
    sync_start: float | None = None
    sync_delay: float = 0.0
    """Seconds that each of this node's syncs takes longer."""
    cores: float = 0.05
    """The CPU time that the process uses per second."""

    # `cluster.driver.Host`

    send: Callable[[Sequence[tuple[str, Message]]], None] = field(init=False)

    def publish(self, index: int) -> int:
        self.disk.record_commit(index)
        return index

    # `cluster.leader_term.Owner`

    def call(self, request: Callable[[], object]) -> object:
        return request()

    def fail(self, error: Exception) -> None:
        """Raise the error: I/O errors are not simulated."""
        raise error

    # The protocols of `serve.read_lease`

    waiting_for = None

    @property
    def ineligible_reason(self) -> str | None:
        return None

    @property
    def contact(self) -> float:
        return self.raft.quorum_contact

    @property
    def commit_index(self) -> int:
        return self.raft.readable_index

    @property
    def known_commit_index(self) -> int:
        return self.raft.known_commit_index

    def publish_contact(self, nanoseconds: int) -> None:
        """Do nothing: the read lease also keeps this in memory."""


def role_of(raft: Raft, address: str) -> MemberRole | None:
    """Return a member's role in the current configuration."""
    member = raft.configuration.get(address)
    return None if member is None else member.role


def describe(message: Message) -> str:
    """Describe a message in one line, without the bytes of its entries."""
    if not isinstance(message, Append) or not message.entries:
        return str(message)
    first, last = message.entries[0], message.entries[-1]
    terms = f"{first.term} to {last.term}"
    return f"{message._replace(entries=())} with entries {first.index} to {last.index} of terms {terms}"


class World:
    """A simulated cluster.

    :param seed: decides every random choice
    :param size: the initial number of machines
    :param bootstrap: the machines are empty, and wait for ``bootstrap``. Otherwise they already form a cluster, as
        release 0.1.0 created it
    """

    def __init__(
        self,
        seed: int | str,
        size: int,
        *,
        rules: Rules | None = None,
        settings: Settings | None = None,
        profile: Profile | None = None,
        disk_profile: DiskProfile | None = None,
        bootstrap: bool = False,
        trace: Callable[[str], None] | None = None,
    ) -> None:
        self.seed = seed
        self.now = 0.0
        self.rng = random.Random(f"world {seed}")
        self.rules = rules or Rules()
        self.settings = settings or Settings(append_bytes=300, window_bytes=2000)
        self.ledger = Ledger()
        self.network = Network(random.Random(f"network {seed}"), self.at, profile or Profile())
        self.disk_profile = disk_profile or DiskProfile()
        self.disks: dict[str, Disk] = {}
        self.disk_faults = DiskFaults(self)
        self.nodes: dict[str, Node] = {}
        self.startup_delay = True
        """Whether a started node waits for its peers before it votes."""
        self.schedule: list[str] = []
        self.steps = 0
        self.proposed = 0
        self.on_leader: Callable[[Node], None] = lambda _: None
        self.on_arrival: Callable[[str, str, Message], None] = lambda _sender, _receiver, _message: None
        self.on_refusal: Callable[[str], None] = lambda _: None
        self._trace = trace
        self._queue: list[tuple[float, int, Callable[[], None]]] = []
        self._number = 0
        self._starts = 0
        self._committed_at: list[float] = []
        first = [f"n{i}:1" for i in range(1, size + 1)]
        for address in first:
            self.add_machine(address)
        if not bootstrap:
            numbers = {address: self.disks[address].identity().incarnation for address in first}
            configuration = Configuration(
                tuple(Member(address, incarnation=number) for address, number in numbers.items())
            )
            for address, number in numbers.items():
                self.disks[address].save_identity(Identity(number, True, configuration, "the first"))
            self.ledger.bootstrapped("the first", configuration)
        for address in first:
            self.start(address)

    # Time

    def at(self, time: float, call: Callable[[], None]) -> None:
        """Schedule `call` at `time`."""
        self._number += 1
        heapq.heappush(self._queue, (max(time, self.now), self._number, call))

    def after(self, delay: float, call: Callable[[], None]) -> None:
        """Schedule `call` in `delay` seconds."""
        self.at(self.now + delay, call)

    def run(self, seconds: float) -> None:
        """Advance virtual time."""
        self.run_until(lambda: False, seconds)

    def run_until(self, condition: Callable[[], bool], seconds: float) -> bool:
        """Run for at most `seconds`, until `condition` holds now or after a step. Return whether it did."""
        if condition():
            return True
        end = self.now + seconds
        while self._queue and self._queue[0][0] <= end:
            self.now, _, call = heapq.heappop(self._queue)
            self.steps += 1
            if self.steps > MAX_STEPS:
                raise ViolationError(f"liveness: livelock, {MAX_STEPS} steps in {self.now:.1f} s of virtual time")
            call()
            if condition():
                return True
        self.now = end
        return False

    def log(self, text: str) -> None:
        """Add a line to the fault schedule that a failing seed prints."""
        self.schedule.append(f"{self.now:9.4f}  {text}")
        self.trace(text)

    def trace(self, text: str) -> None:
        """Print a step if tracing is on."""
        if self._trace is not None:
            self._trace(f"{self.now:9.4f}  {text}")

    # Machines and processes

    def add_machine(self, address: str) -> None:
        """Add a machine with an empty disk."""
        self.disks[address] = self.rules.disk_class(address, self.ledger, random.Random(f"disk {address} {self.seed}"))

    def start(self, address: str) -> None:
        """Start a node on its disk."""
        self._starts += 1
        disk = self.disks[address]
        rng = random.Random(f"node {address} {self._starts} {self.seed}")
        ahead = rng.uniform(0, 1000)
        raft = self.rules.raft_class(address, disk, self.settings, rng, self.now + ahead)
        if not self.startup_delay:
            raft._startup_delay_end = float("-inf")
        node = Node(
            address, disk, raft, rng, ahead, checked_commit=disk.first_index - 1, greeted_as=raft.data_dir.label
        )
        node.send = lambda messages: self._send(node, messages)
        node.terms = self.rules.tracker_class(raft, node, raft.readable_index, 1 << 30, lambda: NotLeaderError(None))
        node.terms.add_term_listener(lambda leader_term: setattr(node, "work", leader_term))
        node.driver = self.rules.driver_class(raft, node.terms, node, lambda entry: Text(bytes(entry.payload)))
        node.meter = self.rules.meter_class(raft, self.clock(node), 0.0)
        self.nodes[address] = node
        self._after_step(node)
        self._measure_pace(node, 0.0)
        self._report_progress(node)
        isolation = ISOLATION * self.settings.election_timeout
        self._check_lease(node, self.rules.lease_class(node, node, isolation, lambda: self.clock(node)), isolation)
        for other in sorted(self.disks):
            if other != address:
                self._dial_later(address, other)

    def _measure_pace(self, node: Node, cpu: float) -> None:
        """Call the node's pace meter when it is due and the process runs. `cpu` is the CPU time used so far."""
        since = self.now

        def due() -> None:
            if not node.alive:
                return
            if node.paused_until > self.now:
                self.at(node.paused_until, due)
                return
            used = cpu + node.cores * (self.now - since)
            node.meter.tick(self.clock(node), used, node.sync_start)
            if node.raft.leadership is not None and node.raft.leadership.transfer_target is not None:
                self._after_step(node)  # nothing else can have changed, and the checks take time
            self._measure_pace(node, used)

        self.at(node.meter.deadline - node.clock_ahead, due)

    def _check_lease(self, node: Node, lease: ReadLease, isolation: float) -> None:
        """Check the read lease: a serving node has everything that was committed `isolation` seconds ago."""
        if not node.alive:
            return
        if node.paused_until <= self.now:
            lease.renew()
        expected = bisect_left(self._committed_at, self.now - isolation)
        if lease.unready_reason() is None and node.raft.readable_index < expected and not node.disk.diverged:
            raise ViolationError(
                f"late, never wrong: {node.address} serves up to entry {node.raft.readable_index}, and {expected} was "
                f"committed more than {isolation:g} s ago"
            )
        self.after(isolation / 12, lambda: self._check_lease(node, lease, isolation))

    def kill(self, address: str, *, power: bool) -> None:
        """Kill the process (`kill -9`), or with `power` cut the machine's power."""
        node = self.nodes.pop(address)
        node.alive = False
        node.disk.crash(power)
        for peer in sorted(node.peers):
            self.network.close(address, peer)
            # The kernel resets the connections of a dead process. A dead machine sends nothing.
            self._notice_later(peer, address, self.rng.uniform(1, 4) if power else self.rng.uniform(0, 0.01))

    def bootstrap(self, address: str, expected_voters: int = 1) -> bool:
        """Bootstrap a cluster on a machine. Return False if the node refuses."""
        node = self.nodes[address]
        cluster = f"born on {address}"

        def command() -> int:
            node.raft.bootstrap(cluster, address, expected_voters, self.clock(node))
            if not self.ledger.cluster:
                self.ledger.bootstrapped(cluster, node.raft.configuration)
            return 1

        return self.act(node, command) is not None

    def force_new_cluster(self, address: str) -> bool:
        """Force a new cluster from a node's log. Return False if the node refuses."""
        node = self.nodes[address]

        def command() -> int:
            node.raft.force_new_cluster(f"born again on {address}", address, self.clock(node))
            self.ledger.forced_new_cluster(node.disk)
            return 1

        return self.act(node, command) is not None

    def _report_progress(self, node: Node) -> None:
        """Report the node's durable progress to its reachable peers, as `loop` does with its pings."""
        if not node.alive:
            return
        for peer in sorted(node.peers):
            other = self.nodes.get(peer)
            same = self.network.epoch(peer, node.address) == self.network.epoch(node.address, peer)
            awake = other is not None and max(other.paused_until, node.paused_until) <= self.now
            if other is not None and awake and same and not self.network.is_held(node.address, peer):
                progress = node.raft.durable_progress()
                disk = node.address, progress.incarnation
                other.peer_progress[disk] = other.peer_progress.get(disk, progress).merge(progress)
                other.raft.record_progress(node.address, progress)
        self.after(REPORT_SECONDS, lambda: self._report_progress(node))

    def pause(self, address: str, seconds: float) -> None:
        """Send SIGSTOP, and SIGCONT after `seconds`."""
        self.nodes[address].paused_until = self.now + seconds

    def jump_clock(self, address: str, seconds: float) -> None:
        """Make the node's clock jump ahead."""
        node = self.nodes[address]
        node.clock_ahead += seconds
        self._arm_timer(node)

    def clock(self, node: Node) -> float:
        """Return the time on the node's clock."""
        return self.now + node.clock_ahead

    # Connections

    def cut(self, source: str, target: str, seconds: float) -> None:
        """Hold back messages from `source` to `target` for a while. The connection breaks if that takes too long."""
        self.network.hold(source, target, self.now + seconds)
        timeout = self.rng.uniform(1.0, 4.0)
        if seconds > timeout:
            self._notice_later(target, source, timeout)

    def drop(self, a: str, b: str) -> None:
        """Break a connection. Each side notices after its own delay."""
        for here, there in ((a, b), (b, a)):
            self._notice_later(here, there, self.rng.uniform(0, 0.3))

    def _notice_later(self, here: str, there: str, delay: float) -> None:
        epoch = self.network.epoch(here, there)
        self.after(delay, lambda: self._notice(here, there, epoch))

    def _notice(self, here: str, there: str, epoch: int | None) -> None:
        node = self.nodes.get(here)
        if node is None or self.network.epoch(here, there) != epoch:
            return
        if node.paused_until > self.now:
            self.at(node.paused_until, lambda: self._notice(here, there, epoch))
        elif there in node.peers:
            self._disconnected(node, there)
            self._dial_later(here, there)

    def _disconnected(self, node: Node, peer: str) -> None:
        node.peers.discard(peer)
        self.network.close(node.address, peer)
        self.trace(f"{node.address} lost its connection to {peer}")
        self._step(node, lambda: node.raft.disconnected(peer, self.clock(node)))

    def _dial_later(self, here: str, there: str) -> None:
        self.after(self.rng.uniform(0.001, 0.2), lambda: self._dial(here, there))

    def _dial(self, here: str, there: str) -> None:
        a, b = self.nodes.get(here), self.nodes.get(there)
        if a is None or there in a.peers:
            return
        unreachable = b is None or self.network.is_held(here, there) or self.network.is_held(there, here)
        if unreachable or max(a.paused_until, b.paused_until if b else 0) > self.now or b is None:
            self.after(self.rng.uniform(0.05, 0.4), lambda: self._dial(here, there))
            return
        for node, peer in ((a, there), (b, here)):
            if peer in node.peers:
                self._disconnected(node, peer)
        greetings = {here: a.raft.greeting(there), there: b.raft.greeting(here)}
        clusters = {greeting.cluster for greeting in greetings.values()} - {""}
        if len(clusters) > 1:  # `handshake` refuses that
            self.after(self.rng.uniform(0.2, 1), lambda: self._dial(here, there))
            return
        self.network.open(here, there)
        self.trace(f"{here} and {there} are connected")
        for node, peer in ((a, there), (b, here)):
            node.peers.add(peer)
        for node, peer in ((a, there), (b, here)):
            if peer in node.peers:
                self._step(node, lambda n=node, p=peer: n.raft.connected(p, self.clock(n), greetings[p]))  # type: ignore[misc]

    # Steps

    def _step(self, node: Node, act: Callable[[], object]) -> None:
        try:
            act()
        except OutdatedLogError as error:
            self._restart_empty(node, error)
        else:
            self._after_step(node)

    def _restart_empty(self, node: Node, error: OutdatedLogError) -> None:
        """Treat a rolled-back disk as lost and restart with an empty one, as the real node does."""
        if not node.raft.data_dir.identity.outdated:  # otherwise this was checked when the node detected it
            self._check_may_discard(node.address, error)
        self.log(f"{node.address} goes on with an empty disk: {error}")
        self.kill(node.address, power=False)
        self.disk_faults.put(node.address)
        self.after(0.01, lambda: self._ensure_started(node.address))

    def _ensure_started(self, address: str) -> None:
        if address not in self.nodes:
            self.start(address)

    def _reconnect_if_changed(self, node: Node) -> None:
        """As `loop` does, reconnect to removed peers, and to all if the local incarnation or cluster changed."""
        for peer in node.raft.take_retired_peers():
            if peer in node.peers:
                self._break(node, peer)
        (before, _), node.greeted_as = node.greeted_as, node.raft.data_dir.label
        if (before, _) == node.greeted_as:
            return
        member = self.ledger.members.get(node.address)
        counts = member is not None and member.role is MemberRole.VOTER and member.incarnation == before
        if node.greeted_as[0] != before and counts:
            self._check_may_discard(node.address, "it changed its incarnation")
        for peer in sorted(node.peers):
            self._break(node, peer)

    def _check_may_discard(self, address: str, why: object) -> None:
        if not self.disk_faults.may_discard(address):
            raise ViolationError(f"healthy disk: {address} discards its log: {why}")

    def _break(self, node: Node, peer: str) -> None:
        """Close the connection from `node` to `peer`, which notices shortly afterwards."""
        self._notice_later(peer, node.address, self.rng.uniform(0, 0.01))
        self._disconnected(node, peer)
        self._dial_later(node.address, peer)

    def _after_step(self, node: Node) -> None:
        raft = node.raft
        self.disk_faults.refresh(node.address)
        self._reconnect_if_changed(node)
        while True:  # as in `loop`, a round follows at once while the driver has more to do
            if node.driver.act(self.clock(node)):
                self._sync(node)
            if node.driver.deadline:
                break
        new = raft.is_leader and raft.term not in self.ledger.leaders and not node.disk.diverged
        self.ledger.check(node, self.disks)
        self._committed_at += [self.now] * (self.ledger.length - len(self._committed_at))
        if new:
            self.on_leader(node)
        self._check_proposals(node)
        self._arm_timer(node)

    def _send(self, node: Node, messages: Sequence[tuple[str, Message]]) -> None:
        for peer, message in messages:
            self.network.send(node.address, peer, message, self.now, self._arrived)

    def check_acknowledged(self, node: Node, term: int, index: int, data: bytes) -> None:
        """Check that the entry that `node` acknowledges to the source is durable on a majority."""
        entry, voters = Text(data).to_entry(index, term), node.raft.configuration.voters
        holders = [voter for voter in voters if self.disks[voter].was_durable(entry)]
        if 2 * len(holders) <= len(voters) and not node.disk.diverged:
            raise ViolationError(
                f"honest semi-sync: {node.address} acknowledges entry {index}, which is on the disks of {holders} "
                f"out of {voters}"
            )

    def _check_proposals(self, node: Node) -> None:
        """Check that every proposal that a leader term reports as committed really is."""
        waiting = []
        for leader_term, index, data in node.proposed:
            try:
                if not leader_term.is_committed(index):
                    waiting.append((leader_term, index, data))
                elif not node.disk.diverged and self.ledger.committed[index - 1] != (leader_term.term, data):
                    there = self.ledger.committed[index - 1]
                    raise ViolationError(
                        f"honest answers: {node.address} says that entry {index} of term {leader_term.term} is "
                        f"committed, where there is {there}"
                    )
            except NotLeaderError:
                continue
        node.proposed = waiting

    def _arrived(self, receiver: str, sender: str, message: Message) -> None:
        node = self.nodes.get(receiver)
        if node is None:
            return
        if node.paused_until > self.now:
            epoch = self.network.epoch(receiver, sender)

            def later() -> None:
                """Deliver the message, unless the connection or the process has ended meanwhile."""
                if self.nodes.get(receiver) is node and self.network.epoch(receiver, sender) == epoch:
                    self._arrived(receiver, sender, message)

            self.at(node.paused_until, later)
        elif sender in node.peers:
            self.on_arrival(sender, receiver, message)
            if self._trace is not None:
                self.trace(f"{sender} -> {receiver}: {describe(message)}")
            try:
                self._step(node, lambda: node.driver.receive(sender, message, self.clock(node)))
            except ProtocolError as error:
                self.log(f"{receiver} ends its connection to {sender}: {error}")
                self._break(node, sender)

    def _sync(self, node: Node) -> None:
        ticket = node.disk.sync_started()
        profile = self.disk_profile
        seconds = self.rng.expovariate(1 / profile.usual) * (100 if self.rng.random() < profile.slow else 1)
        started = node.sync_start = self.now

        def finished() -> None:
            if not node.alive:
                return
            if node.paused_until > self.now:
                self.at(node.paused_until, finished)
                return
            node.disk.sync_finished(ticket)
            node.sync_start = None
            node.meter.record_sync(self.now - started)
            self._step(node, lambda: node.driver.synced(self.clock(node)))

        self.after(seconds + node.sync_delay, finished)

    def _arm_timer(self, node: Node) -> None:
        deadline = min(node.raft.deadline, node.driver.deadline)  # a scripted case may have changed the first
        when = deadline - node.clock_ahead + 1e-6  # rounding must not wake it too early
        if when >= node.armed and node.armed > self.now:
            return
        node.armed = when

        def due() -> None:
            if not node.alive or node.armed != when:
                return
            if node.paused_until > self.now:
                node.armed = node.paused_until
                self.at(node.paused_until, due_again)
                return
            node.armed = float("-inf")
            self._step(node, lambda: node.raft.tick(self.clock(node)))

        def due_again() -> None:
            if node.alive:
                node.armed = float("-inf")
                self._step(node, lambda: node.raft.tick(self.clock(node)))

        self.at(when, due)

    # Client and administrator actions

    def leaders(self) -> list[Node]:
        """Return the nodes that consider themselves leader, newest term first."""
        leading = [n for n in self.nodes.values() if n.raft.is_leader and not n.disk.diverged]
        return sorted(leading, key=lambda n: -n.raft.term)

    def leader(self) -> Node | None:
        """Return the leader of the newest term, if there is one."""
        leaders = self.leaders()
        return leaders[0] if leaders else None

    def leadership(self) -> Leadership | None:
        """Return the newest leader's `Leadership`."""
        node = self.leader()
        return node.raft.leadership if node else None

    def propose(self, node: Node, size: int) -> int | None:
        """Write through `node`. Return the index, or None if the node refused."""
        self.proposed += 1
        data = b"p%d " % self.proposed + b"x" * size
        return self.act(node, lambda: self.offer(node, node.terms.leader_term(), data))

    def offer(self, node: Node, leader_term: LeaderTerm, data: bytes) -> int:
        """Propose an entry that holds `data`. May raise `ConsensusError`."""
        index = leader_term.offer([Text(data)], self.clock(node))
        node.proposed.append((leader_term, index, data))
        return index

    def act(self, node: Node, call: Callable[[], int | str]) -> int | None:
        """Run an operation that the node may refuse. Return its result if that is an index."""
        result: list[int | str] = []

        def attempt() -> None:
            try:
                result.append(call())
            except ConsensusError as refusal:
                self.trace(f"{node.address} refuses: {refusal}")
                self.on_refusal(str(refusal))

        if node.paused_until > self.now:
            return None
        self._step(node, attempt)
        return result[0] if result and isinstance(result[0], int) else None

    def join(self, node: Node, address: str, role: MemberRole = MemberRole.JOINING) -> int | None:
        """Ask a leader to add a member."""
        raft = node.raft
        return self.act(
            node,
            lambda: raft.propose_configuration(raft.configuration.with_member(Member(address, role)), self.clock(node)),
        )

    def remove(self, node: Node, address: str) -> int | None:
        """Ask a leader to remove a member."""
        raft = node.raft
        return self.act(node, lambda: raft.propose_configuration(raft.configuration.without(address), self.clock(node)))

    # Recovery

    def heal(self) -> None:
        """End every fault and start every node."""
        self.log("everything is repaired")
        self.network.heal()
        for address in sorted(self.disks):
            self.disks[address].full = self.disks[address].low_on_space = False
            if address not in self.nodes:
                self.start(address)
        for node in self.nodes.values():
            node.paused_until = min(node.paused_until, self.now)

    def settled(self) -> bool:
        """Return whether there is a leader, and every member has its whole log, committed."""
        node = self.leader()
        if node is None or node.raft.leadership is None or node.raft.commit_index < node.disk.last_index:
            return False
        members = [m for m in node.raft.configuration.members if m.address in self.nodes]
        joining = sum(m.role is MemberRole.JOINING for m in node.raft.configuration.members)
        if joining > (len(node.raft.configuration.voters) == 1) or node.raft.leadership.transfer_target:
            return False  # a second voter waits for a third
        goal = (node.disk.last_index, node.disk.term_at(node.disk.last_index))
        rafts = [self.nodes[m.address].raft for m in members]
        return all(
            (r.readable_index, r.storage.term_at(r.storage.last_index)) == goal
            and r.storage.last_index == goal[0]
            and r.data_dir.admitted
            for r in rafts
            if role_of(r, r.address) is MemberRole.VOTER
        ) and all(r.readable_index == goal[0] for r in rafts)

    def settle(self, seconds: float = 60.0) -> None:
        """Wait for ``settled``, and raise `ViolationError` after `seconds`."""
        if not self.run_until(self.settled, seconds):
            state = {n.address: self.describe(n) for n in self.nodes.values()}
            raise ViolationError(f"liveness: the cluster has not converged {seconds:g} s after the last fault: {state}")

    def describe(self, node: Node) -> str:
        """Describe a node in one line."""
        raft = node.raft
        progress = f"last {node.disk.last_index} commit {raft.commit_index} readable {raft.readable_index}"
        return f"{raft.role.value} term {raft.term} {progress}"

    def members(self) -> Mapping[str, Member]:
        """Return the members as the newest leader sees them."""
        node = self.leader()
        return {m.address: m for m in node.raft.configuration.members} if node else {}
