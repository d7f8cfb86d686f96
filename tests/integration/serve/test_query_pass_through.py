"""A user with `query_as` gets the source's data and the node's binlog over one connection."""

import socket
import struct
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager

import pymysql
import pytest
import yaml
from pymysql.constants import CLIENT
from support.clients import passthrough, raw
from support.clients.passthrough import ONE_WORKER, PASSWORD, SOURCE_PASSWORD, SOURCE_USER, USER, connect, query, rows
from support.nodes.status import wait_source_status
from support.nodes.usage import peak_memory, reset_peak_memory
from support.servers.switching import start_candidate, switch_to
from support.testbeds.chain import SOURCE, Chain

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.instance import REPLICATION_PASSWORD, REPLICATION_USER
from kingbus_node.demo.servers.replication import Upstream, executed_gtids, replicate
from kingbus_node.demo.waiting import wait_until
from kingbus_node.store.cluster_role import ClusterRole
from kingbus_node.wire.capabilities import Capability
from kingbus_node.wire.commands import Command

CHECKSUM = ["SET @master_binlog_checksum = @@global.binlog_checksum", "SET @mariadb_slave_capability = 4"]


def start(pool, flavor, compression="uncompressed", **serve):
    chain = Chain.start(
        pool, flavor, settings={"serve": ONE_WORKER["serve"] | serve, "source": {"compression": [compression]}}
    )
    passthrough.create_account(chain.source)
    chain.source.sql(
        "CREATE DATABASE shop",
        "CREATE TABLE shop.items (id INT PRIMARY KEY, name VARCHAR(20), data LONGBLOB)",
        "INSERT INTO shop.items VALUES (1, 'caf\u00e9', X'FE00FF'), (2, '', NULL), (3, 'kill', X'FF')",
        "CREATE PROCEDURE shop.twice() BEGIN SELECT id FROM shop.items; SELECT name FROM shop.items; END",
    )
    passthrough.enable(
        chain.node,
        reader={"user": REPLICATION_USER, "password": REPLICATION_PASSWORD},
        mistyped={"user": SOURCE_USER, "password": "wrong"},
    )
    chain.wait_node()
    return chain


@pytest.fixture(scope="module", params=list(Flavor), ids=str)
def chain(request, module_pool):
    return start(module_pool, request.param)


@pytest.fixture
def session(chain):
    with closing(connect(chain.node)) as connection:
        yield connection


def direct(chain, **options):
    options = {"autocommit": True, **options}
    return pymysql.connect(
        host="127.0.0.1", port=chain.source.port, user=SOURCE_USER, password=SOURCE_PASSWORD, **options
    )


def failure(function, *arguments):
    with pytest.raises(pymysql.MySQLError) as raised:
        function(*arguments)
    return raised.value.args


def position_statement(server):
    return "SHOW BINARY LOG STATUS" if server.flavor is Flavor.MYSQL else "SHOW MASTER STATUS"


def source_sessions(chain, like="%"):
    statement = (
        f"SELECT id FROM information_schema.processlist WHERE user = '{SOURCE_USER}' AND IFNULL(info, '') LIKE '{like}'"
    )
    return [number for (number,) in chain.source.sql(statement)]


def sql_id(connection):
    return rows(connection, "SELECT CONNECTION_ID()")[0][0]


@contextmanager
def not_reading(chain):
    chain.node.command("POST", "/v1/source/stop")
    try:
        wait_source_status(chain.node, state="stopped")
        yield
    finally:
        chain.node.command("POST", "/v1/source/start")
        chain.wait_node()


def batch(chain, file="", position=4):
    """Start a non-blocking dump as the user with `query_as`."""
    return raw.dumping(chain.node.port, raw.file_command(file, position), CHECKSUM, user=USER, password=PASSWORD)


def read_batch(sock):
    """Return a dump's remaining bytes, and its error number, or None after EOF."""
    served = b""
    while (payload := raw.read_packet(sock).payload)[0] == 0:
        served += payload
    return served, int.from_bytes(payload[1:3], "little") if payload[0] == 0xFF else None


