"""Brings one host's files from the cluster's directory to that host."""

import time
from collections.abc import Mapping
from dataclasses import replace
from typing import Final

from kingbus_node.cluster.transport.certificates import KEY
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.jobs.cluster_files import layout
from kingbus_node.jobs.cluster_files.apply.difference import (
    FileDifference,
    HostRecord,
    appended_versions,
    compare,
    digest,
)
from kingbus_node.jobs.cluster_files.apply.machine import Inspection, InstalledFile, Machine
from kingbus_node.jobs.cluster_files.files import CONFIGURATION, ClusterFiles
from kingbus_node.jobs.cluster_files.layout import settings_of
from kingbus_node.jobs.cluster_files.yaml_edit import to_yaml
from kingbus_node.util.files import is_file

_HEADER: Final = b"# Installed by `kingbus config apply`. Make changes in the cluster's directory, not here.\n"
_IDENTITY: Final = {"token", f"{layout.PEER}/{KEY}"}


class Delivery:
    """Delivers the files of one host. Call `inspect`, then `stage` and `commit`. Methods raise MachineError and
    OSError.

    :ivar record: what this directory has installed on the host before
    :ivar found: what the last `inspect` has found there
    :ivar difference: the files to send and to remove
    """

    def __init__(self, files: ClusterFiles, host: str, machine: Machine) -> None:
        self._files = files
        self._host = host
        self._home = files.directory / host
        self.machine = machine
        self.record = HostRecord.read(self._home)
        self.found = Inspection("", {}, None)
        self.difference = FileDifference()
        self._contents: dict[str, bytes] = {}

    @property
    def is_running(self) -> bool:
        return self.found.service == "active"

    @property
    def changed_keys(self) -> list[str]:
        """The settings in which the host's configuration differs."""
        return layout.differing_keys(settings_of(self._contents[CONFIGURATION]), self.installed_settings)

    @property
    def installed_settings(self) -> layout.Settings:
        return settings_of(self.found.configuration or b"")

    def inspect(self) -> None:
        """Compare the host with the cluster's directory, including the changes that wait there. Changes nothing."""
        settings = settings_of(to_yaml(self._files.document(self._host)))
        self._contents = self._files.contents(self._host) | {CONFIGURATION: _HEADER + to_yaml(layout.nest(settings))}
        self._refuse_foreign_keys()
        self.found = self.machine.inspect(sorted({*self._contents, *self.record.digests}))
        found = dict(self.found.files)
        # The configuration is compared by its settings, and the host has sent the digest of its text.
        if self.found.configuration is not None and CONFIGURATION in found:
            modified = found[CONFIGURATION].modified
            found[CONFIGURATION] = InstalledFile(digest(CONFIGURATION, self.found.configuration), modified)
        wanted = {
            name: InstalledFile(digest(name, data), self._modified(name, data)) for name, data in self._contents.items()
        }
        self._record_appended_versions(found)
        difference = compare(wanted, found, self.record.digests)
        self.difference = difference
        # A running node with another admin token and another peer key, neither installed from here, belongs to another
        # cluster. Its files count as edited on the host, so that only --overwrite replaces them.
        if self.is_running and set(difference.unknown) >= _IDENTITY:
            difference.changed_there += difference.unknown
            difference.unknown = []
        # A file that the host already has counts as installed from here.
        self.record.digests |= {name: [file.digest] for name, file in wanted.items() if name not in difference.send}

    def _record_appended_versions(self, found: Mapping[str, InstalledFile]) -> None:
        """Count a host's file as installed from here if it lies between a recorded version and the wanted one.

        That happens when a script appends lines to the file in the directory, and copies it to the host itself.
        """
        for name, known in self.record.digests.items():
            if name not in found or found[name].digest in known:
                continue
            if found[name].digest in appended_versions(self._contents.get(name, b""), known):
                known.append(found[name].digest)

    def _modified(self, name: str, content: bytes) -> float:
        """Return when the host's directory got this content: now, if it is still to be written there."""
        path = self._home / name
        is_stored = is_file(path) and digest(name, path.read_bytes()) == digest(name, content)
        return path.stat().st_mtime if is_stored else time.time()

    def _refuse_foreign_keys(self) -> None:
        """Refuse to send the CA's key or another host's, under whatever name."""
        top = self._files.directory
        own = {path.read_bytes().strip() for path in (self._home / layout.PEER).glob("*.key")}
        authorities = list(top.glob("*/ca.key"))
        for path in (*authorities, *top.glob(f"*/{layout.PEER}/*.key")):
            key = path.read_bytes().strip()
            names = [name for name, content in self._contents.items() if key and key in content]
            # A host's own key is allowed, even if other hosts have the same one.
            if names and (path in authorities or key not in own):
                raise OperationError(
                    f"{self._host} would get the private key {path}, as {names[0]}",
                    Reason.CONFIGURATION,
                    advice=f"Give that host a key of its own, in {self._home / layout.PEER}",
                )

    def save_record(self) -> None:
        self.record.write(self._home)

    def stage(self) -> list[str]:
        """Let the host check its new files, and return its warnings."""
        files = {name: self._contents[name] for name in self.difference.send}
        return self.machine.stage(files, self.difference.remove, self._home / layout.PRIVATE / "outgoing")

    def commit(self) -> None:
        """Replace the host's files with the staged ones."""
        record = self.record
        difference = self.difference
        new = {name: [digest(name, content)] for name, content in self._contents.items()}
        # After a kill, a file there may be the old one or the new one, and a restart may be due. An `unknown` file
        # stays out of the record, or a repeat would take it for one that was changed there.
        recorded = [name for name in difference.send if name not in difference.unknown]
        record.digests |= {name: [*record.digests.get(name, ()), *new[name]] for name in recorded}
        record.new_settings |= CONFIGURATION in difference.send
        record.new_unit |= layout.UNIT in difference.send
        self.save_record()
        self.machine.commit(difference.send, difference.remove, [*difference.changed_there, *difference.unknown])
        record.digests = new
        self.save_record()

    def start(self) -> None:
        self.machine.start()
        self.found = replace(self.found, service="active")
        self.note_started()

    def note_started(self) -> None:
        """Record that the node has read the installed files at its start."""
        self.record.new_settings = False
        self.record.new_unit = False
        self.save_record()
