"""The progress of each secret's change, which a later run resumes.

Each file of a secret has two `companions`: files with the old and the new value, which the nodes both accept. They
exist from before any server has the new value until none has the old one. The phases stay with the cluster's files,
and the nodes do not get them.
"""

import json
from collections.abc import Iterable
from dataclasses import dataclass, field
from enum import StrEnum, auto
from pathlib import Path
from typing import Final

from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.jobs.changes.passwords.inventory import Secret
from kingbus_node.jobs.cluster_files.files import ClusterFiles
from kingbus_node.util.rotating import companions

RECORD: Final = "rotation.json"


class ChangePhase(StrEnum):
    """The step that a secret's change has reached. The values are stored."""

    ACCEPTING = auto()  # the servers and the nodes are learning the new secret; all clients use the old one
    SWITCHING = auto()  # all accept both, and the clients are getting the new one
    WAITING = auto()  # the command has finished, and left the old one valid for clients that it cannot change
    DISCARDING = auto()  # the servers and the nodes are forgetting the old secret


@dataclass(slots=True)
class SecretChange:
    """The change of one secret.

    `old` is None if an interrupted discard has already removed the old value from the servers and from the cluster's
    files. Only the nodes may then still know it.
    """

    secret: Secret
    phase: ChangePhase
    old: bytes | None = field(repr=False)
    new: bytes = field(repr=False)


class RotationProgress:
    """The changes that have begun. Methods raise OperationError and OSError. A dry run stores nothing."""

    def __init__(self, files: ClusterFiles, *, dry_run: bool) -> None:
        self._files = files
        self._dry_run = dry_run
        record = files.recall(RECORD)
        try:
            stored = {} if record is None else json.loads(record)
            self._phases = {str(name): ChangePhase(phase) for name, phase in stored.items()}
        except (ValueError, AttributeError) as error:
            raise OperationError(
                f"{files.directory / RECORD} is damaged, or from a later release", Reason.FILE, cause=error
            ) from error

    def current(self, secret: Secret) -> bytes:
        """Return the secret that the clients use."""
        values = {self._read(secret, file) or b"" for file in secret.files}
        if len(values) > 1:
            names = " and ".join(map(self._files.describe, secret.files))
            raise OperationError(
                f"{names} differ, but each of these files should contain {secret}",
                Reason.FILE,
                advice="Give them the same content",
            )
        return values.pop()

    def find(self, secret: Secret) -> SecretChange | None:
        """Return the secret's unfinished change, if it has one."""
        # A secret that cannot be changed, for example because its file is missing, has nothing to resume.
        phase = None if secret.obstacle else self._phases.get(str(secret.owners[0]))
        if phase is None:
            return None
        old, new = (self._read(secret, file) for file in companions(secret.files[0]))
        # In these phases, the secret in the clients' file stays valid, and the other one is to be discarded.
        if phase is ChangePhase.DISCARDING or (phase is ChangePhase.WAITING and old is not None):
            current = self.current(secret)  # a person may have put the old one back
            unwanted = new if current == old else old
            return SecretChange(secret, phase, old=unwanted, new=current)
        # Without the secrets, the record is that of a user who has been removed, and added again.
        return None if old is None or new is None else SecretChange(secret, phase, old, new)

    def begin(self, changes: Iterable[SecretChange]) -> None:
        """Store the secrets, and then that their change has begun."""
        changes = list(changes)
        for change in changes:
            for file in change.secret.files:
                for companion, value in zip(companions(file), (change.old or b"", change.new), strict=True):
                    self._files.set(companion, value)
        self._write_files()
        self.advance(changes, ChangePhase.ACCEPTING)

    def advance(self, changes: Iterable[SecretChange], phase: ChangePhase) -> None:
        """Record that these changes have reached a phase."""
        for change in changes:
            change.phase = phase
            self._phases[str(change.secret.owners[0])] = phase
        self._store()

    def switch(self, changes: Iterable[SecretChange]) -> None:
        """Put the new secrets into the files that clients read."""
        for change in changes:
            for file in change.secret.files:
                self._files.set(file, change.new)

    def forget_old(self, changes: Iterable[SecretChange]) -> None:
        """Delete the files that make nodes accept two secrets."""
        for file in (file for change in changes for file in change.secret.files):
            for companion in companions(file):
                self._files.delete(companion)
        self._write_files()

    def end(self, done: Iterable[SecretChange], waiting: Iterable[SecretChange] = ()) -> None:
        """Record the end of a run, in one step: until then, a repeat must not begin any of its changes again."""
        for change in done:
            del self._phases[str(change.secret.owners[0])]
        self.advance(waiting, ChangePhase.WAITING)

    def _read(self, secret: Secret, file: Path) -> bytes | None:
        content = self._files.read(file)
        try:
            return None if content is None else secret.decode(content)
        except (OSError, ValueError) as error:
            raise OperationError(
                f"{self._files.describe(file)}: expected a text file with {secret}", Reason.FILE
            ) from error

    def _write_files(self) -> None:
        if not self._dry_run:
            self._files.write()

    def _store(self) -> None:
        """Write the record of the phases, or delete it once no change is left."""
        if self._dry_run:
            return
        record = json.dumps(self._phases, indent=2).encode() + b"\n" if self._phases else None
        self._files.remember(RECORD, record)
