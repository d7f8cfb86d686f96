"""Bootstraps a cluster, marks its volumes, and reports the volumes and archives that need a decision."""

from collections.abc import Iterator

from kingbus_node.util.problems import Problem
from kingbus_node.util.suggestions import Spelling, suggest
from kingbus_operator.api import KIND
from kingbus_operator.planning.actions import Action, BootstrapCluster, MarkVolume, Step
from kingbus_operator.planning.observed import Desired, Observed
from kingbus_operator.planning.quorum import Quorum
from kingbus_operator.planning.standby import may_bootstrap
from kingbus_operator.planning.volume_ownership import (
    SurvivingMembers,
    all_are_empty,
    blocking_volumes,
    bootstrap_claim,
    bootstrap_target,
    doomed_volumes,
    foreign_pods,
    is_successor,
    own_cluster,
    surviving_members,
)


def bootstrap_steps(desired: Desired, observed: Observed) -> Iterator[Step]:
    """Yield the next bootstrap step, once the last is seen done: mark the claim, record the id in the status, init."""
    target = bootstrap_target(observed)
    claim = bootstrap_claim(observed)
    if target is not None:
        first, node = target
        mark = MarkVolume(first.name, first.uid, first.version, desired.new_cluster_id, node.incarnation)
        yield Step(f"preparing to bootstrap a cluster on volume {first.name}", mark)
    if claim is None:
        return
    pod = observed.pod_of(claim)
    if observed.cluster_id != claim.cluster:
        # This reconciliation writes the id to the status.
        yield Step(f"preparing to bootstrap cluster {claim.cluster} on volume {claim.name}")
    elif all_are_empty(observed) and not may_bootstrap(desired.cluster.spec.source, observed):
        yield Step("waiting for all nodes to have source.standby as the spec has it")
    elif pod is not None and pod.node is not None and all_are_empty(observed):
        # If a volume is no longer empty (`kingbus init` in another pod, or a retained volume), bootstrap would create a
        # second cluster.
        spec = desired.cluster.spec
        archive = None if spec.bootstrap is None else spec.bootstrap.archive
        continues = spec.archive is not None and spec.bootstrap is not None and bool(spec.bootstrap.continue_archive)
        action = BootstrapCluster(pod.name, claim.cluster, claim.bootstrap_on, spec.replicas, archive, continues)
        how = "" if archive is None else " from the archive"
        yield Step(f"bootstrapping cluster {claim.cluster} on pod {pod.name}{how}", action)


def archive_problems(view: Quorum | None) -> Iterator[Problem]:
    """Report another cluster's archive, once the cluster has the voters that the advised commands need."""
    archive = None if view is None or view.node.awaited_voters else view.node.archive
    if archive is not None and archive.foreign:
        text = f"this new cluster found another cluster's archive in {archive.url} ({archive.foreign})"
        yield Problem("ForeignArchive", f"{text}. {archive.choices}")


def mark_volumes(observed: Observed) -> Iterator[Action]:
    own = own_cluster(observed)
    for claim in observed.claims:
        pod = observed.pod_of(claim)
        belongs = own and pod is not None and pod.node is not None and pod.node.cluster == own
        if belongs and not claim.terminating and (claim.cluster != own or claim.bootstrap_on or claim.removed):
            yield MarkVolume(claim.name, claim.uid, claim.version, own)


def _doomed_volume_problems(desired: Desired, observed: Observed, view: Quorum | None) -> Iterator[Problem]:
    """Report volumes that will not outlive their pods. Advise deleting at most one such pod at a time."""
    advised = False
    for claim, pod in doomed_volumes(observed):
        # The operator handles these two cases itself, once other members have the log.
        replaced = claim.lost and view is not None and len(observed.pods) > 1
        leaving = view is not None and claim.ordinal >= desired.cluster.spec.replicas
        if pod.terminating or replaced or leaving:
            continue
        why = "was deleted" if claim.terminating else "has lost its PersistentVolume"
        summary = (
            f"PersistentVolumeClaim {claim.name} {why}. Its data is lost when pod {pod.name} terminates, so the pod "
            "is not restarted"
        )
        if pod.node is None:
            advice = f"if its host is permanently lost, run `kubectl delete pod {pod.name} --force`"
        elif view is None:
            advice = "keep that pod until there is a leader"
        elif len(view.voters) == 1 and pod.name in view.voters:
            advice = f"copy the log to other pods first, with `kubectl scale blc {desired.cluster.name} --replicas=3`"
        elif advised or not view.can_lose(pod.name):
            advice = "keep that pod until all others are connected voters"
        else:
            advice = f"other pods have the log now, so run `kubectl delete pod {pod.name}` to give it a new volume"
            advised = True
        yield Problem("VolumeBeingDeleted", summary, advice=advice)


