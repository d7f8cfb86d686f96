"""Installs the operator of an earlier release, and upgrades it with the manual's commands."""

import os
import subprocess
from dataclasses import dataclass
from pathlib import Path

import pytest
from support.manual.documents import blocks
from support.paths import ROOT
from support.tools import helm

from e2e.earlier_releases import EarlierRelease
from e2e.helpers import CHART, SYSTEM_NAMESPACE, Release, kubectl, pull_policy


@dataclass
class OperatorUpgrade:
    release: Release
    neighbour: Release
    image: str

    def install(self, earlier: EarlierRelease) -> Path:
        """Replace this release and its CRD with a fresh installation of an earlier one. Return that one's files."""
        if os.environ["KINGBUS_E2E"] == "given" or (sources := earlier.sources()) is None:
            pytest.skip("there is no image of the earlier release: git's history and a cluster made here are needed")
        for each in (self.neighbour, self.release):
            each.uninstall()
        kubectl("delete", "crd", "binlogclusters.kingbus.io")
        image = f"image.repository={self.image.rpartition(':')[0]},image.pullPolicy={pull_policy(self.image)}"
        options = ("--namespace", SYSTEM_NAMESPACE, "--wait", "--timeout", "115s", "--set", image)
        done = helm.run("install", self.release.name, sources / CHART.relative_to(ROOT), *options)
        assert done.returncode == 0, done.stderr + self.release.diagnostics()
        return sources

    def upgrade(self) -> None:
        environment = {**os.environ, "PATH": f"{helm.ensure().parent}:{os.environ['PATH']}"}
        for commands in blocks("docs/tasks/kubernetes-upgrade.md", "## Run it"):
            subprocess.run(["sh", "-exc", commands], cwd=ROOT, env=environment, check=True, timeout=180)

    def restore(self, neighbours_image: str) -> None:
        kubectl("apply", "--server-side", "--force-conflicts", "-f", str(CHART / "crds"))
        self.release.install(self.image)
        self.neighbour.install(neighbours_image)
