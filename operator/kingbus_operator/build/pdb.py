"""The PodDisruptionBudget, which keeps a quorum during drains and evictions."""

from kingbus_operator.api.types import Json
from kingbus_operator.build.common import Inputs, manifest, selector


def pod_disruption_budget(inputs: Inputs) -> Json:
    """Build a budget that lets a minority be evicted. A sole pod and unready pods never block a drain."""
    spec: Json = {
        "maxUnavailable": max(1, (inputs.replicas - 1) // 2),
        "unhealthyPodEvictionPolicy": "AlwaysAllow",
        "selector": {"matchLabels": selector(inputs.cluster.name)},
    }
    return manifest(inputs, "policy/v1", "PodDisruptionBudget", inputs.cluster.name, spec=spec)
