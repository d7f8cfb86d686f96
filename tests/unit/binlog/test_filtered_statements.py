"""A filtered user gets only statements that it can apply, and none whose effects the node cannot see."""

import pytest

from kingbus_node.binlog.changed_tables import Statement
from kingbus_node.binlog.errors import UnfilterableError
from kingbus_node.binlog.filtering.statements import judge_statement
from kingbus_node.binlog.filtering.tables import AllowedTables, TableFilter
from kingbus_node.binlog.filtering.withheld import Withheld

SHOP = {"include": ["shop.*", "crm.*"], "exclude": ["shop.cards"]}
EVERYTHING = {"include": ["*.*"]}
OF_CARDS = "CREATE VIEW v AS SELECT * FROM cards"
ON_V = "CREATE VIEW w AS SELECT * FROM v"
BY_APP = "CREATE ALGORITHM=UNDEFINED DEFINER=`app`@`%` SQL SECURITY DEFINER VIEW `v` AS SELECT * FROM orders"
TWICE = "CREATE DEFINER=`root`@`localhost` FUNCTION `twice`(x INT) RETURNS int RETURN 2 * x"
TO_CARDS = "CREATE TRIGGER a AFTER INSERT ON orders FOR EACH ROW INSERT INTO cards VALUES (1)"


def judged(*texts, tables=SHOP, ignore_case=False, **fields):
    """Return the verdict on the last statement, after the others."""
    allowed = AllowedTables(TableFilter.parse(tables), ignore_case=ignore_case)
    withheld = Withheld(allowed)
    *earlier, last = (Statement(text.encode(), "shop", schema="shop", **fields) for text in texts)
    for statement in earlier:
        withheld.note(statement)
    return judge_statement(last, allowed, lambda: withheld)


@pytest.mark.parametrize(
    "texts",
    [
        (OF_CARDS, ON_V),
        ("CREATE VIEW v AS SELECT COUNT(*/* it's */) FROM cards /* that's all */",),
        (OF_CARDS, ON_V, "CREATE VIEW crm.x AS SELECT (SELECT 1 FROM shop.w)"),
        (OF_CARDS, "CREATE TABLE IF NOT EXISTS v (a INT)", ON_V),
        (OF_CARDS, "RENAME TABLE v TO x"),
        (OF_CARDS, "RENAME TABLE v TO x, x TO y"),
        (OF_CARDS, "RENAME TABLE v TO x", "CREATE VIEW w AS SELECT * FROM x"),
        ("CREATE VIEW v AS SELECT 1", ON_V, "ALTER VIEW v AS TABLE cards", "CREATE VIEW x AS SELECT * FROM w"),
        (TWICE, "CREATE VIEW v AS SELECT TWICE (id) FROM orders"),
        (TWICE, "CREATE VIEW crm.v AS SELECT `shop`.`twice`(1)"),
        ("CREATE AGGREGATE FUNCTION median RETURNS REAL SONAME 'm.so'", "CREATE VIEW v AS SELECT median(1)"),
        ("CREATE USER 'app'@'%' IDENTIFIED WITH 'caching_sha2_password'", BY_APP, ON_V),
        ("CREATE USER other@localhost IDENTIFIED BY ',', app", BY_APP, ON_V),
        ("RENAME USER old TO app", BY_APP, ON_V),
        (TO_CARDS, "CREATE TRIGGER b AFTER INSERT ON orders FOR EACH ROW FOLLOWS a SET @n = 1"),
        (TO_CARDS, "CREATE TRIGGER shop.b AFTER INSERT ON shop.orders FOR EACH ROW PRECEDES 'a' SET @n = 1"),
    ],
)
def test_what_needs_a_withheld_object_is_withheld(texts):
    assert judged(*texts) is False


