"""A worker, run in the test process: a failure on one connection does not affect the others."""

import contextlib
import errno
import os
import socket
import threading
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from unittest.mock import Mock, call

import pytest
from unit.serve.clients import USERS

from kingbus_node.serve import users
from kingbus_node.serve.calls import Dispatcher, WorkerCommands
from kingbus_node.serve.channel import ClientChannel
from kingbus_node.serve.connection_info import ConnectionInfo
from kingbus_node.serve.connections import ConnectionTable
from kingbus_node.serve.dump.dump import Dump
from kingbus_node.serve.dump.refusals import archive_unavailable, unknown_file
from kingbus_node.serve.keys import ensure_keys
from kingbus_node.serve.progress_table import ProgressTable
from kingbus_node.serve.settings import ServeOptions, WorkerSettings
from kingbus_node.serve.worker import Worker
from kingbus_node.store.errors import CorruptLogError
from kingbus_node.store.log import Log
from kingbus_node.store.reader import LogReader
from kingbus_node.util.control import ControlSocket
from kingbus_node.wire.commands import DumpKind, DumpRequest
from kingbus_node.wire.errors import ErrorCode, MySQLError, error, shutting_down

SECONDS = 60.0


@dataclass
class Core:
    """The core's end of the control socket, and the worker at the other end."""

    worker: Worker
    control: ControlSocket

    def accept(self, number: int, sock: socket.socket) -> None:
        """Pass a connection to the worker and let it handle the message."""
        self.control.notify(WorkerCommands.accept, number, "127.0.0.1", 7, sock)
        self.worker._core.receive()

    def receive(self) -> Any:
        """Return the worker's next call."""
        services = Mock()
        self.control.serve({ConnectionTable: services, Dispatcher: services})
        self.control.receive()
        (received,) = services.method_calls
        return received


@pytest.fixture
def core(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Core]:
    monkeypatch.setattr(users, "_CHECK_SECONDS", 0.0)
    (tmp_path / "users.yaml").write_text(USERS)
    ensure_keys(tmp_path / "keys", certificate=True)
    log = Log.open(tmp_path / "log")
    options = ServeOptions(tmp_path / "log", tmp_path / "keys", tmp_path / "users.yaml", "::", 0, 1, 101)
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    ours.settimeout(SECONDS)
    wake = os.eventfd(0, os.EFD_NONBLOCK)
    progress = ProgressTable.create(4)
    with contextlib.closing(ControlSocket(ours, "serve")) as control:
        created = Worker(WorkerSettings(options, wake, progress.fd, 3306, 0.0), ControlSocket(theirs, "core"))
        yield Core(created, control)
        for thread in threading.enumerate():
            if thread.name.startswith("connection-"):
                thread.join(SECONDS)
    created._core.close()
    os.close(progress.fd)
    os.close(wake)
    log.close()


def test_idle_worker_keeps_the_last_valid_users_after_a_mistake(core: Core, tmp_path: Path) -> None:
    (tmp_path / "users.yaml").write_text("- {user: new, password: x}")
    core.worker._report({})
    (tmp_path / "users.yaml").write_text("- {user: new, password: x}\n- {user: mistake}")
    assert core.worker._server.users.find("repl") is None
    assert core.worker._server.users.find("new") is not None


def no_thread(_: threading.Thread) -> None:
    raise RuntimeError("can't start new thread")


def test_thread_exhaustion_closes_only_the_new_connection(core: Core, monkeypatch: pytest.MonkeyPatch) -> None:
    ours, client = socket.socketpair()
    with client, monkeypatch.context() as patch:
        patch.setattr(threading.Thread, "start", no_thread)
        core.accept(5, ours)
        client.settimeout(SECONDS)
        assert not client.recv(1)
    core.worker._report({})
    assert core.receive() == call.close(5)
    assert not core.worker.local_processes()


def test_unreadable_log_fails_only_the_connection(core: Core, monkeypatch: pytest.MonkeyPatch) -> None:
    def unreadable(_: LogReader) -> None:
        raise CorruptLogError(Path("a.log"), 0, "it cannot be read")

    monkeypatch.setattr(LogReader, "state", unreadable)
    ours, client = socket.socketpair()
    with client:
        core.accept(5, ours)
        client.settimeout(SECONDS)
        assert b"Internal error" in client.recv(1000)
    assert core.receive() == call.close(5)


