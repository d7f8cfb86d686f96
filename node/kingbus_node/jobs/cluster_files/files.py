"""The files of a cluster: a node's configuration, the passwords and the servers' public keys.

At first they are in the directory itself, where one node can run. ``kingbus setup`` adds a directory for each host, as
`layout` describes. Earlier releases gave each host a copy of everything. Until `conversion` has merged those copies,
they count, and a change goes into all of them.
"""

from __future__ import annotations

import contextlib
import copy
import fcntl
import hashlib
import os
import re
import secrets
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from cryptography.hazmat.primitives import serialization

from kingbus_node.config.loader import EXTENDS, ConfigError, extended, parse, read_document, read_settings
from kingbus_node.config.schema import Config, SourceSettings
from kingbus_node.dbserver.client.auth_plugins import parse_keys
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.jobs.cluster_files import layout
from kingbus_node.jobs.cluster_files.yaml_edit import edited_yaml, to_yaml
from kingbus_node.store.durable import fsync_directory
from kingbus_node.util.files import whole_file
from kingbus_node.util.pem import read_pem
from kingbus_node.util.text_files import decode_text
from kingbus_node.util.yaml_text import YamlError, parse_yaml

CONFIGURATION: Final = "kingbus.yaml"
SOURCE_PASSWORD: Final = "source.password"
SOURCE_CA: Final = "source-ca.pem"
PUBLIC_KEYS: Final = "source.pem"
USERS: Final = "users.yaml"
HAPROXY: Final = "haproxy.cfg"
MANIFESTS: Final = "kubernetes"
REPLICAS_USER: Final = "repl"
REPLICAS_PASSWORD: Final = f"{REPLICAS_USER}.password"
TRIAL_DATA: Final = "data"
"""The data directory, beside its configuration, of a node that is tried without being installed."""
RESERVED: Final = (CONFIGURATION, TRIAL_DATA, MANIFESTS, HAPROXY, layout.CERTIFICATES, "env", "replaced")
"""Names in the cluster's directory that are not shared files."""

Document = dict[str, Any]
"""YAML that people may have edited."""

_LOCKED: set[Path] = set()


def known_hosts(directory: Path) -> list[str]:
    """Return the hosts that ``kingbus setup`` has written to this directory."""
    return sorted(path.parent.name for path in directory.glob(f"*/{CONFIGURATION}"))


def read_configuration(home: Path) -> tuple[Document, Config]:
    """Return a directory's configuration as written, and validated with absolute paths. Raises ConfigError."""
    document = read_settings(home / CONFIGURATION)
    config = parse(document, home.absolute(), {}, where=str(home / CONFIGURATION))
    assert isinstance(document, dict)  # or `parse` would have refused it
    return document, config


def replicas_account() -> dict[str, bytes]:
    """Return the files of a new account with which replicas log in to the nodes."""
    allowed = "REPLICATION SLAVE, REPLICATION CLIENT"
    user = f"- {{user: {REPLICAS_USER}, password_file: {REPLICAS_PASSWORD}, privileges: [{allowed}]}}\n"
    return {REPLICAS_PASSWORD: secrets.token_urlsafe(18).encode(), USERS: user.encode()}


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


@contextlib.contextmanager
def locked(directory: Path) -> Iterator[None]:
    """Keep other commands from changing a cluster's directory, if it exists. Re-entrant. Raises OperationError."""
    path = directory.resolve()
    if path in _LOCKED or not path.is_dir():
        yield
        return
    descriptor = os.open(path, os.O_RDONLY)
    try:
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError as error:
            raise OperationError(
                f"another kingbus command is working on {directory}. Wait until it has finished", Reason.BUSY
            ) from error
        _LOCKED.add(path)
        yield
    finally:
        _LOCKED.discard(path)
        os.close(descriptor)


