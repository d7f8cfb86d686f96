"""A load over several connections gives what the server's client alone gives, and ends when it is told to."""

import subprocess
from contextlib import closing
from types import SimpleNamespace

import pytest
from support.errors import refused

from kingbus_node.binlog.constants import Flavor
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.login import ClientProgram, Login
from kingbus_node.dbserver.dba.observer import Observer
from kingbus_node.dbserver.dba.privileges import Job
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.dba.sql_dump import rows
from kingbus_node.dbserver.fingerprints.model import Kind
from kingbus_node.demo.servers.instance import text
from kingbus_node.demo.waiting import wait_until
from kingbus_node.jobs.copies.dump import Dump
from kingbus_node.jobs.copies.dump_contents import DumpContents
from kingbus_node.jobs.copies.fill import SqlDump
from kingbus_node.jobs.copies.load import end_earlier_load, load_dump
from kingbus_node.jobs.copies.loading import parallel
from kingbus_node.jobs.copies.loading.pieces import PieceKind, read_pieces
from kingbus_node.util.addresses import Address

TAKEN = 1_700_000_000
ROWS = 1500
NOTE = "CONCAT(LEFT(SHA2(n, 256), 32), ';\\n''\\\\ é', REPEAT('x', 60))"
MOSTLY_ASCII = "CONCAT(LEFT(SHA2(n, 256), 32), '\\0\\n''\\\\~', IF(n = 700, 'é€', ''))"
TABLES = {
    "numbers": ("(n INT PRIMARY KEY)", ""),
    "orders": (
        """(id INT PRIMARY KEY AUTO_INCREMENT, code INT, at TIMESTAMP NOT NULL, note VARCHAR(200) CHARSET latin1,
        UNIQUE KEY (code), KEY z (at DESC), KEY a (note(10), code) COMMENT 'it''s')""",
        f"SELECT n, IF(n % 3, -n, NULL), FROM_UNIXTIME(n + 1), {NOTE}",
    ),
    "items": (
        """(id INT PRIMARY KEY, ordered INT, note TEXT, KEY (ordered), KEY (note(20)),
        FOREIGN KEY (ordered) REFERENCES orders (id))""",
        f"SELECT n, n, {NOTE}",
    ),
    "counted": ("(code INT PRIMARY KEY, id INT AUTO_INCREMENT, note TEXT, KEY (id))", f"SELECT n, n, {NOTE}"),
    "keyless": ("(id INT, note TEXT, KEY (id))", f"SELECT CRC32(n) % 1000, {NOTE}"),
    "legacy": ("(id INT PRIMARY KEY, note TEXT) ENGINE = MyISAM", f"SELECT CRC32(n) DIV 2, {NOTE}"),
    "files": ("(id INT PRIMARY KEY, data LONGBLOB)", "SELECT n, REPEAT(LEFT(SHA2(n, 256), 32), IF(n = 700, 70000, 3))"),
    "days": ("(id INT PRIMARY KEY, at TIMESTAMP NULL, note TEXT, day DATE AS (DATE(at)) STORED)", ""),
    # Only some of their INSERTs are in ASCII.
    "western": (
        "(id INT PRIMARY KEY, note TEXT, kind ENUM('a', 'b'), at DATE, data BLOB) CHARSET latin1",
        f"SELECT n, {MOSTLY_ASCII}, 'b', '2020-02-29', UNHEX(LEFT(SHA2(n, 256), 32))",
    ),
    "worldwide": (
        "(id INT PRIMARY KEY, note TEXT, wide TEXT CHARSET utf16, doc /*!50708 JSON */ /*M! TEXT */) CHARSET utf8mb4",
        f"SELECT n, {MOSTLY_ASCII}, {MOSTLY_ASCII}, JSON_ARRAY({MOSTLY_ASCII}, 1.5e0)",
    ),
    "seen": ("(id INT)", ""),
}
OTHER_RELEASES = [pytest.param(name, marks=pytest.mark.long) for name in ("mysql-5.7", "mysql-9.7", "mariadb-11.8")]


def fill(server):
    server.sql(
        "SET sql_mode = 'NO_AUTO_VALUE_ON_ZERO', explicit_defaults_for_timestamp = 1, time_zone = '+09:00'",
        "CREATE DATABASE shop",
        "USE shop",
        *(f"CREATE TABLE {name} {definition}" for name, (definition, _) in TABLES.items()),
        f"INSERT INTO numbers VALUES {', '.join(f'({n})' for n in range(ROWS))}",
        *(f"INSERT INTO {name} {select} FROM numbers" for name, (_, select) in TABLES.items() if select),
        f"INSERT INTO days (id, at, note) SELECT n, FROM_UNIXTIME(n * 3600 + 1), {NOTE} FROM numbers",
        "CREATE TRIGGER ordered AFTER INSERT ON orders FOR EACH ROW INSERT INTO seen VALUES (NEW.id)",
        "CREATE VIEW latest AS SELECT MAX(id) AS id FROM orders",
        "CREATE PROCEDURE odd() SELECT ';;\nDELIMITER ;\nINSERT INTO `seen` VALUES (1);\n' AS text",
    )
    if server.flavor is Flavor.MARIADB:
        server.sql(
            "USE shop",
            "CREATE TABLE prices (id INT PRIMARY KEY, note TEXT) WITH SYSTEM VERSIONING",
            f"INSERT INTO prices SELECT n, {NOTE} FROM numbers",
            "UPDATE prices SET note = 'new' WHERE id % 2",
            "CREATE SEQUENCE tickets",
            "DO NEXTVAL(tickets)",
        )


