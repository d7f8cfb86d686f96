"""``kingbus binlogs search`` on the binlogs of real sources, through a node and through its archive."""

import base64
import json
import subprocess
import time
import uuid
from dataclasses import dataclass
from functools import partial

import pymysql
import pytest
from support.clients.logged_rows import logged_rows
from support.commands import KINGBUS
from support.jobs.archives import wait_archived
from support.testbeds.chain import Chain
from support.workloads.workload import Workload
from unit.cli.runner import kingbus

from kingbus_node.binlog.collations import COLLATION_OF, codec_of
from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.instance import text
from kingbus_node.demo.waiting import wait_until

RELEASES = [
    "mysql-8.4",
    "mariadb-10.11",
    *(pytest.param(name, marks=pytest.mark.long) for name in ("mysql-5.7", "mysql-8.0", "mysql-9.7", "mariadb-11.8")),
]

COLUMNS = [  # the type, a value in SQL, and what the search shows for it
    ("YEAR", "2155", 2155),
    ("TINYINT", "-128", -128),
    ("TINYINT UNSIGNED", "255", 255),
    ("BIT(10)", "b'1000000001'", "1000000001"),
    ("SMALLINT", "-300", -300),
    ("MEDIUMINT", "-8388608", -8388608),
    ("DECIMAL(30,11)", "-1234567890123456789.00000000012", "-1234567890123456789.00000000012"),
    ("INT UNSIGNED", "4294967295", 4294967295),
    ("FLOAT", "1.1", 1.1),
    ("BIGINT", "-5", -5),
    ("DOUBLE", "-2.5e300", -2.5e300),
    ("BIGINT UNSIGNED", "18446744073709551615", 18446744073709551615),
    ("DECIMAL(2,2)", "0.05", "0.05"),
    ("DECIMAL(9,0)", "100", "100"),
    ("DATE", "'2026-02-28'", "2026-02-28"),
    ("TIME", "'-838:59:59'", "-838:59:59"),
    ("TIME(1)", "'-00:00:00.5'", "-00:00:00.5"),
    ("TIME(4)", "'-01:02:03.0405'", "-01:02:03.0405"),
    ("TIME(6)", "'100:02:03.000004'", "100:02:03.000004"),
    ("DATETIME", "'0000-00-00 00:00:00'", "0000-00-00 00:00:00"),
    ("DATETIME(3)", "'9999-12-31 23:59:59.012'", "9999-12-31 23:59:59.012"),
    ("TIMESTAMP(6) NULL", "'2026-12-22 14:03:07.000001'", "2026-12-22 14:03:07.000001"),
    ("POINT", "POINT(0, 0)", "base64:" + base64.b64encode(bytes(4) + b"\1\1" + bytes(19)).decode()),
    ("CHAR(5) CHARSET latin1", "'zwölf'", "zwölf"),
    ("ENUM('a', 'ü') CHARSET latin1", "'ü'", "ü"),
    ("CHAR(255)", "REPEAT('😀', 255)", "😀" * 255),
    ("SET('x', 'y', 'z')", "'x,z'", ["x", "z"]),
    ("VARCHAR(20) CHARSET sjis", "'表示'", "表示"),
    ("VARCHAR(300)", "CONCAT(CHAR(27), '[2J', CHAR(10))", "\x1b[2J\n"),
    ("VARCHAR(9) CHARSET utf16", "'zwölf'", "zwölf"),
    ("VARBINARY(9)", "X'ff00'", "base64:/wA="),
    ("TINYTEXT CHARSET cp1251", "'да'", "да"),
    ("TEXT", "''", ""),
    ("MEDIUMBLOB", "REPEAT('m', 70000)", "m" * 70000),
    ("LONGTEXT", "NULL", None),
]
DOCUMENT = {"a": [1, -70000, 2**63, 2.5, None, True, "ü" * 200, {}], "long": {"b": ["x" * 70000, 70000, -1]}}
DOCUMENT_TEXT = json.dumps(DOCUMENT, ensure_ascii=False)


