"""Whom the cluster's NetworkPolicy admits to which port, by the rules of Kubernetes' documentation."""

from dataclasses import replace

import pytest
import yaml
from support.paths import ROOT
from unit.operator.builders import built, inputs

from kingbus_operator.build.common import labels

PORTS = {"mysql", "admin", "raft", 15008}
CLIENT = {"mysql", "admin"}
NAMESPACE = inputs().cluster.namespace
(DEPLOYMENT,) = [
    item
    for item in yaml.safe_load_all((ROOT / "deploy/kustomize/operator.yaml").read_text())
    if item["kind"] == "Deployment"
]
OPERATOR = DEPLOYMENT["spec"]["template"]["metadata"]["labels"]
RESTRICTED = {"mode": "Restricted", "from": [{"podSelector": {"matchLabels": {"app": "mysql"}}}]}


def selects(selector, given) -> bool:
    expressions = all(given.get(item["key"]) in item["values"] for item in selector.get("matchExpressions", []))
    return expressions and selector.get("matchLabels", {}).items() <= given.items()


def open_ports(wanted, pod, namespace=NAMESPACE) -> set[str | int]:
    """Return the ports of a node that a pod with these labels can reach."""

    def admits(peer) -> bool:
        name = "kubernetes.io/metadata.name"
        namespaces = peer.get("namespaceSelector", {"matchLabels": {name: NAMESPACE}})
        return "ipBlock" not in peer and selects(namespaces, {name: namespace}) and selects(peer["podSelector"], pod)

    policy = built(replace(inputs(networkPolicy=wanted), operator_namespace="operators"), "NetworkPolicy")
    rules = [rule for rule in policy["spec"]["ingress"] if not rule.get("from") or any(map(admits, rule["from"]))]
    return set().union(*({port["port"] for port in rule.get("ports", [])} or PORTS for rule in rules))


def job(component: str, cluster: str = "orders") -> dict[str, str]:
    return {"app.kubernetes.io/instance": cluster, "app.kubernetes.io/component": component}


@pytest.mark.parametrize(
    ("pod", "namespace", "ports"),
    [
        (labels("orders"), NAMESPACE, PORTS),
        (OPERATOR, "operators", CLIENT),
        (job("backup"), NAMESPACE, CLIENT),
        (job("job"), NAMESPACE, CLIENT),
        ({"app": "mysql"}, NAMESPACE, CLIENT),
        (labels("other"), NAMESPACE, set()),
        (job("job", "other"), NAMESPACE, set()),
        (job("job"), "other", set()),
        (OPERATOR, "other", set()),
        ({}, NAMESPACE, set()),
    ],
)
def test_restricted_policy_admits_only_kingbus_and_named_peers(pod, namespace, ports) -> None:
    assert open_ports(RESTRICTED, pod, namespace) == ports


def test_restricted_policy_without_peers_admits_no_stranger() -> None:
    assert open_ports({"mode": "Restricted"}, {}) == set()


def test_ambient_tunnel_opens_only_on_request_and_only_to_clients() -> None:
    assert open_ports({}, {}) == CLIENT
    assert open_ports({"ambient": True}, {}) == CLIENT | {15008}
    assert open_ports(RESTRICTED | {"ambient": True}, {"app": "mysql"}) == CLIENT | {15008}
    assert open_ports(RESTRICTED | {"ambient": True}, {}) == set()


def test_restricted_policy_admits_ambient_probes_to_admin_port() -> None:
    probes = built(inputs(networkPolicy=RESTRICTED | {"ambient": True}), "NetworkPolicy")["spec"]["ingress"][-1]
    assert {"ipBlock": {"cidr": "169.254.7.127/32"}} in probes["from"]
    assert probes["ports"] == [{"protocol": "TCP", "port": "admin"}]