def volume_problems(desired: Desired, observed: Observed, view: Quorum | None) -> Iterator[Problem]:
    """Report the volumes about which only an administrator can decide, because each choice may give up data."""
    yield from _doomed_volume_problems(desired, observed, view)
    for claim, why in blocking_volumes(observed):
        summary = (
            f"bootstrap waits until every volume is known to be empty, and pod {claim.name.removeprefix('data-')} "
            f"does not respond ({why})"
        )
        advice = (
            f"fix the pod, or, if the data on PersistentVolumeClaim {claim.name} is not needed, delete the claim and "
            "the pod"
        )
        yield Problem("VolumeNotAsked", summary, advice=advice)
    if foreign_pods(observed):
        yield _other_clusters_problem(observed, has_leader=view is not None)
    survivors = surviving_members(observed) if view is None else None
    if survivors is None:
        return
    if survivors.foreign_voters:
        yield _copies_problem(survivors)
    elif survivors.holders:
        yield _lost_majority_problem(survivors)
    else:
        yield _lost_cluster_problem(desired, observed)


def _other_clusters_problem(observed: Observed, *, has_leader: bool) -> Problem:
    """Report the pods whose volumes belong to other clusters."""
    own = own_cluster(observed)
    others = foreign_pods(observed)
    listing = ", ".join(f"{pod}: {cluster}" for pod, cluster in others.items())
    if not own:
        summary = f"the volumes belong to different clusters ({listing})"
        advice = "choose one, and delete the PersistentVolumeClaims and pods of the others"
        return Problem("SeveralClusters", summary, advice=advice)
    summary = f"this is cluster {own}, but some pods have volumes of other clusters and are not used ({listing})"
    if has_leader or not any(is_successor(cluster, own) for cluster in others.values()):
        advice = "if their data is not needed, delete their PersistentVolumeClaims and pods, and they rejoin empty"
    else:
        marked = [claim for claim in observed.claims if claim.cluster == own]
        old = ", ".join(claim.name for claim in marked if claim.name.removeprefix("data-") not in others)
        advice = f"It has no leader: to continue with those pods instead, delete its remaining claims ({old})"
    return Problem("DiskOfAnotherCluster", summary, advice=advice)


def _copies_problem(survivors: SurvivingMembers) -> Problem:
    summary = f"the volumes are copies from another cluster, whose voters are {', '.join(survivors.foreign_voters)}"
    command = _force_new_cluster(survivors.holders[0])
    advice = f"To make them a separate cluster, run {command}, then check this condition again"
    return Problem("CopiesOfAnotherCluster", summary, advice=advice)


def _lost_majority_problem(survivors: SurvivingMembers) -> Problem:
    holders = ", ".join(survivors.holders)
    summary = f"too few volumes of the {survivors.voters} voters are left to elect a leader ({holders})"
    advice = (
        "bring the other volumes back. If they are permanently lost, first delete their PersistentVolumeClaims "
        "and pods. Then bootstrap from the best remaining log, which gives up any transactions that only they "
        f"had: {_force_new_cluster(survivors.holders[0])}"
    )
    if survivors.misplaced:
        advice += (
            f". The cluster expects other volumes in {', '.join(survivors.misplaced)}: if volumes were swapped, "
            "bind each PersistentVolume to its original claim, and nothing is lost"
        )
    return Problem("MajorityLost", summary, advice=advice)


def _lost_cluster_problem(desired: Desired, observed: Observed) -> Problem:
    own = own_cluster(observed)
    cluster = f"cluster {own}" if own else "the cluster"
    summary = f"all volumes of {cluster} are lost, and no new cluster is bootstrapped automatically"
    advice = f"to start over, delete this {KIND} and its PersistentVolumeClaims, and create it again"
    if desired.cluster.spec.archive is not None:
        advice += ". Add `bootstrap: {archive: {}}` to its spec to continue from the archived binlogs"
    return Problem("ClusterLost", summary, advice=advice)


def _force_new_cluster(pod: str) -> str:
    """Return the command that starts a new cluster from a pod's log. It runs in that pod, so it is not the plugin's."""
    in_pod = Spelling().command(suggest("init", "--force-new-cluster"))
    return f"`kubectl exec {pod} -- {in_pod}`"
