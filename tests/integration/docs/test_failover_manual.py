"""Run the commands of docs/failover.md, *Set it up*, on stock servers.

Only the names differ: each machine is a directory with a loopback address, and the servers have other ports.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import closing

import pytest
from support.servers.adding_replicas import supervised
from support.servers.documents import blocks
from support.servers.shell import MACHINES, Shell
from support.servers.stock import StockServer, option_lines

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.compare import differences
from kingbus_node.demo.servers.instance import REPLICATION_PASSWORD, connect
from kingbus_node.demo.servers.releases import ensure
from kingbus_node.demo.servers.replication import executed_gtids, wait_caught_up
from kingbus_node.demo.waiting import wait_until

FIRST, LATER = (block.splitlines() for block in blocks("docs/failover.md", "## Set it up"))


class Site:
    """Stock servers, and an administrator who types the manual's commands."""

    def __init__(self, pool, release, directory):
        self._pool, self._binaries, self.servers = pool, ensure(release), {}
        self.shell = Shell(directory, self.server("db1"))
        self._environment = self.output = ""

    def server(self, name: str) -> StockServer:
        self.servers[name] = self._pool.add(StockServer(self._binaries, self._pool.directory / name))
        return self.servers[name]

    def type(self, command: str) -> str:
        if command.startswith(". "):  # each command gets a new shell
            self._environment = f"{command}\n"
        for name, server in self.servers.items():
            command = command.replace(f"{name}:3306", f"127.0.0.1:{server.port}")
        command = re.sub(r"node-(\d)\.example", rf"{self.shell.network}\1", command)
        return self.shell.run(MACHINES + self._environment + command)

    def prepare(self, command: str) -> list[str]:
        """Run `source prepare`, add the lines that it prints to my.cnf, and return the restarted servers."""
        output = self.output = self.type(f"status=0\n{{\n{command}\n}} || status=$?\necho exit $status")
        restarted = []
        for name, server in self.servers.items():
            if lines := option_lines(output, server):
                server.restart_with(lines)
                restarted.append(name)
        assert output.endswith(f"exit {3 if restarted else 0}\n"), output
        return restarted

    def wait_protected(self, command: str, candidates: int) -> None:
        def is_protected() -> bool:
            output = self.type(command)
            able = re.findall(r"^127\S+ +yes ", output, re.MULTILINE)
            return re.search(r"^Protected +yes$", output, re.MULTILINE) is not None and len(able) == candidates

        wait_until(is_protected, 120, "the source to be protected", found=lambda: self.type(command))


@pytest.fixture
def site(pool, release, tmp_path) -> Iterator[Site]:
    site = Site(pool, release, tmp_path)
    source = site.shell.source
    source.sql("CREATE DATABASE shop", "CREATE TABLE shop.t (a INT PRIMARY KEY)", "INSERT INTO shop.t VALUES (1)")
    source.sql("CREATE USER app", "GRANT INSERT ON shop.* TO app")
    yield site
    site.shell.end()


def insert(server: StockServer, value: int) -> None:
    with closing(connect(server.port, user="app", password="")) as application:
        application.query(f"INSERT INTO shop.t VALUES ({value})")


def test_readme_has_the_same_six_commands():
    assert len(FIRST) == 6
    assert [block.splitlines() for block in blocks("README.md", "## Protect your own server")] == [FIRST]


@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    "release",
    [
        *("mysql-8.4", "mariadb-10.11"),
        *(pytest.param(one, marks=pytest.mark.long) for one in ("mysql-8.0", "mysql-9.7", "mariadb-11.8")),
    ],
)
def test_six_commands_protect_stock_servers(site: Site):
    source, candidate = site.servers["db1"], site.server("db2")
    prepare, *others, add, primary = FIRST
    assert site.prepare(prepare) == (["db1", "db2"] if source.flavor is Flavor.MARIADB else [])
    for command in others:
        site.type(command)
    # The source's rows are older than its first GTID, so the empty candidate has the same GTIDs.
    advice = f"`kingbus replicas add 127.0.0.1:{candidate.port}`"
    wait_until(lambda: advice in site.type(primary), 120, "the advice to fill db2", found=lambda: site.type(primary))
    assert re.search(r"^Protected +no$", site.type(primary), re.MULTILINE)
    assert site.type("kingbus source promote db2:3306 || echo refused").endswith("refused\n")
    with supervised(candidate):
        site.type(add)
    site.wait_protected(primary, 1)
    assert len(re.findall(r"\b(leader|follower)\b", site.type("kingbus members list"))) == 3

    insert(source, 2)
    source.kill()
    site.type("kingbus source promote db2:3306")
    insert(candidate, 3)
    assert candidate.sql("SELECT a FROM shop.t ORDER BY a") == [(1,), (2,), (3,)]


