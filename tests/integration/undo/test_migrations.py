"""``kingbus binlogs undo`` after ALTER TABLE, compared with a twin table that had the migration but not the mistake."""

from dataclasses import dataclass

import pytest
from support.jobs.undo_site import MARIADB, MYSQL, UndoSite

IN_CI = ("mysql-8.4", "mariadb-10.11")
EVERY_KIND = (
    "DELETE FROM @ WHERE id = 1; INSERT INTO @ (id, c) SELECT 9, c FROM @ WHERE id = 2; "
    "UPDATE @ SET c = NULL WHERE id = 2"
)


@dataclass(frozen=True)
class Case:
    """The type and a value of the column ``c``, and clauses of ALTER TABLE, whose statements " | " separates."""

    type: str
    value: str
    migration: str
    mistake: str = EVERY_KIND

    def create(self):
        rows = ", ".join(f"({number}, {self.value}, {number})" for number in (1, 2, 3))
        return f"CREATE TABLE @ (id INT PRIMARY KEY, c {self.type}, n SMALLINT); INSERT INTO @ VALUES {rows}"

    def migrate(self):
        return "; ".join(f"ALTER TABLE @ {clauses}" for clauses in self.migration.split(" | "))


def added(*declarations):
    return Case("INT", "-1", ", ".join(f"ADD COLUMN a{number} {one}" for number, one in enumerate(declarations)))


