"""Starts a fork server for each version of Kingbus on first use, and runs nodes and commands through it."""

import atexit
import contextlib
import os
import select
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
from pathlib import Path

from kingbus_node.demo.nodes.node_process import execute
from support.forking import launcher

KINGBUS = (sys.executable, "-m", launcher.CLI)
forks_commands = False
"""Set for each test. Benchmarks share the helpers, and must pay for a command's start as users do."""

_HERE = Path(__file__).parent
_OWN_ENVIRONMENT = dict(os.environ)
_LAUNCHER = """#!{python} -IS
import sys
sys.path.append({here!r})
import launcher
launcher.main({python!r}, {address!r}, {settings!r})
"""
_servers: dict[str | None, Path] = {}
_starting = threading.Lock()
_releases: set[str] = set()


def allow_release(import_root):
    """Fork also the processes whose PYTHONPATH is this directory, which has another version of Kingbus."""
    _releases.add(str(import_root))


def _find_server(command, environment):
    """Return the directory with the socket and launcher of a fork server, or None if a new interpreter is needed."""
    if tuple(command[: len(KINGBUS)]) != KINGBUS:
        return None
    path = environment.get("PYTHONPATH")
    wanted = _OWN_ENVIRONMENT | {"PYTHONPATH": path} if path in _releases else _OWN_ENVIRONMENT
    if launcher.interpreter_settings(environment) != launcher.interpreter_settings(wanted):
        return None
    with _starting:
        if path not in _servers:
            _servers[path] = _start_server(wanted)
        return _servers[path]


def _start_server(environment):
    directory = Path(tempfile.mkdtemp(prefix="kingbus-forks-"))
    address, program = str(directory / "socket"), directory / "kingbus"
    settings = launcher.interpreter_settings(environment)
    program.write_text(_LAUNCHER.format(python=sys.executable, here=str(_HERE), address=address, settings=settings))
    program.chmod(0o755)
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as listener:
        listener.bind(address)
        listener.listen()
        server = subprocess.Popen(
            [sys.executable, "-P", _HERE / "fork_server.py", str(listener.fileno())], pass_fds=[listener.fileno()],
            stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=environment, start_new_session=True,
        )  # fmt: skip
    atexit.register(shutil.rmtree, directory, ignore_errors=True)
    atexit.register(server.communicate)
    return directory


def through_launcher(command, environment=os.environ):
    """Return a command that does the same as `command`, by a fork if that is the CLI."""
    directory = _find_server(command, environment) if forks_commands else None
    return command if directory is None else [directory / "kingbus", *command[len(KINGBUS) :]]


def program_directories():
    """Return the start of a PATH on which a shell finds the programs of Kingbus."""
    installed = Path(sys.executable).parent
    return (_find_server(KINGBUS, _OWN_ENVIRONMENT), installed) if forks_commands else (installed,)


def fork_or_execute(command, environment, log):
    """Start `command` in a session of its own, appending its output to `log`. Fork it if that is possible."""
    directory = _find_server(command, environment)
    if directory is None:
        return execute(command, environment, log)
    with Path(os.devnull).open("rb") as nothing, log.open("ab") as output:
        streams = {0: nothing.fileno(), 1: output.fileno(), 2: output.fileno()}
        return Fork(command, *launcher.request(str(directory / "socket"), command[2:], environment, streams, 0o022))


def start_child(command, *, stdin, pass_fds):
    """Stand in for the `subprocess.Popen` of `util.children`: a restore in the test's process has a serve process."""
    directory = _find_server(KINGBUS, os.environ) if forks_commands else None
    if directory is None:
        return subprocess.Popen(command, stdin=stdin, pass_fds=pass_fds)
    descriptors = {0: stdin, **{one: one for one in (1, 2, *pass_fds)}}
    return Fork(command, *launcher.request(str(directory / "socket"), command[2:], os.environ, descriptors, 0o022))


class Fork:
    """A process of a fork server, with the part of `subprocess.Popen` that tests need. Thread-safe."""

    def __init__(self, command, connection, pid):
        self.pid = pid
        self._command = command
        self._connection = connection
        self._code = None
        self._reading = threading.Lock()

    def __del__(self):
        self._connection.close()

    def poll(self):
        with self._reading, contextlib.suppress(BlockingIOError):
            if self._code is None:
                self._code = int(self._connection.recv(32, socket.MSG_DONTWAIT))
        return self._code

    def wait(self, timeout=None):
        poll = select.poll()
        poll.register(self._connection, select.POLLIN)
        if not poll.poll(None if timeout is None else timeout * 1000):
            raise subprocess.TimeoutExpired(self._command, timeout)
        return self.poll()

    def send_signal(self, number):
        if self.poll() is None:
            with contextlib.suppress(ProcessLookupError):  # it has ended, and the fork server is about to say so
                os.kill(self.pid, number)

    def kill(self):
        self.send_signal(signal.SIGKILL)