def exchange(connection, *commands):
    """Send the commands without waiting, and return all packets up to the syntax error of a final query."""
    sock, prefix = connection._sock, b"\0\1" if connection.client_flag & Capability.QUERY_ATTRIBUTES else b""
    commands = [
        prefix.join((one[:1], one[1:])) if one[0] == Command.QUERY else one for one in (*commands, b"\3THE END")
    ]
    sock.sendall(b"".join(len(one).to_bytes(3, "little") + b"\0" + one for one in commands))
    packets = [raw.read_packet(sock)]
    while b"THE END" not in packets[-1].payload:
        packets.append(raw.read_packet(sock))
    return packets


@pytest.mark.parametrize("flags", [0, CLIENT.DEPRECATE_EOF], ids=["eof", "no eof"])
def test_responses_are_the_sources_byte_for_byte(chain, flags):
    def conversation(connection):
        prepared = exchange(connection, b"\x16SELECT * FROM shop.items WHERE id > ?")
        number = prepared[0].payload[1:5]

        def execute(cursor):
            return b"\x17" + number + struct.pack("<BIBBHq", cursor, 1, 0, 1, 8, 0)

        return prepared[1:] + exchange(
            connection,
            b"\3SELECT * FROM shop.items",
            b"\3SELECT * FROM shop.items WHERE id = 0",
            b"\3SELECT REPEAT('x', 251), '', NULL",
            b"\3SELECT (SELECT id FROM shop.items b WHERE b.id <= a.id) FROM shop.items a",  # fails in the second row
            b"\3DELETE FROM shop.items",
            b"\3CALL shop.twice()",
            b"\3SELECT 1 / 0",
            b"\3SHOW WARNINGS",
            b"\3SHOW CREATE TABLE shop.items",
            execute(0),
            execute(1),
            b"\x1c" + number + struct.pack("<I", 2),
            b"\x1c" + number + struct.pack("<I", 2),
            b"\x1a" + number,
            b"\x19" + number,
            b"\3SHOW CREATE TABLE shop.items; SET @a = 1; SELECT @a;",
            b"\3USE shop",
            b"\4items\0",
        )

    options = {"client_flag": flags | Capability.PS_MULTI_RESULTS | Capability.MULTI_STATEMENTS, "autocommit": None}
    with closing(connect(chain.node, **options)) as through, closing(direct(chain, **options)) as control:
        expected = conversation(control)
        assert len(expected) > 50
        assert conversation(through) == expected


def test_commands_in_one_tls_record_are_all_answered(chain):
    with closing(connect(chain.node, ssl_disabled=False, ssl={"verify_mode": False})) as session:
        assert session._sock.cipher()
        assert [packet.payload[0] for packet in exchange(session, b"\3DO 1", b"\3DO 2")] == [0, 0, 0xFF]


def test_session_has_the_clients_database_flags_and_transaction_state(chain):
    with closing(connect(chain.node, database="shop", charset="latin1")) as session:
        assert rows(session, "SELECT DATABASE(), CURRENT_USER(), name FROM items WHERE id = 1") == [
            ("shop", f"{SOURCE_USER}@%", "caf\u00e9")
        ]
        rows(session, "SET sql_mode = 'NO_BACKSLASH_ESCAPES'")
        rows(session, "START TRANSACTION")
        session.ping(reconnect=False)
        assert session.server_status == 0x203
    assert failure(lambda: connect(chain.node, database="nowhere"))[0] == 1049


def test_node_keeps_its_identity_in_any_expression(chain, session):
    with session.cursor() as cursor:
        cursor.execute("SELECT @@server_id, @@GLOBAL.port + 1 AS next, @@datadir, '@@port'")
        assert cursor.fetchall() == ((900_101, chain.node.port + 1, chain.source.value("SELECT @@datadir"), "@@port"),)
        assert [column[0] for column in cursor.description] == [
            "@@server_id",
            "next",
            "@@datadir",
            "@@port",
        ]
    variables = dict(rows(session, "SHOW VARIABLES"))
    assert (variables["server_id"], variables["datadir"]) == ("900101", chain.source.value("SELECT @@datadir"))
    assert rows(session, "SHOW VARIABLES WHERE UPPER(variable_name) = 'SERVER_ID'") == [("server_id", "900101")]
    clusters, (name, role) = rows(session, "SHOW VARIABLES LIKE 'kingbus%'")
    assert clusters == ("kingbus_clusters", rows(session, "SELECT @@kingbus_clusters")[0][0])
    assert name == "kingbus_role"
    assert all(0 <= ClusterRole.parse(one).age < 60 for one in (role, rows(session, f"SELECT @@{name}")[0][0]))


