"""The disruptive steps of a plan: bootstrap, changes of members, restarts, and the replacement of volumes.

Each function yields the steps that it finds due, and the plan takes only the first of all. A step without an action is
a wait, which holds back every later step. `planning.plan` lists the rules that this order serves.
"""

from collections.abc import Iterator
from dataclasses import dataclass

from kingbus_operator.api.types import Json
from kingbus_operator.build.common import (
    Names,
)
from kingbus_operator.planning.actions import (
    AddMember,
    Apply,
    BootstrapCluster,
    RemoveMember,
    ReplaceVolume,
    RestartPod,
    Step,
    TransferLeadership,
)
from kingbus_operator.planning.bootstrap import bootstrap_steps
from kingbus_operator.planning.observed import (
    ClaimView,
    Desired,
    Observed,
    PodView,
    dig,
    number,
)
from kingbus_operator.planning.quorum import Quorum
from kingbus_operator.planning.reloads import reloading_pods
from kingbus_operator.planning.sizing import member_ordinal, target_size
from kingbus_operator.planning.spread import waits_needlessly
from kingbus_operator.planning.updates import has_template
from kingbus_operator.planning.volume_ownership import (
    doomed_volumes,
    foreign_pods,
    is_new,
    is_successor,
    own_cluster,
)

UNREADY_TIMEOUT = 60.0
"""Seconds after which an unready pod with an outdated template is restarted, even without a leader. It also
applies to the pods of `server_updates`.
"""


def due_steps(
    desired: Desired,
    observed: Observed,
    view: Quorum | None,
    statefulset: Json,
    applies: list[Apply],
    *,
    deferred: bool,
) -> Iterator[Step]:
    """Yield the steps that are due to reach the desired `statefulset`, most urgent first.

    `applies` are the changes to objects that the same plan makes.
    `deferred`: an operator update is waiting, so restart pods only for spec changes.
    """
    if any(change.kind == "StatefulSet" for change in applies):
        yield Step("the StatefulSet is being updated")
        return
    live = observed.statefulset
    assert live is not None  # otherwise it would be in `applies`
    if number(dig(live, "status", "observedGeneration")) != number(dig(live, "metadata", "generation")):
        yield Step("waiting for the StatefulSet controller")
        return

    volume_steps = list(_replace_lost_volumes(desired, observed, view))
    changing_members = view is not None and view.node.changing_members
    if not changing_members:
        yield from (step for step in volume_steps if step.action is not None)
    doomed = {pod.name for _, pod in doomed_volumes(observed)}
    outdated = _outdated_pods(observed, statefulset, doomed, deferred=deferred)
    reloading = reloading_pods(observed, statefulset)
    cannot_reload = [pod for pod in outdated if pod.node is None or pod not in reloading]
    yield from _restart_broken_pods(cannot_reload, view)
    yield from _restart_for_cluster_id(observed, view, doomed)
    if changing_members:  # until then, the departing member may have one of only two full copies
        yield Step("waiting for a membership change to commit")
        return

    if view is None:
        yield from bootstrap_steps(desired, observed)
    else:
        yield from _scale_up(desired, observed, view)
    yield from volume_steps  # those that wait come after the steps that may produce a leader
    yield from _steps_once_pods_run(desired, observed, view, [pod for pod in outdated if pod not in reloading])
    for pod in reloading:
        yield Step(f"waiting for pod {pod.name} to reload its configuration")


def _outdated_pods(observed: Observed, statefulset: Json, doomed: set[str], *, deferred: bool) -> list[PodView]:
    """Return the pods that lack a change. The `doomed` ones are left out, because a restart would lose their data."""
    return [
        pod
        for pod in observed.pods
        if observed.restart_requested(pod)
        or waits_needlessly(pod, statefulset)
        or not has_template(pod, observed, statefulset, deferred=deferred)
        if not pod.terminating and pod.name not in doomed
    ]


def _steps_once_pods_run(
    desired: Desired, observed: Observed, view: Quorum | None, to_restart: list[PodView]
) -> Iterator[Step]:
    """Wait for all pods, a leader and all members. Only then remove surplus members, and restart pods."""
    present = number(dig(observed.statefulset, "spec", "replicas"))
    yield from _wait_for_pods(desired, observed, view, present, {pod.name for pod in to_restart})
    if view is None:
        yield Step("waiting for a leader")
        return
    yield from _wait_for_members(desired, view)
    yield from _scale_down(desired, view, present)
    yield from _rolling_restart(observed, view, to_restart)


