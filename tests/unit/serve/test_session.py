"""Client sessions from greeting to close, with a real client library and with clients that violate the protocol."""

import logging
import socket
import struct
import threading
import time
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pymysql
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from support.clients.passwords import native_response
from support.clients.raw_login import Ending, Field, Form, LoginClient
from unit.serve.clients import PASSWORD, Client, Keys, RawClient, TestServer

from kingbus_node.binlog.filtering.tables import TableFilter
from kingbus_node.serve import login_throttle
from kingbus_node.serve.channel import ClientChannel
from kingbus_node.serve.connection_info import ConnectionInfo
from kingbus_node.serve.session import Timeouts
from kingbus_node.serve.sql.view import LogFile
from kingbus_node.store.errors import PurgedError
from kingbus_node.wire import limits
from kingbus_node.wire.auth import Plugin, sha2_response
from kingbus_node.wire.capabilities import Capability
from kingbus_node.wire.commands import DumpKind, DumpRequest, Registration
from kingbus_node.wire.errors import MySQLError, error

PLUGINS = ("caching_sha2_password", "mysql_native_password")


@pytest.fixture(scope="module")
def keys(tmp_path_factory: pytest.TempPathFactory) -> Keys:
    return Keys(tmp_path_factory.mktemp("keys"))


@pytest.fixture
def server(keys: Keys) -> Iterator[TestServer]:
    with TestServer(keys) as running:
        yield running


def query_value(connection: Client, statement: str) -> object:
    with connection.cursor() as cursor:
        cursor.execute(statement)
        row = cursor.fetchone()
        assert row is not None
        return row[0]


def refusal(call: object) -> tuple[int, str]:
    with pytest.raises(pymysql.MySQLError) as caught:
        call()  # type: ignore[operator]
    code, text = caught.value.args
    return code, text


# -- login


@pytest.mark.parametrize("tls", [False, True])
@pytest.mark.parametrize("mariadb", [False, True])
@pytest.mark.parametrize("user", ["repl", "native", "sha2", "stored"])
@pytest.mark.parametrize("default_auth", [None, *PLUGINS])
def test_login_works_with_every_plugin_and_account_type(
    keys: Keys, tls: bool, mariadb: bool, user: str, default_auth: str | None
) -> None:
    with TestServer(keys, mariadb=mariadb) as server:
        for _ in range(2):  # the second login may use caching_sha2_password's fast path
            with server.connect(user, tls=tls, default_auth=default_auth) as connection:
                assert query_value(connection, "SELECT USER()") == f"{user}@127.0.0.1"
                assert bool(query_value(connection, "SELECT 1")) is True
        assert server.logins == [user, user]


@pytest.mark.parametrize("tls", [False, True])
@pytest.mark.parametrize("user", ["repl", "native", "sha2", "stored", "nobody"])
@pytest.mark.parametrize("default_auth", [None, *PLUGINS])
def test_wrong_password_is_refused_with_the_mysql_message(
    server: TestServer, tls: bool, user: str, default_auth: str | None
) -> None:
    refused = refusal(lambda: server.connect(user, "wrong", tls=tls, default_auth=default_auth))
    assert refused == (1045, f"Access denied for user '{user}'@'127.0.0.1' (using password: YES)")
    assert server.logins == []


def test_missing_password_is_refused_with_using_password_no(server: TestServer) -> None:
    refused = refusal(lambda: server.connect("repl", ""))
    assert refused == (1045, "Access denied for user 'repl'@'127.0.0.1' (using password: NO)")


@pytest.mark.parametrize("default_auth", [None, *PLUGINS])
def test_an_empty_password_works_where_it_is_set(server: TestServer, default_auth: str | None) -> None:
    with server.connect("empty", "", default_auth=default_auth) as connection:
        assert query_value(connection, "SELECT 1") == 1
    assert refusal(lambda: server.connect("empty", "x"))[0] == 1045