@dataclass
class Searched:
    """A source, and a node with an archive."""

    chain: Chain
    release: str

    @property
    def is_mariadb(self):
        return self.chain.source.flavor is Flavor.MARIADB

    @property
    def is_old(self):
        return self.release == "mysql-5.7"

    def sql(self, *statements):
        return self.chain.source.sql("SET NAMES utf8mb4", "SET sql_mode = '', time_zone = '+00:00'", *statements)

    def inputs(self):
        """Wait until the source's binlogs have arrived, and return the options that select each input."""
        node = self.chain.node
        self.chain.wait_node()
        wait_archived(node)
        admin, config = f"http://127.0.0.1:{node.admin_port}", str(node.directory / "kingbus.yaml")
        return ("--admin", admin, *self.login("nobody")), ("--config", config)

    def login(self, user):
        (file := self.chain.node.directory / f"{user}.cnf").write_text(f"[client]\nuser={user}\n")
        return "--defaults-file", str(file)

    def search_as_root(self, *arguments):
        """Return the JSON output of a search that can ask the source."""
        result = kingbus("binlogs", "search", *arguments, *self.inputs()[0][:2], *self.login("root"), "-o", "json")
        assert (result.exit_code, "cannot read" in result.stderr) == (0, False), (result.stderr, result.exception)
        return json.loads(result.stdout)

    def search(self, *arguments):
        """Return the JSON output, which must be the same for both inputs."""
        results = [kingbus("binlogs", "search", *each, *arguments, "-o", "json") for each in self.inputs()]
        assert [result.exit_code for result in results] == [0, 0], [(each.stderr, each.exception) for each in results]
        cluster, archive = (json.loads(result.stdout) for result in results)
        assert cluster == archive
        return cluster

    def compression(self):
        """Return the statements that turn compression on, and those that turn it off."""
        if self.is_mariadb:
            return ["SET GLOBAL log_bin_compress = ON, log_bin_compress_min_len = 10"], [
                "SET GLOBAL log_bin_compress = OFF"
            ]
        return ([], []) if self.is_old else (["SET binlog_transaction_compression = ON"], [])


@pytest.fixture(scope="module", params=RELEASES)
def searched(request, module_pool, module_directory):
    source = module_pool.server(request.param, {"character-set-server": "utf8mb4", "local-infile": "ON"})
    node = module_pool.node(source, {"archive": {"url": f"file://{module_directory('bucket')}", "interval": "100ms"}})
    yield Searched(Chain(module_pool, Workload(source), node), request.param)
    node.kill()
    source.kill()


def all_types(table, without=""):
    """Return the statements that create a table with a column of each type, and insert one row."""
    kept = {f"c{number} {kind}": value for number, (kind, value, _) in enumerate(COLUMNS) if kind != without}
    return (
        f"CREATE TABLE {table} (id INT PRIMARY KEY AUTO_INCREMENT, {', '.join(kept)}, j JSON, k JSON)",
        f"INSERT INTO {table} VALUES (NULL, {', '.join(kept.values())}, '{DOCUMENT_TEXT}', '[1, 2]')",
    )


def summary(found):
    return [(change["table"], change["kind"], change["rows"]) for change in found]


def test_finds_the_gtid_of_a_mistaken_delete(searched):
    searched.sql(
        "CREATE DATABASE shop", "USE shop", "CREATE TABLE orders (id INT)", "CREATE TABLE ordersx LIKE orders",
        "INSERT INTO orders VALUES (1), (2), (3)", "INSERT INTO ordersx VALUES (1)", "DELETE FROM ordersx",
        "DELETE FROM orders WHERE id > 1", "INSERT INTO orders VALUES (4)",
    )  # fmt: skip
    file = searched.chain.source.binary_logs()[-1]
    (mistake,) = [key for key in logged_rows(searched.chain.source, file) if key[3:] == ("shop.orders", "delete")]
    for each in searched.inputs():
        result = kingbus("binlogs", "search", "--table", "shop.orders", "--type", "delete", "--time", "2h", *each)
        heading, line = (line.split() for line in result.stdout.splitlines())
        assert heading[:7] == ["TIME", "GTID", "FILE", "POSITION", "TABLE", "KIND", "ROWS"]
        assert line[1:] == [*map(str, mistake), "2"]
        assert result.exit_code == 0
        assert "starts before the oldest binlog" in result.stderr
    assert summary(searched.search("--table", "SHOP.order*", "--min-rows", "3", "--type", "insert")) == [
        ("shop.orders", "insert", 3)
    ]
    assert searched.search("--table", "shop.order_") == []


