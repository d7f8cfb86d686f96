"""CDC tools whose user has a table filter get exactly the allowed rows, and can resume wherever they have stopped."""

import json
import re
import time
from contextlib import closing, contextmanager

import pytest
from support.clients.passthrough import ONE_WORKER
from support.failover.testbed import MARIADB, MYSQL, MYSQL_8_0, FailoverEnv
from support.manual.compatibility import name_of
from support.testbeds.chain import Chain
from support.workloads.workload import Workload

from clients.cdc_tools import Canal, Debezium, PythonMysqlReplication
from clients.filtered_shop import (
    FILTER,
    FilteredShop,
    alter_with_pt_online_schema_change,
    assert_nothing_hidden_in,
    compress,
)
from clients.programs import debezium
from clients.reading import assert_equal, debezium_settings, run_reader, write_marker
from clients.recipes import NODE_PASSWORD, USER, Recipes, add_user, create_source_account
from clients.scenario import run_scenario, start, wait_for_copy
from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.nodes.forwarder import Forwarder
from kingbus_node.demo.servers.managed import accounts
from kingbus_node.demo.waiting import wait_until

pytestmark = pytest.mark.timeout(900)

COLUMN_NAMES = {"binlog-row-metadata": "FULL"}
"""python-mysql-replication needs them. The other tools learn them from DDL, which makes their tests stricter."""

CASES = {
    "python-mysql-position": (PythonMysqlReplication, MYSQL, "by=position\n"),
    "python-mysql-gtid": (PythonMysqlReplication, MYSQL, "by=gtid\n"),
    "python-mariadb-position": (PythonMysqlReplication, MARIADB, "by=position\n"),
    "python-mariadb-gtid": (PythonMysqlReplication, MARIADB, "by=gtid\n"),
    "debezium-mysql": (Debezium, MYSQL, ""),  # it always reads by GTID after a snapshot
    "debezium-mariadb": (Debezium, "mariadb-11.8", ""),
    "canal-position": (Canal, MYSQL_8_0, ""),
    "canal-gtid": (Canal, MYSQL_8_0, "canal.instance.gtidon=true\n"),
}


def every_case(*, in_ci=None):
    cases = [pytest.param(name, marks=() if name == in_ci else pytest.mark.thorough) for name in CASES]
    return pytest.mark.parametrize("case", cases)


def server_options(kind):
    return COLUMN_NAMES if kind is PythonMysqlReplication else {}


def open_shop(source, nodes, kind):
    shop = FilteredShop(source)
    tables = FILTER | {"include": [*FILTER["include"], "performance_schema.*"]} if kind is Canal else FILTER
    create_source_account(source, tables)
    # A filter alone leaves MariaDB's events compressed, and these tools cannot read them.
    add_user(nodes, tables=tables, uncompress_events=source.flavor is Flavor.MARIADB)
    return shop


@pytest.fixture
def tool_directory(tmp_path):
    directory = tmp_path / "tool"
    directory.mkdir()
    return directory


class OneNode:
    """A source with the shop, and a node behind an address whose connections can be cut."""

    def __init__(self, pool, release, kind):
        self.source = pool.server(release, server_options(kind))
        self.source.sql(*accounts(self.source.binaries))
        self.node = pool.node(self.source, ONE_WORKER)
        self.shop = open_shop(self.source, [self.node], kind)
        self.address = Forwarder(lambda: ("127.0.0.1", self.node.port))
        self.recipes = Recipes(self.address.port, NODE_PASSWORD)

    def dumps(self):
        _, replicas = self.node.request("GET", "/v1/replicas")
        return [replica for replica in replicas if replica["user"] == USER and replica["connected"]]

    def wait_until_sent(self):
        """Wait until the tool's dump has reached the end of the source's binlog."""
        end = tuple(self.source.sql("SHOW BINARY LOGS")[-1][:2])

        def is_sent():
            return [(dump["file"], dump["position"]) for dump in self.dumps()] == [end]

        wait_until(is_sent, 90, f"the dump to reach {end}", found=self.dumps)

    def close(self):
        self.address.close()


