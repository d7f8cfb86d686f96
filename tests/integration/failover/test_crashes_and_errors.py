"""Crashes and replication errors after which a server has every GTID, but perhaps not every row."""

import json
import random
import re
from contextlib import closing

import pytest
from support.failover.busy_workers import busy_workers
from support.failover.faults import promote_with_retry
from support.failover.testbed import (
    MARIADB,
    MYSQL,
    MYSQL_8_0,
    follow_advice,
    log_of,
    send_command,
    wait_unprotected_reason,
)
from support.killed_commands import Commands

from kingbus_node.demo.servers.compare import differences
from kingbus_node.demo.servers.managed import PARALLEL_APPLY
from kingbus_node.demo.servers.releases import RELEASES
from kingbus_node.demo.servers.replication import executed_gtids, wait_caught_up
from kingbus_node.demo.waiting import wait_until


def parallel(release):
    return PARALLEL_APPLY[RELEASES[release].flavor]


@pytest.mark.long(but="mysql-9.7-False")
@pytest.mark.parametrize(
    ("release", "is_ordered"),
    [("mysql-9.7", False), ("mysql-9.7", True), (MYSQL_8_0, False), (MARIADB, True), ("mariadb-11.8", True)],
)
def test_candidate_that_crashed_with_gaps_is_promoted_with_the_sources_rows(begin, release, is_ordered):
    order = {} if is_ordered else {"replica-preserve-commit-order": "OFF"}
    stage = begin(release, nodes=1, options={**parallel(release), **order})
    source, candidate = stage.servers
    rows = "SELECT * FROM workers.counters ORDER BY id"
    with busy_workers(source, candidate):
        if not is_ordered:
            wait_until(lambda: re.search(r":1-\d+:\d", executed_gtids(candidate)), 60, "a gap in the GTIDs")
        candidate.kill()
    expected = source.sql(rows)
    source.kill()
    candidate.start()

    promote_with_retry(stage, candidate)
    assert stage.wait_source() is candidate
    assert candidate.sql(rows) == expected
    assert stage.rejoin(source).action == "rejoined"
    stage.wait_protected()
    assert differences(candidate, source) == []


def crash_before_storing_the_position(stage, ddl):
    """Kill and restart the candidate after it has applied `ddl`, and before it has stored that."""
    source, candidate = stage.servers
    source.sql(
        "CREATE DATABASE d", "CREATE TABLE d.a (n INT)", "CREATE TABLE d.b (n INT)", "INSERT INTO d.a VALUES (1)"
    )
    wait_caught_up(source, candidate)
    with closing(candidate.connect()) as lock:
        lock.query("LOCK TABLES mysql.gtid_slave_pos READ")
        source.sql(ddl)
        logged = "SELECT @@gtid_binlog_pos"
        wait_until(lambda: candidate.value(logged) == source.value(logged), 60, "the DDL")
        candidate.kill()
    candidate.start()
    candidate.sql("START REPLICA")


SWAP = "RENAME TABLE d.a TO d.x, d.b TO d.a, d.x TO d.b"


def test_mariadb_candidate_that_swapped_tables_twice_is_not_promotable(begin):
    stage = begin(MARIADB, nodes=1, options=parallel(MARIADB))
    crash_before_storing_the_position(stage, SWAP)
    follow_advice(stage, "a second time", code=1)
    wait_unprotected_reason(stage, "differs from the source")


@pytest.mark.long
def test_mariadb_candidate_that_created_a_table_twice_takes_writes_after_a_comparison(begin):
    stage = begin(MARIADB, nodes=1)
    source, candidate = stage.servers
    crash_before_storing_the_position(stage, "CREATE TABLE d.c (n INT)")
    follow_advice(stage, "a second time")
    stage.wait_protected()
    source.kill()
    stage.promote()
    assert stage.wait_source() is candidate
    candidate.sql("INSERT INTO d.c VALUES (1)")


@pytest.mark.long
def test_strict_mariadb_candidate_continues_after_the_ddl_that_it_has(begin):
    stage = begin(MARIADB, nodes=1)
    source, candidate = stage.servers
    candidate.options["gtid-strict-mode"] = 1
    crash_before_storing_the_position(stage, SWAP)
    wait_unprotected_reason(stage, f"run `kingbus source rejoin {stage.name(candidate)}`")
    send_command(stage.cluster.running[0], "POST", "/v1/source/rejoin", {"server": stage.name(candidate)})
    stage.wait_protected()
    assert differences(source, candidate) == []


@pytest.mark.parametrize("release", [pytest.param("mysql-9.7", marks=pytest.mark.long), MARIADB])
def test_failed_transaction_leaves_a_doubt_if_it_is_skipped_but_not_if_it_is_applied(begin, release):
    stage = begin(release, nodes=1, options=parallel(release))
    source, candidate = stage.servers
    source.sql("CREATE DATABASE d", "CREATE TABLE d.t (n INT, id INT AUTO_INCREMENT PRIMARY KEY)")
    lift = [] if release == MARIADB else ["SET GLOBAL super_read_only = 0"]

    def fail_with_column(column_type, transactions=1):
        wait_caught_up(source, candidate)
        source.sql("SET sql_log_bin = 0", f"ALTER TABLE d.t MODIFY n {column_type}")
        with closing(candidate.connect()) as lock:  # so that several workers fail together
            lock.query("LOCK TABLES d.t READ")
            source.sql(*["INSERT INTO d.t (n) VALUES (1)"] * transactions)
        wait_until(lambda: "(a failed transaction)" in log_of(stage), 60, "the record")

    fail_with_column("BIGINT", transactions=10)
    candidate.sql("SET sql_log_bin = 0", *lift, "ALTER TABLE d.t MODIFY n BIGINT", "START REPLICA")
    stage.wait_protected()

    fail_with_column("SMALLINT")
    if release == MARIADB:
        candidate.sql("STOP REPLICA", "SET GLOBAL sql_slave_skip_counter = 1")
    else:
        gtid = re.sub(r":1-", ":", source.value("SELECT @@gtid_executed"))
        candidate.sql("STOP REPLICA", f"SET gtid_next = '{gtid}'", "BEGIN", "COMMIT")
    candidate.sql("START REPLICA")
    source.sql("CREATE TABLE d.later (n INT)")
    wait_caught_up(source, candidate)
    follow_advice(stage, "may lack rows", code=1)


@pytest.mark.parametrize("release", [pytest.param(MYSQL, marks=pytest.mark.long), MARIADB])
def test_source_that_crashed_without_flushing_stays_fenced_until_it_is_kept_or_replaced(begin, release):
    stage = begin(release, nodes=1)
    source, candidate = stage.servers

    def crash():
        source.sql("SET GLOBAL innodb_flush_log_at_trx_commit = 2")
        wait_unprotected_reason(stage, "may lose rows in a crash")
        wait_until(lambda: "lossy_boots" in json.loads(log_of(stage))["facts"], 60, "the record")
        source.kill()
        source.start()
        wait_unprotected_reason(stage, "may have lost rows")
        assert source.value("SELECT @@read_only") == 1

    rebuild = stage.rejoin_arguments(candidate, *stage.rebuild_options("dump"))
    crash()
    commands = Commands(stage.dba, random.Random(), kills=(0,))
    commands.run(rebuild, exit_codes=(1,))
    assert "must not be copied" in commands.transcript
    assert "may lack rows" in str(stage.promote(source, accept_loss=True)["warnings"])
    assert stage.wait_source() is source
    stage.wait_protected()

    crash()
    stage.promote()
    assert stage.wait_source() is candidate
    wait_unprotected_reason(stage, "may lack rows")
