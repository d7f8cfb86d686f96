"""Moves the settings and files that a cluster's hosts have in common into the cluster's directory itself, and back.

No step changes what a host gets, so a run can be killed at any point: the shared copy is written first, and each
host's copy is then replaced atomically. Hosts keep whatever differs, and what is overwritten is kept in `REPLACED`.
"""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final, TypeVar

from kingbus_node.config.loader import ConfigError, read_document
from kingbus_node.jobs.cluster_files import layout
from kingbus_node.jobs.cluster_files.files import CONFIGURATION, RESERVED, ClusterFiles, write_private
from kingbus_node.jobs.cluster_files.yaml_edit import edited_yaml, to_yaml

REPLACED: Final = "replaced"
_OWN_HEADER: Final = b"# Only this host's own settings. The others are in ../kingbus.yaml.\n"

_Value = TypeVar("_Value")


def consolidate(directory: Path) -> list[str]:
    """Leave one copy of each shared setting and file. Return sentences on what was replaced. Raises ConfigError and
    OSError.
    """
    files = ClusterFiles(directory)
    if not files.hosts:
        return []
    kept = directory / REPLACED / time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
    notes = [*_share_files(files, kept), *_share_settings(files, kept)]
    ClusterFiles(directory).link_hosts()
    return notes


def separate(directory: Path) -> None:
    """Give each host a whole copy of the shared settings and files. Raises ConfigError and OSError."""
    files = ClusterFiles(directory)
    for host in files.hosts:
        contents = files.contents(host)
        for name in contents.keys() - files.own_files(host):
            write_private(directory / host / name, contents[name])
    for host in files.hosts:
        if files.extends(host):
            shared = (directory / CONFIGURATION).read_bytes()
            write_private(directory / host / CONFIGURATION, edited_yaml(shared, files.document(host)))
        (directory / host / layout.SHARED).unlink(missing_ok=True)


def own_certificates(files: ClusterFiles) -> set[str]:
    """Return the names of the certificates and keys, beside the peer's, of which each of several hosts has its own."""
    config = files.config_of(files.hosts[0])
    paths = (path for tls in (config.serve.tls, config.source.tls, config.admin.tls) for path in (tls.cert, tls.key))
    names = {
        str(path.relative_to(layout.INSTALLED)) for path in paths if path and path.is_relative_to(layout.INSTALLED)
    }
    copies = {name: [files.directory / host / name for host in files.hosts] for name in names}
    distinct = {name: {path.read_bytes() for path in paths if path.is_file()} for name, paths in copies.items()}
    return {name for name in names if 1 < len(distinct[name]) == len(files.hosts)}


def _commonest(values: Sequence[_Value]) -> _Value:
    return max(values, key=values.count)


def _share_files(files: ClusterFiles, kept: Path) -> Iterator[str]:
    directory = files.directory
    owned = {host: files.own_files(host) for host in files.hosts}
    named = {name for host in files.hosts for name in files.named(host)}
    for name in sorted({name for names in owned.values() for name in names} - own_certificates(files)):
        shared = directory / name
        if Path(name).parts[0] in (*RESERVED, *files.hosts, layout.PEER) or not (name in named or shared.is_file()):
            continue
        copies = {host: (directory / host / name).read_bytes() for host, names in owned.items() if name in names}
        old = content = shared.read_bytes() if shared.is_file() else None
        if old is None or not any(layout.is_link_to(directory / host / name, shared) for host in files.hosts):
            content = _commonest(list(copies.values()))
            if content != old:
                if old is not None:
                    write_private(kept / name, old)
                    yield f"{shared} differed from the hosts' copies, which count. It is now {kept / name}."
                write_private(shared, content)
        for host in (host for host, copy in copies.items() if copy == content):
            layout.set_link(directory / host / name, shared)


def _share_settings(files: ClusterFiles, kept: Path) -> Iterator[str]:
    path = files.directory / CONFIGURATION
    text = path.read_bytes() if path.exists() else b""
    try:
        document = read_document(path)
    except ConfigError:  # missing or broken, which does not matter while no host extends it
        document = None
    old = layout.flatten(document) if isinstance(document, dict) else {}
    hosts = {host: layout.flatten(files.document(host)) for host in files.hosts}
    first, *others = hosts.values()
    values = {key: [one[key] for one in hosts.values()] for key in first if all(key in one for one in others)}
    common = {key: found for key, found in values.items() if not layout.is_own(key)}
    if files.is_shared:
        shared = old | {key: found[0] for key, found in common.items() if found.count(found[0]) == len(found)}
        shared = {key: value for key, value in shared.items() if not any(one.startswith(f"{key}.") for one in shared)}
    else:  # with its own keys, the file remains that of a node that can be tried here
        shared = {key: value for key, value in old.items() if layout.is_own(key) and key in values}
        shared |= {key: _commonest(found) for key, found in common.items()}
    if shared != old:
        lost = [key for key in layout.differing_keys(old, shared) if key in old]
        if lost or (text and not old):
            write_private(kept / CONFIGURATION, text)
            keys = f" in {', '.join(lost)}" if lost else ""
            yield (
                f"{path} differed{keys} from the hosts' files, which count. It is now {kept / CONFIGURATION}. If you "
                f"want those settings, put them into {path}, and run `kingbus config apply`."
            )
        model = (files.directory / files.hosts[0] / CONFIGURATION).read_bytes()
        has_comments = not files.is_shared and b"#" in model
        if has_comments and b"#" in text:
            write_private(kept / CONFIGURATION, text)
        write_private(path, edited_yaml(model if has_comments or not old else text, layout.nest(shared)))
    for host, settings in hosts.items():
        if shared.keys() <= settings.keys():  # otherwise it would inherit a setting that it does not have
            _write_own(files, host, layout.own_document(settings, shared), kept)


def _write_own(files: ClusterFiles, host: str, document: dict[str, object], kept: Path) -> None:
    path = files.directory / host / CONFIGURATION
    text, written = path.read_bytes(), read_document(path)
    if isinstance(written, dict) and layout.flatten(written) == layout.flatten(document):
        return
    if files.extends(host):
        write_private(path, edited_yaml(text, document))
        return
    if b"#" in text:  # its comments
        write_private(kept / host / CONFIGURATION, text)
    layout.set_link(path.with_name(layout.SHARED), files.directory / CONFIGURATION)
    write_private(path, _OWN_HEADER + to_yaml(document))
