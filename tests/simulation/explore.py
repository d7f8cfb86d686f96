"""``make explore``: a bounded model checker that runs the real Raft core through every order of events.

A seed tests one order, and random seeds hardly ever hit a rare one. This search visits all orders for a few nodes, with
a bound on each kind of event. It is breadth first, so it finds the shortest path to a violation.

A step depends only on the node's state and its input. So the core runs once for each such pair, and the search itself
handles tuples of small integers. Time is not modelled: any timeout may fire at any point. Pre-votes change no state and
are left out. A broken connection loses the messages in flight to the side that noticed, and may reconnect at any point,
or never.
"""

import logging
import random
import sys
import time
from collections import deque
from collections.abc import Hashable, Iterator, Sequence
from dataclasses import dataclass, field, fields, is_dataclass, replace
from typing import Any, NamedTuple, cast

from kingbus_node.raft.configuration import Configuration, Member, MemberRole
from kingbus_node.raft.core import Raft
from kingbus_node.raft.errors import ConsensusError, DivergedError, OutdatedLogError, ProtocolError
from kingbus_node.raft.incarnation import EMPTY_HISTORY, DataDirectory, Greeting
from kingbus_node.raft.leadership import Leadership
from kingbus_node.raft.messages import AppendReply, Entry, Kind, Message, VoteReply
from kingbus_node.raft.progress import Progress
from kingbus_node.raft.settings import Settings
from kingbus_node.raft.storage import Identity, Snapshot
from kingbus_node.store.durable import HardState

from .disk import Text, bytes_of
from .disk_faults import next_configurations

NOW = 1.0
"""The clock never advances."""
_SETTINGS = Settings(election_timeout=0.0, append_bytes=1 << 20, window_bytes=1 << 30)


class Bounds(NamedTuple):
    """How often each event may happen, over all nodes."""

    bootstraps: int = 0
    joins: int = 0
    elections: int = 0
    proposals: int = 0
    power_failures: int = 0
    lost_disks: int = 0
    snapshots: int = 0
    restored_disks: int = 0


class MemoryStorage:
    """An in-memory ``Storage`` whose fields are immutable values, so that copies are cheap."""

    first_index = 1
    commit_floor = 0
    writable = True
    low_on_space = False

    def __init__(self, number: int) -> None:
        self.entries: tuple[Entry, ...] = ()
        self._hard_state = HardState()
        self._identity = Identity(number)

    @property
    def last_index(self) -> int:
        return len(self.entries)

    def term_at(self, index: int) -> int | None:
        if not 0 <= index <= len(self.entries):
            return None
        return self.entries[index - 1].term if index else 0

    def last_at_most(self, index: int, term: int) -> int:
        return next((e.index for e in reversed(self.entries[:index]) if e.term <= term), 0)

    def append(self, entries: Sequence[Entry]) -> None:
        self.entries += tuple(replace(entry, parts=(bytes_of(entry),)) for entry in entries)

    def truncate_from(self, index: int) -> None:
        self.entries = self.entries[: index - 1]

    def reset(self, snapshot: Snapshot) -> None:
        raise AssertionError(f"nothing is purged here, and a snapshot came: {snapshot}")

    def snapshot(self) -> Snapshot:
        return Snapshot(0, 0, None, b"")

    def read(self, index: int, max_bytes: int) -> Sequence[Entry]:  # noqa: ARG002
        return self.entries[index - 1 :]

    def control_entry(self, kind: Kind, body: bytes, index: int, term: int) -> Entry:
        return Entry(index, term, kind, (body,), len(body))

    def control_body(self, entry: Entry) -> bytes:
        return bytes_of(entry)

    def configurations(self) -> Sequence[tuple[int, Configuration]]:
        return [(e.index, Configuration.decode(bytes_of(e))) for e in self.entries if e.kind is Kind.CONFIGURATION]

    def hard_state(self) -> HardState:
        return self._hard_state

    def save_hard_state(self, state: HardState) -> None:
        self._hard_state = state

    def identity(self) -> Identity:
        return self._identity

    def save_identity(self, identity: Identity) -> None:
        self._identity = identity


class _FixedRandom(random.Random):
    """A deterministic generator: a disk's next incarnation follows from its current one."""

    def __init__(self, disk: MemoryStorage) -> None:
        super().__init__(0)
        self._disk = disk

    def random(self) -> float:
        return 0.0

    def getrandbits(self, _bits: int, /) -> int:
        return (self._disk.identity().incarnation + 10) | 1


