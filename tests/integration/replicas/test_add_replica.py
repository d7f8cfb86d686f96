"""``kingbus replicas add`` on real servers: it ends with a replica that has exactly the source's data, or an error."""

import os
import re
import socket
from itertools import filterfalse
from types import SimpleNamespace
from unittest import mock

import pytest
from support.jobs.adding_replicas import RELEASES, STOCK_MYSQL, Shop, address, reason_of, supervised
from support.jobs.restoring_into import channels
from support.testbeds.fixtures import Pool
from support.workloads.workload import Workload

from kingbus_node.dbserver.dba.errors import Reason
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.demo.servers.instance import REPLICATION_PASSWORD, Server
from kingbus_node.demo.servers.replication import executed_gtids
from kingbus_node.demo.waiting import wait_until
from kingbus_node.jobs.copies import clone

SEMI_SYNC = "SELECT plugin_status FROM information_schema.plugins WHERE plugin_name = 'rpl_semi_sync_source'"
MYSQL = [pytest.param(name, marks=[pytest.mark.long] * (name != "mysql-8.4")) for name in RELEASES if "mysql" in name]
ALL = [*MYSQL, "mariadb-10.11", pytest.param("mariadb-11.8", marks=pytest.mark.long)]
EVENT_SQL = re.compile("ALTER DEFINER|SET SESSION character_set_client|SET NAMES")
"""The statements for each event of the copy, which a dry run cannot know."""
FINDINGS_SQL = re.compile(r"REPLACE INTO kingbus_restore.journal VALUES \([234],")
"""The statements that save a comparison's result and the server's own parts, which it cannot know either."""


@pytest.fixture(scope="module")
def shop(request: pytest.FixtureRequest, module_pool: Pool) -> Shop:
    shop = Shop(module_pool, request.param)
    if shop.is_mysql:
        shop.source.sql("SET sql_log_bin = 0", "INSTALL PLUGIN rpl_semi_sync_source SONAME 'semisync_source.so'")
    return shop


def state(server: Server):
    return server.sql("SHOW GLOBAL VARIABLES"), server.sql("SHOW DATABASES"), server.sql("SELECT * FROM mysql.plugin")


def stock_server(shop: Shop, pool: Pool) -> Server:
    """Start a server with the default settings that matter here, and the GTID of having been set up."""
    server = pool.server(shop.release, STOCK_MYSQL if shop.is_mysql else {"server-id": 70})
    server.sql("CREATE DATABASE test")
    return server


@pytest.mark.parametrize("shop", ALL, indirect=True)
@pytest.mark.long(but="mariadb-10.11")
def test_dump_makes_a_replica_that_survives_a_restart(shop: Shop, pool: Pool) -> None:
    server = stock_server(shop, pool)
    shop.add(server, *shop.dumping())
    shop.assert_replica(server)
    if shop.is_mysql:
        assert server.value(SEMI_SYNC) == "ACTIVE"
    server.stop()
    server.options |= {} if shop.is_mysql else {"read-only": 1}
    server.start()
    shop.assert_replica(server)
    assert "already" in shop.add(server, *shop.dumping()).stdout


@pytest.mark.long(but="mariadb-10.11")
@pytest.mark.parametrize("release", ["mysql-8.4", "mariadb-10.11"])
def test_empty_server_is_no_donor_for_data_that_is_older_than_the_first_gtid(release: str, pool: Pool) -> None:
    shop = Shop(pool, release, logged=False)
    first, second = (pool.server(release, {"server-id": number}) for number in (71, 72))
    assert executed_gtids(shop.source) == executed_gtids(second) == ""
    assert reason_of(shop.try_add(first, *shop.dumping(second))) is Reason.POSITION
    output = shop.add(first, "--from", address(shop.source)).output
    assert "can come to differ" not in output  # a server with the defaults deserves no warning
    assert ("A clone is not possible" in output) == shop.is_mysql
    shop.add(second, *shop.dumping(first))
    shop.assert_replica(second)


@pytest.mark.parametrize("shop", MYSQL, indirect=True)
@pytest.mark.long
def test_clone_of_the_source_and_then_of_that_replica(shop: Shop, pool: Pool) -> None:
    with mock.patch.dict(os.environ, MYSQLD_PARENT_PID=str(os.getpid())):
        first = stock_server(shop, pool)
    first.sql("SET PERSIST_ONLY skip_replica_start = ON, report_user = 'own'")
    with supervised(first):
        shop.add(first, "--from", address(shop.source), "--method", "clone")
    shop.assert_replica(first)

    second = stock_server(shop, pool)
    with mock.patch.object(clone, "_UNSUPERVISED_WAIT", 0):
        assert reason_of(shop.try_add(second, "--from", address(first))) is Reason.INTERRUPTED
    wait_until(lambda: not second.running, 90, "the server to shut down")
    second.start()
    assert [row["Replica_IO_Running"] for row in channels(second)] == ["No"]
    shop.add(second, "--from", address(first))
    for server, own in ((first, ["own", "ON"]), (second, [None, None])):
        shop.assert_replica(server)
        assert server.value(SEMI_SYNC) == "ACTIVE"
        persisted = dict(server.sql("SELECT * FROM performance_schema.persisted_variables"))
        assert [persisted.get(name) for name in ("report_user", "skip_replica_start")] == own
    assert len({server.value("SELECT @@server_id") for server in (shop.source, first, second)}) == 3


