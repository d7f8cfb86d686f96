"""Log transactions on a real server, undo them, and see its tables."""

from collections.abc import Iterator
from contextlib import closing, contextmanager

import pytest

from kingbus_node.binlog.constants import FIRST_POSITION
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.dba.observer import Observer
from kingbus_node.dbserver.dba.privileges import Job
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.dialect import quote, quote_name
from kingbus_node.demo.servers.instance import Server
from kingbus_node.jobs.recovery.inversion.transactions import Transaction
from kingbus_node.jobs.recovery.rewind.affected import AffectedTables
from kingbus_node.jobs.recovery.rewind.transactions import read_transactions
from kingbus_node.jobs.recovery.rewind.undo import Undo
from kingbus_node.util.addresses import Address

MYSQL = ["mysql-8.4", *(pytest.param(release, marks=pytest.mark.long) for release in ("mysql-8.0", "mysql-9.7"))]
MARIADB = ["mariadb-10.11", pytest.param("mariadb-11.8", marks=pytest.mark.long)]


def session_on(server: Server, observer: Observer | None = None) -> closing[DbaSession]:
    return closing(DbaSession(Login("root"), Address("127.0.0.1", server.port), observer, job=Job.REWIND))


@contextmanager
def logging(server: Server) -> Iterator[list[Transaction]]:
    """Yield a list, and at the end of the block fill it with the transactions that the server has logged meanwhile."""
    server.sql("FLUSH LOCAL BINARY LOGS")
    first, transactions = server.binary_logs()[-1], []
    yield transactions
    files = (name for name in server.binary_logs() if name >= first)
    transactions += read_transactions((server.data / name).read_bytes()[FIRST_POSITION:] for name in files)


def undo(server: Server, transactions: list[Transaction]) -> AffectedTables:
    with session_on(server) as session:
        plan = Undo.plan(session, transactions)
        plan.apply(session)
    return plan.affected


def contents(server: Server, database: str) -> dict[str, object]:
    """Return for each table its rows as bytes, and the server's checksum of the stored rows, which sees every bit."""
    columns: dict[str, list[str]] = {}
    found: dict[str, object] = {}
    with closing(server.connect(database=database)) as connection, connection.cursor() as cursor:
        cursor.execute(
            f"SELECT TABLE_NAME, COLUMN_NAME FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = {quote(database)}"
        )
        for table, column in cursor.fetchall():
            columns.setdefault(quote_name(table), []).append(f"CAST({quote_name(column)} AS BINARY)")
        for table, expressions in columns.items():
            cursor.execute(f"SELECT {', '.join(sorted(expressions))} FROM {table}")
            rows = sorted(cursor.fetchall(), key=repr)
            cursor.execute(f"SHOW CREATE TABLE {table}")
            if " array)" not in cursor.fetchall()[0][1]:  # with a multi-valued index, the checksum changes by itself
                cursor.execute(f"CHECKSUM TABLE {table}")
            found[table] = (rows, cursor.fetchall())
    return found