@dataclass(frozen=True, slots=True)
class _LostVolume:
    """A volume that is lost, or that an administrator has marked for replacement. `pod` uses it, if it exists."""

    claim: ClaimView
    pod: PodView | None

    @property
    def member(self) -> str:
        """The name of its pod, and of its member in the cluster."""
        return self.claim.name.removeprefix("data-")

    @property
    def description(self) -> str:
        return f"volume {self.claim.name} is {'lost' if self.claim.lost else 'marked for replacement'}"

    @property
    def is_host_lost(self) -> bool:
        """Whether its pod does not terminate, and the administrator's annotation confirms that it never will."""
        return self.pod is not None and self.pod.overdue and self.claim.replace_requested

    @property
    def is_pod_stopping(self) -> bool:
        """Whether its pod is terminating, and can be expected to finish that."""
        return self.pod is not None and self.pod.terminating and not self.is_host_lost


def _replace_lost_volumes(desired: Desired, observed: Observed, view: Quorum | None) -> Iterator[Step]:
    """Replace each lost or unwanted volume with an empty one, so that its node rejoins. Connected voters go last."""
    size = target_size(desired, view)
    alive = view.alive if view is not None else frozenset()
    volumes = [
        _LostVolume(claim, observed.pod_of(claim))
        for claim in observed.claims
        if (claim.lost or claim.replace_requested) and claim.ordinal < size
    ]
    for volume in sorted(volumes, key=lambda volume: volume.member in alive):
        yield from _replace_volume(volume, observed, view, size)


def _replace_volume(volume: _LostVolume, observed: Observed, view: Quorum | None, size: int) -> Iterator[Step]:
    """Yield the next step for one volume. `size` is the number of members that the cluster should have."""
    claim = volume.claim
    if claim.terminating and (volume.pod is None or volume.is_pod_stopping):
        return  # Kubernetes is already deleting it
    if view is not None and volume.member in view.alive and len(view.alive) < size:
        # A pod that still runs on its mounted volume is a full member, and is kept until all others are voters.
        if claim.replace_requested:
            yield Step(f"{volume.description}; waiting for all other pods to become voters")
    elif volume.pod is not None and volume.is_pod_stopping:
        yield Step(f"{volume.description}; waiting for pod {volume.pod.name} to terminate")
    elif view is not None:
        yield from _remove_member_then_volume(volume, observed, view)
    elif is_new(observed) and claim.fresh:  # a new, empty volume needs no leader
        yield _delete_volume(volume)
    else:
        yield Step(f"{volume.description}; waiting for a leader to copy the log from")


def _remove_member_then_volume(volume: _LostVolume, observed: Observed, view: Quorum) -> Iterator[Step]:
    """Take the volume's member out of the cluster if the quorum allows it. Delete the volume once that is done."""
    name = volume.member
    what = volume.description
    is_requested = volume.claim.replace_requested
    if view.voters == {name}:
        if is_requested:
            yield Step(f"{what}, but has the only copy of the log: set spec.replicas to 3 until it is replaced")
    elif (name == view.leader or is_requested) and not view.can_remove(name):
        yield Step(f"{what}; waiting for a majority of the other members to be connected, with intact volumes")
    elif name == view.leader:
        yield from _transfer_to_ready(view, observed, what)
    elif name in view.names:
        yield Step(f"{what}: removing member {name}", RemoveMember(name))
    else:
        yield _delete_volume(volume)


def _delete_volume(volume: _LostVolume) -> Step:
    claim = volume.claim
    pod = volume.pod
    if pod is not None and claim.terminating and not volume.is_host_lost:  # the pod blocks the claim's deletion
        reason = f"its claim {claim.name} was deleted"
        restart = RestartPod(volume.member, pod.uid, reason, bypass_budget=True)
        return Step(f"restarting pod {volume.member}: {reason}", restart)
    pod_uid = None if pod is None else pod.uid
    replacement = ReplaceVolume(volume.member, pod_uid, claim.name, claim.uid, force=volume.is_host_lost)
    return Step(f"{volume.description}: replacing it with an empty one", replacement)