TYPES = (
    "TINYINT", "MEDIUMINT UNSIGNED", "DECIMAL(20,11)", "FLOAT", "DOUBLE", "BIT(9)", "YEAR", "DATE", "TIME(3)",
    "DATETIME(6)", "CHAR(100)", "BINARY(3)", "VARCHAR(300)", "TEXT", "LONGBLOB", "ENUM('a', 'b')", "SET('a', 'b')",
)  # fmt: skip
HARMLESS = {
    "nullable": added(*TYPES, "JSON", "POINT", "TIMESTAMP NULL DEFAULT NULL", "INT UNIQUE KEY"),
    "implicit_defaults": added(*(f"{one} NOT NULL" for one in TYPES)),
    "constant_defaults": added(
        "tinyint(1) DEFAULT TRUE NOT NULL", "bool DEFAULT b'1' NOT NULL", "int not null default '-7' comment 'a, b'",
        "integer UNSIGNED DEFAULT 4294967295 NOT NULL CHECK (a3 >= 0)", "numeric(22, 10) DEFAULT -12345678901.05",
        "double precision DEFAULT 0.1e0", "FLOAT DEFAULT '1.1'", "double(8, 2) default '0'", "BIT(9) DEFAULT 257",
        "VARCHAR(9) DEFAULT 'it''s \\\\ü'", "CHAR(3) CHARACTER SET latin1 COLLATE latin1_bin DEFAULT 12",
        "BINARY(3) DEFAULT 0x007f", "DATE DEFAULT '2024-02-29'", "datetime(6) DEFAULT '2024-02-29 01:02:03.04'",
        "TIME(1) DEFAULT '10:11:12.5'", "YEAR DEFAULT 2024", "ENUM('a', 'b') DEFAULT 'b'",
        "SET('a', 'b', 'c') DEFAULT 'c,a'",
    ),
    "placed": Case("INT", "-1", "ADD a INT DEFAULT 5 FIRST, ADD b INT AFTER id | ADD (x INT DEFAULT 6, y TEXT)"),
    "default_dropped": Case("INT", "1", "ADD a varchar(5) DEFAULT 'ü' NOT NULL | ALTER COLUMN a DROP DEFAULT"),
    "default_changed": Case("INT", "1", "ADD a INT DEFAULT -1 | CHANGE a b BIGINT DEFAULT 2 | ADD a INT | DROP a"),
    "wider_string": Case("VARCHAR(20)", "'a '", "MODIFY c VARCHAR(300) | MODIFY c TEXT | MODIFY c LONGTEXT"),
    "longer_prefix": Case("VARCHAR(20)", "'a'", "MODIFY c VARCHAR(300) NULL COMMENT 'x' AFTER id"),
    "wider_blob": Case("BLOB", "X'00ff'", "MODIFY c MEDIUMBLOB"),
    "wider_key": Case("INT", "7", "MODIFY id BIGINT UNSIGNED NOT NULL AUTO_INCREMENT, MODIFY c DECIMAL(12,2)"),
    "wider_decimal": Case("DECIMAL(6,2)", "-1234.56", "MODIFY c DECIMAL(30,12)"),
    "wider_float": Case("FLOAT", "1.1", "MODIFY c DOUBLE"),
    "finer_datetime": Case("DATETIME", "'2024-02-29 01:02:03'", "MODIFY c DATETIME(6)"),
    "finer_timestamp": Case("TIMESTAMP(1) NULL", "'2024-02-29 01:02:03.4'", "MODIFY c TIMESTAMP(3) NULL"),
    "finer_time": Case("TIME(2)", "'-01:02:03.45'", "MODIFY c TIME(5)"),
    "null_allowed": Case("CHAR(3) NOT NULL", "'a'", "MODIFY c CHAR(3) NULL", "DELETE FROM @"),
    "converted": Case("TEXT CHARSET utf8", "'a'", "CONVERT TO CHARACTER SET utf8mb4 COLLATE utf8mb4_bin"),
    "dropped": Case("INT", "1", "DROP COLUMN c, DEFAULT CHARSET = latin1 ROW_FORMAT = COMPACT"),
    "dropped_and_added": Case("INT", "1", "DROP c, ADD c INT DEFAULT 3 AFTER id"),
    "stamped": Case("INT", "1", "ADD a TIMESTAMP NULL ON UPDATE CURRENT_TIMESTAMP"),
    "not_updated": Case(
        "ENUM('a', 'b')", "'a'", "MODIFY c ENUM('b', 'a'), ADD a DATETIME DEFAULT NOW()", "UPDATE @ SET n = 0"
    ),
}  # fmt: skip
AFTER_5_7 = {
    "renamed": Case("SMALLINT", "-1", "RENAME COLUMN c TO n, RENAME COLUMN n TO c"),
    "in_parentheses": added("longtext DEFAULT ('x') NOT NULL", "json DEFAULT ('{}')", "json default (JSON_ARRAY())"),
}
WITH_SIGNS_AND_CHARSETS = {
    "negative": Case("INT", "-1", "MODIFY c BIGINT"),
    "unsigned": Case("INT UNSIGNED", "4294967295", "MODIFY c BIGINT"),
    "utf8mb3": Case("VARCHAR(3) CHARSET utf8", "'äöü'", "CONVERT TO CHARACTER SET utf8mb4"),
    "char": Case("CHAR(3)", "'ä'", "MODIFY c VARCHAR(9)"),
    "binary": Case("BINARY(3)", "'a'", "MODIFY c VARBINARY(9)"),
}
APPENDED = {
    "enum": Case("ENUM('a', 'ü')", "'ü'", "MODIFY c ENUM('a', 'ü', 'c')"),
    "set": Case("SET('a', 'b')", "'a,b'", f"MODIFY c SET{tuple('abcdefghi')}"),
}
BESIDE_MEMBERS_THAT_THE_SERVER_CANNOT_SHOW = {
    "bytes": Case("ENUM(' x', X'fe00', 'a') CHARSET binary", "2", "MODIFY n INT"),
    "emoji": Case("SET('a', '😀', '😁') CHARSET utf8mb4 COLLATE utf8mb4_bin", "4", "MODIFY n INT"),
    "undefined_character": Case("ENUM('a', X'98') CHARSET cp1251", "2", "MODIFY n INT"),
}
WITH_NAMES = {
    "swapped": Case("SMALLINT", "7", "MODIFY c SMALLINT AFTER n"),
    "dropped_beside_its_like": Case("SMALLINT", "7", "DROP c"),
}
HARMFUL = {
    "reordered": Case("ENUM('a', 'b')", "'a'", "MODIFY c ENUM('b', 'a')"),
    "narrowed_for_a_while": Case("VARCHAR(9)", "'abcde'", "MODIFY c VARCHAR(2) | MODIFY c VARCHAR(9)"),
    "rounded": Case("DECIMAL(6,2)", "1.25", "MODIFY c DECIMAL(6,1)"),
    "too_large": Case("INT", "300", "MODIFY c TINYINT"),
    "not_null": Case("INT", "NULL", "MODIFY c INT NOT NULL"),
    "recoded": Case("VARCHAR(9) CHARSET latin1", "'Ã¼'", "MODIFY c VARCHAR(20)"),
    "time_zone": Case("DATETIME", "'2024-02-29'", "MODIFY c TIMESTAMP NULL"),
    "present_time": Case("INT", "1", "DROP c | ADD c DATETIME DEFAULT CURRENT_TIMESTAMP"),
}


