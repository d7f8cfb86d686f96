"""Run the manual's tasks for failover on stock servers.

Only the names differ: each machine is a directory with a loopback address, and the servers have other ports.
"""

import json
import re
from collections.abc import Callable, Iterator
from contextlib import closing, suppress

import pymysql
import pytest
import yaml
from integration.docs.failover_site import CHECK, FIRST, PROTECTED, RUN, SET_UP, Site
from support import outputs
from support.jobs.adding_replicas import supervised
from support.manual.documents import blocks
from support.servers.stock import StockServer
from support.tools import haproxy

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.compare import differences
from kingbus_node.demo.servers.instance import REPLICATION_PASSWORD, connect
from kingbus_node.demo.servers.replication import wait_caught_up
from kingbus_node.demo.waiting import wait_until

(ADD,) = blocks("docs/tasks/add-a-candidate.md", RUN)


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


def test_readme_has_the_same_commands():
    shown = "".join(block for block in blocks("README.md", "# Kingbus") if "--candidate db2" in block)
    assert {
        line.partition("#")[0].strip() for line in shown.splitlines() if line.startswith(("kingbus", "cluster/"))
    } <= {*FIRST}


@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    "release",
    [
        "mariadb-10.11",
        *(pytest.param(one, marks=pytest.mark.long) for one in ("mysql-8.0", "mysql-9.7", "mariadb-11.8")),
    ],
)
def test_six_commands_protect_stock_servers(site: Site):
    protect(site)
    fail_over(site, site.servers["db1"].kill)


@pytest.mark.timeout(900)
@pytest.mark.parametrize("release", ["mysql-8.4"])
@pytest.mark.long
def test_failover_tasks_work_on_one_cluster(site: Site):
    protect(site)
    db1, db2 = site.servers["db1"], site.servers["db2"]
    outputs.check(SET_UP, "## 1. Prepare the servers", site.output.removesuffix("exit 0\n"), site.names())
    site.watch(SET_UP, CHECK, until=PROTECTED)

    switch_over(site)
    route_applications(site)
    site.type("kingbus source promote db1:3306")
    site.wait_protected(FIRST[-1], 1)

    fail_over(site, db1.stop)
    rejoin(site)
    db1.stop()
    retire(site)
    site.servers.update(db1=db2, db2=db1)
    turn_failover_off(site)


@pytest.mark.parametrize("release", ["mysql-8.4"])
@pytest.mark.long
def test_read_replica_is_added_and_retired(site: Site):
    protect(site)
    page, cluster = "docs/tasks/route-reads-to-replicas.md", site.shell.directory / "cluster"
    with supervised(added := site.server("db3")):
        assert "takes reads, and is never promoted" in site.follow(page, RUN)
    site.watch(page, CHECK, until="^Reads +db2.*db3")
    assert "reads only" in site.type("! kingbus source promote db3:3306")
    assert (cluster / "haproxy.cfg").read_text().count(f"server 127.0.0.1:{added.port} ") == 2
    site.type("kingbus candidates retire db3:3306")
    assert "read_replicas" not in (cluster / "kingbus.yaml").read_text()


def protect(site: Site) -> None:
    source, candidate = site.servers["db1"], site.server("db2")
    prepare, *others, add, primary = FIRST
    assert site.prepare(prepare) == (["db1", "db2"] if source.flavor is Flavor.MARIADB else [])
    for command in others:
        site.type(command)
    # The source's rows are older than its first GTID, so the empty candidate has the same GTIDs.
    advice = f"`kingbus replicas add 127.0.0.1:{candidate.port} --from 127.0.0.1:{source.port}`"
    if source.binaries.release.name == "mysql-9.7":  # which has GTIDs from its first start
        advice = f"`kingbus candidates add 127.0.0.1:{candidate.port} --replace`"
    wait_until(lambda: advice in site.type(primary), 120, "the advice to fill db2", found=lambda: site.type(primary))
    assert re.search(r"^Protected +no$", site.type(primary), re.MULTILINE)
    assert site.type("kingbus source promote db2:3306 || echo refused").endswith("refused\n")
    with supervised(candidate):
        site.type(add)
    site.wait_protected(primary, 1)
    assert len(re.findall(r"\b(leader|follower)\b", site.type("kingbus members list"))) == 3


def fail_over(site: Site, stop_source: Callable[[], None]) -> None:
    candidate = site.servers["db2"]
    insert(site.servers["db1"], 2)
    stop_source()
    site.type("kingbus source promote db2:3306")
    insert(candidate, 3)
    assert candidate.sql("SELECT a FROM shop.t ORDER BY a") == [(1,), (2,), (3,)]


def switch_over(site: Site) -> None:
    page = "docs/tasks/promote-a-candidate.md"
    site.follow(page, RUN)
    assert re.search(r"^Source +db2:3306", site.watch(page, CHECK, until=PROTECTED), re.MULTILINE)


