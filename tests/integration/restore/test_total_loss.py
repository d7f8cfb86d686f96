"""Every server and node is lost, and the same configuration starts again beside the old archive."""

import json
import shutil
from contextlib import contextmanager, nullcontext

import pymysql
import pytest
from integration.restore.total_loss import INSERT, ROWS, SHOP, lose_disks, name, start_like_the_example, wait_verdict
from support.commands import kingbus
from support.jobs.adding_replicas import supervised
from support.jobs.archives import archive_status, wait_gtids_archived
from support.manual.installed import install
from support.manual.shell import Shell
from support.servers.stock import StockServer

from kingbus_node.demo.servers.instance import REPLICATION_PASSWORD, REPLICATION_USER
from kingbus_node.demo.servers.managed import ADMIN_PASSWORD, ADMIN_USER, START_FENCED, failover_settings
from kingbus_node.demo.servers.releases import ensure
from kingbus_node.demo.servers.replication import Upstream, replicate, wait_caught_up
from kingbus_node.demo.waiting import wait_until

PAGE = "docs/tasks/recover-from-total-loss.md"
NODE_PASSWORDS = {REPLICATION_USER: REPLICATION_PASSWORD, ADMIN_USER: ADMIN_PASSWORD}


def is_routed(node, server):
    return node.http_status(f"/v1/source/primary/{name(server)}") == 200


def lose_volume(server):
    server.kill()
    shutil.rmtree(server.data)
    server.log.unlink()  # a StockServer then makes new keys


@contextmanager
def other_passwords(server):
    """Change the passwords of the nodes' accounts outside the binlog. Their sessions stay connected."""
    server.sql("SET sql_log_bin = 0", *(f"ALTER USER {user} IDENTIFIED BY 'rotated'" for user in NODE_PASSWORDS))
    yield
    back = (f"ALTER USER {user} IDENTIFIED BY '{old}'" for user, old in NODE_PASSWORDS.items())
    server.sql("SET sql_log_bin = 0", *back)


@pytest.fixture
def archive(tmp_path):
    (tmp_path / "bucket").mkdir()
    return {"url": f"file://{tmp_path}/bucket", "interval": "200ms"}


@pytest.mark.long(but="mariadb*")
@pytest.mark.parametrize(
    ("release", "method", "losses"),
    [("mysql-8.4", "dump", 2), ("mysql-8.4", "clone", 2), ("mariadb-10.11", "dump", 1)],
)
def test_database_and_cluster_are_recovered_from_the_bucket(
    pool, archive, tmp_path, monkeypatch, release, method, losses
):
    binaries = ensure(release)
    monkeypatch.setenv("PATH", str(binaries.binlog.parent), prepend=":")
    plugins = {"plugin-load-add": "semisync_source.so;mysql_clone.so"} if method == "clone" else {}
    first, second = servers = [pool.new_server(release, {**START_FENCED[binaries.flavor], **plugins}) for _ in range(2)]
    for server in servers:
        start_like_the_example(server)
    mode = "manual" if first.public_key is None else "automatic"
    failover = failover_settings(tmp_path, servers, [first.port, second.port], mode)["failover"]
    source = {
        "failover": failover | {"rejoin": "rewind", "after": "30s"},
        "public_key_file": None,
        "get_public_key": True,
    }
    node = pool.node(first, {"archive": archive, "source": source})
    (tmp_path / "my.cnf").write_text("[client]\nuser = root\n")
    (tmp_path / "password").write_text(REPLICATION_PASSWORD)
    files = "--config", node.directory / "kingbus.yaml", "--defaults-file", tmp_path / "my.cnf"
    replicate(second, Upstream(node.port))
    wait_verdict(node, "all is well")
    wait_until(lambda: not first.value("SELECT @@read_only"), 60, "the source to be writable")
    first.sql(*SHOP, INSERT)
    with other_passwords(first):  # as if they had been rotated, and the new ones were lost with the cluster
        kingbus(node, "backup", "create", "--from", name(first), "--method", method, *files)
    wait_verdict(node, "all is well")
    kingbus(node, "source", "promote", name(second))
    second.sql(INSERT)

    for last in (second, first)[:losses]:
        wait_gtids_archived(last, node)
        rows = last.sql(ROWS)
        lose_disks([node])
        for server in servers:
            lose_volume(server)
            start_like_the_example(server)
        kingbus(node, "init", "--continue-archive")
        wait_verdict(node, f"`kingbus restore --into {name(first)}`, and then `kingbus source switch {name(first)}`")
        assert "which the archive holds" in kingbus(node, "source", "start", check=False).stderr
        assert [(is_routed(node, one), one.value("SELECT @@read_only")) for one in servers] == [(False, 1)] * 2

        with supervised(first) if method == "clone" else nullcontext():
            kingbus(node, "restore", "--into", name(first), *files)
        kingbus(node, "source", "switch", name(first))
        wait_until(lambda: is_routed(node, first), 60, "a route to the restored server")
        assert first.sql(ROWS) == rows
        assert "in the configuration" in kingbus(node, "restore", "--into", name(second), *files, check=False).stderr
        account = "--password-file", tmp_path / "password", "--node", f"127.0.0.1:{node.port}"
        with supervised(second) if method == "clone" else nullcontext():
            kingbus(node, "replicas", "add", name(second), *account, *files)
        # The nodes' open sessions would hide the backup's passwords for a while.
        for user, password in NODE_PASSWORDS.items():
            pymysql.connect(host="127.0.0.1", port=second.port, user=user, password=password).close()
        wait_verdict(node, "all is well")  # with failover, that includes protection
        first.sql(INSERT)
        wait_caught_up(first, second)
        assert second.sql(ROWS) == first.sql(ROWS)