@pytest.fixture(
    scope="module",
    params=[pytest.param(name, marks=() if name in IN_CI else pytest.mark.long) for name in MYSQL + MARIADB],
)
def started(request, module_pool):
    site = UndoSite.start(module_pool, request.param)
    monitor = ", SLAVE MONITOR" if site.is_mariadb else ""
    site.source.sql(
        "CREATE USER managed",
        f"GRANT SELECT, INSERT, UPDATE, DELETE, TRIGGER, REPLICATION CLIENT{monitor} ON *.* TO managed",
    )
    return site


@pytest.fixture
def site(started):
    return started.emptied()


def logs_signs(site):
    return not site.is_mariadb and site.release != "mysql-5.7"


def in_both(site, script, name="t"):
    both = (script.replace("@", table) for table in (f"`{name}`", f"{name}_twin"))
    site.run("; ".join(["SET sql_mode = '', timestamp = 1700000000", *both]))


def play(site, cases):
    """Make the mistakes and the migrations, and return the transactions to undo."""
    transactions = []
    for name, case in cases.items():
        in_both(site, case.create(), name)
        transactions += site.mistake(case.mistake.replace("@", f"`{name}`"))
        in_both(site, case.migrate(), name)
    return transactions


def assert_equal_to_twins(site):
    rows = site.rows()
    tables = {name: found for name, found in rows.items() if not name.endswith("_twin`")}
    assert tables
    assert tables == {name: rows[f"{name[:-1]}_twin`"] for name in tables}


def assert_refused(site, cases):
    mistakes = {name: play(site, {name: case}) for name, case in cases.items()}
    with site.unchanged():
        for name, transactions in mistakes.items():
            result = site.undo(*transactions, code=3)
            assert result["reason"] == "table_changed", name
            assert "the column c," in result["stderr"] or "position of c." in result["stderr"], name


@pytest.mark.parametrize("user", ["root", "managed"], ids=["row-events", "sql"])
@pytest.mark.long(but="mysql-8.4-*")
def test_undo_follows_harmless_migrations(site, user):
    cases = HARMLESS | (AFTER_5_7 | BESIDE_MEMBERS_THAT_THE_SERVER_CANNOT_SHOW if site.release != "mysql-5.7" else {})
    cases |= WITH_SIGNS_AND_CHARSETS if logs_signs(site) else {}
    cases |= {"own_types": added("UUID", "INET6 NOT NULL") if site.is_mariadb else added("JSON NOT NULL")}
    transactions = play(site, cases)
    plan = site.undo(*transactions, user=user)["stderr"]
    assert_equal_to_twins(site)
    assert "the default of ADD COLUMN in: a, b, x, y" in plan
    assert "Dropped, and not restored: c" in plan
    assert site.undo(*transactions, user=user)["rows"] == 0


def test_undo_refuses_what_the_default_metadata_leaves_open(site):
    assert_refused(site, HARMFUL | WITH_NAMES | ({} if logs_signs(site) else WITH_SIGNS_AND_CHARSETS))


def test_earlier_ddl_shows_that_members_were_only_appended(site):
    site.undo(*play(site, APPENDED))
    assert_equal_to_twins(site)


def test_full_row_metadata_settles_members_and_positions(site):
    if site.release == "mysql-5.7":
        pytest.skip("MySQL 5.7 has no binlog_row_metadata")
    site.run("SET GLOBAL binlog_row_metadata = FULL")
    try:
        cases = APPENDED | WITH_NAMES | WITH_SIGNS_AND_CHARSETS | AFTER_5_7 | BESIDE_MEMBERS_THAT_THE_SERVER_CANNOT_SHOW
        site.undo(*play(site, cases))
        assert_equal_to_twins(site)
        assert_refused(site, {name: HARMFUL[name] for name in ("reordered", "recoded")})
    finally:
        site.run("SET GLOBAL binlog_row_metadata = DEFAULT")


