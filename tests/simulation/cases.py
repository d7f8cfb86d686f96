"""Scripted cases: the rare sequences of events that particular rules exist for.

Each case passes with the real code, and causes a violation when its rule is switched off (see ``mutations``).
"""

from collections.abc import Callable

from kingbus_node.raft.configuration import Member
from kingbus_node.raft.settings import Settings

from .disk import Image
from .network import Profile
from .slow_nodes import SLOW_NODE_CASES
from .source import Reader, Source
from .world import DiskProfile, Node, Rules, World


class ScriptedWorld(World):
    """A world in which the script controls elections and connectivity. No election timeout fires by itself.

    :param bootstrap: bootstrap a one-node cluster on the first machine, and leave the others empty
    :param empty: skip the bootstrap, the first election and the first write
    """

    def __init__(self, size: int, rules: Rules, *, bootstrap: bool = False, empty: bool = False) -> None:
        super().__init__(
            "stage",
            size,
            rules=rules,
            settings=Settings(election_timeout=1000.0, heartbeats=8000, append_bytes=50, window_bytes=100_000),
            profile=Profile(delay=(0.001, 0.002), spike=0),
            disk_profile=DiskProfile(usual=0.0005, slow=0),
            bootstrap=bootstrap,
        )
        self.startup_delay = False
        for node in self.nodes.values():
            node.raft._startup_delay_end = float("-inf")
        self.run(1.0)
        if empty:
            return
        if bootstrap:
            self.bootstrap(min(self.nodes))
        leader = self.elect(min(self.nodes))
        self.propose(leader, 5)
        self.settle()

    def hold(self, source: str, *targets: str) -> None:
        """Hold back all messages from `source` to `targets`, without breaking the connections."""
        for target in targets:
            self.network.hold(source, target, self.now + 1000)

    def elect(self, address: str) -> Node:
        """Make `address` the leader, with the votes of the nodes that it can reach."""
        if not self.campaign(address):
            raise RuntimeError(f"{address} did not win the election: {self.describe(self.nodes[address])}")
        return self.nodes[address]

    def campaign(self, address: str) -> bool:
        """Make `address` campaign, and return whether it won."""
        node = self.nodes[address]
        for _ in range(3):  # the first attempt may only update its term
            for other in self.nodes.values():
                other.raft._leader_contact = float("-inf")
            node.raft._election_deadline = self.clock(node)
            self._arm_timer(node)
            if self.run_until(lambda: node.raft.is_leader, 0.2):
                return True
        return False

    def change_disk(self, address: str, image: Image | None = None) -> Image:
        """Restart the node with `image` or an empty disk, and return its previous disk."""
        if address in self.nodes:
            self.kill(address, power=True)
        gone = self.disk_faults.take(address)
        self.disk_faults.put(address, image)
        self.start(address)
        self.run(0.5)
        return gone

    def add_members(self, *addresses: str) -> None:
        """Add machines as members, and wait until they have caught up."""
        for address in addresses:
            leader = self.leader()
            assert leader is not None
            assert self.join(leader, address) is not None
            self.run(0.1)
        self.settle()

    def end(self) -> None:
        """End all faults, restore normal timeouts, and require the cluster to converge."""
        self.settings.election_timeout, self.settings.heartbeats = 1.0, 8
        self.network.heal()
        for address in sorted(self.disks):
            if address not in self.nodes:
                self.start(address)
        for node in self.nodes.values():
            node.raft._election_deadline = min(node.raft._election_deadline, node.raft._random_deadline())
            self._arm_timer(node)
        self.settle()


def older_term(rules: Rules) -> None:
    """Figure 3.7 of the dissertation: an entry of an old term is on a majority, and still not committed."""
    world = ScriptedWorld(5, rules)
    n1, n2, n3, n4, n5 = sorted(world.nodes)
    first = world.nodes[n1]
    world.hold(n1, n3, n4, n5)
    index = world.propose(first, 60)
    assert index is not None
    world.run_until(lambda: world.disks[n2].durable(index) is not None, 0.5)
    world.kill(n1, power=False)
    world.run(0.05)
    fifth = world.elect(n5)
    world.hold(n5, n1, n2, n3, n4)
    world.propose(fifth, 60)
    world.run(0.02)
    world.kill(n5, power=False)
    world.run(0.02)  # the others notice, but do not campaign yet
    world.network.heal()
    world.start(n1)
    world.run(0.3)
    first = world.elect(n1)
    world.hold(n1, n4)
    world.run_until(lambda: world.disks[n3].entry(index) is not None, 0.5)
    world.hold(n1, n3)
    world.run_until(lambda: first.raft.commit_index >= index, 0.2)
    world.kill(n1, power=False)
    world.run(0.02)  # the others notice, but do not campaign yet
    world.network.heal()
    world.start(n5)
    world.run(0.3)
    world.elect(n5)
    world.end()


