"""Filling the servers of a standby cluster from a source that belongs to someone else, and comparing them with it."""

import os
from contextlib import closing

import pymysql
import pytest
from click.testing import CliRunner
from support.failover.rejoining import Killed, recorded_statements
from support.failover.testbed import supervised
from support.jobs.adding_replicas import reason_of
from support.servers import providers
from support.standby import Site, name, standby_section

from kingbus_node.api.client import AdminClient
from kingbus_node.binlog.constants import Flavor
from kingbus_node.cli import auto_fill, main
from kingbus_node.dbserver.dba.errors import Reason
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.demo.servers.compare import differences
from kingbus_node.demo.servers.instance import REPLICATION_PASSWORD, REPLICATION_USER
from kingbus_node.demo.servers.managed import ADMIN_PASSWORD, ADMIN_USER, START_FENCED, failover_settings
from kingbus_node.demo.servers.releases import RELEASES
from kingbus_node.demo.servers.replication import executed_gtids, wait_caught_up
from kingbus_node.util import logging_setup

UNLOGGED = "SET sql_log_bin = 0"
DBA, DBA_PASSWORD = "dba", "of the standby"
READER, READER_PASSWORD = "reader", "of the source"
TO_DUMP = "REPLICATION SLAVE, REPLICATION CLIENT, SELECT, SHOW VIEW, TRIGGER, EVENT, RELOAD"
SALE = "INSERT INTO shop.sales (note) VALUES ('✓')"


def set_up_source(source, privileges=TO_DUMP):
    more = "SLAVE MONITOR" if source.flavor is Flavor.MARIADB else "XA_RECOVER_ADMIN"
    source.sql(
        f"CREATE USER {READER} IDENTIFIED BY '{READER_PASSWORD}'",
        f"GRANT {privileges}, {more} ON *.* TO {READER}",
        "CREATE DATABASE shop",
        "CREATE TABLE shop.sales (id INT AUTO_INCREMENT PRIMARY KEY, note TEXT) CHARACTER SET utf8mb4",
        SALE,
        "CREATE ROLE seller",
        "GRANT SELECT, INSERT ON shop.* TO seller",
        "CREATE USER app IDENTIFIED BY 'sells'",
        "GRANT seller TO app",
        "GRANT SELECT ON shop.sales TO app",
        f"SET DEFAULT ROLE seller {'FOR' if source.flavor is Flavor.MARIADB else 'TO'} app",
        "CREATE DEFINER = app VIEW shop.notes AS SELECT note FROM shop.sales",
        "CREATE PROCEDURE shop.sell() INSERT INTO shop.sales (note) VALUES ('sold')",
    )
    return source


class Standby:
    """A standby whose empty servers have only the DBA's account, and the commands that fill and compare them."""

    def __init__(self, pool, release, directory, section, *, servers=1, options=None, number=1, accepted=()):
        own = [
            pool.server(release, {**START_FENCED[RELEASES[release].flavor], **(options or {})}) for _ in range(servers)
        ]
        for server in own:
            account = f"{DBA}@'_%'"
            create = f"CREATE USER {account} IDENTIFIED BY '{DBA_PASSWORD}'"
            server.sql(UNLOGGED, create, f"GRANT ALL ON *.* TO {account} WITH GRANT OPTION")
        settings = failover_settings(directory, own, [server.port for server in own], "manual")
        settings |= {"server_id": 900_000 + 100 * number, "standby": section, "get_public_key": True}
        settings["failover"]["accept_differences"] = list(accepted)
        cluster = pool.cluster(own[0], 1, {"source": settings, "serve": {"server_id": 900_001 + 100 * number}})
        self.site, self.servers, self.directory = Site(directory, own, cluster, settings), own, directory
        files = {"username": DBA, "password": DBA_PASSWORD, "replica": REPLICATION_PASSWORD}
        for file, text in (files | {"my.cnf": f"[client]\nuser = {DBA}\npassword = '{DBA_PASSWORD}'\n"}).items():
            (directory / file).write_text(text)

    @classmethod
    def of(cls, port, pool, release, directory, user=READER, password=READER_PASSWORD, **options):
        return cls(pool, release, directory, standby_section(directory, [port], user, password), **options)

    def _invoke(self, command, *arguments):
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(logging_setup, "configure", lambda *_: None)  # it would outlast this test
            patch.setenv("PATH", str(self.servers[0].binaries.dump.parent), prepend=os.pathsep)
            patch.setenv("KINGBUS_CLUSTER_DIR", str(self.site.node.directory))
            arguments = [*arguments, f"--admin=127.0.0.1:{self.site.node.admin_port}"]
            return CliRunner().invoke(command, arguments, standalone_mode=False)

    @property
    def account(self):
        return f"--user={REPLICATION_USER}", f"--password-file={self.directory}/replica"

    def run(self, *arguments):
        return self._invoke(main, *arguments, f"--defaults-file={self.directory}/my.cnf")

    def add(self, server, *options):
        return self.run("replicas", "add", name(server), *self.account, *options)

    def auto_fill(self, server, *options):
        files = f"--config={self.site.node.directory}/kingbus.yaml", f"--login={self.directory}"
        return self._invoke(auto_fill.main, name(server), *files, *self.account, *options)

    def verify(self, *options):
        result = self.run("replicas", "verify", name(self.servers[0]), *options)
        assert (result.exit_code, "equals" in result.output) == (0, True), result.output
        return result.output

    def uncopied(self):
        return {entry.partition(" (")[0]: entry for entry in self.site.wait_ready().standby.uncopied_accounts}