@pytest.mark.long(but="mariadb-10.11")
def test_row_counts_equal_those_of_mysqlbinlog(searched):
    source, (compress, undo) = searched.chain.source, searched.compression()
    searched.sql(
        "FLUSH BINARY LOGS", "CREATE DATABASE counted", "CREATE TABLE counted.small (id INT PRIMARY KEY, n INT)"
    )
    variants = [[], ["SET binlog_row_image = 'MINIMAL'"], ["SET binlog_row_image = 'NOBLOB'"], compress]
    if not (searched.is_mariadb or searched.is_old):
        variants += [[*more, "SET binlog_row_value_options = 'PARTIAL_JSON'"] for more in ([], variants[1], compress)]
    for number, settings in enumerate(variants):
        table = f"counted.t{number}"
        searched.sql(
            *settings, *all_types(table, without="POINT"),  # mysqlbinlog 8.4 gives up on an event with geometry
            f"INSERT INTO {table} (c1, c28, k) VALUES " + ", ".join(["(1, 'x', '[1]')"] * 700),
            f"INSERT INTO {table} () VALUES (), ()", "BEGIN", "INSERT INTO counted.small VALUES (1, 1), (2, NULL)",
            f"UPDATE {table} SET k = JSON_REPLACE(k, '$[0]', 7), c28 = IF(id % 3, NULL, 'y')",
            f"UPDATE {table} t JOIN counted.small s USING (id) SET t.c1 = 9, s.n = 9",
            f"DELETE FROM {table} WHERE id % 2", "DELETE FROM counted.small", "COMMIT",
            *(f"UPDATE {table} SET c1 = 5 WHERE id = {row}" for row in range(2, 60, 2)),
            f"XA START 'x{number}'", f"DELETE FROM {table} WHERE id < 9", f"XA END 'x{number}'",
            f"XA PREPARE 'x{number}'", f"XA COMMIT 'x{number}'", *undo,
        )  # fmt: skip
    if searched.release in ("mysql-8.4", "mysql-9.7"):
        searched.sql("SET gtid_next = 'AUTOMATIC:tagged'", "DELETE FROM counted.t0")
    first = source.binary_logs()[-1]
    searched.sql(
        "SET GLOBAL binlog_checksum = 'NONE'", "DELETE FROM counted.t1", "SET GLOBAL binlog_checksum = 'CRC32'"
    )
    files = source.binary_logs()
    expected = [
        (*key, rows) for file in files[files.index(first) : -1] for key, rows in logged_rows(source, file).items()
    ]
    assert len(expected) > 140

    def found(*arguments):
        names = ("gtid", "file", "position", "table", "kind", "rows")
        return [tuple(map(change.get, names)) for change in searched.search(*arguments) if change["kind"] != "ddl"]

    assert found("--table", "counted.*") == expected
    assert found("--table", "counted.t3", "--type", "delete") == [
        e for e in expected if e[3:5] == ("counted.t3", "delete")
    ]
    with_rows = [each for each in searched.search("--table", "counted.*", "--rows") if each["kind"] != "ddl"]
    assert [len(each["changes"]) for each in with_rows] == [each[-1] for each in expected]
    assert not [row for each in with_rows for row in each["changes"] if "error" in row]
    assert sum(each["xa_prepare"] for each in with_rows) == len(variants)


