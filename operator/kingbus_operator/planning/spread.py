"""Decides when ``spread: Required`` takes effect, so that it leaves no pod of an existing cluster without a host.

The database chart has that value by default, and cannot tell an installation from an upgrade when Argo CD renders it.
"""

from kingbus_operator.api.types import Json, Spec, Spread
from kingbus_operator.build.statefulset import needs_own_host
from kingbus_operator.planning.observed import Observed, PodView, dig


def keeps_one_pod_per_host(spec: Spec, observed: Observed) -> bool:
    """Return whether the pod template should give each pod a host of its own."""
    if spec.spread is not Spread.REQUIRED:
        return False
    if has_one_pod_per_host(observed.statefulset):
        return True
    if observed.statefulset is None and not observed.pods and not observed.claims:  # a volume may be tied to its host
        return True
    hosts = {pod.host for pod in observed.pods if pod.ready and not pod.terminating} - {""}
    # A single pod is no evidence that there are several hosts.
    return len(hosts) == len(observed.pods) == spec.replicas > 1


def has_one_pod_per_host(statefulset: Json | None) -> bool:
    """Return whether a StatefulSet gives each new pod a host of its own."""
    return needs_own_host(dig(statefulset, "spec", "template", "spec"))


def waits_needlessly(pod: PodView, statefulset: Json) -> bool:
    """Return whether a pod waits for a host of its own, although its successor would not."""
    return pod.waits_for_own_host and not has_one_pod_per_host(statefulset)
