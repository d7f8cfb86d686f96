"""Writes to a source at a rate that a replica can follow, producing a varied binlog.

Most transactions are small. Occasionally there is a large one, a rollback, DDL, a write to a non-transactional table, a
blob or a binlog rotation. Each step also writes the time to ``shop.pulse``, so that replication lag can be read on the
replica itself.
"""

import random
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing

from pymysql.cursors import Cursor

from kingbus_node.demo.servers.instance import Server

_SCHEMA = (
    "CREATE DATABASE shop CHARACTER SET utf8mb4",
    "CREATE TABLE shop.pulse (id INT PRIMARY KEY, at DOUBLE NOT NULL)",
    """
    CREATE TABLE shop.customers (id BIGINT AUTO_INCREMENT PRIMARY KEY, name VARCHAR(80) NOT NULL,
      balance DECIMAL(12, 2) NOT NULL DEFAULT 0, photo LONGBLOB)
    """,
    """
    CREATE TABLE shop.orders (id BIGINT AUTO_INCREMENT PRIMARY KEY, customer BIGINT NOT NULL, details JSON,
      total DECIMAL(12, 2) NOT NULL, made TIMESTAMP(6) DEFAULT CURRENT_TIMESTAMP(6), KEY (customer))
    """,
    "CREATE TABLE shop.visits (id BIGINT AUTO_INCREMENT PRIMARY KEY, page VARCHAR(40)) ENGINE=MyISAM",
    "INSERT INTO shop.pulse VALUES (1, 0)",
)
_CUSTOMERS = 200
# In steps per second.
_LOWEST_RATE = 5.0
_HIGHEST_RATE = 120.0
_RATE_INCREASE = 5.0

CURRENT_SECONDS = 0.2
"""A replica with at most this lag counts as current."""


def adapted_rate(rate: float, lag: float) -> float:
    """Return the next rate: a little higher while the replica is current, and half as high while it is behind."""
    if lag <= CURRENT_SECONDS:
        return min(rate + _RATE_INCREASE, _HIGHEST_RATE)
    return max(rate / 2, _LOWEST_RATE)


