"""``plan(desired, observed)``: the next actions that move a cluster toward its desired state.

The rules, in order of priority:

1. Never lose the quorum. Stop a voter only if the leader reports that a majority stays connected without it. Without a
   leader, touch only pods that cannot be part of a quorum.
2. One change at a time. A plan has at most one disruptive action, and none while a pod is missing, starting or catching
   up. Other actions (applying objects, labels, volume expansion) run at any time.
3. Followers first. The leader goes last, after a leadership transfer.
4. Remove members before pods, and add pods before members. Delete a volume only after the leader has removed its
   member, because an observation may be stale.
5. Bootstrap a cluster only once: see ``volume_ownership``.
6. A converged cluster gets an empty plan.

Each plan is computed from a fresh observation, without stored state, so the operator may be killed at any point.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, replace

from kingbus_operator.api import KIND
from kingbus_operator.api.quantity import quantity
from kingbus_operator.api.types import Json, Reclaim
from kingbus_operator.build.common import (
    OTHER,
    OWN,
    POD_NAME_LABEL,
    SPEC_ANNOTATION,
    TEMPLATE_ANNOTATION,
    TERM_ANNOTATION,
    Inputs,
    Names,
    labels,
    selector,
    with_metadata,
)
from kingbus_operator.build.configmap import FILE, address, source_settings
from kingbus_operator.build.objects import objects
from kingbus_operator.build.rbac import role
from kingbus_operator.build.statefulset import pod_template, template_version
from kingbus_operator.planning.actions import (
    Action,
    AddMember,
    Apply,
    BootstrapCluster,
    DeleteObject,
    ExpandVolume,
    LabelPod,
    MarkVolume,
    OwnVolume,
    PointLeaderService,
    Problem,
    RemoveMember,
    ReplaceVolume,
    RestartPod,
    SetSource,
    Step,
    SwitchSource,
    TransferLeadership,
)
from kingbus_operator.planning.bootstrap import archive_problems, bootstrap_steps, mark_volumes, volume_problems
from kingbus_operator.planning.difference import differences, with_digest
from kingbus_operator.planning.fills import FillPlan, plan_fill
from kingbus_operator.planning.observed import (
    MAX_PODS,
    ClaimView,
    Desired,
    Observed,
    PodView,
    dig,
    dig_list,
    key_of,
    number,
    ordinal_in,
    pod_annotation,
)
from kingbus_operator.planning.quorum import Quorum, quorum
from kingbus_operator.planning.reads import empty_stale_read_service, read_name_problems
from kingbus_operator.planning.reloads import reload_actions, reload_problems, reloading_pods
from kingbus_operator.planning.server_pods import describe_server_pods
from kingbus_operator.planning.unlisted_source import is_handing_over, unlisted_source, unlisted_source_problem
from kingbus_operator.planning.updates import current_release, delay_reason, with_live_template
from kingbus_operator.planning.volume_ownership import (
    doomed_volumes,
    foreign_pods,
    is_new,
    is_successor,
    last_voters,
    no_pod_has_log,
    own_cluster,
    pod_count_for_volumes,
)

CREATE_ONLY = "1"
"""A resourceVersion that no object has. An apply with it creates the object, or fails with 409 if it exists."""
UNREADY_TIMEOUT = 60.0
"""Seconds after which an unready pod with an outdated template is restarted, even without a leader."""


@dataclass(frozen=True, slots=True)
class Plan:
    """The ordered actions, a description of the current step, and the problems found."""

    actions: tuple[Action, ...] = ()
    progress: str | None = None
    problems: tuple[Problem, ...] = ()
    update_delay: str | None = None  # reason why an operator update is deferred
    failures: tuple[str, ...] = ()
    """Errors of node commands that got no response. The next observation shows whether those nodes are gone."""
    updating: bool = False  # whether an operator update is in progress
    fill: FillPlan | None = None
    is_applied: bool = False  # whether the leader works with the settings of this spec


def plan(desired: Desired, observed: Observed) -> Plan:
    """Return the next actions: none once converged. A paused cluster only gets ``reclaim: Retain`` on its claims."""
    retains = desired.cluster.spec.storage.reclaim is Reclaim.RETAIN
    if desired.cluster.spec.paused:
        resumed = replace(desired.cluster, spec=desired.cluster.spec.model_copy(update={"paused": False}))
        is_applied = plan(replace(desired, cluster=resumed), observed).is_applied
        return Plan(tuple(_update_claim_owners(desired, observed)) if retains else (), is_applied=is_applied)
    view = quorum(observed)
    unlisted = None if view is None else unlisted_source(desired.cluster.spec.source, view.node)
    if unlisted is not None and unlisted in _live_configuration(desired, observed):  # the pods' file still lists it
        repairs = (*_update_labels(observed, view), *_repair_leader_service(desired, observed, view))
        if is_handing_over(unlisted, observed):
            return Plan(repairs, f"waiting for {unlisted}, whose pod is stopping, to hand over to a listed server")
        return Plan(repairs, problems=(unlisted_source_problem(unlisted),))
    pods = _pods_wanted(desired, observed, view)
    inputs = _inputs(desired, observed, pods)
    present = current_release(observed)
    delay = delay_reason(desired, observed)
    if delay is not None and present is not None and _is_outdated(observed, inputs):
        built = objects(replace(inputs, image=present))
        built = [with_live_template(m, observed, inputs.cluster_id) if m["kind"] == "StatefulSet" else m for m in built]
    else:
        built = objects(inputs)
        delay = None
    manifests = [with_digest(manifest) for manifest in built]
    others = [manifest for manifest in manifests if not may_write(desired, _live_object(observed, manifest))]
    claims = [claim.name for claim in observed.foreign_claims if claim.ordinal < pods]
    if others or claims:
        return _name_conflicts(desired, observed, others, claims)
    if ("Service", desired.cluster.name) not in observed.objects:
        # The Role lets pods patch any Service of that name, so create it only once our own Service exists.
        manifests = [m for m in manifests if m["kind"] not in ("Role", "RoleBinding")]
    if observed.statefulset is None and any(_is_being_deleted(claim, observed) for claim in observed.claims):
        return Plan((), f"waiting for the volumes of a previous {KIND} of this name to be deleted")
    changed = [manifest for manifest in manifests if _differs(manifest, observed)]
    applied = [Apply(with_precondition(manifest, _live_object(observed, manifest))) for manifest in changed]
    # Labels first: a Service selects by them.
    actions: list[Action] = [*_update_labels(observed, view), *applied, *_delete_unused(desired, observed, manifests)]
    actions += observed.stalled_backup_jobs
    actions += _repair_leader_service(desired, observed, view)
    actions += empty_stale_read_service(inputs, observed, view)
    actions += describe_server_pods(inputs, observed)
    actions += mark_volumes(observed)
    problems = [*archive_problems(view), *volume_problems(desired, observed, view)]
    actions += _update_claims(desired, observed, problems)
    actions += _delete_removed_claims(desired, observed, view)
    statefulset, configmap = (next(m for m in manifests if m["kind"] == kind) for kind in ("StatefulSet", "ConfigMap"))
    reloading = reloading_pods(observed, statefulset)
    actions += reload_actions(reloading, statefulset, configmap, desired.now)
    problems += reload_problems(reloading)
    problems += read_name_problems(inputs)
    problems += _read_token_problems(inputs)
    if unlisted is None:
        source_changes = [*_update_source(desired, observed, view, inputs, statefulset)]
    else:
        source_changes = []
        problems.append(unlisted_source_problem(unlisted))
    actions += source_changes
    fill = _fill(desired, observed, view, inputs)
    if fill is not None and fill.start is not None:
        actions.append(fill.start)
    step = next(_steps(desired, observed, view, statefulset, applied, deferred=delay is not None), None)
    if step is not None and step.action is not None:
        actions.append(step.action)
    progress = step.progress if step is not None else None
    updating = delay is None and any(pod.release not in (None, desired.image) for pod in observed.pods)
    leader = None if view is None else observed.pod(view.leader)
    is_applied = (
        leader is not None
        and _has_template(leader, observed, statefulset, deferred=delay is not None)
        and not any(change.kind in ("ConfigMap", "StatefulSet") for change in applied)
        and not source_changes
        and unlisted is None
    )
    return Plan(tuple(actions), progress, tuple(problems), delay, updating=updating, fill=fill, is_applied=is_applied)


def _live_configuration(desired: Desired, observed: Observed) -> str:
    """Return the text of the nodes' configuration file, as the ConfigMap has it now."""
    name = Names(desired.cluster.name, desired.cluster.namespace).config
    return str(dig(observed.objects.get(("ConfigMap", name)), "data", FILE))


