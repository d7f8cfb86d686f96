"""The layout of the data that each release wrote, shared by `record.py` and the tests that open it.

A `release` tarball holds the data directories `node-N/data` and the archives `archive-plain` and `archive-encrypted`.
Since bd762f983, it also has `node-ROLE/data` for each of `ROLES`. The certificates in the `cluster` tarballs expire in
January 2037.
"""

import json
import shutil
import socket
import tarfile
import tempfile
from collections.abc import Sequence
from contextlib import closing
from dataclasses import asdict, dataclass, field
from operator import methodcaller
from pathlib import Path

from support.nodes.processes import Placement
from support.paths import ROOT
from support.standby import standby_section

from compatibility.versions import FIRST, WITH_DOUBTS, WITH_TUNING, Version, VersionedNode
from kingbus_node.demo.nodes.node_process import SourceServer
from kingbus_node.demo.servers.instance import Server
from kingbus_node.demo.servers.managed import failover_settings
from kingbus_node.store.log import Log
from kingbus_node.store.metadata import Metadata

ARCHIVES = ("plain", "encrypted")
ROLES = ("standby", "primary")
"""The roles of one node in turn: it follows another server, and takes over."""

# Addresses are stored in the log, so they are fixed. No other test uses 127.78.0.0/24 or these ports.
SOURCE_HOST = "127.78.0.100"
SOURCE_PORT = 7532
CANDIDATE_PORT = 7533
DOUBTED_PORT = 7534
FAILED_PORT = 7535
SKIPPED_PORT = 7536
FULL_PORT = 7537
FOLLOWED_PORT = 7538
STANDBY_PORT = 7539
INSTALLED_PORT = 7540
_RAFT_PORT = 7531

UTC = {"default-time-zone": "+00:00"}
"""Server options: table checksums include TIMESTAMP columns as text."""

_ENCRYPTION_KEY = bytes(range(32)).hex()


@dataclass(frozen=True, slots=True)
class Manifest:
    """The expected contents of the tarball."""

    cluster_id: str
    incarnations: dict[str, str]
    """The identity of each data directory, by node name."""
    server_uuid: str
    """The UUID that the cluster shows to replicas."""
    gtid_executed: str
    transactions: int
    binlogs: dict[str, str]
    """The SHA-256 of each binlog as the release served it, by name."""
    tables: dict[str, list[int]]
    """The row count and checksum of each table on the source."""
    archive_objects: dict[str, int]
    """The number of objects in each archive."""
    source: str = f"{SOURCE_HOST}:{SOURCE_PORT}"
    """The address of the last source."""
    variables: dict[str, object] = field(default_factory=dict)
    """Some of the last source's global variables, which the log holds."""
    encrypted_binlogs: dict[str, str] = field(default_factory=dict)
    """`binlogs` of the node that wrote the encrypted archive, if they differ: it did not switch as often."""
    metadata: dict[str, object] = field(default_factory=dict)
    """The stored form of the records about candidates, reads and promotions, by key."""
    roles: dict[str, str] = field(default_factory=dict)
    """The variable `kingbus_role` of a node in each of `ROLES`."""
    role_metadata: dict[str, dict[str, object]] = field(default_factory=dict)
    """The stored form of its settings and of its records about takeovers, in each of them."""

    @classmethod
    def load(cls, release: str) -> Manifest:
        return cls(**json.loads(data_file(release, "json").read_text()))

    def save(self, release: str) -> None:
        data_file(release, "json").write_text(json.dumps(asdict(self), indent=2) + "\n")


def data_file(release: str, extension: str, kind: str = "release") -> Path:
    return Path(__file__).parent / "data" / f"{kind}-{release}.{extension}"


def extract(release: str, directory: Path, kind: str = "release") -> None:
    """Unpack one of the release's tarballs into `directory`."""
    with tarfile.open(data_file(release, "tar.xz", kind)) as archive:
        archive.extractall(directory, filter="tar")  # keeps the modes of directories


