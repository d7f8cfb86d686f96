"""deploy/kustomize and the other output of scripts/manifests are up to date, safe, and grant the needed RBAC."""

import json
import re
import subprocess
import sys
import tomllib

import yaml
from support.manifests import Object, containers, find, grants, mapping, mappings, pod_spec, strings, violations
from support.paths import ROOT

from kingbus_node import __version__
from kingbus_operator.api.types import Cluster
from kingbus_operator.build import certmanager, monitoring
from kingbus_operator.build.common import Certificates, Inputs
from kingbus_operator.build.objects import objects
from kingbus_operator.kube.resources import OPTIONAL, RESOURCES

KUSTOMIZE = ROOT / "deploy" / "kustomize"
CHART = ROOT / "deploy" / "helm" / "kingbus"


def operator() -> list[Object]:
    return [item for item in yaml.safe_load_all((KUSTOMIZE / "operator.yaml").read_text()) if item]


def test_generated_copies_are_up_to_date() -> None:
    """`make test-deploy` checks those that helm renders."""
    command = [sys.executable, str(ROOT / "scripts" / "manifests"), "--check", "--no-helm"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr


def test_kustomization_lists_exactly_the_existing_files() -> None:
    document = yaml.safe_load((KUSTOMIZE / "kustomization.yaml").read_text())
    assert [name for name in document["resources"] if not (KUSTOMIZE / name).is_file()] == []
    files = {str(path.relative_to(KUSTOMIZE)) for path in KUSTOMIZE.rglob("*.yaml")} - {"kustomization.yaml"}
    assert files == set(document["resources"])


def test_the_version_is_the_same_everywhere() -> None:
    version = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["version"]
    chart = yaml.safe_load((CHART / "Chart.yaml").read_text())
    assert chart["version"] == chart["appVersion"] == __version__ == version
    assert yaml.safe_load((KUSTOMIZE / "kustomization.yaml").read_text())["images"][0]["newTag"] == version
    assert f"ARG VERSION={version}\n" in (ROOT / "Dockerfile").read_text()
    (container,) = containers(pod_spec(find(operator(), "Deployment", "kingbus-operator")))
    assert container["image"] == f"kingbus:{version}"
    for file in (
        ROOT / "README.md",
        *ROOT.glob("deploy/*/*.yaml"),
        *ROOT.glob("docs/**/*.md"),
        ROOT / "scripts/release/README.md",
    ):
        assert {*re.findall(r"\bkingbus[:-](\d+\.\d+\.\d+)", file.read_text())} <= {version}, file


def test_operator_pod_meets_restricted_pod_security_standard() -> None:
    assert list(violations(pod_spec(find(operator(), "Deployment", "kingbus-operator")))) == []
    namespace = yaml.safe_load((KUSTOMIZE / "namespace.yaml").read_text())
    assert namespace["metadata"]["labels"]["pod-security.kubernetes.io/enforce"] == "restricted"


def test_rbac_has_no_wildcard_or_privilege_escalation() -> None:
    for item in operator():
        for rule in mappings(item.get("rules")):
            words = strings(rule["apiGroups"]) + strings(rule["resources"]) + strings(rule["verbs"])
            assert not {"*", "escalate", "bind", "impersonate", "pods/exec", "nodes/proxy"} & set(words), rule
            assert "nodes" not in words or rule["verbs"] == ["get"], rule


def test_operator_holds_the_permissions_it_grants_to_pods() -> None:
    """The API server refuses a Role with permissions that its creator lacks."""
    held = grants(mappings(find(operator(), "ClusterRole", "kingbus-operator")["rules"]))
    assert {("", "services", "get"), ("", "services", "patch")} <= held


def test_operator_rbac_covers_every_object_it_builds() -> None:
    """Server-side apply needs `create` and `patch`, and reading needs `get`. Optional objects also need `delete`."""
    held = grants(mappings(find(operator(), "ClusterRole", "kingbus-operator")["rules"]))
    body: Object = {
        "metadata": {"namespace": "shop", "name": "orders", "uid": "u"},
        "spec": {
            "source": {"endpoints": [{"host": "db"}], "credentialsSecretRef": {"name": "s"}},
            "access": {"tls": {"issuerRef": {"name": "i"}}},
            "storage": {"size": "10Gi"},
        },
    }
    groups = frozenset({certmanager.GROUP, monitoring.GROUP})
    made = objects(
        Inputs(Cluster.parse(body), "kingbus", 3, Certificates({}, {}), "token", optional_kinds=frozenset(OPTIONAL))
    )
    assert {str(item["kind"]) for item in made} >= {"StatefulSet", "Role", "Secret", "Certificate", "PrometheusRule"}
    for item in made:
        kind, group = str(item["kind"]), str(item["apiVersion"]).rpartition("/")[0]
        verbs = {"get", "create", "patch"} | ({"delete"} if group in groups else set())
        assert {verb for verb in verbs if (group, RESOURCES[kind].rpartition("/")[2], verb) not in held} == set(), kind


def test_values_and_schema_have_the_same_keys() -> None:
    values = mapping(yaml.safe_load((CHART / "values.yaml").read_text()))
    schema = mapping(json.loads((CHART / "values.schema.json").read_text()))
    assert list(_key_differences(values, schema, "")) == []


def _key_differences(values: Object, schema: Object, path: str) -> list[str]:
    """Return the keys that are in only one of the two. Free-form maps, such as labels, are not compared."""
    known = mapping(schema.get("properties", {}))
    if not known or schema.get("additionalProperties") is not False:
        return []
    found = [f"{path}{key}: only in one" for key in set(values) ^ (set(known) - {"global"})]
    for key in set(values) & set(known):
        if isinstance(values[key], dict):
            found += _key_differences(mapping(values[key]), mapping(known[key]), f"{path}{key}.")
    return found
