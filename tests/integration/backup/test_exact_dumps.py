"""A dump that the server's own client loads gives an equal server, whatever the values and definitions."""

import contextlib
import random
import struct
import subprocess
from collections.abc import Iterator

import pytest
from support.errors import refused
from support.servers.backup_accounts import create_backup_account
from support.testbeds.chain import SOURCE
from support.testbeds.fixtures import Pool

from kingbus_node.binlog.constants import Flavor
from kingbus_node.dbserver.dba.databases import SYSTEM_SCHEMAS
from kingbus_node.dbserver.dba.errors import Reason
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.dba.sql_dump.rows import RowWriter
from kingbus_node.dbserver.fingerprints.compare import compare_with_stored
from kingbus_node.dbserver.fingerprints.snapshot import Snapshot
from kingbus_node.demo.servers.instance import Server
from kingbus_node.demo.servers.releases import RELEASES
from kingbus_node.jobs.copies.dump import Dump
from kingbus_node.jobs.copies.dump_file import DumpFile
from kingbus_node.util.addresses import Address

SESSION = ("SET NAMES utf8mb4, sql_mode = 'ALLOW_INVALID_DATES,NO_AUTO_VALUE_ON_ZERO'", "USE shop")


class Pair:
    """A source in Tokyo with the documented backup account, and a server to load its dumps into."""

    def __init__(self, source: Server, copy: Server) -> None:
        self.source, self.copy = source, copy
        self.is_mariadb = source.flavor is Flavor.MARIADB
        self.is_mysql_8 = not self.is_mariadb and not source.binaries.release.is_mysql_5
        source.sql("SET GLOBAL time_zone = '+09:00'")
        create_backup_account(source)

    def empty(self) -> None:
        for server in (self.source, self.copy):
            names = {name for (name,) in server.sql("SHOW DATABASES")} - set(SYSTEM_SCHEMAS)
            server.sql("SET foreign_key_checks = 0", *(f"DROP DATABASE `{name}`" for name in names))
        self.source.sql("CREATE DATABASE shop CHARACTER SET utf8mb4 COLLATE utf8mb4_bin")

    def run(self, *statements: str) -> None:
        self.source.sql(*SESSION, *statements)

    def dump(self, user: str = "backup") -> Dump:
        return Dump(Login(user), Address("127.0.0.1", self.source.port))

    def load(self, sql: bytes) -> subprocess.CompletedProcess[bytes]:
        """Load as `mysql < file` does, with none of the options that Kingbus's own loader has."""
        self.copy.sql(
            "RESET BINARY LOGS AND GTIDS" if self.copy.binaries.release.series in ("8.4", "9.7") else "RESET MASTER"
        )
        client = self.copy.binaries.dump.with_name("mariadb" if self.is_mariadb else "mysql")
        command = [client, "--no-defaults", "-h127.0.0.1", "-uroot", f"-P{self.copy.port}"]
        return subprocess.run(command, input=sql, capture_output=True, check=False)

    def copy_over(self, user: str = "backup") -> Dump:
        """Dump and load, and check that the copy has the dump's fingerprints."""
        with self.dump(user) as dump:
            self.sql = b"".join(dump.chunks(1 << 20))
        loaded = self.load(self.sql)
        assert loaded.returncode == 0, loaded.stderr[-500:]
        with Snapshot(lambda: Login("root").connect(Address("127.0.0.1", self.copy.port))) as snapshot:
            snapshot.begin()
            assert list(map(str, compare_with_stored(dump.fingerprints, snapshot).differences)) == []
        return dump

    def assert_same(self, *statements: str) -> None:
        """Check that the last of the statements has rows, and the same ones on both servers."""
        expected, found = (
            one.sql(*SESSION, "SET time_zone = '+00:00'", *statements) for one in (self.source, self.copy)
        )
        assert expected
        assert found == expected


@pytest.fixture(
    scope="module",
    params=[name if name in SOURCE.values() else pytest.param(name, marks=pytest.mark.long) for name in RELEASES],
)
def servers(request, module_pool: Pool) -> Iterator[Pair]:
    source, copy = module_pool.server(request.param), module_pool.server(request.param)
    yield Pair(source, copy)
    source.kill()
    copy.kill()


@pytest.fixture
def pair(servers: Pair) -> Pair:
    servers.empty()
    return servers


