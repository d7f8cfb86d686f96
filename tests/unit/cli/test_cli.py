"""The command line against a small HTTP server that answers like a node."""

import json
import socket
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest
import yaml
from support.saved_files import in_every_encoding
from unit.admin.certificates import write_certificate
from unit.admin.fakes import FakeNode
from unit.admin.servers import serving
from unit.cli.runner import kingbus

from kingbus_node.cli.client import _urls
from kingbus_node.cli.output import seconds, size
from kingbus_node.cluster.transport import certificates
from kingbus_node.config.schema import AdminTls
from kingbus_node.kube import prestop

STATUS: dict[str, object] = {
    "node": "node-1",
    "role": "leader",
    "term": 3,
    "leader": "node-1",
    "quorum": True,
    "ready": True,
    "commit_index": 41,
    "last_index": 42,
    "members": [
        {"name": "node-1", "address": "127.0.0.1:7401", "role": "leader", "match_index": 42, "connected": True},
    ],
    "source": {
        "endpoint": "db:3306", "state": "connected", "error": None, "semi_sync": True, "lag_seconds": 0.0,
        "file": "binlog.000002", "position": 1017, "version": "9.7.4",
    },
    "gtid": {"executed": ",\n".join(f"3e11fa47-71ca-11e1-9e33-c80aa942956{i}:1-5" for i in range(5)), "purged": ""},
    "replicas": [
        {
            "id": "w0-7", "server_id": 2, "uuid": "u", "host": "10.1.2.3:40112", "user": "repl",
            "version": "9.7.4", "file": "binlog.000002", "position": 1000, "gtid_sent": "u:1-5", "lag_bytes": 17,
            "lag_seconds": 0.5, "node": "node-1",
        }
    ],
    "storage": {"segments": 2, "bytes": 123456, "oldest": 1700000000, "free_bytes": 10**9, "capacity_bytes": 10**10},
}  # fmt: skip


class Admin:
    """A fake admin API that serves fixed responses and records the requests."""

    def __init__(self) -> None:
        self.token: str | None = None
        self.requests: list[tuple[str, str]] = []
        admin = self

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                admin.requests.append(("GET", self.path))
                if admin.token is not None and self.headers["Authorization"] != f"Bearer {admin.token}":
                    self._answer(401, {"detail": "no"})
                elif self.path.partition("?")[0] == "/v1/status":
                    self._answer(200, STATUS)
                elif self.path == "/v1/replicas":
                    self._answer(200, STATUS["replicas"])
                elif self.path == "/v1/binlogs":
                    self._answer(200, [{"name": "binlog.000001", "size": 500, "closed": True}])
                elif self.path.partition("?")[0] == "/elsewhere/v1/status":
                    self.send_response(302)
                    self.send_header("Location", "/v1/status")
                    self.end_headers()
                else:
                    self._answer(404, {"detail": "there is nothing here"})

            def do_DELETE(self) -> None:
                admin.requests.append(("DELETE", self.path))
                if self.path == "/v1/replicas/w0-7":
                    self.send_response(204)
                    self.end_headers()
                else:
                    self._answer(404, {"detail": "no replica 'x' is connected to this node"})

            def _answer(self, status: int, value: object) -> None:
                body = json.dumps(value).encode()
                self.send_response(status)
                self.send_header("Content-Length", str(len(body)))
                self.end_headers()
                self.wfile.write(body)

            def log_message(self, format: str, *args: object) -> None:  # noqa: A002 - the base class's name
                """Log nothing: the requests are in `requests`."""

        self.server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server.server_address[1]}"


@pytest.fixture
def admin() -> Iterator[Admin]:
    admin = Admin()
    thread = threading.Thread(target=admin.server.serve_forever, kwargs={"poll_interval": 0.01})
    thread.start()
    yield admin
    admin.server.shutdown()
    thread.join()
    admin.server.server_close()


def test_status_as_json_and_yaml_is_the_nodes_response(admin: Admin) -> None:
    assert json.loads(kingbus("status", "--admin", admin.url, "-o", "json").stdout) == STATUS
    assert yaml.safe_load(kingbus("status", "--admin", admin.url, "-o", "yaml").stdout) == STATUS


