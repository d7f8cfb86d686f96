"""Ordinary work of a DBA, or of a transaction manager, after which a promotion could lose data."""

import json
import re
from contextlib import closing

import pymysql
import pytest
from support.failover.rejoining import is_unfenced
from support.failover.testbed import (
    MARIADB,
    MYSQL,
    CommandRefused,
    follow_advice,
    log_of,
    send_command,
    supervised,
    wait_unprotected_reason,
)

from kingbus_node.demo.servers.compare import differences
from kingbus_node.demo.servers.managed import APPLICATION
from kingbus_node.demo.servers.replication import wait_caught_up
from kingbus_node.demo.waiting import wait_until
from kingbus_node.demo.workload.ledger import TABLE

ON_BOTH = pytest.mark.parametrize("release", [pytest.param(MYSQL, marks=pytest.mark.long), MARIADB])


def write_while_filtered(stage, candidate, table, row):
    is_mariadb = candidate.binaries.flavor == "mariadb"
    change = (
        "SET GLOBAL replicate_ignore_table = '{}'"
        if is_mariadb
        else "CHANGE REPLICATION FILTER REPLICATE_IGNORE_TABLE = ({})"
    )
    wait_caught_up(stage.other(candidate), candidate)
    candidate.sql("STOP REPLICA", change.format(table), "START REPLICA")
    wait_until(lambda: "(a replication filter)" in log_of(stage), 60, "the record")
    stage.other(candidate).sql(f"INSERT INTO {TABLE} VALUES ({row}, 1)")
    wait_caught_up(stage.other(candidate), candidate)
    candidate.sql("STOP REPLICA", change.format(""), "START REPLICA")


@ON_BOTH
def test_candidate_that_had_a_filter_is_promotable_only_after_a_comparison_or_rebuild(begin, release):
    stage = begin(release, nodes=1)
    source, candidate = stage.servers
    write_while_filtered(stage, candidate, "no.table", 1)
    assert "Removed the mark" in follow_advice(stage, "may lack rows")
    stage.wait_protected()
    assert send_command(stage.cluster.running[0], "GET", "/v1/status")["servers"][1]["compared_at"]

    write_while_filtered(stage, candidate, TABLE, 2)
    stage.restart_with(**stage.settings)
    wait_unprotected_reason(stage, "may lack rows")
    with pytest.raises(CommandRefused, match="may lack rows"):
        stage.promote(candidate)
    follow_advice(stage, "may lack rows", code=1)
    with supervised(candidate):
        follow_advice(stage, "differs from the source")
    stage.wait_protected()
    assert differences(source, candidate) == []


def import_dump(source, number):
    """Do what a dump does with mysqldump's default GTID options."""
    gtids = f"3e11fa47-71ca-11e1-9e33-c80aa942956{number}:1-3"
    source.sql("SET sql_log_bin = 0", f"SET GLOBAL gtid_purged = '+{gtids}'", f"CREATE DATABASE crm{number}")


def test_xa_and_import_survive_promotions(begin, mysql):
    stage = begin(mysql, nodes=1)
    first, second = stage.servers
    with closing(first.connect(user=APPLICATION)) as manager:
        for statement in ("XA START 'x'", f"INSERT INTO {TABLE} VALUES (1, 1)", "XA END 'x'", "XA PREPARE 'x'"):
            manager.query(statement)
        second.sql("SET GLOBAL innodb_flush_log_at_trx_commit = 2")
        stage.promote(second)
        with pytest.raises(pymysql.OperationalError):
            manager.query("XA COMMIT 'x'")
    assert second.value("SELECT @@innodb_flush_log_at_trx_commit") == 1
    stage.wait_protected()
    wait_until(lambda: "prepared XA" in str(stage.view().get("warnings")), 60, "the warning")
    with pytest.raises(pymysql.OperationalError, match="offline mode"):
        first.connect(user=APPLICATION)
    second.sql("XA COMMIT 'x'")
    wait_until(lambda: is_unfenced(first), 60, "the fence to end")

    import_dump(second, 1)
    with supervised(first):
        follow_advice(stage, "has missed an import")
    # The promotion has persisted this variable, and the rebuild has set it aside to install the clone plugin.
    assert second.sql("SHOW VARIABLES LIKE 'clone%'")
    assert "innodb_flush_log_at_trx_commit" in str(second.sql("TABLE performance_schema.persisted_variables"))
    stage.wait_protected()
    assert stage.promote(first)["warnings"] == []
    stage.wait_protected()
    assert first.sql("SHOW DATABASES LIKE 'crm1'")
    assert differences(first, second) == []

    import_dump(first, 2)
    wait_unprotected_reason(stage, "has missed an import")
    first.kill()
    wait_unprotected_reason(stage, "cannot poll")
    with pytest.raises(CommandRefused, match="--accept-loss"):
        stage.promote()
    assert "may lack rows" in str(stage.promote(accept_loss=True)["warnings"])
    assert stage.wait_source() is second


