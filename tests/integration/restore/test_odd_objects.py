"""An object that cannot simply be created again is copied exactly, or is named while the rest is restored."""

import json
import re
from contextlib import closing
from unittest import mock

import pytest
from support.commands import run
from support.errors import refused
from support.jobs.adding_replicas import Shop, reason_of
from support.random_data.dice import NAMED_ZONE, install_named_zone

from kingbus_node.binlog.constants import Flavor
from kingbus_node.dbserver.dba.errors import Reason
from kingbus_node.dbserver.dba.login import ClientProgram, Login
from kingbus_node.dbserver.dba.privileges import Job
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.dba.sql_dump.session import to_bytes
from kingbus_node.dbserver.markers import Mark
from kingbus_node.demo.servers.replication import wait_caught_up
from kingbus_node.jobs.copies import fill
from kingbus_node.jobs.copies.dump import Dump
from kingbus_node.jobs.copies.load import LOAD_LOCK, end_earlier_load, load_dump
from kingbus_node.jobs.copies.report import CopyDiffersError
from kingbus_node.util.addresses import Address

OTHERS = [
    pytest.param(name, marks=pytest.mark.long) for name in ("mysql-5.7", "mysql-8.0", "mysql-9.7", "mariadb-11.8")
]
ON_MARIADB_IN_CI = pytest.mark.long(but="mariadb-10.11")
NOT_LOADED_AGAIN = mock.patch.object(fill, "load_dump", side_effect=AssertionError("the copy is whole"))
HEAD = "-- MySQL dump 10.13\nCREATE DATABASE `odd`;\nUSE `odd`;\n"
LAST = "CREATE TABLE `last` (\n  `id` int\n) ENGINE=InnoDB;\n"
HASH = "*2470C0C06DEE42FD1618BB99005ADCA2EC9D1E19"


@pytest.fixture(scope="module", params=["mysql-8.4", "mariadb-10.11", *OTHERS])
def module_shop(request, module_pool):
    shop = Shop(module_pool, request.param)
    yield shop
    shop.node.kill()
    shop.source.kill()


@pytest.fixture
def shop(module_shop):
    module_shop.source.sql("SET sql_log_bin = 0", "DROP DATABASE IF EXISTS odd")
    return module_shop


def create(shop, *statements):
    shop.source.sql("CREATE DATABASE odd", "USE odd", *statements)


def create_outlived_objects(shop):
    """Create objects that were valid at their time, and that the server would not create again as they are."""
    definer = "" if shop.is_mysql else "DEFINER = keeper"
    create(
        shop,
        *([] if shop.is_mysql else ["CREATE ROLE IF NOT EXISTS keeper", "GRANT ALL ON odd.* TO keeper"]),
        "CREATE TABLE items (id INT PRIMARY KEY, old INT, `old too` INT, doc TEXT, size INT, KEY (size))",
        "INSERT INTO items (id, doc) VALUES (1, '{}'), (2, ''), (3, REPEAT('no JSON', 3000))",
        f"CREATE {definer} TRIGGER kept BEFORE UPDATE ON items FOR EACH ROW SET NEW.old = OLD.`old too` + OLD.id",
        "CREATE TRIGGER later BEFORE UPDATE ON items FOR EACH ROW SET NEW.size = 1",
        "ALTER TABLE items DROP old, DROP `old too`",
        "ALTER TABLE items ADD kind TEXT AS (JSON_EXTRACT(doc, '$.kind')) VIRTUAL COMMENT 'a, b' AFTER doc",
        "ALTER TABLE items ADD width INT AS (LENGTH(kind)) VIRTUAL /*!80023 INVISIBLE */",
        "CREATE TABLE calls (id INT)",
        f"CREATE {definer} FUNCTION tally() RETURNS INT DETERMINISTIC BEGIN INSERT calls VALUES (1); RETURN 1; END",
        f"CREATE {definer} VIEW tallied AS SELECT id, tally() AS n FROM items",
        "SET GLOBAL event_scheduler = OFF, SESSION timestamp = UNIX_TIMESTAMP('2020-01-01')",
        "CREATE EVENT ended ON SCHEDULE EVERY 1 DAY ENDS '2020-02-01' DISABLE DO DELETE FROM items",
        "CREATE EVENT missed ON SCHEDULE AT '2020-03-01' DO DELETE FROM items",
        f"CREATE {definer} EVENT coming ON SCHEDULE AT '2037-01-01' DO DELETE FROM items",
    )


