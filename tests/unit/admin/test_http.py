"""The admin API as a client sees it: a real server on a free port, called with urllib."""

import gc
import json
import socket
import ssl
import threading
import urllib.error
import urllib.request
import warnings
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from dataclasses import replace
from pathlib import Path

import pytest
from unit.admin.certificates import self_signed
from unit.admin.fakes import STATUS, FakeCommands, FakeNode
from unit.admin.servers import NO_COMMANDS, ask, serving

from kingbus_node.admin import command_handlers, connection_limit
from kingbus_node.admin.connection_limit import MAX_CONNECTIONS
from kingbus_node.admin.metrics import Metrics
from kingbus_node.admin.server import AdminError, AdminServer
from kingbus_node.api.source import Source
from kingbus_node.cluster.forwarding import LeaderlessError
from kingbus_node.config.schema import AdminSettings, AdminTls
from kingbus_node.demo.waiting import wait_until
from kingbus_node.util.addresses import Address
from kingbus_node.util.errors import CommandRejected


def test_status_has_the_documented_shape() -> None:
    with serving(FakeNode()) as server:
        status = ask(server, "/v1/status").json
    documented = {
        "node": str, "role": str, "term": int, "leader": str, "quorum": bool, "commit_index": int, "last_index": int,
        "members": list, "source": dict, "gtid": dict, "replicas": list, "storage": dict,
    }  # fmt: skip
    assert {name: type(status[name]) for name in documented} == documented
    members, source, replicas, storage = (status[name] for name in ("members", "source", "replicas", "storage"))
    assert isinstance(members, list)
    assert set(members[0]) >= {"name", "address", "role", "match_index", "connected"}
    assert isinstance(source, dict)
    assert set(source) >= {"endpoint", "state", "error", "semi_sync", "lag_seconds", "file", "position"}
    assert status["gtid"] == {"executed": "u:1-6", "purged": "", "position": None}
    assert isinstance(replicas, list)
    assert set(replicas[0]) >= {
        "id", "server_id", "uuid", "host", "user", "version", "file", "position", "gtid_sent", "lag_bytes",
        "lag_seconds", "node",
    }  # fmt: skip
    assert isinstance(storage, dict)
    assert set(storage) >= {"segments", "bytes", "oldest", "free_bytes"}


@pytest.mark.parametrize("query", ["limit=-1", "limit=", "time=noon", "from=binlog.000001&time=1"])
def test_invalid_selection_of_binlogs_is_refused(query: str) -> None:
    with serving(FakeNode()) as server:
        assert ask(server, f"/v1/binlogs?{query}").status == 400


def test_ready_is_200_and_not_ready_says_why() -> None:
    node = FakeNode()
    with serving(node) as server:
        assert (ask(server, "/livez").status, ask(server, "/readyz").status) == (200, 200)
        node.unready = ("nothing was committed yet", "the serve workers are starting")
        answer = ask(server, "/readyz")
        assert ask(server, "/livez").status == 200
    assert answer.status == 503
    assert answer.content_type.startswith("application/problem+json")
    assert answer.json["reasons"] == ["nothing was committed yet", "the serve workers are starting"]
    assert "nothing was committed yet" in str(answer.json["detail"])


@pytest.mark.parametrize("path", ["/v1/status", "/v1/replicas", "/v1/binlogs"])
def test_endpoints_with_users_or_addresses_need_the_token(path: str, tmp_path: Path) -> None:
    token = tmp_path / "token"
    token.write_text("s3cret\n")
    with serving(FakeNode(), token) as server:
        refused = ask(server, path)
        assert refused.status == 401
        assert refused.headers["WWW-Authenticate"].startswith("Bearer")
        assert b"10." not in refused.body
        assert ask(server, path, "wrong").status == 401
        assert ask(server, path, "s3cret").status == 200
        token.write_text("rotated")
        assert ask(server, path, "s3cret").status == 401
        assert ask(server, path, "rotated").status == 200


def test_probes_and_metrics_are_public_and_hide_users_and_addresses(tmp_path: Path) -> None:
    token = tmp_path / "token"
    token.write_text("s3cret")
    with serving(FakeNode(), token) as server:
        answers = [ask(server, path) for path in ("/livez", "/readyz", "/metrics")]
    assert [answer.status for answer in answers] == [200, 200, 200]
    text = b"".join(answer.body for answer in answers)
    assert b"10.1.2.3" not in text
    assert b"10.9.9.9" not in text
    assert b'repl"' not in text


