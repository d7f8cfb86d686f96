"""Finds out whether another NetworkPolicy limits who may reach a cluster's nodes."""

from collections.abc import Mapping, Sequence

from kingbus_operator.api.types import Cluster, Json, NetworkPolicyMode
from kingbus_operator.build.common import labels
from kingbus_operator.kube.client import Api
from kingbus_operator.planning.observed import dig, dig_list


async def is_isolated(api: Api, cluster: Cluster, pods: Sequence[Json]) -> bool:
    """Return whether another ingress policy selects the nodes. Only the mode Auto looks. Raises ApiError."""
    if cluster.spec.network_policy.mode is not NetworkPolicyMode.AUTO:
        return False
    planned = {**(cluster.spec.pod_labels or {}), **labels(cluster.name)}
    label_sets = [planned, *(_mapping(dig(pod, "metadata", "labels")) for pod in pods)]
    return any(
        dig(policy, "metadata", "name") != cluster.name
        and "Ingress" in dig_list(policy, "spec", "policyTypes")
        and any(_selects(dig(policy, "spec", "podSelector"), one) for one in label_sets)
        for policy in await api.list("NetworkPolicy", cluster.namespace)
    )


def _selects(selector: object, pod_labels: Mapping[str, object]) -> bool:
    def holds(expression: object) -> bool:
        value = pod_labels.get(str(dig(expression, "key")))
        operator = dig(expression, "operator")
        is_found = value in dig_list(expression, "values") if operator in ("In", "NotIn") else value is not None
        return is_found == (operator in ("In", "Exists"))

    wanted = _mapping(dig(selector, "matchLabels"))
    return wanted.items() <= pod_labels.items() and all(map(holds, dig_list(selector, "matchExpressions")))


def _mapping(value: object) -> Mapping[str, object]:
    return value if isinstance(value, dict) else {}