class ClusterFiles:
    """A cluster's directory, and the changes to it, which wait for `write`. Methods raise ConfigError and OSError.

    A file's `path` is one from `config`, or is relative to the configuration.
    """

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.reread()

    def reread(self) -> None:
        """Read the directory again, and forget the changes."""
        directory = self.directory
        self.hosts = known_hosts(directory)
        self.changes: dict[Path, bytes] = {}
        self.deleted: set[Path] = set()
        self._documents = {directory / host: _read_valid(directory / host) for host in self.hosts}
        self.is_shared = not self.hosts or any(map(self.extends, self.hosts))
        """Whether the files in the directory itself count."""
        if self.hosts and self.is_shared:  # valid as a part of the hosts' configurations
            self._documents[directory] = _read_mapping(directory / CONFIGURATION)
        elif self.is_shared and (directory / CONFIGURATION).exists():
            self._documents[directory] = _read_valid(directory)
        self._stored = copy.deepcopy(self._documents)
        self.home = directory
        """The directory whose files stand for those of all nodes."""
        if self.hosts and (not self.is_shared or all(map(self.overrides, self.hosts))):
            self.home = directory / self.hosts[0]

    @property
    def exists(self) -> bool:
        return bool(self._documents)

    @property
    def config(self) -> Config:
        """The configuration with the changes so far. Its paths are absolute."""
        return parse(self._effective(self.home), self.home.absolute(), {}, where=str(self.home / CONFIGURATION))

    def create(self, document: Document) -> None:
        self._documents[self.home] = document
        self.changes[self.home / CONFIGURATION] = to_yaml(document)

    def change_source(self, edit: Callable[[Document], None]) -> None:
        """Edit the section ``source``, as `change_configuration` does."""
        self.change_configuration(lambda document: edit(document["source"]))

    def change_configuration(self, edit: Callable[[Document], None]) -> None:
        """Edit the configuration of every node. `edit` gets each of them, and the shared one."""
        self._documents = self._edited(edit)
        for home in self._documents:
            self.changes.pop(home / CONFIGURATION, None)
        self.changes |= self._texts(self._documents)

    def _edited(self, edit: Callable[[Document], None]) -> dict[Path, Document]:
        documents = {home: copy.deepcopy(self._effective(home)) for home in self._documents}
        for document in documents.values():
            edit(document)
        for home, own in self._documents.items():
            if home != self.directory and EXTENDS in own:
                shared, settings = documents[self.directory], layout.flatten(documents[home])
                follows = layout.flatten(extended(shared, own)) == settings
                documents[home] = own if follows else layout.own_document(settings, layout.flatten(shared))
        return documents

    def _texts(self, documents: Mapping[Path, Document]) -> dict[Path, bytes]:
        """Return the content of each configuration that differs from the stored one."""
        paths = {home / CONFIGURATION: new for home, new in documents.items() if new != self._stored.get(home)}
        return {
            path: edited_yaml(path.read_bytes(), new) if path.parent in self._stored else to_yaml(new)
            for path, new in paths.items()
        }

    def _effective(self, home: Path) -> Document:
        own = self._documents[home]
        return extended(self._documents[self.directory], own) if home != self.directory and EXTENDS in own else own

    def shown(self, path: Path) -> Path:
        """Return a file's path as the user would type it."""
        return self._locate(self.home, self._relative(path))

    def read(self, path: Path) -> bytes | None:
        """Return what a file will hold, or None if it will not exist."""
        return self._content(self.shown(path))

    def change(self, path: Path, edit: Callable[[bytes | None], bytes | None]) -> None:
        """Replace the content of each copy of a file. None stands for a file that does not exist."""
        name = self._relative(path)
        homes = [*([self.directory] if self.is_shared else []), *(self.directory / host for host in self.hosts)]
        for file in dict.fromkeys(self._locate(home, name) for home in homes):
            if (new := edit(old := self._content(file))) == old:
                continue
            self.changes.pop(file, None)
            self.deleted.discard(file)
            if new is None:
                self.deleted.add(file)
            else:
                self.changes[file] = new

    def set(self, path: Path, content: bytes) -> None:
        self.change(path, lambda _: content)

    def add(self, path: Path, content: bytes) -> None:
        """Create a file wherever it is missing."""
        self.change(path, lambda old: content if old is None else old)

    def delete(self, path: Path) -> None:
        self.change(path, lambda _: None)

    def change_yaml(self, path: Path, edit: Callable[[Any], None]) -> None:
        """Edit the value of each copy of a YAML file in place. An empty or missing file is an empty list."""

        def edit_text(old: bytes | None) -> bytes | None:
            try:
                before = parse_yaml(decode_text(old or b"")).value or []
            except YamlError as error:
                raise ConfigError(str(self.shown(path)), [str(error)]) from error
            if isinstance(before, list):  # an edit of one item would leave its repeats
                before = [item for number, item in enumerate(before) if item not in before[:number]]
            edit(after := copy.deepcopy(before))
            return old if after == before else edited_yaml(old or b"", after)

        self.change(path, edit_text)

    def add_keys(self, path: Path, keys: Sequence[str]) -> None:
        """Append the public keys that a file lacks."""

        def append(content: bytes | None) -> bytes | None:
            old = decode_text(content or b"").encode(errors="surrogateescape")
            new = [key.strip() for key in dict.fromkeys(keys) if parse_keys(key.encode())[0] not in parse_keys(old)]
            return b"".join(part + b"\n" for part in (old.strip(), *map(str.encode, new)) if part) if new else content

        self.change(path, append)

    def _relative(self, path: Path) -> Path:
        top = self.directory.absolute()
        homes = (*(top / host for host in self.hosts), top, *([layout.INSTALLED] if self.hosts else []))
        return next((path.relative_to(home) for home in homes if path.is_relative_to(home)), path)

    def _locate(self, home: Path, name: Path | str) -> Path:
        """Return the file that a node with the directory `home` gets under this name: its own, or the shared one."""
        own, shared = home / name, self.directory / name
        return shared if self.is_shared and (not own.exists() or layout.is_link_to(own, shared)) else own

    def _content(self, file: Path) -> bytes | None:
        return self.changes.get(file, file.read_bytes() if file not in self.deleted and file.is_file() else None)

    # One host's view, with the changes so far. The host "" is a node that reads the directory itself.

    def extends(self, host: str) -> bool:
        return EXTENDS in self._documents[self.directory / host]

    def document(self, host: str) -> Document:
        """Return all of a host's settings, as they are written."""
        return self._effective(self.directory / host)

    def config_of(self, host: str) -> Config:
        """Return a host's configuration, with the paths that it has there."""
        return parse(self.document(host), layout.INSTALLED, {}, where=str(self.directory / host / CONFIGURATION))

    def file_of(self, host: str, path: Path) -> Path:
        """Return where the directory has a file of `config_of`."""
        return self._locate(self.directory / host, self._relative(path))

    def own_files(self, host: str) -> list[str]:
        """Return the names of the files in a host's directory that are not links to shared ones."""
        home = self.directory / host
        names = layout.list_files(home, (CONFIGURATION, TRIAL_DATA, layout.SHARED, layout.PRIVATE))
        return sorted(name for name in names if self._locate(home, name) == home / name)

    def overrides(self, host: str) -> list[str]:
        """Return the shared settings and files in whose place a host has its own."""
        shared, own = layout.flatten(self._documents[self.directory]), layout.flatten(self.document(host))
        keys = [key for key in layout.differing_keys(shared, own) if not layout.is_own(key)]
        return keys + [name for name in self.own_files(host) if (self.directory / name).is_file()]

    def named(self, host: str) -> list[str]:
        """Return the names of the files that a host's node needs, and that the directory has."""
        home = self.directory / host

        def read(name: str) -> bytes | None:
            return self._content(self._locate(home, name))

        def list_names(name: str) -> Collection[str]:
            places = (home / name, self.directory / name)
            found = (*(path for place in places for path in place.glob("*")), *self.changes)
            return {path.name for path in found if path.parent in places and path.suffix != ".tmp"}

        unit = () if read(layout.UNIT) is None else (layout.UNIT,)
        return sorted({*layout.named_files(self.config_of(host), read, list_names), *unit})

    def contents(self, host: str) -> dict[str, bytes]:
        """Return the files for a host by name, except its configuration. It also gets own files that nothing names."""
        names = {*self.named(host), *(name for name in self.own_files(host) if not name.startswith("."))}
        found = {name: self._content(self._locate(self.directory / host, name)) for name in sorted(names)}
        return {name: content for name, content in found.items() if content is not None}

    def write(self) -> None:
        """Write the changes, each file after those that it names, and then delete files."""
        self._write(self.changes)
        for file in self.deleted:
            file.unlink(missing_ok=True)
            fsync_directory(file.parent)
        self.reread()
        self.link_hosts()

    def write_without_failover(self) -> None:
        """Write the changes, except for those that tell the nodes about failover, also on Kubernetes."""
        held = copy.deepcopy(self._documents)
        for home, document in held.items():
            stored = self._stored.get(home, {}).get("source") or {}
            if source := document.get("source"):
                source.pop("failover", None)
                source |= {name: value for name, value in stored.items() if name == "failover"}
        files = {path: content for path, content in self.changes.items() if path.name != CONFIGURATION}
        self._write(
            {path: content for path, content in files.items() if path.parent.name != MANIFESTS} | self._texts(held)
        )

    def _write(self, changes: Mapping[Path, bytes]) -> None:
        create_private_directory(self.directory)
        lists = (CONFIGURATION, self.config.serve.users_file.name, USERS) if self.exists else (CONFIGURATION,)
        for path in (path for path in changes if path.name not in lists):
            write_private(path, changes[path])
        self.link_hosts(prune=False)  # nodes may read the hosts' directories
        for path in sorted((path for path in changes if path.name in lists), key=lambda one: one.name == CONFIGURATION):
            write_private(path, changes[path])

    def link_hosts(self, *, prune: bool = True) -> None:
        """Give each host's directory a link to each shared file that it needs, and with `prune` to no other."""
        for host in self.hosts if self.is_shared else ():
            home, names = self.directory / host, self.named(host)
            for name in names:
                if not os.path.lexists(home / name):
                    layout.set_link(home / name, self.directory / name)
            tops = [path for path in home.iterdir() if prune and path.name != TRIAL_DATA]
            for path in [path for top in tops for path in (top, *(top.rglob("*") if top.is_dir() else ()))]:
                name = str(path.relative_to(home))
                if name not in names and layout.is_link_to(path, self.directory / name):
                    path.unlink()


