"""With semi-sync on, a commit returns to the source's client only when the node has the transaction on disk."""

import re
import threading
from concurrent.futures import ThreadPoolExecutor
from urllib.request import urlopen

import pytest
from support.manual.compatibility import Reads
from support.servers.semi_sync import OPTIONS, variable, wait_for_node, wait_without_replicas
from support.testbeds.chain import Chain
from support.testbeds.cluster_chain import ClusterChain
from support.testbeds.fixtures import Pool

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.nodes.node_process import Settings
from kingbus_node.demo.servers.instance import text
from kingbus_node.demo.servers.replication import executed_gtids
from kingbus_node.demo.waiting import wait_until

ROUNDS = 5


@pytest.fixture
def synchronous(pool: Pool, flavor: Flavor) -> Chain:
    """Start a chain whose source, once the node has connected, waits for acknowledgements without a timeout."""
    chain = Chain.start(pool, flavor, options=OPTIONS[flavor], settings={"source": {"semi_sync": True}})
    wait_for_node(chain.source)
    return chain


@pytest.mark.long(but="mysql")
def test_every_commit_is_acknowledged(synchronous: Chain, reads: Reads) -> None:
    before = variable(synchronous.source, "no_tx")
    synchronous.workload.everything()
    synchronous.wait_node()
    assert variable(synchronous.source, "status") == "ON"
    assert variable(synchronous.source, "no_tx") == before
    assert int(variable(synchronous.source, "yes_tx")) > 0
    reads(synchronous.source, "semi-sync without a timeout")


def test_acknowledged_commits_survive_kill_of_source_and_node(synchronous: Chain) -> None:
    """Each round kills the node right after a commit has returned, and restarts it while the source is down."""
    for _ in range(ROUNDS):
        synchronous.workload.small(count=3)
        synchronous.node.kill()
        gtids = executed_gtids(synchronous.source)
        synchronous.source.kill()
        synchronous.node.start()
        assert synchronous.node.executed_gtids() == gtids
        synchronous.source.start()
        wait_without_replicas(synchronous.source)  # after a crash of the source, the node connects twice
        wait_for_node(synchronous.source)


@pytest.mark.long(but="mariadb")
def test_commits_wait_until_the_node_has_them(synchronous: Chain) -> None:
    """Uses several commits, because MariaDB blocks SHOW BINARY LOGS and similar statements while a second one waits."""
    source = synchronous.source
    wait_without_replicas(source)
    synchronous.node.kill()
    writers = [threading.Thread(target=synchronous.workload.small, args=(1,), daemon=True) for _ in range(3)]
    for writer in writers:
        writer.start()

    def committing() -> int:
        return sum("INSERT" in text(row[7]) and "ommit" in text(row[6]) for row in source.sql("SHOW PROCESSLIST"))

    sessions = f"rpl_semi_sync_{'source' if source.flavor is Flavor.MYSQL else 'master'}_wait_sessions"
    wait_until(lambda: source.sql(f"SHOW STATUS LIKE '{sessions}'")[0][1] == "1", 30, "a session that waits")
    wait_until(lambda: committing() == 2, 30, "two behind it", found=lambda: str(source.sql("SHOW PROCESSLIST")))
    synchronous.node.start()
    for writer in writers:
        writer.join(60)
        assert not writer.is_alive(), "nobody acknowledges it"
    synchronous.wait_node()


@pytest.mark.long(but="mariadb")
def test_hung_leader_does_not_block_source_commits(pool: Pool, flavor: Flavor) -> None:
    """Its connection stays open while the next leader connects. Clients can still log in and commit."""
    settings: Settings = {"source": {"semi_sync": True}}
    ensemble = ClusterChain.start(pool, flavor, options=OPTIONS[flavor], settings=settings)
    wait_for_node(ensemble.source)
    hung = ensemble.leader
    hung.pause()
    try:
        writers = [threading.Thread(target=ensemble.workload.small, args=(2,), daemon=True) for _ in range(3)]
        for writer in writers:
            writer.start()
        wait_until(lambda: not any(writer.is_alive() for writer in writers), 90, "the commits to return")
        assert ensemble.source.value("SELECT 1") is not None
    finally:
        hung.resume()
    ensemble.settle()


