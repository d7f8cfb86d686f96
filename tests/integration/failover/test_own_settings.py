"""The DBA's settings outlast set-up, a restart, a failover, a rejoin and turning failover off."""

import re
import signal
from collections.abc import Iterator
from contextlib import closing, suppress

import pymysql
import pytest
from support.failover.testbed import MARIADB, MYSQL, has_waiting_commit, supervised
from support.manual.shell import Shell
from support.paths import ROOT
from support.servers.stock import StockServer, option_lines

from kingbus_node.binlog.constants import Flavor
from kingbus_node.dbserver.dialect import old_variable
from kingbus_node.demo.servers.instance import connect
from kingbus_node.demo.servers.releases import ensure
from kingbus_node.demo.waiting import wait_until

OWN_LINES = """
event_scheduler = ON
innodb_flush_log_at_trx_commit = 2
sync_binlog = 100
log_bin = binlog
binlog_format = ROW
"""
INIT_CONNECT = r"""init_connect = "SET time_zone = '+08:00';\nSET @mark = 'Zoë 😀 \"#\" \\\\ ; x'" """
BY_FLAVOR = {
    Flavor.MYSQL: "plugin_load_add = semisync_source.so\nrpl_semi_sync_source_timeout = 1234\n"
    "rpl_semi_sync_source_wait_for_replica_count = 2\ngtid_mode = ON\nenforce_gtid_consistency = ON\n"
    "replica_net_timeout = 45\n",
    Flavor.MARIADB: "rpl_semi_sync_master_timeout = 1234\nrpl_semi_sync_master_wait_no_slave = OFF\n"
    "slave_net_timeout = 45\nlog_slave_updates = ON\ndefault_regex_flags = 'EXTENDED,UNGREEDY'\n",
}
DERIVED = re.compile(r"gtid_(executed|purged|owned|\w+_pos|binlog_state)|innodb_log_file_buffering")
"""What the server sets itself: its GTIDs, and what MariaDB derives from innodb_flush_log_at_trx_commit at start."""
OF_A_REPLICA = {"read_only", "super_read_only"}
UNTIL_RESTART = {"report_user"}  # it is read-only, and a restart has loaded the persisted record


def settings(server: StockServer) -> dict[str, str]:
    found = {name: value for name, value in server.sql("SHOW GLOBAL VARIABLES") if not DERIVED.fullmatch(name)}
    if server.flavor is Flavor.MYSQL:
        persisted = server.sql("SELECT * FROM performance_schema.persisted_variables")
        found |= {f"persisted {name}": value for name, value in persisted}
    return found | {"init_connect": server.value("SELECT HEX(@@init_connect)")}


def documented() -> set[str]:
    """Return the variables in the manual's table."""
    page = (ROOT / "docs/reference/failover.md").read_text()
    section = page.partition("\n## Settings that change\n")[2].partition("\n## ")[0]
    names = set(re.findall(r"`(\w+)`", " ".join(re.findall(r"^\|(.*?)\|", section, re.MULTILINE))))
    return names | set(map(old_variable, names))


class Site:
    """Two servers with settings of their own, and one node."""

    def __init__(self, pool, release, directory):
        self.servers = [pool.add(StockServer(ensure(release), pool.directory / f"db{n}")) for n in (1, 2)]
        for number, server in enumerate(self.servers, 1):
            server.restart_with(f"{OWN_LINES}{INIT_CONNECT}\n{BY_FLAVOR[server.flavor]}server_id = {number}\n")
        if release == MYSQL:
            self.servers[1].sql(
                "SET PERSIST innodb_flush_log_at_trx_commit = 0, PERSIST rpl_semi_sync_source_enabled = 1"
            )
        else:
            self.servers[1].restart_with("rpl_semi_sync_master_enabled = ON\n")
        self.shell = Shell(directory, self.servers[0])
        self.before = {server: settings(server) for server in self.servers}

    def kingbus(self, command: str) -> str:
        db1, db2 = (f"127.0.0.1:{server.port}" for server in self.servers)
        return self.shell.run(f"kingbus {command.format(db1=db1, db2=db2)}")

    def start_node(self) -> None:
        listen = "KINGBUS_ADMIN__LISTEN=$HERE:8080 KINGBUS_SERVE__LISTEN=$HERE:3308 KINGBUS_SERVE__WORKERS=1"
        self.shell.run(f"{listen} kingbus node --config cluster/kingbus.yaml > node.log 2>&1 &")

    def wait_protected(self) -> None:
        def show() -> str:
            return self.kingbus("source primary || true")

        wait_until(lambda: re.search(r"^Protected +yes$", show(), re.MULTILINE), 120, "protection", found=show)

    def changed(self, server: StockServer) -> set[str]:
        before, now = self.before[server], settings(server)
        return {name.removeprefix("persisted ") for name in {*before, *now} if before.get(name) != now.get(name)}

    def check_source(self, source: StockServer, session: tuple[object, ...]) -> None:
        """Wait until the server is the source, and check that applications and events notice no difference."""
        wait_until(lambda: application_session(source), 120, "the source to admit applications")
        wait_until(lambda: source.value("SELECT @@read_only") in (0, "OFF"), 120, "the source to be writable")
        assert application_session(source) == session
        assert self.changed(source) <= documented() - {"init_connect", "event_scheduler", "max_connections"}
        ticks = source.value("SELECT n FROM shop.ticks")
        wait_until(lambda: source.value("SELECT n FROM shop.ticks") > ticks, 60, "the event to run")


