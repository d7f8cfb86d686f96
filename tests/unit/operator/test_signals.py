"""The operator process shuts down cleanly on a signal, even while the API server rejects its requests."""

import os
import signal
import subprocess
import sys
import threading
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest
import yaml

from kingbus_node.demo.ports import ReservedPort
from kingbus_node.demo.waiting import wait_until

_DEADLINE = 60.0
_NO_EXIT_TIMEOUT = """
import kopf
from kingbus_operator.main import main

type(kopf.OperatorSettings().process).__init__.__defaults__ = (0.0,)
assert kopf.OperatorSettings().process.ultimate_exiting_timeout == 0.0
main()
"""
"""A program that runs the operator with kopf's forced-exit timeout set to zero instead of ten minutes."""


class RefusingServer(ThreadingHTTPServer):
    """An API server that holds each request until `released` is set, and then answers 401."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Refusal)
        self.released = threading.Event()
        self.paths: list[str] = []


class _Refusal(BaseHTTPRequestHandler):
    server: RefusingServer

    def do_GET(self) -> None:
        self.server.paths.append(self.path)
        self.server.released.wait()
        with suppress(ConnectionError):  # the operator may have exited already
            self.send_error(HTTPStatus.UNAUTHORIZED)

    def log_message(self, format: str, *args: object) -> None:  # noqa: A002
        pass


@dataclass(frozen=True, slots=True)
class OperatorProcess:
    """The operator's process."""

    process: subprocess.Popen[bytes]
    port: int
    log: Path

    def ready(self) -> bool:
        """Return whether the readiness probe passes, which means that the watches have started."""
        try:
            with urllib.request.urlopen(f"http://127.0.0.1:{self.port}/readyz", timeout=5) as answer:
                return bool(answer.status == HTTPStatus.OK)
        except OSError:
            self.check()
            return False

    def has_logged(self, words: str) -> bool:
        """Return whether the log contains this text."""
        self.check()
        return words in self.log.read_text()

    def check(self) -> None:
        """Assert that the process is still running."""
        assert self.process.poll() is None, self.log.read_text()

    def stop_with(self, how: signal.Signals) -> None:
        """Send the signal, and assert that the process exits with status 0."""
        self.process.send_signal(how)
        try:
            code = self.process.wait(_DEADLINE)
        except subprocess.TimeoutExpired:
            pytest.fail(f"it goes on after {how.name}: {self.log.read_text()}")
        assert code == 0, self.log.read_text()


@pytest.fixture
def server() -> Iterator[RefusingServer]:
    with RefusingServer() as server:
        thread = threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.01})
        thread.start()
        try:
            yield server
        finally:
            server.released.set()
            server.shutdown()
            thread.join()


@contextmanager
def started(server: RefusingServer, directory: Path, *program: str) -> Iterator[OperatorProcess]:
    """Run the operator against this server. `program` holds the Python interpreter's arguments."""
    kubeconfig, log, port = directory / "kubeconfig", directory / "operator.log", ReservedPort()
    kubeconfig.write_text(
        yaml.safe_dump(
            {
                "clusters": [{"name": "c", "cluster": {"server": f"http://127.0.0.1:{server.server_port}"}}],
                "users": [{"name": "u", "user": {"token": "unknown"}}],
                "contexts": [{"name": "x", "context": {"cluster": "c", "user": "u"}}],
                "current-context": "x",
            }
        )
    )
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("KINGBUS_", "KUBE"))}
    environment["KUBECONFIG"] = str(kubeconfig)
    command = [sys.executable, *program, "run", "--image", "kingbus:1", "--port", str(port.number)]
    with log.open("wb") as output:
        process = subprocess.Popen(command, env=environment, stdin=subprocess.DEVNULL, stdout=output, stderr=output)
    try:
        yield OperatorProcess(process, port.number, log)
    finally:
        process.kill()
        process.wait()


@pytest.fixture
def operator(server: RefusingServer, tmp_path: Path) -> Iterator[OperatorProcess]:
    with started(server, tmp_path, "-m", "kingbus_operator.main") as running:
        yield running


def test_sigterm_stops_operator_while_watching(operator: OperatorProcess) -> None:
    wait_until(operator.ready, _DEADLINE, "the operator to watch", found=operator.log.read_text)
    operator.stop_with(signal.SIGTERM)
    assert "OS signals are ignored" not in operator.log.read_text()


def test_sigterm_stops_operator_while_kopf_tears_down_watches(
    server: RefusingServer, operator: OperatorProcess
) -> None:
    """The teardown takes seconds, because kopf waits for its own tasks."""
    server.released.set()
    wait_until(lambda: operator.has_logged("has failed: "), _DEADLINE, "kopf to fail", found=operator.log.read_text)
    operator.stop_with(signal.SIGTERM)


@pytest.mark.parametrize("how", [signal.SIGTERM, pytest.param(signal.SIGINT, marks=pytest.mark.long)])
def test_signal_stops_operator_between_watch_retries(
    server: RefusingServer, operator: OperatorProcess, how: signal.Signals
) -> None:
    server.released.set()
    what = "the watches to end"
    wait_until(lambda: operator.has_logged("the watches stopped"), _DEADLINE, what, found=operator.log.read_text)
    operator.stop_with(how)


def test_rejected_token_is_tried_again_only_after_a_pause(server: RefusingServer, operator: OperatorProcess) -> None:
    server.released.set()
    what = "the watches to end"
    wait_until(lambda: operator.has_logged("the watches stopped"), _DEADLINE, what, found=operator.log.read_text)
    requests = server.paths.count("/api")  # the first request of kopf, and one that nothing else sends
    assert requests <= 1
    wait_until(lambda: server.paths.count("/api") > requests, _DEADLINE, "kopf to start again")


def test_kopf_does_not_kill_operator_after_watch_failure(server: RefusingServer, tmp_path: Path) -> None:
    """kopf treats a watch failure as a shutdown, and would kill the process after its exit timeout."""
    with started(server, tmp_path, "-c", _NO_EXIT_TIMEOUT) as operator:
        server.released.set()
        what = "the watches to end"
        wait_until(lambda: operator.has_logged("the watches stopped"), _DEADLINE, what, found=operator.log.read_text)
        operator.stop_with(signal.SIGTERM)