@pytest.mark.long(but="mysql")
def test_status_reports_source_that_stopped_using_semi_sync(synchronous: Chain) -> None:
    """The source has timed out or wants more replicas than it has, so its commits may exist only on its own disk."""
    source, word = synchronous.source, "source" if synchronous.source.flavor is Flavor.MYSQL else "master"

    def health() -> str:
        synchronous.workload.small(1)
        return str(synchronous.node.status()["verdict"])

    assert "all is well" in health()
    source.sql(f"SET GLOBAL rpl_semi_sync_{word}_enabled = OFF")
    wait_until(lambda: "does not wait for semi-sync" in health(), 60, "the node to say so", found=health)
    source.sql(f"SET GLOBAL rpl_semi_sync_{word}_enabled = ON")
    wait_until(lambda: "all is well" in health(), 60, "the source to wait again", found=health)


@pytest.mark.parametrize("release", ["mysql-8.4", pytest.param("mysql-8.0", marks=pytest.mark.long)])
def test_semi_sync_can_be_enabled_while_the_node_is_connected(pool, release):
    source = pool.server(release, {"plugin-load-add": "semisync_source.so"})
    source.sql("CREATE DATABASE before_it")
    node = pool.node(source)
    wait_until(lambda: node.executed_gtids() == executed_gtids(source), 60, "the node to catch up")
    assert (node.status()["source"]["semi_sync"], node.status()["verdict"]["state"]) == (False, "healthy")

    source.sql("SET GLOBAL rpl_semi_sync_source_enabled = ON", "CREATE DATABASE after_it")
    assert (variable(source, "yes_tx"), variable(source, "no_tx")) == ("1", "0")
    assert node.status()["source"]["semi_sync"] is True


def test_waiting_commits_with_several_uuids_are_acked_after_restart(pool):
    """gtid_owned then lists both without a separator."""
    chain = Chain.start(pool, Flavor.MYSQL, options=OPTIONS[Flavor.MYSQL])
    source = chain.source
    source.sql("CREATE DATABASE owned", "CREATE TABLE owned.t (id INT PRIMARY KEY)")
    wait_for_node(source)
    wait_without_replicas(source)
    chain.node.kill()
    with ThreadPoolExecutor() as sessions:
        try:
            commits = [
                sessions.submit(source.sql, f"SET gtid_next = '{gtid}'", f"INSERT INTO owned.t VALUES ({number})")
                for number, gtid in enumerate(("AUTOMATIC", "AUTOMATIC:t", "11111111-1111-1111-1111-111111111111:1"))
            ]
            wait_until(lambda: text(source.value("SELECT @@GLOBAL.gtid_owned")).count("#") > 1, 30, "commits to wait")
            chain.node.launch()
            for commit in commits:
                commit.result(60)
        except BaseException:
            source.kill()
            raise
    chain.wait_node()


@pytest.mark.long(but="mysql")
def test_status_and_metrics_report_waiting_commits(synchronous):
    source, node = synchronous.source, synchronous.node
    wait_without_replicas(source)
    wait_until(lambda: node.status()["source"]["commit_wait_seconds"] == 0, 30, "the first poll")
    node.command("POST", "/v1/source/stop")
    writer = threading.Thread(target=synchronous.workload.small, args=(1,), daemon=True)
    writer.start()
    wait_until(lambda: "commits are waiting" in node.status()["verdict"]["text"], 60, "the report")
    with urlopen(f"http://127.0.0.1:{node.admin_port}/metrics", timeout=30) as metrics:
        assert float(re.search(rb"^kingbus_source_commit_wait_seconds (.*)", metrics.read(), re.MULTILINE)[1]) >= 3

    node.command("POST", "/v1/source/start")
    writer.join(60)
    wait_until(lambda: node.status()["verdict"]["state"] == "healthy", 60, "the report to end")