def rival_candidates(rules: Rules) -> None:
    """Two nodes that cannot reach each other ask the third for its vote at the same time."""
    world = ScriptedWorld(3, rules, empty=True)
    n1, n2, _ = sorted(world.nodes)
    for address, rival in ((n1, n2), (n2, n1)):
        world.hold(address, rival)
        node = world.nodes[address]
        node.raft._election_deadline = world.clock(node)
        world._arm_timer(node)
    world.run(0.2)
    world.end()


def old_answer(rules: Rules) -> None:
    """An acknowledgement is in flight while its leader is deposed, loses the acknowledged entries, and leads again."""
    world = ScriptedWorld(5, rules)
    n1, n2, n3, n4, n5 = sorted(world.nodes)
    first = world.nodes[n1]
    world.hold(n1, n3, n4, n5)
    world.hold(n2, n1)
    for _ in range(10):
        world.propose(first, 10)
    world.run(0.1)
    third = world.elect(n3)
    world.network.release(n1, n3)
    goal = third.disk.last_index
    world.run_until(lambda: world.nodes[n1].disk.last_index == world.nodes[n2].disk.last_index == goal, 0.5)
    world.kill(n3, power=False)
    world.network.release(n1, n4)
    world.network.release(n1, n5)
    world.run(0.1)
    first = world.elect(n1)
    world.hold(n1, n2, n5)
    for _ in range(12):
        world.propose(first, 10)
    world.run(0.1)
    world.network.release(n2, n1)
    world.run(0.1)
    world.end()


def two_changes(rules: Rules) -> None:
    """Two successive leaders each remove one voter, and their majorities do not overlap."""
    world = ScriptedWorld(4, rules)
    n1, n2, n3, n4 = sorted(world.nodes)
    first = world.nodes[n1]
    world.hold(n1, n2, n3, n4)
    world.remove(first, n4)
    world.run(0.05)
    second = world.elect(n2)
    world.hold(n2, n1, n3)
    world.remove(second, n1)
    world.run(0.1)
    world.kill(n2, power=False)
    world.run(0.02)  # the others notice, but do not campaign yet
    world.network.heal()
    world.run(0.05)
    world.elect(n1)
    world.end()


def changes_at_once(rules: Rules) -> None:
    """A leader that cannot reach its followers adds two new voters, and has a majority with them."""
    world = ScriptedWorld(3, rules)
    n1, n2, n3 = sorted(world.nodes)
    new = ["n4:1", "n5:1"]
    for address in new:
        world.add_machine(address)
        world.start(address)
    world.run(0.5)
    first = world.nodes[n1]
    world.hold(n1, n2, n3)
    for address in new:
        member = Member(address, incarnation=world.disks[address].identity().incarnation)
        world.act(first, lambda m=member: _add_member(world, first, m))  # type: ignore[misc]
    world.run(0.5)
    world.elect(n2)
    world.end()


def _add_member(world: ScriptedWorld, leader: Node, member: Member) -> int:
    return leader.raft.propose_configuration(leader.raft.configuration.with_member(member), world.clock(leader))


def unsynced_lost(rules: Rules) -> None:
    """A follower reports unsynced entries, loses power, and is back before the leader notices."""
    world = ScriptedWorld(3, rules)
    n1, n2, _ = sorted(world.nodes)
    first = world.nodes[n1]
    world.disk_profile = DiskProfile(usual=5.0, slow=0)
    for _ in range(5):
        world.propose(first, 10)
    leadership = first.raft.leadership
    assert leadership is not None
    world.run_until(lambda: leadership.progress[n2].received == first.disk.last_index, 1)
    world.nodes[n2].disk.loses_all_unsynced = True
    world.kill(n2, power=True)
    world.disk_profile = DiskProfile(usual=0.0005, slow=0)
    world.end()


