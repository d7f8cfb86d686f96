"""Move a running database to a new cluster on hosts, with the commands that a user types."""

import itertools
import json
from collections.abc import Iterator
from contextlib import closing

import pymysql
import pytest
from integration.docs.failover_site import Site
from support.servers.providers import ADMIN_PASSWORD, ADMIN_USER, RDS, start_service
from support.workloads.repeating import repeating

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.compare import differences
from kingbus_node.demo.servers.instance import Server, connect
from kingbus_node.demo.servers.replication import wait_caught_up
from kingbus_node.demo.waiting import wait_until

PREPARE = "kingbus source prepare db1:3306 --candidate db2:3306 --standby-of old:3306 --standby-defaults-file old.cnf"
_TO_READ = "REPLICATION SLAVE, REPLICATION CLIENT, SELECT, SHOW VIEW, TRIGGER, EVENT, LOCK TABLES, RELOAD, PROCESS"
_READ_ONLY = 1290  # ER_OPTION_PREVENTS_STATEMENT


@pytest.fixture
def site(pool, new_release, tmp_path) -> Iterator[Site]:
    site = Site(pool, new_release, tmp_path)
    site.server("db2")
    yield site
    site.shell.end()


def start_old_source(site: Site, pool, release: str) -> Server:
    """Start the server to move, with an application's account, and one that has the name of the cluster's."""
    if release == "rds":
        old, endpoint = start_service(pool, "mysql-8.0", RDS)
        old.sql("SET sql_log_bin = 0", "CALL mysql.rds_set_configuration('binlog retention hours', 168)")
        login = f"user = {ADMIN_USER}\npassword = {ADMIN_PASSWORD}"
        site.words["old:3306"] = endpoint.address
    else:
        old = pool.server(release)
        further = "SLAVE MONITOR" if old.flavor is Flavor.MARIADB else "XA_RECOVER_ADMIN"
        old.sql("CREATE USER mover IDENTIFIED BY 'moves'", f"GRANT {_TO_READ}, {further} ON *.* TO mover")
        login = "user = mover\npassword = moves"
        site.words["old:3306"] = f"127.0.0.1:{old.port}"
    (site.shell.directory / "old.cnf").write_text(f"[client]\n{login}\n")
    old.sql("CREATE DATABASE shop", "CREATE TABLE shop.t (a INT PRIMARY KEY)", "INSERT INTO shop.t VALUES (0)")
    old.sql("CREATE USER app IDENTIFIED BY 'writes'", "GRANT INSERT ON shop.* TO app")
    old.sql("CREATE USER kingbus IDENTIFIED BY 'not the cluster''s'")
    return old


def set_up(site: Site, nodes: int) -> None:
    site.type(f"kingbus setup {' '.join(f'node-{number + 1}.example' for number in range(nodes))}")
    site.type("cluster/install.sh")
    site.type(". cluster/env")


def add_candidate(site: Site, name: str) -> None:
    if site.prepare(
        command := f"kingbus candidates add {name}:3306 --method dump"
    ):  # MariaDB has restarted with new lines
        site.type(command)


def insert(server: Server, value: int) -> None:
    with closing(connect(server.port, user="app", password="writes")) as application:
        application.query(f"INSERT INTO shop.t VALUES ({value})")


def refused(site: Site, command: str) -> str:
    return site.type(f"status=0\n{command} || status=$?\n[ $status = 1 ]")


def accounts(server: Server) -> object:
    return server.sql("SELECT User, Host, authentication_string FROM mysql.user WHERE Host != '_%' ORDER BY 1, 2")


@pytest.mark.timeout(900)
@pytest.mark.long(but="mariadb*")
@pytest.mark.parametrize(
    ("old_release", "new_release", "nodes"),
    [("mariadb-10.11", "mariadb-10.11", 1), ("mysql-8.0", "mysql-8.4", 3), ("rds", "mysql-8.4", 1)],
)
def test_database_moves_under_a_writer_and_then_fails_over(site: Site, pool, old_release, new_release, nodes):
    old = start_old_source(site, pool, old_release)
    db1, db2 = site.servers["db1"], site.servers["db2"]
    numbers = itertools.count(1)
    committed = [0]

    def write() -> None:
        try:
            insert(old, number := next(numbers))
        except pymysql.OperationalError as error:
            if error.args[0] != _READ_ONLY:
                raise
        else:
            committed.append(number)

    with repeating(write, 0.05):
        site.prepare(PREPARE)
        first, second = (line for line in site.output.splitlines() if line.startswith("    kingbus candidates add"))
        set_up(site, nodes)
        site.type(first)
        site.type(f"{second} --method dump")  # a clone of db1 would need a service manager to restart db2
        reader = pool.server(new_release)
        site.type(f"kingbus replicas add 127.0.0.1:{reader.port} --from db1:3306 --method dump")
        old.sql("DROP USER kingbus")
        refused(site, "kingbus source take-over")
        old.sql("SET GLOBAL read_only = ON")
        site.type("kingbus source take-over db1:3306")

    assert db1.sql("SELECT a FROM shop.t ORDER BY a") == [(number,) for number in committed]
    assert len(committed) > 1
    assert [line for line in differences(old, db1) if "shop" in line] == []

    site.wait_protected("kingbus source primary", 1)
    insert(db1, last := next(numbers))
    db1.kill()
    site.type("kingbus source promote db2:3306")
    insert(db2, last + 1)
    wait_caught_up(db2, reader)
    for server in (db2, reader):
        assert server.sql("SELECT a FROM shop.t ORDER BY a") == [(number,) for number in (*committed, last, last + 1)]


