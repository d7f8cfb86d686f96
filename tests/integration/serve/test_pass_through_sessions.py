"""Seeded random sessions get the same responses through a node as at the source, except for the node's own values."""

import random
import struct
import zlib
from contextlib import closing
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta

import pytest
from support.clients import passthrough
from support.clients.passthrough import ONE_WORKER, PASSWORD, SOURCE_PASSWORD, SOURCE_USER, USER, connect, rows
from support.clients.raw_client import RawClient
from support.testbeds.chain import Chain

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers import instance
from kingbus_node.demo.servers.instance import REPLICATION_PASSWORD, REPLICATION_USER
from kingbus_node.demo.waiting import wait_until
from kingbus_node.wire.capabilities import Capability, ServerStatus
from kingbus_node.wire.commands import Command
from kingbus_node.wire.fields import FieldReader, lenenc_bytes
from kingbus_node.wire.response import ERR, parse_row

SESSIONS, STEPS = 30, 25
UNUSUAL = {
    "sql-mode": "NO_BACKSLASH_ESCAPES,ANSI_QUOTES",
    "autocommit": "0",
    "interactive-timeout": "9000",
    "character-set-server": "latin1",
    "collation-server": "latin1_german1_ci",
}


@dataclass(frozen=True)
class Charset:
    name: str
    collation: int
    codec: str
    word: str
    """A database's name. In the two-byte character sets, its second bytes are a backtick and a backslash."""


CHARSETS = (
    Charset("utf8mb4", 45, "utf-8", "é中"),
    Charset("utf8mb4", 224, "utf-8", "voilà"),
    Charset("latin1", 8, "cp1252", "café"),
    Charset("cp1251", 51, "cp1251", "база"),
    Charset("gbk", 28, "gbk", b"\x81\x60\x81\x5c".decode("gbk")),
    Charset("big5", 1, "big5", b"\xa4\x60\xb3\x5c".decode("big5")),
    Charset("sjis", 13, "shift_jis", "チ表"),
)
TWO_BYTE_COLLATIONS = {Flavor.MYSQL: 309, Flavor.MARIADB: 608}
"""Ids that only COM_CHANGE_USER can carry. Both are of utf8mb4."""
SQL_MODES = ("", "NO_BACKSLASH_ESCAPES", "ANSI_QUOTES", "ANSI,NO_BACKSLASH_ESCAPES", "TRADITIONAL")
FLAGS = (
    Capability.FOUND_ROWS,
    Capability.IGNORE_SPACE,
    Capability.INTERACTIVE,
    Capability.COMPRESS,
    Capability.MULTI_STATEMENTS,
    Capability.MULTI_RESULTS,
    Capability.PS_MULTI_RESULTS,
    Capability.DEPRECATE_EOF,
    Capability.QUERY_ATTRIBUTES,
)
STATE = (
    "SELECT HEX(DATABASE()), @@autocommit, @@sql_mode, @@character_set_client, @@character_set_results, "
    "@@collation_connection, @@net_write_timeout, @@wait_timeout, @@time_zone, @source_note"
)
# Each entry is a series of statements. {word} is in the session's character set, and {text} is a string literal.
FOR_THE_SOURCE = (
    ["SELECT {text}, HEX({text})"],
    ["SELECT 'first; kill 2 birds, show @@port', {text} /* show */ AS `kill`"],
    ["SELECT 1; SELECT {text}"],
    ["USE `{word}`"],
    ["SELECT * FROM `{word}`.missing"],
    ["SET autocommit = 0"],
    ["SET autocommit = 1"],
    ["START TRANSACTION READ ONLY"],
    ["SELECT id FROM shop.items", "ROLLBACK"],
    ["CALL shop.listing()"],
    ["SET net_write_timeout = 0", "SHOW WARNINGS", "SET net_write_timeout = 77", "SELECT ROW_COUNT()"],
    ["SET net_read_timeout = 'soon'", "SHOW WARNINGS"],
    ["SELECT id FROM shop.items", "SET time_zone = '+03:00', @source_note = 1 / 0", "SHOW WARNINGS"],
    ["DO GET_LOCK(@name := UUID(), 0)", "SELECT IS_USED_LOCK(@name) = CONNECTION_ID()"],
)
WITH_THE_NODES_ID = (
    "SELECT {text}, @@server_id, {text} AS `{word}`",
    "SELECT SQL_NO_CACHE @@GLOBAL.server_id, -1 AS {word}",
    "SELECT IF(LENGTH({text}), @@server_id, 0)",
    "SELECT CASE WHEN 1 THEN @@server_id END, -COUNT(*/* all */)",
    "(SELECT @@server_id) UNION ALL (SELECT @@server_id)",
    "WITH own AS (SELECT @@server_id) SELECT * FROM own",
    "SELECT -1 AS {name}, @@server_id, -2 AS {name}",
    "SHOW VARIABLES LIKE 'server_id'",
)


