"""A command that loads a server again deletes only what Kingbus has put there."""

from unittest import mock

import pytest
from support.errors import refused
from support.jobs.adding_replicas import Shop
from support.jobs.archives import last_gtid
from support.jobs.restoring_into import ending_at_the_last_moment, reason, user_tables

from kingbus_node.dbserver.dba.errors import Reason
from kingbus_node.jobs.recovery.restore import into

UNLOGGED = "SET sql_log_bin = 0"
MINE = UNLOGGED, "CREATE DATABASE mine", "CREATE TABLE mine.t (id INT PRIMARY KEY)"


@pytest.fixture(scope="module", params=["mariadb-10.11", pytest.param("mysql-8.4", marks=pytest.mark.long)])
def shop(request, module_pool):
    shop = Shop(module_pool, request.param)
    shop.backup = shop.back_up()
    shop.source.sql("CREATE DATABASE IF NOT EXISTS later")
    shop.creation = last_gtid(shop.source)
    shop.source.sql("CREATE TABLE later.t (id INT PRIMARY KEY)")
    shop.archive()
    yield shop
    module_pool.close()


@pytest.fixture
def server(shop, pool):
    return pool.server(shop.release, {"server-id": 77})


def assert_refused(shop, server, names, *target, **request):
    before = user_tables(server)
    with refused(Reason.NOT_EMPTY, naming=f": {names}. "):
        shop.restore(server, *target, **request)
    assert user_tables(server) == before


def test_used_spare_keeps_added_tables_also_after_a_kill_or_an_earlier_release(shop, server):
    shop.restore(server, spare=True)
    server.sql(*MINE, "CREATE TABLE shop.saved (id INT PRIMARY KEY)")
    assert_refused(shop, server, "mine.t, shop.saved", spare=True)
    assert_refused(shop, server, "mine.t, shop.saved")
    server.sql(UNLOGGED, "DROP DATABASE mine", "DROP TABLE shop.saved")
    with mock.patch.object(into, "record_objects"):  # as if it was killed during the replay
        shop.restore(server, spare=True)
    server.sql(*MINE)
    assert_refused(shop, server, "mine.t", shop.creation, spare=True)
    server.sql(UNLOGGED, "DELETE FROM kingbus_restore.journal WHERE id = 4")  # earlier releases kept no inventory
    assert_refused(shop, server, "mine.t", spare=True)
    server.sql(UNLOGGED, "DROP DATABASE mine")
    shop.restore(server, shop.creation, spare=True)
    assert "later.t" not in user_tables(server)


def test_interrupted_restore_keeps_an_added_database(shop, server):
    with ending_at_the_last_moment():
        assert reason(shop.restore, server) is Reason.INTERRUPTED
    server.sql(*MINE)
    assert_refused(shop, server, "mine.t")


def test_killed_restore_keeps_a_table_that_was_added_to_its_database(shop, server):
    with ending_at_the_last_moment(), mock.patch.object(into, "record_objects"):  # a kill leaves no list of tables
        assert reason(shop.restore, server) is Reason.INTERRUPTED
    server.sql(UNLOGGED, "CREATE TABLE shop.saved (id INT PRIMARY KEY)")
    assert_refused(shop, server, "shop.saved")
    server.sql(UNLOGGED, "DROP TABLE shop.saved")
    shop.restore(server)
    assert "later.t" in user_tables(server)


def test_interrupted_fill_of_a_replica_keeps_an_added_database(shop, server):
    with ending_at_the_last_moment():
        assert shop.try_add(server, "--backup", shop.backup).exception is not None
    server.sql("SET GLOBAL read_only = OFF", *MINE)
    refused = shop.try_add(server)
    assert "would delete: mine.t. Use" in f"{refused.stderr} {refused.exception}"
    assert "mine.t" in user_tables(server)
