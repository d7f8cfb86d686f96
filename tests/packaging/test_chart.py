"""The Helm chart, checked with helm itself. `make test-deploy` builds helm first if it is missing."""

import json
import subprocess
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
import yaml
from support.manifests import containers, find, grants, mapping, mappings, metadata, pod_spec, strings, violations
from support.paths import ROOT
from support.tools import helm

CHART = ROOT / "deploy" / "helm" / "kingbus"
DASHBOARD = "kingbus-operator-dashboard"
EVERYTHING = (
    "watchNamespaces={shop,test}", "metrics.podMonitor=true", "metrics.prometheusRule=true", "metrics.labels.release=x",
    "replicas=1", "exampleCluster.create=true", "podLabels.team=data", "podAnnotations.note=x",
    "image.pullSecrets={pull}",
    "nodeSelector.disk=ssd", "priorityClassName=high", "serviceAccount.annotations.a=b", "extraArgs={--verbose}",
    "networkPolicy.from[0].namespaceSelector.matchLabels.team=monitoring", "dashboard.create=true",
)  # fmt: skip


def settings(*values: str) -> list[str]:
    return [part for value in values for part in ("--set", value)]


def test_helm_lint_passes_with_default_and_full_values() -> None:
    for values in ((), EVERYTHING):
        done = helm.run("lint", "--strict", CHART, *settings(*values))
        assert done.returncode == 0, done.stdout + done.stderr


def test_rendered_manifests_are_up_to_date() -> None:
    subprocess.run([sys.executable, ROOT / "scripts" / "manifests", "--check"], check=True)


def test_pods_meet_restricted_pod_security_standard() -> None:
    for values in ((), EVERYTHING):
        objects = helm.template(CHART, *settings(*values))
        specs = [pod_spec(item) for item in objects if item["kind"] in ("Deployment", "Pod")]
        assert len(specs) == 2
        assert [problem for spec in specs for problem in violations(spec)] == []


def test_watch_namespaces_limits_rbac_to_namespaced_roles() -> None:
    objects = helm.template(CHART, *settings("watchNamespaces={shop,test}"))
    roles = [item for item in objects if item["kind"] == "Role"]
    places = sorted(str(metadata(item)["namespace"]) for item in roles)
    assert places == ["kingbus-system", "shop", "test"]
    (bound,) = [item for item in objects if item["kind"] == "ClusterRoleBinding"]
    assert mapping(bound["roleRef"])["name"] == "kingbus-operator-storage"
    everywhere = grants(mappings(find(objects, "ClusterRole", "kingbus-operator-storage")["rules"]))
    assert {resource for _, resource, _ in everywhere} == {"storageclasses"}
    assert {verb for _, _, verb in everywhere} == {"get"}


def test_namespaced_role_has_the_cluster_roles_rules_except_for_nodes() -> None:
    narrow = find(helm.template(CHART, *settings("watchNamespaces={shop}")), "Role", "kingbus-operator")
    wide = find(helm.template(CHART), "ClusterRole", "kingbus-operator")
    assert [*mappings(narrow["rules"]), {"apiGroups": [""], "resources": ["nodes"], "verbs": ["get"]}] == wide["rules"]


def test_disabled_rbac_renders_no_roles_or_bindings() -> None:
    objects = helm.template(CHART, *settings("rbac.create=false", "rbac.aggregate=false"))
    assert not [item for item in objects if "Role" in str(item["kind"])]


def test_clusters_use_the_operator_image() -> None:
    digest = "sha256:" + "0" * 64
    for values, wanted in (
        (("image.repository=r.example/k",), "r.example/k:0.7.0"),
        (("image.tag=v7",), "kingbus:v7"),
        ((f"image.digest={digest}",), f"kingbus@{digest}"),
    ):
        objects = helm.template(CHART, *settings(*values))
        (container,) = containers(pod_spec(find(objects, "Deployment", "kingbus-operator")))
        assert container["image"] == wanted
        assert {"name": "KINGBUS_OPERATOR_IMAGE", "value": wanted} in mappings(container["env"])


def test_prometheus_rule_matches_tested_operator_alerts() -> None:
    made = find(helm.template(CHART, *settings("metrics.prometheusRule=true")), "PrometheusRule", "kingbus-operator")
    assert made["spec"] == yaml.safe_load((ROOT / "deploy/monitoring/operator-rules.yaml").read_text())


def test_dashboard_is_installed_on_request_where_the_sidecar_looks() -> None:
    assert not [item for item in helm.template(CHART) if item["kind"] == "ConfigMap"]
    given = settings("dashboard.namespace=monitoring", "dashboard.labels.board=db", "dashboard.annotations.folder=DB")
    made = find(helm.template(CHART, *settings("dashboard.create=true"), *given), "ConfigMap", DASHBOARD)
    assert json.loads(made["data"]["kingbus.json"]) == json.loads(
        (ROOT / "deploy/monitoring/dashboard.json").read_text()
    )
    assert (metadata(made)["namespace"], metadata(made)["annotations"]) == ("monitoring", {"folder": "DB"})
    assert metadata(made)["labels"]["board"] == "db"
    assert "grafana_dashboard" not in metadata(made)["labels"]


