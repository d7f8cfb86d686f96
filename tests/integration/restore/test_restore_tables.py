"""``kingbus restore --into --table`` on real servers: the chosen tables are as on the source, and alone."""

import json
from unittest import mock

import pytest
from support.commands import KINGBUS, run
from support.errors import refused
from support.jobs.archives import last_gtid
from support.jobs.restoring_into import RELEASES, ArchivedSource, channels, interrupt_at, reason, user_tables
from support.testbeds.fixtures import Pool

from kingbus_node.binlog.constants import Flavor
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.markers import Mark
from kingbus_node.demo.servers.instance import Server
from kingbus_node.demo.servers.replication import caught_up, executed_gtids
from kingbus_node.jobs.copies import fill
from kingbus_node.jobs.recovery.restore import into
from kingbus_node.jobs.recovery.restore.plan import EarlierLoad, NothingToDoPlan

BEFORE_BACKUP = (
    "CREATE DATABASE shop",
    "CREATE DATABASE other",
    "CREATE USER app",
    "USE shop",
    "CREATE TABLE customers (id INT PRIMARY KEY)",
    "CREATE TABLE orders (id INT PRIMARY KEY, customer INT, note BLOB)",
    "ALTER TABLE orders ADD FOREIGN KEY (customer) REFERENCES customers (id)",
    "CREATE TABLE items (id INT PRIMARY KEY, o INT, FOREIGN KEY (o) REFERENCES orders (id) ON DELETE CASCADE)",
    *(f"CREATE TABLE {name} (id INT PRIMARY KEY)" for name in ("audit", "stock", "other.prices", "other.secret")),
    *(f"CREATE TABLE {name} (id INT PRIMARY KEY)" for name in ("staged", "logged", "counted", "through", "sums")),
    "CREATE TABLE parted (id INT PRIMARY KEY) PARTITION BY RANGE (id) (PARTITION p VALUES LESS THAN (99))",
    "CREATE TRIGGER audits AFTER INSERT ON orders FOR EACH ROW INSERT INTO audit VALUES (NEW.id)",
    "CREATE TRIGGER counts AFTER INSERT ON logged FOR EACH ROW INSERT INTO counted VALUES (NEW.id)",
    "CREATE VIEW onto AS SELECT id FROM through",
    "CREATE VIEW other.seen AS SELECT id FROM other.prices",
    "INSERT INTO customers VALUES (1), (2)",
    "INSERT INTO orders VALUES (1, 1, REPEAT(X'00ff275c', 999)), (2, 2, NULL)",
    "INSERT INTO items VALUES (1, 1), (2, 2)",
    *(f"INSERT INTO {name} VALUES (7)" for name in ("stock", "staged", "other.prices", "other.secret")),
)
CREATE_SELECT = "CREATE TABLE selected SELECT id FROM customers"
AFTER_BACKUP = (
    "USE shop",
    "DROP USER app",
    "INSERT INTO customers VALUES (3)",
    "INSERT INTO orders VALUES (3, 3, 'new'), (4, 3, NULL)",
    "UPDATE orders SET customer = 3 WHERE id = 1",
    "INSERT INTO items VALUES (3, 3), (4, 4)",
    "DELETE FROM orders WHERE id IN (2, 4)",
    "FLUSH BINARY LOGS",
    "CREATE DEFINER = nobody TRIGGER forgets AFTER DELETE ON orders FOR EACH ROW DELETE FROM audit WHERE id = OLD.id",
    "ALTER TABLE orders ADD payer INT, ADD CONSTRAINT pays FOREIGN KEY (payer) REFERENCES customers (id)",
    # As gh-ost changes a table
    "CREATE TABLE _stock_gho LIKE stock",
    "ALTER TABLE _stock_gho ADD n INT DEFAULT 5",
    "INSERT INTO _stock_gho (id) SELECT id FROM stock",
    "RENAME TABLE stock TO _stock_del, _stock_gho TO stock",
    "DROP TABLE _stock_del",
    "RENAME TABLE other.prices TO prices",
    "RENAME TABLE other.seen TO other.unseen",
    "CREATE TABLE fresh LIKE other.secret",
    "INSERT INTO fresh SELECT id + 1 FROM other.secret",
    CREATE_SELECT,
    "ALTER TABLE parted EXCHANGE PARTITION p WITH TABLE staged",
    "SET binlog_format = STATEMENT",
    "INSERT INTO logged VALUES (1), (2)",
    "INSERT INTO sums SELECT SUM(id) FROM prices",
    "INSERT INTO onto VALUES (1)",
)
SEQUENCE = (
    "CREATE SEQUENCE other.numbers NOCACHE",
    "CREATE TABLE shop.tickets (id INT DEFAULT NEXTVAL(other.numbers))",
    "INSERT INTO shop.tickets VALUES (), ()",
)


