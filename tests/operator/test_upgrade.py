"""The manual's commands upgrade a Helm release and keep its values, and install a new one."""

import json
from pathlib import Path

from support.kube.binaries import ensure
from support.kube.control_plane import control_plane
from support.kube.shell import KubeShell
from support.paths import ROOT

RELEASED = ROOT / "tests/unit/operator/data/released-crd.yaml"
IMAGE = "kubectl -n kingbus-system get deploy kingbus-operator -o 'jsonpath={.spec.template.spec.containers[0].image}'"


def older_chart(directory: Path) -> Path:
    """Write a chart that has the previous release's CRD and none of the values added since."""
    (directory / "crds").mkdir(parents=True)
    # The renamed field shows which CRD is served, even while this release has added no field.
    (directory / "crds" / RELEASED.name).write_text(RELEASED.read_text().replace("stalledAfter", "formerName"))
    (directory / "Chart.yaml").write_text("{apiVersion: v2, name: kingbus, version: 0.0.1}")
    (directory / "values.yaml").write_text("image: {repository: kingbus}")
    return directory


def test_documented_upgrade_updates_crd_and_keeps_values(tmp_path: Path) -> None:
    """Uses its own API server, because the chart's cluster-scoped objects would affect other tests."""
    with control_plane(ensure(), tmp_path) as plane:
        shell = KubeShell(plane, tmp_path)
        chart = older_chart(tmp_path / "chart")
        where = "--namespace kingbus-system --create-namespace"
        shell.run(f"helm install kingbus {chart} {where} --set image.repository=r.example/kingbus")
        shell.follow("docs/tasks/kubernetes-upgrade.md", "## Run it")
        served = json.loads(shell.run("kubectl get crd binlogclusters.kingbus.io -o json"))["spec"]["versions"][0]
        assert "stalledAfter" in json.dumps(served["schema"])
        assert shell.run(IMAGE).startswith("r.example/")

        shell.run("helm uninstall kingbus --namespace kingbus-system")
        shell.follow("docs/tutorials/kubernetes.md", "## Install the operator", 1)
        assert shell.run(IMAGE).startswith("kingbus:")