def test_server_computes_generated_columns_again(site):
    case = Case("INT", "7", "ADD g INT AS (c + id) STORED AFTER c | ADD v INT AS (c * 2), ADD KEY (v), ADD UNIQUE (g)")
    in_both(site, "CREATE TABLE @ (c DECIMAL(3,1), g TEXT AS (CONCAT(c)) STORED); INSERT INTO @ (c) VALUES (1)")
    transactions = site.mistake("DELETE FROM t") + play(site, {"added": case})
    in_both(site, "ALTER TABLE @ MODIFY c DECIMAL(9,3)")
    site.run("CREATE TRIGGER i BEFORE INSERT ON t FOR EACH ROW SET NEW.c = 0")
    assert "triggers of d.t" in site.undo(*transactions, code=3)["stderr"]
    site.run("DROP TRIGGER i")
    site.undo(*transactions)
    assert_equal_to_twins(site)


def test_hidden_and_generated_columns_outlast_a_new_column(site):
    hidden = "/*M! , UNIQUE (c) */" if site.is_mariadb else "/*!80013 , KEY ((id + 1)) */"
    in_both(site, f"CREATE TABLE @ (id INT KEY, c TEXT, g INT AS (id * 2) STORED, v INT AS (-id), KEY (v) {hidden})")
    in_both(site, "INSERT INTO @ (id, c) VALUES (1, 'a'), (2, 'b')")
    for clause in ("ADD a INT DEFAULT 5 FIRST", "MODIFY c LONGTEXT"):
        transactions = site.mistake("DELETE FROM t WHERE id = 1; UPDATE t SET id = 3, c = 'c'")
        in_both(site, f"ALTER TABLE @ {clause}")
        site.undo(*transactions)
        assert_equal_to_twins(site)
        assert [row[-1] for row in site.run("CHECK TABLE t")] == ["OK"]


def test_undo_follows_migrations_between_its_transactions(site):
    transactions = play(site, {"t": Case("VARCHAR(9)", "'a'", "ADD a INT DEFAULT 5 FIRST")})
    transactions += site.mistake("UPDATE t SET a = 6, c = 'b'")
    in_both(site, "ALTER TABLE @ MODIFY c TEXT, MODIFY a BIGINT")
    transactions += site.mistake("UPDATE t SET c = 'c'; DELETE FROM t WHERE id = 2")
    site.undo(*transactions, "--batch-rows=2")
    assert_equal_to_twins(site)


def test_later_value_in_a_new_column_is_kept(site):
    transactions = play(site, {"t": Case("INT", "1", "ADD a INT DEFAULT 5")})
    in_both(site, "UPDATE @ SET a = 6 WHERE id IN (2, 9)")
    result = site.undo(*transactions, "--skip-conflicts")
    assert [(row["key"], row["kind"]) for row in result["conflict_rows"]] == [({"id": 9}, "changed")]
    site.run("INSERT INTO t_twin VALUES (9, 1, NULL, 6)")
    assert_equal_to_twins(site)


@pytest.mark.parametrize("unlogged", ["ADD b INT", "MODIFY c VARCHAR(10)", "MODIFY a BIGINT"])
def test_ddl_outside_the_log_refuses_a_migrated_table(site, unlogged):
    transactions = play(site, {"t": Case("VARCHAR(9)", "'a'", "ADD a INT")})
    site.run(f"SET sql_log_bin = 0; ALTER TABLE t {unlogged}")
    with site.unchanged():
        assert site.undo(*transactions, code=3)["reason"] == "table_changed"


def test_minimal_update_before_a_migration_is_refused_for_its_row_image(site):
    """Its two images have no column in common."""
    site.run("CREATE TABLE t (id INT PRIMARY KEY, c INT); INSERT INTO t VALUES (1, 1), (2, 2)")
    transactions = site.mistake("SET binlog_row_image = MINIMAL; UPDATE t SET c = 0; SET binlog_row_image = FULL")
    site.run("ALTER TABLE t MODIFY c BIGINT")
    with site.unchanged():
        for options in ([], ["--column=c"]):
            assert site.undo(*transactions, *options, code=3)["reason"] == "row_image"
