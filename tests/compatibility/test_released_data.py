"""The working tree opens the data directories and archives that each release wrote."""

import itertools
import json
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest
import yaml
from support.jobs.archives import restoring, verify_archive
from support.nodes.processes import NodeProcess
from support.testbeds.fixtures import Pool
from support.tools import cache_directory

from compatibility.observe import (
    MYSQL,
    TIMEOUT,
    binlog_digests,
    call,
    checksums,
    global_variables,
    has_copied_log,
    local_status,
    query,
    verify_log,
)
from compatibility.recording import (
    ARCHIVES,
    FULL_PORT,
    ROLES,
    SKIPPED_PORT,
    SOURCE_HOST,
    SOURCE_PORT,
    UTC,
    Manifest,
    archive_settings,
    extract,
    recorded_nodes,
    standby_node,
    stored_metadata,
)
from compatibility.versions import (
    FIRST,
    LATEST,
    RELEASES,
    WITH_DOUBTS,
    WITH_STANDBYS,
    WITH_TUNING,
    Version,
    cluster_of,
    some_long,
)
from kingbus_node.archive.select_archive import open_archive
from kingbus_node.archive.verify import ArchiveGap, walk
from kingbus_node.cluster.filtered_replicas import Doubt, find_doubt
from kingbus_node.config.loader import load_archive_config
from kingbus_node.demo.servers.instance import REPLICATION_PASSWORD, REPLICATION_USER
from kingbus_node.demo.servers.releases import locked
from kingbus_node.demo.servers.replication import Upstream, caught_up, executed_gtids, replicate, status
from kingbus_node.demo.waiting import wait_until
from kingbus_node.store.cluster_role import ClusterRole
from kingbus_node.store.metadata import Metadata


@dataclass(frozen=True, slots=True)
class StoppedSource:
    """The recorded source. The log says that replication from it is stopped, so no node connects to it."""

    port: int = SOURCE_PORT
    public_key: Path | None = None


@pytest.mark.parametrize("release", some_long(RELEASES, "f5ff871a", "d28c3807"))
def test_released_cluster_starts_with_same_identity_gtids_and_binlogs(pool: Pool, release: str) -> None:
    expected = Manifest.load(release)
    extract(release, pool.directory)
    cluster = cluster_of(pool, StoppedSource(), recorded_nodes(StoppedSource(), pool.directory, Version.NEW, release))
    # The Raft addresses are fixed, so test runs on one machine take turns.
    with locked(cache_directory() / "released-cluster.lock"), cluster:
        # Append to the released segments before they are verified.
        settings = call(cluster.wait_leader(), "PUT", "/v1/source", {"server_id": 4711})["settings"]
        assert settings["endpoints"] == [expected.source]
        for node in cluster.nodes:
            node_status = local_status(node)
            assert node_status["cluster_id"] == expected.cluster_id
            assert node_status["disk"] == expected.incarnations[node.name]
            assert {member["name"] for member in node_status["members"]} == expected.incarnations.keys()
            assert node.executed_gtids() == expected.gtid_executed
            assert query(node.port, "SELECT @@server_uuid") == [(expected.server_uuid,)]
            assert global_variables(node.port, expected.variables) == list(expected.variables.values())
            assert binlog_digests(node.port) == expected.binlogs
            assert verify_log(node)["transactions"] == expected.transactions
            assert not has_copied_log(node)
    # The route for reads is rightly withdrawn, because no replica runs.
    metadata = stored_metadata(cluster.nodes[0].data)
    for key in expected.metadata.keys() - {"read_route"}:
        assert metadata[key] == expected.metadata[key]


