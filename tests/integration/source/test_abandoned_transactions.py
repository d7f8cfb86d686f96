"""After a forced switch on MySQL, copies of the new source lack GTIDs that the log has, and must never apply them."""

import pytest
from support.commands import KINGBUS, run
from support.jobs.archives import wait_archived
from support.jobs.restoring_into import ArchivedSource
from support.servers.switching import follow, promote

from kingbus_node.demo.servers.instance import REPLICATION_PASSWORD, REPLICATION_USER, Server
from kingbus_node.demo.servers.replication import Upstream, replicate, status, wait_caught_up
from kingbus_node.demo.waiting import wait_until


def write(server: Server, row: str) -> None:
    server.sql(f"INSERT INTO shop.orders VALUES ('{row}')")


def assert_gets(server: Server, *rows: str) -> None:
    def written() -> set[str]:
        return {what for (what,) in server.sql("SELECT what FROM shop.orders")}

    wait_until(lambda: written() >= set(rows), 90, f"the rows {rows}", found=lambda: str(status(server)))
    assert written() == set(rows)


def force_switch(it: ArchivedSource, *replicas: Server) -> None:
    """Replace the source with a server that lacks the row 'lost', and has the row 'new'. `replicas` follow that one."""
    old, new = it.source, it.pool.server(it.release)
    old.sql("CREATE DATABASE shop", "CREATE TABLE shop.orders (what VARCHAR(20) PRIMARY KEY)")
    follow(new, old)
    for replica in replicas:
        follow(replica, new)
    wait_caught_up(old, new)
    promote(new)
    write(old, "lost")
    it.archive()
    old.kill()
    it.node.command("POST", "/v1/source/switch", {"endpoints": [f"127.0.0.1:{new.port}"], "force": True})
    it.source = new
    write_to_archive(it, "new")


def write_to_archive(it: ArchivedSource, row: str) -> None:
    before = it.node.executed_gtids()
    write(it.source, row)
    wait_until(lambda: it.node.executed_gtids() != before, 60, "the node to have the row")
    wait_archived(it.node)


def test_new_backup_and_replica_of_the_new_source_go_without_them(pool):
    it = ArchivedSource(pool, "mysql-8.4")
    replica, restored = pool.server(it.release), pool.server(it.release)
    force_switch(it, replica)
    wait_caught_up(it.source, replica)
    promote(replica)
    replicate(replica, Upstream(it.node.port))
    it.back_up()
    write_to_archive(it, "last")
    assert_gets(replica, "new", "last")
    it.restore(restored)
    assert_gets(restored, "new", "last")


@pytest.mark.long
@pytest.mark.parametrize("release", ["mysql-8.4", "mysql-5.7"])
def test_added_replica_goes_without_them(pool, release):
    it = ArchivedSource(pool, release)
    force_switch(it)
    replica, password = pool.server(release), it.directory / "password"
    password.write_text(REPLICATION_PASSWORD)
    command = ["replicas", "add", f"127.0.0.1:{replica.port}", "--from", f"127.0.0.1:{it.source.port}"]
    options = ["--method", "dump", "--user", REPLICATION_USER, "--password-file", password, "--defaults-file", it.login]
    run(*KINGBUS, *command, *options, env=it.environment | {"KINGBUS_ADMIN": f"http://127.0.0.1:{it.node.admin_port}"})
    write(it.source, "last")
    assert_gets(replica, "new", "last")
