"""Scripted cases: the rare sequences of events that particular rules exist for.

Each case passes with the real code, and causes a violation when its rule is switched off (see ``mutations``).
"""

from __future__ import annotations

from collections.abc import Callable

from kingbus_node.raft.configuration import Member
from kingbus_node.raft.settings import Settings

from .disk import Image
from .network import Profile
from .world import DiskProfile, Node, Rules, World


class Stage(World):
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
        self.patient = False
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

    def hush(self, source: str, *targets: str) -> None:
        """Hold back all messages from `source` to `targets`, without breaking the connections."""
        for target in targets:
            self.network.hold(source, target, self.now + 1000)

    def elect(self, address: str) -> Node:
        """Make `address` the leader, with the votes of the nodes that it can reach."""
        if not self.urge(address):
            raise RuntimeError(f"{address} did not win the election: {self.describe(self.nodes[address])}")
        return self.nodes[address]

    def urge(self, address: str) -> bool:
        """Make `address` campaign, and return whether it won."""
        node = self.nodes[address]
        for _ in range(3):  # the first attempt may only update its term
            for other in self.nodes.values():
                other.raft._leader_contact = float("-inf")
            node.raft._election_deadline = self.clock(node)
            self._arm(node)
            if self.run_until(lambda: node.raft.is_leader, 0.2):
                return True
        return False

    def change_disk(self, address: str, image: Image | None = None) -> Image:
        """Restart the node with `image` or an empty disk, and return its previous disk."""
        if address in self.nodes:
            self.kill(address, power=True)
        gone = self.losses.take(address)
        self.losses.put(address, image)
        self.start(address)
        self.run(0.5)
        return gone

    def take_in(self, *addresses: str) -> None:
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
            self._arm(node)
        self.settle()


def older_term(rules: Rules) -> None:
    """Figure 3.7 of the dissertation: an entry of an old term is on a majority, and still not committed."""
    stage = Stage(5, rules)
    n1, n2, n3, n4, n5 = sorted(stage.nodes)
    first = stage.nodes[n1]
    stage.hush(n1, n3, n4, n5)
    index = stage.propose(first, 60)
    assert index is not None
    stage.run_until(lambda: stage.disks[n2].durable(index) is not None, 0.5)
    stage.kill(n1, power=False)
    stage.run(0.05)
    fifth = stage.elect(n5)
    stage.hush(n5, n1, n2, n3, n4)
    stage.propose(fifth, 60)
    stage.run(0.02)
    stage.kill(n5, power=False)
    stage.run(0.02)  # the others notice, but do not campaign yet
    stage.network.heal()
    stage.start(n1)
    stage.run(0.3)
    first = stage.elect(n1)
    stage.hush(n1, n4)
    stage.run_until(lambda: stage.disks[n3].entry(index) is not None, 0.5)
    stage.hush(n1, n3)
    stage.run_until(lambda: first.raft.commit_index >= index, 0.2)
    stage.kill(n1, power=False)
    stage.run(0.02)  # the others notice, but do not campaign yet
    stage.network.heal()
    stage.start(n5)
    stage.run(0.3)
    stage.elect(n5)
    stage.end()


def old_answer(rules: Rules) -> None:
    """An acknowledgement is in flight while its leader is deposed, loses the acknowledged entries, and leads again."""
    stage = Stage(5, rules)
    n1, n2, n3, n4, n5 = sorted(stage.nodes)
    first = stage.nodes[n1]
    stage.hush(n1, n3, n4, n5)
    stage.hush(n2, n1)
    for _ in range(10):
        stage.propose(first, 10)
    stage.run(0.1)
    third = stage.elect(n3)
    stage.network.release(n1, n3)
    goal = third.disk.last_index
    stage.run_until(lambda: stage.nodes[n1].disk.last_index == stage.nodes[n2].disk.last_index == goal, 0.5)
    stage.kill(n3, power=False)
    stage.network.release(n1, n4)
    stage.network.release(n1, n5)
    stage.run(0.1)
    first = stage.elect(n1)
    stage.hush(n1, n2, n5)
    for _ in range(12):
        stage.propose(first, 10)
    stage.run(0.1)
    stage.network.release(n2, n1)
    stage.run(0.1)
    stage.end()