def test_locks_and_process_lists_agree_on_connection_ids(chain, session):
    with closing(connect(chain.node)) as waiter, ThreadPoolExecutor() as threads:
        waiter_id = sql_id(waiter)
        rows(session, "DO GET_LOCK('cut-over', 0)")
        assert rows(waiter, "SELECT IS_USED_LOCK('cut-over')") == [(sql_id(session),)]
        threads.submit(rows, waiter, "DO GET_LOCK('cut-over', 60)")
        state = f"SELECT state FROM information_schema.processlist WHERE id = {waiter_id}"
        wait_until(lambda: rows(session, state) == [("User lock",)], 60, "the session to wait")
        states = {row[0]: row[6] for row in rows(session, "SHOW FULL PROCESSLIST")}
        rows(session, "DO RELEASE_LOCK('cut-over')")
    assert states[waiter_id] == "User lock"
    assert waiter.thread_id() not in states


def test_dump_is_listed_and_can_be_killed_by_its_former_connection_id(chain, session):
    number = sql_id(session)
    for statement in CHECKSUM:
        rows(session, statement)
    command = raw.file_command("", flags=0, server_id=78)
    session._sock.sendall(len(command).to_bytes(3, "little") + b"\0" + command)

    def dumps():
        return [row[0] for row in query(chain.node, "SHOW PROCESSLIST") if row[4].startswith("Binlog Dump")]

    wait_until(lambda: dumps() == [session.thread_id()], 60, "only the node's dump to be listed")
    query(chain.node, f"KILL {number}")
    wait_until(lambda: not dumps(), 60, "the dump to end")


def test_retention_variables_are_the_clusters_and_follow_a_reload(chain, session):
    seconds = "SELECT @@binlog_expire_logs_seconds"
    assert rows(session, seconds) == [(7 * 86400,)]
    path = chain.node.directory / "kingbus.yaml"
    document = yaml.safe_load(path.read_text())
    document.setdefault("storage", {})["retention"] = {"max_age": "36h"}
    path.write_text(yaml.safe_dump(document))
    chain.node.command("POST", "/v1/config/reload")
    wait_until(lambda: rows(session, seconds) == [(129_600,)], 60, "the new retention")
    variables = dict(rows(session, "SHOW GLOBAL VARIABLES"))
    assert variables["binlog_expire_logs_seconds"] == "129600"
    assert variables["log_bin_basename"] == rows(session, "SHOW BINARY LOGS")[0][0].partition(".")[0]
    if chain.source.flavor is Flavor.MARIADB:
        assert variables["expire_logs_days"] == "1.500000"
        assert rows(session, "SELECT @@expire_logs_days, CONCAT(@@expire_logs_days)") == [(1.5, "1.500000")]


def test_reported_position_is_listed_and_dumped_while_the_log_is_behind(chain, session):
    first = rows(session, position_statement(chain.source))[0][0]
    with ExitStack() as dumps:
        with not_reading(chain):
            chain.source.sql("FLUSH BINARY LOGS", "FLUSH BINARY LOGS", "CREATE DATABASE committed_before")
            file, position, *_ = rows(session, position_statement(chain.source))[0]
            sizes = {name: size for name, size, *_ in query(chain.node, "SHOW BINARY LOGS")}
            assert list(sizes) == list(chain.source.binary_logs())
            assert sizes[file] >= position
            for name in (first, file):
                assert failure(rows, session, f"SHOW BINLOG EVENTS IN '{name}'")[0] == 1105
            assert raw.dump(chain.node.port, raw.file_command(first), CHECKSUM).end.payload[0] == 0xFE

            with batch(chain, first) as interrupted:
                raw.read_packet(interrupted)
                number = max(row[0] for row in rows(session, "SHOW PROCESSLIST") if row[4] == "Binlog Dump")
                rows(session, f"KILL QUERY {number}")
                assert read_batch(interrupted)[1] == 1053
            waiting = dumps.enter_context(batch(chain, first))
            raw.read_packet(waiting)
        served, code = read_batch(waiting)
    assert code is None
    assert b"committed_before" in served


