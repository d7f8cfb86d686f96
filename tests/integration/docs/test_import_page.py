"""Run docs/tasks/import-a-dump.md, and follow status's advice after a dump has replaced the accounts."""

import json
import re
from collections.abc import Iterator
from contextlib import closing

import pytest
from integration.docs.failover_site import FIRST, Site
from support.jobs.adding_replicas import supervised

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.instance import Server, connect
from kingbus_node.demo.servers.replication import executed_gtids, wait_caught_up
from kingbus_node.demo.waiting import wait_until

PAGE = "docs/tasks/import-a-dump.md"
MYSQL, MARIADB = "mysql-8.4", "mariadb-10.11"
RESTORE = "kingbus source restore-accounts"
LONG = pytest.mark.long


@pytest.fixture
def site(pool, release, tmp_path) -> Iterator[Site]:
    """A protected source whose administrator is dba, and a server old-db with other accounts."""
    site = Site(pool, release, tmp_path)
    try:
        source, candidate = site.servers["db1"], site.server("db2")
        source.sql("CREATE DATABASE shop", "CREATE TABLE shop.t (a INT PRIMARY KEY)", *administrator("dba", "ours"))
        source.sql("CREATE USER app")
        prepare, *others, add, primary = FIRST
        site.prepare(prepare)
        site.type("\n".join(others))
        wait_until(lambda: "replicas add" in site.type(f"{primary} || true"), 120, "the advice to fill db2")
        with supervised(candidate):
            site.type(add)
        site.wait_protected(primary, 1)
        yield site
    finally:
        site.shell.end()


def administrator(user: str, password: str) -> list[str]:
    return [f"CREATE USER {user} IDENTIFIED BY '{password}'", f"GRANT ALL ON *.* TO {user} WITH GRANT OPTION"]


def start_old_server(site: Site, *statements: str) -> None:
    old = site.server("old-db")
    old.sql("CREATE DATABASE crm", "CREATE TABLE crm.t (a INT PRIMARY KEY)", "INSERT INTO crm.t VALUES (1)")
    old.sql("CREATE USER crm IDENTIFIED BY 'it''s'", "GRANT SELECT ON crm.* TO crm", *statements)


def load_all_databases(site: Site) -> None:
    is_mariadb = site.shell.source.flavor is Flavor.MARIADB
    dump = "mariadb-dump" if is_mariadb else "mysqldump --set-gtid-purged=OFF"
    site.type(f"{dump} --host=old-db --single-transaction --all-databases > all.sql\nmysql --host=db1 < all.sql")


def write_login(site: Site, name: str, user: str, password: str) -> None:
    (site.shell.directory / name).write_text(f"[client]\nuser = {user}\npassword = {password}\n")


def wait_for_status(site: Site, pattern: str) -> re.Match[str]:
    def status() -> str:
        return site.type("kingbus status || true")

    return wait_until(lambda: re.search(pattern, status(), re.MULTILINE), 120, pattern, found=status)


def restart(*servers: Server) -> None:
    for server in servers:
        server.stop()
    for server in servers:
        server.start()


def finish_repair(site: Site) -> None:
    """Rebuild a MySQL candidate, at which the dump has stopped replication. Then fail over after a restart."""
    source, candidate = site.servers["db1"], site.servers["db2"]
    if source.flavor is Flavor.MYSQL:
        rebuild = wait_for_status(site, r"It differs from the source: run `(kingbus source rejoin .*?)`")[1]
        with supervised(candidate):
            site.type(f"{rebuild} --yes")
    wait_for_status(site, "^Cluster +Healthy")
    restart(source, candidate)
    wait_until(lambda: site.type("mysql --host=db1 -Ne 'SELECT @@read_only'").strip() == "0", 120, "a source")
    wait_for_status(site, "^Cluster +Healthy")
    source.sql("INSERT INTO shop.t VALUES (1)")
    wait_caught_up(source, candidate)
    for server in (source, candidate):
        with closing(connect(server.port, user="dba", password="ours")) as dba:
            dba.query("SELECT * FROM mysql.user")
        assert server.sql("SELECT a FROM crm.t") == [(1,)]


