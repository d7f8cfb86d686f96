"""`helm upgrade` replaces no object of the charts that the last release has installed, on a real API server."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from support.kube.binaries import ensure
from support.kube.control_plane import control_plane
from support.kube.helm_hooks import run_helm
from support.kube.shell import KubeShell
from support.paths import ROOT

from compatibility.versions import LATEST, export_folder
from kingbus_node import __version__

DATABASES = {
    "plain": {},
    "orders": {
        "replicas": 3,
        "storage": {"size": "100Gi", "storageClassName": "fast"},
        "myCnf": "innodb_buffer_pool_size = 4G",
        "application": {"database": "shop", "user": "shop"},
        "dnsNames": ["orders.example.com"],
        "services": {"source": {"type": "LoadBalancer"}},
        "archive": {"url": "s3://binlogs/orders", "backups": {"schedule": "@daily"}},
    },
}
"""The values of each Helm release of the chart kingbus-mysql."""
LASTING_KINDS = "statefulsets,services,poddisruptionbudgets,binlogclusters"
OPERATOR = "--namespace kingbus-system"

Object = dict[str, Any]


@pytest.fixture
def shell(tmp_path: Path) -> Iterator[KubeShell]:
    with control_plane(ensure(), tmp_path) as plane:
        yield KubeShell(plane, tmp_path)


def objects(shell: KubeShell, selection: str) -> dict[str, Object]:
    """Return the objects that `kubectl get` lists, by kind and name."""
    listed = json.loads(shell.run(f"kubectl get {selection} -o json"))["items"]
    return {f"{one['kind']}/{one['metadata']['name']}": one for one in listed}


def uids(found: dict[str, Object]) -> dict[str, str]:
    return {name: one["metadata"]["uid"] for name, one in found.items()}


def database_layout(found: dict[str, Object], name: str) -> tuple[object, ...]:
    """Return what the API server would let an upgrade change, although a running database depends on it."""
    servers = found[f"StatefulSet/{name}-mysql"]["spec"]
    pod, cluster = servers["template"]["spec"], found[f"BinlogCluster/{name}"]["spec"]
    source = cluster["source"]
    return (
        servers["replicas"],
        servers["persistentVolumeClaimRetentionPolicy"],
        [mount for mount in pod["containers"][0]["volumeMounts"] if mount["name"] == "data"],
        pod["securityContext"]["runAsUser"],
        {volume["secret"]["secretName"] for volume in pod["volumes"] if "secret" in volume},
        [source["endpoints"], source["failover"]["candidates"]],
        [source["credentialsSecretRef"], source["failover"]["adminSecretRef"], source["tls"], cluster["access"]],
        cluster.get("archive"),
    )


def test_installed_charts_are_upgraded_in_place_and_keep_their_secrets(shell: KubeShell, tmp_path: Path) -> None:
    charts = export_folder(LATEST, "deploy/helm", tmp_path / "released-charts")
    operator_code = export_folder(LATEST, "operator", tmp_path / "released-operator")
    shell.run(f"helm install kingbus {charts}/kingbus {OPERATOR} --create-namespace")
    for name, values in DATABASES.items():
        (tmp_path / f"{name}.json").write_text(json.dumps(values))
        run_helm(shell, f"install {name} {charts}/kingbus-mysql --values {name}.json", operator_code)

    def secrets() -> dict[str, Object]:
        return objects(shell, "secrets --selector owner!=helm")

    installed, generated = objects(shell, LASTING_KINDS), secrets()
    operator = objects(shell, f"deployments {OPERATOR}")
    assert generated.keys() >= {"Secret/plain-mysql-root", "Secret/orders-mysql-tls"}

    shell.run("kubectl apply --server-side --force-conflicts -f deploy/helm/kingbus/crds/")
    shell.run(f"helm upgrade kingbus deploy/helm/kingbus {OPERATOR} --reset-then-reuse-values")
    for name in DATABASES:
        run_helm(shell, f"upgrade {name} deploy/helm/kingbus-mysql --reset-then-reuse-values", ROOT / "operator")

    upgraded = objects(shell, LASTING_KINDS)
    assert uids(upgraded).items() >= uids(installed).items()
    assert uids(objects(shell, f"deployments {OPERATOR}")) == uids(operator)
    assert secrets() == generated
    for name in DATABASES:
        labels = upgraded[f"StatefulSet/{name}-mysql"]["metadata"]["labels"]
        assert labels["helm.sh/chart"] == f"kingbus-mysql-{__version__}"
        assert database_layout(upgraded, name) == database_layout(installed, name)
