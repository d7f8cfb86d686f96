"""Fingerprints see every change to a server's data, and nothing else, on every server release."""

import math
from contextlib import closing
from dataclasses import replace

import pytest

from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.errors import QueryError
from kingbus_node.dbserver.fingerprints import tables
from kingbus_node.dbserver.fingerprints.compare import Findings, Pair, compare_with_stored, locate_rows
from kingbus_node.dbserver.fingerprints.model import SPELLED_BY_SERIES, Kind, ObjectName, Part, digest, everything
from kingbus_node.dbserver.fingerprints.snapshot import Snapshot
from kingbus_node.dbserver.fingerprints.stored import decode_fingerprints, encode_fingerprints
from kingbus_node.dbserver.fingerprints.take import take_fingerprints
from kingbus_node.demo.servers.releases import RELEASES
from kingbus_node.demo.waiting import wait_until
from kingbus_node.util.addresses import Address


class Testbed:
    """A server whose database `d` is the test's own."""

    __test__ = False

    def __init__(self, server):
        self.server = server
        self.dialect = server_dialect(server)

    def sql(self, *statements):
        return self.server.sql("USE d", "SET sql_mode = 'ALLOW_INVALID_DATES', time_zone = '+00:00'", *statements)

    def snapshot(self, user="root", **options):
        snapshot = Snapshot(lambda: connect(self.server, user), **options)
        snapshot.begin()
        return snapshot

    def take(self, scope=everything, user="root"):
        with self.snapshot(user) as snapshot:
            return decode_fingerprints(encode_fingerprints(take_fingerprints(snapshot, scope)))

    def compare(self, stored, scope=everything):
        with self.snapshot(connections=2) as snapshot:
            return compare_with_stored(stored, snapshot, scope).differences

    def changes(self, *statements):
        """Return the differences that the statements make."""
        stored = self.take()
        self.sql(*statements)
        return self.compare(stored)


def connect(server, user="root"):
    return Login(user).connect(Address("127.0.0.1", server.port))


def server_dialect(server):
    with closing(connect(server)) as connection:
        return connection.dialect


def only_tables(*names):
    return {ObjectName.of_table("d", name) for name in names}.__contains__


def compare_snapshots(expected, actual, scope=everything):
    """Compare the tables of two snapshots, and name the rows that differ, as `replicas verify` does."""
    findings, located = Findings(expected.dialect, actual.dialect), {}
    originals, copies = (tables.Catalog(side, scope, expected.dialect, actual.dialect) for side in (expected, actual))
    for name in findings.compare_tables(originals.types, copies.types):
        original, copy = originals.open(name), copies.open(name)
        findings.compare_definitions(name, original.digests, copy.digests)
        chunks = original.finish(list(original.start_chunks()))
        pairs = [Pair(keys, sums, copy.wait(copy.start(keys))) for keys, sums in chunks]
        findings.compare_rows(copy, pairs)
        located[name] = tuple(locate_rows(original, copy, [pair for pair in pairs if pair.expected != pair.actual]))
    result = findings.result()
    return replace(result, differences=[replace(one, ranges=located[one.name]) for one in result.differences])


def texts(differences):
    return [str(difference) for difference in differences]


@pytest.fixture(scope="module", params=RELEASES)
def server(request, module_pool):
    server = module_pool.server(request.param)
    yield server
    server.kill()


@pytest.fixture
def bed(server):
    server.sql("DROP DATABASE IF EXISTS d", "CREATE DATABASE d CHARSET utf8mb4")
    return Testbed(server)


def test_backtick_in_the_name_of_a_foreign_key_is_read_as_every_release_would(bed, monkeypatch):
    key = "CONSTRAINT `a``b` FOREIGN KEY (up) REFERENCES `t` (`id`)"
    bed.sql(f"CREATE TABLE t (id INT PRIMARY KEY, up INT, {key})")
    with bed.snapshot() as snapshot:
        table = tables.Catalog(snapshot, everything, bed.dialect).open(ObjectName.of_table("d", "t"))
    assert table.has_snapshots  # its engine comes after that name
    with monkeypatch.context() as earlier_release:
        earlier_release.setattr(tables, "escape_key_names", str)
        stored = bed.take()
    assert bed.compare(stored) == ()


