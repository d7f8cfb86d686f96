"""The tables that the clients read. All have the same columns, so a mix-up of tables raises no error in a client."""

from contextlib import closing, suppress
from itertools import cycle

import pymysql
from support.workloads.repeating import repeating

from kingbus_node.demo.servers.managed import APPLICATION

TABLES = [f"t{number:02}" for number in range(40)]
MARKER_TABLE = TABLES[0]
_ROWS_PER_TRANSACTION = 4


def create_tables(source):
    columns = "id INT PRIMARY KEY AUTO_INCREMENT, label VARCHAR(60), written BIGINT"
    source.sql("CREATE DATABASE shop", *(f"CREATE TABLE shop.{table} ({columns})" for table in TABLES))


def renumber_tables(server, random):
    """Open the tables anew in a random order, which is the order in which the server numbers them."""
    order = random.sample(TABLES, len(TABLES))
    server.sql("FLUSH LOCAL TABLES", *(f"SELECT 1 FROM shop.{table} LIMIT 1" for table in order))


def write_all_tables(source, label, random, *, uncompressed=False):
    """Insert a row into each table, in a random order. `uncompressed` overrides the setting of a MySQL server."""
    order = random.sample(TABLES, len(TABLES))
    statements = ["SET binlog_transaction_compression = OFF"] if uncompressed else []
    for first in range(0, len(order), _ROWS_PER_TRANSACTION):
        tables = order[first : first + _ROWS_PER_TRANSACTION]
        statements += ["BEGIN", *(_insert(table, f"{label}, in {table}") for table in tables), "COMMIT"]
    source.sql(*statements)


def write_marker(source, label):
    """Insert a row that every client reads."""
    source.sql(_insert(MARKER_TABLE, label))


def read_rows(source):
    """Return each table's name, id, label and time for all rows, by id."""
    return source.sql(
        " UNION ALL ".join(f"SELECT '{table}', t.* FROM shop.{table} t" for table in TABLES) + " ORDER BY 2"
    )


def in_background(server, random):
    """Insert rows inside the context, whenever the server lets an application do so."""
    tables = cycle(random.sample(TABLES, len(TABLES)))

    def write():
        table = next(tables)
        with suppress(pymysql.OperationalError), closing(server.connect(user=APPLICATION)) as connection:
            connection.query(_insert(table, f"during a change, in {table}"))

    return repeating(write, 0.05)


def _insert(table, label):
    return f"INSERT INTO shop.{table} (label, written) VALUES ('{label}', UNIX_TIMESTAMP())"
