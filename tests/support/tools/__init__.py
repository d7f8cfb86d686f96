"""Programs that tests run, unpacked from Debian or conda-forge packages.

Like the database servers, they are kept in a cache folder outside the tree and are never installed.
"""

import os
import shutil
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from pathlib import Path

from kingbus_node.demo.servers import conda
from kingbus_node.demo.servers.packages import PackageError, unpack
from kingbus_node.demo.servers.releases import locked

SUITE = "trixie"
"""The Debian release whose packages are used."""
_CONDA_AS_OF = datetime(2026, 6, 1, tzinfo=UTC)
"""Newer conda-forge packages are ignored, so that every machine resolves the same dependencies."""


class ToolMissing(Exception):
    """A program is missing and cannot be fetched. The message says what to do."""


def cache_directory(environ: Mapping[str, str] = os.environ) -> Path:
    """Return the cache directory: `$KINGBUS_CACHE/tools`, by default `~/.cache/kingbus/tools`."""
    return Path(environ.get("KINGBUS_CACHE") or Path.home() / ".cache" / "kingbus").expanduser().resolve() / "tools"


def unpacked(name: str, packages: Sequence[str], bare: Sequence[str] = (), suite: str = SUITE) -> Path:
    """Return a cached root directory with `packages`, their dependencies and `bare`. Raises ToolMissing."""
    root = cache_directory() / f"{name}-{suite}"
    with locked(root.with_name(root.name + ".lock")):
        if not root.is_dir():
            new = root.with_name(root.name + ".new")
            try:
                unpack(suite, packages, bare, new, lambda _text: None)
            except PackageError as error:
                raise ToolMissing(f"expected Debian's package of {name}: {error}") from error
            for directory in ("bin", "lib", "lib64"):
                if not (new / directory).exists():
                    (new / directory).symlink_to(f"usr/{directory}")
            new.rename(root)
    return root


def from_conda(name: str, version: str, *also: str, as_of: datetime = _CONDA_AS_OF) -> Path:
    """Return the `bin` folder of a conda-forge package, fetching it on first use. Raises ToolMissing.

    `also` names further packages of the same version.
    """
    root = cache_directory() / f"{name}-{version}"
    with locked(root.with_name(root.name + ".lock")):
        if not (root / "complete").exists():
            shutil.rmtree(root, ignore_errors=True)
            packages = [f"{package} =={version}" for package in (name, *also)]
            try:
                conda.unpack(packages, root, lambda _text: None, as_of=as_of)
            except PackageError as error:
                raise ToolMissing(f"could not fetch {name} {version}: {error}") from error
            (root / "complete").touch()
    return root / "bin"
