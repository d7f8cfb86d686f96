"""conda-forge's Pythons. They are built against an old C library and old kernel headers, and so lack some functions.

As a program (`make test-conda`), it installs Kingbus on each and runs `kingbus demo --check` with the given arguments.
"""

from __future__ import annotations

import subprocess
import sys
import tempfile
from pathlib import Path

from support.paths import ROOT
from support.tools import ToolMissing, from_conda

VERSIONS = {"3.11": "3.11.15", "3.14": "3.14.4"}
"""The oldest and the newest supported Python, and the release of each that is fetched."""


def ensure(version: str) -> Path:
    """Return the interpreter of one of `VERSIONS`, fetching it on first use. Raises ToolMissing."""
    return from_conda("python", VERSIONS[version]) / "python"


def check_demo(version: str, arguments: list[str]) -> None:
    """Install the node's locked dependencies and Kingbus, and run the demo. Raises CalledProcessError."""
    with tempfile.TemporaryDirectory(prefix="kingbus-conda-") as directory:
        programs = Path(directory) / "bin"
        subprocess.run([ensure(version), "-m", "venv", directory], check=True)
        install = [programs / "python", "-m", "pip", "--disable-pip-version-check", "--quiet", "install"]
        locked = ["-r", ROOT / "requirements/build.txt", "-r", ROOT / "requirements/node.txt"]
        subprocess.run([*install, "--require-hashes", "--no-compile", *locked], check=True)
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
