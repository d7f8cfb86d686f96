"""The faults. Each is a context manager: it is made at the beginning and has gone at the end.

Whoever is hit is chosen while all is well, so that two faults at a time don't wait for one another.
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
from stress.chaos.record import Told
from stress.chaos.stage import PATIENCE, Stage, members


class Touches(Flag):
    """What a fault has to do with, as far as that decides which others it may meet."""

    NOTHING = 0
    LINES = auto()
    """Between the nodes."""
    SOURCE = auto()
    TRACED = auto()
    """A process that strace follows, which only one can."""
    DISK = auto()
    """What one node had is gone: a second one at the same time may be a majority."""
    PAST = auto()
    """A disk goes back in time, and the others have to remember how far it was."""
    RUNNING = auto()
    """A process, which must not have been killed before."""
    RESTARTS = auto()
    """Nodes start anew, and remember nothing of others' disks."""


_ONE_AT_A_TIME = Touches.LINES | Touches.SOURCE | Touches.TRACED | Touches.DISK


@dataclass(slots=True)
class Scene:
    """One round: who is who at its beginning, and what is to be done when all faults have gone."""

    stage: Stage
    dice: random.Random
    leader: NodeProcess
    followers: list[NodeProcess]
    afterwards: list[Callable[[], None]] = field(default_factory=list)

    @classmethod
    def now(cls, stage: Stage, dice: random.Random) -> Scene:
        """With the leader of this moment."""
        leader = stage.ensemble.leader
        followers = stage.ensemble.cluster.followers(leader)
        dice.shuffle(followers)
        return cls(stage, dice, leader, followers)

    @property
    def nodes(self) -> list[NodeProcess]:
        return [self.leader, *self.followers]

    def someone(self) -> NodeProcess:
        """The leader as often as somebody else."""
        return self.dice.choice((self.leader, self.followers[0]))


Play = Callable[[Scene], AbstractContextManager[None]]


@dataclass(frozen=True, slots=True)
class Fault:
    """Something that can happen."""

    play: Play
    touches: Touches = Touches.NOTHING
    root: bool = False
    """It needs network namespaces."""
    alone: bool = False
    """It is about a moment in which all else is well."""

    def may_meet(self, other: Fault) -> bool:
        """Whether nothing is promised only of one of them at a time: docs/operations.md says what is."""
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
    """SIGSTOP until the end. It may be killed meanwhile: what is left of it goes on then, and ends."""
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
    """At the same moment. What a client was told is with the others, before either comes back."""
    stage = scene.stage
    victims = [stage.ensemble.source.kill, scene.leader.kill]
    scene.dice.shuffle(victims)
    for kill in victims:
        kill()
    yield
    told = {one.rows[0][:2] for one in list(stage.clients.record) if one.told is Told.COMMITTED}

    def missing() -> set[tuple[int, int]]:
        return {(client, number) for client, number in told} - {
            row[:2] for row in rows_of(stage.replica, stage.clients.numbers)
        }

    wait_until(
        lambda: not missing(), PATIENCE, "promise 3: what clients were told, at a replica of who is left",
        interval=0.2, found=lambda: str(sorted(missing())[:10]),
    )  # fmt: skip
    stage.ensemble.source.start()
    scene.leader.launch()


# Lines


def _cut(cuts: Callable[[Scene], Sequence[tuple[Sequence[NodeProcess], Sequence[NodeProcess]]]]) -> Play:
    """No packet of the first nodes of a pair arrives at the others."""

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
    """The leader with as many others as leave a majority on the other side."""
    size = (len(scene.nodes) - 1) // 2
    return scene.nodes[:size], scene.nodes[size:]


_leader_parted = _cut(lambda scene: [_minority(scene), _minority(scene)[::-1]])


@contextmanager
def _flapping(scene: Scene) -> Iterator[None]:
    """Cut off and back, again and again."""
    lasting = threading.Event()

    def once() -> None:
        with _leader_parted(scene):
            lasting.wait(scene.dice.uniform(0.1, 1.5))

    with repeating(once, 0.5):
        yield
        lasting.set()


@contextmanager
def _source_and_leader_lost_to_the_others(scene: Scene) -> Iterator[None]:
    """The leader reads from the source while it is cut off, and may acknowledge nothing; then both are killed.

    Without the cut an acknowledgement that comes too early would go unnoticed: what a process has sent arrives although
    it is killed.
    """
    with _leader_parted(scene):
        time.sleep(scene.dice.uniform(0.2, 2.0))  # not a wait for anything: clients go on writing
        with _source_and_leader_killed(scene):
            yield


# Connections


@contextmanager
def _source_connection_cut(scene: Scene) -> Iterator[None]:
    """After a number of bytes that nobody chose, whatever they are the middle of."""
    proxy = scene.stage.proxy
    proxy.cut_after([scene.dice.randrange(1, 100_000) for _ in range(1_000)])
    proxy.cut_now()
    yield
    proxy.cut_after([])


@contextmanager
def _replica_connection_cut(scene: Scene) -> Iterator[None]:
    with repeating(scene.stage.service.cut, 0.3):
        yield


# Disks


def _traced(inject: str, calls: str) -> Play:
    """System calls of a node end otherwise than they would. It starts anew if it has ended over that."""

    @contextmanager
    def play(scene: Scene) -> Iterator[None]:
        node = scene.someone()
        with disks.injected(node, inject, calls):
            yield
        scene.afterwards.append(lambda: _comes_back(scene, node))

    return play


