"""Copies of an older MySQL: 5.7 needs a 5.7 server, and a later series needs an upgrade of its system tables."""

import os

import pytest
from support.commands import run
from support.jobs.adding_replicas import STOCK_MYSQL, Shop, address, reason_of
from support.jobs.restoring_into import reason
from support.testbeds.fixtures import Pool

from kingbus_node.dbserver.dba.errors import Reason

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def shop(module_pool: Pool) -> Shop:
    return Shop(module_pool, "mysql-5.7")


def test_5_7_server_becomes_a_replica_unless_it_has_a_filter(shop: Shop, pool: Pool) -> None:
    server = pool.server("mysql-5.7", STOCK_MYSQL | {"server-id": 70})
    server.sql("CHANGE REPLICATION FILTER REPLICATE_DO_DB = (shop)")
    assert reason_of(shop.try_add(server, *shop.dumping())) is Reason.SETTINGS
    server.sql("CHANGE REPLICATION FILTER REPLICATE_DO_DB = ()")
    assert "gtid_mode = ON in my.cnf" in shop.add(server, "--from", address(shop.source)).output
    shop.assert_replica(server)
    assert "already" in shop.add(server, *shop.dumping()).stdout


def test_newer_server_is_refused_unchanged(shop: Shop, pool: Pool) -> None:
    shop.archive()
    backup, file = shop.back_up(), shop.directory / "dump.sql"
    dump = [shop.source.binaries.dump, "--no-defaults", "-uroot", "-h127.0.0.1", f"-P{shop.source.port}"]
    run(*dump, "--single-transaction", "--all-databases", f"--result-file={file}")
    shop.archive()
    server = pool.server("mysql-8.4", {"server-id": 71})

    def state():
        return [server.sql(query) for query in ("SHOW GLOBAL VARIABLES", "SHOW DATABASES", "SELECT * FROM mysql.user")]

    before = state()
    assert reason_of(shop.try_add(server, *shop.dumping())) is Reason.SETTINGS
    assert reason_of(shop.try_add(server, "--backup", backup)) is Reason.BACKUP
    assert reason(shop.restore, server) is Reason.BACKUP
    assert "Use a MySQL 5.7 server" in shop.cli(server, "--backup", str(file), check=False).stderr
    assert state() == before

    run(*dump, "--single-transaction", "--skip-triggers", "--databases", "shop", f"--result-file={file}")
    path = f"{server.binaries.dump.parent}:{os.environ['PATH']}"  # a 5.7 client with yaSSL cannot log in there
    run(*shop.command(server, "--backup", str(file), "--accept-differences"), env=shop.environment | {"PATH": path})
    assert server.sql("SELECT * FROM shop.orders") == shop.source.sql("SELECT * FROM shop.orders")


def test_next_series_is_told_to_upgrade_and_which_accounts_cannot_log_in(pool: Pool) -> None:
    shop = Shop(pool, "mysql-8.0")
    shop.source.sql("CREATE USER legacy IDENTIFIED WITH mysql_native_password BY 'old'")
    server = pool.server("mysql-9.7", {"server-id": 70})
    output = shop.add(server, *shop.dumping()).output
    assert "restart it once with --upgrade=FORCE" in output
    assert f"legacy@% cannot log in to {address(server)}, because it has not loaded mysql_native_password" in output
    server.stop()
    server.options["upgrade"] = "FORCE"
    server.start()
    shop.assert_replica(server)
