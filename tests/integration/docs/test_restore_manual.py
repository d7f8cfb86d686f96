"""The commands of docs/restore.md and of the README, as printed, between real servers."""

from __future__ import annotations

import re
from collections.abc import Iterator
from datetime import datetime

import pytest
import yaml
from support.paths import ROOT
from support.servers.archives import last_gtid, wait_gtids_archived
from support.servers.chain import SOURCE
from support.servers.documents import blocks
from support.servers.fixtures import Pool
from support.servers.shell import Shell

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.compare import table_sums
from kingbus_node.demo.servers.instance import Server
from kingbus_node.demo.servers.replication import executed_gtids

PAGE = "docs/restore.md"
(THREE_COMMANDS,) = blocks("README.md", "## Undo a mistake")
BACKUP, SEARCH, RESTORE = THREE_COMMANDS.splitlines()


class Accident:
    """A source with a backup, on which orders were deleted by mistake, and a new server."""

    def __init__(self, pool: Pool, flavor: Flavor) -> None:
        self.source, self.new = source, _ = pool.server(SOURCE[flavor]), pool.server(SOURCE[flavor])
        directory = pool.directory / flavor
        (directory / "bucket").mkdir(parents=True)
        settings = {"archive": {"url": f"file://{directory}/bucket", "interval": "100ms"}}
        (directory / "kingbus.yaml").write_text(yaml.safe_dump(settings))
        (directory / ".my.cnf").write_text("[client]\nuser = root\n")
        self.shell = Shell(directory, source)
        source.sql("CREATE DATABASE shop", "CREATE TABLE shop.orders (id SERIAL, note VARCHAR(9) CHARSET utf8mb4)")
        self.node = pool.node(source, settings)
        self.order("in backup")
        self.type(BACKUP)
        self.order("größer ✓")
        self.time, self.before = str(datetime.now()), (table_sums(source), executed_gtids(source))
        source.sql("DELETE FROM shop.orders")
        self.mistake = last_gtid(source)
        self.order("later")

    def order(self, note: str) -> None:
        self.source.sql(f"INSERT INTO shop.orders VALUES (NULL, '{note}')")
        wait_gtids_archived(self.source, self.node)

    def type(self, text: str) -> str:
        """Run commands with local addresses, and on MariaDB with the changes that the page names."""
        for host, server in (("db2", self.source), ("source", self.source), ("new", self.new)):
            text = text.replace(f"{host}:3306", f"127.0.0.1:{server.port}")
            text = text.replace(f"-h {host} ", f"-h 127.0.0.1 -P {server.port} ")
        if self.source.flavor is Flavor.MARIADB:
            text = text.replace("--set-gtid-purged=ON", "--master-data --gtid --skip-add-locks --dump-history")
            text = text.replace("--set-gtid-purged=OFF", "")
            text = text.replace("mysqldump ", "mariadb-dump ").replace("mysql -h", "mariadb -h")
        admin = f"http://127.0.0.1:{self.node.admin_port}"
        return self.shell.run(f"set -o pipefail; export HOME=$PWD KINGBUS_ADMIN={admin}\n{text}")

    def restored(self):
        return table_sums(self.new), executed_gtids(self.new)


def orders(server: Server) -> list[str]:
    return [str(note) for (note,) in server.sql("SELECT note FROM shop.orders ORDER BY id")]


@pytest.fixture
def accident(pool: Pool, flavor: Flavor) -> Iterator[Accident]:
    accident = Accident(pool, flavor)
    yield accident
    accident.shell.end()


def test_manual_opens_with_the_commands_of_the_readme() -> None:
    assert (ROOT / PAGE).read_text().startswith(f"# Point-in-time recovery\n\n```sh\n{THREE_COMMANDS}```")


@pytest.mark.long(but="mariadb")
def test_recipes_for_a_time_a_skipped_transaction_and_an_own_dump(accident: Accident) -> None:
    dump, restore_dump = blocks(PAGE, "### From your own backup")[0].splitlines()
    accident.type(dump)
    accident.order("last")
    assert "no problems" in accident.type(blocks(PAGE, "## What can be restored")[0])

    dry_run, restore = blocks(PAGE, "## Restore a server")[0].replace("2026-12-15 14:03:07", accident.time).splitlines()
    accident.type(dry_run)
    assert accident.restored() == ({}, "")
    accident.type(restore)
    assert accident.restored() == accident.before

    accident.new.sql("SET sql_log_bin = 0", "DROP DATABASE shop")
    accident.type(blocks(PAGE, "### Leave one transaction out")[0].replace("GTID", accident.mistake))
    assert orders(accident.new) == ["in backup", "größer ✓", "later", "last"]

    accident.new.sql("SET sql_log_bin = 0", "DROP DATABASE shop")
    accident.type(restore_dump)
    assert accident.restored() == (table_sums(accident.source), executed_gtids(accident.source))


@pytest.mark.long(but="mysql")
def test_three_commands_and_copying_back_undo_a_delete(accident: Accident) -> None:
    (gtid,) = re.findall(r"Z +(\S+) .* delete ", accident.type(SEARCH))
    accident.type(RESTORE.replace("GTID", gtid))
    assert accident.restored() == accident.before
    source = accident.source
    accident.type(blocks(PAGE, "## Copy rows back into production")[0])
    assert orders(source) == ["in backup", "größer ✓", "later"]
    wait_gtids_archived(source, accident.node)
    accident.type(RESTORE.replace("--before-gtid GTID", ""))  # the new server stands in for a replica
    assert accident.restored() == (table_sums(source), executed_gtids(source))
