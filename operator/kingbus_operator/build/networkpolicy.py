"""The NetworkPolicy: only the cluster's own pods may reach the Raft port. Egress is not restricted.

Replicas and scrapers are unknown, so by default the MySQL and admin ports stay as open as they are without this policy.
Policies add up: where another one selects the nodes, as a namespace's default-deny does, this one must not admit all.
"""

from kingbus_operator.api.types import Json, NetworkPolicyMode
from kingbus_operator.build.common import Inputs, manifest, selector

_TUNNEL_PORT = 15008
"""Istio's ambient mode sends the traffic for every port of a pod through this one."""
_PROBE_RANGES = ("169.254.7.127/32", "fd16:9254:7127:1337:ffff:ffff:ffff:ffff/128")
"""In ambient mode, the kubelet's probes come from these addresses (Istio, "Ambient and Kubernetes NetworkPolicy")."""


def network_policy(inputs: Inputs) -> list[Json]:
    """Build the policy, unless the spec disables it."""
    wanted = inputs.cluster.spec.network_policy
    if wanted.mode is NetworkPolicyMode.DISABLED:
        return []
    pods: Json = {"matchLabels": selector(inputs.cluster.name)}
    nodes: Json = {"from": [{"podSelector": pods}]}
    clients = _ports("mysql", "admin", _TUNNEL_PORT) if wanted.ambient else _ports("mysql", "admin")
    is_auto = wanted.mode is NetworkPolicyMode.AUTO
    if wanted.mode is NetworkPolicyMode.OPEN or (is_auto and not inputs.is_isolated):
        ingress = [nodes | _ports("raft"), clients]
    else:
        others = [_chart_servers(inputs)] if is_auto else wanted.from_
        ingress = [nodes, clients | {"from": [*_own_clients(inputs), *others]}]
        if wanted.ambient:
            ingress.append({"from": [{"ipBlock": {"cidr": cidr}} for cidr in _PROBE_RANGES]} | _ports("admin"))
    spec: Json = {"podSelector": pods, "policyTypes": ["Ingress"], "ingress": ingress}
    return [manifest(inputs, "networking.k8s.io/v1", "NetworkPolicy", inputs.cluster.name, spec=spec)]


def _chart_servers(inputs: Inputs) -> Json:
    labels = {"app.kubernetes.io/name": "kingbus-mysql", "app.kubernetes.io/instance": inputs.cluster.name}
    return {"podSelector": {"matchLabels": labels}}


def _ports(*ports: str | int) -> Json:
    return {"ports": [{"protocol": "TCP", "port": port} for port in ports]}


def _own_clients(inputs: Inputs) -> list[Json]:
    """Return the peers that select the operator, and the cluster's backups and jobs."""
    component = "app.kubernetes.io/component"
    operator: Json = {
        "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": inputs.operator_namespace}},
        "podSelector": {"matchLabels": {"app.kubernetes.io/name": "kingbus", component: "operator"}},
    }
    jobs: Json = {
        "matchLabels": {"app.kubernetes.io/instance": inputs.cluster.name},
        "matchExpressions": [{"key": component, "operator": "In", "values": ["backup", "job"]}],
    }
    return [operator, {"podSelector": jobs}]