def test_metrics_match_the_status() -> None:
    with serving(FakeNode()) as server:
        answer = ask(server, "/metrics")
    lines = answer.body.decode().splitlines()
    for line in (
        "kingbus_raft_term 3.0",
        "kingbus_raft_is_leader 1.0",
        "kingbus_source_events_total 7.0",
        "kingbus_replicas 1.0",
        'kingbus_replica_lag_bytes{replica="w0-7"} 17.0',
        'kingbus_replica_sent_bytes_total{replica="w0-7"} 4096.0',
        'kingbus_replica_errors_total{code="1236"} 2.0',
        "kingbus_store_oldest_timestamp_seconds 1.7e+09",
        "kingbus_store_free_bytes 1e+09",
        "kingbus_store_capacity_bytes 4e+09",
        'kingbus_source_state{state="connected"} 1.0',
        'kingbus_source_state{state="refused"} 0.0',
        "kingbus_fsync_seconds_count 0.0",
    ):
        assert line in lines
    assert any(line.startswith('kingbus_build_info{python="') for line in lines)
    series = [line.split(" ")[0] for line in lines if not line.startswith("#")]
    assert len(series) == len(set(series))


def test_unknown_value_has_no_metric_sample() -> None:
    node = FakeNode(
        replace(STATUS, source=Source(None, "connecting", "no route", False, None, None, None), replicas=[])
    )
    with serving(node) as server:
        text = ask(server, "/metrics").body.decode()
    assert "\nkingbus_source_lag_seconds " not in text
    assert "\nkingbus_source_connected 0.0" in text


def test_errors_are_problem_details() -> None:
    node = FakeNode()
    with serving(node) as server:
        missing, method = ask(server, "/v1/nothing"), ask(server, "/v1/status", method="POST")
        node.broken = True
        broken = ask(server, "/v1/status")
    assert [answer.status for answer in (missing, method, broken)] == [404, 405, 500]
    for answer in (missing, method, broken):
        assert answer.content_type.startswith("application/problem+json")
        assert answer.json["status"] == answer.status
        assert set(answer.json) >= {"type", "title", "status", "detail"}
    assert "GET" in method.headers["Allow"]
    assert b"hunter2" not in broken.body


def test_a_replica_is_killed_by_its_id() -> None:
    node = FakeNode()
    with serving(node) as server:
        assert ask(server, "/v1/replicas/w0-7", method="DELETE").status == 204
        assert ask(server, "/v1/replicas/w9-9", method="DELETE").status == 404
    assert node.killed == ["w0-7", "w9-9"]


def test_openapi_lists_paths_and_resolves_references() -> None:
    with serving(FakeNode()) as server:
        text = ask(server, "/openapi.json").body.decode()
    described = json.loads(text)
    assert {"/livez", "/readyz", "/metrics", "/v1/status", "/v1/replicas", "/v1/replicas/{id}"} <= set(
        described["paths"]
    )
    assert "$defs" not in text
    for part in text.split('"$ref": "')[1:]:
        name = part.split('"')[0].removeprefix("#/components/schemas/")
        assert name in described["components"]["schemas"]