class Workload:
    """A thread that writes to ``source`` from ``start()`` to ``stop()``; the counters may be read at any time."""

    def __init__(self, source: Server) -> None:
        self.rows = 0
        self.transactions = 0
        self.ddl_count = 0
        self.pulse = 0.0
        """The newest time that has been committed to ``shop.pulse``."""
        self._rate = _HIGHEST_RATE
        self._source = source
        self._random = random.Random(1)
        self._started = 0.0
        self._stopping = threading.Event()
        self._executor = ThreadPoolExecutor(max_workers=1, thread_name_prefix="workload")
        self._running: Future[None] | None = None

    def prepare(self) -> None:
        """Create the tables. Call this once, before ``start()``."""
        self._source.sql(*_SCHEMA)
        with closing(self._source.connect()) as connection, connection.cursor() as cursor:
            cursor.executemany(
                "INSERT INTO shop.customers (name, balance) VALUES (%s, %s)",
                [(f"customer {number} ✓", number) for number in range(_CUSTOMERS)],
            )

    def start(self) -> None:
        self._started = time.monotonic()
        self._running = self._executor.submit(self._run)

    @property
    def elapsed(self) -> float:
        """Seconds since the start, 0 before it."""
        return time.monotonic() - self._started if self._started else 0.0

    def adapt(self, lag: float) -> None:
        """Adjust the rate to a replica's lag in seconds. Call this a few times per second."""
        self._rate = adapted_rate(self._rate, lag)

    def stop(self) -> None:
        """Stop after the current step. Re-raises any error of the writing thread."""
        self._stopping.set()
        self._executor.shutdown()
        self.check()

    def check(self) -> None:
        """Re-raise the writing thread's error, if it has failed."""
        if self._running is not None and self._running.done():
            self._running.result()

    def _run(self) -> None:
        rare: tuple[tuple[int, Callable[[Cursor], None]], ...] = (
            (29, self._roll_back),
            (37, self._write_myisam),
            (83, self._write_blob),
            (97, self._run_ddl),
            (211, self._write_large),
            (307, self._rotate),
        )
        step = 0
        due = time.monotonic()
        with closing(self._source.connect()) as connection, connection.cursor() as cursor:
            while not self._stopping.is_set():
                step += 1
                self._place_order(cursor)
                for every, action in rare:
                    if step % every == 0:
                        action(cursor)
                due = max(due + 1 / self._rate, time.monotonic())  # no burst makes up for a slow step
                self._stopping.wait(max(0.0, due - time.monotonic()))

    def _place_order(self, cursor: Cursor) -> None:
        """Write the usual transaction: one order and its payment."""
        customer = self._random.randint(1, _CUSTOMERS)
        total = self._random.randint(1, 100_000) / 100
        cursor.execute("BEGIN")
        cursor.execute(
            "INSERT INTO shop.orders (customer, details, total) VALUES (%s, %s, %s)",
            (customer, f'{{"items": [{self._random.randint(1, 99)}], "note": "größer ✓"}}', total),
        )
        cursor.execute("UPDATE shop.customers SET balance = balance - %s WHERE id = %s", (total, customer))
        now = time.time()
        cursor.execute("UPDATE shop.pulse SET at = %s", (now,))
        cursor.execute("COMMIT")
        self.pulse = now
        self._count(rows=3)

    def _roll_back(self, cursor: Cursor) -> None:
        """Roll back one transaction completely, and another to a savepoint."""
        cursor.execute("BEGIN")
        cursor.execute("DELETE FROM shop.orders LIMIT 10")
        cursor.execute("ROLLBACK")
        cursor.execute("BEGIN")
        cursor.execute("INSERT INTO shop.orders (customer, total) VALUES (1, 1)")
        cursor.execute("SAVEPOINT half")
        cursor.execute("INSERT INTO shop.orders (customer, total) VALUES (1, 2)")
        cursor.execute("ROLLBACK TO SAVEPOINT half")
        cursor.execute("COMMIT")
        self._count(rows=1)

    def _write_myisam(self, cursor: Cursor) -> None:
        cursor.execute("INSERT INTO shop.visits (page) VALUES ('/'), ('/orders'), ('/login')")
        self._count(rows=3)

    def _write_blob(self, cursor: Cursor) -> None:
        customer = self._random.randint(1, _CUSTOMERS)
        photo = self._random.randbytes(self._random.randint(1, 400_000))
        cursor.execute("UPDATE shop.customers SET photo = %s WHERE id = %s", (photo, customer))
        self._count(rows=1)

    def _run_ddl(self, cursor: Cursor) -> None:
        """Create, fill and alter a table, and drop the previous one."""
        number = self.ddl_count
        cursor.execute(f"CREATE TABLE shop.report_{number} (id INT PRIMARY KEY, text VARCHAR(100))")
        cursor.execute(f"INSERT INTO shop.report_{number} VALUES (1, 'one'), (2, 'two')")
        cursor.execute(f"ALTER TABLE shop.report_{number} ADD COLUMN added INT NOT NULL DEFAULT {number}")
        if number:
            cursor.execute(f"DROP TABLE shop.report_{number - 3}")
        self.ddl_count += 3
        self._count(rows=2)

    def _write_large(self, cursor: Cursor) -> None:
        """Insert thousands of rows in one transaction."""
        rows = self._random.randint(2_000, 5_000)
        cursor.execute("BEGIN")
        cursor.executemany(
            "INSERT INTO shop.orders (customer, details, total) VALUES (%s, %s, %s)",
            [(self._random.randint(1, _CUSTOMERS), f'{{"batch": {number}}}', 1) for number in range(rows)],
        )
        cursor.execute("COMMIT")
        self._count(rows=rows)

    def _rotate(self, cursor: Cursor) -> None:
        cursor.execute("FLUSH BINARY LOGS")

    def _count(self, rows: int) -> None:
        self.rows += rows
        self.transactions += 1