def _has_template(pod: PodView, observed: Observed, statefulset: Json, *, deferred: bool) -> bool:
    """Return whether a pod is as `statefulset` describes it. A `deferred` operator update does not count."""
    if pod.template == pod_annotation(statefulset, TEMPLATE_ANNOTATION):
        return True
    has_spec = pod.spec_digest == pod_annotation(statefulset, SPEC_ANNOTATION)
    return deferred and has_spec and pod.release == current_release(observed)


def _fill(desired: Desired, observed: Observed, view: Quorum | None, inputs: Inputs) -> FillPlan | None:
    if (settings := desired.cluster.spec.source.auto_fill) is None or desired.now is None:
        return None
    return plan_fill(inputs, settings, observed.fill_job, None if view is None else view.node, desired.now)


def _is_outdated(observed: Observed, inputs: Inputs) -> bool:
    """Return whether the pod template would change, or any pod needs a restart."""
    live = pod_annotation(observed.statefulset, TEMPLATE_ANNOTATION)
    return {live, *(pod.template for pod in observed.pods)} != {template_version(pod_template(inputs))}


def _is_being_deleted(claim: ClaimView, observed: Observed) -> bool:
    """Return whether a volume is about to be deleted, with no pod to keep it."""
    pod = observed.pod_of(claim)
    return claim.owner_deleted or (claim.terminating and (pod is None or pod.terminating))