COMMANDS = [
    ("POST", "/v1/members", {"address": "10.0.0.4:7401"}, ("add", "", "10.0.0.4:7401", "voter", 0), 200),
    (
        "POST", "/v1/members", {"address": "h:1", "name": "n", "role": "witness", "priority": -1},
        ("add", "n", "h:1", "witness", -1), 200,
    ),
    ("DELETE", "/v1/members/node-2", None, ("remove", "node-2"), 204),
    ("POST", "/v1/leader/transfer", {}, ("transfer", None), 200),
    ("POST", "/v1/leader/transfer", {"to": "node-3"}, ("transfer", "node-3"), 200),
    ("PUT", "/v1/source", {"semi_sync": False}, ("set", {"semi_sync": False}), 200),
    ("POST", "/v1/source/stop", None, ("stop",), 204),
    ("POST", "/v1/source/start", None, ("start",), 204),
    (
        "POST", "/v1/source/switch", {"endpoints": ["db2:1"]},
        ("switch", {"endpoints": ["db2:1"]}, False, False, False), 200,
    ),
    (
        "POST", "/v1/source/switch", {"endpoints": ["db2:1"], "force": True},
        ("switch", {"endpoints": ["db2:1"]}, True, False, False), 200,
    ),
    (
        "POST", "/v1/source/switch", {"endpoints": ["db2:1"], "accept_purged": True},
        ("switch", {"endpoints": ["db2:1"]}, False, True, False), 200,
    ),
    (
        "POST", "/v1/source/switch", {"endpoints": ["db2:1"], "begin_anew": True},
        ("switch", {"endpoints": ["db2:1"]}, False, False, True), 200,
    ),
    (
        "POST", "/v1/source/switch", {"endpoints": ["db2:1"], "reset_log": True},
        ("switch", {"endpoints": ["db2:1"]}, False, False, True), 200,
    ),
    ("POST", "/v1/init", {"force_new_cluster": True}, ("found again",), 200),
    ("POST", "/v1/init", {"from_this_log": True}, ("found again",), 200),
    ("POST", "/v1/source/drain", {"server": "db1"}, ("drain", "db1:3306", False), 200),
    ("POST", "/v1/source/rejoin", {"server": "db1:3306"}, ("readmit", "db1:3306"), 204),
    ("DELETE", "/v1/replicas/server-2/filtered", None, ("forget filtered", "server-2"), 204),
    ("POST", "/v1/source/promote", {}, ("promote", None, False, False), 200),
    (
        "POST", "/v1/source/promote", {"to": "db3:3306", "accept_loss": True, "dry_run": True},
        ("promote", "db3:3306", True, True), 200,
    ),
    ("POST", "/v1/source/readmit", {"server": "db1:3306"}, ("readmit", "db1:3306"), 204),
    ("POST", "/v1/source/readmit", {"server": "db1"}, ("readmit", "db1:3306"), 204),
    ("POST", "/v1/source/promote", {"to": "db3"}, ("promote", "db3:3306", False, False), 200),
    ("POST", "/v1/members", {"address": "n4"}, ("add", "", "n4:7401", "voter", 0), 200),
    ("POST", "/v1/binlogs/purge", {"to": "b.000002"}, ("purge", "b.000002", None), 200),
    ("POST", "/v1/binlogs/purge", {"before": 1.5}, ("purge", None, 1.5), 200),
]  # fmt: skip


@pytest.mark.parametrize(("method", "path", "body", "order", "status"), COMMANDS)
def test_commands_reach_the_node(method: str, path: str, body: object, order: tuple[object, ...], status: int) -> None:
    commands = FakeCommands()
    with serving(FakeNode(), commands=commands) as server:
        answer = ask(server, path, method=method, body=body)
    assert answer.status == status
    assert commands.calls[0] == order


@pytest.mark.parametrize(("method", "path", "body"), [order[:3] for order in COMMANDS])
def test_commands_need_the_token(method: str, path: str, body: object, tmp_path: Path) -> None:
    (tmp_path / "token").write_text("s3cret")
    commands = FakeCommands()
    with serving(FakeNode(), tmp_path / "token", commands) as server:
        for token in (None, "", "s3cre", "s3cret1", "\xfc"):
            assert ask(server, path, token, method, body).status == 401
        assert commands.calls == []
        assert ask(server, path, "s3cret", method, body).status < 300


@pytest.mark.parametrize(("method", "path", "body"), [order[:3] for order in COMMANDS])
def test_cross_site_commands_are_refused(method: str, path: str, body: object) -> None:
    commands = FakeCommands()
    with serving(FakeNode(), commands=commands) as server:
        for headers in ({"Origin": "https://evil.example"}, {"Sec-Fetch-Site": "cross-site"}, {"Origin": "null"}):
            assert ask(server, path, method=method, body=body, headers=headers).status == 403
        assert commands.calls == []
        own = {"Origin": f"http://{server.address}", "Sec-Fetch-Site": "same-origin"}
        assert ask(server, path, method=method, body=body, headers=own).status < 300


