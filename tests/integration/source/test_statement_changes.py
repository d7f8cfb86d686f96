"""Both parsers find the changes that a real MariaDB has logged as statements, and take nothing else for one."""

from contextlib import closing

import pytest
from support.binlogs.captured import transactions_in
from support.binlogs.make import block
from support.servers.providers import HEARTBEAT

from kingbus_node.binlog.constants import ChecksumAlgorithm
from kingbus_node.binlog.statement_changes import last_statement_change
from kingbus_node.binlog.transactions import TransactionTracker
from kingbus_node.source.scalar import ScalarParser

SCHEMA = (
    "CREATE DATABASE d",
    "CREATE TABLE d.t (id INT PRIMARY KEY, note TEXT)",
    "CREATE TABLE d.plain (id INT) ENGINE = MyISAM",
    "CREATE TABLE d.memory (id INT) ENGINE = MEMORY",
    "INSERT INTO d.memory VALUES (1)",
    "CREATE FUNCTION d.f() RETURNS INT DETERMINISTIC BEGIN INSERT INTO d.t VALUES (99, ''); RETURN 1; END",
)
WITH_ROWS = (
    "SELECT * FROM d.memory",  # the server has restarted, and logs that the table is empty
    "INSERT INTO d.t VALUES (1, 'a')",
    "INSERT INTO d.plain VALUES (1)",
    *("BEGIN", "INSERT INTO d.t VALUES (2, 'a')", "SAVEPOINT s", "INSERT INTO d.t VALUES (3, 'a')"),
    *("ROLLBACK TO s", "INSERT INTO d.t VALUES (4, 'a')", "COMMIT"),
    *("XA START 'x'", "INSERT INTO d.t VALUES (5, 'a')", "XA END 'x'", "XA PREPARE 'x'", "XA COMMIT 'x'"),
    *("CREATE TABLE d.copy AS SELECT * FROM d.t", "ALTER TABLE d.copy ADD n INT", "TRUNCATE d.copy"),
    *("CREATE TEMPORARY TABLE d.cart (id INT)", "INSERT INTO d.cart VALUES (1)", "DROP TEMPORARY TABLE d.cart"),
    *("CREATE USER u", "GRANT SELECT ON d.* TO u", "ANALYZE TABLE d.t", "OPTIMIZE TABLE d.plain", "FLUSH PRIVILEGES"),
    *("DELETE FROM d.plain", "DROP TABLE d.copy"),
)
WITH_STATEMENTS = (
    "INSERT INTO d.t VALUES (10, 'a')",
    "/* from the ORM */ update d.t set note = 'b'",
    "INSERT INTO d.plain VALUES (2)",
    f"INSERT INTO d.t VALUES (11, '{'long ' * 100}')",
    "SELECT d.f()",
    "LOAD DATA INFILE '{file}' INTO TABLE d.plain",
)


def found_in_last_binlog(server):
    """Return, for each transaction, its GTID and the one that the parsers report for a statement in it."""
    scalar = ScalarParser(server.flavor, (), semi_sync=False)
    found = []
    for position, events in transactions_in(server.data / server.binary_logs()[-1]):
        packets = block(events)
        boundaries = TransactionTracker(server.flavor, ChecksumAlgorithm.CRC32).feed(packets.data, packets.events)
        change = last_statement_change(packets.data, packets.events, boundaries)
        if (small := scalar.parse(bytes(packets.data), position, checksums=True)) is not None:
            assert small.last_statement == change, events
        found.append((boundaries.groups.gtids(), change, events))
    return found


@pytest.mark.long(but="mariadb-10.11")
@pytest.mark.parametrize("release", ["mariadb-10.11", "mariadb-11.8"])
def test_only_changes_in_statement_format_are_found(pool, release, tmp_path):
    server = pool.server(release, {"secure-file-priv": str(tmp_path)})
    (tmp_path / "rows").write_text("7\n")
    server.sql(*SCHEMA)
    server.stop()
    server.start()
    for compresses in (False, True):
        if compresses:
            server.sql(
                "DROP USER u", "DELETE FROM d.t", "SET GLOBAL log_bin_compress = 1, log_bin_compress_min_len = 10"
            )
            server.sql("FLUSH BINARY LOGS")
        with closing(server.connect()) as session:
            for sql in WITH_ROWS:
                session.query(sql)
        transactions = found_in_last_binlog(server)
        assert len(transactions) > 12
        assert [events for _, reported, events in transactions if reported is not None] == []

        statements = [sql.replace("{file}", str(tmp_path / "rows")) for sql in WITH_STATEMENTS]
        server.sql("FLUSH BINARY LOGS", "SET SESSION binlog_format = STATEMENT", *statements)
        transactions = found_in_last_binlog(server)
        assert len(transactions) == len(statements)
        assert [reported for _, reported, _ in transactions] == [gtid for gtid, _, _ in transactions]

    server.sql(
        "SET GLOBAL log_bin_compress = 0", "CREATE TABLE mysql.rds_heartbeat2 (id INT PRIMARY KEY, value BIGINT)"
    )
    server.sql("FLUSH BINARY LOGS", *HEARTBEAT)
    server.sql(*HEARTBEAT[:-1], f"SET STATEMENT max_statement_time=60 FOR {HEARTBEAT[-1]}")
    assert [reported for _, reported, _ in found_in_last_binlog(server)] == [None, None]