def neighbours(value):
    return "DOUBLE", f"{value:.17e}", f"{math.nextafter(value, 0):.17e}"


VALUES = {
    "letter case": ("VARCHAR(9)", "'a'", "'A'"),
    "trailing space": ("VARCHAR(9)", "'a'", "'a '"),
    "NULL and empty": ("VARCHAR(9)", "NULL", "''"),
    "NULL and zero": ("INT", "NULL", "0"),
    "NULL and zero date": ("DATE", "NULL", "'0000-00-00'"),
    "zero byte": ("VARBINARY(9)", "X'00'", "X'0000'"),
    "undefined byte": ("VARCHAR(9) CHARSET cp1251", "_cp1251 X'98'", "'?'"),
    "wide characters": ("VARCHAR(9) CHARSET utf16", "'😀'", "'😁'"),
    "end of a blob": ("LONGBLOB", "CONCAT(REPEAT('x', 100000), 'a')", "CONCAT(REPEAT('x', 100000), 'b')"),
    "float": ("FLOAT", "1", "1.0000001"),
    "float with decimals": ("FLOAT(12, 8)", "1", "1.0000001"),
    "double": neighbours(0.1),
    "long double": neighbours(-1.2345678901234567e-4),
    "tiny double": neighbours(-1.2345678901234567e-300),
    "huge double": neighbours(-1.2345678901234567e300),
    "sign of a tiny double": ("DOUBLE", "5e-324", "-5e-324"),
    "decimal": ("DECIMAL(65, 30)", f"{'9' * 35}.{'0' * 29}1", f"{'9' * 35}.{'0' * 29}2"),
    "bigint": ("BIGINT UNSIGNED", str(2**64 - 1), str(2**64 - 2)),
    "bit": ("BIT(64)", str(2**64 - 1), str(2**64 - 2)),
    "year": ("YEAR", "0", "2000"),
    "invalid date": ("DATE", "'2021-02-30'", "'2021-03-02'"),
    "microsecond": ("TIMESTAMP(6) NULL", "'2021-01-01 00:00:00.000001'", "'2021-01-01'"),
    "negative time": ("TIME(6)", "'-00:00:00.000001'", "'00:00:00.000001'"),
    "invalid enum": ("ENUM('', 'a')", "1", "'neither'"),
    "emoji in enum": ("ENUM('😀', '😁') COLLATE utf8mb4_bin", "1", "2"),
    "set": ("SET('', 'a')", "0", "1"),
    "json": ("JSON", "'{\"a\": 1}'", '\'{"a": "1"}\''),
    "geometry": ("GEOMETRY", "ST_GeomFromText('POINT(1 1)')", "ST_GeomFromText('POINT(1 1)', 3857)"),
}


def special_values(dialect):
    if dialect.is_mariadb:
        yield "uuid", ("UUID", f"'{'1' * 32}'", f"'{'1' * 31}2'")
        yield "inet6", ("INET6", "'::1'", "'::2'")
        yield "compressed", ("TEXT COMPRESSED", "REPEAT('a', 500)", "REPEAT('A', 500)")
    else:
        yield "sign of zero", ("DOUBLE", "0e0", "-0e0")
    if dialect.version >= ((11, 7) if dialect.is_mariadb else (9,)):
        yield "vector", ("VECTOR(1)", "X'0000803F'", "X'0100803F'")
    if dialect.version >= (8,):
        yield "invisible", ("INT INVISIBLE", "1", "2")


