"""An old source takes no writes, and a source without its cluster takes them only when an administrator says so."""

import itertools
import os
import re
import signal
import threading
import time
from contextlib import closing

import pymysql
import pytest
from support.failover.faults import promote_with_retry
from support.failover.testbed import MARIADB, MYSQL, MYSQL_8_0, has_waiting_commit, wait_unprotected_reason
from support.manual.documents import statements
from support.manual.reader import Reader
from support.manual.shell import Shell

from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.executor import RealExecutor
from kingbus_node.dbserver.managed.cluster_sessions import ClusterIdentity
from kingbus_node.dbserver.managed.connect import managed_server
from kingbus_node.demo.servers.replication import executed_gtids, wait_caught_up
from kingbus_node.demo.waiting import wait_until
from kingbus_node.demo.workload.ledger import TABLE
from kingbus_node.util.addresses import Address


@pytest.mark.long(but=MYSQL)
def test_fenced_source_becomes_read_only_and_stops_events_after_hang(begin, release):
    stage = begin(release, nodes=1)
    source, candidate = stage.servers
    source.sql("SET GLOBAL event_scheduler = ON")
    os.kill(source.pid, signal.SIGSTOP)
    try:
        promote_with_retry(stage, candidate)
    finally:
        os.kill(source.pid, signal.SIGCONT)

    def is_fenced():
        try:
            return source.sql("SELECT @@read_only, @@event_scheduler") == [(1, "OFF")]
        except pymysql.MySQLError, OSError:  # fencing kills every session, also this one
            return False

    wait_until(is_fenced, 60, "it to be fenced")
    if release != MARIADB:  # an administrator repairs it by hand, which Kingbus must not interrupt
        with closing(source.connect()) as administrator:
            administrator.query("SET GLOBAL super_read_only = OFF")
            for _ in range(2):  # two corrections of the new source prove that a full reconciliation round has run
                candidate.sql("SET GLOBAL rpl_semi_sync_source_enabled = OFF")
                wait_until(lambda: candidate.value("SELECT @@rpl_semi_sync_source_enabled"), 60, "the reconciler")
            administrator.query("SET sql_log_bin = 0")
            administrator.query("CREATE DATABASE rebuilt")


def test_failover_after_switchover_is_not_mistaken_for_retry(begin):
    stage = begin(MARIADB, nodes=1)
    source, candidate = stage.servers
    promote_with_retry(stage, candidate)
    stage.wait_protected()
    candidate.kill()
    answer = stage.promote()
    assert (answer["already_done"], answer["to"]) == (False, stage.name(source))


def test_the_old_semi_sync_plugin_protects_a_source(begin):
    stage = begin(MYSQL_8_0, nodes=1, options={"plugin-load-add": "semisync_master.so"})
    source, candidate = stage.servers
    plan = str(stage.promote(dry_run=True))
    assert "rpl_semi_sync_master_wait_no_slave" in plan
    assert "rpl_semi_sync_source" not in plan
    promote_with_retry(stage, candidate)
    stage.wait_protected()
    candidate.sql(f"INSERT INTO {TABLE} VALUES (1, 1)")
    assert candidate.sql("SHOW STATUS LIKE 'Rpl_semi_sync_master_yes_tx'")[0][1] != "0"
    wait_caught_up(candidate, source)


def start_time_with_clock_steps(server, step):
    """Poll a server whose clock moves by `step` seconds before each statement, and return the start time found."""
    clock = itertools.count(int(time.time()), step)

    class SteppingClock(RealExecutor):
        def query(self, sql):
            super().query(f"SET timestamp = {next(clock)}")
            return super().query(sql)

    with closing(Login("root").connect(Address("127.0.0.1", server.port))) as connection:
        return managed_server(SteppingClock(connection), ClusterIdentity()).poll().unproven_boot


def test_server_that_ignores_persisted_settings_is_not_protected(begin, mysql, monkeypatch):
    stage = begin(mysql, nodes=1)
    source = stage.servers[0]
    assert stage.view()["warnings"] == []
    arguments = source._arguments()
    monkeypatch.setattr(source, "_arguments", lambda: ["--no-defaults", *arguments[1:]])
    source.kill()
    before = time.time()
    source.start()
    wait_until(lambda: "--no-defaults" in str(stage.view()["warnings"]), 60, "the warning")
    stage.wait_protected()
    (started,) = {start_time_with_clock_steps(source, step) for step in (0, 60, -86400)}
    assert before - 1 <= started <= time.time()
    wait_until(lambda: time.time() > started + 1, 60, "a start time of its own")
    source.kill()
    source.start()
    wait_unprotected_reason(stage, "restarted writable, because it ignores mysqld-auto.cnf")


@pytest.mark.long(but=MYSQL)
def test_documented_steps_allow_writes_without_quorum(begin, release, tmp_path):
    page = "docs/tasks/take-writes-without-the-cluster.md"
    stage = begin(release)
    source = stage.servers[0]
    survivor = stage.cluster.followers(stage.cluster.wait_leader())[0]
    lost = [node for node in stage.cluster.nodes if node is not survivor]
    for node in lost:
        node.kill()
    writer = threading.Thread(target=source.sql, args=[f"INSERT INTO {TABLE} VALUES (1, 1)"], daemon=True)
    writer.start()
    wait_until(lambda: has_waiting_commit(source), 30, "the commit to wait")
    wait_until(lambda: "commits are waiting" in survivor.status()["verdict"]["text"], 60, "status to say so")

    source.sql(*statements(page, "## Run it")[release == MARIADB])
    writer.join(60)
    assert not writer.is_alive()
    source.sql(f"INSERT INTO {TABLE} VALUES (1, 2)")
    shown = Reader(Shell(tmp_path, source), db1=source).follow(page, "## Check the result")
    assert re.search(r"(source|master)_status +\| OFF", shown)

    for node in lost:
        node.launch()
    wait_until(lambda: survivor.executed_gtids() == executed_gtids(source), 90, "the cluster to catch up")
    stage.wait_protected()
