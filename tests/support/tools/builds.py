"""Builds the tests' own programs into ``$KINGBUS_CACHE/clients``, and again when their sources change."""

import hashlib
import shutil
from collections.abc import Callable
from pathlib import Path

from kingbus_node.demo.servers.releases import cache_directory, locked


def ensure_built(source: Path, name: str, build: Callable[[Path], None]) -> Path:
    """Return a copy of the directory `source` in which `build` has run."""
    files = sorted(path for path in source.rglob("*") if path.is_file())
    digest = hashlib.sha256(b"".join(path.read_bytes() for path in files)).hexdigest()[:16]
    directory = cache_directory().parent / "clients" / f"{name}-{digest}"
    with locked(directory.parent / f"{name}.lock"):
        if not directory.is_dir():
            partial = directory.with_name(directory.name + ".partial")
            shutil.rmtree(partial, ignore_errors=True)
            shutil.copytree(source, partial)
            build(partial)
            partial.rename(directory)
    return directory