def accounts(server: Server):
    users = server.sql("SELECT user, host FROM mysql.user ORDER BY 1, 2")
    return [server.sql(f"SHOW GRANTS FOR '{user}'@'{host}'") for user, host in users]


class DroppedShop(ArchivedSource):
    """A backup, changes that link tables in many ways, a TRUNCATE, and a DROP DATABASE."""

    def __init__(self, pool: Pool, release: str) -> None:
        super().__init__(pool, release)
        source, self.server = self.source, pool.server(release)
        self.has_sequences = source.flavor is Flavor.MARIADB
        source.sql(*BEFORE_BACKUP, *(SEQUENCE if self.has_sequences else ()))
        self.backup, self.file = self.back_up(), self.directory / "backup.sql"
        options = ["--master-data", "--gtid"] if source.flavor is Flavor.MARIADB else []
        options += ["--all-databases", "--single-transaction", "--routines", "--events", f"--result-file={self.file}"]
        run(source.binaries.dump, "--no-defaults", "-h127.0.0.1", f"-P{source.port}", "-uroot", *options)
        changes = list(AFTER_BACKUP)
        if source.binaries.release.is_mysql_5:  # with GTIDs, it refuses CREATE TABLE … SELECT
            changes[changes.index(CREATE_SELECT)] = "CREATE TABLE selected LIKE customers"
        source.sql(*changes)
        source.sql(*(SEQUENCE[-1:] if self.has_sequences else ()))
        self.before, self.gtids_before = user_tables(source), executed_gtids(source)
        source.sql("TRUNCATE shop.stock")
        self.truncate = last_gtid(source)
        source.sql("INSERT INTO shop.stock VALUES (8, 1)", "DROP DATABASE shop")
        self.drop = last_gtid(source)
        self.archive()

    def empty_server(self) -> Server:
        drops = (f"DROP DATABASE IF EXISTS {name}" for name in ("shop", "other", "kingbus_restore"))
        self.server.sql("SET sql_log_bin = 0, foreign_key_checks = 0", *drops)
        return self.server

    def assert_only(self, *tables: str) -> None:
        assert user_tables(self.server) == {name: self.before[name] for name in tables}
        assert channels(self.server) == []


@pytest.fixture(scope="module", params=RELEASES)
def shop(request: pytest.FixtureRequest, module_pool: Pool):
    yield DroppedShop(module_pool, request.param)
    module_pool.close()


def test_table_comes_back_with_its_triggers_and_without_its_parent(shop: DroppedShop) -> None:
    server, arguments = shop.empty_server(), ("--table", "shop.orders", "--before-gtid", shop.truncate)
    own = accounts(server)
    planned = json.loads(shop.cli(server, "--table", "orders", *arguments[2:], "--dry-run", "-o", "json").stdout)
    assert (planned["action"], planned["backup"], planned["tables"]) == ("restored", shop.backup, ["shop.orders"])
    output = shop.cli(server, *arguments).stdout
    shop.assert_only("shop.orders")
    assert len(shop.before["shop.orders"].triggers) == 2
    assert accounts(server) == own
    assert caught_up(server, shop.gtids_before)
    assert "Also restore" not in output
    assert f"Compared 1 table and 2 other objects with {shop.backup}: all are equal." in output
    assert "shop.items refers to shop.orders (its deletes cascade); shop.orders refers to shop.customers." in output
    assert output.splitlines()[-1].startswith("Restored shop.orders on ")

    assert isinstance(shop.restore(server, shop.truncate, tables=["shop.orders"], dry_run=True), NothingToDoPlan)
    for other in ({"tables": ["shop.stock"]}, {}, {"backup": "none"}):
        assert reason(shop.restore, server, shop.truncate, **other) is Reason.NOT_EMPTY
    assert reason(shop.restore, server, shop.drop, tables=["shop.orders"]) is Reason.NOT_EMPTY
    assert server.sql(f"SHOW DATABASES LIKE '{Mark.DIFFERS}'")
    access = ["--config", shop.config, "--defaults-file", shop.login, "--from", f"127.0.0.1:{server.port}"]
    assert "must not be copied" in run(*KINGBUS, "backup", "create", *access, check=False).stderr


