"""Which side answers a statement of a pass-through session."""

from __future__ import annotations

import pytest

from kingbus_node.serve.passthrough.statements import Kind, plan
from kingbus_node.serve.sql.lexer import Dialect
from kingbus_node.wire.errors import MySQLError

LONG_INSERT = "INSERT INTO t VALUES " + ",".join(["('kill me')"] * 20_000)


def planned(statement):
    return plan(statement.encode(), Dialect(mariadb=True, version=101119), lambda _: "7")


@pytest.mark.parametrize(
    ("kind", "statements"),
    [
        (
            Kind.NODE,
            ["kill 5", "/* a */ KILL QUERY 5;", "PURGE MASTER LOGS TO 'a'", "SHOW BINARY LOGS", "show master logs"],
        ),
        (Kind.NODE, ["SHOW BINLOG EVENTS LIMIT 1", "SHOW SLAVE HOSTS", "SHOW REPLICAS", "SHOW SLAVE 'a' STATUS"]),
        (Kind.NODE, ["SHOW FULL PROCESSLIST", "SET STATEMENT max_statement_time=1 FOR KILL 5"]),
        (Kind.NODE, ["RESET MASTER", "reset binary logs and gtids", "RESET QUERY CACHE, MASTER"]),
        (Kind.SOURCE, ["CREATE TRIGGER t AFTER INSERT ON a FOR EACH ROW BEGIN DO 1; SET @slave_a = @@server_id; END"]),
        (Kind.SOURCE, ["CREATE DEFINER = a@b PROCEDURE p() BEGIN SELECT 1; SHOW STATUS; SELECT CONNECTION_ID(); END"]),
        (Kind.POSITION, ["SHOW MASTER STATUS", "show binary log status;", "SET STATEMENT a=1 FOR SHOW BINLOG STATUS"]),
        (Kind.VARIABLES, ["SHOW VARIABLES", "SHOW /*!50002 GLOBAL */ VARIABLES LIKE 'a'"]),
        (Kind.STATUS, ["SHOW STATUS LIKE 'binlog_snapshot_%'", "SHOW SESSION STATUS"]),
        (Kind.GRANTS, ["SHOW GRANTS", "SHOW GRANTS FOR CURRENT_USER()"]),
        (Kind.WARNINGS, ["SHOW WARNINGS", "SHOW COUNT(*) ERRORS"]),
        (
            Kind.SOURCE,
            ["SHOW TABLE STATUS", "SHOW GRANTS FOR root", "SHOW FULL TABLES", "SHOW", "SET", "SELECT @@", ";"],
        ),
        (Kind.SOURCE, ["SELECT 'kill 5', `kill`, t.purge FROM t", "/*!99999 KILL 5 */", "SELECT '\\'; -- show"]),
        (Kind.SOURCE, ["SET @@global.gtid_purged = ''", "SELECT id FROM t WHERE id = CONNECTION_ID()", LONG_INSERT]),
        (Kind.SOURCE, ["SELECT @@gtid_executed", "SHOW CREATE TABLE a; SHOW CREATE TABLE b; SHOW WARNINGS"]),
    ],
    ids=lambda value: value.name if isinstance(value, Kind) else "",
)
def test_statement_is_classified_and_left_unchanged(kind, statements):
    for statement in statements:
        result = planned(statement)
        assert (result.kind, result.statement.decode()) == (kind, statement)


@pytest.mark.parametrize(
    ("statement", "sent"),
    [
        ("SELECT @@server_id", "SELECT (7) AS `@@server_id`"),
        ("select @@GLOBAL.port p, @@hostname AS h limit 1;", "select (7) p, (7) AS h limit 1;"),
        (
            "SELECT a, IF(@@gtid_purged = '`', 1, 2) FROM t",
            "SELECT a, IF((7) = '`', 1, 2) AS `IF(@@gtid_purged = '``', 1, 2)` FROM t",
        ),
        ("SELECT @@port IS NULL", "SELECT (7) IS NULL AS `@@port IS NULL`"),
        ("SELECT 1; SELECT connection_id() FROM DUAL", "SELECT 1; SELECT (7) AS `connection_id()` FROM DUAL"),
        ("SELECT BINLOG_GTID_POS('b.1', 4) AS g", "SELECT (7) AS g"),
        ("SELECT DISTINCT @@port", "SELECT DISTINCT (7) AS `@@port`"),
        ("SET @a = @@server_uuid", "SET @a = (7)"),
    ],
)
def test_node_values_are_substituted_and_columns_keep_their_names(statement, sent):
    assert planned(statement).statement.decode() == sent


@pytest.mark.parametrize(
    "statement",
    [
        "SELECT 1; KILL 5",
        "SHOW TABLES; SHOW MASTER STATUS",
        "EXECUTE IMMEDIATE '/**/ kill 5'",
        "PREPARE s FROM 'PURGE BINARY LOGS BEFORE NOW()'",
        "IF 1 THEN KILL 5; END IF",
        "PREPARE s FROM 'show master status'",
        "CREATE EVENT e ON SCHEDULE EVERY 1 DAY DO DO 1; RESET MASTER",
        pytest.param(LONG_INSERT + "; KILL 5", id="after a long statement"),
    ],
)
def test_statement_for_the_node_is_never_forwarded_inside_another(statement):
    with pytest.raises(MySQLError, match=r"1235.*a statement of its own"):
        planned(statement)


def test_settings_that_the_node_needs_are_listed():
    statement = "SET sql_mode = CONCAT(@@sql_mode, ''), SESSION NET_WRITE_TIMEOUT = 9, @Slave_UUID := 'a', @other = 1"
    assert planned(statement).node_settings == ("@@SESSION.net_write_timeout", "@slave_uuid")


@pytest.mark.parametrize(("count", "value"), [(5000, "7"), (5, "7" * (1 << 20))], ids=["many", "large"])
def test_node_values_cannot_inflate_a_statement(count, value):
    with pytest.raises(MySQLError, match="too many of the node's own values"):
        plan(b"SELECT " + b",".join([b"@@port"] * count), Dialect(mariadb=False, version=80400), lambda _: value)


def test_no_backslash_escapes_is_respected():
    statement = rb"SELECT 'a\', @@port p, '; kill 1'"
    result = plan(statement, Dialect(mariadb=False, version=80400), lambda _: "7", backslash_escapes=False)
    assert result.statement == rb"SELECT 'a\', (7) p, '; kill 1'"
