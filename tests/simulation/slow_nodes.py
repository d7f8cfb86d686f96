"""Scripted cases with slow nodes: the leadership must move if that helps the commits, and otherwise stay."""

from collections.abc import Callable
from dataclasses import replace

from kingbus_node.raft.pace import Slowness

from .checks import ViolationError
from .network import Profile
from .world import DiskProfile, Node, Rules, World


class SteadyWorld(World):
    """Three nodes with 1 ms syncs and four writes a second. `first` leads, and a message takes `delay` seconds."""

    def __init__(self, rules: Rules, delay: float = 0.0005) -> None:
        profile, disks = Profile(delay=(delay, delay), spike=0), DiskProfile(usual=0.001, slow=0)
        super().__init__("steady", 3, rules=rules, profile=profile, disk_profile=disks)
        self.settle()
        (self.first,) = self.leaders()
        self.others = [node for node in self.nodes.values() if node is not self.first]
        self.is_idle = False
        self._write()
        self.run(2)

    def _write(self) -> None:
        if not self.is_idle and (leader := self.leader()):
            self.propose(leader, 5)
        self.after(0.25, self._write)

    def prefer_first(self) -> None:
        raft = self.first.raft
        wanted = raft.configuration.with_member(replace(raft.configuration.get(raft.address), priority=10))
        assert self.act(self.first, lambda: raft.propose_configuration(wanted, self.clock(self.first)))

    def starve(self, node: Node, when: Callable[[], bool] = lambda: True) -> None:
        """Let the node run for only 10 ms in every 200."""
        if when():
            self.pause(node.address, 0.19)
        self.after(0.2, lambda: self.starve(node, when))

    def slow_nodes(self) -> dict[str, Slowness]:
        return {address: cause for address in self.nodes if (cause := self.leadership().slowness(address))}

    def expect_hand_over(self, seconds: float) -> None:
        if not self.run_until(lambda: any(node.work for node in self.others), seconds):
            raise ViolationError(f"slow leader: {self.first.address} still leads after {seconds:g} s")

    def expect_same_leader(self, seconds: float) -> None:
        leader = self.leader()
        if self.run_until(lambda: not leader.raft.is_leader, seconds):
            raise ViolationError(f"disturbance: {leader.address} gave up the leadership for no gain")

    def expect_return(self, seconds: float) -> None:
        if not self.run_until(lambda: self.first.work is not None, seconds):
            raise ViolationError(f"liveness: the preferred node does not lead again after {seconds:g} s")


def slow_disk(rules: Rules) -> None:
    """The preferred leader's syncs take 100 ms. It leads again only when they are fast again, even after a restart."""
    world = SteadyWorld(rules)
    world.prefer_first()
    address, world.first.sync_delay = world.first.address, 0.1
    world.expect_hand_over(10)
    world.is_idle = True  # now even a slow node keeps up
    world.expect_same_leader(40)
    assert world.slow_nodes() == {address: Slowness.DISK}
    world.kill(address, power=False)
    world.start(address)
    world.first = world.nodes[address]
    world.first.sync_delay, world.is_idle = 0.1, False
    world.expect_same_leader(4)
    world.is_idle = True
    world.expect_same_leader(8)
    world.first.sync_delay, world.is_idle = 0, False
    world.expect_return(20)


def hung_disk(rules: Rules) -> None:
    """A sync of the leader does not return."""
    world = SteadyWorld(rules)
    world.first.sync_delay = 1000
    world.expect_hand_over(1.4)


def starved_leader(rules: Rules) -> None:
    """The leader gets 5 % of a core."""
    world = SteadyWorld(rules)
    world.starve(world.first)
    world.expect_hand_over(10)
    world.expect_same_leader(5)
    world.network.hold(world.first.address, world.leader().address, world.now + 3)  # it falls behind with responding
    world.expect_same_leader(2)
    assert world.slow_nodes() == {world.first.address: Slowness.CPU}


def small_quota(rules: Rules) -> None:
    """The preferred node's CPU quota is enough to follow, but not to lead. It tries ever more rarely."""
    world = SteadyWorld(rules)
    world.prefer_first()
    world.starve(world.first, lambda: world.first.raft.is_leader)
    world.expect_hand_over(10)
    world.expect_return(40)
    world.expect_hand_over(10)
    world.expect_same_leader(60)


def busy_leader(rules: Rules) -> None:
    """The leader is late because it has so much work, which its successor would have too."""
    world = SteadyWorld(rules)
    world.first.cores = 0.9
    world.starve(world.first)
    world.expect_same_leader(15)
    assert not world.slow_nodes()


def slow_majority(rules: Rules) -> None:
    """Two disks of three are slow, and then all."""
    world = SteadyWorld(rules)
    for node in world.others:
        node.sync_delay = world.first.sync_delay = 0.1
        world.expect_same_leader(12)
        assert not world.slow_nodes()


def distant_followers(rules: Rules) -> None:
    """The leader's slow sync ends before its followers' responses arrive."""
    world = SteadyWorld(rules, delay=0.04)
    world.first.sync_delay = 0.06
    world.expect_same_leader(15)


def short_stalls(rules: Rules) -> None:
    """The leader's disk is slow for five seconds at a time."""
    world = SteadyWorld(rules)
    for delay in (0.5, 0, 0.5, 0):
        world.first.sync_delay = delay
        world.expect_same_leader(5)


def shared_disk(rules: Rules) -> None:
    """All nodes' syncs stall together, and the leader's take longest."""
    world = SteadyWorld(rules)
    for node in world.nodes.values():
        node.sync_delay = 2 if node is world.first else 0.6
    world.expect_same_leader(8)


SLOW_NODE_CASES: dict[str, Callable[[Rules], None]] = {
    "slow-disk": slow_disk,
    "hung-disk": hung_disk,
    "starved-leader": starved_leader,
    "small-quota": small_quota,
    "busy-leader": busy_leader,
    "slow-majority": slow_majority,
    "distant-followers": distant_followers,
    "short-stalls": short_stalls,
    "shared-disk": shared_disk,
}
