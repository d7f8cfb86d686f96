"""The faults. Each is a context manager that starts the fault on entry and ends it on exit.

Targets are chosen while the cluster is healthy, so that two concurrent faults do not wait for each other.
"""

from __future__ import annotations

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

from support.servers.processes import children
from support.servers.repeating import repeating

from kingbus_node.demo.nodes.node_process import NodeFailed, NodeProcess
from kingbus_node.demo.waiting import wait_until
from stress.chaos import clocks, disks
from stress.chaos.clients import rows_of
from stress.chaos.record import Outcome
from stress.chaos.stage import TIMEOUT, Stage, members


class Touches(Flag):
    """The effects of a fault that decide which other faults it may be combined with."""

    NOTHING = 0
    LINES = auto()
    """The network between the nodes."""
    SOURCE = auto()
    TRACED = auto()
    """A process is traced, and only one strace can attach to it."""
    DISK = auto()
    """One node loses data. Two such faults at a time may destroy a majority."""
    PAST = auto()
    """A disk is rolled back, which its peers must remember in order to detect it."""
    RUNNING = auto()
    """The target process must still be running, so this fault starts first."""
    RESTARTS = auto()
    """Nodes restart, and forget their peers' progress."""


_ONE_AT_A_TIME = Touches.LINES | Touches.SOURCE | Touches.TRACED | Touches.DISK


@dataclass(slots=True)
class Scene:
    """The roles at the start of a round, and the clean-up to run after all its faults have ended."""

    stage: Stage
    rng: random.Random
    leader: NodeProcess
    followers: list[NodeProcess]
    afterwards: list[Callable[[], None]] = field(default_factory=list)

    @classmethod
    def now(cls, stage: Stage, rng: random.Random) -> Scene:
        """Capture the current leader and followers."""
        leader = stage.ensemble.leader
        followers = stage.ensemble.cluster.followers(leader)
        rng.shuffle(followers)
        return cls(stage, rng, leader, followers)

    @property
    def nodes(self) -> list[NodeProcess]:
        return [self.leader, *self.followers]

    def someone(self) -> NodeProcess:
        """Choose the leader or a follower, with equal probability."""
        return self.rng.choice((self.leader, self.followers[0]))


Play = Callable[[Scene], AbstractContextManager[None]]


@dataclass(frozen=True, slots=True)
class Fault:
    """An injectable fault."""

    play: Play
    touches: Touches = Touches.NOTHING
    root: bool = False
    """It needs root, for network namespaces."""
    alone: bool = False
    """It requires an otherwise healthy cluster, and is never paired."""

    def may_meet(self, other: Fault) -> bool:
        """Return whether Kingbus promises to survive both faults at once. See docs/operations.md."""
        if self.alone or other.alone or self.touches & other.touches & _ONE_AT_A_TIME:
            return False
        both = self.touches | other.touches
        return not (Touches.PAST in both and Touches.RESTARTS in both)


# Processes


@contextmanager
def _killed(nodes: Sequence[NodeProcess]) -> Iterator[None]:
    for node in nodes:
        node.kill()
    yield
    for node in nodes:
        node.launch()


@contextmanager
def _a_serve_process_killed(scene: Scene) -> Iterator[None]:
    workers = children(scene.someone().pid)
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
def _source_killed(scene: Scene) -> Iterator[None]:
    scene.stage.ensemble.source.kill()
    yield
    scene.stage.ensemble.source.start()