@pytest.mark.parametrize("release", [MARIADB, pytest.param(MYSQL, marks=LONG), pytest.param("mysql-8.0", marks=LONG)])
def test_status_names_the_accounts_that_a_dump_has_removed_and_its_command_restores_them(site: Site):
    source = site.servers["db1"]
    start_old_server(site)
    load_all_databases(site)
    wait_for_status(site, rf"^Cluster +Degraded: Kingbus's accounts are lost.*\nProblem 1 .*`{RESTORE}`")
    assert json.loads(site.type("kingbus status -o json"))["protected"]["state"] == "unprotected"

    write_login(site, "dba.cnf", "dba", "ours")
    command, gtids = f"{RESTORE} --defaults-file dba.cnf", executed_gtids(source)
    assert "will stop working: 'app'@'%'." in site.type(f"! {command}")
    assert "ours" not in site.type(f"{command} --dry-run")
    connect(source.port, user="app", password="").close()
    site.type(f"{command} --yes")
    assert "Set up" not in site.type(command)
    assert executed_gtids(source) == gtids
    finish_repair(site)


@LONG
@pytest.mark.parametrize("release", [MYSQL, MARIADB, "mysql-8.0"])
def test_accounts_are_restored_after_a_restart_with_the_administrator_of_the_dump(site: Site):
    source, candidate = site.servers["db1"], site.servers["db2"]
    start_old_server(site, *administrator("dba", "theirs"))
    load_all_databases(site)
    if source.flavor is Flavor.MARIADB:
        wait_caught_up(source, candidate)
    else:
        wait_until(lambda: "error 1146" in site.type("kingbus source primary || true"), 120, "db2 to stop replicating")
    restart(source, candidate)
    wait_for_status(site, rf"refuses Kingbus's admin account.*`{RESTORE}`")

    write_login(site, "dba.cnf", "dba", "ours")
    write_login(site, "old-db.cnf", "dba", "theirs")
    command = f"{RESTORE} --defaults-file dba.cnf"
    assert "--fallback-defaults-file FILE" in site.type(f"! {command}")
    site.type(f"{command} --fallback-defaults-file old-db.cnf")
    wait_until(lambda: source.sql("SELECT @@read_only") == [(0,)], 120, "the source to be opened")
    finish_repair(site)


@LONG
@pytest.mark.parametrize("release", [MYSQL, MARIADB])
def test_each_way_to_lose_an_account_is_reported_and_repaired(site: Site):
    source = site.servers["db1"]
    if source.flavor is Flavor.MARIADB:
        edits = [
            "DELETE FROM mysql.global_priv WHERE User = 'kingbus'",
            "UPDATE mysql.global_priv SET Priv = JSON_SET(Priv, '$.access', 0) WHERE User = 'kingbus_admin'",
        ]
    else:
        edits = [
            "DELETE FROM mysql.user WHERE User = 'kingbus'",
            "DELETE FROM mysql.global_grants WHERE User = 'kingbus_admin'",
        ]
    statements = ["ALTER USER kingbus_admin IDENTIFIED BY 'other'", "DROP USER kingbus", "DROP USER kingbus_admin"]
    for statement in (*edits, *statements, "REVOKE REPLICATION SLAVE ON *.* FROM kingbus"):
        source.sql(statement)
        wait_caught_up(source, site.servers["db2"])
        wait_for_status(site, f"`{RESTORE}`")
        site.type(RESTORE)
        wait_for_status(site, "^Cluster +Healthy")


@LONG
@pytest.mark.parametrize("release", [MYSQL, MARIADB])
def test_page_brings_an_account_along(site: Site):
    start_old_server(site)
    site.follow(PAGE, "### Bring accounts along")
    wait_caught_up(site.servers["db1"], site.servers["db2"])
    for name in ("db1", "db2"):
        connect(site.servers[name].port, user="crm", password="it's").close()
        assert "SELECT ON `crm`.*" in str(site.servers[name].sql("SHOW GRANTS FOR crm"))
    wait_for_status(site, "^Cluster +Healthy")