def _target_size(desired: Desired, view: Quorum | None) -> int:
    """Return how many members are needed now: ``spec.replicas``, or at least 3 while a sole voter must be removed,
    because a second voter is added only together with a third.
    """
    wanted = desired.cluster.spec.replicas
    if view is not None and view.voters == {view.leader} and _ordinal(desired, view.leader) >= wanted:
        return max(wanted, 3)
    return wanted


def _pods_wanted(desired: Desired, observed: Observed, view: Quorum | None) -> int:
    """Return the StatefulSet's replica count for now.

    With a leader, scale down by one after each member's removal. Without one, run enough pods to elect one, since any
    volume may hold a member.
    """
    wanted = _target_size(desired, view)
    volumes = pod_count_for_volumes(observed)
    present = min(MAX_PODS, number(dig(observed.statefulset, "spec", "replicas"))) or volumes
    if view is None:
        if is_new(observed):
            return max(wanted, volumes)
        voters = [_ordinal(desired, name) + 1 for name in last_voters(observed)]
        return max(present, *voters, volumes if no_pod_has_log(observed) else 1)
    if present <= wanted:
        return wanted
    is_member = f"{desired.cluster.name}-{present - 1}" in view.names or view.node.changing_members
    return present if is_member else present - 1


def _ordinal(desired: Desired, pod: str) -> int:
    """Return a pod's ordinal, or -1 for a member that is not a pod of this cluster and is left alone."""
    found = ordinal_in(pod, f"{desired.cluster.name}-")
    return -1 if found is None else found


