"""Follow the manual's upgrade from MySQL 8.0 to 8.4 on stock servers, while clients write through HAProxy."""

from contextlib import contextmanager

import pytest
from integration.docs.failover_site import CHECK, FIRST, PROTECTED, Site
from support.failover.package_upgrade import ACCOUNT
from support.failover.package_upgrade import upgrade as run_package_script
from support.jobs.adding_replicas import supervised
from support.manual.documents import blocks
from support.tools import haproxy

from kingbus_node.demo.servers.compare import differences
from kingbus_node.demo.servers.releases import ensure
from kingbus_node.demo.servers.replication import executed_gtids, wait_caught_up
from kingbus_node.demo.waiting import wait_until
from kingbus_node.demo.workload.ledger import Ledger

PAGE = "docs/tasks/upgrade-mysql.md"
PREPARE = "## 1. Check the accounts and the option files"
CANDIDATE, SWITCH, SOURCE = "## 2. Upgrade the candidate", "## 3. Switch over", "## 4. Upgrade the former source"
NATIVE_BY_DEFAULT = "default_authentication_plugin = mysql_native_password\n"


@pytest.fixture
def site(pool, tmp_path):
    site = Site(pool, "mysql-8.0", tmp_path)
    site.server("db2")
    yield site
    site.shell.end()


def set_up_failover(site):
    db1, db2 = site.servers.values()
    Ledger.create(db1)
    db1.sql("CREATE USER app", "GRANT SELECT, INSERT ON ledger.* TO app", f"CREATE USER {ACCOUNT}")
    prepare, *others, primary = FIRST
    site.prepare(f"{prepare} --failover automatic")
    with supervised(db2):
        for command in others:
            site.type(command)
    site.wait_protected(primary, 1)


@contextmanager
def writing_through_haproxy(site):
    cluster = site.shell.directory / "cluster"
    text = (cluster / "haproxy.cfg").read_text().replace("/etc/haproxy/kingbus.crt", f"{cluster}/certs/ca.crt")
    proxy = haproxy.SourceProxy(text, cluster.parent)
    with haproxy.running(proxy.file), Ledger(proxy.port, "app", clients=3, pause=0.1) as ledger:
        wait_for_commits(ledger)
        yield ledger
        wait_for_commits(ledger)


def wait_for_commits(ledger):
    before = ledger.progress
    wait_until(lambda: ledger.progress >= before + 10, 120, "every client to commit")


def edit_option_files(site, *, is_debian):
    added = site.type("kingbus source drain --print upgrade") if is_debian else ""
    if site.follow(PAGE, PREPARE).strip():
        added += blocks(PAGE, PREPARE, "ini")[0]
    for server in site.servers.values():
        file = server.directory / "my.cnf"
        file.write_text(file.read_text().replace(NATIVE_BY_DEFAULT, "") + added)


def upgrade(server, ledger, *, is_debian):
    server.stop()
    wait_for_commits(ledger)
    server.binaries = ensure("mysql-8.4")
    if is_debian:
        run_package_script(server)
    server.start(timeout=300)


def switch_over(site, heading):
    """Repeat the section's last command while it fails for the one reason that the page allows."""
    command = site.blocks(PAGE, heading)[-1].strip()

    def succeeds():
        output = site.type(f"{command} || echo refused")
        is_refused = output.endswith("refused\n")
        assert not is_refused or "too far behind" in output, output
        return not is_refused

    wait_until(succeeds, 300, "the switchover")


@pytest.mark.long
@pytest.mark.timeout(1200)
@pytest.mark.parametrize(
    ("is_debian", "options"), [(False, ""), (True, NATIVE_BY_DEFAULT)], ids=["stock", "debian-with-native-passwords"]
)
def test_both_servers_are_upgraded_in_place_under_writes(site, is_debian, options):
    db1, db2 = servers = list(site.servers.values())
    if options:
        for server in servers:
            server.restart_with(options)
    set_up_failover(site)

    with writing_through_haproxy(site) as ledger:
        # A rebuild or a rewind would delete the server's binlogs.
        binlogs = {file: file.read_bytes() for file in map(first_closed_binlog, servers)}
        edit_option_files(site, is_debian=is_debian)

        site.follow(PAGE, CANDIDATE, 0)
        upgrade(db2, ledger, is_debian=is_debian)
        site.watch(PAGE, CANDIDATE, 1, until=PROTECTED)

        switch_over(site, SWITCH)
        wait_for_commits(ledger)
        site.follow(PAGE, SOURCE)
        upgrade(db1, ledger, is_debian=is_debian)
        site.watch(PAGE, CHECK, until=PROTECTED)
        assert ledger.lost_commits(db2) == []

        switch_over(site, CHECK)
        site.wait_protected(FIRST[-1], 1)

    assert ledger.lost_commits(db1) == []
    wait_caught_up(db1, db2)
    assert executed_gtids(db1) == executed_gtids(db2)
    assert differences(db1, db2) == []
    assert [server.value("SELECT LEFT(@@version, 3)") for server in servers] == ["8.4", "8.4"]
    assert {file: file.read_bytes() for file in binlogs} == binlogs
    site.type("kingbus replicas verify db2:3306")

    def status():
        return site.type("kingbus status")

    wait_until(lambda: "Healthy: all is well" in status(), 120, "a healthy cluster", found=status)


def first_closed_binlog(server):
    server.sql("FLUSH LOCAL BINARY LOGS")
    return server.data / server.binary_logs()[0]