def succeeded(result):
    if result.exception is not None:
        raise AssertionError(result.output) from result.exception
    return result.output


def current_user(server, user, password):
    with closing(server.connect(user=user, password=password)) as connection, connection.cursor() as cursor:
        cursor.execute("SELECT CURRENT_USER()")
        return cursor.fetchone()[0]


@pytest.fixture
def logins(monkeypatch):
    """The user and the port of each login that a command makes."""
    made, connect = set(), Login.connect

    def record(login, address):
        made.add((login.user, address.port))
        return connect(login, address)

    monkeypatch.setattr(Login, "connect", record)
    return made


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("mysql-8.0", "mysql-8.4"),
        pytest.param("mariadb-10.11", "mariadb-10.11", marks=pytest.mark.long),
        pytest.param("mariadb-10.11", "mariadb-11.8", marks=pytest.mark.long),
    ],
)
def test_fill_adds_the_accounts_of_the_source_and_keeps_its_own(pool, tmp_path, logins, old, new):
    source = set_up_source(pool.server(old))
    is_mysql = source.flavor is Flavor.MYSQL
    source.sql(f"CREATE USER {DBA} IDENTIFIED BY 'theirs'", f"CREATE USER {DBA}@'127.0.0.%' IDENTIFIED BY 'theirs'")
    source.sql("INSERT INTO mysql.time_zone_name VALUES ('Shop/Floor', 1)")
    if is_mysql:
        source.sql("CREATE USER legacy IDENTIFIED WITH mysql_native_password BY 'old'")
        source.sql("GRANT SET_USER_ID ON *.* TO app", "SET GLOBAL log_bin_trust_function_creators = ON")
    source.sql("CREATE SERVER branch FOREIGN DATA WRAPPER mysql OPTIONS (HOST 'b', PASSWORD 'it''s')")
    source.sql("SET GLOBAL time_zone = '+02:00'")
    before = executed_gtids(source), source.sql("SHOW PLUGINS")
    standby = Standby.of(source.port, pool, new, tmp_path, accepted=["mysql_native_password"])
    (server,) = standby.servers

    assert "all are equal" in succeeded(standby.auto_fill(server))

    assert server.sql("SELECT Password, @@time_zone FROM mysql.servers") == [("it's", "+02:00")]
    assert (executed_gtids(source), source.sql("SHOW PLUGINS")) == before
    uncopied = standby.uncopied()
    assert {f"{DBA}@%", f"{DBA}@127.0.0.%", f"{REPLICATION_USER}@%"} <= uncopied.keys()
    if is_mysql:
        assert "mysql_native_password" in uncopied["legacy@%"]
        assert "SET_USER_ID" in uncopied["app@%"]
        with pytest.raises(pymysql.OperationalError):
            server.connect(user="legacy", password="")
        source.sql("GRANT SELECT ON shop.* TO legacy", "REVOKE SET_USER_ID ON *.* FROM app")
        source.sql("ALTER USER legacy IDENTIFIED WITH caching_sha2_password BY 'new'")
        source.sql("CREATE FUNCTION shop.sold() RETURNS INT RETURN (SELECT COUNT(*) FROM shop.sales)")
        source.sql(
            "CREATE TABLE shop.a (n INT, KEY (n))", "CREATE TABLE shop.b (n INT, FOREIGN KEY (n) REFERENCES a (n))"
        )
    source.sql(
        f"ALTER USER {DBA} IDENTIFIED BY 'changed'",
        f"CREATE USER {ADMIN_USER} IDENTIFIED BY 'theirs'",
        f"DROP USER {REPLICATION_USER}, {DBA}@'127.0.0.%'",
        "ALTER USER app IDENTIFIED BY 'changed'",
        "GRANT UPDATE ON shop.* TO seller",
        "CALL shop.sell()",
    )
    wait_caught_up(source, server)
    assert differences(source, server) == []
    assert server.sql("SELECT Name FROM mysql.time_zone_name") == source.sql("SELECT Name FROM mysql.time_zone_name")
    for user, password in ((DBA, DBA_PASSWORD), (ADMIN_USER, ADMIN_PASSWORD), (REPLICATION_USER, REPLICATION_PASSWORD)):
        assert current_user(server, user, password) == f"{user}@_%"
    standby.site.wait_ready()
    with closing(server.connect(user="app", password="changed")) as connection:
        assert connection.cursor().execute("SELECT * FROM shop.notes") == 2
    assert standby.run("candidates", "verify").exit_code == 0
    assert "legacy@%" not in standby.uncopied()

    assert reason_of(standby.add(source, "--from", name(server))) is Reason.IN_USE
    assert {user for user, port in logins if port == source.port} == {READER}
    server.sql(UNLOGGED, "/*!80000 SET GLOBAL super_read_only = OFF */", "DELETE FROM shop.sales LIMIT 1")
    assert standby.run("candidates", "verify").exit_code == 1


