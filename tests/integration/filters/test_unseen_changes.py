"""A dump stops where the binlog does not show that a change has reached an allowed table."""

import pytest
from support.jobs.archives import last_gtid
from support.servers.switching import replica_keyword
from support.testbeds.chain import SOURCE

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.replication import caught_up, executed_gtids, status, wait_caught_up
from kingbus_node.demo.waiting import wait_until

SHOP = {"include": ["shop.*"]}
AS_STATEMENTS = "SET SESSION binlog_format = MIXED"


@pytest.mark.long(but="mysql")
def test_dump_stops_at_a_change_through_a_hidden_trigger_or_merge_table(start, flavor):
    testbed = start(SOURCE[flavor], {"shop": {"tables": SHOP}})
    source, replica = testbed.source, testbed.replica().follow("shop")
    source.sql(
        *("CREATE DATABASE shop", "CREATE DATABASE hr"),
        *(f"CREATE TABLE {name} (id INT PRIMARY KEY)" for name in ("shop.audit", "hr.pay", "hr.plain")),
        "CREATE TRIGGER hr.audit AFTER INSERT ON hr.pay FOR EACH ROW INSERT INTO shop.audit VALUES (NEW.id)",
        "CREATE TABLE shop.log (id INT) ENGINE = MyISAM",
        "INSERT INTO hr.pay VALUES (1)",
    )
    if flavor is Flavor.MYSQL:  # its events list the databases that a statement has used
        source.sql(AS_STATEMENTS, "INSERT INTO hr.plain VALUES (1)", "INSERT INTO shop.audit VALUES (2)")
    wait_caught_up(source, replica.server)
    assert replica.server.sql("SELECT id FROM shop.audit") == source.sql("SELECT id FROM shop.audit")

    def passes():
        if status(replica.server).io_running == "No":  # the node may not have read its users file again yet
            replica.server.sql(f"START {replica_keyword(source)}")
        return caught_up(replica.server, executed_gtids(source))

    skipped = []
    for reason, *statements in (
        ("binlog_format=ROW", AS_STATEMENTS, "INSERT INTO hr.pay VALUES (3)"),
        ("binlog_format=ROW", AS_STATEMENTS, "INSERT INTO shop.audit SELECT hr_rows()"),
        ("MERGE", "CREATE TABLE hr.log (id INT) ENGINE = MERGE UNION = (shop.log) INSERT_METHOD = LAST"),
        ("MERGE", "INSERT INTO hr.log VALUES (5)"),
    ):
        function = "shop.hr_rows() RETURNS INT DETERMINISTIC RETURN 10 + (SELECT COUNT(*) FROM hr.pay)"
        source.sql("USE shop", f"CREATE FUNCTION IF NOT EXISTS {function}", *statements)
        skipped.append(last_gtid(source))
        error = replica.wait_stopped()
        assert [word for word in ("1236", skipped[-1], reason) if word not in error] == [], error
        testbed.set_users({"shop": {"tables": {**SHOP, "skip_gtids": skipped}}})
        wait_until(passes, 60, "the skip", found=lambda: status(replica.server))
