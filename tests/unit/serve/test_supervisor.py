"""The supervisor with real serve processes: connection dispatch, worker restarts and shutdown."""

import contextlib
import errno
import itertools
import os
import resource
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path

import pymysql
import pytest
from pymysql.constants import ER
from unit.serve.clients import PASSWORD, USERS, Client
from unit.serve.nodes import REPLICA, TIMEOUT, Node, rows, wait_closed, workers

from kingbus_node.demo.waiting import wait_until
from kingbus_node.serve.sql.view import KillOutcome
from kingbus_node.serve.supervisor import Supervisor
from kingbus_node.serve.tls import TlsError
from kingbus_node.serve.users import UsersError
from kingbus_node.store.errors import StoreError
from kingbus_node.util import logging_setup
from kingbus_node.util.control import ControlSocket

pytestmark = pytest.mark.exec_nodes


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Node]:
    created = Node(tmp_path)
    try:
        yield created.start()
    finally:
        created.stop()


def test_connections_on_all_workers_appear_in_the_process_list(node: Node) -> None:
    clients = [node.connect() for _ in range(4)]
    wait_until(lambda: len(rows(clients[0], "SHOW PROCESSLIST")) == 4, TIMEOUT, "all logins to be known", interval=0.01)
    assert [client.id - clients[0].id for client in clients] == [0, 1, 2, 3]
    assert clients[0].id >= 100_000_000  # random, so that a KILL meant for another node finds nothing
    assert {row[0] for row in rows(clients[3], "SHOW PROCESSLIST")} == {client.id for client in clients}
    for client in clients:
        client.close()
    wait_until(lambda: len(node.supervisor.connections) == 0, TIMEOUT, "the connections to end", interval=0.01)


def test_running_workers_follow_the_log_level(monkeypatch, capfd, tmp_path) -> None:
    monkeypatch.setattr(logging_setup, "current", ("info", "text"))
    node = Node(tmp_path).start()

    def logs_disconnect() -> bool:
        socket.create_connection(node.supervisor.address).close()
        return " DEBUG " in capfd.readouterr().err

    try:
        node.connect().close()
        logging_setup.current = ("debug", "text")
        wait_until(logs_disconnect, TIMEOUT, "a worker's debug message", interval=0.2)
    finally:
        node.stop()


def test_dump_streams_new_events_and_reports_progress(node: Node) -> None:
    replica = node.dump()
    wait_until(lambda: [one.file for one in node.replicas()] == ["binlog.000001"], TIMEOUT, "a report", interval=0.01)
    (report,) = node.replicas()
    assert (report.uuid, report.server_id, report.user, report.host) == (REPLICA, 2, "copier", "127.0.0.1")
    assert (report.registered, report.report_host, report.report_port) == (True, "my-own", 12345)
    before = report.position
    node.grow()
    assert replica.receive()[0] == 0
    wait_until(lambda: node.replicas()[0].position > before, TIMEOUT, "the report of its progress", interval=0.01)
    with node.connect() as other:
        assert rows(other, "SHOW REPLICAS") == [(2, "my-own", 12345, 101, REPLICA)]
    replica.close()
    wait_until(lambda: node.replicas() == [], TIMEOUT, "the dump to end", interval=0.01)


def test_duplicate_replica_ends_its_older_dump_in_any_worker(node: Node) -> None:
    older = node.dump()
    for _ in range(3):
        newer = node.dump()
        code, text = older.read_error()
        assert code == 1236
        assert text.startswith("A replica with the same server_uuid/server_id as this replica has connected")
        older = newer
    wait_until(
        lambda: node.supervisor.connections.dump_errors == {1236: 3},
        TIMEOUT,
        "the refusals to be counted",
        interval=0.01,
    )
    wait_until(lambda: len(node.replicas()) == 1, TIMEOUT, "the older ones to be gone", interval=0.01)