def test_rows_show_the_values_of_every_type(searched):
    full = [] if searched.is_old else ["SET GLOBAL binlog_row_metadata = 'FULL'"]
    searched.sql(*full, "CREATE DATABASE shown", *all_types("shown.t"))
    (found,) = searched.search("--table", "shown.t", "--type", "insert", "--rows")
    (row,) = found["changes"]
    assert found["rows"] == 1
    expected = {"id": 1, **{f"c{number}": shown for number, (_, _, shown) in enumerate(COLUMNS)}}
    expected |= {"j": DOCUMENT_TEXT, "k": "[1, 2]"} if searched.is_mariadb else {"j": DOCUMENT, "k": [1, 2]}
    if searched.is_old:  # it logs no names, signedness, character sets or members
        for name, bits in {"c1": 8, "c2": 8, "c4": 16, "c5": 24, "c7": 32, "c9": 64, "c11": 64}.items():
            unsigned = expected[name] % (1 << bits)
            expected[name] = {"if_signed": unsigned - (1 << bits), "if_unsigned": unsigned}
        expected |= {"c24": 2, "c25": {"if_utf8": expected["c25"]}, "c26": 5, "c29": "base64:AHoAdwD2AGwAZg=="}
        expected |= {"c23": "base64:enf2bGY=", "c27": "base64:lVyOpg==", "c31": "base64:5OA="}
        expected = {f"@{number}": value for number, value in enumerate(expected.values(), 1)}
    assert row == {"values": expected}
    printed = kingbus("binlogs", "search", "--table", "shown.t", "--type", "insert", "--rows", *searched.inputs()[0])
    assert json.loads(printed.stdout.splitlines()[2]) == row
    assert "\x1b" not in printed.stdout


def test_rows_show_the_types_of_one_flavour(searched):
    searched.sql(*([] if searched.is_old else ["SET GLOBAL binlog_row_metadata = 'FULL'"]), "CREATE DATABASE own")
    if searched.is_mariadb:
        searched.sql(
            "CREATE TABLE own.t (a VARCHAR(300) COMPRESSED CHARSET latin1, b TEXT COMPRESSED, "
            "c TEXT COMPRESSED CHARSET koi8r)",
            "INSERT INTO own.t VALUES (REPEAT('ü', 200), REPEAT('ü', 900), 'да')",
        )
        expected = [["ü" * 200, "ü" * 900, "да"]]
    else:
        document = "JSON_ARRAY(-1.50, DATE'2026-01-02', TIME'-01:02:03.5', TIMESTAMP'2026-01-02 03:04:05', 'x')"
        searched.sql("CREATE TABLE own.t (i JSON, j JSON)", f"INSERT INTO own.t VALUES ('[1]', {document})")
        expected = [[[1], ["-1.50", "2026-01-02", "-01:02:03.500000", "2026-01-02 03:04:05.000000", "x"]]]
    if not (searched.is_mariadb or searched.is_old):
        searched.sql(
            "ALTER TABLE own.t ADD id INT PRIMARY KEY DEFAULT 1, ADD INDEX ((CAST(i AS UNSIGNED ARRAY)))",
            "SET binlog_row_value_options = 'PARTIAL_JSON', binlog_row_image = 'MINIMAL'",
            "UPDATE own.t SET j = JSON_REMOVE(JSON_REPLACE(j, '$[4]', 'y'), '$[0]')",
            "SET binlog_row_image = 'FULL'",
            "INSERT INTO own.t VALUES ('[2, 3]', NULL, 2)",
        )
        changes = [{"operation": "replace", "path": "$[4]", "value": "y"}, {"operation": "remove", "path": "$[0]"}]
        expected += [[{"json_changes": changes}], [[2, 3], None, 2]]
    if searched.release == "mysql-9.7":
        searched.sql(
            "CREATE TABLE own.v (v VECTOR(2), t TEXT CHARSET latin1)",
            "INSERT INTO own.v VALUES (STRING_TO_VECTOR('[1.5, -2]'), 'ü')",
        )
        expected.append([[1.5, -2], "ü"])
    found = searched.search("--table", "own.*", "--type", "insert", "--type", "update", "--rows")
    rows = [row.get("values") or row["after_values"] for each in found for row in each["changes"]]
    assert [list(row.values()) for row in rows] == expected


