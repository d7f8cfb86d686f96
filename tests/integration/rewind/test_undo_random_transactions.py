"""Random transactions on a real server are undone, and leave every table as it was.

KINGBUS_UNDO_SEEDS=0:500 tries more seeds. Each seed starts from rows of its own, so it can be run by itself.
"""

import os
from contextlib import closing
from random import Random

import pymysql
import pytest
from pymysql.constants import ER
from support.jobs.undoing import MARIADB, MYSQL, contents, logging, session_on, undo
from support.workloads import random_changes
from support.workloads.random_changes import DATABASE

from kingbus_node.binlog.constants import Flavor
from kingbus_node.jobs.recovery.inversion.obstacles import CannotUndoError, Obstacle
from kingbus_node.jobs.recovery.rewind.undo import Undo

SEEDS = range(*map(int, os.environ.get("KINGBUS_UNDO_SEEDS", "0:4").split(":")))

SETTINGS = {
    Flavor.MYSQL: {
        "SESSION binlog_transaction_compression": ("ON", "OFF"),
        "SESSION binlog_rows_query_log_events": ("ON", "OFF"),
    },
    Flavor.MARIADB: {
        "GLOBAL log_bin_compress": ("ON", "OFF"),
        "SESSION binlog_annotate_row_events": ("ON", "OFF"),
        "SESSION gtid_domain_id": (0, 0, 7),
    },
}
COMMON_SETTINGS = {"GLOBAL binlog_checksum": ("CRC32", "NONE"), "GLOBAL binlog_row_metadata": ("MINIMAL", "FULL")}


@pytest.fixture(scope="module", params=MYSQL + MARIADB)
def server(request, module_pool):
    server = module_pool.server(request.param)
    server.sql(random_changes.SESSION, *random_changes.schema(server.flavor, every_key_type=True))
    yield server
    server.kill()


def tables(server):
    return random_changes.tables(server.flavor, every_key_type=True)


def fill(server, random):
    emptied = (f"DELETE FROM {DATABASE}.{table.name}" for table in tables(server))
    filled = (random_changes.insert(random, table) for table in tables(server) for _ in range(3))
    server.sql(random_changes.SESSION, "BEGIN", *emptied, *filled, "COMMIT")


def write(server, random):
    """Run random transactions with random binlog settings, and then one that changes every table."""
    settings = list((SETTINGS[server.flavor] | COMMON_SETTINGS).items())
    statements = [random_changes.SESSION]
    for _ in range(25):
        name, values = random.choice(settings)
        statements.append(f"SET {name} = {random.choice(values)}")
        statements += random_changes.transaction(random, server.flavor, every_key_type=True)
    statements += ["BEGIN", *(random_changes.change(random, table) for table in tables(server)), "COMMIT"]
    with closing(server.connect()) as connection, connection.cursor() as cursor:
        for statement in statements:
            try:
                cursor.execute(statement)
            except pymysql.IntegrityError as error:
                if error.args[0] != ER.DUP_ENTRY:
                    raise


@pytest.mark.parametrize("seed", SEEDS)
def test_tables_are_as_they_were(server, seed):
    random = Random(seed)
    fill(server, random)
    before = contents(server, DATABASE)
    with logging(server) as transactions:
        write(server, random)
    assert contents(server, DATABASE) != before

    with logging(server) as logged_by_the_undo:
        undo(server, transactions)

    assert contents(server, DATABASE) == before
    assert logged_by_the_undo == []
    checked = server.sql(f"CHECK TABLE {', '.join(f'{DATABASE}.{table.name}' for table in tables(server))}")
    assert {row[3] for row in checked} == {"OK"}  # the indexes match the rows


def test_any_other_value_in_any_column_is_noticed(server):
    """The values include those that SQL takes for equal, such as 'a', 'A' and 'a ', or two close FLOATs."""
    random, table = Random(1), tables(server)[0]
    name, noticed = f"{DATABASE}.{table.name}", set()
    values = {
        column: [value for some in kind[1:] for value in ([some(random), some(random)] if callable(some) else some)]
        for column, kind in table.columns.items()
    }
    with session_on(server) as session, closing(server.connect()) as other, other.cursor() as unlogged:
        unlogged.execute(f"{random_changes.SESSION}, sql_log_bin = 0, timestamp = 1e9")
        for turn in range(5):
            row = {column: some[turn % len(some)] for column, some in values.items()}
            unlogged.execute(f"DELETE FROM {name}")
            with logging(server) as transactions:
                insert = f"INSERT INTO {name} VALUES ({', '.join(row.values())})"
                server.sql(f"{random_changes.SESSION}, timestamp = 1e9", insert)
            plan = Undo.plan(session, transactions)
            for column, some in values.items():
                if unlogged.execute(f"UPDATE {name} SET {column} = {some[(turn + 1) % len(some)]}"):
                    with pytest.raises(CannotUndoError) as refusal:
                        plan.apply(session)
                    assert refusal.value.obstacle is Obstacle.ROW_CHANGED
                    noticed.add(column)
                    unlogged.execute(f"UPDATE {name} SET {column} = {row[column]}")
            plan.apply(session)  # so each refusal was due to its own column
    assert noticed == table.columns.keys()