def test_foreign_host_header_is_refused_without_a_token(tmp_path: Path) -> None:
    """With DNS rebinding, the browser reports a foreign site's request as same-origin."""
    commands = FakeCommands()
    with serving(FakeNode(), commands=commands) as server:
        port = server.address.port
        theirs = {"Host": f"evil.example:{port}", "Origin": f"http://evil.example:{port}"}
        same = {"Sec-Fetch-Site": "same-origin", **theirs}
        assert ask(server, "/v1/source/stop", method="POST", headers=same).status == 403
        answer = ask(server, "/v1/status", headers={"Host": theirs["Host"]})
        assert (answer.status, "admin.token_file" in str(answer.json["detail"])) == (403, True)
        assert commands.calls == []
        for own in (f"localhost:{port}", f"LocalHost:{port}", f"127.0.0.1:{port}", f"[::1]:{port}"):
            assert ask(server, "/v1/status", headers={"Host": own}).status == 200, own
        assert ask(server, "/metrics", headers={"Host": "kingbus.example"}).status == 200
    with serving(FakeNode(), advertise="http://Node-1.example:8080") as server:
        assert ask(server, "/v1/status", headers={"Host": "node-1.example:8080"}).status == 200
        assert ask(server, "/v1/status", headers={"Host": "node-1.example:8081"}).status == 403
    token = tmp_path / "token"
    token.write_text("s3cret")
    with serving(FakeNode(), token) as server:
        assert ask(server, "/v1/status", "s3cret", headers={"Host": "kingbus.example"}).status == 200


@pytest.mark.parametrize(
    ("path", "body", "status", "told"),
    [
        ("/v1/members", {}, 422, "address: missing; expected a value"),
        ("/v1/members", {"address": "a:1", "role": "king"}, 422, "role: expected 'voter', 'learner' or 'witness'"),
        ("/v1/members", {"address": "a:1", "password": "hunter2"}, 422, "password: unknown key"),
        ("/v1/members", [], 422, "the body: expected an object with keys"),
        ("/v1/binlogs/purge", {}, 422, "expected one of to and before"),
        ("/v1/binlogs/purge", {"to": "b", "before": 1}, 422, "expected one of to and before"),
        ("/v1/binlogs/purge", {"before": float("nan")}, 422, "before: expected a finite number"),
        ("/v1/source/switch", {}, 422, "endpoints: missing; expected a value"),
        ("/v1/source/switch", {"endpoints": [], "force": True}, 422, "endpoints: "),
    ],
)
def test_invalid_command_bodies_are_refused(path: str, body: object, status: int, told: str) -> None:
    commands = FakeCommands()
    with serving(FakeNode(), commands=commands) as server:
        answer = ask(server, path, method="POST", body=body)
    assert (answer.status, commands.calls) == (status, [])
    assert answer.content_type.startswith("application/problem+json")
    assert told in str(answer.json["detail"])
    assert b"hunter2" not in answer.body


def test_non_json_and_oversized_bodies_are_refused() -> None:
    with serving(FakeNode(), commands=FakeCommands()) as server:
        response = ask(
            server, "/v1/members", method="POST", body={"address": "a:1"}, headers={"Content-Type": "text/plain"}
        )
        assert response.status == 415
        for nonsense in (b"{", b"[" * 60_000):
            request = urllib.request.Request(
                f"http://{server.address}/v1/members", nonsense, {"Content-Type": "application/json"}, method="POST"
            )
            with pytest.raises(urllib.error.HTTPError) as refused:
                urllib.request.urlopen(request, timeout=10)
            with refused.value:
                assert refused.value.code == 400
        huge = ask(server, "/v1/members", method="POST", body={"address": "a" * 100_000})
        assert (huge.status, huge.content_type.split(";")[0]) == (413, "application/problem+json")


def test_rejection_includes_its_extra_fields() -> None:
    commands = FakeCommands(refusal=CommandRejected("it lacks 2 transactions", missing="u:7-8"))
    with serving(FakeNode(), commands=commands) as server:
        answer = ask(server, "/v1/source/switch", method="POST", body={"endpoints": ["db2:1"]})
    assert answer.status == 409
    assert (answer.json["detail"], answer.json["missing"]) == ("it lacks 2 transactions", "u:7-8")


def test_primary_check_is_200_only_for_the_primary() -> None:
    with serving(FakeNode(primary="db1:3306")) as server:
        assert ask(server, "/v1/source/primary/db1:3306").status == 200
        answer = ask(server, "/v1/source/primary/db2:3306")
    assert (answer.status, answer.json["primary"]) == (503, False)


