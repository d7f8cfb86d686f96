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

from collections.abc import Iterator
from dataclasses import dataclass, field, replace

from kingbus_node.util.problems import Problem
from kingbus_operator.api import KIND
from kingbus_operator.api.quantity import quantity
from kingbus_operator.api.types import Json, Reclaim
from kingbus_operator.build.common import (
    OTHER,
    OWN,
    POD_NAME_LABEL,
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
    Apply,
    DeleteObject,
    ExpandVolume,
    LabelPod,
    MarkVolume,
    OwnVolume,
    PointLeaderService,
    SetSource,
    SwitchSource,
)
from kingbus_operator.planning.bootstrap import archive_problems, mark_volumes, volume_problems
from kingbus_operator.planning.changed_options import variables_to_accept, with_changed_options_accepted
from kingbus_operator.planning.difference import differences, with_digest
from kingbus_operator.planning.fills import FillPlan, plan_fill
from kingbus_operator.planning.initial_placement import with_initial_placement
from kingbus_operator.planning.observed import (
    ClaimView,
    Desired,
    Observed,
    dig,
    dig_list,
    key_of,
    number,
    pod_annotation,
)
from kingbus_operator.planning.old_nodes import old_nodes_problem
from kingbus_operator.planning.placement import report_places
from kingbus_operator.planning.quorum import Quorum, quorum
from kingbus_operator.planning.reads import read_name_problems
from kingbus_operator.planning.reloads import reload_actions, reload_problems, reloading_pods
from kingbus_operator.planning.server_pods import describe_server_pods
from kingbus_operator.planning.server_updates import ClusterState, ServerUpdate, plan_server_update
from kingbus_operator.planning.servers import comparison_problems, has_working_source
from kingbus_operator.planning.sizing import pods_wanted, target_size
from kingbus_operator.planning.spread import keeps_one_pod_per_host
from kingbus_operator.planning.standby import is_standby, removed_problem
from kingbus_operator.planning.steps import due_steps
from kingbus_operator.planning.unlisted_source import is_handing_over, unlisted_source, unlisted_source_problem
from kingbus_operator.planning.updates import current_release, delay_reason, has_template, with_live_template
from kingbus_operator.planning.volume_ownership import (
    foreign_pods,
    own_cluster,
)

CREATE_ONLY = "1"
"""A resourceVersion that no object has. An apply with it creates the object, or fails with 409 if it exists."""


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
    servers: ServerUpdate = field(default_factory=ServerUpdate)
    is_applied: bool = False  # whether the leader works with the settings of this spec

    @property
    def cluster_actions(self) -> list[Action]:
        """The actions other than the restart of a database server, which has its own progress."""
        return [action for action in self.actions if action != self.servers.restart]


@dataclass(frozen=True, slots=True)
class _Wanted:
    """The objects that the cluster should have now.

    :ivar inputs: what they were built from
    :ivar update_delay: why they are still those of the previous operator release; None if they are not
    """

    inputs: Inputs
    manifests: list[Json]
    update_delay: str | None

    @property
    def is_update_deferred(self) -> bool:
        return self.update_delay is not None

    @property
    def statefulset(self) -> Json:
        return next(manifest for manifest in self.manifests if manifest["kind"] == "StatefulSet")

    @property
    def configmap(self) -> Json:
        return next(manifest for manifest in self.manifests if manifest["kind"] == "ConfigMap")


def plan(desired: Desired, observed: Observed) -> Plan:
    """Return the next actions: none once converged. A few situations allow only some actions, or none."""
    if desired.cluster.spec.paused:
        return _plan_while_paused(desired, observed)
    view = quorum(observed)
    if (refusal := old_nodes_problem(desired, observed)) is not None:
        return Plan(_service_repairs(desired, observed, view), problems=(refusal,))
    unlisted = None if view is None else unlisted_source(desired.cluster.spec.source, view.node)
    if unlisted is not None and unlisted in _live_configuration(desired, observed):  # the pods' file still lists it
        return _plan_to_keep_source(desired, observed, view, unlisted)
    if desired.cluster.spec.source.standby is None and is_standby(observed):  # its nodes need the section
        return Plan(_service_repairs(desired, observed, view), problems=(removed_problem(),))

    pods = pods_wanted(desired, observed, view)
    wanted = _build_objects(desired, observed, pods)
    foreign_objects = [one for one in wanted.manifests if not may_write(desired, _live_object(observed, one))]
    foreign_claims = [claim.name for claim in observed.foreign_claims if claim.ordinal < pods]
    if foreign_objects or foreign_claims:
        return _name_conflicts(desired, observed, foreign_objects, foreign_claims)
    if observed.statefulset is None and any(_is_being_deleted(claim, observed) for claim in observed.claims):
        return Plan((), f"waiting for the volumes of a previous {KIND} of this name to be deleted")
    return _plan_changes(desired, observed, view, wanted, unlisted)


