"""What ends a filtered dump: a transaction that cannot be filtered, a changed filter, a replica that counts bytes."""

import itertools

import pytest
from support.filters.markers import marked_tables, marker
from support.filters.model import Table
from support.filters.recording import ZLIB_EVENTS, event_type
from support.jobs.archives import last_gtid
from support.servers.switching import replica_keyword
from support.testbeds.chain import NO_GTIDS, SOURCE
from support.workloads.repeating import repeating

from kingbus_node.binlog.constants import EventType
from kingbus_node.demo.servers.replication import FilePosition, caught_up, executed_gtids, status, wait_caught_up
from kingbus_node.demo.waiting import wait_until

ORDERS, CARDS, ITEMS = (Table("shop", name) for name in ("orders", "cards", "items"))
ONLY_ORDERS = {"include": ["shop.orders*"]}
SCHEMA = ("CREATE DATABASE shop", *(f"CREATE TABLE {one} (id INT PRIMARY KEY, v TEXT)" for one in (ORDERS, CARDS)))


def insert(table, key):
    return f"INSERT INTO {table} VALUES ({key}, REPEAT('{marker(table)}', 10))"


def ids(server, table):
    return [key for (key,) in server.sql(f"SELECT id FROM {table} ORDER BY id")]


@pytest.mark.long(but="mysql")
def test_stop_names_the_gtid_and_skip_gtids_gets_past_it(start, flavor):
    testbed = start(SOURCE[flavor], {"orders": {"tables": ONLY_ORDERS}})
    source, replica = testbed.source, testbed.replica().follow("orders")
    source.sql(*SCHEMA, insert(CARDS, 1))
    reads_hidden = f"INSERT INTO {ORDERS} SELECT id + 200, '' FROM {CARDS} WHERE v <> '{marker(CARDS)}'"
    unfilterable = (
        ("SET SESSION binlog_format = STATEMENT", "BEGIN", insert(ORDERS, 100), reads_hidden, "COMMIT"),
        ("CREATE TABLE shop.orders_copy LIKE shop.cards",),
        ("RENAME TABLE shop.cards TO shop.orders_old",),
    )

    def passes(gtids):
        if status(replica.server).io_running == "No":  # the node may not have read its users file again yet
            replica.server.sql(f"START {replica_keyword(source)}")
        return caught_up(replica.server, gtids)

    skipped = []
    for key, statements in enumerate(unfilterable):
        source.sql(insert(ORDERS, key))
        before = executed_gtids(source)
        source.sql(*statements)
        skipped.append(last_gtid(source))
        error = replica.wait_stopped()
        assert [word for word in ("1236", skipped[-1], "skip_gtids") if word not in error] == [], error
        wait_until(lambda before=before: caught_up(replica.server, before), 60, "the transactions before the stop")
        assert not caught_up(replica.server, executed_gtids(source))
        assert event_type(replica.proxy.events[-1]) == EventType.XID  # no part of the stopped transaction

        testbed.set_users({"orders": {"tables": {**ONLY_ORDERS, "skip_gtids": skipped}}})
        wait_until(lambda: passes(executed_gtids(source)), 60, "the skip", found=lambda: status(replica.server))

    source.sql(insert(ORDERS, 3))
    wait_caught_up(source, replica.server)
    assert status(replica.server).gtids == executed_gtids(source)
    assert ids(replica.server, ORDERS) == [0, 1, 2, 3]
    assert replica.server.sql("SHOW TABLES FROM shop") == [("orders",)]
    assert marked_tables(replica.proxy.received()) == {ORDERS}


@pytest.mark.long
def test_reader_gets_past_a_transaction_without_a_gtid_by_position(start):
    testbed = start("mysql-8.4", {"orders": {"tables": ONLY_ORDERS}}, NO_GTIDS)
    source, replica = testbed.source, testbed.replica(NO_GTIDS).follow("orders", FilePosition())
    source.sql(*SCHEMA, insert(CARDS, 1), insert(ORDERS, 1), "CREATE TABLE shop.orders_copy LIKE shop.cards")
    file, after, *_ = source.sql("SHOW BINARY LOG STATUS")[0]
    source.sql(insert(ORDERS, 2))
    assert "start the reader at the next transaction" in replica.wait_stopped()
    tables = "SHOW TABLES FROM shop"
    wait_until(lambda: replica.server.sql("SHOW DATABASES LIKE 'shop'") and replica.server.sql(tables), 60, "the table")
    wait_until(lambda: ids(replica.server, ORDERS) == [1], 60, "the transactions before the stop")
    move = f"CHANGE REPLICATION SOURCE TO SOURCE_LOG_FILE = '{file}', SOURCE_LOG_POS = {after}"
    replica.server.sql("STOP REPLICA", move, "START REPLICA")
    wait_until(lambda: ids(replica.server, ORDERS) == [1, 2], 60, "the next transaction")
    assert marked_tables(replica.proxy.received()) == {ORDERS}