# Node states are copied and compared generically, whatever attributes the core has.

_PARTS = (Raft, Leadership, DataDirectory, Progress, MemoryStorage, _FixedRandom)


def _attributes(part: object) -> list[str]:
    return [f.name for f in fields(part)] if is_dataclass(part) else sorted(vars(part))


def _copy[T](obj: T, done: dict[int, Any]) -> T:
    if id(obj) in done:
        return cast("T", done[id(obj)])
    if isinstance(obj, _PARTS):
        new = type(obj).__new__(type(obj))
        done[id(obj)] = new
        for name in _attributes(obj):
            setattr(new, name, _copy(getattr(obj, name), done))
        return new
    if isinstance(obj, dict):
        return cast("T", {key: _copy(value, done) for key, value in obj.items()})
    if isinstance(obj, list | set | deque):
        return cast("T", type(obj)(_copy(value, done) for value in obj))
    return obj


def _freeze(obj: Any, known: set[int]) -> Hashable:
    """Return a hashable value that is equal for equal states."""
    if isinstance(obj, _PARTS):
        if id(obj) in known:
            return None
        known.add(id(obj))
        return tuple(_freeze(getattr(obj, name), known) for name in _attributes(obj))
    if isinstance(obj, dict):
        items = [(key, _freeze(value, known)) for key, value in obj.items()]
        return tuple(sorted(items, key=lambda item: str(item[0])) if items and isinstance(items[0][0], str) else items)
    if isinstance(obj, set):
        return frozenset(obj)
    if isinstance(obj, list | deque):
        return tuple(_freeze(value, known) for value in obj)
    return None if isinstance(obj, Settings) else obj


type Channel = tuple[int, ...]
type Argument = tuple[Any, ...]
type Sent = tuple[tuple[int, int], ...]
"""Pairs of receiver and message."""
type Step = tuple[int, Sent, bool]
"""The result of a step: the node's new state, what it sends, and whether it reconnects to all peers."""


class State(NamedTuple):
    """The global state. Node states, messages and entries are interned as integers.

    :param channels: the messages in flight for each pair of nodes
    :param leaders: the leader of each term
    :param committed: every entry that was ever committed
    :param snapshot: the node whose disk was backed up, and its state at that time
    """

    nodes: tuple[int, ...]
    channels: tuple[Channel, ...]
    left: Bounds
    leaders: tuple[tuple[int, int], ...] = ()
    committed: tuple[int, ...] = ()
    snapshot: tuple[int, int] = (-1, -1)


@dataclass(slots=True)
class _NodeSummary:
    """The part of a node's state that the search reads."""

    leader_term: int
    log: tuple[int, ...]
    committed: tuple[int, ...]
    peers: frozenset[int]


@dataclass(frozen=True, slots=True)
class SearchResult:
    """The result of a search.

    :param violation: the violated invariant, or None
    :param path: the events that led to the violation
    :param complete: every order was visited
    """

    states: int
    seconds: float
    complete: bool
    violation: str | None = None
    path: tuple[str, ...] = ()