def _plan_while_paused(desired: Desired, observed: Observed) -> Plan:
    """Change nothing, except that ``reclaim: Retain`` takes effect on the claims."""
    resumed = replace(desired.cluster, spec=desired.cluster.spec.model_copy(update={"paused": False}))
    if_resumed = plan(replace(desired, cluster=resumed), observed)
    retains = desired.cluster.spec.storage.reclaim is Reclaim.RETAIN
    actions = tuple(_update_claim_owners(desired, observed)) if retains else ()
    servers = ServerUpdate()
    if if_resumed.servers.progress is not None:
        servers = ServerUpdate("the servers' pods are not updated while spec.paused is true")
    return Plan(actions, servers=servers, is_applied=if_resumed.is_applied)


def _plan_to_keep_source(desired: Desired, observed: Observed, view: Quorum | None, source: str) -> Plan:
    """Apply nothing of a spec that leaves out the current `source`. Only keep the Services leading to the nodes."""
    repairs = _service_repairs(desired, observed, view)
    if is_handing_over(source, observed):
        return Plan(repairs, f"waiting for {source}, whose pod is stopping, to hand over to a listed server")
    return Plan(repairs, problems=(unlisted_source_problem(source),))


def _service_repairs(desired: Desired, observed: Observed, view: Quorum | None) -> tuple[Action, ...]:
    return *_update_labels(observed, view), *_repair_leader_service(desired, observed, view)


def _plan_changes(
    desired: Desired, observed: Observed, view: Quorum | None, wanted: _Wanted, unlisted: str | None
) -> Plan:
    """Plan every change that can run at any time, followed by at most one disruptive step.

    `unlisted` is the current source if the spec leaves it out. Its settings then stay as they are.
    """
    inputs = wanted.inputs
    statefulset = wanted.statefulset
    applies = _apply_changed(desired, observed, wanted.manifests)
    reloading = reloading_pods(observed, statefulset)
    source_changes = list(_update_source(desired, observed, view, inputs, statefulset)) if unlisted is None else []
    fill = _fill(desired, observed, view, inputs)
    steps = due_steps(desired, observed, view, statefulset, applies, deferred=wanted.is_update_deferred)
    step = next(steps, None)
    has_source_settings = unlisted is None and not source_changes
    is_applied = has_source_settings and _is_leader_up_to_date(observed, view, wanted, applies)
    servers = _update_servers(desired, observed, view, are_nodes_settled=is_applied and step is None)

    actions: list[Action] = [
        *_update_labels(observed, view),  # first, because a Service selects by them
        *applies,
        *_delete_unused(desired, observed, wanted.manifests),
        *observed.stalled_backup_jobs,
        *_repair_leader_service(desired, observed, view),
        *describe_server_pods(inputs, observed),
        *report_places(desired.cluster, observed, view),
        *mark_volumes(observed),
        *_update_claim_owners(desired, observed),
        *_expand_claims(desired, observed),
        *_delete_removed_claims(desired, observed, view),
        *reload_actions(reloading, statefulset, wanted.configmap, desired.now),
        *source_changes,
    ]
    if fill is not None and fill.start is not None:
        actions.append(fill.start)
    if step is not None and step.action is not None:
        actions.append(step.action)
    elif servers.restart is not None:
        actions.append(servers.restart)

    problems = [
        *archive_problems(view),
        *volume_problems(desired, observed, view),
        *_expansion_problems(desired, observed),
        *reload_problems(reloading),
        *read_name_problems(inputs),
        *_read_token_problems(inputs),
        *servers.problems,
        *comparison_problems(None if view is None else view.node),
    ]
    if unlisted is not None:
        problems.append(unlisted_source_problem(unlisted))

    has_pods_of_other_release = any(pod.release not in (None, desired.image) for pod in observed.pods)
    return Plan(
        actions=tuple(actions),
        progress=None if step is None else step.progress,
        problems=tuple(problems),
        update_delay=wanted.update_delay,
        updating=has_pods_of_other_release and not wanted.is_update_deferred,
        fill=fill,
        servers=servers,
        is_applied=is_applied,
    )


