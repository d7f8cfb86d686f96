"""Finds the secrets in a cluster's files, and who checks each: the nodes, the servers, or both."""

import itertools
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from enum import StrEnum, auto
from os.path import normpath
from pathlib import Path
from typing import Final, NamedTuple

from kingbus_node.dbserver.client.connection import read_user
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.managed.base import admin_settings
from kingbus_node.jobs.cluster_files.files import USERS, ClusterFiles, Document
from kingbus_node.serve.users import UsersError, load_users
from kingbus_node.util.files import is_dir
from kingbus_node.util.problems import Message, Problem
from kingbus_node.util.read_token import READ_TOKEN
from kingbus_node.util.text_files import decode_password, decode_text
from kingbus_node.util.tokens import clean_token
from kingbus_node.util.yaml_text import YamlError, parse_yaml


class OwnerKind(StrEnum):
    ACCOUNT = auto()  # on the source and its candidates
    USER = auto()  # of the nodes
    ADMIN = auto()  # the admin API


class SecretOwner(NamedTuple):
    kind: OwnerKind
    name: str

    def __str__(self) -> str:
        """Return the name on the command line that means only this owner."""
        return f"{self.kind}:{self.name}"

    def describe(self) -> str:
        if self.kind is OwnerKind.ADMIN:
            return "the read-only token" if self.name == READ_TOKEN else "the admin token"
        return f"the password of {self.name} on the {'nodes' if self.kind is OwnerKind.USER else 'source'}"


ADMIN_TOKEN_OWNER: Final = SecretOwner(OwnerKind.ADMIN, "token")
READ_TOKEN_OWNER: Final = SecretOwner(OwnerKind.ADMIN, READ_TOKEN)


@dataclass(frozen=True, slots=True)
class Secret:
    """A password or token. Owners that share a file, and files that share an owner, can only change together.

    :ivar obstacle: why it cannot be changed
    """

    owners: tuple[SecretOwner, ...]
    files: tuple[Path, ...]
    obstacle: Problem | None = None

    def __str__(self) -> str:
        return " and ".join(owner.describe() for owner in self.owners)

    @property
    def is_checked_by_nodes(self) -> bool:
        return any(owner.kind is not OwnerKind.ACCOUNT for owner in self.owners)

    def names(self, kind: OwnerKind) -> list[str]:
        """Return the names of its owners of one kind."""
        return [owner.name for owner in self.owners if owner.kind is kind]

    def decode(self, content: bytes) -> bytes:
        """Return the secret in the content of one of its files, as a node reads it."""
        password = decode_password(content)
        return clean_token(password.decode()).encode() if self.names(OwnerKind.ADMIN) else password


class _Use(NamedTuple):
    """An owner, and a file that has its secret. `file` is None if the secret is in no file of its own."""

    owner: SecretOwner
    file: Path | None

    def shares_secret(self, other: _Use) -> bool:
        return self.owner == other.owner or (self.file is not None and self.file == other.file)


def find_secrets(files: ClusterFiles) -> list[Secret]:
    """Return all secrets of the cluster. Raises OperationError, ConfigError and ServerError."""
    groups: list[list[_Use]] = []  # the uses of each secret
    for use in _uses(files):
        # A use joins all groups that have its owner or its file into one.
        related = [group for group in groups if any(map(use.shares_secret, group))]
        groups = [group for group in groups if group not in related]
        groups.append([*itertools.chain.from_iterable(related), use])
    return [_secret(files, group) for group in groups]


def select_secrets(secrets: Sequence[Secret], names: Sequence[str]) -> list[Secret]:
    """Return the secrets with these names, each a user, an account or both. Raises OperationError."""
    known = {str(owner): owner.name for secret in secrets for owner in secret.owners}
    if unknown := [name for name in names if name not in (*known, *known.values())]:
        choices = ", ".join(dict.fromkeys(known.values()))
        raise OperationError(
            f"the cluster has no user or account {', '.join(unknown)}",
            Reason.REQUEST,
            advice=f"expected one of {choices}",
        )
    return [secret for secret in secrets if any(str(one) in names or one.name in names for one in secret.owners)]


