"""The audit lines of HTTP requests."""

import contextvars
import getpass
import http.client
import re
import socket
from contextlib import closing
from urllib.parse import quote

import pytest
from click.testing import CliRunner
from support import audit_lines
from unit.admin.fakes import FakeCommands, FakeNode
from unit.admin.servers import ask, serving, trio

from kingbus_node.admin import request_audit
from kingbus_node.api.client import AdminClient
from kingbus_node.cli import main
from kingbus_node.cli.typed import TYPED
from kingbus_node.config.schema import AdminSettings
from kingbus_node.demo.waiting import wait_until
from kingbus_node.util.errors import CommandRejected, Rejection

TOKEN = "s3cret"


@pytest.fixture
def lines(caplog):
    return audit_lines.Captured(caplog)


@pytest.fixture
def token_file(tmp_path):
    (tmp_path / "token").write_text(TOKEN)
    return tmp_path / "token"


def client_of(server, token_file=None):
    return AdminClient([f"http://{server.address}"], token_file)


def send_wrong_token(server, address):
    with closing(http.client.HTTPConnection("127.0.0.1", server.address.port, 60, (address, 0))) as connection:
        connection.request("GET", "/v1/status", headers={"Authorization": "Bearer wrong"})
        with connection.getresponse() as response:
            assert response.status == 401


def test_command_is_logged_with_client_user_arguments_and_result(lines, token_file, monkeypatch):
    monkeypatch.delenv("KINGBUS_USER", raising=False)
    with serving(FakeNode(), token_file) as server:
        client_of(server, token_file).purge("binlog.000002", None, dry_run=True)
    assert lines() == [
        {
            "action": "POST /v1/binlogs/purge",
            "arguments": "to=binlog.000002 dry_run=true",
            "user": f"{getpass.getuser()}@{socket.gethostname()}",
            "client": "127.0.0.1",
            "result": "ok",
            "code": "200",
        }
    ]


def test_every_command_and_read_of_contents_has_one_line(lines):
    contents = {"/v1/binlogs/{name}", "/v1/binlogs/find", "/v1/source/errant/{id}"}
    expected = []
    with serving(FakeNode()) as server:
        for route in server.routes():
            for path in route.paths:
                ask(server, re.sub(r"\{\w+\}", "x", path), method=route.method)
                if route.method != "GET" or path in contents:
                    expected.append(f"{route.method} {route.path}")
    assert sorted(line["action"] for line in lines()) == sorted(expected)


def test_download_is_logged_with_its_file_and_position(lines):
    with serving(FakeNode()) as server:
        ask(server, "/v1/binlogs/binlog.000001?from=157")
    assert [(line["arguments"], line["result"]) for line in lines()] == [("name=binlog.000001 from=157", "ok")]


@pytest.mark.parametrize(("kind", "result"), [(Rejection.CONFLICT, "failed"), (Rejection.REMOTE_FAILED, "unknown")])
def test_command_that_may_have_taken_effect_is_not_logged_as_failed(lines, kind, result):
    with serving(FakeNode(), commands=FakeCommands(refusal=CommandRejected("no", kind))) as server:
        ask(server, "/v1/source/stop", method="POST")
    assert [(line["result"], line["code"]) for line in lines()] == [(result, str(kind.value))]


@pytest.mark.parametrize(
    ("name", "logged"),
    [("on call 100%", "on call 100%"), ("当番", "当番"), ('x" result=y\nz', 'x" result=y?z'), ("x" * 9000, "x" * 200)],
    ids=["spaces", "unicode", "newline", "long"],
)
def test_odd_user_name_stays_one_field(lines, monkeypatch, name, logged):
    monkeypatch.setenv("KINGBUS_USER", name)
    with serving(FakeNode()) as server:
        client_of(server).stop_source()
    assert [(line["user"], line["result"]) for line in lines()] == [(logged, "ok")]


