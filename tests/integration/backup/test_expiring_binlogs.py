"""``backup prune --binlogs`` beside a running node."""

import json
import os

import pytest
from compatibility.versions import LATEST, released_environment
from support.jobs.archives import TINY_STORAGE, archive_status, wait_archived, wait_purged_locally
from support.nodes.processes import execute
from support.servers.backup_accounts import create_backup_account
from support.testbeds.chain import SOURCE, Chain
from unit.cli.runner import kingbus

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.waiting import wait_until


@pytest.mark.parametrize(
    ("flavor", "release"),
    [(Flavor.MARIADB, ""), pytest.param(Flavor.MYSQL, LATEST, marks=pytest.mark.long)],
    ids=["mariadb", "mysql-released"],
)
def test_node_takes_pruned_binlogs_for_expired(pool, tmp_path, monkeypatch, flavor, release):
    (bucket := tmp_path / "bucket").mkdir()
    (login := tmp_path / "my.cnf").write_text("[client]\nuser=root\n")
    (backup_login := tmp_path / "backup.cnf").write_text("[client]\nuser=backup\n")
    archive = {"url": f"file://{bucket}", "interval": "100ms"}
    chain = Chain.start(pool, flavor, settings={"archive": archive, "storage": TINY_STORAGE})
    node, source, replica = chain.node, chain.source, chain.replica()
    monkeypatch.setenv("KINGBUS_ADMIN", f"http://127.0.0.1:{node.admin_port}")
    monkeypatch.setenv("PATH", f"{source.binaries.server.parent}:{os.environ['PATH']}")

    def command(*words, code=0):
        result = kingbus(*words, f"--config={node.directory / 'kingbus.yaml'}", "-o", "json")
        assert result.exit_code == code, result.output
        assert "WARNING" not in result.stderr
        return json.loads(result.stdout)

    def prune(code=0):
        return command("backup", "prune", "--keep=1", "--binlogs", code=code)["binlogs"]

    def write(files):
        for _ in range(files):
            chain.workload.flush_logs()
            source.sql(f"INSERT INTO w.noise (data) VALUES (0x{os.urandom(250_000).hex()})")
            chain.wait_node()
            wait_archived(node)

    create_backup_account(source)
    source.sql("CREATE TABLE w.noise (id SERIAL, data MEDIUMBLOB)")
    chain.converge(replica)
    replica.sql("STOP REPLICA")
    write(3)
    backup = command("backup", "create", f"--from=127.0.0.1:{source.port}", f"--defaults-file={backup_login}")["id"]
    write(2)
    wait_purged_locally(node)
    node.stop()
    assert "cannot ask the cluster" in prune(code=1)["problem"]
    if release:
        node.execute = lambda command, environment, *rest: execute(
            command, released_environment(release, environment), *rest
        )
    node.start()
    assert "disconnected reader" in prune()["kept_for"]

    replica.sql("START REPLICA")
    chain.converge(replica)
    wait_until(lambda: [one["lag_bytes"] for one in node.status()["replicas"]] == [0], 60, "the replica's position")
    expired = prune()
    assert (expired["kept_for"], expired["objects"] > 0) == (f"backup {backup}", True)
    assert node.request("GET", "/v1/binlogs")[1][0]["name"] == expired["before"]
    oldest = min(bucket.glob("*/0*"))

    node.stop()
    node.start()
    write(1)
    assert (min(bucket.glob("*/0*")), archive_status(node)["hole"], archive_status(node)["trouble"]) == (oldest, "", "")
    assert command("archive", "verify")["problems"] == 0
    new = pool.server(SOURCE[flavor])
    command("restore", f"--into=127.0.0.1:{new.port}", f"--defaults-file={login}")
    assert new.sql("CHECKSUM TABLE w.noise") == source.sql("CHECKSUM TABLE w.noise")
