"""Which side answers a statement of a pass-through session."""

import pytest

from kingbus_node.serve.passthrough.scan import Syntax
from kingbus_node.serve.passthrough.statements import Kind, plan
from kingbus_node.serve.sql.lexer import Grammar
from kingbus_node.wire.errors import MySQLError

LONG_INSERT = "INSERT INTO t VALUES " + ",".join(["('kill me')"] * 20_000)


def planned(statement):
    return plan(statement.encode(), Grammar(mariadb=True, version=101119), lambda _: "7")


@pytest.mark.parametrize(
    ("kind", "statements"),
    [
        (
            Kind.NODE,
            ["kill 5", "/* a */ KILL QUERY 5;", "PURGE MASTER LOGS TO 'a'", "SHOW BINARY LOGS", "show master logs"],
        ),
        (Kind.NODE, ["SHOW BINLOG EVENTS LIMIT 1", "SHOW SLAVE HOSTS", "SHOW REPLICAS", "SHOW SLAVE 'a' STATUS"]),
        (Kind.PROCESSES, ["SHOW PROCESSLIST", "SHOW FULL PROCESSLIST"]),
        (Kind.NODE, ["SET STATEMENT max_statement_time=1 FOR KILL 5"]),
        (Kind.NODE, ["RESET MASTER", "reset binary logs and gtids", "RESET QUERY CACHE, MASTER"]),
        (Kind.SOURCE, ["CREATE TRIGGER t AFTER INSERT ON a FOR EACH ROW BEGIN DO 1; SET @slave_a = @@server_id; END"]),
        (Kind.SOURCE, ["CREATE DEFINER = a@b PROCEDURE p() BEGIN SELECT 1; SHOW STATUS; SELECT CONNECTION_ID(); END"]),
        (Kind.POSITION, ["SHOW MASTER STATUS", "show binary log status;", "SET STATEMENT a=1 FOR SHOW BINLOG STATUS"]),
        (Kind.VARIABLES, ["SHOW VARIABLES", "SHOW /*!50002 GLOBAL */ VARIABLES LIKE 'a'"]),
        (Kind.STATUS, ["SHOW STATUS LIKE 'binlog_snapshot_%'", "SHOW SESSION STATUS"]),
        (Kind.GRANTS, ["SHOW GRANTS", "SHOW GRANTS FOR CURRENT_USER()", "SHOW GRANTS FOR CURRENT_USER USING r"]),
        (Kind.WARNINGS, ["SHOW WARNINGS", "SHOW COUNT(*) ERRORS"]),
        (
            Kind.SOURCE,
            ["SHOW TABLE STATUS", "SHOW GRANTS FOR root", "SHOW FULL TABLES", "SHOW", "SET", "SELECT @@", ";"],
        ),
        (Kind.SOURCE, ["SELECT 'kill 5', `kill`, t.purge FROM t", "/*!99999 KILL 5 */", "SELECT '\\'; -- show"]),
        (Kind.SOURCE, ["SET @@global.gtid_purged = ''", "SELECT CONNECTION_ID()", LONG_INSERT]),
        (Kind.SOURCE, [LONG_INSERT + ", ('a; kill 2 birds', @@time_zone)", LONG_INSERT.replace(" t ", " t (reset) ")]),
        (Kind.SOURCE, ["SELECT IS_USED_LOCK('a') = CONNECTION_ID()", "PREPARE s FROM 'SELECT ''kill 5'''"]),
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
        ("SELECT @@server_id", "SELECT (7) AS '@@server_id'"),
        ("select @@GLOBAL.port p, @@hostname AS h limit 1;", "select (7) p, (7) AS h limit 1;"),
        (
            "SELECT a, IF(@@gtid_purged = '`', 1, 2) FROM t",
            "SELECT a, IF((7) = '`', 1, 2) AS 'IF(@@gtid_purged = ''`'', 1, 2)' FROM t",
        ),
        ("SELECT @@port IS NULL", "SELECT (7) IS NULL AS '@@port IS NULL'"),
        ("SELECT 1; SELECT @@port FROM DUAL", "SELECT 1; SELECT (7) AS '@@port' FROM DUAL"),
        ("SELECT BINLOG_GTID_POS('b.1', 4) AS g", "SELECT (7) AS g"),
        ("SELECT DISTINCT @@port", "SELECT DISTINCT (7) AS '@@port'"),
        ("SET @a = @@server_uuid", "SET @a = (7)"),
        ("SELECT * FROM (SELECT @@port) t", "SELECT * FROM (SELECT (7) AS '@@port') t"),
        ("SELECT @@global./**/`port` p", "SELECT (7) p"),
        ("SELECT /*!999999 it's */ @@port p, \\N", "SELECT /*!999999 it's */ (7) p, \\N"),
        ("SELECT BINLOG_GTID_POS('b.1', 4) g FROM t", "SELECT (7) g FROM t"),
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
        "PREPARE s FROM 'SELECT @@server_id'",
        "EXECUTE IMMEDIATE CONCAT('KILL ', 5)",
        pytest.param(LONG_INSERT + "; KILL 5", id="after a long statement"),
        pytest.param(LONG_INSERT + "; /*!50000KILL 5*/", id="in a comment after a long statement"),
        pytest.param("SELECT @@server_id IN (" + "1," * 20_000 + "1)", id="among many tokens"),
        pytest.param("SELECT '" + "x" * (2 << 20) + "', @@server_id", id="after a long string"),
    ],
)
def test_statement_for_the_node_is_never_forwarded_inside_another(statement):
    with pytest.raises(MySQLError, match=r"1235.*a statement of its own"):
        planned(statement)