@pytest.mark.long(but="mariadb-10.11")
def test_tables_that_the_replay_needs_are_restored_and_then_dropped(shop: DroppedShop) -> None:
    server = shop.empty_server()
    chosen = [f"shop.{name}" for name in ("items", "stock", "prices", "fresh", "selected", "parted", "counted", "sums")]
    chosen += ["shop.tickets"] * shop.has_sequences
    shop.restore(server, shop.truncate, tables=chosen)
    shop.assert_only(*chosen, *["other.numbers"] * shop.has_sequences)
    assert server.sql("SELECT id FROM shop.items") == [(1,), (3,)]
    assert bool(server.sql("SHOW DATABASES LIKE 'other'")) == shop.has_sequences


@pytest.mark.long(but="mariadb-10.11")
def test_refusals_change_nothing(shop: DroppedShop) -> None:
    server = shop.empty_server()
    state = server.sql("SHOW DATABASES"), executed_gtids(server)
    for before, patterns, message in (
        (shop.drop, ["shop.orders", "shop.order"], "shop.order matches no table"),
        (shop.drop, ["shop.onto"], "Views are not restored"),
        ("", ["shop.orders"], f"use --before-gtid {shop.drop}"),
        (shop.drop, ["shop.through"], "statement format, and uses the view shop.onto"),
    ):
        with refused(Reason.FILTERED, naming=message):
            shop.restore(server, before, tables=patterns)
    assert reason(shop.restore, server, shop.drop, tables=["shop.orders"], backup="none") is Reason.BACKUP
    assert (server.sql("SHOW DATABASES"), executed_gtids(server)) == state
    server.sql("SET sql_log_bin = 0", "CREATE DATABASE other", "CREATE TABLE other.mine (id INT)")
    assert reason(shop.restore, server, shop.drop, tables=["shop.orders"]) is Reason.NOT_EMPTY


@pytest.mark.long(but="mysql-8.4")
def test_interrupted_restore_continues_only_with_the_same_tables(shop: DroppedShop) -> None:
    server, interrupted = shop.empty_server(), OperationError("interrupted", Reason.INTERRUPTED)

    def restore(*tables: str, **options):
        return shop.restore(server, shop.truncate, tables=tables, **options)

    with mock.patch.object(fill, "compare_load", side_effect=interrupted):
        assert reason(restore, "shop.audit") is Reason.INTERRUPTED
    assert restore("shop.audit", dry_run=True).earlier_load is EarlierLoad.COMPLETE
    assert restore(dry_run=True).earlier_load is EarlierLoad.NONE

    with mock.patch.object(into, "record_skipped", side_effect=interrupted):  # the added table is gone by then
        assert reason(restore, "shop.fresh") is Reason.INTERRUPTED
    assert restore(dry_run=True).dump is not None
    assert restore("shop.audit", dry_run=True).dump is not None
    assert shop.restore(server, shop.drop, tables=["shop.fresh"], dry_run=True).dump is not None
    with mock.patch.object(into, "replace_data", side_effect=AssertionError("it can continue")):
        plan = shop.cli(server, "--table", "shop.fresh", "--before-gtid", shop.truncate, "--dry-run").stdout
        assert "The replay is complete" in plan
        assert "Load" not in plan
        restore("shop.fresh")
    shop.assert_only("shop.fresh")


@pytest.mark.long(but="mariadb-10.11")
def test_dump_file_and_a_skipped_truncate(shop: DroppedShop) -> None:
    server = shop.empty_server()
    options = {"tables": ["shop.sto*", "shop.orders", "other.*"], "skip": [shop.truncate, shop.drop]}
    with refused(Reason.INTERRUPTED):
        shop.restore(server, backup=str(shop.file), on_progress=interrupt_at("Replaying"), **options)
    shop.restore(server, backup=str(shop.file), **options)
    assert server.sql("SELECT * FROM shop.stock") == [(7, 5), (8, 1)]
    server.sql("SET sql_log_bin = 0", "DELETE FROM shop.stock WHERE id = 8")
    shop.assert_only("shop.stock", "shop.orders", "other.secret", *["other.numbers"] * shop.has_sequences)