@pytest.mark.long
def test_account_that_could_not_log_in_stops_the_fill_before_the_copy(pool, tmp_path):
    source = set_up_source(pool.server("mysql-8.0"))
    source.sql("CREATE USER legacy IDENTIFIED WITH mysql_native_password BY 'old'")
    standby = Standby.of(source.port, pool, "mysql-8.4", tmp_path)
    (server,) = standby.servers
    refusal = standby.auto_fill(server)
    assert "legacy@% could not log in" in str(refusal.exception)
    assert "my.cnf: mysql_native_password = ON" in str(refusal.exception)
    assert not server.sql("SHOW DATABASES LIKE 'shop'")


@pytest.mark.long
@pytest.mark.parametrize("release", ["mysql-8.4", "mariadb-10.11"])
def test_second_server_is_a_copy_of_the_first(pool, tmp_path, monkeypatch, release):
    monkeypatch.setenv("MYSQLD_PARENT_PID", str(os.getpid()))  # so a clone counts on its supervisor for the restart
    source = set_up_source(pool.server(release))
    source.sql(f"CREATE USER {DBA}@'127.0.0.%' IDENTIFIED BY 'theirs'")
    standby = Standby.of(source.port, pool, release, tmp_path, servers=2, options={"performance-schema": "ON"})
    first, second = standby.servers
    assert f"a copy of {name(source)}" in succeeded(standby.auto_fill(first))
    standby.site.wait(lambda status: status.servers[0].takes_reads, "the first server to take reads")

    with supervised(second):
        assert f"a copy of {name(first)}" in succeeded(standby.auto_fill(second))

    assert all(one.compared_at for one in standby.site.wait_ready().servers)
    assert f"{DBA}@127.0.0.%" in standby.uncopied()
    assert differences(source, second) == []
    assert standby.run("candidates", "verify").exit_code == 0


