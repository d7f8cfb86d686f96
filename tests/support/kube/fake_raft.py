"""A model of Raft clusters as the operator sees them: what nodes do on their own, and which commands they reject.

The outcomes match ``kingbus_node.raft``: a command to one node bootstraps a cluster; a voter is identified by its
incarnation; a second voter is promoted only together with a third; the leader removes no member that a quorum needs.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

from kingbus_node import __version__
from kingbus_operator.planning.observed import MemberView, NodeView, SourceView


@dataclass(slots=True)
class Disk:
    """The Raft state on a volume."""

    incarnation: int
    cluster: str = ""
    index: int = 0
    """The last entry that it holds."""
    term: int = 0
    """The term of that entry."""


@dataclass(slots=True)
class Member:
    """A voter, or a learner awaiting promotion. `incarnation`: its incarnation, once the leader has heard from it."""

    is_voter: bool = False
    incarnation: int | None = None


@dataclass(slots=True)
class FakeRaft:
    """A cluster."""

    id: str
    members: dict[str, Member]
    expected_voters: int
    leader: str | None = None
    term: int = 0
    commit_index: int = 0
    """The commit index."""

    @property
    def voters(self) -> set[str]:
        return {pod for pod, member in self.members.items() if member.is_voter}


class RefusedError(Exception):
    """A node rejected a command."""


@dataclass(slots=True)
class FakeRafts:
    """All clusters that were ever bootstrapped.

    :param reachable: returns the pods that run and can reach each other, with their disks
    :param on_elected: called after each election
    :param receives: whether a leader receives anything from the source
    :param may_lead: whether the pod's configuration allows it to lead that cluster
    """

    reachable: Callable[[], Mapping[str, Disk]]
    on_elected: Callable[[FakeRaft], None] = lambda _: None
    receives: Callable[[str], bool] = lambda _: True
    may_lead: Callable[[str, str], bool] = lambda *_: True
    clusters: list[FakeRaft] = field(default_factory=list)

    def cluster_of(self, disk: Disk) -> FakeRaft | None:
        """Return the cluster that a disk belongs to."""
        return next((raft for raft in self.clusters if raft.id == disk.cluster), None)

    def live_members(self, raft: FakeRaft) -> set[str]:
        """Return the reachable members whose incarnation the cluster knows."""
        live = {pod: disk.incarnation for pod, disk in self.reachable().items()}
        return {pod for pod, member in raft.members.items() if pod in live and member.incarnation == live[pod]}

    def has_quorum(self, raft: FakeRaft) -> bool:
        return len(raft.voters & self.live_members(raft)) >= len(raft.voters) // 2 + 1

    def view(self, pod: str, disk: Disk, source: SourceView) -> NodeView:
        """Return a node's status."""
        raft = self.cluster_of(disk)
        if raft is None:
            incarnation = str(disk.incarnation)
            return NodeView("learner", 0, None, quorum=False, version=__version__, incarnation=incarnation, empty=True)
        live, member = self.live_members(raft), raft.members.get(pod)
        roles = {name: "follower" if found.is_voter else "learner" for name, found in raft.members.items()}
        roles |= {raft.leader: "leader"} if raft.leader is not None else {}
        members = [
            MemberView(name, roles[name], connected=name in live, index=7, joining=not found.is_voter)
            for name, found in sorted(raft.members.items())
        ]
        return NodeView(
            role=roles[pod] if member is not None and member.incarnation == disk.incarnation else "learner",
            term=raft.term,
            leader=raft.leader,
            quorum=self.has_quorum(raft) if pod == raft.leader else raft.leader is not None,
            members=tuple(members),
            source=source if pod == raft.leader else SourceView(source.endpoint, "stopped"),
            executed="3e11fa47-71ca-11e1-9e33-c80aa9429562:1" if raft.commit_index else "",
            cluster=raft.id,
            incarnation=str(disk.incarnation),
            last_index=disk.index,
            last_term=disk.term,
            awaited_voters=raft.expected_voters,
            version=__version__,
        )

    # Commands. They raise RefusedError.

    def bootstrap(self, pod: str, cluster: str, incarnation: str, voters: int) -> None:
        """Simulate ``POST /v1/init``."""
        disk = self.reachable().get(pod)
        if disk is None or str(disk.incarnation) != incarnation or disk.cluster not in ("", cluster):
            raise RefusedError(f"{pod} has another disk, or it is not empty")
        if not self.may_lead(pod, cluster):
            raise RefusedError(f"{pod} was told to belong to another cluster")
        raft = self.cluster_of(disk)
        if raft is None:
            disk.cluster = cluster
            raft = FakeRaft(cluster, {pod: Member(is_voter=True, incarnation=disk.incarnation)}, voters)
            self.clusters.append(raft)
        raft.expected_voters = min(raft.expected_voters, voters)
        self._check_awaited(raft)

    def add(self, leader: str, pod: str) -> FakeRaft:
        """Simulate ``POST /v1/members``."""
        raft, disk = self._led_by(leader), self.reachable().get(pod)
        if disk is None or disk.cluster not in ("", raft.id):
            raise RefusedError(f"{pod} does not answer, or belongs to another cluster")
        raft.members[pod] = Member()
        return raft

    def remove(self, leader: str, pod: str) -> None:
        """Simulate ``DELETE /v1/members/…``."""
        raft = self._led_by(leader)
        rest = raft.voters - {pod}
        if pod == leader or len(rest & self.live_members(raft)) < len(rest) // 2 + 1:
            raise RefusedError(f"without {pod} there would be too few")
        del raft.members[pod]

    def transfer(self, leader: str, to: str) -> None:
        """Simulate ``POST /v1/leader/transfer``."""
        raft = self._led_by(leader)
        if to not in raft.voters & self.live_members(raft):
            raise RefusedError(f"{to} can't lead")
        raft.leader, raft.term = to, raft.term + 1

    def _led_by(self, leader: str) -> FakeRaft:
        raft = next((raft for raft in self.clusters if raft.leader == leader), None)
        if raft is None or not self.has_quorum(raft):
            raise RefusedError(f"{leader} does not lead")
        return raft

    # What nodes do on their own

    def step(self) -> None:
        """Elect leaders, read from the source, replicate the log, and promote learners."""
        for raft in self.clusters:
            live = self.live_members(raft)
            if raft.leader is not None and (raft.leader not in live or not self.has_quorum(raft)):
                raft.leader = None
            if raft.leader is None and self.has_quorum(raft):
                # Only a voter with all committed entries can be elected. Every majority has one.
                eligible = [
                    pod for pod in sorted(raft.voters & live) if self.reachable()[pod].index == raft.commit_index
                ]
                assert eligible, f"what {raft.id} has acknowledged is gone"
                eligible = [pod for pod in eligible if self.may_lead(pod, raft.id)]
                if eligible:
                    raft.leader, raft.term = eligible[raft.term % len(eligible)], raft.term + 1
                    self.on_elected(raft)
            if raft.leader is not None:
                self._lead(raft, raft.leader)

    def _lead(self, raft: FakeRaft, leader: str) -> None:
        disks = self.reachable()
        for pod, member in raft.members.items():
            disk = disks.get(pod)
            if disk is not None and disk.cluster in ("", raft.id) and member.incarnation != disk.incarnation:
                member.is_voter, member.incarnation = False, disk.incarnation  # an unknown incarnation has no vote
                disk.cluster = raft.id
                if not self.has_quorum(raft):
                    return
        if self.receives(leader) and not raft.expected_voters:
            raft.commit_index += 1
        live = self.live_members(raft)
        for pod in live:
            disks[pod].index, disks[pod].term = raft.commit_index, raft.term
        caught_up = sorted(live - raft.voters)
        batch = 2 if len(raft.voters) == 1 else 1
        if len(caught_up) >= batch:
            for pod in caught_up[:batch]:
                raft.members[pod].is_voter = True
        self._check_awaited(raft)

    @staticmethod
    def _check_awaited(raft: FakeRaft) -> None:
        """End the bootstrap permanently once the awaited number of voters is reached."""
        if len(raft.voters) >= raft.expected_voters:
            raft.expected_voters = 0
