"""The commands in docs/kubernetes.md, *Upgrade*, upgrade a Helm release and keep its values."""

from __future__ import annotations

import json
import os
import shutil
from pathlib import Path

from support.commands import run
from support.kube.binaries import ensure, kubernetes
from support.kube.control_plane import control_plane, kubeconfig
from support.paths import ROOT
from support.servers.documents import blocks
from support.tools import helm

RELEASED = ROOT / "tests/unit/operator/data/released-crd.yaml"


def older_chart(directory: Path) -> Path:
    """Write a chart that has the previous release's CRD and none of the values added since."""
    (directory / "crds").mkdir(parents=True)
    shutil.copy(RELEASED, directory / "crds")
    (directory / "Chart.yaml").write_text("{apiVersion: v2, name: kingbus, version: 0.0.1}")
    (directory / "values.yaml").write_text("image: {repository: kingbus}")
    return directory


def test_documented_upgrade_updates_crd_and_keeps_values(tmp_path: Path) -> None:
    """Uses its own API server, because the chart's cluster-scoped objects would affect other tests."""
    (tmp_path / "bin").mkdir()
    for name, program in (("helm", helm.ensure()), ("kubectl", kubernetes() / "kubectl")):
        (tmp_path / "bin" / name).symlink_to(program)
    environment = {**os.environ, "PATH": f"{tmp_path}/bin:{os.environ['PATH']}", "KUBECONFIG": f"{tmp_path}/config"}

    def bash(command: str) -> str:
        return run("bash", "-euc", command, cwd=ROOT, env=environment, timeout=None).stdout

    with control_plane(ensure(), tmp_path) as plane:
        (tmp_path / "config").write_text(kubeconfig(plane.admin))
        chart = older_chart(tmp_path / "chart")
        where = "--namespace kingbus-system --create-namespace"
        bash(f"helm install kingbus {chart} {where} --set image.repository=r.example/kingbus")
        (upgrade,) = blocks("docs/kubernetes.md", "## Upgrade")
        bash(upgrade)
        served = json.loads(bash("kubectl get crd binlogclusters.kingbus.io -o json"))["spec"]["versions"][0]["schema"]
        assert "operatorClass" in served["openAPIV3Schema"]["properties"]["spec"]["properties"]
        image = "jsonpath={.spec.template.spec.containers[0].image}"
        assert bash(f"kubectl -n kingbus-system get deployment kingbus-operator -o '{image}'").startswith("r.example/")