def pack(release: str, directory: Path, *patterns: str, kind: str = "release") -> None:
    """Write a tarball of the matching files. Raises RuntimeError if one names this machine or one of its paths."""
    host = socket.gethostname()  # looked for in quotes, or a short name would match random bytes
    private = [f'"{host}"', f"'{host}'", str(directory), str(Path.home()), str(ROOT)]
    files = sorted(path for pattern in patterns for path in directory.glob(pattern))
    # The certificates in keys/ hold the host name. A node makes new ones when it starts.
    files = [file for file in files if "keys" not in (file.name, file.parent.name)]
    for file in filter(Path.is_file, files):
        if found := [word for word in private if word.encode() in file.read_bytes()]:
            raise RuntimeError(f"{file} contains {found}, which must not be committed")
    without_owner = methodcaller("replace", uid=0, gid=0, uname="", gname="", deep=False)
    with tarfile.open(data_file(release, "tar.xz", kind), "w:xz") as archive:
        for file in files:
            archive.add(file, str(file.relative_to(directory)), recursive=False, filter=without_owner)


def replace_in_scripts(directory: Path, old: str, new: str) -> None:
    """Replace a path in the files of `cluster/` that name their own place."""
    for file in (*directory.glob("cluster/*.sh"), *directory.glob("cluster/env")):
        file.write_text(file.read_text().replace(old, new))


def stored_metadata(data: Path) -> Metadata:
    """Return the metadata in an idle node's data directory. It opens a copy, because opening a log repairs it."""
    with tempfile.TemporaryDirectory() as work:
        copy = shutil.copytree(data / "log", Path(work) / "log")
        with closing(Log.open(copy)) as log:
            return log.tail_state.metadata


def archive_settings(directory: Path, kind: str) -> dict[str, object]:
    """Return the `archive` section for one of `ARCHIVES` in `directory`, and write its key file."""
    settings: dict[str, object] = {"url": (directory / f"archive-{kind}").as_uri(), "interval": "1s"}
    if kind == "encrypted":
        key_file = directory / "archive.key"
        key_file.write_text(_ENCRYPTION_KEY)
        settings["encryption"] = {"key_file": str(key_file)}
    return settings


def recorded_nodes(
    source: SourceServer, directory: Path, version: Version, release: str, servers: Sequence[Server] = ()
) -> list[VersionedNode]:
    """Return the three nodes of the recorded cluster, which writes the plain archive.

    Except in the first release's recording, it manages the source and its candidates: `servers`, if they are running.
    """
    settings: dict[str, dict[str, object]] = {
        "storage": {"segment_bytes": "64KiB", "retention": {"max_age": None}},  # the data gets older every day
        "archive": archive_settings(directory, "plain"),
    }
    if release != FIRST:
        settings["source"] = failover_settings(directory, servers, (), "manual")
        ports = [SOURCE_PORT, CANDIDATE_PORT, DOUBTED_PORT] if release in WITH_DOUBTS else [CANDIDATE_PORT]
        if release in WITH_TUNING:
            ports += [FAILED_PORT, SKIPPED_PORT, FULL_PORT]
        settings["source"]["failover"]["candidates"] = [f"{SOURCE_HOST}:{port}" for port in ports]
    if servers:
        settings["raft"] = {"election_timeout": "10s"}  # the recording pauses the leader
    nodes = [VersionedNode(source, directory / f"node-{number}", version, settings, release) for number in (1, 2, 3)]
    return _place(nodes, SOURCE_HOST)


def nodes_without_gtids(source: SourceServer, directory: Path, versions: Sequence[Version]) -> list[VersionedNode]:
    """Return the nodes of the recorded cluster whose source has no GTIDs."""
    settings = {"storage": {"segment_bytes": "64KiB", "retention": {"max_age": None}}}
    return _place([VersionedNode(source, directory / f"node-{n}", one, settings) for n, one in enumerate(versions, 1)])


def _place(nodes: list[VersionedNode], source_host: str = "127.0.0.1") -> list[VersionedNode]:
    for number, node in enumerate(nodes, 1):
        node.place = Placement(address=f"127.78.0.{number}", source=source_host)
        node.raft_port = _RAFT_PORT
    return nodes


def standby_node(source: SourceServer, directory: Path, version: Version, release: str) -> VersionedNode:
    """Return the node that has one of `ROLES`. Its configuration is the same in all of them."""
    settings = failover_settings(directory, (), (), "manual")
    settings["standby"] = standby_section(directory, [FOLLOWED_PORT])
    settings["endpoints"] = [f"127.0.0.1:{STANDBY_PORT}"]
    storage = {"segment_bytes": "64KiB", "retention": {"max_age": None}}
    sections = {"source": settings | {"public_key_file": None, "get_public_key": True}, "storage": storage}
    node = VersionedNode(source, directory, version, sections, release)
    node.name, node.standalone = "standby", True
    return node
