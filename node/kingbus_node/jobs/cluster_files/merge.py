"""Merges the edits of a cluster's shared files with those of its hosts' copies. It reads the directory, and no more.

An item is a setting or a file. Each host has a record of the values that were copied to it.

1. A host follows the shared item while it has a copied value, or the shared one.
2. Any other value is the host's own. If it deletes that, it follows again. It can also leave out a copied item.
3. A value that all hosts have as their own becomes the shared one.
4. If a copied item was edited in both places, and differently, that is a conflict.

Earlier releases kept no record. Their links and ``extends`` follow the shared items. Their whole copies count, and the
commonest value becomes the shared one.
"""

from __future__ import annotations

import contextlib
import functools
import hashlib
import json
import re
import time
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final, Generic, TypeVar

from kingbus_node.config.loader import EXTENDS, ConfigError, parse, read_document
from kingbus_node.config.schema import Config
from kingbus_node.jobs.cluster_files import layout
from kingbus_node.jobs.cluster_files.layout import RECORD
from kingbus_node.jobs.cluster_files.yaml_edit import edited_yaml
from kingbus_node.util.text_files import read_text
from kingbus_node.util.yaml_text import YamlError, parse_yaml

REPLACED: Final = "replaced"
_SHARED_LINK: Final = "shared.yaml"  # what a host's configuration extends in release 40b5b9f
_SHORT_HEADER: Final = b"# Only this host's own settings. The others are in ../kingbus.yaml.\n"
_ABSENT: Final = ""
_OWN: Final = "own"

_Value = TypeVar("_Value")
_Record = dict[str, list[str]]
"""For each item, the digests with which the host follows the shared one, and `_OWN` if it has not followed it."""


class _Items(Generic[_Value]):
    """The settings or the files: the `shared` ones, and those `found` in each host's directory."""

    def __init__(self, shared: dict[str, _Value]) -> None:
        self.shared = shared
        self.found: dict[str, dict[str, _Value]] = {}
        self.known: dict[str, _Record] = {}
        self.own: dict[str, set[str]] = defaultdict(set)
        self.conflicts: list[tuple[str, str]] = []
        self.taken: dict[str, str] = {}
        """The shared items that get a new value, each with a host that has it."""
        self.lost: list[str] = []
        """Those of them whose old value must be kept aside."""

    def add_host(self, host: str, found: dict[str, _Value], record: _Record | None, *, extends: bool) -> None:
        default = [_ABSENT] if record is not None else [_OWN, _ABSENT] if extends else [_OWN]
        self.found[host], self.known[host] = found, defaultdict(default.copy, record or {})

    def merge(self, item: str, *, is_common: bool, by_majority: bool) -> None:
        """Decide who follows an item. One that is not `is_common` belongs to each host that has set it."""
        shared = _digest(self.shared, item)
        found = {host: _digest(values, item) for host, values in self.found.items()}
        owners = [host for host, digest in found.items() if digest not in self.known[host][item]]
        owners = [host for host in owners if found[host] != shared or (shared and not is_common)]
        conflicts = [host for host in owners if is_common and {_OWN, shared}.isdisjoint(self.known[host][item])]
        if len(owners) < len(found):  # a new item, and beside it an exception for some hosts
            conflicts = [host for host in conflicts if self.known[host][item] != [_ABSENT]]
        self.conflicts += ((host, item) for host in conflicts)
        if is_common and owners and not conflicts:
            digests = list(found.values())
            holder = max(found, key=lambda host: (digests.count(found[host]), found[host] == shared))
            is_everywhere = all(digests) and (len(owners) == len(found) or shared in digests)
            is_agreed = len(set(digests)) == 1 and (is_everywhere or not found[holder])
            if found[holder] != shared and (is_agreed or (by_majority and is_everywhere)):
                self._take(item, holder)
                owners = [host for host in found if found[host] != found[holder]]
        for host in owners:
            self.own[host].add(item)

    def _take(self, item: str, host: str) -> None:
        old = _digest(self.shared, item)
        if old and all(old not in known[item] for known in self.known.values()):
            self.lost.append(item)
        self.taken[item] = host
        if item in self.found[host]:
            self.shared[item] = self.found[host][item]
        else:
            del self.shared[item]

    def of(self, host: str, shared: Mapping[str, _Value]) -> dict[str, _Value]:
        """Return a host's own items, and the others of `shared`."""
        found = self.found[host]
        own = self.own[host]
        merged = {item: (found if item in own else shared) for item in {**found, **shared}}
        return {item: values[item] for item, values in merged.items() if item in values}

    def record(self, host: str, *states: Mapping[str, _Value]) -> _Record:
        """Return the record of a host whose directory may be in any of these states."""
        followed = {item: sorted({_digest(state, item) for state in states}) for state in states for item in state}
        return followed | {item: [_OWN, _ABSENT] if item in self.found[host] else [_OWN] for item in self.own[host]}


