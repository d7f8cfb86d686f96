"""The read-only token of a BinlogCluster, as ``kubectl kingbus passwords`` changes it.

The pods read it from the Secret ``<name>-admin``. The operator keeps whatever value it finds there, and copies it to
``<name>-read-token``.
"""

from pathlib import Path
from typing import Final

from kingbus_node.dbserver.dba.errors import Reason
from kingbus_node.jobs.cluster_files.files import Document
from kingbus_node.jobs.cluster_files.kubectl import KubectlError
from kingbus_node.jobs.cluster_files.spec_secrets import SecretKey, Secrets
from kingbus_node.util.files import exists
from kingbus_node.util.problems import Problem
from kingbus_node.util.read_token import READ_TOKEN, read_token_secret
from kingbus_node.util.rotating import companions

_KEYS: Final = (READ_TOKEN, *map(str, companions(Path(READ_TOKEN))))


class SpecReadToken:
    """Reads a BinlogCluster's read-only token at once, and stores its changes. Methods raise OperationError."""

    def __init__(self, cluster: Document, secrets: Secrets) -> None:
        name = cluster["metadata"]["name"]
        self._secrets = secrets
        self._admin_secret = f"{name}-admin"
        self.place = SecretKey(self._admin_secret, READ_TOKEN)
        """Where people find the token."""
        self.values: dict[str, bytes] = {}
        """The token and the files of its rotation, by name."""
        self.obstacle: Problem | None = None
        """Why a command cannot change the token."""
        try:
            stored = secrets.values(self._admin_secret)
            if secrets.belongs_to(read_token_secret(name), cluster):  # the operator's copy, if it has made one
                self.place = SecretKey(read_token_secret(name), "token")
        except KubectlError as error:  # the user may still have the rights to change other secrets
            self.obstacle = Problem(error.reason, "it cannot be read", cause=error.problem)
            return
        self.values = {key: stored[key] for key in _KEYS if key in stored}
        if READ_TOKEN not in self.values:
            self.obstacle = Problem(
                Reason.OLD_RELEASE, "the operator has not created one", advice="Upgrade the operator first"
            )

    def store(self, directory: Path) -> None:
        """Give the Secret the token's files in `directory`."""
        values = {key: (directory / key).read_bytes() for key in _KEYS if exists(directory / key)}
        if values != self.values:
            self._secrets.store_keys(self._admin_secret, {key: values.get(key) for key in _KEYS})
            self.values = values

    def is_copied(self, secrets: Secrets) -> bool:
        """Return whether `place` has the current token, according to newly read `secrets`."""
        return secrets.values(self.place.secret).get(self.place.key) == self.values[READ_TOKEN]