@pytest.mark.parametrize("metadata", ["NO_LOG", "MINIMAL"])
def test_rows_show_the_trailing_zeros_of_binary_values(searched, metadata):
    tells = not searched.is_old and (metadata == "MINIMAL" or not searched.is_mariadb)
    columns = [  # the type, a value in SQL, and what the search shows for it
        ("BINARY(4)", "X'ff01'", "base64:/wEAAA=="),
        ("BINARY(255)", "X'01'", "\1" + "\0" * 254),
        ("BINARY(3)", "'a'", "a\0\0" if tells else "a"),
        ("CHAR(100)", "'ü'", "ü" if tells else {"if_utf8": "ü"}),
        ("CHAR(9) CHARSET latin1", "'ü'", "ü" if tells else "base64:/A=="),
        ("VARBINARY(4)", "X'ff00'", "base64:/wA="),
    ]
    if searched.is_mariadb:
        key = uuid.UUID("123e4567-e89b-12d3-a456-426614174000")
        columns += [
            ("UUID", f"'{key}'", "base64:" + base64.b64encode(key.bytes).decode()),
            ("INET4", "'192.168.200.0'", "base64:wKjIAA=="),
            ("INET6", "'2001:db8::'", "base64:IAENuAAAAAAAAAAAAAAAAA=="),
        ]
    table = f"padded_{metadata.lower()}"
    searched.sql(
        *([] if searched.is_old else [f"SET GLOBAL binlog_row_metadata = {'MINIMAL' if tells else 'NO_LOG'}"]),
        f"CREATE DATABASE {table}",
        f"CREATE TABLE {table}.t ({', '.join(f'c{number} {kind}' for number, (kind, _, _) in enumerate(columns))})",
        f"INSERT INTO {table}.t VALUES ({', '.join(value for _, value, _ in columns)})",
    )
    printed = kingbus("binlogs", "search", "--table", f"{table}.t", "--type", "insert", "--rows", *searched.inputs()[0])
    assert list(json.loads(printed.stdout.splitlines()[2])["values"].values()) == [shown for _, _, shown in columns]
    assert ("binlog_row_metadata" in printed.stderr) is not tells


@pytest.mark.long(but="mariadb-10.11")
def test_values_without_metadata_come_from_the_source_or_are_shown_as_uncertain(searched):
    least = "NO_LOG" if searched.is_mariadb else "MINIMAL"
    searched.sql(
        *([] if searched.is_old else [f"SET GLOBAL binlog_row_metadata = {least}"]),
        "CREATE DATABASE bare", "USE bare",
        "CREATE TABLE t (u INT UNSIGNED, s TINYINT, e ENUM('new', 'paid'), m SET('x', 'ü'), l CHAR(9) CHARSET latin1, "
        "redefined TINYINT UNSIGNED)",
        "INSERT INTO t VALUES (3000000000, -56, 'paid', 'ü', 'Ã¼', 200)", "DELETE FROM t",
        "ALTER TABLE t ADD added INT FIRST, MODIFY redefined TINYINT",
    )  # fmt: skip
    arguments = "--table", "bare.t", "--type", "delete", "--rows"
    (asked,), (alone,) = searched.search_as_root(*arguments), searched.search(*arguments)
    asked, alone = (list(found["changes"][0]["values"].values()) for found in (asked, alone))
    either = {"if_signed": -56, "if_unsigned": 200}
    assert asked[:5] == [3000000000, -56, "paid", ["ü"], "Ã¼"]
    if searched.is_mariadb or searched.is_old:
        large = {"if_signed": -1294967296, "if_unsigned": 3000000000}
        assert (asked[5], alone) == (either, [large, either, 2, 2, {"if_utf8": "ü"}, either])
    else:
        assert (asked[5], alone) == (200, [3000000000, -56, 2, 2, "Ã¼", 200])


@pytest.mark.long(but="mysql-8.4")
def test_parents_transaction_is_a_possible_match_for_a_cascade(searched):
    searched.sql(
        "CREATE DATABASE family", "USE family", "CREATE TABLE p (n INT, id INT PRIMARY KEY)",
        "CREATE TABLE c (id INT KEY, p INT, FOREIGN KEY (p) REFERENCES p (id) ON DELETE CASCADE ON UPDATE CASCADE)",
        "CREATE TABLE g (c INT, FOREIGN KEY (c) REFERENCES c (id) ON DELETE SET NULL)",
        "INSERT INTO p VALUES (0, 1), (0, 2), (0, 3)", "INSERT INTO c VALUES (1, 1), (2, 2)", "INSERT INTO g VALUE (1)",
        "UPDATE p SET n = 1", "UPDATE p SET id = 7 WHERE id = 1", "DELETE FROM p WHERE id = 7",
        "SET foreign_key_checks = 0", "DELETE FROM p WHERE id = 3", "SET foreign_key_checks = 1",
        "SET binlog_format = STATEMENT", "DELETE FROM p",
    )  # fmt: skip
    changing = "--type", "update", "--type", "delete"
    for each in searched.inputs():
        assert "cascade has changed are not searched" in kingbus("binlogs", "search", "--table=family.c", *each).stderr
    if searched.is_old:
        return
    children, grandchildren = (searched.search_as_root(f"--table=family.{name}", *changing) for name in "cg")
    rows = 1 if searched.release == "mysql-9.7" else None  # it logs the rows of a cascade
    assert summary(children) == [
        ("family.c", "update", rows),
        ("family.c", "delete", rows),
        ("family.c", "delete", None),
    ]
    assert summary(grandchildren) == [("family.g", "update", rows), ("family.g", "update", None)]
    assert [found["gtid"] for found in grandchildren] == [found["gtid"] for found in children[1:]]