def test_smallest_change_to_a_value_is_seen(bed):
    values = VALUES | dict(special_values(bed.dialect))
    columns = ", ".join(f"`{name}` {kind}" for name, (kind, _, _) in values.items())
    bed.sql(
        f"CREATE TABLE t (id INT PRIMARY KEY, {columns})",
        f"INSERT INTO t SET id = 1, {', '.join(f'`{name}` = {old}' for name, (_, old, _) in values.items())}",
    )
    scope = only_tables("t")
    unseen = []
    with bed.snapshot() as snapshot:
        for name, (_, _, new) in values.items():
            stored = take_fingerprints(snapshot, scope)
            bed.sql(f"UPDATE t SET `{name}` = {new}")
            snapshot.begin()
            if texts(compare_with_stored(stored, snapshot, scope).differences) != ["table d.t has other values"]:
                unseen.append(name)
    assert unseen == []


def test_values_that_change_places_are_seen(bed):
    before_and_after = {
        "between_columns": ("(1, 'ab', 'c')", "(1, 'a', 'bc')"),
        "between_rows": ("(1, 'a', ''), (2, 'b', '')", "(1, 'b', ''), (2, 'a', '')"),
        "null_moves": ("(1, NULL, 'a')", "(1, 'a', NULL)"),
        "repeated_rows": ("(1, '', ''), (1, '', '')", "(2, '', ''), (2, '', '')"),
    }
    for name, (rows, _) in before_and_after.items():
        bed.sql(f"CREATE TABLE {name} (id INT, a VARCHAR(5), b VARCHAR(5))", f"INSERT INTO {name} VALUES {rows}")
    differences = bed.changes(
        *(f"DELETE FROM {name}" for name in before_and_after),
        *(f"INSERT INTO {name} VALUES {rows}" for name, (_, rows) in before_and_after.items()),
    )
    assert texts(differences) == [f"table d.{name} has other values" for name in before_and_after]


def test_stored_generated_column_is_data(bed):
    bed.sql("CREATE TABLE t (at TIMESTAMP NULL, day DATE AS (DATE(at)) STORED)")
    insert = "INSERT INTO t (at) VALUES (FROM_UNIXTIME(80000))"
    bed.sql(insert)
    assert texts(bed.changes("DELETE FROM t", "SET time_zone = '+09:00'", insert)) == ["table d.t has other values"]


def test_equal_data_has_the_same_fingerprint_on_every_release(bed):
    """Backups have these numbers. If they must change, so must `stored.VERSION`."""
    values = {name: value for name, value in VALUES.items() if name != "json"}  # MariaDB's is a text
    columns = ", ".join(f"`{name}` {kind}" for name, (kind, _, _) in values.items())
    bed.sql(
        f"CREATE TABLE t (id INT PRIMARY KEY, {columns})",
        f"INSERT INTO t VALUES (1, {', '.join(old for _, old, _ in values.values())})",
        f"INSERT INTO t VALUES (2, {', '.join(new for _, _, new in values.values())})",
        "CREATE TABLE u (id INT(11) NOT NULL, name CHAR(3) CHARSET utf8 DEFAULT 'x' COMMENT 'y', KEY k (name, id), "
        "KEY i (id), CONSTRAINT f FOREIGN KEY (id) REFERENCES t (id) ON DELETE RESTRICT ON UPDATE CASCADE)",
        "CREATE TABLE b (v VARBINARY(3) DEFAULT 'a', e ENUM('a', X'FF') CHARSET binary DEFAULT 'a')",
        "CREATE FUNCTION f (a INT) RETURNS INT DETERMINISTIC RETURN a + 1",
        "CREATE TRIGGER g BEFORE INSERT ON u FOR EACH ROW SET NEW.id = 1",
    )
    objects = bed.take().objects
    assert objects[ObjectName.of_table("d", "t")].total == (2, 6971084339)
    portable = [
        [name.label, part, value]
        for name in sorted(objects)
        for part, value in sorted(objects[name].definition.items())
        if name.name in ("u", "b", "f", "g") and part not in {*SPELLED_BY_SERIES, Part.COLLATIONS}
    ]
    assert digest(portable) == "2c27db9298509256"