def test_piped_status_is_plain_and_not_truncated(admin: Admin) -> None:
    result = kingbus("status", KINGBUS_ADMIN=admin.url)
    assert result.exit_code == 0
    assert "\x1b" not in result.stdout
    assert "…" not in result.stdout
    assert "node-1, leader in term 3" in result.stdout
    assert "db:3306 (9.7.4), connected, semi-sync on, lag 0.0 s" in result.stdout
    assert "3e11fa47-71ca-11e1-9e33-c80aa9429564:1-5" in result.stdout
    assert "  10.1.2.3  " in result.stdout


def test_admin_option_overrides_the_environment(admin: Admin) -> None:
    assert kingbus("status", KINGBUS_ADMIN=admin.url).exit_code == 0
    assert kingbus("status", "--admin", admin.url, KINGBUS_ADMIN="http://127.0.0.1:1").exit_code == 0


def test_connection_options_may_precede_the_command(admin: Admin, tmp_path: Path) -> None:
    admin.token = "s3cret"
    (tmp_path / "token").write_text("s3cret\n")
    before = ("--admin", admin.url, "--token-file", str(tmp_path / "token"))
    assert kingbus(*before, "binlogs", "list", KINGBUS_ADMIN="http://127.0.0.1:1").exit_code == 0
    assert kingbus(*before, "binlogs", "list", "--admin", "http://127.0.0.1:1").exit_code == 1  # the innermost wins


def test_an_address_needs_no_scheme(admin: Admin) -> None:
    assert kingbus("status", "--admin", admin.url.removeprefix("http://")).exit_code == 0


def test_first_reachable_node_is_used(admin: Admin) -> None:
    dead = "http://127.0.0.1:1"
    assert kingbus("status", KINGBUS_ADMIN=f"{dead}, {admin.url}").exit_code == 0
    assert kingbus("replicas", "kill", "w0-7", "--admin", f"{dead},{admin.url}").exit_code == 0
    unreachable = kingbus("status", "--admin", f"{dead},127.0.0.1:2")
    assert unreachable.exit_code == 1
    assert f"{dead} ([Errno 111] Connection refused),\nhttp://127.0.0.1:2 (" in unreachable.stderr
    for about_one_node in (("init",), ("verify",)):
        admin.requests.clear()
        assert dead in kingbus(*about_one_node, "--admin", f"{dead},{admin.url}").stderr
        assert admin.requests in ([], [("GET", "/v1/status?local=true")])  # the check for an existing cluster


def test_possibly_delivered_command_is_not_retried_on_another_node(admin: Admin) -> None:
    """A read-only request may be retried."""
    with socket.create_server(("127.0.0.1", 0)) as hangs_up:

        def hang_up() -> None:
            for _ in range(2):
                hangs_up.accept()[0].close()

        threading.Thread(target=hang_up, daemon=True).start()
        nodes = f"127.0.0.1:{hangs_up.getsockname()[1]},{admin.url}"
        assert kingbus("replicas", "kill", "w0-7", "--admin", nodes).exit_code == 1
        assert admin.requests == []
        assert kingbus("replicas", "list", "--admin", nodes).exit_code == 0


