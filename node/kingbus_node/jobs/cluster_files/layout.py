"""The split of a cluster's settings and files into those that all hosts share and each host's own.

``cluster/`` has the one copy of everything shared. ``cluster/HOST/`` has the host's certificates, a symbolic link to
each shared file that it needs, and a configuration that ``extends`` the shared one. A regular file there is the host's
own, and takes the place of the shared one.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any, Final

from kingbus_node.config.loader import EXTENDS, leaves
from kingbus_node.config.schema import Config
from kingbus_node.util.rotating import companions
from kingbus_node.util.text_files import decode_text
from kingbus_node.util.yaml_text import YamlError, parse_yaml

INSTALLED: Final = Path("/etc/kingbus")
"""The directory of a node's files on its host."""
SHARED: Final = "shared.yaml"
"""The link, in a host's directory, to the shared configuration."""
PEER: Final = "peer"
PRIVATE: Final = ".apply"
"""The subdirectory of a host's directory in which ``kingbus config apply`` keeps its own files."""
CERTIFICATES: Final = "certs"
UNIT: Final = "kingbus.service"
TRIAL_SETTINGS: Final = {"node.name": "node-1", "node.data_dir": "data", "serve.listen": "127.0.0.1:3308"}
"""The own settings of the node that can be tried with the shared configuration."""

_OWN: Final = (
    *("node", "raft.listen", "raft.advertise", "raft.priority", "raft.tls"),
    *("serve.listen", "serve.advertise", "admin.listen", "admin.advertise", "admin.tls"),
)

Settings = dict[str, object]
"""The values of a configuration as they are written, by dotted key."""


def flatten(document: Mapping[str, object], prefix: str = "") -> Settings:
    settings: Settings = {}
    for key, value in document.items():
        settings |= flatten(value, f"{prefix}{key}.") if isinstance(value, dict) else {f"{prefix}{key}": value}
    return settings


def nest(settings: Mapping[str, object]) -> dict[str, Any]:
    """Return the document that `flatten` turns into `settings`."""
    document: dict[str, Any] = {}
    for dotted, value in settings.items():
        *sections, key = dotted.split(".")
        section = document
        for name in sections:
            section = section.setdefault(name, {})
        section[key] = value
    return document


def differing_keys(first: Mapping[str, object], second: Mapping[str, object]) -> list[str]:
    return [key for key in {**first, **second} if key not in first or key not in second or first[key] != second[key]]


def is_own(key: str) -> bool:
    """Return whether a setting belongs to one host, even where all hosts have the same value."""
    return any(f"{key}.".startswith(f"{own}.") for own in _OWN)


def own_document(settings: Settings, shared: Settings) -> dict[str, Any]:
    """Return a host's configuration that extends `shared` to `settings`."""
    differing = differing_keys(settings, shared)
    own = nest({key: value for key, value in settings.items() if is_own(key) or key in differing})
    return {EXTENDS: SHARED} | {section: own[section] for section in Config.model_fields if section in own}


def named_files(
    config: Config, read: Callable[[str], bytes | None], list_names: Callable[[str], Collection[str]]
) -> set[str]:
    """Return the existing files under `INSTALLED` that `config` names, itself or through its users.

    All names are relative to that directory. `read` returns a file's content, and `list_names` a directory's files.
    """
    paths = [value for keys, value in leaves(config) if isinstance(value, Path) and keys != ("node", "data_dir")]
    users = config.serve.users_file
    if inside := [users / file for name in _inside([users]) for file in list_names(name)]:
        paths, users = [*paths, *inside], users / "users.yaml"
    paths += [users.parent / file for name in _inside([users]) for file in _password_files(read(name) or b"")]
    paths += [companion for path in paths if path.name for companion in companions(path)]
    return {name for name in _inside(paths) if read(name) is not None}


def _inside(paths: Iterable[Path]) -> set[str]:
    normal = (Path(os.path.normpath(path)) for path in paths if "\0" not in str(path))
    return {str(path.relative_to(INSTALLED)) for path in normal if INSTALLED in path.parents}


def _password_files(content: bytes) -> Iterator[str]:
    """Yield the files that a list of users names. An invalid list names none: the check before its use refuses it."""
    with contextlib.suppress(YamlError):
        users = parse_yaml(decode_text(content)).value
        for user in users if isinstance(users, list) else ():
            for account in (user, user.get("query_as")) if isinstance(user, dict) else ():
                if isinstance(account, dict) and isinstance(file := account.get("password_file"), str):
                    yield file


def list_files(home: Path, skipped: Collection[str]) -> set[str]:
    """Return the files under `home`, relative to it, except in its files and directories `skipped`."""
    tops = (path for path in home.glob("*") if path.name not in skipped)
    paths = (path for top in tops for path in (top, *(top.rglob("*") if top.is_dir() else ())))
    return {str(path.relative_to(home)) for path in paths if path.is_file() and path.suffix != ".tmp"}


def is_link_to(link: Path, target: Path) -> bool:
    """Return whether `link` is what `set_link` makes. `target` need not exist."""
    return link.is_symlink() and str(link.readlink()) == os.path.relpath(target, link.parent)


def set_link(link: Path, target: Path) -> None:
    """Replace a file atomically with a relative link, which survives a move of the cluster's directory."""
    link.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    new = link.with_name(f".{link.name}.tmp")
    new.unlink(missing_ok=True)
    new.symlink_to(os.path.relpath(target, link.parent))
    new.replace(link)
