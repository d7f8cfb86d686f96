"""Releases without backups ignore those in their bucket, and this tree uses them after such a release moved on."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.commands import KINGBUS, kingbus, run
from support.jobs.archives import archive_status, wait_gtids_archived
from support.object_stores.object_store import ObjectStore
from support.testbeds.chain import SOURCE
from support.testbeds.fixtures import Pool

from compatibility.versions import BEFORE_BACKUPS, Version, VersionedNode, cluster_of, released_environment
from kingbus_node.binlog.constants import Flavor


@pytest.fixture
def store(tmp_path: Path) -> Iterator[ObjectStore]:
    running = ObjectStore(tmp_path / "store").start()
    yield running
    running.stop()


@pytest.mark.long(but="aecb160")
@pytest.mark.parametrize("release", BEFORE_BACKUPS)
def test_release_ignores_backups_that_outlive_its_cluster(pool: Pool, store: ObjectStore, release: str) -> None:
    source, settings = pool.server(SOURCE[Flavor.MARIADB]), {"archive": store.settings(url=f"s3://binlogs/{release}")}
    first, second = (VersionedNode(source, pool.directory / name, Version.OLD, settings, release) for name in "ab")
    cluster_of(pool, source, [first, second])
    first.start(ready=False)
    kingbus(first, "init", "--token-file", first.directory / "token")
    source.sql("CREATE DATABASE one")
    wait_gtids_archived(source, first)
    config, login = ["--config", first.directory / "kingbus.yaml"], pool.directory / "my.cnf"
    login.write_text("[client]\nuser=root\n")
    server = ["--from", f"127.0.0.1:{source.port}", "--defaults-file", login]
    run(*KINGBUS, "backup", "create", *config, *server, "--command", "head -c 9M /dev/zero")
    source.sql("CREATE DATABASE two")
    wait_gtids_archived(source, first)
    first.kill()

    old = released_environment(release)
    assert run(*KINGBUS, "backup", "--help", env=old, check=False).returncode == 2
    assert "no problems" in run(*KINGBUS, "archive", "verify", *config, env=old).stdout
    second.start(ready=False)
    kingbus(second, "init", "--from-archive", "--token-file", second.directory / "token", env=old)
    second.check_version()
    source.sql("CREATE DATABASE three")
    wait_gtids_archived(source, second)
    assert not archive_status(second)["trouble"]

    (backup,) = json.loads(run(*KINGBUS, "backup", "list", *config, "-o", "json").stdout)["backups"]
    assert (backup["state"], backup["gtids_after"], backup["restorable_gtids"]) == ("usable", "0-1-1", "0-1-3")
