"""Text that a user wrote never moves a transaction boundary. A real replica of the same source is the control."""

from contextlib import closing
from itertools import product

import pytest
from support.binlogs.captured import transactions_in
from support.binlogs.make import block
from support.testbeds.chain import Chain
from support.testbeds.compare_files import assert_files_equal
from support.workloads.workload import Workload

from kingbus_node.binlog.constants import ChecksumAlgorithm, Flavor
from kingbus_node.binlog.transactions import TransactionTracker
from kingbus_node.demo.servers.replication import Upstream, executed_gtids, replicate, wait_caught_up
from kingbus_node.demo.waiting import wait_until
from kingbus_node.source.scalar import ScalarParser

KEYWORDS = (
    "START TRANSACTION",
    "start\n transaction",
    "BEGIN",
    "COMMIT",
    "ROLLBACK",
    "XA START 'x'",
    "XA ROLLBACK 'x'",
)
BODIES = (*(one for one in KEYWORDS if one != "BEGIN"), "BEGIN END", "ROLLBACK TO s", "/*!50000 START TRANSACTION */")
COMMENTS = ("/* {words} */ {sql}", "{sql} /* {words} */", "{sql} -- {line}", "{sql} # {line}", "-- {line}\n{sql}")
STATEMENTS = (
    "CREATE VIEW {name} AS SELECT 1 AS a",
    "CREATE DATABASE {name}",
    "INSERT INTO plain VALUES ({number}, 'a')",
    "INSERT INTO blobs VALUES ({number}, 'a')",
)


def generated_statements(server):
    """Yield statements with boundary keywords wherever a user can put them."""
    for number, body in enumerate(BODIES):
        yield f"CREATE PROCEDURE p{number}() {body}"
        yield f"CREATE EVENT e{number} ON SCHEDULE EVERY 1 DAY DISABLE DO {body}"
        yield f"ALTER EVENT e{number} DO {body}"
    yield "SET SESSION binlog_format = STATEMENT"
    for number, (words, comment, sql) in enumerate(product(KEYWORDS, COMMENTS, STATEMENTS), 1_000):
        sql = sql.format(name=f"n{number}", number=number)
        yield comment.format(sql=sql, words=words, line=words.replace("\n", ""))
    yield "SET SESSION binlog_format = ROW"
    yield "CREATE TABLE commented (a INT) -- START TRANSACTION"
    if not server.binaries.release.is_mysql_5:
        yield "CREATE TABLE copied AS SELECT * FROM blobs"  # MySQL logs it as CREATE TABLE ... START TRANSACTION
        yield "CREATE TABLE copied_empty AS SELECT * FROM blobs WHERE FALSE"
        if server.flavor is Flavor.MYSQL:  # as mysqlbinlog replays it
            yield "CREATE TABLE replayed (a INT) START TRANSACTION"
            yield "COMMIT"


def transaction_ends(flavor, events):
    """Return the indices of the events at which the vectorised parser ends a transaction."""
    packets = block(events)
    return TransactionTracker(flavor, ChecksumAlgorithm.CRC32).feed(packets.data, packets.events).ends.tolist()


@pytest.mark.parametrize(
    "release", ["mysql-8.4", "mariadb-10.11", "mysql-5.7", "mysql-8.0", "mysql-9.7", "mariadb-11.8"]
)
@pytest.mark.long(but="mysql-8.4")
def test_keywords_in_ddl_and_comments_move_no_boundary(release, pool):
    source, control = pool.server(release), pool.server(release)
    chain = Chain(pool, Workload(source).create(), pool.node(source))
    replicate(control, Upstream(source.port))
    with closing(source.connect(database="w")) as session:
        for statement in generated_statements(source):
            session.query(statement)
            # Before the next one is written: a transaction that is taken to be open would be withheld.
            gtids = executed_gtids(source)
            wait_until(lambda: chain.holds(gtids), 60, f"the node to serve {statement!r}", interval=0.002)  # noqa: B023
    wait_caught_up(source, control)
    assert chain.node.executed_gtids() == executed_gtids(control)
    assert_files_equal(chain)

    transactions = transactions_in(source.data / source.binary_logs()[-1])
    assert len(transactions) > 150
    scalar = ScalarParser(source.flavor, (), semi_sync=False)
    for position, events in transactions:
        assert transaction_ends(source.flavor, events) == [len(events) - 1], events
        data = bytes(block(events).data)
        found = scalar.parse(data, position, checksums=True)
        # It leaves DDL, which is one event after its GTID, to the vectorised parser. On MariaDB it leaves more.
        if found is not None or (source.flavor is Flavor.MYSQL and len(events) > 2):
            assert (found.transactions, found.consumed) == (1, len(data)), events


@pytest.mark.long
def test_no_spelling_of_rollback_to_savepoint_ends_a_transaction(pool):
    # The server logs ROLLBACK TO after a change that it cannot undo, which enforce_gtid_consistency forbids.
    source = pool.server("mysql-8.4", {"gtid-mode": "OFF", "enforce-gtid-consistency": "OFF"})
    Workload(source).create().flush_logs()
    spellings = ("rollback  to\tsavepoint s", "ROLLBACK WORK TO s", "/* c */ ROLLBACK /* c */ TO s")
    for number, rollback in enumerate(spellings):
        source.sql(
            *("USE w", "SET binlog_format = STATEMENT", "BEGIN", f"INSERT INTO blobs VALUES ({number}, 'a')"),
            *("SAVEPOINT s", f"INSERT INTO plain VALUES ({number}, 'a')", rollback, "COMMIT"),
        )
    transactions = transactions_in(source.data / source.binary_logs()[-1])
    assert len(transactions) == len(spellings)
    for _, events in transactions:
        assert b"ROLLBACK TO `s`" in events[-2]
        assert transaction_ends(source.flavor, events) == [len(events) - 1]
