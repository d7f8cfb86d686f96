"""Merges the edits of a cluster's shared files with those of its hosts' copies. It reads the directory, and no more.

An item is a setting or a file. Each host has a record of the values that were copied to it.

1. A host follows the shared item while it has a copied value, or the shared one.
2. Any other value is the host's own. If it deletes that, it follows again. It can also leave out a copied item.
3. A value that all hosts have as their own becomes the shared one.
4. If a copied item was edited in both places, and differently, that is a conflict.

Earlier releases kept no record. Their links and ``extends`` follow the shared items. Their whole copies count, and the
commonest value becomes the shared one.
"""

import contextlib
import functools
import hashlib
import json
import re
import time
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final

from kingbus_node.config.loader import EXTENDS, ConfigError, parse, read_document
from kingbus_node.config.schema import Config
from kingbus_node.jobs.cluster_files import layout
from kingbus_node.jobs.cluster_files.layout import RECORD
from kingbus_node.jobs.cluster_files.yaml_edit import edited_yaml
from kingbus_node.util.files import exists, is_file
from kingbus_node.util.text_files import read_text
from kingbus_node.util.yaml_text import YamlError, parse_yaml

REPLACED: Final = "replaced"
_SHARED_LINK: Final = "shared.yaml"  # what a host's configuration extends in release 40b5b9f
_SHORT_HEADER: Final = b"# Only this host's own settings. The others are in ../kingbus.yaml.\n"
_ABSENT: Final = ""
_OWN: Final = "own"

_Record = dict[str, list[str]]
"""For each item, the digests with which the host follows the shared one, and `_OWN` if it has not followed it."""


class _Items[Value]:
    """Merges one kind of item: the settings, or the files. Values are compared by their digests.

    :ivar shared: the items in the cluster's directory. `merge` gives them their new values
    :ivar found: for each host, the items in its directory
    :ivar known: for each host, its record of the values that were copied to it
    :ivar own: for each host, the items in which it does not follow the shared ones
    :ivar conflicts: each host and item that was edited both there and in the cluster's directory
    """

    def __init__(self, shared: dict[str, Value]) -> None:
        self.shared = shared
        self.found: dict[str, dict[str, Value]] = {}
        self.known: dict[str, _Record] = {}
        self.own: dict[str, set[str]] = defaultdict(set)
        self.conflicts: list[tuple[str, str]] = []
        self.taken: dict[str, str] = {}
        """The shared items that get a new value, each with a host that has it."""
        self.lost: list[str] = []
        """Those of them whose old value must be kept aside."""

    def add_host(self, host: str, found: dict[str, Value], record: _Record | None, *, extends: bool) -> None:
        """Add a host's items. `record` is None for an earlier release. `extends`: its file extends the shared one."""
        if record is not None:
            unrecorded = [_ABSENT]  # the item is new, so the host follows while it lacks it
        elif extends:
            unrecorded = [_OWN, _ABSENT]  # it has its own items, and follows in those that it lacks
        else:
            unrecorded = [_OWN]  # its whole copy counts, also in what it leaves out
        self.found[host] = found
        self.known[host] = defaultdict(unrecorded.copy, record or {})

    def merge(self, item: str, *, is_common: bool, by_majority: bool) -> None:
        """Decide which hosts have their own value of an item, and whether the shared item takes the hosts' value.

        An item that is not `is_common` belongs to each host that has set it. With `by_majority`, the hosts need not
        agree, and their commonest value becomes the shared one.
        """
        found = {host: _digest(values, item) for host, values in self.found.items()}
        owners = [host for host in found if self._is_own(item, host, found[host], is_common=is_common)]
        if is_common and owners:
            if conflicts := self._conflicting(item, owners):
                self.conflicts += ((host, item) for host in conflicts)
            elif (holder := self._host_to_share(item, found, owners, by_majority=by_majority)) is not None:
                self._take(item, holder)
                owners = [host for host in found if found[host] != found[holder]]
        for host in owners:
            self.own[host].add(item)

    def _is_own(self, item: str, host: str, digest: str, *, is_common: bool) -> bool:
        """Return whether a host's value, which has this `digest`, is its own: rules 1 and 2."""
        if digest in self.known[host][item]:  # the host still has what was copied to it
            return False
        if digest != _digest(self.shared, item):
            return True
        # It equals the shared value. That is the host's own only for an item that each host sets, such as its address.
        return digest != _ABSENT and not is_common

    def _conflicting(self, item: str, owners: Sequence[str]) -> list[str]:
        """Return those of the `owners` that have edited their copy while the shared item was edited too: rule 4."""
        shared = _digest(self.shared, item)
        are_exceptions = len(owners) < len(self.found)
        conflicts = []
        for host in owners:
            known = self.known[host][item]
            if _OWN in known or shared in known:  # it was no copy, or the shared item is still as it was copied
                continue
            if are_exceptions and known == [_ABSENT]:  # a new item, and beside it an exception for some hosts
                continue
            conflicts.append(host)
        return conflicts

    def _host_to_share(
        self, item: str, found: Mapping[str, str], owners: Sequence[str], *, by_majority: bool
    ) -> str | None:
        """Return a host whose value replaces the shared one by rule 3, or None. `found` has each host's digest."""
        shared = _digest(self.shared, item)
        digests = list(found.values())
        # This host has the commonest value. In a tie, the shared value wins.
        holder = max(found, key=lambda host: (digests.count(found[host]), found[host] == shared))
        if found[holder] == shared:  # the shared item has the commonest value already
            return None
        if all(digest == _ABSENT for digest in digests):  # every host has deleted it
            return holder
        if _ABSENT in digests:  # only some hosts have it, so it stays their own
            return None
        if len(owners) < len(found) and shared not in digests:  # some hosts have yet to get an edit of the shared item
            return None
        is_unanimous = len(set(digests)) == 1
        return holder if is_unanimous or by_majority else None

    def _take(self, item: str, host: str) -> None:
        """Give the shared item a host's value, or delete it if the host has none."""
        old = _digest(self.shared, item)
        if old and all(old not in known[item] for known in self.known.values()):  # no host has ever had that value
            self.lost.append(item)
        self.taken[item] = host
        if item in self.found[host]:
            self.shared[item] = self.found[host][item]
        else:
            del self.shared[item]

    def of(self, host: str, shared: Mapping[str, Value]) -> dict[str, Value]:
        """Return a host's own items, and the others of `shared`."""
        found = self.found[host]
        merged = {}
        for item in {**found, **shared}:
            values = found if item in self.own[host] else shared
            if item in values:
                merged[item] = values[item]
        return merged

    def record(self, host: str, *states: Mapping[str, Value]) -> _Record:
        """Return the record of a host whose directory may be in any of these states."""
        items = [item for state in states for item in state]
        record = {item: sorted({_digest(state, item) for state in states}) for item in items}
        for item in self.own[host]:
            # If the host deletes its own value, it follows again. An item that it leaves out stays out.
            record[item] = [_OWN, _ABSENT] if item in self.found[host] else [_OWN]
        return record