@contextlib.contextmanager
def global_settings(server: Server, **values: object) -> Iterator[None]:
    with server.connect() as connection:  # opened before they apply
        before = {name: server.value(f"SELECT @@GLOBAL.{name}") for name in values}
        server.sql(*(f"SET GLOBAL {name} = {value!r}" for name, value in values.items()))
        try:
            yield
        finally:
            for name, value in before.items():
                connection.query(f"SET GLOBAL {name} = {value!r}")


def test_values_keep_every_bit(pair: Pair) -> None:
    rng = random.Random(1)
    doubles = [
        struct.unpack("d", struct.pack("Q", rng.getrandbits(62) | rng.getrandbits(1) << 63))[0] for _ in range(200)
    ]
    doubles += [-0.0, 5e-324, -2.2250738585072014e-308, 1.7976931348623157e308, -1.2345678901234566e-13, 1e15]
    every_byte = bytes(range(256)).hex()
    charsets = ("latin1", "cp1251", "ascii", "swe7", "binary", "sjis", "gbk", "utf16", "utf8mb4")
    pair.run(
        "CREATE TABLE numbers (d DOUBLE, f FLOAT, fixed DOUBLE(20, 5), twice DOUBLE AS (f * 2) STORED)",
        "INSERT INTO numbers (d, f, fixed) VALUES (NULL, NULL, NULL), (0, -1e-50, 0), (0, 3.402823466e38, 0), "
        + ", ".join(f"('{d!r}', {rng.uniform(-1, 1) * 10 ** rng.randint(-44, 38)}, {rng.random()})" for d in doubles),
        "CREATE TABLE others (id SERIAL, d DATE, t TIME(6), y YEAR, b BIT(64), n DECIMAL(65, 30), z INT ZEROFILL, "
        "e ENUM('2', '1', ''), s SET('2', '1'), g GEOMETRY, ts TIMESTAMP(6) NULL)",
        "INSERT INTO others (id) VALUES (0)",
        "INSERT INTO others VALUES (1, '2021-02-30', '-838:59:58.1', 0, ~0, -1.5, 7, 'none', '1', POINT(0.1, 2), 0), "
        "(2, 0, 0, 2155, 0, 0, 0, '', '', NULL, '2038-01-19 12:14:07.999999')",
        *(f"CREATE TABLE `in {name}` (v VARCHAR(300), t TEXT) CHARACTER SET {name}" for name in charsets),
        *(f"INSERT INTO `in {name}` VALUES ('', NULL), ('é''\\\\\\r\\n\\0\\Z ', '表\\\\😀')" for name in charsets),
        *(f"INSERT INTO `in {name}` VALUES (X'{every_byte}', X'5c815f')" for name in charsets),
    )
    if pair.is_mariadb:
        pair.run(
            "CREATE TABLE own (u UUID, i INET6)", "INSERT INTO own VALUES (UUID(), '1234:5678::9:abc'), (NULL, NULL)"
        )
    elif pair.source.binaries.release.series == "9.7":
        pair.run("CREATE TABLE own (v VECTOR(2))", "INSERT INTO own VALUES (STRING_TO_VECTOR('[0.1,-2.5]')), (NULL)")
    pair.copy_over()
    pair.assert_same("SELECT d, f * 1e0, fixed * 1e0, twice, ATAN2(d, -1), ATAN2(f, -1) FROM numbers")
    pair.assert_same("SELECT id, CONCAT(d), t, y, b, n, e + 0, s + 0, HEX(g), CONCAT(ts) FROM others")
    for name in charsets:
        pair.assert_same(f"SELECT HEX(v), HEX(t) FROM `in {name}`")
    assert pair.sql.decode()  # valid UTF-8, for editors and grep


