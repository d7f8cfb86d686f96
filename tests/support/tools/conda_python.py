"""conda-forge's Pythons. They are built against an old C library and old kernel headers, and so lack some functions.

As a program (`make test-conda`), it installs Kingbus on each and runs `kingbus demo --check` with the given arguments.
"""

from __future__ import annotations

import hashlib
import subprocess
import sys
import tempfile
from pathlib import Path

from kingbus_node.demo.servers.releases import locked
from support.paths import ROOT
from support.tools import ToolMissing, cache_directory, from_conda

VERSIONS = {"3.11": "3.11.15", "3.13": "3.13.13", "3.14": "3.14.4"}
"""The oldest supported Python, the image's and the newest, and the release of each that is fetched."""
OF_IMAGE = "3.13"


def ensure(version: str) -> Path:
    """Return the interpreter of one of `VERSIONS`, fetching it on first use. Raises ToolMissing."""
    return from_conda("python", VERSIONS[version]) / "python"


def ensure_environment(version: str) -> Path:
    """Return the interpreter of a cached environment with the tests' packages. Raises ToolMissing.

    Checkouts with the same locks share it, so the caller must put its own sources into PYTHONPATH.
    """
    digest = hashlib.sha256((ROOT / "pyproject.toml").read_bytes() + (ROOT / "requirements/dev.txt").read_bytes())
    root = cache_directory() / f"environment-{VERSIONS[version]}-{digest.hexdigest()[:12]}"
    python = root / "bin/python"
    with locked(root.with_name(root.name + ".lock")):
        if not (root / "complete").exists():
            try:
                subprocess.run([ensure(version), "-m", "venv", "--clear", root], check=True)
                subprocess.run([python, "scripts/install_locked.py", "requirements/dev.txt"], cwd=ROOT, check=True)
            except subprocess.CalledProcessError as error:
                raise ToolMissing(f"could not install the tests' packages for Python {version}: {error}") from error
            (root / "complete").touch()
    return python


def check_demo(version: str, arguments: list[str]) -> None:
    """Install the node's locked dependencies and Kingbus, and run the demo. Raises CalledProcessError."""
    with tempfile.TemporaryDirectory(prefix="kingbus-conda-") as directory:
        programs = Path(directory) / "bin"
        subprocess.run([ensure(version), "-m", "venv", directory], check=True)
        install = [programs / "python", "-m", "pip", "--disable-pip-version-check", "--quiet", "install"]
        locks = ["-r", ROOT / "requirements/build.txt", "-r", ROOT / "requirements/node.txt"]
        subprocess.run([*install, "--require-hashes", "--no-compile", *locks], check=True)
        subprocess.run([*install, "--no-deps", "--no-build-isolation", "--editable", ROOT], check=True)
        subprocess.run([programs / "kingbus", "demo", "--check", *arguments], check=True)


def main() -> None:
    for version, release in VERSIONS.items():
        print(f"conda-forge's Python {release}", flush=True)
        try:
            check_demo(version, sys.argv[1:])
        except (ToolMissing, subprocess.CalledProcessError) as error:
            sys.exit(str(error))


if __name__ == "__main__":
    main()
