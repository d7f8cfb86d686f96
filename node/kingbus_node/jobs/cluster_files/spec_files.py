"""A BinlogCluster and its Secrets in the shape of a cluster's files, which are in memory."""

import os
from collections.abc import Callable, Collection, Mapping
from pathlib import Path
from typing import Final

from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.jobs.cluster_files import kubernetes
from kingbus_node.jobs.cluster_files.files import USERS, ClusterFiles, Document, Place, write_private
from kingbus_node.jobs.cluster_files.kubernetes import TOKEN, USERS_DIRECTORY
from kingbus_node.jobs.cluster_files.spec_read_token import SpecReadToken
from kingbus_node.jobs.cluster_files.spec_secrets import SecretKey, Secrets, revision_of
from kingbus_node.jobs.cluster_files.spec_users import password_key, user_of
from kingbus_node.util.files import exists
from kingbus_node.util.memory_file import create_memory_file
from kingbus_node.util.problems import Problem
from kingbus_node.util.read_token import READ_TOKEN
from kingbus_node.util.rotating import is_companion
from kingbus_node.util.system import is_linux
from kingbus_node.util.text_files import decode_text
from kingbus_node.util.yaml_text import parse_yaml


class SpecFiles(ClusterFiles):
    """Presents a BinlogCluster and its Secrets as a cluster's files. Call `close` once.

    `write` also stores the passwords in the Secrets. The spec waits for `SpecRollout.apply`.

    `directory` is empty, and gets only links to this process's memory: the nodes' code reads files by name, and a kill
    must leave no password behind. `before_change` is called before anything is stored. Methods also raise
    OperationError.
    """

    def __init__(
        self,
        directory: Path,
        cluster: Document,
        secrets: Secrets,
        server_ids: tuple[object, object],
        before_change: Callable[[], None] = lambda: None,
    ) -> None:
        self.cluster = cluster
        self._secrets = secrets
        self._before_change = before_change
        self._name: Final[str] = cluster["metadata"]["name"]
        # The files as they were before this command, and the place in a Secret of each that is no user's password.
        self._first, self._keys = kubernetes.files_of(cluster, secrets.values, server_ids)
        self._users: Final = kubernetes.users_secret(cluster)
        self._has_own_list: Final = USERS in secrets.values(self._users)  # it overrides the spec's users
        self._descriptors: list[int] = []
        self.read_token: SpecReadToken | None = None
        """Read only for a job that asks for it, because that needs further permissions."""
        self.is_tracked = False
        """Whether the job keeps track of a change of users or passwords, which an earlier run may have stored."""
        (directory / USERS_DIRECTORY).mkdir()
        for name, content in self._first.items():
            self._put(directory / name, content)
        super().__init__(directory)

    def close(self) -> None:
        for descriptor in self._descriptors:
            os.close(descriptor)

    def _put(self, path: Path, content: bytes) -> None:
        """Create or replace a file, as a link to memory where the system allows that."""
        if not is_linux():  # no other system has files in memory
            write_private(path, content)
            return
        descriptor = create_memory_file(f"kingbus-{len(self._descriptors)}")
        self._descriptors.append(descriptor)
        path.unlink(missing_ok=True)
        path.symlink_to(Path("/proc/self/fd").resolve() / str(descriptor))
        path.write_bytes(content)

    def _write(self, changes: Mapping[Path, bytes], deleted: Collection[Path] = ()) -> None:
        self._before_change()
        for path, content in changes.items():
            self._put(path, content)
        for path in deleted:
            path.unlink(missing_ok=True)
        self.store_secrets()

    def write_now(self, path: Path, content: bytes | None) -> None:
        file = self.shown(path)
        if content is None:
            self._write({}, deleted=[file])
        else:
            self._write({file: content})

    def find_read_token(self) -> Path:
        """Return the file of the read-only token, which is read from its Secret at the first call."""
        if self.read_token is None:
            self.read_token = SpecReadToken(self.cluster, self._secrets)
            for name, content in self.read_token.values.items():
                self._put(self.directory / name, content)
        return self.directory / READ_TOKEN

    # A job's progress

    def recall(self, name: str) -> bytes | None:
        self.is_tracked = True
        return self._progress().get(name)

    def remember(self, name: str, content: bytes | None) -> None:
        """Store a job's progress in the cluster's own Secret, which exists only while it has any. None deletes it."""
        self._before_change()
        values = {key: value for key, value in (self._progress() | {name: content}).items() if value is not None}
        if values != self._progress():
            self._secrets.store_owned(f"{self._name}-progress", values, self.cluster)

    def _progress(self) -> dict[str, bytes]:
        """Return the records of unfinished jobs, by name. Refuse a Secret of that name that is not this cluster's."""
        name = f"{self._name}-progress"
        if self._secrets.get(name) and not self._secrets.belongs_to(name, self.cluster):
            raise OperationError(
                f"Secret {name} is not this cluster's, but this command must create a Secret with that name",
                Reason.CONFIGURATION,
                advice="Rename the existing one",
            )
        return self._secrets.values(name)

    # The places of files

    def _name_of(self, path: Path) -> str:
        return os.path.normpath(self._relative(path))

    def key_of(self, path: Path) -> SecretKey | None:
        """Return where a file is kept once the spec has the changes, if that is in a Secret."""
        whole = self._name_of(path)
        directory, name = os.path.split(whole)
        if whole == READ_TOKEN and self.read_token is not None:  # `find_read_token` has read it
            return self.read_token.place
        # Only the files of the users' directory are in the users' Secret, except for a list that stands for the spec's
        # users. That list and the configuration are in no Secret, so `_keys` lacks them.
        if directory != USERS_DIRECTORY or (name == USERS and not self._has_own_list):
            return self._keys.get(whole)
        return SecretKey(self._users, self._renames().get(name, name))

    def describe(self, path: Path) -> str:
        return str(self.key_of(path) or f"the BinlogCluster {self._name}")

    def place(self, path: Path) -> Place:
        key = self.key_of(path)
        return Place(self.describe(path), key.command(self.cluster["metadata"]["namespace"]) if key else "")

    def owns(self, path: Path) -> bool:
        return Path(self._name_of(path)).parent == Path(USERS_DIRECTORY)

    def obstacle(self, path: Path) -> Problem | None:
        """Return why a command must not change the Secret that has this file."""
        name = self._name_of(path)
        if name == READ_TOKEN and self.read_token is not None:
            return self.read_token.obstacle
        if name == TOKEN:
            return Problem(
                Reason.UNSUPPORTED,
                f"the operator keeps it in Secret {self._name}-admin, which other pods may mount, and this command "
                "cannot tell when those have a new one",
                advice="See docs/reference/kubernetes.md#passwords",
            )
        if name in self._keys:  # the user name or the password of an account on the source
            return self._secrets.obstacle(self._keys[name].secret)
        # Any other file is in the users' Secret. If the spec names none, a Secret with the default name may be used
        # only if an earlier run has created it, which its revision shows.
        is_named = "usersSecretRef" in self.cluster["spec"].get("access", {})
        if not is_named and (found := self._secrets.get(self._users)) and not revision_of(found):
            summary = f"Secret {self._users} exists, but is not spec.access.usersSecretRef"
            return Problem(Reason.CONFIGURATION, summary, advice="Name it there, or another one")
        return self._secrets.obstacle(self._users)

    # The changes

    def _entries(self, *, first: bool = False) -> dict[str, Document]:
        """Return the items that stand for the spec's users, by name: with the changes, or as they were at `first`."""
        if self._has_own_list:  # the users are listed in their Secret, so a command does not change the spec's
            return {}
        name = f"{USERS_DIRECTORY}/{USERS}"
        content = self._first.get(name) if first else self.read(Path(name))
        listed = parse_yaml(decode_text(content or b"")).value
        # A spec without users has an empty list. Anything else is a file that a command has deleted or emptied.
        return {entry["user"]: entry for entry in listed} if isinstance(listed, list) else {}

    def _renames(self) -> dict[str, str]:
        """Return, for each user's password file, the key under which the operator looks for that password."""
        before = self._entries(first=True)
        entries = self._entries().items()
        return {entry["password_file"]: password_key(entry, before.get(name)) for name, entry in entries}

    def password_keys(self) -> dict[str, str]:
        """Return the key with the password of each of the spec's users that has one."""
        renames = self._renames()
        values = self._secrets.values(self._users)
        keys = {name: renames[entry["password_file"]] for name, entry in self._entries().items()}
        return {name: key for name, key in keys.items() if key in values}

    def changed_access(self) -> Document:
        """Return ``spec.access`` with the users of the files. Unchanged ones stay as they are written."""
        access = self.cluster["spec"].get("access", {})
        before = self._entries(first=True)
        after = self._entries()
        if before == after:
            return dict(access)

        def key_of(file: str) -> SecretKey:
            return self._keys.get(self._name_of(Path(USERS_DIRECTORY, file))) or SecretKey(self._users, file)

        old = {user["name"]: user for user in access.get("users", ())}
        users = [old[name] if before.get(name) == one else user_of(one, key_of) for name, one in after.items()]
        if users == list(old.values()):  # the list differs only in what the spec does not hold, such as a file's name
            return dict(access)
        changes = {"usersSecretRef": {"name": self._users}, "users": users, "revision": access.get("revision", 0) + 1}
        return dict(access) | changes

    def store_secrets(self) -> None:
        """Give the Secrets what has been written.

        Until the spec has a new user, its key must have a dot: any other is a user with all tables and privileges.
        """
        # Whether the spec already has the users of the files, which it gets only after `write`.
        has_spec = self.changed_access() == self.cluster["spec"].get("access", {})
        keys = {path.name: path.read_bytes() for path in (self.directory / USERS_DIRECTORY).iterdir()}
        if not self._has_own_list:  # the list only stands for the spec's users, and is no key of the Secret
            keys.pop(USERS, None)
        for file, key in self._renames().items():
            # Move each password to the key under which the operator looks for it. A move between two dotted keys grants
            # nothing, so it need not wait for the spec.
            stays_dotted = file.startswith(".") and key.startswith(".")
            if file in keys and (has_spec or stays_dotted):
                keys[key] = keys.pop(file)
        wanted = {self._users: keys}
        for name, (secret, key) in self._keys.items():
            values = wanted.setdefault(secret, self._secrets.values(secret))
            if exists(path := self.directory / name):
                values[key] = path.read_bytes()
            elif is_companion(name):  # a file of a password's rotation, which is deleted when that ends
                values.pop(key, None)
        for secret, values in wanted.items():
            self._secrets.store(secret, values)
        if self.read_token is not None:
            self.read_token.store(self.directory)
