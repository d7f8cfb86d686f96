"""The faults. Each is a context manager that starts the fault on entry and ends it on exit.

Targets are chosen while the cluster is healthy, so that two concurrent faults do not wait for each other.
"""

import os
import random
import shutil
import signal
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, suppress
from dataclasses import dataclass, field
from enum import Flag, auto

from support.nodes.processes import NodeProcess
from support.nodes.usage import children
from support.workloads.repeating import repeating

from kingbus_node.demo.nodes.node_process import NodeFailed
from kingbus_node.demo.waiting import wait_until
from stress.chaos import clocks, disks
from stress.chaos.clients import rows_of
from stress.chaos.record import Outcome
from stress.chaos.testbed import TIMEOUT, ChaosTestbed, members


class Effect(Flag):
    """The effects of a fault that decide which other faults it may be combined with."""

    NOTHING = 0
    NETWORK = auto()
    """The network between the nodes."""
    SOURCE = auto()
    TRACED = auto()
    """A process is traced, and only one strace can attach to it."""
    DISK = auto()
    """One node loses data. Two such faults at a time may destroy a majority."""
    ROLLBACK = auto()
    """A disk is rolled back, which its peers must remember in order to detect it."""
    RUNNING = auto()
    """The target process must still be running, so this fault starts first."""
    RESTARTS = auto()
    """Nodes restart, and forget their peers' progress."""


_ONE_AT_A_TIME = Effect.NETWORK | Effect.SOURCE | Effect.TRACED | Effect.DISK


@dataclass(slots=True)
class RoundContext:
    """The roles at the start of a round, and the clean-up to run after all its faults have ended."""

    testbed: ChaosTestbed
    rng: random.Random
    leader: NodeProcess
    followers: list[NodeProcess]
    cleanups: list[Callable[[], None]] = field(default_factory=list)

    @classmethod
    def capture(cls, testbed: ChaosTestbed, rng: random.Random) -> RoundContext:
        """Capture the current leader and followers."""
        leader = testbed.ensemble.leader
        followers = testbed.ensemble.cluster.followers(leader)
        rng.shuffle(followers)
        return cls(testbed, rng, leader, followers)

    @property
    def nodes(self) -> list[NodeProcess]:
        return [self.leader, *self.followers]

    def pick_node(self) -> NodeProcess:
        """Choose the leader or a follower, with equal probability."""
        return self.rng.choice((self.leader, self.followers[0]))


Injector = Callable[[RoundContext], AbstractContextManager[None]]


@dataclass(frozen=True, slots=True)
class Fault:
    """An injectable fault."""

    inject: Injector
    effects: Effect = Effect.NOTHING
    root: bool = False
    """It needs root, for network namespaces."""
    alone: bool = False
    """It requires an otherwise healthy cluster, and is never paired."""

    def may_pair_with(self, other: Fault) -> bool:
        """Return whether Kingbus promises to survive both faults at once. See docs/reference/alerts.md."""
        if self.alone or other.alone or self.effects & other.effects & _ONE_AT_A_TIME:
            return False
        both = self.effects | other.effects
        return not (Effect.ROLLBACK in both and Effect.RESTARTS in both)


# Processes


@contextmanager
def _killed(nodes: Sequence[NodeProcess]) -> Iterator[None]:
    for node in nodes:
        node.kill()
    yield
    for node in nodes:
        node.launch()


@contextmanager
def _a_serve_process_killed(context: RoundContext) -> Iterator[None]:
    workers = children(context.pick_node().pid)
    for worker in workers:
        with suppress(ProcessLookupError):
            os.kill(worker, signal.SIGKILL)
    yield


@contextmanager
def _stopped(node: NodeProcess, *, core_only: bool = False) -> Iterator[None]:
    """Pause the node with SIGSTOP. If it is killed meanwhile, its remaining processes resume on exit and then end."""
    group = node.pid
    (node.pause_core if core_only else node.pause)()
    yield
    with suppress(ProcessLookupError):
        os.killpg(group, signal.SIGCONT)


@contextmanager
def _source_killed(context: RoundContext) -> Iterator[None]:
    context.testbed.ensemble.source.kill()
    yield
    context.testbed.ensemble.source.start()