@pytest.mark.parametrize("release", WITH_DOUBTS)
def test_released_log_keeps_its_doubts_comparisons_and_read_route(tmp_path: Path, release: str) -> None:
    expected = Manifest.load(release)
    extract(release, tmp_path)
    compared = f"{SOURCE_HOST}:{SOURCE_PORT}"
    doubts, full = {Doubt.IGNORED_ERRORS}, []
    if release in WITH_TUNING:
        doubts |= {Doubt.FAILED_TRANSACTION, Doubt.SKIPPED_TRANSACTION}
        full = [f"{SOURCE_HOST}:{FULL_PORT}"]
    for name in expected.incarnations:
        metadata = stored_metadata(tmp_path / name / "data")
        assert {find_doubt(metadata, f"uuid:{uuid}") for uuid, _ in expected.metadata["filtered_replicas"]} == doubts
        assert list(metadata.comparisons) == [compared]
        assert (sorted(metadata.read_route.servers), list(metadata.read_route.full)) == ([compared, *full], full)
        rewritten = (
            Metadata.filtered_replicas.to(metadata.filtered_replicas)
            | Metadata.comparisons.to(metadata.comparisons)
            | Metadata.read_route.to(metadata.read_route)
        )
        if release in WITH_TUNING:
            assert list(metadata.quick_skips) == [f"{SOURCE_HOST}:{SKIPPED_PORT}"]
            rewritten |= Metadata.quick_skips.to(metadata.quick_skips)
            rewritten |= Metadata.lossy_boots.to(metadata.lossy_boots)
            rewritten |= Metadata.promotion_requesters.to(metadata.promotion_requesters)
        assert rewritten == expected.metadata


@pytest.mark.parametrize("role", ROLES)
@pytest.mark.parametrize("release", WITH_STANDBYS)
def test_released_standby_keeps_its_role(pool: Pool, release: str, role: str) -> None:
    expected = Manifest.load(release)
    extract(release, pool.directory)
    node = standby_node(StoppedSource(), pool.directory / f"node-{role}", Version.NEW, release)
    pool.own(node)
    node.start(ready=False)  # no server runs
    wait_until(lambda: local_status(node)["leader"] == node.name, TIMEOUT, "the node to lead", found=node.log_tail)
    assert local_status(node)["is_standby"] == (role != "primary")
    assert verify_log(node)["transactions"] > 0
    node.stop()

    metadata, stored = stored_metadata(node.data), expected.role_metadata[role]
    assert json.loads(ClusterRole.of(metadata).to_text()).items() >= json.loads(expected.roles[role]).items()
    assert ClusterRole.of(metadata).role == role
    assert {key: metadata[key] for key in stored} == stored
    assert (metadata.takeover is None) == (role == "standby")


def archives() -> Iterator[object]:
    """Yield each release and kind of archive. CI restores both kinds only of the first and the latest release."""
    in_ci = {"plain": (FIRST, "aecb160", "e207f4d", LATEST), "encrypted": (FIRST, LATEST)}
    for release, kind in itertools.product(RELEASES, ARCHIVES):
        yield pytest.param(release, kind, marks=() if release in in_ci[kind] else pytest.mark.long)


@pytest.mark.parametrize(("release", "kind"), list(archives()))
def test_released_archive_lists_verifies_and_restores(pool: Pool, release: str, kind: str) -> None:
    expected = Manifest.load(release)
    extract(release, pool.directory)
    host = NodeProcess(StoppedSource(), pool.directory)  # never started: the commands only read its configuration
    config = pool.directory / "kingbus.yaml"
    config.write_text(yaml.safe_dump({"archive": archive_settings(pool.directory, kind)}))
    (pool.directory / "users.yaml").write_text(
        yaml.safe_dump([{"user": REPLICATION_USER, "password": REPLICATION_PASSWORD}])
    )

    objects = list(walk(open_archive(load_archive_config(config).archive), 1))
    assert [gap for gap in objects if isinstance(gap, ArchiveGap)] == []
    assert len(objects) == expected.archive_objects[kind]

    verified = verify_archive(host)
    assert verified.returncode == 0, verified.stdout + verified.stderr
    assert "Can be restored: any backup" in verified.stdout

    server = pool.server(MYSQL, {**UTC, "server-id": 2})  # the recorded sources had the ids 1 and 3
    with restoring(host, pool.directory / "restore.log") as port:
        assert binlog_digests(port) == ((kind == "encrypted" and expected.encrypted_binlogs) or expected.binlogs)
        replicate(server, Upstream(port))
        wait_until(
            lambda: caught_up(server, expected.gtid_executed),
            TIMEOUT,
            "the server to apply the whole archive",
            interval=0.1,
            found=lambda: repr(status(server)),
        )
    assert executed_gtids(server) == expected.gtid_executed
    assert checksums(server) == expected.tables
