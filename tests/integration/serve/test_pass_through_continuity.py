"""When its source goes away, a pass-through session either goes on unharmed, or ends as it would at that server."""

import select
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress

import pymysql
import pytest
from support.clients import passthrough, raw
from support.clients.passthrough import ONE_WORKER, SOURCE_PASSWORD, SOURCE_USER, connect, rows
from support.failover.testbed import MARIADB, MYSQL, FailoverEnv
from support.servers.switching import promote, restore, snapshot, start_candidate, switch_to
from support.testbeds.chain import Chain

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.replication import wait_caught_up
from kingbus_node.demo.waiting import wait_until

CLOSED = (2006, 2013)
ITEMS = "SELECT id FROM shop.items ORDER BY id"
SETTINGS = "SELECT DATABASE(), @@time_zone, @@character_set_client, @@sql_mode, @@autocommit, @@wait_timeout, @note"
STATE_THAT_IS_LOST = [
    ["START TRANSACTION WITH CONSISTENT SNAPSHOT"],
    ["LOCK TABLES shop.items READ"],
    ["DO GET_LOCK('mine', 0)"],
    ["CREATE TEMPORARY TABLE shop.items (id INT)"],
    ["SELECT MAX(id) INTO @last FROM shop.items"],
    ["PREPARE one FROM 'SELECT 1'"],
    ["SELECT CONNECTION_ID()"],
]


def start(pool, flavor):
    chain = Chain.start(pool, flavor, settings=ONE_WORKER)
    passthrough.create_account(chain.source)
    chain.source.sql(
        "CREATE DATABASE shop",
        "CREATE TABLE shop.items (id INT PRIMARY KEY)",
        "CREATE TABLE shop.gate (id INT PRIMARY KEY)",
        "INSERT INTO shop.items VALUES (1), (2)",
        f"GRANT INSERT, LOCK TABLES, CREATE TEMPORARY TABLES ON shop.* TO {SOURCE_USER}",
    )
    passthrough.enable(chain.node)
    chain.wait_node()
    return chain


@pytest.fixture(scope="module", params=list(Flavor), ids=str)
def chain(request, module_pool):
    return start(module_pool, request.param)


@pytest.fixture
def opened():
    """Return a function that connects to a node, and runs statements."""
    with ExitStack() as stack:

        def open_session(node, *statements, **options):
            session = stack.enter_context(closing(connect(node, **options)))
            for statement in statements:
                rows(session, statement)
            return session

        yield open_session


def error_of(session, statement):
    with pytest.raises(pymysql.MySQLError) as raised:
        rows(session, statement)
    return raised.value.args[0]


def send(session, command):
    session._sock.sendall(len(command).to_bytes(3, "little") + b"\0" + command)


def last_words(session):
    """Wait until the server closes an idle connection, and return the start of what it has sent before."""
    session._sock.settimeout(60)
    received = b""
    with suppress(ConnectionResetError):
        while data := session._sock.recv(4096):
            received += data
    return received[3:13]


def source_sessions(server, like="%"):
    condition = f"user = '{SOURCE_USER}' AND IFNULL(info, '') LIKE '{like}'"
    return [number for (number,) in server.sql(f"SELECT id FROM information_schema.processlist WHERE {condition}")]


def position_statement(server):
    return "SHOW BINARY LOG STATUS" if server.flavor is Flavor.MYSQL else "SHOW MASTER STATUS"


def direct(chain):
    port = chain.source.port
    return pymysql.connect(host="127.0.0.1", port=port, user=SOURCE_USER, password=SOURCE_PASSWORD, ssl_disabled=True)


def test_killed_idle_session_ends_as_at_the_source(chain, opened):
    session = opened(chain.node, ITEMS)
    with closing(direct(chain)) as control:
        chain.source.sql(*(f"KILL {number}" for number in source_sessions(chain.source)))
        assert last_words(session) == last_words(control)


@pytest.mark.parametrize("first", ["node", "source"])
def test_idle_session_times_out_as_at_the_source(chain, opened, first):
    timeout = "SET wait_timeout = 1"
    hidden = ["SET @timeout = 'SET wait_timeout = 1'", "PREPARE timeout FROM @timeout", "EXECUTE timeout"]
    session = opened(chain.node, *([timeout] if first == "node" else hidden))
    with closing(direct(chain)) as control:
        rows(control, timeout)
        assert last_words(session) == last_words(control)