def test_prepared_statements_get_the_nodes_values_or_are_refused(session):
    prepared = exchange(session, b"\x16SHOW VARIABLES WHERE variable_name = ?")
    parameter = struct.pack("<BIBBHB", 0, 1, 0, 1, 0xFD, 9) + b"server_id"
    answer = exchange(session, b"\x17" + prepared[0].payload[1:5] + parameter)
    assert answer[-3].payload == b"\0\0\x09server_id\x06900101"
    for statement in (b"SELECT @@gtid_purged", b"SHOW MASTER STATUS"):
        assert exchange(session, b"\x16" + statement)[0].payload[:3] == b"\xff" + struct.pack("<H", 1295)


def test_reset_never_deletes_the_sources_binlogs(chain, session):
    before = executed_gtids(chain.source)
    for statement in ("RESET MASTER", "RESET BINARY LOGS AND GTIDS"):
        assert failure(rows, session, statement)[0] == 1227
    assert exchange(session, b"\x07\x80")[0].payload[0] == 0xFF  # COM_REFRESH
    assert executed_gtids(chain.source) == before


def test_show_grants_is_that_of_an_account_with_the_privileges_of_both_sides(chain, session):
    privileges = "SELECT, RELOAD, PROCESS, EXECUTE, SHOW VIEW, TRIGGER, REPLICATION SLAVE, REPLICATION CLIENT"
    if chain.source.flavor is Flavor.MARIADB:
        privileges += ", REPLICATION MASTER ADMIN, SLAVE MONITOR"
    chain.source.sql("CREATE USER control", f"GRANT {privileges} ON *.* TO control")
    expected = chain.source.value("SHOW GRANTS FOR control").replace("control", SOURCE_USER)
    assert rows(session, "SHOW GRANTS FOR CURRENT_USER()") == [(expected,)]


def test_binlog_statements_stay_on_the_node(session):
    assert rows(session, "SHOW BINLOG EVENTS LIMIT 1")[0][2] == "Format_desc"
    assert rows(session, "SHOW SLAVE HOSTS") == []
    assert failure(rows, session, "PURGE BINARY LOGS TO 'unknown.000001'")[0] == 1373
    assert rows(session, "SHOW WARNINGS")[0][1] == 1373
    assert exchange(session, b"\x16PURGE BINARY LOGS TO 'unknown.000001'")[0].payload[:3] == b"\xff" + struct.pack(
        "<H", 1295
    )


def test_replica_status_has_no_row_that_a_dump_tool_could_take_for_its_snapshots(chain, session):
    synonyms = ["SHOW SLAVE STATUS", "SHOW REPLICA STATUS"]
    if chain.source.flavor is Flavor.MYSQL:
        point, forget = "CHANGE REPLICATION SOURCE TO SOURCE_HOST = '127.0.0.1', SOURCE_PORT", "RESET REPLICA ALL"
    else:
        point, forget = "CHANGE MASTER TO MASTER_HOST = '127.0.0.1', MASTER_PORT", "RESET SLAVE ALL"
        synonyms += ["SHOW ALL SLAVES STATUS", "SHOW SLAVE '' STATUS"]
    chain.source.sql(f"{point} = {chain.node.port}")  # as on a server that was a candidate
    try:
        assert len(chain.source.sql("SHOW REPLICA STATUS")) == 1
        assert [rows(session, statement) for statement in synonyms] == [[]] * len(synonyms)
    finally:
        chain.source.sql(forget)
    with closing(
        pymysql.connect(host="127.0.0.1", port=chain.node.port, user=REPLICATION_USER, password=REPLICATION_PASSWORD)
    ) as plain:
        assert len(rows(plain, "SHOW REPLICA STATUS")) == 1


def test_large_variable_with_a_dumps_prefix_stays_at_the_source(session):
    rows(session, "SET @source_text = REPEAT('a', 5000000)")
    assert rows(session, "SELECT LENGTH(@source_text)") == [(5_000_000,)]


def test_result_that_the_node_cannot_edit_is_refused(session):
    rows(session, "SET character_set_results = utf16")
    assert exchange(session, b"\3SHOW VARIABLES LIKE 'server_id'", b"\3SET NAMES utf8mb4")[0].payload[:3] == (
        b"\xff" + struct.pack("<H", 1235)
    )