def described(server):
    queries = (
        "SELECT id, doc FROM odd.items",
        "SELECT column_name, ordinal_position, extra FROM information_schema.columns WHERE table_name = 'items'",
        "SELECT trigger_name, definer, action_order FROM information_schema.triggers WHERE trigger_schema = 'odd'",
        "SELECT event_name, definer, ends, execute_at FROM information_schema.events WHERE event_schema = 'odd'",
        "SELECT table_name, definer FROM information_schema.views WHERE table_schema = 'odd'",
        "SELECT user, host FROM mysql.user",
    )
    return [sorted(server.sql(query)) for query in queries]


def dump_with_tool(shop):
    own = ["--set-gtid-purged=ON"] if shop.is_mysql else ["--master-data", "--gtid"]
    path = shop.directory / "all.sql"
    options = ["--no-defaults", "-h127.0.0.1", f"-P{shop.source.port}", "-uroot", "--single-transaction", "-ARE", *own]
    run(shop.source.binaries.dump, *options, f"--result-file={path}")
    return path


def load(server, chunks, connections=0):
    """Load some text, and return the refusals."""
    client = server.binaries.dump.with_name("mariadb" if server.flavor is Flavor.MARIADB else "mysql")
    with closing(DbaSession(Login("root"), Address("127.0.0.1", server.port), job=Job.FILL)) as session:
        session.lock()
        end_earlier_load(session, session.tick)
        program = ClientProgram.find(str(client))
        return load_dump(session, program, map(to_bytes, chunks), None, lambda _: None, connections)


def has_last_table(server):
    return bool(server.sql("SHOW TABLES FROM odd LIKE 'last'"))


def test_outlived_objects_are_restored_exactly(shop, pool):
    create_outlived_objects(shop)
    backup = shop.back_up()
    shop.source.sql("INSERT INTO odd.items (id, doc) VALUES (4, '[]')")
    shop.archive()
    server = pool.server(shop.release)
    assert "all are equal" in " ".join(shop.restore(server, backup=backup))
    assert described(server) == described(shop.source)


@ON_MARIADB_IN_CI
def test_refusal_in_a_file_without_fingerprints_fails_until_it_is_accepted(shop, pool):
    create_outlived_objects(shop)
    shop.source.sql("CREATE PROCEDURE odd.dated() SELECT 1 AS newly_reserved")
    shop.source.sql(*(f"ALTER TABLE odd.items DROP {name}" for name in ("width", "kind")))  # mysqldump cannot read them
    path = dump_with_tool(shop)
    path.write_bytes(path.read_bytes().replace(b"newly_reserved", b"FROM"))
    shop.source.sql("INSERT INTO odd.items (id, doc) VALUES (4, '[]')")
    shop.archive()
    server = pool.server(shop.release)
    with pytest.raises(CopyDiffersError, match=r"(?s)procedure odd\.dated could not.*1064.*SELECT 1 AS FROM") as raised:
        shop.restore(server, backup=str(path), connections=1)
    assert len(raised.value.differences) == 1
    with NOT_LOADED_AGAIN:
        assert "SELECT 1 AS FROM" in " ".join(shop.restore(server, backup=str(path), accept_differences=True))
    assert described(server) == described(shop.source)
    assert server.sql(f"SHOW DATABASES LIKE '{Mark.DIFFERS}'")


@ON_MARIADB_IN_CI
def test_replica_is_added_in_spite_of_a_refusal_and_an_unreadable_view(shop, pool):
    create(
        shop,
        "CREATE TABLE hints (id INT, KEY hint (id))",
        "CREATE VIEW hinted AS SELECT id FROM hints FORCE INDEX (hint)",
        "ALTER TABLE hints DROP KEY hint",
        "SET sql_mode = 'NO_UNSIGNED_SUBTRACTION'",
        "CREATE TABLE stock (n INT UNSIGNED PRIMARY KEY, spare BIGINT AS (CAST(n - 5 AS SIGNED)) STORED)",
        "INSERT INTO stock (n) VALUES (7), (1), (9)",
    )
    server = pool.server(shop.release, {"server-id": 70})
    failed = shop.try_add(server, *shop.dumping())
    assert reason_of(failed) is Reason.DIFFERS
    with NOT_LOADED_AGAIN:
        result = json.loads(shop.add(server, *shop.dumping(), "--accept-differences", "-o", "json").stdout)
    refusal, *_, view = result["differences"]
    # Under the dump's sql_mode, MySQL refuses one row, and MariaDB the table's definition.
    assert ("VALUES (1)" if shop.is_mysql else "CREATE TABLE `stock`") in refusal
    assert view.startswith("view odd.hinted")
    shop.source.sql("INSERT INTO odd.stock (n) VALUES (11)")
    wait_caught_up(shop.source, server)
    assert [n for (n,) in server.sql("SELECT n FROM odd.stock")] == ([7, 9, 11] if shop.is_mysql else [1, 7, 9, 11])


