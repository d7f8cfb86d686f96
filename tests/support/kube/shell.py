"""A shell with kubectl and helm for a test's API server, in which the manual's commands run."""

import os
import sys
from pathlib import Path

from support import outputs
from support.commands import run
from support.kube.binaries import kubernetes
from support.kube.control_plane import ControlPlane, kubeconfig
from support.manual.documents import blocks
from support.paths import ROOT
from support.tools import helm


class KubeShell:
    """Runs commands as the administrator of an API server, or with the text of a kubeconfig.

    `directory` is the working directory and the home, and has `deploy/`.
    """

    def __init__(self, plane: ControlPlane | str, directory: Path, namespace: str = "default") -> None:
        self._directory = directory
        (directory / "bin").mkdir()
        for name, program in (("helm", helm.ensure()), ("kubectl", kubernetes() / "kubectl")):
            (directory / "bin" / name).symlink_to(program)
        (directory / "deploy").symlink_to(ROOT / "deploy")
        (directory / "kubeconfig").write_text(plane if isinstance(plane, str) else kubeconfig(plane.admin))
        path = f"{directory}/bin:{os.environ['PATH']}:{Path(sys.executable).parent}"  # the last has the plugin
        self._environment = {
            **os.environ,
            "PATH": path,
            "HOME": str(directory),
            "KUBECONFIG": f"{directory}/kubeconfig",
        }
        self.run(f"kubectl config set-context --current --namespace={namespace}")

    def run(self, commands: str) -> str:
        """Run commands, assert that they succeed, and return their standard output."""
        return run("bash", "-euc", commands, cwd=self._directory, env=self._environment, timeout=None).stdout

    def follow(self, page: str, heading: str, index: int = 0) -> None:
        """Run one block of a section, and check the output that the page shows after it."""
        block = blocks(page, heading)[index]
        shown = outputs.after(page, heading, block)
        assert shown, f"{page} shows no output under {heading}"
        shown.check(self.run(block))