def contents(server):
    """Return each table's definition, and its rows in their stored order."""
    found = {}
    for name, kind in server.sql("SHOW FULL TABLES FROM shop"):
        if kind != "VIEW":
            history = " FOR SYSTEM_TIME ALL" if name == "prices" else ""
            definition = server.sql(f"SHOW CREATE TABLE shop.{name}")[0][1]
            found[name] = definition, server.sql(f"SELECT * FROM shop.{name}{history} USE INDEX ()")
    return found, [row[0] for row in server.sql("SHOW TRIGGERS FROM shop")]


def as_dump(sql):
    return SqlDump("dump", len(sql), TAKEN, lambda: iter([sql]), ())


@pytest.fixture(scope="module", params=["mysql-8.4", "mariadb-10.11", *OTHER_RELEASES])
def shop(request, module_pool):
    """A server, and the dumps of its database shop by Kingbus and by its own tool, with many short INSERTs."""
    server = module_pool.server(request.param)
    fill(server)
    with pytest.MonkeyPatch.context() as patch, Dump(Login("root"), Address("127.0.0.1", server.port)) as dump:
        patch.setattr(rows, "_STATEMENT", 20_000)
        whole = DumpContents(as_dump(b"".join(dump.chunks(1 << 20))), lambda: None)
    own = "--dump-history" if server.flavor is Flavor.MARIADB else "--set-gtid-purged=OFF"
    options = ["--no-defaults", "-h127.0.0.1", f"-P{server.port}", "-uroot", "--net-buffer-length=20000", own]
    command = [server.binaries.dump, *options, "--routines", "--databases", "shop"]
    dumps = {
        "kingbus": b"".join(whole.only(lambda _: True).chunks()),
        "tool": subprocess.run(command, capture_output=True, check=True).stdout,
    }
    yield SimpleNamespace(server=server, dumps=dumps, contents=contents(server))
    server.kill()


@pytest.fixture(autouse=True)
def _small_tables_count_as_large(monkeypatch):
    monkeypatch.setattr(parallel, "_LATE_KEYS_FROM", 20_000)


class Notes(Observer):
    def __init__(self):
        super().__init__()
        self.notes = []

    def note(self, text):
        self.notes.append(str(text))


def open_session(server, user="root"):
    session = DbaSession(Login(user), Address("127.0.0.1", server.port), Notes(), job=Job.FILL)
    session.lock()
    return session


def load(server, chunks, connections=0, user="root", tick=lambda _: None):
    """Load into an empty server, and return the notes."""
    server.sql("SET sql_log_bin = 0", "DROP DATABASE IF EXISTS shop")
    name = "mariadb" if server.flavor is Flavor.MARIADB else "mysql"
    with closing(open_session(server, user)) as session:
        client = ClientProgram.find(str(server.binaries.dump.with_name(name)))
        load_dump(session, client, chunks, TAKEN, tick, connections)
        return session.observer.notes


def count(server, name):
    return int(text(server.sql(f"SHOW GLOBAL STATUS LIKE '{name}'")[0][1]))


def loaders(server):
    locks = ", ".join(f"IS_USED_LOCK('kingbus_load_{number}')" for number in range(4))
    return [holder for holder in server.sql(f"SELECT {locks}")[0] if holder]


@pytest.mark.parametrize("writer", ["kingbus", "tool"])
def test_several_connections_give_what_one_gives(shop, writer):
    server, dump = shop.server, shop.dumps[writer]
    assert PieceKind.UNREAD not in {piece.kind for piece in read_pieces([dump])}
    load(server, [dump], connections=1)
    expected, binlogs = contents(server), server.sql("SHOW BINARY LOGS")
    most, builds = [], count(server, "Com_alter_table")
    chunks = [dump[at : at + 100_000] for at in range(0, len(dump), 100_000)]
    assert load(server, chunks, tick=lambda _: most.append(len(loaders(server)))) == []
    assert contents(server) == expected
    assert (max(most), loaders(server), server.sql("SHOW BINARY LOGS")) == (4, [], binlogs)
    # Two each for orders, items and keyless, a refused one for counted, and two for the MyISAM table.
    assert count(server, "Com_alter_table") - builds == 9
    if writer == "kingbus":
        assert {name: rows for name, (_, rows) in expected[0].items()} == {
            name: rows for name, (_, rows) in shop.contents[0].items()
        }