def removed_leader(rules: Rules) -> None:
    """The leader of two nodes is removed, and killed while only its own log has that entry. The other node cannot be
    elected, because its log is shorter.
    """
    world = ScriptedWorld(2, rules)
    n1, n2 = sorted(world.nodes)
    first = world.nodes[n1]
    world.hold(n1, n2)
    index = world.remove(first, n1)
    assert index is not None
    world.run_until(lambda: world.disks[n1].durable(index) is not None, 0.5)
    world.kill(n1, power=False)
    world.run(0.05)
    world.end()


def deposed_feed(rules: Rules) -> None:
    """A leader reads a transaction that no follower receives, and the next leader commits another entry there."""
    world = ScriptedWorld(3, rules)
    n1, n2, n3 = sorted(world.nodes)
    first = world.nodes[n1]
    world.hold(n1, n2, n3)
    reader = Reader(Source(world, pace=1.0), first, first.terms.leader_term())
    reader._next = next(number for number in range(1, 100) if reader.source.parts(number) == 1), 1
    reader._step()
    assert first.disk.last_index > first.raft.commit_index
    world.elect(n2)
    world.run(0.5)
    world.end()


def restored_disk(rules: Rules) -> None:
    """An entry is on two of three disks, and one of them is restored from a backup that lacks it."""
    world = ScriptedWorld(3, rules)
    n1, n2, n3 = sorted(world.nodes)
    snapshot = world.disks[n3].image()
    world.hold(n1, n2)
    world.propose(world.nodes[n1], 10)
    world.run(1)
    world.change_disk(n3, snapshot)
    world.kill(n1, power=False)
    world.run(0.05)
    world.campaign(n2)
    world.end()


def late_report(rules: Rules) -> None:
    """Like ``restored_disk``, but the first node stays up, and the second campaigns before the rollback is reported."""
    world = ScriptedWorld(3, rules)
    n1, n2, n3 = sorted(world.nodes)
    snapshot = world.disks[n3].image()
    world.hold(n1, n2)
    world.hold(n2, n1)
    world.propose(world.nodes[n1], 10)
    world.run(1)
    world.hold(n1, n3)
    world.startup_delay = True
    world.change_disk(n3, snapshot)
    if world.campaign(n2):
        world.propose(world.nodes[n2], 10)
        world.run(1)
    world.network.heal()
    world.run(1)
    world.end()


def exchanged_disk(rules: Rules) -> None:
    """Like ``restored_disk``, but an earlier, replaced disk returns. No running node remembers it or knows the commit
    index.
    """
    world = ScriptedWorld(3, rules)
    n1, n2, n3 = sorted(world.nodes)
    first = world.change_disk(n3)
    world.settle()
    world.hold(n1, n2)
    world.propose(world.nodes[n1], 10)
    world.run(1)
    for address in (n1, n2):
        world.kill(address, power=False)
    world.change_disk(n3, first)
    world.disks[n2]._commit_floor = 0
    world.start(n2)
    world.run(0.5)
    world.campaign(n2)
    world.end()


def without_the_first(rules: Rules) -> tuple[ScriptedWorld, Image]:
    """Grow a cluster from one node to three and kill the first. Also return its disk from when it was alone."""
    world = ScriptedWorld(3, rules, bootstrap=True)
    n1, n2, n3 = sorted(world.nodes)
    snapshot = world.disks[n1].image()
    world.add_members(n2, n3)
    world.kill(n1, power=False)
    world.run(0.05)
    return world, snapshot


def solo_disk(rules: Rules) -> None:
    """A node gets back its disk from when it was the sole voter, while two other nodes have the log."""
    world, snapshot = without_the_first(rules)
    n1, n2, _ = sorted(world.disks)
    world.propose(world.elect(n2), 10)
    world.run(1)
    world.change_disk(n1, snapshot)
    world.end()


def first_disk(rules: Rules) -> None:
    """Like ``solo_disk``, but that disk was replaced long ago, and no running node remembers it."""
    world, snapshot = without_the_first(rules)
    n1, n2, n3 = sorted(world.disks)
    world.elect(n2)
    world.change_disk(n1)
    world.settle()
    for address in (n2, n3):
        world.kill(address, power=False)
    world.run(0.05)
    for address in (n2, n3):
        world.start(address)
    world.run(0.5)
    world.change_disk(n1, snapshot)
    world.campaign(n1)
    world.end()