class Merge:
    """Reads a cluster's directory, and shows it with its edits merged. Raises ConfigError and OSError.

    `configuration` is the shared file, and `reserved` are the names beside it that are no shared files. `settings` and
    `files` have the result, and `writes` tells how to store it.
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
        self._records = {host: _read_record(self._directory / host) if exists(configuration) else {} for host in hosts}
        # In the first merge of a directory, the hosts' whole copies count, and the shared file may be broken.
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
        """Return the settings in a host's file, and note if that must be rewritten as a whole, plain one."""
        path = self._directory / host / self._name
        try:
            settings = _settings(read_document(path))
        except ConfigError:
            if not (settings := _join_sections(path)):  # a repeated section is the only fault that is forgiven
                raise
            self._unwritten.add(host)
        if EXTENDS in settings:  # the short file of an earlier release, with only the host's own settings
            self._unwritten.add(host)
            name = str(settings[EXTENDS])
            if name != _SHARED_LINK and (path.parent / name).resolve() != (self._directory / self._name).resolve():
                raise ConfigError(str(path), [f"{EXTENDS}: expected ../{self._name}, or a whole file without this key"])
        return settings

    def _merge_settings(self, written: Mapping[str, layout.Settings]) -> None:
        """Merge the settings that are `written` in each host's file with the shared ones, and validate the result."""
        settings = self.settings
        for host, found in written.items():
            extends = found.pop(EXTENDS, None) is not None
            record = None if extends else self._records[host].get("settings")
            settings.add_host(host, found, record, extends=extends)
        keys = dict.fromkeys(key for found in (self._stored, *written.values()) for key in found)
        for key in keys:
            # A file with `extends` or a repeated section is meant to override the shared one, so it never conflicts.
            for host in self._unwritten:
                settings.known[host][key].append(_OWN)
            settings.merge(key, is_common=not layout.is_own(key), by_majority=self._is_first)
        for host in self._hosts:
            self._configs[host] = self._validate(host)

    def _validate(self, host: str) -> Config:
        """Return a host's merged configuration. A ConfigError names the file to correct: its own, or the shared one."""
        merged = self.settings.of(host, self.settings.shared)
        try:
            return parse(layout.nest(merged), layout.INSTALLED, {})
        except ConfigError as error:
            own_keys = layout.differing_keys(merged, self._stored)
            wrong_keys = [problem.key for problem in error.invalid_settings]
            # Either key may be a section that contains the other.
            is_own = any(own.startswith(wrong) or wrong.startswith(own) for own in own_keys for wrong in wrong_keys)
            # In the first merge, all values come from the hosts' files.
            home = self._directory / host if self._is_first or is_own else self._directory
            raise ConfigError(str(home / self._name), error.invalid_settings) from None

    def _merge_files(self, reserved: Collection[str]) -> None:
        """Merge the hosts' files with the shared ones. Only a file that some host's configuration names is common."""
        files = self.files
        self._links: dict[str, set[str]] = {}  # by host: its links to shared files, from an earlier release
        named = {host: self._add_files_of(host) for host in self._hosts}
        names = {name for host in self._hosts for name in (*files.found[host], *named[host], *self._links[host])}
        common = set().union(*named.values()) - self.own_certificates()
        for name in sorted(names):
            if (content := _read(self._directory / name)) is not None:
                files.shared[name] = content
            for host in self._hosts:
                known = files.known[host][name]
                # A host that has a link in place of the file, or does not need it, has not left it out on purpose.
                if _ABSENT not in known and (name in self._links[host] or name not in named[host]):
                    known.append(_ABSENT)
            is_common = name in common and Path(name).parts[0] not in reserved
            # If there is no shared file yet, the hosts' commonest copy becomes it.
            files.merge(name, is_common=is_common, by_majority=self._is_first or content is None)

    def _add_files_of(self, host: str) -> set[str]:
        """Read the files in a host's directory. Return the names of the files that its node needs."""
        top = self._directory
        home = top / host
        names = layout.list_files(home, (self._name, layout.TRIAL_DATA, layout.PRIVATE, _SHARED_LINK))
        links = {name for name in names if layout.is_link_to(home / name, top / name)}
        self._links[host] = links
        found = {name: content for name in names - links if (content := _read(home / name)) is not None}
        self.files.add_host(host, found, self._records[host].get("files"), extends=host in self._extending)
        return layout.named_files(self._configs[host], (home, top), functools.partial(_read_any, home, top))

    def own_certificates(self) -> set[str]:
        """Return the names of the certificates and keys of which each of several hosts has its own."""
        config = self._configs[self._hosts[0]]
        sections = (config.serve.tls, config.source.tls, config.source.standby.tls, config.admin.tls)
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
        """Return a host's file, or for `layout.NO_HOST` a shared one, or None if there is none."""
        if name in self.files.own[host]:
            return self.files.found[host].get(name)
        # A shared file that takes the hosts' content does not have it on disk yet.
        return self.files.shared.get(name) if name in self.files.taken else _read(self._directory / name)

    def text(self, host: str, document: Mapping[str, object]) -> bytes:
        """Return a host's configuration, or for `layout.NO_HOST` the shared one, edited to hold `document`."""
        model = self._directory / host / self._name  # it gives the comments and the style
        if not host and not self._stored:  # the shared file is missing, empty or broken
            model = self._directory / self._hosts[0] / self._name
        return edited_yaml(model.read_bytes().removeprefix(_SHORT_HEADER), document)

    def replaced(self) -> Iterator[tuple[Path, Path]]:
        """Yield each shared file that would lose something which no host has, and where to keep it."""
        kept = self._directory / REPLACED / time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
        deleted = self.files.taken.keys() - self.files.shared.keys()
        names = {*self.files.lost, *deleted}
        is_unreadable = not self._stored and exists(self._directory / self._name)
        if self.settings.lost or is_unreadable:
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
            yield self._directory / self._name, self.text(layout.NO_HOST, layout.nest(self.settings.shared))
        for host in self._hosts:
            yield from self._writes_of(host)

    def _writes_of(self, host: str) -> Iterator[tuple[Path, bytes | None]]:
        """Yield one host's `writes`: a record that allows both states, the changed files, and the final record."""
        home = self._directory / host
        read = functools.partial(self.content, host)
        old_settings = self.settings.found[host]
        settings = self.settings.of(host, self.settings.shared)
        names = {*layout.named_files(self._configs[host], (home, self._directory), read), *self.files.own[host]}
        old = self.files.found[host]
        new = {name: data for name in names if (data := read(name)) is not None}
        # Nodes may read this directory, so a list of users comes after the files that it names.
        order = sorted(new, key=lambda name: (name.endswith((".yaml", ".yml")), name))
        writes: dict[str, bytes | None] = {name: new[name] for name in order if new[name] != old.get(name)}
        # Rewrite the configuration if it is in the form of an earlier release, or if its settings change.
        if host in self._unwritten or layout.flatten(layout.nest(settings)) != old_settings:
            writes[self._name] = self.text(host, layout.nest(settings))
        for name in {*old, *self._links[host]} - new.keys():  # copies and links that the host no longer needs
            writes[name] = None
        if (home / _SHARED_LINK).is_symlink():  # left by an earlier release, and of no use beside a whole file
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
    return path.read_bytes() if is_file(path) else None


def _read_any(home: Path, top: Path, name: str) -> bytes | None:
    """Read a host's file from its directory `home`, or if it has none, the shared one from `top`."""
    return _read(home / name if exists(home / name) else top / name)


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
    except FileNotFoundError, ValueError, LookupError, TypeError, AttributeError:
        return {}