@dataclass
class Scenario:
    """The initial state of a search, and the bounds on further events.

    :param prepare: initial events, by the prefix of their label; all messages are delivered after each
    :param then: further initial events, with no messages delivered between them
    :param slow: the node whose disk may sync at any time, or -1; the others sync immediately
    """

    bounds: Bounds
    prepare: tuple[str, ...] = ()
    then: tuple[str, ...] = ()
    size: int = 3
    slow: int = -1
    raft_class: type[Raft] = Raft
    _nodes: list[Raft] = field(init=False, default_factory=list)
    _summaries: list[_NodeSummary] = field(init=False, default_factory=list)
    _known: dict[Hashable, int] = field(init=False, default_factory=dict)
    _steps: dict[tuple[int, str, Argument], Step | str] = field(init=False, default_factory=dict)
    _messages: list[Message] = field(init=False, default_factory=list)
    _message_numbers: dict[Hashable, int] = field(init=False, default_factory=dict)
    _entry_numbers: dict[Entry, int] = field(init=False, default_factory=dict)
    _greetings: dict[tuple[int, int], Greeting] = field(init=False, default_factory=dict)
    _stale: dict[tuple[int, int], bool] = field(init=False, default_factory=dict)

    def __post_init__(self) -> None:
        at_once = {"_start_pre_vote": lambda raft: raft._become_candidate(transferred=False)}
        self.raft_class = type(self.raft_class.__name__, (self.raft_class,), at_once)

    # Nodes

    def _name(self, node: int) -> str:
        return f"n{node + 1}"

    def _boot(self, node: int, disk: MemoryStorage) -> Raft:
        raft = self.raft_class(self._name(node), disk, _SETTINGS, _FixedRandom(disk), NOW)
        raft._startup_delay_end = NOW  # the startup delay may end at any time
        return raft

    def _intern(self, raft: Raft) -> int:
        key = _freeze(raft, set())
        number = self._known.get(key)
        if number is None:
            number = self._known[key] = len(self._nodes)
            self._nodes.append(raft)
            disk = raft.storage
            assert isinstance(disk, MemoryStorage)
            log = tuple(self._entry_numbers.setdefault(entry, len(self._entry_numbers)) for entry in disk.entries)
            peers = frozenset(int(peer[1:]) - 1 for peer in raft.peers)
            self._summaries.append(
                _NodeSummary(raft.term if raft.is_leader else 0, log, log[: raft.commit_index], peers)
            )
        return number

    def _message(self, message: Message) -> int:
        key = type(message), message
        number = self._message_numbers.setdefault(key, len(self._messages))
        if number == len(self._messages):
            self._messages.append(message)
        return number

    def _step(self, at: int, node: int, event: str, argument: Argument = ()) -> Step | str:
        """Return the result of a step, or the invariant that it violates."""
        key = node, event, argument
        known = self._steps.get(key)
        if known is None:
            known = self._steps[key] = self._run_step(at, self._nodes[node], event, argument)
        return known

    def _run_step(self, at: int, before: Raft, event: str, argument: Argument) -> Step | str:
        raft: Raft = _copy(before, {})
        label = raft.data_dir.label
        try:
            raft = self._act(at, raft, event, argument)
        except OutdatedLogError:  # the node continues with an empty disk
            raft = self._boot(at, MemoryStorage(100 + raft.data_dir.identity.incarnation))
        except (ConsensusError, ProtocolError) as error:
            if isinstance(error, DivergedError):
                return str(error)
            if isinstance(error, ProtocolError):
                raft.disconnected(self._name(argument[0]), NOW)
        reconnect = raft.data_dir.label != label
        if reconnect:
            for peer in sorted(raft.peers):
                raft.disconnected(peer, NOW)
        out = raft.messages(NOW)
        while raft.needs_sync and at != self.slow:
            raft.sync_started()
            raft.sync_finished(NOW)
            out += raft.messages(NOW)
        sent = tuple((int(peer[1:]) - 1, self._message(message)) for peer, message in out)
        return self._intern(raft), sent, reconnect

    def _act(self, at: int, raft: Raft, event: str, argument: Argument) -> Raft:
        disk = raft.storage
        assert isinstance(disk, MemoryStorage)
        match event:
            case "arrives":
                raft.step(self._name(argument[0]), self._messages[argument[1]], NOW)
            case "connected":
                peer, greeting = argument
                if self._name(peer) in raft.peers:
                    raft.disconnected(self._name(peer), NOW)
                raft.connected(self._name(peer), NOW, greeting)
                if self._name(peer) in raft.peers:  # the peer history has been checked, and would only multiply states
                    raft._greetings[self._name(peer)] = replace(greeting, history=EMPTY_HISTORY)
            case "stands":
                raft.tick(NOW)
            case "tends":
                assert raft.leadership is not None
                raft.leadership._reconcile_members()
            case "takes in":
                raft.propose_configuration(raft.configuration.with_member(Member(argument[0], MemberRole.JOINING)), NOW)
            case "proposes":
                raft.propose([Text(b"")], NOW)
            case "is founded":
                raft.bootstrap(f"of {raft.address}", raft.address, 1, NOW)
            case "syncs":
                raft.sync_started()
                raft.sync_finished(NOW)
            case "loses power":
                disk.entries = disk.entries[: raft.durable_index]
                return self._boot(at, disk)
            case "loses its disk":
                return self._boot(at, MemoryStorage(100 + disk.identity().incarnation))
            case "goes back":
                earlier = _copy(self._nodes[argument[0]].storage, {})
                assert isinstance(earlier, MemoryStorage)
                return self._boot(at, earlier)
        return raft

    def _greeting(self, node: int, peer: int) -> Greeting:
        """Return the greeting that a node sends to a peer."""
        known = self._greetings.get((node, peer))
        if known is None:
            raft: Raft = _copy(self._nodes[node], {})
            known = self._greetings[node, peer] = raft.greeting(self._name(peer))
        return known

    # The global state

    def _initial_state(self) -> State:
        nodes = tuple(self._intern(self._boot(node, MemoryStorage(node + 1))) for node in range(self.size))
        return State(nodes, ((),) * self.size**2, Bounds())

    def _events(self, state: State) -> Iterator[tuple[str, State | str]]:
        """Yield every possible next event with its result: a new state, or a violation."""
        size, nodes, left = self.size, state.nodes, state.left
        for target in range(size):
            for source in range(size):
                if channel := state.channels[source * size + target]:
                    arrived = source, channel[0]
                    yield from self._next(state, target, "arrives", arrived, taken=source * size + target)
        for node in range(size):
            raft = self._nodes[nodes[node]]
            if raft.leadership is not None:
                yield from self._next(state, node, "tends")
                if left.joins and (outside := self._non_member(raft)) is not None:
                    yield from self._next(state, node, "takes in", (outside,), left=left._replace(joins=left.joins - 1))
                if left.proposals:
                    yield from self._next(state, node, "proposes", left=left._replace(proposals=left.proposals - 1))
            elif left.elections and raft._may_campaign():
                yield from self._next(state, node, "stands", left=left._replace(elections=left.elections - 1))
            if node == self.slow and raft.needs_sync:
                yield from self._next(state, node, "syncs")
            for other in range(node):
                if not (node in self._summaries[nodes[other]].peers and other in self._summaries[nodes[node]].peers):
                    yield from self._connect(state, node, other)
            yield from self._faults(state, node, raft)

    def _faults(self, state: State, node: int, raft: Raft) -> Iterator[tuple[str, State | str]]:
        left = state.left
        if left.bootstraps and raft.data_dir.is_new and self._may_bootstrap(state, node):
            yield from self._next(state, node, "is founded", left=left._replace(bootstraps=left.bootstraps - 1))
        if left.power_failures:
            yield from self._next(
                state, node, "loses power", left=left._replace(power_failures=left.power_failures - 1), dies=True
            )
        if left.lost_disks and self._is_survivable(state, node):
            yield from self._next(
                state, node, "loses its disk", left=left._replace(lost_disks=left.lost_disks - 1), dies=True
            )
        if left.snapshots and state.snapshot[0] < 0 and raft.data_dir.admitted:
            after = state._replace(left=left._replace(snapshots=left.snapshots - 1), snapshot=(node, state.nodes[node]))
            yield f"a snapshot is taken of {self._name(node)}", after
        if left.restored_disks and state.snapshot[0] == node and self._may_roll_back(state, node):
            fewer = left._replace(restored_disks=left.restored_disks - 1)
            yield from self._next(state, node, "goes back", state.snapshot[1:], left=fewer, dies=True)

    def _next(
        self,
        state: State,
        node: int,
        event: str,
        argument: Argument = (),
        *,
        left: Bounds | None = None,
        taken: int = -1,
        dies: bool = False,
    ) -> Iterator[tuple[str, State | str]]:
        result = self._step(node, state.nodes[node], event, argument)
        label = f"{self._name(node)} {event}"
        if event == "arrives":
            label = f"{self._name(argument[0])} -> {self._name(node)}: {self._messages[argument[1]]}"
        if isinstance(result, str):
            yield label, result
            return
        after, sent, reconnect = result
        if after == state.nodes[node] and not sent and taken < 0:
            return  # nothing has happened
        channels = list(state.channels)
        if taken >= 0:
            channels[taken] = channels[taken][1:]
        nodes = (*state.nodes[:node], after, *state.nodes[node + 1 :])
        if reconnect or dies:
            for other in range(self.size):
                channels[other * self.size + node] = ()
        yield label, self._check(state, nodes, self._send(nodes, channels, node, sent), left or state.left, (node,))

    def _connect(self, state: State, a: int, b: int) -> Iterator[tuple[str, State | str]]:
        greetings = {a: self._greeting(state.nodes[a], b), b: self._greeting(state.nodes[b], a)}
        if len({greetings[a].cluster, greetings[b].cluster} - {""}) > 1:
            return
        size, channels, nodes = self.size, list(state.channels), list(state.nodes)
        channels[a * size + b] = channels[b * size + a] = ()
        sent = {}
        for here, there in ((a, b), (b, a)):
            result = self._step(here, nodes[here], "connected", (there, greetings[there]))
            assert not isinstance(result, str)
            nodes[here], sent[here], reconnect = result
            if reconnect:
                for other in range(size):
                    channels[other * size + here] = ()
        for here in (a, b):
            self._send(nodes, channels, here, sent[here])
        label = f"{self._name(a)} and {self._name(b)} are connected"
        yield label, self._check(state, tuple(nodes), channels, state.left, (a, b))

    def _send(self, nodes: Sequence[int], channels: list[Channel], node: int, sent: Sent) -> list[Channel]:
        """Queue the messages that a node sends, and drop those that can no longer affect their receiver."""
        for target, message in sent:
            if node in self._summaries[nodes[target]].peers and not self._is_stale(nodes[target], message):
                channels[node * self.size + target] += (message,)
        for at in range(node, len(channels), self.size):
            if channels[at]:
                channels[at] = tuple([message for message in channels[at] if not self._is_stale(nodes[node], message)])
        return channels

    def _check(
        self, before: State, nodes: tuple[int, ...], channels: list[Channel], left: Bounds, changed: tuple[int, ...]
    ) -> State | str:
        """Return the state after a step, or the invariant that it violates."""
        leaders, committed = before.leaders, before.committed
        for node in changed:
            summary = self._summaries[nodes[node]]
            if summary.committed[: len(committed)] != committed[: len(summary.committed)]:
                return f"committed entries: others are committed on {self._name(node)}"
            if len(summary.committed) > len(committed):
                committed = summary.committed
            if summary.leader_term and (summary.leader_term, node) not in leaders:
                if any(term == summary.leader_term for term, _ in leaders):
                    return f"election safety: {self._name(node)} leads in term {summary.leader_term}, as did another"
                leaders = tuple(sorted((*leaders, (summary.leader_term, node))))
        if (leaders, committed) != (before.leaders, before.committed):
            for node, number in enumerate(nodes):
                summary = self._summaries[number]
                if summary.leader_term and summary.log[: len(committed)] != committed:
                    newest = max(self._term_of(other, len(committed), committed) for other in nodes)
                    if newest <= summary.leader_term:
                        return f"leader completeness: {self._name(node)} leads without entry {len(committed)}"
        return State(nodes, tuple(channels), left, leaders, committed, before.snapshot)

    def _term_of(self, node: int, index: int, committed: tuple[int, ...]) -> int:
        if self._summaries[node].log[:index] != committed:
            return 0
        return self._nodes[node].storage.term_at(index) or 0

    def _is_stale(self, node: int, message: int) -> bool:
        """Return whether a response is too old ever to affect that node."""
        key = node, message
        known = self._stale.get(key)
        if known is None:
            raft, response = self._nodes[node], self._messages[message]
            late = isinstance(response, AppendReply | VoteReply) and (
                response.term < raft.term
                or (response.term == raft.term and isinstance(response, VoteReply) and raft.role.value != "candidate")
            )
            known = self._stale[key] = late
        return known

    # Preconditions of events

    def _non_member(self, raft: Raft) -> str | None:
        names = [self._name(node) for node in range(self.size)]
        return next((name for name in names if raft.configuration.get(name) is None), None)

    def _may_bootstrap(self, state: State, node: int) -> bool:
        """Allow the first bootstrap, or one on a node that a member is connected to. See ``World.bootstrap``."""
        others = [self._nodes[state.nodes[other]] for other in range(self.size) if other != node]
        there = self._summaries[state.nodes[node]].peers
        clusters = {raft.address for raft in others if raft.data_dir.identity.cluster}
        connected = {self._name(peer) for peer in there if node in self._summaries[state.nodes[peer]].peers}
        return not clusters or bool(clusters & connected)

    def _is_survivable(self, state: State, lost: int) -> bool:
        """Return whether the cluster must survive the loss of this node's disk. See ``DiskFaults``."""
        rafts = {raft.address: raft for raft in (self._nodes[number] for number in state.nodes)}
        known = [item for raft in rafts.values() for item in raft._configurations]
        since = max(
            max(i for i, _ in raft._configurations if i <= raft.commit_index or not i) for raft in rafts.values()
        )
        for configuration in [configuration for index, configuration in known if index >= since]:
            for wanted in (configuration, *next_configurations(configuration)):
                identities = {
                    voter: rafts[voter].data_dir.identity for voter in wanted.voters if voter != self._name(lost)
                }
                intact = [v for v, i in identities.items() if i.admitted and wanted.has_incarnation(v, i.incarnation)]
                if wanted.voters and len(intact) < wanted.quorum:
                    return False
        return True

    def _may_roll_back(self, state: State, node: int) -> bool:
        """Return whether all other nodes remember a later state of the disk than the backup. See ``DiskFaults``."""
        old = self._nodes[state.snapshot[1]]
        remembered = [self._greeting(number, node).history for other, number in enumerate(state.nodes) if other != node]
        return self._is_survivable(state, node) and all(
            DataDirectory.is_rolled_back(old.data_dir, known, old.term) for known in remembered
        )

    # The search

    def prepared(self) -> State:
        """Return the initial state of the search."""
        state = self._settle(self._initial_state())
        for wanted in self.prepare:
            state = self._settle(self._apply(state, wanted))
        for wanted in self.then:
            state = self._apply(state, wanted)
        return state._replace(left=self.bounds)

    def _settle(self, state: State) -> State:
        """Return the state after all connections, deliveries and syncs have finished."""
        while True:
            automatic = [after for label, after in self._events(state._replace(left=Bounds())) if "tends" not in label]
            if not automatic:
                return state
            assert isinstance(automatic[0], State), automatic[0]
            state = automatic[0]

    def _apply(self, state: State, wanted: str) -> State:
        state = state._replace(left=Bounds(*[1] * len(Bounds._fields)))
        after = next(after for label, after in self._events(state) if label.startswith(wanted))
        assert isinstance(after, State), after
        return after

    def search(self, seconds: float = float("inf")) -> SearchResult:
        """Visit every reachable state. Stop early at the first violation, or after `seconds`."""
        started = time.monotonic()
        first = self.prepared()
        came_from = {hash(first): 0}
        level = [first]
        while level:
            following = []
            for state in level:
                for label, after in self._events(state):
                    if isinstance(after, str):
                        path = (*self._path(first, came_from, hash(state)), label)
                        return SearchResult(len(came_from), time.monotonic() - started, False, after, path)
                    key = hash(after)
                    if key not in came_from:
                        came_from[key] = hash(state)
                        following.append(after)
                if time.monotonic() - started > seconds:
                    return SearchResult(len(came_from), time.monotonic() - started, False)
            level = following
        return SearchResult(len(came_from), time.monotonic() - started, True)

    def _path(self, first: State, came_from: dict[int, int], last: int) -> Iterator[str]:
        """Yield the events that lead from the first state to the state with hash `last`."""
        hashes = [last]
        while came_from[hashes[-1]]:
            hashes.append(came_from[hashes[-1]])
        state = first
        for wanted in reversed(hashes[:-1]):
            label, state = next(
                (label, after)
                for label, after in self._events(state)
                if isinstance(after, State) and hash(after) == wanted
            )
            yield label