def test_oversized_client_identifiers_do_not_crash_workers(node: Node) -> None:
    """The core stores only as much of a value as it displays, and can return any number of rows."""
    before = workers()
    long = "ü" * 100_000
    replica = node.dump(uuid=long)
    wait_until(node.replicas, TIMEOUT, "the dump's report", interval=0.01)
    assert node.replicas()[0].uuid == long[:255]
    clients = [node.connect() for _ in range(4)]
    for client in clients:
        client.command(0x11, b"repl\0\0" + long[:64].encode() + b"\0\x21\0caching_sha2_password\0")
    client = node.connect()
    wait_until(lambda: len(rows(client, "SHOW PROCESSLIST")) == 6, TIMEOUT, "all to be known", interval=0.01)
    assert [row[:2] for row in rows(client, "SHOW REPLICAS")] == [(2, "my-own")]
    assert workers() == before
    for one in (*clients, replica, client):
        one.close()


def test_only_the_owner_and_an_administrator_may_kill_a_connection(node: Node) -> None:
    others = [node.connect() for _ in range(4)]  # in both workers
    mine = [node.connect("replica") for _ in range(4)]
    for number in [other.id for other in others]:
        with pytest.raises(pymysql.MySQLError) as refused:
            mine[0].kill_connection(number)
        assert refused.value.args[0] == ER.KILL_DENIED_ERROR
    for one in mine[1:]:
        mine[0].kill_connection(one.id)
        assert wait_closed(one)
    wait_until(lambda: len(node.supervisor.connections) == 5, TIMEOUT, "only those to end", interval=0.01)
    for other in others:
        assert rows(other, "SELECT 1") == [(1,)]


def test_kill_reaches_a_connection_in_another_worker(node: Node) -> None:
    one, two = node.connect(), node.connect()
    two.kill_connection(one.id)
    assert wait_closed(one)
    with pytest.raises(pymysql.MySQLError) as refused:
        two.kill_connection(4711)
    assert refused.value.args[0] == ER.NO_SUCH_THREAD
    replica = node.dump()
    wait_until(node.replicas, TIMEOUT, "the dump's report", interval=0.01)
    assert node.supervisor.kill(replica.id, None) is KillOutcome.ENDED
    assert wait_closed(replica)
    assert node.supervisor.kill(4711, None) is KillOutcome.UNKNOWN


def test_kill_query_ends_dumps_but_not_idle_connections(node: Node) -> None:
    """A dump counts as a statement. As in MySQL and MariaDB, it ends with EOF and then the connection closes."""
    killer, idle = node.connect(), node.connect()  # each in a worker of its own
    replicas = [node.dump(uuid=f"{REPLICA[:-1]}{number}") for number in range(2)]  # also one per worker
    for one in (idle, *replicas):
        killer.query(f"KILL QUERY {one.id}")
    for replica in replicas:
        assert replica.receive() == b"\xfe\0\0\x02\0"
        assert wait_closed(replica)
    assert rows(idle, "SELECT 1") == [(1,)]


def test_replica_status_comes_from_the_core_process(node: Node) -> None:
    with node.connect() as client:
        (row,) = rows(client, "SHOW REPLICA STATUS")
    assert row[10] == "Yes"
    assert row[6] == 7