def test_query_that_is_killed_at_the_source_is_not_repeated(chain, opened):
    session = opened(chain.node)
    with ThreadPoolExecutor() as threads, closing(chain.source.connect()) as holder:
        rows(holder, "LOCK TABLES shop.gate WRITE")
        outcome = threads.submit(error_of, session, "SELECT * FROM shop.gate")
        (number,) = wait_until(lambda: source_sessions(chain.source, "%shop.gate"), 60, "the query to start")
        chain.source.sql(f"KILL {number}")
        assert outcome.result(60) in (2013, 1927)


def test_sessions_go_on_after_a_restart_unless_they_had_state(chain, opened):
    node, source = chain.node, chain.source
    setup = "SET NAMES latin1", "SET time_zone = '+03:00', wait_timeout = 900", "SET @note = 'kept'"
    plain = opened(node, *setup, "FLUSH TABLES WITH READ LOCK", "BEGIN", "UNLOCK TABLES", "COMMIT", database="shop")
    expected = rows(plain, SETTINGS)
    dumper = opened(node, "SET @master_binlog_checksum = @@global.binlog_checksum")
    asks_warnings = opened(node, "SELECT 1 / 0")
    chunk_reader, snapshot_reader = (opened(node, ITEMS, autocommit=False) for _ in range(2))
    stateful = [opened(node, *statements) for statements in STATE_THAT_IS_LOST]
    stateful.append(opened(node))
    send(stateful[-1], b"\x16SELECT 1")
    select.select([stateful[-1]._sock], [], [], 60)
    reader, writer, asks_variable = opened(node), opened(node), opened(node)
    comment = rows(asks_variable, "SELECT @@version_comment")

    with ThreadPoolExecutor() as threads, closing(source.connect()) as holder:
        rows(holder, "LOCK TABLES shop.gate WRITE")
        read = threads.submit(rows, reader, "SELECT COUNT(*) FROM shop.gate")
        write = threads.submit(error_of, writer, "INSERT INTO shop.gate VALUES (1)")
        wait_until(lambda: len(source_sessions(source, "%shop.gate%")) == 2, 60, "both statements to start")
        source.kill()
        assert write.result(60) in CLOSED
        for session in stateful:
            last_words(session)
        wait_until(lambda: node.status()["query_connections"]["open"] == 0, 60, "all sessions to be offline")

        rows(dumper, "SET @mariadb_slave_capability = 4")
        assert rows(dumper, "SELECT @master_binlog_checksum") == [("CRC32",)]
        send(dumper, raw.file_command("", flags=0, server_id=78))
        assert [raw.read_packet(dumper._sock).payload[0] for _ in range(3)] == [0, 0, 0]
        late = opened(node, *setup, database="shop")
        late_read = threads.submit(rows, late, "SELECT COUNT(*) FROM items")
        later_comment = threads.submit(rows, asks_variable, "SELECT @@version_comment")  # the node has another

        source.start()
        assert later_comment.result(60) == comment
        assert read.result(60) == [(0,)]
        assert late_read.result(60) == [(2,)]
    assert rows(plain, ITEMS) == [(1,), (2,)]
    assert rows(plain, SETTINGS) == rows(late, SETTINGS) == expected
    assert error_of(asks_warnings, "SHOW WARNINGS") in CLOSED
    assert rows(snapshot_reader, position_statement(source))
    assert error_of(snapshot_reader, ITEMS) in CLOSED
    assert rows(chunk_reader, position_statement(source))
    chunk_reader.commit()
    assert rows(chunk_reader, ITEMS) == [(1,), (2,)]


@pytest.mark.long(but="mariadb")
@pytest.mark.parametrize("flavor", list(Flavor), ids=str)
def test_session_follows_a_switch_unless_the_new_source_has_other_defaults(pool, flavor, opened):
    chain = start(pool, flavor)
    replica = start_candidate(chain)
    session, reset = opened(chain.node, "USE shop"), opened(chain.node, "SET time_zone = '+03:00'", "USE shop")
    send(reset, b"\x1f")
    assert raw.read_packet(reset._sock).payload[0] == 0
    chain.source.sql("SET GLOBAL time_zone = '+05:00'")
    in_other_zone = opened(chain.node)

    chain = switch_to(chain, replica)
    replica.sql("INSERT INTO shop.items VALUES (3)")
    chain.wait_node()

    assert rows(session, "SELECT MAX(id) FROM items") == [(3,)]
    assert rows(session, position_statement(replica))[0][0] == rows(session, "SHOW BINARY LOGS")[-1][0]
    assert rows(reset, "SELECT MAX(id), @@time_zone FROM items") == [(3, "SYSTEM")]
    assert error_of(in_other_zone, ITEMS) in CLOSED