@pytest.mark.parametrize("server", ["mariadb-11.8"], indirect=True)
def test_row_that_ends_in_2038_is_not_current_on_a_server_whose_time_ends_later(bed):
    insert = "INSERT INTO t (id, row_start, row_end) VALUES (1, '2020-01-01', '{}.999999')"
    loading = "SET system_versioning_insert_history = 1"
    create = "CREATE OR REPLACE TABLE t (id INT PRIMARY KEY) WITH SYSTEM VERSIONING"
    bed.sql(create, loading, insert.format("2106-02-07 06:28:15"))
    assert texts(bed.changes(create, loading, insert.format("2038-01-19 03:14:07"))) == ["table d.t has other values"]


def test_row_order_row_format_and_counters_make_no_difference(bed):
    bed.sql(
        "CREATE TABLE heap (a INT, b CHAR(9), KEY x (a), KEY y (b)) ROW_FORMAT = COMPACT",
        "INSERT INTO heap VALUES (1, 'a'), (2, 'b'), (2, 'b')",
        "CREATE TABLE counted (id INT PRIMARY KEY AUTO_INCREMENT)",
        "CREATE EVENT e ON SCHEDULE EVERY 1 DAY STARTS '2037-01-01' DO DO 1",
        "CREATE PROCEDURE p () SELECT /* a comment */ 1",
    )
    differences = bed.changes(
        "DROP TABLE heap",
        "CREATE TABLE heap (a INT, b CHAR(9), KEY y (b), KEY x (a)) ROW_FORMAT = COMPRESSED KEY_BLOCK_SIZE = 4",
        "INSERT INTO heap VALUES (2, 'b'), (1, 'a'), (2, 'b')",
        "ALTER TABLE counted AUTO_INCREMENT = 50",
        f"ALTER EVENT e {bed.dialect.disable_on_replica}",
        "DROP PROCEDURE p",
        "CREATE PROCEDURE p () SELECT 1",
    )
    assert differences == ()


def test_global_settings_and_a_reading_account_make_no_difference(bed):
    bed.sql(
        "CREATE TABLE t (id INT PRIMARY KEY, c CHAR(9) DEFAULT 'é', at TIMESTAMP NULL DEFAULT '2020-01-01')",
        "CREATE TABLE u (id INT, FOREIGN KEY (id) REFERENCES t (id))",
        "INSERT INTO t (id) VALUES (1), (2), (3)",
        "CREATE FUNCTION f () RETURNS INT DETERMINISTIC RETURN 1",
        "CREATE VIEW v AS SELECT f(), c FROM t",
        "CREATE USER IF NOT EXISTS reader",
        "GRANT SELECT, SHOW VIEW, TRIGGER, EVENT ON *.* TO reader",
    )
    settings = {
        "sql_mode": "'ANSI,PAD_CHAR_TO_FULL_LENGTH,NO_BACKSLASH_ESCAPES'",
        "time_zone": "'+09:00'",
        "init_connect": "'SET NAMES latin1, autocommit = 0'",
        "sql_quote_show_create": "0",
        bed.dialect.time_limit_variable: "0.000001" if bed.dialect.is_mariadb else "1",
        "max_join_size": "1",
        "sql_select_limit": "1",
    }
    with closing(connect(bed.server)) as admin:
        admin.query(f"SET {', '.join(f'GLOBAL {name} = {value}' for name, value in settings.items())}")
        try:
            stored = bed.take(user="reader")
        finally:
            admin.query(f"SET {', '.join(f'GLOBAL {name} = DEFAULT' for name in settings)}")
    assert stored.row_counts() == {("d", "t"): 3, ("d", "u"): 0}
    assert stored == bed.take()