def two_changes(rules: Rules) -> None:
    """Two successive leaders each remove one voter, and their majorities do not overlap."""
    stage = Stage(4, rules)
    n1, n2, n3, n4 = sorted(stage.nodes)
    first = stage.nodes[n1]
    stage.hush(n1, n2, n3, n4)
    stage.remove(first, n4)
    stage.run(0.05)
    second = stage.elect(n2)
    stage.hush(n2, n1, n3)
    stage.remove(second, n1)
    stage.run(0.1)
    stage.kill(n2, power=False)
    stage.run(0.02)  # the others notice, but do not campaign yet
    stage.network.heal()
    stage.run(0.05)
    stage.elect(n1)
    stage.end()


def changes_at_once(rules: Rules) -> None:
    """A leader that cannot reach its followers adds two new voters, and has a majority with them."""
    stage = Stage(3, rules)
    n1, n2, n3 = sorted(stage.nodes)
    new = ["n4:1", "n5:1"]
    for address in new:
        stage.add_machine(address)
        stage.start(address)
    stage.run(0.5)
    first = stage.nodes[n1]
    stage.hush(n1, n2, n3)
    for address in new:
        member = Member(address, incarnation=stage.disks[address].identity().incarnation)
        stage.act(first, lambda m=member: _take_in(stage, first, m))  # type: ignore[misc]
    stage.run(0.5)
    stage.elect(n2)
    stage.end()


def _take_in(stage: Stage, leader: Node, member: Member) -> int:
    return leader.raft.propose_configuration(leader.raft.configuration.with_member(member), stage.clock(leader))


def forgotten_memory(rules: Rules) -> None:
    """A follower reports unsynced entries, loses power, and is back before the leader notices."""
    stage = Stage(3, rules)
    n1, n2, _ = sorted(stage.nodes)
    first = stage.nodes[n1]
    stage.disk_profile = DiskProfile(usual=5.0, slow=0)
    for _ in range(5):
        stage.propose(first, 10)
    leadership = first.raft.leadership
    assert leadership is not None
    stage.run_until(lambda: leadership.progress[n2].received == first.disk.last_index, 1)
    stage.nodes[n2].disk.unlucky = True
    stage.kill(n2, power=True)
    stage.disk_profile = DiskProfile(usual=0.0005, slow=0)
    stage.end()


def removed_leader(rules: Rules) -> None:
    """The leader of two nodes is removed, and killed while only its own log has that entry. The other node cannot be
    elected, because its log is shorter.
    """
    stage = Stage(2, rules)
    n1, n2 = sorted(stage.nodes)
    first = stage.nodes[n1]
    stage.hush(n1, n2)
    index = stage.remove(first, n1)
    assert index is not None
    stage.run_until(lambda: stage.disks[n1].durable(index) is not None, 0.5)
    stage.kill(n1, power=False)
    stage.run(0.05)
    stage.end()


def restored_disk(rules: Rules) -> None:
    """An entry is on two of three disks, and one of them is restored from a backup that lacks it."""
    stage = Stage(3, rules)
    n1, n2, n3 = sorted(stage.nodes)
    snapshot = stage.disks[n3].image()
    stage.hush(n1, n2)
    stage.propose(stage.nodes[n1], 10)
    stage.run(1)
    stage.change_disk(n3, snapshot)
    stage.kill(n1, power=False)
    stage.run(0.05)
    stage.urge(n2)
    stage.end()


def late_report(rules: Rules) -> None:
    """Like ``restored_disk``, but the first node stays up, and the second campaigns before the rollback is reported."""
    stage = Stage(3, rules)
    n1, n2, n3 = sorted(stage.nodes)
    snapshot = stage.disks[n3].image()
    stage.hush(n1, n2)
    stage.hush(n2, n1)
    stage.propose(stage.nodes[n1], 10)
    stage.run(1)
    stage.hush(n1, n3)
    stage.patient = True
    stage.change_disk(n3, snapshot)
    if stage.urge(n2):
        stage.propose(stage.nodes[n2], 10)
        stage.run(1)
    stage.network.heal()
    stage.run(1)
    stage.end()


def exchanged_disk(rules: Rules) -> None:
    """Like ``restored_disk``, but an earlier, replaced disk returns. No running node remembers it or knows the commit
    index.
    """
    stage = Stage(3, rules)
    n1, n2, n3 = sorted(stage.nodes)
    first = stage.change_disk(n3)
    stage.settle()
    stage.hush(n1, n2)
    stage.propose(stage.nodes[n1], 10)
    stage.run(1)
    for address in (n1, n2):
        stage.kill(address, power=False)
    stage.change_disk(n3, first)
    stage.disks[n2]._commit_floor = 0
    stage.start(n2)
    stage.run(0.5)
    stage.urge(n2)
    stage.end()


