"""The commands that set up parallel apply on a running cluster, and `failover off`, which takes it back."""

import re
from collections.abc import Iterator

import pytest
from support.manual.shell import Shell
from support.servers.stock import StockServer, option_lines

from kingbus_node.binlog.constants import Flavor
from kingbus_node.dbserver.parallel_apply import MARIADB_THREADS, MYSQL_WORKERS, PARALLEL_VARIABLES, THREADS, WORKERS
from kingbus_node.dbserver.parallel_safety import DEPENDENCY_TRACKING
from kingbus_node.demo.servers.releases import ensure
from kingbus_node.demo.servers.replication import wait_caught_up
from kingbus_node.demo.waiting import wait_until

RELEASES = ["mariadb-10.11", *(pytest.param(name, marks=pytest.mark.long) for name in ("mysql-8.0", "mysql-9.7"))]


def settings(server: StockServer) -> dict[str, str]:
    """Return the running and the persisted settings for parallel apply."""
    found = {name: value for name, value in server.sql("SHOW GLOBAL VARIABLES") if name in PARALLEL_VARIABLES}
    if server.flavor is Flavor.MYSQL:
        persisted = server.sql("SELECT * FROM performance_schema.persisted_variables")
        found |= {f"persisted {name}": value for name, value in persisted if name in (*found, "report_user")}
    return found


def keeps_pace(server: StockServer) -> bool:
    found = settings(server)
    if server.flavor is Flavor.MARIADB:
        return found[THREADS] == str(MARIADB_THREADS)
    assert found.get(DEPENDENCY_TRACKING, "COMMIT_ORDER") == "COMMIT_ORDER"
    return found[WORKERS] == found[f"persisted {WORKERS}"] == str(MYSQL_WORKERS)


class Site:
    """Two stock servers and one node."""

    def __init__(self, pool, release, directory):
        self.servers = [pool.add(StockServer(ensure(release), pool.directory / f"db{n}")) for n in (1, 2)]
        self.shell = Shell(directory, self.servers[0])
        self._undoing = {}

    def kingbus(self, command: str) -> str:
        db1, db2 = (f"127.0.0.1:{server.port}" for server in self.servers)
        return self.shell.run(f"kingbus {command.format(db1=db1, db2=db2)}")

    def wait_for(self, pattern: str, command: str = "source primary") -> re.Match[str]:
        def show() -> str:
            return self.kingbus(f"{command} || true")

        return wait_until(lambda: re.search(pattern, show(), re.MULTILINE), 120, pattern, found=show)

    def start_as_an_earlier_release(self) -> None:
        """Prepare the servers, leave parallel apply out of their settings and their scripts, and start the node."""
        output = self.kingbus("source prepare {db1} --candidate {db2} || [ $? = 3 ]")
        for server in self.servers:
            assert keeps_pace(server)
            (script,) = self.shell.directory.glob(f"cluster/failover-off-*-{server.port}.sql")
            earlier, undoing = re.split(r"-- Parallel apply.*\n", script.read_text())
            script.write_text(earlier)
            self._undoing[server] = undoing.split(";\n")[:-1]
            self.undo_parallel_apply(server)
            if lines := option_lines(output, server):
                assert THREADS in lines
                assert "binlog_format = ROW" in lines
                server.restart_with(re.sub(r".*slave_parallel.*\n", "", lines))
        listen = "KINGBUS_ADMIN__LISTEN=$HERE:8080 KINGBUS_SERVE__LISTEN=$HERE:3308 KINGBUS_SERVE__WORKERS=1"
        self.shell.run(f"{listen} kingbus node --config cluster/kingbus.yaml > node.log 2>&1 &")
        self.wait_for(r"^Source .*, writable$")

    def undo_parallel_apply(self, server: StockServer) -> None:
        server.sql(*self._undoing[server])


@pytest.fixture
def site(pool, release, tmp_path) -> Iterator[Site]:
    site = Site(pool, release, tmp_path)
    yield site
    site.shell.end()


@pytest.mark.timeout(900)
@pytest.mark.parametrize("release", RELEASES)
def test_servers_of_an_earlier_release_get_parallel_apply_by_command_until_failover_is_off(site: Site):
    db1, db2 = site.servers
    is_mariadb = db1.flavor is Flavor.MARIADB
    stock = settings(db1) | {"binlog_format": "ROW"}  # which stays, because readers may rely on it
    db1.sql("CREATE DATABASE shop", "CREATE TABLE shop.t (id INT PRIMARY KEY)")
    site.start_as_an_earlier_release()

    output = site.kingbus("replicas add {db2} --from {db1} --method dump")
    assert keeps_pace(db2)
    assert (f"needs {THREADS} = {MARIADB_THREADS}" in output) == is_mariadb
    site.wait_for(r"^Protected +yes$")
    assert settings(db1) == stock

    site.undo_parallel_apply(db2)
    site.kingbus("source rejoin {db2}")
    assert keeps_pace(db2)

    site.undo_parallel_apply(db2)
    db1.sql("INSERT INTO shop.t VALUES (1)")
    advice = site.wait_for(r"^Slow apply.*few applier threads.*`kingbus ([^`]+)`", "status")[1]
    assert "SQL_THREAD" in site.kingbus(f"{advice} --dry-run")
    assert settings(db2) == stock
    assert " now has " in site.kingbus(advice)
    assert (keeps_pace(db1), keeps_pace(db2)) == (True, True)
    assert "needs no change" in site.kingbus(advice)
    assert "does not manage" in site.kingbus("candidates tune 127.0.0.1:1 || true")
    db1.sql("INSERT INTO shop.t VALUES (2)")
    wait_caught_up(db1, db2)
    site.wait_for(r"^Protected +yes$")

    site.kingbus("failover off --yes || [ $? = 3 ]")
    assert (settings(db1), settings(db2)) == (stock, stock)
    db1.sql("INSERT INTO shop.t VALUES (3)")
    wait_caught_up(db1, db2)
