"""Node processes that run either a release or the working tree."""

import io
import os
import shutil
import subprocess
import tarfile
import zlib
from collections.abc import Iterable, Mapping
from contextlib import suppress
from enum import StrEnum
from pathlib import Path

import pytest
from support.commands import run
from support.forking.client import allow_release
from support.nodes.processes import ClusterProcess, NodeProcess
from support.nodes.usage import children
from support.paths import ROOT
from support.testbeds.fixtures import Pool
from support.tools import cache_directory

from kingbus_node.demo.nodes.node_process import Settings, SourceServer
from kingbus_node.demo.servers.releases import locked
from kingbus_node.demo.waiting import wait_until

RELEASES = {
    "531b651": "531b6517ced73562a5d618c73cd399ea0c357f1e",
    "aecb160": "aecb160266e0c48a08fa4541e116fcb665ee2962",
    "ba3d801": "ba3d8019bbbe5f05dab712f77da91025ee6a73dd",
    "40b5b9f": "40b5b9fd89bce625d84e4d1caeaac2746898325a",
    "e207f4d": "e207f4dbadc917accea0099b62af1f10a2ae6cb9",
    "f5ff871a": "f5ff871aa650b0e681df6894954a6e111280554f",
    "d28c3807": "d28c3807d6ecc2c75f9355c3274cf21688d29820",
    "bd762f983": "bd762f98365018a1eb956983d85b0741dfa8e560",
}
"""The commit of each release, oldest first. The stored data of all must open. Only `LATEST` runs beside this tree."""
*EARLIER, LATEST = RELEASES
FIRST = EARLIER[0]
BEFORE_BACKUPS = ("531b651", "aecb160")
"""The releases that also lack sources without GTIDs, table filters, and the commands that fill or rewind a server."""
WITH_BACKUPS = tuple(release for release in RELEASES if release not in BEFORE_BACKUPS)
BEFORE_UNDO = (*BEFORE_BACKUPS, "ba3d801")
"""The releases that also lack fingerprints, drains, automatic rewinds, groups, and one shared file in `cluster/`."""
WITH_UNDO = tuple(release for release in RELEASES if release not in BEFORE_UNDO)
BEFORE_CLONES = (*BEFORE_UNDO, "40b5b9f")
"""The releases that also lack the route in the log, resumed loads, spares, and the expiry of archived binlogs."""
WITH_CLONES = tuple(release for release in RELEASES if release not in BEFORE_CLONES)
BEFORE_DOUBTS = (*BEFORE_CLONES, "e207f4d")
"""The releases that also lack the route for reads, and the records of comparisons and of what a load may delete."""
WITH_DOUBTS = tuple(release for release in RELEASES if release not in BEFORE_DOUBTS)
BEFORE_TUNING = (*BEFORE_DOUBTS, "f5ff871a")
"""The releases that also lack parallel apply, doubts about single transactions, audit lines, the read-only token and
the chart kingbus-mysql.
"""
WITH_TUNING = tuple(release for release in RELEASES if release not in BEFORE_TUNING)
BEFORE_STANDBYS = (*BEFORE_TUNING, "d28c3807")
"""The releases that also lack standby clusters, and the list of combinations in which parallel apply is safe."""
WITH_STANDBYS = tuple(release for release in RELEASES if release not in BEFORE_STANDBYS)

_MARKER_FILE = Path("kingbus_node/__init__.py")
_ADDED_CODE = """
import os as _os

# A child process does not report its version number, but /proc shows the files that it has open.
_os.open(__file__, _os.O_RDONLY)

# aecb160 needs a function that some builds of Python lack, such as conda-forge's.
if not hasattr(_os, "memfd_create"):
    import ctypes as _ctypes

    _os.memfd_create = lambda name: _ctypes.CDLL(None).memfd_create(name.encode(), 1)  # MFD_CLOEXEC
"""
"""The only change to the released code."""


class Version(StrEnum):
    """The code that a node runs: OLD is a release, NEW is the working tree."""

    OLD = "old"
    NEW = "new"

    @property
    def other(self) -> Version:
        return Version.NEW if self is Version.OLD else Version.OLD


def earlier_ones_long(releases: Iterable[str]) -> list[object]:
    """Return `releases` as test parameters, of which CI runs only `LATEST`."""
    return some_long(releases, *EARLIER)