def _read_mapping(path: Path) -> Document:
    document = read_document(path)
    return document if isinstance(document, dict) else {}


def _read_valid(home: Path) -> Document:
    """Return a directory's configuration without what it extends. Raises ConfigError if the whole is invalid."""
    path, document = home / CONFIGURATION, _read_mapping(home / CONFIGURATION)
    try:
        read_configuration(home)
    except ConfigError as error:
        own = tuple(layout.flatten(document))
        if EXTENDS not in document or error.where != str(path) or any(one.startswith(own) for one in error.problems):
            raise
        raise ConfigError(str(home.parent / CONFIGURATION), error.problems) from error  # the file to correct
    if EXTENDS in document and (home / str(document[EXTENDS])).resolve() != (home.parent / CONFIGURATION).resolve():
        raise ConfigError(str(path), [f"{EXTENDS}: expected {layout.SHARED}, as a symbolic link to ../{CONFIGURATION}"])
    return document


@dataclass(frozen=True, slots=True)
class NodeAccount:
    """An account that the nodes use. `is_new`: its password was just generated, and is not in `file` yet."""

    user: str
    password: bytes = field(repr=False)
    file: Path
    is_new: bool
    reads: bool = False  # it reads the binlog
    manages: bool = False  # it fences and promotes servers
    rewinds: bool = False  # it undoes a former source's errant transactions


def pins_keys(settings: SourceSettings) -> bool:
    """Return whether the nodes trust a server only by its public key."""
    trusts_otherwise = settings.get_public_key or settings.tls.mode == "verify-identity"
    return settings.public_key_file is not None or not trusts_otherwise