def test_json_keeps_its_types(pair: Pair) -> None:
    if pair.is_mariadb:
        documents = ["""'{"a":  1.50, "a": "\\\\u00e9"}'"""]  # its JSON is text
    else:
        a = "JSON_ARRAY(1.5, JSON_OBJECT('k''\\n', 1e0, 'kk', JSON_ARRAY(TRUE, NULL)), DATE '2020-01-01')"
        b = "JSON_OBJECT('c', _binary X'ff00', 'd', TIME '-1:02:03', 'e', '2020-01-01', '😀', 1.5e0)"
        documents = [
            f"JSON_OBJECT('a', {a}, 'b', {b})",
            *(f"CAST({value} AS JSON)" for value in ("1.50", "12345.60", "1.0", "-0e0", "NOW()", "'null'", "1e-300")),
            "JSON_ARRAY(100000000000000000000000, 18446744073709551615, JSON_ARRAY(), JSON_OBJECT(), '\\0\\\\')",
            *(f"JSON_ARRAY(RAND({seed}) * POW(10, {seed} - 30))" for seed in range(60)),
            "JSON_ARRAY(CAST(1 AS UNSIGNED))",
            "JSON_ARRAY(12345.67)",  # as long as a DOUBLE, both stored and printed
            """'{"plain": [1, 2.5, "text"]}'""",
        ]
    pair.run("CREATE TABLE t (j JSON)", "INSERT INTO t VALUES (NULL), " + ", ".join(f"({one})" for one in documents))
    pair.copy_over()
    pair.assert_same("SELECT CAST(j AS CHAR) FROM t")
    if not pair.is_mariadb:
        paths = ["$.a[2]", "$.b.c", "$.b.d", "$.b.e"]
        if pair.is_mysql_8:  # 5.7 keeps only the digits of a number
            paths += ["$", "$.a[0]", '$.b."😀"', "$[0]"]
        pair.assert_same("SELECT " + ", ".join(f"JSON_TYPE(j -> '{path}')" for path in paths) + " FROM t")


def test_generated_columns_keep_the_time_zone_of_their_writer(pair: Pair) -> None:
    hours = ", ".join(f"('2026-01-02 {hour}:20:00')" for hour in range(24))
    pair.run(
        "CREATE TABLE local (ts TIMESTAMP NULL, day DATE AS (DATE(ts)) STORED)",
        f"INSERT INTO local (ts) VALUES {hours}",
        "CREATE TABLE mixed (ts TIMESTAMP NULL, wall DATETIME AS (ts) VIRTUAL, day DATE AS (wall) STORED, "
        "minutes INT AS (TIME_TO_SEC(ts) / 60) STORED COMMENT ')', note LONGTEXT)",
        *(
            statement
            for zone in ("+09:00", "-08:00", "+05:45", "+12:50")
            for statement in (f"SET time_zone = '{zone}'", f"INSERT INTO mixed (ts) VALUES {hours}, (NULL)")
        ),
    )
    dump = pair.copy_over()
    assert (dump.warnings, dump.fingerprints.gaps) == ([], ())
    pair.assert_same("SELECT ts, day FROM local")
    pair.assert_same("SELECT ts, day, minutes FROM mixed ORDER BY 1, 2, 3")


@pytest.mark.parametrize("user", ["root", "backup"])
def test_definitions_keep_emoji_and_exact_defaults(pair: Pair, user: str) -> None:
    pair.run(
        "CREATE TABLE t (e ENUM('😀', 'why?', '😎', 'a''b') NOT NULL DEFAULT '😎', s SET('😀', 'x', '😎'), "
        "v VARCHAR(5) NOT NULL DEFAULT '😀', f FLOAT NOT NULL DEFAULT 1.2345678, b BINARY(2) DEFAULT X'ff00', "
        "d DOUBLE DEFAULT -2.2250738585072014e-308, c CHAR(1) CHARACTER SET cp1251 DEFAULT X'98')",
        "CREATE TABLE unused LIKE t",
        "CREATE TABLE bytes (e ENUM('a', X'fe00') CHARACTER SET binary)",
        "INSERT INTO bytes VALUES (2)",
        "INSERT INTO t (e, s) VALUES ('😀', '😀,😎'), ('why?', 'x')",
    )
    if pair.is_mariadb or pair.is_mysql_8:
        pair.run(
            "CREATE TABLE formulas (v VARCHAR(9) DEFAULT (CONCAT('😎', '')), "
            "g VARCHAR(20) AS (CONCAT(v, '😀é''')) STORED, CHECK (v <> '🙂'))",
            "INSERT INTO formulas (v) VALUES ('????')",
        )
    dump = pair.copy_over(user)
    sees_unused = user == "root" or pair.is_mariadb
    assert [gap.table for gap in dump.fingerprints.gaps] == ([] if sees_unused else ["unused"] * 2)
    for table in ("t", "unused") if sees_unused else ("t",):
        pair.assert_same(
            f"INSERT INTO {table} (e, s) VALUES (DEFAULT, 7), (1, 0), (2, 0), (4, 0)",
            f"SELECT HEX(e), HEX(s), HEX(v), f * 1e0, HEX(b), d, HEX(c) FROM {table}",
        )
    if pair.is_mariadb or pair.is_mysql_8:
        pair.assert_same("INSERT INTO formulas () VALUES ()", "SELECT HEX(v), HEX(g) FROM formulas")