@contextmanager
def following(case, pool, directory):
    """Yield a node and a tool that reads from it. Afterwards, the tool must have the allowed rows and nothing else."""
    kind, release, settings = CASES[case]
    with closing(OneNode(pool, release, kind)) as env, closing(kind(pool, env.source, directory, settings)) as tool:
        start(tool, env.recipes, env.source)
        yield env, tool
        wait_for_copy(tool, env.source)
        env.shop.assert_copied(env.source, tool.rows())
    assert_nothing_hidden_in(directory)


@every_case(in_ci="python-mariadb-gtid")
def test_tool_gets_allowed_rows_through_leader_loss_and_failover(case, pool, tmp_path, tool_directory, works):
    """With mixed, hidden and compressed transactions, hidden DDL, and schema changes as gh-ost makes them."""
    kind, release, settings = CASES[case]
    with closing(FailoverEnv.start(pool, release, tmp_path / "stage", options=server_options(kind))) as stage:
        first, second = stage.servers
        shop = open_shop(first, stage.cluster.nodes, kind)

        def leader_address():
            leader = stage.cluster.leader()
            return None if leader is None else ("127.0.0.1", leader.port)

        def kill_leader():
            stage.cluster.wait_leader().kill()
            stage.cluster.wait_leader()

        def fail_over():
            stage.wait_protected()
            first.kill()
            address.cut()  # a dump outlasts a promotion, but the tool must also be able to reconnect during one
            stage.promote(second)

        with (
            closing(Forwarder(leader_address)) as address,
            closing(kind(pool, first, tool_directory, settings)) as tool,
        ):
            recipes = Recipes(address.port, NODE_PASSWORD)
            run_scenario(tool, recipes, shop, stage.wait_source, stage.app_proxy.port, None, (kill_leader, fail_over))
    assert_nothing_hidden_in(tool_directory)
    works(str(tool), "a table filter, through a killed leader and a promotion", name_of(first))


@every_case()
def test_tool_follows_pt_online_schema_change_of_allowed_table_only(case, pool, tool_directory):
    with following(case, pool, tool_directory) as (env, tool):
        env.shop.fill(env.source)
        with env.shop.writing(env.source.port):
            for table in ("card_numbers", "orders"):
                env.shop.add_column(env.source, table, alter_with_pt_online_schema_change)
                env.shop.wait_for_commits()
        wait_for_copy(tool, env.source)
        assert tool.rows()["_orders_new"]


@every_case(in_ci="python-mysql-position")
def test_tool_resumes_after_each_kind_of_rewritten_transaction(case, pool, tool_directory):
    """Tools compute where to resume from the positions and sizes of events, which the filter changes."""
    with following(case, pool, tool_directory) as (env, tool):
        shop, source = env.shop, env.source
        for last in (
            [shop.hidden_ddl()],
            [shop.insert("payroll.salaries")],
            shop.mixed_transaction(),
            [compress(source), *shop.mixed_transaction(rows=20)],
            [compress(source), shop.insert("payroll.salaries", 20)],
        ):
            source.sql(*last)
            env.wait_until_sent()
            env.address.cut()
            source.sql(shop.insert("shop.orders"))
            wait_for_copy(tool, source)


@pytest.mark.thorough
def test_debezium_checks_grants_of_filtered_user(pool, tool_directory):
    """Where it gets no global lock, as on RDS, it locks the tables of its snapshot if SHOW GRANTS says that it may."""
    with (
        closing(OneNode(pool, MYSQL, Debezium)) as env,
        closing(Debezium(pool, env.source, tool_directory, "test.disable.global.locking=true\n")) as tool,
    ):
        source = env.source
        source.sql("SET GLOBAL log_output = 'TABLE', GLOBAL general_log = 1")
        start(tool, env.recipes, source)
        assert source.sql("SELECT 1 FROM mysql.general_log WHERE argument LIKE 'SHOW GRANTS%'")
        env.shop.assert_copied(source, tool.rows())


