"""Sessions that stand in the way of a failover: a reader's on the candidate, and a full pool's."""

import re
from contextlib import ExitStack, closing, suppress

import pymysql
import pytest
from support.failover.healing import with_table
from support.failover.rejoining import CHANGE, TABLE, roles
from support.failover.testbed import MARIADB, MYSQL, CommandRefused, wait_unprotected_reason
from support.failover.worker_deadlock import deadlock
from support.workloads.repeating import repeating

from kingbus_node.api.client import AdminClient
from kingbus_node.api.problem_codes import ProblemCode
from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.managed import APPLICATION, PARALLEL_APPLY
from kingbus_node.demo.servers.replication import wait_caught_up
from kingbus_node.demo.waiting import wait_until

BOTH = pytest.mark.parametrize("release", [MYSQL, MARIADB])
LIMIT = 20


@pytest.mark.parametrize(
    ("release", "switchover"),
    [(MYSQL, False), (MARIADB, True), pytest.param(MYSQL, True, marks=pytest.mark.long)],
)
@pytest.mark.long(but="mysql-8.4-False")
def test_reader_that_blocks_the_applier_is_named_and_only_a_failover_kills_it(begin, release, switchover):
    stage = with_table(begin(release, nodes=1, options={"performance-schema": "ON"} if release == MYSQL else {}))
    source, candidate = roles(stage)
    with candidate.connect(user=APPLICATION) as report, candidate.connect(user=APPLICATION) as idle:
        report.begin()
        report.query(f"SELECT * FROM {TABLE}")
        named = f"session {report.thread_id()} ({APPLICATION}@"
        source.sql(f"ALTER TABLE {TABLE} ADD extra INT")
        if switchover:
            with pytest.raises(CommandRefused) as refusal:
                stage.promote(candidate)
            assert named in str(refusal.value)
            report.query("DO 0")

        source.kill()
        wait_unprotected_reason(stage, "cannot poll")
        assert f"killed {named}" in str(stage.promote(candidate)["warnings"])
        assert f"killed {named}" in stage.cluster.nodes[0].log.read_text()
        idle.query(f"UPDATE {TABLE} SET extra = 1")


def test_leader_ends_a_deadlock_of_the_workers_and_status_names_the_lock_that_remains(begin):
    stage = begin(MARIADB, nodes=1, options=PARALLEL_APPLY[Flavor.MARIADB])
    (node,), (source, candidate) = stage.cluster.nodes, stage.servers
    source.sql(
        "CREATE DATABASE depot",
        "CREATE TABLE depot.jobs (id INT PRIMARY KEY)",
        "CREATE TABLE depot.totals (id INT PRIMARY KEY, count INT)",
        "INSERT INTO depot.totals VALUES (1, 0)",
    )
    wait_caught_up(source, candidate)
    candidate.sql("STOP REPLICA SQL_THREAD")  # a poll must see that the DDL is no longer open
    wait_unprotected_reason(stage, "has stopped replicating")
    candidate.sql("START REPLICA")
    stage.wait_protected()
    with deadlock(source, candidate, "depot.totals", "depot.jobs", ["FLUSH TABLES depot.jobs FOR EXPORT"]) as work:
        work.result(60)
        (holder,) = re.findall(r"its workers and (session \d+ \S+)", node.log.read_text())

        def advice():
            findings = AdminClient([f"http://127.0.0.1:{node.admin_port}"]).status().verdict.findings
            return [str(one.advice) for one in findings if one.code == ProblemCode.CANDIDATE_LAGGING]

        wait_until(lambda: holder in str(advice()), 60, "status to name the session", interval=0.5, found=advice)
    wait_caught_up(source, candidate)
    stage.wait_protected()
    assert candidate.value("SELECT COUNT(*) FROM depot.jobs") == 2
    assert "has failed there" not in node.log.read_text()


@pytest.mark.long(but="mariadb-10.11")
@BOTH
def test_administrator_gets_in_after_the_leader_has_restarted_beside_a_full_pool(begin, release):
    stage = with_table(begin(release, nodes=1))
    (node,), source = stage.cluster.nodes, stage.servers[0]
    with source.connect() as observer, observer.cursor() as cursor:

        def value(query):
            cursor.execute(query)
            return cursor.fetchone()[0]

        def administrator_gets_in():
            with suppress(pymysql.OperationalError):
                return source.value("SELECT 1")

        with ExitStack() as stack:
            pool = []

            def take_free_slots():
                with suppress(pymysql.OperationalError):
                    while True:
                        pool.append(stack.enter_context(closing(source.connect(user=APPLICATION))))

            node.kill()
            cursor.execute("SELECT ID FROM information_schema.PROCESSLIST WHERE COMMAND LIKE 'Binlog Dump%'")
            for (dump,) in cursor.fetchall():  # its slot must not become free later
                with suppress(pymysql.MySQLError):
                    cursor.execute(f"KILL {dump}")
            cursor.execute(f"SET GLOBAL max_connections = {LIMIT}")
            with repeating(take_free_slots, 0.2):
                wait_until(lambda: len(pool) == LIMIT - 1, 60, "the pool to fill the server")
                node.start()
                pool[0].query(CHANGE)
                stage.wait_protected()
                wait_until(administrator_gets_in, 60, "the reserved connection")
        wait_until(lambda: value("SELECT @@max_connections") == LIMIT, 60, "the DBA's limit to return")