def test_change_to_a_table_definition_names_its_part(bed):
    bed.sql(
        "CREATE TABLE parent (id INT PRIMARY KEY)",
        "CREATE TABLE t (id INT PRIMARY KEY, a INT, b VARCHAR(5) DEFAULT 'x', c INT AS (a + 1) VIRTUAL, KEY (a))",
    )
    changes = [
        ("MODIFY a INT UNSIGNED", Part.COLUMNS),
        ("MODIFY b VARCHAR(5) DEFAULT 'X'", Part.DEFAULTS),
        ("MODIFY b VARCHAR(5) COLLATE utf8mb4_bin DEFAULT 'X'", Part.COLLATIONS),
        ("MODIFY c INT AS (a + 2) VIRTUAL", Part.EXPRESSIONS),
        ("ADD UNIQUE (id, b(2))", Part.INDEXES),
        ("COMMENT 'new'", Part.OPTIONS),
        ("ADD CONSTRAINT f FOREIGN KEY (id) REFERENCES parent (id)", Part.FOREIGN_KEYS),
        ("DROP FOREIGN KEY f", Part.FOREIGN_KEYS),
        ("PARTITION BY HASH (id) PARTITIONS 2", Part.PARTITIONING),
        ("REMOVE PARTITIONING", Part.PARTITIONING),
        ("ENGINE MyISAM", Part.ENGINE),
    ]
    if bed.dialect.version >= (8,):
        changes.append(("ADD CHECK (a > 0)", Part.CHECKS))
    found = [(change, *[one.parts for one in bed.changes(f"ALTER TABLE t {change}")]) for change, _ in changes]
    assert found == [(change, (part,)) for change, part in changes]


def test_change_to_a_view_a_program_or_an_account_is_named(bed):
    def create(text, number):
        return (
            f"CREATE VIEW v AS SELECT id + {number} AS n FROM t",
            f"CREATE FUNCTION f () RETURNS TEXT DETERMINISTIC RETURN 'it''s # {text}'",
            f"CREATE PROCEDURE p (a CHAR({number})) SELECT a",
            f"CREATE TRIGGER g BEFORE INSERT ON t FOR EACH ROW SET @a = '{text}'",
            f"CREATE EVENT e ON SCHEDULE EVERY {number} DAY STARTS '2037-01-01' DO DO 1",
        )

    bed.sql("CREATE TABLE t (id INT)", "CREATE TABLE gone (id INT)", *create("😀", 1), "CREATE USER a, b, c")
    differences = bed.changes(
        *("DROP VIEW v", "DROP FUNCTION f", "DROP PROCEDURE p", "DROP TRIGGER g", "DROP EVENT e", *create("😁", 2)),
        *("RENAME TABLE gone TO added", "ALTER USER a IDENTIFIED BY 'secret'", "GRANT SELECT (id) ON t TO b"),
        "ALTER USER c PASSWORD EXPIRE",
    )
    bed.sql("DROP USER a, b, c")
    assert texts(differences) == [
        "table d.added should not exist",
        "table d.gone is missing",
        "account 'a'@'%' has another definition (login)",
        "account 'b'@'%' has another definition (privileges)",
        "account 'c'@'%' has another definition (login)",
        "event d.e has another definition (schedule)",
        "function d.f has another definition (body)",
        "procedure d.p has another definition (parameters)",
        "trigger d.g has another definition (body)",
        "view d.v has another definition (query)",
    ]


def test_view_equals_its_copy_from_show_create(bed):
    bed.sql(
        "CREATE TABLE t (Id INT, a CHAR(5), b CHAR(5))",
        "CREATE USER IF NOT EXISTS owner",
        "GRANT ALL ON d.* TO owner",
        "CREATE DEFINER = owner VIEW joined AS SELECT t.Id, (SELECT MAX(b) FROM t) AS m FROM t, t AS u ORDER BY 1",
        "CREATE VIEW converted AS SELECT CONCAT(a, b) AS ab FROM t",
        "ALTER TABLE t CHANGE Id id INT, MODIFY a CHAR(5) CHARSET latin1",
    )
    stored = bed.take()
    shown = [bed.sql(f"SHOW CREATE VIEW {name}")[0][1] for name in ("joined", "converted")]
    # While a dump is loaded, the privileges of a definer are not in effect.
    bed.sql("DROP VIEW joined, converted", *shown, "DROP USER owner")
    assert bed.compare(stored, lambda name: name.kind is Kind.VIEW) == ()


