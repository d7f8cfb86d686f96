"""Record the files in `data/` with the released code and a real MySQL source.

    PYTHONPATH=tests .venv/bin/python -m compatibility.record

The files stand for what users have on disk. Record them once for a release, and never again to make a test pass.
"""

from __future__ import annotations

import json
import socket
import tarfile
from collections.abc import Callable, Iterator
from dataclasses import asdict
from functools import partial
from pathlib import Path

from support.paths import ROOT
from support.servers import semi_sync
from support.servers.archives import wait_archived
from support.servers.chain import Chain
from support.servers.fixtures import Pool
from support.servers.long_runs import temporary_pool
from support.servers.workload import Workload

from compatibility.observe import MYSQL, binlog_digests, call, local_status, query, verify_log
from compatibility.recording import (
    ARCHIVES,
    MANIFEST,
    SOURCE_HOST,
    SOURCE_PORT,
    TARBALL,
    UTC,
    Manifest,
    archive_settings,
    recorded_nodes,
)
from compatibility.versions import Version, VersionedNode, cluster_of
from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.compare import table_sums
from kingbus_node.demo.servers.instance import text
from kingbus_node.demo.servers.replication import executed_gtids


def record(pool: Pool) -> Manifest:
    """Write the data directories and both archives into the pool's directory."""
    options = {**semi_sync.OPTIONS[Flavor.MYSQL], **UTC, "bind-address": f"127.0.0.1,{SOURCE_HOST}"}
    source = pool.server(MYSQL, options, SOURCE_PORT)
    for kind in ARCHIVES:
        (pool.directory / f"archive-{kind}").mkdir()
    nodes = recorded_nodes(source, pool.directory, Version.OLD)
    cluster = cluster_of(pool, source, nodes).start()

    # A cluster has one archive, so a separate node writes the encrypted one.
    settings: dict[str, dict[str, object]] = {
        "source": {"server_id": 900_200, "semi_sync": False},
        "storage": {"segment_bytes": "64KiB"},
        "archive": archive_settings(pool.directory, "encrypted"),
    }
    encrypting = VersionedNode(source, pool.directory / "encrypting", Version.OLD, settings)
    cluster_of(pool, source, [encrypting]).start()

    semi_sync.wait_for_node(source)
    workload = Workload(source).create()
    binlogs: tuple[tuple[Callable[[], None], ...], ...] = (
        (workload.small, workload.changes, workload.documents, workload.column_types, workload.ddl),
        (partial(workload.many_rows, 1_000), workload.xa, workload.savepoints, workload.tagged, workload.foreign_gtids),
        (workload.compressed, partial(workload.blobs, (0, 1, 200_000)), workload.statements),
    )
    for writes in binlogs:
        for write in writes:
            write()
        workload.flush_logs()
        wait_archived(cluster.wait_leader())
        wait_archived(encrypting)
        call(cluster.wait_leader(), "POST", "/v1/leader/transfer", {})  # entries of several terms
    workload.small()

    for node in (*nodes, encrypting):
        node.check_version()
        Chain(pool, workload, node).wait_node()
    leader = cluster.wait_leader()
    wait_archived(leader)
    wait_archived(encrypting)
    call(leader, "POST", "/v1/source/stop")  # the tests have no source

    cluster_id = local_status(leader)["cluster_id"]
    incarnations = {node.name: local_status(node)["disk"] for node in nodes}
    server_uuid = text(query(leader.port, "SELECT @@server_uuid")[0][0])
    transactions = verify_log(leader)["transactions"]
    encrypting.stop()
    cluster.followers(leader)[0].kill()  # one directory needs crash recovery
    cluster.stop()
    return Manifest(
        cluster_id=cluster_id,
        incarnations=incarnations,
        server_uuid=server_uuid,
        gtid_executed=executed_gtids(source),
        transactions=transactions,
        binlogs=binlog_digests(source.port),
        tables={name: [table.rows, table.checksum] for name, table in table_sums(source).items()},
        archive_objects={kind: len(list(_files(pool.directory, f"archive-{kind}/**/*"))) for kind in ARCHIVES},
    )


def pack(directory: Path) -> None:
    """Write the tarball. Raises RuntimeError if a file names this machine or one of its paths."""
    host_name = json.dumps(socket.gethostname())  # quoted, or a short name would match random bytes
    private = [host_name, str(directory), str(Path.home()), str(ROOT)]
    files = [*_files(directory, "node-*/data/**/*"), *_files(directory, "archive-*/**/*")]
    # The certificates in keys/ hold the host name. A node makes new ones when it starts.
    files = [file for file in files if file.parent.name != "keys"]
    for file in files:
        if found := [word for word in private if word.encode() in file.read_bytes()]:
            raise RuntimeError(f"{file} contains {found}, which must not be committed")
    with tarfile.open(TARBALL, "w:xz") as archive:
        for file in files:
            archive.add(file, str(file.relative_to(directory)), filter=_without_owner)


def _files(directory: Path, pattern: str) -> Iterator[Path]:
    return (path for path in sorted(directory.glob(pattern)) if path.is_file())


def _without_owner(member: tarfile.TarInfo) -> tarfile.TarInfo:
    return member.replace(uid=0, gid=0, uname="", gname="", deep=False)


def main() -> None:
    with temporary_pool("recording") as pool:
        manifest = record(pool)
        pack(pool.directory)
    MANIFEST.write_text(json.dumps(asdict(manifest), indent=2) + "\n")


if __name__ == "__main__":
    main()
