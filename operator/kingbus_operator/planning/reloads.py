"""Brings the settings that nodes reload, such as the failover candidates, to running pods.

Such a change gives a new pod template like any other. A pod whose node has loaded the new file gets the new template's
digests, and so counts as up to date without a restart.
"""

import hashlib
from collections.abc import Iterator, Sequence
from datetime import datetime

from kingbus_node.util.problems import Problem
from kingbus_operator.api.types import Json
from kingbus_operator.build.common import (
    CONFIG_ANNOTATION,
    REFRESH_ANNOTATION,
    RESTART_ANNOTATION,
    SPEC_ANNOTATION,
    TEMPLATE_ANNOTATION,
)
from kingbus_operator.build.configmap import FILE
from kingbus_operator.planning.actions import AnnotatePod
from kingbus_operator.planning.observed import Observed, PodView, dig, pod_annotation


def reloading_pods(observed: Observed, statefulset: Json) -> list[PodView]:
    """Return the outdated pods that need no restart. A node that misses a poll is not restarted for that."""
    template, restart = (pod_annotation(statefulset, name) for name in (TEMPLATE_ANNOTATION, RESTART_ANNOTATION))
    return [
        pod
        for pod in observed.pods
        if pod.template != template and not pod.terminating and not observed.restart_requested(pod)
        if pod.restart_digest is not None and pod.restart_digest == restart
    ]


def reload_actions(
    pods: Sequence[PodView], statefulset: Json, configmap: Json, now: datetime | None
) -> Iterator[AnnotatePod]:
    """Mark the pods that have loaded the file as up to date, and hurry the kubelets of the others.

    A kubelet refreshes a ConfigMap's files only about once a minute, or when the pod changes. It may learn of the pod's
    change before the ConfigMap's, so this is repeated.
    """
    wanted = hashlib.sha256(str(dig(configmap, "data", FILE)).encode()).hexdigest()
    names = TEMPLATE_ANNOTATION, SPEC_ANNOTATION, CONFIG_ANNOTATION
    for pod in pods:
        if pod.node is None:
            continue
        if pod.node.config.sha256 == wanted:
            yield AnnotatePod(pod.name, pod.uid, {name: str(pod_annotation(statefulset, name)) for name in names})
        else:
            yield AnnotatePod(pod.name, pod.uid, {REFRESH_ANNOTATION: str(now)})


def reload_problems(pods: Sequence[PodView]) -> Iterator[Problem]:
    for pod in pods:
        if pod.node is not None and pod.node.config.error:
            summary = f"pod {pod.name} keeps its previous configuration"
            yield Problem("ConfigurationRefused", summary, cause=pod.node.config.error, advice="Correct spec.source")
