"""The source of `make restores`: its workload, and what it held at the points that are restored later.

Clients write concurrently, with slow statements and arbitrary SET TIMESTAMP values, and so does a scheduled event.
A pause blocks only their commits, so transactions stay open across it. Nothing here uses Kingbus.
"""

import random
import threading
from collections.abc import Collection, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager

from kingbus_node.demo.servers.compare import table_sums
from kingbus_node.demo.servers.instance import Row, Server, text
from kingbus_node.demo.servers.replication import executed_gtids
from kingbus_node.demo.waiting import wait_until

CLIENTS = 4
MISTAKEN_TABLE = "shop.coupons"
"""Only `History.make_mistake` deletes from it."""
PRICES = 30_000
"""The rows of shop.prices: enough for an undo in several batches, and a load over several connections."""

State = dict[str, object]

_SCHEMA = (
    "CREATE DATABASE shop",
    "CREATE TABLE shop.orders (id SERIAL, client INT, at DATETIME, filler LONGTEXT)",
    "CREATE TABLE shop.stock (id INT PRIMARY KEY, n INT)",
    "CREATE TABLE shop.ticks (id SERIAL)",
    "CREATE TABLE shop.audit (id SERIAL, code CHAR(36))",
    f"CREATE TABLE {MISTAKEN_TABLE} (code CHAR(36) PRIMARY KEY)",
    f"CREATE TRIGGER shop.used AFTER DELETE ON {MISTAKEN_TABLE} FOR EACH ROW INSERT INTO audit VALUES (NULL, OLD.code)",
    "CREATE TABLE shop.prices (id INT PRIMARY KEY, cents INT, views INT, note CHAR(64))",
    "CREATE TABLE shop.clicks (page INT)",
    "CREATE VIEW shop.sold AS SELECT SUM(n) AS n FROM shop.stock",
    "INSERT INTO shop.stock VALUES (0, 0), (1, 0), (2, 0)",
    """CREATE PROCEDURE shop.tick() BEGIN
        DO GET_LOCK('pause', 600); INSERT INTO shop.ticks VALUES (); DO RELEASE_LOCK('pause');
    END""",
    "CREATE EVENT shop.clock ON SCHEDULE EVERY 1 SECOND DO CALL shop.tick()",
    "SET GLOBAL event_scheduler = ON",
)
_CATALOG = {
    "columns": "SELECT table_name, column_type FROM information_schema.columns WHERE table_schema = 'shop'",
    "indexes": "SELECT table_name, index_name FROM information_schema.statistics WHERE table_schema = 'shop'",
    "triggers": (
        "SELECT event_object_table, trigger_name, action_statement FROM information_schema.triggers "
        "WHERE trigger_schema = 'shop'"
    ),
    "routines": "SELECT routine_definition FROM information_schema.routines WHERE routine_schema = 'shop'",
    "events": "SELECT event_name, status, interval_value, event_definition, definer FROM information_schema.events",
    "passwords": "SELECT user, host, authentication_string FROM mysql.user",
    # Unlike the grant tables, this shows what is in effect.
    "privileges": "SELECT grantee, table_schema, privilege_type FROM information_schema.schema_privileges",
}


def read_state(server: Server) -> State:
    """Return everything that a restore must reproduce: GTIDs, rows, definitions, accounts and scheduled events."""
    catalog = {name: sorted(server.sql(query), key=repr) for name, query in _CATALOG.items()}
    return {"GTIDs": executed_gtids(server), **table_sums(server), **catalog}


def with_only(tables: Collection[str], state: State, empty: State) -> State:
    """Return the state of an `empty` server that has received only those tables of `state`, with their triggers."""
    definitions = {
        part: [row for row in state[part] if f"shop.{text(row[0])}" in tables]
        for part in ("columns", "indexes", "triggers")
    }
    return {**empty, "GTIDs": state["GTIDs"], **definitions, **{table: state[table] for table in tables}}


def differences(expected: State, found: State) -> list[str]:
    """Return a line for each part of two states that differs."""
    names = sorted(name for name in expected.keys() | found.keys() if expected.get(name) != found.get(name))
    return [f"{name}: expected {expected.get(name)}, found {found.get(name)}" for name in names]