def test_stale_view_equals_only_a_stale_one(bed):
    stale = ("CREATE TABLE {0} (a INT)", "CREATE OR REPLACE VIEW v AS SELECT a FROM {0}", "DROP TABLE {0}")
    bed.sql(*(statement.format("t") for statement in stale))
    stand_in = [statement.format("stand_in") for statement in stale]
    assert bed.changes(*stand_in) == ()
    bed.sql("CREATE TABLE t (a INT, b INT)", "ALTER DEFINER = nobody VIEW v AS SELECT a FROM t", "ALTER TABLE t DROP a")
    assert bed.changes(*stand_in) == ()
    assert [one.name.label for one in bed.changes("CREATE OR REPLACE VIEW v AS SELECT 1 AS a")] == ["view d.v"]


def test_view_that_mariadb_breaks_with_its_character_set_is_stale(bed):
    bed.sql(
        "CREATE DATABASE größe",
        "USE größe",
        "CREATE TABLE t (a INT)",
        "SET NAMES cp1251",
        "CREATE VIEW v AS SELECT a FROM t",
    )
    stand_in = ("CREATE TABLE gone (a INT)", "CREATE OR REPLACE VIEW v AS SELECT a FROM gone", "DROP TABLE gone")
    differences = bed.changes("USE größe", *stand_in)
    bed.sql("DROP DATABASE größe")
    assert len(differences) == (0 if bed.dialect.is_mariadb or bed.dialect.version < (8,) else 1)  # 5.7 breaks it too


KEYS = {
    "number": ("k BIGINT", "k", "n * 1000 - 9000", "k = 8000"),
    "text": ("k VARCHAR(9)", "k", "CONCAT(IF(n % 2, 'é', 'F'), n, '''')", "k = 'é17'''"),
    "wide_text": ("k CHAR(9) CHARSET ucs2", "k", "n", "k = X'00310037'"),
    "bytes": ("k BINARY(2)", "k", "CHAR(255, n)", "k = X'FF11'"),
    "invalid_date": ("k DATE", "k", "CONCAT('2021-02-', n)", "k = '2021-02-17'"),
    "moment": ("k TIMESTAMP(3) DEFAULT 0", "k", "FROM_UNIXTIME(n + 0.5)", "k = '1970-01-01 00:00:17.500'"),
    "enum_first": ("k ENUM('z', 'a', 'm')", "k, id", "n % 3 + 1", "(k, id) = ('m', 17)"),
    "descending": ("k DECIMAL(3, 1)", "k DESC, id", "n % 4 / 2", "(k, id) = (0.5, 17)"),
    "bits": ("k BIT(9)", "k", "n", "k = 17"),
}


def test_difference_has_its_key_range_for_every_kind_of_key(bed, monkeypatch):
    monkeypatch.setattr(tables, "CHUNK_ROWS", 7)
    numbers = " UNION ".join(f"SELECT {number} AS n" for number in range(1, 32))
    for name, (column, key, value, _) in KEYS.items():
        bed.sql(
            f"CREATE TABLE {name} ({column}, id INT, v INT, PRIMARY KEY ({key}))",
            f"INSERT INTO {name} SELECT {value}, n, 0 FROM ({numbers}) numbers",
        )
    with bed.snapshot() as before:
        stored = take_fingerprints(before)
        bed.sql(*(f"UPDATE {name} SET v = 1 WHERE id = 17" for name in KEYS))
        with bed.snapshot(connections=2) as after:
            rows = {one.name.name: one.ranges for one in compare_snapshots(before, after).differences}
    sizes = {name: [chunk.sum.rows for chunk in stored.objects[ObjectName.of_table("d", name)].chunks] for name in KEYS}
    assert sizes == {name: [7, 7, 7, 7, 3] for name in KEYS}
    assert rows == {name: (row,) for name, (*_, row) in KEYS.items()}
    ranges = {one.name.name: one.ranges for one in bed.compare(stored)}
    assert (ranges.keys(), ranges["number"]) == (KEYS.keys(), ("k > 5000 and k <= 12000",))