def _inputs(desired: Desired, observed: Observed, pods: int) -> Inputs:
    live = _live_configuration(desired, observed)
    size = dig(observed.statefulset, "spec", "volumeClaimTemplates", 0, "spec", "resources", "requests", "storage")
    return Inputs(
        cluster=desired.cluster,
        image=desired.image,
        replicas=pods,
        certificates=desired.certificates,
        admin_token=desired.admin_token,
        claim_size=str(size) if size is not None else None,
        optional_kinds=observed.optional_kinds,
        source_certificate=_secret_has_key(observed.source_certificate, "source-tls/tls.crt", live),
        source_key=_secret_has_key(observed.source_key, "source/publicKey", live),
        query_as_disabled=observed.query_as_disabled,
        filters_supported=observed.filters_supported,
        dotted_users=observed.dotted_users,
        lost_filters=observed.lost_filters,
        cluster_domain=desired.cluster_domain,
        listen_host=desired.listen_host,
        operator_namespace=desired.operator_namespace,
        cluster_id=own_cluster(observed),
        read_name_taken=_is_read_name_taken(desired, observed),
        read_token=desired.read_token,
        read_token_name_taken=_is_read_token_name_taken(desired, observed),
    )


def _is_read_token_name_taken(desired: Desired, observed: Observed) -> bool:
    """Return whether ``<name>-read-token`` has another owner. No pod needs it, so that blocks nothing else."""
    name = Names(desired.cluster.name, desired.cluster.namespace).read_token_secret
    return not may_write(desired, observed.objects.get(("Secret", name)))


def _read_token_problems(inputs: Inputs) -> Iterator[Problem]:
    if inputs.read_token_name_taken:
        text = (
            f"Secret {inputs.names.read_token_secret} belongs to another application, so the operator cannot put the "
            "read-only token there: rename that Secret"
        )
        yield Problem("NameTaken", text)


def _is_read_name_taken(desired: Desired, observed: Observed) -> bool:
    """Return whether ``<name>-read`` has another owner. Earlier releases allowed that, so it blocks nothing else."""
    name = Names(desired.cluster.name, desired.cluster.namespace).read
    return not all(may_write(desired, observed.objects.get((kind, name))) for kind in ("Service", "EndpointSlice"))


def _secret_has_key(found: bool | None, mark: str, live: str) -> bool:
    """Return `found`: whether a Secret has a key. If it is missing (None), look for `mark` in the `live` file."""
    return mark in live if found is None else found


def _live_object(observed: Observed, manifest: Json) -> Json | None:
    return observed.objects.get(key_of(manifest))


def _differs(manifest: Json, observed: Observed) -> bool:
    live = _live_object(observed, manifest)
    if live is None:
        return True
    return differences(manifest, live) not in ({}, observed.mutated.get(key_of(manifest)))


def with_precondition(manifest: Json, live: Json | None) -> Json:
    """Make the apply conditional on the observed resourceVersion, or on the object's absence.

    A delayed request from a stopped operator could otherwise remove pods that its successor added, with their volumes,
    or the CA of their certificates.
    """
    version = CREATE_ONLY if live is None else dig(live, "metadata", "resourceVersion")
    return with_metadata(manifest, resourceVersion=version)


def may_write(desired: Desired, live: Json | None) -> bool:
    """Return whether an object may be written: it is absent, owned by this cluster, or an orphan of the same name.

    An orphan (after ``kubectl delete --cascade=orphan`` or a restore) has our labels but no owner.
    """
    if live is None:
        return True
    owner = _owner(live)
    if owner is not None:
        return owner.get("uid") == desired.cluster.uid
    found = dig(live, "metadata", "labels")
    return isinstance(found, dict) and found.items() >= labels(desired.cluster.name).items()


def _owner(live: Json | None) -> Json | None:
    return next((owner for owner in dig_list(live, "metadata", "ownerReferences") if owner.get("controller")), None)


