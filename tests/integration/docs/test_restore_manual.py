"""The commands of the pages on backups and restores, as printed, between real servers."""

from collections.abc import Iterator
from contextlib import closing
from datetime import datetime

import pytest
from support.jobs.archives import last_gtid
from support.manual.documents import blocks
from support.manual.manual_shop import ManualShop, ordered_items
from support.object_stores.object_store import ObjectStore
from support.testbeds.fixtures import Pool

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.compare import table_sums
from kingbus_node.demo.servers.instance import Server
from kingbus_node.demo.servers.replication import executed_gtids, wait_caught_up

REFERENCE = "docs/reference/restore.md"
RUN, CHECK = "## Run it", "## Check the result"
TABLE = "docs/tasks/restore-a-table.md"
BACKUP = "kingbus backup create --config kingbus.yaml --from db2:3306"
ENVIRONMENT = "export KINGBUS_CLUSTER_DIR=$PWD\n"  # as `. cluster/env` does


def contents(server: Server):
    return table_sums(server), executed_gtids(server)


class Accident(ManualShop):
    """A source with a backup, on which orders were deleted by mistake, and a new server."""

    def __init__(self, pool: Pool, flavor: Flavor) -> None:
        (pool.directory / "bucket").mkdir()
        super().__init__(pool, flavor, {"archive": {"url": f"file://{pool.directory}/bucket", "interval": "100ms"}})
        self.new = self.server("new")
        self.reader.preamble += ENVIRONMENT
        self.reader.servers["db2"] = self.source
        self.order("in backup")
        self.reader.type(BACKUP)
        self.order("größer ✓")
        self.time, self.before = str(datetime.now()), contents(self.source)
        self.mistake = self.delete_orders()
        self.order("later")

    def order(self, *items: str) -> None:
        super().order(*items)
        self.wait_archived()


@pytest.fixture
def accident(pool: Pool, flavor: Flavor) -> Iterator[Accident]:
    with closing(Accident(pool, flavor)) as accident:
        yield accident


def test_backup_pages(pool: Pool, store: ObjectStore) -> None:
    """Follow the pages from a new archive to a restored server."""
    archive = store.settings(url="s3://binlogs/manual")
    with closing(ManualShop(pool, Flavor.MARIADB, {"archive": archive}, {"binlog-row-metadata": "FULL"})) as shop:
        reader, db2, spare, new = shop.reader, shop.replica("db2"), shop.server("spare"), shop.server("new")
        reader.words |= {"s3://binlogs/orders": archive["url"], "https://minio.example.com:9000": archive["endpoint"]}
        reader.preamble += ENVIRONMENT
        for item in ("tea", "coffee"):
            shop.order(item)
            wait_caught_up(shop.source, db2)
            shop.wait_archived()
            reader.follow("docs/tasks/take-a-backup.md", RUN)
        shop.order("cocoa")
        before = contents(shop.source)
        mistake = shop.delete_orders()
        shop.wait_archived()
        reader.watch("docs/tasks/set-up-the-archive.md", CHECK)
        reader.watch("docs/tasks/take-a-backup.md", CHECK, until=r"(?s)usable.*usable")

        reader.follow("docs/tasks/verify-a-backup.md", RUN)
        assert ordered_items(spare) == ["tea", "coffee"]
        assert "no problems" in reader.follow(REFERENCE, "## What can be restored")

        assert mistake in reader.follow("docs/tasks/search-binlogs.md", RUN)
        assert "cocoa" in reader.follow("docs/tasks/search-binlogs.md", CHECK)
        reader.words["--host=node-1.example --port=3306"] = f"--host=127.0.0.1 --port={shop.node.port}"
        reader.follow("docs/tasks/search-binlogs.md", "### Find a position")
        reader.preamble += f"BAD_GTID={mistake}\n"
        reader.words["BAD_GTID"] = "$BAD_GTID"  # the output keeps the real one
        reader.follow("docs/tasks/restore-a-server.md", RUN)
        assert contents(new) == before

        shop.source.sql("FLUSH BINARY LOGS")
        shop.order("juice")
        shop.wait_archived()
        reader.follow("docs/tasks/back-up-without-an-archive.md", RUN)
        assert sorted(file.name for file in shop.node.directory.glob("backup/binlog.*")) == shop.source.binary_logs()


@pytest.mark.long
def test_recipes_for_a_time_a_skipped_transaction_and_an_own_dump(accident: Accident) -> None:
    reader, new = accident.reader, accident.new
    reader.words |= {"2026-12-15 14:03:07": accident.time, "BAD_GTID": accident.mistake}
    dump, restore_dump = blocks(REFERENCE, "## From your own backup")[0].splitlines()
    reader.type(dump)
    accident.order("last")

    dry_run, restore = blocks(REFERENCE, "## Targets")[0].splitlines()
    reader.type(dry_run)
    assert contents(new) == ({}, "")
    reader.type(restore)
    assert contents(new) == accident.before

    new.sql("SET sql_log_bin = 0", "DROP DATABASE shop")
    reader.follow(REFERENCE, "## Leave one transaction out")
    assert ordered_items(new) == ["in backup", "größer ✓", "later", "last"]

    new.sql("SET sql_log_bin = 0", "DROP DATABASE shop")
    reader.type(restore_dump)
    assert contents(new) == contents(accident.source)


@pytest.mark.long
def test_table_is_restored_and_its_dropped_column_filled(accident: Accident) -> None:
    reader, source = accident.reader, accident.source
    accident.order("größer ✓", "deleted")
    source.sql("ALTER TABLE shop.orders DROP item")
    reader.preamble += f"BAD_GTID={last_gtid(source)}\n"
    reader.words["BAD_GTID"] = "$BAD_GTID"  # the output keeps the real one
    source.sql("DELETE FROM shop.orders ORDER BY id DESC LIMIT 1")
    accident.wait_archived()
    reader.follow(TABLE, RUN)
    reader.follow(TABLE, CHECK)
    assert ordered_items(accident.new) == ["later", "größer ✓", "deleted"]
    reader.follow(TABLE, "### A dropped column")
    assert ordered_items(source) == ["later", "größer ✓"]