def _restart_broken_pods(outdated: list[PodView], view: Quorum | None) -> Iterator[Step]:
    """Restart outdated pods that are not working, because the new template may fix them."""
    for pod in sorted(outdated, key=lambda pod: -pod.ordinal):
        can_stop = view.can_lose(pod.name) if view is not None else True
        if pod.ready or not can_stop or (view is not None and pod.name == view.leader):
            continue
        timed_out = view is None and pod.unready_seconds >= UNREADY_TIMEOUT
        outside = view is not None and pod.name not in view.alive and pod.node is None
        if pod.stuck is not None or timed_out or (outside and pod.unready_seconds >= UNREADY_TIMEOUT):
            why = pod.stuck or "it is not ready"
            reason = f"its template is outdated, and {why}"
            restart = RestartPod(pod.name, pod.uid, reason, bypass_budget=True)
            yield Step(f"restarting pod {pod.name}: {reason}", restart)


def _restart_for_cluster_id(observed: Observed, view: Quorum | None, doomed: set[str]) -> Iterator[Step]:
    """Restart pods whose environment lacks the recorded cluster id, if that matters: they take part in another cluster,
    or have the id of an abandoned bootstrap and would neither bootstrap nor lead this one.
    """
    own = own_cluster(observed)
    others = foreign_pods(observed)
    for pod in observed.pods:
        if not own or pod.node is None or pod.terminating or pod.name in doomed or pod.env_cluster == own:
            continue
        if pod.name in others and pod.node.leader is not None:
            reason = f"it takes part in another cluster, {others[pod.name]}"
        elif pod.env_cluster and not is_successor(own, pod.env_cluster) and (view is None or view.can_lose(pod.name)):
            reason = f"it was started for cluster {pod.env_cluster}"
        else:
            continue
        yield Step(f"restarting pod {pod.name}: {reason}", RestartPod(pod.name, pod.uid, reason, bypass_budget=True))


def _scale_up(desired: Desired, observed: Observed, view: Quorum) -> Iterator[Step]:
    """Add responding pods as members. A single voter gets two at once, because they become voters only together."""
    wanted = desired.cluster.spec.replicas
    if view.node.awaited_voters > wanted:
        action = BootstrapCluster(view.leader, own_cluster(observed), view.node.incarnation, wanted)
        yield Step(f"changing the initial number of voters from {view.node.awaited_voters} to {wanted}", action)
    if len(view.joining) >= (2 if len(view.voters) == 1 else 1):
        return
    names = Names(desired.cluster.name, desired.cluster.namespace)
    members = view.names | foreign_pods(observed).keys()
    for pod in observed.pods:
        responds = pod.node is not None and not pod.terminating
        if responds and pod.ordinal < target_size(desired, view) and pod.name not in members:
            yield Step(f"adding pod {pod.name} to the cluster", AddMember(pod.name, names.address(pod.name)))


def _wait_for_pods(
    desired: Desired, observed: Observed, view: Quorum | None, present: int, outdated: set[str]
) -> Iterator[Step]:
    """Wait for each of the StatefulSet's `present` pods. A surplus or `outdated` one need not be ready."""
    for ordinal in range(present):
        name = f"{desired.cluster.name}-{ordinal}"
        pod = observed.pod(name)
        if pod is None:
            yield Step(f"waiting for pod {name}")
        elif pod.terminating:
            yield Step(f"waiting for pod {name} to be recreated")
        elif ordinal >= desired.cluster.spec.replicas:
            continue
        elif pod.stuck is not None:
            yield Step(f"waiting for pod {name}: {pod.stuck}")
        elif not pod.ready and name not in outdated and not _needs_later_step(pod, observed, view, outdated):
            why = "; ".join(pod.node.reasons) if pod.node is not None and pod.node.reasons else "it is not ready"
            yield Step(f"waiting for pod {name}: {why}")