def test_missing_and_extra_rows_are_named(bed, monkeypatch):
    monkeypatch.setattr(tables, "CHUNK_ROWS", 4)
    rows = ", ".join(f"({number})" for number in range(10, 200, 10))
    bed.sql("CREATE TABLE t (id INT PRIMARY KEY)", f"INSERT INTO t VALUES {rows}")
    with bed.snapshot() as before:
        bed.sql("DELETE FROM t WHERE id = 80", "INSERT INTO t VALUES (1), (999)")
        with bed.snapshot() as after:
            differences = compare_snapshots(before, after).differences
    assert texts(differences) == ["table d.t has 20 rows instead of 19, at id = 1, at id = 80, at id = 999"]


def test_rows_are_counted_once_whatever_the_key(bed, monkeypatch):
    monkeypatch.setattr(tables, "CHUNK_ROWS", 2)
    keys = {
        "floating": "k FLOAT, PRIMARY KEY (k)",
        "prefix": "k TEXT, PRIMARY KEY (k(3))",
        "nullable": "k INT, UNIQUE (k)",
        "leading_part": "a INT DEFAULT 1, k DOUBLE, PRIMARY KEY (a, k)",
        "odd_bytes": "k CHAR(3) CHARSET cp1250 COLLATE cp1250_bin, PRIMARY KEY (k)",
    }
    for name, columns in keys.items():
        rows = ", ".join(f"(X'8{number}')" if name == "odd_bytes" else f"({number})" for number in range(5))
        bed.sql(f"CREATE TABLE {name} ({columns})", f"INSERT INTO {name} (k) VALUES {rows}")
    stored = bed.take()
    assert stored.row_counts() == {("d", name): 5 for name in keys}
    assert bed.compare(stored) == ()


def test_only_tables_with_rows_of_their_own_are_read(bed):
    bed.sql(
        "CREATE TABLE plain (id INT)",
        "CREATE TABLE part (id INT) ENGINE MyISAM",
        "CREATE TABLE merged (id INT) ENGINE MERGE UNION (part)",
        "CREATE TABLE volatile (id INT PRIMARY KEY) ENGINE MEMORY",
    )
    assert bed.take().row_counts().keys() == {("d", "plain"), ("d", "part"), ("d", "volatile")}
    with bed.snapshot() as snapshot:
        catalog = tables.Catalog(snapshot, everything, bed.dialect)
        opened = [catalog.open(name) for name in sorted(catalog.types)]
    assert [table.name.name for table in opened if table.has_rows and not table.has_snapshots] == ["part", "volatile"]


@pytest.mark.parametrize("server", [name for name in RELEASES if name.startswith("mariadb")], indirect=True)
def test_history_is_data_but_the_position_of_a_sequence_is_not(bed):
    bed.sql("CREATE TABLE t (id INT PRIMARY KEY) WITH SYSTEM VERSIONING", "CREATE SEQUENCE s", "CREATE SEQUENCE u")
    bed.sql("SET timestamp = 1000", "INSERT INTO t VALUES (1), (2)", "SET timestamp = 2000", "DELETE FROM t LIMIT 1")
    # The same on both releases, though the end of time has moved between them.
    assert bed.take().objects[ObjectName.of_table("d", "t")].total == (2, 5645831874)
    assert texts(bed.changes("DELETE HISTORY FROM t", "DO NEXTVAL(s)", "ALTER SEQUENCE u INCREMENT 2")) == [
        "table d.t has 1 row instead of 2",
        "table d.u has another definition (options)",
    ]


