"""Decides how many members and pods a cluster needs now, on its way to ``spec.replicas``."""

from kingbus_operator.planning.observed import (
    MAX_PODS,
    Desired,
    Observed,
    dig,
    number,
    ordinal_in,
)
from kingbus_operator.planning.quorum import Quorum
from kingbus_operator.planning.volume_ownership import (
    is_new,
    last_voters,
    no_pod_has_log,
    pod_count_for_volumes,
)


def target_size(desired: Desired, view: Quorum | None) -> int:
    """Return how many members are needed now: ``spec.replicas``, or at least 3 while a sole voter must be removed,
    because a second voter is added only together with a third.
    """
    wanted = desired.cluster.spec.replicas
    if view is not None and view.voters == {view.leader} and member_ordinal(desired, view.leader) >= wanted:
        return max(wanted, 3)
    return wanted


def pods_wanted(desired: Desired, observed: Observed, view: Quorum | None) -> int:
    """Return the StatefulSet's replica count for now.

    With a leader, scale down by one after each member's removal. Without one, run enough pods to elect one, since any
    volume may hold a member.
    """
    wanted = target_size(desired, view)
    volumes = pod_count_for_volumes(observed)
    present = min(MAX_PODS, number(dig(observed.statefulset, "spec", "replicas"))) or volumes
    if view is None:
        if is_new(observed):
            return max(wanted, volumes)
        voters = [member_ordinal(desired, name) + 1 for name in last_voters(observed)]
        return max(present, *voters, volumes if no_pod_has_log(observed) else 1)
    if present <= wanted:
        return wanted
    is_member = f"{desired.cluster.name}-{present - 1}" in view.names or view.node.changing_members
    return present if is_member else present - 1


def member_ordinal(desired: Desired, pod: str) -> int:
    """Return a pod's ordinal, or -1 for a member that is not a pod of this cluster and is left alone."""
    found = ordinal_in(pod, f"{desired.cluster.name}-")
    return -1 if found is None else found
