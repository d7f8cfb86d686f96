"""The database `shop`: an application that writes to it, changes of its schema, and the comparison of a copy."""

import itertools
import threading
from contextlib import closing, contextmanager, suppress

import pymysql

from kingbus_node.demo.servers.instance import connect
from kingbus_node.demo.servers.managed import APPLICATION
from kingbus_node.demo.waiting import wait_until

MARKER_ID = 0
"""The row of `orders` whose `item` tells how far a copy is."""


class Shop:
    """The writers of `shop`. Ids are unique across its tables."""

    def __init__(self, source):
        self._ids = itertools.count(1)
        self._schema_changes = 0
        self._commits = 0
        source.sql(
            "CREATE DATABASE shop CHARACTER SET utf8mb4",
            "CREATE TABLE shop.orders (id BIGINT PRIMARY KEY, item VARCHAR(80), quantity INT)",
            f"INSERT INTO shop.orders VALUES ({MARKER_ID}, '', 0)",
        )

    def fill(self, source):
        """Insert enough rows for a snapshot to take many network packets."""
        rows = ", ".join(f"({next(self._ids)}, 'Füllung 订单 {number}', {number})" for number in range(10_000))
        source.sql(f"INSERT INTO shop.orders VALUES {rows}")

    def change_schema(self, source):
        """Move the columns of `orders` and add a table, so that an outdated definition misplaces values."""
        self._schema_changes += 1
        number = self._schema_changes
        source.sql(
            f"ALTER TABLE shop.orders ADD COLUMN note_{number} VARCHAR(20) AFTER id",
            f"INSERT INTO shop.orders (id, note_{number}, item, quantity) VALUES ({next(self._ids)}, 'new', 'a', 1)",
            *([f"ALTER TABLE shop.orders DROP COLUMN note_{number - 1}"] if number % 2 == 0 else []),
            f"CREATE TABLE shop.orders_{number} (quantity INT, id BIGINT PRIMARY KEY, item VARCHAR(80))",
            f"INSERT INTO shop.orders_{number} VALUES (2, {next(self._ids)}, 'b')",
        )

    def assert_copied(self, source, copy):
        assert_same_rows(read_rows(source), copy)

    @contextmanager
    def writing(self, port):
        """Write through `port` while the block runs, and reconnect after errors."""
        stop = threading.Event()
        thread = threading.Thread(target=self._write, args=(port, stop), daemon=True)
        thread.start()
        try:
            self.wait_for_commits()
            yield
        finally:
            stop.set()
            thread.join(60)

    def wait_for_commits(self):
        """Wait until the application has committed a few more transactions."""
        wanted = self._commits + 5
        wait_until(lambda: self._commits >= wanted, 90, "the application to commit")

    def _write(self, port, stop):
        while not stop.wait(0.1):
            with (
                suppress(pymysql.MySQLError, OSError),
                closing(connect(port, user=APPLICATION, password="", database="shop")) as connection,
            ):
                while not stop.wait(0.03):
                    self._commit(connection.cursor())

    def _commit(self, cursor):
        """Change rows that no later transaction overwrites, so that any lost change shows in the end."""
        new = next(self._ids)
        cursor.execute("BEGIN")
        cursor.execute(f"INSERT INTO orders (id, item, quantity) VALUES ({new}, 'item {new}', 1)")
        cursor.execute(f"UPDATE orders SET quantity = quantity + {new} WHERE id = {new - 1}")
        if new % 4 == 0 and new > 4:
            cursor.execute(f"DELETE FROM orders WHERE id = {new - 3}")
        cursor.execute("COMMIT")
        self._commits += 1


def read_rows(server):
    """Return the rows of `shop` by table and id."""
    tables = [name for (name,) in server.sql("SHOW TABLES FROM shop")]
    return {table: {row["id"]: row for row in server.table(f"SELECT * FROM shop.{table}")} for table in tables}


def assert_same_rows(expected, copy):
    """Compare a copy with the source's rows, in the columns that the source has now."""
    assert sorted(copy) == sorted(expected), (sorted(copy), sorted(expected))
    for table, rows in expected.items():
        names = list(next(iter(rows.values())))
        wanted, found = _as_text(rows, names), _as_text(copy[table], names)
        wrong = sorted(key for key in wanted.keys() | found.keys() if wanted.get(key) != found.get(key))
        examples = [(wanted.get(key), found.get(key)) for key in wrong[:5]]
        assert not wrong, f"{len(wrong)} rows of {table} differ; (source, copy): {examples}"


def _as_text(rows, names):
    return {key: {name: str(row[name]) for name in names if row.get(name) is not None} for key, row in rows.items()}
