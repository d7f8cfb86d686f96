"""How a cluster begins, how its volumes are told apart later on, and what only people can decide about them."""

from __future__ import annotations

from collections.abc import Iterator

from kingbus_operator.api import KIND
from kingbus_operator.planning.actions import Action, BeginCluster, MarkVolume, Problem, Step
from kingbus_operator.planning.belonging import (
    all_are_empty,
    chosen,
    goes_on,
    holding_up,
    last_users,
    may_begin,
    own_cluster,
    remains,
    strangers,
)
from kingbus_operator.planning.observed import Desired, Observed
from kingbus_operator.planning.quorum import Quorum


def birth(desired: Desired, observed: Observed) -> Iterator[Step]:
    """A cluster begins in three steps, each of which is seen to be done before the next."""
    place, claim = may_begin(observed), chosen(observed)
    if place is not None:
        first, node = place
        mark = MarkVolume(first.name, first.uid, first.version, desired.new_cluster_id, node.disk)
        yield Step(f"a cluster is to begin on volume {first.name}", mark)
    if claim is None:
        return
    pod = observed.pod_of(claim)
    if observed.cluster_id != claim.cluster:
        # The status says so after this round.
        yield Step(f"cluster {claim.cluster} is to begin on volume {claim.name}")
    elif pod is not None and pod.node is not None and all_are_empty(observed):
        # Else somebody has typed `kingbus init` in another pod meanwhile, or bound a kept volume: there would be two.
        spec = desired.cluster.spec
        archive = None if spec.bootstrap is None else spec.bootstrap.archive
        order = BeginCluster(pod.name, claim.cluster, claim.chosen, spec.replicas, archive)
        how = "" if archive is None else ", which reads the archive"
        yield Step(f"cluster {claim.cluster} begins on pod {pod.name}{how}", order)


def marks(observed: Observed) -> Iterator[Action]:
    """Claims learn to which cluster their volumes belong."""
    own = own_cluster(observed)
    for claim in observed.claims:
        pod = observed.pod_of(claim)
        belongs = own and pod is not None and pod.node is not None and pod.node.cluster == own
        if belongs and not claim.terminating and (claim.cluster != own or claim.chosen or claim.removed):
            yield MarkVolume(claim.name, claim.uid, claim.version, own)


def _last_days(desired: Desired, observed: Observed, view: Quorum | None) -> Iterator[Problem]:
    """Volumes that go with their pods, and when people may let these go: one at a time, however many there are."""
    let_go = False
    for claim, pod in last_users(observed):
        replaced = (
            claim.lost and view is not None and len(observed.pods) > 1
        )  # by the operator, when others have the log
        leaves = view is not None and claim.ordinal >= desired.cluster.spec.replicas  # and the operator sees to that
        if pod.terminating or replaced or leaves:
            continue
        why = "was deleted" if claim.terminating else "has lost its PersistentVolume"
        text = (
            f"PersistentVolumeClaim {claim.name} {why}, and its volume goes when pod {pod.name} ends, which is "
            "therefore not restarted: "
        )
        if pod.node is None:
            text += f"if its machine is gone for good, `kubectl delete pod {pod.name} --force`"
        elif view is None:
            text += "keep that pod until somebody leads"
        elif len(view.voters) == 1 and pod.name in view.voters:
            text += f"let others have the log first, `kubectl scale blc {desired.cluster.name} --replicas=3`"
        elif let_go or not view.can_lose(pod.name):
            text += "keep that pod until all others vote and are connected"
        else:
            text += f"others have the log now, so `kubectl delete pod {pod.name}`; it begins anew, and copies it"
            let_go = True
        yield Problem("VolumeBeingDeleted", text)


def problems_of_disks(desired: Desired, observed: Observed, view: Quorum | None) -> Iterator[Problem]:
    """What is wrong with the disks, as far as only people can tell what is to become of them."""
    led = view is not None
    yield from _last_days(desired, observed, view)
    for claim, why in holding_up(observed):
        text = (
            "a cluster begins when every volume has been asked whether it holds one already, and pod "
            f"{claim.name.removeprefix('data-')} does not answer ({why}): put that right; or, if nobody needs what is "
            f"on PersistentVolumeClaim {claim.name}, delete that and the pod"
        )
        yield Problem("VolumeNotAsked", text)
    own, others = own_cluster(observed), strangers(observed)
    told = ", ".join(f"{pod}: {cluster}" for pod, cluster in others.items())
    if others and own:
        text = f"this is cluster {own}, and there are pods with disks of others, which take no part ({told})"
        if led or not any(goes_on(cluster, own) for cluster in others.values()):
            text += ": if nobody needs what they hold, delete their PersistentVolumeClaims and pods, and they join anew"
        else:
            noted = [claim for claim in observed.claims if claim.cluster == own]
            old = [claim.name for claim in noted if claim.name.removeprefix("data-") not in others]
            text += f", but nobody leads: if they are to go on without it, delete what is left of it ({', '.join(old)})"
        yield Problem("DiskOfAnotherCluster", text)
    elif others:
        text = (
            f"the volumes are of different clusters ({told}), and nothing tells which one is wanted: delete the "
            "PersistentVolumeClaims and the pods of the other"
        )
        yield Problem("SeveralClusters", text)
    left = None if led else remains(observed)
    if left is None:
        return
    if left.elsewhere:
        text = (
            "the disks here are copies of those of a cluster elsewhere, which knows none of these pods: its voters are "
            f"{', '.join(left.elsewhere)}. To go on from here as a cluster of its own, beside that one: "
            f"`kubectl exec {left.holders[0]} -- kingbus init --from-this-log`; what to do next stands here then"
        )
        yield Problem("CopiesOfAnotherCluster", text)
    elif left.holders:
        text = (
            f"too few disks of the {left.voters} voters are left to elect a leader ({', '.join(left.holders)}): bring "
            "the other volumes back. If they are gone for good, delete their PersistentVolumeClaims and pods first; "
            "then go on without what only they held, with the best log that is left: "
            f"`kubectl exec {left.holders[0]} -- kingbus init --from-this-log`"
        )
        if left.misplaced:
            text += (
                f". The cluster knows other disks in {', '.join(left.misplaced)}: if volumes were exchanged, bind each "
                "PersistentVolume to its former claim again, and nothing is lost"
            )
        yield Problem("MajorityLost", text)
    else:
        text = (
            f"no volume holds cluster {own or 'that was here'} any more, and no other begins by itself: for a new one "
            f"delete this {KIND} and its PersistentVolumeClaims, and make it again"
        )
        if desired.cluster.spec.archive is not None:
            text += ". With `bootstrap: {archive: {}}` in its spec that goes on with the binlogs of the archive"
        yield Problem("ClusterLost", text)
