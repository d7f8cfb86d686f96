"""Splitting a dump, taking tables from it, and deciding how each is loaded."""

import tracemalloc
from itertools import chain, repeat

import pytest
from support.errors import refused

from kingbus_node.dbserver.dba.errors import Reason
from kingbus_node.dbserver.fingerprints.model import Kind
from kingbus_node.jobs.copies.dump_contents import DumpContents
from kingbus_node.jobs.copies.fill import SqlDump
from kingbus_node.jobs.copies.loading.outline import DumpOutline
from kingbus_node.jobs.copies.loading.pieces import PieceKind, read_pieces
from kingbus_node.jobs.copies.loading.table_plan import TablePlan

K = PieceKind
TRIGGER = b"DELIMITER ;;\n/*!50003 CREATE*/ /*!50003 TRIGGER x AFTER INSERT ON T FOR EACH ROW DO 1 */;;\nDELIMITER ;\n"
PIECES = [
    (K.COMMENT, "", b"/*M!999999\\- enable the sandbox mode */ \n"),
    (K.COMMENT, "", b"-- MariaDB dump; it's " + b"long " * 1000 + b"\n"),
    (K.SETTING, "", b"/*!40101 SET NAMES utf8mb4 */;\n"),
    (K.OTHER, "", b"SET @@GLOBAL.GTID_PURGED=/*!80000 '+'*/ 'a:1,\nb:1';\n"),
    (K.DATABASE, "", b"CREATE DATABASE /*!32312 IF NOT EXISTS*/ `shop`;\n"),
    (K.USE, "", b"USE `shop`;\n"),
    (K.CREATE_TABLE, "t", b"CREATE TABLE `t` (\n  `a;\n` text COMMENT 'it\\'s;\n'\n) ENGINE=InnoDB;\n"),
    (K.LOCK, "t", b"LOCK TABLES `t` WRITE;\n"),
    (K.ROWS, "t", b"INSERT INTO `t` VALUES\n('\\\\'),\n('\\';');\n"),
    (K.OTHER_ROWS, "t", b"SET @piece0 = X'00';\n"),
    (K.OTHER_ROWS, "t", b"INSERT INTO `t` VALUES (CONCAT(@piece0));\n"),
    (K.OTHER_ROWS, "t", b"SET @piece0 = NULL;\n"),
    (K.ROWS, "t", b"INSERT INTO `t` (`a'`) VALUES (1);\n"),
    (K.SETTING, "", b"UNLOCK TABLES;\n"),
    (K.PROGRAM, "", TRIGGER),
    (K.OTHER_ROWS, "u`.", b"REPLACE INTO `u``.` VALUES (1);\n"),
    (K.PROGRAM, "", b"DELIMITER ;;\nCREATE PROCEDURE p() DO ';;\nDELIMITER ;\nUSE `b`;\n' ;;\nDELIMITER ;\n"),
    (K.PROGRAM, "", b"DELIMITER ;;\nCREATE PROCEDURE q() DO '\\' ;;\nDELIMITER ;\n"),
    (K.DELIMITER, "", b"DELIMITER ;;\n"),
    (K.OTHER_ROWS, "t", b"BEGIN;\nUPDATE `shop`.`t` SET `f` = 1e0 WHERE `id` = 1;\nCOMMIT;;\n"),
    (K.OTHER_ROWS, "t", b"BEGIN;\nUPDATE `other`.`t` SET `f` = 1e0 WHERE `id` = 1;\nCOMMIT;;\n"),
    (K.DELIMITER, "", b"DELIMITER ;\n"),
    (K.USE, "", b"USE `mysql`;\n"),
    (K.ROWS, "user", b"INSERT INTO `user` VALUES ('a hash');\n"),
]
DUMP = b"".join(text for _, _, text in PIECES)


def cut(data, size):
    return [data[at : at + size] for at in range(0, len(data), size)]


def contents_of(sql):
    return DumpContents(SqlDump("dump.sql", len(sql), None, lambda: iter(cut(sql, 50)), ()), lambda: None)


@pytest.mark.parametrize("size", [1, 2, 7, 100, len(DUMP)])
def test_pieces_are_the_same_wherever_the_chunks_end(size):
    assert [(piece.kind, piece.table, piece.text) for piece in read_pieces(cut(DUMP, size))] == PIECES


