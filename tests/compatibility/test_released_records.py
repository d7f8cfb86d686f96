"""The working tree understands what a release has recorded about live servers: their tuning, and settled doubts."""

import json
import re
import signal
from collections.abc import Iterator
from http import HTTPStatus
from pathlib import Path

import pytest
from support.manual.shell import Shell
from support.paths import ROOT
from support.servers.stock import StockServer, option_lines
from support.testbeds.fixtures import Pool

from compatibility.doubts import compare, repeat_ddl, wait_marked
from compatibility.observe import TIMEOUT
from compatibility.recording import stored_metadata
from compatibility.versions import (
    WITH_STANDBYS,
    WITH_TUNING,
    Version,
    VersionedNode,
    cluster_of,
    earlier_ones_long,
    released_code,
)
from kingbus_node.binlog.constants import Flavor
from kingbus_node.cluster.filtered_replicas import Doubt, find_doubt
from kingbus_node.demo.servers.instance import Server
from kingbus_node.demo.servers.managed import START_FENCED, accounts, failover_settings
from kingbus_node.demo.servers.releases import ensure
from kingbus_node.demo.servers.replication import Upstream, replicate, wait_caught_up
from kingbus_node.demo.waiting import wait_until

MARIADB, MYSQL, MYSQL_8_0 = "mariadb-10.11", "mysql-8.4", "mysql-8.0"
TUNED_VARIABLES = (
    *("replica_parallel_workers", "binlog_transaction_dependency_tracking", "init_replica"),
    *("slave_parallel_threads", "slave_parallel_max_queued"),
)
MARKS = {
    MARIADB: ("slave_parallel_max_queued", "1000000"),
    MYSQL: ("persisted report_user", "kingbus-replaced init workers=2*"),
    MYSQL_8_0: ("persisted report_user", "kingbus-replaced tracking init workers=2*"),
}
"""The setting by which a tuned candidate is recognized. On MySQL, its DBA had persisted two workers."""

each_release = pytest.mark.parametrize("release", earlier_ones_long(WITH_TUNING))


def tuned_settings(server: Server) -> dict[str, str]:
    """Return the running and the persisted values of the variables that tuning changes, and its record."""
    found = {name: value for name, value in server.sql("SHOW GLOBAL VARIABLES") if name in TUNED_VARIABLES}
    if server.flavor is Flavor.MYSQL:
        persisted = server.sql("SELECT * FROM performance_schema.persisted_variables")
        found |= {f"persisted {name}": value for name, value in persisted if name in (*found, "report_user")}
    return found


class Site:
    """Two stock servers and one node. The node and the commands run the Python packages in `code`."""

    def __init__(self, pool: Pool, server_release: str, directory: Path, code: Path) -> None:
        self.code = code
        self.servers = [pool.add(StockServer(ensure(server_release), pool.directory / f"db{n}")) for n in (1, 2)]
        self.shell = Shell(directory, self.servers[0])

    def kingbus(self, command: str) -> str:
        db1, db2 = (f"127.0.0.1:{server.port}" for server in self.servers)
        return self.shell.run(f"PYTHONPATH={self.code} kingbus {command.format(db1=db1, db2=db2)}")

    def start_node(self) -> None:
        listen = "KINGBUS_ADMIN__LISTEN=$HERE:8080 KINGBUS_SERVE__LISTEN=$HERE:3308 KINGBUS_SERVE__WORKERS=1"
        self.shell.run(f"PYTHONPATH={self.code} {listen} kingbus node --config cluster/kingbus.yaml >> node.log 2>&1 &")
        self.wait_for(", writable\n")

    def set_up_failover(self) -> None:
        printed = self.kingbus("source prepare {db1} --candidate {db2} || [ $? = 3 ]")
        for server in self.servers:
            if lines := option_lines(printed, server):
                server.restart_with(lines)
        self.start_node()
        self.kingbus("replicas add {db2} --from {db1} --method dump")

    def upgrade(self) -> None:
        self.shell.end(signal.SIGTERM)
        self.code = ROOT / "node"
        self.start_node()

    def wait_for(self, text: str) -> None:
        def primary() -> str:
            return self.kingbus("source primary || true")

        wait_until(lambda: text in primary(), TIMEOUT, repr(text), found=primary)

    def wait_protected(self) -> None:
        def protection() -> dict[str, object]:
            return dict(json.loads(self.kingbus("source primary -o json"))["protected"])

        wait_until(lambda: protection()["state"] == "protected", TIMEOUT, "protection", found=protection)


@pytest.fixture
def site(pool: Pool, server_release: str, release: str, tmp_path: Path) -> Iterator[Site]:
    site = Site(pool, server_release, tmp_path, released_code(release))
    yield site
    site.shell.end()