@contextmanager
def _source_and_leader_killed(scene: Scene) -> Iterator[None]:
    """Kill both at once, and check that the other nodes have every acknowledged commit before either returns."""
    stage = scene.stage
    victims = [stage.ensemble.source.kill, scene.leader.kill]
    scene.rng.shuffle(victims)
    for kill in victims:
        kill()
    yield
    acknowledged = {item.rows[0][:2] for item in list(stage.clients.record) if item.outcome is Outcome.COMMITTED}

    def missing() -> set[tuple[int, int]]:
        return {(client, number) for client, number in acknowledged} - {
            row[:2] for row in rows_of(stage.replica, stage.clients.numbers)
        }

    wait_until(
        lambda: not missing(), TIMEOUT, "all acknowledged commits to reach the replica from the surviving nodes",
        interval=0.2, found=lambda: str(sorted(missing())[:10]),
    )  # fmt: skip
    stage.ensemble.source.start()
    scene.leader.launch()


# Network partitions


def _cut(cuts: Callable[[Scene], Sequence[tuple[Sequence[NodeProcess], Sequence[NodeProcess]]]]) -> Play:
    """Return a fault that drops all packets from the first nodes of each pair to the second."""

    @contextmanager
    def play(scene: Scene) -> Iterator[None]:
        sites = scene.stage.sites
        assert sites is not None
        names = dict(zip((node.name for node in scene.stage.ensemble.cluster.nodes), sites.places, strict=True))
        for senders, receivers in cuts(scene):
            for sender in senders:
                for receiver in receivers:
                    if sender is not receiver:
                        sites.cut(names[sender.name], names[receiver.name])
        yield
        sites.heal()

    return play


def _minority(scene: Scene) -> tuple[list[NodeProcess], list[NodeProcess]]:
    """Split the nodes into the largest minority that contains the leader, and the majority."""
    size = (len(scene.nodes) - 1) // 2
    return scene.nodes[:size], scene.nodes[size:]


_leader_parted = _cut(lambda scene: [_minority(scene), _minority(scene)[::-1]])


@contextmanager
def _flapping(scene: Scene) -> Iterator[None]:
    """Partition the leader and heal the partition, repeatedly."""
    lasting = threading.Event()

    def once() -> None:
        with _leader_parted(scene):
            lasting.wait(scene.rng.uniform(0.1, 1.5))

    with repeating(once, 0.5):
        yield
        lasting.set()


@contextmanager
def _source_and_leader_lost_to_the_others(scene: Scene) -> Iterator[None]:
    """Partition the leader, which still reads from the source but must acknowledge nothing. Then kill both.

    Without the partition a premature acknowledgement would go unnoticed, because data that a process has sent still
    arrives after it is killed.
    """
    with _leader_parted(scene):
        time.sleep(scene.rng.uniform(0.2, 2.0))  # let the clients write for a while
        with _source_and_leader_killed(scene):
            yield


# Connections


@contextmanager
def _source_connection_cut(scene: Scene) -> Iterator[None]:
    """Cut the connections to the source at random byte offsets."""
    proxy = scene.stage.proxy
    proxy.cut_after([scene.rng.randrange(1, 100_000) for _ in range(1_000)])
    proxy.cut_now()
    yield
    proxy.cut_after([])


@contextmanager
def _replica_connection_cut(scene: Scene) -> Iterator[None]:
    with repeating(scene.stage.service.cut, 0.3):
        yield


# Disks


def _traced(inject: str, calls: str) -> Play:
    """Return a fault that injects errors or delays into a node's system calls, and restarts the node if it exits."""

    @contextmanager
    def play(scene: Scene) -> Iterator[None]:
        node = scene.someone()
        with disks.injected(node, inject, calls):
            yield
        scene.afterwards.append(lambda: _comes_back(scene, node))

    return play


def _corrupted(pattern: str, corrupt: Callable[[bytes, random.Random], bytes]) -> Play:
    """Return a fault that kills a node, corrupts one of its files, and restarts it."""

    @contextmanager
    def play(scene: Scene) -> Iterator[None]:
        node = scene.someone()
        node.kill()
        path = disks.random_file(node, pattern, scene.rng)
        path.write_bytes(corrupt(path.read_bytes(), scene.rng))
        node.launch()
        yield
        scene.afterwards.append(lambda: _comes_back(scene, node))

    return play