def _needs_later_step(pod: PodView, observed: Observed, view: Quorum | None, outdated: set[str]) -> bool:
    """Return whether a pod cannot become ready before a later step, so that waiting for it here would never end."""
    if view is None:
        return False
    if pod.node is not None and pod.name not in view.voters:
        return True  # it cannot be ready until it votes
    # Nor can it be ready until replication starts, which may need the new template or more voters.
    has_step_ahead = bool(outdated or view.node.awaited_voters)
    return has_step_ahead and pod.name in view.alive and _nothing_replicated(observed, view)


def _nothing_replicated(observed: Observed, view: Quorum) -> bool:
    """Return whether nothing has been replicated yet, so that no pod can be ready or useful."""
    return not (view.node.executed or view.node.position) and not any(pod.ready for pod in observed.pods)


def _wait_for_members(desired: Desired, view: Quorum) -> Iterator[Step]:
    for name in sorted(view.joining):
        if member_ordinal(desired, name) < target_size(desired, view):
            yield Step(f"waiting for {name} to catch up")
    for ordinal in range(target_size(desired, view)):
        name = f"{desired.cluster.name}-{ordinal}"
        if name not in view.names:
            yield Step(f"waiting for pod {name} to become a member")


def _scale_down(desired: Desired, view: Quorum, present: int) -> Iterator[Step]:
    """Remove surplus members one at a time, then their pods. Disconnected ones and doomed volumes go first."""
    wanted = target_size(desired, view)
    extra = sorted(
        (name for name in view.names if member_ordinal(desired, name) >= wanted),
        key=lambda name: (name in view.alive, name not in view.doomed, -member_ordinal(desired, name)),
    )
    for name in extra:
        if name == view.leader:
            keep = {f"{desired.cluster.name}-{ordinal}" for ordinal in range(wanted)}
            yield from _transfer(view, keep, f"pod {name} is being removed")
        elif view.can_remove(name):
            yield Step(f"removing member {name}", RemoveMember(name))
    if extra:
        yield Step(
            f"waiting to remove pod {extra[0]} until a majority of the other members is connected, with intact volumes"
        )
    if present > wanted:
        yield Step(f"removing pod {desired.cluster.name}-{present - 1}")  # the StatefulSet is already scaled down


def _rolling_restart(observed: Observed, view: Quorum, outdated: list[PodView]) -> Iterator[Step]:
    names = [pod.name for pod in outdated]
    idle = _nothing_replicated(observed, view)
    followers = sorted((pod for pod in outdated if pod.name != view.leader), key=lambda pod: (pod.ready, -pod.ordinal))
    for pod in followers:
        if view.can_lose(pod.name) and all(other.ready or idle for other in observed.pods if other.name not in names):
            # Bypass the budget for an unready pod: an unmet budget would keep it forever, and the majority does not
            # need it.
            reason = f"its template is outdated ({len(names)} to go)"
            restart = RestartPod(pod.name, pod.uid, reason, bypass_budget=not pod.ready)
            yield Step(f"restarting pod {pod.name}: {reason}", restart)
    if followers:
        yield Step(f"waiting to restart {followers[0].name} until a majority of the other pods is ready")
    for pod in outdated:
        if len(view.voters) == 1:
            reason = "its template is outdated, and it is the only voter"
            yield Step(f"restarting pod {pod.name}: {reason}", RestartPod(pod.name, pod.uid, reason))
        else:
            yield from _transfer_to_ready(view, observed, f"pod {pod.name} is the last to be restarted")


def _transfer_to_ready(view: Quorum, observed: Observed, reason: str) -> Iterator[Step]:
    idle = _nothing_replicated(observed, view)
    ready = {pod.name for pod in observed.pods if (pod.ready or idle) and not pod.terminating}
    yield from _transfer(view, ready, reason)


def _transfer(view: Quorum, candidates: set[str], reason: str) -> Iterator[Step]:
    """Transfer leadership to the candidate voter with the longest log. Ties go to the first by name."""
    eligible = [member for member in view.members if member.name in candidates & view.alive - {view.leader}]
    if not eligible:
        yield Step(f"waiting for another voter to take over leadership from {view.leader}: {reason}")
        return
    best = min(eligible, key=lambda member: (-(member.index or 0), member.name))
    text = f"transferring leadership from {view.leader} to {best.name}: {reason}"
    yield Step(text, TransferLeadership(view.leader, best.name, reason))