@pytest.mark.long
@pytest.mark.parametrize("release", [MYSQL, MARIADB])
def test_leftover_channel_and_skipped_error_end_the_protection(begin, release):
    stage = begin(release, nodes=1)
    source, candidate = stage.servers
    change = "MASTER TO MASTER" if release == MARIADB else "REPLICATION SOURCE TO SOURCE"
    source.sql(f"CHANGE {change}_HOST = 'old.invalid'")
    wait_unprotected_reason(stage, "is configured as a replica of old.invalid")
    source.sql(*stage.view()["protected"]["reasons"][0].split("run there: ")[1].split("; "))
    stage.wait_protected()

    wait_caught_up(source, candidate)
    source.sql("SET sql_log_bin = 0", f"INSERT INTO {TABLE} VALUES (1, 1)")
    source.sql(f"DELETE FROM {TABLE}")
    wait_until(lambda: "(a replication error)" in log_of(stage), 60, "the record")
    if release == MARIADB:
        candidate.sql("STOP REPLICA", "SET GLOBAL sql_slave_skip_counter = 1", "START REPLICA")
    else:
        gtid = re.sub(r":1-", ":", source.value("SELECT @@gtid_executed"))
        candidate.sql("STOP REPLICA", f"SET gtid_next = '{gtid}'", "BEGIN", "COMMIT")
        candidate.sql("START REPLICA")
    wait_unprotected_reason(stage, "may lack rows")


@pytest.mark.long
def test_rejoin_alone_does_not_clear_a_candidate_that_had_the_server_id_of_the_source(begin):
    stage = begin(MARIADB, nodes=1)
    source, candidate = stage.servers
    candidate.sql(f"SET GLOBAL server_id = {source.value('SELECT @@server_id')}")
    wait_until(lambda: stage.name(candidate) in json.loads(log_of(stage))["facts"].get("lack", ()), 60, "the record")
    candidate.sql("SET GLOBAL server_id = 77")
    with pytest.raises(CommandRefused, match="source's server_id"):
        stage.promote(candidate)
    wait_until(lambda: stage.try_rejoin(candidate), 60, "the rejoin")
    follow_advice(stage, "may lack rows, because it has run with the source's server_id")
    stage.wait_protected()


def test_switchover_ends_sessions_with_temporary_tables_of_two_engines(begin):
    stage = begin(MARIADB, nodes=1, options={"binlog-format": "MIXED"})
    source, candidate = stage.servers
    source.sql("CREATE DATABASE shop", f"GRANT CREATE TEMPORARY TABLES ON shop.* TO {APPLICATION}")
    with closing(source.connect(user=APPLICATION)) as first, closing(source.connect(user=APPLICATION)) as second:
        for session in (first, second):
            session.query("CREATE TEMPORARY TABLE shop.cart (id INT) ENGINE = InnoDB")
            session.query("CREATE TEMPORARY TABLE shop.totals (id INT) ENGINE = MEMORY")
        assert stage.promote(candidate)["warnings"] == []
    stage.wait_protected()
    assert differences(source, candidate) == []
