"""The read-only token shows the cluster's state, and nothing else."""

import re

import pytest
from click.testing import CliRunner
from unit.admin.servers import ask, trio

from kingbus_node.cli.app import main
from kingbus_node.config.loader import ConfigError, load
from kingbus_node.config.schema import AdminSettings
from kingbus_node.util import logging_setup
from kingbus_node.util.rotating import companions

PUBLIC = {"/", "/livez", "/readyz", "/route", "/metrics", "/openapi.json", "/v1/source/primary/{server}"}
READABLE = {
    "/v1/status", "/v1/history", "/v1/archive", "/v1/members", "/v1/source", "/v1/source/primary", "/v1/replicas",
    "/v1/binlogs",
}  # fmt: skip
"""A path belongs here only if its GET changes nothing, and shows no secret and nothing of a binlog's contents."""


@pytest.fixture
def read_file(tmp_path):
    path = tmp_path / "read-token"
    path.write_text("reader\n")
    return path


@pytest.fixture
def cluster(tmp_path, read_file):
    (tmp_path / "token").write_text("admin\n")
    with trio(tmp_path / "token") as started:
        for server in started.servers.values():
            server.access.reload(AdminSettings(read_token_file=read_file))
        yield started


def accepted(cluster, *tokens):
    return [token for token in tokens if cluster.ask("node-1", "/v1/binlogs", token).status != 401]


@pytest.mark.parametrize(
    ("token", "allowed", "refusal"), [(None, PUBLIC, 401), ("wrong", PUBLIC, 401), ("reader", PUBLIC | READABLE, 403)]
)
def test_every_route_is_closed_unless_it_is_listed(cluster, token, allowed, refusal):
    server = cluster.servers["node-1"]
    served = [(route.method, route.resource.canonical) for route in server._application().router.routes()]
    assert {path for _, path in served} > allowed
    for method, path in served:
        response = ask(server, re.sub(r"\{\w+\}", "db1:3306", path), token, method)
        is_allowed = method in ("GET", "HEAD") and path in allowed
        assert response.status in ((200, 204) if is_allowed else (refusal,)), (method, path)
    assert set(cluster.commands["node-1"].calls) <= {("source",), ("primary",)}
    assert cluster.nodes["node-1"].killed == []


def test_reader_gets_the_status_of_all_nodes(cluster):
    status = cluster.ask("node-2", "/v1/status", "reader").json
    assert status["silent"] == []
    assert status == cluster.ask("node-2", "/v1/status", "admin").json


def test_status_says_that_the_leader_lacks_the_read_token(cluster):
    cluster.servers["node-1"].access.reload(AdminSettings())
    verdict = cluster.ask("node-2", "/v1/status", "reader").json["verdict"]
    assert "leader node-1 does not accept this token" in verdict["text"]


@pytest.fixture
def run_as_reader(cluster, read_file, monkeypatch):
    monkeypatch.setattr(logging_setup, "configure", lambda *_: None)  # it would outlast this test
    monkeypatch.chdir(read_file.parent)
    options = ["--admin", str(cluster.servers["node-1"].address), "--token-file", str(read_file)]
    return lambda command: CliRunner().invoke(main, [*command.split(), *options], catch_exceptions=False)


def test_commands_that_only_look_work_with_the_read_token(run_as_reader):
    for command in (
        "status", "members list", "leader show", "replicas list --all", "source show", "source primary",
        "source errant list", "binlogs list", "gtid executed", "gtid purged", "archive status",
    ):  # fmt: skip
        done = run_as_reader(command)
        assert done.exit_code == 0, (command, done.output)


@pytest.mark.parametrize(
    "command",
    [
        "source stop", "source promote --dry-run", "source rejoin db2", "leader transfer", "members remove node-3",
        "binlogs purge --to binlog.000002 --yes", "binlogs purge --to binlog.000002 --keep-archived",
        "binlogs find --time 1h", "binlogs search --table shop.orders", "binlogs search --table shop.orders --time 1h",
        "binlogs events binlog.000001", "verify",
    ],
)  # fmt: skip
def test_other_commands_ask_for_the_admin_token(run_as_reader, command):
    done = run_as_reader(command)
    assert done.exit_code == 1, done.output
    assert done.stderr.endswith("use the admin token\n")


def test_both_read_tokens_are_valid_during_a_rotation(cluster, read_file):
    old, new = companions(read_file)
    old.write_text("reader")
    new.write_text("next")
    assert accepted(cluster, "reader", "next", "other") == ["reader", "next"]
    assert cluster.ask("node-1", "/v1/source/stop", "next", "POST").status == 403
    read_file.write_text("next")
    assert accepted(cluster, "reader", "next") == ["reader", "next"]
    old.unlink()
    new.unlink()
    assert accepted(cluster, "reader", "next") == ["next"]


@pytest.mark.parametrize(("content", "errors"), [(None, 0), ("\n", 0), ("reader\nsecond line", 1)])
def test_unusable_read_token_file_admits_only_administrators(cluster, read_file, caplog, content, errors):
    companions(read_file).old.write_text("reader")
    read_file.unlink()
    if content is not None:
        read_file.write_text(content)
    assert accepted(cluster, "", "reader", "admin") == ["admin"]
    assert caplog.text.count("no read-only token is accepted") == errors


def configuration(directory, admin):
    (directory / "token").write_text("admin")
    (directory / "users.yaml").write_text("[]")
    path = directory / "kingbus.yaml"
    path.write_text(f"source: {{endpoints: [db], user: repl, server_id: 100}}\nadmin: {{{admin}}}")
    return path


def test_read_token_file_need_not_exist_yet(tmp_path):
    config = load(configuration(tmp_path, "token_file: token, read_token_file: later"))
    assert config.admin.read_token_file == tmp_path / "later"


@pytest.mark.parametrize("admin", ["read_token_file: token", "token_file: token, read_token_file: token"])
def test_read_token_needs_a_separate_admin_token(tmp_path, admin):
    with pytest.raises(ConfigError, match="would restrict nobody"):
        load(configuration(tmp_path, admin))