@pytest.mark.parametrize(("state", "code"), [("healthy", 0), ("degraded", 1), ("down", 2)])
def test_status_check_prints_health_and_sets_the_exit_code(
    state: str, code: int, admin: Admin, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(STATUS, "verdict", {"state": state, "text": "a reason"})
    checked = kingbus("status", "--check", KINGBUS_ADMIN=admin.url)
    assert (checked.exit_code, checked.stdout) == (code, f"{state.capitalize()}: a reason\n")


@pytest.mark.parametrize(("state", "code"), [("healthy", 1), ("degraded", 1), ("down", 2)])
def test_status_check_is_not_healthy_with_an_unreachable_node(
    state: str, code: int, admin: Admin, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(STATUS, "verdict", {"state": state, "text": "a reason"})
    checked = kingbus("status", "--check", KINGBUS_ADMIN=f"http://127.0.0.1:1,{admin.url}")
    assert checked.exit_code == code
    assert checked.stdout.startswith(f"{'Down' if code == 2 else 'Degraded'}: no answer from http://127.0.0.1:1 (")
    assert ("a reason" in checked.stdout) == (state != "healthy")


def test_status_check_is_down_if_no_node_responds() -> None:
    checked = kingbus("status", "--check", KINGBUS_ADMIN="http://127.0.0.1:1")
    assert checked.exit_code == 2
    assert checked.stdout.startswith("Down: no answer from http://127.0.0.1:1")


def test_status_check_is_unknown_on_token_or_tls_errors(admin: Admin, tmp_path: Path) -> None:
    admin.token = "s3cret"
    write_certificate(tmp_path)
    tls = AdminTls(cert=tmp_path / "tls.crt", key=tmp_path / "tls.key")
    with serving(FakeNode(), tls=tls) as server:
        url = f"https://{server.address}"
        for environment, why in (
            ({"KINGBUS_ADMIN": admin.url}, "the node requires a token"),
            ({"KINGBUS_ADMIN": admin.url, "KINGBUS_ADMIN_TOKEN_FILE": str(tmp_path / "gone")}, "--token-file"),
            ({"KINGBUS_ADMIN": url, "KINGBUS_ADMIN_CA_FILE": str(tmp_path / "gone")}, "--ca-file"),
            ({"KINGBUS_ADMIN": url}, "expected the cluster's ca.crt as --ca-file or KINGBUS_ADMIN_CA_FILE"),
        ):
            checked = kingbus("status", "--check", **environment)
            assert (checked.exit_code, checked.stdout[:9]) == (3, "Unknown: "), checked.output
            assert why in checked.stdout.replace("\n", " ")
            assert "is the node running" not in checked.stdout


def test_lists_are_tables_with_one_row_each(admin: Admin) -> None:
    replicas = kingbus("replicas", "list", "--admin", admin.url).stdout.splitlines()
    assert replicas[0].split()[:2] == ["REPLICA", "SERVER"]
    assert replicas[1].split()[:2] == ["w0-7", "2"]
    binlogs = kingbus("binlogs", "list", "--admin", admin.url).stdout.splitlines()
    assert [line.split() for line in binlogs] == [
        ["FILE", "SIZE", "CLOSED", "FROM", "TO", "GTIDS"],
        ["binlog.000001", "500", "yes", "-", "-", "?"],
    ]


def test_a_replica_is_killed_by_id_and_an_unknown_one_is_an_error(admin: Admin) -> None:
    assert kingbus("replicas", "kill", "w0-7", "--admin", admin.url).exit_code == 0
    result = kingbus("replicas", "kill", "a/b", "--admin", admin.url)
    assert result.exit_code == 1
    assert "no replica 'x' is connected to this node" in result.stderr
    assert admin.requests[-1] == ("DELETE", "/v1/replicas/a%2Fb")


def test_the_token_comes_from_the_environment_or_a_file(admin: Admin, tmp_path: Path) -> None:
    admin.token = "s3cret"
    (tmp_path / "token").write_text("s3cret\n")
    refused = kingbus("status", "--admin", admin.url)
    assert refused.exit_code == 1
    assert "set KINGBUS_ADMIN_TOKEN or give --token-file" in refused.stderr
    assert kingbus("status", "--admin", admin.url, KINGBUS_ADMIN_TOKEN="s3cret").exit_code == 0
    assert kingbus("status", "--admin", admin.url, "--token-file", str(tmp_path / "token")).exit_code == 0
    assert kingbus("status", "--admin", admin.url, KINGBUS_ADMIN_TOKEN_FILE=str(tmp_path / "token")).exit_code == 0
    missing = kingbus("status", "--admin", admin.url, "--token-file", str(tmp_path / "gone"))
    assert missing.exit_code == 1
    assert "--token-file" in missing.stderr


@in_every_encoding
def test_token_and_ca_files_are_read_in_every_encoding(tmp_path: Path, encode) -> None:
    certificates.create_certificates(tmp_path, ["127.0.0.1"])
    (tmp_path / "node-token").write_text("s€cret")
    (tmp_path / "token").write_bytes(encode("s€cret\n"))
    (tmp_path / "ca").write_bytes(encode((tmp_path / "ca.crt").read_text()))
    tls = AdminTls(cert=tmp_path / "127.0.0.1/tls.crt", key=tmp_path / "127.0.0.1/tls.key", ca=tmp_path / "ca")
    for file in (tls.cert, tls.key):
        file.write_bytes(encode(file.read_text()))
    with serving(FakeNode(), token_file=tmp_path / "node-token", tls=tls) as server:
        environment = {
            "KINGBUS_ADMIN": f"https://{server.address}",
            "KINGBUS_ADMIN_TOKEN_FILE": str(tmp_path / "token"),
            "KINGBUS_ADMIN_CA_FILE": str(tmp_path / "ca"),
        }
        assert kingbus("status", **environment).exit_code == 0
        assert prestop._OwnNode(environment).is_leader()


def test_token_problems_are_one_line_without_the_token(admin: Admin, tmp_path: Path) -> None:
    admin.token = "s3cret"
    assert kingbus("status", "--admin", admin.url, KINGBUS_ADMIN_TOKEN="\ufeffs3cret\r").exit_code == 0
    file = tmp_path / "token"
    for content, words in (("s3cret\nmore", "found several lines"), ("s3cret2", "refused the token"), ("", "is empty")):
        file.write_text(content)
        (line,) = kingbus("members", "list", "--admin", admin.url, "--token-file", str(file)).stderr.splitlines()
        assert words in line
        assert "s3cret" not in line


def test_admin_host_without_port_gets_the_default_port() -> None:
    urls = _urls("node-1, [::1], node-2:9, https://proxy")
    assert urls == ["http://node-1:8080", "http://[::1]:8080", "http://node-2:9", "https://proxy"]


def test_pasted_gtid_sets_are_read() -> None:
    assert kingbus("gtid", "subtract", "'0-1-5,\\n1-2-7,'", "0-1-5").stdout == "1-2-7\n"
    assert kingbus("gtid", "subtract", "0-1-5 7", "0-1-5").exit_code == 2


def test_unreachable_node_exits_1_with_cause_and_advice() -> None:
    result = kingbus("status", "--admin", "http://127.0.0.1:1")
    assert result.exit_code == 1
    assert result.stdout == ""
    assert result.stderr.startswith("Error: no answer from http://127.0.0.1:1 ")
    assert "To try another node of the cluster, use --admin URL" in result.stderr
    assert result.stderr.count("\n") == 2


def test_redirect_is_not_followed_with_the_token(admin: Admin) -> None:
    result = kingbus("status", "--admin", admin.url + "/elsewhere", KINGBUS_ADMIN_TOKEN="s3cret")
    assert result.exit_code == 1
    assert admin.requests == [("GET", "/elsewhere/v1/status?all=true")]


@pytest.mark.parametrize(
    "arguments",
    [
        ("status", "--nope"),
        ("nope",),
        ("node",),
        ("demo", "--flavor", "oracle"),
        ("status", "--admin", "ftp://127.0.0.1"),
    ],
)
def test_wrong_usage_is_exit_code_2(arguments: tuple[str, ...]) -> None:
    result = kingbus(*arguments)
    assert result.exit_code == 2
    assert result.stdout == ""


def test_invalid_configuration_is_exit_code_1(tmp_path: Path) -> None:
    path = tmp_path / "kingbus.yaml"
    path.write_text("source: {endpoints: ['db:3306'], user: repl, password: hunter2}\n")
    result = kingbus("node", "--config", str(path))
    assert result.exit_code == 1
    assert "source.password: unknown key; did you mean password_file?" in result.stderr
    assert "hunter2" not in result.stderr
    assert "Traceback" not in result.stderr


@pytest.mark.parametrize(
    ("value", "shown"),
    [(0, "0 B"), (1023, "1023 B"), (1024, "1.0 KiB"), (3 * 2**29, "1.5 GiB"), (None, "-"), (2**60, "1048576.0 TiB")],
)
def test_sizes_are_human_readable(value: object, shown: str) -> None:
    assert size(value) == shown


@pytest.mark.parametrize(
    ("value", "shown"),
    [(0.25, "0.2 s"), (119, "119.0 s"), (600, "10.0 min"), (7200, "2.0 h"), (864000, "10.0 d"), (None, "-")],
)
def test_durations_are_human_readable(value: object, shown: str) -> None:
    assert seconds(value) == shown