@pytest.mark.parametrize("sent", [None, "rotated away"])
def test_only_the_checks_for_load_balancers_ignore_the_token(tmp_path, sent):
    (tmp_path / "token").write_text("s3cret")
    with serving(FakeNode(primary="[::1]:3306"), tmp_path / "token") as server:
        paths = ("/[::1]:3306", "/db2:3306", "", "/", "/../../status")
        assert [ask(server, f"/v1/source/primary{path}", sent).status for path in paths] == [200, 503, 401, 401, 401]
        for servers, named in (("db2:3306,::1:3306", "::1:3306"), ("db2:3306", "none"), ("", "none")):
            assert ask(server, f"/route?servers={servers}", sent).headers["Kingbus-Source"] == named


def test_the_source_is_shown_with_its_settings_and_without_a_secret() -> None:
    with serving(FakeNode(), commands=FakeCommands()) as server:
        source = ask(server, "/v1/source").json
    assert isinstance(source["settings"], dict)
    assert source["settings"]["endpoints"] == ["10.9.9.9:3306"]
    assert isinstance(source["status"], dict)
    assert source["status"]["state"] == "connected"
    assert "password" not in json.dumps(source)


def test_a_binlog_file_is_streamed() -> None:
    with serving(FakeNode()) as server:
        whole, later = ask(server, "/v1/binlogs/binlog.000001"), ask(server, "/v1/binlogs/binlog.000001?from=156")
        wrong, missing = ask(server, "/v1/binlogs/binlog.000001?from=-1"), ask(server, "/v1/binlogs/no%2F..")
    assert (whole.status, whole.content_type, whole.body) == (200, "application/octet-stream", b"\xfebin4")
    assert later.body == b"\xfebin156"
    assert (wrong.status, missing.status) == (400, 404)


@pytest.mark.parametrize("question", ["", "?time=soon", "?time=-1", "?time=1&gtid=0-1-1", "?time=1&microseconds=.5"])
def test_find_with_invalid_query_is_400(question: str) -> None:
    with serving(FakeNode()) as server:
        assert ask(server, f"/v1/binlogs/find{question}").status == 400


def test_status_page_is_self_contained_with_strict_csp() -> None:
    with serving(FakeNode()) as server:
        page = ask(server, "/")
    text = page.body.decode()
    assert page.status == 200
    assert page.content_type == "text/html; charset=utf-8"
    assert "default-src 'none'" in page.headers["Content-Security-Policy"]
    assert "unsafe" not in page.headers["Content-Security-Policy"]
    for outside in ("http://", "https://", "//cdn", "@import", "innerHTML", " style=", " onclick="):
        assert outside not in text.replace("http://www.w3.org/2000/svg", "the name of SVG, which nobody asks for")
    assert STATUS.node not in text


def test_probes_accept_head() -> None:
    with serving(FakeNode(unready=("because",))) as server:
        assert [ask(server, path, method="HEAD").status for path in ("/livez", "/readyz", "/")] == [200, 503, 200]


def test_wildcard_address_listens_on_ipv4_and_ipv6() -> None:
    server = AdminServer(AdminSettings(listen=Address("::", 0)), "node-1", FakeNode(), NO_COMMANDS, Metrics("1"))
    server.start()
    try:
        for host in ("127.0.0.1", "::1"):
            socket.create_connection((host, server.address.port), timeout=60).close()
    finally:
        server.stop()


def test_port_in_use_error_names_the_config_key() -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        listen = Address("127.0.0.1", taken.getsockname()[1])
        with pytest.raises(AdminError, match=rf"admin\.listen {listen}: .*in use"):
            AdminServer(AdminSettings(listen=listen), "node-1", FakeNode(), NO_COMMANDS, Metrics("1")).start()


def test_an_empty_token_file_is_refused_at_start(tmp_path: Path) -> None:
    token = tmp_path / "token"
    token.write_text("\n")
    settings = AdminSettings(listen=Address("127.0.0.1", 0), token_file=token)
    with pytest.raises(AdminError, match="expected a token in the file, found nothing"):
        AdminServer(settings, "node-1", FakeNode(), NO_COMMANDS, Metrics("1")).start()


def test_https_is_served_when_configured(tmp_path: Path) -> None:
    cert, key = self_signed(tmp_path)
    settings = AdminSettings.model_validate({"listen": "127.0.0.1:0", "tls": {"cert": str(cert), "key": str(key)}})
    server = AdminServer(settings, "node-1", FakeNode(), NO_COMMANDS, Metrics("1"))
    server.start()
    try:
        context = ssl.create_default_context(cafile=str(cert))
        with urllib.request.urlopen(f"https://{server.address}/livez", timeout=10, context=context) as response:
            assert response.status == 200
    finally:
        server.stop()