def test_views_and_programs_load(pair: Pair) -> None:
    pair.run(
        "CREATE DATABASE `a b`",
        "CREATE USER IF NOT EXISTS owner",  # the copy does not know it during the load
        "GRANT ALL ON *.* TO owner",
        "CREATE TABLE t (id INT PRIMARY KEY, a INT, gone INT)",
        "INSERT INTO t VALUES (1, 1, 1)",
        "CREATE DEFINER = owner FUNCTION twice(n INT) RETURNS INT DETERMINISTIC RETURN 2 * n",
        "CREATE DEFINER = owner VIEW visible AS SELECT id, a FROM t",
        "CREATE DEFINER = owner VIEW active AS SELECT * FROM visible WHERE a > 0 WITH CHECK OPTION",
        "CREATE DEFINER = owner VIEW `a b`.`é` AS SELECT shop.twice(a) AS b, 'é😀' AS c FROM shop.active",
        "CREATE VIEW stale AS SELECT gone FROM t",
        "CREATE VIEW above_stale AS SELECT * FROM stale",
        "CREATE TABLE dropped (id INT)",
        "CREATE VIEW of_dropped AS SELECT * FROM dropped",
        "CREATE FUNCTION lost() RETURNS INT DETERMINISTIC RETURN 1",
        "CREATE VIEW of_lost AS SELECT lost()",
        "CREATE USER IF NOT EXISTS powerless",
        "CREATE DEFINER = powerless VIEW denied AS SELECT a, (SELECT MAX(id) FROM t) AS m FROM t ORDER BY 1",
        "ALTER TABLE t DROP gone",
        "DROP TABLE dropped",
        "DROP FUNCTION lost",
        "CREATE TRIGGER z BEFORE INSERT ON t FOR EACH ROW SET NEW.a = NEW.a + 1 -- a comment",
        "CREATE TRIGGER y BEFORE INSERT ON t FOR EACH ROW PRECEDES z SET NEW.a = NEW.a * 10 /* another */",
        "CREATE EVENT e ON SCHEDULE EVERY 1 DAY STARTS '2037-01-01 03:00:00' DO DO ';;' # a third",
        "ALTER DATABASE shop CHARACTER SET latin1",
        "SET sql_mode = 'ANSI_QUOTES,NO_BACKSLASH_ESCAPES'",
        "CREATE PROCEDURE \"p q\"() BEGIN DO 1; SELECT HEX('😀\\'); END",
    )
    dump = pair.copy_over()
    assert sorted(line.split()[2] for line in dump.warnings) == [
        f"shop.{name}" for name in ("above_stale", "of_dropped", "of_lost", "stale")
    ]
    pair.copy.sql("FLUSH PRIVILEGES")
    pair.assert_same("INSERT INTO active VALUES (2, 3)", "SELECT b, HEX(c) FROM `a b`.`é`")
    pair.assert_same("CALL `p q`()")
    pair.assert_same("DROP VIEW stale", "SHOW FULL TABLES")
    pair.assert_same(
        "SELECT DATABASE_COLLATION FROM information_schema.ROUTINES WHERE ROUTINE_SCHEMA = 'shop' ORDER BY 1"
    )
    pair.copy.sql("DROP USER owner")