def test_text_of_every_collation_is_decoded_or_left_alone(searched):
    table = "COLLATION_CHARACTER_SET_APPLICABILITY" if searched.is_mariadb else "COLLATIONS"
    charsets = {}
    for number, charset in searched.sql(f"SELECT ID, CHARACTER_SET_NAME FROM information_schema.{table}"):
        charsets.setdefault(text(charset), set()).add(codec_of(number))
    del charsets["binary"]
    for charset, codecs in charsets.items():
        (codec,) = codecs
        assert codec_of(COLLATION_OF[charset]) == codec, charset
        ((stored, shown),) = searched.sql(
            f"SELECT HEX(t), CONVERT(t USING utf8mb4) FROM (SELECT CONVERT('aüčяλאกع表한' USING {charset}) AS t) AS x"
        )
        assert codec == "ascii" or bytes.fromhex(text(stored)).decode(codec) == shown, charset


def test_statements_that_name_the_table_are_listed(searched):
    compress, undo = searched.compression()
    searched.sql(
        "CREATE DATABASE said", "CREATE DATABASE other", "USE said", "CREATE TABLE other.t (id INT PRIMARY KEY)",
        "SET binlog_format = 'STATEMENT'", "CREATE TABLE `zwölf` (id INT PRIMARY KEY)", *compress,
        "INSERT INTO zwölf VALUES (1), (2)", "INSERT INTO other.t SELECT id FROM zwölf", "USE other",
        "/* said.zwölf */ DELETE FROM t WHERE 'said.zwölf' = ''", "SET sql_mode = 'ANSI_QUOTES'",
        'UPDATE t JOIN "said"."zwölf" z USING (id) SET z.id = z.id + 10',
        "DELETE z FROM t, said.zwölf AS z WHERE z.id = 11",
        "SET binlog_format = 'ROW'", "TRUNCATE said.zwölf", "RENAME TABLE said.zwölf TO gone, t TO said.zwölf",
        "DROP DATABASE other", "DROP DATABASE said", *undo,
    )  # fmt: skip
    found = searched.search("--table", "said.zwölf", "--min-rows", "1000")
    assert [(change["kind"], change["statement"].split()[0]) for change in found] == [
        ("ddl", "CREATE"), ("insert", "INSERT"), ("update", "UPDATE"), ("delete", "DELETE"), ("ddl", "TRUNCATE"),
        ("ddl", "RENAME"), ("ddl", "DROP"),
    ]  # fmt: skip
    assert {change["rows"] for change in found} == {None}
    assert [change["table"] for change in found[-2:]] == ["said.zwölf", "said.*"]


def test_load_data_in_statement_format_is_listed(searched, tmp_path):
    (file := tmp_path / "rows").write_text("1\n2\n")
    searched.sql("CREATE DATABASE loaded", "CREATE TABLE loaded.t (id INT)")
    source = searched.chain.source
    with pymysql.connect(host="127.0.0.1", port=source.port, user="root", local_infile=True, autocommit=True) as client:
        client.query("SET binlog_format = 'STATEMENT'")
        client.query(f"LOAD DATA LOCAL INFILE '{file}' INTO TABLE loaded.t")
    assert summary(searched.search("--table", "loaded.t", "--type", "insert")) == [("loaded.t", "insert", None)]