def test_poll_timeout_ends_when_the_read_lease_expires(core: Core, monkeypatch: pytest.MonkeyPatch) -> None:
    """Serving must stop within the isolation timeout, not at the next regular poll after it."""
    worker, now = core.worker, time.monotonic()
    worker._read_lease = 3.0
    with monkeypatch.context() as patch:
        patch.setattr(time, "monotonic", lambda: now)
        for age, expected_ms in ((0.5, worker._poll_ms), (2.9, 101), (3.1, worker._poll_ms)):
            patch.setattr(LogReader, "quorum_contact", int((now - age) * 1e9))
            assert worker._poll_timeout() == pytest.approx(expected_ms, abs=1)
            assert (worker._lease_error() is None) == (age < 3)


@contextlib.contextmanager
def stream(number: int) -> Iterator[Dump]:
    """Yield a dump on an open connection."""
    ours, client = socket.socketpair()
    info = ConnectionInfo(number, user_variables={"replica_uuid": str(number).encode()})
    with client, contextlib.closing(ClientChannel(ours, timeout=None)) as channel:
        yield Dump(info, channel, DumpRequest(DumpKind.FILE, 0, number, "", 4), 0.0)


def test_exact_gtids_are_reported_once_a_fast_dump_stalls(core: Core, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(LogReader, "state", lambda _: Mock(index=100_000))
    with stream(1) as dump:
        dump.gtid_sent = lambda: "approximate" if dump.racing else "exact"
        core.worker._registry.add(dump)
        assert core.receive()[0] == "dump_started"
        reported, texts = {}, []
        for dump.index in (10_000, 20_000, 20_000, 20_100, 99_900):
            reported = core.worker._report(reported)
            texts.append(core.receive().args[0].gtid_sent)
        core.worker._registry.remove(dump)
    assert texts == ["approximate", "approximate", "exact", "exact", "exact"]


def test_progress_is_reported_even_if_gtid_sent_fails(core: Core) -> None:
    """Without reports, retention would keep the binlogs that the replicas last needed forever."""

    def unknown() -> str:
        raise OSError(errno.EMFILE, "Too many open files")

    with stream(1) as first, stream(2) as second:
        first.gtid_sent, second.gtid_sent = unknown, lambda: "a:1"
        for dump in (first, second):
            core.worker._registry.add(dump)
            assert core.receive()[0] == "dump_started"
            dump.index = 7
        core.worker._report({})
        reports = [core.receive().args[0] for _ in range(2)]
        for dump in (first, second):
            core.worker._registry.remove(dump)
    assert [(one.connection_id, one.index, one.gtid_sent) for one in reports] == [(1, 7, ""), (2, 7, "a:1")]


@pytest.mark.parametrize(
    ("failure", "recorded"),
    [(shutting_down(), False), (archive_unavailable(), False), (error(ErrorCode.SERVER_SHUTDOWN, "too early"), True)],
)
def test_only_errors_that_concern_a_replica_are_recorded_for_it(
    core: Core, monkeypatch: pytest.MonkeyPatch, failure: MySQLError, recorded: bool
) -> None:
    monkeypatch.setattr("kingbus_node.serve.worker.run_dump", Mock(side_effect=failure))
    with stream(1) as dump, pytest.raises(MySQLError):
        core.worker._dump(dump.request, dump.info, dump.channel)
    assert core.receive() == call.end_dump(1, 0, ErrorCode.SERVER_SHUTDOWN, failure.message if recorded else "", False)


def test_refusal_for_purged_binlogs_is_recorded_as_such(core: Core, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kingbus_node.serve.worker.run_dump", Mock(side_effect=unknown_file()))
    with stream(1) as dump, pytest.raises(MySQLError):
        core.worker._dump(dump.request, dump.info, dump.channel)
    assert core.receive() == call.end_dump(1, 0, 1236, unknown_file().message, True)