def dump_text(server):
    with Dump(Login("root"), Address("127.0.0.1", server.port)) as dump:
        return b"".join(dump.chunks(1 << 20))


@pytest.mark.parametrize("tool", ["kingbus", pytest.param("mariadb-dump", marks=pytest.mark.long)])
def test_current_rows_and_history_arrive_on_a_server_whose_time_ends_later(pool, tool):
    old, new = pool.server("mariadb-10.11"), pool.server("mariadb-11.8")
    old.sql(
        *("CREATE DATABASE odd", "USE odd", "SET GLOBAL time_zone = '+09:00'", "SET time_zone = '+09:00'"),
        "CREATE TABLE hidden (id INT PRIMARY KEY, note LONGTEXT, at TIMESTAMP(6) NULL) WITH SYSTEM VERSIONING",
        (
            "CREATE TABLE named (id INT PRIMARY KEY, ends TIMESTAMP(6) AS ROW END, begins TIMESTAMP(6) AS ROW START, "
            "note LONGTEXT, at TIMESTAMP(6) NULL, day DATE AS (DATE(at)) STORED, "
            "PERIOD FOR SYSTEM_TIME (begins, ends)) WITH SYSTEM VERSIONING"
        ),
        "CREATE TABLE plain CHARSET utf8mb4 SELECT CONVERT('a' USING utf8mb4) a",
    )
    queries = ["SELECT COLLATION(a) FROM odd.plain"]
    for table in ("odd.hidden", "odd.named"):
        old.sql(
            "SET time_zone = '+09:00'",
            f"INSERT INTO {table} (id, note) VALUES (1, 'a,''2038-01-19 03:14:07.999999'')'), (2, REPEAT('a', 3e6))",
            f"UPDATE {table} SET at = FROM_UNIXTIME(2147483647.999999) WHERE id = 1",
        )
        query = f"SELECT id, CRC32(note), UNIX_TIMESTAMP(at) FROM {table} {{}} ORDER BY 1, 3"
        queries += [query.format(""), query.format("FOR SYSTEM_TIME ALL")]
    options = ["--no-defaults", "-h127.0.0.1", f"-P{old.port}", "-uroot", "--dump-history", "-RB", "odd"]
    sql = dump_text(old) if tool == "kingbus" else run(old.binaries.dump, *options, text=False).stdout
    sql = sql.replace(b" COLLATE=utf8mb4_general_ci", b"")  # earlier versions do not show a default collation
    assert load(new, [sql.decode(errors="surrogateescape")]) == []
    assert [new.sql(query) for query in queries] == [old.sql(query) for query in queries]


@pytest.mark.long
def test_table_of_mysql_5_7_keeps_its_default_collation(pool):
    old, new = pool.server("mysql-5.7"), pool.server("mysql-9.7")
    old.sql("CREATE DATABASE odd", "CREATE TABLE odd.t (a CHAR(1)) CHARSET utf8mb4", "INSERT INTO odd.t VALUES ('a')")
    options = ["--no-defaults", "-h127.0.0.1", f"-P{old.port}", "-uroot", "--set-gtid-purged=OFF", "-B", "odd"]
    assert load(new, [run(old.binaries.dump, *options).stdout]) == []
    assert new.sql("SELECT COLLATION(a) FROM odd.t") == [("utf8mb4_general_ci",)]