def _comes_back(scene: Scene, node: NodeProcess) -> None:
    """Restart the node if it has exited. If it refuses its data directory, wipe that."""
    if not _starts(node) and not _starts(node):  # on the first try it may have been about to exit
        scene.stage.log(f"{node.name} refuses its disk: {node.log_tail().strip().splitlines()[-1]}")
        disks.empty(node)
        node.start()


def _starts(node: NodeProcess) -> bool:
    """Start the node unless it is running, and return whether it becomes ready."""
    node.launch()
    try:
        wait_until(node.is_ready, TIMEOUT, f"{node!r} to be ready", found=node.log_tail)
    except NodeFailed:
        node.kill()
        return False
    return True


@contextmanager
def _disk_lost(scene: Scene) -> Iterator[None]:
    node = scene.someone()
    node.kill()
    disks.empty(node)
    node.launch()
    yield


@contextmanager
def _disk_rolled_back(scene: Scene) -> Iterator[None]:
    """Restore a node's disk from a recent copy, which lacks what the node has acknowledged since."""
    node = scene.someone()
    node.kill()
    copy = node.directory / "copy"
    shutil.copytree(node.data, copy)
    node.launch()
    before = node_executed(node)
    wait_until(lambda: node_executed(node) not in ("", before), TIMEOUT, f"{node!r} to go on", found=node.log_tail)
    node.kill()
    disks.empty(node)
    shutil.copytree(copy, node.data, dirs_exist_ok=True)
    shutil.rmtree(copy)
    node.launch()
    yield


def node_executed(node: NodeProcess) -> str:
    """Return the node's executed GTID set, or '' if it does not respond."""
    try:
        return node.executed()
    except OSError:
        return ""


# Administrative commands


@contextmanager
def _leadership_moves(scene: Scene) -> Iterator[None]:
    """Transfer leadership once a second."""

    def move() -> None:
        leader = scene.stage.ensemble.cluster.leader(scene.stage.ensemble.cluster.running)
        if leader is not None:
            with suppress(OSError):  # refused or unreachable: try again next time
                leader.command("POST", "/v1/leader/transfer", {})

    with repeating(move, 1.0):
        yield


@contextmanager
def _member_replaced(scene: Scene) -> Iterator[None]:
    """Remove a follower and add it back with an empty disk. Another fault may leave a command's outcome unknown, so the
    commands are repeated afterwards.
    """
    node, cluster = scene.followers[0], scene.stage.ensemble.cluster

    def ordered(method: str, path: str, body: Mapping[str, object] | None, *, member: bool) -> bool:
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
            lambda: ordered("DELETE", f"/v1/members/{node.name}", None, member=False),
            TIMEOUT, f"{node!r} to be removed", interval=0.2, found=node.log_tail,
        )  # fmt: skip
        node.kill()
        disks.empty(node)
        node.start(ready=False)
        wait_until(
            lambda: ordered("POST", "/v1/members", {"address": node.raft_address}, member=True),
            TIMEOUT, f"{node!r} to be added again", interval=0.2, found=node.log_tail,
        )  # fmt: skip

    with suppress(OSError):
        scene.followers[-1].command("DELETE", f"/v1/members/{node.name}")
    yield
    scene.afterwards.append(replaced)


@contextmanager
def _certificates_renewed(scene: Scene) -> Iterator[None]:
    """Renew the certificates continuously, and restart one node so that it loads new ones."""
    with repeating(scene.stage.renew_certificates, 0.3), _killed([scene.followers[-1]]):
        yield


_PAST = Touches.DISK | Touches.PAST
_TRACED = Touches.TRACED | Touches.RUNNING | Touches.RESTARTS  # an injected error may make the node exit

