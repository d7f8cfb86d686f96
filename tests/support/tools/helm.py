"""helm: from the environment variable HELM, or from conda-forge."""

import os
import subprocess
from pathlib import Path

import yaml

from support import commands
from support.tools import from_conda

VERSION = "3.15.1"
VERSION_4 = "4.2.0"


def ensure() -> Path:
    """Return the path of helm, fetching it on first use. Raises ToolMissing."""
    return Path(os.environ.get("HELM") or from_conda("kubernetes-helm", VERSION) / "helm")


def ensure_4() -> Path:
    """Return the path of Helm 4, which applies objects on the server and reads their conditions. Raises ToolMissing."""
    return from_conda("kubernetes-helm", VERSION_4) / "helm"


def run(*arguments: str | Path) -> subprocess.CompletedProcess[str]:
    """Run helm. The caller checks the exit code."""
    return commands.run(ensure(), *arguments, check=False)


def template(chart: Path, *arguments: str) -> list[dict[str, object]]:
    """Return the objects that a chart renders, including its tests. Raises AssertionError with helm's error."""
    done = run("template", "kingbus", chart, "--namespace", "kingbus-system", *arguments)
    assert done.returncode == 0, done.stderr
    return [document for document in yaml.safe_load_all(done.stdout) if document]