def without_the_first(rules: Rules) -> tuple[Stage, Image]:
    """Grow a cluster from one node to three and kill the first. Also return its disk from when it was alone."""
    stage = Stage(3, rules, bootstrap=True)
    n1, n2, n3 = sorted(stage.nodes)
    snapshot = stage.disks[n1].image()
    stage.take_in(n2, n3)
    stage.kill(n1, power=False)
    stage.run(0.05)
    return stage, snapshot


def first_days(rules: Rules) -> None:
    """A node gets back its disk from when it was the sole voter, while two other nodes have the log."""
    stage, snapshot = without_the_first(rules)
    n1, n2, _ = sorted(stage.disks)
    stage.propose(stage.elect(n2), 10)
    stage.run(1)
    stage.change_disk(n1, snapshot)
    stage.end()


def first_disk(rules: Rules) -> None:
    """Like ``first_days``, but that disk was replaced long ago, and no running node remembers it."""
    stage, snapshot = without_the_first(rules)
    n1, n2, n3 = sorted(stage.disks)
    stage.elect(n2)
    stage.change_disk(n1)
    stage.settle()
    for address in (n2, n3):
        stage.kill(address, power=False)
    stage.run(0.05)
    for address in (n2, n3):
        stage.start(address)
    stage.run(0.5)
    stage.change_disk(n1, snapshot)
    stage.urge(n1)
    stage.end()


def removed_majority(rules: Rules) -> None:
    """Two of three nodes are removed, and return with their earlier disks. The third has restarted since."""
    stage = Stage(3, rules)
    n1, n2, n3 = sorted(stage.nodes)
    copies = {address: stage.disks[address].image() for address in (n2, n3)}
    for address in (n3, n2):
        stage.remove(stage.nodes[n1], address)
        stage.run(1)
        stage.kill(address, power=False)
    stage.propose(stage.nodes[n1], 10)
    stage.run(1)
    stage.kill(n1, power=False)
    stage.start(n1)
    stage.elect(n1)
    stage.run(1)
    stage.hush(n2, n3)
    stage.hush(n3, n2)
    for address, copy in copies.items():
        stage.change_disk(address, copy)
    stage.run(1)
    stage.network.heal()
    stage.run(1)
    if stage.urge(n2):
        stage.propose(stage.nodes[n2], 10)
    stage.end()


def second_history(rules: Rules) -> None:
    """A node gets back its disk from when it was the sole voter, and cannot reach the others, which continue. It writes
    a diverged history, adds another node, and then reconnects to them.
    """
    stage, snapshot = without_the_first(rules)
    n1, n2, n3 = sorted(stage.disks)
    stage.propose(stage.elect(n2), 10)
    stage.add_machine("n4:1")
    stage.start("n4:1")
    stage.run(1)
    for address in (n1, "n4:1"):
        stage.hush(address, n2, n3)
        stage.hush(n2, address)
        stage.hush(n3, address)
    stage.losses.take(n1)
    stage.losses.put(n1, snapshot)
    stage.disks[n1].beside = stage.disks["n4:1"].beside = True
    stage.start(n1)
    first = stage.elect(n1)
    for _ in range(20):
        stage.propose(first, 10)
    stage.run(1)
    assert stage.join(first, "n4:1") is not None
    stage.run(1)
    assert first.raft.configuration_index > stage.nodes[n2].raft.configuration_index
    stage.propose(stage.nodes[n2], 10)
    stage.network.heal()
    stage.run(5)
    stage.end()


def backup_of_the_disk_before(rules: Rules) -> None:
    """An entry is on two of three disks. One is replaced by an empty disk, and later by its own backup, which lacks the
    entry. The other node remembers both incarnations.
    """
    stage = Stage(3, rules)
    n1, n2, n3 = sorted(stage.nodes)
    copy = stage.disks[n3].image()
    stage.disks[n2].full = True
    stage.propose(stage.nodes[n1], 10)
    stage.run(1)
    stage.change_disk(n3)
    stage.run(200)
    stage.kill(n2, power=False)
    stage.disks[n2].full = False
    stage.nodes[n1].raft.step_down()
    stage.patient = True
    stage.change_disk(n3, copy)
    stage.start(n2)
    stage.run(5)
    stage.urge(n2)
    stage.end()


def all_full(rules: Rules) -> None:
    """All disks are low on space, and those of the followers are full when the last entries arrive."""
    stage = Stage(3, rules)
    leader, *followers = sorted(stage.nodes)
    for disk in stage.disks.values():
        disk.low_on_space = True
    stage.run(1)
    for address in followers:
        stage.disks[address].full = True
    stage.propose(stage.nodes[leader], 10)
    stage.run(1)
    for address in followers:
        stage.disks[address].full = False
    stage.end()