def _name_conflicts(desired: Desired, observed: Observed, foreign: list[Json], claims: list[str]) -> Plan:
    """Report name conflicts, and create nothing. Objects of other owners must not be changed or deleted, and a partial
    cluster is unsafe: its pods would patch a foreign Service, and its StatefulSet would adopt foreign claims.
    """
    problems = []
    for claim in claims:
        label_args = " ".join(f"{key}={value}" for key, value in selector(desired.cluster.name).items())
        text = (
            f"PersistentVolumeClaim {claim} already exists and belongs to another application: choose another name "
            f"for this {KIND}, or delete the claim if it is not needed. To use it for this cluster, run `kubectl "
            f"label --overwrite pvc {claim} {label_args}`"
        )
        problems.append(Problem("NameTaken", text))
    for manifest in foreign:
        kind, name = key_of(manifest)
        owner = _owner(_live_object(observed, manifest))
        if owner is not None and (owner.get("kind"), owner.get("name")) == (KIND, desired.cluster.name):
            return Plan((), f"waiting for {kind} {name} of a previous {KIND} of this name to be deleted")
        owner_name = f"{owner.get('kind')} {owner.get('name')}" if owner is not None else "another application"
        text = (
            f"{kind} {name} already exists and belongs to {owner_name}: choose another name for this {KIND}, or delete "
            f"that {kind} if it is not needed"
        )
        problems.append(Problem("NameTaken", text))
    return Plan(
        tuple(_revoke_service_access(desired, observed, foreign)),
        "waiting for name conflicts to be resolved",
        tuple(problems),
    )


def _revoke_service_access(desired: Desired, observed: Observed, foreign: list[Json]) -> Iterator[Action]:
    """Revoke the pods' permission to patch the leader Service if that Service now has another owner."""
    name = desired.cluster.name
    live = observed.objects.get(("Role", name))
    foreign_keys = set(map(key_of, foreign))
    if live is None or ("Service", name) not in foreign_keys or ("Role", name) in foreign_keys:
        return
    manifest = with_digest({**role(_inputs(desired, observed, 0)), "rules": []})
    if _differs(manifest, observed):
        yield Apply(with_precondition(manifest, live))


def _delete_unused(desired: Desired, observed: Observed, manifests: list[Json]) -> Iterator[Action]:
    wanted = set(map(key_of, manifests))
    optional = ("PodMonitor", "PrometheusRule", "Certificate", "CronJob", "NetworkPolicy")
    for (kind, name), live in observed.objects.items():
        owner = dig(live, "metadata", "ownerReferences", 0, "uid")
        if kind in optional and (kind, name) not in wanted and owner == desired.cluster.uid:
            yield DeleteObject(kind, name, str(dig(live, "metadata", "uid")))


def _update_labels(observed: Observed, view: Quorum | None) -> Iterator[Action]:
    """Update each pod's role and cluster labels. Wrong labels are removed before correct ones are set, so that two pods
    are never labelled leader, and one Service never selects two histories.
    """
    roles = {member.name: member.role for member in view.members} if view is not None else {}
    others = foreign_pods(observed)
    changes = []
    for pod in observed.pods:
        if pod.terminating:
            continue
        role = roles.get(pod.name) or (pod.node.role if pod.node is not None else None)
        if pod.name in others or (role == "leader" and (view is None or pod.name != view.leader)):
            role = None  # a pod of another cluster, or a deposed leader
        if view is None and pod.role_label == "leader" and role is None:
            role = pod.role_label
        cluster = OTHER if pod.name in others else OWN
        if pod.node is None:
            cluster = pod.cluster_label or OWN  # no response: keep the label
        if (role, cluster) != (pod.role_label, pod.cluster_label):
            changes.append(LabelPod(pod.name, pod.uid, role, cluster))
    yield from sorted(changes, key=lambda change: (change.cluster == OWN, change.role == "leader"))