def test_chosen_tables_are_taken_from_the_dump_of_a_tool(shop):
    def scope(name):
        return name.kind is Kind.DATABASE or (name.table or name.name) in ("orders", "tickets")

    load(shop.server, DumpContents(as_dump(shop.dumps["tool"]), lambda: None).only(scope).chunks())
    tables, triggers = contents(shop.server)
    assert (set(tables), triggers) == ({"orders", "tickets"} & set(shop.contents[0]), ["ordered"])
    assert tables["orders"][1] == shop.contents[0]["orders"][1]
    assert len(shop.server.sql("SHOW TABLES FROM shop")) == len(tables)


def one_table(statements, after=b""):
    """Return the chunks of a dump with one table, and INSERTs of 20 kB with these ids."""
    head = b"-- MySQL dump 10.13\nCREATE DATABASE `shop`;\nUSE `shop`;\n"
    head += b"CREATE TABLE `t` (\n  `id` int,\n  `note` text,\n  PRIMARY KEY (`id`)\n) ENGINE=InnoDB;\n"
    return [head, *(b"INSERT INTO `t` VALUES (%d,'%b');\n" % (n, b"x" * 20_000) for n in statements), after]


def ids(server):
    return [n for (n,) in server.sql("SELECT id FROM shop.t ORDER BY id")]


@pytest.mark.parametrize("limit", [2, 3])
def test_load_uses_only_the_connections_that_the_account_may_have(shop, limit):
    user = f"limited{limit}"
    shop.server.sql(
        f"CREATE USER {user} WITH MAX_USER_CONNECTIONS {limit}", f"GRANT ALL ON *.* TO {user} WITH GRANT OPTION"
    )
    (note,) = load(shop.server, one_table(range(5)), user=user)
    assert (note.startswith("Loading with 1 of 4 connections"), ids(shop.server)) == (True, [0, 1, 2, 3, 4])


def test_rest_of_a_dump_that_is_not_understood_is_loaded_in_order(shop):
    load(shop.server, one_table(range(9), b"DELETE FROM t WHERE id > 2; INSERT INTO t VALUES (8, 'a;\nb');\n"))
    assert ids(shop.server) == [0, 1, 2, 8]


def test_errors_name_the_table_or_the_line(shop):
    def chunks():
        head, first, *rest = one_table(range(3))
        yield head + first
        wait_until(lambda: ids(shop.server) == [0], 60, "the first row")
        shop.server.sql(*(f"KILL {holder}" for holder in loaders(shop.server)))
        yield from rest

    with refused(Reason.LOAD, naming="table shop.t: "):
        load(shop.server, chunks())
    assert loaders(shop.server) == []
    for connections in (1, 4):
        with refused(Reason.LOAD, naming="at line 13:"):
            load(shop.server, one_table(range(3), b"DROP TABLE missing;\n"), connections)


def inserting(server):
    return server.sql("SELECT 1 FROM information_schema.PROCESSLIST WHERE INFO LIKE 'INSERT INTO `t`%'")


def test_statement_that_loses_a_deadlock_is_run_again(shop):
    server = shop.server
    head, first, _ = one_table([0])

    def chunks():
        yield head + first
        wait_until(lambda: ids(server) == [0], 60, "the first row")
        with closing(server.connect()) as rival:
            rival.query("BEGIN")  # with more rows, so that the server undoes the other side
            rival.query(f"INSERT INTO shop.t (id) VALUES {', '.join(f'({n})' for n in range(2, 100))}")
            yield b"INSERT INTO `t` VALUES (1,'a'),(2,'b');\n"
            wait_until(
                lambda: server.sql(
                    "SET SESSION TRANSACTION ISOLATION LEVEL READ UNCOMMITTED", "SELECT id FROM shop.t WHERE id = 1"
                ),
                60,
                "the next row",
            )
            rival.query("INSERT INTO shop.t (id) VALUES (1)")
            rival.query("ROLLBACK")

    load(server, chunks())
    assert ids(server) == [0, 1, 2]


def test_interrupted_load_ends_a_statement_that_waits(shop):
    server = shop.server
    head, first, second, _ = one_table([0, 1])
    with closing(server.connect()) as rival:

        def chunks():
            yield head + first
            wait_until(lambda: ids(server) == [0], 60, "the first row")
            rival.query("BEGIN")
            rival.query("INSERT INTO shop.t (id) VALUES (1)")
            yield second
            wait_until(lambda: inserting(server), 60, "the second INSERT")
            raise OperationError("interrupted", Reason.INTERRUPTED)

        with refused(Reason.INTERRUPTED):
            load(server, chunks())
        assert loaders(server) == []
    assert ids(server) == [0]


def test_next_run_ends_every_connection_of_a_killed_load(shop):
    with closing(shop.server.connect()) as left, closing(open_session(shop.server)) as session:
        left.query("DO GET_LOCK('kingbus_load_3', 5)")
        end_earlier_load(session, session.tick)
        assert loaders(shop.server) == []
