"""An interrupted load keeps the tables that equal the backup's fingerprints, and loads all else."""

from unittest import mock

import pytest
from support.jobs.adding_replicas import Shop
from support.jobs.restoring_into import RELEASES, ending_at_the_last_moment, interrupt_at, reason, user_tables

from kingbus_node.archive.backups import BackupStore
from kingbus_node.dbserver.dba.errors import Reason
from kingbus_node.jobs.recovery.restore.plan import EarlierLoad

UNLOGGED = "SET sql_log_bin = 0, foreign_key_checks = 0"
LARGE = ("a", "b", "c", "d")  # 3.2 MB each


@pytest.fixture(scope="module", params=RELEASES)
def shop(request, module_pool):
    shop = Shop(module_pool, request.param)
    shop.source.sql(
        "USE shop",
        "CREATE TABLE parent (id INT PRIMARY KEY)",
        f"INSERT INTO parent VALUES {', '.join(f'({n})' for n in range(100))}",
        *(f"CREATE TABLE {name} (id INT PRIMARY KEY, n INT, note TEXT, KEY (n))" for name in LARGE),
        *(f"INSERT INTO {name} SELECT id, id, REPEAT('x', 32000) FROM parent" for name in LARGE),
        "CREATE TABLE kid (id INT PRIMARY KEY, FOREIGN KEY (id) REFERENCES parent (id))",
        "INSERT INTO kid SELECT id FROM parent",
        "CREATE TABLE keyed (id INT PRIMARY KEY, n INT, KEY (n))",
        "INSERT INTO keyed SELECT id, id FROM parent",
        "CREATE TABLE legacy (id INT, KEY (id)) ENGINE = MyISAM",
        "CREATE VIEW latest AS SELECT MAX(id) AS id FROM parent",
    )
    if not shop.is_mysql:
        shop.source.sql("CREATE SEQUENCE shop.numbers", "ALTER TABLE shop.a ALTER n SET DEFAULT NEXTVAL(shop.numbers)")
    shop.archive()
    shop.backup, shop.server = shop.back_up(), module_pool.server(request.param)
    yield shop
    module_pool.close()


@pytest.fixture
def server(shop):
    shop.server.sql(UNLOGGED, "DROP DATABASE IF EXISTS shop", "DROP DATABASE IF EXISTS kingbus_restore")
    return shop.server


@pytest.mark.long(but="mariadb-10.11")
def test_load_continues_after_a_crash_with_the_tables_that_differ_and_skips_the_other_parts(shop, server):
    with ending_at_the_last_moment():
        assert reason(shop.restore, server, backup=shop.backup) is Reason.INTERRUPTED
    server.sql(
        UNLOGGED,
        "DELETE FROM shop.parent WHERE id = 7",
        "ALTER TABLE shop.keyed DROP KEY n",
        "ALTER TABLE shop.legacy DISABLE KEYS",
        "FLUSH ENGINE LOGS",
    )
    server.kill()
    server.start()
    shop.source.sql("CALL shop.buy()")
    shop.archive()
    shop.back_up()
    interrupt = interrupt_at("Checking the loaded tables")
    assert reason(shop.restore, server, on_progress=lambda *report: interrupt(*report[:3])) is Reason.INTERRUPTED

    with mock.patch.object(BackupStore, "download", autospec=True, side_effect=BackupStore.download) as download:
        notes = shop.restore(server)
    parts = {call.args[1].removeprefix(f"backup-parts/{shop.backup}.") for call in download.call_args_list}
    assert {int(name) for name in parts if name.isdigit()} & {0, 1, 2, 3} == {0, 3}
    assert f"with {shop.backup}: all are equal." in " ".join(notes)
    assert user_tables(server) == user_tables(shop.source)
    assert server.table("SHOW INDEX FROM shop.legacy")[0]["Comment"] == ""


@pytest.mark.long(but="mariadb-10.11")
def test_load_of_chosen_tables_continues_and_says_so(shop, server):
    tables = ["shop.b", "shop.keyed", "shop.orders"]
    with ending_at_the_last_moment():
        assert reason(shop.restore, server, tables=tables) is Reason.INTERRUPTED
    server.sql(UNLOGGED, "DROP TABLE shop.keyed")
    assert shop.restore(server, tables=tables[:1], dry_run=True).earlier_load is EarlierLoad.NONE
    done = shop.cli(server, *(f"--table={name}" for name in tables))
    assert "Continue the unfinished restore." in done.stdout + done.stderr
    assert "Continuing the interrupted load: 2 of 3 tables are complete" in done.stderr
    assert user_tables(server) == {name: table for name, table in user_tables(shop.source).items() if name in tables}


@pytest.mark.long(but="mariadb-10.11")
def test_backup_that_has_failed_to_load_gives_way_to_a_newer_one(shop, server):
    with ending_at_the_last_moment(Reason.LOAD):
        assert reason(shop.restore, server, backup=shop.backup) is Reason.LOAD
    newer = shop.back_up()
    plan = shop.restore(server, dry_run=True)
    assert (plan.dump.name, plan.earlier_load) == (newer, EarlierLoad.NONE)
    assert shop.restore(server, backup=shop.backup, dry_run=True).earlier_load is EarlierLoad.PARTIAL


@pytest.mark.long(but="mariadb-10.11")
def test_new_replica_continues_its_load(shop, pool):
    server = pool.server(shop.release, {"server-id": 77})
    with ending_at_the_last_moment():
        assert shop.try_add(server, "--backup", shop.backup).exception is not None
    assert "Continuing the interrupted load: 9 of " in shop.add(server).stderr
    shop.assert_replica(server)