@pytest.mark.parametrize(
    "texts",
    [
        (ON_V,),
        ("CREATE VIEW v AS SELECT twice(id), CONCAT(a, b) FROM orders",),
        ("CREATE VIEW v AS SELECT * FROM orders", ON_V),
        (OF_CARDS, "DROP VIEW v", "CREATE TABLE v (a INT)", ON_V),
        (OF_CARDS, "DROP DATABASE shop", "RENAME TABLE v TO x"),
        (OF_CARDS, "RENAME TABLE v TO x, orders TO v", ON_V),
        (OF_CARDS, "CREATE VIEW w AS SELECT * FROM V"),
        (TWICE, "CREATE VIEW v AS SELECT twice, crm.twice(1) FROM orders"),
        ("CREATE USER app", BY_APP),
        ("CREATE USER app@localhost", BY_APP, ON_V),
        ("CREATE USER app", BY_APP.replace("SECURITY DEFINER", "SECURITY INVOKER"), ON_V),
        ("CREATE VIEW v AS SELECT 1", "ALTER VIEW v AS SELECT 2"),
        (TO_CARDS, "CREATE TRIGGER b AFTER INSERT ON orders FOR EACH ROW FOLLOWS c SET @n = 1"),
        ("CREATE SPATIAL REFERENCE SYSTEM 50001 NAME 'site' DEFINITION 'GEOGCS[]'",),
    ],
)
def test_what_needs_nothing_that_was_withheld_is_sent(texts):
    assert judged(*texts) is True


def test_trigger_s_tables_are_in_its_own_database():
    assert judged("CREATE TRIGGER crm.a AFTER INSERT ON crm.leads FOR EACH ROW DELETE FROM cards") is True
    tables = {"exclude": ["crm.pay"]}
    assert judged("CREATE TRIGGER crm.a AFTER INSERT ON leads FOR EACH ROW DELETE FROM pay", tables=tables) is False


def test_letter_case_of_a_withheld_view_follows_the_source():
    assert judged(OF_CARDS, "CREATE VIEW w AS SELECT * FROM SHOP.V", ignore_case=True) is False


@pytest.mark.parametrize(
    ("texts", "expected"),
    [
        ((OF_CARDS, "ALTER ALGORITHM=UNDEFINED VIEW `v` AS SELECT 1"), b"CREATE OR REPLACE VIEW `v` AS SELECT 1"),
        ((OF_CARDS, "ALTER ALGORITHM=MERGE VIEW v AS TABLE a"), b"CREATE OR REPLACE ALGORITHM=MERGE VIEW v AS TABLE a"),
        (("ALTER VIEW v AS SELECT * FROM cards",), "DROP VIEW IF EXISTS `v`"),
        (("CREATE OR REPLACE VIEW v AS SELECT * FROM cards",), "DROP VIEW IF EXISTS `v`"),
        ((TO_CARDS.replace("CREATE", "CREATE OR REPLACE"),), "DROP TRIGGER IF EXISTS `a`"),
        ((OF_CARDS, "RENAME TABLE v TO x, orders TO v"), "RENAME TABLE `orders` TO `v`"),
        (("drop spatial reference system 50001",), "DROP SPATIAL REFERENCE SYSTEM IF EXISTS 50001"),
        (("ALTER TABLE t TABLESPACE big, FORCE",), b"ALTER TABLE t MIN_ROWS=0    , FORCE"),
        (("ALTER TABLE t ADD tablespace INT, TABLESPACE=é",), b"ALTER TABLE t ADD tablespace INT, MIN_ROWS=0  "),
        (("ALTER TABLE t RENAME u, TABLESPACE b",), b"ALTER TABLE t RENAME u, MIN_ROWS=0  "),
        (("CREATE TABLE t (a INT) /*!50100 TABLESPACE `b` */",), b"CREATE TABLE t (a INT) /*!50100 MIN_ROWS=0     */"),
    ],
)
def test_statement_is_sent_in_a_form_that_a_replica_can_apply(texts, expected):
    assert judged(*texts) == expected


@pytest.mark.parametrize(
    "text",
    [
        "CREATE TABLE tablespace (tablespace INT, KEY tablespace (tablespace)) COMMENT 'TABLESPACE big'",
        "ALTER TABLE t CHANGE a tablespace INT AFTER b, RENAME INDEX tablespace TO c",
        "ALTER TABLE t ORDER BY a, tablespace DESC",
        "ALTER TABLE t DISCARD TABLESPACE",
        "ALTER TABLE t TABLESPACE = innodb_system",
    ],
)
def test_other_uses_of_the_word_tablespace_stay(text):
    assert judged(text) is True


def test_views_and_triggers_can_all_be_withheld():
    tables = {**SHOP, "views_and_triggers": False}
    for texts in (
        ["CREATE VIEW v AS SELECT 1"],
        ["ALTER VIEW v AS SELECT 1"],
        ["CREATE VIEW v AS SELECT 1", "RENAME TABLE v TO w"],
        ["CREATE OR REPLACE TRIGGER a AFTER INSERT ON orders FOR EACH ROW SET @n = 1"],
        ["DROP TRIGGER a"],
    ):
        assert judged(*texts, tables=tables) is False, texts
    assert judged("DROP VIEW v", tables=tables) == "DROP VIEW IF EXISTS `v`"  # a table may take its name next