def _repair_leader_service(desired: Desired, observed: Observed, view: Quorum | None) -> Iterator[Action]:
    """Repair the leader Service if the elected node could not update it.

    A higher term on the Service means a leader that has not been observed yet, and is left alone, unless it comes from
    another history. Pods are polled after the Service is read, so the selected pod would report at least that term.
    """
    live = observed.objects.get(("Service", desired.cluster.name))
    if live is None or view is None:
        return
    term = number(dig(live, "metadata", "annotations", TERM_ANNOTATION), -1)
    selected = str(dig(live, "spec", "selector", POD_NAME_LABEL))
    named = observed.pod(selected)
    known = named.node.term if named is not None and named.node is not None else term
    foreign = named is None or selected in foreign_pods(observed) or known < term
    if term < view.term or (term == view.term and selected != view.leader) or (term > view.term and foreign):
        yield PointLeaderService(view.leader, view.term, str(dig(live, "metadata", "resourceVersion")))


def _update_claims(desired: Desired, observed: Observed, problems: list[Problem]) -> Iterator[Action]:
    storage = desired.cluster.spec.storage
    small = [claim for claim in observed.claims if quantity(claim.requested) < quantity(storage.size)]
    yield from _update_claim_owners(desired, observed)
    for claim in small:
        if not claim.terminating and not claim.lost and claim.expandable:
            yield ExpandVolume(claim.name, storage.size)
    stuck = [claim.name for claim in small if claim.expandable is False]
    if stuck:
        problems.append(
            Problem(
                "VolumeExpansionUnsupported",
                f"storage.size is {storage.size}, but the storage class of {', '.join(stuck)} does not allow volume "
                "expansion: set allowVolumeExpansion on the class, or create a new BinlogCluster",
            )
        )


def _update_claim_owners(desired: Desired, observed: Observed) -> Iterator[Action]:
    """With ``reclaim: Delete``, make the BinlogCluster own its claims, but not others that only have matching names. A
    new claim counts once one of the cluster's pods uses it.
    """
    own = own_cluster(observed)
    others = foreign_pods(observed)
    for claim in observed.claims:
        pod = observed.pod_of(claim)
        owned = claim.owned
        if pod is not None:
            new = claim.fresh and claim.labelled and not claim.cluster
            owned = pod.name not in others and (new or bool(own and claim.cluster == own))
        owned = owned and desired.cluster.spec.storage.reclaim is Reclaim.DELETE
        if claim.owned != owned and not claim.terminating:
            yield OwnVolume(claim.name, claim.version, owned)


def _delete_removed_claims(desired: Desired, observed: Observed, view: Quorum | None) -> Iterator[Action]:
    """Delete the claims of members that the leader has removed, unless volumes are retained.

    A claim is first marked as removable. If its pod returns, the claim is marked again, so a delayed deletion fails.
    """
    own = own_cluster(observed)
    wanted = max(_target_size(desired, view), number(dig(observed.statefulset, "spec", "replicas")))
    if view is None or view.node.changing_members or not own or desired.cluster.spec.storage.reclaim is Reclaim.RETAIN:
        return
    for claim in observed.claims:
        gone = observed.pod_of(claim) is None and claim.name.removeprefix("data-") not in view.names
        if claim.ordinal < wanted or not gone or not claim.owned or claim.terminating:
            continue
        if claim.removed:
            yield DeleteObject("PersistentVolumeClaim", claim.name, claim.uid, claim.version)
        elif claim.cluster == own:
            yield MarkVolume(claim.name, claim.uid, claim.version, own, removed=True)