def test_dump_is_served_by_the_node_with_settings_made_at_the_source(chain):
    wait_until(lambda: not source_sessions(chain), 60, "earlier sessions to end")
    settings = ["SET @master_binlog_checksum = (SELECT MAX('CRC32') FROM shop.items)", CHECKSUM[1]]
    with raw.dumping(
        chain.node.port, raw.file_command("", flags=0, server_id=77), settings, user=USER, password=PASSWORD
    ) as sock:
        assert [raw.read_packet(sock).payload[0] for _ in range(3)] == [0, 0, 0]
        wait_until(lambda: not source_sessions(chain), 60, "the dump to give up its connection to the source")
        wait_until(lambda: 77 in [one["server_id"] for one in chain.node.status()["replicas"]], 60, "it to be listed")


@pytest.mark.long(but="mysql")
def test_replica_can_use_an_account_with_query_as(chain):
    replica = chain.pool.server(SOURCE[chain.source.flavor])
    replicate(replica, Upstream(chain.node.port, user=USER, password=PASSWORD))
    chain.converge(replica)
    replica.kill()
    wait_until(lambda: not chain.node.status()["replicas"], 60, "the replica's dump to end")


def test_node_applies_the_timeouts_that_a_session_sets(session):
    rows(session, "SET time_zone = '+02:00', SESSION net_write_timeout = 1, SESSION net_read_timeout = 2 - 1")
    session._sock.sendall(b"\x09\0\0\0\3SEL")  # an incomplete command
    session._sock.settimeout(45)  # less than the default of 60 s
    assert raw.read_packet(session._sock).payload[0] == 0xFF


def test_kill_never_reaches_another_session_at_the_source(chain, session):
    with closing(direct(chain)) as victim:  # of the same account, so the source would allow it
        number = victim.thread_id()
        for statement in (f"KILL {number}", f"/* hint */ kill connection {number}", f"/*!50000 KILL {number} */"):
            assert failure(rows, session, statement)[0] == 1094
        assert failure(rows, session, f"PREPARE s FROM 'KILL {number}'")[0] == 1235
        assert failure(rows, session, f"SELECT 1; KILL {number}")[0] == 1235
        assert failure(rows, session, f"BEGIN NOT ATOMIC KILL {number}; END")[0] == 1235
        assert [
            one.payload[0]
            for one in exchange(session, b"\x16KILL %d" % number, b"\x0c" + struct.pack("<I", number))[:2]
        ] == [0xFF, 0xFF]
        assert rows(victim, "SELECT 1") == [(1,)]
    assert rows(session, "SELECT id FROM shop.items WHERE name = 'kill'") == [(3,)]


@pytest.mark.parametrize(("kill", "code"), [("KILL QUERY", 1317), ("KILL", 2013)])
@pytest.mark.parametrize("read_id", [pymysql.Connection.thread_id, sql_id], ids=["greeting", "sql"])
def test_kill_interrupts_the_sessions_own_statement_at_the_source(chain, session, kill, code, read_id):
    number = read_id(session)
    slow = "SELECT id FROM shop.items WHERE BENCHMARK(1e12, SLEEP(0.1))"
    with ThreadPoolExecutor() as threads:
        outcome = threads.submit(failure, rows, session, slow)
        wait_until(lambda: source_sessions(chain, "%BENCHMARK%"), 60, "the statement to start")
        query(chain.node, f"{kill} {number}")
        assert outcome.result(60)[0] == code
    wait_until(lambda: not source_sessions(chain, "%BENCHMARK%"), 60, "the statement to end at the source")


def test_killed_statement_does_not_get_a_lock_that_is_released_after_the_kill(chain, session):
    with (
        closing(connect(chain.node)) as victim,
        ThreadPoolExecutor() as threads,
        closing(chain.source.connect()) as holder,
    ):
        rows(holder, "LOCK TABLES shop.items WRITE")
        outcome = threads.submit(failure, rows, victim, "SELECT id AS blocked FROM shop.items")
        wait_until(lambda: source_sessions(chain, "%AS blocked%"), 60, "the statement to start")
        rows(session, f"KILL QUERY {victim.thread_id()}")
        rows(holder, "UNLOCK TABLES")
        assert outcome.result(60)[0] == 1317


