"""The DDL after which a table's row events no longer fit it."""

import pytest

from kingbus_node.binlog.changed_tables import Statement
from kingbus_node.binlog.table_names import TableName
from kingbus_node.jobs.recovery.undo.alterations import altered_tables

ORDERS = TableName("shop", "orders")


def alters(text, fold=str):
    found = altered_tables(Statement(text.encode(), "shop"), [ORDERS], fold)
    return any(alter is None or alter.changes_columns for alter in found.values())


@pytest.mark.parametrize(
    "text",
    [
        "ALTER TABLE orders MODIFY a INT AFTER b",
        "ALTER TABLE orders ADD KEY (a, b), RENAME COLUMN a TO c",
        "ALTER TABLE orders COMMENT 'x' CONVERT TO CHARACTER SET latin1",
        "ALTER TABLE orders ADD `key` INT",
        "ALTER TABLE orders DROP PARTITION p",
        "ALTER TABLE orders ENGINE = MyISAM",
        "ALTER IGNORE TABLE orders ADD UNIQUE (a)",
        "ALTER TABLE other RENAME TO orders",
        "ALTER TABLE other EXCHANGE PARTITION p WITH TABLE orders",
        "RENAME TABLE orders TO old, new TO orders",
        "CREATE OR REPLACE TABLE orders (a INT)",
        "TRUNCATE orders",
        "DROP DATABASE shop",
        "UNHEARD OF orders",
    ],
)
def test_statement_alters_the_table(text):
    assert alters(text)


@pytest.mark.parametrize(
    "text",
    [
        "ALTER TABLE shop.orders ADD INDEX i (a, b), DROP FOREIGN KEY f, ALGORITHM = INPLACE, LOCK = NONE",
        "ALTER TABLE orders AUTO_INCREMENT = 7 ENGINE = InnoDB",
        "ALTER TABLE orders ALTER COLUMN a SET DEFAULT 1",
        "/*!40000 ALTER TABLE `orders` DISABLE KEYS */",
        "CREATE INDEX i ON orders (a)",
        "CREATE TRIGGER t AFTER INSERT ON orders FOR EACH ROW SET @a = 1",
        "CREATE TABLE IF NOT EXISTS orders (a INT)",
        "CREATE TABLE copy LIKE orders",
        "DROP /*!40005 TEMPORARY */ TABLE IF EXISTS `orders`",
        "OPTIMIZE TABLE orders",
        "ALTER TABLE other.orders DROP a",
        "SELECT `shop`.`count_orders`()",
        "UPDATE orders SET a = 1",
    ],
)
def test_statement_leaves_the_columns_alone(text):
    assert not alters(text)


@pytest.mark.parametrize(
    "clause",
    [
        "DROP PARTITION p",
        "TRUNCATE PARTITION p",
        "CONVERT PARTITION p TO TABLE other",
        "DROP PRIMARY KEY",
        "ADD PRIMARY KEY (a)",
        "ADD SYSTEM VERSIONING",
        "DISCARD TABLESPACE",
        "RENAME other",
        "ADD a INT, RENAME TO other",
        "ADD a INT DEFAULT 1, ALTER a SET DEFAULT 2",
        "ADD a INT DEFAULT 1 + 1",
        "ADD a CHAR(2) DEFAULT 'a' 'b'",
        "CONVERT TO CHARACTER SET binary",
    ],
)
def test_clause_is_no_migration_that_an_undo_follows(clause):
    assert altered_tables(Statement(f"ALTER TABLE orders {clause}".encode(), "shop"), [ORDERS], str) == {ORDERS: None}


def test_case_of_names_matters_as_it_does_to_the_server():
    assert not alters("TRUNCATE Orders")
    assert alters("TRUNCATE Orders", str.lower)
