"""A server that was started on a copy of another's files is attached and compared, and never loses its data."""

import json
import os
import shutil
import signal
from contextlib import closing
from dataclasses import replace
from unittest import mock

import pytest
from support.commands import run
from support.jobs.adding_replicas import Shop, add_with_kills, contents, reason_of
from support.jobs.restoring_into import channels
from support.manual.installed import trial
from support.manual.shell import Shell
from support.testbeds.fixtures import Pool
from support.tools import mariadb_backup

from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.demo.servers.instance import Server
from kingbus_node.demo.servers.replication import executed_gtids, wait_caught_up
from kingbus_node.demo.waiting import wait_until
from kingbus_node.jobs.copies import add, replica
from kingbus_node.jobs.copies.cluster import read_cluster

UNLOGGED = "SET sql_log_bin = 0"


def snapshot(pool: Pool, release: str, original: Server, *, without: str = "auto.cnf") -> Server:
    """Start a server on the files of one that is running, but idle."""
    copy = pool.new_server(release, {"skip-slave-start": 1, "performance-schema": "ON"})
    original.sql("FLUSH LOCAL TABLES", "FLUSH LOCAL ENGINE LOGS")
    os.kill(original.pid, signal.SIGSTOP)
    try:
        shutil.copytree(original.data, copy.data, ignore=shutil.ignore_patterns(without, "*.sock*"))
    finally:
        os.kill(original.pid, signal.SIGCONT)
    return copy.start()


def refusal(shop: Shop, server: Server, *options: str) -> Reason:
    def state():
        return contents(server), server.sql("SHOW GLOBAL VARIABLES"), len(channels(server))

    before = state()
    reason = reason_of(shop.try_add(server, *options))
    assert state() == before
    return reason


@pytest.mark.long(but="mariadb-10.11")
@pytest.mark.parametrize("release", ["mysql-8.4", "mariadb-10.11"])
def test_snapshots_of_the_source_and_of_a_replica_are_attached(release: str, pool: Pool) -> None:
    shop = Shop(pool, release)
    first = snapshot(pool, release, shop.source)
    shop.source.sql("CALL shop.buy()")
    assert "Keep the data" in shop.add(first, "--dry-run").stdout
    assert not channels(first)
    for step in ("activate_accounts", "compare_with_donor"):
        with mock.patch.object(replica, step, side_effect=OperationError("interrupted", Reason.INTERRUPTED)):
            assert reason_of(shop.try_add(first)) is Reason.INTERRUPTED
        assert refusal(shop, first, *shop.dumping()) is Reason.NOT_EMPTY
    assert json.loads(shop.add(first, "-o", "json").stdout)["compared"] == "equal"
    shop.assert_replica(first)

    second = snapshot(pool, release, first)
    assert channels(second)
    shop.source.sql("CALL shop.buy()")
    with mock.patch.object(add, "read_cluster", lambda *given: replace(read_cluster(*given), filtered_users=["part"])):
        change = "CHANGE REPLICATION SOURCE TO SOURCE_USER" if shop.is_mysql else "CHANGE MASTER TO MASTER_USER"
        second.sql(f"{change} = 'part'")
        assert refusal(shop, second) is Reason.FILTERED
    assert add_with_kills(shop, second) > 5
    shop.assert_replica(second)
    if shop.is_mysql:
        assert refusal(shop, snapshot(pool, release, first, without="")) is Reason.SETTINGS
        assert refusal(shop, snapshot(pool, release, shop.source, without="")) is Reason.IN_USE


