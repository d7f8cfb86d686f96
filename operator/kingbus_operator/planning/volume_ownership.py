"""Decides which cluster the volumes belong to, and whether a new cluster may be bootstrapped.

A cluster is bootstrapped once, by a command. Empty disks do not prove that none exists: volumes outlive a deleted
BinlogCluster, volumes get lost, and unschedulable pods report nothing. So the new id is recorded first on the first
claim, together with the chosen incarnation, and then in the status. Only then is the command sent, and only that
incarnation accepts it. Later every claim gets the id, so that any retained volume identifies its cluster. Bootstrap is
allowed only if no id is recorded anywhere, there has never been a leader, and every volume reports that it is empty.
"""

from collections.abc import Mapping
from dataclasses import dataclass

from kingbus_operator.build.common import TERM_ANNOTATION
from kingbus_operator.planning.observed import ClaimView, NodeView, Observed, PodView, dig, number


def own_cluster(observed: Observed) -> str:
    """Return this BinlogCluster's cluster id, or "" if there is none yet or it is ambiguous.

    A recorded id changes in only two cases. Either its bootstrap never happened and volumes of another cluster have
    appeared, or it can never elect a leader again and ``kingbus init --force-new-cluster`` has created a successor.
    Volumes that are being deleted count only for the second case: they may belong to an earlier BinlogCluster.
    """
    deleted = {claim.ordinal for claim in observed.claims if claim.terminating or claim.owner_deleted}
    found = {_cluster_on(claim, observed) for claim in _volumes(observed) if claim.ordinal not in deleted}
    found |= {node.cluster for pod, node in _responding_pods(observed) if pod.ordinal not in deleted}
    found -= {""}
    recorded = observed.cluster_id
    if recorded and not (found and _never_bootstrapped(recorded, observed)):
        return _recorded_or_successor(recorded, found, observed)
    if not found:
        found = {_recorded_cluster(claim, observed) for claim in observed.claims if claim.ordinal not in deleted}
    return _only_latest(found - {""})


def _recorded_or_successor(recorded: str, found: set[str], observed: Observed) -> str:
    """Return the `recorded` id, or its only successor if it has lost its majority. `found`: the ids on the volumes."""
    known = found | {node.cluster for _, node in _responding_pods(observed)}
    successors = {cluster for cluster in known if is_successor(cluster, recorded)}
    if len(successors) == 1 and _survivors(recorded, observed) is not None:
        return successors.pop()
    return recorded


def _only_latest(clusters: set[str]) -> str:
    """Return the one cluster that has no successor among `clusters`, or "" if there are none or several."""
    latest = {cluster for cluster in clusters if not any(is_successor(other, cluster) for other in clusters)}
    return latest.pop() if len(latest) == 1 else ""


def _never_bootstrapped(cluster: str, observed: Observed) -> bool:
    """Return whether `cluster` was never bootstrapped: the volume chosen for it is lost, or its node lacks that id."""
    claims = [claim for claim in observed.claims if claim.bootstrap_on and claim.cluster == cluster]
    nodes = [(claim, _node_of(claim, observed)) for claim in claims]
    return any(claim.lost or (node is not None and node.cluster != cluster) for claim, node in nodes)


def _is_planned(claim: ClaimView, observed: Observed) -> bool:
    """Return whether a claim is marked for a bootstrap that cannot have started, because the status lacks the id."""
    return bool(claim.bootstrap_on) and claim.fresh and claim.cluster != observed.cluster_id


def _recorded_cluster(claim: ClaimView, observed: Observed) -> str:
    """Return the cluster id on a claim, or "" if its bootstrap is only planned and the chosen node does not respond."""
    node = _node_of(claim, observed)
    present = node is not None and node.incarnation == claim.bootstrap_on
    return claim.cluster if present or not _is_planned(claim, observed) else ""


def _is_void(claim: ClaimView, observed: Observed) -> bool:
    """Return whether to ignore the cluster id on a claim, because its disk was lost before bootstrap could start."""
    node = _node_of(claim, observed)
    gone = claim.lost or (node is not None and node.incarnation != claim.bootstrap_on)
    return gone and _is_planned(claim, observed)


def is_successor(cluster: str, former: str) -> bool:
    """Return whether `cluster` was bootstrapped from a log of `former`, whose id is then a prefix of its own."""
    return cluster.startswith(f"{former}.")