@each_release
@pytest.mark.parametrize("server_release", [MARIADB, MYSQL, pytest.param(MYSQL_8_0, marks=pytest.mark.long)])
def test_tuning_of_a_release_is_recognized_and_taken_back(site: Site, server_release: str, release: str) -> None:
    source, candidate = site.servers
    if source.flavor is Flavor.MYSQL:
        candidate.sql("SET PERSIST replica_parallel_workers = 2")
    else:
        for server in site.servers:
            server.restart_with("binlog_format = ROW\n")
    own = [tuned_settings(server) for server in site.servers]

    site.set_up_failover()
    site.kingbus("candidates tune {db2}")
    site.wait_protected()
    tuned = [tuned_settings(server) for server in site.servers]
    name, mark = MARKS[server_release]
    assert tuned[1][name] == (mark.replace(" tracking", "") if release in WITH_STANDBYS else mark)
    assert tuned[0] != own[0]

    site.upgrade()
    if server_release == MYSQL:  # several workers are not safe with 8.4.2, but have changed no rows
        wait_until(lambda: tuned_settings(candidate)["replica_parallel_workers"] == "1", TIMEOUT, "one worker")
        site.wait_protected()
    elif server_release == MARIADB:
        site.wait_protected()
        # The command is refused until the upgraded leader has recorded the source's binlog format.
        wait_until(
            lambda: "has not recorded" not in site.kingbus("candidates tune {db2} || true"), TIMEOUT, "that record"
        )
        assert [tuned_settings(server) for server in site.servers] == tuned
        assert "needs no change" in site.kingbus("candidates tune {db2}")

    site.kingbus("failover off --yes || [ $? = 3 ]")
    assert [tuned_settings(server) for server in site.servers] == own
    source.sql("CREATE DATABASE shop")
    wait_caught_up(source, candidate, TIMEOUT)


@pytest.mark.parametrize("release", ["d28c3807"])
@pytest.mark.parametrize(
    ("server_release", "name", "safe_value"),
    [
        (MARIADB, "slave_parallel_threads", "0"),
        pytest.param(MYSQL_8_0, "binlog_transaction_dependency_tracking", "COMMIT_ORDER", marks=pytest.mark.long),
    ],
)
def test_unsafe_tuning_of_a_release_ends_and_leaves_a_doubt(site: Site, name: str, safe_value: str) -> None:
    source, candidate = site.servers
    if source.flavor is Flavor.MARIADB:  # with a binlog, it keeps its default format, MIXED
        source.restart_with("log_bin = binlog\n")
    site.set_up_failover()
    site.wait_protected()
    assert tuned_settings(candidate)[name] != safe_value

    site.upgrade()
    site.wait_for("may have wrong rows")
    wait_until(lambda: tuned_settings(candidate)[name] == safe_value, TIMEOUT, "the end of the setting")
    if source.flavor is Flavor.MYSQL:
        wait_until(lambda: tuned_settings(source)[name] == safe_value, TIMEOUT, "the same on the source")
    else:  # its my.cnf still has the threads
        candidate.restart_with("")
        wait_until(lambda: tuned_settings(candidate)[name] == safe_value, TIMEOUT, "the same after a restart")
    site.wait_for("may have wrong rows")
    advice = re.search(r"`kingbus (replicas verify [^`]+)`", site.kingbus("status || true"))
    site.kingbus(advice[1])
    site.wait_for("may not read")  # the release's admin account, until the upgrade's last step
    site.kingbus("source restore-accounts")
    site.wait_protected()


@each_release
def test_doubt_about_a_repeated_transaction_is_read_and_stays_settled(pool: Pool, release: str) -> None:
    source, candidate = servers = [pool.server(MARIADB, START_FENCED[Flavor.MARIADB]) for _ in range(2)]
    source.sql(*accounts(source.binaries), "CREATE DATABASE shop")
    settings = {"source": failover_settings(pool.directory, servers, [source.port, candidate.port], "manual")}
    node = VersionedNode(source, pool.directory / "node-1", Version.OLD, settings, release)
    cluster_of(pool, source, [node]).start()
    replicate(candidate, Upstream(node.port))
    identity = f"server_id:{candidate.value('SELECT @@server_id')}"

    def wait_protected() -> None:
        def is_protected() -> bool:
            status, primary = node.request("GET", "/v1/source/primary")  # refused until the node leads
            return status == HTTPStatus.OK and primary["protected"]["state"] == "protected"

        wait_until(is_protected, TIMEOUT, "protection", found=node.log_tail)

    wait_protected()
    repeat_ddl(source, candidate, "CREATE TABLE shop.orders (id INT PRIMARY KEY)")
    wait_marked(node, candidate)
    assert find_doubt(stored_metadata(node.data), identity) is Doubt.REPEATED_TRANSACTION
    compare(node, f"127.0.0.1:{candidate.port}")
    node.check_version()

    # The candidate's binlog still shows the repetition. Only the release's record tells that it was looked into.
    node.stop()
    node.version = Version.NEW
    node.start().check_version()
    wait_protected()
    node.stop()
    assert find_doubt(stored_metadata(node.data), identity) is None