class Merge:
    """A directory's contents with its edits merged. `configuration` is the shared file, and `reserved` are the
    names beside it that are no shared files. Raises ConfigError and OSError.
    """

    def __init__(self, configuration: Path, hosts: Sequence[str], reserved: Collection[str]) -> None:
        self._directory = configuration.parent
        self._name = configuration.name
        self._hosts = hosts
        self._configs: dict[str, Config] = {}
        self._unwritten: set[str] = set()  # hosts whose configuration is not a whole, plain file
        written = {host: self._read_host(host) for host in hosts}
        self._extending = {host for host in hosts if EXTENDS in written[host]}
        # Without the shared configuration, only the hosts' directories are left.
        self._records = {host: _read_record(self._directory / host) if configuration.exists() else {} for host in hosts}
        self._is_first = not self._extending and not any(self._records.values())
        try:
            self._stored = _settings(read_document(configuration))
        except ConfigError:
            if not self._is_first:
                raise
            self._stored = {}
        self.settings = _Items(dict(self._stored))
        self.files = _Items[bytes]({})
        self._merge_settings(written)
        self._merge_files({*reserved, *hosts, REPLACED, layout.PEER})

    def _read_host(self, host: str) -> layout.Settings:
        path = self._directory / host / self._name
        try:
            settings = _settings(read_document(path))
        except ConfigError:
            if not (settings := _join_sections(path)):
                raise
            self._unwritten.add(host)
        if EXTENDS in settings:
            self._unwritten.add(host)
            name = str(settings[EXTENDS])
            if name != _SHARED_LINK and (path.parent / name).resolve() != (self._directory / self._name).resolve():
                raise ConfigError(str(path), [f"{EXTENDS}: expected ../{self._name}, or a whole file without this key"])
        return settings

    def _merge_settings(self, written: Mapping[str, layout.Settings]) -> None:
        settings = self.settings
        for host, found in written.items():
            extends = found.pop(EXTENDS, None) is not None
            settings.add_host(host, found, None if extends else self._records[host].get("settings"), extends=extends)
        for key in dict.fromkeys(key for found in (self._stored, *written.values()) for key in found):
            for host in self._unwritten:  # only a script that means to override the shared file writes it that way
                settings.known[host][key].append(_OWN)
            settings.merge(key, is_common=not layout.is_own(key), by_majority=self._is_first)
        for host in self._hosts:
            merged = settings.of(host, settings.shared)
            try:
                self._configs[host] = parse(layout.nest(merged), layout.INSTALLED, {})
            except ConfigError as error:
                own = layout.differing_keys(merged, self._stored)
                wrong = [problem.partition(":")[0] for problem in error.problems]
                is_own = self._is_first or any(a.startswith(b) or b.startswith(a) for a in own for b in wrong)
                raise ConfigError(
                    str(self._directory / (host if is_own else "") / self._name), error.problems
                ) from None

    def _merge_files(self, reserved: Collection[str]) -> None:
        files = self.files
        top = self._directory
        named = {}
        self._links: dict[str, set[str]] = {}
        for host in self._hosts:
            home = top / host
            names = layout.list_files(home, (self._name, layout.TRIAL_DATA, layout.PRIVATE, _SHARED_LINK))
            links = self._links[host] = {name for name in names if layout.is_link_to(home / name, top / name)}
            found = {name: content for name in names - links if (content := _read(home / name)) is not None}
            files.add_host(host, found, self._records[host].get("files"), extends=host in self._extending)
            named[host] = layout.named_files(self._configs[host], (home, top), functools.partial(_read_any, home, top))
        names = {name for host in self._hosts for name in (*files.found[host], *named[host], *self._links[host])}
        common = set().union(*named.values()) - self.own_certificates()
        for name in sorted(names):
            if (content := _read(top / name)) is not None:
                files.shared[name] = content
            for host in self._hosts:
                known = files.known[host][name]
                if _ABSENT not in known and (name in self._links[host] or name not in named[host]):
                    known.append(_ABSENT)  # it has not left that file out
            is_common = name in common and Path(name).parts[0] not in reserved
            files.merge(name, is_common=is_common, by_majority=self._is_first or content is None)

    def own_certificates(self) -> set[str]:
        """Return the names of the certificates and keys of which each of several hosts has its own."""
        config = self._configs[self._hosts[0]]
        sections = (config.serve.tls, config.source.tls, config.admin.tls)
        names = layout.inside(path for tls in sections for path in (tls.cert, tls.key) if path)
        distinct = {name: {found[name] for found in self.files.found.values() if name in found} for name in names}
        return {name for name in names if 1 < len(distinct[name]) == len(self._hosts)}

    def conflicts(self) -> list[str]:
        """Return a sentence for each item that was edited in both places."""
        top = self._directory
        name = self._name
        return [
            *(
                f"{key} was changed both in {top / name} and, differently, in {top / host / name}"
                for host, key in self.settings.conflicts
            ),
            *(
                f"both {top / file} and {top / host / file} were changed, and they differ"
                for host, file in self.files.conflicts
            ),
        ]

    def content(self, host: str, name: str) -> bytes | None:
        """Return a host's file, or with the host "" a shared one, or None if there is none."""
        if name in self.files.own[host]:
            return self.files.found[host].get(name)
        return self.files.shared.get(name) if name in self.files.taken else _read(self._directory / name)

    def text(self, host: str, document: Mapping[str, object]) -> bytes:
        """Return the configuration of a host, or with "" the shared one, changed so that it holds `document`."""
        model = self._directory / (host if host or self._stored else self._hosts[0]) / self._name
        return edited_yaml(model.read_bytes().removeprefix(_SHORT_HEADER), document)

    def replaced(self) -> Iterator[tuple[Path, Path]]:
        """Yield each shared file that would lose something which no host has, and where to keep it."""
        kept = self._directory / REPLACED / time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
        names = {*self.files.lost, *(self.files.taken.keys() - self.files.shared.keys())}
        if self.settings.lost or (not self._stored and (self._directory / self._name).exists()):
            names.add(self._name)
        return ((self._directory / name, kept / name) for name in sorted(names))

    def writes(self) -> Iterator[tuple[Path, bytes | None]]:
        """Yield the files to write, and with None those to delete, in an order that a kill can interrupt anywhere.

        The shared files come first, because a host's edit is safe only once they have it. While a host's files are
        being replaced, its record allows both their old and their new values.
        """
        for name in self.files.taken:
            yield self._directory / name, self.files.shared.get(name)
        if self.settings.taken:
            yield self._directory / self._name, self.text("", layout.nest(self.settings.shared))
        for host in self._hosts:
            yield from self._writes_of(host)

    def _writes_of(self, host: str) -> Iterator[tuple[Path, bytes | None]]:
        home = self._directory / host
        read = functools.partial(self.content, host)
        old_settings = self.settings.found[host]
        settings = self.settings.of(host, self.settings.shared)
        names = {*layout.named_files(self._configs[host], (home, self._directory), read), *self.files.own[host]}
        old, new = self.files.found[host], {name: data for name in names if (data := read(name)) is not None}
        # Nodes may read this directory, so a list of users comes after the files that it names.
        order = sorted(new, key=lambda name: (name.endswith((".yaml", ".yml")), name))
        writes: dict[str, bytes | None] = {name: new[name] for name in order if new[name] != old.get(name)}
        if host in self._unwritten or layout.flatten(layout.nest(settings)) != old_settings:
            writes[self._name] = self.text(host, layout.nest(settings))
        writes |= dict.fromkeys({*old, *self._links[host]} - new.keys())
        if (home / _SHARED_LINK).is_symlink():
            writes[_SHARED_LINK] = None
        if writes:
            both = self.settings.record(host, old_settings, settings), self.files.record(host, old, new)
            yield home / RECORD, _encode(*both)
            yield from ((home / name, content) for name, content in writes.items())
        record = _encode(self.settings.record(host, settings), self.files.record(host, new))
        if writes or record != _read(home / RECORD):
            yield home / RECORD, record