@pytest.fixture(
    scope="module",
    params=[
        pytest.param((Flavor.MYSQL, {}), id="mysql"),
        pytest.param((Flavor.MARIADB, UNUSUAL), id="mariadb-unusual"),
        pytest.param((Flavor.MYSQL, UNUSUAL), id="mysql-unusual", marks=pytest.mark.long),
        pytest.param((Flavor.MARIADB, {}), id="mariadb", marks=pytest.mark.long),
    ],
)
def chain(request, module_pool):
    flavor, options = request.param
    chain = Chain.start(module_pool, flavor, options=options, settings=ONE_WORKER)
    passthrough.create_account(chain.source)
    chain.source.sql(
        "CREATE DATABASE shop",
        "CREATE TABLE shop.items (id INT PRIMARY KEY)",
        "INSERT INTO shop.items VALUES (1), (2)",
        "CREATE PROCEDURE shop.listing() SELECT id FROM shop.items",
        "CREATE PROCEDURE shop.answer(OUT result INT) SET result = 42",
        *(f"CREATE DATABASE `{charset.word}`" for charset in CHARSETS),
        f"CREATE USER `josé` IDENTIFIED BY '{SOURCE_PASSWORD}'",
    )
    passthrough.enable(chain.node, rené={"user": "josé", "password": SOURCE_PASSWORD})
    chain.source.connect(user=SOURCE_USER, password=SOURCE_PASSWORD).close()  # fills MySQL's authentication cache
    chain.wait_node()
    return chain


def greeting(server):
    with closing(RawClient(server.port)) as client:
        return client.greeting


def table(client, packets):
    """Return the column names and the rows of a result set."""
    assert packets[0][0] != ERR, packets[0]
    count, names = packets[0][0], []
    for definition in packets[1 : 1 + count]:
        fields = FieldReader(definition, "a column")
        names.append([fields.lenenc_bytes() for _ in range(5)][-1])
    first = 1 + count + (not client.flags & Capability.DEPRECATE_EOF)
    return names, [parse_row(row) for row in packets[first:-1]]


