"""conda-forge's Python. It is built against an old C library and old kernel headers, and so lacks some functions.

As a program (`make test-conda`), it installs Kingbus on it and runs `kingbus demo` with the given arguments.
"""

import subprocess
import sys
import tempfile
from datetime import UTC, datetime
from pathlib import Path

from kingbus_node.demo.servers import conda
from kingbus_node.demo.servers.packages import PackageError
from support.paths import ROOT
from support.tools import ToolMissing, from_conda

VERSION = "3.15.1"
_AS_OF = datetime(2027, 1, 8, tzinfo=UTC)
_IN_IMAGES = Path("/opt/python")


def ensure() -> Path:
    """Return the interpreter, fetching it on first use. Raises ToolMissing."""
    return from_conda("python", VERSION, as_of=_AS_OF) / "python"


def add_to_image(root: Path) -> None:
    """Add Python to the root file system of a Debian, whose own Python is too old for Kingbus. Raises ToolMissing."""
    target = root / _IN_IMAGES.relative_to("/")
    try:
        conda.unpack([f"python =={VERSION}"], target, lambda _text: None, as_of=_AS_OF, used_at=_IN_IMAGES)
    except PackageError as error:
        raise ToolMissing(f"could not fetch Python {VERSION}: {error}") from error
    for name in ("python", "python3"):
        (root / "usr/local/bin" / name).symlink_to(_IN_IMAGES / "bin/python3")
    # Trust the system's authorities, as a distribution's Python does.
    (target / "ssl/cacert.pem").unlink()
    (target / "ssl/cacert.pem").symlink_to("/etc/ssl/certs/ca-certificates.crt")


def check_demo(arguments: list[str]) -> None:
    """Install the node's locked dependencies and Kingbus, and run the demo. Raises CalledProcessError."""
    with tempfile.TemporaryDirectory(prefix="kingbus-conda-") as directory:
        programs = Path(directory) / "bin"
        subprocess.run([ensure(), "-m", "venv", directory], check=True)
        install = [programs / "python", "-m", "pip", "--disable-pip-version-check", "--quiet", "install"]
        locks = ["-r", ROOT / "requirements/build.txt", "-r", ROOT / "requirements/node.txt"]
        subprocess.run([*install, "--require-hashes", "--no-compile", *locks], check=True)
        subprocess.run([*install, "--no-deps", "--no-build-isolation", "--editable", ROOT], check=True)
        subprocess.run([programs / "kingbus", "demo", *arguments], check=True)


def main() -> None:
    print(f"conda-forge's Python {VERSION}", flush=True)
    try:
        check_demo(sys.argv[1:])
    except (ToolMissing, subprocess.CalledProcessError) as error:
        sys.exit(str(error))


if __name__ == "__main__":
    main()