def test_programs_of_a_latin1_client_keep_their_names_and_comments(pair: Pair) -> None:
    with pair.source.connect(database="shop") as connection, connection.cursor() as cursor:
        for statement in (
            "SET NAMES latin1",
            "CREATE TABLE `té` (a INT)",
            "CREATE PROCEDURE `pé`(`aé` INT) COMMENT 'l''été' SELECT HEX('bé')",
            "CREATE FUNCTION `fé`() RETURNS ENUM('é') CHARSET latin1 DETERMINISTIC COMMENT 'cé' RETURN 'é'",
            "CREATE EVENT `eé` ON SCHEDULE EVERY 1 DAY STARTS '2037-01-01' COMMENT 'cé' DO DO 'bé'",
            "CREATE TRIGGER `gé` BEFORE INSERT ON `té` FOR EACH ROW SET @a = 'bé'",
        ):
            cursor.execute(statement.encode("latin1"))
    pair.copy_over()
    pair.assert_same("CALL `pé`(1)")
    pair.assert_same("INSERT INTO `té` VALUES (1)", "SELECT HEX(@a)")
    pair.assert_same("SELECT DTD_IDENTIFIER FROM information_schema.ROUTINES WHERE ROUTINE_NAME = 'fé'")
    routines = "SELECT ROUTINE_COMMENT FROM information_schema.ROUTINES WHERE ROUTINE_SCHEMA = 'shop' ORDER BY 1"
    assert pair.copy.sql(routines) == [("cé",), ("l'été",)]
    assert pair.copy.sql("SELECT EVENT_NAME, EVENT_COMMENT FROM information_schema.EVENTS") == [("eé", "cé")]


def test_special_tables_load(pair: Pair) -> None:
    pair.run(
        "CREATE TABLE `odd ``\n é` (`a\n)` INT, KEY (`a\n)`)) ENGINE=MyISAM",
        "INSERT INTO `odd ``\n é` VALUES (1)",
        "CREATE TABLE merged (a INT) ENGINE=MERGE UNION=(`odd ``\n é`)",
        "CREATE TABLE tree (id INT PRIMARY KEY, up INT, CONSTRAINT `a``b` FOREIGN KEY (up) REFERENCES tree (id))",
        "CREATE TABLE days (day DATE NOT NULL) ENGINE=CSV",
        "SET sql_mode = 'ALLOW_INVALID_DATES'",
        "INSERT INTO days VALUES ('2020-02-31')",
        "CREATE TABLE parts (id INT) STATS_AUTO_RECALC=0 PARTITION BY HASH (id) PARTITIONS 2",
        "INSERT INTO parts VALUES (1), (2)",
        "SET explicit_defaults_for_timestamp = 1",
        "CREATE TABLE stamped (ts TIMESTAMP NOT NULL)",
    )
    settings = {}
    if pair.is_mysql_8:
        pair.run(
            "SET sql_generate_invisible_primary_key = 1",
            "CREATE TABLE hidden (v INT, w INT INVISIBLE DEFAULT 5)",
            "INSERT INTO hidden (my_row_id, v, w) VALUES (7, 1, 2)",
            "ANALYZE TABLE hidden UPDATE HISTOGRAM ON v WITH 7 BUCKETS",
        )
        settings = {"show_gipk_in_create_table_and_information_schema": 0}
    if pair.is_mariadb:
        pair.run(
            "CREATE DATABASE zoo",
            "CREATE SEQUENCE zoo.s NOCACHE",
            "CREATE TABLE numbered (id INT DEFAULT NEXTVAL(zoo.s))",
            "INSERT INTO numbered VALUES (), ()",
            "CREATE TABLE versioned (f FLOAT) WITH SYSTEM VERSIONING",
            "CREATE TABLE named (f FLOAT, a TIMESTAMP(6) AS ROW START, b TIMESTAMP(6) AS ROW END, "
            "PERIOD FOR SYSTEM_TIME (a, b)) WITH SYSTEM VERSIONING",
            *(f"INSERT INTO {name} (f) VALUES (1.2345678)" for name in ("versioned", "named")),
            *(f"UPDATE {name} SET f = f * 3" for name in ("versioned", "named")),
            "SET sql_mode = ORACLE",
            "CREATE PACKAGE pack AS FUNCTION one RETURN INT; END",
            "CREATE PACKAGE BODY pack AS FUNCTION one RETURN INT AS BEGIN RETURN 1; END; END",
        )
    with global_settings(pair.source, **settings):
        pair.copy_over()
    if pair.is_mysql_8:
        pair.assert_same("SELECT my_row_id, v, w FROM hidden")
        pair.assert_same(
            "SELECT HISTOGRAM -> '$.\"number-of-buckets-specified\"' FROM information_schema.COLUMN_STATISTICS"
        )
    if pair.is_mariadb:
        pair.assert_same("INSERT INTO numbered VALUES ()", "SELECT id FROM numbered")
        pair.assert_same("SELECT f * 1e0, row_start, row_end FROM versioned FOR SYSTEM_TIME ALL ORDER BY 2")
        pair.run(
            "CREATE TABLE by_id (v INT, a BIGINT UNSIGNED AS ROW START, b BIGINT UNSIGNED AS ROW END, "
            "PERIOD FOR SYSTEM_TIME (a, b)) WITH SYSTEM VERSIONING"
        )
        with refused(Reason.UNSUPPORTED, naming="shop.by_id"):
            pair.copy_over()