@pytest.mark.parametrize(
    ("release", "position"),
    [
        ("mariadb-10.11", None),
        pytest.param("mysql-8.4", FilePosition(), marks=pytest.mark.long),
        pytest.param("mysql-8.4", None, marks=pytest.mark.long),
        pytest.param("mariadb-10.11", FilePosition(), marks=pytest.mark.long),
    ],
    ids=lambda value: value if isinstance(value, str) else "position" if value else "gtid",
)
def test_changed_filter_takes_effect_between_two_transactions(start, release, position):
    """Each transaction writes one key to three tables. The new filter swaps the second for the third."""
    testbed = start(release, {"shop": {"tables": {"exclude": ["shop.items"]}}})
    source, replica = testbed.source, testbed.replica().follow("shop", position)
    create_items = f"CREATE TABLE {ITEMS} LIKE {ORDERS}"
    source.sql(*SCHEMA, create_items)
    wait_caught_up(source, replica.server)
    replica.server.sql("SET SESSION sql_log_bin = 0", create_items)
    keys = itertools.count()

    def write():
        key = next(keys)
        source.sql("BEGIN", *(insert(table, key) for table in (CARDS, ORDERS, ITEMS)), "COMMIT")

    with repeating(write, 0.005):
        wait_until(lambda: ids(replica.server, CARDS), 60, "rows under the old filter")
        testbed.set_users({"shop": {"tables": {"exclude": ["shop.cards"]}}})
        wait_until(lambda: ids(replica.server, ITEMS), 60, "rows under the new filter")
    wait_caught_up(source, replica.server)
    assert ids(replica.server, ORDERS) == ids(source, ORDERS)
    assert ids(replica.server, CARDS) + ids(replica.server, ITEMS) == ids(source, ORDERS)
    assert [int.from_bytes(error[1:3], "little") for error in replica.proxy.errors] == [1053]
    assert testbed.node.log.read_text().count("the filter or uncompress_events of 'shop' changed") == 1


@pytest.mark.long(but="mysql-8.4")
@pytest.mark.parametrize(
    "release",
    [
        *SOURCE.values(),
        *(pytest.param(one, marks=pytest.mark.long) for one in ("mysql-5.7", "mysql-8.0", "mysql-9.7", "mariadb-11.8")),
    ],
)
def test_replica_by_position_is_refused_where_events_would_be_uncompressed(start, release):
    """The same replica is served by GTID. On MySQL, a filter also uncompresses."""
    options, users = {}, {"plain": {"uncompress_events": True}}
    if release.startswith("mariadb"):
        options = {"log-bin-compress": "ON", "log-bin-compress-min-len": 10}
    elif release != "mysql-5.7":
        options = {"binlog-transaction-compression": "ON"}
        users["orders"] = {"tables": ONLY_ORDERS}
    testbed = start(release, users, options)
    testbed.source.sql(*SCHEMA, insert(ORDERS, 1), insert(CARDS, 1))
    testbed.wait_node()
    replica = testbed.replica()
    for user in users:
        error = replica.follow(user, FilePosition()).wait_stopped()
        assert "1236" in error
        assert "GTID" in error
        assert replica.proxy.events == []

    wait_caught_up(testbed.source, replica.follow("plain").server)
    replica.wait_heartbeat()
    testbed.source.sql(insert(ORDERS, 2))
    testbed.assert_has_only(replica, lambda _table: True)
    assert not replica.proxy.event_types() & {EventType.TRANSACTION_PAYLOAD, *ZLIB_EVENTS}


def test_mysql_replica_by_position_stops_before_a_compressed_transaction(start):
    """One session compresses, which the node cannot know at the start."""
    testbed = start("mysql-8.4", {"orders": {"tables": ONLY_ORDERS}})
    source, replica = testbed.source, testbed.replica().follow("orders", FilePosition())
    source.sql(*SCHEMA, insert(ORDERS, 1))
    wait_caught_up(source, replica.server)
    source.sql(
        "SET SESSION binlog_transaction_compression = ON", "BEGIN", insert(CARDS, 2), insert(ORDERS, 2), "COMMIT"
    )
    assert "1236" in replica.wait_stopped()
    assert event_type(replica.proxy.events[-1]) == EventType.XID
    testbed.assert_has_only(replica.follow("orders"), ORDERS.__eq__)
    testbed.assert_received_only(replica.proxy.received(), ORDERS.__eq__)
