"""The plugin recognizes a BinlogCluster that Helm owns, and names the values that change it."""

from types import SimpleNamespace

import pytest

from kingbus_node.cli.kubectl.chart_servers import refuse_change_of_servers
from kingbus_node.jobs.cluster_files.helm_release import HelmRelease, changed_fields

BY_HELM = {"app.kubernetes.io/managed-by": "Helm"}
CHART = BY_HELM | {"app.kubernetes.io/name": "kingbus-mysql"}
RELEASE = {"meta.helm.sh/release-name": "shop", "meta.helm.sh/release-namespace": "prod"}


def resource(labels, annotations):
    first, *others = ({"host": f"shop-mysql-{number}.shop-mysql", "port": 3306} for number in range(3))
    metadata = {"name": "shop", "namespace": "prod", "labels": labels, "annotations": annotations}
    return {"metadata": metadata, "spec": {"source": {"endpoints": [first], "failover": {"candidates": others}}}}


def refusal(command, labels=CHART, annotations=RELEASE):
    try:
        refuse_change_of_servers(SimpleNamespace(name="shop", resource=resource(labels, annotations)), command.split())
    except SystemExit as end:
        return end.code
    return None


@pytest.mark.parametrize(
    ("command", "value"),
    [
        ("candidates retire shop-mysql-2.shop-mysql:3306", "replicas=2"),
        ("candidates retire shop-mysql-0.shop-mysql:3306", "promotion.0.manualOnly=true"),
        ("candidates add db.example.com", "replicas=4"),
        ("candidates add shop-mysql-1.shop-mysql --no-manual-only", "promotion.1.manualOnly=false"),
    ],
)
def test_change_of_the_charts_servers_names_a_value(command, value):
    assert f"--namespace prod --reuse-values --set-json {value}`" in refusal(command)
    assert refusal(command, annotations={}).endswith(f"where you keep them: {value}"), "Argo CD has no Helm release"
    assert refusal(command, labels={}, annotations={}) is None


@pytest.mark.parametrize(
    "command", ["add shop-mysql-1.shop-mysql --replace", "retire shop-mysql-3.shop-mysql", "tune shop-mysql-1"]
)
def test_command_that_keeps_the_list_of_servers_runs(command):
    assert refusal(f"candidates {command}") is None


def test_another_chart_is_told_the_fields_and_only_if_helm_has_installed_it():
    assert HelmRelease.of(resource(BY_HELM, {})) is None
    assert HelmRelease.of(resource(BY_HELM, RELEASE)).set_fields({"paused": True}).endswith("the spec paused=true")


def test_only_a_revision_that_exists_is_raised():
    changed = {"access": {"users": [{"name": "cdc"}], "revision": 2}}
    assert changed_fields({"source": {}, "access": {}}, changed) == {"access.users": [{"name": "cdc"}]}
    assert changed_fields({"source": {}, "access": {"revision": 1}}, changed)["access.revision"] == 2