FAULTS: Mapping[str, Fault] = {
    "kill -9 of the leader": Fault(lambda scene: _killed([scene.leader]), Touches.RESTARTS),
    "kill -9 of a follower": Fault(lambda scene: _killed([scene.followers[0]]), Touches.RESTARTS),
    "kill -9 of all nodes": Fault(lambda scene: _killed(scene.nodes), Touches.RESTARTS),
    "kill -9 of all serve processes of a node": Fault(_a_serve_process_killed, Touches.RUNNING),
    "kill -9 of the source": Fault(_source_killed, Touches.SOURCE),
    "kill -9 of source and leader at once": Fault(_source_and_leader_killed, alone=True),
    "kill -9 of source and leader, cut off before": Fault(
        _source_and_leader_lost_to_the_others, Touches.LINES, root=True, alone=True
    ),
    "the leader hangs (SIGSTOP)": Fault(lambda scene: _stopped(scene.leader), Touches.RUNNING),
    "a follower hangs (SIGSTOP)": Fault(lambda scene: _stopped(scene.followers[0]), Touches.RUNNING),
    "the core process of a node hangs": Fault(lambda scene: _stopped(scene.someone(), core_only=True), Touches.RUNNING),
    "the leader in a minority, cut off": Fault(_leader_parted, Touches.LINES, root=True),
    "a follower cut off": Fault(
        _cut(lambda s: [([s.followers[0]], s.nodes), (s.nodes, [s.followers[0]])]), Touches.LINES, root=True
    ),
    "all cut off from all": Fault(_cut(lambda scene: [(scene.nodes, scene.nodes)]), Touches.LINES, root=True),
    "nobody hears the leader": Fault(_cut(lambda scene: [([scene.leader], scene.followers)]), Touches.LINES, root=True),
    "the leader hears nobody": Fault(_cut(lambda scene: [(scene.followers, [scene.leader])]), Touches.LINES, root=True),
    "the leader cut off and back, again and again": Fault(_flapping, Touches.LINES, root=True),
    "connections to the source cut at random bytes": Fault(_source_connection_cut, Touches.SOURCE),
    "connections of the replica cut again and again": Fault(_replica_connection_cut),
    "slow disk: each sync takes 0.3 s more": Fault(_traced("delay_enter=300ms", "fdatasync"), _TRACED),
    "failing disk: EIO on sync": Fault(_traced("error=EIO", "fdatasync"), _TRACED),
    "failing disk: EIO on read": Fault(_traced("error=EIO", "pread64,preadv,sendfile"), _TRACED),
    "full disk: ENOSPC on write": Fault(_traced("error=ENOSPC", "pwrite64,pwritev,fallocate"), _TRACED),
    "a bit flipped in a .log": Fault(_corrupted("*.log", disks.flipped), _PAST),
    "a bit flipped in an .idx": Fault(_corrupted("*.idx", disks.flipped), _PAST),
    "a bit flipped in files.cat, mark, hardstate or identity": Fault(_corrupted("[fmhi][!0-9]*", disks.flipped), _PAST),
    "a .log cut in the middle": Fault(_corrupted("*.log", disks.halved), _PAST),
    "an .idx cut in the middle": Fault(_corrupted("*.idx", disks.halved), _PAST),
    "files.cat, mark, hardstate or identity cut in the middle": Fault(_corrupted("[fmhi][!0-9]*", disks.halved), _PAST),
    "a disk lost": Fault(_disk_lost, Touches.DISK),
    "a disk rolled back to a copy": Fault(_disk_rolled_back, _PAST),
    "leadership handed over again and again": Fault(_leadership_moves),
    "a member removed, and added with an empty disk": Fault(_member_replaced, Touches.DISK),
    "the clock of a node steps by hours and weeks": Fault(
        lambda scene: clocks.stepping(scene.someone(), TIMEOUT), Touches.RESTARTS, root=True
    ),
    "certificates renewed all the while": Fault(_certificates_renewed, Touches.RESTARTS),
}
"""All faults, by their names in reports."""
