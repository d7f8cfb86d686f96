"""Clients that write random transactions to the current source, so that its errant transactions are of every kind.

Most come from `support.workloads.random_changes`: all column types, changed keys, unique keys, generated columns and
triggers. A server that is rebuilt from a dump cannot equal the source in a few values, such as a DECIMAL in JSON or a
negative zero (docs/reference/backups.md#limits), so those values are left out.
The rewind's property test has them.
"""

import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing, contextmanager
from random import Random

import pymysql
from pymysql.constants import CR, ER

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.instance import Server, connect
from kingbus_node.demo.servers.managed import APPLICATION
from support.workloads import random_changes

_CLIENTS = 4
_KEYS = 10
_SCHEMA = (
    "CREATE DATABASE shop",
    "CREATE TABLE shop.customers (id INT PRIMARY KEY, note VARCHAR(10))",
    """CREATE TABLE shop.orders (id INT PRIMARY KEY, customer INT, n INT,
        FOREIGN KEY (customer) REFERENCES shop.customers (id) ON DELETE CASCADE ON UPDATE CASCADE)""",
    "CREATE TABLE shop.visits (n INT)",
)
_OFFLINE_MODE = 3032
_CONNECTION_KILLED = 1927
EXPECTED_ERRORS = {
    # from other clients
    *(ER.DUP_ENTRY, ER.LOCK_DEADLOCK, ER.LOCK_WAIT_TIMEOUT),
    # from a server that is down, fenced or read-only
    *(CR.CR_CONN_HOST_ERROR, CR.CR_SERVER_GONE_ERROR, CR.CR_SERVER_LOST, ER.SERVER_SHUTDOWN, ER.QUERY_INTERRUPTED),
    *(ER.OPTION_PREVENTS_STATEMENT, ER.NEW_ABORTING_CONNECTION, ER.ERROR_DURING_COMMIT),
    *(_OFFLINE_MODE, _CONNECTION_KILLED),
}


def _order(rng: Random) -> list[str]:
    """Return a transaction that changes a table with a foreign key, but causes no cascade."""
    customer = rng.randrange(_KEYS)
    return [
        "BEGIN",
        f"INSERT IGNORE INTO shop.customers VALUES ({customer}, 'new')",
        f"REPLACE INTO shop.orders VALUES ({rng.randrange(3 * _KEYS)}, {customer}, {rng.getrandbits(30)})",
        "COMMIT",
    ]


def _cascade(rng: Random) -> list[str]:
    change = rng.choice(("DELETE FROM shop.customers", f"UPDATE IGNORE shop.customers SET id = {rng.randrange(_KEYS)}"))
    return [*_order(rng)[:-1], f"{change} ORDER BY id {rng.choice(('ASC', 'DESC'))} LIMIT 1", "COMMIT"]


def _ddl(rng: Random) -> list[str]:
    table = f"shop.extra_{rng.randrange(3)}"
    statements = (
        f"CREATE TABLE IF NOT EXISTS {table} (id INT PRIMARY KEY)",
        f"DROP TABLE IF EXISTS {table}",
        f"ALTER TABLE shop.customers MODIFY note VARCHAR({rng.randrange(10, 60)})",
    )
    return [rng.choice(statements)]


def _without_key(rng: Random) -> list[str]:
    insert = f"INSERT INTO shop.visits VALUES ({rng.randrange(_KEYS)})"
    return ["BEGIN", f"DELETE FROM shop.visits WHERE n = {rng.randrange(_KEYS)}", insert, "COMMIT"]


def _minimal_image(rng: Random) -> list[str]:
    return ["SET binlog_row_image = MINIMAL", *_order(rng), "SET binlog_row_image = FULL"]


IRREVERSIBLE: Mapping[str, Callable[[Random], list[str]]] = {
    "cascade": _cascade,
    "DDL": _ddl,
    "no key": _without_key,
    "minimal row image": _minimal_image,
}
"""The kinds of transaction that may need a rebuild. A cascade does so only if it leaves a difference."""


class Workload:
    """Creates its tables on `source`, and writes to whichever server `app_port` leads to.

    On MySQL, half of the clients compress their transactions. MariaDB compresses by a global setting instead, which
    `SERVER_OPTIONS` has.
    """

    def __init__(self, source: Server, app_port: int, seed: float) -> None:
        self._flavor, self._port, self._rng = source.flavor, app_port, Random(seed)
        self._lock = threading.Lock()
        self._clients: list[Future[None]] = []
        self._pause, self._irreversible = 1.0, ""
        self.committed: Counter[str] = Counter()
        """The number of transactions, by kind."""
        binlog_settings = "SESSION_VARIABLES_ADMIN" if self._flavor is Flavor.MYSQL else "BINLOG ADMIN"
        grant = f"GRANT ALTER, {binlog_settings} ON *.* TO {APPLICATION}@'%'"
        source.sql(*_SCHEMA, grant, *random_changes.schema(self._flavor))

    @property
    def progress(self) -> int:
        """The number of commits so far. Raises the unexpected error that has ended a client, if any."""
        for client in self._clients:
            if client.done():
                client.result()
        with self._lock:
            return self.committed.total()

    def change(self, pause: float, irreversible: str) -> None:
        """Set the seconds between a client's transactions, and a key of `IRREVERSIBLE` that most of them are of."""
        self._pause, self._irreversible = pause, irreversible

    @contextmanager
    def writing(self) -> Iterator[None]:
        """Run the clients inside the context. An unexpected error of a client is raised at its end."""
        done = threading.Event()
        with ThreadPoolExecutor(_CLIENTS) as threads:
            self._clients = [threads.submit(self._run, n, Random(self._rng.random()), done) for n in range(_CLIENTS)]
            try:
                yield
            finally:
                done.set()
        for client in self._clients:
            client.result()

    def _run(self, client: int, rng: Random, done: threading.Event) -> None:
        while not done.wait(0.05):
            try:
                with closing(connect(self._port, user=APPLICATION, password="")) as connection:
                    connection.query(random_changes.SESSION)
                    if self._flavor is Flavor.MYSQL:
                        connection.query(f"SET binlog_transaction_compression = {client % 2}")
                    while not done.is_set():
                        kind, statements = self._transaction(rng)
                        for statement in statements:
                            connection.query(statement)
                        with self._lock:
                            self.committed[kind] += 1
                        time.sleep(self._pause)
            except pymysql.MySQLError as error:
                if error.args[0] not in EXPECTED_ERRORS:
                    raise

    def _transaction(self, rng: Random) -> tuple[str, list[str]]:
        draw, irreversible = rng.random(), self._irreversible
        if irreversible and draw < 0.7:
            return irreversible, IRREVERSIBLE[irreversible](rng)
        if draw > 0.9:
            return "foreign key", _order(rng)
        return "random", random_changes.transaction(rng, self._flavor, dumpable=True)


SERVER_OPTIONS = {Flavor.MYSQL: {}, Flavor.MARIADB: {"log-bin-compress": "ON"}}
"""With these, MariaDB compresses the events of more than 256 bytes."""