def _update_source(
    desired: Desired, observed: Observed, view: Quorum | None, inputs: Inputs, statefulset: Json
) -> Iterator[Action]:
    """Update the source settings in the cluster metadata where the spec differs."""
    if view is None or view.node.source.configured is None:
        return
    stored = view.node.source.settings
    settings = source_settings(inputs)
    leader = observed.pod(view.leader)
    if leader is None or leader.template != pod_annotation(statefulset, TEMPLATE_ANNOTATION):
        del settings["tls"]  # a node accepts no weaker mode than that in its own file, so update that first
    changes = {key: value for key, value in settings.items() if stored is not None and stored.get(key) != value}
    if changes:
        yield SetSource(changes)
    source = desired.cluster.spec.source
    wanted = tuple(map(address, source.endpoints))
    present = view.node.source.configured
    if source.is_routed and set(present) <= {*wanted, *map(address, source.servers)}:
        return  # with failover, the cluster decides which of them is the source
    # A leader trusts some servers only once its own file names them, which takes seconds if it reloads the file.
    if present != wanted and not (source.trusts_by_address and leader in reloading_pods(observed, statefulset)):
        yield SwitchSource(wanted)


def _steps(
    desired: Desired,
    observed: Observed,
    view: Quorum | None,
    statefulset: Json,
    applied: list[Apply],
    *,
    deferred: bool,
) -> Iterator[Step]:
    """Yield the steps that are due to reach the desired `statefulset`, most urgent first; `plan` takes the first.
    `deferred`: an operator update is waiting, so restart pods only for spec changes.
    """
    if any(change.kind == "StatefulSet" for change in applied):
        yield Step("the StatefulSet is being updated")
        return
    live = observed.statefulset
    assert live is not None  # otherwise it would be in `applied`
    if number(dig(live, "status", "observedGeneration")) != number(dig(live, "metadata", "generation")):
        yield Step("waiting for the StatefulSet controller")
        return
    lost = list(_replace_lost_volumes(desired, observed, view))
    changing_members = view is not None and view.node.changing_members
    if not changing_members:
        yield from (step for step in lost if step.action is not None)
    doomed = {pod.name for _, pod in doomed_volumes(observed)}
    outdated = [
        pod
        for pod in observed.pods
        if observed.restart_requested(pod) or not _has_template(pod, observed, statefulset, deferred=deferred)
        if not pod.terminating and pod.name not in doomed
    ]
    reloading = reloading_pods(observed, statefulset)
    yield from _restart_broken_pods([pod for pod in outdated if pod.node is None or pod not in reloading], view)
    outdated = [pod for pod in outdated if pod not in reloading]
    yield from _restart_for_cluster_id(observed, view, doomed)
    if changing_members:  # until then, the departing member may have one of only two full copies
        yield Step("waiting for a membership change to commit")
        return
    present = number(dig(live, "spec", "replicas"))
    yield from bootstrap_steps(desired, observed) if view is None else _scale_up(desired, observed, view)
    yield from lost  # waiting steps come after those that may produce a leader
    yield from _wait_for_pods(desired, observed, view, present, {pod.name for pod in outdated})
    if view is None:
        yield Step("waiting for a leader")
        return
    yield from _wait_for_members(desired, view)
    yield from _scale_down(desired, view, present)
    yield from _rolling_restart(observed, view, outdated)
    yield from (Step(f"waiting for pod {pod.name} to reload its configuration") for pod in reloading)