def test_reused_values_without_dashboard_defaults_render() -> None:
    assert not [item for item in helm.template(CHART, *settings("dashboard=null")) if item["kind"] == "ConfigMap"]
    absent = (f"dashboard.{key}=null" for key in ("namespace", "labels", "annotations"))
    made = metadata(find(helm.template(CHART, *settings("dashboard.create=true", *absent)), "ConfigMap", DASHBOARD))
    assert (made["namespace"], made["labels"]["grafana_dashboard"]) == ("kingbus-system", "1")


def test_network_policy_admits_only_listed_peers_and_test_pod() -> None:
    assert not [item for item in helm.template(CHART) if item["kind"] == "NetworkPolicy"]
    objects = helm.template(CHART, *settings("networkPolicy.from[0].ipBlock.cidr=10.0.0.0/8"))
    spec = mapping(find(objects, "NetworkPolicy", "kingbus-operator")["spec"])
    (rule,) = mappings(spec["ingress"])
    prometheus, test = mappings(rule["from"])
    assert prometheus == {"ipBlock": {"cidr": "10.0.0.0/8"}}
    labels = mapping(metadata(find(objects, "Pod", "kingbus-operator-test"))["labels"])
    assert mapping(mapping(test["podSelector"])["matchLabels"]).items() <= labels.items()
    pods = mapping(
        metadata(mapping(mapping(find(objects, "Deployment", "kingbus-operator")["spec"])["template"]))["labels"]
    )
    assert mapping(mapping(spec["podSelector"])["matchLabels"]).items() <= pods.items()


def test_network_policy_admits_ambient_tunnel_and_probes_on_request() -> None:
    for ambient, ports, peers in (("null", ["http"], 2), ("true", ["http", 15008], 4)):
        values = settings("networkPolicy.from[0].ipBlock.cidr=10.0.0.0/8", f"networkPolicy.ambient={ambient}")
        (rule,) = find(helm.template(CHART, *values), "NetworkPolicy", "kingbus-operator")["spec"]["ingress"]
        assert [port["port"] for port in rule["ports"]] == ports
        assert len(rule["from"]) == peers


class _Operator(BaseHTTPRequestHandler):
    """A fake of the operator's health and metrics endpoints."""

    def do_GET(self) -> None:
        self.send_response(200 if self.path in ("/healthz", "/readyz", "/metrics") else 404)
        self.end_headers()
        self.wfile.write(b"kingbus_operator_is_leader 1.0\n")

    def log_message(self, format: str, *args: object) -> None:  # noqa: A002 - the name is the base class's
        pass


def test_helm_test_pod_checks_health_and_metrics_endpoints() -> None:
    pod = find(helm.template(CHART), "Pod", "kingbus-operator-test")
    (container,) = containers(pod_spec(pod))
    program, option, code = strings(container["command"])
    assert (program, option) == ("python", "-c")
    with ThreadingHTTPServer(("127.0.0.1", 0), _Operator) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        here = code.replace("kingbus-operator.kingbus-system.svc:8081", f"127.0.0.1:{server.server_address[1]}")
        assert here != code
        done = subprocess.run([sys.executable, "-c", here], capture_output=True, text=True, timeout=60, check=False)
        server.shutdown()
    assert done.returncode == 0, done.stderr
    assert done.stdout.split() == ["/healthz", "ok", "/readyz", "ok", "/metrics", "ok"]


def test_object_names_start_with_release_name() -> None:
    done = helm.run("template", "binlogs", CHART)
    names = {item["metadata"]["name"] for item in yaml.safe_load_all(done.stdout) if item}
    assert all(name.startswith("binlogs-kingbus-operator") for name in names)


@pytest.mark.parametrize(
    ("values", "about"),
    [
        ("replicas=0", "replicas"),
        ("replica=1", "replica"),
        ("log.level=loud", "level"),
        ("watchNamespaces={Shop}", "watchNamespaces"),
        ("image.digest=latest", "digest"),
        ("exampleCluster.name=Orders", "name"),
        ("serviceAccount.create=false", "serviceAccount.name is needed"),
        (
            "exampleCluster.create=true,exampleCluster.spec.access.users[0].tables=null",
            "tables, or a field of it, is empty",
        ),
    ],
)
def test_invalid_values_are_refused(values: str, about: str) -> None:
    done = helm.run("template", "kingbus", CHART, *settings(values))
    assert done.returncode != 0
    assert about in done.stderr


def test_default_values_satisfy_strict_schema() -> None:
    schema = json.loads((CHART / "values.schema.json").read_text())
    assert schema["additionalProperties"] is False
    assert helm.run("lint", CHART).returncode == 0