def test_session_ends_if_the_source_returns_without_what_the_log_has(pool, opened):
    chain = start(pool, Flavor.MARIADB)
    backup = snapshot(chain.source)
    chain.source.sql("INSERT INTO shop.items VALUES (3)")
    chain.wait_node()
    session = opened(chain.node, ITEMS)
    restore(chain.source, backup)
    assert error_of(session, ITEMS) in CLOSED


@pytest.mark.parametrize("is_forced", [False, True], ids=["position ahead of the log", "forced"])
def test_session_ends_if_the_new_source_lacks_what_it_has_seen(pool, opened, is_forced):
    chain = start(pool, Flavor.MYSQL if is_forced else Flavor.MARIADB)
    replica = start_candidate(chain)
    wait_caught_up(chain.source, replica)
    promote(replica)
    if not is_forced:
        chain.node.command("POST", "/v1/source/stop")
        wait_until(lambda: chain.node.status()["source"]["state"] == "stopped", 60, "reading to stop")
    chain.source.sql("INSERT INTO shop.items VALUES (3)")
    if is_forced:
        chain.wait_node()
    session = opened(chain.node, position_statement(chain.source), ITEMS)

    chain.source.kill()
    chain.node.command("POST", "/v1/source/switch", {"endpoints": [f"127.0.0.1:{replica.port}"], "force": is_forced})
    chain.node.command("POST", "/v1/source/start")
    wait_until(lambda: chain.node.status()["source"]["state"] == "connected", 60, "the new source to be read")

    assert rows(opened(chain.node), ITEMS) == [(1,), (2,)]
    assert error_of(session, ITEMS) in CLOSED


@pytest.mark.long
def test_session_follows_a_promotion_unless_it_accepts_a_loss(pool, tmp_path, opened):
    with closing(FailoverEnv.start(pool, MARIADB, tmp_path, nodes=1, serve=ONE_WORKER["serve"])) as stage:
        first, second = stage.servers
        (node,) = stage.cluster.nodes
        passthrough.create_account(first)
        passthrough.enable(node)
        session = opened(node)
        server_directory = "SELECT @@datadir FROM mysql.user LIMIT 1"

        stage.promote(second)
        assert rows(session, server_directory) == [(second.value("SELECT @@datadir"),)]

        stage.wait_protected()
        stage.promote(first, accept_loss=True)
        assert error_of(session, server_directory) in CLOSED


@pytest.mark.long
@pytest.mark.parametrize("release", [MYSQL, MARIADB])
def test_busy_chunk_readers_see_no_error_in_switchovers_and_a_partition(pool, release, tmp_path, opened):
    """They send what Debezium does for each chunk, so that a change of source may meet any of those statements."""
    with closing(FailoverEnv.start(pool, release, tmp_path, mode="automatic", serve=ONE_WORKER["serve"])) as stage:
        passthrough.create_account(stage.wait_source())
        for node in stage.cluster.nodes:
            passthrough.enable(node)
        position = position_statement(stage.wait_source())
        chunk = [position, "COMMIT", "SET net_write_timeout=600", "SELECT * FROM mysql.innodb_table_stats"]
        chunk += ["SET net_write_timeout=60", position, "COMMIT"]
        stop, chunks = threading.Event(), dict.fromkeys(stage.cluster.nodes, 0)

        def read_chunks(node, session):
            while not stop.is_set():
                session.ping(reconnect=False)
                for statement in chunk:
                    rows(session, statement)
                chunks[node] += 1

        def wait_for_chunks():
            before = dict(chunks)
            wait_until(
                lambda: (
                    any(one.done() and one.result() for one in readers)
                    or all(chunks[node] > before[node] + 1 for node in chunks)
                ),
                90,
                "more chunks",
            )

        with ThreadPoolExecutor() as threads, ExitStack() as stack:
            stack.callback(stop.set)
            readers = [threads.submit(read_chunks, node, opened(node, autocommit=False)) for node in chunks]
            for _ in range(4):
                wait_for_chunks()
                stage.promote(stage.other(stage.wait_source()))
                stage.wait_protected()
            wait_for_chunks()
            stage.cut_off(source := stage.wait_source())
            stage.wait_source(other_than=source)
            wait_for_chunks()
