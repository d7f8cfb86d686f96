"""The leader's view of the cluster, which shows which members can be stopped without losing the quorum.

Only a leader with quorum contact knows the members, the voters, and which of them are connected. Ongaro's dissertation,
section 3.3: a majority of the voters must be up for anything to be committed.
"""

from dataclasses import dataclass, replace

from kingbus_operator.planning.observed import MemberView, NodeView, Observed
from kingbus_operator.planning.volume_ownership import foreign_pods


@dataclass(frozen=True, slots=True)
class Quorum:
    leader: str
    term: int
    node: NodeView
    members: tuple[MemberView, ...]
    doomed: frozenset[str] = frozenset()  # members whose volumes are lost, or will not outlive their pods

    @property
    def names(self) -> frozenset[str]:
        return frozenset(member.name for member in self.members)

    @property
    def voters(self) -> frozenset[str]:
        return frozenset(member.name for member in self.members if member.role != "learner")

    @property
    def joining(self) -> frozenset[str]:
        """Learners that vote as soon as they have caught up."""
        return frozenset(member.name for member in self.members if member.joining)

    @property
    def alive(self) -> frozenset[str]:
        """Voters that can acknowledge an entry now."""
        return frozenset(
            member.name
            for member in self.members
            if member.role != "learner" and (member.connected or member.name == self.leader)
        )

    @property
    def majority(self) -> int:
        return len(self.voters) // 2 + 1

    def can_lose(self, name: str) -> bool:
        """Return whether a majority of the voters stays connected while this member is down.

        This is always true for a voter that is already down, and for a single voter, where there is no alternative.
        """
        if name not in self.alive or len(self.voters) == 1:
            return True
        return len(self.alive - {name}) >= self.majority

    def can_remove(self, name: str) -> bool:
        """Return whether, without member `name`, a majority of the voters is connected and has volumes that will last.

        Removing a member whose own volume will not last is an improvement, so the others' volumes do not matter then.
        """
        rest = self.voters - {name}
        counted = rest if name in self.doomed else rest - self.doomed
        return len(self.alive & counted) >= len(rest) // 2 + 1


def quorum(observed: Observed) -> Quorum | None:
    """Return the view of this cluster's leader with quorum contact and the highest term, or None if there is none."""
    others = foreign_pods(observed)
    leading = [
        (pod, pod.node)
        for pod in observed.pods
        if pod.node is not None and pod.node.role == "leader" and pod.node.quorum and not pod.terminating
        if pod.name not in others
    ]
    if not leading:
        return None
    pod, node = max(leading, key=lambda found: found[1].term)
    # A terminating pod still responds for about a minute, but must not count toward the majority.
    terminating = {pod.name for pod in observed.pods if pod.terminating}
    members = tuple(replace(m, connected=m.connected and m.name not in terminating) for m in node.members)
    doomed = frozenset(claim.name.removeprefix("data-") for claim in observed.claims if claim.lost or claim.terminating)
    return Quorum(pod.name, node.term, node, members, doomed)