class BlockingCommands(FakeCommands):
    """Commands whose `stop_source` blocks until released, as it would without a quorum."""

    def __init__(self) -> None:
        super().__init__()
        self.release, self.waits = threading.Event(), threading.Event()
        self.blocked: list[str] = []

    def stop_source(self) -> None:
        self.blocked.append("stop")
        self.waits.set()
        assert self.release.wait(60)


def test_blocked_commands_do_not_delay_probes_or_reads() -> None:
    """A node without a quorum is alive: blocked commands must not make its liveness probe restart it."""
    commands = BlockingCommands()
    with serving(FakeNode(), commands=commands) as server, ThreadPoolExecutor(60) as clients:
        waiting = [clients.submit(ask, server, "/v1/source/stop", method="POST") for _ in range(50)]
        reads = {path: clients.submit(ask, server, path) for path in ("/livez", "/readyz", "/metrics", "/v1/source")}
        try:
            for path, read in reads.items():
                assert read.result(20).status == 200, path
            assert not any(order.done() for order in waiting)
        finally:
            commands.release.set()
        assert {order.result(60).status for order in waiting} <= {204, 503}  # 503: it timed out in the queue


def test_command_is_retried_until_there_is_a_leader() -> None:
    class Leaderless(FakeCommands):
        def stop_source(self) -> None:
            self.calls.append(("asked",))
            if len(self.calls) < 3:
                raise LeaderlessError("there is no leader now", None)

    commands = Leaderless()
    with serving(FakeNode(), commands=commands) as server:
        assert ask(server, "/v1/source/stop", method="POST").status == 204
    assert len(commands.calls) == 3


