"""The files of a cluster: a node's configuration, the passwords and the servers' public keys.

At first they are in the directory itself, where one node can run. ``kingbus setup`` adds a directory for each host, as
`layout` describes.
"""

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
from typing import Any, Final, NamedTuple

from cryptography.hazmat.primitives import serialization

from kingbus_node.config.loader import ConfigError, parse, read_settings
from kingbus_node.config.schema import Config, SourceSettings
from kingbus_node.dbserver.client.auth_plugins import parse_keys
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.jobs.cluster_files import layout
from kingbus_node.jobs.cluster_files.merge import Merge
from kingbus_node.jobs.cluster_files.yaml_edit import edited_yaml, to_yaml
from kingbus_node.store.durable import fsync_directory
from kingbus_node.util.files import exists, is_dir, is_file, whole_file
from kingbus_node.util.pem import read_pem
from kingbus_node.util.problems import Problem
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
_RESERVED: Final = (CONFIGURATION, MANIFESTS, HAPROXY, layout.TRIAL_DATA, layout.CERTIFICATES, "env")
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


def replicas_account(*, require_tls: bool) -> dict[str, bytes]:
    """Return the files of a new account with which replicas log in to the nodes."""
    allowed = "REPLICATION SLAVE, REPLICATION CLIENT"
    tls = ", require_tls: true" if require_tls else ""
    user = f"- {{user: {REPLICAS_USER}, password_file: {REPLICAS_PASSWORD}, privileges: [{allowed}]{tls}}}\n"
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
    if not exists(ignore := directory / ".gitignore"):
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
    if path in _LOCKED or not is_dir(path):  # this process has the lock already, or there is nothing to lock yet
        yield
        return
    descriptor = os.open(path, os.O_RDONLY)
    try:
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError as error:
            raise OperationError(
                f"another kingbus command is using the directory {directory}",
                Reason.BUSY,
                advice="Wait until it has finished",
            ) from error
        _LOCKED.add(path)
        yield
    finally:
        _LOCKED.discard(path)
        os.close(descriptor)


class Place(NamedTuple):
    """Where a user finds a password: a file's path, or else words and a shell `command` that prints it."""

    name: str
    command: str = ""