def test_cut_dump_is_passed_on_whole():
    for end in range(DUMP.index(b"/*!40101"), len(DUMP)):
        assert b"".join(piece.text for piece in read_pieces([DUMP[:end]])) == DUMP[:end]


@pytest.mark.parametrize(
    "statement",
    [
        b"INSERT INTO `t` VALUES ('a;\nb');\n",
        b"INSERT INTO `t` VALUES (1);\r\n",
        b"DO 1; DO 2;\n",
        b"insert into shop.t values (1);\n",
        b"UPDATE t SET a = 1;\n",
        b"\\! date\n",
    ],
)
def test_no_table_is_taken_from_a_dump_with_a_statement_that_may_change_it(statement):
    with refused(Reason.BACKUP, naming="byte 12 "):
        contents_of(b"USE `shop`;\n" + statement)


def test_long_row_takes_bounded_memory():
    chunks = chain([b"INSERT INTO `t` VALUES ('"], repeat(b"x" * (1 << 20), 100), [b"');", b"\nUSE `b`;\n"])
    tracemalloc.start()
    try:
        kinds = [piece.kind for piece in read_pieces(chunks)]
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert (set(kinds[:-1]), kinds[-1], peak < 20 << 20) == ({K.OTHER_ROWS}, K.USE, True)


def test_one_table_comes_with_its_trigger_and_the_settings_only():
    def scope(name):
        return name.database == "shop" and (name.kind is Kind.DATABASE or (name.table or name.name) == "t")

    left_out = (b"GTID_PURGED", b"REPLACE", b"PROCEDURE", b"`other`", b"`mysql`", b"a hash")
    expected = b"".join(text for _, _, text in PIECES if not any(word in text for word in left_out))
    dump = contents_of(DUMP).only(scope)
    assert (b"".join(dump.chunks()), dump.size) == (expected, len(expected))


def test_definitions_have_the_settings_under_which_they_are_read():
    sql = b"USE `d`;\nSET sql_mode = 'ANSI_QUOTES', character_set_client = 'latin1';\n" + TRIGGER
    (trigger,) = contents_of(sql).definitions()
    assert (trigger.data[-7:], trigger.database, trigger.collation, trigger.sql_mode) == (b"DO 1 */", "d", 8, 4)


def test_outline_keeps_its_stored_form():
    outline = DumpOutline()
    list(outline.collect([b"USE `d`;\nINSERT INTO `t` VALUES (1);\nINSERT INTO `t` VALUES (2);\n"]))
    assert b"".join(outline.encode()).splitlines() == [
        b"kingbus-outline 1",
        b'["database", "d", "", "", "USE `d`;\\n", 0, 0, 45, 0]',
        b'["table", "d", "t", "", "", 9, 65, 45, 0]',
    ]
    assert DumpOutline.decode([b"kingbus-outline 2\n"]) is None


@pytest.mark.parametrize(
    ("lines", "any_order", "late_keys"),
    [
        (["PRIMARY KEY (`a`)", "UNIQUE KEY `u` (`b`)", "KEY `x` (`b`(4))", "KEY `y` (`c`)"], True, "`x` `y`"),
        (["`a` text COMMENT 'é \\n  PRIMARY KEY ('", "KEY `x` (`b`)"], False, "`x`"),
        (["KEY `x` (`a`)", "KEY `y` (`b`)", "KEY `z` (`c`)", "CONSTRAINT `f` FOREIGN KEY (`b`)"], False, "`z`"),
        (["PRIMARY KEY (`a`)", "KEY `x` (`b`)", "FULLTEXT KEY `y` (`c`)"], False, ""),
        (["PRIMARY KEY (`a`)", "KEY `x` (`b`,(lower(`c`)))"], True, ""),
        (["PRIMARY KEY (`a`)", "KEY `x` (`b`)", "CONSTRAINT `c` CHECK (`b` <> _latin1'é')"], True, ""),
    ],
)
def test_table_is_loaded_in_any_order_and_without_its_keys_only_if_that_is_safe(lines, any_order, late_keys):
    plan = TablePlan.of(("CREATE TABLE `t` (\n  " + ",\n  ".join(lines) + "\n) ENGINE=InnoDB;\n").encode())
    assert (plan.any_order, b" ".join(name for name, _ in plan.late_keys).decode()) == (any_order, late_keys)