def replaced_disk_vote(rules: Rules) -> None:
    """Like ``exchanged_disk``, but the node with the old disk disconnects before the others respond."""
    stage = Stage(3, rules)
    n1, n2, n3 = sorted(stage.nodes)
    first = stage.change_disk(n3)
    stage.settle()
    stage.hush(n1, n2)
    stage.propose(stage.nodes[n1], 10)
    stage.run(1)
    for address in (n1, n2):
        stage.kill(address, power=False)
    stage.change_disk(n3, first)
    stage.disks[n2]._commit_floor = 0
    stage.start(n2)
    stage.run(0.5)
    stage.urge(n2)
    second = stage.nodes[n2].raft
    stage.network.heal()
    for _ in range(2):  # the pre-vote, then the vote
        term = second.term
        stage.kill(n3, power=False)
        stage.run(0.1)
        stage.start(n1)
        stage.run_until(lambda before=term: second.term > before or second.is_leader, 1)  # type: ignore[misc]
        stage.kill(n1, power=False)
        stage.run(0.1)
        stage.start(n3)
        stage.run(1)
    stage.end()


def one_to_three(rules: Rules) -> None:
    """The sole voter promotes two other nodes, and loses power before it has synced that entry."""
    stage = Stage(3, rules, bootstrap=True)
    n1, n2, n3 = sorted(stage.nodes)
    first = stage.nodes[n1]
    for address in (n2, n3):
        stage.join(first, address)
        stage.run_until(lambda a=address: stage.disks[a].identity().admitted, 1)  # type: ignore[misc]
    stage.run_until(lambda: first.raft.commit_index == first.disk.last_index, 0.1)
    stage.disk_profile = DiskProfile(usual=50.0, slow=0)
    stage.run_until(lambda: len(first.raft.configuration.voters) == 3, 1)
    stage.run(0.05)
    stage.disk_profile = DiskProfile(usual=0.0005, slow=0)
    first.disk.unlucky = True
    stage.kill(n1, power=True)
    stage.run(0.05)
    if stage.urge(n2):
        stage.propose(stage.nodes[n2], 10)
    stage.run(300)
    stage.hush(n2, n1)
    stage.hush(n3, n1)
    stage.start(n1)
    stage.elect(n1)
    stage.end()


def copied_past(rules: Rules) -> None:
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
    world.losses.take(n1)
    world.losses.put(n1)
    world.run(5)
    world.start(n1)
    world.settle()


def second_init(rules: Rules) -> None:
    """A cluster is bootstrapped on one of three connected machines, and then a second bootstrap is requested."""
    stage = Stage(3, rules, bootstrap=True)
    _, n2, n3 = sorted(stage.nodes)
    stage.run(1)
    stage.bootstrap(n2)
    stage.run(1)
    stage.take_in(n2, n3)
    stage.end()


def majority_lost(rules: Rules) -> None:
    """Two of three disks are lost, the survivor forces a new cluster, and then one of the old disks returns."""
    stage = Stage(3, rules)
    n1, n2, n3 = sorted(stage.nodes)
    stage.hush(n1, n3)
    stage.propose(stage.nodes[n1], 10)
    stage.run(1)
    for address in (n1, n2):
        stage.kill(address, power=False)
    stage.run(0.05)
    stage.network.heal()
    stage.force_new_cluster(n3)
    stage.run(1)
    assert stage.nodes[n3].raft.is_leader
    stage.start(n2)
    stage.join(stage.nodes[n3], n2)
    stage.run(1)
    assert not stage.nodes[n2].raft.peers, "a node of the old cluster is connected to the new one"
    stage.change_disk(n1)
    stage.change_disk(n2)
    stage.take_in(n1)
    stage.end()


PLOTS: dict[str, Callable[[Rules], None]] = {
    "older-term": older_term,
    "old-answer": old_answer,
    "two-changes": two_changes,
    "changes-at-once": changes_at_once,
    "unsynced-lost": forgotten_memory,
    "removed-leader": removed_leader,
    "restored-disk": restored_disk,
    "late-report": late_report,
    "exchanged-disk": exchanged_disk,
    "solo-disk": first_days,
    "first-disk": first_disk,
    "removed-majority": removed_majority,
    "diverged-log": second_history,
    "backup-of-previous-disk": backup_of_the_disk_before,
    "all-full": all_full,
    "replaced-disk-vote": replaced_disk_vote,
    "one-to-three": one_to_three,
    "slow-copy": copied_past,
    "second-init": second_init,
    "majority-lost": majority_lost,
}