class Pair:
    """One session at the source and one through the node. Each step runs on both, and compares the responses."""

    def __init__(self, chain, seed):
        self.random = random.Random(seed)
        flags = sum(flag for flag in FLAGS if self.random.random() < 0.5)
        self.direct, self.through = RawClient(chain.source.port, flags), RawClient(chain.node.port, flags)
        self.ids = [b"%d" % chain.source.value("SELECT @@server_id"), b"900101"]
        self.two_byte_collation = TWO_BYTE_COLLATIONS[chain.source.flavor]
        self.history = [f"seed {seed}: {Capability(flags)!r}"]

    def close(self):
        self.direct.close()
        self.through.close()

    def compare(self, what, direct, through):
        self.history.append(what)
        assert through == direct, "\n".join(map(str, self.history))

    def command(self, payload):
        response = self.direct.command(payload)
        self.compare(payload, response, self.through.command(payload))
        return response

    def check_state(self):
        """Compare the settings and status flags, and note those that decide how to write the next statement."""
        values = table(self.direct, self.command(b"\3" + STATE.encode()))[1][0]
        self.modes = values[2].decode().split(",")
        self.charset = self.random.choice([one for one in CHARSETS if one.name == values[3].decode()])
        self.command(bytes((Command.PING,)))

    def encode(self, template):
        escapes = "NO_BACKSLASH_ESCAPES" not in self.modes
        text = self.random.choice(("'{}'", "'it\\'s {}'" if escapes else "'{}\\'", "'\"{}'")).format(self.charset.word)
        name = '"a\\"' if "ANSI_QUOTES" in self.modes or not escapes else '"a\\""'
        return template.format(word=self.charset.word, text=text, name=name).encode(self.charset.codec)

    def log_in(self, method=RawClient.log_in, collations=()):
        charset = self.random.choice(CHARSETS)
        database = self.random.choice((b"", b"shop", charset.word.encode(charset.codec)))
        collation = self.random.choice((charset.collation, *(collations if database.isascii() else ())))
        direct = method(self.direct, SOURCE_USER.encode(), SOURCE_PASSWORD, collation, database)
        through = method(self.through, USER.encode(), PASSWORD, collation, database)
        self.compare((method.__name__, collation, database), direct[:7], through[:7])

    def change_user(self):
        self.log_in(RawClient.change_user, (self.two_byte_collation,))

    def reset(self):
        self.command(bytes((Command.RESET_CONNECTION,)))

    def select_database(self):
        self.command(bytes((Command.INIT_DB,)) + self.encode(self.random.choice(("{word}", "no_{word}"))))

    def set_multi_statements(self):
        self.command(struct.pack("<BH", Command.SET_OPTION, self.random.randrange(2)))

    def set_names(self):
        self.command(b"\3SET NAMES " + self.random.choice(CHARSETS).name.encode())

    def set_sql_mode(self):
        self.command(b"\3SET sql_mode = '%s'" % self.random.choice(SQL_MODES).encode())

    def query_the_source(self):
        for template in self.random.choice(FOR_THE_SOURCE):
            self.command(b"\3" + self.encode(template))

    def query_the_nodes_id(self):
        statement = self.encode(self.random.choice(WITH_THE_NODES_ID))
        names, values = table(self.direct, self.direct.query(statement))
        assert self.ids[0] in values[0]
        expected = [[self.ids[1] if value == self.ids[0] else value for value in row] for row in values]
        self.compare(statement, (names, expected), table(self.through, self.through.query(statement)))

    def execute_prepared(self):
        statement = self.random.choice((b"CALL shop.answer(?)", b"SELECT id, ? FROM shop.items"))
        value = lenenc_bytes(b"7" if statement.startswith(b"CALL") else self.encode("{word}"))
        responses = []
        for client in (self.direct, self.through):
            number = client.command(bytes((Command.STMT_PREPARE,)) + statement)[0][1:5]
            name = b"\0" if client.flags & Capability.QUERY_ATTRIBUTES else b""
            count = b"\1" if name else b""
            arguments = struct.pack("<BI", 0, 1) + count + struct.pack("<BBH", 0, 1, 0xFD) + name + value
            responses.append(client.command(bytes((Command.STMT_EXECUTE,)) + number + arguments))
            client.command(bytes((Command.STMT_CLOSE,)) + number)
        self.compare(statement, *responses)


STEP_WEIGHTS = {
    Pair.change_user: 1,
    Pair.reset: 1,
    Pair.select_database: 1,
    Pair.set_multi_statements: 1,
    Pair.set_names: 1,
    Pair.set_sql_mode: 2,
    Pair.query_the_source: 6,
    Pair.query_the_nodes_id: 6,
    Pair.execute_prepared: 2,
}


