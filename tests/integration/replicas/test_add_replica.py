"""``kingbus replicas add`` on real servers: it ends with a replica that has exactly the source's data, or an error."""

from __future__ import annotations

import os
from unittest import mock

import pytest
from support.servers.adding_replicas import RELEASES, STOCK_MYSQL, Shop, address, reason_of, supervised
from support.servers.fixtures import Pool
from support.servers.restoring_into import channels

from kingbus_node.demo.servers.instance import Server
from kingbus_node.demo.waiting import wait_until
from kingbus_node.provision import clone
from kingbus_node.provision.errors import Reason

SEMI_SYNC = "SELECT plugin_status FROM information_schema.plugins WHERE plugin_name = 'rpl_semi_sync_source'"
MYSQL = [pytest.param(name, marks=[pytest.mark.long] * (name != "mysql-8.4")) for name in RELEASES if "mysql" in name]
ALL = [*MYSQL, "mariadb-10.11", pytest.param("mariadb-11.8", marks=pytest.mark.long)]


@pytest.fixture(scope="module")
def shop(request: pytest.FixtureRequest, module_pool: Pool) -> Shop:
    shop = Shop(module_pool, request.param)
    if shop.is_mysql:
        shop.source.sql("SET sql_log_bin = 0", "INSTALL PLUGIN rpl_semi_sync_source SONAME 'semisync_source.so'")
    return shop


def stock_server(shop: Shop, pool: Pool) -> Server:
    """Start a server with the default settings that matter here, and the GTID of having been set up."""
    server = pool.server(shop.release, STOCK_MYSQL if shop.is_mysql else {"server-id": 70})
    server.sql("CREATE DATABASE test")
    return server


@pytest.mark.parametrize("shop", ALL, indirect=True)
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


@pytest.mark.parametrize("shop", MYSQL, indirect=True)
def test_clone_of_the_source_and_then_of_that_replica(shop: Shop, pool: Pool) -> None:
    with mock.patch.dict(os.environ, MYSQLD_PARENT_PID=str(os.getpid())):
        first = stock_server(shop, pool)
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
    for server in (first, second):
        shop.assert_replica(server)
        assert server.value(SEMI_SYNC) == "ACTIVE"
        persisted = {name for name, _ in server.sql("SELECT * FROM performance_schema.persisted_variables")}
        assert persisted.isdisjoint({"report_user", "skip_replica_start"})
    assert len({server.value("SELECT @@server_id") for server in (shop.source, first, second)}) == 3