def route_applications(site: Site) -> None:
    """Run setup's HAProxy against nodes with TLS. `test_failover.py` has it follow promotions."""
    page, cluster = "docs/tasks/route-applications-to-the-source.md", site.shell.directory / "cluster"
    text = (cluster / "haproxy.cfg").read_text().replace("/etc/haproxy/kingbus.crt", f"{cluster}/certs/ca.crt")
    proxy = haproxy.SourceProxy(text, cluster.parent)
    site.words["--port=3306"] = f"--port={proxy.port}"
    with haproxy.running(proxy.file):
        site.watch(page, CHECK, until=r"^\| +0 \|$")


def rejoin(site: Site) -> None:
    page, former = "docs/tasks/rejoin-a-former-source.md", site.servers["db1"]
    former.start()

    def has_errant_row() -> bool:
        with suppress(pymysql.OperationalError):  # the leader may be fencing it, which ends the session
            former.sql("SET GLOBAL super_read_only = OFF", "REPLACE INTO shop.t VALUES (9)")
            former.sql("SET GLOBAL super_read_only = ON")
            return True
        return False

    def wait_status(text: str) -> None:
        wait_until(lambda: text in site.type("kingbus status"), 120, text, found=lambda: site.type("kingbus status"))

    wait_status("rejoin")  # the leader has reached it, and will have fenced it before the command logs in
    wait_until(has_errant_row, 60, "an errant transaction")
    wait_status("errant")
    site.follow(page, RUN)
    site.watch(page, CHECK, until=PROTECTED)
    assert differences(site.servers["db2"], former) == []


def retire(site: Site) -> None:
    page = "docs/tasks/retire-a-server.md"
    site.follow(page, RUN)
    primary = site.watch(page, CHECK, until=r"^Source +db2:3306, writable")
    assert "db1" not in re.sub(r"Last promotion .*", "", primary)
    assert re.search(r"^Requested by +\S+ from 127\.", primary, re.MULTILINE)
    assert f"127.0.0.1:{site.servers['db1'].port}" not in (site.shell.directory / "cluster/haproxy.cfg").read_text()
    replicas = json.loads(site.type("kingbus replicas list --all -o json"))
    assert site.servers["db1"].port not in [replica["report_port"] for replica in replicas]


def turn_failover_off(site: Site) -> None:
    page, source = "docs/tasks/turn-failover-off.md", site.servers["db1"]
    file = site.shell.directory / "cluster/kingbus.yaml"
    original = file.read_text()
    document = yaml.safe_load(original)
    del document["source"]["failover"]
    former = {"endpoints": [f"127.0.0.1:{site.servers['db2'].port}"]}
    file.write_text(yaml.safe_dump(document | {"source": document["source"] | former}))
    assert f"Set source.endpoints to [127.0.0.1:{source.port}]" in site.type("! kingbus config apply")
    file.write_text(original)
    (command,) = blocks(page, "## Run it")
    output = site.type(command)
    assert "Failover is off, and" in output
    assert "failover" not in yaml.safe_load(file.read_text())["source"]
    assert not list(file.parent.glob(f"failover-off-*-{source.port}.sql"))
    assert "off already" in site.type(command)
    site.watch(page, CHECK, until="^Healthy")
    site.shell.end()
    insert(source, 4)  # it would hang if the source still waited for the cluster


@pytest.mark.timeout(900)
@pytest.mark.parametrize("release", ["mysql-8.4", "mariadb-10.11"])
@pytest.mark.long
def test_failover_is_added_to_a_running_cluster(site: Site):
    source = site.servers["db1"]
    page = "docs/tasks/set-up-a-cluster.md"
    site.prepare(*blocks(page, "## 1. Prepare the source"))
    site.follow(page, "## 2. Start the nodes")
    site.type("cluster/install.sh")  # as after an interruption
    site.watch(page, CHECK, until=r"(?s)follower.*follower")
    candidate, is_mariadb = site.server("db2"), source.flavor is Flavor.MARIADB
    pids = {path: path.read_text() for path in site.shell.directory.glob("machines/*/pid")}
    if is_mariadb:  # the source must not start fenced before the cluster manages it
        assert site.prepare(ADD) == ["db2"]
        assert "source.failover.mode is off" in site.type(FIRST[-1])
    with supervised(candidate):
        assert site.prepare(ADD) == (["db1"] if is_mariadb else [])
    site.wait_protected(FIRST[-1], 1)
    assert (len(pids), {path: path.read_text() for path in pids}) == (3, pids)

    files = {path: path.read_bytes() for path in (site.shell.directory / "cluster").rglob("*") if path.is_file()}
    assert site.prepare(ADD) == []
    assert {path: path.read_bytes() for path in files} == files
    site.type("kingbus source promote db2:3306")
    insert(candidate, 2)
    wait_caught_up(candidate, source)
    assert differences(candidate, source) == []

    assert ("my.cnf" in site.type("kingbus failover off --yes || [ $? = 3 ]")) == is_mariadb
    site.shell.end()
    insert(candidate, 3)  # it would hang if the source still waited for the cluster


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