def foreign_pods(observed: Observed) -> Mapping[str, str]:
    """Return the cluster id of each pod whose disk belongs to another cluster."""
    own = own_cluster(observed)
    return {pod.name: node.cluster for pod, node in _responding_pods(observed) if node.cluster not in ("", own)}


def is_new(observed: Observed) -> bool:
    """Return whether no record and no node shows that a cluster has ever existed."""
    recorded = observed.cluster_id or any(claim.cluster and not _is_void(claim, observed) for claim in observed.claims)
    services = (body for (kind, _), body in observed.objects.items() if kind == "Service")
    had_leader = any(number(dig(body, "metadata", "annotations", TERM_ANNOTATION)) for body in services)
    return not (recorded or had_leader) and all(node.empty for _, node in _responding_pods(observed))


def bootstrap_target(observed: Observed) -> tuple[ClaimView, NodeView] | None:
    """Return the first claim and its node if a new cluster may be bootstrapped there now, otherwise None."""
    if not is_new(observed):
        return None
    pairs = [(claim, _node_of(claim, observed)) for claim in _volumes(observed)]
    if any(claim.lost or claim.terminating or node is None for claim, node in pairs):
        return None
    return next(((claim, node) for claim, node in pairs if claim.ordinal == 0 and node is not None), None)


def blocking_volumes(observed: Observed) -> list[tuple[ClaimView, str]]:
    """Return the volumes that block bootstrap because their pods are stuck, each with the reason."""
    if not is_new(observed) and bootstrap_claim(observed) is None:
        return []
    pairs = [(claim, observed.pod_of(claim)) for claim in _volumes(observed) if not claim.lost]
    return [(claim, pod.stuck) for claim, pod in pairs if pod is not None and pod.node is None and pod.stuck]


def bootstrap_claim(observed: Observed) -> ClaimView | None:
    """Return the claim chosen for bootstrapping the recorded cluster, while that bootstrap is pending."""
    own = own_cluster(observed)
    for claim in observed.claims:
        node = _node_of(claim, observed)
        present = not claim.lost and (node is None or node.incarnation == claim.bootstrap_on)
        if own and claim.cluster == own and claim.bootstrap_on and present:
            return claim
    return None


def all_are_empty(observed: Observed) -> bool:
    """Return whether every volume that is not lost has reported that it is empty."""
    nodes = [_node_of(claim, observed) for claim in _volumes(observed) if not claim.lost]
    return all(node is not None for node in nodes) and all(node.empty for _, node in _responding_pods(observed))


def pod_count_for_volumes(observed: Observed) -> int:
    """Return how many pods the StatefulSet needs for every volume that may hold data to be mounted."""
    return max((claim.ordinal + 1 for claim in _volumes(observed)), default=0)


def no_pod_has_log(observed: Observed) -> bool:
    """Return whether a cluster exists but no responding pod has its log. Retained volumes without pods may have it."""
    return (
        bool(_responding_pods(observed))
        and not _pods_with_log(own_cluster(observed), observed)
        and bootstrap_claim(observed) is None
    )


def doomed_volumes(observed: Observed) -> list[tuple[ClaimView, PodView]]:
    """Return the volumes that will not outlive their pods.

    A deleted claim is kept only until its pod terminates. If a PersistentVolume is gone, a pod that has it mounted
    keeps running, but its replacement could not start.
    """
    found = [(claim, observed.pod_of(claim)) for claim in observed.claims if claim.terminating or claim.lost]
    return [
        (claim, pod)
        for claim, pod in found
        if pod is not None and (pod.has_run or pod.node is not None or not claim.lost)
    ]


def last_voters(observed: Observed) -> set[str]:
    """Return a leaderless cluster's last known voters, as the responding pod with the highest term lists them."""
    holders = _pods_with_log(own_cluster(observed), observed)
    return _last_voters(holders) if holders else set()


@dataclass(frozen=True, slots=True)
class SurvivingMembers:
    """The surviving members of a cluster that has lost too many disks to ever elect a leader.

    :param holders: pods with its log, in election order: by last term, then by log length (Ongaro's dissertation,
    section 3.6.1)
    :param voters: the number of voters that it had
    :param misplaced: holders that cannot vote, because the cluster expects another incarnation at their address
    :param foreign_voters: the voters' addresses if none is a pod of this cluster, which means that the disks are copies
    """

    holders: tuple[str, ...]
    voters: int
    misplaced: tuple[str, ...] = ()
    foreign_voters: tuple[str, ...] = ()