def test_random_sessions_get_the_sources_responses(chain):
    wait_until(lambda: greeting(chain.node) == greeting(chain.source), 60, "the greeting to be the source's")
    for seed in range(SESSIONS):
        with closing(Pair(chain, seed)) as pair:
            pair.log_in()
            pair.check_state()
            for step in pair.random.choices(list(STEP_WEIGHTS), list(STEP_WEIGHTS.values()), k=STEPS):
                step(pair)
                pair.check_state()


def test_user_names_are_read_in_the_logins_character_set(chain):
    for collation, codec in ((8, "latin1"), (8, "utf-8"), (28, "gbk"), (45, "utf-8")):
        with closing(RawClient(chain.node.port)) as client:
            assert client.log_in("rené".encode(codec), PASSWORD, collation)[0] == 0
            found = table(client, client.query(b"SELECT CAST(CURRENT_USER() AS BINARY), @@character_set_client"))[1]
            assert found == [["josé@%".encode(), {8: b"latin1", 28: b"gbk", 45: b"utf8mb4"}[collation]]]


def test_compressed_command_may_fill_the_largest_frame(chain):
    statement = b"SELECT LENGTH('%s') AS n" % (b"x" * 12_000_000)
    packet = struct.pack("<I", len(statement) + 1) + b"\3" + statement
    packed = zlib.compress(packet, 1)
    with closing(RawClient(chain.node.port, Capability.COMPRESS)) as client:
        client.log_in(USER.encode(), PASSWORD)
        client.sock.sendall(struct.pack("<I", len(packed)) + len(packet).to_bytes(3, "little") + packed)
        assert table(client, client.response(b"\3"))[1] == [[b"12000000"]]


def test_session_agrees_with_its_greeting_right_after_set_global(chain):
    autocommit, sql_mode = chain.source.sql("SELECT @@GLOBAL.autocommit + 0, @@GLOBAL.sql_mode")[0]
    other_mode = "" if "NO_BACKSLASH_ESCAPES" in sql_mode else "NO_BACKSLASH_ESCAPES"
    chain.source.sql(f"SET GLOBAL autocommit = {1 - autocommit}, GLOBAL sql_mode = '{other_mode}'")
    try:
        with closing(RawClient(chain.node.port)) as client:
            (status,) = struct.unpack_from("<H", client.log_in(USER.encode(), PASSWORD), 3)
            assert not (status ^ client.greeting[1]) & (ServerStatus.AUTOCOMMIT | ServerStatus.NO_BACKSLASH_ESCAPES)
        with closing(connect(chain.node)) as session:
            assert rows(session, "SELECT %s", "C:\\tmp") == [("C:\\tmp",)]
    finally:
        chain.source.sql(f"SET GLOBAL autocommit = {autocommit}, GLOBAL sql_mode = '{sql_mode}'")


def test_purge_reads_its_time_in_the_sessions_zone(chain):
    chain.source.sql("FLUSH BINARY LOGS", "CREATE DATABASE later")
    chain.wait_node()
    soon = datetime.now(UTC) + timedelta(hours=6)
    with closing(connect(chain.node)) as session:
        oldest = rows(session, "SHOW BINARY LOGS")[0][0]
        for zone, kept in (("+12:00", True), ("+00:00", False)):
            rows(session, f"SET time_zone = '{zone}'")
            rows(session, f"PURGE BINARY LOGS BEFORE '{soon:%F %T}'")
            assert (rows(session, "SHOW BINARY LOGS")[0][0] == oldest) is kept


def test_user_without_query_as_can_quote_as_the_greeting_says(chain):
    with closing(instance.connect(chain.node.port, user=REPLICATION_USER, password=REPLICATION_PASSWORD)) as session:
        assert rows(session, "SELECT %s", "it's C:\\") == [("it's C:\\",)]