@pytest.mark.long(but="mariadb-10.11")
@pytest.mark.parametrize("release", ["mysql-8.4", "mariadb-10.11"])
def test_unfit_snapshot_is_refused_unchanged(release: str, pool: Pool, monkeypatch) -> None:
    monkeypatch.setattr("kingbus_node.jobs.copies.cluster._ARRIVAL_WAIT", 0.1)
    shop = Shop(pool, release)
    server = snapshot(pool, release, shop.source)
    assert refusal(shop, server, "--gtid-position", "0-1-1") is Reason.POSITION
    with closing(server.connect(user="app", password="sells")):
        assert refusal(shop, server) is Reason.IN_USE
    wait_until(lambda: "app" not in [row[1] for row in server.sql("SHOW PROCESSLIST")], 60, "the session to end")
    server.sql(UNLOGGED, "CREATE DATABASE kingbus_differs")
    assert refusal(shop, server) is Reason.DIFFERS
    server.sql(UNLOGGED, "DROP DATABASE kingbus_differs", "CREATE TABLE mysql.kingbus_skipped_gtids SELECT 1 AS gtid")
    assert refusal(shop, server) is Reason.DIFFERS
    server.sql(UNLOGGED, "DROP TABLE mysql.kingbus_skipped_gtids")

    shop.source.sql("CALL shop.buy()", "FLUSH BINARY LOGS", "CALL shop.buy()")
    shop.archive()
    shop.add(server, "--dry-run")
    shop.node.command("POST", "/v1/binlogs/purge", {"to": shop.source.binary_logs()[-1]})
    assert refusal(shop, server) is Reason.POSITION

    server = snapshot(pool, release, shop.source)
    if not shop.is_mysql:  # another cluster can have the same GTIDs
        server.sql(f"SET server_id = {shop.source.server_id}", "DELETE FROM shop.log")
        shop.source.sql("CALL shop.buy()")
        assert executed_gtids(server) == executed_gtids(shop.source)
        assert refusal(shop, server) is Reason.POSITION
    server.sql("CALL shop.buy()")
    assert "errant" in str(shop.try_add(server).exception)


@pytest.mark.long
def test_mariadb_backup_with_a_wrong_row_keeps_its_data_and_is_attached_after_a_repair(pool: Pool) -> None:
    shop, (tool, _) = Shop(pool, "mariadb-10.11"), mariadb_backup.ensure()
    server = pool.new_server(shop.release)
    server.data.mkdir(parents=True)
    for step in (f"--backup --user=root --host=127.0.0.1 --port={shop.source.port}", "--prepare"):
        run("sh", "-c", f"{tool} --no-defaults {step} --target-dir={server.data}")
    position = next(server.data.glob("*_binlog_info")).read_text().split()[2]
    server.start().sql(UNLOGGED, "INSERT INTO shop.log VALUES (1000)")
    shop.source.sql("CALL shop.buy()")
    assert refusal(shop, server) is Reason.NOT_EMPTY
    assert refusal(shop, server, "--gtid-position", "0-1-1'") is Reason.POSITION
    for _ in range(2):
        assert reason_of(shop.try_add(server, "--gtid-position", position)) is Reason.DIFFERS
        assert server.value("SELECT MAX(id) FROM shop.log") == 1000
        assert server.sql("SHOW DATABASES LIKE 'kingbus_differs'")
    server.sql(UNLOGGED, "DELETE FROM shop.log WHERE id = 1000")
    shop.add(server, "--gtid-position", position)
    shop.assert_replica(server)


@pytest.mark.long
def test_snapshot_is_compared_and_becomes_a_candidate(pool: Pool, tmp_path) -> None:
    source = pool.server("mysql-8.4", {"performance-schema": "ON"})
    source.sql("CREATE DATABASE shop", "CREATE TABLE shop.t (a SERIAL)")
    shell = Shell(tmp_path, source)
    try:
        reader = trial(shell)
        copy = snapshot(pool, "mysql-8.4", source)
        copy.sql("SET GLOBAL read_only = ON")
        source.sql("INSERT INTO shop.t VALUES ()")
        command = f"kingbus candidates add 127.0.0.1:{copy.port}"
        assert "Keep the data" in reader.type(f"{command} --dry-run")
        assert "all are equal" in reader.type(command)
        source.sql("INSERT INTO shop.t VALUES ()")
        wait_caught_up(source, copy)
    finally:
        shell.end()