@pytest.mark.parametrize(
    ("words", "typed", "logged"),
    [
        (["source", "stop"], None, "source stop"),
        (["binlogs", "purge", "--to", "status", "--dry-run"], None, "binlogs purge"),
        (["source", "stop"], ["-n", "backup", "--local", "failover", "promote", "secret"], "failover promote"),
    ],
    ids=["plain", "arguments", "plugin"],
)
def test_cli_names_its_command_without_the_arguments(lines, words, typed, logged):
    def run(server):
        if typed:
            TYPED.set(typed)
        CliRunner().invoke(main, ["--admin", str(server.address), *words])
        client_of(server).stop_source()  # the command has ended

    with serving(FakeNode()) as server:
        contextvars.copy_context().run(run, server)
    assert [line.get("command") for line in lines()] == [logged, None]


def test_claimed_command_is_bounded_and_stays_one_field(lines):
    claim = 'x" result=y\n' + "z" * 1000
    with serving(FakeNode()) as server, closing(http.client.HTTPConnection(str(server.address), timeout=60)) as client:
        client.request("POST", "/v1/source/stop", headers={"X-Kingbus-Command": quote(claim)})
        client.getresponse().read()
    assert [(line["command"], line["result"]) for line in lines()] == [(claim[:200].replace("\n", "?") + "...", "ok")]


def test_misplaced_secrets_are_not_logged(lines, token_file):
    with serving(FakeNode(), token_file) as server:
        ask(server, f"/v1/source/stop?token={TOKEN}", TOKEN, "POST")
        ask(server, "/v1/source", TOKEN, "PUT", {"password": TOKEN})
        ask(server, "/v1/source", TOKEN, "PUT", {"endpoints": [f"repl:{TOKEN}@db1"]})
        ask(server, f"/v1/{TOKEN}", f"{TOKEN}-mistyped")
    assert len(lines()) == 4
    assert TOKEN not in str(lines())


def test_other_nodes_learn_who_disconnects_a_replica(lines, monkeypatch):
    monkeypatch.setenv("KINGBUS_USER", "dba")
    with trio() as cluster:
        client_of(cluster.servers["node-2"]).disconnect_replica("w0-7")
        wait_until(lambda: len(lines()) == 3, 60, "a line from each node")
    assert {(line["user"], line.get("via")) for line in lines()} == {("dba", None), ("dba", "node-2")}


def test_refusals_are_logged_except_for_a_look_without_a_token(lines, token_file, tmp_path):
    (tmp_path / "read-token").write_text("reader")
    with serving(FakeNode(), token_file) as server:
        server.access.reload(AdminSettings(read_token_file=tmp_path / "read-token"))
        ask(server, "/v1/status")
        ask(server, "/v1/status", "wrong")
        ask(server, "/v1/source/stop", method="POST")
        ask(server, "/v1/source/stop", "reader", "POST")
    assert [(line["action"], line["result"], line["code"]) for line in lines()] == [
        ("GET /v1/status", "denied", "401"),
        ("POST /v1/source/stop", "denied", "401"),
        ("POST /v1/source/stop", "denied", "403"),
    ]


def test_refusals_are_limited_for_each_address_and_in_all_but_commands_are_not(lines, token_file, monkeypatch):
    monkeypatch.setattr(request_audit, "LINES_IN_ALL", 12)
    with serving(FakeNode(), token_file) as server:
        for address in ["127.0.0.1"] * 15 + ["127.0.0.2"] * 3:
            send_wrong_token(server, address)
        ask(server, "/v1/source/stop", TOKEN, "POST")
    *refusals, command, summary = lines()
    assert [line["client"] for line in refusals] == ["127.0.0.1"] * 10 + ["127.0.0.2"] * 2
    assert command["result"] == "ok"
    assert summary == {"result": "denied", "suppressed": "6"}


def test_refusals_are_logged_again_in_the_next_window(lines, token_file, monkeypatch):
    monkeypatch.setattr(request_audit, "WINDOW_SECONDS", 0.05)
    monkeypatch.setattr(request_audit, "LINES_PER_CLIENT", 1)
    with serving(FakeNode(), token_file) as server:

        def has_three_windows():
            send_wrong_token(server, "127.0.0.1")
            return sum("client" in line for line in lines()) >= 3

        wait_until(has_three_windows, 60, "lines of three windows")