def test_wrong_password_logging_is_rate_limited(
    server: TestServer, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(login_throttle, "_LOG_INTERVAL", 3600.0)  # longer than any test run
    with caplog.at_level(logging.INFO):
        for _ in range(4):
            refusal(lambda: server.connect("repl", "wrong"))
    logged = [record for record in caplog.records if "Access denied" in record.getMessage()]
    assert [record.levelno for record in logged] == [logging.WARNING]
    assert "wrong" not in caplog.text


def test_disconnect_after_full_auth_request_counts_as_failed_login(
    keys: Keys, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    """caching_sha2_password's request for full authentication already reveals that the password is wrong."""
    monkeypatch.setattr(login_throttle, "_FIRST_DELAY", 0.2)
    took: dict[str, list[float]] = {"repl": [], "nobody": []}
    for user, seconds in took.items():
        with TestServer(keys) as server, caplog.at_level(logging.INFO):
            for _ in range(login_throttle.FREE_FAILURES + 1):
                with server.raw() as client:
                    started = time.monotonic()
                    guess_password(client, user)
                    seconds.append(time.monotonic() - started)
                wait_until_closed(server)
    assert all(seconds[-1] >= 0.2 for seconds in took.values())
    logged = [record.getMessage() for record in caplog.records if "Access denied" in record.getMessage()]
    text = "Access denied for user '{}'@'127.0.0.1' (using password: YES): the client did not finish the login"
    assert [line.partition(": ")[2] for line in logged] == [text.format(user) for user in took]


def test_auth_exchange_does_not_reveal_whether_a_user_exists(
    server: TestServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(login_throttle, "FREE_FAILURES", 1000)

    def asked(user: str) -> bytes:
        with server.raw() as client:
            send_sha2_login(client, user, b"wrong")
            return client.packet()[:22]

    assert asked("native") == b"\xfemysql_native_password", "which not all clients have: see `users._decoys`"
    assert {asked(user) for user in ("repl", "sha2", "stored")} == {b"\x01\x04"}
    assert {asked(f"nobody{number}") for number in range(40)} == {b"\x01\x04"}
    assert len({asked("nobody") for _ in range(5)}) == 1


@pytest.mark.parametrize("said", [b"garbage", b""])
def test_failed_handshake_logging_is_rate_limited(
    keys: Keys, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch, said: bytes
) -> None:
    monkeypatch.setattr(login_throttle, "_LOG_INTERVAL", 3600.0)
    with TestServer(keys, timeouts=Timeouts(connect=60 if said else 0.01)) as server:
        with caplog.at_level(logging.INFO):
            for _ in range(4):
                with socket.create_connection(("127.0.0.1", server.port), 60) as client:
                    if said:
                        client.sendall(len(said).to_bytes(3, "little") + b"\1" + said)
                    while client.recv(65536):
                        pass
            wait_until_closed(server)
        (line,) = [record.getMessage() for record in caplog.records if "connection" in record.getMessage()]
        assert line.startswith("connection 1 from 127.0.0.1:")


@pytest.mark.parametrize("leaves", [True, False], ids=["leaves", "has to go"])
@pytest.mark.parametrize("password", [b"wrong", b""])
def test_login_delay_ends_when_the_connection_closes(
    keys: Keys, monkeypatch: pytest.MonkeyPatch, password: bytes, leaves: bool
) -> None:
    for name, value in (("FREE_FAILURES", 0), ("_FIRST_DELAY", 3600.0), ("_MAX_DELAY", 3600.0)):
        monkeypatch.setattr(login_throttle, name, value)
    with TestServer(keys) as server:
        with server.raw() as client:
            guess_password(client, "repl")
        wait_until_closed(server)
        with server.raw() as client:
            send_sha2_login(client, "repl", password)
            if not leaves:
                server.sessions[-1].abort()
                wait_until_closed(server)
        wait_until_closed(server)


def guess_password(client: RawClient, user: str) -> None:
    """Send a wrong caching_sha2_password response and read the request for full authentication."""
    send_sha2_login(client, user, b"wrong")
    assert client.packet() == b"\x01\x04"


def send_sha2_login(client: RawClient, user: str, password: bytes) -> None:
    """Send a caching_sha2_password handshake response without reading the reply."""
    rest = client.greeting.split(b"\0", 1)[1]
    scramble = rest[4:12] + rest[31:43]
    flags = int(Capability.PROTOCOL_41 | Capability.SECURE_CONNECTION | Capability.PLUGIN_AUTH)
    proof = sha2_response(password, scramble)
    named = user.encode() + b"\0" + bytes((len(proof),)) + proof + b"caching_sha2_password\0"
    client.send(struct.pack("<IIB23x", flags, 1 << 24, 45) + named, 1)


def wait_until_closed(server: TestServer) -> None:
    """Wait until all connections have ended."""
    for thread in server.threads:
        thread.join(60)
        assert not thread.is_alive()


def test_long_user_name_is_truncated_in_the_log(server: TestServer, caplog: pytest.LogCaptureFixture) -> None:
    with caplog.at_level(logging.DEBUG):
        assert refusal(lambda: server.connect("x" * 50_000, "wrong"))[0] == 1045
        wait_until_closed(server)
    logged = [record.getMessage() for record in caplog.records if "Access denied" in record.getMessage()]
    assert logged
    assert max(map(len, logged)) < 1000


def test_passwords_are_not_logged(server: TestServer, caplog: pytest.LogCaptureFixture) -> None:
    with caplog.at_level(logging.DEBUG):
        server.connect("repl").close()
        refusal(lambda: server.connect("repl", "wrong-s3cret"))
    assert PASSWORD not in caplog.text
    assert "s3cret" not in caplog.text


def test_greeting_matches_the_flavour(keys: Keys) -> None:
    with TestServer(keys) as mysql, mysql.connect() as connection:
        assert connection.version == "9.7.4-2"
    with TestServer(keys, mariadb=True) as mariadb, mariadb.connect() as connection:
        assert connection.version == "5.5.5-10.11.19-MariaDB-0+deb12u1-log"
        assert connection.offered & Capability.LONG_PASSWORD == 0


def test_show_status_reports_tls_version_and_cipher(server: TestServer) -> None:
    with server.connect(tls=True) as connection:
        with connection.cursor() as cursor:
            cursor.execute("SHOW STATUS LIKE 'Ssl%'")
            status = dict(cursor.fetchall())
        assert status["Ssl_version"].startswith("TLSv1.")
        assert status["Ssl_cipher"]


def test_ssl_request_without_tls_support_is_a_bad_handshake(keys: Keys) -> None:
    with TestServer(keys, tls=False) as server, server.raw() as client:
        client.send(struct.pack("<IIB23x", 0x99B8AA85, 1 << 24, 255), 1)
        assert client.packet() == b"\xff\x13\x04Bad handshake"
        assert client.is_closed


def test_tls_may_be_required(keys: Keys) -> None:
    with TestServer(keys, require_tls=True) as server:
        code, text = refusal(server.connect)
        assert code == 3159
        assert "insecure transport" in text
        server.connect(tls=True).close()


def test_per_user_require_tls_is_enforced(server: TestServer, caplog: pytest.LogCaptureFixture) -> None:
    """MySQL 9.7 returns the same error as for a wrong password (captured). Only the log gives the reason."""
    with server.connect("encrypted", tls=True) as connection:
        connection.ping(reconnect=False)
    with caplog.at_level(logging.WARNING):
        for password in (PASSWORD, "wrong"):
            with pytest.raises(pymysql.err.OperationalError) as refused:
                server.connect("encrypted", password)
            text = "Access denied for user 'encrypted'@'127.0.0.1' (using password: YES)"
            assert refused.value.args == (1045, text)
    assert "this user must use TLS" in caplog.text
    with server.connect() as connection, pytest.raises(pymysql.err.OperationalError):
        change_user(connection, "encrypted", PLUGINS[1])


def test_unready_node_sends_an_error_instead_of_a_greeting(keys: Keys) -> None:
    """The error is ER_SERVER_SHUTDOWN, after which replicas retry."""
    with TestServer(keys, unready="no source has been reached yet") as server, server.raw() as client:
        assert client.greeting == b"\xff\x1d\x04Server shutdown in progress (no source has been reached yet)"
        assert client.is_closed


def test_stalled_login_gets_timeout_error_and_is_closed(keys: Keys) -> None:
    timeouts = Timeouts(connect=3, idle=30, write=5)  # the greeting must also arrive within `connect`
    with TestServer(keys, timeouts=timeouts) as server, server.raw() as client:
        assert client.packet().endswith(b"Got timeout reading communication packets")
        assert client.is_closed


def test_idle_client_gets_timeout_error_and_is_closed(keys: Keys) -> None:
    # Use a raw client: PyMySQL sends statements after login, which may miss the idle timeout, and it reads ahead.
    timeouts = Timeouts(connect=60, idle=0.2, write=60)
    with TestServer(keys, timeouts=timeouts) as server, server.raw() as client:
        log_in(client)
        assert b"because of inactivity" in client.packet()
        assert client.is_closed
    with TestServer(keys) as server, server.raw() as client:
        log_in(client)
        started = time.monotonic()
        client.send(b"\x03SET wait_timeout = 1", 0)
        assert client.packet()[0] == 0
        assert b"because of inactivity" in client.packet()
        assert 0.5 < time.monotonic() - started < 30  # without the statement it is a minute


@pytest.mark.parametrize("seconds", [0, -1])
def test_the_shortest_wait_timeout_is_a_second(server: TestServer, seconds: int) -> None:
    with server.raw() as client:
        log_in(client)
        started = time.monotonic()
        client.send(b"\x03SET wait_timeout = %d" % seconds, 0)
        assert client.packet()[0] == 0
        assert b"because of inactivity" in client.packet()
        assert time.monotonic() - started > 0.5


# -- commands


def test_connection_survives_failed_statements(server: TestServer) -> None:
    with server.connect() as connection:
        for statement in ("FROBNICATE", "SELECT @@nope", "", "UPDATE t SET a=1"):
            refusal(lambda statement=statement: connection.query(statement))
            assert query_value(connection, "SELECT @@server_id") == 101


def test_store_error_fails_only_the_statement(server: TestServer, monkeypatch: pytest.MonkeyPatch) -> None:
    def purged() -> Iterator[LogFile]:
        yield LogFile("binlog.000001", 400)
        raise PurgedError("source file 2 was purged")

    monkeypatch.setattr(server.view, "log_files", purged)
    with server.connect() as connection:
        assert refusal(lambda: connection.query("SHOW BINARY LOGS")) == (1105, "source file 2 was purged")
        assert query_value(connection, "SELECT 1") == 1


def test_simple_commands_are_answered(server: TestServer) -> None:
    with server.connect(database="information_schema") as connection:
        connection.ping(reconnect=False)
        assert query_value(connection, "SELECT DATABASE()") == "information_schema"
        connection.select_db("other")
        assert query_value(connection, "SELECT DATABASE()") == "other"
        assert refusal(lambda: connection.select_db("x" * 65)) == (1102, f"Incorrect database name '{'x' * 65}'")
        connection.kill_connection(7)
        assert server.neighbours.killed == [7]
        assert refusal(lambda: connection.kill_connection(8)) == (1094, "Unknown thread id: 8")
        connection.command(0x09, b"")  # COM_STATISTICS
        assert connection.receive().startswith(b"Uptime: 3723  Threads: ")
        connection.command(0x0C, struct.pack("<I", 7))  # COM_PROCESS_KILL
        assert connection.receive()[0] == 0
        connection.command(0x1B, b"\x01\0")  # COM_SET_OPTION
        assert connection.receive()[0] == 0xFE


def test_invalid_database_name_fails_the_login(server: TestServer) -> None:
    assert refusal(lambda: server.connect(database="x" * 65)) == (1059, f"Identifier name '{'x' * 65}' is too long")


def test_kill_query_leaves_an_idle_connection_alone(server: TestServer) -> None:
    with server.connect() as connection:
        server.sessions[-1].interrupt()
        assert query_value(connection, "SELECT 1") == 1


@pytest.mark.parametrize("command", [0x00, 0x04, 0x16, 0x19, 0x1D, 0x7F, 0xFF])
def test_connection_survives_an_unknown_command(server: TestServer, command: int) -> None:
    with server.connect() as connection:
        connection.command(command, b"whatever")
        assert refusal(connection.receive) == (1047, "Unknown command")
        connection.ping(reconnect=False)


def test_reset_connection_clears_session_variables(server: TestServer) -> None:
    with server.connect() as connection:
        connection.query("SET @x = 1, wait_timeout = 99")
        connection.command(0x1F, b"")
        connection.receive()
        assert query_value(connection, "SELECT @x") is None
        assert query_value(connection, "SELECT @@wait_timeout") == 28800


@pytest.mark.parametrize("plugin", PLUGINS)
def test_change_user_switches_user_and_clears_variables(server: TestServer, plugin: str) -> None:
    with server.connect("sha2") as connection:
        connection.query("SET @x = 1")
        assert change_user(connection, "repl", plugin)[0] == 0
        assert query_value(connection, "SELECT USER()") == "repl@127.0.0.1"
        assert query_value(connection, "SELECT @x") is None


def test_refused_change_user_closes_the_connection(server: TestServer) -> None:
    connection = server.connect("sha2")
    assert refusal(lambda: change_user(connection, "nobody", "mysql_native_password"))[0] == 1045
    with pytest.raises(pymysql.OperationalError):
        connection.ping(reconnect=False)


def change_user(connection: Client, user: str, plugin: str) -> bytes:
    """Send COM_CHANGE_USER, which PyMySQL has no method for, and return the last response."""
    connection.command(0x11, user.encode() + b"\0\0db\0\x2d\0" + plugin.encode() + b"\0")
    while (answer := connection.receive())[0] in (0xFE, 0x01):
        if answer[0] == 0xFE:
            name, rest = answer[1:].split(b"\0", 1)
            respond = native_response if name == b"mysql_native_password" else sha2_response
            connection.reply(respond(PASSWORD.encode(), rest[:20]))
        elif answer == b"\x01\x04":  # full authentication is requested
            connection.reply(b"no password")
    return answer


def test_result_sets_are_terminated_correctly(server: TestServer) -> None:
    """Nothing is left over between two results."""
    with server.connect() as connection, connection.cursor() as cursor:
        for _ in range(3):
            cursor.execute("SHOW BINARY LOGS")
            assert len(cursor.fetchall()) == 2
            cursor.execute("SHOW VARIABLES")
            assert len(cursor.fetchall()) > 50


def test_eof_packet_is_omitted_with_deprecate_eof(server: TestServer) -> None:
    with server.raw() as client:
        log_in(client, extra=Capability.DEPRECATE_EOF | Capability.QUERY_ATTRIBUTES)
        client.send(b"\x03\0\x01SELECT 1", 0)
        assert client.packet() == b"\x01"
        assert client.packet().startswith(b"\x03def")
        assert client.packet() == b"\x011"
        assert client.packet() == bytes.fromhex("fe000002000000")


def test_the_status_flags_follow_autocommit(server: TestServer) -> None:
    with server.connect() as connection:  # PyMySQL has switched autocommit off
        connection.ping(reconnect=False)
        assert not connection.get_autocommit()
        connection.autocommit(True)
        assert connection.get_autocommit()


def test_process_list_shows_an_idle_connection_as_sleep(server: TestServer) -> None:
    with server.connect() as connection:
        query_value(connection, "SELECT 1")
        deadline = time.monotonic() + 60
        while (process := server.sessions[0].processlist_row()).command != "Sleep":
            assert time.monotonic() < deadline
        assert (process.user, process.connection_id, process.info) == ("repl", 1, None)


@pytest.mark.parametrize(
    ("command", "shown"),
    [
        (b"\x03USE `\xff\xc3\xa9`", "\ufffdé"),
        (b"\x02\xff\xc3\xa9", "\ufffdé"),
    ],
)
def test_process_list_survives_invalid_utf8_database_name(server: TestServer, command: bytes, shown: str) -> None:
    """A client must not be able to break the list for others with a name that cannot be encoded or is too long."""
    with server.connect() as odd, server.connect() as administrator:
        odd.command(command[0], command[1:])
        assert odd.receive()[0] == 0
        server.neighbours.connections = [session.processlist_row() for session in server.sessions]
        with administrator.cursor() as cursor:
            cursor.execute("SHOW PROCESSLIST")
            assert [row[3] for row in cursor.fetchall()] == [shown, None]
        assert query_value(odd, "SELECT DATABASE()") == shown


# -- dumps


def test_dump_receives_the_request_and_connection_info(server: TestServer) -> None:
    with server.connect() as connection:
        connection.query("SET @replica_uuid = 'AAAA', @source_binlog_checksum = 'NONE'")
        connection.command(0x15, bytes.fromhex("02000000093132372e302e302e310000b3840000000000000000"))
        connection.receive()
        connection.command(0x12, bytes.fromhex("c600000002000200000062696e6c6f672e303030303032"))
        assert connection.receive() == b"\0an event"
        assert connection.receive()[0] == 0xFE
        assert connection.sock.recv(1) == b""
    ((request, info),) = server.dumps
    assert request == DumpRequest(DumpKind.FILE, 2, 2, "binlog.000002", 198)
    assert info.replica_uuid == "aaaa"
    assert info.registration == Registration(2, "127.0.0.1", "", 33971, 0, 0)
    assert info.client_version


def test_dump_gets_the_users_current_keep_table_ids(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kingbus_node.serve.users._CHECK_SECONDS", 0.0)
    with TestServer(Keys(tmp_path)) as server, server.connect() as first, server.connect() as second:
        first.command(0x12, bytes.fromhex("0400000000000c000000"))
        first.receive()
        (tmp_path / "users.yaml").write_text(f"- {{user: repl, password: {PASSWORD}, keep_table_ids: true}}")
        second.command(0x12, bytes.fromhex("0400000000000c000000"))
        second.receive()
    assert [info.keep_table_ids for _, info in server.dumps] == [False, True]


def test_refused_dump_sends_its_error_to_the_client(keys: Keys) -> None:
    def refuse(request: DumpRequest, info: ConnectionInfo, channel: ClientChannel) -> None:
        channel.send_packet(b"\0one event")
        raise error(1236, f"Could not find {request.file} for {info.user}")

    with TestServer(keys, dump=refuse) as server, server.connect() as connection:
        connection.command(0x1E, bytes.fromhex("020002000000000000000400000000000000080000000000000000000000"))
        assert connection.receive() == b"\0one event"
        assert refusal(connection.receive) == (1236, "Could not find  for repl")


@pytest.mark.parametrize(
    ("command", "arguments", "code", "text"),
    [
        (0x12, "0400000000000c000000", 1227, "REPLICATION SLAVE privilege(s)"),
        (0x1E, "00000c00000000000000" + "0400000000000000" + "08000000" + "00" * 8, 1227, "REPLICATION SLAVE"),
        (0x15, "0c000000" + "000000" + "0000" + "00000000" + "00000000", 1045, "'watcher'@'%' (using password: YES)"),
    ],
)
def test_replication_without_privilege_is_refused_but_stays_connected(
    server: TestServer, command: int, arguments: str, code: int, text: str
) -> None:
    with server.connect("watcher") as connection:
        connection.command(command, bytes.fromhex(arguments))
        with pytest.raises(pymysql.err.OperationalError) as refused:
            connection.receive()
        assert refused.value.args[0] == code
        assert text in refused.value.args[1]
        connection.ping(reconnect=False)
        with connection.cursor() as cursor:
            cursor.execute("SHOW BINARY LOGS")
    assert server.dumps == []


def test_replication_only_user_cannot_kill_others_or_purge(server: TestServer) -> None:
    """The fake connection 7 belongs to the user `repl`."""
    with server.connect("replica") as connection:
        connection.command(0x0C, struct.pack("<I", 7))
        with pytest.raises(pymysql.err.OperationalError, match="You are not owner of thread 7") as refused:
            connection.receive()
        assert refused.value.args[0] == 1095
        with pytest.raises(pymysql.err.OperationalError, match="Unknown thread id: 8"):
            connection.kill_connection(8)
        with pytest.raises(pymysql.err.OperationalError, match="SUPER or BINLOG_ADMIN"), connection.cursor() as cursor:
            cursor.execute("PURGE BINARY LOGS TO 'binlog.000002'")
    assert server.neighbours.killed == []
    assert server.neighbours.purges == []


def test_open_session_does_not_keep_privileges_that_were_removed_with_its_filter(
    server: TestServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    users = server._server.users
    account = users.find("repl")
    assert account is not None
    monkeypatch.setattr(users, "find", lambda _: replace(account, tables=TableFilter(("shop.*",))))
    with server.connect() as connection, connection.cursor() as cursor:
        cursor.execute("SHOW BINARY LOGS")
        monkeypatch.setattr(users, "find", lambda _: replace(account, privileges=frozenset()))
        with pytest.raises(pymysql.err.OperationalError, match="SUPER, REPLICATION CLIENT"):
            cursor.execute("SHOW BINARY LOGS")


def test_change_user_switches_privileges(server: TestServer) -> None:
    with server.connect() as connection, connection.cursor() as cursor:
        cursor.execute("SHOW BINARY LOGS")
        change_user(connection, "replica", PLUGINS[1])
        with pytest.raises(pymysql.err.OperationalError, match="SUPER, REPLICATION CLIENT"):
            cursor.execute("SHOW BINARY LOGS")


def test_internal_error_is_logged_and_affects_only_its_connection(keys: Keys, caplog: pytest.LogCaptureFixture) -> None:
    def fail(*_: object) -> None:
        raise RuntimeError("a mistake")

    with TestServer(keys, dump=fail) as server, server.connect() as other, server.connect() as connection:
        connection.command(0x12, bytes.fromhex("0400000000000c000000"))
        assert refusal(connection.receive)[0] == 1105
        other.ping(reconnect=False)
    assert "RuntimeError: a mistake" in caplog.text


def test_abort_ends_a_dump(keys: Keys) -> None:
    entered = threading.Event()

    def endless(_: DumpRequest, __: ConnectionInfo, channel: ClientChannel) -> None:
        entered.set()
        while True:
            channel.send_packet(b"\0" + bytes(100_000))

    with TestServer(keys, dump=endless) as server:
        connection = server.connect()
        connection.command(0x12, bytes.fromhex("0400000000000c000000"))
        assert entered.wait(60)
        server.sessions[0].abort()
        connection.close()


# -- clients that break the rules


def log_in(client: RawClient, extra: int = 0) -> None:
    """Log in as an old client would, with mysql_native_password."""
    scramble = client.greeting.split(b"\0", 1)[1][4:12]
    rest = client.greeting.split(b"\0", 1)[1]
    scramble += rest[31:43]
    flags = int(Capability.PROTOCOL_41 | Capability.SECURE_CONNECTION) | extra
    client.send(
        struct.pack("<IIB23x", flags, 1 << 24, 45) + b"repl\0\x14" + native_response(PASSWORD.encode(), scramble),
        1,
    )
    assert client.packet()[0] == 0


@pytest.mark.parametrize(
    ("mariadb", "response", "name", "ending"),
    [
        (False, Plugin.CACHING_SHA2, Field.FLAG_ONLY, Ending(0, Plugin.CACHING_SHA2)),  # @vlasky/mysql
        (False, Plugin.NATIVE, Field.FLAG_ONLY, Ending(0, Plugin.NATIVE)),
        (True, Plugin.NATIVE, Field.FLAG_ONLY, Ending(0)),
        (True, b"", b"\0", Ending(0, Plugin.NATIVE)),
        (True, b"short", Field.FLAG_ONLY, Ending(1043)),
        (False, b"short", b"caching_sha2_password\0", Ending(1045)),
    ],
)
def test_login_without_plugin_name_or_with_short_response_ends_as_on_a_server(
    keys, mariadb, response, name, ending
) -> None:
    with TestServer(keys, mariadb=mariadb) as server, closing(LoginClient(server.port)) as client:
        assert client.log_in(Form("repl", PASSWORD, response, name)) == ending


@pytest.mark.parametrize(("version", "plugin"), [("5.7.44-log", Plugin.NATIVE), ("8.0.33", Plugin.CACHING_SHA2)])
def test_greeting_names_default_plugin_of_the_version(server: TestServer, version: str, plugin: Plugin) -> None:
    server.view.version = version
    with server.raw() as client:
        assert client.greeting.endswith(plugin.encode() + b"\0")


def test_client_without_plugin_auth_logs_in(server: TestServer) -> None:
    with server.raw() as client:
        log_in(client)
        client.send(b"\x0e", 0)
        assert client.packet()[0] == 0


@pytest.mark.parametrize(
    ("data", "answer"),
    [
        (b"\x05\0\0\x01hello", b"Bad handshake"),
        (b"\x05\0\0\x09hello", b"Got packets out of order"),
        (b"\xff\xff\xff\x01", b"Got a packet bigger than 'max_allowed_packet' bytes"),
        (b"GET / HTTP/1.1\r\n\r\n", b"Got packets out of order"),
        (b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03", b"Got packets out of order"),  # TLS without a request for it
    ],
)
def test_malformed_login_gets_a_clear_error(server: TestServer, data: bytes, answer: bytes) -> None:
    with server.raw() as client:
        client.sock.sendall(data)
        assert answer in client.packet()
        assert client.is_closed


@pytest.mark.parametrize(
    ("data", "answer"),
    [
        (b"\x01\0\0\x05\x0e", b"Got packets out of order"),
        (b"\x03\0\0\0\x1e\0\0", b"Malformed communication packet"),
        (b"\x03\0\0\0\x12\0\0", b"Malformed communication packet"),
        (b"\x02\0\0\0\x15\0", b"Malformed communication packet"),
        (b"\x02\0\0\0\x0c\0", b"Malformed communication packet"),
    ],
)
def test_malformed_command_gets_a_clear_error(server: TestServer, data: bytes, answer: bytes) -> None:
    with server.raw() as client:
        log_in(client)
        client.sock.sendall(data)
        assert answer in client.packet()
        assert client.is_closed


@pytest.mark.parametrize(
    ("user", "command", "longest"),
    [
        ("watcher", 0x02, limits.COMMAND),
        ("watcher", 0x03, limits.STATEMENT),
        ("watcher", 0x11, limits.LOGIN_PACKET),
        ("watcher", 0x1E, limits.COMMAND),
        ("replica", 0x1E, limits.DUMP_COMMAND),
    ],
)
def test_oversized_command_is_refused_before_it_is_read(
    server: TestServer, user: str, command: int, longest: int
) -> None:
    with server.connect(user) as client:
        client.start_command(command, longest + 1)
        assert refusal(client.receive) == (1153, "Got a packet bigger than 'max_allowed_packet' bytes")
        assert client.sock.recv(1) == b""


def test_partly_sent_command_times_out(keys: Keys) -> None:
    """The part already received holds memory."""
    with TestServer(keys, timeouts=Timeouts(60, 3600, 1)) as server, server.connect() as client:
        client.start_command(0x03, 100, b"SELECT")
        assert refusal(client.receive)[0] == 4031


@pytest.mark.parametrize(("mariadb", "expected"), [(False, b"\0\xff" + struct.pack("<H", 4031)), (True, b"")])
def test_idle_client_times_out_as_at_a_server(keys: Keys, mariadb: bool, expected: bytes) -> None:
    """MySQL's error has the sequence number 0, and MariaDB sends none."""
    with TestServer(keys, mariadb=mariadb, timeouts=Timeouts(60, 0.2, 60)) as server, server.raw() as client:
        log_in(client)
        assert client.sock.recv(7, socket.MSG_WAITALL)[3:] == expected


def test_an_empty_command_gets_an_error(server: TestServer) -> None:
    with server.raw() as client:
        log_in(client)
        client.send(b"", 0)
        assert b"Unknown command" in client.packet()
        client.send(b"\x0e", 0)
        assert client.packet()[0] == 0


def test_server_survives_abrupt_client_disconnects(server: TestServer) -> None:
    for data in (b"", b"\x05", b"\x05\0\0\x01he"):
        with server.raw() as client:
            client.sock.sendall(data)
    with server.raw() as client:
        log_in(client)
    server.connect().close()


@pytest.mark.fuzz
@settings(max_examples=40)
@given(st.lists(st.binary(max_size=80), max_size=5), st.booleans(), st.booleans())
def test_server_survives_arbitrary_packets(keys: Keys, packets: list[bytes], logged_in: bool, framed: bool) -> None:
    # Time out quickly in the middle of a login or command, but leave enough time for a valid first login.
    timeouts = Timeouts(connect=10 if logged_in else 0.3, idle=0.3, write=2)
    with TestServer(keys, timeouts=timeouts) as server:
        try:
            with server.raw() as client:
                if logged_in:
                    log_in(client)
                for number, packet in enumerate(packets):
                    if framed:
                        client.send(packet, 0 if logged_in else 1 + number)
                    else:
                        client.sock.sendall(packet)
                while True:
                    client.packet()
        except EOFError, OSError:
            pass
        assert server.logins[:1] == ["repl"] * logged_in
        server.use_long_timeouts()
        with server.connect() as after:
            after.ping(reconnect=False)


def test_error_returns_a_mysql_error() -> None:
    assert isinstance(error(1045, "x"), MySQLError)


@pytest.mark.parametrize("tls", [False, True])
def test_write_timeout_sends_no_error_after_a_partial_event(keys: Keys, tls: bool) -> None:
    """The client would read an error packet as the rest of the event."""
    event = b"\0" + b"e" * 99
    given_up = threading.Event()

    def stream(_: DumpRequest, __: ConnectionInfo, channel: ClientChannel) -> None:
        try:
            while True:
                channel.send_packets([event] * 1000)
        finally:
            given_up.set()

    with TestServer(keys, dump=stream, timeouts=Timeouts(60, 60, 2)) as server, server.connect(tls=tls) as connection:
        connection.command(0x12, b"\x04\0\0\0\0\0\x02\0\0\0")
        assert given_up.wait(60)
        received = bytearray()
        while piece := connection.sock.recv(1 << 20):
            received += piece
        at, number = 0, 1
        while at < len(received):
            expected = b"\x64\0\0" + bytes((number & 0xFF,)) + event
            assert expected.startswith(received[at : at + len(expected)]), received[at : at + 200]
            at, number = at + len(expected), number + 1