@ON_MARIADB_IN_CI
@pytest.mark.parametrize("release", ["mysql-8.4", "mariadb-10.11"])
def test_event_gets_its_named_zone_from_tables_that_come_later(pool, release):
    old, new = pool.server(release), pool.server(release)
    install_named_zone(old)
    old.sql(
        *("CREATE DATABASE odd COLLATE latin1_bin", f"SET time_zone = '{NAMED_ZONE}'"),
        "CREATE EVENT odd.nightly ON SCHEDULE EVERY 1 DAY STARTS '2037-01-01 03:00:00' DO SET @a = 1",
        "ALTER DATABASE odd COLLATE utf8mb4_bin",
    )
    # Earlier releases wrote the time zone tables after the events.
    head, zones, events, rest = re.split(
        r"(?=\n--\n-- Current Database: `mysql`|\nUSE `odd`;\nALTER)", dump_text(old).decode(errors="surrogateescape")
    )
    with refused(Reason.LOAD):
        load(new, [head, events])
    assert load(new, [head, events, zones, rest]) == []
    for query in (
        "SELECT TIME_ZONE, STARTS, DATABASE_COLLATION FROM information_schema.EVENTS",
        "SHOW CREATE DATABASE odd",
    ):
        assert new.sql(query) == old.sql(query)


def test_dump_warns_of_what_the_server_cannot_show(shop):
    create(
        shop,
        "CREATE TABLE hints (id INT, KEY hint (id))",
        "CREATE VIEW hinted AS SELECT id FROM hints FORCE INDEX (hint)",
        "ALTER TABLE hints DROP KEY hint",
    )
    expected = {"odd.hinted"}
    if shop.source.sql("SHOW TABLES FROM mysql LIKE 'proc'"):
        shop.source.sql("CREATE PROCEDURE odd.dated() DO 1", "UPDATE mysql.proc SET body = 'DO FROM' WHERE db = 'odd'")
        expected.add("odd.dated")
    with Dump(Login("root"), Address("127.0.0.1", shop.source.port)) as dump:
        assert b"FORCE INDEX" in b"".join(dump.chunks(1 << 20))
    assert {warning.split()[2] for warning in dump.warnings} == expected
    assert expected <= set(map(str, dump.fingerprints.objects))


@pytest.mark.parametrize(("engine", "connections"), [("InnoDB", 1), ("InnoDB", 4), ("MyISAM", 4)])
def test_every_other_row_is_stored_once(shop, engine, connections):
    refused = {0, 17, 18, 399, 555}
    rows = [f"({n},{9 if n in refused else 1},'{HASH}),(\\'{'x' * 60}')" for n in range(600)]
    dump = [
        f"{HEAD}SET unique_checks = 0, foreign_key_checks = 0;\n",
        "CREATE TABLE `t` (\n  `id` int,\n  `n` int unsigned,\n  `note` text,\n",
        f"  `big` bigint GENERATED ALWAYS AS (`n` * {2**62}) STORED\n) ENGINE={engine};\nBEGIN;\n",
        *(f"INSERT INTO `t` (`id`, `n`, `note`) VALUES {','.join(rows[at : at + 200])};\n" for at in (0, 200, 400)),
        "COMMIT;\n",
    ]
    (refusal,) = load(shop.source, dump, connections)
    assert [n for (n,) in shop.source.sql("SELECT id FROM odd.t")] == sorted(set(range(600)) - refused)
    assert refusal.startswith("5 rows of table odd.t could not be stored")
    assert ("(17,9," in refusal, HASH[:12] in refusal) == (True, False)


@pytest.mark.parametrize("connections", [1, 4])
def test_duplicate_costs_only_itself(shop, connections):
    rows = ",".join(f"({n},{min(n, 2)},'{'x' * 6000}')" for n in (1, 2, 3, 0))
    dump = [
        f"{HEAD}SET unique_checks = 0, foreign_key_checks = 0;\n",
        "CREATE TABLE `t` (\n  `id` int,\n  `n` int,\n  `note` text,\n  PRIMARY KEY (`n`)\n) ENGINE=InnoDB;\n",
        f"BEGIN;\nINSERT INTO `t` VALUES {rows};\nCOMMIT;\n",
    ]
    assert len(load(shop.source, dump, connections)) == 1
    assert shop.source.sql("SELECT id FROM odd.t") == [(0,), (1,), (2,)]