@pytest.mark.parametrize(("user", "reason"), [("reader", "Kingbus's own account"), ("mistyped", "Access denied")])
def test_unusable_account_gets_the_reason_and_can_still_dump(chain, user, reason):
    code, text = failure(query, chain.node, "SELECT * FROM shop.items", user)
    assert code == 1053
    assert reason in text
    with raw.dumping(chain.node.port, raw.file_command(""), CHECKSUM, user=user, password=PASSWORD) as sock:
        assert raw.read_packet(sock).payload[0] == 0
    assert SOURCE_PASSWORD not in chain.node.log.read_text()


def test_user_without_query_as_cannot_reach_the_source(chain):
    with closing(
        pymysql.connect(host="127.0.0.1", port=chain.node.port, user=REPLICATION_USER, password=REPLICATION_PASSWORD)
    ) as plain:
        assert failure(rows, plain, "SELECT * FROM shop.items")[0] == 1146


def test_large_results_are_streamed_in_constant_memory(chain, session):
    rows(session, "SELECT 1")
    reset_peak_memory(chain.node)
    before = sum(peak_memory(chain.node).values())
    sizes = (0xFFFFFF - 4, 0xFFFFFF - 3, 0xFFFFFF - 5, 1 << 24)  # rows that end at or near a packet's end
    with session.cursor(pymysql.cursors.SSCursor) as cursor:
        for size in sizes:
            cursor.execute("SELECT REPEAT(X'FE', %s) FROM shop.items", (size,))
            assert [value == b"\xfe" * size for (value,) in cursor] == [True] * 3
    assert sum(peak_memory(chain.node).values()) - before < 8 << 20
    assert rows(session, "SELECT LENGTH(%s)", "x" * (2 << 20)) == [(2 << 20,)]


def test_connection_limit_is_enforced_and_reported(pool):
    chain = start(pool, Flavor.MARIADB, max_query_connections=1)

    def reported():
        with closing(socket.create_connection(("127.0.0.1", chain.node.admin_port))) as sock:
            sock.sendall(b"GET /metrics HTTP/1.0\r\n\r\n")
            metrics = sock.makefile().read()
        return chain.node.status()["query_connections"], [
            line for line in metrics.splitlines() if line.startswith("kingbus_query_")
        ]

    with closing(connect(chain.node)):
        assert reported() == (
            {"open": 1, "limit": 1},
            ["kingbus_query_connections 1.0", "kingbus_query_connections_limit 1.0"],
        )
        assert "serve.max_query_connections (1)" in failure(query, chain.node, "SELECT * FROM shop.items")[1]
    wait_until(lambda: reported()[0]["open"] == 0, 60, "the place to be free")
    with closing(connect(chain.node)) as idle:
        assert len(rows(idle, "SELECT * FROM shop.items")) == 3
        chain.source.sql(f"KILL USER {SOURCE_USER}")
        wait_until(lambda: reported()[0]["open"] == 0, 60, "the place of the closed connection to be free")


def test_compression_toward_the_source_keeps_the_packet_order(pool):
    chain = start(pool, Flavor.MARIADB, "zlib")
    with closing(connect(chain.node)) as session:
        packets = exchange(session, b"\3CALL shop.twice()")[:-1]
    assert [packet.sequences[0] for packet in packets] == list(range(1, 16))