def test_command_without_a_leader_times_out_with_503(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(command_handlers, "_START_TIMEOUT", 0.5)
    commands = FakeCommands(refusal=LeaderlessError("there is no leader now", None))
    with serving(FakeNode(), commands=commands) as server:
        answer = ask(server, "/v1/source/stop", method="POST")
    assert (answer.status, answer.json["detail"]) == (503, "there is no leader now")
    assert answer.headers["Retry-After"] == "1"


@pytest.mark.parametrize("why", ["who gave it has gone", "it is too late"])
def test_queued_command_is_dropped_after_disconnect_or_timeout(why: str, monkeypatch: pytest.MonkeyPatch) -> None:
    commands = BlockingCommands()
    with serving(FakeNode(), commands=commands) as server, ThreadPoolExecutor(60) as clients, ExitStack() as stack:
        blocked = [
            clients.submit(ask, server, "/v1/source/stop", method="POST") for _ in range(command_handlers._THREADS)
        ]
        try:
            wait_until(lambda: len(commands.blocked) == command_handlers._THREADS, 30, "no thread to be left")
            if why == "it is too late":
                monkeypatch.setattr(command_handlers, "_START_TIMEOUT", 0.0)
            late = stack.enter_context(socket.create_connection((server.address.host, server.address.port)))
            late.sendall(b"POST /v1/source/start HTTP/1.1\r\nHost: localhost\r\nContent-Length: 0\r\n\r\n")
            wait_until(lambda: not server._commands._threads._work_queue.empty(), 30, "it to wait in line")
            if why == "who gave it has gone":
                late.close()
                assert ask(server, "/livez").status == 200  # the server has seen the disconnect by now
        finally:
            commands.release.set()
        assert {order.result(60).status for order in blocked} == {204}
        wait_until(server._commands._threads._work_queue.empty, 30, "its turn")
        monkeypatch.setattr(command_handlers, "_START_TIMEOUT", 30.0)
        assert ask(server, "/v1/source/switch", method="POST", body={"endpoints": ["db:1"]}).status == 200
    assert [order[0] for order in commands.calls] == ["switch"]


def waiting(server: AdminServer, stack: ExitStack, context: ssl.SSLContext | None = None) -> socket.socket:
    """Open an idle connection, after one request that proves that the server has accepted it."""
    made = stack.enter_context(socket.create_connection((server.address.host, server.address.port), timeout=30))
    if context is not None:
        made = stack.enter_context(context.wrap_socket(made))
    made.sendall(b"GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n")
    answer = b""
    while b"true}" not in answer:
        piece = made.recv(4096)
        assert piece, answer
        answer += piece
    return made


@pytest.mark.parametrize("encrypted", [False, True])
def test_connection_limit_evicts_the_oldest_idle_connection(encrypted: bool, tmp_path: Path) -> None:
    """Connecting needs no token, and each connection takes a descriptor of the process that holds the log."""
    cert, key = self_signed(tmp_path)
    context = ssl._create_unverified_context() if encrypted else None
    with serving(FakeNode(), tls=AdminTls(cert=cert, key=key) if encrypted else None) as server, ExitStack() as stack:
        idle = [waiting(server, stack, context) for _ in range(MAX_CONNECTIONS + 20)]
        assert [one.recv(1) for one in idle[:20]] == [b""] * 20
        idle[20].sendall(b"GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n")
        assert idle[20].recv(12) == b"HTTP/1.1 200"


def test_connection_with_active_request_is_not_evicted() -> None:
    commands = BlockingCommands()
    with serving(FakeNode(), commands=commands) as server, ExitStack() as stack, ThreadPoolExecutor(1) as clients:
        order = clients.submit(ask, server, "/v1/source/stop", method="POST")
        try:
            assert commands.waits.wait(60)
            idle = [waiting(server, stack) for _ in range(MAX_CONNECTIONS + 1)]
            assert [one.recv(1) for one in idle[:2]] == [b"", b""]
        finally:
            commands.release.set()
        assert order.result(60).status == 204


@pytest.mark.parametrize("encrypted", [False, True])
def test_idle_connection_flood_does_not_lock_out_other_clients(
    encrypted: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Many connections from another address send nothing, not even a TLS handshake."""
    monkeypatch.setattr(connection_limit, "HANDSHAKE_SECONDS", 300.0)  # no slot is freed by a timeout
    cert, key = self_signed(tmp_path)
    context = ssl._create_unverified_context() if encrypted else None
    with serving(FakeNode(), tls=AdminTls(cert=cert, key=key) if encrypted else None) as server, ExitStack() as stack:
        probe = waiting(server, stack, context)
        where = (server.address.host, server.address.port)
        silent = [
            stack.enter_context(socket.create_connection(where, 30, ("127.0.0.2", 0)))
            for _ in range(MAX_CONNECTIONS + 20)
        ]
        assert [one.recv(1) for one in silent[:20]] == [b""] * 20
        waiting(server, stack, context)
        probe.sendall(b"GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n")
        assert probe.recv(12) == b"HTTP/1.1 200"


def test_connecting_during_shutdown_leaks_no_socket() -> None:
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always", ResourceWarning)
        for _ in range(20):
            with ThreadPoolExecutor(1) as clients, serving(FakeNode()) as server:
                here = threading.Barrier(2)
                clients.submit(connect_and_close, (server.address.host, server.address.port), here)
                here.wait(60)
        gc.collect()
    assert not [str(one.message) for one in caught if issubclass(one.category, ResourceWarning)]


def connect_and_close(where: tuple[str, int], here: threading.Barrier) -> None:
    here.wait(60)
    for _ in range(3):
        with suppress(ConnectionError):
            socket.create_connection(where, 60).close()


def test_concurrent_scrapes_share_one_rendering(monkeypatch: pytest.MonkeyPatch) -> None:
    """Scraping needs no token, and rendering the metrics takes a thread."""
    made, go_on = [], threading.Event()
    exposition = Metrics.exposition

    def slowly(metrics: Metrics) -> bytes:
        made.append(1)
        go_on.wait(60)
        return exposition(metrics)

    monkeypatch.setattr(Metrics, "exposition", slowly)
    with serving(FakeNode()) as server, ThreadPoolExecutor(21) as clients:
        first = clients.submit(ask, server, "/metrics")
        wait_until(lambda: made, 60, "the first to be answered")
        others = [clients.submit(ask, server, "/metrics") for _ in range(20)]
        assert ask(server, "/readyz").status == 200
        go_on.set()
        assert {one.result(60).status for one in (first, *others)} == {200}
    assert len(made) < 10


@pytest.mark.parametrize("path", ["/v1/verify/repair", "/v1/verify/mend"])
def test_segment_is_repaired_at_current_and_former_path(path: str) -> None:
    segment = "00000000000000000001.log"
    node = FakeNode(repairable={segment})
    with serving(node) as server:
        assert ask(server, path, method="POST", body={"segment": segment}).status == 200
        described = ask(server, "/openapi.json").json["paths"][path]["post"]
    assert node.repaired == [segment]
    assert described.get("deprecated", False) == path.endswith("mend")