@pytest.mark.long(but="mysql-8.4")
def test_time_range_agrees_with_find(searched):
    searched.sql("CREATE DATABASE timed", "CREATE TABLE timed.t (id INT)")
    for row in range(4):  # MySQL 5.7 and MariaDB log only seconds, which this sets
        searched.sql(f"SET TIMESTAMP = {int(time.time()) + row + 1}", f"INSERT INTO timed.t VALUES ({row})")
    every = searched.search("--table", "timed.t", "--type", "insert")
    times = [f"@{change['time']:.6f}" for change in every]
    assert len(set(times)) == 4
    assert searched.search("--table", "timed.t", "--time", times[1], "--until", times[3]) == every[1:3]
    assert searched.search("--table", "timed.t", "--type", "insert", "--until", times[1]) == every[:1]
    assert searched.search("--time", f"@{every[-1]['time'] + 1000:.0f}") == []
    found = json.loads(kingbus("binlogs", "find", "--time", times[2], "-o", "json", *searched.inputs()[0][:2]).stdout)
    assert (found["gtid"], found["position"]) == (every[2]["gtid"], every[2]["position"])


@pytest.mark.long(but="mysql-8.4")
def test_events_over_16_mib_are_counted_and_their_values_cut(searched):
    (compress, undo), size = searched.compression(), 17 << 20
    insert = f"INSERT INTO big.t VALUES (REPEAT('b', {size}), 1), ('small', 2)"
    searched.sql("CREATE DATABASE big", "CREATE TABLE big.t (b LONGBLOB, n INT) ENGINE=MyISAM", insert)
    searched.sql("CREATE TABLE big.u (b LONGBLOB, n INT)", *compress, insert.replace("big.t", "big.u"), *undo)
    arguments = ("--table", "big.*", "--type", "insert")
    assert summary(searched.search(*arguments)) == [("big.t", "insert", 2), ("big.u", "insert", 2)]
    for change in searched.search(*arguments, "--rows"):
        values = [list(row["values"].values()) for row in change["changes"]]
        assert values == [[{"truncated": "b" * 2**20, "bytes": size}, 1], ["small", 2]]


@pytest.mark.long(but="mariadb-10.11")
def test_column_is_found_in_compressed_events_and_in_the_archive(searched, tmp_path, monkeypatch):
    (tmp_path / "my.cnf").write_text("[client]\nuser=root\n")
    monkeypatch.setenv("KINGBUS_ADMIN", searched.inputs()[0][1])
    compress, undo = searched.compression()
    searched.sql(
        "CREATE DATABASE cols", "USE cols", "CREATE TABLE t (n INT, s TEXT)", "INSERT INTO t VALUES (1, ''), (2, '')",
        *compress, "UPDATE t SET n = 2, s = REPEAT('x', 900)", "UPDATE t SET s = ''", *undo,
    )  # fmt: skip
    found = searched.search("--column=cols.t.n", f"--defaults-file={tmp_path / 'my.cnf'}")
    assert summary(found) == [("cols.t", "update", 1)]


@pytest.mark.long(but="mariadb-10.11")
def test_closed_pipe_ends_quietly(searched):
    searched.sql("CREATE DATABASE piped", "CREATE TABLE piped.t (t LONGTEXT)")
    searched.sql(*["INSERT INTO piped.t VALUES (REPEAT('x', 100000))"] * 20)
    for each, form in zip(searched.inputs(), ("table", "json"), strict=True):
        command = [*KINGBUS, "binlogs", "search", "--table", "piped.t", "--rows", "-o", form, *each]
        with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
            assert process.stdout.readline()
            process.stdout.close()
            assert process.stderr.read() == b""


def test_imported_dump_is_a_gap(pool, tmp_path):
    source = pool.server("mysql-8.4")
    node = pool.node(source, {"archive": {"url": f"file://{tmp_path}", "interval": "100ms"}})
    searched, imported = Searched(Chain(pool, Workload(source), node), "mysql-8.4"), f"{uuid.UUID(int=9)}:1-7"
    searched.sql("CREATE DATABASE shop", "CREATE TABLE shop.t (id INT)")
    inputs = searched.inputs()
    searched.sql(f"SET GLOBAL gtid_purged = '+{imported}'")
    for each in inputs:
        search = partial(kingbus, "binlogs", "search", "--time", "1h", *each)
        wait_until(lambda search=search: search().exit_code == 1, 90, "the import to be noticed", interval=1)
        result = search()
        assert imported in result.stderr
        assert "shop.t" in result.stdout
