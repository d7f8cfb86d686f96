"""The split of a cluster's settings and files into those that all hosts share and each host's own.

``cluster/`` has everything shared. ``cluster/HOST/`` has all that the host needs, so that it can be copied alone: its
certificates, a whole configuration, and a copy of each shared file. `merge` keeps the two in step.
"""

import os
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any, Final

from kingbus_node.config.loader import leaves
from kingbus_node.config.schema import Config
from kingbus_node.util.files import is_dir
from kingbus_node.util.rotating import companions
from kingbus_node.util.text_files import decode_text
from kingbus_node.util.yaml_text import YamlError, parse_yaml

INSTALLED: Final = Path("/etc/kingbus")
"""The directory of a node's files on its host."""
NO_HOST: Final = ""
"""Stands in for a host's name where the cluster's directory itself is meant, with its shared files."""

PEER: Final = "peer"
PRIVATE: Final = ".apply"
"""The subdirectory of a host's directory in which ``kingbus config apply`` keeps its own files."""
RECORD: Final = Path(PRIVATE, "copied.json")
"""The record, in a host's directory, of what was copied there."""
CERTIFICATES: Final = "certs"
UNIT: Final = "kingbus.service"
BACKUP_TIMER: Final = "kingbus-backup.timer"
BACKUP_UNITS: Final = ("kingbus-backup.service", BACKUP_TIMER)
BACKUP_LOGIN: Final = "kingbus-backup.cnf"
"""The option file of scheduled backups. Hosts get the `BACKUP_UNITS` only while it exists."""
TRIAL_DATA: Final = "data"
"""The data directory, beside its configuration, of a node that is tried without being installed."""
TRIAL_SETTINGS: Final = {"node.name": "node-1", "node.data_dir": "data", "serve.listen": "127.0.0.1:3308"}
"""The own settings of the node that can be tried with the shared configuration."""

_OWN: Final = (
    *("node", "raft.listen", "raft.advertise", "raft.priority", "raft.tls"),
    *("serve.listen", "serve.advertise", "admin.listen", "admin.advertise", "admin.tls"),
)

_MAPS: Final = ("source.failover.priorities", "placement.zones", "placement.hosts")
"""The settings whose value is a map. Its keys are the user's names, which may have dots."""

Settings = dict[str, object]
"""The values of a configuration as they are written, by dotted key."""


def flatten(document: Mapping[str, object], prefix: str = "") -> Settings:
    """Return a configuration's values by dotted key, such as ``source.tls.mode``."""
    settings: Settings = {}
    for key, value in document.items():
        dotted = f"{prefix}{key}"
        settings |= flatten(value, f"{dotted}.") if isinstance(value, dict) and dotted not in _MAPS else {dotted: value}
    return settings


def nest(settings: Mapping[str, object]) -> dict[str, Any]:
    """Return the document that `flatten` turns into `settings`. A section's keys replace a value in its place."""
    document: dict[str, Any] = {}
    for dotted, value in settings.items():
        *sections, key = dotted.split(".")
        section = document
        for name in sections:
            if not isinstance(section.get(name), dict):
                section[name] = {}
            section = section[name]
        section.setdefault(key, value)
    return document


def differing_keys(first: Mapping[str, object], second: Mapping[str, object]) -> list[str]:
    return [key for key in {**first, **second} if key not in first or key not in second or first[key] != second[key]]


def is_own(key: str) -> bool:
    """Return whether a setting belongs to one host, even where all hosts have the same value."""
    return any(f"{key}.".startswith(f"{own}.") for own in _OWN)


def named_files(
    config: Config, homes: Iterable[Path], read: Callable[[str], bytes | None], new: Iterable[Path] = ()
) -> set[str]:
    """Return the existing files under `INSTALLED` that a node needs: its units, and those that `config` names, itself
    or through its users.

    All names are relative to that directory. `read` returns a file's content. A directory of users has the files that
    it has in any of `homes`, or will have with the `new` ones.
    """
    # Every path in a configuration names a file for the node, except for its data directory.
    paths = [value for keys, value in leaves(config) if isinstance(value, Path) and keys != ("node", "data_dir")]
    users = config.serve.users_file
    # serve.users_file may be a directory, with a password file for each user and optionally a list of users.
    if in_directory := _files_in_directory(users, homes, new):
        paths += in_directory
        users = users / "users.yaml"
    for name in inside([users]):
        paths += [users.parent / file for file in _password_files(read(name) or b"")]
    paths += [companion for path in paths if path.name for companion in companions(path)]  # those of a rotation
    names = {*inside(paths), UNIT}
    if read(BACKUP_LOGIN) is not None:  # scheduled backups are on
        names |= {BACKUP_LOGIN, *BACKUP_UNITS}
    return {name for name in names if read(name) is not None}


def _files_in_directory(directory: Path, homes: Iterable[Path], new: Iterable[Path]) -> list[Path]:
    """Return the paths that a `directory` under `INSTALLED` gets from its copies in `homes`, and from the `new` files.

    Return none if it is no directory.
    """
    copies = [home / name for home in homes for name in inside([directory])]
    existing = [path for copy in copies for path in copy.glob("*")]
    return [directory / path.name for path in (*existing, *new) if path.parent in copies and path.suffix != ".tmp"]


def inside(paths: Iterable[Path]) -> set[str]:
    """Return the names of those paths that are under `INSTALLED`."""
    normal = (Path(os.path.normpath(path)) for path in paths if "\0" not in str(path))
    return {str(path.relative_to(INSTALLED)) for path in normal if INSTALLED in path.parents}


def _password_files(content: bytes) -> Iterator[str]:
    """Yield the files that a list of users names. An invalid list names none: the check before its use refuses it."""
    try:
        users = parse_yaml(decode_text(content)).value
    except YamlError:
        return
    if not isinstance(users, list):
        return
    for user in users:
        if not isinstance(user, dict):
            continue
        # `query_as` is the user's optional account on the source, which has a password file of its own.
        for account in (user, user.get("query_as")):
            if isinstance(account, dict) and isinstance(file := account.get("password_file"), str):
                yield file


def list_files(home: Path, skipped: Collection[str]) -> set[str]:
    """Return the files and links under `home`, relative to it, except in its files and directories `skipped`.

    The temporary files of an interrupted write are left out.
    """
    tops = (path for path in home.glob("*") if path.name not in skipped)
    paths = (path for top in tops for path in (top, *(top.rglob("*") if is_dir(top) else ())))
    return {str(path.relative_to(home)) for path in paths if not is_dir(path) and path.suffix != ".tmp"}


def is_link_to(link: Path, target: Path) -> bool:
    """Return whether `link` is a relative link to `target`, as release 40b5b9f made them. `target` need not exist."""
    return link.is_symlink() and str(link.readlink()) == os.path.relpath(target, link.parent)


def settings_of(text: bytes) -> Settings:
    """Return the settings in an installed configuration, with relative file names. One that is no YAML has none."""
    try:
        document = parse_yaml(decode_text(text)).value
    except YamlError:
        return {}
    settings = flatten(document) if isinstance(document, dict) else {}
    prefix = f"{INSTALLED}/"
    return {key: value.removeprefix(prefix) if isinstance(value, str) else value for key, value in settings.items()}