def application_session(server: StockServer) -> tuple[object, ...] | None:
    """Return what init_connect has set for an application, or None if the server is fenced."""
    with suppress(pymysql.OperationalError), closing(connect(server.port, user="app", password="")) as connection:
        cursor = connection.cursor()
        cursor.execute("SELECT @@time_zone, HEX(@mark)")
        return cursor.fetchone()
    return None


@pytest.fixture
def site(pool, release, tmp_path) -> Iterator[Site]:
    site = Site(pool, release, tmp_path)
    yield site
    site.shell.end()


@pytest.mark.timeout(900)
@pytest.mark.parametrize("release", [MYSQL, MARIADB, pytest.param("mariadb-11.8", marks=pytest.mark.long)])
@pytest.mark.long(but="mariadb-10.11")
def test_global_variables_survive_failover_and_turning_it_off(site: Site):
    old, new = site.servers
    is_mariadb = old.flavor is Flavor.MARIADB
    old.sql(
        *("CREATE USER app", "CREATE DATABASE shop", "CREATE TABLE shop.ticks (id INT PRIMARY KEY, n INT)"),
        "INSERT INTO shop.ticks VALUES (1, 0)",
        "CREATE EVENT shop.tick ON SCHEDULE EVERY 1 SECOND DO UPDATE shop.ticks SET n = n + 1",
    )
    session = application_session(old)
    assert session[0] == "+08:00"
    own_files = {server: (server.directory / "my.cnf").read_text() for server in site.servers}

    output = site.kingbus("source prepare {db1} --candidate {db2} || [ $? = 3 ]")
    for server in site.servers if is_mariadb else ():
        server.restart_with(option_lines(output, server))
        assert application_session(server) is None
    site.start_node()
    site.shell.wait("the node", role="leader")
    site.check_source(old, session)
    with supervised(new):
        site.kingbus("replicas add {db2} --from {db1} --method dump --user repl --password-file cluster/repl.password")
    site.wait_protected()

    old.kill()
    old.start()
    site.check_source(old, session)
    site.wait_protected()

    old.kill()
    site.kingbus("source promote {db2}")
    site.check_source(new, session)
    old.start()
    assert application_session(old) is None
    # The leader may be fencing it just now, which ends the command's session.
    wait_until(lambda: "RETRY" not in site.kingbus("source rejoin {db1} --rewind || echo RETRY"), 180, "the rejoin")
    wait_until(lambda: application_session(old) == session, 60, "the former source to admit applications")
    site.wait_protected()

    site.shell.end(signal.SIGTERM)
    wait_until(lambda: has_waiting_commit(new), 60, "the event's commit to wait for the cluster")
    for server in site.servers:
        (script,) = site.shell.directory.glob(f"cluster/failover-off-*-{server.port}.sql")
        server.sql(*script.read_text().split(";\n")[:-1])
    if not is_mariadb:
        new.sql("RESET PERSIST IF EXISTS super_read_only")
    assert site.changed(new) == set()
    assert site.changed(old) <= OF_A_REPLICA | UNTIL_RESTART
    new.sql("UPDATE shop.ticks SET n = 0")

    new.stop()
    (new.directory / "my.cnf").write_text(own_files[new])
    new.start()
    assert site.changed(new) == set()