class History:
    """Writes to a source."""

    def __init__(self, source: Server, rng: random.Random) -> None:
        self._source = source
        self._rng = rng
        self._commits = [threading.Lock() for _ in range(CLIENTS)]
        self._steps = {"table": 0, "account": 0, "event": 0}
        prices = ", ".join(f"({number}, {number % 997}, 0, SHA2({number}, 256))" for number in range(PRICES))
        clicks = "INSERT INTO shop.clicks SELECT id % 50 FROM shop.prices WHERE id < 200"
        source.sql(*_SCHEMA, f"INSERT INTO shop.prices VALUES {prices}", clicks)

    @contextmanager
    def writing(self) -> Iterator[None]:
        """Run the clients inside the context. Afterwards nothing writes."""
        done = threading.Event()
        with ThreadPoolExecutor(CLIENTS) as threads:
            seeds = [self._rng.random() for _ in range(CLIENTS)]
            clients = [threads.submit(self._write, n, random.Random(seed), done) for n, seed in enumerate(seeds)]
            try:
                yield
            finally:
                done.set()
                for client in clients:
                    client.result()
        self._source.sql("SET GLOBAL event_scheduler = OFF", "DO GET_LOCK('pause', 600)")

    def _write(self, client: int, rng: random.Random, done: threading.Event) -> None:
        with closing(self._source.connect()) as connection, connection.cursor() as cursor:
            orders: list[int] = []
            while not done.is_set():
                seconds = 1.5 if rng.random() < 0.01 else rng.uniform(0, 0.06)
                size = 3_000_000 if rng.random() < 0.002 else rng.randrange(3000)
                cursor.execute(f"SET TIMESTAMP = {rng.choice(['DEFAULT', rng.randrange(1, 2_000_000_000)])}")
                cursor.execute("BEGIN")
                filler = f"REPEAT(SLEEP({seconds}), {size})"
                cursor.execute(f"INSERT INTO shop.orders VALUES (NULL, {client}, NOW(), {filler})")
                orders.append(cursor.lastrowid)
                if len(orders) > 50:  # keeps the backups small
                    cursor.execute(f"DELETE FROM shop.orders WHERE id = {orders.pop(rng.randrange(50))}")
                with self._commits[client]:
                    cursor.execute(f"UPDATE shop.stock SET n = n + 1 WHERE id = {rng.randrange(3)}")
                    cursor.execute("COMMIT")

    def wait_commits(self) -> None:
        """Wait for a few more commits."""
        enough = (
            f"SELECT n > {self._source.value('SELECT n FROM shop.sold')!s} + {self._rng.randrange(30)} FROM shop.sold"
        )
        wait_until(lambda: self._source.value(enough), 90, "clients to commit")

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Block all commits but the caller's inside the context."""
        with ExitStack() as held:
            for commit in self._commits:
                held.enter_context(commit)
            held.enter_context(self._source.connect()).query("DO GET_LOCK('pause', 600)")
            yield

    def change_definitions(self) -> None:
        """Take some of the next steps in the lives of a table, an account and a scheduled event."""
        for kind in self._steps:
            for _ in range(self._rng.randrange(3)):
                number, step = divmod(self._steps[kind], 5)
                self._source.sql(*_life(kind, number)[step])
                self._steps[kind] += 1
        if self._rng.random() < 0.2:
            self._source.sql("FLUSH BINARY LOGS")

    def prepare_mistake(self, rows: int) -> None:
        """Insert the rows that `make_mistake` deletes."""
        self._source.sql(f"INSERT INTO {MISTAKEN_TABLE} VALUES {', '.join(['(UUID())'] * rows)}")

    def make_mistake(self) -> None:
        self._source.sql(f"DELETE FROM {MISTAKEN_TABLE}")

    def make_large_mistake(self) -> None:
        """Change most prices in one transaction. In a table without a key, an undo that is applied twice would show."""
        statements = [
            "DELETE FROM shop.prices WHERE id % 3 = 1",
            "UPDATE shop.prices SET cents = cents + 1 WHERE id % 5 > 0",
            f"INSERT IGNORE INTO shop.prices SELECT id + {PRICES}, 0, 0, '' FROM shop.prices WHERE id < {PRICES // 4}",
            "DELETE FROM shop.clicks LIMIT 30",
            "INSERT INTO shop.clicks VALUES (50), (50), (51)",
        ]
        self._source.sql("BEGIN", *self._rng.sample(statements, len(statements)), "COMMIT")

    def view_prices(self) -> int:
        """Count a view in rows that `make_large_mistake` only updates, and return the number of those rows."""
        self._source.sql(f"UPDATE shop.prices SET views = views + 1 WHERE id % 30 = 3 AND id < {PRICES}")
        return PRICES // 30

    def read_prices(self) -> tuple[list[Row], int]:
        """Return checksums of all that `make_large_mistake` changes, and the number of views."""
        sums = (
            "SELECT COUNT(*), SUM(CRC32(CONCAT_WS(',', id, cents, note))) FROM shop.prices "
            "UNION ALL SELECT COUNT(*), SUM(CRC32(page)) FROM shop.clicks"
        )
        return self._source.sql(sums), int(text(self._source.value("SELECT SUM(views) FROM shop.prices")))


def _life(kind: str, number: int) -> list[list[str]]:
    """Return the five steps of an object. The last removes its predecessor, so that backups contain some of each."""
    name, previous = f"{kind}_{number + 1}", f"{kind}_{number}"
    return {
        "table": [
            [f"CREATE TABLE shop.new_{name} (id INT PRIMARY KEY)", f"INSERT INTO shop.new_{name} VALUES (1), (2)"],
            [f"ALTER TABLE shop.new_{name} ADD note VARCHAR(9) CHARACTER SET utf8mb4 DEFAULT 'größer'"],
            [f"RENAME TABLE shop.new_{name} TO shop.{name}", f"CREATE INDEX by_note ON shop.{name} (note)"],
            [f"TRUNCATE TABLE shop.{name}", f"INSERT INTO shop.{name} VALUES (3, '✓')"],
            [f"DROP TABLE IF EXISTS shop.{previous}"],
        ],
        "account": [
            [f"CREATE USER {name} IDENTIFIED BY 'first'"],
            [f"GRANT SELECT, INSERT ON shop.* TO {name}"],
            [f"ALTER USER {name} IDENTIFIED BY 'second'"],
            [f"REVOKE INSERT ON shop.* FROM {name}"],
            [f"DROP USER IF EXISTS {previous}"],
        ],
        "event": [
            [f"CREATE EVENT shop.{name} ON SCHEDULE EVERY 1 DAY DO CALL shop.tick()"],
            [f"ALTER EVENT shop.{name} DISABLE"],
            [f"ALTER EVENT shop.{name} ON SCHEDULE EVERY 2 DAY"],
            [f"ALTER EVENT shop.{name} {'ENABLE' if number % 2 else 'DISABLE'}"],
            [f"DROP EVENT IF EXISTS shop.{previous}"],
        ],
    }[kind]