_BOOTSTRAPPED = ("n1 is founded", "n1 stands")
_JOINED = (*_BOOTSTRAPPED, "n1 takes in", "n1 tends", "n1 takes in", "n1 tends")
_GROWN = (*_JOINED, "n1 tends")
SCENARIOS = {
    "a bootstrap, and a second one": Scenario(Bounds(bootstraps=2, elections=1, joins=2)),
    "growth from one to three": Scenario(Bounds(joins=2, elections=1), _BOOTSTRAPPED),
    "growth from one to three, and the first one loses power": Scenario(
        Bounds(elections=1, power_failures=1), _JOINED, slow=0
    ),
    "three, and one loses power": Scenario(Bounds(elections=2, power_failures=1), _GROWN),
    "three, and one loses its disk": Scenario(Bounds(elections=1, lost_disks=1), _GROWN, ("n1 proposes",)),
    "three, and one has an old disk again": Scenario(
        Bounds(elections=1, proposals=1, snapshots=1, restored_disks=1), _GROWN
    ),
}


def main() -> int:
    """Search every scenario to completion."""
    logging.disable(logging.CRITICAL)
    failed = 0
    for name, scenario in SCENARIOS.items():
        result = replace(scenario).search()
        print(f"{name}: {result.states} states, {result.seconds:.0f} s, {result.violation or 'complete'}", flush=True)
        print("".join(f"  {event}\n" for event in result.path), end="", flush=True)
        failed += result.violation is not None
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