@pytest.mark.timeout(900)
@pytest.mark.parametrize("release", ["mysql-8.4", "mariadb-10.11"])
@pytest.mark.long(but="mariadb-10.11")
def test_failover_is_added_to_a_running_cluster(site: Site):
    source = site.servers["db1"]
    prepare, *others = blocks("docs/install.md", "## Set up a cluster")[0].splitlines()
    site.prepare(prepare)
    for command in others:
        site.type(command)
    site.type("cluster/install.sh")  # as after an interruption
    candidate = site.server("db3")
    if source.flavor is Flavor.MYSQL:  # as in docs/without-gtids.md
        modes = (f"SET PERSIST gtid_mode = {mode}" for mode in ("OFF_PERMISSIVE", "ON_PERMISSIVE"))
        source.sql("SET PERSIST enforce_gtid_consistency = ON", *modes, "CREATE DATABASE first_gtid")
        gtids = executed_gtids(source)
        wait_until(lambda: gtids in site.type("kingbus status -o json"), 120, "the cluster to have a GTID")
        source.sql("SET PERSIST gtid_mode = ON")
    site.prepare(LATER[0])
    with supervised(candidate):
        for command in (*LATER[1:], FIRST[-2].replace("db2", "db3")):
            site.type(command)
    site.wait_protected(FIRST[-1], 1)

    files = {path: path.read_bytes() for path in (site.shell.directory / "cluster").rglob("*") if path.is_file()}
    assert site.prepare(LATER[0]) == []
    assert {path: path.read_bytes() for path in files} == files
    site.type("kingbus source promote db3:3306")
    insert(candidate, 2)
    wait_caught_up(candidate, source)
    assert differences(candidate, source) == []


@pytest.mark.timeout(900)
@pytest.mark.parametrize("release", ["mysql-8.4", "mariadb-10.11"])
@pytest.mark.long
def test_replica_of_the_source_becomes_a_candidate_with_the_printed_command(site: Site):
    source, candidate = site.servers["db1"], site.server("db2")
    is_mariadb = source.flavor is Flavor.MARIADB
    if is_mariadb:
        source.restart_with("log_bin = binlog\n")
        candidate.sql(
            "CREATE DATABASE shop", "CREATE TABLE shop.t (a INT PRIMARY KEY)", "INSERT INTO shop.t VALUES (1)"
        )
        candidate.sql("CREATE USER app", "GRANT INSERT ON shop.* TO app")
    candidate.restart_with("server_id = 2\n")
    options = f"_HOST = '127.0.0.1', _PORT = {source.port}, _USER = 'repl', _PASSWORD = '{REPLICATION_PASSWORD}'"
    if is_mariadb:
        candidate.sql(f"CHANGE MASTER TO {options.replace('_', 'MASTER_')}, MASTER_CONNECT_RETRY = 1", "START REPLICA")
    else:  # by file and position
        candidate.sql(
            f"CHANGE REPLICATION SOURCE TO {options.replace('_', 'SOURCE_')}, SOURCE_SSL = 1", "START REPLICA"
        )
    insert(source, 2)
    wait_until(lambda: has_rows(candidate, 2), 60, "the replica to connect")

    site.prepare(FIRST[0])
    (rejoin,) = (line for line in site.output.splitlines() if "kingbus source rejoin" in line)
    source.sql("CREATE DATABASE later")  # `rejoin` knows a replica by its GTIDs
    for command in (*FIRST[1:4], rejoin):
        site.type(command)
    site.wait_protected(FIRST[-1], 1)
    site.type("kingbus source promote db2:3306")
    insert(candidate, 3)
    wait_caught_up(candidate, source)
    assert has_rows(source, 3)


def has_rows(server: StockServer, count: int) -> bool:
    has_table = server.sql("SELECT 1 FROM information_schema.TABLES WHERE TABLE_SCHEMA = 'shop'")
    return bool(has_table) and server.value("SELECT COUNT(*) FROM shop.t") == count