@pytest.mark.long(but="mysql-8.4")
@pytest.mark.parametrize("shop", ALL, indirect=True)
def test_refusals_and_a_dry_run_change_nothing_and_the_real_run_has_that_sql(shop: Shop, pool: Pool) -> None:
    server, source = stock_server(shop, pool), shop.source

    def refusal(*options: str, at: Server = server) -> Reason:
        before = state(at)
        reason = reason_of(shop.try_add(at, *options))
        assert state(at) == before
        return reason

    assert refusal(*shop.dumping(), at=source) is Reason.IN_USE
    assert refusal(*shop.dumping(server)) in (Reason.IN_USE, Reason.NO_GTIDS)  # itself, on MySQL without GTIDs
    assert refusal("--backup", "20261215T020000.118Z-5f0c3a") is Reason.BACKUP
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        mistyped = SimpleNamespace(port=unused.getsockname()[1])
        assert reason_of(shop.try_add(mistyped, *shop.dumping())) is Reason.LOGIN
        assert refusal(*shop.dumping(mistyped)) is Reason.LOGIN
    wrong = pool.directory / "wrong.password"
    wrong.write_text("guess")
    assert refusal(*shop.dumping(), "--password-file", str(wrong)) is Reason.PRIVILEGES
    server.sql("CREATE TABLE test.t (id INT)")
    assert refusal(*shop.dumping()) is Reason.NOT_EMPTY
    server.sql("DROP TABLE test.t")
    set_filter = (
        "CHANGE REPLICATION FILTER REPLICATE_DO_DB = ({})" if shop.is_mysql else "SET GLOBAL replicate_do_db='{}'"
    )
    server.sql(set_filter.format("shop"))
    assert refusal(*shop.dumping()) is Reason.SETTINGS
    server.sql(set_filter.format(""))
    if not shop.is_mysql:
        assert refusal("--from", address(source), "--method", "clone") is Reason.SETTINGS
        for taken, reason in ((source.server_id, Reason.IN_USE), (900_101, Reason.SETTINGS)):
            server.sql(f"SET GLOBAL server_id = {taken}")
            assert refusal(*shop.dumping()) is reason
        server.sql("SET GLOBAL server_id = 70")

    before, donor_before = state(server), state(source)
    choice = shop.add(server, "--from", address(source), "--dry-run").stdout
    assert ("CLONE INSTANCE" in choice) == shop.is_mysql
    printed = shop.add(server, *shop.dumping(), "--dry-run").stdout
    assert (state(server), state(source)) == (before, donor_before)
    assert f"'{REPLICATION_PASSWORD}'" not in printed
    with mock.patch.object(DbaSession, "run", autospec=True, side_effect=DbaSession.run) as run:
        shop.add(server, *shop.dumping())
    executed = [f"{sql};" for call in run.call_args_list for sql in call.args[1:] if not EVENT_SQL.match(sql)]
    printed = printed.replace("<password>", REPLICATION_PASSWORD).replace("<GTIDs of the dump>", executed_gtids(source))
    shown = [line for line in printed.splitlines() if not line.startswith("--")][1:]
    assert list(filterfalse(FINDINGS_SQL.match, shown)) == list(filterfalse(FINDINGS_SQL.match, executed))


@pytest.mark.parametrize("release", [pytest.param("mysql-8.4", marks=pytest.mark.long), "mariadb-10.11"])
def test_newest_backup_that_the_cluster_can_continue_is_loaded(release: str, pool: Pool) -> None:
    shop = Shop(pool, release)
    server, source = stock_server(shop, pool), shop.source
    shop.archive()
    old = shop.back_up()
    source.sql("CALL shop.buy()", "FLUSH BINARY LOGS", "CALL shop.buy()")
    shop.archive()
    new = shop.back_up()
    source.sql("CALL shop.buy()")
    assert old in shop.add(server, "--backup", old, "--config", str(shop.config), "--dry-run").stdout
    shop.node.command("POST", "/v1/binlogs/purge", {"to": source.binary_logs()[-1]})
    assert reason_of(shop.try_add(server, "--backup", old)) is Reason.BACKUP
    with Workload(source).create().in_background():
        assert new in shop.add(server).stderr
    shop.assert_replica(server)