class ClusterFiles:
    """A cluster's directory, and the changes to it, which wait for `write`. Methods raise ConfigError and OSError.

    It shows the files as they are once the edits in the directory are merged, which `write` also stores.
    A file's `path` is one from `config`, or is relative to the configuration.
    """

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.notes: list[str] = []
        """Sentences on the files that `write` has put aside."""
        self.reread()

    def reread(self) -> None:
        """Read the directory again, and forget the changes."""
        directory = self.directory
        self.hosts = known_hosts(directory)
        self.changes: dict[Path, bytes] = {}
        self.deleted: set[Path] = set()
        merge = self._read_merge()
        self._merge = merge
        self._documents: dict[Path, Document] = {}  # the shared configuration and each host's, by their directory
        if merge is not None:
            shared = merge.settings.shared
            self._documents[directory] = layout.nest(shared)
            for host in self.hosts:
                self._documents[directory / host] = layout.nest(merge.settings.of(host, shared))
        elif exists(directory / CONFIGURATION):  # a single node's files, before ``kingbus setup``
            self._documents[directory] = read_configuration(directory)[0]
        self._stored = copy.deepcopy(self._documents)
        self.home = directory
        """The directory whose files stand for those of all nodes."""
        # The shared files stand for no node while they lack the hosts' edits, or if every host overrides some of them.
        if merge is not None and (merge.settings.taken or merge.files.taken or all(map(self.overrides, self.hosts))):
            self.home = directory / min(self.hosts, key=lambda host: len(self.overrides(host)))

    def _read_merge(self) -> Merge | None:
        return Merge(self.directory / CONFIGURATION, self.hosts, _RESERVED) if self.hosts else None

    def refuse_conflicts(self) -> None:
        """Raise OperationError if a setting or a file was edited both in the directory and in a host's copy."""
        _refuse_conflicts(self._merge)

    @property
    def exists(self) -> bool:
        return bool(self._documents)

    @property
    def config(self) -> Config:
        """The configuration with the changes so far. Its paths are absolute."""
        return parse(self._documents[self.home], self.home.absolute(), {}, where=str(self.home / CONFIGURATION))

    def create(self, document: Document) -> None:
        """Give a directory its first configuration."""
        self._documents[self.home] = document
        self.changes[self.home / CONFIGURATION] = to_yaml(document)

    def change_source(self, edit: Callable[[Document], None]) -> None:
        """Edit the section ``source``, as `change_configuration` does."""
        self.change_configuration(lambda document: edit(document["source"]))

    def change_configuration(self, edit: Callable[[Document], None]) -> None:
        """Edit the configuration of every node. `edit` gets each of them, and the shared one."""
        self._documents = copy.deepcopy(self._documents)
        for document in self._documents.values():
            edit(document)
        for home in self._documents:
            self.changes.pop(home / CONFIGURATION, None)
        self.changes |= self._texts(self._documents)

    def _texts(self, documents: Mapping[Path, Document]) -> dict[Path, bytes]:
        """Return the content of each configuration that has changed, unless it will follow the shared one."""
        top = self.directory
        texts = {}
        for home, new in documents.items():
            host = layout.NO_HOST if home == top else home.name
            path = home / CONFIGURATION
            if self._merge is not None and host:  # a host's copy, which the merge updates unless it must differ
                # `of` gives what the host would get from its own settings and the new shared ones.
                if layout.flatten(new) != self._merge.settings.of(host, layout.flatten(documents[top])):
                    texts[path] = self._merge.text(host, new)
            elif home not in self._stored:  # a new configuration, from `create`
                texts[path] = to_yaml(new)
            elif new != self._stored[home]:
                texts[path] = (
                    self._merge.text(layout.NO_HOST, new) if self._merge else edited_yaml(path.read_bytes(), new)
                )
        return texts

    def shown(self, path: Path) -> Path:
        """Return a file's path as the user would type it."""
        return self._on_disk(self.home, self._relative(path))

    def describe(self, path: Path) -> str:
        """Return where a file's content is kept, for a message."""
        return str(self.shown(path))

    def place(self, path: Path) -> Place:
        """Return where a user finds the password in this file."""
        return Place(self.describe(path))

    def owns(self, path: Path) -> bool:
        """Return whether a file is the cluster's own, which a command may delete."""
        return self.shown(path).resolve().is_relative_to(self.directory.resolve())

    def obstacle(self, path: Path) -> Problem | None:  # noqa: ARG002
        """Return why the place where a file is kept forbids a change. Only a Secret can."""
        return None

    def find_read_token(self) -> Path | None:
        """Return the file with the read-only token, or None if the cluster has none and a command may add one."""
        path = self.config.admin.read_token_file
        # A missing or empty file counts as no token, unless it is outside the directory, and so is not ours.
        if path is not None and self.owns(path) and not (self.read(path) or b"").strip():
            return None
        return path

    def recall(self, name: str) -> bytes | None:
        """Return what a job has stored with `remember`, or None."""
        return path.read_bytes() if exists(path := self.directory / name) else None

    def remember(self, name: str, content: bytes | None) -> None:
        """Store a job's progress at once, for a later run. None deletes it. The nodes do not get it."""
        _store_file(self.directory / name, content)

    def write_now(self, path: Path, content: bytes | None) -> None:
        """Write or delete one file, ahead of the other changes."""
        _store_file(self.shown(path), content)

    def read(self, path: Path) -> bytes | None:
        """Return what a file will hold, or None if it will not exist."""
        return self._content(self._locate(self.home, self._relative(path)))

    def change(self, path: Path, edit: Callable[[bytes | None], bytes | None]) -> None:
        """Edit a shared file, and each host's own one. None stands for a file that does not exist."""
        name = self._relative(path)
        homes = [self.directory / host for host in (layout.NO_HOST, *self.hosts)]
        for file in dict.fromkeys(self._locate(home, name) for home in homes):
            old = self._content(file)
            new = edit(old)
            if new == old:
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
        """Edit the value of a YAML file in place, as `change` does. An empty or missing file is an empty list."""

        def edit_text(old: bytes | None) -> bytes | None:
            try:
                before = parse_yaml(decode_text(old or b"")).value or []
            except YamlError as error:
                raise ConfigError(str(self.shown(path)), [str(error)]) from error
            if isinstance(before, list):  # drop duplicates, or an edit of one item would leave its copies
                before = [item for number, item in enumerate(before) if item not in before[:number]]
            after = copy.deepcopy(before)
            edit(after)
            return old if after == before else edited_yaml(old or b"", after)

        self.change(path, edit_text)

    def add_keys(self, path: Path, keys: Sequence[str]) -> None:
        """Append the public keys that a file lacks."""

        def append(content: bytes | None) -> bytes | None:
            old = decode_text(content or b"").encode(errors="surrogateescape")
            new = [key.strip() for key in dict.fromkeys(keys) if parse_keys(key.encode())[0] not in parse_keys(old)]
            if not new:
                return content
            parts = [old.strip(), *(key.encode() for key in new)]
            return b"".join(part + b"\n" for part in parts if part)

        self.change(path, append)

    def _relative(self, path: Path) -> Path:
        """Return a file's name within a host's directory, the shared one or `layout.INSTALLED`, or else its path."""
        top = self.directory.absolute()
        homes = [*(top / host for host in self.hosts), top]
        if self.hosts:
            homes.append(layout.INSTALLED)
        return next((path.relative_to(home) for home in homes if path.is_relative_to(home)), path)

    def _locate(self, home: Path, name: Path | str) -> Path:
        """Return the file that a node with the directory `home` gets under this name: its own, or the shared one."""
        # A directory without hosts has no merge, and only shared files.
        is_own = self._merge is not None and home != self.directory and str(name) in self._merge.files.own[home.name]
        return (home if is_own else self.directory) / name

    def _on_disk(self, home: Path, name: Path) -> Path:
        """Like `_locate`, but return a host's copy while the shared file lacks its edit."""
        file = self._locate(home, name)
        if self._merge is None or file != self.directory / name:  # there are no hosts, or it is a host's own file
            return file
        holder = self._merge.files.taken.get(str(name))  # a host whose content is to replace the shared file's
        return self.directory / holder / name if holder else file

    def _content(self, file: Path) -> bytes | None:
        """Return what a file will hold after the changes and the merge, or None if it will not exist."""
        if file in self.changes or file in self.deleted:
            return self.changes.get(file)
        if self._merge is not None and file.is_relative_to(self.directory):
            return self._merge.content(layout.NO_HOST, str(file.relative_to(self.directory)))
        # There are no hosts, or the configuration names a file outside the directory.
        return file.read_bytes() if is_file(file) else None

    # One host's view, with the changes so far

    def document(self, host: str) -> Document:
        """Return all of a host's settings, as they are written."""
        return self._documents[self.directory / host]

    def text(self, host: str) -> bytes:
        """Return a host's `document` with the comments and the style of its file."""
        assert self._merge is not None
        return self._merge.text(host, self.document(host))

    def config_of(self, host: str) -> Config:
        """Return a host's configuration, with the paths that it has there."""
        return parse(self.document(host), layout.INSTALLED, {}, where=str(self.directory / host / CONFIGURATION))

    def file_of(self, host: str, path: Path) -> Path:
        """Return where the directory has a file of `config_of`."""
        return self._on_disk(self.directory / host, self._relative(path))

    def own_files(self, host: str) -> list[str]:
        """Return the names of the files in which a host does not follow the shared ones."""
        return sorted(self._merge.files.own[host]) if self._merge else []

    def outdated(self, host: str) -> bool:
        """Return whether a host's directory lacks edits of the shared files, until the next `write`."""
        writes = self._merge.writes() if self._merge else ()
        home = self.directory / host
        return any(path.is_relative_to(home) and path != home / layout.RECORD for path, _ in writes)

    def own_certificates(self) -> Collection[str]:
        """Return the names of the certificates and keys of which each of several hosts has its own."""
        return self._merge.own_certificates() if self._merge else ()

    def overrides(self, host: str) -> list[str]:
        """Return the shared settings and files in whose place a host has its own."""
        shared = layout.flatten(self._documents[self.directory])
        own = layout.flatten(self.document(host))
        keys = [key for key in layout.differing_keys(shared, own) if not layout.is_own(key)]
        return keys + [name for name in self.own_files(host) if self._content(self.directory / name) is not None]

    def named(self, host: str) -> list[str]:
        """Return the names of the files that a host's node needs, and that the directory has."""
        home = self.directory / host
        return sorted(
            layout.named_files(
                self.config_of(host),
                (home, self.directory),
                lambda name: self._content(self._locate(home, name)),
                self.changes,
            )
        )

    def contents(self, host: str) -> dict[str, bytes]:
        """Return the files for a host by name, except its configuration. It also gets own files that nothing names."""
        names = {*self.named(host), *(name for name in self.own_files(host) if not name.startswith("."))}
        found = {name: self._content(self._locate(self.directory / host, name)) for name in sorted(names)}
        return {name: content for name, content in found.items() if content is not None}

    def write(self) -> None:
        """Write the changes, each file after those that it names, and then delete files. Raises OperationError."""
        self._write(self.changes, self.deleted)
        self.reread()

    def write_without_failover(self) -> None:
        """Write the changes, except for those that tell the nodes about failover, also on Kubernetes.

        A job that turns failover on stores the passwords with this, before it has prepared the servers.
        """
        held = copy.deepcopy(self._documents)
        for home, document in held.items():
            stored = self._stored.get(home, {}).get("source") or {}
            # Give the section `failover` the value that it has on disk, or none.
            if source := document.get("source"):
                source.pop("failover", None)
                if "failover" in stored:
                    source["failover"] = stored["failover"]
        other_files = {
            path: content
            for path, content in self.changes.items()
            if path.name != CONFIGURATION and path.parent.name != MANIFESTS
        }
        self._write(other_files | self._texts(held))

    def _write(self, changes: Mapping[Path, bytes], deleted: Collection[Path] = ()) -> None:
        """Store the merged edits, then the changes, and then copy those to the hosts' directories."""
        create_private_directory(self.directory)
        merge = self._read_merge()
        _refuse_conflicts(merge)
        self._store(merge)  # first, so that the changes cannot be taken for the other half of a conflict
        # A directory without a configuration cannot say what its users file is called.
        lists = (CONFIGURATION, self.config.serve.users_file.name, USERS) if self.exists else (CONFIGURATION,)
        # A node may read at any moment, so passwords and keys come first, then the users, and the configuration last.
        for path in sorted(changes, key=lambda path: (path.name in lists, path.name == CONFIGURATION)):
            write_private(path, changes[path])
        for path in deleted:
            _delete(path)
        if changes or deleted:  # a second merge copies them to the hosts' directories
            self._store(self._read_merge())

    def _store(self, merge: Merge | None) -> None:
        """Write the result of a merge. A shared file that would lose something is first copied aside, with a note."""
        if merge is None:  # the directory has no hosts
            return
        for path, kept in merge.replaced():
            write_private(kept, path.read_bytes())
            # `lost` are the shared settings that are replaced, and whose value no host has ever had.
            keys = f" in {', '.join(merge.settings.lost)}" if path.name == CONFIGURATION and merge.settings.lost else ""
            self.notes.append(f"{path} differed{keys} from the hosts' copies, which count. It is now {kept}.")
        for path, content in merge.writes():
            _store_file(path, content)
        for host in self.hosts:
            for name in layout.inside(filter(None, [self.config_of(host).admin.token_file])):
                _join(self.directory / name, self.directory / host / name)