@pytest.mark.parametrize("server", [name for name in RELEASES if name.startswith("mariadb")], indirect=True)
def test_order_of_column_attributes_makes_no_difference(bed):
    bed.sql("CREATE TABLE t (id INT AUTO_INCREMENT INVISIBLE PRIMARY KEY, a INT INVISIBLE DEFAULT 3, b INT)")
    definition = bed.take().objects[ObjectName.of_table("d", "t")].definition
    assert definition[Part.COLUMNS] == digest(
        [
            ["id", "", "int", "auto_increment", "invisible", "not", "null"],
            ["a", "", "int", "invisible"],
            ["b", "", "int"],
        ]
    )


def test_snapshot_keeps_its_rows_but_no_lock_on_a_table(bed):
    bed.sql("CREATE TABLE t (id INT PRIMARY KEY)", "CREATE TABLE u (id INT)", "INSERT INTO t VALUES (1)")
    with bed.snapshot(connections=2) as snapshot:
        stored = take_fingerprints(snapshot)
        bed.sql("INSERT INTO t VALUES (2)", "SET lock_wait_timeout = 5", "LOCK TABLES t WRITE")
        assert take_fingerprints(snapshot) == stored
        bed.sql("ALTER TABLE u ADD b INT, ALGORITHM = COPY")
        with pytest.raises(QueryError, match=r"cannot read table d\.u") as raised:
            take_fingerprints(snapshot)
    assert raised.value.code == 1412


def test_snapshots_write_nothing_to_the_binlog(bed):
    bed.sql("CREATE TABLE t (id INT)", "CREATE USER IF NOT EXISTS reader", "GRANT SELECT ON *.* TO reader")
    before = bed.sql(bed.dialect.show_binlog_status)
    with bed.snapshot("reader") as snapshot:  # an account that cannot turn the binlog off
        for _ in range(2):
            snapshot.begin()
            take_fingerprints(snapshot)
    assert bed.sql(bed.dialect.show_binlog_status) == before


def test_interrupted_statement_ends_on_the_server(bed):
    def waiting():
        return bed.server.value("SELECT COUNT(*) FROM information_schema.PROCESSLIST WHERE STATE LIKE '%metadata lock'")

    def tick(_done, _total):
        if waiting():
            raise InterruptedError

    bed.sql("CREATE TABLE t (id INT)")
    with closing(connect(bed.server)) as holder:
        holder.query("LOCK TABLES d.t WRITE")
        with pytest.raises(InterruptedError), bed.snapshot(tick=tick) as snapshot:
            take_fingerprints(snapshot)
        wait_until(lambda: not waiting(), 30, "the statement's end")


@pytest.mark.parametrize("server", ["mysql-5.7"], indirect=True)
def test_other_series_has_the_same_rows_but_another_default_collation(bed, pool):
    newer = pool.server("mysql-8.4")
    newer.sql("CREATE DATABASE d CHARSET utf8mb4")
    copy = Testbed(newer)
    for side, default in ((bed, 1), (copy, 2)):
        side.sql(
            "CREATE TABLE t (id VARCHAR(5) PRIMARY KEY, j JSON)",
            """INSERT INTO t VALUES ('a', '[1.0, {"b": 2e0}]')""",
            f"CREATE TABLE u (id INT DEFAULT {default})",
        )
    with bed.snapshot() as expected, copy.snapshot() as actual:
        result = compare_snapshots(expected, actual, only_tables("t", "u"))
    assert texts(result.differences) == [
        "table d.t has another definition (collations)",
        "table d.u has another definition (defaults, collations)",
    ]
    assert result.not_compared == ()
