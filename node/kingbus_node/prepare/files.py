"""The files of a cluster: a node's configuration, the passwords and the servers' public keys.

At first they are in the directory itself, where one node can run. ``kingbus setup`` copies them into a directory for
each host. From then on those copies count, because people edit them, and a change goes into all of them.
"""

from __future__ import annotations

import copy
import hashlib
import re
import secrets
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

import yaml
from cryptography.hazmat.primitives import serialization

from kingbus_node.config.loader import parse, read_document
from kingbus_node.config.schema import Config
from kingbus_node.dbserver.client.auth_plugins import parse_keys
from kingbus_node.store.durable import fsync_directory
from kingbus_node.util.files import whole_file
from kingbus_node.util.pem import read_pem

CONFIGURATION: Final = "kingbus.yaml"
SOURCE_PASSWORD: Final = "source.password"
SOURCE_CA: Final = "source-ca.pem"
PUBLIC_KEYS: Final = "source.pem"
USERS: Final = "users.yaml"
MANIFESTS: Final = "kubernetes"
REPLICAS_USER: Final = "repl"
REPLICAS_PASSWORD: Final = f"{REPLICAS_USER}.password"
TRIAL_DATA: Final = "data"
"""The data directory, beside its configuration, of a node that is tried without being installed."""

Document = dict[str, Any]
"""YAML that people may have edited."""


def known_hosts(directory: Path) -> list[str]:
    """Return the hosts that ``kingbus setup`` has written to this directory."""
    return sorted(path.parent.name for path in directory.glob(f"*/{CONFIGURATION}"))


def read_configuration(home: Path) -> tuple[Document, Config]:
    """Return a directory's configuration as it is written, and validated with absolute paths. Raises ConfigError."""
    document = read_document(home / CONFIGURATION)
    config = parse(document, home.absolute(), {}, where=str(home / CONFIGURATION))
    assert isinstance(document, dict)  # or `parse` would have refused it
    return document, config


def replicas_account() -> dict[str, bytes]:
    """Return the files of a new account with which replicas log in to the nodes."""
    allowed = "REPLICATION SLAVE, REPLICATION CLIENT"
    user = f"- {{user: {REPLICAS_USER}, password_file: {REPLICAS_PASSWORD}, privileges: [{allowed}]}}\n"
    return {REPLICAS_PASSWORD: secrets.token_urlsafe(18).encode(), USERS: user.encode()}


def to_yaml(document: Mapping[str, object]) -> bytes:
    return yaml.safe_dump(document, sort_keys=False, default_flow_style=None, width=1000).encode()


def fingerprint(pem: str) -> str:
    """Return what ``openssl pkey -pubin -outform DER | sha256sum`` prints for a public key."""
    key = serialization.load_pem_public_key(pem.encode())
    der = key.public_bytes(serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo)
    return hashlib.sha256(der).hexdigest()


def read_certificates(path: Path) -> bytes:
    """Return only the certificates of a PEM file, which may also hold a private key. Raises OSError."""
    blocks = re.finditer(rb"-----BEGIN ([A-Z0-9 ]*CERTIFICATE)-----.*?-----END \1-----", read_pem(path), re.DOTALL)
    return b"".join(block[0] + b"\n" for block in blocks)


def create_private_directory(directory: Path) -> None:
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    if not (ignore := directory / ".gitignore").exists():
        ignore.write_text("*\n")  # keeps the secrets out of a surrounding Git repository


def write_private(path: Path, content: bytes, mode: int = 0o600) -> None:
    """Replace a file atomically and durably with one that only its owner can read."""
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    with whole_file(path, mode, temporary=f".{path.name}.tmp") as file:
        file.write(content)
    fsync_directory(path.parent)


class ClusterFiles:
    """A cluster's directory, and the changes to it, which wait for `write`. Methods raise ConfigError and OSError."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.hosts = known_hosts(directory)
        self._homes = [directory / host for host in self.hosts]
        if not self.hosts or (directory / CONFIGURATION).exists():
            self._homes.append(directory)
        self.home = self._homes[0]
        self.changes: dict[Path, bytes] = {}
        self._documents = {home: read_configuration(home)[0] for home in self._homes if (home / CONFIGURATION).exists()}
        self._stored = copy.deepcopy(self._documents)

    @property
    def exists(self) -> bool:
        return bool(self._documents)

    @property
    def config(self) -> Config:
        """The configuration with the changes so far. Its paths are absolute."""
        return parse(self._documents[self.home], self.home.absolute(), {}, where=str(self.home / CONFIGURATION))

    def create(self, document: Document) -> None:
        self._documents[self.home] = document
        self.changes[self.home / CONFIGURATION] = to_yaml(document)

    def change_source(self, edit: Callable[[Document], None]) -> None:
        """Edit the section ``source`` of each configuration. One that stays the same keeps its comments."""
        for home, document in self._documents.items():
            before = copy.deepcopy(document)
            edit(document["source"])
            if document != before:
                self.changes[home / CONFIGURATION] = to_yaml(document)

    def shown(self, path: Path) -> Path:
        """Return a path of `config` as the user would type it."""
        return self.home / self._relative(path)

    def read(self, path: Path) -> bytes | None:
        """Return what a file of `config` will hold, or None if it does not exist."""
        file = self.shown(path)
        return self.changes.get(file, file.read_bytes() if file.exists() else None)

    def add(self, path: Path, content: bytes) -> None:
        """Create a file of `config` wherever it is missing."""
        for file in (home / self._relative(path) for home in self._homes):
            if not file.exists():
                self.changes.setdefault(file, content)

    def add_keys(self, path: Path, keys: Sequence[str]) -> None:
        """Append the public keys that a file of `config` lacks."""
        for file in (home / self._relative(path) for home in self._homes):
            old = read_pem(file) if file.exists() else b""
            new = [key.strip() for key in dict.fromkeys(keys) if parse_keys(key.encode())[0] not in parse_keys(old)]
            if new:
                self.changes[file] = b"".join(part + b"\n" for part in (old.strip(), *map(str.encode, new)) if part)

    def _relative(self, path: Path) -> Path:
        home = self.home.absolute()
        return path.relative_to(home) if path.is_relative_to(home) else path

    def write(self) -> None:
        """Write the changes, each configuration after the files that it names."""
        self._write(self.changes)

    def write_without_failover(self) -> None:
        """Write the changes, except for those that tell the nodes about failover, also on Kubernetes."""
        changes = {path: content for path, content in self.changes.items() if path.parent.name != MANIFESTS}
        for home, document in self._documents.items():
            stored = self._stored.get(home, {"source": {}})
            source = {name: value for name, value in document["source"].items() if name != "failover"}
            source |= {name: value for name, value in stored["source"].items() if name == "failover"}
            if (held := {**document, "source": source}) == stored:
                changes.pop(home / CONFIGURATION, None)
            else:
                changes[home / CONFIGURATION] = to_yaml(held)
        self._write(changes)

    def _write(self, changes: Mapping[Path, bytes]) -> None:
        create_private_directory(self.directory)
        for path in sorted(changes, key=lambda path: path.name == CONFIGURATION):
            write_private(path, changes[path])