@pytest.mark.long
@pytest.mark.parametrize("release", ["mysql-8.4", "mariadb-10.11"])
def test_interrupted_fill_keeps_the_own_accounts_and_is_recorded_in_the_end(pool, tmp_path, monkeypatch, release):
    source = set_up_source(pool.server(release))
    source.sql("CREATE USER gone@localhost IDENTIFIED BY 'soon'")
    standby = Standby.of(source.port, pool, release, tmp_path)
    (server,) = standby.servers
    options = "--from", name(source)
    assert "DELETE" not in succeeded(standby.add(server, *options, "--dry-run")).partition("Stream a dump")[0]

    with recorded_statements(lambda done: done[-1].startswith("DELETE FROM mysql.db")), pytest.raises(Killed):
        standby.add(server, *options)
    source.sql("DROP USER gone@localhost")

    def die(*_, **__):
        raise Killed

    with monkeypatch.context() as patch, pytest.raises(Killed):  # noqa: PT012
        patch.setattr(AdminClient, "record_comparison", die)
        standby.add(server, *options)
    assert standby.site.status().servers[0].compared_at is None
    assert "Continue with the copy" in succeeded(standby.add(server, *options))

    standby.site.wait_ready()
    assert server.sql("SELECT 1 FROM mysql.user WHERE User = 'gone'") == []
    standby.verify()

    server.sql(UNLOGGED, "/*!80000 SET GLOBAL super_read_only = OFF */", "DELETE FROM shop.sales")
    succeeded(standby.run("source", "rejoin", name(server), "--rebuild", "--yes", *options, *standby.account))
    standby.site.wait_ready()
    assert differences(source, server) == []


@pytest.mark.long
@pytest.mark.parametrize("release", ["mysql-8.4", "mariadb-10.11"])
def test_login_of_the_fill_keeps_its_password_and_its_role(pool, tmp_path, release):
    source = set_up_source(pool.server(release))
    source.sql(f"CREATE USER {DBA} IDENTIFIED BY 'theirs'")
    standby = Standby.of(source.port, pool, release, tmp_path)
    (server,) = standby.servers
    server.sql(
        UNLOGGED,
        f"DROP USER {DBA}@'_%'",
        f"CREATE USER {DBA} IDENTIFIED BY '{DBA_PASSWORD}'",
        "CREATE ROLE boss",
        "GRANT ALL ON *.* TO boss WITH GRANT OPTION",
        f"GRANT boss TO {DBA}",
        f"SET DEFAULT ROLE boss {'FOR' if server.flavor is Flavor.MARIADB else 'TO'} {DBA}",
    )

    succeeded(standby.add(server, "--from", name(source)))

    assert "keeps its own" in standby.uncopied()[f"{DBA}@%"]
    standby.verify()


@pytest.mark.long
@pytest.mark.parametrize(
    ("old", "service", "new"),
    [("mysql-8.0", providers.RDS, "mysql-8.4"), ("mariadb-10.11", providers.OLD_RDS, "mariadb-10.11")],
    ids=["mysql", "mariadb"],
)
def test_heartbeats_of_rds_stop_no_applier_and_raise_no_doubt(pool, tmp_path, old, service, new):
    source, endpoint = providers.start_service(pool, old, service)
    set_up_source(source)
    history = "CREATE TABLE mysql.rds_history (id INT PRIMARY KEY, n INT) ENGINE = MyISAM"
    source.sql(UNLOGGED, history, "INSERT INTO mysql.rds_history VALUES (1, 0)")
    source.sql(*providers.HEARTBEAT)
    standby = Standby.of(endpoint.port, pool, new, tmp_path, providers.ADMIN_USER, providers.ADMIN_PASSWORD)
    (server,) = standby.servers

    succeeded(standby.auto_fill(server))

    source.sql(*providers.HEARTBEAT)
    source.sql(
        "UPDATE mysql.rds_history SET n = n + 1", "CALL mysql.rds_set_configuration('binlog retention hours', 9)"
    )
    source.sql("CREATE USER on_call", "GRANT EXECUTE ON PROCEDURE mysql.rds_set_configuration TO on_call", SALE)
    wait_caught_up(source, server)
    assert differences(source, server) == []
    standby.verify()
    assert standby.site.wait_ready().servers[0].obstacle == ""
    assert current_user(server, providers.ADMIN_USER, providers.ADMIN_PASSWORD) == f"{providers.ADMIN_USER}@%"