def removed_majority(rules: Rules) -> None:
    """Two of three nodes are removed, and return with their earlier disks. The third has restarted since."""
    world = ScriptedWorld(3, rules)
    n1, n2, n3 = sorted(world.nodes)
    copies = {address: world.disks[address].image() for address in (n2, n3)}
    for address in (n3, n2):
        world.remove(world.nodes[n1], address)
        world.run(1)
        world.kill(address, power=False)
    world.propose(world.nodes[n1], 10)
    world.run(1)
    world.kill(n1, power=False)
    world.start(n1)
    world.elect(n1)
    world.run(1)
    world.hold(n2, n3)
    world.hold(n3, n2)
    for address, copy in copies.items():
        world.change_disk(address, copy)
    world.run(1)
    world.network.heal()
    world.run(1)
    if world.campaign(n2):
        world.propose(world.nodes[n2], 10)
    world.end()


def diverged_log(rules: Rules) -> None:
    """A node gets back its disk from when it was the sole voter, and cannot reach the others, which continue. It writes
    a diverged history, adds another node, and then reconnects to them.
    """
    world, snapshot = without_the_first(rules)
    n1, n2, n3 = sorted(world.disks)
    world.propose(world.elect(n2), 10)
    world.add_machine("n4:1")
    world.start("n4:1")
    world.run(1)
    for address in (n1, "n4:1"):
        world.hold(address, n2, n3)
        world.hold(n2, address)
        world.hold(n3, address)
    world.disk_faults.take(n1)
    world.disk_faults.put(n1, snapshot)
    world.disks[n1].diverged = world.disks["n4:1"].diverged = True
    world.start(n1)
    first = world.elect(n1)
    for _ in range(20):
        world.propose(first, 10)
    world.run(1)
    assert world.join(first, "n4:1") is not None
    world.run(1)
    assert first.raft.configuration_index > world.nodes[n2].raft.configuration_index
    world.propose(world.nodes[n2], 10)
    world.network.heal()
    world.run(5)
    world.end()


def backup_of_previous_disk(rules: Rules) -> None:
    """An entry is on two of three disks. One is replaced by an empty disk, and later by its own backup, which lacks the
    entry. The other node remembers both incarnations.
    """
    world = ScriptedWorld(3, rules)
    n1, n2, n3 = sorted(world.nodes)
    copy = world.disks[n3].image()
    world.disks[n2].full = True
    world.propose(world.nodes[n1], 10)
    world.run(1)
    world.change_disk(n3)
    world.run(200)
    world.kill(n2, power=False)
    world.disks[n2].full = False
    world.nodes[n1].raft.step_down()
    world.startup_delay = True
    world.change_disk(n3, copy)
    world.start(n2)
    world.run(5)
    world.campaign(n2)
    world.end()


def all_full(rules: Rules) -> None:
    """All disks are low on space, and those of the followers are full when the last entries arrive."""
    world = ScriptedWorld(3, rules)
    leader, *followers = sorted(world.nodes)
    for disk in world.disks.values():
        disk.low_on_space = True
    world.run(1)
    for address in followers:
        world.disks[address].full = True
    world.propose(world.nodes[leader], 10)
    world.run(1)
    for address in followers:
        world.disks[address].full = False
    world.end()


def replaced_disk_vote(rules: Rules) -> None:
    """Like ``exchanged_disk``, but the node with the old disk disconnects before the others respond."""
    world = ScriptedWorld(3, rules)
    n1, n2, n3 = sorted(world.nodes)
    first = world.change_disk(n3)
    world.settle()
    world.hold(n1, n2)
    world.propose(world.nodes[n1], 10)
    world.run(1)
    for address in (n1, n2):
        world.kill(address, power=False)
    world.change_disk(n3, first)
    world.disks[n2]._commit_floor = 0
    world.start(n2)
    world.run(0.5)
    world.campaign(n2)
    second = world.nodes[n2].raft
    world.network.heal()
    for _ in range(2):  # the pre-vote, then the vote
        term = second.term
        world.kill(n3, power=False)
        world.run(0.1)
        world.start(n1)
        world.run_until(lambda before=term: second.term > before or second.is_leader, 1)  # type: ignore[misc]
        world.kill(n1, power=False)
        world.run(0.1)
        world.start(n3)
        world.run(1)
    world.end()


