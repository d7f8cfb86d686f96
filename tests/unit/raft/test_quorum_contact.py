"""When a node was last in touch with a quorum, in virtual time: it may take that to be longer ago than it is, but never
less long. A fence that goes by it lets ordinary changes of leaders go by (promise 9: late, never wrong).
"""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import dataclass

import pytest
from simulation.world import Node, World

from kingbus_node.raft.core import Role
from kingbus_node.raft.messages import Append
from kingbus_node.serve.read_lease import ReadLease

SEEDS = range(10)


def led(seed: int, size: int) -> tuple[World, Node, list[Node]]:
    """A leader and its followers, who have known one another for a while."""
    world = World(seed, size)
    assert world.run_until(lambda: world.leader() is not None, 30)
    world.run(5)
    leader = world.leader()
    assert leader is not None
    return world, leader, [node for node in world.nodes.values() if node is not leader]


def believed(world: World, nodes: list[Node], seconds: float) -> list[float]:
    """The latest contact that each node believes in while time passes, in the time of the world."""
    latest = [-math.inf] * len(nodes)

    def look() -> bool:
        latest[:] = [max(known, n.raft.quorum_contact - n.clock_ahead) for known, n in zip(latest, nodes, strict=True)]
        return False

    world.run_until(look, seconds)
    return latest


def cut(world: World, nodes: list[Node]) -> float:
    """From now on nothing passes between these nodes and the others; gives the time."""
    away = {node.address for node in nodes}
    for one in sorted(away):
        for other in sorted(world.disks.keys() - away):
            world.network.hold(one, other, world.now + 1000)
            world.network.hold(other, one, world.now + 1000)
    return world.now + 1e-5  # clocks are told in microseconds


@pytest.mark.parametrize("seed", SEEDS)
def test_a_follower_that_is_cut_off_with_its_leader_does_not_take_it_for_a_quorum(seed: int) -> None:
    world, leader, followers = led(seed, 5)
    minority = [leader, followers[0]]
    moment = cut(world, minority)
    latest = believed(world, minority, 10)
    assert max(latest) <= moment
    assert min(latest) > moment - world.settings.election_timeout / 2


@pytest.mark.parametrize("seed", SEEDS)
def test_what_has_waited_for_a_stopped_node_is_no_contact(seed: int) -> None:
    world, _, followers = led(seed, 3)
    world.pause(followers[0].address, 60)
    world.run(2)
    moment = cut(world, followers[:1])
    assert believed(world, followers[:1], 100)[0] <= moment


@pytest.mark.parametrize("seed", SEEDS)
def test_votes_that_have_waited_for_a_stopped_candidate_are_no_contact(seed: int) -> None:
    world, leader, followers = led(seed, 3)
    world.kill(leader.address, power=False)
    candidates: list[Node] = []

    def stands() -> bool:
        candidates[:] = [node for node in followers if node.raft.role is Role.CANDIDATE]
        return bool(candidates)

    assert world.run_until(stands, 30)
    world.pause(candidates[0].address, 60)
    world.run(0.5)
    moment = cut(world, candidates)
    assert believed(world, candidates, 100)[0] <= moment


def test_a_leader_of_release_0_1_0_is_taken_at_its_word() -> None:
    """It does not say when a majority heard it; its followers have to be ready, or a rolling upgrade stops there."""
    world, leader, (follower, _) = led(0, 3)
    raft, now = follower.raft, world.clock(follower) + 0.5
    assert raft.quorum_contact < now
    raft.step(leader.address, Append(raft.term, 10**12, 0, 0, raft.commit_index), now)
    assert raft.quorum_contact == now


@dataclass
class Served:
    """A node with a fence, which looks as often as the real one does."""

    world: World
    node: Node
    closed: int = 0

    def __post_init__(self) -> None:
        self.fence = ReadLease(
            self, self, 3 * self.world.settings.election_timeout, lambda: self.world.clock(self.node)
        )
        self._look()

    def _look(self) -> None:
        self.closed += self.fence.unready_reason() is not None
        self.fence.renew()
        self.world.after(0.25, self._look)

    @property
    def contact(self) -> float:
        return self.node.raft.quorum_contact

    @property
    def commit_index(self) -> int:
        return self.node.raft.readable_index

    @property
    def known_commit_index(self) -> int:
        return self.node.raft.known_commit_index

    waiting_for = None

    def publish_contact(self, _: int) -> None:
        """Nobody is served here."""


def _transfer(world: World, leader: Node) -> None:
    assert world.act(leader, lambda: leader.raft.transfer(None, world.clock(leader))) is None


CHANGES: dict[str, Callable[[World, Node], None]] = {
    "it hands over": _transfer,
    "its process dies": lambda world, leader: world.kill(leader.address, power=False),
}


@pytest.mark.parametrize("change", CHANGES)
@pytest.mark.parametrize("seed", SEEDS)
def test_an_ordinary_change_of_leaders_goes_by_unnoticed(seed: int, change: str) -> None:
    world, leader, followers = led(seed, 3)
    served = [Served(world, node) for node in followers]
    world.run(1)
    for one in served:
        one.closed = 0
    CHANGES[change](world, leader)
    for _ in range(100):
        world.run(0.1)
        now = world.leader()
        if now is not None and now is not leader:
            world.propose(now, 20)
    assert world.leader() in followers
    assert [one.closed for one in served] == [0, 0]