@pytest.mark.long
def test_source_that_hides_its_accounts_is_copied_without_them(pool, tmp_path):
    options = {"partial-revokes": "ON"}
    source = set_up_source(pool.server("mysql-8.4", options))
    source.sql(UNLOGGED, "CREATE TABLE mysql.heartbeat (id INT PRIMARY KEY)", f"REVOKE SELECT ON mysql.* FROM {READER}")
    source.sql(UNLOGGED, f"GRANT SHOW_ROUTINE ON *.* TO {READER}")
    standby = Standby.of(source.port, pool, "mysql-8.4", tmp_path, options=options, accepted=["system_tables"])
    (server,) = standby.servers

    succeeded(standby.auto_fill(server))

    assert "app" in standby.uncopied()["all accounts"]
    with pytest.raises(pymysql.OperationalError):
        server.connect(user="app", password="sells")
    source.sql("INSERT INTO mysql.heartbeat VALUES (1)", SALE)
    assert "accounts were not compared" in standby.verify()


@pytest.mark.long
@pytest.mark.parametrize("release", ["mysql-8.4", "mariadb-10.11"])
def test_standby_of_another_cluster_copies_one_of_its_servers(pool, tmp_path, release):
    source = set_up_source(pool.server(release))
    other = pool.node(source)
    account = REPLICATION_USER, REPLICATION_PASSWORD
    standby = Standby.of(other.port, pool, release, tmp_path, *account, servers=2, accepted=["source_settings"])
    first, second = standby.servers
    refused = standby.auto_fill(first)
    assert (reason_of(refused), "--from" in str(refused.exception)) == (Reason.BACKUP, True)
    (login := tmp_path / "donor").mkdir()
    (login / "username").write_text(READER)
    (login / "password").write_text(READER_PASSWORD)
    (login / "my.cnf").write_text(f"[client]\nuser = {READER}\npassword = '{READER_PASSWORD}'\n")
    options = f"--from={name(source)}", f"--from-login={login}"

    assert f"a copy of {name(source)}" in succeeded(standby.auto_fill(first, *options))
    standby.site.wait(lambda status: status.servers[0].takes_reads, "the first server to take reads")
    assert f"a copy of {name(first)}" in succeeded(standby.auto_fill(second, *options))

    assert all(one.compared_at for one in standby.site.wait_ready().servers)
    standby.verify(f"--against={name(source)}", f"--source-defaults-file={login}/my.cnf", "--clear-mark")


@pytest.mark.long
@pytest.mark.parametrize(
    ("old", "options", "new", "expected"),
    [
        ("mysql-8.4", {}, "mysql-8.0", "MySQL 8.4 or newer"),
        ("mysql-5.7", {}, "mysql-8.0", "to MySQL 8.0 or newer"),
        ("mysql-8.4", {"gtid-mode": "OFF"}, "mysql-8.4", "gtid_mode"),
        ("mysql-8.4", {}, "mariadb-10.11", "the source's flavor"),
        ("mariadb-10.11", {"lower-case-table-names": 1}, "mariadb-10.11", "lower_case_table_names=1"),
        ("mariadb-10.11", {"binlog-ignore-db": "stats"}, "mariadb-10.11", "binlog_ignore_db"),
    ],
)
def test_unfit_source_is_refused_before_any_change(pool, tmp_path, old, options, new, expected):
    source = pool.server(old, options)
    standby = Standby.of(source.port, pool, new, tmp_path, REPLICATION_USER, REPLICATION_PASSWORD)
    with recorded_statements() as statements:
        refused = standby.auto_fill(standby.servers[0])
    assert expected in str(refused.exception)
    assert [one for one in statements if not one.startswith("SET SESSION")] == []


@pytest.mark.long
def test_refusal_for_a_missing_privilege_has_the_grant_that_is_enough(pool, tmp_path):
    source = set_up_source(pool.server("mysql-8.4"), "REPLICATION SLAVE, REPLICATION CLIENT")
    standby = Standby.of(source.port, pool, "mysql-8.4", tmp_path)
    refused = standby.auto_fill(standby.servers[0])
    assert reason_of(refused) is Reason.PRIVILEGES

    source.sql(str(refused.exception).partition("run on the source: ")[2].rstrip(";"))

    succeeded(standby.auto_fill(standby.servers[0]))
    standby.verify()