def test_connections_insert_old_text_under_a_virtual_column_at_once(shop):
    column = "`kind` text GENERATED ALWAYS AS (json_extract(`doc`,'$.kind')) VIRTUAL"
    dump = [
        f"{HEAD}CREATE TABLE `t` (\n  `id` int,\n  {column},\n  `doc` text,\n  PRIMARY KEY (`id`)\n) ENGINE=InnoDB;\n",
        *(f"INSERT INTO `t` (`id`, `doc`) VALUES ({n},'{'x1'[n % 2]}{' ' * 20_000}');\n" for n in range(16)),
    ]
    assert load(shop.source, dump) == []
    assert shop.source.value("SELECT COUNT(*) FROM odd.t") == 16
    assert [row[0] for row in shop.source.sql("SHOW COLUMNS FROM odd.t")] == ["id", "kind", "doc"]


def test_refused_definitions_are_named_without_secrets(shop):
    dump = [
        f"{HEAD}CREATE TABLE `t` (\n  `note` text COLLATE unheard_of\n) ENGINE=InnoDB;\nLOCK TABLES `t` WRITE;\n",
        f"INSERT INTO `t` VALUES ('a');\nINSERT INTO `t` VALUES ('{'x' * 20_000}');\nUNLOCK TABLES;\n",
        f"CREATE USER odd ODDLY IDENTIFIED BY PASSWORD '{HASH}';\nDELIMITER ;;\n",
        *(f"CREATE EVENT e{n} ON SCHEDULE EVERY {n} DAY DISABLE\nDO DO 1 ;;\n" for n in (1, 0, 2)),
        f"DELIMITER ;\n{LAST}",
    ]
    refusals = load(shop.source, dump)
    assert [one.partition(" could")[0] for one in refusals] == ["table odd.t", "user at line 12", "event odd.e0"]
    assert HASH[:12] not in "".join(refusals)
    assert (len(shop.source.sql("SHOW EVENTS FROM odd")), has_last_table(shop.source)) == (2, True)


def test_rows_of_a_refused_table_go_into_a_stand_in(shop):
    dump = [
        f"{HEAD}CREATE TABLE `t` (\n  `note` text COLLATE utf8mb4_unheard_of\n) ENGINE=InnoDB;\n",
        f"INSERT INTO `t` VALUES ('✓');\nINSERT INTO `t` VALUES ('{'x' * 20_000}');\n",
    ]
    (refusal,) = load(shop.source, dump)
    assert "utf8mb4_unheard_of" in refusal
    assert shop.source.sql("SELECT note FROM odd.t") == [("✓",), ("x" * 20_000,)]


def test_report_of_many_long_refusals_is_bounded(shop):
    views = (f"CREATE VIEW v{n} AS SELECT '{'x' * 20_000}' AS a FROM gone;\n" for n in range(80))
    refusals = load(shop.source, [HEAD, *views, LAST])
    assert (len(refusals), max(map(len, refusals)) < 5000, has_last_table(shop.source)) == (51, True, True)


@pytest.mark.parametrize(
    "sql",
    [
        pytest.param("USE `gone`;\n", id="use"),
        pytest.param("SET time_zone = 'Nowhere';\n", id="set"),
        pytest.param("DELIMITER ;;\nSET time_zone = 'Nowhere' ;;\nDELIMITER ;\n", id="set among events"),
        pytest.param("DELIMITER ;;\nSELECT ' ;;\nDELIMITER ;\n", id="open quote"),
        pytest.param("USE `mysql`;\nINSERT INTO `db` VALUES (1);\nUSE `odd`;\n", id="system table"),
        pytest.param(
            "SET max_heap_table_size = 16384;\nCREATE TABLE `t` (\n  `a` char(255)\n) ENGINE=MEMORY;\n"
            f"INSERT INTO `t` VALUES {','.join(['(1)'] * 5000)};\n",
            id="full table",
        ),
    ],
)
def test_error_that_is_not_about_one_object_stops_the_load(shop, sql):
    with refused(Reason.LOAD):
        load(shop.source, ["-- MySQL dump by Kingbus\n", HEAD, sql, LAST])
    assert not has_last_table(shop.source)


def test_killed_client_stops_the_load(shop):
    def chunks():
        yield HEAD + "\n" * 5000
        shop.source.sql(f"KILL {shop.source.value(f'SELECT IS_USED_LOCK({LOAD_LOCK!r})')}")
        yield LAST

    with refused(Reason.LOAD):
        load(shop.source, chunks())


def test_superseded_load_runs_nothing(shop):
    with mock.patch.object(DbaSession, "lock"), refused(Reason.LOAD, naming="superseded"):
        load(shop.source, [HEAD])
    assert shop.source.sql("SHOW DATABASES LIKE 'odd'") == []