@pytest.mark.timeout(900)
@pytest.mark.long
@pytest.mark.parametrize("new_release", ["mariadb-10.11", "mysql-8.4"])
def test_routine_commands_leave_the_external_source_alone(site: Site, pool, new_release):
    old = start_old_source(site, pool, new_release)
    db1, db2 = site.servers["db1"], site.servers["db2"]
    alone = PREPARE.replace(" --candidate db2:3306", "")
    site.prepare(alone)
    set_up(site, 1)
    theirs = accounts(old)
    # The DBA's login works on the old source too, so only its log shows that no command has used it there.
    with closing(connect(old.port, user="root", password="")) as watcher:
        watcher.query("SET GLOBAL log_output = 'TABLE', general_log = ON")
        site.type("kingbus candidates add db1:3306")
        assert "only candidate" in refused(site, "kingbus candidates retire db1:3306")
        add_candidate(site, "db2")
        site.type("kingbus candidates tune db2:3306")
        site.type("kingbus users add reader")
        assert "standby" in refused(site, "kingbus users add analyst --query-as analyst")
        site.type("kingbus passwords rotate --all")
        site.type("kingbus source restore-accounts --yes")
        site.type("kingbus config check && kingbus config apply")
        assert "standby" in refused(site, "kingbus failover off --yes")
        for command in ("source drain", "candidates add", "candidates retire", "candidates tune"):
            refused(site, f"kingbus {command} old:3306")
        site.prepare(alone)
        site.type("kingbus candidates retire db1:3306")
        add_candidate(site, "db1")
        watcher.query("SET GLOBAL general_log = OFF")
    logins = old.sql("SELECT DISTINCT argument FROM mysql.general_log WHERE command_type = 'Connect'")
    assert logins
    assert all("mover@" in str(text) for (text,) in logins), logins
    assert accounts(old) == theirs
    assert str(old.port) not in (site.shell.directory / "cluster/haproxy.cfg").read_text()

    old.sql("SET GLOBAL read_only = ON")
    site.type("kingbus source take-over db1:3306")
    site.wait_protected("kingbus source primary", 1)
    assert "only source.standby was written" in site.type(PREPARE)
    insert(db1, 1)

    # A change through the binlog would hit the accounts of a cluster that is a standby of this one.
    copied, executed = accounts(db1), json.loads(site.type("kingbus status -o json"))["gtid"]["executed"]
    site.type("kingbus passwords rotate kingbus kingbus_admin")
    site.wait_protected("kingbus source primary", 1)
    assert (accounts(db1), json.loads(site.type("kingbus status -o json"))["gtid"]["executed"]) == (copied, executed)

    site.type("kingbus failover off --yes || [ $? = 3 ]")
    assert "standby" not in (site.shell.directory / "cluster/kingbus.yaml").read_text()
    insert(db1, 2)
    wait_until(lambda: db2.value("SELECT MAX(a) FROM shop.t") == 2, 60, "the row on the replica")


@pytest.mark.timeout(900)
@pytest.mark.long
@pytest.mark.parametrize("new_release", ["mysql-8.4", "mariadb-10.11"])
def test_two_clusters_are_prepared_for_each_other_and_change_roles(site: Site):
    db1, db3 = site.servers["db1"], site.server("db3")
    db1.sql("CREATE DATABASE shop", "CREATE TABLE shop.t (a INT PRIMARY KEY)")
    db1.sql("CREATE USER app IDENTIFIED BY 'writes'", "GRANT INSERT ON shop.* TO app")

    def write_login(directory: str) -> None:
        password = (site.shell.directory / directory / "repl.password").read_text()
        (site.shell.directory / f"{directory}.cnf").write_text(f'[client]\nuser = repl\npassword = "{password}"\n')

    site.prepare("kingbus source prepare db1:3306 --candidate db2:3306")
    set_up(site, 1)
    site.type("kingbus candidates add db2:3306 --method dump")
    insert(db1, 1)

    write_login("cluster")
    site.prepare(
        "kingbus source prepare db3:3306 --standby-of node-1:3306 --standby-defaults-file cluster.cnf --to west"
    )
    assert "--from HOST:PORT" in site.output
    site.type("kingbus setup node-2.example --to west\nHERE=node-2 west/install.sh")
    in_west = "HERE=node-2; . west/env;"
    site.type(f"{in_west} kingbus candidates add db3:3306 --from db2:3306 --source-defaults-file .my.cnf --to west")
    assert len({server.value("SELECT @@server_id") for server in site.servers.values()}) == 3

    write_login("west")
    output = site.type("kingbus source prepare db1:3306 --standby-of node-2:3306 --standby-defaults-file west.cnf")
    assert "only source.standby was written" in output
    site.type("\n".join(line for line in output.splitlines() if line.startswith("    kingbus")))
    site.type(f"{in_west} kingbus source take-over")
    insert(db3, 2)
    wait_until(lambda: db1.sql("SELECT a FROM shop.t ORDER BY a") == [(1,), (2,)], 120, "the row in the first cluster")
