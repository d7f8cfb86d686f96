"""The statements after which a table may have other rows on each server."""

import pytest

from kingbus_node.binlog.changed_tables import Statement
from kingbus_node.binlog.made_up_values import read_alteration


def affected(text, differing=(), **settings):
    alteration = read_alteration(Statement(text.encode(), "d", **settings))
    return [str(table) for table in alteration.affected(lambda name: str(name) in differing)]


@pytest.mark.parametrize(
    "clauses",
    [
        "ADD id INT AUTO_INCREMENT PRIMARY KEY",
        "drop x, add column id serial first",
        "ADD COLUMN IF NOT EXISTS id INT SERIAL DEFAULT VALUE",
        "ADD (n DECIMAL(5, 2), id INT AUTO_INCREMENT UNIQUE)",
        "WAIT 5 MODIFY id BIGINT AUTO_INCREMENT",
        "CHANGE IF EXISTS old id BIGINT NOT NULL /*!50000 AUTO_INCREMENT */",
        "ADD u CHAR(36) NOT NULL DEFAULT uuid()",
        "ADD u BINARY(16) DEFAULT (UUID_TO_BIN(UUID()))",
        "ADD r DOUBLE DEFAULT (1 + FLOOR(RAND() * 5))",
        "ADD at DATETIME DEFAULT SYSDATE()",
        "ADD who TEXT DEFAULT CURRENT_USER",
        "ADD n INT DEFAULT (@@server_id)",
        "ADD n INT DEFAULT NEXT VALUE FOR s",
        "ADD n INT DEFAULT `s`.`nextval`",
        "ADD n INT DEFAULT (`now`())",
        "ADD n INT DEFAULT (function_of_a_later_release())",
        "ADD u CHAR(36), ALTER u SET DEFAULT (UUID())",
        "ADD s BIGINT UNSIGNED GENERATED ALWAYS AS ROW START, ADD SYSTEM VERSIONING",
        "IMPORT TABLESPACE",
        "REPAIR PARTITION p0",
        "CLAUSE OF A LATER RELEASE",
    ],
)
def test_alter_table_that_may_make_up_values_counts(clauses):
    assert affected(f"ALTER TABLE t {clauses}") == ["d.t"]


@pytest.mark.parametrize(
    "clauses",
    [
        "",
        "ADD serial INT, ADD INDEX serial (serial), ADD n INT AFTER serial, CHANGE serial auto_increment INT",
        "ADD n INT COMMENT 'AUTO_INCREMENT', AUTO_INCREMENT = 7",
        "AUTO_INCREMENT 5 ENGINE InnoDB, PAGE_COMPRESSED=1, DEFAULT CHARSET utf8mb4, ALGORITHM=COPY, LOCK=SHARED",
        "ADD a INT NOT NULL DEFAULT -1, ADD b DECIMAL(3, 1) DEFAULT 1.5, ADD c BIT DEFAULT b'1', ADD d INT NULL",
        "ADD (a TEXT DEFAULT ('uuid()'), b JSON DEFAULT (JSON_ARRAY()), c CHAR(1) DEFAULT _utf8mb4'x', KEY (c))",
        'ADD e ENUM("a", "b") DEFAULT "a", ADD f BOOL DEFAULT false, ADD g DOUBLE DEFAULT (-.5 * `f`);',
        "ADD at DATETIME(6) DEFAULT CURRENT_TIMESTAMP(6) ON UPDATE CURRENT_TIMESTAMP(6), ADD b DATETIME DEFAULT now()",
        "ADD until DATE DEFAULT (CURRENT_DATE + INTERVAL 1 YEAR)",
        "ADD digest CHAR(32) AS (MD5(name)) STORED",
        "ADD UNIQUE KEY (a, b), ADD CONSTRAINT f FOREIGN KEY (a) REFERENCES p (id) ON DELETE SET DEFAULT, DROP KEY k",
        "ALTER COLUMN u SET DEFAULT (UUID()), ALTER INDEX k INVISIBLE",
        "MODIFY note VARCHAR(30), RENAME COLUMN a TO b, RENAME TO u",
        "CONVERT TO CHARACTER SET utf8mb4, FORCE",
        "ORDER BY a, b",
        "DROP PARTITION p0, p1",
        "REORGANIZE PARTITION p0, p1 INTO (PARTITION p VALUES LESS THAN (5))",
        "ADD PARTITION (PARTITION p DEFAULT)",
        "PARTITION BY HASH (id) PARTITIONS 4",
        "ADD SYSTEM VERSIONING",
        "DISABLE KEYS",
    ],
)
def test_ordinary_migration_does_not_count(clauses):
    assert affected(f"ALTER TABLE t {clauses}") == []


@pytest.mark.parametrize(
    ("statement", "tables"),
    [
        ("/* app */ SET STATEMENT lock_wait_timeout = 9 FOR ALTER ONLINE TABLE IF EXISTS e.t ADD id SERIAL", ["e.t"]),
        ("ALTER IGNORE TABLE t ADD UNIQUE (a)", ["d.t"]),
        ("ALTER TABLE t ADD id SERIAL, RENAME e.u", ["d.t", "e.u"]),
        ("REPAIR TABLE t, u QUICK", ["d.t", "d.u"]),
        ("ALTER SOMETHING NEW", ["*.*"]),
        ("SHUFFLE TABLE t", ["*.*"]),
        ("CREATE TABLE t (id SERIAL, u CHAR(36) DEFAULT (UUID()))", []),
        ("CREATE UNIQUE INDEX i ON t (a)", []),
        ("ALTER USER u IDENTIFIED BY 'x'", []),
        ("ALTER DEFINER = root@localhost EVENT e DO ALTER TABLE t ADD id SERIAL", []),
        ("RENAME USER a TO b", []),
        ("# Dummy event replacing event type 160", []),
    ],
)
def test_other_statements(statement, tables):
    assert affected(statement) == tables


def test_alter_table_that_was_not_read_to_its_end_counts():
    assert affected("ALTER TABLE t ADD n INT, ADD", truncated=True) == ["*.*"]
    assert affected("CREATE PROCEDURE p() BEGIN", truncated=True) == []


@pytest.mark.parametrize(
    ("statement", "tables"),
    [
        ("RENAME TABLE t TO old, new TO t", ["d.old"]),
        ("RENAME TABLE t TO tmp, u TO t, tmp TO u", ["d.tmp", "d.u"]),
        ("ALTER TABLE t RENAME AS e.u", ["e.u"]),
        ("ALTER TABLE parts EXCHANGE PARTITION p WITH TABLE t", ["d.parts"]),
        ("RENAME TABLE a TO b", []),
    ],
)
def test_differing_rows_are_followed_to_another_table(statement, tables):
    assert affected(statement, ["d.t"]) == tables


@pytest.mark.parametrize(
    ("text", "tables"),
    [
        ("INSERT INTO t VALUES (1, uuid())", ["d.t"]),
        ("UPDATE e.t SET at = SYSDATE (6) WHERE id = 1", ["e.t"]),
        ("INSERT INTO t VALUES ('uuid()', NOW(), RAND())", []),
        ("INSERT INTO t (uuid) VALUES ('uuid()')", []),
    ],
)
def test_change_in_statement_format_counts_if_no_replay_repeats_its_function(text, tables):
    assert affected(text) == tables