@pytest.mark.parametrize("kind", list(Flavor), ids=str)
def test_switch_ends_transactions_and_positions_lead_to_the_next_transaction(pool, kind):
    chain = start(pool, kind)
    chain.source.sql("FLUSH BINARY LOGS", "FLUSH BINARY LOGS", "INSERT INTO shop.items (id, name) VALUES (4, 'before')")
    replica = start_candidate(chain)
    with closing(connect(chain.node)) as old:
        rows(old, "BEGIN")
        former, chain = chain, switch_to(chain, replica)
        wait_until(lambda: not source_sessions(former), 60, "the session at the former source to end")
        assert failure(rows, old, "SELECT 1")[0] in (2006, 2013)
    wait_until(lambda: chain.node.status()["source"]["state"] == "connected", 60, "the new source to be read")
    statement = position_statement(chain.source)

    def dump_after(file, position, name):
        """Start a dump, then write a row; return the bytes that are served up to that row."""
        with raw.dumping(chain.node.port, raw.file_command(file, position, 0, 77), CHECKSUM) as sock:
            served = raw.read_packet(sock).payload
            assert served[0] == 0, served
            chain.source.sql(f"REPLACE INTO shop.items (id, name) VALUES (5, '{name}')")
            while name.encode() not in served:
                payload = raw.read_packet(sock).payload
                assert payload[0] == 0, payload
                served += payload
            return served

    # The new source is idle, and its file ends with transactions that the log has from the former one.
    file, position, *_ = query(chain.node, statement)[0]
    assert file == query(chain.node, "SHOW BINARY LOGS")[-1][0] != chain.source.binary_logs()[-1]
    with batch(chain, file, position) as sock:
        assert read_batch(sock)[1] is None
    assert b"before" not in dump_after(file, position, "first")

    # The source is ahead of the log, in a file that the log does not have yet.
    chain.node.command("POST", "/v1/source/stop")
    wait_until(lambda: chain.node.status()["source"]["state"] == "stopped", 60, "reading to stop")
    chain.source.sql("FLUSH BINARY LOGS", "INSERT INTO shop.items (id, name) VALUES (6, 'snapshot')")
    with closing(connect(chain.node)) as session:
        file, position, *rest = rows(session, statement)[0]
        assert rows(session, "SHOW BINARY LOGS")[-1][0] == file
        if kind is Flavor.MYSQL:
            assert rest[-1].replace("\n", "") == executed_gtids(chain.source).replace("\n", "")
        else:
            rows(session, "START TRANSACTION WITH CONSISTENT SNAPSHOT")
            assert dict(rows(session, "SHOW STATUS LIKE 'binlog_snapshot_%'"))["Binlog_snapshot_file"] == file
            assert rows(session, "SHOW STATUS LIKE 'binlog_snapshot_file'") == [("Binlog_snapshot_file", file)]
            assert rows(session, f"SELECT BINLOG_GTID_POS('{file}', '{position}')") == [(executed_gtids(chain.source),)]
    with ThreadPoolExecutor() as threads:
        waiting = threads.submit(dump_after, file, position, "second")
        wait_until(lambda: chain.node.status()["replicas"], 60, "the dump to wait")
        chain.node.command("POST", "/v1/source/start")
        assert b"snapshot" not in waiting.result(90)


def test_dumps_go_on_and_queries_fail_clearly_while_the_source_is_down(pool):
    chain = start(pool, Flavor.MARIADB)
    with closing(connect(chain.node)) as session:
        chain.source.kill()
        assert failure(rows, session, "SELECT * FROM shop.items")[0] == 2013  # after the wait, which the others skip
    for statement in (
        "SELECT * FROM shop.items",
        "SELECT COUNT(*) FROM shop.items",
        "SELECT 1",
        "SELECT @@read_only",
        "SHOW STATUS",
        "SHOW DATABASES",
        "SHOW TABLES",
        "START TRANSACTION",
        "SHOW MASTER STATUS",
        "SELECT @@gtid_binlog_pos",
    ):
        code, text = failure(query, chain.node, statement)
        assert (code, f"cannot connect to the server at 127.0.0.1:{chain.source.port}" in text) == (1053, True), (
            statement
        )
    assert query(chain.node, "SELECT @@server_id") == [(900_101,)]
    assert query(chain.node, "-- before a dump\nSELECT @a") == [(None,)]
    assert failure(query, chain.node, "PURGE BINARY LOGS TO 'unknown.000001'")[0] == 1373
    assert query(chain.node, "SHOW PROCESSLIST")
    assert query(chain.node, "SHOW BINARY LOGS")
    with batch(chain) as sock:
        served, code = read_batch(sock)
    assert b"twice" in served  # the last transaction
    assert code == 1053
    assert raw.dump(chain.node.port, raw.file_command(""), CHECKSUM).end.payload[0] == 0xFE

    chain.node.command("POST", "/v1/source/stop")
    impostor = pool.server(SOURCE[Flavor.MARIADB], port=chain.source.port)
    passthrough.create_account(impostor)
    assert "is not the source" in failure(query, chain.node, "SHOW DATABASES")[1]
