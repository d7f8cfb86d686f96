"""Schedules the pod updates that come with another operator release.

A spec change applies at once, because its author chose the time. An operator upgrade affects all clusters, so each
update may wait for its turn, a window or an approval. A release is identified by its image, and each pod is annotated
with the release that created it.

While an update waits, recreated pods keep their template. A spec change in that time is applied with the old image, so
each release must write configuration that the previous release's nodes can read.
"""

import shlex
from collections.abc import Sequence
from datetime import datetime, time, timedelta

from kingbus_operator.api import PLURAL
from kingbus_operator.api.types import Approval, Json
from kingbus_operator.build.common import CLUSTER_VARIABLE, RELEASE_ANNOTATION, SPEC_ANNOTATION, TEMPLATE_ANNOTATION
from kingbus_operator.build.statefulset import CONTAINER
from kingbus_operator.planning.observed import (
    Desired,
    Observed,
    PodView,
    container_field,
    dig,
    dig_list,
    pod_annotation,
)
from kingbus_operator.planning.spread import has_one_pod_per_host

APPROVED_ANNOTATION = "kingbus.io/approved-update"
"""On a BinlogCluster: the release that its pods may be updated to immediately."""
_DAYS = ("Mon", "Tue", "Wed", "Thu", "Fri", "Sat", "Sun")


def current_release(observed: Observed) -> str | None:
    """Return the release of the pod template, or of the pods if there is no StatefulSet; None if unknown."""
    found = pod_annotation(observed.statefulset, RELEASE_ANNOTATION)
    return next((pod.release for pod in observed.pods if pod.release), None) if found is None else str(found)


def has_template(pod: PodView, observed: Observed, statefulset: Json, *, deferred: bool) -> bool:
    """Return whether a pod is as `statefulset` describes it. A `deferred` operator update does not count."""
    if pod.template == pod_annotation(statefulset, TEMPLATE_ANNOTATION):
        return True
    has_spec = pod.spec_digest == pod_annotation(statefulset, SPEC_ANNOTATION)
    return deferred and has_spec and pod.release == current_release(observed)


def delay_reason(desired: Desired, observed: Observed) -> str | None:
    """Return a message that says what the update is waiting for, or None if no update is waiting."""
    cluster = desired.cluster
    updates = desired.cluster.spec.updates
    release = desired.image
    if current_release(observed) in (None, release) or cluster.approved_update == release:
        return None
    if any(pod.release == release for pod in observed.pods):
        return None  # the update has started, or this is a rollback
    if updates.approval is Approval.MANUAL:
        why = "for your approval"
    elif updates.windows and desired.now is not None and not in_window(updates.windows, desired.now):
        why = f"for {' or '.join(updates.windows)} (UTC)"
    elif desired.update_limit_reached:
        why = "for other clusters to finish updating"
    else:
        return None
    return f"the update to {release} is waiting {why}; to start it now, run `{approval_command(desired)}`"


def approval_command(desired: Desired) -> str:
    """Return the command after which no window, approval or other cluster delays the update."""
    cluster = desired.cluster
    approval = shlex.quote(f"{APPROVED_ANNOTATION}={desired.image}")
    return f"kubectl annotate --overwrite {PLURAL} {cluster.name} -n {cluster.namespace} {approval}"


def with_live_template(manifest: Json, observed: Observed, cluster: str) -> Json:
    """Return the StatefulSet manifest with the live pod template, so that a deferred update restarts no pods.
    A spec change takes the new template instead. Either way, the template has the `cluster` id.
    """
    live = dig(observed.statefulset, "spec", "template")
    wanted = dig(manifest, "spec", "template")
    spec = manifest["spec"]
    assert isinstance(spec, dict)
    mounts = container_field(dig(live, "spec", "containers"), "volumeMounts")
    # false if the template was overwritten
    intact = any(dig(c, "name") == "data" for c in dig_list(mounts))
    has_spread = has_one_pod_per_host(observed.statefulset) == has_one_pod_per_host(manifest)
    if _spec_digest(live) != _spec_digest(wanted) or not has_spread or not isinstance(live, dict) or not intact:
        return manifest
    containers = dig_list(live, "spec", "containers")
    image = container_field(dig(wanted, "spec", "containers"), "image")
    updated = [_with_cluster_id(c, cluster, image) if c.get("name") == CONTAINER else c for c in containers]
    return {**manifest, "spec": {**spec, "template": {**live, "spec": {**live["spec"], "containers": updated}}}}


def _with_cluster_id(container: Json, cluster: str, image: object) -> Json:
    """Return the node's container with the correct image and cluster id, in case they were edited."""
    if not cluster:
        return {**container, "image": image}
    variables = [c for c in dig_list(container, "env") if c["name"] != CLUSTER_VARIABLE]
    return {**container, "image": image, "env": [*variables, {"name": CLUSTER_VARIABLE, "value": cluster}]}


def _spec_digest(template: object) -> object:
    return dig(template, "metadata", "annotations", SPEC_ANNOTATION)


def in_window(windows: Sequence[str], now: datetime) -> bool:
    """Return whether one of ``spec.updates.windows`` is open. An end before the start means the next day."""
    for window in windows:
        days, _, hours = window.rpartition(" ")
        begin, end = map(time.fromisoformat, hours.split("-"))
        wraps = end <= begin
        if begin <= now.time() and (wraps or now.time() < end) and _is_on(days, now):
            return True
        if wraps and now.time() < end and _is_on(days, now - timedelta(days=1)):
            return True
    return False


def _is_on(days: str, day: datetime) -> bool:
    return not days or _DAYS[day.weekday()] in days.split(",")