@pytest.mark.parametrize(
    ("statement", "timeouts"),
    [
        ("SET a = f(1, 2), SESSION NET_WRITE_TIMEOUT = 9", {"net_write_timeout": 9}),
        ("SET `net_read_timeout` = 2 - 1, @@wait_timeout := 3", {"net_read_timeout": None, "wait_timeout": 3}),
        ("SET GLOBAL a = 1, wait_timeout = 5", {"wait_timeout": None}),
        ("SET @wait_timeout = 5, @a = @@wait_timeout = 5", {}),
    ],
)
def test_timeouts_have_a_value_only_if_it_is_certain(statement, timeouts):
    assert dict(planned(statement).timeouts) == timeouts


def test_syntax_is_asked_for_only_if_it_decides():
    def sent(statement, ask_syntax):
        return plan(statement, Grammar(mariadb=False, version=80400), lambda _: "7", ask_syntax=ask_syntax).statement

    for statement in (rb"""INSERT INTO t VALUES (ROW_COUNT(), '{\"show\": 1}')""", "DO 'show', `表`".encode()):
        assert sent(statement, pytest.fail) == statement
    statement = b"SELECT '\x95\\', @@port p -- '"
    assert sent(statement, lambda: Syntax.of("sjis", "")) == statement.replace(b"@@port", b"(7)")
    assert sent(statement, lambda: Syntax.of("latin1", "")) == statement


@pytest.mark.parametrize(
    "statement",
    [b"SET NAMES sjis; SELECT '\x95\\', @@port", b"SET sql_mode = 'NO_BACKSLASH_ESCAPES'; SELECT '\\', @@port"],
)
def test_command_that_changes_its_own_syntax_is_refused(statement):
    with pytest.raises(MySQLError, match=r"1235.*Send that SET alone"):
        plan(statement, Grammar(mariadb=False, version=80400), lambda _: "7")


@pytest.mark.parametrize(("count", "value"), [(5000, "7"), (5, "7" * (1 << 20))], ids=["many", "large"])
def test_node_values_cannot_inflate_a_statement(count, value):
    with pytest.raises(MySQLError, match="too many of the node's own values"):
        plan(b"SELECT " + b",".join([b"@@port"] * count), Grammar(mariadb=False, version=80400), lambda _: value)


def test_no_backslash_escapes_is_respected():
    statement = rb"SELECT 'a\', @@port p, '; kill 1'"
    result = plan(statement, Grammar(mariadb=False, version=80400), lambda _: "7", backslash_escapes=False)
    assert result.statement == rb"SELECT 'a\', (7) p, '; kill 1'"


def test_write_of_any_length_is_relayed_unless_another_statement_follows():
    write = "INSERT INTO t VALUES " + ",".join(["(@@server_id)"] * 20_000) + ";"
    assert (planned(write).kind, planned(write).statement) == (Kind.SOURCE, write.encode())
    with pytest.raises(MySQLError) as refused:
        planned(f"{write} SELECT @@server_id")
    assert refused.value.code == 1235
