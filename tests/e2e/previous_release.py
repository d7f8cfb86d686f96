"""The previous release, taken from the git history, for upgrade tests."""

from __future__ import annotations

import io
import subprocess
import tarfile
from pathlib import Path

from scripts.release.image import ROOT
from support import tarballs
from support.tools import cache_directory

IMAGE = "localhost/kingbus:0.1.0"
COMMIT = "3321e335e94bec49b1a06e4ec674e5f5a75a4ffc"
CHART = "deploy/helm/kingbus"


def sources() -> Path | None:
    """Return a cached directory with its files, or None if the history lacks its commit."""
    directory = cache_directory() / f"kingbus-{COMMIT[:12]}"
    if not directory.is_dir():
        result = subprocess.run(["git", "-C", ROOT, "archive", COMMIT], capture_output=True, check=False)
        if result.returncode:
            return None
        new = directory.with_suffix(".new")
        with tarfile.open(fileobj=io.BytesIO(result.stdout)) as archive:
            tarballs.unpack(archive, new)
        new.rename(directory)
    return directory