def surviving_members(observed: Observed) -> SurvivingMembers | None:
    """Return the survivors of a leaderless cluster. Return None while a quorum is still possible, counting volumes that
    have not responded, or while the claims name several clusters.
    """
    own = own_cluster(observed)
    unknown = not own and any(claim.cluster for claim in observed.claims)
    return None if unknown or is_new(observed) or bootstrap_claim(observed) is not None else _survivors(own, observed)


def required_volumes(observed: Observed) -> list[ClaimView]:
    """Return the unreachable volumes that a leaderless cluster needs to elect a leader or prove its quorum lost."""
    own = own_cluster(observed)
    if not own or is_new(observed) or bootstrap_claim(observed) is not None or surviving_members(observed) is not None:
        return []
    holders = _pods_with_log(own, observed)
    unreachable = _unreachable_volumes(own, observed)
    voters = _last_voters(holders) if holders else unreachable.keys()
    present = [name for name in voters & holders.keys() if holders[name].role != "learner"]
    return (
        [] if len(present) > len(voters) // 2 else [unreachable[name] for name in sorted(voters & unreachable.keys())]
    )


def _unreachable_volumes(cluster: str, observed: Observed) -> dict[str, ClaimView]:
    """Return, by pod name, the unreachable volumes that may hold the cluster."""
    return {
        claim.name.removeprefix("data-"): claim
        for claim in _volumes(observed)
        if _node_of(claim, observed) is None and claim.cluster in ("", cluster)
        if not (claim.lost or claim.terminating)  # deleting a claim gives up its data
    }


def _survivors(cluster: str, observed: Observed) -> SurvivingMembers | None:
    holders = _pods_with_log(cluster, observed)
    unreachable = _unreachable_volumes(cluster, observed).keys()
    if not holders:
        return None if unreachable else SurvivingMembers((), 0)
    voters = _last_voters(holders)
    misplaced = {name for name in voters & holders.keys() if holders[name].role == "learner"}
    possible = voters & (holders.keys() | unreachable) - misplaced
    best = sorted(holders, key=lambda name: (-holders[name].last_term, -holders[name].last_index, name))
    lost = len(possible) <= len(voters) // 2
    foreign = sorted(voters) if all("." in name for name in voters) else ()  # pod names have no dot
    return SurvivingMembers(tuple(best), len(voters), tuple(sorted(misplaced)), tuple(foreign)) if lost else None


def _pods_with_log(cluster: str, observed: Observed) -> dict[str, NodeView]:
    """Return the responding pods that have the cluster's log. A node that has just joined has no member list yet."""
    return {
        pod.name: node for pod, node in _responding_pods(observed) if node.members and node.cluster in ("", cluster)
    }


def _last_voters(holders: Mapping[str, NodeView]) -> set[str]:
    newest = max(holders.values(), key=lambda node: node.term)
    return {member.name for member in newest.members if member.role != "learner"}


def _responding_pods(observed: Observed) -> list[tuple[PodView, NodeView]]:
    return [(pod, pod.node) for pod in observed.pods if pod.node is not None]


def _node_of(claim: ClaimView, observed: Observed) -> NodeView | None:
    pod = observed.pod_of(claim)
    return pod.node if pod is not None else None


def _volumes(observed: Observed) -> list[ClaimView]:
    """Return the claims whose volumes may hold data.

    Before bootstrap, a new volume whose pod has never run is empty, so an unschedulable pod need not be waited for. A
    new claim alone does not prove that, because it may be bound to a retained volume.
    """
    new = is_new(observed) or any(claim.bootstrap_on for claim in observed.claims)
    result = []
    for claim in observed.claims:
        pod = observed.pod_of(claim)
        unused = new and claim.fresh and (pod is None or not (pod.has_run or pod.node))
        if claim.bound and not (unused or claim.owner_deleted):
            result.append(claim)
    return result


def _cluster_on(claim: ClaimView, observed: Observed) -> str:
    """Return a volume's cluster id from its node, or else from its claim. Return "" if it is empty or unknown."""
    node = _node_of(claim, observed)
    if node is not None and (node.empty or node.cluster):
        return node.cluster
    return "" if claim.lost or _is_planned(claim, observed) else claim.cluster