@contextmanager
def _source_and_leader_killed(context: RoundContext) -> Iterator[None]:
    """Kill both at once, and check that the other nodes have every acknowledged commit before either returns."""
    testbed = context.testbed
    victims = [testbed.ensemble.source.kill, context.leader.kill]
    context.rng.shuffle(victims)
    for kill in victims:
        kill()
    yield
    acknowledged = {item.rows[0][:2] for item in list(testbed.clients.record) if item.outcome is Outcome.COMMITTED}

    def missing() -> set[tuple[int, int]]:
        return {(client, number) for client, number in acknowledged} - {
            row[:2] for row in rows_of(testbed.replica, testbed.clients.numbers)
        }

    wait_until(
        lambda: not missing(), TIMEOUT, "all acknowledged commits to reach the replica from the surviving nodes",
        interval=0.2, found=lambda: str(sorted(missing())[:10]),
    )  # fmt: skip
    testbed.ensemble.source.start()
    context.leader.launch()


# Network partitions


def _cut(cuts: Callable[[RoundContext], Sequence[tuple[Sequence[NodeProcess], Sequence[NodeProcess]]]]) -> Injector:
    """Return a fault that drops all packets from the first nodes of each pair to the second."""

    @contextmanager
    def fault(context: RoundContext) -> Iterator[None]:
        sites = context.testbed.sites
        assert sites is not None
        names = dict(zip((node.name for node in context.testbed.ensemble.cluster.nodes), sites.places, strict=True))
        for senders, receivers in cuts(context):
            for sender in senders:
                for receiver in receivers:
                    if sender is not receiver:
                        sites.cut(names[sender.name], names[receiver.name])
        yield
        sites.heal()

    return fault


def _minority(context: RoundContext) -> tuple[list[NodeProcess], list[NodeProcess]]:
    """Split the nodes into the largest minority that contains the leader, and the majority."""
    size = (len(context.nodes) - 1) // 2
    return context.nodes[:size], context.nodes[size:]


_leader_partitioned = _cut(lambda context: [_minority(context), _minority(context)[::-1]])


@contextmanager
def _flapping(context: RoundContext) -> Iterator[None]:
    """Partition the leader and heal the partition, repeatedly."""
    stop = threading.Event()

    def once() -> None:
        with _leader_partitioned(context):
            stop.wait(context.rng.uniform(0.1, 1.5))

    with repeating(once, 0.5):
        yield
        stop.set()


@contextmanager
def _source_and_isolated_leader_killed(context: RoundContext) -> Iterator[None]:
    """Partition the leader, which still reads from the source but must acknowledge nothing. Then kill both.

    Without the partition a premature acknowledgement would go unnoticed, because data that a process has sent still
    arrives after it is killed.
    """
    with _leader_partitioned(context):
        time.sleep(context.rng.uniform(0.2, 2.0))  # let the clients write for a while
        with _source_and_leader_killed(context):
            yield


# Connections


@contextmanager
def _source_connection_cut(context: RoundContext) -> Iterator[None]:
    """Cut the connections to the source at random byte offsets."""
    proxy = context.testbed.proxy
    proxy.cut_after([context.rng.randrange(1, 100_000) for _ in range(1_000)])
    proxy.cut_now()
    yield
    proxy.cut_after([])


@contextmanager
def _replica_connection_cut(context: RoundContext) -> Iterator[None]:
    with repeating(context.testbed.service.cut, 0.3):
        yield


# Disks


def _traced(inject: str, calls: str) -> Injector:
    """Return a fault that injects errors or delays into a node's system calls, and restarts the node if it exits."""

    @contextmanager
    def fault(context: RoundContext) -> Iterator[None]:
        node = context.pick_node()
        with disks.injected(node, inject, calls):
            yield
        context.cleanups.append(lambda: _recover(context, node))

    return fault


def _corrupted(pattern: str, corrupt: Callable[[bytes, random.Random], bytes]) -> Injector:
    """Return a fault that kills a node, corrupts one of its files, and restarts it."""

    @contextmanager
    def fault(context: RoundContext) -> Iterator[None]:
        node = context.pick_node()
        node.kill()
        path = disks.random_file(node, pattern, context.rng)
        path.write_bytes(corrupt(path.read_bytes(), context.rng))
        node.launch()
        yield
        context.cleanups.append(lambda: _recover(context, node))

    return fault