def some_long(releases: Iterable[str], *long: str) -> list[object]:
    """Return `releases` as test parameters, of which CI leaves out those in `long`."""
    return [pytest.param(name, marks=pytest.mark.long) if name in long else name for name in releases]


def released_file(release: str, path: str) -> str:
    """Return the text of a file of the repository, as one of `RELEASES` had it."""
    return run("git", "-C", ROOT, "show", f"{RELEASES[release]}:{path}").stdout


def export_folder(release: str, path: str, target: Path) -> Path:
    """Write a folder of the repository, as one of `RELEASES` had it, to `target`, and return that."""
    exported = run("git", "-C", ROOT, "archive", f"{RELEASES[release]}:{path}", text=False).stdout
    with tarfile.open(fileobj=io.BytesIO(exported)) as archive:
        archive.extractall(target)
    return target


def released_code(release: str) -> Path:
    """Return the import root of one of `RELEASES`, exported from git into the cache on first use.

    Raises RuntimeError if the repository lacks the commit.
    """
    target = cache_directory() / f"kingbus-node-{release}-{zlib.crc32(_ADDED_CODE.encode()):08x}"
    with locked(target.with_suffix(".lock")):
        if target.is_dir():
            return target
        command = ["git", "-C", str(ROOT), "archive", f"{RELEASES[release]}:node"]
        export = subprocess.run(command, capture_output=True, check=False)
        if export.returncode:
            raise RuntimeError(
                f"cannot export release {release} from git: {export.stderr.decode(errors='replace').strip()}. "
                "These tests need the full history; in a shallow clone, run `git fetch --unshallow`"
            )
        partial = target.with_suffix(".partial")
        shutil.rmtree(partial, ignore_errors=True)
        with tarfile.open(fileobj=io.BytesIO(export.stdout)) as archive:
            archive.extractall(partial)
        with (partial / _MARKER_FILE).open("a") as file:
            file.write(_ADDED_CODE)
        return partial.rename(target)


def released_environment(release: str, base: Mapping[str, str] = os.environ) -> dict[str, str]:
    """Return the environment in which Python imports the code of `release`."""
    allow_release(root := released_code(release))
    return {**base, "PYTHONPATH": str(root)}


class VersionedNode(NodeProcess):
    """A cluster node on loopback. A change of `version` takes effect at its next start."""

    def __init__(
        self, source: SourceServer, directory: Path, version: Version, settings: Settings, release: str = LATEST
    ) -> None:
        """Name the node after `directory`. `release` is what it runs while `version` is OLD."""
        super().__init__(source, directory, name=directory.name, settings=settings)
        self.version = version
        self.release = release
        self.standalone = False

    def __repr__(self) -> str:
        return f"<{self.name} ({self.version} code) port={self.port} admin={self.admin_port} {self.directory}>"

    def configuration(self) -> dict[str, dict[str, object]]:
        # The token makes forwarded commands carry their proof.
        admin: dict[str, object] = {"listen": f"127.0.0.1:{self.admin_port}", "token_file": "token"}
        return super().configuration() | {"admin": admin}

    def _spawn(self, command, environment):
        if self.version is Version.OLD:
            environment = released_environment(self.release, environment)
        return super()._spawn(command, environment)

    def check_version(self) -> None:
        """Raise Timeout unless the core process and all its children run the code of `version`."""

        def versions() -> set[Version]:
            return {_version_of(pid, self.release) for pid in (self.pid, *children(self.pid))}

        # A child that has just started may not have imported anything yet.
        what = f"all processes of {self!r} to run the {self.version} code"
        wait_until(lambda: versions() == {self.version}, 60, what, found=lambda: str(versions()))


def cluster_of(pool: Pool, source: SourceServer, nodes: list[VersionedNode]) -> ClusterProcess:
    """Return a cluster of `nodes`, not started yet. The pool kills them and reports their logs."""
    cluster = ClusterProcess(source, pool.directory, size=0)
    cluster.nodes += nodes
    for node in nodes:
        pool.own(node)
    return cluster


def _version_of(pid: int, release: str) -> Version:
    marker = released_code(release) / _MARKER_FILE
    with suppress(FileNotFoundError, ProcessLookupError):
        for descriptor in Path(f"/proc/{pid}/fd").iterdir():
            with suppress(FileNotFoundError):
                if descriptor.readlink() == marker:
                    return Version.OLD
    return Version.NEW