def _build_objects(desired: Desired, observed: Observed, pods: int) -> _Wanted:
    """Build the cluster's objects. While an operator update waits, they keep the present release and pod template."""
    inputs = _inputs(desired, observed, pods)
    present_release = current_release(observed)
    delay = delay_reason(desired, observed)
    if delay is not None and present_release is not None and _is_outdated(observed, inputs):
        built = [
            with_live_template(manifest, observed, inputs.cluster_id) if manifest["kind"] == "StatefulSet" else manifest
            for manifest in objects(replace(inputs, image=present_release))
        ]
    else:
        built = objects(inputs)
        delay = None
    return _Wanted(inputs, [with_digest(manifest) for manifest in built], delay)


def _apply_changed(desired: Desired, observed: Observed, manifests: list[Json]) -> list[Apply]:
    """Apply each manifest whose object is missing or differs."""
    if ("Service", desired.cluster.name) not in observed.objects:
        # The Role lets pods patch any Service of that name, so create it only once our own Service exists.
        manifests = [manifest for manifest in manifests if manifest["kind"] not in ("Role", "RoleBinding")]
    changed = [manifest for manifest in manifests if _differs(manifest, observed)]
    return [Apply(with_precondition(manifest, _live_object(observed, manifest))) for manifest in changed]


def _is_leader_up_to_date(observed: Observed, view: Quorum | None, wanted: _Wanted, applies: list[Apply]) -> bool:
    """Return whether the leader's pod runs with the wanted template and configuration file."""
    leader = None if view is None else observed.pod(view.leader)
    if leader is None or any(change.kind in ("ConfigMap", "StatefulSet") for change in applies):
        return False
    return has_template(leader, observed, wanted.statefulset, deferred=wanted.is_update_deferred)


def _live_configuration(desired: Desired, observed: Observed) -> str:
    """Return the text of the nodes' configuration file, as the ConfigMap has it now."""
    name = Names(desired.cluster.name, desired.cluster.namespace).config
    return str(dig(observed.objects.get(("ConfigMap", name)), "data", FILE))


def _fill(desired: Desired, observed: Observed, view: Quorum | None, inputs: Inputs) -> FillPlan | None:
    if (settings := desired.cluster.spec.source.auto_fill) is None or desired.now is None:
        return None
    return plan_fill(inputs, settings, observed.fill_job, None if view is None else view.node, desired.now)


def _update_servers(
    desired: Desired, observed: Observed, view: Quorum | None, *, are_nodes_settled: bool
) -> ServerUpdate:
    if (update := desired.cluster.spec.source.rolling_update) is None:
        return ServerUpdate()
    leader = None if view is None else view.node
    changed = variables_to_accept(desired.cluster, observed)
    cluster = ClusterState(leader, has_working_source(desired, observed, leader), are_nodes_settled, changed)
    return plan_server_update(update, observed.server_set, cluster)


def _is_outdated(observed: Observed, inputs: Inputs) -> bool:
    """Return whether the pod template would change, or any pod needs a restart."""
    live = pod_annotation(observed.statefulset, TEMPLATE_ANNOTATION)
    return {live, *(pod.template for pod in observed.pods)} != {template_version(pod_template(inputs))}


def _is_being_deleted(claim: ClaimView, observed: Observed) -> bool:
    """Return whether a volume is about to be deleted, with no pod to keep it."""
    pod = observed.pod_of(claim)
    return claim.owner_deleted or (claim.terminating and (pod is None or pod.terminating))