def shortest_name(secret: Secret, secrets: Sequence[Secret]) -> str:
    """Return a name that selects only this secret."""
    owner = secret.owners[0]
    # The plain name is ambiguous if a user of the nodes and an account on the source both have it.
    return owner.name if select_secrets(secrets, [owner.name]) == [secret] else str(owner)


def _uses(files: ClusterFiles) -> Iterator[_Use]:
    """Yield the uses by the nodes' accounts on the servers, by the nodes' users, and by the admin API."""
    config = files.config
    # Without a separate admin account, both are the same, and `find_secrets` joins their uses.
    for settings in (config.source, admin_settings(config.source)):
        user_file = None if settings.user_file is None else files.shown(settings.user_file)
        user = read_user(settings.model_copy(update={"user_file": user_file}))
        yield _Use(SecretOwner(OwnerKind.ACCOUNT, user), settings.password_file)
    yield from _uses_of_users(files, config.serve.users_file)
    if config.admin.token_file is not None:
        yield _Use(ADMIN_TOKEN_OWNER, config.admin.token_file)
    if (read_token := files.find_read_token()) is not None:
        yield _Use(READ_TOKEN_OWNER, read_token)


def _uses_of_users(files: ClusterFiles, path: Path) -> Iterator[_Use]:
    """Yield the uses by the users, and by their accounts on the source. `path` is their list, or a directory."""
    is_directory = is_dir(files.shown(path))
    listing = path / USERS if is_directory else path
    entries = _read_entries(files, listing)
    if is_directory:  # there, a file that is named after a user has its password, and needs no entry
        try:
            users, _ = load_users(files.shown(path))
        except UsersError as error:
            raise OperationError(Message(error), Reason.FILE) from error
        for name in users:
            entries.setdefault(name, {"password_file": name})

    def password_file(login: Document) -> Path | None:
        file = login.get("password_file")
        # There is no file if the list itself has the password or its hash.
        return None if file is None else Path(normpath(listing.parent / str(file)))

    for name, entry in entries.items():
        yield _Use(SecretOwner(OwnerKind.USER, name), password_file(entry))
        if isinstance(account := entry.get("query_as"), dict):
            yield _Use(SecretOwner(OwnerKind.ACCOUNT, str(account.get("user"))), password_file(account))


def _read_entries(files: ClusterFiles, listing: Path) -> dict[str, Document]:
    """Return the items of a list of users, by name. Raises OperationError."""
    try:
        listed = parse_yaml(decode_text(files.read(listing) or b"")).value or []
    except YamlError as error:
        raise OperationError(str(files.shown(listing)), Reason.FILE, cause=error) from None
    if not isinstance(listed, list) or not all(isinstance(entry, dict) and "user" in entry for entry in listed):
        raise OperationError(f"{files.shown(listing)}: expected a list of users, each with the key user", Reason.FILE)
    return {str(entry["user"]): entry for entry in listed}


def _secret(files: ClusterFiles, uses: Sequence[_Use]) -> Secret:
    """Return the secret that these uses share, with the first reason why it cannot be changed."""
    owners = tuple(dict.fromkeys(owner for owner, _ in uses))
    paths = tuple(dict.fromkeys(file for _, file in uses if file is not None))
    contents = {path: files.read(path) for path in paths}
    obstacle = None
    if any(file is None for _, file in uses):
        advice = "Move it to one, and name that with password_file"
        obstacle = Problem(Reason.CONFIGURATION, "it is not in a file of its own", advice=advice)
    elif found := [*filter(None, map(files.obstacle, paths))]:  # on Kubernetes, such as an immutable Secret
        obstacle = found[0]
    elif outside := [path for path in paths if not files.shown(path).is_relative_to(files.directory)]:
        summary = f"{outside[0]} is outside {files.directory}, so the hosts would not get it"
        obstacle = Problem(Reason.CONFIGURATION, summary, advice="Move it there")
    elif missing := [path for path, content in contents.items() if content is None]:
        summary = f"{files.describe(missing[0])} does not exist"
        obstacle = Problem(Reason.FILE, summary, advice="Write the current one into it")
    return Secret(owners, paths, obstacle)