def _recover(context: RoundContext, node: NodeProcess) -> None:
    """Restart the node if it has exited. If it refuses its data directory, wipe that."""
    if not _try_start(node) and not _try_start(node):  # on the first try it may have been about to exit
        context.testbed.log(f"{node.name} refuses its disk: {node.log_tail().strip().splitlines()[-1]}")
        disks.wipe(node)
        node.start()


def _try_start(node: NodeProcess) -> bool:
    """Start the node unless it is running, and return whether it becomes ready."""
    node.launch()
    try:
        wait_until(node.is_ready, TIMEOUT, f"{node!r} to be ready", found=node.log_tail)
    except NodeFailed:
        node.kill()
        return False
    return True


@contextmanager
def _disk_lost(context: RoundContext) -> Iterator[None]:
    node = context.pick_node()
    node.kill()
    disks.wipe(node)
    node.launch()
    yield


@contextmanager
def _disk_rolled_back(context: RoundContext) -> Iterator[None]:
    """Restore a node's disk from a recent copy, which lacks what the node has acknowledged since."""
    node = context.pick_node()
    node.kill()
    copy = node.directory / "copy"
    shutil.copytree(node.data, copy)
    node.launch()
    before = node_executed(node)
    wait_until(lambda: node_executed(node) not in ("", before), TIMEOUT, f"{node!r} to go on", found=node.log_tail)
    node.kill()
    disks.wipe(node)
    shutil.copytree(copy, node.data, dirs_exist_ok=True)
    shutil.rmtree(copy)
    node.launch()
    yield


def node_executed(node: NodeProcess) -> str:
    """Return the node's executed GTID set or position, or '' if it does not respond."""
    try:
        gtid = node.status(local=True)["gtid"]
        return gtid["position"] or gtid["executed"]
    except OSError:
        return ""


# Administrative commands


@contextmanager
def _leadership_moves(context: RoundContext) -> Iterator[None]:
    """Transfer leadership once a second."""

    def move() -> None:
        leader = context.testbed.ensemble.cluster.leader(context.testbed.ensemble.cluster.running)
        if leader is not None:
            with suppress(OSError):  # refused or unreachable: try again next time
                leader.command("POST", "/v1/leader/transfer", {})

    with repeating(move, 1.0):
        yield


@contextmanager
def _member_replaced(context: RoundContext) -> Iterator[None]:
    """Remove a follower and add it back with an empty disk. Another fault may leave a command's outcome unknown, so the
    commands are repeated afterwards.
    """
    node, cluster = context.followers[0], context.testbed.ensemble.cluster

    def request(method: str, path: str, body: Mapping[str, object] | None, *, member: bool) -> bool:
        for other in cluster.nodes:
            other.launch()  # another fault may have stopped it, and a removal that would lose the quorum is refused
        leader = cluster.wait_leader(TIMEOUT)
        if (node.raft_address in {item["address"] for item in members(leader)}) is member:
            return True
        with suppress(OSError):
            leader.command(method, path, body)
        return False

    def replaced() -> None:
        wait_until(
            lambda: request("DELETE", f"/v1/members/{node.name}", None, member=False),
            TIMEOUT, f"{node!r} to be removed", interval=0.2, found=node.log_tail,
        )  # fmt: skip
        node.kill()
        disks.wipe(node)
        node.start(ready=False)
        wait_until(
            lambda: request("POST", "/v1/members", {"address": node.raft_address}, member=True),
            TIMEOUT, f"{node!r} to be added again", interval=0.2, found=node.log_tail,
        )  # fmt: skip

    with suppress(OSError):
        context.followers[-1].command("DELETE", f"/v1/members/{node.name}")
    yield
    context.cleanups.append(replaced)


@contextmanager
def _certificates_renewed(context: RoundContext) -> Iterator[None]:
    """Renew the certificates continuously, and restart one node so that it loads new ones."""
    with repeating(context.testbed.renew_certificates, 0.3), _killed([context.followers[-1]]):
        yield


_ROLLBACK = Effect.DISK | Effect.ROLLBACK
_TRACED = Effect.TRACED | Effect.RUNNING | Effect.RESTARTS  # an injected error may make the node exit

