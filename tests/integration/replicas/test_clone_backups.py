"""``kingbus replicas add`` from a clone backup."""

import json
import os
import socket
from unittest import mock

import pytest
from support.commands import KINGBUS, run
from support.jobs.adding_replicas import STOCK_MYSQL, Shop, add_with_kills, address, reason_of, supervised
from support.testbeds.fixtures import Pool

from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.demo.servers.instance import Server
from kingbus_node.jobs.copies import replica


class BackedUpShop(Shop):
    """A source with a dump, and a newer clone."""

    def __init__(self, pool: Pool) -> None:
        super().__init__(pool, "mysql-8.4", options={"performance-schema": "ON"})
        self.source.sql("INSTALL PLUGIN clone SONAME 'mysql_clone.so'")
        self.archive()
        self.dump = self.back_up()
        command = ["backup", "create", "--method", "clone", "--from", address(self.source), "-o", "json"]
        done = run(*KINGBUS, *command, "--config", self.config, "--defaults-file", self.login)
        self.clone = json.loads(done.stdout)["id"]
        self.source.sql("CALL shop.buy()")


@pytest.fixture(scope="module")
def shop(module_pool: Pool) -> BackedUpShop:
    return BackedUpShop(module_pool)


@pytest.fixture
def server(shop: BackedUpShop, pool: Pool, monkeypatch) -> Server:
    monkeypatch.setenv("MYSQLD_PARENT_PID", str(os.getpid()))
    return pool.server(shop.release, STOCK_MYSQL)


def logins_of_root(source: Server) -> int:
    return source.value("SELECT TOTAL_CONNECTIONS FROM performance_schema.users WHERE USER = 'root'")


def test_check_before_data_is_replaced_reads_the_whole_backup(shop, server):
    server.sql("SET sql_log_bin = 0", "CREATE DATABASE payroll", "CREATE TABLE payroll.days (id SERIAL)")
    part = max(shop.directory.glob(f"bucket/backup-parts/{shop.clone}.0*"))
    whole = part.read_bytes()
    part.write_bytes(whole[:-50] + bytes(50))
    try:
        assert reason_of(shop.try_add(server, "--only-check")) is Reason.BACKUP
    finally:
        part.write_bytes(whole)
    shop.add(server, "--only-check")


def test_clone_backup_is_chosen_if_it_fits_and_is_kept_after_an_interruption(shop, server):
    assert shop.clone in shop.add(server, "--dry-run").stdout
    assert shop.dump in shop.add(server, "--dry-run", "--method", "dump").stdout
    server.sql("SET GLOBAL character_set_server = latin1")
    assert f"Load backup {shop.dump}" in shop.add(server, "--dry-run").stdout
    assert reason_of(shop.try_add(server, "--method", "clone")) is Reason.BACKUP
    server.sql("SET GLOBAL character_set_server = DEFAULT")

    interrupt = OperationError("interrupted", Reason.INTERRUPTED)
    with supervised(server), mock.patch.object(replica, "bounds_problem", side_effect=interrupt):
        assert reason_of(shop.try_add(server)) is Reason.INTERRUPTED
    assert "Continue with the copy" not in shop.add(server, "--dry-run", "--backup", shop.dump).stdout
    before = logins_of_root(shop.source)
    output = shop.add(server).output
    assert logins_of_root(shop.source) == before + 2  # both are this test's
    assert "Continue with the copy" in output
    assert "kingbus replicas verify" in output
    shop.assert_replica(server)


@pytest.mark.long
def test_dump_is_loaded_if_the_server_cannot_fetch_the_clone(shop, server):
    server.sql("INSTALL PLUGIN clone SONAME 'mysql_clone.so'", "SET GLOBAL clone_ssl_cert = 'missing.pem'")
    assert reason_of(shop.try_add(server, "--method", "clone")) is Reason.REPLICATION
    assert f"with {shop.dump}: all are equal" in shop.add(server).stdout
    shop.assert_replica(server)


@pytest.mark.long
@pytest.mark.timeout(600)
def test_clone_backup_continues_after_a_kill_between_any_statements(shop, server):
    with socket.create_server(("127.0.0.1", 0)) as unused:
        port = unused.getsockname()[1]
    with supervised(server):
        assert add_with_kills(shop, server, "--method", "clone", "--listen", f"127.0.0.1:{port}") > 5
    shop.assert_replica(server)
