"""Releases with clone backups share them with this tree. The others neither load one, nor delete a dump for it."""

import json
import os
from collections.abc import Mapping

import pytest
from support.commands import KINGBUS, run
from support.jobs.adding_replicas import Shop, address, contents, supervised
from support.jobs.archives import wait_gtids_archived
from support.testbeds.fixtures import Pool

from compatibility.versions import WITH_CLONES, Version, earlier_ones_long, released_environment
from kingbus_node.demo.dba import Dba


@pytest.mark.parametrize("release", earlier_ones_long(WITH_CLONES))
@pytest.mark.parametrize("writer", [Version.OLD, pytest.param(Version.NEW, marks=pytest.mark.long)])
def test_other_version_restores_a_clone_backup(pool: Pool, release: str, writer: Version) -> None:
    shop = Shop(pool, "mysql-8.4", options={"plugin-load-add": "mysql_clone.so"})
    environments = {Version.OLD: released_environment(release, shop.environment), Version.NEW: shop.environment}
    access = "--config", shop.config, "--defaults-file", shop.login, "--from", address(shop.source)
    shop.archive()
    created = run(*KINGBUS, "backup", "create", "--method=clone", *access, "-o", "json", env=environments[writer])
    shop.source.sql("CALL shop.buy()")
    shop.archive()

    server = pool.server(shop.release)
    with supervised(server):
        restored = run(*shop.command(server, "-o", "json"), env=environments[writer.other])
    assert json.loads(restored.stdout)["backup"] == json.loads(created.stdout)["id"]
    assert contents(server) == contents(shop.source)


@pytest.mark.long
def test_releases_use_the_dump_and_leave_the_clone_alone(pool: Pool, monkeypatch: pytest.MonkeyPatch) -> None:
    source, empty = pool.server("mysql-8.4", {"plugin-load-add": "mysql_clone.so"}), pool.server("mysql-8.4")
    monkeypatch.setenv("PATH", str(source.binaries.dump.parent), prepend=os.pathsep)
    (bucket := pool.directory / "bucket").mkdir()
    archive = {"url": f"file://{bucket}", "interval": "100ms"}
    source.sql("CREATE DATABASE shop")
    wait_gtids_archived(source, pool.node(source, {"archive": archive}))
    files = Dba(pool.directory / "dba", source.binaries, archive).directory
    config, login = f"--config={files}/kingbus.yaml", f"--defaults-file={files}/my.cnf"

    def states(env: Mapping[str, str] | None = None) -> dict[str, str]:
        listed = json.loads(run(*KINGBUS, "backup", "list", config, "-o", "json", env=env).stdout)
        return {item["id"]: item["state"] for item in listed["backups"]}

    for method in ("dump", "clone"):
        run(*KINGBUS, "backup", "create", config, login, f"--from=127.0.0.1:{source.port}", f"--method={method}")
    dump, clone = states()
    restore = (*KINGBUS, "restore", config, login, f"--into=127.0.0.1:{empty.port}", "--dry-run")
    for old in map(released_environment, ("ba3d801", "40b5b9f")):
        assert states(old) == {dump: "usable", clone: "damaged"}
        planned = run(*restore, env=old)
        assert dump in planned.stdout + planned.stderr
        assert run(*restore, f"--backup={clone}", env=old, check=False).returncode == 1
        run(*KINGBUS, "backup", "prune", config, "--keep=1", env=old)
    assert states() == {dump: "usable", clone: "usable"}