def one_to_three(rules: Rules) -> None:
    """The sole voter promotes two other nodes, and loses power before it has synced that entry."""
    world = ScriptedWorld(3, rules, bootstrap=True)
    n1, n2, n3 = sorted(world.nodes)
    first = world.nodes[n1]
    for address in (n2, n3):
        world.join(first, address)
        world.run_until(lambda a=address: world.disks[a].identity().admitted, 1)  # type: ignore[misc]
    world.run_until(lambda: first.raft.commit_index == first.disk.last_index, 0.1)
    world.disk_profile = DiskProfile(usual=50.0, slow=0)
    world.run_until(lambda: len(first.raft.configuration.voters) == 3, 1)
    world.run(0.05)
    world.disk_profile = DiskProfile(usual=0.0005, slow=0)
    first.disk.loses_all_unsynced = True
    world.kill(n1, power=True)
    world.run(0.05)
    if world.campaign(n2):
        world.propose(world.nodes[n2], 10)
    world.run(300)
    world.hold(n2, n1)
    world.hold(n3, n1)
    world.start(n1)
    world.elect(n1)
    world.end()


def slow_copy(rules: Rules) -> None:
    """The first node of a cluster loses its disk, and slowly copies the log from the time when it was alone."""
    world = World(
        "copied past",
        3,
        rules=rules,
        settings=Settings(append_bytes=50, window_bytes=60),
        profile=Profile(delay=(0.03, 0.05), spike=0),
        bootstrap=True,
    )
    n1, n2, n3 = sorted(world.nodes)
    world.run(1)
    world.bootstrap(n1)
    first = world.nodes[n1]
    world.run_until(lambda: first.raft.commit_index > 0, 10)
    world.join(first, n2)
    for _ in range(40):
        world.propose(first, 40)
    world.run(10)
    world.join(first, n3)
    world.settle()
    world.kill(n1, power=False)
    world.disk_faults.take(n1)
    world.disk_faults.put(n1)
    world.run(5)
    world.start(n1)
    world.settle()


def second_init(rules: Rules) -> None:
    """A cluster is bootstrapped on one of three connected machines, and then a second bootstrap is requested."""
    world = ScriptedWorld(3, rules, bootstrap=True)
    _, n2, n3 = sorted(world.nodes)
    world.run(1)
    world.bootstrap(n2)
    world.run(1)
    world.add_members(n2, n3)
    world.end()


def majority_lost(rules: Rules) -> None:
    """Two of three disks are lost, the survivor forces a new cluster, and then one of the old disks returns."""
    world = ScriptedWorld(3, rules)
    n1, n2, n3 = sorted(world.nodes)
    world.hold(n1, n3)
    world.propose(world.nodes[n1], 10)
    world.run(1)
    for address in (n1, n2):
        world.kill(address, power=False)
    world.run(0.05)
    world.network.heal()
    world.force_new_cluster(n3)
    world.run(1)
    assert world.nodes[n3].raft.is_leader
    world.start(n2)
    world.join(world.nodes[n3], n2)
    world.run(1)
    assert not world.nodes[n2].raft.peers, "a node of the old cluster is connected to the new one"
    world.change_disk(n1)
    world.change_disk(n2)
    world.add_members(n1)
    world.end()


CASES: dict[str, Callable[[Rules], None]] = {
    "older-term": older_term,
    "rival-candidates": rival_candidates,
    "old-answer": old_answer,
    "deposed-feed": deposed_feed,
    "two-changes": two_changes,
    "changes-at-once": changes_at_once,
    "unsynced-lost": unsynced_lost,
    "removed-leader": removed_leader,
    "restored-disk": restored_disk,
    "late-report": late_report,
    "exchanged-disk": exchanged_disk,
    "solo-disk": solo_disk,
    "first-disk": first_disk,
    "removed-majority": removed_majority,
    "diverged-log": diverged_log,
    "backup-of-previous-disk": backup_of_previous_disk,
    "all-full": all_full,
    "replaced-disk-vote": replaced_disk_vote,
    "one-to-three": one_to_three,
    "slow-copy": slow_copy,
    "second-init": second_init,
    "majority-lost": majority_lost,
    **SLOW_NODE_CASES,
}
