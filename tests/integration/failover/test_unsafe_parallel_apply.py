"""Workers that may have changed rows leave a doubt, the leader ends its own setting, and the advice works."""

import random
import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
from support.failover.testbed import (
    MARIADB,
    MYSQL,
    MYSQL_8_0,
    channel,
    follow_advice,
    send_command,
    wait_unprotected_reason,
)
from support.killed_commands import Commands

from kingbus_node.binlog.constants import Flavor
from kingbus_node.dbserver.parallel_apply import MARIADB_THREADS, MYSQL_WORKERS, THREADS, WORKERS
from kingbus_node.dbserver.parallel_safety import DEPENDENCY_TRACKING
from kingbus_node.demo.servers.compare import differences
from kingbus_node.demo.servers.managed import PARALLEL_APPLY
from kingbus_node.demo.servers.replication import wait_caught_up
from kingbus_node.demo.waiting import wait_until

DOUBT = "may have wrong rows"
SHOP = (
    "CREATE DATABASE shop",
    "CREATE TABLE shop.price (item INT PRIMARY KEY, cents INT) ENGINE = MyISAM",
    "INSERT INTO shop.price VALUES (1, 100)",
    "CREATE TABLE shop.line (id INT PRIMARY KEY, cents INT)",
)


def sell(source, first, *session):
    """Let four clients write order lines that take their price from a table without row locks."""

    def client(base):
        change = "UPDATE shop.price SET cents = cents + 1"
        lines = (f"INSERT INTO shop.line SELECT {base + i}, cents FROM shop.price" for i in range(20))
        source.sql(*session, *(sql for line in lines for sql in (change, line)))

    with ThreadPoolExecutor(4) as clients:
        list(clients.map(client, range(first, first + 400, 100)))


def threads(server):
    return server.value(f"SELECT @@GLOBAL.{THREADS}")


def tuning_obstacle(stage):
    (_, candidate) = send_command(stage.cluster.running[0], "GET", "/v1/status")["servers"]
    return candidate["tuning_obstacle"]


def tune(stage, server, code=0):
    options = ["--defaults-file", "my.cnf", "--admin", f"127.0.0.1:{stage.cluster.running[0].admin_port}"]
    commands = Commands(stage.dba, random.Random(), kills=(0,))
    commands.run(["candidates", "tune", stage.name(server), *options], "tune", exit_codes=(code,))


def test_mariadb_loses_its_threads_under_mixed_until_the_source_logs_rows_again(begin):
    stage = begin(MARIADB, nodes=1, options=PARALLEL_APPLY[Flavor.MARIADB])
    source, candidate = stage.servers
    source.sql(*SHOP)
    assert not tuning_obstacle(stage)

    source.sql("SET GLOBAL binlog_format = MIXED")
    wait_until(lambda: threads(candidate) == 0, 60, "the leader to end the threads")
    wait_until(lambda: "binlog_format = MIXED" in tuning_obstacle(stage), 60, "status to say why")
    follow_advice(stage, DOUBT)
    stage.wait_protected()

    candidate.sql("STOP REPLICA SQL_THREAD")
    sell(source, 1000)
    tune(stage, candidate, code=1)
    source.sql("SET GLOBAL binlog_format = ROW")
    wait_until(lambda: "statements" in tuning_obstacle(stage), 60, "the record of the statements")
    tune(stage, candidate, code=1)
    candidate.sql("START REPLICA SQL_THREAD")
    wait_caught_up(source, candidate)
    assert differences(source, candidate) == []

    wait_until(lambda: not tuning_obstacle(stage), 90, "the statements to have ended")
    tune(stage, candidate)
    sell(source, 2000)
    wait_caught_up(source, candidate)
    stage.wait_protected()
    assert (threads(candidate), differences(source, candidate)) == (MARIADB_THREADS, [])

    # The leader that has acknowledged one session's statement dies before it can poll again.
    (node,) = stage.cluster.nodes
    with closing(source.connect()) as session:
        session.query("SET SESSION binlog_format = STATEMENT")
        session.query("UPDATE shop.price SET cents = 1")
        node.kill()
    node.launch()
    wait_until(lambda: threads(candidate) == 0, 90, "the next leader to notice the statement")
    wait_unprotected_reason(stage, DOUBT)


