"""The comparison of a server's definitions before and after a dump."""

import pytest

from kingbus_node.binlog.changed_tables import Statement
from kingbus_node.binlog.table_names import TableName
from kingbus_node.dbserver.facts.object_names import ObjectNames
from kingbus_node.dbserver.facts.sessions import name_statement
from kingbus_node.jobs.copies.dump_ddl import spoils_dump
from kingbus_node.jobs.copies.dump_source import TableState, table_change

EARLIER, LATER = "2026-01-01 10:00:00", "2026-01-01 10:00:05"
DONE = TableName("shop", "done")
OBJECTS = [("database", ""), ("table", "t"), ("table", "done"), ("trigger", "audit"), ("procedure", "cafe")]


def spoils(sql: str, *, truncated: bool = False) -> bool:
    names = ObjectNames((kind, "shop", name) for kind, name in OBJECTS)
    return spoils_dump(Statement(sql.encode(), "shop", 45, truncated=truncated), names, {DONE})


@pytest.mark.parametrize(("before", "after"), [(EARLIER, EARLIER), (None, EARLIER), (EARLIER, None), (None, None)])
def test_table_whose_creation_time_is_equal_or_unknown_has_not_changed(before, after):
    assert table_change(DONE, TableState("InnoDB", before), TableState("InnoDB", after), is_finished=False) is None


def test_table_with_another_creation_time_or_unknown_contents_has_changed():
    assert table_change(DONE, TableState("InnoDB", EARLIER), TableState("InnoDB", LATER), is_finished=False)
    assert table_change(DONE, None, TableState("MyISAM", LATER, ("0", LATER)), is_finished=False)


@pytest.mark.parametrize(
    "sql",
    [
        "CREATE TABLE n LIKE t",
        "CREATE TABLE IF NOT EXISTS t (id INT)",
        "DROP /*!40005 TEMPORARY */ TABLE IF EXISTS `t`",
        "ALTER TABLE other.t ADD x INT",
        "CREATE TRIGGER fresh BEFORE INSERT ON n FOR EACH ROW DO 1",
        "DROP PROCEDURE IF EXISTS nothing",
        "DROP DATABASE other",
        "TRUNCATE done",
        "ANALYZE TABLE t",
        "SELECT `shop`.`writes`()",
        "XA COMMIT X'01'",
    ],
)
def test_statement_that_changes_no_dumped_definition_is_harmless(sql):
    assert not spoils(sql)


@pytest.mark.parametrize(
    "sql",
    [
        "-- a tool\nALTER TABLE SHOP.T ADD x INT",
        "ALTER TABLE n EXCHANGE PARTITION p WITH TABLE t",
        "RENAME TABLE n TO m, done TO n",
        "CREATE OR REPLACE TABLE t (id INT)",
        "CREATE INDEX IF NOT EXISTS i ON t (id)",
        "CREATE TRIGGER IF NOT EXISTS fresh BEFORE INSERT ON t FOR EACH ROW DO 1",
        "DROP TRIGGER audit",
        "ALTER PROCEDURE CAFÉ COMMENT ''",
        "ALTER DATABASE shop CHARACTER SET latin1",
        "OPTIMIZE TABLE done, t",
        "DROP SERVER remote",
        "CREATE NOVELTY n",
        "SHUFFLE n",
    ],
)
def test_statement_on_a_dumped_object_or_of_an_unknown_kind_spoils_the_dump(sql):
    assert spoils(sql)


def test_statement_whose_end_is_unknown_spoils_the_dump():
    assert spoils("DROP TABLE n, m", truncated=True)


def test_named_statement_shows_no_password():
    assert name_statement("ALTER SERVER s\nOPTIONS (PASSWORD 'secret')") == "ALTER SERVER"
    assert name_statement("/* card 4711 */ UPDATE t SET pin = 1234") == "UPDATE"
    assert name_statement("CREATE TABLE\nshop.t AS SELECT 1234") == "CREATE TABLE shop.t"