def test_thread_exhaustion_in_the_core_fails_only_the_statement(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    def no_more(_thread: threading.Thread) -> None:
        raise RuntimeError("can't start new thread")

    with node.connect() as client, node.connect() as other:  # each in a worker of its own
        with monkeypatch.context() as patch:
            patch.setattr(threading.Thread, "start", no_more)
            for statement in ("SHOW REPLICA STATUS", "PURGE BINARY LOGS TO 'binlog.000001'"):
                with pytest.raises(pymysql.MySQLError, match="can't start new thread"):
                    rows(client, statement)
            assert len(rows(client, "SHOW PROCESSLIST")) == 2  # what it takes to find and end the cause still works
            assert not rows(client, "SHOW REPLICAS")
            client.query(f"KILL {other.id}")
            assert wait_closed(other)
        assert len(rows(client, "SHOW REPLICA STATUS")) == 1


def test_source_status_failure_is_an_error_not_an_empty_result(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    def unknown() -> dict[str, str | int | None]:
        raise StoreError("the log is closed")

    monkeypatch.setattr(node.backend, "source_status", unknown)
    with node.connect() as client, pytest.raises(pymysql.MySQLError, match="the log is closed"):
        rows(client, "SHOW REPLICA STATUS")


def test_worker_restart_is_retried_after_emfile(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    created = socket.socketpair
    calls: list[float] = []

    def scarce(*arguments: int) -> tuple[socket.socket, socket.socket]:
        calls.append(time.monotonic())
        if len(calls) < 3:
            raise OSError(errno.EMFILE, "Too many open files")
        return created(*arguments)

    monkeypatch.setattr(socket, "socketpair", scarce)
    os.kill(workers()[0], signal.SIGKILL)
    wait_until(
        lambda: len(calls) == 3 and node.supervisor.workers_ready() == 2, TIMEOUT, "another worker", interval=0.01
    )
    node.connect().close()


def test_accept_backs_off_on_emfile(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    accept = socket.socket.accept
    failed: list[float] = []
    enough = threading.Event()

    def scarce(listener: socket.socket) -> tuple[socket.socket, tuple[str, int]]:
        if listener is node.supervisor._listener and not enough.is_set():
            failed.append(time.monotonic())
            raise OSError(errno.EMFILE, "Too many open files")
        return accept(listener)

    monkeypatch.setattr(socket.socket, "accept", scarce)
    with ThreadPoolExecutor() as pool:
        client = pool.submit(node.connect)
        wait_until(lambda: len(failed) >= 3, TIMEOUT, "three attempts", interval=0.01)
        enough.set()
        client.result(TIMEOUT).close()
    assert failed[2] - failed[0] > 1


def test_crashed_worker_loses_only_its_connections_and_restarts(node: Node) -> None:
    first, second = node.connect(), node.connect()
    before = workers()
    assert len(before) == 2
    os.kill(before[0], signal.SIGKILL)
    wait_until(lambda: len(node.supervisor.connections) == 1, TIMEOUT, "its connection to be gone", interval=0.01)
    assert sorted([is_alive(first), is_alive(second)]) == [False, True]
    wait_until(lambda: node.supervisor.workers_ready() == 2, TIMEOUT, "another worker", interval=0.01)
    assert len(set(workers()) - set(before)) == 1
    node.connect().close()


def test_worker_out_of_descriptors_keeps_existing_connections(node: Node) -> None:
    replicas = [node.dump(uuid=f"{REPLICA[:-1]}{number}") for number in range(2)]
    before = workers()
    limits = {pid: resource.prlimit(pid, resource.RLIMIT_NOFILE) for pid in before}
    for pid, (_, hard) in limits.items():
        free = next(number for number in itertools.count() if not os.path.lexists(f"/proc/{pid}/fd/{number}"))
        resource.prlimit(pid, resource.RLIMIT_NOFILE, (free, hard))
    with contextlib.ExitStack() as stack:
        for _ in range(4):
            address = ("127.0.0.1", node.supervisor.address[1])
            client = stack.enter_context(socket.create_connection(address, timeout=TIMEOUT))
            assert not client.recv(1)
        wait_until(lambda: len(node.supervisor.connections) == 2, TIMEOUT, "the connections to be gone", interval=0.01)
    for pid, limit in limits.items():
        resource.prlimit(pid, resource.RLIMIT_NOFILE, limit)
    node.grow()
    assert [replica.receive()[0] for replica in replicas] == [0, 0]
    assert workers() == before
    node.connect().close()


def test_unresponsive_core_gives_an_error_not_an_empty_result(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    clients = [node.connect() for _ in range(3)]
    run = ControlSocket._run
    monkeypatch.setattr(ControlSocket, "_run", lambda control, call: None if call.number else run(control, call))

    def told(client: Client, statement: str) -> str:
        with pytest.raises(pymysql.MySQLError) as refused:
            rows(client, statement)
        return str(refused.value)

    statements = ["SHOW PROCESSLIST", "SHOW REPLICAS", "KILL 4711"]
    with ThreadPoolExecutor() as pool:
        found = list(pool.map(told, clients, statements))
    late = "The node's core process did not answer within 10 s:"
    assert found == [
        f'(1105, "{late} {hint}")' for hint in ("try again", "try again", "the connection may still be ended")
    ]
    monkeypatch.undo()
    assert len(rows(clients[0], "SHOW PROCESSLIST")) == 3


def is_alive(client: Client) -> bool:
    """Return whether the connection is alive."""
    try:
        return rows(client, "SELECT 1") == [(1,)]
    except pymysql.MySQLError:
        return False


def test_hung_worker_is_replaced(node: Node, monkeypatch) -> None:
    """Otherwise its replicas, and any new connection assigned to it, would wait forever."""
    monkeypatch.setattr("kingbus_node.util.children._KILL_MISSES", 8)
    replicas = {f"{REPLICA[:-1]}{number}": node.dump(uuid=f"{REPLICA[:-1]}{number}") for number in range(2)}
    wait_until(lambda: len(node.replicas()) == 2, TIMEOUT, "the reports of both", interval=0.01)
    before = workers()
    os.kill(before[0], signal.SIGSTOP)
    wait_until(lambda: len(node.replicas()) == 1, TIMEOUT, "its end", interval=0.01)
    wait_until(lambda: not Path(f"/proc/{before[0]}").exists(), TIMEOUT, "it to be reaped", interval=0.01)
    (left,) = (report.uuid for report in node.replicas())
    (gone,) = replicas.keys() - {left}
    assert wait_closed(replicas[gone])
    replicas[gone] = node.dump(uuid=gone)
    node.grow()
    assert [replica.receive()[0] for replica in replicas.values()] == [0, 0]
    wait_until(lambda: node.supervisor.workers_ready() == 2, TIMEOUT, "another worker", interval=0.01)


def test_briefly_paused_worker_gets_no_new_connections_and_survives(node: Node) -> None:
    before = workers()
    (slot,) = (one for one in node.supervisor._workers if one._running and one._running[0].pid == before[0])
    os.kill(before[0], signal.SIGSTOP)
    wait_until(lambda: slot.missed >= 3, TIMEOUT, "its silence to be noticed", interval=0.01)
    clients = [node.connect() for _ in range(2)]
    os.kill(before[0], signal.SIGCONT)
    wait_until(lambda: slot.missed == 0, TIMEOUT, "a sign of life", interval=0.01)
    assert [is_alive(client) for client in clients] == [True, True]
    assert workers() == before


def test_clients_can_connect_after_all_workers_crash(node: Node) -> None:
    dying = workers()
    for pid in dying:
        os.kill(pid, signal.SIGKILL)
    # Wait until they are reaped. Replacements start so soon that polling could miss the time when none is ready.
    wait_until(
        lambda: not any(Path(f"/proc/{pid}").exists() for pid in dying),
        TIMEOUT,
        "their end to be noticed",
        interval=0.01,
    )
    with node.connect() as client:
        assert rows(client, "SELECT 1") == [(1,)]


def connects(node: Node) -> bool:
    try:
        node.connect().close()
    except pymysql.MySQLError:
        return False
    return True


def test_connections_beyond_the_limit_are_refused(tmp_path: Path) -> None:
    node = Node(tmp_path)
    node.supervisor = Supervisor(replace(node.options, max_connections=2))
    try:
        node.start()
        clients = [node.connect(), node.connect()]
        with pytest.raises(pymysql.MySQLError) as caught:
            node.connect()
        assert caught.value.args == (1040, "Too many connections")
        clients[0].close()
        wait_until(lambda: connects(node), TIMEOUT, "room", interval=0.01)
    finally:
        node.stop()


def test_unauthenticated_connections_are_evicted_for_new_clients(tmp_path: Path) -> None:
    node = Node(tmp_path)
    node.supervisor = Supervisor(replace(node.options, max_connections=3))
    try:
        node.start()
        client = node.connect()
        with contextlib.ExitStack() as silent:
            for _ in range(20):
                silent.enter_context(socket.create_connection(node.supervisor.address, timeout=60))
            wait_until(lambda: connects(node), TIMEOUT, "room, though none of them leaves", interval=0.01)
            assert rows(client, "SELECT 1") == [(1,)]
    finally:
        node.stop()


def test_stop_ends_dumps_with_eof_and_leaves_no_process(tmp_path: Path) -> None:
    node = Node(tmp_path).start()
    replica, idle = node.dump(), node.connect()
    node.stop()
    assert replica.receive()[0] == 0xFE
    assert wait_closed(replica)
    assert wait_closed(idle)
    assert workers() == []
    assert not {"serve-supervisor", "serve-process"} & {thread.name for thread in threading.enumerate()}
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection(node.supervisor.address)
    node.supervisor.stop()


def test_stop_kills_an_unresponsive_worker(tmp_path: Path) -> None:
    node = Node(tmp_path).start()
    stuck = workers()[0]
    os.kill(stuck, signal.SIGSTOP)
    node.supervisor.stop(0.5)
    assert workers() == []
    node.log.close()


def test_workers_die_with_the_core(tmp_path: Path) -> None:
    """After a kill -9 of the core, nothing could notify the workers that the node has lost quorum."""
    node = Node(tmp_path)
    script = f"""
import sys, time
from pathlib import Path
from kingbus_node.serve.settings import ServeOptions
from kingbus_node.serve.supervisor import NoSource, Supervisor
o = {node.options.log_dir!r}, {node.options.keys_dir!r}, {node.options.users_file!r}
supervisor = Supervisor(ServeOptions(*map(Path, map(str, o)), "127.0.0.1", 0, 2, 101))
supervisor.start(NoSource(), None)
while supervisor.workers_ready() < 2:
    time.sleep(0.01)
print(supervisor.address[1], flush=True)
time.sleep(600)
""".replace("PosixPath", "str")
    core = subprocess.Popen([sys.executable, "-c", script], stdout=subprocess.PIPE, text=True)
    try:
        assert core.stdout is not None
        port = int(core.stdout.readline())
        client = Client(port, "repl", PASSWORD)
        children = workers(core.pid)
        assert len(children) == 2
    finally:
        core.kill()
        core.wait()
        if core.stdout is not None:
            core.stdout.close()
    assert wait_closed(client)
    wait_until(
        lambda: not any(Path(f"/proc/{pid}").exists() for pid in children), TIMEOUT, "the workers to end", interval=0.01
    )
    node.log.close()


def test_no_secret_is_in_the_arguments_of_a_worker(node: Node) -> None:
    assert len(workers()) == node.options.workers
    for pid in workers():
        command = Path(f"/proc/{pid}/cmdline").read_bytes()
        assert command.split(b"\0")[1:3] == [b"-m", b"kingbus_node.serve.worker"]
        assert PASSWORD.encode() not in command


@pytest.mark.parametrize("tls", [False, True])
def test_configuration_errors_are_raised_before_workers_start(tmp_path: Path, tls: bool) -> None:
    node = Node(tmp_path)
    node.log.close()
    if tls:
        (tmp_path / "bad.pem").write_text("nothing")
        bad = replace(node.options, tls_certificate=tmp_path / "bad.pem", tls_key=tmp_path / "bad.pem")
        with pytest.raises(TlsError):
            Supervisor(bad).start(node.backend, node.backend)
    else:
        (tmp_path / "users.yaml").write_text("- nonsense")
        with pytest.raises(UsersError):
            node.supervisor.start(node.backend, node.backend)
    assert workers() == []
    with socket.create_server(("127.0.0.1", 0)) as taken:
        (tmp_path / "users.yaml").write_text(USERS)
        with pytest.raises(OSError, match="in use"):
            Supervisor(replace(node.options, port=taken.getsockname()[1])).start(node.backend, node.backend)


def test_empty_users_file_logs_a_warning(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    node = Node(tmp_path)
    (tmp_path / "users.yaml").write_text("# later\n")
    with contextlib.ExitStack() as ending:
        ending.callback(node.stop)
        node.supervisor.start(node.backend, node.backend)
    assert "no client can log in" in caplog.text


def test_current_index_of_a_dump_is_shared_with_the_core(node: Node) -> None:
    replica = node.dump()
    wait_until(
        lambda: [one.current_index for one in node.replicas()] == [node.log.visible_index],
        TIMEOUT,
        "the dump's index",
        interval=0.01,
    )
    node.grow()
    replica.receive()
    wait_until(
        lambda: node.replicas()[0].current_index == node.log.visible_index,
        TIMEOUT,
        "the dump's new index",
        interval=0.01,
    )
    replica.close()