@pytest.mark.long
def test_threads_of_the_dba_stay_and_block_the_promotion_until_the_printed_statements_have_run(begin):
    stage = begin(MARIADB, nodes=1, options={THREADS: 4})
    source, candidate = stage.servers
    source.sql("SET GLOBAL binlog_format = MIXED")
    advice = wait_until(lambda: re.search(r"Run (STOP SLAVE.*?) there", str(stage.view()["protected"])), 60, "advice")
    assert threads(candidate) == 4
    candidate.sql(*advice[1].split("; "))
    follow_advice(stage, DOUBT)
    stage.wait_protected()


@pytest.mark.long
def test_mysql_8_0_that_write_sets_have_stopped_catches_up_as_status_says(begin):
    stage = begin(MYSQL_8_0, nodes=1)
    source, candidate = stage.servers
    source.sql(
        "CREATE DATABASE shop",
        "CREATE TABLE shop.page (id INT PRIMARY KEY, site INT NOT NULL, url VARCHAR(900) NOT NULL, "
        "UNIQUE KEY (site, url(20)))",
    )
    wait_caught_up(source, candidate)
    candidate.sql("STOP REPLICA SQL_THREAD", f"SET PERSIST {WORKERS} = {MYSQL_WORKERS}")
    source.sql(f"SET GLOBAL {DEPENDENCY_TRACKING} = WRITESET")
    for number in range(300):
        source.sql(
            f"DELETE FROM shop.page WHERE id = {number - 1}",
            f"INSERT INTO shop.page VALUES ({number}, 1, 'https://example.org/news?day={number}')",
        )
    candidate.sql("START REPLICA SQL_THREAD")
    wait_until(lambda: channel(candidate)["Last_SQL_Errno"], 60, "the applier to stop")
    for server in stage.servers:  # as release 0.5.0 has left them
        record = "SET PERSIST_ONLY report_user = 'kingbus-replaced workers tracking'"
        server.sql(record, f"SET PERSIST {DEPENDENCY_TRACKING} = 'WRITESET'")

    for server in stage.servers:
        tracking = f"SELECT @@GLOBAL.{DEPENDENCY_TRACKING}"
        wait_until(lambda: server.value(tracking) == "COMMIT_ORDER", 60, "the end of the write sets")  # noqa: B023
    pattern = r"Run there: (.*?)\. Once it has caught up, run: (.*?)\. If"
    serial, parallel = wait_until(lambda: re.search(pattern, str(stage.view()["protected"])), 60, "advice").groups()
    candidate.sql(*serial.split("; "))
    wait_caught_up(source, candidate)
    candidate.sql(*parallel.split("; "))
    follow_advice(stage, DOUBT)
    stage.wait_protected()
    assert (candidate.value(f"SELECT @@GLOBAL.{WORKERS}"), differences(source, candidate)) == (MYSQL_WORKERS, [])


def test_candidate_of_an_early_8_4_source_gets_one_worker_and_applies_create_table_select(begin):
    stage = begin(MYSQL, nodes=1, options=PARALLEL_APPLY[Flavor.MYSQL])
    source, candidate = stage.servers
    workers = f"SELECT @@GLOBAL.{WORKERS}"
    wait_until(lambda: candidate.value(workers) == 1, 60, "one worker")
    assert source.value(workers) == MYSQL_WORKERS
    assert "upgrade the source to 8.4.7" in tuning_obstacle(stage)
    tune(stage, candidate)

    candidate.stop()  # the setting must be in place before the leader sees the server again
    source.sql("CREATE DATABASE shop")
    for table in (f"shop.t{number}" for number in range(20)):
        source.sql(f"CREATE TABLE {table} (id INT PRIMARY KEY) SELECT 1 AS id", f"INSERT INTO {table} VALUES (2)")
    candidate.start()
    assert candidate.value(workers) == 1
    wait_caught_up(source, candidate)
    stage.wait_protected()
    assert differences(source, candidate) == []
