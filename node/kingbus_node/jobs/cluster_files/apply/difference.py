"""Compares a host's files with those that it should have, and with those that were last installed there."""

import hashlib
import json
import re
from collections.abc import Collection, Mapping
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Self

from kingbus_node.jobs.cluster_files import layout
from kingbus_node.jobs.cluster_files.apply.machine import InstalledFile
from kingbus_node.jobs.cluster_files.files import CONFIGURATION, write_private
from kingbus_node.jobs.cluster_files.layout import settings_of
from kingbus_node.source.settings import KEYS


@dataclass(slots=True)
class HostRecord:
    """The files that this directory has installed on a host.

    `digests`: for each file, the contents that it may have there: two while it is being replaced.
    `new_settings`, `new_unit`: the running node may have started before these were installed.
    `unstored`: the edited keys of ``source`` that the cluster metadata may not have yet.
    """

    digests: dict[str, list[str]] = field(default_factory=dict)
    new_settings: bool = False
    new_unit: bool = False
    unstored: list[str] = field(default_factory=list)

    @classmethod
    def read(cls, home: Path) -> Self:
        """Return the record in a host's directory, or an empty one if that is missing or damaged."""
        try:
            stored = json.loads(_record_file(home).read_bytes())
            unstored = [key for key in stored["unstored"] if key in KEYS]
            return cls(dict(stored["digests"]), stored["new_settings"], stored["new_unit"], unstored)
        except FileNotFoundError, ValueError, LookupError, TypeError:  # as for a host of an earlier release
            return cls()

    def write(self, home: Path) -> None:
        if self != self.read(home):
            write_private(_record_file(home), json.dumps(asdict(self), indent=1).encode())


def _record_file(home: Path) -> Path:
    return home / layout.PRIVATE / "installed.json"


@dataclass(slots=True)
class FileDifference:
    """The files to send and to remove. Of those, `changed_there` were changed on the host, and `unknown` may be."""

    send: list[str] = field(default_factory=list)
    remove: list[str] = field(default_factory=list)
    changed_there: list[str] = field(default_factory=list)
    unknown: list[str] = field(default_factory=list)

    def __bool__(self) -> bool:
        return bool(self.send or self.remove)


def compare(
    wanted: Mapping[str, InstalledFile], found: Mapping[str, InstalledFile], known: Mapping[str, list[str]]
) -> FileDifference:
    """Compare the files in the cluster's directory with those `found` on a host. `known`: `HostRecord.digests`."""
    difference = FileDifference()
    for name in sorted({*wanted, *known}):
        here = wanted.get(name)
        there = found.get(name)
        if here is None and there is None:  # it was installed once, and is now gone on both sides
            continue
        if here is None:
            difference.remove.append(name)
        elif there is None or there.digest != here.digest:
            difference.send.append(name)
        else:
            continue
        if there is None or there.digest in known.get(name, ()):  # the host loses nothing of its own
            continue
        # A file that is not in the record, as on a host of an earlier release, is judged by its age. If the host's is
        # the newer one, it was changed there. Otherwise nothing tells.
        if name not in known and here is not None and here.modified >= there.modified:
            difference.unknown.append(name)
        else:
            difference.changed_there.append(name)
    return difference


def appended_versions(content: bytes, known: Collection[str]) -> list[str]:
    """Return the digests of the files between a `known` one and `content`, if that only has further lines.

    A loop that appends to ``cluster/HOST/FILE`` and copies it leaves such a file on each host, and replacing it loses
    nothing.
    """
    versions = list[str]()
    so_far = hashlib.sha256()
    for part in re.split(b"(\n)", content):
        so_far.update(part)
        if versions or so_far.hexdigest() in known:
            versions.append(so_far.hexdigest())
    return versions


def digest(name: str, content: bytes) -> str:
    """Return a file's SHA-256 digest; for the configuration, that of its settings, whatever their order and style."""
    if name == CONFIGURATION:
        content = repr(sorted(settings_of(content).items())).encode()
    return hashlib.sha256(content).hexdigest()