def test_only_the_new_cluster_reports_an_archive_that_shares_its_url(pool, archive, tmp_path):
    source = pool.server("mariadb-10.11")
    source.sql(*SHOP)
    old = pool.node(source, {"archive": archive})
    wait_gtids_archived(source, old)
    (directory,) = (tmp_path / "bucket").glob("[0-9a-f]" * 16)
    old.kill()
    source.sql(INSERT)
    new = pool.node(source, {"archive": archive})
    wait_gtids_archived(source, new)
    wait_verdict(new, f"found another cluster's archive: {directory.name}")
    assert "up to 0-1-3" in kingbus(new, "archive", "verify", "--config", new.directory / "kingbus.yaml").stdout

    new.kill()
    wait_gtids_archived(source, old.start())
    assert archive_status(old)["foreign"] == []
    old.kill()
    wait_verdict(new.start(), directory.name)
    directory.rename(tmp_path / "moved")
    wait_verdict(new, "all is well")


@pytest.mark.long
@pytest.mark.parametrize("release", ["mysql-8.4", "mariadb-10.11"])
def test_empty_server_without_failover_gets_a_route_only_by_a_log_reset(pool, archive, release):
    source = pool.server(release)
    source.sql(*SHOP)
    node = pool.node(source, {"archive": archive})
    wait_gtids_archived(source, node)
    lose_disks([node])
    lose_volume(source)
    source.start()
    kingbus(node, "init", "--continue-archive")
    assert "--reset-log --admin" in kingbus(node, "source", "switch", name(source), check=False).stderr
    assert not is_routed(node, source)
    kingbus(node, "source", "switch", name(source), "--reset-log")
    wait_verdict(node, "all is well")
    assert is_routed(node, source)


@pytest.mark.long
def test_total_loss_page_works_on_hosts(pool, archive, tmp_path):
    db1, db2 = (pool.add(StockServer(ensure("mysql-8.4"), pool.directory / host)) for host in ("db1", "db2"))
    db1.sql(*SHOP, INSERT, "SET PERSIST time_zone = '+02:00'")
    shell = Shell(tmp_path, db1)
    try:
        reader = install(shell, 1, "--candidate db2:3306", db2=db2)
        reader.type(f"echo 'archive: {json.dumps(archive)}' >> cluster/kingbus.yaml\nkingbus config apply")
        reader.type("kingbus wait source")
        db1.sql(INSERT)
        reader.type("kingbus backup create --from db1:3306")
        reader.type("kingbus passwords rotate --all")  # the backup has the old ones
        db1.sql(INSERT)
        gtids = db1.value("SELECT @@gtid_executed")
        wait_until(lambda: gtids in reader.type("kingbus archive verify"), 60, "the last commit to be archived")

        shell.end()
        shutil.rmtree(tmp_path / "machines")
        for server in (db1, db2):
            lose_volume(server)
            server.start()
        assert "has no source yet" in reader.follow(PAGE, "## 1. Install the cluster again")
        reader.follow(PAGE, "## 2. Restore the source")
        reader.follow(PAGE, "## 3. Fill the candidates")
        reader.watch(PAGE, "## Check the result", until="^Protected +yes$")
        assert db1.sql(ROWS) == db2.sql(ROWS) == [(1,), (2,), (3,)]
        assert db1.sql("SELECT @@event_scheduler, @@time_zone") == [("ON", "+02:00")]
    finally:
        shell.end()
