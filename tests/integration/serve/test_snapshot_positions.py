"""A position that a pass-through session gets leads to the transaction after its snapshot, or to an error."""

from contextlib import closing

import pymysql
import pytest
from support.clients import passthrough, raw
from support.clients.passthrough import ONE_WORKER, connect, query, rows
from support.nodes.status import wait_source_status
from support.servers.switching import reset_binlogs, start_candidate, switch_to
from support.testbeds.chain import SOURCE, Chain
from support.testbeds.cluster_chain import ClusterChain

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.replication import executed_gtids, wait_caught_up
from kingbus_node.demo.waiting import wait_until
from kingbus_node.wire.errors import ErrorCode

SETTINGS = ["SET @master_binlog_checksum = @@global.binlog_checksum", "SET @mariadb_slave_capability = 4"]
POSITION = {Flavor.MYSQL: "SHOW BINARY LOG STATUS", Flavor.MARIADB: "SHOW MASTER STATUS"}
RESET = {Flavor.MYSQL: "RESET BINARY LOGS AND GTIDS", Flavor.MARIADB: "RESET MASTER"}
READS = {
    Flavor.MYSQL: (POSITION[Flavor.MYSQL], "SELECT @@GLOBAL.GTID_EXECUTED", "SHOW VARIABLES LIKE 'gtid_executed'"),
    Flavor.MARIADB: (POSITION[Flavor.MARIADB], "SELECT @@gtid_binlog_pos", "SHOW STATUS LIKE 'binlog_snapshot_%'"),
}
"""The statements with which dump tools read the position of their snapshot."""
flavors = pytest.mark.parametrize("flavor", list(Flavor), ids=str)


def prepare(source):
    """Create the account and a table, and return the source with an empty binlog."""
    passthrough.create_account(source)
    source.sql("CREATE DATABASE shop", "CREATE TABLE shop.log (v INT)", RESET[source.flavor])
    return source


def write(source, *values):
    source.sql(*(f"INSERT INTO shop.log VALUES ({value})" for value in values))


def start(pool, flavor):
    node = pool.node(source := prepare(pool.server(SOURCE[flavor])), ONE_WORKER)
    passthrough.enable(node)
    write(source, 1, 2, 3)
    wait_until(lambda: node.executed_gtids() == executed_gtids(source), 60, "the node to catch up")
    return source, node


def stop_reading(node):
    node.command("POST", "/v1/source/stop")
    wait_source_status(node, state="stopped")


def assert_no_position(node, flavor):
    with closing(connect(node)) as session:
        for statement in READS[flavor]:
            with pytest.raises(pymysql.MySQLError, match="cannot give a binlog position") as raised:
                rows(session, statement)
            assert raised.value.args[0] == ErrorCode.UNKNOWN_ERROR, statement
        assert rows(session, "SELECT COUNT(*) > 0 FROM shop.log") == [(1,)]


@pytest.mark.long(but="mysql")
@flavors
def test_position_in_a_file_that_never_arrives_is_refused_after_a_switch(pool, flavor):
    chain = Chain.start(pool, flavor, settings=ONE_WORKER)
    source, node = chain.source, chain.node
    passthrough.create_account(source)
    passthrough.enable(node)
    candidate = start_candidate(chain)
    chain.wait_node()
    wait_caught_up(source, candidate)
    stop_reading(node)
    source.sql("FLUSH LOCAL BINARY LOGS")
    candidate.sql("FLUSH LOCAL BINARY LOGS")
    source.sql("CREATE DATABASE snapshot")
    file, position, *_ = query(node, POSITION[flavor])[0]
    assert file == source.binary_logs()[-1] == candidate.binary_logs()[-1]

    chain = switch_to(chain, candidate)
    node.command("POST", "/v1/source/start")
    chain.wait_node()
    assert file not in [name for name, *_ in query(node, "SHOW BINARY LOGS")]
    with raw.dumping(node.port, raw.file_command(file, position, 0, 77), SETTINGS) as sock:
        answer = raw.read_packet(sock).payload
    assert (answer[0], int.from_bytes(answer[1:3], "little")) == (0xFF, 1236)


@pytest.mark.long(but="mariadb")
@flavors
def test_reset_source_gives_no_position_while_reading_is_stopped(pool, flavor):
    """The new binlog has the old one's name and GTIDs, and its end is before, at, then after the end of the log."""
    source, node = start(pool, flavor)
    stop_reading(node)
    for statement in READS[flavor]:
        assert query(node, statement)
    end = source.sql(POSITION[flavor])[0][:2]
    source.sql(RESET[flavor])
    assert_no_position(node, flavor)
    write(source, 4, 5, 6)
    assert source.sql(POSITION[flavor])[0][:2] == end
    assert_no_position(node, flavor)
    write(source, 7)
    assert_no_position(node, flavor)


@pytest.mark.long(but="mysql")
@flavors
def test_reset_of_an_idle_source_is_noticed_and_a_switch_recovers(pool, flavor):
    cluster = ClusterChain.start(pool, flavor, settings=ONE_WORKER)
    source, follower = cluster.source, cluster.follower
    passthrough.create_account(source)
    source.sql("CREATE DATABASE shop", "CREATE TABLE shop.log (v INT)", "INSERT INTO shop.log VALUES (1)")
    passthrough.enable(follower)
    cluster.settle()
    with closing(connect(follower)) as old:
        reset_binlogs(source)
        assert_no_position(follower, flavor)
        wait_source_status(follower, state="refused")
        assert_no_position(follower, flavor)
        follower.command("POST", "/v1/source/switch", {"endpoints": [f"127.0.0.1:{source.port}"]})
        write(source, 2)
        cluster.settle()
        assert rows(old, POSITION[flavor]) == query(follower, POSITION[flavor])
    assert query(follower, POSITION[flavor])[0][:2] == query(follower, "SHOW BINARY LOGS")[-1][:2]


@pytest.mark.parametrize(
    ("flavor", "rotate"),
    [(Flavor.MYSQL, True), (Flavor.MARIADB, True), *(pytest.param(f, False, marks=pytest.mark.long) for f in Flavor)],
    ids=str,
)
def test_binlog_after_a_reset_never_enters_the_log(pool, flavor, rotate):
    """The source's dump survives the reset, and the new binlog soon has more GTIDs than the log."""
    source, node = start(pool, flavor)
    before = node.executed_gtids()
    source.sql(RESET[flavor])
    write(source, 4)
    if rotate:
        source.sql("FLUSH BINARY LOGS")
    write(source, *range(5, 10))
    wait_source_status(node, state="refused")
    assert (node.executed_gtids(), len(query(node, "SHOW BINARY LOGS"))) == (before, 1)
    assert_no_position(node, flavor)