def _inputs(desired: Desired, observed: Observed, pods: int) -> Inputs:
    live = _live_configuration(desired, observed)
    size = dig(observed.statefulset, "spec", "volumeClaimTemplates", 0, "spec", "resources", "requests", "storage")
    cluster = with_changed_options_accepted(with_initial_placement(desired.cluster, observed), observed)
    return Inputs(
        cluster=cluster,
        image=desired.image,
        replicas=pods,
        certificates=desired.certificates,
        admin_token=desired.admin_token,
        claim_size=str(size) if size is not None else None,
        optional_kinds=observed.optional_kinds,
        source_certificate=_secret_has_key(observed.source_certificate, "source-tls/tls.crt", live),
        source_key=_secret_has_key(observed.source_key, "source/publicKey", live),
        query_as_disabled=observed.query_as_disabled,
        dotted_users=observed.dotted_users,
        lost_filters=observed.lost_filters,
        is_isolated=observed.is_isolated,
        cluster_domain=desired.cluster_domain,
        listen_host=desired.listen_host,
        operator_namespace=desired.operator_namespace,
        cluster_id=own_cluster(observed),
        read_name_taken=_is_read_name_taken(desired, observed),
        read_token=desired.read_token,
        read_token_name_taken=_is_read_token_name_taken(desired, observed),
        one_pod_per_host=keeps_one_pod_per_host(desired.cluster.spec, observed),
        standby_certificate=_secret_has_key(observed.standby_certificate, "standby-tls/tls.crt", live),
        is_standby=desired.cluster.spec.source.standby is not None and is_standby(observed) is not False,
    )


def _is_read_token_name_taken(desired: Desired, observed: Observed) -> bool:
    """Return whether ``<name>-read-token`` has another owner. No pod needs it, so that blocks nothing else."""
    name = Names(desired.cluster.name, desired.cluster.namespace).read_token_secret
    return not may_write(desired, observed.objects.get(("Secret", name)))


def _read_token_problems(inputs: Inputs) -> Iterator[Problem]:
    if inputs.read_token_name_taken:
        summary = (
            f"Secret {inputs.names.read_token_secret} belongs to another application, so the operator cannot put the "
            "read-only token there"
        )
        yield Problem("NameTaken", summary, advice="rename that Secret")


def _is_read_name_taken(desired: Desired, observed: Observed) -> bool:
    """Return whether ``<name>-read`` has another owner. No pod needs it, so that blocks nothing else."""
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
        summary = f"PersistentVolumeClaim {claim} already exists and belongs to another application"
        advice = (
            f"choose another name for this {KIND}, or delete the claim if it is not needed. To use it for this "
            f"cluster, run `kubectl label --overwrite pvc {claim} {label_args}`"
        )
        problems.append(Problem("NameTaken", summary, advice=advice))
    for manifest in foreign:
        kind, name = key_of(manifest)
        owner = _owner(_live_object(observed, manifest))
        if owner is not None and (owner.get("kind"), owner.get("name")) == (KIND, desired.cluster.name):
            return Plan((), f"waiting for {kind} {name} of a previous {KIND} of this name to be deleted")
        owner_name = f"{owner.get('kind')} {owner.get('name')}" if owner is not None else "another application"
        summary = f"{kind} {name} already exists and belongs to {owner_name}"
        advice = f"choose another name for this {KIND}, or delete that {kind} if it is not needed"
        problems.append(Problem("NameTaken", summary, advice=advice))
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


def _small_claims(desired: Desired, observed: Observed) -> list[ClaimView]:
    """Return the claims that request less than ``storage.size``."""
    size = desired.cluster.spec.storage.size
    return [claim for claim in observed.claims if quantity(claim.requested) < quantity(size)]


def _expand_claims(desired: Desired, observed: Observed) -> Iterator[Action]:
    for claim in _small_claims(desired, observed):
        if not claim.terminating and not claim.lost and claim.expandable:
            yield ExpandVolume(claim.name, desired.cluster.spec.storage.size)


def _expansion_problems(desired: Desired, observed: Observed) -> Iterator[Problem]:
    stuck = [claim.name for claim in _small_claims(desired, observed) if claim.expandable is False]
    if stuck:
        summary = (
            f"storage.size is {desired.cluster.spec.storage.size}, but the storage class of {', '.join(stuck)} does "
            "not allow volume expansion"
        )
        advice = "set allowVolumeExpansion on the class, or create a new BinlogCluster"
        yield Problem("VolumeExpansionUnsupported", summary, advice=advice)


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
    wanted = max(target_size(desired, view), number(dig(observed.statefulset, "spec", "replicas")))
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
    """Update the source settings in the cluster metadata where the spec differs. A standby uses only its file."""
    if view is None or view.node.source.configured is None or view.node.is_standby:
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
