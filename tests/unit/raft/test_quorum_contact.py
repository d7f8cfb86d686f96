"""The time of a node's last quorum contact, in virtual time.

A node may underestimate that time but must never overestimate it. The read lease that is based on it must survive an
ordinary leader change.
"""

import math
from collections.abc import Callable
from dataclasses import dataclass

import pytest
from simulation.world import Node, World

from kingbus_node.raft.core import Role
from kingbus_node.serve.read_lease import ReadLease

SEEDS = range(10)


def stable_cluster(seed: int, size: int) -> tuple[World, Node, list[Node]]:
    """Return a simulated cluster with a stable leader, that leader, and its followers."""
    world = World(seed, size)
    assert world.run_until(lambda: world.leader() is not None, 30)
    world.run(5)
    leader = world.leader()
    assert leader is not None
    return world, leader, [node for node in world.nodes.values() if node is not leader]


def latest_contacts(world: World, nodes: list[Node], seconds: float) -> list[float]:
    """Run the simulation, and return the latest quorum contact that each node reported, in simulation time."""
    latest = [-math.inf] * len(nodes)

    def record() -> bool:
        latest[:] = [max(known, n.raft.quorum_contact - n.clock_ahead) for known, n in zip(latest, nodes, strict=True)]
        return False

    world.run_until(record, seconds)
    return latest


def partition(world: World, nodes: list[Node]) -> float:
    """Partition `nodes` from the others, and return the time of the partition."""
    isolated = {node.address for node in nodes}
    for one in sorted(isolated):
        for other in sorted(world.disks.keys() - isolated):
            world.network.hold(one, other, world.now + 1000)
            world.network.hold(other, one, world.now + 1000)
    return world.now + 1e-5  # clock readings are sent in microseconds


@pytest.mark.parametrize("seed", SEEDS)
def test_minority_partition_with_leader_has_no_quorum_contact(seed: int) -> None:
    world, leader, followers = stable_cluster(seed, 5)
    minority = [leader, followers[0]]
    partitioned_at = partition(world, minority)
    latest = latest_contacts(world, minority, 10)
    assert max(latest) <= partitioned_at
    assert min(latest) > partitioned_at - world.settings.election_timeout / 2


@pytest.mark.parametrize("seed", SEEDS)
def test_messages_queued_for_paused_node_do_not_renew_contact(seed: int) -> None:
    world, _, followers = stable_cluster(seed, 3)
    world.pause(followers[0].address, 60)
    world.run(2)
    partitioned_at = partition(world, followers[:1])
    assert latest_contacts(world, followers[:1], 100)[0] <= partitioned_at


@pytest.mark.parametrize("seed", SEEDS)
def test_votes_queued_for_paused_candidate_do_not_renew_contact(seed: int) -> None:
    world, leader, followers = stable_cluster(seed, 3)
    world.kill(leader.address, power=False)
    candidates: list[Node] = []

    def has_candidate() -> bool:
        candidates[:] = [node for node in followers if node.raft.role is Role.CANDIDATE]
        return bool(candidates)

    assert world.run_until(has_candidate, 30)
    world.pause(candidates[0].address, 60)
    world.run(0.5)
    partitioned_at = partition(world, candidates)
    assert latest_contacts(world, candidates, 100)[0] <= partitioned_at


@dataclass
class LeasedNode:
    """A simulated node with a read lease, which is checked as often as on a real node."""

    world: World
    node: Node
    unready_count: int = 0
    ineligible_reason: str | None = None

    def __post_init__(self) -> None:
        self.lease = ReadLease(
            self, self, 3 * self.world.settings.election_timeout, lambda: self.world.clock(self.node)
        )
        self._check()

    def _check(self) -> None:
        self.unready_count += self.lease.unready_reason() is not None
        self.lease.renew()
        self.world.after(0.25, self._check)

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
        """Do nothing: the simulation serves no replicas."""


def _transfer(world: World, leader: Node) -> None:
    assert world.act(leader, lambda: leader.raft.transfer(None, world.clock(leader))) is None


CHANGES: dict[str, Callable[[World, Node], None]] = {
    "it hands over": _transfer,
    "its process dies": lambda world, leader: world.kill(leader.address, power=False),
}


@pytest.mark.parametrize("change", CHANGES)
@pytest.mark.parametrize("seed", SEEDS)
def test_read_lease_survives_ordinary_leader_change(seed: int, change: str) -> None:
    world, leader, followers = stable_cluster(seed, 3)
    served = [LeasedNode(world, node) for node in followers]
    world.run(1)
    for one in served:
        one.unready_count = 0
    term = leader.raft.term
    CHANGES[change](world, leader)
    for _ in range(100):
        world.run(0.1)
        now = world.leader()
        if now is not None and now is not leader:
            world.propose(now, 20)
    assert world.leader().raft.term > term  # a successor whose sync stalls may hand the leadership back
    assert [one.unready_count for one in served] == [0, 0]