def _refuse_conflicts(merge: Merge | None) -> None:
    if merge is not None and (conflicts := merge.conflicts()):
        advice = (
            "Nothing was changed. Make the two equal, or undo one of the edits, and run this again. "
            "To give a host a value of its own, edit its copy afterwards"
        )
        raise OperationError("\n".join(conflicts), Reason.CONFIGURATION, advice=advice)


def _store_file(path: Path, content: bytes | None) -> None:
    if content is None:
        _delete(path)
    else:
        write_private(path, content)


def _delete(path: Path) -> None:
    if os.path.lexists(path):
        path.unlink()
        fsync_directory(path.parent)


def _join(token: Path, host_token: Path) -> None:
    """Make two equal tokens one file, if the file system can. The CLI reads the shared one, and must stay able to log
    in when a script overwrites the hosts' and copies them to the nodes itself.
    """
    with contextlib.suppress(OSError):
        is_plain = not token.is_symlink() and not host_token.is_symlink()
        if is_plain and not token.samefile(host_token) and token.read_bytes() == host_token.read_bytes():
            new = host_token.with_name(f".{host_token.name}.link.tmp")
            new.unlink(missing_ok=True)
            new.hardlink_to(token)
            new.replace(host_token)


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
    purges: bool = False  # it purges the servers' binlogs


def pins_keys(settings: SourceSettings) -> bool:
    """Return whether the nodes trust a server only by its public key."""
    trusts_otherwise = settings.get_public_key or settings.tls.mode == "verify-identity"
    return settings.public_key_file is not None or not trusts_otherwise