def test_table_with_only_latin1_text_keeps_every_byte(pair: Pair) -> None:
    every_byte = f"X'{bytes(range(256)).hex()}'"
    document = "INT" if pair.is_mariadb else "JSON"
    pair.run(
        f"CREATE TABLE t (a VARCHAR(256), b LONGTEXT, c BLOB, e ENUM('é'), j {document}) CHARACTER SET latin1",
        f"INSERT INTO t VALUES ({every_byte}, a, a, 1, NULL), ('Ã©', NULL, NULL, NULL, NULL), "
        f"""({every_byte}, REPEAT(a, 5000), a, 1, '"é"')""",
    )
    pair.copy_over()
    pair.assert_same("SELECT HEX(a), CRC32(b), c, e, j FROM t")


def test_limits_for_applications_do_not_apply(pair: Pair) -> None:
    pair.run(
        "CREATE TABLE a (id INT PRIMARY KEY, v CHAR(200))",
        "CREATE TABLE b (id INT)",
        "INSERT INTO a VALUES (1, REPEAT('x', 200))",
        *(f"INSERT INTO a SELECT id + {2**power}, v FROM a" for power in range(14)),
    )
    limit = {"max_statement_time": 0.005} if pair.is_mariadb else {"max_execution_time": 5}
    mode = f"ANSI,NO_BACKSLASH_ESCAPES{',EMPTY_STRING_IS_NULL' if pair.is_mariadb else ''}"
    limits = {"sql_select_limit": 1, "max_join_size": 10, "sql_mode": mode, **limit}
    with global_settings(pair.source, **limits, sql_quote_show_create=0, net_write_timeout=1), pair.dump() as dump:
        sql = b"".join(dump.chunks(1 << 20))
        assert dump._session.value("SELECT @@net_write_timeout > 86400") == "1"
    assert pair.load(sql).returncode == 0
    pair.assert_same("SELECT COUNT(*), (SELECT COUNT(*) FROM b), (SELECT COUNT(*) FROM mysql.user) FROM a")
    file = pair.copy.directory / "dump.sql"
    file.write_bytes(sql)
    assert DumpFile.inspect(file, pair.source.flavor, lambda: None).gtids == dump.gtids


def test_values_as_long_as_max_allowed_packet_load_in_short_statements(pair: Pair) -> None:
    pair.run(
        "CREATE TABLE t (id INT, a LONGBLOB, b LONGTEXT CHARACTER SET latin1, j JSON)",
        "INSERT INTO t VALUES (1, 'a', 'b', '1'), (2, REPEAT(X'ff00', 8500000), REPEAT('é', 2000000), "
        "JSON_ARRAY(REPEAT('😀', 300000))), (3, NULL, REPEAT('\\n', 300000), NULL)",
    )
    with (
        global_settings(pair.source, max_allowed_packet=17 << 20),
        global_settings(pair.copy, max_allowed_packet=17 << 20),
    ):
        pair.copy_over()
        pair.assert_same("SELECT id, CRC32(a), CRC32(b), CRC32(j) FROM t")
    assert max(map(len, pair.sql.splitlines())) < 4 << 20
    with global_settings(pair.copy, max_allowed_packet=4 << 20):
        assert b"raise max_allowed_packet to 17000000" in pair.load(pair.sql).stderr


def test_dump_with_fewer_rows_than_its_fingerprint_fails(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    pair.run("CREATE TABLE t (id INT)", "INSERT INTO t VALUES (1), (2)")
    select = RowWriter._select

    def select_one(writer: RowWriter):
        writer._from += " LIMIT 1"
        return select(writer)

    monkeypatch.setattr(RowWriter, "_select", select_one)
    with pair.dump() as dump, refused(Reason.COPY, naming=("1 rows of shop.t,", "counts 2")):
        list(dump.chunks(1 << 20))
    assert dump.fingerprints is None
