"""A worker, run in the test process: a failure on one connection does not affect the others."""

from __future__ import annotations

import contextlib
import errno
import os
import socket
import threading
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest
from unit.serve.clients import USERS

from kingbus_node.serve import users
from kingbus_node.serve.channel import Channel
from kingbus_node.serve.connection_info import ConnectionInfo
from kingbus_node.serve.dump.dump import Dump
from kingbus_node.serve.keys import ensure_keys
from kingbus_node.serve.settings import ServeOptions, WorkerSettings
from kingbus_node.serve.worker import Worker
from kingbus_node.store.errors import CorruptLogError
from kingbus_node.store.log import Log
from kingbus_node.store.reader import LogReader
from kingbus_node.util.control import ControlSocket, Message
from kingbus_node.wire.commands import DumpKind, DumpRequest

SECONDS = 60.0


@dataclass
class Core:
    """The core's end of the control socket, and the worker at the other end."""

    worker: Worker
    control: ControlSocket

    def accept(self, number: int, sock: socket.socket) -> None:
        """Pass a connection to the worker and let it handle the message."""
        self.control.send({"op": "accept", "id": number, "host": "127.0.0.1", "port": 7}, sock)
        self.worker._handle_message()

    def receive(self) -> Message:
        """Return the worker's next message."""
        received = self.control.receive()
        assert received is not None
        return received[0]


@pytest.fixture
def core(tmp_path: Path) -> Iterator[Core]:
    (tmp_path / "users.yaml").write_text(USERS)
    ensure_keys(tmp_path / "keys", certificate=True)
    log = Log.open(tmp_path / "log")
    options = ServeOptions(tmp_path / "log", tmp_path / "keys", tmp_path / "users.yaml", "::", 0, 1, 101)
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    ours.settimeout(SECONDS)
    wake = os.eventfd(0, os.EFD_NONBLOCK)
    with contextlib.closing(ControlSocket(ours)) as control:
        created = Worker(WorkerSettings(options, theirs.detach(), wake, 3306, 0.0))
        yield Core(created, control)
        for thread in threading.enumerate():
            if thread.name.startswith("connection-"):
                thread.join(SECONDS)
    created._control.close()
    os.close(wake)
    log.close()


def test_idle_worker_keeps_the_last_valid_users_after_a_mistake(core: Core, tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(users, "_CHECK_SECONDS", 0.0)
    (tmp_path / "users.yaml").write_text("- {user: new, password: x}")
    core.worker._report({})
    (tmp_path / "users.yaml").write_text("- {user: new}")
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
    assert core.receive() == {"op": "closed", "id": 5}
    assert not core.worker.local_processes()


def test_unreadable_log_fails_only_the_connection(core: Core, monkeypatch: pytest.MonkeyPatch) -> None:
    def unreadable(_: LogReader) -> None:
        raise CorruptLogError(Path("a.log"), 0, "it cannot be read")

    core.worker._not_serving = None
    monkeypatch.setattr(LogReader, "state", unreadable)
    ours, client = socket.socketpair()
    with client:
        core.accept(5, ours)
        client.settimeout(SECONDS)
        assert b"Internal error" in client.recv(1000)
    assert core.receive() == {"op": "closed", "id": 5}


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
    with client, contextlib.closing(Channel(ours, timeout=None)) as channel:
        yield Dump(info, channel, DumpRequest(DumpKind.FILE, 0, number, "", 4), 0.0)


def test_progress_is_reported_even_if_gtid_sent_fails(core: Core) -> None:
    """Without reports, retention would keep the binlogs that the replicas last needed forever."""

    def unknown() -> str:
        raise OSError(errno.EMFILE, "Too many open files")

    with stream(1) as first, stream(2) as second:
        first.gtid_sent, second.gtid_sent = unknown, lambda: "a:1"
        for dump in (first, second):
            core.worker._registry.add(dump)
            assert core.receive()["op"] == "dump"
            dump.index = 7
        core.worker._report({})
        messages = [core.receive() for _ in range(2)]
        for dump in (first, second):
            core.worker._registry.remove(dump)
    assert [(one["op"], one["id"], one["index"], one["gtid_sent"]) for one in messages] == [
        ("progress", 1, 7, ""),
        ("progress", 2, 7, "a:1"),
    ]