def test_excluded_old_copy_of_an_allowed_table_is_dropped():
    tables = {"include": ["shop.*"], "exclude": ["shop.*_old", "shop.cards"]}
    assert judged("DROP TABLE _orders_old, _cards_old, a_old", tables=tables) == "DROP TABLE IF EXISTS `_orders_old`"


def test_shortened_drop_that_failed_on_the_source_needs_no_table():
    assert judged("DROP TABLE cards, orders", error=1051) == "DROP TABLE IF EXISTS `orders`"
    assert judged("DROP TABLE gone, orders", error=1051) is True


@pytest.mark.parametrize(
    "text",
    [
        "CREATE TABLE hr.log (id INT) ENGINE = MERGE UNION = (shop.log_1) INSERT_METHOD = LAST",
        "CREATE TABLE log (id INT) ENGINE = MERGE UNION (log_1, cards)",
        "ALTER TABLE cards COMMENT 'a', UNION = (hr.a, `log_1`)",
    ],
)
def test_merge_table_of_allowed_and_hidden_tables_stops_the_dump(text):
    with pytest.raises(UnfilterableError, match="MERGE"):
        judged(text)


def test_merge_table_on_one_side_of_the_filter_is_an_ordinary_table():
    assert judged("CREATE TABLE log (id INT) ENGINE = MERGE UNION = (log_1, crm.log_2)") is True
    assert judged("CREATE TABLE hr.log (id INT) ENGINE = MERGE UNION = (log_1)") is False


@pytest.mark.parametrize(
    ("text", "tables", "databases"),
    [
        ("INSERT INTO cards VALUES (1)", SHOP, ()),
        ("INSERT INTO orders VALUES (1)", SHOP, ()),
        ("INSERT INTO orders VALUES (1)", SHOP, ("shop",)),
        ("DELETE FROM hr.pay", SHOP, ("hr", "crm")),
        ("UPDATE crm.leads SET a = 1", SHOP, ("crm", "hr")),
        ("CREATE TABLE hr.copy AS SELECT f()", SHOP, ()),
        ("INSERT INTO orders VALUES (1)", EVERYTHING, ("shop", "mysql")),
        ("INSERT INTO orders VALUES (1)", {**EVERYTHING, "views_and_triggers": False}, ()),
    ],
)
def test_change_in_statement_format_stops_the_dump_unless_it_is_trusted(text, tables, databases):
    with pytest.raises(UnfilterableError, match="binlog_format=ROW"):
        judged(text, tables=tables, databases=databases)
    trusted = judged(text, tables={**tables, "trust_statements": True}, databases=databases)
    assert trusted is ("orders" in text or "crm" in text)


@pytest.mark.parametrize(
    ("text", "tables", "databases", "expected"),
    [
        ("INSERT INTO orders VALUES (1)", EVERYTHING, (), True),
        ("UPDATE crm.leads SET a = 1", SHOP, ("crm",), True),
        ("DELETE FROM hr.pay", SHOP, ("hr",), False),
        ("INSERT INTO mysql.rds_heartbeat2 VALUES (1, 2)", SHOP, (), False),
        ("REPLACE INTO percona.checksums SELECT COUNT(*) FROM orders", SHOP, (), False),
        ("REPLACE INTO percona.checksums SELECT COUNT(*) FROM mysql.user", EVERYTHING, (), False),
        ("REPLACE INTO percona.checksums SELECT COUNT(*) FROM orders", {"exclude": ["hr.*"]}, (), True),
        ("REPLACE INTO percona.checksums SELECT COUNT(*) FROM hr.pay", {"exclude": ["hr.*"]}, (), False),
        ("DELETE FROM percona.checksums WHERE db = 'shop' AND tbl = 'a'", {"exclude": ["hr.*"]}, (), True),
        ("UPDATE percona.checksums SET n = 5 WHERE db = 'hr' AND tbl = 'a'", {"exclude": ["hr.*"]}, (), False),
    ],
)
def test_change_in_statement_format_passes_where_its_effects_are_known(text, tables, databases, expected):
    assert judged(text, tables=tables, databases=databases) is expected