def _digest(values: Mapping[str, object], item: str) -> str:
    return hashlib.sha256(repr(values[item]).encode()).hexdigest() if item in values else _ABSENT


def _read(path: Path) -> bytes | None:
    return path.read_bytes() if path.is_file() else None


def _read_any(home: Path, top: Path, name: str) -> bytes | None:
    return _read(home / name if (home / name).exists() else top / name)


def _settings(document: object) -> layout.Settings:
    """Return a document's settings. A section without keys has none."""
    settings = layout.flatten(document) if isinstance(document, dict) else {}
    return {key: value for key, value in settings.items() if value is not None or key not in Config.model_fields}


def _join_sections(path: Path) -> layout.Settings:
    """Read a host's file that repeats a section, as after a script for the short files of 40b5b9f has appended one.
    Return nothing if it has another fault.
    """
    with contextlib.suppress(YamlError, OSError):
        parts = [parse_yaml(part).value or {} for part in re.split(r"(?m)^(?=\w+:)", read_text(path))]
        if all(isinstance(part, dict) for part in parts):
            return {key: value for part in parts for key, value in _settings(part).items()}
    return {}


def _encode(settings: _Record, files: _Record) -> bytes:
    return json.dumps({"settings": settings, "files": files}, indent=1, sort_keys=True).encode()


def _read_record(home: Path) -> dict[str, _Record]:
    """Return a host's record. Without one, or with a broken one, its files count as they are."""
    try:
        stored = json.loads((home / RECORD).read_bytes())
        return {kind: {item: [*known] for item, known in stored[kind].items()} for kind in ("settings", "files")}
    except (FileNotFoundError, ValueError, LookupError, TypeError, AttributeError):
        return {}
