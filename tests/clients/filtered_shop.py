"""The database `shop` with a table that the tool's user must not see, and a second database that it must not see."""

import re
import threading

from support.tools import percona

from clients.shop import Shop, assert_same_rows, read_rows
from kingbus_node.binlog.constants import Flavor

FILTER = {"include": ["shop.*"], "exclude": ["shop.card_*"], "views_and_triggers": False}
SECRET = "s3cret"
"""Is in every value of the hidden tables, and in every statement about them."""
HIDDEN_WORDS = (SECRET, "card_numbers", "payroll", "salaries")
_SHADOW_OF_ORDERS = re.compile(r"_orders_(gho|ghc|new)")


class FilteredShop(Shop):
    """A `Shop` whose writers also change hidden tables, in the same transactions and in their own."""

    def __init__(self, source):
        super().__init__(source)
        self._writer = threading.Lock()
        self._columns = 0
        source.sql(
            f"CREATE TABLE shop.card_numbers (id BIGINT PRIMARY KEY, item VARCHAR(80) COMMENT '{SECRET}')",
            "CREATE DATABASE payroll",
            "CREATE TABLE payroll.salaries (id BIGINT PRIMARY KEY, item VARCHAR(80))",
            self.insert("shop.card_numbers"),  # for a snapshot to find
        )

    def insert(self, table, rows=1):
        """Return a statement that inserts new rows. MariaDB compresses an event with 20 of them."""
        item = "an allowed row" if table.startswith("shop.orders") else f"a {SECRET} row"
        values = ", ".join(f"({next(self._ids)}, '{item}')" for _ in range(rows))
        return f"INSERT INTO {table} (id, item) VALUES {values}"

    def mixed_transaction(self, rows=1):
        """Return a transaction with hidden changes first, between and last, and in a statement with allowed ones."""
        both, joined = next(self._ids), "shop.orders o JOIN shop.card_numbers c USING (id)"
        return [
            "BEGIN",
            self.insert("payroll.salaries", rows),
            self.insert("shop.orders", rows),
            f"INSERT INTO shop.card_numbers (id, item) VALUES ({both}, '{SECRET}')",
            f"INSERT INTO shop.orders (id, item) VALUES ({both}, 'once')",
            f"UPDATE {joined} SET o.item = 'twice', c.item = 'a changed {SECRET}' WHERE id = {both}",
            self.insert("shop.orders", rows),
            self.insert("shop.card_numbers", rows),
            "COMMIT",
        ]

    def hidden_ddl(self):
        return f"ALTER TABLE payroll.salaries COMMENT '{SECRET} {next(self._ids)}'"

    def fill(self, source):
        source.sql(compress(source), *self.mixed_transaction(rows=100))

    def change_schema(self, source):
        """Also write hidden DDL and compressed transactions, and change an allowed and a hidden table online."""
        super().change_schema(source)
        source.sql(
            self.hidden_ddl(),
            f"CREATE USER {SECRET}_{next(self._ids)} IDENTIFIED BY '{SECRET}'",
            "CREATE TABLE shop.scratch (id INT PRIMARY KEY)",
            "CREATE TABLE shop.card_numbers_2 LIKE shop.card_numbers",
            "DROP TABLE shop.card_numbers_2, shop.scratch",
            compress(source),
            *self.mixed_transaction(rows=20),
            self.insert("payroll.salaries", 20),
        )
        for table in ("card_numbers", "orders"):
            self.add_column(source, table, self._alter_like_gh_ost)

    def add_column(self, source, table, alter):
        """Add a column in front of others by calling `alter`, and write a row that uses it."""
        self._columns += 1
        column = f"{'added' if table == 'orders' else SECRET}_{self._columns}"
        alter(source, table, f"ADD COLUMN {column} VARCHAR(20) AFTER id")
        source.sql(f"INSERT INTO shop.{table} (id, {column}, item) VALUES ({next(self._ids)}, '{column}', 'c')")

    def _alter_like_gh_ost(self, source, table, change):
        """Run gh-ost's statements. Nothing applies concurrent changes to the copy, so the writer must wait."""
        original = f"`shop`.`{table}`"
        log, ghost, old = (f"`shop`.`_{table}_{suffix}`" for suffix in ("ghc", "gho", "del"))
        with self._writer:
            columns = ", ".join(name for name, *_ in source.sql(f"SHOW COLUMNS FROM {original}"))
            source.sql(
                f"drop /* gh-ost */ table if exists {log}",
                f"create /* gh-ost */ table {log} (id bigint auto_increment, hint varchar(64), primary key(id))",
                f"create /* gh-ost */ table {ghost} like {original}",
                f"alter /* gh-ost */ table {ghost} {change}",
                f"insert /* gh-ost */ into {log} (hint) values ('state of {table}')",
                f"insert /* gh-ost */ ignore into {ghost} ({columns}) (select {columns} from {original})",
                f"create /* gh-ost */ table {old} (id int auto_increment primary key) comment='ghost-cut-over-sentry'",
                f"drop /* gh-ost */ table if exists {old}",
                f"rename /* gh-ost */ table {original} to {old}, {ghost} to {original}",
                f"drop /* gh-ost */ table if exists {log}",
                f"drop /* gh-ost */ table if exists {old}",
            )

    def _commit(self, cursor):
        with self._writer:
            super()._commit(cursor)
            for statement in (*self.mixed_transaction(), self.insert("payroll.salaries")):
                cursor.execute(statement)

    def assert_copied(self, source, copy):
        """Assert that the copy has exactly the allowed tables, apart from the shadow tables of `orders`."""
        allowed = {table: rows for table, rows in read_rows(source).items() if table != "card_numbers"}
        copied = {table: rows for table, rows in copy.items() if not _SHADOW_OF_ORDERS.fullmatch(table)}
        assert_same_rows(allowed, copied)


def alter_with_pt_online_schema_change(source, table, change):
    target = f"h=127.0.0.1,P={source.port},u=root,D=shop,t={table}"
    done = percona.run("pt-online-schema-change", "--execute", "--recursion-method=none", f"--alter={change}", target)
    assert done.returncode == 0, done.stdout + done.stderr


def compress(source):
    """Return the statement that turns binlog compression on: for the session on MySQL, and for all on MariaDB."""
    return (
        "SET binlog_transaction_compression = 1" if source.flavor is Flavor.MYSQL else "SET GLOBAL log_bin_compress = 1"
    )


def assert_nothing_hidden_in(directory):
    """Assert that a tool has printed, logged and stored nothing about the hidden tables.

    The names of dropped triggers are not hidden, and those of pt-online-schema-change contain their table's name.
    """
    for path in directory.iterdir():
        lines = re.sub(
            r"DROP TRIGGER IF EXISTS (`\w+`\.)?`pt_osc_\w+`", "", path.read_text(errors="replace")
        ).splitlines()
        leaks = [line[:300] for line in lines if any(word in line for word in HIDDEN_WORDS)]
        assert not leaks, f"{path.name}: {leaks[:5]}"