def _damaged(pattern: str, damage: Callable[[bytes, random.Random], bytes]) -> Play:
    """A file of a node that was killed is not what it was when the node starts again."""

    @contextmanager
    def play(scene: Scene) -> Iterator[None]:
        node = scene.someone()
        node.kill()
        path = disks.some_file(node, pattern, scene.dice)
        path.write_bytes(damage(path.read_bytes(), scene.dice))
        node.launch()
        yield
        scene.afterwards.append(lambda: _comes_back(scene, node))

    return play


def _comes_back(scene: Scene, node: NodeProcess) -> None:
    """A node that has ended is started again; one that refuses its disk gets an empty one."""
    if not _starts(node) and not _starts(node):  # the first time it may have been about to end
        scene.stage.say(f"{node.name} refuses its disk: {node.log_tail().strip().splitlines()[-1]}")
        disks.empty(node)
        node.start()


def _starts(node: NodeProcess) -> bool:
    """Whether it serves at last; it runs already, maybe."""
    node.launch()
    try:
        wait_until(node.is_ready, PATIENCE, f"{node!r} to be ready", found=node.log_tail)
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
    """To a copy from a moment ago: it lacks what the node has promised since."""
    node = scene.someone()
    node.kill()
    copy = node.folder / "copy"
    shutil.copytree(node.data, copy)
    node.launch()
    before = node_executed(node)
    wait_until(lambda: node_executed(node) not in ("", before), PATIENCE, f"{node!r} to go on", found=node.log_tail)
    node.kill()
    disks.empty(node)
    shutil.copytree(copy, node.data, dirs_exist_ok=True)
    shutil.rmtree(copy)
    node.launch()
    yield


def node_executed(node: NodeProcess) -> str:
    """What it holds; '' while it does not answer."""
    try:
        return node.executed()
    except OSError:
        return ""


# Orders


@contextmanager
def _leadership_moves(scene: Scene) -> Iterator[None]:
    """From one node to the next, all the while."""

    def move() -> None:
        leader = scene.stage.ensemble.cluster.leader(scene.stage.ensemble.cluster.running)
        if leader is not None:
            with suppress(OSError):  # refused, or gone: the next one may be luckier
                leader.order("POST", "/v1/leader/transfer", {})

    with repeating(move, 1.0):
        yield


@contextmanager
def _member_replaced(scene: Scene) -> Iterator[None]:
    """A follower is removed, and comes back as a new member with an empty disk. Orders that another fault makes fail
    are given again afterwards: nobody knows then whether they were carried out.
    """
    node, cluster = scene.followers[0], scene.stage.ensemble.cluster

    def ordered(method: str, path: str, body: Mapping[str, object] | None, *, member: bool) -> bool:
        for other in cluster.nodes:
            other.launch()  # another fault may have ended one, and a removal that would lose the quorum is refused
        leader = cluster.wait_leader(PATIENCE)
        if (node.raft_address in {one["address"] for one in members(leader)}) is member:
            return True
        with suppress(OSError):
            leader.order(method, path, body)
        return False

    def replaced() -> None:
        wait_until(
            lambda: ordered("DELETE", f"/v1/members/{node.name}", None, member=False),
            PATIENCE, f"{node!r} to be removed", interval=0.2, found=node.log_tail,
        )  # fmt: skip
        node.kill()
        disks.empty(node)
        node.start(ready=False)
        wait_until(
            lambda: ordered("POST", "/v1/members", {"address": node.raft_address}, member=True),
            PATIENCE, f"{node!r} to be added again", interval=0.2, found=node.log_tail,
        )  # fmt: skip

    with suppress(OSError):
        scene.followers[-1].order("DELETE", f"/v1/members/{node.name}")
    yield
    scene.afterwards.append(replaced)


@contextmanager
def _certificates_renewed(scene: Scene) -> Iterator[None]:
    """All the while, and a node that starts meanwhile uses them."""
    with repeating(scene.stage.renew_certificates, 0.3), _killed([scene.followers[-1]]):
        yield


_PAST = Touches.DISK | Touches.PAST
_TRACED = Touches.TRACED | Touches.RUNNING | Touches.RESTARTS  # a node may end over what it is answered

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
    "a bit flipped in a .log": Fault(_damaged("*.log", disks.flipped), _PAST),
    "a bit flipped in an .idx": Fault(_damaged("*.idx", disks.flipped), _PAST),
    "a bit flipped in files.cat, mark, hardstate or identity": Fault(_damaged("[fmhi][!0-9]*", disks.flipped), _PAST),
    "a .log cut in the middle": Fault(_damaged("*.log", disks.halved), _PAST),
    "an .idx cut in the middle": Fault(_damaged("*.idx", disks.halved), _PAST),
    "files.cat, mark, hardstate or identity cut in the middle": Fault(_damaged("[fmhi][!0-9]*", disks.halved), _PAST),
    "a disk lost": Fault(_disk_lost, Touches.DISK),
    "a disk rolled back to a copy": Fault(_disk_rolled_back, _PAST),
    "leadership handed over again and again": Fault(_leadership_moves),
    "a member removed, and added with an empty disk": Fault(_member_replaced, Touches.DISK),
    "the clock of a node steps by hours and weeks": Fault(
        lambda scene: clocks.stepping(scene.someone(), PATIENCE), Touches.RESTARTS, root=True
    ),
    "certificates renewed all the while": Fault(_certificates_renewed, Touches.RESTARTS),
}
"""By what a report calls them."""