@pytest.mark.thorough
@pytest.mark.parametrize("case", ["debezium-mysql", "debezium-mariadb"])
def test_debezium_sends_no_connection_attributes(case, pool, tool_directory):
    """By that, the node knows to keep the number of events in a transaction independent of the filter."""
    with following(case, pool, tool_directory) as (env, _):
        assert [dump["version"] for dump in env.dumps()] == [None]


@pytest.mark.thorough
def test_canal_finds_start_by_time_in_filtered_binlog(pool, tool_directory):
    """It asks SHOW BINLOG EVENTS for the first file, and searches a dump for the last transaction before that time."""
    with closing(OneNode(pool, MYSQL_8_0, Canal)) as env:
        shop, source = env.shop, env.source
        source.sql(shop.hidden_ddl())
        start_at = int(time.time()) + 2
        wait_until(lambda: time.time() > start_at + 1, 10, "the clock to pass the start time")
        shop.fill(source)
        proxy = pool.proxy(env.node.port)
        proxy.received = []
        with closing(Canal(pool, source, tool_directory, f"canal.instance.master.timestamp={start_at}000\n")) as tool:
            start(tool, Recipes(proxy.port, NODE_PASSWORD), source)
            shop.assert_copied(source, tool.rows())
    assert any(b"show binlog events" in sent for sent in proxy.received)
    assert_nothing_hidden_in(tool_directory)


@pytest.mark.thorough
@pytest.mark.parametrize("before", [None, {"include": ["w.*"]}], ids=["unfiltered", "filtered"])
@pytest.mark.parametrize(
    ("release", "compressed"),
    [(MYSQL, False), (MYSQL, True), ("mariadb-11.8", False)],
    ids=["mysql", "compressed", "mariadb"],
)
def test_debezium_resumes_inside_transaction_after_filter_was_narrowed(release, compressed, before, pool, tmp_path):
    """Its offset counts the events that it has read of a transaction. It skips as many, so none may go missing."""
    source = pool.server(release, {"loose-binlog-rows-query-log-events": "ON"})
    chain = Chain(pool, Workload(source).create(), pool.node(source, ONE_WORKER))
    create_source_account(source, {"include": ["w.*"]})
    add_user([chain.node], **({"tables": before} if before else {}))
    login = {"database_user": USER, "database_password": NODE_PASSWORD}
    if source.flavor is Flavor.MARIADB:
        login["connector_class"] = "io.debezium.connector.mariadb.MariaDbConnector"
        login["database_ssl_mode"] = "disable"

    def read_until(marker, read=None):
        settings = debezium_settings(tmp_path, chain.node.port, marker, **login)
        with run_reader(debezium(), settings, tmp_path, read) as running:
            return running.finish()

    write_marker(chain.workload, "in the snapshot")
    read = read_until("in the snapshot")
    blobs = [f"INSERT INTO w.blobs (id, b) VALUES ({key}, 'soon hidden')" for key in range(8)]
    rows = [f"INSERT INTO w.rows_ (id, t) VALUES ({key}, 'row {key}')" for key in range(12)]
    source.sql(*[compress(source)] * compressed, "BEGIN", *blobs[:4], *rows[:6], *blobs[4:], *rows[6:], "COMMIT")
    read_until("row 1", read)
    offset = json.loads(re.search(rb'\{[^{]*"pos"[^}]*\}', (tmp_path / "offsets").read_bytes())[0])
    assert offset["row"] == 1
    assert ("event" in offset) == (before is not None or not compressed)  # it counts no events within a payload
    assert "2" not in read.tables["rows_"]

    add_user([chain.node], tables={"include": ["w.rows_"]})
    write_marker(chain.workload, "the end")
    read_until("the end", read)
    source.sql("DELETE FROM w.blobs WHERE id >= 4")  # it has read the others while they were allowed
    assert_equal(source, read, gtids=False)
