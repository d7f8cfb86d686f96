"""Reads the StatefulSet that ``source.failover.rollingUpdate`` names, and its pods."""

from datetime import datetime
from typing import Final

from kingbus_operator.api.types import Cluster, Json
from kingbus_operator.kube.client import Api
from kingbus_operator.planning.observed import ServerSetPodView, ServerSetView, dig, dig_list, number
from kingbus_operator.shell import pod_status
from kingbus_operator.shell.source_services import PodsBySelector

_REVISION_LABEL: Final = "controller-revision-hash"
_DIGEST_LABEL: Final = "kingbus.io/template"
_OPTION_FILE: Final = "kingbus.io/my.cnf"
_DEFAULT_CONTAINER: Final = "kubectl.kubernetes.io/default-container"
_MAX_PODS: Final = 64  # a tenant chooses the StatefulSet, and all clusters share the operator


async def read_server_set(api: Api, cluster: Cluster, listed: PodsBySelector, now: datetime) -> ServerSetView | None:
    """Return the StatefulSet, or None if the spec names none or it does not exist. Raises ApiError.

    Its pods are listed only if `listed` lacks them. The servers' Service usually has the same selector.
    """
    if (update := cluster.spec.source.rolling_update) is None:
        return None
    body = await api.get("StatefulSet", cluster.namespace, update.stateful_set)
    if body is None:
        return None
    labels = dig(body, "spec", "selector", "matchLabels")
    selector = labels if isinstance(labels, dict) else {}
    if (pods := listed.get(tuple(sorted(selector.items())))) is None:
        pods = await api.list("Pod", cluster.namespace, selector, prefix=f"{update.stateful_set}-")
    return server_set_view(body, pods, now)


def server_set_view(statefulset: Json, pod_bodies: list[Json], now: datetime) -> ServerSetView:
    first = number(dig(statefulset, "spec", "ordinals", "start"))
    wanted = range(first, first + min(number(dig(statefulset, "spec", "replicas")), _MAX_PODS))
    uid = dig(statefulset, "metadata", "uid")
    revision = dig(statefulset, "status", "updateRevision")
    pods = [
        _pod_view(body, revision, wanted, now)
        for body in pod_bodies
        if any(dig(owner, "uid") == uid for owner in dig_list(body, "metadata", "ownerReferences"))
    ]
    name = dig(statefulset, "metadata", "name")
    digest = dig(statefulset, "spec", "template", "metadata", "labels", _DIGEST_LABEL)
    present = {pod.ordinal for pod in pods}
    return ServerSetView(
        updates_on_delete=dig(statefulset, "spec", "updateStrategy", "type") == "OnDelete",
        is_observed=dig(statefulset, "status", "observedGeneration") == dig(statefulset, "metadata", "generation"),
        pods=tuple(sorted(pods, key=lambda pod: pod.ordinal)),
        missing_pods=tuple(f"{name}-{ordinal}" for ordinal in wanted if ordinal not in present),
        template_digest=None if digest is None else str(digest),
        option_file=_option_file(dig(statefulset, "spec", "template")),
    )


def _option_file(pod: object) -> str:
    return str(dig(pod, "metadata", "annotations", _OPTION_FILE) or "")


def _pod_view(body: Json, update_revision: object, wanted: range, now: datetime) -> ServerSetPodView:
    name = str(dig(body, "metadata", "name"))
    ordinal = number(name.rpartition("-")[2], -1)
    server = _server_container(body)
    containers = [*dig_list(body, "status", "initContainerStatuses"), server]
    crashing = next((str(dig(one, "name")) for one in containers if _keeps_crashing(one)), None)
    stuck = pod_status.stuck_reason(body, *(dig(one, "state") for one in containers))
    return ServerSetPodView(
        name=name,
        ordinal=ordinal,
        uid=str(dig(body, "metadata", "uid")),
        is_updated=dig(body, "metadata", "labels", _REVISION_LABEL) == update_revision,
        is_leaving=dig(body, "metadata", "deletionTimestamp") is not None or ordinal not in wanted,
        ready=pod_status.is_ready(body),
        seconds_since_change=pod_status.seconds_since_readiness_changed(body, now),
        running=dig(server, "state", "running") is not None,
        started=dig(server, "started") is True,
        stuck=stuck or (None if crashing is None else f"its container {crashing} keeps crashing"),
        crashing_container=crashing,
        option_file=_option_file(body),
    )


def _server_container(pod: Json) -> object:
    """Return the status of the container that kubectl would choose. A sidecar's trouble does not stop the server."""
    name = dig(pod, "metadata", "annotations", _DEFAULT_CONTAINER) or dig(pod, "spec", "containers", 0, "name")
    return next((one for one in dig_list(pod, "status", "containerStatuses") if dig(one, "name") == name), None)


def _keeps_crashing(container: object) -> bool:
    """Return whether a container has failed again after a restart. The kubelet reports that wait in two ways."""
    if dig(container, "state", "waiting", "reason") == "CrashLoopBackOff":
        return True
    has_failed = number(dig(container, "state", "terminated", "exitCode")) != 0
    return has_failed and number(dig(container, "restartCount")) > 0