FAULTS: Mapping[str, Fault] = {
    "kill -9 of the leader": Fault(lambda context: _killed([context.leader]), Effect.RESTARTS),
    "kill -9 of a follower": Fault(lambda context: _killed([context.followers[0]]), Effect.RESTARTS),
    "kill -9 of all nodes": Fault(lambda context: _killed(context.nodes), Effect.RESTARTS),
    "kill -9 of all serve processes of a node": Fault(_a_serve_process_killed, Effect.RUNNING),
    "kill -9 of the source": Fault(_source_killed, Effect.SOURCE),
    "kill -9 of source and leader at once": Fault(_source_and_leader_killed, alone=True),
    "kill -9 of source and leader, cut off before": Fault(
        _source_and_isolated_leader_killed, Effect.NETWORK, root=True, alone=True
    ),
    "the leader hangs (SIGSTOP)": Fault(lambda context: _stopped(context.leader), Effect.RUNNING),
    "a follower hangs (SIGSTOP)": Fault(lambda context: _stopped(context.followers[0]), Effect.RUNNING),
    "the core process of a node hangs": Fault(
        lambda context: _stopped(context.pick_node(), core_only=True), Effect.RUNNING
    ),
    "the leader in a minority, cut off": Fault(_leader_partitioned, Effect.NETWORK, root=True),
    "a follower cut off": Fault(
        _cut(lambda s: [([s.followers[0]], s.nodes), (s.nodes, [s.followers[0]])]), Effect.NETWORK, root=True
    ),
    "all cut off from all": Fault(_cut(lambda context: [(context.nodes, context.nodes)]), Effect.NETWORK, root=True),
    "nobody hears the leader": Fault(
        _cut(lambda context: [([context.leader], context.followers)]), Effect.NETWORK, root=True
    ),
    "the leader hears nobody": Fault(
        _cut(lambda context: [(context.followers, [context.leader])]), Effect.NETWORK, root=True
    ),
    "the leader cut off and back, again and again": Fault(_flapping, Effect.NETWORK, root=True),
    "connections to the source cut at random bytes": Fault(_source_connection_cut, Effect.SOURCE),
    "connections of the replica cut again and again": Fault(_replica_connection_cut),
    "slow disk: each sync takes 0.3 s more": Fault(_traced("delay_enter=300ms", "fdatasync"), _TRACED),
    "failing disk: EIO on sync": Fault(_traced("error=EIO", "fdatasync"), _TRACED),
    "failing disk: EIO on read": Fault(_traced("error=EIO", "pread64,preadv,sendfile"), _TRACED),
    "full disk: ENOSPC on write": Fault(_traced("error=ENOSPC", "pwrite64,pwritev,fallocate"), _TRACED),
    "a bit flipped in a .log": Fault(_corrupted("*.log", disks.flipped), _ROLLBACK),
    "a bit flipped in an .idx": Fault(_corrupted("*.idx", disks.flipped), _ROLLBACK),
    "a bit flipped in files.cat, mark, hardstate or identity": Fault(
        _corrupted("[fmhi][!0-9]*", disks.flipped), _ROLLBACK
    ),
    "a .log cut in the middle": Fault(_corrupted("*.log", disks.truncated), _ROLLBACK),
    "an .idx cut in the middle": Fault(_corrupted("*.idx", disks.truncated), _ROLLBACK),
    "files.cat, mark, hardstate or identity cut in the middle": Fault(
        _corrupted("[fmhi][!0-9]*", disks.truncated), _ROLLBACK
    ),
    "a disk lost": Fault(_disk_lost, Effect.DISK),
    "a disk rolled back to a copy": Fault(_disk_rolled_back, _ROLLBACK),
    "leadership handed over again and again": Fault(_leadership_moves),
    "a member removed, and added with an empty disk": Fault(_member_replaced, Effect.DISK),
    "the clock of a node steps by hours and weeks": Fault(
        lambda context: clocks.stepping_clock(context.pick_node(), TIMEOUT), Effect.RESTARTS, root=True
    ),
    "certificates renewed all the while": Fault(_certificates_renewed, Effect.RESTARTS),
}
"""All faults, by their names in reports."""
