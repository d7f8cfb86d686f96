"""The NetworkPolicy: only the cluster's own pods may reach the Raft port. Egress is not restricted.

The MySQL and admin ports are open to all, since scrapers are unknown. Only health and metrics work without a token.
"""

from __future__ import annotations

from kingbus_operator.api.types import Json
from kingbus_operator.build.common import Inputs, manifest, selector


def network_policy(inputs: Inputs) -> Json:
    own: Json = {"podSelector": {"matchLabels": selector(inputs.cluster.name)}}
    open_ports: list[Json] = [{"protocol": "TCP", "port": "mysql"}, {"protocol": "TCP", "port": "admin"}]
    spec: Json = {
        "podSelector": {"matchLabels": selector(inputs.cluster.name)},
        "policyTypes": ["Ingress"],
        "ingress": [{"from": [own], "ports": [{"protocol": "TCP", "port": "raft"}]}, {"ports": open_ports}],
    }
    return manifest(inputs, "networking.k8s.io/v1", "NetworkPolicy", inputs.cluster.name, spec=spec)