def _replace_lost_volumes(desired: Desired, observed: Observed, view: Quorum | None) -> Iterator[Step]:
    """Replace each lost or unwanted volume with an empty one, so that its node rejoins.

    A pod that still runs on its mounted volume is a full member, and is kept until all others are voters.
    """
    alive = view.alive if view is not None else frozenset()
    for claim in sorted(observed.claims, key=lambda claim: claim.name.removeprefix("data-") in alive):
        name = claim.name.removeprefix("data-")
        pod = observed.pod_of(claim)
        if not (claim.lost or claim.replace_requested) or claim.ordinal >= _target_size(desired, view):
            continue
        what = f"volume {claim.name} is {'lost' if claim.lost else 'marked for replacement'}"
        # The annotation confirms that the host is lost.
        force = pod is not None and pod.overdue and claim.replace_requested
        if claim.terminating and (pod is None or pod.terminating) and not force:
            continue
        if name in alive and len(alive) < _target_size(desired, view):
            if claim.replace_requested:
                yield Step(f"{what}; waiting for all other pods to become voters")
            continue
        if pod is not None and pod.terminating and not force:
            yield Step(f"{what}; waiting for pod {pod.name} to terminate")
        elif view is None and not (is_new(observed) and claim.fresh):  # a new, empty volume needs no leader
            yield Step(f"{what}; waiting for a leader to copy the log from")
        elif view is not None and view.voters == {name}:
            if claim.replace_requested:
                yield Step(f"{what}, but has the only copy of the log: set spec.replicas to 3 until it is replaced")
        elif view is not None and (name == view.leader or claim.replace_requested) and not view.can_remove(name):
            yield Step(f"{what}; waiting for a majority of the other members to be connected, with intact volumes")
        elif view is not None and name == view.leader:
            yield from _transfer_to_ready(view, observed, what)
        elif view is not None and name in view.names:
            yield Step(f"{what}: removing member {name}", RemoveMember(name))
        elif pod is not None and claim.terminating and not force:  # the pod blocks the claim's deletion
            reason = f"its claim {claim.name} was deleted"
            yield Step(f"restarting pod {name}: {reason}", RestartPod(name, pod.uid, reason, bypass_budget=True))
        else:
            replaced = ReplaceVolume(name, pod.uid if pod is not None else None, claim.name, claim.uid, force=force)
            yield Step(f"{what}: replacing it with an empty one", replaced)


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
        if responds and pod.ordinal < _target_size(desired, view) and pod.name not in members:
            yield Step(f"adding pod {pod.name} to the cluster", AddMember(pod.name, names.address(pod.name)))


def _wait_for_pods(
    desired: Desired, observed: Observed, view: Quorum | None, present: int, outdated: set[str]
) -> Iterator[Step]:
    for ordinal in range(present):
        name = f"{desired.cluster.name}-{ordinal}"
        pod = observed.pod(name)
        if pod is None or pod.terminating:
            yield Step(f"waiting for pod {name} to be recreated" if pod is not None else f"waiting for pod {name}")
        elif pod.stuck is not None and ordinal < desired.cluster.spec.replicas:
            yield Step(f"waiting for pod {name}: {pod.stuck}")
        elif not pod.ready and name not in outdated and ordinal < desired.cluster.spec.replicas:
            if pod.node is not None and view is not None and name not in view.voters:
                continue  # it cannot be ready until it votes, which a later step waits for
            idle = view is not None and _nothing_replicated(observed, view) and (outdated or view.node.awaited_voters)
            if idle and view is not None and name in view.alive:
                continue  # it cannot be ready until replication starts, which may need its new template or more voters
            why = "; ".join(pod.node.reasons) if pod.node is not None and pod.node.reasons else "it is not ready"
            yield Step(f"waiting for pod {name}: {why}")


def _nothing_replicated(observed: Observed, view: Quorum) -> bool:
    """Return whether nothing has been replicated yet, so that no pod can be ready or useful."""
    return not (view.node.executed or view.node.position) and not any(pod.ready for pod in observed.pods)


def _wait_for_members(desired: Desired, view: Quorum) -> Iterator[Step]:
    for name in sorted(view.joining):
        if _ordinal(desired, name) < _target_size(desired, view):
            yield Step(f"waiting for {name} to catch up")
    for ordinal in range(_target_size(desired, view)):
        name = f"{desired.cluster.name}-{ordinal}"
        if name not in view.names:
            yield Step(f"waiting for pod {name} to become a member")


def _scale_down(desired: Desired, view: Quorum, present: int) -> Iterator[Step]:
    """Remove surplus members one at a time, then their pods. Disconnected ones and doomed volumes go first."""
    wanted = _target_size(desired, view)
    extra = sorted(
        (name for name in view.names if _ordinal(desired, name) >= wanted),
        key=lambda name: (name in view.alive, name not in view.doomed, -_ordinal(desired, name)),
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
